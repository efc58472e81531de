//! Tests of the facts about certificates and their keys.

use super::*;

const SECRET: &str = "KEYMATERIAL";

fn secure_question(scratch: &Scratch) -> Question {
    Question { certs_dir: Some(scratch.path("certs")), ..scratch.question_with_stores(&["store"]) }
}

/// Writes three valid certificates, two invalid ones and the node's key to `certs`.
fn write_sample_files(scratch: &Scratch) {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/certs");
    for name in ["ca.crt", "node.crt", "client.root.crt"] {
        scratch.file(&format!("certs/{name}"), &fs::read_to_string(data.join(name)).unwrap(), 0o644);
    }
    scratch.file("certs/broken.crt", "-----BEGIN CERTIFICATE-----\n", 0o644);
    // A line break in a name must not split the file's item in the reply.
    scratch.file("certs/odd name\nE.crt", "", 0o644);
    scratch.file("certs/node.key", SECRET, 0o640);
}

#[test]
fn a_key_is_listed_without_revealing_its_content() {
    let scratch = Scratch::new("certs");
    // Among these files is a node.key with mode 640 that holds `SECRET`.
    write_sample_files(&scratch);
    let question = secure_question(&scratch);

    for shell in shells() {
        let (stdout, _) = probe_output(&shell, &question, scratch.home());
        assert!(!stdout.contains(SECRET), "{shell:?}");

        let dir = probe_certificates(&shell, &scratch);
        let key = dir.file("node.key").unwrap();
        assert_eq!((key.mode, key.size), (0o640, SECRET.len() as u64));
        assert_eq!(key.certificate, None);
    }
}

#[test]
fn every_certificate_is_listed_but_only_valid_ones_are_known() {
    let scratch = Scratch::new("certs-parsed");
    // Among these files are a ca.crt, a node.crt that it has issued, and broken.crt.
    write_sample_files(&scratch);

    for shell in shells() {
        let dir = probe_certificates(&shell, &scratch);

        assert_eq!(dir.files.len(), 6, "{shell:?}: three good certificates, two bad ones, a key: {dir:?}");
        let ca = dir.certificate("ca.crt");
        let node = dir.certificate("node.crt");
        assert!(node.known().unwrap().names_as_issuer(ca.known().unwrap()));
        assert!(dir.certificate("broken.crt").known().is_none());
        assert!(dir.certificate("other.crt").why_unknown().unwrap().contains("there is no"));
    }
}

#[test]
fn write_access_to_the_certificate_directory_is_tested() {
    let scratch = Scratch::new("certs-writable");
    write_sample_files(&scratch);

    for shell in shells() {
        let found = probe(&shell, &secure_question(&scratch), scratch.home());
        let dir = found.machine.certificates.known().unwrap().clone().unwrap();
        assert!(found.machine.writable.iter().any(|w| w.directory == dir.path));
    }
}

#[test]
fn a_host_cannot_authenticate_without_the_key_of_root() {
    let scratch = Scratch::new("no-root-key");
    // These files include client.root.crt, but not client.root.key.
    write_sample_files(&scratch);

    for shell in shells() {
        let found = probe(&shell, &secure_question(&scratch), scratch.home());
        assert_eq!(found.can_authenticate, Fact::Known(false), "{shell:?}");
    }
}

#[test]
fn a_host_can_authenticate_only_with_a_valid_certificate_for_root() {
    let scratch = Scratch::new("authenticate");
    write_sample_files(&scratch);
    let question = secure_question(&scratch);

    give_root_a_key(&scratch);
    let found = probe(&["sh"], &question, scratch.home());
    assert_eq!(found.can_authenticate, Fact::Known(true), "{:?}", found.machine.certificates);

    scratch.file("certs/client.root.crt", "garbage", 0o644);
    assert_eq!(probe(&["sh"], &question, scratch.home()).can_authenticate, Fact::Known(false));
}

#[test]
fn a_host_cannot_authenticate_with_the_certificate_of_another_user() {
    let scratch = Scratch::new("other-user");
    write_sample_files(&scratch);
    let has_openssl = create_key_pair(&scratch, "certs/client.root", "alice");
    if !has_openssl {
        return;
    }

    let found = probe(&["sh"], &secure_question(&scratch), scratch.home());

    assert_eq!(found.can_authenticate, Fact::Known(false));
    let damage = found.machine.certificates.known().unwrap().clone().unwrap().damage(&["client.root"]);
    assert!(damage.iter().any(|line| line.contains("is for 'alice', not for 'root'")), "{damage:?}");
}

#[test]
fn a_host_whose_certificate_directory_is_missing_cannot_authenticate() {
    let scratch = Scratch::new("no-certs");
    let mut question = scratch.question_with_stores(&["store"]);
    question.certs_dir = Some(scratch.path("none"));

    let found = probe(&["sh"], &question, scratch.home());

    assert_eq!(found.machine.certificates, Fact::Known(None));
    assert_eq!(found.can_authenticate, Fact::Known(false));
}

/// Puts a key for root into `certs`, which the probe accepts as that of root's certificate.
fn give_root_a_key(scratch: &Scratch) {
    if create_key_pair(scratch, "made", "root") {
        for extension in ["crt", "key"] {
            let made = scratch.path(&format!("made.{extension}"));
            fs::rename(made, scratch.path(&format!("certs/client.root.{extension}"))).unwrap();
        }
    } else {
        // Without openssl, the probe checks only the header of a key.
        let header_only_key = "-----BEGIN RSA PRIVATE KEY-----\nKEYMATERIAL\n";
        scratch.file("certs/client.root.key", header_only_key, 0o600);
    }
}

/// Generates a key and its certificate with openssl, so that none is kept in the source. Returns `false` if
/// that fails.
fn create_key_pair(scratch: &Scratch, name: &str, user: &str) -> bool {
    let key = scratch.path(&format!("{name}.key"));
    let crt = scratch.path(&format!("{name}.crt"));
    let words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 9 -subj";
    let user = format!("/CN={user}");
    let files = ["-keyout", &key, "-out", &crt];
    let made = Command::new("openssl").args(words.split(' ')).arg(user).args(files).output();
    made.is_ok_and(|o| o.status.success())
}

/// Returns a scratch directory with the certificates and keys of a node and a CA in `certs`. `None` without
/// openssl, which fails in CI.
fn scratch_with_key_pairs(name: &str) -> Option<Scratch> {
    let scratch = Scratch::new(name);
    scratch.dir("certs");
    if !create_key_pair(&scratch, "certs/node", "node") || !create_key_pair(&scratch, "certs/ca", "the CA") {
        assert!(std::env::var_os("CI").is_none(), "CI needs openssl");
        println!("not run: there is no openssl");
        return None;
    }
    Some(scratch)
}

fn probe_certificates(shell: &[&str], scratch: &Scratch) -> CertificateDirectory {
    let machine = probe(shell, &secure_question(scratch), scratch.home()).machine;
    machine.certificates.known().unwrap().clone().unwrap()
}

fn probe_ca_key(shell: &[&str], scratch: &Scratch, path: &str) -> AuthorityKey {
    let question = Question { authority_key: Some(scratch.path(path)), ..secure_question(scratch) };
    probe(shell, &question, scratch.home()).machine.authority_key.unwrap()
}

#[test]
fn keys_that_fit_their_certificates_are_not_damaged() {
    let Some(scratch) = scratch_with_key_pairs("fitting") else { return };

    for shell in shells() {
        let dir = probe_certificates(&shell, &scratch);

        assert_eq!(dir.damage(&["ca", "node"]), Vec::<String>::new(), "{shell:?}");
        for name in ["ca.crt", "node.crt"] {
            assert_eq!(dir.file(name).unwrap().key, Some(Fact::Known(KeyMatch::Fits)), "{shell:?} {name}");
        }
    }
}

#[test]
fn only_the_key_of_the_ca_is_reported_with_a_digest() {
    let Some(scratch) = scratch_with_key_pairs("digest") else { return };
    let content = fs::read(scratch.path("certs/ca.key")).unwrap();
    let sum = crate::util::canonical::sha256_hex(&content);

    for shell in shells() {
        let dir = probe_certificates(&shell, &scratch);
        assert_eq!(dir.file("ca.key").unwrap().sha256, Some(Fact::Known(sum.clone())), "{shell:?}");
        assert_eq!(dir.file("node.key").unwrap().sha256, None, "{shell:?}");
    }
}

#[test]
fn the_ca_key_has_the_same_facts_by_its_path_as_in_its_directory() {
    let Some(scratch) = scratch_with_key_pairs("by-path") else { return };

    for shell in shells() {
        let dir = probe_certificates(&shell, &scratch);
        let sum = dir.file("ca.key").unwrap().sha256.as_ref().unwrap().known().unwrap();

        let key = probe_ca_key(&shell, &scratch, "certs/ca.key");
        assert_eq!(key.sha256, Fact::Known(Some(sum.clone())), "{shell:?}");
        assert_eq!(key.mode, Some(dir.file("ca.key").unwrap().mode), "{shell:?}");
    }
}

#[test]
#[ignore = "slow"]
fn damaged_keys_and_certificates_are_reported() {
    let Some(scratch) = scratch_with_key_pairs("damage") else { return };

    // Each case overwrites one file, and names a part of the damage that is reported.
    for (name, text, words) in [
        ("node.key", fs::read_to_string(scratch.path("certs/ca.key")).unwrap(), "is not the key of node.crt"),
        ("node.key", "garbage".to_owned(), "not a PEM private key"),
        ("node.key", "-----BEGIN RSA PRIVATE KEY-----\nMIIE\n".to_owned(), "not a PEM private key"),
        ("node.crt", String::new(), "node.crt: it is empty"),
        ("ca.crt", "garbage".to_owned(), "ca.crt: this is not a PEM certificate"),
    ] {
        scratch.file(&format!("certs/{name}"), &text, 0o600);
        let dir = probe_certificates(&["sh"], &scratch);
        let damage = dir.damage(&["ca", "node"]);
        assert!(damage.iter().any(|line| line.contains(words)), "{words}: {damage:?}");
    }
}

#[test]
fn an_empty_or_missing_ca_key_has_no_digest() {
    let scratch = Scratch::new("no-ca-key");

    scratch.file("certs/ca.key", "", 0o600);
    let empty_key = probe_ca_key(&["sh"], &scratch, "certs/ca.key");
    assert_eq!(empty_key.sha256, Fact::Known(None), "an empty file is no key");

    let missing_key = probe_ca_key(&["sh"], &scratch, "nowhere/ca.key");
    assert_eq!((missing_key.sha256, missing_key.mode), (Fact::Known(None), None));
}

#[test]
fn a_ca_key_outside_the_certificate_directory_is_reported_with_its_mode() {
    let scratch = Scratch::new("ca-key-elsewhere");
    scratch.dir("certs");
    scratch.file("elsewhere/ca.key", "x", 0o644);

    assert_eq!(probe_ca_key(&["sh"], &scratch, "elsewhere/ca.key").mode, Some(0o644));
}

#[test]
fn a_file_in_place_of_the_certificate_directory_is_reported_as_damage() {
    let scratch = Scratch::new("certs-file");
    scratch.file("certs", "x", 0o600);

    let dir = probe_certificates(&["sh"], &scratch);

    assert!(dir.damage(&[])[0].contains("it is not a directory"), "{dir:?}");
}

/// The tag of a run, which is part of the names of its files.
const TAG: &str = "20260102T030405Z-0a1b2c3d-1";

/// Returns the path and the mode of each leftover. Paths are relative to `scratch`, whose `temp` is `TMPDIR`.
fn probe_leftovers(shell: &[&str], scratch: &Scratch, certs_dir: &str) -> Vec<(String, u32)> {
    let question = Question { certs_dir: Some(scratch.path(certs_dir)), ..secure_question(scratch) };
    let temp = format!("TMPDIR={}", scratch.dir("temp"));
    let wrapped: Vec<&str> = ["env", &temp].into_iter().chain(shell.iter().copied()).collect();
    let machine = probe(&wrapped, &question, scratch.home()).machine;

    let root = scratch.0.to_str().unwrap();
    let relative = |path: &str| path[root.len() + "/".len()..].to_owned();
    let in_scratch = machine.leftovers.known().unwrap().iter().filter(|l| l.path.starts_with(root));
    in_scratch.map(|l| (relative(&l.path), l.mode)).collect()
}

#[test]
fn backups_and_unrelated_files_are_not_leftovers() {
    let scratch = Scratch::new("no-leftovers");
    scratch.dir("etc/certs");

    scratch.file(&format!("etc/certs.old-{TAG}/node.key"), "x", 0o600);
    scratch.file("temp/kwdb-scale-notes.txt", "x", 0o644);
    scratch.dir("temp/kwdb-scale-shells-1");

    for shell in shells() {
        assert_eq!(probe_leftovers(&shell, &scratch, "etc/certs"), [], "{shell:?}");
    }

    symlink(scratch.path("etc/certs"), scratch.path("link")).unwrap();
    assert_eq!(probe_leftovers(&["sh"], &scratch, "link"), [], "through a link to the directory");
}

/// An installation issues certificates in `TMPDIR`, and stages them in `certs.new-TAG`. A backup that is
/// being removed is in `certs.gone-TAG`.
#[test]
fn the_files_of_an_interrupted_installation_are_leftovers() {
    let scratch = Scratch::new("cut-off");
    scratch.dir("etc/certs");
    let new = format!("etc/certs.new-{TAG}");
    scratch.file(&format!("{new}/ca.key"), "x", 0o644);
    scratch.file(&format!("{new}/node.crt"), "x", 0o644);
    scratch.file(&format!("{new}/old/node.key"), "x", 0o600);
    scratch.dir(&format!("etc/certs.gone-{TAG}"));
    let issued = format!("temp/kwdb-scale-{TAG}.aB3dE6");
    scratch.file(&format!("{issued}/kaiwudb_certs.tar.gz"), "x", 0o600);
    for dir in [&new, &issued, &format!("etc/certs.gone-{TAG}")] {
        fs::set_permissions(scratch.path(dir), Permissions::from_mode(0o700)).unwrap();
    }

    // Within each directory, only keys and archives are listed, so node.crt is not.
    let expected = [
        (new.clone(), 0o700),
        (format!("{new}/ca.key"), 0o644),
        (format!("{new}/old/node.key"), 0o600),
        (format!("etc/certs.gone-{TAG}"), 0o700),
        (issued.clone(), 0o700),
        (format!("{issued}/kaiwudb_certs.tar.gz"), 0o600),
    ];
    for shell in shells() {
        assert_eq!(probe_leftovers(&shell, &scratch, "etc/certs"), expected, "{shell:?}");
    }

    // If the certificate directory is a link, leftovers are beside its target.
    std::os::unix::fs::symlink(scratch.path("etc/certs"), scratch.path("link")).unwrap();
    assert_eq!(probe_leftovers(&["sh"], &scratch, "link"), expected);
}

/// Returns the reply of the probe's outer part on this machine.
fn outer_reply(name: &str) -> (Question, String) {
    let scratch = Scratch::new(name);
    let mut question = scratch.question_with_stores(&["store"]);
    question.certs_dir = Some(scratch.dir("etc/certs"));
    let (stdout, _) = probe_output(&["sh"], &question, scratch.home());
    // Cut the reply at `Sabsent`, the first item of the inner part.
    let outer = stdout.split_once("Sabsent").unwrap().0;
    (question, outer.to_owned())
}

const INNER_PART_FAILED: &str = "Z1\0";

/// The probe's outer part runs on the machine, and its inner part where kwbase runs. Both list leftovers.
#[test]
fn leftovers_that_the_outer_part_found_are_reported_if_the_inner_part_fails() {
    let (question, outer) = outer_reply("inner-failure");
    let leftover = "Kleft 644 root /tmp/kaiwudb_certs.tar.gz\0";

    let machine = parse_reply(&question, &format!("{outer}{leftover}{INNER_PART_FAILED}")).machine;

    assert!(machine.leftovers.known().unwrap().iter().any(|l| l.path == "/tmp/kaiwudb_certs.tar.gz"));
}

#[test]
fn leftovers_are_unknown_if_the_outer_part_found_none_and_the_inner_part_fails() {
    let (question, outer) = outer_reply("none-found");
    let this_machine_has_leftovers = outer.contains("Kleft ");
    if this_machine_has_leftovers {
        return;
    }

    let machine = parse_reply(&question, &format!("{outer}{INNER_PART_FAILED}")).machine;

    assert!(machine.leftovers.known().is_none());
}
