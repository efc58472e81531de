//! Core's operations on the model, with faults: crashes at every record, failed or delayed calls, dying
//! nodes, and interfering users. No action may break a safety rule, and a resume must always finish.

mod calls;
mod cancels;
mod certificates;
mod clearing;
mod crashes;
mod events;
mod failing_guard;
mod one_by_one;
mod operations;
mod quorum;
mod rivals;
mod scene;
