//! The part of the contract of a `HostTransport` that needs no shell on the host.
//!
//! [`posix`](super::posix) adds cases for hosts with a shell.
//! [`transport_contract!`](crate::transport_contract) runs both.

use std::any::Any;
use std::time::Duration;

use kwdb_scale_core::ports::{
    Command, CommandEnd, CommandOutput, Detached, HostTransport, PortErrorKind, PortState, Spawned,
};
use kwdb_scale_core::topology::{Address, HostName};
use tokio::time::sleep;

use super::wait::{TIMEOUT, assert_kind, expect_error, expect_ok, wait_until};

/// A transport, one of its hosts and an empty directory on that host.
pub struct TransportFixture {
    /// The implementation under test.
    pub transport: Box<dyn HostTransport>,
    /// A host that the transport knows. The transport must not know a host called `no-such-host`.
    pub host: HostName,
    /// Absolute path of an empty directory on that host.
    pub scratch: String,
    /// A command that succeeds and prints the same output each time: more than three characters on standard
    /// output, and nothing on standard error.
    pub says: Vec<String>,
    /// A command that fails.
    pub fails: Vec<String>,
    /// Two addresses as seen from the host: one that accepts connections and one that refuses them.
    pub open_and_closed: (Address, Address),
    /// Resources that must live as long as the test, such as a temporary directory.
    pub keep: Box<dyn Any + Send + Sync>,
}

impl std::fmt::Debug for TransportFixture {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransportFixture").field("transport", &self.transport).finish_non_exhaustive()
    }
}

impl TransportFixture {
    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.scratch)
    }

    pub(super) async fn run(&self, command: &Command) -> CommandOutput {
        expect_ok(&format!("running {:?}", command.argv), self.transport.run(&self.host, command).await)
    }

    /// Runs a command and returns its stdout. Panics if it fails or writes to stderr.
    pub(super) async fn run_ok(&self, argv: &[&str]) -> String {
        let output = self.run(&Command::new(argv.iter().copied())).await;
        assert_eq!((output.end, output.stderr.as_str()), (CommandEnd::Exit(0), ""), "{argv:?}");
        output.stdout
    }

    pub(super) async fn put(&self, name: &str, content: &[u8], mode: u32) {
        let put = self.transport.put(&self.host, &self.path(name), content, mode).await;
        expect_ok(&format!("writing {name}"), put);
    }

    /// Reads a file of the scratch directory. Returns `None` if it does not exist.
    pub(super) async fn get(&self, name: &str) -> Option<Vec<u8>> {
        match self.transport.get(&self.host, &self.path(name), 64 << 20).await {
            Ok(content) => Some(content),
            Err(error) if error.kind() == PortErrorKind::NotFound => None,
            Err(error) => panic!("{}", error.chain()),
        }
    }

    /// Starts a detached command that writes to the scratch file `output`, and waits up to `wait` for its
    /// end.
    pub(super) async fn spawn(&self, argv: &[&str], output: &str, wait: Duration) -> Spawned {
        let detached = self.detached(argv, output, wait);
        expect_ok(&format!("starting {argv:?}"), self.transport.spawn(&self.host, &detached).await)
    }

    pub(super) fn detached(&self, argv: &[&str], output: &str, wait: Duration) -> Detached {
        Detached { command: Command::new(argv.iter().copied()), output_file: self.path(output), wait }
    }

    /// Returns a shell loop that appends to the file `name` several times a second, until the directory is
    /// removed.
    pub(super) fn heartbeat_script(&self, name: &str) -> String {
        format!("while echo x >>'{}'; do sleep 0.1; done", self.path(name))
    }

    /// Waits until the file `name` stops growing, which shows that the `heartbeat_script` loop has ended.
    pub(super) async fn wait_until_heartbeat_stops(&self, name: &str) {
        wait_until("the process is gone", async || {
            // On a slow host, the loop may be ended before its first beat.
            let before = self.get(name).await;
            sleep(Duration::from_secs(1)).await;
            (self.get(name).await == before).then_some(())
        })
        .await;
    }
}

/// Defines one test for each case of the contract of a `HostTransport`.
///
/// `transport_contract!(any, fixture)` covers the cases of
/// [`contract::transport`](crate::contract::transport). `transport_contract!(posix, fixture)` adds those of
/// [`contract::posix`](crate::contract::posix), for hosts with a POSIX shell and the usual tools.
///
/// `fixture` is an expression that creates a [`TransportFixture`](crate::contract::TransportFixture). It is
/// evaluated once for each test. Attributes before the first argument, such as `#[ignore]`, apply to each
/// test. The calling crate needs tokio with `macros` and `rt-multi-thread`.
#[macro_export]
macro_rules! transport_contract {
    ($(#[$attribute:meta])* any, $fixture:expr) => {
        $crate::transport_contract!(@ transport, $fixture, [$(#[$attribute])*];
            unknown_host, command_ends, output_is_cut, no_such_program, detached_ends, files, probes);
    };
    ($(#[$attribute:meta])* posix, $fixture:expr) => {
        $crate::transport_contract!($(#[$attribute])* any, $fixture);
        $crate::transport_contract!(@ posix, $fixture, [$(#[$attribute])*];
            exit_code_and_streams, end_by_signal, missing_program, standard_input, unread_standard_input,
            large_outputs, output_cap, environment, hostile_arguments, deadline_ends_descendants,
            dropped_run_ends_the_command, descendant_that_holds_the_pipes, put_and_get, put_replaces_atomically,
            put_and_get_failures, put_replaces_files_only, detached_that_ends, detached_output, detached_stays, dropped_spawn_leaves_it,
            detached_failures, probe_open_and_closed, probe_no_answer);
    };
    (@ $suite:ident, $fixture:expr, $attributes:tt; $($name:ident),+) => {
        $($crate::transport_contract!(@ $suite, $fixture, $attributes $name);)+
    };
    (@ $suite:ident, $fixture:expr, [$(#[$attribute:meta])*] $name:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        $(#[$attribute])*
        async fn $name() {
            $crate::contract::$suite::$name(&$fixture).await;
        }
    };
}

/// Checks that every method fails with `Config` for an unknown host.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn unknown_host(fixture: &TransportFixture) {
    let stranger = HostName::from("no-such-host");
    let command = Command::new(fixture.says.clone());
    let detached = Detached { command: command.clone(), output_file: fixture.path("log"), wait: TIMEOUT };
    let path = fixture.path("file");
    let (address, _) = &fixture.open_and_closed;

    let errors = [
        expect_error("run", fixture.transport.run(&stranger, &command).await),
        expect_error("spawn", fixture.transport.spawn(&stranger, &detached).await),
        expect_error("put", fixture.transport.put(&stranger, &path, b"x", 0o600).await),
        expect_error("get", fixture.transport.get(&stranger, &path, 1).await),
        expect_error("probe", fixture.transport.probe(&stranger, address, TIMEOUT).await),
    ];

    for error in errors {
        assert_kind(&error, PortErrorKind::Config);
        assert!(error.chain().contains("no-such-host"), "it names the host: {}", error.chain());
    }
}

/// Checks that `run` returns `Ok` whether the command succeeds or fails.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn command_ends(fixture: &TransportFixture) {
    // The command `says` always succeeds, and prints more than three characters.
    for _ in 0..2 {
        let output = fixture.run(&Command::new(fixture.says.clone())).await;
        assert_eq!(output.end, CommandEnd::Exit(0), "{output:?}");
        assert!(output.stdout.len() > 3 && output.stderr.is_empty() && !output.truncated, "{output:?}");
    }

    let failed = fixture.run(&Command::new(fixture.fails.clone())).await;
    assert!(!failed.end.success(), "{failed:?}");
}

/// Checks that output beyond the cap is truncated and flagged, and that output of exactly the cap is not.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn output_is_cut(fixture: &TransportFixture) {
    // The command `says` always prints the same text, of more than three characters.
    let mut command = Command::new(fixture.says.clone());
    let whole = fixture.run(&command).await;

    command.output_cap = 3;
    let cut = fixture.run(&command).await;
    assert_eq!(cut.end, CommandEnd::Exit(0), "a cut does not end the command: {cut:?}");
    assert_eq!((Some(cut.stdout.as_str()), cut.truncated), (whole.stdout.get(..3), true));

    command.output_cap = whole.stdout.len();
    assert_eq!(fixture.run(&command).await, whole, "exactly the cap is not cut");
}

/// Checks that a missing program fails with a `NotFound` that names it, and an empty command line with
/// `Config`.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn no_such_program(fixture: &TransportFixture) {
    // `hunter2` stands for a password.
    let argv = ["kwdb-scale-no-such-program", "hunter2"];
    let detached = fixture.detached(&argv, "log", TIMEOUT);
    let errors = [
        expect_error("run", fixture.transport.run(&fixture.host, &Command::new(argv)).await),
        expect_error("spawn", fixture.transport.spawn(&fixture.host, &detached).await),
    ];
    for error in errors {
        assert_kind(&error, PortErrorKind::NotFound);
        assert!(error.to_string().contains(argv[0]), "{error}");
        assert!(!error.chain().contains("hunter2"), "it does not show arguments: {}", error.chain());
    }

    let empty_command = Command::new(Vec::<String>::new());
    let error =
        expect_error("an empty command line", fixture.transport.run(&fixture.host, &empty_command).await);
    assert_kind(&error, PortErrorKind::Config);
}

/// Checks that a detached command reports how it ended, and that its output is appended to the file.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn detached_ends(fixture: &TransportFixture) {
    let succeeding: Vec<&str> = fixture.says.iter().map(String::as_str).collect();
    let failing: Vec<&str> = fixture.fails.iter().map(String::as_str).collect();
    let stdout = fixture.run(&Command::new(fixture.says.clone())).await.stdout;

    for times in 1..=2 {
        assert_eq!(fixture.spawn(&succeeding, "log", TIMEOUT).await, Spawned::Ended(CommandEnd::Exit(0)));
        assert_eq!(fixture.get("log").await, Some(stdout.repeat(times).into_bytes()), "appended");
    }

    let ended = fixture.spawn(&failing, "other", TIMEOUT).await;
    assert!(matches!(ended, Spawned::Ended(end) if !end.success()), "{ended:?}");

    let relative = Detached { output_file: "log".to_owned(), ..fixture.detached(&succeeding, "", TIMEOUT) };
    let error =
        expect_error("a relative output file", fixture.transport.spawn(&fixture.host, &relative).await);
    assert_kind(&error, PortErrorKind::Config);
}

/// Checks that files are read back byte for byte, and that `put` replaces an existing file. `get` must fail
/// with `Malformed` for a file over the limit, and with `NotFound` for a missing one.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn files(fixture: &TransportFixture) {
    let every_byte: Vec<u8> = (0..=255).cycle().take(1 << 16).collect();
    for content in [&every_byte[..], b"", b"1234"] {
        // Writing the same content again must succeed too.
        for _ in 0..2 {
            fixture.put("it's a $(file)", content, 0o600).await;
            assert!(fixture.get("it's a $(file)").await.as_deref() == Some(content), "it comes back");
        }
    }

    // The file now has four bytes.
    let path = fixture.path("it's a $(file)");
    assert_eq!(expect_ok("exactly the limit", fixture.transport.get(&fixture.host, &path, 4).await), b"1234");
    let error = expect_error("one more than the limit", fixture.transport.get(&fixture.host, &path, 3).await);
    assert_kind(&error, PortErrorKind::Malformed);

    let error = expect_error(
        "an absent file",
        fixture.transport.get(&fixture.host, &fixture.path("absent"), 9).await,
    );
    assert_kind(&error, PortErrorKind::NotFound);
}

/// Checks that `probe` distinguishes an open port from a closed one.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn probes(fixture: &TransportFixture) {
    let (open, closed) = &fixture.open_and_closed;
    for (address, expected) in [(open, PortState::Open), (closed, PortState::Closed)] {
        let found = expect_ok("probing", fixture.transport.probe(&fixture.host, address, TIMEOUT).await);
        assert_eq!(found, expected, "{address}");
    }
}
