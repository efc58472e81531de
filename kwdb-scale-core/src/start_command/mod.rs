//! The commands that start nodes.
//!
//! [`StartCommand`] is the command of a running node, as `kwdb_internal.kv_node_status` records it. It may
//! contain secrets, so it is not among the [`rows`](crate::rows). A transport sends [`SQL`] by the simple
//! protocol and passes the answer to [`parse`]; a simulated server answers with [`encode`].

mod arguments;
pub(crate) mod compose;
mod environment;
mod listen;
mod mapping;
mod memory;
mod shared;

pub(crate) use arguments::{Arguments, file_name, store_field};
pub(crate) use environment::{Environment, is_in_shell, split};
pub(crate) use listen::{BRPC_ADDR, HTTP_PORT, ListenFlags};
pub(crate) use mapping::{LISTENERS, Mapping};
pub(crate) use memory::{MemoryFlags, MemorySize};
pub use shared::SharedFlags;

use crate::topology::{NodeId, StartMode};
use crate::util::port_error::{PortError, PortErrorKind};

/// Selects the start command of every node, including removed ones. It only reads, and needs the admin role.
pub const SQL: &str = "SELECT node_id::STRING AS node_id, args::STRING AS args, env::STRING AS env \
                       FROM kwdb_internal.kv_node_status ORDER BY node_id LIMIT ALL";

/// The columns of the answer to [`SQL`].
pub const COLUMNS: [&str; 3] = ["node_id", "args", "env"];

/// The variable that is set in a node that was started with `--background`. KWDB removes the flag itself from
/// the arguments.
pub const BACKGROUND: &str = "KWBASE_BACKGROUND_RESTART";

/// The command with which a node was started.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct StartCommand {
    /// The node.
    pub node_id: NodeId,
    /// The program and its arguments, as they were typed.
    pub args: Vec<String>,
    /// The environment variables that KWDB reads, each as `NAME=value`.
    pub env: Vec<String>,
}

impl StartCommand {
    /// Creates a command. `args` has the program, then its arguments.
    pub fn new<S: Into<String>>(
        node_id: NodeId,
        args: impl IntoIterator<Item = S>,
        env: impl IntoIterator<Item = S>,
    ) -> Self {
        Self {
            node_id,
            args: args.into_iter().map(Into::into).collect(),
            env: env.into_iter().map(Into::into).collect(),
        }
    }

    /// Returns the program as it was typed. It may be relative to an unknown directory.
    pub fn program(&self) -> Option<&str> {
        self.args.first().map(String::as_str)
    }

    /// Returns the subcommand, or `None` if the command has none that starts a node.
    pub fn mode(&self) -> Option<StartMode> {
        Arguments::parse(&self.args).mode
    }

    /// Returns `true` if the node was started with `--background`. Otherwise a service manager, a container
    /// or a shell holds its process.
    pub fn is_in_background(&self) -> bool {
        self.env.iter().any(|variable| variable.split('=').next() == Some(BACKGROUND))
    }

    /// Returns the flags in order, as long names without dashes and their values. A flag without a value has
    /// the value `true`.
    pub fn flags(&self) -> Vec<(String, String)> {
        Arguments::parse(&self.args).flags
    }

    /// Like [`flags`](Self::flags), with `--listen-addr` in place of `--host` and `--port`, and so on.
    pub fn current_flags(&self) -> Vec<(String, String)> {
        Arguments::parse(&self.args).without_old_flags().flags
    }
}

/// Parses the rows that [`SQL`] returns into the start command of each node.
///
/// # Errors
/// [`Malformed`](PortErrorKind::Malformed) if a column is missing, or is not a node id or a JSON list of
/// strings.
pub fn parse<C: AsRef<str>>(
    columns: &[C],
    rows: &[Vec<Option<String>>],
) -> Result<Vec<StartCommand>, PortError> {
    rows.iter().map(|row| parse_row(columns, row)).collect()
}

fn parse_row<C: AsRef<str>>(columns: &[C], row: &[Option<String>]) -> Result<StartCommand, PortError> {
    let malformed = |column: &str| {
        let what = format!("start commands: column '{column}' is missing or holds something else");
        PortError::new(PortErrorKind::Malformed, what)
    };
    // A missing column is an error, and NULL is `None`.
    let cell = |name: &str| {
        let index = columns.iter().position(|column| column.as_ref() == name);
        match index {
            Some(index) => Ok(row.get(index).and_then(Option::as_deref)),
            None => Err(malformed(name)),
        }
    };

    let id = cell("node_id")?.and_then(|id| id.parse().ok()).ok_or_else(|| malformed("node_id"))?;
    let args = parse_list(cell("args")?).ok_or_else(|| malformed("args"))?;
    let env = parse_list(cell("env")?).ok_or_else(|| malformed("env"))?;
    Ok(StartCommand { node_id: NodeId(id), args, env })
}

/// Parses a JSON list of strings. The cell is NULL if the node recorded no list.
fn parse_list(cell: Option<&str>) -> Option<Vec<String>> {
    let Some(json) = cell else { return Some(Vec::new()) };
    let list: Option<Vec<String>> = serde_json::from_str(json).ok()?;
    Some(list.unwrap_or_default())
}

/// Returns the text rows that [`parse`] reads, in the order of [`COLUMNS`].
pub fn encode(commands: &[StartCommand]) -> Vec<Vec<Option<String>>> {
    let list = |words: &[String]| serde_json::to_string(words).ok();
    commands.iter().map(|c| vec![Some(c.node_id.0.to_string()), list(&c.args), list(&c.env)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> StartCommand {
        let no_environment = [];
        StartCommand::new(NodeId(1), line.split(' '), no_environment)
    }

    #[test]
    fn flags_are_read_in_every_form() {
        let found = command(
            "kwbase start --insecure --store /a -s=/b -s/c -j x:1 --cache=25% --use-raft-store -- --not",
        );

        let flags = found.flags();
        let flags: Vec<(&str, &str)> =
            flags.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        // `--` ends the flags, so `--not` is not a flag.
        let expected = [
            ("insecure", "true"),
            ("store", "/a"),
            ("store", "/b"),
            ("store", "/c"),
            ("join", "x:1"),
            ("cache", "25%"),
            ("use-raft-store", "true"),
        ];
        assert_eq!(flags, expected);
    }

    #[test]
    fn start_mode_comes_from_the_subcommand_after_the_program() {
        let found = command("kwbase start --insecure --store /a -- --not");
        assert_eq!((found.mode(), found.program()), (Some(StartMode::MultiReplica), Some("kwbase")));

        assert_eq!(command("kwbase").mode(), None, "there is no subcommand");
    }

    #[test]
    fn commands_round_trip_through_rows() {
        let all = [
            StartCommand::new(NodeId(4), ["k b", "start", r#"--store=/it's "x""#], ["A=1"]),
            command("kwbase start"),
        ];
        assert_eq!(parse(&COLUMNS, &encode(&all)).unwrap(), all);
    }

    const NULL: Option<&str> = None;

    /// Returns an answer of one row, with the columns `node_id`, `args` and `env`.
    fn row_with_args(args: Option<&str>) -> Vec<Vec<Option<String>>> {
        vec![vec![Some("1".to_owned()), args.map(str::to_owned), None]]
    }

    #[test]
    fn null_is_read_as_no_arguments() {
        let commands = parse(&COLUMNS, &row_with_args(NULL)).unwrap();

        assert!(commands[0].args.is_empty());
    }

    #[test]
    fn malformed_rows_are_rejected() {
        assert!(parse(&COLUMNS, &row_with_args(Some("{}"))).is_err(), "the arguments are no list");
        assert!(parse(&["node_id"], &row_with_args(NULL)).is_err(), "columns are missing");
    }
}
