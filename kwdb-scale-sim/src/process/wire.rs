//! The protocol between the simulator's processes: one JSON value per line, over loopback TCP, or over a Unix
//! socket from hosts with their own network namespace.
//!
//! A node keeps one connection to the lab open, and counts as dead when it breaks. For every client that it
//! accepts, it opens another connection to carry that client's bytes.

use crate::model::Hold;

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

/// Maximum length of a line. No valid message is longer.
const MAX_LINE: u64 = 4 << 20;

/// The first line of a connection to the lab.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Hello {
    /// Proves that the caller can read the lab's directory.
    pub(crate) token: String,
    pub(crate) ask: Ask,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Ask {
    /// Registers a starting node. [`NodeEvent`]s and [`NodeSignal`]s follow on the connection.
    Node(Box<Registration>),
    /// A client of a node's SQL and RPC port: its bytes follow.
    Sql(u64),
    /// Like `Sql`, for the port of `--sql-addr`.
    SqlOnly(u64),
    /// A client of a node's HTTP port: its bytes follow.
    Http(u64),
    /// One request about the lab; one [`ControlReply`] follows.
    Control(Control),
}

/// The full command line and the environment that a node reports.
pub(crate) type ReportedCommand = (Vec<String>, Vec<String>);

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Registration {
    /// The command line, from the sub-command on.
    pub(crate) args: Vec<String>,
    pub(crate) reported_command: ReportedCommand,
    /// One key for each store. A wiped store gets a new key.
    pub(crate) stores: Vec<String>,
    pub(crate) cluster: Option<String>,
    pub(crate) has_mode: bool,
    #[serde(default)]
    pub(crate) has_lost_rows: bool,
    pub(crate) certs: Option<NodeCerts>,
}

/// The texts of `ca.crt`, `node.crt` and `node.key`.
#[derive(Deserialize, Serialize)]
pub(crate) struct NodeCerts {
    pub(crate) ca: String,
    pub(crate) cert: String,
    pub(crate) key: String,
}

impl std::fmt::Debug for NodeCerts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeCerts")
    }
}

/// A message from the lab to a node.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum NodeEvent {
    /// The process is registered under this number.
    Accepted(u64),
    /// `start --background` can return.
    Ready,
    /// The node has not joined or been initialised yet.
    Waiting,
    /// The node has become a member.
    Joined { status: String, cluster: String, node: u32, writes_mode: bool },
    /// The node must print the message and exit.
    Exit { code: i32, message: String },
}

/// A message from a node to the lab.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum NodeSignal {
    /// SIGTERM: drain and stop.
    Terminate,
    /// SIGHUP on a secure node: it has read its certificates again.
    Certificates(NodeCerts),
}

/// Requests of the lab's owner.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Control {
    Ping,
    /// Creates the table `app.kv` with this many ranges.
    Ranges(u32),
    Replicated,
    /// Creates or updates a SQL user.
    User {
        name: String,
        password: Option<String>,
        admin: bool,
    },
    /// Freezes the node at this address, as if its network were cut, or thaws it.
    Freeze {
        address: String,
        frozen: bool,
    },
    /// Replaces the model's hold.
    Hold(Option<Hold>),
    IsHeld,
    /// Stops the lab, and with it every node.
    Down,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum ControlReply {
    Done,
    Replicated(bool),
    IsHeld(bool),
    Failed(String),
}

/// The first line that a kwbase client command sends to a node, after [`CLIENT_MAGIC`].
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct ClientHello {
    /// The command line without the program's name.
    pub(crate) args: Vec<String>,
    pub(crate) terminal: bool,
}

/// Prefix that identifies a kwbase client command. No PostgreSQL start-up, TLS record or HTTP/2 preface
/// begins with it.
pub(crate) const CLIENT_MAGIC: &[u8] = b"KWTWIN1 ";

/// A message from a node to a kwbase client command.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum ClientEvent {
    Accepted,
    Stdout(String),
    Stderr(String),
    Exit(i32),
}

/// Reads values into a channel in a separate task. Unlike `receive`, waiting on the channel in a `select!`
/// loses no data.
pub(crate) fn spawn_receiver<R, T>(mut stream: R) -> mpsc::Receiver<T>
where
    R: AsyncBufRead + Send + Unpin + 'static,
    T: DeserializeOwned + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(8);
    tokio::spawn(async move {
        while let Ok(Some(value)) = receive(&mut stream).await {
            if sender.send(value).await.is_err() {
                return;
            }
        }
    });
    receiver
}

pub(crate) async fn send<W: AsyncWrite + Unpin, T: Serialize>(stream: &mut W, value: &T) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

/// Reads the next value. Returns `None` at the end of the stream.
pub(crate) async fn receive<R: AsyncBufRead + Unpin, T: DeserializeOwned>(
    stream: &mut R,
) -> io::Result<Option<T>> {
    let mut line = Vec::new();
    if stream.take(MAX_LINE).read_until(b'\n', &mut line).await? == 0 {
        return Ok(None);
    }
    Ok(Some(serde_json::from_slice(&line)?))
}
