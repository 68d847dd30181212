//! Window aggregates in two phases. The first combines rows before an exchange, or at a site. The second merges its
//! results into windows, and has the id that the operator has without a first phase.

use ef_proto::plan::{AggregateCall, AggregationPhase, OperatorKind, TimeDomain, WindowAggregate};
use ef_proto::schema::{DataType, Field, Schema};

/// Whether a window aggregate can run in two phases. Not on processing time: the second phase would close a window
/// before the first has sent its partial result. Nor with an output for late rows, because partial results no longer
/// contain individual rows.
pub fn splits(aggregate: &WindowAggregate) -> bool {
    aggregate.phase == AggregationPhase::Single
        && !aggregate.late_output
        && aggregate.time != TimeDomain::Processing
        && aggregate.window.grid().is_some()
        && aggregate.aggregates.iter().all(AggregateCall::mergeable)
}

/// Splits a window aggregate into two phases. Returns the pre-aggregating phase, its output schema, and the global
/// phase. `out` is the final output schema.
pub fn split(
    aggregate: &WindowAggregate,
    out: &Schema,
    first: AggregationPhase,
) -> (OperatorKind, Schema, OperatorKind) {
    let count = aggregate.keys.len();
    let mut fields = out.fields[..count].to_vec();
    for (call, out) in aggregate.aggregates.iter().zip(&out.fields[count..]) {
        let types = call.state_types();
        let single = types.len() == 1;
        fields.extend(types.into_iter().enumerate().map(|(i, ty)| {
            let name = if single { out.name.clone() } else { format!("{}.{i}", out.name) };
            Field::new(name, ty, true)
        }));
    }

    let slice_end = fields.len();
    fields.push(Field::new("slice_end", DataType::Int64, false));
    fields.push(Field::new("rows", DataType::Int64, false));
    let global = WindowAggregate {
        phase: AggregationPhase::Global,
        keys: (0..count).collect(),
        time: TimeDomain::Event { column: slice_end },
        // Drop the aggregates' FILTER clauses in the global phase: the first phase has already applied them.
        aggregates: aggregate.aggregates.iter().map(|call| AggregateCall { filter: None, ..call.clone() }).collect(),
        ..aggregate.clone()
    };

    let first = WindowAggregate { phase: first, ..aggregate.clone() };
    (OperatorKind::WindowAggregate(first), Schema::new(fields), OperatorKind::WindowAggregate(global))
}

/// The phase between the two, which merges partial results into fewer ones.
pub fn merging(global: &OperatorKind) -> OperatorKind {
    let mut merging = global.clone();
    if let OperatorKind::WindowAggregate(aggregate) = &mut merging {
        aggregate.phase = AggregationPhase::Merge;
    }
    merging
}
