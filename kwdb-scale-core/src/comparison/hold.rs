//! The moves that go on while time-series balancing is off, and that can copy a short replica.

use std::collections::BTreeSet;

use super::{list_tables, series_ranges};
use crate::fact::Fact;
use crate::observation::Observation;
use crate::observation::gone::dead_for_all;
use crate::rows::ZoneRow;
use crate::topology::NodeClass;
use crate::warning::{Warning, WarningKind};

/// Warns of each member whose replicas KWDB is going to replace, and of the zones that it still balances.
pub fn warn_of_limits(obs: &Observation) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for node in obs.of_class(NodeClass::Dead) {
        let when = match dead_for_all(obs, &[node.id]) {
            Fact::Known(at) => at.strftime("at %Y-%m-%d %H:%M UTC").to_string(),
            Fact::Unknown(_) => "after server.time_until_store_dead".to_owned(),
        };
        let text = format!(
            "{} is down, and may have the only complete replica of some ranges; start it soon, because KWDB begins \
             {when} to replace its replicas from the others",
            node.id
        );
        warnings.push(Warning::new(WarningKind::HoldIncomplete, text).with_node(node.id));
    }

    let zones = find_balanced_zones(obs);
    if !zones.is_empty() {
        let text = format!(
            "KWDB balances these zones whatever the setting says, so it can still copy their short replicas: {}",
            list_tables(zones)
        );
        warnings.push(Warning::new(WarningKind::HoldIncomplete, text));
    }
    warnings
}

/// KWDB gives the flag `Rebalance` to the zone of each partition by hash points, and no query shows that flag
/// (set_zone_config.go). A time-series table has no other partitions.
fn find_balanced_zones(obs: &Observation) -> Vec<&str> {
    let tables = BTreeSet::from_iter(series_ranges(obs).filter_map(|range| range.table_id));
    let is_balanced = |zone: &&ZoneRow| zone.partition.is_some() && tables.contains(&zone.zone_id);
    let zones = obs.zones.known().into_iter().flatten();
    zones.filter(is_balanced).filter_map(|zone| zone.target.as_deref()).collect()
}
