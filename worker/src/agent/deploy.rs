//! Turns a plan into the running tasks that are placed on this worker: fuses operators, restores state, starts threads.

mod input_layout;
mod nodes;
mod sources;
pub(super) mod stepped;

use super::connector_options::ConnectorOptionResolver;
use super::full_disk_notice;
use super::models::DeploymentModels;
use super::run::panicked;
use super::scratch::{self, scratch};
use super::stand_ins::StandIns;
use super::wiring::{TaskControlHandle, TaskWiring, operator};
use crate::config::{self, WorkerConfig};
use crate::connector::{BridgeRegistry, SubtaskContext};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::exchange::{GateRegistration, KeyGroupPartitioner, NetworkExchange, OutputChannel, RemoteSendQueue};
use crate::metrics::{LabelledMetrics, OperatorMetrics, OperatorRole, StallReasons, WithheldMessages, runs_task};
use crate::module::LoadedModules;
use crate::operator::BatchBudget;
use crate::state::{DownloadedState, JobStateCopies, StateStoreFactory, StoreRoot, download, tempdir};
use crate::task::{
    ExchangeOutput, InputGateTask, OperatorOutputs, OutputEdge, OutputTarget, ProcessingTimeClock, SourceTask,
    SteppedTask, TaskControlMessage, TaskEventSender, TaskExit, TaskToAgentEvent, run_on_thread,
};
use ef_proto::checkpoint::{Manifest, OperatorState, SubtaskState};
use ef_proto::connector::SinkConnector;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{DeploymentId, Epoch, OperatorId, SubtaskId};
use ef_proto::job_config::{JobConfig, JobPriority};
use ef_proto::keys::range_of;
use ef_proto::placement::Tier;
use ef_proto::plan::{self, EdgeOutput, OperatorKind, Plan, PlanOperator};
use ef_proto::rpc::DeployRequest;
use ef_proto::schema::DataType;
use ef_proto::state_transfer::{StateTransfer, plan_state_transfer};
use std::collections::HashMap;
use std::ops::Range;
use std::path::PathBuf;
use std::pin::Pin;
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

/// Wraps `download` in a boxed future, because the compiler cannot otherwise prove that a future with its streams is `Send`.
fn download_boxed(
    root: StoreRoot,
    old: SubtaskState,
    directory: PathBuf,
    copies: Option<(JobStateCopies, Epoch)>,
) -> Pin<Box<dyn Future<Output = Result<DownloadedState>> + Send>> {
    Box::pin(async move { download(&root, old, directory, copies).await })
}

/// Lists the checkpointed state to download: pairs each subtask on this worker with each checkpointed subtask whose key
/// groups it takes over.
fn to_download(command: &DeployRequest, plan: &Plan, wiring: &TaskWiring) -> Vec<(SubtaskId, SubtaskState)> {
    let mut wanted = Vec::new();
    for state in command.restore.iter().flat_map(|manifest| &manifest.operators) {
        let Some(op) = plan.operator(state.id) else { continue };
        let subtasks = (0..op.parallelism).map(|index| SubtaskId { operator: op.id, index });
        let is_connector = matches!(op.kind, OperatorKind::Sink(_) | OperatorKind::Source(_));
        for subtask in subtasks.filter(|subtask| wiring.is_here(*subtask)) {
            let range = range_of(subtask.index, op.parallelism, plan.max_parallelism);
            let old = state.subtasks.iter().filter(|old| {
                if is_connector {
                    // A sink's state files hold rows that it has not published. They go to the subtask that wrote them or,
                    // after rescaling, to the subtask that replaces it.
                    !old.keyed.is_empty() && old.index % op.parallelism == subtask.index
                } else {
                    overlaps(&old.key_groups, &range)
                }
            });
            wanted.extend(old.map(|old| (subtask, old.clone())));
        }
    }
    wanted
}

fn overlaps(a: &Range<u16>, b: &Range<u16>) -> bool {
    a.start < b.end && b.start < a.end
}

/// Files the restored state under the ids of the plan's operators.
fn assign_states(restore: Option<&mut Manifest>, plan: &Plan) -> StateTransfer {
    let Some(manifest) = restore else { return StateTransfer::default() };
    let transfer = plan_state_transfer(manifest, plan);
    transfer.assign_states(manifest);
    transfer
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

    fn start_threads(mut self) -> std::result::Result<(Vec<StartedTask>, Vec<LabelledMetrics>), OperatorFailure> {
        let mut started: Vec<StartedTask> = Vec::new();
        for BuiltTask { root, control, task, subtasks } in self.build_tasks()? {
            let clock = self.with.clock.clone();
            let events = self.with.events.clone();
            let held = self.held.clone();
            let hidden = self.values.hidden();
            let name = self.plan.operator(root.operator).map_or("", |op| op.name.as_str());
            let thread = std::thread::Builder::new().name(format!("{name}/{}", root.index));

            // The `job` field of this tracing span routes the task's log lines to the job's log.
            let span = tracing::info_span!("task", job = %self.with.id.job, operator = name, subtask = root.index);
            let metrics = self.metered.iter().find(|of| of.subtask == root).map(|of| of.metrics.clone());
            let metrics = metrics.unwrap_or_else(OperatorMetrics::new);
            let first = metrics.clone();
            let priority = self.priority;
            let private_operators = self.list_private_operators();

            let run = move || {
                crate::resources::prioritize_thread(priority);
                let _inside = span.entered();
                let _running = runs_task(first);
                let exit = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run_on_thread(task, &clock)))
                    .unwrap_or_else(|payload| TaskExit::Failed(root.operator, panicked(payload.as_ref())));
                drop(held);

                // A send error is ignored: it means that the receiver of task events has already stopped.
                if let TaskExit::Failed(operator, mut error) = exit {
                    error.message = hidden.hide(&error.message);
                    // A panic is attributed to the task's first operator, whichever has caused it.
                    let is_private = private_operators.contains(&operator)
                        || error.code == ErrorCode::Internal && !private_operators.is_empty();
                    if Feature::Site.is_built() && is_private && error.kind != Some(ErrorKind::DiskFull) {
                        WithheldMessages::new(&operator.to_string()).replace_message(&mut error.message);
                    }
                    let _ = events.blocking_send(TaskToAgentEvent::Failed { operator, error });
                }
            };

            // On error, dropping `started` cancels the tasks that are already running.
            thread.spawn(run).map_err(|e| {
                (root.operator, Error::new(ErrorCode::Unavailable, format!("cannot start a thread for {name}: {e}")))
            })?;
            started.push(StartedTask { control, subtasks, metrics });
        }
        Ok((started, self.metered))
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

    /// The operators whose error messages must not leave this machine.
    fn list_private_operators(&self) -> Vec<OperatorId> {
        if !Feature::Site.is_built() {
            return Vec::new();
        }
        self.plan.operators.iter().map(|op| op.id).filter(|id| self.plan.has_withheld_errors(*id)).collect()
    }

    /// Creates an empty list of stall reasons, in which a subtask later records why it makes no progress.
    fn no_stall_reasons(&self) -> StallReasons {
        StallReasons::new(self.with.clock.clone(), self.values.hidden())
    }

    fn meter(&mut self, op: &PlanOperator, subtask: SubtaskId) -> Arc<OperatorMetrics> {
        // Every subtask can report why it is stalled, even one without a connector, because the upload of its state can stall.
        let stall_reasons = self.stall_reasons.remove(&subtask).unwrap_or_else(|| self.no_stall_reasons());
        let metrics = OperatorMetrics::with(stall_reasons);
        let role = match &op.kind {
            OperatorKind::Source(source) => OperatorRole::Source { table: source.table.clone() },
            OperatorKind::Sink(sink) => OperatorRole::Sink { table: sink.table.clone() },
            _ => OperatorRole::Operator,
        };
        if Feature::Site.is_built() && self.plan.has_withheld_errors(op.id) {
            metrics.withheld.get_or_init(|| WithheldMessages::new(&op.name));
        }

        if CLUSTER && let Some((_, changelog)) = op.kind.sampled() {
            let is_query = matches!(&op.kind, OperatorKind::Sink(sink) if sink.connector == SinkConnector::Stdout);
            let is_previewed = self.with.id.job.is_preview() && matches!(role, OperatorRole::Sink { .. });
            metrics.tap.attach(&op.schema, changelog, is_query || is_previewed);
            metrics.tap.withhold_columns(self.plan.list_withheld_columns(op.id));
            let mut image_sources = self.plan.operators.iter().filter(|op| op.kind.reads_images()).peekable();
            if image_sources.peek().is_some() && op.schema.fields.iter().any(|field| field.ty == DataType::Bytes) {
                // A table keeps its tier only if the coordinator is not at its site.
                metrics
                    .tap
                    .has_images(image_sources.all(|op| op.constraint.tier.is_none_or(|tier| tier == Tier::Cloud)));
            }
        }

        self.metered.push(LabelledMetrics { subtask, name: op.name.clone(), role, metrics: metrics.clone() });
        metrics
    }

    fn outputs(
        &mut self,
        op: &'a PlanOperator,
        subtask: SubtaskId,
        subtasks: &mut Vec<SubtaskId>,
    ) -> Result<OperatorOutputs> {
        let metrics = self.meter(op, subtask);
        let mut outs = Vec::new();
        for (position, edge) in self.plan.edges.iter().enumerate().filter(|(_, edge)| edge.from == op.id) {
            let to = operator(self.plan, edge.to)?;
            let target = if self.plan.is_fused(edge) {
                OutputTarget::Node(Box::new(self.node(to, subtask.index, subtasks)?))
            } else {
                OutputTarget::Exchange(self.exchange(position, to, subtask)?)
            };
            outs.push(OutputEdge { output: edge.output, target, is_muted: self.transfer.rebuild.muted.contains(edge) });
        }
        Ok(OperatorOutputs { operator: op.id, outs, metrics, now_ms: (self.with.clock)() })
    }

    fn exchange(&mut self, position: usize, to: &PlanOperator, subtask: SubtaskId) -> Result<ExchangeOutput> {
        let mut channels = |targets| -> Result<Vec<OutputChannel<TaskControlMessage>>> {
            self.wiring.senders(self.with, self.plan, position, subtask.index, targets, &mut self.outlets)
        };
        let mut one = |target| Ok(ExchangeOutput::One(channels(target..target + 1)?.remove(0)));

        match &self.plan.edges[position].exchange {
            plan::ExchangeStrategy::Forward => one(subtask.index),
            plan::ExchangeStrategy::Gather => one(0),
            plan::ExchangeStrategy::Hash(_) if to.parallelism == 1 => one(0),
            plan::ExchangeStrategy::Hash(keys) => {
                let partitioner = KeyGroupPartitioner::new(keys.clone(), to.parallelism, self.plan.max_parallelism);
                Ok(ExchangeOutput::Hash(partitioner, channels(0..to.parallelism)?))
            }
            plan::ExchangeStrategy::Broadcast => Ok(ExchangeOutput::All(channels(0..to.parallelism)?)),
            plan::ExchangeStrategy::Rebalance => {
                let channels = channels(0..to.parallelism)?;
                Ok(ExchangeOutput::Rebalance { next: subtask.index as usize, channels })
            }
        }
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
