//! Allocates free local ports below the kernel's ephemeral range. Within that range, a client that keeps reconnecting
//! to a stopped server would occasionally get the server's port, connect to itself, and prevent the server from
//! restarting.

use rand::RngExt;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use tokio::net::TcpSocket;

const PORTS: Range<u16> = 10_000..32_000;
/// Minimum number of ports that a range must have for the tests to allocate from it.
const PORTS_MIN: u16 = 1_000;

/// Ports already allocated in this process; they are never allocated again.
static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Returns `count` ports that were free a moment ago. Another process may take one first: the server then fails to
/// bind, and is started again with new ports.
pub fn free(count: usize) -> Vec<u16> {
    let ports = below(kernels());
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut found = Vec::with_capacity(count);
    for _ in 0..ports.len() {
        if found.len() == count {
            return found;
        }
        let port = rand::rng().random_range(ports.clone());
        if !given.contains(&port) && bind_probe(port).is_ok() {
            given.insert(port);
            found.push(port);
        }
    }
    panic!("no {count} free ports on 127.0.0.1 in {ports:?}");
}

/// Binds the port without listening. A child that another thread is starting holds a copy of the socket until it calls
/// `exec`, and a listening copy would accept a test's connections in place of the server.
fn bind_probe(port: u16) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

/// The first port of the kernel's ephemeral range.
fn kernels() -> Option<u16> {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    range.split_whitespace().next()?.parse().ok()
}

/// The part of `PORTS` below the ephemeral range, or all of `PORTS` if that part is too small.
fn below(first: Option<u16>) -> Range<u16> {
    match first {
        Some(first) if first >= PORTS.start + PORTS_MIN => PORTS.start..PORTS.end.min(first),
        _ => PORTS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn open_probe_accepts_no_connection_and_does_not_block_the_server() {
        let address = (Ipv4Addr::LOCALHOST, free(1)[0]);
        let _inherited_copy = bind_probe(address.1).expect("the port is free");
        assert!(TcpStream::connect(address).is_err());

        let _server = TcpListener::bind(address).expect("the probe does not block it");
        assert!(bind_probe(address.1).is_err());
    }

    #[test]
    fn ports_are_unique_and_below_ephemeral_range() {
        let ports: Vec<u16> = (0..20).flat_map(|_| free(3)).collect();
        let distinct: BTreeSet<u16> = ports.iter().copied().collect();
        assert_eq!((ports.len(), distinct.len()), (60, 60));
        let wanted = below(kernels());
        assert!(ports.iter().all(|port| wanted.contains(port)), "{ports:?} against {wanted:?}");
        for (first, wanted) in [(32_768, 10_000..32_000), (15_000, 10_000..15_000), (1024, 10_000..32_000)] {
            assert_eq!(below(Some(first)), wanted, "the kernel's begin at {first}");
        }
    }
}
