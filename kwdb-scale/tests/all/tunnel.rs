//! A configuration without an id, whose seed is a tunnel to south, while the hosts' addresses lead to north.

use std::sync::Arc;
use std::time::Duration;

use kwdb_scale::core::observe::{ObserveOptions, Observer, SeedRules};
use kwdb_scale::core::ports::{FactSource, PortError};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::core::topology::{ClusterId, StartMode};
use kwdb_scale::sim::{Config, SimHost, World};
use kwdb_scale::{Address, async_trait};
use kwdb_scale_local::SystemClock;

const TUNNEL: &str = "127.0.0.1:36257";
const DELAY_OF_THE_TUNNEL: Duration = Duration::from_secs(1);
const QUERY_DEADLINE: Duration = Duration::from_secs(30);

fn rules() -> SeedRules {
    SeedRules {
        clock: Some(Arc::new(SystemClock::new())),
        deciding: [Address::new(TUNNEL)].into(),
        ..SeedRules::default()
    }
}

#[derive(Debug)]
struct Sites {
    north: World,
    south: World,
    silent: Vec<Address>,
}

impl Sites {
    fn new() -> Self {
        let [north, south] = ["north", "south"].map(|id| {
            let config = Config { cluster_id: Some(id.into()), ..Config::default() };
            World::started_with(config, StartMode::MultiReplica, 5)
        });
        Self { north, south, silent: Vec::new() }
    }

    /// Returns the cluster that answers, by each of the two ways to ask.
    async fn find_cluster(&self) -> [ClusterId; 2] {
        let id = Observer::new(self, &rules()).cluster_id().await.unwrap();
        let observation = Observer::new(self, &rules()).cluster(&ObserveOptions::default()).await.unwrap();
        [id, observation.cluster_id.known().unwrap().clone()]
    }
}

#[async_trait]
impl FactSource for Sites {
    fn seeds(&self) -> Vec<Address> {
        [vec![Address::new(TUNNEL)], self.north.facts().seeds()].concat()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        if self.silent.contains(gateway) {
            tokio::time::sleep(QUERY_DEADLINE).await;
        }
        if gateway.as_str() != TUNNEL {
            return self.north.facts().fetch(gateway, query).await;
        }

        tokio::time::sleep(DELAY_OF_THE_TUNNEL).await;
        let answer = self.south.facts().fetch(&SimHost::numbered(1).address, query).await?;
        Ok(Answer { gateway: gateway.clone(), ..answer })
    }
}

#[tokio::test(start_paused = true)]
async fn no_host_overtakes_a_slow_tunnel() {
    assert_eq!(Sites::new().find_cluster().await, ["south".into(), "south".into()]);
}

#[tokio::test(start_paused = true)]
async fn tunnel_names_the_cluster_although_its_node_is_no_fit_gateway() {
    let sites = Sites::new();
    sites.south.cut_off("n1");
    sites.south.advance(Duration::from_secs(60));

    assert_eq!(sites.find_cluster().await, ["south".into(), "south".into()]);
}

#[tokio::test(start_paused = true)]
async fn silent_hosts_are_not_awaited_once_the_tunnel_has_failed() {
    let sites = Sites { silent: vec![SimHost::numbered(1).address], ..Sites::new() };
    sites.south.kill("n1");

    let began = tokio::time::Instant::now();
    assert_eq!(Observer::new(&sites, &rules()).cluster_id().await.unwrap(), "north".into());
    assert!(began.elapsed() < QUERY_DEADLINE, "{:?}", began.elapsed());
}
