//! Changes a cluster setting.

use super::vocabulary::setting::{current_value, stored_value, unless_done};
use super::vocabulary::verdict::{self, Ctx, Verdict};
use crate::journal::{Act, ActResult, Record, StopReason};
use crate::plan::Step;
use crate::policy::{RATE_SETTINGS, TS_REBALANCE};
use crate::warning::{Warning, WarningKind};

/// Sets the cluster setting `name`, and is done when a member shows `value`. Before the change, journals the
/// setting's row in `system.settings`, so that it can be restored exactly.
pub(super) fn ensure_set(ctx: &mut Ctx<'_>, name: &str, value: &str) -> Verdict {
    // The outer `None` means that no member has answered, and the inner one that the answer lacks the
    // setting.
    let Some(current) = current_value(ctx, name) else {
        return Verdict::Wait(format!("the value of {name}"));
    };
    let Some(current) = current else {
        return Verdict::stop(StopReason::ActFailed, format!("the server does not know the setting {name}"));
    };

    if current == value {
        return Verdict::Done(format!("{name} is {value}"));
    }
    if let Some((Act::SetSetting { name: set, .. }, ActResult::Done(_))) = &ctx.state.ledger.last
        && set == name
    {
        return Verdict::Wait(format!("{name} to be {value}"));
    }
    warn_of_rate_raised_since_plan(ctx, name, &current);

    let act = Act::SetSetting { name: name.to_owned(), value: value.to_owned(), old: Some(current) };
    let verdict = verdict::attempt(ctx, act, &format!("setting {name}"));
    if matches!(verdict, Verdict::Act(_))
        && let Some(stored) = stored_value(ctx, name)
    {
        ctx.records.push(Record::SettingFound { name: name.to_owned(), stored });
    }
    verdict
}

/// Sets the rates again that earlier steps have set, and that later ones restore.
pub(super) fn set_planned_rates(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let plan = ctx.plan();
    let (done, ahead) = plan.steps.split_at_checked(ctx.state.ledger.cursor)?;
    for step in done {
        if let Step::SetSetting { name, value } = step
            && RATE_SETTINGS.contains(&name.as_str())
            && ahead.contains(&Step::RestoreSetting { name: name.clone() })
            && let Some(verdict) = unless_done(ensure_set(ctx, name, value))
        {
            return Some(verdict);
        }
    }
    None
}

/// Warns if a snapshot rate had its default when the plan was made, and has another value (`found`) now. That
/// may be another operation's temporary value, which this one would restore at its end.
fn warn_of_rate_raised_since_plan(ctx: &mut Ctx<'_>, name: &str, found: &str) {
    let plan = ctx.plan();
    let was_default = plan.findings.iter().all(|finding| finding.check != "rate-not-default");
    if !RATE_SETTINGS.contains(&name) || !was_default {
        return;
    }

    if plan.is_default(name, found) {
        return;
    }

    let text = format!(
        "someone has set {name} to {found} since the plan was made, and this operation restores that value; if it \
         is another operation's, run RESET CLUSTER SETTING {name}; when both have ended"
    );
    ctx.warn(Warning::new(WarningKind::OtherOperation, text).with_setting(name));
}

pub(super) fn switch_balancing_off(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    // Old releases lack the setting.
    if current_value(ctx, TS_REBALANCE) == Some(None) {
        return None;
    }
    unless_done(ensure_set(ctx, TS_REBALANCE, "false"))
}
