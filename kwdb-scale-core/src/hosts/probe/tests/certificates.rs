//! Tests of the facts about certificates and their keys.

use super::*;

const SECRET: &str = "KEYMATERIAL";

/// Returns the probe's input for a host whose certificate directory is `certs`.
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
fn certificates_are_read_and_keys_are_not() {
    let scratch = Scratch::new("certs");
    // These are valid certificates of the CA, the node and root, broken.crt, an empty certificate, and a
    // node.key with mode 640 that holds `SECRET`.
    write_sample_files(&scratch);
    let question = secure_question(&scratch);

    for shell in shells() {
        let (stdout, _) = probe_output(&shell, &question, scratch.home());
        assert!(!stdout.contains(SECRET), "{shell:?}");

        let found = probe(&shell, &question, scratch.home());
        assert_eq!(found.can_authenticate, Fact::Known(false), "client.root.key is missing");
        let dir = found.machine.certificates.known().unwrap().clone().unwrap();
        assert_eq!(dir.files.len(), 6, "{shell:?}: three good certificates, two bad ones, a key: {dir:?}");
        let key = dir.file("node.key").unwrap();
        assert_eq!((key.mode, key.size), (0o640, SECRET.len() as u64));
        assert_eq!(key.certificate, None);

        let ca = dir.certificate("ca.crt");
        let node = dir.certificate("node.crt");
        assert!(node.known().unwrap().names_as_issuer(ca.known().unwrap()));
        assert!(dir.certificate("broken.crt").known().is_none());
        assert!(dir.certificate("other.crt").why_unknown().unwrap().contains("there is no"));
        assert!(found.machine.writable.iter().any(|w| w.directory == dir.path));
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

    let has_openssl = create_key_pair(&scratch, "certs/client.root", "alice");
    if has_openssl {
        let found = probe(&["sh"], &question, scratch.home());
        assert_eq!(found.can_authenticate, Fact::Known(false), "the certificate of another user");
        let damage = found.machine.certificates.known().unwrap().clone().unwrap().damage(&["client.root"]);
        assert!(damage.iter().any(|line| line.contains("is for 'alice', not for 'root'")), "{damage:?}");
    }

    scratch.file("certs/client.root.crt", "garbage", 0o644);
    assert_eq!(probe(&["sh"], &question, scratch.home()).can_authenticate, Fact::Known(false));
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
    let sum = crate::canonical::hex(&<sha2::Sha256 as sha2::Digest>::digest(&content));

    for shell in shells() {
        let dir = probe_certificates(&shell, &scratch);
        assert_eq!(dir.file("ca.key").unwrap().sha256, Some(Fact::Known(sum.clone())), "{shell:?}");
        assert_eq!(dir.file("node.key").unwrap().sha256, None, "{shell:?}");

        // Asking for the CA's key by its path gives the same facts.
        let key = probe_ca_key(&shell, &scratch, "certs/ca.key");
        assert_eq!(key.sha256, Fact::Known(Some(sum.clone())), "{shell:?}");
        assert_eq!(key.mode, Some(dir.file("ca.key").unwrap().mode), "{shell:?}");
    }
}

#[test]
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

/// The probe recognises by their names the files that the scripts of `certs` leave when they are killed.
#[test]
fn temporary_files_of_certificates_are_leftovers() {
    let scratch = Scratch::new("cut-off");
    let mut question = scratch.question_with_stores(&["store"]);
    question.certs_dir = Some(scratch.dir("etc/certs"));
    let tag = "20260102T030405Z-0a1b2c3d-1";

    // Returns the relative path and the mode of each leftover in the scratch directory.
    let leftovers = |question: &Question, shell: &[&str]| {
        let temp = format!("TMPDIR={}", scratch.dir("temp"));
        let wrapped: Vec<&str> = ["env", &temp].into_iter().chain(shell.iter().copied()).collect();
        let machine = probe(&wrapped, question, scratch.home()).machine;
        let root = scratch.0.to_str().unwrap();
        let relative = |path: &str| path[root.len() + "/".len()..].to_owned();
        let in_scratch = machine.leftovers.known().unwrap().iter().filter(|l| l.path.starts_with(root));
        in_scratch.map(|l| (relative(&l.path), l.mode)).collect::<Vec<_>>()
    };

    // A backup that is kept on purpose, and unrelated files, are not leftovers.
    scratch.file(&format!("etc/certs.old-{tag}/node.key"), "x", 0o600);
    scratch.file("temp/kwdb-scale-notes.txt", "x", 0o644);
    scratch.dir("temp/kwdb-scale-shells-1");
    assert_eq!(leftovers(&question, &["sh"]), []);

    // The files of an installation that was interrupted.
    let new = format!("etc/certs.new-{tag}");
    scratch.file(&format!("{new}/ca.key"), "x", 0o644);
    scratch.file(&format!("{new}/node.crt"), "x", 0o644);
    scratch.file(&format!("{new}/old/node.key"), "x", 0o600);
    scratch.dir(&format!("etc/certs.gone-{tag}"));
    let issued = format!("temp/kwdb-scale-{tag}.aB3dE6");
    scratch.file(&format!("{issued}/kaiwudb_certs.tar.gz"), "x", 0o600);
    for dir in [&new, &issued, &format!("etc/certs.gone-{tag}")] {
        fs::set_permissions(scratch.path(dir), Permissions::from_mode(0o700)).unwrap();
    }

    // Within each directory, only keys and archives are listed, so node.crt is not.
    let expected = [
        (new.clone(), 0o700),
        (format!("{new}/ca.key"), 0o644),
        (format!("{new}/old/node.key"), 0o600),
        (format!("etc/certs.gone-{tag}"), 0o700),
        (issued.clone(), 0o700),
        (format!("{issued}/kaiwudb_certs.tar.gz"), 0o600),
    ];
    for shell in shells() {
        assert_eq!(leftovers(&question, &shell), expected, "{shell:?}");
    }

    // If the certificate directory is a link, leftovers are beside its target.
    std::os::unix::fs::symlink(scratch.path("etc/certs"), scratch.path("link")).unwrap();
    question.certs_dir = Some(scratch.path("link"));
    assert_eq!(leftovers(&question, &["sh"]), expected);
}

/// The probe's outer part runs on the machine, and its inner part where kwbase runs. Both list leftovers.
#[test]
fn leftovers_that_the_outer_part_found_are_reported_if_the_inner_part_fails() {
    let scratch = Scratch::new("inner-failure");
    let mut question = scratch.question_with_stores(&["store"]);
    question.certs_dir = Some(scratch.dir("etc/certs"));
    let (stdout, _) = probe_output(&["sh"], &question, scratch.home());
    // Cut the reply at `Sabsent`, the first item of the inner part. `Z1` says that this part has failed.
    let outer = stdout.split_once("Sabsent").unwrap().0;
    let leftovers_with = |more: &str| parse_reply(&question, &format!("{outer}{more}Z1\0")).machine.leftovers;

    let archive = "Kleft 644 root /tmp/kaiwudb_certs.tar.gz\0";
    assert!(leftovers_with(archive).known().unwrap().iter().any(|l| l.path == "/tmp/kaiwudb_certs.tar.gz"));

    // If the outer part has found none, the result is unknown rather than empty.
    let this_machine_has_leftovers = outer.contains("Kleft ");
    if !this_machine_has_leftovers {
        assert!(leftovers_with("").known().is_none());
    }
}
