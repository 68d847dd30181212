//! Jobs that share workers: priorities, isolation, and neighbours that take all memory or CPU time.

use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::disk::TmpfsDisk;
use ef_tests::numbered::{self, NumberFeeder};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::servers::mosquitto::{MosquittoServer, TestMqttLogin};
use ef_tests::wait::{self, PATIENCE};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const IDLE: &str = "CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5');
    CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole'); INSERT INTO nowhere SELECT n FROM t;";

/// A job that passes each message of the topic `in` on to the topic `out`.
pub fn echo(port: u16, options: &str) -> String {
    let table = |topic| {
        format!(
            "(n BIGINT) WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{port}', 'topic' = '{topic}', 'format' = 'json'{options})"
        )
    };
    format!(
        "CREATE TABLE readings {}; CREATE TABLE alarms {}; INSERT INTO alarms SELECT n FROM readings;",
        table("in"),
        table("out")
    )
}

/// Sends messages through the [`echo`] job one by one for as long as `continues`, and returns the longest delay.
pub fn longest_delay(broker: &MosquittoServer, mut continues: impl FnMut() -> bool) -> Duration {
    let [mut sender, mut receiver] =
        ["sender", "receiver"].map(|id| broker.session(&TestMqttLogin::new(id)).expect("a session"));
    receiver.subscribe("out").expect("subscribed");
    let mut longest = Duration::ZERO;
    for number in (0..).take_while(|_| continues()) {
        let (message, sent) = (format!("{{\"n\":{number}}}").into_bytes(), Instant::now());
        sender.publish("in", std::slice::from_ref(&message)).expect("published");
        // A restart may repeat earlier messages.
        while receiver.receive(1).expect("an alarm")[0].1 != message {}
        longest = longest.max(sent.elapsed());
        wait::nap(Duration::from_millis(20));
    }
    longest
}

fn cluster(work: &tempfile::TempDir, workers: usize, slots: u32) -> TestCluster {
    let mut options = TestClusterOptions::patient(workers);
    options.workers.iter_mut().for_each(|worker| worker.slots = slots);
    TestCluster::start(work.path(), options)
}

fn workers_of(cluster: &TestCluster, job: &str) -> BTreeSet<String> {
    cluster.wait_state(job, "RUNNING", PATIENCE);
    let placed = ef_tests::workload_fixture::placement(&cluster.json(&["describe", "job", job]));
    placed.into_iter().flat_map(|(_, workers)| workers).collect()
}

#[test]
fn low_job_is_suspended_for_a_high_one_and_resumes_exactly() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = cluster(&work, 1, 3);
    let mut feeder = NumberFeeder::start(&[work.path().into()], work.path(), 4, 500);
    let sql = format!("SET 'priority' = 'low'; {}", numbered::sql(&work.path().display().to_string(), ""));
    let (normal, low) = (cluster.submit("normal", IDLE, &[]), cluster.submit("low", &sql, &["-p", "2"]));
    assert!(wait::until(PATIENCE, || feeder.published() > 1000));
    let (too_wide, waiting) = (
        cluster.submit("wide", &format!("SET 'priority' = 'high'; {IDLE}"), &["-p", "3"]),
        cluster.submit("second", IDLE, &[]),
    );
    for job in [&too_wide, &waiting] {
        cluster.wait_job(job, "a reason", PATIENCE, |job| job["reason"].to_string().contains("needs"));
        cluster.efctl(&["cancel", job]).success();
    }
    assert!(!cluster.efctl(&["events", &low]).stdout.contains("suspended"), "no job gains by it");

    let high = cluster.submit("high", &format!("SET 'priority' = 'high'; {IDLE}"), &["-p", "2"]);
    cluster.wait_state(&high, "RUNNING", PATIENCE);
    cluster.wait_job(&low, "its reason", PATIENCE, |job| {
        job["reason"].to_string().contains("suspended for the high-priority job")
    });
    cluster.efctl(&["cancel", &high]).success();
    feeder.stop();
    assert!(wait::until(PATIENCE, || feeder.published() >= feeder.written()));
    feeder.check();
    assert!([normal, low].iter().all(|job| cluster.job(job).expect("a job")["restarts"] == 0));
}

#[test]
fn isolated_job_has_its_workers_to_itself() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = cluster(&work, 2, 4);
    let isolated = format!("SET 'isolation' = 'worker'; {IDLE}");
    let own = workers_of(&cluster, &cluster.submit("alone", &isolated, &["-p", "2"]));
    let others = workers_of(&cluster, &cluster.submit("other", IDLE, &["-p", "3"]));
    assert!(own.len() == 1 && own.is_disjoint(&others), "{own:?} {others:?}");
    let second = cluster.submit("second", &isolated, &[]);
    cluster.wait_job(&second, "its reason", PATIENCE, |job| job["reason"].to_string().contains("run no other job"));
    let metrics = ef_tests::web::page(&cluster.http().to_string(), "/metrics").expect("metrics").body;
    assert!(metrics.contains("edgeflow_slots_wanted{pool=\"default\"} 11\n"), "{metrics}");
}

#[test]
fn job_that_has_lost_two_workers_runs_alone() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = cluster(&work, 2, 4);
    let suspect = cluster.submit("suspect", IDLE, &[]);
    for restarts in 1..=2 {
        cluster.wait_state(&suspect, "RUNNING", PATIENCE);
        let worker = ClusterProcessId::Worker(cluster.busy_worker(&suspect).expect("the job runs"));
        cluster.kill(worker);
        cluster.restart(worker);
        cluster.await_ready(worker);
        cluster.wait_job(&suspect, "a restart", PATIENCE, |job| job["restarts"] == restarts);
    }
    let own = workers_of(&cluster, &suspect);
    assert!(own.is_disjoint(&workers_of(&cluster, &cluster.submit("other", IDLE, &["-p", "4"]))));
    assert_eq!(workers_of(&cluster, &cluster.submit("third", IDLE, &[])), own, "sharing is better than waiting");
}

#[test]
fn rescale_of_a_high_job_preempts_low_ones() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = cluster(&work, 1, 3);
    let high = cluster.submit("high", &format!("SET 'priority' = 'high'; {IDLE}"), &[]);
    let low = cluster.submit("low", &format!("SET 'priority' = 'low'; {IDLE}"), &["-p", "2"]);
    cluster.wait_state(&low, "RUNNING", PATIENCE);
    let waiting = cluster.submit("waiting", IDLE, &[]);

    cluster.efctl(&["rescale", &high, "-p", "3", "--wait"]).success();
    for job in [low, waiting] {
        cluster.wait_state(&job, "PENDING", PATIENCE);
    }
}

#[test]
fn autoscaled_job_restarts_with_the_slots_that_are_left() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = TestCluster::start(work.path(), TestClusterOptions::workers(2));
    let feeder = NumberFeeder::start(&[work.path().into()], work.path(), 4, 50);
    let sql = numbered::sql(&work.path().display().to_string(), "");
    let job = cluster.submit(
        "counts",
        &format!("SET 'autoscale' = 'on'; SET 'autoscale.metrics-window' = '3 s'; {sql}"),
        &["-p", "4"],
    );
    feeder.await_progress();

    cluster.kill(ClusterProcessId::Worker(0));
    cluster.wait_job(&job, "two subtasks", PATIENCE, |job| job["parallelism"] == 2);
    feeder.finish();
}

#[test]
fn job_leaves_the_worker_whose_disk_is_full() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let disk = TmpfsDisk::new(&work.path().join("data-w1"), 256).required();
    let cluster = cluster(&work, 2, 2);
    assert_eq!(cluster.worker_data_dir(0), disk.directory());
    let feeder = NumberFeeder::start(&[work.path().into()], work.path(), 4, 50);
    let sql = numbered::sql(&work.path().display().to_string(), "");
    let job = cluster.submit("counts", &format!("SET 'state.backend' = 'rocksdb'; {sql}"), &[]);
    feeder.await_progress();

    // Each failure frees the job's own files.
    assert!(wait::until(PATIENCE, || {
        disk.fill();
        workers_of(&cluster, &job).contains("w2")
    }));
    cluster.await_finding("Job `counts` has left worker `w1`");
    assert_eq!(workers_of(&cluster, &job), ["w2".to_string()].into());
    feeder.finish();
}
