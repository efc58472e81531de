//! The event log, through which other processes on this machine follow the running operation.
//!
//! The operation's process writes its events to a small file beside the operation lock, and locks that file
//! while the operation runs. The operating system releases the file lock when the process ends, so a crashed
//! operation never appears to be running. The log is optional: an operation continues if it cannot be
//! written.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::event::{Event, Events, Snapshot};
use super::replay::{self, Source};

/// The name of the event log. Its extension differs from a journal's, so it is not listed as one.
const FILE_NAME: &str = "operation.events";
/// The size in bytes at which the log is truncated and restarted with a snapshot.
const LONGEST_LOG: u64 = 1 << 20;

pub(crate) async fn record(
    directory: PathBuf,
    beginning: Snapshot,
    mut events: mpsc::UnboundedReceiver<Event>,
) {
    let cluster = beginning.label.clone();
    let mut writer = match spawn_blocking(move || Writer::create(&directory, beginning)).await {
        Ok(Ok(writer)) => writer,
        Ok(Err(error)) => {
            return tracing::warn!(cluster, %error, "other processes cannot follow this operation");
        }
        Err(_) => return,
    };

    while let Some(event) = events.recv().await {
        // A blocking task must own the writer, so it hands it back for the next event.
        let written = spawn_blocking(move || {
            writer.write(&event);
            writer
        });
        match written.await {
            Ok(same) => writer = same,
            Err(_) => return,
        }
    }
}

struct Writer {
    file: File,
    length: u64,
    snapshot: Snapshot,
}

impl Writer {
    /// Creates the log. It replaces the previous operation's log by a rename, so that readers of that file
    /// are not disturbed.
    fn create(directory: &Path, beginning: Snapshot) -> io::Result<Self> {
        // With custom journals and a custom lock, nothing else creates it.
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let part = directory.join(format!("{FILE_NAME}.part"));
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&part)?;

        // Lock before the rename, so that no reader sees the file unlocked.
        file.try_lock()?;
        let mut writer = Self { file, length: 0, snapshot: beginning };
        writer.restart()?;
        fs::rename(part, directory.join(FILE_NAME))?;
        Ok(writer)
    }

    fn restart(&mut self) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.seek(SeekFrom::Start(0))?;
        self.length = 0;
        self.append_line(&Event::Snapshot(self.snapshot.clone()))
    }

    fn append_line(&mut self, event: &Event) -> io::Result<()> {
        let line = format!("{}\n", event.to_json());
        self.file.write_all(line.as_bytes())?;
        self.length += line.len() as u64;
        Ok(())
    }

    /// Appends an event to the log file. A full file is first emptied, and then begins with a snapshot of the
    /// operation's progress, so each event also updates that snapshot.
    fn write(&mut self, event: &Event) {
        match event {
            Event::Snapshot(snapshot) => self.snapshot = snapshot.clone(),
            Event::Progress { at, progress } => self.snapshot.apply(*at, progress),
        }

        let restarted = if self.length < LONGEST_LOG { Ok(()) } else { self.restart() };
        if restarted.and_then(|()| self.append_line(event)).is_err() {
            // The disk may be full, and a partial line may have been written. Make the next write restart the
            // file.
            self.length = LONGEST_LOG;
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Unlock explicitly. Closing is not enough if another thread is spawning a process, which briefly
        // inherits the descriptor.
        let _ = self.file.unlock();
    }
}

/// Reads the event log of an operation that runs in any process on this machine.
pub(crate) struct Reader {
    file: File,
    offset: u64,
    /// An incomplete last line, kept until the rest is written.
    partial_line: Vec<u8>,
}

impl Reader {
    /// Opens the log of the running operation. Returns `None` if no operation is running.
    pub(crate) fn open(directory: &Path) -> io::Result<Option<Self>> {
        let Some(reader) = Self::open_latest(directory)? else { return Ok(None) };
        Ok(reader.has_writer()?.then_some(reader))
    }

    fn open_latest(directory: &Path) -> io::Result<Option<Self>> {
        match File::open(directory.join(FILE_NAME)) {
            Ok(file) => Ok(Some(Self { file, offset: 0, partial_line: Vec::new() })),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Returns the last snapshot of the most recent operation, even if that has ended, and the time of its
    /// last event.
    pub(crate) fn last_seen(directory: &Path) -> io::Result<Option<(Snapshot, Timestamp)>> {
        let Some(mut reader) = Self::open_latest(directory)? else { return Ok(None) };
        Ok(replay::latest_snapshot(reader.read()?))
    }

    /// Returns `true` if the writer still holds its lock, which means that the operation is running.
    fn has_writer(&self) -> io::Result<bool> {
        match self.file.try_lock_shared() {
            Ok(()) => self.file.unlock().map(|()| false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(e)) => Err(e),
        }
    }

    /// Returns the events that were written since the last call.
    fn read(&mut self) -> io::Result<Vec<Event>> {
        // A shorter file means that the writer has restarted the log.
        if self.file.metadata()?.len() < self.offset {
            self.offset = 0;
            self.partial_line.clear();
        }
        self.file.seek(SeekFrom::Start(self.offset))?;
        self.offset += self.file.read_to_end(&mut self.partial_line)? as u64;

        let complete_length =
            self.partial_line.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let lines: Vec<u8> = self.partial_line.drain(..complete_length).collect();
        let events = lines.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
        Ok(events.filter_map(|value| Event::from_json(value).ok()).collect())
    }

    /// Returns the operation's current progress, or `None` if it has just ended.
    pub(crate) fn snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let running = replay::running_snapshot(self.read()?);
        Ok(running.map(|running| Snapshot { is_frozen: is_frozen(running.pid), ..running }))
    }

    /// Spawns a task that forwards the events until the operation ends.
    pub(crate) fn follow(mut self) -> io::Result<Option<Events>> {
        Ok(replay::follow(self.read()?, self))
    }
}

/// Only Linux has this file.
fn is_frozen(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let state = status.lines().find_map(|line| line.strip_prefix("State:"));
    state.is_some_and(|state| state.trim_start().starts_with(['T', 't']))
}

impl Source for Reader {
    async fn poll(&mut self) -> (Vec<Event>, bool) {
        let has_writer = self.has_writer().unwrap_or(false);
        (self.read().unwrap_or_default(), has_writer)
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::execute::{End, Progress};

    use super::*;

    const AT: Timestamp = Timestamp::UNIX_EPOCH;

    fn start_of_scale_in() -> Snapshot {
        let event = serde_json::json!({
            "event": "snapshot", "id": "1", "goal": "scale-in of n5", "began": AT, "since": AT, "pid": 1, "step": 0, "of": 4,
        });
        match Event::from_json(event) {
            Ok(Event::Snapshot(snapshot)) => snapshot,
            other => panic!("{other:?}"),
        }
    }

    fn event(progress: Progress) -> Event {
        Event::Progress { at: AT, progress }
    }

    fn note(text: &str) -> Event {
        event(Progress::Note { text: text.to_owned() })
    }

    fn step_started(step: usize, what: &str) -> Event {
        event(Progress::StepStarted { step, of: 4, what: what.to_owned() })
    }

    fn progress_line(directory: &Path) -> Option<String> {
        Reader::open(directory).unwrap()?.snapshot().unwrap().map(|snapshot| snapshot.to_string())
    }

    async fn remaining_lines(mut events: Events) -> Vec<String> {
        let mut lines = Vec::new();
        while let Some(event) = events.next().await {
            lines.push(event.to_string());
        }
        lines
    }

    #[tokio::test]
    async fn operation_appears_running_only_while_its_writer_is_alive() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(progress_line(dir.path()), None);

        let mut writer = Writer::create(dir.path(), start_of_scale_in()).unwrap();
        writer.write(&step_started(2, "do 2"));
        assert_eq!(progress_line(dir.path()).unwrap(), "scale-in of n5: step 2 of 4, do 2");
        let _follower = follow_log(dir.path());

        // Simulate a killed process: the lock is released, and no `Ended` event is written.
        drop(writer);
        assert_eq!(progress_line(dir.path()), None);
        assert!(Reader::open(dir.path()).unwrap().is_none());
    }

    #[tokio::test]
    async fn follower_ends_after_the_last_event_of_a_killed_writer() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::create(dir.path(), start_of_scale_in()).unwrap();
        writer.write(&step_started(2, "do 2"));
        let events = follow_log(dir.path());

        drop(writer);

        let lines = remaining_lines(events).await;
        let before_the_first_step = "scale-in of n5: comparing the cluster with the plan";
        assert_eq!(lines, [before_the_first_step, "[2/4] do 2"]);
    }

    fn follow_log(directory: &Path) -> Events {
        Reader::open(directory).unwrap().unwrap().follow().unwrap().unwrap()
    }

    #[tokio::test]
    async fn follower_sees_the_end_but_not_the_next_operation() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::create(dir.path(), start_of_scale_in()).unwrap();
        let events = follow_log(dir.path());

        writer.write(&event(Progress::Ended { end: End::Done(Vec::new()) }));
        assert_eq!(progress_line(dir.path()), None, "the operation has ended, though its writer lives");
        drop(writer);

        let mut next = Writer::create(dir.path(), start_of_scale_in()).unwrap();
        next.write(&step_started(1, "do 1"));

        // The follower stops at the end of the first operation, while a new reader sees the next one.
        assert_eq!(remaining_lines(events).await.last().unwrap(), "done");
        assert!(progress_line(dir.path()).unwrap().contains("step 1"));
    }

    /// Writes 2.7 MB in notes of 9 kB, more than twice `LONGEST_LOG`. Returns the largest size that the log
    /// had.
    fn overfill_with_notes(writer: &mut Writer, directory: &Path) -> u64 {
        let long = "x".repeat(9_000);
        let mut largest_size = 0;
        for _ in 0..300 {
            writer.write(&note(&long));
            largest_size = largest_size.max(fs::metadata(directory.join(FILE_NAME)).unwrap().len());
        }
        largest_size
    }

    #[tokio::test]
    async fn event_log_size_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::create(dir.path(), start_of_scale_in()).unwrap();
        writer.write(&step_started(3, "do 3"));

        let largest_size = overfill_with_notes(&mut writer, dir.path());

        // The log is restarted only once it has reached the limit, so its last note goes beyond that.
        let room_for_two_notes = 20_000;
        assert!((LONGEST_LOG..LONGEST_LOG + room_for_two_notes).contains(&largest_size), "{largest_size}");
    }

    /// A full log is restarted with a snapshot of the operation, and loses its earlier events.
    #[tokio::test]
    async fn current_step_is_still_known_after_the_log_is_restarted() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::create(dir.path(), start_of_scale_in()).unwrap();
        writer.write(&step_started(3, "do 3"));

        overfill_with_notes(&mut writer, dir.path());

        assert!(progress_line(dir.path()).unwrap().contains("step 3 of 4, do 3"));
    }

    /// A full log is restarted with a snapshot of the operation, which gives a follower its first line.
    #[tokio::test]
    async fn follower_of_a_restarted_log_learns_the_current_step() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::create(dir.path(), start_of_scale_in()).unwrap();
        writer.write(&step_started(3, "do 3"));
        overfill_with_notes(&mut writer, dir.path());

        let events = follow_log(dir.path());
        writer.write(&event(Progress::Ended { end: End::Done(Vec::new()) }));
        drop(writer);

        let lines = remaining_lines(events).await;
        assert_eq!(lines[1], "[3/4] do 3");
        assert_eq!(lines.last().unwrap(), "done");
    }

    #[tokio::test]
    async fn recording_creates_a_missing_directory() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("new");
        let (sender, events) = mpsc::unbounded_channel();
        sender.send(step_started(2, "do 2")).unwrap();
        // The recording ends when the channel is closed.
        drop(sender);
        record(directory.clone(), start_of_scale_in(), events).await;

        let (snapshot, _) = Reader::last_seen(&directory).unwrap().unwrap();
        assert_eq!(snapshot.step, 2);
    }
}
