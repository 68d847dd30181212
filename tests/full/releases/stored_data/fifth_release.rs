//! What 11afbfd2 stored. Each sample is an archive of a working directory, with its SQL and with input that the killed jobs had
//! not read, and a file with the rows of a run that was not killed. `tests/data/compat/record` has the steps that made them.

mod clusters;
mod operators;
mod sinks;
mod sources;

use super::{assert_whole, lines, samples, unpack};
use ef_tests::ctl::EfctlClient;
use ef_tests::isolation::run_isolated;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::servers::ports;
use ef_tests::shared;
use ef_tests::wait::{self, PATIENCE};
use std::path::{Path, PathBuf};
use std::process::Command;

const RELEASE: &str = "5-11afbfd2";

/// An unpacked sample, and the processes of this build that resume it.
struct ResumedSample {
    name: &'static str,
    home: PathBuf,
    expected: Vec<String>,
    environment: Vec<(&'static str, String)>,
    processes: Vec<TestProcess>,
    /// The coordinators whose jobs take checkpoints only on request.
    manual_coordinators: Vec<EfctlClient>,
}

impl ResumedSample {
    fn unpack(name: &'static str, home: &Path) -> ResumedSample {
        unpack(&samples(RELEASE).join(format!("{name}.tar.gz")), home);
        ResumedSample {
            name,
            home: home.into(),
            expected: lines(&shared::text(&samples(RELEASE).join(format!("{name}-expected.gz")))),
            environment: Vec::new(),
            processes: Vec::new(),
            manual_coordinators: Vec::new(),
        }
    }

    /// Runs `test` where the sample has the path and the ports with which it was recorded.
    fn isolate(name: &'static str, test: impl FnOnce(&mut ResumedSample) + Send) {
        run_isolated("edgeflow-compat-5", |home| test(&mut ResumedSample::unpack(name, home)));
    }

    fn read_file(&self, name: &str) -> String {
        shared::text(&self.home.join(name))
    }

    /// The published rows of the file sinks, which must only insert.
    fn read_rows(&self) -> Vec<String> {
        super::rows_of_all(&self.home.join("out"))
    }

    fn connect(&self, address: &str) -> EfctlClient {
        EfctlClient::new(&self.home, TestHost::loopback(), address)
    }

    /// Starts a command line whose first word is a binary of this build.
    fn start(&mut self, line: &str) {
        let mut words = line.split_whitespace();
        let mut command = Command::new(binary(words.next().expect("a binary")));
        command.args(words).envs(self.environment.clone());
        self.start_command(command);
    }

    fn start_command(&mut self, mut command: Command) {
        command.current_dir(&self.home);
        let name = format!("process-{}", self.processes.len());
        self.processes.push(TestProcess::start(&name, command, &self.home).expect("it starts"));
    }

    /// Starts an `efctl run` or `efctl serve` whose checkpoint interval is an hour.
    fn start_with_manual_checkpoints(&mut self, line: &str) -> EfctlClient {
        let address = format!("127.0.0.1:{}", ports::free(1)[0]);
        self.start(&format!("{line} --listen {address} --http 127.0.0.1:0"));

        let ctl = self.connect(&address);
        self.manual_coordinators.push(ctl.clone());
        ctl
    }

    /// Resumes the sample's job twice: `efctl run` plans its SQL again, with today's defaults, while `efctl serve` has stored
    /// the plan. Returns the client of the service.
    fn start_both_modes(&mut self, run_flags: &str) -> EfctlClient {
        let run = format!("efctl run {}.sql -D mode=run --state-dir run {run_flags}", self.name);
        self.start_with_manual_checkpoints(&run);
        self.start_with_manual_checkpoints("efctl serve --data-dir serve --slots 16")
    }

    fn take_checkpoints(&self) {
        for ctl in &self.manual_coordinators {
            for job in ctl.jobs().unwrap_or_default().iter().filter(|job| job["state"] == "RUNNING") {
                ctl.efctl(&["checkpoint", job["id"].as_str().expect("an id"), "--wait"]);
            }
        }
    }

    /// Takes checkpoints until `condition` holds. Returns false after a timeout, or if a process has exited.
    fn await_condition(&mut self, mut condition: impl FnMut(&ResumedSample) -> bool) -> bool {
        let outcome = wait::found(PATIENCE, || {
            let has_exited = self.processes.iter_mut().any(|process| process.ended().is_some());
            self.take_checkpoints();
            let holds = condition(self);
            (holds || has_exited).then_some(holds)
        });
        outcome == Some(true)
    }

    /// Waits until `read` returns the expected rows, and checks that another checkpoint adds none.
    #[track_caller]
    fn await_rows(&mut self, read: impl Fn(&ResumedSample) -> Vec<String>) {
        self.await_condition(|sample| read(sample) == sample.expected);
        self.take_checkpoints();
        assert_whole(self.name, &read(self), &self.expected);
    }

    /// Waits until the only process has finished its job.
    #[track_caller]
    fn await_exit(&mut self) {
        let status = wait::found(PATIENCE, || self.processes[0].ended()).expect("the job finishes");
        assert!(status.success(), "{status}");
    }
}

impl Drop for ResumedSample {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.processes.iter().for_each(|process| println!("{}", process.tail(20)));
        }
    }
}
