//! A child process of a test: its output goes to files, it can be signalled, and it dies with the test process.

use crate::wait;
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// Finds `target/<profile>` above the running test or benchmark, by Cargo's lock file.
pub fn find_profile_directory() -> Option<PathBuf> {
    let executable = std::env::current_exe().ok()?;
    executable.ancestors().find(|directory| directory.join(".cargo-lock").exists()).map(Path::to_path_buf)
}

/// The path of the binary `name` that `make build` built for the tests.
#[track_caller]
pub fn binary(name: &str) -> PathBuf {
    let path = find_profile_directory().expect("tests run in target/<profile>").join(name);
    assert!(path.exists(), "{} is missing: run the tests with `make`, which builds it first", path.display());
    path
}

/// The host on which a process runs, and the address at which other hosts reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestHost {
    /// The command prefix that runs a binary on this host, such as `ip netns exec NAME`.
    pub prefix: Vec<String>,
    pub ip: Ipv4Addr,
}

impl TestHost {
    pub fn loopback() -> TestHost {
        TestHost { prefix: Vec::new(), ip: Ipv4Addr::LOCALHOST }
    }

    pub fn command(&self, program: &Path) -> Command {
        let mut words = self.prefix.iter();
        match words.next() {
            None => Command::new(program),
            Some(first) => {
                let mut command = Command::new(first);
                command.args(words).arg(program).env("PATH", search_path());
                command
            }
        }
    }
}

/// The PATH for child processes, extended because a user's PATH often lacks the directories of `ip` and `nft`.
pub fn search_path() -> String {
    let path = std::env::var("PATH").unwrap_or_default();
    format!("{path}:/usr/local/sbin:/usr/sbin:/sbin")
}

/// Makes the kernel kill the child when the thread that spawns it exits. A process that must outlive a function
/// therefore must not be spawned from a short-lived thread.
pub fn dies_with_us(command: &mut Command) {
    let us = std::process::id();
    // SAFETY: between fork and exec only async-signal-safe calls are made: signal, close_range, prctl, getppid.
    unsafe {
        command.pre_exec(move || {
            // Children would inherit ignoring SIGHUP under `nohup`, and SIGINT in a script's background job. A signal
            // that arrives before the child has installed its handler would then be lost.
            libc::signal(libc::SIGHUP, libc::SIG_DFL);
            libc::signal(libc::SIGINT, libc::SIG_DFL);
            // The Kafka client of another test has pipes without this flag. They would count as the child's open files.
            libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC);
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
                return Err(std::io::Error::last_os_error());
            }
            // The test process may have died before `prctl`, in which case no signal would ever be sent.
            match libc::getppid() as u32 == us {
                true => Ok(()),
                false => Err(std::io::Error::from_raw_os_error(libc::ESRCH)),
            }
        });
    }
}

/// A started process, killed when the value is dropped.
pub struct TestProcess {
    name: String,
    child: Child,
    out: PathBuf,
    err: PathBuf,
    /// Length of the standard output file when this process started; the bytes before that were written by earlier starts.
    out_from: u64,
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

impl TestProcess {
    /// Starts the process, and appends its output to `<logs>/<name>.out` and `.err`.
    pub fn start(name: &str, mut command: Command, logs: &Path) -> Result<TestProcess> {
        let (out, err) = (logs.join(format!("{name}.out")), logs.join(format!("{name}.err")));
        let open = |path: &Path| OpenOptions::new().create(true).append(true).open(path);
        let to_out = open(&out)?;
        let out_from = to_out.metadata()?.len();
        command.stdin(Stdio::null()).stdout(to_out).stderr(open(&err)?);
        dies_with_us(&mut command);
        let child = command.spawn().with_context(|| format!("cannot start {name}: {command:?}"))?;
        Ok(TestProcess { name: name.to_string(), child, out, err, out_from })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Names of the process's threads, which the kernel truncates to 15 characters.
    pub fn threads(&self) -> Vec<String> {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.pid())).into_iter().flatten().flatten();
        // A listed thread may have exited since.
        let names = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
        names.map(|name| name.trim_end().to_string()).collect()
    }

    /// The resident memory of the process, as the kernel reports it.
    pub fn resident_bytes(&self) -> Option<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).ok()?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.trim().strip_suffix(" kB")?;
        Some(kib.parse::<u64>().ok()? * 1024)
    }

    pub fn signal(&self, signal: i32) {
        // SAFETY: the signal goes to our own child process, which we have not reaped, so its pid is still valid.
        unsafe { libc::kill(self.child.id() as i32, signal) };
    }

    /// Kills the process with SIGKILL, even if it is stopped, and waits until it is gone.
    pub fn kill(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// The exit status, once the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// The process's standard output since this start.
    pub fn said(&self) -> String {
        let mut text = Vec::new();
        let read = File::open(&self.out).and_then(|mut file| {
            file.seek(SeekFrom::Start(self.out_from))?;
            file.read_to_end(&mut text)
        });
        read.map(|_| String::from_utf8_lossy(&text).into_owned()).unwrap_or_default()
    }

    /// Waits for the process to print its startup line `ready key=value …`, and returns the key-value pairs.
    pub fn ready(&mut self, limit: Duration) -> Result<BTreeMap<String, String>> {
        let line = wait::found(limit, || match ready_line(&self.said()) {
            Some(pairs) => Some(Ok(pairs)),
            None => self.ended().map(Err),
        });
        match line {
            Some(Ok(pairs)) => Ok(pairs),
            Some(Err(status)) => bail!("{} ended before it was ready, {status}\n{}", self.name, self.tail(20)),
            None => bail!("{} was not ready in {limit:?}\n{}", self.name, self.tail(20)),
        }
    }

    pub fn is_ready(&self) -> bool {
        ready_line(&self.said()).is_some()
    }

    /// The last lines of the process's output, over all starts.
    pub fn tail(&self, lines: usize) -> String {
        let mut text = String::new();
        for path in [&self.out, &self.err] {
            let all = std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
            let skipped = all.lines().count().saturating_sub(lines);
            text += &format!("--- {} ({skipped} lines before)\n", path.display());
            all.lines().skip(skipped).for_each(|line| text += &format!("{line}\n"));
        }
        text
    }
}

/// Parses the startup line `ready key=value …` in a process's output. None until the line is completely written.
pub fn ready_line(said: &str) -> Option<BTreeMap<String, String>> {
    let line = said.split_inclusive('\n').find(|line| line.starts_with("ready ") && line.ends_with('\n'))?;
    let pairs = line.split_whitespace().skip(1).filter_map(|word| word.split_once('='));
    Some(pairs.map(|(key, value)| (key.to_string(), value.to_string())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

    fn shell(script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn ready_line_is_read_whole_and_of_this_start_only() {
        assert_eq!(ready_line("starting\nready grpc=127.0.0.1:70"), None);
        let pairs = ready_line("starting\nready grpc=127.0.0.1:7070 http=h:1\n").expect("a line");
        assert_eq!((pairs["grpc"].as_str(), pairs["http"].as_str()), ("127.0.0.1:7070", "h:1"));

        let logs = tempfile::tempdir().expect("a temporary directory");
        for port in ["1", "2"] {
            let command = shell(&format!("echo ready data=x:{port}; exec cat /dev/zero >/dev/null"));
            let mut process = TestProcess::start("p", command, logs.path()).expect("sh starts");
            assert_eq!(process.ready(wait::PATIENCE).expect("it says so")["data"], format!("x:{port}"));
        }
    }

    #[test]
    fn child_inherits_no_open_file() {
        // SAFETY: `dup` returns a new descriptor, without close-on-exec, that nothing else owns.
        let inheritable = unsafe { OwnedFd::from_raw_fd(libc::dup(libc::STDERR_FILENO)) };
        let mut command = shell(&format!("test -e /proc/self/fd/{}", inheritable.as_raw_fd()));
        assert!(command.status().expect("sh starts").success());

        dies_with_us(&mut command);
        assert!(!command.status().expect("sh starts").success());
    }

    #[test]
    fn exit_before_ready_is_reported_with_the_output() {
        let logs = tempfile::tempdir().expect("a temporary directory");
        let mut process =
            TestProcess::start("p", shell("echo no such flag >&2; exit 2"), logs.path()).expect("sh starts");
        let error = process.ready(wait::PATIENCE).expect_err("it ended").to_string();
        assert!(error.contains("no such flag") && error.contains("exit status: 2"), "{error}");
    }

    #[test]
    fn stopped_process_is_killed_and_gone_when_dropped() {
        let logs = tempfile::tempdir().expect("a temporary directory");
        let process = TestProcess::start("p", shell("exec cat /dev/zero >/dev/null"), logs.path()).expect("sh starts");
        let folder = PathBuf::from(format!("/proc/{}", process.pid()));
        process.signal(libc::SIGSTOP);
        assert!(folder.exists());
        drop(process);
        assert!(!folder.exists());
    }

    #[test]
    fn child_dies_with_the_thread_that_started_it() {
        let logs = tempfile::tempdir().expect("a temporary directory");
        let logs = logs.path().to_path_buf();
        let start = move || TestProcess::start("p", shell("exec cat /dev/zero >/dev/null"), &logs).expect("sh starts");
        let mut process = std::thread::spawn(start).join().expect("no panic");
        assert!(wait::until(wait::PATIENCE, || process.ended().is_some()), "the kernel kills it");
    }
}
