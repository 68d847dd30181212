//! The stream operators, and [`build`], which creates one from its plan. Operators are synchronous and single-threaded,
//! and have no channels or I/O.
//!
//! The task calls an operator with batches, watermarks and the clock, and the operator emits rows through
//! [`OutputCollector`]. The task forwards watermarks itself, after the operator has emitted the rows that they trigger.

use crate::error::{Error, ErrorCode, Result};
use ef_columns::row_format;
use ef_proto::features::{Feature, PROCESS_FUNCTIONS};
use ef_proto::plan::{OperatorKind, WindowKind};
use ef_proto::schema::{DataType, Schema};
use std::ops::Range;

pub mod accumulate;
mod array_aggregate;
mod batches;
pub mod bins;
pub mod broadcast_join;
pub mod calc;
mod change;
mod contract;
mod counted_tree;
#[cfg(feature = "vision")]
mod crossings;
pub mod deduplicate;
mod facts;
mod failed_rows;
pub mod group_aggregate;
mod group_set;
pub mod guard;
mod guard_counts;
mod inline_bytes;
pub mod interval_join;
pub mod join;
mod key_migration;
mod keyed;
pub mod learn;
pub mod lookup_join;
#[cfg(test)]
mod map_store;
mod materialize;
mod normalize;
pub mod over;
pub mod pattern;
pub mod percentiles;
pub mod predict;
pub(crate) mod process;
mod recommend;
mod resample;
pub(crate) mod row_kinds;
mod row_migration;
pub mod score;
pub mod scoring;
mod search_from_end;
pub mod session;
mod set_event_time;
mod slice_boundaries;
mod sort;
mod state;
mod state_migration;
mod store_keys;
pub mod temporal_join;
#[cfg(test)]
pub mod testing;
mod time_order;
mod time_segments;
mod time_series;
mod time_status;
mod timed_batch;
mod timer_queue;
pub mod top_n;
#[cfg(feature = "vision")]
mod track;
mod unavailable_values;
pub mod unnest;
mod value_bytes;
pub mod window_aggregate;
pub mod window_assign;
pub mod window_join;
pub mod window_top_n;

pub use contract::{
    BatchBudget, CheckpointPublisher, OperatorContext, OutputCollector, StreamOperator, needs_clock_ticks,
};
pub use facts::{DownstreamState, PlanFacts};
pub use failed_rows::FailedRows;
pub use state_migration::StateMigration;
pub use time_status::{NewestResult, RestoredTime, TimeStatus, UntimelyRowCounts};

use broadcast_join::BroadcastJoinOperator;
use calc::CalcOperator;
use change::ChangeDetectionOperator;
use deduplicate::DeduplicateOperator;
use group_aggregate::GroupAggregateOperator;
use interval_join::IntervalJoinOperator;
use join::RegularJoinOperator;
use learn::{LearnOperator, MonitorOperator, QLearningOperator, SiteMergeOperator};
use over::{NonTimeOverOperator, OverWindowOperator};
use pattern::MatchRecognizeOperator;
use predict::FileScorer;
use recommend::RecommendOperator;
use resample::ResampleOperator;
use scoring::ScoringOperator;
use session::SessionWindowOperator;
use set_event_time::SetEventTimeOperator;
use temporal_join::TemporalJoinOperator;
use time_series::TimeSeriesOperator;
use top_n::{BestRowOperator, TopNOperator};
use unnest::UnnestOperator;
use window_aggregate::WindowAggregateOperator;
use window_assign::WindowAssignOperator;
use window_join::WindowJoinOperator;
use window_top_n::WindowTopNOperator;

/// Creates one subtask of an operator. `inputs` are the schemas of its inputs in order; `output` is the schema of its
/// main output.
pub fn build(
    kind: &OperatorKind,
    inputs: &[Schema],
    output: &Schema,
    max_parallelism: u16,
    key_groups: Range<u16>,
    facts: &PlanFacts<'_>,
) -> Result<Box<dyn StreamOperator>> {
    let input = |index: usize| {
        inputs
            .get(index)
            .ok_or_else(|| Error::new(ErrorCode::Internal, format!("input {index} of the operator is missing")))
    };

    // The first arm that matches decides, so the special cases of a kind come before its general operator.
    Ok(match kind {
        // `TopN` is the plan of several operators that keep rows by key. Every binary has these two, which correspond
        // to Flink's ChangelogNormalize and SinkUpsertMaterializer.
        OperatorKind::TopN(spec) if spec.normalizes => {
            Box::new(normalize::NormalizeOperator::new(spec, output, max_parallelism)?.with_facts(facts))
        }
        OperatorKind::TopN(spec) if spec.materializes => {
            Box::new(materialize::MaterializeOperator::new(spec, output, max_parallelism)?)
        }
        // Operators that this binary was built without.
        OperatorKind::Join(_) | OperatorKind::WindowJoin(_) | OperatorKind::TemporalJoin(_)
            if !Feature::Joins.is_built() =>
        {
            return Err(Feature::Joins.missing());
        }
        OperatorKind::Over(_) | OperatorKind::TopN(_) | OperatorKind::Sort(_) if !Feature::Ranks.is_built() => {
            return Err(Feature::Ranks.missing());
        }
        OperatorKind::Match(_) if !Feature::Patterns.is_built() => return Err(Feature::Patterns.missing()),
        OperatorKind::Predict(_) if !Feature::Trees.is_built() => return Err(Feature::Trees.missing()),
        OperatorKind::Learn(_) | OperatorKind::Change(_) | OperatorKind::Recommend(_)
            if !Feature::Learning.is_built() =>
        {
            return Err(Feature::Learning.missing());
        }
        OperatorKind::Figures(_) | OperatorKind::Resample(_) if !Feature::Readings.is_built() => {
            return Err(Feature::Readings.missing());
        }
        OperatorKind::Process(_) if !PROCESS_FUNCTIONS => {
            return Err(Error::not_built("CREATE FUNCTION (cargo feature `wasm`)"));
        }

        OperatorKind::TopN(spec) if facts.ranks_only_rise => {
            Box::new(TopNOperator::new(spec, input(0)?, output, max_parallelism)?.with_rising_ranks().with_facts(facts))
        }
        OperatorKind::Process(spec) => {
            Box::new(process::ProcessOperator::new(spec, input(0)?, output, max_parallelism)?)
        }
        OperatorKind::Figures(spec) => {
            Box::new(TimeSeriesOperator::new(spec, input(0)?, output, max_parallelism)?.with_facts(facts))
        }
        OperatorKind::Resample(spec) => {
            Box::new(ResampleOperator::new(spec, input(0)?, output, max_parallelism)?.with_facts(facts))
        }
        OperatorKind::SetEventTime(spec) => Box::new(SetEventTimeOperator::new(spec)),
        OperatorKind::Sort(spec) => Box::new(sort::SortOperator::new(spec, input(0)?, output)?),
        OperatorKind::Calc(spec) => Box::new(CalcOperator::new(spec, input(0)?, output)?.with_facts(facts, inputs)),
        OperatorKind::WindowAssign(spec) => {
            Box::new(WindowAssignOperator::new(spec, input(0)?, output)?.with_facts(facts))
        }
        OperatorKind::WindowAggregate(spec) if matches!(spec.window, WindowKind::Session { .. }) => Box::new(
            SessionWindowOperator::new(spec, input(0)?, output, max_parallelism, key_groups)?.with_facts(facts),
        ),
        OperatorKind::WindowAggregate(spec) => Box::new(
            WindowAggregateOperator::new(spec, input(0)?, output, max_parallelism, key_groups)?.with_facts(facts),
        ),
        OperatorKind::GroupAggregate(spec) => {
            Box::new(GroupAggregateOperator::new(spec, input(0)?, output, max_parallelism)?.with_facts(facts))
        }
        OperatorKind::Over(spec) => {
            Box::new(OverWindowOperator::new(spec, input(0)?, output, max_parallelism)?.with_facts(facts))
        }
        OperatorKind::Match(spec) => {
            Box::new(MatchRecognizeOperator::new(spec, input(0)?, output, max_parallelism)?.with_facts(facts))
        }
        // A processing-time temporal join, whose table is broadcast to all subtasks.
        OperatorKind::TemporalJoin(spec) if let Some(primary_key) = &spec.shared => {
            let is_first_subtask = key_groups.start == 0;
            Box::new(
                BroadcastJoinOperator::new(spec, primary_key, input(0)?, input(1)?, output, is_first_subtask)?
                    .with_facts(facts, inputs),
            )
        }
        OperatorKind::TemporalJoin(spec) => {
            Box::new(TemporalJoinOperator::new(spec, input(0)?, input(1)?, output, max_parallelism)?)
        }
        // `calls` are the functions of an OVER window that is not ordered by time.
        OperatorKind::TopN(spec) if !spec.calls.is_empty() => {
            Box::new(NonTimeOverOperator::new(spec, input(0)?, output, max_parallelism)?)
        }
        OperatorKind::TopN(spec) if spec.window_end.is_some() => {
            Box::new(WindowTopNOperator::new(spec, input(0)?, output, max_parallelism)?)
        }
        // The first row of each key by time, which is never retracted.
        OperatorKind::TopN(spec)
            if spec.inserts
                && let Some(time) = spec.time =>
        {
            Box::new(DeduplicateOperator::new(spec, time, input(0)?, output, max_parallelism)?)
        }
        OperatorKind::TopN(spec) if BestRowOperator::supports_plan(spec) => {
            Box::new(BestRowOperator::new(spec, input(0)?, output, max_parallelism)?.with_facts(facts))
        }
        OperatorKind::TopN(spec) => {
            Box::new(TopNOperator::new(spec, input(0)?, output, max_parallelism)?.with_facts(facts))
        }
        OperatorKind::Join(spec) if let Some(interval) = spec.interval => {
            Box::new(IntervalJoinOperator::new(spec, interval, (input(0)?, input(1)?), output, max_parallelism)?)
        }
        OperatorKind::Join(spec) => {
            Box::new(RegularJoinOperator::new(spec, input(0)?, input(1)?, output, max_parallelism)?.with_facts(facts))
        }
        OperatorKind::WindowJoin(spec) => Box::new(
            WindowJoinOperator::new(spec, input(0)?, input(1)?, max_parallelism, key_groups)?.with_facts(facts),
        ),
        #[cfg(feature = "vision")]
        OperatorKind::Track(spec) => Box::new(track::TrackOperator::new(spec, input(0)?, output, max_parallelism)?),
        #[cfg(feature = "vision")]
        OperatorKind::Crossings(spec) => {
            Box::new(crossings::CrossingsOperator::new(spec, input(0)?, output, max_parallelism)?)
        }
        #[cfg(not(feature = "vision"))]
        OperatorKind::Track(_) | OperatorKind::Crossings(_) => {
            return Err(Error::not_built("TRACK (cargo feature `vision`)"));
        }
        OperatorKind::ArrayAggregate(spec) => {
            Box::new(array_aggregate::PerRowArrayAggregateOperator::new(spec, input(0)?, output)?)
        }
        OperatorKind::Unnest(spec) => Box::new(UnnestOperator::new(spec, input(0)?, output)?),
        OperatorKind::Predict(spec) => Box::new(ScoringOperator::new(FileScorer::new(spec, input(0)?, output)?)),
        OperatorKind::Recommend(spec) => Box::new(RecommendOperator::new(spec, input(0)?, output, max_parallelism)?),
        // Federated learning: merges what several edge sites have learned.
        OperatorKind::Learn(spec) if spec.federation.is_some() => {
            Box::new(SiteMergeOperator::new(spec, None, max_parallelism)?)
        }
        OperatorKind::Learn(spec) if spec.learner.algorithm == ef_proto::plan::LearningAlgorithm::QLearning => {
            Box::new(QLearningOperator::new(spec, input(0)?, output, max_parallelism)?)
        }
        OperatorKind::Learn(spec) if spec.learner.algorithm.is_monitor() => {
            Box::new(MonitorOperator::new(spec, input(0)?, output, max_parallelism)?)
        }
        OperatorKind::Learn(spec) => Box::new(LearnOperator::new(spec, None, (input(0)?, output), max_parallelism)?),
        OperatorKind::Change(spec) => Box::new(ChangeDetectionOperator::new(spec, input(0)?, output, max_parallelism)?),
        OperatorKind::Score(_) | OperatorKind::Bins(_) | OperatorKind::Guard(_) => {
            return Err(Error::new(
                ErrorCode::Internal,
                "an operator that uses the model registry must be built with its model versions",
            ));
        }
        // A lookup join is created by `LookupJoinOperator::new` instead, because it also needs the connector of the
        // table that it queries.
        OperatorKind::LookupJoin(_) => {
            return Err(Error::new(ErrorCode::Internal, "a lookup join must be built with its connector"));
        }
        OperatorKind::Source(_) | OperatorKind::Sink(_) => {
            return Err(Error::new(
                ErrorCode::Internal,
                "sources and sinks must be built as connectors, not as operators",
            ));
        }
    })
}

/// The types of an operator's key columns.
fn key_types(key_columns: &[usize], input: &Schema) -> Result<Vec<DataType>> {
    key_columns
        .iter()
        .map(|column| match input.fields.get(*column) {
            Some(field) => Ok(field.ty.clone()),
            None => Err(Error::new(ErrorCode::Internal, "a key column of an aggregate is missing")),
        })
        .collect()
}
