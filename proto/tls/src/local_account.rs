//! Asks the kernel which account is at the other end of a loopback TCP connection. Linux answers through its socket
//! diagnostics, or through `/proc` if it was built without them. If neither answers, the account is unknown.

use std::net::{IpAddr, SocketAddr};

const ROOT: u32 = 0;

/// What the kernel reports about a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SocketOwner {
    uid: u32,
    inode: u64,
}

/// Whether the connection from `peer` to this process's address `own` was opened by this process's account or by root.
pub(crate) fn is_own_account(peer: SocketAddr, own: SocketAddr) -> bool {
    find_account(peer, own).is_some_and(|uid| uid == ROOT || uid == rustix::process::geteuid().as_raw())
}

fn find_account(peer: SocketAddr, own: SocketAddr) -> Option<u32> {
    let peer = to_canonical(peer);
    let own = to_canonical(own);
    if !peer.ip().is_loopback() {
        return None;
    }

    // A kernel without diagnostics reports "not found" too, but then also about this process's end.
    let owner = match ask_diagnostics(peer, own) {
        None if ask_diagnostics(own, peer).is_none() => search_proc(peer, own),
        answer => answer,
    };
    // A socket that its process has closed has no inode, and is reported as root's regardless of its owner.
    owner.filter(|owner| owner.inode != 0).map(|owner| owner.uid)
}

fn to_canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Looks up the socket that is bound to `from` and connected to `to`. The messages are described in sock_diag(7).
#[cfg(target_os = "linux")]
fn ask_diagnostics(from: SocketAddr, to: SocketAddr) -> Option<SocketOwner> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

    const REQUEST_BYTES: u32 = 72;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;

    let family = if from.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let ports = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
    let pad_address = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let request: [&[u8]; 11] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8], // sequence number and sender
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &[0xff; 4], // any state
        &ports,
        &pad_address(from),
        &pad_address(to),
        &[0; 4],    // any interface
        &[0xff; 8], // any cookie
    ];

    // The kernel answers before `write` returns.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG)).ok()?;
    rustix::io::write(&kernel, &request.concat()).ok()?;
    let mut answer = [0u8; 88];
    let length = rustix::io::read(&kernel, &mut answer[..]).ok()?;

    // If the connection is gone, the kernel describes a listener on its port instead, which has no remote port.
    let is_found =
        length == answer.len() && answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && answer[20..24] == ports[..];
    let read_number = |at: usize| u32::from_ne_bytes([answer[at], answer[at + 1], answer[at + 2], answer[at + 3]]);
    is_found.then(|| SocketOwner { uid: read_number(80), inode: read_number(84).into() })
}

#[cfg(not(target_os = "linux"))]
fn ask_diagnostics(_: SocketAddr, _: SocketAddr) -> Option<SocketOwner> {
    None
}

/// Searches both tables, because an IPv6 socket can connect to an IPv4 address.
fn search_proc(from: SocketAddr, to: SocketAddr) -> Option<SocketOwner> {
    ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"].into_iter().find_map(|path| {
        std::fs::read_to_string(path).ok()?.lines().find_map(|line| {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let [_, local, remote, _, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
            let owner = SocketOwner { uid: uid.parse().ok()?, inode: inode.parse().ok()? };
            (parse_address(local)? == from && parse_address(remote)? == to).then_some(owner)
        })
    })
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address is printed as 32-bit words in this machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }

    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::{Shutdown, TcpListener, TcpStream};

    /// Returns the client's end, the server's end, and their addresses as the server sees them.
    fn connect(listener: &TcpListener, host: &str) -> (TcpStream, TcpStream, SocketAddr, SocketAddr) {
        let client = TcpStream::connect((host, listener.local_addr().expect("bound").port())).expect("it listens");
        let (server, peer) = listener.accept().expect("the client has connected");
        let own = server.local_addr().expect("connected");
        (client, server, peer, own)
    }

    #[test]
    fn both_sources_name_the_account_of_a_loopback_client() {
        let uid = rustix::process::geteuid().as_raw();
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        let pairs = [
            ("127.0.0.1", "127.0.0.1"),
            ("127.0.0.2", "127.0.0.2"),
            ("::1", "::1"),
            ("127.0.0.1", "::ffff:127.0.0.1"),
            ("::ffff:127.0.0.1", "127.0.0.1"),
        ];
        for (listen, host) in &pairs[..if has_ipv6 { pairs.len() } else { 2 }] {
            let listener = TcpListener::bind((*listen, 0)).expect("a free port");
            let (_client, _server, peer, own) = connect(&listener, host);
            assert_eq!(find_account(peer, own), Some(uid), "{host} to {listen}");

            let (peer, own) = (to_canonical(peer), to_canonical(own));
            let listed = search_proc(peer, own).expect("it is listed");
            assert_eq!(listed.uid, uid);
            assert!(ask_diagnostics(peer, own).is_none_or(|answer| answer == listed), "{host} to {listen}");
        }
    }

    #[test]
    fn client_that_has_closed_its_socket_is_not_taken_for_root() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let (client, mut server, peer, own) = connect(&listener, "127.0.0.1");
        client.shutdown(Shutdown::Write).expect("it is open");
        assert_eq!(server.read(&mut [0]).expect("the end of the stream"), 0);
        assert!(is_own_account(peer, own), "it still waits for an answer");

        drop(client);
        assert_eq!(find_account(peer, own), None);
    }

    #[test]
    fn listener_is_not_taken_for_a_client_that_used_its_port() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        assert_eq!(find_account(address, SocketAddr::new(address.ip(), 1)), None);
    }
}
