//! Free loopback ports for a lab.
//!
//! A lab takes a block of ports below the ephemeral range, so a stopped node's port is still free when it
//! restarts. The lab's process listens on the first port of the block, which keeps other labs from taking the
//! block. Until that process runs, a lock file does the same.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::process::random;

/// Size of a block: one port for the lab, and three for each of 21 nodes.
const BLOCK_SIZE: u16 = 64;
const PORTS_PER_NODE: u16 = 3;
const LOWEST_PORT: u16 = 10_240;

/// A block of ports, reserved until this value is dropped.
pub(super) struct Block {
    pub(super) first: u16,
    /// `None` if the lock file belongs to another user.
    lock: Option<File>,
}

impl Drop for Block {
    /// Removes the lock file while still holding the lock.
    fn drop(&mut self) {
        if self.lock.is_some() {
            let _ = fs::remove_file(lock_file(self.first));
        }
    }
}

fn lock_file(first: u16) -> PathBuf {
    std::env::temp_dir().join(format!("kwdb-scale-lab-ports.{first}"))
}

/// Returns `true` if `path` still names the open `file`.
fn is_still_at(file: &File, path: &Path) -> bool {
    let Ok(opened) = file.metadata() else { return false };
    fs::metadata(path).is_ok_and(|current| current.ino() == opened.ino())
}

impl Block {
    /// Reserves the block that begins at the port `first`. Returns `None` if another starting lab has
    /// reserved it, or if that port or one of the `needed` ports after it is in use.
    fn take(first: u16, needed: u16) -> Option<Self> {
        let path = lock_file(first);
        // Any user can write to this directory, so never truncate an existing file.
        let lock = File::options().write(true).create(true).truncate(false).open(&path).ok();
        // Another user's lock file cannot be opened. Then only the test of the ports decides.
        if let Some(file) = &lock {
            file.try_lock().ok()?;
            // A lock on a file that has been unlinked since it was opened protects nothing.
            if !is_still_at(file, &path) {
                return None;
            }
        }

        let block = Self { first, lock };
        (first..=first + needed).all(is_free).then_some(block)
    }
}

/// Reserves a block with enough free ports for `nodes` nodes.
pub(super) fn find_block(nodes: usize) -> io::Result<Block> {
    // Stay below the ports of outgoing connections, unless that leaves fewer than eight blocks.
    let end = first_ephemeral().unwrap_or(32_768).max(LOWEST_PORT + 8 * BLOCK_SIZE);
    let block_count = (end - LOWEST_PORT) / BLOCK_SIZE;
    let start = u16::try_from(random() % u64::from(block_count)).unwrap_or(0);

    let needed = u16::try_from(nodes)
        .ok()
        .and_then(|nodes| nodes.checked_mul(PORTS_PER_NODE))
        .filter(|ports| *ports < BLOCK_SIZE);
    let Some(needed) = needed else {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("a lab has at most {} nodes", BLOCK_SIZE / PORTS_PER_NODE),
        ));
    };

    // Try every block once. Begin at a random one, so that labs that start together rarely compete.
    for attempt in 0..block_count {
        let block_index = (start + attempt) % block_count;
        let first_port = LOWEST_PORT + block_index * BLOCK_SIZE;
        if let Some(block) = Block::take(first_port, needed) {
            return Ok(block);
        }
    }
    Err(io::Error::new(io::ErrorKind::AddrInUse, "no block of loopback ports is free"))
}

/// Returns the RPC, HTTP and brpc ports of the `index`-th node, counted from zero, if they fit into the block
/// that begins at the port `block`.
pub(super) fn of_node(block: u16, index: usize) -> Option<[u16; 3]> {
    // The block's first port belongs to the lab's process.
    let offset = u16::try_from(index).ok()?.checked_mul(PORTS_PER_NODE)?.checked_add(1)?;
    (offset + PORTS_PER_NODE <= BLOCK_SIZE).then_some([
        block + offset,
        block + offset + 1,
        block + offset + 2,
    ])
}

/// Returns a fourth port for one of the first ten nodes, from the end of the block.
pub(super) fn spare(block: u16, index: usize) -> Option<u16> {
    u16::try_from(index).ok().filter(|index| *index < 10).map(|index| block + BLOCK_SIZE - 1 - index)
}

pub(super) fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

/// Returns the lowest port that the kernel gives to outgoing connections.
fn first_ephemeral() -> Option<u16> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    range.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_block_fits_21_nodes() {
        let block = LOWEST_PORT;

        // A block has 64 ports: the first for the lab, and then three for each node.
        assert_eq!(of_node(block, 0).unwrap(), [block + 1, block + 2, block + 3]);
        let last_node_index = 20;
        assert_eq!(of_node(block, last_node_index).unwrap().last(), Some(&(block + 63)));
        assert_eq!(of_node(block, last_node_index + 1), None);
    }

    #[test]
    fn no_block_is_found_for_more_than_21_nodes() {
        assert!(find_block(22).is_err());
    }

    #[test]
    fn found_block_is_reserved_until_dropped() {
        let nodes = 6;
        let held = find_block(nodes).unwrap();
        let block = held.first;
        assert!(block >= LOWEST_PORT && (block - LOWEST_PORT).is_multiple_of(BLOCK_SIZE));

        let needed_ports = 1;
        // Nothing listens yet, so only the lock file reserves the block.
        assert!(Block::take(block, needed_ports).is_none());
        drop(held);
        assert!(!lock_file(block).exists());
        assert!(Block::take(block, needed_ports).is_some());
    }
}
