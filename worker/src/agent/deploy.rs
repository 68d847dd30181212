//! Turns a plan into the running tasks that are placed on this worker: fuses operators, restores state, starts threads.

use super::connector_options::ConnectorOptionResolver;
use super::full_disk_notice;
use super::models::DeploymentModels;
use super::run::panicked;
use super::scratch::{self, scratch};
use super::wiring::{TaskControlHandle, TaskWiring, input_schemas, operator};
use crate::config::{self, WorkerConfig};
use crate::connector::sync::lock;
use crate::connector::{self, BridgeRegistry, CommitPermit, SinkRestore, SubtaskContext};
use crate::debloat::BufferDebloater;
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::exchange::{GateRegistration, KeyGroupPartitioner, NetworkExchange, OutputChannel, RemoteSendQueue};
use crate::expr::CompiledCalc;
use crate::metrics::{LabelledMetrics, OperatorMetrics, OperatorRole, StallReasons, runs_task};
use crate::module::LoadedModules;
use crate::operator::top_n::{TopNOperator, ranks_only_rise};
use crate::operator::{self, BatchBudget, StateMigration, lookup_join::LookupJoinOperator};
use crate::state::{
    DownloadedState, JobStateCopies, KeyedStateStore, StateStoreFactory, StoreRoot, download, rewrite, tempdir,
};
use crate::task::{
    ExchangeOutput, InputGateTask, OperatorOrSink, OperatorOutputs, OutputEdge, OutputTarget, ParkedLateRows,
    ProcessingTimeClock, SourceEventTime, SourceTask, TaskControlMessage, TaskEventSender, TaskExit, TaskNode,
    TaskToAgentEvent,
};
use crate::time::IdleEventTime;
use ef_proto::checkpoint::{Manifest, OperatorState, SubtaskState};
use ef_proto::connector::SinkConnector;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{DeploymentId, Epoch, OperatorId, SubtaskId};
use ef_proto::job_config::{JobConfig, JobPriority};
use ef_proto::keys::range_of;
use ef_proto::placement::Tier;
use ef_proto::plan::{self, Calc, EdgeOutput, OperatorKind, Plan, PlanOperator, Source, StateInheritance};
use ef_proto::rpc::DeployRequest;
use ef_proto::schema::DataType;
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
    /// The location of the job's checkpoints.
    pub root: StoreRoot,
    /// This worker's copies of the files in `root`. None if it keeps none.
    pub copies: Option<JobStateCopies>,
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

/// Starts all tasks of the job that are placed on this worker. If one cannot start, none runs.
pub(super) async fn deploy(
    with: DeploymentContext,
    mut command: DeployRequest,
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
    let heirs = command.restore.as_mut().map(|manifest| manifest.inherit(&plan)).unwrap_or_default();
    let mut restored: HashMap<SubtaskId, Vec<DownloadedState>> = HashMap::new();
    let copies = with.copies.clone().zip(command.restore.as_ref().map(|manifest| manifest.epoch));
    for (subtask, old) in to_download(&command, &plan, &wiring) {
        let name = format!("restore-{}-{}-{}", subtask.operator, subtask.index, old.index);
        let part = download_boxed(with.root.clone(), old, held.scratch.path().join(name), copies.clone()).await;
        restored
            .entry(subtask)
            .or_default()
            .push(part.map_err(|e| (subtask.operator, e.or_kind(ErrorKind::StateStore)))?);
    }
    with.copies.iter().for_each(|copies| copies.pin(&[]));
    // Opening stores and reading model files blocks, so keep it off the async runtime's threads.
    let build = move || Builder::new(&with, &command, &plan, wiring, held, restored, heirs)?.build();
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
        let is_sink = matches!(op.kind, OperatorKind::Sink(_));
        for subtask in subtasks.filter(|subtask| wiring.is_here(*subtask)) {
            let range = range_of(subtask.index, op.parallelism, plan.max_parallelism);
            let old = state.subtasks.iter().filter(|old| match is_sink {
                // A sink's state files hold rows that it has not published. They go to the subtask that wrote them or,
                // after rescaling, to the subtask that replaces it.
                true => !old.keyed.is_empty() && old.index % op.parallelism == subtask.index,
                false => overlaps(&old.key_groups, &range),
            });
            wanted.extend(old.map(|old| (subtask, old.clone())));
        }
    }
    wanted
}

fn overlaps(a: &Range<u16>, b: &Range<u16>) -> bool {
    a.start < b.end && b.start < a.end
}

/// Whether all sources upstream of an operator are bounded.
fn has_bounded_input(plan: &Plan, op: &PlanOperator) -> bool {
    match &op.kind {
        OperatorKind::Source(source) => source.connector.is_bounded(),
        _ => plan.inputs_of(op.id).filter_map(|edge| plan.operator(edge.from)).all(|op| has_bounded_input(plan, op)),
    }
}

struct Builder<'a> {
    with: &'a DeploymentContext,
    command: &'a DeployRequest,
    plan: &'a Plan,
    values: ConnectorOptionResolver<'a>,
    wiring: TaskWiring,
    held: Arc<DeploymentResources>,
    restored: HashMap<SubtaskId, Vec<DownloadedState>>,
    /// Operators that inherit state from the job as it was before its SQL was changed.
    heirs: Vec<StateInheritance>,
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
        heirs: Vec<StateInheritance>,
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
            heirs,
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

    fn build(mut self) -> std::result::Result<(Vec<StartedTask>, Vec<LabelledMetrics>), OperatorFailure> {
        let mut tasks = Vec::new();
        for root in self.wiring.roots() {
            let task = self.task(root);
            let hide = |e: Error| (root.operator, e.with_message(self.values.hidden().hide(&e.message)));
            let (control, task, subtasks) = task.map_err(hide)?;
            tasks.push((root, control, task, subtasks));
        }
        for (root, _, task, _) in &mut tasks {
            if let Task::Source(task) = task {
                self.introduce(*root, task).map_err(|error| (root.operator, error))?;
            }
        }
        let mut started: Vec<StartedTask> = Vec::new();
        for (root, control, task, subtasks) in tasks {
            let (events, held, hidden) = (self.with.events.clone(), self.held.clone(), self.values.hidden());
            let name = self.plan.operator(root.operator).map_or("", |op| op.name.as_str());
            let thread = std::thread::Builder::new().name(format!("{name}/{}", root.index));
            // The `job` field of this tracing span routes the task's log lines to the job's log.
            let span = tracing::info_span!("task", job = %self.with.id.job, operator = name, subtask = root.index);
            let metrics = self.metered.iter().find(|of| of.subtask == root).map(|of| of.metrics.clone());
            let metrics = metrics.unwrap_or_else(OperatorMetrics::new);
            let (first, priority) = (metrics.clone(), self.priority);
            let run = move || {
                crate::resources::prioritize_thread(priority);
                let _inside = span.entered();
                let _running = runs_task(first);
                let exit = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| match task {
                    Task::Source(task) => task.run(),
                    Task::Gated(task) => task.run(),
                }))
                .unwrap_or_else(|payload| TaskExit::Failed(root.operator, panicked(payload.as_ref())));
                drop(held);
                // A send error is ignored: it means that the receiver of task events has already stopped.
                if let TaskExit::Failed(operator, mut error) = exit {
                    error.message = hidden.hide(&error.message);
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

    /// Gives a source the metrics of the job's other sources in this process.
    fn introduce(&self, root: SubtaskId, task: &mut SourceTask) -> Result<()> {
        let is_copy = |id: OperatorId| self.plan.operator(id).is_some_and(|op| op.kind.copied_table().is_some());
        let is_other = |of: &&LabelledMetrics| {
            let id = of.subtask.operator;
            id != root.operator && matches!(of.role, OperatorRole::Source { .. }) && !is_copy(id)
        };
        task.source.beside(self.metered.iter().filter(is_other).map(|of| of.metrics.clone()).collect());
        for copy in self.plan.copies_joined_by(operator(self.plan, root.operator)?) {
            let here = self.metered.iter().find(|of| of.subtask.operator == copy);
            let apart = "a job that joins a copy of a table must run on one worker of its site; lower its parallelism";
            task.awaited_copies.push(here.ok_or_else(|| Error::invalid(apart))?.metrics.clone());
        }
        Ok(())
    }

    fn task(&mut self, root: SubtaskId) -> Result<(TaskControlHandle, Task, Vec<SubtaskId>)> {
        let op = operator(self.plan, root.operator)?;
        let mut subtasks = Vec::new();
        let task = if let OperatorKind::Source(source) = &op.kind {
            Task::Source(Box::new(self.source(op, source, root, &mut subtasks)?))
        } else {
            let node = self.node(op, root.index, &mut subtasks)?;
            let (gate, inputs) = self.wiring.take_gate(root);
            let (clock, events) = (self.with.clock.clone(), self.with.events.clone());
            let waits = has_bounded_input(self.plan, op);
            // The small table of a broadcast join does not contribute to the task's watermark.
            let timeless = op.kind.shared_input();
            Task::Gated(Box::new(InputGateTask { root: node, gate, inputs, timeless, waits, clock, events }))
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

    /// The positions from which the subtasks of a source resume.
    fn positions(&self, id: OperatorId) -> Vec<Vec<u8>> {
        // A new broadcast table needs all rows of its source, including those that an earlier revision has read.
        let is_new = |op: &&PlanOperator| {
            let is_stateless = !op.kind.has_state() && op.kind.published_stream().is_none();
            is_stateless || self.restored_state(op.id).is_none()
        };
        if self.plan.feeds_only_broadcasts(id) && self.plan.downstream(id).iter().all(is_new) {
            return Vec::new();
        }
        let mut blobs = self.blobs(id);
        if let Some(positions) = &self.with.config.bugs.skip_replay {
            let positions = lock(positions);
            for (index, blob) in (0..).zip(&mut blobs) {
                let known = positions.get(&(self.with.id.job.clone(), SubtaskId { operator: id, index }));
                *blob = known.unwrap_or(blob).clone();
            }
        }
        blobs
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

    fn meter(&mut self, op: &PlanOperator, subtask: SubtaskId) -> Arc<OperatorMetrics> {
        // Every subtask can report why it is stalled, even one without a connector, because the upload of its state can stall.
        let stall_reasons = self.stall_reasons.remove(&subtask).unwrap_or_else(|| self.no_stall_reasons());
        let metrics = OperatorMetrics::with(stall_reasons);
        let role = match &op.kind {
            OperatorKind::Source(source) => OperatorRole::Source { table: source.table.clone() },
            OperatorKind::Sink(sink) => OperatorRole::Sink { table: sink.table.clone() },
            _ => OperatorRole::Operator,
        };
        if CLUSTER && let Some((_, changelog)) = op.kind.sampled() {
            let is_query = matches!(&op.kind, OperatorKind::Sink(sink) if sink.connector == SinkConnector::Stdout);
            let is_previewed = self.with.id.job.is_preview() && matches!(role, OperatorRole::Sink { .. });
            metrics.tap.attach(&op.schema, changelog, is_query || is_previewed);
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

    fn source(
        &mut self,
        op: &'a PlanOperator,
        source: &Source,
        subtask: SubtaskId,
        subtasks: &mut Vec<SubtaskId>,
    ) -> Result<SourceTask> {
        subtasks.push(subtask);
        let clock = self.with.clock.clone();
        let clock: connector::ProcessingClock = Box::new(move || clock());
        let mut positions = self.positions(op.id);
        let (mut parked, mut others) = (ParkedLateRows::default(), ParkedLateRows::default());
        for blob in &mut positions {
            // A source's checkpoint can contain late rows that it has read but not emitted yet ("parked" rows). Subtask
            // 0 takes over all of them.
            let into = if subtask.index == 0 { &mut parked } else { &mut others };
            into.take(blob, &op.schema.to_arrow())?;
        }
        let filled = self.values.source(op.id, source)?;
        let source = filled.as_ref();
        let mut reader = connector::source(source, &self.place(&source.table, op, subtask.index), &positions, clock)?;
        let calc = Calc { filter: None, project: source.project.clone() };
        let event_time = SourceEventTime::new((self.plan, op.id), source, reader.as_mut(), parked)?;
        let (gate, _) = self.wiring.take_gate(subtask);
        Ok(SourceTask {
            subtask,
            name: op.name.clone(),
            source: reader,
            bug: self.with.config.bugs.skip_replay.clone().map(|positions| (positions, self.with.id.job.clone())),
            project: CompiledCalc::compile(&calc, &source.physical, &op.schema)?,
            event_time,
            outputs: self.outputs(op, subtask, subtasks)?,
            gate,
            clock: self.with.clock.clone(),
            events: self.with.events.clone(),
            stop: self.command.stop,
            debloater: BufferDebloater::new(self.wiring.debloat_target_ms),
            awaited_copies: Vec::new(),
            outlasts_input: self.plan.feeds_broadcast(op.id),
        })
    }

    fn node(&mut self, op: &'a PlanOperator, index: u32, subtasks: &mut Vec<SubtaskId>) -> Result<TaskNode> {
        let subtask = SubtaskId { operator: op.id, index };
        subtasks.push(subtask);
        let named = |e: Error| e.with_message(format!("in {}: {}", op.name, e.message));
        let blobs = self.blobs(op.id);
        let inputs = input_schemas(self.plan, op)?;
        let key_groups = range_of(index, op.parallelism, self.plan.max_parallelism);
        let mut store: Box<dyn KeyedStateStore> = self.stores.none();
        let body = if let OperatorKind::Sink(sink) = &op.kind {
            let permit = self.command.restore.as_ref().map(|manifest| CommitPermit::for_recorded(manifest.epoch));
            let filled = self.values.sink(op.id, sink).map_err(named)?;
            let place = self.place(&sink.table, op, index);
            // Use the sink table's schema, because the upstream operator may name the columns differently.
            let mut schema = op.schema.clone();
            if sink.changelog {
                // Drop the last column, the changelog marker `_op`: a sink receives it separately, as the row kind.
                schema.fields.pop();
            }
            let enforcer = connector::SinkRequirements::of(&self.plan.config);
            let files = self.restored.remove(&subtask).unwrap_or_default();
            let restore = SinkRestore { blobs: &blobs, permit, files };
            let sink = connector::sink(&filled, &schema, &place, restore, enforcer, &self.with.config.bugs);
            OperatorOrSink::Sink(sink.map_err(named)?)
        } else {
            let operator = match &op.kind {
                OperatorKind::LookupJoin(_) if !Feature::Joins.is_built() => Err(Feature::Joins.missing()),
                OperatorKind::LookupJoin(spec) => {
                    let filled = self.values.lookup(op.id, spec).map_err(named)?;
                    let spec = filled.as_ref();
                    let clock = self.with.clock.clone();
                    let lookup =
                        connector::lookup(spec, &self.place(&spec.table, op, index), Box::new(move || clock()));
                    let input =
                        inputs.first().ok_or_else(|| Error::new(ErrorCode::Internal, "a lookup join has no input"));
                    let join = |lookup| LookupJoinOperator::new(spec, input?, &op.schema, lookup);
                    lookup.and_then(join).map(|join| -> Box<dyn operator::StreamOperator> { Box::new(join) })
                }
                kind if Feature::Learning.is_built()
                    && kind.uses_registry()
                    && let Some(models) = &self.held.models =>
                {
                    let stall_reasons = self.no_stall_reasons();
                    let (job, bug) = ((self.plan, &self.with.id.job), self.with.config.bugs.switch_at_once);
                    let operator = models.operator(
                        job,
                        (op, index),
                        &inputs[0],
                        (stall_reasons.reporter(), &self.with.bridges),
                        bug,
                    );
                    self.stall_reasons.insert(subtask, stall_reasons);
                    operator
                }
                OperatorKind::TopN(spec) if Feature::Ranks.is_built() && ranks_only_rise(self.plan, op.id, spec) => {
                    let top = TopNOperator::new(spec, &inputs[0], &op.schema, self.plan.max_parallelism);
                    top.map(|top| -> Box<dyn operator::StreamOperator> { Box::new(top.with_rising_ranks()) })
                }
                kind => operator::build(kind, &inputs, &op.schema, self.plan.max_parallelism, key_groups.clone()),
            };
            let mut operator = operator.map_err(named)?;
            operator.set_position(IdleEventTime::new(self.plan.states_before(op.id), self.plan.feeds_state(op.id)));
            operator
                .set_percentile_fractions(&|column| operator::percentiles::fractions_read(self.plan, op.id, column));
            if op.kind.has_state() {
                let restored = self.restored.remove(&subtask).unwrap_or_default();
                let restored = self.inherited(op, subtask, &key_groups, restored).map_err(named)?;
                store = self.stores.create(subtask, key_groups, restored).map_err(named)?;
            }
            // Skip empty checkpoint blobs, which come from subtasks that had already finished.
            let blobs: Vec<Vec<u8>> = blobs.into_iter().filter(|blob| !blob.is_empty()).collect();
            operator.restore(store.as_mut(), &blobs).map_err(named)?;
            OperatorOrSink::Operator(operator)
        };
        let outputs = self.outputs(op, subtask, subtasks)?;
        let restored = self.command.restore.as_ref().map(|manifest| manifest.epoch);
        let mut node = TaskNode::new(subtask, op.name.clone(), body, store, outputs, self.memory_share);
        (node.batch_budget, node.in_flight) = (self.batch_budget, self.in_flight.clone());
        Ok(node.keyed(op.kind.has_state()).restored(restored))
    }

    /// Converts the state that an operator inherits when its job's SQL is changed to the new operator's format.
    fn inherited(
        &self,
        op: &PlanOperator,
        subtask: SubtaskId,
        key_groups: &Range<u16>,
        restored: Vec<DownloadedState>,
    ) -> Result<Vec<DownloadedState>> {
        let heir = self.heirs.iter().find(|heir| heir.new == op.id);
        let Some(mut inherited) = heir.map(|heir| StateMigration::new(&op.kind, heir)).transpose()?.flatten() else {
            return Ok(restored);
        };
        let rewritten = |old: DownloadedState| {
            let name = format!("inherit-{}-{}-{}", subtask.operator, subtask.index, old.state.index);
            let directory = self.held.scratch.path().join(name);
            rewrite(old, key_groups, directory, &mut |key, value, out| inherited.value(key, value, out))
        };
        restored.into_iter().map(rewritten).collect()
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
            outs.push(OutputEdge { output: edge.output, target });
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
