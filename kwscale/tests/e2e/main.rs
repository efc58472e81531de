//! End to end through `kwscale`: every command against clusters of real processes.
//!
//! The processes are the twin's. With `KWDB_SCALE_KWBASE=/path/to/kwbase` they are those of a real KWDB; cases that
//! cannot be had there are left out, and each is printed with the reason. With `KWDB_SCALE_CONTROL=command-line` (or
//! `rpc`, or `auto`) the files of the clusters have that `control`, but for cases that are about one of them.
//!
//! `cargo test --workspace --test e2e -- WORD…` runs the cases whose names hold one of the words;
//! `--list` names them, `--show` prints what every command said.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test without a harness"
)]

mod addresses;
mod certificates;
mod change;
mod compat;
mod container;
mod contract;
mod deploy;
mod disks;
mod exec;
mod gone;
mod guide;
mod init;
mod lab;
mod middle;
mod netns;
mod netns_certificates;
mod netns_deploy;
mod one_by_one;
mod operations;
mod operations_page;
mod pasted;
mod printed;
mod refuse;
mod rpc;
mod ssh;
// The sshd of the SSH crate's own tests.
#[path = "../../../kwdb-scale-ssh/tests/sshd/mod.rs"]
mod sshd;
mod support;
mod usage;
mod wipe;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use support::{Case, run};

/// A case and, where it cannot run on a real KWDB, why.
struct Entry {
    name: &'static str,
    not_real: Option<&'static str>,
    run: fn(&Case),
}

const fn both(name: &'static str, run: fn(&Case)) -> Entry {
    Entry { name, not_real: None, run }
}

const fn twin(name: &'static str, run: fn(&Case), why: &'static str) -> Entry {
    Entry { name, not_real: Some(why), run }
}

const REAL_FILES: &str = "a real node leaves logs and sockets of its own behind";
const TWIN_GUIDE: &str = "the guide's lab is the twin's";
const OWN_PROGRAM: &str = "its image holds the twin's program alone";
const OF_THE_TWIN: &str = "it tests the twin itself";
const NO_CLUSTER: &str = "no cluster has a part in it";

/// The longest first, so that none is left over at the end.
const CASES: &[Entry] = &[
    twin("operations_page", operations_page::every_situation, TWIN_GUIDE),
    both("pasted_on_a_secure_cluster", pasted::secure),
    both("pasted_on_an_insecure_cluster", pasted::insecure),
    both("gone_replaced_then_removed", gone::replaced_then_removed),
    both("certificates_are_made", certificates::certificates_are_made),
    twin("guide_of_the_kwbase_method", guide::guide_of_the_kwbase_method, TWIN_GUIDE),
    twin("netns_deploy_secure_out_and_in_by_sudo", netns_deploy::secure_out_and_in_by_sudo, REAL_FILES),
    twin(
        "netns_out_and_in_killed_in_every_act",
        netns::out_and_in_killed_in_every_act,
        "a real node leaves logs and sockets of its own behind, and the other case does the same with one",
    ),
    both("a_node_killed_in_the_middle", middle::a_node_killed_in_the_middle),
    both("a_container_out_and_in", |_| run(deploy::container::out_and_in())),
    both("kwscale_with_deploy_sh", |_| run(deploy::kwscale::out_and_in())),
    twin(
        "netns_certificates_killed_in_every_phase",
        netns_certificates::killed_in_every_phase,
        "it counts on how fast the twin is, and a real node leaves logs and sockets of its own behind",
    ),
    twin(
        "netns_certificates_issued_and_carried",
        netns_certificates::issued_and_carried,
        "a real node leaves logs and sockets of its own behind, and another case issues certificates for one",
    ),
    both("pasted_beside_a_stopped_operation", pasted::beside_a_stopped_operation),
    both("pasted_after_a_second_stop", pasted::after_a_second_stop),
    both("pasted_with_deploy_sh", pasted::with_deploy_sh),
    both("the_mark_is_taken_back", middle::the_mark_is_taken_back),
    both("out_in_out_in", change::out_in_out_in),
    twin("container_in_docker", container::in_docker, OWN_PROGRAM),
    twin("container_in_podman", container::in_podman, OWN_PROGRAM),
    twin("guide_of_the_script", guide::guide_of_the_script, TWIN_GUIDE),
    both("contract_of_lifecycle_and_control_by_deploy_sh", |_| {
        run(deploy::cases::contract_of_lifecycle_and_control());
    }),
    twin(
        "operations_are_seen_from_everywhere",
        operations::seen_from_everywhere,
        "it is about processes of kwscale, and stops one operation four times",
    ),
    both("secure_out_and_in", change::secure_out_and_in),
    both("the_authority_is_rotated", certificates::the_authority_is_rotated),
    both("one_by_one_all_of_three", one_by_one::all_of_three),
    both("two_of_six_at_once", change::two_of_six_at_once),
    both("two_of_five_one_at_a_time", change::two_of_five_one_at_a_time),
    both("out_by_two_then_factor_five_shrinks", change::out_by_two_then_factor_five_shrinks),
    both("netns_secure_out_and_in_by_sudo", netns::secure_out_and_in_by_sudo),
    twin("netns_deploy_out_and_in_killed", netns_deploy::out_and_in_killed, REAL_FILES),
    twin(
        "netns_a_lab_killed_while_it_is_made",
        netns::a_lab_killed_while_it_is_made,
        "it is about what the lab makes beside nodes",
    ),
    both("the_script_and_its_traps", |_| run(deploy::cases::the_script_and_its_traps())),
    both("a_join_that_fails_leaves_everything_as_it_was", |_| run(deploy::cases::a_join_that_fails())),
    both("joins_of_older_releases_return_early", |_| run(deploy::cases::joins_that_return_early())),
    both("a_unit_that_is_started_again", |_| run(deploy::kwscale::a_unit_that_is_started_again())),
    both("units_of_the_kwbase_method", |_| run(deploy::cases::units_of_the_kwbase_method())),
    both("contract_of_facts_settings_control_lifecycle", contract::facts_settings_control_lifecycle),
    both("contract_of_control_lifecycle_ranges_over_rpc", contract::control_lifecycle_ranges_over_rpc),
    both("contract_of_control_of_single_replica", contract::control_of_single_replica),
    both("replace", change::replace),
    both("gone_secure_killed_and_resumed", gone::secure_killed_and_resumed),
    both("rpc_scale_in_without_kwbase", rpc::scale_in_without_kwbase),
    both("rpc_in_the_middle", rpc::in_the_middle),
    both("rpc_certificates", rpc::certificates),
    twin(
        "full_time_series_disks_refuse",
        disks::full_time_series_disks_refuse,
        "it swaps the disks of running nodes",
    ),
    both("an_undescribed_time_series_disk_is_unknown", disks::an_undescribed_time_series_disk_is_unknown),
    both("a_live_store_is_never_cleared", wipe::a_live_store_is_never_cleared),
    both("a_node_with_a_relative_store_is_stopped", wipe::a_node_with_a_relative_store_is_stopped),
    both("over_ssh", ssh::over_ssh),
    both("two_stores_a_node", change::two_stores_a_node),
    both("single_replica_out_but_never_in", change::single_replica_out_but_never_in),
    both("leave_drained_and_settings", change::leave_drained_and_settings),
    both("ctrl_c_then_resume", middle::ctrl_c_then_resume),
    both("sigkill_then_resume", middle::sigkill_then_resume),
    twin(
        "undo_waits_for_a_mark_that_goes_on",
        middle::undo_waits_for_a_mark_that_goes_on,
        "it puts a slow program in the place of the twin's",
    ),
    both("the_leaving_node_killed_in_the_middle", middle::the_leaving_node_killed_in_the_middle),
    both("three_nodes_and_wrong_names", refuse::three_nodes_and_wrong_names),
    both("addresses_of_seeds_that_are_gone", addresses::seeds_that_are_gone),
    both("addresses_in_other_spellings", addresses::other_spellings),
    both("a_dead_node_and_drift", refuse::a_dead_node_and_drift),
    both("a_constraint_names_the_leaving_node", refuse::a_constraint_names_the_leaving_node),
    both("a_host_that_is_not_fit", refuse::a_host_that_is_not_fit),
    both("who_may_not_read", refuse::who_may_not_read),
    both("secure_keys_and_authorities", refuse::secure_keys_and_authorities),
    twin(
        "a_running_job",
        refuse::a_running_job,
        "a job that runs long enough to be seen needs more data than a suite can load",
    ),
    twin(
        "two_clusters_are_kept_apart",
        refuse::two_clusters_are_kept_apart,
        "it is about files of kwscale, and two labs at once take the time of two",
    ),
    twin(
        "what_was_left_is_not_forgotten",
        refuse::what_was_left_is_not_forgotten,
        "it is about journals, and costs four drains",
    ),
    twin("exec_runs_everywhere", exec::exec_runs_everywhere, NO_CLUSTER),
    twin("exec_tells_what_failed", exec::exec_tells_what_failed, NO_CLUSTER),
    twin("exec_executes_nothing_else", exec::exec_executes_nothing_else, NO_CLUSTER),
    twin("exec_on_many_hosts", exec::exec_on_many_hosts, NO_CLUSTER),
    twin("exec_ends_its_commands_before_it_exits", exec::exec_ends_its_commands_before_it_exits, NO_CLUSTER),
    twin("exec_on_the_hosts_of_a_cluster", exec::exec_on_the_hosts_of_a_cluster, NO_CLUSTER),
    both("init_describes_a_running_cluster", init::a_running_cluster_is_described),
    both("init_describes_a_secure_cluster", init::a_secure_cluster_is_described),
    both("status_is_soon_there", init::status_is_soon_there),
    twin(
        "lab_a_cluster_comes_up_and_every_command_answers",
        lab::a_cluster_comes_up_and_every_command_answers,
        OF_THE_TWIN,
    ),
    twin("lab_out_and_in", lab::out_and_in, OF_THE_TWIN),
    twin("lab_kill_and_restart", lab::kill_and_restart, OF_THE_TWIN),
    twin("lab_a_secure_cluster", lab::a_secure_cluster, OF_THE_TWIN),
    twin("lab_single_replica", lab::single_replica, OF_THE_TWIN),
    twin("lab_what_start_refuses", lab::what_start_refuses, OF_THE_TWIN),
    twin("lab_goes_down_without_a_quorum", lab::a_lab_goes_down_without_a_quorum, OF_THE_TWIN),
    twin("lab_that_lost_its_directory_ends", lab::a_lab_that_lost_its_directory_ends, OF_THE_TWIN),
    twin(
        "lab_whose_executable_is_replaced_goes_on",
        lab::a_lab_whose_executable_is_replaced_goes_on,
        OF_THE_TWIN,
    ),
    both("lab_a_node_joins_dies_and_comes_back", lab::a_node_joins_dies_and_comes_back),
    both("lab_secure_with_two_stores_a_node", lab::secure_with_two_stores_a_node),
    twin(
        "compat_plans_keep_every_field_and_their_id",
        compat::files::plans_keep_every_field_and_their_id,
        NO_CLUSTER,
    ),
    twin("compat_journals_keep_every_field", compat::files::journals_keep_every_field, NO_CLUSTER),
    twin("compat_observations_keep_every_field", compat::files::observations_keep_every_field, NO_CLUSTER),
    twin(
        "compat_the_same_cluster_has_the_same_fingerprint",
        compat::files::the_same_cluster_has_the_same_fingerprint,
        NO_CLUSTER,
    ),
    twin(
        "compat_a_consent_that_was_given_stays_valid",
        compat::files::a_consent_that_was_given_stays_valid,
        NO_CLUSTER,
    ),
    twin(
        "compat_what_is_left_out_means_what_it_meant",
        compat::files::what_is_left_out_means_what_it_meant,
        NO_CLUSTER,
    ),
    twin("compat_kwscale_shows_every_plan", compat::files::kwscale_shows_every_plan, NO_CLUSTER),
    twin(
        "compat_every_journal_is_resumed_from_every_record",
        |_| run(compat::resume::every_journal_is_resumed_from_every_record()),
        NO_CLUSTER,
    ),
    twin("completions", init::completions, NO_CLUSTER),
    both("usage", usage::usage),
];

thread_local! {
    /// Where the case of this thread failed.
    static FAILED_AT: Cell<String> = const { Cell::new(String::new()) };
}

fn main() -> ExitCode {
    // Nodes of the twin may be this executable, started again.
    kwdb_scale_sim::process::hook();
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, dir] = &args[..]
        && flag == "--write-samples"
    {
        run(compat::write::samples(dir.into()));
        return ExitCode::SUCCESS;
    }
    let show = args.iter().any(|a| a == "--show");
    let words: Vec<&String> = args.iter().filter(|a| !a.starts_with('-')).collect();
    let wanted = |name: &str| words.is_empty() || words.iter().any(|w| name.contains(w.as_str()));
    if args.iter().any(|a| a == "--list") {
        for entry in CASES {
            println!("{}: test", entry.name);
        }
        return ExitCode::SUCCESS;
    }
    let real = std::env::var_os("KWDB_SCALE_KWBASE").map(PathBuf::from);
    if let Some(kwbase) = &real {
        println!("on the real KWDB of {}", kwbase.display());
        for (entry, why) in CASES.iter().filter_map(|e| Some((e, e.not_real?))) {
            println!("left out {}: {why}", entry.name);
        }
    }
    let control = std::env::var("KWDB_SCALE_CONTROL").ok().filter(|control| !control.is_empty());
    if let Some(control) = &control {
        println!("with control = \"{control}\", but for cases that say another");
    }
    let cases: Vec<&Entry> =
        CASES.iter().filter(|e| wanted(e.name) && (real.is_none() || e.not_real.is_none())).collect();

    // Twin nodes mostly sleep; fifteen real ones are about what two cores carry.
    let workers = if real.is_some() { 3 } else { 6 };
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    // What a case says when it fails is printed with its transcript.
    std::panic::set_hook(Box::new(|panic| {
        FAILED_AT.set(panic.location().map(ToString::to_string).unwrap_or_default());
    }));
    let begun = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some(entry) = cases.get(next.fetch_add(1, Ordering::SeqCst)) {
                    let (case, start) =
                        (Case::new(entry.name, real.clone(), control.clone()), Instant::now());
                    let result = catch_unwind(AssertUnwindSafe(|| (entry.run)(&case)));
                    let took = start.elapsed().as_secs_f32();
                    match result {
                        Ok(()) if show => println!("ok {} ({took:.1} s)\n{}", entry.name, case.transcript()),
                        Ok(()) => println!("ok {} ({took:.1} s)", entry.name),
                        Err(why) => {
                            let why = why
                                .downcast_ref::<String>()
                                .cloned()
                                .or_else(|| why.downcast_ref::<&str>().map(|s| (*s).to_owned()))
                                .unwrap_or_default();
                            let at = FAILED_AT.take();
                            let what = format!("FAILED {} ({took:.1} s)\n", entry.name);
                            println!("{what}{}\n{at}: {why}\n", case.transcript());
                            failed.lock().unwrap().push(format!("{what}{at}: {why}"));
                        }
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    // Once more, where nobody has to look for it among the transcripts.
    for case in &failed {
        println!("{case}");
    }
    let passed = cases.len() - failed.len();
    println!(
        "end to end: {passed} of {} cases passed in {:.0} s",
        cases.len(),
        begun.elapsed().as_secs_f32()
    );
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
