//! One test for each deprecated function. All other tests use the current ones.

#![expect(deprecated, reason = "released functions must keep working")]

use kwdb_scale_core::assess::{Severity, assess, assess_with};
use kwdb_scale_core::execute::{Progress, WaitReason};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::plan::plan;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::safety::safe_to_wipe;
use kwdb_scale_core::topology::NodeId;

use crate::support::{self, Cluster, checks_with, healthy_details, scale_in, scale_out};

/// The check `host-flags` compares a new host's start flags with those of the members. These are not in the
/// observation, but in `Details`, an argument that the deprecated `assess` lacks.
#[test]
fn assess_skips_only_the_checks_that_need_details() {
    let mut cluster = Cluster::new(3);
    cluster.host_mut(4).start_flags = Some(Fact::unknown("no access"));
    let observation = cluster.observe();
    let request = cluster.request(scale_out(&[4]));
    let policy = Policy::default();

    let complete = assess_with(&observation, &healthy_details(&observation), &request, &policy);
    assert_eq!(checks_with(&complete, Severity::Refuse), ["host-flags"]);
    assert!(!assess(&observation, &request, &policy).refused());
    // The other checks still run: two members would be too few.
    assert!(assess(&observation, &cluster.request(scale_in(&[3])), &policy).refused());
}

#[test]
fn plan_has_the_same_steps_as_with_details() {
    let cluster = Cluster::new(4);
    let request = cluster.request(scale_in(&[4]));

    // `plan` is deprecated. `support::plan` calls its successor with the details of a healthy cluster.
    let old = plan(&cluster.observe(), &request, &Policy::default());
    let current = support::plan(&cluster.observe(), &request, &Policy::default());
    assert_eq!(old.unwrap().steps, current.unwrap().steps);
}

#[test]
fn safe_to_wipe_allows_only_a_removed_node() {
    let mut cluster = Cluster::new(5);
    cluster.remove(5);

    assert!(safe_to_wipe(&cluster.observe(), &[NodeId(5)]).is_yes());
    assert!(!safe_to_wipe(&cluster.observe(), &[NodeId(4)]).is_yes());
}

/// The deprecated `is_count` tells from a text such as `31 replicas to move` that an operation waits for
/// replicas. It must still recognise the texts that `WaitReason` prints.
#[test]
fn is_count_recognises_the_text_of_each_wait_reason() {
    for reason in [
        WaitReason::Replicas { nodes: vec![NodeId(5)], left: 1 },
        WaitReason::Replicas { nodes: vec![NodeId(5)], left: 31 },
        WaitReason::Spread { nodes: [("n6".into(), NodeId(6))].into() },
    ] {
        assert!(Progress::is_count(&reason.to_string()), "{reason}");
    }
    assert!(!Progress::is_count("2 members to answer"));
}
