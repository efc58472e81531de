//! Checks whether a TCP port is open.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind, PortState};
use kwdb_scale_core::topology::Address;
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Connects to all addresses of the name in parallel. The port is open if any accepts, and closed only if all
/// refuse.
pub(crate) async fn probe(address: &Address, deadline: Duration) -> Result<PortState, PortError> {
    let host = address.host();
    let Some(port) = address.port() else {
        return Err(PortError::new(PortErrorKind::Config, format!("'{address}' has no port to probe")));
    };
    if host.is_empty() {
        return Err(PortError::new(PortErrorKind::Config, format!("'{address}' has no host to probe")));
    }

    timeout(deadline, probe_all_addresses(host, port)).await.unwrap_or(Ok(PortState::NoAnswer))
}

/// Probes all addresses of `host` in parallel. The port is open if any accepts, and closed only if all
/// refuse.
async fn probe_all_addresses(host: &str, port: u16) -> Result<PortState, PortError> {
    let found = lookup_host((host, port)).await.map_err(|e| {
        PortError::new(PortErrorKind::Unreachable, format!("the name '{host}' cannot be resolved"))
            .with_source(e)
    })?;

    let mut attempts: JoinSet<PortState> = found.map(probe_address).collect();
    let mut all_refused = !attempts.is_empty();
    while let Some(state) = attempts.join_next().await {
        match state {
            Ok(PortState::Open) => return Ok(PortState::Open),
            Ok(PortState::Closed) => {}
            Ok(PortState::NoAnswer) | Err(_) => all_refused = false,
        }
    }
    Ok(if all_refused { PortState::Closed } else { PortState::NoAnswer })
}

async fn probe_address(to: SocketAddr) -> PortState {
    match TcpStream::connect(to).await {
        // When connecting to an unused local port in the ephemeral range, the kernel may pick the same port
        // as the source. The socket is then connected to itself, although nothing listens.
        Ok(stream) if stream.local_addr().is_ok_and(|local| local == to) => PortState::Closed,
        Ok(_) => PortState::Open,
        Err(error) => state_after(&error),
    }
}

fn state_after(error: &std::io::Error) -> PortState {
    match error.kind() {
        ErrorKind::ConnectionRefused => PortState::Closed,
        _ => PortState::NoAnswer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_shows_that_a_port_is_closed() {
        assert_eq!(state_after(&ErrorKind::ConnectionRefused.into()), PortState::Closed);

        for kind in [ErrorKind::NetworkUnreachable, ErrorKind::HostUnreachable, ErrorKind::TimedOut] {
            assert_eq!(state_after(&kind.into()), PortState::NoAnswer, "{kind}");
        }
    }
}
