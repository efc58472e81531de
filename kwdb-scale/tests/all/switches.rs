//! Names for the calls of the simulated cluster that take a bare flag or `Option`.

use kwdb_scale::{Address, NodeId};
use kwdb_scale_sim::model::{Cluster as Model, ZoneTarget};

pub(crate) trait Switches {
    /// Creates the stream if it does not exist, as does `disable_stream`.
    fn enable_stream(&mut self, name: &str);
    fn disable_stream(&mut self, name: &str);
    /// Acts like SIGSTOP. Returns whether a process runs at this address, as does `thaw`.
    fn freeze(&mut self, address: &Address) -> bool;
    fn thaw(&mut self, address: &Address) -> bool;
    fn begin_upgrade(&mut self, node: NodeId);
    fn fail_time_series_copies_to(&mut self, node: NodeId);
    fn set_replicas_per_range(&mut self, zone: ZoneTarget, replicas: u32);
}

impl Switches for Model {
    fn enable_stream(&mut self, name: &str) {
        self.set_stream(name, true);
    }

    fn disable_stream(&mut self, name: &str) {
        self.set_stream(name, false);
    }

    fn freeze(&mut self, address: &Address) -> bool {
        self.freeze_node(address, true)
    }

    fn thaw(&mut self, address: &Address) -> bool {
        self.freeze_node(address, false)
    }

    fn begin_upgrade(&mut self, node: NodeId) {
        self.set_upgrading(node, true);
    }

    fn fail_time_series_copies_to(&mut self, node: NodeId) {
        self.refuse_series(node, true);
    }

    fn set_replicas_per_range(&mut self, zone: ZoneTarget, replicas: u32) {
        let no_constraints = None;
        self.configure_zone(zone, Some(replicas), no_constraints).unwrap();
    }
}
