//! Checks on the jobs that a change would disturb.

use super::{Check, InRepair, Problem, Severities, Subject, When, known_or, truncated_list};
use crate::assess::{Context, Risk, Severity};
use crate::rows::JobRow;
use crate::topology::NodeId;

const JOBS_IN_MESSAGE: u32 = 3;

pub(super) const JOBS: Check = Check {
    name: "jobs",
    what: "no schema change, import, export, backup or restore is running. An export \
           counts unless every node reports that its statement has ended",
    source: "KWDB upgrade page (SHOW JOBS)",
    severities: Severities {
        scale_out: Some(Severity::Warn),
        scale_in: Some(Severity::Refuse),
        replace: Some(Severity::Refuse),
        ..Severities::NONE
    },
    repair: InRepair::Warns,
    subject: Some(Subject::Health),
    run: find_unfinished_jobs,
    ..Check::DEFAULT
};

fn find_unfinished_jobs(cx: &Context<'_>) -> Vec<Problem> {
    known_or(&cx.obs.jobs, "which jobs run", |rows| {
        let running: Vec<String> = rows.iter().filter(|job| job.hinders()).map(describe_job).collect();
        if running.is_empty() {
            return Vec::new();
        }

        let names = rows.iter().filter(|job| job.hinders()).map(JobRow::label);
        let message = format!("unfinished jobs: {}", truncated_list(names, JOBS_IN_MESSAGE).join(", "));
        let mut cure = String::from("wait for them to end");
        if rows.iter().any(|job| job.hinders() && job.is_cancellable()) {
            cure.push_str("; CANCEL JOB <id> ends an import, a backup or a restore");
        }
        if rows.iter().any(JobRow::is_export) {
            cure.push_str("; an export ends with CANCEL QUERY (see SHOW CLUSTER QUERIES)");
        }
        vec![
            Problem::new(message)
                .evidence(truncated_list(running, cx.policy.list_ranges))
                .cure(cure)
                .after_secs(60),
        ]
    })
}

fn describe_job(job: &JobRow) -> String {
    let description = job.description.as_deref().unwrap_or("no description");
    let one_line = description.split_whitespace().collect::<Vec<_>>().join(" ");
    let short: String = one_line.chars().take(120).collect();
    format!("{} ({}): {short}", job.label(), job.status)
}

pub(crate) const UNKNOWN_JOBS: Risk = Risk {
    name: "jobs-unknown",
    harm: "a job of an unknown type may lose its work",
    lowers: &["jobs-unknown"],
};

pub(super) const JOBS_UNKNOWN: Check = Check {
    name: UNKNOWN_JOBS.name,
    what: "no leaving node runs a job of a type that this library does not know",
    source: "the stop of a node that ran a pipe's job has lost rows (observed on V3.4.0)",
    severities: Severities::for_removals(Severity::Refuse),
    repair: InRepair::Warns,
    when: &[When::Plan, When::Start, When::Mark],
    run: find_unknown_jobs,
    ..Check::DEFAULT
};

/// The check `jobs` reports it if the jobs cannot be read.
fn find_unknown_jobs(cx: &Context<'_>) -> Vec<Problem> {
    let jobs = cx.obs.jobs.known().map_or(&[][..], Vec::as_slice);
    let found = describe_unknown_jobs(jobs, &cx.change.remove);
    Vec::from_iter(found.map(|(message, cure)| Problem::new(message).cure(cure)))
}

/// Returns a message and a cure if one of the nodes `stopping` may run a job of an unknown type.
pub(crate) fn describe_unknown_jobs(jobs: &[JobRow], stopping: &[NodeId]) -> Option<(String, &'static str)> {
    let names = truncated_list(
        jobs.iter().filter(|job| job.is_unknown_on(stopping)).map(JobRow::label),
        JOBS_IN_MESSAGE,
    );
    let message = format!("jobs of an unknown type would be interrupted: {}", names.join(", "));
    let cure =
        "wait for them to end, or read in KWDB's manual what the stop of their node does to them (SHOW JOBS)";
    (!names.is_empty()).then_some((message, cure))
}
