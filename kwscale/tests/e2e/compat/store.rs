//! Opens a store in PostgreSQL that an older version filled, and resumes its paused operation.

use std::fs;

use kwdb_scale::{ClusterBuilder, NodeId, State};
use kwdb_scale_core::policy::REBALANCE_THRESHOLD;
use kwdb_scale_core::ports::Journals as _;

use super::rebuild::{LastIntent, replay, world_before};
use super::{plan_of, sample};
use crate::postgres::{PASSWORD, Postgres};
use crate::support::{Case, run};

pub(crate) fn old_store_is_shown_and_resumed(case: &Case) {
    let Some(server) = Postgres::start() else { return };
    server.restore(&sample("1b5601f/lab/store/dump.sql"));

    // Only the server and its password differ from the sample.
    let place = case.unstarted_lab();
    let configuration = sample("1b5601f/lab/store/cluster.toml");
    let old_address = configuration.lines().find(|line| line.starts_with("address = ")).unwrap();
    let address = format!(
        r#"address = "{}"
password_file = "password""#,
        server.address()
    );
    let file = place.path("cluster.toml");
    fs::write(&file, configuration.replace(old_address, &address)).unwrap();
    fs::write(place.path("password"), PASSWORD).unwrap();

    place.kwscale_with(&file, &["history"]).exit(0).says(&["n6 (node 6)  done", "n5 (node 5)  paused"]);
    run(resume_the_pause(&server));
    place.kwscale_with(&file, &["history"]).exit(0).says(&["n5 (node 5)  done"]);

    let schema_version = server.sql("TABLE kwscale_schema");
    assert_eq!(schema_version, "1", "older versions must keep working on these tables");
}

async fn resume_the_pause(server: &Postgres) {
    let store = server.store("north");
    let newest = store.list().await.unwrap().pop().unwrap();
    let records = store.open(&newest).await.unwrap().records().await.unwrap();
    let world = world_before(plan_of(&records));
    replay(&world, plan_of(&records), &records, LastIntent::Performed).await;

    let cluster = ClusterBuilder::simulated(&world).store(store).build().await.unwrap();
    let [paused] = cluster.unfinished().await.unwrap().try_into().unwrap();
    assert_eq!(paused.state(), State::Paused);
    paused.resume().await.unwrap().wait().await.unwrap();

    assert!(!cluster.observe().await.unwrap().members().contains(&NodeId(5)));
    assert_eq!(world.cluster().setting(REBALANCE_THRESHOLD), Some("0.05"), "the default is not restored");
}
