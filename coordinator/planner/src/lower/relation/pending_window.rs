//! Resolves a window TVF (TUMBLE, HOP, …) that is *pending*: it has no operator yet. It either gets one, or is
//! discarded because an aggregate assigns the windows itself.
//!
//! A [`PendingRelation`] is an upstream output (its `base`) plus a filter and projection (`columns`) that have no
//! operator yet; *materializing* it creates that operator. While a window is pending, `base` has the real upstream
//! columns, followed by `window_start`, `window_end` and `window_time`, which nothing computes yet. `roles` marks the
//! time and window columns of `base`.

use super::expr::is_cheap_to_evaluate;
use super::rel::{PendingRelation, PendingWindowAssign, ProjectionBuilder, projection_schema};
use super::roles::{ColumnTimeRole, WINDOW_ROLES};
use crate::lower::graph::OperatorGraph;
use crate::lower::graph::columns::{reads_only_columns_before, select_all_columns};
use crate::text::error::PlannerError;
use ef_proto::expr::Expr;
use ef_proto::plan::{OperatorKind, TimeDomain, WindowAssign, WindowKind};
use ef_proto::schema::Schema;
use std::collections::BTreeSet;

impl PendingRelation {
    /// Where the window columns begin in `base`. Unlike [`Self::upstream_column_count`], this still holds after
    /// `pending_window` has been taken to resolve it.
    pub fn first_pending_window_column(&self) -> usize {
        self.base.len() - WINDOW_ROLES.len()
    }

    /// Whether a TUMBLE, HOP or CUMULATE is pending, and neither the filter nor an expensive column reads its window
    /// columns.
    pub fn can_compute_before_windowing(&self) -> bool {
        let mut computed = self.columns.iter().filter(|column| !is_cheap_to_evaluate(column)).chain(&self.filter);

        self.pending_window.as_ref().is_some_and(|assign| !matches!(assign.window, WindowKind::Session { .. }))
            && computed.all(|expr| reads_only_columns_before(expr, self.upstream_column_count()))
    }

    /// Moves expensive column expressions into a Calc that will be created together with the window TVF's operator, so
    /// that they are computed once.
    pub fn move_costly_columns_to_pending_calc(&mut self) {
        let upstream_count = self.upstream_column_count();
        let costly = self.collect_costly_upstream_exprs(upstream_count);

        // The Calc forwards the upstream columns and appends the costly ones. It takes over the filter, unless that
        // reads a window column. Its input ports are set when it is created.
        let window_fields = self.base.fields.split_off(upstream_count);
        let window_roles = self.roles.split_off(upstream_count);
        let mut calc = PendingRelation::new_insert_only(vec![], self.base.clone());
        calc.roles.clone_from(&self.roles);
        calc.filter = self.filter.take_if(|filter| reads_only_columns_before(filter, upstream_count));
        calc.columns.extend_from_slice(&costly.exprs);
        calc.names.extend(costly.names);

        // The input columns are now the upstream columns, the costly columns, and the window columns.
        self.base = projection_schema(&calc.columns, &calc.names);
        self.roles = calc.columns.iter().map(|column| calc.expr_time_role(column)).collect();
        self.base.fields.extend(window_fields);
        self.roles.extend(window_roles);
        if let Some(assign) = &mut self.pending_window {
            assign.pending_calcs.push(calc);
        }

        self.replace_costly_exprs_with_columns(&costly.exprs, upstream_count);
    }

    fn collect_costly_upstream_exprs(&self, upstream_count: usize) -> ProjectionBuilder {
        let mut costly = ProjectionBuilder { exprs: Vec::new(), names: Vec::new() };
        for (column, field) in self.named_columns() {
            if !is_cheap_to_evaluate(&column) && reads_only_columns_before(&column, upstream_count) {
                costly.get_or_add_field(column, field);
            }
        }
        costly
    }

    /// The new columns follow the upstream ones, so references to the window columns shift.
    fn replace_costly_exprs_with_columns(&mut self, costly: &[Expr], upstream_count: usize) {
        for expr in self.columns.iter_mut().chain(&mut self.filter) {
            *expr = match costly.iter().position(|column| column == expr) {
                Some(position) => Expr::column(upstream_count + position, expr.ty.clone()),
                None => expr
                    .clone()
                    .map_columns(&|column| if column < upstream_count { column } else { column + costly.len() }),
            };
        }
    }

    /// Creates the deferred operators for a window TVF, then the Calcs that compute expensive columns from its output.
    fn materialize_window_and_calcs(
        &mut self,
        mut assign: PendingWindowAssign,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let calcs = std::mem::take(&mut assign.pending_calcs);
        let upstream_count = self.first_pending_window_column();
        let window_fields = self.base.fields.split_off(upstream_count);
        let window_roles = self.roles.split_off(upstream_count);

        // Start again from the columns before the first Calc, and replay each Calc with the window columns appended.
        // The first `materialize` also creates the window's operator.
        let mut windowed = PendingRelation::new_insert_only(std::mem::take(&mut self.ports), calcs[0].base.clone());
        windowed.roles = calcs[0].roles.iter().copied().chain(window_roles).collect();
        windowed.base.fields.extend_from_slice(&window_fields);
        windowed.pending_window = Some(assign);
        for PendingRelation { columns, names, filter, .. } in calcs {
            let window_columns = select_all_columns(&windowed.base).split_off(windowed.first_pending_window_column());
            windowed.columns = columns.into_iter().chain(window_columns).collect();
            windowed.names = names.into_iter().chain(window_fields.iter().cloned()).collect();
            windowed.filter = filter;
            windowed.materialize(graph)?;
        }

        self.ports = windowed.ports;
        self.base = windowed.base;
        self.roles = windowed.roles;
        Ok(())
    }

    /// Creates the deferred operator for a window TVF, passing on only the columns that are needed.
    pub fn materialize_pending_window(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(assign) = self.pending_window.take() else { return Ok(()) };
        let is_session = matches!(assign.window, WindowKind::Session { .. });
        if is_session {
            self.stop_forwarding_late_row_columns();
        }
        if !assign.pending_calcs.is_empty() {
            return self.materialize_window_and_calcs(assign, graph);
        }

        let needed_columns = self.list_needed_upstream_columns(assign.time);
        if is_session {
            self.materialize_session_windows(assign, &needed_columns, graph)
        } else {
            self.add_window_assign_operator(assign, &needed_columns, graph)
        }
    }

    /// The columns that must pass through a window TVF's operator, in ascending order. There is at least one.
    fn list_needed_upstream_columns(&self, window_time: TimeDomain) -> Vec<usize> {
        let mut needed: BTreeSet<usize> = self.columns.iter().chain(&self.filter).flat_map(Expr::columns).collect();
        if let TimeDomain::Event { column } = window_time {
            needed.insert(column);
        }
        if let Some(late_columns) = &self.late_row_columns {
            needed.extend(&late_columns.columns);
        }

        let upstream_count = self.first_pending_window_column();
        needed.retain(|column| *column < upstream_count);
        // Keep one column, so that rows can be counted.
        if needed.is_empty() {
            needed.insert(0);
        }
        needed.into_iter().collect()
    }

    fn add_window_assign_operator(
        &mut self,
        mut assign: PendingWindowAssign,
        needed_columns: &[usize],
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let upstream_count = self.first_pending_window_column();
        let upstream_schema = Schema::new(self.base.fields[..upstream_count].to_vec());
        let mut input = PendingRelation::new_insert_only(self.ports.clone(), upstream_schema);
        input.select_base_columns(needed_columns.iter().copied());
        input.names = needed_columns.iter().map(|index| self.base.fields[*index].clone()).collect();
        input.materialize(graph)?;

        self.renumber_after_pruning(&mut assign, needed_columns, upstream_count);

        let mut fields = input.base.fields;
        fields.extend_from_slice(&self.base.fields[upstream_count..]);
        self.base = Schema::new(fields);

        let mut roles: Vec<ColumnTimeRole> = needed_columns.iter().map(|index| self.roles[*index]).collect();
        roles.extend_from_slice(&self.roles[upstream_count..]);
        self.roles = roles;

        let kind =
            OperatorKind::WindowAssign(WindowAssign { window: assign.window, time: assign.time, zone: assign.zone });
        self.ports = vec![graph.get_or_add_insert_only_node(kind, vec![input.ports], self.base.clone())];
        Ok(())
    }

    fn renumber_after_pruning(
        &mut self,
        assign: &mut PendingWindowAssign,
        needed_columns: &[usize],
        upstream_count: usize,
    ) {
        // A column that is read but not among `needed_columns` is a window column. These stay last.
        let new_index = |column: usize| match needed_columns.binary_search(&column) {
            Ok(position) => position,
            Err(_) => column + needed_columns.len() - upstream_count,
        };
        self.remap_column_indices(&new_index);
        if let TimeDomain::Event { column } = &mut assign.time {
            *column = new_index(*column);
        }
        if let Some(late_columns) = &mut self.late_row_columns {
            late_columns.columns.iter_mut().for_each(|column| *column = new_index(*column));
        }
    }

    /// Removes the pending window TVF, because the following aggregate assigns rows to windows itself.
    pub fn discard_pending_window(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(assign) = self.pending_window.take() else { return Ok(()) };
        let upstream_count = self.first_pending_window_column();
        self.base.fields.truncate(upstream_count);
        self.roles.truncate(upstream_count);
        for mut calc in assign.pending_calcs {
            calc.ports = std::mem::take(&mut self.ports);
            calc.materialize(graph)?;
            self.ports = calc.ports;
        }
        Ok(())
    }
}
