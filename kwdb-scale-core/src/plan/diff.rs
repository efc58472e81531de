//! A textual diff of two plans.

use super::Plan;

/// Returns the lines that differ between the texts of two plans, in order. Lines of the first have the prefix
/// `-`, and lines of the second `+`. The plans' ids are ignored. Empty if the texts are otherwise equal.
pub fn diff(first: &Plan, second: &Plan) -> String {
    let old = lines_after_heading(first);
    let new = lines_after_heading(second);

    // Print the lines before each common one. The ends of the texts count as a last common line.
    let mut common = longest_common(&old, &new);
    common.push((old.len(), new.len()));

    let mut text = String::new();
    let mut old_start = 0;
    let mut new_start = 0;
    for (old_end, new_end) in common {
        for line in old.iter().take(old_end).skip(old_start) {
            text.push_str(&format!("- {line}\n"));
        }
        for line in new.iter().take(new_end).skip(new_start) {
            text.push_str(&format!("+ {line}\n"));
        }
        old_start = old_end + 1;
        new_start = new_end + 1;
    }
    text
}

fn lines_after_heading(plan: &Plan) -> Vec<String> {
    plan.to_string().lines().skip(1).map(str::to_owned).collect()
}

/// Returns the index pairs of a longest common subsequence. Plans are short, so a quadratic table is fine.
fn longest_common(a: &[String], b: &[String]) -> Vec<(usize, usize)> {
    // Cell (i, j) holds the length of a longest common subsequence of `a[i..]` and `b[j..]`.
    let width = b.len() + 1;
    let mut table = vec![0_usize; (a.len() + 1) * width];
    let at = |table: &[usize], i: usize, j: usize| table.get(i * width + j).copied().unwrap_or(0);
    for (i, x) in a.iter().enumerate().rev() {
        for (j, y) in b.iter().enumerate().rev() {
            let best = if x == y {
                at(&table, i + 1, j + 1) + 1
            } else {
                at(&table, i + 1, j).max(at(&table, i, j + 1))
            };
            if let Some(cell) = table.get_mut(i * width + j) {
                *cell = best;
            }
        }
    }

    let mut pairs = Vec::new();
    let mut i = 0;
    let mut j = 0;
    while let (Some(x), Some(y)) = (a.get(i), b.get(j)) {
        if x == y {
            pairs.push((i, j));
            i += 1;
            j += 1;
        } else if at(&table, i + 1, j) >= at(&table, i, j + 1) {
            i += 1;
        } else {
            j += 1;
        }
    }
    pairs
}
