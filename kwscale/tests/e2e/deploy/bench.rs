//! A lab with additional hosts that have a fake `deploy.sh` installation.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use kwdb_scale_core::deploy::{DeployHost, DeployScript};
use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, PROGRAM_IN_CONTAINER, Security, StoreSpec};
use kwdb_scale_core::owner::Owner;
use kwdb_scale_core::ports::{Gateway, NodeLifecycle, StartNode, StartOutcome, StopNode};
use kwdb_scale_core::topology::{Address, NodeId, StartMode};
use kwdb_scale_local::{LocalTransport, SystemClock};
use kwdb_scale_sim::lab::{Lab, LabHost, LabInfo, LabOptions, ScopedLab};
use kwdb_scale_sim::standin::Standin;
use kwdb_scale_sql::{Secure, SqlSource};

use crate::support::first_member;

pub(crate) const DEADLINE: std::time::Duration = std::time::Duration::from_secs(60);

// Files of an installation, below the root of its host.
pub(crate) const UNIT: &str = "/etc/systemd/system/kaiwudb.service";
pub(crate) const ENVIRONMENT: &str = "/etc/kaiwudb/script/kaiwudb_env";
pub(crate) const COMPOSE: &str = "/etc/kaiwudb/script/docker-compose.yml";
pub(crate) const MODE: &str = "/etc/kaiwudb/info/MODE";
pub(crate) const CA_CERT: &str = "/etc/kaiwudb/certs/ca.crt";

pub(crate) const MEMBERS: usize = 3;

/// A lab of three nodes, and installed hosts `d1`, `d2` … at 127.0.0.11, 127.0.0.12 ….
pub(crate) struct Bench {
    pub(crate) lab: ScopedLab,
    pub(crate) deploy: DeployScript<LocalTransport>,
    pub(crate) source: SqlSource,
    pub(crate) clock: SystemClock,
    pub(crate) standins: BTreeMap<String, Standin>,
    pub(crate) tmp: tempfile::TempDir,
}

fn real_kwbase() -> Option<PathBuf> {
    std::env::var_os("KWDB_SCALE_KWBASE").filter(|path| !path.is_empty()).map(PathBuf::from)
}

#[derive(PartialEq)]
enum Tls {
    Off,
    On,
}

fn set_up(tls: Tls, hosts: usize, adjust: impl Fn(&str, &mut Standin, &LabInfo)) -> Bench {
    let secure = tls == Tls::On;
    let tmp = tempfile::Builder::new().prefix("kwdb-deploy-").tempdir().unwrap();
    let options = LabOptions {
        nodes: MEMBERS,
        speed: 20.0,
        secure,
        ranges: 4,
        kwbase: real_kwbase(),
        ends_with_caller: true,
        ..LabOptions::new(tmp.path().join("lab"))
    };
    let mut lab = Lab::up(options).unwrap().scoped();
    let spare: Vec<LabHost> = (0..hosts).map(|_| lab.add().unwrap()).collect();
    let info = lab.info();

    let mut standins = BTreeMap::new();
    let mut kwbase_hosts: Vec<KwbaseHost> =
        info.hosts[..MEMBERS].iter().map(|host| member_host(info, host)).collect();
    let mut deploy_hosts = Vec::new();
    for (number, reserved) in (1..).zip(&spare) {
        let name = format!("d{number}");
        let ip = format!("127.0.0.{}", 10 + number);
        let mut standin = new_standin(&tmp.path().join(&name), &info.kwbase, ip, reserved);
        standin.secure = secure;
        adjust(&name, &mut standin, info);
        standin.install().unwrap();

        kwbase_hosts.push(kwbase_host(&name, &standin));
        deploy_hosts.push(deploy_host(&name, &standin));
        standins.insert(name, standin);
    }

    let transport = LocalTransport::new(kwbase_hosts.iter().map(|h| h.name.clone()));
    let kwbase = Kwbase::new(Arc::new(transport), kwbase_hosts).unwrap();
    let mut source = SqlSource::builder(info.seeds());
    if let Some(certs) = &info.certs_dir {
        source = source.security(Secure::certs_dir(certs, "root"));
    }

    Bench {
        deploy: DeployScript::new(kwbase, deploy_hosts).unwrap(),
        source: source.build().unwrap(),
        clock: SystemClock::new(),
        standins,
        lab,
        tmp,
    }
}

/// Returns a host with the ports of the lab's host `reserved`, so that concurrent labs do not collide.
fn new_standin(home: &Path, kwbase: &Path, ip: String, reserved: &LabHost) -> Standin {
    let mut standin = Standin::new(home.join("root"), home.join("install"), kwbase, ip);
    standin.port = reserved.address.port().unwrap();
    standin.http_port = reserved.http_address.port().unwrap();
    standin.brpc_port = reserved.brpc_address.port().unwrap();
    standin.waits = (0.2, 0.2);
    standin.start_arg = "--cache=1GiB --max-sql-memory=256MiB".to_owned();
    standin
}

fn text(path: impl AsRef<Path>) -> String {
    path.as_ref().to_str().unwrap().to_owned()
}

fn security(certs: Option<&Path>) -> Security {
    certs.map_or(Security::Insecure, |dir| Security::Certs { certs_dir: text(dir) })
}

fn member_host(info: &LabInfo, host: &LabHost) -> KwbaseHost {
    KwbaseHost {
        program: text(&info.kwbase),
        stores: host.stores.iter().map(|s| StoreSpec::new(text(s))).collect(),
        listen_addr: Some(host.address.clone()),
        http_addr: Some(host.http_address.clone()),
        brpc_addr: Some(host.brpc_address.clone()),
        ..KwbaseHost::new(host.name.clone(), security(info.certs_dir.as_deref()))
    }
}

pub(crate) fn kwbase_host(name: &str, standin: &Standin) -> KwbaseHost {
    let at = |port: u16| Some(Address::new(format!("{}:{port}", standin.address)));
    let certs = standin.at("/etc/kaiwudb/certs");
    KwbaseHost {
        program: program(standin),
        exec_prefix: exec_prefix(standin),
        owner: Owner::Systemd { unit: "kaiwudb".to_owned() },
        stores: vec![StoreSpec::new(text(standin.data_root()))],
        listen_addr: at(standin.port),
        http_addr: at(standin.http_port),
        // A simulated node binds this port only on 127.0.0.1.
        brpc_addr: Some(Address::new(format!("127.0.0.1:{}", standin.brpc_port))),
        env: [("PATH".to_owned(), format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", text(standin.at("/usr/bin"))))]
            .into(),
        ..KwbaseHost::new(name, security(standin.secure.then_some(certs.as_path())))
    }
}

/// Returns the path of kwbase as seen through the host's `exec_prefix`.
pub(crate) fn program(standin: &Standin) -> String {
    if standin.container { PROGRAM_IN_CONTAINER.to_owned() } else { text(standin.program()) }
}

pub(crate) fn exec_prefix(standin: &Standin) -> Vec<String> {
    let docker = text(standin.at("/usr/bin/docker"));
    let prefix = [&docker, "exec", "-i", "kaiwudb-container"].map(str::to_owned);
    if standin.container { prefix.to_vec() } else { Vec::new() }
}

pub(crate) fn deploy_host(name: &str, standin: &Standin) -> DeployHost {
    DeployHost { root: text(&standin.root), ..DeployHost::new(name, text(&standin.install_dir)) }
}

impl Bench {
    pub(crate) fn with_hosts(hosts: usize) -> Self {
        Self::adjusted(hosts, |_, _, _| {})
    }

    /// Like [`with_hosts`](Self::with_hosts), but passes each host and its name to `adjust` before its
    /// installation.
    pub(crate) fn adjusted(hosts: usize, adjust: impl Fn(&str, &mut Standin, &LabInfo)) -> Self {
        set_up(Tls::Off, hosts, adjust)
    }

    /// Like [`adjusted`](Self::adjusted), but secure.
    pub(crate) fn secure(hosts: usize, adjust: impl Fn(&str, &mut Standin, &LabInfo)) -> Self {
        set_up(Tls::On, hosts, adjust)
    }

    pub(crate) fn members(&self) -> &[LabHost] {
        &self.lab.info().hosts[..MEMBERS]
    }

    pub(crate) fn via(&self) -> Gateway {
        first_member(self.lab.info())
    }

    pub(crate) fn address(&self, name: &str) -> Address {
        let standin = &self.standins[name];
        Address::new(format!("{}:{}", standin.address, standin.port))
    }

    pub(crate) fn file(&self, name: &str, path: &str) -> PathBuf {
        self.standins[name].at(path)
    }

    pub(crate) fn read(&self, name: &str, path: &str) -> String {
        fs::read_to_string(self.file(name, path)).unwrap()
    }

    pub(crate) fn write(&self, name: &str, path: &str, content: &str) {
        fs::write(self.file(name, path), content).unwrap();
    }

    /// Edits a file of a host, which must contain `from`. Returns the previous content.
    #[track_caller]
    pub(crate) fn replace_in_file(&self, name: &str, path: &str, from: &str, to: &str) -> String {
        let previous = self.read(name, path);
        assert!(previous.contains(from), "{previous}");
        self.write(name, path, &previous.replace(from, to));
        previous
    }

    pub(crate) fn systemctl(&self, name: &str, verb: &str) -> Output {
        Command::new(self.file(name, "/usr/bin/systemctl")).args([verb, "kaiwudb"]).output().unwrap()
    }

    pub(crate) fn start_request(&self, name: &str) -> StartNode {
        StartNode {
            host: name.into(),
            mode: StartMode::MultiReplica,
            join: self.lab.info().join(),
            deadline: DEADLINE,
        }
    }

    /// Starts a node with `deploy.sh join`.
    pub(crate) async fn join(&self, name: &str) {
        let outcome = self.deploy.start(&self.start_request(name)).await.unwrap();
        assert_eq!(outcome, StartOutcome::Started, "{name}");
    }

    pub(crate) fn stop_request(&self, node: NodeId, name: &str) -> StopNode {
        StopNode {
            node,
            address: self.address(name),
            host: Some(name.into()),
            via: self.via(),
            deadline: DEADLINE,
        }
    }

    /// Returns the command lines of the processes that contain both this bench's directory and `word`.
    pub(crate) fn processes(&self, word: &str) -> Vec<String> {
        let home = text(self.tmp.path());
        let matching_line = |entry: fs::DirEntry| {
            let bytes = fs::read(entry.path().join("cmdline")).ok()?;
            let line = String::from_utf8_lossy(&bytes).replace('\0', " ");
            (line.contains(&home) && line.contains(word)).then_some(line)
        };
        fs::read_dir("/proc").unwrap().filter_map(Result::ok).filter_map(matching_line).collect()
    }

    #[track_caller]
    pub(crate) fn assert_no_process_on(&self, name: &str) {
        assert_eq!(self.processes(&format!("/{name}/")), Vec::<String>::new(), "a process is left on {name}");
    }

    /// Asserts that a host has no leftover output files, backups of a join, or backups made by `sed -iq`.
    #[track_caller]
    pub(crate) fn assert_no_leftovers(&self, name: &str) {
        let mut leftovers: Vec<String> = fs::read_dir(&self.standins[name].install_dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|file| !["deploy.sh", "log", "decommission_progress"].contains(&file.as_str()))
            .collect();
        for backup in ["/etc/kaiwudb/before-join", &format!("{UNIT}q"), &format!("{COMPOSE}q")] {
            if self.file(name, backup).exists() {
                leftovers.push(backup.to_owned());
            }
        }
        assert_eq!(leftovers, Vec::<String>::new(), "left on {name}");
    }
}

/// Stops the nodes of the fake units. They are not child processes, so nothing else would stop them.
impl Drop for Bench {
    fn drop(&mut self) {
        for standin in self.standins.values() {
            let systemctl = standin.at("/usr/bin/systemctl");
            let unit = standin.at(UNIT);
            if let Ok(unit_text) = fs::read_to_string(&unit) {
                let quick = unit_text.replace("[Service]", "[Service]\nTimeoutStopSec=1");
                let _ = fs::write(&unit, quick);
            }
            let _ = Command::new(systemctl).args(["stop", "kaiwudb"]).status();
        }
    }
}
