//! Lowers regular joins, which match rows regardless of arrival time, and interval joins, whose time bounds limit the
//! state.
//!
//! *Materializing* the inputs creates the operators that compute their columns and keys. The *visible* columns are
//! those that the query can select, as opposed to helper columns for computed keys.

use super::interval::derive_join_interval;
use super::side::{MaterializedJoinInputs, condition_span};
use super::{JoinInputs, PreparedJoin};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::logical::subquery;
use crate::lower::graph::columns::build_equality;
use crate::lower::relation::RelationLowering;
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::roles::ColumnTimeRole;
use crate::text::error::PlannerError;
use datafusion_common::NullEquality;
use ef_proto::expr::{Expr, LiteralValue};
use ef_proto::plan::{Join, JoinInterval, JoinKind, OperatorKind};
use ef_proto::schema::DataType;

/// An unlimited [`Join::right_ttl_ms`]. None would mean the same TTL as the left input's.
const NEVER_EXPIRES: u64 = 0;

impl RelationLowering<'_> {
    pub fn lower_regular_join(&mut self, mut inputs: JoinInputs) -> Result<PendingRelation, PlannerError> {
        let JoinInputs { join, kind, .. } = inputs;
        let mut keys = inputs.key_pairs_over_base();
        let not_in_operands = inputs.take_not_in_operands(&mut keys)?;

        // Without an equi-join key, give all rows the same constant key. This is allowed only if one input is bounded,
        // or for NOT IN, where a NULL in the subquery must exclude every row.
        if keys.is_empty() {
            if !self.has_bounded_input(&inputs) && not_in_operands.is_none() {
                return Err(missing_equality_error(join));
            }
            let constant = Expr::literal(LiteralValue::Int(1), DataType::Int32);
            keys.push((constant.clone(), constant));
        }

        let left_ttl_ms = self.state_ttl_ms(&inputs.left);
        let right_ttl_ms = self.state_ttl_ms(&inputs.right);
        let left_retracting = inputs.left.is_changelog;
        let right_retracting = inputs.right.is_changelog;
        let matches_nulls = join.null_equality == NullEquality::NullEqualsNull;
        let equalities = std::mem::take(&mut inputs.equalities);
        let PreparedJoin { materialized, keys, filter, .. } = inputs.materialize(keys, not_in_operands, &[], self)?;

        // An interval join needs insert-only inputs, and supports neither NULL-safe equality nor NOT IN (`null_aware`).
        let interval = if left_retracting || right_retracting || matches_nulls || join.null_aware {
            None
        } else {
            self.find_join_interval(&materialized, equalities, filter.as_ref())
        };

        let mut operator = Join {
            kind,
            keys,
            matches_nulls,
            filter,
            left_retracting,
            right_retracting,
            ttl_ms: None,
            right_ttl_ms: None,
            interval,
        };
        // An interval join needs no TTL, because watermarks expire its state.
        if interval.is_none() {
            set_state_ttls(&mut operator, left_ttl_ms, right_ttl_ms);
        }

        // The output can have a row kind column and yet never retract, as with an inner join of two such inputs.
        let is_insert_only =
            materialized.left.is_insert_only && materialized.right.is_insert_only && operator.appends();
        let is_changelog = operator.updates();
        let mut output =
            materialized.add_join_operator(kind, OperatorKind::Join(operator), is_changelog, &mut self.graph);
        output.is_insert_only_changelog = is_insert_only;

        // After an interval join, a time column remains a time attribute only if its values cannot be behind the join's
        // output watermark.
        if let Some(interval) = interval {
            mark_interval_time_attributes(&mut output, kind, interval, materialized.left_width());
        }
        Ok(output)
    }

    fn has_bounded_input(&self, inputs: &JoinInputs) -> bool {
        [&inputs.left, &inputs.right].into_iter().zip(inputs.plans).any(|(input, plan)| {
            self.graph.has_only_bounded_sources(&input.ports) || subquery::has_at_most_one_row(plan)
        })
    }

    /// `equalities` are over the output columns of each input, and `filter` over the joined row.
    fn find_join_interval(
        &self,
        materialized: &MaterializedJoinInputs,
        equalities: Vec<(Expr, Expr)>,
        filter: Option<&Expr>,
    ) -> Option<JoinInterval> {
        let mut conditions = build_equalities_over_joined_row(materialized, equalities);
        conditions.extend(filter.cloned());

        let time_columns = list_time_attribute_columns(materialized);
        let bounds = derive_join_interval(&conditions, &time_columns, materialized.left_width())?;
        // If the join attaches labels for training or judging a model, it holds each row until its time bound (horizon)
        // has passed. Jobs that keep an older edition of the planner's rules emit rows at once.
        Some(JoinInterval { awaits_horizon: self.needs_labels && is_edition_at_least(PlannerEdition::Third), ..bounds })
    }
}

fn build_equalities_over_joined_row(materialized: &MaterializedJoinInputs, equalities: Vec<(Expr, Expr)>) -> Vec<Expr> {
    let (left_positions, right_positions) = materialized.visible.split_at(materialized.left_visible_count);
    let mut conditions = Vec::new();
    for (left, right) in equalities {
        conditions.push(build_equality(
            left.map_columns(&|column| left_positions[column]),
            right.map_columns(&|column| right_positions[column]),
        ));
    }
    conditions
}

fn list_time_attribute_columns(materialized: &MaterializedJoinInputs) -> Vec<usize> {
    materialized
        .visible
        .iter()
        .zip(&materialized.roles)
        .filter(|(_, role)| role.is_time_attribute())
        .map(|(position, _)| *position)
        .collect()
}

fn set_state_ttls(operator: &mut Join, left_ttl_ms: Option<u64>, right_ttl_ms: Option<u64>) {
    operator.ttl_ms = left_ttl_ms;
    if right_ttl_ms != left_ttl_ms {
        operator.right_ttl_ms = Some(right_ttl_ms.unwrap_or(NEVER_EXPIRES));
    }
}

fn mark_interval_time_attributes(
    output: &mut PendingRelation,
    kind: JoinKind,
    interval: JoinInterval,
    left_width: usize,
) {
    if matches!(kind, JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti) {
        output.roles[interval.left_time] = ColumnTimeRole::Rowtime;
    }
    if matches!(kind, JoinKind::Inner | JoinKind::Right) {
        output.roles[left_width + interval.right_time] = ColumnTimeRole::Rowtime;
    }
}

fn missing_equality_error(join: &datafusion_expr::Join) -> PlannerError {
    let is_cross = join.on.is_empty() && join.filter.is_none();
    let description = if is_cross { "a cross join" } else { "a join without an equality condition" };

    PlannerError::new(format!("{description} is not supported"), condition_span(join)).hint(
        "accepted: ON l.column = r.column, and more conditions with AND; without an equality, one side must be \
         bounded, as files are",
    )
}
