//! Inspects an installation before `deploy.sh` runs, without changing it. The inspection is a part of the
//! host's probe, and is repeated alone just before the script runs.

mod obstacles;

use super::host::DeployHost;
use super::{UNIT, compose};
use crate::fact::Fact;
use crate::host_facts::{InstallMethod, MODE_FILE, ScriptFacts};
use crate::hosts::certs::archive::NAME as ARCHIVE;
use crate::hosts::certs::found::{self, ArchiveState};
use crate::hosts::command::{KwbaseHost, output};
use crate::hosts::probe::ExtraScript;
use crate::hosts::probe::installed::{self, Mode};
use crate::ports::{PortError, PortErrorKind};
use crate::start_command::SharedFlags;

const SCRIPT: &str = include_str!("look.sh");

/// The result of `look.sh`.
#[derive(Clone, Default)]
pub(super) struct Installation {
    /// Root, or sudo without a password.
    privileged: bool,
    /// `true` if commands run as root, but sudo is not installed.
    no_sudo: bool,
    has_deploy_sh: bool,
    has_unit: bool,
    /// `ExecStart` in the unit's file, which the script edits. `None` if the file cannot be read.
    exec_start_in_file: Option<String>,
    /// The environment file of the unit or container, which may contain secrets. `None` if it cannot be read.
    environment: Option<String>,
    /// `ExecStart` as systemd has loaded it.
    exec_start_loaded: Option<String>,
    mode_file: Option<String>,
    /// `docker-compose.yml` of a container installation, which the script edits instead of the unit.
    compose_file: Option<String>,
    /// The status of the container, or empty if it does not run. `None` if docker does not answer.
    container_status: Option<String>,
    /// The output of `kwbase version` in its image.
    version_output: Option<String>,
    unit_pid: Option<u32>,
    has_certs_dir: bool,
    archive: ArchiveState,
    has_store_key: bool,
    can_provide_terminal: bool,
    /// `true` if the user who will run kwbase exists on the host.
    user_exists: Option<bool>,
    /// `true` if no file can be created in the install directory.
    install_dir_unwritable: bool,
    /// `true` if the archive is absent, and no file can be created in its directory.
    ca_dir_unwritable: bool,
}

/// Returns the inspection script, to add to the probe or to run alone.
pub(super) fn inspection_script(host: &DeployHost, kwbase: &KwbaseHost) -> ExtraScript {
    let archive = if kwbase.secure() { host.ca_dir().trim_end_matches('/') } else { "" };
    let paths = [&host.install_dir, archive, &host.root].map(str::to_owned);
    ExtraScript { script: format!("{}{SCRIPT}", found::shell_function()), arguments: paths.into() }
}

/// Parses the reply of `look.sh`, whose head lists the tags. A value of `+` means yes, and `-` no. Returns
/// `None` if the reply lacks its last item, `E`.
pub(super) fn parse_installation<'a>(items: impl Iterator<Item = &'a str> + Clone) -> Option<Installation> {
    if items.clone().last() != Some("E") {
        return None;
    }

    let mut found = Installation { archive: ArchiveState::read(items.clone()), ..Installation::default() };
    for item in items {
        let mut rest = item.chars();
        let tag = rest.next();
        let value = rest.as_str();
        match tag {
            // Root rights are available unless this is `-`. With `0` they are, but sudo is not installed.
            Some('S') => {
                found.privileged = value != "-";
                found.no_sudo = value == "0";
            }
            Some('D') => found.has_deploy_sh = value == "+",
            Some('I') => found.has_unit = value == "+",
            Some('L') => found.exec_start_in_file = Some(value.to_owned()),
            // The environment file is that of the unit, or that of the container.
            Some('V' | 'U') => found.environment = Some(value.to_owned()),
            Some('N') => found.exec_start_loaded = Some(value.to_owned()),
            Some('F') => found.compose_file = Some(value.to_owned()),
            Some('G') => found.container_status = Some(value.to_owned()),
            Some('R') => found.version_output = Some(value.to_owned()),
            Some('W') => found.has_certs_dir = value == "+",
            Some('M') => found.mode_file = Some(value.to_owned()),
            Some('P') => found.unit_pid = value.parse().ok(),
            Some('K') => found.has_store_key = value == "+",
            Some('T') => found.can_provide_terminal = value == "+",
            Some('H') => found.user_exists = Some(value == "+"),
            Some('O') => found.install_dir_unwritable = value == "-",
            Some('Q') => found.ca_dir_unwritable = value == "-",
            _ => {}
        }
    }
    Some(found)
}

/// A reason why the script cannot run.
type Fault = (PortErrorKind, String);

impl Installation {
    /// Returns the facts for the checks: why `deploy.sh` cannot run at all (`unusable`), why it cannot join
    /// the configured node (`unfit`), and the state of the CA's archive.
    pub(super) fn facts(&self, host: &DeployHost, kwbase: &KwbaseHost) -> ScriptFacts {
        let (mode, unusable) = self.mode_and_faults(host);
        let mut unfit = mode.as_ref().map_or_else(Vec::new, |mode| self.join_obstacles(mode, kwbase));
        if self.ca_dir_unwritable {
            unfit.push(unwritable_directory_message(host.ca_dir(), "the certificate archive is placed"));
        }

        let authority = match &self.archive {
            ArchiveState::Absent | ArchiveState::Unusable(_) => None,
            ArchiveState::Unknown(why) => Some(Fact::Unknown(why.clone())),
            ArchiveState::Usable(ca) => Some(Fact::Known(ca.fingerprint.clone())),
        };
        ScriptFacts {
            unusable: unusable.into_iter().map(|(_, what)| what).chain(self.output_fault(host)).collect(),
            unfit,
            archive: kwbase.secure().then_some(self.archive != ArchiveState::Absent),
            archive_fault: self.archive_fault(host),
            archive_authority: authority,
            address: mode.map(|mode| mode.host),
        }
    }

    /// Returns the reason why the script's output file cannot be written. `show` needs no file, so this is
    /// not part of `mode_and_faults`.
    fn output_fault(&self, host: &DeployHost) -> Option<String> {
        self.install_dir_unwritable
            .then(|| unwritable_directory_message(&host.install_dir, "the script's output is kept"))
    }

    fn archive_fault(&self, host: &DeployHost) -> Option<String> {
        match &self.archive {
            ArchiveState::Unusable(why) => {
                Some(format!("{}/{ARCHIVE} {why}", host.ca_dir().trim_end_matches('/')))
            }
            ArchiveState::Absent | ArchiveState::Unknown(_) | ArchiveState::Usable(_) => None,
        }
    }

    /// Returns the settings that KWDB's installer has recorded in its file MODE, and the reasons why
    /// `deploy.sh` cannot run on the host.
    fn mode_and_faults(&self, host: &DeployHost) -> (Option<Mode>, Vec<Fault>) {
        let mut faults = Vec::new();
        if !self.has_deploy_sh {
            let dir = &host.install_dir;
            let what = format!("{dir}/deploy.sh is not there or cannot be executed; correct install_dir");
            faults.push((PortErrorKind::NotFound, what));
        }
        if !self.has_unit {
            let what =
                "KWDB is not installed by the script there (no kaiwudb.service); run deploy.sh install first";
            faults.push((PortErrorKind::NotFound, what.to_owned()));
        }

        if !self.privileged {
            // The script would ask for the password, and then paste it into command lines.
            let what = "the user may not run sudo without a password, which the script needs; allow it, or \
                        run commands there as root";
            faults.push((PortErrorKind::Denied, what.to_owned()));
        }
        if self.no_sudo {
            let what =
                "sudo is not installed, and the script calls it for everything, even as root; install it";
            faults.push((PortErrorKind::NotFound, what.to_owned()));
        }

        let mode = match self.mode_file.as_deref().map(installed::mode) {
            None => {
                faults.push((PortErrorKind::NotFound, format!("{MODE_FILE} cannot be read")));
                None
            }
            Some(Err(e)) => {
                faults.push((PortErrorKind::Malformed, e.to_string()));
                None
            }
            Some(Ok(mode)) => Some(mode),
        };

        let is_container = mode.as_ref().is_some_and(|mode| mode.method == InstallMethod::Container);
        if is_container && self.container_status.is_none() {
            let what = "it is a container installation, and docker does not answer there; the script calls \
                        it without sudo: let commands run as root there, or as a user of the group docker";
            faults.push((PortErrorKind::Denied, what.to_owned()));
        }
        if is_container && !self.can_provide_terminal {
            let what = "it is a container installation, so the script needs a terminal, but script(1) is \
             missing; install it (util-linux), or give the host the method kwbase with exec_prefix";
            faults.push((PortErrorKind::Unsupported, what.to_owned()));
        }

        if self.unit_pid.is_none() {
            let what = format!("systemctl show {UNIT} returned no MainPID; check that the host runs systemd");
            faults.push((PortErrorKind::NotFound, what));
        }
        (mode, faults)
    }

    /// Checks that `deploy.sh` can run on the host. Returns the contents of MODE, the file in which KWDB's
    /// installer has recorded its settings, or else the first fault.
    pub(super) fn check_usable(&self, host: &DeployHost) -> Result<Mode, PortError> {
        let (mode, faults) = self.mode_and_faults(host);
        if let Some(mode) = mode
            && faults.is_empty()
        {
            return Ok(mode);
        }

        let (kind, what) = faults.into_iter().next().unwrap_or((PortErrorKind::Other, String::new()));
        Err(PortError::new(kind, format!("deploy.sh on {}: {what}", host.name)))
    }

    /// Returns `true` if the unit has a process, or the container runs without the unit.
    pub(super) fn is_running(&self) -> bool {
        self.unit_pid.is_some_and(|pid| pid != 0)
            || self.container_status.as_ref().is_some_and(|state| !state.is_empty())
    }

    /// Returns the release of kwbase in the image.
    pub(super) fn image_release(&self) -> Fact<String> {
        let Some(printed) = &self.version_output else { return Fact::unknown("docker does not answer") };
        match output::version(printed) {
            Ok(version) => Fact::Known(version.build),
            Err(_) => {
                let last = printed.trim().lines().last().unwrap_or("nothing").escape_debug();
                Fact::Unknown(format!("the image's kwbase version reports '{last}'"))
            }
        }
    }

    pub(super) fn compose_flags(&self) -> Fact<SharedFlags> {
        match &self.compose_file {
            Some(text) => compose::shared_flags(text, self.environment.as_deref()),
            None => Fact::unknown("its docker-compose.yml cannot be read"),
        }
    }
}

fn unwritable_directory_message(dir: &str, what: &str) -> String {
    format!(
        "cannot create a file in {dir}, where {what}; create the directory and let the user write there, or \
         run commands there as root"
    )
}

#[cfg(test)]
mod tests;
