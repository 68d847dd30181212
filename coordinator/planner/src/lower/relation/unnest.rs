//! Lowers UNNEST to an operator whose input has the forwarded columns, followed by the array.
//!
//! A subquery that aggregates the items of each row's array, such as `(SELECT SUM(x) FROM UNNEST(a) AS t(x))`, becomes
//! an [`ArrayAggregate`] instead. It emits one row for each input row.

use super::aggregate_call::{build_plan_calls, lower_aggregate_call, lower_filter_clause, push_call_inputs};
use super::rel::PendingRelation;
use super::{RelationLowering, convert_fields};
use crate::logical::unnest::{ItemAggregation, UnnestNode};
use crate::text::error::PlannerError;
use ef_proto::plan::{ArrayAggregate, Calc, OperatorKind, Unnest};
use ef_proto::schema::Schema;

impl RelationLowering<'_> {
    pub fn lower_unnest(&mut self, node: &UnnestNode) -> Result<PendingRelation, PlannerError> {
        let mut relation = self.lower_plan(&node.input)?;
        // Stop carrying the source columns for the `'late.table'` output, or a late row would be written once per array
        // element.
        relation.stop_forwarding_late_row_columns();
        relation.materialize(&mut self.graph)?;

        let forwarded_count = node.forwarded_column_count();
        let output_fields = convert_fields(&node.schema);
        let mut columns = relation.base.fields[..forwarded_count].to_vec();
        columns.extend_from_slice(&output_fields[forwarded_count..]);

        let schema = Schema::new(columns);
        let array_column = forwarded_count;
        let changelog = relation.is_changelog;
        let kind = match &node.aggregation {
            Some(aggregation) => OperatorKind::ArrayAggregate(lower_array_aggregation(node, aggregation, changelog)?),
            None => OperatorKind::Unnest(Unnest {
                column: array_column,
                outer: node.keeps_rows_without_items,
                numbered: node.with_ordinality,
                changelog,
            }),
        };
        let port = self.graph.get_or_add_node(kind, vec![relation.ports], schema.clone(), changelog);
        let mut output = PendingRelation::new(vec![port], schema, changelog);
        // The forwarded columns remain time attributes and window bounds.
        output.roles[..forwarded_count].copy_from_slice(&relation.roles[..forwarded_count]);
        output.windowing = relation.windowing;
        output.is_insert_only_changelog = relation.is_insert_only_changelog;
        output.select_base_columns(0..output_fields.len());
        output.names = output_fields;
        Ok(output)
    }
}

fn lower_array_aggregation(
    node: &UnnestNode,
    aggregation: &ItemAggregation,
    changelog: bool,
) -> Result<ArrayAggregate, PlannerError> {
    let ItemAggregation { schema: item_schema, filter, calls, outer_column_count: _ } = aggregation;
    // A relation without an operator, which only provides the items' columns for lowering the calls.
    let items = PendingRelation::new_insert_only(Vec::new(), Schema::new(convert_fields(item_schema)));
    let filter = filter.as_ref().map(|filter| lower_filter_clause(filter, &items, item_schema)).transpose()?;

    let output_fields = convert_fields(&node.schema);
    let result_fields = &output_fields[node.forwarded_column_count()..];
    let mut lowered = Vec::new();
    for (call, result) in calls.iter().zip(result_fields) {
        lowered.push(lower_aggregate_call(call, result, &items, item_schema)?);
    }

    // The operator projects each item to the calls' arguments, which the calls then read by position.
    let mut arguments = Vec::new();
    push_call_inputs(&mut arguments, &lowered);
    let argument_columns = Vec::from_iter(0..arguments.len());
    Ok(ArrayAggregate {
        passed: node.forwarded_column_count(),
        numbered: node.with_ordinality,
        aggregates: build_plan_calls(&lowered, &argument_columns),
        items: Calc { filter, project: arguments.into_iter().map(|(argument, _)| argument).collect() },
        changelog,
    })
}
