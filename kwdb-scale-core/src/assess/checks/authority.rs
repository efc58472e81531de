//! Checks on the certificate authority (CA) that issues certificates for joining hosts, if the request asks
//! for them.

use jiff::SignedDuration;

use super::subjects::comma_separated;
use super::{Cause, Check, InRepair, Input, PAGE, Problem, Severities};
use crate::assess::{Choice, Context, Retry, Severity};
use crate::fact::Fact;
use crate::host_facts::x509::{Certificate, EXPIRES_SOON, brief};
use crate::host_facts::{AuthorityFacts, HostFacts, KeyMatch};
use crate::request::Certificates;
use crate::topology::HostName;

/// A CA needs this much time left to issue a certificate, whose lifetime is a number of hours.
const SHORTEST_USABLE: SignedDuration = SignedDuration::from_hours(2);

const AWAITED_FACT: &str = "the authority that issues certificates";

/// Advice that is appended to each cure that needs the CA's key.
pub(super) const KEY_LOST: &str =
    "without any copy of the CA's key, see \"If the key is lost\" in docs/machines.md";

/// File name of the CA's certificate in a certificate directory.
pub(super) const CA: &str = "ca.crt";

pub(super) fn creates_certificates(cx: &Context<'_>) -> bool {
    !cx.request.options.certificates.is_present() && !cx.change.add.is_empty()
}

pub(super) fn method_for(host: &HostFacts) -> Choice {
    if host.archive_only { Choice::ArchiveCertificates } else { Choice::IssueCertificates }
}

pub(super) const CERTIFICATES_AUTHORITY: Check = Check {
    name: "certificates-authority",
    what: "requested certificates can be made, by the cluster's own CA, which has 30 days left; a repair \
           needs only two hours",
    source: PAGE,
    severities: Severities::for_joins(Severity::Refuse),
    repair: InRepair::Refuses(Cause::Failure),
    inputs: &[Input::Cluster, Input::Hosts],
    run: check_can_issue,
    ..Check::DEFAULT
};

fn check_can_issue(cx: &Context<'_>) -> Vec<Problem> {
    if !creates_certificates(cx) {
        return Vec::new();
    }
    if let Some(problem) = insecure_hosts_problem(cx).or_else(|| archive_only_problem(cx)) {
        return vec![problem];
    }

    let method = cx.request.options.certificates;
    let cure = format!(
        "{}, or put the certificates on the host yourself and request none; {KEY_LOST}",
        Choice::AuthorityKey
    );
    match &cx.obs.authority {
        None => {
            let message = format!("certificates were requested ({method}), but no CA is configured");
            vec![Problem::new(message).cure(cure).choices([Choice::AuthorityKey])]
        }
        Some(Fact::Unknown(why)) => {
            let message = format!("certificates were requested ({method}), but cannot be made: {why}");
            let cure = match other_key_holders(cx).as_slice() {
                [] => format!(
                    "if the CA's certificate is not beside its key, name it as ca_crt; otherwise {cure}"
                ),
                hosts => format!("set ca_host to a host that has a ca.key too: {}", comma_separated(hosts)),
            };
            let problem = Problem::new(message).caused_by(why).cure(cure);
            vec![problem.choices([Choice::AuthorityKey]).retry(retry_when_changed())]
        }
        Some(Fact::Known(facts)) => issuing_problems(cx, facts),
    }
}

fn insecure_hosts_problem(cx: &Context<'_>) -> Option<Problem> {
    let insecure: Vec<&HostName> =
        cx.change.add.iter().filter(|host| cx.host_facts(host).is_some_and(|facts| !facts.secure)).collect();
    if insecure.is_empty() {
        return None;
    }

    let method = cx.request.options.certificates;
    let message = format!(
        "certificates were requested ({method}), but {} is configured for an insecure cluster",
        comma_separated(insecure)
    );
    Some(Problem::new(message).cure("request no certificates, or configure the hosts as secure"))
}

/// Returns a problem if the request issues certificates for hosts that join by `deploy.sh`. That script makes
/// its own, from an archive with the CA's private key.
fn archive_only_problem(cx: &Context<'_>) -> Option<Problem> {
    if cx.request.options.certificates != Certificates::Issue {
        return None;
    }

    let facts = cx.obs.authority.as_ref()?.known()?;
    let hosts: Vec<&HostName> =
        cx.change.add.iter().filter(|host| facts.archive_only.contains(*host)).collect();
    if hosts.is_empty() {
        return None;
    }

    let message = format!(
        "certificates cannot be issued for {}: deploy.sh join makes them itself from the CA's private key",
        comma_separated(hosts)
    );
    let cure = format!("request {}, or use method = \"kwbase\" for the host", Choice::ArchiveCertificates);
    Some(Problem::new(message).cure(cure).choices([Choice::ArchiveCertificates]))
}

fn other_key_holders<'a>(cx: &Context<'a>) -> Vec<&'a HostName> {
    let has_key = |facts: &HostFacts| facts.certificates().is_some_and(|dir| dir.file("ca.key").is_some());
    let others =
        cx.obs.hosts.iter().filter(|(host, _)| cx.request.inventory.authority.as_ref() != Some(*host));
    others.filter(|(_, facts)| facts.known().is_some_and(has_key)).map(|(host, _)| host).collect()
}

pub(super) fn existing_ca_certificates<'a>(cx: &Context<'a>) -> Vec<(&'a HostName, &'a Certificate)> {
    let others = cx.obs.hosts.iter().filter(|(host, _)| !cx.change.add.contains(host));
    others
        .filter_map(|(host, facts)| match facts.known()?.certificates()?.certificate(CA) {
            Fact::Known(ca) => Some((host, ca)),
            Fact::Unknown(_) => None,
        })
        .collect()
}

/// Checks the CA `fingerprint` against the hosts that are not joining. If none of them has that CA, returns
/// one of them and the fingerprint of its CA. Returns `None` if one has it, or if no CA is known.
pub(super) fn conflicting_ca<'a>(cx: &Context<'a>, fingerprint: &str) -> Option<(&'a HostName, &'a str)> {
    let known = existing_ca_certificates(cx);
    if known.iter().any(|(_, other)| other.is_or_has(fingerprint)) {
        return None;
    }
    known.into_iter().next().map(|(host, ca)| (host, ca.fingerprint.as_str()))
}

fn key_damage(facts: &AuthorityFacts) -> Option<&'static str> {
    match facts.key {
        Some(Fact::Known(KeyMatch::Differs)) => Some("its key does not match its certificate"),
        Some(Fact::Known(KeyMatch::NoKey)) => {
            Some("its key is not a PEM private key, or is truncated or encrypted")
        }
        Some(Fact::Known(KeyMatch::Fits) | Fact::Unknown(_)) | None => None,
    }
}

fn trust_problem(facts: &AuthorityFacts) -> Option<Problem> {
    let mut others = Vec::new();
    let mut unknown = Vec::new();
    let mut is_trusted = false;
    for (who, trusts) in &facts.trusted {
        match trusts {
            Fact::Known(fingerprint) if *fingerprint == facts.fingerprint => is_trusted = true,
            Fact::Known(fingerprint) => others.push(format!("{who} trusts {}", brief(fingerprint))),
            Fact::Unknown(why) => unknown.push(format!("{who}: {why}")),
        }
    }

    let place = &facts.place;
    if !others.is_empty() {
        let message = format!(
            "the CA on {place} ({}) is not the one that the cluster trusts",
            brief(&facts.fingerprint)
        );
        let cure = "configure the location of the key of the cluster's own CA";
        return Some(Problem::new(message).evidence(others).cure(cure).retry(retry_when_changed()));
    }
    if is_trusted {
        return None;
    }

    let message = format!("whether the CA on {place} is the cluster's is unknown");
    let cure = "configure the host of a member, or your own ca.crt, so that the two can be compared";
    Some(Problem::new(message).evidence(unknown).cure(cure).retry(retry_when_changed()))
}

fn trust_and_key_problems(facts: &AuthorityFacts) -> Vec<Problem> {
    let place = &facts.place;
    let mut found = Vec::from_iter(trust_problem(facts));

    if let Some(damage) = key_damage(facts) {
        found.push(
            Problem::new(format!("the CA on {place} cannot sign certificates: {damage}"))
                .cure("name the file that holds the private key of the cluster's ca.crt")
                .retry(retry_when_changed()),
        );
    }

    match &facts.can_sign {
        Fact::Known(true) => {}
        Fact::Known(false) => found.push(
            Problem::new(format!("the CA's private key cannot be read on {place}"))
                .cure(
                    "name the file that holds ca.key, and set sudo = true for its host if the login may \
                     not read it",
                )
                .retry(retry_when_changed()),
        ),
        Fact::Unknown(why) => {
            found.push(Problem::unknown(&format!("whether {place} can sign certificates"), why));
        }
    }
    found
}

fn retry_when_changed() -> Retry {
    Retry::WhenFactChanges(AWAITED_FACT.to_owned())
}

/// Like [`trust_and_key_problems`], as lines of text, and also reports a key that could not be compared with
/// the certificate. Empty if the CA and its key are verified.
pub(super) fn why_unverified(facts: &AuthorityFacts) -> Vec<String> {
    let place = &facts.place;
    let mut lines: Vec<String> = trust_and_key_problems(facts)
        .into_iter()
        .flat_map(|doubt| [doubt.message].into_iter().chain(doubt.evidence))
        .collect();
    if let (Some(Fact::Unknown(why)), Fact::Known(true)) = (&facts.key, &facts.can_sign) {
        lines.push(format!("whether the key on {place} is that of the CA's certificate: {why}"));
    }
    lines
}

fn issuing_problems(cx: &Context<'_>, facts: &AuthorityFacts) -> Vec<Problem> {
    let mut found = trust_and_key_problems(facts);
    let place = &facts.place;

    if let (Some(Fact::Unknown(why)), Certificates::Issue) = (&facts.build, cx.request.options.certificates) {
        found.push(
            Problem::new(format!("certificates cannot be made on {place}: {why}"))
                .cure(format!(
                    "{}, or request {}, which are made on the new host",
                    Choice::IssuingProgram,
                    Choice::ArchiveCertificates
                ))
                .choices([Choice::IssuingProgram, Choice::ArchiveCertificates])
                .retry(retry_when_changed()),
        );
    }

    found.extend(expiry_problem(cx, facts));
    found
}

/// Returns a problem if the CA expires soon. A repair only gets a warning while enough time is left: its new
/// certificates then expire together with the CA.
fn expiry_problem(cx: &Context<'_>, facts: &AuthorityFacts) -> Option<Problem> {
    let left = facts.not_after.duration_since(*cx.obs.server_time.known()?);
    if left >= EXPIRES_SOON {
        return None;
    }

    let problem =
        Problem::new(format!("the CA's certificate on {} expires at {}", facts.place, facts.not_after));
    Some(if cx.is_repair() && left >= SHORTEST_USABLE {
        problem.cure("renew the CA and all certificates right after the repair").warn_if(true)
    } else {
        problem.cure("renew the CA on the whole cluster before hosts join")
    })
}

pub(super) const CERTIFICATES_KEY_TRAVELS: Check = Check {
    name: "certificates-key-travels",
    what: "the CA's private key stays where it is",
    source: PAGE,
    severities: Severities::for_joins(Severity::Warn),
    inputs: &[Input::Cluster, Input::Hosts],
    run: warn_key_is_copied,
    ..Check::DEFAULT
};

fn warn_key_is_copied(cx: &Context<'_>) -> Vec<Problem> {
    if !creates_certificates(cx) || cx.request.options.certificates != Certificates::Archive {
        return Vec::new();
    }

    let authority = cx.obs.authority.as_ref().and_then(Fact::known);
    let place = authority.map_or("its holder", |facts| facts.place.as_str());
    let all_need_archive =
        authority.is_some_and(|facts| cx.change.add.iter().all(|host| facts.archive_only.contains(host)));
    let ask = if all_need_archive { "use method = \"kwbase\" for them, with" } else { "request" };
    let cure = format!("{ask} {}, so that the key is not copied", Choice::IssueCertificates);

    let hosts: Vec<String> = cx.change.add.iter().map(|h| format!("host {h}")).collect();
    let message =
        format!("the private key of the cluster's CA will be copied from {place} to {}", hosts.join(", "));
    vec![
        Problem::new(message)
            .evidence(["anyone who has it can impersonate any node or user of the cluster".to_owned()])
            .cure(cure)
            .choices([Choice::IssueCertificates]),
    ]
}
