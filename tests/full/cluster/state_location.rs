//! A coordinator that is started with another `--state` still finds the checkpoints of its jobs.

use ef_tests::cluster::{ClusterProcessId, StateLocation, TestCluster, TestClusterOptions};
use ef_tests::wait::PATIENCE;

#[test]
fn coordinator_with_new_state_location_finds_existing_checkpoints() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = TestCluster::start(work.path(), TestClusterOptions::workers(1));
    let sql = "
        SET 'execution.checkpointing.interval' = '100 ms';
        CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
        CREATE TABLE result (n BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO result SELECT n FROM numbers;";
    let job = cluster.submit("endless", sql, &[]);
    let await_progress = |cluster: &TestCluster| {
        cluster.wait_state(&job, "RUNNING", PATIENCE);
        let newest = cluster.checkpoints(&job).and_then(|all| all.last()?["epoch"].as_u64()).unwrap_or(0);
        cluster.wait_checkpoint(&job, newest + 1);
    };
    await_progress(&cluster);
    // Changing the coordinator's state location affects only new jobs: the checkpoints of this existing job stay where they are.
    let at = |name: &str| {
        let files = work.path().join(name);
        StateLocation::S3 { url: files.display().to_string(), environment: vec![], files }
    };
    let all = [ClusterProcessId::Worker(0), ClusterProcessId::Coordinator];
    let restart = |cluster: &mut TestCluster, state: StateLocation| {
        cluster.set_state(state);
        for who in all.iter().rev() {
            cluster.restart(*who);
            cluster.await_ready(*who);
        }
    };
    all.iter().for_each(|who| cluster.kill(*who));
    restart(&mut cluster, at("other"));
    await_progress(&cluster);
    assert!(!cluster.job_files(&job).exists());
    // Kill all processes, so that the old state directory can be moved.
    all.iter().for_each(|who| cluster.kill(*who));
    std::fs::rename(work.path().join("state"), work.path().join("moved")).expect("it may be moved");
    restart(&mut cluster, at("moved"));
    await_progress(&cluster);
    assert!(cluster.job_files(&job).exists() && !work.path().join("state").exists());
}
