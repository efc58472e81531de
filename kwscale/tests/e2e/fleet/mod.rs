//! Hosts with a real systemd, on which three members are installed as `deploy.sh` does it. See `fleet.sh`.

pub(crate) mod cases;
pub(crate) mod containers;
pub(crate) mod copies;
pub(crate) mod cures;
pub(crate) mod distance;
pub(crate) mod first_day;
pub(crate) mod network;
pub(crate) mod outage;
pub(crate) mod renewal;
pub(crate) mod restart;
pub(crate) mod sites;
pub(crate) mod units;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::json;

use crate::support::{Case, KWSCALE, Out, Running, Status};

const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
/// A value in the members' environment file.
const SECRET: &str = "not-for-plans-or-journals";
/// The exit code of `grep` if it finds nothing.
const NO_MATCH: i32 = 1;
const INSTALL: &str = "--install --certificates issue --no-await-balance --accept uncounted-copies";
/// Prints a host's accounts, and every file that an installation could change.
const STATE: &str = "cat /etc/passwd /etc/group /etc/shadow /etc/sudoers /proc/sys/vm/max_map_count; \
    find /etc /home /opt /usr/local /usr/bin /usr/lib/lib* /var/lib ! -path '/var/lib/s[uy]*' ! -path '/var/lib/docker/*' ! -path '/var/lib/containerd/*' ! -name '*-' ! -name .pwd.lock \
    -printf '%p %m %u %l\\n' | sort";

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/fleet").join(name)
}

fn image() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("fleet-image")
}

#[derive(Clone, Copy, PartialEq)]
enum Layout {
    Bare,
    Container,
}

/// What differs between sites that are built from one template.
#[derive(Clone)]
struct Identity {
    cluster_id: &'static str,
    is_secure: bool,
    /// The certificates of another site.
    shared_certs: Option<PathBuf>,
}

const FIRST_SITE: Identity =
    Identity { cluster_id: "00000000-0000-4000-8000-000000000001", is_secure: true, shared_certs: None };

/// The hosts. They are ended when this is dropped.
struct Fleet<'a> {
    case: &'a Case,
    layout: Layout,
    identity: Identity,
    dir: tempfile::TempDir,
    /// The process that simulates the cluster. It ends when its standard input is closed.
    simulator: Option<Child>,
}

impl<'a> Fleet<'a> {
    /// Boots the hosts, starts the cluster, and runs `kwscale init`. Returns `None` outside of CI if the
    /// image is missing.
    fn up(case: &'a Case, layout: Layout) -> Option<Self> {
        Self::up_as(case, layout, FIRST_SITE)
    }

    fn up_as(case: &'a Case, layout: Layout, identity: Identity) -> Option<Self> {
        if !image().join(".packages").exists() || !rustix::process::geteuid().is_root() {
            let why = format!(
                "it needs root, and: FLEET_IMAGE={} {} image",
                image().display(),
                script("fleet.sh").display()
            );
            assert!(std::env::var_os("CI").is_none(), "{why}");
            println!("not run: {why}");
            return None;
        }

        let mut fleet = Self {
            case,
            layout,
            identity,
            dir: tempfile::Builder::new().prefix("kwfleet-").tempdir().unwrap(),
            simulator: None,
        };
        fleet.share();
        fleet.start(&["up"]).end(case).exit(0);

        fleet.install_members();
        if case.real.is_none() {
            fleet.simulate();
        }
        fleet.start_members();
        fleet.set_up_operator();
        Some(fleet)
    }

    fn install_members(&self) {
        if self.layout == Layout::Container {
            self.root_on_members("sh /run/kwdb-lab/container.sh");
        } else if self.case.real.is_some()
            && let Ok(installer) = std::env::var("KWDB_SCALE_DEPLOY_SH")
        {
            self.run_real_installer(&installer);
        } else {
            self.root_on_members("sh /run/kwdb-lab/member.sh");
        }
    }

    fn run_real_installer(&self, installer: &str) {
        let copy = self.shared("kaiwudb_install");
        self.case.run(Path::new("cp"), &["-rT", installer, copy.to_str().unwrap()]).exit(0);
        // With sysctl on the path, the unit that it writes can start.
        self.root_on_members("ln -s /usr/sbin/sysctl /usr/local/bin/sysctl");

        self.ops_on("db1", "sh /run/kwdb-lab/vendor.sh").exit(0);
        self.root("db1", "cp -r /etc/kaiwudb/certs /run/kwdb-lab/certs");
    }

    fn start_members(&self) {
        let environment = format!(
            "'KAIWUDB_START_ARG=\"--cache=1GiB\"' KWBASE_SKIP_ENABLING_DIAGNOSTIC_REPORTING=true TOKEN={SECRET}"
        );
        let start = format!(
            "printf '%s\\n' {environment} >/etc/kaiwudb/script/kaiwudb_env; \
             systemctl daemon-reload; systemctl enable --now kaiwudb"
        );

        for host in MEMBERS {
            self.root(host, &start);
            if host == "db1" {
                let init = &self.client_command("init");
                self.case.until("the cluster is initialised", 60, || self.succeeds(&["run", host, init]));
            }
            self.case.until("it is a member", 60, || self.succeeds(&["run", host, "kw-status"]));
        }
    }

    fn client_command(&self, command: &str) -> String {
        let security = if self.identity.is_secure { "--certs-dir=/run/kwdb-lab/certs" } else { "--insecure" };
        format!("/run/kwdb-lab/program {command} {security} --host=127.0.0.1")
    }

    fn set_up_operator(&self) {
        self.root(
            "adm",
            "ln -s /run/kwdb-lab/kwbase /usr/bin/kwscale; cd /run/kwdb-lab/certs; \
             install -d -o ops ~ops/certs; install -o ops -m 600 ca.crt client.root.* ~ops/certs",
        );
        let certs = if self.identity.is_secure { "--certs certs" } else { "" };
        self.ops(&format!("kwscale init --seed 10.77.5.11:26257 {certs}")).exit(0).says(&["db1, db2, db3"]);
    }

    fn shared(&self, name: &str) -> PathBuf {
        self.dir.path().join("shared").join(name)
    }

    /// Fills the directory that all hosts see.
    fn share(&self) {
        fs::create_dir(self.shared("")).unwrap();
        fs::set_permissions(self.shared(""), fs::Permissions::from_mode(0o755)).unwrap();

        let install = |from: &Path, name| {
            self.case
                .run(Path::new("install"), &[from.to_str().unwrap(), self.shared(name).to_str().unwrap()])
                .exit(0)
        };
        install(Path::new(KWSCALE), "kwbase");
        for name in ["member.sh", "container.sh", "vendor.sh"] {
            install(&script(name), name);
        }

        if let Some(certs) = &self.identity.shared_certs {
            self.case.paste(&format!("cp -a {} {}", certs.display(), self.shared("").display())).exit(0);
        }
        if !self.identity.is_secure {
            let secure = fs::read_to_string(self.shared("member.sh")).unwrap();
            let insecure =
                secure.replace(" --certs-dir=$certs", " --insecure").replace(" tls ", " insecure ");
            fs::write(self.shared("member.sh"), insecure).unwrap();
        }

        self.share_library(1 << 20);

        let simulated = r#"#!/bin/sh
KWDB_SCALE_SIM_PROGRAM=$0 KWDB_SCALE_SIM_ROLE=kwbase KWDB_SCALE_SIM_LAB=/run/kwdb-lab exec /run/kwdb-lab/kwbase "$@"
"#;
        fs::write(self.shared("simulated"), simulated).unwrap();
        install(&self.case.real.clone().unwrap_or_else(|| self.shared("simulated")), "program");
    }

    fn share_library(&self, bytes: usize) {
        let pattern = Vec::from_iter(0..251_u8);
        fs::write(self.shared("library"), pattern.repeat(bytes / pattern.len())).unwrap();
    }

    /// Starts the simulator alone, without the hosts that a `Lab` would make.
    fn simulate(&mut self) {
        let config = json!({
            "port": 0, "token": "fleet", "speed": 20.0, "seed": 1, "cluster_id": self.identity.cluster_id, "ends_with_owner": true,
            "ca": self.identity.is_secure.then(|| fs::read_to_string(self.shared("certs/ca.crt")).unwrap()),
            "hub": {"dir": self.shared(""), "seen_as": "/run/kwdb-lab"},
        });
        fs::write(self.dir.path().join("twin.json"), config.to_string()).unwrap();

        let mut simulator = Command::new(KWSCALE);
        simulator
            .env("KWDB_SCALE_SIM_ROLE", "lab")
            .env("KWDB_SCALE_SIM_LAB", self.dir.path())
            .stdin(Stdio::piped());
        self.simulator = Some(simulator.spawn().unwrap());
        self.case.until("the simulator listens", 10, || self.dir.path().join("twin.addr").exists());
    }

    fn start(&self, words: &[&str]) -> Running {
        let mut command = Command::new(script("fleet.sh"));
        command.args(words).env("FLEET_DIR", self.dir.path()).env("FLEET_IMAGE", image());
        command.env("FLEET_ENGINE", if self.layout == Layout::Container { "1" } else { "" });
        self.case.start_command(&mut command, words.join(" "))
    }

    fn succeeds(&self, words: &[&str]) -> bool {
        self.start(words).end(self.case).code == Some(0)
    }

    /// Runs a shell command as root, and returns its output. It must succeed.
    #[track_caller]
    fn root(&self, host: &str, line: &str) -> String {
        self.start(&["run", host, &format!("set -e; {line}")]).end(self.case).exit(0).stdout.trim().to_owned()
    }

    #[track_caller]
    fn root_on_members(&self, line: &str) {
        for host in MEMBERS {
            self.root(host, line);
        }
    }

    /// Runs a shell command in an SSH session on the operator's machine.
    fn ops(&self, line: &str) -> Out {
        self.ops_on("adm", line)
    }

    /// Runs a shell command in the operator's SSH session on `host`.
    fn ops_on(&self, host: &str, line: &str) -> Out {
        self.start(&["ssh", host, line]).end(self.case)
    }

    /// Boots a second bare host, which few cases need.
    fn boot_db5(&self) {
        self.start(&["add", "db5"]).end(self.case).exit(0);
    }

    fn reboot(&self, host: &str) {
        self.start(&["reboot", host]).end(self.case).exit(0);
    }

    /// Adds the table of host `db<number>` to `cluster.toml`.
    fn configure_db(&self, number: u32) {
        self.append_configuration(&format!(
            r#"[[host]]
name = "db{number}"
advertise_addr = "10.77.5.1{number}:26257""#
        ));
    }

    fn append_configuration(&self, lines: &str) {
        self.ops(&format!("echo '{lines}' >>cluster.toml")).exit(0);
    }

    /// Lays db4 out like a member, without starting it. Its certificate also has the name `kw4`.
    fn install_db4(&self) {
        self.root(
            "db4",
            "sh /run/kwdb-lab/member.sh; cd /etc/kaiwudb; rm certs/node.*; \
             kwbase cert create-node 10.77.5.14 db4 kw4 127.0.0.1 --certs-dir=certs --ca-key=certs/ca.key; chown -R kaiwudb certs; \
             printf '%s\\n' KAIWUDB_START_ARG=--cache=1GiB KWBASE_SKIP_ENABLING_DIAGNOSTIC_REPORTING=true >script/kaiwudb_env; \
             systemctl daemon-reload",
        );
    }

    /// Edits the unit of db4 with a script for `sed`.
    fn edit_unit_of_db4(&self, script: &str) {
        self.root(
            "db4",
            &format!("sed -i '{script}' /etc/systemd/system/kaiwudb.service; systemctl daemon-reload"),
        );
    }

    /// Makes `kw4` a second name of db4 on these hosts.
    fn announce_kw4(&self, hosts: &[&str]) {
        for host in hosts {
            self.root(host, "echo 10.77.5.14 kw4 >>/etc/hosts");
        }
    }

    #[track_caller]
    fn plan(&self, change: &str) -> Out {
        self.ops(&format!("kwscale plan {change} -o plan.json --wait-healthy 5m")).exit(0)
    }

    /// Runs `kwscale`, and kills it as soon as it reports an action.
    fn kill_at(&self, command: &str, action: &str) {
        let script = format!(
            "exec 3< <(exec kwscale {command} --yes --verbose 2>&1)
             while read -r line <&3; do
               echo \"$line\"
               case $line in *'{action}'*) kill -9 $!; exit ;; esac
             done
             exit 1"
        );
        self.ops(&script).exit(0);
    }

    /// Runs the shell commands that `kwscale` has printed between `start` and `end`.
    fn run_printed_cure(&self, host: &str, out: &Out, start: &str, end: &str) {
        self.root(host, &out.excerpt(start, end));
    }

    /// Waits until exactly these nodes are live members, and all ranges have their replicas.
    #[track_caller]
    fn await_members(&self, ids: &[u64]) {
        self.case.until(&format!("the members are {ids:?}"), 120, || {
            let out = self.ops("kwscale status --format json");
            if out.code != Some(0) {
                return false;
            }

            let status = Status(out.json());
            status.members() == ids && status.are_ranges_healthy()
        });
    }
}

fn with_spare_db4(case: &Case) -> Option<Fleet<'_>> {
    let fleet = Fleet::up(case, Layout::Bare)?;
    fleet.install_db4();
    fleet.await_members(&[1, 2, 3]);
    Some(fleet)
}

impl Drop for Fleet<'_> {
    fn drop(&mut self) {
        self.start(&["down"]).end(self.case);
        if let Some(mut simulator) = self.simulator.take() {
            let _ = simulator.wait();
        }
    }
}
