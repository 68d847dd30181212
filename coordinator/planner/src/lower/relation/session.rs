//! Lowers session windows that are not followed by a matching GROUP BY: an aggregate collects the rows of each session,
//! and emits them with the session's bounds when it closes.
//!
//! In effect, this is `ARRAY_AGG(ROW(…))` for each session, followed by an UNNEST of that array.
//!
//! A [`PendingRelation`] is an upstream output (its `base`) plus a filter and projection (`columns`) that have no
//! operator yet; *materializing* it creates that operator. A job with state from an older planner *edition* keeps that
//! edition's translation.

use super::rel::{PendingRelation, PendingWindowAssign};
use super::roles::{ColumnTimeRole, WINDOW_ROLES};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::lower::graph::{OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::plan::{
    AggregateCall, AggregateFunction, AggregationPhase, Calc, OperatorKind, TimeDomain, Unnest, WindowAggregate,
};
use ef_proto::schema::{DataType, Field, Schema};

/// The input of the aggregate that collects the sessions. Its first columns are the partition keys.
struct SessionInput {
    ports: Vec<OutputPort>,
    time: TimeDomain,
    /// The column that holds the whole row as one value.
    row_column: usize,
}

impl PendingRelation {
    /// Creates the operators for pending session windows. Their output has the window columns, then `needed_columns`.
    pub fn materialize_session_windows(
        &mut self,
        assign: PendingWindowAssign,
        needed_columns: &[usize],
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let upstream_count = self.first_pending_window_column();
        let window_fields = self.base.fields.split_off(upstream_count);

        let rows = self.collect_and_unnest_sessions(assign, needed_columns, window_fields, graph)?;

        self.replace_base_with_session_rows(rows, needed_columns, upstream_count);
        Ok(())
    }

    fn collect_and_unnest_sessions(
        &mut self,
        assign: PendingWindowAssign,
        needed_columns: &[usize],
        window_fields: Vec<Field>,
        graph: &mut OperatorGraph,
    ) -> Result<PendingRelation, PlannerError> {
        let key_count = assign.partition_by.len();
        let row = self.pack_columns_into_row(needed_columns);
        let row_type = row.ty.clone();
        let rows_field = Field::new("rows", DataType::Array(Box::new(row_type.clone())), true);
        let SessionInput { ports, time, row_column } = self.materialize_session_input(&assign, row, graph)?;
        let window_start = &window_fields[0];

        let collect_rows = AggregateCall {
            function: AggregateFunction::ArrayAgg,
            own: None,
            arg: Some(row_column),
            arg_ty: row_type,
            filter: None,
            distinct: false,
            ty: rows_field.ty.clone(),
        };
        let kind = OperatorKind::WindowAggregate(WindowAggregate {
            window: assign.window,
            time,
            ltz: assign.zone.is_some() || matches!(window_start.ty, DataType::TimestampLtz(_)),
            zone: assign.zone,
            keys: (0..key_count).collect(),
            aggregates: vec![collect_rows],
            phase: AggregationPhase::Single,
            late_output: false,
        });

        let mut session_fields: Vec<Field> =
            assign.partition_by.iter().map(|index| self.base.fields[*index].clone()).collect();
        let array_column = session_fields.len();
        session_fields.push(rows_field);
        session_fields.extend(window_fields);
        let session_schema = Schema::new(session_fields);
        let sessions = graph.get_or_add_insert_only_node(kind, vec![ports], session_schema.clone());
        Ok(unnest_session_rows(sessions, &session_schema, array_column, graph))
    }

    fn replace_base_with_session_rows(
        &mut self,
        rows: PendingRelation,
        needed_columns: &[usize],
        upstream_count: usize,
    ) {
        // Rows are emitted only when their session closes, so their own event times are behind the watermark. Only
        // `window_time` remains a time attribute.
        self.roles = vec![ColumnTimeRole::Plain; rows.base.len()];
        self.roles[..WINDOW_ROLES.len()].copy_from_slice(&WINDOW_ROLES);
        self.ports = rows.ports;
        self.base = rows.base;
        // The window columns, which are not among `needed_columns`, have moved from the end to the front.
        self.remap_column_indices(&|index| match needed_columns.binary_search(&index) {
            Ok(position) => WINDOW_ROLES.len() + position,
            Err(_) => index - upstream_count,
        });
    }

    fn pack_columns_into_row(&self, columns: &[usize]) -> Expr {
        let fields = columns
            .iter()
            .enumerate()
            .map(|(position, index)| replace_generated_field_name(self.base.fields[*index].clone(), position))
            .collect();
        let values = columns.iter().map(|index| self.base.column(*index)).collect();
        Expr::call(Builtin::MakeRow.name(), values, DataType::Row(fields))
    }

    fn materialize_session_input(
        &mut self,
        assign: &PendingWindowAssign,
        row: Expr,
        graph: &mut OperatorGraph,
    ) -> Result<SessionInput, PlannerError> {
        let mut columns = assign.partition_by.clone();
        let mut time = TimeDomain::Processing;
        if let TimeDomain::Event { column } = assign.time {
            time = TimeDomain::Event { column: columns.len() };
            columns.push(column);
        }
        let row_column = columns.len();

        let mut input = PendingRelation::new_insert_only(self.ports.clone(), self.base.clone());
        input.names = columns.iter().map(|index| self.base.fields[*index].clone()).collect();
        input.names.push(Field::new("row", row.ty.clone(), true));
        input.select_base_columns(columns);
        input.columns.push(row);

        // A filter that precedes the TVF must run before the aggregate, so that rejected rows do not extend a session.
        if let Some(input_filter) = &assign.input_filter
            && is_edition_at_least(PlannerEdition::Fourth)
        {
            self.filter = self.filter.take().and_then(|filter| remove_first_condition(filter, input_filter));
            input.filter = Some(input_filter.clone());
        }

        input.materialize(graph)?;
        Ok(SessionInput { ports: input.ports, time, row_column })
    }
}

/// Expands each session into its rows. In `schema`, the array of rows is followed by the window columns.
fn unnest_session_rows(
    sessions: OutputPort,
    schema: &Schema,
    array_column: usize,
    graph: &mut OperatorGraph,
) -> PendingRelation {
    // Move the array to the last column, where UNNEST expects it.
    let reordered = (array_column + 1..schema.len()).chain([array_column]);
    let calc = Calc { filter: None, project: reordered.clone().map(|index| schema.column(index)).collect() };
    let calc_schema = Schema::new(reordered.map(|index| schema.fields[index].clone()).collect());
    let calc_port = graph.get_or_add_insert_only_node(OperatorKind::Calc(calc), vec![vec![sessions]], calc_schema);

    let mut output_schema = Schema::new(schema.fields[array_column + 1..].to_vec());
    output_schema.fields.extend(Unnest::items(&schema.fields[array_column].ty).unwrap_or_default());
    let unnest = Unnest { column: WINDOW_ROLES.len(), outer: false, numbered: false, changelog: false };
    let port =
        graph.get_or_add_insert_only_node(OperatorKind::Unnest(unnest), vec![vec![calc_port]], output_schema.clone());
    PendingRelation::new_insert_only(vec![port], output_schema)
}

/// Replaces a generated name such as `max(my_view.v)`. It is part of the state's type, which must not depend on a
/// view's name.
fn replace_generated_field_name(field: Field, position: usize) -> Field {
    let is_generated = field.name.contains('.') || field.name.starts_with("__common_expr");
    if is_generated && is_edition_at_least(PlannerEdition::Fourth) {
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
