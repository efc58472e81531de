//! The network of a lab: one namespace with a bridge, one namespace for each host, and one interface through
//! which the operator reaches all hosts.
//!
//! The bridge has its own namespace so that this machine's packet filters do not apply to traffic between
//! hosts.

use std::env;
use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::{HOST_OCTET_OFFSET, Login, NetnsOptions, unfit};
use crate::lab::{LabError, io_error};
use crate::process::random;

/// Last octet of the operator's address.
const OPERATOR: u8 = 254;
const BRIDGE: &str = "br0";
const UPLINK: &str = "up0";
const NAMESPACES: &str = "/run/netns";

#[derive(Debug)]
pub(in crate::lab) struct Tools {
    pub(super) ip: PathBuf,
    pub(super) setsid: PathBuf,
    pub(super) nsenter: PathBuf,
    pub(super) unshare: PathBuf,
    pub(super) sshd: PathBuf,
    pub(super) keygen: PathBuf,
}

impl Tools {
    /// Finds all the programs. Fails if one is missing, or if this process is not root.
    pub(in crate::lab) fn find() -> Result<Self, LabError> {
        if !rustix::process::geteuid().is_root() {
            return Err(unfit(
                "hosts with namespaces of their own are made by root",
                "run it as root (sudo)",
            ));
        }

        Ok(Self {
            ip: find_program("ip", "install iproute2")?,
            setsid: find_program("setsid", "install util-linux")?,
            nsenter: find_program("nsenter", "install util-linux")?,
            unshare: find_program("unshare", "install util-linux")?,
            sshd: find_program("sshd", "install openssh-server")?,
            keygen: find_program("ssh-keygen", "install openssh-client")?,
        })
    }

    /// Runs `ip` in batch mode, one command per line, in `namespace` or else in the current one.
    fn run_ip(&self, namespace: Option<&str>, lines: &str) -> Result<String, LabError> {
        let what = format!("`ip` in {}", namespace.unwrap_or("the namespace of the operator"));
        let mut command = Command::new(&self.ip);
        if let Some(namespace) = namespace {
            command.args(["-n", namespace]);
        }

        let mut child = command
            .args(["-4", "-batch", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(io_error(&what))?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(lines.as_bytes()).map_err(io_error(&what))?;
        }

        let output = child.wait_with_output().map_err(io_error(&what))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(LabError::Command {
            command: format!("{what}: {}", lines.trim().replace('\n', "; ")),
            end: format!("ended with {}", output.status),
            words: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        })
    }
}

/// Searches `PATH` and the system's directories for a program. `cure` says how to install it.
fn find_program(name: &str, cure: &'static str) -> Result<PathBuf, LabError> {
    let path = env::var_os("PATH").unwrap_or_default();
    let system = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(PathBuf::from);
    let mut candidates = env::split_paths(&path).chain(system).map(|dir| dir.join(name));

    candidates.find(|file| file.is_file()).ok_or_else(|| {
        unfit(format!("hosts with namespaces of their own need `{name}`, which is not installed"), cure)
    })
}

/// The network of a lab whose hosts have their own namespaces.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LabNet {
    /// Name of the operator's interface and of the bridge's namespace, and the prefix of the hosts'
    /// namespaces.
    pub id: String,
    /// The first three octets of every address.
    pub subnet: [u8; 3],
    /// The user that the lab's `ssh_config` logs in as.
    pub login: Login,
    /// True if the hosts are set up as by `deploy.sh`, and nodes run from its unit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deploy: bool,
}

impl LabNet {
    /// Chooses a random name, and a subnet that overlaps no address or route of this machine. Creates
    /// nothing.
    pub(in crate::lab) fn choose(tools: &Tools, options: &NetnsOptions) -> Result<Self, LabError> {
        let taken = parse_prefixes(&tools.run_ip(None, "addr show\nroute show table all\n")?);
        let subnet = free_subnet(&taken, random).ok_or_else(|| {
            unfit(
                "every private subnet that was tried is in use on this machine",
                "remove the routes that cover 10.0.0.0/8, 172.16.0.0/12 and 192.168.0.0/16",
            )
        })?;

        // The id names an interface, and so has at most 15 characters. Fold the number to 32 bits.
        let bits = random();
        Ok(Self {
            id: format!("kw{:08x}", (bits >> 32) ^ (bits & 0xffff_ffff)),
            subnet,
            login: options.login,
            deploy: options.deploy,
        })
    }

    /// The operator's address.
    pub fn operator(&self) -> Ipv4Addr {
        self.address(OPERATOR)
    }

    /// The network namespace of a host, as `ip netns` knows it.
    pub fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.id)
    }

    /// The address of the host of that index, counted from zero.
    pub(in crate::lab) fn host_address(&self, index: usize) -> Option<Ipv4Addr> {
        let last_octet =
            u8::try_from(index + HOST_OCTET_OFFSET + 1).ok().filter(|octet| *octet < OPERATOR)?;
        (index < super::MAX_HOSTS).then(|| self.address(last_octet))
    }

    fn address(&self, last_octet: u8) -> Ipv4Addr {
        let [first, second, third] = self.subnet;
        Ipv4Addr::new(first, second, third, last_octet)
    }

    /// Creates the bridge and the operator's interface.
    pub(in crate::lab) fn create(&self, tools: &Tools) -> Result<(), LabError> {
        let id = &self.id;
        let operator = self.operator();

        tools.run_ip(None, &format!("netns add {id}\n"))?;
        tools.run_ip(
            Some(id),
            &format!("link set lo up\nlink add {BRIDGE} type bridge\nlink set {BRIDGE} up\n"),
        )?;
        tools.run_ip(
            None,
            &format!(
                "link add {id} type veth peer name {UPLINK} netns {id}\naddr add {operator}/24 dev {id}\nlink set {id} up\n"
            ),
        )?;
        tools.run_ip(Some(id), &format!("link set {UPLINK} master {BRIDGE} up\n")).map(drop)
    }

    /// Creates a host's namespace and its interface.
    pub(super) fn create_host(&self, tools: &Tools, host: &str, address: Ipv4Addr) -> Result<(), LabError> {
        let namespace = self.namespace(host);
        // A veth pair links the host's `eth0` to the bridge, which is in the lab's namespace `self.id`.
        tools.run_ip(None, &format!("netns add {namespace}\n"))?;
        tools.run_ip(
            Some(&self.id),
            &format!("link add {host} type veth peer name eth0 netns {namespace}\nlink set {host} master {BRIDGE} up\n"),
        )?;
        let lines = format!("link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\n");
        tools.run_ip(Some(&namespace), &lines).map(drop)
    }

    pub(in crate::lab) fn connect(&self, tools: &Tools, host: &str) -> Result<(), LabError> {
        tools.run_ip(Some(&self.id), &format!("link set {host} up\n")).map(drop)
    }

    pub(in crate::lab) fn disconnect(&self, tools: &Tools, host: &str) -> Result<(), LabError> {
        tools.run_ip(Some(&self.id), &format!("link set {host} down\n")).map(drop)
    }

    /// Removes a namespace in which no process is left.
    pub(super) fn remove_host(&self, tools: &Tools, host: &str) -> Result<(), LabError> {
        let namespace = self.namespace(host);
        // Delete the link explicitly, because the kernel cleans up a deleted namespace only after a delay.
        if namespace_exists(&self.id) {
            let _ = tools.run_ip(Some(&self.id), &format!("link del {host}\n"));
        }
        remove_namespace(tools, &namespace)
    }

    /// Removes the bridge and the operator's interface.
    pub(in crate::lab) fn remove(&self, tools: &Tools) -> Result<(), LabError> {
        if Path::new("/sys/class/net").join(&self.id).exists() {
            tools.run_ip(None, &format!("link del {}\n", self.id))?;
        }
        remove_namespace(tools, &self.id)
    }
}

fn remove_namespace(tools: &Tools, namespace: &str) -> Result<(), LabError> {
    if namespace_exists(namespace) {
        tools.run_ip(None, &format!("netns del {namespace}\n")).map(drop)
    } else {
        Ok(())
    }
}

pub(super) fn namespace_file(namespace: &str) -> PathBuf {
    Path::new(NAMESPACES).join(namespace)
}

fn namespace_exists(namespace: &str) -> bool {
    fs::symlink_metadata(namespace_file(namespace)).is_ok()
}

/// Extracts the addresses and networks from the output of `ip` as (address, mask), except the default route.
fn parse_prefixes(text: &str) -> Vec<(u32, u32)> {
    text.split_whitespace().filter_map(parse_prefix).collect()
}

/// Parses `10.0.0.0/8` or a single address as (address, mask).
fn parse_prefix(word: &str) -> Option<(u32, u32)> {
    let (address, length) = word.split_once('/').unwrap_or((word, "32"));
    let address: Ipv4Addr = address.parse().ok()?;
    let length: u32 = length.parse().ok()?;
    if !(1..=32).contains(&length) {
        return None;
    }

    let mask = u32::MAX << (32 - length);
    Some((u32::from(address), mask))
}

/// Picks a private /24 subnet that overlaps nothing in `taken`.
fn free_subnet(taken: &[(u32, u32)], mut random: impl FnMut() -> u64) -> Option<[u8; 3]> {
    for attempt in 0..256 {
        // Try the three private ranges, the largest first.
        let [second, third, ..] = random().to_le_bytes();
        let subnet = match attempt {
            0..128 => [10, second, third],
            128..192 => [172, 16 + second % 16, third],
            _ => [192, 168, third],
        };
        if !taken.iter().any(|&(address, mask)| overlaps(subnet, address, mask)) {
            return Some(subnet);
        }
    }

    None
}

/// Returns `true` if a /24 subnet and another network agree in the bits that both masks cover.
fn overlaps(subnet: [u8; 3], other: u32, other_mask: u32) -> bool {
    let [first, second, third] = subnet;
    let own = u32::from(Ipv4Addr::new(first, second, third, 0));
    let common_mask = other_mask & 0xffff_ff00;
    (own & common_mask) == (other & common_mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the random number from which `free_subnet` takes these as the second and third octet.
    fn random_number_for(octets: [u8; 2]) -> u64 {
        u64::from(u16::from_le_bytes(octets))
    }

    #[test]
    fn chosen_subnet_avoids_existing_addresses_and_routes() {
        let addresses_and_routes = r"2: eth0    inet 192.0.2.2/24 brd 192.0.2.255 scope global eth0
default via 192.0.2.1 dev eth0
10.0.0.0/9 via 192.0.2.1 dev eth0
10.200.7.0/24 dev x";
        let taken = parse_prefixes(addresses_and_routes);

        // A subnet is 10.x.y, with a random x and y. Of these proposals, 10.1.1 and 10.127.255 lie in
        // 10.0.0.0/9, and 10.200.7 has a route of its own.
        let mut proposals = [[1, 1], [127, 255], [200, 7], [200, 8]].into_iter();
        let random_octets = || random_number_for(proposals.next().unwrap());
        assert_eq!(free_subnet(&taken, random_octets), Some([10, 200, 8]));
    }

    #[test]
    fn subnet_comes_from_the_next_private_range_if_the_first_is_taken() {
        let taken = parse_prefixes("10.0.0.0/8");
        let random_octets = || random_number_for([7, 5]);

        // The next private range is 172.16.0.0/12, whose second octet begins at 16.
        assert_eq!(free_subnet(&taken, random_octets), Some([172, 16 + 7, 5]));
    }

    #[test]
    fn no_subnet_is_chosen_if_every_address_is_taken() {
        let mask_that_matches_all = 0;
        let taken = [(u32::from(Ipv4Addr::UNSPECIFIED), mask_that_matches_all)];
        let random_octets = || random_number_for([1, 0]);

        assert_eq!(free_subnet(&taken, random_octets), None);
    }

    fn lab_net(id: &str, subnet: [u8; 3]) -> LabNet {
        assert!(id.len() <= 15, "Linux limits the name of an interface");
        LabNet { id: id.to_owned(), subnet, login: Login::Root, deploy: false }
    }

    #[test]
    fn subnet_has_200_host_addresses_that_begin_at_11() {
        let net = lab_net("kw01234567", [10, 1, 2]);
        assert_eq!(net.host_address(0), Some(Ipv4Addr::new(10, 1, 2, 11)));
        assert!(net.host_address(199).is_some());
        assert_eq!(net.host_address(200), None);
    }

    #[test]
    fn namespace_is_named_after_the_lab_and_the_host() {
        let net = lab_net("kw01234567", [10, 1, 2]);
        assert_eq!(net.namespace("n3"), "kw01234567-n3");
    }
}
