//! Mutations of the plan apart from its steps: its request, policy, fingerprint and gateways.

use super::*;

pub(super) const DOCUMENT: &[Mutation] = &[
    Mutation {
        name: "newer schema",
        valid: scale_out,
        mutate: |world| world.plan.schema = "kwdb-scale.plan/v2".into(),
        violates: &["schema"],
    },
    Mutation {
        name: "id of other content",
        valid: scale_in,
        mutate: |world| {
            world.plan.id = "0123456789abcdef".into();
            world.keeps_id = true;
        },
        violates: &["content-id"],
    },
    Mutation {
        name: "content changed",
        valid: scale_in,
        mutate: |world| {
            world.plan.policy.list_ranges += 1;
            world.keeps_id = true;
        },
        violates: &["content-id"],
    },
    Mutation {
        name: "a refusal",
        valid: scale_in,
        mutate: |world| world.plan.findings.push(Finding::new("members-alive", Severity::Refuse, "dead")),
        violates: &["no-refusal"],
    },
    Mutation {
        name: "a refusal in the fingerprint",
        valid: scale_in,
        mutate: |world| {
            world.plan.fingerprint.refused.insert("members-alive".into());
        },
        violates: &["no-refusal"],
    },
    Mutation {
        name: "one sample",
        valid: scale_in,
        mutate: |world| world.plan.policy.samples = 1,
        violates: &["policy-sane"],
    },
    Mutation {
        name: "no spacing",
        valid: scale_in,
        mutate: |world| world.plan.policy.sample_spacing = SignedDuration::ZERO,
        violates: &["policy-sane"],
    },
    Mutation {
        name: "negative deadline",
        valid: scale_out,
        mutate: |world| world.plan.policy.join_deadline = SignedDuration::from_secs(-1),
        violates: &["policy-sane"],
    },
    Mutation {
        name: "no time to poll",
        valid: scale_out,
        mutate: |world| world.plan.policy.poll = SignedDuration::ZERO,
        violates: &["policy-sane"],
    },
    Mutation {
        name: "stalled before the second poll",
        valid: scale_in,
        mutate: |world| world.plan.policy.stall_after = SignedDuration::from_secs(1),
        violates: &["policy-sane"],
    },
    Mutation {
        name: "wrong kind",
        valid: scale_out,
        mutate: |world| world.plan.change.kind = OperationKind::Replace,
        violates: &["change-kind"],
    },
    Mutation {
        name: "another host joins",
        valid: scale_out,
        mutate: |world| world.plan.request.operation = Goal::ScaleOut { hosts: vec![host(5)] },
        violates: &["change-asked"],
    },
    Mutation {
        name: "another node leaves",
        valid: scale_in,
        mutate: |world| world.plan.request.operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(5))] },
        violates: &["change-asked"],
    },
    Mutation {
        name: "a wanted member leaves",
        valid: reach,
        mutate: |world| {
            world.plan.request.operation = Goal::Reach { members: [1, 2, 3, 4, 5].map(host).to_vec() }
        },
        violates: &["change-asked"],
    },
    Mutation {
        name: "a host is forgotten",
        valid: scale_out,
        mutate: |world| world.plan.request.operation = Goal::ScaleOut { hosts: [5, 6, 7].map(host).to_vec() },
        violates: &["request-covered"],
    },
    Mutation {
        name: "a node is forgotten",
        valid: scale_in,
        mutate: |world| {
            world.plan.request.operation =
                Goal::ScaleIn { nodes: [4, 5, 6].map(|n| NodeRef::Id(NodeId(n))).to_vec() }
        },
        violates: &["request-covered"],
    },
    Mutation {
        name: "the request names an unknown node",
        valid: scale_in,
        mutate: |world| {
            world.plan.request.operation =
                Goal::ScaleIn { nodes: [5, 6, UNKNOWN].map(|n| NodeRef::Id(NodeId(n))).to_vec() }
        },
        violates: &["request-covered"],
    },
    Mutation {
        name: "an unwanted member stays",
        valid: nothing,
        mutate: |world| world.plan.request.operation = Goal::Reach { members: vec![host(1), host(2)] },
        violates: &["request-covered"],
    },
    Mutation {
        name: "a node leaves twice",
        valid: scale_in,
        mutate: |world| {
            let leaving = world.plan.leaving[0].clone();
            world.plan.leaving.push(leaving);
        },
        violates: &["leaving-as-changed", "leaving-stores", "members-after"],
    },
    Mutation {
        name: "the change names another node than the one that leaves",
        valid: replace,
        mutate: |world| world.plan.change.remove = nodes(&[3]),
        violates: &["leaving-as-changed", "change-asked", "request-covered"],
    },
    Mutation {
        name: "steps without a change",
        valid: nothing,
        mutate: |world| {
            world.plan.steps.push(Step::Verify {
                members: nodes(&[1, 2, 3]),
                joined: vec![],
                left: vec![],
                finish: Finish::Stop,
            })
        },
        violates: &["empty-iff-nothing"],
    },
    Mutation {
        name: "a fingerprint of another cluster",
        valid: scale_in,
        mutate: |world| world.plan.fingerprint.cluster_id = Fact::Known("other".into()),
        violates: &["fingerprint-cluster"],
    },
    Mutation {
        name: "a fingerprint of no known cluster",
        valid: scale_in,
        mutate: |world| world.plan.fingerprint.cluster_id = Fact::unknown("no answer"),
        violates: &["fingerprint-cluster"],
    },
    Mutation {
        name: "a member in another mode",
        valid: scale_in,
        mutate: |world| fingerprint_of(world, 4).start_mode = Fact::Known("start-single-replica".into()),
        violates: &["start-mode-uniform"],
    },
    Mutation {
        name: "a member in an unknown mode",
        valid: scale_out,
        mutate: |world| fingerprint_of(world, 4).start_mode = Fact::unknown("NULL"),
        violates: &["start-mode-uniform"],
    },
    Mutation {
        name: "a leaving id is not known",
        valid: scale_in,
        mutate: |world| {
            world.plan.known_ids.remove(&NodeId(6));
        },
        violates: &["known-ids", "observed-known-ids"],
    },
    Mutation {
        name: "a leaving node lists no stores",
        valid: scale_in,
        mutate: |world| world.plan.leaving[0].stores.clear(),
        violates: &["leaving-stores", "observed-leaving"],
    },
    Mutation {
        name: "two leaving nodes list the same store",
        valid: scale_in,
        mutate: |world| {
            world.plan.leaving[0].stores.insert(store(6));
        },
        violates: &["leaving-stores", "leaving-identity", "observed-leaving"],
    },
    Mutation {
        name: "the fingerprint lacks the address of a leaving node",
        valid: scale_in,
        mutate: |world| fingerprint_of(world, 5).address = Fact::unknown("NULL"),
        violates: &["leaving-identity"],
    },
    Mutation {
        name: "other stores by the fingerprint",
        valid: scale_in,
        mutate: |world| fingerprint_of(world, 5).stores = [StoreId(5)].into(),
        violates: &["leaving-identity"],
    },
    Mutation {
        name: "host of another node",
        valid: scale_in,
        mutate: |world| world.plan.leaving[0].host = Some(host(4)),
        violates: &["leaving-host"],
    },
    Mutation {
        name: "unknown host",
        valid: scale_in,
        mutate: |world| world.plan.leaving[0].host = Some(host(UNKNOWN)),
        violates: &["leaving-host"],
    },
    Mutation {
        name: "a gateway twice",
        valid: scale_in,
        mutate: |world| world.plan.gateways.push(gateway(1)),
        violates: &["gateways-distinct"],
    },
    Mutation {
        name: "a leaving gateway",
        valid: scale_in,
        mutate: |world| world.plan.gateways.push(gateway(5)),
        violates: &["gateways-stay"],
    },
    Mutation {
        name: "a scale-in has only one gateway",
        valid: scale_in,
        mutate: |world| world.plan.gateways.truncate(1),
        violates: &["gateways-enough", "observed-several"],
    },
    Mutation {
        name: "one gateway to see a node join",
        valid: scale_out,
        mutate: |world| world.plan.gateways.truncate(1),
        violates: &["observed-several"],
    },
    Mutation {
        name: "no gateway",
        valid: single_replica_out,
        mutate: |world| world.plan.gateways.clear(),
        violates: &["gateways-enough"],
    },
    Mutation {
        name: "a gateway that is dead by the fingerprint",
        valid: scale_out,
        mutate: |world| fingerprint_of(world, 3).class = NodeClass::Dead,
        violates: &["gateways-members", "join-list", "verify-complete"],
    },
    Mutation {
        name: "a gateway has another address than its node",
        valid: scale_out,
        mutate: |world| world.plan.gateways[2].address = address(33),
        violates: &["gateways-members", "observed-gateways"],
    },
    Mutation {
        name: "wrong count before",
        valid: scale_in,
        mutate: |world| {
            world.plan.members_before += 1;
            world.plan.members_after += 1;
        },
        violates: &["members-before", "observed-members-before", "observed-zone-need"],
    },
    Mutation {
        name: "wrong count after",
        valid: scale_in,
        mutate: |world| world.plan.members_after += 1,
        violates: &["members-after", "observed-zone-need"],
    },
    Mutation {
        name: "no zones known",
        valid: scale_in,
        mutate: |world| world.plan.fingerprint.zones.clear(),
        violates: &["zone-need"],
    },
    Mutation {
        name: "a factor not known",
        valid: scale_in,
        mutate: |world| {
            world.plan.fingerprint.zones.get_mut("RANGE meta").unwrap().num_replicas = Fact::unknown("NULL")
        },
        violates: &["zone-need"],
    },
    Mutation {
        name: "a dead member",
        valid: scale_in,
        mutate: |world| fingerprint_of(world, 4).class = NodeClass::Dead,
        violates: &["all-alive", "verify-complete"],
    },
    Mutation {
        name: "only two members remain",
        valid: scale_in,
        mutate: |world| {
            // Make both the plan and the observation describe three members, of which one leaves.
            for n in [4, 5, 6] {
                let id = NodeId(n);
                world.plan.fingerprint.nodes.remove(&id);
                world.observation.nodes.remove(&id);
            }

            let mut three = leave_drained();
            three.plan.fingerprint.nodes.remove(&NodeId(4));
            three.observation.nodes.remove(&NodeId(4));
            three.plan.request.operation = Goal::ScaleIn { nodes: vec![NodeRef::Id(NodeId(3))] };
            three.plan.change.remove = nodes(&[3]);
            three.plan.leaving[0] = kwdb_scale_core::plan::Leaving {
                node: NodeId(3),
                stores: [store(3)].into(),
                address: address(3),
                host: Some(host(3)),
                started_at: *three.observation.nodes[&NodeId(3)].started_at.known().unwrap(),
            };
            three.plan.gateways.truncate(2);
            three.plan.members_before = 3;
            three.plan.members_after = 2;

            *nodes_of_step(&mut three, leave_drained::MARK) = nodes(&[3]);
            *nodes_of_step(&mut three, leave_drained::AWAIT_EMPTY) = nodes(&[3]);
            *verify_mut(&mut three).members = nodes(&[1, 2]);
            *verify_mut(&mut three).left = nodes(&[3]);
            three.observation.ranges = Fact::Known(vec![]);
            *world = three;
        },
        violates: &["members-minimum", "zone-need", "observed-minimum", "observed-zone-need"],
    },
];
