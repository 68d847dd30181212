//! The operator graph, which the planner builds, the scheduler places and workers run.
//!
//! A [`Plan`] that passes [`Plan::validate`] can be deployed: edges match schemas, every column exists with its type,
//! changelogs reach only operators that accept them, keyed operators get keyed exchanges, and there is no cycle.

use crate::connector::{BridgeReaders, DeferredOptions, SinkConnector, SourceConnector};
use crate::expr::Expr;
use crate::ids::OperatorId;
use crate::placement::PlacementConstraint;
use crate::schema::{DataType, Field, Schema};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

mod aggregate;
mod array_aggregate;
mod broadcast;
mod calc;
mod calendar;
mod current_result;
mod describe;
mod explain;
mod generated_names;
mod group_aggregate;
mod identity;
mod images;
mod inheritance;
mod join;
mod learn;
mod learner;
mod lookup_join;
mod over;
mod pattern;
mod predict;
mod process;
mod recommend;
mod resample;
mod score;
mod set_event_time;
mod sink;
mod sort;
mod source;
mod tasks;
mod temporal_join;
mod time_series;
mod top_n;
mod track;
mod unnest;
mod updates;
mod validate;
mod window;
mod window_aggregate;
mod window_assign;
mod window_join;
mod withheld;
pub use crate::connector::SinkGuarantee;
pub use aggregate::{AggregateCall, AggregateFunction};
pub use array_aggregate::ArrayAggregate;
pub use calc::Calc;
pub use calendar::CalendarWindows;
pub use current_result::ResultOrigin;
pub use describe::{
    ColumnOrigin, DescribeOperator, InputDistribution, InputRequirement, OperatorProperties, OutputChangelogMode,
    OutputColumn,
};
pub use explain::{describe, dot, edge_text, text, with_column_names};
pub use generated_names::reword_generated_names;
pub use group_aggregate::GroupAggregate;
pub use inheritance::StateInheritance;
pub use join::{Join, JoinInterval, JoinKind};
pub use learn::{Change, ChangeDetectorKind, Federation, Learn, PublishAction, PublishPolicy};
pub use learner::{
    AnomalySettings, BaselineAdaptation, InputEncoding, LearnerConfig, LearningAlgorithm, PatchMemorySettings,
    PolicySettings,
};
pub use lookup_join::{LookupJoin, LookupKey, LookupKeyValue};
pub use over::{FrameUnit, FramedAggregate, LagCall, Over, OverCall, OverFrame};
pub use pattern::{Match, MatchSkipStrategy, NavigationColumn, PatternItem, PatternItemKind, PatternVariable};
pub use predict::{ModelSpec, Predict};
pub use process::Process;
pub use recommend::{Recommend, RecommenderSettings};
pub use resample::Resample;
pub use score::{Bins, Guard, Score};
pub use set_event_time::SetEventTime;
pub use sink::Sink;
pub use sort::Sort;
pub use source::{Source, WatermarkProgress, WatermarkSpec};
pub use tasks::{PlanTask, TaskGraph};
pub use temporal_join::TemporalJoin;
pub use time_series::{Figures, SILENT_STEPS_MAX, TimeSeriesCall, TimeSeriesFunction, TimeSeriesPart};
pub use top_n::{SortColumn, TopN};
pub use track::{CountingLine, Crossings, Track, TrackerSettings};
pub use unnest::Unnest;
pub use validate::PlanError;
pub use window::{TimeDomain, WindowGrid, WindowKind, bound_types, zone_identity};
pub use window_aggregate::{AggregationPhase, WindowAggregate};
pub use window_assign::WindowAssign;
pub use window_join::WindowJoin;

/// A plan option that makes each sink verify that its server responds before it starts. The coordinator sets it after a
/// job's SQL is replaced, until the new SQL has completed a checkpoint.
pub const ON_TRIAL: &str = "job.on-trial";

/// The SET option that consents to a loss of state, like `--allow-non-restored-state`.
pub const IGNORE_UNCLAIMED_STATE: &str = "execution.state-recovery.ignore-unclaimed-state";

/// The operator graph and configuration of one job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub name: String,
    /// In topological order: an edge goes from a lower position to a higher one.
    pub operators: Vec<PlanOperator>,
    pub edges: Vec<PlanEdge>,
    pub max_parallelism: u16,
    /// The job's `SET` options that apply while it runs (`state.backend`, `execution.checkpointing.interval`, …), as
    /// validated strings.
    pub config: BTreeMap<String, String>,
    /// WebAssembly modules of user-defined functions, by digest ([`crate::function::module`]).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub modules: BTreeMap<String, Vec<u8>>,
    /// The connector options that reference site labels or secrets, which each worker fills in with its own values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub given: Vec<DeferredOptions>,
    /// The operators that inherit state from the previous revision of the job's SQL. Only set until this plan has
    /// completed a checkpoint.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub heirs: Vec<StateInheritance>,
    /// The plans that earlier versions of the planner produce for the same SQL, where they may differ, newest first.
    /// They are used to restore state that those versions wrote. Neither sent nor stored.
    #[serde(skip)]
    pub earlier: Vec<Plan>,
    /// What the operators' state means: a `StateDescription` as JSON, or only its hash if that is too long. Each checkpoint
    /// stores it. Empty in the plans of releases up to 0.2.
    #[serde(skip)]
    pub state_description: String,
}

/// A node of a job's operator graph, such as a source, a join or a sink.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlanOperator {
    pub id: OperatorId,
    /// The display name: `Source(bid)`, `WindowAggregate(TUMBLE 10 s by auction)`.
    pub name: String,
    pub kind: OperatorKind,
    pub parallelism: u32,
    /// The columns of the operator's main output, as opposed to side outputs. For a changelog, the last is the row kind `_op`.
    pub schema: Schema,
    /// Where the operator may run.
    #[serde(default, skip_serializing_if = "PlacementConstraint::is_any")]
    pub constraint: PlacementConstraint,
}

/// An edge of a job's operator graph, which carries rows from one operator's output to another's input.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlanEdge {
    pub from: OperatorId,
    pub output: EdgeOutput,
    pub to: OperatorId,
    /// The input of the downstream operator that the edge feeds: 0, or 1 for a join's right side. Several edges may
    /// feed one input (UNION ALL).
    pub input: usize,
    pub exchange: ExchangeStrategy,
    /// The edge is a changelog: rows carry their row kind in the last column, `_op`.
    pub changelog: bool,
}

/// The output of an operator that an edge reads from: the main output, or a side output for late or bad rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EdgeOutput {
    Main,
    /// Late rows of a window operator, with the schema of its input.
    Late,
    /// Undecodable rows of a source, or rejected rows of a sink, with [`error_schema`].
    Errors,
}

/// How an edge distributes rows among the downstream subtasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExchangeStrategy {
    /// Subtask i to subtask i, at equal parallelism. The operators are chained into one task if possible.
    Forward,
    /// Partition the rows by key: the hash of these columns selects the key group, and so the subtask.
    Hash(Vec<usize>),
    /// Round robin by batch.
    Rebalance,
    /// All rows to subtask 0.
    Gather,
    /// All rows to every subtask.
    Broadcast,
}

/// Declares the kinds of operators. Each has its own file, which implements `DescribeOperator` for it.
macro_rules! operators {
    ($($kind:ident),+ $(,)?) => {
        /// The kind of a plan operator, with its settings.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        pub enum OperatorKind {
            $($kind($kind)),+
        }

        impl OperatorKind {
            pub const fn name(&self) -> &'static str {
                match self {
                    $(OperatorKind::$kind(_) => stringify!($kind)),+
                }
            }

            /// Returns the trait object that describes this operator's inputs, outputs and display text.
            pub fn about(&self) -> &dyn DescribeOperator {
                match self {
                    // Such a build decodes no plan with this operator, and the arm lets the linker drop its code.
                    OperatorKind::Process(_) if !crate::features::PROCESS_FUNCTIONS => unreachable!(),
                    $(OperatorKind::$kind(operator) => operator),+
                }
            }

            pub fn about_mut(&mut self) -> &mut dyn DescribeOperator {
                match self {
                    OperatorKind::Process(_) if !crate::features::PROCESS_FUNCTIONS => unreachable!(),
                    $(OperatorKind::$kind(operator) => operator),+
                }
            }
        }
    };
}

operators! {
    Source, Calc, WindowAssign, WindowAggregate, GroupAggregate, WindowJoin, Join, TopN, Over, Match, TemporalJoin, Unnest,
    Predict, Score, Bins, Guard, Learn, Change, LookupJoin, Sink, Figures, Resample, SetEventTime, Track, Crossings,
    Recommend, ArrayAggregate, Sort, Process,
}

impl OperatorKind {
    /// Whether the operator is the sink or the source of the `bridge` connector, which carries rows from a site to its
    /// parent at each checkpoint, or of a broadcast table, whose changes take the other way.
    pub fn is_bridge(&self) -> bool {
        match self {
            _ if self.published_stream().or(self.copied_table()).is_some() => true,
            OperatorKind::Source(source) => matches!(source.connector, SourceConnector::Bridge(_)),
            OperatorKind::Sink(sink) => matches!(sink.connector, SinkConnector::Bridge(_)),
            _ => false,
        }
    }

    /// For the sink of a bridge, the operators at its other end.
    pub fn bridge_readers(&self) -> BridgeReaders {
        match self {
            OperatorKind::Sink(Sink { connector: SinkConnector::Bridge(bridge), .. }) => bridge.readers,
            _ => BridgeReaders::default(),
        }
    }

    /// Whether the operator generates rows for the times between and after its input rows.
    pub fn fills_gaps(&self) -> bool {
        matches!(self, OperatorKind::Figures(_) | OperatorKind::Resample(_))
    }

    /// Whether the operator emits rows as event time passes. It then needs the time at which a bounded input has ended.
    pub fn emits_as_time_passes(&self) -> bool {
        self.fills_gaps() || self.as_event_time_process().is_some()
    }

    /// The process table function, if the operator is one whose rows or timers wait for the watermark.
    #[inline]
    pub fn as_event_time_process(&self) -> Option<&Process> {
        let OperatorKind::Process(process) = self else { return None };
        (crate::features::PROCESS_FUNCTIONS && process.event_time_column().is_some()).then_some(process)
    }

    /// Whether the operator emits partial aggregates of windows.
    pub fn is_partial_window(&self) -> bool {
        matches!(self, OperatorKind::WindowAggregate(window) if window.phase.is_partial())
    }

    /// The table that a source reads or a sink writes, and whether its rows are a changelog. `None` for other
    /// operators, and for the sinks and sources that the planner inserts to carry rows from sites to their parents.
    pub fn table(&self) -> Option<(&str, bool)> {
        match self {
            _ if self.is_bridge() => None,
            OperatorKind::Source(source) => Some((&source.table, source.is_changelog())),
            OperatorKind::Sink(sink) => Some((&sink.table, sink.changelog)),
            _ => None,
        }
    }

    /// Whether the operator has keyed state, which needs a state backend and a share of the worker's memory.
    pub fn has_state(&self) -> bool {
        self.about().facts().inputs.iter().any(|input| input.rows != InputDistribution::Any)
    }

    /// Whether a checkpoint may hold something for the operator: keyed state, a read position or uncommitted rows.
    pub fn keeps_state(&self) -> bool {
        matches!(self, OperatorKind::Source(_) | OperatorKind::Sink(_)) || self.has_state()
    }

    /// See [`TopN::materializes`].
    pub fn is_materializer(&self) -> bool {
        matches!(self, OperatorKind::TopN(top) if top.materializes)
    }

    /// The state TTL for the rows of an input. `None`: they never expire.
    pub fn ttl_ms(&self, input: usize) -> Option<u64> {
        match self {
            OperatorKind::GroupAggregate(group) => group.ttl_ms,
            OperatorKind::TopN(top) => top.ttl_ms,
            OperatorKind::Join(join) => join.ttls_ms()[input],
            OperatorKind::TemporalJoin(join) => join.ttl_ms,
            OperatorKind::Over(over) => over.ttl_ms,
            OperatorKind::Process(process) => process.ttl_ms,
            OperatorKind::LookupJoin(join) => join.ttl_ms,
            _ => None,
        }
    }

    /// The input that is broadcast to all subtasks, if any.
    pub fn shared_input(&self) -> Option<usize> {
        self.about().facts().inputs.iter().position(|input| input.rows == InputDistribution::All)
    }
}

const fn is_false(flag: &bool) -> bool {
    !*flag
}

impl Plan {
    /// The maximum number of stateful operators on a path from a source to this operator.
    pub fn states_before(&self, id: OperatorId) -> u32 {
        // Operators are in topological order, so each operator's inputs are computed before it.
        let mut before: BTreeMap<OperatorId, u32> = BTreeMap::new();
        for op in &self.operators {
            let count = |edge: &PlanEdge| {
                let from = self.operator(edge.from).is_some_and(|from| from.kind.has_state());
                before.get(&edge.from).copied().unwrap_or(0) + u32::from(from)
            };
            let most = self.inputs_of(op.id).map(count).max().unwrap_or(0);
            if op.id == id {
                return most;
            }
            before.insert(op.id, most);
        }
        0
    }

    /// Whether a stateful operator is downstream of this one, in any tier. A materializer counts as a part of its sink.
    pub fn feeds_state(&self, id: OperatorId) -> bool {
        let mut fed = std::collections::BTreeSet::from([id]);
        for op in &self.operators {
            if self.inputs_of(op.id).any(|edge| fed.contains(&edge.from) && edge.output == EdgeOutput::Main) {
                if op.kind.has_state() && !op.kind.is_materializer() || op.kind.bridge_readers().keep_state {
                    return true;
                }
                fed.insert(op.id);
            }
        }
        false
    }

    /// Whether all sources upstream of an operator are bounded.
    pub fn is_bounded(&self, id: OperatorId) -> bool {
        let mut upstream = vec![id];
        for operator in self.operators.iter().rev() {
            match &operator.kind {
                _ if !upstream.contains(&operator.id) => {}
                OperatorKind::Source(source) if !source.connector.is_bounded() => return false,
                _ => upstream.extend(self.inputs_of(operator.id).map(|edge| edge.from)),
            }
        }
        true
    }

    pub fn operator(&self, id: OperatorId) -> Option<&PlanOperator> {
        self.operators.iter().find(|op| op.id == id)
    }

    pub fn inputs_of(&self, id: OperatorId) -> impl Iterator<Item = &PlanEdge> {
        self.edges.iter().filter(move |edge| edge.to == id)
    }

    pub fn outputs_of(&self, id: OperatorId) -> impl Iterator<Item = &PlanEdge> {
        self.edges.iter().filter(move |edge| edge.from == id)
    }
}

/// The schema of the side output with the rows that a source cannot decode, or that a sink cannot write.
pub fn error_schema() -> Schema {
    Schema::new(vec![
        Field::new("table_name", DataType::String, false),
        Field::new("file", DataType::String, true),
        Field::new("line", DataType::Int64, true),
        Field::new("raw", DataType::String, true),
        Field::new("error", DataType::String, false),
    ])
}
