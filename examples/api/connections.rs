//! Accepts connections, so that idle clients can use up neither the service nor the descriptors of its operation.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

pub(crate) struct Limits {
    /// Further clients wait in the kernel's queue.
    pub(crate) connections: usize,
    /// A connection is closed if it sends no whole head of a request in this time.
    pub(crate) silence: Duration,
}

impl Limits {
    pub(crate) const DEFAULT: Self = Self { connections: 256, silence: Duration::from_secs(3) };
}

pub(crate) async fn serve(mut listener: TcpListener, router: Router, limits: Limits) -> std::io::Result<()> {
    let places = Arc::new(Semaphore::new(limits.connections));
    loop {
        let place = places.clone().acquire_owned().await.map_err(std::io::Error::other)?;
        // This waits out the errors of a single connection.
        let (stream, _) = axum::serve::Listener::accept(&mut listener).await;

        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(limits.silence)
            .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router.clone()));
        tokio::spawn(async move {
            // An error only says that the client has gone.
            let _ = connection.await;
            drop(place);
        });
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn idle_connections_are_closed_and_free_their_places() -> Result<(), Box<dyn std::error::Error>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let limits = Limits { connections: 1, silence: Duration::from_secs(2) };
        tokio::spawn(serve(listener, Router::new().route("/", get(async || "served")), limits));

        let mut idle = TcpStream::connect(address).await?;
        let mut client = TcpStream::connect(address).await?;
        client.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
        let mut answer = String::new();
        tokio::time::timeout(Duration::from_secs(120), client.read_to_string(&mut answer)).await??;

        assert!(answer.ends_with("served"), "{answer}");
        assert_eq!(idle.try_read(&mut [0])?, 0, "the idle one was closed before the other was served");
        Ok(idle.shutdown().await?)
    }
}
