//! Lowers UNNEST to an operator whose input has the forwarded columns, followed by the array.

use super::rel::PendingRelation;
use super::{RelationLowering, aggregate, fields};
use crate::logical::unnest::{ItemAggregation, UnnestNode};
use crate::text::error::PlannerError;
use ef_proto::plan::{ArrayAggregate, Calc, OperatorKind, Unnest};
use ef_proto::schema::Schema;

impl RelationLowering<'_> {
    pub fn unnest(&mut self, node: &UnnestNode) -> Result<PendingRelation, PlannerError> {
        let mut rel = self.plan(&node.input)?;
        // Stop carrying the source columns for the `'late.table'` output, or a late row would be written once per array element.
        rel.carry = None;
        rel.make(&mut self.graph)?;

        let column = node.passed();
        let names = fields(&node.schema);
        let mut columns = rel.base.fields[..column].to_vec();
        columns.extend_from_slice(&names[column..]);

        let schema = Schema::new(columns);
        let outer = node.outer;
        let numbered = node.numbered;
        let changelog = rel.changelog;
        let kind = match &node.aggregation {
            Some(aggregation) => OperatorKind::ArrayAggregate(lower_aggregation(node, aggregation, changelog)?),
            None => OperatorKind::Unnest(Unnest { column, outer, numbered, changelog }),
        };
        let port = self.graph.add(kind, vec![rel.ports], schema.clone(), changelog);
        let mut out = PendingRelation::of(vec![port], schema, changelog);
        out.roles[..column].copy_from_slice(&rel.roles[..column]);
        out.windowing = rel.windowing;
        out.inserts = rel.inserts;
        out.columns = (0..names.len()).map(|i| out.base.column(i)).collect();
        out.names = names;
        Ok(out)
    }
}

fn lower_aggregation(
    node: &UnnestNode,
    aggregation: &ItemAggregation,
    changelog: bool,
) -> Result<ArrayAggregate, PlannerError> {
    let ItemAggregation { scope, filter, calls, outer_columns: _ } = aggregation;
    let items = PendingRelation::of(Vec::new(), Schema::new(fields(scope)), false);
    let filter = filter.as_ref().map(|filter| aggregate::condition(filter, &items, scope)).transpose()?;

    let mut lowered = Vec::new();
    for (call, result) in calls.iter().zip(&fields(&node.schema)[node.passed()..]) {
        lowered.push(aggregate::call_of(call, result, &items, scope)?);
    }

    let mut arguments = Vec::new();
    aggregate::push_calls(&mut arguments, &lowered);
    Ok(ArrayAggregate {
        passed: node.passed(),
        numbered: node.numbered,
        aggregates: aggregate::aggregates(&lowered, &Vec::from_iter(0..arguments.len())),
        items: Calc { filter, project: arguments.into_iter().map(|(argument, _)| argument).collect() },
        changelog,
    })
}
