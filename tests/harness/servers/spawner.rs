//! A thread that lives as long as the tests and spawns the servers: the kernel kills a child when the thread that
//! spawned it exits, and a shared server must outlive the test that first needed it.

use crate::process::TestProcess;
use anyhow::Result;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

type Job = Box<dyn FnOnce() + Send>;

static SPAWNER: OnceLock<SyncSender<Job>> = OnceLock::new();

/// Starts a child process that lives until the test process exits, even if the calling thread ends earlier.
pub fn start(name: &'static str, command: Command, logs: PathBuf) -> Result<TestProcess> {
    // Spawning takes milliseconds, so concurrent callers simply wait their turn.
    let keeper = SPAWNER.get_or_init(|| {
        let (jobs, todo) = sync_channel::<Job>(0);
        let run = move || todo.into_iter().for_each(|job| job());
        std::thread::Builder::new().name("server-keeper".into()).spawn(run).expect("a thread starts");
        jobs
    });
    let (answer, started) = sync_channel(1);
    let job = move || answer.send(TestProcess::start(name, command, &logs)).expect("the caller waits");
    keeper.send(Box::new(job)).expect("the keeper never ends");
    started.recv().expect("the keeper answers")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn server_outlives_the_thread_that_asked_for_it() {
        let logs = tempfile::tempdir().expect("a temporary directory");
        let folder = logs.path().to_path_buf();
        let mut command = Command::new("tail");
        command.args(["-f", "/dev/null"]);
        let start = move || start("tail", command, folder).expect("tail starts");
        let mut process = std::thread::spawn(start).join().expect("no panic");
        assert!(!crate::wait::until(Duration::from_millis(300), || process.ended().is_some()), "it was ended");
        process.kill();
        assert!(process.ended().is_some());
    }
}
