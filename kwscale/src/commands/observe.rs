//! `observe`: prints or saves everything that is read from the cluster. It changes nothing.

use std::path::Path;

use super::output_file::{must_be_new_output, write_atomically};
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::open;
use crate::terminal::Ui;

pub(crate) async fn observe(ui: &Ui, global: &Global, output: Option<&Path>) -> Result<Exit, Failure> {
    if let Some(file) = output {
        must_be_new_output(file, &global.cluster)?;
    }

    let cluster = open(global).await?;
    let observation = cluster.observe().await?;
    let Some(file) = output else {
        ui.print_json(&observation)?;
        return Ok(Exit::Done);
    };

    let mut text = serde_json::to_string_pretty(&observation)
        .map_err(|e| Failure::other(format!("the observation cannot be written as JSON: {e}")))?;
    text.push('\n');
    write_atomically(file, &text)?;

    if ui.json() {
        ui.print_json(&serde_json::json!({
            "schema": "kwscale.observe/v1",
            "output": file.display().to_string(),
            "nodes": observation.nodes.len(),
        }))?;
    } else {
        ui.say(format_args!(
            "observation of {} nodes written to {}",
            observation.nodes.len(),
            file.display()
        ));
    }
    Ok(Exit::Done)
}
