//! Lowers GROUP BY and SELECT DISTINCT. Grouping by both window bounds gives an append-only window aggregate; anything
//! else gives a changelog.
//!
//! A [`PendingRelation`] is an upstream output (its `base`) plus a filter and projection (`columns`) that have no
//! operator yet; *materializing* it creates that operator. A window TVF may be pending too. Where possible it is
//! *fused*: the aggregate assigns rows to windows itself, and the TVF gets no operator. A job with state from an older
//! planner *edition* keeps that edition's translation.

use super::aggregate_call::{LoweredAggregateCall, build_plan_calls, lower_aggregate_call, push_call_inputs};
use super::rel::{PendingRelation, PendingWindowAssign};
use super::roles::{ColumnTimeRole, RelationWindowing, UpdatingWindow, WINDOW_ROLES};
use super::{RelationLowering, convert_fields, expr, updating_input_error};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::functions::time_series::as_time_series_call;
use crate::logical::nodes::WINDOW_COLUMNS;
use crate::lower::graph::OperatorGraph;
use crate::lower::graph::columns::{as_column_index, reads_only_columns_before};
use crate::text::diagnose::first_column_span;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::{Aggregate as DfAggregate, Expr as DfExpr};
use ef_proto::expr::{Expr, ExprKind, LiteralValue};
use ef_proto::plan::{
    AggregateFunction, AggregationPhase, GroupAggregate, OperatorKind, Sort, TimeDomain, WindowAggregate, WindowKind,
    bound_types,
};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeSet;

impl RelationLowering<'_> {
    pub fn lower_aggregate(&mut self, aggregate: &DfAggregate) -> Result<PendingRelation, PlannerError> {
        let has_time_series = aggregate.aggr_expr.iter().any(|call| as_time_series_call(call).is_some());
        // A window TVF over a changelog is only allowed directly under an ordinary GROUP BY. `Accepted` permits one
        // while the input is lowered, and the TVF sets `Found` if it used that permission.
        self.updating_window = if has_time_series { UpdatingWindow::Refused } else { UpdatingWindow::Accepted };
        let mut relation = self.lower_plan(&aggregate.input)?;
        let has_updating_window = std::mem::take(&mut self.updating_window) == UpdatingWindow::Found;

        let schema = aggregate.input.schema();
        let output_fields = convert_fields(&aggregate.schema);
        reject_grouping_sets(aggregate)?;

        // With a time-series aggregate, do not precompute expensive columns in a Calc. That would also create a
        // separate operator for the window TVF, but these aggregates must assign rows to windows themselves.
        if has_time_series {
            relation.drop_needless_row_kind(&mut self.graph)?;
            let keys = lower_grouping_keys(aggregate, &relation, &output_fields)?;
            return self.lower_time_series_aggregate(relation, keys, aggregate);
        }

        self.precompute_reused_costly_columns(&mut relation, aggregate, schema)?;
        let keys = lower_grouping_keys(aggregate, &relation, &output_fields)?;

        let mut calls = Vec::with_capacity(aggregate.aggr_expr.len());
        for (call, field) in aggregate.aggr_expr.iter().zip(&output_fields[keys.len()..]) {
            calls.push(lower_aggregate_call(call, field, &relation, schema)?);
        }
        if has_updating_window {
            check_window_aggregate_over_changelog(relation.keys_include_window_bounds(&keys), &calls)?;
        }

        let key_span = aggregate.group_expr.iter().map(first_column_span).find(SqlSpan::is_known);
        self.add_aggregate(relation, keys, calls)
            .map_err(|error| error.with_fallback_span(key_span.unwrap_or(SqlSpan::UNKNOWN)))
    }

    /// Materializes costly columns that several grouping keys or aggregate arguments use. Otherwise each use would
    /// inline the column's expression and compute it again.
    fn precompute_reused_costly_columns(
        &mut self,
        relation: &mut PendingRelation,
        aggregate: &DfAggregate,
        schema: &DFSchema,
    ) -> Result<(), PlannerError> {
        if !reuses_costly_column(relation, aggregate, schema) {
            return Ok(());
        }

        let groups_by_window = groups_by_window_bounds(relation, aggregate, schema);
        // Compute the columns before the window if possible, so that it can still be fused.
        if groups_by_window && relation.can_compute_before_windowing() && is_edition_at_least(PlannerEdition::Fourth) {
            relation.move_costly_columns_to_pending_calc();
            return Ok(());
        }
        relation.materialize_costly_columns(&mut self.graph)
    }

    /// Adds an aggregate operator. `keys` are expressions over the upstream operator's columns. The output has the
    /// keys, then the aggregate results.
    pub fn add_aggregate(
        &mut self,
        relation: PendingRelation,
        keys: Vec<(Expr, Field)>,
        calls: Vec<LoweredAggregateCall>,
    ) -> Result<PendingRelation, PlannerError> {
        match relation.windowing.clone() {
            Some(windowing) if relation.keys_include_window_bounds(&keys) => {
                self.add_window_aggregate(relation, windowing, keys, calls)
            }
            _ => self.add_group_aggregate(relation, keys, calls),
        }
    }

    fn add_window_aggregate(
        &mut self,
        mut relation: PendingRelation,
        windowing: RelationWindowing,
        keys: Vec<(Expr, Field)>,
        mut calls: Vec<LoweredAggregateCall>,
    ) -> Result<PendingRelation, PlannerError> {
        if relation.is_changelog {
            return Err(updating_input_error("a window aggregate", SqlSpan::UNKNOWN));
        }

        // Separate the window columns in the GROUP BY from the other keys, which keep their order in the output.
        let key_roles: Vec<ColumnTimeRole> = keys.iter().map(|(key, _)| relation.expr_time_role(key)).collect();
        let mut grouping = deduplicate_keys(
            keys.iter().filter(|(key, _)| !relation.expr_time_role(key).is_window_column()).cloned().collect(),
        );
        let key_count = grouping.keys.len();

        let start = relation.find_column_with_role(ColumnTimeRole::Start).expect("a key has this role");
        let end = relation.find_column_with_role(ColumnTimeRole::End).expect("a key has this role");
        let is_timestamp_ltz =
            windowing.zone.is_some() || matches!(relation.base.fields[start].ty, DataType::TimestampLtz(_));

        let fused_window = find_window_to_fuse(&relation, &grouping.keys, &calls);
        if fused_window.is_none() && relation.pending_window.is_some() {
            // The window TVF gets its own operator, which renumbers the columns.
            relation.materialize_window_for_aggregate(
                &mut grouping.keys,
                &mut calls,
                &[start, end],
                &mut self.graph,
            )?;
        }

        // The aggregate's input columns are the grouping keys, then the window's columns, then the arguments of the
        // aggregate calls.
        let mut input_exprs = grouping.keys.clone();
        input_exprs.extend(list_window_input_columns(&relation, fused_window.as_ref()));
        let first_call_input = input_exprs.len();
        push_call_inputs(&mut input_exprs, &calls);
        let late_output = relation.late_row_columns.is_some();
        let input = relation.materialize_columns(&input_exprs, &mut self.graph)?;

        let key_inputs = &input.positions[..key_count];
        let window_inputs = &input.positions[key_count..first_call_input];
        let call_inputs = &input.positions[first_call_input..];

        let mut schema = build_aggregate_schema(&grouping.keys, &calls);
        let first_window_column = schema.len();
        let window_types = bound_types(is_timestamp_ltz, windowing.zone.is_some());
        schema.fields.extend(WINDOW_COLUMNS.iter().zip(window_types).map(|(name, ty)| Field::new(*name, ty, false)));

        let (window, time) = resolve_window_and_time(fused_window, &windowing, window_inputs);
        let kind = OperatorKind::WindowAggregate(WindowAggregate {
            window,
            time,
            ltz: is_timestamp_ltz,
            zone: windowing.zone.clone(),
            keys: key_inputs.to_vec(),
            aggregates: build_plan_calls(&calls, call_inputs),
            phase: AggregationPhase::Single,
            late_output,
        });
        let port = self.graph.get_or_add_insert_only_node(kind, vec![input.ports], schema.clone());
        if let Some(late_columns) = input.late_row_columns {
            self.side_outputs.register_late_output(port.node, late_columns, input.schema);
        }

        // The operator emits the plain keys, the results, then the window columns. Restore the order of the query.
        let key_columns = locate_keys_in_output(&key_roles, &grouping.positions, first_window_column);
        let mut output = PendingRelation::new_insert_only(vec![port], schema);
        output.roles[first_window_column..].copy_from_slice(&WINDOW_ROLES);
        output.windowing = Some(windowing);
        let result_columns = key_count..first_window_column;
        output.select_base_columns(key_columns.into_iter().chain(result_columns));
        output.names = list_output_fields(keys, calls);
        Ok(output)
    }

    fn add_group_aggregate(
        &mut self,
        mut relation: PendingRelation,
        keys: Vec<(Expr, Field)>,
        mut calls: Vec<LoweredAggregateCall>,
    ) -> Result<PendingRelation, PlannerError> {
        let mut grouping = deduplicate_keys(keys.clone());
        let key_count = grouping.keys.len();
        if relation.pending_window.is_some() {
            relation.materialize_window_for_aggregate(&mut grouping.keys, &mut calls, &[], &mut self.graph)?;
        }

        // Only window aggregates have late rows, so drop the source columns that were carried along for the
        // `'late.table'` output.
        relation.stop_forwarding_late_row_columns();

        let is_final_total = self.has_final_answer && keys.is_empty() && self.versioned_side.is_none();
        if is_final_total {
            for call in &mut calls {
                call.filter.get_or_insert_with(|| Expr::literal(LiteralValue::Boolean(true), DataType::Boolean));
            }
        }

        let retracting = relation.is_changelog;
        let ttl_ms = self.state_ttl_ms(&relation);
        let mut input_exprs = grouping.keys.clone();
        push_call_inputs(&mut input_exprs, &calls);
        let mut input = relation.materialize_columns(&input_exprs, &mut self.graph)?;
        if is_final_total {
            // In SQL, a total of no rows has a row too. This one creates the group, and passes no call's filter.
            input.ports.extend(self.add_row_of_nulls(&input.schema, retracting)?);
        }

        let schema = build_aggregate_schema(&grouping.keys, &calls);
        let kind = OperatorKind::GroupAggregate(GroupAggregate {
            keys: input.positions[..key_count].to_vec(),
            aggregates: build_plan_calls(&calls, &input.positions[key_count..]),
            retracting,
            ttl_ms,
        });
        let port = self.graph.get_or_add_changelog_node(kind, vec![input.ports], schema.clone());

        let mut output = PendingRelation::new_changelog(vec![port], schema);
        output.select_base_columns(grouping.positions.into_iter().chain(key_count..key_count + calls.len()));
        output.names = list_output_fields(keys, calls);
        if is_final_total {
            // A count of 0 before the first row could fail a division downstream.
            return self.add_final_sort(output, &DFSchema::empty(), &[], Sort::default());
        }
        Ok(output)
    }
}

fn reject_grouping_sets(aggregate: &DfAggregate) -> Result<(), PlannerError> {
    if let Some(set) = aggregate.group_expr.iter().find(|expr| matches!(expr, DfExpr::GroupingSet(_))) {
        return Err(PlannerError::new("GROUPING SETS, CUBE and ROLLUP are not supported", first_column_span(set))
            .hint("accepted: GROUP BY with columns and expressions"));
    }
    Ok(())
}

fn lower_grouping_keys(
    aggregate: &DfAggregate,
    relation: &PendingRelation,
    output_fields: &[Field],
) -> Result<Vec<(Expr, Field)>, PlannerError> {
    let schema = aggregate.input.schema();
    let mut keys = Vec::with_capacity(aggregate.group_expr.len());
    for (key, field) in aggregate.group_expr.iter().zip(output_fields) {
        keys.push((relation.inline_projection(expr::lower_expr(key, schema)?), field.clone()));
    }
    Ok(keys)
}

fn reuses_costly_column(relation: &PendingRelation, aggregate: &DfAggregate, schema: &DFSchema) -> bool {
    let mut use_counts = vec![0; relation.columns.len()];
    for expr in aggregate.group_expr.iter().chain(&aggregate.aggr_expr) {
        for (column, count) in expr.column_refs_counts() {
            if let Some(index) = schema.maybe_index_of_column(column) {
                use_counts[index] += count;
            }
        }
    }

    use_counts.iter().zip(&relation.columns).any(|(count, column)| *count > 1 && !expr::is_cheap_to_evaluate(column))
}

fn groups_by_window_bounds(relation: &PendingRelation, aggregate: &DfAggregate, schema: &DFSchema) -> bool {
    let key_roles: Vec<ColumnTimeRole> = aggregate
        .group_expr
        .iter()
        .filter_map(|key| schema.maybe_index_of_column(key.try_as_col()?))
        .map(|index| relation.column_time_role(index))
        .collect();
    key_roles.contains(&ColumnTimeRole::Start) && key_roles.contains(&ColumnTimeRole::End)
}

impl PendingRelation {
    /// Creates the operator for the pending window TVF, and rewrites the grouping keys and the aggregate calls'
    /// arguments and filters to read that operator's output. The input's `extra_columns` are preserved too.
    fn materialize_window_for_aggregate(
        &mut self,
        keys: &mut [(Expr, Field)],
        calls: &mut [LoweredAggregateCall],
        extra_columns: &[usize],
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let mut exprs: Vec<&mut Expr> = keys.iter_mut().map(|(key, _)| key).collect();
        for call in calls {
            exprs.extend(call.arg.as_mut());
            exprs.extend(call.filter.as_mut());
        }

        // Make these expressions the relation's columns. Materializing turns each into a reference to its new column.
        let mut columns: Vec<Expr> = exprs.iter().map(|expr| (**expr).clone()).collect();
        columns.extend(extra_columns.iter().map(|index| self.base.column(*index)));
        self.names = columns
            .iter()
            .enumerate()
            .map(|(position, column)| match column.kind {
                ExprKind::Column(index) => self.base.fields[index].clone(),
                _ => Field::new(format!("expr{position}"), column.ty.clone(), true),
            })
            .collect();

        self.columns = columns;
        self.materialize(graph)?;
        for (position, expr) in exprs.into_iter().enumerate() {
            *expr = self.columns[position].clone();
        }
        Ok(())
    }
}

/// The keys of a GROUP BY without duplicates, and the position of each original key among them.
struct DistinctKeys {
    keys: Vec<(Expr, Field)>,
    positions: Vec<usize>,
}

fn deduplicate_keys(keys: Vec<(Expr, Field)>) -> DistinctKeys {
    let mut distinct = DistinctKeys { keys: Vec::new(), positions: Vec::new() };

    for (key, field) in keys {
        let existing = distinct.keys.iter().position(|(other, _)| *other == key);
        distinct.positions.push(existing.unwrap_or(distinct.keys.len()));
        if existing.is_none() {
            distinct.keys.push((key, field));
        }
    }
    distinct
}

/// The pending window TVF, if it can be *fused* into the aggregate, which then assigns rows to windows itself.
fn find_window_to_fuse(
    relation: &PendingRelation,
    keys: &[(Expr, Field)],
    calls: &[LoweredAggregateCall],
) -> Option<PendingWindowAssign> {
    let window = relation.pending_window.as_ref()?;

    let call_inputs = calls.iter().flat_map(|call| call.arg.iter().chain(&call.filter));
    let reads_no_window_column = keys
        .iter()
        .map(|(key, _)| key)
        .chain(call_inputs)
        .chain(&relation.filter)
        .all(|expr| reads_only_columns_before(expr, relation.upstream_column_count()));
    (reads_no_window_column && keys_match_session_partitioning(window, keys)).then(|| window.clone())
}

/// The columns that determine a row's window: its event time if the window is fused, and otherwise the window's bounds.
fn list_window_input_columns(
    relation: &PendingRelation,
    fused_window: Option<&PendingWindowAssign>,
) -> Vec<(Expr, Field)> {
    match fused_window.map(|window| window.time) {
        Some(TimeDomain::Event { column }) => vec![relation.named_base_column(column)],
        Some(TimeDomain::Processing) => Vec::new(),
        None => {
            let start = relation.find_column_with_role(ColumnTimeRole::Start).expect("the assignment made it");
            let end = relation.find_column_with_role(ColumnTimeRole::End).expect("the assignment made it");
            vec![relation.named_base_column(start), relation.named_base_column(end)]
        }
    }
}

/// `window_columns` has the positions of the columns of [`list_window_input_columns`] in the aggregate's input.
fn resolve_window_and_time(
    fused_window: Option<PendingWindowAssign>,
    windowing: &RelationWindowing,
    window_columns: &[usize],
) -> (WindowKind, TimeDomain) {
    if let Some(fused) = fused_window {
        return match fused.time {
            TimeDomain::Event { .. } => (fused.window, TimeDomain::Event { column: window_columns[0] }),
            TimeDomain::Processing => (fused.window, TimeDomain::Processing),
        };
    }

    let start = window_columns[0];
    let end = window_columns[1];
    let time = if windowing.is_processing_time { TimeDomain::Processing } else { TimeDomain::Event { column: end } };
    (WindowKind::Attached { start, end }, time)
}

/// For each key of a GROUP BY, its column in the output of the window aggregate.
fn locate_keys_in_output(
    key_roles: &[ColumnTimeRole],
    plain_key_positions: &[usize],
    first_window_column: usize,
) -> Vec<usize> {
    let mut plain_keys = plain_key_positions.iter();

    key_roles
        .iter()
        .map(|role| match WINDOW_ROLES.iter().position(|window_role| window_role == role) {
            Some(offset) => first_window_column + offset,
            None => *plain_keys.next().expect("one position a plain key"),
        })
        .collect()
}

fn build_aggregate_schema(keys: &[(Expr, Field)], calls: &[LoweredAggregateCall]) -> Schema {
    let key_fields = keys.iter().map(|(key, field)| Field::new(&field.name, key.ty.clone(), field.nullable));
    Schema::new(key_fields.chain(calls.iter().map(|call| call.output_field.clone())).collect())
}

fn list_output_fields(keys: Vec<(Expr, Field)>, calls: Vec<LoweredAggregateCall>) -> Vec<Field> {
    keys.into_iter().map(|(_, field)| field).chain(calls.into_iter().map(|call| call.output_field)).collect()
}

/// Whether the grouping keys fit the window: session windows must be grouped by exactly their PARTITION BY keys.
pub fn keys_match_session_partitioning(assign: &PendingWindowAssign, keys: &[(Expr, Field)]) -> bool {
    if !matches!(assign.window, WindowKind::Session { .. }) {
        return true;
    }

    let key_columns: Option<BTreeSet<usize>> = keys.iter().map(|(key, _)| as_column_index(key)).collect();
    key_columns == Some(assign.partition_by.iter().copied().collect())
}

/// A window over a changelog passes on only the rows that are not retracted when it closes, in any order. Rejects the
/// aggregates whose result that would change.
fn check_window_aggregate_over_changelog(
    is_by_window: bool,
    calls: &[LoweredAggregateCall],
) -> Result<(), PlannerError> {
    use AggregateFunction::{ArrayAgg, FirstValue, LastValue};

    if !is_by_window {
        return Err(updating_input_error("a window without GROUP BY window_start, window_end", SqlSpan::UNKNOWN));
    }
    if calls.iter().any(|call| matches!(call.function, FirstValue | LastValue | ArrayAgg)) {
        return Err(updating_input_error("a window aggregate that depends on the order of arrival", SqlSpan::UNKNOWN));
    }
    Ok(())
}
