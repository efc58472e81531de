//! Runs a real OpenSSH sshd for one test, on a loopback port, with its own keys and configuration in a
//! temporary directory. It stops when dropped.
#![allow(dead_code, reason = "every test takes what it needs")]

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use kwdb_scale_core::ports::HostTransport;
use kwdb_scale_core::topology::HostName;
use kwdb_scale_ssh::{HostKeyPolicy, KeyFile, SshHost, SshTransport};
use tempfile::TempDir;

/// A timeout that is generous even on a busy machine. Only a failing test waits this long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(300);

/// Returns the path of sshd. If it is missing, tests fail in CI, and elsewhere are skipped with a notice.
pub(crate) fn installed() -> Option<PathBuf> {
    let places = ["/usr/sbin/sshd", "/usr/local/sbin/sshd", "/usr/bin/sshd", "/sbin/sshd"];
    let found = places.iter().map(PathBuf::from).find(|p| p.exists());
    can_run(found.is_some(), "sshd is not installed");
    found
}

/// Returns `can`. If it is false, panics in CI, and elsewhere prints why the test is skipped.
pub(crate) fn can_run(can: bool, why_not: &str) -> bool {
    assert!(can || std::env::var_os("CI").is_none(), "{why_not}");
    if !can {
        let thread = std::thread::current();
        eprintln!("not run, because {why_not}: {}", thread.name().unwrap_or("a test"));
    }
    can
}

/// Returns `true` if an sshd run by the current user can allocate terminals.
pub(crate) fn has_terminals() -> bool {
    can_run(user() == "root", "an sshd that is not root's gives no terminals")
}

/// Returns the name of the current user, the only one that its sshd lets log in.
pub(crate) fn user() -> String {
    let output = Command::new("id").arg("-un").output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

pub(crate) fn keygen(args: &[&str]) {
    let output = Command::new("ssh-keygen").arg("-q").args(args).stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "ssh-keygen {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Generates a key pair and returns the path of the private key.
pub(crate) fn key(dir: &Path, name: &str, kind: &str, passphrase: &str) -> PathBuf {
    let path = dir.join(name);
    // An RSA key of the default size takes seconds to generate.
    let bits = if kind == "rsa" { "2048" } else { "256" };
    keygen(&["-t", kind, "-b", bits, "-N", passphrase, "-C", name, "-f", path.to_str().unwrap()]);
    path
}

pub(crate) fn public(key: &Path) -> String {
    std::fs::read_to_string(key.with_extension("pub")).unwrap()
}

pub(crate) struct Sshd {
    pub(crate) dir: TempDir,
    pub(crate) port: u16,
    child: Child,
    log: Arc<Mutex<String>>,
}

impl Sshd {
    /// Starts an sshd with an Ed25519 host key that accepts the user key `id`. The `extra` configuration
    /// lines take precedence.
    pub(crate) fn start(sshd: &Path, extra: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        key(dir.path(), "host", "ed25519", "");
        let id = key(dir.path(), "id", "ed25519", "");
        std::fs::write(dir.path().join("authorized_keys"), public(&id)).unwrap();
        Self::start_in(dir, sshd, extra)
    }

    /// Like `start`, but uses the keys that are already in `dir`.
    pub(crate) fn start_in(dir: TempDir, sshd: &Path, extra: &str) -> Self {
        // As root, sshd needs this directory. Packages create it only when the service starts.
        if user() == "root" {
            std::fs::create_dir_all("/run/sshd").unwrap();
        }
        // A free port may be taken before sshd binds it, so allow several attempts.
        for _ in 0..10 {
            let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            let at = |name: &str| dir.path().join(name).display().to_string();
            let config = format!(
                "{extra}\nPort {port}\nListenAddress 127.0.0.1\nHostKey {}\nAuthorizedKeysFile {}\nPidFile none\n\
                 UsePAM no\nPermitRootLogin yes\nStrictModes no\nPasswordAuthentication no\n\
                 KbdInteractiveAuthentication no\nSetEnv KWBASE_LEFT_OVER=x HOME={}\n",
                at("host"),
                at("authorized_keys"),
                // A separate HOME keeps the user's own login scripts from running.
                dir.path().display(),
            );
            let addresses = config.matches("ListenAddress").count();
            std::fs::write(dir.path().join("sshd_config"), config).unwrap();
            let mut child = Command::new(sshd)
                .args(["-D", "-e", "-f", &at("sshd_config")])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap();
            let (ready, is_ready) = mpsc::channel();
            let log = Arc::new(Mutex::new(String::new()));
            let stderr = child.stderr.take().unwrap();
            let kept = Arc::clone(&log);
            std::thread::spawn(move || {
                for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                    kept.lock().unwrap().push_str(&format!("{line}\n"));
                    if line.contains("Server listening on") {
                        let _ = ready.send(());
                    }
                }
            });

            // sshd opens and reports its addresses one after another.
            if (0..addresses).all(|_| is_ready.recv_timeout(PATIENCE).is_ok()) {
                return Self { dir, port, child, log };
            }
            // Another process took the port meanwhile, so try another.
            let _ = child.kill();
            let _ = child.wait();
            eprintln!("sshd did not start: {}", log.lock().unwrap());
        }
        panic!("sshd does not start");
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn known_hosts(&self) -> PathBuf {
        let file = self.path("known_hosts");
        std::fs::write(&file, format!("[127.0.0.1]:{} {}", self.port, public(&self.path("host")))).unwrap();
        file
    }

    pub(crate) fn strict(&self) -> HostKeyPolicy {
        HostKeyPolicy::Strict { files: vec![self.known_hosts()] }
    }

    /// Returns the host's settings without any login method.
    pub(crate) fn bare_host(&self) -> SshHost {
        SshHost::new("127.0.0.1", user(), self.strict()).port(self.port)
    }

    pub(crate) fn host(&self) -> SshHost {
        self.bare_host().login(KeyFile::new(self.path("id")))
    }

    pub(crate) fn transport(&self) -> SshTransport {
        transport(self.host())
    }

    pub(crate) fn log(&self) -> String {
        self.log.lock().unwrap().clone()
    }

    pub(crate) fn logins(&self) -> usize {
        self.log().matches("Accepted ").count()
    }

    /// Suspends the server. Until `resume`, connections open but get no response.
    pub(crate) fn suspend(&self) {
        self.send_signal("-STOP");
    }

    pub(crate) fn resume(&self) {
        self.send_signal("-CONT");
    }

    fn send_signal(&self, signal: &str) {
        assert!(
            Command::new("kill").args([signal, &self.child.id().to_string()]).status().unwrap().success()
        );
    }

    /// Kills every connection, but neither the server nor the commands that it started.
    pub(crate) fn cut(&self) {
        // Each connection is one sshd process, or two with privilege separation.
        let mut parents = vec![self.child.id().to_string()];
        let mut found = Vec::new();
        while let Some(parent) = parents.pop() {
            let output = Command::new("ps").args(["-o", "pid=,comm=", "--ppid", &parent]).output().unwrap();
            for line in String::from_utf8(output.stdout).unwrap().lines() {
                if let Some((pid, name)) = line.trim().split_once(' ')
                    && name.trim().starts_with("sshd")
                {
                    parents.push(pid.to_owned());
                    found.push(pid.to_owned());
                }
            }
        }
        for pid in found {
            let _ = Command::new("kill").args(["-KILL", &pid]).stderr(Stdio::null()).status();
        }
    }
}

impl Drop for Sshd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- sshd said:\n{}---", self.log());
        }
    }
}

pub(crate) struct SshAgent {
    child: Child,
    pub(crate) socket: PathBuf,
}

impl SshAgent {
    pub(crate) fn start(dir: &Path) -> Self {
        let socket = dir.join("agent");
        let child =
            Command::new("ssh-agent").arg("-D").arg("-a").arg(&socket).stdout(Stdio::null()).spawn().unwrap();
        let start = std::time::Instant::now();
        while std::os::unix::net::UnixStream::connect(&socket).is_err() {
            assert!(start.elapsed() < PATIENCE, "the agent does not start");
            std::thread::yield_now();
        }
        Self { child, socket }
    }

    pub(crate) fn add(&self, key: &Path) {
        let output = Command::new("ssh-add").arg(key).env("SSH_AUTH_SOCK", &self.socket).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

impl Drop for SshAgent {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn n1() -> HostName {
    "n1".into()
}

pub(crate) fn transport(host: SshHost) -> SshTransport {
    SshTransport::new([(n1(), host)]).unwrap()
}

/// Polls `ask` until it returns `Some`. Panics after `PATIENCE`.
pub(crate) async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let start = std::time::Instant::now();
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(start.elapsed() < PATIENCE, "gave up waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) async fn sh(transport: &SshTransport, text: &str) -> String {
    let command = kwdb_scale_core::ports::Command::new(["sh", "-c", text]);
    let output = transport.run(&n1(), &command).await.unwrap_or_else(|e| panic!("{text}: {}", e.chain()));
    assert!(output.end.success(), "{text}: {output:?}");
    output.stdout
}
