//! Runs `supervise` in two instances on one store, and judges invariants 25 and 26.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale::core::policy::TS_REBALANCE;
use kwdb_scale::sim::MemStore;
use kwdb_scale::{Asked, Change, Cluster, ClusterBuilder, Error, ErrorReason, Next, Past, State};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::Checked;
use crate::action::{Feature, Setup};
use crate::nodes::Node;
use crate::random::Random;
use crate::scene::Scene;

const EVENTS: usize = 10;
/// Every delay and every wait before a page is over by then.
const TIME_TO_SETTLE: Duration = Duration::from_mins(40);
/// A run reads a request within seconds, but journals it only after its current action.
const TIME_TO_OBEY: Duration = Duration::from_secs(60);

pub(crate) fn choose_setup(seed: u64) -> Setup {
    Setup {
        seed,
        members: 5,
        features: vec![Feature::TimeSeries, Feature::SlowCopies(90), Feature::SlowScanner],
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Remove,
    Pause,
    PauseIn(u64),
    Undo,
    Resume,
    InstanceRestarts,
    InstanceCrashes,
    SiteFails,
    SiteReturns,
    StoreFails(u64),
    MemberCrashes,
    MemberLosesRows,
    Cure,
    Settle,
}

struct Instance {
    cluster: Cluster,
    task: JoinHandle<()>,
}

/// What a person has last asked of an operation, and from when on.
struct Wish {
    id: String,
    state: State,
    due: Timestamp,
}

struct Site<'a> {
    scene: &'a Scene,
    random: Random,
    store: MemStore,
    instances: Vec<Instance>,
    pager: Arc<Mutex<BTreeSet<String>>>,
    wish: Option<Wish>,
    switched_off: Vec<Node>,
}

pub(crate) async fn simulate(scene: &Scene) -> Checked {
    scene.world.run_in_real_time();
    let mut site = Site {
        scene,
        random: Random::new(scene.setup.seed),
        store: MemStore::new(&scene.world),
        instances: Vec::new(),
        pager: Arc::default(),
        wish: None,
        switched_off: Vec::new(),
    };
    for _ in 0..2 {
        let instance = site.start_instance().await;
        site.instances.push(instance);
    }
    sleep(Duration::from_secs(10)).await;

    let mut events = vec![Event::Remove];
    events.extend((0..EVENTS).map(|_| site.choose_event()));
    for event in events.into_iter().chain([Event::Settle]) {
        scene.probe.note(format_args!("{event:?}"));
        Box::pin(site.perform(event)).await?;
        sleep(Duration::from_secs(site.random.one_of([1, 10, 45, 120]))).await;
    }
    Ok(())
}

impl Site<'_> {
    fn choose_event(&mut self) -> Event {
        let seconds = self.random.one_of([20, 100, 400]);
        self.random.one_of([
            Event::Remove,
            Event::Pause,
            Event::PauseIn(seconds),
            Event::Undo,
            Event::Resume,
            Event::InstanceRestarts,
            Event::InstanceCrashes,
            Event::InstanceCrashes,
            Event::SiteFails,
            Event::SiteReturns,
            Event::StoreFails(seconds),
            Event::MemberCrashes,
            Event::MemberLosesRows,
            Event::Cure,
            Event::Settle,
        ])
    }

    async fn open(&self) -> Cluster {
        ClusterBuilder::simulated(&self.scene.world).store(self.store.connect()).build().await.unwrap()
    }

    async fn start_instance(&self) -> Instance {
        let cluster = self.open().await;
        let pager = self.pager.clone();
        let task = tokio::spawn(cluster.clone().supervise(move |page| {
            let mut open = pager.lock().unwrap();
            if page.is_resolved {
                open.remove(&page.key)
            } else {
                open.insert(page.key.clone())
            };
        }));
        Instance { cluster, task }
    }

    async fn perform(&mut self, event: Event) -> Checked {
        let world = &self.scene.world;
        let which = self.random.below(2);
        let cluster = self.instances[which].cluster.clone();
        let member = self.random.pick(&self.scene.ids(Node::is_member));

        match event {
            Event::Remove => self.start_removal(&cluster).await,
            Event::Pause | Event::PauseIn(_) | Event::Undo | Event::Resume => self.ask(&cluster, event).await,
            Event::InstanceRestarts | Event::InstanceCrashes => {
                if matches!(event, Event::InstanceRestarts) {
                    let _ = tokio::time::timeout(Duration::from_secs(60), cluster.close()).await;
                }
                self.instances[which].task.abort();
                cluster.simulate_crash().await;
                self.instances[which] = self.start_instance().await;
            }
            Event::SiteFails => {
                self.switched_off.extend(self.scene.nodes(|node| node.is_up));
                for node in &self.switched_off {
                    world.kill(node.host.name.as_str());
                }
            }
            Event::SiteReturns => self.switch_on(),
            Event::StoreFails(seconds) => {
                self.store.fail_during(world.now()..world.now() + Duration::from_secs(seconds))
            }
            Event::MemberCrashes | Event::MemberLosesRows => {
                let Some(member) = member else { return Ok(()) };
                let host = self.scene.node(member).host.name;
                world.kill(host.as_str());
                if matches!(event, Event::MemberLosesRows) && world.cluster().short_replicas().is_empty() {
                    world.cluster().lose_rows(member);
                }
                world.restart(host.as_str());
            }
            Event::Cure => self.cure(&cluster).await,
            Event::Settle => {
                self.switch_on();
                sleep(TIME_TO_SETTLE).await;
                self.check_wish().await?;
                self.check_pages().await?;
            }
        }
        Ok(())
    }

    fn switch_on(&mut self) {
        for node in self.switched_off.drain(..) {
            self.scene.world.restart(node.host.name.as_str());
        }
    }

    async fn start_removal(&self, cluster: &Cluster) {
        let Some(last) = self.scene.ids(Node::is_member).pop() else { return };
        if cluster.unfinished().await.is_ok_and(|left| left.is_empty())
            && let Ok(plan) = cluster.plan(Change::remove([last])).await
        {
            let started = cluster.start(plan).await;
            self.scene.probe.note(format_args!("  {:?}", started.map(|operation| operation.id())));
        }
    }

    async fn cure(&self, cluster: &Cluster) {
        if let Ok(rows) = cluster.compare_rows(|_, _| {}).await {
            let rewritten = cluster.rewrite_rows(&rows.accept_lost_deletes(), |_| {}).await;
            self.scene.probe.note(format_args!("  {:?}", rewritten.map(|rewritten| rewritten.is_complete())));
        }
    }

    async fn ask(&mut self, cluster: &Cluster, event: Event) {
        let Ok(history) = cluster.journalled().await else { return };
        let Some(&past) = history.unfinished().first() else { return };
        let Ok(operation) = cluster.operation(past.id()).await else { return };
        let operation = operation.by("person");

        let now = self.scene.world.now();
        let is_stored = |error: &Error| error.reason() == Some(ErrorReason::Pending);
        let (state, due, is_accepted) = match event {
            Event::Pause => {
                (State::Paused, now, operation.pause().await.err().is_none_or(|error| is_stored(&error)))
            }
            Event::PauseIn(seconds) => {
                let due = now + Duration::from_secs(seconds);
                (State::Paused, due, operation.pause_at(due).await.is_ok())
            }
            Event::Undo => {
                let refusal = operation.undo().await.err();
                (State::Undone, now, refusal.is_none_or(|stopped| stopped.error().is_none_or(is_stored)))
            }
            _ => {
                // Only the resume of a resting operation ends a pause, and none ends an undo.
                let is_resting = !matches!(past.state(), State::Running | State::Interrupted)
                    && !past.ledger().is_suspending();
                if operation.resume().await.is_ok() && is_resting {
                    self.wish.take_if(|wish| wish.state == State::Paused && wish.due <= now);
                }
                return;
            }
        };

        self.scene.probe.note(format_args!("  accepted: {is_accepted}"));
        let is_superfluous = self
            .wish
            .as_ref()
            .is_some_and(|wish| wish.id == past.id() && wish.due <= due && state == State::Paused);
        if is_accepted && !is_superfluous {
            self.wish = Some(Wish { id: past.id().to_owned(), state, due });
        }
    }

    async fn check_wish(&self) -> Checked {
        let Some(Wish { id, state, due }) = &self.wish else { return Ok(()) };
        let past = self.open().await.operation(id).await.unwrap().past().await.unwrap();

        let by_service = |by: &Option<String>| by.as_deref().is_some_and(|by| by.starts_with("supervisor:"));
        let mut since =
            past.interventions().iter().filter(|request| request.at > *due + Duration::from_secs(1));
        let first = since.next().filter(|request| request.asked == Asked::Resume && by_service(&request.by));
        if first.is_some() && !was_taken_up_before(&past, *due) {
            return Err(format!("25: a supervisor has resumed {past} against a request of {due}"));
        }

        // A node whose stop has begun is not taken back, and nothing may be left to pause after it.
        let has_come_too_late = past.state().has_ended()
            && (past.last_record() <= *due + TIME_TO_OBEY || !past.ledger().stopped.is_empty());
        let is_paged = self.pager.lock().unwrap().iter().any(|key| key.ends_with(id));
        if past.state() != *state && !has_come_too_late && !is_paged {
            return Err(format!(
                "25: {state:?} was asked for at {due}, and it is {:?}: {past}",
                past.state()
            ));
        }
        Ok(())
    }

    /// The causes come from the simulator and from a handle that has never paged.
    async fn check_pages(&self) -> Checked {
        let cluster = self.open().await;
        let open = self.pager.lock().unwrap().clone();
        let stored =
            BTreeSet::from_iter(cluster.open_pages().await.unwrap().into_iter().map(|page| page.key));
        if stored != open {
            return Err(format!("26: the pager has {open:?}, and open_pages has {stored:?}"));
        }

        let unfinished = cluster.unfinished().await.unwrap();
        if let Some(left) =
            unfinished.iter().find(|left| matches!(left.next(), Next::ResumeAfter(Duration::ZERO)))
        {
            return Err(format!("25: nobody resumes {}", left.past()));
        }
        let for_person = unfinished.iter().filter(|left| left.next() == Next::CallPerson);
        let mut causes = BTreeSet::from_iter(for_person.map(|left| left.past().id().to_owned()));

        let (is_short, is_off) = {
            let model = self.scene.world.cluster();
            let lost = model.ranges_without_complete_replica();
            (
                model.short_replicas().iter().any(|(range, _)| !lost.contains(range)),
                model.setting(TS_REBALANCE) == Some("false"),
            )
        };
        let mut paged = BTreeSet::from_iter(open.iter().map(|key| key.split_once('/').unwrap().1.to_owned()));
        // A site that fails during a count looks like members that the count has crashed.
        let has_crash = paged.extract_if(.., |cause| cause.starts_with("count-crashed")).count() > 0;

        let is_for_rows_optional = !unfinished.is_empty() || has_crash;
        if is_for_rows_optional {
            paged.remove("rows-unproven");
        } else if is_short || is_off {
            causes.insert("rows-unproven".to_owned());
        }
        if paged != causes {
            return Err(format!(
                "26: {paged:?} are open, and the causes are {causes:?} (short: {is_short}, off: {is_off})"
            ));
        }
        Ok(())
    }
}

/// A resume completes a pause or an undo that its journal has already.
fn was_taken_up_before(past: &Past, due: Timestamp) -> bool {
    let last = past.interventions().iter().rfind(|request| {
        request.at <= due + Duration::from_secs(1) && request.by.as_deref() == Some("person")
    });
    last.is_some_and(|request| request.asked != Asked::Resume)
}
