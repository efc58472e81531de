//! The argument of a review.

use std::fmt;
use std::time::Duration;

use kwdb_scale_core::assess::Finding;
use kwdb_scale_core::comparison::Comparison;
use kwdb_scale_core::request::change::Change;

use super::SharedRows;

pub(crate) type OnWait<'a> = Box<dyn FnMut(&[Finding]) + Send + 'a>;

/// A change to [review](crate::Cluster::review), and how long to wait for it to become possible.
///
/// ```no_run
/// # async fn example(cluster: kwdb_scale::Cluster) -> Result<(), kwdb_scale::Error> {
/// use std::time::Duration;
/// use kwdb_scale::{Change, ReviewRequest};
///
/// let request = ReviewRequest::new(Change::remove(["n5"]))
///     .patience(Duration::from_secs(600))
///     .on_wait(|refusals| println!("waiting for {} checks", refusals.len()));
/// let review = cluster.review(request).await?;
/// # Ok(()) }
/// ```
#[must_use]
pub struct ReviewRequest<'a> {
    pub(super) change: Change,
    pub(super) patience: Duration,
    pub(super) on_wait: OnWait<'a>,
    pub(super) rows: SharedRows,
}

impl<'a> ReviewRequest<'a> {
    /// Creates a request that does not wait.
    pub fn new(change: impl Into<Change>) -> Self {
        Self {
            change: change.into(),
            patience: Duration::ZERO,
            on_wait: Box::new(|_| {}),
            rows: SharedRows::default(),
        }
    }

    /// Retries for up to `patience` while all refusals are temporary. No command runs on a host while SQL
    /// alone shows a refusal.
    pub fn patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Counts no rows of time-series replicas, so that no member with damaged files crashes. Short replicas
    /// then go unseen. The plan does not record this choice; let only a person make it.
    ///
    /// Start such a repair with [`Start::without_counting`](crate::Start::without_counting). Any other change
    /// still counts when it starts.
    pub fn without_counting(self) -> Self {
        Self { rows: SharedRows::without_counting(), ..self }
    }

    /// Uses the comparison of an earlier review, if there is one, instead of counting rows again.
    pub fn reusing(self, rows: Option<Comparison>) -> Self {
        self.rows.set(rows);
        self
    }

    /// Calls `on_wait` with the refusals before each pause.
    pub fn on_wait(self, on_wait: impl FnMut(&[Finding]) + Send + 'a) -> Self {
        Self { on_wait: Box::new(on_wait), ..self }
    }
}

impl<T: Into<Change>> From<T> for ReviewRequest<'_> {
    fn from(change: T) -> Self {
        Self::new(change)
    }
}

impl fmt::Debug for ReviewRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReviewRequest")
            .field("change", &self.change)
            .field("patience", &self.patience)
            .finish_non_exhaustive()
    }
}
