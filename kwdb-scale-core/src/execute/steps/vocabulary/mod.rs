//! What every step is written in: its context, its verdict, its view of the cluster and the names of nodes.

pub(in crate::execute) mod names;
pub(in crate::execute) mod setting;
pub(in crate::execute) mod sickness;
pub(in crate::execute) mod verdict;
pub(in crate::execute) mod view;
