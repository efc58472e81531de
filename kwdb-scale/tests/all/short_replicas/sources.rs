//! Sources of facts that record or disturb the counts of rows.

use super::*;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Counting {
    Works,
    Takes(Duration),
    Fails,
    IsUnsupported,
    Hangs,
    /// This many further counts work, and the others fail.
    FailsAfter(usize),
    /// The next count exceeds the statement timeout, and the others work.
    TimesOutOnce,
}

/// A source that records the counts of rows, and can disturb them.
#[derive(Debug)]
pub(crate) struct RowCounter {
    world: World,
    counting: Mutex<Counting>,
    counts: Mutex<Vec<Vec<NodeId>>>,
    pub(super) hangs: Notify,
}

impl RowCounter {
    pub(crate) fn new(world: &World) -> Arc<Self> {
        let counting = Mutex::new(Counting::Works);
        Arc::new(Self { world: world.clone(), counting, counts: Mutex::default(), hangs: Notify::new() })
    }

    pub(crate) fn set(&self, counting: Counting) {
        *self.counting.lock().unwrap() = counting;
    }

    pub(crate) fn len(&self) -> usize {
        self.counts.lock().unwrap().len()
    }

    /// Returns the nodes of each count since the last call.
    pub(crate) fn take_counts(&self) -> Vec<Vec<NodeId>> {
        std::mem::take(&mut self.counts.lock().unwrap())
    }
}

#[async_trait]
impl FactSource for RowCounter {
    fn seeds(&self) -> Vec<Address> {
        self.world.facts().seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        if let Query::RowCounts(replicas) = query {
            self.counts.lock().unwrap().push(replicas.iter().map(|(_, node)| *node).collect());

            let counting = *self.counting.lock().unwrap();
            match counting {
                Counting::Works => {}
                Counting::Takes(time) => self.world.advance(time),
                Counting::FailsAfter(left @ 1..) => self.set(Counting::FailsAfter(left - 1)),
                Counting::TimesOutOnce => {
                    self.set(Counting::Works);
                    return Err(PortError::new(PortErrorKind::Deadline, "statement timeout"));
                }
                Counting::Fails | Counting::FailsAfter(0) => {
                    return Err(PortError::new(PortErrorKind::Other, "the engine has failed"));
                }
                Counting::IsUnsupported => {
                    return Err(PortError::new(PortErrorKind::Unsupported, "no such query"));
                }
                Counting::Hangs => {
                    self.hangs.notify_one();
                    std::future::pending().await
                }
            }
        }
        self.world.facts().fetch(gateway, query).await
    }
}

type ChangeAnswer = dyn Fn(&Address, Result<Answer, PortError>) -> Result<Answer, PortError> + Send + Sync;

pub(super) struct ChangedAnswers {
    pub(super) source: Arc<RowCounter>,
    pub(super) change: Box<ChangeAnswer>,
}

impl std::fmt::Debug for ChangedAnswers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ChangedAnswers")
    }
}

#[async_trait]
impl FactSource for ChangedAnswers {
    fn seeds(&self) -> Vec<Address> {
        self.source.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        (self.change)(gateway, self.source.fetch(gateway, query).await)
    }
}
