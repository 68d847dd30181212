//! Lowers joins, with one file per kind: window joins ([`windowed`]), regular and interval joins ([`regular`]),
//! event-time temporal joins ([`temporal`]), processing-time temporal joins ([`shared`]), joins with a file of
//! areas ([`spatial`]), and lookup joins ([`lookup`]).
//!
//! A [`PendingRelation`] is an upstream output (its `base`) plus a filter and projection (`columns`) that have no
//! operator yet; *materializing* it creates that operator. Keys start as expressions, and become column positions when
//! both inputs are materialized.

pub mod interval;
pub mod lookup;
mod lookup_condition;
mod lookup_side;
pub mod regular;
pub mod shared;
pub mod side;
pub mod spatial;
pub mod temporal;
pub mod windowed;

use super::RelationLowering;
use super::expr::{self, cast_to};
use super::rel::PendingRelation;
use super::roles::ColumnTimeRole;
use crate::lower::graph::columns::build_equality;
use crate::text::error::PlannerError;
use datafusion_common::JoinType;
use datafusion_expr::{Join, LogicalPlan};
use ef_proto::expr::{Expr, UnaryOp};
use ef_proto::plan::JoinKind;
use ef_proto::schema::DataType;
use side::{JoinSides, MaterializedJoinInputs, condition_span};

/// Fills the time columns of a broadcast join's operator, which never reads them.
const UNUSED_TIME_COLUMN: usize = 0;

/// The two inputs of a regular or window join.
pub struct JoinInputs<'a> {
    join: &'a Join,
    kind: JoinKind,
    /// The input plans. They are swapped for a right semi join or right anti join.
    plans: [&'a LogicalPlan; 2],
    left: PendingRelation,
    right: PendingRelation,
    /// The equi-join keys, as expressions over the output columns of each input.
    equalities: Vec<(Expr, Expr)>,
}

/// Everything needed to create a join operator: both inputs with their columns computed, the join keys, and the
/// condition.
pub struct PreparedJoin {
    materialized: MaterializedJoinInputs,
    keys: Vec<(usize, usize)>,
    /// Positions in the left and right input of the additional columns that the caller requested besides the join keys.
    extra_columns: Vec<(usize, usize)>,
    filter: Option<Expr>,
}

impl RelationLowering<'_> {
    pub fn lower_join(&mut self, join: &Join) -> Result<PendingRelation, PlannerError> {
        if let Some(right) = lookup_side::find_lookup_side(&join.right)? {
            return self.lower_lookup_join(join, right);
        }

        let kind = convert_join_kind(join)?;
        // The operator's semi and anti joins emit the rows of its left input.
        let is_swapped = matches!(join.join_type, JoinType::RightSemi | JoinType::RightAnti);
        let plans: [&LogicalPlan; 2] = if is_swapped { [&join.right, &join.left] } else { [&join.left, &join.right] };
        let [left_plan, right_plan] = plans;
        let mut left = self.lower_plan(left_plan)?;
        let mut right = self.lower_plan(right_plan)?;

        // Compute expensive column expressions in a Calc first, so that one used by both the join condition and the
        // output is evaluated once.
        self.materialize_if_costly(&mut left)?;
        self.materialize_if_costly(&mut right)?;

        let equalities = lower_equi_join_keys(join, plans, is_swapped)?;

        let inputs = JoinInputs { join, kind, plans, left, right, equalities };
        if let Some(areas_input) = self.find_spatial_areas_input(&inputs) {
            return self.lower_spatial_join(inputs, areas_input);
        }

        match inputs.find_joined_windows()? {
            Some(windowing) => self.lower_window_join(inputs, windowing),
            None => self.lower_regular_join(inputs),
        }
    }

    fn materialize_if_costly(&mut self, relation: &mut PendingRelation) -> Result<(), PlannerError> {
        if relation.pending_window.is_some()
            || relation.columns.iter().any(|column| !expr::is_cheap_to_evaluate(column))
        {
            relation.materialize(&mut self.graph)?;
        }
        Ok(())
    }
}

fn lower_equi_join_keys(
    join: &Join,
    [left_plan, right_plan]: [&LogicalPlan; 2],
    is_swapped: bool,
) -> Result<Vec<(Expr, Expr)>, PlannerError> {
    let mut equalities = Vec::with_capacity(join.on.len());
    for (first, second) in &join.on {
        let (left_key, right_key) = if is_swapped { (second, first) } else { (first, second) };
        equalities
            .push((expr::lower_expr(left_key, left_plan.schema())?, expr::lower_expr(right_key, right_plan.schema())?));
    }
    Ok(equalities)
}

fn convert_join_kind(join: &Join) -> Result<JoinKind, PlannerError> {
    Ok(match join.join_type {
        JoinType::Inner => JoinKind::Inner,
        JoinType::Left => JoinKind::Left,
        JoinType::Right => JoinKind::Right,
        JoinType::Full => JoinKind::Full,
        JoinType::LeftSemi | JoinType::RightSemi => JoinKind::Semi,
        JoinType::LeftAnti | JoinType::RightAnti => JoinKind::Anti,
        JoinType::LeftMark | JoinType::RightMark => {
            return Err(PlannerError::new("EXISTS or IN inside OR is not supported", condition_span(join))
                .hint("accepted: EXISTS, IN and their negations as separate conditions in WHERE, combined with AND"));
        }
    })
}

impl JoinInputs<'_> {
    /// The equi-join keys, as expressions over the columns of each input's upstream operator.
    fn key_pairs_over_base(&self) -> Vec<(Expr, Expr)> {
        self.equalities
            .iter()
            .map(|(left, right)| {
                (self.left.inline_projection(left.clone()), self.right.inline_projection(right.clone()))
            })
            .collect()
    }

    /// Whether a pair of join keys is, for example, `window_start` or `window_end` in both inputs. None if the two
    /// sides differ.
    fn common_time_role(&self, (left_key, right_key): &(Expr, Expr)) -> Option<ColumnTimeRole> {
        let role = self.left.expr_time_role(left_key);
        (role == self.right.expr_time_role(right_key)).then_some(role)
    }

    /// For a NOT IN, removes the pair of compared values from the join keys and returns it.
    fn take_not_in_operands(&self, keys: &mut Vec<(Expr, Expr)>) -> Result<Option<(Expr, Expr)>, PlannerError> {
        // DataFusion plans NOT IN as a null-aware anti join.
        if !self.join.null_aware {
            return Ok(None);
        }

        if keys.len() != 1 {
            let message =
                "NOT IN with several columns, or with a subquery that refers to the outer query, is not supported";
            return Err(PlannerError::new(message, condition_span(self.join)).hint("accepted: NOT EXISTS"));
        }
        Ok(keys.pop())
    }

    /// Materializes the columns of both join inputs. Each pair has a value of the left and one of the right input.
    fn materialize(
        self,
        keys: Vec<(Expr, Expr)>,
        not_in_operands: Option<(Expr, Expr)>,
        extra_columns: &[(usize, usize)],
        lowering: &mut RelationLowering,
    ) -> Result<PreparedJoin, PlannerError> {
        let mut sides = JoinSides::new(self.left, self.right);
        let key_positions: Vec<_> = keys.into_iter().map(|pair| sides.add_key_pair(pair)).collect();
        let not_in_positions = not_in_operands.map(|pair| sides.add_key_pair(pair));
        let extra_positions: Vec<_> = extra_columns
            .iter()
            .map(|(left, right)| (sides.left.get_or_add_base_column(*left), sides.right.get_or_add_base_column(*right)))
            .collect();

        let materialized = MaterializedJoinInputs::materialize(sides, lowering)?;
        let mut filter = lower_join_filter(self.join, self.plans, &materialized)?;

        // NOT IN: a right row excludes the left row unless the values definitely differ, so a NULL on either side
        // excludes the left row.
        if let Some(positions) = not_in_positions {
            let may_be_equal = build_may_be_equal(&materialized, positions);
            filter = filter.into_iter().chain([may_be_equal]).reduce(Expr::and);
        }

        Ok(PreparedJoin {
            keys: key_positions.into_iter().map(|positions| materialized.resolve_column_pair(positions)).collect(),
            extra_columns: extra_positions
                .into_iter()
                .map(|positions| materialized.resolve_column_pair(positions))
                .collect(),
            materialized,
            filter,
        })
    }
}

/// `(left = right) IS NOT FALSE`, over the joined row.
fn build_may_be_equal(materialized: &MaterializedJoinInputs, positions: (usize, usize)) -> Expr {
    let (left, right) = materialized.resolve_column_pair(positions);
    let equality =
        build_equality(materialized.column_expr(left), materialized.column_expr(materialized.left_width() + right));
    Expr::unary(UnaryOp::IsNotFalse, equality, DataType::Boolean)
}

/// The join's non-equi condition, over the columns of both inputs.
fn lower_join_filter(
    join: &Join,
    [left_plan, right_plan]: [&LogicalPlan; 2],
    materialized: &MaterializedJoinInputs,
) -> Result<Option<Expr>, PlannerError> {
    let Some(filter) = &join.filter else { return Ok(None) };
    let mut joined = left_plan.schema().as_ref().clone();
    joined.merge(right_plan.schema());

    // Merging the two sides' schemas drops columns with duplicate names, which the join filter could not distinguish
    // anyway.
    let filter = cast_to(expr::lower_expr(filter, &joined)?, &DataType::Boolean);
    let columns = joined.iter().map(|(qualifier, field)| {
        materialized.column_expr(
            match [left_plan, right_plan].map(|plan| plan.schema().index_of_column_by_name(qualifier, field.name())) {
                [Some(left_index), _] => materialized.visible[left_index],
                [None, Some(right_index)] => materialized.visible[materialized.left_visible_count + right_index],
                // This cannot happen: each column of the merged schema comes from one of the sides.
                [None, None] => 0,
            },
        )
    });
    Ok(Some(filter.substitute(&columns.collect::<Vec<Expr>>())))
}
