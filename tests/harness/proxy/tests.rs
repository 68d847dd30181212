//! Each kind of fault has the same effect on the sockets as on a real network.

use super::*;
use crate::wait;
use std::io::{Read, Write};
use std::net::TcpListener as StdListener;
use std::net::TcpStream as StdStream;
use std::thread::JoinHandle;

const SOON: Duration = Duration::from_secs(10);
/// How long a test waits before it concludes that no bytes will arrive.
const A_WHILE: Duration = Duration::from_millis(200);

/// A TCP proxy with one client connection through it. When destructuring, bind every field: dropping one closes the link.
struct ProxiedConnection {
    proxy: LinkProxy,
    client: StdStream,
    server: StdStream,
    listener: StdListener,
}

fn pair(before: impl FnOnce(&LinkProxy)) -> ProxiedConnection {
    let listener = StdListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let proxy = LinkProxy::start(listener.local_addr().expect("it is bound"), 7);
    before(&proxy);
    let client = StdStream::connect(proxy.address()).expect("it listens");
    let (server, _) = listener.accept().expect("the proxy dials");
    for socket in [&client, &server] {
        socket.set_read_timeout(Some(SOON)).expect("not zero");
        socket.set_nodelay(true).expect("a TCP socket");
    }
    ProxiedConnection { proxy, client, server, listener }
}

fn receive(socket: &mut StdStream, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    socket.read_exact(&mut bytes).expect("it comes in time");
    bytes
}

#[track_caller]
fn nothing_comes(socket: &mut StdStream) {
    socket.set_read_timeout(Some(A_WHILE)).expect("not zero");
    let error = socket.read(&mut [0]).expect_err("neither bytes nor the end");
    assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{error}");
    socket.set_read_timeout(Some(SOON)).expect("not zero");
}

/// Whether a new connection is reset. The reset may arrive before `connect` returns.
fn is_reset(proxy: &LinkProxy) -> bool {
    let read = StdStream::connect(proxy.address()).and_then(|mut socket| {
        socket.set_read_timeout(Some(SOON))?;
        socket.read(&mut [0])
    });
    read.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

/// Sends on another thread, because the bytes may not all fit into the buffers.
fn send(socket: &StdStream, bytes: Vec<u8>) -> JoinHandle<()> {
    let mut socket = socket.try_clone().expect("a descriptor more");
    std::thread::spawn(move || socket.write_all(&bytes).expect("it is read at the other end"))
}

fn pattern(length: usize) -> Vec<u8> {
    (0..length).map(|i| (i * 31 + i / 251) as u8).collect()
}

#[test]
fn bytes_and_their_end_get_through_both_ways() {
    let ProxiedConnection { proxy, mut client, mut server, .. } = pair(|_| {});
    let sent = pattern(3 << 20);
    let sending = [send(&client, sent.clone()), send(&server, sent.clone())];
    assert!(receive(&mut server, sent.len()) == sent && receive(&mut client, sent.len()) == sent);
    sending.into_iter().for_each(|thread| thread.join().expect("sent"));
    client.shutdown(std::net::Shutdown::Write).expect("open");
    assert_eq!(server.read(&mut [0]).expect("the end"), 0);
    // The direction from server to client is still open.
    server.write_all(b"after").expect("open");
    assert_eq!(receive(&mut client, 5), b"after");
    assert_eq!(proxy.bytes(), 2 * sent.len() as u64 + 5);
    drop(server);
    assert!(wait::until(SOON, || proxy.open() == 0));
}

#[test]
fn delay_counts_per_piece_and_not_per_byte() {
    let line = LinkConditions {
        delay: Duration::from_millis(1500),
        jitter: Duration::from_millis(50),
        ..LinkConditions::default()
    };
    let ProxiedConnection { proxy, mut client, mut server, .. } =
        pair(|proxy| proxy.set(ProxyDirection::ToServer, line));
    let began = Instant::now();
    let sent = pattern(200 << 10);
    let sending = send(&client, sent.clone());
    assert!(receive(&mut server, sent.len()) == sent, "nothing is lost or out of order");
    sending.join().expect("sent");
    let took = began.elapsed();
    assert!(took >= Duration::from_millis(1500), "{took:?}");

    // The delays of chunks do not add up.
    let now = tokio::time::Instant::now();
    let rng = SmallRng::seed_from_u64(1);
    let mut buffer = DelayBuffer { pieces: VecDeque::new(), bytes: 0, line_free_at: now, last_due: now, rng };
    sent.chunks(1024).for_each(|chunk| buffer.push(chunk.into(), &line, now));
    assert!(buffer.last_due <= now + line.delay + line.jitter);

    // The other direction has no delay.
    proxy.set(ProxyDirection::ToServer, LinkConditions { delay: Duration::from_secs(3600), ..line });
    server.write_all(b"back").expect("open");
    assert_eq!(receive(&mut client, 4), b"back");
}

#[test]
fn jitter_is_the_same_for_the_same_seed() {
    let line = LinkConditions { jitter: Duration::from_millis(80), ..LinkConditions::default() };
    let now = Instant::now();
    let dues = |seed: u64| -> Vec<Duration> {
        let rng = SmallRng::seed_from_u64(seed);
        let mut held = DelayBuffer { pieces: VecDeque::new(), bytes: 0, line_free_at: now, last_due: now, rng };
        (0..50).for_each(|i| held.push(vec![0; 10], &line, now + Duration::from_millis(10 * i)));
        held.pieces.iter().map(|(due, _)| *due - now).collect()
    };
    assert_eq!(dues(1), dues(1));
    assert_ne!(dues(1), dues(2));
    assert!(dues(1).is_sorted(), "pieces do not overtake each other");
}

#[test]
fn bandwidth_is_shared_by_what_is_sent() {
    let line = LinkConditions { bytes_per_second: Some(200 << 10), ..LinkConditions::default() };
    let ProxiedConnection { proxy: _link, client, mut server, .. } =
        pair(|proxy| proxy.set(ProxyDirection::ToServer, line));
    let began = Instant::now();
    let sending = send(&client, pattern(100 << 10));
    receive(&mut server, 100 << 10);
    sending.join().expect("sent");
    assert!(began.elapsed() >= Duration::from_millis(450), "{:?}", began.elapsed());
}

#[test]
fn silent_direction_keeps_both_ends_and_all_bytes() {
    let ProxiedConnection { proxy, mut client, mut server, .. } = pair(|_| {});
    proxy.silence(ProxyDirection::ToServer);
    client.write_all(b"held").expect("the socket takes it");
    nothing_comes(&mut server);
    server.write_all(b"answer").expect("open");
    assert_eq!(receive(&mut client, 6), b"answer", "the other direction goes on");
    proxy.heal();
    assert_eq!(receive(&mut server, 4), b"held");
}

#[test]
fn end_of_one_side_is_hidden_while_the_link_is_silent() {
    let ProxiedConnection { proxy, mut client, server, .. } = pair(|_| {});
    proxy.stall();
    drop(server);
    nothing_comes(&mut client);
    proxy.heal();
    assert_eq!(client.read(&mut [0]).expect("the end"), 0);
}

#[test]
fn stalled_sender_blocks_and_then_resumes() {
    let ProxiedConnection { proxy, client, mut server, .. } = pair(|proxy| proxy.stall());
    let sent = pattern(16 << 20);
    let sending = send(&client, sent.clone());
    nothing_comes(&mut server);
    assert!(!sending.is_finished(), "more than the sockets and the proxy hold");
    proxy.heal();
    assert!(receive(&mut server, sent.len()) == sent);
    sending.join().expect("sent");
}

#[test]
fn cut_resets_both_ends_and_those_who_dial_again_until_it_is_healed() {
    let ProxiedConnection { proxy, mut client, mut server, listener } = pair(|_| {});
    proxy.cut();
    for socket in [&mut client, &mut server] {
        assert_eq!(socket.read(&mut [0]).expect_err("a reset, not an end").kind(), ErrorKind::ConnectionReset);
    }
    assert!(is_reset(&proxy));
    proxy.heal();
    let mut third = StdStream::connect(proxy.address()).expect("the proxy is still there");
    let (mut server, _) = listener.accept().expect("the proxy dials");
    third.write_all(b"hello").expect("open");
    assert_eq!(receive(&mut server, 5), b"hello");
    assert_eq!(proxy.accepted(), 3);
}

#[test]
fn server_that_is_down_is_a_reset() {
    let listener = StdListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let proxy = LinkProxy::start(listener.local_addr().expect("it is bound"), 7);
    drop(listener);
    assert!(is_reset(&proxy));
}
