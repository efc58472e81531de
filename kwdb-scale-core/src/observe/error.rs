//! Words the failures of all seeds as one error.

use crate::observe::seeds::SeedRules;
use crate::ports::{PortError, PortErrorKind};
use crate::topology::Address;

/// The error when no seed answers.
#[derive(Debug, thiserror::Error)]
#[error("the cluster cannot be read{}", summarize_errors(.tried))]
#[non_exhaustive]
pub struct ObserveError {
    /// The gateways that were tried, with their errors. If the members reject us, those without an answer are
    /// left out.
    pub tried: Vec<(Address, PortErrorKind, String)>,
    /// The last error.
    #[source]
    pub last: PortError,
}

/// Summarizes the errors of several gateways. Returns an empty string for a single gateway, whose error is
/// the source.
fn summarize_errors(tried: &[(Address, PortErrorKind, String)]) -> String {
    if tried.len() < 2 {
        return String::new();
    }

    let mut by_message: Vec<(&str, Vec<&str>)> = Vec::new();
    for (address, kind, text) in tried {
        let message = bare_message(text, *kind, address);
        match by_message.iter_mut().find(|(other, _)| *other == message) {
            Some((_, addresses)) => addresses.push(address.as_str()),
            None => by_message.push((message, vec![address.as_str()])),
        }
    }
    let groups: Vec<String> = by_message
        .into_iter()
        .map(|(message, addresses)| format!("{}: {message}", addresses.join(", ")))
        .collect();
    let mut summary = format!(": {}", groups.join("; "));

    // Without a quorum, the nodes that run accept connections, but no login.
    let has_error = |kind: PortErrorKind| tried.iter().any(|(_, other, _)| *other == kind);
    if has_error(PortErrorKind::Deadline) {
        summary.push_str(
            "; a cluster answers only while most of its members see each other, and not for up to a minute after \
             a death or a split: retry, then check the network between the members, their processes and their disks",
        );
    }
    if has_error(PortErrorKind::Unreachable) {
        summary.push_str(
            "; if the members run, this machine may be cut off from them; if a node exits at each start, read \
             logs/kwbase.log in its store, and \"A node exits at each start\" in docs/failures.md",
        );
    }
    summary
}

/// Strips the gateway's address from the start of an error message. A transient error also loses the hint at
/// its end, because the summary has one for all of them.
fn bare_message<'a>(text: &'a str, kind: PortErrorKind, gateway: &Address) -> &'a str {
    let text = text.strip_prefix(gateway.as_str()).map_or(text, |rest| rest.trim_start_matches(": "));
    if kind.is_transient() { text.split(" (").next().unwrap_or(text) } else { text }
}

impl ObserveError {
    /// Combines the failures of all seeds. The last one decides whether a caller waits and retries.
    pub(super) fn new(mut failures: Vec<(Address, PortError)>, rules: &SeedRules) -> Self {
        let lasting = Vec::from_iter(
            failures.iter().map(|(_, error)| error.kind()).filter(|kind| !kind.is_transient()),
        );
        if lasting.len() > 1 || lasting.iter().any(|kind| rules.affects_every_seed(*kind)) {
            // The members reject us. The transient error of a host without a node must not hide that.
            failures.retain(|(_, error)| !error.kind().is_transient());
        } else if rules.cluster_id.is_some() {
            // A single rejection may come from another cluster. Put the transient errors last, because those
            // members may return.
            failures.sort_by_key(|(_, error)| error.kind().is_transient());
        }

        let tried =
            failures.iter().map(|(seed, error)| (seed.clone(), error.kind(), error.chain())).collect();
        let last = match failures.pop() {
            Some((_, error)) => error,
            None => {
                PortError::new(PortErrorKind::Config, "no seed is configured; give at least one SQL address")
            }
        };
        Self { tried, last }
    }

    /// Returns the category of the last error.
    pub fn kind(&self) -> PortErrorKind {
        self.last.kind()
    }

    /// Formats this error and all its causes on one line, like [`PortError::chain`].
    pub fn chain(&self) -> String {
        match self.tried.len() {
            0 | 1 => format!("{self}: {}", self.last.chain()),
            // The summary already includes the last error.
            _ => self.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The address of a gateway, and the kind and the text of its error.
    type GatewayFailure = (&'static str, PortErrorKind, &'static str);

    fn timed_out(at: &'static str) -> GatewayFailure {
        (at, PortErrorKind::Deadline, "said nothing for 8 s (it hangs)")
    }

    fn refused(at: &'static str) -> GatewayFailure {
        (at, PortErrorKind::Unreachable, "cannot connect: refused (is the node up?)")
    }

    fn error_message(failures: &[GatewayFailure]) -> String {
        let tried =
            failures.iter().map(|(at, kind, text)| (Address::new(*at), *kind, format!("{at}: {text}")));
        let last = failures.last().map_or("", |(_, _, text)| text);
        ObserveError { tried: tried.collect(), last: PortError::new(PortErrorKind::Unreachable, last) }
            .chain()
    }

    #[test]
    fn error_groups_the_gateways_that_failed_in_the_same_way() {
        let message = error_message(&[timed_out("a:1"), refused("b:1"), refused("c:1")]);

        // The timeout adds the advice about a split, and the refusals add that this machine may be cut off.
        assert_eq!(
            message,
            "the cluster cannot be read: a:1: said nothing for 8 s; b:1, c:1: cannot connect: refused; a cluster answers only while \
             most of its members see each other, and not for up to a minute after a death or a split: retry, then check \
             the network between the members, their processes and their disks; if the members run, this machine may be cut off from them; \
             if a node exits at each start, read logs/kwbase.log in its store, and \"A node exits at each start\" in \
             docs/failures.md"
        );
    }

    /// Only a timeout suggests a node that runs but lacks a quorum.
    #[test]
    fn refused_connections_do_not_suggest_a_network_split() {
        let message = error_message(&[refused("b:1"), refused("c:1")]);

        assert!(!message.contains("split"), "{message}");
    }

    /// The timeout's own text ends with the hint "(it hangs)", which a summary of several gateways omits.
    #[test]
    fn error_of_a_single_gateway_keeps_its_hint() {
        let message = error_message(&[timed_out("a:1")]);

        assert!(message.contains("it hangs"), "{message}");
    }
}
