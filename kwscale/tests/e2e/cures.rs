//! Mistakes whose printed cures are followed until the change succeeds.

use std::fs;

use kwdb_scale_sim::programs::write_program;

use crate::support::{Case, Out, REFUSED, TestLab, USAGE, with_host_line};

const SPEED: u32 = 40;
const ADD_N4: [&str; 5] = ["scale-out", "n4", "--certificates", "issue", "--no-await-balance"];

pub(crate) fn lead_to_a_scale_out(case: &Case) {
    let lab = case.lab(3, SPEED, &["--secure", "--ranges", "4"]);
    lab.lab_command("add", &[]);

    name_the_certificate_of_a_key_that_lies_apart(&lab);
    name_the_libraries_of_a_kwbase_built_from_source(&lab);
    let plan = lab.plan(&ADD_N4);
    replace_an_unusable_journal_directory(&lab, &plan);

    lab.kwscale(&["apply", &plan, "--yes"]).exit(0);
    assert_eq!(lab.status().members(), [1, 2, 3, 4]);
}

#[track_caller]
fn refusal(lab: &TestLab<'_>) -> Out {
    lab.kwscale(&[&["check"][..], &ADD_N4].concat()).exit(REFUSED)
}

fn name_the_certificate_of_a_key_that_lies_apart(lab: &TestLab<'_>) {
    let key = lab.path("ca.key");
    fs::rename(lab.inside("certs/ca.key"), &key).unwrap();
    lab.rewrite(|text| with_host_line(&text, "n4", &format!("certs_dir = {:?}", lab.path("n4-certs"))));
    lab.rewrite(|text| format!("{text}[certificates]\nca_key = {key:?}\nprogram = {:?}\n", lab.kwbase()));

    refusal(lab).says(&["[certificates-authority]", "name it as ca_crt"]);
    lab.rewrite(|text| text + "ca_crt = \"certs/ca.crt\"\n");
}

fn name_the_libraries_of_a_kwbase_built_from_source(lab: &TestLab<'_>) {
    let libraries = lab.path("lib");
    let program = lab.path("kwbase");
    let original = lab.host_key("n4", "program");
    let loader = format!(
        r#"#!/bin/sh
[ "$LD_LIBRARY_PATH" != '{libraries}' ] || exec '{original}' "$@"
echo "$0: error while loading shared libraries: libkwdbts2.so: cannot open shared object file" >&2
exit 127
"#
    );
    write_program(&program, &loader, 0o755).unwrap();
    lab.rewrite(|text| {
        let (members, from_n4) = text.split_at(text.find("name = \"n4\"").unwrap());
        members.to_owned() + &from_n4.replacen(&original, &program, 1)
    });

    let line = refusal(lab).excerpt("env = {", "}").replace("/PATH/TO/lib", &libraries);
    lab.rewrite(|text| with_host_line(&text, "n4", &line));
}

fn replace_an_unusable_journal_directory(lab: &TestLab<'_>, plan: &str) {
    // Not even root can write there.
    const READ_ONLY: &str = "\"/proc/self\"";
    lab.rewrite(|text| text.replace("\"kwscale-journal\"", READ_ONLY));

    // The option is no cure, because the lock stays in the configured directory.
    let other = lab.path("journals");
    lab.kwscale(&["apply", plan, "--yes", "--journal", &other])
        .exit(USAGE)
        .says(&["give another as `journal`"]);
    lab.rewrite(|text| text.replace(READ_ONLY, &format!("{other:?}")));
}

pub(crate) fn single_replica_cluster_is_never_told_to_shrink(case: &Case) {
    let lab = case.lab(3, SPEED, &["--single-replica"]);
    let mut answers = vec![lab.kwscale(&["ok-to-stop", "n1"]), lab.kwscale(&["safe-to-wipe", "n2"])];

    lab.kwscale(&["check", "scale-in", "n3"]).exit(REFUSED).says(&["move its store"]);

    lab.lab_command("kill", &["n2"]);
    case.until("n2 is dead", 60, || lab.kwscale(&["status"]).stdout.contains(" dead "));
    answers.push(lab.kwscale(&["status"]));

    for answer in answers {
        let text = answer.says(&["move its store"]).to_string();
        assert!(["scale it in", "--gone", "--rows"].iter().all(|advice| !text.contains(advice)), "{text}");
    }
}

pub(crate) fn one_of_three_members_was_marked_by_hand(case: &Case) {
    let lab = case.lab(3, SPEED, &["--ranges", "4"]);
    let mark = format!(
        "{:?} node decommission 3 --wait=none --insecure --host={}",
        lab.kwbase(),
        lab.listen_addr("n1")
    );
    let await_advice = |words: &str| {
        case.until(words, 60, || lab.kwscale(&["status"]).stderr.contains(words));
        lab.kwscale(&["status"])
    };

    case.paste(&mark).exit(0);
    lab.lab_command("kill", &["n3"]);
    await_advice("start it on its store").says(&["kwscale recommission"]);
    lab.lab_command("restart", &["n3"]);
    let change = await_advice("cannot finish").excerpt("replace 3", "HOST").replace("HOST", "n4");
    lab.kwscale(&["recommission", "3"]).exit(0);
    assert_eq!(lab.status().members(), [1, 2, 3]);

    lab.lab_command("add", &[]);
    lab.change(&Vec::from_iter(change.split(' ')));
    assert_eq!(lab.status().members(), [1, 2, 4]);
}
