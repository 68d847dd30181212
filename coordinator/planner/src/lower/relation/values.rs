//! Lowers literal rows: `VALUES`, and a SELECT without FROM. A source generates row numbers, and each column is
//! computed from the number.

use super::rel::PendingRelation;
use super::{RelationLowering, expr, fields};
use crate::lower::graph::VALUES_TABLE;
use crate::text::error::PlannerError;
use datafusion_common::DFSchema;
use datafusion_expr::Values;
use ef_proto::connector::{DatagenField, DatagenOptions, SourceConnector};
use ef_proto::expr::{BinaryOp, Expr, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::plan::{OperatorKind, Source};
use ef_proto::schema::{DataType, Field, Schema};

const INT: DataType = DataType::Int64;

impl RelationLowering<'_> {
    /// A source that generates `rows` rows, numbered from 0. The query cannot see the number column.
    pub fn numbered_rows(&mut self, rows: u64) -> PendingRelation {
        let number = Schema::new(vec![Field::new("number", INT, false)]);
        let source = Source {
            table: VALUES_TABLE.into(),
            connector: SourceConnector::Datagen(DatagenOptions {
                rows_per_second: None,
                number_of_rows: Some(rows),
                seed: 0,
                fields: vec![DatagenField::Sequence { start: 0, end: i64::MAX }],
            }),
            format: None,
            physical: number.clone(),
            metadata: vec![],
            project: vec![Expr::column(0, INT)],
            watermark: None,
        };

        let port = self.graph.add(OperatorKind::Source(source), vec![], number.clone(), false);
        let mut rel = PendingRelation::of(vec![port], number, false);
        rel.columns.clear();
        rel.names.clear();
        rel
    }

    pub fn values(&mut self, values: &Values) -> Result<PendingRelation, PlannerError> {
        let names = fields(&values.schema);
        let nothing = DFSchema::empty();
        let mut rel = self.numbered_rows(values.values.len() as u64);
        for (column, field) in names.iter().enumerate() {
            let value =
                |row: &Vec<datafusion_expr::Expr>| Ok(expr::to_type(expr::lower(&row[column], &nothing)?, &field.ty));
            let mut rows = values.values.iter().map(value).collect::<Result<Vec<Expr>, PlannerError>>()?;
            let made = match (rows.len(), &field.ty) {
                (1, _) => rows.remove(0),
                (_, ty) if ty.is_nested() || *ty == DataType::Null => {
                    let is_row = |number: usize| {
                        let number = Expr::literal(LiteralValue::Int(number as i64), INT);
                        Expr::binary(BinaryOp::Eq, Expr::column(0, INT), number, DataType::Boolean)
                    };
                    let branches = rows.into_iter().enumerate().map(|(row, value)| (is_row(row), value)).collect();
                    Expr::case(branches, None, ty.clone())
                }
                (_, ty) => {
                    let all = Expr::call(Builtin::MakeArray.name(), rows, DataType::Array(Box::new(ty.clone())));
                    let one = Expr::literal(LiteralValue::Int(1), INT);
                    let place = Expr::binary(BinaryOp::Add, Expr::column(0, INT), one, INT);
                    Expr::call(Builtin::ElementAt.name(), vec![all, place], ty.clone())
                }
            };
            rel.columns.push(made);
        }

        rel.names = names;
        Ok(rel)
    }
}
