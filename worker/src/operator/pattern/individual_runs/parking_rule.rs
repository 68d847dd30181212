//! Decides which runs (partial matches) in a repeating pattern variable a row affects, without visiting them. A run is
//! unaffected if its only transition repeats that variable.
//!
//! Conditions are cut into terms. For runs in `b` of `a b*? c`, the condition `c.v > a.v + 5` has the fixed term
//! `a.v + 5`, which never changes for a run, and the shared term `c.v`, which is equal for all runs. A term may be any
//! deterministic expression, but only a [`ScalarExpr`] may combine the two kinds. A run's fixed terms form its point.

use super::{ConditionEvaluator, PartialMatch};
use crate::expr::CompiledExpr;
use crate::operator::pattern::bounds_tree::{Coordinate, Point, PointFilter};
use crate::operator::pattern::rows::{MatchPath, PatternRowBuffer};
use crate::operator::pattern::rules::PatternAutomaton;
use crate::operator::pattern::scalar::{FieldEncoding, ScalarExpr, ValueBounds};
use crate::operator::row_format::RowFormat;
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::function::marks::VOLATILE;
use ef_proto::plan::{Match, NavigationColumn, PatternItem, PatternItemKind};
use ef_proto::schema::{Field, Schema};
use std::collections::BTreeSet;

/// The inputs from which parking rules are compiled.
pub struct PatternDefinition<'a> {
    pub plan: &'a Match,
    pub input: &'a Schema,
    pub item_schema: &'a Schema,
    /// By variable, its condition if that reads more than the current row.
    pub per_run_conditions: Vec<Option<&'a Expr>>,
}

/// How to index the runs that repeat one pattern variable. As a [`PointFilter`], it selects the affected ones.
#[derive(Default)]
pub struct ParkingRule {
    variable: usize,
    /// From this row count on, a run may leave the variable, and each FIRST and LAST within it has a row.
    pub(super) min_rows: u32,
    /// If set, a point's last coordinate is the number of the first row that the variable can no longer take.
    max_rows: Option<u32>,
    /// The variables that a row is offered to, with their conditions over the terms. None if it reads only that row.
    conditions: Vec<(usize, Option<ScalarExpr>)>,
    /// The columns that `conditions` read.
    columns: Vec<(TermIndex, Field)>,
    fixed_terms: Vec<Term>,
    /// Each with the variable in whose condition it occurs.
    shared_terms: Vec<(usize, Term)>,
    /// A fixed term that is compared for equality.
    equality_term: Option<usize>,
    /// The number of the newest row, and the values of the shared terms for it.
    newest_row: u64,
    shared_values: Vec<Coordinate>,
    affects_all_runs: bool,
}

#[derive(Clone, Copy)]
enum TermIndex {
    Fixed(usize),
    Shared(usize),
}

enum Term {
    Scalar(ScalarExpr),
    Vectorized(Box<VectorizedTerm>),
}

struct VectorizedTerm {
    compiled: CompiledExpr,
    read_items: BTreeSet<usize>,
    format: RowFormat,
    encoding: FieldEncoding,
}

impl ParkingRule {
    /// None if runs cannot be parked in this variable.
    pub fn compile(pattern: &PatternDefinition<'_>, variable: usize) -> Option<ParkingRule> {
        let variables = &pattern.plan.variables;
        let min_rows = count_rows_until_steady(pattern, variable)?;
        let max_rows = variables[variable].most;
        if max_rows.is_some_and(|max_rows| max_rows <= min_rows) {
            return None;
        }

        let is_greedy = PatternAutomaton::new(pattern.plan).is_greedy(variable);
        let mut rule = ParkingRule { variable, min_rows, max_rows, ..ParkingRule::default() };
        for (offered, quantifier) in variables.iter().enumerate().skip(variable) {
            let condition = match pattern.per_run_conditions[offered] {
                Some(condition) => Some(rule.compile_condition(condition.clone(), offered, pattern)?),
                None => None,
            };
            rule.conditions.push((offered, condition));

            if is_greedy || (offered > variable && quantifier.least > 0) {
                break;
            }
        }
        Some(rule)
    }

    /// Returns the point of a run that has `row_count` rows in this variable, at least `min_rows`. None if a term fails.
    pub fn locate_run(
        &mut self,
        run: &PartialMatch,
        row_count: u32,
        rows: &mut PatternRowBuffer,
        evaluator: &mut dyn ConditionEvaluator,
    ) -> Option<Point> {
        let mut point = Point::new();
        for term in &mut self.fixed_terms {
            point.push(term.evaluate(self.variable, rows, run, evaluator)?);
        }
        if let Some(max_rows) = self.max_rows {
            point.push(Coordinate::Int(run.path.end_row() as i64 + i64::from(max_rows) - i64::from(row_count)));
        }
        Some(point)
    }

    /// Prepares the filter for the newest row. The key must have a run that is parked in this variable.
    pub fn read_newest_row(&mut self, rows: &mut PatternRowBuffer, evaluator: &mut dyn ConditionEvaluator) {
        self.newest_row = rows.next_row_number() - 1;
        self.affects_all_runs = self.evaluate_shared_terms(rows, evaluator).is_none();
    }

    /// None if the row affects all runs, whatever their points.
    fn evaluate_shared_terms(
        &mut self,
        rows: &mut PatternRowBuffer,
        evaluator: &mut dyn ConditionEvaluator,
    ) -> Option<()> {
        // All parked runs end with these rows, and shared terms read no earlier ones.
        let mut path = MatchPath::starting_at(self.newest_row - u64::from(self.min_rows));
        path.variable_counts.push((self.variable as u8, self.min_rows));
        let common_suffix = PartialMatch { path, ..PartialMatch::default() };

        for (variable, _) in &self.conditions {
            if evaluator.row_condition_result(*variable) == Some(*variable != self.variable) {
                return None;
            }
        }

        self.shared_values.clear();
        for (variable, term) in &mut self.shared_terms {
            self.shared_values.push(term.evaluate(*variable, rows, &common_suffix, evaluator)?);
        }
        Some(())
    }

    fn compile_condition(
        &mut self,
        mut condition: Expr,
        variable: usize,
        pattern: &PatternDefinition<'_>,
    ) -> Option<ScalarExpr> {
        if may_be_volatile(&condition) {
            return None;
        }
        self.replace_terms_by_columns(&mut condition, variable, pattern)?;

        let schema = Schema::new(self.columns.iter().map(|(_, field)| field.clone()).collect());
        let items: Vec<PatternItem> = (0..schema.len())
            .map(|column| PatternItemKind::Last(NavigationColumn { column, offset: 0 }))
            .map(|kind| PatternItem { variable: None, kind })
            .collect();
        ScalarExpr::compile(&condition, &items, &schema)
    }

    /// Makes a term of each largest part of `variable`'s condition that reads only fixed or only shared items.
    fn replace_terms_by_columns(
        &mut self,
        expr: &mut Expr,
        variable: usize,
        pattern: &PatternDefinition<'_>,
    ) -> Option<()> {
        if matches!(expr.kind, ExprKind::Literal(_)) {
            return Some(());
        }

        let items = expr.columns();
        let fixed_count = items.iter().filter(|item| self.is_fixed_item(&pattern.plan.items[**item])).count();
        let index = if fixed_count == 0 {
            self.shared_terms.push((variable, Term::compile(expr, pattern)?));
            TermIndex::Shared(self.shared_terms.len() - 1)
        } else if fixed_count == items.len() {
            self.fixed_terms.push(Term::compile(expr, pattern)?);
            TermIndex::Fixed(self.fixed_terms.len() - 1)
        } else {
            if matches!(expr.kind, ExprKind::Binary { op: BinaryOp::Eq | BinaryOp::NotEq, .. }) {
                // The next fixed term is found among the operands.
                self.equality_term.get_or_insert(self.fixed_terms.len());
            }
            let mut operands = expr.children_mut().into_iter();
            return operands.try_for_each(|operand| self.replace_terms_by_columns(operand, variable, pattern));
        };

        expr.kind = ExprKind::Column(self.columns.len());
        self.columns.push((index, Field::new("term", expr.ty.clone(), true)));
        Some(())
    }

    fn is_fixed_item(&self, item: &PatternItem) -> bool {
        match item.variable {
            Some(variable) if variable != self.variable => variable < self.variable,
            _ => matches!(item.kind, PatternItemKind::First(_)),
        }
    }
}

impl PointFilter for ParkingRule {
    fn selects_within(&self, low: &[Coordinate], high: &[Coordinate]) -> Option<bool> {
        if self.affects_all_runs {
            return Some(true);
        }

        let mut is_affected = Some(false);
        if self.max_rows.is_some() && *low.last()? <= Coordinate::Int(self.newest_row as i64) {
            is_affected = None;
        }

        for (variable, condition) in &self.conditions {
            let Some(condition) = condition else { continue };
            let is_satisfied = condition.is_satisfied_within(&|column| match self.columns[column].0 {
                TermIndex::Fixed(term) => low[term].bounds_up_to(&high[term]),
                TermIndex::Shared(term) => ValueBounds::Exact(self.shared_values[term].as_scalar()),
            });
            // An unaffected run satisfies the condition of its own variable, and no other.
            match is_satisfied {
                Some(is_satisfied) if is_satisfied == (*variable == self.variable) => {}
                Some(_) => return Some(true),
                None => is_affected = None,
            }
        }
        is_affected
    }

    fn preferred_dimension(&self) -> Option<usize> {
        self.equality_term
    }
}

impl Term {
    fn compile(expr: &Expr, pattern: &PatternDefinition<'_>) -> Option<Term> {
        if let Some(scalar) = ScalarExpr::compile(expr, &pattern.plan.items, pattern.input) {
            return Some(Term::Scalar(scalar));
        }

        Some(Term::Vectorized(Box::new(VectorizedTerm {
            encoding: FieldEncoding::from_data_type(&expr.ty)?,
            compiled: CompiledExpr::compile(expr, pattern.item_schema).ok()?,
            read_items: expr.columns().into_iter().collect(),
            format: RowFormat::of([&Field::new("term", expr.ty.clone(), true)]).ok()?,
        })))
    }

    /// None on an error. The runs then evaluate their whole conditions, which fail only if they need the term.
    fn evaluate(
        &mut self,
        variable: usize,
        rows: &mut PatternRowBuffer,
        run: &PartialMatch,
        evaluator: &mut dyn ConditionEvaluator,
    ) -> Option<Coordinate> {
        match self {
            Term::Scalar(scalar) => Some(Coordinate::new(scalar.evaluate_for_path(rows, &run.path, variable))),
            Term::Vectorized(term) => {
                let VectorizedTerm { compiled, read_items, format, encoding } = &mut **term;
                let column = evaluator.evaluate_expression(compiled, read_items, variable, rows, &[run]).ok()?;
                let encoded = format.encode(&[column], "encoding a term").ok()?;
                Some(Coordinate::new(encoding.decode_value(encoded.row(0).data())))
            }
        }
    }
}

/// The row count in `variable` from which each item that conditions read is fixed or shared. None if one is neither,
/// because it aggregates that variable's rows.
fn count_rows_until_steady(pattern: &PatternDefinition<'_>, variable: usize) -> Option<u32> {
    let mut row_count = pattern.plan.variables[variable].least.max(1);
    for item in pattern.per_run_conditions.iter().flatten().flat_map(|condition| condition.columns()) {
        let item = &pattern.plan.items[item];
        if item.variable.is_none_or(|item_variable| item_variable == variable) {
            let (PatternItemKind::First(navigation) | PatternItemKind::Last(navigation)) = &item.kind else {
                return None;
            };
            row_count = row_count.max(u32::try_from(navigation.offset).ok()?.checked_add(1)?);
        }
    }
    Some(row_count)
}

/// Whether an expression may give different results for the same inputs.
fn may_be_volatile(expr: &Expr) -> bool {
    let is_volatile_call = matches!(&expr.kind, ExprKind::Call { function, args }
        if args.is_empty() || Builtin::by_name(function).is_none_or(|builtin| builtin.is(VOLATILE)));
    is_volatile_call || expr.children().into_iter().any(may_be_volatile)
}
