//! The stored forms that differ from today's types.
//!
//! Files and tables of every release must open, and a plan's id is the hash of its JSON. So these forms never change,
//! apart from new fields that are omitted while they have their default.

mod advice;
mod record;
mod request;

pub use advice::is_generic_advice;
