//! Runs the contract tests for the local transport, journal, lock and clock.

use std::net::TcpListener;

use kwdb_scale_core::ports::OperationLock;
use kwdb_scale_core::topology::HostName;
use kwdb_scale_local::{FileJournal, FileLock, LocalTransport, SystemClock};
use kwdb_scale_sim::contract::{self, TransportFixture};
use kwdb_scale_sim::transport_contract;

fn fixture() -> TransportFixture {
    let scratch = tempfile::tempdir().unwrap();
    let host = HostName::from("n1");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let open = listener.local_addr().unwrap().to_string();
    TransportFixture {
        transport: Box::new(LocalTransport::new([host.clone(), "n2".into()])),
        host,
        scratch: scratch.path().to_str().unwrap().to_owned(),
        says: ["printf", "%s", "four"].map(str::to_owned).into(),
        fails: ["sh", "-c", "exit 3"].map(str::to_owned).into(),
        open_and_closed: (open.into(), "127.0.0.1:1".into()),
        keep: Box::new((scratch, listener)),
    }
}

transport_contract!(posix, fixture());

#[tokio::test]
async fn the_file_journal_meets_the_journal_contract() {
    let dir = tempfile::tempdir().unwrap();
    let first = FileJournal::create(dir.path(), "contract").await.unwrap();
    contract::journal(&first).await;

    let path = first.path().to_owned();
    drop(first);
    contract::journal_reopened(&FileJournal::open(path).await.unwrap()).await;
}

#[tokio::test]
async fn the_file_lock_meets_the_lock_contract() {
    let dir = tempfile::tempdir().unwrap();
    // Two separate handles, as two programs would have.
    let [first, second] = [FileLock::in_dir(dir.path()), FileLock::in_dir(dir.path())];
    contract::operation_lock(&first, &second).await;

    // The suite has left the lock free.
    drop(second.acquire("the next").await.unwrap());
}

#[tokio::test]
async fn the_system_clock_meets_the_clock_contract() {
    contract::clock(&SystemClock::new()).await;
}
