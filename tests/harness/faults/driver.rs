//! Injects and heals the faults of a schedule while feeding the job. The loop blocks only on the clock, because it is
//! also what restores the cluster.

mod finish;
mod injection;

pub use injection::apply;

use super::broker::RestartableBroker;
use super::plan::{FaultPlan, FaultRunFailure, FaultRunReport};
use super::schedule::{ClusterFault, FaultKind, FaultScheduleOptions, FaultTarget, ScheduledFault, schedule};
use super::store::UnreliableStateStore;
use crate::checker::{CheckedCounts, WorkloadOutputs};
use crate::cluster::{ClusterProcessId, TestCluster, TestClusterOptions, WorkerOptions};
use crate::disk::TmpfsDisk;
use crate::prerequisite::Prerequisite;
use crate::servers::kafka::KafkaServer;
use crate::wait::{self, PATIENCE};
use crate::workload::{WorkloadConnector, WorkloadFeeder, WorkloadGenerator, WorkloadJob, WorkloadTopics};
use injection::ActiveFault;
use std::fmt::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// Lifetime of certificates: short enough that each worker renews its certificate several times, and a frozen worker
/// wakes up with an expired one.
const CERTIFICATE_LIFE: &str = "6s";
/// Size of each worker's disk in runs with disk-full faults. RocksDB reserves more space than it writes.
const DISK_MEGABYTES: u32 = 96;
/// Number of input partitions (generated files) fed to the job before the first injected fault, and again after the last.
const BEFORE_AND_AFTER: u32 = 8;
/// Interval between checks of whether the job has failed.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The job counts as stuck if no new output appears for this long after all faults are healed.
const STUCK_AFTER: Duration = PATIENCE;

pub fn run_on(
    directory: &Path,
    plan: &FaultPlan,
    kafka: Option<KafkaServer>,
) -> Result<FaultRunReport, FaultRunFailure> {
    let mut driver = FaultDriver::start(directory, plan, kafka);
    let ended = driver.run();
    // Collect the logs before the processes are dropped.
    let log = std::mem::take(&mut driver.log);
    let told = |what: String| format!("{what}\n--- faults\n{log}{}", driver.cluster.tails());
    match ended {
        Ok((checked, restarts)) => Ok(FaultRunReport { checked, faults: plan.faults, restarts, log }),
        Err(FaultRunFailure::Output(what)) => Err(FaultRunFailure::Output(told(what))),
        Err(FaultRunFailure::Job(what)) => {
            Err(FaultRunFailure::Job(told(format!("EDGEFLOW_SEED={}: {what}", plan.seed))))
        }
    }
}

struct FaultDriver<'a> {
    plan: &'a FaultPlan,
    began: Instant,
    log: String,
    // This field precedes the workers' temporary disks, so that the processes are dropped before their disks.
    cluster: TestCluster,
    disks: Vec<TmpfsDisk>,
    store: UnreliableStateStore,
    /// The Kafka broker that the job uses; None if the job reads and writes files.
    broker: Option<RestartableBroker>,
    job: WorkloadJob,
    /// Job ids of all submissions, the newest last.
    submitted: Vec<String>,
    feeder: WorkloadFeeder,
    next_feed: Instant,
    next_look: Instant,
    outputs: WorkloadOutputs,
    active: Vec<ActiveFault>,
    kinds: Vec<FaultKind>,
}

impl FaultDriver<'_> {
    fn start<'a>(directory: &Path, plan: &'a FaultPlan, kafka: Option<KafkaServer>) -> FaultDriver<'a> {
        let store = if plan.in_s3 { UnreliableStateStore::s3() } else { UnreliableStateStore::directory(directory) };
        let kinds = plan.kinds.clone();
        let mut disks = Vec::new();
        let mut workers: Vec<WorkerOptions> = Vec::new();
        for n in 0..plan.workers {
            let mut worker = WorkerOptions::new(&format!("w{}", n + 1));
            worker.linked = true;
            worker.flags = plan.worker_flags.clone();
            if kinds.contains(&FaultKind::DiskFull) {
                let disk = TmpfsDisk::new(&directory.join(format!("disk-{}", worker.id)), DISK_MEGABYTES).required();
                worker.data_dir = Some(disk.directory().join("data"));
                disks.push(disk);
            }
            workers.push(worker);
        }
        let mut job = WorkloadJob::new(directory);
        job.backend = plan.backend.clone();
        job.checkpoint_interval = plan.checkpoint_interval.clone();
        job.settings = store.settings();
        if let Some(kafka) = &kafka {
            job.medium =
                WorkloadConnector::Kafka(WorkloadTopics::create(kafka.client()).expect("the broker makes topics"));
        }
        let feeder = WorkloadFeeder::new(WorkloadGenerator::new(plan.seed), &job);
        let base = if plan.workers == 0 { TestClusterOptions::one_process() } else { TestClusterOptions::workers(0) };
        let options = TestClusterOptions {
            workers,
            state: store.state(),
            flags: plan.coordinator_flags.clone(),
            tls: plan.tls,
            certificate_life: plan.tls.then(|| CERTIFICATE_LIFE.into()),
            seed: plan.seed,
            ..base
        };
        let cluster = TestCluster::start(directory, options);
        let now = Instant::now();
        FaultDriver {
            plan,
            began: now,
            log: String::new(),
            cluster,
            disks,
            store,
            broker: kafka.map(RestartableBroker::new),
            outputs: WorkloadOutputs::of(&job),
            job,
            submitted: Vec::new(),
            feeder,
            next_feed: now,
            next_look: now,
            active: Vec::new(),
            kinds,
        }
    }

    /// Returns the amounts of output checked, and the number of job restarts.
    fn run(&mut self) -> Result<(CheckedCounts, u64), FaultRunFailure> {
        self.feeder.feed(BEFORE_AND_AFTER);
        let parallelism = self.plan.parallelism.to_string();
        let job = self.cluster.submit("chaos", &self.job.sql(), &["-p", &parallelism]);
        self.submitted.push(job.clone());
        self.await_rows()?;
        let menu = FaultScheduleOptions {
            workers: self.plan.workers,
            kinds: self.kinds.clone(),
            parallelism: 1..=(2 * self.plan.workers as u32).saturating_sub(2).max(1),
            freeze_ms: self.plan.freeze_ms.clone(),
            pause_ms: self.plan.pause_ms.clone(),
        };
        self.began = Instant::now();
        let mut last = self.began;
        for step in schedule(self.plan.seed, self.plan.faults, &menu) {
            while last.elapsed() < step.pause || !self.is_free(&step.fault) {
                self.tick()?;
            }
            last = Instant::now();
            self.begin(step, last)?;
        }
        self.outlast()?;
        if self.kinds.contains(&FaultKind::KillWorker) {
            // Earlier faults may have hit only idle workers, so also kill a worker that runs tasks.
            let busy = self.busy_worker()?;
            let step = ScheduledFault {
                pause: Duration::ZERO,
                fault: ClusterFault::KillWorker(busy),
                lasts: Duration::from_secs(1),
            };
            self.begin(step, Instant::now())?;
            self.outlast()?;
        }
        self.say("all faults have ended");
        self.finish()
    }

    fn outlast(&mut self) -> Result<(), FaultRunFailure> {
        while !self.active.is_empty() {
            self.tick()?;
        }
        Ok(())
    }

    /// Waits until the job runs, and returns a worker that runs some of its tasks.
    fn busy_worker(&mut self) -> Result<usize, FaultRunFailure> {
        let limit = Instant::now() + STUCK_AFTER;
        loop {
            self.tick()?;
            let job = self.newest_job();
            let running = self.cluster.job(&job).is_some_and(|row| row["state"] == "RUNNING");
            match running.then(|| self.cluster.busy_worker(&job)).flatten() {
                Some(n) => return Ok(n),
                None if Instant::now() > limit => return Err(FaultRunFailure::Job("the job runs nowhere".into())),
                None => {}
            }
        }
    }

    fn say(&mut self, what: &str) {
        let line = format!("EDGEFLOW_SEED={} {:8.3} s {what}", self.plan.seed, self.began.elapsed().as_secs_f64());
        println!("{line}");
        let _ = writeln!(self.log, "{line}");
    }

    fn broker(&mut self) -> &mut RestartableBroker {
        self.broker.as_mut().expect("only over Kafka are brokers broken")
    }

    fn newest_job(&self) -> String {
        self.submitted.last().expect("submitted before the first fault").clone()
    }

    fn is_hit(&self, target: FaultTarget) -> bool {
        self.active.iter().any(|active| active.fault.targets().contains(&target))
    }

    fn is_free(&self, fault: &ClusterFault) -> bool {
        !fault.targets().into_iter().any(|target| self.is_hit(target))
    }

    /// Runs one iteration of the loop that feeds the job and injects and heals faults.
    fn tick(&mut self) -> Result<(), FaultRunFailure> {
        let now = Instant::now();
        if now >= self.next_feed {
            self.feeder.feed(1);
            self.next_feed = now + self.plan.feed_every;
        }
        let mut at = 0;
        while at < self.active.len() {
            let mut active = self.active.remove(at);
            if self.advance_fault(&mut active, now)? {
                self.active.insert(at, active);
                at += 1;
            } else {
                self.say(&format!("  over: {}", active.fault));
            }
        }
        self.look(now)?;
        wait::nap(Duration::from_millis(10));
        Ok(())
    }

    /// Fails the run as soon as a process has exited unexpectedly or the job has failed.
    fn look(&mut self, now: Instant) -> Result<(), FaultRunFailure> {
        for n in 0..self.plan.workers {
            let expected = !self.active.iter().any(|active| active.fault == ClusterFault::KillWorker(n));
            if expected && !self.cluster.is_up(ClusterProcessId::Worker(n)) {
                return Err(FaultRunFailure::Job(format!("worker {} ended by itself", n + 1)));
            }
        }
        let unavailable = self.is_hit(FaultTarget::Coordinator);
        if !unavailable && !self.cluster.is_up(ClusterProcessId::Coordinator) {
            return Err(FaultRunFailure::Job("the coordinator ended by itself".into()));
        }
        if unavailable || now < self.next_look {
            return Ok(());
        }
        self.next_look = now + LOOK_EVERY;
        match self.cluster.job(&self.newest_job()) {
            Some(row) if row["state"] == "FAILED" => Err(FaultRunFailure::Job(format!("the job has failed: {row:#}"))),
            _ => Ok(()),
        }
    }
}
