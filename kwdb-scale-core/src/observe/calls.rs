//! Turns the calls of ports into replies and facts.

use std::future::poll_fn;
use std::task::Poll;

use jiff::SignedDuration;

use crate::fact::Fact;
use crate::observation::Reply;
use crate::ports::distance::unless_silent_on;
use crate::ports::{AuthorityFacts, CertificateControl, Clock, FactSource, PortError, PortErrorKind};
use crate::rows::{Answer, Query};
use crate::topology::{Address, HostName};

/// Deadline for inspecting certificates, so that a hung issuer cannot block the poll. It spans several of the
/// port's own deadlines.
pub(crate) const CERTIFICATES_DEADLINE: SignedDuration = SignedDuration::from_mins(3);

/// A quick query that takes longer shows a login or a busy server, and not the distance.
pub(crate) const LONGEST_ROUND_TRIP: SignedDuration = SignedDuration::from_secs(1);

/// Returns the time for which a call has kept the server or the link busy.
pub(crate) fn without_round_trip(took: SignedDuration, round_trip: SignedDuration) -> SignedDuration {
    took.saturating_sub(round_trip).max(SignedDuration::ZERO)
}

/// Returns `None` for the streams or pipes of a release that has no table of them, which is no fault of the gateway.
pub(crate) fn reply_if_supported(
    gateway: &Address,
    query: &Query,
    result: Result<Answer, PortError>,
) -> Option<Reply> {
    let is_unsupported = result.as_ref().is_err_and(|e| e.kind() == PortErrorKind::Unsupported);
    if is_unsupported && matches!(query, Query::Streams | Query::Pipes) {
        return None;
    }

    let result = result.map_err(|e| with_address(&e.chain(), gateway));
    Some(Reply { gateway: gateway.clone(), query: query.clone(), result })
}

pub(super) async fn fetch_reply(facts: &dyn FactSource, gateway: &Address, query: Query) -> Reply {
    let result = facts.fetch(gateway, &query).await.map_err(|e| format!("{gateway}: {}", e.chain()));
    Reply { gateway: gateway.clone(), query, result }
}

/// Returns the query that is needed to interpret the replies of one gateway, if there is one.
pub(crate) fn follow_up_query(replies: &[Reply]) -> Option<Query> {
    replies.iter().find_map(|reply| reply.result.as_ref().ok()?.rows.follow_up())
}

/// Yields once, so that the poll's other queries can run even if the clock's sleep returns immediately.
pub(crate) async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

pub(crate) fn fact_from<T>(result: Result<T, PortError>) -> Fact<T> {
    result.map_or_else(|e| Fact::Unknown(e.chain()), Fact::Known)
}

/// A slow link extends the deadline, so this is only for reads.
pub(crate) async fn read_within<T>(
    clock: &dyn Clock,
    deadline: SignedDuration,
    what: &str,
    call: impl Future<Output = Result<T, PortError>>,
) -> Result<T, PortError> {
    let result = unless_silent_on(clock, deadline.unsigned_abs(), call).await;
    result.unwrap_or_else(|| Err(deadline_error(what, deadline)))
}

pub(crate) fn deadline_error(what: &str, deadline: SignedDuration) -> PortError {
    PortError::new(PortErrorKind::Deadline, format!("{what} did not finish within {deadline:#}"))
}

/// Inspects the CA. Returns `None` if no CA is configured.
pub(crate) async fn inspect_authority(
    port: Option<&dyn CertificateControl>,
    members: &[HostName],
    clock: Option<&dyn Clock>,
) -> Option<Result<AuthorityFacts, PortError>> {
    let reading = port.filter(|port| port.issues())?.authority(members);
    let facts = match clock {
        Some(clock) => read_within(clock, CERTIFICATES_DEADLINE, "the certificate check", reading).await,
        None => reading.await,
    };
    Some(facts)
}

pub(crate) fn with_address(error: &str, gateway: &Address) -> String {
    if error.contains(gateway.as_str()) { error.to_owned() } else { format!("{gateway}: {error}") }
}
