//! The keyed items of the probe's reply.

use std::collections::BTreeMap;

use crate::fact::Fact;
use crate::host_facts::{Limit, text};
use crate::hosts::reply;

pub(super) const NOT_REPORTED: &str = "the host did not report it";

/// The facts of a list of items, by key and in order.
pub(crate) struct Facts<'a>(BTreeMap<&'a str, Vec<&'a str>>);

impl<'a> Facts<'a> {
    pub(crate) fn from_items(items: &[&'a str]) -> Self {
        let mut map: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (key, value) in items.iter().filter_map(|item| reply::keyed(item)) {
            map.entry(key).or_default().push(value);
        }
        Self(map)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn all(&self, key: &str) -> &[&'a str] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn one(&self, key: &str) -> Option<&'a str> {
        self.all(key).first().copied()
    }

    /// Returns a property of the unit, as `systemctl show` printed it.
    pub(super) fn unit(&self, property: &str) -> Option<&'a str> {
        self.all("unit").iter().find_map(|line| line.strip_prefix(property)?.strip_prefix('='))
    }

    /// Returns the first value of `key`. If that is absent or blank, it is unknown for the reason `why`.
    pub(super) fn non_blank(&self, key: &str, why: &str) -> Fact<String> {
        Fact::from_option(self.one(key).filter(|v| !v.trim().is_empty()).map(text), why)
    }
}

/// Parses `SOFT HARD`, each a number or `unlimited`.
pub(super) fn parse_limit(value: Option<&str>, why_missing: &str) -> Fact<Limit> {
    let Some(value) = value else { return Fact::unknown(why_missing) };

    // The outer `None` is an invalid word, and the inner one is no limit.
    let number = |word: &str| match word {
        "unlimited" => Some(None),
        digits => digits.parse().ok().map(Some),
    };
    let found = value
        .split_once(' ')
        .and_then(|(soft, hard)| Some(Limit { soft: number(soft)?, hard: number(hard.trim())? }));
    Fact::from_option(found, "the host reported it in an unexpected format")
}
