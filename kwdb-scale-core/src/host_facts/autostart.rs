//! Finds what starts the node of a host without being asked.

use super::{CONTAINER, HostFacts, Owner, RC_LOCAL_CURE, Unit, is_rc_local};
use crate::fact::Fact;

pub(crate) struct Autostart {
    pub(crate) cause: String,
    pub(crate) cure: String,
}

impl HostFacts {
    /// Like [`autostart`](Self::autostart), but leaves out `/etc/rc.local`. Its unit starts at boot whether
    /// or not the script still starts a node.
    pub(crate) fn certain_autostart(&self) -> Option<Autostart> {
        match &self.machine.as_deref()?.owner {
            Owner::Systemd { unit } if is_rc_local(unit) => self.autostart_of_installers_container(),
            _ => self.autostart(),
        }
    }

    /// Returns the reason if the state of the configured unit or container could not be read.
    pub(crate) fn why_autostart_is_unknown(&self) -> Option<&str> {
        let machine = self.machine.as_deref()?;
        match machine.owner {
            Owner::Systemd { .. } => machine.unit.why_unknown(),
            Owner::Container { .. } => machine.container.why_unknown(),
            Owner::Quit | Owner::Pid => None,
        }
    }

    /// Returns what starts the configured unit or container, at boot or after it has failed.
    pub(crate) fn autostart(&self) -> Option<Autostart> {
        let machine = self.machine.as_deref()?;
        let of_unit = match (&machine.owner, &machine.unit) {
            (Owner::Container { .. }, _) => return self.autostart_of_container(),
            (Owner::Systemd { unit: name }, Fact::Known(Some(unit))) => self.autostart_of_unit(name, unit),
            _ => None,
        };
        of_unit.or_else(|| self.autostart_of_installers_container())
    }

    /// Returns the cause and the cure if the container that KWDB's installer made would start the node at
    /// boot, because it has a restart policy. Returns `None` if that container runs another node.
    fn autostart_of_installers_container(&self) -> Option<Autostart> {
        let container = self.machine.as_deref()?.container.known()?.as_ref()?;
        // There is a mapping only if this host's unit runs the installer's compose file.
        let runs_other_node = container.state == "running" && self.setup.mapping.is_none();
        if !self.setup.has_restart_policy || runs_other_node {
            return None;
        }

        Some(Autostart {
            cause: format!("the container {CONTAINER} has a restart policy"),
            cure: format!("run {} update --restart=no {CONTAINER} there", container.engine),
        })
    }

    /// Returns what starts the unit `name`: it is enabled, systemd keeps restarting it, or another unit
    /// depends on it.
    fn autostart_of_unit(&self, name: &str, unit: &Unit) -> Option<Autostart> {
        let disable = format!("run systemctl disable --now {name} there");
        if unit.enabled == "enabled" && !is_rc_local(name) {
            return Some(Autostart { cause: format!("the unit {name} is enabled"), cure: disable });
        }
        if unit.active == "activating" {
            return Some(Autostart {
                cause: format!("systemd keeps starting the unit {name}"),
                cure: disable,
            });
        }

        let starter = self.setup.started_by.first()?;
        let cure = if is_rc_local(name) {
            RC_LOCAL_CURE.to_owned()
        } else {
            format!("remove {name} from the dependencies of {starter}, and run systemctl daemon-reload there")
        };
        Some(Autostart { cause: format!("{starter} still starts the unit {name}"), cure })
    }

    /// Returns what starts the container that owns the node: a unit, or its own restart policy.
    fn autostart_of_container(&self) -> Option<Autostart> {
        let machine = self.machine.as_deref()?;
        let Owner::Container { name, .. } = &machine.owner else { return None };
        let container = machine.container.known()?.as_ref()?;

        let cause = match &container.returns {
            Some(mechanism) => format!("something starts the container {name}: {mechanism}"),
            None if container.state == "restarting" || self.setup.has_restart_policy => {
                format!("the container {name} has a restart policy")
            }
            None => return None,
        };
        Some(Autostart {
            cause,
            cure: format!("remove it there with {} rm --force {name}", container.engine),
        })
    }
}
