//! Runs the commands of all hosts over SSH, through an OpenSSH server that the case starts.

use std::fs;
use std::path::Path;

use crate::sshd::{self, Sshd};
use crate::support::{Case, REFUSED, TestLab};

const SPEED: u32 = 40;

pub(crate) fn scales_out_and_in_over_ssh(case: &Case) {
    let Some(program) = sshd::installed() else { return };
    let server = Sshd::start(&program, "");
    let lab = case.lab(4, SPEED, &["--ranges", "6"]);
    lab.lab_command("add", &[]);
    let file = configure_ssh(&lab, &server);

    unknown_and_changed_host_keys_are_refused(&lab, &file);

    trust_host_key(&lab, &server.path("host"));
    n5_joins_and_leaves(&lab, &file);
    assert!(server.logins() > 0);

    unusable_entries_affect_only_their_hosts(&lab, &file);
    rejected_login_is_not_taken_for_an_empty_host(&lab, &file, &server);
}

/// Returns the path of a copy of `cluster.toml` that reaches every host through `server`.
fn configure_ssh(lab: &TestLab<'_>, server: &Sshd) -> String {
    // In this ssh_config, every host name is an alias for this machine.
    let text = format!(
        r"Host n*
  HostName 127.0.0.1
  HostKeyAlias lab
  Port {port}
  User {user}
  IdentityFile {key}
  IdentitiesOnly yes
  UserKnownHostsFile {known_hosts}
  GlobalKnownHostsFile /dev/null
",
        port = server.port,
        user = sshd::user(),
        key = server.path("id").display(),
        known_hosts = lab.inside("known_hosts").display(),
    );
    fs::write(lab.inside("ssh_config"), text).unwrap();

    lab.edited("ssh.toml", |text| {
        let text = text.replace("transport = \"local\"", "transport = \"ssh\"");
        format!(
            r#"[ssh]
config = "ssh_config"
{text}"#
        )
    })
}

fn trust_host_key(lab: &TestLab<'_>, key: &Path) {
    fs::write(lab.inside("known_hosts"), format!("lab {}", sshd::public(key))).unwrap();
}

fn unknown_and_changed_host_keys_are_refused(lab: &TestLab<'_>, file: &str) {
    lab.kwscale_with(file, &["plan", "scale-out", "n5"]).exit(REFUSED).says(&[
        "n5",
        "fingerprint",
        "known_hosts",
    ]);

    sshd::key(&lab.inside(""), "other", "ed25519", "");
    trust_host_key(lab, &lab.inside("other"));
    lab.kwscale_with(file, &["plan", "scale-out", "n5"]).exit(REFUSED).says(&["n5", "known_hosts"]);
    assert_eq!(lab.status().members(), [1, 2, 3, 4]);
}

fn n5_joins_and_leaves(lab: &TestLab<'_>, file: &str) {
    let plan = lab.path("plan.json");
    let change = |args: &[&str]| {
        let mut all = vec!["plan", "-o", plan.as_str(), "--wait-healthy", "90s"];
        all.extend(args);
        lab.kwscale_with(file, &all).exit(0);
        lab.kwscale_with(file, &["apply", &plan, "--yes"]).exit(0)
    };

    change(&["scale-out", "n5"]).says(&["joined as node 5"]);
    assert_eq!(lab.status().members(), [1, 2, 3, 4, 5]);

    change(&["scale-in", "n5"]).says(&["(node 5) is removed"]);
    let status = lab.status();
    assert_eq!(status.members(), [1, 2, 3, 4]);
    assert_eq!(status.class(5), "removed");
    assert!(status.are_ranges_healthy());
}

fn rejected_login_is_not_taken_for_an_empty_host(lab: &TestLab<'_>, file: &str, server: &Sshd) {
    lab.kwscale_with(file, &["hosts", "n5"]).exit(0).says(&["n5", "holds data", sshd::user().as_str()]);

    fs::write(server.path("authorized_keys"), "").unwrap();
    lab.kwscale_with(file, &["hosts", "n5"]).exit(REFUSED).says(&["n5", "could be inspected"]);

    fs::remove_dir_all(lab.inside("nodes/n5/store")).unwrap();
    lab.kwscale_with(file, &["plan", "scale-out", "n5"]).exit(REFUSED).says(&["n5", "cure"]);
}

fn unusable_entries_affect_only_their_hosts(lab: &TestLab<'_>, file: &str) {
    // A host that needs a ProxyCommand or an encrypted key does not prevent `status` or `check`.
    let text = fs::read_to_string(lab.inside("ssh_config")).unwrap();
    sshd::key(&lab.inside(""), "locked", "ed25519", "secret");
    let locked = lab.inside("locked").display().to_string();
    let unusable = format!(
        r"Host n1
  ProxyCommand nc %h %p
Host n2
  IdentityFile {locked}
  IdentityAgent none
"
    );
    fs::write(lab.inside("ssh_config"), format!("{unusable}{text}")).unwrap();

    lab.kwscale_with(file, &["status"]).exit(0);
    lab.kwscale_with(file, &["check", "scale-in", "4"]).exit(0);
    lab.kwscale_with(file, &["hosts", "n1"]).exit(REFUSED).says(&["ProxyJump"]);
    lab.kwscale_with(file, &["hosts", "n2"]).exit(0);

    // The encrypted key is now the only one.
    fs::write(lab.inside("ssh_config"), unusable + &text.replace("IdentityFile", "#")).unwrap();
    lab.kwscale_with(file, &["hosts", "n2"]).exit(REFUSED).says(&[&format!("ssh-add {locked}")]);

    fs::write(lab.inside("ssh_config"), text).unwrap();
}
