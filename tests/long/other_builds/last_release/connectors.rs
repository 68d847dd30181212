//! A job keeps its sessions at a broker and a PLC when its service is upgraded, and when it is downgraded again.

use super::find_released_binary;
use crate::full::releases::upkeep::UpgradableService;
use ef_tests::process::binary;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use ef_tests::servers::opcua::OpcUaServer;
use ef_tests::servers::postgres::PostgresDatabase;
use ef_tests::wait::{self, PATIENCE};
use std::ops::Range;

#[test]
#[ignore = "builds the last release: `make upgrade-test`"]
fn messages_and_changes_during_upgrade_and_downgrade_arrive_once() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let broker = MosquittoServer::start(MosquittoOptions::default());
    let plc = OpcUaServer::start();
    let database = PostgresDatabase::create("last_release");
    database.ask("CREATE TABLE readings (source text, n integer)");

    let send = |numbers: Range<i64>| {
        let messages = Vec::from_iter(numbers.clone().map(|n| format!(r#"{{"n":{n}}}"#).into_bytes()));
        let mut client = broker.session(&TestMqttLogin::new("sensor")).expect("the broker runs");
        client.publish("readings", &messages).expect("the broker accepts them");
        plc.write_values("Line/Speed", numbers);
    };
    let await_numbers = |last: i64| {
        let query = "SELECT source, COUNT(*), COUNT(DISTINCT n), MAX(n) FROM readings GROUP BY source ORDER BY source";
        let expected = ["mqtt", "opcua", "pooled"].map(|source| format!("{source}|{last}|{last}|{last}")).join("\n");
        wait::until(PATIENCE, || database.ask(query) == expected);
        assert_eq!(database.ask(query), expected);
    };

    let released = find_released_binary();
    let mut service = UpgradableService::new(work.path());
    service.start(&released, "data", &[]);
    plc.write_values("Line/Speed", [0]);
    service.ctl.submit("readings", &format_job(&broker, &plc, &database), &[]);
    plc.await_subscription("Line/Speed");
    // The plain table subscribes once, and the pooled one three times: to check its login, for the pool, and for itself.
    let have_subscribed = || broker.said().matches("\treadings (QoS ").count() >= 4;
    assert!(wait::until(PATIENCE, have_subscribed), "{}", broker.said());
    send(1..21);
    await_numbers(20);

    for (efctl, first) in [(binary("efctl"), 21), (released, 61)] {
        service.stop();
        send(first..first + 20);
        service.start(&efctl, "data", &[]);
        send(first + 20..first + 40);
        await_numbers(first + 39);
    }
}

fn format_job(broker: &MosquittoServer, plc: &OpcUaServer, database: &PostgresDatabase) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '500 ms';
         CREATE TABLE messages (n INT)
         WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'readings', 'format' = 'json');
         CREATE TABLE pooled WITH ('session.pooled' = 'true') LIKE messages;
         CREATE TABLE tags (`value` DOUBLE) WITH ({}, 'browse' = 'Line/Speed');
         CREATE TABLE readings (source STRING, n INT)
         WITH ('connector' = 'postgres', 'url' = '{}', 'username' = 'postgres', 'table-name' = 'readings');
         INSERT INTO readings SELECT 'mqtt', n FROM messages UNION ALL SELECT 'pooled', n FROM pooled
         UNION ALL SELECT 'opcua', CAST(`value` AS INT) FROM tags WHERE `value` > 0;",
        broker.port(),
        plc.format_options(plc.address()),
        database.url()
    )
}
