//! Shared code for starting programs: arguments, environment, and retries while the executable is busy.

use std::io;
use std::process::Command as StdCommand;
use std::time::Duration;

use kwdb_scale_core::ports::{Command, CommandEnd, PortError, PortErrorKind};
use kwdb_scale_core::secret::command_without_secrets;

/// Number of retries after "text file busy". A newly written executable can be busy for a moment, if another
/// thread forked meanwhile and its child still holds the descriptor.
pub(crate) const BUSY_TRIES: u32 = 50;
pub(crate) const BUSY_PAUSE: Duration = Duration::from_millis(10);

/// Validates and returns the program name. Messages show only this, since arguments could contain secrets.
pub(crate) fn program(command: &Command) -> Result<&str, PortError> {
    match command.argv.first() {
        Some(program) if !program.is_empty() => Ok(program),
        _ => Err(PortError::new(PortErrorKind::Config, "a command line without a program")),
    }
}

/// Builds the command with its arguments and environment. The caller sets up stdin, stdout and stderr.
pub(crate) fn build_command(command: &Command) -> Result<StdCommand, PortError> {
    let mut prepared = command_without_secrets(program(command)?);
    prepared.args(command.argv.iter().skip(1));

    // `kwbase` takes defaults for its flags from these variables, so ours must not reach it.
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"KWBASE_") {
            prepared.env_remove(name);
        }
    }
    prepared.env("LC_ALL", "C");
    prepared.envs(&command.env);
    Ok(prepared)
}

pub(crate) fn is_executable_busy(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ExecutableFileBusy
}

pub(crate) fn to_command_end(status: std::process::ExitStatus) -> CommandEnd {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => CommandEnd::Exit(code),
        (None, Some(signal)) => CommandEnd::Signal(signal),
        // A plain wait never reports a stopped or continued process. If it does, treat that as a failure.
        (None, None) => CommandEnd::Exit(-1),
    }
}
