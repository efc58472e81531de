//! Invariant 7: what must be true when an operation is done. It follows from the request, not from the plan.

use kwdb_scale::NodeId;
use kwdb_scale::core::journal::Ledger;
use kwdb_scale::core::plan::Plan;

use crate::Checked;
use crate::action::{Flag, Goal, Host};
use crate::nodes::Node;

#[derive(Clone, Debug)]
pub(crate) struct Promise {
    pub(crate) goal: Goal,
    flags: Vec<Flag>,
    leaving: Vec<NodeId>,
    joining: Vec<Host>,
    /// The highest id at the time of the request.
    newest: NodeId,
}

impl Promise {
    pub(crate) fn new(goal: &Goal, flags: &[Flag], nodes: &[Node]) -> Self {
        let mut leaving = Vec::new();
        let mut joining = goal.hosts().to_vec();

        match goal {
            Goal::Add(_) => {}
            Goal::Remove(named) | Goal::Replace(named, _) => leaving.clone_from(named),
            Goal::Members(hosts) => {
                for member in nodes.iter().filter(|node| node.is_up && !node.is_marked) {
                    joining.retain(|host| *host != member.machine());
                    if !hosts.contains(&member.machine()) {
                        leaving.push(member.id);
                    }
                }
            }
        }

        Self { goal: goal.clone(), flags: flags.to_vec(), leaving, joining, newest: nodes.last().unwrap().id }
    }

    /// Returns the promise of a plan that a controller has asked for.
    pub(crate) fn of_plan(plan: &Plan, nodes: &[Node]) -> Self {
        let hosts = Vec::from_iter(plan.change.add.iter().map(Host::from_name));
        let leaving = plan.change.remove.clone();
        let goal = if leaving.is_empty() {
            Goal::Add(hosts)
        } else if hosts.is_empty() {
            Goal::Remove(leaving)
        } else {
            Goal::Replace(leaving, hosts)
        };

        let flags: &[Flag] = if plan.gone().is_empty() { &[] } else { &[Flag::Gone] };
        Self::new(&goal, flags, nodes)
    }

    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    pub(crate) fn check(&self, ledger: &Ledger, nodes: &[Node]) -> Checked {
        for node in nodes.iter().filter(|node| self.leaving.contains(&node.id)) {
            if let Some(flaw) = self.why_not_left(node) {
                return Err(format!("7: {:?} is done, but {} {flaw}", self.goal, node.id));
            }
        }

        for host in &self.joining {
            if !nodes.iter().any(|node| node.machine() == *host && self.has_joined(ledger, node)) {
                return Err(format!("7: {:?} is done, but {host:?} has no new member", self.goal));
            }
        }
        Ok(())
    }

    fn why_not_left(&self, node: &Node) -> Option<&'static str> {
        let may_run = self.has(Flag::LeaveDrained) && !self.has(Flag::Gone);

        if node.has_fresh_fault {
            None
        } else if !node.is_marked {
            Some("is not marked")
        } else if node.replicas > 0 {
            Some("has replicas")
        } else if node.is_up && !may_run {
            Some("is still running")
        } else {
            None
        }
    }

    fn has_joined(&self, ledger: &Ledger, node: &Node) -> bool {
        // A repair that loses its new node in its last part ends and says so, because it must not block the next.
        let may_be_lost = ledger.are_rows_unproven();
        // Someone else may have removed the new node while the operation was unfinished.
        node.id > self.newest && (node.may_seem_member() || node.is_marked || may_be_lost)
    }
}
