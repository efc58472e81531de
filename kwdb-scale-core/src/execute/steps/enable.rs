//! Enables the unit of a node that has joined.

use super::vocabulary::verdict::{self, Ctx, Verdict};
use crate::journal::{Act, ActResult, Ledger};
use crate::topology::HostName;
use crate::warning::{Warning, WarningKind};

/// Enables the unit, so that the node starts at boot. A failure does not stop the operation: the node runs,
/// and a repair may be waiting.
pub(super) fn decide(ctx: &mut Ctx<'_>, host: &HostName) -> Verdict {
    if matches!(ctx.state.ledger.last, Some((Act::Enable { .. }, ActResult::Done(_)))) {
        return Verdict::Done(format!("the node on {host} starts at boot"));
    }

    match verdict::attempt(ctx, Act::Enable { host: host.clone() }, &format!("enabling the unit on {host}")) {
        Verdict::Stop(stopped) => {
            let text = format!(
                "{}; run systemctl enable there, or its node will not start at boot",
                stopped.message
            );
            ctx.warn_in_result(warning(&ctx.state.ledger, host));
            Verdict::Done(text)
        }
        verdict => verdict,
    }
}

pub(in crate::execute) fn warning(ledger: &Ledger, host: &HostName) -> Warning {
    let text = format!("the node on {host} will not start at boot; run systemctl enable for its unit there");
    Warning::new(WarningKind::StartAtBoot, text).with_node(ledger.joined.get(host).copied())
}
