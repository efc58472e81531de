//! Tests against misbehaving SSH servers, simulated in this process. Password and keyboard-interactive logins
//! are tested here too, because a real sshd allows them only for system accounts.

use std::borrow::Cow;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kwdb_scale_core::ports::{Command, Detached, HostTransport, PortError, PortErrorKind, PortState};
use kwdb_scale_core::secret::Secret;
use kwdb_scale_core::topology::HostName;
use kwdb_scale_ssh::{Answer, HostKeyPolicy, KeyFile, Login, SshHost, SshLimits, SshTransport};
use russh::keys::key::safe_rng;
use russh::keys::ssh_key::LineEnding;
use russh::keys::ssh_key::private::{EcdsaKeypair, KeypairData};
use russh::keys::{Algorithm, EcdsaCurve, HashAlg, PrivateKey, PublicKey};
use russh::server::{self, Auth, ChannelOpenHandle, Msg, Response, Session, VerifiedPublicKey};
use russh::{Channel, ChannelId, ChannelOpenFailure, CryptoVec, MethodKind, MethodSet};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

const PATIENCE: Duration = Duration::from_secs(30);

/// A prompt with control characters and excess length, which errors must sanitize.
const NEW_PASSWORD: &str = concat!(
    "New \u{1b}[2Jpassword:\n",
    "                                                                                                  :"
);

/// How the server behaves.
#[derive(Clone, Debug)]
enum Behaviour {
    /// Prints the marker line and some output, and exits with 0.
    Normal,
    /// Prints the same, then disconnects without an exit status.
    DisconnectAfterOutput,
    /// Closes the channel without an exit status.
    OmitExitStatus,
    /// Accepts the command and sends nothing more.
    Stall,
    /// Disconnects as soon as it receives the command.
    DisconnectAtOnce,
    /// Exits with 0, but its output ends partway through the marker line.
    TruncateStartLine,
    /// Prints megabytes without the marker line, then exits.
    FloodWithoutStartLine,
    /// Reports process and group 1, for which `kill` would signal every process.
    ReportProcessOne,
    /// Refuses to run the command.
    RefuseExec,
    /// Refuses every session.
    RefuseSessions,
    /// Never answers a login.
    StallLogin,
    /// Never answers a request to connect to the host `silent`.
    StallForward,
    /// Requires the key and then the password.
    RequireKeyThenPassword,
    /// Opens a channel of every type to the client, prints the results, and exits with 0.
    OpenChannels,
    /// Accepts only one byte of the first command's input, and ends that command when the next arrives.
    AcceptOneInputByte,
    /// Prints the first command's output one byte at a time, and ends that command when the next arrives.
    TrickleOutput,
    /// Stops reading from the whole connection as soon as a command gets input.
    StopReading,
}

#[derive(Default)]
struct ConcurrentLogins {
    now: AtomicUsize,
    most: AtomicUsize,
}

#[derive(Clone)]
struct Host {
    behaviour: Behaviour,
    methods: Vec<MethodKind>,
    /// Every command line received.
    received_commands: Arc<Mutex<Vec<String>>>,
    logins: Arc<ConcurrentLogins>,
    /// A login with a key waits for a permit of this.
    gate: Arc<Semaphore>,
    /// Number of initial connections to close before the SSH handshake.
    connections_to_turn_away: usize,
    /// The channel of the first command, while it is open.
    first: Option<ChannelId>,
}

impl Host {
    fn new(behaviour: Behaviour) -> Self {
        Self {
            behaviour,
            methods: vec![MethodKind::PublicKey],
            received_commands: Arc::default(),
            logins: Arc::default(),
            gate: Arc::new(Semaphore::new(1000)),
            connections_to_turn_away: 0,
            first: None,
        }
    }

    /// Returns the channel's flow-control window. A window of one byte is never refilled.
    fn window(&self) -> u32 {
        match self.behaviour {
            Behaviour::AcceptOneInputByte => 1,
            Behaviour::StopReading => 64 << 20,
            _ => server::Config::default().window_size,
        }
    }
}

/// A server that stops when dropped.
struct Server {
    port: u16,
    dir: tempfile::TempDir,
    task: JoinHandle<()>,
    connections: Arc<AtomicUsize>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn random_key() -> PrivateKey {
    PrivateKey::random(&mut safe_rng(), Algorithm::Ed25519).unwrap()
}

impl Server {
    async fn start(host: Host) -> Self {
        Self::with_keys(host, vec![random_key()]).await
    }

    /// Starts a server that presents the n-th host key to the n-th connection, and the last key to all later
    /// ones.
    async fn with_keys(host: Host, keys: Vec<PrivateKey>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("id"), random_key().to_openssh(LineEnding::LF).unwrap()).unwrap();
        let known = PublicKey::new(keys[0].public_key().key_data().clone(), "").to_openssh().unwrap();
        std::fs::write(dir.path().join("known_hosts"), format!("[127.0.0.1]:{port} {known}\n")).unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        let task = tokio::spawn(async move {
            // Dropping the task drops this set, which closes every connection.
            let mut running = tokio::task::JoinSet::new();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let number = count.fetch_add(1, Ordering::SeqCst);
                if number < host.connections_to_turn_away {
                    // OpenSSH sometimes sends a message first and sometimes does not.
                    if number % 2 == 1 {
                        let _ = stream.write_all(b"Not allowed at this time\r\n").await;
                    }
                    continue;
                }
                let config = server::Config {
                    keys: vec![keys[number.min(keys.len() - 1)].clone()],
                    methods: MethodSet::from(&host.methods[..]),
                    auth_rejection_time: Duration::ZERO,
                    window_size: host.window(),
                    ..server::Config::default()
                };
                let host = host.clone();
                running.spawn(async move {
                    if let Ok(session) = server::run_stream(Arc::new(config), stream, host).await {
                        let _ = session.await;
                    }
                });
            }
        });
        Self { port, dir, task, connections }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn bare_host(&self) -> SshHost {
        let policy = HostKeyPolicy::Strict { files: vec![self.path("known_hosts")] };
        SshHost::new("127.0.0.1", "me", policy).port(self.port)
    }

    fn host(&self) -> SshHost {
        self.bare_host().login(KeyFile::new(self.path("id")))
    }

    fn transport(&self) -> SshTransport {
        transport(self.host())
    }
}

fn n1() -> HostName {
    "n1".into()
}

/// Returns a transport with a short connect timeout.
fn transport(host: SshHost) -> SshTransport {
    let mut limits = SshLimits::default();
    limits.connect = Duration::from_secs(2);
    SshTransport::with_limits([(n1(), host)], limits).unwrap()
}

impl Host {
    /// Accepts a login once `gate` lets it pass, and counts it in `logins` meanwhile.
    async fn login(&self) -> Auth {
        let ConcurrentLogins { now, most } = &*self.logins;
        most.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        let _turn = self.gate.acquire().await.unwrap();
        if matches!(self.behaviour, Behaviour::StallLogin) {
            pending::<()>().await;
        }
        now.fetch_sub(1, Ordering::SeqCst);
        Auth::Accept
    }
}

/// Extracts the client's output marker from a command line.
fn mark(line: &str) -> &str {
    let at = line.find(" kwdb-scale-").unwrap();
    line[at + 1..].split(' ').next().unwrap()
}

impl server::Handler for Host {
    type Error = russh::Error;

    async fn auth_publickey(&mut self, user: &str, _: VerifiedPublicKey<'_>) -> Result<Auth, russh::Error> {
        if user != "me" {
            return Ok(Auth::reject());
        }
        Ok(match (&self.behaviour, self.login().await) {
            (Behaviour::RequireKeyThenPassword, Auth::Accept) => Auth::Reject {
                proceed_with_methods: Some(MethodSet::from(&[MethodKind::Password][..])),
                partial_success: true,
            },
            (_, answer) => answer,
        })
    }

    /// Accepts `hunter2` and `hunter2 slow`. A password with "slow" takes longer than the client waits for a
    /// reply, and `hunter2 and more` always leads to a further login.
    async fn auth_password(&mut self, user: &str, password: &str) -> Result<Auth, russh::Error> {
        if password.contains("slow") {
            tokio::time::sleep(Duration::from_secs(7)).await;
        }
        if password == "hunter2 and more" {
            let proceed_with_methods = Some(MethodSet::from(&[MethodKind::Password][..]));
            return Ok(Auth::Reject { proceed_with_methods, partial_success: true });
        }
        let right = user == "me" && ["hunter2", "hunter2 slow"].contains(&password);
        Ok(if right { Auth::Accept } else { Auth::reject() })
    }

    /// Asks for the password `hunter2`, and then for the code `123456`.
    async fn auth_keyboard_interactive<'a>(
        &'a mut self,
        _: &str,
        _: &str,
        response: Option<Response<'a>>,
    ) -> Result<Auth, russh::Error> {
        let ask = |prompt: &'static str| Auth::Partial {
            name: Cow::Borrowed(""),
            instructions: Cow::Borrowed(""),
            prompts: Cow::Owned(vec![(Cow::Borrowed(prompt), false)]),
        };
        let given: Option<Vec<_>> = response.map(|r| r.map(|b| b.to_vec()).collect());
        Ok(match given {
            None => ask("Password for me: "),
            Some(given) if given == [b"hunter2".to_vec()] => ask("Code: "),
            Some(given) if given == [b"123456".to_vec()] => Auth::Accept,
            // Simulates a password that is correct but has expired.
            Some(given) if given == [b"hunter2 old".to_vec()] => ask("Current password: "),
            Some(given) if given == [b"hunter2 now".to_vec()] => ask(NEW_PASSWORD),
            Some(_) => Auth::reject(),
        })
    }

    async fn channel_open_session(
        &mut self,
        _: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), russh::Error> {
        match self.behaviour {
            Behaviour::RefuseSessions => reply.reject(ChannelOpenFailure::AdministrativelyProhibited).await,
            _ => reply.accept().await,
        }
        Ok(())
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        _: Channel<Msg>,
        to: &str,
        _: u32,
        _: &str,
        _: u32,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), russh::Error> {
        match self.behaviour {
            Behaviour::StallForward if to == "silent" => {
                tokio::spawn(async move {
                    pending::<()>().await;
                    drop(reply);
                });
            }
            // Unlike OpenSSH, gives no reason text.
            _ => reply.reject(ChannelOpenFailure::ConnectFailed).await,
        }
        Ok(())
    }

    async fn data(&mut self, _: ChannelId, _: &[u8], _: &mut Session) -> Result<(), russh::Error> {
        match self.behaviour {
            Behaviour::StopReading => pending().await,
            _ => Ok(()),
        }
    }

    /// Records the command line and runs nothing. Replies as the client's wrapper script would, with the
    /// fault that `behaviour` selects.
    async fn exec_request(
        &mut self,
        channel: ChannelId,
        data: &[u8],
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        let line = String::from_utf8(data.to_vec()).unwrap();
        let mark = mark(&line).to_owned();
        let count = {
            let mut lines = self.received_commands.lock().unwrap();
            lines.push(line);
            lines.len()
        };
        let start_and_output = |pid_and_group| format!("{mark} start {pid_and_group}\noutput");
        let send_stdout = |session: &mut Session, text: String| {
            session.data(channel, CryptoVec::from(text.as_str()).to_vec())
        };
        match self.behaviour {
            Behaviour::DisconnectAtOnce => return Err(russh::Error::Disconnect),
            Behaviour::RefuseExec => return session.channel_failure(channel),
            Behaviour::Stall => return session.channel_success(channel),
            _ => session.channel_success(channel)?,
        }
        if let Some(first) = self.first.take() {
            session.close(first)?;
        }
        match self.behaviour {
            Behaviour::AcceptOneInputByte | Behaviour::TrickleOutput | Behaviour::StopReading
                if count == 1 =>
            {
                self.first = Some(channel);
                send_stdout(session, start_and_output("99999 0"))?;
                if matches!(self.behaviour, Behaviour::TrickleOutput) {
                    let handle = session.handle();
                    tokio::spawn(async move {
                        while handle.data(channel, b".".to_vec()).await.is_ok() {
                            tokio::time::sleep(Duration::from_millis(20)).await;
                        }
                    });
                }
                return Ok(());
            }
            Behaviour::OpenChannels => {
                let handle = session.handle();
                let mut said = start_and_output("99999 0");
                tokio::spawn(async move {
                    for opened in [
                        handle.channel_open_session().await,
                        handle.channel_open_agent().await,
                        handle.channel_open_x11("h", 1).await,
                        handle.channel_open_forwarded_tcpip("h", 1, "h", 2).await,
                        handle.channel_open_forwarded_streamlocal("/h").await,
                    ] {
                        said += &opened.map_or_else(|e| format!(" {e:?}"), |_| " opened".to_owned());
                    }
                    let _ = handle.data(channel, said.into_bytes()).await;
                    let _ = handle.extended_data(channel, 1, format!("{mark}\n").into_bytes()).await;
                    let _ = handle.exit_status_request(channel, 0).await;
                    let _ = handle.close(channel).await;
                });
                return Ok(());
            }
            Behaviour::DisconnectAfterOutput => {
                send_stdout(session, start_and_output("99999 0"))?;
                let handle = session.handle();
                tokio::spawn(async move {
                    let _ =
                        handle.disconnect(russh::Disconnect::ByApplication, "bye".into(), "en".into()).await;
                });
                return Ok(());
            }
            Behaviour::OmitExitStatus => send_stdout(session, start_and_output("99999 0"))?,
            Behaviour::TruncateStartLine => {
                send_stdout(session, format!("motd\n{mark} star"))?;
                session.exit_status_request(channel, 0)?;
            }
            Behaviour::ReportProcessOne => send_stdout(session, start_and_output("1 1"))?,
            Behaviour::FloodWithoutStartLine => {
                for _ in 0..300 {
                    send_stdout(session, "noise\n".repeat(1000))?;
                }
                session.exit_status_request(channel, 0)?;
            }
            _ => {
                send_stdout(session, start_and_output("99999 0"))?;
                session.extended_data(channel, 1, format!("{mark}\n").into_bytes())?;
                session.exit_status_request(channel, 0)?;
            }
        }
        session.eof(channel)?;
        session.close(channel)
    }
}

/// Runs `prog` with a secret argument and a deadline of 2 s. A normal server replies with "output".
async fn run_prog(transport: &SshTransport) -> Result<String, PortError> {
    let command = Command::new(["prog", "hunter2"]).deadline(Duration::from_secs(2));
    transport.run(&n1(), &command).await.map(|output| output.stdout)
}

/// Asserts that a command fails in time with `kind`, without showing its secret argument. Returns the error's
/// text.
async fn assert_prog_fails(transport: &SshTransport, kind: PortErrorKind) -> String {
    let start = Instant::now();
    let error = run_prog(transport).await.unwrap_err();
    assert!(start.elapsed() < PATIENCE, "it ends: {:?}", start.elapsed());
    assert_eq!(error.kind(), kind, "{}", error.chain());
    let text = error.chain();
    assert!(!text.contains("hunter2"), "no argument is shown: {text}");
    text
}

/// The fake server answers every command with the text "output".
#[tokio::test]
async fn a_command_succeeds_on_a_well_behaved_server() {
    let server = Server::start(Host::new(Behaviour::Normal)).await;
    assert_eq!(run_prog(&server.transport()).await.unwrap(), "output");
}

/// The start line is what the wrapper script prints just before the command. Each case is tried with an
/// ordinary command, named `prog`, and with a detached one.
#[tokio::test]
async fn a_missing_exit_status_or_start_line_is_a_lost_connection() {
    for behaviour in [
        Behaviour::DisconnectAfterOutput,
        Behaviour::OmitExitStatus,
        Behaviour::DisconnectAtOnce,
        Behaviour::TruncateStartLine,
    ] {
        let server = Server::start(Host::new(behaviour.clone())).await;

        let text = assert_prog_fails(&server.transport(), PortErrorKind::ConnectionLost).await;
        assert!(text.contains("'prog'"), "{behaviour:?}: {text}");

        let detached = Detached {
            command: Command::new(["prog", "hunter2"]),
            output_file: "/tmp/log".into(),
            wait: PATIENCE,
        };
        let error = server.transport().spawn(&n1(), &detached).await.unwrap_err();
        assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{behaviour:?}: {}", error.chain());
    }
}

#[tokio::test]
async fn a_command_is_not_resent_after_a_lost_connection() {
    let host = Host::new(Behaviour::DisconnectAtOnce);
    let received_commands = Arc::clone(&host.received_commands);
    let server = Server::start(host).await;

    assert_prog_fails(&server.transport(), PortErrorKind::ConnectionLost).await;

    assert_eq!(received_commands.lock().unwrap().len(), 1, "what may have been done is not done again");
}

#[tokio::test]
async fn stalled_commands_logins_and_probes_end_at_the_deadline() {
    // This server accepts the command and never reports its process, so there is nothing to terminate.
    let stalled = Server::start(Host::new(Behaviour::Stall)).await;
    let text = assert_prog_fails(&stalled.transport(), PortErrorKind::Deadline).await;
    assert!(text.contains("could not be terminated"), "{text}");

    let login = Server::start(Host::new(Behaviour::StallLogin)).await;
    assert_prog_fails(&login.transport(), PortErrorKind::Unreachable).await;

    // A stalled probe does not hold up other probes on the same connection.
    // This server never answers a probe of the host `silent`.
    let probing_server = Server::start(Host::new(Behaviour::StallForward)).await;
    let ssh = probing_server.transport();
    let host = n1();
    let silent_address = "silent:1".into();
    let mut silent = std::pin::pin!(ssh.probe(&host, &silent_address, Duration::from_secs(600)));
    let others = async {
        for _ in 0..3 {
            ssh.probe(&n1(), &"h:1".into(), Duration::from_secs(60)).await.unwrap();
        }
    };
    tokio::select! {
        state = &mut silent => panic!("the stalled probe ended before the others: {state:?}"),
        () = others => {}
    }

    let short_deadline = Duration::from_millis(300);
    let state = ssh.probe(&n1(), &"silent:1".into(), short_deadline).await.unwrap();
    assert_eq!(state, PortState::NoAnswer);
    assert_eq!(probing_server.connections.load(Ordering::SeqCst), 1, "the connection is reused");
}

/// Runs a command that never exits, with `stdin` as its input. Asserts that it fails in time and with an
/// unknown outcome, and returns the error.
async fn assert_fails_with_input(transport: &SshTransport, stdin: Vec<u8>, deadline: Duration) -> PortError {
    transport.connect(&n1()).await.unwrap();
    let mut command = Command::new(["prog"]).deadline(deadline);
    command.stdin = Some(stdin);
    let start = Instant::now();
    let error = transport.run(&n1(), &command).await.unwrap_err();
    assert!(start.elapsed() < PATIENCE, "it ends: {:?}", start.elapsed());
    assert!(error.kind().may_have_been_done(), "{}", error.chain());
    error
}

#[tokio::test]
async fn a_command_with_trickling_input_or_output_ends_at_the_deadline() {
    let assert_ends_at_deadline = async |behaviour: Behaviour| {
        let server = Server::start(Host::new(behaviour.clone())).await;
        let ssh = server.transport();
        let error = assert_fails_with_input(&ssh, vec![7; 4 << 20], Duration::from_secs(2)).await;

        assert_eq!(error.kind(), PortErrorKind::Deadline, "{behaviour:?}: {}", error.chain());
        assert!(error.to_string().contains("its process group was terminated"), "{error}");
        // The server is slow only with its first command. The next one works, on the same connection.
        assert_eq!(run_prog(&ssh).await.unwrap(), "output", "{behaviour:?}");
        assert_eq!(server.connections.load(Ordering::SeqCst), 1, "{behaviour:?}: the connection is reused");
    };

    tokio::join!(
        assert_ends_at_deadline(Behaviour::AcceptOneInputByte),
        assert_ends_at_deadline(Behaviour::TrickleOutput)
    );
}

#[tokio::test]
async fn a_stalled_upload_does_not_block_other_commands() {
    // The server closes the upload's channel when the next command arrives.
    let host = Host::new(Behaviour::AcceptOneInputByte);
    let received_commands = Arc::clone(&host.received_commands);
    let server = Server::start(host).await;
    let ssh = server.transport();
    let host = n1();
    let content = vec![7; 4 << 20];

    let start = Instant::now();
    let run_during_upload = async {
        while received_commands.lock().unwrap().is_empty() {
            assert!(start.elapsed() < PATIENCE, "the upload must reach the server");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        run_prog(&ssh).await.unwrap()
    };
    let (result, output) = tokio::join!(ssh.put(&host, "/tmp/file", &content, 0o600), run_during_upload);

    assert_eq!(output, "output");
    // The upload's channel closed without confirming the write.
    let error = result.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{}", error.chain());
    assert!(error.to_string().contains("the transfer of '/tmp/file'"), "{error}");
}

/// Unanswered keepalives reveal a server that has stopped reading. The loss must also be noticed when so much
/// input is queued that no keepalive can be sent.
#[tokio::test]
async fn a_silent_connection_is_reported_as_lost_before_the_deadline() {
    let mut limits = SshLimits::default();
    limits.keepalive = Duration::from_millis(200);

    let assert_loss_is_noticed = async |size| {
        let server = Server::start(Host::new(Behaviour::StopReading)).await;
        let ssh = SshTransport::with_limits([(n1(), server.host())], limits).unwrap();
        let distant_deadline = 2 * PATIENCE;
        let error = assert_fails_with_input(&ssh, vec![7; size], distant_deadline).await;
        assert_eq!(error.kind(), PortErrorKind::ConnectionLost, "{size}: {}", error.chain());
        assert_eq!(run_prog(&ssh).await.unwrap(), "output", "the next call connects anew");
    };

    // A server that answers keepalives counts as connected, even if the command is silent.
    let assert_silent_command_is_no_loss = async {
        let server = Server::start(Host::new(Behaviour::Stall)).await;
        let ssh = SshTransport::with_limits([(n1(), server.host())], limits).unwrap();
        assert_prog_fails(&ssh, PortErrorKind::Deadline).await;
    };

    let tiny_input = 1;
    let large_input = 32 << 20;
    tokio::join!(
        assert_loss_is_noticed(tiny_input),
        assert_loss_is_noticed(large_input),
        assert_silent_command_is_no_loss
    );
}

#[tokio::test]
async fn a_probe_that_fails_without_a_reason_does_not_report_a_closed_port() {
    // Unlike OpenSSH, this server fails every forwarding without saying why.
    let server = Server::start(Host::new(Behaviour::Normal)).await;
    let state = server.transport().probe(&n1(), &"h:1".into(), Duration::from_secs(20)).await.unwrap();
    assert_eq!(state, PortState::NoAnswer);
}

/// Before a command runs, our script on the host prints a start line with its process id and process group.
#[tokio::test]
async fn refused_commands_and_invalid_start_output_give_the_right_error_kind() {
    // A shell that exits without the start line has not run the command, which counts as a refusal too.
    for behaviour in [Behaviour::RefuseExec, Behaviour::RefuseSessions, Behaviour::FloodWithoutStartLine] {
        let server = Server::start(Host::new(behaviour)).await;
        assert_prog_fails(&server.transport(), PortErrorKind::Denied).await;
    }

    // A start line that names process and group 1 is invalid: signalling that group would hit every process.
    let server = Server::start(Host::new(Behaviour::ReportProcessOne)).await;
    assert_prog_fails(&server.transport(), PortErrorKind::Malformed).await;
}

#[tokio::test]
async fn channels_that_the_server_opens_are_refused() {
    // This server tries to open five types of channel to the client. The command prints "output", followed by
    // the result of each attempt.
    let server = Server::start(Host::new(Behaviour::OpenChannels)).await;

    let said = run_prog(&server.transport()).await.unwrap();

    let channel_types = 5;
    let refusals = " ChannelOpenFailure(AdministrativelyProhibited)".repeat(channel_types);
    assert_eq!(said, format!("output{refusals}"));
}

#[tokio::test]
async fn a_changed_host_key_is_rejected_on_reconnect() {
    let old = random_key();
    let new = random_key();
    let server = Server::with_keys(Host::new(Behaviour::DisconnectAfterOutput), vec![old, new.clone()]).await;
    let ssh = server.transport();

    // The first connection gets the old key and is cut. The second gets the new key.
    assert_prog_fails(&ssh, PortErrorKind::ConnectionLost).await;

    let text = assert_prog_fails(&ssh, PortErrorKind::Authentication).await;
    let file_and_line_of_old_key = format!("{}:1", server.path("known_hosts").display());
    assert!(text.contains(&file_and_line_of_old_key), "{text}");
    assert!(text.contains(&new.fingerprint(HashAlg::Sha256).to_string()), "{text}");
}

/// A man in the middle can present the known public key, but cannot sign with it.
#[tokio::test]
async fn a_server_without_the_private_host_key_is_rejected() {
    let new_key_pair = || {
        let algorithm = Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 };
        let key = PrivateKey::random(&mut safe_rng(), algorithm).unwrap();
        let KeypairData::Ecdsa(EcdsaKeypair::NistP256 { public, private }) = key.key_data() else { panic!() };
        (*public, private.clone())
    };

    // The server shows the public key of one pair, and signs with another.
    let (public, _) = new_key_pair();
    let (_, private) = new_key_pair();
    let shown = KeypairData::Ecdsa(EcdsaKeypair::NistP256 { public, private });
    let host = Host::new(Behaviour::Normal);
    let logins = Arc::clone(&host.logins);
    let server = Server::with_keys(host, vec![PrivateKey::new(shown, "").unwrap()]).await;

    let text = assert_prog_fails(&server.transport(), PortErrorKind::Authentication).await;
    assert!(text.contains("could not prove that it holds its host key"), "{text}");
    assert_eq!(logins.most.load(Ordering::SeqCst), 0, "no login was tried");
}

#[tokio::test]
async fn a_valid_key_is_rejected_for_the_wrong_user() {
    // The server accepts only the user `me`, which `server.transport()` uses.
    let server = Server::start(Host::new(Behaviour::Normal)).await;
    let policy = HostKeyPolicy::Strict { files: vec![server.path("known_hosts")] };
    let wrong_user = SshHost::new("127.0.0.1", "you", policy).port(server.port);
    let wrong_user = transport(wrong_user.login(KeyFile::new(server.path("id"))));

    let text = assert_prog_fails(&wrong_user, PortErrorKind::Authentication).await;
    assert!(text.contains("rejected the login of 'you'"), "{text}");
    assert!(text.contains("give a user"), "{text}");

    // The same key works for the right user.
    assert_eq!(run_prog(&server.transport()).await.unwrap(), "output");
}

/// Returns a keyboard-interactive login with these prompts and their answers.
fn interactive_login(answers: [(&str, &str); 2]) -> Login {
    Login::KeyboardInteractive(
        answers.map(|(prompt, answer)| Answer::new(prompt, Secret::new(answer))).into(),
    )
}

/// The server accepts the password `hunter2`. In a dialogue, it then asks for the code `123456`.
#[tokio::test]
async fn password_and_keyboard_interactive_logins_need_the_right_answers() {
    let mut host = Host::new(Behaviour::Normal);
    host.methods = vec![MethodKind::Password, MethodKind::KeyboardInteractive];
    let server = Server::start(host).await;
    let connect_with = |login: Login| transport(server.bare_host().login(login));
    let password = |text: &str| Login::Password(Secret::new(text));
    let password_and_code = |code: &str| interactive_login([("Password for me", "hunter2"), ("Code:", code)]);

    assert_eq!(run_prog(&connect_with(password("hunter2"))).await.unwrap(), "output");
    assert_eq!(run_prog(&connect_with(password_and_code("123456"))).await.unwrap(), "output");

    // A wrong secret is rejected, and is not offered a second time. Each contains `hunter2`, which
    // `assert_prog_fails` looks for to detect a leak.
    let wrong_logins = [password("wrong hunter2"), password_and_code("hunter2 1")];
    for wrong in &wrong_logins {
        assert_prog_fails(&connect_with(wrong.clone()), PortErrorKind::Authentication).await;
    }
    for rejected in wrong_logins {
        let text = assert_prog_fails(&connect_with(rejected), PortErrorKind::Authentication).await;
        assert!(text.contains("held back"), "{text}");
    }

    let for_another_prompt =
        Login::KeyboardInteractive(vec![Answer::new("Passcode", Secret::new("hunter2"))]);
    let text = assert_prog_fails(&connect_with(for_another_prompt), PortErrorKind::Authentication).await;
    assert!(text.contains("(none is given to 'Password for me:')"), "it tells what was asked: {text}");

    // The error lists the follow-up prompts, both answered and unanswered.
    // The server takes "hunter2 old" for an expired password, and asks for the current one.
    let unanswered = interactive_login([("Password for me", "hunter2 old"), ("no such", "hunter2 now")]);
    let text = assert_prog_fails(&connect_with(unanswered), PortErrorKind::Authentication).await;
    assert!(
        text.contains("the answers to 'Password for me:' (none is given to 'Current password:')"),
        "{text}"
    );

    // Its next prompt is `NEW_PASSWORD`, which the error shows without control characters and cut to 60
    // characters.
    let answered = interactive_login([("Password for me", "hunter2 old"), ("Current", "hunter2 now")]);
    let text = assert_prog_fails(&connect_with(answered), PortErrorKind::Authentication).await;
    let answered_prompts = "'Password for me:', 'Current password:'";
    let cut_prompt = format!("{:<60}…", "New [2Jpassword:");
    assert!(text.contains(&format!("to {answered_prompts} (none is given to '{cut_prompt}')")), "{text}");

    // Methods are tried in order, and one that the server does not offer is skipped.
    let all = server
        .bare_host()
        .login(KeyFile::new(server.path("id")))
        .login(password("wrong hunter2"))
        .login(password_and_code("123456"));
    assert_eq!(run_prog(&transport(all)).await.unwrap(), "output");
}

#[tokio::test]
async fn login_works_when_the_server_requires_a_key_and_then_a_password() {
    let server = Server::start(Host::new(Behaviour::RequireKeyThenPassword)).await;
    let key = KeyFile::new(server.path("id"));
    let password = Login::Password(Secret::new("hunter2"));

    for first in [key.clone().into(), password.clone()] {
        // A password that is configured before the key is tried again once the server offers that method.
        let host = server.bare_host().login(first).login(password.clone()).login(key.clone());
        assert_eq!(run_prog(&transport(host)).await.unwrap(), "output");
    }

    // This transport has only the key.
    let text = assert_prog_fails(&server.transport(), PortErrorKind::Authentication).await;
    let only_password_remains = "it offers password; ";
    assert!(text.contains("it accepted the key"), "{text}");
    assert!(text.contains(only_password_remains), "{text}");

    // The server answers this special password by asking for yet another login, every time.
    let host = server.host().login(Login::Password(Secret::new("hunter2 and more")));
    let text = assert_prog_fails(&transport(host), PortErrorKind::Authentication).await;
    let accepted_after_the_key = ", then the password, then the password";
    assert!(text.contains(accepted_after_the_key), "{text}");
}

/// A server that wants a password changed neither accepts nor rejects it. The russh server cannot simulate
/// that, but a slow reply takes the same path in the client.
#[tokio::test]
async fn a_slow_password_check_succeeds_or_hints_at_an_expired_password() {
    let mut host = Host::new(Behaviour::Normal);
    host.methods = vec![MethodKind::Password, MethodKind::KeyboardInteractive];
    let server = Server::start(host).await;
    let login = async |text: &str| {
        let host = server.bare_host().login(Login::Password(Secret::new(text)));
        SshTransport::new([(n1(), host)]).unwrap().connect(&n1()).await
    };

    let start = Instant::now();
    // The server takes 7 s for each of these passwords, and accepts only the first. After 5 s without a
    // reply, the client suspects an expired password.
    let (right, wrong) = tokio::join!(login("hunter2 slow"), login("slow hunter2"));
    assert!(start.elapsed() < Duration::from_secs(18), "{:?}", start.elapsed());

    right.unwrap();
    let error = wrong.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Authentication, "{}", error.chain());
    let text = error.to_string();
    assert!(text.contains("has expired"), "{text}");
    assert!(text.contains("with ssh"), "{text}");
    assert!(!text.contains("hunter2"), "{text}");
}

/// Makes the server's host key valid for all host names that match `pattern`, and for no others.
fn trust_server_as(server: &Server, pattern: &str) {
    let entry = std::fs::read_to_string(server.path("known_hosts")).unwrap();
    let (_address, key) = entry.split_once(' ').unwrap();
    std::fs::write(server.path("known_hosts"), format!("{pattern} {key}")).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_handshakes_are_limited_across_hosts() {
    let mut host = Host::new(Behaviour::Normal);
    // Each login waits at this closed gate. `logins` counts those in progress, and their maximum.
    host.gate = Arc::new(Semaphore::new(0));
    let gate = Arc::clone(&host.gate);
    let logins = Arc::clone(&host.logins);
    let server = Server::start(host).await;

    // Six hosts lead to the one server. Each has its own name in known_hosts, and so its own connection.
    trust_server_as(&server, "host*");
    let names: Vec<String> = (0..6).map(|i| format!("host{i}")).collect();
    let hosts = names.iter().map(|n| (HostName::from(n.as_str()), server.host().known_as(n.as_str())));
    let mut limits = SshLimits::default();
    limits.handshakes = 2;
    let ssh = SshTransport::with_limits(hosts, limits).unwrap();

    let runs: Vec<_> = names
        .into_iter()
        .map(|name| {
            let ssh = ssh.clone();
            tokio::spawn(async move { ssh.run(&name.into(), &Command::new(["prog"])).await })
        })
        .collect();

    // The server holds all handshakes until two are waiting.
    let start = Instant::now();
    while logins.now.load(Ordering::SeqCst) < 2 {
        assert!(start.elapsed() < PATIENCE);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let enough_for_all = 1000;
    gate.add_permits(enough_for_all);
    for run in runs {
        run.await.unwrap().unwrap();
    }

    assert_eq!(logins.most.load(Ordering::SeqCst), 2, "the most at once");
}

#[tokio::test]
async fn connecting_is_retried_when_the_server_has_too_many_logins() {
    let mut host = Host::new(Behaviour::Normal);
    // The server closes the first three connections before the handshake, as a busy sshd does.
    host.connections_to_turn_away = 3;
    let server = Server::start(host).await;
    assert_eq!(run_prog(&server.transport()).await.unwrap(), "output");
    assert_eq!(server.connections.load(Ordering::SeqCst), 4);

    // This server turns every attempt away.
    let mut host = Host::new(Behaviour::Normal);
    host.connections_to_turn_away = usize::MAX;
    let server = Server::start(host).await;
    let text = assert_prog_fails(&server.transport(), PortErrorKind::Unreachable).await;
    assert!(text.contains("MaxStartups"), "{text}");
    assert!(!text.contains("not an SSH server"), "{text}");
    assert!(server.connections.load(Ordering::SeqCst) > 1);

    // A caller whose deadline expires before the last attempt gets the same explanation.
    let hurried = Command::new(["prog"]).deadline(Duration::from_millis(700));
    let error = server.transport().run(&n1(), &hurried).await.unwrap_err();
    assert!(error.to_string().contains("MaxStartups"), "{}", error.chain());
}

/// Starts a plain TCP server that handles each connection with `serve`, and returns a transport to it.
async fn start_tcp_server<F, Fut>(serve: F) -> (SshTransport, JoinHandle<()>, tempfile::TempDir)
where
    F: Fn(TcpStream) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let task = tokio::spawn(async move {
        let mut running = tokio::task::JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            running.spawn(serve(stream));
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let policy = HostKeyPolicy::Strict { files: vec![dir.path().join("known_hosts")] };
    let host = SshHost::new("127.0.0.1", "me", policy).port(port).login(KeyFile::new(Path::new("id")));
    (transport(host), task, dir)
}

#[tokio::test]
async fn a_non_ssh_server_is_reported_without_retries() {
    // The error quotes the server's first line without its control characters.
    for (text, shown) in [
        ("HTTP/1.1 400 Bad \u{1b}[2JRequest\r\nConnection: close\r\n\r\n", "'HTTP/1.1 400 Bad [2JRequest'"),
        ("\0\u{1}", "''"),
    ] {
        let connections = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&connections);
        let (ssh, task, _dir) = start_tcp_server(move |mut stream| {
            counted.fetch_add(1, Ordering::SeqCst);
            async move {
                // Such a server reads the request first.
                let _ = stream.read(&mut [0; 256]).await;
                let _ = stream.write_all(text.as_bytes()).await;
            }
        })
        .await;

        let text = assert_prog_fails(&ssh, PortErrorKind::Unreachable).await;
        assert!(text.contains("is not an SSH server"), "{text}");
        assert!(text.contains(shown), "{text}");
        assert_eq!(connections.load(Ordering::SeqCst), 1);
        task.abort();
    }
}

#[tokio::test]
async fn servers_that_send_nothing_or_garbage_are_unreachable() {
    let (silent, task, _dir) = start_tcp_server(|stream| async move {
        pending::<()>().await;
        drop(stream);
    })
    .await;
    assert_prog_fails(&silent, PortErrorKind::Unreachable).await;
    task.abort();

    let banner_line = "no end\r\n";
    let another_protocol = "HTTP/1.1 400 Bad Request\r\n\r\n";
    let old_version = "SSH-1.5-old\r\n";
    let garbage_after_the_version = "SSH-2.0-x\r\n\0\0\0\x0c\x0a\x14";
    for text in [banner_line, another_protocol, old_version, garbage_after_the_version] {
        let (flood, task, _dir) = start_tcp_server(move |mut stream| async move {
            while stream.write_all(text.as_bytes()).await.is_ok() {
                tokio::task::yield_now().await;
            }
        })
        .await;
        assert_prog_fails(&flood, PortErrorKind::Unreachable).await;
        task.abort();
    }
}

#[tokio::test]
async fn a_handshake_that_trickles_in_times_out() {
    // The version, then the start of a 4 KiB packet.
    let begin = b"SSH-2.0-x\r\n\0\0\x10\0\x04\x14";
    let (slow, task, _dir) = start_tcp_server(move |mut stream| async move {
        for byte in begin.iter().chain(std::iter::repeat(&0)) {
            if stream.write_all(&[*byte]).await.is_err() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;

    assert_prog_fails(&slow, PortErrorKind::Unreachable).await;
    task.abort();
}
