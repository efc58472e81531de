//! The clean-up after a successful `apply` or `resume`.

use kwdb_scale::{Cluster, Error};

use crate::cli::Global;
use crate::failure::Exit;
use crate::open::JournalPlace;
use crate::screen::unfinished::Survey;
use crate::terminal::Ui;

/// After a successful operation, cleans up and reports the certificate files that older operations left on
/// hosts. The operation's own result covers only its own files.
pub(super) async fn tidy_after_success(
    ui: &Ui,
    global: &Global,
    cluster: &Cluster,
    journals: &JournalPlace,
    exit: Exit,
) {
    if exit != Exit::Done {
        return;
    }
    if let Err(e) = tidy_and_report(ui, global, cluster, journals).await {
        ui.say(format_args!("warning: cannot check for certificate files that older operations left: {e}"));
    }
}

async fn tidy_and_report(
    ui: &Ui,
    global: &Global,
    cluster: &Cluster,
    journals: &JournalPlace,
) -> Result<(), Error> {
    let leftovers = cluster.tidy().await?;
    if leftovers.is_empty() {
        return Ok(());
    }

    let survey = Survey::read(global, cluster, journals.clone()).await?;
    for leftover in leftovers {
        // `why` is set if the files remain. The user is then told how to end the operation that left them.
        match leftover.why {
            None => ui.say(&leftover),
            Some(_) => ui.say(format_args!("{leftover}{}", survey.explain(&leftover.by))),
        }
    }
    Ok(())
}
