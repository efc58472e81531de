//! SQL access to the state and settings of a KWDB cluster, for kwdb-scale.
//!
//! [`SqlSource`] implements two ports of [`kwdb_scale_core`]:
//! [`FactSource`](kwdb_scale_core::ports::FactSource), which runs a fixed set of queries and returns typed
//! rows, and [`SettingsControl`](kwdb_scale_core::ports::SettingsControl), which reads and changes cluster
//! settings.
//!
//! [`PostgresStore`] keeps journals, the operation lock and progress in PostgreSQL. The rest of this page is
//! about `SqlSource`.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use kwdb_scale_core::ports::{FactSource, PortError, SettingsControl};
//! use kwdb_scale_core::rows::{Query, Rows};
//! use kwdb_scale_sql::{Secure, SqlSource};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), PortError> {
//!     let source = SqlSource::builder(["10.0.0.1:26257", "10.0.0.2:26257"])
//!         .user("root")
//!         .security(Secure::certs_dir("/etc/kaiwudb/certs", "root"))
//!         .deadline(Duration::from_secs(20))
//!         .build()?;
//!
//!     let answer = source.fetch_any(&source.seeds(), &Query::Liveness).await?;
//!     println!("{} at {}:", answer.gateway, answer.server_time);
//!     if let Rows::Liveness(rows) = &answer.rows {
//!         for row in rows {
//!             let live = row.expiration.is_some_and(|until| until > answer.server_time);
//!             println!("  {} live: {live}, leaving: {:?}", row.node_id, row.decommissioning);
//!         }
//!     }
//!
//!     let wait = source.get(&answer.gateway, "server.time_until_store_dead").await?;
//!     println!("a silent node is dead after {}", wait.as_deref().unwrap_or("an unknown time"));
//!     Ok(())
//! }
//! ```
//!
//! # Queries
//!
//! * The statements and their row parsers are in [`kwdb_scale_core::statement`], shared with the simulated
//!   cluster. Statements are sent as text over the *simple protocol*, and each also reads the server's clock.
//!   There are no catalogue lookups, and `kwdb_internal.ranges`, which contacts every leaseholder, is never
//!   read.
//! * Each node has one connection, which is reused. A query goes only to the given gateway. Only
//!   [`SqlSource::fetch_any`] tries several.
//! * Every call has a deadline. KWDB ignores cancel requests, so the server ends a statement through
//!   `statement_timeout`, and the client closes the connection.
//! * A Tokio runtime with I/O and time enabled is required.
//!
//! # Security
//!
//! * [`Secure`] requires TLS 1.2 or later (KWDB uses 1.2). It verifies the node's certificate against the
//!   given CA, and its name against the address or [`Secure::server_name`].
//! * **A secure KWDB accepts plaintext connections and asks for the password in clear text on them**
//!   (V3.2.1). This crate never falls back to plaintext, and [`Security::Insecure`] has no password to send.
//! * The feature `ring` or `aws-lc-rs` selects the provider. The process-wide default is neither used nor set.
//! * The user needs the admin role (`GRANT admin TO user`). Without it, most of `kwdb_internal` is unreadable
//!   ([`Denied`](kwdb_scale_core::ports::PortErrorKind::Denied)). Queries for zones and jobs would silently
//!   omit rows, so they fail too.
//!
//! # Errors
//!
//! | kind | cause |
//! |---|---|
//! | `Unreachable` | connection refused, no route, unknown name, or no response to the TCP connection attempt |
//! | `Deadline` | the node connects but does not respond (awaits `init`, has not joined, hangs), or the statement timeout or deadline expired |
//! | `ConnectionLost` | the connection closed during a call, for example because the node quit |
//! | `ShuttingDown` | the node is draining or shutting down (SQLSTATE 57P01) |
//! | `Tls` | wrong CA, wrong name, TLS refused; or a secure node where an insecure one was configured |
//! | `Authentication` | wrong user, password or client certificate |
//! | `Denied` | no admin role |
//! | `Unsupported` | the release lacks a column, table, function or setting |
//! | `Malformed` | a response cannot be parsed; the message names the column and the value |
//! | `NotFound`, `Config` | an unreadable file or an invalid configuration, detected before connecting |
//!
//! # Performance
//!
//! See `docs/reference/performance.md` in the repository. The response to `Ranges` grows with the data, by
//! about 140 bytes per range.

#![deny(clippy::match_bool)]

mod config;
mod connection;
mod error;
mod session;
mod source;
mod store;
mod touch;

pub use config::SqlSourceBuilder;
pub use kwdb_scale_tls::{Secure, Security};
pub use session::RewriteSession;
pub use source::SqlSource;
pub use store::{PostgresStore, PostgresStoreBuilder};
