//! The command that a unit or container runs, with its variables expanded.

use std::collections::BTreeMap;

use serde_json::Value;

use super::items::Facts;
use crate::fact::Fact;
use crate::host_facts::logout::Logout;
use crate::host_facts::{DEFAULT_STORE, Limit, Setup, StartLine, Surroundings, text};
use crate::start_command::compose::{Compose, ComposeCommand};
use crate::start_command::{Arguments, Environment, LISTENERS, SharedFlags, file_name, is_in_shell, split};
use crate::topology::{Address, PORT, join_address, with_port};
use crate::util::canonical::sha256_hex;

/// Defines the shell functions `environment`, `compose` and `drop_ins`.
pub(super) const SCRIPT: &str = include_str!("launch.sh");

/// The command of a unit or container.
///
/// Does not implement `Debug`, because words from an environment file may be secrets.
#[derive(Clone, Default)]
pub(crate) struct Launch {
    /// The program and its arguments. Empty if the host did not report them.
    pub(crate) words: Vec<String>,
    /// Reason why these words may not be what runs.
    doubt: Option<String>,
    /// The working directory, if a unit runs kwbase directly.
    directory: Option<String>,
}

impl Launch {
    pub(crate) fn new(words: Vec<String>) -> Self {
        Self { words, ..Self::default() }
    }

    /// Returns the parts of the command that are compared with the configuration, with the paths that kwbase
    /// will use.
    pub(crate) fn start_line(&self) -> Option<StartLine> {
        let mut line = StartLine::from_command(&self.words)?;
        // Relative paths and the default store can be resolved only if the directory and all flags are known.
        if self.directory.is_none() || line.has_variables {
            return Some(line);
        }

        if Arguments::parse(&self.words).get("store").is_none() {
            line.stores.push(DEFAULT_STORE.to_owned());
        }
        let surroundings = Surroundings { directory: self.directory.clone(), ..Surroundings::default() };
        for path in line.stores.iter_mut().chain(&mut line.ts_stores).chain(&mut line.certs_dir) {
            *path = surroundings.absolute(path);
        }
        Some(line)
    }

    /// Returns the flags of this command that are compared between members, such as `--max-offset`. `program`
    /// is the configured path of kwbase.
    pub(crate) fn shared_flags(&self, program: &str) -> Fact<SharedFlags> {
        if let Some(why) = &self.doubt {
            return Fact::Unknown(why.clone());
        }
        if self.words.is_empty() {
            return Fact::unknown("the host did not report the command of its unit or container");
        }

        let arguments = Arguments::parse(&self.words);
        match SharedFlags::from_arguments(&arguments) {
            Err(why) => Fact::unknown(why),
            Ok(flags) if arguments.runs(program) => Fact::Known(flags),
            Ok(_) => Fact::unknown("the command runs a program other than kwbase, which may add flags"),
        }
    }

    /// Parses the `ExecStart` of a unit, as its file or `systemctl show` has it. `environment` is the unit's,
    /// or the reason why it is unknown.
    pub(crate) fn of_unit(exec_start: &str, environment: Result<Environment, String>) -> Self {
        let words = split(exec_start.split_once("argv[]=").map_or(exec_start, |(_, argv)| argv));
        match environment {
            Ok(environment) => Self::new(environment.expand(words)),
            Err(why) => Self { words, doubt: Some(why), directory: None },
        }
    }

    /// Parses the `.Path`, `.Args` and `.Config.Env` of a container, which are JSON values separated by
    /// spaces.
    pub(crate) fn of_container(json: &str) -> Self {
        let strings = |value: Value| match value {
            Value::String(word) => vec![word],
            list => serde_json::from_value(list).unwrap_or_default(),
        };
        let mut values =
            serde_json::Deserializer::from_str(json).into_iter().map_while(Result::ok).map(strings);
        // The first two values, the path and the arguments, form the command.
        let words: Vec<String> = values.by_ref().take(2).flatten().collect();
        if !is_in_shell(&words) {
            return Self::new(words);
        }

        // The shell splits its script into words, and expands the container's variables.
        let words = words.iter().flat_map(|word| split(word)).collect();
        let Some(assignments) = values.next() else { return Self::new(words) };
        let mut environment = Environment::default();
        environment.assign(assignments);
        Self::new(environment.expand(words))
    }

    /// Returns the start command of a node whose unit runs the Compose `file`. With `is_inside`, paths and
    /// ports are as the container sees them. Otherwise they are translated: with the volume `/data:/store`,
    /// `--store=/store` becomes `--store=/data`.
    fn of_compose(file: &Compose, facts: &Facts<'_>, is_inside: bool) -> Self {
        let environment = unit_environment(facts);
        let other_file =
            facts.one("compose-other").map(|path| format!("docker-compose also reads {}", text(path)));
        // A doubt is a reason why the real command may differ from the one that is derived here.
        let doubt =
            file.check_start_is_known().err().or(other_file).or_else(|| environment.as_ref().err().cloned());

        let words = file.command(&environment.unwrap_or_default(), facts.one("compose-environment"));
        let words = if is_inside { words } else { file.mapping().command(&words) };
        Self { words, doubt, directory: None }
    }

    /// Returns the kwbase command that the host's unit runs, directly or through a Compose file. `is_inside`
    /// is `true` if the host has an `exec_prefix`, such as `docker exec`. A container's paths then stay as
    /// they are, instead of being translated to the machine's.
    pub(super) fn read_unit(facts: &Facts<'_>, is_inside: bool) -> Self {
        let mut launch = match compose_file(facts) {
            Some(file) => Self::of_compose(&file, facts, is_inside),
            None => {
                let launch =
                    Self::of_unit(facts.unit("ExecStart").unwrap_or_default(), unit_environment(facts));
                Self { directory: working_directory(facts, &launch.words), ..launch }
            }
        };
        if facts.unit("NeedDaemonReload") == Some("yes") {
            launch.doubt = Some("its unit was changed on disk; run systemctl daemon-reload".to_owned());
        }
        launch
    }
}

/// Returns the directory in which a unit starts kwbase. Returns `None` if the unit starts another program,
/// such as a shell, which may change the directory.
fn working_directory(facts: &Facts<'_>, command: &[String]) -> Option<String> {
    if !file_name(command.first()?).starts_with("kwbase") {
        return None;
    }

    // `systemctl show` marks a directory that may be missing with `!`.
    match facts.unit("WorkingDirectory")?.trim_start_matches('!') {
        // This is systemd's default.
        "" => Some("/".to_owned()),
        path => path.starts_with('/').then(|| text(path)),
    }
}

/// Returns the host's Docker Compose file, if its unit starts the node with that file, as in a container
/// installation by KWDB's installer.
fn compose_file(facts: &Facts<'_>) -> Option<Compose> {
    // `systemctl show` prints `ExecStart={ path=… ; argv[]=COMMAND ; … }`.
    let (_, start) = facts.unit("ExecStart")?.split_once("argv[]=")?;
    let starts_node = ComposeCommand::starts_node(start.split(" ; ").next()?, facts.unit("WorkingDirectory"));
    if !starts_node {
        return None;
    }
    facts.one("compose").filter(|text| !text.is_empty()).map(Compose::parse)
}

/// Returns the addresses of the nodes that the unit's stop commands shut down or drain.
fn stop_targets(facts: &Facts<'_>) -> Vec<Address> {
    let commands = facts.all("unit").iter().filter(|line| line.starts_with("ExecStop"));
    let arguments = commands.map(|line| Launch::of_unit(line, unit_environment(facts)).words);
    arguments.filter_map(|words| stop_target(&words)).collect()
}

fn stop_target(words: &[String]) -> Option<Address> {
    let kwbase = words.iter().position(|word| file_name(word).starts_with("kwbase"))?;
    let command = words.get(kwbase..)?;
    if !command.iter().any(|word| word == "quit" || word == "drain") {
        return None;
    }

    let arguments = Arguments::parse(command);
    let of_url =
        arguments.get("url").and_then(|url| url.split('/').nth(2)?.split('?').next()?.rsplit('@').next());
    let address = Address::new(text(arguments.get("host").or(of_url).unwrap_or("localhost")));
    let (host, _) = with_port(&address);
    let port = arguments.get("port").and_then(|port| port.parse().ok()).or(address.port());
    Some(join_address(&host, port.unwrap_or(PORT)))
}

/// Returns the SHA-256 of each setting that `--install` would copy from this host, by names such as `--cache`
/// or `LimitNOFILE`. A check compares them to find members that are set up differently from the model.
fn setting_digests(facts: &Facts<'_>, command: &Launch, file: Option<&Compose>) -> BTreeMap<String, String> {
    // Each host has its own values for these.
    const PER_HOST_FLAGS: [&str; 8] = [
        "advertise-addr",
        "advertise-sql-addr",
        "store",
        "ts-store",
        "certs-dir",
        "locality",
        "attrs",
        "join",
    ];
    let mut all = BTreeMap::new();
    let mut add = |name: &str, value: &str| {
        all.insert(text(name), sha256_hex(value));
    };

    for (name, value) in Arguments::parse(&command.words).flags {
        if !PER_HOST_FLAGS.contains(&name.as_str()) && !LISTENERS.contains(&name.as_str()) {
            add(&format!("--{name}"), &value);
        }
    }

    for (name, sum) in facts.all("drop-in").iter().filter_map(|line| line.split_once(' ')) {
        add(&format!("the drop-in {name}"), sum);
    }
    for property in ["CPUQuotaPerSecUSec", "MemoryMax", "LimitNOFILE", "LimitMEMLOCK"] {
        // systemd shows the directive `CPUQuota` as `CPUQuotaPerSecUSec`.
        add(property.trim_end_matches("PerSecUSec"), facts.unit(property).unwrap_or_default());
    }

    if let Some(file) = file {
        for (key, value) in &file.settings() {
            add(key, value);
        }
        // `compose-other` names a further file that docker-compose reads.
        if file.check_may_be_copied().is_err() || facts.one("compose-other").is_some() {
            add("compose settings that are not copied", "");
        }
    }
    all
}

/// Collects the conditions under which a node would start on the inspected host, such as its memory, the
/// limits of its systemd unit, and whether a logout kills processes. `command` is the unit's start command.
pub(super) fn setup(facts: &Facts<'_>, command: &Launch) -> Setup {
    let file = compose_file(facts);
    let limit = |property| {
        let value = facts.unit(property)?;
        // systemd shows no limit as `infinity` or as the largest number. Both become `None`.
        let hard = value.parse().ok().filter(|number| *number != u64::MAX);
        Some(Limit { soft: hard, hard })
    };
    let before_start = facts.all("unit").iter().filter_map(|line| line.strip_prefix("ExecStartPre="));
    let map_count_commands: Vec<&str> =
        before_start.filter(|command| command.contains("vm.max_map_count=")).collect();
    let words_of = |keys: &[&str]| {
        keys.iter().filter_map(|key| facts.unit(key)).flat_map(str::split_whitespace).map(text).collect()
    };

    Setup {
        name: facts.one("name").map(text).filter(|name| !name.is_empty()),
        memory: facts.one("memory").and_then(|kibibytes| kibibytes.parse::<u64>().ok()?.checked_mul(1024)),
        logout: Logout::parse(facts.one("logout").unwrap_or_default()),
        needs_reload: facts.unit("NeedDaemonReload") == Some("yes"),
        open_files: limit("LimitNOFILE"),
        locked_memory: limit("LimitMEMLOCK"),
        sets_map_count: !map_count_commands.is_empty(),
        // If KWDB's installer finds no sysctl, it writes `sudo -w …` in place of `sudo sysctl -w …`.
        lacks_sysctl: map_count_commands.iter().any(|command| command.contains("sudo -w ")),
        started_by: words_of(&["WantedBy", "RequiredBy", "BoundBy", "TriggeredBy"]),
        stopped_with: words_of(&["RequiredBy", "BoundBy", "ConsistsOf"]),
        state_directories: words_of(&["StateDirectory"]),
        has_restart_policy: facts.one("container-restarts").is_some(),
        join_files: facts.all("join-file").iter().map(|file| text(file)).collect(),
        mapping: file.as_ref().map(Compose::mapping),
        settings: setting_digests(facts, command, file.as_ref()),
        stop_targets: stop_targets(facts),
        is_unstarted: facts.one("unstarted").is_some(),
        ..Setup::default()
    }
}

/// Returns the assignments that systemd makes itself, and that `systemctl show` does not list. A variable
/// whose value is unknown stands for itself, and so stays unexpanded.
fn variables_set_by_systemd(facts: &Facts<'_>) -> Vec<String> {
    const DIRECTORIES: [(&str, &str, &str); 5] = [
        ("STATE_DIRECTORY", "StateDirectory", "/var/lib"),
        ("RUNTIME_DIRECTORY", "RuntimeDirectory", "/run"),
        ("CACHE_DIRECTORY", "CacheDirectory", "/var/cache"),
        ("LOGS_DIRECTORY", "LogsDirectory", "/var/log"),
        ("CONFIGURATION_DIRECTORY", "ConfigurationDirectory", "/etc"),
    ];
    const UNKNOWN: [&str; 6] = ["USER", "LOGNAME", "HOME", "SHELL", "CREDENTIALS_DIRECTORY", "INVOCATION_ID"];

    let mut assignments = Vec::from(UNKNOWN.map(|name| format!("{name}=${{{name}}}")));
    for (variable, property, parent) in DIRECTORIES {
        let names = facts.unit(property).unwrap_or_default().split_whitespace();
        let paths = Vec::from_iter(names.map(|name| format!("{parent}/{name}")));
        if !paths.is_empty() {
            assignments.push(format!("{variable}={}", paths.join(":")));
        }
    }

    let account = Vec::from_iter(facts.one("unit-account").unwrap_or_default().split(':'));
    if let [user, home, shell] = account[..] {
        let values = [("USER", user), ("LOGNAME", user), ("HOME", home), ("SHELL", shell)];
        assignments.extend(values.map(|(name, value)| format!("{name}={value}")));
    }
    assignments
}

/// Merges the sources of a unit's variables in the order of systemd.exec(5).
fn unit_environment(facts: &Facts<'_>) -> Result<Environment, String> {
    if let Some(path) = facts.one("environment-denied") {
        return Err(format!(
            "its environment file {} cannot be read; set sudo = true for the host",
            text(path)
        ));
    }

    // systemd's own variables come first. It prints them as `NAME=$'a b'`, and without the `$` they can be
    // read like an environment file.
    let manager = facts.one("manager-environment").unwrap_or_default().replace("=$'", "='");
    let mut environment = Environment::default();
    environment.assign(variables_set_by_systemd(facts));
    environment.read_file(&manager);
    environment.assign(split(facts.unit("Environment").unwrap_or_default()));
    for file in facts.all("environment-file") {
        environment.read_file(file);
    }
    for name in split(facts.unit("UnsetEnvironment").unwrap_or_default()) {
        environment.unset(&name);
    }
    Ok(environment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_command_names_its_node_in_any_spelling() {
        for (command, target) in [
            ("/bin/kwbase quit --insecure --host=10.0.0.1:26258", Some("10.0.0.1:26258")),
            ("/usr/bin/sudo -u kw /bin/kwbase node drain --host db1", Some("db1:26257")),
            ("/bin/kwbase quit --url=postgresql://root:secret@db1:26259?sslmode=require", Some("db1:26259")),
            ("/bin/kwbase quit --certs-dir=/etc/certs", Some("localhost:26257")),
            ("/bin/kill $MAINPID", None),
        ] {
            let line = format!("ExecStop={{ path=/x ; argv[]={command} ; ignore_errors=no }}");
            let words = Launch::of_unit(&line, Ok(Environment::default())).words;
            assert_eq!(stop_target(&words), target.map(Address::new), "{command}");
        }
    }
}
