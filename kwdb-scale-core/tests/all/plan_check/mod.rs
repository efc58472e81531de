//! Tests the plan checker. Valid plans must violate no rule, and each invalid plan must be reported with the
//! rule's name. Unsafe orders of steps must fail, and the planner's plans must pass.

pub(crate) mod fixture;
mod mutations;
mod planner;
mod shuffled;
