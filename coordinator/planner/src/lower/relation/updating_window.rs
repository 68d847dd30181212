//! Lowers a window aggregate over a changelog, with operators for insert-only rows.
//!
//! A first window aggregate counts each distinct row: +1 when it is added, and -1 when it is retracted. When the window
//! closes, the remaining rows are repeated by their counts, and the query's own aggregate reads them.

use super::RelationLowering;
use super::aggregate::LoweredAggregateCall;
use super::rel::PendingRelation;
use super::roles::ColumnTimeRole;
use crate::lower::graph::columns::identity;
use crate::text::error::PlannerError;
use ef_proto::expr::{BinaryOp, Expr, LiteralValue};
use ef_proto::plan::{AggregateFunction, Calc, OperatorKind, Unnest};
use ef_proto::schema::{DataType, Field, RowKind, Schema};

impl RelationLowering<'_> {
    /// Replaces the row kind by a column of +1 and -1, after the visible ones.
    pub fn add_sign(&mut self, rel: &mut PendingRelation) -> Result<(), PlannerError> {
        rel.carry = None;
        rel.make(&mut self.graph)?;

        let row_kind = Expr::column(rel.base.len(), DataType::Int8);
        let has_kind = |kind: RowKind| {
            Expr::binary(
                BinaryOp::Eq,
                row_kind.clone(),
                Expr::literal(LiteralValue::Int(kind as i64), DataType::Int8),
                DataType::Boolean,
            )
        };
        let number = |value| Expr::literal(LiteralValue::Int(value), DataType::Int64);
        let retractions = [RowKind::UpdateBefore, RowKind::Delete].map(|kind| (has_kind(kind), number(-1)));
        let mut project = identity(&rel.base);
        project.push(Expr::case(retractions.into(), Some(number(1)), DataType::Int64));

        rel.base.fields.push(Field::new("sign", DataType::Int64, false));
        rel.roles.push(ColumnTimeRole::Plain);
        rel.changelog = false;
        rel.ports = vec![self.graph.add(
            OperatorKind::Calc(Calc { filter: None, project }),
            vec![rel.ports.clone()],
            rel.base.clone(),
            false,
        )];
        Ok(())
    }

    /// Keeps the rows that are not retracted when their window closes. `rel` is a window TVF after [`Self::add_sign`].
    pub fn cancel_retractions(&mut self, rel: PendingRelation) -> Result<PendingRelation, PlannerError> {
        let sum = LoweredAggregateCall {
            function: AggregateFunction::Sum,
            own: None,
            arg: Some(rel.base.column(rel.delivered() - 1)),
            filter: None,
            distinct: false,
            out: Field::new("copies", DataType::Int64, true),
        };
        let keys = rel.columns.iter().cloned().zip(rel.names.clone()).collect();
        let mut counted = self.grouped(rel, keys, vec![sum])?;
        counted.make(&mut self.graph)?;

        let column = counted.base.len() - 1;
        let schema = Schema::new(counted.base.fields[..column].to_vec());
        let repeat = OperatorKind::Unnest(Unnest { column, outer: false, numbered: false, changelog: false });
        let port = self.graph.add(repeat, vec![counted.ports], schema.clone(), false);

        let mut remaining = PendingRelation::of(vec![port], schema, false);
        remaining.roles.copy_from_slice(&counted.roles[..column]);
        remaining.windowing = counted.windowing;
        Ok(remaining)
    }
}
