//! Adapts the unit of a member, its drop-ins and its environment files to a new host.
//!
//! The files are edited as text. The command that results is then expanded again and compared with what was
//! intended, so a spelling that the editor does not know causes a refusal and never a wrong node.

use std::collections::{BTreeMap, BTreeSet};

use super::container;
use super::flags::{self, Flags};
use super::model::Service;
use super::own_flags::{options, own_flags, refused_flag};
use super::rename::Renaming;
use super::service::Line;
use crate::hosts::command::{KwbaseHost, quote};
use crate::start_command::compose::{Compose, ComposeCommand};
use crate::start_command::{Arguments, SharedFlags, file_name};
use crate::topology::Address;

/// The kernel's default for `vm.max_map_count`.
const DEFAULT_MAP_COUNT: u64 = 65_530;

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

/// The paths of the programs that a unit may run on the new host, by name. Only root can change them.
pub(super) type Tools = BTreeMap<String, String>;

pub(super) struct Adapted {
    pub(super) service: Service,
    /// The value to which its unit sets `vm.max_map_count`.
    pub(super) max_map_count: Option<u64>,
    /// The programs that it needs, and that are not among the [`Tools`].
    pub(super) missing: BTreeSet<&'static str>,
    /// Its start command for display.
    pub(super) command: String,
    /// See [`Installation::unclear_lines`](crate::host_facts::installation::Installation::unclear_lines).
    pub(super) unclear: Vec<String>,
}

/// Returns the model's service, adapted to `host`. The error says what in it cannot be adapted.
pub(super) fn adapt(
    model: &Service,
    host: &KwbaseHost,
    join: &[Address],
    tools: &Tools,
) -> Result<Adapted, String> {
    let arguments = model.arguments();
    if let Some(name) = refused_flag(&arguments) {
        let place = model.place_of(&format!("--{name}"));
        return Err(format!("{place} has --{name}, which cannot be adapted to another host"));
    }
    if arguments.has_variables {
        return Err("its start command has a variable that cannot be expanded".to_owned());
    }

    let mut service = model.clone();
    let mut host_flags = own_flags(&model.arguments_on_machine(), host, join)?;
    if let Some(file) = &mut service.compose_file {
        host_flags = container::adapt(&mut file.text, &arguments, host_flags)?;
    }

    let renaming = Renaming::new(&arguments, &model.arguments_on_machine(), host, join);
    let mut unclear = Vec::new();
    let files =
        service.units.iter_mut().chain(&mut service.environments).chain(&mut service.container_environment);
    for file in files {
        file.text = renaming.apply_to_file(file, &mut unclear);
    }
    unclear.dedup();

    // The paths in a container are the same on every host.
    let runs_container = service.compose_file.is_some();
    let rename =
        |text: &str| if runs_container { renaming.replace_address(text) } else { renaming.apply(text) };
    edit_compose_command(&mut service, rename)?;
    set_flags(&mut service, &host_flags)?;
    verify_flags(model, &service, &host_flags, &rename)?;

    if let Ok(of_copy) = SharedFlags::from_arguments(&service.arguments())
        && let Ok(of_model) = SharedFlags::from_arguments(&arguments)
        && (of_copy.max_offset != of_model.max_offset || of_copy.has_other_name(&of_model))
    {
        return Err(format!(
            "it has another --max-offset or --cluster-name than host {} is configured with",
            host.name
        ));
    }

    let command = redacted_command(&service, &host_flags, &options(host));
    let mut adapted = Adapted { service, max_map_count: None, missing: BTreeSet::new(), command, unclear };
    adapted.adapt_directives(tools)?;
    Ok(adapted)
}

/// Gives a copy of the model's service the new host's flags. A flag such as `--store` is replaced wherever
/// the model has it: in the unit, an environment file or the Compose file. One that the model lacks is
/// appended to the start command.
fn set_flags(service: &mut Service, own: &Flags) -> Result<(), String> {
    const SHORT: &[(&str, &str)] = &[("-s", "store"), ("-j", "join")];
    // A unit must spell `%` as `%%`, as in `--cache=25%%`.
    let mut escaped = own.clone();
    for (_, values) in &mut escaped {
        for value in values {
            *value = value.replace('%', "%%");
        }
    }

    for file in service.environments.iter_mut().chain(&mut service.container_environment) {
        file.text = flags::replace(&file.text, own, &[]);
    }
    for unit in &mut service.units {
        let edit = |line: Line| match line.directive() {
            Some(("ExecStart", _)) => flags::replace(&line.text, &escaped, SHORT),
            Some(("Environment", _)) => flags::replace(&line.text, &escaped, &[]),
            _ => line.text,
        };
        unit.text = Line::parse_all(&unit.text).into_iter().map(edit).collect();
    }
    edit_compose_command(service, |start| flags::replace(start, own, SHORT))?;

    let present = service.arguments();
    let spell_missing = |all: &Flags| -> String {
        let missing = all.iter().filter(|(name, values)| !values.is_empty() && present.get(name).is_none());
        missing.map(|(name, values)| format!(" {}", flags::spell(name, values))).collect()
    };
    if service.compose_file.is_some() {
        edit_compose_command(service, |start| format!("{start}{}", spell_missing(own)))?;
    } else {
        edit_exec_start(service, |start| {
            let end_of_command = start.trim_end().len();
            start.insert_str(end_of_command, &spell_missing(&escaped));
        });
    }
    Ok(())
}

/// Checks that the text edits of the start command have worked. They miss, for example, `-s /data` in an
/// environment file.
///
/// `copy` must have the new host's flags, which `own` lists. Its other flags must equal those of `model` once
/// `rename` has replaced the model's address and directories, and no argument may be empty.
fn verify_flags(
    model: &Service,
    copy: &Service,
    own: &Flags,
    rename: &dyn Fn(&str) -> String,
) -> Result<(), String> {
    let copied = copy.arguments();
    let other_flags = |arguments: &Arguments| {
        let others = arguments.flags.iter().filter(|(name, _)| own.iter().all(|(own, _)| own != name));
        Vec::from_iter(others.map(|(name, value)| (name.clone(), rename(value))))
    };

    let unapplied_flag =
        own.iter().find(|(name, values)| copied.all(name).ne(values)).map(|(name, _)| name.as_str());
    let keeps_other_flags = || other_flags(&copied) == other_flags(&model.arguments());
    let has_empty_argument = || copy.command().contains(&String::new());
    if unapplied_flag.is_none() && keeps_other_flags() && !has_empty_argument() {
        return Ok(());
    }

    // If no single flag is to blame, the message uses `--store` as its example.
    let flag = format!("--{}", unapplied_flag.unwrap_or("store"));
    Err(format!(
        "{} spells a flag in a way that cannot be adapted; write it as {flag}=VALUE, without quotes",
        model.place_of(&flag)
    ))
}

/// Returns the start command for display, without `--join`. A value is redacted if it may be secret, or if it
/// comes only from a variable.
///
/// `own` and `options` are the flags that come from the new host's configuration.
fn redacted_command(service: &Service, own: &Flags, options: &Arguments) -> String {
    let command = service.command();
    let written = Arguments::parse(&service.written_command());
    let arguments = Arguments::parse(&command);

    let mut words = Vec::new();
    // A leading `-` only tells systemd to ignore a failure.
    words.extend(command.first().map(|program| program.trim_start_matches('-').to_owned()));
    words.extend(arguments.mode.as_ref().map(ToString::to_string));

    for (name, value) in arguments.flags.iter().filter(|(name, _)| name != "join") {
        let is_switch = value == "true";
        let is_configured = own.iter().any(|(own_name, _)| own_name == name) || options.get(name).is_some();
        // The command may have a variable such as `$ARGS` instead.
        let is_literal = || written.all(name).any(|written_value| written_value == value);
        let may_show = is_switch || (!may_be_secret(name, value) && (is_configured || is_literal()));
        if may_show {
            words.push(quote::quote(&flags::spell(name, std::slice::from_ref(value))));
        } else {
            words.push(format!("--{name}=[redacted]"));
        }
    }
    words.join(" ")
}

fn may_be_secret(flag: &str, value: &str) -> bool {
    ["password", "secret", "token", "key"].iter().any(|word| flag.contains(word)) || value.contains("://")
}

impl Adapted {
    /// Rewrites the unit's calls of `sysctl` and Docker Compose to use their paths on the new host, which
    /// `tools` lists. Fails if any other line is not known to be safe to copy.
    fn adapt_directives(&mut self, tools: &Tools) -> Result<(), String> {
        let Self { service, max_map_count, missing, .. } = self;
        // Returns the path of a program on the new host, and notes it as missing if there is none.
        let mut require_tool = |name: &'static str| {
            if !tools.contains_key(name) {
                missing.insert(name);
            }
            tools.get(name).cloned().unwrap_or_default()
        };
        let runs_compose = service.compose_file.is_some();
        if runs_compose {
            require_tool("docker");
        }

        // In systemd, `-` ignores a failure, because a host that is itself a container may not change this
        // setting. `+` runs the command as root, because the node's user has no sudo.
        let prefix = if service.user == "root" { "-" } else { "-+" };
        let sysctl_line =
            |path: String, count: u64| format!("ExecStartPre={prefix}{path} -w vm.max_map_count={count}\n");
        for unit in &mut service.units {
            let mut text = String::new();
            for line in Line::parse_all(&unit.text) {
                let place = format!("{}:{}", unit.path, line.number);
                let (key, value) = line.directive().unwrap_or_default();

                if key == "ExecStartPre"
                    && let Some(count) = parse_max_map_count(value)
                {
                    *max_map_count = Some(count);
                    text += &sysctl_line(require_tool("sysctl"), count);
                } else if is_command(key, value)
                    && runs_compose
                    && let Some(command) = ComposeCommand::parse(value)
                {
                    let program = require_tool(compose_tool_name(command.program));
                    text += &line.text.replacen(command.program, &program, 1);
                } else {
                    check_directive_is_safe(key, value, &place)?;
                    text += &line.text;
                }
            }
            unit.text = text;
        }

        // The model's kernel may have a raised `vm.max_map_count` that its unit does not set, for example
        // from /etc/sysctl.d. The new unit then sets that value.
        if max_map_count.is_none()
            && let Some(count) = service.max_map_count
            && count > DEFAULT_MAP_COUNT
        {
            *max_map_count = Some(count);
            let line = sysctl_line(require_tool("sysctl"), count);
            edit_exec_start(service, |start| start.insert_str(0, &line));
        }
        Ok(())
    }
}

fn is_command(key: &str, value: &str) -> bool {
    key.starts_with("Exec") && !value.is_empty()
}

/// Returns the name under which [`Tools`] has the program of a [`ComposeCommand`].
fn compose_tool_name(program: &str) -> &'static str {
    if file_name(program) == "docker" { "docker compose" } else { "docker-compose" }
}

/// Fails unless the line `key=value` of a systemd unit may be copied to a new host. The only commands that
/// pass are `ExecStart` and a signal to the node, such as `ExecStop=/bin/kill $MAINPID`. `place` locates the
/// line in the error.
fn check_directive_is_safe(key: &str, value: &str, place: &str) -> Result<(), String> {
    if is_command(key, value) && key != "ExecStart" && !is_kill(value) {
        return Err(format!("{place} has a command in {key} that is not known to be safe"));
    }
    // For example, `DynamicUser=yes` is refused, but `DynamicUser=no` is harmless.
    if REFUSED_DIRECTIVES.contains(&key) && !["", "no", "false"].contains(&value) {
        return Err(format!("{place} has {key}, which is not copied to another host"));
    }
    Ok(())
}

/// Edits the last `ExecStart` line of the unit and its drop-in files, which is the one that systemd runs.
fn edit_exec_start(service: &mut Service, edit: impl FnOnce(&mut String)) {
    for unit in service.units.iter_mut().rev() {
        let mut lines = Line::parse_all(&unit.text);
        if let Some(start) = lines.iter_mut().rfind(|line| line.value("ExecStart").is_some()) {
            edit(&mut start.text);
            unit.text = lines.into_iter().map(|line| line.text).collect();
            return;
        }
    }
}

fn edit_compose_command(service: &mut Service, edit: impl Fn(&str) -> String) -> Result<(), String> {
    if let Some(file) = &mut service.compose_file {
        file.text = Compose::parse(&file.text).edit_command(edit)?;
    }
    Ok(())
}

fn program_and_arguments(command: &str) -> Vec<&str> {
    let mut words: Vec<&str> = command.split_whitespace().collect();
    if let Some(program) = words.first_mut() {
        *program = file_name(program);
    }
    words
}

/// Returns `N` if `command` is `[sudo] sysctl -w vm.max_map_count=N`. Also accepts `sudo -w …`, which KWDB's
/// installer writes if it finds no sysctl.
fn parse_max_map_count(command: &str) -> Option<u64> {
    let words = program_and_arguments(command);
    let (last, before) = words.split_last()?;
    let is_known = |word: &&str| ["sudo", "-n", "-w", "-q"].contains(word) || file_name(word) == "sysctl";
    if !before.iter().all(is_known) {
        return None;
    }

    last.strip_prefix("vm.max_map_count=")?.parse().ok()
}

/// Returns `true` for a signal to the node. The prefixes `+` and `!` would send it as root.
fn is_kill(command: &str) -> bool {
    let words = program_and_arguments(command);
    !command.contains(['+', '!', ';'])
        && words.first() == Some(&"kill")
        && matches!(words.last(), Some(&("$MAINPID" | "${MAINPID}")))
}
