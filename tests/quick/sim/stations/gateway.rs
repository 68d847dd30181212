//! A simulated gateway: its disk, its process, and a job that checks one reading a second against a copied rule.

use ef_coordinator::launcher_state::{LauncherState, ReleaseTrial, UnpackedRelease};
use ef_proto::clock::{ClockStepFilter, MonotonicTime};
use ef_proto::ids::Epoch;
use ef_proto::wire::generated::bridge::Start;
use ef_worker::connector::bridge_rules::below::{BridgeSender, append_job_start};
use ef_worker::connector::bridge_rules::tables::{CopyVersions, SiteTableCopy};
use std::sync::Arc;

pub const NAME: &str = "pump";
const INSTALLED: &str = "1";

/// The rule by which every reading is divided.
pub const BAD_RULE: [u8; 1] = [0];

/// A row for the cloud: a unique id, and its time by the gateway's clock.
pub type StationRow = (u64, i64);

#[derive(Clone, Default)]
pub struct GatewayDisk {
    pub launcher: LauncherState,
    copy: Option<Arc<SiteTableCopy>>,
    pub generation: u64,
    pub starts: Vec<Start>,
    pub log: Vec<StationRow>,
    /// The rows before this one are deleted.
    pub released: u64,
}

pub struct GatewayJob {
    time: MonotonicTime,
    versions: CopyVersions,
    rules: Option<Arc<SiteTableCopy>>,
    pub sender: BridgeSender,
    /// Its connection to the cloud.
    pub session: Option<u64>,
}

pub struct GatewayProcess {
    elapsed_ms: i64,
    clock: ClockStepFilter,
    pub received: Option<Arc<SiteTableCopy>>,
    /// For how many seconds it has been downloading the rules.
    pub download_s: u64,
    pub job: Option<GatewayJob>,
    pub is_failing: bool,
}

#[derive(Default)]
pub struct SimGateway {
    pub disk: GatewayDisk,
    pub process: Option<GatewayProcess>,
}

impl SimGateway {
    /// Installs a release that passes its trial.
    pub fn upgrade(&mut self, version: &str) {
        let release = UnpackedRelease { version: version.into(), file: version.into() };
        let trial = ReleaseTrial { upgrade: version.into(), release, ..ReleaseTrial::default() };
        self.disk.launcher.prepare_start(INSTALLED, Some(trial), "");
        self.disk.launcher.confirm();
        self.process = None;
    }

    /// Starts the process, as a service manager does. Every release fails at startup; only the installed binary works.
    fn launch(&mut self, system_ms: i64) {
        self.disk.launcher.prepare_start(INSTALLED, None, "");
        if self.disk.launcher.release().is_some() {
            return self.disk.launcher.record_early_failure("exit status: 1");
        }

        let clock = ClockStepFilter::new(system_ms);
        let received = self.disk.copy.clone();
        self.process =
            Some(GatewayProcess { elapsed_ms: 0, clock, received, download_s: 0, job: None, is_failing: false });
    }

    /// Runs for a second, which ends with a checkpoint. Returns the time of the alarm, if it has raised one.
    pub fn step(&mut self, system_ms: i64, epoch: Epoch, unique_id: u64) -> Option<i64> {
        let Some(process) = &mut self.process else {
            self.launch(system_ms);
            return None;
        };
        process.elapsed_ms += 1_000;

        let disk = &mut self.disk;
        let job = process.job.get_or_insert_with(|| {
            let end = disk.log.len() as u64;
            append_job_start(&mut disk.starts, unique_id, end);
            let sender = BridgeSender::new("readings", NAME, disk.generation, disk.starts.clone(), end);
            let versions = CopyVersions::new(disk.copy.clone(), process.received.clone());
            GatewayJob { time: MonotonicTime::default(), versions, rules: None, sender, session: None }
        });
        let time_ms = job.time.step(process.clock.step(process.elapsed_ms, system_ms));
        job.versions.take_version_to_emit(process.received.clone());

        if job.rules.as_ref().is_some_and(|rules| rules.rows().any(|rule| rule == BAD_RULE)) {
            process.job = None;
            process.is_failing = true;
            return None;
        }
        let alarm = job.rules.is_some().then_some(time_ms);
        disk.log.extend(alarm.map(|time_ms| (unique_id, time_ms)));
        process.is_failing &= alarm.is_none();

        job.versions.record_snapshot(epoch);
        if let Some(copy) = job.versions.record_completion(epoch) {
            disk.copy = Some(copy.clone());
            job.rules = Some(copy);
        }
        process.job.take_if(|job| job.time.find_large_lead_ms().is_some());
        alarm
    }
}
