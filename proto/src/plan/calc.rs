//! Filters and projections.

use super::explain::{in_names, projection};
use super::validate::{carries_op, condition, expression};
use super::*;
use crate::expr::ExprKind;

/// Filter, then project. Stateless.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Calc {
    /// A row passes when this is TRUE (neither FALSE nor NULL).
    pub filter: Option<Expr>,
    /// Over the input (`_op` included, when it is a changelog: the planner passes it through last).
    pub project: Vec<Expr>,
}

impl Calc {
    /// Over plain rows: the last column says what each row does to those before it.
    pub(super) fn reads_kinds(&self, output: &Schema) -> bool {
        carries_op(output) && !matches!(self.project.last(), Some(Expr { kind: ExprKind::Literal(_), .. }))
    }

    /// Over a changelog: a column is made of `_op`, and the rows behind it are plain.
    pub(super) fn tells_kinds(&self, input: &Schema) -> bool {
        let Some(op) = input.len().checked_sub(1) else { return false };
        self.project.iter().any(|expr| expr.columns().contains(&op)) && !passes(&self.project, op)
    }
}

/// Whether the last expression is this column.
pub(super) fn passes(project: &[Expr], column: usize) -> bool {
    project.last().is_some_and(|last| last.kind == ExprKind::Column(column))
}

impl Describe for Calc {
    fn facts(&self) -> Facts {
        // It may also make a changelog of plain rows, to meet one in a union, and plain rows of one that takes nothing back.
        Facts { changes: Changes::AsInputs, ..Facts::new(vec![Input { rows: Rows::Any, changelog: None }]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<Column>, String> {
        if let Some(filter) = &self.filter {
            condition(filter, &inputs[0], "filter")?;
        }
        self.project.iter().try_for_each(|expr| expression(expr, &inputs[0], "column"))?;
        let column = |expr: &Expr| match expr.kind {
            ExprKind::Column(at) => Column { ty: expr.ty.clone(), origin: Origin::Input(0, at) },
            _ => Column::new(expr.ty.clone()),
        };
        Ok(self.project.iter().map(column).collect())
    }

    fn identity(&self) -> String {
        let text = |expr: &Expr| format!("{expr}: {}", expr.ty);
        let filter = self.filter.as_ref().map(text).unwrap_or_default();
        format!("calc where {filter} select {}", self.project.iter().map(text).collect::<Vec<_>>().join(", "))
    }

    fn label(&self, _: &Schema) -> String {
        "Calc".into()
    }

    fn text(&self, inputs: &[Schema], output: &Schema, _: Option<String>) -> String {
        let filter = self.filter.as_ref().map(|filter| format!("where=[{}], ", in_names(filter, &inputs[0])));
        format!("Calc({}select=[{}])", filter.unwrap_or_default(), projection(&self.project, &inputs[0], output))
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        self.project.iter_mut().chain(&mut self.filter).collect()
    }
}
