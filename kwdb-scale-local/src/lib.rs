//! Local implementations of kwdb-scale's ports: a host transport, a journal, a lock and a clock.
//!
//! [`kwdb_scale_core`] decides what is safe and performs all I/O through its ports. This crate implements, on
//! tokio, the ports that need only a Unix operating system:
//!
//! | type | port | purpose |
//! |---|---|---|
//! | [`LocalTransport`] | [`HostTransport`] | runs commands, transfers files and probes ports on this machine |
//! | [`FileJournal`] | [`Journal`] | stores the records of an operation as JSON lines |
//! | [`FileLock`] | [`OperationLock`] | allows one operation at a time on this machine |
//! | [`SystemClock`] | [`Clock`] | returns a time that never jumps |
//!
//! [`operator`] returns the user and machine that run this process.
//!
//! Every future of the transport needs a tokio runtime with I/O and time enabled. The crate has no features.
//!
//! # A complete program
//!
//! ```
//! use std::time::Duration;
//!
//! use kwdb_scale_core::ports::{Clock, Command, HostTransport, Journal, OperationLock, PortState};
//! use kwdb_scale_core::topology::{Address, HostName};
//! use kwdb_scale_local::{FileJournal, FileLock, LocalTransport, SystemClock};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
//! # runtime.block_on(async {
//! # let scratch = tempfile::tempdir()?;
//! # let dir = scratch.path();
//! // Three nodes on one machine: three names, one transport.
//! let hosts = ["n1", "n2", "n3"].map(HostName::from);
//! let transport = LocalTransport::new(hosts.clone());
//! let [n1, ..] = &hosts;
//!
//! // Arguments are passed unchanged, without a shell. At the deadline, the process group is terminated.
//! let command = Command::new(["printf", "%s", "a b; $(c)"]).deadline(Duration::from_secs(10));
//! let output = transport.run(n1, &command).await?;
//! assert!(output.end.success());
//! assert_eq!(output.stdout, "a b; $(c)");
//!
//! // Check whether a port is open.
//! let state = transport.probe(n1, &Address::from("127.0.0.1:1"), Duration::from_secs(2)).await?;
//! assert_ne!(state, PortState::Open);
//!
//! // One operation at a time, and a record of it that survives a crash.
//! let held = FileLock::in_dir(dir).acquire("scale-in of n4").await?;
//! let second = FileLock::in_dir(dir).acquire("scale-out").await;
//! assert!(second.is_err_and(|e| e.to_string().contains("held by scale-in of n4")));
//!
//! let journal = FileJournal::create(dir, "scale-in").await?;
//! assert!(journal.records().await?.is_empty());
//! assert_eq!(FileJournal::latest(dir).await?.as_deref(), Some(journal.path()));
//!
//! let clock = SystemClock::new();
//! clock.sleep_until(clock.now()).await;
//! drop(held);
//! # Ok(())
//! # })
//! # }
//! ```
//!
//! [`HostTransport`]: kwdb_scale_core::ports::HostTransport
//! [`Journal`]: kwdb_scale_core::ports::Journal
//! [`OperationLock`]: kwdb_scale_core::ports::OperationLock
//! [`Clock`]: kwdb_scale_core::ports::Clock

#![deny(clippy::match_bool)]

mod clock;
mod detached;
mod error;
mod files;
mod hook;
mod journal;
mod journals;
mod launch;
mod lock;
mod notes;
mod operator;
mod probe;
mod recent;
mod run;
mod text;
mod transport;

pub use clock::SystemClock;
pub use hook::run_hook;
pub use journal::FileJournal;
pub use journals::FileJournals;
pub use lock::FileLock;
pub use notes::FileNotes;
pub use operator::operator;
pub use text::{read_text, read_text_up_to};
pub use transport::LocalTransport;
