//! Names and addresses, as this machine sees them.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

const DNS_DEADLINE: Duration = Duration::from_secs(2);

/// Returns the IP addresses of a name, or none if it cannot be resolved.
pub(crate) async fn resolve(name: &str) -> BTreeSet<IpAddr> {
    let found = tokio::time::timeout(DNS_DEADLINE, tokio::net::lookup_host((name, 0))).await;
    let Ok(Ok(addresses)) = found else { return BTreeSet::new() };
    addresses.map(|address| address.ip().to_canonical()).collect()
}

/// Asks the kernel whether this machine has an address. No packet is sent.
pub(crate) fn is_own_address(address: IpAddr) -> bool {
    // With `ip_nonlocal_bind`, any address can be bound. But there is no route from a foreign one.
    !address.is_unspecified()
        && UdpSocket::bind((address, 0)).and_then(|socket| socket.connect(socket.local_addr()?)).is_ok()
}
