//! Tests of issuing certificates on the CA's host, and of inspecting the CA.

use super::*;

/// The machine has the sample CA with a key file, and a fake kwbase that reports V3.2.1.
#[tokio::test]
async fn inspecting_a_complete_ca_shows_that_it_can_sign() {
    let machine = Machine::new("inspect");

    let found = machine.issuer().authority(DEADLINE).await.unwrap();

    assert_eq!((found.certificate.fingerprint, found.can_sign), (ca_fingerprint(), Fact::Known(true)));
    assert_eq!(found.build, Some(Fact::Known("V3.2.1".to_owned())));
    assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn kwbase_is_asked_for_certificates_of_the_nodes_names_and_of_root() {
    let machine = Machine::new("arguments");

    machine.issuer().issue(&order(&["10.0.0.5", "n5.example.com"])).await.unwrap();

    // The machine's fake kwbase writes its arguments to this file.
    let log = fs::read_to_string(machine.root.join("log")).unwrap();
    assert!(log.contains("-- 10.0.0.5 n5.example.com"), "the names for create-node: {log}");
    assert!(log.contains("-- root"), "the user for create-client: {log}");
}

#[tokio::test]
async fn an_address_that_the_issued_certificate_lacks_is_a_fault() {
    let machine = Machine::new("covered");

    let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();

    assert_eq!(set.faults(&order(&["10.0.0.5"])), Vec::<String>::new());
    assert!(set.faults(&order(&["10.0.0.6"]))[0].contains("10.0.0.6"), "this address is not covered");
}

#[tokio::test]
async fn debug_output_of_issued_certificates_has_no_key() {
    let machine = Machine::new("debug");

    let set = machine.issuer().issue(&order(&["10.0.0.5"])).await.unwrap();

    assert!(!format!("{set:?}").contains("PRIVATE KEY"));
}

#[tokio::test]
async fn issuing_certificates_leaves_no_temporary_files() {
    let machine = Machine::new("issue");
    let issuer = machine.issuer();

    issuer.issue(&order(&["10.0.0.5"])).await.unwrap();
    assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());

    // A failure leaves nothing either. The file `broken` makes the fake kwbase fail.
    fs::write(machine.root.join("broken"), "").unwrap();
    assert!(issuer.issue(&order(&["10.0.0.5"])).await.is_err());
    assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new());
}

/// The name of a temporary directory has the tag of the run that created it.
#[tokio::test]
async fn temporary_directories_of_an_interrupted_run_are_found_and_removed_by_its_tag() {
    let machine = Machine::new("tagged");
    let issuer = machine.issuer();
    let left = machine.root.join(format!("tmp/kwdb-scale-{TAG}.aaaaaa"));
    fs::create_dir(&left).unwrap();
    fs::create_dir(machine.root.join("tmp/kwdb-scale-another")).unwrap();

    let found = issuer.leftovers(TAG, DEADLINE).await.unwrap();
    assert!(found.len() == 1 && found[0].contains("aaaaaa"), "{found:?}");

    issuer.clean(TAG, DEADLINE).await.unwrap();
    assert_eq!(machine.temporary_files().len(), 1, "the directory with another tag stays");
}

fn assert_kwbase_issued_nothing(machine: &Machine) {
    // The fake kwbase creates this file when it issues a certificate.
    assert!(!machine.root.join("log").exists(), "kwbase must not have been asked to issue anything");
}

#[tokio::test]
async fn issuing_fails_if_the_order_expects_another_ca() {
    let machine = Machine::new("refuse ca");
    let other_ca = Certificate::from_pem(&sample_file("../other-ca.crt")).unwrap().fingerprint;
    let for_other_ca = IssueOrder { authority: other_ca, ..order(&["10.0.0.5"]) };

    let error = machine.issuer().issue(&for_other_ca).await.unwrap_err();

    assert!(error.to_string().contains("different CA"), "{error}");
    assert_kwbase_issued_nothing(&machine);
}

#[tokio::test]
async fn issuing_fails_for_an_unsafe_or_missing_node_name() {
    let machine = Machine::new("refuse name");

    for name in ["", "-h", "--certs-dir=/x", "$(touch x)", "a b", "a\nb", "`x`", "é"] {
        let refused = machine.issuer().issue(&order(&[name])).await.unwrap_err();
        assert_eq!(refused.kind(), PortErrorKind::Config, "{name}");
    }
    assert!(machine.issuer().issue(&order(&[])).await.is_err());

    assert_kwbase_issued_nothing(&machine);
}

/// `clean` removes the temporary directories whose names have the tag, so a path could lead it elsewhere.
#[tokio::test]
async fn cleaning_rejects_a_tag_that_is_a_path() {
    let machine = Machine::new("refuse tag");
    let tag = "../x";

    assert!(machine.issuer().clean(tag, Duration::from_secs(5)).await.is_err());

    assert_kwbase_issued_nothing(&machine);
}

#[tokio::test]
async fn inspecting_the_ca_shows_if_its_key_fits_its_certificate() {
    let machine = Machine::new("unable");
    let look = async || machine.issuer().authority(DEADLINE).await.unwrap();
    let openssl = |args: &[&str]| {
        let made =
            std::process::Command::new("openssl").args(args).current_dir(machine.root.join("ca")).output();
        made.is_ok_and(|made| made.status.success())
    };

    // The inspection compares them with openssl, so the result is unknown where that is not installed.
    let has_openssl = openssl(&["version"]);
    let assert_key_match = |found: Option<Fact<KeyMatch>>, known: KeyMatch| {
        if has_openssl {
            assert_eq!(found, Some(Fact::Known(known)));
        } else {
            assert!(found.unwrap().why_unknown().unwrap().contains("no openssl"));
        }
    };

    // The machine's key file holds no real key at first.
    assert_key_match(look().await.key, KeyMatch::NoKey);

    // A real key, but not that of the certificate.
    openssl(&["genrsa", "-out", "ca.key", "2048"]);
    assert_key_match(look().await.key, KeyMatch::Differs);

    // A certificate that is made from this key.
    openssl(&["req", "-x509", "-key", "ca.key", "-subj", "/CN=KWDB CA", "-out", "ca.crt"]);
    assert_key_match(look().await.key, KeyMatch::Fits);
}

#[tokio::test]
async fn inspecting_the_ca_reports_the_mode_of_its_key_file() {
    let machine = Machine::new("key mode");
    fs::set_permissions(machine.root.join("ca/ca.key"), fs::Permissions::from_mode(0o644)).unwrap();

    let found = machine.issuer().authority(DEADLINE).await.unwrap();

    assert_eq!(found.key_mode, Some(0o644));
}

#[tokio::test]
async fn a_ca_without_a_key_file_cannot_sign() {
    let machine = Machine::new("no key");
    fs::remove_file(machine.root.join("ca/ca.key")).unwrap();

    let found = machine.issuer().authority(DEADLINE).await.unwrap();

    assert_eq!(found.can_sign, Fact::Known(false));
    assert_eq!(found.key, None);
    assert_eq!(found.key_mode, None);
}

#[tokio::test]
async fn inspecting_the_ca_reports_why_kwbase_does_not_run() {
    let machine = Machine::new("no build");
    let program = machine.root.join("kwbase");
    let why_no_build = async || {
        let found = machine.issuer().authority(DEADLINE).await.unwrap();
        found.build.unwrap().why_unknown().unwrap().to_owned()
    };

    let failing_script = "#!/bin/sh
echo no kwbase; exit 3
";
    fs::write(&program, failing_script).unwrap();
    assert!(why_no_build().await.contains("exit code 3: no kwbase"));

    fs::set_permissions(&program, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(why_no_build().await.contains("it is not an executable file"));

    fs::remove_file(&program).unwrap();
    assert!(why_no_build().await.contains("the program is not there"));
}
