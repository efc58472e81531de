//! The TCP stream of a connection, tuned to send small packets and acknowledgements without delay.
//!
//! sshd leaves Nagle's algorithm on for commands without a terminal, so it holds back a small packet until
//! the previous one is acknowledged. Our kernel delays acknowledgements by up to 40 ms. `TCP_QUICKACK`
//! prevents that, but the kernel resets the option, so it is set again after every read.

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

/// Size of the read buffer. Without one, russh would read each packet's four-byte length separately.
const BUFFER: usize = 32 << 10;

/// Time that an address gets before the next one is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(250);

const RECORDED_BYTES: usize = 256;

#[derive(Clone, Debug, Default)]
pub(crate) struct FirstBytes(Arc<Mutex<Vec<u8>>>);

impl FirstBytes {
    pub(crate) fn bytes(&self) -> Vec<u8> {
        self.0.lock().map(|first_bytes| first_bytes.clone()).unwrap_or_default()
    }
}

/// A stream that records the first bytes received, for the error message if the peer is not an SSH server. It
/// also times out blocked writes, because russh neither sends nor reads keepalives while it writes.
pub(crate) struct RecordingStream<S> {
    stream: S,
    first_bytes: FirstBytes,
    left_to_record: usize,
    time_limit: Duration,
    write_timer: Option<Pin<Box<Sleep>>>,
}

impl<S> RecordingStream<S> {
    pub(crate) fn new(stream: S, first_bytes: FirstBytes, time_limit: Duration) -> Self {
        Self { stream, first_bytes, left_to_record: RECORDED_BYTES, time_limit, write_timer: None }
    }

    fn enforce_write_timeout<T>(
        &mut self,
        written: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.write_timer = None;
            return written;
        }

        let timer = self.write_timer.get_or_insert_with(|| Box::pin(sleep(self.time_limit)));
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer accepts no more data")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RecordingStream<S> {
    /// Reads, and copies the start of the stream to `first_bytes`.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buf);

        if self.left_to_record > 0
            && let Some(new) = buf.filled().get(before..)
        {
            let new = new.get(..self.left_to_record).unwrap_or(new);
            if let Ok(mut first_bytes) = self.first_bytes.0.lock() {
                first_bytes.extend_from_slice(new);
            }
            self.left_to_record -= new.len();
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RecordingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.enforce_write_timeout(written, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.enforce_write_timeout(flushed, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Connects to the first address that responds. Attempts overlap, so that a silent address (such as
/// unroutable IPv6) does not use up the timeout.
async fn connect(addresses: impl IntoIterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    // This error remains only if there is no address to try.
    let mut last_error =
        io::Error::new(io::ErrorKind::NotFound, "it has no address of that kind (AddressFamily)");
    let mut attempts = JoinSet::new();

    for address in addresses {
        attempts.spawn(TcpStream::connect(address));
        // From the outside in, the layers are the timeout, the set of tasks, the task and the connection.
        match timeout(HEAD_START, attempts.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            Ok(Some(Ok(Err(e)))) => last_error = e,
            // No attempt has given a result in time, so start the next one as well.
            _ => {}
        }
    }

    // Every attempt has started. Wait for those that are still pending.
    while let Some(tried) = attempts.join_next().await {
        match tried {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(e)) => last_error = e,
            Err(_) => {}
        }
    }
    Err(last_error)
}

/// A TCP stream that acknowledges every read at once. See the module documentation.
pub(crate) struct QuickAckStream(TcpStream);

impl QuickAckStream {
    pub(crate) async fn connect(host: &str, port: u16, family: AddressFamily) -> io::Result<BufReader<Self>> {
        let addresses = lookup_host((host, port)).await?;
        let stream = connect(addresses.filter(|address| family.includes(address))).await?;
        // If this or `set_quickack` fails, the connection is only slower.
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

impl AsyncRead for QuickAckStream {
    /// Reads, and has TCP acknowledge the data at once, because sshd holds its next small packet back until
    /// then.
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

impl AsyncWrite for QuickAckStream {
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
    use kwdb_scale_sim::process::refusing_address;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Returns a listener that silently drops new connections, and the connections that fill its backlog.
    async fn listener_with_full_backlog(at: SocketAddr) -> (TcpListener, Vec<TcpStream>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(at).unwrap();
        let listener = socket.listen(1).unwrap();
        let address = listener.local_addr().unwrap();

        let mut queued = Vec::new();
        while let Ok(stream) = timeout(Duration::from_millis(500), TcpStream::connect(address)).await {
            queued.push(stream.unwrap());
            assert!(queued.len() < 100, "the queue never fills");
        }
        (listener, queued)
    }

    fn closed_address() -> (TcpSocket, SocketAddr) {
        let (reservation, address) = refusing_address().unwrap();
        (reservation, address.as_str().parse().unwrap())
    }

    #[tokio::test]
    async fn an_unresponsive_address_does_not_block_the_next_one() {
        let any = "127.0.0.1:0".parse().unwrap();

        let (full, _queued) = listener_with_full_backlog(any).await;
        let silent = full.local_addr().unwrap();

        let open = TcpListener::bind(any).await.unwrap();
        let good = open.local_addr().unwrap();
        let (_reservation, refused) = closed_address();

        let connecting = connect([silent, refused, silent, good]);
        let stream = timeout(Duration::from_secs(60), connecting).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), good);
    }

    #[tokio::test]
    async fn connecting_fails_if_the_only_address_refuses() {
        let (_reservation, refused) = closed_address();

        assert_eq!(connect([refused]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn only_addresses_of_the_chosen_family_are_tried() {
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ipv4 = open.local_addr().unwrap();

        let as_ipv6 = QuickAckStream::connect("127.0.0.1", ipv4.port(), AddressFamily::V6).await;
        assert!(as_ipv6.err().unwrap().to_string().contains("AddressFamily"));
        QuickAckStream::connect("127.0.0.1", ipv4.port(), AddressFamily::V4).await.unwrap();
    }
}
