//! Sequences and their actions, as plain values.
//!
//! Their `Debug` output is pasted into `regressions.rs`, which imports the variants of these enums. So no two
//! variants may have the same name, and times are numbers of seconds.

use std::num::NonZeroU32;
use std::time::Duration;

use kwdb_scale::{
    Change, Finish, Hook, HostName, NodeId, OldData, Pace, Rate, Redistribution, ShortReplicas, Streams,
};

/// A cluster, and what happens to it before it must come to rest.
#[derive(Clone, Debug)]
pub(crate) struct Sequence {
    pub(crate) setup: Setup,
    pub(crate) actions: Vec<Action>,
}

impl Sequence {
    pub(crate) fn to_source(&self, name: &str) -> String {
        let mut body = format!("        setup: {:?},\n        actions: [\n", self.setup);
        for action in &self.actions {
            body += &format!("            {action:?},\n");
        }

        let body = body.replace('[', "vec![");
        format!("fn {name}() -> Sequence {{\n    Sequence {{\n{body}        ],\n    }}\n}}")
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Setup {
    /// The seed of the simulator's own timing.
    pub(crate) seed: u64,
    pub(crate) members: u16,
    pub(crate) features: Vec<Feature>,
}

impl Setup {
    /// Returns the build tag of the nodes, unless it is the simulator's default.
    pub(crate) fn release(&self) -> Option<&'static str> {
        self.features.iter().find_map(|feature| match feature {
            Feature::OldRelease => Some("V3.1.0"),
            Feature::Release(tag) => Some(tag),
            _ => None,
        })
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns the times to count a time-series replica, and to copy it.
    pub(crate) fn series_costs(&self) -> (Duration, Duration) {
        let mut count = Duration::ZERO;
        let mut copy = Duration::ZERO;
        for feature in &self.features {
            match feature {
                Feature::SlowCounts(seconds) => count = Duration::from_secs(*seconds),
                Feature::SlowCopies(seconds) => copy = Duration::from_secs(*seconds),
                _ => {}
            }
        }
        (count, copy)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Feature {
    /// Hooks update a load balancer.
    Hooks,
    /// The hosts take turns in three zones.
    Zones,
    /// The lease of the lock expires before every third action.
    LapsingLock,
    /// Both operators use one store.
    SharedStore,
    /// Each start has a key, and is repeated. Operations are resumed by their ids.
    KeysAndIds,
    TimeSeries,
    /// One replica of a time-series range takes this many seconds to count, so that a sample misses ranges.
    SlowCounts(u64),
    /// A time-series range takes this many seconds to copy, although it is small.
    SlowCopies(u64),
    /// Half of the time-series copies arrive short if their range's lease has just moved.
    ShortCopies,
    /// Each store has the id of its node, without which KWDB drops no replica on request.
    UsualStoreIds,
    /// There are so many ranges that KWDB's scanner takes minutes to empty a node.
    ManyRanges,
    /// The nodes run V3.1.0, whose time-series ranges must not be requested.
    OldRelease,
    /// A release between the old one and the default.
    Release(&'static str),
    /// A pipe is enabled from the start, and its job runs on the last member.
    Pipe,
    /// The rate of recovery has a value that KWDB shows rounded.
    OddRate,
    /// A person has switched the balancing of ranges off.
    BalancingOff,
    /// A member that is still lost at the end is replaced by Bob, not by Alice.
    BobRepairs,
    /// A member that is still lost at the end is replaced by a new machine with the same address.
    RepairKeepsAddress,
    /// No client uses the relational tables, so their ranges sleep when their leader dies.
    IdleRanges,
    /// Every attempt to change `server.time_until_store_dead` is denied.
    FixedDeadTime,
    /// A lost machine drops packets, instead of refusing them.
    LostMachinesDrop,
    /// The scanner pauses longer between two ranges, so that an idle day is simulated faster.
    SlowScanner,
    /// Each query takes a round trip of this many milliseconds.
    Distance(u64),
    /// Each copy delays the clients' reads by this many milliseconds.
    BusyClients(u64),
    /// No disk bears more than KWDB's own rate of copies.
    SlowDisks,
    /// The canary gets no answer in every other minute.
    SilentCanary,
}

/// The users of the library. Each has separate journals, unless they share a store.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Operator {
    Alice,
    Bob,
}

/// A numbered machine. It exists from the first action that names it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Host(pub(crate) u16);

impl Host {
    pub(crate) fn name(self) -> HostName {
        HostName::new(format!("n{}", self.0))
    }

    pub(crate) fn from_name(name: &HostName) -> Self {
        Self(name.as_str().trim_start_matches('n').parse().unwrap())
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// This operator lists the unfinished operations, and makes the calls that follow.
    Turn(Operator),
    Wait(u64),
    Inject(Fault),
    /// Cuts a link for this many seconds, at a moment that counts from now. It is skipped if it is not
    /// possible then.
    CutAt(Moment, Cut, u64),
    /// In the next run, calls of one kind fail for this many seconds, from the first of them on.
    FailCalls(Call, Flaw, u64),
    /// Puts an empty machine at the address of a lost one.
    Reinstall(Host),
    /// Asks for a plan, which may be refused.
    Plan(Goal, Vec<Flag>),
    /// Starts the last plan.
    Start(Course),
    /// Gives a command to one of the operations that the turn has listed. The newest has the index 0.
    Tell(usize, Command, Course),
    Recommission(NodeId),
    /// Runs a [`Recommission`](kwdb_scale::Recommission), which may undo an operation. It may name any node.
    Keep(NodeId),
    /// Restarts these members in turn, each as soon as `ok_to_stop` allows it. Ends at the first no.
    RestartInTurn(Vec<NodeId>),
}

/// Something that happens to the cluster without an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Dies(NodeId),
    /// Like `Dies`, but the node drains first.
    IsShutDown(NodeId),
    /// A job that hinders removals runs for this many seconds.
    JobRuns(u64),
    /// Somebody restarts the pipe through this node.
    PipeMovesTo(NodeId),
    /// The node dies, and never returns.
    IsLost(NodeId),
    /// Like `IsLost`, and all other nodes have been upgraded since.
    IsLostOnOldRelease(NodeId),
    /// Like `IsLost`, just after KWDB's online upgrade has set the node's flag.
    IsLostInUpgrade(NodeId),
    /// A new machine stops answering for good, with its node if it has one.
    HostIsLost(Host),
    Returns(NodeId),
    /// The node loses its power and the rows of its time-series replicas, and is back at once.
    LosesRows(NodeId),
    /// Like `LosesRows` for two nodes at once, so that one move can take the last complete replica of a range.
    BothLoseRows(NodeId, NodeId),
    /// A person writes the time-series rows again.
    RowsAreRewritten,
    HookFails(Hook),
    HooksWork,
    DecommissionByHand(NodeId),
    RecommissionByHand(NodeId),
}

/// Links that drop packets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cut {
    /// Between a node and all others.
    Isolate(NodeId),
    /// From the first node to the second.
    OneWay(NodeId, NodeId),
    /// Between the operators and a node.
    HideNode(NodeId),
    /// Between the operators and the host of a node.
    HideHost(NodeId),
    /// Between the operators and all hosts.
    HideAll,
    /// Like `Isolate` for the first node, which was the only gossip peer of the second.
    IsolatePeerOf(NodeId, NodeId),
    /// No link is cut, but a node crashes at each of the next four marks, and is restarted after that time.
    CrashAtMarks(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Command {
    Resume,
    /// Resumes, and states that the machines which the operation waits for are gone.
    ResumeGone,
    /// Resumes, and accepts the risk with this name.
    ResumeAccepting(&'static str),
    Undo,
    Pause,
}

/// The interruption of a running operation, if any.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Course {
    Undisturbed,
    Interrupted(Moment, Interruption),
}

impl Course {
    pub(crate) fn moment(self) -> Option<Moment> {
        match self {
            Self::Undisturbed => None,
            Self::Interrupted(moment, _) => Some(moment),
        }
    }
}

/// The point of a run at which the test interrupts it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Moment {
    AtOnce,
    AfterSeconds(u64),
    /// This many seconds after a node has joined. A repair may be waiting for its mark then.
    AfterJoin(u64),
    /// This many seconds after a repair has reported that the data is safe, and has begun its last part.
    InLastPart(u64),
    /// After this many acts and hooks of the library, during the next one.
    AfterActs(u32),
    /// After this many steps of the run, before the next one.
    AfterSteps(u32),
    /// After this many records, while the next one is written. The write never returns, so only a crash can
    /// follow.
    InRecord {
        after: u32,
        is_stored: bool,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Interruption {
    Crash,
    Shutdown,
    StopRequest,
    /// The stop follows while the shutdown waits, if it does.
    ShutdownThenStop,
    PauseRequest,
    UndoRequest,
    /// Every append fails until the run has ended.
    JournalFails,
    /// The lock reports that someone else has taken it, until the run has ended.
    LockIsLost,
    /// The shared store fails for this many seconds.
    StoreFails(u64),
    /// Like `StoreFails`, and a pause falls due halfway.
    StoreFailsOverPause(u64),
    /// The operators are cut off from the shared store for this many seconds. Someone takes the lock as soon
    /// as the lease has expired.
    LockIsTakenOver(u64),
    /// A fault, which is skipped if it is not possible at that moment.
    By(Fault),
}

#[derive(Clone, Debug)]
pub(crate) enum Goal {
    Add(Vec<Host>),
    Remove(Vec<NodeId>),
    Replace(Vec<NodeId>, Vec<Host>),
    Members(Vec<Host>),
}

impl Goal {
    pub(crate) fn hosts(&self) -> &[Host] {
        match self {
            Self::Add(hosts) | Self::Replace(_, hosts) | Self::Members(hosts) => hosts,
            Self::Remove(_) => &[],
        }
    }

    pub(crate) fn to_change(&self, flags: &[Flag]) -> Change {
        let hosts = self.hosts().iter().map(|host| host.name());
        let change = match self {
            Self::Add(_) => Change::add(hosts),
            Self::Remove(nodes) => Change::remove(nodes.clone()),
            Self::Replace(nodes, _) => Change::replace(nodes.clone(), hosts),
            Self::Members(_) => Change::members(hosts),
        };
        flags
            .iter()
            .fold(change.await_balance(false).accept("uncounted-copies"), |change, flag| flag.add_to(change))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Flag {
    Gone,
    TakeOver,
    OneByOne,
    RedistributionOff,
    OffDuring,
    LeaveDrained,
    AwaitBalance,
    Drain,
    MoveAside,
    Delete,
    ServerPace,
    FullPace,
    TailPace,
    BatchOfOne,
    IgnoreStreams,
    IgnoreShort,
    /// Accepts the risk with this name.
    Accept(&'static str),
    /// A repair is planned and started without a count of rows.
    Uncounted,
    RateMiB(u64),
}

impl Flag {
    fn add_to(self, change: Change) -> Change {
        match self {
            Self::Gone => change.gone(),
            Self::TakeOver => change.take_over(),
            Self::OneByOne => change.one_by_one(),
            Self::RedistributionOff => change.redistribution(Redistribution::Off),
            Self::OffDuring => change.redistribution(Redistribution::OffDuring),
            Self::LeaveDrained => change.finish(Finish::LeaveDrained),
            Self::AwaitBalance => change.await_balance(true),
            Self::Drain => change.drain(true),
            Self::MoveAside => change.old_data(OldData::MoveAside),
            Self::Delete => change.old_data(OldData::Delete),
            Self::ServerPace => change.pace(Pace::Server),
            Self::TailPace => change.pace(Pace::Tail),
            Self::FullPace => change.pace(Pace::Full),
            Self::BatchOfOne => change.batch(NonZeroU32::MIN),
            Self::IgnoreStreams => change.streams(Streams::Ignore),
            Self::IgnoreShort => change.short_replicas(ShortReplicas::Ignore),
            Self::Accept(risk) => change.accept(risk),
            Self::Uncounted => change,
            Self::RateMiB(rate) => change.rate(Rate::new(rate << 20).unwrap()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Call {
    /// The reads that follow the first act of the run.
    Reads,
    Inspections,
    Starts,
    Clearings,
    Drains,
    Stops,
    Marks,
    Recommissions,
    SettingWrites,
    MoveRequests,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Flaw {
    pub(crate) has_effect: bool,
    pub(crate) is_transient: bool,
}
