//! Tests of the moments at which the member of a shared session could lose messages.

use super::broker::MockBrokerConnection;
use super::*;
use crate::secrets::SecretResolver;
use std::ops::Range;
use std::path::PathBuf;

const SMALL_LOG: (&str, &str) = ("ingest.log.max-size", "4 mb");
const POOLED: (&str, &str) = ("session.pooled", "true");
const NOT_AUTHORIZED: u8 = 0x87;
const CONTINUE: (&str, &str) = ("ingest.log.on-gap", "continue");
const PINGRESP: [u8; 2] = [0xd0, 0];
/// This many large messages exceed the limit of the log by over a file.
const BACKLOG: i64 = 56;

/// A worker on which jobs share sessions, and its broker.
struct Worker {
    broker: MockBroker,
    root: tempfile::TempDir,
    budget: DiskBudget,
}

impl Worker {
    /// Also returns the members `a` and `b`, and the connection of their session.
    fn start() -> (Worker, [MqttSourceReader; 2], MockBrokerConnection) {
        Worker::start_with_disk(1 << 40)
    }

    /// `free_bytes`: the space beyond the reserve at which a source stops.
    fn start_with_disk(free_bytes: u64) -> (Worker, [MqttSourceReader; 2], MockBrokerConnection) {
        let total = free_bytes.max(1 << 30);
        let budget = DiskBudget::new(move || Some(DiskSpace { total, free: total }), Some(total));
        let reserve_bytes = total - budget.available_bytes(crate::disk_budget::DiskUse::Input, 0);
        budget.record_log_size(&mut 0, total.saturating_sub(reserve_bytes + free_bytes));
        let worker = Worker { broker: MockBroker::start(), root: tempfile::tempdir().unwrap(), budget };
        for password in ["wrong", "renewed"] {
            std::fs::write(worker.root.path().join(password), password).unwrap();
        }

        let (members, shared) = std::thread::scope(|scope| {
            let members = scope.spawn(|| ["a", "b"].map(|job| worker.open(job, &[], &[]).unwrap()));
            grant_subscription(worker.broker.greet());
            let shared = worker.accept_session();
            grant_subscription(worker.broker.greet());
            (members.join().unwrap(), shared)
        });
        (worker, members, shared)
    }

    fn open(&self, job: &str, more: &[(&str, &str)], restored: &[Vec<u8>]) -> Result<MqttSourceReader> {
        let root = self.root.path();
        let secrets = SecretResolver::new(Some(root.to_owned()));
        let context = SubtaskContext { disk_budget: self.budget.clone(), secrets, ..at(job, Some(root)) };
        source(&self.broker, &[&[POOLED, SMALL_LOG], more].concat(), &context, restored)
    }

    fn locate_log(&self, shared: &MockBrokerConnection) -> PathBuf {
        self.root.path().join(shared.id.replace("edgeflow-shared-", "mqtt."))
    }

    /// The session's own thread may hold it a little longer than its members.
    fn await_closed_session(&self, shared: &MockBrokerConnection) {
        let deadline = Instant::now() + PATIENCE;
        while crate::journal::JournalDirectory::open(&self.locate_log(shared)).is_err() {
            assert!(Instant::now() < deadline);
            std::thread::park_timeout(Duration::from_millis(2));
        }
    }

    fn accept_session(&self) -> MockBrokerConnection {
        let connection = self.broker.accept(true);
        connection.respond_in_background();
        connection
    }
}

fn grant_subscription(mut connection: MockBrokerConnection) {
    connection.answer(false, 0);
    assert!(matches!(connection.next(), ClientPacket::Subscribe(..)));
    connection.send(&PINGRESP);
    assert_eq!(connection.next(), ClientPacket::Disconnect(false));
}

fn publish(connection: &mut MockBrokerConnection, ids: Range<i64>, padding_bytes: usize) {
    let padding = "x".repeat(padding_bytes);
    for id in ids {
        connection.publish((1, id as u16 + 1, false), "a", &[], &format!(r#"{{"id":{id},"padding":"{padding}"}}"#));
    }
}

#[track_caller]
fn expect_ids(source: &mut MqttSourceReader, ids: Range<i64>) {
    let output = read(source, |_, output| output.ids.last() == Some(&(ids.end - 1)));
    assert_eq!((output.ids, output.failed), (ids.collect(), None));
}

/// Lets one member read and checkpoint large messages, a few at a time.
fn run_ahead(member: &mut MqttSourceReader, shared: &mut MockBrokerConnection) {
    for first in (0..BACKLOG).step_by(8) {
        publish(shared, first..first + 8, 100_000);
        expect_ids(member, first..first + 8);
        checkpoint(member, first as u64 + 1);
        checkpoint(member, first as u64 + 2);
    }
}

fn read_files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

#[test]
fn only_the_member_beyond_the_retention_has_a_gap() {
    let (worker, [mut slow, mut fast], mut shared) = Worker::start();
    let position = [checkpoint(&mut slow, 1)];
    run_ahead(&mut fast, &mut shared);
    let log = worker.locate_log(&shared);
    read(&mut fast, |_, _| !log.join(crate::journal::segment::name_of(0)).exists());

    assert!(slow.wants_checkpoint());
    let error = read(&mut slow, |_, _| false).failed.unwrap();
    assert!(error.message.contains("messages are lost") && error.message.contains("on-gap"), "{error}");
    drop(slow);

    let mut slow = worker.open("a", &[CONTINUE], &position).unwrap();
    let read_count = read(&mut slow, |_, output| output.ids.last() == Some(&(BACKLOG - 1))).ids.len() as u64;
    assert!(read_count * 100_100 > 4 << 20);
    assert_eq!(read_count + counted(&slow)[Counter::LostRows], BACKLOG as u64);
}

#[test]
fn absent_member_does_not_fill_a_small_disk() {
    let (_worker, [absent, mut fast], mut shared) = Worker::start_with_disk(3 << 20);
    drop(absent);
    run_ahead(&mut fast, &mut shared);
}

#[test]
fn message_above_the_limit_does_not_wait_for_an_absent_member() {
    let (worker, [absent, mut fast], mut shared) = Worker::start();
    let position = [absent.position().unwrap()];
    drop(absent);
    for (id, padding_bytes) in [(0, 0), (1, 5 << 20), (2, 0)] {
        publish(&mut shared, id..id + 1, padding_bytes);
        expect_ids(&mut fast, id..id + 1);
        checkpoint(&mut fast, 2 * id as u64 + 1);
        checkpoint(&mut fast, 2 * id as u64 + 2);
    }
    expect_ids(&mut worker.open("a", &[], &position).unwrap(), 0..3);
}

#[test]
fn member_that_is_stopped_without_a_savepoint_keeps_its_messages() {
    let (worker, [stopped, mut other], mut shared) = Worker::start();
    drop(stopped);
    let context = at("a", Some(worker.root.path()));
    let mut stopped = source(&worker.broker, &[POOLED, SMALL_LOG], &context, &[]).unwrap();
    publish(&mut shared, 0..3, 0);
    expect_ids(&mut other, 0..3);

    stopped.stop();
    let position = [checkpoint(&mut stopped, 1)];
    context.is_last_run.store(true, Ordering::Release);
    drop(stopped);
    publish(&mut shared, 3..6, 0);
    expect_ids(&mut other, 3..6);

    drop(other);
    std::fs::remove_dir_all(worker.root.path().join("b")).unwrap();
    crate::mqtt::delete_unused_shared_logs(worker.root.path());
    expect_ids(&mut worker.open("a", &[], &position).unwrap(), 0..6);
}

#[test]
fn refused_session_recovers_while_a_member_holds_it() {
    let (worker, members, shared) = Worker::start();
    drop(members);
    worker.await_closed_session(&shared);
    let _blocked = worker.open("a", &[], &[]).unwrap();
    worker.broker.greet().answer(false, NOT_AUTHORIZED);

    publish(&mut worker.accept_session(), 0..2, 0);
    expect_ids(&mut worker.open("b", &[], &[]).unwrap(), 0..2);
}

#[test]
fn session_takes_a_new_password_only_if_the_broker_accepts_it() {
    let (worker, [changed, mut other], mut shared) = Worker::start();
    drop(changed);
    let mut changed = std::thread::scope(|scope| {
        scope.spawn(|| {
            worker.broker.greet().answer(false, NOT_AUTHORIZED);
            grant_subscription(worker.broker.greet());
        });
        assert!(worker.open("a", &[("password", "${secret:wrong}")], &[]).is_err());
        publish(&mut shared, 0..2, 0);
        expect_ids(&mut other, 0..2);
        worker.open("a", &[("password", "${secret:renewed}")], &[]).unwrap()
    });

    shared.send(&[0xe0, 1, NOT_AUTHORIZED]);
    let mut renewed =
        (0..2).map(|_| worker.broker.greet()).find(|connection| connection.connect_body.ends_with(b"renewed")).unwrap();
    assert_eq!((&renewed.id, renewed.clean_start), (&shared.id, false));
    renewed.answer(true, 0);
    publish(&mut renewed, 2..4, 0);
    expect_ids(&mut changed, 0..4);
}

#[test]
fn position_is_refused_with_another_subscription_or_worker() {
    let (worker, [mut member, _other], mut shared) = Worker::start();
    let position = [checkpoint(&mut member, 1)];
    drop(member);
    publish(&mut shared, 0..2, 0);

    let elsewhere = tempfile::tempdir().unwrap();
    let moved = source(&worker.broker, &[POOLED], &at("a", Some(elsewhere.path())), &position);
    let unpooled = ("session.pooled", "false");
    let changed =
        [("topic", "b"), ("username", "other"), unpooled].map(|option| worker.open("a", &[option], &position));
    for result in changed.into_iter().chain([moved]) {
        assert!(result.err().expect("a gap").message.contains("'ingest.log.on-gap' = 'continue'"));
    }
    expect_ids(&mut worker.open("a", &[], &position).unwrap(), 0..2);

    let mut own = worker.open("a", &[unpooled, CONTINUE], &position).unwrap();
    let client_id = worker.accept_session().id;
    assert_eq!(counted(&own)[Counter::LostRows], 1, "a gap of unknown size");
    assert!(own.wants_checkpoint());
    let position = [checkpoint(&mut own, 2)];
    drop(own);
    let _still_own = worker.open("a", &[], &position).unwrap();
    assert!(client_id != shared.id && client_id == worker.accept_session().id);
}

#[test]
fn conflicting_options_are_refused() {
    let broker = MockBroker::start();
    for option in [("qos", "2"), ("client.id", "a"), ("shared.group", "a"), ("ack", "checkpoint"), ("topic", "a/+;+/b")]
    {
        assert!(crate::testing::parse_source(&mut options(&broker, &[POOLED, option]), &schema()).is_err());
    }
}

#[test]
fn records_of_a_lagging_member_do_not_fill_the_log_after_a_restart() {
    let (worker, [slow, mut fast], mut shared) = Worker::start();
    publish(&mut shared, 0..25, 100_000);
    expect_ids(&mut fast, 0..25);
    let position = checkpoint(&mut fast, 1);
    drop((slow, fast));
    worker.await_closed_session(&shared);

    let mut fast = worker.open("b", &[], &[position]).unwrap();
    publish(&mut worker.accept_session(), 25..45, 100_000);
    expect_ids(&mut fast, 25..45);
}

#[test]
fn log_from_a_backup_that_grows_past_a_checkpoint_is_a_gap() {
    let (worker, [mut newer, mut older], mut shared) = Worker::start();
    publish(&mut shared, 0..2, 0);
    expect_ids(&mut older, 0..2);
    let older_position = [checkpoint(&mut older, 1)];
    let backup = read_files(&worker.locate_log(&shared));

    publish(&mut shared, 2..4, 0);
    expect_ids(&mut newer, 0..4);
    let newer_position = [checkpoint(&mut newer, 1)];
    drop((newer, older));
    worker.await_closed_session(&shared);
    backup.iter().for_each(|(path, bytes)| std::fs::write(path, bytes).unwrap());

    let mut older = worker.open("b", &[], &older_position).unwrap();
    publish(&mut worker.accept_session(), 10..15, 0);
    expect_ids(&mut older, 10..15);

    let error = worker.open("a", &[], &newer_position).err().expect("a gap");
    assert!(error.message.contains("older than the checkpoint"), "{error}");

    let mut continued = worker.open("a", &[CONTINUE], &newer_position).unwrap();
    expect_ids(&mut continued, 10..15);
    assert_eq!([&continued, &older].map(|member| counted(member)[Counter::LostRows]), [1, 0]);
}
