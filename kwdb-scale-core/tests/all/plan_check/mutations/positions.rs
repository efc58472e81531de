//! The positions of the steps in the valid plans. Each module is named after its plan in `fixture.rs`.
//!
//! A step that is inserted at a position comes before the step of that name.

pub(super) mod scale_out {
    pub(crate) const JOIN_5: usize = 0;
    pub(crate) const JOIN_6: usize = 1;
    pub(crate) const AWAIT_BALANCE: usize = 2;
    pub(crate) const VERIFY: usize = 3;
}

pub(super) mod come_back {
    pub(crate) const CLEAR_DATA: usize = 0;
    pub(crate) const JOIN: usize = 1;
}

pub(super) mod certified {
    pub(crate) const CERTIFY: usize = 0;
    pub(crate) const JOIN: usize = 1;
    pub(crate) const VERIFY: usize = 2;
}

pub(super) mod single_replica_out {
    pub(crate) const SET_SETTING: usize = 0;
    pub(crate) const JOIN: usize = 1;
    pub(crate) const VERIFY: usize = 2;
}

pub(super) mod scale_in {
    pub(crate) const MARK: usize = 0;
    pub(crate) const AWAIT_EMPTY: usize = 1;
    pub(crate) const DRAIN_5: usize = 2;
    pub(crate) const STOP_5: usize = 3;
    pub(crate) const DRAIN_6: usize = 4;
    pub(crate) const STOP_6: usize = 5;
    pub(crate) const VERIFY: usize = 6;
}

pub(super) mod scale_in_one_by_one {
    pub(crate) const AWAIT_EMPTY_5: usize = 1;
    pub(crate) const MARK_6: usize = 3;
}

pub(super) mod leave_drained {
    pub(crate) const MARK: usize = 0;
    pub(crate) const AWAIT_EMPTY: usize = 1;
    pub(crate) const VERIFY: usize = 2;
}

pub(super) mod replace {
    pub(crate) const SET_SETTING: usize = 0;
    pub(crate) const JOIN: usize = 1;
    pub(crate) const MARK: usize = 2;
    pub(crate) const AWAIT_EMPTY: usize = 3;
    pub(crate) const STOP: usize = 4;
    pub(crate) const RESTORE_SETTING: usize = 5;
}

pub(super) mod scale_in_gone {
    pub(crate) const SET_SETTING: usize = 0;
    pub(crate) const MARK: usize = 1;
    pub(crate) const AWAIT_REPAIR: usize = 2;
    pub(crate) const RESTORE_SETTING: usize = 3;
}

pub(super) mod replace_gone {
    pub(crate) const JOIN: usize = 1;
    pub(crate) const MARK: usize = 2;
}

pub(super) mod one_by_one {
    pub(crate) const JOIN_5: usize = 0;
    pub(crate) const MARK_1: usize = 1;
    pub(crate) const STOP_1: usize = 3;
    pub(crate) const JOIN_6: usize = 4;
}
