//! The reports of `bench`, which compare KWDB's documented commands with kwscale.

pub(crate) mod repair;
pub(crate) mod scale_in;
pub(crate) mod scale_out;
#[cfg(test)]
mod tests;

use std::fmt::Display;

use serde::Serialize;

/// The 99th percentiles of the client's latency, and its slowest statements. They are not measured on a
/// secure cluster.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Percentiles {
    /// Of reads and writes together.
    pub(crate) client_p99_ms: Option<f64>,
    pub(crate) read_p99_ms: Option<f64>,
    pub(crate) write_p99_ms: Option<f64>,
    /// Unlike a percentile, these two can be compared between runs of different lengths.
    pub(crate) longest_ms: Option<f64>,
    pub(crate) over_a_second: Option<usize>,
    /// The statements a second of all `--busy-clients` together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) busy_per_second: Option<f64>,
}

fn row(name: &str, cells: &[impl Display]) -> String {
    let cells = Vec::from_iter(cells.iter().map(|cell| format!("{cell:>12}")));
    format!("{name:<24}{}", cells.concat())
}

fn seconds(value: Option<f64>) -> String {
    value.map_or("-".to_owned(), |s| format!("{s:.1} s"))
}

fn ratio(ours: Option<f64>, theirs: Option<f64>) -> String {
    match (ours, theirs) {
        (Some(a), Some(b)) if b > 0.0 => format!("{:.3}", a / b),
        _ => "-".to_owned(),
    }
}

/// Compares a client's latencies under the documented commands (`theirs`) and under kwscale (`ours`).
fn latencies(theirs: Percentiles, ours: Percentiles) -> String {
    let count = |count: Option<usize>| count.map_or_else(|| "-".to_owned(), |count| count.to_string());
    let throughput = theirs.busy_per_second.zip(ours.busy_per_second).map_or_else(String::new, |(theirs, ours)| {
        format!("\nstatements a second of the busy clients: {theirs:.0} with the documented commands, {ours:.0} with kwscale")
    });
    format!(
        "99th percentile of a client's reads: {} with the documented commands, {} with kwscale\n\
         99th percentile of its writes: {} with the documented commands, {} with kwscale\n\
         its longest statement: {} with the documented commands, {} with kwscale\n\
         its statements over a second: {} with the documented commands, {} with kwscale{throughput}",
        milliseconds(theirs.read_p99_ms),
        milliseconds(ours.read_p99_ms),
        milliseconds(theirs.write_p99_ms),
        milliseconds(ours.write_p99_ms),
        milliseconds(theirs.longest_ms),
        milliseconds(ours.longest_ms),
        count(theirs.over_a_second),
        count(ours.over_a_second),
    )
}

fn milliseconds(value: Option<f64>) -> String {
    value.map_or("-".to_owned(), |ms| format!("{ms:.0} ms"))
}
