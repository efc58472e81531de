//! The order of all checks. `docs/reference/checks.md` is generated from it, and a test keeps the two equal.

use super::{
    Check, Input, Subject, When, addresses, authority, capacity, certificates, cluster, configuration,
    copies, flags, free_space, gone, holders, hosts, install, jobs, localities, machine, means, members,
    memory, mounts, names, network, notes, owner, ports, processes, ranges, rate, releases, replica_rows,
    request, rounds, script, series, series_disks, service, settings, start_line, stop_line, stores, streams,
    take_over, unpacked, upgrades, zones,
};
use crate::assess::{AT_ONCE_CHECK, Risk};
use crate::comparison;
use crate::observation::Mismatch;
use crate::request::{SHORT_REPLICAS_RISK, STREAMS_RISK};

/// The checks that find a possible receiver of time-series ranges without room.
pub(crate) const SERIES_DISK_CHECKS: [&str; 2] =
    [series_disks::TS_DISK_FULL.name, series_disks::TS_DISK_SLOWS.name];

/// The risks that a caller can accept. No other refusal can be overridden.
static RISKS: &[Risk] = &[
    Risk {
        name: SHORT_REPLICAS_RISK,
        harm: "the change can delete the last copy of some rows",
        lowers: &[comparison::CHECK, comparison::UNSETTLED_CHECK, comparison::FAILURE_CHECK],
    },
    // This allows another count of the member. A new crash still refuses the change.
    Risk {
        name: comparison::CRASH_CHECK,
        harm: "a member that a count has crashed is counted again, and may crash again",
        lowers: &[],
    },
    Risk { name: STREAMS_RISK, harm: "the targets of streams and pipes miss rows", lowers: &[STREAMS_RISK] },
    jobs::UNKNOWN_JOBS,
    Risk {
        name: AT_ONCE_CHECK,
        harm: "a time-series range can lose all replicas that have been counted",
        lowers: &[AT_ONCE_CHECK],
    },
    Risk {
        name: replica_rows::UNCOUNTED_COPIES.name,
        harm: "a copy that arrives short after the end goes unnoticed",
        lowers: &[replica_rows::UNCOUNTED_COPIES.name],
    },
    Risk { name: "random-replicas", harm: "queries may read empty replicas", lowers: &["random-replicas"] },
    Risk {
        name: "ts-duplicates",
        harm: "rows that are written meanwhile may be doubled",
        lowers: &["ts-duplicates"],
    },
    Risk {
        name: "locality-majority",
        harm: "the loss of one zone stops those ranges",
        lowers: &["locality-majority"],
    },
    Risk {
        name: "locality-machine",
        harm: "the loss of one machine can stop ranges, and lose their rows",
        lowers: &["locality-machine"],
    },
    Risk {
        name: Mismatch::FOREIGN_LOG_CHECK,
        harm: "the data of another cluster may be deleted",
        lowers: &[Mismatch::FOREIGN_LOG_CHECK],
    },
    releases::UNKNOWN_RELEASE,
    copies::FALSE_NULLS,
    copies::UNCOUNTABLE_ROWS,
];

/// Every check, in the order in which findings are listed.
static CATALOGUE: &[Check] = &[
    // The request.
    take_over::TAKE_OVER,
    take_over::TAKE_OVER_SETTINGS,
    request::TARGETS_KNOWN,
    request::HOSTS_KNOWN,
    request::ALREADY_SO,
    request::PLAN_FACTS,
    request::HOOKS,
    request::CUSTOM_CHECK,
    // The cluster.
    cluster::CLUSTER_READABLE,
    cluster::ADMIN_ROLE,
    cluster::GATEWAYS_AGREE,
    cluster::MEMBERS_ROUTED,
    cluster::TWO_GATEWAYS,
    cluster::CLOCK_SKEW,
    // The members.
    members::MEMBERS_KNOWN,
    members::MEMBERS_DESCRIBED,
    members::MEMBERS_ALIVE,
    members::TARGET_ALIVE,
    gone::GONE_DOWN,
    gone::GONE_UNHEARD,
    gone::GONE_KNOWN,
    gone::GONE_LAST_COPY,
    gone::GONE_NEEDED,
    members::NONE_DRAINING,
    upgrades::NONE_UPGRADING,
    upgrades::GONE_UPGRADING,
    members::NONE_LEAVING,
    members::DRAINED_STILL_RUNNING,
    // Modes and releases.
    members::START_MODE,
    members::SINGLE_REPLICA_SCALE_IN,
    releases::VERSION_SUPPORTED,
    releases::VERSION_UNIFORM,
    releases::VERSION_KNOWN,
    // The number of remaining members.
    members::MEMBERS_REMAIN,
    zones::ZONE_NEED,
    cluster::CONNECTIONS_FIT,
    zones::BATCH_TOO_LARGE,
    zones::FACTOR_SHRINKS,
    zones::FACTOR_GROWS,
    rounds::ROUNDS,
    localities::LOCALITIES,
    localities::LOCALITY_MAJORITY,
    localities::LOCALITY_KEPT,
    localities::LOCALITY_RESTORED,
    localities::LOCALITY_MACHINE,
    localities::LOCALITY_MOVES,
    // Ranges.
    ranges::RANGES_AVAILABLE,
    ranges::RANGES_REPLICATED,
    ranges::RANGES_MAPPED,
    ranges::RANGES_UNCLEAR,
    ranges::MOVES_UNDER_WAY,
    ranges::PAGE_QUERY,
    ranges::STATUS_FRESH,
    ranges::PURGATORY,
    // Zones and jobs.
    zones::CONSTRAINTS_BLOCK,
    zones::CONSTRAINTS_NAME,
    zones::LEASE_PREFERENCES,
    jobs::JOBS,
    jobs::JOBS_UNKNOWN,
    replica_rows::REPLICA_ROWS,
    replica_rows::REPLICA_ROWS_UNSETTLED,
    replica_rows::COUNT_CRASHED,
    replica_rows::COUNT_FAILED,
    copies::ROWS_UNCOUNTABLE,
    copies::TS_NULLS,
    copies::TS_SPARSE,
    rounds::NODES_AT_ONCE,
    replica_rows::FOLLOWER_READS_CHECK,
    replica_rows::RANDOM_REPLICAS,
    replica_rows::ROWS_COMPARED,
    replica_rows::ROWS_ALL_COMPARED,
    replica_rows::UNCOUNTED_COPIES,
    streams::STREAMS,
    streams::STREAMS_IGNORED,
    // New hosts.
    hosts::HOST_FACTS,
    hosts::HOST_IDENTITY,
    hosts::SITE_UNPROVEN,
    hosts::HOSTS_OF_MEMBERS,
    install::INSTALL,
    install::INSTALL_DIFFERS,
    install::INSTALL_USABLE,
    stores::HOST_STORE_EMPTY,
    stores::OLD_DATA,
    stores::OLD_DATA_CLUSTER,
    hosts::HOST_VERSION,
    flags::HOST_FLAGS,
    flags::HOST_FLAGS_UNREPORTED,
    flags::HOST_RAFT_STORE,
    memory::HOST_MEMORY,
    ports::HOST_PORTS_FREE,
    hosts::HOST_SECURE,
    hosts::HOST_CREDENTIALS,
    authority::CERTIFICATES_AUTHORITY,
    authority::CERTIFICATES_KEY_TRAVELS,
    hosts::HOST_ADVERTISED,
    hosts::HOST_ADDRESS,
    ports::HOST_LISTEN_ADDRESS,
    machine::HOST_MODE,
    machine::HOST_NOT_RUNNING,
    machine::HOST_DISK_FULL,
    mounts::HOST_DISK_MOUNTED,
    certificates::HOST_CERTIFICATES,
    certificates::HOST_CERTIFICATES_REPLACED,
    stores::MEMBERS_STARTABLE,
    certificates::CERTIFICATES_OF_MEMBERS,
    machine::HOST_OPEN_FILES,
    machine::HOST_CLOCK_FAR,
    network::HOST_REACH,
    names::HOST_NAMES,
    names::HOST_LOOPBACK,
    network::HOST_REACH_UNTESTED,
    network::HOST_REACH_BRPC,
    machine::HOST_WRITABLE,
    service::HOST_OWNER,
    service::HOST_LOGOUT,
    service::HOST_SUDO,
    service::HOST_ROOT,
    service::HOST_STORE_OWNER,
    service::HOST_UNIT_BROKEN,
    machine::HOST_INSTALLED,
    service::HOST_UNIT_DISABLED,
    machine::HOST_DISK_SMALL,
    machine::HOST_LIMITS,
    machine::HOST_CLOCK,
    machine::HOST_CLOCK_UNCLEAR,
    certificates::HOST_CERTIFICATES_END,
    start_line::JOIN_LISTS,
    stores::EXPORTS,
    holders::CA_KEY_LAST,
    rounds::HOST_NEEDED_LATER,
    holders::CA_HOST_LEAVES,
    holders::CA_KEY_UNSEEN,
    certificates::CA_KEY_OPEN,
    machine::HOST_LEFTOVERS,
    machine::HOST_UNTOLD,
    hosts::ADDRESS_REUSED,
    means::MARKING_HOST,
    script::SCRIPT_JOIN,
    script::SCRIPT_MARK,
    means::STOPPING_HOST,
    means::STOP_WORKS,
    owner::PROCESS_OWNER,
    stop_line::UNIT_STOPS_OTHER,
    start_line::HOST_JOIN,
    start_line::HOST_START_UNKNOWN,
    processes::PROCESS_SERVICE,
    processes::PROCESS_DEPENDENTS,
    processes::PROCESS_UNSEEN,
    owner::PROCESS_OWNER_UNREPORTED,
    means::MEANS,
    // Disks.
    capacity::DISK_FULL,
    capacity::DISK_PROJECTED,
    free_space::DISK_FREE,
    capacity::DISK_OF_NEW_HOST,
    capacity::DISK_UNKNOWN,
    series_disks::TS_DISK_SLOWS,
    series_disks::TS_DISK_FULL,
    series_disks::TS_DISK_UNKNOWN,
    unpacked::TS_COPIES,
    // Time-series settings.
    settings::SETTINGS_KNOWN,
    settings::SETTINGS_WRITABLE,
    settings::DEAD_TIME_FIXED,
    settings::DEAD_TIME_LOW,
    rate::RATE_LOWERED,
    rate::RATE_RESTORED,
    rate::RATE_NOT_DEFAULT,
    settings::BALANCING_OFF_CHECK,
    settings::TS_REBALANCE_OFF,
    series::TS_DUPLICATES,
    series::TS_SPACE,
    series::TS_RELEASE,
    series::TS_DROPPED,
    settings::TS_PACE,
    settings::TS_DEAD_REBALANCE_OFF,
    notes::REPLICA_MOVES,
    // The configuration.
    ports::HOST_OTHER_PORT,
    ports::HOST_LISTEN_PORT,
    ports::MEMBERS_REACHED,
    addresses::HOST_ALIAS,
    configuration::HOST_TS_STORE,
    configuration::HOST_EXTRA_FLAGS,
    configuration::HOST_UNDESCRIBED,
    configuration::TS_STORE_UNDESCRIBED,
    members::MEMBERS_ADDRESSES,
    addresses::SEEDS,
    addresses::SEEDS_LEFT_BEHIND,
    addresses::SEEDS_LEAVE,
    cluster::OTHER_CLUSTER,
    configuration::CONFIGURATION,
    configuration::SEED_UNHEARD,
    configuration::ID_MISSING,
    configuration::JOURNALS_SHARED,
    configuration::HOOK_PROGRAMS,
    certificates::CLIENT_CERTIFICATE_END,
    configuration::LOCALITY_TIERS,
    // The notes in KWDB's manual.
    notes::NOTE_QUERIES,
    notes::NOTE_TS_DDL,
    notes::NOTE_DISK,
    notes::NOTE_OFF_PEAK,
    notes::NOTE_ALTER,
    notes::NOTE_REDISTRIBUTION,
    notes::NOTE_SINGLE_REPLICA,
    notes::NOTE_CLIENTS,
    notes::DRAINED_SCHEDULES,
    notes::NOTE_REBALANCE,
    notes::NOTE_REJOIN,
];

/// Returns `true` if a check is about the cluster's health. Others refuse until the request, a host or the
/// configuration changes.
pub(in crate::assess) fn is_health(name: &str) -> bool {
    CATALOGUE.iter().any(|check| check.name == name && check.is_about(Subject::Health))
}

impl Input {
    /// Returns `true` if a check that runs at this moment needs this input.
    pub(crate) fn is_needed(self, when: When) -> bool {
        CATALOGUE.iter().any(|check| check.runs(when) && check.inputs.contains(&self))
    }
}

/// Returns every check.
pub fn catalogue() -> &'static [Check] {
    CATALOGUE
}

/// Returns every risk that a caller can accept.
pub fn risks() -> &'static [Risk] {
    RISKS
}

#[cfg(test)]
mod tests {
    use super::super::InRepair::{Refuses, Same, Warns};
    use super::super::Severities;
    use super::*;
    use crate::assess::Severity;

    fn can_refuse(check: &Check) -> bool {
        let Severities { scale_out, scale_in, replace, nothing } = check.severities;
        [scale_out, scale_in, replace, nothing].contains(&Some(Severity::Refuse))
    }

    #[test]
    fn every_risk_names_only_checks_that_can_refuse() {
        for name in RISKS.iter().flat_map(|risk| risk.lowers.iter().chain([&risk.name])) {
            assert!(CATALOGUE.iter().any(|check| check.name == *name && can_refuse(check)), "{name}");
        }
    }

    #[test]
    fn every_check_that_can_refuse_a_plan_runs_again_at_the_start() {
        for check in CATALOGUE.iter().filter(|check| check.runs(When::Plan)) {
            if can_refuse(check) {
                assert!(check.runs(When::Start), "{} does not run at the start", check.name);
            }
        }
    }

    /// A repair, the replacement of a lost machine, is urgent, so no check may block it by accident. A check
    /// that can refuse must not simply act the `Same` in a repair as in any other change.
    #[test]
    fn every_check_that_can_refuse_states_whether_it_refuses_a_repair() {
        for check in CATALOGUE.iter().filter(|check| can_refuse(check)) {
            assert!(!matches!(check.repair, Same), "{} must state whether it refuses a repair", check.name);
        }
    }

    /// `Refuses` keeps a check's refusals in a repair, and `Warns` turns them into warnings.
    #[test]
    fn only_a_check_that_can_refuse_has_a_rule_for_its_refusals_in_a_repair() {
        for check in CATALOGUE.iter().filter(|check| matches!(check.repair, Refuses(_) | Warns)) {
            assert!(can_refuse(check), "{} must be able to refuse", check.name);
        }
    }

    /// An operation repeats some checks just before it marks nodes as decommissioning (`When::Mark`), for
    /// example after a resume. An input is gathered then only if one of those checks needs it.
    #[test]
    fn repeated_checks_neither_rehearse_the_stop_nor_run_custom_checks() {
        assert!(!Input::StopTrial.is_needed(When::Mark), "no check may need a dry run of stopping the nodes");
        assert!(!Input::Caller.is_needed(When::Mark), "no check may need the findings of custom checks");
    }
}
