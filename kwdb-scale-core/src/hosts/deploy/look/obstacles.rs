//! Decides whether `deploy.sh join` would start the configured node on an inspected installation.

use super::Installation;
use crate::host_facts::{CONTAINER, InstallMethod, MODE_FILE, StartLine};
use crate::hosts::certs::archive::NAME as ARCHIVE;
use crate::hosts::certs::found::ArchiveState;
use crate::hosts::command::{KwbaseHost, PROGRAM_IN_CONTAINER};
use crate::hosts::deploy::host::DeployHost;
use crate::hosts::deploy::{CERTS_DIR, UNIT, compose};
use crate::hosts::owner;
use crate::hosts::probe::installed::{InstallSecurity, Mode};
use crate::hosts::probe::launch::Launch;
use crate::ports::{PortError, PortErrorKind};
use crate::start_command::{Environment, is_in_shell, split};
use crate::topology::StartMode;

impl Installation {
    /// Returns the reasons why `deploy.sh join` cannot add the node that `kwbase` configures. `mode` has the
    /// settings that KWDB's installer has recorded. A running node and the CA's archive are checked
    /// elsewhere.
    pub(super) fn join_obstacles(&self, mode: &Mode, kwbase: &KwbaseHost) -> Vec<String> {
        let mut faults = Vec::new();
        faults.extend(security_mismatch(mode, kwbase));
        if kwbase.secure() && (self.has_store_key || mode.encrypted_store == Some(true)) {
            faults.push(
                "its store is encrypted, and the script would delete the key (sm4.key) with the \
                 certificates: give the host the method kwbase"
                    .to_owned(),
            );
        }
        faults.extend(install_method_mismatch(mode, kwbase));
        faults.extend(store_mismatch(mode, kwbase));
        faults.extend(address_mismatch(mode, kwbase));

        let is_container = mode.method == InstallMethod::Container;
        if !is_container && self.user_exists == Some(false) {
            faults.push(format!(
                "it is installed for the user '{}', who does not exist on the host: install it again, or \
                 create the user",
                mode.user.escape_debug()
            ));
        }

        // Skip these checks after any of the faults above, because they would report the same mismatch again.
        if faults.is_empty() {
            let fault =
                if is_container { self.compose_fault(mode, kwbase) } else { self.unit_fault(mode, kwbase) };
            faults.extend(fault);
        }

        if kwbase.secure() && !self.has_certs_dir {
            let user = mode.certificates_owner().escape_debug();
            faults.push(format!(
                "{CERTS_DIR} is not there, and the script makes the certificates in it: make it as the \
                 installer does (as root: install -d -o {user} -g {user} {CERTS_DIR})"
            ));
        }
        faults
    }

    /// Returns the reason why a container installation would not start the configured node after the script
    /// has added its `--join` to the compose file.
    fn compose_fault(&self, mode: &Mode, kwbase: &KwbaseHost) -> Option<String> {
        if !self.exec_start_loaded.as_deref().is_some_and(runs_docker_compose) {
            return Some(format!(
                "its unit {UNIT} does not run docker-compose, as the installer's does: correct its \
                 ExecStart, or install again"
            ));
        }

        let Some(text) = &self.compose_file else {
            return Some(
                "its docker-compose.yml cannot be read: let the user read it (chmod 644)".to_owned(),
            );
        };
        let (what, cure) = compose::file_fault(text, mode, kwbase)?;
        Some(format!("its docker-compose.yml {what}: {cure}"))
    }

    /// Checks the systemd unit, to whose `ExecStart` line `deploy.sh` will append `--join`. Returns the
    /// reason and the cure if the unit would then not start the node that `kwbase` configures.
    fn unit_fault(&self, mode: &Mode, kwbase: &KwbaseHost) -> Option<String> {
        let fault = |what: &str, cure: &str| Some(format!("its unit {UNIT} {what}: {cure}"));

        let Some(text) = &self.exec_start_in_file else {
            return fault("cannot be read", "let the user read its file (chmod 644)");
        };
        let Some(line) = unexpanded_start_line(text) else {
            return fault("has no line that begins with ExecStart=", "write it, or install again");
        };

        // With a missing reload, a drop-in or a continuation line, the script would edit a line that is not
        // in effect.
        let loaded_line = self.exec_start_loaded.as_deref().and_then(unexpanded_start_line);
        if loaded_line.as_ref() != Some(&line) {
            return fault(
                "has a different command line in its file than systemd has loaded",
                "run systemctl daemon-reload; ExecStart must be set only in that file, on one line",
            );
        }

        let words = split(text);
        if is_in_shell(&words) {
            return fault(
                "starts kwbase through a shell, which would receive the script's --join",
                "call kwbase itself",
            );
        }

        let expanded = self.environment.as_deref().map(|file| Environment::from_file(file).expand(words));
        let line = expanded.and_then(|words| StartLine::from_command(&words)).unwrap_or(line);
        if line.start_mode.as_ref() != Some(&mode.start_mode) {
            return fault(
                &format!("does not run kwbase {}, as {MODE_FILE} says", mode.start_mode),
                "correct its ExecStart, or install again",
            );
        }

        let (what, cure) = line.differs(&owner::expected_start_values(kwbase), kwbase.secure(), None)?;
        fault(&what, cure)
    }

    /// Returns the parsed MODE file if `deploy.sh join` can start the configured node, and otherwise the
    /// reason.
    pub(in crate::hosts::deploy) fn check_can_join(
        &self,
        host: &DeployHost,
        kwbase: &KwbaseHost,
        start: &StartMode,
    ) -> Result<Mode, PortError> {
        let mode = self.check_usable(host)?;
        let fail = |what: String| {
            let message = format!("deploy.sh join on {}: {what}; nothing was started", host.name);
            Err(PortError::new(PortErrorKind::Config, message))
        };

        if self.is_running() {
            return fail("KWDB runs there already, and may be a member: use another host".to_owned());
        }
        if mode.start_mode != *start {
            let installed = &mode.start_mode;
            return fail(format!(
                "the installation is for kwbase {installed} and the cluster runs kwbase {start}: install it \
                 again with the cluster's mode"
            ));
        }

        let mut unfit = self.join_obstacles(&mode, kwbase);
        unfit.extend(self.output_fault(host));
        if !unfit.is_empty() {
            return fail(unfit.join("; "));
        }

        if let Some(fault) = self.archive_fault(host) {
            return fail(format!("{fault}: make it again on the node that holds the CA"));
        }
        if kwbase.secure() && self.archive == ArchiveState::Absent {
            let dir = host.ca_dir();
            return fail(format!(
                "{dir}/{ARCHIVE} is not there: make the archive of ca.crt and ca.key on the node that holds \
                 the CA, and put it there under exactly this name"
            ));
        }
        Ok(mode)
    }
}

/// Describes the fault if the installation's security mode is not the cluster's, or is not supported.
fn security_mismatch(mode: &Mode, kwbase: &KwbaseHost) -> Option<String> {
    let (installed, cluster) = match (mode.security, kwbase.secure()) {
        (InstallSecurity::Insecure, false) | (InstallSecurity::Tls, true) => return None,
        (InstallSecurity::Tlcp, _) => {
            return Some("it is installed with tlcp, which this library does not support".to_owned());
        }
        (InstallSecurity::Insecure, true) => ("insecure", "secure"),
        (InstallSecurity::Tls, false) => ("secure", "insecure"),
    };

    // Without this refusal, the script would wait for the node for more than an hour.
    Some(format!(
        "it is installed {installed} and the cluster is {cluster}, which join does not change: install it \
         again"
    ))
}

/// A container installation needs an `exec_prefix`, and one on bare metal must not have one.
fn install_method_mismatch(mode: &Mode, kwbase: &KwbaseHost) -> Option<String> {
    let has_prefix = !kwbase.exec_prefix.is_empty();
    match mode.method {
        InstallMethod::Container if !has_prefix => Some(format!(
            "it is a container installation, and the host is configured as bare metal: give it exec_prefix \
             = [\"docker\", \"exec\", \"-i\", \"{CONTAINER}\"] and program = \"{PROGRAM_IN_CONTAINER}\""
        )),
        InstallMethod::Bare if has_prefix => Some(
            "it is a bare-metal installation, but the host is configured with an exec_prefix: leave that out"
                .to_owned(),
        ),
        _ => None,
    }
}

/// Describes the fault if the installation's data directory is not a configured one. Only those are checked
/// for old data.
fn store_mismatch(mode: &Mode, kwbase: &KwbaseHost) -> Option<String> {
    let configured = kwbase.data_directories();
    if configured.contains(&mode.data_root.as_str()) {
        return None;
    }

    Some(format!(
        "it is installed with its data in {} and the host is configured with stores {}: correct one of them",
        mode.data_root,
        configured.join(", ")
    ))
}

/// Describes the fault if KWDB's installer has recorded another address (`mode`) than the configured one.
fn address_mismatch(mode: &Mode, kwbase: &KwbaseHost) -> Option<String> {
    let configured = kwbase.rpc_address();
    if configured.as_ref() == Some(&mode.address()) {
        return None;
    }

    Some(format!(
        "it is installed for the address {} and the host is configured with {}: correct one of them",
        mode.address(),
        configured.map_or("none".to_owned(), |address| address.to_string())
    ))
}

fn runs_docker_compose(exec_start: &str) -> bool {
    exec_start.split_whitespace().any(|word| word.ends_with("/docker-compose"))
}

/// Parses the `ExecStart` of a unit, and leaves its variables as they are.
fn unexpanded_start_line(exec_start: &str) -> Option<StartLine> {
    let no_environment = Err(String::new());
    StartLine::from_command(&Launch::of_unit(exec_start, no_environment).words)
}
