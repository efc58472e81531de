//! Ports that expect another cluster than the one they reach. No plan's checks stand before these calls.

use std::fmt::Debug;
use std::time::Duration;

use kwdb_scale::Cluster;
use kwdb_scale_core::kwbase::ExpectedCluster;
use kwdb_scale_core::plan::OldDirectory;
use kwdb_scale_core::ports::{
    CertificateControl, CertifyHost, ClearData, DecommissionControl as _, NodeLifecycle, PortError,
    SettingsControl as _, StartNode, StopNode,
};
use kwdb_scale_core::request::Certificates;
use kwdb_scale_core::topology::{ClusterId, HostName, NodeId, StartMode};
use kwdb_scale_rpc::{AdminRpc, Secure};
use kwdb_scale_sim::lab::Lab;
use kwdb_scale_sql::SqlSource;

use crate::support::{Case, first_member, run};

#[track_caller]
fn assert_names(found: &ClusterId, result: Result<impl Debug, PortError>) {
    let error = result.unwrap_err().chain();
    assert!(error.contains(found.as_str()), "{error}");
}

pub(crate) fn every_action_is_refused(case: &Case) {
    let lab = case.lab(4, 20, &["--secure"]);
    lab.lab_command("add", &[]);
    let issuer = format!("[certificates]\nca_host = \"n1\"\nca_key = {:?}\n", lab.inside("ca.key"));
    lab.rewrite(|text| text + &issuer);
    let via = first_member(Lab::open(&lab.inside("")).unwrap().info());
    let deadline = Duration::from_secs(120);
    let leaving = [NodeId(4)];
    let spare = HostName::new("n5");
    let south = ClusterId::new("south");

    run(async {
        let cluster = Cluster::open(lab.cluster_file()).await.unwrap();
        let id = &cluster.id().await.unwrap();
        let (commands, _) = cluster.deploy_script().unwrap();
        let hosts = commands.in_cluster(ExpectedCluster::new(south.clone(), [via.sql_address.clone()]));

        assert_names(id, hosts.recommission(&via, &leaving, deadline).await);
        assert_names(id, hosts.mark(&via, &leaving, deadline).await);
        assert_names(id, hosts.mark_gone(&via, &leaving, deadline).await);

        let address = lab.listen_addr("n4").as_str().into();
        let stop = StopNode { node: NodeId(4), address, host: Some("n4".into()), via: via.clone(), deadline };
        assert_names(id, hosts.drain(&stop).await);
        assert_names(id, hosts.stop(&stop).await);
        assert_names(id, hosts.process(&stop).await);

        let mode = StartMode::MultiReplica;
        assert_names(id, hosts.write_start_mode(&spare, &mode, deadline).await);
        assert_names(id, hosts.enable(&spare, deadline).await);
        let start = StartNode { host: spare.clone(), mode, join: vec![via.address.clone()], deadline };
        assert_names(id, hosts.start(&start).await);

        let path = commands.kwbase().host(&spare).unwrap().stores[0].path.clone();
        let directories = vec![OldDirectory { path, aside: None, entries: Vec::new() }];
        assert_names(id, hosts.clear_data(&ClearData { host: spare.clone(), directories, deadline }).await);

        let certify = CertifyHost {
            host: spare,
            method: Certificates::Issue,
            authority: String::new(),
            names: Vec::new(),
            tag: "20270103T000000Z-1".to_owned(),
            fresh: true,
            made: None,
            now: jiff::Timestamp::now(),
            deadline,
        };
        assert_names(id, CertificateControl::install(&hosts, &certify).await);
        assert_names(id, hosts.restore(&certify).await);
        assert_names(id, hosts.clean(&certify).await);

        let secure = Secure::certs_dir(lab.inside("certs"), "root");
        let rpc = AdminRpc::builder().security(secure.clone()).cluster_id(south.clone()).build().unwrap();
        assert_names(id, rpc.mark_gone(&via, &leaving, deadline).await);
        let sql = SqlSource::builder([via.sql_address.clone()]).security(secure).build().unwrap();
        assert_names(
            id,
            sql.in_cluster(south).set(&via.sql_address, "server.time_until_store_dead", "2m").await,
        );
    });

    assert_eq!(lab.status().members(), [1, 2, 3, 4]);
}
