//! The demo's job in a temporary directory, and the `efctl run` processes that execute it.

use super::verdicts::{self, Verdict};
use ef_client::cli::exit::Exit;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub const SQL: &str = include_str!("../../../../demo/pumps.sql");
const MODEL: &[u8] = include_bytes!("../../../../demo/pumps.onnx");

/// Stands for an unlimited rate: no machine reaches it.
const ROWS_PER_SECOND_MAX: u64 = 1_000_000_000;

pub struct DemoJob {
    folder: PathBuf,
    pub rows: u64,
    parallelism: u32,
}

impl DemoJob {
    /// Writes the job's SQL and its model into `folder`.
    pub fn create(folder: &Path, rows: u64, parallelism: u32) -> Result<DemoJob, Exit> {
        let sql = format!("SET 'execution.checkpointing.interval' = '500 ms';\n{SQL}");
        for (name, contents) in [("pumps.sql", sql.as_bytes()), ("pumps.onnx", MODEL)] {
            let path = folder.join(name);
            fs::write(&path, contents)
                .map_err(|error| Exit::Failed(format!("cannot write {}: {error}", path.display())))?;
        }

        Ok(DemoJob { folder: folder.into(), rows, parallelism })
    }

    /// The SQL's variables for a run that writes to the directory `output`. A rate of 0 is unlimited.
    pub fn list_variables(&self, output: &str, rows_per_second: u64) -> BTreeMap<String, String> {
        let rate = if rows_per_second == 0 { ROWS_PER_SECOND_MAX } else { rows_per_second };

        BTreeMap::from([
            ("rows".into(), self.rows.to_string()),
            ("rows_per_second".into(), rate.to_string()),
            ("model".into(), self.quote_path("pumps.onnx")),
            ("verdicts".into(), self.quote_path(output)),
        ])
    }

    /// Starts `efctl run`. It resumes from the last checkpoint of an earlier run with the same `output`.
    pub fn start_process(&self, output: &str, rows_per_second: u64) -> Result<JobProcess, Exit> {
        let log = self.folder.join(format!("{output}.log"));
        let started = std::env::current_exe().and_then(|efctl| {
            let mut command = Command::new(efctl);
            command.arg("run").arg(self.folder.join("pumps.sql"));
            command.arg("--state-dir").arg(self.folder.join(format!("{output}-state")));
            command.args(["--quiet", "--parallelism", &self.parallelism.to_string()]);
            for (name, value) in self.list_variables(output, rows_per_second) {
                command.args(["-D", &format!("{name}={value}")]);
            }
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?).spawn()
        });

        let child = started.map_err(|error| Exit::Failed(format!("cannot start `efctl run`: {error}")))?;
        Ok(JobProcess { child, log })
    }

    /// The rows that have been committed to `output`.
    pub fn read_verdicts(&self, output: &str) -> Result<Vec<Verdict>, Exit> {
        let directory = self.folder.join(output);
        verdicts::read_directory(&directory)
            .map_err(|error| Exit::Failed(format!("cannot read {}: {error}", directory.display())))
    }

    /// The path of a file in the job's folder, for use inside a SQL string literal.
    fn quote_path(&self, name: &str) -> String {
        self.folder.join(name).display().to_string().replace('\'', "''")
    }
}

/// A running `efctl run`. Dropping it kills the process with SIGKILL.
pub struct JobProcess {
    child: Child,
    log: PathBuf,
}

impl JobProcess {
    /// Whether the job has finished. Returns an error with the process's log if it has failed.
    pub fn has_finished(&mut self) -> Result<bool, Exit> {
        match self.child.try_wait() {
            Ok(None) => Ok(false),
            Ok(Some(status)) if status.success() => Ok(true),
            Ok(Some(status)) => {
                let log = fs::read_to_string(&self.log).unwrap_or_default();
                Err(Exit::Failed(format!("the demo's job has failed ({status}): {}", log.trim())))
            }
            Err(error) => Err(Exit::Failed(format!("cannot wait for `efctl run`: {error}"))),
        }
    }
}

impl Drop for JobProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
