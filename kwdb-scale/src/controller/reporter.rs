//! Tells the platform, the handle and the trace what is new.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use kwdb_scale_core::assess::Severity;
use kwdb_scale_core::plan::Plan;
use kwdb_scale_core::words::panic_message;

use super::{Alert, Decision, Handle, Platform, Report};
use crate::cluster::Cluster;
use crate::history::Past;
use crate::operation::{Proof, Stopped};
use crate::page::Page;

pub(super) struct Reporter {
    platform: Arc<dyn Platform>,
    handle: Handle,
    label: String,
}

impl Reporter {
    pub(super) fn new(platform: Arc<dyn Platform>, handle: Handle, cluster: &Cluster) -> Self {
        Self { platform, handle, label: cluster.label().to_owned() }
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

        self.call_platform(&report, |platform| platform.report(&report));
    }

    pub(super) fn page(&self, page: &Page) {
        self.call_platform(page, |platform| platform.page(page));
    }

    pub(super) fn report_result(&self, past: &Past, result: &Result<Proof, Stopped>) {
        self.call_platform(past, |platform| platform.result(past, result));
    }

    fn call_platform(&self, report: &dyn Display, call: impl FnOnce(&dyn Platform)) {
        let Err(panic) = catch_unwind(AssertUnwindSafe(|| call(&*self.platform))) else { return };
        let failure =
            format!("the service has panicked at the report '{report}': {}", panic_message(&*panic));
        tracing::error!(cluster = self.label, "{failure}");

        // If this panics too, only the trace is left.
        let _ = catch_unwind(AssertUnwindSafe(|| self.platform.report(&Report::Failed(failure))));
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
