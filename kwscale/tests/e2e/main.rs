//! End-to-end tests of `kwscale` on clusters of real processes.
//!
//! The nodes are simulated. With `KWDB_SCALE_KWBASE=/path/to/kwbase` they are those of a real KWDB; cases that cannot run
//! there are left out, and each is printed with the reason. `KWDB_SCALE_CONTROL=command-line` (or `rpc`, or `auto`) sets
//! `control` in each `cluster.toml`, except in cases that set it themselves.
//!
//! The options are those of any Rust test program. Slow cases run only with `--ignored` or `--include-ignored`.
//! `--show-output` also prints the output of the commands of cases that pass.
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
mod configured;
mod container;
mod contract;
mod deploy;
mod disks;
mod exec;
mod flags;
mod fleet;
mod gone;
mod guide;
mod hooks;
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
mod pause;
mod printed;
mod refuse;
mod rpc;
mod ssh;
// The sshd of the SSH crate's own tests.
#[path = "../../../kwdb-scale-ssh/tests/sshd/mod.rs"]
mod sshd;
mod streams;
mod support;
mod take_over;
mod usage;
mod wipe;
mod zones;

use std::env;
use std::path::PathBuf;
use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};
use support::{Case, run};

struct Entry {
    name: &'static str,
    /// Reason why the case cannot run on a real KWDB.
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

/// The quick tier: one lab each for scale-out, scale-in and replace, and the cases that need no lab and no sshd.
const QUICK: &[Entry] = &[
    both("replace", change::replace),
    both("out_by_two_then_factor_five_shrinks", change::out_by_two_then_factor_five_shrinks),
    both("two_of_six_at_once", change::two_of_six_at_once),
    twin(
        "flags_that_the_lab_needs_are_refused",
        configured::flags_that_the_lab_needs_are_refused,
        NO_CLUSTER,
    ),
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
    twin(
        "compat_the_event_log_keeps_every_field",
        compat::files::the_event_log_keeps_every_field,
        NO_CLUSTER,
    ),
    twin(
        "compat_kwscale_lists_a_journal_directory",
        compat::files::kwscale_lists_a_journal_directory,
        NO_CLUSTER,
    ),
    twin("compat_a_take_over_is_resumed", |_| run(compat::resume::a_take_over_is_resumed()), NO_CLUSTER),
    twin("compat_every_check_keeps_its_name", compat::files::every_check_keeps_its_name, NO_CLUSTER),
];

/// The rest of the full tier. The longest cases come first, so that none runs alone at the end.
const SLOW: &[Entry] = &[
    twin("operations_page", operations_page::every_situation, TWIN_GUIDE),
    both("nothing_is_default", configured::nothing_is_default),
    both("systemd_containers", fleet::containers::a_host_with_docker_becomes_a_member),
    both("systemd_copy_of_a_copy", fleet::cases::a_copy_of_a_copy_equals_the_first),
    both("systemd_install_and_reboot", fleet::cases::a_bare_machine_becomes_a_member),
    both("systemd_undo_and_repair", fleet::cases::an_installation_is_undone_and_repairs_a_cluster),
    both("pause", pause::nothing_moves_during_a_pause),
    both("signal_repeated", pause::a_repeated_signal_counts_once),
    both("signal_before_until", pause::a_closed_terminal_brings_the_pause_forward),
    both("pause_of_an_older_operation", pause::an_older_operation_is_listed_and_paused),
    both("take_over", take_over::a_mark_set_by_hand_is_finished_under_the_guard),
    both("take_over_refused", take_over::a_member_that_is_down_comes_first),
    both("exports_are_not_wiped", wipe::exports_are_not_wiped),
    both("haproxy", hooks::haproxy_clients_see_no_error),
    both("hooks", hooks::commands_fail_and_are_interrupted),
    both("systemd_logout", fleet::cases::a_node_without_a_unit_outlives_the_login),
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
    both("every_way_of_giving_max_offset", |_| run(flags::every_way_of_giving_max_offset())),
    twin("zones_of_a_lab", zones::plans_show_the_zones_of_a_lab, "it only plans"),
    twin("streams_refused_then_ignored", streams::refused_then_ignored, "its stream has no tables"),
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
    both("two_of_five_one_at_a_time", change::two_of_five_one_at_a_time),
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
    both("a_oneshot_unit_is_stopped", |_| run(deploy::kwscale::a_oneshot_unit_is_stopped())),
    both(
        "a_stop_that_cannot_work_is_refused",
        |_| run(deploy::kwscale::a_stop_that_cannot_work_is_refused()),
    ),
    both("units_of_the_kwbase_method", |_| run(deploy::cases::units_of_the_kwbase_method())),
    both("contract_of_facts_settings_control_lifecycle", contract::facts_settings_control_lifecycle),
    both("contract_of_control_lifecycle_ranges_over_rpc", contract::control_lifecycle_ranges_over_rpc),
    both("contract_of_control_of_single_replica", contract::control_of_single_replica),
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
    both("usage", usage::usage),
];

fn main() -> ExitCode {
    // Simulated nodes may be this executable, started again.
    kwdb_scale_sim::process::hook();
    if let [_, flag, dir] = &env::args().collect::<Vec<_>>()[..]
        && flag == "--write-samples"
    {
        run(compat::write::samples(dir.into()));
        return ExitCode::SUCCESS;
    }
    let real = env::var_os("KWDB_SCALE_KWBASE").map(PathBuf::from);
    let control = env::var("KWDB_SCALE_CONTROL").ok().filter(|control| !control.is_empty());
    let mut arguments = Arguments::from_args();
    // Simulated nodes mostly sleep, so more cases can run at once. Two cores can run about fifteen real
    // nodes.
    arguments.test_threads.get_or_insert(if real.is_some() { 3 } else { 6 });

    let mut trials = Vec::new();
    for (entries, is_slow) in [(SLOW, true), (QUICK, false)] {
        for entry in entries {
            if let (Some(why), Some(_)) = (entry.not_real, &real) {
                eprintln!("left out {}: {why}", entry.name);
                continue;
            }
            let (real, control, show) = (real.clone(), control.clone(), arguments.show_output);
            let trial = Trial::test(entry.name, move || {
                (entry.run)(&Case::new(entry.name, real, control, show));
                Ok(())
            });
            trials.push(trial.with_ignored_flag(is_slow));
        }
    }
    libtest_mimic::run(&arguments, trials).exit_code()
}
