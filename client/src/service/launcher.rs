//! The launcher of a site that accepts upgrades. It runs the site as a child process, from the installed binary or from a
//! release, and rolls a new release back if that does not prove itself. It needs neither the network nor the release's help.
//!
//! Outside a trial, the launcher ends when its child does, and leaves restarts to the service manager. It counts
//! the failures of a confirmed release at startup, and falls back to the release before.

use crate::local_cluster::process::die_with;
use ef_coordinator::launcher_state::{LauncherState, RESTART, STATE_VARIABLE, TrialProgress, UpgradeFiles};
use ef_proto::error::{Error, ErrorCode};
use ef_store::FileLock;
use rustix::process::{self, Pid, kill_process};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

const POLL: Duration = Duration::from_millis(200);
/// How long a release that is rolled back has for its last checkpoint.
const STOP: Duration = Duration::from_secs(12);
/// A release is confirmed no earlier than after this part of the trial's time limit.
const SOAK_PART: u32 = 10;
/// A failure within this time after a start counts against a confirmed release.
const STARTUP: Duration = Duration::from_secs(60);
/// Maximum length of the last line of output that the cause of a rollback quotes.
const LINE_BYTES_MAX: u64 = 300;

/// The state that a launcher has passed to this process. None if no launcher runs it.
pub fn inherited_state() -> Option<LauncherState> {
    std::env::var(STATE_VARIABLE).ok().map(|text| serde_json::from_str(&text).unwrap_or_default())
}

/// A command that runs `binary`, or else this process's own, with this process's arguments.
pub fn same_command(binary: Option<PathBuf>) -> Command {
    // A package upgrade may have replaced the file.
    let own = || std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut command = Command::new(binary.unwrap_or_else(own));
    command.arg0("efctl").args(std::env::args_os().skip(1));
    command
}

struct Launcher {
    files: UpgradeFiles,
    state: LauncherState,
    trial_limit: Duration,
    /// When the current trial ends, however often its release is started.
    deadline: Option<Instant>,
    /// SIGTERM, SIGINT and SIGCHLD.
    signals: [Signal; 3],
}

/// Runs the site until it ends for good, and returns its exit code.
pub async fn run(data_dir: &Path, trial_limit: Duration) -> Result<u8, Error> {
    let files = UpgradeFiles::of(data_dir);
    let failed = |error: io::Error| {
        Error::new(ErrorCode::Unavailable, format!("cannot launch the site in `{}`: {error}", data_dir.display()))
    };
    let lock = ef_store::claim_data_directory(data_dir)
        .and_then(|()| ef_store::create_directory(&files.0))
        .and_then(|()| FileLock::take_at_start(&files.0.join("lock")))
        .map_err(failed)?;
    let _lock =
        lock.ok_or_else(|| Error::new(ErrorCode::Conflict, format!("another process uses `{}`", data_dir.display())))?;
    let [terminate, interrupt, child] =
        [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::child()].map(signal);
    let signals = [terminate.map_err(failed)?, interrupt.map_err(failed)?, child.map_err(failed)?];
    let state = files.read(UpgradeFiles::STATE).unwrap_or_default();
    Launcher { files, state, trial_limit, deadline: None, signals }.run().await.map_err(failed)
}

impl Launcher {
    async fn run(mut self) -> io::Result<u8> {
        let installed = concat!(env!("CARGO_PKG_VERSION"), " ", env!("EDGEFLOW_COMMIT"));
        let mut last_exit = "a kill or a power loss".to_string();
        loop {
            let staged = self.files.read(UpgradeFiles::STAGED);
            self.change(|state| state.prepare_start(installed, staged, &last_exit));
            let (mut child, last_line) = match (self.start(), self.state.release()) {
                (Ok(started), _) => started,
                (Err(error), None) => return Err(error),
                (Err(error), Some(release)) => {
                    tracing::error!(%error, "cannot start release `{}`", release.version);
                    self.change(|state| match state.trial {
                        Some(_) => state.roll_back(format!("it cannot be started: {error}")),
                        None => state.fall_back(format!("it cannot be started: {error}")),
                    });
                    continue;
                }
            };
            let started = Instant::now();
            let Some((status, is_stopped)) = self.supervise(&mut child).await? else { continue };

            let is_trial = self.state.trial.is_some();
            let wants_restart = status.code() == Some(RESTART.into());
            if self.state.release().is_some() {
                // Let the last output arrive.
                sleep(POLL).await;
                let line = last_line.lock().unwrap_or_else(PoisonError::into_inner);
                last_exit = if line.is_empty() { status.to_string() } else { format!("{status}: {line}") };
            }
            if !is_stopped && (is_trial || wants_restart) {
                continue;
            }

            if !is_stopped && started.elapsed() < STARTUP {
                self.change(|state| state.record_early_failure(&last_exit));
            }
            let code = status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1) as u8;
            return Ok(if wants_restart { 0 } else { code });
        }
    }

    /// Changes the state and stores it. Deletes the files that it no longer needs first, in case the disk is full.
    fn change(&mut self, change: impl FnOnce(&mut LauncherState)) {
        let before = self.state.clone();
        change(&mut self.state);
        let confirms = before.trial.is_some() && self.state.trial.is_none() && self.state.current != before.current;
        if self.state.trial.is_none() {
            self.deadline = None;
            // The previous release is needed until the confirmation of the next is stored.
            self.delete_unused(&[&self.state, &before]);
        }

        if self.state != before
            && let Err(error) = self.files.write(UpgradeFiles::STATE, &self.state)
        {
            tracing::error!(%error, "cannot store the launcher's state");
            if confirms {
                self.state = before.clone();
            }
            // A trial whose starts are not counted could repeat for ever.
            self.state.roll_back(format!("its trial cannot be recorded: {error}"));
        }

        if self.state.trial.is_none() {
            self.delete_unused(&[&self.state]);
        }

        match self.state.outcome.as_ref().filter(|_| self.state.outcome != before.outcome) {
            Some(outcome) if let Some(cause) = &outcome.failure => {
                tracing::error!("release `{}` is rolled back: {cause}", outcome.version)
            }
            Some(outcome) => tracing::info!("release `{}` is confirmed", outcome.version),
            None => {}
        }
    }

    /// Deletes all files but the launcher's own and the confirmed releases of these states.
    fn delete_unused(&self, states: &[&LauncherState]) {
        let releases = states.iter().flat_map(|state| state.current.iter().chain(&state.previous));
        let binaries = releases.map(|release| release.file.as_str());
        let used: Vec<&str> = binaries.chain([UpgradeFiles::STATE, "lock"]).collect();
        for file in std::fs::read_dir(&self.files.0).into_iter().flatten().flatten() {
            if used.iter().all(|name| file.file_name() != **name) {
                // A file that stays is tried again at the next change.
                let _ = std::fs::remove_file(file.path());
            }
        }
    }

    /// Starts the site. For a release, also returns the last line that it has written to standard error.
    fn start(&self) -> io::Result<(Child, Arc<Mutex<String>>)> {
        let mut command = same_command(self.state.release().map(|release| self.files.0.join(&release.file)));
        command.env(STATE_VARIABLE, serde_json::to_string(&self.state)?);
        if self.state.trial.is_some() {
            // An earlier start must not vouch for this one. There is no file at the first.
            let _ = std::fs::remove_file(self.files.0.join(UpgradeFiles::TRIAL));
        }
        if self.state.release().is_some() {
            command.stderr(Stdio::piped());
        }

        let launcher = std::process::id();
        // SAFETY: `die_with` only makes system calls.
        let mut child = unsafe { command.pre_exec(move || die_with(launcher)) }.spawn()?;
        let last_line = Arc::<Mutex<String>>::default();
        if let Some((stderr, last_line)) = child.stderr.take().map(|stderr| (stderr, last_line.clone())) {
            std::thread::Builder::new().name("stderr".into()).spawn(move || relay(stderr, &last_line))?;
        }
        Ok((child, last_line))
    }

    /// Waits for the child's end, and returns it with whether a signal has asked for it. None: its release was rolled back.
    async fn supervise(&mut self, child: &mut Child) -> io::Result<Option<(ExitStatus, bool)>> {
        let soaked = Instant::now() + self.trial_limit / SOAK_PART;
        let mut is_stopped = false;
        let startup_end = Instant::now() + STARTUP;
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(Some((status, is_stopped)));
            }

            if let Some(trial) = self.state.trial.clone().filter(|_| !is_stopped) {
                let progress =
                    self.files.read::<TrialProgress>(UpgradeFiles::TRIAL).filter(|it| it.upgrade == trial.upgrade);
                let deadline = *self.deadline.get_or_insert(Instant::now() + self.trial_limit);
                let lacks_only_link = progress.as_ref().is_some_and(|progress| progress.lacks_only_link);

                match progress.map_or(Some("it has not started".into()), |progress| progress.lacks) {
                    None if Instant::now() >= soaked => self.change(LauncherState::confirm),
                    Some(lacks) if Instant::now() >= deadline => {
                        let reason = format!("after {} s, {lacks}", self.trial_limit.as_secs());
                        self.change(|state| {
                            if lacks_only_link { state.roll_back_without_link(reason) } else { state.roll_back(reason) }
                        });
                    }
                    _ => {}
                }

                if self.state.release() != Some(&trial.release) {
                    return stop(child).await.map(|()| None);
                }
            }

            let [terminate, interrupt, ended] = &mut self.signals;
            let received = tokio::select! {
                _ = terminate.recv() => process::Signal::TERM,
                _ = interrupt.recv() => process::Signal::INT,
                _ = ended.recv() => continue,
                () = sleep(POLL), if self.state.trial.is_some() => continue,
                () = tokio::time::sleep_until(startup_end), if self.state.early_failures > 0 => {
                    // Not through `change`, which would delete a release that is being staged.
                    self.state.early_failures = 0;
                    if let Err(error) = self.files.write(UpgradeFiles::STATE, &self.state) {
                        tracing::error!(%error, "cannot store the launcher's state");
                    }
                    continue;
                }
            };

            send(child, received);
            is_stopped = true;
        }
    }
}

fn send(child: &Child, signal: process::Signal) {
    // The child has not been reaped, so the id is still its own.
    let _ = kill_process(Pid::from_child(child), signal);
}

async fn stop(child: &mut Child) -> io::Result<()> {
    send(child, process::Signal::TERM);
    let ended = async {
        while let Ok(None) = child.try_wait() {
            sleep(POLL / 4).await;
        }
    };
    match timeout(STOP, ended).await {
        Ok(()) => Ok(()),
        Err(_) => child.kill().and_then(|()| child.wait()).map(drop),
    }
}

/// Copies a child's output to standard error, and keeps the beginning of its last line.
fn relay(output: impl Read, last_line: &Mutex<String>) {
    let mut output = BufReader::new(output);
    let mut piece = Vec::new();
    let mut starts_line = true;
    while output.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut piece).is_ok_and(|bytes| bytes > 0) {
        // Keep reading even if standard error is closed, or the child would block.
        let _ = io::stderr().write_all(&piece);
        if starts_line && !piece.trim_ascii().is_empty() {
            *last_line.lock().unwrap_or_else(PoisonError::into_inner) =
                String::from_utf8_lossy(piece.trim_ascii()).into();
        }
        starts_line = piece.ends_with(b"\n");
        piece.clear();
    }
}
