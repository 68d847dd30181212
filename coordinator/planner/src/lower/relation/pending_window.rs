//! Resolves the pending window TVF (TUMBLE, HOP, …) of a relation: it either gets its own operator, or is discarded
//! because an aggregate assigns the windows. Until then, its three columns are the last ones of the relation's `base`.

use super::expr::is_cheap;
use super::rel::{PendingRelation, PendingWindowAssign, ProjectionBuilder, schema_of};
use super::roles::{ColumnTimeRole, WINDOW_ROLES};
use crate::lower::graph::OperatorGraph;
use crate::lower::graph::columns::{below, identity};
use crate::text::error::PlannerError;
use ef_proto::expr::Expr;
use ef_proto::plan::{OperatorKind, TimeDomain, WindowAssign, WindowKind};
use ef_proto::schema::Schema;
use std::collections::BTreeSet;

impl PendingRelation {
    /// Whether a TUMBLE, HOP or CUMULATE is pending, and neither the filter nor an expensive column reads its window
    /// columns.
    #[deprecated(note = "RENAME can_compute_before_slicing can_compute_before_windowing")]
    pub fn can_compute_before_slicing(&self) -> bool {
        let mut computed = self.columns.iter().filter(|column| !is_cheap(column)).chain(&self.filter);

        self.assign.as_ref().is_some_and(|assign| !matches!(assign.window, WindowKind::Session { .. }))
            && computed.all(|expr| below(expr, self.delivered()))
    }

    /// Moves expensive column expressions into a Calc that will be created together with the window TVF's operator, so
    /// that they are computed once.
    #[deprecated(note = "RENAME share move_costly_columns_to_pending_calc")]
    pub fn share(&mut self) {
        let upstream_count = self.delivered();
        let mut costly = ProjectionBuilder { exprs: Vec::new(), names: Vec::new() };
        for (column, field) in self.named_columns() {
            if !is_cheap(&column) && below(&column, upstream_count) {
                costly.place_as(column, field);
            }
        }

        let window_fields = self.base.fields.split_off(upstream_count);
        let window_roles = self.roles.split_off(upstream_count);
        let mut calc = PendingRelation::of(vec![], self.base.clone(), false);
        calc.roles.clone_from(&self.roles);
        calc.filter = self.filter.take_if(|filter| below(filter, upstream_count));
        calc.columns.extend_from_slice(&costly.exprs);
        calc.names.extend(costly.names);

        // The input columns are now the upstream columns, the costly columns, and the window columns.
        self.base = schema_of(&calc.columns, &calc.names);
        self.roles = calc.columns.iter().map(|column| calc.role_of(column)).collect();
        self.base.fields.extend(window_fields);
        self.roles.extend(window_roles);
        if let Some(assign) = &mut self.assign {
            assign.shared.push(calc);
        }

        for expr in self.columns.iter_mut().chain(&mut self.filter) {
            *expr = match costly.exprs.iter().position(|column| column == expr) {
                Some(position) => Expr::column(upstream_count + position, expr.ty.clone()),
                None => expr
                    .clone()
                    .map_columns(&|column| if column < upstream_count { column } else { column + costly.exprs.len() }),
            };
        }
    }

    /// Creates the deferred operators for a window TVF, then the Calcs that compute expensive columns from its output.
    #[deprecated(note = "RENAME make_shared materialize_window_and_calcs")]
    fn make_shared(&mut self, mut assign: PendingWindowAssign, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let calcs = std::mem::take(&mut assign.shared);
        let window_fields = self.base.fields.split_off(self.base.len() - WINDOW_ROLES.len());
        let window_roles = self.roles.split_off(self.base.len());

        let mut windowed = PendingRelation::of(std::mem::take(&mut self.ports), calcs[0].base.clone(), false);
        windowed.roles = calcs[0].roles.iter().copied().chain(window_roles).collect();
        windowed.base.fields.extend_from_slice(&window_fields);
        windowed.assign = Some(assign);
        for PendingRelation { columns, names, filter, .. } in calcs {
            let window_columns = identity(&windowed.base).split_off(windowed.base.len() - window_fields.len());
            windowed.columns = columns.into_iter().chain(window_columns).collect();
            windowed.names = names.into_iter().chain(window_fields.iter().cloned()).collect();
            windowed.filter = filter;
            windowed.make(graph)?;
        }

        self.ports = windowed.ports;
        self.base = windowed.base;
        self.roles = windowed.roles;
        Ok(())
    }

    /// Creates the deferred operator for a window TVF, passing on only the columns that are needed.
    #[deprecated(note = "RENAME make_assign materialize_pending_window")]
    pub fn make_assign(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(assign) = self.assign.take() else { return Ok(()) };
        let is_session = matches!(assign.window, WindowKind::Session { .. });
        if is_session {
            self.carry = None;
        }
        if !assign.shared.is_empty() {
            return self.make_shared(assign, graph);
        }

        let needed_columns = self.list_needed_upstream_columns(assign.time);
        if is_session {
            self.make_sessions(assign, &needed_columns, graph)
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
        if let Some(late_columns) = &self.carry {
            needed.extend(&late_columns.columns);
        }

        let upstream_count = self.base.len() - WINDOW_ROLES.len();
        needed.retain(|column| *column < upstream_count);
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
        let upstream_count = self.base.len() - WINDOW_ROLES.len();
        let upstream_schema = Schema::new(self.base.fields[..upstream_count].to_vec());
        let mut input = PendingRelation::of(self.ports.clone(), upstream_schema, false);
        input.select_base_columns(needed_columns.iter().copied());
        input.names = needed_columns.iter().map(|index| self.base.fields[*index].clone()).collect();
        input.make(graph)?;

        // Maps an input column to its position after unused columns are removed. The three window columns stay last.
        let new_index = |column: usize| match needed_columns.binary_search(&column) {
            Ok(position) => position,
            Err(_) => column + needed_columns.len() - upstream_count,
        };
        self.remap_column_indices(&new_index);
        if let TimeDomain::Event { column } = &mut assign.time {
            *column = new_index(*column);
        }
        if let Some(late_columns) = &mut self.carry {
            late_columns.columns.iter_mut().for_each(|column| *column = new_index(*column));
        }

        let mut fields = input.base.fields;
        fields.extend_from_slice(&self.base.fields[upstream_count..]);
        self.base = Schema::new(fields);

        let mut roles: Vec<ColumnTimeRole> = needed_columns.iter().map(|index| self.roles[*index]).collect();
        roles.extend_from_slice(&self.roles[upstream_count..]);
        self.roles = roles;

        let kind =
            OperatorKind::WindowAssign(WindowAssign { window: assign.window, time: assign.time, zone: assign.zone });
        self.ports = vec![graph.add(kind, vec![input.ports], self.base.clone(), false)];
        Ok(())
    }

    /// Removes the pending window TVF, because the following aggregate assigns rows to windows itself.
    #[deprecated(note = "RENAME drop_assign discard_pending_window")]
    pub fn drop_assign(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(assign) = self.assign.take() else { return Ok(()) };
        let upstream_count = self.base.len() - WINDOW_ROLES.len();
        self.base.fields.truncate(upstream_count);
        self.roles.truncate(upstream_count);
        for mut calc in assign.shared {
            calc.ports = std::mem::take(&mut self.ports);
            calc.make(graph)?;
            self.ports = calc.ports;
        }
        Ok(())
    }
}
