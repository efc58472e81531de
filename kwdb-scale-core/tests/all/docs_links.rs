//! Tests the links and the statements of the manual.
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the Markdown files in the repository's root, in `docs`, in its reference and in each crate.
fn pages(root: &Path) -> Vec<PathBuf> {
    let directories =
        fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    directories
        .chain([root.to_owned(), root.join("docs/reference")])
        .flat_map(|directory| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()))
        .filter(|path| path.extension().is_some_and(|kind| kind == "md"))
        .collect()
}

/// Returns the anchors that GitHub generates for the headings of a page.
fn anchors(page: &Path) -> Vec<String> {
    let text = fs::read_to_string(page).unwrap();
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings
        .map(|line| {
            let words = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            words.chars().filter(|c| c.is_alphanumeric() || *c == '-' || *c == '_').collect()
        })
        .collect()
}

fn local_links(markdown: &str) -> Vec<&str> {
    let links = markdown.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link);
    links.filter(|link| !link.contains("://")).collect()
}

#[test]
fn every_link_in_the_docs_has_a_target() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut seen = 0;
    for page in pages(&root) {
        let text = fs::read_to_string(&page).unwrap();
        for link in local_links(&text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            assert!(target.exists(), "{}: {link}", page.display());
            assert!(
                anchor.is_empty() || anchors(&target).iter().any(|known| known == anchor),
                "{}: {link}",
                page.display()
            );
            seen += 1;
        }
    }
    assert!(seen > 20, "the search is broken: it found only {seen} links");
}

#[test]
fn every_file_and_test_that_the_design_names_exists() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let design = fs::read_to_string(docs.join("design.md")).unwrap();
    assert!(!design.contains(".rs`"), "name a file with a link, so that it is checked");

    let table_head = r"| rule | enforced in | test |
|---|---|---|
";
    let (_, rules) = design.split_once(table_head).unwrap();
    for rule in rules.lines().take_while(|line| line.starts_with('|')) {
        // Each row ends with a link whose text is the name of a test, and whose target is its file.
        let (_, link) = rule.trim_end_matches(") |").rsplit_once("[`").unwrap();
        let (test, file) = link.split_once("`](").unwrap();
        let source = fs::read_to_string(docs.join(file)).unwrap();
        assert!(source.contains(&format!("fn {test}(")), "{file} has no test {test}");
    }
}

/// An end-to-end case runs the practice page, and so tests these commands too.
#[test]
fn commands_for_operators_are_on_the_practice_page() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let practice = fs::read_to_string(docs.join("practice.md")).unwrap();

    for page in ["operations.md", "failures.md"] {
        let text = fs::read_to_string(docs.join(page)).unwrap();
        for block in text.split("```sh\n").skip(1) {
            for command in block.lines().take_while(|line| *line != "```") {
                assert!(practice.lines().any(|line| line == command), "{page}: {command}");
            }
        }
    }
}

/// Without names, KWDB swaps values in a table that has gained a column.
#[test]
fn every_insert_in_the_docs_names_its_columns() {
    let pages = pages(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    let text = String::from_iter(pages.iter().map(|page| fs::read_to_string(page).unwrap()));
    let inserts = Vec::from_iter(text.lines().filter_map(|line| line.trim().strip_prefix("INSERT INTO ")));

    assert!(!inserts.is_empty());
    for insert in inserts {
        let (_table, rest) = insert.split_once(' ').unwrap();
        assert!(rest.starts_with('(') && !rest.contains('*'), "{insert}");
    }
}
