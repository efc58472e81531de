//! Inspects an installation before `deploy.sh` runs, without changing it. The inspection is a part of the
//! host's probe, and is repeated alone just before the script runs.

use super::host::DeployHost;
use super::{CERTS_DIR, UNIT, compose};
use crate::fact::Fact;
use crate::host_facts::{CONTAINER, InstallMethod, MODE_FILE, ScriptFacts, StartLine};
use crate::hosts::certs::archive::NAME as ARCHIVE;
use crate::hosts::certs::found::{self, ArchiveState};
use crate::hosts::command::{KwbaseHost, PROGRAM_IN_CONTAINER, output};
use crate::hosts::owner;
use crate::hosts::probe::ExtraScript;
use crate::hosts::probe::installed::{self, InstallSecurity, Mode};
use crate::hosts::probe::launch::Launch;
use crate::ports::{PortError, PortErrorKind};
use crate::start_command::{Environment, SharedFlags, is_in_shell, split};
use crate::topology::StartMode;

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
    /// `true` if the certificate directory exists.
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

/// Parses the items of the reply. Returns `None` if it is truncated.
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
            Some('S') => {
                found.privileged = value != "-";
                found.no_sudo = value == "0";
            }
            Some('D') => found.has_deploy_sh = value == "+",
            Some('I') => found.has_unit = value == "+",
            Some('L') => found.exec_start_in_file = Some(value.to_owned()),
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
    /// Returns the facts for the checks.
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

    /// Returns the reason why the script cannot use the existing archive.
    fn archive_fault(&self, host: &DeployHost) -> Option<String> {
        match &self.archive {
            ArchiveState::Unusable(why) => {
                Some(format!("{}/{ARCHIVE} {why}", host.ca_dir().trim_end_matches('/')))
            }
            ArchiveState::Absent | ArchiveState::Unknown(_) | ArchiveState::Usable(_) => None,
        }
    }

    /// Returns the parsed MODE file, and the reasons why the script cannot run.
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

        let container = mode.as_ref().is_some_and(|mode| mode.method == InstallMethod::Container);
        if container && self.container_status.is_none() {
            let what = "it is a container installation, and docker does not answer there; the script calls \
                        it without sudo: let commands run as root there, or as a user of the group docker";
            faults.push((PortErrorKind::Denied, what.to_owned()));
        }
        if container && !self.can_provide_terminal {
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

    /// Returns the parsed MODE file, or the first reason why the script cannot run.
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

    /// Returns the shared flags of the node of a container installation.
    pub(super) fn compose_flags(&self) -> Fact<SharedFlags> {
        match &self.compose_file {
            Some(text) => compose::shared_flags(text, self.environment.as_deref()),
            None => Fact::unknown("its docker-compose.yml cannot be read"),
        }
    }

    /// Returns the reasons why `join` cannot add the configured node. A running node and the archive are
    /// checked elsewhere.
    fn join_obstacles(&self, mode: &Mode, kwbase: &KwbaseHost) -> Vec<String> {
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

        let container = mode.method == InstallMethod::Container;
        if !container && self.user_exists == Some(false) {
            faults.push(format!(
                "it is installed for the user '{}', who does not exist on the host: install it again, or \
                 create the user",
                mode.user.escape_debug()
            ));
        }

        // Skip these checks after any of the faults above, because they would report the same mismatch again.
        if faults.is_empty() {
            let fault =
                if container { self.compose_fault(mode, kwbase) } else { self.unit_fault(mode, kwbase) };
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

    /// Returns the reason why the unit would not start the configured node after the script has added its
    /// `--join`.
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
        if self.exec_start_loaded.as_deref().and_then(unexpanded_start_line).as_ref() != Some(&line) {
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
    pub(super) fn check_can_join(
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

fn security_mismatch(mode: &Mode, kwbase: &KwbaseHost) -> Option<String> {
    let (installed, cluster) = match (mode.security, kwbase.secure()) {
        (InstallSecurity::Insecure, false) | (InstallSecurity::Tls, true) => return None,
        (InstallSecurity::Tlcp, _) => {
            return Some("it is installed with tlcp, which this library does not support".to_owned());
        }
        (InstallSecurity::Insecure, true) => ("insecure", "secure"),
        (InstallSecurity::Tls, false) => ("secure", "insecure"),
    };

    // The script's start would wait for more than an hour.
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

/// The check for old data must have covered the directory that the node will use.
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

/// Returns the message for a directory that is not writable.
fn unwritable_directory_message(dir: &str, what: &str) -> String {
    format!(
        "cannot create a file in {dir}, where {what}; create the directory and let the user write there, or \
         run commands there as root"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::command::Security;
    use crate::topology::Address;

    const MODE: &str = "bare\nmulti-replication\n/usr/local/kaiwudb\n/var/lib/kaiwudb\n26257\n8080\nkaiwudb\n\
                        insecure\nfalse\n10.0.0.4";

    /// The `ExecStart` that KWDB's installer writes.
    const EXEC: &str = "/k/kwbase start $KAIWUDB_START_ARG --insecure --listen-addr=0.0.0.0:26257 \
                        --advertise-addr=10.0.0.4:26257 --http-addr=0.0.0.0:8080 --store=/var/lib/kaiwudb  \
                        --join 10.0.0.4:26257";

    fn answer(change: impl Fn(String) -> String) -> Installation {
        let unit = format!(
            "L{EXEC}\0VKAIWUDB_START_ARG=\"\"\0N{{ path=/k/kwbase ; argv[]={EXEC} ; ignore_errors=no ; pid=0 }}"
        );
        let text =
            ["S+", "D+", "I+", &unit, &format!("M{MODE}"), "P0", "W+", "Aabsent", "K-", "T+", "H+", "E"];
        parse_installation(change(text.join("\0")).split('\0')).unwrap()
    }

    /// Adds an archive of the test CA to a reply.
    fn archived(text: String) -> String {
        let pem = std::fs::read_to_string(format!("{}/tests/data/certs/ca.crt", env!("CARGO_MANIFEST_DIR")));
        text.replace("Aabsent", &format!("A- ca.key\n- ca.crt\n0\0C{}", pem.unwrap()))
    }

    fn kwbase(security: Security) -> KwbaseHost {
        KwbaseHost { advertise_addr: Some(Address::new("10.0.0.4:26257")), ..KwbaseHost::new("n4", security) }
    }

    #[test]
    fn each_obstacle_to_a_join_is_named_in_the_refusal() {
        let host = DeployHost::new("n4", "/opt/k");
        let multi = StartMode::MultiReplica;
        let insecure = kwbase(Security::Insecure);
        let secure = kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });
        assert!(answer(|t| t).check_can_join(&host, &insecure, &multi).is_ok());
        let tls = |t: String| {
            t.replace("\ninsecure", "\ntls").replace("--insecure", "--certs-dir=/etc/kaiwudb/certs")
        };
        assert!(answer(|t| archived(tls(t))).check_can_join(&host, &secure, &multi).is_ok());
        type Case<'a> = (&'a dyn Fn(String) -> String, &'a KwbaseHost, &'a str);
        let cases: [Case<'_>; 18] = [
            (&|t| t.replace("/var/lib/kaiwudb", "/data"), &insecure, "data in /data"),
            (&|t| t.replace("D+", "D-"), &insecure, "install_dir"),
            (&|t| t.replace("H+", "H-"), &insecure, "user 'kaiwudb', who does not exist on the host"),
            (&|t| t.replace("I+", "I-"), &insecure, "deploy.sh install"),
            (&|t| t.replace("S+", "S-"), &insecure, "without a password"),
            (&|t| t.replace("S+", "S0"), &insecure, "sudo is not installed"),
            (&|t| t.replace("D+", "D+\0O-"), &insecure, "cannot create a file in /opt/k, where the script's"),
            (&|t| t.replace("P0", "P"), &insecure, "systemd"),
            (&|t| t.replace("P0", "P17"), &insecure, "runs there already"),
            (&|t| t.replace("multi-", "single-"), &insecure, "start-single-replica"),
            (&|t| t.replace("Mbare", "Mvm"), &insecure, "line 1"),
            (&|t| t.replace("10.0.0.4", "10.0.0.9"), &insecure, "10.0.0.9:26257"),
            (&tls, &insecure, "installed secure"),
            (&|t| t, &secure, "installed insecure"),
            (&tls, &secure, "exactly this name"),
            (
                &|t| archived(tls(t)).replace("W+", "W-"),
                &secure,
                "install -d -o kaiwudb -g kaiwudb /etc/kaiwudb/certs",
            ),
            (&|t| archived(tls(t)).replace("K-", "K+"), &secure, "sm4.key"),
            (&|t| tls(t).replace("Aabsent", "A2"), &secure, "/opt/k/kaiwudb_certs.tar.gz is not an archive"),
        ];
        for (change, kwbase, words) in cases {
            let error = answer(change).check_can_join(&host, kwbase, &multi).unwrap_err();
            assert!(error.to_string().contains(words), "{words}: {error}");
        }
        let container = |t: String| t.replace("Mbare", "Mcontainer");
        for (more, kind) in [("T+", PortErrorKind::Denied), ("T-\0G", PortErrorKind::Unsupported)] {
            let error = answer(|t| container(t).replace("T+", more)).check_can_join(&host, &insecure, &multi);
            assert_eq!(error.unwrap_err().kind(), kind);
        }
    }

    #[test]
    fn a_container_installation_is_checked_by_its_compose_file() {
        const FILE: &str = "\0G\0RKaiwuDB Version: V3.2.1\0Fservices:\n  db:\n    ports:\n      - 26257:26257\n    volumes:\n      \
                            - /var/lib/kaiwudb:/kaiwudb/deploy/kaiwudb-container\n    command: /kaiwudb/bin/kwbase  start \
                            $KAIWUDB_START_ARG --insecure --listen-addr=0.0.0.0:26257 --advertise-addr=10.0.0.4:26257 \
                            --store=/kaiwudb/deploy/kaiwudb-container  --join 10.0.0.4:26257\n";
        let host = DeployHost::new("n4", "/opt/k");
        let bare = kwbase(Security::Insecure);
        let prefix = ["docker", "exec", "-i", "kaiwudb-container"].map(str::to_owned).to_vec();
        let inside = KwbaseHost { exec_prefix: prefix, ..bare.clone() };
        // The installer makes no user for a container.
        let container = |t: String| {
            let unit = "/usr/bin/docker-compose --compatibility up";
            let t = t.replace("Mbare", "Mcontainer").replace("H+", "H-").replace(EXEC, unit);
            t.replace("\0T+", &format!("\0T+{FILE}"))
        };
        let good = answer(container);
        assert!(good.check_can_join(&host, &inside, &StartMode::MultiReplica).is_ok());
        assert_eq!(good.image_release(), Fact::Known("V3.2.1".to_owned()));
        let told = answer(|t| container(t).replace("KaiwuDB Version: V3.2.1", "docker: x\nno such image"));
        assert!(told.image_release().why_unknown().unwrap().contains("reports 'no such image'"));
        let unfit = |change: &dyn Fn(String) -> String, kwbase: &KwbaseHost| {
            answer(|t| change(container(t))).facts(&host, kwbase).unfit.join("; ")
        };
        assert!(unfit(&|t| t, &bare).contains("give it exec_prefix = [\"docker\", \"exec\""));
        assert!(
            answer(|t| t).facts(&host, &inside).unfit.join("").contains("it is a bare-metal installation")
        );
        for (from, to, words) in [
            ("\n/var/lib/kaiwudb", "\n/data", "its data in /data and the host is configured"),
            ("- /var/lib/kaiwudb", "- /data", "its docker-compose.yml mounts /data as its store"),
            ("\0F", "\0Y", "its docker-compose.yml cannot be read"),
            ("argv[]=/usr/bin/docker-compose", "argv[]=/opt/node.sh", "does not run docker-compose"),
        ] {
            let told = unfit(&|t| t.replace(from, to), &inside);
            assert!(told.contains(words), "{words}: {told}");
        }
        // The container runs without its unit, as after a manual `docker-compose up`.
        let error = answer(|t| container(t).replace("\0G", "\0GUp 3 days"));
        let error = error.check_can_join(&host, &inside, &StartMode::MultiReplica).unwrap_err();
        assert!(error.to_string().contains("runs there already"), "{error}");
    }

    #[test]
    fn a_unit_that_differs_from_the_configuration_is_refused() {
        let host = DeployHost::new("n4", "/opt/k");
        let mut insecure = kwbase(Security::Insecure);
        let secure = kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });
        let unfit = |change: &dyn Fn(String) -> String, kwbase: &KwbaseHost| {
            answer(change).facts(&host, kwbase).unfit.join("; ")
        };
        let unset = "VKAIWUDB_START_ARG=\"\"";
        // A unit is accepted with any `--join` or none, and with more flags in its environment file.
        for good in [" --join 10.0.0.1:26257 ", ""] {
            let joined = |t: String| t.replace("  --join 10.0.0.4:26257", good);
            assert_eq!(unfit(&joined, &insecure), "");
        }
        assert_eq!(unfit(&|t| t.replace(unset, "VKAIWUDB_START_ARG=\"--cache=1GiB\""), &insecure), "");
        for (from, to, words) in [
            ("--store=/var/lib/kaiwudb", "--store=/data/other", "has --store=/data/other, but"),
            ("--store=/var/lib/kaiwudb", "", "has no --store"),
            ("--advertise-addr=10.0.0.4", "--advertise-addr=10.0.0.2", "advertises 10.0.0.2:26257, but"),
            ("--insecure", "", "runs kwbase without --insecure"),
            ("kwbase start ", "kwbase start-single-replica ", "does not run kwbase start, as /etc"),
            ("/k/kwbase", "/bin/sh -c exec /k/kwbase", "through a shell"),
            (EXEC, "/opt/node.sh", "does not run kwbase start, as /etc"),
            (EXEC, "", "no line that begins with ExecStart="),
            (&format!("L{EXEC}"), "Y", "cannot be read"),
            // The file differs from what systemd has loaded: a continuation line, then a drop-in or a missing
            // reload.
            (&format!("L{EXEC}"), "L/k/kwbase start \\", "run systemctl daemon-reload"),
            (&format!("argv[]={EXEC}"), "argv[]=/k/kwbase start --insecure", "run systemctl daemon-reload"),
            // Extra flags in the unit's environment file.
            (unset, "VKAIWUDB_START_ARG=\"--store=/data/other\"", "has --store=/data/other, but"),
        ] {
            let told = unfit(&|t| t.replace(from, to), &insecure);
            assert!(told.starts_with("its unit kaiwudb ") && told.contains(words), "{words}: {told}");
            // The inspection just before the join refuses it too.
            let last =
                answer(|t| t.replace(from, to)).check_can_join(&host, &insecure, &StartMode::MultiReplica);
            assert!(last.unwrap_err().to_string().contains(words), "{words}");
        }
        let tls = |t: String| t.replace("\ninsecure", "\ntls");
        assert!(unfit(&tls, &secure).contains("with --insecure, but the host is configured as secure"));
        insecure.locality = Some("region=a".into());
        assert!(unfit(&|t| t, &insecure).contains("has no --locality"));
        assert_eq!(unfit(&|t| t.replace(unset, "VKAIWUDB_START_ARG=\"--locality=region=a\""), &insecure), "");
        // If the environment file is unreadable, its variable may contain the flag.
        assert_eq!(unfit(&|t| t.replace(unset, "Y"), &insecure), "");
    }

    #[test]
    fn reports_every_obstacle_to_running_deploy_sh() {
        let host = DeployHost::new("n4", "/opt/k");
        let insecure = kwbase(Security::Insecure);
        let good = answer(|t| t).facts(&host, &insecure);
        let address = Some("10.0.0.4".to_owned());
        let none = ScriptFacts {
            unusable: vec![],
            unfit: vec![],
            archive: None,
            archive_fault: None,
            archive_authority: None,
            address,
        };
        assert_eq!(good, none);
        let bad = answer(|t| t.replace("D+", "D-").replace("S+", "S-").replace("10.0.0.4", "10.0.0.9"));
        let bad = bad.facts(&host, &insecure);
        assert_eq!((bad.unusable.len(), bad.unfit.len()), (2, 1), "{bad:?}");
        // A running node and the start mode are reported by other facts.
        let single = |t: String| t.replace("multi-", "single-").replace(" start ", " start-single-replica ");
        let others = answer(|t| single(t).replace("P0", "P17"));
        assert_eq!(others.facts(&host, &insecure).unfit, [""; 0]);
        let secure = kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });
        assert_eq!(answer(|t| t).facts(&host, &secure).archive, Some(false));
        let good = answer(archived).facts(&host, &secure);
        assert!(good.archive == Some(true) && good.archive_fault.is_none(), "{good:?}");
        assert_eq!(good.archive_authority.unwrap().known().unwrap().len(), 64);
        let damaged = answer(|t| archived(t).replace("\n0\0C", "\n2\0C")).facts(&host, &secure);
        assert!(damaged.archive_fault.unwrap().contains("it is damaged"));
        assert_eq!((damaged.archive, damaged.archive_authority), (Some(true), None));
        let unseen = answer(|t| t.replace("Aabsent", "Adenied")).facts(&host, &secure);
        assert_eq!((unseen.archive, unseen.archive_fault), (Some(true), None));
        assert_eq!(unseen.archive_authority, Some(Fact::unknown("it is not readable")));
        assert!(answer(|t| t.replace("Mbare", "M")).facts(&host, &secure).address.is_none());
    }

    /// Only its owner can read the certificate directory, and the script would delete a key that the
    /// inspection missed.
    #[test]
    fn the_key_of_an_encrypted_store_is_found_with_sudo() {
        let dir = tempfile::tempdir().unwrap();
        let sudo = dir.path().join("sudo");
        let text = "#!/bin/sh\n[ \"$*\" = '-n test -e /nonexistent/etc/kaiwudb/certs/sm4.key' ]\n";
        crate::testing::programs::write_program(&sudo, text).unwrap();
        let host = DeployHost { root: "/nonexistent".to_owned(), ..DeployHost::new("n4", "/opt/k") };
        let argv = inspection_script(&host, &kwbase(Security::Insecure)).alone();
        let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
        let output =
            std::process::Command::new(&argv[0]).args(&argv[1..]).env("PATH", path).output().unwrap();
        let found =
            parse_installation(String::from_utf8(output.stdout).unwrap().split_terminator('\0')).unwrap();
        assert!(found.has_store_key && !found.has_certs_dir);
    }

    /// The directories in which the join writes are tested before anything changes.
    #[test]
    fn unwritable_directories_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let open = dir.path().to_str().unwrap();
        let secure = kwbase(Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() });
        // Not even root can create a file in /proc.
        for (install_dir, ca_dir, told) in [
            (open, None, [0, 0]),
            (open, Some(open), [0, 0]),
            ("/proc", None, [1, 0]),
            ("/proc/", Some("/proc"), [1, 0]),
            (open, Some("/proc"), [0, 1]),
            (open, Some("/nonexistent"), [0, 1]),
        ] {
            let ca_dir = ca_dir.map(str::to_owned);
            let host = DeployHost { ca_dir, root: "/none".into(), ..DeployHost::new("n4", install_dir) };
            let argv = inspection_script(&host, &secure).alone();
            let output = std::process::Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
            let found =
                parse_installation(String::from_utf8(output.stdout).unwrap().split_terminator('\0')).unwrap();
            let facts = found.facts(&host, &secure);
            let count =
                |all: &[String]| all.iter().filter(|what| what.contains("cannot create a file")).count();
            assert_eq!([count(&facts.unusable), count(&facts.unfit)], told, "{host:?}: {facts:?}");
        }
        assert_eq!(std::fs::read_dir(open).unwrap().count(), 0, "nothing is left");
    }

    #[test]
    fn a_truncated_reply_is_rejected() {
        for text in ["", "S+\0D+\0", "noise"] {
            assert!(parse_installation(text.split_terminator('\0')).is_none());
        }
    }
}
