//! Tests against misbehaving SSH servers, simulated in this process. Password and keyboard-interactive logins
//! are tested here too, because a real sshd allows them only for system accounts.

mod commands;
mod handshake;
mod login;
mod server;

use std::time::Duration;

use kwdb_scale_core::ports::{Command, HostTransport, PortError, PortErrorKind};
use kwdb_scale_core::topology::HostName;
use kwdb_scale_ssh::{SshHost, SshLimits, SshTransport};
use tokio::time::timeout;

use crate::idle_time::PATIENCE;

const NORMAL_OUTPUT: &str = "output";

fn n1() -> HostName {
    "n1".into()
}

fn transport(host: SshHost) -> SshTransport {
    let mut limits = SshLimits::default();
    limits.connect = Duration::from_secs(2);
    SshTransport::with_limits([(n1(), host)], limits).unwrap()
}

async fn run_prog(transport: &SshTransport) -> Result<String, PortError> {
    let command = Command::new(["prog", "hunter2"]).deadline(Duration::from_secs(2));
    transport.run(&n1(), &command).await.map(|output| output.stdout)
}

/// Asserts that a command fails in time with `kind`, without showing its secret argument. Returns the error's
/// text.
async fn assert_prog_fails(transport: &SshTransport, kind: PortErrorKind) -> String {
    let error = timeout(PATIENCE, run_prog(transport)).await.expect("it ends").unwrap_err();
    assert_eq!(error.kind(), kind, "{}", error.chain());
    let text = error.chain();
    assert!(!text.contains("hunter2"), "no argument is shown: {text}");
    text
}
