//! MQTT sessions: what a job leaves at the broker, which job resumes it, and what happens when the backlog exceeds the
//! broker's limit.

use super::*;
use ef_tests::cluster::{self, TestCluster};

/// SQL that prints each message on arrival, and takes checkpoints only on demand.
fn printing(url: &str, options: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '1 h';
         CREATE TABLE message (id BIGINT) WITH ('connector' = 'mqtt', 'url' = '{url}', 'format' = 'json'{options});
         CREATE TABLE seen (id BIGINT) WITH ('connector' = 'print');
         INSERT INTO seen SELECT id FROM message;"
    )
}

fn printed(work: &Path) -> usize {
    std::fs::read_to_string(work.join(".stdout")).unwrap_or_default().lines().count()
}

/// Number of messages that Mosquitto queues for a client by default.
const KEPT: usize = 1_000;

/// Publishes messages 0 to `count`, never more at once than the broker queues, and waits until the job has printed them.
#[track_caller]
fn all_come(broker: &MosquittoServer, work: &Path, count: usize) {
    let mut session = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    let payloads: Vec<Vec<u8>> = (0..count).map(|id| format!("{{\"id\":{id}}}").into_bytes()).collect();
    let mut published = 0;
    for payloads in payloads.chunks(KEPT) {
        session.publish("sensors/a", payloads).expect("they are taken");
        published += payloads.len();
        let all = wait::until(PATIENCE, || printed(work) >= published);
        assert!(all, "{} of {published} came\n{}", printed(work), errors(work));
    }
    assert_eq!(printed(work), count);
}

#[test]
fn non_resumable_job_keeps_no_share_of_the_messages() {
    for version in ["5", "3.1.1"] {
        let broker = start_broker(MosquittoOptions::default());
        let work = tempfile::tempdir().expect("a temporary directory");
        let more = format!(", 'topic' = 'sensors/#', 'shared.group' = 'g', 'protocol.version' = '{version}'");
        let sql = printing(&url(&broker), &more);
        for start in 1..=3 {
            let running = EfctlRun::sql(work.path(), &sql).args(&["-p", "2"]).start().expect("efctl starts");
            assert!(subscribed(&broker, 2 * start), "{}", errors(work.path()));
            if start == 3 {
                all_come(&broker, work.path(), 400);
            }
            running.signal(if start == 1 { libc::SIGKILL } else { libc::SIGINT });
            running.wait().expect("it stops");
        }
    }
}

#[test]
fn group_reads_a_retained_message_once() {
    for (version, qos) in [("5", 1), ("5", 2), ("3.1.1", 1)] {
        let broker = start_broker(MosquittoOptions::default());
        let work = tempfile::tempdir().expect("a temporary directory");
        let connect = || broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
        connect().retain("sensors/retained", r#"{"id":0}"#).expect("it is taken");
        let options =
            format!(", 'topic' = 'sensors/#', 'shared.group' = 'g', 'protocol.version' = '{version}', 'qos' = '{qos}'");
        let sql = job(&url(&broker), &options);

        for run in 1..=2 {
            let running = start(work.path(), &sql, &["-p", "3"]);
            assert!(subscribed(&broker, 3 * run), "{}", errors(work.path()));

            // Each subtask gets some of these, after any retained message.
            let new_ids = 30 * run - 29..=30 * run;
            let payloads: Vec<_> = new_ids.map(|id| format!(r#"{{"id":{id}}}"#).into_bytes()).collect();
            connect().publish("sensors/a", &payloads).expect("they are taken");
            assert!(wait_for(work.path(), 30 * run + 1), "{:?}\n{}", ids(work.path()), errors(work.path()));

            running.signal(libc::SIGINT);
            running.wait().expect("it stops");
            assert_eq!(ids(work.path()).get(&0), Some(&1), "MQTT {version}, QoS {qos}, run {run}");
        }
    }
}

#[test]
fn retained_message_is_read_once_across_restarts_with_mqtt_3() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let connect = || broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    connect().retain("sensors/retained", r#"{"id":0}"#).expect("it is taken");
    let sql = job(&url(&broker), ", 'topic' = 'sensors/#', 'protocol.version' = '3.1.1'");

    for (run, signal) in (1..).zip([libc::SIGKILL, libc::SIGINT, libc::SIGINT]) {
        let running = start(work.path(), &sql, &[]);
        assert!(subscribed(&broker, run), "{}", errors(work.path()));
        connect().publish_once("sensors/a", &format!(r#"{{"id":{run}}}"#)).expect("it is taken");
        assert!(wait_for(work.path(), run + 1), "{}", errors(work.path()));

        running.signal(signal);
        running.wait().expect("it ends");
    }
    assert_eq!(ids(work.path()), BTreeMap::from([(0, 1), (1, 1), (2, 1), (3, 1)]));
}

#[test]
fn broker_with_limits_of_its_own_drops_nothing_for_want_of_a_checkpoint() {
    // Pairs of MQTT table options and message count. The last count is small: with a client id, messages are
    // acknowledged only after a checkpoint, and MQTT 3.1.1 then delivers just 20 at a time.
    for (options, count) in [
        (", 'protocol.version' = '3.1.1'", 5_000),
        (", 'client.id' = 'me'", 5_000),
        (", 'client.id' = 'me', 'protocol.version' = '3.1.1'", 400),
    ] {
        let broker = start_broker(MosquittoOptions { drops: true, ..MosquittoOptions::default() });
        let work = tempfile::tempdir().expect("a temporary directory");
        let sql = printing(&url(&broker), &format!(", 'topic' = 'sensors/#'{options}"));
        let running = EfctlRun::sql(work.path(), &sql).start().expect("efctl starts");
        assert!(subscribed(&broker, 1), "{}", errors(work.path()));
        all_come(&broker, work.path(), count);
        running.signal(libc::SIGINT);
        running.wait().expect("it stops");
    }
}

#[test]
fn message_that_several_filters_match_comes_once() {
    for topic in ["sensors/#;sensors/+", "sensors/+;+/a"] {
        let broker = start_broker(MosquittoOptions::default());
        let work = tempfile::tempdir().expect("a temporary directory");
        let sql = printing(&url(&broker), &format!(", 'topic' = '{topic}', 'qos' = '2'"));
        let running = EfctlRun::sql(work.path(), &sql).start().expect("efctl starts");
        assert!(subscribed(&broker, if topic.contains('#') { 1 } else { 2 }), "{}", errors(work.path()));
        all_come(&broker, work.path(), 100);
        running.signal(libc::SIGINT);
        running.wait().expect("it stops");
    }
}

#[test]
fn sink_with_the_client_id_of_a_source_leaves_it_its_messages() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let reads = job(&url(&broker), ", 'topic' = 'sensors/a', 'client.id' = 'gateway'");
    let running = start(work.path(), &reads, &[]);
    assert!(subscribed(&broker, 1), "{}", errors(work.path()));
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    let mut session = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    session.publish("sensors/a", &[b"{\"id\":1}".to_vec()]).expect("it is taken");
    // Another job uses the same MQTT table definition as its sink.
    let writes = format!(
        "CREATE TABLE n (id BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1', 'fields.id.kind' = 'sequence',
                                          'fields.id.start' = '2', 'fields.id.end' = '2');
         CREATE TABLE message (id BIGINT)
         WITH ('connector' = 'mqtt', 'url' = '{}', 'format' = 'json', 'topic' = 'sensors/a', 'client.id' = 'gateway');
         INSERT INTO message SELECT id FROM n;",
        url(&broker)
    );
    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    EfctlRun::sql(elsewhere.path(), &writes).done().success();
    let running = start(work.path(), &reads, &[]);
    assert!(wait_for(work.path(), 2), "{}", errors(work.path()));
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
}

#[test]
fn savepoint_takes_the_session_and_the_log_to_the_next_job() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), cluster::TestClusterOptions::workers(2));
    let sql = job(&url(&broker), ", 'topic' = 'sensors/#'")
        .replace("'path' = 'kept'", &format!("'path' = '{}'", work.path().join("kept").display()));
    let first = cluster.submit("first", &sql, &["-p", "1"]);
    assert!(subscribed(&broker, 1), "{}", cluster.tails());
    let publish = |from: u64, to: u64| {
        let mut session = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
        let payloads: Vec<Vec<u8>> = (from..to).map(|id| format!("{{\"id\":{id}}}").into_bytes()).collect();
        session.publish("sensors/a", &payloads).expect("they are taken");
    };
    publish(0, 1_000);
    let savepoint = cluster.stop_with_savepoint(&first);
    publish(1_000, 2_000);
    let second = cluster.submit("second", &sql, &["-p", "1", "--from-savepoint", &savepoint]);
    assert!(wait_for(work.path(), 2_000), "{} came\n{}", ids(work.path()).len(), cluster.tails());
    publish(2_000, 2_100);
    assert!(wait_for(work.path(), 2_100), "{} came\n{}", ids(work.path()).len(), cluster.tails());
    // Find the first job's client id in the broker's log.
    let said = broker.said();
    let client = said.split(" as edgeflow-").nth(1).and_then(|rest| rest.split(' ').next()).expect("it has connected");
    cluster.drain(&second);
    assert!(ids(work.path()).values().all(|times| *times == 1), "some came twice");
    // A job that ended without a savepoint cannot be resumed, so its MQTT session must have been deleted at the broker.
    let login = TestMqttLogin::new(&format!("edgeflow-{client}"));
    let gone = || broker.session(&login).is_ok_and(|session| !session.was_there);
    assert!(wait::until(PATIENCE, gone), "{}", broker.log_tail(30));
}
