//! Window aggregates in two phases. The first combines rows before an exchange, or at a site. The second merges its
//! results into windows, and has the id that the operator has without a first phase.
//!
//! The first phase emits one row for each key and *slice*, an interval that no window boundary divides. The row has the
//! keys, the accumulators of each call, the slice's end, and the number of input rows.

use ef_proto::plan::{AggregateCall, AggregationPhase, OperatorKind, TimeDomain, WindowAggregate};
use ef_proto::schema::{DataType, Field, Schema};

/// Whether a window aggregate can run in two phases. Not on processing time: the second phase would close a window
/// before the first has sent its partial result. Nor with an output for late rows, because partial results no longer
/// contain individual rows.
pub fn can_run_in_two_phases(aggregate: &WindowAggregate) -> bool {
    aggregate.phase == AggregationPhase::Single
        && !aggregate.late_output
        && aggregate.time != TimeDomain::Processing
        // Only aligned windows have slices. Sessions do not.
        && aggregate.window.grid().is_some()
        && aggregate.aggregates.iter().all(AggregateCall::mergeable)
}

/// The two phases of a window aggregate.
pub struct SplitAggregate {
    /// The pre-aggregating phase.
    pub partial: OperatorKind,
    pub partial_schema: Schema,
    pub global: OperatorKind,
}

pub fn split_into_phases(
    aggregate: &WindowAggregate,
    output: &Schema,
    first_phase: AggregationPhase,
) -> SplitAggregate {
    let key_count = aggregate.keys.len();
    let mut partial_fields = output.fields[..key_count].to_vec();
    for (call, result) in aggregate.aggregates.iter().zip(&output.fields[key_count..]) {
        let state_types = call.state_types();
        let is_single_column = state_types.len() == 1;
        for (index, ty) in state_types.into_iter().enumerate() {
            let name = if is_single_column { result.name.clone() } else { format!("{}.{index}", result.name) };
            partial_fields.push(Field::new(name, ty, true));
        }
    }

    let slice_end = partial_fields.len();
    partial_fields.push(Field::new("slice_end", DataType::Int64, false));
    partial_fields.push(Field::new("rows", DataType::Int64, false));

    let global = WindowAggregate {
        phase: AggregationPhase::Global,
        keys: (0..key_count).collect(),
        time: TimeDomain::Event { column: slice_end },
        // Drop the aggregates' FILTER clauses in the global phase: the first phase has already applied them.
        aggregates: aggregate.aggregates.iter().map(|call| AggregateCall { filter: None, ..call.clone() }).collect(),
        ..aggregate.clone()
    };

    SplitAggregate {
        partial: OperatorKind::WindowAggregate(WindowAggregate { phase: first_phase, ..aggregate.clone() }),
        partial_schema: Schema::new(partial_fields),
        global: OperatorKind::WindowAggregate(global),
    }
}

/// The phase between the two, which merges partial results into fewer ones.
pub fn derive_merge_phase(global: &OperatorKind) -> OperatorKind {
    let mut merging = global.clone();
    if let OperatorKind::WindowAggregate(aggregate) = &mut merging {
        aggregate.phase = AggregationPhase::Merge;
    }
    merging
}
