//! `efctl submit FILE --replace JOB` under load: a running job gets twenty new revisions while rows keep arriving. No
//! row is lost or duplicated; a revision that cannot start leaves the previous one running.

use crate::full::connectors::kafka_sink::{self, EXACTLY_ONCE, FOLLOW};
use crate::full::connectors::mqtt::{self, publisher::SequencePublisher};
use ef_tests::checker::{FileOutput, SinkOutput};
use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::servers::http::MockHttpServer;
use ef_tests::servers::kafka::{ConsumerIsolation, KafkaServer, TestKafkaClient};
use ef_tests::servers::mosquitto;
use ef_tests::wait::{self, PATIENCE};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

const REVISIONS: RangeInclusive<usize> = 1..=20;
/// The name of the job and of its SQL file.
const NAME: &str = "load";

/// The expected outcome of replacing a running job's SQL with a new revision.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ExpectedReplaceOutcome {
    Replaces,
    /// Nothing changes, because the SQL is the same as that of the running revision.
    Unchanged,
    /// The revision cannot start, and the error contains this string.
    Refused(&'static str),
}

/// Builds the SQL revisions that the test submits in turn. `text` generates the SQL from two numbers, which vary its
/// projection and its source. `wrong`: sinks that make the job's start fail, each with a fragment of the expected
/// error.
fn revisions(
    text: impl Fn(usize, usize) -> String,
    wrong: [(String, &'static str); 3],
) -> Vec<(String, ExpectedReplaceOutcome)> {
    let (mut projection, mut source, mut wrong) = (0, 0, wrong.into_iter());
    let revision = |number| {
        match number {
            4 | 11 | 17 => {
                let (output, says) = wrong.next().expect("three of them");
                return (text(projection, source) + &output, ExpectedReplaceOutcome::Refused(says));
            }
            8 => return (text(projection, source), ExpectedReplaceOutcome::Unchanged),
            6 | 14 | 19 => source += 1,
            _ => projection += 1,
        }
        (text(projection, source), ExpectedReplaceOutcome::Replaces)
    };
    REVISIONS.map(revision).collect()
}

/// One worker with enough slots to run a revision beside the one that it replaces.
fn options() -> TestClusterOptions {
    let mut options = TestClusterOptions::patient(1);
    options.workers[0].slots = 4;
    options
}

/// Replaces the job with each SQL revision in turn. `written`: number of input rows so far; `visible`: number of them
/// in the output.
fn replace(
    cluster: &TestCluster,
    revisions: Vec<(String, ExpectedReplaceOutcome)>,
    written: impl Fn() -> usize,
    mut visible: impl FnMut() -> usize,
) {
    let describe = || cluster.json(&["describe", "job", NAME]);
    let mut running = describe()["sql"].clone();
    for (number, (sql, ends)) in revisions.into_iter().enumerate() {
        let file = cluster.write_sql(NAME, &sql);
        let before = describe();
        let done = cluster.efctl(&["submit", &file, "--replace", NAME]);
        let told = format!("revision {}, {ends:?}: {:?}\n{}\n{}", number + 1, done.code, done.stdout, done.stderr);
        let (code, says) = match ends {
            ExpectedReplaceOutcome::Replaces => (0, ["runs revision", "replacing with revision"]),
            ExpectedReplaceOutcome::Unchanged => (0, ["unchanged", NAME]),
            ExpectedReplaceOutcome::Refused(why) => (1, [why, "keeps running"]),
        };
        let is_said = |text: &&str| done.stdout.contains(*text) || done.stderr.contains(*text);
        assert!(done.code == Some(code) && says.iter().all(is_said), "{told}");
        if ends == ExpectedReplaceOutcome::Replaces {
            running = sql.into();
        }
        let due = written();
        assert!(
            wait::until(PATIENCE, || visible() >= due),
            "{told}\n{} of {due} rows came: {:#}",
            visible(),
            describe()
        );
        let after = describe();
        assert_eq!((&after["sql"], &after["job"]["state"]), (&running, &"RUNNING".into()), "{told}");
        if ends == ExpectedReplaceOutcome::Unchanged {
            assert_eq!(after["job"]["since_ms"], before["job"]["since_ms"], "it goes on undisturbed: {told}");
        }
    }
}

#[test]
fn job_over_mqtt_is_replaced_twenty_times_and_no_message_is_lost_or_doubled() {
    let broker = mqtt::start_broker(mosquitto::MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let text = |projection: usize, source: usize| {
        // All these topic filters match the published messages.
        let filter = ["sensors/#", "sensors/+", "sensors/a;valves/#", "+/a"][source];
        format!(
            "SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE message (id BIGINT) WITH ('connector' = 'mqtt', 'url' = '{}', 'topic' = '{filter}', 'format' = 'json',
               'mqtt.dedup.key' = 'id');
             CREATE TABLE kept (id BIGINT, revision INT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
             INSERT INTO kept SELECT id, {projection} FROM message;\n",
            mqtt::url(&broker)
        )
    };
    let service = MockHttpServer::start(|_, _| None);
    let output =
        |with: String| format!("CREATE TABLE more (id BIGINT) WITH ({with}); INSERT INTO more SELECT id FROM message;");
    let wrong = [
        // An unreachable server would only make the job wait, so use sinks that make its start fail.
        (output(format!("'connector' = 'filesystem', 'path' = '{NAME}.sql/first', 'format' = 'json'")), "first"),
        (
            output(format!(
                "'connector' = 'http', 'url' = '{}', 'format' = 'json', 'headers.Authorization' = '${{secret:nobodys}}'",
                service.url()
            )),
            "nobodys",
        ),
        // This sink path cannot be created, because its parent is a file.
        (output(format!("'connector' = 'filesystem', 'path' = '{NAME}.sql/more', 'format' = 'json'")), "more"),
    ];
    let cluster = TestCluster::start(work.path(), options());
    cluster.submit(NAME, &text(0, 0), &[]);
    assert!(mqtt::subscribed(&broker, 1), "{}", broker.log_tail(30));
    let publisher = SequencePublisher::start(broker.port(), "sensors/a", u64::MAX, 2000, 0);
    let mut kept = SinkOutput::Files(FileOutput::at(work.path().join("kept")));
    replace(&cluster, revisions(text, wrong), || publisher.taken() as usize, || kept.rows_visible());
    let taken = publisher.stop();
    let all = wait::until(PATIENCE, || kept.rows_visible() as u64 >= taken);
    cluster.efctl(&["stop", NAME, "--wait"]).success();
    let ids = mqtt::ids(work.path());
    let wrong: Vec<_> = (0..taken).filter(|id| ids.get(id) != Some(&1)).take(10).collect();
    assert!(
        all && wrong.is_empty() && ids.len() as u64 == taken,
        "{} of {taken}, lost or doubled: {wrong:?}",
        ids.len()
    );
    assert!(service.requests().is_empty(), "a job without its secret asks nobody");
}

/// A load generator that writes numbers to a topic until it is stopped.
struct Load {
    written: Arc<AtomicUsize>,
    stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Load {
    fn start(client: &TestKafkaClient, topic: &str) -> Load {
        let writer = client.writer(topic).expect("the settings are right");
        let (written, stopped) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, end) = (written.clone(), stopped.clone());
        let write = move || {
            while !end.load(Ordering::Relaxed) {
                let from = count.load(Ordering::Relaxed) as i64;
                let rows = kafka_sink::numbers(from..from + 50);
                rows.iter().for_each(|row| writer.write(row).unwrap_or_else(|e| panic!("{e:#}")));
                count.fetch_add(rows.len(), Ordering::Relaxed);
                wait::nap(Duration::from_millis(20));
            }
        };
        Load { written, stopped, thread: std::thread::spawn(write) }
    }

    fn stop(self) -> usize {
        self.stopped.store(true, Ordering::Relaxed);
        self.thread.join().expect("no panic");
        self.written.load(Ordering::Relaxed)
    }
}

#[test]
fn job_over_kafka_is_replaced_twenty_times_and_every_row_arrives_once() {
    let kafka = KafkaServer::shared();
    let (client, topics) = (kafka.client(), kafka_sink::topics(kafka.client()));
    let work = tempfile::tempdir().expect("a temporary directory");
    let text = |projection: usize, source: usize| {
        kafka_sink::copy(client, &topics, FOLLOW, EXACTLY_ONCE)
            .replace("'50 ms'", "'200 ms'")
            .replace("result (n BIGINT, k STRING)", "result (n BIGINT, k STRING, revision INT)")
            .replace("SELECT n, k FROM source", &format!("SELECT n, k, {projection} FROM source WHERE n >= -{source}"))
    };
    let output = |topic: &str, bootstrap: &str, with: &str| {
        format!(
            "CREATE TABLE more (n BIGINT) WITH ('connector' = 'kafka', 'topic' = '{topic}', 'format' = 'json',
               'properties.bootstrap.servers' = '{bootstrap}'{with}); INSERT INTO more SELECT n FROM source;"
        )
    };
    // A sink path under a regular file, which cannot be created.
    let nowhere = |name: &str| {
        let with = format!("'connector' = 'filesystem', 'path' = '{NAME}.sql/{name}', 'format' = 'json'");
        format!("CREATE TABLE more (n BIGINT) WITH ({with}); INSERT INTO more SELECT n FROM source;")
    };
    let login = ", 'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = 'PLAIN',
        'properties.sasl.username' = 'writer', 'properties.sasl.password' = '${secret:nobodys}'";
    let wrong = [
        (nowhere("first"), "first"),
        (output(&topics.output, client.bootstrap(), login), "nobodys"),
        (nowhere("more"), "more"),
    ];
    let cluster = TestCluster::start(work.path(), options());
    cluster.submit(NAME, &text(0, 0), &["-p", "2"]);
    let load = Load::start(client, &topics.input);
    let mut arrived = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
    let written = || load.written.load(Ordering::Relaxed);
    replace(&cluster, revisions(text, wrong), written, || arrived.records());
    let written = load.stop();
    assert!(wait::until(PATIENCE, || arrived.records() >= written), "{} of {written} rows", arrived.records());
    cluster.efctl(&["stop", NAME, "--wait"]).success();
    kafka_sink::assert_exact(client, &topics.output, 0..written as i64);
}

#[test]
fn revision_with_unreachable_sink_is_rolled_back_even_without_rows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::create_dir(work.path().join("in")).expect("writable");
    let text = |with: &str| {
        format!(
            "SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE message (id BIGINT) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json',
               'source.monitor-interval' = '100 ms');
             CREATE TABLE kept (id BIGINT) WITH ({with});
             INSERT INTO kept SELECT id FROM message;"
        )
    };
    // No broker listens on this port.
    let unavailable = text("'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:1', 'topic' = 'a', 'format' = 'json'");
    let cluster = TestCluster::start(work.path(), options());
    cluster.submit(NAME, &text("'connector' = 'blackhole'"), &[]);
    let done = cluster.efctl(&["submit", &cluster.write_sql(NAME, &unavailable), "--replace", NAME]);
    let told = format!("{:?}\n{}\n{}", done.code, done.stdout, done.stderr);
    assert!(done.code == Some(1) && done.stderr.contains("127.0.0.1:1") && told.contains("keeps running"), "{told}");
    let state = |job: &str| cluster.json(&["describe", "job", job])["job"]["state"].clone();
    assert!(wait::until(PATIENCE, || state(NAME) == "RUNNING"));
    // A new job with the same SQL does run, and waits for its broker.
    cluster.submit("waits", &unavailable, &[]);
    assert!(wait::until(PATIENCE, || state("waits") == "RUNNING"));
}
