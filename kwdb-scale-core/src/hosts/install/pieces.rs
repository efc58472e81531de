//! Copies ranges of bytes in pieces, so that a slow or broken link loses little of its work.
//!
//! Nothing records which pieces have arrived. Each attempt compares the checksums of blocks on both hosts.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::try_join;

use super::remote::Remote;
use crate::ports::{Command, HostTransport, PortError, PortErrorKind};

const SCRIPT: &str = include_str!("pieces.sh");
/// The bytes that the script gives one checksum. Two pieces of this size take up to 80 s at 0.5 Mbit/s.
const BLOCK: u64 = 1 << 20;
/// Starting a command costs as much as moving several MiB nearby. With 16 MiB, the process needs over 150 MiB
/// of memory.
const LARGEST_PIECE: u64 = 8 << 20;
/// After a piece that has taken less, the next one is twice as large.
const QUICK_PIECE: Duration = Duration::from_secs(5);
/// The suffix that `target.sh` gives to a file until it is complete.
const PARTIAL_SUFFIX: &str = ".kwdb-scale-part";

#[derive(Clone)]
pub(super) struct Piece<'a> {
    pub(super) path: &'a str,
    pub(super) bytes: Range<u64>,
}

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Gzip,
    Plain,
}

/// The blocks that no piece has taken yet.
struct Queue<'a>(Mutex<VecDeque<Piece<'a>>>);

pub(super) struct Copier<'a, H: ?Sized> {
    pub(super) model: &'a Remote<'a, H>,
    pub(super) host: &'a Remote<'a, H>,
    /// The start of the action, which must end within the hosts' deadline.
    pub(super) began: Instant,
}

impl<H: HostTransport + ?Sized> Copier<'_, H> {
    /// Copies what the partial files lack of `wanted`. `target.sh begin` must have created them. An error has
    /// the tag [`Advanced`] if more blocks match than before.
    pub(super) async fn copy(&self, wanted: &[Piece<'_>]) -> Result<(), PortError> {
        let missing = self.find_missing_blocks(wanted).await?;
        let missing_before = missing.len();
        if missing.is_empty() {
            return Ok(());
        }

        let can_compress = try_join(has_gzip(self.model), has_gzip(self.host)).await? == (true, true);
        let form = if can_compress { Form::Gzip } else { Form::Plain };
        let queue = Queue(Mutex::new(missing));
        // One piece is read while the other is written.
        let copied = try_join(self.copy_from(&queue, form), self.copy_from(&queue, form)).await;

        let error = match copied {
            Ok(_) if queue.take(BLOCK).is_none() => return Ok(()),
            Ok(_) => PortError::new(PortErrorKind::Deadline, "the link is too slow to finish in one attempt"),
            Err(error) => error,
        };
        if error.kind().is_transient()
            && let Ok(missing) = self.find_missing_blocks(wanted).await
            && missing.len() < missing_before
        {
            let text = format!("{} MiB of this part are left: {}", missing.len(), error.chain());
            return Err(PortError::new(error.kind(), text).after_progress());
        }
        Err(error)
    }

    async fn find_missing_blocks<'p>(&self, wanted: &[Piece<'p>]) -> Result<VecDeque<Piece<'p>>, PortError> {
        let mut missing = VecDeque::new();
        for range in wanted {
            let copies = self.host.run(range.command("sums", PARTIAL_SUFFIX, Form::Plain)).await?;
            let originals = if copies.is_empty() {
                String::new()
            } else {
                self.model.run(range.command("sums", "", Form::Plain)).await?
            };

            let mut matches = copies.lines().zip(originals.lines()).map(|(copy, original)| copy == original);
            for start in range.bytes.clone().step_by(BLOCK as usize) {
                if matches.next() != Some(true) {
                    missing.push_back(Piece {
                        path: range.path,
                        bytes: start..range.bytes.end.min(start + BLOCK),
                    });
                }
            }
        }
        Ok(missing)
    }

    /// Begins no further piece in the second half of the action, which is left for the last one and the checksums.
    async fn copy_from(&self, queue: &Queue<'_>, form: Form) -> Result<(), PortError> {
        let mut size = BLOCK;
        while let Some(piece) = queue.take(size) {
            let began = Instant::now();
            self.copy_piece(&piece, form).await?;
            if self.began.elapsed() >= self.host.deadline / 2 {
                break;
            }
            size =
                if began.elapsed() < QUICK_PIECE { LARGEST_PIECE.min(2 * size) } else { BLOCK.max(size / 2) };
        }
        Ok(())
    }

    async fn copy_piece(&self, piece: &Piece<'_>, form: Form) -> Result<(), PortError> {
        // Base64 is a third longer than its input.
        let read = Command { output_cap: 2 * LARGEST_PIECE as usize, ..piece.command("read", "", form) };
        let encoded = self.in_time(self.model).run(read).await?;
        let bytes = STANDARD.decode(encoded).ok().filter(|bytes| length_of(bytes, form) == Some(piece.len()));
        let bytes = bytes.ok_or_else(|| self.model.changed_error(piece.path))?;

        let write = Command { stdin: Some(bytes), ..piece.command("write", PARTIAL_SUFFIX, form) };
        self.in_time(self.host).run(write).await.map(drop)
    }

    /// Lets a command end while a tenth of the action's time is left, in which its progress is verified.
    fn in_time<'r>(&self, remote: &Remote<'r, H>) -> Remote<'r, H> {
        Remote { deadline: (remote.deadline / 10 * 9).saturating_sub(self.began.elapsed()), ..*remote }
    }
}

async fn has_gzip<H: HostTransport + ?Sized>(remote: &Remote<'_, H>) -> Result<bool, PortError> {
    Ok(!remote.run(Command::new(["sh", "-c", "command -v gzip || true"])).await?.is_empty())
}

/// A gzip stream ends with its uncompressed length.
fn length_of(bytes: &[u8], form: Form) -> Option<u64> {
    match form {
        Form::Gzip => Some(u32::from_le_bytes(*bytes.last_chunk()?).into()),
        Form::Plain => bytes.len().try_into().ok(),
    }
}

impl Piece<'_> {
    fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    fn command(&self, verb: &str, suffix: &str, form: Form) -> Command {
        let path = format!("{}{suffix}", self.path);
        let form = if form == Form::Gzip { "gzip" } else { "plain" };
        Command::new([
            "sh",
            "-c",
            SCRIPT,
            "sh",
            verb,
            &path,
            &self.bytes.start.to_string(),
            &self.len().to_string(),
            form,
        ])
    }
}

impl<'a> Queue<'a> {
    /// Joins adjacent blocks into a piece of up to `size` bytes.
    fn take(&self, size: u64) -> Option<Piece<'a>> {
        let mut blocks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut piece = blocks.pop_front()?;
        while let Some(next) = blocks.front()
            && piece.len() < size
            && next.path == piece.path
            && next.bytes.start == piece.bytes.end
        {
            piece.bytes.end = next.bytes.end;
            blocks.pop_front();
        }
        Some(piece)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;
    use std::process::Stdio;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::hosts::command::KwbaseHost;
    use crate::ports::{CommandEnd, CommandOutput, MockHostTransport};

    /// Runs commands on this machine, and cuts off each read after the first `reads`.
    fn breaking_link(mut reads: usize, form: Form) -> MockHostTransport {
        let mut transport = MockHostTransport::new();
        transport.expect_run().returning(move |_, command| {
            let mut shell = std::process::Command::new("sh");
            let mut child =
                shell.args(&command.argv[1..]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            child.stdin.take().unwrap().write_all(command.stdin.as_deref().unwrap_or_default()).unwrap();
            let mut stdout = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();

            let is_read = command.argv.iter().any(|word| word == "read");
            let truncated = is_read && reads == 0;
            reads = reads.saturating_sub(is_read.into());
            if truncated || (form == Form::Plain && stdout.ends_with("gzip\n")) {
                stdout.clear();
            }
            Ok(CommandOutput { end: CommandEnd::Exit(0), stdout, stderr: String::new(), truncated })
        });
        transport
    }

    #[test]
    fn attempts_keep_matching_blocks_and_replace_a_damaged_one() {
        for form in [Form::Gzip, Form::Plain] {
            let directory = tempfile::tempdir().unwrap();
            let path = &format!("{}/it's kwbase", directory.path().display());
            let partial = format!("{path}{PARTIAL_SUFFIX}");
            let content = Vec::from_iter(0..251_u8).repeat(5000);
            fs::write(path, &content).unwrap();
            fs::write(&partial, vec![7; BLOCK as usize]).unwrap();

            let attempt = |reads| {
                let host = &KwbaseHost::new("n1", crate::hosts::command::Security::Insecure);
                let remote = &Remote {
                    transport: &breaking_link(reads, form),
                    host,
                    deadline: Duration::from_hours(1),
                };
                let copier = Copier { model: remote, host: remote, began: Instant::now() };
                copier.copy(&[Piece { path, bytes: 0..content.len() as u64 }]).now_or_never().unwrap()
            };

            assert!(attempt(1).unwrap_err().has_advanced());
            let fruitless = attempt(0).unwrap_err();
            assert!(fruitless.kind().is_transient() && !fruitless.has_advanced());
            attempt(1).unwrap();
            assert!(fs::read(partial).unwrap() == content);
        }
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        crate::testing::shellcheck::lint_command(
            &Piece { path: "f", bytes: 0..1 }.command("read", "", Form::Plain).argv,
        );
    }
}
