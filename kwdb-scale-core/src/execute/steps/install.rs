//! Installs KWDB on a bare host, checks the result before the first start, and removes it in an undo.

use super::vocabulary::verdict::{self, Ctx, Verdict};
use crate::assess::{Severity, When};
use crate::execute::event::Progress;
use crate::execute::state::State;
use crate::host_facts::installation::{InstallAction, Installation};
use crate::journal::{Act, ActResult, Ledger, StopReason};
use crate::observe::inputs::Checks;
use crate::request::{Goal, Options, Request};
use crate::topology::HostName;
use crate::warning::{Warning, WarningKind};

fn attempt(ctx: &Ctx<'_>, host: &HostName, action: InstallAction) -> Verdict {
    verdict::attempt(ctx, Act::Install { host: host.clone(), action }, &format!("'{action}' on host {host}"))
}

/// A resumed step starts again with the first action, but does not copy complete files twice.
pub(super) fn decide(ctx: &mut Ctx<'_>, host: &HostName, installation: &Installation) -> Verdict {
    let next = match &ctx.state.ledger.last {
        Some((Act::Install { action, .. }, ActResult::Done(_))) => {
            ctx.state.timers.turn_to_next_action();
            installation.actions().skip_while(|done| done != action).nth(1)
        }
        Some((Act::Install { action, .. }, _)) => Some(*action),
        _ => installation.actions().next(),
    };
    let Some(action) = next else {
        return Verdict::Done(format!("KWDB is installed on {host}, as a copy of {}", installation.model));
    };

    if let Some((left, of)) = installation.bytes_left_at(action) {
        ctx.notify.push(Progress::Bytes { left, of, eta: None });
    }
    attempt(ctx, host, action)
}

/// Returns the checks for a host that the operation has installed, until its node is started.
pub(super) fn checks(ledger: &Ledger, host: &HostName) -> Option<Checks> {
    // The join step calls this, so `attempted` means that the node's start was begun.
    if ledger.plan.installation(host).is_none() || ledger.attempted {
        return None;
    }

    let request = Request {
        operation: Goal::ScaleOut { hosts: vec![host.clone()] },
        inventory: ledger.plan.request.inventory.clone(),
        options: Options::default(),
    };
    Some(Checks::new(When::Installed, request))
}

pub(super) fn stop_if_refused(ctx: &mut Ctx<'_>, host: &HostName) -> Option<Verdict> {
    checks(&ctx.state.ledger, host)?;
    let Some(assessment) = ctx.assessment.take() else { return Some(Verdict::Again) };

    let plan = ctx.plan();
    let (refusals, warnings): (Vec<_>, Vec<_>) =
        assessment.findings.into_iter().partition(|finding| finding.severity == Severity::Refuse);
    for warning in warnings.iter().filter(|warning| !plan.findings.contains(warning)) {
        if warning.severity == Severity::Warn {
            let cure = warning.cure.as_ref().map(|cure| format!("; {cure}")).unwrap_or_default();
            let text = format!("[{}] {}{cure}", warning.check, warning.message);
            ctx.warn(Warning::new(WarningKind::HostCheck, text));
        } else {
            ctx.note(warning.to_string());
        }
    }

    let first_refusal = refusals.first()?;
    let message = format!("{}; the node was not started", first_refusal.message);
    let cures = refusals.iter().filter_map(|finding| finding.cure.clone()).collect();
    let evidence = refusals.iter().map(ToString::to_string).collect();
    Some(Verdict::stop_with(StopReason::GateClosed, message, evidence, cures))
}

/// Removes an installation whose node was never started. Returns `None` if there is none left.
pub(super) fn remove_unused(ctx: &Ctx<'_>) -> Option<Verdict> {
    let host = ctx.state.ledger.unused_installations().find(|host| !ctx.state.is_host_gone(host))?;
    Some(attempt(ctx, host, InstallAction::Remove))
}

pub(super) fn summary(state: &State) -> impl Iterator<Item = String> {
    let ledger = &state.ledger;
    // `removal` is the report of the removal, or `None` if the installation is still there.
    ledger.installed.iter().filter(|(host, _)| !state.is_host_gone(host)).map(|(host, removal)| {
        removal.clone().unwrap_or_else(|| {
            let listing = ledger.plan.installation(host).map(Installation::listing).unwrap_or_default();
            format!(
                "KWDB stays installed on host {host}, because its node was started ({})",
                listing.join("; ")
            )
        })
    })
}
