//! Tests without TLS: queries, error kinds, lost connections, deadlines, settings and fallback gateways.

mod connections;
mod errors;
mod gateways;
mod settings;

use kwdb_scale_core::rows::{ClusterRow, Query, ReplicaCountRow, Rows, SettingRow};
use kwdb_scale_core::topology::{Address, NodeId};
use kwdb_scale_sql::SqlSource;

use crate::fake::{Fake, Talk, error};

fn source(seed: &Address) -> SqlSource {
    SqlSource::builder([seed.clone()]).build().unwrap()
}

fn canned_rows(query: &Query) -> Rows {
    match query {
        Query::Cluster => Rows::Cluster(ClusterRow {
            cluster_id: "0105c1ba-2c3b-4f61-a04b-ed6d6110c0c4".into(),
            gateway_node: NodeId(1),
            build: Some("V3.2.1".into()),
            is_admin: Some(true),
        }),
        Query::ReplicaCounts(stores) => Rows::ReplicaCounts(
            stores.iter().map(|s| ReplicaCountRow { store_id: *s, replicas: u64::from(s.0) * 10 }).collect(),
        ),
        Query::Settings(_) => Rows::Settings(vec![SettingRow {
            name: "server.time_until_store_dead".into(),
            value: "30m0s".into(),
        }]),
        Query::Zones => Rows::Zones(vec![]),
        other => panic!("{other:?} is not asked in these tests"),
    }
}

async fn healthy_node() -> Fake {
    Fake::start(|_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.log_in().await?;
        talk.serve(canned_rows).await
    })
    .await
}

async fn node_that_rejects_logins(code: &'static str, text: &'static str) -> Fake {
    Fake::start(move |_, stream, heard| async move {
        let mut talk = Talk::new(stream, heard);
        talk.startup().await?;
        talk.send(&error(code, text)).await
    })
    .await
}
