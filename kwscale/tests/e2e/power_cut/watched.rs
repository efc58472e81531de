//! A site under a controller loses its power.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::Site;
use super::meters::SpecialFloats;
use crate::controller::{set_desired_members, start_patient_instance};
use crate::support::Case;

const BALANCING: &str = "SHOW CLUSTER SETTING kv.allocator.ts_consider_rebalance.enabled";

pub(crate) fn controller_holds_balancing_and_pages_until_the_cure(case: &Case) {
    let site = Site::new(case, SpecialFloats::InFirstBatch);
    let lab = &site.lab;
    let is_balancing = || lab.ask("n2", BALANCING).ok().map(|rows| rows[0][0].starts_with('t'));
    set_desired_members(lab, "n1 n2 n3");
    let before = start_patient_instance(case, &lab.cluster_file());
    case.until("the controller has seen the members", 120, || before.stderr().contains("nothing to do"));

    // The service shares the cut, and the only complete replicas are on the member that boots late.
    let synced = site.cut_power();
    before.signal(Signal::KILL);
    let after = start_patient_instance(case, &lab.cluster_file());
    let began = Instant::now();
    site.start(&["n2", "n3"]);
    case.until("balancing is held", 60, || is_balancing() == Some(false));
    println!("balancing was held at most {:?} after the nodes were started", began.elapsed());

    std::thread::sleep(Duration::from_secs(60));
    site.start(&["n1"]);
    case.until("a page names the short replicas", 400, || {
        after
            .stderr()
            .lines()
            .any(|line| line.starts_with("alert:") && line.contains("time-series rows that"))
    });
    assert_eq!(is_balancing(), Some(false));

    let rows = site.read_any_replica(synced);
    site.cure(&super::MEMBERS);
    case.until("the page is closed", 120, || after.stderr().contains("cleared: since the"));
    site.assert_every_replica_has(&rows);
    assert_eq!(is_balancing(), Some(true));
    println!("{}", after.stderr());
}
