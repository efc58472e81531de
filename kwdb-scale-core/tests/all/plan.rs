//! Tests the external forms of plans: text, JSON, ids and differences.

use crate::support;

use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::{Plan, PlanError, diff};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::request::{Finish, Goal, Options, Redistribution};
use kwdb_scale_core::util::schema::ReadError;
use support::{Cluster, plan, reach, replace, scale_in, scale_out};

fn plan_for(cluster: &Cluster, operation: Goal, options: Options) -> Plan {
    let mut request = cluster.request(operation);
    request.options = options;
    plan(&cluster.observe(), &request, &Policy::default())
        .unwrap_or_else(|r| panic!("{}", r.reasons().map(ToString::to_string).collect::<Vec<_>>().join("\n")))
}

/// Returns the plan's text without its first line, because the id in that line changes whenever plans gain a
/// field.
fn text(plan: &Plan) -> String {
    plan.to_string().lines().skip(1).collect::<Vec<_>>().join("\n")
}

#[test]
fn plan_texts_match_the_snapshots() {
    let five_nodes = Cluster::new(5);
    let off_during = Options { redistribution: Redistribution::OffDuring, ..Options::default() };
    insta::assert_snapshot!("scale_out_by_two", text(&plan_for(&five_nodes, scale_out(&[6, 7]), off_during)));

    insta::assert_snapshot!(
        "scale_in_of_two",
        text(&plan_for(&Cluster::new(6), scale_in(&[5, 6]), Options::default()))
    );

    let drained = Options { drain: true, finish: Finish::LeaveDrained, ..Options::default() };
    insta::assert_snapshot!("scale_in_left_drained", text(&plan_for(&five_nodes, scale_in(&[5]), drained)));

    insta::assert_snapshot!("replace", text(&plan_for(&five_nodes, replace(&[2], &[6]), Options::default())));
}

#[test]
fn a_later_scale_in_stops_a_node_that_was_left_drained() {
    let mut cluster = Cluster::new(5);
    cluster.mark(5);
    cluster.empty(5);

    let stop = plan_for(&cluster, scale_in(&[5]), Options::default());
    // The marked and empty node 5 no longer counts as a member.
    assert_eq!((stop.members_before, stop.members_after), (4, 4));
    let steps: Vec<&str> = stop.steps.iter().map(|s| s.name()).collect();
    assert_eq!(steps, ["mark", "await-empty", "stop", "verify"]);
}

#[test]
fn a_scale_in_without_a_stop_has_nothing_to_do_for_a_marked_and_empty_node() {
    let mut cluster = Cluster::new(5);
    cluster.mark(5);
    cluster.empty(5);

    let leave = Options { finish: Finish::LeaveDrained, ..Options::default() };
    assert!(plan_for(&cluster, scale_in(&[5]), leave).is_empty(), "node 5 is already marked and empty");
}

#[test]
fn a_fulfilled_request_gives_an_empty_plan() {
    // The request asks for exactly the members that the cluster has.
    let plan = plan_for(&Cluster::new(4), reach(&[1, 2, 3, 4]), Options::default());
    assert!(plan.is_empty(), "{plan}");
}

#[test]
fn the_same_input_gives_byte_identical_plans() {
    let cluster = Cluster::new(5);
    let first = plan_for(&cluster, scale_in(&[5]), Options::default()).to_json().unwrap();
    assert_eq!(first, plan_for(&cluster, scale_in(&[5]), Options::default()).to_json().unwrap());

    // An observation that was saved as JSON and read back gives the same plan.
    let file = serde_json::to_string(&cluster.observe()).unwrap();
    let read: Observation = serde_json::from_str(&file).unwrap();
    let again = plan(&read, &cluster.request(scale_in(&[5])), &Policy::default()).unwrap();
    assert_eq!(first, again.to_json().unwrap());
}

#[test]
fn a_plan_round_trips_through_json() {
    let plan = plan_for(&Cluster::new(5), scale_in(&[5]), Options::default());
    let json = plan.to_json().unwrap();
    assert_eq!(Plan::from_json(&json).unwrap(), plan);
}

#[test]
fn plan_json_is_rejected_if_edited_or_of_a_newer_version() {
    let json = plan_for(&Cluster::new(5), scale_in(&[5]), Options::default()).to_json().unwrap();

    let edited = json.replace(r#""members_after":4"#, r#""members_after":3"#);
    assert_ne!(edited, json, "the edit must have found its field");
    assert!(matches!(Plan::from_json(&edited), Err(PlanError::Changed { .. })));

    let newer = json.replace("kwdb-scale.plan/v1", "kwdb-scale.plan/v2");
    assert!(matches!(Plan::from_json(&newer), Err(PlanError::Read(ReadError::Schema { .. }))));
}

#[test]
fn diff_shows_removed_and_added_lines() {
    let cluster = Cluster::new(6);
    let one = plan_for(&cluster, scale_in(&[6]), Options::default());
    let two = plan_for(&cluster, scale_in(&[5, 6]), Options::default());

    assert_eq!(diff(&one, &one), "");
    let lines = diff(&one, &two);
    assert!(lines.contains("-   take h6 (node 6) out of the cluster (6 → 5 members)"), "{lines}");
    assert!(
        lines.contains("+   take h5 (node 5) and h6 (node 6) out of the cluster (6 → 4 members)"),
        "{lines}"
    );
}
