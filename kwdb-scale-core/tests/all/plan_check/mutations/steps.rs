//! Mutations of the steps, and of the options that ask for them.

use super::*;

pub(super) const STEPS: &[Mutation] = &[
    Mutation {
        name: "an installation unasked",
        valid: certified,
        mutate: |world| world.plan.steps.insert(certified::CERTIFY, install(5)),
        violates: &["install-as-asked"],
    },
    Mutation {
        name: "a hook unasked",
        valid: certified,
        mutate: |world| {
            world.plan.steps.insert(
                certified::VERIFY,
                Step::Hook { hook: kwdb_scale_core::hook::Hook::Joined, node: host(5).into() },
            )
        },
        violates: &["hooks-as-asked"],
    },
    Mutation {
        name: "enabled before the join",
        valid: certified,
        mutate: |world| world.plan.steps.insert(certified::CERTIFY, Step::Enable { host: host(5) }),
        violates: &["enable-after-join"],
    },
    Mutation {
        name: "certificates unasked",
        valid: certified,
        mutate: |world| world.plan.request.options.certificates = Certificates::Present,
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "certificates by another method",
        valid: certified,
        mutate: |world| world.plan.request.options.certificates = Certificates::Archive,
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "certificates forgotten",
        valid: certified,
        mutate: |world| {
            world.plan.steps.remove(certified::CERTIFY);
        },
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "certificates after the join",
        valid: certified,
        mutate: |world| world.plan.steps.swap(certified::CERTIFY, certified::JOIN),
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "a malformed fingerprint of the CA",
        valid: certified,
        mutate: |world| {
            if let Step::Certify { authority, .. } = &mut world.plan.steps[certified::CERTIFY] {
                *authority = "AB".repeat(32);
            }
        },
        violates: &["certify-authority", "observed-authority"],
    },
    Mutation {
        name: "single-replica scale-in",
        valid: leave_drained,
        mutate: |world| {
            world.plan.start_mode = StartMode::SingleReplica;
            for member in world.plan.fingerprint.nodes.values_mut() {
                member.start_mode = Fact::Known("start-single-replica".into());
            }
            for member in world.observation.nodes.values_mut() {
                member.start_mode = Fact::Known(StartMode::SingleReplica);
            }
        },
        violates: &["single-replica-stays"],
    },
    Mutation {
        name: "scale-in in an unknown mode",
        valid: leave_drained,
        mutate: |world| {
            world.plan.start_mode = StartMode::Unknown("start-x".into());
            for member in world.plan.fingerprint.nodes.values_mut() {
                member.start_mode = Fact::Known("start-x".into());
            }
            for member in world.observation.nodes.values_mut() {
                member.start_mode = Fact::Known(StartMode::Unknown("start-x".into()));
            }
        },
        violates: &["single-replica-stays", "start-mode-uniform"],
    },
    Mutation {
        name: "a stop of a leaving node of a single-replica cluster",
        valid: single_replica_out,
        mutate: |world| world.plan.steps.insert(single_replica_out::VERIFY, Step::Stop { node: NodeId(3) }),
        violates: &["single-replica-stays", "stop-leaving-only", "observed-ranges"],
    },
    Mutation {
        name: "joins in another order",
        valid: scale_out,
        mutate: |world| world.plan.steps.swap(scale_out::JOIN_5, scale_out::JOIN_6),
        violates: &["joins-as-changed"],
    },
    Mutation {
        name: "a join is missing",
        valid: scale_out,
        mutate: |world| {
            world.plan.steps.remove(scale_out::JOIN_6);
            world.plan.members_after -= 1;
        },
        violates: &["joins-as-changed"],
    },
    Mutation {
        name: "a host twice",
        valid: scale_out,
        mutate: |world| {
            world.plan.steps[scale_out::JOIN_6] = world.plan.steps[scale_out::JOIN_5].clone();
        },
        violates: &["joins-as-changed", "join-host", "join-address-free"],
    },
    Mutation {
        name: "a host that the inventory lacks",
        valid: scale_out,
        mutate: |world| {
            world.plan.request.inventory.hosts.remove(&host(6));
        },
        violates: &["join-host"],
    },
    Mutation {
        name: "an address that is not the inventory's",
        valid: scale_out,
        mutate: |world| *join_mut(world, scale_out::JOIN_6).address = address(66),
        violates: &["join-host"],
    },
    Mutation {
        name: "an address of a member",
        valid: scale_out,
        mutate: |world| {
            *join_mut(world, scale_out::JOIN_6).address = address(4);
            world.plan.request.inventory.hosts.get_mut(&host(6)).unwrap().address = address(4);
        },
        violates: &["join-address-free", "observed-address-free"],
    },
    Mutation {
        name: "joins with another mode",
        valid: scale_out,
        mutate: |world| {
            if let Step::Join { mode, .. } = &mut world.plan.steps[scale_out::JOIN_5] {
                *mode = StartMode::SingleReplica;
            }
        },
        violates: &["join-mode"],
    },
    Mutation {
        name: "start-single-node",
        valid: scale_out,
        mutate: |world| {
            if let Step::Join { mode, .. } = &mut world.plan.steps[scale_out::JOIN_5] {
                *mode = StartMode::SingleNode;
            }
        },
        violates: &["join-mode"],
    },
    Mutation {
        name: "cleared unasked",
        valid: come_back,
        mutate: |world| world.plan.request.options.old_data = OldData::Refuse,
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "deletes data that was to be moved",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].aside = None,
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "moves data that was to be deleted",
        valid: come_back,
        mutate: |world| world.plan.request.options.old_data = OldData::Delete,
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "cleared after the join",
        valid: come_back,
        mutate: |world| world.plan.steps.swap(come_back::CLEAR_DATA, come_back::JOIN),
        violates: &["clear-as-asked", "observed-store-free"],
    },
    Mutation {
        name: "cleared twice",
        valid: come_back,
        mutate: |world| {
            let step = world.plan.steps[come_back::CLEAR_DATA].clone();
            world.plan.steps.insert(come_back::CLEAR_DATA, step);
        },
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "clears nothing",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories.clear(),
        violates: &["clear-as-asked", "observed-store-free"],
    },
    Mutation {
        name: "lists no file to clear",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].entries.clear(),
        violates: &["clear-as-asked", "observed-cleared"],
    },
    Mutation {
        name: "lists a file that the store lacks",
        valid: come_back,
        mutate: |world| {
            let entry = OldEntry { name: "LOCK".into(), foreign: false };
            cleared_mut(world).directories[0].entries.push(entry);
        },
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "deletes a file that is not KWDB's",
        valid: come_back,
        mutate: |world| {
            world.plan.request.options.old_data = OldData::Delete;
            let directory = &mut cleared_mut(world).directories[0];
            directory.aside = None;
            directory.entries[0].foreign = true;
        },
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "clears data without naming its node",
        valid: come_back,
        mutate: |world| cleared_mut(world).nodes.clear(),
        violates: &["clear-removed-only"],
    },
    Mutation {
        name: "clears the data of a member",
        valid: come_back,
        mutate: |world| cleared_mut(world).nodes.push(NodeId(2)),
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "clears a store of a member",
        valid: come_back,
        mutate: |world| {
            cleared_mut(world).stores.insert(store(2));
        },
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "clears the data of an unknown node",
        valid: come_back,
        mutate: |world| cleared_mut(world).nodes.push(NodeId(UNKNOWN)),
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "clears data without naming its store",
        valid: come_back,
        mutate: |world| cleared_mut(world).stores.clear(),
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "clears one directory twice",
        valid: come_back,
        mutate: |world| {
            let directory = cleared_mut(world).directories[0].clone();
            cleared_mut(world).directories.push(directory);
        },
        violates: &["clear-own-directories"],
    },
    Mutation {
        name: "clears /data",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].path = "/data".into(),
        violates: &["clear-own-directories", "observed-store-free"],
    },
    Mutation {
        name: "clears a path that contains ..",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].path = "/data/../etc".into(),
        violates: &["clear-own-directories", "observed-store-free"],
    },
    Mutation {
        name: "moves elsewhere",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].aside = Some("/tmp/kwdb".into()),
        violates: &["clear-own-directories"],
    },
    Mutation {
        name: "moves onto itself",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].aside = Some("/data/kwdb".into()),
        violates: &["clear-own-directories"],
    },
    Mutation {
        name: "the node whose data is cleared runs again",
        valid: come_back,
        mutate: |world| node(world, REMOVED_NODE).class = NodeClass::Leaving,
        violates: &["observed-address-free", "observed-cleared"],
    },
    Mutation {
        name: "the node whose data is cleared had another address",
        valid: come_back,
        mutate: |world| node(world, REMOVED_NODE).address = Fact::Known(address(7)),
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "a range has a learner on the cleared store",
        valid: come_back,
        mutate: |world| {
            if let Fact::Known(ranges) = &mut world.observation.ranges {
                ranges[1].learners.push(store(REMOVED_NODE));
            }
        },
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "no join list",
        valid: scale_out,
        mutate: |world| join_mut(world, scale_out::JOIN_5).join.clear(),
        violates: &["join-list"],
    },
    Mutation {
        name: "a join list of one",
        valid: scale_out,
        mutate: |world| join_mut(world, scale_out::JOIN_5).join.truncate(1),
        violates: &["observed-several"],
    },
    Mutation {
        name: "joins itself",
        valid: scale_out,
        mutate: |world| join_mut(world, scale_out::JOIN_5).join.push(address(5)),
        violates: &["join-list"],
    },
    Mutation {
        name: "joins a leaving node",
        valid: replace,
        mutate: |world| join_mut(world, replace::JOIN).join.push(address(4)),
        violates: &["join-list"],
    },
    Mutation {
        name: "a member is in the join list twice",
        valid: scale_out,
        mutate: |world| join_mut(world, scale_out::JOIN_5).join.push(address(1)),
        violates: &["join-list"],
    },
    Mutation {
        name: "the join list has an address without a member",
        valid: scale_out,
        mutate: |world| join_mut(world, scale_out::JOIN_5).join.push(address(8)),
        violates: &["join-list"],
    },
    Mutation {
        name: "balance before the last join",
        valid: scale_out,
        mutate: |world| world.plan.steps.swap(scale_out::JOIN_6, scale_out::AWAIT_BALANCE),
        violates: &["balance-placed"],
    },
    Mutation {
        name: "more joins in a row than the plan's limit",
        valid: scale_out,
        mutate: |world| world.plan.most_at_once = Some(1),
        violates: &["batch-size"],
    },
    Mutation {
        name: "a larger mark than the plan's limit",
        valid: scale_in,
        mutate: |world| world.plan.most_at_once = Some(1),
        violates: &["batch-size"],
    },
    Mutation {
        name: "balance within a batch",
        valid: scale_out,
        mutate: |world| {
            world.plan.most_at_once = Some(2);
            world.plan.steps.swap(scale_out::JOIN_6, scale_out::AWAIT_BALANCE);
        },
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance twice",
        valid: scale_out,
        mutate: |world| world.plan.steps.insert(scale_out::VERIFY, Step::AwaitBalance),
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance is awaited before the leaving node is empty",
        valid: replace,
        mutate: |world| {
            world.plan.request.options.await_balance = true;
            world.plan.steps.insert(replace::AWAIT_EMPTY, Step::AwaitBalance);
        },
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance of a single-replica cluster",
        valid: single_replica_out,
        mutate: |world| world.plan.steps.insert(single_replica_out::VERIFY, Step::AwaitBalance),
        violates: &["balance-multi-replica"],
    },
    Mutation {
        name: "balance unasked",
        valid: scale_out,
        mutate: |world| world.plan.request.options.await_balance = false,
        violates: &["balance-as-asked"],
    },
    Mutation {
        name: "no balance",
        valid: scale_out,
        mutate: |world| {
            world.plan.steps.remove(scale_out::AWAIT_BALANCE);
        },
        violates: &["balance-as-asked"],
    },
    Mutation {
        name: "no mark",
        valid: leave_drained,
        mutate: |world| {
            world.plan.steps.remove(leave_drained::MARK);
        },
        violates: &["mark-once"],
    },
    Mutation {
        name: "two marks",
        valid: scale_in,
        mutate: |world| {
            *nodes_of_step(world, scale_in::MARK) = nodes(&[5]);
            world.plan.steps.insert(scale_in::AWAIT_EMPTY, Step::Mark { nodes: nodes(&[6]) });
        },
        violates: &["mark-once", "mark-after-empty"],
    },
    Mutation {
        name: "a batch marked before the one before it is empty",
        valid: scale_in_one_by_one,
        mutate: |world| {
            world.plan.steps.swap(scale_in_one_by_one::AWAIT_EMPTY_5, scale_in_one_by_one::MARK_6)
        },
        violates: &["mark-after-empty", "stop-after-empty"],
    },
    Mutation {
        name: "larger batches than asked",
        valid: scale_in,
        mutate: |world| world.plan.request.options.batch = NonZeroU32::new(1),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of nobody",
        valid: scale_in,
        mutate: |world| nodes_of_step(world, scale_in::MARK).clear(),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one too many",
        valid: scale_in,
        mutate: |world| nodes_of_step(world, scale_in::MARK).push(NodeId(4)),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one too few",
        valid: scale_in,
        mutate: |world| {
            nodes_of_step(world, scale_in::MARK).pop();
        },
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one twice",
        valid: scale_in,
        mutate: |world| nodes_of_step(world, scale_in::MARK).push(NodeId(5)),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark before a join",
        valid: replace,
        mutate: |world| world.plan.steps.swap(replace::JOIN, replace::MARK),
        violates: &["mark-after-joins"],
    },
    Mutation {
        name: "the cluster gets smaller on the way",
        valid: one_by_one,
        mutate: |world| {
            world.plan.steps[..one_by_one::JOIN_6].rotate_left(1);
            let moved_join = one_by_one::JOIN_6 - 1;
            join_mut(world, moved_join).join.remove(0);
        },
        violates: &["one-by-one-size", "gateways-enough"],
    },
    Mutation {
        name: "two hosts join before a node leaves",
        valid: one_by_one,
        mutate: |world| {
            let join = world.plan.steps.remove(one_by_one::JOIN_6);
            world.plan.steps.insert(one_by_one::MARK_1, join);
        },
        violates: &["one-by-one-size"],
    },
    Mutation {
        name: "the second host joins before the first node has stopped",
        valid: one_by_one,
        mutate: |world| world.plan.steps.swap(one_by_one::STOP_1, one_by_one::JOIN_6),
        violates: &["one-by-one-order"],
    },
    Mutation {
        name: "the join list has the node that leaves next",
        valid: one_by_one,
        mutate: |world| join_mut(world, one_by_one::JOIN_5).join.push(address(1)),
        violates: &["join-list"],
    },
    Mutation {
        name: "waits for an empty node before marking it",
        valid: leave_drained,
        mutate: |world| world.plan.steps.swap(leave_drained::MARK, leave_drained::AWAIT_EMPTY),
        violates: &["empty-after-mark"],
    },
    Mutation {
        name: "does not wait until the leaving node is empty",
        valid: leave_drained,
        mutate: |world| {
            world.plan.steps.remove(leave_drained::AWAIT_EMPTY);
        },
        violates: &["empty-covers"],
    },
    Mutation {
        name: "waits until a remaining member is empty",
        valid: scale_in,
        mutate: |world| nodes_of_step(world, scale_in::AWAIT_EMPTY).push(NodeId(4)),
        violates: &["empty-covers"],
    },
    Mutation {
        name: "a wait for empty nodes names none",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(scale_in::DRAIN_5, Step::AwaitEmpty { nodes: vec![] }),
        violates: &["empty-covers"],
    },
    Mutation {
        name: "a member is stopped",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(scale_in::VERIFY, Step::Drain { node: NodeId(4) });
            world.plan.steps.insert(scale_in::VERIFY + 1, Step::Stop { node: NodeId(4) });
        },
        violates: &["stop-leaving-only"],
    },
    Mutation {
        name: "a member is drained",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(scale_in::VERIFY, Step::Drain { node: NodeId(4) }),
        violates: &["stop-leaving-only"],
    },
    Mutation {
        name: "stopped before empty",
        valid: replace,
        mutate: |world| world.plan.steps.swap(replace::AWAIT_EMPTY, replace::STOP),
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "drained before empty",
        valid: scale_in,
        mutate: |world| {
            let drain = world.plan.steps.remove(scale_in::DRAIN_5);
            world.plan.steps.insert(scale_in::AWAIT_EMPTY, drain);
        },
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "node 6 is stopped when only node 5 is empty",
        valid: scale_in,
        mutate: |world| {
            *nodes_of_step(world, scale_in::AWAIT_EMPTY) = nodes(&[5]);
            world.plan.steps.insert(scale_in::VERIFY, Step::AwaitEmpty { nodes: nodes(&[6]) });
        },
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "stopped twice",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(scale_in::DRAIN_6, Step::Stop { node: NodeId(5) }),
        violates: &["stop-once"],
    },
    Mutation {
        name: "drained twice",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(scale_in::STOP_5, Step::Drain { node: NodeId(5) }),
        violates: &["stop-once"],
    },
    Mutation {
        name: "drained after the stop",
        valid: scale_in,
        mutate: |world| world.plan.steps.swap(scale_in::DRAIN_5, scale_in::STOP_5),
        violates: &["stop-once"],
    },
    Mutation {
        name: "one is not stopped",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.remove(scale_in::STOP_6);
        },
        violates: &["finish-as-asked"],
    },
    Mutation {
        name: "stopped though it was to run on",
        valid: leave_drained,
        mutate: |world| world.plan.steps.insert(leave_drained::VERIFY, Step::Stop { node: NodeId(4) }),
        violates: &["finish-as-asked"],
    },
    Mutation {
        name: "drained unasked",
        valid: scale_in,
        mutate: |world| world.plan.request.options.drain = false,
        violates: &["drain-as-asked"],
    },
    Mutation {
        name: "not drained",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.remove(scale_in::DRAIN_5);
        },
        violates: &["drain-as-asked"],
    },
    Mutation {
        name: "set unasked",
        valid: replace,
        mutate: |world| world.plan.request.options.redistribution = Redistribution::Leave,
        violates: &["setting-as-asked", "restore-as-asked"],
    },
    Mutation {
        name: "set to true",
        valid: single_replica_out,
        mutate: |world| {
            world.plan.steps[single_replica_out::SET_SETTING] =
                Step::SetSetting { name: REBALANCE_SETTING.into(), value: "true".into() }
        },
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "another setting",
        valid: single_replica_out,
        mutate: |world| {
            world.plan.steps[single_replica_out::SET_SETTING] =
                Step::SetSetting { name: "server.time_until_store_dead".into(), value: "false".into() }
        },
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "set too late",
        valid: replace,
        mutate: |world| world.plan.steps.swap(replace::SET_SETTING, replace::JOIN),
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "not set",
        valid: single_replica_out,
        mutate: |world| {
            world.plan.steps.remove(single_replica_out::SET_SETTING);
        },
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "restored unasked",
        valid: replace,
        mutate: |world| world.plan.request.options.redistribution = Redistribution::Off,
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "not restored",
        valid: replace,
        mutate: |world| {
            world.plan.steps.remove(replace::RESTORE_SETTING);
        },
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored without being set",
        valid: replace,
        mutate: |world| {
            world.plan.steps.remove(replace::SET_SETTING);
            world.plan.request.options.redistribution = Redistribution::Leave;
        },
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored twice",
        valid: replace,
        mutate: |world| {
            world
                .plan
                .steps
                .insert(replace::RESTORE_SETTING, Step::RestoreSetting { name: REBALANCE_SETTING.into() })
        },
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored before the stop",
        valid: replace,
        mutate: |world| world.plan.steps.swap(replace::STOP, replace::RESTORE_SETTING),
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "a rate is set unasked",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(
                scale_in::MARK,
                Step::SetSetting { name: "kv.snapshot_recovery.max_rate".into(), value: "1.0 GiB".into() },
            )
        },
        violates: &["rate-as-asked"],
    },
    Mutation {
        name: "no verification",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.pop();
        },
        violates: &["verify-last"],
    },
    Mutation {
        name: "verified before the end",
        valid: leave_drained,
        mutate: |world| world.plan.steps.swap(leave_drained::AWAIT_EMPTY, leave_drained::VERIFY),
        violates: &["verify-last"],
    },
    Mutation {
        name: "verified twice",
        valid: leave_drained,
        mutate: |world| {
            let verify = world.plan.steps[leave_drained::VERIFY].clone();
            world.plan.steps.insert(leave_drained::AWAIT_EMPTY, verify);
        },
        violates: &["verify-last"],
    },
    Mutation {
        name: "a member is not verified",
        valid: scale_in,
        mutate: |world| {
            verify_mut(world).members.pop();
        },
        violates: &["verify-complete"],
    },
    Mutation {
        name: "a member is verified twice",
        valid: scale_in,
        mutate: |world| verify_mut(world).members.push(NodeId(4)),
        violates: &["verify-complete"],
    },
    Mutation {
        name: "a leaving node as a member",
        valid: scale_in,
        mutate: |world| verify_mut(world).members.push(NodeId(5)),
        violates: &["verify-complete"],
    },
    Mutation {
        name: "one that left is not verified",
        valid: scale_in,
        mutate: |world| {
            verify_mut(world).left.pop();
        },
        violates: &["verify-complete"],
    },
    Mutation {
        name: "a new node is not verified",
        valid: scale_out,
        mutate: |world| {
            if let Some(Step::Verify { joined, .. }) = world.plan.steps.last_mut() {
                joined.pop();
            }
        },
        violates: &["verify-complete"],
    },
    Mutation {
        name: "another finish is verified",
        valid: scale_in,
        mutate: |world| {
            if let Some(Step::Verify { finish, .. }) = world.plan.steps.last_mut() {
                *finish = Finish::LeaveDrained;
            }
        },
        violates: &["verify-complete"],
    },
    Mutation {
        name: "a host joins during a scale-in",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(scale_in::MARK, join(7, &StartMode::MultiReplica, &[1, 2]));
            world.plan.members_after += 1;
        },
        violates: &["joins-as-changed"],
    },
];
