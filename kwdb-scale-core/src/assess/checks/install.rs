//! Decides which hosts are installed, and from which members.

use std::collections::BTreeSet;

use super::service::{mounts_segments, running_unit};
use super::subjects::{is_installed_by, joining_machines};
use super::{Cause, Check, InRepair, Input, Problem, Severities, When};
use crate::assess::{Context, Membership, Severity};
use crate::fact::Fact;
use crate::host_facts::{HostFacts, Machine, Owner, StoreFacts, System};
use crate::observation::{HostMap, Observation};
use crate::request::{Install, Request};
use crate::topology::{HostName, NodeClass};

fn operating_system(facts: &HostFacts) -> Option<&System> {
    facts.machine.as_deref()?.system.known()
}

fn architecture(facts: &HostFacts) -> Option<&str> {
    operating_system(facts).map(|system| system.architecture.as_str())
}

/// Returns a text such as `debian 12`.
fn os_release(facts: &HostFacts) -> Option<String> {
    let System { id, version, .. } = operating_system(facts)?;
    Some(format!("{} {}", id.as_ref()?, version.as_deref().unwrap_or_default()).trim_end().to_owned())
}

/// Returns the members whose installation can be copied to the host `new`, the best first. If there is none,
/// the error has the reason and its cure.
pub(crate) fn models<'a>(
    hosts: &HostMap<'a>,
    request: &Request,
    change: &Membership,
    new: &HostFacts,
) -> Result<Vec<&'a HostName>, (String, String)> {
    check_host_allows_install(new)?;
    let obs = hosts.observation;
    let candidates = candidate_models(hosts, request, change)?;

    let mut models = candidates.clone();
    models.retain(|member| why_not_copyable(obs, member, new).is_none());
    if models.is_empty() {
        return Err(explain_no_model(obs, &candidates, new));
    }

    // Members with the new host's operating system come first.
    models.sort_by_key(|member| known_facts(obs, member).and_then(os_release) != os_release(new));
    Ok(models)
}

/// Checks that a unit will run the host's node, and that commands run as root. The error is a reason and a
/// cure.
fn check_host_allows_install(new: &HostFacts) -> Result<(), (String, String)> {
    let host = &new.host;
    let machine = new.machine.as_deref();

    let is_run_by_unit =
        machine.is_some_and(|machine| matches!(machine.owner, Owner::Systemd { .. }) && !machine.inside);
    if new.script.is_some() || !is_run_by_unit {
        let cure = format!("set owner = \"systemd\" for host {host}, without method and exec_prefix");
        return Err(("an installed node is run by its unit".to_owned(), cure));
    }

    if machine.is_none_or(|machine| machine.user != Fact::Known("root".to_owned())) {
        let cure = format!("set sudo = true for host {host}");
        return Err(("its commands do not run as root".to_owned(), cure));
    }
    Ok(())
}

/// Returns the hosts of the members that the request allows to be copied. The error is a reason and a cure.
fn candidate_models<'a>(
    hosts: &HostMap<'a>,
    request: &Request,
    change: &Membership,
) -> Result<Vec<&'a HostName>, (String, String)> {
    let (leaving, mut members): (Vec<_>, Vec<_>) =
        hosts.observation.of_class(NodeClass::Member).partition(|node| change.remove.contains(&node.id));
    // In a one-by-one replacement all members may leave, so the leaving ones are candidates too, the last to
    // leave first.
    if request.operation.is_one_by_one() {
        members.extend(leaving.into_iter().rev());
    } else if members.is_empty() && !leaving.is_empty() {
        return Err((
            "all members leave at once, so none can be copied".to_owned(),
            "replace them one by one (--one-by-one)".to_owned(),
        ));
    }
    let mut members: Vec<&HostName> = members.into_iter().filter_map(|node| hosts.host_of(node)).collect();

    if let Some(Install::Like(model)) = &request.options.install {
        const MAX_LISTED_HOSTS: usize = 5;
        let names =
            Vec::from_iter(members.iter().take(MAX_LISTED_HOSTS).map(|member| member.as_str())).join(", ");
        members.retain(|member| *member == model);
        if members.is_empty() {
            return Err((
                format!("host {model} does not run a live member that remains"),
                format!("name one that does ({names}), or none"),
            ));
        }
    }
    Ok(members)
}

/// Returns the reason why a member cannot be copied to the new host, as the words that follow its name.
fn why_not_copyable(obs: &Observation, member: &HostName, new: &HostFacts) -> Option<String> {
    let Some(facts) = known_facts(obs, member) else {
        return Some("could not be inspected".to_owned());
    };
    let is_contained = |machine: &Machine| machine.inside || matches!(machine.owner, Owner::Container { .. });
    let uses_installers_compose_file = facts.setup.mapping.is_some();
    if !uses_installers_compose_file && facts.machine.as_deref().is_some_and(is_contained) {
        return Some("runs its node in a container that deploy.sh did not install".to_owned());
    }

    let Some(unit) = running_unit(facts) else {
        return Some("runs its node without a unit".to_owned());
    };
    if mounts_segments(obs) && !matches!(unit.user.as_deref(), Some("root" | "0")) {
        let why = "runs a release before V3.0.0 as a user other than root, who needs sudo to read \
                   compressed time-series data, and the copy would have no sudo";
        return Some(why.to_owned());
    }

    let ours = architecture(new);
    let theirs = architecture(facts);
    if theirs.is_some() && theirs == ours {
        return None;
    }
    Some(format!("has the architecture {}, not {}", theirs.unwrap_or("unknown"), ours.unwrap_or("unknown")))
}

/// Returns the reason why none of the candidates can be copied, and its cure.
fn explain_no_model(obs: &Observation, candidates: &[&HostName], new: &HostFacts) -> (String, String) {
    const MAX_LISTED_HOSTS: usize = 3;

    let objections: Vec<String> = candidates
        .iter()
        .filter_map(|member| Some(format!("host {member} {}", why_not_copyable(obs, member, new)?)))
        .take(MAX_LISTED_HOSTS)
        .collect();
    let why = if objections.is_empty() {
        "no member's host is configured".to_owned()
    } else {
        objections.join("; ")
    };

    // If a member's container runs without its unit, advise to correct that instead of installing by hand.
    let cure_on_member =
        candidates.iter().find_map(|member| known_facts(obs, member)?.cure_for_container_without_unit());
    let cure =
        cure_on_member.unwrap_or_else(|| format!("install KWDB on host {} with its installer", new.host));
    (format!("no member can be copied: {why}"), cure)
}

fn known_facts<'a>(obs: &'a Observation, host: &HostName) -> Option<&'a HostFacts> {
    obs.hosts.get(host)?.known()
}

pub(super) const INSTALL: Check = Check {
    name: "install",
    what: "with `--install`: a member [can be copied](../machines.md#a-bare-machine) to each bare host",
    source: "what KWDB's installers leave on a host",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_installable,
    ..Check::DEFAULT
};

/// Checks that each host to be installed has a model (a member whose installation it copies), and that
/// nothing is known to prevent the copy.
fn check_installable(cx: &Context<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for new in joining_machines(cx) {
        if !is_installed_by(cx.request, new.facts) {
            continue;
        }

        let host = new.host;
        let (why, cure) = if let Err(no_model) = models(&cx.hosts, cx.request, cx.change, new.facts) {
            no_model
        } else if let Some(Err(why)) = &new.facts.setup.installation {
            (why.clone(), format!("correct that, or install KWDB on host {host} with its installer"))
        } else {
            continue;
        };
        problems.push(Problem::new(format!("KWDB cannot be installed on host {host}: {why}")).cure(cure));
    }
    problems
}

pub(super) const INSTALL_DIFFERS: Check = Check {
    name: "install-differs",
    what: "with `--install`: the model has the new host's system release and kind of store, and the \
           flags, drop-ins and limits of the other members",
    source: "a copy inherits them",
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: find_copy_differences,
    ..Check::DEFAULT
};

/// Finds the ways in which a new installation will differ from the member that it copies (its model), or from
/// the other members.
fn find_copy_differences(cx: &Context<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for new in joining_machines(cx) {
        let Some(Ok(installation)) = &new.facts.setup.installation else { continue };
        let host = new.host;
        let model_name = &installation.model;
        let Some(model) = known_facts(cx.obs, model_name) else { continue };

        if installation.container.is_none() && os_release(model) != os_release(new.facts) {
            let show = |facts| os_release(facts).unwrap_or_else(|| "an unknown system".to_owned());
            let message = format!(
                "host {host} has {}, but its model {model_name} has {}",
                show(new.facts),
                show(model)
            );
            let cure =
                "nothing, if the copied kwbase runs there; the operation tries it before the first start";
            problems.push(Problem::new(message).cure(cure));
        }

        if !installation.unclear_lines.is_empty() {
            let message =
                format!("the service of {model_name} has its address in lines that are no flags of KWDB");
            let cure = format!("check what each line means, and correct it on host {host} afterwards");
            problems.push(Problem::new(message).evidence(installation.unclear_lines.clone()).cure(cure));
        }

        let lines = describe_differing_members(cx, model);
        if !lines.is_empty() {
            let message =
                format!("host {host} becomes a copy of {model_name}, but the members are not all alike");
            let problem = Problem::new(message).evidence(super::truncated_list(lines, cx.policy.list_ranges));
            problems.push(problem.cure("choose the member to copy with --install=HOST"));
        }

        for (model_store, new_store) in model.stores.iter().zip(&new.facts.stores) {
            if !is_plain_directory(model_store) && is_plain_directory(new_store) {
                let kind = match &model_store.leads_to {
                    Some(target) => format!("is a link to {target}"),
                    None => "is or holds a mount point".to_owned(),
                };
                let message = format!(
                    "{} of host {model_name} {kind}, but {} of host {host} will be a plain directory",
                    model_store.path, new_store.path
                );
                let cure = format!("mount or link the data disk of host {host} first, if it has one");
                problems.push(Problem::new(message).cure(cure));
            }
        }
    }
    problems
}

fn describe_differing_members(cx: &Context<'_>, model: &HostFacts) -> Vec<String> {
    let members = cx.staying.iter().filter_map(|node| known_facts(cx.obs, cx.hosts.host_of(node)?));
    let model_settings = &model.setup.settings;

    let mut lines = Vec::new();
    for member in members.filter(|member| running_unit(member).is_some()) {
        let member_settings = &member.setup.settings;
        let mut names: BTreeSet<&str> =
            model_settings.keys().chain(member_settings.keys()).map(String::as_str).collect();
        names.retain(|name| model_settings.get(*name) != member_settings.get(*name));

        let differing = Vec::from_iter(names).join(", ");
        if !differing.is_empty() {
            lines.push(format!("host {} differs in {differing}", member.host));
        }
    }
    lines
}

fn is_plain_directory(store: &StoreFacts) -> bool {
    store.leads_to.is_none() && !store.is_mounted() && store.mounted_below().next().is_none()
}

pub(super) const INSTALL_USABLE: Check = Check {
    name: "install-usable",
    what: "before the first start of an installed node: its user can run kwbase and use its \
           directories and keys, and its image is the model's",
    source: "after that start, an undo removes nothing",
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    when: &[When::Plan, When::Start, When::Installed],
    run: find_start_obstacles,
    ..Check::DEFAULT
};

fn find_start_obstacles(cx: &Context<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for new in joining_machines(cx) {
        let host = new.host;
        for obstacle in &new.facts.setup.obstacles {
            let message = format!("the node on host {host} could not start: {}", obstacle.what);
            let cure = format!("as root on host {host}, {}", obstacle.cure);
            problems.push(Problem::new(message).cure(cure).inspect(host));
        }
    }
    problems
}
