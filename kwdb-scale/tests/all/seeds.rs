//! Seeds that are silent, slow or cut off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kwdb_scale::core::observe::{ObserveError, ObserveOptions, Observer, SeedRules};
use kwdb_scale::core::ports::{FactSource, MockFactSource, PortError, PortErrorKind};
use kwdb_scale::core::rows::{Answer, Query};
use kwdb_scale::sim::{Link, SimHost, World};
use kwdb_scale::{Address, Change, Cluster, async_trait};
use kwdb_scale_local::SystemClock;
use tokio::sync::OnceCell;

const ERROR_OF_A_SEED: &str = "it fails (mend it)";
const ADVICE_OF_A_SEED: &str = "(mend it)";

#[tokio::test(start_paused = true)]
async fn silent_seeds_are_not_awaited() {
    let world = World::started(5);
    for host in [1, 2] {
        world.cluster().cut(Link::Host(SimHost::numbered(host).address));
    }

    let far_below_query_deadline = Duration::from_secs(2);
    let began = world.now();
    Cluster::simulated(&world).id().await.unwrap();
    assert!(world.now() < began + far_below_query_deadline, "{}", world.now().duration_since(began));
}

#[tokio::test(start_paused = true)]
async fn seed_that_has_lost_its_peers_is_not_chosen_although_it_answers_first() {
    // n1 does not answer us. n2 answers at once, but has lost its peers.
    let world = World::started(5);
    world.cut_off("n2");
    world.advance(Duration::from_secs(60));
    world.cluster().cut(Link::Host(SimHost::numbered(1).address));

    // n3 is the first seed that both answers and is in touch with the cluster.
    let observation = Cluster::simulated(&world).observe().await.unwrap();
    assert_eq!(observation.gateway, SimHost::numbered(3).address);
}

/// Members whose login takes a second, and is lost if its query is cancelled.
#[derive(Debug)]
struct SlowLogins {
    world: World,
    connections: BTreeMap<Address, OnceCell<()>>,
    logins: AtomicUsize,
}

#[async_trait]
impl FactSource for SlowLogins {
    fn seeds(&self) -> Vec<Address> {
        self.world.facts().seeds()
    }

    async fn fetch(&self, gateway: &Address, query: &Query) -> Result<Answer, PortError> {
        let log_in = async || {
            self.logins.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        self.connections[gateway].get_or_init(log_in).await;
        self.world.facts().fetch(gateway, query).await
    }
}

/// Each login takes a second, and is lost if its query is cancelled. So the first seed to answer must not
/// cancel the queries to the others, or those members would need a second login.
#[tokio::test(start_paused = true)]
async fn slow_member_keeps_its_login_although_another_seed_answers_first() {
    let world = World::started(3);
    let connections = world.facts().seeds().into_iter().map(|seed| (seed, OnceCell::new())).collect();
    let facts = SlowLogins { world, connections, logins: 0.into() };
    let rules =
        SeedRules { cluster_id: None, clock: Some(Arc::new(SystemClock::new())), ..SeedRules::default() };

    let observation = Observer::new(&facts, &rules).cluster(&ObserveOptions::default()).await.unwrap();
    assert_eq!(observation.other_views.len(), 2, "one view of each member except the gateway");
    assert_eq!(facts.logins.into_inner(), 3, "one login for each member");
}

async fn observe_through_seeds_that_fail_with(kinds: &[PortErrorKind]) -> ObserveError {
    let errors = BTreeMap::from_iter((1..).map(|host| SimHost::numbered(host).address).zip(kinds.to_vec()));
    let mut facts = MockFactSource::new();
    facts.expect_seeds().return_const(Vec::from_iter(errors.keys().cloned()));
    facts
        .expect_fetch()
        .returning(move |seed, _| Err(PortError::new(*errors.get(seed).unwrap(), ERROR_OF_A_SEED)));

    let rules = SeedRules { cluster_id: Some("ours".into()), clock: None, ..SeedRules::default() };
    Observer::new(&facts, &rules).cluster(&ObserveOptions::default()).await.unwrap_err()
}

#[tokio::test]
async fn unreachable_spare_does_not_hide_that_the_members_reject_the_login() {
    use PortErrorKind::{Authentication, Unreachable};

    // The members reject us, and a spare has no node that could answer.
    let only_members = observe_through_seeds_that_fail_with(&[Authentication, Authentication]).await;
    let beside_spare =
        observe_through_seeds_that_fail_with(&[Authentication, Authentication, Unreachable]).await;

    assert_eq!(beside_spare.kind(), Authentication);
    assert_eq!(beside_spare.chain(), only_members.chain(), "the spare must not change the message");
    assert!(only_members.chain().ends_with(ADVICE_OF_A_SEED), "{only_members}");
}

#[tokio::test]
async fn one_rejected_login_does_not_hide_that_the_members_are_unreachable() {
    use PortErrorKind::{Authentication, Unreachable};

    // The members are down. Only one seed rejects the login, and it may belong to another cluster.
    let error = observe_through_seeds_that_fail_with(&[Unreachable, Unreachable, Authentication]).await;

    assert_eq!(error.kind(), Unreachable);
}

#[tokio::test(start_paused = true)]
async fn spare_is_asked_only_if_a_live_member_does_not_answer() {
    let world = World::started(3);
    world.add_host(SimHost::numbered(4));
    world.kill("n3");
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    // The spare n4 is a seed too, but asking a silent seed costs seconds.
    let is_spare_asked = async || {
        let observation = Cluster::simulated(&world).observe().await.unwrap();
        observation.other_views.iter().any(|view| view.gateway == SimHost::numbered(4).address)
    };

    // n3 is silent, but the members know that it is dead.
    assert!(!is_spare_asked().await);

    // n2 stays live for its peers, but no longer answers us.
    world.cluster().cut(Link::Node(SimHost::numbered(2).address));
    assert!(is_spare_asked().await);
}

#[tokio::test(start_paused = true)]
async fn repair_warns_of_a_member_that_is_asked_in_vain() {
    let world = World::started(5);
    world.kill("n5");
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    // n4 is live, but we cannot ask it whether n5 is down.
    world.cluster().cut(Link::Node(SimHost::numbered(4).address));

    let review = Cluster::simulated(&world).review(Change::remove(["n5"]).gone()).await.unwrap();
    assert!(review.findings().iter().any(|finding| finding.check == "gone-unheard"));
}
