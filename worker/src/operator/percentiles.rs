//! An optimization for `PERCENTILE(x, 0.95)`: finds the fractions (here 0.95) that a query needs of an aggregate.
//!
//! PERCENTILE is planned as COLLECT, which yields a map from each value to its count, followed by a Calc (a projection)
//! that searches the map. If nothing else reads the map, the aggregate emits only the few values around those
//! fractions, and a result costs the same for any number of rows. The plan and the state are those of a full COLLECT.

use ef_proto::expr::{Expr, ExprKind, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{EdgeOutput, OperatorKind, Plan};

/// For an output column, the fractions that are read, in ascending order. None: all of the column is needed.
pub type ColumnFractions<'a> = dyn Fn(usize) -> Option<Vec<f64>> + 'a;

/// The fractions that are read of each aggregate call.
#[derive(Default)]
pub struct PercentileFractions(Vec<Option<Vec<f64>>>);

impl PercentileFractions {
    /// `columns` are the output columns of the calls.
    pub fn new(
        columns: &mut dyn Iterator<Item = usize>,
        column_fractions: &ColumnFractions<'_>,
    ) -> PercentileFractions {
        PercentileFractions(columns.map(column_fractions).collect())
    }

    pub fn fractions_for_call(&self, call: usize) -> Option<&[f64]> {
        self.0.get(call)?.as_deref()
    }
}

/// The constant fractions at which an operator's consumers read this column, if they read it in no other way.
pub fn find_percentile_fractions_read(plan: &Plan, operator_id: OperatorId, column: usize) -> Option<Vec<f64>> {
    let mut fractions = Vec::new();
    for edge in plan.outputs_of(operator_id).filter(|edge| edge.output == EdgeOutput::Main) {
        let OperatorKind::Calc(calc) = &plan.operator(edge.to)?.kind else { return None };
        for expr in calc.filter.iter().chain(&calc.project) {
            collect_percentile_fractions(expr, column, &mut fractions)?;
        }
    }

    if fractions.is_empty() { None } else { Some(fractions) }
}

/// Inserts the fractions at which `expr` reads the column, in order. None if it reads the column in another way.
fn collect_percentile_fractions(expr: &Expr, column: usize, fractions: &mut Vec<f64>) -> Option<()> {
    if let ExprKind::Call { function, args } = &expr.kind
        && function == Builtin::Percentile.name()
        && is_column_reference(args.first()?, column)
    {
        let ExprKind::Literal(literal) = &args.get(1)?.kind else { return None };
        let list = if let LiteralValue::List(list) = literal { list } else { std::slice::from_ref(literal) };
        for item in list {
            let LiteralValue::Float(fraction @ 0.0..=1.0) = item else { return None };
            fractions.insert(fractions.partition_point(|other| other < fraction), *fraction);
        }
        return Some(());
    }

    if is_column_reference(expr, column) {
        return None;
    }
    expr.children().into_iter().try_for_each(|child| collect_percentile_fractions(child, column, fractions))
}

fn is_column_reference(expr: &Expr, column: usize) -> bool {
    matches!(expr.kind, ExprKind::Column(index) if index == column)
}
