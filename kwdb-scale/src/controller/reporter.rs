//! Tells the platform, the handle and the trace what is new.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::words::panic_message;

use super::{Alert, Decision, Handle, Platform, Report};
use crate::cluster::Cluster;
use crate::page::Page;

pub(super) struct Reporter {
    platform: Arc<dyn Platform>,
    handle: Handle,
    label: String,
    name_in_pages: String,
}

impl Reporter {
    pub(super) fn new(platform: Arc<dyn Platform>, handle: Handle, cluster: &Cluster) -> Self {
        Self { platform, handle, label: cluster.label().to_owned(), name_in_pages: cluster.name_in_pages() }
    }

    pub(super) fn report(&self, report: Report) {
        let cluster = self.label.as_str();
        match &report {
            Report::Alert(alert) => tracing::warn!(cluster, kind = alert.kind(), "{report}"),
            Report::Cleared(alert) => tracing::info!(kind = alert.kind(), "{report}"),
            Report::PlanWarning(finding) => tracing::warn!(cluster, check = finding.check, "{report}"),
            Report::Decided(_) | Report::Failed(_) => tracing::info!("{report}"),
            // The operation traces its own events.
            Report::Event(_) => {}
        }

        let deliver = |report: &Report| catch_unwind(AssertUnwindSafe(|| self.deliver(report)));
        if let Err(panic) = deliver(&report) {
            let failure =
                format!("the service has panicked at the report '{report}': {}", panic_message(&*panic));
            tracing::error!(cluster, "{failure}");
            // If this panics too, only the trace is left.
            let _ = deliver(&Report::Failed(failure));
        }
    }

    fn deliver(&self, report: &Report) {
        if let Report::Alert(alert) | Report::Cleared(alert) = report {
            let is_resolved = matches!(report, Report::Cleared(_));
            self.platform.page(&Page {
                is_resolved,
                ..Page::new(&self.name_in_pages, &alert.key(), alert.to_string())
            });
        }
        self.platform.report(report);
    }

    pub(super) fn report_warnings(&self, plan: &Plan) {
        for finding in plan.findings.iter().filter(|finding| finding.severity == Severity::Warn) {
            self.report(Report::PlanWarning(finding.clone()));
        }
    }

    pub(super) fn report_decision(&self, decision: &Decision) {
        let last = self.handle.state().last_decision.replace(decision.clone());
        let is_repeated = last.is_some_and(|last| last.is_like(decision));
        if decision.is_action() || !is_repeated {
            self.report(Report::Decided(decision.clone()));
        }
    }

    pub(super) fn update_alerts(&self, raised: &mut Vec<Alert>, current: Vec<Alert>) {
        let has_cleared = |alert: &mut Alert| !current.iter().any(|other| other.has_same_cause(alert));
        let cleared = Vec::from_iter(raised.extract_if(.., has_cleared));
        self.handle.state().alerts.clone_from(raised);
        for alert in cleared {
            self.report(Report::Cleared(alert));
        }

        for alert in current {
            self.raise(raised, alert);
        }
    }

    /// Reports an alert if its cause is new, and otherwise only updates its details in `raised`.
    pub(super) fn raise(&self, raised: &mut Vec<Alert>, alert: Alert) {
        let known = raised.iter_mut().find(|known| known.has_same_cause(&alert));
        let is_new = known.is_none();
        match known {
            Some(known) => known.clone_from(&alert),
            None => raised.push(alert.clone()),
        }

        self.handle.state().alerts.clone_from(raised);
        if is_new {
            self.report(Report::Alert(alert));
        }
    }
}
