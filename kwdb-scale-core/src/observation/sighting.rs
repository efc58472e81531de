//! Judges a node by its host alone, while the cluster cannot be asked.

use serde::Serialize;

use crate::fact::Fact;
use crate::host_facts::{HostFacts, Owner, StoreContent, StoreFacts, Unit, same_path};
use crate::observation::diagnosis::Clue;
use crate::topology::{Address, ClusterId, is_wildcard_host, with_port};
use crate::util::quote::quote;

/// The storage engine writes this file. A start that fails earlier leaves only `logs`.
const FILE_OF_EVERY_STORE: &str = "CURRENT";

/// The state of a host's node and store, according to an inspection.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case", tag = "seen", content = "detail")]
#[non_exhaustive]
pub enum Sighting {
    /// Its node runs.
    Running,
    /// Its node is stopped, and a disk of its store is full.
    DiskFull,
    /// Its node is stopped, and a disk of its store is read-only.
    DiskReadOnly,
    /// Its node is stopped, and its store is there.
    Stopped,
    /// Its node is stopped, and its store was not seen whole, for this reason.
    StoreUnseen(String),
    /// No node runs, and its store has no files of one.
    NoStore,
    /// Its store was last used by the node at this other address.
    OtherStore(Address),
    /// The machine that answered has neither the host's store nor its address.
    OtherMachine,
    /// It is unknown whether its node runs, for this reason.
    Unknown(String),
    /// The machine that answered is at another site, where this cluster has the same addresses.
    OtherCluster(ClusterId),
}

/// The inspection of the host that is configured with `address`.
#[derive(Clone, Copy, Debug)]
pub struct Inspected<'a> {
    /// The report of the host.
    pub facts: &'a HostFacts,
    /// The address of its node.
    pub address: &'a Address,
}

impl<'a> Inspected<'a> {
    /// Returns what the inspection shows of the node at that address.
    pub fn sighting(self) -> Sighting {
        if !self.facts.signs().allow(self.address) {
            return Sighting::OtherMachine;
        }
        if let Some(other) = self.other_user_of_store() {
            return Sighting::OtherStore(other.clone());
        }

        match self.is_running() {
            Fact::Known(true) => Sighting::Running,
            Fact::Known(false) => {
                self.store_fault().or_else(|| self.disk_fault()).unwrap_or(Sighting::Stopped)
            }
            Fact::Unknown(why) => Sighting::Unknown(why),
        }
    }

    /// Our members are unknown, so the configured hosts were asked. Some of those may have moved to another
    /// cluster, which says nothing against a store whose log names ours.
    pub fn other_site(self, ours: &ClusterId) -> Option<Sighting> {
        let setup = &self.facts.setup;
        let other = setup.site.cluster().filter(|answer| *answer != ours)?;
        (!setup.logged_clusters.contains(ours)).then(|| Sighting::OtherCluster(other.clone()))
    }

    /// Returns `None` if no unit or container starts the node.
    pub fn start_command(self) -> Option<String> {
        let machine = self.facts.machine.as_deref()?;
        if let Owner::Container { engine, name } = &machine.owner {
            return Some(format!("{} start {}", quote(engine), quote(name)));
        }
        self.unit().map(|_| format!("sudo systemctl start {}", quote(machine.unit_name())))
    }

    /// Returns the stores of the unit, if they are not the inspected ones.
    pub fn other_stores_of_unit(self) -> Option<&'a [String]> {
        let stores = &self.unit()?.starts.as_ref()?.stores;
        let are_plain = stores.iter().all(|path| path.starts_with('/') && !path.contains('$'));
        let are_inspected = same_path(stores.first()?, &self.facts.stores.first()?.path)
            && stores.iter().all(|path| self.facts.has_store(path));
        (are_plain && !are_inspected).then_some(stores)
    }

    /// The configuration need not name the installer's unit as the owner.
    fn unit(self) -> Option<&'a Unit> {
        let machine = self.facts.machine.as_deref()?;
        let unit = machine.unit.known()?.as_ref()?;
        let advertised = unit.starts.as_ref().and_then(|line| line.advertised(&self.facts.setup));

        let starts_node = match machine.owner {
            Owner::Systemd { .. } => true,
            Owner::Container { .. } => false,
            Owner::Quit | Owner::Pid => self.facts.script.is_some() || advertised == Some(self.address),
        };
        starts_node.then_some(unit)
    }

    fn other_user_of_store(self) -> Option<&'a Address> {
        let last_user = self.facts.stores.first()?.advertised.known()?.as_ref()?;
        let (name, _) = with_port(self.address);
        (last_user != self.address && !is_wildcard_host(&name)).then_some(last_user)
    }

    fn is_running(self) -> Fact<bool> {
        let holds_store = self.facts.users.as_ref().map(|users| users.iter().any(|user| user.is_node()));
        let Some(machine) = self.facts.machine.as_deref() else { return holds_store };
        if holds_store == Fact::Known(true) || self.facts.process_at(self.address).is_some() {
            return Fact::Known(true);
        }

        if self.unit().is_some_and(|unit| unit.active == "activating") {
            return match self.disk_fault() {
                Some(_) => Fact::Known(false),
                None => Fact::unknown("its unit is starting, or keeps restarting"),
            };
        }

        // The owner knows even if the process is hidden from this login, or is in a container.
        match &machine.owner {
            Owner::Systemd { .. } => machine.unit.as_ref().map(|unit| unit.as_ref().is_some_and(Unit::is_up)),
            Owner::Container { .. } => {
                machine.container.as_ref().map(|found| found.as_ref().is_some_and(|found| found.is_up()))
            }
            Owner::Quit | Owner::Pid => machine.processes.as_ref().map(|_| false),
        }
    }

    fn store_fault(self) -> Option<Sighting> {
        let unseen = |why: String| Some(Sighting::StoreUnseen(why));
        if let Some(stores) = self.other_stores_of_unit() {
            return unseen(format!("its unit uses {}, which could not be read", stores.join(" and ")));
        }
        let Some(first) = self.facts.stores.first() else { return unseen("no store was read".to_owned()) };
        if first.content.known().is_some_and(|content| !has_node(content)) {
            return Some(Sighting::NoStore);
        }

        if let Some(mount) = self.facts.setup.unmounted.first() {
            return unseen(format!("{mount} is not mounted"));
        }
        self.facts.stores.iter().find_map(why_unseen).and_then(unseen)
    }

    fn disk_fault(self) -> Option<Sighting> {
        match Clue::of_ended_process(self.facts) {
            Clue::DiskFull => Some(Sighting::DiskFull),
            Clue::DiskReadOnly => Some(Sighting::DiskReadOnly),
            _ => None,
        }
    }
}

fn has_node(content: &StoreContent) -> bool {
    matches!(content, StoreContent::InUse(names) if names.iter().any(|name| name == FILE_OF_EVERY_STORE))
}

fn why_unseen(store: &StoreFacts) -> Option<String> {
    match &store.content {
        Fact::Known(StoreContent::InUse(names)) if names.iter().any(|name| name != "logs") => None,
        Fact::Known(_) => Some(format!("{} has no data", store.path)),
        Fact::Unknown(why) => Some(format!("{} could not be read ({why})", store.path)),
    }
}
