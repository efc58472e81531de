//! Tests of certificates, and the fake machine on which their scripts run in a real shell.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::*;
use crate::hosts::command::{KwbaseHost, Security};
use crate::ports::{
    CertificateState, Command, CommandEnd, CommandOutput, Detached, HostTransport, PortState, Spawned,
};
use crate::topology::{Address, HostName};

mod archives;
mod failing;
mod installing;
mod issuing;
mod names_and_lifetimes;

// Values of `fresh`, which is `true` if the host had no certificates before.
const NO_OLD_SET: bool = true;
const HAS_OLD_SET: bool = false;
/// A value of `drop_ca_key`: the host has no key of another CA.
const SAME_CA: bool = false;
/// A value of `drop_ca_key`: the old set is from another CA, whose key must go with it.
const DROP_OLD_CA_KEY: bool = true;
// Values of `keep_ca_key` and `removes_ca_key`: whether the installation leaves the CA's key on the host.
const WITHOUT_CA_KEY: bool = false;
const WITH_CA_KEY: bool = true;
/// A value of `owner`: the files get the owner of their directory.
const DEFAULT_OWNER: &str = "";
/// A value of `made`: no directory counts as created by the installation.
const NO_CREATED_DIR: Option<&str> = None;

const TAG: &str = "20260101T000000Z-1a2b3c4d-1";
const DEADLINE: Duration = Duration::from_secs(300);

const FAKE_KEY: &str = "-----BEGIN RSA PRIVATE KEY-----
c2VjcmV0
-----END RSA PRIVATE KEY-----
";

const FAKE_KWBASE: &str = r#"#!/bin/sh
[ "$1" != version ] || { echo 'KaiwuDB Version: V3.2.1'; exit 0; }
here=${0%/*}
dir=${3#--certs-dir=}
echo "$@" >> "$here/log"
[ ! -e "$here/slow" ] || { rm "$here/slow"; sleep 2; }
[ ! -e "$here/broken" ] || exit 1
[ "$2" = create-node ] && name=node || name=client.root
cp "$here/$name.crt" "$here/$name.key" "$dir/"
"#;

/// Reads a file of a set that kwbase V3.2.1 created. The set has all keys except the CA's.
fn sample_file(name: &str) -> String {
    fs::read_to_string(format!("{}/tests/data/certs/pairs/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn ca_fingerprint() -> String {
    Certificate::from_pem(&sample_file("ca.crt")).unwrap().fingerprint
}

fn order(names: &[&str]) -> IssueOrder {
    IssueOrder {
        names: names.iter().map(|n| (*n).to_owned()).collect(),
        authority: ca_fingerprint(),
        tag: TAG.to_owned(),
        now: Certificate::from_pem(&sample_file("node.crt")).unwrap().not_before,
        deadline: DEADLINE,
    }
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    ScriptFails,
    HostUnreachable,
}

/// Runs commands on this machine.
#[derive(Debug, Default)]
struct LocalShell {
    /// The action that fails instead of running, and how.
    fails: Option<(&'static str, Failure)>,
    /// The action whose standard output is closed before it prints anything.
    closes_output_of: Option<&'static str>,
}

#[async_trait]
impl HostTransport for LocalShell {
    async fn run(&self, _: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        let no_room = Command::new(["sh", "-c", "echo no room >&2; exit 1"]);
        let command = match self.fails {
            Some((verb, failure)) if command.argv.iter().any(|word| word == verb) => match failure {
                Failure::HostUnreachable => {
                    return Err(PortError::new(PortErrorKind::Unreachable, "it went away"));
                }
                Failure::ScriptFails => &no_room,
            },
            _ => command,
        };

        let mut child = std::process::Command::new(&command.argv[0])
            .args(&command.argv[1..])
            .envs(&command.env)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();

        if self.closes_output_of.is_some_and(|verb| command.argv.iter().any(|word| word == verb)) {
            drop(child.stdout.take());
        }
        let _ = child.stdin.take().unwrap().write_all(command.stdin.as_deref().unwrap_or_default());
        let output = child.wait_with_output().unwrap();

        let end = match output.status.code() {
            Some(code) => CommandEnd::Exit(code),
            None => CommandEnd::Signal(output.status.signal().unwrap()),
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(CommandOutput {
            end,
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
            truncated: false,
        })
    }

    async fn spawn(&self, _: &HostName, _: &Detached) -> Result<Spawned, PortError> {
        unreachable!()
    }

    async fn put(&self, _: &HostName, _: &str, _: &[u8], _: u32) -> Result<(), PortError> {
        unreachable!()
    }

    async fn get(&self, _: &HostName, _: &str, _: usize) -> Result<Vec<u8>, PortError> {
        unreachable!()
    }

    async fn probe(&self, _: &HostName, _: &Address, _: Duration) -> Result<PortState, PortError> {
        unreachable!()
    }
}

/// A fake machine, in a directory whose name needs quoting in a shell.
struct Machine {
    root: PathBuf,
    transport: Arc<LocalShell>,
    host: KwbaseHost,
}

impl Machine {
    /// Creates a CA in `ca/`, and a fake `kwbase` that logs its arguments to `log` and issues copies of the
    /// sample files. The fake fails while a file `broken` exists. If a file `slow` exists, it removes that
    /// and sleeps for 2 s.
    fn new(name: &str) -> Self {
        let root = std::env::temp_dir().join(format!("it's $(a) \"{name}\" {}", std::process::id()));
        let _ = fs::remove_dir_all(&root);
        fs::create_dir_all(root.join("tmp")).unwrap();
        fs::create_dir(root.join("ca")).unwrap();
        for (file, text) in [("ca.crt", sample_file("ca.crt")), ("ca.key", FAKE_KEY.to_owned())] {
            fs::write(root.join("ca").join(file), text).unwrap();
        }
        for file in ["node.crt", "node.key", "client.root.crt", "client.root.key"] {
            fs::write(root.join(file), sample_file(file)).unwrap();
        }
        let program = root.join("kwbase");
        crate::testing::programs::write_program(&program, FAKE_KWBASE).unwrap();
        let certs_dir = root.join("etc/my certs").display().to_string();
        let mut host = KwbaseHost::new("n5", Security::Certs { certs_dir });
        host.program = program.display().to_string();
        host.env.insert("TMPDIR".to_owned(), root.join("tmp").display().to_string());
        Self { root, transport: Arc::new(LocalShell::default()), host }
    }

    fn issuer(&self) -> IssueOnHost<LocalShell> {
        let ca = |name: &str| self.root.join("ca").join(name).display().to_string();
        IssueOnHost::new(self.transport.clone(), self.host.clone(), ca("ca.key"), ca("ca.crt")).unwrap()
    }

    fn dir(&self) -> PathBuf {
        self.root.join("etc/my certs")
    }

    fn directory(&self) -> CertificateDirectory<'_, LocalShell> {
        let Security::Certs { certs_dir } = &self.host.security else { unreachable!() };
        CertificateDirectory {
            transport: &self.transport,
            host: &self.host,
            dir: certs_dir,
            tag: TAG,
            deadline: DEADLINE,
        }
    }

    /// Returns a working directory of the script: `new` has the staged set, `old` the backup, and `gone` a
    /// backup that is being removed.
    fn beside(&self, what: &str) -> PathBuf {
        self.root.join(format!("etc/my certs.{what}-{TAG}"))
    }

    /// Installs an older set, from another CA.
    fn install_old_set(&self) {
        fs::create_dir_all(self.dir()).unwrap();
        for file in ["ca.crt", "ca.key", "node.crt", "node.key"] {
            fs::write(self.dir().join(file), format!("old {file}")).unwrap();
        }
        fs::write(self.dir().join("sm4.key"), "kept").unwrap();
    }

    fn assert_has_old_set(&self) {
        for file in ["ca.crt", "ca.key", "node.crt", "node.key"] {
            assert_eq!(self.read(file), format!("old {file}"));
        }
        assert!(!self.dir().join("client.root.crt").exists() && self.dir().join("sm4.key").exists());
        assert!(
            !self.beside("new").exists() && !self.beside("old").exists() && !self.beside("gone").exists()
        );
    }

    fn assert_has_new_set(&self) {
        assert_eq!(self.read("ca.crt").trim(), sample_file("ca.crt").trim());
        assert_eq!(self.read("node.crt").trim(), sample_file("node.crt").trim());
        for file in ["node.key", "client.root.key"] {
            assert_eq!(self.read(file).trim(), sample_file(file).trim());
            let mode = fs::metadata(self.dir().join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        assert!(!self.dir().join("ca.key").exists() && !self.beside("new").exists());
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir().join(file)).unwrap_or_else(|e| format!("{file}: {e}"))
    }

    fn temporary_files(&self) -> Vec<PathBuf> {
        fs::read_dir(self.root.join("tmp")).unwrap().map(|e| e.unwrap().path()).collect()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}
