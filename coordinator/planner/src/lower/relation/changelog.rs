//! Lowers `TO_CHANGELOG` and `FROM_CHANGELOG` to one Calc each, which converts the hidden row kind `_op` to a column or
//! a column to `_op`.

use super::rel::{PendingRelation, projection_schema};
use super::{RelationLowering, convert_fields, updating_input_error};
use crate::logical::changelog::{ChangelogDirection, ChangelogNode};
use crate::lower::graph::columns::{build_equality, row_kind_literal, select_all_columns, string_literal};
use crate::text::error::PlannerError;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::plan::{Calc, OperatorKind};
use ef_proto::schema::{DataType, RowKind};

impl RelationLowering<'_> {
    pub fn lower_changelog_conversion(&mut self, node: &ChangelogNode) -> Result<PendingRelation, PlannerError> {
        let mut input = match node.direction {
            ChangelogDirection::To => self.lower_plan(&node.input)?,
            ChangelogDirection::From => self.lower_preferring_insert_only(&node.input)?,
        };
        input.stop_forwarding_late_row_columns();
        input.materialize(&mut self.graph)?;

        let (calc, emits_changelog) = match node.direction {
            ChangelogDirection::To => (build_to_changelog_calc(&input, &node.op_mapping), false),
            ChangelogDirection::From => (build_from_changelog_calc(&input, node)?, true),
        };

        let schema = projection_schema(&calc.project, &convert_fields(&node.schema));
        let port =
            self.graph.get_or_add_node(OperatorKind::Calc(calc), vec![input.ports], schema.clone(), emits_changelog);
        Ok(PendingRelation::new(vec![port], schema, emits_changelog))
    }
}

/// Puts the name of each row's kind before its columns, and drops the rows whose kind has no name.
fn build_to_changelog_calc(input: &PendingRelation, kind_names: &[(RowKind, String)]) -> Calc {
    let mut filter = None;
    let kind_name = if input.is_changelog {
        let row_kind = Expr::column(input.base.len(), DataType::Int8);
        let branches: Vec<(Expr, Expr)> = kind_names
            .iter()
            .map(|(kind, name)| (build_equality(row_kind.clone(), row_kind_literal(*kind)), string_literal(name)))
            .collect();

        if kind_names.len() < RowKind::ALL.len() {
            filter = branches
                .iter()
                .map(|(has_kind, _)| has_kind.clone())
                .reduce(|left, right| Expr::binary(BinaryOp::Or, left, right, DataType::Boolean));
        }
        Expr::case(branches, None, DataType::String)
    } else if let Some((_, name)) = kind_names.iter().find(|(kind, _)| *kind == RowKind::Insert) {
        string_literal(name)
    } else {
        // All rows are insertions, and these have no name, so every row is dropped.
        filter = Some(Expr::literal(LiteralValue::Boolean(false), DataType::Boolean));
        string_literal("")
    };

    Calc { filter, project: std::iter::once(kind_name).chain(select_all_columns(&input.base)).collect() }
}

/// Replaces the column that names each row's kind by the row kind column.
fn build_from_changelog_calc(input: &PendingRelation, node: &ChangelogNode) -> Result<Calc, PlannerError> {
    if input.is_changelog {
        return Err(updating_input_error("FROM_CHANGELOG", node.span));
    }

    let Some(column) = node.input.schema().fields().iter().position(|field| *field.name() == node.column) else {
        return Err(PlannerError::new("the input of FROM_CHANGELOG lacks the column with the row kind", node.span));
    };

    let mut project = select_all_columns(&input.base);
    let kind_name = project.remove(column);
    project.push(convert_name_to_row_kind(&kind_name, &node.op_mapping));
    Ok(Calc { filter: None, project })
}

/// Builds the expression that converts the `op` column of FROM_CHANGELOG to the row kind. For an unknown value it
/// evaluates a failing cast, so that the job fails with that value in the error.
fn convert_name_to_row_kind(value: &Expr, kind_names: &[(RowKind, String)]) -> Expr {
    let branches = kind_names
        .iter()
        .map(|(kind, name)| (build_equality(value.clone(), string_literal(name)), row_kind_literal(*kind)))
        .collect();

    let is_null = Expr::unary(UnaryOp::IsNull, value.clone(), DataType::Boolean);
    let displayed = Expr::case(vec![(is_null, string_literal("NULL"))], Some(value.clone()), DataType::String);
    let message = Expr::binary(BinaryOp::Concat, string_literal("unknown operation "), displayed, DataType::String);
    let failing_cast = Expr { kind: ExprKind::Cast { input: Box::new(message), safe: false }, ty: DataType::Int8 };

    Expr::case(branches, Some(failing_cast), DataType::Int8)
}
