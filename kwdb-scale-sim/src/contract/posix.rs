//! The contract of a `HostTransport` on hosts with a POSIX shell and the usual tools (`cat`, `env`, `grep`,
//! `head`, `kill`, `ls`, `ln`, `mkdir`, `mkfifo`, `printf`, `sleep`, `tr`). The probes expect that 127.0.0.1
//! of the host is that of the test.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use kwdb_scale_core::ports::{
    Command, CommandEnd, CommandOutput, Detached, PortErrorKind, PortState, Spawned,
};
use kwdb_scale_core::topology::Address;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use super::TransportFixture;
use super::wait::{TIMEOUT, assert_kind, expect_error, wait_until};
use crate::loopback::refusing_address;

/// Checks that the exit code and both output streams are returned, and that invalid UTF-8 is replaced.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn exit_code_and_streams(fixture: &TransportFixture) {
    for code in [0, 1, 3, 255] {
        let script = format!("echo out; echo err >&2; exit {code}");
        let output = fixture.run(&Command::new(["sh", "-c", &script])).await;
        let expected = CommandOutput {
            end: CommandEnd::Exit(code),
            stdout: "out\n".into(),
            stderr: "err\n".into(),
            truncated: false,
        };
        assert_eq!(output, expected);
    }

    let output = fixture.run(&Command::new(["printf", "a\\377b"])).await;
    assert_eq!(output.stdout, "a\u{fffd}b", "invalid UTF-8 is replaced");
}

/// Checks that a command killed by a signal reports the signal and its output so far.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn end_by_signal(fixture: &TransportFixture) {
    let output = fixture.run(&Command::new(["sh", "-c", "echo before; kill -9 $$"])).await;
    assert_eq!((output.end, output.stdout.as_str()), (CommandEnd::Signal(9), "before\n"));
}

/// Checks that a missing program fails with `NotFound`, whether given by name or by path.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn missing_program(fixture: &TransportFixture) {
    for program in ["kwdb-scale-no-such-program".to_owned(), fixture.path("absent")] {
        let error = fixture.transport.run(&fixture.host, &Command::new([program.clone()])).await.unwrap_err();
        assert_kind(&error, PortErrorKind::NotFound);
        assert!(error.to_string().contains(&program), "{error}");
    }

    let empty_command = Command::new(Vec::<String>::new());
    assert_eq!(
        fixture.transport.run(&fixture.host, &empty_command).await.unwrap_err().kind(),
        PortErrorKind::Config
    );
}

/// Checks that standard input larger than a pipe's buffer arrives complete, and that it is empty if none is
/// given.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn standard_input(fixture: &TransportFixture) {
    // Far more than a pipe holds, in both directions at once.
    let text: String = (0..300_000).map(|number| format!("{number}\n")).collect();
    let mut command = Command::new(["cat"]);
    command.stdin = Some(text.clone().into_bytes());
    assert!(fixture.run(&command).await.stdout == text, "the input comes back");

    command.stdin = Some(Vec::new());
    assert_eq!(fixture.run(&command).await.stdout, "");

    command.stdin = None;
    assert_eq!(fixture.run(&command).await.stdout, "", "without bytes the input is empty");
}

/// Checks that a command that does not read its input still returns its own exit code.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn unread_standard_input(fixture: &TransportFixture) {
    let mut command = Command::new(["sh", "-c", "exec <&-; exit 4"]);
    command.stdin = Some(vec![b'x'; 4 << 20]);
    assert_eq!(fixture.run(&command).await.end, CommandEnd::Exit(4));
}

/// Checks that both output streams are captured when each is larger than a pipe's buffer.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn large_outputs(fixture: &TransportFixture) {
    let script = "head -c 3000000 /dev/zero | tr '\\0' b >&2; head -c 3000000 /dev/zero | tr '\\0' a";
    let output = fixture.run(&Command::new(["sh", "-c", script])).await;
    assert!(output.stdout == "a".repeat(3_000_000) && output.stderr == "b".repeat(3_000_000));
    assert!(!output.truncated);
}

/// Checks that output beyond the cap is read and discarded.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn output_cap(fixture: &TransportFixture) {
    let mut command = Command::new(["sh", "-c", "head -c 200000 /dev/zero | tr '\\0' a; exit 5"]);
    command.output_cap = 1000;
    let output = fixture.run(&command).await;
    assert_eq!((output.end, output.stdout.len(), output.truncated), (CommandEnd::Exit(5), 1000, true));

    command.output_cap = 200_000;
    let output = fixture.run(&command).await;
    assert_eq!((output.stdout.len(), output.truncated), (200_000, false), "exactly the cap is not cut");
}

/// Checks that a command gets the requested variables and `LC_ALL=C`, and inherits no `KWBASE_*` variable.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn environment(fixture: &TransportFixture) {
    let mut command = Command::new(["env"]);
    command.env.insert("KWDB_SCALE_CONTRACT".into(), "a b\t$(c)'\"".into());
    let output = fixture.run(&command).await.stdout;
    assert!(has_line(&output, "LC_ALL=C"), "{output}");
    assert!(has_line(&output, "KWDB_SCALE_CONTRACT=a b\t$(c)'\""), "{output}");
    assert!(!output.lines().any(|line| line.starts_with("KWBASE_")), "{output}");

    command.env.insert("KWBASE_CONTRACT".into(), "asked for".into());
    let output = fixture.run(&command).await.stdout;
    assert!(has_line(&output, "KWBASE_CONTRACT=asked for"), "{output}");
}

fn has_line(text: &str, expected: &str) -> bool {
    text.lines().any(|line| line == expected)
}

/// Checks that arguments arrive unchanged, even if they contain shell syntax.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn hostile_arguments(fixture: &TransportFixture) {
    let hostile = [
        "",
        " ",
        "a  b",
        "'",
        "\"",
        "'\\''",
        "\\",
        "a\nb\n",
        "\t",
        "$(touch x)",
        "`id`",
        "$HOME",
        "${x}",
        "-n",
        "--",
        "--host=x",
        "*",
        "~",
        "!!",
        "#",
        ";",
        "a&b|c",
        ">x",
        "%s",
        "\\n",
        "{a,b}",
        "ä → 数据库 🦀",
        "\u{1b}[31m",
        "\u{7f}",
        "x\r",
    ];
    let output = fixture.run(&Command::new(["printf", "%s\\0"].into_iter().chain(hostile))).await;
    let arrived: Vec<&str> = output.stdout.split_terminator('\0').collect();
    assert_eq!(arrived, hostile);

    let name = "it's a \"program\" $(x)";
    fixture.put(name, b"#!/bin/sh\nprintf '%s' \"$1\"\n", 0o755).await;
    assert_eq!(fixture.run_ok(&[&fixture.path(name), "a 'b'"]).await, "a 'b'");
}

/// Checks that the deadline kills a command and its descendants, even if they ignore SIGTERM.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn deadline_ends_descendants(fixture: &TransportFixture) {
    // In the first script only the child ignores SIGTERM. In the second, the command ignores it too.
    let deaf_child = format!("(trap '' TERM; {}) & wait", fixture.heartbeat_script("first"));
    let deaf = format!("trap '' TERM; ({}) & wait; sleep 300", fixture.heartbeat_script("second"));
    tokio::join!(ends_at_the_deadline(fixture, &deaf_child), ends_at_the_deadline(fixture, &deaf));
    // Each child appends to its file for as long as it lives.
    tokio::join!(fixture.wait_until_heartbeat_stops("first"), fixture.wait_until_heartbeat_stops("second"));
}

/// Runs a script that never ends. Its argument `hunter2` stands for a password, which the error must not
/// show.
async fn ends_at_the_deadline(fixture: &TransportFixture, script: &str) {
    let command = Command::new(["sh", "-c", script, "hunter2"]).deadline(Duration::from_secs(3));
    let start = Instant::now();
    let running = timeout(TIMEOUT, fixture.transport.run(&fixture.host, &command));
    let error = running.await.expect("it ends").unwrap_err();

    assert!(start.elapsed() >= command.deadline, "{:?}", start.elapsed());
    assert_kind(&error, PortErrorKind::Deadline);
    assert!(error.to_string().contains("'sh'"), "it names the program: {error}");
    assert!(!error.chain().contains("hunter2"), "it does not show arguments: {}", error.chain());
}

/// Checks that dropping the future of `run` kills the command and its descendants.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn dropped_run_ends_the_command(fixture: &TransportFixture) {
    // A child of the command keeps appending to the file `beat` for as long as it lives.
    let script = format!("({}) & wait", fixture.heartbeat_script("beat"));
    let command = Command::new(["sh", "-c", &script]).deadline(2 * TIMEOUT);
    // Once that file exists, `select!` drops the future of `run`.
    tokio::select! {
        ended = fixture.transport.run(&fixture.host, &command) => panic!("it does not end by itself: {ended:?}"),
        _ = wait_until("it runs", async || fixture.get("beat").await) => {}
    }
    fixture.wait_until_heartbeat_stops("beat").await;
}

/// Checks that `run` returns even if a background process keeps the output pipes open.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn descendant_that_holds_the_pipes(fixture: &TransportFixture) {
    // The loop inherits the pipes, so a wait for them to close would hang.
    let script = format!("({}) & echo said; exit 6", fixture.heartbeat_script("beat"));
    let command = Command::new(["sh", "-c", &script]).deadline(2 * TIMEOUT);
    let output = timeout(TIMEOUT, fixture.run(&command)).await.expect("it returns");
    assert_eq!((output.end, output.stdout.as_str()), (CommandEnd::Exit(6), "said\n"));
}

/// Checks `put` and `get` with large files, mode bits, names that need quoting, and the size limit.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn put_and_get(fixture: &TransportFixture) {
    let every_byte: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    for (name, mode, permissions) in
        [("plain", 0o644, "-rw-r--r--"), ("key", 0o600, "-rw-------"), ("script", 0o777, "-rwxrwxrwx")]
    {
        fixture.put(name, &every_byte, mode).await;
        assert!(fixture.get(name).await.unwrap() == every_byte, "{name} comes back");
        let listed = fixture.run_ok(&["ls", "-l", &fixture.path(name)]).await;
        assert!(listed.starts_with(permissions), "{listed}");
    }

    fixture.put("sp ace's", b"", 0o600).await;
    assert_eq!(fixture.get("sp ace's").await.unwrap(), b"");

    // A file of exactly the limit can be read. One more byte is an error.
    fixture.put("four", b"1234", 0o600).await;
    let path = fixture.path("four");
    assert_eq!(fixture.transport.get(&fixture.host, &path, 4).await.unwrap(), b"1234");
    assert_eq!(
        fixture.transport.get(&fixture.host, &path, 3).await.unwrap_err().kind(),
        PortErrorKind::Malformed
    );
}

/// Checks that `put` replaces an existing file instead of writing into it, and leaves no temporary file.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn put_replaces_atomically(fixture: &TransportFixture) {
    fixture.put("file", b"old", 0o400).await;
    // A hard link keeps the old file, and would show a write into it.
    fixture.run_ok(&["ln", &fixture.path("file"), &fixture.path("kept")]).await;

    fixture.put("file", b"new", 0o640).await;

    assert_eq!(fixture.get("file").await.unwrap(), b"new");
    assert_eq!(fixture.get("kept").await.unwrap(), b"old", "the old file is replaced, not written over");
    assert!(fixture.run_ok(&["ls", "-l", &fixture.path("file")]).await.starts_with("-rw-r-----"));
    assert_eq!(
        fixture.run_ok(&["ls", "-A", &fixture.scratch]).await,
        "file\nkept\n",
        "nothing is left behind"
    );

    // Only root can give a file away.
    if fixture.run_ok(&["id", "-u"]).await.trim() == "0" {
        fixture.run_ok(&["chown", "65534:65533", &fixture.path("file")]).await;
        fixture.put("file", b"newer", 0o600).await;
        let listed = fixture.run_ok(&["ls", "-ln", &fixture.path("file")]).await;
        assert!(listed.contains(" 65534 65533 "), "a replaced file keeps its owner: {listed}");
    }
}

/// Checks that a missing directory or file is `NotFound`, and that reading a directory is `Malformed`.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn put_and_get_failures(fixture: &TransportFixture) {
    let max_bytes = 10;
    let absent = fixture.path("absent/file");
    let write = fixture.transport.put(&fixture.host, &absent, b"x", 0o600).await;
    assert_eq!(write.map_err(|error| error.kind()), Err(PortErrorKind::NotFound));
    let read = fixture.transport.get(&fixture.host, &absent, max_bytes).await;
    assert_eq!(read.map_err(|error| error.kind()), Err(PortErrorKind::NotFound));

    let directory = fixture.transport.get(&fixture.host, &fixture.scratch, max_bytes).await;
    assert_eq!(
        directory.map_err(|error| error.kind()),
        Err(PortErrorKind::Malformed),
        "a directory is no file"
    );
}

/// Checks that `put` refuses a directory, a named pipe and symlinks to them, but replaces a symlink to a file
/// and a dangling symlink.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn put_replaces_files_only(fixture: &TransportFixture) {
    fixture.run_ok(&["mkdir", &fixture.path("dir")]).await;
    fixture.run_ok(&["mkfifo", &fixture.path("pipe")]).await;
    fixture.put("target", b"target", 0o600).await;
    for to in ["dir", "pipe", "target", "nothing"] {
        fixture.run_ok(&["ln", "-s", to, &fixture.path(&format!("to-{to}"))]).await;
    }

    put_refuses_directories_and_pipes(fixture).await;
    put_replaces_a_link_and_not_its_target(fixture).await;
}

/// Expects the directory `dir`, the named pipe `pipe`, and the symlinks `to-dir` and `to-pipe`.
async fn put_refuses_directories_and_pipes(fixture: &TransportFixture) {
    let before = fixture.run_ok(&["ls", "-lA", &fixture.scratch]).await;
    for name in ["dir", "pipe", "to-dir", "to-pipe"] {
        let path = fixture.path(name);
        let put = timeout(TIMEOUT, fixture.transport.put(&fixture.host, &path, b"x", 0o600))
            .await
            .expect("it ends");
        let error = expect_error(name, put);
        assert_kind(&error, PortErrorKind::Malformed);
        assert!(error.to_string().contains(&path), "it names the path: {error}");
    }
    assert_eq!(
        fixture.run_ok(&["ls", "-lA", &fixture.scratch]).await,
        before,
        "they stay as they are, and nothing is left behind"
    );
}

/// Expects the symlink `to-target` to the file `target`, and the dangling symlink `to-nothing`.
async fn put_replaces_a_link_and_not_its_target(fixture: &TransportFixture) {
    for name in ["to-target", "to-nothing"] {
        fixture.put(name, b"new", 0o600).await;
        let listed = fixture.run_ok(&["ls", "-l", &fixture.path(name)]).await;
        // `ls -l` begins the line of a regular file with `-`, and that of a link with `l`.
        assert!(listed.starts_with('-'), "the link is replaced: {listed}");
    }
    assert_eq!(fixture.get("target").await.unwrap(), b"target", "what it led to is not written");
    assert_eq!(fixture.get("nothing").await, None);
}

/// Checks that a detached command that ends within the wait reports its exit code or signal.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn detached_that_ends(fixture: &TransportFixture) {
    let ended = fixture.spawn(&["sh", "-c", "exit 7"], "out", TIMEOUT).await;
    assert_eq!(ended, Spawned::Ended(CommandEnd::Exit(7)));
    let ended = fixture.spawn(&["sh", "-c", "kill -9 $$"], "out", TIMEOUT).await;
    assert_eq!(ended, Spawned::Ended(CommandEnd::Signal(9)));
}

/// Checks that a detached command appends to its output file, has empty input, and runs with `LC_ALL=C`.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn detached_output(fixture: &TransportFixture) {
    // Prints its input, a line on each stream, its argument, and 1 if `LC_ALL` is `C`.
    let script = "cat; echo out; echo err >&2; printf '%s\\n' \"$1\"; env | grep -c '^LC_ALL=C$'";
    for _ in 0..2 {
        let ended = fixture.spawn(&["sh", "-c", script, "sh", "it's $x"], "log", TIMEOUT).await;
        assert_eq!(ended, Spawned::Ended(CommandEnd::Exit(0)));
    }

    let log = String::from_utf8(fixture.get("log").await.unwrap()).unwrap();
    assert_eq!(log, "out\nerr\nit's $x\n1\n".repeat(2), "appended, with an empty standard input");
    assert!(fixture.run_ok(&["ls", "-l", &fixture.path("log")]).await.starts_with("-rw-------"));
}

/// Returns a script that runs until the file `stop` appears, then prints `finished`.
fn script_that_waits_for_stop(fixture: &TransportFixture) -> String {
    let dir = &fixture.scratch;
    let stop = fixture.path("stop");
    format!("echo up; while [ -d '{dir}' ] && [ ! -e '{stop}' ]; do sleep 0.05; done; echo finished")
}

async fn stop_script_and_wait(fixture: &TransportFixture) {
    fixture.put("stop", b"", 0o600).await;
    wait_until("it has finished", async || (fixture.get("log").await? == b"up\nfinished\n").then_some(()))
        .await;
}

/// Checks that a detached command that outlasts the wait keeps running, and that its process id is returned.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn detached_stays(fixture: &TransportFixture) {
    let wait = Duration::from_millis(300);
    let start = Instant::now();
    let spawned = fixture.spawn(&["sh", "-c", &script_that_waits_for_stop(fixture)], "log", wait).await;
    assert!(start.elapsed() >= wait);

    let Spawned::Running(pid) = spawned else { panic!("it runs: {spawned:?}") };
    // Signal 0 only tests that the process exists.
    fixture.run_ok(&["kill", "-0", &pid.to_string()]).await;
    stop_script_and_wait(fixture).await;
}

/// Checks that dropping the future of `spawn` leaves the command running.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn dropped_spawn_leaves_it(fixture: &TransportFixture) {
    let detached = fixture.detached(&["sh", "-c", &script_that_waits_for_stop(fixture)], "log", 2 * TIMEOUT);
    // Once the script has written its first line, `select!` drops the future of `spawn`.
    tokio::select! {
        ended = fixture.transport.spawn(&fixture.host, &detached) => panic!("it does not end by itself: {ended:?}"),
        _ = wait_until("it runs", async || { fixture.get("log").await.filter(|log| !log.is_empty()) }) => {}
    }
    // This waits for the script's last line, which it prints only if it has survived.
    stop_script_and_wait(fixture).await;
}

/// Checks that `spawn` fails if the program or the output file's directory is missing, if that file's path is
/// relative, or if the command is empty.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn detached_failures(fixture: &TransportFixture) {
    let spawn_error = async |argv: &[&str], output_file: String| {
        let command = Command::new(argv.iter().copied());
        let detached = Detached { command, output_file, wait: TIMEOUT };
        fixture.transport.spawn(&fixture.host, &detached).await.unwrap_err().kind()
    };
    assert_eq!(spawn_error(&[&fixture.path("absent")], fixture.path("log")).await, PortErrorKind::NotFound);
    assert_eq!(spawn_error(&["true"], fixture.path("absent/log")).await, PortErrorKind::NotFound);
    assert_eq!(spawn_error(&["true"], "relative".into()).await, PortErrorKind::Config);
    assert_eq!(spawn_error(&[], fixture.path("log")).await, PortErrorKind::Config);
}

async fn probe(fixture: &TransportFixture, address: impl Into<Address>, deadline: Duration) -> PortState {
    fixture.transport.probe(&fixture.host, &address.into(), deadline).await.unwrap()
}

/// Checks that a listening port is `Open`, and that a bound port without a listener is `Closed`.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn probe_open_and_closed(fixture: &TransportFixture) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    assert_eq!(probe(fixture, address.as_str(), TIMEOUT).await, PortState::Open);

    let (_taken, address) = refusing_address().unwrap();
    assert_eq!(probe(fixture, address, TIMEOUT).await, PortState::Closed);

    let no_port = fixture.transport.probe(&fixture.host, &Address::from("127.0.0.1"), TIMEOUT).await;
    assert_eq!(no_port.unwrap_err().kind(), PortErrorKind::Config);
}

/// Checks that a port that neither accepts nor refuses the connection is `NoAnswer`.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn probe_no_answer(fixture: &TransportFixture) {
    // A listener with a full backlog drops new connection attempts without accepting or refusing them.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap();
    let mut queued = Vec::new();
    while let Ok(stream) = timeout(Duration::from_millis(500), TcpStream::connect(address)).await {
        queued.push(stream.unwrap());
        assert!(queued.len() < 100, "the queue never fills");
    }

    let probing = probe(fixture, address.to_string(), Duration::from_millis(500));
    assert_eq!(timeout(TIMEOUT, probing).await.expect("it ends"), PortState::NoAnswer);
}
