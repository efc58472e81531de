//! Configurations whose seeds are unreachable, or whose hosts spell the nodes' addresses differently.

use rustix::process::Signal;

use crate::support::{Case, REFUSED, STEP_THAT_EMPTIES_THE_NODE, TestLab, USAGE, copy_from, with_host_line};

const SPEED: u32 = 40;
const DEAD_SEED: &str = "127.0.0.1:1";

/// Replaces the seeds in a configuration, and converts it to Windows line endings.
fn with_seeds(text: &str, seeds: &[&str]) -> String {
    let line =
        |line: &str| if line.starts_with("seeds") { format!("seeds = {seeds:?}") } else { line.to_owned() };
    text.lines().map(line).collect::<Vec<_>>().join("\r\n")
}

fn without_hosts(text: &str) -> &str {
    text.split("[[host]]").next().unwrap()
}

/// The seeds are the addresses in `cluster.toml` at which `kwscale` first contacts the cluster. If none
/// belongs to a remaining member, it finds one through a leaving seed, a configured host, or the plan in the
/// journal.
pub(crate) fn finds_a_member_although_the_seeds_are_gone(case: &Case) {
    let lab = case.gated_lab(4, &["--ranges", "10"]);
    lab.set_control("rpc");

    unusable_seeds_are_named_and_skipped(&lab);
    resume_finds_a_member_in_the_journal(case, &lab);
    seed_of_the_removed_node_is_named_with_its_host(&lab);
}

fn unusable_seeds_are_named_and_skipped(lab: &TestLab<'_>) {
    const WARNING: &str = "no member runs at seed 127.0.0.1:1";
    const BYTE_ORDER_MARK: char = '\u{feff}';
    let leaving = lab.listen_addr("n4");

    let stale = lab.edited("stale.toml", |text| with_seeds(&text, &[DEAD_SEED, &leaving]));
    for node in ["4", "n4"] {
        lab.kwscale_with(&stale, &["check", "scale-in", node, "--wait-healthy", "90s"])
            .exit(0)
            .says(&[WARNING]);
    }

    let gone =
        lab.edited("gone.toml", |text| format!("{BYTE_ORDER_MARK}{}", with_seeds(&text, &[DEAD_SEED])));
    lab.kwscale_with(&gone, &["status"]).exit(0).says(&[WARNING]);

    let unresolvable =
        lab.edited("nameless.toml", |text| with_seeds(&text, &["gone.invalid:26257", &leaving]));
    lab.kwscale_with(&unresolvable, &["status"]).exit(0).says(&["cannot resolve seed gone.invalid:26257"]);
}

fn resume_finds_a_member_in_the_journal(case: &Case, lab: &TestLab<'_>) {
    let bare = lab.edited("bare.toml", |text| with_seeds(without_hosts(&text), &[DEAD_SEED]));
    lab.kwscale_with(&bare, &["status"]).exit(REFUSED).says(&["cannot be read"]);

    for (resume, class) in [(&["resume", "--undo", "--yes"][..], "member"), (&["resume", "--yes"], "removed")]
    {
        let plan = lab.plan(&["scale-in", "4", "--pace", "server"]);
        let running = lab.start_until(&["apply", &plan, "--yes"], STEP_THAT_EMPTIES_THE_NODE, copy_from(4));
        running.signal(Signal::KILL);
        running.end(case);

        if class == "removed" {
            lab.release();
        }
        lab.kwscale_with(&bare, resume).exit(0);
        assert_eq!(lab.status().class(4), class);
    }
}

fn seed_of_the_removed_node_is_named_with_its_host(lab: &TestLab<'_>) {
    let [removed, member] = ["n4", "n2"].map(|host| lab.listen_addr(host).replace("127.0.0.1", "localhost"));
    let named =
        lab.edited("named.toml", |text| with_seeds(&text, &[&removed, &lab.listen_addr("n1"), &member]));

    lab.kwscale_with(&named, &["status"])
        .exit(0)
        .says(&[&format!("no member runs at seed {removed} (host n4)")]);
}

pub(crate) fn addresses_match_in_any_letter_case_but_aliases_are_refused(case: &Case) {
    let lab = case.lab(3, SPEED, &["--ranges", "4"]);
    lab.lab_command("add", &[]);

    host_that_only_advertises_its_port_is_told_to_listen_there(&lab);
    n4_joins_and_matches_in_another_letter_case(&lab);
    alias_of_n1_is_refused(&lab);

    n4_is_stopped_and_safe_to_wipe_after_its_scale_in(&lab);
}

fn host_that_only_advertises_its_port_is_told_to_listen_there(lab: &TestLab<'_>) {
    lab.kwscale(&["check", "scale-out", "n9"]).exit(REFUSED).says(&["[[host]]", "listen_addr = \"0.0.0.0:"]);

    let address = lab.listen_addr("n4");
    let listens = format!("listen_addr = \"{address}\"");
    let advertises = format!("advertise_addr = \"{address}\"");
    let cure = listens.replace("127.0.0.1", "0.0.0.0");
    let check = |keys: &str| {
        let file = lab.edited("advertised.toml", |text| text.replace(&listens, keys));
        lab.kwscale_with(&file, &["check", "scale-out", "n4", "--wait-healthy", "1m"])
    };

    check(&advertises).says(&["host-listen-port", &cure]);
    let cured = check(&format!("{advertises}\n{cure}")).exit(0);
    assert!(!format!("{}{}", cured.stdout, cured.stderr).contains("host-listen-port"));
}

fn n4_is_stopped_and_safe_to_wipe_after_its_scale_in(lab: &TestLab<'_>) {
    lab.change(&["scale-in", "n4"]);

    // A node that was stopped in an orderly way has this flag, unlike one that died.
    assert_eq!(lab.status().node(4).unwrap()["draining"], true);
    lab.kwscale(&["safe-to-wipe", "n4"]).exit(0).says(&["no process uses the directories of host n4"]);
}

fn n4_joins_and_matches_in_another_letter_case(lab: &TestLab<'_>) {
    // KWDB reports the address with its capital letters.
    let capitals = lab.listen_addr("n4").replace("127.0.0.1", "LocalHost");
    lab.rewrite(|text| with_host_line(&text, "n4", &format!("advertise_addr = \"{capitals}\"")));
    lab.change(&["scale-out", "n4", "--no-await-balance"]).says(&["joined as node 4"]);

    let seeds = [lab.listen_addr("n1"), lab.listen_addr("n4")];
    lab.rewrite(|text| {
        with_seeds(&text, &[&seeds[0], &seeds[1]]).replace("\r\n", "\n").replace("LocalHost", "localHOST")
    });

    let status = lab.status();
    assert_eq!(status.node(4).unwrap()["host"], "n4");
    assert_eq!(status.0["findings"], serde_json::json!([]));
}

/// A host name in place of the IP address matches no node. That is refused, or the host's `owner` would be
/// ignored.
fn alias_of_n1_is_refused(lab: &TestLab<'_>) {
    let first = lab.listen_addr("n1");
    let named = first.replace("127.0.0.1", "localhost");
    let alias = lab.edited("alias.toml", |text| {
        let text = text.replace(&format!("listen_addr = \"{first}\""), &format!("listen_addr = \"{named}\""));
        with_host_line(&text, "n1", "owner = \"systemd\"")
    });

    let words = [&*format!("host n1 has the address {named}"), "another name of node 1", &first];
    lab.kwscale_with(&alias, &["status"]).exit(0).says(&words).says(&["n1 is configured but runs no node"]);
    lab.kwscale_with(&alias, &["status", "--format", "json"]).exit(0).says(&words);

    for change in
        [&["scale-out", "n1"][..], &["scale-in", "n1"], &["scale-in", "1"], &["reach", "n2", "n3", "n4"]]
    {
        let refused = lab
            .kwscale_with(&alias, &[&["check"], change].concat())
            .exit(REFUSED)
            .says(&["refused [host-alias]"]);
        assert!(
            !refused.stdout.contains("free the ports") && !refused.stdout.contains("clear"),
            "no cure may stop or clear node 1, which is a member"
        );
        refused.says(&words);
    }
}

/// Another cluster answers at the address of the only seed.
pub(crate) fn seed_of_another_cluster_is_skipped(case: &Case) {
    let other = case.lab(3, SPEED, &[]);
    let lab = case.lab(3, SPEED, &[]);
    let foreign = other.listen_addr("n1");

    // The seed reports another cluster id than the file has, so the configured host n1 is used instead.
    let with_hosts = lab.edited("mixed.toml", |text| with_seeds(&text, &[&foreign]));
    let via = format!("via {}", lab.listen_addr("n1"));
    lab.kwscale_with(&with_hosts, &["status"]).exit(0).says(&[&via, &format!("{foreign} is skipped")]);
    lab.kwscale_with(&with_hosts, &["check", "reach", "n1", "n2", "n3", "--wait-healthy", "90s"]).exit(0);

    // Without configured hosts, no other address is left to try.
    let seed_only = lab.edited("only.toml", |text| with_seeds(without_hosts(&text), &[&foreign]));
    lab.kwscale_with(&seed_only, &["status"]).exit(USAGE).says(&["correct the address or the id"]);
}
