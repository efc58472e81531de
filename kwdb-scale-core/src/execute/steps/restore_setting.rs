//! Restores a cluster setting, if it still has our value.

use super::vocabulary::setting::current_value;
use super::vocabulary::verdict::{self, Ctx, Verdict};
use crate::journal::{Act, ActResult};
use crate::policy::{REBALANCE_RATE, RECOVERY_RATE};
use crate::warning::{Warning, WarningKind};

/// Sets the cluster setting `name` back to its value from before the operation, and is done when a member
/// shows that value. If it no longer has the value that the operation set (`saved.ours`), someone else has
/// changed it, and it is left alone.
pub(super) fn ensure_restored(ctx: &mut Ctx<'_>, name: &str) -> Verdict {
    let Some(saved) = ctx.state.ledger.saved.get(name).cloned() else {
        return Verdict::Done(format!("{name} was not changed"));
    };
    let Some(old) = saved.old else {
        return leave_unrestored(ctx, name, format!("{name} had no value before, and stays {}", saved.ours));
    };

    let Some(Some(current)) = current_value(ctx, name) else {
        return Verdict::Wait(format!("the value of {name}"));
    };
    if current == old {
        return Verdict::Done(format!("{name} is {old} again"));
    }
    if current != saved.ours {
        return leave_unrestored(ctx, name, format!("{name} stays {current}: someone else changed it"));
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
    ctx.warn_in_result(Warning::new(WarningKind::SettingKept, &why).with_setting(name));
    Verdict::Done(why)
}
