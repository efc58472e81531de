//! Formats the progress and the result of an operation.

use std::fmt;

use crate::execute::event::{Progress, WaitReason};
use crate::journal::{Act, End, Stopped};
use crate::topology::{HostName, format_node_ids};
use crate::words::{about, size};

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe_progress(self))
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replicas { left: 1, .. } => f.write_str("1 replica to move"),
            Self::Replicas { left, .. } => write!(f, "{left} replicas to move"),
            Self::Spread { nodes } => {
                let hosts: Vec<&str> = nodes.keys().map(HostName::as_str).collect();
                write!(f, "an even spread: ranges and leases move to {}", hosts.join(", "))
            }
        }
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(proof) if proof.is_empty() => f.write_str("done: there was nothing to do"),
            Self::Done(proof) => write!(f, "done: {}", proof.join("; ")),
            Self::Undone(what) if what.is_empty() => f.write_str("undone: nothing had been changed"),
            Self::Undone(what) => write!(f, "undone: {}", what.join("; ")),
            Self::Stopped(stopped) => stopped.fmt(f),
        }
    }
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stopped: {}", self.message)?;
        for line in &self.evidence {
            write!(f, "; {line}")?;
        }
        match self.next.as_slice() {
            [] => Ok(()),
            next => write!(f, " (what can be done: {})", next.join("; ")),
        }
    }
}

/// Describes an action, such as `drain node 4`.
pub(in crate::execute) fn describe_action(act: &Act) -> String {
    match act {
        Act::SetSetting { name, value, .. } => format!("set {name} = {value}"),
        Act::RestoreSetting { name, value } => format!("restore {name} = {value}"),
        Act::ClearData { host, directories } => {
            let all: Vec<String> = directories
                .iter()
                .map(|dir| match &dir.aside {
                    Some(aside) => format!("move {} to {aside}", dir.path),
                    None => format!("delete what {} holds", dir.path),
                })
                .collect();
            format!("on host {host} {}", all.join(", "))
        }
        Act::Certify { job } => format!("make certificates for host {} ({})", job.host, job.method),
        Act::RestoreCertificates { job } => format!("restore the certificates of host {}", job.host),
        Act::CleanCertificates { job } => format!("remove temporary files of {}'s certificates", job.host),
        Act::Start { host, .. } => format!("start a node on {host}"),
        Act::WriteStartMode { host, .. } => {
            format!("record the start mode on {host}, so that its node can start again")
        }
        Act::Install { host, action } => format!("{action} on {host}"),
        Act::Enable { host } => format!("enable the unit on {host}"),
        Act::Mark { nodes } => format!("mark {}", format_node_ids(nodes)),
        Act::MarkGone { nodes } => format!("mark {}, to be removed as dead", format_node_ids(nodes)),
        Act::Confirm { nodes } => format!("count the replicas on {} again", format_node_ids(nodes)),
        Act::Recommission { nodes } => format!("recommission {}", format_node_ids(nodes)),
        Act::Recopy { range, from, .. } => {
            format!("have the short replica of {range} on {from} copied again")
        }
        Act::Drain { node } => format!("drain node {}", node.0),
        Act::Stop { node } => format!("stop node {}", node.0),
    }
}

fn describe_replicas(left: u64, of: u64, per_minute: f64) -> String {
    if of == 0 {
        // The operation was resumed after the last replica had moved.
        return "0 replicas left".to_owned();
    }

    let mut text = format!("{left} of {of} replicas left");
    if left == 0 {
        return text;
    }

    if per_minute >= 0.5 {
        text.push_str(&format!(", {per_minute:.0} a minute"));
    }
    text
}

fn describe_progress(progress: &Progress) -> String {
    match progress {
        Progress::StepStarted { step, of, what } => format!("[{step}/{of}] {what}"),
        Progress::Acting { act } => describe_action(act),
        Progress::Replicas { left, of, per_minute, .. } => describe_replicas(*left, *of, *per_minute),
        Progress::Bytes { left, of, .. } => format!("{} of {} left", size(*left), size(*of)),
        Progress::TimeSeriesBytes { left, is_upper_bound, .. } => {
            format!("time-series: {}{}", if *is_upper_bound { "at most " } else { "" }, size(*left))
        }
        Progress::Spread { ranges, of, .. } => format!("{ranges} of {of} ranges on the new nodes"),
        Progress::Comparing { counted, of, eta } => {
            let eta = eta.map(|eta| format!(", {} left", about(eta))).unwrap_or_default();
            format!("comparing rows: {counted} of {of} ranges{eta}")
        }
        Progress::Overall { fraction, eta } => {
            let left = eta.map_or("time left unknown".to_owned(), |eta| format!("{} left", about(eta)));
            format!("{} % done, {left}", (fraction * 100.0).floor())
        }
        Progress::Waiting { waiting_for, .. } => format!("waiting: {waiting_for}"),
        Progress::WaitReason { reason } => format!("waiting: {reason}"),
        Progress::Note { text } | Progress::Detail { text } => text.clone(),
        Progress::Warning { warning, .. } => warning.to_string(),
        Progress::StepDone { note, .. } => format!("done: {note}"),
        Progress::Ended { end: End::Done(_) } => "done".to_owned(),
        Progress::Ended { end: End::Undone(_) } => "undone".to_owned(),
        Progress::Ended { end: End::Stopped(stopped) } => format!("stopped: {}", stopped.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_action_lists_each_directory() {
        let directory = |path: &str, aside: Option<&str>| crate::plan::OldDirectory {
            path: path.to_owned(),
            aside: aside.map(str::to_owned),
            entries: Vec::new(),
        };
        let moved_aside = directory("/d/a", Some("/d/a.node-5"));
        let deleted = directory("/d/b", None);
        let clear = Act::ClearData { host: HostName::new("n5"), directories: vec![moved_aside, deleted] };

        assert_eq!(
            super::describe_action(&clear),
            "on host n5 move /d/a to /d/a.node-5, delete what /d/b holds"
        );
    }

    #[test]
    fn progress_without_a_speed_shows_only_the_counts() {
        let per_minute = 0.0;

        assert_eq!(describe_replicas(5, 9, per_minute), "5 of 9 replicas left");
    }

    #[test]
    fn progress_shows_the_speed_only_while_replicas_are_left() {
        let per_minute = 12.4;

        assert_eq!(describe_replicas(5, 9, per_minute), "5 of 9 replicas left, 12 a minute");
        assert_eq!(describe_replicas(0, 9, per_minute), "0 of 9 replicas left");
    }

    #[test]
    fn whole_progress_says_if_the_time_left_is_unknown() {
        let overall = |eta| Progress::Overall { fraction: 0.999, eta }.to_string();

        assert_eq!(overall(Some(jiff::SignedDuration::from_secs(118))), "99 % done, about 2 min left");
        assert_eq!(overall(None), "99 % done, time left unknown");
    }
}
