//! Tests the checks on the facts from inspecting hosts. Each case causes one finding.
mod certs;
mod disks;
mod identity;
mod old_data;
use crate::support_machine as machine;
mod owners;
use crate::support;

use jiff::SignedDuration;
use kwdb_scale_core::assess::{Assessment, Choice, Finding, Severity};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::*;
use kwdb_scale_core::observation::{Observation, Reach, Service};
use kwdb_scale_core::owner::{Described, Owner, StartLine};
use kwdb_scale_core::plan::Step;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{AuthorityFacts, AuthorityKeyFile, PortState};
use kwdb_scale_core::request::{Certificates, ExtraOptions, Finish, Goal, Install, OldData, Request};
use kwdb_scale_core::rows::RangeKind;
use kwdb_scale_core::topology::{Address, StartMode};
use machine::*;
use support::*;

const NEW_HOST: u32 = 6;
/// The store of the new host.
const STORE: &str = "/data/n6";
/// Stands in a table where other cases have the words of the expected refusal.
const ACCEPTED: Option<&str> = None;

/// Returns the fact that an inspection has looked for something, and that it does not exist.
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

    fn assess(&self, operation: Goal) -> Assessment {
        assess(&self.observe(), &self.cluster.request(operation), &Policy::default())
    }

    /// Returns the first finding of `check`.
    fn finding(&self, operation: Goal, check: &str) -> Option<Finding> {
        self.assess(operation).findings.into_iter().find(|finding| finding.check == check)
    }

    #[track_caller]
    fn assert_allows(&self, operation: Goal) {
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
    fn assert_only_finding(&self, operation: Goal, severity: Severity, check: &str, words: &[&str]) {
        let assessment = self.assess(operation);
        let all: Vec<String> = assessment
            .findings
            .iter()
            .filter(|f| !f.check.starts_with("note-"))
            .map(ToString::to_string)
            .collect();

        let notable =
            assessment.findings.iter().filter(|f| f.severity > Severity::Info || f.check == "host-untold");
        let notable: Vec<_> = notable.collect();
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

/// Asserts that there is exactly one refusal, which contains `expected`, or none if none is expected.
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

fn new_host_installed_with(change: impl FnOnce(&mut Installed)) -> Scene {
    let mut scene = Scene::five_members();
    let mut installed = installed(STORE);
    change(&mut installed);
    scene.machine(NEW_HOST).installed = Fact::Known(Some(installed));
    scene
}

/// KWDB's installer records the start mode in line 2 of its file `MODE`.
#[test]
fn refuses_a_single_replica_installation_in_a_multi_replica_cluster() {
    let single = new_host_installed_with(|i| i.start_mode = StartMode::SingleReplica);
    single.assert_join_refused("host-mode", &["h6", "start-single-replica", "line 2"]);
}

/// KWDB's installer records the security mode in line 8 of its file `MODE`.
#[test]
fn refuses_a_secure_installation_in_an_insecure_cluster() {
    let secure = new_host_installed_with(|i| i.security = "tls".into());
    secure.assert_join_refused("host-mode", &["h6", "installed secure", "line 8: tls"]);
}

#[test]
fn warns_about_an_installation_in_a_container_if_commands_run_outside_it() {
    let in_container = new_host_installed_with(|i| i.method = InstallMethod::Container);
    in_container.assert_join_warns("host-installed", &["in a container", "outside"]);
}

/// The start mode does not fit the cluster, but the directories are not those of the new host.
#[test]
fn ignores_the_installation_of_another_node_on_the_same_machine() {
    let other = new_host_installed_with(|i| {
        i.start_mode = StartMode::SingleNode;
        i.place = "/opt/other".into();
        i.data_root = "/data/other".into();
    });
    other.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn refuses_a_new_host_whose_installation_record_is_unreadable() {
    let mut unread = Scene::five_members();
    unread.machine(NEW_HOST).installed = Fact::unknown("it may not be read");
    let found = unread.assess(scale_out(&[NEW_HOST]));
    assert_eq!(checks_with(&found, Severity::Refuse), ["host-mode"]);
}

#[test]
fn warns_about_a_disabled_unit() {
    let mut scene = Scene::five_members();
    let unit = Unit { enabled: "disabled".into(), ..inactive_unit() };
    scene.machine(NEW_HOST).unit = Fact::Known(Some(unit));
    // A disabled unit does not matter unless it starts the node.
    scene.assert_join_has_no_warning();

    scene.cluster.host_mut(NEW_HOST).by_service = true;
    scene.assert_join_warns("host-unit-disabled", &["h6", "reboot"]);
}

#[test]
fn refuses_a_new_host_that_already_runs_kwdb() {
    let mut scene = Scene::five_members();
    // The fixture's process has the id 4711.
    scene.machine(NEW_HOST).processes = Fact::Known(vec![process(STORE)]);
    scene.assert_join_refused("host-not-running", &["h6", "process 4711", STORE]);

    // A process with a different store belongs to another host that shares the machine.
    scene.machine(NEW_HOST).processes = Fact::Known(vec![process("/data/other")]);
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn refuses_a_new_host_with_an_active_unit_unless_that_runs_another_node_on_the_machine() {
    let mut scene = Scene::five_members();
    let other_node = process("/data/other");
    scene.machine(NEW_HOST).processes = Fact::Known(vec![other_node.clone()]);

    let unrelated_pid = 9;
    let active = active_unit(unrelated_pid);
    scene.machine(NEW_HOST).unit = Fact::Known(Some(active.clone()));
    scene.assert_join_refused("host-not-running", &["kaiwudb.service is active"]);

    scene.machine(NEW_HOST).unit = Fact::Known(Some(Unit { main_pid: Some(other_node.pid), ..active }));
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

fn kwdb_container(state: &str) -> Fact<Option<Container>> {
    Fact::Known(Some(Container {
        engine: "docker".into(),
        state: state.into(),
        image: "kwdb".into(),
        returns: None,
        starts: start_line_joining(&["10.0.0.1:26257"]),
    }))
}

/// Returns a scene in which `owner` is configured to start the new node. Commands run inside a container.
fn new_node_started_by(owner: Owner) -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.host_mut(NEW_HOST).by_service = true;

    let machine = scene.machine(NEW_HOST);
    machine.inside = true;
    machine.described = Some(new_host_configuration());
    machine.installed = absent();
    machine.container = absent();
    machine.owner = owner;
    scene
}

#[test]
fn refuses_a_new_host_on_which_a_kwdb_container_runs() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).container = kwdb_container("running");
    scene.assert_join_refused("host-not-running", &["container of kwdb is running"]);

    scene.machine(NEW_HOST).container = kwdb_container("exited");
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn the_container_that_starts_a_new_node_must_exist_but_not_run_yet() {
    let mut scene = new_node_started_by(Owner::Container { engine: "docker".into(), name: "kw7".into() });

    scene.machine(NEW_HOST).container = kwdb_container("exited");
    scene.assert_allows(scale_out(&[NEW_HOST]));

    scene.machine(NEW_HOST).container = kwdb_container("running");
    scene.assert_join_refused("host-not-running", &["container kw7 of kwdb is running"]);

    scene.machine(NEW_HOST).container = absent();
    scene.assert_join_refused("process-owner", &["has no container kw7"]);
}

#[test]
fn the_unit_that_starts_a_new_node_must_exist() {
    let mut scene = new_node_started_by(Owner::Systemd { unit: "kwbase-2".into() });
    scene.machine(NEW_HOST).unit = absent();
    scene.assert_join_refused("process-owner", &["has no unit kwbase-2"]);
}

#[test]
fn the_container_engine_that_starts_a_new_node_must_exist() {
    let mut scene = new_node_started_by(Owner::Container { engine: "docker".into(), name: "kw7".into() });
    scene.machine(NEW_HOST).unit = absent();
    scene.machine(NEW_HOST).container = Fact::unknown("there is no program docker on the host");

    let refused = scene.assess(scale_out(&[NEW_HOST]));
    assert!(
        refused.refusals().any(|f| f.check == "process-owner" && f.message.contains("there is no program"))
    );
}

/// Returns a unit that starts its node as the user kaiwudb.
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

/// Returns a start command that fits the new host's configuration, with this `--join` list.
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

#[test]
fn refuses_a_listen_address_that_the_machine_does_not_have() {
    let mut scene = Scene::five_members();
    // The machine has the addresses 127.0.0.0/8, 192.0.2.6 and 10.0.0.6.
    scene.machine(NEW_HOST).binds = vec!["127.0.0.6:26257".into()];
    scene.assert_allows(scale_out(&[NEW_HOST]));

    scene.machine(NEW_HOST).binds = vec!["127.0.0.6:26257".into(), "10.0.1.6:8080".into()];
    scene.assert_join_refused(
        "host-listen-address",
        &["h6", "10.0.1.6:8080", "it has 192.0.2.6", "reach the right machine"],
    );
}

#[test]
fn listen_addresses_of_a_running_member_are_not_checked() {
    let mut scene = Scene::five_members();
    let not_on_machine = "10.0.1.6:8080";
    scene.machine(5).binds = vec![not_on_machine.into()];

    scene.assert_allows(scale_out(&[NEW_HOST]));
}

#[test]
fn a_listen_address_is_accepted_with_a_note_if_the_machines_addresses_are_unknown() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).binds = vec!["10.0.1.6:8080".into()];
    scene.machine(NEW_HOST).addresses = Fact::unknown("the host has no /proc/net/fib_trie");

    scene.assert_only_finding(
        scale_out(&[NEW_HOST]),
        Severity::Info,
        "host-untold",
        &["addresses: the host has no"],
    );
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

/// kwbase needs 1700 files for each store, and 256 more.
const REQUIRED_FILES: u64 = 1700 + 256;
const RECOMMENDED_FILES: u64 = 15_000;
const MAP_COUNT_OF_LINUX: u64 = 65_530;
const MAP_COUNT_OF_KWDBS_SERVICE: u64 = 10_000_000;

fn new_host_with_hard_file_limit(hard: u64) -> Scene {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).limits.open_files = Fact::Known(Limit { soft: Some(1024), hard: Some(hard) });
    scene
}

#[test]
fn refuses_a_new_host_that_may_open_too_few_files() {
    let scene = new_host_with_hard_file_limit(REQUIRED_FILES - 1);

    scene.assert_join_refused("host-open-files", &["h6 may open 1955 files", "does not start below 1956"]);
}

#[test]
fn limits_of_the_login_do_not_matter_if_a_service_starts_the_node() {
    let mut scene = new_host_with_hard_file_limit(REQUIRED_FILES - 1);
    scene.cluster.host_mut(NEW_HOST).by_service = true;
    scene.assert_join_has_no_warning();
}

/// kwbase raises the soft limit itself. The hard limit here is enough to start, but less than recommended.
#[test]
fn only_the_hard_file_limit_counts() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).limits.open_files =
        Fact::Known(Limit { soft: Some(256), hard: Some(REQUIRED_FILES) });
    scene.assert_join_warns("host-limits", &["1956; kwbase recommends 15000"]);
}

#[test]
fn warns_about_limits_below_the_recommended_ones() {
    let mut scene = new_host_with_hard_file_limit(RECOMMENDED_FILES - 1);
    scene.machine(NEW_HOST).limits.max_map_count = Fact::Known(MAP_COUNT_OF_LINUX);
    scene.assert_join_warns("host-limits", &["14999; kwbase recommends 15000", "65530"]);

    let mut scene = new_host_with_hard_file_limit(RECOMMENDED_FILES);
    scene.machine(NEW_HOST).limits.max_map_count = Fact::Known(MAP_COUNT_OF_KWDBS_SERVICE);
    scene.assert_join_has_no_warning();
}

/// `deploy.sh join` starts the node with KWDB's service, which sets the limits.
#[test]
fn low_limits_cause_no_warning_if_deploy_sh_starts_the_node() {
    let mut scene = new_host_with_hard_file_limit(RECOMMENDED_FILES - 1);
    scene.machine(NEW_HOST).limits.max_map_count = Fact::Known(MAP_COUNT_OF_LINUX);
    // Any value of `script`, even an unknown one, shows that the host uses deploy.sh.
    scene.cluster.host_mut(NEW_HOST).script = Some(Fact::Unknown("not told".into()));

    let warnings = checks_with(&scene.assess(scale_out(&[NEW_HOST])), Severity::Warn);
    assert!(!warnings.contains(&"host-limits".to_owned()));
}

struct Millis {
    ahead: i64,
    uncertainty: i64,
}

fn clock(Millis { ahead, uncertainty }: Millis) -> Fact<ClockOffset> {
    Fact::Known(ClockOffset {
        offset: SignedDuration::from_millis(ahead),
        uncertainty: SignedDuration::from_millis(uncertainty),
    })
}

#[test]
fn refuses_a_new_host_whose_clock_is_certainly_too_far_from_the_members() {
    let mut scene = Scene::five_members();
    // The new host is 450 ± 10 ms ahead and the members 5 ± 10 ms, so they differ by at least 425 ms. The
    // limit is 400 ms.
    scene.machine(NEW_HOST).clock = clock(Millis { ahead: 450, uncertainty: 10 });
    scene.assert_join_refused("host-clock-far", &["h6", "from 5 of 5 others", "425 ms from host h1"]);

    // With an uncertainty of 100 ms, the same offset proves nothing.
    scene.machine(NEW_HOST).clock = clock(Millis { ahead: 450, uncertainty: 100 });
    scene.assert_join_has_no_warning();
}

/// A node keeps running if its clock differs from fewer than half of the members. Here the new host and three
/// of the five members are ahead by more than the limit of 400 ms.
#[test]
fn only_warns_if_the_clock_of_a_new_host_differs_from_a_minority() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).clock = clock(Millis { ahead: 450, uncertainty: 10 });
    for node in 1..=3 {
        scene.machine(node).clock = clock(Millis { ahead: 450, uncertainty: 10 });
    }
    scene.assert_join_warns("host-clock", &["h6", "from 2 of 5 others"]);

    // Members with an unknown clock are not compared, but the other two are still a minority of the five.
    for node in 1..=3 {
        scene.machine(node).clock = Fact::unknown("no clock");
    }
    scene.assert_join_warns("host-clock", &["h6", "from 2 of 2 others"]);
}

#[test]
fn the_operators_clock_counts_only_if_no_members_clock_is_known() {
    let mut scene = Scene::five_members();
    // All hosts are one minute ahead of the operator.
    for node in 1..=NEW_HOST {
        scene.machine(node).clock = clock(Millis { ahead: 60_000, uncertainty: 10 });
    }
    scene.assert_join_has_no_warning();

    for node in 1..NEW_HOST {
        scene.machine(node).clock = Fact::unknown("no clock");
    }
    scene.assert_join_warns("host-clock", &["operator"]);
}

/// Returns the facts of a working `deploy.sh` installation, after applying `change`.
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

/// Returns a secure scene whose new host has a certificate archive where `deploy.sh join` reads it.
fn scene_with_archive(change: impl Fn(&mut ScriptFacts)) -> Scene {
    let mut scene = Scene::secure();
    scene.cluster.host_mut(NEW_HOST).script = deploy_script_with(change);
    scene
}

fn cluster_ca_fingerprint() -> String {
    certificate_of(Scene::secure().certs_dir(NEW_HOST), "ca.crt").fingerprint.clone()
}

/// Returns the refusals of a scale-out that requests certificates from the CA archive.
fn refusals_if_archive_is_requested(scene: &Scene) -> Vec<String> {
    let mut observation = scene.observe();
    observation.authority = Some(Fact::Known(AuthorityFacts {
        place: "host h1".into(),
        fingerprint: cluster_ca_fingerprint(),
        not_after: jiff::Timestamp::MAX,
        can_sign: Fact::Known(true),
        key: None,
        build: None,
        key_file: None,
        trusted: [("host h1".to_owned(), Fact::Known(cluster_ca_fingerprint()))].into(),
        archive_only: [host(NEW_HOST)].into(),
    }));

    let mut request = scene.cluster.request(scale_out(&[NEW_HOST]));
    request.options.certificates = Certificates::Archive;
    let assessment = assess(&observation, &request, &Policy::default());
    assessment.refusals().map(ToString::to_string).collect()
}

fn remove_certificates_of_new_host(scene: &mut Scene) {
    scene.cluster.host_mut(NEW_HOST).can_authenticate = Fact::Known(false);
    scene.machine(NEW_HOST).certificates = absent();
}

#[track_caller]
fn assert_refused_if_certificates_are_requested_from_archive(scene: &Scene, reason: &str) {
    let refusals = refusals_if_archive_is_requested(scene);
    assert_refusal(&refusals, Some(reason));
    assert_contains_all(&refusals[0], &["script-join", "move it away"]);
}

/// Asserts that the new host's archive does not make up for missing certificates.
#[track_caller]
fn assert_refused_if_host_has_no_certificates(mut scene: Scene) {
    remove_certificates_of_new_host(&mut scene);
    let assessment = scene.assess(scale_out(&[NEW_HOST]));
    assert!(assessment.refusals().any(|f| f.check == "host-certificates"), "{:#?}", assessment.findings);
}

#[test]
fn accepts_a_certificate_archive_of_the_clusters_ca() {
    let mut scene = scene_with_archive(|s| s.archive_authority = Some(Fact::Known(cluster_ca_fingerprint())));
    scene.assert_allows(scale_out(&[NEW_HOST]));
    assert_eq!(refusals_if_archive_is_requested(&scene), [""; 0]);

    // deploy.sh makes the certificates from the archive, so the new host needs none beforehand.
    remove_certificates_of_new_host(&mut scene);
    scene.assert_allows(scale_out(&[NEW_HOST]));
}

/// `deploy.sh join` makes the new host's certificates from an archive on that host. A damaged one is refused
/// whether or not the request asks for such certificates.
#[test]
fn refuses_a_damaged_certificate_archive() {
    let scene =
        scene_with_archive(|s| s.archive_fault = Some("/opt/k/kaiwudb_certs.tar.gz is damaged".into()));

    let part_of_cure = "certificates from the CA archive";
    scene.assert_join_refused("script-join", &["h6", "is damaged", part_of_cure]);
    assert_refused_if_certificates_are_requested_from_archive(&scene, "is damaged");
    assert_refused_if_host_has_no_certificates(scene);
}

/// `deploy.sh join` makes the new host's certificates from an archive on that host. One of another CA is
/// refused whether or not the request asks for such certificates.
#[test]
fn refuses_a_certificate_archive_of_another_ca() {
    let other_fingerprint = "ee".repeat(32);
    let scene = scene_with_archive(|s| s.archive_authority = Some(Fact::Known(other_fingerprint.clone())));

    // Messages shorten the SHA-256 fingerprint. Any of the hosts h1 to h6 may be named for comparison.
    let another_ca = "to another CA (eeeeeeeeeeeeeeee)";
    let differs_from_a_host = format!("{another_ca} than on host h");
    let part_of_cure = "certificates from the CA archive";
    scene.assert_join_refused("script-join", &["h6", differs_from_a_host.as_str(), part_of_cure]);
    assert_refused_if_certificates_are_requested_from_archive(
        &scene,
        &format!("{another_ca} than the cluster's"),
    );
    assert_refused_if_host_has_no_certificates(scene);
}

/// `deploy.sh join` makes the new host's certificates from an archive on that host.
#[test]
fn an_unreadable_certificate_archive_is_only_a_note_if_the_host_has_certificates() {
    let scene = scene_with_archive(|s| s.archive_authority = Some(Fact::unknown("no tar")));

    scene.assert_allows(scale_out(&[NEW_HOST]));
    scene.assert_only_finding(
        scale_out(&[NEW_HOST]),
        Severity::Info,
        "host-untold",
        &["archive of certificates holds: no tar"],
    );
}

/// Without `tar` on the new host, it is unknown whether the CA in the archive is the cluster's.
#[test]
fn refuses_an_unreadable_certificate_archive_if_certificates_must_be_made_from_it() {
    let scene = scene_with_archive(|s| s.archive_authority = Some(Fact::unknown("no tar")));

    assert_refused_if_certificates_are_requested_from_archive(&scene, "is the cluster's is unknown: no tar");
    assert_refused_if_host_has_no_certificates(scene);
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

fn file_named<'a>(dir: &'a mut CertificateDirectory, name: &str) -> &'a mut CertificateFile {
    dir.files.iter_mut().find(|f| f.name == name).unwrap()
}

fn certificate_of<'a>(
    dir: &'a mut CertificateDirectory,
    name: &str,
) -> &'a mut kwdb_scale_core::certificate::Certificate {
    match &mut file_named(dir, name).certificate {
        Some(Fact::Known(certificate)) => certificate,
        other => panic!("{other:?}"),
    }
}

/// A host configuration that cannot work is refused before anything is changed on the host.
#[test]
fn refuses_a_new_host_with_conflicting_ports() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).clashes = vec!["--listen-addr and --brpc-addr have port 26257".into()];
    scene.assert_join_refused(
        "host-ports-free",
        &["host h6", "--brpc-addr have port 26257", "give each a port of its own"],
    );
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

/// The directory in which an operation keeps its temporary certificate files.
const TEMPORARY_DIR: &str = "/etc/kaiwudb/certs.new-20260102T030405Z-0a1b2c3d-1";

fn leftover(path: &str, mode: u32) -> Leftover {
    Leftover { path: path.into(), mode, owner: "root".into() }
}

#[test]
fn warns_about_leftover_certificate_files() {
    let mut scene = Scene::five_members();
    scene.machine(3).leftovers = Fact::Known(vec![leftover("/tmp/kaiwudb_certs", 0o755)]);
    scene.assert_join_warns("host-leftovers", &["host h3: /tmp/kaiwudb_certs (mode 755, of root)"]);
}

#[test]
fn warns_that_temporary_certificate_files_may_belong_to_an_unfinished_operation() {
    let mut scene = Scene::five_members();
    let key = format!("{TEMPORARY_DIR}/ca.key");
    scene.machine(3).leftovers = Fact::Known(vec![leftover(TEMPORARY_DIR, 0o700), leftover(&key, 0o600)]);
    scene.assert_join_warns(
        "host-leftovers",
        &[TEMPORARY_DIR, "(mode 700, of root", "running or interrupted", "ca.key (mode 600"],
    );
}

#[test]
fn warns_about_a_world_readable_leftover_ca_key_even_in_a_private_directory() {
    let key = format!("{TEMPORARY_DIR}/ca.key");
    let warning_for = |leftovers| {
        let mut scene = Scene::five_members();
        scene.machine(3).leftovers = Fact::Known(leftovers);
        scene.finding(scale_out(&[NEW_HOST]), "ca-key-open").map(|finding| finding.to_string())
    };
    let private_dir = || leftover(TEMPORARY_DIR, 0o700);
    let public_dir = leftover(TEMPORARY_DIR, 0o755);

    assert_eq!(warning_for(vec![private_dir(), leftover(&key, 0o600)]), None);

    let text = warning_for(vec![private_dir(), leftover(&key, 0o644)]).unwrap();
    assert!(
        text.contains(&format!("host h3: {key} (mode 644, protected only by the mode 700 of ")),
        "{text}"
    );

    let text = warning_for(vec![public_dir, leftover(&key, 0o644)]).unwrap();
    assert!(text.contains(&format!("host h3: {key} (mode 644)")), "{text}");
}

/// Returns a scene in which the first connection from a host to `service` has this result.
fn scene_with_connection_from(from: u32, service: Service, state: Fact<PortState>) -> Scene {
    let mut scene = Scene::five_members();
    let connection =
        scene.reach.iter_mut().find(|reach| reach.from == host(from) && reach.service == service);
    connection.unwrap().state = state;
    scene
}

#[test]
fn refuses_a_new_host_that_cannot_connect_to_a_members_rpc_port() {
    let silent = Fact::Known(PortState::NoAnswer);
    let closed = Fact::Known(PortState::Closed);

    scene_with_connection_from(NEW_HOST, Service::Rpc, silent)
        .assert_join_refused("host-reach", &["from host h6 to", "no answer"]);
    scene_with_connection_from(NEW_HOST, Service::Rpc, closed)
        .assert_join_refused("host-reach", &["from host h6 to", "refused"]);
}

#[test]
fn refuses_a_new_host_whose_rpc_port_does_not_answer_a_member() {
    let member = 2;
    let silent = Fact::Known(PortState::NoAnswer);

    scene_with_connection_from(member, Service::Rpc, silent)
        .assert_join_refused("host-reach", &["from host h2 to", "(RPC): no answer"]);
}

#[test]
fn the_cure_for_a_refused_connection_names_the_member_if_that_is_down() {
    // The connection goes to node 1.
    let mut scene = scene_with_connection_from(NEW_HOST, Service::Rpc, Fact::Known(PortState::Closed));
    scene.cluster.node_row(1).is_live = Some(false);

    let found = scene.finding(scale_out(&[NEW_HOST]), "host-reach");
    assert!(found.unwrap().cure.unwrap().starts_with("node 1 is missing from gossip"));
}

/// Nodes use the brpc port for time-series queries, which hang if a firewall drops its packets. A closed port
/// may only mean that the configured address is wrong.
#[test]
fn a_closed_brpc_port_is_a_warning_but_a_silent_one_is_a_refusal() {
    let closed = Fact::Known(PortState::Closed);
    let silent = Fact::Known(PortState::NoAnswer);

    scene_with_connection_from(NEW_HOST, Service::Brpc, closed)
        .assert_join_warns("host-reach-brpc", &["(brpc): refused"]);
    scene_with_connection_from(2, Service::Brpc, silent)
        .assert_join_refused("host-reach-brpc", &["from host h2"]);
}

#[test]
fn a_connection_with_an_unknown_result_is_only_a_note() {
    let unknown = scene_with_connection_from(2, Service::Rpc, Fact::unknown("no way to run anything there"));
    unknown.assert_only_finding(
        scale_out(&[NEW_HOST]),
        Severity::Info,
        "host-untold",
        &["from host h2", "no way to run"],
    );
}

#[test]
fn reports_connections_that_were_not_tested() {
    let mut scene = Scene::five_members();
    // No connection has a result, and the brpc address of node 3 is not configured.
    scene.reach.clear();
    scene.cluster.inventory.hosts.get_mut(&host(3)).unwrap().brpc_address = None;

    let words = [
        "connections from it to the members were not tested",
        "connections from the members to it",
        "brpc address of node 3",
    ];
    scene.assert_only_finding(scale_out(&[NEW_HOST]), Severity::Info, "host-untold", &words);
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

/// Returns a scene in which every node and host has this release.
fn scene_of_release(build: &str) -> Scene {
    let mut scene = Scene::five_members();
    scene.cluster.edit_all_nodes(|node| node.build = Some(build.into()));
    for node in 1..=NEW_HOST {
        scene.cluster.host_mut(node).build = Fact::Known(build.into());
    }
    scene
}

/// Gives the machine an active unit as its owner and root as its login. Returns the unit.
fn run_by_systemd(machine: &mut Machine) -> &mut Unit {
    machine.owner = Owner::Systemd { unit: UNIT.into() };
    machine.user = Fact::Known("root".into());
    let Fact::Known(Some(unit)) = &mut machine.unit else { panic!("the machine has no unit") };
    unit.active = "active".into();
    unit
}

fn scale_out_with_install() -> Goal {
    scale_out(&[NEW_HOST]).with(ExtraOptions::default().install(Some(Install::LikeAnyMember)))
}

/// Asserts that the check `install` refuses with these words, or does not refuse if there are none.
#[track_caller]
fn assert_install_refusal(assessment: &Assessment, words: Option<&str>) {
    let refusal = assessment.refusals().find(|finding| finding.check == "install");
    match words {
        Some(words) => assert_contains_all(&refusal.unwrap().message, &[words]),
        None => assert!(refusal.is_none(), "{refusal:?}"),
    }
}

/// Before V3.0.0, a node needs sudo. The installation copies a member's unit, and with it the unit's user.
#[test]
fn install_before_v3_is_refused_unless_the_unit_runs_as_root() {
    for (build, user, refusal_mentions) in
        [("V2.2.2", "kaiwudb", Some("sudo")), ("V2.2.2", "root", ACCEPTED), ("V3.0.0", "kaiwudb", ACCEPTED)]
    {
        let mut scene = scene_of_release(build);
        for node in 1..=NEW_HOST {
            run_by_systemd(scene.machine(node)).user = Some(user.into());
        }
        // The new host has no unit yet.
        scene.machine(NEW_HOST).unit = absent();

        let assessment = scene.assess(scale_out_with_install());

        assert_install_refusal(&assessment, refusal_mentions);
    }
}

/// Assesses a scale-out that installs KWDB on a host whose system differs from the members' by `change`.
fn assess_install_on(change: impl FnOnce(&mut System)) -> Assessment {
    let mut scene = scene_of_release("V3.0.0");
    for node in 1..=NEW_HOST {
        run_by_systemd(scene.machine(node));
    }

    // The new host has no unit yet.
    scene.machine(NEW_HOST).unit = absent();
    let Fact::Known(system) = &mut scene.machine(NEW_HOST).system else { panic!("the system is unknown") };
    change(system);

    scene.assess(scale_out_with_install())
}

#[test]
fn install_is_accepted_for_another_os_version() {
    let assessment = assess_install_on(|system| system.version = Some("99".into()));

    assert_install_refusal(&assessment, ACCEPTED);
}

#[test]
fn install_is_refused_for_another_architecture() {
    let assessment = assess_install_on(|system| {
        // Another OS version is accepted on its own, and must not hide the architecture.
        system.version = Some("99".into());
        system.architecture = "riscv64".into();
    });

    assert_install_refusal(&assessment, Some("riscv64"));
}

/// Before V3.0.0, a node without sudo could lose time-series data. Without such data, it is only a warning.
#[test]
fn reports_missing_sudo_only_before_v3() {
    let no_finding = None;
    for (build, kind, expected) in [
        ("V2.2.2", RangeKind::TimeSeries, Some(Severity::Refuse)),
        ("V2.2.2", RangeKind::Relational, Some(Severity::Warn)),
        ("V3.0.0", RangeKind::TimeSeries, no_finding),
    ] {
        let mut scene = scene_of_release(build);
        scene.cluster.ranges.iter_mut().for_each(|range| range.kind = kind);
        scene.machine(NEW_HOST).sudo = Fact::Known(false);

        assert_eq!(
            scene.assess(scale_out(&[NEW_HOST])).verdicts().get("host-sudo").copied(),
            expected,
            "{build}"
        );
    }
}
