//! The halving rule of all web sinks, against a mock service with random bad rows, size limits and temporary errors.
//!
//! `EDGEFLOW_HALVING_CASES` sets the number of cases; the case's number is its seed.

use crate::Sink;
use crate::connector::{Connector, TableDeclaration};
use crate::delivery::testing::{open, schema};
use crate::elasticsearch::ElasticsearchConnector;
use crate::http::sink::HttpSinkBuffer;
use crate::http::testing::{self, MockResponse, service};
use crate::influxdb::InfluxDbConnector;
use crate::rejected::tests::{place_with_error_table, taken};
use crate::sync::lock;
use arrow_array::{ArrayRef, RecordBatch, StringArray, TimestampMillisecondArray};
use ef_proto::connector::{HttpBody, HttpSinkOptions, JsonOptions, SinkConnector, TableFormat};
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::{DataType, Schema, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Webhook(HttpBody),
    InfluxLines,
    Bulk,
}

/// The behaviour of the service in one case, and what it has seen.
struct MockService {
    rng: SmallRng,
    protocol: Protocol,
    bad: BTreeSet<usize>,
    /// A larger request is answered with 413.
    bytes_max: usize,
    /// Temporary errors still to come. They are few, because each delays the sink.
    outages: u32,
    stored: Vec<usize>,
    /// Rows that were too large even alone.
    too_large: BTreeSet<usize>,
    /// Size of the largest request with several rows.
    largest: usize,
}

/// The numbers of the rows in a text. Each row has its number in angle brackets.
fn numbers(text: &str) -> Vec<usize> {
    text.split('<').skip(1).map(|rest| rest.split('>').next().and_then(|n| n.parse().ok()).expect("a number")).collect()
}

impl MockService {
    fn is_out(&mut self) -> bool {
        let is_out = self.outages > 0 && self.rng.random_ratio(1, 8);
        self.outages -= u32::from(is_out);
        is_out
    }

    fn answer(&mut self, body: &str) -> MockResponse {
        let (rows, status) = (numbers(body), |status| MockResponse::Responds(status, "", String::new()));
        if self.protocol == Protocol::Webhook(HttpBody::Array) {
            assert_eq!(serde_json::from_str::<Vec<serde_json::Value>>(body).expect("an array").len(), rows.len());
        }
        self.largest = self.largest.max(if rows.len() > 1 { body.len() } else { 0 });
        if self.is_out() {
            return if self.rng.random() { status(503) } else { MockResponse::HangsUp };
        }
        if body.len() > self.bytes_max {
            self.too_large.extend(rows.iter().filter(|_| rows.len() == 1));
            return status(413);
        }
        let has_bad_row = rows.iter().any(|row| self.bad.contains(row));
        // A bulk request is refused item by item, or as a whole.
        if has_bad_row && (self.protocol != Protocol::Bulk || self.rng.random()) {
            return status(400);
        }
        let mut items = Vec::new();
        for row in rows {
            let is_busy = self.protocol == Protocol::Bulk && self.is_out();
            let status = if is_busy {
                429
            } else if self.bad.contains(&row) {
                400
            } else {
                201
            };
            self.stored.extend((status == 201).then_some(row));
            items.push(json!({"create": {"status": status}}));
        }
        MockResponse::Responds(200, "", json!({"errors": true, "items": items}).to_string())
    }
}

fn sink(protocol: Protocol, url: &str, columns: &Schema, rows: u64, bytes: usize) -> Box<dyn Sink> {
    let place = place_with_error_table();
    let table = TableDeclaration { name: "t", columns, primary_key: &[], changelog: false };
    let (rows_text, bytes_text) = (rows.to_string(), bytes.to_string());
    let (connector, pairs): (&dyn Connector, _) = match protocol {
        Protocol::Webhook(body) => {
            let options =
                HttpSinkOptions { body, batch_rows: rows, batch_bytes: bytes as u64, ..testing::options(url) };
            let (connector, format) = (SinkConnector::Blackhole, Some(TableFormat::Json(JsonOptions::default())));
            let spec = plan::Sink { table: "t".into(), connector, format, changelog: false, keys: vec![] };
            return Box::new(HttpSinkBuffer::open(&options, &spec, columns, &place, None).expect("it opens"));
        }
        Protocol::InfluxLines => (
            &InfluxDbConnector,
            [("url", url), ("tags", ""), ("sink.batch.max-rows", &rows_text), ("sink.batch.max-bytes", &bytes_text)],
        ),
        Protocol::Bulk => (
            &ElasticsearchConnector,
            [
                ("hosts", url),
                ("index", "i"),
                ("sink.bulk-flush.max-actions", &rows_text),
                ("sink.bulk-flush.max-size", &bytes_text),
            ],
        ),
    };
    open(connector, table, &pairs, &place).expect("it opens")
}

#[test]
fn each_row_is_stored_or_rejected_once_and_only_for_its_own_fault() {
    let cases = std::env::var("EDGEFLOW_HALVING_CASES").map_or(24, |cases| cases.parse().expect("a number"));
    let columns = schema(&[("s", DataType::String), ("ts", DataType::Timestamp(TimestampUnit::Milli))]);
    let current: Arc<Mutex<Option<MockService>>> = Arc::default();
    let serving = current.clone();
    let (url, requests) =
        service(move |_, request| lock(&serving).as_mut().expect("a case runs").answer(&request.body));
    drop(requests);
    for seed in 0..cases {
        let mut rng = SmallRng::seed_from_u64(seed);
        let protocols = [
            Protocol::Webhook(HttpBody::Array),
            Protocol::Webhook(HttpBody::Lines),
            Protocol::InfluxLines,
            Protocol::Bulk,
        ];
        let (protocol, rows) = (protocols[seed as usize % protocols.len()], rng.random_range(1..120));
        let share = [0.0, 0.02, 0.2, 1.0][rng.random_range(0..4)];
        let bad: BTreeSet<usize> = (0..rows).filter(|_| rng.random_bool(share)).collect();
        let (bytes_max, limit) = (rng.random_range(200..4_000), rng.random_range(100..8_000));
        let (stored, too_large) = Default::default();
        let own = SmallRng::from_rng(&mut rng);
        *lock(&current) =
            Some(MockService { rng: own, protocol, bad, bytes_max, outages: 2, stored, too_large, largest: 0 });

        let mut sink = sink(protocol, &url, &columns, rng.random_range(2..100), limit);
        let padding = |rng: &mut SmallRng| {
            if rng.random_ratio(1, 20) { rng.random_range(0..5_000) } else { rng.random_range(0..60) }
        };
        let values =
            StringArray::from_iter_values((0..rows).map(|row| format!("<{row}>{}", "x".repeat(padding(&mut rng)))));
        let values: Vec<ArrayRef> =
            vec![Arc::new(values), Arc::new(TimestampMillisecondArray::from_iter_values(0..rows as i64))];
        let (batch, cut) =
            (RecordBatch::try_new(columns.to_arrow(), values).expect("columns match"), rng.random_range(0..rows));
        for part in [batch.slice(0, cut), batch.slice(cut, rows - cut)] {
            sink.write(&part).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
        sink.prepare(Epoch(1)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));

        let MockService { bad, too_large, mut stored, largest, .. } = lock(&current).take().expect("it was set");
        let mut rejected: Vec<usize> =
            taken(sink.rejected_rows().expect("it rejects rows")).iter().flat_map(|(raw, _)| numbers(raw)).collect();
        if protocol == Protocol::Bulk {
            // A retried item arrives after the later items of its request.
            stored.sort_unstable();
            rejected.sort_unstable();
        }
        assert_eq!(sink.rows_dropped(), rejected.len() as u64, "seed {seed}");
        let expected = (0..rows).partition(|row| bad.contains(row) || too_large.contains(row));
        assert_eq!((rejected, stored), expected, "seed {seed}, {protocol:?}");
        assert!(largest <= limit, "seed {seed}: a request of {largest} bytes, with a limit of {limit}");
    }
}
