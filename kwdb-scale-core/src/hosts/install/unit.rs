//! Adapts the unit of a member, its drop-ins and its environment files to a new host.
//!
//! The files are edited as text. The command that results is then expanded again and compared with what was intended, so a spelling that
//! the editor does not know causes a refusal and never a wrong node.

use std::net::IpAddr;

use super::flags::{self, Flags, is_comment};
use super::model::{Service, Text};
use crate::hosts::command::{KwbaseHost, PORT, PROGRAM, Security};
use crate::start_command::{Arguments, Environment, split};
use crate::topology::{Address, is_any, join_address, with_port};

/// Flags that need keys which are not copied, or that name the model in a way that is not adapted.
const REFUSED_FLAGS: [&str; 9] = [
    "store-encryption",
    "tlcp",
    "host",
    "port",
    "advertise-host",
    "advertise-port",
    "http-host",
    "http-port",
    "locality-advertise-addr",
];

/// Directives that give the node's user more rights, or that refer to files which are not copied.
const REFUSED_DIRECTIVES: [&str; 8] = [
    "AmbientCapabilities",
    "SupplementaryGroups",
    "DynamicUser",
    "RootDirectory",
    "RootImage",
    "LoadCredential",
    "LoadCredentialEncrypted",
    "SetCredentialEncrypted",
];

/// A directive or another line of a unit, with its continuation lines.
struct Line {
    number: usize,
    text: String,
}

impl Line {
    fn all(text: &str) -> Vec<Self> {
        let (mut lines, mut continues) = (Vec::<Self>::new(), false);
        for (index, text) in text.split_inclusive('\n').enumerate() {
            match lines.last_mut().filter(|_| continues) {
                Some(line) => line.text.push_str(text),
                None => lines.push(Self { number: index + 1, text: text.to_owned() }),
            }
            if !is_comment(text) {
                continues = text.trim_end().ends_with('\\');
            }
        }
        lines
    }

    fn directive(&self) -> Option<(&str, &str)> {
        let (key, value) = self.text.split_once('=').filter(|_| !is_comment(&self.text))?;
        Some((key.trim(), value.trim()))
    }

    fn value(&self, wanted: &str) -> Option<&str> {
        self.directive().filter(|(key, _)| *key == wanted).map(|(_, value)| value)
    }
}

impl Service {
    /// Returns every value of a directive in order, with its file and line.
    fn values(&self, key: &str) -> Vec<(String, String)> {
        let of = |unit: &Text| {
            let found =
                |line: Line| Some((line.value(key)?.to_owned(), format!("{}:{}", unit.path, line.number)));
            Vec::from_iter(Line::all(&unit.text).into_iter().filter_map(found))
        };
        self.units.iter().flat_map(of).collect()
    }

    /// Returns the words of the start command, with its variables expanded.
    fn command(&self) -> Vec<String> {
        let mut environment = Environment::default();
        self.values("Environment")
            .iter()
            .for_each(|(value, _)| environment.assign(split(&value.replace("%%", "%"))));
        self.environments.iter().for_each(|file| environment.read_file(&file.text));
        let (start, _) = self.values("ExecStart").pop().unwrap_or_default();
        environment.expand(split(&start.replace("%%", "%")))
    }

    pub(super) fn arguments(&self) -> Arguments {
        Arguments::parse(&self.command())
    }

    pub(super) fn working_directory(&self) -> Option<String> {
        let (path, _) = self.values("WorkingDirectory").pop()?;
        Some(path.trim_start_matches('-').to_owned()).filter(|path| path.starts_with('/'))
    }

    /// Returns the files to which systemd writes the node's output. It does not create their directories.
    pub(super) fn output_files(&self) -> Vec<String> {
        let values = ["StandardOutput", "StandardError"].into_iter().filter_map(|key| self.values(key).pop());
        values
            .filter_map(|(value, _)| {
                Some(value.split_once(':')?.1.to_owned()).filter(|path| path.starts_with('/'))
            })
            .collect()
    }

    /// Returns the path of kwbase. Fails unless the unit runs it directly.
    pub(super) fn program(&self) -> Result<String, String> {
        let (start, place) = self.values("ExecStart").pop().ok_or("its unit has no ExecStart")?;
        let words = split(&start);
        let program = words.first().map(|word| word.trim_start_matches('-')).unwrap_or_default();
        if program.starts_with('/') && Arguments::parse(&[program]).runs(PROGRAM) {
            return Ok(program.to_owned());
        }
        Err(format!(
            "{place} runs {program} instead of kwbase; a node in a container or behind a script is not copied"
        ))
    }

    /// Returns the file and the line that contain `text`.
    fn place_of(&self, text: &str) -> String {
        let place = self.units.iter().chain(&self.environments).find_map(|file| {
            let index = file.text.lines().position(|line| !is_comment(line) && line.contains(text))?;
            Some(format!("{}:{}", file.path, index + 1))
        });
        place.unwrap_or_else(|| "its start command".to_owned())
    }
}

/// The service of a new host.
pub(super) struct Adapted {
    pub(super) service: Service,
    /// The value to which the model's unit sets `vm.max_map_count`.
    pub(super) max_map_count: Option<u64>,
}

/// Returns the service for `host`, or the line that prevents that.
pub(super) fn adapt(model: &Service, host: &KwbaseHost, join: &[Address]) -> Result<Adapted, String> {
    let arguments = model.arguments();
    if let Some(name) =
        REFUSED_FLAGS.into_iter().find(|name| arguments.get(name).is_some_and(|value| value != "false"))
    {
        return Err(format!(
            "{} has --{name}, which cannot be adapted to another host",
            model.place_of(&format!("--{name}"))
        ));
    }
    if arguments.has_variables {
        return Err("its start command has a variable that cannot be expanded".to_owned());
    }
    let own = own_flags(&arguments, host, join)?;
    let rename = |text: &str| match (arguments.address(), host.rpc_address()) {
        (Some(old), Some(new)) if !is_local(&old) => flags::replace_host(text, old.host(), new.host()),
        _ => text.to_owned(),
    };
    // A unit takes `%` for the start of a specifier.
    let escaped: Flags = own
        .iter()
        .map(|(name, values)| (*name, values.iter().map(|value| value.replace('%', "%%")).collect()))
        .collect();
    let (mut service, mut max_map_count) = (model.clone(), None);
    for file in &mut service.environments {
        file.text = flags::replace(&rename(&file.text), &own, &[]);
    }
    for unit in &mut service.units {
        let mut text = String::new();
        for line in Line::all(&rename(&unit.text)) {
            let place = format!("{}:{}", unit.path, line.number);
            match line.directive() {
                Some(("ExecStart", _)) => {
                    text += &flags::replace(&line.text, &escaped, &[("-s", "store"), ("-j", "join")])
                }
                Some(("Environment", _)) => text += &flags::replace(&line.text, &escaped, &[]),
                Some(("ExecStartPre", command)) if map_count(command).is_some() => {
                    max_map_count = map_count(command)
                }
                Some((key, command))
                    if key.starts_with("Exec") && !command.is_empty() && !is_kill(command) =>
                {
                    return Err(format!(
                        "{place} has a command that is not known to be safe: {key}={command}"
                    ));
                }
                Some((key, value))
                    if REFUSED_DIRECTIVES.contains(&key) && !["", "no", "false"].contains(&value) =>
                {
                    return Err(format!("{place} has {key}, which is not copied to another host"));
                }
                _ => text += &line.text,
            }
        }
        unit.text = text;
    }
    let present = service.arguments();
    let missing = escaped.iter().filter(|(name, values)| !values.is_empty() && present.get(name).is_none());
    append(
        &mut service,
        &missing.map(|(name, values)| format!(" {}", flags::words(name, values))).collect::<String>(),
    );

    let result = service.arguments();
    let others = |arguments: &Arguments| {
        Vec::from_iter(
            arguments
                .flags
                .iter()
                .filter(|(name, _)| own.iter().all(|(own, _)| own != name))
                .map(|(name, value)| (name.clone(), rename(value))),
        )
    };
    let wrong = own.iter().find(|(name, values)| result.all(name).ne(values)).map(|(name, _)| *name);
    if wrong.is_some() || others(&result) != others(&arguments) || service.command().contains(&String::new())
    {
        let flag = format!("--{}", wrong.unwrap_or("store"));
        return Err(format!(
            "{} spells a flag in a way that cannot be adapted; write it as {flag}=VALUE, without quotes",
            model.place_of(&flag)
        ));
    }
    Ok(Adapted { service, max_map_count })
}

/// Appends text to the `ExecStart` that is in effect.
fn append(service: &mut Service, words: &str) {
    for unit in service.units.iter_mut().rev() {
        let mut lines = Line::all(&unit.text);
        if let Some(start) = lines.iter_mut().rfind(|line| line.value("ExecStart").is_some()) {
            start.text.insert_str(start.text.trim_end().len(), words);
            unit.text = lines.into_iter().map(|line| line.text).collect();
            return;
        }
    }
}

/// Returns `true` if an address means the same on every machine.
pub(super) fn is_local(address: &Address) -> bool {
    let (host, _) = with_port(address);
    is_any(&host) || host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the flags that differ from host to host. The configuration decides, and the model fills in addresses that it leaves out.
fn own_flags(model: &Arguments, host: &KwbaseHost, join: &[Address]) -> Result<Flags, String> {
    let rpc = host.rpc_address().ok_or("the new host has no advertise_addr")?;
    let like_model = |name: &str, port: Option<u16>| {
        let theirs = Address::new(model.get(name)?);
        let name = if is_local(&theirs) { with_port(&theirs).0 } else { with_port(&rpc).0 };
        Some(
            port.or(theirs.port())
                .map_or_else(|| Address::new(name.clone()), |port| join_address(&name, port)),
        )
    };
    let one = |address: Option<Address>| Vec::from_iter(address.map(|address| address.to_string()));
    let port = rpc.port().unwrap_or(PORT);
    let listen = host.listen_addr.clone().or_else(|| like_model("listen-addr", Some(port)));
    let mut flags: Flags = vec![
        ("listen-addr", one(listen.or_else(|| (port != PORT).then(|| join_address("", port))))),
        ("advertise-addr", one(Some(rpc.clone()))),
        ("sql-addr", one(host.sql_addr.clone())),
        ("advertise-sql-addr", one(host.advertise_sql_addr.clone())),
        ("http-addr", one(host.http_addr.clone().or_else(|| like_model("http-addr", None)))),
        ("brpc-addr", one(host.brpc_addr.clone().or_else(|| like_model("brpc-addr", None)))),
        ("store", host.stores.iter().map(|store| store.value()).collect()),
        ("ts-store", host.ts_store.clone()),
        (
            "locality",
            Vec::from_iter(
                host.locality.as_ref().map(ToString::to_string).filter(|locality| !locality.is_empty()),
            ),
        ),
        ("join", vec![Vec::from_iter(join.iter().map(Address::as_str)).join(",")]),
    ];
    flags.extend((!host.attrs.is_empty()).then(|| ("attrs", vec![host.attrs.join(":")])));
    if let Security::Certs { certs_dir } = &host.security {
        flags.push(("certs-dir", vec![certs_dir.clone()]));
    }
    let is_plain = |c: char| c.is_alphanumeric() || "._-:/,=@+%[]".contains(c);
    match flags.iter().flat_map(|(_, values)| values).find(|value| !value.chars().all(is_plain)) {
        Some(value) => Err(format!(
            "'{value}' of host {} would need quotes in a unit; use letters, digits and . _ - only",
            host.name
        )),
        None => Ok(flags),
    }
}

/// Returns the program's file name and the arguments of a command.
fn program_and_arguments(command: &str) -> Vec<&str> {
    let mut words: Vec<&str> = command.split_whitespace().collect();
    if let Some(program) = words.first_mut() {
        *program = program.rsplit('/').next().unwrap_or_default();
    }
    words
}

/// Returns the value of `[sudo] sysctl -w vm.max_map_count=N`. On Debian the installer leaves `sysctl` out.
fn map_count(command: &str) -> Option<u64> {
    let words = program_and_arguments(command);
    let (last, before) = words.split_last()?;
    let is_known =
        |word: &&str| ["sudo", "-n", "-w", "-q"].contains(word) || word.rsplit('/').next() == Some("sysctl");
    last.strip_prefix("vm.max_map_count=")?.parse().ok().filter(|_| before.iter().all(is_known))
}

/// Returns `true` for a signal to the node. The prefixes `+` and `!` would send it as root.
fn is_kill(command: &str) -> bool {
    let words = program_and_arguments(command);
    !command.contains(['+', '!', ';'])
        && words.first() == Some(&"kill")
        && matches!(words.last(), Some(&("$MAINPID" | "${MAINPID}")))
}
