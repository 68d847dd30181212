//! The job in EdgeFlow: a coordinator and four workers, with its output sent to an HTTP service.

use super::workload::CountingWorkload;
use super::{BenchedJob, Operation, PATIENCE};
use anyhow::{Context, Result};
use ef_tests::cluster::{ClusterProcessId, StateLocation, TestCluster, TestClusterOptions};
use ef_tests::s3::TestS3Server;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::wait;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

const JOB: &str = "counts";

pub struct EdgeFlowJob {
    cluster: TestCluster,
    sql: String,
    /// The worker that the job leaves in the current operation.
    leaving: usize,
    _service: MockHttpServer,
}

impl EdgeFlowJob {
    pub fn start(work: &Path, workload: &CountingWorkload, server: &TestS3Server, link: SocketAddr) -> EdgeFlowJob {
        let output = workload.output();
        let service = MockHttpServer::start(move |_, request| {
            let rows: Vec<Value> = serde_json::from_str(&request.body).ok()?;
            rows.iter()
                .try_for_each(|row| row["id"].as_u64().zip(row["n"].as_u64()).map(|(key, n)| output.record(key, n)))?;
            Some(MockHttpResponse::new(200, ""))
        });

        let mut options =
            TestClusterOptions { state: StateLocation::in_s3(server, "state"), ..TestClusterOptions::patient(4) };
        for worker in &mut options.workers {
            // The timeout covers the download of the worker's state by its successor.
            (worker.memory, worker.flags) = ("1GiB".into(), vec!["--shutdown-timeout".into(), "5min".into()]);
        }

        let cluster = TestCluster::start(&work.join("cluster"), options);
        let sink = format!(
            "'connector' = 'http', 'url' = '{}', 'format' = 'json', 'sink.batch.interval' = '20 ms'",
            service.url()
        );
        let settings = "SET 'state.backend' = 'rocksdb'; SET 'execution.checkpointing.interval' = '1 h';
            SET 'restart-strategy.type' = 'none';";
        let sql = server.options_by(link) + settings + &workload.sql(&sink);
        cluster.submit(JOB, &sql, &["-p", "2"]);
        EdgeFlowJob { cluster, sql, leaving: 0, _service: service }
    }

    fn row(&self) -> Value {
        self.cluster.job(JOB).unwrap_or_default()
    }
}

impl BenchedJob for EdgeFlowJob {
    fn checkpoint(&self) -> Result<()> {
        let is_idle =
            || self.cluster.checkpoints(JOB).is_some_and(|all| all.iter().all(|one| one["state"] != "IN_PROGRESS"));
        wait::until(PATIENCE, is_idle).then_some(()).context("a checkpoint does not end")?;
        let before = self.row()["last_checkpoint"].as_u64();
        self.request_checkpoint();
        wait::until(PATIENCE, || self.row()["last_checkpoint"].as_u64() > before)
            .then_some(())
            .context("no checkpoint completes")
    }

    fn request_checkpoint(&self) {
        self.cluster.efctl(&["checkpoint", JOB]);
    }

    fn operations(&self) -> &'static [Operation] {
        &[Operation::Drain, Operation::Sigterm, Operation::Replace, Operation::Rescale(4), Operation::Rescale(2)]
    }

    fn begin(&mut self, operation: Operation) -> Result<()> {
        self.leaving = self.cluster.busy_worker(JOB).context("the job does not run")?;
        let revised = self.cluster.write_sql("next", &self.sql.replace("WHERE n > 1", "WHERE n >= 2"));
        match operation {
            Operation::Drain => drop(self.cluster.efctl(&["drain", self.cluster.worker_id(self.leaving)]).success()),
            Operation::Sigterm => self.cluster.signal(ClusterProcessId::Worker(self.leaving), libc::SIGTERM),
            Operation::Replace => {
                drop(self.cluster.efctl(&["submit", &revised, "--replace", JOB, "--wait=false"]).success())
            }
            Operation::Rescale(subtasks) => {
                drop(self.cluster.efctl(&["rescale", JOB, "-p", &subtasks.to_string()]).success())
            }
        }
        Ok(())
    }

    fn is_complete(&mut self, operation: Operation) -> bool {
        let workers = self.cluster.workers_listed().unwrap_or_default();
        let leaving = workers.iter().find(|worker| worker["id"] == self.cluster.worker_id(self.leaving));
        let row = self.row();
        row["state"] == "RUNNING"
            && match operation {
                Operation::Drain | Operation::Sigterm => leaving.is_some_and(|worker| worker["tasks"] == 0),
                Operation::Replace => row["replacement"]["state"] == "RUNNING",
                Operation::Rescale(subtasks) => row["parallelism"] == subtasks,
            }
    }
}

/// Measures checkpoints of a job whose source is far faster than its sink, which takes 30 ms for each row.
pub fn slow_sink(work: &Path) -> Value {
    let cluster = TestCluster::start(work, TestClusterOptions::patient(2));
    let service = MockHttpServer::start(|_, _| {
        wait::lasting(Duration::from_millis(30));
        Some(MockHttpResponse::new(200, ""))
    });
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '2 s';
         CREATE TABLE numbers (k INT, pt AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '1000');
         CREATE TABLE hook (k INT, n BIGINT) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json', 'sink.batch.max-rows' = '1');
         INSERT INTO hook SELECT k, COUNT(*) OVER (PARTITION BY k ORDER BY pt ROWS UNBOUNDED PRECEDING) FROM numbers;",
        service.url()
    );

    cluster.submit(JOB, &sql, &["-p", "3"]);
    cluster.wait_job(JOB, "ten checkpoints", PATIENCE, |row| row["last_checkpoint"].as_u64() >= Some(10));
    let checkpoints = cluster.checkpoints(JOB).unwrap_or_default();
    let completed = checkpoints.iter().filter(|checkpoint| checkpoint["state"] == "COMPLETED");
    json!({ "slow_sink_checkpoints_ms": completed.map(|checkpoint| &checkpoint["duration_ms"]).collect::<Vec<_>>() })
}
