//! A webhook refuses a body that it cannot decompress, and serves more senders than it keeps connections.

use super::job::{WebhookJob, assert_rows, await_rows, compress_text, read_head, send_post, stop_job};
use ef_tests::ctl::EfctlClient;
use ef_tests::process::TestHost;
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use serde_json::json;
use std::io::Write;
use std::net::TcpStream;

const SENDERS: usize = 300;

#[test]
fn unreadable_encodings_are_refused_before_they_are_acknowledged() {
    let job = WebhookJob::new("n BIGINT", "'format' = 'influx'");
    let mut running = job.start(&[]);
    let point = compress_text("m n=1i");
    let deflated = &point[10..point.len() - 8];
    let oversized = compress_text(&"\n".repeat(1 << 20)).repeat(17);

    assert_eq!(job.post_body("/", "deflate", deflated), 415);
    assert_eq!(job.post_body("/", "gzip", &oversized), 413);
    assert_eq!(job.post_body("/", "gzip", &point[..point.len() - 4]), 400);
    assert_eq!(job.post_body("/", "gzip", &point), 204);

    await_rows(&mut running, 1);
    let (printed, summary) = stop_job(running, job.work.path());
    assert_rows(&printed, &["n"], &json!([[1]]));
    assert_eq!([&summary["bad_rows"], &summary["connection_errors"]], [0, 3]);
}

#[test]
fn all_keep_alive_senders_are_served_and_their_number_is_reported() {
    let job = WebhookJob::new("n BIGINT", "'format' = 'influx', 'listen.max-rate' = '100000'");
    let coordinator = format!("127.0.0.1:{}", ports::free(1)[0]);
    let mut running = job.start(&["--listen", &coordinator, "--http", "127.0.0.1:0"]);
    let mut connections: Vec<Option<TcpStream>> = (0..SENDERS).map(|_| None).collect();

    for n in 0..2 * SENDERS {
        let post_point = |stream: &TcpStream| send_post(stream, "/", "identity", format!("m n={n}i").as_bytes());
        let connection = &mut connections[n % SENDERS];
        let status =
            connection.as_ref().and_then(post_point).or_else(|| post_point(connection.insert(job.open_connection())));
        assert_eq!(status, Some(204), "request {n}");
    }

    let ctl = EfctlClient::new(job.work.path(), TestHost::loopback(), &coordinator);
    let ask_why = || ctl.efctl(&["why", "job"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(wait::until(PATIENCE, || ask_why().contains("more than 192 connections")), "{}", ask_why());
    await_rows(&mut running, 2 * SENDERS);
    assert_rows(&stop_job(running, job.work.path()).0, &["n"], &(0..2 * SENDERS).map(|n| json!([n])).collect());
}

#[test]
fn silent_connections_are_closed_for_a_sender_but_a_request_in_progress_is_not() {
    let job = WebhookJob::new("n BIGINT", "'format' = 'influx'");
    let _running = job.start(&[]);
    let mut slow = job.open_connection();
    slow.write_all(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 6\r\n\r\nm n").expect("it is open");
    let _silent: Vec<_> = (0..SENDERS).map(|_| job.open_connection()).collect();

    job.deliver_text("m n=1i");

    // If that sender had waited for the timeout of the silent connections, the older request would have timed out too.
    slow.write_all(b"=2i").expect("it is open");
    assert_eq!(read_head(&slow)[0], "HTTP/1.1 204 No Content");
}

#[test]
fn only_the_first_undecodable_message_is_logged() {
    let job = WebhookJob::new("n INT", "'format' = 'json'");
    let mut running = job.start(&[]);

    for body in ["first", "second", "{\"n\": 1}"] {
        job.deliver_text(body);
    }
    await_rows(&mut running, 1);

    let logged = running.logged();
    assert!(logged.contains("`first`, is not a valid row") && !logged.contains("`second`, is not"), "{logged}");
}
