//! Tests that cutting and healing links works, and that no namespace is left behind.

use super::*;
use crate::prerequisite::Prerequisite;
use crate::wait;
use std::io::{ErrorKind, Read};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
/// Timeout for a connection that must fail. A lost SYN is retransmitted after one second, and again after three.
const NEVER: Duration = Duration::from_millis(700);

/// A network of two hosts.
fn two() -> NamespaceNetwork {
    NamespaceNetwork::new(2).required()
}

fn listen(net: &NamespaceNetwork, host: usize) -> TcpListener {
    net.inside(host, || TcpListener::bind((address(host), 7072)).expect("nobody else is there"))
}

fn dial(net: &NamespaceNetwork, from: usize, to: usize, limit: Duration) -> std::io::Result<TcpStream> {
    net.inside(from, || TcpStream::connect_timeout(&(address(to), 7072).into(), limit))
}

#[test]
fn cut_hosts_do_not_reach_each_other_until_they_are_healed() {
    let net = two();
    let (_a, _b) = (listen(&net, 0), listen(&net, 1));
    dial(&net, 0, 1, SOON).expect("they reach each other");
    dial(&net, 1, 0, SOON).expect("they reach each other");
    net.cut(0, 1);
    for (from, to) in [(0, 1), (1, 0)] {
        assert_eq!(dial(&net, from, to, NEVER).expect_err("cut").kind(), ErrorKind::TimedOut);
    }
    net.heal(0, 1);
    dial(&net, 0, 1, SOON).expect("healed");
    dial(&net, 1, 0, SOON).expect("healed");
}

#[test]
fn one_way_cut_leaves_the_way_back() {
    let net = two();
    let sockets = [0, 1].map(|host| {
        let socket = net.inside(host, || UdpSocket::bind((address(host), 7073)).expect("nobody else is there"));
        socket.set_read_timeout(Some(NEVER)).expect("not zero");
        socket
    });
    let arrives = |from: usize, to: usize| {
        sockets[from].send_to(b"x", (address(to), 7073)).expect("sending is local");
        sockets[to].recv(&mut [0; 8]).is_ok()
    };
    assert!(arrives(0, 1) && arrives(1, 0));
    net.cut_one_way(0, 1);
    assert!(!arrives(0, 1) && arrives(1, 0));
    net.heal_all();
    assert!(arrives(0, 1) && arrives(1, 0));
}

#[test]
fn loss_takes_its_share_of_the_packets() {
    const PACKETS: usize = 2000;
    let net = two();
    let [a, b] = [0, 1].map(|host| net.inside(host, || UdpSocket::bind((address(host), 7073)).expect("free")));
    net.lose(0, 1, 30);
    b.set_read_timeout(Some(Duration::from_millis(50))).expect("not zero");
    let mut arrived = 0;
    for _ in 0..PACKETS / 100 {
        // Send few packets at a time: a full socket buffer would add its own losses to the simulated ones.
        for _ in 0..100 {
            a.send_to(b"x", (address(1), 7073)).expect("sending is local");
        }
        while b.recv(&mut [0; 8]).is_ok() {
            arrived += 1;
        }
    }
    let share = arrived as f64 / PACKETS as f64;
    assert!((0.63..0.77).contains(&share), "{share} of the packets arrived, 0.7 are expected");
}

#[test]
fn reset_ends_connections_and_refuses_new_ones() {
    let net = two();
    let listener = listen(&net, 1);
    let mut client = dial(&net, 0, 1, SOON).expect("they reach each other");
    let (_server, _) = listener.accept().expect("it was dialled");
    net.reset(0, 1);
    client.set_read_timeout(Some(SOON)).expect("not zero");
    std::io::Write::write_all(&mut client, b"x").expect("the socket takes it");
    assert_eq!(client.read(&mut [0]).expect_err("a reset").kind(), ErrorKind::ConnectionReset);
    assert_eq!(dial(&net, 0, 1, SOON).expect_err("a reset").kind(), ErrorKind::ConnectionRefused);
    net.heal(0, 1);
    dial(&net, 0, 1, SOON).expect("healed");
}

#[test]
fn process_of_a_host_has_its_address() {
    let net = two();
    let output = net.host(1).command(Path::new("ip")).args(["-4", "-o", "address"]).output().expect("ip starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(text.contains(&address(1).to_string()) && !text.contains(&address(0).to_string()), "{text}");
}

#[test]
fn nothing_is_left_after_a_drop_or_a_killed_run() {
    let net = two();
    let prefix = net.prefix.clone();
    let ours = || names().iter().filter(|name| name.starts_with(&prefix)).count();
    assert_eq!(ours(), 3, "two hosts and the switch");
    drop(net);
    assert_eq!(ours(), 0);
    // Simulate the leftovers of a killed run: no process has this pid any more.
    let mut gone = Command::new("true").spawn().expect("it starts");
    gone.wait().expect("it ends");
    let left = format!("{PREFIX}{}-0-switch", gone.id());
    ip(&["netns", "add", &left]).expect("we may");
    sweep();
    assert!(wait::until(SOON, || !names().contains(&left)));
}

#[test]
fn namespace_names_contain_the_owner_pid() {
    assert_eq!(owner("ef-test-4711-0-switch"), Some(4711));
    assert_eq!((owner("ef-test-x-0"), owner("other-4711-0")), (None, None));
}
