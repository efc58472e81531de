//! Counts how often the guard has taken a mark back.

/// After this many, only a person lets the operation mark its nodes again.
const LIMIT: usize = 3;

/// The guard's recommissions in one journal. Repeated attempts for the same mark count once.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Retreats {
    count: usize,
    /// The operation has stopped for the last one, and was resumed.
    is_acknowledged: bool,
}

impl Retreats {
    pub(crate) fn add(&mut self) {
        self.count += 1;
        self.is_acknowledged = false;
    }

    /// Notes that the operation was resumed after it gave up, which allows one more mark.
    pub(super) fn acknowledge(&mut self) {
        self.is_acknowledged = true;
    }

    pub(crate) fn count(self) -> usize {
        self.count
    }

    pub(crate) fn are_too_many(self) -> bool {
        self.count >= LIMIT && !self.is_acknowledged
    }
}
