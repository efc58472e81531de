//! The commands that messages print. A plan is tried on the cluster before it is printed.

use std::fmt::Display;
use std::path::Path;

use futures_util::future::join_all;
use kwdb_scale::{Change, Cluster, Cure};
use kwdb_scale_core::assess::{Assessment, Choice, Finding, Remedy, Retry, Severity};
use kwdb_scale_core::kwbase::quote::quote;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::request::{Certificates, OldData, Options, Request};
use kwdb_scale_core::topology::NodeId;

use crate::cli::{Global, change_line, fitting};
use crate::screen::quoted;

/// A printed plan waits so long for a cluster that is recovering.
const WAIT: &str = " --wait-healthy 10m";

/// A command of `kwscale` for the same cluster, to be pasted into a shell. It always names the file: another shell may have another
/// `KWSCALE_CLUSTER`.
pub(crate) fn command(global: &Global, words: impl Display) -> String {
    let cluster = format!("--cluster {}", quoted(&global.cluster));
    let words = words.to_string();
    match words.split_once(' ') {
        // A change is easier to read before the option.
        Some(("plan", _)) | None => format!("kwscale {words} {cluster}"),
        Some((name, rest)) => format!("kwscale {name} {cluster} {rest}"),
    }
}

/// A [`command`] about an operation. `journal` is its journal, or the directory of it, where the cluster's file does not lead there.
pub(crate) fn command_in(global: &Global, journal: Option<&Path>, words: impl Display) -> String {
    let option = journal.map(|path| format!(" --journal {}", quoted(path))).unwrap_or_default();
    command(global, words) + &option
}

/// The words of the command that takes marks back.
pub(crate) fn recommission<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().fold("recommission".to_owned(), |words, node| format!("{words} {}", node.0))
}

/// The commands that help with findings, without repetition. Plans among them write to `output`.
pub(crate) async fn commands(
    global: &Global,
    cluster: &Cluster,
    observation: &Observation,
    request: &Request,
    assessment: &Assessment,
    output: Option<&Path>,
) -> Vec<String> {
    let refused = assessment.refused();
    // What helps with a warning would pass for the cure of the refusal.
    let is_aside = |f: &Finding| refused && f.severity != Severity::Refuse;
    let same = with_required_options(request.options, assessment)
        .map(|options| Change::from(request.operation.clone()).options(options));
    let (mut changes, mut others) = (Vec::from_iter(same), Vec::new());
    for finding in assessment.findings.iter().filter(|f| !is_aside(f)) {
        for cure in Cure::of_assessed(assessment, finding, observation, request) {
            match cure {
                Cure::Plan(change) | Cure::PlanIfGone(change) if !changes.contains(&change) => {
                    changes.push(change)
                }
                Cure::Recommission(nodes) if !nodes.is_empty() => others.push(recommission(&nodes)),
                _ => {}
            }
        }
        others.extend(assessment.remedies(finding).iter().filter_map(|remedy| match remedy {
            Remedy::InspectHost(host) => Some(format!("hosts {}", quote(host.as_str()))),
            _ => None,
        }));
    }
    let plans = join_all(changes.into_iter().map(|change| plan(global, cluster, change, output))).await;
    let mut found = Vec::new();
    let mut lines = [
        Vec::from_iter(plans.into_iter().flatten()),
        Vec::from_iter(others.iter().map(|words| command(global, words))),
    ];
    // An unguarded mark is more urgent than any plan.
    if request.operation.takes_over() {
        lines.reverse();
    }
    for line in lines.concat() {
        if !found.contains(&line) {
            found.push(line);
        }
    }
    found
}

/// The command that plans a change. `None` if it would be refused.
pub(crate) async fn plan(
    global: &Global,
    cluster: &Cluster,
    change: Change,
    output: Option<&Path>,
) -> Option<String> {
    let output = output.map(|file| format!(" -o {}", quoted(file))).unwrap_or_default();
    Some(command(global, format_args!("plan {}{output}", tried(cluster, change).await?)))
}

/// Plans a change, and adds the options that its refusals ask for. Returns its words, or `None` if it stays refused.
async fn tried(cluster: &Cluster, change: Change) -> Option<String> {
    let goal = change.goal().clone();
    let mut options = fitting(change.chosen_options(), &goal);
    loop {
        let review = cluster.review(Change::from(goal.clone()).options(options)).await.ok()?;
        if review.plan.is_some() {
            return Some(change_line(&goal, options));
        }
        if review.assessment.refusals().all(|f| matches!(f.retry, Some(Retry::After(_)))) {
            return Some(change_line(&goal, options) + WAIT);
        }
        options = with_required_options(options, &review.assessment)?;
    }
}

/// Adds the options that refusals name as their cure. Returns `None` if there is none to add.
///
/// An option that was given is never changed, and old data is never deleted unasked.
fn with_required_options(before: Options, assessment: &Assessment) -> Option<Options> {
    let asks =
        |choice| assessment.refusals().any(|f| assessment.remedies(f).contains(&Remedy::Choose(choice)));
    let mut options = before;
    if options.old_data == OldData::Refuse && asks(Choice::MoveOldData) {
        options.old_data = OldData::MoveAside;
    }
    if options.certificates.is_present() {
        if asks(Choice::IssueCertificates) {
            options.certificates = Certificates::Issue;
        } else if asks(Choice::ArchiveCertificates) {
            options.certificates = Certificates::Archive;
        }
    }
    (options != before).then_some(options)
}
