//! Runs the checks that precede a plan.

use kwdb_scale_core::assess::{
    Assessment, Finding, Membership, Severity, assess_with, copies_series, for_observation, refuse_warnings,
    resolve,
};
use kwdb_scale_core::comparison::{CRASH_CHECK, Comparison, Crash, Effort};
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::observe::{Awaited, check_for_plan, observe_details};
use kwdb_scale_core::plan::{gateways, plan_assessed};
use kwdb_scale_core::ports::Ports;
use kwdb_scale_core::request::Request;

use super::SharedRows;
use crate::access::{expected, no_journal};
use crate::cluster::Cluster;

impl Cluster {
    /// Runs all checks of planning on an observation that was made for the request.
    pub(crate) async fn assess(
        &self,
        observation: &Observation,
        request: &Request,
        awaited: Awaited,
        rows: &SharedRows,
    ) -> Assessment {
        let request = &*for_observation(request, observation);
        let (change, _) = resolve(observation, request);
        let ports = self.ports_for_checks(observation, request, &change).await;

        let mut details = observe_details(&*ports.facts, observation).await;
        self.add_details_for_change(observation, &mut details, &change.add, request.options.old_data).await;
        details.transient_errors.extend(awaited.transient_errors());

        let mut assessment = check_for_plan(&ports, observation, &mut details, request, self.policy()).await;
        let own_findings = self.run_custom_checks(observation, request).await;

        // A count can crash a damaged node, so risk that only for a change that could begin.
        if copies_series(observation, &assessment.change)
            && self.could_begin(observation, request, &assessment, &own_findings)
        {
            let crashes = self.crashes_that_forbid_a_count(observation, request, &assessment.change).await;
            if crashes.is_empty() {
                details.rows = self.compare_rows_for_plan(observation, request, rows).await;
            }
            details.journals.earlier_crashes = crashes;
            assessment = assess_with(observation, &details, request, self.policy());
        }

        self.apply_own_rules(assessment, &own_findings)
    }

    /// Returns the ports that an operation would use, because the checks try the stop of each leaving node with them.
    async fn ports_for_checks(
        &self,
        observation: &Observation,
        request: &Request,
        change: &Membership,
    ) -> Ports {
        let leaving = change.remove.iter().copied().collect();
        let gateways = gateways(observation, request, &leaving);
        if leaving.is_empty() || gateways.is_empty() || request.operation.is_repair() {
            return self.ports();
        }

        // Observing has already reported any error in creating them.
        let expected = expected::by_observation(observation);
        self.acting_ports(expected, &gateways, no_journal()).await.unwrap_or_else(|_| self.ports())
    }

    fn could_begin(
        &self,
        observation: &Observation,
        request: &Request,
        assessment: &Assessment,
        own_findings: &[Finding],
    ) -> bool {
        if request.operation.is_repair() {
            let judged = self.apply_own_rules(assessment.clone(), own_findings);
            return plan_assessed(observation, judged, request, self.policy()).is_ok();
        }

        // The warnings that the caller refuses do not count, because a short replica can withdraw one.
        !assessment.refused() && own_findings.iter().all(|finding| finding.severity != Severity::Refuse)
    }

    async fn crashes_that_forbid_a_count(
        &self,
        observation: &Observation,
        request: &Request,
        change: &Membership,
    ) -> Vec<Crash> {
        let Some(cluster) = observation.cluster_id.known() else { return Vec::new() };
        if request.accepts(CRASH_CHECK) {
            return Vec::new();
        }

        let history = self.read_recent_history().await.unwrap_or_default().only(cluster);
        let mut crashes = self.crashes_in(&history, Some(observation));

        // A repair does not count the nodes that are gone.
        if request.operation.is_repair() {
            crashes.retain(|crash| !change.remove.contains(&crash.node));
        }
        crashes
    }

    /// Returns the comparison of an earlier attempt at the same plan, if that is still current.
    async fn compare_rows_for_plan(
        &self,
        observation: &Observation,
        request: &Request,
        rows: &SharedRows,
    ) -> Option<Comparison> {
        if rows.needs_count() {
            let earlier = rows.get();
            let effort = Effort::for_plan(request);
            let comparison =
                self.compare_rows_with(observation, effort, earlier.as_ref(), &mut |_, _| {}).await;
            rows.set(Some(comparison));
        }
        rows.get()
    }

    fn apply_own_rules(&self, mut assessment: Assessment, own_findings: &[Finding]) -> Assessment {
        assessment.findings.extend_from_slice(own_findings);
        refuse_warnings(&mut assessment.findings, &self.0.extras.refuse);
        assessment
    }
}
