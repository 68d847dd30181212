//! Sparkplug B through a real broker: signed numbers, the lifetime of aliases, lost messages, quality and commands.

use crate::full::connectors::mqtt::{start_broker, subscribed};
use crate::full::device_input::{assert_rows, await_rows, stop_job};
use ef_tests::recorded::difference;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin, TestMqttSession};
use ef_tests::table::objects;
use ef_tests::{EfctlRun, RunningEfctl, shared};
use serde_json::json;
use tempfile::TempDir;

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

/// An edge node with its broker, and a job that prints its metrics.
struct Plant {
    node: TestMqttSession,
    broker: MosquittoServer,
    work: TempDir,
}

impl Plant {
    fn new() -> Plant {
        let broker = start_broker(MosquittoOptions::default());
        let node = broker.session(&TestMqttLogin::new("node")).expect("it connects");

        Plant { node, broker, work: tempfile::tempdir().expect("a temporary directory") }
    }

    fn start_job(&self, options: &str) -> RunningEfctl {
        let sql = format!(
            "CREATE TABLE metrics (message_type STRING, name STRING, `value` BIGINT, quality INT, is_historical BOOLEAN)
             WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'spBv1.0/#', 'format' = 'sparkplug'{options});
             SELECT * FROM metrics",
            self.broker.port()
        );
        let run =
            EfctlRun::sql(self.work.path(), &sql).args(&["--state-dir", "state", "--summary-json", "summary.json"]);
        let mut running = run.start().expect("efctl starts");

        running.until(|| self.broker.said().contains("Sending SUBACK")).expect("it subscribes");
        assert!(!running.ended(), "{}", running.logged());
        running
    }

    fn publish_metrics(&mut self, message_type: &str, seq: Option<u8>, metrics: &[Vec<u8>]) {
        let mut payload: Vec<u8> = metrics.iter().flat_map(|metric| encode_field(2, metric)).collect();
        payload.extend(seq.into_iter().flat_map(|seq| [0x18, seq]));

        self.node.publish(&format!("spBv1.0/plant/{message_type}/node"), &[payload]).expect("it is taken");
    }

    /// Gives the alias 1 to the metric `name`, with the value 0.
    fn publish_birth(&mut self, name: &str) {
        self.publish_metrics("NBIRTH", Some(0), &[[encode_field(1, name.as_bytes()), encode_metric(0)].concat()]);
    }

    fn publish_value(&mut self, seq: u8, value: u8) {
        self.publish_metrics("NDATA", Some(seq), &[encode_metric(value)]);
    }

    fn stop_after_rows(&self, mut running: RunningEfctl, rows: usize) -> (String, serde_json::Value) {
        await_rows(&mut running, rows);
        stop_job(running, self.work.path())
    }
}

/// A protobuf field of fewer than 128 bytes.
fn encode_field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2, bytes.len() as u8], bytes].concat()
}

/// An Int32 below 128 with the alias 1.
fn encode_metric(value: u8) -> Vec<u8> {
    vec![0x10, 1, 0x20, 3, 0x50, value]
}

#[test]
fn death_ends_the_aliases_of_a_resumed_job() {
    let mut plant = Plant::new();
    let running = plant.start_job("");
    plant.publish_birth("Temperature");
    plant.stop_after_rows(running, 1);

    // The broker queues the death for the stopped job, but not the next birth, which has QoS 0.
    plant.publish_metrics("NDEATH", None, &[]);
    let running = plant.start_job("");
    plant.publish_value(1, 90);
    plant.publish_birth("Pressure");
    plant.publish_value(1, 91);

    let (printed, summary) = plant.stop_after_rows(running, 3);
    assert_rows(&printed, &["name", "value"], &json!([[null, null], ["Pressure", 0], ["Pressure", 91]]));
    assert_eq!(summary["bad_rows"], 1);
}

#[test]
fn gap_across_a_restart_is_counted_and_ends_the_aliases_unless_they_are_kept() {
    let kept = vec![json!(["Temperature", 90]), json!(["Pressure", 0])];

    for (options, expected) in [("", &kept[1..]), (", 'sparkplug.on-gap' = 'keep-aliases'", &kept)] {
        let mut plant = Plant::new();
        let running = plant.start_job(options);
        plant.publish_birth("Temperature");
        plant.publish_value(1, 21);
        plant.stop_after_rows(running, 2);

        let running = plant.start_job(options);
        plant.publish_value(40, 90);
        plant.publish_birth("Pressure");

        let (printed, summary) = plant.stop_after_rows(running, expected.len());
        assert_rows(&printed, &["name", "value"], &json!(expected));
        assert_eq!(summary["lost_rows"], 38);
        assert!(!plant.broker.said().contains("NCMD"), "commands are sent only on request");
    }
}

#[test]
fn rebirth_is_requested_after_a_missed_birth_or_a_gap() {
    for has_birth in [false, true] {
        let mut plant = Plant::new();
        let running = plant.start_job(", 'sparkplug.request-rebirth' = 'true', 'sparkplug.include-commands' = 'false'");
        let mut commands = plant.broker.session(&TestMqttLogin::new("commands")).expect("it connects");
        commands.subscribe("spBv1.0/+/NCMD/#").expect("it subscribes");

        if has_birth {
            plant.publish_birth("Temperature");
        }
        plant.publish_value(40, 90);

        // The specification requires the Boolean true, with QoS 0 and not retained.
        let (topic, payload) = commands.receive(1).expect("a command").remove(0);
        assert_eq!(topic, "spBv1.0/plant/NCMD/node");
        assert!(payload.ends_with(&encode_field(2, b"\x0a\x14Node Control/Rebirth\x20\x0b\x70\x01")), "{payload:?}");
        assert!(plant.broker.said().lines().any(|line| line.contains("Received PUBLISH") && line.contains("q0, r0")));

        plant.publish_birth("Pressure");
        plant.publish_value(1, 91);

        let all = [json!(["Temperature", 0]), json!(["Pressure", 0]), json!(["Pressure", 91])];
        let expected = &all[usize::from(!has_birth)..];
        assert_rows(&plant.stop_after_rows(running, expected.len()).0, &["name", "value"], &json!(expected));
    }
}

#[test]
fn quality_and_history_have_columns() {
    let mut plant = Plant::new();
    let running = plant.start_job("");
    let properties: [(u8, &[u8]); 4] =
        [(1, b"engHigh"), (1, b"Quality"), (2, b"\x08\x03\x18\x64"), (2, b"\x08\x03\x18\x00")];
    let properties = properties.map(|(number, bytes)| encode_field(number, bytes)).concat();
    let bad = [encode_metric(0), encode_field(9, &properties)].concat();
    let historical = [encode_metric(20), vec![0x28, 1]].concat();

    plant.publish_birth("Temperature");
    plant.publish_metrics("NDATA", Some(1), &[bad, historical]);
    plant.publish_metrics("NDEATH", None, &[]);

    let expected = json!([[0, 192, false], [0, 0, false], [20, 192, true], [null, 500, false]]);
    assert_rows(&plant.stop_after_rows(running, 4).0, &["value", "quality", "is_historical"], &expected);
}

#[test]
fn commands_can_be_left_out() {
    for (options, expected) in [
        ("", vec![("NBIRTH", 0), ("NCMD", 95), ("NDATA", 21)]),
        (", 'sparkplug.include-commands' = 'false'", vec![("NBIRTH", 0), ("NDATA", 21)]),
    ] {
        let mut plant = Plant::new();
        let running = plant.start_job(options);

        plant.publish_birth("Temperature");
        plant.publish_metrics("NCMD", Some(77), &[encode_metric(95)]);
        plant.publish_value(1, 21);

        let (printed, summary) = plant.stop_after_rows(running, expected.len());
        assert_rows(&printed, &["message_type", "value"], &json!(expected));
        assert_eq!([&summary["lost_rows"], &summary["bad_rows"]], [0, 0]);
    }
}
