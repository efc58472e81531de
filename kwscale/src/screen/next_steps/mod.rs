//! Renders the library's [`Outlook`] as advice and commands.

#[cfg(test)]
mod tests;

use std::path::Path;

use kwdb_scale::parts::quote;
use kwdb_scale::{Cure, NodeRef, Outlook, Plan};

use super::suggested_commands::{command_in, recommission};
use crate::cli::Global;

/// The user's options for an unfinished operation.
#[derive(Debug, Default)]
pub(crate) struct NextSteps {
    /// Actions that have no command.
    pub(crate) advice: Vec<String>,
    pub(crate) resume: Option<String>,
    pub(crate) undo: Option<String>,
}

impl NextSteps {
    /// Turns the cures for a stopped operation into advice and commands. The commands include `--journal` if
    /// `journal` is given.
    pub(crate) fn new(global: &Global, journal: Option<&Path>, plan: &Plan, outlook: &Outlook) -> Self {
        Self::naming(global, journal, journal, plan, outlook)
    }

    /// Like [`new`](Self::new), but `resume` gets the argument of `--journal` that names the `operation`. Another one
    /// may be the newest by the time that the command is run.
    pub(crate) fn naming(
        global: &Global,
        journal: Option<&Path>,
        operation: Option<&Path>,
        plan: &Plan,
        outlook: &Outlook,
    ) -> Self {
        // An undo can be offered as `recommission NODES`. But that undoes the newest operation, which may not
        // be the one whose file `journal` names. Dead nodes are never recommissioned by name.
        let can_undo_by_node =
            !outlook.marked.is_empty() && !journal.is_some_and(Path::is_file) && !plan.marks_dead_nodes();

        let mut actions = Self::default();
        for cure in &outlook.cures {
            match cure {
                Cure::Person(advice) => actions.advice.push(advice.clone()),
                Cure::Resume(_) => actions.resume = Some(command_in(global, operation, "resume")),
                Cure::Undo(_) if can_undo_by_node && actions.resume.is_some() => {
                    actions.undo = Some(command_in(global, journal, recommission(&outlook.marked)));
                }
                Cure::Undo(_) => actions.undo = Some(command_in(global, operation, "resume --undo")),
                Cure::ReplaceIfGone(nodes) => actions.advice.push(advise_repair(nodes)),
                Cure::ResumeIfGone { machines, .. } => {
                    let names = Vec::from_iter(machines.iter().map(as_argument)).join(",");
                    let resume =
                        command_in(global, operation, format_args!("resume --gone {}", quote(&names)));
                    actions.advice.push(format!("if {names} is gone for good, continue with {resume}"));
                }
                _ => {}
            }
        }
        actions
    }

    pub(crate) fn commands(&self) -> Vec<String> {
        self.resume.iter().chain(&self.undo).cloned().collect()
    }

    /// Returns each action on a new, indented line.
    pub(crate) fn lines(&self) -> String {
        let resume = self.resume.iter().map(|command| format!("continue with {command}"));
        let undo = self.undo.iter().map(|command| format!("undo with {command}"));
        self.advice.iter().cloned().chain(resume).chain(undo).map(|line| format!("\n  {line}")).collect()
    }
}

/// Says how to remove dead nodes. It gives no whole command, because only the operator can choose the new
/// host.
fn advise_repair(dead: &[NodeRef]) -> String {
    let names = Vec::from_iter(dead.iter().map(|node| quote(&as_argument(node)).to_string())).join(" ");
    format!(
        "if a machine that is down is lost for good, plan \
         `replace {names} --with HOST --gone`, or `scale-in {names} --gone` if you have no new host"
    )
}

fn as_argument(machine: &NodeRef) -> String {
    match machine {
        NodeRef::Id(id) => id.0.to_string(),
        NodeRef::Host(host) => host.to_string(),
    }
}
