//! The simulated jobs: SQL planned by the real planner, and the expected final contents of their sinks, recomputed naively.
//!
//! Rows are numbers derived from (split, sequence). Operators are simulated by their kind, and expressions are not
//! evaluated: a filter keeps two of three rows.

use ef_coordinator::planner::{self, ModelInspector, PlanOptions};
use ef_proto::ids::OperatorId;
use ef_proto::keys::{hash_u64, key_group};
use ef_proto::plan::{ModelSpec, OperatorKind, Plan, TaskGraph};
use ef_proto::schema::Schema;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Number of input splits of each simulated source, whatever its parallelism.
pub const SPLITS: u32 = 6;
const KEYS: u64 = 11;
/// Event time between two rows of a split.
const ROW_MS: i64 = 100;
pub const WINDOW_MS: i64 = 1_000;
pub const END_OF_TIME: i64 = i64::MAX;

/// A row of a simulated job, derived from its source split and sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimRow {
    pub key: u32,
    pub split: u32,
    pub seq: u32,
    pub count: u32,
    /// Event time; downstream of a window operator, the window's index.
    pub time: i64,
    pub sum: u64,
    /// The version of the ML model that scored the row. The sink resets this field when it publishes the row.
    pub version: u32,
}

pub fn row(split: u32, seq: u32) -> SimRow {
    let hash = hash_u64((u64::from(split) << 32) | u64::from(seq));
    let time = i64::from(seq) * ROW_MS + i64::from(split) * 7;
    SimRow { key: (hash % KEYS) as u32, split, seq, count: 1, time, sum: hash >> 40, version: 0 }
}

pub fn keeps(row: &SimRow) -> bool {
    !row.sum.is_multiple_of(3)
}

pub fn group_of(key: u32, max_parallelism: u16) -> u16 {
    key_group(hash_u64(u64::from(key)), max_parallelism)
}

/// The kind of computation that one pipeline (source to sink) of a simulated job performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimPipelineKind {
    /// Forwards rows unchanged.
    Copies,
    /// Counts by key: emits the key's new count for each row, and each key's sum at the end.
    Counts,
    /// Counts by key and window.
    Windows,
}

/// The execution plan of a simulated job, with its task graph and its serialized form.
#[derive(Debug)]
pub struct SimPlan {
    pub plan: Plan,
    pub tasks: TaskGraph,
    pub bytes: Vec<u8>,
}

impl SimPlan {
    fn new(plan: Plan) -> SimPlan {
        SimPlan { tasks: plan.tasks(), bytes: plan.encode(), plan }
    }

    pub fn region_of(&self, operator: OperatorId) -> u32 {
        self.tasks.of(operator).map_or(0, |task| task.region)
    }

    fn kinds(&self, region: u32) -> impl Iterator<Item = &OperatorKind> {
        self.plan.operators.iter().filter(move |op| self.region_of(op.id) == region).map(|op| &op.kind)
    }

    /// The sink table of a failover region, its kind of pipeline, and whether it has a filter.
    pub fn pipeline(&self, region: u32) -> (&str, SimPipelineKind, bool) {
        let (mut table, mut shape, mut filters) = ("", SimPipelineKind::Copies, false);
        for kind in self.kinds(region) {
            match kind {
                OperatorKind::Sink(sink) => table = &sink.table,
                OperatorKind::GroupAggregate(_) => shape = SimPipelineKind::Counts,
                OperatorKind::WindowAggregate(_) => shape = SimPipelineKind::Windows,
                OperatorKind::Calc(calc) => filters |= calc.filter.is_some(),
                _ => {}
            }
        }
        (table, shape, filters)
    }

    pub fn is_bad(&self) -> bool {
        self.plan.config.get("exchange.compression").is_some_and(|value| value == "none")
    }

    pub fn source_of(&self, region: u32) -> Option<OperatorId> {
        let is_source = |kind: &OperatorKind| matches!(kind, OperatorKind::Source(_));
        let source = self.plan.operators.iter().find(|op| self.region_of(op.id) == region && is_source(&op.kind));
        source.map(|op| op.id)
    }
}

/// The expected contents of a pipeline's sink once its source has ended after `upto` rows of each split.
pub fn expected(shape: SimPipelineKind, filters: bool, upto: &[u32]) -> Vec<SimRow> {
    let rows = (0..).zip(upto).flat_map(|(split, upto)| (0..*upto).map(move |seq| row(split, seq)));
    let rows = rows.filter(|row| !filters || keeps(row));
    let mut out = Vec::new();
    match shape {
        SimPipelineKind::Copies => out.extend(rows),
        SimPipelineKind::Counts => {
            let mut counts: BTreeMap<u32, (u32, u64)> = BTreeMap::new();
            for row in rows {
                let (count, sum) = counts.entry(row.key).or_default();
                (*count, *sum) = (*count + 1, *sum + row.sum);
                out.push(SimRow { key: row.key, count: *count, ..SimRow::default() });
            }
            let total = |(key, (count, sum))| SimRow { key, count, sum, time: END_OF_TIME, ..SimRow::default() };
            out.extend(counts.into_iter().map(total));
        }
        SimPipelineKind::Windows => {
            let mut windows: BTreeMap<(u32, i64), (u32, u64)> = BTreeMap::new();
            for row in rows {
                let (count, sum) = windows.entry((row.key, row.time / WINDOW_MS)).or_default();
                (*count, *sum) = (*count + 1, *sum + row.sum);
            }
            let fired = |((key, time), (count, sum))| SimRow { key, count, sum, time, ..SimRow::default() };
            out.extend(windows.into_iter().map(fired));
        }
    }
    out.sort_unstable();
    out
}

const COPIES: &str = "
CREATE TABLE a (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE copies (k BIGINT, v BIGINT) WITH ('connector' = 'filesystem', 'path' = 'copies', 'format' = 'csv');
INSERT INTO copies SELECT k, v FROM a;
";

const SCORES: &str = "
CREATE TABLE a (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE copies (k BIGINT, v BIGINT) WITH ('connector' = 'filesystem', 'path' = 'copies', 'format' = 'csv');
CREATE MODEL m INPUT (v BIGINT) OUTPUT (y BIGINT) WITH ('provider' = 'registry');
INSERT INTO copies SELECT k, y FROM ML_PREDICT(TABLE a, MODEL m, DESCRIPTOR(v));
";

/// Adds ML model scoring to the row-copying pipeline in `sql`, or removes it, according to `has_model`.
pub fn scored(sql: &str, has_model: bool) -> String {
    if has_model { sql.replace(COPIES, SCORES) } else { sql.replace(SCORES, COPIES) }
}

const COUNTS: &str = "
CREATE TABLE b (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE counts (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO counts SELECT k, COUNT(*) FROM b WHERE v > 3 GROUP BY k;
";

const WINDOWS: &str = "
CREATE TABLE c (k BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
CREATE TABLE windows (k BIGINT, at TIMESTAMP(3), n BIGINT)
        WITH ('connector' = 'filesystem', 'path' = 'windows', 'format' = 'csv');
INSERT INTO windows SELECT k, window_start, COUNT(*) FROM TABLE(TUMBLE(TABLE c, DESCRIPTOR(ts), INTERVAL '1' SECOND))
GROUP BY k, window_start, window_end;
";

/// The SQL of all pipelines that a simulated job may consist of.
pub const PARTS: [&str; 3] = [COUNTS, COPIES, WINDOWS];

/// A `SET` statement that marks an SQL revision as broken: the simulation makes its tasks fail to start.
pub const BAD: &str = "SET 'exchange.compression' = 'none';";

/// The combinations of source-to-sink pipelines that a simulated job can start with.
pub const PIPELINES: [&[&str]; 5] =
    [&[COUNTS, COPIES], &[COUNTS, WINDOWS], &[WINDOWS, COPIES], &[COUNTS, COPIES, WINDOWS], &[WINDOWS]];

/// Variants of the checkpoint settings: interval, tolerated failures and retained checkpoints.
pub const SETTINGS: [&str; 3] = [
    "SET 'execution.checkpointing.interval' = '300 ms';
     SET 'execution.checkpointing.timeout' = '3 s';
     SET 'execution.checkpointing.tolerable-failed-checkpoints' = '3';",
    "SET 'execution.checkpointing.interval' = '700 ms';
     SET 'execution.checkpointing.timeout' = '2 s';
     SET 'execution.checkpointing.num-retained' = '3';",
    "SET 'execution.checkpointing.interval' = '150 ms';
     SET 'execution.checkpointing.min-pause' = '50 ms';
     SET 'execution.checkpointing.timeout' = '5 s';
     SET 'execution.checkpointing.tolerable-failed-checkpoints' = '1';
     SET 'execution.checkpointing.num-retained' = '2';",
];

const COMMON: &str = "
SET 'pipeline.max-parallelism' = '16';
SET 'restart-strategy.exponential-delay.initial-backoff' = '100 ms';
SET 'restart-strategy.exponential-delay.max-backoff' = '800 ms';
";

pub fn sql(settings: usize, parts: &[&str]) -> String {
    format!("{}{COMMON}{}", SETTINGS[settings], parts.concat())
}

struct NoModels;

impl ModelInspector for NoModels {
    fn inspect_model(
        &self,
        _: &str,
        _: &Schema,
        _: &Schema,
        _: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        Err("there is no runtime".into())
    }
}

type SimPlanCache = BTreeMap<(String, u32, BTreeMap<OperatorId, u32>), Arc<SimPlan>>;

/// Caches plans per process, because planning takes longer than a whole simulated minute. Planning is a pure function,
/// so seeds cannot affect each other.
static PLANS: Mutex<SimPlanCache> = Mutex::new(BTreeMap::new());
static DECODED: Mutex<BTreeMap<Vec<u8>, Arc<SimPlan>>> = Mutex::new(BTreeMap::new());

pub fn plan(sql: &str, parallelism: u32, overrides: &BTreeMap<OperatorId, u32>) -> Result<Arc<SimPlan>, String> {
    let key = (sql.to_string(), parallelism, overrides.clone());
    let mut plans = PLANS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(planned) = plans.get(&key) {
        return Ok(planned.clone());
    }
    let options = PlanOptions {
        name: "job".into(),
        parallelism: Some(parallelism),
        overrides: overrides.clone(),
        ..PlanOptions::default()
    };
    let plan = planner::plan(sql, &BTreeMap::new(), options, &NoModels).map_err(|e| e.to_string())?;
    let planned = Arc::new(SimPlan::new(plan));
    plans.insert(key, planned.clone());
    Ok(planned)
}

/// Decodes a plan in the form in which it is sent to a worker.
pub fn decode(bytes: &[u8]) -> Arc<SimPlan> {
    let mut decoded = DECODED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(planned) = decoded.get(bytes) {
        return planned.clone();
    }
    let planned = Arc::new(SimPlan::new(Plan::decode(bytes).expect("the planner made it")));
    decoded.insert(bytes.to_vec(), planned.clone());
    planned
}
