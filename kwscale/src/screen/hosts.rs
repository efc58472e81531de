//! Renders the facts of a host, for `kwscale hosts`.

use kwdb_scale::parts::{
    CertificateDirectory, Container, Fact, HostFacts, Installed, Limit, Machine, NodeProcess, Space,
    StoreContent, StoreFacts, Unit, first_names, words,
};
use kwdb_scale::{Address, HostName};

/// The text for one host: labels and values in two aligned columns.
struct Section(String);

impl Section {
    fn add_line(&mut self, name: &str, text: impl AsRef<str>) {
        for (i, line) in text.as_ref().lines().enumerate() {
            self.0.push_str(&format!("  {:<10} {line}\n", if i == 0 { name } else { "" }));
        }
    }
}

pub(crate) fn host_section(name: &HostName, facts: &Fact<HostFacts>) -> String {
    let mut out = Section(format!("{name}\n"));
    match facts {
        Fact::Unknown(why) => out.add_line("unknown", why),
        Fact::Known(facts) => {
            let program = facts.machine.as_ref().map_or("", |m| m.program.as_str());
            let build = facts.build.known().map(|build| format!("{build} ({program})"));
            out.add_line("kwbase", build.unwrap_or_else(|| facts.build.to_string()));
            match &facts.machine {
                Some(machine) => add_machine_facts(&mut out, facts, machine),
                None => out.add_line("machine", "not inspected"),
            }
        }
    }
    out.0
}

/// Adds a line for a fact if it is known. Unknown facts are listed at the end of the section.
fn add_if_known<T>(out: &mut Section, name: &str, fact: &Fact<T>, show: impl FnOnce(&T) -> String) {
    if let Fact::Known(value) = fact {
        out.add_line(name, show(value));
    }
}

/// Adds the lines that `kwscale hosts` prints about a machine, such as its system, service, stores and clock.
/// Facts that could not be read are listed at the end.
fn add_machine_facts(out: &mut Section, facts: &HostFacts, machine: &Machine) {
    add_if_known(out, "system", &machine.system, ToString::to_string);
    add_if_known(out, "user", &machine.user, |user| match machine.sudo {
        Fact::Known(true) => format!("{user}, may become root"),
        Fact::Known(false) => format!("{user}, may not become root"),
        Fact::Unknown(_) => user.clone(),
    });

    add_if_known(out, "installed", &machine.installed, |i| {
        i.as_ref().map_or_else(|| "not by KWDB's installer".to_owned(), describe_installation)
    });
    add_if_known(out, "deploy.sh", &machine.deploy_scripts, |list| list.join("\n"));
    add_if_known(out, "service", &machine.unit, |u| {
        u.as_ref().map_or_else(|| "no kaiwudb.service".to_owned(), describe_unit)
    });
    add_if_known(out, "container", &machine.container, |c| {
        c.as_ref().map_or_else(|| "no kaiwudb-container".to_owned(), describe_container)
    });
    add_if_known(out, "nodes", &machine.processes, |processes| describe_nodes(facts, processes));

    add_storage(out, facts, machine);

    add_if_known(out, "listening", &facts.listening, |list| {
        let addresses: Vec<&str> = list.iter().map(Address::as_str).collect();
        if addresses.is_empty() { "nothing at its addresses".to_owned() } else { addresses.join(", ") }
    });
    add_if_known(out, "addresses", &machine.addresses, |addresses| {
        let without_loopback = addresses.iter().filter(|n| !n.ip.is_loopback()).map(ToString::to_string);
        without_loopback.collect::<Vec<_>>().join(", ")
    });

    out.add_line("limits", describe_limits(machine));
    add_if_known(out, "clock", &machine.clock, |clock| {
        let ms = |d: jiff::SignedDuration| d.as_secs_f64() * 1e3;
        format!("{:+.1} ms from here, ± {:.1} ms", ms(clock.offset), ms(clock.uncertainty))
    });

    if facts.secure {
        add_if_known(out, "certs", &machine.certificates, |dir| {
            dir.as_ref().map_or_else(|| "the directory does not exist".to_owned(), describe_certificates)
        });
    }
    add_if_known(out, "left over", &machine.leftovers, |list| {
        join_lines(list.iter().map(|l| format!("{} (mode {:03o}, owner {})", l.path, l.mode, l.owner)))
    });

    out.add_line("unknown", machine.unknowns().join("\n"));
}

fn add_storage(out: &mut Section, facts: &HostFacts, machine: &Machine) {
    for store in &facts.stores {
        out.add_line("store", describe_store(store));
    }
    for file_system in &machine.file_systems {
        add_if_known(out, "room", &file_system.space, |space| describe_space(&file_system.directory, space));
    }

    let read_only: Vec<&str> = machine
        .writable
        .iter()
        .filter(|probe| probe.writable == Fact::Known(false))
        .map(|probe| probe.directory.as_str())
        .collect();
    if !read_only.is_empty() {
        out.add_line("read-only", read_only.join(", "));
    }
}

/// Describes those `processes` of a machine that use this host's stores.
fn describe_nodes(facts: &HostFacts, processes: &[NodeProcess]) -> String {
    // Several hosts may share a machine. The nodes of the other hosts are only counted.
    let of_this_host: Vec<String> =
        processes.iter().filter(|node| facts.runs_as(node)).map(describe_process).collect();
    let others = processes.len().saturating_sub(of_this_host.len());

    match (of_this_host.len(), others) {
        (0, 0) => "none is running".to_owned(),
        (0, _) => format!("none for this host is running, {others} with other stores"),
        (_, 0) => of_this_host.join("\n"),
        _ => format!("{}\nand {others} with other stores", of_this_host.join("\n")),
    }
}

fn describe_store(store: &StoreFacts) -> String {
    let content = match &store.content {
        Fact::Known(StoreContent::Absent) => "absent".to_owned(),
        Fact::Known(StoreContent::Empty) => "empty".to_owned(),
        Fact::Known(StoreContent::InUse(names)) => format!("holds data ({})", first_names(names)),
        Fact::Unknown(why) => format!("unknown ({why})"),
    };
    let mut text = format!("{}: {content}", store.path);

    if let Some(real) = &store.leads_to {
        text.push_str(&format!("; it resolves to {real}"));
    }
    match &store.mounts {
        Fact::Known(places) if places.is_empty() => {}
        Fact::Known(places) => text.push_str(&format!("; mounted there: {}", first_names(places))),
        Fact::Unknown(why) => text.push_str(&format!("; what is mounted there is unknown: {why}")),
    }

    // These are the directories to which old data was moved.
    if !store.asides.is_empty() {
        text.push_str(&format!("; beside it: {}", first_names(&store.asides)));
    }
    text
}

fn describe_space(directory: &str, space: &Space) -> String {
    let free = words::size(space.free);
    let size = words::size(space.size);
    format!("{directory}: {free} of {size} free on {} ({})", space.mount, space.source)
}

fn join_lines(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join("\n")
}

fn describe_installation(i: &Installed) -> String {
    format!(
        "{}, {}, {}, {}, data in {}, ports {} and {}, user {}, address {}",
        i.method, i.place, i.start_mode, i.security, i.data_root, i.port, i.http_port, i.user, i.address
    )
}

fn describe_unit(unit: &Unit) -> String {
    let pid = unit.main_pid.map(|pid| format!(", process {pid}")).unwrap_or_default();
    format!("{}, {}{pid}", unit.active, unit.enabled)
}

fn describe_container(container: &Container) -> String {
    format!("{}, {} ({})", container.state, container.image, container.engine)
}

fn describe_process(process: &NodeProcess) -> String {
    let at = process.listen_addr.as_ref().map(|a| format!(" at {a}")).unwrap_or_default();
    let stores = process.stores.join(", ");
    format!("process {} of {}: {}{at}, {stores}", process.pid, process.user, process.start_mode)
}

fn describe_limits(machine: &Machine) -> String {
    let maps = machine.limits.max_map_count.known().map_or_else(|| "?".to_owned(), u64::to_string);
    format!(
        "open files {}, locked memory {}, vm.max_map_count {maps}",
        describe_limit(&machine.limits.open_files),
        describe_limit(&machine.limits.locked_memory)
    )
}

fn describe_limit(fact: &Fact<Limit>) -> String {
    let amount = |n: Option<u64>| n.map_or_else(|| "unlimited".to_owned(), |n| n.to_string());
    match fact {
        Fact::Known(limit) if limit.soft == limit.hard => amount(limit.soft),
        Fact::Known(limit) => format!("{} to {}", amount(limit.soft), amount(limit.hard)),
        Fact::Unknown(_) => "?".to_owned(),
    }
}

fn describe_certificates(dir: &CertificateDirectory) -> String {
    let mut text = dir.path.clone();
    for file in &dir.files {
        text.push_str(&format!("\n{} (mode {:03o}, owner {})", file.name, file.mode, file.owner));
        match &file.certificate {
            // A file that cannot be parsed is listed as damaged below.
            Some(Fact::Unknown(_)) if file.fault.is_some() => {}
            Some(Fact::Known(certificate)) => {
                let day = certificate.not_after.strftime("%Y-%m-%d");
                let fingerprint: String = certificate.fingerprint.chars().take(16).collect();
                text.push_str(&format!(": {}, until {day}, {fingerprint}", certificate.subject));
                if !certificate.names.is_empty() {
                    text.push_str(&format!(", for {}", certificate.names.join(", ")));
                }
            }
            Some(Fact::Unknown(why)) => text.push_str(&format!(": unknown ({why})")),
            None => {}
        }
    }

    for line in dir.damage(&["ca", "node", "client.root"]) {
        text.push_str(&format!("\ndamaged: {line}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::assert_screen;

    #[test]
    fn host_report_matches_snapshots() {
        let facts = serde_json::from_str(include_str!("../../tests/data/host-of-a-lab.json")).unwrap();
        assert_screen("hosts", |_| host_section(&"n2".into(), &facts));
    }
}
