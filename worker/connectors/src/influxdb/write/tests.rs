//! Tests of requests, and of responses that name rejected rows.

use super::*;
use crate::connector::TableDeclaration;
use crate::delivery::testing::{self, schema};
use crate::http::testing::{MockResponse, ReceivedRequest, ok, place_with, service};
use crate::influxdb::InfluxDbConnector;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, TimestampMillisecondArray};
use ef_proto::ids::Epoch;
use ef_proto::schema::{DataType, TimestampUnit};
use std::sync::Arc;

/// Writes points 1 to 5 and waits. Returns the received requests, the number of dropped rows, and the error.
fn write(
    does: impl Fn(usize, &ReceivedRequest) -> MockResponse + Send + Sync + 'static,
    more: &[(&str, &str)],
) -> (Vec<ReceivedRequest>, u64, Option<String>) {
    let (url, said) = service(does);
    let columns = schema(&[("n", DataType::Int64), ("ts", DataType::Timestamp(TimestampUnit::Milli))]);
    let table = TableDeclaration { name: "t", columns: &columns, primary_key: &["ts".to_owned()], changelog: false };
    let (place, _directory) = place_with("hunter2");
    let pairs = [&[("url", url.as_str())][..], more].concat();
    let mut sink = testing::open(&InfluxDbConnector, table, &pairs, &place).expect("it opens");
    let columns_of: Vec<ArrayRef> =
        vec![Arc::new(Int64Array::from_iter_values(1..6)), Arc::new(TimestampMillisecondArray::from_iter_values(1..6))];
    sink.write(&RecordBatch::try_new(columns.to_arrow(), columns_of).expect("columns match")).expect("gathered");
    let error = sink.prepare(Epoch(1)).err().map(|error| error.message);
    (said.try_iter().collect(), sink.rows_dropped(), error)
}

const LINES: &str = "t n=1i 1\nt n=2i 2\nt n=3i 3\nt n=4i 4\nt n=5i 5\n";

#[test]
fn request_has_the_bucket_the_token_and_the_lines() {
    let more = [("bucket", "a b"), ("org", "o"), ("token", "${secret:token}")];
    let (got, dropped, error) = write(|_, _| MockResponse::Responds(204, "", String::new()), &more);
    assert_eq!((got.len(), dropped, error), (1, 0, None));
    assert_eq!(got[0].line, "POST /in/api/v2/write?bucket=a%20b&org=o&precision=ms HTTP/1.1");
    assert_eq!((got[0].headers["authorization"].as_str(), got[0].body.as_str()), ("Token hunter2", LINES));
    let login = [("username", "u"), ("password", "${secret:token}")];
    assert_eq!(write(|_, _| ok(), &login).0[0].headers["authorization"], "Basic dTpodW50ZXIy");
}

#[test]
fn the_row_that_is_refused_is_named_and_the_others_arrive() {
    let does = |_: usize, got: &ReceivedRequest| match got.body.lines().position(|line| line.contains("n=3i")) {
        Some(at) => MockResponse::Responds(400, "", format!("{{\"message\":\"no\",\"line\":{}}}", at + 1)),
        None => ok(),
    };
    let (_, _, error) = write(does, &[]);
    let error = error.expect("it fails the job");
    assert!(error.contains("400 Bad Request") && error.ends_with("the row is t n=3i 3"), "{error}");
    let (got, dropped, error) = write(does, &[("sink.on-client-error", "drop")]);
    assert_eq!((dropped, error), (1, None));
    assert_eq!(got.last().expect("two came").body, LINES.replace("t n=3i 3\n", ""));
}

#[test]
fn rows_of_a_partial_write_are_counted() {
    let answer = r#"{"error":"partial write: field type conflict dropped=2"}"#;
    let (got, dropped, error) =
        write(|_, _| MockResponse::Responds(400, "", answer.into()), &[("sink.on-client-error", "drop")]);
    assert_eq!((got.len(), dropped, error), (1, 2, None), "the others are there");
    let (_, _, error) = write(|_, _| MockResponse::Responds(400, "", answer.into()), &[]);
    assert!(error.expect("it fails the job").contains("field type conflict dropped=2"));
}

#[test]
fn answers_of_each_version_are_understood() {
    let mut rows = EncodedRows::default();
    assert_eq!(blame(&rows, b"{\"line\":1}"), RejectedRows::Unknown, "there is no such line");
    for text in ["a\n", "b\n"] {
        rows.push(text.as_bytes());
    }
    for (answer, expected) in [
        (r#"{"code":"invalid","message":"m","line":2,"errorId":"x"}"#, RejectedRows::Row(1)),
        (r#"{"error":"partial write of line protocol occurred","data":[{"line_number":1}]}"#, RejectedRows::Row(0)),
        (r#"{"message":"partial write: points beyond retention policy dropped=1"}"#, RejectedRows::Count(1)),
        (r#"{"error":"partial write: unable to parse 'x' dropped=0"}"#, RejectedRows::Count(1)),
        (r#"{"error":"database not found"}"#, RejectedRows::Unknown),
        ("<html>", RejectedRows::Unknown),
    ] {
        assert_eq!(blame(&rows, answer.as_bytes()), expected, "{answer}");
    }
}
