//! Truncates every sample journal after each record, and resumes it on a cluster in the matching state.
//!
//! The clusters are simulated in memory.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use kwdb_scale_core::execute::{
    Act, Cancel, End, ExecuteError, JournalRecord, Ledger, Operation, Ports, Record, StopReason,
};
use kwdb_scale_core::hook::{Hook, HookNode};
use kwdb_scale_core::plan::{Plan, Step};
use kwdb_scale_core::ports::{HookRunner, Journal as _, PortError, async_trait};
use kwdb_scale_core::request::{Finish, Redistribution};
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::memory::{MemJournal, World};

use super::rebuild::{before, go_through};

pub(crate) async fn old_journals_resume_after_any_record() {
    for (path, records) in super::journals() {
        let name = path.display();
        let plan = super::plan_of(&records);
        let before = before(plan);
        let whole = matches!(records.last().map(|r| &r.record), Some(Record::Ended { .. }));
        for cut in 1..=records.len() {
            let records = &records[..cut];
            let last = &records[cut - 1].record;
            if whole && cut == records.len() && is_over(records) {
                let ports = on(&before, records).await;
                let again = Operation::resume(ports).await.unwrap_err();
                assert!(matches!(again, ExecuteError::Ended(_)), "{name}: {again}");
                continue;
            }
            // If the last record is an intent, its action may or may not have happened. Test both.
            for done in [true, false] {
                if done || matches!(last, Record::Intent { .. }) {
                    let at = format!("{name}, after record {cut} ({last:?}), done: {done}");
                    let world = before.fork();
                    go_through(&world, plan, records, done).await;
                    resume(&world, &before, records, &at).await;
                }
            }
        }
    }
}

/// No sample has a journal of a take-over, so the test writes the first two records.
pub(crate) async fn a_take_over_is_resumed() {
    let plan = Plan::from_json(&super::sample("4ed72f8/lab/plan-take-over.json")).unwrap();
    let before = before(&plan);
    let records = (1..).zip([Record::Begun { plan: plan.into() }, Record::Admitted]);
    let records =
        Vec::from_iter(records.map(|(seq, record)| JournalRecord { seq, at: before.now(), record }));
    resume(&before.fork(), &before, &records, "take-over").await;
}

/// Records the hooks that it runs.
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
async fn resume(world: &World, before: &World, records: &[JournalRecord], at: &str) {
    let plan = super::plan_of(records);
    let ports = on(world, records).await;
    let hooks = Arc::new(Hooks::default());
    let run = async || {
        let mut operation = Operation::resume(ports.clone()).await.unwrap();
        operation.set_hooks(hooks.clone());
        operation.run().await
    };
    let mut end = run().await;
    // An interrupted pause may be completed first, so resume once more.
    if matches!(&end, End::Stopped(stopped) if stopped.reason == StopReason::Suspended) {
        end = run().await;
    }
    assert_ended(world, plan, records, &end, at);

    let planned = plan.steps.iter().filter_map(|step| match step {
        Step::Hook { hook, .. } => Some(*hook),
        _ => None,
    });
    let ended = records.iter().filter(|r| matches!(r.record, Record::HookEnded { .. })).count();
    assert_eq!(*hooks.0.lock().unwrap(), Vec::from_iter(planned.skip(ended)), "{at}");

    // `Redistribution::Off` is meant to last.
    let lasts = |name: &str| {
        plan.request.options.redistribution == Redistribution::Off && name.contains("ts_consider_rebalance")
    };
    for record in ports.journal.records().await.unwrap() {
        if let Record::Intent { act: Act::SetSetting { name, .. }, .. } = record.record
            && !lasts(&name)
        {
            assert_eq!(world.cluster().setting(&name), before.cluster().setting(&name), "{at}: {name}");
        }
    }
}

fn is_over(records: &[JournalRecord]) -> bool {
    let ledger = Ledger::replay(records.iter().map(|r| &r.record)).unwrap();
    ledger.ended.is_some_and(|end| !matches!(end, End::Stopped(stopped) if !stopped.reason.is_final()))
}

/// Returns the world's ports, with a journal that contains `records`.
async fn on(world: &World, records: &[JournalRecord]) -> Ports {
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
    let via = &plan.gateways[0].address;
    let nodes: Vec<NodeId> = plan.leaving.iter().map(|l| l.node).collect();
    let status = world.cluster().decommission_status(via, &nodes).unwrap();
    for (leaving, status) in plan.leaving.iter().zip(status) {
        let runs = world.cluster().listening(&leaving.address);
        let stays = undone || plan.request.options.finish == Finish::LeaveDrained;
        assert_eq!((status.decommissioning, status.replicas == 0, runs), (!undone, !undone, stays), "{at}");
    }
    let joined: BTreeSet<_> =
        plan.change.add.iter().filter_map(|host| world.node_on(host.as_str())).collect();
    assert!(joined.len() == plan.change.add.len() && joined.is_disjoint(&plan.known_ids), "{at}: {joined:?}");
}
