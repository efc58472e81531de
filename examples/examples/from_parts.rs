//! Removes a node with core and the transport crates alone. `kwdb-scale` does this wiring for you.
//!
//! Without it, the checks that need a configuration or the journals of other operations have no inputs, and
//! find nothing.
//!
//! Run it with `cargo run --example from_parts`. It starts four local processes that simulate KWDB, and runs
//! their commands directly. To run them over SSH, name the `Host` of your ssh_config that leads to this
//! machine: `cargo run --example from_parts -- localhost`.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use futures_util::StreamExt as _;
use kwdb_scale_core::execute::{End, Operation};
use kwdb_scale_core::jiff::SignedDuration;
use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, Security, StoreSpec};
use kwdb_scale_core::observe::observe_details;
use kwdb_scale_core::plan::{Plan, plan_with};
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::{HostTransport, Ports};
use kwdb_scale_core::request::{Goal, Inventory, NodeRef, Options, Request};
use kwdb_scale_core::topology::NodeClass;
use kwdb_scale_local::{FileJournal, FileLock, LocalTransport, SystemClock};
use kwdb_scale_sim::lab::{Lab, LabHost, LabOptions};
use kwdb_scale_sql::SqlSource;
use kwdb_scale_ssh::{SshConfig, SshTransport};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    // Each simulated node is a copy of this program.
    kwdb_scale_sim::process::hook();

    let scratch = tempfile::tempdir()?;
    let options =
        LabOptions { nodes: 4, ranges: 5, speed: 20.0, ..LabOptions::new(scratch.path().join("lab")) };
    let lab = Lab::up(options)?.scoped();
    let hosts = Vec::from_iter(lab.info().hosts.iter().map(|host| describe(host, &lab.info().kwbase)));

    tokio::runtime::Runtime::new()?.block_on(remove_n4(&hosts, scratch.path()))
}

/// Says how kwbase runs on a host.
fn describe(host: &LabHost, program: &Path) -> KwbaseHost {
    let mut described = KwbaseHost::new(host.name.clone(), Security::Insecure);
    described.program = program.display().to_string();
    described.stores = host.stores.iter().map(|path| StoreSpec::new(path.display().to_string())).collect();
    described.listen_addr = Some(host.address.clone());
    described.http_addr = Some(host.http_address.clone());
    described.brpc_addr = Some(host.brpc_address.clone());
    described
}

async fn remove_n4(hosts: &[KwbaseHost], journals: &Path) -> Result<()> {
    let ports = build_ports(hosts, journals).await?;
    let request = Request {
        operation: Goal::ScaleIn { nodes: vec![NodeRef::Host("n4".into())] },
        inventory: Inventory {
            hosts: hosts.iter().filter_map(KwbaseHost::inventory_entry).collect(),
            ..Inventory::default()
        },
        options: Options::default(),
    };

    let plan = plan_when_healthy(&ports, &request).await?;
    println!("{plan}");

    // After a crash, open the same journal and call `Operation::resume` instead.
    let mut operation = Operation::begin(plan, ports.clone()).await?;
    let printing = operation.events().for_each(async |progress| println!("  {progress}"));
    let (end, ()) = tokio::join!(operation.run(), printing);
    if !matches!(end, End::Done(_)) {
        return Err(end.to_string().into());
    }

    let observation = ports.observe(&request).await?;
    let members = Vec::from_iter(observation.of_class(NodeClass::Member).map(|node| node.id.to_string()));
    println!("members: {}", members.join(", "));
    Ok(())
}

async fn build_ports(hosts: &[KwbaseHost], journals: &Path) -> Result<Ports> {
    let clock = Arc::new(SystemClock::new());
    let sql = Arc::new(SqlSource::builder(hosts.iter().filter_map(KwbaseHost::sql_address)).build()?);

    // `Kwbase` turns a transport for commands into the ports that mark, start and stop nodes.
    let kwbase = Kwbase::new(choose_transport(hosts).await?, hosts.to_vec())?;
    let kwbase = Arc::new(kwbase.with_clock(clock.clone()).with_facts(sql.clone()));

    Ok(Ports {
        facts: sql.clone(),
        settings: sql,
        control: kwbase.clone(),
        lifecycle: kwbase,
        // `AdminRpc` of kwdb-scale-rpc would make replicas move sooner.
        queue: None,
        certificates: None,
        journal: Arc::new(FileJournal::create(journals, "scale-in").await?),
        lock: Arc::new(FileLock::in_dir(journals)),
        clock,
    })
}

async fn choose_transport(hosts: &[KwbaseHost]) -> Result<Arc<dyn HostTransport>> {
    let names = hosts.iter().map(|host| host.name.clone());
    let Some(alias) = std::env::args().nth(1) else {
        return Ok(Arc::new(LocalTransport::new(names)));
    };

    // In a real cluster, each name leads to another machine.
    let machine = SshConfig::of_user().host(&alias).await?;
    Ok(Arc::new(SshTransport::new(names.map(|name| (name, machine.clone())))?))
}

/// Plans the change. A cluster that has just started is refused for a moment, so this tries for a minute.
async fn plan_when_healthy(ports: &Ports, request: &Request) -> Result<Plan> {
    // The fast clock of simulated nodes looks like skew. Keep the default on a real cluster.
    let policy = Policy { max_clock_skew: SignedDuration::from_secs(10), ..Policy::default() };
    let deadline = ports.clock.now() + SignedDuration::from_mins(1);

    loop {
        let observation = ports.observe(request).await?;
        let details = observe_details(&*ports.facts, &observation).await;
        match plan_with(&observation, &details, request, &policy) {
            Err(refusal)
                if refusal.reasons().all(|reason| reason.may_pass()) && ports.clock.now() < deadline =>
            {
                ports.clock.sleep_until(ports.clock.now() + policy.poll).await;
            }
            planned => return Ok(planned?),
        }
    }
}
