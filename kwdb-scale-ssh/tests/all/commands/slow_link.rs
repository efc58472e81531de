//! Commands through a link that is slower than their output.

use std::time::Duration;

use kwdb_scale_core::ports::{Command, HostTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::command;
use crate::sshd::{Sshd, installed, n1, transport};

/// Passes on the server's bytes at 4 Mbit/s at most.
async fn relay_slowly(listener: TcpListener, port: u16) {
    let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
    let (mut from_server, mut to_server) =
        TcpStream::connect(("127.0.0.1", port)).await.unwrap().into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });

    let mut buffer = [0; 5000];
    while let Ok(length @ 1..) = from_server.read(&mut buffer).await
        && to_client.write_all(&buffer[..length]).await.is_ok()
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn output_that_arrives_long_after_the_exit_is_read_whole_or_is_an_error() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, "");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(relay_slowly(listener, sshd.port));

    let host = sshd.host().port(port);
    let file = sshd.known_hosts();
    let keys = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, keys.replace(&format!(":{}", sshd.port), &format!(":{port}"))).unwrap();

    let large = Command { output_cap: 8 << 20, ..command("head -c 3900000 /dev/zero") };
    let transport = transport(host);
    let output = transport.run(&n1(), &large.deadline(Duration::from_secs(600))).await.unwrap();
    assert_eq!((output.stdout.len(), output.truncated), (3_900_000, false));

    // This fits into SSH's window, so the command exits at once. Two of them need 8 s on the link.
    let hurried = Command { output_cap: 8 << 20, ..command("head -c 2000000 /dev/zero") }
        .deadline(Duration::from_secs(3));
    let host = n1();
    let results = tokio::join!(transport.run(&host, &hurried), transport.run(&host, &hurried));
    for output in [results.0, results.1].into_iter().flatten() {
        assert_eq!(output.stdout.len(), 2_000_000);
    }
}
