//! `recommission`: cancels the decommissioning of nodes.

use kwdb_scale::{Cluster, Cure, Error, NodeRef, Recommission};

use super::running;
use crate::cli::{Global, RecommissionArgs, names_in};
use crate::failure::{Exit, Failure};
use crate::open::{open_with, prepare_journal_dir};
use crate::screen::recommissioned::print_result;
use crate::screen::suggested_commands::{TypedFlags, command_in, plan};
use crate::terminal::Ui;

pub(crate) async fn recommission(ui: &Ui, global: &Global, args: &RecommissionArgs) -> Result<Exit, Failure> {
    let cluster = open_with(global, args.journal.as_deref()).await?;
    // A full or missing disk must not prevent a recommission. It is safe without the lock, because a running
    // operation stops when it sees the recommission.
    if let Err(e) = prepare_journal_dir(&cluster, global, args.journal.as_deref()) {
        ui.say(format_args!("warning: {e}; recommissioning without the lock"));
    }

    let nodes = names_in(&args.nodes).into_iter().map(|name| NodeRef::parse(&name));
    let mut recommission = match Recommission::plan(&cluster, nodes).await {
        Ok(recommission) => recommission,
        Err(refusal) => return Err(explain_refusal(global, &cluster, refusal).await),
    };
    if args.accept.is_some() {
        recommission = recommission.accept_node_was_gone();
    }
    for warning in recommission.warnings() {
        ui.say(warning);
    }

    // An operation that has marked other nodes as well cannot be resumed after this, and is not undone here.
    if recommission.strands().is_some() {
        ui.say(format_args!(
            "  undo it with {}",
            command_in(global, args.journal.as_deref(), "resume --undo")
        ));
    }

    // An operation whose marked nodes are all named is undone.
    if let Some(undo) = recommission.start_undo().await? {
        running::follow_undo(ui, global, &undo, args.journal.as_deref()).await?;
    }
    let result = recommission.run().await?;
    print_result(ui, &result)?;

    // `going` are the nodes that were already told to stop, and so could not be kept.
    Ok(if result.going.is_empty() { Exit::Done } else { Exit::Failed })
}

/// Converts a refusal. If its last cure is another change, appends the command that plans that change.
async fn explain_refusal(global: &Global, cluster: &Cluster, refusal: Error) -> Failure {
    let cure = refusal.cures().pop();
    let mut failure = Failure::from(refusal);
    if let Some(Cure::Plan(change)) = cure
        && let Some(command) = plan(global, cluster, change, None, TypedFlags::default()).await
    {
        failure.message.push_str(&format!("; do that with {command}"));
    }
    failure
}
