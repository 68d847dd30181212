//! Rows that MQTT cannot represent or that the broker refuses go to the error table, and all other rows are published.

use super::*;
use ef_tests::table::json;
use serde_json::Value;

#[test]
fn rows_without_a_valid_topic_or_above_a_limit_reach_the_error_table() {
    let lines = ["max_packet_size 5000", "message_size_limit 1000"].map(String::from).to_vec();
    let broker = start_broker(MosquittoOptions { lines, ..MosquittoOptions::default() });
    let mut listener = broker.listen("plants/#").expect("it subscribes");
    // The plant, the size of the text, and words of the reason for the row's rejection.
    let rows = [
        (Some("a"), 0, None),
        (None, 0, Some("is NULL")),
        (Some("a+b"), 0, Some("a topic cannot have '+'")),
        (Some("a"), 6000, Some("the broker accepts 5000 bytes at most")),
        (Some("a"), 0, None),
        (Some("a"), 2000, Some("packet too large")),
        (Some("a\nb"), 0, Some("malformed packet")),
        (Some("z"), 0, None),
    ];
    let run = |with: &str| {
        let work = tempfile::tempdir().expect("a temporary directory");
        let line = |(id, (plant, bytes, _)): (usize, &(Option<&str>, usize, _))| {
            serde_json::json!({"id": id, "plant": plant, "text": "x".repeat(*bytes)}).to_string() + "\n"
        };
        std::fs::write(work.path().join("rows"), rows.iter().enumerate().map(line).collect::<String>())
            .expect("writable");
        let sql = format!(
            "SET 'restart-strategy.type' = 'none';
             CREATE TABLE source (id INT, plant STRING, text STRING)
             WITH ('connector' = 'filesystem', 'path' = 'rows', 'format' = 'json');
             CREATE TABLE bad (raw STRING, error STRING) WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'json');
             CREATE TABLE plants (id INT, plant STRING, text STRING) WITH ('connector' = 'mqtt', 'url' = '{}',
               'topic' = 'plants/{{plant}}', 'format' = 'json', 'sink.flush-timeout' = '10 s'{with});
             INSERT INTO plants SELECT * FROM source;",
            url(&broker)
        );
        (EfctlRun::sql(work.path(), &sql).args(&["-p", "1", "--summary-json", "summary"]).done(), work)
    };
    let id = |row: &str| serde_json::from_str::<Value>(row).expect("JSON")["id"].as_u64().expect("an id") as usize;

    let (done, work) = run(", 'error.table' = 'bad'");
    done.success();
    let mut reasons = vec![None; rows.len()];
    for line in directory(&work.path().join("bad")).lines() {
        let error: Value = serde_json::from_str(line).expect("JSON");
        let before = reasons[id(error["raw"].as_str().expect("text"))].replace(error["error"].to_string());
        assert_eq!(before, None);
    }
    for ((_, _, expected), reason) in rows.iter().zip(&reasons) {
        let found = expected.filter(|words| reason.as_ref().is_some_and(|reason| reason.contains(words)));
        assert_eq!((found, reason.is_some()), (*expected, expected.is_some()), "{reasons:?}");
    }
    assert_eq!(json(&work.path().join("summary"))["dropped_rows"], 5);
    // The broker's disconnect may duplicate rows.
    let mut published = Vec::new();
    while published.last() != Some(&7) {
        published.push(id(&listener.receive(1).expect("the last row arrives")[0].payload));
    }
    published.sort_unstable();
    published.dedup();
    assert_eq!(published, [0, 4, 7]);

    let (failed, _) = run("");
    assert!(failed.code == Some(1) && failed.stderr.contains("the row is {\"id\":1,"), "{}", failed.stderr);
}
