//! Truncates every sample journal after each record, and resumes it on a cluster in the matching state.
//!
//! The clusters are simulated in memory.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use kwdb_scale_core::execute::{
    Act, Cancel, End, ExecuteError, JournalRecord, Launch, Ledger, Operation, Ports, Record, StopReason,
};
use kwdb_scale_core::hook::{Hook, HookNode};
use kwdb_scale_core::plan::{Plan, Step};
use kwdb_scale_core::ports::{HookRunner, Journal as _, PortError, async_trait};
use kwdb_scale_core::request::{Finish, Redistribution};
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::memory::{MemJournal, World};

use super::rebuild::{LastIntent, replay, world_before};

pub(crate) async fn old_journals_resume_after_any_record() {
    for (path, records) in super::journals() {
        let before = world_before(super::plan_of(&records));
        let has_ended = matches!(records.last().map(|r| &r.record), Some(Record::Ended { .. }));
        let name = path.display().to_string();

        for length in 1..=records.len() {
            let truncated = &records[..length];
            if has_ended && is_over(truncated) {
                assert_cannot_resume(&before, truncated, &name).await;
            } else {
                assert_resumes_after_last_record(&before, truncated, &name).await;
            }
        }
    }
}

/// No sample has a journal of a take-over, so the test writes the first two records.
pub(crate) async fn a_take_over_is_resumed() {
    let plan = Plan::from_json(&super::sample("4ed72f8/lab/plan-take-over.json")).unwrap();
    let before = world_before(&plan);
    let records = [
        JournalRecord { seq: 1, at: before.now(), record: Record::Begun { plan: plan.into() } },
        JournalRecord { seq: 2, at: before.now(), record: Record::Admitted },
    ];

    assert_resumes(&before.fork(), &before, &records, "take-over").await;
}

async fn assert_cannot_resume(world: &World, records: &[JournalRecord], name: &str) {
    let ports = ports_with_journal(world, records).await;
    let error = Operation::resume(ports).await.unwrap_err();
    assert!(matches!(error, ExecuteError::Ended(_)), "{name}: {error}");
}

async fn assert_resumes_after_last_record(before: &World, records: &[JournalRecord], name: &str) {
    let last = &records.last().unwrap().record;
    let possibilities: &[LastIntent] = match last {
        Record::Intent { .. } => &[LastIntent::Performed, LastIntent::OnlyRecorded],
        _ => &[LastIntent::Performed],
    };

    for &last_intent in possibilities {
        let world = before.fork();
        replay(&world, super::plan_of(records), records, last_intent).await;

        let at = format!("{name}, after record {} ({last:?}), {last_intent:?}", records.len());
        assert_resumes(&world, before, records, &at).await;
    }
}

#[derive(Debug, Default)]
struct Hooks(Mutex<Vec<Hook>>);

#[async_trait]
impl HookRunner for Hooks {
    async fn run(&self, hook: Hook, _: &HookNode) -> Result<(), PortError> {
        self.0.lock().unwrap().push(hook);
        Ok(())
    }
}

/// Resumes a journal, and checks its end, its hooks, and that the settings are again those of `before`.
async fn assert_resumes(world: &World, before: &World, records: &[JournalRecord], at: &str) {
    let plan = super::plan_of(records);
    let ports = ports_with_journal(world, records).await;
    let hooks = Arc::new(Hooks::default());
    let resume = async || {
        let launch = Launch { hooks: Some(hooks.clone()), ..Launch::default() };
        Operation::resume_with(ports.clone(), None, launch).await.unwrap().run().await
    };

    let mut end = resume().await;
    // An interrupted pause may be completed first, so resume once more.
    if matches!(&end, End::Stopped(stopped) if stopped.reason == StopReason::Suspended) {
        end = resume().await;
    }

    assert_ended(world, plan, records, &end, at);
    assert_eq!(*hooks.0.lock().unwrap(), remaining_hooks(plan, records), "{at}");
    for name in temporary_settings(plan, ports.journal.records().await.unwrap()) {
        assert_eq!(world.cluster().setting(&name), before.cluster().setting(&name), "{at}: {name}");
    }
}

fn remaining_hooks(plan: &Plan, records: &[JournalRecord]) -> Vec<Hook> {
    let planned = plan.steps.iter().filter_map(|step| match step {
        Step::Hook { hook, .. } => Some(*hook),
        _ => None,
    });
    let ended = records.iter().filter(|r| matches!(r.record, Record::HookEnded { .. })).count();
    planned.skip(ended).collect()
}

/// Returns the names of the settings that an operation has changed and must restore.
fn temporary_settings(plan: &Plan, records: Vec<JournalRecord>) -> Vec<String> {
    // `Redistribution::Off` is meant to last.
    let lasts = |name: &str| {
        plan.request.options.redistribution == Redistribution::Off && name.contains("ts_consider_rebalance")
    };

    let changed = records.into_iter().filter_map(|r| match r.record {
        Record::Intent { act: Act::SetSetting { name, .. }, .. } => Some(name),
        _ => None,
    });
    changed.filter(|name| !lasts(name)).collect()
}

fn is_over(records: &[JournalRecord]) -> bool {
    let ledger = Ledger::replay(records.iter().map(|r| &r.record)).unwrap();
    match ledger.ended {
        Some(End::Stopped(stopped)) => stopped.reason.is_final(),
        Some(End::Done(_) | End::Undone(_)) => true,
        None => false,
    }
}

async fn ports_with_journal(world: &World, records: &[JournalRecord]) -> Ports {
    let journal = MemJournal::default();
    for record in records {
        journal.append(record).await.unwrap();
    }
    Ports { journal: Arc::new(journal), ..world.ports() }
}

/// Asserts that the operation ended as its journal implies, and that the cluster is in the matching state.
fn assert_ended(world: &World, plan: &Plan, records: &[JournalRecord], end: &End, at: &str) {
    let ledger = Ledger::replay(records.iter().map(|r| &r.record)).unwrap();
    let was_recommissioned =
        matches!(&ledger.ended, Some(End::Stopped(stopped)) if stopped.reason == StopReason::Recommissioned);
    let undone = ledger.cancel == Some(Cancel::Undo) || was_recommissioned;
    let is_expected = match end {
        End::Done(_) => !undone,
        End::Undone(_) => ledger.cancel == Some(Cancel::Undo) && ledger.yielded_to.is_empty(),
        End::Stopped(stopped) if was_recommissioned => stopped.reason == StopReason::Recommissioned,
        End::Stopped(stopped) => stopped.reason == StopReason::Yielded && !ledger.yielded_to.is_empty(),
    };
    assert!(is_expected, "{at}: {end:?}");

    // A one-by-one replacement may have removed every gateway of its plan.
    let gateways = plan.gateways.iter().map(|gateway| &gateway.address);
    let new_nodes = plan.change.add.iter().map(|host| &plan.request.inventory.hosts[host].address);
    let via = gateways.chain(new_nodes).find(|address| world.cluster().listening(address)).unwrap();
    let nodes: Vec<NodeId> = plan.leaving.iter().map(|l| l.node).collect();
    let status = world.cluster().decommission_status(via, &nodes).unwrap();
    for (leaving, status) in plan.leaving.iter().zip(status) {
        let keeps_running = undone || plan.request.options.finish == Finish::LeaveDrained;
        assert_eq!(status.decommissioning, !undone, "{at}");
        assert_eq!(status.replicas == 0, !undone, "{at}");
        assert_eq!(world.cluster().listening(&leaving.address), keeps_running, "{at}");
    }

    let joined: BTreeSet<_> =
        plan.change.add.iter().filter_map(|host| world.node_on(host.as_str())).collect();
    assert_eq!(joined.len(), plan.change.add.len(), "{at}: {joined:?}");
    assert!(joined.is_disjoint(&plan.known_ids), "{at}: {joined:?}");
}
