//! Installs certificates on a host before its node starts, and restores the old ones in an undo.
//!
//! The step is done when an inspection shows that the CA certificate is the cluster's, the node certificate
//! covers the host's addresses, the keys exist and are private, and no temporary file is left.

use jiff::{SignedDuration, Timestamp};

use super::verdict::{self, Ctx, Verdict};
use crate::certificate::ARCHIVE;
use crate::execute::event::Look;
use crate::execute::state::State;
use crate::execute::work::Certifying;
use crate::fact::Fact;
use crate::journal::{Act, ActResult, Certification, Ledger, StopReason};
use crate::ports::{CertificateState, CertifyHost};
use crate::request::Certificates;
use crate::topology::HostName;

/// Time allowed for `deploy.sh join` to clean up after its node has joined, if the host cannot show whether
/// the script is still running.
const JOIN_CLEANUP: SignedDuration = SignedDuration::from_secs(20);

/// Returns the deadline for creating and installing certificates.
pub(in crate::execute) fn deadline(ledger: &Ledger) -> SignedDuration {
    let policy = &ledger.plan.policy;
    policy.start_deadline.saturating_add(policy.act_deadline.saturating_mul(4))
}

/// Builds the port's request for a certificate installation.
pub(in crate::execute) fn job(state: &State, at: Timestamp, certification: &Certification) -> CertifyHost {
    job_of(&state.ledger, at, certification)
}

/// Like [`job`], but needs only the ledger.
pub(in crate::execute) fn job_of(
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
        deadline: deadline(ledger).unsigned_abs(),
    }
}

/// Returns the installation that the journal records for `host`, or a new one.
fn certification(
    state: &State,
    at: Timestamp,
    host: &HostName,
    method: Certificates,
    authority: &str,
) -> Certification {
    let begun = state.ledger.certified.get(host).cloned();
    begun.unwrap_or_else(|| {
        let plan: String = state.ledger.plan.id.chars().take(8).collect();
        let tag = format!("{}-{plan}-{}", at.strftime("%Y%m%dT%H%M%SZ"), state.ledger.cursor + 1);
        let (host, authority) = (host.clone(), authority.to_owned());
        Certification { host, method, authority, tag, fresh: false, made: None }
    })
}

pub(super) fn look(
    state: &State,
    work: &Certifying,
    at: Timestamp,
    host: &HostName,
    method: Certificates,
    authority: &str,
) -> Look {
    let certification = certification(state, at, host, method, authority);
    let mut look = Look { certificates: vec![job(state, at, &certification)], ..Look::default() };
    if work.inspects_host {
        look.hosts.push(host.clone());
    }
    look
}

pub(super) fn judge(
    ctx: &mut Ctx<'_>,
    work: &mut Certifying,
    host: &HostName,
    method: Certificates,
    authority: &str,
) -> Verdict {
    let facts = match ctx.looked.certificates.get(host) {
        Some(Fact::Known(facts)) => facts.clone(),
        Some(Fact::Unknown(why)) => {
            return verdict::patience(
                ctx,
                format!("an inspection of the certificates of host {host} ({why})"),
            );
        }
        None => return Verdict::Again,
    };
    let mut certification = certification(ctx.state, ctx.at, host, method, authority);
    // An action whose answer was lost may still take effect.
    let in_doubt = matches!(&ctx.state.ledger.last, Some((_, ActResult::Failed { kind, .. })) if kind.may_have_been_done());
    let ours = certification.fresh && !facts.present.is_empty();
    work.is_unchanged |= facts.state == CertificateState::Untouched && !ours && !in_doubt;
    if facts.faults.is_empty() && facts.state != CertificateState::Half {
        if !facts.leftovers.is_empty() {
            let act = Act::CleanCertificates { job: certification };
            return verdict::attempt(ctx, act, &format!("removing temporary files of {host}'s certificates"));
        }
        let kept = match facts.state {
            CertificateState::Installed => format!("; the old ones are kept in {}", facts.kept),
            _ => String::new(),
        };
        let short = crate::certificate::brief(authority);
        if facts.present.iter().any(|name| name == ARCHIVE) {
            return Verdict::Done(format!(
                "host {host} has the archive of the cluster's CA ({short}), from which deploy.sh join makes certificates"
            ));
        }
        return Verdict::Done(format!(
            "host {host} has certificates from the cluster's CA ({short}) for its addresses{kept}"
        ));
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
    match ctx.looked.hosts.get(host) {
        Some(Fact::Known(found)) => match &found.listening {
            Fact::Known(list) if list.is_empty() => {}
            Fact::Known(list) => {
                let list: Vec<String> = list.iter().map(|a| format!("something listens at {a}")).collect();
                let message = format!(
                    "host {host} has had a node or its files since the plan was made; its certificates were not touched"
                );
                return Verdict::stop_with(StopReason::GateClosed, message, list, Vec::new());
            }
            Fact::Unknown(why) => {
                return verdict::gate(ctx, vec![format!("ports of host {host} are unknown: {why}")]);
            }
        },
        Some(Fact::Unknown(why)) => {
            return verdict::gate(ctx, vec![format!("host {host} is unknown: {why}")]);
        }
        None => return Verdict::Again,
    }
    if !ctx.state.ledger.certified.contains_key(host) {
        certification.fresh = facts.present.is_empty();
        certification.made = facts.missing;
    }
    let act = Act::Certify { job: certification };
    with_leftovers(
        verdict::attempt(ctx, act, &format!("making certificates for host {host}")),
        &facts.leftovers,
    )
}

/// Adds the leftover temporary files to the evidence of a stop, because they may contain private keys.
fn with_leftovers(mut verdict: Verdict, leftovers: &[String]) -> Verdict {
    if let Verdict::Stop(stopped) = &mut verdict {
        let told = leftovers.iter().map(|path| format!("left behind: {path}"));
        stopped.evidence.extend(told);
    }
    verdict
}

/// Returns the certificates to inspect at the end of an operation: those of hosts that joined with an
/// archive.
pub(super) fn look_end(state: &State, at: Timestamp) -> Vec<CertifyHost> {
    state.ledger.joined_by_archive().map(|c| job(state, at, c)).collect()
}

/// Cleans up after a `deploy.sh join` that was interrupted after its node had joined. Returns `None` if
/// nothing is left.
pub(super) fn judge_end(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let joined: Vec<Certification> = ctx.state.ledger.joined_by_archive().cloned().collect();
    for certification in joined {
        let host = &certification.host;
        let (joining, remains) = match ctx.looked.certificates.get(host) {
            Some(Fact::Known(facts)) => (facts.joining.clone(), facts.remains.clone()),
            Some(Fact::Unknown(why)) => {
                let what = format!("an inspection of the files that the join left on host {host} ({why})");
                return Some(verdict::patience(ctx, what));
            }
            None => return Some(Verdict::Again),
        };
        if remains.is_empty() {
            continue;
        }
        if let Some(waiting) = await_join_cleanup(ctx, host, joining.as_ref()) {
            return Some(waiting);
        }
        let act = Act::RestoreCertificates { job: certification.clone() };
        if matches!(&ctx.state.ledger.last, Some((last, ActResult::Done(_))) if *last == act) {
            return Some(Verdict::stop_with(
                StopReason::ActFailed,
                format!("the files that the join left on host {host} could not be removed"),
                remains,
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

/// Returns the certificates to inspect in an undo.
pub(super) fn look_undo(state: &State, at: Timestamp) -> Vec<CertifyHost> {
    state
        .ledger
        .restorable_certificates()
        .chain(state.ledger.joined_by_archive().filter(|c| state.ledger.started.contains(&c.host)))
        .map(|c| job(state, at, c))
        .collect()
}

/// Returns `true` if the node that was started on `host` did not join, and is confirmed to have exited.
pub(super) fn start_failed(state: &State, host: &HostName) -> bool {
    let ended = |(act, unseen): &(Act, Option<String>)| {
        matches!(act, Act::Start { host: started, .. } if started == host) && unseen.is_none()
    };
    !state.ledger.joined.contains_key(host) && state.run.over.iter().any(ended)
}

/// Restores the old certificates on hosts where no node runs with the new ones. Returns `None` if nothing is
/// left to do.
pub(super) fn judge_undo(ctx: &mut Ctx<'_>) -> Option<Verdict> {
    let ledger = &ctx.state.ledger;
    let joined = ledger.joined_by_archive().filter(|c| ledger.started.contains(&c.host));
    let begun: Vec<Certification> = ledger.restorable_certificates().chain(joined).cloned().collect();
    for certification in begun {
        let host = &certification.host;
        let started = ctx.state.ledger.started.contains(host);
        let has_joined = ctx.state.ledger.joined.contains_key(host);
        match ctx.looked.certificates.get(host) {
            Some(Fact::Known(facts)) => {
                if let Some(waiting) =
                    await_join_cleanup(ctx, host, facts.joining.as_ref()).filter(|_| started)
                {
                    return Some(waiting);
                }
                // If a node may be running, keep its certificates. Remove only the archive and the leftovers
                // of an interrupted join.
                let ours = if !started || start_failed(ctx.state, host) {
                    let ours = certification.fresh && !facts.present.is_empty();
                    facts.state != CertificateState::Untouched || !facts.leftovers.is_empty() || ours
                } else {
                    !has_joined && facts.present.iter().any(|name| name == ARCHIVE)
                };
                if !ours && facts.remains.is_empty() {
                    continue;
                }
            }
            Some(Fact::Unknown(why)) => {
                return Some(Verdict::Wait(format!(
                    "an inspection of the certificates of host {host} ({why})"
                )));
            }
            None => return Some(Verdict::Again),
        }
        let act = Act::RestoreCertificates { job: certification.clone() };
        if let (Some((last, ActResult::Done(_))), Some(Fact::Known(facts))) =
            (&ctx.state.ledger.last, ctx.looked.certificates.get(host))
            && *last == act
        {
            let left = facts.remains.iter().chain(&facts.leftovers).chain(&facts.present);
            return Some(Verdict::stop_with(
                StopReason::ActFailed,
                format!("certificates of host {host} were restored, but these files remain"),
                left.cloned().collect(),
                Vec::new(),
            ));
        }
        let what = format!("restoring the certificates of host {host}");
        let leftovers = match ctx.looked.certificates.get(host) {
            Some(Fact::Known(facts)) => facts.leftovers.as_slice(),
            _ => &[],
        };
        return Some(with_leftovers(verdict::attempt(ctx, act, &what), leftovers));
    }
    None
}
