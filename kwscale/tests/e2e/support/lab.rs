//! The lab of a case, and the status of its cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread::sleep;
use std::time::Duration;

use kwdb_scale_core::topology::Address;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{Case, Out, Running, run};
use tokio_postgres::SimpleQueryMessage;

/// A lab that is stopped on drop, even if its case fails.
pub(crate) struct TestLab<'a> {
    pub(super) case: &'a Case,
    pub(super) home: tempfile::TempDir,
    pub(super) dir: String,
    pub(super) ports_taken: AtomicU16,
}

impl Drop for TestLab<'_> {
    fn drop(&mut self) {
        if Path::new(&self.dir).exists() {
            let out = self.case.kwscale(&["lab", "down", "--dir", &self.dir]);
            if out.code != Some(0) {
                println!("{}: the lab in {} was not ended: {}", self.case.name, self.dir, out.stderr);
            }
        }
    }
}

impl TestLab<'_> {
    /// A path in the case's own directory, outside of the lab's.
    pub(crate) fn path(&self, name: &str) -> String {
        self.home.path().join(name).display().to_string()
    }

    /// A path in the lab's directory.
    pub(crate) fn inside(&self, name: &str) -> PathBuf {
        Path::new(&self.dir).join(name)
    }

    /// Returns the journal files, oldest first.
    pub(crate) fn journal_files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.inside("kwscale-journal")).unwrap();
        let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "jsonl"));

        // The names begin with a timestamp.
        files.sort();
        files
    }

    /// Makes the newest journal unreadable, and returns its file.
    pub(crate) fn damage_newest_journal(&self) -> PathBuf {
        let newest = self.journal_files().pop().unwrap();
        let text = fs::read_to_string(&newest).unwrap();
        fs::write(&newest, text.replacen('{', "?", 1)).unwrap();
        newest
    }

    pub(crate) fn cluster_file(&self) -> String {
        self.inside("cluster.toml").display().to_string()
    }

    /// Runs `kwscale lab VERB --dir DIR …`, and asserts success.
    #[track_caller]
    pub(crate) fn lab_command(&self, verb: &str, more: &[&str]) -> Out {
        let mut args = vec!["lab", verb, "--dir", &self.dir];
        args.extend(more);
        self.case.kwscale(&args).exit(0)
    }

    pub(crate) fn kwscale(&self, args: &[&str]) -> Out {
        self.kwscale_with(&self.cluster_file(), args)
    }

    pub(crate) fn kwscale_with(&self, file: &str, args: &[&str]) -> Out {
        let mut all = vec!["--cluster", file];
        all.extend(args);
        self.case.kwscale(&all)
    }

    pub(crate) fn start(&self, args: &[&str]) -> Running {
        let file = self.cluster_file();
        let mut all = vec!["--cluster", file.as_str()];
        all.extend(args);
        self.case.start(&all, &[])
    }

    /// Writes a plan to a file, and returns the path. Panics if the plan is refused.
    #[track_caller]
    pub(crate) fn plan(&self, args: &[&str]) -> String {
        let file = self.path("plan.json");
        // After a recommission, a real cluster needs minutes to restore the replicas of ranges that had
        // shrunk.
        let wait = if self.case.real.is_some() { "5m" } else { "90s" };
        let mut all = vec!["plan", "-o", file.as_str(), "--wait-healthy", wait];
        all.extend(args);
        self.kwscale(&all).exit(0);
        file
    }

    #[track_caller]
    pub(crate) fn change(&self, args: &[&str]) -> Out {
        let plan = self.plan(args);
        self.kwscale(&["apply", &plan, "--yes"]).exit(0)
    }

    #[track_caller]
    pub(crate) fn status(&self) -> Status {
        Status(self.kwscale(&["status", "--format", "json"]).exit(0).json())
    }

    /// Returns the status, or `None` while the cluster cannot be read.
    pub(crate) fn try_status(&self) -> Option<Status> {
        let out = self.kwscale(&["status", "--format", "json"]);
        (out.code == Some(0)).then(|| Status(out.json()))
    }

    /// Waits until every member has received the descriptors of all stores, which are gossiped once a minute.
    /// If a node dies earlier, its repair waits for `server.time_until_store_dead`.
    pub(crate) fn wait_until_members_know_all_stores(&self) {
        self.let_server_time_pass(80);
    }

    pub(crate) fn let_server_time_pass(&self, seconds: u64) {
        let now = || self.status().0["server_time"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
        let end = now() + Duration::from_secs(seconds);
        while now() < end {
            sleep(Duration::from_secs(1));
        }
    }

    pub(crate) fn listen_addr(&self, name: &str) -> String {
        self.host_key(name, "listen_addr")
    }

    /// Returns a loopback port that no other case uses, and a different one at each call.
    ///
    /// It is from the middle of the lab's block, which a lab of up to ten nodes leaves unused. A port that
    /// the system has chosen would be free for any other process as soon as we released it.
    pub(crate) fn unused_port(&self) -> u16 {
        const AFTER_TEN_NODES: u16 = 30;

        let first = Address::from(self.listen_addr("n1")).port().unwrap();
        let taken = self.ports_taken.fetch_add(1, Ordering::Relaxed);
        first + AFTER_TEN_NODES + taken
    }

    /// Returns a string from the table of a host.
    pub(crate) fn host_key(&self, name: &str, key: &str) -> String {
        let text = fs::read_to_string(self.cluster_file()).unwrap();
        let host = text.split(&format!("name = \"{name}\"")).nth(1).unwrap();
        host.split(&format!("{key} = \"")).nth(1).unwrap().split('"').next().unwrap().to_owned()
    }

    /// The program that the hosts run as kwbase.
    pub(crate) fn kwbase(&self) -> PathBuf {
        match &self.case.real {
            Some(path) => path.clone(),
            None => self.inside("bin/kwbase"),
        }
    }

    /// Writes an edited copy of `cluster.toml` beside it, and returns the copy's path.
    pub(crate) fn edited(&self, name: &str, edit: impl FnOnce(String) -> String) -> String {
        let path = self.inside(name);
        let text = fs::read_to_string(self.cluster_file()).unwrap();
        let changed = edit(text.clone());
        assert_ne!(text, changed, "nothing was edited");
        fs::write(&path, changed).unwrap();
        path.display().to_string()
    }

    #[track_caller]
    pub(crate) fn rewrite(&self, edit: impl FnOnce(String) -> String) {
        let text = fs::read_to_string(self.cluster_file()).unwrap();
        let changed = edit(text.clone());
        assert_ne!(text, changed, "nothing was edited");
        fs::write(self.cluster_file(), changed).unwrap();
    }

    pub(crate) fn set_control(&self, control: &str) {
        let text = fs::read_to_string(self.cluster_file()).unwrap();
        let others: Vec<&str> = text.lines().filter(|line| !line.starts_with("control = ")).collect();
        let header = format!("[cluster]\ncontrol = \"{control}\"");
        let text = others.join("\n").replacen("[cluster]", &header, 1);
        fs::write(self.cluster_file(), text + "\n").unwrap();
    }

    /// Runs statements as root through n1.
    pub(crate) fn sql(&self, statements: &[&str]) {
        let address = self.status().0["gateway"].as_str().unwrap().to_owned();
        let client = Client { address, certs: self.inside("certs") };
        for statement in statements {
            self.case.note(&format!("sql> {statement}"));
        }
        client.ask_in_turn(statements).unwrap();
    }

    pub(crate) fn client(&self, host: &str) -> Client {
        Client { address: self.listen_addr(host), certs: self.inside("certs") }
    }

    pub(crate) fn ask(&self, host: &str, statement: &str) -> Result<Vec<Vec<String>>, String> {
        self.client(host).ask(statement)
    }
}

/// Connects as root to one node, anew for each call.
pub(crate) struct Client {
    address: String,
    certs: PathBuf,
}

impl Client {
    /// Returns the rows of a statement, with an empty text for NULL.
    pub(crate) fn ask(&self, statement: &str) -> Result<Vec<Vec<String>>, String> {
        self.ask_in_turn(&[statement])
    }

    fn ask_in_turn(&self, statements: &[&str]) -> Result<Vec<Vec<String>>, String> {
        let (host, port) = self.address.rsplit_once(':').unwrap();
        let ssl = if self.certs.exists() { "require" } else { "disable" };
        let config = format!("host={host} port={port} user=root dbname=system sslmode={ssl}");
        let describe =
            |e: tokio_postgres::Error| e.as_db_error().map_or_else(|| e.to_string(), ToString::to_string);

        run(async {
            // With `sslmode=disable`, this connector is not used.
            let tls = MakeRustlsConnect::new(tls(&self.certs));
            let (client, connection) = tokio_postgres::connect(&config, tls).await.map_err(describe)?;
            let connection = tokio::spawn(connection);

            let mut rows = Vec::new();
            for statement in statements {
                let messages = client.simple_query(statement).await;
                for message in messages.map_err(|e| format!("{statement}: {}", describe(e)))? {
                    let SimpleQueryMessage::Row(row) = message else { continue };
                    rows.push(
                        (0..row.len()).map(|index| row.get(index).unwrap_or_default().to_owned()).collect(),
                    );
                }
            }
            drop(client);
            let _ = connection.await;
            Ok(rows)
        })
    }
}

/// Returns a TLS configuration with root's client certificate, or an empty one if `certs` does not exist.
fn tls(certs: &Path) -> rustls::ClientConfig {
    let provider = kwdb_scale_tls::provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut roots = rustls::RootCertStore::empty();
    if !certs.exists() {
        return builder.unwrap().with_root_certificates(roots).with_no_client_auth();
    }

    let read = |name: &str| CertificateDer::from_pem_file(certs.join(name)).unwrap();
    roots.add(read("ca.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(certs.join("client.root.key")).unwrap();
    let builder = builder.unwrap().with_root_certificates(roots);
    builder.with_client_auth_cert(vec![read("client.root.crt")], key).unwrap()
}

/// The output of `status --format json`.
pub(crate) struct Status(pub(crate) Value);

impl Status {
    pub(crate) fn node(&self, id: u64) -> Option<&Value> {
        self.0["nodes"].as_array().unwrap().iter().find(|n| n["id"] == id)
    }

    /// Returns the node's class, or `none` if there is no such node.
    pub(crate) fn class(&self, id: u64) -> &str {
        self.node(id).map_or("none", |n| n["class"].as_str().unwrap())
    }

    pub(crate) fn is_decommissioning(&self, id: u64) -> bool {
        self.node(id).is_some_and(|n| n["decommissioning"] == true)
    }

    pub(crate) fn members(&self) -> Vec<u64> {
        let nodes = self.0["nodes"].as_array().unwrap().iter();
        nodes.filter(|n| n["class"] == "member").map(|n| n["id"].as_u64().unwrap()).collect()
    }

    /// Returns `true` if all ranges are known to be available and fully replicated.
    pub(crate) fn are_ranges_healthy(&self) -> bool {
        self.0["ranges"]["good"] == true
    }
}
