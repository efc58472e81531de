//! The process that changes the cluster with the library. It is separate so that it can be killed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::plan::Step;
use kwdb_scale::core::ports::Ports;
use kwdb_scale::core::topology::NodeClass;
use kwdb_scale::{Change, Cluster, ClusterBuilder, Cure, Error, EventFilter, Operation, Pace};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::judge::JudgedStops;
use super::{POLL, running_hosts};

/// The line that tells the parent process to inject its fault.
pub(super) const FAULT_IS_DUE: &str = "the fault is due";
const PLAN_DEADLINE: Duration = Duration::from_secs(300);
const MAX_CURES: usize = 12;

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) enum Interruption {
    Pause,
    Undo,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Task {
    /// The numbers are percentages of the steps.
    Change {
        change: Change,
        interruption: Option<(Interruption, usize)>,
        fault_at: usize,
    },
    FollowCures {
        spare: String,
    },
}

pub(crate) async fn main(file: &str, task: &str) {
    let judged = |ports: Ports| Ports { lifecycle: Arc::new(JudgedStops::new(&ports)), ..ports };
    let cluster = ClusterBuilder::read(file).unwrap().ports(judged).build().await.unwrap();

    match serde_json::from_str(task).unwrap() {
        Task::Change { change, interruption, fault_at } => {
            let operation = start(&cluster, change).await.unwrap();
            let announce = async {
                await_step(&operation, fault_at).await;
                eprintln!("{FAULT_IS_DUE}");
            };
            tokio::join!(print_to_the_end(&operation), announce, interrupt(&operation, interruption));
        }
        Task::FollowCures { spare } => {
            follow_cures(&cluster, Path::new(file).parent().unwrap(), &spare).await
        }
    }
}

async fn start(cluster: &Cluster, change: Change) -> Result<Operation, Error> {
    let plan = cluster.plan_within(change.pace(Pace::Full), PLAN_DEADLINE).await?;
    cluster.start(plan).await
}

/// Waits until the operation has reached a percentage of its steps, or has ended. Steps that only change a
/// setting take no time, so they do not count.
async fn await_step(operation: &Operation, percent: usize) {
    let ledger = operation.ledger();
    let numbered = (1..).zip(&ledger.plan.steps);
    let lasting = Vec::from_iter(
        numbered.filter(|(_, step)| !matches!(step, Step::SetSetting { .. } | Step::RestoreSetting { .. })),
    );
    let (target_step, _) = lasting[lasting.len() * percent / 100];

    let mut events = operation.events();
    while operation.snapshot().step < target_step && events.next().await.is_some() {}

    // Vary the moment within the step.
    for _ in 0..percent % 8 {
        events.next().await;
    }
}

async fn interrupt(operation: &Operation, interruption: Option<(Interruption, usize)>) {
    let Some((interruption, percent)) = interruption else { return };
    await_step(operation, percent).await;
    match interruption {
        Interruption::Pause => eprintln!("pause: {:?}", operation.suspend_at(jiff::Timestamp::MIN)),
        Interruption::Undo => eprintln!("undo: {:?}", operation.undo().await),
    }
}

async fn print_to_the_end(operation: &Operation) {
    let mut events = operation.events();
    let mut filter = EventFilter::default();
    while let Some(event) = events.next().await {
        if filter.admits(&event) {
            eprintln!("{event}");
        }
    }
    println!("{:?}", operation.wait().await);
}

/// Ends every operation, as a person would who knows which machine is lost.
async fn follow_cures(cluster: &Cluster, lab_dir: &Path, spare: &str) {
    for _ in 0..MAX_CURES {
        match start_next_cure(cluster, lab_dir, spare).await {
            Ok(Some(operation)) => print_to_the_end(&operation).await,
            Ok(None) => return,
            Err(error) if error.is_transient() => {
                println!("{error}");
                sleep(5 * POLL).await;
            }
            Err(error) => panic!("a cure does not work: {error}"),
        }
    }
    panic!("{MAX_CURES} cures have not ended every operation");
}

async fn start_next_cure(cluster: &Cluster, lab_dir: &Path, spare: &str) -> Result<Option<Operation>, Error> {
    let running = Vec::from_iter(running_hosts(lab_dir).into_iter().map(|host| Some(host.name)));
    let nodes = cluster.status().await?.nodes;
    let unfinished = cluster.unfinished().await?.pop();

    // A lost node comes first, unless its repair has begun already.
    let is_repairing = unfinished
        .as_ref()
        .is_some_and(|unfinished| unfinished.past().ledger().plan.request.operation.is_repair());
    let mut down = nodes.iter().filter(|node| !running.contains(&node.host));
    let lost = down.find(|node| node.decommissioning == Some(false) || node.replicas > Some(0));
    if let Some(lost) = lost
        && !is_repairing
    {
        return start(cluster, Change::replace([lost.id], [spare]).gone()).await.map(Some);
    }

    if let Some(unfinished) = unfinished {
        println!("{:?}: {:?}", unfinished.state(), unfinished.cures());
        return match unfinished.cures().iter().find(|cure| matches!(cure, Cure::Resume(_) | Cure::Undo(_))) {
            Some(Cure::Resume(_)) => unfinished.resume().await.map(Some),
            Some(_) => cluster.undo_with(unfinished.past(), Default::default()).await.map(Some),
            None => panic!("the operation can be neither resumed nor undone"),
        };
    }

    // A fault can restart a node that has just been removed.
    let is_marked = |class| matches!(class, NodeClass::Leaving | NodeClass::Removed);
    match nodes.iter().find(|node| is_marked(node.class) && running.contains(&node.host)) {
        Some(node) => start(cluster, Change::remove([node.id])).await.map(Some),
        None => Ok(None),
    }
}
