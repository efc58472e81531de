//! What an operation leaves for the next one, by its ledger.

mod hold;
pub(super) mod overlap;
pub(super) mod owed;
mod suspension;
