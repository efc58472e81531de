//! Tests the checks on the facts from inspecting hosts. Each case causes one finding.

mod certs;
mod clocks;
mod control_host;
mod disks;
mod identity;
mod installation;
mod join_lists;
mod limits;
mod network;
mod old_data;
mod owners;
mod services;

use crate::support::Asked;
use kwdb_scale_core::assess::{Assessment, Finding, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{
    CertificateDirectory, LocalNetwork, Machine, Placement, ScriptFacts, StoreContent, Unit,
};
use kwdb_scale_core::observation::{Observation, Reach, Service};
use kwdb_scale_core::owner::{Described, StartLine};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::PortState;
use kwdb_scale_core::topology::{Address, StartMode};

use crate::support::{
    Cluster, address, assess, checks_with, host, partition_zone, replace, scale_in, scale_out,
};
use crate::support_machine::{certificates, machine, process};

const NEW_HOST: u32 = 6;
/// The store of the new host.
const STORE: &str = "/data/n6";
/// Stands in a table where other cases have the words of the expected refusal.
const ACCEPTED: Option<&str> = None;

fn absent<T>() -> Fact<Option<T>> {
    Fact::Known(None)
}

/// Five members and a joining host, each on its own machine. All connections between them work.
struct Scene {
    cluster: Cluster,
    reach: Vec<Reach>,
}

impl Scene {
    /// Creates the insecure members h1 to h5 and the new host h6, none of which causes a warning.
    fn five_members() -> Self {
        let mut cluster = Cluster::new(5);
        for node in 1..=NEW_HOST {
            let mut machine = machine(&format!("/data/n{node}"));
            if let Fact::Known(networks) = &mut machine.addresses {
                networks.push(LocalNetwork { ip: address(node).host().parse().unwrap(), prefix: 32 });
            }
            if node != NEW_HOST {
                machine.processes = Fact::Known(vec![process(&format!("/data/n{node}"))]);
            }
            cluster.host_mut(node).machine = Some(Box::new(machine));
            let entry = cluster.inventory.hosts.get_mut(&host(node)).unwrap();
            entry.brpc_address = Some(Address::new(format!("{}:27257", entry.address.host())));
        }

        let mut reach = Vec::new();
        for node in 1..NEW_HOST {
            for service in [Service::Rpc, Service::Brpc] {
                let to = |node: u32| match service {
                    Service::Brpc => cluster.inventory.hosts[&host(node)].brpc_address.clone().unwrap(),
                    _ => address(node),
                };
                let open = Fact::Known(PortState::Open);
                reach.push(Reach { from: host(NEW_HOST), to: to(node), service, state: open });
                // Nothing listens on the new host yet, so it refuses the connection, which proves that it is
                // reachable.
                let refused = Fact::Known(PortState::Closed);
                reach.push(Reach { from: host(node), to: to(NEW_HOST), service, state: refused });
            }
        }
        Self { cluster, reach }
    }

    /// Like [`Self::five_members`], with valid certificates on every host. No host has the CA's key.
    fn secure() -> Self {
        let mut scene = Self::five_members();
        for node in 1..=NEW_HOST {
            let now = scene.cluster.now;
            let names = [address(node).host().to_owned()];
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            scene.machine(node).certificates = Fact::Known(Some(certificates(now, &names)));
            if let Fact::Known(Some(installed)) = &mut scene.machine(node).installed {
                installed.security = "tls".into();
            }
            scene.cluster.host_mut(node).secure = true;
        }
        scene
    }

    fn machine(&mut self, node: u32) -> &mut Machine {
        self.cluster.host_mut(node).machine.as_deref_mut().unwrap()
    }

    fn certs_dir(&mut self, node: u32) -> &mut CertificateDirectory {
        match &mut self.machine(node).certificates {
            Fact::Known(Some(dir)) => dir,
            other => panic!("{other:?}"),
        }
    }

    fn observe(&self) -> Observation {
        let mut observation = self.cluster.observe();
        observation.reach = self.reach.clone();
        observation
    }

    fn assess(&self, operation: impl Into<Asked>) -> Assessment {
        assess(&self.observe(), &self.cluster.request(operation), &Policy::default())
    }

    fn finding(&self, operation: impl Into<Asked>, check: &str) -> Option<Finding> {
        self.assess(operation).findings.into_iter().find(|finding| finding.check == check)
    }

    #[track_caller]
    fn assert_allows(&self, operation: impl Into<Asked>) {
        let assessment = self.assess(operation);
        assert!(!assessment.refused(), "{:#?}", assessment.findings);
    }

    #[track_caller]
    fn assert_join_has_no_warning(&self) {
        let warnings = checks_with(&self.assess(scale_out(&[NEW_HOST])), Severity::Warn);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    /// Asserts that there is exactly one warning, refusal or `host-untold` finding, with this check and
    /// severity, and that it contains all of `words`.
    #[track_caller]
    fn assert_only_finding(
        &self,
        operation: impl Into<Asked>,
        severity: Severity,
        check: &str,
        words: &[&str],
    ) {
        let assessment = self.assess(operation);
        let all: Vec<String> = assessment
            .findings
            .iter()
            .filter(|f| !f.check.starts_with("note-"))
            .map(ToString::to_string)
            .collect();

        let notable =
            assessment.findings.iter().filter(|f| f.severity > Severity::Info || f.check == "host-untold");
        // The scenes run V3.2.1, of which every change of time-series data is warned.
        let notable: Vec<_> = notable.filter(|f| f.check != "ts-release").collect();
        assert_eq!(notable.len(), 1, "{all:#?}");
        assert_eq!((notable[0].check.as_str(), notable[0].severity), (check, severity), "{all:#?}");

        let text = notable[0].to_string();
        assert!(notable[0].severity == Severity::Info || notable[0].cure.is_some(), "{text}");
        assert_contains_all(&text, words);
    }

    #[track_caller]
    fn assert_join_refused(&self, check: &str, words: &[&str]) {
        self.assert_only_finding(scale_out(&[NEW_HOST]), Severity::Refuse, check, words);
        // A replacement by this host must be refused too.
        let replaced = self.assess(replace(&[5], &[NEW_HOST]));
        assert!(replaced.refusals().any(|f| f.check == check), "{:#?}", replaced.findings);
    }

    #[track_caller]
    fn assert_join_warns(&self, check: &str, words: &[&str]) {
        self.assert_only_finding(scale_out(&[NEW_HOST]), Severity::Warn, check, words);
    }
}

#[track_caller]
fn assert_contains_all(text: &str, phrases: &[&str]) {
    for phrase in phrases {
        assert!(text.contains(phrase), "'{phrase}' is not in: {text}");
    }
}

#[track_caller]
fn assert_refusal(refusals: &[String], expected: Option<&str>) {
    match expected {
        None => assert!(refusals.is_empty(), "{refusals:?}"),
        Some(words) => assert!(refusals.len() == 1 && refusals[0].contains(words), "{words}: {refusals:?}"),
    }
}

#[test]
fn suitable_machines_cause_no_warning() {
    for scene in [Scene::five_members(), Scene::secure()] {
        for operation in [scale_out(&[NEW_HOST]), scale_in(&[5]), replace(&[5], &[NEW_HOST])] {
            let assessment = scene.assess(operation);
            let warnings_and_unknowns: Vec<String> = assessment
                .findings
                .iter()
                .filter(|f| f.severity > Severity::Info || f.check == "host-untold")
                .map(ToString::to_string)
                .collect();
            assert!(warnings_and_unknowns.is_empty(), "{warnings_and_unknowns:#?}");
        }
    }
}

fn inactive_unit() -> Unit {
    Unit {
        active: "inactive".into(),
        enabled: "enabled".into(),
        main_pid: None,
        user: Some("kaiwudb".into()),
        starts: start_line_joining(&["10.0.0.1:26257"]),
    }
}

fn active_unit(main_pid: u32) -> Unit {
    Unit { active: "active".into(), main_pid: Some(main_pid), ..inactive_unit() }
}

fn new_host_configuration() -> Described {
    Described { stores: vec![STORE.into()], address: Some(address(NEW_HOST)), ..Described::default() }
}

fn start_line_joining(addresses: &[&str]) -> Option<StartLine> {
    let join = addresses.iter().copied().map(Address::new).collect();
    Some(StartLine {
        start_mode: Some(StartMode::MultiReplica),
        join,
        stores: vec![STORE.into()],
        insecure: true,
        address: Some(address(NEW_HOST)),
        ..StartLine::default()
    })
}

fn deploy_script_with(change: impl Fn(&mut ScriptFacts)) -> Option<Fact<ScriptFacts>> {
    let mut facts = ScriptFacts {
        unusable: vec![],
        unfit: vec![],
        archive: Some(true),
        archive_fault: None,
        archive_authority: None,
        address: Some("10.0.0.6".into()),
    };
    change(&mut facts);
    Some(Fact::Known(facts))
}

#[test]
fn warns_about_a_members_host_that_cannot_be_inspected() {
    let mut scene = Scene::five_members();
    let why = "'h4' presented the ssh-ed25519 key SHA256:x, but /root/.ssh/known_hosts line 7 has another: \
               if the key was changed on purpose, correct that line";
    scene.cluster.hosts.insert(host(4), Fact::unknown(why));

    let words = ["host h4", "known_hosts line 7", "correct that line", "check host h4 again"];
    scene.assert_join_warns("hosts-of-members", &words);
    scene.assert_only_finding(scale_in(&[5]), Severity::Warn, "hosts-of-members", &words);
}

#[test]
fn refuses_a_new_host_with_an_unwritable_output_file() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).output_fault = Some("the directory /var/log/kw is not there".into());
    scene.assert_join_refused(
        "host-writable",
        &["output of the start on host h6", "/var/log/kw is not there", "output_file"],
    );
}

fn fill_store_of_node_2(scene: &mut Scene, files: &[&str]) {
    let store = &mut scene.cluster.host_mut(2).stores[0];
    store.content = Fact::Known(StoreContent::InUse(files.iter().map(|&name| name.to_owned()).collect()));
    store.advertised = Fact::Known(Some(address(2)));
}

fn scene_where_new_host_has_the_store_of_node_2() -> Scene {
    let mut scene = Scene::five_members();
    fill_store_of_node_2(&mut scene, &["kwbase.start_mode", "CURRENT"]);
    let original = scene.cluster.host_mut(2).stores[0].clone();
    let store = &mut scene.cluster.host_mut(NEW_HOST).stores[0];
    store.content = original.content;
    store.advertised = original.advertised;
    scene
}

#[test]
fn store_that_the_members_own_machine_has_too_is_called_a_copy() {
    let mut scene = scene_where_new_host_has_the_store_of_node_2();
    let words = ["a copy of node 2", "keep node 2 on host h2", "kill -9", "/data/n6 aside"];
    scene.assert_join_refused("host-store-empty", &words);

    scene.machine(NEW_HOST).processes = Fact::Known(vec![process(STORE)]);
    let running = scene.finding(scale_out(&[NEW_HOST]), "host-not-running").unwrap();
    assert_contains_all(&running.to_string(), &words);
}

#[test]
fn store_that_may_be_the_members_own_directory_is_left_alone() {
    let mut shared_disk = scene_where_new_host_has_the_store_of_node_2();
    let Fact::Known(space) = &mut shared_disk.machine(NEW_HOST).file_systems[0].space else { panic!() };
    space.source = "filer:/kwdb".to_owned();

    let mut same_machine = scene_where_new_host_has_the_store_of_node_2();
    let addresses = same_machine.machine(NEW_HOST).addresses.clone();
    same_machine.machine(2).addresses = addresses;

    for scene in [shared_disk, same_machine] {
        let finding = scene.finding(scale_out(&[NEW_HOST]), "host-store-empty").unwrap();
        assert_contains_all(&finding.to_string(), &["leave it alone"]);
    }
}

/// Without the file `kwbase.start_mode` in its store, a running node cannot be started again.
#[test]
fn warns_about_a_member_whose_store_lacks_the_start_mode_file() {
    let mut scene = Scene::five_members();
    fill_store_of_node_2(&mut scene, &["CURRENT", "logs"]);
    scene.assert_join_warns(
        "members-startable",
        &["node 2 on host h2", "/data/n2 has no kwbase.start_mode", "write 'start'"],
    );

    fill_store_of_node_2(&mut scene, &["kwbase.start_mode", "CURRENT", "logs"]);
    let found = scene.assess(scale_out(&[NEW_HOST])).findings;
    assert!(found.iter().all(|f| f.check != "members-startable"), "{found:?}");
}

#[test]
fn reports_all_unknown_facts_of_a_host_in_one_finding() {
    let mut scene = Scene::five_members();
    let machine = scene.machine(NEW_HOST);
    machine.limits.max_map_count = Fact::unknown("the host did not say");
    machine.clock = Fact::unknown("no clock to compare with was given");
    let words = ["h6", "vm.max_map_count: the host did not say", "clock: no clock"];
    scene.assert_only_finding(scale_out(&[NEW_HOST]), Severity::Info, "host-untold", &words);

    scene.cluster.host_mut(NEW_HOST).machine = None;
    scene.assert_only_finding(
        scale_out(&[NEW_HOST]),
        Severity::Info,
        "host-untold",
        &["its machine was not inspected"],
    );
}

/// A zone constraint demands one replica in `region=NODE5`, where the leaving node 5 is the only member. So
/// its replacement must be in that region too.
#[test]
fn a_new_host_counts_for_the_constraints_that_it_meets() {
    let refusals_with_locality = |locality: &str| {
        let mut scene = Scene::five_members();
        scene.cluster.zones.push(partition_zone("constraints = '{+region=NODE5: 1}'"));
        let mut placement = Placement::default();
        placement.locality = locality.into();
        scene.cluster.host_mut(NEW_HOST).placement = Some(placement);
        checks_with(&scene.assess(replace(&[5], &[NEW_HOST])), Severity::Refuse)
    };

    assert_eq!(refusals_with_locality("region=other"), ["constraints-block"]);
    assert_eq!(refusals_with_locality("region=NODE5"), [""; 0]);
}
