//! Speaks HTTP to instances of the service. Each has a runtime of its own, whose end is that of a killed process.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

#[path = "../../kwdb-scale-sql/tests/postgres/mod.rs"]
mod postgres;

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kwdb_scale::core::execute::JournalRecord;
use kwdb_scale::core::ports::{Journal, PortError, Ports};
use kwdb_scale::sim::{SimHost, TableSpec, World};
use kwdb_scale::{Cluster, ClusterBuilder, Secret, async_trait};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use ureq::Body;
use ureq::http::{Request, Response};

use self::postgres::Postgres;
use crate::routes::Service;
use crate::tickets::Tickets;

const DEADLINE: Duration = Duration::from_secs(120);

struct Site {
    world: World,
    tickets: TempDir,
}

impl Site {
    fn new() -> Self {
        let world = World::started(4);
        world.add_host(SimHost::numbered(5));
        Self { world, tickets: tempfile::tempdir().unwrap() }
    }

    /// Returns a site on which a removal lasts for minutes of real time.
    fn slow() -> Self {
        let site = Self::new();
        let table = TableSpec { bytes_per_range: 256 << 20, ..TableSpec::new("shop", "orders", 60) };
        site.world.cluster().create_table(table).unwrap();
        site.world.advance(Duration::from_mins(15));
        site.world.run_in_real_time();
        site
    }

    fn start(&self, configure: impl FnOnce(ClusterBuilder) -> ClusterBuilder) -> Instance {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let cluster =
            runtime.block_on(async { configure(ClusterBuilder::simulated(&self.world)).build().await });
        let cluster = cluster.unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();

        let tickets = Tickets::in_dir(self.tickets.path().to_owned()).unwrap();
        let service = Service { cluster: cluster.clone(), tickets, token: Secret::new("secret") };
        runtime.spawn(crate::serve(service, listener));
        Instance { runtime, cluster, address }
    }
}

struct Instance {
    runtime: Runtime,
    cluster: Cluster,
    address: SocketAddr,
}

impl Instance {
    fn send(&self, method: &str, path: &str, token: &str, body: &Value) -> Response<Body> {
        let config = ureq::Agent::config_builder().proxy(None).http_status_as_error(false);
        let agent = config.timeout_global(Some(DEADLINE)).build().new_agent();
        let request = Request::builder().method(method).uri(format!("http://{}{path}", self.address));
        let request = request.header("authorization", format!("Bearer {token}")).header("x-user", "ada");
        if method == "GET" {
            return agent.run(request.body(()).unwrap()).unwrap();
        }
        agent.run(request.header("content-type", "application/json").body(body.to_string()).unwrap()).unwrap()
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let mut response = self.send(method, path, "secret", body);
        (response.status().as_u16(), serde_json::from_reader(response.body_mut().as_reader()).unwrap())
    }

    fn ok(&self, method: &str, path: &str) -> Value {
        let (status, answer) = self.call(method, path, &Value::Null);
        assert_eq!(status, 200, "{method} {path}: {answer}");
        answer
    }

    /// Has a change reviewed, and returns the path of its approval.
    fn ask_for(&self, wish: &Value) -> String {
        let (status, answer) = self.call("POST", "/tickets", wish);
        assert_eq!(status, 200, "{answer}");
        format!("/tickets/{}/approval", answer["ticket"])
    }

    /// Approves a ticket, and returns the path of its operation.
    fn approve(&self, approval: &str) -> String {
        self.ok("POST", approval)["path"].as_str().unwrap().to_owned()
    }

    fn await_state(&self, operation: &str, state: &str) {
        wait_until(|| self.ok("GET", operation)["state"] == state);
    }

    fn events(&self, operation: &str) -> impl Iterator<Item = Value> + use<> {
        let response = self.send("GET", &format!("{operation}/events"), "secret", &Value::Null);
        let lines = BufReader::new(response.into_body().into_reader()).lines();
        lines.filter_map(|line| serde_json::from_str(line.unwrap().strip_prefix("data: ")?).ok())
    }

    fn metrics(&self) -> String {
        self.send("GET", "/metrics", "secret", &Value::Null).body_mut().read_to_string().unwrap()
    }

    fn count_operations(&self) -> usize {
        self.runtime.block_on(self.cluster.history()).unwrap().operations().count()
    }
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < DEADLINE, "the wait has not ended");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn change_is_reviewed_approved_later_and_measured() {
    let site = Site::new();
    let service = site.start(|builder| builder);
    let approval = service.ask_for(&json!({ "add": ["n5"], "cause": "OPS-12" }));
    let outdated = service.ask_for(&json!({ "remove": ["n4"] }));
    site.world.advance(Duration::from_hours(1));
    assert_eq!(service.ok("GET", approval.trim_end_matches("/approval"))["recheck"], "valid");

    let operation = service.approve(&approval);
    service.await_state(&operation, "done");

    let done = service.ok("GET", &operation);
    assert_eq!(
        (&done["by"], &done["cause"], &done["fraction"]),
        (&json!("api:ada"), &json!("OPS-12"), &json!(1.0))
    );
    assert!(service.metrics().contains("\nkwdb_members 5"));
    assert_eq!(service.approve(&approval), operation);

    site.world.advance(Duration::from_mins(10));
    let (status, answer) = service.call("POST", &outdated, &Value::Null);
    assert_eq!((status, &answer["next"]), (409, &json!("plan_again")), "{answer}");
    assert_eq!(service.count_operations(), 1);
}

#[test]
fn bad_requests_change_nothing() {
    let site = Site::new();
    let service = site.start(|builder| builder);
    let wish = json!({ "remove": ["n4"] });

    for token in ["", "secre", "secrets"] {
        assert_eq!(service.send("POST", "/tickets", token, &wish).status(), 401);
        assert_eq!(service.send("GET", "/metrics", token, &Value::Null).status(), 401);
    }
    assert_eq!(service.call("POST", "/tickets", &json!({})).0, 400);
    assert_eq!(service.call("POST", "/tickets/7/approval", &Value::Null).0, 404);
    assert_eq!(service.call("GET", "/operations/..%2Flock", &Value::Null).0, 404);

    let (status, refusal) = service.call("POST", "/tickets", &json!({ "remove": ["n3", "n4"] }));
    assert_eq!((status, &refusal["next"]), (409, &json!("call_person")), "{refusal}");
    assert_eq!(service.count_operations(), 0);
}

/// Writes the records up to one of them, and then hangs, as its process would if it were killed there.
#[derive(Debug)]
struct HangsAfter {
    journal: Arc<dyn Journal>,
    last: u64,
    written: Arc<AtomicU64>,
}

#[async_trait]
impl Journal for HangsAfter {
    async fn append(&self, record: &JournalRecord) -> Result<(), PortError> {
        self.journal.append(record).await?;
        self.written.store(if record.record.is_final() { u64::MAX } else { record.seq }, Ordering::SeqCst);
        if record.seq == self.last {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn records(&self) -> Result<Vec<JournalRecord>, PortError> {
        self.journal.records().await
    }
}

#[test]
fn service_that_is_killed_at_any_record_finishes_its_one_operation_after_a_restart() {
    for last in 1.. {
        let site = Site::new();
        let written = Arc::new(AtomicU64::new(0));
        let shared = written.clone();
        let doomed = site.start(|builder| {
            builder.ports(move |ports| Ports {
                journal: Arc::new(HangsAfter { journal: ports.journal, last, written: shared.clone() }),
                ..ports
            })
        });
        let approval = doomed.ask_for(&json!({ "remove": ["n4"], "add": ["n5"] }));

        // The client may get no answer, so this one does not wait for it.
        let request =
            format!("POST {approval} HTTP/1.1\r\nhost: api\r\nauthorization: Bearer secret\r\n\r\n");
        let mut client = std::net::TcpStream::connect(doomed.address).unwrap();
        std::io::Write::write_all(&mut client, request.as_bytes()).unwrap();
        wait_until(|| written.load(Ordering::SeqCst) >= last);
        drop(doomed);

        let restarted = site.start(|builder| builder);
        restarted.await_state(&restarted.approve(&approval), "done");
        assert_eq!(restarted.count_operations(), 1, "after record {last}");
        assert!(restarted.metrics().contains(r#"kwdb_node_live{node="5",host="n5"} 1"#));

        if written.load(Ordering::SeqCst) == u64::MAX {
            assert!(last > 15, "a replacement has more records than {last}");
            return;
        }
    }
}

#[test]
#[ignore = "slow"]
fn two_instances_on_one_postgresql_share_an_operation() {
    let Some(postgres) = Postgres::start() else { return };
    let site = Site::slow();
    let [one, other] = [(); 2].map(|()| site.start(|builder| builder.store(postgres.store("north"))));
    let approval = one.ask_for(&json!({ "remove": ["n4"] }));

    let operation = std::thread::scope(|scope| {
        let rival = scope.spawn(|| other.approve(&approval));
        let operation = one.approve(&approval);
        assert_eq!(rival.join().unwrap(), operation);
        operation
    });
    for instance in [&one, &other] {
        let overall = instance.events(&operation).find(|event| event["event"] == "overall").unwrap();
        assert!(overall["eta"].is_string(), "{overall}");
    }

    // After this resume, it is known which instance runs the operation.
    assert_eq!(one.ok("POST", &format!("{operation}/pause"))["state"], "paused");
    assert_eq!(one.ok("POST", &format!("{operation}/resume"))["state"], "running");
    assert_eq!(other.ok("POST", &format!("{operation}/pause"))["state"], "paused");
    one.ok("POST", &format!("{operation}/resume"));

    drop(one);
    wait_until(|| other.ok("GET", &operation)["interventions"].as_array().unwrap().len() == 5);
    let undone = other.ok("POST", &format!("{operation}/undo"));

    assert_eq!(undone["state"], "undone");
    let requests = undone["interventions"].as_array().unwrap();
    let asked = Vec::from_iter(requests.iter().map(|request| request["asked"].as_str().unwrap()));
    assert_eq!(asked, ["pause", "resume", "pause", "resume", "resume", "undo"]);
    assert_eq!(requests[2]["by"], "api:ada");
    assert_eq!(other.count_operations(), 1);
}

#[test]
fn no_program_inherits_the_token() {
    crate::take_token();

    let hook = kwdb_scale::core::secret::command_without_secrets("true");

    assert!(hook.get_envs().any(|(name, value)| name == "API_TOKEN" && value.is_none()));
}
