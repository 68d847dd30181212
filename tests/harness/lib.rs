//! Test harness. Runs the real `efctl` as a user does, alone or against a cluster of real processes, and compares its
//! output with the expected output. `cluster` starts EdgeFlow's processes, `servers` starts third-party servers,
//! `netns` and `proxy` simulate the network, `faults` injects seeded faults, and `checker` verifies that every row
//! counted exactly once.

#![expect(clippy::disallowed_methods, reason = "tests wait for processes and draw free ports")]

#[cfg(feature = "full")]
pub mod account;
#[cfg(feature = "full")]
pub mod checker;
pub mod chromium;
#[cfg(feature = "full")]
pub mod cluster;
pub mod cluster_limit;
pub mod ctl;
#[cfg(feature = "full")]
pub mod disk;
pub mod events;
pub mod examples;
#[cfg(feature = "full")]
pub mod faults;
#[cfg(feature = "full")]
pub mod fleet;
pub mod generated;
#[cfg(feature = "full")]
pub mod group;
pub mod isolation;
pub mod kubernetes;
pub mod linearizable;
pub mod modules;
#[cfg(feature = "full")]
pub mod netns;
pub mod numbered;
pub mod onnx;
pub mod prerequisite;
pub mod process;
pub mod program;
pub mod proxy;
pub mod queries;
pub mod rebinding;
pub mod recorded;
pub mod rows;
#[cfg(feature = "full")]
pub mod s3;
pub mod scene;
pub mod seed;
pub mod servers;
pub mod shared;
pub mod sqllogictest;
pub mod table;
pub mod wait;
pub mod web;
pub mod wiretap;
#[cfg(feature = "full")]
pub mod workload;
#[cfg(feature = "full")]
pub mod workload_fixture;

use anyhow::{Context, Result, bail};
use process::TestHost;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use wait::PATIENCE;

/// The state backend for the tests of the quick tier. `make test-full` runs them again, on RocksDB.
pub const STATE_BACKEND: &str = if cfg!(feature = "full") { "rocksdb" } else { "memory" };

/// Those pairs of a parallelism and a state backend that have [`STATE_BACKEND`].
pub fn select_settings<P>(settings: impl IntoIterator<Item = (P, &'static str)>) -> Vec<(P, &'static str)> {
    let selected: Vec<_> = settings.into_iter().filter(|(_, backend)| *backend == STATE_BACKEND).collect();
    assert!(!selected.is_empty(), "no setting has the backend {STATE_BACKEND}");
    selected
}

/// The root of the checkout.
pub fn repository() -> &'static Path {
    // Checkouts that share a target directory also share this crate's build, so the working directory decides.
    static ROOT: LazyLock<PathBuf> = LazyLock::new(|| {
        let current = std::env::current_dir().unwrap_or_default();
        let mut candidates = current.ancestors().chain(Path::new(env!("CARGO_MANIFEST_DIR")).ancestors());
        candidates.find(|folder| folder.join("tests/harness/lib.rs").exists()).expect("a checkout").into()
    });
    &ROOT
}

/// The path of a file or folder in `tests/data`.
pub fn data(name: &str) -> PathBuf {
    repository().join("tests/data").join(name)
}

/// The path of the `efctl` binary that was built for the tests.
pub fn efctl() -> PathBuf {
    process::binary("efctl")
}

/// One invocation of `efctl`, in a directory of its own.
pub struct EfctlRun {
    command: Command,
    out: PathBuf,
    err: PathBuf,
    unheard: bool,
}

/// Exit code and output of a finished process.
#[derive(Debug)]
pub struct FinishedRun {
    /// The exit code; None if a signal killed the process.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl FinishedRun {
    /// Panics with the process's output unless it exited with 0.
    #[track_caller]
    pub fn success(self) -> FinishedRun {
        assert_eq!(self.code, Some(0), "efctl failed\n--- stdout\n{}\n--- stderr\n{}", head(&self.stdout), self.stderr);
        self
    }
}

fn head(text: &str) -> &str {
    text.get(..2000).unwrap_or(text)
}

impl EfctlRun {
    /// Prepares to run `efctl ARGS…` with `directory` as its working directory.
    pub fn new(directory: &Path, args: &[&str]) -> EfctlRun {
        EfctlRun::on(&TestHost::loopback(), directory, args)
    }

    /// Prepares `efctl ARGS…` to run on `host`, with `directory` as its working directory.
    pub fn on(host: &TestHost, directory: &Path, args: &[&str]) -> EfctlRun {
        EfctlRun::program("efctl", host, directory, args)
    }

    /// Prepares the binary `name`, which was built beside the tests, to run on `host`.
    pub fn program(name: &str, host: &TestHost, directory: &Path, args: &[&str]) -> EfctlRun {
        EfctlRun::file(&process::binary(name), host, directory, args)
    }

    /// Prepares the binary at the path `program` to run on `host`.
    pub fn file(program: &Path, host: &TestHost, directory: &Path, args: &[&str]) -> EfctlRun {
        let mut command = host.command(program);
        command.args(args).current_dir(directory).stdin(Stdio::null()).env_remove("RUST_LOG");
        EfctlRun { command, out: directory.join(".stdout"), err: directory.join(".stderr"), unheard: false }
    }

    /// Redirects standard output and standard error to these files. Several runs in one directory each need their own.
    pub fn output(mut self, out: PathBuf, err: PathBuf) -> EfctlRun {
        (self.out, self.err) = (out, err);
        self
    }

    /// Prepares an `efctl run` of this SQL, which is written to a file in `directory`.
    pub fn sql(directory: &Path, sql: &str) -> EfctlRun {
        let file = directory.join("job.sql");
        std::fs::write(&file, sql).expect("the test's own directory is writable");
        EfctlRun::new(directory, &["run", "job.sql", "--quiet"])
    }

    pub fn arg(mut self, arg: impl AsRef<std::ffi::OsStr>) -> EfctlRun {
        self.command.arg(arg);
        self
    }

    pub fn args(mut self, args: &[&str]) -> EfctlRun {
        self.command.args(args);
        self
    }

    pub fn env(mut self, key: &str, value: impl AsRef<std::ffi::OsStr>) -> EfctlRun {
        self.command.env(key, value);
        self
    }

    /// Makes every write of the process to its standard error fail, as when the reader of a pipe has exited.
    pub fn unheard(mut self) -> EfctlRun {
        self.unheard = true;
        self
    }

    pub fn start(mut self) -> Result<RunningEfctl> {
        process::dies_with_us(&mut self.command);
        self.start_finite()
    }

    /// Starts a run that ends by itself. It is not tied to this process, because that needs a fork, which costs more than most
    /// runs once the tests have used much memory.
    pub(crate) fn start_finite(mut self) -> Result<RunningEfctl> {
        // Use files rather than pipes: the output of a killed process is preserved, and no thread has to drain it.
        let EfctlRun { out, err, .. } = self;
        self.command.stdout(std::fs::File::create(&out)?).stderr(std::fs::File::create(&err)?);
        if self.unheard {
            self.command.stderr(std::fs::File::options().write(true).open("/dev/full")?);
        }
        let child = self.command.spawn().context("cannot start efctl")?;
        Ok(RunningEfctl { child, patience: PATIENCE, out, err })
    }

    pub fn done(self) -> FinishedRun {
        self.start_finite().and_then(RunningEfctl::wait).expect("efctl runs")
    }

    /// Like [`EfctlRun::done`], for a run that computes for most of a minute and shares its core with other tests.
    pub fn done_slowly(self) -> FinishedRun {
        let mut running = self.start().expect("efctl starts");
        running.patience *= 5;
        running.wait().expect("efctl runs")
    }
}

/// A started `efctl`, killed when the value is dropped.
pub struct RunningEfctl {
    child: Child,
    patience: Duration,
    out: PathBuf,
    err: PathBuf,
}

impl Drop for RunningEfctl {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl RunningEfctl {
    pub fn signal(&self, signal: i32) {
        // SAFETY: the signal goes to our own child process, which we have not reaped, so its pid is still valid.
        unsafe { libc::kill(self.child.id() as i32, signal) };
    }

    /// The process's standard output so far.
    pub fn printed(&self) -> String {
        std::fs::read_to_string(&self.out).unwrap_or_default()
    }

    /// The process's standard error so far.
    pub fn logged(&self) -> String {
        std::fs::read_to_string(&self.err).unwrap_or_default()
    }

    /// The highest resident memory of the process so far, in bytes. None once it has exited.
    pub fn peak_memory_bytes(&self) -> Option<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
        let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?.split_whitespace().next()?;
        Some(kibibytes.parse::<u64>().ok()? << 10)
    }

    /// Whether the process has exited.
    pub fn ended(&mut self) -> bool {
        self.child.try_wait().is_ok_and(|status| status.is_some())
    }

    /// Waits until `condition` holds or the process has exited; polls every few milliseconds.
    pub fn until(&mut self, condition: impl FnMut() -> bool) -> Result<()> {
        self.until_since(Instant::now(), condition)
    }

    fn until_since(&mut self, start: Instant, mut condition: impl FnMut() -> bool) -> Result<()> {
        let patience = self.patience;
        while !condition() && !self.ended() {
            if start.elapsed() > patience {
                let said = std::fs::read_to_string(&self.err).unwrap_or_default();
                bail!("the process is still running after {patience:?}; its log:\n{said}");
            }
            std::thread::yield_now();
            std::thread::park_timeout(Duration::from_millis(2));
        }
        Ok(())
    }

    /// Waits until all threads of the process have stopped after a SIGSTOP.
    pub fn until_stopped(&mut self) -> Result<()> {
        let threads = format!("/proc/{}/task", self.child.id());
        let stands = |thread: std::fs::DirEntry| {
            std::fs::read_to_string(thread.path().join("status")).map_or(true, |status| status.contains("State:\tT"))
        };
        self.until(|| std::fs::read_dir(&threads).into_iter().flatten().flatten().all(stands))
    }

    /// Waits until the process has used at most a hundredth of a core for a second, or has ended.
    pub fn until_idle(&mut self) -> Result<()> {
        let stat = format!("/proc/{}/stat", self.child.id());
        // Fields 14 and 15 of `/proc/<pid>/stat` are the user and system CPU time, in hundredths of a second.
        let used = || -> u64 {
            let text = std::fs::read_to_string(&stat).unwrap_or_default();
            text.split(' ').skip(13).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
        };
        self.until(|| {
            let before = used();
            wait::lasting(Duration::from_secs(1));
            used() <= before + 1
        })
    }

    /// Sleeps until the process exits, but no longer than `limit`. Returns at once on a kernel that cannot report the exit.
    fn await_exit(&mut self, limit: Duration) {
        if self.ended() {
            return;
        }

        // SAFETY: the pid is that of our own child, which we have not reaped. Nothing else owns the new descriptor.
        unsafe {
            let fd = libc::syscall(libc::SYS_pidfd_open, self.child.id(), 0) as i32;
            if fd >= 0 {
                libc::poll(&mut libc::pollfd { fd, events: libc::POLLIN, revents: 0 }, 1, limit.as_millis() as i32);
                libc::close(fd);
            }
        }
    }

    pub fn wait(mut self) -> Result<FinishedRun> {
        let start = Instant::now();
        self.await_exit(self.patience);
        self.until_since(start, || false)?;
        self.done()
    }

    /// Waits for the process to exit. If it is still running after `limit`, kills it and returns None.
    pub fn wait_at_most(mut self, limit: Duration) -> Result<Option<FinishedRun>> {
        let start = Instant::now();
        self.await_exit(limit.min(self.patience));
        self.until_since(start, || start.elapsed() >= limit)?;
        if self.ended() { self.done().map(Some) } else { Ok(None) }
    }

    fn done(&mut self) -> Result<FinishedRun> {
        let status = self.child.wait()?;
        Ok(FinishedRun {
            code: status.code(),
            stdout: std::fs::read_to_string(&self.out)?,
            stderr: std::fs::read_to_string(&self.err)?,
        })
    }
}
