//! A simulated cluster with zones, a constraint and unequal disks.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use kwdb_scale::core::assess::{Assessment, assess_with};
use kwdb_scale::core::fact::Fact;
use kwdb_scale::core::request::Request;
use kwdb_scale::core::topology::{RangeId, StartMode};
use kwdb_scale::sim::{Config, SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, ClusterBuilder, HostName};
use kwdb_scale_sim::model::ZoneTarget;

use crate::large::PATIENCE;

pub(super) const GIB: u64 = 1 << 30;
pub(super) const LARGE: u64 = 64 * GIB;
const TIME_TO_SETTLE: Duration = Duration::from_hours(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct Machine {
    pub(super) zone: char,
    pub(super) disk: u64,
}

/// Returns a machine with a large disk for each letter, which is its zone.
pub(super) fn in_zones(letters: &str) -> Vec<Machine> {
    letters.chars().map(|zone| Machine { zone, disk: LARGE }).collect()
}

pub(super) fn one_by_one(nodes: &[u16], hosts: &[u16], batch: u32) -> Change {
    let names = |numbers: &[u16]| Vec::from_iter(numbers.iter().map(|number| format!("n{number}")));
    Change::replace(names(nodes), names(hosts)).one_by_one().batch(NonZeroU32::new(batch).unwrap())
}

pub(super) struct Site {
    pub(super) world: World,
    pub(super) cluster: Cluster,
    disks: BTreeMap<HostName, u64>,
}

impl Site {
    /// The hosts are numbered from n1, members first. The tables have 12 GiB with all their replicas.
    pub(super) fn new(members: &[Machine], spares: &[Machine], constraint: Option<&str>) -> Self {
        let world = World::new(Config { store_foreign: 0, ..Config::default() });
        let mut disks = BTreeMap::new();
        let mut hosts = Vec::new();
        for (number, machine) in (1..).zip(members.iter().chain(spares)) {
            let host = SimHost {
                locality: Some(format!("zone={}", machine.zone).into()),
                ..SimHost::numbered(number)
            };
            world.cluster().set_disk_size(&host.address, machine.disk);
            disks.insert(host.name.clone(), machine.disk);
            hosts.push(host);
        }
        hosts.split_off(members.len()).into_iter().for_each(|host| world.add_host(host));
        world.start_all(&StartMode::MultiReplica, hosts);

        let table =
            |name, ranges| TableSpec { bytes_per_range: 64 << 20, ..TableSpec::new("app", name, ranges) };
        world.cluster().create_table(table("kv", 56)).unwrap();
        world
            .cluster()
            .create_table(TableSpec { partitions: vec!["p".into()], ..table("pinned", 8) })
            .unwrap();
        if constraint.is_some() {
            let target = ZoneTarget::Partition {
                database: "app".into(),
                table: "pinned".into(),
                partition: "p".into(),
            };
            world.cluster().configure_zone(target, Some(3), constraint).unwrap();
        }
        world.advance(TIME_TO_SETTLE);
        Self { cluster: Cluster::simulated(&world), world, disks }
    }

    pub(super) async fn fork(&self) -> Self {
        let world = self.world.fork();
        let cluster = ClusterBuilder::simulated(&world).build().await.unwrap();
        Self { world, cluster, disks: self.disks.clone() }
    }

    /// A simulated host does not report its disk, so this adds the disks of the new hosts.
    pub(super) async fn assess(&self, change: &Change) -> Assessment {
        let operation = change.goal().clone();
        let request = Request {
            operation,
            inventory: self.world.inventory(),
            options: change.chosen_options().clone(),
        };
        let mut observation = self.world.ports().observe(&request).await.unwrap();

        for host in request.operation.joining() {
            let Some(Fact::Known(facts)) = observation.hosts.get_mut(host) else { panic!("{host}") };
            let mut machine = crate::machine::machine(&facts.stores[0].path);
            let Fact::Known(space) = &mut machine.file_systems[0].space else { panic!("{host}") };
            (space.size, space.free) = (self.disks[host], self.disks[host]);
            facts.machine = Some(Box::new(machine));
        }
        assess_with(&observation, &self.cluster.details(&observation).await, &request, self.cluster.policy())
    }

    /// The error is the text of a refusal or a stop.
    pub(super) async fn carry_out(&self, change: Change) -> Result<(), String> {
        let plan = self.cluster.plan_within(change, PATIENCE).await.map_err(|error| error.to_string())?;
        let operation = self.cluster.start(plan).await.map_err(|error| error.to_string())?;
        operation.wait().await.map_err(|stopped| stopped.to_string())?;
        self.world.advance(TIME_TO_SETTLE);
        Ok(())
    }

    pub(super) async fn ranges_that_survive_any_zone(&self) -> BTreeSet<RangeId> {
        let observation = self.cluster.observe().await.unwrap();
        let mut zones = BTreeMap::new();
        for node in observation.nodes.values() {
            zones.extend(node.stores.keys().map(|store| (store, node.locality.to_string())));
        }

        let survivors = observation.ranges.known().unwrap().iter().filter(|range| {
            let in_zone_of =
                |store| range.replicas.iter().filter(|other| zones[other] == zones[store]).count();
            range.replicas.iter().all(|store| 2 * in_zone_of(store) < range.replicas.len())
        });
        survivors.map(|range| range.range_id).collect()
    }
}
