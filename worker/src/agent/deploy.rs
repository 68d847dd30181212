//! Turns a plan into the running tasks that are placed on this worker: fuses operators, restores state, starts threads.
//!
//! A *deployment* is one run of a job's tasks. "Fused" is what Flink calls chained, and a task is identified by its
//! *root*, the subtask of its first operator. The submodules add the methods of `TaskBuilder` for each part of a task.

mod input_layout;
mod nodes;
mod outputs;
mod plan_analysis;
mod restore;
mod sources;
pub(super) mod stepped;
mod threads;

use super::connector_options::ConnectorOptionResolver;
use super::models::DeploymentModels;
use super::scratch::{self, deployment_scratch_dir};
use super::stand_ins::StandIns;
use super::wiring::{TaskControlHandle, TaskWiring, find_operator};
use super::{NO_OPERATOR, full_disk_notice};
use crate::config::{self, WorkerConfig};
use crate::connector::{BridgeRegistry, SubtaskContext};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::exchange::{GateRegistration, NetworkExchange, RemoteSendQueue};
use crate::memory_pool::{MemoryAccount, MemoryPool, Reclaim};
use crate::metrics::{LabelledMetrics, OperatorMetrics, StallReasons};
use crate::module::LoadedModules;
use crate::operator::BatchBudget;
use crate::state::{DownloadedState, JobStateCopies, StateStoreFactory, StoreRoot, WorkerMemory, tempdir};
use crate::task::{InputGateTask, ProcessingTimeClock, SourceTask, SteppedTask, TaskEventSender};
use ef_proto::checkpoint::{Manifest, OperatorState};
use ef_proto::features::Feature;
use ef_proto::ids::{DeploymentId, OperatorId, SubtaskId};
use ef_proto::job_config::{JobConfig, JobPriority};
use ef_proto::plan::{EdgeOutput, OperatorKind, Plan, PlanOperator};
use ef_proto::rpc::DeployRequest;
use ef_proto::state_transfer::StateTransfer;
use restore::{assign_states_to_operators, download_boxed, list_states_to_download};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The configuration and shared resources needed to start a job's tasks on this worker.
pub(super) struct DeploymentContext {
    pub id: DeploymentId,
    pub config: WorkerConfig,
    pub memory: WorkerMemory,
    pub clock: ProcessingTimeClock,
    /// Replaces connectors and state stores in a simulation.
    pub stand_ins: Option<Arc<dyn StandIns>>,
    /// The network exchange with other workers. None: all tasks run on this worker.
    pub exchange: Option<Arc<NetworkExchange>>,
    /// The shared state of the connectors that carry rows between edge sites and their parent.
    pub bridges: BridgeRegistry,
    pub events: TaskEventSender,
    /// Set if the job will never resume after these tasks end; see `SubtaskContext::is_last_run`.
    pub is_final_run: Arc<AtomicBool>,
}

/// Resources that a job's tasks on this worker share. Each task drops its reference before it drops its event sender,
/// so all resources are released by the time the event channel closes.
struct DeploymentResources {
    scratch: tempdir::OwnedTempDir,
    /// Held so that other workers can reach the input gates.
    _registration: Option<GateRegistration>,
    /// Held so that the channels' credit is not lent to operators.
    _channel_memory: Option<MemoryAccount>,
    /// Held so that the modules of user-defined functions stay loaded.
    _modules: LoadedModules,
    /// None if the job does not use the model registry.
    models: Option<DeploymentModels>,
}

/// A handle to a running task's thread.
pub(super) struct StartedTask {
    pub control: TaskControlHandle,
    /// The operator subtasks that the task runs.
    pub subtasks: Vec<SubtaskId>,
    /// The metrics of the task's first operator. The time that the whole task spends is recorded there too.
    pub metrics: Arc<OperatorMetrics>,
    /// Whether any task of the deployment has failed or been cancelled.
    pub has_any_exited: Arc<AtomicBool>,
}

/// An error, with the id of the operator that caused it.
pub(super) type OperatorFailure = (OperatorId, Error);

/// Starts all tasks of the job that are placed on this worker. If one cannot start, none runs. `local_copies` are this
/// worker's copies of the files in `checkpoint_store`.
pub(super) async fn restore_and_start_tasks(
    context: DeploymentContext,
    mut request: DeployRequest,
    checkpoint_store: StoreRoot,
    local_copies: Option<JobStateCopies>,
) -> std::result::Result<(Vec<StartedTask>, Vec<LabelledMetrics>, Option<DeploymentModels>), OperatorFailure> {
    let plan = Plan::decode(&request.plan).map_err(failure_without_operator)?;
    if request.restore.is_none()
        && let Some(notice) = full_disk_notice::describe_full_disk_behavior(&plan)
    {
        tracing::info!("{notice}");
    }

    let memory_bytes = compute_memory_share(context.config.memory_bytes, request.slots, context.config.slots);
    // Register the input channels before downloading state, because other workers may connect to them long before the
    // download ends.
    let (wiring, registration) =
        TaskWiring::new(&context, &plan, request.placement.clone(), memory_bytes).map_err(failure_without_operator)?;

    let modules = plan.modules.clone();
    let loaded_modules =
        tokio::task::spawn_blocking(move || LoadedModules::load(&modules)).await.map_err(failure_from_join_error)?;
    let scratch_dir = deployment_scratch_dir(&context.config.work_dir, &context.id);

    let models = match plan.operators.iter().find(|op| op.kind.uses_registry()) {
        Some(op) if !Feature::Learning.is_built() => return Err((op.id, Feature::Learning.missing())),
        Some(op) => {
            let loading = DeploymentModels::open_and_load_initial_models(&request, &plan, |subtask| {
                wiring.is_on_this_worker(subtask)
            });
            Some(loading.await.map_err(|e| (op.id, e))?)
        }
        None => None,
    };

    // A small job's credit may be larger, but is rarely used: a thousand such jobs must not claim the whole pool.
    let channel_memory = context.memory.pool.open_account(0, Reclaim::Never);
    channel_memory.report_usage(wiring.total_credit_bytes.min((memory_bytes / 8) as usize));

    let resources = Arc::new(DeploymentResources {
        scratch: scratch_dir,
        _channel_memory: Some(channel_memory),
        _registration: registration,
        _modules: loaded_modules.map_err(failure_without_operator)?,
        models: models.clone(),
    });

    let transfer = assign_states_to_operators(request.restore.as_mut(), &plan);
    let mut downloaded_states: HashMap<SubtaskId, Vec<DownloadedState>> = HashMap::new();
    let restored_epoch = request.restore.as_ref().map(|manifest| manifest.epoch);
    let copies = local_copies.clone().zip(restored_epoch);
    for (subtask, state) in list_states_to_download(&request, &plan, &wiring) {
        let name = format!("restore-{}-{}-{}", subtask.operator, subtask.index, state.index);
        let downloaded =
            download_boxed(checkpoint_store.clone(), state, resources.scratch.path().join(name), copies.clone())
                .await
                .map_err(|e| (subtask.operator, e.or_kind(ErrorKind::StateStore)))?;
        downloaded_states.entry(subtask).or_default().push(downloaded);
    }

    // Files that were downloaded ahead of this deployment have now been restored, so they may be deleted again.
    if let Some(copies) = &local_copies {
        let still_needed_files = &[];
        copies.protect_from_deletion(still_needed_files);
    }

    // Opening stores and reading model files blocks, so keep it off the async runtime's threads.
    let building = tokio::task::spawn_blocking(move || {
        TaskBuilder::new(&context, &request, &plan, wiring, resources, downloaded_states, transfer)?.start_threads()
    });
    let (started, metrics) = building.await.map_err(failure_from_join_error)??;
    Ok((started, metrics, models))
}

/// A failure of the whole deployment, for which no operator is to blame.
pub(super) fn failure_without_operator(error: Error) -> OperatorFailure {
    (NO_OPERATOR, error)
}

pub(super) fn failure_from_join_error(error: tokio::task::JoinError) -> OperatorFailure {
    failure_without_operator(Error::new(ErrorCode::Internal, format!("deployment: {error}")))
}

/// Builds the tasks of one deployment from its plan and its downloaded state.
struct TaskBuilder<'a> {
    context: &'a DeploymentContext,
    request: &'a DeployRequest,
    plan: &'a Plan,
    option_resolver: ConnectorOptionResolver<'a>,
    wiring: TaskWiring,
    resources: Arc<DeploymentResources>,
    downloaded_states: HashMap<SubtaskId, Vec<DownloadedState>>,

    /// How operators inherit state if the job's SQL has changed since the checkpoint.
    state_transfer: StateTransfer,
    stores: StateStoreFactory,
    memory_pool: MemoryPool,
    stateful_subtasks: usize,
    /// The bytes of the pool that are guaranteed to each stateful subtask.
    memory_share: usize,
    batch_budget: BatchBudget,
    in_flight: crate::task::InFlightBatches,
    priority: JobPriority,
    /// The number of completed checkpoints that the job retains.
    retained_checkpoints: usize,
    subtask_metrics: Vec<LabelledMetrics>,
    /// For each subtask, the list in which its connector reports why it makes no progress. It is held here until the
    /// subtask's metrics are created.
    stall_reasons: HashMap<SubtaskId, StallReasons>,
    /// The remote output channels of the task that is being built.
    send_queues: Vec<Arc<RemoteSendQueue>>,
}

/// A task that is ready for its first step.
struct BuiltTask {
    root: SubtaskId,
    control: TaskControlHandle,
    task: Box<dyn SteppedTask>,
    subtasks: Vec<SubtaskId>,
}

/// A task reads either from a connector, or from other tasks through an input gate.
enum Task {
    Source(Box<SourceTask>),
    Gated(Box<InputGateTask>),
}

impl<'a> TaskBuilder<'a> {
    fn new(
        context: &'a DeploymentContext,
        request: &'a DeployRequest,
        plan: &'a Plan,
        wiring: TaskWiring,
        resources: Arc<DeploymentResources>,
        restored: HashMap<SubtaskId, Vec<DownloadedState>>,
        transfer: StateTransfer,
    ) -> std::result::Result<TaskBuilder<'a>, OperatorFailure> {
        let backend = config::backend(&plan.config).map_err(failure_without_operator)?;
        let memory_bytes = compute_memory_share(context.config.memory_bytes, request.slots, context.config.slots);
        let stores =
            StateStoreFactory::open(backend, resources.scratch.path(), &context.memory, context.id.incarnation);
        let stateful_subtasks = count_local_stateful_subtasks(plan, |subtask| wiring.is_on_this_worker(subtask));
        let memory_share = stores.operator_memory_bytes(memory_bytes) as usize / stateful_subtasks.max(1);

        let options =
            JobConfig::parse(&plan.config).map_err(|e| failure_without_operator(Error::invalid(e.to_string())))?;
        let retained = options.checkpoints.config(None).retained;
        let deferred_options = &plan.given;

        Ok(TaskBuilder {
            context,
            request,
            plan,
            option_resolver: ConnectorOptionResolver::new(&context.config, deferred_options).with_credentials_of(plan),
            wiring,
            resources,
            downloaded_states: restored,
            state_transfer: transfer,
            stores,
            stateful_subtasks,
            memory_pool: context.memory.pool.clone(),
            memory_share,
            batch_budget: BatchBudget::from_job_memory(memory_bytes),
            in_flight: Default::default(),
            priority: options.scheduling.priority,
            retained_checkpoints: retained,
            subtask_metrics: Vec::new(),
            stall_reasons: HashMap::new(),
            send_queues: Vec::new(),
        })
    }

    fn build_tasks(&mut self) -> std::result::Result<Vec<BuiltTask>, OperatorFailure> {
        let mut tasks = Vec::new();
        for root in self.wiring.list_task_roots() {
            let (control, task, subtasks) =
                self.build_task(root).map_err(|error| self.redact_start_failure(root.operator, error))?;
            tasks.push((root, control, task, subtasks));
        }

        // Sources and sinks can be linked only now that the metrics of all subtasks exist.
        let mut built = Vec::new();
        self.link_published_tables_to_sources();
        for (root, control, task, subtasks) in tasks {
            let task: Box<dyn SteppedTask> = match task {
                Task::Source(mut task) => {
                    self.link_source_to_other_sources(root, &mut task).map_err(|error| (root.operator, error))?;
                    task
                }
                Task::Gated(task) => task,
            };
            let task = self.wiring.attach_output_buffers(task, &subtasks);
            built.push(BuiltTask { root, control, task, subtasks });
        }
        Ok(built)
    }

    fn build_task(&mut self, root: SubtaskId) -> Result<(TaskControlHandle, Task, Vec<SubtaskId>)> {
        let op = find_operator(self.plan, root.operator)?;
        let mut subtasks = Vec::new();
        let task = if let OperatorKind::Source(source) = &op.kind {
            Task::Source(Box::new(self.build_source_task(op, source, root, &mut subtasks)?))
        } else {
            let node = self.build_node(op, root.index, &mut subtasks)?;
            let (gate, inputs) = self.wiring.take_gate(root);

            let mut layout = input_layout::describe_inputs(self.plan, op, root.index, inputs)?;
            if Feature::Joins.is_built() && self.awaits_table_load(op) {
                layout.table_end = input_layout::choose_loading_table_end(self.plan, op);
            }
            Task::Gated(Box::new(InputGateTask::new(node, gate, layout, self.context.events.clone())))
        };

        let handle = self.wiring.create_control_handle(root, std::mem::take(&mut self.send_queues));
        Ok((handle, task, subtasks))
    }

    fn find_restored_state(&self, id: OperatorId) -> Option<&'a OperatorState> {
        self.request.restore.as_ref().and_then(|manifest: &Manifest| manifest.operators.iter().find(|op| op.id == id))
    }

    /// The small, non-keyed state (blob) of each of the operator's subtasks in the restored checkpoint.
    fn list_restored_blobs(&self, id: OperatorId) -> Vec<Vec<u8>> {
        let Some(state) = self.find_restored_state(id) else { return Vec::new() };
        state.subtasks.iter().map(|subtask| subtask.blob.clone()).collect()
    }

    fn create_subtask_context(&mut self, table: &str, op: &PlanOperator, index: u32) -> SubtaskContext {
        let stall_reasons = self.create_empty_stall_reasons();
        self.stall_reasons.insert(SubtaskId { operator: op.id, index }, stall_reasons.clone());

        SubtaskContext {
            debloat_target_ms: self.wiring.debloat_target_ms,
            table: table.to_string(),
            index,
            parallelism: op.parallelism,
            job: self.context.id.job.0.clone(),
            operator: op.id,
            incarnation: self.context.id.incarnation.0,
            now_ms: (self.context.clock)(),
            secrets: self.option_resolver.secrets().clone(),
            scratch: self.resources.scratch.path().join(format!("connector-{}-{index}", op.id)),
            disk_budget: self.context.config.room.for_priority(self.priority),
            durable: self.context.config.durable_dir.as_ref().map(|directory| {
                let job = scratch::job_directory_name(&self.context.id.job.0);
                directory.join(job).join(op.id.to_string())
            }),
            is_last_run: self.context.is_final_run.clone(),
            keeps_errors: self.plan.edges.iter().any(|edge| edge.from == op.id && edge.output == EdgeOutput::Errors),
            retained: self.retained_checkpoints,
            bridges: self.context.bridges.clone(),
            stall_reasons,
        }
    }

    /// Creates an empty list of stall reasons, in which a subtask later records why it makes no progress.
    fn create_empty_stall_reasons(&self) -> StallReasons {
        StallReasons::new(self.context.clock.clone(), self.option_resolver.secrets().clone())
    }
}

/// Counts the stateful subtasks on this worker, so that memory can be divided before they are built.
fn count_local_stateful_subtasks(plan: &Plan, is_local: impl Fn(SubtaskId) -> bool) -> usize {
    plan.operators
        .iter()
        .filter(|op| op.kind.has_state())
        .flat_map(|op| (0..op.parallelism).map(|index| SubtaskId { operator: op.id, index }))
        .filter(|subtask| is_local(*subtask))
        .count()
}

/// The share of `memory_bytes` for a job that uses `job_slots` of the worker's task slots.
fn compute_memory_share(memory_bytes: u64, job_slots: u32, worker_slots: u32) -> u64 {
    let worker_slots = worker_slots.max(1);
    (u128::from(memory_bytes) * u128::from(job_slots.clamp(1, worker_slots)) / u128::from(worker_slots)) as u64
}

#[cfg(test)]
mod tests;
