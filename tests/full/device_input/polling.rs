//! A polled URL is read with all its pages, only when it has changed, and no more often than its server allows.

use super::job::{assert_rows, await_rows, read_head, stop_job};
use ef_tests::{EfctlRun, RunningEfctl};
use serde_json::json;
use std::io::Write;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

const INTERVAL: &str = ", 'scan.interval' = '10 ms'";
const MODIFIED: &str = "Wed, 01 Jul 2026 10:00:00 GMT";

struct PolledServer {
    work: TempDir,
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl PolledServer {
    /// `respond` gets a request's number and head. It returns the status with any headers, and the value of the body's row.
    fn start(respond: impl Fn(usize, &str) -> (String, Option<usize>) + Send + 'static) -> PolledServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}/rows", listener.local_addr().expect("bound"));
        let requests = Arc::new(Mutex::new(Vec::new()));

        let received = requests.clone();
        std::thread::spawn(move || {
            for (number, mut stream) in listener.incoming().flatten().enumerate() {
                let request = read_head(&stream).join("\n");
                let (head, value) = respond(number, &request);
                received.lock().expect("no panic").push(request);

                let body = value.map(|n| json!([{"n": n}]).to_string()).unwrap_or_default();
                let _ = write!(
                    stream,
                    "HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                );
            }
        });

        PolledServer { work: tempfile::tempdir().expect("a temporary directory"), url, requests }
    }

    fn list_requests(&self) -> Vec<String> {
        self.requests.lock().expect("no panic").clone()
    }

    fn prepare_job(&self, options: &str) -> EfctlRun {
        let url = &self.url;
        let sql = format!(
            "CREATE TABLE t (n INT) WITH ('connector' = 'http', 'url' = '{url}', 'format' = 'json'{options}); SELECT * FROM t"
        );

        EfctlRun::sql(self.work.path(), &sql).args(&["--summary-json", "summary.json"])
    }

    /// Starts or resumes the job, and waits for `count` further requests.
    fn await_requests(&self, count: usize) -> RunningEfctl {
        let total = self.list_requests().len() + count;
        let mut running = self.prepare_job(INTERVAL).args(&["--state-dir", "state"]).start().expect("efctl starts");

        running.until(|| self.list_requests().len() >= total).expect("it polls");
        running
    }

    fn poll_rows(&self, requests: usize) -> String {
        stop_job(self.await_requests(requests), self.work.path()).0
    }
}

fn serve_three_pages(_: usize, request: &str) -> (String, Option<usize>) {
    let page = (2..=3).find(|page| request.starts_with(&format!("GET /rows?page={page} "))).unwrap_or(1);
    let next = if page < 3 { format!(", <?page={}>; rel=\"next\"", page + 1) } else { String::new() };

    (format!("200 OK\r\nETag: \"{page}\"\r\nLink: </rows>; rel=\"first\"{next}"), Some(page))
}

#[test]
fn links_to_the_next_page_are_followed() {
    let server = PolledServer::start(serve_three_pages);
    let read_once = |options| server.prepare_job(options).done().success().stdout;

    assert_rows(&read_once(""), &["n"], &json!([[1], [2], [3]]));
    assert_rows(&read_once(", 'scan.max-pages' = '2'"), &["n"], &json!([[1], [2]]));
    assert_rows(&server.poll_rows(10), &["n"], &json!([[1], [2], [3]]));
}

#[test]
fn links_in_a_circle_or_to_another_server_are_reported() {
    let other = PolledServer::start(serve_three_pages);

    for (link, cause) in [("/rows".into(), "has not led to an end"), (other.url.clone(), "leads to another server")] {
        let server = PolledServer::start(move |_, _| (format!("200 OK\r\nLink: <{link}>; rel=next"), Some(1)));
        let finished = server.prepare_job("").done();
        assert!(finished.code != Some(0) && finished.stderr.contains(cause), "{finished:?}");
    }

    assert!(other.list_requests().is_empty());
}

#[test]
fn etag_survives_a_restart() {
    let server = PolledServer::start(|_, request| match request.contains("if-none-match: \"a\"") {
        true => ("304 Not Modified".into(), None),
        false => ("200 OK\r\nETag: \"a\"".into(), Some(1)),
    });

    assert_rows(&server.poll_rows(3), &["n"], &json!([[1]]));
    assert_eq!(server.poll_rows(3), "");
}

#[test]
fn full_response_with_the_same_etag_is_read_once() {
    let server = PolledServer::start(|number, _| {
        let version = usize::from(number >= 3);
        (format!("200 OK\r\nETag: \"{version}\""), Some(version))
    });

    assert_rows(&server.poll_rows(7), &["n"], &json!([[0], [1]]));
}

#[test]
fn full_response_with_the_same_date_and_body_is_read_once() {
    let server = PolledServer::start(|number, _| {
        (
            format!("200 OK\r\nDate: Wed, 01 Jul 2026 11:00:00 GMT\r\nLast-Modified: {MODIFIED}"),
            Some(usize::from(number >= 3)),
        )
    });

    assert_rows(&server.poll_rows(7), &["n"], &json!([[0], [1]]));
    assert!(server.list_requests()[1].contains(&format!("if-modified-since: {MODIFIED}")));
}

#[test]
fn retry_after_delays_the_next_poll_but_not_a_stop() {
    let server = PolledServer::start(|number, _| match number {
        0 => ("429 Too Many Requests\r\nRetry-After: 1".into(), None),
        1 => ("200 OK".into(), Some(1)),
        _ => ("429 Too Many Requests\r\nRetry-After: 3600".into(), None),
    });

    let mut running = server.await_requests(3);
    await_rows(&mut running, 1);
    ef_tests::wait::lasting(Duration::from_millis(500));
    stop_job(running, server.work.path());

    assert_eq!(server.list_requests().len(), 3);
}

#[test]
fn single_read_is_retried_on_each_page() {
    let server = PolledServer::start(|number, request| match number {
        0 | 2 => ("503 Service Unavailable".into(), None),
        _ => serve_three_pages(number, request),
    });

    assert_rows(&server.prepare_job("").done().success().stdout, &["n"], &json!([[1], [2], [3]]));
}
