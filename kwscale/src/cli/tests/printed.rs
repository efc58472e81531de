//! Each duration, size and time that we print is accepted as input.

use std::path::Path;

use clap::Parser as _;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale::core::words::{about, parse_size, size};
use kwdb_scale::{ClusterSpec, Rate, in_words};
use proptest::prelude::*;

use crate::cli::{Cli, Command, change_line, request};
use crate::property;
use crate::when::{clock, date_and_time, until};

/// Returns the values of a duration in each table of `cluster.toml` that has one.
fn read_as_sql_hook_and_policy_deadlines(dir: &Path, text: &str) -> [Option<SignedDuration>; 3] {
    let file = dir.join("cluster.toml");
    let tables = format!(
        "
        [cluster]
        secure = false
        seeds = ['h:1']

        [sql]
        deadline = '{text}'

        [hooks]
        joined = ['true']
        deadline = '{text}'

        [policy]
        empty_deadline = '{text}'
        "
    );
    std::fs::write(&file, tables).unwrap();

    let spec = ClusterSpec::read(file).unwrap();
    [spec.sql.deadline, spec.hooks.deadline, Some(spec.policy.empty_deadline)]
}

proptest! {
    #![proptest_config(property::config(256))]

    /// The durations are up to a few minutes, about a day, or about a year.
    #[test]
    fn printed_duration_is_accepted_by_options_and_by_cluster_toml(
        seconds in prop_oneof![1..200_i64, 200..90_000_i64, 90_000..30_000_000_i64]
    ) {
        let dir = tempfile::tempdir().unwrap();
        let duration = SignedDuration::from_secs(seconds);
        let estimate = about(duration).replace("about ", "");

        for text in [in_words(duration), estimate, format!("{duration:#}"), duration.to_string()] {
            // This is the parser of `--wait-healthy`. The text is rounded, so it may be off by a quarter.
            let read = request::wait(&text).unwrap();
            prop_assert!((read - duration).abs() <= duration / 4, "{text} is {read}");

            prop_assert_eq!(read_as_sql_hook_and_policy_deadlines(dir.path(), &text), [Some(read); 3]);
            prop_assert!(until(&text).is_ok(), "--until takes a duration too");
        }
    }

    /// The printed size is rounded, so it may be off by about 5 %.
    #[test]
    fn printed_size_is_accepted_as_a_size_and_as_a_rate(mantissa in 1024..2048_u64, exponent in 10..30) {
        // This covers the valid rates, from 1 MiB to 1 TiB.
        let bytes = mantissa << exponent;
        let text = size(bytes);
        let just_over_5_percent = bytes / 19;
        prop_assert!(parse_size(&text).unwrap().abs_diff(bytes) <= just_over_5_percent);

        // `Rate::new` rounds in the same way, so the rates are exactly equal.
        for rate in [text.clone(), format!("{text}/s"), text.replace(' ', "")] {
            prop_assert_eq!(rate.parse::<Rate>().ok(), Some(Rate::new(bytes).unwrap()));
        }
    }

    /// The times are up to a day, or about a year, from now. `clock` prints a time without its seconds.
    #[test]
    fn printed_time_is_read_as_the_same_minute(minutes in prop_oneof![5..1_440_i64, 1_440..500_000_i64]) {
        let at = Timestamp::now() + SignedDuration::from_mins(minutes);
        for text in [clock(at), date_and_time(at), at.to_string(), at.strftime("%Y-%m-%d %H:%M:%SZ").to_string()] {
            prop_assert_eq!(clock(until(&text).unwrap()), clock(at));
        }
    }
}

#[test]
fn printed_list_of_names_can_be_pasted_with_or_without_quotes() {
    let unquoted: &[&str] = &["n3,", "n5"];
    let quoted: &[&str] = &["n3, n5"];

    for names in [unquoted, quoted] {
        let cli = Cli::parse_from([&["kwscale", "plan", "scale-in"], names].concat());
        let Command::Plan { options, change } = cli.command else { panic!("not a plan") };
        assert_eq!(change_line(&options.change(&change)), "scale-in n3 n5");
    }
}
