//! A relation during lowering: the operator outputs that deliver its rows (the base), and a Calc that is still pending.
//! As in Flink, a *Calc* is an operator that filters and projects rows.
//!
//! Projections and filters are merged into the pending Calc by substitution. It is materialized as one operator when a
//! node needs real columns. Costly expressions are never computed twice: if a projection or filter would repeat one,
//! the pending Calc is materialized first. The same happens if a merged expression would be too deep for a worker.

use super::expr::is_cheap;
use super::numbering::PendingRowNumber;
use super::roles::{ColumnTimeRole, RelationWindowing, WINDOW_ROLES};
use crate::lower::graph::columns::{below, column_of, identity};
use crate::lower::graph::{OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::expr::{DEPTH_MAX, Expr, ExprKind};
use ef_proto::plan::{Calc, OperatorKind, TimeDomain, WindowKind};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeSet;

/// Maximum number of expression nodes that may be duplicated when projections and filters are merged into one Calc
/// operator.
const REPEATED_MAX: usize = 1000;

/// A window table function (TUMBLE, HOP, …) whose operator has not been created yet. If a matching GROUP BY follows,
/// the aggregate assigns rows to windows itself and no operator is needed.
#[derive(Clone, Debug)]
pub struct PendingWindowAssign {
    pub window: WindowKind,
    pub time: TimeDomain,
    pub zone: Option<String>,
    /// The PARTITION BY columns of a session window, as indices of the upstream operator's columns.
    pub partition_by: Vec<usize>,
    /// The part of the pending filter that precedes the window TVF. Rows that fail it must not extend a session.
    pub input_filter: Option<Expr>,
    /// Calcs, not yet created, that compute expensive columns once. They run before the aggregate if a GROUP BY assigns
    /// the windows itself, and otherwise after the window TVF's operator, because sessions need the unfiltered rows.
    #[deprecated(note = "RENAME shared pending_calcs")]
    pub shared: Vec<PendingRelation>,
}

/// Source columns that are carried along so that the first window aggregate can output its late rows in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateRowColumns {
    /// The source table whose late rows are written to its `'late.table'`.
    pub table: String,
    /// The position of each column of the source table among the upstream operator's columns.
    pub columns: Vec<usize>,
}

/// An intermediate result while a logical plan is translated to operators: the operator outputs that deliver its rows,
/// plus a filter, projection or window TVF that has no operator yet.
#[derive(Clone, Debug)]
pub struct PendingRelation {
    pub ports: Vec<OutputPort>,
    /// The input columns that the pending filter and projection refer to: the upstream operators' columns without the
    /// row kind `_op`, then the three window columns if a window TVF has no operator yet.
    pub base: Schema,
    /// The time role (event time, window bound or plain) of each input column, by position.
    pub roles: Vec<ColumnTimeRole>,
    pub windowing: Option<RelationWindowing>,
    #[deprecated(note = "RENAME changelog is_changelog")]
    pub changelog: bool,
    /// Whether the changelog contains only insertions. It keeps its row kind column for operators that accept
    /// changelogs, because their ids and state depend on that; for other operators [`Self::drop_needless_row_kind`]
    /// removes the column.

    #[deprecated(note = "RENAME inserts is_insert_only_changelog")]
    pub inserts: bool,
    #[deprecated(note = "RENAME assign pending_window")]
    pub assign: Option<PendingWindowAssign>,
    /// A ROW_NUMBER() that has no operator yet. Its result is the last input column.
    #[deprecated(note = "RENAME numbering pending_row_number")]
    pub numbering: Option<PendingRowNumber>,
    #[deprecated(note = "RENAME carry late_row_columns")]
    pub carry: Option<LateRowColumns>,
    /// The state TTL from a STATE_TTL hint; 0 means unlimited.
    pub ttl_ms: Option<u64>,
    /// The filter that has no operator yet, as an expression over the input columns.
    pub filter: Option<Expr>,
    /// The projection that has no operator yet: one expression over the input columns for each output column of the
    /// logical plan node.
    pub columns: Vec<Expr>,
    /// The name and nullability of each output column.
    pub names: Vec<Field>,
}

/// An operator's input, once upstream operators compute all the columns that the operator needs.
pub struct MaterializedInput {
    pub ports: Vec<OutputPort>,
    /// The columns, without the row kind column `_op`.
    pub schema: Schema,
    /// Whether the input has no retractions.
    #[deprecated(note = "RENAME inserts is_insert_only")]
    pub inserts: bool,
    /// For each expression that the operator needs, the index of the input column that holds its value.
    #[deprecated(note = "RENAME at positions")]
    pub at: Vec<usize>,
    #[deprecated(note = "RENAME carry late_row_columns")]
    pub carry: Option<LateRowColumns>,
}

/// A list of named expressions that will become the columns of a relation.
pub struct ProjectionBuilder {
    pub exprs: Vec<Expr>,
    pub names: Vec<Field>,
}

impl ProjectionBuilder {
    /// Starts a projection with the current columns of `relation`; further columns can be appended.
    #[deprecated(note = "RENAME of from_relation")]
    pub fn of(relation: &PendingRelation) -> ProjectionBuilder {
        let exprs = relation.columns.iter().enumerate().map(|(index, column)| Expr::column(index, column.ty.clone()));
        ProjectionBuilder { exprs: exprs.collect(), names: relation.names.clone() }
    }

    /// The position of `expr`. It is added under `name` if it is missing.
    #[deprecated(note = "RENAME place get_or_add_column")]
    pub fn place(&mut self, expr: Expr, name: &str) -> usize {
        let field = Field::new(name, expr.ty.clone(), true);
        self.place_as(expr, field)
    }

    #[deprecated(note = "RENAME place_as get_or_add_field")]
    pub fn place_as(&mut self, expr: Expr, field: Field) -> usize {
        if let Some(position) = self.exprs.iter().position(|existing| *existing == expr) {
            return position;
        }

        self.exprs.push(expr);
        self.names.push(field);
        self.exprs.len() - 1
    }
}

impl PendingRelation {
    /// A relation with all columns of these operator outputs, and no pending filter or projection.
    #[deprecated(note = "RENAME of new")]
    pub fn of(ports: Vec<OutputPort>, base: Schema, changelog: bool) -> PendingRelation {
        let columns = identity(&base);
        PendingRelation {
            ports,
            roles: vec![ColumnTimeRole::Plain; base.len()],
            windowing: None,
            changelog,
            inserts: false,
            assign: None,
            numbering: None,
            carry: None,
            ttl_ms: None,
            filter: None,
            columns,
            names: base.fields.clone(),
            base,
        }
    }

    /// The number of input columns that upstream operators really output: all except the window columns of a window TVF
    /// that has no operator yet.
    #[deprecated(note = "RENAME delivered upstream_column_count")]
    pub fn delivered(&self) -> usize {
        self.base.len() - if self.assign.is_some() { WINDOW_ROLES.len() } else { 0 }
    }

    /// The time role (event time, window bound or plain) of an output column.
    #[deprecated(note = "RENAME role column_time_role")]
    pub fn role(&self, column: usize) -> ColumnTimeRole {
        self.role_of(&self.columns[column])
    }

    /// The time role (event time, window bound or plain) of an expression over the input columns.
    #[deprecated(note = "RENAME role_of expr_time_role")]
    pub fn role_of(&self, expr: &Expr) -> ColumnTimeRole {
        match expr.kind {
            ExprKind::Column(index) => self.roles[index],
            _ => ColumnTimeRole::Plain,
        }
    }

    #[deprecated(note = "RENAME with_role find_column_with_role")]
    pub fn with_role(&self, role: ColumnTimeRole) -> Option<usize> {
        self.roles.iter().position(|candidate| *candidate == role)
    }

    /// Whether `window_start` and `window_end` are among these expressions over the input columns.
    pub fn keys_include_window_bounds(&self, keys: &[(Expr, Field)]) -> bool {
        [ColumnTimeRole::Start, ColumnTimeRole::End]
            .iter()
            .all(|role| keys.iter().any(|(key, _)| self.role_of(key) == *role))
    }

    /// For the output of an operator whose first columns are those of `input`.
    pub fn inherit_time_attributes(&mut self, input: &PendingRelation) {
        self.roles[..input.roles.len()].copy_from_slice(&input.roles);
        self.windowing.clone_from(&input.windowing);
    }

    pub fn named_columns(&self) -> Vec<(Expr, Field)> {
        self.columns.iter().cloned().zip(self.names.iter().cloned()).collect()
    }

    pub fn named_base_column(&self, index: usize) -> (Expr, Field) {
        (self.base.column(index), self.base.fields[index].clone())
    }

    /// Makes these input columns the output columns. The caller sets their names.
    pub fn select_base_columns(&mut self, indices: impl IntoIterator<Item = usize>) {
        self.columns = indices.into_iter().map(|index| self.base.column(index)).collect();
    }

    /// Updates the pending projection and filter after the input columns have moved.
    pub fn remap_column_indices(&mut self, new_index: &dyn Fn(usize) -> usize) {
        self.columns = std::mem::take(&mut self.columns).into_iter().map(|expr| expr.map_columns(new_index)).collect();
        self.filter = self.filter.take().map(|filter| filter.map_columns(new_index));
    }

    /// Rewrites an expression over the output columns into one over the input columns, by inlining the pending
    /// projection.
    #[deprecated(note = "RENAME over_base inline_projection")]
    pub fn over_base(&self, expr: Expr) -> Expr {
        expr.substitute(&self.columns)
    }

    /// Whether to postpone creating a Calc, at the cost of duplicating expensive expressions, because a later condition
    /// such as `rn <= 3` may still limit the ROW_NUMBER() below it. `REPEATED_MAX` bounds the duplication.
    #[deprecated(note = "RENAME waits_for_bound should_wait_for_row_limit")]
    fn waits_for_bound(&self, use_counts: &[usize]) -> bool {
        if !self.numbering.as_ref().is_some_and(PendingRowNumber::waits) {
            return false;
        }

        let repeated_nodes: usize =
            use_counts.iter().zip(&self.columns).map(|(count, column)| count * parts(column)).sum();
        repeated_nodes <= REPEATED_MAX
    }

    /// The depth of an expression over the output columns once the pending projection is inlined.
    #[deprecated(note = "RENAME merged_depth depth_after_inlining")]
    fn merged_depth(&self, expr: &Expr) -> usize {
        match expr.kind {
            ExprKind::Column(index) => self.columns[index].depth(),
            _ => 1 + expr.children().into_iter().map(|child| self.merged_depth(child)).max().unwrap_or(0),
        }
    }

    /// Applies a projection: the given expressions over the current output columns become the new output columns.
    #[deprecated(note = "RENAME project apply_projection")]
    pub fn project(
        &mut self,
        exprs: Vec<Expr>,
        names: Vec<Field>,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let mut use_counts = vec![0; self.columns.len()];
        exprs.iter().for_each(|expr| expr.visit_columns(&mut |column| use_counts[column] += 1));
        let repeats_costly_column =
            use_counts.iter().zip(&self.columns).any(|(count, column)| *count > 1 && !is_cheap(column));
        if repeats_costly_column && !self.waits_for_bound(&use_counts) {
            self.make_costly(graph)?;
        }
        if exprs.iter().any(|expr| self.merged_depth(expr) > DEPTH_MAX) {
            self.make_costly(graph)?;
        }
        self.columns = exprs.into_iter().map(|expr| self.over_base(expr)).collect();
        self.names = names;
        Ok(())
    }

    /// Adds a filter. `predicate` is an expression over the relation's output columns.
    #[deprecated(note = "RENAME restrict apply_filter")]
    pub fn restrict(&mut self, predicate: Expr, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let mut use_counts = vec![0; self.columns.len()];
        predicate.visit_columns(&mut |column| use_counts[column] += 1);
        let repeats_costly_column =
            use_counts.iter().zip(&self.columns).any(|(count, column)| *count > 0 && !is_cheap(column));
        if repeats_costly_column && !self.waits_for_bound(&use_counts) {
            self.make_costly(graph)?;
        }

        let predicate = self.over_base(predicate);
        let row_number_column = self.base.len() - 1;
        let remaining = match &mut self.numbering {
            Some(numbering) => numbering.restrict(predicate, row_number_column),
            None => Some(predicate),
        };

        self.filter = self.filter.take().into_iter().chain(remaining).reduce(Expr::and);
        Ok(())
    }

    /// Creates the operators that were deferred for this relation, such as its filter and projection. Their output has
    /// the relation's columns in order, then any source columns forwarded for the `'late.table'` output.
    #[deprecated(note = "RENAME make materialize")]
    pub fn make(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        self.make_assign(graph)?;
        self.make_numbering(graph)?;
        self.calculate(graph, false)
    }

    pub fn materialize_projection(
        &mut self,
        projection: ProjectionBuilder,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        self.project(projection.exprs, projection.names, graph)?;
        self.make(graph)
    }

    /// Turns a changelog without retractions into plain rows, for operators that take no updates.
    #[deprecated(note = "RENAME plain drop_needless_row_kind")]
    pub fn plain(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        self.make_numbering(graph)?;
        if self.changelog && self.inserts { self.calculate(graph, true) } else { Ok(()) }
    }

    /// Creates the Calc operator for the pending filter and projection, unless they change nothing.
    #[deprecated(note = "RENAME calculate materialize_calc")]
    fn calculate(&mut self, graph: &mut OperatorGraph, drops_row_kind: bool) -> Result<(), PlannerError> {
        let visible_count = self.columns.len();
        let mut projection =
            ProjectionBuilder { exprs: std::mem::take(&mut self.columns), names: std::mem::take(&mut self.names) };
        if let Some(late_columns) = &mut self.carry {
            for column in &mut late_columns.columns {
                *column = projection.place_as(self.base.column(*column), self.base.fields[*column].clone());
            }
        }

        let ProjectionBuilder { exprs: columns, names } = projection;
        self.names = names;

        let roles: Vec<ColumnTimeRole> = columns.iter().map(|column| self.role_of(column)).collect();
        let schema = schema_of(&columns, &self.names);
        if self.filter.is_some() || columns != identity(&self.base) || drops_row_kind {
            self.changelog &= !drops_row_kind;
            let mut project = columns;
            if self.changelog {
                project.push(Expr::column(self.base.len(), DataType::Int8));
            }
            let calc = Calc { filter: self.filter.take(), project };
            self.ports =
                vec![graph.add(OperatorKind::Calc(calc), vec![self.ports.clone()], schema.clone(), self.changelog)];
        }

        self.columns = identity(&schema);
        self.columns.truncate(visible_count);
        self.names.truncate(visible_count);
        self.roles = roles;
        self.base = schema;
        Ok(())
    }

    /// Creates a Calc for expensive column expressions, so that they are computed once. A session window TVF gets no
    /// operator yet, because a following GROUP BY may assign the sessions itself.
    #[deprecated(note = "RENAME make_costly materialize_costly_columns")]
    pub fn make_costly(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        match &self.assign {
            Some(PendingWindowAssign { window: WindowKind::Session { .. }, .. }) => {
                self.share();
                Ok(())
            }
            _ => self.make(graph),
        }
    }

    /// Creates the operators that apply the deferred filter and compute a column for each of `exprs`, which must not
    /// read the columns of a deferred window TVF. Plain column references keep their input order, so that positions are
    /// the same with and without a Calc.
    #[deprecated(note = "RENAME make_columns materialize_columns")]
    pub fn make_columns(
        mut self,
        exprs: &[(Expr, Field)],
        graph: &mut OperatorGraph,
    ) -> Result<MaterializedInput, PlannerError> {
        debug_assert!(self.assign.is_none() || exprs.iter().all(|(expr, _)| below(expr, self.delivered())));
        self.drop_assign(graph)?;
        let mut forwarded: BTreeSet<usize> = exprs.iter().filter_map(|(expr, _)| column_of(expr)).collect();
        if let Some(late_columns) = &self.carry {
            forwarded.extend(&late_columns.columns);
        }
        if forwarded.is_empty() && exprs.is_empty() && !self.base.is_empty() {
            // Keep at least one column, so that rows can be counted.
            forwarded.insert(0);
        }

        let names = forwarded.iter().map(|index| self.base.fields[*index].clone()).collect();
        let mut projection =
            ProjectionBuilder { exprs: forwarded.iter().map(|index| self.base.column(*index)).collect(), names };
        let positions = exprs.iter().map(|(expr, name)| projection.place_as(expr.clone(), name.clone())).collect();
        self.columns = projection.exprs;
        self.names = projection.names;
        self.make(graph)?;

        let is_insert_only = self.inserts || !self.changelog;
        Ok(MaterializedInput {
            ports: self.ports,
            schema: self.base,
            inserts: is_insert_only,
            at: positions,
            carry: self.carry,
        })
    }
}

/// The schema of an operator with these columns.
#[deprecated(note = "RENAME schema_of projection_schema")]
pub fn schema_of(columns: &[Expr], names: &[Field]) -> Schema {
    let fields =
        columns.iter().zip(names).map(|(column, name)| Field::new(&name.name, column.ty.clone(), name.nullable));
    Schema::new(fields.collect())
}

/// The number of nodes of an expression.
#[deprecated(note = "RENAME parts count_expr_nodes")]
fn parts(expr: &Expr) -> usize {
    1 + expr.children().into_iter().map(parts).sum::<usize>()
}
