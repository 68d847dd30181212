//! One request id links an API response to the audit log, the JSON log, and the trace that a collector receives.

use ef_tests::fleet::ServeProcess;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::wait::{self, PATIENCE};
use serde_json::{Value, json};
use std::io::{Read, Write};

/// Submits SQL over HTTP, and returns the request id from the response header.
fn submit(address: &str, sql: &str) -> String {
    let body = json!({ "sql": sql, "name": "rooms" }).to_string();
    let mut socket = std::net::TcpStream::connect(address).expect("it listens");
    let head = "POST /api/v1/jobs HTTP/1.0\r\nx-edgeflow: 1\r\ncontent-type: application/json";
    write!(socket, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("it reads");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("it answers");
    assert!(answer.starts_with("HTTP/1.0 200"), "{answer}");
    answer.lines().find_map(|line| line.strip_prefix("x-request-id: ")).expect("the answer has an id").to_string()
}

/// The spans of the first trace of this kind that has a span named `step`, the root span first.
fn trace(collector: &MockHttpServer, kind: &str, step: &str) -> Vec<Value> {
    let found = wait::found(PATIENCE, || {
        let requests = collector.requests();
        let bodies = requests.iter().filter(|request| request.status == Some(200));
        let bodies = bodies.map(|request| serde_json::from_str::<Value>(&request.body).expect("JSON"));
        let spans: Vec<Value> = bodies
            .flat_map(|body| body["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().cloned().expect("spans"))
            .collect();
        let traces = spans.chunk_by(|a, b| a["traceId"] == b["traceId"]);
        traces
            .map(<[Value]>::to_vec)
            .find(|spans| spans[0]["name"] == kind && spans.iter().any(|span| span["name"] == step))
    });
    found.unwrap_or_else(|| panic!("no trace of a {kind} with the step {step}"))
}

#[test]
fn request_id_is_in_answer_audit_log_and_trace() {
    // The collector fails the first request, so its traces must be sent again.
    let collector =
        MockHttpServer::start(|before, _| Some(MockHttpResponse::new(if before.is_empty() { 503 } else { 200 }, "{}")));
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut place = ServeProcess::start(work.path(), &["--log-format", "json"]);
    place.environment.push(("OTEL_EXPORTER_OTLP_ENDPOINT".into(), collector.url()));
    place.environment.push(("OTEL_EXPORTER_OTLP_HEADERS".into(), "x-key=a%20b+c".into()));
    place.restart();
    let sql = "SET 'execution.checkpointing.interval' = '2 s';
        CREATE TABLE readings (room INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
        CREATE TABLE sums (room INT, n BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO sums SELECT room, COUNT(*) FROM readings GROUP BY room;";
    let request = submit(&place.http(), sql);

    let audit = std::fs::read_to_string(work.path().join("data/audit.jsonl")).expect("the change is recorded");
    assert!(audit.contains(&format!(r#""call":"{request}","what":"submit""#)), "{audit}");
    let names = |spans: &[Value]| {
        spans.iter().map(|span| span["name"].as_str().expect("a name")).collect::<Vec<_>>().join(", ")
    };
    let submitted = trace(&collector, "submit", "first row");
    assert_eq!(names(&submitted), "submit, plan, record, place, start, first row");
    assert!(submitted[0]["attributes"].to_string().contains(&request), "{:#}", submitted[0]);
    assert!(submitted[1..].iter().all(|span| span["parentSpanId"] == submitted[0]["spanId"]));
    let checkpoint = trace(&collector, "checkpoint", "upload");
    assert_eq!(names(&checkpoint), "checkpoint, tasks, manifest, record, commit, barrier, align, snapshot, upload");
    place.ctl.efctl(&["rescale", "rooms", "-p", "2", "--wait"]).success();
    assert_eq!(
        names(&trace(&collector, "rescale", "first row")),
        "rescale, plan, record, checkpoint, place, start, first row"
    );
    let first = &collector.requests()[0];
    assert_eq!((first.target.as_str(), first.header("x-key")), ("/v1/traces", "a b+c"));

    let log = std::fs::read_to_string(work.path().join("serve.err")).expect("it has a log");
    let lines: Vec<Value> =
        log.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"))).collect();
    assert!(
        lines.iter().any(|line| line["request"] == *request && line["what"] == "submit" && line["level"] == "INFO"),
        "{log}"
    );
}

#[test]
fn traces_that_the_collector_rejects_are_not_sent_again() {
    let collector = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(400, "{}")));
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut serve = ServeProcess::start(work.path(), &[]);
    serve.environment.push(("OTEL_EXPORTER_OTLP_ENDPOINT".into(), collector.url()));
    serve.environment.push(("OTEL_EXPORTER_OTLP_HEADERS".into(), "x-key=general".into()));
    serve.environment.push(("OTEL_EXPORTER_OTLP_TRACES_HEADERS".into(), "x-key=traces".into()));
    serve.restart();
    let sql = "SET 'execution.checkpointing.interval' = '500 ms';
        CREATE TABLE readings (v INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
        CREATE TABLE copies (v INT) WITH ('connector' = 'blackhole');
        INSERT INTO copies SELECT v FROM readings;";
    submit(&serve.http(), sql);
    wait::found(PATIENCE, || (collector.requests().len() >= 2).then_some(())).expect("two requests arrive");
    let requests = collector.requests();
    let first: Value = serde_json::from_str(&requests[0].body).expect("JSON");
    let trace = first["resourceSpans"][0]["scopeSpans"][0]["spans"][0]["traceId"].as_str().expect("an id");
    assert!(!requests[1].body.contains(trace), "{}", requests[1].body);
    assert_eq!(requests[0].header("x-key"), "traces");
}
