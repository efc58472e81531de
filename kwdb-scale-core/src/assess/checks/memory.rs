//! Compares the memory that a new node's flags claim with that of the members, and with that of its machine.

use super::subjects::joining;
use super::{Check, Input, Problem, Severities};
use crate::assess::{Context, Severity};
use crate::host_facts::HostFacts;
use crate::observation::Node;
use crate::start_command::MemoryFlags;
use crate::topology::{HostName, NodeClass};
use crate::words::size;

/// The flags with which the members run, by host.
type Members<'a> = [(&'a HostName, MemoryFlags)];

pub(super) const HOST_MEMORY: Check = Check {
    name: "host-memory",
    what: "a new node has a member's `--cache` and `--max-sql-memory`, and they fit its machine",
    source: "a configuration can be older than the members' flags",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_sizes,
    ..Check::DEFAULT
};

/// Finds new nodes whose memory flags differ from those of every member, or exceed their machine's memory.
fn check_sizes(cx: &Context<'_>) -> Vec<Problem> {
    let members_flags =
        Vec::from_iter(cx.obs.of_class(NodeClass::Member).filter_map(|node| running_flags(cx, node)));

    let mut problems = Vec::new();
    for (host, facts) in joining(cx) {
        let cure = format!(
            "correct cache and max_sql_memory of host {host}, or the command of its unit if it has one"
        );
        for what in describe_unfit_sizes(facts, &members_flags) {
            problems.push(Problem::new(format!("the node on host {host} would {what}")).cure(&cure));
        }
    }
    problems
}

fn running_flags<'a>(cx: &Context<'a>, node: &Node) -> Option<(&'a HostName, MemoryFlags)> {
    let facts = cx.obs.hosts.get(cx.hosts.host_of(node)?)?.known()?;
    let process = facts.process_at(node.address.known()?)?;
    Some((&facts.host, facts.surroundings(process).memory_flags))
}

/// Describes each memory flag of a new node that no member shares, and a total that exceeds its machine's
/// memory. The texts continue the words "the node would".
fn describe_unfit_sizes(facts: &HostFacts, members: &Members<'_>) -> Vec<String> {
    let Some(mut flags) = facts.setup.memory_flags.clone() else { return Vec::new() };
    // A node that is installed as a copy of a member inherits that member's flags.
    if let Some(Ok(installation)) = &facts.setup.installation
        && let Some((_, model)) = members.iter().find(|(host, _)| **host == installation.model)
    {
        flags.inherit(model.clone());
    }

    let mut misfits = Vec::new();
    for name in MemoryFlags::NAMES {
        if let Some((member, theirs)) = members.first()
            && members.iter().all(|(_, theirs)| theirs.size(name) != flags.size(name))
        {
            misfits.push(format!(
                "start with {}, but {member} runs with {}",
                flags.describe(name),
                theirs.describe(name)
            ));
        }
    }

    if let Some(memory) = facts.setup.memory
        && flags.total(memory) > memory
    {
        misfits.push(format!(
            "claim {} for its cache and SQL, but the machine has {}",
            size(flags.total(memory)),
            size(memory)
        ));
    }
    misfits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::start_command::{Arguments, split};

    /// Describes the unfit sizes of a node with the flags `new` on a machine with 4 GiB. The only member, n1,
    /// has the flags `member`.
    fn size_problems(new: &str, member: &str) -> String {
        let [new, member] = [new, member]
            .map(|flags| MemoryFlags::read(&Arguments::parse(&split(&format!("kwbase start {flags}")))));
        let is_secure = false;
        let mut facts = HostFacts::new("n4", is_secure);
        facts.setup.memory = Some(4 << 30);
        facts.setup.memory_flags = Some(new);
        describe_unfit_sizes(&facts, &[(&"n1".into(), member)]).join("; ")
    }

    #[test]
    fn members_sizes_in_another_spelling_are_accepted() {
        let new_node = "--cache=1GiB --max-sql-memory=25%";
        let member = "--cache 1024MiB --max-sql-memory=.25";

        assert_eq!(size_problems(new_node, member), "");
    }

    #[test]
    fn cache_size_that_differs_from_a_members_is_reported() {
        for (new_node, member_n1, problem) in [
            (
                "--cache=256MiB",
                "--cache=768MiB",
                "start with --cache=256MiB, but n1 runs with --cache=768MiB",
            ),
            ("", "--cache=2G", "start with no --cache, but n1 runs with --cache=2G"),
        ] {
            assert_eq!(size_problems(new_node, member_n1), problem);
        }
    }

    #[test]
    fn sizes_that_exceed_the_machines_memory_are_reported() {
        // The new machine has 4 GiB, so these add up to 5 GiB.
        let new_node = "--cache=3GiB --max-sql-memory=50%";
        let member = new_node;

        assert_eq!(
            size_problems(new_node, member),
            "claim 5.0 GiB for its cache and SQL, but the machine has 4.0 GiB"
        );
    }
}
