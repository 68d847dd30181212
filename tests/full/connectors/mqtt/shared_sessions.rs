//! Jobs under `efctl serve` that share an MQTT session keep the guarantees of a job with its own.

use super::*;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions, WorkerOptions};
use std::ops::Range;
use std::path::PathBuf;

const TOPIC: &str = ", 'topic' = 'sensors/#'";

/// `efctl serve` with a broker. Each job writes to the directory with its name.
struct Rules {
    serve: TestCluster,
    broker: MosquittoServer,
    work: tempfile::TempDir,
}

fn start_serve(directory: &Path) -> TestCluster {
    let serve = Some(WorkerOptions { slots: 8, ..WorkerOptions::new("own") });
    TestCluster::start(directory, TestClusterOptions { serve, ..TestClusterOptions::patient(0) })
}

impl Rules {
    /// Starts the job that keeps its own session.
    fn start(options: &str) -> Rules {
        let work = tempfile::tempdir().expect("a temporary directory");
        let rules = Rules { serve: start_serve(work.path()), broker: start_broker(MosquittoOptions::default()), work };
        rules.submit("first", options, &[]);
        assert!(subscribed(&rules.broker, 1) && rules.list_shared_logs().is_empty());
        rules
    }

    fn sql(&self, name: &str, options: &str) -> String {
        let path = self.work.path().join(name).join("kept");
        job(&url(&self.broker), options).replace("'path' = 'kept'", &format!("'path' = '{}'", path.display()))
    }

    fn submit(&self, name: &str, options: &str, args: &[&str]) -> String {
        let job = self.serve.submit(name, &self.sql(name, options), &[&["-p", "1"], args].concat());
        self.serve.wait_state(&job, "RUNNING", PATIENCE);
        job
    }

    fn replace(&self, name: &str, options: &str) {
        let file = self.serve.write_sql(name, &self.sql(name, options));
        self.serve.efctl(&["submit", &file, "--replace", name]).success();
    }

    fn publish(&self, topic: &str, ids: Range<u64>, padding_bytes: usize) {
        let padding = "x".repeat(padding_bytes);
        let payloads: Vec<_> = ids.map(|id| format!(r#"{{"id":{id},"padding":"{padding}"}}"#).into_bytes()).collect();
        let mut session = self.broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
        session.publish(topic, &payloads).expect("they are taken");
    }

    fn retain(&self, id: u64) {
        let mut session = self.broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
        session.retain("sensors/retained", &format!(r#"{{"id":{id}}}"#)).expect("it is taken");
    }

    /// Waits until a job has written exactly these ids. Returns the number of duplicates.
    #[track_caller]
    fn await_ids(&self, name: &str, expected: Range<u64>) -> usize {
        let output = self.work.path().join(name);
        let is_complete = wait::until(PATIENCE, || ids(&output).into_keys().eq(expected.clone()));
        assert!(is_complete, "{name} has {} ids, not {expected:?}\n{}", ids(&output).len(), self.serve.tails());
        ids(&output).values().map(|times| times - 1).sum()
    }

    fn find_savepoint_path(&self, job: &str) -> String {
        self.serve.savepoints(job).expect("it responds")[0]["path"].as_str().expect("a path").to_owned()
    }

    fn list_shared_logs(&self) -> Vec<PathBuf> {
        list_entries(&self.work.path().join("data-coordinator/worker/durable"), "mqtt.")
    }

    fn count_members(&self) -> usize {
        self.list_shared_logs().iter().map(|log| list_entries(log, "pin-").len()).sum()
    }
}

fn list_entries(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix)).map(|entry| entry.path()).collect()
}

#[test]
fn members_get_retained_messages_once_and_lose_nothing_to_kills() {
    let mut rules = Rules::start(TOPIC);
    rules.retain(0);
    rules.submit("a", TOPIC, &[]);
    rules.submit("b", TOPIC, &[]);
    rules.submit("other", &format!("{TOPIC}, 'username' = 'other'"), &[]);
    rules.await_ids("other", 0..1);
    rules.publish("sensors/a", 1..10, 0);
    assert_eq!(["first", "a", "b"].map(|name| rules.await_ids(name, 0..10)), [0; 3]);
    assert_eq!((rules.list_shared_logs().len(), rules.count_members()), (1, 2));
    rules.serve.drain("other");

    let publisher = SequencePublisher::start(rules.broker.port(), "sensors/a", u64::MAX, 500, 0);
    for _ in 0..2 {
        let taken = publisher.taken();
        assert!(wait_for(&rules.work.path().join("a"), taken as usize + 100), "{}", rules.serve.tails());
        rules.serve.kill(ClusterProcessId::Coordinator);
        rules.serve.restart(ClusterProcessId::Coordinator);
    }
    let count = publisher.stop();
    for name in ["a", "b"] {
        rules.await_ids(name, 0..count);
        rules.serve.wait_state(name, "RUNNING", PATIENCE);
    }
    assert_eq!(rules.count_members(), 2);

    let log = rules.list_shared_logs().remove(0);
    rules.serve.drain("a");
    rules.serve.efctl(&["cancel", "b"]).success();
    assert!(wait::until(PATIENCE, || !log.exists()), "{}", rules.serve.tails());
    let login = TestMqttLogin::new(&format!("edgeflow-shared-{}", log.extension().expect("an id").display()));
    assert!(!rules.broker.session(&login).expect("it connects").was_there);
}

#[test]
fn savepoint_of_a_member_resumes_here_and_on_another_machine() {
    let rules = Rules::start(TOPIC);
    let jobs = ["stays", "moves"].map(|name| rules.submit(name, TOPIC, &[]));
    let publisher = SequencePublisher::start(rules.broker.port(), "sensors/a", u64::MAX, 500, 0);
    let savepoints = jobs.each_ref().map(|job| rules.serve.stop_with_savepoint(job));
    let count = publisher.stop() + 10;
    rules.publish("sensors/a", count - 10..count, 0);

    rules.submit("stays", TOPIC, &["--from-savepoint", &savepoints[0]]);
    assert_eq!((rules.await_ids("stays", 0..count), rules.count_members()), (0, 2));

    let path = rules.find_savepoint_path(&jobs[1]);
    let Rules { serve, broker, work } = rules;
    drop(serve);
    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    let rules = Rules { serve: start_serve(elsewhere.path()), broker, work };
    rules.submit("moves", TOPIC, &["--from-savepoint", &path]);
    rules.await_ids("moves", 0..count);
}

#[test]
fn member_with_a_new_topic_takes_its_messages_along() {
    let rules = Rules::start(TOPIC);
    rules.submit("a", TOPIC, &[]);
    rules.submit("b", TOPIC, &[]);
    assert_eq!(rules.count_members(), 2);

    let publisher = SequencePublisher::start(rules.broker.port(), "sensors/a", u64::MAX, 500, 0);
    rules.replace("a", ", 'topic' = 'sensors/#;more'");
    rules.replace("b", ", 'topic' = 'sensors/#;more'");
    let count = publisher.stop();
    assert!(wait::until(PATIENCE, || rules.broker.said().matches("more (QoS 1)").count() >= 2));
    rules.publish("more", count..count + 1, 0);

    rules.await_ids("a", 0..count + 1);
    rules.await_ids("b", 0..count + 1);
    assert!(rules.list_shared_logs().is_empty());
}

#[test]
fn lagging_members_neither_stall_the_others_nor_lose_messages() {
    let options = &format!("{TOPIC}, 'ingest.log.max-size' = '4 mb'");
    let rules = Rules::start(options);
    rules.retain(0);
    let sql = rules.sql("failed", &format!("{options}, 'on-error' = 'fail'"));
    let failed = rules.serve.submit("failed", &format!("SET 'restart-strategy.type' = 'none'; {sql}"), &["-p", "1"]);
    rules.await_ids("failed", 0..1);
    rules.serve.efctl(&["savepoint", "create", &failed]).success();
    let savepoint = rules.find_savepoint_path(&failed);

    // Without checkpoints, a job needs all its records.
    let sql = rules.sql("slow", options);
    let slow = rules.serve.submit("slow", &sql.replace("200 ms", "1 h"), &["-p", "1"]);
    rules.serve.wait_state(&slow, "RUNNING", PATIENCE);
    rules.submit("fast", options, &[]);
    rules.serve.drain("first");

    let mut session = rules.broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    session.publish("sensors/a", &[b"malformed".to_vec()]).expect("it is taken");
    rules.serve.wait_state(&failed, "FAILED", PATIENCE);
    assert_eq!((rules.list_shared_logs().len(), rules.count_members()), (1, 3));

    let mut count = 1;
    let have_left = wait::until(PATIENCE, || {
        rules.publish("sensors/a", count..count + 3, 100_000);
        count += 3;
        assert_eq!(rules.await_ids("fast", 0..count), 0);
        rules.count_members() == 1
    });
    assert!(have_left, "{}", rules.serve.tails());

    rules.publish("sensors/a", count..count + 5, 0);
    rules.submit("failed", options, &["--from-savepoint", &savepoint]);
    rules.await_ids("failed", 0..count + 5);
    assert!(wait::until(PATIENCE, || {
        rules.serve.efctl(&["savepoint", "create", &slow]).success();
        ids(&rules.work.path().join("slow")).len() as u64 == count + 5
    }));
    assert_eq!(["failed", "slow"].map(|name| ids(&rules.work.path().join(name))[&0]), [1, 1], "retained once");
}
