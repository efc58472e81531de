//! A cluster of four local processes grows to five and shrinks back to four.
//!
//! Run it with `cargo run --example local_processes`. The processes simulate KWDB, so no server is needed.

use std::error::Error;
use std::time::Duration;

use kwdb_scale::core::kwbase::StoreSpec;
use kwdb_scale::{Change, Cluster, ClusterSpec, HostSpec};
use kwdb_scale_sim::lab::{Lab, LabHost, LabInfo, LabOptions};

fn main() -> Result<(), Box<dyn Error>> {
    // Each simulated node is a copy of this program.
    kwdb_scale_sim::process::hook();

    let scratch = tempfile::tempdir()?;
    let options =
        LabOptions { nodes: 4, ranges: 20, speed: 20.0, ..LabOptions::new(scratch.path().join("lab")) };
    let mut lab = Lab::up(options)?.scoped();
    let fifth = lab.add()?;

    let hosts = lab.info().hosts.iter().map(|host| describe(lab.info(), host));
    let mut spec = ClusterSpec::insecure("local_processes", hosts);
    spec.cluster.journal = Some(scratch.path().join("journals"));
    tokio::runtime::Runtime::new()?.block_on(grow_and_shrink(spec, &fifth))
}

async fn grow_and_shrink(mut spec: ClusterSpec, fifth: &LabHost) -> Result<(), Box<dyn Error>> {
    // These nodes' clock runs 20 times as fast as ours. They are queried one after another, so the time in
    // between looks like skew. Keep the default on a real cluster, where a node with a skewed clock kills
    // itself.
    spec.policy.max_clock_skew = jiff::SignedDuration::from_secs(10);
    let cluster = Cluster::builder(spec).build().await?;

    for change in [Change::add([fifth.name.clone()]), Change::remove([fifth.name.clone()])] {
        let plan = cluster.plan_within(change, Duration::from_secs(60)).await?;
        println!("{plan}");

        let operation = cluster.start(plan).await?;
        let mut events = operation.events();
        while let Some(event) = events.next().await {
            println!("  {event}");
        }
        println!("{}\n", operation.wait().await?);
    }
    Ok(())
}

fn describe(lab: &LabInfo, host: &LabHost) -> HostSpec {
    let mut spec = HostSpec::local(host.name.clone(), host.address.clone());
    spec.program = Some(lab.kwbase.display().to_string());
    spec.stores = Some(host.stores.iter().map(|s| StoreSpec::new(s.display().to_string())).collect());
    spec.http_addr = Some(host.http_address.clone());
    spec.brpc_addr = Some(host.brpc_address.clone());
    spec.pid_file = Some(host.pid_file.display().to_string());
    spec.output_file = Some(host.output_file.display().to_string());
    spec
}
