//! `status` and `observe`: print the state of the cluster. They change nothing.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use kwdb_scale::{Cluster, Cure, Past, RowStatus, Status};
use kwdb_scale_core::kwbase::parse::StatusRow;
use kwdb_scale_core::policy::MIN_MEMBERS;
use kwdb_scale_core::topology::{HostName, NodeClass, NodeId};
use serde_json::{Value, json};

use super::rows;
use crate::cli::Global;
use crate::failure::{Exit, Failure};
use crate::open::{configured_journal_dir, open, open_with};
use crate::screen::Names;
use crate::screen::deploy_status::{DeployStatus, print_deploy_statuses};
use crate::screen::history::describe_running;
use crate::screen::operations::Record;
use crate::screen::status::Report;
use crate::screen::unfinished::Survey;
use crate::screen::unwatched::{self, WayToFinish};
use crate::terminal::Ui;

/// The parts of a status that are read only on request.
#[derive(Clone, Copy)]
pub(crate) struct Extras {
    pub(crate) deploy: bool,
    pub(crate) rows: bool,
}

/// Runs `kwscale status`: prints the running or last operation, the nodes and ranges, and any warnings.
/// `extras` adds the view of `deploy.sh`, or a comparison of row counts, which then decides the exit code.
pub(crate) async fn status(
    ui: &Ui,
    global: &Global,
    extras: Extras,
    journal: Option<&Path>,
) -> Result<Exit, Failure> {
    let cluster = open_with(global, journal).await?;
    let mut record = match Record::read(global, journal, &cluster).await {
        Ok(record) => record,
        Err(e) => {
            ui.say(format_args!("warning: the operations of this cluster cannot be read: {e}"));
            warn_of_local_operations(ui, global, &cluster).await;
            Record::empty(global, &cluster)
        }
    };

    // Print the running operation first: it is known even if the cluster is slow or unreachable.
    if let Some(snapshot) = &record.running
        && !ui.json()
    {
        ui.show(format_args!("{}\n\n", describe_running(snapshot)));
    }

    let observation = match cluster.observe().await {
        Ok(observation) => observation,
        Err(e) => {
            // The cluster cannot be read. Before failing, print what the journals say: the last operation,
            // the dangers that it left, and the nodes that must stay off.
            if !ui.json() && record.running.is_none() {
                print_last(ui, &record);
            }
            for past in record.survey.history.unfinished() {
                if record.running.is_none()
                    && let Some(warning) = unwatched::warning_from_journal(past.ledger())
                {
                    let advice = "If the nodes are off, start all members together, and resume at once";
                    ui.say(format_args!("{warning}. {advice}"));
                }
            }

            let removed =
                Record::read_all(global, journal, &cluster).await.unwrap_or(record).removed_node_names();
            if !ui.json() && !removed.is_empty() {
                ui.show(format_args!("removed, and never start again: {}\n\n", removed.join(", ")));
            }
            return Err(e.into());
        }
    };

    record.survey.use_observation(&observation);
    let mut status = cluster.status_of(&observation).await;
    cluster.find_cut_off_nodes(&mut status, &observation).await;
    let deploy_statuses = if extras.deploy { Some(read_deploy_statuses(&cluster).await) } else { None };
    if ui.json() {
        let rows = if extras.rows { Some(rows::compare(ui, &cluster).await?) } else { None };
        ui.print_json(&status_json(&status, &record, deploy_statuses, rows.as_ref()))?;
        return Ok(rows.as_ref().map_or(Exit::Done, rows::exit_of));
    }

    let holder = cluster.ports().lock.holder().await.ok().flatten();
    let is_locked = holder.is_some();
    match (&record.running, &holder) {
        (Some(_), _) => {}
        // The lock is held without progress data: the operation has just begun, or an older version runs it.
        (None, Some(holder)) => ui.show(format_args!("{holder}\n\n")),
        (None, None) => print_last(ui, &record),
    }
    if let Some(store) = &status.store {
        ui.show(format_args!("shared store: {store}\n"));
    }
    ui.print(Report(&status).text(global, is_locked, ui.verbose));
    for finding in &status.findings {
        ui.say(finding);
    }

    warn_of_unguarded_decommission(ui, journal, &record, &status, is_locked);
    let already_printed = if record.running.is_none() && !is_locked { record.last() } else { None };
    record.survey.warn_except(ui, already_printed);

    if let Some(statuses) = &deploy_statuses {
        print_deploy_statuses(ui, statuses);
    }
    if !extras.rows {
        return Ok(Exit::Done);
    }

    let rows = rows::compare(ui, &cluster).await?;
    rows::print(ui, &rows, &Names::from_observation(&observation, &cluster.inventory()));
    Ok(rows::exit_of(&rows))
}

/// Returns the JSON of `kwscale status`. It is `status`, with a journal path and the next commands added to
/// each operation, and with the view of `deploy.sh` and the row counts if those were read.
fn status_json(
    status: &Status,
    record: &Record<'_>,
    deploy_statuses: Option<BTreeMap<HostName, DeployStatus>>,
    rows: Option<&RowStatus>,
) -> Value {
    let mut object = json!(status);
    let Some(fields) = object.as_object_mut() else { return object };

    let last = record.last().map(|past| record.entry(past));
    let unfinished: Vec<_> = status.unfinished.iter().map(|past| record.entry(past)).collect();
    fields.insert("last".to_owned(), json!(last));
    fields.insert("unfinished".to_owned(), json!(unfinished));
    if let Some(statuses) = deploy_statuses {
        fields.insert("deploy".to_owned(), json!(statuses));
    }
    if let Some(rows) = rows {
        fields.insert("rows".to_owned(), json!(rows));
    }
    object
}

/// Warns about a decommission that no operation guards, or that no recorded operation began.
fn warn_of_unguarded_decommission(
    ui: &Ui,
    journal: Option<&Path>,
    record: &Record<'_>,
    status: &Status,
    is_locked: bool,
) {
    let advice = |nodes: &[NodeId]| {
        let way = way_to_finish(&record.survey, status, nodes);
        unwatched::advice(record.survey.global, journal, nodes, way)
    };

    if let Some(found) = &status.unwatched {
        let dead = status.nodes.iter().filter(|node| node.class == NodeClass::Dead);
        let dead = Vec::from_iter(dead.map(|node| node.id));
        ui.say(unwatched::warning(&found.nodes, found.ranges, &dead) + &advice(&found.nodes));
        return;
    }

    let unexplained = &status.leaving_without_record;
    if let Some(first) = unexplained.first()
        && !is_locked
    {
        ui.say(format_args!(
            "{first} is being decommissioned, but not by an operation recorded here{}",
            advice(unexplained)
        ));
    }
}

/// Chooses the advice for finishing the decommission of `nodes`, which no running operation guards.
fn way_to_finish(survey: &Survey<'_>, status: &Status, nodes: &[NodeId]) -> WayToFinish {
    let can_resume = |past: &&Past| survey.outlook(past).cures.contains(&Cure::Resume(past.id().to_owned()));
    let resumable = survey.newest_unfinished().ok().flatten().filter(can_resume);

    let can_resume_all =
        resumable.is_some_and(|past| nodes.iter().all(|id| past.ledger().marked.contains(id)));
    let is_down = status.nodes.iter().any(|node| nodes.contains(&node.id) && node.down_since.is_some());
    let are_all_up = status.nodes.iter().all(|node| node.down_since.is_none());
    let can_take_over = status.members >= MIN_MEMBERS && are_all_up;

    // Prefer to resume the operation that has set the marks. If a marked node is down, no recommission is
    // offered beside that.
    if can_resume_all {
        if is_down { WayToFinish::OnlyResume } else { WayToFinish::Resume }
    } else if is_down {
        WayToFinish::Gone
    } else if can_take_over {
        WayToFinish::TakeOver
    } else {
        WayToFinish::None
    }
}

/// Lists the unfinished operations in the journal directory, for when the shared store is down.
async fn warn_of_local_operations(ui: &Ui, global: &Global, cluster: &Cluster) {
    let journal_dir = Some(configured_journal_dir(cluster));
    if cluster.store().is_some()
        && let Ok(local) = open_with(global, journal_dir).await
        && let Ok(record) = Record::read(global, journal_dir, &local).await
    {
        record.survey.warn(ui);
    }
}

/// Prints how the last operation ended, and how to continue it.
fn print_last(ui: &Ui, record: &Record<'_>) {
    ui.show(format_args!("{}\n\n", record.last_text()));
}

/// Asks KWDB's `deploy.sh` for its view of the cluster, on every host that has the script.
async fn read_deploy_statuses(cluster: &Cluster) -> BTreeMap<HostName, DeployStatus> {
    let Some((script, hosts)) = cluster.deploy_script() else { return BTreeMap::new() };
    let hosts = hosts.iter().map(|host| host.name.clone());

    let ask = |host: HostName| async move {
        let status = match script.show(&host).await {
            Err(e) => DeployStatus::Unknown(e.chain()),
            Ok(shown) => {
                let nodes = |rows: &[StatusRow]| rows.iter().map(|row| row.node_id).collect();
                DeployStatus::Known {
                    running: shown.running,
                    decommission_progress: shown.progress,
                    cluster_status: nodes(&shown.cluster),
                    kw_status: nodes(&shown.kw_status),
                }
            }
        };
        (host, status)
    };
    futures_util::future::join_all(hosts.map(ask)).await.into_iter().collect()
}

pub(crate) async fn observe(ui: &Ui, global: &Global, output: Option<&Path>) -> Result<Exit, Failure> {
    if let Some(file) = output {
        must_have_directory(file)?;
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

/// Returns the parent directory of an output file.
///
/// # Errors
/// Fails with exit code 2 if the directory does not exist.
pub(crate) fn must_have_directory(file: &Path) -> Result<&Path, Failure> {
    let dir = file.parent().filter(|d| !d.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if dir.is_dir() {
        return Ok(dir);
    }
    Err(Failure::usage(format!(
        "{} cannot be written: there is no directory {}; make it, or name another file",
        file.display(),
        dir.display()
    )))
}

/// Replaces a file atomically, following symbolic links. Devices and pipes are written directly.
pub(crate) fn write_atomically(file: &Path, text: &str) -> Result<(), Failure> {
    let fail = |error| write_failure(file, &error);

    let target = match std::fs::canonicalize(file) {
        Ok(target) => target,
        // A dangling link is an error, but a file that does not exist yet is not.
        Err(e) if file.is_symlink() => return Err(fail(e)),
        Err(_) => file.to_owned(),
    };
    if std::fs::metadata(&target).is_ok_and(|found| !found.is_file()) {
        return std::fs::write(&target, text).map_err(fail);
    }

    let dir = must_have_directory(&target)?;
    // The temporary file is deleted on drop if a later call fails.
    let mut temporary = tempfile::NamedTempFile::new_in(dir).map_err(fail)?;
    temporary.write_all(text.as_bytes()).map_err(fail)?;
    let mode = std::fs::metadata(&target).map_or(0o644, |found| found.permissions().mode());
    temporary.as_file().set_permissions(Permissions::from_mode(mode)).map_err(fail)?;
    temporary.persist(&target).map_err(|e| fail(e.error))?;
    Ok(())
}

fn write_failure(file: &Path, error: &std::io::Error) -> Failure {
    // Use only the OS error, because the full message may name the temporary file.
    let code =
        error.raw_os_error().or_else(|| error.get_ref()?.downcast_ref::<std::io::Error>()?.raw_os_error());
    let why = match code {
        Some(code) => std::io::Error::from_raw_os_error(code).to_string(),
        None => error.kind().to_string(),
    };
    Failure::usage(format!("{} cannot be written: {why}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_replaces_files_but_keeps_symlinks_and_devices() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("plan.json");
        let link = dir.path().join("link");
        write_atomically(&file, "one").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        write_atomically(&link, "two").unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "two");
        assert!(link.is_symlink());

        write_atomically(Path::new("/dev/null"), "three").unwrap();
        assert!(!std::fs::metadata("/dev/null").unwrap().is_file());

        // A directory and a dangling link are refused.
        assert!(write_atomically(dir.path(), "four").is_err());
        let dangling = dir.path().join("astray");
        std::os::unix::fs::symlink(dir.path().join("nowhere"), &dangling).unwrap();
        assert!(write_atomically(&dangling, "five").is_err());
        assert!(dangling.is_symlink());

        std::fs::remove_file(&dangling).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "only `file` and `link` are left");
    }
}
