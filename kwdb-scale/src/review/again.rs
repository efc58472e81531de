//! Repeats the checks that the executor cannot run, before a start or a resume.

use kwdb_scale_core::assess::{Finding, Severity, refuse_warnings};
use kwdb_scale_core::observe::Awaited;
use kwdb_scale_core::plan::Refusal;
use kwdb_scale_core::request::Request;

use crate::cluster::Cluster;
use crate::error::Error;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Configuration {
    Compare,
    Trust,
}

impl Cluster {
    /// Repeats the user's custom checks and the checks of the configuration, and fails if one refuses.
    /// `planned` are the plan's findings, whose warnings `ClusterBuilder::refuse` may turn into refusals.
    /// Without custom checks or such refusals, this does nothing unless the configuration is compared.
    pub(crate) async fn check_again(
        &self,
        request: &Request,
        planned: &[Finding],
        configuration: Configuration,
    ) -> Result<(), Error> {
        let has_custom_rules = !self.0.extras.checks.is_empty() || !self.0.extras.refuse.is_empty();
        let (observation, mut findings) = if has_custom_rules {
            let observation = self.observe_with(Some(request), &Awaited::default()).await?;
            let mut findings = planned.to_vec();
            findings.extend(self.run_custom_checks(&observation, request).await);
            (observation, findings)
        } else if configuration == Configuration::Compare
            && self.0.access.real().is_some()
            && let Ok(observation) = self.observe().await
        {
            (observation, Vec::new())
        } else {
            // There is nothing to check, or the cluster cannot be read. In that case the executor refuses
            // before its first step.
            return Ok(());
        };

        findings.extend(self.compare_configuration(&observation, Some(request)).await);
        refuse_warnings(&mut findings, &self.0.extras.refuse);
        if findings.iter().any(|f| f.severity == Severity::Refuse) {
            return Err(Error::Refused(Refusal::of(findings, &observation, request)));
        }
        Ok(())
    }
}
