//! Links that drop packets. The rules are made only inside the namespaces of the lab's hosts.
//!
//! Simulated nodes communicate inside their model, so only the operator notices a cut between them.

use std::time::{Duration, Instant};

use kwdb_scale_sim::lab::{Lab, LabHost};

use super::judge::Voters;
use super::{LONGEST, POLL, SPEED, running_hosts};
use crate::netns;
use crate::support::{Case, TestLab};

#[derive(Debug)]
pub(crate) enum Cut {
    /// Between a host and all other hosts.
    Isolate(String),
    /// From one host to another.
    OneWay { from: String, to: String },
    /// Between the operator and all hosts.
    Operator,
}

impl Cut {
    /// Drops the packets for some seconds, while the ranges are judged. `has_lost_node` says that another
    /// node is down.
    pub(super) fn hold(&self, case: &Case, lab: &TestLab<'_>, seconds: usize, has_lost_node: bool) {
        let hosts = self.begin(case, lab);

        let speed = if case.real.is_some() { 1 } else { SPEED };
        let length = Duration::from_secs(seconds as u64) / speed;
        self.judge_for(lab, length, has_lost_node);

        for host in &hosts {
            netns::on(lab, host, &["nft", "delete table ip cut"]);
        }
    }

    /// Begins to drop the packets, and returns the hosts that do so.
    pub(crate) fn begin(&self, case: &Case, lab: &TestLab<'_>) -> Vec<String> {
        let info = Lab::open(&lab.inside("")).unwrap().info().clone();
        let operator = info.net.as_ref().unwrap().operator().to_string();
        let address = |host: &LabHost| host.address.host().to_owned();

        // Each rule has the host that drops packets, and their senders.
        let mut rules = Vec::new();
        for host in &info.hosts {
            let name = host.name.as_str();
            let others = info.hosts.iter().filter(|other| other.name != host.name);
            let senders: Vec<String> = match self {
                Self::Isolate(victim) if victim == name => others.map(address).collect(),
                Self::Isolate(victim) => {
                    others.filter(|other| other.name.as_str() == victim).map(address).collect()
                }
                Self::OneWay { from, to } if to == name => {
                    others.filter(|other| other.name.as_str() == from).map(address).collect()
                }
                Self::OneWay { .. } => continue,
                Self::Operator => vec![operator.clone()],
            };
            rules.push((name, senders.join(", ")));
        }

        case.note(&format!("{self:?} begins"));
        for (host, senders) in &rules {
            let rule = format!(
                "add table ip cut; add chain ip cut input {{ type filter hook input priority 0; }}; \
                 add rule ip cut input ip saddr {{ {senders} }} drop"
            );
            netns::on(lab, host, &["nft", &rule]);
        }
        rules.iter().map(|(host, _)| host.to_string()).collect()
    }

    fn judge_for(&self, lab: &TestLab<'_>, length: Duration, has_lost_node: bool) {
        let began = Instant::now();
        let mut voters = Voters::default();
        // A slow machine may need more than the length of a short cut for one sample.
        let length_for =
            |voters: &Voters| if voters.has_sample() || has_lost_node { length } else { LONGEST };
        while began.elapsed() < length_for(&voters) {
            let mut connected = running_hosts(&lab.inside(""));
            connected.retain(|host| !self.involves(host));
            let mut absent = Lab::open(&lab.inside("")).unwrap().info().hosts.clone();
            absent.retain(|host| connected.iter().all(|other| other.name != host.name));

            if let Some(gateway) = connected.first() {
                voters.sample(lab, gateway, &absent, began.elapsed());
            }
            std::thread::sleep(POLL);
        }

        println!("{self:?}: {voters}");
        // A repair cannot take its mark back, and two nodes may be a range's majority.
        if !has_lost_node {
            voters.assert_safe();
        }
    }

    fn involves(&self, host: &LabHost) -> bool {
        let name = host.name.as_str();
        match self {
            Self::Isolate(victim) => victim == name,
            Self::OneWay { from, to } => from == name || to == name,
            Self::Operator => false,
        }
    }
}
