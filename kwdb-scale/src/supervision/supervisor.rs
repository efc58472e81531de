//! Does with unfinished operations what their standing says, and calls a person for the rest.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::plan::cure::Cure;
use kwdb_scale_local::operator;

use super::Role;
use super::aftermath::{Aftermath, DoubtedRows};
use super::pager::{Cause, Causes, FAILING, Pager};
use super::reader::Reader;
use super::results::Results;
use super::watch::Watch;
use crate::cluster::Cluster;
use crate::cluster::journals::damage_error;
use crate::error::Error;
use crate::history::standing::Attendant;
use crate::history::{History, Past, Revision, State};
use crate::next::Next;
use crate::operation::{Proof, ResumeOptions, Stopped};
use crate::page::Page;
use crate::time::later;

/// The journals are read this often. That costs the cluster nothing.
const INTERVAL: Duration = Duration::from_secs(5);
/// With this, a member that has crashed is seen within a minute.
const READING_INTERVAL: Duration = Duration::from_secs(40);
const PAGE_AFTER: Duration = Duration::from_mins(15);

const ROWS: &str = "rows-unproven";
const STREAMS: &str = "streams-ended";

type OnResult<'a> = Box<dyn FnMut(&Past, &Result<Proof, Stopped>) + Send + 'a>;

/// Looks after the operations of a cluster whose changes your service starts itself. It starts no change, and ends no
/// pause.
///
/// * It resumes what was interrupted or has failed, as [`Next`] says, under the name `supervisor:USER@MACHINE`.
/// * It carries out the pauses and undos that are [stored](Past::pending_requests).
/// * It [watches the rows](Self::watch_rows) between operations.
/// * It [pages](Self::on_page) a person for the rest.
///
/// Each instance of a service may run one, if they share a [store](crate::ClusterBuilder::store). A
/// [`Controller`](crate::controller::Controller) does all of this too.
///
/// ```no_run
/// # async fn example(cluster: kwdb_scale::Cluster) {
/// let supervisor = kwdb_scale::Supervisor::new(cluster.clone())
///     .on_page(|page| eprintln!("{page}"))
///     .on_result(|past, result| println!("{}: {result:?}", past.goal()));
/// tokio::spawn(supervisor.run());
/// # }
/// ```
#[must_use = "a supervisor does nothing until it is run"]
pub struct Supervisor<'a> {
    cluster: Cluster,
    on_page: Box<dyn FnMut(&Page) + Send + 'a>,
    on_result: OnResult<'a>,
    reader: Reader,
    reading: Option<Reading>,
    pager: Pager,
    results: Results,
    watch: Option<Watch>,
}

struct Reading {
    observation: Observation,
    aftermath: Aftermath,
    revision: Revision,
    at: Timestamp,
}

/// The causes that need a person, and those about which nothing is known now.
#[derive(Default)]
struct Findings {
    causes: Causes,
    undecided: BTreeSet<String>,
}

/// # Supervising
impl Cluster {
    /// Runs a [`Supervisor`] that hands its pages to `page`, until this handle is [closed](Self::close). Spawn it when
    /// your service starts.
    ///
    /// ```no_run
    /// # async fn example(cluster: kwdb_scale::Cluster) {
    /// tokio::spawn(cluster.clone().supervise(|page| eprintln!("{page}")));
    /// # }
    /// ```
    pub async fn supervise(self, page: impl FnMut(&Page) + Send) {
        Supervisor::new(self).on_page(page).run().await;
    }
}

impl fmt::Debug for Supervisor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Supervisor").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl<'a> Supervisor<'a> {
    /// Creates a supervisor that watches the rows, and tells nobody of anything.
    pub fn new(cluster: Cluster) -> Self {
        Self {
            on_page: Box::new(|_| {}),
            on_result: Box::new(|_, _| {}),
            reader: Reader::default(),
            reading: None,
            pager: Pager::new(Role::Supervisor, &cluster),
            results: Results::new(Role::Supervisor),
            watch: Some(Watch::default()),
            cluster,
        }
    }

    /// Calls `page` for each cause that needs a person, and again when that has passed. It must not block.
    ///
    /// Each instance does so, and so does each restart while the cause lasts. The key of the page is the same.
    pub fn on_page(self, page: impl FnMut(&Page) + Send + 'a) -> Self {
        Self { on_page: Box::new(page), ..self }
    }

    /// Calls `result` after each run that has journalled its end, in whichever process. It must not block. An undo
    /// that has succeeded is a [`Proof`].
    ///
    /// Each instance gets each result, and a restart may repeat one. The result of a run elsewhere has only the
    /// [warnings](Past::warnings) that its journal keeps.
    pub fn on_result(self, result: impl FnMut(&Past, &Result<Proof, Stopped>) + Send + 'a) -> Self {
        Self { on_result: Box::new(result), ..self }
    }

    /// Switches the watch over time-series rows off or on. It is on by default.
    ///
    /// When a member returns from anything but a shutdown, the watch switches time-series balancing off, and counts the
    /// rows. It then restores balancing, or pages. It also counts the ranges that KWDB has moved. It never writes a row.
    pub fn watch_rows(self, is_on: bool) -> Self {
        Self { watch: is_on.then(Watch::default), ..self }
    }

    /// Runs until the cluster's handle is [closed](Cluster::close).
    pub async fn run(mut self) {
        let cluster = self.cluster.clone();
        let clock = cluster.ports().clock;
        loop {
            Box::pin(self.run_round()).await;
            tokio::select! {
                biased;
                () = cluster.0.admission.closed() => return,
                () = clock.await_deadline(later(clock.now(), INTERVAL)) => {}
            }
        }
    }

    fn now(&self) -> Timestamp {
        self.cluster.ports().clock.now()
    }

    async fn run_round(&mut self) {
        self.pager.begin_round(&self.cluster).await;
        let mut findings =
            Findings { undecided: self.pager.open().into_keys().collect(), ..Findings::default() };

        match self.attend(&mut findings).await {
            Ok(()) => {
                findings.undecided.remove(FAILING);
                self.pager.note_success(&self.cluster).await;
            }
            Err(error) => {
                tracing::info!(cluster = self.cluster.label(), %error, "operations cannot be supervised now");
                findings.undecided.insert(FAILING.to_owned());

                let now = self.now();
                let since = self.pager.note_failure(&self.cluster, now).await;
                if now >= later(since, PAGE_AFTER) || error.next() == Next::CallPerson {
                    findings.add(FAILING, format!("the cluster cannot be supervised: {error}"));
                }
            }
        }
        self.pager.settle(&self.cluster, findings.causes, &findings.undecided, &mut self.on_page).await;
    }

    /// Replaces `findings` once the journals and the cluster are known.
    async fn attend(&mut self, findings: &mut Findings) -> Result<(), Error> {
        let history = self.cluster.recent_history().await;
        let read = self.read_cluster_if_due(history.as_ref().ok()).await;
        let is_held = self.watch_rows_of_last_answer().await;

        let history = self.cluster.only_own(history?).await;
        let observation = self.reading.as_ref().map(|reading| &reading.observation);
        self.results.deliver(&self.cluster, &history, observation, &mut self.on_result).await;
        if let Some(journal) = history.damaged().next() {
            return Err(damage_error(journal));
        }

        if let Some(reading) = &self.reading {
            *findings = self.find_causes(&history, reading);
        }
        let resumed = self.resume_if_due(&history).await;
        resumed.and(read).and(is_held)
    }

    /// What needs no action needs no observation, so an idle site is read only for the watch, and to notice an outage.
    async fn read_cluster_if_due(&mut self, history: Option<&History>) -> Result<(), Error> {
        let now = self.now();
        let is_current = |reading: &Reading| {
            let is_running =
                |history: &History| history.operations().any(|past| past.state() == State::Running);
            let is_unchanged =
                history.is_none_or(|history| is_running(history) || history.revision() == reading.revision);
            is_unchanged && (reading.at..later(reading.at, READING_INTERVAL)).contains(&now)
        };
        if self.reading.as_ref().is_some_and(is_current) {
            return Ok(());
        }

        self.reading = None;
        let history = history.cloned().unwrap_or_default();
        self.reader.note_history(&history);
        let observation = self.reader.read_nodes(&self.cluster, now).await?;
        self.cluster.identify_store().await;

        let revision = history.revision();
        let aftermath =
            Aftermath::read(&self.cluster, &self.cluster.only_own(history).await, &observation).await;
        self.reading = Some(Reading { observation, aftermath, revision, at: now });
        Ok(())
    }

    async fn watch_rows_of_last_answer(&mut self) -> Result<(), Error> {
        let (Some(nodes), Some(watch)) = (self.reader.take_last_answer(), &mut self.watch) else {
            return Ok(());
        };

        let watched = watch.run_round(&self.cluster, &nodes, Some(&|_| false), INTERVAL).await;
        // The next round tries again.
        if watched.is_err() {
            self.reading = None;
        }
        watched.map(drop)
    }

    fn find_causes(&self, history: &History, reading: &Reading) -> Findings {
        let Reading { observation, aftermath, .. } = reading;
        let now = self.now();
        let mut findings = Findings::default();

        let unfinished = history.unfinished();
        for past in &unfinished {
            let standing = history.standing(past, Some(observation), now, Attendant::Service);
            if standing.next == Next::CallPerson {
                findings.add(past.id(), describe(past, &standing.cures));
            }
        }

        for known in history.standing_crashes(Some(observation), now) {
            let crash = &known.crash;
            if !unfinished.iter().any(|past| past.ledger().crashes.contains(crash)) {
                let text = format!("{}; {}; then run kwscale rewrite-rows", crash.describe(), crash.cure());
                findings.add(&format!("count-crashed:{}", crash.node.0), text);
            }
        }

        let describe_rows = |rows: &DoubtedRows<'_>| DoubtedRows::describe(&rows.since.goal(), &rows.details);
        findings.add_if_known(ROWS, aftermath.doubted_rows(history, observation, now), describe_rows);
        findings.add_if_known(STREAMS, aftermath.ended_streams(history), |(_, streams)| {
            let streams = Vec::from_iter(streams.iter().map(ToString::to_string));
            format!("a repair has ended the capture of streams: {}", streams.join("; "))
        });
        findings
    }

    async fn resume_if_due(&mut self, history: &History) -> Result<(), Error> {
        let now = self.now();
        let observation = self.reading.as_ref().map(|reading| &reading.observation);
        let is_due = |past: &&Past| {
            let standing = history.standing(past, observation, now, Attendant::Service);
            standing.resume_due_at(past).is_some_and(|due| due <= now)
        };
        let Some(due) = history.unfinished().into_iter().find(is_due) else { return Ok(()) };
        if history.operations().any(|past| past.state() == State::Running) {
            return Ok(());
        }

        // The reading may be outdated, or may lack the ranges.
        let confirmed =
            self.cluster.unfinished().await?.into_iter().find(|left| left.past().id() == due.id());
        let is_as_read = |past: &Past| past.last_record() == due.last_record();
        let Some(left) =
            confirmed.filter(|left| matches!(left.next(), Next::ResumeAfter(_)) && is_as_read(left.past()))
        else {
            self.reader.forget_scan();
            self.reading = None;
            return Ok(());
        };

        match left.resume_with(ResumeOptions::default().by(format!("supervisor:{}", operator()))).await {
            Ok(run) => self.results.note_run(run),
            // Another instance was faster, or the handle has just been closed.
            Err(error) if matches!(error, Error::Busy(_)) || error.next() == Next::Leave => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Findings {
    fn add(&mut self, name: &str, text: String) {
        self.causes.insert(name.to_owned(), Cause { text, needs_watching: false });
    }

    fn add_if_known<T>(&mut self, name: &str, found: Fact<Option<T>>, describe: impl Fn(&T) -> String) {
        match found {
            Fact::Known(Some(cause)) => self.add(name, describe(&cause)),
            Fact::Known(None) => {}
            Fact::Unknown(_) => drop(self.undecided.insert(name.to_owned())),
        }
    }
}

fn describe(past: &Past, cures: &[Cure]) -> String {
    let mut lines = vec![past.to_string()];
    lines.extend(past.warnings().into_iter().map(|warning| warning.text));
    for cure in cures {
        if let Cure::Person(advice) = cure {
            lines.push(advice.clone());
        }
    }
    lines.join("; ")
}
