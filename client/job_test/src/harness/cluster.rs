//! The part of a job at one site. It stands in for the leader and the agent: it starts tasks and completes checkpoints.

use super::linked::LinkedStandIns;
use super::links::{Link, Links};
use super::models::ClusterModels;
use super::store::{CheckpointStore, MemoryCheckpointStore, UploadedSnapshot};
use ef_proto::checkpoint::{Manifest, OperatorState, SubtaskState};
use ef_proto::counters::CounterValues;
use ef_proto::ids::{DeploymentId, Epoch, Incarnation, JobId, SubtaskId};
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::state_transfer::plan_state_transfer;
use ef_worker::agent::{StandIns, SteppedDeployment, SteppedEnvironment};
use ef_worker::config::WorkerConfig;
use ef_worker::connector::sync::lock;
use ef_worker::error::{ErrorContext, Result};
use ef_worker::exchange::GateInput;
use ef_worker::frame::StreamElement;
use ef_worker::metrics::LabelledMetrics;
use ef_worker::task::{SubtaskSnapshot, TaskControlMessage, TaskToAgentEvent};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

const JOB: &str = "job";

/// What has happened in a step of a task.
pub enum ClusterEvent {
    /// The task has received a watermark.
    Watermark {
        task: usize,
        channel: usize,
        watermark: i64,
    },
    CheckpointWanted,
    Completed(Epoch),
    /// A sink has published a checkpoint.
    Committed {
        epoch: Epoch,
        subtask: SubtaskId,
    },
}

pub struct SteppedCluster {
    pub config: WorkerConfig,
    pub plan: Plan,
    /// The last completed checkpoint.
    pub manifest: Option<Manifest>,
    pub models: ClusterModels,
    pub store: Box<dyn CheckpointStore>,
    /// Set while the job is being stopped. True: with drain.
    pub stop: Option<bool>,
    pub deployment: Option<SteppedDeployment>,
    links: Links,
    /// The counters of all attempts that have ended.
    counters: CounterValues,
    /// The number of subtasks that have ended in this attempt.
    ended: usize,
    incarnation: Incarnation,
    clock_ms: Arc<AtomicI64>,
    epoch: Epoch,
    /// The acknowledgements of the checkpoint in progress.
    acknowledged: Option<BTreeMap<SubtaskId, SubtaskState>>,
    _directory: tempfile::TempDir,
}

impl SteppedCluster {
    /// The tasks start with [`SteppedCluster::restart`], once all sites that share `links` exist.
    pub fn new(site: &str, plan: Plan, links: Links, start_ms: i64) -> Result<SteppedCluster> {
        let directory = tempfile::tempdir().internal(|| "cannot create a temporary directory".into())?;
        let config = WorkerConfig {
            memory_bytes: 1 << 28,
            slots: 1,
            work_dir: directory.path().into(),
            site: site.into(),
            labels: BTreeMap::new(),
            secrets: Default::default(),
            durable_dir: None,
            room: Default::default(),
            resumable: true,
            bugs: Default::default(),
        };

        lock(&links).entry(site.into()).or_default().set_streams(&plan);
        Ok(SteppedCluster {
            config,
            plan,
            manifest: None,
            models: ClusterModels::new()?,
            store: Box::new(MemoryCheckpointStore::default()),
            stop: None,
            deployment: None,
            links,
            counters: CounterValues::default(),
            ended: 0,
            incarnation: Incarnation(0),
            clock_ms: Arc::new(AtomicI64::new(start_ms)),
            epoch: Epoch(0),
            acknowledged: None,
            _directory: directory,
        })
    }

    /// Ends all tasks at once.
    pub fn kill(&mut self) {
        self.counters = self.sum_counters();
        self.deployment = None;
        self.acknowledged = None;
        self.ended = 0;
        self.with_link(Link::roll_back);
    }

    /// Gives access to this site's link to its parent.
    pub fn with_link<T>(&self, access: impl FnOnce(&mut Link) -> T) -> T {
        access(lock(&self.links).get_mut(&self.config.site).expect("created with the cluster"))
    }

    /// Sets the plan of the next start.
    pub fn set_plan(&mut self, plan: Plan) {
        self.with_link(|link| link.set_streams(&plan));
        self.plan = plan;
    }

    /// Sets the plan of a new revision, and drops the state that it does not take over.
    pub fn replace_plan(&mut self, plan: Plan) {
        if let Some(manifest) = &mut self.manifest {
            plan_state_transfer(manifest, &plan).drop_unused(manifest);
        }
        self.set_plan(plan);
    }

    /// Starts the plan from the last completed checkpoint. `tables` opens all connectors but those between sites.
    pub fn restart(&mut self, tables: Box<dyn StandIns>, memory_share: Option<usize>) -> Result<()> {
        self.kill();
        self.incarnation.0 += 1;
        if self.plan.operators.is_empty() {
            self.manifest = None;
            return Ok(());
        }

        let _runtime = self.models.runtime.enter();
        let clock_ms = self.clock_ms.clone();
        let environment = SteppedEnvironment {
            id: DeploymentId { job: JobId(JOB.into()), region: 0, incarnation: self.incarnation },
            config: self.config.clone(),
            clock: Arc::new(move || clock_ms.load(Ordering::Relaxed)),
            stand_ins: Arc::new(LinkedStandIns { tables, links: self.links.clone(), site: self.config.site.clone() }),
            memory_share,
            stop: self.stop,
            registry: self.models.registry.clone(),
            models: self.models.offered.clone(),
            download: &|state, directory| self.store.download_state(state, directory),
        };
        self.deployment = Some(SteppedDeployment::start(&self.plan, self.manifest.clone(), environment)?);
        self.models.wait_for_publishers()
    }

    pub fn now_ms(&self) -> i64 {
        self.clock_ms.load(Ordering::Relaxed)
    }

    pub fn move_clock(&mut self, by_ms: i64) {
        self.clock_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    pub fn count_tasks(&self) -> usize {
        self.deployment.as_ref().map_or(0, |deployment| deployment.list_task_roots().len())
    }

    pub fn has_ended(&self) -> bool {
        self.ended == self.count_subtasks()
    }

    pub fn list_metrics(&self) -> &[LabelledMetrics] {
        self.deployment.as_ref().map_or(&[], |deployment| &deployment.metrics)
    }

    /// The counters of all attempts.
    pub fn sum_counters(&self) -> CounterValues {
        let mut sum = self.counters;
        self.list_metrics().iter().for_each(|subtask| sum.add(&subtask.metrics.counts()));
        sum
    }

    pub fn send_control(&self, message: &TaskControlMessage) {
        self.deployment.iter().for_each(|deployment| deployment.send_control(message));
    }

    pub fn wake_sources(&mut self) {
        let Some(deployment) = &mut self.deployment else { return };
        let roots: Vec<SubtaskId> = deployment.list_task_roots().collect();

        for (task, root) in roots.into_iter().enumerate() {
            if let Some(OperatorKind::Source(_)) = self.plan.operator(root.operator).map(|root| &root.kind) {
                deployment.wake_task(task);
            }
        }
    }

    /// Steps the first of `tasks` that has something to do. None: there is no such task. `is_delayed` holds back a
    /// channel of a task.
    pub fn step_task(
        &mut self,
        mut tasks: impl Iterator<Item = usize>,
        is_delayed: impl Fn(usize, usize) -> bool,
    ) -> Result<Option<Vec<ClusterEvent>>> {
        let Some(deployment) = &mut self.deployment else { return Ok(None) };
        let ready =
            tasks.find_map(|task| Some((task, deployment.receive(task, &|channel| is_delayed(task, channel))?)));
        let Some((task, input)) = ready else { return Ok(None) };

        let mut events = Vec::new();
        if let GateInput::Frame(channel, StreamElement::Watermark(watermark)) = input {
            events.push(ClusterEvent::Watermark { task, channel, watermark });
        }
        for report in deployment.step(task, input)? {
            events.extend(self.handle_report(report)?);
        }

        self.models.wait_for_publishers()?;
        Ok(Some(events))
    }

    /// Does nothing while a checkpoint is in progress.
    pub fn trigger_checkpoint(&mut self) {
        if self.acknowledged.is_none() && self.deployment.is_some() {
            self.epoch.0 += 1;
            self.acknowledged = Some(BTreeMap::new());
            self.store.begin_checkpoint(self.incarnation, self.epoch);
            self.send_control(&TaskControlMessage::Trigger(self.epoch, self.models.generation));
        }
    }

    pub fn abort_checkpoint(&mut self) {
        if self.acknowledged.take().is_some() {
            self.send_control(&TaskControlMessage::Abort(self.epoch));
        }
    }

    pub fn is_checkpointing(&self) -> bool {
        self.acknowledged.is_some()
    }

    fn count_subtasks(&self) -> usize {
        self.plan.operators.iter().map(|operator| operator.parallelism as usize).sum()
    }

    fn handle_report(&mut self, report: TaskToAgentEvent) -> Result<Option<ClusterEvent>> {
        match report {
            TaskToAgentEvent::Snapshot { epoch, nodes } if epoch == self.epoch => {
                nodes.into_iter().try_for_each(|snapshot| self.store_snapshot(snapshot))?;
                self.complete_if_acknowledged()
            }
            TaskToAgentEvent::Snapshot { .. } => Ok(None),
            TaskToAgentEvent::Ended { subtasks } => {
                self.ended += subtasks.len();
                Ok(None)
            }
            TaskToAgentEvent::CheckpointWanted => Ok(Some(ClusterEvent::CheckpointWanted)),
            TaskToAgentEvent::Committed { epoch, subtask } => Ok(Some(ClusterEvent::Committed { epoch, subtask })),
            TaskToAgentEvent::Failed { error, .. } => Err(error),
        }
    }

    fn store_snapshot(&mut self, snapshot: SubtaskSnapshot) -> Result<()> {
        let parallelism = self.plan.operator(snapshot.subtask.operator).expect("a planned operator").parallelism;

        for UploadedSnapshot { subtask, state, notification } in self.store.upload_snapshot(snapshot, parallelism)? {
            notification.iter().for_each(|message| self.send_control(message));
            if let Some(acknowledged) = &mut self.acknowledged {
                acknowledged.insert(subtask, state);
            }
        }
        Ok(())
    }

    fn complete_if_acknowledged(&mut self) -> Result<Option<ClusterEvent>> {
        let subtasks = self.count_subtasks();
        let Some(states) = self.acknowledged.take_if(|states| states.len() == subtasks) else { return Ok(None) };

        let operators = self.plan.operators.iter().map(|operator| OperatorState {
            id: operator.id,
            name: operator.name.clone(),
            parallelism: operator.parallelism,
            subtasks: (0..operator.parallelism)
                .map(|index| states[&SubtaskId { operator: operator.id, index }].clone())
                .collect(),
        });
        let manifest = Manifest {
            job: JobId(JOB.into()),
            incarnation: self.incarnation,
            epoch: self.epoch,
            triggered_at_ms: self.now_ms(),
            terminal: false,
            max_parallelism: self.plan.max_parallelism,
            operators: operators.collect(),
            models: Default::default(),
            state_description: self.plan.state_description.clone(),
            losses: None,
        };

        self.store.delete_other_checkpoints(&manifest);
        self.manifest = Some(Manifest::decode(&manifest.encode())?);
        self.with_link(Link::commit);
        self.send_control(&TaskControlMessage::Complete(self.epoch));
        Ok(Some(ClusterEvent::Completed(self.epoch)))
    }
}
