//! The catalogue of checks. Each row gives a check's name, its severity for each kind of change, the
//! condition, and the source of the rule. `docs/checks.md` has the same table, and a test keeps the two
//! equal.

mod addresses;
mod authority;
mod capacity;
mod certificates;
mod cluster;
mod configuration;
mod flags;
mod free_space;
mod gone;
mod holders;
mod hosts;
mod install;
mod localities;
mod machine;
mod means;
mod members;
mod memory;
mod mounts;
mod names;
mod network;
mod notes;
mod owner;
mod processes;
mod ranges;
mod rate;
mod script;
mod series;
mod series_disks;
mod service;
mod settings;
mod stores;
mod streams;
mod subjects;
mod take_over;
mod zones;

pub(crate) use capacity::REBALANCE_LIMIT;
pub(crate) use flags::{FlagConflict, flag_conflicts};
pub(crate) use install::models;
pub(crate) use rate::time_budget;
pub(crate) use service::enables_unit;
pub(crate) use settings::{balances_series, switches_rebalance_off, switches_repair_on};
pub(crate) use stores::{OldDataOf, is_foreign};
pub(crate) use streams::{SWITCH_STREAMS_OFF, enabled_streams, ignores_streams};
pub(crate) use subjects::is_installed_by;

use super::resolve::{ALREADY, HOSTS, TARGETS};
use super::{Choice, Context, Finding, OperationKind, Remedy, Retry, Severity};
use crate::fact::Fact;
use crate::topology::HostName;

/// A check that produces refusals, warnings or information.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    /// Its stable name.
    pub name: &'static str,
    /// The condition that it checks.
    pub what: &'static str,
    /// The source of the rule.
    pub source: &'static str,
    severities: [Option<Severity>; 4],
    inputs: &'static [Input],
    when: &'static [When],
    subject: Option<Subject>,
    run: fn(&Context<'_>) -> Vec<Problem>,
}

/// An input that checks need. `execute/inputs.rs` gathers these.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Input {
    /// The SQL part of an observation.
    Cluster,
    /// The rest of an observation: hosts, the connections between them, and the CA.
    Hosts,
    /// The queries of [`Details`](crate::details::Details).
    Queries,
    /// The caller's configuration.
    Configuration,
    /// The caller's journals of other operations.
    Journals,
    /// The results of [`check_stop`](crate::ports::NodeLifecycle::check_stop).
    StopTrial,
    /// The findings of the caller's own checks.
    Caller,
}

/// A moment at which checks run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum When {
    /// A change is planned.
    Plan,
    /// An operation starts, or ends a pause before it marks nodes.
    Start,
    /// KWDB was installed on a host, and its node has not been started yet.
    Installed,
    /// A resumed operation is about to mark more nodes as decommissioning.
    Mark,
    /// The status of the cluster is read, without a request.
    Status,
}

/// A kind of check whose refusals may clear without a change to the request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Subject {
    /// The cluster's health, which a repair or a restart restores.
    Health,
    /// The number of remaining members, which may suffice once those that are down return.
    Members,
}

impl Check {
    /// Returns `true` if the caller runs this check and reports its findings.
    #[doc(hidden)]
    pub fn is_run_by_caller(&self) -> bool {
        self.inputs.contains(&Input::Caller)
    }

    /// Returns `true` if the check's row declares the input of this name. For our tests.
    #[cfg(feature = "mock")]
    #[doc(hidden)]
    pub fn declares(&self, input: &str) -> bool {
        self.inputs.iter().any(|declared| format!("{declared:?}") == input)
    }

    pub(super) fn runs(&self, when: When) -> bool {
        self.when.contains(&when)
    }

    pub(super) fn is_about(&self, subject: Subject) -> bool {
        self.subject == Some(subject)
    }

    /// Returns the severity of this check's findings for a kind of change, or `None` if the check does not
    /// apply.
    pub fn severity(&self, kind: OperationKind) -> Option<Severity> {
        let [out, scale_in, replace, nothing] = self.severities;
        match kind {
            OperationKind::Out => out,
            OperationKind::In => scale_in,
            OperationKind::Replace => replace,
            OperationKind::Nothing => nothing,
        }
    }

    /// Runs the check if it applies to the change.
    pub(crate) fn run(&self, context: &Context<'_>) -> Vec<(Finding, Vec<Remedy>)> {
        let Some(severity) = self.severity(context.change.kind) else { return Vec::new() };

        let mut findings = Vec::new();
        for Problem { message, evidence, cure, remedies, retry, at_most } in (self.run)(context) {
            let severity = severity.min(at_most);
            let retry = (severity == Severity::Refuse).then_some(retry);
            let finding = Finding { check: self.name.to_owned(), severity, message, evidence, cure, retry };
            findings.push((finding, remedies));
        }
        findings
    }
}

/// A result of a check, before the catalogue assigns its severity and makes it a [`Finding`].
struct Problem {
    message: String,
    evidence: Vec<String>,
    cure: Option<String>,
    remedies: Vec<Remedy>,
    retry: Retry,
    /// The limit of this problem's severity, which may be below that of its check.
    at_most: Severity,
}

impl Problem {
    fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            evidence: Vec::new(),
            cure: None,
            remedies: Vec::new(),
            retry: Retry::NeedsPerson,
            at_most: Severity::Refuse,
        }
    }

    /// Creates a problem for an unknown fact. It has the severity of a failed check, because unknown never
    /// counts as a pass.
    fn unknown(what: &str, why: &str) -> Self {
        Self::new(format!("{what} is unknown: {why}")).retry(Retry::WhenFactChanges(what.to_owned()))
    }

    fn evidence(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        self.evidence.extend(lines);
        self
    }

    fn cure(mut self, cure: impl Into<String>) -> Self {
        self.cure = Some(cure.into());
        self
    }

    fn remedies(mut self, remedies: impl IntoIterator<Item = Remedy>) -> Self {
        self.remedies.extend(remedies);
        self
    }

    fn choices(self, choices: impl IntoIterator<Item = Choice>) -> Self {
        self.remedies(choices.into_iter().map(Remedy::Choose))
    }

    /// Sets the remedy to fixing `host` and inspecting it again.
    fn inspect(self, host: &HostName) -> Self {
        self.retry(Retry::WhenFactChanges(format!("host {host}")))
            .remedies([Remedy::InspectHost(host.clone())])
    }

    fn retry(mut self, retry: Retry) -> Self {
        self.retry = retry;
        self
    }

    /// Makes this a warning if `is_mild`, although its check can refuse.
    fn warn_if(mut self, is_mild: bool) -> Self {
        self.at_most = if is_mild { Severity::Warn } else { Severity::Refuse };
        self
    }

    /// Makes this a note if `is_harmless`.
    fn note_if(mut self, is_harmless: bool) -> Self {
        if is_harmless {
            self.at_most = Severity::Info;
        }
        self
    }

    fn after_secs(self, secs: i64) -> Self {
        self.retry(Retry::After(jiff::SignedDuration::from_secs(secs)))
    }
}

const NO: Option<Severity> = None;
const INFO: Option<Severity> = Some(Severity::Info);
const WARN: Option<Severity> = Some(Severity::Warn);
const REFUSE: Option<Severity> = Some(Severity::Refuse);

macro_rules! table {
    (@subject) => { None };
    (@subject $subject:ident) => { Some(Subject::$subject) };
    ($(
        $name:expr, [$out:ident $in:ident $replace:ident $nothing:ident], [$($input:ident)+], [$($when:ident)+] $($subject:ident)?,
        $run:expr, $what:expr, $source:expr;
    )*) => {
        &[$(Check {
            name: $name,
            what: $what,
            source: $source,
            severities: [$out, $in, $replace, $nothing],
            inputs: &[$(Input::$input),+],
            when: &[$(When::$when),+],
            subject: table!(@subject $($subject)?),
            run: $run,
        }),*]
    };
}

/// Placeholder for checks whose findings come from [`resolve`](super::resolve), the planner or the caller.
fn elsewhere(_: &Context<'_>) -> Vec<Problem> {
    Vec::new()
}

const TS_DISK_FULL: &str = "ts-disk-full";
const TS_DISK_SLOWS: &str = "ts-disk-slows";
/// The checks that find a possible receiver of time-series ranges without room.
pub(crate) const SERIES_DISK_CHECKS: [&str; 2] = [TS_DISK_FULL, TS_DISK_SLOWS];

const PAGE: &str = "KWDB page \"Cluster Scaling\"";

/// Every check, in the order in which findings are listed.
///
/// A row has the name; the severities for a scale-out, a scale-in, a replacement and a request that is fulfilled already; the [`Input`]s;
/// [`When`] it runs, and its [`Subject`] if it has one; the function; what must hold; and the source of the rule.
static CATALOGUE: &[Check] = table! {
    // The request.
    "take-over", [NO REFUSE NO NO], [Cluster], [Plan Start], take_over::check_possible,
        "with `--take-over`: the nodes are marked and up, and so is every member", "while a member is down, KWDB drops live replicas (allocator.go)";
    "take-over-settings", [NO WARN NO NO], [Cluster], [Plan Start], take_over::warn_changed_settings,
        "with `--take-over`: the settings have their defaults", "the journal that would restore them may be lost";
    TARGETS, [REFUSE REFUSE REFUSE REFUSE], [Cluster], [Plan Start], elsewhere,
        "the leaving nodes exist, each named once", PAGE;
    HOSTS, [REFUSE REFUSE REFUSE REFUSE], [Cluster], [Plan Start], elsewhere,
        "the new hosts are configured, each named once, and their addresses are free", "two liveness rows may share one address (observed)";
    ALREADY, [INFO INFO INFO INFO], [Cluster], [Plan Start], elsewhere,
        "parts of the request that are done already", "requests are idempotent";
    "plan-facts", [REFUSE REFUSE REFUSE REFUSE], [Cluster Hosts], [Plan Start] Health, elsewhere,
        "every fact that the steps of the plan need is known", "unknown is never a pass";
    "hooks", [REFUSE REFUSE REFUSE NO], [Caller], [Start], elsewhere,
        "the same [hooks](cluster-toml.md#hooks) are configured as when the plan was made", "a plan lists its hooks as steps";
    "custom-check", [REFUSE REFUSE REFUSE REFUSE], [Caller], [Plan Start], elsewhere,
        "each check of your own program finishes within `observe_deadline`", "unknown is never a pass";
    // The cluster.
    "cluster-readable", [REFUSE REFUSE REFUSE WARN], [Cluster], [Plan Start] Health, cluster::check_readable,
        "the cluster answers, is initialised, and reports its id", PAGE;
    "admin-role", [REFUSE REFUSE REFUSE WARN], [Cluster], [Plan Start], cluster::check_admin_role,
        "the user has the admin role", "kwdb_internal tables need it (sql/authorization.go)";
    "gateways-agree", [REFUSE REFUSE REFUSE WARN], [Cluster], [Plan Start] Health, cluster::check_gateways_agree,
        "all gateways belong to one cluster and see the same members", "liveness is read from each gateway's own gossip";
    "two-gateways", [WARN REFUSE REFUSE NO], [Cluster], [Plan Start] Health, cluster::check_two_gateways,
        "two remaining members have answered", "one gateway's gossip may lag or miss nodes (kwdb_internal.go)";
    "clock-skew", [WARN WARN WARN NO], [Cluster], [Plan Start], cluster::check_clock_skew,
        "the clocks of the gateways agree", "nodes end themselves at 80 % of --max-offset (500 ms)";
    // The members.
    "members-known", [REFUSE REFUSE REFUSE WARN], [Cluster], [Plan Start] Health, members::check_classes_known,
        "the membership of every node is known", "unknown is never a pass";
    "members-described", [REFUSE REFUSE REFUSE NO], [Cluster], [Plan Start] Health, members::check_details_known,
        "address, locality, start mode and release of every live node are known", "gossip may lack a descriptor (kwdb_internal.go)";
    "members-alive", [WARN REFUSE REFUSE REFUSE], [Cluster], [Plan Start] Health, members::check_alive,
        "every member is alive (`is_available` and `is_live`); with nothing to do, only `reach` is refused", PAGE;
    "target-alive", [NO REFUSE REFUSE NO], [Cluster], [Plan Start] Health, members::check_target_alive,
        "no leaving node is down, unless `--gone` says that its machine is lost", "a dead node that comes back has copies that nothing else brings back";
    "gone-down", [NO REFUSE REFUSE NO], [Cluster Hosts], [Plan Start] Health, gone::check_really_down,
        "nodes of lost machines are down for every member, and no host shows their process", "liveness records expire 9 to 15 s after a death; a node that is cut off comes back";
    "gone-unheard", [NO WARN WARN NO], [Cluster], [Plan Start], gone::find_silent_members,
        "before dead nodes are removed, every remaining member has reported its view of liveness", "the allocator counts members by each store's own cache (node_liveness.go)";
    "gone-known", [NO INFO INFO NO], [Cluster], [Plan Start], gone::find_unaware_members,
        "every remaining member knows that the stores of dead nodes are dead; one that started later learns it after `server.time_until_store_dead`, which the plan then lowers", "getStoreDetailLocked (store_pool.go)";
    "gone-last-copy", [NO WARN WARN NO], [Cluster], [Plan Start], gone::warn_last_copy,
        "no dead node may hold the only copy of time-series rows", "ts.raft_log.sync_period (replica_raft.go, V3.2.1)";
    "none-draining", [WARN REFUSE REFUSE NO], [Cluster], [Plan Start] Health, members::check_none_draining,
        "no node is draining", "replicas on draining nodes are not counted for quorum (store_pool.go)";
    "none-upgrading", [REFUSE REFUSE REFUSE NO], [Cluster], [Plan Start] Health, members::check_none_upgrading,
        "no node is being upgraded", "the server refuses to decommission then (server.go)";
    "none-leaving", [REFUSE REFUSE REFUSE WARN], [Cluster], [Plan Start] Health, members::check_none_leaving,
        "no other decommission is in progress", "separate decommissions at once may not converge (cockroach#35156)";
    "drained-still-running", [WARN WARN WARN WARN], [Cluster], [Plan Start], members::find_drained_but_running,
        "no emptied or removed node still runs", "a removed node restarted on its old store is live again (observed)";
    // Modes and releases.
    "start-mode", [REFUSE REFUSE REFUSE NO], [Cluster], [Plan Start], members::check_start_mode,
        "all nodes run in one start mode, and it can scale", "kwbase start, start-single-replica; start-single-node never grows";
    "single-replica-scale-in", [NO REFUSE REFUSE NO], [Cluster], [Plan Start], members::refuse_single_replica,
        "a single-replica cluster is not scaled in", PAGE;
    "version-supported", [REFUSE REFUSE REFUSE NO], [Cluster], [Plan Start], members::check_version_supported,
        "every node runs V2.2.1 or newer", "older open-source builds cannot join or decommission (cli/node.go)";
    "version-uniform", [REFUSE REFUSE REFUSE NO], [Cluster], [Plan Start], members::check_version_uniform,
        "every node runs the same release", "membership does not change during an upgrade";
    "version-known", [WARN WARN WARN NO], [Cluster], [Plan Start], members::check_version_known,
        "the release is known; a newer patch release is only a note", "release table";
    // The number of remaining members.
    "members-remain", [NO REFUSE REFUSE NO], [Cluster], [Plan Start Mark] Members, members::check_enough_remain,
        "at least 3 live members remain", PAGE;
    "zone-need", [NO REFUSE REFUSE NO], [Cluster Hosts], [Plan Start Mark] Members, zones::check_enough_members,
        "enough members remain for the replicas of every zone configuration", "GetNeededReplicas (allocator.go)";
    "batch-too-large", [NO REFUSE REFUSE NO], [Cluster], [Plan Start Mark], zones::check_batch_size,
        "the nodes that leave together cannot hold all replicas of a range that will have fewer", "removeDecommissioning (replicate_queue.go)";
    "factor-shrinks", [NO INFO INFO NO], [Cluster Hosts], [Plan Start], zones::report_fewer_replicas,
        "zone configurations whose ranges will have fewer replicas", "GetNeededReplicas (allocator.go)";
    "factor-grows", [INFO NO INFO NO], [Cluster], [Plan Start], zones::report_more_replicas,
        "zone configurations whose ranges will have more replicas", "GetNeededReplicas (allocator.go)";
    "localities", [INFO INFO INFO NO], [Cluster Hosts], [Plan Start], localities::report_zone_sizes,
        "with [zones](#zones): the members of each zone before and after", "diversity ranks above balance (allocator_scorer.go)";
    "locality-majority", [WARN WARN WARN NO], [Cluster Hosts], [Plan Start], localities::check_zone_failure_tolerance,
        "no range gets a majority of its replicas in one zone, unless it has one now", "diversity ranks above balance (allocator_scorer.go)";
    "locality-moves", [INFO INFO INFO NO], [Cluster Hosts], [Plan Start], localities::report_diversity_moves,
        "replicas that move for diversity, which a pause does not stop", "diversity ranks above balance (allocator_scorer.go)";
    // Ranges.
    "ranges-available", [REFUSE REFUSE REFUSE NO], [Cluster], [Plan Start] Health, ranges::check_available,
        "every range has a live quorum", PAGE;
    "ranges-replicated", [WARN REFUSE REFUSE NO], [Cluster], [Plan Start] Health, ranges::check_replicated,
        "every range has the live replicas that it needs", PAGE;
    "ranges-mapped", [WARN REFUSE REFUSE NO], [Cluster], [Plan Start] Health, ranges::check_stores_known,
        "every replica is on a store of a known node", "unknown is never a pass";
    "ranges-unclear", [WARN WARN WARN NO], [Cluster], [Plan Start], ranges::report_unclear_factors,
        "each range's zone configuration is clear; else the greatest number of replicas counts", "descriptors do not name partitions";
    "moves-under-way", [WARN WARN WARN NO], [Cluster], [Plan Start], ranges::report_moving_replicas,
        "no replica is being moved", "a learner is a copy being made";
    "page-query", [WARN REFUSE REFUSE NO], [Cluster], [Plan Start] Health, ranges::check_health_metrics,
        "the query of the KWDB page finds no unavailable and no under-replicated range", PAGE;
    "status-fresh", [WARN REFUSE REFUSE NO], [Cluster], [Plan Start] Health, ranges::check_status_fresh,
        "every live node has written its status lately", "rows of kv_store_status are never deleted (observed)";
    "purgatory", [WARN WARN WARN NO], [Cluster], [Plan Start], ranges::check_purgatory,
        "the allocator finds a place for every replica", "gauge queue.replicate.purgatory";
    // Zones and jobs.
    "constraints-block", [NO REFUSE REFUSE NO], [Cluster Queries Hosts], [Plan Start Mark] Members, zones::find_blocking_constraints,
        "no zone constraint keeps replicas on a leaving node", PAGE;
    "constraints-name", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], zones::find_affected_constraints,
        "no zone constraint names a leaving node's locality", PAGE;
    "lease-preferences", [NO WARN WARN NO], [Cluster], [Plan Start], zones::check_lease_preferences,
        "no lease preference names a leaving node's locality", PAGE;
    "jobs", [WARN REFUSE REFUSE NO], [Cluster], [Plan Start] Health, settings::find_unfinished_jobs,
        "no schema change, import, export, backup or restore is running; only a warning with `--gone`. An export counts unless every node reports that its statement has ended", "KWDB upgrade page (SHOW JOBS)";
    "streams", [REFUSE REFUSE REFUSE NO], [Cluster Queries], [Plan Start], streams::refuse_enabled,
        "no stream is enabled", "a stream pins the nodes that run when it is switched on (sql/stream_job.go)";
    "streams-ignored", [WARN WARN WARN NO], [Cluster Queries], [Plan Start], streams::warn_ignored,
        "the same with `--streams ignore` or `--gone`, or if streams are not reported", "a repair must not wait";
    // New hosts.
    "host-facts", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], hosts::check_joining_inspected,
        "every new host could be inspected", "unknown is never a pass";
    "hosts-of-members", [WARN WARN WARN NO], [Cluster Hosts], [Plan Start], hosts::check_non_joining_inspected,
        "every host of a member and the `control_host` could be inspected", "unknown is never a pass";
    "install", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start], install::check_installable,
        "with `--install`: a member [can be copied](install.md) to each bare host", "what KWDB's installers leave on a host";
    "install-differs", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], install::find_copy_differences,
        "with `--install`: the model has the new host's system release and kind of store, and the flags, drop-ins and limits of the other members", "a copy inherits them";
    "install-usable", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], install::find_start_obstacles,
        "before the first start of an installed node: its user can run kwbase and use its directories and keys, and its image is the model's", "after that start, an undo removes nothing";
    "host-store-empty", [REFUSE NO REFUSE NO], [Cluster Hosts Journals], [Plan Start Installed], stores::check_store_empty,
        "the store of a new host is absent or empty", PAGE;
    "old-data", [WARN NO WARN NO], [Cluster Hosts Journals], [Plan Start], stores::report_old_data,
        "what a removed node left on a new host and the plan clears", PAGE;
    "host-version", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], hosts::check_joining_version,
        "a new host has the cluster's release", "mixed releases are refused";
    "host-flags", [REFUSE NO REFUSE NO], [Cluster Hosts Queries], [Plan Start Installed], flags::check_flags_agree,
        "a new node starts with the members' `--max-offset` and `--cluster-name`", "Ping (rpc/heartbeat.go), runHeartbeat (rpc/context.go)";
    "host-flags-unreported", [WARN NO WARN NO], [Cluster Hosts Queries], [Plan Start], flags::warn_unreported_flags,
        "the caller's own ports report the start flags", "unknown is never a pass";
    "host-raft-store", [WARN NO WARN NO], [Cluster Hosts Queries], [Plan Start Installed], flags::check_raft_store,
        "a new node starts with `--use-raft-store` if and only if the members do", "UseRaftStore (server/server.go)";
    "host-memory", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], memory::check_sizes,
        "a new node has a member's `--cache` and `--max-sql-memory`, and they fit its machine", "a configuration can be older than the members' flags";
    "host-ports-free", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], hosts::check_ports_free,
        "nothing listens at a new host's addresses", PAGE;
    "host-secure", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], hosts::check_same_security_mode,
        "new hosts and members are all secure or all insecure", PAGE;
    "host-credentials", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], hosts::check_credentials,
        "commands on a new host can authenticate as root", PAGE;
    "certificates-authority", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start], authority::check_can_issue,
        "requested certificates can be made, by the cluster's own CA", PAGE;
    "certificates-key-travels", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], authority::warn_key_is_copied,
        "the CA's private key stays where it is", PAGE;
    "host-advertised", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], hosts::find_wildcard_addresses,
        "a new host does not advertise an address such as 0.0.0.0", "--advertise-addr, --advertise-sql-addr";
    "host-address", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], hosts::check_address,
        "the other nodes can connect to a new host's address", "--advertise-addr";
    "host-listen-address", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], hosts::check_listen_address,
        "a new host has the addresses at which its node is to listen", "a node that cannot listen ends at its start (bind: cannot assign requested address)";
    "host-mode", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], machine::check_installed_modes,
        "KWDB is installed on a new host for the cluster's start mode and security", "/etc/kaiwudb/info/MODE, lines 2 and 8 (kaiwudb_install.sh)";
    "host-not-running", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], machine::check_not_running,
        "no node, `kaiwudb` service or KWDB container runs on a new host", PAGE;
    "host-disk-full", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], machine::find_full_disks,
        "a new host has 640 MiB free for each store", "MinimumStoreSize (base/store_spec.go)";
    "host-disk-mounted", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], mounts::check_mounted,
        "no data disk of a new host is in `/etc/fstab` but not mounted; a warning if only the new store is on the root file system", "a later mount hides the store";
    "host-certificates", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], certificates::check_usable,
        "a new host has a valid node certificate of the cluster's CA for its addresses, and a private key that only the node's user can read", "certificate_loader.go (keys up to 0700)";
    "host-certificates-replaced", [INFO NO INFO NO], [Cluster Hosts], [Plan Start], certificates::report_damaged_to_replace,
        "damaged certificates of a new host that are replaced", "certificates that are asked for replace what is there";
    "members-startable", [WARN WARN WARN NO], [Cluster Hosts], [Plan Start], stores::check_startable,
        "no member lacks `kwbase.start_mode`, without which KWDB does not start it again", "CheckClusterStartMode (server.go); left out at the address of a removed node (gossip.go)";
    "certificates-of-members", [WARN WARN WARN NO], [Cluster Hosts], [Plan Start], certificates::find_damaged_on_members,
        "no certificate or key on the hosts of members is damaged", "certificate_loader.go";
    "host-open-files", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], machine::check_open_files,
        "a new host allows enough open files: 1700 for each store, and 256", "server/config_unix.go";
    "host-clock-far", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], machine::find_fatal_clock_skew,
        "a new host's clock is within `max_clock_skew` of the members'", "nodes end themselves at 80 % of --max-offset (500 ms)";
    "host-reach", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], network::check_reachable,
        "new hosts and members reach each other on the RPC and SQL ports", "--advertise-addr; nodes dial each other";
    "host-names", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], names::find_unresolvable_names,
        "the hosts of new nodes and members can resolve each other's names; only a warning with `--gone`, or for containers of your own", "such a node joins, and gets no range (observed)";
    "host-loopback", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], names::find_loopback_listeners,
        "a new node does not listen on loopback, by name or number, unless the members do; only a warning with `--gone`", "Debian resolves a machine's own name to 127.0.1.1";
    "host-reach-untested", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], network::warn_untested_connections,
        "the connections from a new host could be tested", "unknown is never a pass";
    "host-reach-brpc", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start], network::check_brpc,
        "new hosts and members reach each other on the brpc port; only a warning if the connection is refused, or with `--gone`", "--brpc-addr; its addresses are the inventory's";
    "host-writable", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], machine::check_writable,
        "the node's user can write in the store directories and in that of `output_file`", "a node makes its store at the first start";
    "host-owner", [REFUSE NO REFUSE NO], [Cluster Hosts Configuration], [Plan Start Installed], service::check_has_service_manager,
        "if units run the members, a new host has an `owner`; only a warning with `owner = \"quit\"`", "a node without a unit does not survive a reboot";
    "host-logout", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], service::check_survives_logout,
        "a node that no service manager starts outlives the login", "KillUserProcesses (logind.conf)";
    "host-sudo", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], service::check_may_mount,
        "before V3.0.0: the login that starts a node can use sudo without a password; only a warning without time-series data", "mount (kwdbts2/mmap/src/utils/compress_utils.cpp, V2.2)";
    "host-store-owner", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], service::check_store_owner,
        "a node does not run as root on a store that another user owns", "its unit could not start it afterwards (observed)";
    "host-unit-broken", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start Installed], service::find_broken_units,
        "the unit of a new host has the program that sets `vm.max_map_count`", "create_service (kaiwudb_install.sh) on Debian";
    "host-installed", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], machine::check_install_method,
        "commands run the way KWDB is installed on a new host: bare or in a container", "/etc/kaiwudb/info/MODE, line 1 (kaiwudb_install.sh)";
    "host-unit-disabled", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], service::find_disabled_units,
        "the cluster survives a reboot: a member's unit is enabled, and so a new one will be", "KWDB's installer enables no unit";
    "host-disk-small", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], machine::find_small_disks,
        "a new host's disk is not much smaller than the members' (`min_disk_percent`)", "the allocator counts replicas, not bytes";
    "host-limits", [WARN NO WARN NO], [Cluster Hosts], [Plan Start Installed], machine::check_limits,
        "open files, locked memory and `vm.max_map_count` are as in KWDB's service", "server/config_unix.go; kaiwudb.service (kaiwudb_install.sh)";
    "host-clock", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], machine::find_mild_clock_skew,
        "a new host's clock agrees with those of the members' hosts", "nodes end themselves at 80 % of --max-offset (500 ms)";
    "host-certificates-end", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], certificates::warn_expiring,
        "no certificate of a new host expires within 30 days", "a node does not start with one that has ended";
    "join-lists", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], service::check_join_lists,
        "the `--join` of every remaining unit still names a member", "the installer names only its own node";
    "exports", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], stores::report_exports,
        "no leaving host holds exports, in `extern` of a store or in `--external-io-dir`", "nodelocal:// files exist on one node only (cli/start.go)";
    "ca-key-last", [NO REFUSE REFUSE NO], [Cluster Hosts], [Plan Start], holders::check_last_holder_stays,
        "no leaving host may hold the only copy of the CA's private key, or of the installer's `NODE` file", "only the initial deployment node has them (KWDB deployment pages)";
    "ca-host-leaves", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], holders::warn_issuer_leaves,
        "no leaving host is `ca_host`", "the caller's configuration";
    "ca-key-unseen", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], holders::warn_key_may_be_lost_with_dead_host,
        "no dead node's host, which cannot be inspected, may hold the only copy of the CA's private key", "unknown is never a pass; a dead machine may be gone for good";
    "ca-key-open", [WARN WARN WARN NO], [Cluster Hosts], [Plan Start], certificates::find_world_readable_keys,
        "not every user of a host can read the CA's private key", "KWDB page tells to chmod it for the transfer";
    "host-leftovers", [WARN WARN WARN NO], [Cluster Hosts], [Plan Start], machine::find_leftovers,
        "no host has leftover private keys or temporary certificates", "/tmp/kaiwudb_certs, kaiwudb_certs.tar.gz (KWDB pages); <certs_dir>.new-*, .gone-*, kwdb-scale-* (ours)";
    "host-untold", [INFO NO INFO NO], [Cluster Hosts], [Plan Start], machine::report_unknown_facts,
        "what could not be read on a new host", "unknown is never a pass";
    "address-reused", [INFO NO INFO NO], [Cluster Hosts], [Plan Start], hosts::report_reused_addresses,
        "new hosts that take the address of a removed node", "two liveness rows may share one address (observed)";
    "marking-host", [NO REFUSE REFUSE NO], [Cluster Hosts], [Plan Start], means::check_a_host_can_mark,
        "without the admin RPC: a remaining host has `kwbase` and the certificate of root", "decommission is an RPC as root (server/admin.go)";
    "script-join", [REFUSE NO REFUSE NO], [Cluster Hosts], [Plan Start], script::check_can_join,
        "`deploy.sh` can add the node: its installation fits, and the archive of the cluster's CA is there or will be", "deploy.sh, kaiwudb_install.sh (V2.0.4 to V3.2.1)";
    "script-mark", [NO REFUSE REFUSE NO], [Cluster Hosts], [Plan Start], script::check_can_mark,
        "`deploy.sh` can decommission the leaving node, and no other node with it", "deploy.sh decommission marks every node of the host's address";
    "stopping-host", [NO REFUSE REFUSE NO], [Cluster Hosts], [Plan Start], means::check_hosts_can_stop,
        "if a unit or a container keeps a leaving node: its host has `kwbase` and the certificate of root", "the stop asks a member that stays at the last moment, from there";
    "stop-works", [NO REFUSE REFUSE NO], [Cluster StopTrial], [Plan Start], means::report_stop_errors,
        "the read-only commands of each stop succeed; tried when no other check refuses", "a stop that fails comes after all data has moved";
    "process-owner", [REFUSE REFUSE REFUSE NO], [Cluster Hosts], [Plan Start Installed], owner::check_owners,
        "the unit or container of a node is configured and exists; that of a new node starts it as configured and joins a member; \
         nothing starts a leaving node again", "systemd, or the engine, starts and stops it by that name";
    "process-service", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], processes::find_restarting_services,
        "no leaving node runs in a user unit, or in a service such as cron that cannot be its owner", "such a service restarted a removed node (observed)";
    "process-unseen", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], processes::find_unmatched_processes,
        "the process of a live leaving node is found on its host, and uses the configured stores", "unknown is never a pass";
    "process-owner-unreported", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], owner::find_unreported_owners,
        "the caller's own ports report the unit or container of a leaving node", "unknown is never a pass";
    "means", [INFO INFO INFO NO], [Cluster Hosts], [Plan Start], means::report_how_nodes_are_controlled,
        "how nodes are decommissioned and stopped, and why so", "the caller's configuration";
    // Disks.
    "disk-full", [NO REFUSE REFUSE NO], [Cluster Hosts], [Plan Start Mark], capacity::find_full_stores,
        "every disk that remains is less than 95 % full; only a warning with `--gone`", "maxFractionUsedThreshold (allocator_scorer.go)";
    "disk-projected", [NO REFUSE REFUSE NO], [Cluster Hosts], [Plan Start Mark], capacity::check_data_fits,
        "the data that moves [fits into the stores](#disk-space) that can take it", "maxFractionUsedThreshold (allocator_scorer.go)";
    "disk-free", [WARN REFUSE REFUSE WARN], [Cluster Hosts], [Plan Start Mark Status], free_space::check_disks,
        "counting all files, each receiver keeps 640 MiB free; only a warning with `--gone`, and for a disk that ends 95 % full", "members died with 13 MiB free (observed)";
    "disk-of-new-host", [WARN NO WARN NO], [Cluster Hosts], [Plan Start], capacity::check_new_stores_fit,
        "with [zones](#zones): the stores of a new host have room for its share", "diversity ranks above balance (allocator_scorer.go)";
    "disk-unknown", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], capacity::find_unknown_usage,
        "how full the disks are is known", "unknown is never zero";
    TS_DISK_SLOWS, [INFO INFO INFO NO], [Cluster Hosts], [Plan Start], series_disks::find_full_receivers,
        "members whose time-series disk is so full that such ranges are [left to KWDB](time-series.md#speed)", "the allocator, not the request, chooses the receiver";
    TS_DISK_FULL, [REFUSE REFUSE REFUSE NO], [Cluster Hosts], [Plan Start Mark], series_disks::check_data_fits,
        "the time-series disks of remaining members and new hosts have room for their share; with `replace --gone`, those of the members only warn unless `ts_store_dead_rebalance` is off", "KWDB guards no such disk outside a store (storage/mvcc.go)";
    "ts-disk-unknown", [NO WARN WARN NO], [Cluster Hosts], [Plan Start], series_disks::find_unknown_usage,
        "how full the disks for time-series data are is known", "unknown is never zero";
    // Time-series settings.
    "settings-known", [WARN WARN WARN NO], [Cluster], [Plan Start], settings::check_known,
        "the cluster settings could be read", "unknown is never a pass";
    "settings-writable", [REFUSE REFUSE REFUSE NO], [Cluster], [Plan Start], settings::check_cluster_not_read_only,
        "the cluster is not read-only if the plan changes a setting", "checkPlanNodeType (sql/conn_executor_exec.go)";
    "rate-lowered", [NO REFUSE REFUSE NO], [Cluster], [Plan Start], rate::check_repair_not_slowed,
        "the rate of copies is not lowered for a repair", "a repair never waits";
    "rate-restored", [INFO INFO INFO NO], [Cluster Queries], [Plan Start], rate::report_values_to_restore,
        "with `--rate`: the values that are restored at the end", "the current settings";
    "rate-not-default", [WARN WARN WARN NO], [Cluster Queries], [Plan Start], rate::warn_not_default,
        "with `--rate`: those values are KWDB's defaults", "an operation on another machine may have raised them";
    "balancing-off", [WARN WARN WARN WARN], [Cluster Journals], [Plan Start Status], settings::check_balancing_not_paused,
        "the settings do not have the values of a [pause](large-changes.md)", "its journal may be lost, or on another machine";
    "ts-rebalance-off", [WARN NO WARN NO], [Cluster], [Plan Start], settings::check_ts_rebalance,
        "time-series ranges may move to the new node", "kv.allocator.ts_consider_rebalance.enabled";
    "ts-duplicates", [WARN WARN WARN NO], [Cluster], [Plan Start], series::warn_moves_may_double_rows,
        "`ts.dedup.rule` does not keep duplicates", "a move beside a writer doubles rows (replica_raftstorage.go)";
    "ts-space", [WARN NO WARN NO], [Cluster], [Plan Start], series::warn_scale_out_frees_no_space,
        "the [disk space](time-series.md#disk-space) of time-series ranges that move to a new node returns only with a vacuum", "observed on V3.2.1";
    "ts-release", [WARN WARN WARN NO], [Cluster], [Plan Start], series::warn_old_release,
        "a cluster with time-series data runs V3.2.0 or newer", "ranges of a dropped database get no new replica up to V3.1.0 (replica_command.go)";
    "ts-dropped", [NO WARN WARN NO], [Cluster], [Plan Start], series::warn_dropped_database,
        "no range of a [dropped time-series database](time-series.md#dropped-databases) has to move", "observed on V3.2.1";
    "ts-pace", [WARN NO WARN NO], [Cluster], [Plan Start], settings::warn_pace_skips_series_on_old_release,
        "before V3.2.0: the [pace](time-series.md#a-new-nodes-share) leaves the new node its share of time-series ranges", "KWDB stops balancing when the numbers of ranges are even";
    "ts-dead-rebalance-off", [INFO INFO INFO NO], [Cluster], [Plan Start], settings::check_ts_dead_rebalance,
        "time-series ranges on dead nodes are repaired", "kv.allocator.ts_store_dead_rebalance.enabled";
    "replica-moves", [NO INFO INFO NO], [Cluster], [Plan Start], notes::estimate_moves,
        "how many replicas will move, together or in batches",
        "measured on a real V3.2.1 (docs/performance.md)";
    // The configuration.
    "host-other-port", [WARN NO WARN NO], [Cluster Configuration], [Plan Start], configuration::check_listen_port,
        "a new node listens on the port that it advertises", "seen on a real V3.2.1: the node joins all the same";
    "host-alias", [REFUSE REFUSE REFUSE REFUSE], [Cluster Configuration], [Plan Start Installed Status], addresses::check_aliases,
        "no host's address is [another name](cluster-toml.md#addresses) of a member's; only a warning if neither is part of the change", "hosts and nodes are matched by the advertised address";
    "host-ts-store", [REFUSE NO REFUSE NO], [Cluster Configuration], [Plan Start Installed Status], configuration::check_series_store_count,
        "a new host has one `ts_store` for each store, or none", "server/config.go";
    "host-extra-flags", [REFUSE NO REFUSE NO], [Cluster Configuration Hosts], [Plan Start], configuration::check_extra_flags,
        "each of a new host's `extra_flags` is one word", "kwbase rejects `--name value` as one argument";
    "host-undescribed", [NO WARN WARN NO], [Cluster Configuration], [Plan Start Status], configuration::find_missing_hosts,
        "a host is configured for every leaving node", "a service may start a stopped node again";
    "ts-store-undescribed", [NO WARN WARN NO], [Cluster Queries Configuration Hosts], [Plan Start Status], configuration::find_unconfigured_series_disks,
        "members keep their time-series data where the configuration says", "kv_node_status.args";
    "seeds", [WARN WARN WARN WARN], [Cluster Configuration], [Plan Start Status], addresses::check_seeds,
        "every seed is a member", "the caller's configuration";
    "configuration", [WARN WARN WARN WARN], [Cluster Configuration], [Plan Start Status], configuration::report_doubts,
        "no part of the configuration is unused, or likely to be misread", "the caller's configuration";
    "hook-programs", [WARN WARN WARN NO], [Cluster Configuration], [Plan Start], configuration::find_missing_hooks,
        "the programs in `[hooks]` exist", "a hook may first run after hours";
    "client-certificate-end", [WARN WARN WARN NO], [Cluster Configuration], [Plan Start], certificates::warn_own_expiring,
        "your own client certificates do not expire within 7 days", "new connections fail with an expired certificate (observed)";
    "locality-tiers", [WARN NO WARN NO], [Cluster Configuration Hosts], [Plan Start Status], configuration::check_locality_tiers,
        "a new host has the same locality tiers as most members, in the same order", "DiversityScore (roachpb/metadata.go)";
    // The notes in KWDB's manual.
    "note-queries", [INFO INFO INFO NO], [Cluster], [Plan Start], notes::note_incomplete_queries, "queries may be incomplete meanwhile", PAGE;
    "note-ts-ddl", [INFO INFO INFO NO], [Cluster], [Plan Start], notes::note_index_ddl_timeouts, "DDL of time-series indexes may time out meanwhile", PAGE;
    "note-disk", [INFO INFO INFO NO], [Cluster], [Plan Start], notes::note_disk_usage_rises, "disk usage may rise meanwhile", PAGE;
    "note-off-peak", [INFO INFO INFO NO], [Cluster], [Plan Start], notes::note_off_peak, "scale during off-peak hours", PAGE;
    "note-alter", [INFO NO INFO NO], [Cluster], [Plan Start], notes::note_alter_prolongs_moves, "avoid frequent ALTER during redistribution", PAGE;
    "note-redistribution", [INFO NO INFO NO], [Cluster], [Plan Start], notes::note_redistribution_switch,
        "what the redistribution setting stops and what it does not", PAGE;
    "note-single-replica", [INFO NO NO NO], [Cluster], [Plan Start], notes::note_single_replica,
        "existing data of a single-replica cluster stays where it is", PAGE;
    "note-clients", [NO INFO INFO NO], [Cluster], [Plan Start], notes::note_clients_must_leave, "clients must leave a node before it stops", PAGE;
    "drained-schedules", [NO WARN WARN NO], [Cluster], [Plan Start], notes::warn_blocked_schedules,
        "no node is drained and then left running", "such a node fires SQL schedules and cannot run them (observed)";
    "note-rebalance", [NO INFO INFO NO], [Cluster], [Plan Start], notes::note_rebalance,
        "`CONFIGURE ZONE USING REBALANCE` is refused for a while after a removal", "observed on V3.2.1";
    "note-rejoin", [NO INFO INFO NO], [Cluster], [Plan Start], notes::note_how_to_rejoin, "a removed node comes back only as a new one", PAGE;
};

/// Returns `true` if a check is about the cluster's health. Others refuse until the request, a host or the configuration changes.
pub(super) fn is_health(name: &str) -> bool {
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

/// Formats the first `most` of `items`, followed by "and N more" if there are others.
fn truncated_list<T: std::fmt::Display>(items: impl IntoIterator<Item = T>, most: u32) -> Vec<String> {
    let all: Vec<String> = items.into_iter().map(|i| i.to_string()).collect();
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    let more = all.len().saturating_sub(most);
    let mut lines: Vec<String> = all.into_iter().take(most).collect();
    if more > 0 {
        lines.push(format!("and {more} more"));
    }
    lines
}

/// Applies `f` to a known fact. Returns a single problem if the fact is unknown.
fn known_or<T>(fact: &Fact<T>, what: &str, f: impl FnOnce(&T) -> Vec<Problem>) -> Vec<Problem> {
    match fact {
        Fact::Known(value) => f(value),
        Fact::Unknown(why) => vec![Problem::unknown(what, why)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_check_that_can_refuse_a_plan_runs_again_at_the_start() {
        for check in
            CATALOGUE.iter().filter(|check| check.runs(When::Plan) && check.severities.contains(&REFUSE))
        {
            assert!(check.runs(When::Start), "{} does not run at the start", check.name);
        }
    }

    #[test]
    fn resumed_decommission_skips_the_stop_trial_and_custom_checks() {
        assert!(!Input::StopTrial.is_needed(When::Mark) && !Input::Caller.is_needed(When::Mark));
    }
}
