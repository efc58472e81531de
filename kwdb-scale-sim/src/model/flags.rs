//! Start flags that nodes compare in their heartbeats.

use kwdb_scale_core::start_command::SharedFlags;
use kwdb_scale_core::topology::Address;

use super::cluster::Cluster;

impl Cluster {
    /// Sets the flags of the processes that start at an RPC address from now on.
    pub fn set_start_flags(&mut self, address: &Address, flags: SharedFlags) {
        self.start_flags.insert(address.clone(), flags);
    }

    /// Sets the attributes, such as `ssd`, of all stores of the node at an RPC address.
    pub fn set_attributes(&mut self, address: &Address, attributes: &[&str]) {
        self.attributes.insert(address.clone(), attributes.iter().map(|&name| name.to_owned()).collect());
    }

    /// Sets the size of the disk of each store of the node at an RPC address, which need not run yet.
    pub fn set_disk_size(&mut self, address: &Address, bytes: u64) {
        self.disk_sizes.insert(address.clone(), bytes);
    }

    pub(crate) fn disk_size(&self, address: &Address) -> u64 {
        self.disk_sizes.get(address).copied().unwrap_or(self.config.store_capacity)
    }

    pub(crate) fn start_flags(&self, address: &Address) -> SharedFlags {
        self.start_flags.get(address).cloned().unwrap_or_default()
    }

    /// Sends the first heartbeat of a process to every node. Returns `false` if it cannot connect to them.
    ///
    /// A node panics if the sender's `--max-offset` differs from its own, and the sender survives
    /// (rpc/heartbeat.go). The sender drops the connection if the cluster names differ (rpc/context.go).
    pub(super) fn send_first_heartbeats(&mut self, process: usize) -> bool {
        let Some(sender) = self.processes.get(process) else { return false };
        let address = sender.start.address.clone();
        let sent = sender.flags.clone();

        let receivers =
            self.processes.iter().enumerate().filter(|(_, node)| node.runs_as_node() && !node.frozen);
        let receivers: Vec<(usize, SharedFlags)> =
            receivers.map(|(number, node)| (number, node.flags.clone())).collect();

        // The first node has nobody to disagree with.
        let mut is_connected = receivers.is_empty();
        for (number, own) in receivers {
            let compares_offsets = !own.max_offset.is_zero() && !sent.max_offset.is_zero();
            if compares_offsets && own.max_offset != sent.max_offset {
                let message = format!(
                    "panic: locally configured maximum clock offset ({:#}) does not match that of node {address} ({:#})",
                    own.max_offset, sent.max_offset
                );
                // A Go program that panics exits with code 2.
                self.exit(number, 2, message);
                continue;
            }

            let ignores_names =
                own.disable_cluster_name_verification || sent.disable_cluster_name_verification;
            if ignores_names || own.cluster_name == sent.cluster_name {
                is_connected = true;
            }
        }
        is_connected
    }
}
