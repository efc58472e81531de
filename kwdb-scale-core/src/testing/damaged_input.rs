//! Damaged plans, journals, start commands and zone configurations cause no panic.

use crate::host_facts::StartLine;
use crate::journal::{self, JournalRecord, Ledger, Record, StopReason};
use crate::observation::zone::ZoneSet;
use crate::plan::{self, Plan};
use crate::rows::ZoneRow;
use crate::start_command::{Arguments, Environment, SharedFlags, split};
use crate::testing::mutation::survives;

const JOURNALS: [&str; 2] = [
    include_str!("../../tests/data/journals/paused.jsonl"),
    include_str!("../../tests/data/journals/clear-data.jsonl"),
];

#[test]
fn mutated_journals_and_plans_cause_no_panic() {
    let plan_json_of = |text: &str| match journal::decode(text).unwrap().remove(0).record {
        Record::Begun { plan } => plan.to_json().unwrap(),
        other => panic!("a journal begins with its plan, not with {other:?}"),
    };
    let plans = JOURNALS.map(plan_json_of);

    // `survives` passes mutations of these samples to the closure, and fails if it panics.
    survives(&[JOURNALS[0], JOURNALS[1], &plans[0], &plans[1]], |text| {
        let _ = journal::decode(text);
        let _ = Plan::from_json(text);

        // The calls above reject most mutations by their checksums. A forger could correct those, so also use
        // the values without that check.
        if let Ok(plan) = serde_json::from_str::<Plan>(text) {
            plan::check(&plan, None);
            let _ = plan.to_string();
        }
        let records =
            Vec::from_iter(text.lines().filter_map(|line| serde_json::from_str::<JournalRecord>(line).ok()));
        if let Ok(ledger) = Ledger::replay(records.iter().map(|entry| &entry.record)) {
            ledger.standing(StopReason::Cancelled);
        }
    });
}

/// `survives` damages the command at random, and calls the closure with each result.
#[test]
fn mutated_start_commands_cause_no_panic() {
    let command = "sh -c exec /usr/bin/kwbase start $A --max-offset=0s250ms --cluster-name 'a' -s path=/d,attrs=ssd:x \
                   --listen-addr=[::1]:26257 --advertise-addr=\"db1\" --locality=region=a,zone=${B} -j a:1,b # end";
    let env_file = "\
A=--insecure
B=b";

    survives(&[command], |text| {
        let words = Environment::from_file(env_file).expand(split(text));
        SharedFlags::parse(&words);
        StartLine::from_command(&words);
        Arguments::parse(&words).attributes();
    });
}

/// `survives` damages the zone configurations of a real cluster at random, and calls the closure with each
/// result.
#[test]
fn mutated_zone_configurations_cause_no_panic() {
    let mut observed = csv::Reader::from_reader(&include_bytes!("../../tests/data/observed/zones.csv")[..]);
    let rows = Vec::from_iter(observed.records().map(Result::unwrap));

    let full_config_sql_column = 9;
    survives(&Vec::from_iter(rows.iter().map(|row| &row[full_config_sql_column])), |text| {
        let sql = Some(text.to_owned());
        let row = ZoneRow {
            target: Some("RANGE default".into()),
            raw_config_sql: sql.clone(),
            full_config_sql: sql,
            ..ZoneRow::default()
        };
        for zone in ZoneSet::build(&[row]).iter() {
            zone.constraints_text();
            zone.cure_without_constraints();
            zone.constraint_cure(&[&"region=a".into()]);
            zone.lease_cure(&[&"region=a".into()]);
        }
    });
}
