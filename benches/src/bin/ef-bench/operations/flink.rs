//! The job in Apache Flink: one process with the adaptive scheduler, driven through its REST API, that prints its output.

use super::workload::CountingWorkload;
use super::{BenchedJob, Operation, PATIENCE};
use anyhow::{Context, Result, ensure};
use ef_tests::s3::{ACCESS_KEY, BUCKET, SECRET_KEY};
use ef_tests::servers::ports;
use ef_tests::{wait, web};
use serde_json::{Map, Value, json};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

pub struct FlinkJob {
    process: Child,
    rest: String,
    /// The REST path of the job.
    job: String,
}

fn config(port: u16, store: SocketAddr) -> String {
    format!(
        "parallelism.default: 2
pipeline.object-reuse: true
taskmanager.numberOfTaskSlots: 4
taskmanager.memory.managed.size: 2 gb
jobmanager.scheduler: adaptive
jobmanager.adaptive-scheduler.executing.cooldown-after-rescaling: 0 s
restart-strategy.type: none
rest.bind-address: 127.0.0.1
rest.bind-port: {port}
web.refresh-interval: 100 ms
state.backend.type: rocksdb
execution.checkpointing.interval: 1 h
execution.checkpointing.incremental: true
execution.checkpointing.dir: s3://{BUCKET}/flink
execution.state-recovery.from-local: true
s3.endpoint: http://{store}
s3.path.style.access: true
s3.socket-timeout: 10m
s3.access-key: {ACCESS_KEY}
s3.secret-key: {SECRET_KEY}
"
    )
}

impl FlinkJob {
    pub fn start(work: &Path, workload: &CountingWorkload, store: SocketAddr) -> Result<FlinkJob> {
        let port = ports::free(1)[0];
        std::fs::write(work.join("config.yaml"), config(port, store))?;
        std::fs::write(work.join("job.sql"), workload.sql("'connector' = 'print'"))?;
        let mut command = Command::new("sh");
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("flink/run.sh")).arg(work.join("job.sql"));

        // The S3 client must not ask a cloud's metadata service for a region or for credentials.
        command.env("FLINK_CONF_DIR", work).env("AWS_EC2_METADATA_DISABLED", "true").env("AWS_REGION", "us-east-1");
        let mut process = command.stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(process.stdout.take().context("it is piped")?).lines();
        let output = workload.output();
        let row = |line: String| {
            let (key, count) = line.split_once("+I[")?.1.trim_end_matches(']').split_once(", ")?;
            Some((key.parse().ok()?, count.parse().ok()?))
        };
        std::thread::spawn(move || {
            lines.map_while(Result::ok).filter_map(row).for_each(|(key, n)| output.record(key, n))
        });

        let mut flink = FlinkJob { process, rest: format!("127.0.0.1:{port}"), job: String::new() };
        let id = wait::found(PATIENCE, || match flink.process.try_wait() {
            Ok(None) => flink.get("/jobs")["jobs"][0]["id"].as_str().map(|id| Some(id.to_owned())),
            _ => Some(None),
        });
        flink.job = format!("/jobs/{}", id.flatten().context("Flink has not started the job")?);
        Ok(flink)
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = web::ask(&self.rest, method, path, &[("content-type", "application/json")], &body)?;
        ensure!(answer.status < 300, "{method} {path}: {}", answer.body);
        Ok(serde_json::from_str(&answer.body)?)
    }

    /// Null while Flink does not answer.
    fn get(&self, path: &str) -> Value {
        self.call("GET", path, &Value::Null).unwrap_or_default()
    }

    fn vertices(&self) -> Vec<Value> {
        self.get(&self.job)["vertices"].as_array().cloned().unwrap_or_default()
    }

    fn trigger(&self) -> Result<Value> {
        self.call("POST", &format!("{}/checkpoints", self.job), &json!({}))
    }
}

impl BenchedJob for FlinkJob {
    fn checkpoint(&self) -> Result<()> {
        let trigger = self.trigger()?;
        let path = format!("{}/checkpoints/{}", self.job, trigger["request-id"].as_str().context("no request id")?);
        let ended =
            wait::found(PATIENCE, || Some(self.get(&path)).filter(|answer| answer["status"]["id"] == "COMPLETED"));
        let ended = ended.context("a checkpoint does not end")?;
        ensure!(ended["operation"]["checkpointId"].is_u64(), "a checkpoint has failed: {ended}");
        Ok(())
    }

    fn request_checkpoint(&self) {
        if self.get(&format!("{}/checkpoints", self.job))["counts"]["in_progress"] == 0 {
            // Flink refuses while it restarts the job.
            let _ = self.trigger();
        }
    }

    fn operations(&self) -> &'static [Operation] {
        &[Operation::Rescale(4), Operation::Rescale(2)]
    }

    fn begin(&mut self, operation: Operation) -> Result<()> {
        let Operation::Rescale(subtasks) = operation else { anyhow::bail!("{operation:?} is not measured in Flink") };
        let bounds = json!({ "parallelism": { "lowerBound": 1, "upperBound": subtasks } });
        let entry = |vertex: &Value| Some((vertex["id"].as_str()?.to_owned(), bounds.clone()));
        let all: Map<String, Value> = self.vertices().iter().filter_map(entry).collect();
        self.call("PUT", &format!("{}/resource-requirements", self.job), &all.into()).map(drop)
    }

    fn is_complete(&mut self, operation: Operation) -> bool {
        let Operation::Rescale(subtasks) = operation else { return true };
        let vertices = self.vertices();
        !vertices.is_empty()
            && vertices.iter().all(|vertex| vertex["tasks"]["RUNNING"] == subtasks && vertex["parallelism"] == subtasks)
    }
}

impl Drop for FlinkJob {
    fn drop(&mut self) {
        // SAFETY: the process is our own child, and has not been waited for unless it has ended.
        if matches!(self.process.try_wait(), Ok(None))
            && unsafe { libc::kill(self.process.id() as i32, libc::SIGTERM) } == 0
        {
            let _ = self.process.wait();
        }
    }
}
