//! Shared test code for connectors and tasks.

use std::net::SocketAddr;
use tokio::net::TcpSocket;

/// A reserved loopback address with no listener: every connection is refused, and the port is not given to another
/// socket while this value lives. A server may still bind it explicitly.
pub struct ReservedPort {
    pub address: SocketAddr,
    _socket: TcpSocket,
}

impl ReservedPort {
    pub fn here() -> ReservedPort {
        let socket = TcpSocket::new_v4().expect("a socket");
        // Allow address reuse, as every listener does: two sockets may share a port as long as only one listens.
        socket.set_reuseaddr(true).expect("a new socket");
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        ReservedPort { address: socket.local_addr().expect("bound"), _socket: socket }
    }
}

/// The number of seeds for a test that takes most of a minute: `all` in `make test-long`, and a quarter otherwise.
pub fn count_seeds(all: u64) -> u64 {
    if std::env::var_os("EDGEFLOW_LONG").is_some() { all } else { all.div_ceil(4) }
}
