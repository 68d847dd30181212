//! Messages that are not valid rows. A broker redelivers them after every start, so they must not block a job forever.

use super::*;

fn publish(broker: &MosquittoServer, payloads: &[&str]) {
    let mut session = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    let payloads: Vec<Vec<u8>> = payloads.iter().map(|payload| payload.as_bytes().to_vec()).collect();
    session.publish("sensors/a", &payloads).expect("they are taken");
}

#[test]
fn text_and_a_retained_message_that_is_removed_stop_neither_a_job_nor_its_next_start() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = job(&url(&broker), ", 'topic' = 'sensors/#'");
    let running = start(work.path(), &sql, &["--summary-json", "summary"]);
    assert!(subscribed(&broker, 1), "{}", errors(work.path()));
    let mut session = broker.session(&TestMqttLogin::new("person")).expect("it connects");
    session.retain("sensors/a", "{\"id\":0}").expect("it is taken");
    session.retain("sensors/a", "").expect("it is taken");
    publish(&broker, &["offline", "{\"id\":1}"]);
    assert!(wait_for(work.path(), 2), "{}", errors(work.path()));
    running.signal(libc::SIGINT);
    let done = running.wait().expect("it stops");
    assert_eq!(done.code, Some(130), "{}", done.stderr);
    let shown =
        ["topic `sensors/a`, 7 bytes `offline`, is not a valid row", "0 bytes, which removes the retained message"];
    assert!(shown.iter().all(|words| done.stderr.matches(words).count() == 1), "{}", done.stderr);
    let summary = std::fs::read(work.path().join("summary")).expect("it is written");
    let summary: serde_json::Value = serde_json::from_slice(&summary).expect("it is JSON");
    assert!(summary["failed_rows"] == 1 && summary["tombstones"] == 1, "{summary:#}");
    let running = start(work.path(), &sql, &[]);
    publish(&broker, &["{\"id\":2}"]);
    assert!(wait_for(work.path(), 3), "{}", errors(work.path()));
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
}

#[test]
fn job_failed_by_a_message_resumes_after_it() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = job(&url(&broker), ", 'topic' = 'sensors/#', 'on-error' = 'fail'");
    let running = start(work.path(), &sql, &[]);
    assert!(subscribed(&broker, 1), "{}", errors(work.path()));
    publish(&broker, &["{\"id\":1}", "offline", "{\"id\":2}"]);
    let done = running.wait().expect("it fails");
    assert_eq!(done.code, Some(1), "{}", done.stderr);
    assert!(done.stderr.contains("7 bytes `offline`, is not a valid row"), "{}", done.stderr);
    assert_eq!(ids(work.path()).into_keys().collect::<Vec<_>>(), [1u64]);
    let running = start(work.path(), &sql, &[]);
    assert!(wait_for(work.path(), 2), "{}", errors(work.path()));
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
}

#[test]
fn bare_numbers_and_booleans_are_valid_messages() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE message (celsius DOUBLE)
         WITH ('connector' = 'mqtt', 'url' = '{}', 'topic' = 'sensors/#', 'format' = 'raw');
         CREATE TABLE kept (id BIGINT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         INSERT INTO kept SELECT CAST(celsius * 10 AS BIGINT) FROM message;",
        url(&broker)
    );
    let running = start(work.path(), &sql, &[]);
    assert!(subscribed(&broker, 1), "{}", errors(work.path()));
    publish(&broker, &["21.5", "1234", "12345678"]);
    assert!(wait_for(work.path(), 3), "{}", errors(work.path()));
    assert_eq!(ids(work.path()).into_keys().collect::<Vec<_>>(), [215u64, 12_340, 123_456_780]);
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
}
