//! What a run knows about the members: who they are, whom to believe, and whose answer is outstanding.

pub(super) mod late_calls;
pub(super) mod roster;
pub(super) mod witnesses;
