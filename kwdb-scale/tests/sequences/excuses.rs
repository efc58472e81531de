//! The marks and hooks that are left to the user, and so do not count against invariants 3 and 4.
//!
//! An excuse covers one node's mark, or one hook for one node. It ends when we touch that again.

use std::collections::BTreeSet;

use kwdb_scale::{Hook, NodeId, Warning, WarningKind};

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

    pub(crate) fn grant_for_hook(&mut self, node: NodeId, hook: Hook) {
        self.hooks.insert((node, hook));
    }

    pub(crate) fn note_warning(&mut self, warning: &Warning) {
        match warning.kind {
            WarningKind::MarkKept => self.grant_for_mark(warning.node.unwrap()),
            WarningKind::HookFailed | WarningKind::HookSkipped => {
                self.grant_for_hook(warning.node.unwrap(), warning.hook.unwrap())
            }
            _ => {}
        }
    }
}

/// The random tests fail if a node is left marked as decommissioning, or if a hook is missed. An *excuse*
/// allows that for a node that was named to the user, until an operation acts on that node again.
#[test]
fn excuse_covers_only_the_named_node_until_an_operation_acts_on_it() {
    let mut excuses = Excuses::default();

    // Of these two warnings, only `MarkKept` tells the user of a mark that is left.
    excuses.note_warning(&Warning::new(WarningKind::Recommissioned, "").with_node(NodeId(1)));
    excuses.note_warning(&Warning::new(WarningKind::MarkKept, "").with_node(NodeId(12)));
    // The user was also told that this hook has not run for node 3.
    excuses.grant_for_hook(NodeId(3), Hook::Joined);
    assert_eq!(excuses.marks, [NodeId(12)].into());
    assert_eq!(excuses.hooks, [(NodeId(3), Hook::Joined)].into());

    // An excuse ends when an operation acts on that node's mark or hooks again.
    excuses.end_for_marks(&[NodeId(12)]);
    excuses.end_for_hooks(NodeId(3));
    assert!(!excuses.covers_mark(NodeId(12)));
    assert!(!excuses.covers_hook(NodeId(3), Hook::Joined));
}
