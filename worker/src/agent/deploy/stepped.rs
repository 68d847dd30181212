//! Runs all tasks of a job on the caller's thread. The caller owns the clock, chooses which task runs next, and takes
//! the checkpoints, so a run can be repeated exactly. Tasks, operators and state are those of production.

use super::restore::{assign_states_to_operators, list_states_to_download};
use super::{BuiltTask, DeploymentContext, DeploymentResources, TaskBuilder};
use crate::agent::models::DeploymentModels;
use crate::agent::scratch::deployment_scratch_dir;
use crate::agent::stand_ins::StandIns;
use crate::agent::wiring::TaskWiring;
use crate::config::WorkerConfig;
use crate::error::{Error, ErrorCode, Result};
use crate::exchange::GateInput;
use crate::metrics::LabelledMetrics;
use crate::model::OfferedGeneration;
use crate::module::LoadedModules;
use crate::operator::learn::background::await_fits_on_this_thread as make_model_training_synchronous;
use crate::state::DownloadedState;
use crate::task::{ProcessingTimeClock, TaskControlMessage, TaskExit, TaskInput, TaskToAgentEvent};
use ef_proto::checkpoint::{Manifest, SubtaskState};
use ef_proto::ids::{DeploymentId, SubtaskId};
use ef_proto::plan::{Plan, PlanTask};
use ef_proto::rpc::{DeployRequest, RegionPlacement};
use ef_registry::ModelRegistry;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// More events than one operator reports in one step.
const EVENTS_PER_OPERATOR: usize = 8;

/// A deadline that has always passed.
const DUE_AT_ONCE: i64 = i64::MIN;

/// Everything around a job that runs step by step.
pub struct SteppedEnvironment<'a> {
    pub id: DeploymentId,
    pub config: WorkerConfig,
    pub clock: ProcessingTimeClock,
    /// The test doubles that replace the job's connectors.
    pub stand_ins: Arc<dyn StandIns>,
    /// Replaces each operator's share of the memory. With 0, operators on disk spill after every batch.
    pub memory_share: Option<usize>,
    /// Set if the job restarts while it is being stopped. The value is the `drain` flag of that stop request.
    pub stop: Option<bool>,
    /// Where learners publish their versions, on the current tokio runtime.
    pub registry: ModelRegistry,
    /// The versions that the caller has loaded for the job's operators.
    pub models: OfferedGeneration,
    /// Writes the files of a checkpointed subtask into a new directory.
    pub download: &'a dyn Fn(SubtaskState, PathBuf) -> Result<DownloadedState>,
}

/// The tasks of a job, which advance only in [`SteppedDeployment::step`]. Dropping it kills them.
pub struct SteppedDeployment {
    tasks: Vec<BuiltTask>,
    /// For each task, when it runs even without input.
    deadlines_ms: Vec<i64>,
    events: mpsc::Receiver<TaskToAgentEvent>,
    clock: ProcessingTimeClock,
    pub metrics: Vec<LabelledMetrics>,
    _resources: Arc<DeploymentResources>,
}

impl SteppedDeployment {
    pub fn start(
        plan: &Plan,
        mut restore: Option<Manifest>,
        environment: SteppedEnvironment<'_>,
    ) -> Result<SteppedDeployment> {
        let SteppedEnvironment { id, config, clock, stand_ins, memory_share, stop, registry, models, download } =
            environment;
        let (sender, events) = mpsc::channel(EVENTS_PER_OPERATOR * (plan.operators.len() + 1));
        let context = DeploymentContext {
            id,
            memory: crate::state::WorkerMemory::new(config.memory_bytes),
            config,
            clock: clock.clone(),
            stand_ins: Some(stand_ins),
            exchange: None,
            bridges: Default::default(),
            events: sender,
            is_final_run: Arc::default(),
        };
        let resources = Arc::new(DeploymentResources {
            scratch: deployment_scratch_dir(&context.config.work_dir, &context.id),
            _channel_memory: None,
            _registration: None,
            _modules: LoadedModules::load(&plan.modules)?,
            models: Some(DeploymentModels::new(registry, models)),
        });

        // Model training normally runs in the background, which would make the run depend on timing.
        make_model_training_synchronous();
        let state_transfer = assign_states_to_operators(restore.as_mut(), plan);
        let request = DeployRequest { stop, ..build_single_worker_request(plan, restore) };
        let (wiring, _) = TaskWiring::new(&context, plan, request.placement.clone(), context.config.memory_bytes)?;
        let mut restored: HashMap<SubtaskId, Vec<DownloadedState>> = HashMap::new();
        for (number, (subtask, state)) in list_states_to_download(&request, plan, &wiring).into_iter().enumerate() {
            let directory = resources.scratch.path().join(format!("restore-{number}"));
            restored.entry(subtask).or_default().push(download(state, directory)?);
        }

        let mut builder =
            TaskBuilder::new(&context, &request, plan, wiring, resources.clone(), restored, state_transfer)
                .map_err(|(_, error)| error)?;
        if let Some(memory_share) = memory_share {
            // Little is left to borrow, so that limits change and operators must give memory back.
            builder.memory_pool = crate::memory_pool::MemoryPool::new(2 * memory_share);
            builder.memory_share = memory_share;
        }
        let mut tasks = builder.build_tasks().map_err(|(_, error)| error)?;
        tasks.iter_mut().try_for_each(|built| built.task.start(clock())).map_err(error_from_exit)?;

        let deadlines_ms = vec![DUE_AT_ONCE; tasks.len()];
        Ok(SteppedDeployment {
            tasks,
            deadlines_ms,
            events,
            clock,
            metrics: builder.subtask_metrics,
            _resources: resources,
        })
    }

    /// The first operator subtask of each task. A task's number is its position here.
    pub fn list_task_roots(&self) -> impl ExactSizeIterator<Item = SubtaskId> {
        self.tasks.iter().map(|built| built.root)
    }

    /// Sends a control message to all tasks.
    pub fn send_control(&self, message: &TaskControlMessage) {
        self.tasks.iter().for_each(|built| built.control.send_control(message.clone()));
    }

    /// Ends a task's wait, as when its source has new rows.
    pub fn wake_task(&mut self, task: usize) {
        self.deadlines_ms[task] = DUE_AT_ONCE;
    }

    /// Keeps all tasks from ticking at the present time, until [`SteppedDeployment::request_tick`].
    pub fn hold_ticks(&mut self) {
        let now_ms = (self.clock)();
        self.tasks.iter_mut().for_each(|built| built.task.set_tick_due(false, now_ms));
        self.deadlines_ms.fill(i64::MAX);
    }

    /// Makes a task tick in its next step, even if no time has passed.
    pub fn request_tick(&mut self, task: usize) {
        self.tasks[task].task.set_tick_due(true, (self.clock)());
        self.wake_task(task);
    }

    /// Takes a task's next input, from a channel that is not delayed. None: the task has nothing to do at this time.
    pub fn receive(&self, task: usize, is_delayed: &dyn Fn(usize) -> bool) -> Option<TaskInput> {
        match self.tasks[task].task.receive(Duration::ZERO, is_delayed) {
            GateInput::Timeout if (self.clock)() < self.deadlines_ms[task] => None,
            input => Some(input),
        }
    }

    /// Lets a task handle its input, and returns what it has reported.
    pub fn step(&mut self, task: usize, input: TaskInput) -> Result<Vec<TaskToAgentEvent>> {
        let now_ms = (self.clock)();
        let timeout = self.tasks[task].task.step(input, now_ms).map_err(error_from_exit)?;
        self.deadlines_ms[task] = now_ms + timeout.as_millis() as i64;

        Ok(std::iter::from_fn(|| self.events.try_recv().ok()).collect())
    }
}

/// The request that places all tasks of a plan on one worker.
fn build_single_worker_request(plan: &Plan, restore: Option<Manifest>) -> DeployRequest {
    let mut placement = RegionPlacement::default();
    for subtask in plan.tasks().tasks.iter().flat_map(PlanTask::subtasks) {
        placement.tasks.insert(subtask, placement.here.clone());
    }

    DeployRequest {
        plan: Vec::new(),
        placement,
        restore,
        state: String::new(),
        slots: 1,
        stop: None,
        registry: String::new(),
        models: Default::default(),
    }
}

fn error_from_exit(exit: TaskExit) -> Error {
    match exit {
        TaskExit::Failed(_, error) => error,
        TaskExit::Cancelled => Error::new(ErrorCode::Unavailable, "a task was cancelled"),
    }
}
