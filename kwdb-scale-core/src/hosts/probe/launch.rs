//! The command that a unit or container runs, with its variables expanded.

use serde_json::Value;

use super::told::Facts;
use crate::fact::Fact;
use crate::host_facts::{Limit, Setup, text};
use crate::logout::Logout;
use crate::start_command::{Arguments, Environment, SharedFlags, is_in_shell, split};

/// Defines the shell function `environment`.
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
}

impl Launch {
    pub(crate) fn new(words: Vec<String>) -> Self {
        Self { words, doubt: None }
    }

    /// Returns the shared flags of the node. `program` is the configured path of kwbase.
    pub(crate) fn shared_flags(&self, program: &str) -> Fact<SharedFlags> {
        let arguments = Arguments::parse(&self.words);
        match (&self.doubt, SharedFlags::of(&arguments)) {
            (Some(why), _) => Fact::Unknown(why.clone()),
            _ if self.words.is_empty() => {
                Fact::unknown("the host did not report the command of its unit or container")
            }
            (None, Err(why)) => Fact::unknown(why),
            _ if !arguments.runs(program) => {
                Fact::unknown("the command runs a program other than kwbase, which may add flags")
            }
            (None, Ok(flags)) => Fact::Known(flags),
        }
    }

    /// Parses the `ExecStart` of a unit, as its file or `systemctl show` has it. `environment` is the unit's, or the reason why it is unknown.
    pub(crate) fn of_unit(exec_start: &str, environment: Result<Environment, String>) -> Self {
        let words = split(exec_start.split_once("argv[]=").map_or(exec_start, |(_, argv)| argv));
        match environment {
            Ok(environment) => Self::new(environment.expand(words)),
            Err(why) => Self { words, doubt: Some(why) },
        }
    }

    /// Parses the `.Path`, `.Args` and `.Config.Env` of a container, which are JSON values separated by spaces.
    pub(crate) fn of_container(json: &str) -> Self {
        let strings = |value: Value| match value {
            Value::String(word) => vec![word],
            list => serde_json::from_value(list).unwrap_or_default(),
        };
        let mut values =
            serde_json::Deserializer::from_str(json).into_iter().map_while(Result::ok).map(strings);
        let words: Vec<String> = values.by_ref().take(2).flatten().collect();
        if !is_in_shell(&words) {
            return Self::new(words);
        }
        let words = words.iter().flat_map(|word| split(word)).collect();
        let Some(assignments) = values.next() else { return Self::new(words) };
        let mut environment = Environment::default();
        environment.assign(assignments);
        Self::new(environment.expand(words))
    }

    /// Reads the command of the unit from the probe's answer.
    pub(super) fn read_unit(facts: &Facts<'_>) -> Self {
        let mut launch = Self::of_unit(facts.unit("ExecStart").unwrap_or_default(), environment(facts));
        if facts.unit("NeedDaemonReload") == Some("yes") {
            launch.doubt = Some("its unit was changed on disk; run systemctl daemon-reload".to_owned());
        }
        launch
    }
}

/// Reads what the probe reported about the unit and the login.
pub(super) fn setup(facts: &Facts<'_>) -> Setup {
    let limit = |property| {
        let value = facts.unit(property)?;
        let hard = value.parse().ok().filter(|number| *number != u64::MAX);
        Some(Limit { soft: hard, hard })
    };
    let before_start = facts.all("unit").iter().filter_map(|line| line.strip_prefix("ExecStartPre="));
    let map_count: Vec<&str> = before_start.filter(|command| command.contains("vm.max_map_count=")).collect();
    Setup {
        name: facts.one("name").map(text).filter(|name| !name.is_empty()),
        logout: Logout::parse(facts.one("logout").unwrap_or_default()),
        needs_reload: facts.unit("NeedDaemonReload") == Some("yes"),
        open_files: limit("LimitNOFILE"),
        locked_memory: limit("LimitMEMLOCK"),
        sets_map_count: !map_count.is_empty(),
        lacks_sysctl: map_count.iter().any(|command| command.contains("sudo -w ")),
        join_files: facts.all("join-file").iter().map(|file| text(file)).collect(),
        ..Setup::default()
    }
}

/// Merges the sources of a unit's variables in the order of systemd.exec(5).
fn environment(facts: &Facts<'_>) -> Result<Environment, String> {
    if let Some(path) = facts.one("environment-denied") {
        return Err(format!(
            "its environment file {} cannot be read; set sudo = true for the host",
            text(path)
        ));
    }
    // The manager quotes values as `NAME=$'a b'`.
    let manager = facts.one("manager-environment").unwrap_or_default().replace("=$'", "='");
    let mut environment = Environment::of_file(&manager);
    environment.assign(split(facts.unit("Environment").unwrap_or_default()));
    facts.all("environment-file").iter().for_each(|file| environment.read_file(file));
    split(facts.unit("UnsetEnvironment").unwrap_or_default()).iter().for_each(|name| environment.unset(name));
    Ok(environment)
}
