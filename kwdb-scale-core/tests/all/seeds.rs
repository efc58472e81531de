//! Tests that no property test of the workspace draws its own seed, as proptest does by default.

use std::fs;
use std::path::{Path, PathBuf};

const PROPERTY_TEST_OPENERS: [&str; 2] = ["proptest! {", "TestRunner::"];

fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            files.push(path);
        }
    }
    files
}

fn sources_of_all_crates() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let crates = fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path());
    let folders = crates.flat_map(|path| [path.join("src"), path.join("tests")]);
    folders.filter(|folder| folder.is_dir()).flat_map(|folder| rust_files(&folder)).collect()
}

#[test]
fn every_property_test_uses_the_shared_configuration() {
    let mut seen = 0;
    for file in sources_of_all_crates().iter().filter(|file| !file.ends_with(file!())) {
        let source = fs::read_to_string(file).unwrap();
        let count = |text: &str| source.matches(text).count();

        // Without the shared configuration, proptest would draw its own seed.
        let tests: usize = PROPERTY_TEST_OPENERS.into_iter().map(count).sum();
        assert!(count("property::config(") >= tests, "{} lacks a property::config", file.display());
        seen += tests;
    }
    assert!(seen > 10, "the search is broken: it found only {seen} property tests");
}
