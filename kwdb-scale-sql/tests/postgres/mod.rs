//! Runs a real PostgreSQL for one test, on a loopback port and in a temporary directory. It stops when
//! dropped.
#![allow(dead_code, reason = "every test takes what it needs")]

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use kwdb_scale_core::secret::Secret;
use kwdb_scale_sim::process::reserve_addresses;
use kwdb_scale_sql::{PostgresStore, PostgresStoreBuilder};
use tempfile::TempDir;
use tokio::net::TcpSocket;

pub(crate) const PASSWORD: &str = "it's s3cret";

pub(crate) struct Postgres {
    programs: PathBuf,
    dir: TempDir,
    pub(crate) port: u16,
    /// Keeps other tests from taking the port while the server is down.
    reservation: Vec<TcpSocket>,
}

impl Postgres {
    /// Starts a server with the role and the database `kwscale`. If PostgreSQL is not installed, panics in
    /// CI, and elsewhere prints a notice and returns `None`.
    pub(crate) fn start() -> Option<Self> {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let Some(programs) =
            versions.map(|dir| dir.path().join("bin")).find(|bin| bin.join("initdb").exists())
        else {
            assert!(std::env::var_os("CI").is_none(), "PostgreSQL is not installed");
            eprintln!("not run, because PostgreSQL is not installed in /usr/lib/postgresql");
            return None;
        };
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
        let (reservation, addresses) = reserve_addresses(1).unwrap();
        let port = addresses.first().unwrap().port().unwrap();

        let server = Self { programs, dir, port, reservation };
        server.run(
            "initdb",
            &[
                "-D",
                "data",
                "-U",
                "postgres",
                "-N",
                "-E",
                "UTF8",
                "--auth-local=trust",
                "--auth-host=scram-sha-256",
            ],
        );
        let dir = server.dir.path().display();
        server.configure(&format!(
            "listen_addresses = '127.0.0.1'\nport = {port}\nunix_socket_directories = '{dir}'"
        ));
        server.up();
        server.psql("postgres", &format!("CREATE ROLE kwscale LOGIN PASSWORD $${PASSWORD}$$"));
        server.psql("postgres", "CREATE DATABASE kwscale OWNER kwscale");
        Some(server)
    }

    /// Returns a command that runs as the server's user. PostgreSQL refuses to run as root.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("env");
        if self.dir.path().metadata().unwrap().uid() == 0 {
            command.args(["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]);
        }
        command.arg(program).current_dir(self.dir.path()).env("LC_ALL", "C");
        command
    }

    fn run(&self, program: &str, args: &[&str]) -> String {
        let output = self.command(&self.programs.join(program)).args(args).output().unwrap();
        let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        assert!(output.status.success(), "{program}: {}\n{log}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Adds settings, which take effect at the next start.
    pub(crate) fn configure(&self, lines: &str) {
        let file = self.dir.path().join("data/postgresql.conf");
        fs::write(&file, format!("{}\n{lines}\n", fs::read_to_string(&file).unwrap())).unwrap();
    }

    /// Writes a file into the data directory that only the server can read.
    pub(crate) fn put(&self, name: &str, text: &str) {
        let data = self.dir.path().join("data");
        let file = self.dir.path().join("data").join(name);
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        std::os::unix::fs::chown(&file, Some(data.metadata().unwrap().uid()), None).unwrap();
    }

    pub(crate) fn up(&self) {
        self.run("pg_ctl", &["start", "-D", "data", "-l", "log", "-t", "300"]);
    }

    pub(crate) fn down(&self) {
        self.run("pg_ctl", &["stop", "-D", "data", "-m", "fast", "-t", "300"]);
    }

    pub(crate) fn sql(&self, statement: &str) -> String {
        self.psql("kwscale", statement)
    }

    /// Loads the output of `pg_dump` into the store's database.
    pub(crate) fn restore(&self, dump: &str) {
        // Older versions of psql do not know the commands that enclose a dump.
        let statements: Vec<&str> = dump.lines().filter(|line| !line.starts_with('\\')).collect();
        self.put("dump.sql", &statements.join("\n"));
        self.sql("\\i data/dump.sql");
    }

    fn psql(&self, database: &str, statement: &str) -> String {
        let dir = self.dir.path().to_str().unwrap();
        let port = self.port.to_string();
        self.run("psql", &["-XAt", "-h", dir, "-p", &port, "-U", "postgres", "-d", database, "-c", statement])
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(crate) fn builder(&self, name: &str) -> PostgresStoreBuilder {
        PostgresStore::builder(name, self.address()).password(Secret::new(PASSWORD))
    }

    /// Returns a new handle, as another machine would have.
    pub(crate) fn store(&self, name: &str) -> PostgresStore {
        self.builder(name).without_tls().build().unwrap()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self
            .command(&self.programs.join("pg_ctl"))
            .args(["stop", "-D", "data", "-m", "immediate"])
            .output();
    }
}
