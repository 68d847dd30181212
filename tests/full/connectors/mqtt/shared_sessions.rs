//! Jobs with `'session.pooled'` read every message, or report a gap.

use super::*;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions, WorkerOptions};
use std::ops::Range;
use std::path::PathBuf;

const TOPIC: &str = ", 'topic' = 'sensors/#'";
const POOLED: &str = ", 'topic' = 'sensors/#', 'session.pooled' = 'true'";

/// `efctl serve` with a broker. Each job writes to the directory with its name.
struct Rules {
    serve: TestCluster,
    broker: MosquittoServer,
    work: tempfile::TempDir,
}

fn start_serve(directory: &Path) -> TestCluster {
    let serve = Some(WorkerOptions { slots: 20, ..WorkerOptions::new("own") });
    TestCluster::start(directory, TestClusterOptions { serve, ..TestClusterOptions::patient(0) })
}

impl Rules {
    fn start() -> Rules {
        let work = tempfile::tempdir().expect("a temporary directory");
        Rules { serve: start_serve(work.path()), broker: start_broker(MosquittoOptions::default()), work }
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

    fn publish(&self, topic: &str, ids: Range<u64>) {
        let payloads: Vec<_> = ids.map(|id| format!(r#"{{"id":{id}}}"#).into_bytes()).collect();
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
    let mut rules = Rules::start();
    rules.retain(0);
    rules.submit("a", POOLED, &[]);
    rules.submit("b", POOLED, &[]);
    rules.submit("other", TOPIC, &[]);
    rules.await_ids("other", 0..1);
    rules.publish("sensors/a", 1..10);
    assert_eq!(["other", "a", "b"].map(|name| rules.await_ids(name, 0..10)), [0; 3]);
    assert_eq!((rules.list_shared_logs().len(), rules.count_members()), (1, 2));
    rules.serve.drain("other");

    let publisher = SequencePublisher::start(rules.broker.port(), "sensors/a", u64::MAX, 500, 0);
    for _ in 0..2 {
        let taken = publisher.taken();
        assert!(wait_for(&rules.work.path().join("a"), taken as usize + 100), "{}", rules.serve.tails());
        rules.serve.kill(ClusterProcessId::Coordinator);
        rules.serve.restart(ClusterProcessId::Coordinator);
    }

    // Only new messages show that the jobs have joined the session again, which they must have done to end it.
    let count = publisher.stop() + 10;
    rules.publish("sensors/a", count - 10..count);
    for name in ["a", "b"] {
        rules.await_ids(name, 0..count);
        rules.serve.wait_state(name, "RUNNING", PATIENCE);
    }
    assert_eq!(rules.count_members(), 2);

    let log = rules.list_shared_logs().remove(0);
    rules.serve.efctl(&["cancel", "a"]).success();
    rules.serve.efctl(&["cancel", "b"]).success();
    assert!(wait::until(PATIENCE, || !log.exists()), "{}", rules.serve.tails());
    let login = TestMqttLogin::new(&format!("edgeflow-shared-{}", log.extension().expect("an id").display()));
    assert!(!rules.broker.session(&login).expect("it connects").was_there, "the broker has kept the session");
}

#[test]
fn jobs_on_the_task_pool_survive_a_kill_and_end() {
    let mut rules = Rules::start();
    let jobs: Vec<String> = (0..18).map(|number| format!("rule-{number}")).collect();
    jobs.iter().for_each(|name| drop(rules.submit(name, POOLED, &[])));
    assert!(wait::until(PATIENCE, || rules.count_members() == jobs.len()));
    rules.publish("sensors/a", 0..10);
    for name in &jobs {
        assert_eq!(rules.await_ids(name, 0..10), 0, "{name} has duplicates");
    }
    let threads = rules.serve.threads(ClusterProcessId::Coordinator);
    assert!(threads.iter().any(|name| name == "task-pool"), "{threads:?}");

    rules.serve.kill(ClusterProcessId::Coordinator);
    rules.publish("sensors/a", 10..20);
    rules.serve.restart(ClusterProcessId::Coordinator);
    for name in &jobs {
        rules.await_ids(name, 0..20);
    }

    rules.serve.drain("rule-0");
    rules.serve.efctl(&["cancel", "rule-1"]).success();
    assert!(wait::until(PATIENCE, || rules.count_members() == jobs.len() - 1), "{}", rules.serve.tails());
}

#[test]
fn savepoint_of_a_member_resumes_here_and_is_a_gap_on_another_machine() {
    let rules = Rules::start();
    rules.submit("runs", POOLED, &[]);
    let jobs = ["stays", "moves"].map(|name| rules.submit(name, POOLED, &[]));
    let publisher = SequencePublisher::start(rules.broker.port(), "sensors/a", u64::MAX, 500, 0);
    let savepoints = jobs.each_ref().map(|job| rules.serve.stop_with_savepoint(job));
    let count = publisher.stop() + 10;
    rules.publish("sensors/a", count - 10..count);

    rules.submit("stays", POOLED, &["--from-savepoint", &savepoints[0]]);
    assert_eq!((rules.await_ids("stays", 0..count), rules.count_members()), (0, 3));

    let path = rules.find_savepoint_path(&jobs[1]);
    let Rules { serve, broker, work } = rules;
    drop(serve);
    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    let rules = Rules { serve: start_serve(elsewhere.path()), broker, work };
    let sql = format!("SET 'restart-strategy.type' = 'none'; {}", rules.sql("moves", POOLED));
    let job = rules.serve.submit("moves", &sql, &["-p", "1", "--from-savepoint", &path]);
    let row = rules.serve.wait_state(&job, "FAILED", PATIENCE);
    assert!(row.to_string().contains("ingest.log.on-gap"), "{row}");
}

#[test]
fn sessions_on_the_shared_runtime_lose_nothing_to_a_kill() {
    let mut rules = Rules::start();
    rules.submit("first", TOPIC, &[]);
    // With the first job's, these connections take all the threads that connections can have to themselves.
    let tables = (0..7).map(|index| {
        format!(
            "CREATE TABLE idle_{index} (id BIGINT)
             WITH ('connector' = 'mqtt', 'url' = '{}', 'format' = 'json', 'topic' = 'idle/{index}');",
            url(&rules.broker)
        )
    });
    let selects: Vec<_> = (0..7).map(|index| format!("SELECT id FROM idle_{index}")).collect();
    let sql = format!(
        "{} CREATE TABLE dropped (id BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO dropped {};",
        tables.collect::<String>(),
        selects.join(" UNION ALL ")
    );
    rules.serve.submit("idle", &sql, &["-p", "1"]);
    assert!(subscribed(&rules.broker, 8), "{}", rules.serve.tails());

    rules.submit("named", &format!("{TOPIC}, 'client.id' = 'named'"), &[]);
    assert!(subscribed(&rules.broker, 9), "{}", rules.serve.tails());
    rules.submit("member", POOLED, &[]);

    let publisher = SequencePublisher::start(rules.broker.port(), "sensors/a", u64::MAX, 500, 0);
    assert!(wait_for(&rules.work.path().join("member"), 100), "{}", rules.serve.tails());
    rules.serve.kill(ClusterProcessId::Coordinator);
    let count = publisher.stop();
    rules.serve.restart(ClusterProcessId::Coordinator);

    rules.await_ids("named", 0..count);
    rules.await_ids("member", 0..count);
}
