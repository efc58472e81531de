//! Mutations of the steps, and of the options that ask for them.

use super::*;

pub(super) const STEPS: &[Mutation] = &[
    Mutation {
        name: "an installation unasked",
        valid: certified,
        mutate: |world| world.plan.steps.insert(0, install(5)),
        violates: &["install-as-asked"],
    },
    Mutation {
        name: "a hook unasked",
        valid: certified,
        mutate: |world| {
            world
                .plan
                .steps
                .insert(2, Step::Hook { hook: kwdb_scale_core::hook::Hook::Joined, node: host(5).into() })
        },
        violates: &["hooks-as-asked"],
    },
    Mutation {
        name: "enabled before the join",
        valid: certified,
        mutate: |world| world.plan.steps.insert(0, Step::Enable { host: host(5) }),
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
            world.plan.steps.remove(0);
        },
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "certificates after the join",
        valid: certified,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["certify-as-asked"],
    },
    Mutation {
        name: "no fingerprint",
        valid: certified,
        mutate: |world| {
            if let Step::Certify { authority, .. } = &mut world.plan.steps[0] {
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
        mutate: |world| world.plan.steps.insert(2, Step::Stop { node: NodeId(3) }),
        violates: &["single-replica-stays", "stop-leaving-only", "observed-ranges"],
    },
    Mutation {
        name: "joins in another order",
        valid: scale_out,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["joins-as-changed"],
    },
    Mutation {
        name: "a join is missing",
        valid: scale_out,
        mutate: |world| {
            world.plan.steps.remove(1);
            world.plan.members_after -= 1;
        },
        violates: &["joins-as-changed"],
    },
    Mutation {
        name: "a host twice",
        valid: scale_out,
        mutate: |world| {
            world.plan.steps[1] = world.plan.steps[0].clone();
        },
        violates: &["joins-as-changed", "join-host", "join-address-free"],
    },
    Mutation {
        name: "a host of no inventory",
        valid: scale_out,
        mutate: |world| {
            world.plan.request.inventory.hosts.remove(&host(6));
        },
        violates: &["join-host"],
    },
    Mutation {
        name: "an address that is not the inventory's",
        valid: scale_out,
        mutate: |world| *join_mut(world, 1).address = address(66),
        violates: &["join-host"],
    },
    Mutation {
        name: "an address of a member",
        valid: scale_out,
        mutate: |world| {
            *join_mut(world, 1).address = address(4);
            world.plan.request.inventory.hosts.get_mut(&host(6)).unwrap().address = address(4);
        },
        violates: &["join-address-free", "observed-address-free"],
    },
    Mutation {
        name: "joins with another mode",
        valid: scale_out,
        mutate: |world| {
            if let Step::Join { mode, .. } = &mut world.plan.steps[0] {
                *mode = StartMode::SingleReplica;
            }
        },
        violates: &["join-mode"],
    },
    Mutation {
        name: "start-single-node",
        valid: scale_out,
        mutate: |world| {
            if let Step::Join { mode, .. } = &mut world.plan.steps[0] {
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
        name: "deleted, and to be moved",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].aside = None,
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "moved, and to be deleted",
        valid: come_back,
        mutate: |world| world.plan.request.options.old_data = OldData::Delete,
        violates: &["clear-as-asked"],
    },
    Mutation {
        name: "cleared after the join",
        valid: come_back,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["clear-as-asked", "observed-store-free"],
    },
    Mutation {
        name: "cleared twice",
        valid: come_back,
        mutate: |world| {
            let step = world.plan.steps[0].clone();
            world.plan.steps.insert(0, step);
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
        name: "lists nothing",
        valid: come_back,
        mutate: |world| cleared_mut(world).directories[0].entries.clear(),
        violates: &["clear-as-asked", "observed-cleared"],
    },
    Mutation {
        name: "lists what is not there",
        valid: come_back,
        mutate: |world| {
            let entry = OldEntry { name: "LOCK".into(), foreign: false };
            cleared_mut(world).directories[0].entries.push(entry);
        },
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "deletes what is none of KWDB's",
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
        name: "clears nobody's",
        valid: come_back,
        mutate: |world| cleared_mut(world).nodes.clear(),
        violates: &["clear-removed-only"],
    },
    Mutation {
        name: "clears a member's",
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
        name: "clears a stranger's",
        valid: come_back,
        mutate: |world| cleared_mut(world).nodes.push(NodeId(77)),
        violates: &["clear-removed-only", "observed-cleared"],
    },
    Mutation {
        name: "no store pinned",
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
        name: "clears by a detour",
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
        name: "it came back to life",
        valid: come_back,
        mutate: |world| node(world, 9).class = NodeClass::Leaving,
        violates: &["observed-address-free", "observed-cleared"],
    },
    Mutation {
        name: "it had another address",
        valid: come_back,
        mutate: |world| node(world, 9).address = Fact::Known(address(7)),
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "a range names its store",
        valid: come_back,
        mutate: |world| {
            if let Fact::Known(ranges) = &mut world.observation.ranges {
                ranges[1].learners.push(store(9));
            }
        },
        violates: &["observed-cleared"],
    },
    Mutation {
        name: "no join list",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.clear(),
        violates: &["join-list"],
    },
    Mutation {
        name: "a join list of one",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.truncate(1),
        violates: &["observed-several"],
    },
    Mutation {
        name: "joins itself",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.push(address(5)),
        violates: &["join-list"],
    },
    Mutation {
        name: "joins a leaving node",
        valid: replace,
        mutate: |world| join_mut(world, 1).join.push(address(4)),
        violates: &["join-list"],
    },
    Mutation {
        name: "joins one twice",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.push(address(1)),
        violates: &["join-list"],
    },
    Mutation {
        name: "joins a stranger",
        valid: scale_out,
        mutate: |world| join_mut(world, 0).join.push(address(8)),
        violates: &["join-list"],
    },
    Mutation {
        name: "balance before the last join",
        valid: scale_out,
        mutate: |world| world.plan.steps.swap(1, 2),
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance twice",
        valid: scale_out,
        mutate: |world| world.plan.steps.insert(3, Step::AwaitBalance),
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance amid a drain",
        valid: replace,
        mutate: |world| {
            world.plan.request.options.await_balance = true;
            world.plan.steps.insert(3, Step::AwaitBalance);
        },
        violates: &["balance-placed"],
    },
    Mutation {
        name: "balance of a single-replica cluster",
        valid: single_replica_out,
        mutate: |world| world.plan.steps.insert(2, Step::AwaitBalance),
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
            world.plan.steps.remove(2);
        },
        violates: &["balance-as-asked"],
    },
    Mutation {
        name: "no mark",
        valid: leave_drained,
        mutate: |world| {
            world.plan.steps.remove(0);
        },
        violates: &["mark-once"],
    },
    Mutation {
        name: "two marks",
        valid: scale_in,
        mutate: |world| {
            *mark_mut(world, 0) = nodes(&[5]);
            world.plan.steps.insert(1, Step::Mark { nodes: nodes(&[6]) });
        },
        violates: &["mark-once", "mark-after-empty"],
    },
    Mutation {
        name: "a batch marked before the one before it is empty",
        valid: scale_in_one_by_one,
        mutate: |world| world.plan.steps.swap(1, 3),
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
        mutate: |world| mark_mut(world, 0).clear(),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one too many",
        valid: scale_in,
        mutate: |world| mark_mut(world, 0).push(NodeId(4)),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one too few",
        valid: scale_in,
        mutate: |world| {
            mark_mut(world, 0).pop();
        },
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark of one twice",
        valid: scale_in,
        mutate: |world| mark_mut(world, 0).push(NodeId(5)),
        violates: &["mark-once"],
    },
    Mutation {
        name: "a mark before a join",
        valid: replace,
        mutate: |world| world.plan.steps.swap(1, 2),
        violates: &["mark-after-joins"],
    },
    Mutation {
        name: "the cluster gets smaller on the way",
        valid: one_by_one,
        mutate: |world| {
            world.plan.steps[..4].rotate_left(1);
            join_mut(world, 3).join.remove(0);
        },
        violates: &["one-by-one-size", "gateways-enough"],
    },
    Mutation {
        name: "two spare machines",
        valid: one_by_one,
        mutate: |world| {
            let join = world.plan.steps.remove(4);
            world.plan.steps.insert(1, join);
        },
        violates: &["one-by-one-size"],
    },
    Mutation {
        name: "joins before the one before has left",
        valid: one_by_one,
        mutate: |world| world.plan.steps.swap(3, 4),
        violates: &["one-by-one-order"],
    },
    Mutation {
        name: "joins one that leaves next",
        valid: one_by_one,
        mutate: |world| join_mut(world, 0).join.push(address(1)),
        violates: &["join-list"],
    },
    Mutation {
        name: "emptiness before the mark",
        valid: leave_drained,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["empty-after-mark"],
    },
    Mutation {
        name: "emptiness of one not awaited",
        valid: leave_drained,
        mutate: |world| {
            world.plan.steps.remove(1);
        },
        violates: &["empty-covers"],
    },
    Mutation {
        name: "emptiness of a member awaited",
        valid: scale_in,
        mutate: |world| mark_mut(world, 1).push(NodeId(4)),
        violates: &["empty-covers"],
    },
    Mutation {
        name: "emptiness of nobody awaited",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(2, Step::AwaitEmpty { nodes: vec![] }),
        violates: &["empty-covers"],
    },
    Mutation {
        name: "a member is stopped",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(6, Step::Drain { node: NodeId(4) });
            world.plan.steps.insert(7, Step::Stop { node: NodeId(4) });
        },
        violates: &["stop-leaving-only"],
    },
    Mutation {
        name: "a member is drained",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(6, Step::Drain { node: NodeId(4) }),
        violates: &["stop-leaving-only"],
    },
    Mutation {
        name: "stopped before empty",
        valid: replace,
        mutate: |world| world.plan.steps.swap(3, 4),
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "drained before empty",
        valid: scale_in,
        mutate: |world| {
            let drain = world.plan.steps.remove(2);
            world.plan.steps.insert(1, drain);
        },
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "stopped before it is empty, the other is",
        valid: scale_in,
        mutate: |world| {
            *mark_mut(world, 1) = nodes(&[5]);
            world.plan.steps.insert(6, Step::AwaitEmpty { nodes: nodes(&[6]) });
        },
        violates: &["stop-after-empty"],
    },
    Mutation {
        name: "stopped twice",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(4, Step::Stop { node: NodeId(5) }),
        violates: &["stop-once"],
    },
    Mutation {
        name: "drained twice",
        valid: scale_in,
        mutate: |world| world.plan.steps.insert(3, Step::Drain { node: NodeId(5) }),
        violates: &["stop-once"],
    },
    Mutation {
        name: "drained after the stop",
        valid: scale_in,
        mutate: |world| world.plan.steps.swap(2, 3),
        violates: &["stop-once"],
    },
    Mutation {
        name: "one is not stopped",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.remove(5);
        },
        violates: &["finish-as-asked"],
    },
    Mutation {
        name: "stopped though it was to run on",
        valid: leave_drained,
        mutate: |world| world.plan.steps.insert(2, Step::Stop { node: NodeId(4) }),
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
            world.plan.steps.remove(2);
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
            world.plan.steps[0] = Step::SetSetting { name: REBALANCE_SETTING.into(), value: "true".into() }
        },
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "another setting",
        valid: single_replica_out,
        mutate: |world| {
            world.plan.steps[0] =
                Step::SetSetting { name: "server.time_until_store_dead".into(), value: "false".into() }
        },
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "set too late",
        valid: replace,
        mutate: |world| world.plan.steps.swap(0, 1),
        violates: &["setting-as-asked"],
    },
    Mutation {
        name: "not set",
        valid: single_replica_out,
        mutate: |world| {
            world.plan.steps.remove(0);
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
            world.plan.steps.remove(5);
        },
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored without being set",
        valid: replace,
        mutate: |world| {
            world.plan.steps.remove(0);
            world.plan.request.options.redistribution = Redistribution::Leave;
        },
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored twice",
        valid: replace,
        mutate: |world| world.plan.steps.insert(5, Step::RestoreSetting { name: REBALANCE_SETTING.into() }),
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "restored before the stop",
        valid: replace,
        mutate: |world| world.plan.steps.swap(4, 5),
        violates: &["restore-as-asked"],
    },
    Mutation {
        name: "a rate is set unasked",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(
                0,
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
        mutate: |world| world.plan.steps.swap(1, 2),
        violates: &["verify-last"],
    },
    Mutation {
        name: "verified twice",
        valid: leave_drained,
        mutate: |world| {
            let verify = world.plan.steps[2].clone();
            world.plan.steps.insert(1, verify);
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
        name: "a join of none asked in a scale-in",
        valid: scale_in,
        mutate: |world| {
            world.plan.steps.insert(0, join(7, &StartMode::MultiReplica, &[1, 2]));
            world.plan.members_after += 1;
        },
        violates: &["joins-as-changed"],
    },
];
