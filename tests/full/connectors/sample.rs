//! `efctl sample` against real brokers and Parquet files, and its values compared with DuckDB's.

use super::mqtt::{start_broker, subscribed, url};
use crate::quick::cli::sample::{assert_contains, run_sample, sample_and_read, write_files};
use ef_tests::EfctlRun;
use ef_tests::servers::duckdb::DuckDb;
use ef_tests::servers::kafka::{KafkaServer, TestProducerRecord, unique};
use ef_tests::servers::mosquitto::{MosquittoOptions, TestMqttLogin};
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_worker::connector::recording::{RecordedMessage, read_recording};
use serde_json::json;
use std::path::Path;
use std::process::Command;

fn load_recording(work: &Path) -> Vec<RecordedMessage> {
    read_recording(&std::fs::read(work.join("saved")).expect("it was saved")).expect("a recording")
}

#[test]
fn sample_takes_no_message_from_a_running_job() {
    let broker = start_broker(MosquittoOptions { users: vec![("me", "hunter2")], ..MosquittoOptions::default() });
    let mut device = broker.session(&TestMqttLogin::new("device").user("me", "hunter2")).expect("a session");
    let work = write_files(&[]);
    let job_directory = write_files(&[]);
    let args = format!(
        "sample {}/plant/+ --with client.id=line --with shared.group=g --with username=me \
         --with password=${{secret:pw}} --limit 21 --timeout 2min --save saved",
        url(&broker)
    );

    let mut payloads: Vec<Vec<u8>> = (0..20).map(|id| format!("{{\"motor\":\n{{\"id\": {id}}}}}").into()).collect();
    payloads.insert(3, vec![255, 0]);
    let mut sample_topic = |subscriptions| {
        let sample = EfctlRun::new(work.path(), &args.split(' ').collect::<Vec<_>>());
        let sample = sample.env("EDGEFLOW_SECRET_PW", "hunter2").start().expect("it starts");
        assert!(subscribed(&broker, subscriptions), "{}", sample.logged());
        device.publish("plant/m1", &payloads).expect("published");
        sample.wait().expect("it ends").success()
    };

    let first = sample_topic(1);
    assert_contains(&first.stdout, &["ROW<`id` BIGINT>", "FROM 'topic'", "1 of 21 messages", "'client.id' = 'line'"]);
    assert!(!format!("{first:?}").contains("hunter2"), "{first:?}");

    let job = EfctlRun::sql(job_directory.path(), &(first.stdout + "SELECT motor.id AS id FROM plant"));
    let job = job.env("EDGEFLOW_SECRET_PW", "hunter2").start().expect("it starts");
    assert!(subscribed(&broker, 2), "{}", job.logged());
    sample_topic(3);

    let expected: String = (0..20).map(|id| json!({"id": id}).to_string() + "\n").collect();
    assert!(wait::until(PATIENCE, || job.printed() == expected), "{}{}", job.printed(), job.logged());
    let recorded = load_recording(work.path());
    assert_eq!(recorded[0].metadata["topic"], "plant/m1");
    assert_eq!(recorded.into_iter().filter_map(|message| message.payload).collect::<Vec<_>>(), payloads);
}

#[test]
fn plain_values_and_csv_messages_get_their_types() {
    let broker = start_broker(MosquittoOptions::default());
    let mut device = broker.session(&TestMqttLogin::new("device")).expect("a session");
    let work = write_files(&[]);

    for (payload, column) in
        [("21.5", "`payload` DOUBLE"), ("m1;21,5", "`column_2` DOUBLE"), ("m,v\nm1,2", "`v` DOUBLE")]
    {
        device.retain("a", payload).expect("published");
        let run = run_sample(work.path(), &[&url(&broker), "--limit", "1", "--timeout", "2min"]);
        assert_contains(&run.success().stdout, &[column]);
    }

    let silent = run_sample(work.path(), &[&format!("{}/b", url(&broker)), "--timeout", "10ms"]);
    assert!(silent.code == Some(1) && silent.stderr.contains("no message has arrived on 'b'"), "{silent:?}");
}

#[test]
fn kafka_sample_records_keys_and_commits_nothing() {
    let kafka = KafkaServer::shared();
    let topic = unique("sample");
    let record = |second: i32, partition| {
        TestProducerRecord::new(format!("{{\"ts\": \"2026-03-14 07:00:{second}\"}}"))
            .key(vec![255])
            .partition(partition)
    };
    let records = [record(50, 0), record(48, 0), record(10, 1), record(59, 1)].map(|it| it.header("line", "7"));
    kafka.client().create_topic(&topic, 2, &[]).expect("a topic");
    kafka.client().produce(&topic, &records).expect("produced");

    let work = write_files(&[]);
    let args = format!(
        "kafka://{}/{topic} --with properties.group.id={topic} --limit 4 --timeout 2min --save saved",
        kafka.bootstrap()
    );
    let table = run_sample(work.path(), &args.split(' ').collect::<Vec<_>>()).success().stdout;

    assert_contains(&table, &["`ts` - INTERVAL '4' SECOND"]);
    assert!(kafka.client().committed(&topic, &topic).expect("offsets").is_empty());
    let recorded = load_recording(work.path());
    assert_eq!(recorded[3].key, Some(vec![255]));
    assert_eq!(recorded[3].metadata["headers"], json!({"line": "Nw=="}));
}

#[test]
fn parquet_columns_come_from_footers_and_folders() {
    let work = write_files(&[]);
    let row = "SELECT '007' AS line, {'xs': [1, 2]} AS nested, 18446744073709551615::UBIGINT AS large";
    let copy = format!("COPY ({row}) TO '{}/in' (FORMAT parquet, PARTITION_BY (line))", work.path().display());
    DuckDb::find().run(&copy).expect("written");

    let (_, rows) = sample_and_read(work.path(), &["in"]);
    assert_eq!(rows, json!([{"line": "007", "nested": {"xs": [1, 2]}, "large": u64::MAX}]));
}

/// Loads the rows that the inferred table reads into DuckDB's own types, and counts those that only one side has.
fn assert_values_of_duckdb(input: &Path) {
    let work = write_files(&[]);
    let input = input.to_string_lossy();
    let (table, rows) = sample_and_read(work.path(), &[&input]);
    let ours = work.path().join("ours.json");
    std::fs::write(&ours, rows.to_string()).expect("writable");

    let comparison = format!(
        "SET TimeZone = 'UTC'; CREATE TABLE theirs AS FROM '{input}'; CREATE TABLE ours AS FROM theirs LIMIT 0;
         INSERT INTO ours BY NAME FROM '{}';
         SELECT count(*) AS n FROM ((FROM ours EXCEPT ALL FROM theirs) UNION ALL (FROM theirs EXCEPT ALL FROM ours));",
        ours.display()
    );
    let differences = DuckDb::find().run(&comparison).unwrap_or_else(|error| panic!("{error}\n{table}"));
    assert_eq!(objects(&differences)[0]["n"], 0, "{table}");
}

#[test]
fn json_of_the_examples_has_the_values_of_duckdb() {
    let script = ef_tests::repository().join("deploy/examples/energy/house.py");
    let messages = Command::new("python3").arg(script).arg("messages").output().expect("Python runs").stdout;

    assert_values_of_duckdb(&write_files(&[("house.ndjson", &messages)]).path().join("house.ndjson"));
    for name in ["areas.ndjson", "bursts.ndjson"] {
        assert_values_of_duckdb(&ef_tests::repository().join("docs/samples").join(name));
    }
}

#[test]
#[ignore = "needs ../shared"]
fn public_csv_files_have_the_values_of_duckdb() {
    for name in ["ai4i2020.csv", "nab_ambient*.csv", "nab_machine*.csv", "skab_valve1/*.csv"] {
        assert_values_of_duckdb(&ef_tests::shared::folder().join("data").join(name));
    }
}
