//! The checks whose findings come from [`resolve`](crate::assess::resolve), the planner or the caller.

use super::{Cause, Check, InRepair, Input, PAGE, Severities, Subject, When};
use crate::assess::Severity;
use crate::assess::resolve::{ALREADY, HOSTS, TARGETS};

pub(super) const TARGETS_KNOWN: Check = Check {
    name: TARGETS,
    what: "the leaving nodes exist, each named once",
    source: PAGE,
    severities: Severities::for_all(Severity::Refuse),
    repair: InRepair::Refuses(Cause::WrongTarget),
    ..Check::DEFAULT
};

pub(super) const HOSTS_KNOWN: Check = Check {
    name: HOSTS,
    what: "the new hosts are configured, each named once, and their addresses are free",
    source: "two liveness rows may share one address (observed)",
    severities: Severities::for_all(Severity::Refuse),
    repair: InRepair::Refuses(Cause::WrongTarget),
    inputs: &[Input::Cluster, Input::Journals],
    ..Check::DEFAULT
};

pub(super) const ALREADY_SO: Check = Check {
    name: ALREADY,
    what: "parts of the request that are done already",
    source: "requests are idempotent",
    severities: Severities::for_all(Severity::Info),
    ..Check::DEFAULT
};

pub(super) const PLAN_FACTS: Check = Check {
    name: "plan-facts",
    what: "every fact that the steps of the plan need is known",
    source: "unknown is never a pass",
    severities: Severities::for_all(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    subject: Some(Subject::Health),
    ..Check::DEFAULT
};

pub(super) const HOOKS: Check = Check {
    name: "hooks",
    what: "the same [hooks](cluster-toml.md#hooks) are configured as when the plan was made",
    source: "a plan lists its hooks as steps",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Caller],
    when: &[When::Start],
    ..Check::DEFAULT
};

pub(super) const CUSTOM_CHECK: Check = Check {
    name: "custom-check",
    what: "each check of your own program finishes within `observe_deadline`",
    source: "unknown is never a pass",
    severities: Severities::for_all(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Asked),
    inputs: &[Input::Caller],
    ..Check::DEFAULT
};
