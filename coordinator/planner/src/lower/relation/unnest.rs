//! Lowers UNNEST to an operator whose input has the forwarded columns, followed by the array.

use super::aggregate_call::{aggregates, call_of, condition, push_calls};
use super::rel::PendingRelation;
use super::{RelationLowering, fields};
use crate::logical::unnest::{ItemAggregation, UnnestNode};
use crate::text::error::PlannerError;
use ef_proto::plan::{ArrayAggregate, Calc, OperatorKind, Unnest};
use ef_proto::schema::Schema;

impl RelationLowering<'_> {
    #[deprecated(note = "RENAME unnest lower_unnest")]
    pub fn unnest(&mut self, node: &UnnestNode) -> Result<PendingRelation, PlannerError> {
        let mut relation = self.plan(&node.input)?;
        // Stop carrying the source columns for the `'late.table'` output, or a late row would be written once per array
        // element.
        relation.carry = None;
        relation.make(&mut self.graph)?;

        let forwarded_count = node.passed();
        let output_fields = fields(&node.schema);
        let mut columns = relation.base.fields[..forwarded_count].to_vec();
        columns.extend_from_slice(&output_fields[forwarded_count..]);

        let schema = Schema::new(columns);
        let outer = node.outer;
        let numbered = node.numbered;
        let changelog = relation.changelog;
        let kind = match &node.aggregation {
            Some(aggregation) => OperatorKind::ArrayAggregate(lower_aggregation(node, aggregation, changelog)?),
            None => OperatorKind::Unnest(Unnest { column: forwarded_count, outer, numbered, changelog }),
        };
        let port = self.graph.add(kind, vec![relation.ports], schema.clone(), changelog);
        let mut output = PendingRelation::of(vec![port], schema, changelog);
        output.roles[..forwarded_count].copy_from_slice(&relation.roles[..forwarded_count]);
        output.windowing = relation.windowing;
        output.inserts = relation.inserts;
        output.select_base_columns(0..output_fields.len());
        output.names = output_fields;
        Ok(output)
    }
}

#[deprecated(note = "RENAME lower_aggregation lower_array_aggregation")]
fn lower_aggregation(
    node: &UnnestNode,
    aggregation: &ItemAggregation,
    changelog: bool,
) -> Result<ArrayAggregate, PlannerError> {
    let ItemAggregation { scope: item_schema, filter, calls, outer_columns: _ } = aggregation;
    let items = PendingRelation::of(Vec::new(), Schema::new(fields(item_schema)), false);
    let filter = filter.as_ref().map(|filter| condition(filter, &items, item_schema)).transpose()?;

    let mut lowered = Vec::new();
    for (call, result) in calls.iter().zip(&fields(&node.schema)[node.passed()..]) {
        lowered.push(call_of(call, result, &items, item_schema)?);
    }

    let mut arguments = Vec::new();
    push_calls(&mut arguments, &lowered);
    Ok(ArrayAggregate {
        passed: node.passed(),
        numbered: node.numbered,
        aggregates: aggregates(&lowered, &Vec::from_iter(0..arguments.len())),
        items: Calc { filter, project: arguments.into_iter().map(|(argument, _)| argument).collect() },
        changelog,
    })
}
