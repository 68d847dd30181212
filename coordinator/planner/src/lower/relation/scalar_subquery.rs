//! Lowers a scalar subquery, which must have at most one row per key; a second row is an error.

use super::expr::{self, to_type};
use super::rel::PendingRelation;
use super::{RelationLowering, fields};
use crate::text::error::PlannerError;
use datafusion_expr::{Aggregate, Expr as DfExpr};
use ef_proto::plan::{OperatorKind, SortColumn, TopN};

impl RelationLowering<'_> {
    /// Adds the operator that fails if a scalar subquery returns more than one row. `value` is the subquery's selected
    /// expression.
    #[deprecated(note = "RENAME only_row lower_scalar_subquery")]
    pub fn only_row(&mut self, aggregate: &Aggregate, value: &DfExpr) -> Result<PendingRelation, PlannerError> {
        let mut relation = self.plan(&aggregate.input)?;
        let names = fields(&aggregate.schema);
        let mut exprs = Vec::with_capacity(names.len());
        for (expr, name) in aggregate.group_expr.iter().chain([value]).zip(&names) {
            exprs.push(to_type(expr::lower(expr, aggregate.input.schema())?, &name.ty));
        }

        let keys: Vec<usize> = (0..exprs.len() - 1).collect();
        relation.carry = None;
        relation.project(exprs, names, &mut self.graph)?;
        relation.make(&mut self.graph)?;

        let retracting = relation.changelog;
        let ttl_ms = self.ttl_ms(&relation);
        let kind = OperatorKind::TopN(TopN {
            keys,
            // A scalar subquery runs as a Top-N, which requires a sort order. It keeps only one row, so any order will
            // do.
            order: vec![SortColumn { column: 0, descending: false, nulls_first: true }],
            limit: 1,
            retracting,
            ttl_ms,
            inserts: !retracting,
            strict: true,
            ..TopN::default()
        });

        let port = self.graph.add(kind, vec![relation.ports], relation.base.clone(), true);
        let mut output = PendingRelation::of(vec![port], relation.base, true);
        output.inserts = !retracting;
        output.names = relation.names;
        Ok(output)
    }
}
