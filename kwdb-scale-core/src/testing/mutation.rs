//! Feeds damaged copies of test data to a parser. `kwdb-scale` links to this file.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::TestRunner;

use super::property;

/// Text that means something to one of the parsers, or that is often mishandled.
const TOKENS: &[&str] = &[
    "",
    " ",
    "\n",
    "\r\n",
    "\0",
    "\"",
    "'",
    "\\",
    "$",
    "${",
    "%",
    "=",
    ":",
    ",",
    "-",
    "/",
    "[",
    "]",
    "{",
    "}",
    "#",
    "数",
    "\u{feff}",
    "0",
    "-1",
    "65535",
    "4294967295",
    "9223372036854775807",
    "18446744073709551615",
    "1e999",
];

/// Asserts that `parse` does not panic on mutations of the samples.
pub(crate) fn survives(samples: &[&str], parse: impl Fn(&str)) {
    // Up to three edits. Each replaces a piece with a token or with another piece, inserts a token, or cuts
    // the text off.
    let edits = prop::collection::vec((any::<Index>(), any::<Index>(), select(TOKENS), 0..4), 0..4);

    let result = TestRunner::new(property::config(200)).run(&(any::<Index>(), edits), |(sample, edits)| {
        let mut pieces = split_into_pieces(samples[sample.index(samples.len())]);
        for (place, other, token, kind) in edits {
            let place = place.index(pieces.len());
            match kind {
                0 => pieces[place] = token,
                1 => pieces[place] = pieces[other.index(pieces.len())],
                2 => pieces.insert(place, token),
                _ => pieces.truncate(place + 1),
            }
        }
        parse(&pieces.concat());
        Ok(())
    });
    result.unwrap();
}

/// Splits a text into words, numbers, and the characters between them.
fn split_into_pieces(mut text: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    while let Some(first) = text.chars().next() {
        let word_length = text.find(|c: char| !c.is_alphanumeric()).unwrap_or(text.len());
        let (piece, rest) = text.split_at(word_length.max(first.len_utf8()));
        pieces.push(piece);
        text = rest;
    }
    pieces
}
