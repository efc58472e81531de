//! Tests each known_hosts rule, and compares the matching with `ssh-keygen -F` on generated files.

use std::process::Command;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::*;
use crate::property;

/// Dummy keys that exist only for these tests.
const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
const OTHER_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";
/// A certificate for `KEY`.
const CERT_OF_KEY: &str = "ssh-ed25519-cert-v01@openssh.com AAAAIHNzaC1lZDI1NTE5LWNlcnQtdjAxQG9wZW5zc2guY29tAAAAILaHZZ6HnQQzNYY1KXeu6HAdXzO82qPEtZLqvyWd0hIzAAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fAAAAAAAAAAAAAAACAAAAAXQAAAAFAAAAAWgAAAAAAAAAAP//////////AAAAAAAAAAAAAAAAAAAAMwAAAAtzc2gtZWQyNTUxOQAAACB1mRLBbclZ77aNBslAj634+kj0S7xLUeC3pI6uOhrW7gAAAFMAAAALc3NoLWVkMjU1MTkAAABAlBYsngNCIdnKsCLY60NK60GiW1uHZkXw0Vov0D7+bbOGesJ5CmKJgAD+tU/zzpVWQIgJQ9stWndez2qPBUl0CA==";

fn key(text: &str) -> KeyData {
    PublicKey::from_openssh(text).unwrap().into()
}

fn entries_for(text: &str, name: &str) -> KnownKeys {
    let mut known = KnownKeys::default();
    known.add(Path::new("kh"), text, name);
    known
}

fn verdict_on(text: &str, name: &str, presented: &str) -> KeyStatus {
    entries_for(text, name).verdict_on(&key(presented))
}

fn at_line(line: usize) -> Place {
    Place { file: Path::new("kh").into(), line }
}

#[test]
fn a_known_key_is_trusted_whatever_its_comment() {
    assert_eq!(verdict_on(&format!("h {KEY} a comment\n"), "h", KEY), KeyStatus::Trusted);
    assert_eq!(verdict_on(&format!("\th\t{KEY}\r\n"), "h", KEY), KeyStatus::Trusted);
}

#[test]
fn a_different_key_is_reported_as_changed_with_its_line_number() {
    let text = format!(
        "\
# a comment

other {KEY}
h {OTHER_KEY}
"
    );
    assert_eq!(verdict_on(&text, "h", KEY), KeyStatus::Changed(at_line(4)));
}

#[test]
fn any_of_several_listed_keys_is_trusted() {
    let text = format!(
        "\
h {OTHER_KEY}
h {KEY}
"
    );
    assert_eq!(verdict_on(&text, "h", KEY), KeyStatus::Trusted);
}

#[test]
fn a_revoked_key_is_rejected_even_if_also_listed_as_trusted() {
    let revoked_for = |hosts: &str| {
        format!(
            "\
h {KEY}
@revoked {hosts} {KEY}
"
        )
    };

    assert_eq!(verdict_on(&revoked_for("*"), "h", KEY), KeyStatus::Revoked(at_line(2)));
    assert_eq!(verdict_on(&revoked_for("x"), "h", KEY), KeyStatus::Trusted, "`x` is another host");
}

#[test]
fn revoking_a_certificate_also_revokes_its_key() {
    // `CERT_OF_KEY` certifies `KEY`, and has nothing to do with `OTHER_KEY`.
    let text = format!(
        "\
h {KEY}
@revoked h {CERT_OF_KEY} x
"
    );
    assert_eq!(verdict_on(&text, "h", KEY), KeyStatus::Revoked(at_line(2)));

    let text = format!(
        "\
h {OTHER_KEY}
@revoked h {CERT_OF_KEY}
"
    );
    assert_eq!(verdict_on(&text, "h", OTHER_KEY), KeyStatus::Trusted);

    // The same holds for a separate file of revoked keys.
    let mut listed = KnownKeys::default();
    listed.revoke(Path::new("kh"), &format!("{CERT_OF_KEY} x\n")).unwrap();
    assert_eq!(listed.verdict_on(&key(KEY)), KeyStatus::Revoked(at_line(1)));
}

/// OpenSSH does the same.
#[test]
fn a_certificate_on_a_cert_authority_line_makes_its_key_a_ca() {
    let text = format!("@cert-authority h {CERT_OF_KEY}\n");

    assert!(entries_for(&text, "h").is_authority(&key(KEY)));
    assert_eq!(verdict_on(&text, "h", KEY), KeyStatus::Unknown, "a CA's key is not a host key");
}

/// OpenSSH does the same.
#[test]
fn a_certificate_on_a_plain_line_does_not_match_its_own_key() {
    let text = format!("h {CERT_OF_KEY}\n");

    // The host has an entry that does not match, so its key counts as changed.
    assert_eq!(verdict_on(&text, "h", KEY), KeyStatus::Changed(at_line(1)));
}

/// The client asks a host first for the key types that known_hosts lists for it.
#[test]
fn a_certificate_on_a_plain_line_adds_no_preferred_key_type() {
    let text = format!("h {CERT_OF_KEY}\n");

    assert_eq!(entries_for(&text, "h").algorithms().count(), 0);
}

#[test]
fn a_revoked_line_with_an_invalid_key_is_flagged() {
    let base64 = KEY.split_once(' ').unwrap().1;
    let malformed =
        ["", "ssh-ed25519", "ssh-ed25519 AAAA", "ssh-ed25519 !", "1024 65537 1"].map(str::to_owned);
    let labelled_as_rsa = format!("ssh-rsa {base64}");
    let corrupt_certificate = CERT_OF_KEY.replace("AAAA", "AAAB");

    for invalid_key in malformed.into_iter().chain([labelled_as_rsa, corrupt_certificate]) {
        let text = format!(
            "\
h {KEY}
@revoked h {invalid_key}
"
        );
        assert_eq!(entries_for(&text, "h").unreadable, Some(at_line(2)), "{text}");

        // The line matters only for its own host, and only because it is a revocation.
        assert_eq!(entries_for(&text, "other").unreadable, None, "{text}");
        assert_eq!(entries_for(&text.replace("revoked", "cert-authority"), "h").unreadable, None, "{text}");
    }
}

#[test]
fn a_ca_key_is_not_trusted_as_a_host_key() {
    let text = format!("@cert-authority *.example.com {KEY}\n");
    assert_eq!(verdict_on(&text, "a.example.com", KEY), KeyStatus::Unknown);
    assert!(entries_for(&text, "a.example.com").is_authority(&key(KEY)));
    assert!(!entries_for(&text, "a.example.org").is_authority(&key(KEY)));
}

#[test]
fn a_tab_may_follow_the_revoked_marker() {
    assert_eq!(verdict_on(&format!("@revoked\th {KEY}\n"), "h", KEY), KeyStatus::Revoked(at_line(1)));
}

#[test]
fn unusable_lines_are_skipped() {
    let text = format!(
        "\
h
h ssh-ed25519
h ssh-new AAAA
h ssh-ed25519 !!!
@new h {KEY}
@revoked
h {KEY}"
    );

    let known = entries_for(&text, "h");
    let usable_lines: Vec<_> = known.entries.iter().map(|entry| entry.place.line).collect();
    assert_eq!(usable_lines, [7], "only the last line is valid");
}

#[test]
fn host_patterns_support_wildcards_negation_and_ports() {
    // The first argument is a line's list of patterns, and the second is the name that is looked up.
    assert!(matches("h", "h"));
    assert!(!matches("h", "hh"));
    assert!(matches("a,h,b", "h"));
    assert!(matches("*.example.com", "a.example.com"));
    assert!(!matches("*.example.com", "example.com"));
    assert!(!matches("*.example.com,!a.example.com", "a.example.com"));
    assert!(matches("!a.example.com,*.example.com", "b.example.com"));
    assert!(!matches("!a.example.com", "b.example.com"));
    assert!(matches("H?ST", "host"));
    assert!(!matches("[h]:2222", "h"));
    assert!(matches("[*]:2222", "[h]:2222"));
    assert!(!matches("h", "[h]:2222"));
    assert!(matches("**a*?b*", "xaybz"));
    assert!(!matches("", "h"));
}

#[test]
fn lookup_names_are_lower_case_and_include_a_non_default_port() {
    assert_eq!(lookup_name("Host", 22), "host");
    assert_eq!(lookup_name("Host", 2222), "[host]:2222");
    assert_eq!(lookup_name("::1", 22), "::1");
    assert_eq!(lookup_name("::1", 2), "[::1]:2");
}

#[test]
fn a_written_line_is_found_again() {
    let hashed = false;
    let text = format_line("[h]:2222", hashed, &key(KEY)).unwrap();

    assert_eq!(text, format!("[h]:2222 {KEY}\n"));
    assert_eq!(verdict_on(&text, "[h]:2222", KEY), KeyStatus::Trusted);
}

#[test]
fn a_pattern_with_many_wildcards_is_matched_quickly() {
    // A matcher that tried every split would never finish.
    let pattern = "*a".repeat(500);
    let too_short_to_match = "a".repeat(400);
    assert!(!matches_glob(pattern.as_bytes(), too_short_to_match.as_bytes()));
}

fn found_by_us(text: &str, name: &str) -> Vec<(usize, Marker)> {
    entries_for(text, name).entries.iter().map(|entry| (entry.place.line, entry.marker)).collect()
}

fn found_by_ssh_keygen(file: &Path, name: &str) -> Vec<(usize, Marker)> {
    let output = Command::new("ssh-keygen").arg("-F").arg(name).arg("-f").arg(file).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let found = text.lines().filter_map(|l| l.strip_prefix(&format!("# Host {name} found: line ")));
    found
        .map(|l| {
            let (number, marker) = l.split_once(' ').unwrap_or((l, ""));
            let marker = match marker.trim() {
                "CA" => Marker::CertAuthority,
                "REVOKED" => Marker::Revoked,
                "" => Marker::None,
                other => panic!("an unknown marker of ssh-keygen: {other}"),
            };
            (number.parse().unwrap(), marker)
        })
        .collect()
}

/// Generates the host patterns of a known_hosts line. Port 0 stands for a pattern without a port.
fn hosts_field() -> impl Strategy<Value = String> {
    let label =
        prop::sample::select(vec!["h", "H", "n1", "n2", "*", "?1", "n?", "10.0.0.1", "::1", "a*b", "axxb"]);
    let host = prop::collection::vec(label, 1..3).prop_map(|labels| labels.join("."));
    let pattern = (any::<bool>(), host, prop::sample::select(vec![0, 22, 2222, 2200])).prop_map(
        |(negated, host, port)| {
            let host = if port == 0 { host } else { format!("[{host}]:{port}") };
            if negated { format!("!{host}") } else { host }
        },
    );
    prop::collection::vec(pattern, 1..4).prop_map(|patterns| patterns.join(","))
}

fn file_line() -> impl Strategy<Value = String> {
    // No marker is followed by a tab here. OpenSSH 9 skips such a line although its manual allows it, and we
    // accept it.
    let start = ["", " ", "\t", "@revoked ", "@cert-authority ", "@revoked  \t", "#", "@other "];
    let start = prop::sample::select(start.to_vec());
    let gap = prop::sample::select(vec![" ", "\t", "  \t "]);
    let end = prop::sample::select(vec!["", " comment", "\tn1 # n2", "   "]);
    let key = prop::sample::select(vec![KEY, OTHER_KEY, CERT_OF_KEY]);
    (start, hosts_field(), gap, key, end)
        .prop_map(|(start, hosts, gap, key, end)| format!("{start}{hosts}{gap}{key}{end}"))
}

const NAMES: [&str; 12] = [
    "h",
    "n1",
    "n2",
    "n1.h",
    "10.0.0.1",
    "::1",
    "[::1]:2222",
    "[n1]:2222",
    "[n2]:2200",
    "axxb",
    "[axxb.n1]:2222",
    "n1.n2",
];

/// Returns `true` if `ssh-keygen` is installed. In CI, panics if it is not.
fn has_ssh_keygen() -> bool {
    let there = Command::new("ssh-keygen").arg("-?").output().is_ok();
    assert!(there || std::env::var_os("CI").is_none(), "ssh-keygen is not installed");
    if !there {
        eprintln!("not run, because ssh-keygen is not installed: the comparison of known_hosts with OpenSSH");
    }
    there
}

#[test]
fn lookup_finds_the_same_lines_as_ssh_keygen() {
    if !has_ssh_keygen() {
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("known_hosts");
    let lines = prop::collection::vec(file_line(), 1..12);
    let case = (lines, prop::sample::select(NAMES.to_vec()));

    let case_count = 400;
    let mut runner = TestRunner::new(property::config(case_count));
    runner
        .run(&case, |(lines, name)| {
            let text = lines.join("\n") + "\n";
            std::fs::write(&file, &text).unwrap();
            let ours = found_by_us(&text, name);
            prop_assert_eq!(ours, found_by_ssh_keygen(&file, name), "{} in\n{}", name, text);
            Ok(())
        })
        .unwrap();
}

#[test]
fn names_hashed_by_ssh_keygen_are_found() {
    if !has_ssh_keygen() {
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("known_hosts");
    let plain: String = NAMES.iter().map(|name| format!("{name} {KEY}\n")).collect();
    std::fs::write(&file, plain).unwrap();

    let hashed = Command::new("ssh-keygen").arg("-H").arg("-f").arg(&file).output().unwrap();
    assert!(hashed.status.success(), "{hashed:?}");
    let text = std::fs::read_to_string(&file).unwrap();
    // Every hashed name begins with `|1|`.
    assert_eq!(text.matches("|1|").count(), NAMES.len(), "{text}");

    let unlisted = ["n3", "[n1]:22"];
    for name in NAMES.iter().chain(&unlisted) {
        let ours = found_by_us(&text, name);
        assert_eq!(ours, found_by_ssh_keygen(&file, name), "{name}");
    }
}
