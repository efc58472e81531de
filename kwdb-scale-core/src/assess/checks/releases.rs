//! Checks on the releases that the nodes run.

use std::collections::BTreeMap;

use super::subjects::{comma_separated, name};
use super::{Cause, Check, InRepair, Input, Problem, Severities};
use crate::assess::{Context, Retry, Risk, Severity};
use crate::topology::NodeId;
use crate::topology::release::{Capabilities, Familiarity, Feature, NEWEST};
use crate::topology::version::Version;

pub(super) const VERSION_SUPPORTED: Check = Check {
    name: "version-supported",
    what: "every live node runs V2.2.1 or newer",
    source: "older open-source builds cannot join or decommission (cli/node.go)",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    run: check_version_supported,
    ..Check::DEFAULT
};

fn check_version_supported(cx: &Context<'_>) -> Vec<Problem> {
    cx.running_nodes()
        .filter_map(|n| Some((n, *n.version().known()?)))
        .filter(|(_, v)| !Capabilities::of(Some(*v)).has(Feature::Scaling))
        .map(|(n, v)| {
            Problem::new(format!(
                "{} runs {v}, and the oldest that can be scaled is {}",
                name(n),
                Feature::Scaling.since()
            ))
            .cure("upgrade the cluster first")
            .retry(Retry::WhenFactChanges(format!("build of {}", n.id)))
        })
        .collect()
}

pub(super) const VERSION_UNIFORM: Check = Check {
    name: "version-uniform",
    what: "every live node runs the same release",
    source: "membership does not change during an upgrade",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    run: check_version_uniform,
    ..Check::DEFAULT
};

fn check_version_uniform(cx: &Context<'_>) -> Vec<Problem> {
    let mut builds: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in cx.running_nodes() {
        if let Some(build) = node.build.known() {
            builds.entry(build).or_default().push(node.id.to_string());
        }
    }
    if builds.len() < 2 {
        return Vec::new();
    }

    vec![
        Problem::new("the nodes run different releases")
            .evidence(builds.iter().map(|(build, nodes)| format!("{build}: {}", nodes.join(", "))))
            .cure(if cx.is_repair() {
                "finish the upgrade after the repair"
            } else {
                "finish the upgrade first"
            })
            .retry(Retry::WhenFactChanges("builds of the nodes".to_owned())),
    ]
}

/// Its check lowers its own refusals, because a release that has a number is accepted only by that number.
pub(in crate::assess) const UNKNOWN_RELEASE: Risk =
    Risk { name: "version-known", harm: "the release may have faults that no check finds", lowers: &[] };

pub(super) const VERSION_KNOWN: Check = Check {
    name: UNKNOWN_RELEASE.name,
    what: "the [release](../releases.md) is known, or accepted by its number, as with `--accept V3.5`; a later \
           patch is only a warning",
    source: "each release has brought faults that an older library did not see",
    severities: Severities::for_changes(Severity::Refuse),
    repair: InRepair::Warns,
    inputs: &[Input::Cluster, Input::Configuration],
    run: check_version_known,
    ..Check::DEFAULT
};

fn check_version_known(cx: &Context<'_>) -> Vec<Problem> {
    let mut builds: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for node in cx.running_nodes() {
        if let Some(build) = node.build.known() {
            builds.entry(build).or_default().push(node.id);
        }
    }
    builds.into_iter().filter_map(|(build, nodes)| find_unknown_build(cx, build, nodes)).collect()
}

fn find_unknown_build(cx: &Context<'_>, build: &str, nodes: Vec<NodeId>) -> Option<Problem> {
    let nodes = comma_separated(nodes);
    let problem = Problem::new(format!(
        "this library does not know release '{build}' ({nodes}) and treats it as {NEWEST}"
    ));
    let upgrade = "use a release of kwdb-scale that knows it";

    Some(match Familiarity::of_build(build) {
        Familiarity::Known => return None,
        Familiarity::LaterPatch => problem.cure(upgrade).warn_if(true),
        Familiarity::Later(release) if is_accepted(cx, release) => problem.warn_if(true),
        Familiarity::Later(Version { major, minor, .. }) => problem.cure(format!(
            "{upgrade}; or, once you have tried the change on a test cluster, add --accept V{major}.{minor}, or \
             write accept_release = \"V{major}.{minor}\" under [cluster]"
        )),
        Familiarity::Unnumbered => {
            problem.cure("run a build whose tag is the number of its release").unless_accepted(&UNKNOWN_RELEASE, cx.request)
        }
    })
}

fn is_accepted(cx: &Context<'_>, release: Version) -> bool {
    let requested = cx.request.options.accepted.iter().filter_map(|name| Version::parse(name).ok());
    requested.chain(cx.details.configuration.accepted_release).any(|accepted| accepted.is_same_minor(release))
}
