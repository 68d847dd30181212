//! Lowers regular joins, which match rows regardless of arrival time, and interval joins, whose time bounds limit the state.

use super::interval::interval;
use super::side::span;
use super::{JoinInputs, PreparedJoin};
use crate::contract::edition::{PlannerEdition, since};
use crate::logical::subquery;
use crate::lower::relation::RelationLowering;
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::roles::ColumnTimeRole;
use crate::text::error::PlannerError;
use datafusion_common::NullEquality;
use datafusion_expr::LogicalPlan;
use ef_proto::expr::{BinaryOp, Expr, LiteralValue};
use ef_proto::plan::{Join, JoinInterval, JoinKind, OperatorKind};
use ef_proto::schema::DataType;

impl RelationLowering<'_> {
    pub fn regular_join(&mut self, mut inputs: JoinInputs) -> Result<PendingRelation, PlannerError> {
        let join = inputs.join;
        let kind = inputs.kind;
        let mut keys = inputs.keys();
        let excluding = inputs.excluding(&mut keys)?;

        if keys.is_empty() {
            let ends =
                |rel: &PendingRelation, plan: &LogicalPlan| self.graph.ends(&rel.ports) || subquery::has_one_row(plan);
            let is_small = ends(&inputs.left, inputs.plans[0]) || ends(&inputs.right, inputs.plans[1]);
            if excluding.is_none() && !is_small {
                let is_cross = join.on.is_empty() && join.filter.is_none();
                let what = if is_cross { "a cross join" } else { "a join without an equality condition" };
                return Err(PlannerError::new(format!("{what} is not supported"), span(join)).hint(
                    "accepted: ON l.column = r.column, and more conditions with AND; without an equality, \
                     one side must be bounded, as files are",
                ));
            }

            // The join has no equi-join key, so give all rows the same constant key. This is allowed only if one input
            // is bounded, or for NOT IN, where a NULL in the subquery must exclude every row.
            let one = Expr::literal(LiteralValue::Int(1), DataType::Int32);
            keys.push((one.clone(), one));
        }

        let left_ttl_ms = self.ttl_ms(&inputs.left);
        let right_ttl_ms = self.ttl_ms(&inputs.right);
        let left_retracting = inputs.left.changelog;
        let right_retracting = inputs.right.changelog;
        let matches_nulls = join.null_equality == NullEquality::NullEqualsNull;
        let equal = std::mem::take(&mut inputs.equal);
        let PreparedJoin { both, keys, filter, .. } = inputs.paired(keys, excluding, &[], self)?;

        let interval = if left_retracting || right_retracting || matches_nulls || join.null_aware {
            None
        } else {
            let (l, r) = both.visible.split_at(both.of_left);
            let equal = equal.into_iter().map(|(left, right)| {
                let left = left.map_columns(&|column| l[column]);
                let right = right.map_columns(&|column| r[column]);
                Expr::binary(BinaryOp::Eq, left, right, DataType::Boolean)
            });
            let times = both.visible.iter().zip(&both.roles).filter(|(_, role)| role.is_time()).map(|(at, _)| *at);
            let conditions: Vec<Expr> = equal.chain(filter.clone()).collect();
            interval(&conditions, &times.collect::<Vec<usize>>(), both.width()).map(|interval| JoinInterval {
                awaits_horizon: self.needs_labels && since(PlannerEdition::Third),
                ..interval
            })
        };

        let node = Join {
            kind,
            keys,
            matches_nulls,
            filter,
            left_retracting,
            right_retracting,
            ttl_ms: left_ttl_ms.filter(|_| interval.is_none()),
            right_ttl_ms: (left_ttl_ms != right_ttl_ms && interval.is_none()).then(|| right_ttl_ms.unwrap_or(0)),
            interval,
        };

        let inserts = both.left.inserts && both.right.inserts && node.appends();
        let changelog = node.updates();
        let mut out = both.joined(kind, OperatorKind::Join(node), changelog, &mut self.graph);
        out.inserts = inserts;

        // After an interval join, a time column remains a time attribute only if its values cannot be behind the join's
        // output watermark.
        if let Some(interval) = interval {
            if matches!(kind, JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti) {
                out.roles[interval.left_time] = ColumnTimeRole::Rowtime;
            }
            if matches!(kind, JoinKind::Inner | JoinKind::Right) {
                out.roles[both.width() + interval.right_time] = ColumnTimeRole::Rowtime;
            }
        }
        Ok(out)
    }
}
