//! Tests of the sink against a service that fails in various ways.

use super::super::testing::*;
use super::*;
use crate::Sink;
use crate::stdout::tests::place;
use arrow_array::{ArrayRef, Int64Array};
use ef_proto::connector::{HttpBody, JsonOptions, OnClientError, SinkConnector, TableFormat};
use ef_proto::schema::{DataType, Field};
use std::sync::Arc;
use std::time::Duration;

fn schema() -> Schema {
    Schema::new(vec![Field::new("n", DataType::Int64, true)])
}

fn open(options: Options) -> BatchSink<HttpSinkBuffer> {
    let json = JsonOptions::default();
    let sink = plan::Sink {
        table: "t".into(),
        connector: SinkConnector::Http(options.clone()),
        format: Some(TableFormat::Json(json)),
        changelog: false,
        keys: vec![],
    };
    HttpSinkBuffer::open(&options, &sink, &schema(), &place(), None).expect("it opens")
}

fn rows(numbers: std::ops::Range<i64>) -> RecordBatch {
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(numbers));
    RecordBatch::try_new(schema().to_arrow(), vec![column]).expect("the column matches")
}

#[test]
fn every_row_arrives_in_order_whatever_the_service_does_and_retries_keep_their_key() {
    let (url, said) = service(|count, _| match count % 5 {
        0 => MockResponse::Responds(503, "retry-after: 0\r\n", String::new()),
        1 => MockResponse::HangsUp,
        2 => MockResponse::BreaksOff,
        3 => MockResponse::Responds(429, "", String::new()),
        _ => ok(),
    });
    let mut sink = open(Options { body: HttpBody::Lines, ..options(&url) });
    sink.write(&rows(0..5)).expect("queued");
    assert_eq!(sink.prepare(Epoch(1)).expect("delivered"), Vec::<u8>::new());
    let got: Vec<ReceivedRequest> = said.try_iter().collect();
    assert_eq!(got.len(), 15, "three requests, each delivered at the fifth attempt");
    for attempts in got.chunks(5) {
        let first = (&attempts[0].body, &attempts[0].headers["idempotency-key"]);
        assert!(attempts.iter().all(|got| (&got.body, &got.headers["idempotency-key"]) == first), "{attempts:?}");
    }
    let arrived: String = got.chunks(5).map(|attempts| attempts[4].body.as_str()).collect();
    assert_eq!(arrived, "{\"n\":0}\n{\"n\":1}\n{\"n\":2}\n{\"n\":3}\n{\"n\":4}\n");
    assert_eq!(sink.bytes_written(), arrived.len() as u64);
}

#[test]
fn reach_sends_no_request_and_names_an_unreachable_service() {
    let (url, said) = service(|_, _| ok());
    open(options(&url)).reach(Duration::from_secs(20)).expect("it listens");
    assert_eq!(said.try_iter().count(), 0);
    let closed = crate::testing::ReservedPort::here();
    let url = format!("http://{}/rows", closed.address);
    let error = open(options(&url)).reach(Duration::from_secs(1)).expect_err("nobody listens");
    assert!(error.message.contains(&format!("POST '{url}'")), "{error}");
}

#[test]
fn rows_wait_no_longer_than_the_interval() {
    let (url, said) = service(|_, _| ok());
    let mut sink = open(Options { batch_rows: 100, ..options(&url) });
    sink.on_clock(10_000).expect("nothing waits");
    sink.write(&rows(0..1)).expect("gathered");
    sink.on_clock(10_999).expect("not yet");
    assert_eq!(said.try_iter().count(), 0);
    sink.on_clock(11_000).expect("sent");
    assert_eq!(said.recv().expect("it came").body, "[{\"n\":0}]");
}

#[test]
fn refused_rows_are_counted_and_the_rest_arrives() {
    let (url, said) = service(|_, got| match got.body.contains(":2}") {
        true => MockResponse::Responds(400, "", "no".into()),
        false => ok(),
    });
    let mut sink = open(Options { on_client_error: OnClientError::Drop, ..options(&url) });
    sink.write(&rows(0..6)).expect("queued");
    sink.prepare(Epoch(1)).expect("the job goes on");
    let bodies: Vec<String> = said.try_iter().map(|got| got.body.replace("\"n\":", "")).collect();
    assert_eq!(bodies, ["[{0},{1}]", "[{2},{3}]", "[{2}]", "[{3}]", "[{4},{5}]"]);
    assert_eq!(sink.rows_dropped(), 1);
}

#[test]
fn refusal_fails_the_next_call_whichever_it_is() {
    let (url, _said) = service(|_, _| MockResponse::Responds(401, "", String::new()));
    let mut sink = open(options(&url));
    sink.write(&rows(0..2)).expect("queued");
    let error = sink.prepare(Epoch(1)).expect_err("refused");
    assert!(error.message.contains("401 Unauthorized"), "{error}");
    assert_eq!(sink.on_clock(0).expect_err("still"), error);
}

#[test]
fn cancelling_the_task_ends_a_checkpoint_that_waits_for_the_service() {
    let (url, said) = service(|_, _| MockResponse::Responds(503, "", String::new()));
    let mut sink = open(options(&url));
    sink.write(&rows(0..2)).expect("queued");
    let interrupt = sink.interrupt_callback().expect("it waits for a server");
    let waiting = std::thread::spawn(move || sink.prepare(Epoch(1)));
    said.recv().expect("an attempt");
    interrupt();
    assert!(waiting.join().expect("no panic").is_err());
}
