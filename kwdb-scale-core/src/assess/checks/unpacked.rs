//! Says how much room the uncompressed copies of time-series ranges take on each receiver.

use super::{Check, Input, Problem, Severities, balances_series};
use crate::assess::flow::{Data, Load, series_replicas};
use crate::assess::{Context, Member, Severity, copies_series};
use crate::observation::unpacking::Footprint;
use crate::policy::PACK_COPIES;
use crate::words::size;

/// The estimates of shares work in whole bytes, so a replica counts as this many.
const WEIGHT_OF_REPLICA: u64 = 1 << 20;

/// Returns the estimate of the files that `receiver` gets. It is zero if copies are as large as their source.
pub(super) fn footprint(cx: &Context<'_>, receiver: &Member) -> Footprint {
    let Some(unpacking) = cx.unpacking() else { return Footprint::default() };
    unpacking.on_receiver(share_of_ranges(cx, receiver).unwrap_or(0.0))
}

/// Returns the fraction of all time-series ranges of which `receiver` gets a copy.
fn share_of_ranges(cx: &Context<'_>, receiver: &Member) -> Option<f64> {
    let ranges = cx.obs.ranges.known()?;
    let weight_on = |nodes: &[_]| series_replicas(ranges, nodes).saturating_mul(WEIGHT_OF_REPLICA);

    let loads = cx.leaving.iter().map(|node| Load {
        node: node.id,
        bytes: weight_on(&[*node]),
        data: &[Data::Series],
    });
    let mut weight = cx.flow().inflow(loads).onto(receiver).and_then(|share| share.expected).unwrap_or(0);
    if let Member::Host(host) = receiver
        && balances_series(cx.obs, cx.request)
    {
        let members = Vec::from_iter(cx.members_before());
        weight = weight.max(cx.bytes_on_new_host(host, &members, weight_on(&members)).unwrap_or(0));
    }

    let all = ranges.iter().filter(|range| range.is_series()).count();
    Some(weight as f64 / WEIGHT_OF_REPLICA as f64 / all.max(1) as f64)
}

/// Returns the cure that makes copies smaller, unless it is in use.
pub(super) fn advise_packing(cx: &Context<'_>) -> Option<String> {
    let may_help = cx.unpacking().is_some() && super::settings::is_off(cx, PACK_COPIES);
    may_help.then(|| format!("SET CLUSTER SETTING {PACK_COPIES} = true; lets receivers compress the copies"))
}

pub(super) const TS_COPIES: Check = Check {
    name: "ts-copies",
    what: "from V3.2.2 on: the most that [uncompressed copies](../releases.md#uncompressed-copies) take on a receiver",
    source: "ts_vgroup.cpp (observed on V3.4.0)",
    severities: Severities::for_changes(Severity::Info),
    inputs: &[Input::Cluster, Input::Hosts, Input::Series],
    run: note_peaks,
    ..Check::DEFAULT
};

fn note_peaks(cx: &Context<'_>) -> Vec<Problem> {
    let Some(unpacking) = cx.unpacking().filter(|_| copies_series(cx.obs, cx.change)) else {
        return Vec::new();
    };

    let hosts = cx.change.add.iter().map(|host| (format!("host {host}"), Member::Host(host.clone())));
    let members = cx.staying.iter().map(|node| (cx.name_of(node), Member::Node(node.id)));
    let peaks = hosts.chain(members).map(|(name, receiver)| (footprint(cx, &receiver).peak, name));
    let largest = peaks.rev().max_by_key(|(peak, _)| *peak);

    let packing = advise_packing(cx);
    let why = if packing.is_some() { "uncompressed" } else { "less compressed" };
    let message = match largest {
        _ if !unpacking.is_complete => format!(
            "receivers store time-series copies {why} at first, in room that was not measured: up to five ranges of each \
             database"
        ),
        Some((peak @ 1.., name)) => {
            format!(
                "receivers store time-series copies {why} at first: those on {name} take up to {}",
                size(peak)
            )
        }
        _ => return Vec::new(),
    };
    vec![Problem::new(message).evidence(packing)]
}
