//! Asks systemd whether a removed node will start again. `systemctl disable` succeeds even where it has no
//! effect.

use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::steps::vocabulary::names::name;
use crate::execute::steps::vocabulary::verdict::{Ctx, Verdict};
use crate::fact::Fact;
use crate::topology::{HostName, NodeId};
use crate::warning::{Warning, WarningKind};

pub(in crate::execute) fn add_inspection(state: &State, look: &mut Look) {
    look.hosts.extend(state.stops.host_to_inspect());
}

/// Warns if the unit of a stopped node will start again. Returns a verdict until its host has been inspected.
pub(in crate::execute) fn check_unit(ctx: &mut Ctx<'_>, node: NodeId, host: HostName) -> Option<Verdict> {
    if ctx.state.stops.request_inspection(&host) {
        return Some(Verdict::Again);
    }

    let name = name(&ctx.state.ledger, node);
    let warning = match ctx.looked.hosts.get(&host)? {
        Fact::Known(facts) => {
            let start = facts.autostart()?;
            Warning::new(
                WarningKind::StartAtBoot,
                format!("{name} will start again: {}; {}", start.cause, start.cure),
            )
        }
        Fact::Unknown(why) => {
            Warning::new(WarningKind::Untested, format!("whether {name} starts at boot is unknown: {why}"))
        }
    };
    ctx.state.notes.say_at_end([warning.to_string()]);
    ctx.warn(warning.with_node(node));
    None
}
