//! A job with a high priority is isolated from neighbours that take all memory or CPU time.

use crate::full::cluster::priorities::{echo, longest_delay};
use ef_tests::fleet::ServeProcess;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer};
use ef_tests::wait::PATIENCE;
use std::time::Instant;

#[test]
fn high_job_keeps_running_beside_jobs_that_take_all_memory_and_cpu_time() {
    let broker = MosquittoServer::start(MosquittoOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let serve = ServeProcess::start(work.path(), &[]);
    let high = serve.ctl.submit("high", &format!("SET 'priority' = 'high'; {}", echo(broker.port(), "")), &[]);
    serve
        .ctl
        .efctl(&[
            "checkpoint",
            serve.ctl.wait_state(&high, "RUNNING", PATIENCE)["id"].as_str().expect("an id"),
            "--wait",
        ])
        .success();
    let hog = |name: &str, query: &str| {
        // On a slow machine, debloating would keep the batches of long strings small enough to fit.
        let sql = format!(
            "SET 'restart-strategy.type' = 'none'; SET 'taskmanager.network.memory.buffer-debloat.enabled' = 'false';
            CREATE TABLE t (k BIGINT, s STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000');
            CREATE TABLE nowhere (s STRING) WITH ('connector' = 'blackhole'); INSERT INTO nowhere {query};"
        );
        serve.ctl.submit(name, &sql, &["-p", "3"])
    };
    let cpu = hog("cpu", "SELECT SHA256(s) FROM t");
    let memory = [hog("state", "SELECT MAX(s) FROM t GROUP BY k"), hog("expression", "SELECT REPEAT(s, 2000) FROM t")];
    let (started, mut rounds) = (Instant::now(), 0);
    let delay = longest_delay(&broker, || {
        rounds += 1;
        assert!(started.elapsed() < PATIENCE, "{:?}", serve.ctl.jobs());
        rounds < 100
            || rounds % 20 > 0
            || memory.iter().any(|job| serve.ctl.job_state(job).as_deref() != Some("FAILED"))
    });
    eprintln!("the longest delay of the high-priority job: {delay:.0?}");
    for job in memory {
        let reason = serve.ctl.job(&job).expect("a job")["reason"].to_string();
        assert!(reason.contains("memory") || reason.contains("bytes"), "{reason}");
    }
    for job in [high, cpu] {
        let job = serve.ctl.job(&job).expect("a job");
        assert!(job["state"] == "RUNNING" && job["restarts"] == 0, "{job}");
    }
}
