//! Tests [`DeployScript`] with a mock transport. It must inspect a host with a single command, and report the
//! facts about the installation.

use std::sync::Arc;

use kwdb_scale_core::deploy::{DeployHost, DeployScript};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, Security};
use kwdb_scale_core::ports::{
    CommandEnd, CommandOutput, HostFacts, MockHostTransport, NodeLifecycle, PortError, PortErrorKind,
    PortState, StoreContent,
};
use kwdb_scale_core::topology::Address;

/// The parts of a host's reply: the general facts, and those of the installation. `|` stands for a NUL byte.
const HOST_REPLY: &str =
    "Kuser ops|Sabsent|Kversion-state 0|Kversion KaiwuDB Version:  V3.2.1|T|E|Kclock 5.2|Z0|";
const INSTALLATION_REPLY: &str = concat!(
    "XS+|", // sudo works.
    "XD-|", // deploy.sh is missing.
    "XI+|", // The unit exists.
    // The unit's command, in its file and as systemd has loaded it.
    "XL/k/kwbase start --certs-dir=/etc/kaiwudb/certs --store=/var/lib/kaiwudb|",
    "XN{ argv[]=/k/kwbase start --certs-dir=/etc/kaiwudb/certs --store=/var/lib/kaiwudb ; }|",
    "XW+|", // The certificate directory exists.
    "XM",   // The installer's file MODE follows.
    r"bare
multi-replication
/usr/local/kaiwudb
/var/lib/kaiwudb
26257
8080
kaiwudb
tls
false
10.0.0.4|",
    "XP0|",              // The unit has no main process.
    "XA- ca.crt\n2|XC|", // tar lists one file of the archive, and then exits with 2.
    "XK-|XT+|XH+|",      // There is no sm4.key, but script(1) and the node's user exist.
    "XE|",
);
const ARCHIVE_FIELDS: &str = "XA- ca.crt\n2|XC|";
const CUT_OFF_INSTALLATION_REPLY: &str = "XS+|XD+|";
const CUT_OFF_HOST_REPLY: &str = "Kuser ops|";

fn reply(installation: &str, host: &str) -> String {
    format!("Kclock 5.1|{installation}{host}")
}

/// Inspects the host. The mock expects exactly one command, and replies with `answer`.
async fn inspect(security: Security, answer: Result<String, PortError>) -> Result<HostFacts, PortError> {
    let mut mock = MockHostTransport::new();
    let archive = if security == Security::Insecure { "" } else { "/opt/k" };
    mock.expect_run()
        .withf(move |host, command| {
            let argv: Vec<&str> = command.argv.iter().map(String::as_str).collect();
            // One script inspects both the installation and the host. The arguments for the installation come
            // first.
            let default_root = "";
            let no_output_dir = "";
            host.as_str() == "n4"
                && argv[..2] == ["sh", "-c"]
                && ["deploy.sh", "Kclock", "archive()"].iter().all(|word| argv[2].contains(word))
                && argv[3..14]
                    == [
                        "sh",
                        "/opt/k",
                        archive,
                        default_root,
                        "docker podman",
                        "kaiwudb-container",
                        "kaiwudb",
                        no_output_dir,
                        "places /var/lib/kaiwudb",
                        "sh",
                        "-c",
                    ]
                && argv.ends_with(&["/var/lib/kaiwudb", "/var/lib/kaiwudb/tsdb"])
        })
        .times(1)
        .return_once(move |_, _| {
            let stdout = answer?.replace('|', "\0");
            Ok(CommandOutput { end: CommandEnd::Exit(0), stdout, stderr: String::new(), truncated: false })
        });

    // Ports are probed only if the reply has no socket table.
    mock.expect_probe().returning(|_, _, _| Ok(PortState::NoAnswer));

    let host =
        KwbaseHost { listen_addr: Some(Address::new("10.0.0.4:26257")), ..KwbaseHost::new("n4", security) };
    let kwbase = Kwbase::new(Arc::new(mock), [host]).unwrap();
    DeployScript::new(kwbase, [DeployHost::new("n4", "/opt/k")]).unwrap().inspect(&"n4".into()).await
}

fn certs() -> Security {
    Security::Certs { certs_dir: "/etc/kaiwudb/certs".into() }
}

/// The replies describe a secure installation at 10.0.0.4 with an unusable `deploy.sh` and a damaged archive
/// of certificates. The host has V3.2.1 and no store.
#[tokio::test]
async fn inspection_of_a_deploy_sh_host_reports_both_the_host_and_its_installation() {
    let facts = inspect(certs(), Ok(reply(INSTALLATION_REPLY, HOST_REPLY))).await.unwrap();

    // The facts that are reported for every host.
    assert_eq!(facts.build, Fact::Known("V3.2.1".into()));
    assert_eq!(facts.stores[0].content, Fact::Known(StoreContent::Absent));
    assert_eq!(facts.machine.unwrap().user, Fact::Known("ops".into()));
    assert!(facts.archive_only, "its certificates can only come from the archive");
    assert!(facts.by_service, "a service starts its node");

    // The facts about deploy.sh. `unusable` says why it cannot run at all, and `unfit` why its `join` cannot
    // add the node as configured.
    let script = facts.script.unwrap().known().unwrap().clone();
    assert_eq!(script.address.as_deref(), Some("10.0.0.4"));
    assert!(script.unusable.len() == 1 && script.unusable[0].contains("/opt/k/deploy.sh"), "{script:?}");
    assert_eq!(script.unfit, [""; 0]);
    assert_eq!(script.archive, Some(true), "the archive is where deploy.sh expects it");
    assert!(script.archive_fault.unwrap().contains("/opt/k/kaiwudb_certs.tar.gz is not an archive"));
}

/// The host is configured as insecure, but replies that its installation is secure.
#[tokio::test]
async fn no_certificate_archive_is_inspected_on_a_host_that_is_configured_as_insecure() {
    let without_archive = INSTALLATION_REPLY.replace(ARCHIVE_FIELDS, "");

    let facts = inspect(Security::Insecure, Ok(reply(&without_archive, HOST_REPLY))).await.unwrap();

    let script = facts.script.unwrap().known().unwrap().clone();
    let why_it_cannot_join = &script.unfit[0];
    assert!(why_it_cannot_join.contains("installed secure"), "{script:?}");
    assert_eq!((script.archive, script.archive_fault, script.archive_authority), (None, None, None));
}

/// The reply to an inspection has a part about the installation by `deploy.sh`, and then one about the host.
#[tokio::test]
async fn installation_is_unknown_if_the_inspection_is_cut_off_or_fails() {
    for (answer, words) in [
        (Ok(reply(CUT_OFF_INSTALLATION_REPLY, HOST_REPLY)), "inspection of the installation was cut off"),
        (Ok(reply(INSTALLATION_REPLY, CUT_OFF_HOST_REPLY)), "the answer of the host was cut off"),
        (Err(PortError::new(PortErrorKind::CommandFailed, "no sh")), "no sh"),
    ] {
        let script = inspect(certs(), answer).await.unwrap().script.unwrap();
        assert!(script.why_unknown().unwrap().contains(words), "{words}: {script:?}");
    }
}

#[tokio::test]
async fn inspecting_an_unreachable_host_fails() {
    let unreachable = inspect(certs(), Err(PortError::new(PortErrorKind::Unreachable, "no route"))).await;
    assert_eq!(unreachable.unwrap_err().kind(), PortErrorKind::Unreachable);
}
