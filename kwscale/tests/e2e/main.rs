//! End-to-end tests of `kwscale` on clusters of real processes.
//!
//! The nodes are simulated. With `KWDB_SCALE_KWBASE=/path/to/kwbase` they are those of a real KWDB; cases
//! that cannot run there are left out, and each is printed with the reason. `KWDB_SCALE_CONTROL=command-line`
//! (or `rpc`, or `auto`) sets `control` in each `cluster.toml`, except in cases that set it themselves.
//!
//! The options are those of any Rust test program. Slow cases run only with `--ignored` or
//! `--include-ignored`. `--show-output` also prints the output of the commands of cases that pass.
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
mod controller;
mod cures;
mod deploy;
mod disks;
mod exec;
mod faults;
mod flags;
mod fleet;
mod gone;
mod guide;
mod hooks;
mod in_memory;
mod init;
mod lab;
mod leaks;
mod middle;
mod neighbours;
mod netns;
mod netns_certificates;
mod netns_deploy;
mod one_by_one;
mod operations;
mod operations_page;
mod other_cluster;
mod pasted;
mod pause;
mod plant;
#[path = "../../../kwdb-scale-sql/tests/postgres/mod.rs"]
mod postgres;
mod power_cut;
mod printed;
mod refuse;
mod rows;
mod rpc;
mod service_account;
mod ssh;
// The sshd of the SSH crate's own tests.
#[path = "../../../kwdb-scale-ssh/tests/sshd/mod.rs"]
mod sshd;
mod store;
mod streams;
mod support;
mod take_over;
mod tunnel;
mod usage;
mod wakefulness;
mod wipe;
mod zones;

use std::env;
use std::path::PathBuf;
use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};
use support::{Case, run};

#[derive(Clone, Copy)]
struct Entry {
    name: &'static str,
    /// Reason why the case cannot run on a real KWDB.
    not_real: Option<&'static str>,
    run: fn(&Case),
}

const fn both(name: &'static str, run: fn(&Case)) -> Entry {
    Entry { name, not_real: None, run }
}

const fn sim_only(name: &'static str, run: fn(&Case), why: &'static str) -> Entry {
    Entry { name, not_real: Some(why), run }
}

const fn real_only(name: &'static str, run: fn(&Case)) -> Entry {
    Entry { name, not_real: None, run }
}

const REAL_FILES: &str = "a real node leaves logs and sockets of its own behind";
const SIMULATED_GUIDE: &str = "the guide's lab has simulated nodes";
const OWN_PROGRAM: &str = "its image holds the simulator's program alone";
const OF_THE_SIMULATOR: &str = "it tests the simulator itself";
const TWO_SITES: &str = "it chooses the ids of its two clusters";
const OPERATORS_SIDE: &str = "it tests what happens on the operator's machine";
const NO_CLUSTER: &str = "no cluster has a part in it";

/// Cases that need what simulated nodes lack, such as rows, or that confirm a simulated test.
const REAL_ONLY: &[Entry] = &[
    real_only("power_cut_false_stored_counts_are_corrected", power_cut::false_stored_counts_are_corrected),
    real_only(
        "plant_keeps_rows_and_pipe_through_all_changes",
        plant::keeps_every_row_and_its_pipe_through_all_changes,
    ),
    real_only(
        "power_cut_under_a_controller",
        power_cut::watched::controller_holds_balancing_and_pages_until_the_cure,
    ),
    real_only("power_cut_random_bits_are_kept", power_cut::bits::every_value_is_kept_or_reported),
    real_only("controller_fences_a_node_that_is_cut_off", controller::fences_a_node_that_is_cut_off),
    real_only("systemd_cures_unreached_member", fleet::cures::unreached_member_gets_its_replicas),
    real_only(
        "close_and_one_stop_wait_until_the_ranges_have_shrunk",
        middle::close_and_one_stop_wait_until_the_ranges_have_shrunk,
    ),
    real_only(
        "grown_cluster_is_refused_and_cured",
        power_cut::grown::loss_in_the_newest_table_is_refused_and_cured,
    ),
    real_only("short_replicas_only_damage_is_called_a_crash", rows::only_damage_is_called_a_crash),
    real_only("scale_in_keeps_time_series_rows", rows::scale_in_keeps_time_series_rows),
];

/// The quick tier: one lab each for scale-out, scale-in and replace, and the cases that need no lab and no
/// sshd.
const QUICK: &[Entry] = &[
    both("replace_adds_one_node_and_removes_another", change::replace_adds_one_node_and_removes_another),
    both(
        "scale_in_from_five_nodes_reports_fewer_system_replicas",
        change::scale_in_from_five_nodes_reports_fewer_system_replicas,
    ),
    both("scale_in_removes_two_of_six_nodes_at_once", change::scale_in_removes_two_of_six_nodes_at_once),
    sim_only(
        "lab_up_rejects_reserved_or_malformed_flags",
        configured::lab_up_rejects_reserved_or_malformed_flags,
        NO_CLUSTER,
    ),
    sim_only(
        "compat_plans_keep_every_field_and_their_id",
        compat::files::plans_keep_every_field_and_their_id,
        NO_CLUSTER,
    ),
    sim_only("compat_journals_keep_every_field", compat::files::journals_keep_every_field, NO_CLUSTER),
    sim_only(
        "compat_observations_keep_every_field",
        compat::files::observations_keep_every_field,
        NO_CLUSTER,
    ),
    sim_only(
        "compat_old_observations_give_the_same_fingerprint",
        compat::files::old_observations_give_the_same_fingerprint,
        NO_CLUSTER,
    ),
    sim_only(
        "compat_old_plan_keeps_its_consent_token",
        compat::files::old_plan_keeps_its_consent_token,
        NO_CLUSTER,
    ),
    sim_only(
        "compat_omitted_fields_keep_their_defaults",
        compat::files::omitted_fields_keep_their_defaults,
        NO_CLUSTER,
    ),
    sim_only("compat_kwscale_shows_every_plan", compat::files::kwscale_shows_every_plan, NO_CLUSTER),
    sim_only(
        "completions_are_generated_for_every_shell",
        init::completions_are_generated_for_every_shell,
        NO_CLUSTER,
    ),
    sim_only(
        "compat_the_event_log_keeps_every_field",
        compat::files::the_event_log_keeps_every_field,
        NO_CLUSTER,
    ),
    sim_only(
        "compat_kwscale_lists_a_journal_directory",
        compat::files::kwscale_lists_a_journal_directory,
        NO_CLUSTER,
    ),
    sim_only("compat_a_take_over_is_resumed", |_| run(compat::resume::a_take_over_is_resumed()), NO_CLUSTER),
    sim_only("compat_every_check_keeps_its_name", compat::files::every_check_keeps_its_name, NO_CLUSTER),
];

/// The cases of the full tier that boot hosts, the longest first.
const SYSTEMD: &[Entry] = &[
    sim_only(
        "systemd_sites_with_one_ca",
        |case| fleet::sites::other_site_stays_unchanged(case, true),
        TWO_SITES,
    ),
    sim_only(
        "systemd_sites_insecure",
        |case| fleet::sites::other_site_stays_unchanged(case, false),
        TWO_SITES,
    ),
    sim_only(
        "systemd_distant_operator_installs_a_node",
        fleet::distance::node_is_installed_and_diagnosed,
        "real programs take half an hour over this link",
    ),
    both("systemd_containers", fleet::containers::a_host_with_docker_becomes_a_member),
    both("systemd_undo_and_repair", fleet::cases::an_installation_is_undone_and_repairs_a_cluster),
    both("systemd_cures_move_all_members", fleet::cures::all_members_move_to_bare_machines),
    both(
        "systemd_manual_renews_all_machines",
        fleet::renewal::example_moves_all_members_and_leaves_a_whole_cluster,
    ),
    both(
        "systemd_ca_host_is_kept_for_later_rounds",
        fleet::renewal::ca_host_is_not_safe_to_wipe_between_rounds,
    ),
    both("systemd_copy_of_a_copy", fleet::cases::a_copy_of_a_copy_equals_the_first),
    both("systemd_install_and_reboot", fleet::cases::a_bare_machine_becomes_a_member),
    both("systemd_wrong_machine_answers", fleet::copies::wrong_machine_answers),
    both("systemd_first_day", fleet::first_day::first_day),
    both("systemd_application_requires_the_unit", fleet::units::application_requires_the_unit),
    both("systemd_removed_node_returns", fleet::units::removed_node_returns),
    both("systemd_name_is_loopback_or_unknown", fleet::network::name_is_loopback_or_unknown),
    both("systemd_node_started_by_rc_local", fleet::units::node_started_by_rc_local),
    both("systemd_unit_with_defaults", fleet::units::unit_with_defaults),
    both("systemd_recipe_restarts_every_node_in_turn", fleet::restart::recipe_restarts_every_node_in_turn),
    both("systemd_logout", fleet::cases::a_node_without_a_unit_outlives_the_login),
    both("systemd_joined_but_unreachable", fleet::network::joined_but_unreachable),
    both(
        "systemd_cures_init_beside_a_dead_machine",
        fleet::cures::init_beside_a_dead_machine_leads_to_its_repair,
    ),
    both("systemd_outage", fleet::outage::report_says_what_each_host_shows),
    both("systemd_cures_clone", fleet::cures::clone_becomes_a_new_member),
    both("systemd_listen_address_without_a_host", fleet::network::listen_address_without_a_host),
];

/// The rest of the full tier. The longest cases come first, so that none runs alone at the end.
const SLOW: &[Entry] = &[
    both(
        "neighbours_that_are_off_never_lead_to_the_other",
        neighbours::site_that_is_off_never_leads_to_the_other,
    ),
    sim_only(
        "neighbours_repair_once_the_other_is_paused",
        neighbours::repair_runs_once_the_other_site_is_paused,
        "it holds one cluster for many commands",
    ),
    sim_only(
        "neighbours_share_few_connections",
        neighbours::more_controllers_than_connections_share_a_server,
        NO_CLUSTER,
    ),
    both(
        "power_cut_interrupted_rewrite_restores_its_setting",
        power_cut::interrupted_rewrite_restores_its_setting,
    ),
    both("power_cut_site_is_cured_and_scaled_out", power_cut::site_is_cured_and_scaled_out),
    both(
        "power_cut_site_that_loses_a_machine_is_repaired_and_cured",
        power_cut::site_that_loses_a_machine_is_repaired_and_cured,
    ),
    both("short_replicas_are_cured_among_three", rows::short_replicas_are_cured_among_three),
    both("short_replicas_are_cured_among_four", rows::short_replicas_are_cured_among_four),
    sim_only(
        "compat_old_journals_resume_after_any_record",
        |_| run(compat::resume::old_journals_resume_after_any_record()),
        NO_CLUSTER,
    ),
    both("controller_fences_a_frozen_node", controller::fences_a_frozen_node),
    both(
        "controller_keeps_the_desired_members_although_one_of_two_instances_is_killed",
        controller::keeps_the_desired_members_although_one_of_two_instances_is_killed,
    ),
    both("faults_lose_no_row_and_leave_nothing_behind", faults::lose_no_row_and_leave_nothing_behind),
    both(
        "faults_cuts_lose_no_row_and_leave_nothing_behind",
        faults::cuts_lose_no_row_and_leave_nothing_behind,
    ),
    both(
        "store_lets_another_machine_watch_pause_and_resume",
        store::store_lets_another_machine_watch_pause_and_resume,
    ),
    both(
        "store_lets_another_machine_replace_a_killed_or_frozen_one",
        store::store_lets_another_machine_replace_a_killed_or_frozen_one,
    ),
    both(
        "store_outage_prevents_neither_the_guard_nor_a_repair",
        store::store_outage_prevents_neither_the_guard_nor_a_repair,
    ),
    sim_only(
        "operations_page_commands_work_as_documented",
        operations_page::operations_page_commands_work_as_documented,
        SIMULATED_GUIDE,
    ),
    both(
        "every_change_works_with_non_default_configuration",
        configured::every_change_works_with_non_default_configuration,
    ),
    sim_only(
        "store_of_another_cluster_is_left_alone",
        store::store_of_another_cluster_is_left_alone,
        "it is about the store, and needs two labs",
    ),
    both("service_account_costs_no_refused_sudo", service_account::costs_no_refused_sudo),
    both("only_seed_leaves_by_another_name", neighbours::only_seed_leaves_by_another_name),
    sim_only("tunnel_that_is_slow_names_the_cluster", tunnel::slow_tunnel_names_the_cluster, TWO_SITES),
    both(
        "tunnel_that_is_dead_refuses_changes",
        tunnel::dead_tunnel_refuses_changes_until_the_cluster_is_confirmed,
    ),
    both("other_cluster_gets_no_action", other_cluster::every_action_is_refused),
    both("no_replica_moves_during_a_pause", pause::no_replica_moves_during_a_pause),
    both("signals_in_quick_succession_count_as_one", pause::signals_in_quick_succession_count_as_one),
    both(
        "closing_the_terminal_brings_a_scheduled_pause_forward",
        pause::closing_the_terminal_brings_a_scheduled_pause_forward,
    ),
    both(
        "pause_finds_an_older_operation_that_is_running",
        pause::pause_finds_an_older_operation_that_is_running,
    ),
    both(
        "take_over_finishes_a_manual_decommission_despite_a_member_failure",
        take_over::finishes_a_manual_decommission_despite_a_member_failure,
    ),
    both("take_over_is_refused_while_a_member_is_down", take_over::is_refused_while_a_member_is_down),
    both("refuses_to_wipe_a_host_that_holds_exports", wipe::refuses_to_wipe_a_host_that_holds_exports),
    both(
        "wipe_needs_the_journals_and_the_store_in_sight",
        wipe::wipe_needs_the_journals_and_the_store_in_sight,
    ),
    both(
        "haproxy_clients_see_no_error_during_a_replace",
        hooks::haproxy_clients_see_no_error_during_a_replace,
    ),
    both(
        "hooks_run_again_after_failure_timeout_or_kill",
        hooks::hooks_run_again_after_failure_timeout_or_kill,
    ),
    both("pasted_suggestions_work_on_a_secure_cluster", pasted::suggestions_work_on_a_secure_cluster),
    both("pasted_suggestions_work_on_an_insecure_cluster", pasted::suggestions_work_on_an_insecure_cluster),
    both("gone_replaces_one_dead_node_and_removes_another", gone::replaces_one_dead_node_and_removes_another),
    both(
        "scale_out_issues_certificates_and_leaves_no_temporary_files",
        certificates::scale_out_issues_certificates_and_leaves_no_temporary_files,
    ),
    sim_only(
        "guide_commands_work_with_the_kwbase_method",
        guide::commands_work_with_the_kwbase_method,
        SIMULATED_GUIDE,
    ),
    sim_only(
        "netns_deploy_secure_scaling_with_sudo_leaves_no_copy_of_the_ca_key",
        netns_deploy::secure_scaling_with_sudo_leaves_no_copy_of_the_ca_key,
        REAL_FILES,
    ),
    sim_only(
        "netns_scaling_resumes_after_a_kill_in_every_action",
        netns::scaling_resumes_after_a_kill_in_every_action,
        "a real node leaves logs and sockets of its own behind, and the other case does the same with one",
    ),
    both(
        "scale_in_waits_for_a_killed_member_to_return",
        middle::scale_in_waits_for_a_killed_member_to_return,
    ),
    both("deploy_sh_adds_and_removes_a_container_node", |_| {
        run(deploy::container::adds_and_removes_a_container_node())
    }),
    both("different_max_offset_is_refused_wherever_it_is_set", |_| {
        run(flags::different_max_offset_is_refused_wherever_it_is_set())
    }),
    sim_only(
        "check_shows_the_node_count_of_each_zone",
        zones::check_shows_the_node_count_of_each_zone,
        "it only plans",
    ),
    sim_only(
        "enabled_stream_blocks_scale_in_unless_ignored",
        streams::enabled_stream_blocks_scale_in_unless_ignored,
        "its stream has no tables",
    ),
    both("status_fails_without_a_quorum", init::status_fails_without_a_quorum),
    both("deploy_sh_adds_and_removes_two_nodes", |_| run(deploy::kwscale::adds_and_removes_two_nodes())),
    sim_only(
        "netns_certificates_kill_in_any_phase_leaves_no_files_after_resume_or_undo",
        netns_certificates::kill_in_any_phase_leaves_no_files_after_resume_or_undo,
        "it counts on how fast simulated nodes are, and a real node leaves logs and sockets of its own behind",
    ),
    sim_only(
        "netns_certificates_issue_and_archive_keep_the_ca_key_on_its_host",
        netns_certificates::issue_and_archive_keep_the_ca_key_on_its_host,
        "a real node leaves logs and sockets of its own behind, and another case issues certificates for one",
    ),
    both(
        "pasted_suggestions_work_while_an_operation_is_stopped",
        pasted::suggestions_work_while_an_operation_is_stopped,
    ),
    both(
        "pasted_suggestions_work_after_a_failed_undo_or_repeated_apply",
        pasted::suggestions_work_after_a_failed_undo_or_repeated_apply,
    ),
    both("pasted_suggestions_work_with_deploy_sh", pasted::suggestions_work_with_deploy_sh),
    both("recommissioning_the_node_ends_its_scale_in", middle::recommissioning_the_node_ends_its_scale_in),
    both(
        "removed_host_rejoins_only_after_its_old_data_is_moved",
        change::removed_host_rejoins_only_after_its_old_data_is_moved,
    ),
    sim_only(
        "adds_and_removes_a_node_in_a_docker_container",
        container::adds_and_removes_a_node_in_a_docker_container,
        OWN_PROGRAM,
    ),
    sim_only(
        "adds_and_removes_a_node_in_a_podman_container",
        container::adds_and_removes_a_node_in_a_podman_container,
        OWN_PROGRAM,
    ),
    sim_only("guide_commands_work_with_deploy_sh", guide::commands_work_with_deploy_sh, SIMULATED_GUIDE),
    both("deploy_sh_passes_the_lifecycle_and_control_contracts", |_| {
        run(deploy::cases::passes_the_lifecycle_and_control_contracts());
    }),
    sim_only(
        "status_watch_and_history_report_every_operation_state",
        operations::status_watch_and_history_report_every_operation_state,
        "it is about processes of kwscale, and stops one operation four times",
    ),
    sim_only(
        "plan_with_apply_asks_and_applies",
        operations::plan_with_apply_asks_and_applies,
        "it is about the command line",
    ),
    both("scales_a_secure_cluster_out_and_in", change::scales_a_secure_cluster_out_and_in),
    both("scale_out_works_after_the_ca_is_rotated", certificates::scale_out_works_after_the_ca_is_rotated),
    both(
        "one_by_one_replaces_all_three_nodes_despite_a_kill",
        one_by_one::replaces_all_three_nodes_despite_a_kill,
    ),
    both("batch_of_one_removes_two_nodes_in_turn", change::batch_of_one_removes_two_nodes_in_turn),
    both(
        "netns_secure_scaling_with_sudo_never_prints_the_password",
        netns::secure_scaling_with_sudo_never_prints_the_password,
    ),
    both(
        "netns_scale_in_ends_once_its_machine_is_stated_to_be_gone",
        netns::scale_in_ends_once_its_machine_is_stated_to_be_gone,
    ),
    sim_only(
        "netns_deploy_scaling_resumes_after_kwscale_is_killed",
        netns_deploy::scaling_resumes_after_kwscale_is_killed,
        REAL_FILES,
    ),
    sim_only(
        "netns_lab_down_cleans_up_after_a_killed_lab_up",
        netns::lab_down_cleans_up_after_a_killed_lab_up,
        "it is about what the lab makes beside nodes",
    ),
    both("deploy_sh_known_pitfalls_of_the_script_are_handled", |_| {
        run(deploy::cases::known_pitfalls_of_the_script_are_handled())
    }),
    both("deploy_sh_failed_join_restores_the_hosts_files", |_| {
        run(deploy::cases::failed_join_restores_the_hosts_files())
    }),
    both("deploy_sh_join_succeeds_although_an_old_script_returns_early", |_| {
        run(deploy::cases::join_succeeds_although_an_old_script_returns_early())
    }),
    both("scale_in_is_refused_until_the_nodes_unit_is_configured", |_| {
        run(deploy::kwscale::scale_in_is_refused_until_the_nodes_unit_is_configured())
    }),
    both("scale_in_stops_a_oneshot_unit", |_| run(deploy::kwscale::scale_in_stops_a_oneshot_unit())),
    both("scale_in_is_refused_if_the_hosts_kwbase_cannot_stop_the_node", |_| {
        run(deploy::kwscale::scale_in_is_refused_if_the_hosts_kwbase_cannot_stop_the_node())
    }),
    both("kwbase_method_checks_a_unit_before_starting_or_stopping_it", |_| {
        run(deploy::cases::kwbase_method_checks_a_unit_before_starting_or_stopping_it())
    }),
    both("kwbase_and_sql_ports_pass_their_contracts", contract::kwbase_and_sql_ports_pass_their_contracts),
    both("rpc_ports_pass_their_contracts", contract::rpc_ports_pass_their_contracts),
    both(
        "control_ports_pass_the_single_replica_contract",
        contract::control_ports_pass_the_single_replica_contract,
    ),
    both(
        "gone_removal_resumes_after_a_kill_on_a_secure_cluster",
        gone::removal_resumes_after_a_kill_on_a_secure_cluster,
    ),
    sim_only(
        "rpc_ok_to_stop_waits_for_a_restarted_node",
        rpc::ok_to_stop_waits_for_a_restarted_node,
        "a real node lags only beside a writer",
    ),
    both("rpc_scale_in_works_without_kwbase", rpc::scale_in_works_without_kwbase),
    both(
        "rpc_scale_in_detects_a_recommission_and_survives_a_dead_gateway",
        rpc::scale_in_detects_a_recommission_and_survives_a_dead_gateway,
    ),
    both(
        "rpc_rejected_certificates_are_reported_with_the_reason",
        rpc::rejected_certificates_are_reported_with_the_reason,
    ),
    sim_only(
        "scale_in_is_refused_if_time_series_disks_are_full",
        disks::scale_in_is_refused_if_time_series_disks_are_full,
        "it swaps the disks of running nodes",
    ),
    both(
        "check_reports_store_flags_that_differ_from_the_configuration",
        disks::check_reports_store_flags_that_differ_from_the_configuration,
    ),
    both("refuses_to_wipe_a_store_that_a_node_uses", wipe::refuses_to_wipe_a_store_that_a_node_uses),
    both(
        "stops_a_node_started_with_a_relative_store_path",
        wipe::stops_a_node_started_with_a_relative_store_path,
    ),
    both("service_needs_no_files", in_memory::service_needs_no_files),
    both("scales_out_and_in_over_ssh", ssh::scales_out_and_in_over_ssh),
    both("scale_in_removes_a_node_with_two_stores", change::scale_in_removes_a_node_with_two_stores),
    both(
        "single_replica_cluster_scales_out_but_refuses_scale_in",
        change::single_replica_cluster_scales_out_but_refuses_scale_in,
    ),
    both(
        "scale_in_honours_leave_drained_and_redistribution",
        change::scale_in_honours_leave_drained_and_redistribution,
    ),
    sim_only(
        "no_secret_reaches_an_output_a_file_or_a_process",
        leaks::no_secret_reaches_an_output_a_file_or_a_process,
        OPERATORS_SIDE,
    ),
    sim_only(
        "ctrl_z_is_ignored_and_a_frozen_process_is_named",
        wakefulness::ctrl_z_is_ignored_and_a_frozen_process_is_named,
        OPERATORS_SIDE,
    ),
    sim_only(
        "stalled_output_holds_up_neither_the_operation_nor_its_signals",
        wakefulness::stalled_output_holds_up_neither_the_operation_nor_its_signals,
        OPERATORS_SIDE,
    ),
    sim_only(
        "hook_ends_with_a_killed_operation",
        wakefulness::hook_ends_with_a_killed_operation,
        OPERATORS_SIDE,
    ),
    sim_only(
        "journal_without_room_for_its_first_record_is_a_refusal",
        wakefulness::journal_without_room_for_its_first_record_is_a_refusal,
        OPERATORS_SIDE,
    ),
    sim_only(
        "detach_warns_of_a_forwarded_agent",
        wakefulness::detach_warns_of_a_forwarded_agent,
        OPERATORS_SIDE,
    ),
    sim_only(
        "seed_that_leads_to_another_cluster_is_refused",
        neighbours::seed_that_leads_to_another_cluster_than_the_journals_is_refused,
        OPERATORS_SIDE,
    ),
    both("scale_in_resumes_after_ctrl_c", middle::scale_in_resumes_after_ctrl_c),
    sim_only(
        "second_ctrl_c_exits_with_a_warning_and_the_resume_command",
        middle::second_ctrl_c_exits_with_a_warning_and_the_resume_command,
        "it puts a slow program in the place of the simulator's",
    ),
    both("scale_in_resumes_after_sigkill", middle::scale_in_resumes_after_sigkill),
    sim_only(
        "undo_waits_for_a_decommission_command_that_still_runs",
        middle::undo_waits_for_a_decommission_command_that_still_runs,
        "it puts a slow program in the place of the simulator's",
    ),
    both(
        "scale_in_finishes_if_the_leaving_node_is_killed",
        middle::scale_in_finishes_if_the_leaving_node_is_killed,
    ),
    both("refuses_too_few_members_and_unknown_names", refuse::refuses_too_few_members_and_unknown_names),
    sim_only(
        "seed_of_another_cluster_is_skipped",
        addresses::seed_of_another_cluster_is_skipped,
        "it needs two labs",
    ),
    both("finds_a_member_although_the_seeds_are_gone", addresses::finds_a_member_although_the_seeds_are_gone),
    both(
        "addresses_match_in_any_letter_case_but_aliases_are_refused",
        addresses::addresses_match_in_any_letter_case_but_aliases_are_refused,
    ),
    both(
        "plan_and_apply_are_refused_after_a_node_dies",
        refuse::plan_and_apply_are_refused_after_a_node_dies,
    ),
    both(
        "refuses_to_remove_a_node_that_a_zone_constraint_requires",
        refuse::refuses_to_remove_a_node_that_a_zone_constraint_requires,
    ),
    both("refuses_to_add_an_unsuitable_host", refuse::refuses_to_add_an_unsuitable_host),
    both(
        "reports_missing_privileges_and_unreachable_seeds",
        refuse::reports_missing_privileges_and_unreachable_seeds,
    ),
    both("reports_a_wrong_ca_and_bad_client_keys", refuse::reports_a_wrong_ca_and_bad_client_keys),
    sim_only(
        "refuses_scale_in_while_a_job_runs",
        refuse::refuses_scale_in_while_a_job_runs,
        "a job that runs long enough to be seen needs more data than a suite can load",
    ),
    sim_only(
        "two_clusters_can_share_a_journal_directory",
        refuse::two_clusters_can_share_a_journal_directory,
        "it is about files of kwscale, and two labs at once take the time of two",
    ),
    sim_only(
        "undo_restores_the_settings_of_a_killed_operation",
        refuse::undo_restores_the_settings_of_a_killed_operation,
        "it is about journals, and costs four drains",
    ),
    sim_only(
        "exec_runs_scripts_and_copies_files_on_every_host",
        exec::exec_runs_scripts_and_copies_files_on_every_host,
        NO_CLUSTER,
    ),
    sim_only(
        "exec_reports_each_failure_with_its_exit_code",
        exec::exec_reports_each_failure_with_its_exit_code,
        NO_CLUSTER,
    ),
    sim_only(
        "exec_does_not_execute_injected_shell_syntax",
        exec::exec_does_not_execute_injected_shell_syntax,
        NO_CLUSTER,
    ),
    sim_only(
        "exec_reaches_all_hosts_although_sshd_drops_connections",
        exec::exec_reaches_all_hosts_although_sshd_drops_connections,
        NO_CLUSTER,
    ),
    sim_only(
        "interrupted_exec_ends_its_commands_before_it_exits",
        exec::interrupted_exec_ends_its_commands_before_it_exits,
        NO_CLUSTER,
    ),
    sim_only("exec_uses_the_hosts_in_cluster_toml", exec::exec_uses_the_hosts_in_cluster_toml, NO_CLUSTER),
    both("init_writes_a_working_configuration", init::writes_a_working_configuration),
    both("init_mistakes_in_cluster_toml_get_working_cures", init::mistakes_in_cluster_toml_get_working_cures),
    sim_only(
        "cures_lead_to_a_scale_out",
        cures::lead_to_a_scale_out,
        "a real node's host has an env already",
    ),
    sim_only(
        "cures_of_a_single_replica_cluster",
        cures::single_replica_cluster_is_never_told_to_shrink,
        "a real n2 may hold system ranges",
    ),
    both("cures_of_a_mark_that_cannot_finish", cures::one_of_three_members_was_marked_by_hand),
    both("init_needs_certs_for_a_secure_cluster", init::needs_certs_for_a_secure_cluster),
    sim_only(
        "lab_cluster_starts_and_answers_kwbase_commands",
        lab::cluster_starts_and_answers_kwbase_commands,
        OF_THE_SIMULATOR,
    ),
    sim_only(
        "lab_node_joins_and_is_decommissioned_with_kwbase",
        lab::node_joins_and_is_decommissioned_with_kwbase,
        OF_THE_SIMULATOR,
    ),
    sim_only(
        "lab_killed_node_is_not_live_until_restarted",
        lab::killed_node_is_not_live_until_restarted,
        OF_THE_SIMULATOR,
    ),
    sim_only(
        "lab_secure_cluster_rejects_wrong_certificates",
        lab::secure_cluster_rejects_wrong_certificates,
        OF_THE_SIMULATOR,
    ),
    sim_only(
        "lab_single_replica_cluster_refuses_decommission",
        lab::single_replica_cluster_refuses_decommission,
        OF_THE_SIMULATOR,
    ),
    sim_only(
        "lab_start_fails_or_waits_as_a_real_kwbase_does",
        lab::start_fails_or_waits_as_a_real_kwbase_does,
        OF_THE_SIMULATOR,
    ),
    sim_only("lab_down_works_without_a_quorum", lab::down_works_without_a_quorum, OF_THE_SIMULATOR),
    sim_only(
        "lab_processes_exit_when_the_directory_is_deleted",
        lab::processes_exit_when_the_directory_is_deleted,
        OF_THE_SIMULATOR,
    ),
    sim_only(
        "lab_starts_nodes_after_its_executable_is_replaced",
        lab::starts_nodes_after_its_executable_is_replaced,
        OF_THE_SIMULATOR,
    ),
    both("lab_a_node_joins_dies_and_comes_back", lab::a_node_joins_dies_and_comes_back),
    both(
        "lab_starts_a_secure_cluster_with_two_stores_per_node",
        lab::starts_a_secure_cluster_with_two_stores_per_node,
    ),
    both("usage_errors_exit_with_2_and_name_the_cause", usage::usage_errors_exit_with_2_and_name_the_cause),
    sim_only(
        "compat_old_store_is_shown_and_resumed",
        compat::store::old_store_is_shown_and_resumed,
        NO_CLUSTER,
    ),
];

/// Spreads [`SYSTEMD`] over [`SLOW`]. The former keep the processor busy, while the latter often wait.
fn slow_cases() -> Vec<Entry> {
    let spacing = SLOW.len() / SYSTEMD.len();
    let mut cases = SLOW.to_vec();
    for (index, entry) in SYSTEMD.iter().enumerate() {
        cases.insert(index * spacing, *entry);
    }
    cases
}

fn main() -> ExitCode {
    // Simulated nodes may be this executable, started again.
    kwdb_scale_sim::process::hook();
    if let [_, flag, dir] = &env::args().collect::<Vec<_>>()[..]
        && flag == "--write-samples"
    {
        run(compat::write::samples(dir.into()));
        return ExitCode::SUCCESS;
    }
    if env::args().nth(1).is_some_and(|flag| flag == "--service") {
        run(in_memory::service());
        return ExitCode::SUCCESS;
    }
    if let [_, flag, file, task] = &env::args().collect::<Vec<_>>()[..]
        && flag == "--operator"
    {
        run(faults::operator::main(file, task));
        return ExitCode::SUCCESS;
    }
    if let [_, flag, gateway, absent] = &env::args().collect::<Vec<_>>()[..]
        && flag == "--count-voters"
    {
        run(faults::judge::print_voters(&gateway.as_str().into(), absent));
        return ExitCode::SUCCESS;
    }
    if let [_, flag, file] = &env::args().collect::<Vec<_>>()[..]
        && flag == "--controller"
    {
        run(controller::instance(file));
        return ExitCode::SUCCESS;
    }

    let real = env::var_os("KWDB_SCALE_KWBASE").map(PathBuf::from);
    let control = env::var("KWDB_SCALE_CONTROL").ok().filter(|control| !control.is_empty());
    let mut arguments = Arguments::from_args();
    // Simulated nodes mostly sleep, so more cases can run at once. Several real labs overload two cores.
    arguments.test_threads.get_or_insert(if real.is_some() { 1 } else { 6 });

    let real_cases = if real.is_some() { REAL_ONLY } else { &[] };
    let mut trials = Vec::new();
    for (entries, is_slow) in [(real_cases, true), (&slow_cases(), true), (QUICK, false)] {
        for &entry in entries {
            if let (Some(why), Some(_)) = (entry.not_real, &real) {
                eprintln!("left out {}: {why}", entry.name);
                continue;
            }
            let real = real.clone();
            let control = control.clone();
            let show = arguments.show_output;
            let trial = Trial::test(entry.name, move || {
                (entry.run)(&Case::new(entry.name, real, control, show));
                Ok(())
            });
            trials.push(trial.with_ignored_flag(is_slow));
        }
    }
    libtest_mimic::run(&arguments, trials).exit_code()
}
