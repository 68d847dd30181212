//! The job of a clause that needs the commands of a server.

use anyhow::{Result, ensure};
use ef_tests::fleet::ServeProcess;
use ef_tests::wait::{self, PATIENCE};
use std::path::Path;
use std::time::Duration;

const NAME: &str = "contract";

pub struct ServedJob(ServeProcess);

impl ServedJob {
    pub fn submit(directory: &Path, sql: &str) -> ServedJob {
        let mut server = ServeProcess::start(directory, &[]);
        if sql.contains("${secret:s3}") {
            server.environment.push(("EDGEFLOW_SECRET_S3".into(), ef_tests::s3::SECRET_KEY.into()));
            server.restart();
        }

        server.ctl.submit(NAME, sql, &[]);
        ServedJob(server)
    }

    /// Runs `efctl COMMAND JOB FLAGS…`, and returns what it has printed.
    fn run(&self, command: &str, flags: &[&str]) -> Result<String> {
        let done = self.0.ctl.efctl(&[&[command, NAME], flags].concat());
        ensure!(done.code == Some(0), "efctl {command}: {done:?}\n{}", self.0.tail());
        Ok(done.stdout)
    }

    pub fn stop(&self) -> Result<()> {
        self.0.ctl.wait_state(NAME, "RUNNING", PATIENCE);
        self.run("stop", &["--wait"]).map(drop)
    }

    pub fn resume(&self) -> Result<()> {
        self.run("resume", &[]).map(drop)
    }

    /// Repeats `check` until it passes. Returns its error after a timeout.
    pub fn await_ok(&self, mut check: impl FnMut() -> Result<()>) -> Result<()> {
        wait::until(PATIENCE, || {
            wait::nap(Duration::from_millis(100));
            check().is_ok()
        });
        check().map_err(|error| anyhow::anyhow!("{error:#}\n{}", self.0.tail()))
    }

    /// Checks that the job reports its lost rows: now, after a kill, and when it has ended. `rows`: their number, if known.
    pub fn check_loss(&mut self, rows: Option<u64>) -> Result<()> {
        self.await_ok(|| self.find_loss(rows))?;
        self.0.restart();
        self.await_ok(|| self.find_loss(rows))?;
        self.stop()?;

        let why = self.0.ctl.efctl(&["why", NAME]).stdout;
        ensure!(!why.contains("restarting"), "`efctl why` reports the restart of a job that has ended: {why}");
        self.find_loss(rows)
    }

    fn find_loss(&self, rows: Option<u64>) -> Result<()> {
        let expected = format!("some input: {}", rows.map_or(String::new(), |rows| format!("{rows} ")));
        let why = self.0.ctl.efctl(&["why", NAME]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(why.contains(&expected), "`efctl why` lacks `{expected}`: {why}");
        Ok(())
    }
}
