//! Tests of installations through [`Kwbase`], mostly of those that fail.

use super::*;
use crate::hosts::kwbase::{Authority, Kwbase};
use crate::ports::{CertificateControl as _, CertifyHost};
use crate::request::Certificates;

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

#[tokio::test]
async fn a_custom_issuer_provides_the_certificates_of_a_host() {
    let machine = Machine::new("vault");
    machine.install_old_set();
    let kwbase = Kwbase::new(Arc::new(LocalShell::default()), [machine.host.clone()]).unwrap();
    let kwbase = kwbase.with_authority(Authority::new(Arc::new(Vault)));

    // This issuer cannot provide an archive, so the old certificates stay.
    let error = kwbase.install(&job(Certificates::Archive, HAS_OLD_SET)).await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unsupported);
    assert!(error.to_string().contains("the vault does not export its private key"), "{error}");
    machine.assert_has_old_set();

    // It can issue certificates.
    kwbase.install(&job(Certificates::Issue, HAS_OLD_SET)).await.unwrap();
    machine.assert_has_new_set();
    assert_eq!(
        kwbase.look(&job(Certificates::Issue, HAS_OLD_SET)).await.unwrap().faults,
        Vec::<String>::new()
    );

    kwbase.restore(&job(Certificates::Issue, HAS_OLD_SET)).await.unwrap();
    machine.assert_has_old_set();
}

/// kwbase does not start with a key that is invalid or belongs to another certificate. Such a set is not
/// installed, and an existing one is reported as faulty.
#[tokio::test]
async fn a_key_that_does_not_match_its_certificate_is_a_fault() {
    // The host compares keys with openssl. Without it, no key is reported as faulty.
    if std::process::Command::new("openssl").arg("version").output().is_err() {
        assert!(std::env::var_os("CI").is_none(), "CI needs openssl");
        println!("not run: there is no openssl");
        return;
    }

    for (method, what) in [(Certificates::Issue, "issue"), (Certificates::Archive, "archive")] {
        for (bad_key, words) in [
            (sample_file("client.root.key"), "is not the key of"),
            (FAKE_KEY.to_owned(), "not a PEM private key"),
        ] {
            let machine = Machine::new(&format!("key {what} {words}"));
            let kwbase = kwbase(&machine, LocalShell::default());
            let names_the_fault =
                |lines: &[String]| lines.iter().any(|l| l.contains("node.key") && l.contains(words));
            machine.install_old_set();

            // The fake kwbase issues a copy of this file. Such a bad key is not installed.
            fs::write(machine.root.join("node.key"), &bad_key).unwrap();
            let error = kwbase.install(&job(method, HAS_OLD_SET)).await.unwrap_err();
            assert!(names_the_fault(&[error.to_string()]), "{error}");
            machine.assert_has_old_set();

            // A key that goes bad after the installation is found on the host.
            fs::write(machine.root.join("node.key"), sample_file("node.key")).unwrap();
            kwbase.install(&job(method, HAS_OLD_SET)).await.unwrap();
            assert_eq!(kwbase.look(&job(method, HAS_OLD_SET)).await.unwrap().faults, Vec::<String>::new());
            fs::write(machine.dir().join("node.key"), &bad_key).unwrap();
            let look = kwbase.look(&job(method, HAS_OLD_SET)).await.unwrap();
            assert!(names_the_fault(&look.faults), "{:?}", look.faults);
        }
    }
}

/// New certificates and keys are first written beside the certificate directory ("staged"). If they cannot be
/// moved into it, they are removed again.
#[tokio::test]
async fn a_failed_installation_removes_the_staged_files() {
    /// What is at the path of the certificate directory.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Obstacle {
        File,
        DanglingLink,
    }

    let block_directory = |machine: &Machine, obstacle: Obstacle| {
        fs::create_dir(machine.root.join("etc")).unwrap();
        match obstacle {
            Obstacle::File => fs::write(machine.dir(), "somebody's").unwrap(),
            Obstacle::DanglingLink => std::os::unix::fs::symlink("nowhere", machine.dir()).unwrap(),
        }
    };

    // Returns the error of an installation, and the state in which it leaves the host.
    let install = async |machine: &Machine, transport: LocalShell| {
        let kwbase = kwbase(machine, transport);
        let job = job(Certificates::Issue, NO_OLD_SET);
        let error = kwbase.install(&job).await.unwrap_err();
        (error, kwbase.look(&job).await.unwrap())
    };

    for obstacle in [Obstacle::File, Obstacle::DanglingLink] {
        let machine = Machine::new(&format!("in the way {obstacle:?}"));
        block_directory(&machine, obstacle);

        let (error, look) = install(&machine, LocalShell::default()).await;

        // n5 is the machine's host name.
        assert!(error.to_string().starts_with("kwbase installation of certificates on n5"), "{error}");
        assert!(!error.kind().may_have_been_done(), "{error:?}");
        assert_eq!((look.leftovers, look.state), (vec![], CertificateState::Untouched));
        let beside = fs::read_dir(machine.root.join("etc")).unwrap().count();
        assert_eq!(beside, 1, "only the file or link that was in the way is left");
        assert_eq!(machine.dir().is_symlink(), obstacle == Obstacle::DanglingLink);
        if obstacle == Obstacle::File {
            assert!(machine.dir().is_file());
        }
    }

    // The rollback fails too. The error must not imply that nothing was done, as `Unreachable` would, and the
    // staging directory `.new-<tag>` is reported.
    for (failure, expected_kind) in [
        (Failure::ScriptFails, PortErrorKind::Other),
        (Failure::HostUnreachable, PortErrorKind::ConnectionLost),
    ] {
        let machine = Machine::new(&format!("in the way {expected_kind:?}"));
        block_directory(&machine, Obstacle::File);
        let failing_rollback = LocalShell { fails: Some(("restore", failure)), ..LocalShell::default() };

        let (error, look) = install(&machine, failing_rollback).await;

        assert_eq!(error.kind(), expected_kind);
        let text = error.to_string();
        let words = ["kwbase installation of certificates", "the rollback also failed"];
        assert!(words.iter().all(|word| text.contains(word)), "{text}");
        assert_eq!(look.state, CertificateState::Half);
        assert!(look.leftovers[0].contains(".new-"), "{look:?}");
    }
}

/// A connection that is lost while keys are generated leaves none of them behind, with any `sh`.
#[tokio::test]
async fn a_lost_connection_leaves_no_temporary_keys() {
    let path = std::env::var("PATH").unwrap();
    for shell in ["dash", "bash", "busybox"] {
        let installed = path.split(':').map(|dir| PathBuf::from(dir).join(shell)).find(|file| file.exists());
        let Some(program) = installed else { continue };

        // This shell is the machine's `sh`.
        let mut machine = Machine::new(&format!("unread {shell}"));
        fs::create_dir(machine.root.join("bin")).unwrap();
        std::os::unix::fs::symlink(program, machine.root.join("bin/sh")).unwrap();
        let search_path = format!("{}:{path}", machine.root.join("bin").display());
        machine.host.env.insert("PATH".to_owned(), search_path);

        let order = order(&["10.0.0.5"]);
        let set = machine.issuer().issue(&order).await.unwrap();
        let archive = machine.issuer().archive(&order).await.unwrap();

        for verb in ["issue", "archive", "stage"] {
            // A closed output is how the script sees a lost connection.
            machine.transport =
                Arc::new(LocalShell { closes_output_of: Some(verb), ..LocalShell::default() });
            let has_succeeded = match verb {
                "issue" => machine.issuer().issue(&order).await.is_ok(),
                "archive" => machine.issuer().archive(&order).await.is_ok(),
                _ => {
                    // Both kinds of staging use the verb `stage`, and both must fail.
                    machine.directory().stage(&set, DEFAULT_OWNER).await.is_ok()
                        || machine
                            .directory()
                            .stage_archive(&archive, &order, DEFAULT_OWNER, WITH_CA_KEY)
                            .await
                            .is_ok()
                }
            };

            assert!(!has_succeeded, "{shell} {verb}: a script whose output is closed must fail");
            assert_eq!(machine.temporary_files(), Vec::<PathBuf>::new(), "{shell} {verb}");
            assert!(!machine.beside("new").exists(), "{shell} {verb}");
        }
    }
}
