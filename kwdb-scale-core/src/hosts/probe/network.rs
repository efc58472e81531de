//! Parses the probe's items about the host's listening sockets and addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::items::Facts;
use crate::fact::Fact;
use crate::host_facts::{Listener, LocalNetwork};

/// Parses a socket of `/proc/net/tcp`, such as `0100007F:6691`, or with 32 digits for IPv6. The address
/// consists of 4-byte words in the machine's byte order, which is assumed to be little-endian.
pub(crate) fn listener(value: &str) -> Option<Listener> {
    let (address, port) = value.rsplit_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;

    let word = |at: usize| {
        let digits = address.get(at * 8..at * 8 + 8)?;
        u32::from_str_radix(digits, 16).ok().map(u32::to_le_bytes)
    };
    let ip = match address.len() {
        8 => IpAddr::from(Ipv4Addr::from(word(0)?)),
        32 => {
            let mut bytes = Vec::with_capacity(16);
            for at in 0..4 {
                bytes.extend(word(at)?);
            }
            let octets: [u8; 16] = bytes.try_into().ok()?;
            IpAddr::from(Ipv6Addr::from(octets)).to_canonical()
        }
        _ => return None,
    };
    Some(Listener { ip, port })
}

/// Returns the machine's addresses. Every machine has an IPv4 loopback address, so a list without IPv4 means
/// that they are unknown.
pub(crate) fn addresses(facts: &Facts<'_>, why_missing: &str) -> Fact<Vec<LocalNetwork>> {
    let mut all: Vec<LocalNetwork> =
        facts.all("address").iter().filter_map(|value| parse_cidr(value)).collect();
    if !all.iter().any(|network| network.ip.is_ipv4()) {
        return Fact::unknown(if facts.is_empty() {
            why_missing
        } else {
            "the host has no /proc/net/fib_trie"
        });
    }

    all.extend(facts.all("address6").iter().filter_map(|digits| parse_ipv6_hex(digits)));
    all.sort_unstable();
    all.dedup();
    Fact::Known(all)
}

/// Returns the IP addresses of the host's DNS name. Empty if the machine cannot resolve it.
pub(crate) fn resolved_ips(facts: &Facts<'_>) -> Vec<IpAddr> {
    let words = facts.one("resolved").unwrap_or_default().split_whitespace();
    words.filter_map(|word| word.parse().ok()).collect()
}

fn parse_cidr(value: &str) -> Option<LocalNetwork> {
    let (ip, prefix) = value.split_once('/')?;
    let ip: IpAddr = ip.parse().ok()?;
    let prefix = prefix.parse().ok()?;

    let address_bits = if ip.is_ipv4() { 32 } else { 128 };
    (prefix <= address_bits).then_some(LocalNetwork { ip, prefix })
}

fn parse_ipv6_hex(digits: &str) -> Option<LocalNetwork> {
    if digits.len() != 32 {
        return None;
    }
    let bits = u128::from_str_radix(digits, 16).ok()?;
    Some(LocalNetwork { ip: Ipv6Addr::from_bits(bits).into(), prefix: 128 })
}
