//! A service with a controller. Each of its instances is a process, so that it can be killed.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use kwdb_scale::controller::{Controller, Desired, Fence, Limits, Overview, Platform, Report};
use kwdb_scale::{Cluster, HostName, async_trait};
use kwdb_scale_sim::lab::Lab;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::faults::{Clients, Cut};
use crate::netns;
use crate::postgres::{PASSWORD, Postgres};
use crate::store::with_store;
use crate::support::{Case, Running, TestLab};

const PATIENT: &str = "KWDB_SCALE_PATIENT_CONTROLLER";
const SPEED: u32 = 5;
const FENCING_SPEED: u32 = 20;
const LOST_AFTER: Duration = Duration::from_secs(10);

pub(crate) fn keeps_the_desired_members_although_one_of_two_instances_is_killed(case: &Case) {
    let Some(server) = Postgres::start() else { return };
    let lab = case.lab(4, SPEED, &["--ranges", "20"]);
    for _spare in ["n5", "n6"] {
        lab.lab_command("add", &[]);
    }
    // Only real nodes store rows. On those, clients write throughout, and no row may be missing at the end.
    let clients = case.real.is_some().then(|| Clients::start(&lab));
    lab.wait_until_members_know_all_stores();

    // Two instances of the service share a lock and their journals in PostgreSQL.
    fs::write(lab.inside("password"), PASSWORD).unwrap();
    set_desired_members(&lab, "n1 n2 n3 n4");
    let cluster_files = ["a", "b"]
        .map(|name| lab.edited(&format!("{name}.toml"), |text| with_store(&text, name, &server.address())));
    let mut instances = Vec::from(cluster_files.each_ref().map(|file| start_instance(case, file)));

    // n3 is lost. The instance that replaces it is killed halfway.
    lab.lab_command("kill", &["n3"]);
    let mut acting = None;
    case.until("a spare has joined", 180, || {
        instances.iter_mut().for_each(Running::assert_running);
        acting = instances.iter().position(|instance| instance.stderr().contains("joined as node 5"));
        acting.is_some()
    });
    instances.remove(acting.unwrap()).signal(Signal::KILL);

    // The other instance finishes the replacement. n3 has been fenced (switched off) only once.
    let mut survivor = instances.remove(0);
    await_members(case, &lab, &mut survivor, &[1, 2, 4, 5]);
    assert_eq!(fs::read_to_string(lab.inside("fenced")).unwrap(), "n3\n");
    assert!(survivor.stderr().contains("decided: resume"), "{}", survivor.stderr());

    // Add n6. The list may still name n3, because the controller counts its replacement n5 instead.
    set_desired_members(&lab, "n1 n2 n3 n4 n6");
    await_members(case, &lab, &mut survivor, &[1, 2, 4, 5, 6]);

    // Remove n2.
    set_desired_members(&lab, "n1 n3 n4 n6");
    await_members(case, &lab, &mut survivor, &[1, 4, 5, 6]);

    survivor.signal(Signal::TERM);
    let log = survivor.end(case).exit(0).stderr;
    assert!(!log.contains("alert:"), "{log}");

    let history = lab.kwscale_with(&cluster_files[0], &["history", "--format", "json"]).exit(0).json();
    let results = history["operations"].as_array().unwrap().iter().map(|operation| &operation["result"]);
    assert_eq!(Vec::from_iter(results), ["done"; 3], "the replacement, the scale-out and the scale-in");

    if let Some(clients) = clients {
        let rows = clients.stop_and_verify_rows(&lab);
        println!("{rows} rows of each kind can be read");
    }
}

/// The node still runs, so the controller must fence it (switch it off) before it replaces it.
pub(crate) fn fences_a_frozen_node(case: &Case) {
    assert_n3_is_fenced_and_replaced_after(case, |lab| {
        if case.real.is_some() {
            netns::on(lab, "n3", &["sh", "-c", "kill -STOP $(cat /run/kwbase.pid)"]);
        } else {
            Lab::open(&lab.inside("")).unwrap().freeze("n3", true).unwrap();
        }
    });
}

/// The node still runs, so the controller must fence it (switch it off) before it replaces it.
pub(crate) fn fences_a_node_that_is_cut_off(case: &Case) {
    assert_n3_is_fenced_and_replaced_after(case, |lab| {
        Cut::Isolate("n3".to_owned()).begin(case, lab);
    });
}

fn assert_n3_is_fenced_and_replaced_after(case: &Case, disable_n3: impl Fn(&TestLab<'_>)) {
    if !netns::can_create_hosts("controller_fences") {
        return;
    }

    let lab = case.lab(3, FENCING_SPEED, &["--ranges", "5", "--hosts", "netns"]);
    let clients = case.real.is_some().then(|| Clients::start(&lab));
    lab.wait_until_members_know_all_stores();

    set_desired_members(&lab, "n1 n2 n3");
    let mut instance = start_instance(case, &lab.cluster_file());
    disable_n3(&lab);
    case.until("the controller asks for a spare", 120, || instance.stderr().contains("no spare is free"));

    // SIGHUP makes the instance read the configuration with the new host.
    lab.lab_command("add", &[]);
    instance.signal(Signal::HUP);
    await_members(case, &lab, &mut instance, &[1, 2, 4]);
    assert_eq!(fs::read_to_string(lab.inside("fenced")).unwrap(), "n3, which ran\n");

    instance.signal(Signal::TERM);
    let log = instance.end(case).exit(0).stderr;
    assert_eq!(
        (log.matches("alert:").count(), log.matches("cleared:").count()),
        (1, 1),
        "only the missing spare is alerted, and then cleared: {log}"
    );

    if let Some(clients) = clients {
        println!("all {} rows of each kind are kept", clients.stop_and_verify_rows(&lab));
    }
}

pub(crate) fn set_desired_members(lab: &TestLab<'_>, members: &str) {
    fs::write(lab.inside("members.new"), members).unwrap();
    fs::rename(lab.inside("members.new"), lab.inside("members")).unwrap();
}

fn start_instance(case: &Case, file: &str) -> Running {
    let mut command = Command::new(env::current_exe().unwrap());
    case.start_command(command.args(["--controller", file]), format!("controller {file}"))
}

/// Starts an instance with the default limits.
pub(crate) fn start_patient_instance(case: &Case, file: &str) -> Running {
    let mut command = Command::new(env::current_exe().unwrap());
    case.start_command(command.args(["--controller", file]).env(PATIENT, "1"), format!("controller {file}"))
}

#[track_caller]
fn await_members(case: &Case, lab: &TestLab<'_>, instance: &mut Running, members: &[u64]) {
    case.until("the cluster has the desired members", 400, || {
        instance.assert_running();
        let is_idle = instance.stderr().trim_end().ends_with("nothing to do");
        is_idle
            && lab
                .try_status()
                .is_some_and(|status| status.members() == members && status.are_ranges_healthy())
    });
}

/// The main function of an instance.
pub(crate) async fn instance(file: &str) {
    let lab = LabSite(Path::new(file).parent().unwrap().to_owned());
    let mut limits = Limits::default();
    if env::var_os(PATIENT).is_none() {
        limits.interval = Duration::from_secs(1);
        limits.lost_after = LOST_AFTER;
        limits.remove_after = Duration::from_secs(2);
        limits.between_changes = Duration::from_secs(2);
    }

    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let controller =
        Controller::new(Cluster::open(file).await.unwrap(), lab.clone()).fence(lab).limits(limits);

    let handle = controller.handle();
    let mut hangup = signal(SignalKind::hangup()).unwrap();
    let reloading = async {
        while hangup.recv().await.is_some() {
            handle.set_cluster(Cluster::open(file).await.unwrap()).await.unwrap();
        }
    };

    tokio::select! {
        () = controller.run_until(terminate.recv()) => {}
        () = reloading => {}
    }
}

/// The directory of a lab.
#[derive(Clone)]
struct LabSite(PathBuf);

#[async_trait]
impl Platform for LabSite {
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        let members = fs::read_to_string(self.0.join("members"))?;
        let desired = Desired::members(members.split_whitespace()).spares(overview.new_hosts.clone());
        Ok(desired.options(|change| change.await_balance(false)))
    }

    fn report(&self, report: &Report) {
        eprintln!("{report}");
    }
}

#[async_trait]
impl Fence for LabSite {
    async fn fence(&self, host: &HostName) -> Result<(), Box<dyn Error + Send + Sync>> {
        let lab = Lab::open(&self.0)?;
        let mut line = host.to_string();
        if lab.runs(host.as_str())? {
            lab.kill(host.as_str())?;
            line.push_str(", which ran");
        }

        let earlier = fs::read_to_string(self.0.join("fenced")).unwrap_or_default();
        Ok(fs::write(self.0.join("fenced"), format!("{earlier}{line}\n"))?)
    }
}
