//! Snapshot tests of the reports. Their figures are made up.

use super::*;

const OUR_NAME: &str = "kwscale, pace fast";

const LATENCY: Percentiles = Percentiles {
    client_p99_ms: Some(20.0),
    read_p99_ms: Some(12.0),
    write_p99_ms: Some(34.0),
    longest_ms: Some(1500.0),
    over_a_second: Some(2),
    busy_per_second: Some(480.0),
};
const UNMEASURED: Percentiles = Percentiles {
    client_p99_ms: None,
    read_p99_ms: None,
    write_p99_ms: None,
    longest_ms: None,
    over_a_second: None,
    busy_per_second: None,
};

#[test]
fn scale_in_report_has_a_ratio_under_each_time_that_both_methods_have() {
    // The fields that end in `_s` are times. The commands of KWDB's manual (`documented`) have no
    // `noticed_s`, so only that column must lack a ratio.
    let documented = scale_in::Measurement {
        empty_s: Some(100.0),
        noticed_s: None,
        told_s: 120.0,
        whole_s: 125.0,
        fewest_replicas: Some(3),
        replicas: Some(58),
        latency: LATENCY,
        forecast: None,
    };
    let kwscale = scale_in::Measurement {
        empty_s: Some(25.0),
        noticed_s: Some(26.0),
        told_s: 48.0,
        whole_s: 75.0,
        fewest_replicas: None,
        latency: UNMEASURED,
        ..documented.clone()
    };
    let report = scale_in::Report {
        schema: "",
        ranges: 80,
        documented,
        kwscale,
        ratio: 0.6,
        bytes: Some(1 << 30),
        runs: Vec::new(),
    };

    insta::assert_snapshot!("scale_in", report.text(OUR_NAME));
}

#[test]
fn scale_out_report_has_no_ratio_of_times_if_the_data_has_not_spread() {
    let documented = scale_out::Measurement {
        // The moves ended before the new node had 90 % of its share of the replicas.
        spread_s: None,
        whole_s: 2.0,
        moves: 40,
        bytes: None,
        limit_s: None,
        latency: LATENCY,
        forecast: None,
    };
    let kwscale = scale_out::Measurement {
        spread_s: Some(150.0),
        whole_s: 160.0,
        moves: 60,
        bytes: Some(1 << 30),
        limit_s: Some(128.0),
        latency: UNMEASURED,
        forecast: None,
    };
    let report =
        scale_out::Report { schema: "", ranges: 80, documented, kwscale, ratio: None, runs: Vec::new() };

    insta::assert_snapshot!("scale_out", report.text(OUR_NAME));
}

#[test]
fn repair_report_shows_a_lower_bound_if_the_documented_commands_were_given_up() {
    // `at_risk_s` is the time until every range had three live replicas again. The commands of KWDB's manual
    // were given up after 900 s without reaching that, so the report must say "over 900.0 s".
    let documented = repair::Measurement { at_risk_s: None, whole_s: 900.0, leases: 20, latency: LATENCY };
    let kwscale =
        repair::Measurement { at_risk_s: Some(90.0), whole_s: 100.0, leases: 21, latency: UNMEASURED };
    let report = repair::Report {
        schema: "",
        members: 4,
        ranges: 80,
        documented,
        kwscale,
        ratio: Some(0.1),
        runs: Vec::new(),
    };

    insta::assert_snapshot!("repair", report.text(OUR_NAME));
}
