//! Idle and stalled connections are closed in time, while the streams of users and workers stay open.

use ef_tests::ctl::EfctlClient;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::process::TestHost;
use ef_tests::wait::PATIENCE;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

fn connect_and_send(address: &str, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    stream.write_all(text.as_bytes()).expect("it is open");
    stream
}

#[test]
fn idle_connections_are_closed_and_streams_are_not() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(2, false));
    let follower = 1 - group.await_voters(2);
    group.add_workers(2, follower);
    let sql = "SET 'execution.checkpointing.interval' = '1 s';
        CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '5');
        CREATE TABLE counts (k BIGINT, c BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'blackhole');
        INSERT INTO counts SELECT n % 5, COUNT(*) FROM t GROUP BY n % 5;";
    let job = group.ctl.submit("counts", sql, &["-p", "2"]);
    group.ctl.wait_checkpoint(&job, 1);

    let addresses: Vec<_> = group.members.iter().map(|member| (member.grpc.to_string(), member.http.clone())).collect();
    let through_follower = EfctlClient::new(work.path(), TestHost::loopback(), &addresses[follower].0);
    let mut logs = through_follower.efctl_started(&["logs", &job, "--follow"]);
    let subscribe = "GET /api/v1/stream?topic=jobs HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let streams: Vec<_> = addresses.iter().map(|(_, http)| connect_and_send(http, subscribe)).collect();

    let mut idle = Vec::new();
    for (grpc, http) in &addresses {
        idle.push(connect_and_send(grpc, ""));
        idle.push(connect_and_send(grpc, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"));
        for text in ["", "GET /health HTTP/1.1\r\nHost: loc", "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"] {
            idle.push(connect_and_send(http, text));
        }
    }
    for mut connection in idle {
        connection.read_to_end(&mut Vec::new()).expect("the coordinator closes it");
    }

    // The streams are older than the idle connections. They have an event each second.
    for stream in streams {
        let events = BufReader::new(stream).lines().map_while(Result::ok).filter(|line| line.starts_with("data:"));
        assert_eq!(events.take(45).count(), 45);
    }
    assert!(!logs.ended(), "{}", logs.logged());
    assert_eq!(group.ctl.job(&job).expect("listed")["restarts"], 0);
}
