//! A relation during lowering: the operator outputs that deliver its rows (the base), and a Calc that is still pending.
//!
//! Projections and filters are merged into the pending Calc by substitution. It is materialized as one operator when a
//! node needs real columns. Costly expressions are never computed twice: if a projection or filter would repeat one,
//! the pending Calc is materialized first. The same happens if a merged expression would be too deep for a worker.

use super::expr::is_cheap;
use super::numbering::PendingRowNumber;
use super::roles::{ColumnTimeRole, RelationWindowing};
use crate::lower::graph::columns::{below, column_of, identity};
use crate::lower::graph::{OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::expr::{DEPTH_MAX, Expr, ExprKind};
use ef_proto::plan::{Calc, OperatorKind, TimeDomain, WindowAssign, WindowKind};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeSet;

/// Maximum number of expression nodes that may be duplicated when projections and filters are merged into one Calc operator.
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
    pub changelog: bool,
    /// Whether the changelog contains only insertions. It keeps its row kind column for operators that accept
    /// changelogs, because their ids and state depend on that; for other operators [`PendingRelation::plain`] removes
    /// the column.
    pub inserts: bool,
    pub assign: Option<PendingWindowAssign>,
    /// A ROW_NUMBER() that has no operator yet. Its result is the last input column.
    pub numbering: Option<PendingRowNumber>,
    pub carry: Option<LateRowColumns>,
    /// The state TTL from a STATE_TTL hint; 0 means unlimited.
    pub ttl_ms: Option<u64>,
    /// The filter that has no operator yet, as an expression over the input columns.
    pub filter: Option<Expr>,
    /// The projection that has no operator yet: one expression over the input columns for each output column of the
    /// logical plan node.
    pub columns: Vec<Expr>,
    pub names: Vec<Field>,
}

/// An operator's input, once upstream operators compute all the columns that the operator needs.
pub struct MaterializedInput {
    pub ports: Vec<OutputPort>,
    /// The columns, without the row kind column `_op`.
    pub schema: Schema,
    /// Whether the input has no retractions.
    pub inserts: bool,
    /// For each expression that the operator needs, the index of the input column that holds its value.
    pub at: Vec<usize>,
    pub carry: Option<LateRowColumns>,
}

/// A list of named expressions that will become the columns of a relation.
pub struct ProjectionBuilder {
    pub exprs: Vec<Expr>,
    pub names: Vec<Field>,
}

impl ProjectionBuilder {
    /// Starts a projection with the current columns of `rel`; further columns can be appended.
    pub fn of(rel: &PendingRelation) -> ProjectionBuilder {
        let exprs = rel.columns.iter().enumerate().map(|(at, column)| Expr::column(at, column.ty.clone()));
        ProjectionBuilder { exprs: exprs.collect(), names: rel.names.clone() }
    }

    /// The position of `expr`. It is added under `name` if it is missing.
    pub fn place(&mut self, expr: Expr, name: &str) -> usize {
        let field = Field::new(name, expr.ty.clone(), true);
        self.place_as(expr, field)
    }

    fn place_as(&mut self, expr: Expr, field: Field) -> usize {
        self.exprs.iter().position(|other| *other == expr).unwrap_or_else(|| {
            self.exprs.push(expr);
            self.names.push(field);
            self.exprs.len() - 1
        })
    }
}

impl PendingRelation {
    /// A relation with all columns of these operator outputs, and no pending filter or projection.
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
    pub fn delivered(&self) -> usize {
        self.base.len() - if self.assign.is_some() { 3 } else { 0 }
    }

    /// The time role (event time, window bound or plain) of an output column.
    pub fn role(&self, column: usize) -> ColumnTimeRole {
        self.role_of(&self.columns[column])
    }

    /// The time role (event time, window bound or plain) of an expression over the input columns.
    pub fn role_of(&self, expr: &Expr) -> ColumnTimeRole {
        match expr.kind {
            ExprKind::Column(index) => self.roles[index],
            _ => ColumnTimeRole::Plain,
        }
    }

    pub fn with_role(&self, role: ColumnTimeRole) -> Option<usize> {
        self.roles.iter().position(|found| *found == role)
    }

    /// Rewrites an expression over the output columns into one over the input columns, by inlining the pending projection.
    pub fn over_base(&self, expr: Expr) -> Expr {
        expr.substitute(&self.columns)
    }

    /// Whether to postpone creating a Calc, at the cost of duplicating expensive expressions, because a later condition
    /// such as `rn <= 3` may still limit the ROW_NUMBER() below it. `REPEATED_MAX` bounds the duplication.
    fn waits_for_bound(&self, uses: &[usize]) -> bool {
        let repeated = || uses.iter().zip(&self.columns).map(|(uses, column)| uses * parts(column)).sum::<usize>();
        self.numbering.as_ref().is_some_and(PendingRowNumber::waits) && repeated() <= REPEATED_MAX
    }

    /// The depth of an expression over the output columns once the pending projection is inlined.
    fn merged_depth(&self, expr: &Expr) -> usize {
        match expr.kind {
            ExprKind::Column(index) => self.columns[index].depth(),
            _ => 1 + expr.children().into_iter().map(|child| self.merged_depth(child)).max().unwrap_or(0),
        }
    }

    /// Applies a projection: the given expressions over the current output columns become the new output columns.
    pub fn project(
        &mut self,
        exprs: Vec<Expr>,
        names: Vec<Field>,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let mut uses = vec![0; self.columns.len()];
        exprs.iter().for_each(|expr| expr.visit_columns(&mut |column| uses[column] += 1));
        let repeats = uses.iter().zip(&self.columns).any(|(uses, column)| *uses > 1 && !is_cheap(column));
        if repeats && !self.waits_for_bound(&uses) {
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
    pub fn restrict(&mut self, predicate: Expr, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let mut uses = vec![0; self.columns.len()];
        predicate.visit_columns(&mut |column| uses[column] += 1);
        let repeats = uses.iter().zip(&self.columns).any(|(uses, column)| *uses > 0 && !is_cheap(column));
        if repeats && !self.waits_for_bound(&uses) {
            self.make_costly(graph)?;
        }

        let predicate = self.over_base(predicate);
        let number = self.base.len() - 1;
        let predicate = match &mut self.numbering {
            Some(numbering) => match numbering.restrict(predicate, number) {
                Some(rest) => rest,
                None => return Ok(()),
            },
            None => predicate,
        };

        self.filter = self.filter.take().into_iter().chain([predicate]).reduce(Expr::and);
        Ok(())
    }

    /// Creates the operators that were deferred for this relation, such as its filter and projection. Their output has
    /// the relation's columns in order, then any source columns forwarded for the `'late.table'` output.
    pub fn make(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        self.make_assign(graph)?;
        self.make_numbering(graph)?;
        self.calculate(graph, false)
    }

    /// Turns a changelog without retractions into plain rows, for operators that take no updates.
    pub fn plain(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        self.make_numbering(graph)?;
        if self.changelog && self.inserts { self.calculate(graph, true) } else { Ok(()) }
    }

    /// Creates the Calc operator for the pending filter and projection, unless they change nothing. If `plain`, the
    /// output has no row kind column `_op`.
    fn calculate(&mut self, graph: &mut OperatorGraph, plain: bool) -> Result<(), PlannerError> {
        let visible = self.columns.len();
        let mut made =
            ProjectionBuilder { exprs: std::mem::take(&mut self.columns), names: std::mem::take(&mut self.names) };
        let carry = self.carry.take().map(|carry| {
            let place = |base: &usize| made.place_as(self.base.column(*base), self.base.fields[*base].clone());
            LateRowColumns { table: carry.table, columns: carry.columns.iter().map(place).collect::<Vec<_>>() }
        });
        let ProjectionBuilder { exprs: columns, names } = made;
        self.names = names;

        let roles: Vec<ColumnTimeRole> = columns.iter().map(|column| self.role_of(column)).collect();
        let schema = schema_of(&columns, &self.names);
        if self.filter.is_some() || columns != identity(&self.base) || plain {
            self.changelog &= !plain;
            let mut project = columns;
            if self.changelog {
                project.push(Expr::column(self.base.len(), DataType::Int8));
            }
            let calc = Calc { filter: self.filter.take(), project };
            self.ports =
                vec![graph.add(OperatorKind::Calc(calc), vec![self.ports.clone()], schema.clone(), self.changelog)];
        }

        self.columns = identity(&schema);
        self.columns.truncate(visible);
        self.names.truncate(visible);
        self.roles = roles;
        self.base = schema;
        self.carry = carry;
        Ok(())
    }

    /// Creates a Calc for expensive column expressions, so that they are computed once. A session window TVF gets no
    /// operator yet, because a following GROUP BY may assign the sessions itself.
    pub fn make_costly(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        match &self.assign {
            Some(PendingWindowAssign { window: WindowKind::Session { .. }, .. }) => {
                self.share();
                Ok(())
            }
            _ => self.make(graph),
        }
    }

    /// Whether a TUMBLE, HOP or CUMULATE is pending, and neither the filter nor an expensive column reads its window columns.
    pub fn can_compute_before_slicing(&self) -> bool {
        let mut computed = self.columns.iter().filter(|column| !is_cheap(column)).chain(&self.filter);

        self.assign.as_ref().is_some_and(|assign| !matches!(assign.window, WindowKind::Session { .. }))
            && computed.all(|expr| below(expr, self.delivered()))
    }

    /// Moves expensive column expressions into a Calc that will be created together with the window TVF's operator, so
    /// that they are computed once.
    pub fn share(&mut self) {
        let delivered = self.delivered();
        let mut costly: Vec<(Expr, Field)> = Vec::new();
        for (column, name) in self.columns.iter().zip(&self.names) {
            if !is_cheap(column) && below(column, delivered) && !costly.iter().any(|(known, _)| known == column) {
                costly.push((column.clone(), name.clone()));
            }
        }

        let windows = (self.base.fields.split_off(delivered), self.roles.split_off(delivered));
        let mut calc = PendingRelation::of(vec![], self.base.clone(), false);
        calc.roles.clone_from(&self.roles);
        calc.filter = self.filter.take_if(|filter| below(filter, delivered));
        for (column, name) in &costly {
            calc.columns.push(column.clone());
            calc.names.push(name.clone());
        }

        self.base = schema_of(&calc.columns, &calc.names);
        self.roles = calc.columns.iter().map(|column| calc.role_of(column)).collect();
        self.base.fields.extend(windows.0);
        self.roles.extend(windows.1);
        if let Some(assign) = &mut self.assign {
            assign.shared.push(calc);
        }

        let moved = |expr: Expr| match costly.iter().position(|(column, _)| *column == expr) {
            Some(at) => Expr::column(delivered + at, expr.ty),
            None => expr.map_columns(&|column| if column < delivered { column } else { column + costly.len() }),
        };
        self.columns = std::mem::take(&mut self.columns).into_iter().map(&moved).collect();
        self.filter = self.filter.take().map(moved);
    }

    /// Creates the deferred operators for a window TVF, then the Calcs that compute expensive columns from its output.
    fn make_shared(&mut self, mut assign: PendingWindowAssign, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let shared = std::mem::take(&mut assign.shared);
        let bounds = self.base.fields.split_off(self.base.len() - 3);
        let roles = self.roles.split_off(self.base.len());
        let mut rows = PendingRelation::of(std::mem::take(&mut self.ports), shared[0].base.clone(), false);
        rows.roles = shared[0].roles.iter().copied().chain(roles).collect();
        rows.base.fields.extend_from_slice(&bounds);
        rows.assign = Some(assign);
        for PendingRelation { columns, names, filter, .. } in shared {
            let behind = identity(&rows.base).split_off(rows.base.len() - bounds.len());
            rows.columns = columns.into_iter().chain(behind).collect();
            rows.names = names.into_iter().chain(bounds.iter().cloned()).collect();
            rows.filter = filter;
            rows.make(graph)?;
        }

        (self.ports, self.base, self.roles) = (rows.ports, rows.base, rows.roles);
        Ok(())
    }

    /// Creates the operators that apply the deferred filter and compute a column for each of `exprs`, which must not
    /// read the columns of a deferred window TVF. Plain column references keep their input order, so that positions are
    /// the same with and without a Calc.
    pub fn make_columns(
        mut self,
        exprs: &[(Expr, Field)],
        graph: &mut OperatorGraph,
    ) -> Result<MaterializedInput, PlannerError> {
        debug_assert!(self.assign.is_none() || exprs.iter().all(|(expr, _)| below(expr, self.delivered())));
        self.drop_assign(graph)?;
        let mut plain: BTreeSet<usize> = exprs.iter().filter_map(|(expr, _)| column_of(expr)).collect();
        if let Some(carry) = &self.carry {
            plain.extend(&carry.columns);
        }
        if plain.is_empty() && exprs.is_empty() && !self.base.is_empty() {
            // Keep at least one column, so that rows can be counted.
            plain.insert(0);
        }

        let names = plain.iter().map(|index| self.base.fields[*index].clone()).collect();
        let mut made = ProjectionBuilder { exprs: plain.iter().map(|index| self.base.column(*index)).collect(), names };
        let at = exprs.iter().map(|(expr, name)| made.place_as(expr.clone(), name.clone())).collect();
        (self.columns, self.names) = (made.exprs, made.names);
        self.make(graph)?;

        let inserts = self.inserts || !self.changelog;
        Ok(MaterializedInput { ports: self.ports, schema: self.base, inserts, at, carry: self.carry })
    }

    /// Creates the deferred operator for a window TVF, passing on only the columns that are needed.
    fn make_assign(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(mut assign) = self.assign.take() else { return Ok(()) };
        let is_session = matches!(assign.window, WindowKind::Session { .. });
        if is_session {
            self.carry = None;
        }
        if !assign.shared.is_empty() {
            return self.make_shared(assign, graph);
        }

        let delivered = self.base.len() - 3;
        let mut needed: BTreeSet<usize> = self.columns.iter().chain(&self.filter).flat_map(Expr::columns).collect();
        if let TimeDomain::Event { column } = assign.time {
            needed.insert(column);
        }
        if let Some(carry) = &self.carry {
            needed.extend(&carry.columns);
        }

        needed.retain(|column| *column < delivered);
        if needed.is_empty() {
            needed.insert(0);
        }

        let kept: Vec<usize> = needed.into_iter().collect();
        if is_session {
            return self.make_sessions(assign, &kept, graph);
        }

        // Maps an input column to its position after unused columns are removed. The three window columns stay last.
        let to = |column: usize| match kept.binary_search(&column) {
            Ok(at) => at,
            Err(_) => column + kept.len() - delivered,
        };
        let mut below =
            PendingRelation::of(self.ports.clone(), Schema::new(self.base.fields[..delivered].to_vec()), false);
        below.columns = kept.iter().map(|i| self.base.column(*i)).collect();
        below.names = kept.iter().map(|i| self.base.fields[*i].clone()).collect();
        below.make(graph)?;
        if let TimeDomain::Event { column } = &mut assign.time {
            *column = to(*column);
        }

        let mut fields = below.base.fields.clone();
        fields.extend_from_slice(&self.base.fields[delivered..]);
        let mut roles: Vec<ColumnTimeRole> = kept.iter().map(|i| self.roles[*i]).collect();
        roles.extend_from_slice(&self.roles[delivered..]);

        let kind =
            OperatorKind::WindowAssign(WindowAssign { window: assign.window, time: assign.time, zone: assign.zone });
        self.base = Schema::new(fields);
        self.roles = roles;
        self.ports = vec![graph.add(kind, vec![below.ports], self.base.clone(), false)];
        self.columns = std::mem::take(&mut self.columns).into_iter().map(|expr| expr.map_columns(&to)).collect();
        self.filter = self.filter.take().map(|filter| filter.map_columns(&to));
        if let Some(carry) = &mut self.carry {
            carry.columns.iter_mut().for_each(|column| *column = to(*column));
        }
        Ok(())
    }

    /// Removes the pending window TVF, because the following aggregate assigns rows to windows itself.
    fn drop_assign(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(assign) = self.assign.take() else { return Ok(()) };
        let delivered = self.base.len() - 3;
        self.base.fields.truncate(delivered);
        self.roles.truncate(delivered);
        for mut calc in assign.shared {
            calc.ports = std::mem::take(&mut self.ports);
            calc.make(graph)?;
            self.ports = calc.ports;
        }
        Ok(())
    }
}

/// The schema of an operator with these columns.
fn schema_of(columns: &[Expr], names: &[Field]) -> Schema {
    let field = |(column, name): (&Expr, &Field)| Field::new(&name.name, column.ty.clone(), name.nullable);
    Schema::new(columns.iter().zip(names).map(field).collect())
}

/// The number of nodes of an expression.
fn parts(expr: &Expr) -> usize {
    1 + expr.children().into_iter().map(parts).sum::<usize>()
}
