//! Passes the result of each run on to the service, whoever has begun that run.

use std::collections::BTreeMap;

use kwdb_scale_core::observation::Observation;

use super::Role;
use crate::cluster::Cluster;
use crate::history::{History, Past};
use crate::operation::{Operation, Proof, Stopped, result_of_run};

/// The number of results of each operation that the service has had.
type Counts = BTreeMap<String, usize>;

pub(crate) struct Results {
    role: Role,
    delivered: Option<Counts>,
    /// Only the handle of a run has all its warnings.
    last_run_here: Option<Operation>,
}

impl Results {
    pub(crate) fn new(role: Role) -> Self {
        Self { role, delivered: None, last_run_here: None }
    }

    pub(crate) fn note_run(&mut self, run: Operation) {
        self.last_run_here = Some(run);
    }

    /// The counts are stored after the results, so that a restart may repeat one, but loses none.
    pub(crate) async fn deliver(
        &mut self,
        cluster: &Cluster,
        history: &History,
        observation: Option<&Observation>,
        mut deliver: impl FnMut(&Past, &Result<Proof, Stopped>),
    ) {
        let operations = Vec::from_iter(history.operations().filter(|past| !past.is_of_rows()));
        let counts = Counts::from_iter(operations.iter().map(|past| (past.id().to_owned(), past.ends.len())));
        let note =
            cluster.note::<Option<Counts>>(self.role.name_of_note("results", &cluster.name_in_pages()));

        let delivered = match &self.delivered {
            Some(delivered) => delivered.clone(),
            // What has ended before the first start of a service is no news.
            None => match note.update(|stored| stored.get_or_insert_with(|| counts.clone()).clone()).await {
                Ok(stored) => stored,
                Err(_) => return,
            },
        };

        let newest_known = delivered.keys().next_back();
        for past in operations.into_iter().rev() {
            // An old operation returns to the recent history when its neighbours change.
            let is_old =
                newest_known.is_some_and(|newest| past.id() < newest.as_str()) && past.state().has_ended();
            let known = delivered.get(past.id()).copied().unwrap_or(if is_old { past.ends.len() } else { 0 });

            for end in past.ends.iter().skip(known) {
                let is_its_run =
                    |run: &&Operation| run.id() == past.id() && run.snapshot().end.as_ref() == Some(end);
                let warnings = self
                    .last_run_here
                    .as_ref()
                    .filter(is_its_run)
                    .map_or_else(|| past.warnings(), Operation::warnings);
                deliver(
                    past,
                    &result_of_run(past, end, warnings, history, observation, cluster.ports().clock.now()),
                );
            }
        }

        if counts != delivered {
            let _ = note.update(|stored| *stored = Some(counts.clone())).await;
        }
        self.delivered = Some(counts);
        if let Some(run) = cluster.running_here() {
            self.note_run(run);
        }
    }
}
