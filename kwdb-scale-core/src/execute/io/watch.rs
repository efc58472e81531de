//! The concurrent work of the driver that keeps the guard from waiting behind a gateway, a host or a scan.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::{Either, join_all, select, select_all};
use jiff::{SignedDuration, Timestamp};

use super::perform::{perform_act, perform_poll};
use crate::execute::event::{Look, Looked, Order};
use crate::execute::machine::Machine;
use crate::journal::ActResult;
use crate::observation::Reply;
use crate::observation::roll_call;
use crate::observe::calls::yield_now;
use crate::ports::{Gateway, PortError, PortErrorKind, Ports};
use crate::topology::NodeId;
use crate::util::time::later;

/// Interval at which each member is asked, and at which the answers are judged.
const INTERVAL: SignedDuration = SignedDuration::from_millis(500);
/// Time for which the answer of a member counts, while its next one is outstanding.
const ANSWER_LASTS: SignedDuration = SignedDuration::from_millis(1_500);
/// Time after which the guard's recommission is also sent to the next member.
const NEXT_MEMBER_AFTER: SignedDuration = SignedDuration::from_secs(3);

/// The latest replies of each member, with the time of their arrival.
#[derive(Default)]
struct Answers(Mutex<BTreeMap<NodeId, (Timestamp, Vec<Reply>)>>);

impl Answers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Timestamp, Vec<Reply>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the answers that are older than [`ANSWER_LASTS`], and returns the others.
    fn recent(&self, now: Timestamp) -> Vec<Reply> {
        let mut answers = self.lock();
        answers.retain(|_, (arrived, _)| now.duration_since(*arrived) <= ANSWER_LASTS);
        answers.values().flat_map(|(_, replies)| replies.clone()).collect()
    }
}

/// Awaits `work`, and meanwhile asks the members for their liveness if the guard needs that. If their answers
/// call for a recommission first (an "emergency"), abandons `work` and returns them as the error.
///
/// Work that ends within the first interval causes no further query.
pub(super) async fn unless_emergency<T>(
    ports: &Ports,
    machine: &Machine,
    work: impl Future<Output = T>,
) -> Result<T, Box<Looked>> {
    if !machine.needs_watch() {
        return Ok(work.await);
    }

    match select(pin!(work), pin!(await_emergency(ports, machine))).await {
        Either::Left((result, _)) => Ok(result),
        Either::Right((replies, _)) => Err(Box::new(Looked { replies, ..Looked::default() })),
    }
}

/// Keeps asking the members for liveness. Returns their replies only when the guard must act on them.
async fn await_emergency(ports: &Ports, machine: &Machine) -> Vec<Reply> {
    sleep(ports, INTERVAL).await;

    // Each member is asked by itself, so that a silent one delays no other.
    let answers = Answers::default();
    let members = machine.ranked_members(ports.clock.now());
    let mut asking = pin!(join_all(members.into_iter().map(|member| keep_asking(ports, member, &answers))));

    loop {
        if let Either::Left(_) = select(asking.as_mut(), pin!(sleep(ports, INTERVAL))).await {
            // The asking ends only if there is no member to ask.
            return pending().await;
        }

        let now = ports.clock.now();
        let replies = answers.recent(now);
        if machine.is_emergency(now, &replies) {
            return replies;
        }
    }
}

async fn keep_asking(ports: &Ports, member: &Gateway, answers: &Answers) {
    let look = Look { asks: roll_call::asks([member]), ..Look::default() };
    loop {
        let replies = perform_poll(ports, &look).await.replies;
        answers.lock().insert(member.node, (ports.clock.now(), replies));
        sleep(ports, INTERVAL).await;
    }
}

/// Sends the guard's recommission to one member after another, without waiting for those that are slow.
///
/// Returns the first success or else an error, and the members that have not answered.
pub(super) async fn recommission_through_any(
    ports: &Ports,
    machine: &Machine,
    order: &Order,
) -> (Result<ActResult, PortError>, Vec<NodeId>) {
    let send = |via: &Gateway| {
        let order = Order { via: via.clone(), ..order.clone() };
        async move { (order.via.node, perform_act(ports, machine.ledger(), &order).await) }.boxed()
    };
    let mut others = machine.ranked_members(ports.clock.now());
    others.retain(|member| member.node != order.via.node);
    let mut others = others.into_iter().peekable();

    let mut calls = vec![send(&order.via)];
    let mut unanswered = vec![order.via.node];
    let mut most_telling_error: Option<PortError> = None;
    loop {
        let has_others = others.peek().is_some();
        let next_is_due =
            async { if has_others { sleep(ports, NEXT_MEMBER_AFTER).await } else { pending().await } };
        let answer = match select(select_all(&mut calls), pin!(next_is_due)).await {
            Either::Left((first_finished, _)) => {
                let ((member, result), index, _) = first_finished;
                Some((index, member, result))
            }
            Either::Right(_) => None,
        };

        if let Some((index, member, result)) = answer {
            drop(calls.remove(index));
            // A call that has timed out or lost its connection may still arrive, so it stays unanswered.
            let may_arrive_late = result.as_ref().is_err_and(|error| error.kind().may_arrive_late());
            if !may_arrive_late {
                unanswered.retain(|other| *other != member);
            }

            let error = match result {
                Ok(done) => return (Ok(done), unanswered),
                Err(error) => match most_telling_error.take() {
                    Some(earlier) if error_rank(&earlier) > error_rank(&error) => earlier,
                    _ => error,
                },
            };
            if calls.is_empty() && !has_others {
                return (Err(error), unanswered);
            }
            most_telling_error = Some(error);
        }

        if let Some(member) = others.next() {
            calls.push(send(member));
            unanswered.push(member.node);
        }
    }
}

/// Ranks the errors that the members have given for the guard's recommission. The highest is reported. A
/// transient one says the least, because the member that is down always gives one. Rejected credentials rank
/// below other permanent errors, because reporting them ends the attempts.
fn error_rank(error: &PortError) -> u8 {
    match error.kind() {
        kind if kind.is_transient() => 0,
        PortErrorKind::Authentication => 1,
        _ => 2,
    }
}

/// Sleeps beside calls to ports. Always yields, so that those run even if the clock returns immediately.
async fn sleep(ports: &Ports, length: SignedDuration) {
    ports.clock.await_deadline(later(ports.clock.now(), length)).await;
    yield_now().await;
}
