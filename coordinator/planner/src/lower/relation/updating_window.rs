//! Lowers a window aggregate over a changelog, with operators for insert-only rows.
//!
//! A first window aggregate counts each distinct row: +1 when it is added, and -1 when it is retracted. When the window
//! closes, the remaining rows are repeated by their counts, and the query's own aggregate reads them.

use super::RelationLowering;
use super::aggregate_call::LoweredAggregateCall;
use super::rel::PendingRelation;
use super::roles::ColumnTimeRole;
use crate::lower::graph::columns::{build_equality, row_kind_literal, select_all_columns};
use crate::text::error::PlannerError;
use ef_proto::expr::{Expr, LiteralValue};
use ef_proto::plan::{AggregateFunction, Calc, OperatorKind, Unnest};
use ef_proto::schema::{DataType, Field, RowKind, Schema};

impl RelationLowering<'_> {
    /// Replaces the row kind by a column of +1 and -1, after the visible ones.
    pub fn replace_row_kind_with_sign(&mut self, relation: &mut PendingRelation) -> Result<(), PlannerError> {
        relation.stop_forwarding_late_row_columns();
        relation.materialize(&mut self.graph)?;

        // `base` lists the visible columns of the upstream operator. The hidden row kind follows them.
        let row_kind_column = relation.base.len();
        let row_kind = Expr::column(row_kind_column, DataType::Int8);
        let plus_one = Expr::literal(LiteralValue::Int(1), DataType::Int64);
        let minus_one = Expr::literal(LiteralValue::Int(-1), DataType::Int64);
        let retractions = [RowKind::UpdateBefore, RowKind::Delete]
            .map(|kind| (build_equality(row_kind.clone(), row_kind_literal(kind)), minus_one.clone()));
        let mut project = select_all_columns(&relation.base);
        project.push(Expr::case(retractions.into(), Some(plus_one), DataType::Int64));

        relation.base.fields.push(Field::new("sign", DataType::Int64, false));
        relation.roles.push(ColumnTimeRole::Plain);
        relation.is_changelog = false;
        relation.ports = vec![self.graph.get_or_add_insert_only_node(
            OperatorKind::Calc(Calc { filter: None, project }),
            vec![relation.ports.clone()],
            relation.base.clone(),
        )];
        Ok(())
    }

    /// Keeps the rows that are not retracted when their window closes. `relation` is a window TVF after
    /// [`Self::replace_row_kind_with_sign`].
    pub fn drop_retracted_rows_per_window(
        &mut self,
        relation: PendingRelation,
    ) -> Result<PendingRelation, PlannerError> {
        // The sign is the last column before the window columns.
        let sign_column = relation.upstream_column_count() - 1;
        let sum_of_signs = LoweredAggregateCall {
            function: AggregateFunction::Sum,
            user_function: None,
            arg: Some(relation.base.column(sign_column)),
            filter: None,
            distinct: false,
            output_field: Field::new("copies", DataType::Int64, true),
        };
        // Group by all columns that the query sees, which include the window but not the sign.
        let keys = relation.named_columns();
        let mut counted = self.add_aggregate(relation, keys, vec![sum_of_signs])?;
        counted.materialize(&mut self.graph)?;

        let count_column = counted.base.len() - 1;
        let schema = Schema::new(counted.base.fields[..count_column].to_vec());
        // UNNEST of a number repeats the row that many times.
        let repeat =
            OperatorKind::Unnest(Unnest { column: count_column, outer: false, numbered: false, changelog: false });
        let port = self.graph.get_or_add_insert_only_node(repeat, vec![counted.ports], schema.clone());

        let mut remaining = PendingRelation::new_insert_only(vec![port], schema);
        remaining.roles.copy_from_slice(&counted.roles[..count_column]);
        remaining.windowing = counted.windowing;
        Ok(remaining)
    }
}
