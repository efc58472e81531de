//! Reports on the rounds of a one-by-one replacement as a whole.

use super::Problem;
use crate::assess::{Context, Member, Round, rounds};

pub(super) fn list_rounds(cx: &Context<'_>) -> Vec<Problem> {
    let rounds = rounds(cx.request, cx.change);
    if !cx.request.operation.is_one_by_one() || rounds.len() < 2 {
        return Vec::new();
    }

    let lines =
        rounds.iter().zip(1..).map(|(round, number)| format!("round {number}: {}", describe(cx, round)));
    vec![Problem::new(format!("the nodes are replaced in {} rounds", rounds.len())).evidence(lines)]
}

fn describe(cx: &Context<'_>, round: &Round) -> String {
    let leaving = round.leave.iter().filter_map(|id| cx.obs.nodes.get(id));
    let joining = Member::list(cx.obs, [], &round.join);

    let events = joining.into_iter().chain(Member::list(cx.obs, leaving, &[])).map(|(member, locality)| {
        let locality = locality.filter(|locality| !locality.tiers().is_empty());
        let place = locality.map(|locality| format!(" at {locality}")).unwrap_or_default();
        match member {
            Member::Host(host) => format!("host {host} joins{place}"),
            Member::Node(node) => format!("{node} leaves{place}"),
        }
    });
    Vec::from_iter(events).join("; ")
}
