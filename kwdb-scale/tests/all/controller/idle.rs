//! The load that an idle controller puts on the cluster.

use std::sync::{Arc, Mutex};

use kwdb_scale::controller::Decision;
use kwdb_scale::core::ports::{FactSource, NodeLifecycle, PortError, Ports};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::sim::{Call, Faulty};
use kwdb_scale::{Address, async_trait};

use super::{HOUR, MINUTE, Scene};

#[derive(Debug)]
struct Scans {
    inner: Arc<dyn FactSource>,
    count: Mutex<usize>,
}

#[async_trait]
impl FactSource for Scans {
    fn seeds(&self) -> Vec<Address> {
        self.inner.seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        if *query == Query::Ranges {
            *self.count.lock().unwrap() += 1;
        }
        self.inner.fetch(gateway, query).await
    }
}

impl Scene {
    async fn restart_counting_scans_and_host_calls(
        &mut self,
    ) -> (Arc<Scans>, Arc<Faulty<dyn NodeLifecycle>>) {
        let facts = Arc::new(Scans { inner: self.world.ports().facts, count: Mutex::new(0) });
        // Without any fault, this wrapper only counts the calls.
        let lifecycle = Arc::new(Faulty::new(&self.world, self.world.ports().lifecycle));
        let counters = (facts.clone(), lifecycle.clone());

        let wrap = move |ports| Ports { facts: facts.clone(), lifecycle: lifecycle.clone(), ..ports };
        self.restart_with_ports(wrap).await;
        counters
    }
}

/// A scan is the costly query that lists all ranges.
#[tokio::test]
async fn idle_controller_inspects_no_host_and_scans_once_an_hour() {
    let mut scene = Scene::four_members_and_two_spares().await;

    // The controller first removes n4, and then has nothing to do.
    scene.unlist("n4");
    scene.run_for(HOUR).await;

    let (scans, host_calls) = scene.restart_counting_scans_and_host_calls().await;

    assert_eq!(scene.run_for(2 * HOUR - 10 * MINUTE).await, Decision::Nothing);
    assert_eq!(*scans.count.lock().unwrap(), 2, "one scan at the start, and one after an hour");
    assert_eq!(host_calls.count(Call::Inspect), 0);
}
