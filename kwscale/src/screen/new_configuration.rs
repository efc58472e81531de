//! The result of `init`: the hosts of the new `cluster.toml`, and what it lacks.

use std::collections::BTreeSet;

use kwdb_scale::{Draft, HostName};
use serde_json::json;

use super::suggested_commands::command;
use crate::cli::{Global, InitArgs};
use crate::failure::Failure;
use crate::terminal::Ui;

/// Warns if the drafted configuration is incomplete, because members or hosts could not be reached.
pub(crate) fn warn_of_gaps(ui: &Ui, args: &InitArgs, draft: &Draft) {
    // A draft keeps its seeds only if no member answers at its own address.
    if draft.spec().cluster.seeds.is_some() {
        ui.say(format_args!(
            "warning: no member answers at its own address, so only status and history work through {}; \
             to change the cluster, run kwscale where the members can be reached",
            args.seed
        ));
    }
    if let Some(why) = draft.inspection_error() {
        ui.say(format_args!(
            "warning: not every host could be inspected: {why}\n  if SSH needs another login, delete the file, \
             and run init with --ssh-user, --ssh-port or --ssh-key"
        ));
    }
}

/// Prints the hosts of the new configuration, and the values that could not be determined.
pub(crate) fn report_draft(ui: &Ui, global: &Global, draft: &Draft) -> Result<(), Failure> {
    let hosts: Vec<&HostName> = draft.spec().host.iter().filter_map(|host| host.name.as_ref()).collect();
    if ui.json() {
        let open = draft.open_questions().map(|(host, what)| json!({"host": host, "what": what}));
        return ui.print_json(&json!({
            "schema": "kwscale.init/v1",
            "cluster": global.cluster,
            "hosts": hosts,
            "open": open.collect::<Vec<_>>(),
            "next": command(global, "status"),
        }));
    }

    let names: Vec<&str> = hosts.iter().map(|host| host.as_str()).collect();
    let open = draft.open_questions().map(|(host, _)| host.map_or("all hosts", HostName::as_str));
    let [result, advice] = result_and_advice(global, &names, open.collect());
    ui.show(result);
    ui.say(advice);
    Ok(())
}

/// Returns the result and the advice. `open` lists the hosts for which a value could not be determined.
fn result_and_advice(global: &Global, hosts: &[&str], open: BTreeSet<&str>) -> [String; 2] {
    let noun = if hosts.len() == 1 { "host" } else { "hosts" };
    let result = format!("{} lists {} {noun}: {}", global.cluster.display(), hosts.len(), hosts.join(", "));
    let open = match Vec::from_iter(open).as_slice() {
        [] => String::new(),
        open => {
            format!("Some values could not be determined: see the comments for {}.\n", open.join(", "))
        }
    };
    [result, format!("{open}next: {}", command(global, "status"))]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::screen::tests::{assert_screen, global};

    #[test]
    fn init_output_matches_snapshots() {
        let with_open_questions = ["db3"];
        assert_screen("init", |_| {
            result_and_advice(&global(), &["db1", "db2", "db3"], with_open_questions.into()).join("\n")
        });
    }
}
