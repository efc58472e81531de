//! A client that writes and reads relational and time-series rows throughout a run.

use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kwdb_scale::Cluster;
use tokio::time::sleep;

use super::series::Sensors;
use super::session::Session;
use super::{Failure, POLL, running_hosts};
use crate::support::{TestLab, run};

const SENSOR_TABLES: u32 = 2;
const FIRST_TURN: usize = 0;
const PAUSE_BETWEEN_ROWS: Duration = Duration::from_millis(200);
const LONGEST_OUTAGE: Duration = Duration::from_secs(300);
/// Counts the ranges of the relational table whose replicas all have the same checksum.
const CONSISTENT_RANGES: &str = "SELECT count(*) FROM kwdb_internal.check_consistency(false, \
    (SELECT start_key FROM kwdb_internal.ranges_no_leases WHERE table_name = 'client'), \
    (SELECT end_key FROM kwdb_internal.ranges_no_leases WHERE table_name = 'client')) \
    WHERE status LIKE 'RANGE_CONSISTENT%'";

pub(crate) struct Clients {
    sensors: Sensors,
    /// The client ends when this is dropped.
    keep_going: Sender<()>,
    writer: JoinHandle<u64>,
}

impl Clients {
    pub(crate) fn start(lab: &TestLab<'_>) -> Self {
        let range_size = None;
        let sensors = Sensors::new(SENSOR_TABLES, range_size);
        let dir = lab.inside("");
        run(async {
            let session = connect(&dir, FIRST_TURN).await.unwrap();
            let cluster = Cluster::open(lab.cluster_file()).await.unwrap();
            session.run("CREATE TABLE client (k INT PRIMARY KEY)").await.unwrap();
            sensors.load(&session, &cluster, running_hosts(&dir).len()).await.unwrap();
        });

        let (keep_going, signal) = channel();
        let writer = thread::spawn(move || run(write_until_told(&dir, sensors, &signal)));
        Self { sensors, keep_going, writer }
    }

    /// Proves that the lease holders return each acknowledged row once. Returns the number of rows of each
    /// kind.
    pub(crate) fn stop_and_verify_rows(self, lab: &TestLab<'_>) -> u64 {
        drop(self.keep_going);
        let written = self.writer.join().unwrap();

        run(async {
            let session = connect(&lab.inside(""), FIRST_TURN).await.unwrap();
            assert_eq!(session.number("SELECT count(*) FROM client").await.unwrap(), written);
            let consistent_ranges = session.number(CONSISTENT_RANGES).await.unwrap();
            assert_eq!(consistent_ranges, 1, "the replicas of the table's only range must agree");

            let cluster = Cluster::open(lab.cluster_file()).await.unwrap();
            self.sensors.prove(&session, &cluster, written).await.unwrap();
        });
        written
    }
}

async fn write_until_told(dir: &Path, sensors: Sensors, signal: &Receiver<()>) -> u64 {
    let mut written = 0;
    while signal.try_recv() == Err(TryRecvError::Empty) {
        // A failed write may have happened. Repeating it with the same key keeps the total known.
        let began = Instant::now();
        let mut turn = written as usize;
        while let Err(Failure(why)) = write_and_read(dir, turn, sensors, written).await {
            assert!(began.elapsed() < LONGEST_OUTAGE, "the client is not served: {why}");
            turn += 1;
            sleep(POLL).await;
        }

        written += 1;
        sleep(PAUSE_BETWEEN_ROWS).await;
    }
    written
}

async fn write_and_read(dir: &Path, turn: usize, sensors: Sensors, row: u64) -> Result<(), Failure> {
    let session = connect(dir, turn).await?;
    session.run(&format!("UPSERT INTO client VALUES ({row})")).await?;
    assert_eq!(session.number("SELECT count(*) FROM client").await?, row + 1, "a row is lost");

    for statement in sensors.client_round(row) {
        session.run(&statement).await?;
    }
    Ok(())
}

/// Connects to the running nodes in turn.
async fn connect(dir: &Path, turn: usize) -> Result<Session, Failure> {
    let hosts = running_hosts(dir);
    Session::connect(&hosts[turn % hosts.len()].sql_address).await
}
