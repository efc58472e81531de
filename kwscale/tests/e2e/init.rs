//! Tests of `init`, `completions`, and the response time of `status`.

use std::fs;

use crate::support::{Case, REFUSED, TestLab, USAGE};
use kwdb_scale::core::topology::release::{Capabilities, Feature};

const SPEED: u32 = 40;

pub(crate) fn writes_a_working_configuration(case: &Case) {
    let lab = case.lab(4, SPEED, &[]);
    let file = lab.path("found.toml");
    let seed = lab.listen_addr("n2");

    lab.kwscale_with(&file, &["init", "--seed", &seed]).exit(0).says(&[
        "n1, n2, n3, n4",
        "next: kwscale status",
        "found.toml",
    ]);
    lab.kwscale_with(&file, &["check", "scale-in", "n4"]).exit(0);
    assert_same_host_settings_as_the_lab(case, &lab, &file);

    existing_file_is_not_overwritten(&lab, &file, &seed);
    nothing_is_written_without_a_seed_that_answers(&lab);
}

fn assert_same_host_settings_as_the_lab(case: &Case, lab: &TestLab<'_>, file: &str) {
    let read = |path: &str| fs::read_to_string(path).unwrap().parse::<toml::Table>().unwrap();
    let own = read(&lab.cluster_file());
    let found = read(file);
    let mut keys = vec!["name", "listen_addr", "http_addr", "stores", "pid_file"];
    if Capabilities::of(Some(case.release())).has(Feature::BrpcAddr) {
        keys.push("brpc_addr");
    }

    let hosts = own["host"].as_array().unwrap().iter().zip(found["host"].as_array().unwrap());
    for (own, found) in hosts {
        for &key in &keys {
            assert_eq!(own[key], found[key], "{key}");
        }
    }
    for key in ["program", "cache", "max_sql_memory"] {
        assert_eq!(own["host"][0][key], found["defaults"][key], "{key}");
    }
}

fn existing_file_is_not_overwritten(lab: &TestLab<'_>, file: &str, seed: &str) {
    let before = fs::read_to_string(file).unwrap();
    lab.kwscale_with(file, &["init", "--seed", seed]).exit(USAGE).says(&["already exists", "--cluster"]);
    assert_eq!(fs::read_to_string(file).unwrap(), before);
}

fn nothing_is_written_without_a_seed_that_answers(lab: &TestLab<'_>) {
    let other = lab.path("other.toml");
    lab.kwscale_with(&other, &["init"]).exit(USAGE).says(&["--seed", "kwscale init --seed"]);
    lab.kwscale_with(&other, &["init", "--seed", "127.0.0.1"]).exit(USAGE).says(&["such as 10.0.0.1:26257"]);
    lab.kwscale_with(&other, &["init", "--seed", "127.0.0.1:1"]).exit(REFUSED).says(&["127.0.0.1:1"]);
    assert!(!std::path::Path::new(&other).exists());
}

pub(crate) fn needs_certs_for_a_secure_cluster(case: &Case) {
    let lab = case.lab(4, SPEED, &["--secure"]);
    let file = lab.path("found.toml");
    let seed = lab.listen_addr("n1");
    let certs = lab.inside("certs").display().to_string();

    lab.kwscale_with(&file, &["init", "--seed", &seed])
        .exit(REFUSED)
        .says(&["secure mode", "add --certs DIR"]);

    lab.kwscale_with(&file, &["init", "--seed", &seed, "--certs", &certs]).exit(0);
    lab.kwscale_with(&file, &["check", "scale-in", "n4"]).exit(0);
}

/// Without a quorum, `status` names each address that failed. The tests of the SQL source show that their
/// timeouts do not add up.
pub(crate) fn status_fails_without_a_quorum(case: &Case) {
    let lab = case.lab(5, SPEED, &[]);
    lab.kwscale(&["status"]).exit(0);

    let majority = ["n3", "n4", "n5"];
    let dead_addresses = majority.map(|name| lab.listen_addr(name));
    for name in majority {
        lab.lab_command("kill", &[name]);
    }
    // Wait until the killed nodes' liveness expires.
    case.until("nobody answers", 30, || lab.kwscale(&["status"]).code == Some(REFUSED));

    // On a busy machine, a host can miss the short deadline of that report.
    case.until("every host has answered", 60, || {
        let report = lab.kwscale(&["status"]).exit(REFUSED).stdout;
        report.contains("running: n1, n2") && report.contains("stopped: n3, n4, n5; start each")
    });

    let out = lab.kwscale(&["status", "--verbose"]).exit(REFUSED).says(&["sent nothing"]);
    assert!(dead_addresses.iter().all(|address| out.stderr.contains(address)), "{}", out.stderr);
}

pub(crate) fn completions_are_generated_for_every_shell(case: &Case) {
    let home = tempfile::tempdir().unwrap();
    for (shell, typical_text) in [
        ("bash", "complete -F"),
        ("zsh", "#compdef kwscale"),
        ("fish", "complete -c kwscale"),
        ("elvish", "edit:"),
        ("powershell", "Register-ArgumentCompleter"),
    ] {
        let script = case.kwscale(&["completions", shell]).exit(0).says(&[typical_text, "scale-in"]).stdout;
        fs::write(home.path().join(shell), script).unwrap();
    }

    script_for_bash_completes_subcommands(case, &home);
    help_says_where_to_install_the_scripts(case);
    unsupported_shell_is_rejected(case);
}

fn script_for_bash_completes_subcommands(case: &Case, home: &tempfile::TempDir) {
    // Complete `kwscale plan scale-` in bash.
    let bash = format!(
        "source {}/bash && COMP_WORDS=(kwscale plan scale-) COMP_CWORD=2 && _kwscale kwscale scale- plan && echo \"${{COMPREPLY[@]}}\"",
        home.path().display()
    );
    case.run(std::path::Path::new("bash"), &["-c", &bash]).exit(0).says(&["scale-out", "scale-in"]);
}

fn help_says_where_to_install_the_scripts(case: &Case) {
    case.kwscale(&["completions", "--help"]).exit(0).says(&["bash-completion/completions/kwscale", "fpath"]);
}

fn unsupported_shell_is_rejected(case: &Case) {
    case.kwscale(&["completions", "tcsh"]).exit(USAGE).says(&["bash", "fish"]);
}

pub(crate) fn mistakes_in_cluster_toml_get_working_cures(case: &Case) {
    let lab = case.lab(3, SPEED, &[]);
    lab.lab_command("add", &[]);

    flag_with_a_space_is_refused_then_corrected(&lab);
    corrected_host_is_accepted_with_an_environment_variable(case, &lab);
    status_warns_that_the_journal_path_is_not_expanded(&lab);
}

fn flag_with_a_space_is_refused_then_corrected(lab: &TestLab<'_>) {
    // The file ends with the table of n4, so appended keys belong to that host.
    lab.rewrite(|text| text + "extra_flags = [\"--buffer-pool-size 4096\"]\n");
    lab.kwscale(&["check", "scale-out", "n4"]).exit(REFUSED).says(&["[host-extra-flags]", "--name=value"]);
    lab.rewrite(|text| text.replace("-size 4096", "-size=4096"));
}

fn corrected_host_is_accepted_with_an_environment_variable(case: &Case, lab: &TestLab<'_>) {
    // The hosts of real nodes have variables already.
    lab.rewrite(|text| match case.real {
        Some(_) => text.replace("env = {", "env = { A = \"100\","),
        None => text + "env = { A = \"100\" }\n",
    });
    lab.plan(&["scale-out", "n4"]);
}

fn status_warns_that_the_journal_path_is_not_expanded(lab: &TestLab<'_>) {
    lab.rewrite(|text| text.replace("kwscale-journal", "~/j"));
    lab.kwscale(&["status"]).exit(0).says(&["~ is not expanded in journal"]);
    lab.rewrite(|text| text.replace("~/j", "$HOME/j"));
    lab.kwscale(&["status"]).exit(0).says(&["$HOME is not expanded in journal"]);
}
