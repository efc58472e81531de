//! Compares the plan of a whole replacement with the plans of its rounds, each made when its turn has come.

use kwdb_scale::core::assess::Assessment;
use kwdb_scale::{Change, Finding, Severity};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::site::{GIB, LARGE, Machine, Site, one_by_one};

const LOCALITIES: [&str; 2] = ["locality-majority", "locality-machine"];
const CONSTRAINTS: [&str; 3] = ["constraints-block", "constraints-name", "batch-too-large"];
const DISKS: [&str; 5] = ["disk-full", "disk-projected", "disk-free", "disk-of-new-host", "ts-disk-full"];

#[derive(Clone, Debug)]
struct Case {
    members: Vec<Machine>,
    spares: Vec<Machine>,
    constraint: Option<&'static str>,
    leaving: Vec<u16>,
    batch: u32,
}

fn cases() -> impl Strategy<Value = Case> {
    let zones = select(vec!["abc", "aabc", "abcd", "aabbc", "aabbcc", "aaabcd"]);
    let zones = zones.prop_flat_map(|letters| Just(Vec::from_iter(letters.chars())).prop_shuffle());
    let constraint = prop_oneof![
        2 => Just(None),
        2 => Just(Some("{+zone=a: 1, +zone=b: 1, +zone=c: 1}")),
        1 => Just(Some("{+zone=c: 1}")),
        1 => Just(Some("[-zone=e]")),
    ];

    (zones, constraint, 1..=3_u32).prop_flat_map(|(zones, constraint, batch)| {
        let members = Vec::from_iter(zones.iter().map(|zone| machine(Just(*zone), 5..8)));
        let numbers = Vec::from_iter(1..=zones.len() as u16);
        let leaving = subsequence(numbers, 2..=zones.len()).prop_shuffle();

        (members, leaving).prop_flat_map(move |(members, leaving)| {
            spares_for(&members, &leaving).prop_map(move |spares| Case {
                members: members.clone(),
                spares,
                constraint,
                leaving: leaving.clone(),
                batch: batch.min(leaving.len() as u32 - 1),
            })
        })
    })
}

/// One in four machines has a small disk.
fn machine(
    zone: impl Strategy<Value = char>,
    small_gib: std::ops::Range<u64>,
) -> impl Strategy<Value = Machine> {
    let disk = prop_oneof![3 => Just(LARGE), 1 => small_gib.prop_map(|gib| gib * GIB)];
    (zone, disk).prop_map(|(zone, disk)| Machine { zone, disk })
}

/// Most spares are in the zones of the leaving nodes. There may be one more, or one fewer.
fn spares_for(members: &[Machine], leaving: &[u16]) -> impl Strategy<Value = Vec<Machine>> + use<> {
    let zones = leaving.iter().map(|number| members[usize::from(*number) - 1].zone).chain(['a']);
    let spare = |zone| machine(prop_oneof![4 => Just(zone), 1 => select(vec!['a', 'b', 'c', 'e'])], 2..7);
    let count =
        prop_oneof![4 => Just(leaving.len()), 1 => Just(leaving.len() + 1), 1 => Just(leaving.len() - 1)];

    let spares =
        (Vec::from_iter(zones.map(spare)), count).prop_map(|(spares, count)| spares[..count].to_vec());
    spares.prop_shuffle()
}

fn on_subject<'a>(assessment: &'a Assessment, checks: &[&str]) -> Vec<&'a Finding> {
    let findings = assessment.findings.iter().filter(|finding| finding.severity > Severity::Info);
    findings.filter(|finding| checks.contains(&finding.check.as_str())).collect()
}

#[track_caller]
fn assert_whole_plan_has_said_it(whole: &Assessment, round: &Assessment) {
    let said = Vec::from_iter(whole.findings.iter().map(ToString::to_string)).join("\n");

    for finding in on_subject(round, &[&LOCALITIES[..], &CONSTRAINTS[..]].concat()) {
        assert!(
            whole.verdicts().get(&finding.check) >= Some(&finding.severity),
            "{finding}\nbut only:\n{said}"
        );
    }
    // KWDB chooses among equal members at random, so a disk near a limit may fail another of these checks.
    if let Some(finding) = on_subject(round, &DISKS).first() {
        assert!(!on_subject(whole, &DISKS).is_empty(), "{finding}\nbut only:\n{said}");
    }
}

async fn check(case: Case) {
    let site = Site::new(&case.members, &case.spares, case.constraint);
    let first_spare = case.members.len() as u16 + 1;
    let hosts = Vec::from_iter((first_spare..).take(case.spares.len()));
    let change = one_by_one(&case.leaving, &hosts, case.batch).accept("locality-majority");

    let whole = site.assess(&change).await;
    let is_refused = |assessment: &Assessment| {
        let checks = [
            &CONSTRAINTS[..],
            &DISKS[..],
            &["members-remain", "two-gateways", "zone-need", "ranges-replicated"],
        ]
        .concat();
        assessment.refusals().any(|finding| checks.contains(&finding.check.as_str()))
    };
    let has_warned_of_disks = !on_subject(&whole, &DISKS).is_empty();
    let has_warned = has_warned_of_disks || whole.verdicts().contains_key("locality-majority");
    if !is_refused(&whole) && !has_warned_of_disks {
        site.fork().await.carry_out(change).await.unwrap();
    }

    let mut joining = whole.change.add.chunks(case.batch as usize);
    let mut leaving = whole.change.remove.chunks(case.batch as usize);
    while let (hosts, nodes) = (joining.next().unwrap_or_default(), leaving.next().unwrap_or_default())
        && hosts.len() + nodes.len() > 0
    {
        let round = match (hosts.to_vec(), nodes.to_vec()) {
            (hosts, nodes) if nodes.is_empty() => Change::add(hosts),
            (hosts, nodes) if hosts.is_empty() => Change::remove(nodes),
            (hosts, nodes) => Change::replace(nodes, hosts),
        };
        let round = round.accept("locality-majority");
        let alone = site.assess(&round).await;
        assert_whole_plan_has_said_it(&whole, &alone);
        if is_refused(&alone) {
            return assert!(is_refused(&whole) || has_warned_of_disks, "{:#?}", alone.findings);
        }

        let survivors = site.ranges_that_survive_any_zone().await;
        if let Err(stop) = site.carry_out(round).await {
            return assert!(has_warned_of_disks, "{stop}");
        }
        assert!(has_warned || survivors.is_subset(&site.ranges_that_survive_any_zone().await));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..crate::property::config(120) })]

    #[test]
    #[ignore = "slow"]
    fn whole_plan_says_what_the_plans_of_its_rounds_would(case in cases()) {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(check(case));
    }
}
