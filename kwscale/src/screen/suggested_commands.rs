//! Builds the commands that messages suggest. A `plan` command is checked against the cluster before it is
//! suggested.

use std::fmt::Display;
use std::path::Path;

use futures_util::future::join_all;
use kwdb_scale::parts::{Assessment, Choice, Observation, Remedy, Request, Retry, quote};
use kwdb_scale::{
    Certificates, Change, Cluster, Comparison, Cure, NodeId, OldData, Options, Redistribution, ReviewRequest,
    Severity,
};

use crate::cli::{Global, change_line, effective_options, may_be_repair};
use crate::terminal::text::quoted;

/// Appended to a suggested `plan` command if the cluster is still recovering.
const WAIT_OPTION: &str = " --wait-healthy 10m";

/// The flags of the user's own command that are no part of its change, and that a suggestion must keep.
#[derive(Clone, Copy, Default)]
pub(crate) struct TypedFlags<'a> {
    pub(crate) output: Option<&'a Path>,
    pub(crate) skips_row_count: bool,
}

impl TypedFlags<'_> {
    pub(crate) fn line_for(self, change: &Change) -> String {
        let skip = if self.skips_row_count && may_be_repair(change) { " --skip-row-count" } else { "" };
        let output = self.output.map(|file| format!(" -o {}", quoted(file))).unwrap_or_default();
        format!("{skip}{output}")
    }
}

/// Returns a `kwscale` command for the same cluster, ready to paste into a shell. It has `--cluster` unless
/// `KWSCALE_CLUSTER` names the same file.
pub(crate) fn command(global: &Global, words: impl Display) -> String {
    if std::env::var_os("KWSCALE_CLUSTER").is_some_and(|file| file == global.cluster.as_os_str()) {
        return format!("kwscale {words}");
    }

    let cluster = format!("--cluster {}", quoted(&global.cluster));
    let words = words.to_string();
    match words.split_once(' ') {
        // A `plan` command is easier to read with the change before `--cluster`.
        Some(("plan", _)) | None => format!("kwscale {words} {cluster}"),
        Some((name, rest)) => format!("kwscale {name} {cluster} {rest}"),
    }
}

/// Like [`command`], but adds `--journal` if `journal`, a journal file or directory, is given.
pub(crate) fn command_in(global: &Global, journal: Option<&Path>, words: impl Display) -> String {
    let option = journal.map(|path| format!(" --journal {}", quoted(path))).unwrap_or_default();
    command(global, words) + &option
}

pub(crate) fn recommission<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().fold("recommission".to_owned(), |words, node| format!("{words} {}", node.0))
}

/// Returns the commands that resolve the findings, without duplicates. The `plan` commands write to `output`.
pub(crate) async fn commands(
    global: &Global,
    cluster: &Cluster,
    observation: &Observation,
    request: &Request,
    assessment: &Assessment,
    flags: TypedFlags<'_>,
) -> Vec<String> {
    let (changes, subcommands) = collect_cures(observation, request, assessment);
    let plans = join_all(
        changes.into_iter().map(|change| plan(global, cluster, change, assessment.rows.clone(), flags)),
    )
    .await;
    let plans: Vec<String> = plans.into_iter().flatten().collect();
    let others: Vec<String> = subcommands.iter().map(|words| command(global, words)).collect();

    // With `--take-over`, nothing guards the decommission yet, so recommissioning comes before any plan.
    let ordered = if request.takes_over() { [others, plans] } else { [plans, others] };

    let mut unique = Vec::new();
    for line in ordered.concat() {
        if !unique.contains(&line) {
            unique.push(line);
        }
    }
    unique
}

/// Returns what may resolve the findings: other changes to plan, and subcommands to run, such as
/// `recommission 4` or `hosts n5`.
fn collect_cures(
    observation: &Observation,
    request: &Request,
    assessment: &Assessment,
) -> (Vec<Change>, Vec<String>) {
    let mut changes = Vec::new();
    let mut subcommands = Vec::new();
    if let Some(options) = with_required_options(&request.options, assessment) {
        changes.push(Change::from(request).options(options));
    }

    let refused = assessment.refused();
    for finding in &assessment.findings {
        // After a refusal, the remedy for a warning would be mistaken for the remedy for the refusal.
        if refused && finding.severity != Severity::Refuse {
            continue;
        }

        for cure in finding.cures(observation, request) {
            match cure {
                Cure::Plan(change) | Cure::PlanIfGone(change) if !changes.contains(&change) => {
                    changes.push(change);
                }
                Cure::Recommission(nodes) if !nodes.is_empty() => subcommands.push(recommission(&nodes)),
                _ => {}
            }
        }
        for remedy in &finding.remedies {
            if let Remedy::InspectHost(host) = remedy {
                subcommands.push(format!("hosts {}", quote(host.as_str())));
            }
        }
    }
    (changes, subcommands)
}

/// Returns the command that plans `change`, or `None` if it would be refused. `rows`
/// is an earlier comparison of the replicas' rows, which saves counting them again.
pub(crate) async fn plan(
    global: &Global,
    cluster: &Cluster,
    change: Change,
    rows: Option<Comparison>,
    flags: TypedFlags<'_>,
) -> Option<String> {
    let flags = flags.line_for(&change);
    let arguments = acceptable_plan_arguments(cluster, change, rows).await?;
    Some(command(global, format_args!("plan {arguments}{flags}")))
}

/// Returns the request to review a change that nobody has asked for yet. That of a repair would count the rows
/// of members that a quorum needs, which a suggestion is not worth.
pub(crate) fn trial(change: Change) -> ReviewRequest<'static> {
    if may_be_repair(&change) {
        return ReviewRequest::new(change).without_counting();
    }
    ReviewRequest::new(change)
}

/// Reviews a change, and adds the options that its refusals ask for. Returns the arguments for `plan`, or
/// `None` if the change is still refused.
async fn acceptable_plan_arguments(
    cluster: &Cluster,
    change: Change,
    mut rows: Option<Comparison>,
) -> Option<String> {
    let mut options = effective_options(&change);
    loop {
        let change = change.clone().options(options);
        let request = trial(change.clone());
        let review = cluster.review(request.reusing(rows.clone())).await.ok()?;
        if review.plan.is_some() {
            return Some(change_line(&change));
        }

        let is_temporary = review.assessment.refusals().all(|f| matches!(f.retry, Some(Retry::After(_))));
        if is_temporary {
            return Some(change_line(&change) + WAIT_OPTION);
        }

        // The loop ends here once there is no option left to add. The next review reuses the counts of rows.
        options = with_required_options(change.chosen_options(), &review.assessment)?;
        rows = rows.or(review.assessment.rows);
    }
}

/// Adds the options that would resolve the refusals, such as `--wipe-old-data` if a new host has old data.
/// Returns `None` if there is none to add.
///
/// An option that was given is never changed, and old data is never deleted unasked.
fn with_required_options(before: &Options, assessment: &Assessment) -> Option<Options> {
    let asks = |choice| assessment.refusals().any(|f| f.remedies.contains(&Remedy::Choose(choice)));

    let mut options = before.clone();
    if options.old_data == OldData::Refuse && asks(Choice::MoveOldData) {
        options.old_data = OldData::MoveAside;
    }

    // Balancing could copy the replicas of a node that lacks rows.
    if options.redistribution == Redistribution::Leave && replaces_short_node(assessment) {
        options.redistribution = Redistribution::OffDuring;
    }

    // `Present` is the default, which expects the certificates to be on the host already.
    if options.certificates.is_present() {
        if asks(Choice::IssueCertificates) {
            options.certificates = Certificates::Issue;
        } else if asks(Choice::ArchiveCertificates) {
            options.certificates = Certificates::Archive;
        }
    }

    (options != *before).then_some(options)
}

/// Returns `true` if a change removes the one node that has short replicas, and is refused for its joins.
fn replaces_short_node(assessment: &Assessment) -> bool {
    let [node] = *assessment.change.remove else { return false };
    assessment.refusals().any(|refusal| refusal.remedies.contains(&Remedy::ReplaceShort(node)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_suggested_repair_keeps_the_flag_that_skips_the_count() {
        let flags = TypedFlags { output: Some(Path::new("p.json")), skips_row_count: true };

        assert_eq!(flags.line_for(&Change::remove(["n4"]).gone()), " --skip-row-count -o p.json");
        assert_eq!(flags.line_for(&Change::remove(["n4"])), " -o p.json");
    }
}
