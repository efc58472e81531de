//! Runs one command line in one SSH session: sends its input, and collects its output and exit status.
//!
//! A wrapper script (see the module `script`) prints a line with a random *mark* just before it starts the
//! command. Output before that line is *noise* from login scripts or sudo.

use std::time::Duration;

use kwdb_scale_core::ports::{CommandEnd, PortError, PortErrorKind};
use kwdb_scale_core::secret::Secret;
use russh::{ChannelMsg, Sig};
use tokio::sync::mpsc;

use super::script::{
    Process, WrapperStatus, ends_in_partial_start_line, find_status, find_stderr_mark, prompt, without_prompt,
};
use super::sudo::{SudoDialogue, demands_password};
use crate::config::{Answer, Privilege};
use crate::connection::Session;
use crate::connection::link::{InputPipe, Messages, STDERR_STREAM};
use crate::login::lockout::Offer;

/// Bytes of login output that are kept while waiting for the mark. Older output is discarded.
const MAX_NOISE: usize = 64 << 10;
/// Upper bound on the length of a marker line.
const MAX_MARKER_LINE: usize = 256;
/// Time that a command may run before its watcher on the host starts counting towards the deadline.
const EOF_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of characters that an error quotes from sudo or the login shell.
const MAX_QUOTED_CHARS: usize = 200;
/// OpenSSH prints this when the password has expired. It then runs `passwd` on the terminal instead of the
/// command.
const PASSWORD_EXPIRED: &[u8] = b"You must change your password now and login again!";
/// Without a terminal, OpenSSH prints this instead, and runs nothing.
const PASSWORD_EXPIRED_WITHOUT_TERMINAL: &[u8] = b"Password change required but no TTY available";
/// Bytes of recent terminal output that are searched for a prompt.
const PROMPT_TAIL: usize = 4 << 10;

/// A command line running in a session. The owner must read it to the end or close it.
pub(crate) struct Exchange {
    messages: Messages,
    feed: mpsc::UnboundedSender<Feed>,
    /// The task that writes the input, so that reading never waits for a write.
    writer: tokio::task::JoinHandle<()>,
    pub(crate) out: Capture,
    pub(crate) err: Capture,
    mark: String,
    stdin: Option<Vec<u8>>,
    watcher_awaits_eof: bool,
    sudo: SudoDialogue,
    answers: std::vec::IntoIter<Answer>,
    next_answer: Option<Answer>,
    recent_output: Vec<u8>,
    pub(crate) wrapper_status: Option<WrapperStatus>,
    pub(crate) end: Option<CommandEnd>,
    server_refused: bool,
    /// Set if the host demands a password change instead of running the command.
    password_expired: bool,
}

enum Feed {
    Bytes(Vec<u8>),
    /// Closes the input after [`EOF_DELAY`], or sooner if another item is sent.
    DelayedEof,
    Eof,
}

pub(crate) struct ExecRequest {
    pub(crate) line: String,
    pub(crate) mark: String,
    pub(crate) stdin: Option<Vec<u8>>,
    /// Set if only the watcher reads the session's input. It waits for EOF before it starts counting.
    pub(crate) watcher_awaits_eof: bool,
    pub(crate) sudo_offer: Option<Offer>,
    /// If set, the command runs on a terminal and gets these answers to its prompts.
    pub(crate) terminal: Option<Vec<Answer>>,
    pub(crate) cap: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ChannelState {
    Open,
    Closed,
}

impl Exchange {
    /// Sends the command line. An error means that the connection is lost; the host may still have received
    /// the line.
    pub(crate) async fn start(session: Session, request: ExecRequest) -> Result<Self, russh::Error> {
        let sudo = SudoDialogue::new(request.sudo_offer);
        // `HeldBack` means that this password was rejected lately, so it is not sent again. Then sudo must
        // not ask for it, because the host would count the unanswered prompt as a failed attempt.
        let line = match sudo {
            SudoDialogue::HeldBack(..) => without_prompt(&request.line, &request.mark),
            _ => request.line,
        };

        let terminal = request.terminal.is_some();
        let (messages, input) = Messages::start(session, line, terminal).await?;
        let (feed, input_to_write) = mpsc::unbounded_channel();
        let writer = tokio::spawn(write_input(input, input_to_write));
        let mut answers = request.terminal.unwrap_or_default().into_iter();

        Ok(Self {
            messages,
            feed,
            writer,
            out: Capture::new(request.cap),
            err: Capture::new(request.cap),
            mark: request.mark,
            // A terminal has no EOF, so its input stays open.
            stdin: if terminal { None } else { Some(request.stdin.unwrap_or_default()) },
            watcher_awaits_eof: request.watcher_awaits_eof,
            sudo,
            next_answer: answers.next(),
            answers,
            recent_output: Vec::new(),
            wrapper_status: None,
            end: None,
            server_refused: false,
            password_expired: false,
        })
    }

    pub(crate) fn process(&self) -> Option<Process> {
        match self.wrapper_status {
            Some(WrapperStatus::Start(process)) => Some(process),
            _ => None,
        }
    }

    /// Discards the pending input, password and answers, so that a command that starts later gets none of
    /// them.
    pub(crate) fn withhold_input(&mut self) {
        self.stdin = None;
        self.sudo.withhold();
        self.next_answer = None;
        self.send(Feed::Eof);
    }

    /// Processes the next channel message. Cancel safe.
    pub(crate) async fn read_message(&mut self) -> ChannelState {
        // The previous message may have been sudo's password prompt.
        if let Some(password) = self.sudo.answer().await {
            self.send(Feed::Bytes(format!("{}\n", password.expose()).into_bytes()));
        }
        if self.sudo.refusal().is_some() {
            return ChannelState::Closed;
        }

        match self.messages.next().await {
            Some(ChannelMsg::Data { data }) => {
                let output = self.out.push(&data);
                self.scan_output(&output, data.len());
            }
            Some(ChannelMsg::ExtendedData { data, ext: STDERR_STREAM }) => {
                self.err.push(&data);
                // The command's prompts are searched only in standard output, so none of these bytes are
                // passed on.
                self.scan_output(&[], data.len());
            }
            Some(ChannelMsg::ExitStatus { exit_status }) => {
                self.record_exit(CommandEnd::Exit(i32::try_from(exit_status).unwrap_or(-1)));
            }
            Some(ChannelMsg::ExitSignal { signal_name, .. }) => {
                self.record_exit(CommandEnd::Signal(signal_number(&signal_name)));
            }
            Some(ChannelMsg::Failure) => self.server_refused = true,
            Some(ChannelMsg::Close) | None => {
                return ChannelState::Closed;
            }
            Some(ChannelMsg::Eof) => {
                self.out.reached_eof = true;
                self.err.reached_eof = true;
            }
            Some(_) => {}
        }

        if self.server_refused { ChannelState::Closed } else { ChannelState::Open }
    }

    /// Returns the last line that login scripts or sudo have printed (`noise`). It may be a question that
    /// blocks the login, such as `Which site?`. Returns `None` once our script on the host has started.
    pub(crate) fn possible_login_prompt(&self, privilege: &Privilege) -> Option<String> {
        if self.wrapper_status.is_some() || self.wrapper_has_started() {
            return None;
        }
        [&self.err.noise, &self.out.noise].into_iter().find_map(|noise| {
            let last = noise.rsplit(|b| *b == b'\n').find(|line| !line.trim_ascii().is_empty())?;
            explanation_line(last, &prompt(&self.mark), privilege.password())
        })
    }

    /// Stores the exit status. A process on the host, the watcher, enforces the command's deadline. If it is
    /// blocked on the session's input, this closes the input, so that it can exit.
    fn record_exit(&mut self, end: CommandEnd) {
        self.end = Some(end);
        // OpenSSH closes the input itself when the command exits, but other servers may not.
        if self.watcher_awaits_eof {
            self.send(Feed::Eof);
        }
    }

    /// Reacts to `received` new bytes on either stream. Until the command starts, looks for the line with
    /// which our script on the host announces it. Afterwards, answers the prompts in `output`, the new bytes
    /// of standard output.
    fn scan_output(&mut self, output: &[u8], received: usize) {
        if self.wrapper_status.is_none() {
            self.scan_login_output(received);
        } else {
            self.answer_prompts(output);
        }

        // The script prints its random token on standard error too. What follows there is the command's
        // output.
        let (offset, tail) = self.err.noise_tail(received);
        if self.err.awaits_mark
            && let Some(line_end) = find_stderr_mark(tail, &self.mark)
        {
            self.err.start_output_at(offset + line_end);
        }
    }

    /// Searches the last `received` bytes for the marker line, which the wrapper script prints just before it
    /// starts the command. Until then, searches the login's output (the noise) for an expired password and
    /// for sudo's prompt.
    fn scan_login_output(&mut self, received: usize) {
        let (offset, tail) = self.out.noise_tail(received);
        if let Some((status, line_end)) = find_status(tail, &self.mark) {
            let output = self.out.start_output_at(offset + line_end);
            self.wrapper_status = Some(status);
            self.sudo.note_start();
            self.send_stdin();
            self.answer_prompts(&output);
            return;
        }

        if position_of(PASSWORD_EXPIRED, tail).is_some() && !self.wrapper_has_started() {
            self.password_expired = true;
        }
        // sudo writes to standard error, or to the terminal if there is one.
        if !matches!(self.sudo, SudoDialogue::Over) {
            let noise = [&self.err.noise[..], &self.out.noise].concat();
            self.sudo.read(&String::from_utf8_lossy(&noise), &prompt(&self.mark));
        }
    }

    /// Sends the command's input, unless that was done, and closes it. With `watcher_awaits_eof`, closing
    /// makes a process on the host count towards the deadline. It is then delayed, so that a short command
    /// ends first and the host need not run `sleep`.
    fn send_stdin(&mut self) {
        let Some(bytes) = self.stdin.take() else { return };
        if !bytes.is_empty() {
            self.send(Feed::Bytes(bytes));
        }
        self.send(if self.watcher_awaits_eof { Feed::DelayedEof } else { Feed::Eof });
    }

    /// Sends the next answers whose prompts have appeared in the output.
    fn answer_prompts(&mut self, output: &[u8]) {
        if self.next_answer.is_none() {
            return;
        }

        self.recent_output.extend_from_slice(output);
        while let Some(answer) = &self.next_answer {
            let prompt = answer.prompt.as_bytes();
            let Some(at) = position_of(prompt, &self.recent_output) else { break };
            self.recent_output.drain(..at + prompt.len());
            let typed = format!("{}\n", answer.secret.expose()).into_bytes();
            self.next_answer = self.answers.next();
            self.send(Feed::Bytes(typed));
        }

        // Keep the end of the output, because a prompt may arrive in several pieces.
        let next_prompt_length = self.next_answer.as_ref().map_or(0, |answer| answer.prompt.len());
        let keep = PROMPT_TAIL.max(next_prompt_length);
        let excess = self.recent_output.len().saturating_sub(keep);
        self.recent_output.drain(..excess);
    }

    pub(crate) fn unanswered_prompt(&self) -> Option<&str> {
        self.next_answer.as_ref().map(|answer| answer.prompt.as_str())
    }

    fn send(&self, feed: Feed) {
        // Fails only if the connection is lost, which the reading side reports.
        let _ = self.feed.send(feed);
    }

    pub(crate) fn was_refused(&self) -> bool {
        self.server_refused || self.sudo.refusal().is_some() || self.password_expired
    }

    /// Returns `true` if our script on the host has begun to announce the command, which it does by printing
    /// the random token `mark` on both streams. A line that is cut short counts too.
    fn wrapper_has_started(&self) -> bool {
        !self.err.awaits_mark
            || [&self.out.noise, &self.err.noise]
                .iter()
                .any(|noise| ends_in_partial_start_line(noise, &self.mark))
    }

    /// Returns an error if the host began to announce the command's start, but the output ended before that
    /// line was complete. The command may then have run.
    fn cut_short_error(&self, host: &str, program: &str) -> Option<PortError> {
        if self.wrapper_status.is_some() || self.was_refused() || !self.wrapper_has_started() {
            return None;
        }

        let end = self.end.map(|end| format!(" ({end})")).unwrap_or_default();
        Some(PortError::new(
            PortErrorKind::ConnectionLost,
            format!(
                "the output of '{host}' was cut short at the start of '{program}'{end}: it may have run, and \
                 its output was lost"
            ),
        ))
    }

    /// Builds the error for a session that ended without reporting the command's start.
    pub(crate) fn not_started_error(&self, host: &str, program: &str, privilege: &Privilege) -> PortError {
        if let Some(error) = self.cut_short_error(host, program) {
            return error;
        }

        let end = self.end.map(|end| format!(" ({end})")).unwrap_or_default();
        // `noise` is what login scripts or sudo have printed. Check both streams, because a terminal merges
        // standard error into standard output.
        let printed = [&self.err.noise, &self.out.noise]
            .into_iter()
            .find_map(|noise| explanation_line(noise, &prompt(&self.mark), privilege.password()));

        let (kind, why) = if self.server_refused {
            let why = "the server refuses to run commands, or to give a terminal";
            (PortErrorKind::Denied, why.to_owned())
        } else if self.password_expired
            || position_of(PASSWORD_EXPIRED_WITHOUT_TERMINAL, &self.err.noise).is_some()
        {
            let why = "the password of the login has expired, and has to be changed first: log in by hand \
                       and change it";
            (PortErrorKind::Denied, why.to_owned())
        } else if let Some(why) = self.sudo.refusal() {
            (PortErrorKind::Authentication, why.to_owned())
        } else if privilege.is_sudo() {
            (PortErrorKind::Denied, explain_failure_with_sudo(printed.as_deref(), &end, privilege))
        } else {
            let printed = printed.map(|line| format!("; it printed '{line}'")).unwrap_or_default();
            let why = "it may be restricted, or not a POSIX shell";
            (PortErrorKind::Denied, format!("the login shell did not run it{end}: {why}{printed}"))
        };
        PortError::new(kind, format!("no command can be run on '{host}': {why}"))
    }

    /// Closes the channel without terminating anything on the host.
    pub(crate) async fn close(mut self) {
        self.messages.close().await;
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.writer.abort();
    }
}

/// Explains why a command with sudo did not start. `printed` is the host's own explanation, and may be the
/// login shell's. `end` is the exit status as text, such as ` (exit code 1)`, or is empty.
fn explain_failure_with_sudo(printed: Option<&str>, end: &str, privilege: &Privilege) -> String {
    let Some(line) = printed else {
        return format!("the login shell or sudo did not run it{end}, and the host gave no reason");
    };
    if !is_from_sudo(line) {
        return format!("the login shell or sudo did not run it{end}; the host printed '{line}'");
    }

    let advice = if line.contains("must have a tty") {
        "; add `Defaults:USER !requiretty` for the login to sudoers"
    } else if demands_password(line) && privilege.password().is_none() {
        "; configure its password (sudo_password_file in [ssh] of cluster.toml)"
    } else if line.contains("is not allowed to execute") {
        "; let sudoers allow the login to run sh, or switch sudo off for the host"
    } else {
        ""
    };
    format!("sudo did not run it{end}: {line}{advice}")
}

/// Returns `true` if the line looks like an error message of sudo.
fn is_from_sudo(line: &str) -> bool {
    // sudo always prints this warning on a host that cannot resolve its own name.
    let is_warning = line.contains("unable to resolve host");
    (line.contains("sudo") || line.starts_with("Sorry, user ")) && !is_warning
}

fn position_of(needle: &[u8], haystack: &[u8]) -> Option<usize> {
    if needle.is_empty() {
        return Some(0);
    }
    haystack.windows(needle.len()).position(|window| window == needle)
}

/// Writes what arrives on `fed` to the command's input, until an item asks to close it.
async fn write_input(mut writer: InputPipe, mut fed: mpsc::UnboundedReceiver<Feed>) {
    use tokio::io::AsyncWriteExt;
    loop {
        let bytes = match fed.recv().await {
            None => return,
            Some(Feed::Bytes(bytes)) => bytes,
            Some(Feed::Eof) => break,
            Some(Feed::DelayedEof) => {
                // Close after the delay, or sooner if any further item arrives.
                let _ = tokio::time::timeout(EOF_DELAY, fed.recv()).await;
                break;
            }
        };
        if let Err(e) = writer.write_all(&bytes).await {
            // A command need not read all its input. Its exit status decides whether it failed.
            tracing::debug!(error = %e, "standard input was not read to its end");
            return;
        }
    }
    let _ = writer.shutdown().await;
}

#[derive(Debug)]
pub(crate) struct Capture {
    /// Output received before the mark, from login scripts or sudo.
    noise: Vec<u8>,
    awaits_mark: bool,
    kept: Vec<u8>,
    cap: usize,
    truncated: bool,
    reached_eof: bool,
}

impl Capture {
    /// Creates a capture that keeps at most `cap` bytes of the command's output. Until the marker line
    /// announces the command, all output is noise from login scripts or sudo.
    fn new(cap: usize) -> Self {
        Self {
            noise: Vec::new(),
            awaits_mark: true,
            kept: Vec::new(),
            cap,
            truncated: false,
            reached_eof: false,
        }
    }

    /// Stores new bytes of the stream. Before the command has started, they come from login scripts or sudo:
    /// they go to `noise`, and nothing is returned. Afterwards, up to `cap` bytes are kept, and all of
    /// `bytes` are returned.
    fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        if self.awaits_mark {
            self.noise.extend_from_slice(bytes);
            // Keep all new bytes, which have not been searched yet, and at most `MAX_NOISE` older ones.
            self.noise.drain(..self.noise.len().saturating_sub(MAX_NOISE + bytes.len()));
            return Vec::new();
        }

        let keep = bytes.len().min(self.cap.saturating_sub(self.kept.len()));
        self.kept.extend_from_slice(bytes.get(..keep).unwrap_or_default());
        self.truncated |= keep < bytes.len();
        bytes.to_vec()
    }

    /// Returns the end of the login's output, and its offset: the last `received` bytes, and one line's
    /// length before them. The line that announces the command may have arrived in two pieces.
    fn noise_tail(&self, received: usize) -> (usize, &[u8]) {
        let offset = self.noise.len().saturating_sub(received + MAX_MARKER_LINE);
        (offset, self.noise.get(offset..).unwrap_or_default())
    }

    /// Treats the buffered bytes from offset `at` as the command's output, and returns them.
    fn start_output_at(&mut self, at: usize) -> Vec<u8> {
        self.awaits_mark = false;
        let noise = std::mem::take(&mut self.noise);
        self.push(noise.get(at..).unwrap_or_default())
    }

    pub(crate) fn len(&self) -> usize {
        self.kept.len()
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.truncated || !self.reached_eof
    }

    pub(crate) fn take_bytes(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.kept)
    }
}

/// Extracts the line in which sudo or the login shell explains why nothing ran, leaving out control
/// characters, the password and the command. Only text after sudo's last `prompt` counts, and a line from
/// sudo is preferred to one from a login script.
fn explanation_line(noise: &[u8], prompt: &str, password: Option<&Secret>) -> Option<String> {
    let text = String::from_utf8_lossy(noise);
    let text = text.rsplit(prompt).next().unwrap_or_default();

    // sudo quotes a command that it forbids, with all its lines. Cut it off, along with the shell's path.
    let text = match text.split_once("sh -c ") {
        Some((before, _)) => before.rsplit_once(' ').map_or("", |(before, _)| before),
        None => text,
    };

    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let line = lines.iter().find(|line| is_from_sudo(line)).or(lines.first())?;
    if password.is_some_and(|password| line.contains(password.expose())) {
        return None;
    }

    let printable: String = line.chars().filter(|c| !c.is_control()).take(MAX_QUOTED_CHARS).collect();
    let printable = printable.trim();
    (!printable.is_empty()).then(|| printable.to_owned())
}

/// Returns the Linux number of a signal, or 0 if it is unknown.
fn signal_number(signal: &Sig) -> i32 {
    match signal {
        Sig::HUP => 1,
        Sig::INT => 2,
        Sig::QUIT => 3,
        Sig::ILL => 4,
        Sig::ABRT => 6,
        Sig::FPE => 8,
        Sig::KILL => 9,
        Sig::SEGV => 11,
        Sig::PIPE => 13,
        Sig::ALRM => 14,
        Sig::TERM => 15,
        Sig::USR1 => 10,
        // SSH allows names of the form `NAME@domain` for signals outside its standard list.
        Sig::Custom(name) => match name.split('@').next().unwrap_or_default() {
            "TRAP" => 5,
            "BUS" => 7,
            "USR2" => 12,
            "STKFLT" => 16,
            "XCPU" => 24,
            "XFSZ" => 25,
            "SYS" => 31,
            _ => 0,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_advised_only_if_sudo_has_asked_for_one() {
        let no_exit_status = "";
        let explain = |line| explain_failure_with_sudo(line, no_exit_status, &Privilege::Sudo { user: None });
        for demand in ["sudo: a password is required", "sudo-rs: interactive authentication is required"] {
            assert!(explain(Some(demand)).contains("sudo_password_file"));
        }

        for line in ["Unmatched '''.", "Sorry, user ops is not allowed to execute", "sh: 1: sudo: not found"]
        {
            let text = explain(Some(line));
            assert!(text.contains(line), "{text}");
            assert!(!text.contains("password"), "{text}");
        }

        let nothing_printed = None;
        assert!(!explain(nothing_printed).contains("password"));
    }

    /// Returns the line of `output` that an error quotes. sudo's prompt is `mark-password:`, and the password
    /// is `hunter2`.
    fn quoted_line(output: &str) -> Option<String> {
        explanation_line(output.as_bytes(), "mark-password:", Some(&Secret::new("hunter2")))
    }

    #[test]
    fn an_error_quotes_the_first_line_that_comes_from_sudo() {
        let two_errors = "\
sudo: unknown user: nobody2
sudo: error
";
        assert_eq!(quoted_line(two_errors).unwrap(), "sudo: unknown user: nobody2");

        let after_another_program = "\
stty: no terminal\r
sudo: a password is required\r
";
        assert_eq!(quoted_line(after_another_program).unwrap(), "sudo: a password is required");
    }

    #[test]
    fn an_error_quotes_the_line_after_the_password_prompt() {
        // `mark-password:` is sudo's prompt.
        let lecture = "\
We trust you have received the lecture.

mark-password:ops is not in the sudoers file.
It was told.
";
        assert_eq!(quoted_line(lecture).unwrap(), "ops is not in the sudoers file.");
    }

    #[test]
    fn a_quoted_line_is_cut_before_the_command_because_it_may_hold_secrets() {
        let quotes_the_command = "\
Sorry, user ops is not allowed to execute '/usr/bin/sh -c n=$1 secret
sudo -n true' as root on db1.
";
        assert_eq!(quoted_line(quotes_the_command).unwrap(), "Sorry, user ops is not allowed to execute");
    }

    #[test]
    fn a_warning_about_the_host_name_is_quoted_only_if_there_is_nothing_else() {
        let warning = "sudo: unable to resolve host db1: Name or service not known\n";
        let warning_and_error = format!("{warning}sudo: unknown user: x\n");

        assert_eq!(quoted_line(&warning_and_error).unwrap(), "sudo: unknown user: x");
        assert_eq!(quoted_line(warning).unwrap(), warning.trim_end());
    }

    #[test]
    fn control_characters_are_dropped_from_a_quoted_line() {
        let with_escape_and_bell = "\u{1b}[31mThis account\u{7} is not available.\n";

        assert_eq!(quoted_line(with_escape_and_bell).unwrap(), "[31mThis account is not available.");
    }

    #[test]
    fn a_quoted_line_is_cut_to_200_characters() {
        let long_line = "é".repeat(300);

        assert_eq!(quoted_line(&long_line).unwrap().chars().count(), 200);
    }

    #[test]
    fn blank_or_confidential_output_is_never_quoted() {
        // In `quoted_line`, sudo's prompt is `mark-password:` and the password is `hunter2`.
        let only_the_prompt = "mark-password:";
        let shows_the_password = "sudo: hunter2 is wrong\n";
        let only_the_command = "sh -c x";

        for output in ["", "\n \r\n", only_the_prompt, shows_the_password, only_the_command] {
            assert_eq!(quoted_line(output), None, "{output}");
        }
    }
}
