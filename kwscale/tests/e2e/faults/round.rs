//! One change with one fault.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;
use std::{env, fs};

use kwdb_scale::Change;
use kwdb_scale_sim::lab::Lab;
use rustix::process::{Pid, Signal, kill_process};

use super::cut::Cut;
use super::operator::{FAULT_IS_DUE, Interruption, Task};
use super::random::Random;
use super::{Failing, SPEED, running_hosts};
use crate::support::{Case, Running, TestLab};

const MIN_MEMBERS: usize = 3;
const MAX_MEMBERS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    ScaleOut,
    ScaleIn,
    Replace,
    Repair,
}

#[derive(Debug)]
enum Fault {
    KillOperator,
    /// A node is down for some seconds. Then it returns, or is lost.
    Outage {
        host: String,
        is_frozen: bool,
        seconds: usize,
        returns: bool,
    },
    Cut {
        cut: Cut,
        seconds: usize,
    },
}

#[derive(Debug)]
pub(super) struct Round {
    kind: Kind,
    leaving: String,
    new: String,
    /// A pause or an undo, and the percentage of the steps at which it comes.
    interruption: Option<(Interruption, usize)>,
    fault: Fault,
    /// The percentage of the steps at which the fault comes.
    fault_at: usize,
}

impl Round {
    pub(super) fn choose(random: &mut Random, lab: &TestLab<'_>, failing: Failing) -> Self {
        let mut members =
            Vec::from_iter(running_hosts(&lab.inside("")).iter().map(|host| host.name.to_string()));

        let kind = match random.one_of([Kind::ScaleOut, Kind::ScaleIn, Kind::Replace, Kind::Repair]) {
            Kind::ScaleIn if members.len() <= MIN_MEMBERS => Kind::ScaleOut,
            Kind::ScaleOut if members.len() >= MAX_MEMBERS => Kind::ScaleIn,
            kind => kind,
        };
        let leaving = random.take(&mut members);
        let new = add_host(lab);

        let mut victims = vec![random.take(&mut members), leaving.clone()];
        if kind != Kind::ScaleIn {
            victims.push(new.clone());
        }

        let fault = if failing == Failing::Network {
            Fault::choose_cut(random, victims, &members)
        } else if kind == Kind::Repair || random.one_in(4) {
            // Only one node is down at a time, and a repair has one already.
            Fault::KillOperator
        } else {
            Fault::Outage {
                host: random.take(&mut victims),
                is_frozen: random.one_in(2),
                seconds: 15 + random.below(30),
                returns: !random.one_in(3),
            }
        };

        let mut interruption = None;
        if kind != Kind::Repair && random.one_in(2) {
            interruption =
                Some((random.one_of([Interruption::Pause, Interruption::Undo]), random.below(100)));
        }
        Self { kind, leaving, new, interruption, fault, fault_at: random.below(100) }
    }

    pub(super) fn play(&self, case: &Case, lab: &TestLab<'_>) {
        if self.kind == Kind::Repair {
            lab.lab_command("kill", &[&self.leaving]);
        }

        let task =
            Task::Change { change: self.change(), interruption: self.interruption, fault_at: self.fault_at };
        let mut operator = start_operator(case, lab, &task);
        case.until("the fault is due", 180, || !operator.runs() || operator.stderr().contains(FAULT_IS_DUE));

        // After a loss the operation may wait for the node, and only a person knows that this is futile.
        let may_finish = self.fault.inject(case, lab, self.kind);
        if !may_finish && operator.runs() {
            operator.signal(Signal::KILL);
        }
        let succeeded_or_was_killed = matches!(operator.end(case).code, Some(0) | None);
        assert!(succeeded_or_was_killed, "the operator has failed");

        let task = Task::FollowCures { spare: add_host(lab) };
        start_operator(case, lab, &task).end(case).exit(0);
    }

    fn change(&self) -> Change {
        let leaving = [self.leaving.as_str()];
        let new = [self.new.as_str()];
        let change = match self.kind {
            Kind::ScaleOut => Change::add(new),
            Kind::ScaleIn => Change::remove(leaving),
            Kind::Replace => Change::replace(leaving, new),
            Kind::Repair => Change::replace(leaving, new).gone(),
        };

        // With a rate, every change has settings to restore.
        change.rate("64MiB".parse().unwrap())
    }
}

impl Fault {
    /// Cuts off one of `victims`, of which the first is a remaining member, or cuts off the operator.
    fn choose_cut(random: &mut Random, mut victims: Vec<String>, other_members: &[String]) -> Self {
        let member = victims[0].clone();
        let cut = match random.below(6) {
            0 => Cut::Operator,
            1 => Cut::OneWay { from: other_members[random.below(other_members.len())].clone(), to: member },
            2 => Cut::Isolate(member),
            _ => Cut::Isolate(random.take(&mut victims)),
        };
        Self::Cut { cut, seconds: 25 + random.below(35) }
    }

    /// Returns `true` if the operator can go on afterwards.
    fn inject(&self, case: &Case, lab: &TestLab<'_>, kind: Kind) -> bool {
        if let Self::Cut { cut, seconds } = self {
            let has_lost_node = kind == Kind::Repair;
            cut.hold(case, lab, *seconds, has_lost_node);
            return true;
        }
        let Self::Outage { host, is_frozen, seconds, returns } = self else { return false };

        // The new node may not have started yet, and the leaving one may have been stopped.
        let running = running_hosts(&lab.inside(""));
        let victim = running.iter().find(|running| running.name.as_str() == host).unwrap_or(&running[0]);
        let host = victim.name.as_str();
        let pid = fs::read_to_string(&victim.pid_file).unwrap();
        let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
        case.note(&format!("{host} goes down"));

        // The simulator notices only the end of a process. A node that we are stopping may end first.
        let is_frozen = *is_frozen && case.real.is_some();
        let _ = kill_process(pid, if is_frozen { Signal::STOP } else { Signal::KILL });
        let speed = if case.real.is_some() { 1 } else { SPEED };
        sleep(Duration::from_secs(*seconds as u64) / speed);

        if is_frozen {
            let _ = kill_process(pid, if *returns { Signal::CONT } else { Signal::KILL });
        } else if *returns {
            lab.lab_command("restart", &[host]);
        }
        *returns
    }
}

fn add_host(lab: &TestLab<'_>) -> String {
    lab.lab_command("add", &[]);
    Lab::open(&lab.inside("")).unwrap().info().hosts.last().unwrap().name.to_string()
}

fn start_operator(case: &Case, lab: &TestLab<'_>, task: &Task) -> Running {
    let task = serde_json::to_string(task).unwrap();
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--operator", &lab.cluster_file(), &task]);
    case.start_command(&mut command, format!("operator {task}"))
}
