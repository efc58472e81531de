//! The start flags that give a node its memory.

use std::collections::BTreeMap;

use super::Arguments;
use crate::words::parse_size;

/// The values of the flags of memory that a command has, by name.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct MemoryFlags(BTreeMap<&'static str, String>);

/// The value of such a flag.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum MemorySize {
    Bytes(u64),
    /// A part of the machine's memory.
    Fraction(f64),
}

impl MemoryFlags {
    pub(crate) const NAMES: [&str; 2] = ["cache", "max-sql-memory"];

    /// Reads `--cache` and `--max-sql-memory`. Leaves out a value that is no size, because it may be any text
    /// from an environment file.
    pub(crate) fn read(arguments: &Arguments) -> Self {
        let values = Self::NAMES.into_iter().filter_map(|name| Some((name, arguments.get(name)?.to_owned())));
        Self(values.filter(|(_, value)| MemorySize::parse(value).is_some()).collect())
    }

    pub(crate) fn inherit(&mut self, model: Self) {
        for (name, value) in model.0 {
            self.0.entry(name).or_insert(value);
        }
    }

    pub(crate) fn size(&self, name: &str) -> Option<MemorySize> {
        MemorySize::parse(self.0.get(name)?)
    }

    /// Returns the bytes that the flags claim together on a machine with this much memory.
    pub(crate) fn total(&self, memory: u64) -> u64 {
        let sizes = Self::NAMES.into_iter().filter_map(|name| self.size(name));
        sizes.map(|size| size.bytes(memory)).fold(0, u64::saturating_add)
    }

    pub(crate) fn describe(&self, name: &str) -> String {
        match self.0.get(name) {
            Some(value) => format!("--{name}={value}"),
            None => format!("no --{name}"),
        }
    }
}

impl MemorySize {
    /// Parses `1GiB`, `1073741824`, `25%` or `.25`, as kwbase does.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Some(percent) = text.strip_suffix('%') {
            return Some(Self::Fraction(percent.parse::<f64>().ok()? / 100.0));
        }
        match text.parse::<f64>() {
            Ok(fraction) if fraction < 1.0 => Some(Self::Fraction(fraction)),
            Ok(bytes) => Some(Self::Bytes(bytes as u64)),
            // The text has a unit, whose final `B` may be left out.
            Err(_) => parse_size(text).or_else(|| parse_size(&format!("{text}B"))).map(Self::Bytes),
        }
    }

    pub(crate) fn bytes(self, memory: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Fraction(fraction) => (fraction * memory as f64) as u64,
        }
    }
}
