//! Lowers joins, with one file per kind: window joins ([`windowed`]), regular and interval joins ([`regular`]),
//! event-time temporal joins ([`temporal`]), processing-time temporal joins ([`shared`]), joins with a file of
//! areas ([`spatial`]), and lookup joins ([`lookup`]).

pub mod interval;
pub mod lookup;
pub mod regular;
pub mod shared;
pub mod side;
pub mod spatial;
pub mod temporal;
pub mod windowed;

use super::RelationLowering;
use super::expr::{self, to_type};
use super::rel::PendingRelation;
use super::roles::ColumnTimeRole;
use crate::text::error::PlannerError;
use datafusion_common::JoinType;
use datafusion_expr::{Join, LogicalPlan};
use ef_proto::expr::{BinaryOp, Expr, UnaryOp};
use ef_proto::plan::JoinKind;
use ef_proto::schema::DataType;
use side::{JoinInputColumns, MaterializedJoinInputs, span};

/// The two inputs of a regular or window join.
pub struct JoinInputs<'a> {
    join: &'a Join,
    kind: JoinKind,
    /// The input plans. They are swapped for a right semi join or right anti join.
    plans: [&'a LogicalPlan; 2],
    left: PendingRelation,
    right: PendingRelation,
    /// The equi-join keys, as expressions over the output columns of each input.
    equal: Vec<(Expr, Expr)>,
}

/// Everything needed to create a join operator: both inputs with their columns computed, the join keys, and the condition.
pub struct PreparedJoin {
    both: MaterializedJoinInputs,
    keys: Vec<(usize, usize)>,
    /// Positions in the left and right input of the additional columns that the caller requested besides the join keys.
    others: Vec<(usize, usize)>,
    filter: Option<Expr>,
}

impl RelationLowering<'_> {
    pub fn join(&mut self, join: &Join) -> Result<PendingRelation, PlannerError> {
        if let Some(right) = lookup::right(&join.right)? {
            return self.lookup_join(join, right);
        }

        let (kind, is_swapped) = kind(join)?;
        let plans: [&LogicalPlan; 2] = if is_swapped { [&join.right, &join.left] } else { [&join.left, &join.right] };
        let mut left = self.plan(plans[0])?;
        let mut right = self.plan(plans[1])?;

        // Compute expensive column expressions in a Calc first, so that one used by both the join condition and the
        // output is evaluated once.
        self.made_if_costly(&mut left)?;
        self.made_if_costly(&mut right)?;

        let mut equal = Vec::with_capacity(join.on.len());
        for (l, r) in &join.on {
            let (l, r) = if is_swapped { (r, l) } else { (l, r) };
            equal.push((expr::lower(l, plans[0].schema())?, expr::lower(r, plans[1].schema())?));
        }

        let inputs = JoinInputs { join, kind, plans, left, right, equal };
        if let Some(areas) = self.areas_of(&inputs) {
            return self.spatial_join(inputs, areas);
        }

        match inputs.windowing()? {
            Some(windowing) => self.window_join(inputs, windowing),
            None => self.regular_join(inputs),
        }
    }

    fn made_if_costly(&mut self, rel: &mut PendingRelation) -> Result<(), PlannerError> {
        if rel.assign.is_some() || rel.columns.iter().any(|column| !expr::is_cheap(column)) {
            rel.make(&mut self.graph)?;
        }
        Ok(())
    }
}

/// The join kind, and whether the inputs are swapped.
fn kind(join: &Join) -> Result<(JoinKind, bool), PlannerError> {
    Ok(match join.join_type {
        JoinType::Inner => (JoinKind::Inner, false),
        JoinType::Left => (JoinKind::Left, false),
        JoinType::Right => (JoinKind::Right, false),
        JoinType::Full => (JoinKind::Full, false),
        JoinType::LeftSemi => (JoinKind::Semi, false),
        JoinType::LeftAnti => (JoinKind::Anti, false),
        JoinType::RightSemi => (JoinKind::Semi, true),
        JoinType::RightAnti => (JoinKind::Anti, true),
        JoinType::LeftMark | JoinType::RightMark => {
            return Err(PlannerError::new("EXISTS or IN inside OR is not supported", span(join))
                .hint("accepted: EXISTS, IN and their negations as separate conditions in WHERE, combined with AND"));
        }
    })
}

impl JoinInputs<'_> {
    /// The equi-join keys, as expressions over the columns of each input's upstream operator.
    fn keys(&self) -> Vec<(Expr, Expr)> {
        let over_bases = |(l, r): &(Expr, Expr)| (self.left.over_base(l.clone()), self.right.over_base(r.clone()));
        self.equal.iter().map(over_bases).collect()
    }

    /// Whether a pair of join keys is, for example, `window_start` or `window_end` in both inputs. None if the two sides differ.
    fn role(&self, (l, r): &(Expr, Expr)) -> Option<ColumnTimeRole> {
        Some(self.left.role_of(l)).filter(|role| *role == self.right.role_of(r))
    }

    /// For a NOT IN, removes the pair of compared values from the join keys and returns it.
    fn excluding(&self, keys: &mut Vec<(Expr, Expr)>) -> Result<Option<(Expr, Expr)>, PlannerError> {
        match (self.join.null_aware, keys.len()) {
            (false, _) => Ok(None),
            (true, 1) => Ok(keys.pop()),
            (true, _) => {
                let message = "NOT IN with several columns, or with a subquery that refers to the outer query, is not \
                     supported";
                Err(PlannerError::new(message, span(self.join)).hint("accepted: NOT EXISTS"))
            }
        }
    }

    /// Materializes the columns of both join inputs. `excluding` holds the values that NOT IN compares, and `others`
    /// additional input columns to keep.
    fn paired(
        self,
        keys: Vec<(Expr, Expr)>,
        excluding: Option<(Expr, Expr)>,
        others: &[(usize, usize)],
        lowering: &mut RelationLowering,
    ) -> Result<PreparedJoin, PlannerError> {
        let JoinInputs { join, plans, left, right, .. } = self;
        let mut sides = [JoinInputColumns::of(left), JoinInputColumns::of(right)];
        let mut push = |pair| side::push_keys(&mut sides, pair);
        let keys: Vec<(usize, usize)> = keys.into_iter().map(&mut push).collect();
        let excluding = excluding.map(&mut push);
        let others: Vec<(usize, usize)> =
            others.iter().map(|(l, r)| (sides[0].push_column(*l), sides[1].push_column(*r))).collect();
        let both = MaterializedJoinInputs::make(sides, lowering)?;
        let place = |pair| both.pair(pair);
        let mut filter = condition(join, plans, &both)?;

        // NOT IN: a right row excludes the left row unless the values definitely differ, so a NULL on either side
        // excludes the left row.
        if let Some((l, r)) = excluding.map(place) {
            let equal = Expr::binary(BinaryOp::Eq, both.column(l), both.column(both.width() + r), DataType::Boolean);
            let matches = Expr::unary(UnaryOp::IsNotFalse, equal, DataType::Boolean);
            filter = filter.into_iter().chain([matches]).reduce(Expr::and);
        }

        let [keys, others] = [keys, others].map(|pairs| pairs.into_iter().map(place).collect());
        Ok(PreparedJoin { both, keys, others, filter })
    }
}

/// The join's non-equi condition, over the columns of both inputs.
fn condition(
    join: &Join,
    plans: [&LogicalPlan; 2],
    both: &MaterializedJoinInputs,
) -> Result<Option<Expr>, PlannerError> {
    let Some(filter) = &join.filter else { return Ok(None) };
    let mut joined = plans[0].schema().as_ref().clone();
    joined.merge(plans[1].schema());

    // Merging the two sides' schemas drops columns with duplicate names, which the join filter could not distinguish anyway.
    let filter = to_type(expr::lower(filter, &joined)?, &DataType::Boolean);
    let columns = joined.iter().map(|(qualifier, field)| {
        let find = |plan: &LogicalPlan| plan.schema().index_of_column_by_name(qualifier, field.name());
        both.column(match find(plans[0]) {
            Some(index) => both.visible[index],
            None => find(plans[1]).map_or(0, |index| both.visible[both.of_left + index]),
        })
    });
    Ok(Some(filter.substitute(&columns.collect::<Vec<Expr>>())))
}
