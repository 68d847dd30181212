//! Verifies against a real Apache Kafka what the exactly-once sink relies on: transactions, the epoch marker in them,
//! fencing, and what consumers see; also after kill -9 of the broker, and for users with restricted permissions.

use ef_tests::servers::kafka::{
    ADMIN, AclPermission, AclResource, ConsumerIsolation, KafkaServer, KafkaServerOptions, TestProducerRecord,
    TestTransactionalProducer, unique,
};
use ef_tests::wait;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use std::time::Duration;

/// Sample metadata of an epoch marker, the committed offset in which the Kafka sink records its last checkpoint.
const METADATA: &str = "v1 lineage=5d1c9a rows=3 crc=0a1b2c3d";

fn texts(kafka: &KafkaServer, topic: &str, isolation: ConsumerIsolation) -> Vec<String> {
    let records = kafka.client().read_all(topic, isolation).expect("the topic is read");
    records.iter().map(|record| record.text().to_string()).collect()
}

/// Reads the checkpoint epoch and its metadata that a transactional producer has committed as an offset of `group`.
fn marker(kafka: &KafkaServer, group: &str, topic: &str) -> Option<(i64, String)> {
    let committed = kafka.client().committed(group, topic).expect("offsets are read");
    assert!(committed.keys().all(|partition| *partition == 0), "{committed:?}");
    committed.into_values().next().map(|marker| (marker.offset, marker.metadata))
}

fn code(error: &anyhow::Error) -> Option<RDKafkaErrorCode> {
    error.downcast_ref::<KafkaError>().and_then(KafkaError::rdkafka_error_code)
}

/// Sends rows and an offset commit that records the checkpoint `epoch` to the broker, leaving the transaction open.
fn prepare(transactions: &TestTransactionalProducer, topic: &str, epoch: i64, rows: &[&str]) {
    let prepare = || -> KafkaResult<()> {
        transactions.begin()?;
        for (partition, row) in rows.iter().enumerate() {
            transactions.send(topic, &TestProducerRecord::new(*row).partition(partition as i32 % 2))?;
        }
        transactions.flush()?;
        transactions.mark(topic, 0, epoch, METADATA)
    };
    prepare().expect("the broker takes rows and marker");
}

#[test]
fn committed_rows_and_their_marker_are_seen_and_aborted_ones_are_not() {
    let kafka = KafkaServer::shared();
    let (topic, id) = (unique("gate"), unique("slot"));
    kafka.client().create_topic(&topic, 2, &[]).expect("a topic is made");
    let slot = kafka.client().transactions(&id, &id).expect("it is initialised");
    assert_eq!(marker(kafka, &id, &topic), None);

    prepare(&slot, &topic, 7, &["a", "b", "c"]);
    assert_eq!(texts(kafka, &topic, ConsumerIsolation::Committed), Vec::<String>::new(), "nothing is committed");
    assert_eq!(texts(kafka, &topic, ConsumerIsolation::Raw), ["a", "c", "b"]);
    assert!(!kafka.client().lso_is_hw(&topic).expect("ends are read"), "a transaction is open");
    slot.commit().expect("it commits");
    kafka.client().wait_closed(&topic).expect("it is seen");
    assert_eq!(texts(kafka, &topic, ConsumerIsolation::Committed), ["a", "c", "b"]);
    assert_eq!(marker(kafka, &id, &topic), Some((7, METADATA.to_string())));
    assert!(kafka.client().lso_is_hw(&topic).expect("ends are read"), "no transaction is open");

    prepare(&slot, &topic, 8, &["not", "this"]);
    slot.abort().expect("it aborts");
    kafka.client().wait_closed(&topic).expect("it is seen");
    assert_eq!(texts(kafka, &topic, ConsumerIsolation::Committed), ["a", "c", "b"]);
    assert_eq!(texts(kafka, &topic, ConsumerIsolation::Raw).len(), 5, "what was aborted stays in the log");
    assert_eq!(marker(kafka, &id, &topic), Some((7, METADATA.to_string())), "the marker was aborted with its rows");

    prepare(&slot, &topic, 9, &["d"]);
    slot.commit().expect("it commits");
    kafka.client().wait_closed(&topic).expect("it is seen");
    assert_eq!(texts(kafka, &topic, ConsumerIsolation::Committed), ["a", "c", "d", "b"]);
    assert_eq!(marker(kafka, &id, &topic).map(|(epoch, _)| epoch), Some(9));
    assert!(kafka.client().lso_is_hw(&topic).expect("ends are read"), "no transaction is open");
}

#[test]
fn fenced_producer_commits_nothing() {
    let kafka = KafkaServer::shared();
    let (topic, id) = (unique("fence"), unique("slot"));
    kafka.client().create_topic(&topic, 2, &[]).expect("a topic is made");
    let zombie = kafka.client().transactions(&id, &id).expect("it is initialised");
    prepare(&zombie, &topic, 1, &["late"]);

    let owner = kafka.client().transactions(&id, &id).expect("it fences the other");
    kafka.client().wait_closed(&topic).expect("what the other left open was aborted");
    assert_eq!(marker(kafka, &id, &topic), None);
    let error = zombie.commit().expect_err("it is fenced");
    let KafkaError::Transaction(cause) = &error else { panic!("{error}") };
    assert!(cause.is_fatal(), "{error}");
    assert_eq!(error.rdkafka_error_code(), Some(RDKafkaErrorCode::Fenced), "{error}");

    prepare(&owner, &topic, 1, &["once"]);
    owner.commit().expect("it commits");
    kafka.client().wait_closed(&topic).expect("it is seen");
    assert_eq!(texts(kafka, &topic, ConsumerIsolation::Committed), ["once"]);
    assert_eq!(marker(kafka, &id, &topic).map(|(epoch, _)| epoch), Some(1));
    assert!(zombie.begin().is_err(), "it never comes back");
}

#[test]
fn rows_come_back_as_they_were_written() {
    let kafka = KafkaServer::shared();
    let (client, topic) = (kafka.client(), unique("rows"));
    client.create_topic(&topic, 1, &[("cleanup.policy", "compact")]).expect("a topic is made");
    client.add_partitions(&topic, 3).expect("there are more partitions");
    let full = TestProducerRecord::new("v").key("k").partition(2).timestamp(1_773_446_400_123).header("trace", "7f");
    let tombstone = TestProducerRecord::tombstone("k").partition(0).timestamp(5);
    client.produce(&topic, &[full.clone(), tombstone.clone()]).expect("rows are written");
    client
        .produce_committed(&unique("tx"), &topic, &[TestProducerRecord::new("w").key("q").partition(1)])
        .expect("it commits");
    let found = client.read_all(&topic, ConsumerIsolation::Committed).expect("the topic is read");
    let back: Vec<TestProducerRecord> = found
        .into_iter()
        .map(|r| TestProducerRecord {
            key: r.key,
            value: r.value,
            partition: Some(r.partition),
            timestamp: r.timestamp.filter(|_| r.partition != 1),
            headers: r.headers,
        })
        .collect();
    assert_eq!(back, [tombstone, TestProducerRecord::new("w").key("q").partition(1), full]);
    client.delete_topic(&topic).expect("it is deleted");
    assert!(client.read_all(&topic, ConsumerIsolation::Raw).is_err());
}

#[test]
fn broker_kill_loses_no_committed_rows_and_acls_are_enforced() {
    let user = ("ef", "ef-pw-77");
    let options = KafkaServerOptions {
        users: vec![user],
        tls: true,
        message_bytes_max: Some(20_000),
        ..KafkaServerOptions::default()
    };
    let mut kafka = KafkaServer::start(options);
    let (topic, id) = ("orders", "slot-0");
    kafka.client().create_topic(topic, 2, &[]).expect("a topic is made");
    let patient = kafka.client().clone().login(user.0, user.1);
    let rows = [TestProducerRecord::new("by ef")];

    let error = patient.produce(topic, &rows).expect_err("the user may not write");
    assert_eq!(code(&error), Some(RDKafkaErrorCode::TopicAuthorizationFailed), "{error:#}");
    assert!(patient.read_all(topic, ConsumerIsolation::Raw).is_err(), "the user may not read");
    let stranger = kafka.client().clone().login(ADMIN, "guessed");
    assert!(!stranger.answers(Duration::from_secs(2)), "the password is wrong");
    kafka.client().allow(user.0, AclResource::Topic("ord*"), AclPermission::Write).expect("a right is given");
    assert!(wait::until(wait::PATIENCE, || patient.produce(topic, &rows).is_ok()), "the user may write now");
    assert!(patient.read_all(topic, ConsumerIsolation::Raw).is_err(), "but not read");
    let scram = patient.clone().set("sasl.mechanism", "SCRAM-SHA-256");
    scram.produce(topic, &rows).expect("the other mechanism knows the user, too");
    let large = [TestProducerRecord::new(vec![b'x'; 30_000])];
    let error = kafka.client().produce(topic, &large).expect_err("it is too large");
    assert_eq!(code(&error), Some(RDKafkaErrorCode::MessageSizeTooLarge), "{error:#}");

    let slot = kafka.client().transactions(id, id).expect("it is initialised");
    prepare(&slot, topic, 1, &["kept"]);
    slot.commit().expect("it commits");
    kafka.client().wait_closed(topic).expect("it is seen");
    prepare(&slot, topic, 2, &["open"]);
    let before = texts(&kafka, topic, ConsumerIsolation::Committed);
    assert!(before.contains(&"kept".to_string()) && !before.contains(&"open".to_string()), "{before:?}");
    kafka.kill();
    assert!(!kafka.client().answers(Duration::from_secs(1)), "it is dead");
    kafka.start_again().expect("it starts again");

    // Simulate another process that takes over the transactional id.
    let next = kafka.client().transactions(id, id).expect("it fences the other");
    assert_eq!(marker(&kafka, id, topic), Some((1, METADATA.to_string())));
    assert_eq!(texts(&kafka, topic, ConsumerIsolation::Committed), before);
    kafka.client().wait_closed(topic).expect("what was open was aborted");
    assert!(slot.commit().is_err(), "the first owner was fenced");
    prepare(&next, topic, 2, &["redone"]);
    next.commit().expect("it commits");
    kafka.client().wait_closed(topic).expect("it is seen");
    assert_eq!(texts(&kafka, topic, ConsumerIsolation::Committed).len(), before.len() + 1);
    assert_eq!(marker(&kafka, id, topic).map(|(epoch, _)| epoch), Some(2));

    kafka.freeze();
    assert!(!kafka.client().answers(Duration::from_secs(1)), "it is frozen");
    kafka.thaw();
    assert!(wait::until(wait::PATIENCE, || kafka.client().answers(Duration::from_secs(5))), "it goes on");
    kafka.stop().expect("it ends when it is asked to");
}
