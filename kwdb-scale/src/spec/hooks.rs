//! `[hooks]`: commands that run when nodes join and leave.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use jiff::SignedDuration;
use kwdb_scale_core::hook::{Hook, HookNode};
use kwdb_scale_core::ports::Command;
use kwdb_scale_local::run_hook;
use serde::{Deserialize, Serialize};

use super::policy::LONGEST;
use crate::hooks::{DEADLINE, HookResult, Hooks};

/// The time that a command may take to end after its deadline.
const TERMINATION_GRACE: Duration = Duration::from_secs(10);

/// Commands that run on this machine, without a shell, as the [`Hooks`] of a cluster: `[hooks]` in
/// `cluster.toml`.
///
/// Each is a program with its arguments. It gets the node in the environment variables `KWSCALE_HOOK`,
/// `KWSCALE_HOST`, `KWSCALE_NODE_ID`, `KWSCALE_ADDRESS`, `KWSCALE_SQL_ADDRESS` and `KWSCALE_GONE`.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct HooksSpec {
    /// The command for [`Hooks::joined`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joined: Option<Vec<String>>,
    /// The command for [`Hooks::leaving`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leaving: Option<Vec<String>>,
    /// The command for [`Hooks::removed`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<Vec<String>>,
    /// The time after which a command is terminated. Defaults to 5 minutes.
    #[serde(deserialize_with = "super::duration::deserialize", skip_serializing_if = "Option::is_none")]
    pub deadline: Option<SignedDuration>,
}

/// Omits the commands, whose arguments may be secret.
impl fmt::Debug for HooksSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HooksSpec").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

impl HooksSpec {
    /// Validates the commands. A program with a relative directory is resolved against `base`. Returns `None`
    /// if there is no command.
    pub(super) fn resolve(&self, base: &Path) -> Result<Option<Commands>, String> {
        let configured =
            [(Hook::Joined, &self.joined), (Hook::Leaving, &self.leaving), (Hook::Removed, &self.removed)];
        let mut commands = BTreeMap::new();
        for (hook, words) in configured {
            let Some(words) = words else { continue };
            commands.insert(hook, resolve_command(hook, words.clone(), base)?);
        }

        let deadline = match self.deadline {
            None => DEADLINE,
            Some(deadline) if deadline.is_positive() && deadline <= LONGEST => deadline.unsigned_abs(),
            Some(deadline) => {
                return Err(format!(
                    "[hooks]: deadline = \"{deadline:#}\" is out of range; expected a positive duration \
                     of at most one year"
                ));
            }
        };
        Ok((!commands.is_empty()).then_some(Commands { commands, deadline }))
    }
}

fn resolve_command(hook: Hook, mut words: Vec<String>, base: &Path) -> Result<Vec<String>, String> {
    if words.iter().any(|word| word.contains('\0')) {
        return Err(format!(
            "[hooks]: {hook} contains a NUL character, which no argument can have; remove it"
        ));
    }
    let Some(program) = words.first_mut().filter(|program| !program.is_empty()) else {
        return Err(format!(
            "[hooks]: {hook} names no program; write {hook} = [\"program\", \"argument\"], or leave it out"
        ));
    };

    if program.contains('/') {
        *program = base.join(&*program).display().to_string();
    }
    Ok(words)
}

#[derive(Clone)]
pub(crate) struct Commands {
    commands: BTreeMap<Hook, Vec<String>>,
    deadline: Duration,
}

impl fmt::Debug for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.commands.keys()).finish()
    }
}

impl Commands {
    /// Returns the hooks whose program is not an executable file.
    pub(crate) fn missing(&self) -> impl Iterator<Item = Hook> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        self.commands
            .iter()
            .filter(move |(_, words)| !words.first().is_some_and(|program| program_exists(program, &path)))
            .map(|(hook, _)| *hook)
    }

    async fn run(&self, hook: Hook, node: &HookNode) -> HookResult {
        let words = self.commands.get(&hook).ok_or("it is not configured")?;
        let mut command = Command::new(words).deadline(self.deadline);

        let variables = [
            ("KWSCALE_HOOK", hook.to_string()),
            ("KWSCALE_HOST", node.host.as_ref().map(ToString::to_string).unwrap_or_default()),
            ("KWSCALE_NODE_ID", node.id.0.to_string()),
            ("KWSCALE_ADDRESS", node.address.to_string()),
            ("KWSCALE_SQL_ADDRESS", node.sql_address.as_ref().map(ToString::to_string).unwrap_or_default()),
            ("KWSCALE_GONE", node.is_gone.to_string()),
        ];
        command.env.extend(variables.map(|(name, value)| (name.to_owned(), value)));

        Ok(run_hook(command).await?)
    }
}

fn program_exists(program: &str, search_path: &OsStr) -> bool {
    // If `program` is an absolute path, `join` ignores the directory from `PATH`.
    std::env::split_paths(search_path).any(|dir| is_executable(&dir.join(program)))
}

fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

#[async_trait]
impl Hooks for Commands {
    async fn joined(&self, node: &HookNode) -> HookResult {
        self.run(Hook::Joined, node).await
    }

    async fn leaving(&self, node: &HookNode) -> HookResult {
        self.run(Hook::Leaving, node).await
    }

    async fn removed(&self, node: &HookNode) -> HookResult {
        self.run(Hook::Removed, node).await
    }

    fn has(&self, hook: Hook) -> bool {
        self.commands.contains_key(&hook)
    }

    fn deadline(&self) -> Duration {
        self.deadline.saturating_add(TERMINATION_GRACE)
    }
}
