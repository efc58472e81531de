//! Installs certificates on a host before its node starts, and restores the old ones in an undo.
//!
//! The step is done when an inspection shows that the CA certificate is the cluster's, the node certificate
//! covers the host's addresses, the keys exist and are private, and no temporary file is left.

use jiff::{SignedDuration, Timestamp};

use super::vocabulary::verdict::{self, Ctx, Verdict};
use super::waits::limits;
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::state::work::Certifying;
use crate::fact::Fact;
use crate::host_facts::x509::ARCHIVE;
use crate::journal::{Act, ActResult, Certification, Ledger, StopReason};
use crate::ports::{CertificateFacts, CertificateState, CertifyHost};
use crate::request::Certificates;
use crate::topology::HostName;

/// Time allowed for `deploy.sh join` to clean up after its node has joined, if the host cannot show whether
/// the script is still running.
const JOIN_CLEANUP: SignedDuration = SignedDuration::from_secs(20);

pub(in crate::execute) fn job(state: &State, at: Timestamp, certification: &Certification) -> CertifyHost {
    request_from_ledger(&state.ledger, at, certification)
}

/// Like [`job`], but needs only the ledger.
pub(in crate::execute) fn request_from_ledger(
    ledger: &Ledger,
    at: Timestamp,
    certification: &Certification,
) -> CertifyHost {
    let entry = ledger.plan.request.inventory.hosts.get(&certification.host);
    let mut names: Vec<String> = Vec::new();
    for address in entry.into_iter().flat_map(|e| [Some(&e.address), e.sql_address.as_ref()]).flatten() {
        let name = address.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        if !name.is_empty() && !names.contains(&name) {
            names.push(name);
        }
    }

    CertifyHost {
        host: certification.host.clone(),
        method: certification.method,
        authority: certification.authority.clone(),
        names,
        tag: certification.tag.clone(),
        fresh: certification.fresh,
        made: certification.made.clone(),
        now: at,
        deadline: limits::certify_deadline(ledger).unsigned_abs(),
    }
}

/// Returns the job that installs certificates on `host`: the one in the journal if it was begun, or a new
/// one.
fn recorded_or_new_certification(
    state: &State,
    at: Timestamp,
    host: &HostName,
    method: Certificates,
    authority: &str,
) -> Certification {
    if let Some(begun) = state.ledger.certified.get(host) {
        return begun.clone();
    }

    // The tag names the temporary files. It has the time, the start of the plan's id, and the step's number.
    let plan: String = state.ledger.plan.id.chars().take(8).collect();
    let tag = format!("{}-{plan}-{}", at.strftime("%Y%m%dT%H%M%SZ"), state.ledger.cursor + 1);
    Certification {
        host: host.clone(),
        method,
        authority: authority.to_owned(),
        tag,
        // `decide` sets these two from its inspection of the host.
        fresh: false,
        made: None,
    }
}

/// Returns a poll that reads the certificates of `host`, and inspects the host if the step has asked for
/// that. `authority` is the fingerprint of the cluster's CA.
pub(super) fn build_poll(
    state: &State,
    work: &Certifying,
    at: Timestamp,
    host: &HostName,
    method: Certificates,
    authority: &str,
) -> Look {
    let certification = recorded_or_new_certification(state, at, host, method, authority);
    let mut look = Look { certificates: vec![job(state, at, &certification)], ..Look::default() };
    if work.inspects_host {
        look.hosts.push(host.clone());
    }
    look
}

/// Installs certificates until an inspection of the host finds no fault, then removes the temporary files.
pub(super) fn decide(
    ctx: &mut Ctx<'_>,
    work: &mut Certifying,
    host: &HostName,
    method: Certificates,
    authority: &str,
) -> Verdict {
    let facts = match ctx.looked.certificates.get(host) {
        Some(Fact::Known(facts)) => facts.clone(),
        Some(Fact::Unknown(why)) => {
            return verdict::wait_or_time_out(
                ctx,
                format!("an inspection of the certificates of host {host} ({why})"),
            );
        }
        None => return Verdict::Again,
    };
    let mut certification = recorded_or_new_certification(ctx.state, ctx.at, host, method, authority);

    // An action whose answer was lost may still take effect.
    let in_doubt = match &ctx.state.ledger.last {
        Some((_, ActResult::Failed { kind, .. })) => kind.may_have_been_done(),
        _ => false,
    };
    if facts.state == CertificateState::Untouched && !has_created_files(&certification, &facts) && !in_doubt {
        work.is_unchanged = true;
    }

    let are_usable = facts.faults.is_empty() && facts.state != CertificateState::Half;
    if are_usable {
        if !facts.leftovers.is_empty() {
            let act = Act::CleanCertificates { job: certification };
            return verdict::attempt(ctx, act, &format!("removing temporary files of {host}'s certificates"));
        }
        return Verdict::Done(describe_installed(host, authority, &facts));
    }
    if matches!(&ctx.state.ledger.last, Some((Act::Certify { .. }, ActResult::Done(_)))) {
        return Verdict::stop_with(
            StopReason::ActFailed,
            format!("certificates were installed on host {host}, but a node could not run with them"),
            facts.faults,
            Vec::new(),
        );
    }

    // Inspect the host first: certificates must not be replaced under a running node.
    if !work.inspects_host {
        work.inspects_host = true;
        return Verdict::Again;
    }
    if let Err(verdict) = require_no_running_node(ctx, host) {
        return verdict;
    }

    // The first attempt records for an undo whether the host had no certificates, and which directory is
    // created.
    if !ctx.state.ledger.certified.contains_key(host) {
        certification.fresh = facts.present.is_empty();
        certification.made = facts.missing;
    }
    let act = Act::Certify { job: certification };
    let verdict = verdict::attempt(ctx, act, &format!("making certificates for host {host}"));
    with_leftovers(verdict, &facts.leftovers)
}

fn describe_installed(host: &HostName, authority: &str, facts: &CertificateFacts) -> String {
    let short = crate::host_facts::x509::brief(authority);
    if has_archive(facts) {
        return format!(
            "host {host} has the archive of the cluster's CA ({short}), from which deploy.sh join makes \
             certificates"
        );
    }

    let kept = match facts.state {
        CertificateState::Installed => format!("; the old ones are kept in {}", facts.kept),
        _ => String::new(),
    };
    format!("host {host} has certificates from the cluster's CA ({short}) for its addresses{kept}")
}

fn has_archive(facts: &CertificateFacts) -> bool {
    facts.present.iter().any(|name| name == ARCHIVE)
}

/// Returns `true` if the host had no certificates before the operation, and has some now.
fn has_created_files(certification: &Certification, facts: &CertificateFacts) -> bool {
    certification.fresh && !facts.present.is_empty()
}

fn require_no_running_node(ctx: &mut Ctx<'_>, host: &HostName) -> Result<(), Verdict> {
    let listening = verdict::require_listeners(ctx, host)?;
    if listening.is_empty() {
        return Ok(());
    }

    let evidence = listening.iter().map(|a| format!("something listens at {a}")).collect();
    let message = format!(
        "host {host} has had a node or its files since the plan was made; its certificates were not touched"
    );
    Err(Verdict::stop_with(StopReason::GateClosed, message, evidence, Vec::new()))
}

/// Adds the leftover temporary files to the evidence of a stop, because they may contain private keys.
fn with_leftovers(mut verdict: Verdict, leftovers: &[String]) -> Verdict {
    if let Verdict::Stop(stopped) = &mut verdict {
        stopped.evidence.extend(leftovers.iter().map(|path| format!("left behind: {path}")));
    }
    verdict
}

/// Returns the certificates to inspect at the end of an operation: those of hosts that joined with an
/// archive.
pub(super) fn inspections_at_end(state: &State, at: Timestamp) -> Vec<CertifyHost> {
    state.ledger.joined_by_archive().map(|c| job(state, at, c)).collect()
}

/// Cleans up after a `deploy.sh join` that was interrupted after its node had joined. Returns `None` if
/// nothing is left.
pub(super) fn clean_up_after_joins(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let joined: Vec<Certification> = ctx.state.ledger.joined_by_archive().cloned().collect();
    for certification in joined {
        let host = &certification.host;
        let facts = match ctx.looked.certificates.get(host) {
            Some(Fact::Known(facts)) => facts,
            Some(Fact::Unknown(why)) => {
                let what = format!("an inspection of the files that the join left on host {host} ({why})");
                return Some(verdict::wait_or_time_out(ctx, what));
            }
            None => return Some(Verdict::Again),
        };
        if facts.remains.is_empty() {
            continue;
        }
        if let Some(waiting) = await_join_cleanup(ctx, host, facts.joining.as_ref()) {
            return Some(waiting);
        }

        let act = Act::RestoreCertificates { job: certification.clone() };
        let has_just_cleaned =
            matches!(&ctx.state.ledger.last, Some((last, ActResult::Done(_))) if *last == act);
        if has_just_cleaned {
            return Some(Verdict::stop_with(
                StopReason::ActFailed,
                format!("the files that the join left on host {host} could not be removed"),
                facts.remains.clone(),
                Vec::new(),
            ));
        }
        return Some(verdict::attempt(ctx, act, &format!("tidying up after the join on host {host}")));
    }
    None
}

/// Returns a wait while `deploy.sh join` is still running, because it cleans up after itself. If that cannot
/// be checked, waits for a fixed time.
fn await_join_cleanup(ctx: &Ctx<'_>, host: &HostName, joining: Option<&Fact<String>>) -> Option<Verdict> {
    match joining? {
        Fact::Known(what) => Some(Verdict::Wait(format!("{what} to end"))),
        Fact::Unknown(why) => (ctx.at.duration_since(ctx.entered()) < JOIN_CLEANUP)
            .then(|| Verdict::Wait(format!("the join on host {host} to tidy up ({why})"))),
    }
}

pub(super) fn inspections_for_undo(state: &State, at: Timestamp) -> Vec<CertifyHost> {
    certifications_to_undo(state).map(|certification| job(state, at, certification)).collect()
}

/// Returns the installations that an undo restores or cleans up after, except on hosts that are gone.
fn certifications_to_undo(state: &State) -> impl Iterator<Item = &Certification> {
    let ledger = &state.ledger;
    let joined = ledger.joined_by_archive().filter(|c| ledger.started.contains(&c.host));
    ledger.restorable_certificates().chain(joined).filter(|c| !state.is_host_gone(&c.host))
}

/// Returns `true` if the node that was started on `host` did not join, and is confirmed to have exited.
pub(super) fn start_failed(state: &State, host: &HostName) -> bool {
    let ended = |(act, unseen): &(Act, Option<String>)| {
        matches!(act, Act::Start { host: started, .. } if started == host) && unseen.is_none()
    };
    !state.ledger.joined.contains_key(host) && state.interrupted.over().iter().any(ended)
}

/// Restores the old certificates on hosts where no node runs with the new ones. Returns `None` if nothing is
/// left to do.
pub(super) fn restore_certificates(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    certifications_to_undo(ctx.state).find_map(|certification| restore_on_host(ctx, certification))
}

/// Undoes the installation of certificates on one host. Returns `None` if nothing is left to do there.
fn restore_on_host(ctx: &Ctx<'_>, certification: &Certification) -> Option<Verdict> {
    let ledger = &ctx.state.ledger;
    let host = &certification.host;
    let facts = match ctx.looked.certificates.get(host) {
        Some(Fact::Known(facts)) => facts,
        Some(Fact::Unknown(why)) => {
            return Some(Verdict::Wait(format!(
                "an inspection of the certificates of host {host} ({why}); if that machine is gone for good, \
                 resume with --gone {host}"
            )));
        }
        None => return Some(Verdict::Again),
    };

    if ledger.started.contains(host)
        && let Some(waiting) = await_join_cleanup(ctx, host, facts.joining.as_ref())
    {
        return Some(waiting);
    }
    // `remains` are files of an interrupted `deploy.sh join`, and `leftovers` are our own temporary files.
    if !has_files_to_undo(ctx.state, certification, facts) && facts.remains.is_empty() {
        return None;
    }

    let act = Act::RestoreCertificates { job: certification.clone() };
    let has_just_restored = matches!(&ledger.last, Some((last, ActResult::Done(_))) if *last == act);
    if has_just_restored {
        let message = format!("certificates of host {host} were restored, but these files remain");
        let left = facts.remains.iter().chain(&facts.leftovers).chain(&facts.present);
        return Some(Verdict::stop_with(StopReason::ActFailed, message, left.cloned().collect(), Vec::new()));
    }

    let verdict = verdict::attempt(ctx, act, &format!("restoring the certificates of host {host}"));
    Some(with_leftovers(verdict, &facts.leftovers))
}

/// Returns `true` if an undo has files to restore or remove on the host, according to its inspection in
/// `facts`.
fn has_files_to_undo(state: &State, certification: &Certification, facts: &CertificateFacts) -> bool {
    let host = &certification.host;

    // If a node may be running, keep its certificates. Remove only the archive of an interrupted join.
    if state.ledger.started.contains(host) && !start_failed(state, host) {
        return !state.ledger.joined.contains_key(host) && has_archive(facts);
    }
    facts.state != CertificateState::Untouched
        || !facts.leftovers.is_empty()
        || has_created_files(certification, facts)
}
