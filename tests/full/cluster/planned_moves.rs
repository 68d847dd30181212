//! Routine operations are not failures, and do not wait for the job's whole state: SIGTERM, drain, rescale.

use ef_tests::cluster::{ClusterProcessId, StateLocation, TestCluster, TestClusterOptions};
use ef_tests::s3::TestS3Server;
use ef_tests::seed::seed;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload_fixture::WorkloadFixture;
use std::time::Duration;

const NO_RESTARTS: &str = "SET 'restart-strategy.type' = 'none';";

/// The workload on RocksDB, with its checkpoints in S3. Any failure ends the job.
fn in_s3(server: &TestS3Server, workers: usize) -> WorkloadFixture {
    let options =
        TestClusterOptions { state: StateLocation::in_s3(server, "state"), ..TestClusterOptions::patient(workers) };
    WorkloadFixture::start_with(seed(), options, 2, |job| {
        (job.backend, job.settings) = ("rocksdb".into(), server.options() + NO_RESTARTS);
    })
}

#[test]
fn rolling_restart_drain_and_rescale_count_every_row_once_without_a_restart() {
    let server = TestS3Server::start();
    let mut job = in_s3(&server, 3);
    for _ in 0..2 {
        job.feed(2);
        let busy = ClusterProcessId::Worker(job.cluster.busy_worker(&job.id).expect("the job runs"));
        job.feeder.feed(2);
        assert_eq!(job.cluster.terminate(busy), Some(0));
        job.cluster.restart(busy);
        job.cluster.await_ready(busy);
    }
    job.feed(2);
    let drained = job.cluster.worker_id(job.cluster.busy_worker(&job.id).expect("the job runs")).to_string();
    job.cluster.efctl(&["drain", &drained, "--wait"]).success();
    assert_eq!(job.row()["state"], "RUNNING");
    for parallelism in [4, 2] {
        job.cluster.efctl(&["rescale", &job.id, "-p", &parallelism.to_string()]).success();
        let is_it = |row: &serde_json::Value| row["state"] == "RUNNING" && row["parallelism"] == parallelism;
        job.cluster.wait_job(&job.id, "the new parallelism", PATIENCE, is_it);
        job.feed(2);
    }
    assert_eq!(job.row()["restarts"], 0, "EDGEFLOW_SEED={}", job.seed);
    job.finish();
}

#[test]
fn only_worker_takes_a_checkpoint_at_sigterm_and_restores_it_from_its_own_disk() {
    let server = TestS3Server::start();
    let mut job = in_s3(&server, 1);
    job.feed(4);
    let worker = ClusterProcessId::Worker(0);
    assert_eq!(job.cluster.terminate(worker), Some(0));
    job.cluster.wait_state(&job.id, "PENDING", PATIENCE);
    // With these objects damaged, the job can only resume from the worker's copies.
    let ssts = server.objects().into_iter().filter(|object| object.ends_with(".sst"));
    let damage = |object: String| {
        let content = std::fs::read(server.file(&object)).ok()?;
        std::fs::write(server.file(&object), vec![0; content.len()]).ok()
    };
    assert!(ssts.filter_map(damage).count() > 0);
    job.cluster.restart(worker);
    job.feed(4);
    assert_eq!(job.row()["restarts"], 0, "EDGEFLOW_SEED={}", job.seed);
    job.finish();
}

#[test]
fn repeated_start_from_a_savepoint_is_refused() {
    let mut job = WorkloadFixture::start(seed(), TestClusterOptions::patient(2), 1);
    job.feed(2);
    let savepoint = job.cluster.stop_with_savepoint(&job.id);
    job.outputs.next_generation();
    job.id = job.cluster.submit("again", &job.job.sql(), &["--from-savepoint", &savepoint]);
    let file = job.cluster.write_sql("again", &job.job.sql());
    let repeated = job.cluster.efctl(&["submit", &file, "--from-savepoint", &savepoint]);
    assert!(repeated.code == Some(1) && repeated.stderr.contains(&job.id), "{}", repeated.stderr);
    let namesake = job.cluster.efctl(&["submit", &file, "--dry-run"]);
    assert!(
        namesake.code == Some(2) && namesake.stderr.contains(&format!("--replace {}", job.id)),
        "{}",
        namesake.stderr
    );
    job.feed(2);
    job.finish();
}

/// Without buffer debloating, the first checkpoint would wait for megabytes of rows, which takes this sink an hour.
#[test]
fn checkpoints_and_a_rescale_pass_behind_a_slow_sink() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(2));
    let service = MockHttpServer::start(|_, _| {
        wait::lasting(Duration::from_millis(30));
        Some(MockHttpResponse::new(200, ""))
    });
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE numbers (k INT, pt AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '100000');
         CREATE TABLE hook (k INT, n BIGINT) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json', 'sink.batch.max-rows' = '1');
         INSERT INTO hook SELECT k, COUNT(*) OVER (PARTITION BY k ORDER BY pt ROWS UNBOUNDED PRECEDING) FROM numbers;",
        service.url()
    );
    let job = cluster.submit("slow", &sql, &["-p", "3"]);
    cluster.wait_checkpoint(&job, 3);
    cluster.efctl(&["rescale", &job, "-p", "4"]).success();
    cluster.wait_job(&job, "the new parallelism", PATIENCE, |row| row["state"] == "RUNNING" && row["parallelism"] == 4);
    assert!(service.requests().len() > 10);
}
