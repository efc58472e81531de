mod printed;

use clap::CommandFactory;
use kwdb_scale::core::request::Goal;
use kwdb_scale::{NodeRef, OldData};

use super::*;
use crate::failure::Exit;

#[test]
fn clap_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn parses_a_scale_in_whose_options_follow_its_nodes() {
    let line =
        "kwscale plan scale-in 4 n2 -o p.json --wait-healthy 30s --format json --cluster c.toml --drain";
    let cli = Cli::try_parse_from(line.split(' ')).unwrap();

    assert_eq!(cli.global.format, Format::Json);
    let Command::Plan { options, change } = cli.command else { panic!("not a plan") };
    assert_eq!(options.wait_healthy, Some(SignedDuration::from_secs(30)));
    assert!(options.drain);
    assert!(options.options().await_balance, "an option that is not given keeps its default");

    let Goal::ScaleIn { nodes } = change.operation() else { panic!("not a scale-in") };
    assert_eq!(nodes, [NodeRef::parse("4"), NodeRef::Host("n2".into())]);
}

#[test]
fn only_a_risk_can_be_accepted() {
    let goal_of = |line: &str| {
        let Command::Plan { options, change } = Cli::try_parse_from(line.split(' ')).unwrap().command else {
            panic!("not a plan")
        };
        options.change(&change).goal().clone()
    };
    assert_eq!(
        goal_of("kwscale plan scale-in --accept streams,replica-rows 4"),
        goal_of("kwscale plan scale-in 4 --streams ignore --short-replicas ignore")
    );

    for line in ["kwscale check scale-in 4 --accept members-remain", "kwscale resume --accept stream"] {
        let error = Cli::try_parse_from(line.split(' ')).unwrap_err().to_string();
        assert!(error.contains("these are: replica-rows, "), "{error}");
    }
}

#[test]
fn host_after_wipe_old_data_is_not_taken_for_its_optional_value() {
    let cli = Cli::try_parse_from("kwscale plan scale-out --wipe-old-data n5".split(' ')).unwrap();
    let Command::Plan { options, .. } = cli.command else { panic!("not a plan") };
    assert_eq!(
        options.options().old_data,
        OldData::MoveAside,
        "the option without a value moves the data aside"
    );
}

#[test]
fn accepts_a_global_option_before_the_subcommand() {
    let global_option_first = "kwscale --cluster c.toml plan replace 4 --with n5";
    assert!(Cli::try_parse_from(global_option_first.split(' ')).is_ok());
}

const OPTIONS_FOR_JOINING: [&str; 4] =
    ["--certificates issue", "--certificates archive", "--wipe-old-data", "--no-await-balance"];
const OPTIONS_FOR_LEAVING: [&str; 3] = ["--finish leave-drained", "--drain", "--batch 2"];

/// Returns the exit code and the message, if `option` is rejected because it has no effect on `change`.
fn no_effect_error(change: &str, option: &str) -> Option<(Exit, String)> {
    let cli = Cli::try_parse_from(format!("kwscale plan {change} {option}").split_whitespace()).unwrap();
    let Command::Plan { options, change } = cli.command else { panic!("not a plan") };
    options.reject_ineffective(&change).err().map(|failure| (failure.exit, failure.message))
}

#[test]
fn rejects_options_that_have_no_effect_on_the_change() {
    for (change, why, ineffective) in [
        ("scale-in 4", "scale-in, in which no host joins", &OPTIONS_FOR_JOINING[..]),
        ("scale-out n5", "scale-out, in which no node leaves", &OPTIONS_FOR_LEAVING[..]),
    ] {
        for option in ineffective {
            let (exit, message) = no_effect_error(change, option).unwrap();
            let name = option.split(' ').next().unwrap();
            assert_eq!(exit, Exit::Usage);
            assert!(message.starts_with(&format!("{name} has no effect")), "{message}");
            assert!(message.contains(why), "{message}");
        }
    }
}

#[test]
fn one_message_names_all_options_that_have_no_effect() {
    let (_, message) = no_effect_error("scale-in 4", "--wipe-old-data --certificates issue").unwrap();
    assert!(message.starts_with("--certificates and --wipe-old-data have no effect"), "{message}");
}

#[test]
fn accepts_options_that_have_an_effect_on_the_change() {
    for option in OPTIONS_FOR_JOINING.iter().chain(&OPTIONS_FOR_LEAVING) {
        assert_eq!(no_effect_error("replace 4 --with n5", option), None);
    }
    for option in OPTIONS_FOR_JOINING {
        assert_eq!(no_effect_error("scale-out n5", option), None);
    }
    for option in OPTIONS_FOR_LEAVING {
        assert_eq!(no_effect_error("scale-in 4", option), None);
    }
}

#[test]
fn accepts_options_that_apply_to_any_change_or_repeat_a_default() {
    let for_any_change = "--redistribution off --pace full";
    let defaults = "--certificates present --finish stop";
    let options = format!("{for_any_change} {defaults}");

    assert_eq!(no_effect_error("scale-in 4", &options), None);
    assert_eq!(no_effect_error("scale-out n5", &options), None);
}

#[test]
fn formatting_a_parsed_change_gives_the_same_arguments() {
    for line in [
        "scale-in 4 n5 --finish leave-drained --drain --redistribution off --pace server --batch 2",
        "scale-in 4 --gone --redistribution off-during --pace full --rate 128MiB",
        "scale-out n5 n6 --certificates issue --wipe-old-data --no-await-balance",
        "replace 4 --with n5 --gone --certificates archive --wipe-old-data=delete",
        "replace 3 4 --with n5 n6 --one-by-one",
        "reach n1 n2 n3 --one-by-one",
    ] {
        let cli = Cli::try_parse_from(format!("kwscale plan {line}").split(' ')).unwrap();
        let Command::Plan { options, change } = cli.command else { panic!("not a plan") };
        assert_eq!(change_line(&options.change(&change)), line);
    }
}

#[test]
fn invalid_batch_size_reports_the_valid_range() {
    let above_u32_max = "4294967296";
    for batch in ["0", "-1", "x", above_u32_max] {
        let line = ["kwscale", "plan", "scale-in", "4", &format!("--batch={batch}")];
        let error = Cli::try_parse_from(line).unwrap_err().to_string();
        assert!(error.contains("--batch"), "{error}");
        assert!(error.contains("expected a number of nodes from 1 to"), "{error}");
    }
}

#[test]
fn rejects_invalid_command_lines() {
    for line in [
        "kwscale",
        "kwscale plan scale-in",
        "kwscale plan replace 4", // Lacks `--with`.
        "kwscale plan scale-out n5 --finish vanish",
        "kwscale lab up --dir d", // Lacks `--nodes`.
        "kwscale lab up --dir d --nodes 0",
        "kwscale recommission",
        "kwscale status --wait-healthy",
        "kwscale plan scale-in 4 --wait-healthy -5s",
        "kwscale plan scale-in 4 --wait-healthy 99999999999h",
        "kwscale plan scale-in 4 --wait-healthy soon",
        "kwscale plan scale-out n5 --wipe-old-data=all",
        "kwscale plan scale-in 4 --rate 128", // Lacks a unit.
        "kwscale plan scale-in 4 --rate 0MiB",
        "kwscale resume --undo --until 4h",
        "kwscale ok-to-stop",
        "kwscale exec",
        "kwscale exec --hosts-file h",
        "kwscale exec --script s --command true",
        "kwscale exec --script s --to x",
        "kwscale exec --put f",             // Lacks `--to`.
        "kwscale exec --script s --user u", // Lacks `--hosts-file`.
        "kwscale exec --script s --rounds 0",
        "kwscale exec --script s --at-once 0",
        "kwscale exec --script s --deadline 0s",
    ] {
        assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
    }
}
