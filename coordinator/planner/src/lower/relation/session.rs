//! Lowers session windows that are not followed by a matching GROUP BY: an aggregate collects the rows of each session,
//! and emits them with the session's bounds when it closes.

use super::rel::{PendingRelation, PendingWindowAssign};
use super::roles::ColumnTimeRole;
use crate::contract::edition::{PlannerEdition, since};
use crate::lower::graph::OperatorGraph;
use crate::text::error::PlannerError;
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::plan::{
    AggregateCall, AggregateFunction, AggregationPhase, Calc, OperatorKind, TimeDomain, Unnest, WindowAggregate,
};
use ef_proto::schema::{DataType, Field, Schema};

/// The number of window columns (`window_start`, `window_end`, `window_time`) that precede the row's own columns in a
/// session's output.
const BOUNDS: usize = 3;

impl PendingRelation {
    /// Creates the operators for the pending session windows `assign`, keeping the input columns listed in `kept`.
    pub fn make_sessions(
        &mut self,
        assign: PendingWindowAssign,
        kept: &[usize],
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let delivered = self.base.len() - BOUNDS;
        let bounds = self.base.fields.split_off(delivered);
        let column = |index: usize| self.base.column(index);
        let field = |index: usize| self.base.fields[index].clone();

        // An aggregate collects the rows of each session. Its input has the partition keys, the time, and the whole row
        // as one value.
        let mut inputs = assign.partition_by.clone();
        let time = match assign.time {
            TimeDomain::Event { column } => {
                inputs.push(column);
                TimeDomain::Event { column: assign.partition_by.len() }
            }
            TimeDomain::Processing => TimeDomain::Processing,
        };
        let stored_fields = kept.iter().enumerate().map(|(position, index)| name_stored_field(field(*index), position));
        let row = DataType::Row(stored_fields.collect());
        let args = kept.iter().map(|index| column(*index)).collect();
        let mut below = PendingRelation::of(self.ports.clone(), self.base.clone(), false);
        below.columns = inputs.iter().map(|index| column(*index)).collect();
        below.columns.push(Expr::call(Builtin::MakeRow.name(), args, row.clone()));
        below.names = inputs.iter().map(|index| field(*index)).collect();
        below.names.push(Field::new("row", row.clone(), true));
        if let Some(input_filter) = assign.input_filter.filter(|_| since(PlannerEdition::Fourth)) {
            self.filter = self.filter.take().and_then(|filter| remove_first_condition(filter, &input_filter));
            below.filter = Some(input_filter);
        }
        below.make(graph)?;

        let rows = DataType::Array(Box::new(row.clone()));
        let collected = AggregateCall {
            function: AggregateFunction::ArrayAgg,
            own: None,
            arg: Some(inputs.len()),
            arg_ty: row,
            filter: None,
            distinct: false,
            ty: rows.clone(),
        };
        let keys: Vec<usize> = (0..assign.partition_by.len()).collect();
        let mut fields: Vec<Field> = assign.partition_by.iter().map(|index| field(*index)).collect();
        fields.push(Field::new("rows", rows.clone(), true));
        fields.extend_from_slice(&bounds);
        let ltz = assign.zone.is_some() || matches!(bounds[0].ty, DataType::TimestampLtz(_));
        let first = keys.len();
        let kind = OperatorKind::WindowAggregate(WindowAggregate {
            window: assign.window,
            time,
            ltz,
            zone: assign.zone,
            keys,
            aggregates: vec![collected],
            phase: AggregationPhase::Single,
            late_output: false,
        });
        let sessions = graph.add(kind, vec![below.ports], Schema::new(fields), false);

        // Move the array of the session's rows to the last column, where UNNEST expects it.
        let mut project: Vec<Expr> =
            bounds.iter().enumerate().map(|(i, bound)| Expr::column(first + 1 + i, bound.ty.clone())).collect();
        project.push(Expr::column(first, rows.clone()));
        let mut fields = bounds.clone();
        fields.push(Field::new("rows", rows.clone(), true));
        let calc = OperatorKind::Calc(Calc { filter: None, project });
        let calc = graph.add(calc, vec![vec![sessions]], Schema::new(fields), false);
        let mut fields = bounds;
        fields.extend(Unnest::items(&rows).unwrap_or_default());
        let unnest = Unnest { column: BOUNDS, outer: false, numbered: false, changelog: false };
        let schema = Schema::new(fields);
        self.ports = vec![graph.add(OperatorKind::Unnest(unnest), vec![vec![calc]], schema.clone(), false)];

        // Rows are emitted only when their session closes, so their own event times are behind the watermark. Only
        // `window_time` remains a time attribute.
        self.roles = vec![ColumnTimeRole::Plain; schema.len()];
        self.roles[..BOUNDS].copy_from_slice(&[ColumnTimeRole::Start, ColumnTimeRole::End, ColumnTimeRole::WindowTime]);
        self.base = schema;
        let to = |index: usize| match kept.binary_search(&index) {
            Ok(at) => BOUNDS + at,
            Err(_) => index - delivered,
        };
        self.columns = std::mem::take(&mut self.columns).into_iter().map(|expr| expr.map_columns(&to)).collect();
        self.filter = self.filter.take().map(|filter| filter.map_columns(&to));
        Ok(())
    }
}

/// Replaces a generated name such as `max(my_view.v)`. It is part of the state's type, which must not depend on a view's name.
fn name_stored_field(field: Field, position: usize) -> Field {
    let is_generated = field.name.contains('.') || field.name.starts_with("__common_expr");
    if is_generated && since(PlannerEdition::Fourth) {
        Field { name: format!("EXPR${position}"), ..field }
    } else {
        field
    }
}

/// Removes `first` from a filter of the form `(first AND …) AND …`.
fn remove_first_condition(filter: Expr, first: &Expr) -> Option<Expr> {
    if filter == *first {
        return None;
    }

    match filter.kind {
        ExprKind::Binary { op: BinaryOp::And, left, right } => {
            remove_first_condition(*left, first).into_iter().chain([*right]).reduce(Expr::and)
        }
        _ => Some(filter),
    }
}
