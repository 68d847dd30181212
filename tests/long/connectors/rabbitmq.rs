//! The `mqtt` connector against a second broker. RabbitMQ grants only QoS 1, keeps ten messages in flight, numbers them again
//! on each connection, and has no shared subscriptions.

use crate::full::connectors::mqtt::ids;
use crate::full::contract::fixtures::mqtt::{await_rabbitmq_subscriptions, list_with_rabbitmq};
use ef_tests::EfctlRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::servers::mosquitto::{TestMqttLogin, TestMqttSession};
use ef_tests::servers::rabbitmq::RabbitMqServer;
use ef_tests::wait::{self, PATIENCE};

fn build_job(broker: &RabbitMqServer, options: &str) -> String {
    format!(
        "CREATE TABLE message (id BIGINT) WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'rows',
           'format' = 'json', 'keep-alive' = '6 s', {options});",
        broker.port()
    )
}

#[test]
fn connector_keeps_the_contract_with_rabbitmq() {
    crate::full::contract::check_all_clauses(&list_with_rabbitmq());
}

#[test]
fn what_rabbitmq_does_not_grant_fails_the_job_by_name() {
    let broker = RabbitMqServer::start();
    let work = tempfile::tempdir().expect("a temporary directory");

    for (options, expected) in [
        ("'qos' = '2'", "the broker grants only QoS 1 for `rows`"),
        ("'qos' = '2', 'protocol.version' = '3.1.1'", "the broker grants only QoS 1 for `rows`"),
        ("'shared.group' = 'g'", "the broker does not support shared subscriptions"),
    ] {
        let done = EfctlRun::sql(work.path(), &(build_job(&broker, options) + "SELECT id FROM message;")).done();
        assert!(done.code == Some(1) && done.stderr.contains(expected), "{options}: {}", done.stderr);
    }
}

#[test]
fn small_window_needs_no_regular_checkpoint_and_a_short_session_is_shown() {
    let broker = RabbitMqServer::start();
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = ServeProcess::start(work.path(), &[]);
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '1 h'; {}
         CREATE TABLE kept WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json') AS SELECT id FROM message;",
        build_job(&broker, "'ack' = 'checkpoint'")
    );
    server.ctl.submit("rows", &sql, &[]);
    assert!(await_rabbitmq_subscriptions(&broker, 1), "{}", server.tail());

    let payloads: Vec<Vec<u8>> = (0..500).map(|id| format!("{{\"id\":{id}}}").into_bytes()).collect();
    let mut session = TestMqttSession::open(broker.port(), &TestMqttLogin::new("publisher")).expect("it connects");
    session.publish("rows", &payloads).expect("they are taken");

    assert!(wait::until(PATIENCE, || ids(work.path()).len() == 500), "{} came", ids(work.path()).len());
    server.ctl.await_finding(
        "the broker has shortened the session, so messages are lost if the job is offline for more than 86400 s",
    );
}
