//! Runs the tasks of one location in a seeded order, and checks what they report.

use crate::checks::{Checked, Failure, Violation, require};
use crate::connectors::OutsideSystems;
use crate::models::{ServedVersions, list_published};
use crate::packs::PackStore;
use crate::scenario::{Feature, Scenario};
use ef_job_test::harness::{ClusterEvent, SteppedCluster};
use ef_proto::checkpoint::Manifest;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::state_transfer::StateDescription;
use ef_proto::wire::generated::control::ModelVersion;
use ef_worker::connector::sync::lock;
use ef_worker::task::TaskControlMessage;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

const START_MS: i64 = 1_780_000_000_000;
/// How far the clock jumps when no task has anything to do.
pub const TICK_MS: i64 = 500;
const STEPS_MAX: u32 = 1_000_000;
const CHECKPOINT_TIMEOUT_MS: i64 = 20_000;

pub struct Cluster {
    pub stepped: SteppedCluster,
    pub outside: OutsideSystems,
    pub versions: ServedVersions,
    is_checkpoint_wanted: bool,
    random: SmallRng,
    starves_channels: bool,
    /// The last watermark of each task's channels, in this attempt.
    watermarks: BTreeMap<(usize, usize), i64>,
}

impl Cluster {
    pub fn new(scenario: &Scenario, plan: Plan, outside: OutsideSystems) -> Checked<Cluster> {
        let mut stepped = SteppedCluster::new(&outside.location.name_site(), plan, outside.links.clone(), START_MS)?;
        if scenario.has(Feature::Packs) {
            stepped.store = Box::new(PackStore::new(stepped.models.runtime.clone()));
        }

        Ok(Cluster {
            stepped,
            outside,
            versions: ServedVersions::new(),
            is_checkpoint_wanted: false,
            random: SmallRng::seed_from_u64(scenario.schedule),
            starves_channels: scenario.has(Feature::StarvedChannels),
            watermarks: BTreeMap::new(),
        })
    }

    /// Ends all tasks at once. Sinks lose what they have not committed.
    pub fn kill(&mut self) {
        self.stepped.kill();
        self.is_checkpoint_wanted = false;
        self.watermarks.clear();
        lock(&self.outside.pending).clear();
        *lock(&self.outside.calls) = Default::default();
    }

    /// Starts the plan from the last completed checkpoint.
    pub fn restart(&mut self) -> Checked {
        self.kill();
        self.versions.offer_versions(&self.stepped)?;

        // With a few kilobytes, some state is in memory and some on disk.
        let has_no_memory = self.stepped.plan.operators.is_empty() || self.random.random_bool(0.3);
        let memory_share = if has_no_memory { 0 } else { 1 << self.random.random_range(8..17) };
        Ok(self.stepped.restart(Box::new(self.outside.clone()), self.outside.spills.then_some(memory_share))?)
    }

    /// Makes the last checkpoint look like one of an earlier release.
    pub fn age_checkpoint(&mut self) {
        let Some(Manifest { state_description, .. }) = &mut self.stepped.manifest else { return };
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
        self.stepped.stop = Some(drain);
        self.stepped.send_control(&TaskControlMessage::Stop { drain });
        if is_killed {
            self.run(5)?;
            self.restart()?;
        }

        self.stepped.stop = None;
        self.wait_for_end(drain)
    }

    /// Waits for all subtasks to end, and takes the checkpoints that they request. Some of those are aborted.
    pub fn wait_for_end(&mut self, is_final: bool) -> Checked {
        self.stepped.wake_sources();
        self.settle()?;

        let mut aborts: bool = self.random.random();
        for _ in 0..CHECKPOINT_TIMEOUT_MS / TICK_MS {
            if self.stepped.has_ended() {
                return lock(&self.outside.calls).check_end(is_final);
            }

            self.pass_tick()?;
            if std::mem::take(&mut self.is_checkpoint_wanted) {
                self.stepped.trigger_checkpoint();
                if std::mem::take(&mut aborts) {
                    self.stepped.abort_checkpoint();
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

    /// Lets one tick pass for this cluster and for the devices.
    fn pass_tick(&mut self) -> Checked {
        lock(&self.outside.inputs).pass_time(TICK_MS);
        self.tick()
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
            let tasks @ 1.. = self.stepped.count_tasks() else { return Ok(true) };
            let first = self.random.random_range(0..tasks);
            let is_starved = |task: usize, channel: usize| starved >> ((5 * task + channel) % 64) & 1 == 1;

            let Some(events) = self.stepped.step_task((first..tasks).chain(0..first), is_starved)? else {
                return Ok(true);
            };
            events.into_iter().try_for_each(|event| self.handle_event(event))?;
        }
        Ok(false)
    }

    fn handle_event(&mut self, event: ClusterEvent) -> Checked {
        match event {
            // The lowest value only announces rows.
            ClusterEvent::Watermark { watermark: i64::MIN, .. } => {}
            ClusterEvent::Watermark { task, channel, watermark } => {
                let previous = self.watermarks.insert((task, channel), watermark);
                require(previous <= Some(watermark), Violation::Watermark, || {
                    format!("it fell from {previous:?} to {watermark}")
                })?;
            }
            ClusterEvent::Completed(epoch) => {
                lock(&self.outside.committed)
                    .extend(lock(&self.outside.pending).extract_if(.., |change| change.epoch.is_some()));
                lock(&self.outside.calls).completed.insert(epoch);
            }
            ClusterEvent::CheckpointWanted => {
                self.is_checkpoint_wanted = true;
                lock(&self.outside.calls).requests = 0;
            }
            ClusterEvent::Committed { epoch, subtask } => {
                if let Some(OperatorKind::Sink(sink)) =
                    self.stepped.plan.operator(subtask.operator).map(|sink| &sink.kind)
                {
                    lock(&self.outside.calls).record_report(&(sink.table.clone(), subtask.index), epoch)?;
                }
            }
        }
        Ok(())
    }

    /// Advances the clock by one tick.
    pub fn tick(&mut self) -> Checked {
        self.stepped.move_clock(TICK_MS);
        self.settle()
    }

    pub fn step_clock(&mut self, by_ms: i64) {
        self.stepped.move_clock(by_ms);

        // A thread waits for a duration, whatever the clock shows.
        let Some(deployment) = &mut self.stepped.deployment else { return };
        let tasks = deployment.list_task_roots().len();
        (0..tasks).for_each(|task| deployment.wake_task(task));
    }

    /// Takes a new checkpoint, and waits for it.
    pub fn complete_checkpoint(&mut self) -> Checked {
        self.stepped.abort_checkpoint();
        self.stepped.trigger_checkpoint();
        self.settle()?;

        for _ in 0..CHECKPOINT_TIMEOUT_MS / TICK_MS {
            if self.stepped.is_checkpointing() {
                self.pass_tick()?;
            }
        }
        require(!self.stepped.is_checkpointing(), Violation::Progress, || "a checkpoint does not complete".into())?;
        lock(&self.outside.calls).check_notifications()
    }

    /// Lets the learner publish all its versions, one at each tick, and returns them.
    pub fn collect_versions(&mut self) -> Checked<Vec<ModelVersion>> {
        (0..CHECKPOINT_TIMEOUT_MS / TICK_MS).try_for_each(|_| self.tick())?;
        Ok(list_published(&self.stepped.models))
    }
}
