//! The HTTP port: `/health` and `/health?ready=1`, the paths that need no session on a secure cluster. KWDB
//! V3.2.1.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio_rustls::TlsAcceptor;

use crate::pgwire::{Stream, TLS_HANDSHAKE, with_prefix};

/// The result of `/health?ready=1`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Readiness {
    Ready,
    Not(&'static str),
}

const MAX_HEAD: u64 = 16 << 10;

/// Serves one HTTP connection until it closes. A secure node, which has `tls`, also answers `/health` without
/// TLS.
pub(crate) async fn serve<S: Stream>(
    mut stream: S,
    tls: Option<TlsAcceptor>,
    readiness: impl Fn() -> Readiness,
) -> io::Result<()> {
    // Look at the first byte, and put it back.
    let first = stream.read_u8().await?;
    let stream = with_prefix(vec![first], stream);
    match tls {
        Some(acceptor) if first == TLS_HANDSHAKE => {
            let stream = acceptor.accept(stream).await?;
            serve_requests(stream, OtherPaths::NotFound, readiness).await
        }
        Some(_) => serve_requests(stream, OtherPaths::RedirectToHttps, readiness).await,
        None => serve_requests(stream, OtherPaths::NotFound, readiness).await,
    }
}

/// The response to every path except `/health`.
#[derive(Clone, Copy)]
enum OtherPaths {
    NotFound,
    RedirectToHttps,
}

struct Request {
    /// The path and the query.
    target: String,
    host: String,
    closes_connection: bool,
}

async fn serve_requests<S: Stream>(
    stream: S,
    other_paths: OtherPaths,
    readiness: impl Fn() -> Readiness,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(request) = read_request(&mut stream).await? {
        let answer = respond(&request, other_paths, &readiness);
        stream.write_all(answer.as_bytes()).await?;
        stream.flush().await?;

        if request.closes_connection {
            return stream.shutdown().await;
        }
    }
    Ok(())
}

/// Reads a request line and its headers. Returns `None` at the end of the stream.
async fn read_request<S: Stream>(stream: &mut BufReader<S>) -> io::Result<Option<Request>> {
    let mut head = stream.take(MAX_HEAD);
    let mut request_line = String::new();
    if head.read_line(&mut request_line).await? == 0 {
        return Ok(None);
    }
    let mut request = Request {
        target: request_line.split_whitespace().nth(1).unwrap_or_default().to_owned(),
        host: String::new(),
        closes_connection: request_line.ends_with("HTTP/1.0\r\n"),
    };

    // An empty line ends the headers.
    let mut header = String::new();
    while head.read_line(&mut header).await? > "\r\n".len() {
        let (name, value) = header.split_once(':').unwrap_or_default();
        match name.to_ascii_lowercase().as_str() {
            "host" => value.trim().clone_into(&mut request.host),
            "connection" => request.closes_connection |= value.trim().eq_ignore_ascii_case("close"),
            _ => {}
        }
        header.clear();
    }
    Ok(Some(request))
}

fn respond(request: &Request, other_paths: OtherPaths, readiness: &impl Fn() -> Readiness) -> String {
    let Request { target, host, .. } = request;
    let (path, query) = target.split_once('?').unwrap_or((target.as_str(), ""));
    let asks_readiness = query.split('&').any(|parameter| matches!(parameter, "ready=1" | "ready=true"));

    match (path, other_paths) {
        ("/health", _) if asks_readiness => match readiness() {
            Readiness::Ready => response("200 OK", HEALTHY),
            Readiness::Not(why) => unavailable_response(why),
        },
        ("/health", _) => response("200 OK", HEALTHY),
        (_, OtherPaths::RedirectToHttps) => format!(
            "HTTP/1.1 307 Temporary Redirect\r\nLocation: https://{host}{target}\r\nContent-Length: 0\r\n\r\n"
        ),
        (_, OtherPaths::NotFound) => response("404 Not Found", "Not Found\n"),
    }
}

const HEALTHY: &str = "{\n\n}";

fn unavailable_response(message: &str) -> String {
    let body = format!(
        "{{\n  \"error\": \"{message}\",\n  \"message\": \"{message}\",\n  \"code\": 14,\n  \"details\": [\n  ]\n}}"
    );
    response("503 Service Unavailable", &body)
}

fn response(status: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nCache-Control: no-cache\r\nContent-Type: application/json\r\n\
         X-Frame-Options: DENY\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn get(target: &str, readiness: Readiness) -> String {
        let (mut client, server) = tokio::io::duplex(4096);
        let request = format!("GET {target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let no_tls = None;
        serve(server, no_tls, || readiness).await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn health_succeeds_but_readiness_fails_while_the_node_is_not_ready() {
        let answer = get("/health", Readiness::Not("node is waiting")).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"));

        let answer = get("/health?ready=1", Readiness::Not("node is shutting down")).await;
        assert!(answer.starts_with("HTTP/1.1 503 Service Unavailable\r\n"));
        assert!(answer.contains(r#""message": "node is shutting down""#));
    }

    #[tokio::test]
    async fn ready_node_answers_the_readiness_probe_with_empty_json() {
        let answer = get("/health?ready=1", Readiness::Ready).await;
        let empty_json_body = "\r\n\r\n{\n\n}";
        assert!(answer.ends_with(empty_json_body));
    }

    #[tokio::test]
    async fn unknown_path_is_not_found() {
        assert!(get("/nowhere", Readiness::Ready).await.starts_with("HTTP/1.1 404"));
    }
}
