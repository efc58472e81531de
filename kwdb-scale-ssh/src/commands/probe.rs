//! Checks whether a TCP port is open as seen from a host. The host's SSH server makes the connection, or its
//! bash if the server forbids forwarding.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale_core::ports::{Command, PortError, PortErrorKind, PortState};
use kwdb_scale_core::topology::Address;
use tokio::time::timeout;

use super::run::run;
use crate::config::{Privilege, SshHost};
use crate::connection::pool::Pool;
use crate::connection::{Forwarding, OpenError};
use crate::error::{config_error, unreachable_error};

/// Returns the state of the port at `address`, as `host` sees it. Asks the SSH server to connect there, or
/// bash if the server refuses to forward.
pub(crate) async fn probe(
    pool: &Arc<Pool>,
    host: &SshHost,
    address: &Address,
    deadline: Duration,
) -> Result<PortState, PortError> {
    let name = address.host();
    let Some(port) = address.port() else {
        return Err(config_error(format!("'{address}' has no port to probe")));
    };
    if name.is_empty() {
        return Err(config_error(format!("'{address}' has no host to probe")));
    }

    // Try once more if the connection turns out to be lost.
    for _ in 0..2 {
        // The deadline covers only the probe. Failing to reach the host itself is a separate error.
        let connection = pool.connection(host).await?;
        let Ok(answer) = timeout(deadline, connection.forward(name, port)).await else {
            return Ok(PortState::NoAnswer);
        };

        match answer {
            Ok(Forwarding::Open(channel)) => {
                let _ = channel.close().await;
                return Ok(PortState::Open);
            }
            Ok(Forwarding::Failed(reason)) => {
                return classify_connect_error(host, name, &reason);
            }
            Err(OpenError::Refused(error)) => {
                return probe_with_bash(pool, host, name, port, deadline, error).await;
            }
            Err(OpenError::Gone) => {}
        }
    }
    Err(unreachable_error(format!("'{}' closes every connection", host.endpoint())))
}

/// Probes with bash's `/dev/tcp`. If bash is missing, returns `refusal`, the SSH server's refusal to forward.
async fn probe_with_bash(
    pool: &Arc<Pool>,
    host: &SshHost,
    name: &str,
    port: u16,
    deadline: Duration,
    refusal: PortError,
) -> Result<PortState, PortError> {
    let port = port.to_string();
    let text = r#"exec 3<>"/dev/tcp/$1/$2""#;
    let command = Command::new(["bash", "-c", text, "bash", name, &port]).deadline(deadline);

    // It needs no rights, and a sudo that waits for DNS would look like a port that does not answer.
    let login = host.clone().privilege(Privilege::AsIs);
    match run(pool, &login, &command, None).await {
        Ok(finished) if finished.end.success() => Ok(PortState::Open),
        Ok(finished) => classify_connect_error(host, name, &String::from_utf8_lossy(&finished.outputs.err)),
        Err(e) if e.kind() == PortErrorKind::Deadline => Ok(PortState::NoAnswer),
        Err(e) if e.kind() == PortErrorKind::NotFound => Err(refusal.with_source(e)),
        Err(e) => Err(e),
    }
}

/// Classifies a connect error by its text. OpenSSH and bash both print the English message of strerror(3) or
/// gai_strerror(3). Any other text gives `NoAnswer`.
fn classify_connect_error(host: &SshHost, name: &str, reason: &str) -> Result<PortState, PortError> {
    let reason = reason.to_ascii_lowercase();
    if reason.contains("refused") {
        return Ok(PortState::Closed);
    }

    let unresolved =
        ["name or service not known", "no address associated", "name resolution", "unknown host"];
    if unresolved.iter().any(|u| reason.contains(u)) {
        return Err(unreachable_error(format!("'{}' cannot resolve the name '{name}'", host.endpoint())));
    }

    tracing::debug!(host = host.endpoint(), name, words = reason, "a probe failed");
    Ok(PortState::NoAnswer)
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::ports::PortErrorKind;

    use super::*;
    use crate::config::host_key_policy::HostKeyPolicy;

    #[test]
    fn connect_error_messages_map_to_port_states() {
        let host = SshHost::new("h", "u", HostKeyPolicy::default_files());
        let probed_name = "x";
        let classify = |reason| classify_connect_error(&host, probed_name, reason).map_err(|e| e.kind());

        assert_eq!(classify("Connection refused"), Ok(PortState::Closed));

        for unknown in
            ["", "Connection timed out", "No route to host", "open failed", "Network is unreachable"]
        {
            assert_eq!(classify(unknown), Ok(PortState::NoAnswer), "{unknown}");
        }

        for unresolved in ["Name or service not known", "unknown host (Temporary failure in name resolution)"]
        {
            assert_eq!(classify(unresolved), Err(PortErrorKind::Unreachable), "{unresolved}");
        }
    }
}
