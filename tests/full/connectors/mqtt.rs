//! The `mqtt` connector against a real Mosquitto: no acknowledged message is lost despite kills and link cuts, and with
//! a key no message is read twice.

mod bad_messages;
mod broadcast_rules;
mod certificates;
mod outages;
pub mod publisher;
mod rejected_rows;
mod sessions;
mod shared_sessions;

use ef_tests::proxy::LinkProxy;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, MosquittoTls, TestMqttLogin};
use ef_tests::shared::say;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use publisher::SequencePublisher;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// Starts a broker whose sessions survive a restart.
#[track_caller]
pub fn start_broker(options: MosquittoOptions) -> MosquittoServer {
    MosquittoServer::start(MosquittoOptions { stores_at_end_only: true, ..options })
}

pub fn url(broker: &MosquittoServer) -> String {
    format!("mqtt://127.0.0.1:{}", broker.port())
}

/// Waits until the broker has confirmed `count` subscriptions since its last start.
pub fn subscribed(broker: &MosquittoServer, count: usize) -> bool {
    wait::until(PATIENCE, || broker.said().matches("Sending SUBACK").count() >= count)
}

fn job(url: &str, options: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE message (id BIGINT, topic STRING METADATA VIRTUAL, qos INT METADATA VIRTUAL)
         WITH ('connector' = 'mqtt', 'url' = '{url}', 'format' = 'json'{options});
         CREATE TABLE kept (id BIGINT, topic STRING, qos INT)
         WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         INSERT INTO kept SELECT id, topic, qos FROM message;"
    )
}

fn start(work: &Path, sql: &str, args: &[&str]) -> RunningEfctl {
    EfctlRun::sql(work, sql).args(&["--state-dir", "state"]).args(args).start().expect("efctl starts")
}

/// Counts how often each id occurs in the output.
pub fn ids(work: &Path) -> BTreeMap<u64, usize> {
    let mut ids = BTreeMap::new();
    for line in directory(&work.join("kept")).lines() {
        let row: serde_json::Value = serde_json::from_str(line).expect("a row");
        *ids.entry(row["id"].as_u64().expect("an id")).or_default() += 1;
    }
    ids
}

fn wait_for(work: &Path, count: usize) -> bool {
    wait::until(PATIENCE, || ids(work).len() >= count)
}

fn errors(work: &Path) -> String {
    std::fs::read_to_string(work.join(".stderr")).unwrap_or_default()
}

/// Number of faults to inject unless EDGEFLOW_CHAOS_FAULTS is set.
const FAULTS: u64 = 12;
const PER_SECOND: u64 = 10_000;
/// An upper bound on the number of messages published between two injected faults.
const PER_FAULT: u64 = PER_SECOND;

#[test]
fn nothing_acknowledged_is_lost_or_read_twice_whatever_is_killed_or_cut() {
    // Mosquitto persists its state every two seconds. A kill -9 loses what it accepted since then, including
    // subscriptions; a device whose connection broke sends those messages again.
    let options = MosquittoOptions {
        stores_at_end_only: true,
        lines: ["autosave_interval 1", "autosave_on_changes false"].map(String::from).to_vec(),
        ..MosquittoOptions::default()
    };
    let mut broker = start_broker(options);
    let work = tempfile::tempdir().expect("a temporary directory");
    let proxy = LinkProxy::start(([127, 0, 0, 1], broker.port()).into(), 7);
    let url = format!("mqtt://{}", proxy.address());
    let sql = job(&url, ", 'topic' = 'sensors/#', 'mqtt.dedup.key' = 'id'");
    let mut running = start(work.path(), &sql, &[]);
    assert!(subscribed(&broker, 1), "{}", errors(work.path()));
    assert!(wait::until(wait::PATIENCE, || broker.has_stored(b"sensors/#")), "the subscription is written down");

    let wanted = std::env::var("EDGEFLOW_CHAOS_FAULTS");
    let wanted = wanted.map_or(FAULTS, |text| text.parse().expect("EDGEFLOW_CHAOS_FAULTS is a number"));
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    let count = wanted * PER_FAULT;
    let publisher = SequencePublisher::start(broker.port(), "sensors/a", count, PER_SECOND, 6 * PER_SECOND);
    let mut faults = Vec::new();
    while faults.len() < wanted as usize {
        wait::nap(Duration::from_millis(rng.random_range(150..650)));
        faults.push(match rng.random_range(0..5) {
            0 | 1 => {
                running.signal(libc::SIGKILL);
                running.wait().expect("it is gone");
                running = start(work.path(), &sql, &[]);
                "worker"
            }
            2 => {
                proxy.cut();
                wait::nap(Duration::from_millis(100));
                proxy.heal();
                "network"
            }
            3 => {
                broker.kill();
                broker.start_again().expect("it starts again");
                "broker"
            }
            _ => {
                broker.stop().expect("it ends");
                broker.start_again().expect("it starts again");
                "broker asked to end"
            }
        });
    }
    let taken = publisher.finish();
    assert_eq!(taken, count);
    let all = wait_for(work.path(), count as usize);
    running.signal(libc::SIGINT);
    let done = running.wait().expect("it stops");
    let found = ids(work.path());
    let missing: Vec<u64> = (0..count).filter(|id| !found.contains_key(id)).take(10).collect();
    assert!(
        all && missing.is_empty(),
        "EDGEFLOW_SEED={seed}: {} of {count}, missing {missing:?} after {faults:?}\n{}",
        found.len(),
        done.stderr
    );
    let twice: Vec<_> = found.iter().filter(|(_, times)| **times > 1).take(10).collect();
    assert!(twice.is_empty(), "EDGEFLOW_SEED={seed}: {twice:?} after {faults:?}");
    say(&format!("MQTT: EDGEFLOW_SEED={seed}, {count} messages, {} faults: each once", faults.len()));
}

#[test]
fn job_waits_for_broker_that_is_down_at_start() {
    let mut broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    broker.stop().expect("it ends");
    let sql = job(&url(&broker), ", 'topic' = 'a/+/c;b', 'protocol.version' = '3.1.1', 'qos' = '2'");
    let mut running = start(work.path(), &sql, &[]);
    running.until(|| errors(work.path()).contains("attempt 2")).expect("it tries");
    assert!(!running.ended(), "{}", errors(work.path()));
    broker.start_again().expect("it starts again");
    assert!(subscribed(&broker, 1));
    let mut publisher = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    for (topic, id) in [("a/x/c", 1), ("a/x/d", 2), ("b", 3), ("a/y/c", 4)] {
        publisher.publish_once(topic, &format!("{{\"id\":{id}}}")).expect("it is taken");
    }
    assert!(wait_for(work.path(), 3), "{}", errors(work.path()));
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    assert_eq!(ids(work.path()).into_keys().collect::<Vec<_>>(), [1, 3, 4]);
    let text = directory(&work.path().join("kept"));
    assert!(text.contains(r#""topic":"a/y/c","qos":2"#), "{text}");
}

#[test]
fn wrong_password_is_an_error_and_the_right_one_is_found_by_its_name() {
    let users = vec![("me", "s3cret")];
    let broker = start_broker(MosquittoOptions { users, ..MosquittoOptions::default() });
    let options = ", 'topic' = 'a', 'username' = 'me', 'password' = '${secret:broker}'";
    let sql = job(&url(&broker), options);
    let work = tempfile::tempdir().expect("a temporary directory");
    let done = EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_BROKER", "wrong-w0rd").done();
    assert_eq!(done.code, Some(1), "{}", done.stderr);
    assert!(
        done.stderr.contains("refused the connection") && done.stderr.contains("not authorized"),
        "{}",
        done.stderr
    );
    assert!(!done.stderr.contains("wrong-w0rd"), "{}", done.stderr);
    let mut running =
        EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_BROKER", "s3cret").start().expect("efctl starts");
    assert!(subscribed(&broker, 1), "{}", errors(work.path()));
    assert!(!running.ended());
}

#[test]
fn subtasks_share_the_messages_of_a_group() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = job(&url(&broker), ", 'topic' = 'sensors/#', 'shared.group' = 'g', 'mqtt.dedup.key' = 'id'");
    let running = start(work.path(), &sql, &["-p", "2"]);
    assert!(subscribed(&broker, 2), "{}", broker.log_tail(30));
    let publisher = SequencePublisher::start(broker.port(), "sensors/a", 10_000, 20_000, 0);
    assert_eq!(publisher.finish(), 10_000);
    assert!(wait_for(work.path(), 10_000), "{} came\n{}", ids(work.path()).len(), errors(work.path()));
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    assert!(ids(work.path()).values().all(|times| *times == 1));
    let logs = std::fs::read_dir(work.path().join("state/.edgeflow-durable")).expect("a log").count();
    assert_eq!(logs, 1, "of one job");
}

#[test]
fn what_a_sink_writes_is_taken_by_the_broker_before_the_job_ends() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut listener = broker.listen("plants/#").expect("it subscribes");
    let sql = format!(
        "CREATE TABLE n (i BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1000', 'fields.i.kind' = 'sequence',
                                         'fields.i.start' = '0', 'fields.i.end' = '999');
         CREATE TABLE o (plant BIGINT, i BIGINT) WITH ('connector' = 'mqtt', 'url' = '{}', 'qos' = '2',
             'topic' = 'plants/{{plant}}/out', 'format' = 'json', 'sink.user-properties' = 'line:7');
         INSERT INTO o SELECT i % 3, i FROM n;",
        url(&broker)
    );
    EfctlRun::sql(work.path(), &sql).done().success();
    let heard = listener.receive(1000).expect("all come");
    let mut lines: Vec<String> = heard
        .into_iter()
        .map(|message| {
            let properties: Vec<String> = message.user_properties.iter().map(|(k, v)| format!("{k}:{v}")).collect();
            format!("{} {} {}", message.topic, message.payload, properties.join(" "))
        })
        .collect();
    lines.sort_unstable();
    let mut expected: Vec<String> =
        (0..1000).map(|i| format!("plants/{}/out {{\"plant\":{},\"i\":{i}}} line:7", i % 3, i % 3)).collect();
    expected.sort_unstable();
    assert_eq!(lines, expected);
}

#[test]
fn tls_broker_is_trusted_only_by_its_certificate() {
    let broker = start_broker(MosquittoOptions { tls: MosquittoTls::OfServer, ..MosquittoOptions::default() });
    let url = format!("mqtts://127.0.0.1:{}", broker.tls_port());
    let work = tempfile::tempdir().expect("a temporary directory");
    let done = EfctlRun::sql(work.path(), &job(&url, ", 'topic' = 'a'")).done();
    assert_eq!(done.code, Some(1), "{}", done.stderr);
    assert!(done.stderr.contains("the server's certificate is refused: it is not trusted"), "{}", done.stderr);
    let authority = broker.certificates().expect("it has TLS").authority();
    let pem = std::fs::read_to_string(authority).expect("readable");
    let sql = job(&url, ", 'topic' = 'a', 'tls.ca.pem' = '${secret:ca}'");
    let running = EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_CA", &pem).start().expect("efctl starts");
    assert!(subscribed(&broker, 1), "{}", errors(work.path()));
    let mut publisher = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    publisher.publish("a", &[b"{\"id\":7}".to_vec()]).expect("it is taken");
    assert!(wait_for(work.path(), 1), "{}", errors(work.path()));
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
}

#[test]
fn the_end_of_a_burst_does_not_wait_for_the_next_message() {
    let broker = start_broker(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "CREATE TABLE t (n INT) WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'bursts', 'format' = 'json',
           'qos' = '0', 'keep-alive' = '1 h');
         SELECT n FROM t;",
        broker.port()
    );
    let mut running = EfctlRun::sql(work.path(), &sql).start().expect("efctl starts");
    assert!(subscribed(&broker, 1));
    let mut publisher = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    let burst = vec![format!("{{\"n\":1{}}}", " ".repeat(6_000)).into_bytes(); 900];
    let printed = || std::fs::read_to_string(work.path().join(".stdout")).unwrap_or_default().lines().count();
    for round in 1..=8 {
        // The burst accumulates in the socket, and is then read at once.
        running.signal(libc::SIGSTOP);
        publisher.publish("bursts", &burst).expect("it is taken");
        running.signal(libc::SIGCONT);
        running.until(|| printed() == round * burst.len()).expect("the whole burst arrives");
    }
}
