//! The controller ("agent") of one run of a job's tasks on this worker. It turns coordinator commands into control
//! messages for the tasks, and task events into snapshot uploads and reports to the coordinator.
//!
//! The run can be cancelled at any time, even while its state is being restored. `Stopped` is reported once all task
//! threads, and any thread that is still building tasks, have ended.

mod packing;
#[cfg(test)]
mod tests;
mod uploads;

use super::NO_OPERATOR;
use super::deploy::{
    DeploymentContext, OperatorFailure, StartedTask, failure_from_join_error, failure_without_operator,
    restore_and_start_tasks,
};
use super::models::DeploymentModels;
use crate::config::WorkerConfig;
use crate::connector::BridgeRegistry;
use crate::connector::sync::lock;
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::exchange::NetworkExchange;
use crate::metrics::LabelledMetrics;
use crate::model::ModelGeneration;
use crate::state::{JobStateCopies, StoreRoot};
use crate::task::{ProcessingTimeClock, TaskControlMessage, TaskToAgentEvent};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{DeploymentId, Epoch, JobId, OperatorId};
use ef_proto::model::ModelAssignment;
use ef_proto::plan::Plan;
use ef_proto::rpc::{AgentCommand, DeployRequest, DeploymentReport};
use ef_store::{RetryBudget, StoreLocation, StoreOptions};
use packing::{PackedOperator, list_packed_operators};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle};
use tracing::Instrument;

/// Capacity of the command and event queues. The messages are small; rows do not pass through here.
const QUEUE_CAPACITY: usize = 1024;

/// The channels for sending commands to one job's tasks on this worker and for receiving their reports.
pub struct AgentHandle {
    pub commands: mpsc::Sender<AgentCommand>,
    pub reports: mpsc::Receiver<DeploymentReport>,
    /// The deployed job's metrics; empty until it is deployed.
    pub subtask_metrics: Arc<Mutex<Vec<LabelledMetrics>>>,
}

/// The configuration and shared resources needed to run a job's tasks on this worker.
#[derive(Clone)]
pub struct AgentContext {
    pub config: WorkerConfig,
    pub memory: crate::state::WorkerMemory,
    pub clock: ProcessingTimeClock,
    /// The network exchange with other workers, shared by all jobs. None if there are no other workers.
    pub exchange: Option<Arc<NetworkExchange>>,
    pub bridges: BridgeRegistry,
    /// This worker's copies of the job's state files. None if it keeps none.
    pub copies: Option<JobStateCopies>,
}

/// Controls one run of a job's tasks on this worker: starts and cancels them, relays checkpoint messages and uploads
/// snapshots.
pub struct DeploymentAgent {
    id: DeploymentId,
    agent_context: AgentContext,
    reports: mpsc::Sender<DeploymentReport>,
    /// The sender for task events. It is moved to the job's tasks, so the channel closes when the last task has exited.
    task_event_sender: Option<mpsc::Sender<TaskToAgentEvent>>,
    subtask_metrics: Arc<Mutex<Vec<LabelledMetrics>>>,
    /// Set if the job will never resume after these tasks end; see `SubtaskContext::is_last_run`.
    is_final_run: Arc<AtomicBool>,
    stage: AgentStage,
    packed_operators: Vec<PackedOperator>,
    /// The job's next set of model versions, while it is being loaded in the background.
    pending_model_load: Option<PendingModelLoad>,
    /// Whether the tasks have already failed or been cancelled. Later errors are only consequences of that.
    is_stopping: bool,
}

/// The generation number of a set of model versions, and the future that loads them.
struct PendingModelLoad {
    generation: u32,
    loading: Pin<Box<dyn Future<Output = Result<ModelGeneration>> + Send>>,
}

enum AgentStage {
    Idle,
    /// State is being restored and tasks are being started. Task events are not handled until all tasks run.
    Starting(JoinHandle<std::result::Result<DeployedTasks, OperatorFailure>>),
    Deployed {
        job: DeployedTasks,
        /// In-flight uploads; at most one per subtask and checkpoint.
        uploads: Vec<(Epoch, AbortHandle)>,
    },
    /// The job's tasks have ended, or were never started.
    Gone,
}

struct DeployedTasks {
    checkpoint_store: StoreRoot,
    tasks: Vec<StartedTask>,
    subtask_metrics: Vec<LabelledMetrics>,
    models: Option<Box<DeploymentModels>>,
}

impl DeploymentAgent {
    /// Spawns, on the current tokio runtime, the controller (agent) for one run of a job's tasks on this worker.
    pub fn start(id: DeploymentId, agent_context: AgentContext) -> AgentHandle {
        let (commands, commands_rx) = mpsc::channel(QUEUE_CAPACITY);
        let (reports, reports_rx) = mpsc::channel(QUEUE_CAPACITY);
        let (task_events, task_events_rx) = mpsc::channel(QUEUE_CAPACITY);
        let metrics = Arc::new(Mutex::new(Vec::new()));
        let span = tracing::info_span!("deployment", job = %id.job, region = id.region, incarnation = %id.incarnation);

        let agent = DeploymentAgent {
            id,
            is_final_run: Arc::new(AtomicBool::new(!agent_context.config.resumable)),
            agent_context,
            reports,
            task_event_sender: Some(task_events),
            subtask_metrics: metrics.clone(),
            stage: AgentStage::Idle,
            packed_operators: Vec::new(),
            pending_model_load: None,
            is_stopping: false,
        };

        tokio::spawn(agent.run(commands_rx, task_events_rx).instrument(span));
        AgentHandle { commands, reports: reports_rx, subtask_metrics: metrics }
    }

    async fn run(
        mut self,
        mut commands: mpsc::Receiver<AgentCommand>,
        mut task_events: mpsc::Receiver<TaskToAgentEvent>,
    ) {
        let mut has_stopped = false;
        loop {
            let accepts_events = self.accepts_task_events() && !has_stopped;
            let reports = tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.handle_command(command),
                    // The sender of commands (the coordinator or the worker's main loop) is gone, and an in-process
                    // channel cannot reconnect.
                    None => break,
                },
                deployed = wait_for_tasks_to_start(&mut self.stage) => self.on_deploy_finished(deployed),
                (generation, loaded) = wait_for_model_load(&mut self.pending_model_load) => self.on_models_loaded(generation, loaded),
                event = task_events.recv(), if accepts_events => match event {
                    Some(event) => self.handle_task_event(event),
                    None => {
                        // Each task holds a sender, so a closed channel means that all have exited.
                        has_stopped = true;
                        self.stage = AgentStage::Gone;
                        vec![DeploymentReport::Stopped]
                    }
                },
            };

            for report in reports {
                if self.reports.send(report).await.is_err() {
                    break;
                }
            }
        }
        self.cancel_tasks_and_uploads();
    }

    /// Whether task events are handled now. They are handled once all tasks run or have ended, but not while tasks are
    /// starting.
    fn accepts_task_events(&self) -> bool {
        matches!(self.stage, AgentStage::Deployed { .. } | AgentStage::Gone)
    }

    fn send_to_all_tasks(&self, message: &TaskControlMessage) {
        if let AgentStage::Deployed { job, .. } = &self.stage {
            job.tasks.iter().for_each(|started| started.control.send_control(message.clone()));
        }
    }

    fn start_sampling(&self, operator: OperatorId, rows: u32) {
        for labelled in lock(&self.subtask_metrics).iter().filter(|labelled| labelled.subtask.operator == operator) {
            labelled.metrics.tap.start_sampling(rows);
            labelled.metrics.result.start_watching();
        }

        // A task without input may be asleep, and reports its result only on a tick.
        if let AgentStage::Deployed { job, .. } = &self.stage {
            job.tasks.iter().for_each(|started| started.control.wake_task());
        }
    }

    fn handle_command(&mut self, command: AgentCommand) -> Vec<DeploymentReport> {
        match command {
            AgentCommand::Deploy(deploy) => self.start_deploying(*deploy),
            // These commands are ignored while the tasks are starting; the coordinator does not send them then.
            AgentCommand::Prepare(assignment) => self.start_loading_models(assignment),
            AgentCommand::Trigger { epoch, generation } => self.trigger_checkpoint(epoch, generation),
            AgentCommand::Complete { epoch } => {
                self.send_to_all_tasks(&TaskControlMessage::Complete(epoch));
                self.prune_local_copies(move |copies| copies.delete_copies_older_than(epoch));
            }
            AgentCommand::Abort { epoch } => {
                self.prune_local_copies(move |copies| copies.delete_copies_of_aborted_checkpoint(epoch));
                self.abort_uploads_up_to(epoch);
                self.send_to_all_tasks(&TaskControlMessage::Abort(epoch));
            }
            // A user wants to view sample rows. A standalone binary (`CLUSTER` is false) omits that feature.
            AgentCommand::Sample { operator, rows } if CLUSTER => self.start_sampling(operator, rows),
            AgentCommand::Sample { .. } => {}
            AgentCommand::Stop { drain } => self.send_to_all_tasks(&TaskControlMessage::Stop { drain }),
            AgentCommand::Cancel => self.cancel_tasks_and_uploads(),
            // Like `Cancel`, but the job will never resume, so the local copies of all its checkpoints are obsolete.
            AgentCommand::End => {
                self.is_final_run.store(true, Ordering::Release);
                self.prune_local_copies(|copies| copies.delete_copies_older_than(Epoch(u64::MAX)));
                self.cancel_tasks_and_uploads();
            }
        }

        Vec::new()
    }

    fn trigger_checkpoint(&self, epoch: Epoch, generation: u32) {
        if let AgentStage::Deployed { job, .. } = &self.stage {
            job.tasks.iter().for_each(|started| started.metrics.time.record_checkpoint_trigger(epoch.0));
        }
        self.send_to_all_tasks(&TaskControlMessage::Trigger(epoch, generation));
    }

    /// The local copies of the job's state files, if the job can have any.
    fn local_state_copies(&self) -> Option<JobStateCopies> {
        if cfg!(feature = "rocksdb") { self.agent_context.copies.clone() } else { None }
    }

    /// Deletes obsolete local copies of state files, in the background because that can block.
    fn prune_local_copies(&self, delete: impl FnOnce(&JobStateCopies) + Send + 'static) {
        if let Some(copies) = self.local_state_copies().filter(|copies| !copies.is_empty()) {
            tokio::task::spawn_blocking(move || delete(&copies));
        }
    }

    /// Starts loading the ML model versions that the coordinator has newly assigned to the job, replacing any other
    /// load in progress.
    fn start_loading_models(&mut self, assignment: ModelAssignment) {
        let AgentStage::Deployed { job: DeployedTasks { models: Some(models), .. }, .. } = &self.stage else { return };
        let is_repeated =
            self.pending_model_load.as_ref().is_some_and(|pending| pending.generation == assignment.generation);
        if Feature::Learning.is_built() && !is_repeated && !self.is_stopping {
            self.pending_model_load = Some(PendingModelLoad {
                generation: assignment.generation,
                loading: models.load_assigned_models(assignment),
            });
        }
    }

    fn on_models_loaded(&mut self, generation: u32, loaded: Result<ModelGeneration>) -> Vec<DeploymentReport> {
        self.pending_model_load = None;
        let AgentStage::Deployed { job: DeployedTasks { models: Some(models), .. }, .. } = &self.stage else {
            return Vec::new();
        };

        let refusal = match loaded {
            Ok(versions) => {
                models.offer_to_operators(versions);
                None
            }
            Err(error) => Some(error),
        };
        vec![DeploymentReport::Prepared { generation, refusal }]
    }

    /// Cancels all tasks and uploads.
    fn cancel_tasks_and_uploads(&mut self) {
        self.is_stopping = true;
        self.pending_model_load = None;
        // Drop the event sender that new tasks would need, so that a `DeployRequest` that arrives later starts nothing.
        self.task_event_sender = None;

        match std::mem::replace(&mut self.stage, AgentStage::Gone) {
            // Aborting stops a state download. If the tasks are already being built on a blocking thread, that
            // completes, but they are cancelled at once because the result is dropped: see `Drop for StartedTask`.
            AgentStage::Starting(starting) => starting.abort(),
            AgentStage::Deployed { job, uploads } => {
                uploads.iter().for_each(|(_, upload)| upload.abort());
                job.tasks.iter().for_each(|started| started.control.cancel());
                // The stage becomes `Gone` only when the cancelled tasks have exited.
                self.stage = AgentStage::Deployed { job, uploads: Vec::new() };
            }
            AgentStage::Idle | AgentStage::Gone => {}
        }
    }

    fn start_deploying(&mut self, request: DeployRequest) {
        // A duplicate `DeployRequest` is ignored.
        let Some(task_events) = self.task_event_sender.take() else { return };
        if CLUSTER {
            self.packed_operators = list_packed_operators(&request);
        }

        let id = self.id.clone();
        let is_final_run = self.is_final_run.clone();
        let AgentContext { config, memory, clock, exchange, bridges, .. } = self.agent_context.clone();
        let copies = self.local_state_copies();

        self.stage = AgentStage::Starting(tokio::spawn(async move {
            let checkpoint_store = open_job_checkpoint_store(request.plan.clone(), request.state.clone(), &id.job)
                .await
                .map_err(|error| failure_without_operator(error.or_kind(ErrorKind::StateStore)))?;
            let context = DeploymentContext {
                id,
                config,
                memory,
                clock,
                stand_ins: None,
                exchange,
                bridges,
                events: task_events,
                is_final_run,
            };
            let (started, metrics, models) =
                restore_and_start_tasks(context, request, checkpoint_store.clone(), copies).await?;
            Ok(DeployedTasks {
                checkpoint_store,
                tasks: started,
                subtask_metrics: metrics,
                models: models.map(Box::new),
            })
        }));
    }

    fn on_deploy_finished(
        &mut self,
        deployed: std::result::Result<DeployedTasks, OperatorFailure>,
    ) -> Vec<DeploymentReport> {
        match deployed {
            Ok(job) => {
                *lock(&self.subtask_metrics) = job.subtask_metrics.clone();
                self.stage = AgentStage::Deployed { job, uploads: Vec::new() };
                vec![DeploymentReport::Running]
            }
            Err((operator, error)) => {
                self.stage = AgentStage::Gone;
                self.is_stopping = true;
                vec![DeploymentReport::Failed { operator, error: error.or_kind(ErrorKind::Other) }]
            }
        }
    }

    fn handle_task_event(&mut self, event: TaskToAgentEvent) -> Vec<DeploymentReport> {
        match event {
            TaskToAgentEvent::Failed { operator, error } => self.handle_task_failure(operator, error),
            _ if self.is_stopping => Vec::new(),
            TaskToAgentEvent::Snapshot { epoch, nodes } => {
                nodes.into_iter().filter_map(|snapshot| self.upload_and_acknowledge(epoch, snapshot)).collect()
            }
            TaskToAgentEvent::Committed { epoch, subtask } => vec![DeploymentReport::Committed { epoch, subtask }],
            TaskToAgentEvent::CheckpointWanted => vec![DeploymentReport::CheckpointWanted],
            TaskToAgentEvent::Ended { subtasks } => {
                subtasks.into_iter().map(|subtask| DeploymentReport::Ended { subtask }).collect()
            }
        }
    }

    fn handle_task_failure(&mut self, operator: OperatorId, error: Error) -> Vec<DeploymentReport> {
        let is_consequence = self.is_stopping;
        self.cancel_tasks_and_uploads();
        if is_consequence {
            return Vec::new();
        }

        // Report which operator caused the failure. If a network channel between workers broke, no operator is
        // to blame.
        let operator = if error.kind == Some(ErrorKind::BrokenChannel) { NO_OPERATOR } else { operator };
        vec![DeploymentReport::Failed { operator, error: error.or_kind(ErrorKind::Other) }]
    }
}

/// Opens the job's checkpoint location, as given by the coordinator.
pub(super) async fn open_job_checkpoint_store(
    encoded_plan: Vec<u8>,
    location: String,
    job: &JobId,
) -> Result<StoreRoot> {
    let location_for_error = location.clone();
    let job = job.0.clone();
    // Opening a directory on a network file system can block.
    let opening = tokio::task::spawn_blocking(move || {
        let options = StoreOptions::parse(&Plan::decode(&encoded_plan)?.config)?;
        Ok(StoreRoot::open(&StoreLocation::parse(&location)?, &options, RetryBudget::Full)?.below("jobs").below(&job))
    });
    opening.await.map_err(|e| Error::new(ErrorCode::Internal, format!("opening `{location_for_error}`: {e}")))?
}

/// Waits until the tasks have started or failed to start. Never resolves in any other stage.
async fn wait_for_tasks_to_start(stage: &mut AgentStage) -> std::result::Result<DeployedTasks, OperatorFailure> {
    match stage {
        AgentStage::Starting(starting) => starting.await.map_err(failure_from_join_error)?,
        _ => std::future::pending().await,
    }
}

/// Waits until the job's next set of model versions is loaded. Never resolves if none is being loaded.
async fn wait_for_model_load(pending_load: &mut Option<PendingModelLoad>) -> (u32, Result<ModelGeneration>) {
    match pending_load {
        Some(PendingModelLoad { generation, loading }) => (*generation, loading.await),
        None => std::future::pending().await,
    }
}

/// Cancels the task when its handle is dropped, so that no task keeps running unsupervised.
impl Drop for StartedTask {
    fn drop(&mut self) {
        self.control.cancel();
    }
}
