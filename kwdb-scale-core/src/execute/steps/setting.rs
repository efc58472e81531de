//! Changes and restores cluster settings.

use jiff::Timestamp;

use super::verdict::{self, Ctx, Verdict};
use super::view::{gateway_views, poll_gateways};
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::journal::{Act, ActResult, Record, StopReason};
use crate::policy::{RATE_SETTINGS, REBALANCE_RATE, RECOVERY_RATE, is_default};
use crate::rows::Query;
use crate::version::Version;
use crate::warning::{Warning, WarningKind};

pub(super) fn build_poll(state: &State, at: Timestamp, name: &str) -> Look {
    poll_gateways(state, at, &queries(vec![name.to_owned()]), &[])
}

/// Returns the queries that changing these settings needs.
pub(super) fn queries(names: Vec<String>) -> [Query; 2] {
    [Query::Settings(names.clone()), Query::StoredSettings(names)]
}

/// Returns the current value of a setting. The outer `None` means that no member answered.
pub(super) fn current_value(ctx: &Ctx<'_>, name: &str) -> Option<Option<String>> {
    gateway_views(ctx.looked).iter().find_map(|s| s.setting(name)).map(|row| row.map(str::to_owned))
}

pub(super) fn ensure_set(ctx: &mut Ctx<'_>, name: &str, value: &str) -> Verdict {
    let Some(now) = current_value(ctx, name) else {
        return Verdict::Wait(format!("the value of {name}"));
    };
    let Some(now) = now else {
        return Verdict::stop(StopReason::ActFailed, format!("the server does not know the setting {name}"));
    };

    if now == value {
        return Verdict::Done(format!("{name} is {value}"));
    }
    if let Some((Act::SetSetting { name: set, .. }, ActResult::Done(_))) = &ctx.state.ledger.last
        && set == name
    {
        return Verdict::Wait(format!("{name} to be {value}"));
    }
    warn_of_rate_raised_since_plan(ctx, name, &now);

    let act = Act::SetSetting { name: name.to_owned(), value: value.to_owned(), old: Some(now) };
    let verdict = verdict::attempt(ctx, act, &format!("setting {name}"));
    if matches!(verdict, Verdict::Act(_))
        && let Some(stored) = gateway_views(ctx.looked).iter().find_map(|view| view.stored_setting(name))
    {
        ctx.records.push(Record::SettingFound { name: name.to_owned(), stored: stored.map(str::to_owned) });
    }
    verdict
}

/// Warns if the value to restore may be the temporary one of another operation, which no plan has shown.
fn warn_of_rate_raised_since_plan(ctx: &mut Ctx<'_>, name: &str, found: &str) {
    let plan = ctx.plan();
    let was_default = plan.findings.iter().all(|finding| finding.check != "rate-not-default");
    let mut releases = plan.fingerprint.nodes.values().map(|node| Version::parse(node.build.known()?).ok());
    if !RATE_SETTINGS.contains(&name)
        || !was_default
        || releases.any(|release| is_default(name, found, release))
    {
        return;
    }

    let text = format!(
        "someone has set {name} to {found} since the plan was made, and this operation restores that value; if it \
         is another operation's, run RESET CLUSTER SETTING {name}; when both have ended"
    );
    ctx.warn(Warning::new(WarningKind::OtherOperation, text).with_setting(name));
}

pub(super) fn ensure_restored(ctx: &mut Ctx<'_>, name: &str) -> Verdict {
    let Some(saved) = ctx.state.ledger.saved.get(name).cloned() else {
        return Verdict::Done(format!("{name} was not changed"));
    };
    let Some(old) = saved.old else {
        return leave_unrestored(ctx, name, format!("{name} had no value before, and stays {}", saved.ours));
    };

    let Some(Some(now)) = current_value(ctx, name) else {
        return Verdict::Wait(format!("the value of {name}"));
    };
    if now == old {
        return Verdict::Done(format!("{name} is {old} again"));
    }
    if now != saved.ours {
        return leave_unrestored(ctx, name, format!("{name} stays {now}: someone else changed it"));
    }
    if let Some((Act::RestoreSetting { name: set, .. }, ActResult::Done(_))) = &ctx.state.ledger.last
        && set == name
    {
        return Verdict::Wait(format!("{name} to be {old}"));
    }

    // Restore a rate from its stored value, because KWDB shows it rounded. Other settings are shown exactly,
    // and `SET` may not accept their stored form.
    let is_rate = [REBALANCE_RATE, RECOVERY_RATE].contains(&name);
    let value = match ctx.state.ledger.stored.get(name) {
        Some(Some(stored)) if is_rate => stored.clone(),
        _ => old,
    };
    let act = Act::RestoreSetting { name: name.to_owned(), value };
    verdict::attempt(ctx, act, &format!("restoring {name}"))
}

fn leave_unrestored(ctx: &mut Ctx<'_>, name: &str, why: String) -> Verdict {
    ctx.warn_without_note(Warning::new(WarningKind::SettingKept, &why).with_setting(name));
    Verdict::Done(why)
}

/// Returns `None` for [`Verdict::Done`], and any other verdict unchanged.
pub(super) fn unless_done(verdict: Verdict) -> Option<Verdict> {
    Some(verdict).filter(|verdict| !matches!(verdict, Verdict::Done(_)))
}
