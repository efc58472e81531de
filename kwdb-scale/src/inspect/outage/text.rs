//! The report on an outage, for a person.

use std::fmt;

use kwdb_scale_core::observation::sighting::Sighting;

use super::{Outage, OutageAdvice, OutageHost};

const CAVEAT: &str = "what was done without these journals is unknown: nodes that were removed elsewhere cannot be \
                      told from members, so leave those off; one that was recommissioned or added since is a member";

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut hosts = Vec::from_iter(&self.hosts);
        hosts.sort_by_key(|host| {
            (host.given_up.is_some(), host.starts_last, &host.sighting, &host.start_command)
        });

        for alike in hosts.chunk_by(|one, other| line(one, "") == line(other, "")) {
            if let Some(first) = alike.first() {
                writeln!(f, "{}", line(first, &names(alike)))?;
            }
            write_start_commands(f, alike)?;
        }

        if let Some(error) = &self.journals_error {
            writeln!(f, "this report may miss a removal, because not all journals could be read: {error}")?;
        } else if self.lacks_journals {
            writeln!(
                f,
                "journals are missing or damaged; if nodes were ever removed, first check the history, and journal and id in [cluster]"
            )?;
        }
        f.write_str(CAVEAT)
    }
}

fn write_start_commands(f: &mut fmt::Formatter<'_>, hosts: &[&OutageHost]) -> fmt::Result {
    for alike in hosts.chunk_by(|one, other| one.start_command == other.start_command) {
        if let Some(command) = alike.first().and_then(|host| advised_command(host)) {
            writeln!(f, "  on {}: {command}", names(alike))?;
        }
    }
    Ok(())
}

fn advised_command(host: &OutageHost) -> Option<&str> {
    let is_to_start = matches!(
        host.sighting,
        Sighting::Stopped | Sighting::DiskFull | Sighting::DiskReadOnly | Sighting::StoreUnseen(_)
    );
    host.start_command.as_deref().filter(|_| is_to_start)
}

fn names(hosts: &[&OutageHost]) -> String {
    Vec::from_iter(hosts.iter().copied().map(name)).join(", ")
}

fn name(host: &OutageHost) -> String {
    let name = host.host.as_ref().map_or_else(|| host.address.to_string(), ToString::to_string);
    match host.given_up {
        Some(node) => format!("{name} ({node})"),
        None => name,
    }
}

fn line(host: &OutageHost, names: &str) -> String {
    let seen = describe(&host.sighting);
    if host.advice == OutageAdvice::LeaveOff {
        return format!("removed, and must stay off: {names}; now {seen}");
    }
    if host.given_up.is_some() {
        return format!("running, although a journal has removed it: {names}");
    }

    let how = match &host.start_command {
        Some(_) => "with its command:",
        None => "on its store, with the command that started it before",
    };
    let rest = match &host.sighting {
        Sighting::Stopped if host.starts_last => format!(
            "; it was being emptied, and after a power cut it may have the only complete replicas; so run kwscale \
             rewrite-rows and start the others first; once that waits for this node, or if the others get no quorum, start \
             it {how}"
        ),
        Sighting::Stopped => format!("; start each {how}"),
        Sighting::DiskFull => format!("; make room without deleting a file of KWDB, and then start it {how}"),
        Sighting::DiskReadOnly => format!("; read the kernel's log, repair the file system, and then start it {how}"),
        Sighting::StoreUnseen(why) => format!(
            "; {why}, so first check that its disks are mounted and that its store has the file CURRENT; only then \
             start it {how}"
        ),
        Sighting::NoStore => {
            "; start nothing there; if it was a member, check that its disk is mounted, and that the configuration names its store".to_owned()
        }
        Sighting::OtherStore(_) => "; check its stores and its address in the configuration, and whether it is a clone".to_owned(),
        Sighting::OtherMachine => "; check its transport and ssh in the configuration, and then its disks".to_owned(),
        Sighting::OtherCluster(_) => "; do nothing there; check its route in ssh_config, and config in [ssh]".to_owned(),
        Sighting::Unknown(why) => format!(": {why}; check there whether its node runs, and that its store is intact"),
        _ => String::new(),
    };
    format!("{seen}: {names}{rest}")
}

fn describe(sighting: &Sighting) -> String {
    match sighting {
        Sighting::Running => "running",
        Sighting::Stopped | Sighting::StoreUnseen(_) => "stopped",
        Sighting::DiskFull => "stopped, with a full disk",
        Sighting::DiskReadOnly => "stopped, with a read-only disk",
        Sighting::NoStore => "without a store",
        Sighting::OtherStore(address) => return format!("with the store of the node at {address}"),
        Sighting::OtherMachine => "answered by another machine, without its address and its store",
        Sighting::OtherCluster(other) => {
            return format!("answered from the site of another cluster, {other}");
        }
        _ => "unknown",
    }
    .to_owned()
}
