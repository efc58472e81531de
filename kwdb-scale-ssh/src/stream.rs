//! The TCP stream of a connection: small packets go out at once, and what comes in is acknowledged at once.
//!
//! A server that leaves Nagle's algorithm on, as sshd does for a command without a terminal, holds its next small packet
//! until the last is acknowledged, and the kernel acknowledges up to 40 ms late in a conversation. The kernel leaves
//! that mode when it is told so, and falls back by itself: it is told after every read.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep, timeout};

use crate::config::AddressFamily;

/// Bytes taken from the socket at once. The protocol library asks for the four of a packet's length first.
const BUFFER: usize = 32 << 10;

/// What an address has before the next one is tried, too.
const HEAD_START: Duration = Duration::from_millis(250);

/// Bytes kept of what a server says first.
const HEARD: usize = 256;

/// What a server said first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heard(Arc<Mutex<Vec<u8>>>);

impl Heard {
    pub(crate) fn bytes(&self) -> Vec<u8> {
        self.0.lock().map(|heard| heard.clone()).unwrap_or_default()
    }
}

/// A stream of which the first bytes are kept, for the error where they are no SSH. It fails when nothing that is written is
/// taken for too long: the protocol library asks for no sign of life, and reads none, while it writes.
pub(crate) struct HeardStream<S> {
    stream: S,
    heard: Heard,
    left: usize,
    patience: Duration,
    /// Set while nothing is taken.
    stuck: Option<Pin<Box<Sleep>>>,
}

impl<S> HeardStream<S> {
    pub(crate) fn new(stream: S, heard: Heard, patience: Duration) -> Self {
        Self { stream, heard, left: HEARD, patience, stuck: None }
    }

    /// What writing gave, or the error of having waited for too long.
    fn in_time<T>(&mut self, written: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stuck = None;
            return written;
        }
        let patience = self.patience;
        ready!(self.stuck.get_or_insert_with(|| Box::pin(sleep(patience))).as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer accepts no more data")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HeardStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buf);
        if self.left > 0
            && let Some(new) = buf.filled().get(before..)
        {
            let new = new.get(..self.left).unwrap_or(new);
            if let Ok(mut heard) = self.heard.0.lock() {
                heard.extend_from_slice(new);
            }
            self.left -= new.len();
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HeardStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.in_time(written, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.in_time(flushed, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Connects to the first address that answers. One that says nothing, as where IPv6 leads nowhere, does not use up the time of
/// the next.
async fn connect(addresses: impl IntoIterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut failed =
        io::Error::new(io::ErrorKind::NotFound, "it has no address of that kind (AddressFamily)");
    let mut tries = JoinSet::new();
    for address in addresses {
        tries.spawn(TcpStream::connect(address));
        match timeout(HEAD_START, tries.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            Ok(Some(Ok(Err(e)))) => failed = e,
            _ => {}
        }
    }
    while let Some(tried) = tries.join_next().await {
        match tried {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(e)) => failed = e,
            Err(_) => {}
        }
    }
    Err(failed)
}

/// See above.
pub(crate) struct QuickStream(TcpStream);

impl QuickStream {
    pub(crate) async fn connect(host: &str, port: u16, family: AddressFamily) -> io::Result<BufReader<Self>> {
        let addresses = lookup_host((host, port)).await?;
        let stream = connect(addresses.filter(|address| family.has(address))).await?;
        // Both only cost time where they fail.
        let _ = stream.set_nodelay(true);
        Ok(BufReader::with_capacity(BUFFER, Self(stream)))
    }

    #[cfg(any(target_os = "linux", target_os = "android"))]
    fn acknowledge(&self) {
        let _ = self.0.set_quickack(true);
    }

    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    fn acknowledge(&self) {}
}

impl AsyncRead for QuickStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.0).poll_read(cx, buf);
        if matches!(result, Poll::Ready(Ok(()))) && buf.filled().len() > before {
            self.acknowledge();
        }
        result
    }
}

impl AsyncWrite for QuickStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn an_address_that_says_nothing_keeps_no_other_waiting() {
        let any = "127.0.0.1:0".parse().unwrap();
        // A listener whose queue is full drops what comes.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(any).unwrap();
        let full = socket.listen(1).unwrap();
        let silent = full.local_addr().unwrap();
        let mut queued = Vec::new();
        while let Ok(stream) = timeout(Duration::from_millis(500), TcpStream::connect(silent)).await {
            queued.push(stream.unwrap());
            assert!(queued.len() < 100, "the queue never fills");
        }
        let open = TcpListener::bind(any).await.unwrap();
        let good = open.local_addr().unwrap();
        let refused = {
            let gone = TcpListener::bind(any).await.unwrap();
            gone.local_addr().unwrap()
        };
        let first = connect([silent, refused, silent, good]);
        let stream = timeout(Duration::from_secs(20), first).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), good);
        assert_eq!(connect([refused]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        let none = QuickStream::connect("127.0.0.1", good.port(), AddressFamily::V6).await;
        assert!(none.err().unwrap().to_string().contains("AddressFamily"));
        QuickStream::connect("127.0.0.1", good.port(), AddressFamily::V4).await.unwrap();
    }
}
