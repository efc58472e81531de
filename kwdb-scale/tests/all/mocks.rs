//! The mocks that the feature `mock` offers.

use kwdb_scale::core::ports::{MockLockGuard, MockSharedStore, PortError, PortErrorKind};
use kwdb_scale::sim::World;
use kwdb_scale::{Change, ClusterBuilder, ErrorReason};

#[tokio::test]
async fn mocked_store_can_fail_after_it_has_given_the_lock() {
    let mut store = MockSharedStore::new();
    // The store is empty and idle.
    store.expect_list().returning(|| Ok(Vec::new()));
    store.expect_note().returning(|_| Ok(String::new()));
    store.expect_is_running().returning(|| Ok(false));
    store.expect_events().returning(|_| Ok(Vec::new()));

    // It gives the lock, but then denies access to the journal.
    store.expect_acquire().once().returning(|_| {
        let mut guard = MockLockGuard::new();
        guard.expect_release().returning(|| Ok(()));
        Ok(Box::new(guard))
    });
    store.expect_open().once().returning(|_| Err(PortError::new(PortErrorKind::Denied, "no")));

    let cluster = ClusterBuilder::simulated(&World::started(4)).store(store).build().await.unwrap();
    let error = cluster.start(cluster.plan(Change::remove(["n4"])).await.unwrap()).await.unwrap_err();

    // A store that denies access has answered, so this is no outage.
    assert!(!error.is_transient(), "{error}");
    assert_ne!(error.reason(), Some(ErrorReason::StoreDown), "{error}");
}
