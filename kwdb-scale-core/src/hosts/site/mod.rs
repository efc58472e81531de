//! Asks a host which cluster answers it at the members' addresses.
//!
//! Sites that are built from one template share their private addresses, so a machine of another site has all
//! the other signs of ours. The question is part of a command that runs anyway, and so costs no further sudo.

mod question;
mod transport;

pub use question::ExpectedCluster;
pub(crate) use transport::{Ask, SiteTransport};
