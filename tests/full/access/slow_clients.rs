//! Silent and slow clients keep no other client out, and leave the jobs their file descriptors. No test here waits for a
//! timeout: a client that is still connected at the end shows that none has passed.

use super::server::LocalServer;
use ef_tests::EfctlRun;
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::ask;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

/// Opens connections that send `start` and then nothing.
fn open_stalled(address: &str, count: usize, start: &[u8]) -> Vec<TcpStream> {
    let open = |_| {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.write_all(start).expect("it is open");
        stream
    };
    (0..count).map(open).collect()
}

/// Whether the server has left the connection open. Discards what it has sent.
fn is_open(mut stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("a socket");
    stream.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn start_webhook(server: &LocalServer) -> String {
    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let options = format!("'connector' = 'http', 'listen' = '{address}', 'format' = 'json'");
    server.owner.submit("hook", &format!("CREATE TABLE t (n INT) WITH ({options}); SELECT * FROM t;"), &[]);
    assert!(wait::until(PATIENCE, || TcpStream::connect(&address).is_ok()));
    address
}

#[test]
fn more_idle_connections_than_file_descriptors_stop_no_job_and_no_client() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = LocalServer::start(work.path(), "ulimit -n 256", &[]);
    let sql = "SET 'execution.checkpointing.interval' = '200 ms';
        CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '50');
        CREATE TABLE kept (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
        INSERT INTO kept SELECT n FROM t;";
    let job = server.owner.submit("numbers", sql, &[]);
    server.owner.wait_checkpoint(&job, 1);
    let (grpc, http) = (&server.ready["grpc"], &server.ready["http"]);

    let silent = open_stalled(grpc, 100, b"");
    let _half_sent = open_stalled(http, 100, b"GET /health HTTP/1.1\r\nHost: loc");
    let kept_alive = open_stalled(http, 100, b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n");

    assert_eq!(ask(http, "GET", "/api/v1/jobs", &[], "").expect("it answers").status, 200);
    EfctlRun::new(work.path(), &["get", "jobs"]).env("EFCTL_COORDINATOR", grpc).done().success();
    assert!(!is_open(&silent[0]) && is_open(&kept_alive[99]));

    let last = server.owner.job(&job).expect("listed")["last_checkpoint"].as_u64().expect("a number");
    assert_eq!(server.owner.wait_checkpoint(&job, last + 2)["restarts"], 0);
    assert!(!server.process.tail(1_000).contains("Too many open files"), "{}", server.process.tail(20));
}

#[test]
fn stalled_handshakes_keep_no_client_out() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = LocalServer::start(work.path(), "true", &["--tls"]);
    let token = server.create_token(&["--role", "viewer", "--name", "anna"]);

    let silent = open_stalled(&server.ready["grpc"], 600, b"");
    let url = format!("https://{}", server.ready["grpc"]);
    EfctlRun::new(work.path(), &["get", "jobs"])
        .env("EFCTL_COORDINATOR", url)
        .env("EFCTL_TOKEN", token)
        .done()
        .success();
    assert!(is_open(&silent[599]));
}

#[test]
fn stalled_bodies_and_headers_delay_no_request_to_a_webhook() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = LocalServer::start(work.path(), "true", &[]);
    let address = start_webhook(&server);
    let post = |body: &str| ask(&address, "POST", "/", &[], body).expect("it answers").status;
    let chunked = "POST / HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";

    let small = open_stalled(&address, 40, format!("{chunked}2\r\n{{\"\r\n").as_bytes());
    assert_eq!(post(r#"{"n":1}"#), 204);
    assert!(small.iter().all(is_open));

    // Each of these reserves the memory for a whole message, of which there is enough for 32.
    let padding = " ".repeat(0x11000);
    let large = open_stalled(&address, 40, format!("{chunked}11000\r\n{padding}\r\n").as_bytes());
    assert_eq!(post(r#"{"n":2}"#), 204);
    assert_eq!(post(&format!("{{\"n\":3{padding}}}")), 204);
    assert!(large.iter().any(is_open));

    let headers = open_stalled(&address, 300, b"POST / HTTP/1.1\r\nHost: loc");
    assert_eq!(post(r#"{"n":4}"#), 204);
    assert!(is_open(&headers[299]));
}
