//! Answers questions about a cluster, and changes nothing.

// The page of `Cluster` lists its methods in the order of these modules.
pub(crate) mod figures;
pub(crate) mod outage;
pub(crate) mod status;

pub(crate) mod rows;
pub(crate) mod safety;
