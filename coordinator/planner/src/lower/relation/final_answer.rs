//! Gives a query over bounded tables its final answer: a Sort operator, which emits the rows when the input has ended.
//!
//! A query that can run as a stream keeps its streaming plan, unless the caller asks for the final answer.

use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::FinalAnswer;
use super::{RelationLowering, expr};
use crate::lower::graph::materialize::has_volatile_columns;
use crate::lower::graph::{OperatorGraph, OutputPort};
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::{LogicalPlan, SortExpr};
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::plan::{OperatorKind, Sort, SortColumn};
use std::collections::BTreeMap;

impl RelationLowering<'_> {
    /// Lowers the whole query of a statement.
    pub fn lower_query(&mut self, plan: &LogicalPlan, answer: FinalAnswer) -> Result<PendingRelation, PlannerError> {
        self.final_answer = answer;
        let mut relation = self.lower_plan(plan)?;
        if answer < FinalAnswer::IfUpdating {
            return Ok(relation);
        }

        relation.stop_forwarding_late_row_columns();
        relation.materialize_row_number(&mut self.graph)?;
        if relation.is_changelog && !relation.is_insert_only_changelog && self.is_bounded(&relation) {
            return self.add_final_sort(relation, plan.schema(), &[], Sort::default());
        }

        if answer == FinalAnswer::Requested {
            relation.drop_needless_row_kind(&mut self.graph)?;
        }
        Ok(relation)
    }

    pub fn is_final_answer(&self, relation: &PendingRelation) -> bool {
        let upstream = self.graph.list_ancestors(relation.ports.iter().map(|port| port.node));
        upstream.iter().any(|node| matches!(self.graph.nodes[node.0].kind, OperatorKind::Sort(_)))
    }

    pub fn is_bounded(&self, relation: &PendingRelation) -> bool {
        self.graph.has_only_bounded_sources(&relation.ports)
    }

    /// Sorts a bounded relation by `order_by`. `sort` brings the offset and the limit.
    pub fn add_final_sort(
        &mut self,
        mut relation: PendingRelation,
        schema: &DFSchema,
        order_by: &[SortExpr],
        mut sort: Sort,
    ) -> Result<PendingRelation, PlannerError> {
        relation.stop_forwarding_late_row_columns();
        relation.drop_needless_row_kind(&mut self.graph)?;

        let values = order_by.iter().map(|key| expr::lower_expr(&key.expr, schema)).collect::<Result<Vec<_>, _>>()?;
        if relation.is_changelog && values.iter().any(|value| has_division(&relation.inline_projection(value.clone())))
        {
            // A divisor such as SUM(n) may be 0 in a row that is updated later, so only the final rows are divided.
            relation = self.add_final_sort(relation, schema, &[], Sort::default())?;
        }

        // A changelog is projected after the sort, because a retraction with another NOW() would not match its row.
        if !relation.is_changelog {
            relation.materialize(&mut self.graph)?;
        }

        let (mut stored, results) = split_projection(&relation);
        for (key, value) in order_by.iter().zip(values) {
            let column = stored.get_or_add_column(relation.inline_projection(value), "order");
            sort.order.push(SortColumn { column, descending: !key.asc, nulls_first: key.nulls_first });
        }

        relation.columns = stored.exprs;
        let names = std::mem::replace(&mut relation.names, stored.names);
        relation.materialize(&mut self.graph)?;
        sort.retracting = relation.is_changelog;
        if sort.retracting {
            check_retractions_are_exact(&self.graph, &relation.ports)?;
        }

        let kind = OperatorKind::Sort(sort);
        let port = self.graph.get_or_add_insert_only_node(kind, vec![relation.ports], relation.base.clone());
        let mut sorted = PendingRelation::new_insert_only(vec![port], relation.base);
        sorted.apply_projection(results, names, &mut self.graph)?;
        Ok(sorted)
    }
}

fn has_division(value: &Expr) -> bool {
    matches!(value.kind, ExprKind::Binary { op: BinaryOp::Div | BinaryOp::Mod, .. })
        || value.children().into_iter().any(has_division)
}

/// Splits the pending projection into the input columns that it reads, and its expressions over only those.
fn split_projection(relation: &PendingRelation) -> (ProjectionBuilder, Vec<Expr>) {
    let mut read = ProjectionBuilder { exprs: Vec::new(), names: Vec::new() };
    let mut positions = BTreeMap::new();
    for result in &relation.columns {
        result.visit_columns(&mut |index| {
            let (column, field) = relation.named_base_column(index);
            positions.insert(index, read.get_or_add_field(column, field));
        });
    }

    if read.exprs.is_empty() {
        read.add_constant_filler();
    }
    let results = relation.columns.iter().map(|result| result.clone().map_columns(&|index| positions[&index]));
    (read, results.collect())
}

/// A row whose retraction is missing or different would stay in the answer.
fn check_retractions_are_exact(graph: &OperatorGraph, ports: &[OutputPort]) -> Result<(), PlannerError> {
    if has_volatile_columns(graph, ports) {
        let message = "the query has no final answer: it computes a value such as NOW() or RAND() for rows that it \
                       updates later";
        return Err(PlannerError::new(message, SqlSpan::UNKNOWN)
            .hint("accepted: such functions in the outermost SELECT, and not in its ORDER BY"));
    }

    let upstream = graph.list_ancestors(ports.iter().map(|port| port.node));
    let mut kinds = upstream.iter().map(|node| &graph.nodes[node.0].kind);
    if kinds.any(|kind| kind.ttl_ms(0).or(kind.ttl_ms(1)).is_some()) {
        let message = "the query has no final answer: its state may expire before the input ends";
        return Err(PlannerError::new(message, SqlSpan::UNKNOWN)
            .hint("accepted: the query without 'table.exec.state.ttl' and STATE_TTL hints"));
    }
    Ok(())
}

/// Checks one part of a job that is divided among tiers. The stream from sites has no end, because more may join.
pub fn check_sorted_inputs_end(part: &OperatorGraph) -> Result<(), PlannerError> {
    let mut sorts = part.nodes.iter().filter(|node| matches!(node.kind, OperatorKind::Sort(_)));
    if sorts.all(|sort| part.has_only_bounded_sources(&sort.inputs[0])) {
        return Ok(());
    }

    let message = "the query has no final answer: it sorts or updates rows from sites, and more sites may join";
    Err(PlannerError::new(message, SqlSpan::UNKNOWN)
        .hint("accepted: no ORDER BY, and a GROUP BY on window_start and window_end or a table that takes updates"))
}
