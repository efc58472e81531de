//! Checks that this version can read, show and resume the files that older versions wrote.
//!
//! `tests/data/compat` has a folder for each commit that changed a file format, named after the commit. Its
//! files are never edited. A failure here means that a user's plan, journal or `cluster.toml` would stop
//! working with the next release: change the code, not the file.

pub(crate) mod files;
mod rebuild;
pub(crate) mod resume;
pub(crate) mod store;
pub(crate) mod write;

use std::fs;
use std::path::{Path, PathBuf};

use kwdb_scale_core::execute::journal::decode;
use kwdb_scale_core::execute::{JournalRecord, Record};
use kwdb_scale_core::plan::Plan;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/compat");

/// Returns the path and text of each sample whose name contains `kind`. There is at least one.
fn samples(kind: &str) -> Vec<(PathBuf, String)> {
    fn walk(dir: &Path, kind: &str, found: &mut Vec<(PathBuf, String)>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(&path, kind, found);
            } else if path.file_name().is_some_and(|name| name.to_string_lossy().contains(kind)) {
                let text = fs::read_to_string(&path).unwrap();
                found.push((path, text));
            }
        }
    }
    let mut found = Vec::new();
    walk(Path::new(SAMPLES), kind, &mut found);
    found.sort();
    assert!(!found.is_empty(), "no *{kind}* in {SAMPLES}");
    found
}

fn sample(name: &str) -> String {
    fs::read_to_string(Path::new(SAMPLES).join(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
}

fn journals() -> Vec<(PathBuf, Vec<JournalRecord>)> {
    let read = |(path, text): (PathBuf, String)| match decode(&text) {
        Ok(records) => (path, records),
        Err(e) => panic!("{}: {e}", path.display()),
    };
    samples(".jsonl").into_iter().map(read).collect()
}

fn plan_of(records: &[JournalRecord]) -> &Plan {
    match records.first().map(|r| &r.record) {
        Some(Record::Begun { plan }) => plan,
        other => panic!("a journal begins with its plan, not with {other:?}"),
    }
}
