//! Runs `efctl` against a coordinator: every call starts a process, as for a user, and its JSON output is parsed.

use crate::process::TestHost;
use crate::wait::{self, PATIENCE};
use crate::{EfctlRun, FinishedRun, RunningEfctl};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Timeout of an `efctl` query, after which the coordinator counts as unreachable.
const QUERY_LIMIT: Duration = Duration::from_secs(10);

/// The terminal states of a job.
const ENDED: [&str; 3] = ["FINISHED", "CANCELLED", "FAILED"];

/// Runs `efctl` commands in one working directory against one coordinator, whichever binary hosts it.
#[derive(Clone)]
pub struct EfctlClient {
    pub(crate) directory: PathBuf,
    url: String,
    /// The coordinator address that is passed to `efctl`.
    pub(crate) coordinator: String,
    host: TestHost,
    /// Environment variables of each `efctl` call.
    pub(crate) environment: Vec<(String, String)>,
}

impl EfctlClient {
    /// Creates a client for the coordinator at `address`, which the coordinator prints in its line `ready grpc=ADDRESS …`.
    pub fn new(directory: &Path, host: TestHost, address: &str) -> EfctlClient {
        std::fs::create_dir_all(directory.join("calls")).expect("the test's own directory is writable");
        let url = format!("http://{address}");
        let (directory, coordinator) = (directory.to_path_buf(), url.clone());
        EfctlClient { directory, url, coordinator, host, environment: Vec::new() }
    }

    /// Connects as the owner of a coordinator's data directory, through the Unix socket in that directory.
    pub fn owner(directory: &Path, data_dir: &Path) -> EfctlClient {
        EfctlClient {
            coordinator: data_dir.display().to_string(),
            ..EfctlClient::new(directory, TestHost::loopback(), "")
        }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The coordinator's own address, bypassing all proxies.
    pub fn url(&self) -> &str {
        &self.url
    }

    fn call(&self, args: &[&str]) -> EfctlRun {
        // Each call has its own output files, even if several clients share a directory.
        static CALLS: AtomicU64 = AtomicU64::new(0);
        let number = CALLS.fetch_add(1, Ordering::Relaxed);
        let file = |kind: &str| self.directory.join(format!("calls/{number:06}.{kind}"));
        let run = EfctlRun::on(&self.host, &self.directory, args)
            .env("EFCTL_COORDINATOR", &self.coordinator)
            .output(file("out"), file("err"));
        // `efctl` connects to other machines without encryption only with `--insecure`.
        let run = if self.host.ip.is_loopback() { run } else { run.arg("--insecure") };
        self.environment.iter().fold(run, |run, (key, value)| run.env(key, value))
    }

    /// Runs `efctl ARGS…` to completion.
    #[track_caller]
    pub fn efctl(&self, args: &[&str]) -> FinishedRun {
        self.call(args).done()
    }

    /// Starts `efctl ARGS…` without waiting for it.
    #[track_caller]
    pub fn efctl_started(&self, args: &[&str]) -> RunningEfctl {
        self.call(args).start().expect("efctl starts")
    }

    /// Runs `efctl ARGS… -o json`, which must succeed, and parses its output.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        let done = self.call(args).args(&["-o", "json"]).done();
        assert_eq!(done.code, Some(0), "efctl {args:?}\n--- stdout\n{}\n--- stderr\n{}", done.stdout, done.stderr);
        parse(&done.stdout)
    }

    /// Runs `efctl ARGS… -o json` and parses its output; None if it failed or timed out.
    pub fn try_json(&self, args: &[&str]) -> Option<Value> {
        let running = self.call(args).args(&["-o", "json"]).start_finite().ok()?;
        let done = running.wait_at_most(QUERY_LIMIT).ok()??;
        (done.code == Some(0)).then(|| parse(&done.stdout))
    }

    /// Runs an `efctl get …` command and returns the entries that it lists.
    fn list(&self, args: &[&str]) -> Option<Vec<Value>> {
        match self.try_json(args)? {
            Value::Array(rows) => Some(rows),
            other => panic!("efctl {args:?} -o json: an array was expected, found {other}"),
        }
    }

    /// Lists the jobs; None if the coordinator does not respond.
    pub fn jobs(&self) -> Option<Vec<Value>> {
        self.list(&["get", "jobs"])
    }

    /// The job with this id or name.
    pub fn job(&self, job: &str) -> Option<Value> {
        self.jobs()?.into_iter().rev().find(|row| row["id"] == job || row["name"] == job)
    }

    pub fn job_state(&self, job: &str) -> Option<String> {
        self.job(job)?["state"].as_str().map(String::from)
    }

    pub fn workers_listed(&self) -> Option<Vec<Value>> {
        self.list(&["get", "workers"])
    }

    pub fn checkpoints(&self, job: &str) -> Option<Vec<Value>> {
        self.list(&["get", "checkpoints", job])
    }

    pub fn savepoints(&self, job: &str) -> Option<Vec<Value>> {
        self.list(&["get", "savepoints", job])
    }

    /// Waits until the job is in `state` and returns its row. Panics if the job has ended in another state.
    #[track_caller]
    pub fn wait_state(&self, job: &str, state: &str, limit: Duration) -> Value {
        self.wait_job(job, state, limit, |row| row["state"] == state)
    }

    /// Waits for a checkpoint newer than `epoch`.
    #[track_caller]
    pub fn wait_checkpoint(&self, job: &str, epoch: u64) -> Value {
        self.wait_job(job, &format!("a checkpoint after {epoch}"), PATIENCE, |row| {
            row["last_checkpoint"].as_u64() > Some(epoch)
        })
    }

    #[track_caller]
    pub fn wait_job(&self, job: &str, what: &str, limit: Duration, is_it: impl Fn(&Value) -> bool) -> Value {
        let mut last = Value::Null;
        let found = wait::found(limit, || {
            last = self.job(job)?;
            let ended = ENDED.iter().any(|state| last["state"] == *state);
            (is_it(&last) || ended).then(|| last.clone())
        });
        match found {
            Some(row) if is_it(&row) => row,
            Some(row) => panic!("job {job} has ended while {what} was awaited: {row:#}"),
            None => panic!("job {job}: {what} did not come in {limit:?}, it was last {last:#}"),
        }
    }

    /// Submits `sql` with `efctl submit` and returns the job's id. The file is `<name>.sql`, which names the job.
    #[track_caller]
    pub fn submit(&self, name: &str, sql: &str, args: &[&str]) -> String {
        let file = self.write_sql(name, sql);
        let done = self.efctl(&[&["submit", file.as_str()], args].concat());
        assert_eq!(done.code, Some(0), "submit {file}\n--- stdout\n{}\n--- stderr\n{}", done.stdout, done.stderr);
        submitted_job(&done.stdout).unwrap_or_else(|| panic!("no job in the answer to submit: {}", done.stdout))
    }

    /// Runs a command that must be refused for its losses, and runs it again with consent to them.
    #[track_caller]
    pub fn efctl_accepting_losses(&self, args: &[&str]) -> FinishedRun {
        let refused = self.efctl(args);
        let (_, codes) =
            refused.stderr.rsplit_once("--accept-loss ").unwrap_or_else(|| panic!("{args:?}: {refused:?}"));
        self.efctl(&[args, &["--accept-loss", codes.trim()]].concat())
    }

    /// Writes `<name>.sql` for a command that takes a file, and returns the file name.
    pub fn write_sql(&self, name: &str, sql: &str) -> String {
        let file = format!("{name}.sql");
        std::fs::write(self.directory.join(&file), sql).expect("the test's own directory is writable");
        file
    }

    /// Ends the job as if its inputs had ended here: all windows fire, all output is published.
    #[track_caller]
    pub fn drain(&self, job: &str) {
        let done = self.efctl(&["stop", job, "--drain", "--wait"]);
        assert_eq!(done.code, Some(0), "stop --drain\n--- stdout\n{}\n--- stderr\n{}", done.stdout, done.stderr);
        self.wait_state(job, "FINISHED", PATIENCE);
    }

    /// Stops the job with a savepoint and returns the savepoint's id.
    #[track_caller]
    pub fn stop_with_savepoint(&self, job: &str) -> String {
        let done = self.efctl(&["stop", job, "--savepoint", "--force", "--wait"]);
        assert_eq!(done.code, Some(0), "stop --savepoint\n--- stdout\n{}\n--- stderr\n{}", done.stdout, done.stderr);
        self.wait_state(job, "FINISHED", PATIENCE);
        let savepoints = self.savepoints(job).expect("the coordinator answers");
        newest_savepoint(&savepoints).unwrap_or_else(|| panic!("no completed savepoint of {job}: {savepoints:?}"))
    }

    /// Waits until `efctl why` prints this text, and returns its output as one line.
    #[track_caller]
    pub fn await_finding(&self, expected: &str) -> String {
        let mut printed = String::new();
        let is_found = crate::wait::until(crate::wait::PATIENCE, || {
            printed = self.efctl(&["why"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            printed.contains(expected)
        });
        assert!(is_found, "`efctl why` does not say {expected:?}: {printed}");
        printed
    }
}

/// Extracts the job id from the output of `efctl submit`: `job ID (NAME) submitted`.
pub fn submitted_job(stdout: &str) -> Option<String> {
    let line = stdout.lines().find(|line| line.ends_with(" submitted"))?;
    line.strip_prefix("job ")?.split(' ').next().map(String::from)
}

/// Id of the completed savepoint with the highest epoch.
pub fn newest_savepoint(savepoints: &[Value]) -> Option<String> {
    let completed = savepoints.iter().filter(|row| row["state"] == "COMPLETED");
    completed.max_by_key(|row| row["epoch"].as_u64())?["id"].as_str().map(String::from)
}

#[track_caller]
fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|e| panic!("{e}: no JSON in what efctl printed:\n{text}"))
}
