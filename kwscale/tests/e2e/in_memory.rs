//! A service that has all its secrets in memory.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use kwdb_scale::ssh::{KeyFile, SshConfig};
use kwdb_scale::{
    Certificates, CertificatesSpec, Change, Cluster, ClusterSpec, Secret, Secure, StopRequest, Transport,
};

use crate::sshd::{self, Sshd};
use crate::support::Case;

const SPEED: u32 = 40;
const PATIENCE: Duration = Duration::from_secs(120);

/// The service gets its configuration, certificates and SSH key from environment variables. It adds n4 over
/// SSH, with newly issued certificates, and removes it again.
pub(crate) fn service_needs_no_files(case: &Case) {
    let Some(program) = sshd::installed() else { return };
    let server = Sshd::start(&program, "");
    let lab = case.lab(3, SPEED, &["--secure", "--ranges", "4"]);
    lab.lab_command("add", &[]);

    let mut spec = ClusterSpec::read(lab.cluster_file()).unwrap();
    spec.cluster.certs = None;
    spec.cluster.journal = Some(lab.inside("journals"));
    spec.certificates = Some(CertificatesSpec::on_host("n1", lab.inside("certs/ca.key")));
    for host in &mut spec.host {
        host.transport = Some(Transport::Ssh);
        host.ssh = Some(format!("{}@127.0.0.1:{}", sshd::user(), server.port));
        host.certs_dir = Some(lab.inside("certs"));
    }
    let n4 = &mut spec.host[3];
    n4.certs_dir = Some(lab.inside("n4-certs"));

    // The service is this program again, with an empty home directory and no `ssh` in its path.
    let home = tempfile::tempdir().unwrap();
    let read = |file: &Path| fs::read_to_string(file).unwrap();
    let mut service = Command::new(env::current_exe().unwrap());
    service.arg("--service").env_clear().env("HOME", home.path()).env("PATH", home.path());
    service.envs([
        ("SPEC", serde_json::to_string(&spec).unwrap()),
        ("CA", read(&lab.inside("certs/ca.crt"))),
        ("CERTIFICATE", read(&lab.inside("certs/client.root.crt"))),
        ("KEY", read(&lab.inside("certs/client.root.key"))),
        ("SSH_KEY", read(&server.path("id"))),
        ("KNOWN_HOSTS", read(&server.known_hosts())),
    ]);
    case.start_command(&mut service, "the service".to_owned()).end(case).exit(0);

    assert_eq!(lab.status().class(4), "removed");
    assert!(lab.inside("n4-certs/node.key").exists());
    assert!(!lab.inside("n4-certs/ca.key").exists(), "the key of the CA must stay on n1");
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0, "the service wrote into its home");
}

pub(crate) async fn service() {
    let add = Change::add(["n4"]).certificates(Certificates::Issue).await_balance(false);
    let refusal = open_with_known_hosts(String::new()).await.plan(add.clone()).await.unwrap_err().to_string();
    assert!(refusal.contains("is not in the given known_hosts"), "{refusal}");

    let cluster = open_with_known_hosts(variable("KNOWN_HOSTS")).await;
    for change in [add, Change::remove(["n4"])] {
        let plan = cluster.plan_within(change, PATIENCE).await.unwrap();
        cluster.start(plan).await.unwrap().wait().await.unwrap();
    }

    let answer = cluster.ok_to_stop(StopRequest::new(["n2"]).patience(PATIENCE)).await.unwrap();
    assert!(answer.is_yes(), "{answer}");
}

async fn open_with_known_hosts(known_hosts: String) -> Cluster {
    let root =
        Secure::ca_pem(variable("CA")).client_cert_pem(variable("CERTIFICATE"), Secret::new(variable("KEY")));
    let ssh = SshConfig::in_memory(KeyFile::from_text(Secret::new(variable("SSH_KEY"))), known_hosts);
    assert!(!format!("{root:?} {ssh:?}").contains("PRIVATE KEY"));

    let spec = serde_json::from_str(&variable("SPEC")).unwrap();
    Cluster::builder(spec).credentials(root).ssh(ssh).build().await.unwrap()
}

fn variable(name: &str) -> String {
    env::var(name).unwrap()
}
