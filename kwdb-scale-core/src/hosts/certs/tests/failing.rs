//! Tests of installations through [`Kwbase`], mostly of those that fail.

use super::*;
use crate::hosts::kwbase::{Authority, Kwbase};
use crate::ports::{CertificateControl as _, CertifyHost};
use crate::request::Certificates;
use crate::testing::property::sweep;

fn kwbase(machine: &Machine, transport: LocalShell) -> Kwbase<LocalShell> {
    let kwbase = Kwbase::new(Arc::new(transport), [machine.host.clone()]).unwrap();
    kwbase.with_authority(Authority::new(Arc::new(machine.issuer())))
}

/// Returns a job for host n5 at 10.0.0.5. `fresh` is `true` if the host had no certificates before.
fn job(method: Certificates, fresh: bool) -> CertifyHost {
    let order = order(&["10.0.0.5"]);
    CertifyHost {
        host: "n5".into(),
        method,
        authority: order.authority,
        names: order.names,
        tag: TAG.to_owned(),
        fresh,
        made: None,
        now: order.now,
        deadline: Duration::from_secs(240),
    }
}

/// A custom issuer such as a vault. It has no host, and no key that could be exported.
#[derive(Debug)]
struct Vault;

#[async_trait]
impl CertificateIssuer for Vault {
    fn place(&self) -> String {
        "the vault".to_owned()
    }

    async fn authority(&self, _: Duration) -> Result<IssuingAuthority, PortError> {
        let certificate = Certificate::from_pem(&sample_file("ca.crt")).unwrap();
        Ok(IssuingAuthority {
            certificate,
            can_sign: Fact::Known(true),
            key: None,
            build: None,
            key_mode: None,
        })
    }

    async fn issue(&self, order: &IssueOrder) -> Result<CertificateSet, PortError> {
        assert!(order.names.contains(&"10.0.0.5".to_owned()) && order.authority == ca_fingerprint());
        let pair = |stem: &str| Pair {
            certificate: sample_file(&format!("{stem}.crt")),
            key: Secret::new(sample_file(&format!("{stem}.key"))),
        };
        Ok(CertificateSet { ca: sample_file("ca.crt"), node: pair("node"), root: pair("client.root") })
    }
}

fn kwbase_with_vault_as_issuer(machine: &Machine) -> Kwbase<LocalShell> {
    let kwbase = Kwbase::new(Arc::new(LocalShell::default()), [machine.host.clone()]).unwrap();
    kwbase.with_authority(Authority::new(Arc::new(Vault)))
}

#[tokio::test]
async fn an_installation_from_an_archive_fails_if_the_issuer_does_not_export_its_key() {
    let machine = Machine::new("vault archive");
    machine.install_old_set();
    let kwbase = kwbase_with_vault_as_issuer(&machine);

    let error = kwbase.install(&job(Certificates::Archive, HAS_OLD_SET)).await.unwrap_err();

    assert_eq!(error.kind(), PortErrorKind::Unsupported);
    assert!(error.to_string().contains("the vault does not export its private key"), "{error}");
    machine.assert_has_old_set();
}

#[tokio::test]
async fn certificates_from_a_custom_issuer_replace_the_old_ones_until_a_restore() {
    let machine = Machine::new("vault");
    machine.install_old_set();
    let kwbase = kwbase_with_vault_as_issuer(&machine);

    kwbase.install(&job(Certificates::Issue, HAS_OLD_SET)).await.unwrap();
    machine.assert_has_new_set();
    assert_eq!(
        kwbase.look(&job(Certificates::Issue, HAS_OLD_SET)).await.unwrap().faults,
        Vec::<String>::new()
    );

    kwbase.restore(&job(Certificates::Issue, HAS_OLD_SET)).await.unwrap();
    machine.assert_has_old_set();
}

/// Returns each bad content of `node.key` with a part of its fault. A host checks keys with openssl, so there
/// are no cases without it.
fn bad_node_keys() -> Vec<(String, &'static str)> {
    if std::process::Command::new("openssl").arg("version").output().is_err() {
        assert!(std::env::var_os("CI").is_none(), "CI needs openssl");
        println!("not run: there is no openssl");
        return Vec::new();
    }

    vec![
        (sample_file("client.root.key"), "is not the key of"),
        (FAKE_KEY.to_owned(), "not a PEM private key"),
    ]
}

/// kwbase does not start with a key that is invalid or belongs to another certificate.
#[tokio::test]
async fn certificates_with_a_bad_key_are_not_installed() {
    for (bad_key, words) in sweep(bad_node_keys()) {
        for method in [Certificates::Issue, Certificates::Archive] {
            let machine = Machine::new("bad key issued");
            let kwbase = kwbase(&machine, LocalShell::default());
            machine.install_old_set();
            // The machine's fake kwbase issues a copy of this file as the node's key.
            let key_to_issue = machine.root.join("node.key");
            fs::write(&key_to_issue, &bad_key).unwrap();

            let error = kwbase.install(&job(method, HAS_OLD_SET)).await.unwrap_err().to_string();

            assert!(error.contains("node.key") && error.contains(words), "{method:?}: {error}");
            machine.assert_has_old_set();

            // A retry with the right key succeeds.
            fs::write(&key_to_issue, sample_file("node.key")).unwrap();
            kwbase.install(&job(method, HAS_OLD_SET)).await.unwrap();
            assert_eq!(kwbase.look(&job(method, HAS_OLD_SET)).await.unwrap().faults, Vec::<String>::new());
        }
    }
}

#[tokio::test]
async fn a_key_that_goes_bad_after_its_installation_is_a_fault() {
    for (bad_key, words) in sweep(bad_node_keys()) {
        for method in [Certificates::Issue, Certificates::Archive] {
            let machine = Machine::new("key goes bad");
            let kwbase = kwbase(&machine, LocalShell::default());
            machine.install_old_set();
            kwbase.install(&job(method, HAS_OLD_SET)).await.unwrap();

            fs::write(machine.dir().join("node.key"), &bad_key).unwrap();
            let faults = kwbase.look(&job(method, HAS_OLD_SET)).await.unwrap().faults;

            let names_the_key = |fault: &String| fault.contains("node.key") && fault.contains(words);
            assert!(faults.iter().any(names_the_key), "{method:?}: {faults:?}");
        }
    }
}

/// Asserts that an installation on host n5 fails, and removes the certificates that it has first written
/// beside the certificate directory.
async fn assert_installation_fails_and_leaves_nothing(machine: &Machine) {
    let kwbase = kwbase(machine, LocalShell::default());
    let job = job(Certificates::Issue, NO_OLD_SET);
    let error = kwbase.install(&job).await.unwrap_err();
    assert!(error.to_string().starts_with("kwbase installation of certificates on n5"), "{error}");
    assert!(!error.kind().may_have_been_done(), "{error:?}");

    let look = kwbase.look(&job).await.unwrap();
    assert_eq!((look.leftovers, look.state), (vec![], CertificateState::Untouched));
    let beside = fs::read_dir(machine.root.join("etc")).unwrap().count();
    assert_eq!(beside, 1, "only the file or link that was in the way is left");
}

#[tokio::test]
async fn an_installation_fails_cleanly_if_the_certificate_directory_is_a_file() {
    let machine = Machine::new("file in the way");
    fs::create_dir(machine.dir().parent().unwrap()).unwrap();
    fs::write(machine.dir(), "somebody's").unwrap();

    assert_installation_fails_and_leaves_nothing(&machine).await;

    assert!(machine.dir().is_file() && !machine.dir().is_symlink(), "the file must stay");
}

#[tokio::test]
async fn an_installation_fails_cleanly_if_the_certificate_directory_is_a_dangling_link() {
    let machine = Machine::new("link in the way");
    fs::create_dir(machine.dir().parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("nowhere", machine.dir()).unwrap();

    assert_installation_fails_and_leaves_nothing(&machine).await;

    assert!(machine.dir().is_symlink(), "the link must stay");
}

/// The installation fails because a file is in the place of the certificate directory. Its rollback, the
/// action `restore`, then fails too.
#[tokio::test]
async fn an_installation_whose_rollback_fails_is_reported_as_half_done() {
    for (rollback_failure, expected_kind) in [
        (Failure::ScriptFails, PortErrorKind::Other),
        // The kind `Unreachable` would imply that nothing was done.
        (Failure::HostUnreachable, PortErrorKind::ConnectionLost),
    ] {
        let machine = Machine::new(&format!("in the way {expected_kind:?}"));
        fs::create_dir(machine.dir().parent().unwrap()).unwrap();
        fs::write(machine.dir(), "somebody's").unwrap();
        let failing_rollback =
            LocalShell { fails: Some(("restore", rollback_failure)), ..LocalShell::default() };
        let kwbase = kwbase(&machine, failing_rollback);
        let job = job(Certificates::Issue, NO_OLD_SET);

        let error = kwbase.install(&job).await.unwrap_err();

        assert_eq!(error.kind(), expected_kind);
        let text = error.to_string();
        let words = ["kwbase installation of certificates", "the rollback also failed"];
        assert!(words.iter().all(|word| text.contains(word)), "{text}");

        // The new certificates remain in `<directory>.new-<tag>`, where they were first written.
        let look = kwbase.look(&job).await.unwrap();
        assert_eq!(look.state, CertificateState::Half);
        assert!(look.leftovers[0].contains(".new-"), "{look:?}");
    }
}

/// Returns `None` if `shell` is not installed.
fn machine_whose_sh_is(shell: &str) -> Option<Machine> {
    let path = std::env::var("PATH").unwrap();
    let program = path.split(':').map(|dir| PathBuf::from(dir).join(shell)).find(|file| file.exists())?;

    let mut machine = Machine::new(&format!("unread {shell}"));
    fs::create_dir(machine.root.join("bin")).unwrap();
    std::os::unix::fs::symlink(program, machine.root.join("bin/sh")).unwrap();
    let search_path = format!("{}:{path}", machine.root.join("bin").display());
    machine.host.env.insert("PATH".to_owned(), search_path);
    Some(machine)
}

/// A script sees a lost connection as a closed output.
fn disconnecting_in(action: &'static str) -> Arc<LocalShell> {
    Arc::new(LocalShell { closes_output_of: Some(action), ..LocalShell::default() })
}

/// A connection that is lost while keys are generated leaves none of them behind, with any `sh`.
#[tokio::test]
async fn a_lost_connection_leaves_no_temporary_keys() {
    for shell in sweep(["dash", "bash", "busybox"]) {
        let Some(mut machine) = machine_whose_sh_is(shell) else { continue };

        let order = order(&["10.0.0.5"]);
        let set = machine.issuer().issue(&order).await.unwrap();
        let archive = machine.issuer().archive(&order).await.unwrap();

        let assert_no_keys_are_left = |machine: &Machine| {
            let case = format!("{shell} {:?}", machine.transport);
            assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new(), "{case}");
            assert!(!machine.beside("new").exists(), "nothing may remain staged: {case}");
        };

        machine.transport = disconnecting_in("issue");
        assert!(machine.issuer().issue(&order).await.is_err(), "{shell}");
        assert_no_keys_are_left(&machine);

        machine.transport = disconnecting_in("archive");
        assert!(machine.issuer().archive(&order).await.is_err(), "{shell}");
        assert_no_keys_are_left(&machine);

        // Staging writes new certificates and keys beside the directory in use.
        machine.transport = disconnecting_in("stage");
        let directory = machine.directory();
        assert!(directory.stage(&set, DEFAULT_OWNER).await.is_err(), "{shell}");
        let from_archive = directory.stage_archive(&archive, &order, DEFAULT_OWNER, WITH_CA_KEY).await;
        assert!(from_archive.is_err(), "{shell}");
        assert_no_keys_are_left(&machine);
    }
}
