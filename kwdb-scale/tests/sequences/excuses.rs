//! The marks and hooks that are left to the user, and so do not count against invariants 3 and 4.
//!
//! An excuse covers one node's mark, or one hook for one node. It ends when we touch that again.

use std::collections::BTreeSet;

use kwdb_scale::{Hook, NodeId};

/// The ways in which an ending says that a node keeps its mark.
const MARK_STAYS: [&str; 3] = ["still marked", "stays marked", "taken over stays on"];

#[derive(Debug, Default)]
pub(crate) struct Excuses {
    marks: BTreeSet<NodeId>,
    hooks: BTreeSet<(NodeId, Hook)>,
}

impl Excuses {
    pub(crate) fn covers_mark(&self, node: NodeId) -> bool {
        self.marks.contains(&node)
    }

    pub(crate) fn covers_hook(&self, node: NodeId, hook: Hook) -> bool {
        self.hooks.contains(&(node, hook))
    }

    pub(crate) fn grant_for_mark(&mut self, node: NodeId) {
        self.marks.insert(node);
    }

    pub(crate) fn end_for_marks(&mut self, nodes: &[NodeId]) {
        self.marks.retain(|node| !nodes.contains(node));
    }

    pub(crate) fn end_for_hooks(&mut self, node: NodeId) {
        self.hooks.retain(|(other, _)| *other != node);
    }

    /// Grants the excuses that one line of an ending gives.
    pub(crate) fn read_ending(&mut self, line: &str) {
        for clause in line.split("; ") {
            if MARK_STAYS.iter().any(|phrase| clause.contains(phrase)) {
                self.marks.extend(named_nodes(clause));
            }
        }

        for hook in [Hook::Joined, Hook::Leaving, Hook::Removed] {
            if line.contains(&format!("the {hook} hook")) && line.contains("work by hand") {
                self.hooks.extend(named_nodes(line).map(|node| (node, hook)));
            }
        }
    }
}

fn named_nodes(text: &str) -> impl Iterator<Item = NodeId> {
    text.split("node ").skip(1).filter_map(|rest| {
        let digits = rest.split(|next: char| !next.is_ascii_digit()).next()?;
        digits.parse().ok().map(NodeId)
    })
}

#[test]
fn an_excuse_covers_only_what_was_named_until_we_touch_it() {
    let mut excuses = Excuses::default();
    excuses
        .read_ending("recommissioned n1 (node 1); n2 (node 12) was already told to stop, so it stays marked");
    excuses.read_ending("warning: the joined hook for n3 (node 3) failed, so do its work by hand: timeout");
    assert_eq!(excuses.marks, [NodeId(12)].into());
    assert_eq!(excuses.hooks, [(NodeId(3), Hook::Joined)].into());

    excuses.end_for_marks(&[NodeId(12)]);
    excuses.end_for_hooks(NodeId(3));
    assert!(!excuses.covers_mark(NodeId(12)));
    assert!(!excuses.covers_hook(NodeId(3), Hook::Joined));
}
