//! Host keys and logins against a real sshd.

mod agent;
mod handshake;
mod key_files;
mod methods;

use std::path::Path;

use kwdb_scale_core::ports::{HostTransport, PortError};
use kwdb_scale_ssh::{HostKeyPolicy, KeyFile, SshHost};

use crate::sshd::{Sshd, keygen, n1, public, transport, user};

async fn log_in(host: SshHost) -> Result<(), PortError> {
    let command = kwdb_scale_core::ports::Command::new(["true"]);
    let result = transport(host).run(&n1(), &command).await;
    result.map(|output| assert!(output.end.success(), "{output:?}"))
}

/// Returns the error of a login that must fail. Asserts that it is one line, without the tests' secret
/// `hunter2`.
async fn assert_login_fails(host: SshHost) -> PortError {
    let error = log_in(host).await.unwrap_err();
    assert!(!error.chain().contains("hunter2"), "no secret is shown: {}", error.chain());
    assert!(!error.to_string().contains('\n'), "one line: {error}");
    error
}

fn authorize(sshd: &Sshd, keys: &[&Path]) {
    let text: String = keys.iter().map(|key| public(key)).collect();
    std::fs::write(sshd.path("authorized_keys"), text).unwrap();
}

fn host_accepting_new_keys(sshd: &Sshd, file: &Path) -> SshHost {
    let policy = HostKeyPolicy::AcceptNew { file: file.into(), also: vec![], hashed: false };
    host_with_policy(sshd, policy)
}

/// Signs a user's key, and writes the certificate next to it.
fn certify(authority: &Path, id: &Path) {
    let authority = authority.to_str().unwrap();
    let id = id.with_extension("pub");
    keygen(&["-s", authority, "-I", "me", "-n", &user(), id.to_str().unwrap()]);
}

fn host_with_policy(sshd: &Sshd, policy: HostKeyPolicy) -> SshHost {
    SshHost::new("127.0.0.1", user(), policy).port(sshd.port).login(KeyFile::new(sshd.path("id")))
}
