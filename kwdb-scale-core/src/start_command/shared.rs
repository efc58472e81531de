//! The start flags that the nodes of a cluster must agree on.

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use super::Arguments;
use crate::fact::Fact;

/// The effective values of the start flags that the nodes of a cluster must agree on.
///
/// The default value has KWDB's defaults.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SharedFlags {
    /// `--max-offset`. A node panics when a peer with another value connects to it (rpc/heartbeat.go).
    pub max_offset: SignedDuration,
    /// `--cluster-name`. Nodes with different names do not connect to each other (rpc/context.go).
    pub cluster_name: Option<String>,
    /// `--disable-cluster-name-verification`. Names are not compared if either node has it.
    pub disable_cluster_name_verification: bool,
    /// `--use-raft-store`.
    pub use_raft_store: bool,
}

impl Default for SharedFlags {
    fn default() -> Self {
        Self {
            max_offset: SignedDuration::from_millis(500),
            cluster_name: None,
            disable_cluster_name_verification: false,
            use_raft_store: false,
        }
    }
}

impl SharedFlags {
    /// Reads the flags from a start command: the program, then its arguments.
    ///
    /// The result is unknown if the command starts no node, or if a value is invalid or depends on a
    /// variable. The reason never quotes the command.
    ///
    /// ```
    /// use kwdb_scale_core::start_command::SharedFlags;
    ///
    /// let flags = SharedFlags::parse(&["kwbase", "start", "--max-offset", "0.5s"]);
    /// assert_eq!(flags.known(), Some(&SharedFlags::default()));
    /// ```
    pub fn parse<S: AsRef<str>>(command: &[S]) -> Fact<Self> {
        Self::from_arguments(&Arguments::parse(command)).map_or_else(Fact::unknown, Fact::Known)
    }

    /// Extracts `--max-offset`, `--cluster-name` and the other shared flags from a start command. Fails if
    /// one is invalid or may depend on a variable such as `$FLAGS`. The error never quotes a value.
    pub(crate) fn from_arguments(arguments: &Arguments) -> Result<Self, &'static str> {
        if arguments.mode.is_none() {
            return Err("the command is not kwbase start");
        }

        let has_variable = |name| arguments.get(name).is_some_and(|value| value.contains(['$', '`']));
        let must_be_known = ["max-offset", "cluster-name", "disable-cluster-name-verification"];
        if arguments.has_variables || must_be_known.into_iter().any(has_variable) {
            return Err("the command has a variable whose value is unknown");
        }

        let max_offset = match arguments.get("max-offset") {
            Some(value) => parse_go_duration(value),
            None => Some(Self::default().max_offset),
        };
        let cluster_name = arguments.get("cluster-name");
        if cluster_name.is_some_and(|name| !is_valid_cluster_name(name)) {
            return Err("the value of --cluster-name is not a valid name");
        }

        Ok(Self {
            max_offset: max_offset.ok_or("the value of --max-offset is not a duration such as 500ms")?,
            cluster_name: cluster_name.map(str::to_owned),
            disable_cluster_name_verification: arguments.is_set("disable-cluster-name-verification"),
            use_raft_store: arguments.is_set("use-raft-store"),
        })
    }

    pub(crate) fn command(&self) -> Vec<String> {
        let mut words = vec!["kwbase".to_owned(), "start".to_owned(), self.max_offset_flag()];
        words.extend(self.cluster_name_flag());
        if self.disable_cluster_name_verification {
            words.push("--disable-cluster-name-verification".to_owned());
        }
        if self.use_raft_store {
            words.push("--use-raft-store".to_owned());
        }
        words
    }

    pub(crate) fn max_offset_flag(&self) -> String {
        format!("--max-offset={}", self.max_offset_value())
    }

    pub(crate) fn max_offset_value(&self) -> String {
        match self.max_offset.as_nanos() {
            nanos if nanos % 1_000_000 == 0 => format!("{}ms", nanos / 1_000_000),
            nanos => format!("{nanos}ns"),
        }
    }

    pub(crate) fn cluster_name_flag(&self) -> Option<String> {
        self.cluster_name.as_ref().map(|name| format!("--cluster-name={name}"))
    }

    /// Returns `true` if two nodes refuse each other because of their cluster names.
    pub(crate) fn has_other_name(&self, other: &Self) -> bool {
        self.cluster_name != other.cluster_name
            && !self.disable_cluster_name_verification
            && !other.disable_cluster_name_verification
    }
}

fn is_valid_cluster_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
}

/// Parses a duration that is not negative. Go also takes a bare `0`, and `.5s`.
fn parse_go_duration(text: &str) -> Option<SignedDuration> {
    let text = match text.trim_start_matches('+') {
        "0" => "0s".to_owned(),
        text if text.starts_with('.') => format!("0{text}"),
        text => text.to_owned(),
    };
    text.parse().ok().filter(|duration: &SignedDuration| !duration.is_negative())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &str) -> Fact<SharedFlags> {
        SharedFlags::parse(&format!("kwbase start {flags}").split(' ').collect::<Vec<_>>())
    }

    #[test]
    fn offsets_are_compared_by_value() {
        for value in ["250ms", "0.25s", ".25s", "+250000us", "250000µs", "0s250ms", "200ms50000000ns"] {
            // If a flag is repeated, its last value counts.
            let flags = parse(&format!("--max-offset=1s --max-offset {value}"));
            assert_eq!(flags.known().unwrap().max_offset, SignedDuration::from_millis(250), "{value}");
        }
    }

    /// The reason must not repeat a value, because that may be a secret.
    #[test]
    fn invalid_value_makes_the_flags_unknown_without_being_quoted() {
        for flags in
            ["--max-offset=250", "--max-offset=", "--max-offset=secret", "--cluster-name=a=secret", "$secret"]
        {
            assert!(!parse(flags).why_unknown().unwrap().contains("secret"), "{flags}");
        }
    }

    #[test]
    fn flags_are_unknown_if_the_command_is_not_kwbase_start() {
        assert!(SharedFlags::parse(&["/opt/node.sh"]).known().is_none());
    }

    #[test]
    fn flags_round_trip_through_a_command() {
        let flags =
            parse("--max-offset=1.5us --cluster-name a --disable-cluster-name-verification --use-raft-store");
        assert_eq!(SharedFlags::parse(&flags.known().unwrap().command()), flags);
    }
}
