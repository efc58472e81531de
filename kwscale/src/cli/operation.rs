//! Arguments of the commands that run, follow and list operations.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use jiff::Timestamp;

/// The output format of events.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum EventsArg {
    /// One JSON object a line, on standard output.
    Json,
}

/// How an operation runs and is shown.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct RunArgs {
    /// Print each event instead of progress and the result. The last event has the exit code.
    #[arg(long, value_enum, value_name = "FORM")]
    pub(crate) events: Option<EventsArg>,
    /// Run the operation in the background, where it survives this terminal. Follow it with watch.
    #[arg(long, conflicts_with = "events")]
    pub(crate) detach: bool,
    /// Pause at this local time (06:00) or after this duration (4h), with exit code 4.
    #[arg(long, value_name = "TIME", value_parser = crate::when::until, allow_hyphen_values = true)]
    pub(crate) until: Option<Timestamp>,
    /// Given by --detach to the process that runs the operation: leave the terminal.
    #[arg(long, hide = true, conflicts_with = "detach")]
    pub(crate) own_session: bool,
}

/// The arguments of `pause`.
#[derive(Args, Debug)]
pub(crate) struct PauseArgs {
    /// Do not ask for confirmation if the pause makes ranges grow again. Without a terminal, it only warns.
    #[arg(long)]
    pub(crate) yes: bool,
    /// The directory of journals, or the journal of an older operation. The default is kwscale-journal beside
    /// cluster.toml.
    #[arg(long, value_name = "PATH")]
    pub(crate) journal: Option<PathBuf>,
}

/// Arguments of `watch`.
#[derive(Args, Debug)]
pub(crate) struct WatchArgs {
    /// Print each event instead of progress and the result. The last event has the exit code.
    #[arg(long, value_enum, value_name = "FORM")]
    pub(crate) events: Option<EventsArg>,
    /// The directory of journals. The default is kwscale-journal beside cluster.toml.
    #[arg(long, value_name = "DIR")]
    pub(crate) journal: Option<PathBuf>,
}

/// Arguments of `history`.
#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    /// The operation to show: its number in the list, or a prefix of its id or of its plan's id.
    #[arg(value_name = "ID")]
    pub(crate) id: Option<String>,
    /// The directory of journals. The default is kwscale-journal beside cluster.toml.
    #[arg(long, value_name = "DIR")]
    pub(crate) journal: Option<PathBuf>,
}
