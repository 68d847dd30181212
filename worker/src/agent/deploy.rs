//! Turns a plan into the running tasks that are placed on this worker: fuses operators, restores state, starts threads.

mod input_layout;
mod nodes;
mod outputs;
mod plan_analysis;
mod restore;
mod sources;
pub(super) mod stepped;
mod threads;

use super::connector_options::ConnectorOptionResolver;
use super::full_disk_notice;
use super::models::DeploymentModels;
use super::scratch::{self, scratch};
use super::stand_ins::StandIns;
use super::wiring::{TaskControlHandle, TaskWiring, operator};
use crate::config::{self, WorkerConfig};
use crate::connector::{BridgeRegistry, SubtaskContext};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::exchange::{GateRegistration, NetworkExchange, RemoteSendQueue};
use crate::metrics::{LabelledMetrics, OperatorMetrics, StallReasons};
use crate::module::LoadedModules;
use crate::operator::BatchBudget;
use crate::state::{DownloadedState, JobStateCopies, StateStoreFactory, StoreRoot, tempdir};
use crate::task::{InputGateTask, ProcessingTimeClock, SourceTask, SteppedTask, TaskEventSender};
use ef_proto::checkpoint::{Manifest, OperatorState};
use ef_proto::features::Feature;
use ef_proto::ids::{DeploymentId, OperatorId, SubtaskId};
use ef_proto::job_config::{JobConfig, JobPriority};
use ef_proto::plan::{EdgeOutput, OperatorKind, Plan, PlanOperator};
use ef_proto::rpc::DeployRequest;
use ef_proto::state_transfer::StateTransfer;
use restore::{assign_states, download_boxed, to_download};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The configuration and shared resources needed to start a job's tasks on this worker.
pub(super) struct DeploymentContext {
    pub id: DeploymentId,
    pub config: WorkerConfig,
    pub clock: ProcessingTimeClock,
    /// Replaces connectors and state stores in a simulation.
    pub stand_ins: Option<Arc<dyn StandIns>>,
    /// The network exchange with other workers. None: all tasks run on this worker.
    pub exchange: Option<Arc<NetworkExchange>>,
    pub bridges: BridgeRegistry,
    pub events: TaskEventSender,
    /// Set if the job will never resume after these tasks end; see `SubtaskContext::last`.
    pub last: Arc<AtomicBool>,
}

/// Resources that a job's tasks on this worker share. Each task drops its reference before it drops its event sender, so all
/// resources are released by the time the event channel closes.
struct DeploymentResources {
    scratch: tempdir::OwnedTempDir,
    _registration: Option<GateRegistration>,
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
}

/// An error, with the id of the operator that caused it.
pub(super) type OperatorFailure = (OperatorId, Error);

/// Starts all tasks of the job that are placed on this worker. If one cannot start, none runs. `root` holds the job's
/// checkpoints, and `local_copies` are this worker's copies of their files.
pub(super) async fn deploy(
    with: DeploymentContext,
    mut command: DeployRequest,
    root: StoreRoot,
    local_copies: Option<JobStateCopies>,
) -> std::result::Result<(Vec<StartedTask>, Vec<LabelledMetrics>, Option<DeploymentModels>), OperatorFailure> {
    let nowhere = |e: Error| (OperatorId(0), e);
    let plan = Plan::decode(&command.plan).map_err(nowhere)?;
    if let (None, Some(what)) = (&command.restore, full_disk_notice::startup_notice(&plan)) {
        tracing::info!("{what}");
    }

    // Register the input channels before downloading state, because other workers may connect to them long before the
    // download ends.
    let (wiring, registration) = TaskWiring::new(&with, &plan, command.placement.clone()).map_err(nowhere)?;
    let modules = plan.modules.clone();
    let modules = tokio::task::spawn_blocking(move || LoadedModules::load(&modules)).await;
    let modules = modules.map_err(|e| nowhere(Error::new(ErrorCode::Internal, format!("deployment: {e}"))))?;
    let scratch = scratch(&with.config.work_dir, &with.id);

    let models = match plan.operators.iter().find(|op| op.kind.uses_registry()) {
        Some(op) if !Feature::Learning.is_built() => return Err((op.id, Feature::Learning.missing())),
        Some(op) => Some(
            DeploymentModels::start(&command, &plan, |subtask| wiring.is_here(subtask))
                .await
                .map_err(|e| (op.id, e))?,
        ),
        None => None,
    };

    let held = DeploymentResources {
        scratch,
        _registration: registration,
        _modules: modules.map_err(nowhere)?,
        models: models.clone(),
    };

    let held = Arc::new(held);
    let transfer = assign_states(command.restore.as_mut(), &plan);
    let mut restored: HashMap<SubtaskId, Vec<DownloadedState>> = HashMap::new();
    let copies = local_copies.clone().zip(command.restore.as_ref().map(|manifest| manifest.epoch));

    for (subtask, old) in to_download(&command, &plan, &wiring) {
        let name = format!("restore-{}-{}-{}", subtask.operator, subtask.index, old.index);
        let part = download_boxed(root.clone(), old, held.scratch.path().join(name), copies.clone()).await;
        restored
            .entry(subtask)
            .or_default()
            .push(part.map_err(|e| (subtask.operator, e.or_kind(ErrorKind::StateStore)))?);
    }

    local_copies.iter().for_each(|copies| copies.pin(&[]));
    // Opening stores and reading model files blocks, so keep it off the async runtime's threads.
    let build = move || Builder::new(&with, &command, &plan, wiring, held, restored, transfer)?.start_threads();
    let built = tokio::task::spawn_blocking(build).await;
    let (started, metered) =
        built.map_err(|e| nowhere(Error::new(ErrorCode::Internal, format!("deployment: {e}"))))??;
    Ok((started, metered, models))
}

struct Builder<'a> {
    with: &'a DeploymentContext,
    command: &'a DeployRequest,
    plan: &'a Plan,
    values: ConnectorOptionResolver<'a>,
    wiring: TaskWiring,
    held: Arc<DeploymentResources>,
    restored: HashMap<SubtaskId, Vec<DownloadedState>>,

    transfer: StateTransfer,
    stores: StateStoreFactory,
    memory_share: usize,
    batch_budget: BatchBudget,
    in_flight: crate::task::InFlightBatches,
    priority: JobPriority,
    /// The number of completed checkpoints that the job retains.
    retained: usize,
    metered: Vec<LabelledMetrics>,
    /// For each subtask, the list in which its connector reports why it makes no progress. It is held here until the
    /// subtask's metrics are created.
    stall_reasons: HashMap<SubtaskId, StallReasons>,
    /// The remote output channels of the task that is being built.
    outlets: Vec<Arc<RemoteSendQueue>>,
}

/// A task that is ready for its first step.
struct BuiltTask {
    root: SubtaskId,
    control: TaskControlHandle,
    task: Box<dyn SteppedTask>,
    subtasks: Vec<SubtaskId>,
}

enum Task {
    Source(Box<SourceTask>),
    Gated(Box<InputGateTask>),
}

impl<'a> Builder<'a> {
    fn new(
        with: &'a DeploymentContext,
        command: &'a DeployRequest,
        plan: &'a Plan,
        wiring: TaskWiring,
        held: Arc<DeploymentResources>,
        restored: HashMap<SubtaskId, Vec<DownloadedState>>,
        transfer: StateTransfer,
    ) -> std::result::Result<Builder<'a>, OperatorFailure> {
        let backend = config::backend(&plan.config).map_err(|e| (OperatorId(0), e))?;
        let memory_bytes = share(with.config.memory_bytes, command.slots, with.config.slots);
        let stores = StateStoreFactory::open(backend, held.scratch.path(), memory_bytes, with.id.incarnation);
        let memory_share =
            stores.hot_bytes(memory_bytes) as usize / keyed_here(plan, |subtask| wiring.is_here(subtask)).max(1);
        let (metered, stall_reasons, outlets) = Default::default();
        let options = JobConfig::parse(&plan.config).map_err(|e| (OperatorId(0), Error::invalid(e.to_string())))?;
        let retained = options.checkpoints.config(None).retained;

        Ok(Builder {
            with,
            command,
            plan,
            values: ConnectorOptionResolver::new(&with.config, &plan.given),
            wiring,
            held,
            restored,
            transfer,
            stores,
            memory_share,
            batch_budget: BatchBudget::of_job(memory_bytes),
            in_flight: Default::default(),
            priority: options.scheduling.priority,
            retained,
            metered,
            stall_reasons,
            outlets,
        })
    }

    fn build_tasks(&mut self) -> std::result::Result<Vec<BuiltTask>, OperatorFailure> {
        let mut tasks = Vec::new();
        for root in self.wiring.roots() {
            let task = self.task(root);
            let hide = |e: Error| (root.operator, e.with_message(self.values.hidden().hide(&e.message)));
            let (control, task, subtasks) = task.map_err(hide)?;
            tasks.push((root, control, task, subtasks));
        }

        let mut built = Vec::new();
        self.link_published_tables();
        for (root, control, task, subtasks) in tasks {
            let task: Box<dyn SteppedTask> = match task {
                Task::Source(mut task) => {
                    self.introduce(root, &mut task).map_err(|error| (root.operator, error))?;
                    task
                }
                Task::Gated(task) => task,
            };
            built.push(BuiltTask { root, control, task, subtasks });
        }
        Ok(built)
    }

    fn task(&mut self, root: SubtaskId) -> Result<(TaskControlHandle, Task, Vec<SubtaskId>)> {
        let op = operator(self.plan, root.operator)?;
        let mut subtasks = Vec::new();
        let task = if let OperatorKind::Source(source) = &op.kind {
            Task::Source(Box::new(self.source(op, source, root, &mut subtasks)?))
        } else {
            let node = self.node(op, root.index, &mut subtasks)?;
            let (gate, inputs) = self.wiring.take_gate(root);

            let mut layout = input_layout::describe_inputs(self.plan, op, root.index, inputs)?;
            if ef_proto::features::Feature::Joins.is_built() && self.awaits_table_load(op) {
                layout.table_end = crate::task::TableEnd::Barrier;
            }
            Task::Gated(Box::new(InputGateTask::new(node, gate, layout, self.with.events.clone())))
        };

        let handle = self.wiring.handle(root, std::mem::take(&mut self.outlets));
        Ok((handle, task, subtasks))
    }

    fn restored_state(&self, id: OperatorId) -> Option<&'a OperatorState> {
        self.command.restore.as_ref().and_then(|manifest: &Manifest| manifest.operators.iter().find(|op| op.id == id))
    }

    fn blobs(&self, id: OperatorId) -> Vec<Vec<u8>> {
        self.restored_state(id).map(|state| state.subtasks.iter().map(|s| s.blob.clone()).collect()).unwrap_or_default()
    }

    fn place(&mut self, table: &str, op: &PlanOperator, index: u32) -> SubtaskContext {
        let stall_reasons = self.no_stall_reasons();
        self.stall_reasons.insert(SubtaskId { operator: op.id, index }, stall_reasons.clone());
        SubtaskContext {
            debloat_target_ms: self.wiring.debloat_target_ms,
            table: table.to_string(),
            index,
            parallelism: op.parallelism,
            job: self.with.id.job.0.clone(),
            operator: op.id,
            incarnation: self.with.id.incarnation.0,
            now_ms: (self.with.clock)(),
            secrets: self.with.config.secrets.clone(),
            scratch: self.held.scratch.path().join(format!("connector-{}-{index}", op.id)),
            room: self.with.config.room.for_priority(self.priority),
            durable: self.with.config.durable_dir.as_ref().map(|directory| {
                let job = scratch::job_name(&self.with.id.job.0);
                directory.join(job).join(op.id.to_string())
            }),
            last: self.with.last.clone(),
            keeps_errors: self.plan.edges.iter().any(|edge| edge.from == op.id && edge.output == EdgeOutput::Errors),
            retained: self.retained,
            bridges: self.with.bridges.clone(),
            stall_reasons,
        }
    }

    /// Creates an empty list of stall reasons, in which a subtask later records why it makes no progress.
    fn no_stall_reasons(&self) -> StallReasons {
        StallReasons::new(self.with.clock.clone(), self.values.hidden())
    }
}

/// Counts the stateful subtasks on this worker, so that memory can be divided before they are built.
fn keyed_here(plan: &Plan, is_here: impl Fn(SubtaskId) -> bool) -> usize {
    let keyed = plan.operators.iter().filter(|op| op.kind.has_state());
    let subtasks = keyed.flat_map(|op| (0..op.parallelism).map(|index| SubtaskId { operator: op.id, index }));
    subtasks.filter(|subtask| is_here(*subtask)).count()
}

/// The share of `memory_bytes` for a job that uses `slots` task slots, on a worker that has `of` slots in total.
fn share(memory_bytes: u64, slots: u32, of: u32) -> u64 {
    let of = of.max(1);
    (u128::from(memory_bytes) * u128::from(slots.clamp(1, of)) / u128::from(of)) as u64
}

#[cfg(test)]
mod tests;
