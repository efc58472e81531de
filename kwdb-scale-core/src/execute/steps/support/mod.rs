//! The rules, proofs and texts that steps and stages use.

pub(in crate::execute) mod arrivals;
pub(in crate::execute) mod boot;
pub(in crate::execute) mod down;
pub(in crate::execute) mod emptiness;
pub(in crate::execute) mod full_disks;
pub(in crate::execute) mod guarding;
pub(in crate::execute) mod inbound;
pub(in crate::execute) mod interrupted;
pub(in crate::execute) mod jobs;
pub(in crate::execute) mod limits;
pub(in crate::execute) mod names;
pub(in crate::execute) mod restarts;
pub(in crate::execute) mod retreat;
pub(in crate::execute) mod rivals;
pub(in crate::execute) mod setting;
pub(in crate::execute) mod shares;
pub(in crate::execute) mod sickness;
pub(in crate::execute) mod spread;
pub(in crate::execute) mod stall;
pub(in crate::execute) mod started;
pub(in crate::execute) mod streams;
pub(in crate::execute) mod targets;
pub(in crate::execute) mod verdict;
pub(in crate::execute) mod view;
