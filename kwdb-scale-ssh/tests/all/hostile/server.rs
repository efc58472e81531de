//! An SSH server in this process, which misbehaves as a test chooses.

use std::borrow::Cow;
use std::future::pending;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kwdb_scale_ssh::{HostKeyPolicy, KeyFile, SshHost, SshTransport};
use russh::keys::key::safe_rng;
use russh::keys::ssh_key::LineEnding;
use russh::keys::{Algorithm, PrivateKey, PublicKey};
use russh::server::{self, Auth, ChannelOpenHandle, Msg, Response, Session, VerifiedPublicKey};
use russh::{Channel, ChannelId, ChannelOpenFailure, CryptoVec, MethodKind, MethodSet};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::transport;
use crate::idle_time::count_only_idle_time;

/// A prompt with control characters and excess length, which errors must sanitize.
const NEW_PASSWORD: &str = concat!(
    "New \u{1b}[2Jpassword:\n",
    "                                                                                                  :"
);

#[derive(Clone, Debug)]
pub(super) enum Behaviour {
    /// Prints the marker line and some output, and exits with 0.
    Normal,
    /// Prints the same, then disconnects without an exit status.
    DisconnectAfterOutput,
    OmitExitStatus,
    /// Accepts the command and sends nothing more.
    Stall,
    DisconnectAtOnce,
    /// Exits with 0, but its output ends partway through the marker line.
    TruncateStartLine,
    /// Prints megabytes without the marker line, then exits.
    FloodWithoutStartLine,
    /// Reports process and group 1, for which `kill` would signal every process.
    ReportProcessOne,
    RefuseExec,
    RefuseSessions,
    StallLogin,
    /// Never answers a request to connect to the host `silent`.
    StallForward,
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
pub(super) struct ConcurrentLogins {
    pub(super) now: AtomicUsize,
    pub(super) most: AtomicUsize,
}

#[derive(Clone)]
pub(super) struct Host {
    behaviour: Behaviour,
    pub(super) methods: Vec<MethodKind>,
    pub(super) received_commands: Arc<Mutex<Vec<String>>>,
    pub(super) logins: Arc<ConcurrentLogins>,
    /// A login with a key waits for a permit of this.
    pub(super) gate: Arc<Semaphore>,
    pub(super) connections_to_turn_away: usize,
    /// The channel of the first command, while it is open.
    first: Option<ChannelId>,
}

impl Host {
    pub(super) fn new(behaviour: Behaviour) -> Self {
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
pub(super) struct Server {
    pub(super) port: u16,
    dir: tempfile::TempDir,
    task: JoinHandle<()>,
    pub(super) connections: Arc<AtomicUsize>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(super) fn random_key() -> PrivateKey {
    PrivateKey::random(&mut safe_rng(), Algorithm::Ed25519).unwrap()
}

impl Server {
    pub(super) async fn start(host: Host) -> Self {
        Self::with_keys(host, vec![random_key()]).await
    }

    /// Starts a server that presents the n-th host key to the n-th connection, and the last key to all later
    /// ones.
    pub(super) async fn with_keys(host: Host, keys: Vec<PrivateKey>) -> Self {
        count_only_idle_time();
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

                let mut config = server::Config::default();
                config.keys = vec![keys[number.min(keys.len() - 1)].clone()];
                config.methods = MethodSet::from(&host.methods[..]);
                config.auth_rejection_time = Duration::ZERO;
                config.window_size = host.window();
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

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn bare_host(&self) -> SshHost {
        let policy = HostKeyPolicy::Strict { files: vec![self.path("known_hosts")] };
        SshHost::new("127.0.0.1", "me", policy).port(self.port)
    }

    pub(super) fn host(&self) -> SshHost {
        self.bare_host().login(KeyFile::new(self.path("id")))
    }

    pub(super) fn transport(&self) -> SshTransport {
        transport(self.host())
    }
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
