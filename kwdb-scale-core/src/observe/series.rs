//! Reads the facts about time-series tables that the defects of a release make matter.

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::calls::read_within;
use crate::assess::details::SeriesFacts;
use crate::comparison::series_ranges;
use crate::fact::Fact;
use crate::observation::Observation;
use crate::ports::{FactSource, PortError, Ports};
use crate::request::Request;
use crate::rows::{Query, Rows, TableRow};
use crate::topology::NodeClass;
use crate::topology::release::{Defect, Feature};

/// Deadline for the blocks of all databases together.
const BLOCKS_DEADLINE: SignedDuration = SignedDuration::from_secs(15);

/// Reads the shape of every time-series table, unless the release treats all alike.
pub async fn observe_tables(facts: &dyn FactSource, observation: &Observation) -> Fact<Vec<TableRow>> {
    let release = observation.capabilities();
    let do_shapes_matter = release.suffers(Defect::FalsifiesNulls) || release.has(Feature::SparseTables);
    if !observation.has_series() || !do_shapes_matter {
        return Fact::Known(Vec::new());
    }

    match facts.fetch(&observation.gateway, &Query::Tables).await.map(|answer| answer.rows) {
        Ok(Rows::Tables(tables)) => Fact::Known(tables),
        Ok(_) => Fact::unknown("the answer has rows of another query"),
        Err(error) => Fact::Unknown(error.chain()),
    }
}

/// Adds what the checks of a change need, and `series` lacks.
pub(super) async fn complete(
    series: &mut SeriesFacts,
    ports: &Ports,
    observation: &Observation,
    request: &Request,
) {
    if series.tables.known().is_none() {
        series.tables = observe_tables(&*ports.facts, observation).await;
    }

    // The gateway asks every node for its blocks, and would wait for one that is down.
    let are_all_up = !request.operation.is_repair() && observation.of_class(NodeClass::Dead).next().is_none();
    if are_all_up && observation.capabilities().suffers(Defect::UnpacksCopies) {
        // The checks say which databases they could not measure.
        let reading = add_blocks(series, &*ports.facts, observation);
        read_within(&*ports.clock, BLOCKS_DEADLINE, "the query for blocks", reading).await.ok();
    }
}

/// Stops at the first error, because the next database would probably take as long to fail.
async fn add_blocks(
    series: &mut SeriesFacts,
    facts: &dyn FactSource,
    observation: &Observation,
) -> Result<(), PortError> {
    let databases = series_ranges(observation).filter_map(|range| range.database.clone());
    for database in BTreeSet::from_iter(databases) {
        let answer = facts.fetch(&observation.gateway, &Query::Blocks(database.clone())).await?;
        if let Rows::Blocks(blocks) = answer.rows {
            series.blocks.insert(database, blocks);
        }
    }
    Ok(())
}
