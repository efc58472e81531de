//! Informational findings, mostly from the notes in KWDB's manual.

use super::{Check, InRepair, PAGE, Problem, Severities};
use crate::assess::{Context, Severity};
use crate::fact::Fact;
use crate::policy::{TIME_UNTIL_DEAD, TS_REBALANCE};
use crate::request::{Finish, Redistribution};

fn note(text: impl Into<String>) -> Vec<Problem> {
    vec![Problem::new(text)]
}

pub(super) const NOTE_QUERIES: Check = Check {
    name: "note-queries",
    what: "queries may be incomplete meanwhile",
    source: PAGE,
    severities: Severities::for_changes(Severity::Info),
    run: note_incomplete_queries,
    ..Check::DEFAULT
};

fn note_incomplete_queries(_: &Context<'_>) -> Vec<Problem> {
    note(
        "queries may be temporarily incomplete during the operation, and last_row may return NULL for a device; \
         afterwards the data is complete",
    )
}

pub(super) const NOTE_TS_DDL: Check = Check {
    name: "note-ts-ddl",
    what: "DDL of time-series indexes may time out meanwhile",
    source: PAGE,
    severities: Severities::for_changes(Severity::Info),
    run: note_index_ddl_timeouts,
    ..Check::DEFAULT
};

fn note_index_ddl_timeouts(_: &Context<'_>) -> Vec<Problem> {
    note(
        "CREATE INDEX and DROP INDEX on time-series tables may return timeout errors during the \
         operation: retry them afterwards",
    )
}

pub(super) const NOTE_DISK: Check = Check {
    name: "note-disk",
    what: "disk usage may rise meanwhile",
    source: PAGE,
    severities: Severities::for_changes(Severity::Info),
    run: note_disk_usage_rises,
    ..Check::DEFAULT
};

fn note_disk_usage_rises(_: &Context<'_>) -> Vec<Problem> {
    note("disk usage may temporarily rise while data moves")
}

pub(super) const NOTE_OFF_PEAK: Check = Check {
    name: "note-off-peak",
    what: "scale during off-peak hours",
    source: PAGE,
    severities: Severities::for_changes(Severity::Info),
    run: note_off_peak,
    ..Check::DEFAULT
};

fn note_off_peak(_: &Context<'_>) -> Vec<Problem> {
    note("scale during off-peak hours to keep the effect on business small")
}

pub(super) const NOTE_ALTER: Check = Check {
    name: "note-alter",
    what: "avoid frequent ALTER during redistribution",
    source: PAGE,
    severities: Severities::for_joins(Severity::Info),
    run: note_alter_prolongs_moves,
    ..Check::DEFAULT
};

fn note_alter_prolongs_moves(cx: &Context<'_>) -> Vec<Problem> {
    if cx.single_replica() {
        return Vec::new();
    }
    note("avoid frequent ALTER statements during redistribution: they may prolong it")
}

pub(super) const NOTE_REDISTRIBUTION: Check = Check {
    name: "note-redistribution",
    what: "what the redistribution setting stops and what it does not",
    source: PAGE,
    severities: Severities::for_joins(Severity::Info),
    run: note_redistribution_switch,
    ..Check::DEFAULT
};

fn note_redistribution_switch(cx: &Context<'_>) -> Vec<Problem> {
    if cx.single_replica() {
        return Vec::new();
    }
    let effect = format!(
        "{TS_REBALANCE} = false stops most balancing of time-series ranges; relational ranges, repair and \
         decommissioning continue"
    );
    note(match cx.request.options.redistribution {
        Redistribution::Leave => {
            format!("existing data is distributed over all nodes after the scale-out; {effect}")
        }
        Redistribution::Off => format!("redistribution is switched off and stays off; {effect}"),
        Redistribution::OffDuring => {
            format!("redistribution is off during the operation and as before afterwards; {effect}")
        }
    })
}

pub(super) const NOTE_SINGLE_REPLICA: Check = Check {
    name: "note-single-replica",
    what: "existing data of a single-replica cluster stays where it is",
    source: PAGE,
    severities: Severities { scale_out: Some(Severity::Info), ..Severities::NONE },
    run: note_single_replica,
    ..Check::DEFAULT
};

fn note_single_replica(cx: &Context<'_>) -> Vec<Problem> {
    if !cx.single_replica() {
        return Vec::new();
    }
    note(
        "single-replica cluster: existing data is not migrated, only newly created tables use the new \
         node, and the cluster cannot be scaled in afterwards",
    )
}

pub(super) const NOTE_CLIENTS: Check = Check {
    name: "note-clients",
    what: "clients must leave a node before it stops",
    source: PAGE,
    severities: Severities::for_removals(Severity::Info),
    repair: InRepair::Skipped,
    run: note_clients_must_leave,
    ..Check::DEFAULT
};

fn note_clients_must_leave(cx: &Context<'_>) -> Vec<Problem> {
    note(match cx.request.options.finish {
        Finish::Stop => {
            "move clients off each leaving node: it serves SQL until it is stopped, and open transactions then \
             fail (SQLSTATE 57P01)"
        }
        Finish::LeaveDrained => {
            "move clients off each leaving node before you quit it: it serves SQL until then"
        }
    })
}

/// Estimates the replica moves if nodes with `counts` replicas leave a cluster of `members` live nodes in
/// batches of `at_a_time`. The replicas of each batch are spread over all other nodes, including those that
/// leave later.
fn expected_moves(counts: &[u64], at_a_time: usize, mut members: usize) -> u64 {
    let mut left = counts.to_vec();
    let mut moves = 0_u64;
    while !left.is_empty() {
        let batch: Vec<u64> = left.drain(..at_a_time.clamp(1, left.len())).collect();
        members = members.saturating_sub(batch.len());
        let moved: u64 = batch.iter().fold(0, |sum, n| sum.saturating_add(*n));
        moves = moves.saturating_add(moved);

        let share = moved / u64::try_from(members.max(1)).unwrap_or(u64::MAX);
        for count in &mut left {
            *count = count.saturating_add(share);
        }
    }
    moves
}

pub(super) const REPLICA_MOVES: Check = Check {
    name: "replica-moves",
    what: "how many replicas will move, together or in batches",
    source: "measured on a real V3.2.1 (docs/reference/performance.md)",
    severities: Severities::for_removals(Severity::Info),
    run: estimate_moves,
    ..Check::DEFAULT
};

/// Notes how many replicas will move, and how many more it takes if the nodes do not leave together.
fn estimate_moves(cx: &Context<'_>) -> Vec<Problem> {
    let mut counts = Vec::new();
    for node in &cx.leaving {
        match &node.replicas {
            Fact::Known(n) => counts.push(*n),
            Fact::Unknown(why) => {
                return vec![Problem::unknown(&format!("how many replicas leave node {}", node.id.0), why)];
            }
        }
    }

    let all = counts.len();
    let members = cx.live_after() + all;
    let together = expected_moves(&counts, all, members);
    if together == 0 {
        return note("the leaving nodes hold nothing: no replica will move");
    }
    if cx.is_repair() {
        return note(format!("about {together} replicas will be replaced"));
    }
    if all <= 1 {
        return note(format!("about {together} replicas will move"));
    }

    let batch = cx.request.at_a_time(all);
    if batch < all {
        let asked = expected_moves(&counts, batch, members);
        return note(format!(
            "about {asked} replicas will move with {batch} of {all} nodes leaving at a time: {} % more than \
             about {together} with all marked together",
            percent_more(asked, together)
        ));
    }

    let one_by_one = expected_moves(&counts, 1, members);
    note(format!(
        "about {together} replicas will move with all {all} nodes marked together; one node at a time \
         would move about {} ({} % more), and take about twice as long on small data",
        one_by_one,
        percent_more(one_by_one, together)
    ))
}

fn percent_more(value: u64, base: u64) -> u64 {
    value.saturating_sub(base).saturating_mul(100) / base.max(1)
}

pub(super) const DRAINED_SCHEDULES: Check = Check {
    name: "drained-schedules",
    what: "no node is drained and then left running",
    source: "such a node fires SQL schedules and cannot run them (observed)",
    severities: Severities::for_removals(Severity::Warn),
    repair: InRepair::Skipped,
    run: warn_blocked_schedules,
    ..Check::DEFAULT
};

fn warn_blocked_schedules(cx: &Context<'_>) -> Vec<Problem> {
    let options = &cx.request.options;
    if !options.drain || options.finish != Finish::LeaveDrained {
        return Vec::new();
    }
    let message = "a drained node that keeps running still fires SQL schedules but cannot run them, which \
                   can block a schedule";
    vec![Problem::new(message).cure("stop the node soon, or leave it running without draining it")]
}

pub(super) const NOTE_REBALANCE: Check = Check {
    name: "note-rebalance",
    what: "`CONFIGURE ZONE USING REBALANCE` is refused for a while after a removal",
    source: "observed on V3.2.1",
    severities: Severities::for_removals(Severity::Info),
    repair: InRepair::Skipped,
    run: note_rebalance,
    ..Check::DEFAULT
};

fn note_rebalance(cx: &Context<'_>) -> Vec<Problem> {
    if cx.request.options.finish != Finish::Stop {
        return Vec::new();
    }

    let value = match cx.obs.setting(TIME_UNTIL_DEAD) {
        Fact::Known(Some(value)) => format!(" ({value})"),
        _ => String::new(),
    };
    note(format!(
        "KWDB refuses CONFIGURE ZONE USING REBALANCE until {TIME_UNTIL_DEAD}{value} has passed after a \
         node was stopped"
    ))
}

pub(super) const NOTE_REJOIN: Check = Check {
    name: "note-rejoin",
    what: "a removed node comes back only as a new one",
    source: PAGE,
    severities: Severities::for_removals(Severity::Info),
    run: note_how_to_rejoin,
    ..Check::DEFAULT
};

fn note_how_to_rejoin(_: &Context<'_>) -> Vec<Problem> {
    note("to add a decommissioned node back, clear its data directory first and join it as a new node")
}

#[cfg(test)]
mod tests {
    use super::expected_moves;

    /// A batch of leaving nodes spreads its replicas over all other nodes, including those that leave later.
    /// So some replicas move twice.
    ///
    /// KWDB V3.2.1 with 657 ranges was close to these estimates. Removing two of six nodes took 616 moves
    /// together and 717 one at a time, and removing three took 957 and 1205.
    #[test]
    fn smaller_batches_need_more_replica_moves() {
        let members = 6;
        // `replicas` has the number of replicas on each leaving node.
        let together = |replicas: &[u64]| expected_moves(replicas, replicas.len(), members);
        let in_batches_of = |size: usize, replicas: &[u64]| expected_moves(replicas, size, members);

        // One at a time, the first node passes 320 / 5 = 64 replicas to the second.
        assert_eq!(together(&[320, 320]), 640);
        assert_eq!(in_batches_of(1, &[320, 320]), 640 + 64);

        // A third node gets 64 from the first, and (320 + 64) / 4 = 96 from the second.
        assert_eq!(together(&[320, 320, 320]), 960);
        assert_eq!(in_batches_of(1, &[320, 320, 320]), 960 + 64 + (64 + 96));

        // The first batch spreads 600 replicas over four nodes, so the last node has to move 150 more.
        assert_eq!(in_batches_of(2, &[300, 300, 300]), 900 + 150);
    }

    #[test]
    fn nothing_moves_if_no_node_leaves() {
        let batch_size = 1;
        let members = 3;
        assert_eq!(expected_moves(&[], batch_size, members), 0);
    }
}
