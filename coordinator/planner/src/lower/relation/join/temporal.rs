//! Lowers event-time temporal joins.

use super::side::{JoinInputColumns, MaterializedJoinInputs, push_keys};
use crate::contract::edition::{PlannerEdition, since};
use crate::logical::catalog::scanned;
use crate::logical::temporal::{TemporalNode, TemporalVersion};
use crate::lower::graph::columns::{below, column_of};
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::roles::{ColumnTimeRole, RelationWindowing};
use crate::lower::relation::{RelationLowering, expr, fields};
use crate::text::diagnose::datafusion;
use crate::text::error::PlannerError;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::{Expr as DfExpr, LogicalPlan};
use ef_proto::expr::Expr;
use ef_proto::plan::{JoinKind, OperatorKind, TemporalJoin};
use ef_proto::schema::DataType;

impl RelationLowering<'_> {
    pub fn temporal_join(&mut self, node: &TemporalNode) -> Result<PendingRelation, PlannerError> {
        let left_time = match &node.versions {
            TemporalVersion::ByTime(left_time, _) => left_time,
            TemporalVersion::Newest(key) => return self.shared_join(node, key),
        };
        let refuse = |what: &str, hint: &str| Err(PlannerError::new(what, node.span).hint(hint));
        let mut left = self.final_rows(&node.left, "a join with FOR SYSTEM_TIME AS OF", node.span)?;
        self.assign_windows(&mut left)?;

        let left_time = node.left.schema().index_of_column(left_time).map_err(datafusion)?;
        let left_time = left.columns[left_time].clone();
        let mut right = self.plan(&node.right)?;
        let keys = keys(node, &left, &right)?;
        const ACCEPTED: &str = "accepted: ON with `=` for each column of the versioned table's PRIMARY KEY \
         (or PARTITION BY), and for no other column";

        let version_time = match right.numbering.take() {
            Some(numbering) => {
                let Some((time, keyed)) = numbering.versions() else {
                    let what = "FOR SYSTEM_TIME AS OF a view that is not the last row of each key is not supported";
                    return refuse(
                        what,
                        "accepted: ROW_NUMBER() OVER (PARTITION BY key ORDER BY ts DESC) AS n … WHERE n = 1",
                    );
                };

                // The right side keeps only the latest row per key, so its ROW_NUMBER column is always 1. Drop it.
                right.base.fields.pop();
                right.roles.pop();
                right.changelog = false;

                let mut found: Vec<usize> = keys.iter().filter_map(|(_, r)| column_of(r)).collect();
                let mut wanted = keyed.to_vec();
                found.sort_unstable();
                wanted.sort_unstable();
                if found != wanted || found.len() != keys.len() {
                    return refuse(
                        "FOR SYSTEM_TIME AS OF on columns other than the table's key is not supported: join \
                         on the versioned table's key",
                        ACCEPTED,
                    );
                }
                right.base.column(time)
            }
            None => {
                let columns: Vec<&str> = node.on.iter().filter_map(|(_, r)| name(r)).collect();
                let key = primary_key(&node.right);
                let is_key = key.len() == columns.len() && key.iter().all(|column| columns.contains(&column.as_str()));
                if key.is_empty() || !is_key {
                    return refuse(
                        "FOR SYSTEM_TIME AS OF on columns other than the table's key is not supported: join \
                         on the versioned table's key",
                        ACCEPTED,
                    );
                }

                let Some(time) = right.with_role(ColumnTimeRole::Rowtime) else {
                    return refuse(
                        "FOR SYSTEM_TIME AS OF a table whose rows have no event time is not supported",
                        "accepted: a WATERMARK",
                    );
                };
                right.base.column(time)
            }
        };

        // In a temporal join, apply the right side's filter only after the row version is chosen: a version that fails
        // the filter must still supersede the older one.
        let passes = right.filter.take();
        let changelog = right.changelog;
        let windowing = left.windowing.clone();
        let mut sides = [JoinInputColumns::of(left), JoinInputColumns::of(right)];
        let pairs: Vec<(usize, usize)> = keys.into_iter().map(|pair| push_keys(&mut sides, pair)).collect();
        let left_time = sides[0].push(left_time);
        let right_time = sides[1].push(version_time);
        let passes = passes.map(|passes| sides[1].push(expr::to_type(passes, &DataType::Boolean)));
        let both = MaterializedJoinInputs::make(sides, self)?;
        let passes = passes.map(|passes| Expr::column(both.width() + both.right.at[passes], DataType::Boolean));
        let filter = condition(node, &both)?.into_iter().chain(passes).reduce(Expr::and);

        let join = TemporalJoin {
            outer: node.outer,
            keys: pairs.into_iter().map(|pair| both.pair(pair)).collect(),
            left_time: both.left.at[left_time],
            right_time: both.right.at[right_time],
            filter,
            ttl_ms: self.settings.state_ttl_ms,
            shared: None,
            copied: false,
        };
        Ok(self.versioned(node, both, changelog, windowing, join))
    }

    /// Creates the operator for a window TVF that a temporal join reads.
    pub fn assign_windows(&mut self, left: &mut PendingRelation) -> Result<(), PlannerError> {
        if left.assign.is_none() {
            return Ok(());
        }

        // Earlier editions left the operator out, which failed if its columns were read.
        let reads_windows = !left.columns.iter().chain(&left.filter).all(|expr| below(expr, left.delivered()));
        if reads_windows || since(PlannerEdition::Fourth) { left.make(&mut self.graph) } else { Ok(()) }
    }

    /// Adds a temporal join operator. `changelog` is whether the right side may retract rows, and `windowing` describes
    /// the windows assigned to the left side's rows.
    pub fn versioned(
        &mut self,
        node: &TemporalNode,
        mut both: MaterializedJoinInputs,
        changelog: bool,
        windowing: Option<RelationWindowing>,
        join: TemporalJoin,
    ) -> PendingRelation {
        let ports = std::mem::take(&mut both.right.ports);
        both.right.ports = if changelog {
            self.graph.as_changelog(ports, &both.right.schema)
        } else {
            self.graph.with_op(ports, &both.right.schema)
        };

        let kind = if node.outer { JoinKind::Left } else { JoinKind::Inner };
        let mut out = both.joined(kind, OperatorKind::TemporalJoin(join), false, &mut self.graph);
        for (at, role) in both.visible.iter().zip(both.roles).take(both.of_left) {
            out.roles[*at] = role;
        }

        out.windowing = windowing;
        for (name, shown) in out.names.iter_mut().zip(fields(&node.schema)) {
            name.nullable = shown.nullable;
        }
        out
    }
}

/// The equi-join keys, as expressions over the columns of each side's upstream operator.
pub fn keys(
    node: &TemporalNode,
    left: &PendingRelation,
    right: &PendingRelation,
) -> Result<Vec<(Expr, Expr)>, PlannerError> {
    let key = |expr, plan: &LogicalPlan, rel: &PendingRelation| {
        expr::lower(expr, plan.schema()).map(|key| rel.over_base(key))
    };
    node.on.iter().map(|(l, r)| Ok((key(l, &node.left, left)?, key(r, &node.right, right)?))).collect()
}

/// The join's non-equi condition, over the columns of both sides.
pub fn condition(node: &TemporalNode, both: &MaterializedJoinInputs) -> Result<Option<Expr>, PlannerError> {
    let Some(filter) = &node.filter else { return Ok(None) };
    let lowered = expr::to_type(expr::lower(filter, &node.schema)?, &DataType::Boolean);
    Ok(Some(lowered.map_columns(&|column| both.visible[column])))
}

fn name(expr: &DfExpr) -> Option<&str> {
    match expr {
        DfExpr::Column(column) => Some(&column.name),
        DfExpr::Cast(cast) => name(&cast.expr),
        _ => None,
    }
}

/// The primary key of the table that a plan scans.
fn primary_key(plan: &LogicalPlan) -> Vec<String> {
    let mut key = Vec::new();
    let _ = plan.apply_with_subqueries(|plan| {
        if let Some(table) = scanned(plan) {
            key = table.primary_key.clone();
        }
        Ok(TreeNodeRecursion::Continue)
    });
    key
}
