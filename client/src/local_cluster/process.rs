//! One process of a local cluster. It runs in its own process group, so that Ctrl-C reaches only `efctl`, which then
//! stops it. The kernel kills it when the thread that started it ends. Its stdout and stderr are written to two files.

use super::POLL_INTERVAL;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// How much of a dead process's log is shown.
const LOG_LINES_SHOWN: usize = 10;
const LOG_BYTES_READ: u64 = 16 << 10;

/// A coordinator or worker process of a local cluster.
pub(super) struct ClusterProcess {
    pub(super) name: String,
    child: Child,
    /// The file that receives standard error.
    log: PathBuf,
    /// The file that receives standard output: the ready line and the rows of `print` tables.
    out: PathBuf,
    /// Lengths in bytes of the process's stdout and stderr files before it started.
    out_before: u64,
    log_before: u64,
    reported: bool,
}

impl ClusterProcess {
    /// Starts the process. The kernel kills it when the calling thread ends (`PR_SET_PDEATHSIG` in prctl(2)), so that
    /// thread must live long enough.
    pub(super) fn start(
        name: &str,
        program: &Path,
        args: &[(&str, String)],
        logs: &Path,
    ) -> Result<ClusterProcess, String> {
        let log = logs.join(format!("{name}.log"));
        let out = logs.join(format!("{name}.out"));
        let (log_file, log_before) = append(&log)?;
        let (out_file, out_before) = append(&out)?;
        let mut command = Command::new(program);
        for (key, value) in args {
            command.arg(key).arg(value);
        }

        command.stdin(Stdio::null()).stdout(out_file).stderr(log_file).process_group(0);
        let parent = std::process::id();
        // SAFETY: between fork and exec only prctl and getppid are called, which are async-signal-safe and touch no
        // memory; making an io::Error of a number allocates nothing.
        unsafe { command.pre_exec(move || die_with(parent)) };

        let child = command.spawn().map_err(|e| format!("cannot start {}: {e}", program.display()))?;
        Ok(ClusterProcess { name: name.into(), child, log, out, out_before, log_before, reported: false })
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the line `ready key=value …` on the process's standard output and returns its pairs.
    pub(super) async fn ready(&mut self, limit: Duration) -> Result<BTreeMap<String, String>, String> {
        let found = tokio::time::timeout(limit, async {
            loop {
                // Check liveness before reading, so that output written just before the exit is not missed.
                let runs = self.runs();
                if let Some(ready) = ready_line(&self.output()?) {
                    return Ok(ready);
                }
                if !runs {
                    return Err(self.died().unwrap_or_else(|| format!("{} has ended", self.name)));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });

        found.await.unwrap_or_else(|_| {
            Err(format!("{} was not ready after {} s{}", self.name, limit.as_secs(), self.log_tail()))
        })
    }

    fn output(&self) -> Result<String, String> {
        read_from(&self.out, self.out_before).map_err(|e| format!("cannot read {}: {e}", self.out.display()))
    }

    /// If the process has exited, returns a message with its exit status and last log lines, but only once.
    pub(super) fn died(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok()??;
        if std::mem::replace(&mut self.reported, true) {
            return None;
        }
        Some(format!("{} (process {}) {}{}", self.name, self.child.id(), how(status), self.log_tail()))
    }

    pub(super) fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// The last lines of the log and its path, for an error message.
    fn log_tail(&self) -> String {
        let length = std::fs::metadata(&self.log).map_or(0, |file| file.len());
        let from = self.log_before.max(length.saturating_sub(LOG_BYTES_READ));
        let text = read_from(&self.log, from).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        if lines.is_empty() {
            return format!("; it wrote nothing to {}", self.log.display());
        }
        let last = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n  ");
        format!("; the end of {}:\n  {last}", self.log.display())
    }

    /// Sends SIGTERM.
    pub(super) fn terminate(&mut self) {
        if self.runs() {
            // The process has not been waited for, so its id is still its own.
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
    }
}

impl Drop for ClusterProcess {
    fn drop(&mut self) {
        if self.runs() {
            // Ignore errors: killing and waiting fail only if the process has already exited.
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// Makes the kernel kill the child process when its parent dies. Runs in the child between fork and exec.
pub(crate) fn die_with(parent: u32) -> std::io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;

    // The parent may have died before the death signal was set.
    if std::os::unix::process::parent_id() != parent {
        return Err(std::io::Error::from_raw_os_error(libc::ESRCH));
    }
    Ok(())
}

fn how(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("has ended with exit code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "has ended".into(),
    }
}

/// Opens the file for appending and returns it with its current length.
fn append(path: &Path) -> Result<(File, u64), String> {
    let open = || {
        let file = ef_store::write_privately().create(true).append(true).open(path)?;
        let length = file.metadata()?.len();
        Ok::<_, std::io::Error>((file, length))
    };
    open().map_err(|e| format!("cannot write to {}: {e}", path.display()))
}

fn read_from(path: &Path, offset: u64) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = vec![];
    file.take(1 << 20).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Finds the `ready key=value …` line in a process's output and parses its pairs. Ignores an unterminated last line,
/// which may be partly written.
fn ready_line(text: &str) -> Option<BTreeMap<String, String>> {
    let whole = &text[..text.rfind('\n')?];
    let fields = whole.lines().find_map(|line| line.strip_prefix("ready "))?;
    let pair = |field: &str| field.split_once('=').map(|(key, value)| (key.to_string(), value.to_string()));
    Some(fields.split_whitespace().filter_map(pair).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_line_is_read_when_it_is_whole() {
        assert_eq!(ready_line("ready grpc=127.0.0.1:70"), None);
        assert_eq!(ready_line("starting\n"), None);
        let found = ready_line("starting\nready grpc=127.0.0.1:7070 http=127.0.0.1:7071\nmore").expect("there");
        assert_eq!((found["grpc"].as_str(), found["http"].as_str()), ("127.0.0.1:7070", "127.0.0.1:7071"));
    }
}
