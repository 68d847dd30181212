//! Sparkplug B sends signed numbers in unsigned protobuf fields. No message is lost, and the job recovers the numbers.

use crate::full::connectors::mqtt::{start_broker, subscribed};
use ef_tests::recorded::difference;
use ef_tests::servers::mosquitto::{MosquittoOptions, TestMqttLogin};
use ef_tests::table::objects;
use ef_tests::{EfctlRun, shared};

#[test]
fn negative_numbers_of_sparkplug_arrive_in_unsigned_fields() {
    let broker = start_broker(MosquittoOptions::default());
    let case = ef_tests::data("cases/71-sparkplug-protobuf-below-zero");
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::copy(case.join("payload.desc"), work.path().join("payload.desc")).expect("the descriptor");
    let run = EfctlRun::sql(work.path(), &shared::text(&case.join("job.sql")));
    let mut running = run.arg("-D").arg(format!("mqtt=127.0.0.1:{}", broker.port())).start().expect("efctl starts");
    assert!(subscribed(&broker, 1));
    let mut publisher = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    for line in shared::text(&case.join("messages.txt")).lines() {
        let (topic, hex) = line.split_once(' ').expect("a topic and a payload");
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
        publisher.publish(topic, &[(0..hex.len()).step_by(2).map(byte).collect()]).expect("it is taken");
    }
    let expected = objects(&shared::text(&case.join("expected.txt")));
    let output = || std::fs::read_to_string(work.path().join(".stdout")).unwrap_or_default();
    running.until(|| output().matches('\n').count() >= expected.len()).expect("all rows arrive");
    assert_eq!(difference(objects(&output()), expected), Ok(()));
}

#[test]
fn aliases_of_a_birth_survive_a_kill() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE metrics (name STRING, `value` BIGINT)
         WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'spBv1.0/#', 'format' = 'sparkplug');
         CREATE TABLE kept WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json') AS SELECT * FROM metrics;",
        broker.port()
    );
    let kept = || ef_tests::rows::directory(&work.path().join("kept"));
    let mut publisher = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    // The metric `t` has the alias 1, the type Int8, and the values 5 and then -2.
    let messages =
        [("NBIRTH", &b"\x12\x09\x0a\x01t\x10\x01\x20\x01\x50\x05"[..]), ("NDATA", b"\x12\x05\x10\x01\x50\xfe\x01")];
    for (before, (message_type, payload)) in messages.into_iter().enumerate() {
        let mut running =
            EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "state"]).start().expect("efctl starts");
        assert!(subscribed(&broker, 1));
        publisher.publish(&format!("spBv1.0/plant/{message_type}/node"), &[payload.to_vec()]).expect("it is taken");
        running.until(|| kept().lines().count() > before).expect("the row is committed");
    }
    assert_eq!(
        difference(objects(&kept()), objects("{\"name\":\"t\",\"value\":5}\n{\"name\":\"t\",\"value\":-2}")),
        Ok(())
    );
}
