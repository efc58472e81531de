//! Chooses a random cluster and random actions for it.
//!
//! The generator never calls the library: even a read takes virtual time, which a list of actions would not
//! repeat.

use kwdb_scale::core::plan::Plan;
use kwdb_scale::{Cure, Hook, NodeId};

use crate::action::{
    Action, Call, Command, Course, Cut, Fault, Feature, Flag, Flaw, Goal, Host, Interruption, Moment,
    Operator, Setup,
};
use crate::nodes::{FEWEST_MEMBERS, Node};
use crate::random::Random;
use crate::scene::Scene;

pub(crate) struct Generator {
    seed: u64,
    random: Random,
    /// Chooses the faults of the network, so that a seed has the same other actions without them.
    network: Random,
    /// Likewise chooses lost machines, and marks between two steps.
    fate: Random,
    /// Likewise chooses the losses of rows.
    lost_rows: Random,
    /// Likewise chooses the calls that fail.
    calls: Random,
    /// Likewise chooses what happens while rows are compared.
    comparison: Random,
    /// Likewise chooses the risks that are accepted.
    risks: Random,
    /// Likewise chooses where the job of the pipe runs.
    pipe: Random,
    pace: Random,
    shared_cuts: Random,
    turns_left: usize,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let turns_left = 4 + random.below(8);
        Self {
            seed,
            random,
            network: Random::new(!seed),
            fate: Random::new(seed.rotate_left(32) ^ 1),
            lost_rows: Random::new(seed.rotate_left(16) ^ 2),
            calls: Random::new(seed.rotate_left(48) ^ 3),
            comparison: Random::new(seed.rotate_left(40) ^ 6),
            risks: Random::new(seed.rotate_left(24) ^ 7),
            shared_cuts: Random::new(seed.rotate_left(28) ^ 12),
            pipe: Random::new(seed.rotate_left(20) ^ 11),
            pace: Random::new(seed.rotate_left(44) ^ 14),
            turns_left,
        }
    }

    pub(crate) fn choose_setup(&mut self) -> Setup {
        let members = 3 + self.random.below(4) as u16;
        let mut features = self.random.subset(&[
            (Feature::Hooks, 80),
            (Feature::Zones, 15),
            (Feature::LapsingLock, 15),
            (Feature::TimeSeries, 50),
            (Feature::OldRelease, 20),
            (Feature::OddRate, 50),
            (Feature::BalancingOff, 10),
            (Feature::BobRepairs, 25),
            (Feature::RepairKeepsAddress, 50),
            (Feature::SharedStore, 30),
            (Feature::IdleRanges, 40),
            (Feature::FixedDeadTime, 10),
        ]);
        features.extend(self.network.subset(&[(Feature::LostMachinesDrop, 50)]));
        let mut link = Random::new(self.seed.rotate_left(8) ^ 4);
        if link.one_in(3) {
            features.push(Feature::Distance(100 + 100 * link.below(3) as u64));
        }

        // With 4 s, a range times out unless its replicas are counted singly.
        let mut age = Random::new(self.seed.rotate_left(24) ^ 5);
        if age.one_in(3) {
            features.push(Feature::SlowCounts(age.one_of([1, 2, 4])));
        }
        if age.one_in(3) {
            features.push(Feature::SlowCopies(age.one_of([5, 20, 45])));
        }

        if Random::new(self.seed.rotate_left(40) ^ 9).one_in(3) {
            features.push(Feature::KeysAndIds);
        }

        let mut copies = Random::new(self.seed.rotate_left(56) ^ 7);
        features.extend(copies.subset(&[(Feature::ShortCopies, 50), (Feature::UsualStoreIds, 50)]));

        let mut release = Random::new(self.seed.rotate_left(12) ^ 10);
        if !features.contains(&Feature::OldRelease) && release.one_in(3) {
            features.push(Feature::Release(release.one_of(["V3.2.1", "V3.2.2"])));
        } else if !features.contains(&Feature::OldRelease) {
            features.extend(release.subset(&[(Feature::Release("V3.3.0"), 20), (Feature::Pipe, 40)]));
        }

        let mut load = Random::new(self.seed.rotate_left(36) ^ 13);
        let delay = load.one_of([2, 15]);
        features.extend(load.subset(&[
            (Feature::BusyClients(delay), 40),
            (Feature::SlowDisks, 25),
            (Feature::SilentCanary, 20),
        ]));
        Setup { seed: self.seed, members, features }
    }

    /// Returns the actions to perform before the next call, or `None` at the end of the sequence.
    pub(crate) fn next_actions(&mut self, scene: &Scene) -> Option<Vec<Action>> {
        if let Some(planned) = &scene.planned {
            return Some(self.choose_start(scene, &planned.plan));
        }

        match scene.actions.last() {
            None | Some(Action::Wait(_)) => {
                self.turns_left = self.turns_left.checked_sub(1)?;
                let operator = if self.random.one_in(4) { Operator::Bob } else { Operator::Alice };
                let loss = self.choose_loss_of_rows(scene).map(Action::Inject);
                let pipe = self.choose_move_of_pipe(scene).map(Action::Inject);
                Some(loss.into_iter().chain(pipe).chain([Action::Turn(operator)]).collect())
            }
            Some(Action::Turn(_)) => {
                let mut actions = self.choose_turn(scene);
                if !actions.is_empty() && self.network.one_in(6) {
                    self.add_cut(scene, &mut actions);
                }
                Some(actions)
            }
            Some(_) => Some(vec![Action::Wait(self.random.one_of([20, 20, 40, 120, 180, 900]))]),
        }
    }

    /// The node may be marked, so that a resumed removal meets the job.
    fn choose_move_of_pipe(&mut self, scene: &Scene) -> Option<Fault> {
        if !scene.setup.has(Feature::Pipe) || self.pipe.one_in(2) {
            return None;
        }
        self.pipe.pick(&scene.ids(|node| node.is_up)).map(Fault::PipeMovesTo)
    }

    /// Returns the actions of a turn. If there are none, the turn is chosen again.
    fn choose_turn(&mut self, scene: &Scene) -> Vec<Action> {
        match self.random.below(11) {
            0..2 => Vec::from_iter(self.choose_fault(scene).map(Action::Inject)),
            5 if !scene.listed.is_empty() && self.random.one_in(2) => {
                let is_mistaken = self.random.one_in(3);
                let node = self.random.pick(&scene.ids(|node| is_mistaken || node.is_leaving()));
                Vec::from_iter(node.map(Action::Keep))
            }
            2..6 if !scene.listed.is_empty() => {
                let mut actions = self.choose_failing_calls(scene);
                actions.push(self.choose_command(scene));
                actions
            }
            2 => {
                // For a removed node, the call comes too late.
                let node = self.random.pick(&scene.ids(|node| node.is_leaving() || node.is_removed()));
                Vec::from_iter(node.map(Action::Recommission))
            }
            10 => vec![Action::RestartInTurn(scene.ids(Node::is_member))],
            _ => self.choose_plan(scene),
        }
    }

    fn choose_command(&mut self, scene: &Scene) -> Action {
        let index = self.random.below(scene.listed.len());
        let operation = &scene.listed[index];

        let mut commands = vec![Command::Pause];
        for cure in operation.cures() {
            match cure {
                Cure::Resume(_) => commands.push(Command::Resume),
                Cure::ResumeIfGone { machines, .. } if scene.are_lost(machines) => {
                    commands.push(Command::ResumeGone)
                }
                Cure::Undo(_) => commands.push(Command::Undo),
                _ => {}
            }
        }

        let mut command = self.random.pick(&commands).unwrap();
        if command == Command::Resume && self.risks.one_in(4) {
            command = Command::ResumeAccepting(self.choose_risk());
        }
        Action::Tell(index, command, self.choose_course(scene, &operation.past().ledger().plan))
    }

    fn choose_risk(&mut self) -> &'static str {
        self.risks.pick(kwdb_scale::risks()).unwrap().name
    }

    fn choose_plan(&mut self, scene: &Scene) -> Vec<Action> {
        let mut flags = self.choose_flags();
        while self.risks.one_in(2) {
            flags.push(Flag::Accept(self.choose_risk()));
        }
        if self.lost_rows.one_in(3) {
            flags.push(Flag::IgnoreShort);
        } else if self.lost_rows.one_in(4) {
            flags.push(Flag::Uncounted);
        }

        if let Some(dead) = scene.nodes(Node::is_dead).pop()
            && !self.random.one_in(4)
        {
            flags.push(Flag::Gone);
            return self.choose_repair(scene, &dead, flags);
        }

        if let Some(marked) = scene.ids(Node::is_leaving).pop()
            && self.random.one_in(2)
        {
            if !self.random.one_in(3) {
                flags.push(Flag::TakeOver);
            }
            return vec![Action::Plan(Goal::Remove(vec![marked]), flags)];
        }

        let goal = self.choose_goal(scene);
        if matches!(goal, Goal::Replace(..) | Goal::Members(_)) && self.random.one_in(2) {
            flags.push(Flag::OneByOne);
        }
        vec![Action::Plan(goal, flags)]
    }

    fn choose_repair(&mut self, scene: &Scene, dead: &Node, flags: Vec<Flag>) -> Vec<Action> {
        if self.random.one_in(3) {
            return vec![Action::Plan(Goal::Remove(vec![dead.id]), flags)];
        }

        let mut actions = Vec::new();
        let mut host = scene.next_host();
        if scene.can_reinstall(dead) && self.random.one_in(2) {
            host = dead.machine();
            actions.push(Action::Reinstall(host));
        }
        actions.push(Action::Plan(Goal::Replace(vec![dead.id], vec![host]), flags));
        actions
    }

    fn choose_goal(&mut self, scene: &Scene) -> Goal {
        let mut members = scene.nodes(Node::is_member);
        let spare = members.len().saturating_sub(FEWEST_MEMBERS);
        let count = self.random.one_of([1, 1, 2]);

        let mut leaving = Vec::new();
        for _ in 0..count.min(members.len()) {
            leaving.push(self.random.take(&mut members).id);
        }

        match self.random.below(8) {
            0..4 if spare >= count => Goal::Remove(leaving),
            // This leaves too few members, and must be refused.
            0 => Goal::Remove(leaving),
            0..5 if spare < 4 => Goal::Add(self.choose_free_hosts(scene, count)),
            7 => {
                let staying = members.iter().map(Node::machine);
                Goal::Members(staying.chain(self.choose_free_hosts(scene, 1)).collect())
            }
            _ => Goal::Replace(leaving, self.choose_free_hosts(scene, count)),
        }
    }

    /// Returns hosts without a node. Prefers machines that were used or planned before.
    fn choose_free_hosts(&mut self, scene: &Scene, count: usize) -> Vec<Host> {
        let used = Vec::from_iter(scene.nodes(|node| !node.is_removed()).iter().map(Node::machine));
        let mut next = scene.next_host();
        let mut free = Vec::from_iter((1..next.0).map(Host).filter(|host| !used.contains(host)));

        let mut chosen = Vec::new();
        for _ in 0..count {
            if free.is_empty() || self.random.one_in(4) {
                chosen.push(next);
                next.0 += 1;
            } else {
                chosen.push(self.random.take(&mut free));
            }
        }
        chosen
    }

    fn choose_flags(&mut self) -> Vec<Flag> {
        let mut flags = self.random.subset(&[
            (Flag::LeaveDrained, 17),
            (Flag::AwaitBalance, 33),
            (Flag::Drain, 33),
            (Flag::BatchOfOne, 33),
            (Flag::IgnoreStreams, 12),
        ]);

        flags.push(self.random.one_of([Flag::MoveAside, Flag::Delete]));
        let asking_pace = self.pace.one_of([None, None, Some(Flag::TailPace), Some(Flag::FullPace)]);
        flags.extend(self.random.one_of([None, Some(Flag::ServerPace), asking_pace]));
        if self.random.below(8) < 3 {
            flags.push(self.random.one_of([Flag::OffDuring, Flag::OffDuring, Flag::RedistributionOff]));
        }
        if self.random.one_in(3) {
            flags.push(Flag::RateMiB(self.random.one_of([64, 128])));
        }
        flags
    }

    fn choose_start(&mut self, scene: &Scene, plan: &Plan) -> Vec<Action> {
        // The cluster may change between the plan and its start.
        let fault = match self.random.below(8) {
            0..3 if !plan.gone().is_empty() => self.choose_victim(scene, Fault::Returns),
            0 => self.choose_fault(scene),
            1 | 2 => Some(self.choose_failing_hook()),
            _ => None,
        };

        let fault = fault.or_else(|| self.choose_loss_of_rows(scene));

        let mut actions = Vec::from_iter(fault.map(Action::Inject));
        actions.push(Action::Wait(5));
        if self.network.one_in(2) {
            actions.extend(self.choose_cut(scene));
        }
        actions.extend(self.choose_failing_calls(scene));

        let course = self.choose_course(scene, plan);
        actions.push(Action::Start(self.choose_fate(scene, plan).unwrap_or(course)));
        actions
    }

    /// Sometimes loses a machine of the plan at any step, or lets someone else mark a node between two steps.
    fn choose_fate(&mut self, scene: &Scene, plan: &Plan) -> Option<Course> {
        let fault = match self.fate.below(16) {
            0 | 1 => Fault::IsLost(self.fate.pick(&plan.change.remove)?),
            2 => {
                let new_hosts = Vec::from_iter(plan.change.add.iter().map(Host::from_name));
                Fault::HostIsLost(self.fate.pick(&new_hosts)?)
            }
            3 | 4 => {
                let staying = scene.ids(|node| node.is_member() && !plan.change.remove.contains(&node.id));
                Fault::DecommissionByHand(self.fate.pick(&staying)?)
            }
            _ => return self.choose_loss_of_rows_during(scene, plan),
        };

        Some(after_any_step(&mut self.fate, plan, fault))
    }

    fn choose_loss_of_rows(&mut self, scene: &Scene) -> Option<Fault> {
        let has_short_replicas = !scene.world.cluster().short_replicas().is_empty();
        if has_short_replicas && self.lost_rows.one_in(4) {
            return Some(Fault::RowsAreRewritten);
        }

        let victims = scene.ids(|node| scene.is_possible(Fault::LosesRows(node.id)));
        let victim = self.lost_rows.pick(&victims)?;
        self.lost_rows.one_in(20).then_some(Fault::LosesRows(victim))
    }

    fn choose_loss_of_rows_during(&mut self, scene: &Scene, plan: &Plan) -> Option<Course> {
        let mut victims = scene.ids(|node| node.is_member() && !plan.change.remove.contains(&node.id));
        if let Some(one) = self.shared_cuts.pick(&victims)
            && scene.setup.has(Feature::TimeSeries)
            && self.shared_cuts.one_in(3)
        {
            victims.retain(|other| *other != one);
            let fault = Fault::BothLoseRows(one, self.shared_cuts.pick(&victims)?);
            return Some(after_any_step(&mut self.shared_cuts, plan, fault));
        }

        let fault = self.choose_loss_of_rows(scene)?;
        Some(after_any_step(&mut self.lost_rows, plan, fault))
    }

    fn choose_fault_during_comparison(&mut self, scene: &Scene, plan: &Plan) -> Option<Course> {
        if !plan.gone().is_empty() {
            return self.choose_course_of_last_part(scene, plan);
        }

        let seconds = plan.time_to_compare_rows()?.as_secs() as usize;
        let moment = Moment::AfterSeconds(self.comparison.below(seconds.max(1)) as u64);

        let fault = match self.comparison.below(4) {
            0 => Fault::JobRuns(self.comparison.one_of([60, 200])),
            1 => Fault::IsShutDown(
                self.comparison.pick(&scene.ids(|node| scene.is_possible(Fault::IsShutDown(node.id))))?,
            ),
            _ => return None,
        };
        Some(Course::Interrupted(moment, Interruption::By(fault)))
    }

    fn choose_course_of_last_part(&mut self, scene: &Scene, plan: &Plan) -> Option<Course> {
        if !scene.setup.has(Feature::TimeSeries) || self.comparison.one_in(2) {
            return None;
        }

        let staying = scene.ids(|node| node.is_member() && !plan.change.remove.contains(&node.id));
        let member = self.comparison.pick(&staying)?;
        let interruption = self.comparison.one_of([
            Interruption::Crash,
            Interruption::Shutdown,
            Interruption::PauseRequest,
            Interruption::UndoRequest,
            Interruption::By(Fault::LosesRows(member)),
            Interruption::By(Fault::IsShutDown(member)),
            Interruption::By(Fault::IsLost(member)),
        ]);
        Some(Course::Interrupted(Moment::InLastPart(self.comparison.one_of([0, 2, 20])), interruption))
    }

    fn choose_course(&mut self, scene: &Scene, plan: &Plan) -> Course {
        if let Some(course) = self.choose_fault_during_comparison(scene, plan) {
            return course;
        }
        if let Some(&gone) = plan.gone().first()
            && !plan.change.add.is_empty()
            && self.random.one_in(2)
        {
            return self.choose_course_before_mark(gone);
        }

        let interruption = match self.random.below(16) {
            0 | 3 | 7 | 13 | 14 if scene.setup.has(Feature::SharedStore) => self.choose_store_fault(),
            0..3 => return Course::Undisturbed,
            3..6 => return Course::Interrupted(self.choose_record(), Interruption::Crash),
            6 => return Course::Interrupted(Moment::AtOnce, Interruption::Crash),
            7 => Interruption::StopRequest,
            8 => Interruption::ShutdownThenStop,
            9 => self.random.one_of([Interruption::Shutdown, Interruption::Crash]),
            10 | 11 => Interruption::PauseRequest,
            12 => Interruption::UndoRequest,
            13 => Interruption::JournalFails,
            14 => Interruption::LockIsLost,
            _ => match self.choose_fault_during(scene, plan) {
                Some(fault) => Interruption::By(fault),
                None => return Course::Undisturbed,
            },
        };

        let moment = match self.random.below(8) {
            0 => Moment::AtOnce,
            1..4 => Moment::AfterSeconds(self.random.below(120) as u64),
            _ => Moment::AfterActs(self.random.below(6) as u32),
        };
        Course::Interrupted(moment, interruption)
    }

    /// Interrupts a repair between its join and its mark.
    fn choose_course_before_mark(&mut self, gone: NodeId) -> Course {
        let moment = Moment::AfterJoin(self.random.one_of([0, 0, 10, 60]));
        let interruption = self.random.one_of([
            Interruption::Crash,
            Interruption::Crash,
            Interruption::UndoRequest,
            Interruption::By(Fault::Returns(gone)),
        ]);
        Course::Interrupted(moment, interruption)
    }

    fn choose_store_fault(&mut self) -> Interruption {
        let seconds = self.random.one_of([5, 30, 60, 300, 2000]);
        self.random.one_of([
            Interruption::StoreFails(seconds),
            Interruption::StoreFailsOverPause(seconds),
            Interruption::LockIsTakenOver(seconds + 20),
        ])
    }

    fn choose_record(&mut self) -> Moment {
        let bound = self.random.one_of([2, 8, 30]);
        Moment::InRecord { after: self.random.below(bound) as u32, is_stored: self.random.one_in(2) }
    }

    /// Returns a fault that is possible now, or that the plan will make possible.
    fn choose_fault_during(&mut self, scene: &Scene, plan: &Plan) -> Option<Fault> {
        match self.random.below(8) {
            0 if !plan.change.add.is_empty() => {
                let new = scene.next_node();
                Some(self.random.one_of([
                    Fault::Dies(new),
                    Fault::IsLost(new),
                    Fault::DecommissionByHand(new),
                ]))
            }
            1 => self.random.pick(&plan.change.remove).map(Fault::RecommissionByHand),
            _ => self.choose_fault(scene),
        }
    }

    fn choose_fault(&mut self, scene: &Scene) -> Option<Fault> {
        match self.random.below(10) {
            0 | 1 => self.choose_victim(scene, Fault::Dies),
            2 | 3 => {
                let loss = self.fate.one_of([
                    Fault::IsLost,
                    Fault::IsLost,
                    Fault::IsLostOnOldRelease,
                    Fault::IsLostInUpgrade,
                ]);
                self.choose_victim(scene, loss)
            }
            4 | 5 => self.choose_victim(scene, Fault::Returns),
            6 => self.choose_victim(scene, Fault::DecommissionByHand),
            7 => self.choose_victim(scene, Fault::RecommissionByHand),
            8 => Some(self.choose_failing_hook()),
            _ => Some(Fault::HooksWork),
        }
    }

    fn choose_victim(&mut self, scene: &Scene, fault: fn(NodeId) -> Fault) -> Option<Fault> {
        let victims = scene.ids(|node| scene.is_possible(fault(node.id)));
        self.random.pick(&victims).map(fault)
    }

    fn add_cut(&mut self, scene: &Scene, actions: &mut Vec<Action>) {
        let Some(cut) = self.choose_cut(scene) else { return };

        // A cut that came first could make the chosen fault impossible.
        if actions.iter().any(|action| matches!(action, Action::Inject(_))) {
            actions.push(cut);
        } else {
            actions.insert(0, cut);
        }
    }

    fn choose_cut(&mut self, scene: &Scene) -> Option<Action> {
        // The first node is the usual gateway, and the next id is that of a node which may join.
        let mut nodes = scene.ids(|node| node.is_up);
        let next = scene.next_node();
        nodes.extend([*nodes.first()?, next]);
        let node = self.network.pick(&nodes)?;

        nodes.retain(|other| *other != node);
        let other = self.network.pick(&nodes)?;
        let cut = self.network.one_of([
            Cut::Isolate(node),
            Cut::IsolatePeerOf(node, other),
            Cut::CrashAtMarks(node),
            Cut::OneWay(other, node),
            Cut::HideNode(node),
            Cut::HideHost(node),
            Cut::HideAll,
        ]);

        let moment = match self.network.below(8) {
            0 => Moment::AtOnce,
            1 | 2 => Moment::AfterSeconds(self.network.below(5) as u64),
            3 | 4 => Moment::AfterSeconds(self.network.below(120) as u64),
            _ => Moment::AfterActs(self.network.below(5) as u32),
        };
        let seconds = self.network.one_of([5, 20, 45, 120, 280, 900]);
        Some(Action::CutAt(moment, cut, seconds))
    }

    fn choose_failing_calls(&mut self, scene: &Scene) -> Vec<Action> {
        if !self.calls.one_in(3) {
            return Vec::new();
        }

        let any = self.calls.one_of([
            Call::Reads,
            Call::Inspections,
            Call::Starts,
            Call::Clearings,
            Call::Drains,
            Call::Stops,
            Call::Marks,
            Call::SettingWrites,
            Call::MoveRequests,
        ]);
        let call = self.calls.one_of([any, any, Call::Recommissions]);
        let flaw = Flaw { has_effect: self.calls.one_in(3), is_transient: self.calls.one_in(2) };
        let seconds = self.calls.one_of([5, 45, 200, 2000]);
        let mut actions = vec![Action::FailCalls(call, flaw, seconds)];

        // Give the guard a reason for its call.
        if call == Call::Recommissions
            && let Some(member) = self.calls.pick(&scene.ids(Node::is_member))
        {
            let seconds_down = self.calls.one_of([20, 280]);
            actions.push(Action::CutAt(Moment::AtOnce, Cut::CrashAtMarks(member), seconds_down));
        }
        actions
    }

    fn choose_failing_hook(&mut self) -> Fault {
        Fault::HookFails(self.random.one_of([Hook::Joined, Hook::Leaving, Hook::Removed]))
    }
}

fn after_any_step(random: &mut Random, plan: &Plan, fault: Fault) -> Course {
    let steps = random.below(plan.steps.len().max(1)) as u32;
    Course::Interrupted(Moment::AfterSteps(steps), Interruption::By(fault))
}
