//! Puts a cluster into each condition, compares what its callers are told, and follows the cure.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::controller::{Alert, Controller, Desired, Limits, Overview, Platform, Report};
use kwdb_scale::core::observation::diagnosis::{Clue, diagnose};
use kwdb_scale::core::observation::{Observation, Reply, full_survey};
use kwdb_scale::core::ports::{FactSource, Ports};
use kwdb_scale::core::topology::StartMode;
use kwdb_scale::sim::{Link, SimHost, TableSpec, World};
use kwdb_scale::{
    Address, Change, Cluster, ClusterBuilder, Diagnosis, Event, Finish, NodeId, Progress, WarningKind,
    async_trait,
};
use kwdb_scale_sim::model::{Cluster as Model, MembershipStatus};

use crate::large::PATIENCE;
use crate::property::sweep;
use crate::stalls::cluster_that_stalls_early;
use crate::switches::Switches as _;

const MINUTE: Duration = Duration::from_secs(60);
const NO_CLUE_FROM_HOST: Option<Clue> = None;

fn address(host: u16) -> Address {
    SimHost::numbered(host).address
}

fn settled_members(members: u16) -> World {
    let world = World::started(members);
    world.cluster().create_table(TableSpec::new("app", "rows", 30)).unwrap();
    world.advance(15 * MINUTE);
    world
}

fn restart(model: &mut Model, host: u16) {
    model.kill_node(&address(host));
    let start = SimHost::numbered(host).node_start(StartMode::MultiReplica, vec![address(1), address(3)]);
    model.start_node(start).unwrap();
}

/// A failure of n2, with the words of its diagnosis.
struct Condition {
    cause: fn(&World),
    /// The words for a caller that asks the host: the status and a plan.
    words_if_host_is_asked: &'static str,
    /// The words for a caller that does not: an operation and a controller.
    words_from_cluster_alone: &'static str,
    cure: Remedy,
}

enum Remedy {
    ByHand(fn(&World)),
    RemoveAsGone,
}

impl Remedy {
    async fn apply(self, world: &World, cluster: &Cluster) {
        match self {
            Self::ByHand(act) => act(world),
            Self::RemoveAsGone => {
                let plan = cluster.plan_within(Change::remove([NodeId(2)]).gone(), PATIENCE).await.unwrap();
                cluster.start(plan).await.unwrap().wait().await.unwrap();
            }
        }
    }
}

const FAILURES_OF_N2: [Condition; 6] = [
    Condition {
        cause: |world| assert!(world.kill("n2")),
        words_if_host_is_asked: "is down: its process has ended",
        words_from_cluster_alone: "is down",
        cure: Remedy::ByHand(|world| assert!(world.restart("n2"))),
    },
    Condition {
        cause: |world| assert!(world.cut_off("n2")),
        words_if_host_is_asked: "it is cut off or frozen",
        words_from_cluster_alone: "is down",
        cure: Remedy::ByHand(World::heal),
    },
    Condition {
        cause: |world| assert!(world.cluster().freeze(&address(2))),
        words_if_host_is_asked: "it is cut off or frozen",
        words_from_cluster_alone: "is down",
        cure: Remedy::ByHand(|world| restart(&mut world.cluster(), 2)),
    },
    Condition {
        cause: |world| {
            world.cut_off("n2");
            world.cluster().cut(Link::Host(address(2)));
        },
        words_if_host_is_asked: "its host does not answer",
        words_from_cluster_alone: "is down",
        cure: Remedy::ByHand(World::heal),
    },
    Condition {
        cause: |world| assert!(world.cluster().stall_disk(&address(2))),
        words_if_host_is_asked: "its disk has stalled",
        words_from_cluster_alone: "its disk has stalled",
        cure: Remedy::ByHand(|world| restart(&mut world.cluster(), 2)),
    },
    Condition {
        cause: |world| {
            let host = SimHost::numbered(2);
            world.kill("n2");
            assert!(world.cluster().wipe_store(&host.store_key(host.stores.first().unwrap())));
            restart(&mut world.cluster(), 2);
        },
        words_if_host_is_asked: "node 5 has taken its address",
        words_from_cluster_alone: "node 5 has taken its address",
        cure: Remedy::RemoveAsGone,
    },
];

async fn diagnoses(cluster: &Cluster) -> Vec<(NodeId, Diagnosis)> {
    let observation = cluster.observe().await.unwrap();
    let mut status = cluster.status_of(&observation).await;
    cluster.find_cut_off_nodes(&mut status, &observation).await;
    status.nodes.iter().filter_map(|node| Some((node.id, node.diagnosis?))).collect()
}

/// n2 is killed, cut off, frozen and so on. The status and a plan also ask its host, which tells these
/// failures apart better than the cluster alone can.
#[tokio::test(start_paused = true)]
async fn status_and_refusal_name_the_cause_of_a_failure() {
    for Condition { cause, words_if_host_is_asked, .. } in FAILURES_OF_N2 {
        let world = settled_members(4);
        let cluster = Cluster::simulated(&world);
        cause(&world);
        world.advance(MINUTE);

        let [(NodeId(2), diagnosis)] = diagnoses(&cluster).await[..] else {
            panic!("only n2 must have a diagnosis: {words_if_host_is_asked}")
        };
        assert!(
            diagnosis.describe(&["n2"]).contains(words_if_host_is_asked),
            "{words_if_host_is_asked}: {diagnosis:?}"
        );
        let refusal = cluster.plan(Change::remove(["n4"])).await.unwrap_err().to_string();
        assert!(refusal.contains(words_if_host_is_asked), "{words_if_host_is_asked}: {refusal}");
        assert!(refusal.contains(diagnosis.cure()), "{words_if_host_is_asked}: {refusal}");
    }
}

/// n2 is killed, cut off, frozen and so on. The cure restarts it, heals the network, or removes it as gone.
#[tokio::test(start_paused = true)]
async fn cluster_is_healthy_again_after_the_cure_of_each_failure() {
    for Condition { cause, cure, words_if_host_is_asked: case, .. } in FAILURES_OF_N2 {
        let world = settled_members(4);
        let cluster = Cluster::simulated(&world);
        cause(&world);
        world.advance(MINUTE);
        assert_ne!(diagnoses(&cluster).await, [], "{case}");

        cure.apply(&world, &cluster).await;
        world.advance(15 * MINUTE);

        assert_eq!(diagnoses(&cluster).await, [], "{case}");
        assert!(cluster.status().await.unwrap().ranges.unwrap().good, "{case}");
    }
}

/// n2 is killed, cut off, frozen and so on. The refusal to stop two other nodes names that failure, and the
/// refusal to wipe n2 names its cure.
#[tokio::test(start_paused = true)]
async fn refusals_to_stop_or_wipe_nodes_explain_the_failure_of_a_member() {
    for Condition { cause, words_from_cluster_alone, .. } in FAILURES_OF_N2 {
        let world = settled_members(4);
        let cluster = Cluster::simulated(&world);
        cause(&world);
        world.advance(MINUTE);
        let diagnosis = diagnose(&cluster.observe().await.unwrap(), NodeId(2), NO_CLUE_FROM_HOST).unwrap();

        let stop = cluster.ok_to_stop(["n3", "n4"]).await.unwrap().to_string();
        assert!(stop.contains(words_from_cluster_alone), "{stop}");
        let wipe = cluster.safe_to_wipe([NodeId(2)]).await.unwrap().to_string();
        assert!(wipe.contains(diagnosis.cure()), "{wipe}");
    }
}

/// For some seconds of its shutdown, a real node is missing from gossip although its liveness record is
/// valid.
#[tokio::test(start_paused = true)]
async fn removal_of_an_empty_node_that_gossip_misses_is_refused_only_for_a_while() {
    let world = settled_members(4);
    let cluster = Cluster::simulated(&world);
    // The first removal empties n4, but leaves it running.
    let plan = cluster.plan(Change::remove(["n4"]).finish(Finish::LeaveDrained)).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();

    world.cluster().miss_in_gossip(NodeId(4), MINUTE);
    let refusal = cluster.plan(Change::remove(["n4"])).await.unwrap_err();
    assert!(refusal.is_transient(), "{refusal}");
    assert!(refusal.to_string().contains(Diagnosis::Missed.cure()), "{refusal}");

    let plan = cluster.plan_within(Change::remove(["n4"]), PATIENCE).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

/// Causes a failure just after the last node is marked. Returns the notes, waits and end of that scale-in.
async fn lines_of_failing_scale_in(members: u16, cause: fn(&World)) -> Vec<String> {
    let world = settled_members(members);

    // Without move requests, the scale-in lasts long enough to meet the failure.
    let builder = ClusterBuilder::simulated(&world).ports(|ports| Ports { queue: None, ..ports });
    let cluster = builder.build().await.unwrap();
    let plan = cluster.plan(Change::remove([NodeId(members.into())])).await.unwrap();
    let operation = cluster.start(plan).await.unwrap();

    let mut cause = Some(cause);
    let mut lines = Vec::new();
    let mut events = operation.events();
    while let Some(event) = events.next().await {
        match event {
            Event::Progress { progress: Progress::StepDone { step: 1, .. }, .. } => {
                cause.take().unwrap()(&world)
            }
            Event::Progress {
                progress: Progress::Note { text } | Progress::Waiting { waiting_for: text, .. },
                ..
            } => {
                lines.push(text);
            }
            Event::Progress { progress: Progress::Warning { warning, .. }, .. } => lines.push(warning.text),
            _ => {}
        }
    }

    lines.push(operation.wait().await.unwrap_err().to_string());
    lines
}

/// n2 is killed, cut off, frozen and so on. The lines are the scale-in's progress messages and its final
/// error. The error alone would come too late, so at least two lines must name the cause.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn scale_in_names_the_cause_when_a_member_fails() {
    for Condition { cause, words_from_cluster_alone, .. } in FAILURES_OF_N2 {
        let members = 4;
        let lines = lines_of_failing_scale_in(members, cause).await;
        let names_cause =
            |line: &&String| line.contains("n2 (node 2)") && line.contains(words_from_cluster_alone);
        let mentions = lines.iter().filter(names_cause).count();
        assert!(mentions >= 2, "{words_from_cluster_alone}: {:?}", lines.last());
    }
}

struct NoList;

#[async_trait]
impl Platform for NoList {
    async fn desired(&self, _: &Overview) -> Result<Desired, Box<dyn StdError + Send + Sync>> {
        Err("without a list, the controller only reports".into())
    }

    fn report(&self, _: &Report) {}
}

/// For each way in which n2 can fail, the controller's alert names the cause, as far as the cluster alone
/// shows it. `NoList` is a service that gives no desired members, so the controller repairs nothing.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn alert_of_the_controller_names_the_cause_when_a_member_fails() {
    for Condition { cause, words_from_cluster_alone, .. } in FAILURES_OF_N2 {
        let world = settled_members(4);
        let mut limits = Limits::default();
        limits.lost_after = 15 * MINUTE;
        let mut controller = Controller::new(Cluster::simulated(&world), Arc::new(NoList)).limits(limits);

        cause(&world);
        // The alert is due after twice `lost_after`, which these 40 minutes exceed.
        for _ in 0..20 {
            world.advance(2 * MINUTE);
            let _ = controller.round().await;
        }

        let alert = controller.alerts().iter().find(|alert| matches!(alert, Alert::Down { .. }));
        assert!(
            alert.is_some_and(|alert| alert.to_string().contains(words_from_cluster_alone)),
            "{words_from_cluster_alone}: {alert:?}"
        );
    }
}

fn split_off_n1_and_n2(world: &World) {
    world.cluster().cut(Link::Split(vec![address(1), address(2)]));
}

/// Sends the first three queries (cluster, liveness, nodes) without a login, which hangs on the smaller side
/// of a split.
async fn observe_over_open_connection(world: &World, gateway: Address) -> Observation {
    let mut replies = Vec::new();
    for query in full_survey().into_iter().take(3) {
        let result = world.facts().fetch(&gateway, &query).await.map_err(|error| error.to_string());
        replies.push(Reply { gateway: gateway.clone(), query, result });
    }
    Observation::build(&gateway, &replies, Default::default())
}

#[tokio::test(start_paused = true)]
async fn network_split_is_diagnosed_from_either_side_until_it_heals() {
    let world = settled_members(5);
    let cluster = Cluster::simulated(&world);
    split_off_n1_and_n2(&world);
    world.advance(Duration::from_secs(6));

    // n1 sees only two live members of five, so it reports the missing majority and does not blame node 3.
    for when in ["seconds after the split", "a minute later"] {
        let observation = observe_over_open_connection(&world, address(1)).await;
        let diagnosis = diagnose(&observation, NodeId(3), NO_CLUE_FROM_HOST);
        assert_eq!(diagnosis, Some(Diagnosis::NoMajority), "{when}");
        world.advance(MINUTE);
    }

    // The status comes from the larger side.
    assert_eq!(diagnoses(&cluster).await, [(NodeId(1), Diagnosis::CutOff), (NodeId(2), Diagnosis::CutOff)]);

    world.heal();
    world.advance(MINUTE);
    assert_eq!(diagnoses(&cluster).await, []);
}

/// n1 and n2 are split off during a scale-in. Its messages must name those two, and none of the nodes 3 to 6
/// on the larger side.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn operation_blames_no_healthy_member_for_a_split() {
    // Both sizes are tried, because only a scale-in from five members also makes ranges drop replicas.
    for members in [5, 6] {
        let lines = lines_of_failing_scale_in(members, split_off_n1_and_n2).await;
        for line in &lines {
            assert!((3..=6).all(|node| !line.contains(&format!("(node {node}) is down"))), "{line}");
            assert!(!line.contains("add a host"), "a split needs no new machine: {line}");
        }

        let names_both = |line: &String| line.contains("n1 (node 1), n2 (node 2)") && line.contains("split");
        assert!(lines.iter().any(names_both), "{members}: {:?}", lines.last());
    }
}

/// Restarts n5 every 20 s for 80 minutes, while `is_due` holds.
fn keep_restarting_n5_while(world: &World, is_due: fn(&Model) -> bool) {
    let begin = world.now() + Duration::from_secs(5);
    for time in 0..240 {
        world.at(begin + time * Duration::from_secs(20), move |model| {
            if is_due(model) {
                restart(model, 5);
            }
        });
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_live_node_is_marked_while_a_new_one_keeps_restarting() {
    let world = settled_members(4);
    world.add_host(SimHost::numbered(5));
    let cluster = cluster_that_stalls_early(&world).await;
    let plan = cluster.plan(Change::replace(["n4"], ["n5"])).await.unwrap();
    // Once n5 has joined, it restarts every 20 s, until 80 minutes from now.
    keep_restarting_n5_while(&world, |model| {
        model.process(&address(5)).is_some_and(|process| process.node.is_some())
    });

    let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();
    assert!(stopped.to_string().contains("n5 (node 5) keeps restarting"), "{stopped}");
    assert!(stopped.warnings().iter().any(|warning| warning.kind == WarningKind::NodeRestarted));

    // A resumed run notices the restarts too, and still does not mark n4.
    let stopped =
        cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap().wait().await.unwrap_err();
    assert!(stopped.to_string().contains("keeps restarting"), "{stopped}");
    assert!(cluster.unfinished().await.unwrap()[0].past().ledger().marked.is_empty());

    // The restarts end within this time.
    world.advance(80 * MINUTE);
    cluster.unfinished().await.unwrap().remove(0).resume().await.unwrap().wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn old_node_keeps_serving_if_the_new_one_begins_to_restart_after_the_mark() {
    for has_drain_step in sweep([false, true]) {
        let world = settled_members(3);
        world.add_host(SimHost::numbered(5));
        let cluster = cluster_that_stalls_early(&world).await;
        // At the server's own pace, the replicas move slowly enough for the restarts to be noticed.
        let change = Change::replace(["n2"], ["n5"]).drain(has_drain_step).pace(kwdb_scale::Pace::Server);
        let plan = cluster.plan(change).await.unwrap();
        // n5 joins as node 4, and begins to restart once n2 is marked as decommissioning.
        keep_restarting_n5_while(&world, |model| {
            model.membership_status(NodeId(2)) != Some(MembershipStatus::Live)
        });

        let stopped = cluster.start(plan).await.unwrap().wait().await.unwrap_err();
        assert!(stopped.to_string().contains("n5 (node 4) keeps restarting"), "{stopped}");
        assert!(stopped.cures().iter().any(|cure| matches!(cure, kwdb_scale::Cure::Undo(_))));
        assert_eq!(world.cluster().gateway(&address(2)), Ok(NodeId(2)), "n2 still serves clients");
    }
}

#[tokio::test(start_paused = true)]
async fn status_and_refusal_name_the_table_that_has_lost_its_quorum() {
    // The cluster has the table `app.rows`. Those of its ranges that have replicas on both n4 and n5 lose
    // their quorum.
    let world = settled_members(5);
    let cluster = Cluster::simulated(&world);
    world.kill("n4");
    world.kill("n5");
    world.advance(MINUTE);

    let ranges = cluster.status().await.unwrap().ranges.unwrap();
    assert_eq!(ranges.unavailable_tables, ["app.rows".to_owned()].into());

    let review = cluster.review(Change::remove(["n4", "n5"]).gone()).await.unwrap();
    let finding = review.findings().iter().find(|finding| finding.check == "ranges-available").unwrap();
    // The evidence has one line for the tables, and then lists their ranges before the system ranges.
    let mut tables_and_first_range = finding.evidence.iter().take(2);
    assert!(tables_and_first_range.all(|line| line.contains("app.rows")), "{finding}");
}

#[tokio::test(start_paused = true)]
async fn dead_node_is_replaced_on_its_own_host_once_its_old_store_is_moved_aside() {
    let world = settled_members(3);
    let cluster = Cluster::simulated(&world);
    world.kill("n3");
    world.advance(MINUTE);

    // The dead node is to be replaced on its own host, which still has the old store.
    let change = || Change::replace([NodeId(3)], ["n3"]).gone();
    let refusal = cluster.plan(change()).await.unwrap_err().to_string();
    assert!(refusal.contains("move it aside"), "{refusal}");

    // Wiping the store stands for moving it aside.
    let host = SimHost::numbered(3);
    world.cluster().wipe_store(&host.store_key(host.stores.first().unwrap()));
    let plan = cluster.plan(change()).await.unwrap();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn replacement_on_the_same_host_does_not_advise_disabling_the_service() {
    let world = settled_members(3);
    let cluster = Cluster::simulated(&world);
    world.kill("n3");
    world.advance(MINUTE);
    let host = SimHost::numbered(3);
    world.cluster().wipe_store(&host.store_key(host.stores.first().unwrap()));

    let plan = cluster.plan(Change::replace([NodeId(3)], ["n3"]).gone()).await.unwrap();

    // `never_again` says how to keep the dead node from starting again. The new node needs the same service.
    let advice = plan.never_again().join("\n");
    assert!(advice.contains("another node has the address"), "{advice}");
    assert!(!advice.contains("disable"), "{advice}");
}
