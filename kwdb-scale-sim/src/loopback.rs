//! Ports on the loopback address that no other program can take.

use std::io;
use std::net::Ipv4Addr;

use kwdb_scale_core::topology::Address;
use tokio::net::TcpSocket;

/// Binds a loopback address without listening on it. While the socket is kept, connections to it are refused
/// and no other program can take the port.
pub fn refusing_address() -> io::Result<(TcpSocket, Address)> {
    bind_any_port(TcpSocket::new_v4()?)
}

pub(crate) fn bind_any_port(socket: TcpSocket) -> io::Result<(TcpSocket, Address)> {
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = Address::new(socket.local_addr()?.to_string());
    Ok((socket, address))
}
