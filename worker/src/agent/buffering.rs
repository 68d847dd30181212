//! Decides from the plan which keyed exchanges have an output buffer, and how long it holds rows.
//!
//! A *wide* exchange trades latency for CPU time, in proportion to its number of channels. A narrow one is buffered only
//! if its input is bounded, and only while its sender has more to read.

use crate::error::Result;
use crate::exchange::{BufferLimits, WatermarkOvertaking};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::task::calls_current_watermark;
use crate::time::WindowTimeZone;
use ef_proto::ids::Incarnation;
use ef_proto::plan::{
    AggregationPhase, ExchangeStrategy, Join, OperatorKind, Over, Plan, PlanEdge, PlanOperator, Process, TimeDomain,
    WindowKind,
};
use std::time::Duration;

/// The channels of an exchange at parallelism 16.
const WIDE_CHANNELS_MIN: u64 = 256;
const CHANNELS_PER_INTERVAL_MS: u64 = 16;
/// Flink's default buffer timeout.
const FLUSH_INTERVAL_MS_MAX: u64 = 100;
const BUSY_HOLD_MS_MIN: u64 = 10;
/// Enough to make the fixed cost of a batch small.
const ROWS_PER_RECEIVER: usize = 512;
/// Saves the receivers of bounded partial results a wake-up for each window.
const PARTIALS_PAUSE_MS: u64 = 5;

/// The limits of the output buffers on an edge, without regard to memory. None if it has no buffers.
pub(super) fn choose_buffer_limits(plan: &Plan, edge: &PlanEdge, debloat_target_ms: u64) -> Option<BufferLimits> {
    let receiver = plan.operator(edge.to)?;
    let channels = u64::from(plan.operator(edge.from)?.parallelism) * u64::from(receiver.parallelism);
    if receiver.parallelism == 1 || !can_buffer_edge(plan, edge, receiver) {
        return None;
    }

    let is_wide = channels >= WIDE_CHANNELS_MIN;
    let is_bounded = plan.is_bounded(edge.from);
    let is_buffered = if is_bounded { !depends_on_batch_boundaries(plan, receiver) } else { is_wide };
    let flush_interval_ms = if is_wide { (channels / CHANNELS_PER_INTERVAL_MS).min(FLUSH_INTERVAL_MS_MAX) } else { 0 };

    // A large slice of partial results is cheapest to partition while it is in the cache, and to receive on its own.
    let sends_slices = !is_wide
        && matches!(&receiver.kind, OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Global);
    let efficient_rows = ROWS_PER_RECEIVER * receiver.parallelism as usize;

    is_buffered.then_some(BufferLimits {
        bytes_max: BATCH_BYTES,
        // The batches of a bounded source are not debloated either.
        rows_min: if is_bounded { BATCH_ROWS } else { 1 },
        rows_max: BATCH_ROWS.max(efficient_rows),
        merged_batch_rows_max: if sends_slices { BATCH_ROWS.min(efficient_rows / 2) } else { BATCH_ROWS },
        debloat_target_ms,
        busy_hold_ms: BUSY_HOLD_MS_MIN.max(flush_interval_ms * if is_bounded { 10 } else { 2 }),
        flush_interval_ms,
        gate_pause_ms: if sends_slices { PARTIALS_PAUSE_MS } else { flush_interval_ms / 4 },
    })
}

/// Simulated jobs are narrow and have few rows. So that they cover all paths, an edge has no buffers, small ones or large
/// ones, and each restart changes that.
pub(super) fn choose_simulated_buffer_limits(
    plan: &Plan,
    edge: &PlanEdge,
    incarnation: Incarnation,
) -> Option<BufferLimits> {
    let rows_max = [None, Some(8), Some(BATCH_ROWS)][(edge.to.0.wrapping_add(incarnation.0) % 3) as usize]?;
    can_buffer_edge(plan, edge, plan.operator(edge.to)?).then_some(BufferLimits {
        bytes_max: BATCH_BYTES,
        rows_min: 1,
        rows_max,
        merged_batch_rows_max: BATCH_ROWS,
        debloat_target_ms: 0,
        busy_hold_ms: BUSY_HOLD_MS_MIN,
        flush_interval_ms: 0,
        gate_pause_ms: 0,
    })
}

/// How long the receivers of a buffered edge let frames accumulate.
pub(super) fn choose_gate_pause(limits: BufferLimits) -> Duration {
    Duration::from_millis(limits.gate_pause_ms)
}

fn can_buffer_edge(plan: &Plan, edge: &PlanEdge, receiver: &PlanOperator) -> bool {
    if !matches!(&edge.exchange, ExchangeStrategy::Hash(keys) if !keys.is_empty()) || plan.is_fused(edge) {
        return false;
    }

    let operators = list_operators_from(plan, receiver);
    !operators.iter().any(|op| match &op.kind {
        OperatorKind::Calc(calc) => calc.filter.iter().chain(&calc.project).any(calls_current_watermark),
        // A join takes a silence of its broadcast table for the end of the initial rows.
        kind => plan.inputs_of(op.id).any(|input| {
            kind.shared_input() == Some(input.input) && operators.iter().any(|sender| sender.id == input.from)
        }),
    })
}

/// Batch boundaries decide which updates a changelog contains, and the results of a bounded input must not depend on timing.
/// Aligned windows emit the same batches in any case, and those of a join always depend on which input is faster.
fn depends_on_batch_boundaries(plan: &Plan, receiver: &PlanOperator) -> bool {
    match &receiver.kind {
        OperatorKind::WindowAggregate(aggregate) if aggregate.window.grid().is_some() => false,
        OperatorKind::Join(_) => false,
        _ => list_operators_from(plan, receiver).iter().any(|op| plan.inputs_of(op.id).any(|input| input.changelog)),
    }
}

pub(super) fn choose_watermark_overtaking(
    plan: &Plan,
    edge: &PlanEdge,
    sender: &PlanOperator,
    receiver: &PlanOperator,
) -> Result<WatermarkOvertaking> {
    Ok(match &receiver.kind {
        OperatorKind::WindowAggregate(aggregate) => match (&aggregate.window, aggregate.phase, aggregate.time) {
            (WindowKind::Attached { .. }, ..) | (.., TimeDomain::Processing) => WatermarkOvertaking::Never,
            // A row that is on time may still touch a session which the watermark ends.
            (WindowKind::Session { .. }, ..) => WatermarkOvertaking::Never,
            (_, AggregationPhase::Global | AggregationPhase::Merge, _) => {
                // A partial aggregate ends with the end of its slice and its row count.
                let zone = WindowTimeZone::from_name(aggregate.zone.as_deref())?;
                WatermarkOvertaking::BySliceEnd(sender.schema.len() - 2, zone)
            }
            (.., TimeDomain::Event { column }) => WatermarkOvertaking::ByRowTime(column),
        },
        OperatorKind::Join(Join { interval: Some(interval), .. }) => {
            WatermarkOvertaking::ByRowTime([interval.left_time, interval.right_time][edge.input])
        }
        OperatorKind::Over(Over { time: TimeDomain::Event { column }, .. }) => WatermarkOvertaking::ByRowTime(*column),
        OperatorKind::Process(Process { time: Some(TimeDomain::Event { column }), is_ordered: true, .. }) => {
            WatermarkOvertaking::ByRowTime(*column)
        }
        _ if list_operators_from(plan, receiver).iter().all(|op| ignores_event_time(&op.kind)) => {
            WatermarkOvertaking::Always
        }
        _ => WatermarkOvertaking::Never,
    })
}

fn ignores_event_time(kind: &OperatorKind) -> bool {
    match kind {
        OperatorKind::Calc(_) | OperatorKind::GroupAggregate(_) | OperatorKind::Unnest(_) | OperatorKind::Sort(_) => {
            true
        }
        OperatorKind::Join(join) => join.interval.is_none(),
        OperatorKind::TopN(top) => top.window_end.is_none() && !matches!(top.time, Some(TimeDomain::Event { .. })),
        OperatorKind::Sink(_) => !kind.is_bridge(),
        _ => false,
    }
}

/// An operator and all that are downstream of it.
fn list_operators_from<'a>(plan: &'a Plan, first: &'a PlanOperator) -> Vec<&'a PlanOperator> {
    let mut operators = plan.downstream(first.id);
    operators.push(first);
    operators
}
