//! A job that reads a webhook and prints its rows, and a sender for it.

use ef_tests::servers::ports;
use ef_tests::table::{json, objects};
use ef_tests::wait::PATIENCE;
use ef_tests::{EfctlRun, RunningEfctl};
use flate2::{Compression, write::GzEncoder};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use tempfile::TempDir;

pub struct WebhookJob {
    pub work: TempDir,
    pub address: String,
    sql: String,
}

impl WebhookJob {
    /// The job has a table `bad` for the option `error.table`. It takes a checkpoint only when it is stopped.
    pub fn new(columns: &str, options: &str) -> WebhookJob {
        let address = format!("127.0.0.1:{}", ports::free(1)[0]);
        let sql = format!(
            "SET 'execution.checkpointing.interval' = '1 h';
             CREATE TABLE bad (raw STRING, error STRING) WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'json');
             CREATE TABLE t ({columns}) WITH ('connector' = 'http', 'listen' = '{address}', {options});
             SELECT * FROM t"
        );

        WebhookJob { work: tempfile::tempdir().expect("a temporary directory"), address, sql }
    }

    pub fn filter_rows(self, condition: &str) -> WebhookJob {
        WebhookJob { sql: format!("{} WHERE {condition}", self.sql), ..self }
    }

    pub fn start(&self, args: &[&str]) -> RunningEfctl {
        let run = EfctlRun::sql(self.work.path(), &self.sql).args(&[
            "--state-dir",
            "state",
            "--summary-json",
            "summary.json",
        ]);
        let mut running = run.args(args).start().expect("efctl starts");

        running.until(|| TcpStream::connect(&self.address).is_ok()).expect("it listens");
        assert!(!running.ended(), "{}", running.logged());
        running
    }

    pub fn open_connection(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.address).expect("it listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        stream
    }

    /// Returns the status of the response.
    pub fn post_body(&self, path: &str, encoding: &str, body: &[u8]) -> u16 {
        send_post(&self.open_connection(), path, encoding, body).expect("a response")
    }

    #[track_caller]
    pub fn deliver_text(&self, text: &str) {
        assert_eq!(self.post_body("/", "identity", text.as_bytes()), 204);
    }

    pub fn read_errors(&self) -> String {
        ef_tests::rows::directory(&self.work.path().join("bad"))
    }
}

/// Returns the status of the response, or None if the server has closed the connection.
pub fn send_post(mut stream: &TcpStream, path: &str, encoding: &str, body: &[u8]) -> Option<u16> {
    let length = body.len();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Encoding: {encoding}\r\nContent-Length: {length}\r\n\r\n"
    );
    stream.write_all(&[head.as_bytes(), body].concat()).ok()?;

    read_head(stream).first()?.split(' ').nth(1)?.parse().ok()
}

/// The first line and the headers of a request or a response.
pub fn read_head(stream: &TcpStream) -> Vec<String> {
    BufReader::new(stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect()
}

pub fn compress_text(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(text.as_bytes()).expect("it writes to memory");
    encoder.finish().expect("it writes to memory")
}

/// Waits until the job has printed at least `count` rows.
#[track_caller]
pub fn await_rows(running: &mut RunningEfctl, count: usize) {
    let has_rows = |running: &RunningEfctl| running.printed().matches('\n').count() >= count;
    ef_tests::wait::until(PATIENCE, || has_rows(running) || running.ended());

    assert!(has_rows(running), "expected {count} rows:\n{}{}", running.printed(), running.logged());
}

/// Stops a job that has `--summary-json summary.json`, and returns its output and its summary.
#[track_caller]
pub fn stop_job(running: RunningEfctl, work: &Path) -> (String, Value) {
    running.signal(libc::SIGTERM);
    let finished = running.wait().expect("efctl ends");
    assert_eq!(finished.code, Some(130), "{}", finished.stderr);

    (finished.stdout, json(&work.join("summary.json")))
}

/// Compares JSON lines with an array that has the values of `columns` for each row.
#[track_caller]
pub fn assert_rows(printed: &str, columns: &[&str], expected: &Value) {
    let rows = objects(printed);
    let found: Value =
        rows.iter().map(|row| columns.iter().map(|column| row[*column].clone()).collect::<Value>()).collect();

    assert_eq!(found.to_string(), expected.to_string());
}
