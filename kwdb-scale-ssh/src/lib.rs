//! SSH transport for kwdb-scale.
//!
//! [`kwdb_scale_core`] decides what is safe and performs all I/O through its ports. This crate implements the
//! [`HostTransport`] port: it runs `kwbase` and other commands, starts nodes, transfers files and probes
//! ports on named hosts. It speaks SSH natively on tokio, and needs neither an `ssh` program nor a home
//! directory (Unix only). Optionally, [`SshConfig`] uses an installed `ssh` to evaluate an ssh_config.
//!
//! # A complete program
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use kwdb_scale_core::ports::{Command, HostTransport, PortErrorKind};
//! use kwdb_scale_core::topology::HostName;
//! use kwdb_scale_ssh::{Agent, HostKeyPolicy, KeyFile, Privilege, SshHost, SshTransport};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // Three nodes behind a bastion; commands run as the user who owns the data.
//!     let keys = HostKeyPolicy::Strict { files: vec!["/etc/ssh/ssh_known_hosts".into()] };
//!     let bastion = SshHost::new("bastion.example.com", "ops", keys.clone()).login(Agent::from_env());
//!     let host = |address: &str| {
//!         SshHost::new(address, "ops", keys.clone())
//!             .login(Agent::from_env())
//!             .login(KeyFile::new("/home/ops/.ssh/id_ed25519"))
//!             .via(bastion.clone())
//!             .privilege(Privilege::Sudo { user: Some("kaiwudb".into()) })
//!     };
//!     let hosts = [("n1", "10.0.0.1"), ("n2", "10.0.0.2"), ("n3", "10.0.0.3")];
//!     let transport = SshTransport::new(hosts.map(|(name, address)| (name.into(), host(address))))?;
//!
//!     let n1 = HostName::from("n1");
//!     let command = Command::new(["kwbase", "version"]).deadline(Duration::from_secs(10));
//!     match transport.run(&n1, &command).await {
//!         Ok(output) => println!("{}: {}", output.end, output.stdout),
//!         // It may or may not have been done: ask the cluster, do not guess.
//!         Err(e) if e.kind().may_have_been_done() => eprintln!("unknown: {}", e.chain()),
//!         Err(e) if e.kind() == PortErrorKind::Unreachable => eprintln!("not done: {}", e.chain()),
//!         Err(e) => return Err(e.into()),
//!     }
//!     let state = transport.probe(&n1, &"10.0.0.2:26257".into(), Duration::from_secs(2)).await?;
//!     println!("n2, seen from n1: {state:?}");
//!     Ok(())
//! }
//! ```
//!
//! To operate a cluster, pass the transport to [`Kwbase`](kwdb_scale_core::kwbase::Kwbase), which drives the
//! `kwbase` command line:
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost};
//! # fn f(transport: kwdb_scale_ssh::SshTransport, hosts: Vec<KwbaseHost>) -> Result<(), Box<dyn std::error::Error>> {
//! // Use the same host names as the transport does: see `KwbaseHost`.
//! let kwbase = Arc::new(Kwbase::new(Arc::new(transport), hosts)?);
//! // It is a `DecommissionControl` and a `NodeLifecycle`: give it to `kwdb_scale_core::execute::Ports`.
//! # let _ = kwbase;
//! # Ok(()) }
//! ```
//!
//! # Main types
//!
//! | type | purpose |
//! |---|---|
//! | [`SshTransport`] | actions on hosts, and their behaviour when a deadline expires or a connection is lost |
//! | [`SshHost`] | connection settings of a host: address, user, jump host |
//! | [`HostKeyPolicy`] | host key verification: known_hosts files, pinned fingerprints, or the first key seen |
//! | [`Login`], [`KeyFile`], [`Agent`] | authentication: key files (encrypted, with certificates), an agent, a password, interactive prompts |
//! | [`Privilege`] | the user that runs commands: the login user, or another through `sudo` with or without a password |
//! | [`Answer`] | the reply to a prompt from a login or from a command on a terminal |
//! | [`SshConfig`] | hosts from a user's ssh_config |
//! | [`SshFault`] | the detailed cause of an error, when its kind is not specific enough |
//! | [`SshLimits`] | concurrent handshakes and sessions, connect timeout, keepalive |
//!
//! # Host requirements
//!
//! A host needs an SSH server that starts each command in its own session, as OpenSSH does, and a POSIX login
//! shell (sh, dash, bash, ksh, zsh). It also needs the usual tools (`env`, `sed`, `sleep`, `kill`, `dd`,
//! `head`, `wc`, `mv`, `chmod`, `sync`), and `sha256sum`, `shasum` or `openssl` to compare files. A jump host
//! must allow TCP forwarding (`AllowTcpForwarding`). A host that runs probes must either allow it or have
//! `bash`. If the [`Privilege`] uses sudo, sudo must allow `sh`.
//!
//! As always on Unix, other users of the host can see the command line and environment of a running command.
//! Pass secrets through standard input, or as an [`Answer`] on a terminal.
//!
//! # Errors
//!
//! | kind | cause |
//! |---|---|
//! | `Unreachable` | no connection, or no session before the deadline. Nothing was done |
//! | `Authentication` | the host key was rejected, the host rejected every login, or sudo rejected the password. Nothing was done |
//! | `Denied` | the host or sudo refuses to run commands for this user. Nothing was done |
//! | `ConnectionLost` | the connection was lost after a command was sent. The command may have run |
//! | `Deadline` | the command did not finish in time. The message states whether it was terminated |
//! | `Unsupported` | the host does not forward TCP (and has no bash), or supports only algorithms that are no longer safe |
//!
//! [`HostTransport`]: kwdb_scale_core::ports::HostTransport

#![deny(clippy::match_bool)]

mod client;
mod commands;
mod config;
mod connection;
mod error;
mod host_keys;
mod local;
mod login;
#[cfg(test)]
mod property;
#[cfg(test)]
mod shellcheck;
mod ssh_config;
mod transport;

pub use config::host_key_policy::HostKeyPolicy;
pub use config::{AddressFamily, Agent, Answer, KeyFile, Login, Privilege, SshHost, SshLimits};
pub use kwdb_scale_core::ports::SshFault;
/// Wrapper for passwords and passphrases that prints as `[redacted]`.
pub use kwdb_scale_core::secret::Secret;
pub use ssh_config::SshConfig;
pub use transport::SshTransport;
