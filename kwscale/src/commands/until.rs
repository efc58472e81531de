//! `--until`, and the conditions for a pause.

use jiff::Timestamp;
use kwdb_scale::Plan;
use kwdb_scale::parts::about;

use crate::cli::RunArgs;
use crate::failure::Failure;
use crate::terminal::Ui;
use crate::when::clock;

/// Checks that the plan can be paused, and prints when `--until` will pause it.
pub(crate) fn announce(ui: &Ui, plan: &Plan, args: RunArgs) -> Result<(), Failure> {
    let Some(until) = args.until else { return Ok(()) };
    kwdb_scale::Operation::may_pause(plan)
        .map_err(Failure::from)
        .map_err(|failure| Failure { message: format!("--until: {}", failure.message), ..failure })?;

    // Times are typed to the minute, so less than a minute ago is accepted. The background process of
    // `--detach` (`own_session`) gets a time that was checked already.
    if Timestamp::now().duration_since(until).as_mins() > 0 && !args.own_session {
        return Err(Failure::usage(format!("--until: {} has passed; name a later time", clock(until))));
    }

    let regrowth = plan.regrowth().map(|warning| format!("; {warning}")).unwrap_or_default();
    ui.say(format_args!("pauses at {} unless it is done by then{regrowth}", clock(until)));
    Ok(())
}

/// Warns if the pause would come before the comparison of all rows has ended.
pub(crate) fn warn_if_before_comparison(ui: &Ui, plan: &Plan, args: RunArgs) {
    if let Some((until, time)) = args.until.zip(plan.time_to_compare_rows())
        && until.duration_since(Timestamp::now()) < time
    {
        ui.say(format_args!(
            "warning: the rows of all time-series ranges are compared first, which takes {}, so --until may come \
             before any data moves; a resume goes on with the comparison",
            about(time)
        ));
    }
}
