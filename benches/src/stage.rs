//! Runs one operator of a planned job outside its task, with its real input rows and the calls that a task would make,
//! so that a microbenchmark measures the production code on realistic data.

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use ef_client::embedded;
use ef_proto::ids::{Incarnation, SubtaskId};
use ef_proto::plan::{self, EdgeOutput, OperatorKind, Plan};
use ef_proto::schema::Schema;
use ef_worker::config::StateBackendKind;
use ef_worker::connector::{self, PollResult, SubtaskContext};
use ef_worker::error::Result;
use ef_worker::expr::{CompiledCalc, EvalContext};
use ef_worker::frame::END_OF_TIME;
use ef_worker::module::LoadedModules;
use ef_worker::operator::{self, OperatorContext, OutputCollector, PlanFacts, StreamOperator};
use ef_worker::state::{KeyedStateStore, StateStoreFactory, WorkerMemory};
use std::collections::BTreeMap;
use std::path::Path;

/// Collects the batches that an operator emits.
#[derive(Default)]
pub struct CollectingEmitter(pub Vec<RecordBatch>);

impl OutputCollector for CollectingEmitter {
    fn emit_to(&mut self, _output: EdgeOutput, batch: RecordBatch) -> Result<()> {
        self.0.push(batch);
        Ok(())
    }
}

/// Counts emitted rows and discards them.
#[derive(Default)]
pub struct CountingEmitter(pub usize);

impl OutputCollector for CountingEmitter {
    fn emit_to(&mut self, _output: EdgeOutput, batch: RecordBatch) -> Result<()> {
        self.0 += batch.num_rows();
        Ok(())
    }
}

/// A harness that runs one operator of a job by itself, for a benchmark. The job is planned with parallelism 1.
pub struct OperatorHarness {
    plan: Plan,
    at: usize,
    /// Keeps the plan's user-defined functions loaded for its operators.
    _modules: LoadedModules,
}

impl OperatorHarness {
    /// Plans `sql` and selects the first operator that matches `wanted`. Panics if there is none, since benchmark SQL is fixed.
    pub fn new(sql: &str, wanted: fn(&OperatorKind) -> bool) -> OperatorHarness {
        OperatorHarness::of(
            embedded::plan(sql, &BTreeMap::new(), "bench", Some(1)).unwrap_or_else(|e| panic!("{e}")),
            wanted,
        )
    }

    pub fn of(plan: Plan, wanted: fn(&OperatorKind) -> bool) -> OperatorHarness {
        let at = plan.operators.iter().position(|op| wanted(&op.kind)).expect("the plan has such an operator");
        let modules = LoadedModules::load(&plan.modules).unwrap_or_else(|e| panic!("{e}"));
        OperatorHarness { plan, at, _modules: modules }
    }

    /// Plans `sql` and returns its source operator with that operator's schema.
    pub fn source(sql: &str) -> (plan::Source, Schema) {
        let stage = OperatorHarness::new(sql, |kind| matches!(kind, OperatorKind::Source(_)));
        let operator = &stage.plan.operators[stage.at];
        let OperatorKind::Source(source) = &operator.kind else { unreachable!("picked above") };
        (source.clone(), operator.schema.clone())
    }

    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The operator's input schema.
    pub fn input(&self) -> &Schema {
        &self.plan.operators[self.feeder(self.at)].schema
    }

    pub fn kind(&self) -> &OperatorKind {
        &self.plan.operators[self.at].kind
    }

    pub fn operator(&self) -> Box<dyn StreamOperator> {
        self.build(self.at)
    }

    fn build(&self, at: usize) -> Box<dyn StreamOperator> {
        let Plan { operators, max_parallelism, .. } = &self.plan;
        let inputs = [operators[self.feeder(at)].schema.clone()];
        let built = operator::build(
            &operators[at].kind,
            &inputs,
            &operators[at].schema,
            *max_parallelism,
            0..*max_parallelism,
            &PlanFacts::default(),
        );
        built.unwrap_or_else(|e| panic!("{e}"))
    }

    /// Returns the index of the operator that feeds the operator at index `at`, which must have a single input.
    fn feeder(&self, at: usize) -> usize {
        let id = self.plan.operators[at].id;
        let from = self.plan.inputs_of(id).next().expect("an input").from;
        self.plan.operators.iter().position(|op| op.id == from).expect("edges join operators")
    }

    /// Computes the input rows of the operator under test.
    pub fn rows(&self) -> Vec<RecordBatch> {
        self.rows_into(self.at)
    }

    fn rows_into(&self, at: usize) -> Vec<RecordBatch> {
        let from = self.feeder(at);
        let feeder = &self.plan.operators[from];
        if let OperatorKind::Source(source) = &feeder.kind {
            return read(source, &feeder.schema);
        }
        let mut rows = CollectingEmitter::default();
        let mut operator = self.build(from);
        let mut store = store(StateBackendKind::Memory, Path::new(""));
        for batch in self.rows_into(from) {
            operator.on_batch(0, batch, &mut scope(&mut rows, store.as_mut())).unwrap_or_else(|e| panic!("{e}"));
        }
        rows.0
    }
}

/// Reads all rows of a bounded source and applies its projection.
pub fn read(source: &plan::Source, output: &Schema) -> Vec<RecordBatch> {
    let calc = plan::Calc { filter: None, project: source.project.clone() };
    let mut project = CompiledCalc::compile(&calc, &source.physical, output).unwrap_or_else(|e| panic!("{e}"));
    let project = |batch| project.run(&batch, &EvalContext::default()).unwrap_or_else(|e| panic!("{e}"));
    deliver(source).into_iter().filter_map(project).collect()
}

/// The subtask context for a source or sink with parallelism 1 that stores nothing on disk.
pub fn place() -> SubtaskContext {
    SubtaskContext::for_table("bench", "t")
}

/// Reads all rows of a bounded source, with its physical columns.
pub fn deliver(source: &plan::Source) -> Vec<RecordBatch> {
    let mut source = connector::source(source, &place(), &[], Box::new(|| 0)).unwrap_or_else(|e| panic!("{e}"));
    let mut batches = Vec::new();
    loop {
        match source.poll(&[i64::MIN]).unwrap_or_else(|e| panic!("{e}")) {
            PollResult::Batch(polled) => batches.push(polled.batch),
            PollResult::End => return batches,
            _ => {}
        }
    }
}

/// Opens a state store in `folder`, on a worker with 512 MB.
pub fn store(backend: StateBackendKind, folder: &Path) -> Box<dyn KeyedStateStore> {
    let subtask = SubtaskId { operator: ef_proto::ids::OperatorId(1), index: 0 };
    let stores = StateStoreFactory::open(backend, folder, &WorkerMemory::new(512 << 20), Incarnation(1));
    stores.create_store(subtask, 0..128, Vec::new()).unwrap_or_else(|e| panic!("{e}"))
}

pub fn scope<'a>(out: &'a mut dyn OutputCollector, store: &'a mut dyn KeyedStateStore) -> OperatorContext<'a> {
    OperatorContext { out, store, now_ms: 0 }
}

/// Total number of rows.
pub fn count(batches: &[RecordBatch]) -> u64 {
    batches.iter().map(|batch| batch.num_rows() as u64).sum()
}

/// Runs all batches through the operator. After each batch it sends a watermark that lags the largest timestamp by
/// `delay_ms`. Returns the number of emitted rows.
pub fn stream(operator: &mut dyn StreamOperator, batches: &[RecordBatch], time: usize, delay_ms: i64) -> usize {
    let mut out = CountingEmitter::default();
    let mut store = store(StateBackendKind::Memory, Path::new(""));
    let mut watermark = i64::MIN;
    for batch in batches {
        let mut scope = scope(&mut out, store.as_mut());
        operator.on_batch(0, batch.clone(), &mut scope).unwrap_or_else(|e| panic!("{e}"));
        let times = batch.column(time).as_primitive::<TimestampMillisecondType>().values();
        let latest = times.iter().copied().max().unwrap_or(i64::MIN);
        watermark = watermark.max(latest.saturating_sub(delay_ms));
        operator.on_watermark(watermark, &mut scope).unwrap_or_else(|e| panic!("{e}"));
    }

    let mut scope = scope(&mut out, store.as_mut());
    operator.on_watermark(END_OF_TIME, &mut scope).unwrap_or_else(|e| panic!("{e}"));
    out.0
}
