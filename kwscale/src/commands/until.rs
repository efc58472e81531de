//! `--until`, and the conditions for a pause.

use kwdb_scale_core::plan::Plan;

use crate::cli::RunArgs;
use crate::failure::{Exit, Failure};
use crate::ui::Ui;
use crate::when::clock;

pub(super) fn must_be_pausable(plan: &Plan) -> Result<(), Failure> {
    if plan.gone().is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Refused,
        "the removal of dead nodes (--gone) cannot be paused, because a repair must not wait; let it \
         finish",
    ))
}

/// Checks that the plan can be paused, and prints when `--until` will pause it.
pub(crate) fn announce(ui: &Ui, plan: &Plan, args: RunArgs) -> Result<(), Failure> {
    let Some(until) = args.until else { return Ok(()) };
    must_be_pausable(plan)
        .map_err(|failure| Failure { message: format!("--until: {}", failure.message), ..failure })?;

    let regrowth = plan.regrowth().map(|warning| format!("; {warning}")).unwrap_or_default();
    ui.say(format_args!("pauses at {} unless it is done by then{regrowth}", clock(until)));
    Ok(())
}
