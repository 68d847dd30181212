//! Lowers literal rows: `VALUES`, and a SELECT without FROM. A source generates row numbers, and each column is
//! computed from the number.

use super::rel::PendingRelation;
use super::{RelationLowering, convert_fields, expr};
use crate::lower::graph::columns::build_equality;
use crate::lower::graph::{OutputPort, VALUES_TABLE};
use crate::text::error::PlannerError;
use datafusion_common::DFSchema;
use datafusion_expr::Values;
use ef_proto::connector::{DatagenField, DatagenOptions, SourceConnector};
use ef_proto::expr::{BinaryOp, Expr, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::plan::{OperatorKind, Source};
use ef_proto::schema::{DataType, Field, Schema};

const ROW_NUMBER_TYPE: DataType = DataType::Int64;

impl RelationLowering<'_> {
    /// A source that generates `row_count` rows, numbered from 0. The query cannot see the number column.
    pub fn add_sequence_source(&mut self, row_count: u64) -> PendingRelation {
        let schema = Schema::new(vec![Field::new("number", ROW_NUMBER_TYPE, false)]);
        let source = Source {
            table: VALUES_TABLE.into(),
            connector: SourceConnector::Datagen(DatagenOptions {
                rows_per_second: None,
                number_of_rows: Some(row_count),
                seed: 0,
                fields: vec![DatagenField::Sequence { start: 0, end: i64::MAX }],
            }),
            format: None,
            physical: schema.clone(),
            metadata: vec![],
            project: vec![Expr::column(0, ROW_NUMBER_TYPE)],
            watermark: None,
        };

        let port = self.graph.get_or_add_insert_only_node(OperatorKind::Source(source), vec![], schema.clone());
        let mut relation = PendingRelation::new_insert_only(vec![port], schema);
        relation.columns.clear();
        relation.names.clear();
        relation
    }

    /// One row with NULL in each column, to be united with other rows of this schema.
    pub fn add_row_of_nulls(&mut self, schema: &Schema, is_changelog: bool) -> Result<Vec<OutputPort>, PlannerError> {
        let mut row = self.add_sequence_source(1);
        for field in &schema.fields {
            row.columns.push(Expr::literal(LiteralValue::Null, field.ty.clone()));
            row.names.push(Field { nullable: true, ..field.clone() });
        }

        row.materialize(&mut self.graph)?;
        Ok(if is_changelog { self.graph.add_insert_row_kind(row.ports, &row.base) } else { row.ports })
    }

    pub fn lower_values(&mut self, values: &Values) -> Result<PendingRelation, PlannerError> {
        let no_columns = DFSchema::empty();
        let mut relation = self.add_sequence_source(values.values.len() as u64);
        relation.names = convert_fields(&values.schema);

        for (column, field) in relation.names.iter().enumerate() {
            let mut column_values = Vec::with_capacity(values.values.len());
            for row in &values.values {
                column_values.push(expr::cast_to(expr::lower_expr(&row[column], &no_columns)?, &field.ty));
            }
            relation.columns.push(select_value_by_row_number(column_values, &field.ty));
        }
        Ok(relation)
    }
}

/// An expression whose result in row `n` is `values[n]`.
fn select_value_by_row_number(mut values: Vec<Expr>, ty: &DataType) -> Expr {
    if values.len() == 1 {
        return values.remove(0);
    }

    let row_number = Expr::column(0, ROW_NUMBER_TYPE);
    if ty.is_nested() || *ty == DataType::Null {
        let mut branches = Vec::with_capacity(values.len());
        for (row, value) in values.into_iter().enumerate() {
            let is_row =
                build_equality(row_number.clone(), Expr::literal(LiteralValue::Int(row as i64), ROW_NUMBER_TYPE));
            branches.push((is_row, value));
        }
        return Expr::case(branches, None, ty.clone());
    }

    // SQL arrays start at 1.
    let array = Expr::call(Builtin::MakeArray.name(), values, DataType::Array(Box::new(ty.clone())));
    let index =
        Expr::binary(BinaryOp::Add, row_number, Expr::literal(LiteralValue::Int(1), ROW_NUMBER_TYPE), ROW_NUMBER_TYPE);
    Expr::call(Builtin::ElementAt.name(), vec![array, index], ty.clone())
}
