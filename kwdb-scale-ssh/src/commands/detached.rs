//! Starting a command that outlives its caller and the connection.
//!
//! The command replaces the process that sshd started, in its own session, with stdin, stdout and stderr
//! redirected. sshd therefore reports its exact exit status while the connection lasts, and losing the
//! connection does not affect it.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{Detached, PortError, PortErrorKind, Spawned};
use tokio::time::{Instant, timeout, timeout_at};

use super::exchange::{ChannelState, Exchange, ExecRequest};
use super::run::no_program_error;
use super::script::{self, WrapperStatus};
use crate::config::SshHost;
use crate::connection::link::Link;
use crate::connection::pool::Pool;
use crate::error::config_error;

/// Timeout for starting the command, not counting the wait for its exit.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the command, and waits up to `detached.wait` for it to exit.
pub(crate) async fn spawn(
    pool: &Arc<Pool>,
    host: &SshHost,
    detached: &Detached,
) -> Result<Spawned, PortError> {
    let argv = &detached.command.argv;
    let program = script::program(argv)?;
    let output_file = &detached.output_file;
    if !output_file.starts_with('/') {
        return Err(config_error(format!(
            "the output file '{output_file}' of '{program}' is not an absolute path"
        )));
    }

    // The line prints this random token and the process id just before it starts the command.
    let mark = script::mark();
    let line = script::spawn(&mark, &host.privilege, argv, &detached.command.env, output_file)?;

    let until = Instant::now() + START_TIMEOUT;
    let (link, session) = pool.session(host, until).await?;
    let sudo_offer = pool.sudo_offer(host, until).await?;
    let request = ExecRequest {
        line,
        mark,
        stdin: None,
        watcher_awaits_eof: false,
        sudo_offer,
        terminal: None,
        cap: 0,
    };

    let lost_error = || link.lost_error(&format!("starting '{program}'"));

    // sshd counts a session towards `MaxSessions` until its process exits, even if the channel is closed. So
    // if the process may still run, dropping `guard` makes later commands use a new connection. Create it
    // before the start, in case the caller drops this future.
    let mut guard = RetireGuard { link: &link, process_may_run: true };
    let mut exchange = Exchange::start(session, request).await.map_err(|_| lost_error())?;

    // The wrapper script reports either the process or why it could not start one.
    let starting = timeout_at(until, async {
        while exchange.wrapper_status.is_none() && !exchange.was_refused() {
            let channel = exchange.read_message().await;
            if channel != ChannelState::Open {
                break;
            }
        }
    });
    if starting.await.is_err() {
        return Err(PortError::new(
            PortErrorKind::Deadline,
            format!("'{program}' had not been started on '{}' after {START_TIMEOUT:?}", host.endpoint()),
        ));
    }

    let endpoint = host.endpoint();
    let process = match exchange.wrapper_status.clone() {
        Some(WrapperStatus::Start(process)) => process,
        Some(status) => {
            guard.process_may_run = false;
            return Err(not_started_error(&status, &endpoint, program, output_file));
        }
        None if exchange.end.is_some() || exchange.was_refused() => {
            // The shell has exited or was refused, so no process remains.
            guard.process_may_run = false;
            return Err(exchange.not_started_error(&endpoint, program, &host.privilege));
        }
        None => return Err(lost_error()),
    };

    let waiting = timeout(detached.wait, async {
        while exchange.end.is_none() {
            let channel = exchange.read_message().await;
            if channel != ChannelState::Open {
                break;
            }
        }
    });
    let timed_out = waiting.await.is_err();
    match exchange.end {
        Some(end) => {
            guard.process_may_run = false;
            tracing::debug!(host = endpoint, program, %end, "detached command ended");
            Ok(Spawned::Ended(end))
        }
        None if !timed_out => {
            Err(link.lost_error(&format!("waiting for '{program}' (process {})", process.pid)))
        }
        None => {
            tracing::debug!(host = endpoint, program, pid = process.pid, "detached command runs");
            Ok(Spawned::Running(process.pid))
        }
    }
}

/// Builds the error for a command that the wrapper script on the host did not start, from the `status` that
/// it printed.
fn not_started_error(status: &WrapperStatus, host: &str, program: &str, output_file: &str) -> PortError {
    match status {
        WrapperStatus::NoProgram => no_program_error(host, program),
        WrapperStatus::NoDirectory => PortError::new(
            PortErrorKind::NotFound,
            format!(
                "'{program}' was not started on '{host}': the directory of '{output_file}' does not \
                 exist"
            ),
        ),
        WrapperStatus::NoOutput => PortError::new(
            PortErrorKind::Denied,
            format!("'{program}' was not started on '{host}': '{output_file}' cannot be written"),
        ),
        WrapperStatus::Start(_) | WrapperStatus::Invalid => PortError::new(
            PortErrorKind::Malformed,
            format!("'{host}' sent unexpected output when starting '{program}'"),
        ),
    }
}

/// Retires the connection on drop, unless the process is known to be gone.
struct RetireGuard<'a> {
    link: &'a Link,
    process_may_run: bool,
}

impl Drop for RetireGuard<'_> {
    fn drop(&mut self) {
        if self.process_may_run {
            self.link.retire();
        }
    }
}
