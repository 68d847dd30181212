//! The job that a clause runs, kills and restores, and the rows that it moves.

use super::served_job::ServedJob;
use anyhow::{Context, Result, bail, ensure};
use ef_proto::connector::SinkGuarantee;
use ef_tests::fleet::station::copy_directory;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use serde_json::Value;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Declares the error table `bad`.
pub const ERROR_TABLE: &str =
    "CREATE TABLE bad (raw STRING, error STRING) WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'json');";

pub struct ContractJob {
    directory: PathBuf,
    sql: String,
    starts: usize,
    process: Option<RunningEfctl>,
}

impl ContractJob {
    pub fn new(directory: &Path, sql: &str) -> ContractJob {
        std::fs::create_dir_all(directory.join("printed")).expect("the directory is writable");
        let sql =
            format!("SET 'execution.checkpointing.interval' = '200 ms'; SET 'table.local-time-zone' = 'UTC';\n{sql}");
        ContractJob { directory: directory.into(), sql, starts: 0, process: None }
    }

    /// Kills the job if it is running, and resumes it. The folder `printed` has the standard output of all starts.
    pub fn start(&mut self, parallelism: usize) -> Result<()> {
        self.kill();
        self.starts += 1;

        std::fs::write(self.directory.join("job.sql"), &self.sql)?;
        let run = EfctlRun::new(&self.directory, &["run", "job.sql"])
            .args(&["--state-dir", "state", "--memory", "64mb", "-p", &parallelism.to_string()])
            .args(&["--summary-json", "summary.json"])
            .env("EDGEFLOW_SECRET_S3", ef_tests::s3::SECRET_KEY)
            .output(self.directory.join(format!("printed/{}", self.starts)), self.directory.join("log"));
        self.process = Some(run.start()?);
        Ok(())
    }

    /// Submits the job to an `efctl serve` instead.
    pub fn serve(self) -> ServedJob {
        ServedJob::submit(&self.directory, &self.sql)
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn process(&mut self) -> &mut RunningEfctl {
        self.process.as_mut().expect("the job was started")
    }

    /// Waits for the job to end, and returns whether it succeeded.
    pub fn await_end(&mut self) -> Result<bool> {
        Ok(self.process.take().context("the job was not started")?.wait()?.code == Some(0))
    }

    pub fn read_log(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    /// Repeats `check` until it passes. Returns its error if the job ends first, or after a timeout.
    pub fn await_ok(&mut self, mut check: impl FnMut() -> Result<()>) -> Result<()> {
        wait::until(PATIENCE, || {
            wait::nap(Duration::from_millis(100));
            self.process().ended() || check().is_ok()
        });
        check().map_err(|error| anyhow::anyhow!("{error:#}\n{}", self.read_log()))
    }

    /// Waits until the job has logged a warning or an error.
    pub fn await_report(&mut self) -> Result<()> {
        let path = self.directory.join("log");
        self.await_ok(|| {
            let log = std::fs::read_to_string(&path)?;
            ensure!(["WARN", "warning:", "error:"].iter().any(|prefix| log.contains(prefix)), "nothing is reported");
            Ok(())
        })
    }

    /// Waits until the job has named this table as the cause of a stall or of its failure.
    pub fn await_stall_or_failure(&mut self, table: &str) -> Result<()> {
        let path = self.directory.join("log");
        let name = format!("table `{table}`");
        self.await_ok(|| {
            let log = std::fs::read_to_string(&path)?.replace('"', "`");
            // A log line of another thread may interrupt the report.
            let report = log.split_once("the job is stalled: ").or_else(|| log.split_once("\nerror: "));
            ensure!(report.is_some_and(|(_, cause)| cause.contains(&name)), "no stall or failure names {name}");
            Ok(())
        })
    }

    /// Stops the job with a final checkpoint.
    pub fn stop(&mut self) -> Result<()> {
        self.process().signal(libc::SIGTERM);
        let done = self.process.take().context("the job was not started")?.wait()?;
        ensure!(done.code == Some(130), "the job did not stop cleanly: {done:?}");
        Ok(())
    }

    /// Stops the job, and returns the rows that it has counted as lost. It must have named the damage of a log.
    pub fn stop_and_count_damage(&mut self) -> Result<u64> {
        self.stop()?;
        ensure!(self.read_log().contains("is damaged"), "no damage is reported\n{}", self.read_log());

        let summary: Value = serde_json::from_slice(&std::fs::read(self.directory.join("summary.json"))?)?;
        summary["lost_rows"].as_u64().context("the summary has no lost rows")
    }

    /// Copies these folders of the stopped job.
    pub fn back_up(&self, folders: &[&str]) {
        for folder in folders {
            copy_directory(&self.directory.join(folder), &self.directory.join(format!("{folder}-backup")));
        }
    }

    pub fn restore(&mut self, folders: &[&str]) -> Result<()> {
        self.kill();
        for folder in folders {
            std::fs::remove_dir_all(self.directory.join(folder))?;
            std::fs::rename(self.directory.join(format!("{folder}-backup")), self.directory.join(folder))?;
        }
        Ok(())
    }

    /// Returns the plan, or the planner's error.
    pub fn explain(&self) -> Result<String> {
        std::fs::write(self.directory.join("job.sql"), &self.sql)?;
        let done = EfctlRun::new(&self.directory, &["explain", "job.sql"]).done();
        ensure!(done.code == Some(0), "{}", done.stderr);
        Ok(done.stdout)
    }

    /// The guarantee that `efctl explain` promises from end to end.
    pub fn find_declared_guarantee(&self) -> Result<SinkGuarantee> {
        use SinkGuarantee::{AtLeastOnce, ExactlyOnce, Idempotent, None};

        let plan = self.explain()?;
        let (_, paths) = plan.split_once("Guarantees from end to end:\n").context("the plan has no guarantees")?;
        let weakest = paths.lines().next().unwrap_or_default();
        let levels = [None, AtLeastOnce, Idempotent, ExactlyOnce];
        levels
            .into_iter()
            .find(|level| weakest.contains(level.name()))
            .with_context(|| format!("no level in `{weakest}`"))
    }
}

/// Declares a table that writes JSON files to the folder `out`. The query follows.
pub fn declare_result(format: &str) -> String {
    format!("CREATE TABLE `result` WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = '{format}') AS")
}

pub fn read_objects(folder: &Path) -> Vec<Value> {
    ef_tests::rows::directory(folder).lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
}

/// Makes a whole file appear at once.
pub fn publish_file(folder: &Path, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
    std::fs::create_dir_all(folder)?;
    let temporary = folder.with_extension("tmp");
    std::fs::write(&temporary, content)?;
    Ok(std::fs::rename(temporary, folder.join(name))?)
}

/// The event time of a row. Ten consecutive ids share a second.
pub fn format_time(id: i64) -> String {
    format!("2026-01-01 00:00:{:02}.{}50", id / 10, id % 10)
}

pub fn check_present(found: &[i64], expected: Range<i64>) -> Result<()> {
    let missing: Vec<_> = expected.filter(|id| !found.contains(id)).collect();
    ensure!(missing.is_empty(), "rows are missing: {missing:?}");
    Ok(())
}

/// Checks that no row is repeated, if the guarantee promises that.
pub fn check_unique(found: &[i64], guarantee: SinkGuarantee) -> Result<()> {
    let repeated: Vec<_> =
        (0..found.len()).filter(|at| found[..*at].contains(&found[*at])).map(|at| found[at]).collect();
    if matches!(guarantee, SinkGuarantee::ExactlyOnce | SinkGuarantee::Idempotent) && !repeated.is_empty() {
        bail!("rows are repeated: {repeated:?}");
    }
    Ok(())
}
