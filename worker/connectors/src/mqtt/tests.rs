//! Tests of the packets that sources and sinks send to a mock broker, and how they handle its responses. Tests with a
//! real broker are in `tests/full/connectors/mqtt.rs`.
#![expect(clippy::disallowed_methods, reason = "a broker has its own clock; the tests wait for what it sends")]

mod broker;
mod capabilities;
mod losses;
mod reconnects;
mod repeats;
mod sharing;
mod sink;

use super::packet::AckPacketType;
use super::{MqttSinkWriter, MqttSourceReader};
use crate::disk_budget::DiskBudget;
use crate::error::{Error, Result};
use crate::source_trait::counted;
use crate::stdout::tests::place;
use crate::testing::copy_files;
use crate::{PollResult, Sink, Source, SubtaskContext};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Int64Array, RecordBatch};
use broker::{ClientPacket, MockBroker};
use ef_proto::connector::{SinkConnector, SourceConnector, TableOptions};
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::rpc::{SubtaskStall, SubtaskStallKind};
use ef_proto::schema::{DataType, Field, Schema};
use ef_store::DiskSpace;
use sink::sink_at;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(20);
const PUBACK: u8 = 4;
const PUBREC: u8 = 5;
const PUBCOMP: u8 = 7;

fn schema() -> Schema {
    Schema::new(vec![Field::new("id", DataType::Int64, true)])
}

fn options(broker: &MockBroker, more: &[(&str, &str)]) -> TableOptions {
    let url = broker.url();
    let all = [("connector", "mqtt"), ("url", &url), ("topic", "a"), ("format", "json")];
    let all = all.iter().chain(more).map(|(key, value)| (key.to_string(), value.to_string()));
    TableOptions::new("t", all.collect())
}

/// A subtask context of job `job`, with this directory for durable connector data.
fn at(job: &str, directory: Option<&Path>) -> SubtaskContext {
    let durable = directory.map(|directory| directory.join(job).join("1"));
    SubtaskContext { job: job.into(), durable, ..place() }
}

fn source(
    broker: &MockBroker,
    more: &[(&str, &str)],
    place: &SubtaskContext,
    restored: &[Vec<u8>],
) -> Result<MqttSourceReader> {
    let mut options = options(broker, more);
    let (connector, format) = crate::testing::parse_source(&mut options, &schema()).expect("good options");
    let SourceConnector::Mqtt(mqtt) = &connector else { panic!("a table in MQTT") };
    let (table, physical, metadata) = ("t".into(), schema(), vec![]);
    let plan = plan::Source {
        table,
        connector: connector.clone(),
        format,
        physical,
        metadata,
        project: vec![],
        watermark: None,
    };
    let start = Instant::now();
    let clock = Box::new(move || start.elapsed().as_millis() as i64);
    MqttSourceReader::new(&plan, mqtt, place, restored, clock)
}

#[derive(Debug, Default)]
struct ReadOutput {
    ids: Vec<i64>,
    /// Message and reason of each row that could not be decoded.
    errors: Vec<(String, String)>,
    failed: Option<Error>,
}

/// Polls until `enough` returns true, or the source fails.
fn read(
    source: &mut MqttSourceReader,
    mut enough: impl FnMut(&mut MqttSourceReader, &ReadOutput) -> bool,
) -> ReadOutput {
    let mut came = ReadOutput::default();
    let deadline = Instant::now() + PATIENCE;
    while !enough(source, &came) {
        assert!(Instant::now() < deadline, "{came:?}");
        match source.poll(&[]) {
            Ok(PollResult::Batch(batch)) => {
                came.ids.extend(batch.batch.column(0).as_primitive::<Int64Type>().values());
                if let Some(errors) = batch.errors {
                    let text =
                        |column: usize, row: usize| errors.column(column).as_string::<i32>().value(row).to_owned();
                    came.errors.extend((0..errors.num_rows()).map(|row| (text(3, row), text(4, row))));
                }
            }
            Ok(PollResult::Wait(ms)) => std::thread::park_timeout(Duration::from_millis(ms)),
            Ok(_) => {}
            Err(error) => {
                came.failed = Some(error);
                break;
            }
        }
    }
    came
}

fn checkpoint(source: &mut MqttSourceReader, epoch: u64) -> Vec<u8> {
    let position = source.snapshot(Epoch(epoch)).expect("it is plain");
    source.on_checkpoint_complete(Epoch(epoch)).expect("nothing can fail");
    position
}

fn list_subjects(source: &MqttSourceReader) -> Vec<String> {
    source.list_warnings().into_iter().map(|warning| warning.subject).collect()
}

#[test]
fn undecodable_messages_are_skipped_and_later_ones_read() {
    for kept in [false, true] {
        let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
        let place = SubtaskContext { keeps_errors: kept, ..at("j", Some(directory.path())) };
        let mut source = source(&broker, &[], &place, &[]).unwrap();
        let mut client = broker.accept(false);
        assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
        for (pkid, payload) in (1..).zip(["{\"id\":1}", "offline", "", "{\"id\":2", "{\"id\":3}"]) {
            client.publish((1, pkid, false), "a", &[], payload);
        }
        let came = read(&mut source, |_, came| came.ids.len() == 2);
        assert_eq!(came.ids, [1, 3]);
        let raw: Vec<&str> = came.errors.iter().map(|(raw, _)| raw.as_str()).collect();
        if kept {
            assert_eq!(raw, ["offline", "", "{\"id\":2"]);
            assert!(came.errors[1].1.contains("removes the retained message"), "{:?}", came.errors);
        } else {
            assert_eq!((raw, counted(&source)[Counter::Tombstones]), (vec!["offline", "{\"id\":2"], 1));
        }
    }
}

#[test]
fn full_disk_keeps_the_connection_and_nothing_comes_twice() {
    // Messages are deleted when all retained checkpoints, and at least two, have covered them.
    [(1, 2), (5, 5)].into_iter().for_each(|(retained, checkpoints)| fill_the_disk(retained, checkpoints));
}

/// Fills the disk with MQTT messages. `retained`: how many checkpoints the job keeps. `checkpoints`: after how many of
/// them no more space can be freed.
fn fill_the_disk(retained: usize, checkpoints: u64) {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let free = Arc::new(AtomicU64::new(1 << 30));
    let left = free.clone();
    let room = DiskBudget::new(move || Some(DiskSpace { total: 1 << 30, free: left.load(Ordering::Relaxed) }), None);
    let place = SubtaskContext { disk_budget: room, retained, ..at("j", Some(directory.path())) };
    let mut source = source(&broker, &[], &place, &[]).unwrap();
    let mut client = broker.accept(false);
    assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
    client.publish((1, 1, false), "a", &[], "{\"id\":1}");
    assert_eq!(client.next(), ClientPacket::Ack(PUBACK, 1));
    assert_eq!(read(&mut source, |_, came| came.ids.len() == 1).ids, [1]);
    free.store(0, Ordering::Relaxed);
    client.publish((1, 2, false), "a", &[], "{\"id\":2}");
    for epoch in 1..=checkpoints {
        assert!(read(&mut source, |source, _| source.wants_checkpoint()).ids.is_empty());
        assert!(!source.wants_checkpoint(), "it is on its way");
        checkpoint(&mut source, epoch);
    }
    assert!(!source.wants_checkpoint(), "another one would not help");
    let obstacle = place.stall_reasons.most_severe().expect("people are told");
    assert_eq!((obstacle.kind, obstacle.what.as_str()), (SubtaskStallKind::Disk, "the disk is full"));
    free.store(1 << 30, Ordering::Relaxed);
    assert_eq!(client.next(), ClientPacket::Ack(PUBACK, 2), "on the same connection");
    assert_eq!(place.stall_reasons.most_severe(), None);
    client.publish((1, 3, false), "a", &[], "{\"id\":3}");
    assert_eq!(read(&mut source, |_, came| came.ids.len() == 2).ids, [2, 3]);
    assert_eq!(counted(&source)[Counter::ConnectionErrors], 0);
}

/// Waits until the broker is reported as unreachable, or as reachable again.
fn until_reported(place: &SubtaskContext, unreachable_now: bool) -> Option<SubtaskStall> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let told = place.stall_reasons.most_severe();
        if told.is_some() == unreachable_now {
            return told;
        }
        assert!(Instant::now() < deadline, "{told:?}");
        std::thread::park_timeout(Duration::from_millis(2));
    }
}

/// The broker accepts the client, hangs up, and accepts it again.
fn hang_up(broker: &MockBroker, place: &SubtaskContext) {
    drop(broker.accept(false));
    let told = until_reported(place, true).expect("it is away");
    let expected = broker.url().replace("mqtt://", "MQTT broker ");
    assert!(told.kind == SubtaskStallKind::Server && told.what.starts_with(&expected), "{told:?}");
    let _client = broker.accept(false);
    until_reported(place, false);
}

#[test]
fn disconnect_is_a_stall_reason_until_the_broker_accepts_again() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let reads = at("j", Some(directory.path()));
    let _source = source(&broker, &[], &reads, &[]).unwrap();
    hang_up(&broker, &reads);
    let (broker, writes) = (MockBroker::start(), at("j", None));
    let _sink = sink_at(&broker, &[], &writes);
    hang_up(&broker, &writes);
}

#[test]
fn job_that_is_to_fail_for_a_message_does_so_once() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let (place, strict) = (at("j", Some(directory.path())), [("on-error", "fail")]);
    let mut failing = source(&broker, &strict, &place, &[]).unwrap();
    let mut client = broker.accept(false);
    for (pkid, payload) in (1..).zip(["{\"id\":1}", "", "offline", "{\"id\":2}"]) {
        client.publish((1, pkid, false), "a", &[], payload);
    }
    let came = read(&mut failing, |source, _| source.wants_checkpoint());
    assert_eq!((came.ids, came.failed), (vec![1], None), "an empty message is nobody's fault");
    let position = checkpoint(&mut failing, 1);
    let error = read(&mut failing, |_, _| false).failed.expect("it is to fail").message;
    assert!(error.contains("on topic `a`, 7 bytes `offline`, is not a valid row"), "{error}");
    drop(failing);
    let mut next = source(&broker, &strict, &place, &[position]).unwrap();
    assert_eq!(read(&mut next, |_, came| came.ids.len() == 1).ids, [2]);
}

#[test]
fn unresumable_session_is_deleted_and_others_stay() {
    for (version, last) in [("5", true), ("5", false), ("3.1.1", true), ("3.1.1", false)] {
        let broker = MockBroker::start();
        let place = at("j", None);
        place.is_last_run.store(last, Ordering::Release);
        let more = [("protocol.version", version), ("shared.group", "g")];
        let mut source = source(&broker, &more, &place, &[]).unwrap();
        let mut client = broker.accept(false);
        assert_eq!(client.next(), ClientPacket::Subscribe(vec!["$share/g/a".into()], vec![]));
        client.publish((1, 7, false), "a", &[], "{\"id\":1}");
        if last {
            assert_eq!(client.next(), ClientPacket::Ack(PUBACK, 7), "a checkpoint would keep it for nobody");
        }
        assert_eq!(read(&mut source, |_, came| came.ids.len() == 1).ids, [1]);
        let leaving = std::thread::spawn(move || drop(source));
        if last && version == "3.1.1" {
            assert_eq!(client.next(), ClientPacket::Unsubscribe(vec!["$share/g/a".into()]));
        }
        assert_eq!(client.next(), ClientPacket::Disconnect(last && version == "5"), "{version}, last: {last}");
        let client_id = client.id.clone();
        drop(client);

        if last && version == "3.1.1" {
            let mut cleaner = broker.accept(false);
            assert_eq!((&cleaner.id, cleaner.clean_start), (&client_id, true));
            assert_eq!(cleaner.next(), ClientPacket::Disconnect(false));
        }
        leaving.join().unwrap();
    }
}

#[test]
fn new_filters_replace_old_ones_only_after_a_checkpoint() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let place = at("j", Some(directory.path()));
    let mut old = source(&broker, &[], &place, &[]).unwrap();
    let client = broker.accept(false);
    let position = checkpoint(&mut old, 1);
    drop((old, client));
    for (completes, ids) in [(false, vec![1]), (true, vec![1, 2])] {
        let mut new = source(&broker, &[("topic", "b")], &place, std::slice::from_ref(&position)).unwrap();
        let mut client = broker.accept(true);
        assert_eq!(client.next(), ClientPacket::Subscribe(vec!["b".into()], vec![]));
        // The broker delivers a message that it had queued for the previous topic filter, which is still subscribed.
        let last = ids.len() as u16;
        client.publish((1, last, false), "a", &[], &format!("{{\"id\":{last}}}"));
        assert_eq!(read(&mut new, |_, came| came.ids.len() == ids.len()).ids, ids);
        assert_eq!(client.next(), ClientPacket::Ack(PUBACK, last));
        if completes {
            checkpoint(&mut new, 2);
            assert_eq!(client.next(), ClientPacket::Unsubscribe(vec!["a".into()]));
        }
        let leaving = std::thread::spawn(move || drop(new));
        if !completes {
            assert_eq!(client.next(), ClientPacket::Unsubscribe(vec!["b".into()]), "the job may go back");
        }
        assert_eq!(client.next(), ClientPacket::Disconnect(false));
        drop(client);
        leaving.join().unwrap();
    }
}

#[test]
fn savepoint_resumes_the_session_on_the_same_or_another_worker() {
    for same in [true, false] {
        let (broker, first, second) = (MockBroker::start(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut old = source(&broker, &[], &at("old", Some(first.path())), &[]).unwrap();
        let mut client = broker.accept(false);
        client.publish((1, 1, false), "a", &[], "{\"id\":1}");
        read(&mut old, |_, came| came.ids.len() == 1);
        client.publish((1, 2, false), "a", &[], "{\"id\":2}");
        assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
        assert_eq!([client.next(), client.next()], [ClientPacket::Ack(PUBACK, 1), ClientPacket::Ack(PUBACK, 2)]);
        // Stop the source while an acknowledged message is still unread, and so exists only in the on-disk log.
        old.stop();
        assert_eq!(read(&mut old, |source, _| source.is_drained()).ids, [2]);
        let savepoint = checkpoint(&mut old, 1);
        let leaving = std::thread::spawn(move || drop(old));
        assert_eq!(client.next(), ClientPacket::Disconnect(false));
        drop(client);
        leaving.join().unwrap();
        let directory = if same { first.path() } else { second.path() };
        let mut new = source(&broker, &[], &at("new", Some(directory)), &[savepoint]).unwrap();
        let mut client = broker.accept(true);
        assert_eq!(client.id, "edgeflow-old-0000000000000001-0", "same worker: {same}");
        client.publish((1, 3, false), "a", &[], "{\"id\":3}");
        assert_eq!(read(&mut new, |_, came| !came.ids.is_empty()).ids, [3]);
        // The new job's own checkpoints also store the session that it has taken over.
        let position = checkpoint(&mut new, 2);
        drop((new, client));
        let _again = source(&broker, &[], &at("new", Some(directory)), &[position]).unwrap();
        assert_eq!(broker.accept(true).id, "edgeflow-old-0000000000000001-0");
    }
}

#[test]
fn job_from_a_savepoint_killed_before_its_first_checkpoint_resumes_its_own_log() {
    let (broker, first, second) = (MockBroker::start(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut old = source(&broker, &[], &at("old", Some(first.path())), &[]).unwrap();
    let mut client = broker.accept(false);
    client.publish((1, 1, false), "a", &[], "{\"id\":1}");
    assert_eq!(read(&mut old, |_, came| !came.ids.is_empty()).ids, [1]);
    old.stop();
    read(&mut old, |source, _| source.is_drained());
    let savepoint = checkpoint(&mut old, 1);
    drop((old, client));
    let place = at("new", Some(second.path()));
    for ids in [vec![2], vec![2, 3]] {
        let mut new = source(&broker, &[], &place, std::slice::from_ref(&savepoint)).unwrap();
        let mut client = broker.accept(true);
        let last = ids.len() as u16 + 1;
        client.publish((1, last, false), "a", &[], &format!("{{\"id\":{last}}}"));
        assert_eq!(read(&mut new, |_, came| came.ids.len() == ids.len()).ids, ids);
        drop((new, client));
    }
    // Move a log into a job that the savepoint does not refer to: the restore must fail instead of reading that log.
    let log = second.path().join("new").join("1");
    std::fs::create_dir_all(second.path().join("other")).unwrap();
    std::fs::rename(log, second.path().join("other").join("1")).unwrap();
    let error =
        source(&broker, &[], &at("other", Some(second.path())), &[savepoint]).err().expect("not its own").message;
    assert!(error.contains("and this worker has log"), "{error}");
}

#[test]
fn savepoint_that_is_newer_than_a_restored_log_is_a_gap() {
    for ids_after_restore in [vec![], vec![8], vec![8, 9, 10]] {
        let broker = MockBroker::start();
        let directory = tempfile::tempdir().unwrap();
        let place = at("j", Some(directory.path()));
        let log = directory.path().join("j/1/slot-0");
        let backup = directory.path().join("backup");
        let receive = |restored: &[Vec<u8>], ids: &[i64]| {
            let mut source = source(&broker, &[], &place, restored).unwrap();
            let mut client = broker.accept(!restored.is_empty());
            for id in ids {
                client.publish((1, *id as u16, false), "a", &[], &format!("{{\"id\":{id}}}"));
            }
            assert_eq!(read(&mut source, |_, came| came.ids.len() == ids.len()).ids, ids);
            source.stop();
            read(&mut source, |source, _| source.is_drained());
            let position = source.snapshot(Epoch(1)).unwrap();
            drop(client);
            [position]
        };

        let in_backup = receive(&[], &[1]);
        copy_files(&log, &backup);
        let savepoint = receive(&in_backup, &[2, 3]);
        copy_files(&backup, &log);
        receive(&in_backup, &ids_after_restore);

        let error = source(&broker, &[], &place, &savepoint).err().expect("a gap").message;
        assert!(error.contains("restored from a backup") && error.contains("'ingest.log.on-gap'"), "{error}");

        // No message of the restored log is skipped.
        let mut continued = source(&broker, &[("ingest.log.on-gap", "continue")], &place, &savepoint).unwrap();
        let mut client = broker.accept(true);
        client.publish((1, 11, false), "a", &[], "{\"id\":11}");
        let expected = [&[1], ids_after_restore.as_slice(), &[11]].concat();
        assert_eq!(read(&mut continued, |_, came| came.ids.contains(&11)).ids, expected);
        assert_eq!(counted(&continued)[Counter::LostRows], 1, "a gap of unknown size");
    }
}

#[test]
fn job_that_was_stopped_before_its_first_message_starts_again() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let place = at("j", Some(directory.path()));
    let mut first = source(&broker, &[], &place, &[]).unwrap();
    let client = broker.accept(false);
    let position = checkpoint(&mut first, 1);
    drop((first, client));
    let mut again = source(&broker, &[], &place, std::slice::from_ref(&position)).unwrap();
    let mut client = broker.accept(true);
    client.publish((1, 1, false), "a", &[], "{\"id\":1}");
    assert_eq!(read(&mut again, |_, came| came.ids.len() == 1).ids, [1]);
    drop(again);
    // Restore on another worker, which lacks the message log and so cannot know whether messages arrived after the checkpoint.
    let elsewhere = tempfile::tempdir().unwrap();
    let error = source(&broker, &[], &at("j", Some(elsewhere.path())), &[position]).err().expect("a gap").message;
    assert!(error.contains("from message 0 on, and there is none"), "{error}");
}

#[test]
fn fresh_start_does_not_reread_checkpointed_messages() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let place = at("j", Some(directory.path()));
    for (pkid, ids) in [(1, vec![1]), (2, vec![1, 2]), (3, vec![3]), (4, vec![4])] {
        let mut source = source(&broker, &[], &place, &[]).unwrap();
        let mut client = broker.accept(pkid > 1);
        client.publish((1, pkid, false), "a", &[], &format!("{{\"id\":{pkid}}}"));
        assert_eq!(read(&mut source, |_, came| came.ids.len() == ids.len()).ids, ids);
        // The first process is killed before it has a checkpoint.
        if pkid > 1 {
            checkpoint(&mut source, u64::from(pkid));
        }
        drop((source, client));
    }
}

#[test]
fn log_of_a_running_job_is_not_taken_from_it() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let mut old = source(&broker, &[], &at("old", Some(directory.path())), &[]).unwrap();
    let mut client = broker.accept(false);
    client.publish((1, 1, false), "a", &[], "{\"id\":1}");
    read(&mut old, |_, came| came.ids.len() == 1);
    let savepoint = checkpoint(&mut old, 1);
    let new = at("new", Some(directory.path()));
    let error = source(&broker, &[], &new, std::slice::from_ref(&savepoint)).err().expect("it is in use").message;
    assert!(error.contains("job `old`, which still runs"), "{error}");
    let more = [("ingest.log.on-gap", "continue")];
    let _new = source(&broker, &more, &new, &[savepoint]).unwrap();
    assert_eq!(broker.accept(false).id, "edgeflow-new-0000000000000001-0");
}

#[test]
fn message_of_qos_2_is_read_once_although_a_killed_broker_forgets_that_it_has_sent_it() {
    let broker = MockBroker::start();
    let mut source = source(&broker, &[("qos", "2"), ("ack", "checkpoint")], &at("j", None), &[]).unwrap();
    let mut client = broker.accept(false);
    client.publish((2, 5, false), "a", &[], "{\"id\":1}");
    assert_eq!(read(&mut source, |_, came| came.ids.len() == 1).ids, [1]);
    // Simulate a broker that restarts from an older copy of its store, and so resends the message without the DUP flag.
    drop(client);
    let mut client = broker.accept(true);
    client.publish((2, 5, false), "a", &[], "{\"id\":1}");
    client.publish((2, 6, false), "a", &[], "{\"id\":2}");
    assert_eq!(read(&mut source, |_, came| came.ids.len() == 1).ids, [2]);
    checkpoint(&mut source, 1);
    assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
    assert_eq!([client.next(), client.next()], [ClientPacket::Ack(PUBREC, 5), ClientPacket::Ack(PUBREC, 6)]);
    client.send(&[0x62, 2, 0, 5]);
    checkpoint(&mut source, 2);
    read(&mut source, |source, _| source.position().unwrap().windows(16).any(|text| text == b"outstanding\":[6]"));
    checkpoint(&mut source, 3);
    assert_eq!(client.next(), ClientPacket::Ack(PUBCOMP, 5));
}

#[test]
fn message_that_several_filters_match_is_read_once() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let more = [("topic", "a/+/c; a/b/+; a/b/c")];
    let mut source = source(&broker, &more, &at("j", Some(directory.path())), &[]).unwrap();
    let mut client = broker.accept(false);
    let mut asked = |filter: &str| match client.next() {
        ClientPacket::Subscribe(filters, id) if filters == [filter] && !id.is_empty() => id,
        other => panic!("{other:?}"),
    };
    // Only two of the three filters are subscribed to: the third matches nothing that the first does not.
    let asked = [asked("a/+/c"), asked("a/b/+")];
    let mut copy = |pkid, of: &[usize], topic: &str, id: u32| {
        let properties: Vec<u8> = of.iter().flat_map(|at| asked[*at].clone()).collect();
        client.publish((1, pkid, false), topic, &properties, &format!("{{\"id\":{id}}}"));
    };
    copy(1, &[1], "a/b/c", 1);
    copy(2, &[0], "a/b/c", 1);
    copy(3, &[0, 1], "a/b/c", 2);
    copy(4, &[1], "a/b/d", 3);
    copy(5, &[], "a/b/c", 4);
    assert_eq!(read(&mut source, |_, came| came.ids.len() == 4).ids, [1, 2, 3, 4]);
    assert!((1..=5).all(|pkid| client.next() == ClientPacket::Ack(PUBACK, pkid)), "copies are acknowledged too");
}

#[test]
fn broker_that_forbids_the_subscription_by_hanging_up_ends_the_job() {
    let broker = MockBroker::start();
    let mut source = source(&broker, &[("shared.group", "g")], &at("j", None), &[]).unwrap();
    let mut client = broker.accept(false);
    client.send(&[0xe0, 1, 0x9e]);
    let error = read(&mut source, |_, _| false).failed.expect("it stays so").message;
    assert!(error.contains("shared subscriptions not supported"), "{error}");
}
