//! Holds a simulated cluster while a case interferes. A real one cannot be held, and is slow enough.

use kwdb_scale_core::topology::NodeId;
use kwdb_scale_sim::lab::Lab;
pub(crate) use kwdb_scale_sim::model::Gate;

use super::{Case, Running, TestLab};

const SPEED: u32 = 20;

pub(crate) const fn copy_from(node: u32) -> Gate {
    Gate::CopyFrom(NodeId(node))
}

pub(crate) const fn copy_to(node: u32) -> Gate {
    Gate::CopyTo(NodeId(node))
}

impl Case {
    /// Starts a lab whose operations do not take a long hold for a stall.
    pub(crate) fn gated_lab(&self, nodes: u32, more: &[&str]) -> TestLab<'_> {
        let lab = self.lab(nodes, SPEED, more);
        if self.real.is_none() {
            lab.rewrite(|text| text.replace("stall_after = \"30s\"", "stall_after = \"5m\""));
        }
        lab
    }
}

impl TestLab<'_> {
    /// Closes a gate, and opens any other. One replica may still leave, so that a removal is in its middle.
    pub(crate) fn hold(&self, gate: Gate) {
        let passes = u32::from(matches!(gate, Gate::CopyFrom(_)));
        if let Some(lab) = self.simulated() {
            lab.hold(gate, passes).unwrap();
        }
    }

    #[track_caller]
    pub(crate) fn await_gate(&self) {
        if let Some(lab) = self.simulated() {
            self.case.until("the gate is reached", 30, || lab.is_held().unwrap());
        }
    }

    pub(crate) fn release(&self) {
        if let Some(lab) = self.simulated() {
            lab.release().unwrap();
        }
    }

    /// Starts `kwscale`, and returns when it has printed `words` and the cluster is held at `gate`.
    #[track_caller]
    pub(crate) fn start_until(&self, args: &[&str], words: &str, gate: Gate) -> Running {
        self.hold(gate);
        let mut running = self.start(args);
        running.await_words(self.case, words);
        self.await_gate();
        running
    }

    /// Gives every simulated range three replicas, so that none shrinks in a scale-in from five members.
    ///
    /// Otherwise the guard takes the mark back if a member dies before its proof is complete, and a case
    /// cannot see when that is.
    pub(crate) fn keep_three_replicas(&self) {
        if self.case.real.is_some() {
            return;
        }

        self.sql(&[
            "ALTER RANGE meta CONFIGURE ZONE USING num_replicas = 3",
            "ALTER RANGE system CONFIGURE ZONE USING num_replicas = 3",
            "ALTER RANGE liveness CONFIGURE ZONE USING num_replicas = 3",
            "ALTER DATABASE system CONFIGURE ZONE USING num_replicas = 3",
        ]);
        self.case.until("the ranges have shrunk", 60, || self.count_ranges_with_five_voters() == 0);
    }

    /// Kills the node of a staying member, and waits until that holds up the scale-in. Call
    /// [`Self::keep_three_replicas`] before the plan.
    pub(crate) fn kill_member_during(&self, scale_in: &mut Running, node: u64) {
        let is_down = format!("n{node} (node {node}) is down");
        self.lab_command("kill", &[&format!("n{node}")]);

        // A real scale-in is either held up, or has its mark taken back. Both say that the member is down.
        if self.case.real.is_some() {
            scale_in.await_words(self.case, &is_down);
            return;
        }

        self.case
            .until("it is dead", 60, || self.try_status().is_some_and(|status| status.class(node) == "dead"));

        self.release();
        scale_in.await_words(self.case, &format!("held up: {is_down}"));
    }

    /// A range that only moves a replica has four voters for a moment.
    pub(crate) fn count_ranges_with_five_voters(&self) -> usize {
        let observation = self.kwscale(&["observe"]).exit(0).json();
        let ranges = observation["ranges"]["known"].as_array().unwrap();
        ranges.iter().filter(|range| range["replicas"].as_array().unwrap().len() >= 5).count()
    }

    fn simulated(&self) -> Option<Lab> {
        self.case.real.is_none().then(|| Lab::open(&self.inside("")).unwrap())
    }
}
