//! Tests against librdkafka's mock broker, which can inject the errors that a real broker returns only briefly.

use super::super::refusal::{BATCH_BYTES, RetriableRejection};
use super::super::spool::{KafkaSpool, SpooledBytes};
use super::*;
use crate::kafka::sink::omitted::parse_marker;
use crate::kafka::sink::record::KafkaProducerRecord;
use crate::rejected::tests::{place_with_error_table, taken};
use ef_proto::connector::OnClientError;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

type Cluster = MockCluster<'static, DefaultProducerContext>;

fn cluster() -> Cluster {
    let cluster = MockCluster::new(1).expect("the mock starts");
    cluster.create_topic("t", 1, 1).expect("the mock makes topics");
    cluster
}

fn transactions(cluster: &Cluster, patience: CommitTimeouts) -> TransactionalProducer {
    let bootstrap = cluster.bootstrap_servers();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &bootstrap);
    let whose = KafkaSinkIdentity {
        name: "table \"t\"".into(),
        topic: "t".into(),
        id: "slot".into(),
        bootstrap,
        now_ms: 1_772_323_200_000,
        server: Default::default(),
    };
    TransactionalProducer::new(
        whose,
        config.clone(),
        config,
        KafkaPartitioner::new(SinkPartitioner::Default, 0),
        patience,
        RejectedRows::new(OnClientError::Fail, &place_with_error_table()),
    )
}

/// Makes a group's coordinator unreachable at the wrong moment, with no later connection change to signal its recovery.
fn lose_the_coordinator(cluster: &Cluster) {
    cluster.request_errors(RDKafkaApiKey::FindCoordinator, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR; 1]);
}

fn reason(done: Done<CommitPosition>) -> String {
    match done {
        Err(KafkaSinkFailure::ForNow(reason)) => reason,
        other => panic!("nobody knows what became of it, not {other:?}"),
    }
}

#[test]
fn marker_that_the_library_never_sends_is_sent_by_the_next_producer() {
    let (cluster, stop) = (cluster(), AtomicBool::new(false));
    // On a slow machine the injected error may hit the lookup of the transaction coordinator instead, which is harmless.
    let forgotten = (0..20).find_map(|_| {
        let mut slot = transactions(&cluster, CommitTimeouts { marker: 4, ..CommitTimeouts::default() });
        slot.fence(BATCH_BYTES, &stop).expect("the first fence");
        assert_eq!(slot.read_marker(&[]).expect("no marker"), None);
        lose_the_coordinator(&cluster);
        let failed = slot.commit(0, CommitPosition::whole(7), &[], &stop).err()?;
        Some((slot, failed))
    });
    let (mut slot, failed) = forgotten.expect("it forgets one");
    let told = reason(Err(failed));
    assert!(told.contains("answered"), "{told}");

    slot.patience = CommitTimeouts::default();
    slot.fence(BATCH_BYTES, &stop).expect("the second fence");
    assert_eq!(slot.read_marker(&[]).expect("still no marker"), None);
    // The mock broker cannot show that the transaction's offset is stored afterwards; the full tier checks that.
    slot.commit(0, CommitPosition::whole(7), &[], &stop).expect("the second producer's commit");
}

#[test]
fn end_request_repeated_on_another_connection_is_detected() {
    let (cluster, stop) = (cluster(), AtomicBool::new(false));
    let mut slot = transactions(&cluster, CommitTimeouts::default());
    slot.fence(BATCH_BYTES, &stop).expect("the fence");
    slot.read_marker(&[]).expect("no marker");
    let mut commits = (1..20).map(|epoch| {
        slot.commit(0, CommitPosition::whole(epoch), &[], &stop).expect("it ends");
        slot.ended_twice()
    });
    assert!(commits.any(|twice| !twice), "a slow machine is so now and then");
    // The broker has accepted the request, and its connection breaks before the response.
    cluster.request_errors(RDKafkaApiKey::EndTxn, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR__TRANSPORT]);
    assert_eq!(commits.next(), Some(true));
}

#[test]
fn cancelled_task_does_not_wait_for_a_marker() {
    let (cluster, stop) = (cluster(), AtomicBool::new(false));
    // The timeout is an hour.
    let mut slot = transactions(&cluster, CommitTimeouts { marker: 4 * 3600, ..CommitTimeouts::default() });
    slot.fence(BATCH_BYTES, &stop).expect("the fence");
    slot.read_marker(&[]).expect("no marker");
    lose_the_coordinator(&cluster);
    stop.store(true, Ordering::Relaxed);
    assert_eq!(reason(slot.commit(0, CommitPosition::whole(7), &[], &stop)), "the task was cancelled");
}

#[test]
fn oversized_batch_and_unknown_topic_are_retriable() {
    let (cluster, stop) = (cluster(), AtomicBool::new(false));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut spool = KafkaSpool::new(directory.path().into(), SpooledBytes::default());
    spool.append(KafkaProducerRecord { key: Some(b"key"), value: Some(b"value") }).expect("writable");
    let rows = [Arc::new(spool.seal(7, true).expect("writable").expect("a row"))];
    let mut slot = transactions(&cluster, CommitTimeouts::default());
    slot.producer_config.set("topic.metadata.propagation.max.ms", "0");
    let commit = |slot: &mut TransactionalProducer| {
        slot.fence(BATCH_BYTES, &stop).expect("the fence");
        slot.read_marker(&[]).expect("no marker");
        slot.commit(0, CommitPosition::whole(7), &rows, &stop)
    };
    cluster.request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE]);
    let refused = commit(&mut slot).expect_err("it is too large");
    let KafkaSinkFailure::Refused(RetriableRejection::TooLarge { .. }, error) = refused else { panic!("{refused:?}") };
    assert!(error.message.starts_with("table \"t\": topic \"t\": "), "{error}");
    cluster.topic_error("t", RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART).expect("the mock forgets it");
    let refused = commit(&mut slot).expect_err("nobody knows the topic");
    assert!(matches!(refused, KafkaSinkFailure::Refused(RetriableRejection::Unknown, _)), "{refused:?}");
    cluster.topic_error("t", RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).expect("the mock knows it again");
    assert_eq!(commit(&mut slot).expect("all is well"), CommitPosition::whole(7));
}

/// The rows of the epochs from 7 on, given by their values.
fn segments(epochs: &[&[&str]]) -> Vec<Arc<SpoolSegment>> {
    // So few rows need no directory.
    let mut spool = KafkaSpool::new(Default::default(), SpooledBytes::default());
    let segment = |(epoch, values): (u64, &&[&str])| {
        for value in *values {
            spool.append(KafkaProducerRecord { key: None, value: Some(value.as_bytes()) }).expect("in memory");
        }
        Arc::new(spool.seal(epoch, true).expect("in memory").expect("rows"))
    };
    (7..).zip(epochs).map(segment).collect()
}

#[test]
fn checkpointed_row_above_the_producers_limit_is_left_out_and_reported_again_after_a_crash() {
    let (cluster, stop) = (cluster(), AtomicBool::new(false));
    let large = "x".repeat(2000);
    let rows = segments(&[&["a"], &["b", &large, "c"]]);
    let mut slot = transactions(&cluster, CommitTimeouts::default());
    slot.producer_config.set("message.max.bytes", "1000");
    slot.fence(BATCH_BYTES, &stop).expect("the fence");
    slot.read_marker(&rows).expect("no marker");
    let reached = slot.commit(0, CommitPosition::whole(8), &rows, &stop).expect("the other rows are committed");
    let producer = slot.producer.as_ref().expect("it is kept");
    let why = "table \"t\": topic \"t\": 'properties.max.request.size' does not allow a record of 2000 bytes";
    let expected = [(large.clone(), why.to_owned())];
    assert_eq!((producer.context().delivered(), taken(&slot.rejected)), (3, expected.to_vec()));

    let (_, pages) = format_marker(CommitMarker { position: reached, stamp: None }, &slot.omitted);
    let (_, listed) = parse_marker(8, &pages[0]).expect("it reads back");
    let mut restored = transactions(&cluster, CommitTimeouts::default());
    for _ in 0..2 {
        restored.reject_again(&listed, &rows).expect("there is an error table");
    }
    assert_eq!(taken(&restored.rejected), expected);
}

#[test]
fn invalid_row_is_rejected_only_when_it_is_alone_in_its_batch() {
    let (cluster, stop) = (cluster(), AtomicBool::new(false));
    let rows = segments(&[&["a", "b"], &["c"]]);
    let mut slot = transactions(&cluster, CommitTimeouts::default());
    let mut commit = |batch_bytes, errors: &[RDKafkaRespErr]| {
        slot.fence(batch_bytes, &stop).expect("the fence");
        slot.read_marker(&rows).expect("no marker");
        cluster.request_errors(RDKafkaApiKey::Produce, errors);
        (slot.commit(0, CommitPosition::whole(8), &rows, &stop), slot.rejected.count())
    };
    let invalid = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_RECORD];
    let together = commit(BATCH_BYTES, &invalid);
    assert!(matches!(together, (Err(KafkaSinkFailure::Refused(RetriableRejection::Invalid, _)), 0)), "{together:?}");
    let alone = commit(1, &invalid);
    assert!(matches!(alone, (Err(KafkaSinkFailure::RowsRejected), 1)), "{alone:?}");
    let without = commit(1, &[]);
    assert!(matches!(without, (Ok(_), 1)), "{without:?}");
    assert_eq!(slot.producer.expect("it is kept").context().delivered(), 2);
}

#[test]
fn marker_has_the_stamp_of_its_epoch_also_after_a_refresh() {
    let mut rows = segments(&[&["a"], &["b"]]);
    Arc::get_mut(&mut rows[0]).expect("not shared").stamp = Some(42);
    let mut slot = transactions(&cluster(), CommitTimeouts::default());

    for (epoch, rows, stamp) in [(7, &rows[..1], Some(42)), (7, &[], Some(42)), (8, &rows[..], None), (8, &[], None)] {
        assert_eq!(slot.stamp_marker(CommitPosition::whole(epoch), rows).stamp, stamp);
    }
}

#[test]
fn bytes_of_a_transaction_are_counted_across_epochs() {
    let rows = segments(&[&["a", "b"], &["c", "d"]]);
    let found = [0, 6, 12, 18].map(|byte| position(&rows, byte)).map(|row| (row.epoch, row.byte));
    assert_eq!(found, [(7, 0), (7, 6), (8, 0), (8, 6)]);
}

#[test]
fn silent_brokers_are_reported_before_a_call_times_out() {
    let (cluster, stop) = (cluster(), Arc::new(AtomicBool::new(false)));
    cluster.broker_down(1).expect("the mock obeys");
    let mut slot = transactions(&cluster, CommitTimeouts::default());
    let (server, stops) = (slot.whose.server.clone(), stop.clone());
    let fencing = std::thread::spawn(move || slot.fence(BATCH_BYTES, &stops).is_ok());
    while !server.is_met() {
        assert!(!fencing.is_finished(), "it was given up");
        std::thread::park_timeout(Duration::from_millis(5));
    }
    stop.store(true, Ordering::Relaxed);
    assert!(!fencing.join().expect("no panic"));
}
