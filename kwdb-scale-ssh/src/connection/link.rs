//! The two ways to run a command line: in a session of an SSH connection, or in a shell of this machine.
//!
//! The shell does what sshd would do. Commands through sudo thus have one implementation of their quoting,
//! their password and their deadline.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::Pin;
use std::process::Stdio;
use std::sync::Arc;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::secret::command_without_secrets;
use process_wrap::std::{CommandWrap, ProcessSession};
use russh::client::Msg;
use russh::{ChannelMsg, ChannelReadHalf, ChannelWriteHalf, Pty};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::{Connection, OpenError, Session};

/// SSH's number for standard error in extended data.
pub(crate) const STDERR_STREAM: u32 = 1;

pub(crate) type InputPipe = Pin<Box<dyn AsyncWrite + Send>>;

pub(crate) enum Link {
    Ssh(Arc<Connection>),
    ThisMachine,
}

impl Link {
    /// Opens one of the sessions that are reserved for terminating commands.
    pub(crate) async fn spare_session(&self) -> Result<Session, OpenError> {
        match self {
            Self::Ssh(connection) => connection.spare_session().await,
            Self::ThisMachine => Ok(Session::ThisMachine),
        }
    }

    /// Returns when everything has arrived that the server had sent before it got this request.
    pub(crate) async fn catch_up(&self) {
        if let Self::Ssh(connection) = self {
            let _ = connection.handle.send_ping().await;
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        matches!(self, Self::Ssh(connection) if connection.handle.is_closed())
    }

    /// Stops new work from using the SSH connection. Running work continues.
    pub(crate) fn retire(&self) {
        if let Self::Ssh(connection) = self {
            connection.retire();
        }
    }

    pub(crate) fn lost_error(&self, what: &str) -> PortError {
        match self {
            Self::Ssh(connection) => connection.lost_error(what),
            Self::ThisMachine => PortError::new(
                PortErrorKind::Other,
                format!("the shell of this machine failed during {what}"),
            ),
        }
    }
}

/// The output and the exit status of a command line.
pub(crate) enum Messages {
    Ssh {
        read: ChannelReadHalf,
        /// `None` once closed.
        write: Option<ChannelWriteHalf<Msg>>,
        _permit: OwnedSemaphorePermit,
    },
    ThisMachine(mpsc::Receiver<ChannelMsg>),
}

impl Messages {
    /// Starts a command line. After an error, the host may still have received it.
    pub(crate) async fn start(
        session: Session,
        line: String,
        on_terminal: bool,
    ) -> Result<(Self, InputPipe), russh::Error> {
        // A session on this machine runs the line in a local shell.
        let Session::Ssh { channel, permit } = session else { return Ok(start_shell(&line)?) };
        let (read, write) = channel.split();
        let input = Box::pin(write.make_writer());

        // Construct this before sending anything, so that `Drop` closes the channel if the caller is
        // cancelled.
        let messages = Self::Ssh { read, write: Some(write), _permit: permit };
        if let Self::Ssh { write: Some(write), .. } = &messages {
            let want_reply = true;
            if on_terminal {
                // Disable echo of the input, and carriage returns in the output.
                let modes = [(Pty::ECHO, 0), (Pty::OPOST, 0), (Pty::ICRNL, 1)];
                let columns = 80;
                let rows = 24;
                let unknown_pixels = 0;
                write
                    .request_pty(want_reply, "dumb", columns, rows, unknown_pixels, unknown_pixels, &modes)
                    .await?;
            }
            write.exec(want_reply, line).await?;
        }
        Ok((messages, input))
    }

    /// Waits for the next message. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<ChannelMsg> {
        match self {
            Self::Ssh { read, .. } => read.wait().await,
            Self::ThisMachine(messages) => messages.recv().await,
        }
    }

    pub(crate) async fn close(&mut self) {
        if let Self::Ssh { write, .. } = self
            && let Some(write) = write.take()
        {
            let _ = write.close().await;
        }
    }
}

impl Drop for Messages {
    /// Closes the SSH channel in the background. One that is neither read nor closed would eventually block
    /// the whole connection.
    fn drop(&mut self) {
        if let Self::Ssh { write, .. } = self
            && let Some(write) = write.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move { write.close().await });
        }
    }
}

/// Runs a shell line on this machine, and reports its output and exit status as an SSH channel would. The
/// shell gets a new Unix session, so that sudo has no terminal to prompt on.
fn start_shell(line: &str) -> io::Result<(Messages, InputPipe)> {
    let mut shell = command_without_secrets("/bin/sh");
    shell.args(["-c", line]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = CommandWrap::from(shell).wrap(ProcessSession).spawn()?;

    let stdin = ChildStdin::from_std(child.stdin().take().ok_or(io::ErrorKind::BrokenPipe)?)?;
    let stdout = ChildStdout::from_std(child.stdout().take().ok_or(io::ErrorKind::BrokenPipe)?)?;
    let stderr = ChildStderr::from_std(child.stderr().take().ok_or(io::ErrorKind::BrokenPipe)?)?;

    let (sender, messages) = mpsc::channel(16);
    tokio::spawn(forward_outputs(stdout, stderr, sender.clone()));

    // A detached command outlives the runtime, so a thread reaps it.
    std::thread::Builder::new().name("kwdb-scale-wait".into()).spawn(move || {
        let Ok(status) = child.inner_mut().wait() else { return };
        // A signal is reported as a shell does.
        let code = status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1);
        let _ = sender.blocking_send(ChannelMsg::ExitStatus { exit_status: code.unsigned_abs() });
    })?;
    Ok((Messages::ThisMachine(messages), Box::pin(stdin)))
}

/// Sends the outputs of a local shell as the messages that an SSH channel would deliver.
async fn forward_outputs(stdout: ChildStdout, stderr: ChildStderr, sender: mpsc::Sender<ChannelMsg>) {
    let out = forward(stdout, &sender, |bytes| ChannelMsg::Data { data: bytes.into() });
    let err =
        forward(stderr, &sender, |bytes| ChannelMsg::ExtendedData { data: bytes.into(), ext: STDERR_STREAM });
    let (out_is_complete, err_is_complete) = tokio::join!(out, err);
    if out_is_complete && err_is_complete {
        let _ = sender.send(ChannelMsg::Eof).await;
    }
}

/// Sends what it reads from `pipe` as messages. Returns `true` at the pipe's end, and `false` if reading
/// fails or the receiver is gone.
async fn forward(
    mut pipe: impl AsyncRead + Unpin,
    sender: &mpsc::Sender<ChannelMsg>,
    to_message: fn(Vec<u8>) -> ChannelMsg,
) -> bool {
    loop {
        let mut bytes = Vec::with_capacity(64 << 10);
        let read = tokio::select! {
            read = pipe.read_buf(&mut bytes) => read,
            () = sender.closed() => return false,
        };
        if bytes.is_empty() {
            return read.is_ok();
        }
        if sender.send(to_message(bytes)).await.is_err() {
            return false;
        }
    }
}
