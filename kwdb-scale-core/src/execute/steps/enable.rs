//! Enables the unit of a node that has joined.

use super::verdict::{self, Ctx, Verdict};
use crate::journal::{Act, ActResult};
use crate::topology::HostName;

/// A failure does not stop the operation: the node runs, and a repair may be waiting.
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
            ctx.note(text.clone());
            Verdict::Done(text)
        }
        verdict => verdict,
    }
}
