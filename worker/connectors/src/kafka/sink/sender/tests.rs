//! Tests that rows which a broker rejects temporarily still arrive. They use librdkafka's mock cluster, which can inject errors.

use super::super::refusal::BATCH_BYTES;
use super::*;
use crate::rejected::tests::{place_with_error_table, taken};
use crate::stdout::tests::place;
use ef_proto::connector::OnClientError;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{Message, Offset, TopicPartitionList};

struct World {
    cluster: MockCluster<'static, DefaultProducerContext>,
    sender: KafkaRecordSender,
    sent: u32,
}

impl World {
    fn new() -> World {
        World::with(RejectedRows::new(OnClientError::Fail, &place()), false)
    }

    fn with(rejected: RejectedRows, lossy: bool) -> World {
        let cluster = MockCluster::new(1).expect("the mock starts");
        cluster.create_topic("t", 1, 1).expect("the mock makes topics");
        let bootstrap = cluster.bootstrap_servers();
        let mut config = ClientConfig::new();
        // Treat an unknown topic as nonexistent at once.
        config.set("bootstrap.servers", &bootstrap).set("topic.metadata.propagation.max.ms", "0");
        let whose = KafkaSinkIdentity {
            name: "table \"t\"".into(),
            topic: "t".into(),
            id: String::new(),
            bootstrap,
            now_ms: 1_772_323_200_000,
            server: Default::default(),
        };
        let sender = KafkaRecordSender::open(
            config,
            whose,
            KafkaPartitioner::new(SinkPartitioner::Default, 0),
            rejected,
            lossy,
            Some(START),
        );
        World { cluster, sender: sender.expect("the topic is there"), sent: 0 }
    }

    fn send(&mut self, rows: u32) -> Result<()> {
        (0..rows).try_for_each(|_| {
            self.sent += 1;
            self.sender.send(KafkaProducerRecord { key: Some(b"k"), value: Some(self.sent.to_string().as_bytes()) })
        })
    }

    /// Reads the numbers in the topic, in order.
    fn read(&self) -> Vec<u32> {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.cluster.bootstrap_servers()).set("group.id", "g");
        let reader: BaseConsumer = config.set("enable.partition.eof", "true").create().expect("a client");
        let mut all = TopicPartitionList::new();
        all.add_partition_offset("t", 0, Offset::Beginning).expect("an offset");
        reader.assign(&all).expect("assigned");
        let mut numbers = Vec::new();
        loop {
            match reader.poll(Duration::from_secs(60)).expect("the mock answers") {
                Ok(message) => {
                    let text = message.payload_view::<str>().expect("a value").expect("text");
                    numbers.push(text.parse().expect("a number"));
                }
                Err(KafkaError::PartitionEOF(_)) => return numbers,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Asserts that every row is in the topic, and that the last ones are at the end, in order.
    #[track_caller]
    fn assert_all_arrived(&self) {
        let found = self.read();
        assert!((1..=self.sent).all(|number| found.contains(&number)), "{found:?}");
        assert_eq!(found[found.len() - 10..], (self.sent - 9..=self.sent).collect::<Vec<_>>());
    }
}

#[test]
fn rows_of_a_batch_that_is_too_large_come_in_smaller_ones() {
    let mut world = World::new();
    world.cluster.request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE]);
    world.send(500).expect("sent");
    world.sender.flush().expect("all arrive");
    assert_eq!(world.sender.tolerance.batch_bytes(), 250_000);
    world.assert_all_arrived();
}

#[test]
fn a_row_that_is_too_large_alone_fails_by_its_size() {
    let mut world = World::new();
    let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE; 20];
    world.cluster.request_errors(RDKafkaApiKey::Produce, &refused);
    world.sender.send(KafkaProducerRecord { key: None, value: Some(&[7; 100_000]) }).expect("sent");
    let error = world.sender.flush().expect_err("it never arrives");
    assert!(
        error.message.contains("its 'max.message.bytes' does not allow a batch with a record of 100000 bytes"),
        "{error}"
    );
}

#[test]
fn only_the_invalid_row_of_a_batch_is_rejected_and_none_for_a_missing_permission() {
    let rejected = RejectedRows::new(OnClientError::Fail, &place_with_error_table());
    let mut world = World::with(rejected.clone(), false);
    // The broker refuses the batch with all rows, and then the one with only the first row.
    world.sender.config.set("linger.ms", "200").set("max.in.flight", "1");
    world.sender.replace_producer().expect("a producer");
    world.cluster.request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_RECORD; 2]);
    world.send(3).expect("sent");
    world.sender.flush().expect("the sink continues");
    let why = "table \"t\": topic \"t\": the broker refuses the record as invalid (key k)";
    assert_eq!(taken(&rejected), [("1".to_owned(), why.to_owned())]);
    assert_eq!((world.read(), batch_bytes(&world.sender.config)), (vec![2, 3], BATCH_BYTES));
    let denied = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    world.cluster.request_errors(RDKafkaApiKey::Produce, &[denied]);
    world.send(1).expect("sent");
    assert_eq!((world.sender.flush().is_ok(), rejected.count()), (false, 1));
}

#[test]
fn without_an_error_table_an_invalid_row_fails_the_job_and_nothing_is_resent() {
    let mut world = World::new();
    world.cluster.request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_RECORD]);
    world.send(1).and_then(|()| world.sender.flush()).expect_err("a second attempt would succeed");
}

#[test]
fn without_a_guarantee_a_refused_row_is_counted_once_and_fails_nothing() {
    for (place, counts) in [(place(), (1, 0)), (place_with_error_table(), (0, 1))] {
        let rejected = RejectedRows::new(OnClientError::Fail, &place);
        let mut world = World::with(rejected.clone(), true);
        world.sender.config.set("batch.size", "1");
        world.sender.producer = connect(&world.sender.config, &world.sender.whose, &rejected).expect("a producer");
        world.cluster.request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_RECORD]);
        world.send(1).expect("sent");
        world.sender.flush().expect("the sink continues");
        assert_eq!((world.sender.rows_lost(), rejected.count()), counts);
    }
}

#[test]
fn a_topic_that_a_broker_has_forgotten_for_a_moment_loses_no_row() {
    let mut world = World::new();
    world.send(100).expect("sent");
    world.sender.flush().expect("all arrive");
    world.cluster.topic_error("t", RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART).expect("forgotten");
    while world.sender.refused_upto == 0 {
        // Provoke rejections, which make the client refresh its metadata, until it sees the topic as unknown. Send one
        // row at a time, because the mock cluster reorders several rejected rows.
        if world.sender.outbox.is_empty() {
            let moved = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION;
            world.cluster.request_errors(RDKafkaApiKey::Produce, &[moved]);
            world.send(1).expect("sent");
        }
        world.sender.producer.poll(PIECE);
        world.sender.check().expect("it is waited for");
    }
    world.cluster.topic_error("t", RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).expect("known again");
    world.send(100).expect("sent");
    world.sender.flush().expect("all arrive");
    world.assert_all_arrived();
}

#[test]
fn stall_is_reported_while_rows_wait_for_brokers() {
    let mut world = World::new();
    world.send(1).expect("sent");
    world.sender.flush().expect("it arrives");
    world.cluster.broker_down(1).expect("the mock obeys");
    world.send(1).expect("the client takes it");
    let mut pieces = 0;
    while !world.sender.whose.server.is_met() {
        assert!(pieces < 300, "nobody is told");
        pieces += 1;
        world.sender.producer.poll(PIECE);
        world.sender.check().expect("it is waited for");
    }
    world.cluster.broker_up(1).expect("the mock obeys");
    world.sender.flush().expect("it arrives");
    assert!(!world.sender.whose.server.is_met());
}
