//! Compares the rows of time-series replicas.

use futures_util::future::BoxFuture;
use kwdb_scale_core::assess::{Finding, check_configuration};
use kwdb_scale_core::comparison::{CHECK, CHECKS, Comparison, Effort, Rewrite};
use kwdb_scale_core::details::Details;
use kwdb_scale_core::execute::Compare;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::topology::NodeClass;
use serde::Serialize;

use crate::access::no_journal;
use crate::cluster::Cluster;
use crate::error::Error;

type OnProgress<'a> = &'a mut (dyn FnMut(usize, usize) + Send);

/// The result of [`Cluster::compare_rows`].
#[derive(Clone, Debug, Serialize)]
#[must_use = "a replica may be short"]
#[non_exhaustive]
pub struct RowStatus {
    /// The counts.
    #[serde(flatten)]
    pub comparison: Comparison,
    /// The description of the short replicas, with their cure. `None` if none is short.
    pub finding: Option<Finding>,
    /// The statements with which a person cures the short replicas. `None` if none is short, or if the
    /// finding says why they must not run.
    pub rewrite: Option<Rewrite>,
    /// The other findings of the comparison, such as a suspicion that could not be settled, or a crash.
    pub warnings: Vec<Finding>,
}

/// # Comparing time-series rows
impl Cluster {
    /// Compares the rows of the replicas of all time-series ranges. Call it after a power cut.
    ///
    /// It writes nothing, but **a count can crash a member whose files are damaged.** The comparison then
    /// ends, and names it in [`Comparison::crashes`]. No member is counted that a quorum needs.
    ///
    /// `on_progress` gets the number of ranges that were counted, and the number of all. The time grows with
    /// the square of that number, and a difference takes from 12 s to two minutes more to settle. You may drop the
    /// future at any time.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
    /// let rows = cluster.compare_rows(|counted, all| println!("{counted} of {all}")).await?;
    /// if let Some(finding) = &rows.finding {
    ///     println!("{finding}");
    /// } else if !rows.comparison.are_all_equal() {
    ///     println!("{}", rows.comparison);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`observe`](Self::observe). A count that fails is reported in [`Comparison::not_compared`].
    pub async fn compare_rows(
        &self,
        mut on_progress: impl FnMut(usize, usize) + Send,
    ) -> Result<RowStatus, Error> {
        self.compare_all_rows(&mut on_progress).await
    }

    /// Compares the rows of all time-series replicas without a time limit, and adds the finding that a plan
    /// would have for the result.
    fn compare_all_rows<'a>(
        &'a self,
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<RowStatus, Error>> {
        Box::pin(async move {
            let observation = self.observe().await?;
            let comparison = self.compare_rows_with(&observation, Effort::Full, None, on_progress).await;

            // The findings come from checks of the configuration, so run those and pick them out.
            let mut details = Details::default();
            details.rows = Some(comparison.clone());
            let mut warnings = check_configuration(&observation, &details, &self.empty_request());
            warnings.retain(|finding| CHECKS.contains(&finding.check.as_str()));
            let finding = warnings.extract_if(.., |finding| finding.check == CHECK).next();

            let rewrite = Rewrite::of(&observation, &comparison);
            Ok(RowStatus { comparison, finding, rewrite, warnings })
        })
    }

    pub(crate) async fn compare_rows_with(
        &self,
        observation: &Observation,
        effort: Effort,
        earlier: Option<&Comparison>,
        on_progress: OnProgress<'_>,
    ) -> Comparison {
        // `control` asks the leaders of ranges. It is a future, so that it is set up only if a replica seems
        // short.
        let control = Box::pin(async {
            let inventory = self.inventory();
            let members = observation.of_class(NodeClass::Member);
            let gateways =
                Vec::from_iter(members.filter_map(|node| observation.gateway_of(node, &inventory)));
            self.acting_ports(&gateways, no_journal()).await.unwrap_or_else(|_| self.ports()).control
        });
        Compare { ports: &self.ports(), control, effort, earlier, on_progress }.run(observation).await
    }
}
