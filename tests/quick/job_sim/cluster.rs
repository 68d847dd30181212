//! Runs a plan's real tasks in a seeded order on a simulated clock, and keeps their checkpoints.

use crate::checks::{Checked, Failure, Violation, require};
use crate::connectors::OutsideSystems;
use crate::inputs::Inputs;
use crate::links::Link;
use crate::models::Models;
use crate::packs::{PackStore, UploadedSnapshot};
use crate::planning::Location;
use crate::scenario::{Feature, Scenario};
use ef_proto::checkpoint::{Manifest, OperatorState, StateFile, SubtaskState};
use ef_proto::counters::CounterValues;
use ef_proto::ids::{DeploymentId, Epoch, Incarnation, JobId, SubtaskId};
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::state_transfer::StateDescription;
use ef_proto::wire::generated::control::ModelVersion;
use ef_worker::agent::{SteppedDeployment, SteppedEnvironment};
use ef_worker::config::WorkerConfig;
use ef_worker::connector::sync::lock;
use ef_worker::exchange::GateInput;
use ef_worker::frame::StreamElement;
use ef_worker::state::{DownloadedState, StagedContent, tempdir::OwnedTempDir};
use ef_worker::task::{SubtaskSnapshot, TaskControlMessage, TaskToAgentEvent};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

const START_MS: i64 = 1_780_000_000_000;
/// How far the clock jumps when no task has anything to do.
pub const TICK_MS: i64 = 500;
const STEPS_MAX: u32 = 1_000_000;
const CHECKPOINT_TIMEOUT_MS: i64 = 20_000;

pub struct Cluster {
    pub plan: Plan,
    pub outside: OutsideSystems,
    /// The last completed checkpoint.
    pub manifest: Option<Manifest>,
    /// The counters of all attempts that have ended.
    pub counters: CounterValues,
    pub models: Models,
    /// Set while the job is being stopped. True: with drain.
    stop: Option<bool>,
    /// The number of subtasks that have ended in this attempt.
    ended: usize,
    is_checkpoint_wanted: bool,
    deployment: Option<SteppedDeployment>,
    incarnation: u64,
    clock_ms: Arc<AtomicI64>,
    random: SmallRng,
    starves_channels: bool,
    epoch: Epoch,
    /// The acknowledgements of the checkpoint in progress.
    acknowledged: Option<BTreeMap<SubtaskId, SubtaskState>>,
    objects: BTreeMap<String, Vec<u8>>,
    /// Replaces `objects` if the scenario has packs.
    packs: Option<PackStore>,
    /// Snapshots that wait for the other subtasks of their pack.
    unpacked: Vec<SubtaskSnapshot>,
    /// The last watermark of each task's channels, in this attempt.
    watermarks: BTreeMap<(usize, usize), i64>,
    directory: tempfile::TempDir,
}

impl Cluster {
    pub fn new(scenario: &Scenario, plan: Plan) -> Cluster {
        let outside = OutsideSystems {
            inputs: Arc::new(Mutex::new(Inputs::new(scenario))),
            pending: Arc::default(),
            committed: Arc::default(),
            calls: Arc::default(),
            has_remote_connectors: scenario.has(Feature::RemoteConnectors),
            seed: scenario.schedule,
            spills: scenario.has(Feature::Spilling),
            stores_watermarks: scenario.has(Feature::StoredWatermarks),
            closes_idle_partitions: scenario.has(Feature::MonitoredFile) && scenario.partitions == 1,
            prescans: scenario.has(Feature::Prescan),
            rejected_value: scenario.has(Feature::OtherNotation).then_some(0),
            links: Arc::default(),
            location: Location::Cloud,
        };

        let models = Models::new();
        Cluster {
            plan,
            outside,
            manifest: None,
            counters: CounterValues::default(),
            packs: scenario.has(Feature::Packs).then(|| PackStore::new(models.runtime.clone())),
            unpacked: Vec::new(),
            models,
            stop: None,
            ended: 0,
            is_checkpoint_wanted: false,
            deployment: None,
            incarnation: 0,
            clock_ms: Arc::new(AtomicI64::new(START_MS)),
            random: SmallRng::seed_from_u64(scenario.schedule),
            starves_channels: scenario.has(Feature::StarvedChannels),
            epoch: Epoch(0),
            acknowledged: None,
            objects: BTreeMap::new(),
            watermarks: BTreeMap::new(),
            directory: tempfile::tempdir().expect("a temporary directory"),
        }
    }

    /// Ends all tasks at once. Sinks lose what they have not committed.
    pub fn kill(&mut self) {
        for subtask in self.deployment.take().iter().flat_map(|deployment| &deployment.metrics) {
            self.counters.add(&subtask.metrics.counts());
        }
        self.acknowledged = None;
        self.unpacked.clear();
        self.ended = 0;
        self.is_checkpoint_wanted = false;
        self.watermarks.clear();
        lock(&self.outside.pending).clear();
        *lock(&self.outside.calls) = Default::default();
        self.change_link(Link::roll_back);
    }

    pub fn change_link(&self, change: impl FnOnce(&mut Link)) {
        change(lock(&self.outside.links).entry(self.outside.location).or_default());
    }

    /// Sets the plan of the next start.
    pub fn set_plan(&mut self, plan: Plan) {
        self.change_link(|link| link.set_streams(&plan));
        self.plan = plan;
    }

    /// Starts the plan from the last completed checkpoint.
    pub fn restart(&mut self) -> Checked {
        self.kill();
        self.incarnation += 1;
        if self.plan.operators.is_empty() {
            self.manifest = None;
            return Ok(());
        }

        self.models.offer_versions(&self.plan)?;
        let _runtime = self.models.runtime.enter();

        // With a few kilobytes, some state is in memory and some on disk.
        let memory_share = if self.random.random_bool(0.3) { 0 } else { 1 << self.random.random_range(8..17) };
        let clock_ms = self.clock_ms.clone();
        let config = WorkerConfig {
            memory_bytes: 1 << 28,
            slots: 1,
            work_dir: self.directory.path().into(),
            site: String::new(),
            labels: BTreeMap::new(),
            secrets: Default::default(),
            durable_dir: None,
            room: Default::default(),
            resumable: true,
            bugs: Default::default(),
        };
        let environment = SteppedEnvironment {
            id: DeploymentId { job: JobId("job".into()), region: 0, incarnation: Incarnation(self.incarnation) },
            config,
            clock: Arc::new(move || clock_ms.load(Ordering::Relaxed)),
            stand_ins: Arc::new(self.outside.clone()),
            memory_share: self.outside.spills.then_some(memory_share),
            stop: self.stop,
            registry: self.models.registry.clone(),
            models: self.models.offered.clone(),
            download: &|state, directory| match &self.packs {
                Some(packs) => packs.download_state(state, directory),
                None => Ok(self.download(state, directory)),
            },
        };
        self.deployment = Some(SteppedDeployment::start(&self.plan, self.manifest.clone(), environment)?);
        self.models.wait_for_publishers();
        Ok(())
    }

    /// Makes the last checkpoint look like one of an earlier release.
    pub fn age_checkpoint(&mut self) {
        let Some(Manifest { state_description, .. }) = &mut self.manifest else { return };
        let mut description: StateDescription = serde_json::from_str(state_description).unwrap_or_default();
        for meaning in description.meanings.values_mut() {
            meaning.version = 1;
            meaning.what.push_str(" in other words");
        }

        state_description.clear();
        if !description.meanings.is_empty() && self.random.random() {
            *state_description = serde_json::to_string(&description).expect("plain data");
        }
    }

    /// Stops the job, and waits for its tasks to end. With `is_killed`, it restarts while it is being stopped.
    pub fn stop(&mut self, drain: bool, is_killed: bool) -> Checked {
        self.stop = Some(drain);
        self.send_control(&TaskControlMessage::Stop { drain });
        if is_killed {
            self.run(5)?;
            self.restart()?;
        }

        self.stop = None;
        self.wait_for_end(drain)
    }

    /// Waits for all subtasks to end, and takes the checkpoints that they request. Some of those are aborted.
    pub fn wait_for_end(&mut self, is_final: bool) -> Checked {
        self.wake_sources();
        self.settle()?;

        let mut aborts: bool = self.random.random();
        for _ in 0..CHECKPOINT_TIMEOUT_MS / TICK_MS {
            if self.ended == self.count_subtasks() {
                return lock(&self.outside.calls).check_end(is_final);
            }

            self.pass_tick()?;
            if std::mem::take(&mut self.is_checkpoint_wanted) {
                self.trigger_checkpoint();
                if std::mem::take(&mut aborts) {
                    self.abort_checkpoint();
                }
                self.settle()?;
            }
        }
        Err(Failure(Violation::Progress, "the tasks do not end".into()))
    }

    /// Waits until the sinks have published the last checkpoint, as a job does before it finishes.
    pub fn wait_for_sinks(&mut self) -> Checked {
        for _ in 0..CHECKPOINT_TIMEOUT_MS / TICK_MS {
            if lock(&self.outside.calls).is_published() {
                return Ok(());
            }
            self.tick()?;
        }
        Err(Failure(Violation::Progress, "the sinks do not report their last checkpoint".into()))
    }

    fn count_subtasks(&self) -> usize {
        self.plan.operators.iter().map(|operator| operator.parallelism as usize).sum()
    }

    /// Lets one tick pass for this cluster and for the devices.
    fn pass_tick(&mut self) -> Checked {
        lock(&self.outside.inputs).pass_time(TICK_MS);
        self.tick()
    }

    fn send_control(&self, message: &TaskControlMessage) {
        self.deployment.iter().for_each(|deployment| deployment.send_control(message));
    }

    pub fn wake_sources(&mut self) {
        let Some(deployment) = &mut self.deployment else { return };
        let roots: Vec<SubtaskId> = deployment.list_task_roots().collect();
        for (task, root) in roots.into_iter().enumerate() {
            if self
                .plan
                .operator(root.operator)
                .is_some_and(|operator| matches!(operator.kind, OperatorKind::Source(_)))
            {
                deployment.wake_task(task);
            }
        }
    }

    /// Lets tasks take at most this many steps, while some channels may deliver nothing.
    pub fn run(&mut self, steps: u32) -> Checked {
        let starved = if self.starves_channels { self.random.random::<u64>() & self.random.random::<u64>() } else { 0 };
        self.run_steps(steps, starved).map(drop)
    }

    /// Runs until no task has anything to do at this time.
    pub fn settle(&mut self) -> Checked {
        self.run(STEPS_MAX)?;
        require(self.run_steps(STEPS_MAX, 0)?, Violation::Progress, || "the tasks never come to rest".into())
    }

    /// Returns whether the tasks came to rest. Each bit of `starved` stands for some channels.
    fn run_steps(&mut self, steps: u32, starved: u64) -> Checked<bool> {
        for _ in 0..steps {
            let Some(deployment) = &mut self.deployment else { return Ok(true) };
            let tasks = deployment.list_task_roots().len();
            let first = self.random.random_range(0..tasks);
            let receive = |task: usize| {
                Some((task, deployment.receive(task, &|channel| starved >> ((5 * task + channel) % 64) & 1 == 1)?))
            };
            let Some((task, input)) = (first..tasks).chain(0..first).find_map(receive) else { return Ok(true) };

            // The lowest value only announces rows.
            if let GateInput::Frame(channel, StreamElement::Watermark(watermark)) = input
                && watermark != i64::MIN
            {
                let previous = self.watermarks.insert((task, channel), watermark);
                require(previous <= Some(watermark), Violation::Watermark, || {
                    format!("it fell from {previous:?} to {watermark}")
                })?;
            }

            deployment.step(task, input)?.into_iter().try_for_each(|event| self.handle_event(event))?;
            self.models.wait_for_publishers();
        }
        Ok(false)
    }

    fn handle_event(&mut self, event: TaskToAgentEvent) -> Checked {
        match event {
            TaskToAgentEvent::Snapshot { epoch, nodes } if epoch == self.epoch => {
                nodes.into_iter().try_for_each(|snapshot| self.store_snapshot(snapshot))?
            }
            TaskToAgentEvent::Ended { subtasks } => self.ended += subtasks.len(),
            TaskToAgentEvent::CheckpointWanted => {
                self.is_checkpoint_wanted = true;
                lock(&self.outside.calls).requests = 0;
            }
            TaskToAgentEvent::Committed { epoch, subtask } => {
                if let Some(OperatorKind::Sink(sink)) = self.plan.operator(subtask.operator).map(|sink| &sink.kind) {
                    lock(&self.outside.calls).record_report(&(sink.table.clone(), subtask.index), epoch)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Advances the clock by one tick.
    pub fn tick(&mut self) -> Checked {
        self.clock_ms.fetch_add(TICK_MS, Ordering::Relaxed);
        self.settle()
    }

    pub fn step_clock(&mut self, by_ms: i64) {
        self.clock_ms.fetch_add(by_ms, Ordering::Relaxed);

        // A thread waits for a duration, whatever the clock shows.
        let Some(deployment) = &mut self.deployment else { return };
        let tasks = deployment.list_task_roots().len();
        (0..tasks).for_each(|task| deployment.wake_task(task));
    }

    pub fn trigger_checkpoint(&mut self) {
        if self.acknowledged.is_none() && self.deployment.is_some() {
            self.epoch = Epoch(self.epoch.0 + 1);
            self.acknowledged = Some(BTreeMap::new());
            self.unpacked.clear();
            self.send_control(&TaskControlMessage::Trigger(self.epoch, self.models.generation));
        }
    }

    pub fn abort_checkpoint(&mut self) {
        if self.acknowledged.take().is_some() {
            self.send_control(&TaskControlMessage::Abort(self.epoch));
        }
    }

    /// Takes a new checkpoint, and waits for it.
    pub fn complete_checkpoint(&mut self) -> Checked {
        self.abort_checkpoint();
        self.trigger_checkpoint();
        self.settle()?;

        for _ in 0..CHECKPOINT_TIMEOUT_MS / TICK_MS {
            if self.acknowledged.is_some() {
                self.pass_tick()?;
            }
        }
        require(self.acknowledged.is_none(), Violation::Progress, || "a checkpoint does not complete".into())?;
        lock(&self.outside.calls).check_notifications()
    }

    /// Lets the learner publish all its versions, one at each tick, and returns them.
    pub fn collect_versions(&mut self) -> Checked<Vec<ModelVersion>> {
        (0..CHECKPOINT_TIMEOUT_MS / TICK_MS).try_for_each(|_| self.tick())?;
        Ok(self.models.list_published())
    }

    fn store_snapshot(&mut self, snapshot: SubtaskSnapshot) -> Checked {
        let subtask = snapshot.subtask;
        let Some(packs) = &self.packs else {
            let state = self.upload(snapshot);
            self.acknowledge(subtask, state);
            return Ok(());
        };

        self.unpacked.push(snapshot);
        let waiting = self.unpacked.iter().filter(|other| other.subtask.operator == subtask.operator).count();
        if waiting < self.plan.operator(subtask.operator).expect("a planned operator").parallelism as usize {
            return Ok(());
        }

        let snapshots = self.unpacked.extract_if(.., |other| other.subtask.operator == subtask.operator).collect();
        let uploaded = packs.upload_snapshots(snapshots, Incarnation(self.incarnation), self.epoch)?;
        for UploadedSnapshot { subtask, state, notification } in uploaded {
            notification.iter().for_each(|message| self.send_control(message));
            self.acknowledge(subtask, state);
        }
        Ok(())
    }

    fn acknowledge(&mut self, subtask: SubtaskId, state: SubtaskState) {
        let subtasks = self.count_subtasks();
        let Some(acknowledged) = &mut self.acknowledged else { return };
        acknowledged.insert(subtask, state);

        let Some(states) = self.acknowledged.take_if(|states| states.len() == subtasks) else { return };
        let operators = self.plan.operators.iter().map(|operator| OperatorState {
            id: operator.id,
            name: operator.name.clone(),
            parallelism: operator.parallelism,
            subtasks: (0..operator.parallelism)
                .map(|index| states[&SubtaskId { operator: operator.id, index }].clone())
                .collect(),
        });
        let manifest = Manifest {
            job: JobId("job".into()),
            incarnation: Incarnation(self.incarnation),
            epoch: self.epoch,
            triggered_at_ms: self.clock_ms.load(Ordering::Relaxed),
            terminal: false,
            max_parallelism: self.plan.max_parallelism,
            operators: operators.collect(),
            models: Default::default(),
            state_description: self.plan.state_description.clone(),
        };

        self.manifest = Some(Manifest::decode(&manifest.encode()).expect("a valid manifest"));
        lock(&self.outside.committed)
            .extend(lock(&self.outside.pending).extract_if(.., |change| change.epoch.is_some()));
        self.change_link(Link::commit);
        lock(&self.outside.calls).completed.insert(self.epoch);
        self.send_control(&TaskControlMessage::Complete(self.epoch));
    }

    fn upload(
        &mut self,
        SubtaskSnapshot { subtask, blob, staged_files: staged, state_summary: contents, watermark }: SubtaskSnapshot,
    ) -> SubtaskState {
        let mut state = SubtaskState { index: subtask.index, blob, contents, watermark, ..SubtaskState::default() };
        let Some(staged) = staged else { return state };

        for file in &staged.files {
            let bytes = match &file.content {
                StagedContent::Bytes(bytes) => bytes.to_vec(),
                StagedContent::File(path) => std::fs::read(path).expect("a staged file"),
                StagedContent::Reused(file) => {
                    state.keyed.push(file.clone());
                    continue;
                }
            };
            let path = format!("shared/{}", self.objects.len());
            state.keyed.push(StateFile {
                path: path.clone(),
                name: file.name.clone(),
                bytes: bytes.len() as u64,
                crc32: crc32fast::hash(&bytes),
            });
            self.objects.insert(path, bytes);
        }

        if staged.directory.is_some() {
            self.send_control(&TaskControlMessage::Uploaded {
                subtask,
                sequence: staged.sequence,
                files: state.keyed.clone(),
            });
        }
        SubtaskState { key_groups: staged.key_groups, layout: staged.layout, ..state }
    }

    fn download(&self, state: SubtaskState, directory: PathBuf) -> DownloadedState {
        for file in &state.keyed {
            std::fs::create_dir_all(&directory).expect("a new directory");
            std::fs::write(directory.join(&file.name), &self.objects[&file.path]).expect("a new file");
        }
        DownloadedState { state, directory: OwnedTempDir::new(directory) }
    }
}
