//! Drafts the configuration of one host from its node's status and start command.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{CertificateDirectory, DEFAULT_STORE, NodeProcess, Surroundings, UNIT};
use kwdb_scale_core::kwbase::{PROGRAM, PROGRAM_IN_CONTAINER, StoreSpec};
use kwdb_scale_core::observation::Node;
use kwdb_scale_core::ports::HostFacts;
use kwdb_scale_core::start_command::{BACKGROUND, StartCommand};
use kwdb_scale_core::topology::{Address, HostName, Locality, NodeClass};

use super::text;
use crate::spec::{HostSpec, OwnerKind, Sudo, Transport};

/// Flags that apply to a single start, and are not copied.
const ONCE: [&str; 6] = [
    "help",
    "import-filename",
    "import-password",
    "import-path",
    "disable-cluster-name-verification",
    "upgrade-complete",
];

const RELATIVE: &str = "relative to the directory in which the node was started; write the absolute path";
const INSIDE: &str = "inside its container";

/// The drafted configuration of a host, with notes on what could not be determined.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct HostDraft {
    pub(super) host: HostSpec,
    /// Comments for the reader, without the leading `#`.
    pub(super) notes: Vec<String>,
    /// The path of the CA's key, if commands on the host can read one.
    pub(super) ca_key: Option<String>,
    is_contained: bool,
    surroundings: Surroundings,
}

/// The mechanism that keeps a node's process running.
#[derive(Clone, Debug, PartialEq)]
enum Keeper {
    /// A unit of systemd.
    Unit(String),
    Container,
    /// `kwbase start --background`, or a shell.
    Nothing,
}

/// Returns the owner of a node's process.
fn keeper(facts: &HostFacts, own: &NodeProcess) -> Option<Keeper> {
    let machine = facts.machine.as_deref()?;
    let unit = machine.unit.known().and_then(Option::as_ref);
    let is_installers = unit.is_some_and(|unit| unit.main_pid == Some(own.pid));
    Some(match (&own.unit, &own.container) {
        _ if is_installers => Keeper::Unit(UNIT.to_owned()),
        (Some(unit), _) => Keeper::Unit(unit.clone()),
        (None, Some(_)) => Keeper::Container,
        (None, None) => Keeper::Nothing,
    })
}

/// Returns `true` if the login is not root, and may use sudo without a password.
fn needs_sudo(facts: &HostFacts) -> bool {
    facts.machine.as_deref().is_some_and(|machine| {
        machine.sudo == Fact::Known(true) && machine.user.known().is_some_and(|user| user != "root")
    })
}

/// Returns a note that becomes a valid setting when it is uncommented.
fn line(setting: &str, why: &str) -> String {
    format!("{setting}  # {}", why.replace(char::is_control, " "))
}

impl HostDraft {
    /// Drafts the host of a node. Returns `None` if the node's address is unknown, because the host could not
    /// be matched to it.
    pub(super) fn of(
        name: HostName,
        node: &Node,
        command: Option<&StartCommand>,
        facts: Option<&Fact<HostFacts>>,
        is_here: bool,
    ) -> Option<Self> {
        let address = node.address.known()?;
        let mut found = Self {
            host: HostSpec {
                name: Some(name.clone()),
                advertise_addr: Some(address.clone()),
                ..HostSpec::default()
            },
            notes: Vec::new(),
            ca_key: None,
            is_contained: false,
            surroundings: Surroundings::default(),
        };
        if is_here {
            found.host.transport = Some(Transport::Local);
        } else {
            found.host.transport = Some(Transport::Ssh);
            // `ssh` defaults to the host's name.
            found.host.ssh = Some(address.host().to_owned()).filter(|host| host != name.as_str());
        }
        match node.class {
            NodeClass::Dead => found.notes.push(format!("{} is down", node.id)),
            NodeClass::Leaving => found.notes.push(format!("{} is leaving the cluster", node.id)),
            _ => {}
        }
        if let Some(Fact::Unknown(why)) = facts {
            let why = why.replace(char::is_control, " ");
            found.notes.push(format!("The host could not be inspected: {why}"));
        }

        let mut kept = None;
        if let Some(Fact::Known(facts)) = facts
            && let Some(process) = facts.process_at(address)
        {
            kept = keeper(facts, process);
            found.surroundings = facts.surroundings(process);
        }
        if let Some(service) = &found.surroundings.service {
            found.notes.push(format!(
                "The node runs in {service}, which a scale-in does not stop: {}",
                service.cure()
            ));
        }

        let command = command.filter(|command| !command.args.is_empty());
        let composed = facts
            .and_then(Fact::known)
            .zip(command)
            .and_then(|(facts, command)| facts.command_on_machine(command));
        match (command, composed) {
            (_, Some(command)) => found.started_by(&command, Some(Keeper::Unit(UNIT.to_owned()))),
            (Some(command), None) => found.started_by(command, kept),
            (None, None) => {
                found
                    .notes
                    .push("The start command is not known: name stores, http_addr and brpc_addr".to_owned());
                let made_up = format!("region=NODE{}", node.id.0);
                let locality = node.locality.known().filter(|locality| locality.to_string() != made_up);
                found.host.locality = locality.cloned();
            }
        }
        facts.and_then(Fact::known).into_iter().for_each(|facts| found.inspected(facts));
        found.fit_addresses(address, node.sql_address.known());
        Some(found)
    }

    /// Adds the results of the host's inspection, other than the node's owner.
    fn inspected(&mut self, facts: &HostFacts) {
        let Some(machine) = facts.machine.as_deref() else { return };
        if self.host.transport == Some(Transport::Ssh) {
            if needs_sudo(facts) {
                self.host.sudo = Some(Sudo::Root(true));
            } else if machine.user != Fact::Known("root".to_owned()) {
                self.notes.push(line(
                    "sudo = true",
                    "sudo is missing or needs a password: add sudo_password_file to [ssh]",
                ));
            }
        }
        let has_key = |dir: &&CertificateDirectory| {
            dir.files.iter().any(|file| file.name == "ca.key" && matches!(file.sha256, Some(Fact::Known(_))))
        };
        self.ca_key = machine
            .certificates
            .known()
            .and_then(Option::as_ref)
            .filter(has_key)
            .map(|dir| format!("{}/ca.key", dir.path));
        if let Some((directory, _)) =
            machine.deploy_scripts.known().and_then(|scripts| scripts.first()?.rsplit_once('/'))
        {
            self.notes
                .push(line("method = \"deploy.sh\"", "optional, in place of owner: see docs/deploy-sh.md"));
            self.notes.push(format!(
                "install_dir = {}",
                toml::Value::from(directory.replace(char::is_control, " "))
            ));
        }
    }

    /// Returns `true` if both hosts have the same address, which a configuration must not have.
    pub(super) fn has_address_of(&self, other: &Self) -> bool {
        self.host.as_kwbase().rpc_address() == other.host.as_kwbase().rpc_address()
    }

    fn started_by(&mut self, command: &StartCommand, kept: Option<Keeper>) {
        let program = command.program().unwrap_or_default();
        self.is_contained = match kept {
            // The paths are the machine's, also if the unit runs the installer's container.
            Some(Keeper::Unit(_)) => false,
            Some(Keeper::Container) => true,
            Some(Keeper::Nothing) | None => program == PROGRAM_IN_CONTAINER,
        };
        if self.is_contained {
            self.notes.push(
                "The node runs in a container. Name it, and see \"Containers\" in docs/hosts.md:".to_owned(),
            );
            self.notes.push(line("owner = \"container\"", "what starts and stops the node"));
            self.notes.push("container = \"NAME\"".to_owned());
            self.notes.push("exec_prefix = [\"docker\", \"exec\", \"-i\", \"NAME\"]".to_owned());
        }
        if program != PROGRAM {
            let is_word = !program.contains('/');
            self.path(program, |host, program| host.program = Some(program), is_word);
        }
        self.flags(command);
        for (name, value) in command.env.iter().filter_map(|variable| variable.split_once('=')) {
            if name == BACKGROUND {
                continue;
            }
            if ["PASSWORD", "SECRET", "TOKEN"].iter().any(|word| name.to_uppercase().contains(word)) {
                self.notes.push(format!("The environment has {name}, which looks like a secret"));
                continue;
            }
            self.set(|host| drop(host.env.insert(name.to_owned(), value.to_owned())));
        }
        match kept {
            Some(Keeper::Unit(unit)) => self.set(|host| {
                host.owner = Some(OwnerKind::Systemd);
                host.unit = Some(unit).filter(|unit| unit != UNIT);
            }),
            None if !self.is_contained && !command.is_in_background() => {
                let why = "or whatever else keeps the node running: it was started in the foreground";
                self.notes.push(line("owner = \"systemd\"", why));
            }
            _ => {}
        }
    }

    fn flags(&mut self, command: &StartCommand) {
        let (mut stores, mut series): (Vec<StoreSpec>, Vec<String>) = Default::default();
        for (name, value) in command.flags() {
            let text = || Some(value.clone());
            let address = || Some(Address::new(value.clone()));
            match name.as_str() {
                // They depend on the cluster, not on the host.
                "insecure" | "join" | "background" => {}
                "store" => stores.push(StoreSpec::from_flag(&value)),
                "ts-store" => series.push(self.surroundings.absolute(&value)),
                "certs-dir" => self.path(&value, |host, dir| host.certs_dir = Some(dir.into()), false),
                "pid-file" => self.path(&value, |host, file| host.pid_file = Some(file), false),
                "listen-addr" => self.set(|host| host.listen_addr = address()),
                "advertise-addr" => self.set(|host| host.advertise_addr = address()),
                "sql-addr" => self.set(|host| host.sql_addr = address()),
                "advertise-sql-addr" => self.set(|host| host.advertise_sql_addr = address()),
                "http-addr" => self.set(|host| host.http_addr = address()),
                "brpc-addr" => self.set(|host| host.brpc_addr = address()),
                "locality" => self.set(|host| host.locality = Some(Locality::from(value.clone()))),
                "attrs" => self.set(|host| host.attrs = value.split(':').map(str::to_owned).collect()),
                "cache" => self.set(|host| host.cache = text()),
                "max-sql-memory" => self.set(|host| host.max_sql_memory = text()),
                "max-offset" => self.set(|host| host.max_offset = text()),
                "use-raft-store" => self.set(|host| host.use_raft_store = Some(value == "true")),
                _ if ONCE.contains(&name.as_str()) || name.contains("password") => {
                    self.notes.push(format!("Left out --{name}, which applies to one start only"));
                }
                _ if value == "true" => self.set(|host| host.extra_flags.push(format!("--{name}"))),
                _ => self.set(|host| host.extra_flags.push(format!("--{name}={value}"))),
            }
        }

        if stores.is_empty() {
            stores.push(StoreSpec::new(DEFAULT_STORE));
        }
        for store in stores.iter_mut().filter(|store| !store.path.is_empty()) {
            store.path = self.surroundings.absolute(&store.path);
        }

        let is_contained = self.is_contained;
        let why =
            |is_relative: bool| if is_contained { Some(INSIDE) } else { is_relative.then_some(RELATIVE) };
        let is_relative = stores.iter().any(|store| !store.path.starts_with('/'));
        self.set_unless(why(is_relative), |host| host.stores = Some(stores));
        if !series.is_empty() {
            let why = why(series.iter().any(|path| !path.starts_with('/')));
            self.set_unless(why, |host| host.ts_store = series);
        }
    }

    /// Sets a path, or adds it as a comment if it is in a container or relative to an unknown directory. With
    /// `is_fit`, it need not be absolute.
    fn path(&mut self, path: &str, change: impl FnOnce(&mut HostSpec, String), is_fit: bool) {
        let path = if is_fit { path.to_owned() } else { self.surroundings.absolute(path) };
        let why = match path.starts_with('/') || is_fit {
            _ if self.is_contained => Some(INSIDE),
            true => None,
            false => Some(RELATIVE),
        };
        self.set_unless(why, |host| change(host, path));
    }

    fn set(&mut self, change: impl FnOnce(&mut HostSpec)) {
        self.set_unless(None, change);
    }

    /// Applies a change to the configuration. It becomes a comment instead if `why` is given, or if it would
    /// make the host invalid.
    fn set_unless(&mut self, why: Option<&str>, change: impl FnOnce(&mut HostSpec)) {
        let mut changed = self.host.clone();
        change(&mut changed);
        let why = match why {
            Some(why) => Some(why.to_owned()),
            None => changed.as_kwbase().validate().err().map(|e| format!("{}; {}", e.reason, e.cure)),
        };
        match why {
            None => self.host = changed,
            Some(why) => {
                let settings = text::difference(&self.host, &changed);
                self.notes.extend(settings.iter().map(|setting| line(setting, &why)));
            }
        }
    }

    /// Sets the advertised addresses, unless they follow from the other flags.
    fn fit_addresses(&mut self, address: &Address, sql: Option<&Address>) {
        let without = HostSpec { advertise_addr: None, ..self.host.clone() };
        if without.as_kwbase().rpc_address().as_ref() == Some(address) {
            self.host = without;
        } else if self.host.as_kwbase().rpc_address().as_ref() != Some(address) {
            self.host.advertise_addr = Some(address.clone());
        }
        if let Some(sql) = sql
            && self.host.as_kwbase().sql_address().as_ref() != Some(sql)
        {
            self.host.advertise_sql_addr = Some(sql.clone());
        }
    }
}
