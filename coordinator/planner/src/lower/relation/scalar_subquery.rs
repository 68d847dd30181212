//! Lowers a scalar subquery, which must have at most one row per key; a second row is an error.
//!
//! An earlier rewrite has turned the subquery into an aggregate, grouped by the columns that correlate it with the
//! outer query. It runs as a `strict` Top-N with a limit of 1, which fails on a second row instead of dropping it.

use super::expr::{self, cast_to};
use super::rel::PendingRelation;
use super::{RelationLowering, convert_fields};
use crate::text::error::PlannerError;
use datafusion_expr::{Aggregate, Expr as DfExpr};
use ef_proto::plan::{OperatorKind, SortColumn, TopN};

impl RelationLowering<'_> {
    /// Adds the operator that fails if a scalar subquery returns more than one row. `value` is the subquery's selected
    /// expression.
    pub fn lower_scalar_subquery(
        &mut self,
        aggregate: &Aggregate,
        value: &DfExpr,
    ) -> Result<PendingRelation, PlannerError> {
        let mut relation = self.lower_plan(&aggregate.input)?;
        let names = convert_fields(&aggregate.schema);
        let mut exprs = Vec::with_capacity(names.len());
        for (expr, name) in aggregate.group_expr.iter().chain([value]).zip(&names) {
            exprs.push(cast_to(expr::lower_expr(expr, aggregate.input.schema())?, &name.ty));
        }

        // All columns but the last, the value, are keys.
        let keys: Vec<usize> = (0..exprs.len() - 1).collect();
        relation.stop_forwarding_late_row_columns();
        relation.apply_projection(exprs, names, &mut self.graph)?;
        relation.materialize(&mut self.graph)?;

        let retracting = relation.is_changelog;
        let ttl_ms = self.state_ttl_ms(&relation);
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

        let port = self.graph.get_or_add_changelog_node(kind, vec![relation.ports], relation.base.clone());
        let mut output = PendingRelation::new_changelog(vec![port], relation.base);
        output.is_insert_only_changelog = !retracting;
        output.names = relation.names;
        Ok(output)
    }
}
