//! The Elasticsearch sink against a real OpenSearch: despite failures, an index equals the query's materialized changelog.

use crate::full::shipping::manual;
use ef_tests::EfctlRun;
use ef_tests::recorded::difference;
use ef_tests::seed::seed;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer, RecordedHttpRequest};
use ef_tests::servers::opensearch::OpenSearch;
use ef_tests::table::objects;
use ef_tests::web::ask;
use ef_tests::{rows, shared};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const ROWS: u64 = 8_000;
const DEVICES: u64 = 17;

#[test]
fn an_index_is_the_table_of_the_query() {
    let server = OpenSearch::start();
    let work = tempfile::tempdir().expect("a temporary directory");
    let seed = seed();
    // Create the OpenSearch index before the test uses it.
    server.ask("PUT", "/totals-2026", "").expect("it answers");
    let address = server.address();
    let partial = Arc::new(AtomicUsize::new(0));
    let count = partial.clone();
    let hook = MockHttpServer::unreliable(address.clone(), seed, move |rng, request| {
        let answer = busy(&address, rng, request)?;
        count.fetch_add(1, Ordering::Relaxed);
        Some(answer)
    });
    updated_rows_survive_50_failures(&hook, &partial, &server, work.path());
    deleted_rows_are_gone(&hook, &server, work.path());
    values_read_back_equal(&server, work.path());
    data_stream_takes_rows_with_and_without_a_key(&server, work.path());
    only_bad_rows_go_to_the_error_table(&server, work.path());
    rows_for_unwritable_indices_go_to_the_error_table(&server, work.path());
    let printed = manual::printed("docs/reference/elasticsearch.md", "localhost:9200", &server.address());
    assert!(printed.ends_with("{\"count\":3}"), "{printed}");
}

/// Accepts only some items of a bulk request, and returns a response with errors for the others.
fn busy(address: &str, rng: &mut SmallRng, request: &RecordedHttpRequest) -> Option<MockHttpResponse> {
    if rng.random_range(0..4) > 0 {
        return None;
    }
    let (mut taken, mut lines, mut kept) = (Vec::new(), request.body.split_inclusive('\n'), String::new());
    while let Some(action) = lines.next() {
        let document = if action.starts_with("{\"delete\"") { "" } else { lines.next().expect("a document") };
        taken.push(rng.random_range(0..2) == 0);
        if taken.last() == Some(&true) {
            kept.extend([action, document]);
        }
    }
    let content = [("content-type", request.header("content-type"))];
    let mut said = Vec::new();
    if !kept.is_empty() {
        let page = ask(address, "POST", &request.target, &content, &kept).expect("the server is there");
        said = serde_json::from_value(page.json()["items"].take()).expect("an item for each action");
    }
    let mut said = said.into_iter();
    let rejected =
        json!({"index": {"status": 429, "error": {"type": "rejected_execution_exception", "reason": "queue"}}});
    let items: Vec<Value> =
        taken.iter().map(|taken| if *taken { said.next().expect("an item") } else { rejected.clone() }).collect();
    Some(MockHttpResponse::new(200, json!({"errors": true, "items": items}).to_string()))
}

fn numbers(pace: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '50 ms';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1',
             'fields.n.end' = '{ROWS}'{pace});"
    )
}

/// Injects rejected, interrupted and partially accepted requests, and kills the job with kill -9.
fn updated_rows_survive_50_failures(hook: &MockHttpServer, partial: &AtomicUsize, server: &OpenSearch, work: &Path) {
    let sql = format!(
        "{} CREATE TABLE totals (device BIGINT, n BIGINT, latest BIGINT, PRIMARY KEY (device) NOT ENFORCED) WITH (
             'connector' = 'elasticsearch', 'hosts' = '{}', 'index' = 'totals-2026', 'sink.bulk-flush.max-actions' = '50',
             'sink.bulk-flush.interval' = '20 ms');
         INSERT INTO totals SELECT MOD(n, {DEVICES}), COUNT(*), MAX(n) FROM numbers GROUP BY MOD(n, {DEVICES});",
        numbers(", 'rows-per-second' = '1000'"),
        hook.url()
    );
    let refused = || hook.requests().iter().filter(|request| request.status != Some(200)).count();
    let failed = || refused() + partial.load(Ordering::Relaxed);
    let mut kills = 0;
    loop {
        let mut running = EfctlRun::sql(work, &sql).args(&["--state-dir", "state"]).start().expect("efctl starts");
        let before = hook.requests().len();
        running.until(|| kills < 12 && hook.requests().len() >= before + 10).expect("it runs");
        if running.ended() {
            running.wait().expect("it has ended").success();
            break;
        }
        running.signal(libc::SIGKILL);
        running.wait().expect("killed");
        kills += 1;
    }
    println!("{kills} kills, {} failed requests", failed());
    assert!(kills > 0 && kills + failed() >= 50, "{kills} kills, {} failed requests", failed());
    let total = |device: u64| {
        let rows: Vec<u64> = (1..=ROWS).filter(|n| n % DEVICES == device).collect();
        (device.to_string(), json!({"device": device, "n": rows.len(), "latest": rows.last()}))
    };
    assert_eq!(server.documents("totals-2026").expect("it answers"), (0..DEVICES).map(total).collect());
}

/// The job writes one document per row count, with the number of devices that have it. A document must be deleted when
/// that number reaches zero.
fn deleted_rows_are_gone(hook: &MockHttpServer, server: &OpenSearch, work: &Path) {
    let sql = format!(
        "{} CREATE TABLE sizes (n BIGINT, devices BIGINT, PRIMARY KEY (n) NOT ENFORCED) WITH (
             'connector' = 'elasticsearch', 'hosts' = '{}', 'index' = 'sizes', 'sink.bulk-flush.interval' = '20 ms');
         INSERT INTO sizes SELECT n, COUNT(*) FROM (SELECT COUNT(*) AS n FROM numbers GROUP BY MOD(n, {DEVICES})) GROUP BY n;",
        numbers(", 'rows-per-second' = '5000'"),
        hook.url()
    );
    let before = hook.requests().len();
    EfctlRun::sql(work, &sql).done().success();
    assert!(hook.requests()[before..].iter().any(|request| request.body.contains("{\"delete\"")));
    let mut sizes: BTreeMap<u64, u64> = BTreeMap::new();
    (0..DEVICES)
        .for_each(|device| *sizes.entry((1..=ROWS).filter(|n| n % DEVICES == device).count() as u64).or_default() += 1);
    let document = |(n, devices): (u64, u64)| (n.to_string(), json!({"n": n, "devices": devices}));
    assert_eq!(server.documents("sizes").expect("it answers"), sizes.into_iter().map(document).collect());
}

fn values_read_back_equal(server: &OpenSearch, work: &Path) {
    let texts = ["a_b", "a b", "\\", "\"", "a\nb\n{\"index\":{}}", "\r\t\u{1}", "😀é", "#", "'", "", "NaN", "{ts}"];
    let numbers = [0, -1, (1 << 53) + 1, i64::MAX, i64::MIN];
    let doubles = [0.1, -1.5, 1e300, 5e-324, 1e21];
    let row = |(at, text): (usize, &&str)| {
        let (n, d) = (numbers[at % numbers.len()], doubles[at % doubles.len()]);
        json!({"id": at, "s": text, "n": n, "d": d, "b": at % 2 == 0, "none": null, "ts": format!("2026-03-{:02}T00:00:00.123", at + 1)})
    };
    let rows: Vec<Value> = texts.iter().enumerate().map(row).collect();
    let lines: Vec<String> = rows.iter().map(Value::to_string).collect();
    std::fs::write(work.join("odd.ndjson"), lines.join("\n")).expect("writable");
    // Set the mapping: dynamic mapping would infer FLOAT from the first number and reject other numbers.
    let mapping = json!({"mappings": {"properties": {"d": {"type": "double"}}}}).to_string();
    server.ask("PUT", "/odd-2026-03", &mapping).expect("it answers");
    let columns = "id BIGINT, s STRING, n BIGINT, d DOUBLE, b BOOLEAN, none STRING, ts TIMESTAMP(3)";
    let sql = format!(
        "CREATE TABLE source ({columns}) WITH ('connector' = 'filesystem', 'path' = 'odd.ndjson', 'format' = 'json');
         CREATE TABLE odd ({columns}, PRIMARY KEY (id, s) NOT ENFORCED) WITH (
             'connector' = 'elasticsearch', 'hosts' = 'http://{}', 'index' = 'odd-{{ts|yyyy-MM}}');
         INSERT INTO odd SELECT * FROM source;",
        server.address()
    );
    EfctlRun::sql(work, &sql).done().success();
    let found = server.documents("odd-2026-03").expect("it answers");
    let mut found: Vec<Value> = found.into_values().collect();
    found.sort_by_key(|row| row["id"].as_u64());
    assert_eq!(found, rows);
}

fn data_stream_takes_rows_with_and_without_a_key(server: &OpenSearch, work: &Path) {
    let template = json!({"index_patterns": ["stream-*"], "data_stream": {}}).to_string();
    assert_eq!(server.ask("PUT", "/_index_template/streams", &template).expect("it answers").status, 200);
    let run = |index: &str, key: &str, options: &str| {
        let sql = format!(
            "SET 'restart-strategy.type' = 'none'; SET 'table.local-time-zone' = 'Asia/Tokyo';
             CREATE TABLE t (id STRING, `@timestamp` TIMESTAMP_LTZ(3){key}) WITH ('connector' = 'elasticsearch',
                 'hosts' = 'http://{}', 'index' = '{index}-{{@timestamp|yyyy-MM-dd}}', 'failure-handler' = 'ignore'{options});
             INSERT INTO t SELECT id, CAST(TIMESTAMP '2026-03-14 07:00:00' AS TIMESTAMP_LTZ(3))
             FROM (VALUES ('a'), ('b'), ('a')) AS v (id);",
            server.address()
        );
        EfctlRun::sql(work, &sql).done()
    };
    let key = ", PRIMARY KEY (id) NOT ENFORCED";
    run("stream-plain", "", "").success();
    // In UTC it is still 13 March.
    assert_eq!(server.documents("stream-plain-2026-03-14").expect("it answers").len(), 3);
    let refused = run("stream-keyed", key, "");
    assert!(refused.code != Some(0) && refused.stderr.contains("'sink.op-type' = 'create'"), "{}", refused.stderr);
    for _ in 0..2 {
        run("stream-keyed", key, ", 'sink.op-type' = 'create'").success();
    }
    let ids: Vec<String> = server.documents("stream-keyed-2026-03-14").expect("it answers").into_keys().collect();
    assert_eq!(ids, ["a", "b"]);
}

/// Row 3 has an id that is too long, and row 5 a text for a number.
fn only_bad_rows_go_to_the_error_table(server: &OpenSearch, work: &Path) {
    let mapping = json!({"mappings": {"properties": {"v": {"type": "long"}}}}).to_string();
    server.ask("PUT", "/picky", &mapping).expect("it answers");
    let sql = format!(
        "{} CREATE TABLE bad (error STRING) WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'json');
         CREATE TABLE picky (id STRING, v STRING, PRIMARY KEY (id) NOT ENFORCED) WITH (
             'connector' = 'elasticsearch', 'hosts' = 'http://{}', 'index' = 'picky', 'error.table' = 'bad');
         INSERT INTO picky SELECT REPEAT(CAST(n AS STRING), IF(n = 3, 513, 1)), IF(n = 5, 'five', '1') FROM numbers WHERE n <= 9;",
        numbers(""),
        server.address()
    );
    EfctlRun::sql(work, &sql).done().success();
    assert_eq!(server.documents("picky").expect("it answers").len(), 7);
    let errors = rows::directory(&work.join("bad"));
    assert!(errors.lines().count() == 2 && errors.contains("id of 513 bytes") && errors.contains("five"), "{errors}");
}

/// The index of row 1 is closed, that of row 2 is read-only, and that of row 3 has a capital letter.
fn rows_for_unwritable_indices_go_to_the_error_table(server: &OpenSearch, work: &Path) {
    let blocked = json!({"settings": {"index.blocks.write": true}}).to_string();
    for (method, path, body) in [("PUT", "/own-1", "{}"), ("POST", "/own-1/_close", ""), ("PUT", "/own-2", &blocked)] {
        assert_eq!(server.ask(method, path, body).expect("it answers").status, 200, "{path}");
    }
    let sql = format!(
        "SET 'restart-strategy.type' = 'none';
         CREATE TABLE unwritable (raw STRING) WITH ('connector' = 'filesystem', 'path' = 'unwritable', 'format' = 'json');
         CREATE TABLE own (name STRING) WITH (
             'connector' = 'elasticsearch', 'hosts' = 'http://{}', 'index' = 'own-{{name}}', 'error.table' = 'unwritable');
         INSERT INTO own VALUES ('1'), ('2'), ('C'), ('4');",
        server.address()
    );
    EfctlRun::sql(work, &sql).done().success();
    assert_eq!(server.documents("own-4").expect("it answers").len(), 1);
    assert_eq!(rows::directory(&work.join("unwritable")).lines().count(), 3);
}

#[test]
fn nginx_log_is_written_to_a_data_stream() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let case = ef_tests::data("cases/83-nginx-log-into-a-data-stream");
    let server = MockHttpServer::start(|_, request| Some(respond_as_data_stream(request)));

    let sql = shared::text(&case.join("job.sql")).replace("${url}", &format!("http://{}", server.address()));
    let input = format!("input={}", case.join("access.log").display());
    EfctlRun::sql(work.path(), &sql).args(&["-D", &input]).done().success();

    let lines: Vec<_> = server.requests().iter().flat_map(|request| objects(&request.body)).collect();
    let created = lines.chunks(2).filter(|item| item[0].contains_key("create")).map(|item| item[1].clone());
    assert_eq!(difference(created.collect(), objects(&shared::text(&case.join("expected.txt")))), Ok(()));
}

/// Responds as an Elasticsearch whose index is a data stream, which accepts only the action `create`.
fn respond_as_data_stream(request: &RecordedHttpRequest) -> MockHttpResponse {
    if request.body.is_empty() {
        return MockHttpResponse::new(200, json!({ "version": { "number": "8.15.0" } }).to_string());
    }

    let reason = "only write ops with an op_type of create are allowed in data streams";
    let refusal =
        json!({ "index": { "status": 400, "error": { "type": "illegal_argument_exception", "reason": reason } } });
    let mut items = Vec::new();
    for action in objects(&request.body).iter().step_by(2) {
        items.push(if action.contains_key("create") {
            json!({ "create": { "status": 201 } })
        } else {
            refusal.clone()
        });
    }
    MockHttpResponse::new(200, json!({ "errors": items.contains(&refusal), "items": items }).to_string())
}
