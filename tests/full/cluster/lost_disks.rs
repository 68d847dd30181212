//! Machines of a cluster that lose their disks or do not come back: nothing starts over silently, and names can be reused.

use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::fleet::ServeProcess;
use ef_tests::process::{TestHost, binary};
use ef_tests::wait::{self, PATIENCE};

const TICKS: &str = "SET 'execution.checkpointing.interval' = '200 ms';
    CREATE TABLE ticks (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '20');
    CREATE TABLE nowhere (n BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO nowhere SELECT n FROM ticks;";

#[test]
fn new_data_directory_over_a_store_with_jobs_is_refused_and_the_named_way_resumes_them() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut serve = ServeProcess::start(work.path(), &["--state", "store"]);
    let job = serve.ctl.submit("ticks", TICKS, &[]);
    serve.ctl.wait_checkpoint(&job, 2);
    serve.kill();
    std::fs::remove_dir_all(work.path().join("data")).expect("it is ours");
    let args = ["--data-dir", "data", "--state", "store", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    let start = || EfctlRun::file(&binary("ef-coordinator"), &TestHost::loopback(), work.path(), &args).done();
    // The first refusal must not make the directory look used.
    let refused = [start(), start()];
    assert!(refused.iter().all(|run| run.code == Some(1) && run.stderr.contains("--new-cluster")), "{refused:?}");
    let path = refused[1].stderr.split_whitespace().find(|word| word.ends_with(&job)).expect("the job's path");
    serve.flags.push("--new-cluster".into());
    serve.restart();
    let resumed = serve.ctl.submit("ticks", TICKS, &["--from-savepoint", path]);
    serve.ctl.wait_state(&resumed, "RUNNING", PATIENCE);
}

#[test]
fn worker_with_a_new_disk_takes_over_its_name_only_with_such_a_token_and_only_when_it_is_free() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster =
        TestCluster::start(work.path(), TestClusterOptions { tls: true, ..TestClusterOptions::patient(1) });
    let token = |cluster: &TestCluster, more: &[&str]| {
        cluster.efctl(&[&["token", "create", "--role", "worker"], more].concat()).success().stdout
    };
    let join = |cluster: &TestCluster, token: &str| {
        let args =
            ["--join", token.trim(), cluster.url().trim_start_matches("http://"), "--data-dir", "new", "--id", "w1"];
        EfctlRun::file(&binary("ef-worker"), &TestHost::loopback(), work.path(), &args).done().stderr
    };
    let takeover = token(&cluster, &["--takeover"]);
    let refused = join(&cluster, &takeover);
    assert!(refused.contains("is connected"), "{refused}");
    let worker = ClusterProcessId::Worker(0);
    cluster.kill(worker);
    let refused = join(&cluster, &token(&cluster, &[]));
    assert!(refused.contains("there is a worker `w1` already"), "{refused}");
    std::fs::remove_dir_all(cluster.worker_data_dir(0)).expect("it was there");
    std::fs::write(work.path().join("token-w1"), takeover).expect("writable");
    cluster.restart(worker);
    cluster.await_ready(worker);
}

#[test]
fn lost_worker_stays_listed_across_a_restart_of_the_coordinator_until_it_is_deleted() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster =
        TestCluster::start(work.path(), TestClusterOptions { tls: true, ..TestClusterOptions::workers(1) });
    cluster.kill(ClusterProcessId::Worker(0));
    cluster.kill(ClusterProcessId::Coordinator);
    cluster.restart(ClusterProcessId::Coordinator);
    cluster.await_ready(ClusterProcessId::Coordinator);
    let is_named = || cluster.efctl(&["why"]).stdout.contains("efctl delete worker w1");
    assert!(wait::until(PATIENCE, is_named), "{}", cluster.tails());
    assert_eq!(cluster.workers_listed().expect("it answers")[0]["state"], "LOST");
    cluster.efctl(&["delete", "worker", "w1"]).success();
    assert_eq!(cluster.workers_listed(), Some(vec![]));
    assert!(!is_named());
}
