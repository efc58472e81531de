//! Several clusters that share a folder or a PostgreSQL server.

use std::error::Error;
use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use kwdb_scale::controller::{Controller, Desired, Fence, Limits, Overview, Platform, Report};
use kwdb_scale::sim::World;
use kwdb_scale::{ClusterBuilder, HostName, async_trait};
use tokio::time::{Instant, sleep_until};

use crate::postgres::Postgres;
use crate::support::{Case, Out, REFUSED, STOPPED, TestLab, USAGE, copy_from};

/// A lab of four members and the spare n5, with one file that has its id and one that has not.
struct Site<'a> {
    lab: TestLab<'a>,
    files: [String; 2],
    id: String,
}

impl<'a> Site<'a> {
    fn new(case: &'a Case, label: &str, folder: &std::path::Path) -> Self {
        let lab = case.gated_lab(4, &["--ranges", "100"]);
        lab.lab_command("add", &[]);
        let id = lab.status().0["cluster_id"].as_str().unwrap().to_owned();
        let files = ["", "-bare"].map(|suffix| format!("{}/{label}{suffix}.toml", folder.display()));

        let text = fs::read_to_string(lab.cluster_file()).unwrap().replace("\"lab\"", &format!("{label:?}"));
        fs::write(&files[0], &text).unwrap();
        fs::write(&files[1], text.replace("\nid = ", "\n# id = ")).unwrap();
        Self { lab, files, id }
    }

    fn edit(&self, edit: impl Fn(String) -> String) {
        for file in &self.files {
            fs::write(file, edit(fs::read_to_string(file).unwrap())).unwrap();
        }
    }

    fn run(&self, args: &[&str]) -> Out {
        self.lab.kwscale_with(&self.files[0], args)
    }

    fn plan(&self, change: &[&str]) -> String {
        let plan = self.lab.path("plan.json");
        self.run(&[&["plan", "-o", &plan, "--wait-healthy", "3m"], change].concat()).exit(0);
        plan
    }

    fn change(&self, change: &[&str]) {
        self.run(&["apply", &self.plan(change), "--yes"]).exit(0);
    }

    fn switch_off(&self, hosts: &[&str]) {
        for host in hosts {
            self.lab.lab_command("kill", &[host]);
        }
    }

    fn assert_cannot_be_read(&self, own_goal: &str, other_goal: &str) {
        for file in &self.files {
            let status = self.lab.kwscale_with(file, &["status"]).exit(REFUSED).says(&[own_goal]);
            assert!(!status.to_string().contains(other_goal), "{status}");
            self.lab
                .kwscale_with(file, &["plan", "scale-in", "2", "--finish", "leave-drained"])
                .exit(REFUSED)
                .says(&["cannot be read"]);
        }
    }
}

/// Both files list north's n5, which north takes. North's n4 then moves to south, and stays in north's file.
fn entangled_sites<'a>(case: &'a Case, folder: &std::path::Path) -> [Site<'a>; 2] {
    let [north, south] = ["north", "south"].map(|label| Site::new(case, label, folder));
    let spare = north.lab.listen_addr("n5");
    south.edit(|text| text.replace(&south.lab.listen_addr("n5"), &north.lab.listen_addr("n4")));
    south.edit(|text| {
        format!("{text}\n[[host]]\nname = \"n6\"\ntransport = \"local\"\nlisten_addr = \"{spare}\"\n")
    });

    north.change(&["replace", "n4", "--with", "n5"]);
    south.change(&["scale-out", "n5", "--no-await-balance"]);
    [north, south]
}

pub(crate) fn site_that_is_off_never_leads_to_the_other(case: &Case) {
    let folder = tempfile::tempdir().unwrap();
    let [north, south] = entangled_sites(case, folder.path());
    for site in [&north, &south] {
        for file in &site.files {
            let status = site.lab.kwscale_with(file, &["status", "--format", "json"]).exit(0);
            let status = status.says(&["journals-shared"]).json();
            assert_eq!([&status["cluster_id"], &status["last"]["cluster_id"]], [&site.id; 2]);
        }
    }
    north
        .lab
        .kwscale_with(&north.files[1], &["plan", "scale-in", "2"])
        .exit(REFUSED)
        .says(&["id-missing", &south.id]);
    north.run(&["safe-to-wipe", "4"]).exit(REFUSED).says(&[&south.id, "has last had a node"]);

    north.switch_off(&["n1", "n2", "n3", "n5"]);
    north.assert_cannot_be_read("last operation: replace", "scale-out");
    assert_eq!(south.lab.status().members(), [1, 2, 3, 4, 5]);

    let dir = north.lab.inside("").display().to_string();
    for start in
        ["n1", "n2", "n3", "n5"].map(|host| case.start(&["lab", "restart", "--dir", &dir, host], &[]))
    {
        start.end(case).exit(0);
    }
    let is_north_whole = || north.lab.try_status().is_some_and(|status| status.members() == [1, 2, 3, 5]);
    case.until("north is back", 60, is_north_whole);

    south.switch_off(&["n1", "n2", "n3", "n4"]);
    // The lab does not know n5 by its new address.
    case.paste(&format!("kill -9 $(cat {})", south.lab.inside("nodes/n5/pid").display())).exit(0);
    south.assert_cannot_be_read("last operation: scale-out", "(node 4)");
    assert!(is_north_whole());
}

pub(crate) fn seed_that_leads_to_another_cluster_than_the_journals_is_refused(case: &Case) {
    let folder = tempfile::tempdir().unwrap();
    let [north, south] = ["north", "south"].map(|label| Site::new(case, label, folder.path()));
    north.change(&["scale-out", "n5", "--no-await-balance"]);
    north.edit(|text| text.replace("seeds = []", &format!("seeds = [\"{}\"]", south.lab.listen_addr("n1"))));

    for command in [&["plan", "scale-in", "4"][..], &["ok-to-stop", "4"]] {
        north.lab.kwscale_with(&north.files[1], command).exit(REFUSED).says(&[&north.id, "put the id"]);
    }
}

pub(crate) fn repair_runs_once_the_other_site_is_paused(case: &Case) {
    let folder = tempfile::tempdir().unwrap();
    let [north, south] = ["north", "south"].map(|label| Site::new(case, label, folder.path()));
    south.switch_off(&["n4"]);
    let repair = south.plan(&["scale-in", "n4", "--gone"]);

    north.lab.hold(copy_from(2));
    let scale_in = north.plan(&["scale-in", "n2", "--pace", "server"]);
    let running = case.start(&["--cluster", &north.files[0], "apply", &scale_in, "--yes"], &[]);
    north.lab.await_gate();

    for file in &south.files {
        let run = |args: &[&str]| south.lab.kwscale_with(file, args);
        run(&["status"]).exit(0).says(&["no operation of this cluster"]);
        for command in ["pause", "watch", "resume"] {
            run(&[command]).exit(USAGE);
        }
        run(&["history"]).exit(0).says(&["scale-in", "none of these operations"]);
        run(&["apply", &repair, "--yes"]).exit(REFUSED).says(&["'north'", "pause"]);
    }

    north.run(&["pause", "--yes"]).exit(0);
    running.end(case).exit(STOPPED);
    south.run(&["apply", &repair, "--yes"]).exit(0);

    south.run(&["history"]).exit(0).says(&["scale-in of n4", &format!("of cluster {}", north.id)]);

    let separate = format!("mkdir south && mv $(grep -l {} kwscale-journal/*.jsonl) south", south.id);
    case.paste(&format!("cd {} && {separate}", folder.path().display())).exit(0);
    south.edit(|text| text.replace("kwscale-journal", "south"));
    for (site, goal) in [(&north, "scale-in of n2"), (&south, "scale-in of n4")] {
        let status = site.run(&["status"]).exit(0).says(&[goal]);
        assert!(!status.stderr.contains("journals-shared"), "{status}");
    }
}

struct Service;

#[async_trait]
impl Platform for Service {
    async fn desired(&self, overview: &Overview) -> Result<Desired, Box<dyn Error + Send + Sync>> {
        Ok(Desired::members(overview.hosts()).spares(overview.new_hosts.clone()))
    }

    fn report(&self, _: &Report) {}
}

#[async_trait]
impl Fence for Service {
    async fn fence(&self, _: &HostName) -> Result<(), Box<dyn Error + Send + Sync>> {
        Ok(())
    }
}

/// `KWDB_SCALE_SITES=200` gives the full size, with 100 connections and five repairs.
pub(crate) fn more_controllers_than_connections_share_a_server(_: &Case) {
    let sites: u32 = std::env::var("KWDB_SCALE_SITES").map_or(30, |sites| sites.parse().unwrap());
    let Some(server) = Postgres::start() else { return };
    server.configure(&format!("max_connections = {}", (sites / 2).max(25)));
    server.down();
    server.up();

    let mut limits = Limits::default();
    limits.lost_after = Duration::from_secs(20);
    let model = World::started(3);
    model.add_host(kwdb_scale::sim::SimHost::numbered(4));

    let serve = async |site: u32| {
        let world = model.fork();
        let store = server.store(&format!("site{site}"));
        let cluster = ClusterBuilder::simulated(&world).store(store).build().await.unwrap();
        let mut controller = Controller::new(cluster, Service).fence(Service).limits(limits.clone());
        let has_lost_a_node = site.is_multiple_of(40);
        if has_lost_a_node {
            world.kill("n2");
        }

        let first = Instant::now() + limits.interval * site / sites;
        for round in 0..2 {
            sleep_until(first + limits.interval * round).await;
            world.advance(limits.interval);
            controller.round().await.unwrap();
            assert!(controller.alerts().is_empty(), "{:?}", controller.alerts());
        }
        assert_eq!(world.node_on("n4").is_some(), has_lost_a_node);

        if has_lost_a_node {
            let by_operator = ClusterBuilder::simulated(&world).store(server.store(&format!("site{site}")));
            let history = by_operator.build().await.unwrap().history().await.unwrap();
            assert!(history.last().unwrap().state().has_ended());
        }
        // It keeps its store until all have ended.
        controller
    };
    crate::support::run(join_all((0..sites).map(serve)));
}

pub(crate) fn only_seed_leaves_by_another_name(case: &Case) {
    let lab = case.lab(4, 20, &[]);
    let id = lab.status().0["cluster_id"].as_str().unwrap().to_owned();
    let seed = lab.listen_addr("n4").replace("127.0.0.1", "localhost");
    lab.rewrite(|_| format!("[cluster]\nsecure = false\nseeds = [\"{seed}\"]\n"));

    let plan = lab.plan(&["scale-in", "4"]);
    assert!(fs::read_to_string(&plan).unwrap().contains("seeds-leave"));
    lab.kwscale(&["apply", &plan, "--yes"]).exit(0);
    lab.kwscale(&["status"]).exit(REFUSED).says(&[&id, "set it as id"]);

    lab.rewrite(|text| format!("{text}id = \"{id}\"\n"));
    assert_eq!(lab.status().members(), [1, 2, 3]);
}
