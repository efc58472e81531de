//! Cluster files, and the options of `ClusterBuilder`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kwdb_scale::core::assess::{Finding, Severity};
use kwdb_scale::sim::MemJournals;
use kwdb_scale::{Change, Cluster, ClusterBuilder, Cure, Error};

use super::{PATIENCE, five_members_and_empty_n6, plan, service_runtime};

#[tokio::test]
async fn custom_check_can_refuse_both_planning_and_starting() {
    let world = five_members_and_empty_n6();
    let is_frozen = Arc::new(AtomicBool::new(true));
    let seen_by_check = is_frozen.clone();
    let builder = ClusterBuilder::simulated(&world).check(move |_, _| {
        if seen_by_check.load(Ordering::Relaxed) {
            vec![Finding::new("freeze", Severity::Refuse, "no changes before the holidays")]
        } else {
            Vec::new()
        }
    });
    let cluster = builder.build().await.unwrap();

    let refused = cluster.plan_within(Change::add(["n6"]), PATIENCE).await.unwrap_err();
    assert!(refused.to_string().contains("holidays"), "{refused}");

    is_frozen.store(false, Ordering::Relaxed);
    let plan = plan(&cluster, Change::add(["n6"])).await;

    // The custom check runs again when the plan is started.
    is_frozen.store(true, Ordering::Relaxed);
    let refused = cluster.start(plan.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("holidays"), "{refused}");

    is_frozen.store(false, Ordering::Relaxed);
    cluster.start(plan).await.unwrap().wait().await.unwrap();
}

#[tokio::test]
async fn handles_with_different_options_share_custom_journals() {
    let journals = Arc::new(MemJournals::default());
    let world = five_members_and_empty_n6();
    let builder = || ClusterBuilder::simulated(&world).journals(journals.clone());
    let cluster = builder().build().await.unwrap();

    let operation = cluster.start(plan(&cluster, Change::add(["n6"])).await).await.unwrap();
    operation.wait().await.unwrap();

    // The second handle differs in one option: it turns the warnings of two checks into refusals.
    let strict = builder().refuse(&["disk-unknown", "disk-projected"]).build().await.unwrap();
    assert_eq!(strict.history().await.unwrap().operations().count(), 1, "the journals are shared");
}

#[tokio::test]
async fn configuration_from_code_requires_a_journal_directory() {
    let spec =
        || kwdb_scale::ClusterSpec::insecure("north", [kwdb_scale::HostSpec::local("n1", "10.0.0.1:26257")]);
    let error = Cluster::builder(spec()).build().await.unwrap_err();
    assert!(error.to_string().contains("ClusterBuilder::directory"), "{error}");

    let cluster = Cluster::builder(spec()).directory("/srv/keeper").build().await.unwrap();
    assert_eq!(cluster.journal_directory().unwrap().to_str(), Some("/srv/keeper/kwscale-journal/north"));
}

/// The password file may be a pipe, which can be read only once.
#[test]
fn password_file_is_read_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.toml");
    let pipe = dir.path().join("pipe");
    let text = r#"
        [cluster]
        secure = true
        certs = "none"
        seeds = ["127.0.0.1:1"]

        [sql]
        password_file = "pipe"
    "#;
    std::fs::write(&file, text).unwrap();

    // The pipe gives the password once. A second read would block for ever.
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    std::thread::spawn(move || std::fs::write(pipe, "hunter2\n"));

    // Open the cluster in a thread, so that a blocked read cannot hang the test.
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        sender.send(service_runtime().block_on(Cluster::open(&file)).unwrap_err().to_string())
    });

    // The password was read, and only the missing certificates make the opening fail.
    let error = receiver.recv_timeout(Duration::from_secs(60)).expect("the opening must not block");
    assert!(error.contains("none/ca.crt"), "{error}");
}

/// `docs/cluster.toml` is valid, so opening it fails only because its certificates do not exist here.
#[tokio::test]
async fn example_file_in_the_docs_lacks_only_its_certificates() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/cluster.toml");
    let hosts = std::fs::read_to_string(file).unwrap().matches("\n[[host]]").count();
    assert!(hosts >= 4, "the example shows a whole cluster");

    let error = Cluster::open(file).await.unwrap_err().to_string();
    assert!(error.contains("docs/certs/ca.crt' cannot be read"), "{error}");
}

#[tokio::test]
async fn misspelled_check_name_is_rejected_with_a_suggestion() {
    let world = five_members_and_empty_n6();

    let error =
        ClusterBuilder::simulated(&world).refuse(&["disk-unknwon"]).build().await.unwrap_err().to_string();
    assert!(error.contains("did you mean disk-unknown?"), "{error}");
}

#[tokio::test]
async fn cure_of_a_custom_check_is_offered_as_a_task_for_a_person() {
    let world = five_members_and_empty_n6();
    let office_hours_check =
        |_: &_, _: &_| vec![Finding::new("office-hours", Severity::Refuse, "it is day").cure("wait")];
    let cluster = ClusterBuilder::simulated(&world).check(office_hours_check).build().await.unwrap();
    let Err(Error::Refused(refusal)) = cluster.plan(Change::add(["n6"])).await else {
        panic!("the check refuses")
    };
    assert_eq!(refusal.cures, [Cure::Person("wait".to_owned())]);
}

#[tokio::test]
async fn hosts_behind_custom_ports_need_no_transport() {
    let host = kwdb_scale::HostSpec::custom("n1", "127.0.0.1:1");
    let builder =
        || Cluster::builder(kwdb_scale::ClusterSpec::insecure("north", [host.clone()])).directory("/none");

    let error = builder().build().await.unwrap_err();
    assert!(error.to_string().contains("ClusterBuilder::transport"));

    // With a port of our own for the hosts, the same configuration is accepted.
    let custom_port = five_members_and_empty_n6().ports().lifecycle;
    let with_custom_port = builder()
        .ports(move |ports| kwdb_scale::core::ports::Ports { lifecycle: custom_port.clone(), ..ports });
    let cluster = with_custom_port.build().await.unwrap();
    cluster.ports().lifecycle.inspect(&"n1".into()).await.unwrap();
}
