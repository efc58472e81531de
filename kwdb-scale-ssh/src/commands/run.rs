//! Runs a command to completion, and terminates its process group at the deadline or on cancellation.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{Command, CommandEnd, CommandOutput, PortError, PortErrorKind};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::exchange::{ChannelState, Exchange, ExecRequest};
use super::script::{self, Backstop, Input, Process, WrapperStatus};
use crate::config::{Answer, SshHost};
use crate::connection::link::Link;
use crate::connection::pool::Pool;

/// Time to wait for EOF on the outputs after the command has exited.
const PIPE_GRACE: Duration = Duration::from_secs(2);
/// Less output than this during [`PIPE_GRACE`] comes from a child process, and was not waiting for the link.
const LEAST_IN_TRANSIT: usize = 16 << 10;
/// Timeout for the second session that terminates a command. It covers the round trips, SIGTERM, a second's
/// wait and SIGKILL.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to wait for a command that was sent and then cancelled to report its process id.
const START_GRACE: Duration = Duration::from_secs(10);
/// Time to wait for the channel to close after SIGKILL. Only a process stuck in the kernel takes longer.
const KILL_GRACE: Duration = Duration::from_secs(5);
/// Cap on deadlines, so that adding one to an `Instant` cannot overflow.
const MAX_DEADLINE: Duration = Duration::from_secs(10 * 365 * 86_400);

#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) end: CommandEnd,
    pub(crate) outputs: Outputs,
}

#[derive(Debug)]
pub(crate) struct Outputs {
    pub(crate) out: Vec<u8>,
    pub(crate) err: Vec<u8>,
    pub(crate) truncated: bool,
}

impl From<Finished> for CommandOutput {
    fn from(finished: Finished) -> Self {
        let text = |bytes| {
            String::from_utf8(bytes).unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned())
        };
        let Outputs { out, err, truncated } = finished.outputs;
        Self { end: finished.end, stdout: text(out), stderr: text(err), truncated }
    }
}

/// Runs a command. If `terminal` is set, the command gets a terminal and these answers to its prompts. A
/// watcher process on the host enforces the deadline even if the connection is lost.
pub(crate) async fn run(
    pool: &Arc<Pool>,
    host: &SshHost,
    command: &Command,
    terminal: Option<Vec<Answer>>,
) -> Result<Finished, PortError> {
    let what = format!("'{}'", script::program(&command.argv)?);
    run_supervised(pool, host, command, terminal, Backstop::Watcher(command.deadline), what).await
}

/// Runs a command, and terminates it at its deadline or if this future is dropped. `backstop` says how it
/// ends on the host if the connection is lost. With `terminal`, it runs on a terminal and gets those answers
/// to its prompts. `what` names it in errors.
async fn run_supervised(
    pool: &Arc<Pool>,
    host: &SshHost,
    command: &Command,
    terminal: Option<Vec<Answer>>,
    backstop: Backstop,
    what: String,
) -> Result<Finished, PortError> {
    let program = script::program(&command.argv)?.to_owned();
    let mark = script::mark();
    let input = match (&terminal, &command.stdin) {
        (Some(_), _) => Input::Terminal,
        (None, Some(_)) => Input::Given,
        (None, None) => Input::Empty,
    };
    let (line, watcher_awaits_eof) =
        script::run(&mark, &host.privilege, &command.argv, &command.env, input, backstop)?;

    let until = Instant::now() + command.deadline.min(MAX_DEADLINE);
    let (link, session) = pool.session(host, until).await?;
    let request = ExecRequest {
        line,
        mark,
        stdin: command.stdin.clone(),
        watcher_awaits_eof,
        sudo_offer: pool.sudo_offer(host, until).await?,
        terminal,
        cap: command.output_cap,
    };

    // A separate task supervises the command, so that it is terminated even if this future is dropped. The
    // task notices that because `caller` is dropped too.
    let (caller, caller_gone) = oneshot::channel();
    let supervisor = Supervisor {
        link,
        host: host.clone(),
        program,
        what,
        deadline: command.deadline,
        until,
        pool: pool.clone(),
    };
    // `wait_idle` waits until this is dropped.
    let counted = pool.running.begin();
    let task = tokio::spawn(async move {
        let _counted = counted;
        let exchange = Exchange::start(session, request).await.map_err(|_| supervisor.lost_error())?;
        supervisor.supervise(exchange, caller_gone).await
    });

    let result = task.await;
    drop(caller);
    result.unwrap_or_else(|e| {
        Err(PortError::new(PortErrorKind::Other, "the command was cancelled because the runtime shut down")
            .with_source(e))
    })
}

struct Supervisor {
    link: Link,
    host: SshHost,
    program: String,
    what: String,
    deadline: Duration,
    until: Instant,
    pool: Arc<Pool>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum StopReason {
    Closed,
    /// The command exited, but its outputs may still be open.
    Exited,
    Deadline,
    CallerGone,
    Refused,
}

impl Supervisor {
    fn lost_error(&self) -> PortError {
        self.link.lost_error(&self.what)
    }

    fn late_output_error(&self) -> PortError {
        let Self { what, deadline, .. } = self;
        let text = format!(
            "{what} has ended, but its output did not arrive within {deadline:?}; allow more time, or check the link"
        );
        PortError::new(PortErrorKind::Deadline, text)
    }

    /// Reads a command's output to the end, and returns its result. Terminates it at the deadline or when the
    /// caller is gone, which is an error.
    async fn supervise(
        &self,
        mut exchange: Exchange,
        mut caller_gone: oneshot::Receiver<()>,
    ) -> Result<Finished, PortError> {
        let why = self.read_until_stopped(&mut exchange, &mut caller_gone).await;
        match why {
            StopReason::Closed | StopReason::Refused => {}
            StopReason::Exited => {
                let until = self.until.max(Instant::now() + 2 * PIPE_GRACE);
                let is_late = tokio::select! {
                    read = timeout_at(until, self.read_output_in_transit(&mut exchange)) => read.is_err(),
                    _ = caller_gone => false,
                };
                if is_late {
                    return Err(self.late_output_error());
                }
                if self.link.is_lost() && exchange.out.is_incomplete() {
                    return Err(self.lost_error());
                }
            }
            StopReason::Deadline | StopReason::CallerGone => {
                // The host has not reported the command's process id yet.
                if why == StopReason::CallerGone && exchange.wrapper_status.is_none() {
                    // The host runs the line even if we close the channel, so wait for the process id and
                    // then terminate it.
                    exchange.withhold_input();
                    drop(timeout(START_GRACE, read_until_started(&mut exchange)).await);
                }

                let was_terminated = self.terminate(&mut exchange).await;
                // Dropping the exchange also closes it, without waiting on a stuck connection.
                return Err(self.report_interruption(why, was_terminated, &exchange));
            }
        }

        let result = self.collect_result(&mut exchange);
        exchange.close().await;
        result
    }

    /// sshd reports an exit while megabytes of output may still be to come. But the end of the output is no
    /// limit either, because a child process may hold the pipes open for ever.
    async fn read_output_in_transit(&self, exchange: &mut Exchange) {
        loop {
            let before = exchange.out.len() + exchange.err.len();
            let grace = async {
                sleep(PIPE_GRACE).await;
                self.link.catch_up().await;
            };
            tokio::select! {
                biased;
                () = read_until_closed(exchange) => return,
                () = grace => {}
            }
            if exchange.out.len() + exchange.err.len() < before + LEAST_IN_TRANSIT {
                return;
            }
        }
    }

    async fn read_until_stopped(
        &self,
        exchange: &mut Exchange,
        caller_gone: &mut oneshot::Receiver<()>,
    ) -> StopReason {
        let mut deadline = pin!(sleep_until(self.until));
        loop {
            tokio::select! {
                state = exchange.read_message() => match state {
                    ChannelState::Closed => return StopReason::Closed,
                    ChannelState::Open if exchange.was_refused() => return StopReason::Refused,
                    ChannelState::Open if exchange.end.is_some() => return StopReason::Exited,
                    ChannelState::Open => {}
                },
                () = &mut deadline => return StopReason::Deadline,
                _ = &mut *caller_gone => return StopReason::CallerGone,
            }
        }
    }

    /// Terminates the command. Returns `false` if its process is unknown or its end was not confirmed.
    async fn terminate(&self, exchange: &mut Exchange) -> bool {
        let Some(process) = exchange.process() else { return false };

        // Keep reading meanwhile, so that the command's writes after SIGTERM do not fail. This future never
        // completes, so `signal_group` alone gives the result.
        let reading = async {
            read_until_closed(exchange).await;
            pending::<()>().await;
        };
        let ended = tokio::select! {
            ended = self.signal_group(process) => ended,
            () = reading => false,
        };

        // Give the channel a moment to close.
        if ended {
            drop(timeout(KILL_GRACE, read_until_closed(exchange)).await);
        }
        ended
    }

    fn collect_result(&self, exchange: &mut Exchange) -> Result<Finished, PortError> {
        let host = self.host.endpoint();
        match (&exchange.wrapper_status, exchange.end) {
            (Some(WrapperStatus::NoProgram), _) => Err(no_program_error(&host, &self.program)),
            (Some(WrapperStatus::Start(_)), Some(end)) => {
                tracing::debug!(host, program = self.program, %end, "command ended");
                if let Some(prompt) = exchange.unanswered_prompt() {
                    tracing::debug!(host, program = self.program, prompt, "the prompt never came");
                }

                let truncated = exchange.out.is_incomplete() || exchange.err.is_incomplete();
                let out = exchange.out.take_bytes();
                let err = exchange.err.take_bytes();
                Ok(Finished { end, outputs: Outputs { out, err, truncated } })
            }
            // The command started, but no exit status arrived.
            (Some(WrapperStatus::Start(_)), None) => Err(self.lost_error()),
            (Some(_), _) => Err(PortError::new(
                PortErrorKind::Malformed,
                format!("'{host}' sent unexpected output when starting {}", self.what),
            )),
            // The wrapper script that starts the command has reported nothing.
            (None, None) if !exchange.was_refused() => Err(self.lost_error()),
            (None, _) => Err(exchange.not_started_error(&host, &self.program, &self.host.privilege)),
        }
    }

    /// Builds the error for a command that was cancelled or timed out. `ended` is `true` if the host has
    /// confirmed that the command was terminated. If a cancelled command may still run, records its host, so
    /// that `wait_idle` reports it.
    fn report_interruption(&self, why: StopReason, ended: bool, exchange: &Exchange) -> PortError {
        let Self { program, what, deadline, .. } = self;

        if why == StopReason::CallerGone {
            let may_still_run = !ended && exchange.end.is_none() && !exchange.was_refused();
            if may_still_run {
                self.pool.running.record_leftover_on(self.host.endpoint());
            }
            tracing::debug!(program, ended, "command ended because its caller went away");
            return PortError::new(PortErrorKind::Other, format!("the caller of {what} went away"));
        }

        tracing::debug!(program, ?deadline, ended, "command ended at its deadline");
        let how = if ended {
            "its process group was terminated".to_owned()
        } else if let Some(line) = exchange.possible_login_prompt(&self.host.privilege) {
            // A slow login script may still start the command later.
            format!(
                "there is no evidence that it started; the host printed '{line}', and may be waiting for \
                 input: log in by hand to see the prompt"
            )
        } else {
            "it could not be terminated from here; if it started, its watcher on the host terminates it"
                .to_owned()
        };
        PortError::new(PortErrorKind::Deadline, format!("{what} had not returned after {deadline:?}; {how}"))
    }

    /// Terminates the process group through a second session. Returns `false` if that could not be confirmed.
    async fn signal_group(&self, process: Process) -> bool {
        // `script::end` builds a shell line that sends SIGTERM and then SIGKILL. `mark` is a random token
        // that the line prints to show that it has started. `cap: 0` discards all other output.
        let mark = script::mark();
        let Ok(line) = script::end(&mark, &self.host.privilege, process) else { return false };
        let until = Instant::now() + TERMINATE_TIMEOUT;
        let Ok(sudo_offer) = self.pool.sudo_offer(&self.host, until).await else { return false };
        let request = ExecRequest {
            line,
            mark,
            stdin: None,
            watcher_awaits_eof: false,
            sudo_offer,
            terminal: None,
            cap: 0,
        };

        let send_signals = async {
            let session = self.link.spare_session().await.ok()?;
            let mut exchange = Exchange::start(session, request).await.ok()?;
            read_until_closed(&mut exchange).await;
            // The script that sends the signals must have both started and exited.
            let ended = exchange.process().is_some() && exchange.end.is_some();
            exchange.close().await;
            Some(ended)
        };
        let Ok(Some(ended)) = timeout_at(until, send_signals).await else { return false };
        ended
    }
}

async fn read_until_started(exchange: &mut Exchange) {
    while exchange.process().is_none() && exchange.read_message().await == ChannelState::Open {}
}

async fn read_until_closed(exchange: &mut Exchange) {
    while exchange.read_message().await == ChannelState::Open {}
}

pub(crate) fn no_program_error(host: &str, program: &str) -> PortError {
    PortError::new(
        PortErrorKind::NotFound,
        format!("'{program}' could not be started on '{host}': there is no such executable file"),
    )
}

/// Runs the file transfer script `text` and returns its result. `what` describes the transfer in messages.
/// `cap` limits the bytes of output that are kept. Only an upload has `stdin`.
#[expect(clippy::too_many_arguments, reason = "one caller for each direction")]
pub(crate) async fn run_transfer(
    pool: &Arc<Pool>,
    host: &SshHost,
    what: String,
    text: &str,
    args: &[&str],
    stdin: Option<Vec<u8>>,
    cap: usize,
    deadline: Duration,
) -> Result<Finished, PortError> {
    let argv = ["sh", "-c", text, "sh"].into_iter().chain(args.iter().copied()).map(str::to_owned).collect();
    // An upload would wait for input for ever if the host never notices a lost connection. So it gets a
    // watcher: a process on the host that ends it at the deadline.
    let backstop = if stdin.is_some() { Backstop::Watcher(deadline) } else { Backstop::ExitsOnDisconnect };
    let command = Command { argv, env: BTreeMap::new(), stdin, deadline, output_cap: cap };
    run_supervised(pool, host, &command, None, backstop, what).await
}
