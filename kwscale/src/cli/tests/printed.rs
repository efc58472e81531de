//! Each duration, size and time that we print is accepted as input.

use std::path::Path;

use clap::Parser as _;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale::{ClusterSpec, Rate};
use kwdb_scale_core::words::{about, in_words, parse_size, size};
use proptest::prelude::*;

use crate::cli::{Cli, Command, change_line, request};
use crate::property;
use crate::when::{clock, date_and_time, until};

/// Returns the values of a duration in each table of `cluster.toml` that has one.
fn read_from_file(dir: &Path, text: &str) -> [Option<SignedDuration>; 3] {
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

    /// Every printed form of a duration is accepted by options and by the file. Rounding may cost a quarter.
    /// The ranges reach a few minutes, about a day, and about a year.
    #[test]
    fn durations(seconds in prop_oneof![1..200_i64, 200..90_000_i64, 90_000..30_000_000_i64]) {
        let dir = tempfile::tempdir().unwrap();
        let duration = SignedDuration::from_secs(seconds);
        let estimate = about(duration).replace("about ", "");

        for text in [in_words(duration), estimate, format!("{duration:#}"), duration.to_string()] {
            let read = request::wait(&text).unwrap();
            prop_assert!((read - duration).abs() <= duration / 4, "{text} is {read}");

            // The text is tried as a deadline in three tables of `cluster.toml`.
            prop_assert_eq!(read_from_file(dir.path(), &text), [Some(read); 3]);
            prop_assert!(until(&text).is_ok(), "--until takes a duration too");
        }
    }

    /// A printed size is accepted as a size and as a rate. Rounding may cost about 5 %.
    #[test]
    fn sizes(digits in 1024..2048_u64, power in 10..30) {
        // This covers the valid rates, from 1 MiB to 1 TiB.
        let bytes = digits << power;
        let text = size(bytes);
        let just_over_5_percent = bytes / 19;
        prop_assert!(parse_size(&text).unwrap().abs_diff(bytes) <= just_over_5_percent);

        // `Rate::new` rounds in the same way, so the rates are exactly equal.
        for rate in [text.clone(), format!("{text}/s"), text.replace(' ', "")] {
            prop_assert_eq!(rate.parse::<Rate>().ok(), Some(Rate::new(bytes).unwrap()));
        }
    }

    /// Every printed form of a time is accepted by `--until`, and means the same minute. The ranges reach
    /// a day and about a year.
    #[test]
    fn times(minutes in prop_oneof![5..1_440_i64, 1_440..500_000_i64]) {
        let at = Timestamp::now() + SignedDuration::from_mins(minutes);
        for text in [clock(at), date_and_time(at), at.to_string(), at.strftime("%Y-%m-%d %H:%M:%SZ").to_string()] {
            prop_assert_eq!(clock(until(&text).unwrap()), clock(at));
        }
    }
}

/// A list that is printed as `n3, n5` can be pasted, with or without quotes.
#[test]
fn lists_of_names() {
    for names in [&["n3,", "n5"][..], &["n3, n5"]] {
        let cli = Cli::parse_from([&["kwscale", "plan", "scale-in"], names].concat());
        let Command::Plan { options, change } = cli.command else { panic!("not a plan") };
        assert_eq!(change_line(&options.goal(&change), options.options()), "scale-in n3 n5");
    }
}
