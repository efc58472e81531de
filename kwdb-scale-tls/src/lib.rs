//! Credentials for a secure KWDB cluster, and the TLS configuration built from them.
//!
//! `kwdb-scale-sql` and `kwdb-scale-rpc` re-export [`Security`] and [`Secure`], so one value works for both.
//! The other items are for those two crates and for custom clients.
//!
//! ```
//! use kwdb_scale_tls::Secure;
//!
//! let secure = Secure::certs_dir("/no/such/directory", "root");
//! let error = secure.client_config().unwrap_err();
//! assert!(error.to_string().starts_with("CA certificate '/no/such/directory/ca.crt' cannot be read"));
//! ```

#![deny(clippy::match_bool)]

mod config;
mod credentials;
mod error;
mod store;

pub use config::provider;
pub use credentials::{Secure, Security};
pub use error::explain;
