//! Resolves hosts from an ssh_config with the installed `ssh`, and connects to them on real sshd servers.

use crate::{DEFAULT_CONFIG, NO_PASSPHRASE, sshd};

use std::path::Path;

use kwdb_scale_core::ports::{Command, HostTransport as _, PortError, PortErrorKind};
use kwdb_scale_ssh::{SshConfig, SshFault};
use sshd::{SshAgent, Sshd, installed, key, keygen, n1, public, sh, transport, user};

async fn log_in(config: &SshConfig, name: &str) -> Result<(), PortError> {
    let ssh = transport(config.host(name).await.unwrap());
    ssh.run(&n1(), &Command::new(["true"])).await?;
    Ok(())
}

/// Writes an ssh_config that leads to `node` in several ways. The key of `bastion` is recorded in `new`.
fn config_with_bastion(node: &Sshd, bastion: &Sshd, new: &Path) -> SshConfig {
    let file = node.path("config");
    let user = user();
    let text = format!(
        "Host node direct
  Port {node_port}
  IdentityFile {node_key}
  UserKnownHostsFile /nonexistent/known_hosts {node_known_hosts}
Match host node
  ProxyJump {user}@bastion
Host bastion
  Port {bastion_port}
  IdentityFile {bastion_key}
  StrictHostKeyChecking accept-new
  HashKnownHosts yes
  UserKnownHostsFile {new_known_hosts}
Host revoked
  Port {node_port}
  IdentityFile {node_key}
  UserKnownHostsFile {node_known_hosts}
  RevokedHostKeys {revoked_keys}
Host commanded
  ProxyCommand nc %h %p
Host cycle
  ProxyJump cycle
Host *
  HostName 127.0.0.1
  User {user}
  IdentityAgent none
  GlobalKnownHostsFile none
",
        node_port = node.port,
        node_key = node.path("id").display(),
        node_known_hosts = node.known_hosts().display(),
        bastion_port = bastion.port,
        bastion_key = bastion.path("id").display(),
        new_known_hosts = new.display(),
        revoked_keys = node.path("revoked").display(),
    );
    std::fs::write(&file, text).unwrap();

    let known_hosts = std::fs::read_to_string(node.known_hosts()).unwrap();
    let (_, host_key) = known_hosts.split_once(' ').unwrap();
    std::fs::write(node.path("revoked"), host_key).unwrap();

    SshConfig::in_file(&file)
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn hosts_are_reached_or_rejected_as_the_ssh_config_specifies() {
    let Some(program) = installed() else { return };
    let bastion = Sshd::start(&program, DEFAULT_CONFIG);
    let node = Sshd::start(&program, DEFAULT_CONFIG);
    let new_known_hosts = node.path("new");
    // This ssh_config has a `Host` section for each case below.
    let config = config_with_bastion(&node, &bastion, &new_known_hosts);

    assert_only_a_host_with_proxy_jump_uses_the_bastion(&config, &node, &bastion).await;
    assert_accept_new_has_recorded_a_hashed_name(&new_known_hosts);
    assert_unsupported_or_invalid_hosts_are_rejected(&config).await;
    assert_revoked_host_key_is_rejected(&config).await;
}

async fn assert_only_a_host_with_proxy_jump_uses_the_bastion(
    config: &SshConfig,
    node: &Sshd,
    bastion: &Sshd,
) {
    // `direct` and `node` name the same server, but `node` has the bastion as its ProxyJump.
    sh(&transport(config.host("direct").await.unwrap()), "true").await;
    assert_eq!((bastion.logins(), node.logins()), (0, 1));

    sh(&transport(config.host("node").await.unwrap()), "true").await;
    assert_eq!((bastion.logins(), node.logins()), (1, 2), "through the jump host");
}

fn assert_accept_new_has_recorded_a_hashed_name(new_known_hosts: &Path) {
    // The bastion has `accept-new` and `HashKnownHosts yes`, so its key is recorded under a hash, which
    // begins with `|1|`.
    let recorded = std::fs::read_to_string(new_known_hosts).unwrap();
    assert_eq!(recorded.lines().count(), 1, "only the bastion's key is new");
    assert!(recorded.starts_with("|1|"), "the name is hashed: {recorded}");
}

async fn assert_unsupported_or_invalid_hosts_are_rejected(config: &SshConfig) {
    for (name, kind) in [
        // This host has a ProxyCommand, and the next is its own jump host.
        ("commanded", PortErrorKind::Unsupported),
        ("cycle", PortErrorKind::Config),
        // ssh would take this name for an option.
        ("-oProxyCommand=true", PortErrorKind::Config),
        // Refused by ssh itself.
        ("$x", PortErrorKind::Config),
    ] {
        let error = config.host(name).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{name}: {}", error.chain());
        assert_eq!(SshFault::of(&error), None, "the error concerns only this host: {}", error.chain());
    }
}

async fn assert_revoked_host_key_is_rejected(config: &SshConfig) {
    // This host's RevokedHostKeys lists the server's key.
    let error = log_in(config, "revoked").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
    let file_and_line = "revoked:1";
    assert!(error.to_string().contains(&format!("{file_and_line} revokes")), "{error}");
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn failures_with_an_ssh_config_give_their_cause() {
    let Some(program) = installed() else { return };
    let node = Sshd::start(&program, DEFAULT_CONFIG);
    let file = node.path("config");

    assert_connect_timeout_is_reported(&node, &file).await;
    assert_unknown_keyword_is_reported_with_its_line(&file).await;
    assert_missing_ssh_program_is_reported(&file).await;
}

async fn assert_connect_timeout_is_reported(node: &Sshd, file: &Path) {
    // A listener that never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let text = format!(
        "\
Host *
  HostName 127.0.0.1
  Port {}
  ConnectTimeout 1
  IdentityFile {}
  IdentityAgent none
",
        silent.local_addr().unwrap().port(),
        node.path("id").display()
    );
    std::fs::write(file, text).unwrap();

    let error = log_in(&SshConfig::in_file(file), "x").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unreachable, "{error}");
    assert!(error.to_string().ends_with("within 1s"), "{error}");
}

async fn assert_unknown_keyword_is_reported_with_its_line(file: &Path) {
    std::fs::write(file, "NoSuchKeyword x\n").unwrap();

    let error = SshConfig::in_file(file).host("x").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Config, "{error}");
    assert!(error.to_string().contains("line 1"), "{error}");
    assert_eq!(SshFault::of(&error), Some(SshFault::SshConfig));
    assert_eq!(error.chain(), error.to_string(), "no source repeats the reason");
}

async fn assert_missing_ssh_program_is_reported(file: &Path) {
    let error = SshConfig::in_file(file).program("/nonexistent/ssh").host("x").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::NotFound, "{error}");
    assert!(error.to_string().contains("install OpenSSH"), "{error}");
    assert_eq!(SshFault::of(&error), Some(SshFault::SshConfig));
}

/// The server allows two attempts, and the agent holds more keys than that.
#[tokio::test]
#[ignore = "needs sshd"]
async fn identity_file_selects_the_matching_key_in_the_agent() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "MaxAuthTries 2");
    let agent = SshAgent::start(sshd.dir.path());
    let id = key(sshd.dir.path(), "locked", "ed25519", NO_PASSPHRASE);
    std::fs::write(sshd.path("authorized_keys"), public(&id)).unwrap();
    for name in ["a", "b", "c"] {
        agent.add(&key(sshd.dir.path(), name, "ed25519", NO_PASSPHRASE));
    }
    agent.add(&id);

    // Encrypt the key and move its .pub file away. Only the agent can now sign, and only the key file
    // identifies the key.
    keygen(&["-p", "-P", "", "-N", "hunter2", "-f", id.to_str().unwrap()]);
    std::fs::rename(id.with_extension("pub"), sshd.path("moved.pub")).unwrap();

    // A host's name says how its IdentityFile names the key. The suffix `-only` adds IdentitiesOnly.
    let text = format!(
        "Host *only
  IdentitiesOnly yes
Host private*
  IdentityFile {encrypted_key}
Host public*
  IdentityFile {public_key}
Host no-extension*
  IdentityFile {public_key_without_extension}
Host no-agent*
  IdentityAgent none
  IdentityFile {public_key}
Host *
  HostName 127.0.0.1
  Port {}
  User {}
  IdentityAgent {}
  UserKnownHostsFile {}
  GlobalKnownHostsFile none
",
        sshd.port,
        user(),
        agent.socket.display(),
        sshd.known_hosts().display(),
        encrypted_key = id.display(),
        public_key = sshd.path("moved.pub").display(),
        public_key_without_extension = sshd.path("moved").display(),
    );
    let file = sshd.path("config");
    std::fs::write(&file, text).unwrap();
    let config = SshConfig::in_file(&file);

    for name in ["private", "private-only", "public", "public-only", "no-extension", "no-extension-only"] {
        log_in(&config, name).await.unwrap_or_else(|error| panic!("{name}: {}", error.chain()));
    }

    // Without the agent, a public key cannot log in.
    let error = log_in(&config, "no-agent").await.unwrap_err();
    assert!(error.to_string().contains("moved.pub"), "{error}");
    assert!(error.to_string().contains("public key"), "{error}");
}

/// The agent holds the key, and its certificate is in a file.
#[tokio::test]
#[ignore = "needs sshd"]
async fn certificates_from_ssh_config_apply_to_keys_in_the_agent() {
    let Some(program) = installed() else { return };
    let dir = tempfile::tempdir().unwrap();
    let authority = key(dir.path(), "authority", "ed25519", NO_PASSPHRASE);
    let trusted = format!("TrustedUserCAKeys {}", authority.with_extension("pub").display());
    let sshd = Sshd::start(&program, &trusted);

    // Only the agent has the private key. Its certificate is beside the public key, and in `elsewhere`.
    let agent = SshAgent::start(sshd.dir.path());
    let id = key(sshd.dir.path(), "user", "ed25519", NO_PASSPHRASE);
    agent.add(&id);
    std::fs::remove_file(&id).unwrap();
    let public = id.with_extension("pub").display().to_string();
    keygen(&["-s", authority.to_str().unwrap(), "-I", "me", "-n", &user(), &public]);
    std::fs::copy(sshd.path("user-cert.pub"), sshd.path("elsewhere")).unwrap();

    // The identity `uncertified` is the same key, but has no certificate beside it.
    std::fs::copy(public, sshd.path("uncertified.pub")).unwrap();

    let text = format!(
        "Host beside-only named-only
  IdentitiesOnly yes
Host beside beside-only
  IdentityFile {id}
Host named named-only
  IdentityFile {sshd_dir}/uncertified
  CertificateFile {sshd_dir}/elsewhere
Host bare
  IdentityFile {sshd_dir}/uncertified
Host *
  HostName 127.0.0.1
  Port {port}
  User {user}
  IdentityAgent {socket}
  UserKnownHostsFile {known_hosts}
  GlobalKnownHostsFile none
",
        id = id.display(),
        sshd_dir = sshd.dir.path().display(),
        port = sshd.port,
        user = user(),
        socket = agent.socket.display(),
        known_hosts = sshd.known_hosts().display(),
    );
    let file = sshd.path("config");
    std::fs::write(&file, text).unwrap();
    let config = SshConfig::in_file(&file);

    for name in ["beside", "beside-only", "named", "named-only"] {
        log_in(&config, name).await.unwrap_or_else(|error| panic!("{name}: {}", error.chain()));
    }
    assert!(log_in(&config, "bare").await.is_err(), "this host has no certificate");
}

fn output_of(program: &str, args: &[&str]) -> String {
    let output = std::process::Command::new(program).args(args).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn assert_openssh_logs_in(config: &Path, host: &str) {
    let output = std::process::Command::new("ssh")
        .arg("-F")
        .arg(config)
        .args(["-o", "BatchMode=yes", "-o", "StrictHostKeyChecking=yes", host, "true"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn paths_with_tokens_and_spaces_resolve_as_in_ssh() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);

    // Name the key as IdentityFile expands below for the host `Node`. ssh puts HostKeyAlias in lower case.
    let machine = output_of("uname", &["-n"]);
    let short_machine = machine.split('.').next().unwrap();
    let local_user = user();
    let port = sshd.port;
    let user_id = output_of("id", &["-u"]);
    let remote_user = user();
    let name = format!("%-{local_user}-Node-{port}-{user_id}-alias-{remote_user}-{machine}-{short_machine}");

    let dir = sshd.path("a dir");
    std::fs::create_dir(&dir).unwrap();
    std::fs::copy(sshd.path("id"), dir.join(&name)).unwrap();
    let known = std::fs::read_to_string(sshd.known_hosts()).unwrap();
    let (_, host_key) = known.split_once(' ').unwrap();
    std::fs::write(dir.join("known Node%"), format!("alias {host_key}")).unwrap();

    let text = format!(
        r#"Host *
  HostName 127.0.0.1
  HostKeyAlias Alias
  Port {}
  User {}
  IdentityAgent none
  IdentityFile "{dir}/%%-%u-%n-%p-%i-%k-%r-%l-%L"
  UserKnownHostsFile "{dir}/absent file" "{dir}/known %n%%"
  GlobalKnownHostsFile none
  ControlPath none
"#,
        sshd.port,
        user(),
        dir = dir.display(),
    );
    let file = sshd.path("config");
    std::fs::write(&file, &text).unwrap();

    assert_openssh_logs_in(&file, "Node");
    // Our client logs in only if it finds the same key and the same known hosts.
    let host = SshConfig::in_file(&file).host("Node").await.unwrap();
    sh(&transport(host), "true").await;

    // Our client can match ssh only while the known hosts come from files.
    assert_adding_a_known_hosts_command_is_unsupported(&file).await;
}

/// Such a command could supply keys that are in no file.
async fn assert_adding_a_known_hosts_command_is_unsupported(file: &Path) {
    let text = std::fs::read_to_string(file).unwrap();
    std::fs::write(file, format!("{text}  KnownHostsCommand /bin/cat secret\n")).unwrap();

    let error = SshConfig::in_file(file).host("Node").await.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unsupported);
    assert!(error.to_string().contains("KnownHostsCommand"), "{error}");
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn the_advice_for_known_hosts_in_dev_null_works() {
    let Some(program) = installed() else { return };
    let node = Sshd::start(&program, DEFAULT_CONFIG);
    let file = node.path("config");
    let settings = format!(
        "\
HostName 127.0.0.1
Port {}
IdentityFile {}
IdentityAgent none
StrictHostKeyChecking no
GlobalKnownHostsFile none
",
        node.port,
        node.path("id").display()
    );
    let config = SshConfig::in_file(&file);

    std::fs::write(&file, format!("{settings}UserKnownHostsFile /dev/null\n")).unwrap();
    let error = transport(config.host("node").await.unwrap()).connect(&n1()).await.unwrap_err();
    assert!(error.to_string().contains("name a real file instead"), "{error}");

    // Follow the advice: name a real file, and log in once with ssh.
    std::fs::write(&file, format!("{settings}UserKnownHostsFile {}\n", node.path("real").display())).unwrap();
    let login =
        std::process::Command::new("ssh").arg("-F").arg(&file).args(["node", "true"]).output().unwrap();
    assert!(login.status.success(), "{login:?}");
    sh(&transport(config.host("node").await.unwrap()), "true").await;
}
