//! Reads the cluster settings that steps change.

use jiff::Timestamp;

use super::verdict::{Ctx, Verdict};
use super::view::{gateway_views, poll_gateways};
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::rows::Query;

pub(in crate::execute) fn build_poll(state: &State, at: Timestamp, name: &str) -> Look {
    poll_gateways(state, at, &queries(vec![name.to_owned()]), &[])
}

pub(in crate::execute) fn queries(names: Vec<String>) -> [Query; 2] {
    [Query::Settings(names.clone()), Query::StoredSettings(names)]
}

/// Returns the current value of a setting. `None` means that no member answered, and `Some(None)` that the
/// server has no such setting.
pub(in crate::execute) fn current_value(ctx: &Ctx<'_>, name: &str) -> Option<Option<String>> {
    gateway_views(ctx.looked).iter().find_map(|s| s.setting(name)).map(|row| row.map(str::to_owned))
}

/// Like [`current_value`], for the setting's row in `system.settings`. `Some(None)` means that it follows its default.
pub(in crate::execute) fn stored_value(ctx: &Ctx<'_>, name: &str) -> Option<Option<String>> {
    gateway_views(ctx.looked).iter().find_map(|s| s.stored_setting(name)).map(|row| row.map(str::to_owned))
}

pub(in crate::execute) fn unless_done(verdict: Verdict) -> Option<Verdict> {
    Some(verdict).filter(|verdict| !matches!(verdict, Verdict::Done(_)))
}
