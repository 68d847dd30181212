//! The Kafka sink during outages and delays that outlast its limits.

use crate::full::connectors::kafka_sink::{
    BOUNDED, EXACTLY_ONCE, FOLLOW, assert_exact, copy, copy_texts, newest_manifest, numbers, random_rows, topics,
    with_source, work,
};
use ef_tests::servers::kafka::{ConsumerIsolation, KafkaServer, KafkaServerOptions};
use ef_tests::{EfctlRun, wait};
use std::time::Duration;

#[test]
fn checkpoints_continue_during_broker_outage_until_spool_is_full() {
    let mut kafka = KafkaServer::start(KafkaServerOptions::default());
    let (client, topics, work) = (kafka.client().clone(), topics(kafka.client()), work());
    // Warm up: the broker's first transaction takes seconds, which must not delay the rows under test.
    let warm_up = self::topics(&client);
    client.produce(&warm_up.input, &numbers(0..10)).expect("rows are written");
    EfctlRun::sql(work.path(), &copy(&client, &warm_up, BOUNDED, EXACTLY_ONCE)).done().success();
    // Use a source that keeps producing rows while the Kafka broker is unavailable.
    let sql = copy(&client, &topics, FOLLOW, &format!("{EXACTLY_ONCE}, 'sink.spool.max-size' = '8 mb'"));
    let generated = "CREATE TABLE source (n BIGINT, k AS CONCAT('key-', CAST(n % 50 AS STRING)))
        WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '479999',
              'rows-per-second' = '20000');";
    let mut running = EfctlRun::sql(work.path(), &with_source(&sql, generated))
        .args(&["--state-dir", "state", "--summary-json", "summary.json"])
        .start()
        .expect("efctl starts");
    let mut visible = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
    running.until(|| visible.records() > 1000).expect("rows come");
    kafka.kill();
    let state = work.path().join("state");
    let before = newest_manifest(&state);
    running.until(|| newest_manifest(&state) > before + 5).expect("checkpoints go on");
    // Wait long enough to show backpressure: the sink's buffer of unsent rows fills within 11 s, and an unblocked
    // source would end within 24 s.
    wait::lasting(Duration::from_secs(25));
    assert!(!running.ended(), "it waits for the broker");
    kafka.start_again().expect("it comes back");
    running.wait().expect("it ends").success();
    assert_exact(&client, &topics.output, 0..480_000);
}

#[test]
fn epoch_slower_than_the_transaction_timeout_arrives_once() {
    let kafka = KafkaServer::start(KafkaServerOptions::default());
    let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
    client.produce(&topics.input, &random_rows(0..24_000)).expect("rows are written");
    kafka.limit_writes(2_000_000).expect("the broker slows writers down");
    let sql = copy_texts(client, &topics, &format!("{EXACTLY_ONCE}, 'properties.transaction.timeout.ms' = '5 s'"));
    EfctlRun::sql(work.path(), &sql).done().success();
    assert_exact(client, &topics.output, 0..24_000);
}
