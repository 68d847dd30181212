//! The options of an object store decide where data goes, and passing faults of its link fail nothing.

use super::by;
use ef_tests::EfctlRun;
use ef_tests::proxy::LinkProxy;
use ef_tests::s3::{ACCESS_KEY, BUCKET, SECRET_KEY, TestS3Server};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const ONE_FILE: &str = "CREATE TABLE o (a INT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'json');
                        INSERT INTO o VALUES (1);";

fn declare_parquet(server: SocketAddr, bucket: &str, options: &str) -> String {
    format!(
        "CREATE TABLE t (a INT) WITH ('connector' = 'filesystem', 'format' = 'parquet', 'path' = 's3://{bucket}/t',
           'store.endpoint' = 'http://{server}', 'store.access-key' = '{ACCESS_KEY}',
           'store.secret-key' = '${{secret:s3}}'{options});"
    )
}

fn run_with_secret(work: &Path, sql: &str) -> EfctlRun {
    EfctlRun::sql(work, sql).env("EDGEFLOW_SECRET_S3", SECRET_KEY)
}

#[test]
fn endpoint_of_the_job_wins_over_the_environment_which_alone_also_works() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = TestS3Server::start();
    let other = LinkProxy::start(server.address(), 0);
    let variable = format!("http://{}", other.address());

    let sql = format!("{} INSERT INTO t VALUES (1);", declare_parquet(server.address(), BUCKET, ""));
    let run = by(&server, server.address(), work.path(), &sql, "own").env("EDGEFLOW_SECRET_S3", SECRET_KEY);
    run.env("AWS_ENDPOINT_URL_S3", &variable).done().success();
    assert_eq!(other.accepted(), 0);

    let run = EfctlRun::sql(work.path(), ONE_FILE).args(&["--state-dir", &format!("s3://{BUCKET}/other")]);
    let run = run.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
    run.env("AWS_ENDPOINT_URL_S3", &variable).done().success();
    assert!(other.accepted() > 0);
}

#[test]
fn monitored_table_in_a_missing_bucket_stalls_and_names_it() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = TestS3Server::start();
    let table = declare_parquet(server.address(), "absent", ", 'source.monitor-interval' = '100 ms'");

    let running = run_with_secret(work.path(), &format!("{table} SELECT * FROM t;")).start().expect("efctl starts");
    let is_reported = ef_tests::wait::until(ef_tests::wait::PATIENCE, || running.logged().contains("NoSuchBucket"));
    assert!(is_reported, "{}", running.logged());
}

/// Starts a relay that resets the connection for the first `resets` requests that write a manifest.
fn start_resetting_relay(server: SocketAddr, resets: Arc<AtomicUsize>) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("it is bound");

    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, _) = listener.accept()?;
            let upstream = TcpStream::connect(server)?;
            let (mut answers, mut back) = (upstream.try_clone()?, client.try_clone()?);
            let resets = resets.clone();
            std::thread::spawn(move || io::copy(&mut answers, &mut back));
            std::thread::spawn(move || forward_requests(client, upstream, &resets));
        }
    });
    address
}

/// Closing a socket with unread bytes resets its connection.
fn forward_requests(mut client: TcpStream, mut upstream: TcpStream, resets: &AtomicUsize) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = client.peek(&mut buffer)? {
        let text = String::from_utf8_lossy(&buffer[..length]);
        if text.starts_with("PUT ") && text.contains("/manifest HTTP") && resets.load(Ordering::Relaxed) > 0 {
            resets.fetch_sub(1, Ordering::Relaxed);
            break;
        }
        client.read_exact(&mut buffer[..length])?;
        upstream.write_all(&buffer[..length])?;
    }
    upstream.shutdown(Shutdown::Both)
}

#[test]
fn write_that_is_reset_five_times_fails_no_checkpoint() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = TestS3Server::start();
    let resets = Arc::new(AtomicUsize::new(5));
    let relay = start_resetting_relay(server.address(), resets.clone());

    let done = by(&server, relay, work.path(), ONE_FILE, "reset").done().success();
    assert_eq!((resets.load(Ordering::Relaxed), done.stderr.contains("cannot write")), (0, false), "{}", done.stderr);
}
