//! Drafts the configuration of one host from its node's status and start command.

use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{CertificateDirectory, DEFAULT_STORE, NodeProcess, Surroundings, UNIT};
use kwdb_scale_core::kwbase::{PROGRAM, PROGRAM_IN_CONTAINER, StoreSpec};
use kwdb_scale_core::observation::Node;
use kwdb_scale_core::ports::HostFacts;
use kwdb_scale_core::start_command::{BACKGROUND, StartCommand};
use kwdb_scale_core::topology::{Address, HostName, Locality, NodeClass};

use super::text;
use crate::spec::{CertificatesSpec, HostSpec, OwnerKind, Sudo, Transport};

/// Flags that apply to a single start, and are not copied.
const ONE_START_FLAGS: [&str; 6] = [
    "help",
    "import-filename",
    "import-password",
    "import-path",
    "disable-cluster-name-verification",
    "upgrade-complete",
];

const RELATIVE_PATH_NOTE: &str =
    "relative to the directory in which the node was started; write the absolute path";
const CONTAINER_PATH_NOTE: &str = "inside its container";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct HostDraft {
    pub(super) host: HostSpec,
    /// Comments for the reader, without the leading `#`.
    pub(super) notes: Vec<String>,
    /// The path of the CA's key, if commands on the host can read one.
    ca_key: Option<String>,
    is_in_container: bool,
    surroundings: Surroundings,
    knows_sudo: bool,
    knows_owner: bool,
}

/// Gives a host that is down the `sudo` and the owner on which the others agree. It would otherwise keep those
/// out of the defaults, which its replacement needs.
pub(super) fn assume_like_the_others(drafts: &mut [HostDraft]) {
    let uses_ssh = |draft: &HostDraft| draft.host.transport == Some(Transport::Ssh);
    let with_sudo = drafts.iter().filter(|draft| draft.knows_sudo && uses_ssh(draft));
    let sudo = unanimous(with_sudo.map(|draft| draft.host.sudo.clone())).flatten();
    let with_owner = drafts.iter().filter(|draft| draft.knows_owner);
    let owner = unanimous(with_owner.map(|draft| (draft.host.owner, draft.host.unit.clone())));

    for draft in drafts {
        if !draft.knows_sudo && uses_ssh(draft) && sudo.is_some() {
            draft.host.sudo.clone_from(&sudo);
            draft.notes.push("Its sudo is assumed to be that of the other hosts".to_owned());
        }
        if !draft.knows_owner
            && let Some((Some(OwnerKind::Systemd), unit)) = &owner
        {
            draft.host.owner = Some(OwnerKind::Systemd);
            draft.host.unit.clone_from(unit);
            draft.notes.push("Its owner is assumed to be that of the other hosts".to_owned());
        }
    }
}

fn unanimous<T: PartialEq>(mut values: impl Iterator<Item = T>) -> Option<T> {
    let first = values.next()?;
    values.all(|value| value == first).then_some(first)
}

#[derive(Clone, Debug, PartialEq)]
enum ProcessKeeper {
    Unit(String),
    Container,
    /// `kwbase start --background`, or a shell.
    Nothing,
}

/// Returns what keeps a node's process running: the unit of KWDB's installer, another unit, a container or
/// nothing. Returns `None` if the inspection has no facts about the machine.
fn find_keeper(facts: &HostFacts, process: &NodeProcess) -> Option<ProcessKeeper> {
    let machine = facts.machine.as_deref()?;
    let installer_unit = machine.unit.known().and_then(Option::as_ref);
    if installer_unit.is_some_and(|unit| unit.main_pid == Some(process.pid)) {
        return Some(ProcessKeeper::Unit(UNIT.to_owned()));
    }

    Some(match (&process.unit, &process.container) {
        (Some(unit), _) => ProcessKeeper::Unit(unit.clone()),
        (None, Some(_)) => ProcessKeeper::Container,
        (None, None) => ProcessKeeper::Nothing,
    })
}

fn needs_sudo(facts: &HostFacts) -> bool {
    facts.machine.as_deref().is_some_and(|machine| {
        machine.sudo == Fact::Known(true) && machine.user.known().is_some_and(|user| user != "root")
    })
}

/// Returns `true` unless another user, a unit or a container runs the node at `address`.
fn runs_under_login(facts: &HostFacts, address: &Address) -> bool {
    let login = facts.machine.as_deref().and_then(|machine| machine.user.known());
    facts.process_at(address).is_none_or(|process| {
        login == Some(&process.user) && find_keeper(facts, process) == Some(ProcessKeeper::Nothing)
    })
}

fn has_readable_ca_key(directory: &CertificateDirectory) -> bool {
    directory.files.iter().any(|file| file.name == "ca.key" && matches!(file.sha256, Some(Fact::Known(_))))
}

fn looks_like_secret(variable: &str) -> bool {
    ["PASSWORD", "SECRET", "TOKEN"].iter().any(|word| variable.to_uppercase().contains(word))
}

/// Returns a note that becomes a valid setting when it is uncommented.
fn suggested_setting(setting: &str, why: &str) -> String {
    format!("{setting}  # {}", why.replace(char::is_control, " "))
}

impl HostDraft {
    /// Drafts the host of a node. Returns `None` if the node's address is unknown, because the host could not
    /// be matched to it.
    pub(super) fn for_node(
        name: HostName,
        node: &Node,
        command: Option<&StartCommand>,
        facts: Option<&Fact<HostFacts>>,
        is_here: bool,
    ) -> Option<Self> {
        let address = node.address.known()?;
        let mut draft = Self::new(name, address, is_here);
        draft.note_problems(node, facts);

        let facts = facts.and_then(Fact::known);
        // The keeper is what keeps the process running, such as a unit or a container.
        let mut keeper = None;
        if let Some(facts) = facts
            && let Some(process) = facts.process_at(address)
        {
            keeper = find_keeper(facts, process);
            draft.surroundings = facts.surroundings(process);
        }
        draft.knows_sudo = facts.is_some();
        draft.knows_owner = keeper.is_some() || command.is_some_and(StartCommand::is_in_background);
        if let Some(service) = &draft.surroundings.service {
            draft.notes.push(format!(
                "The node runs in {service}, which a scale-in does not stop: {}",
                service.cure()
            ));
        }

        if let Some(command) = command
            && !command.args.is_empty()
        {
            match facts.and_then(|facts| facts.command_on_machine(command)) {
                // The installer's unit runs the node in a container, whose paths are mapped to the machine's.
                Some(on_machine) => {
                    draft.apply_start_command(&on_machine, Some(ProcessKeeper::Unit(UNIT.to_owned())))
                }
                None => draft.apply_start_command(command, keeper),
            }
        } else {
            draft.fill_without_start_command(node);
        }

        if let Some(facts) = facts {
            draft.apply_inspection(facts, runs_under_login(facts, address));
        }
        draft.set_advertised_addresses(address, node.sql_address.known());
        Some(draft)
    }

    fn new(name: HostName, address: &Address, is_here: bool) -> Self {
        // `ssh` defaults to the host's name.
        let needs_destination = !is_here && address.host() != name.as_str();
        let host = HostSpec {
            name: Some(name),
            transport: Some(if is_here { Transport::Local } else { Transport::Ssh }),
            ssh: needs_destination.then(|| address.host().to_owned()),
            advertise_addr: Some(address.clone()),
            ..HostSpec::default()
        };
        Self {
            host,
            notes: Vec::new(),
            ca_key: None,
            is_in_container: false,
            knows_sudo: false,
            knows_owner: false,
            surroundings: Surroundings::default(),
        }
    }

    fn note_problems(&mut self, node: &Node, facts: Option<&Fact<HostFacts>>) {
        match node.class {
            NodeClass::Dead => self.notes.push(format!("{} is down", node.id)),
            NodeClass::Leaving => self.notes.push(format!("{} is leaving the cluster", node.id)),
            _ => {}
        }
        if let Some(Fact::Unknown(why)) = facts {
            let why = why.replace(char::is_control, " ");
            self.notes.push(format!("The host could not be inspected: {why}"));
            if self.host.transport == Some(Transport::Ssh) {
                self.notes.push(
                    "For another login, write ssh = \"ops@HOST:PORT\", or an alias from your ssh_config"
                        .to_owned(),
                );
            }
        }
    }

    /// Takes the locality from the node's status, and notes what the reader has to add.
    fn fill_without_start_command(&mut self, node: &Node) {
        self.notes.push("The start command is not known: name stores, http_addr and brpc_addr".to_owned());

        // KWDB makes this locality up for a node that was started without one.
        let made_up = format!("region=NODE{}", node.id.0);
        let locality = node.locality.known().filter(|locality| locality.to_string() != made_up);
        self.host.locality = locality.cloned();
    }

    /// Adds what the host's inspection shows about sudo, the CA's key and `deploy.sh`. `is_own_process` is
    /// `false` if another user, a unit or a container runs the node.
    fn apply_inspection(&mut self, facts: &HostFacts, is_own_process: bool) {
        let Some(machine) = facts.machine.as_deref() else { return };
        if self.host.transport == Some(Transport::Ssh) || !is_own_process {
            // A login other than root gets sudo if that works without a password, and otherwise a note.
            if needs_sudo(facts) {
                self.host.sudo = Some(Sudo::Root(true));
            } else if machine.user != Fact::Known("root".to_owned()) {
                self.notes.push(suggested_setting(
                    "sudo = true",
                    "sudo is missing or needs a password: add sudo_password_file to [ssh]",
                ));
            }
        }

        if let Some(Some(directory)) = machine.certificates.known()
            && has_readable_ca_key(directory)
        {
            self.ca_key = Some(format!("{}/ca.key", directory.path));
        }

        if let Some(script) = machine.deploy_scripts.known().and_then(|scripts| scripts.first())
            && let Some((directory, _)) = script.rsplit_once('/')
        {
            let why = "optional, in place of owner: see docs/machines.md";
            self.notes.push(suggested_setting("method = \"deploy.sh\"", why));
            let directory = toml::Value::from(directory.replace(char::is_control, " "));
            self.notes.push(format!("install_dir = {directory}"));
        }
    }

    pub(super) fn certificate_authority(&self) -> Option<CertificatesSpec> {
        let ca_key = self.ca_key.as_ref()?;
        Some(CertificatesSpec {
            ca_host: self.host.name.clone(),
            ca_key: ca_key.into(),
            ..CertificatesSpec::default()
        })
    }

    /// Copies the program, flags and environment of the start command, and sets or suggests the owner.
    /// `keeper` is what keeps the process running, or `None` if no inspection shows that.
    fn apply_start_command(&mut self, command: &StartCommand, keeper: Option<ProcessKeeper>) {
        let program = command.program().unwrap_or_default();
        self.is_in_container = match keeper {
            // The paths are the machine's, also if the unit runs the installer's container.
            Some(ProcessKeeper::Unit(_)) => false,
            Some(ProcessKeeper::Container) => true,
            Some(ProcessKeeper::Nothing) | None => program == PROGRAM_IN_CONTAINER,
        };
        if self.is_in_container {
            self.note_container_settings();
        } else if keeper.is_none() && program == "./kwbase" {
            // That is how KWDB's manual starts a node in its image.
            self.notes.push("The node may run in a container; if so, see docs/machines.md".to_owned());
        }

        // The default program is not written out.
        if program != PROGRAM {
            self.apply_program(program);
        }
        self.apply_flags(command);
        self.apply_environment(command);

        match keeper {
            Some(ProcessKeeper::Unit(unit)) => self.set(|host| {
                host.owner = Some(OwnerKind::Systemd);
                host.unit = Some(unit).filter(|unit| unit != UNIT);
            }),
            None if !self.is_in_container && !command.is_in_background() => {
                let why = "or whatever else keeps the node running: it was started in the foreground";
                self.notes.push(suggested_setting("owner = \"systemd\"", why));
            }
            _ => {}
        }
    }

    fn note_container_settings(&mut self) {
        self.notes.push("The node runs in a container. Name it, and see docs/machines.md:".to_owned());
        self.notes.push(suggested_setting("owner = \"container\"", "what starts and stops the node"));
        self.notes.push("container = \"NAME\"".to_owned());
        self.notes.push("exec_prefix = [\"docker\", \"exec\", \"-i\", \"NAME\"]".to_owned());
    }

    fn apply_program(&mut self, program: &str) {
        if program.contains('/') {
            self.set_path(program, |host, path| host.program = Some(path));
        } else {
            // A bare name is looked up in `PATH`, so it need not be absolute.
            let why = self.is_in_container.then_some(CONTAINER_PATH_NOTE);
            self.set_or_suggest(why, |host| host.program = Some(program.to_owned()));
        }
    }

    /// Copies the environment of the start command, except for secrets and for the variable that marks a
    /// start in the background.
    fn apply_environment(&mut self, command: &StartCommand) {
        for (name, value) in command.env.iter().filter_map(|variable| variable.split_once('=')) {
            if name == BACKGROUND {
                continue;
            }
            if looks_like_secret(name) {
                self.notes.push(format!("The environment has {name}, which looks like a secret"));
                continue;
            }
            self.set(|host| {
                host.env.insert(name.to_owned(), value.to_owned());
            });
        }
    }

    fn apply_flags(&mut self, command: &StartCommand) {
        let mut stores = Vec::new();
        let mut ts_stores = Vec::new();
        for (name, value) in command.current_flags() {
            match name.as_str() {
                // They depend on the cluster, not on the host.
                "insecure" | "join" | "background" => {}
                "store" => stores.push(StoreSpec::from_flag(&value)),
                "ts-store" => ts_stores.push(self.surroundings.absolute(&value)),
                "certs-dir" => self.set_path(&value, |host, dir| host.certs_dir = Some(dir.into())),
                "pid-file" => self.set_path(&value, |host, file| host.pid_file = Some(file)),
                "listen-addr" => self.set(|host| host.listen_addr = Some(Address::new(value))),
                "advertise-addr" => self.set(|host| host.advertise_addr = Some(Address::new(value))),
                "sql-addr" => self.set(|host| host.sql_addr = Some(Address::new(value))),
                "advertise-sql-addr" => self.set(|host| host.advertise_sql_addr = Some(Address::new(value))),
                "http-addr" => self.set(|host| host.http_addr = Some(Address::new(value))),
                "brpc-addr" => self.set(|host| host.brpc_addr = Some(Address::new(value))),
                "locality" => self.set(|host| host.locality = Some(Locality::from(value))),
                "attrs" => self.set(|host| host.attrs = value.split(':').map(str::to_owned).collect()),
                "cache" => self.set(|host| host.cache = Some(value)),
                "max-sql-memory" => self.set(|host| host.max_sql_memory = Some(value)),
                "max-offset" => self.set(|host| host.max_offset = Some(value)),
                "use-raft-store" => self.set(|host| host.use_raft_store = Some(value == "true")),
                _ if ONE_START_FLAGS.contains(&name.as_str()) || name.contains("password") => {
                    self.notes.push(format!("Left out --{name}, which applies to one start only"));
                }
                _ if value == "true" => self.set(|host| host.extra_flags.push(format!("--{name}"))),
                _ => self.set(|host| host.extra_flags.push(format!("--{name}={value}"))),
            }
        }

        self.set_stores(stores);
        if !ts_stores.is_empty() {
            let why = self.why_paths_are_unusable(&ts_stores);
            self.set_or_suggest(why, |host| host.ts_store = ts_stores);
        }
    }

    /// Sets the stores, with absolute paths. If those cannot be used, the stores are only suggested in a
    /// comment.
    fn set_stores(&mut self, mut stores: Vec<StoreSpec>) {
        if stores.is_empty() {
            stores.push(StoreSpec::new(DEFAULT_STORE));
        }
        for store in stores.iter_mut().filter(|store| !store.path.is_empty()) {
            store.path = self.surroundings.absolute(&store.path);
        }

        let why = self.why_paths_are_unusable(stores.iter().map(|store| &store.path));
        self.set_or_suggest(why, |host| host.stores = Some(stores));
    }

    /// Sets a path, or adds it as a comment if it is in a container or relative to an unknown directory.
    fn set_path(&mut self, path: &str, change: impl FnOnce(&mut HostSpec, String)) {
        let path = self.surroundings.absolute(path);
        let why = self.why_paths_are_unusable([&path]);
        self.set_or_suggest(why, |host| change(host, path));
    }

    fn why_paths_are_unusable<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a String>,
    ) -> Option<&'static str> {
        if self.is_in_container {
            return Some(CONTAINER_PATH_NOTE);
        }
        let any_is_relative = paths.into_iter().any(|path| !path.starts_with('/'));
        any_is_relative.then_some(RELATIVE_PATH_NOTE)
    }

    /// Applies a change, or adds it as a comment if it would make the host invalid.
    fn set(&mut self, change: impl FnOnce(&mut HostSpec)) {
        self.set_or_suggest(None, change);
    }

    /// Applies `change` to the host in the drafted cluster.toml. If `why` gives a reason against it, or the
    /// host would be invalid, the changed keys are only suggested in TOML comments, with the reason.
    fn set_or_suggest(&mut self, why: Option<&str>, change: impl FnOnce(&mut HostSpec)) {
        let mut changed = self.host.clone();
        change(&mut changed);
        let why = match why {
            Some(why) => Some(why.to_owned()),
            None => changed.as_kwbase().validate().err().map(|e| format!("{}; {}", e.reason, e.cure)),
        };

        match why {
            None => self.host = changed,
            Some(why) => {
                let settings = text::changed_settings(&self.host, &changed);
                self.notes.extend(settings.iter().map(|setting| suggested_setting(setting, &why)));
            }
        }
    }

    /// Makes the drafted host advertise the RPC `address` and the `sql` address that its node reports. A key
    /// is written only if needed: `advertise_addr` is dropped if `listen_addr` gives the same address.
    fn set_advertised_addresses(&mut self, address: &Address, sql: Option<&Address>) {
        let without_advertise_addr = HostSpec { advertise_addr: None, ..self.host.clone() };
        if without_advertise_addr.as_kwbase().rpc_address().as_ref() == Some(address) {
            self.host = without_advertise_addr;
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
