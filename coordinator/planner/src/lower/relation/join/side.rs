//! The two inputs of a join, and the combined output row.

use crate::lower::graph::OperatorGraph;
use crate::lower::graph::columns::column_of;
use crate::lower::relation::RelationLowering;
use crate::lower::relation::expr::to_type;
use crate::lower::relation::rel::{MaterializedInput, PendingRelation};
use crate::lower::relation::roles::ColumnTimeRole;
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{Expr as DfExpr, Join};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan::{JoinKind, OperatorKind};
use ef_proto::schema::{Field, Schema};

/// The columns of one join input: those that the query can see, then additional expressions that only the join needs.
pub struct JoinInputColumns {
    rel: PendingRelation,
    wanted: Vec<(Expr, Field)>,
}

impl JoinInputColumns {
    pub fn of(mut rel: PendingRelation) -> JoinInputColumns {
        rel.carry = None;
        let wanted = rel.columns.iter().cloned().zip(rel.names.iter().cloned()).collect();
        JoinInputColumns { rel, wanted }
    }

    /// Adds an expression unless it is already present, and returns its position.
    pub fn push(&mut self, expr: Expr) -> usize {
        let found = self.wanted.iter().position(|(wanted, _)| *wanted == expr);
        found.unwrap_or_else(|| {
            let name = match expr.kind {
                ExprKind::Column(index) => self.rel.base.fields[index].clone(),
                _ => Field::new("join key", expr.ty.clone(), true),
            };
            self.wanted.push((expr, name));
            self.wanted.len() - 1
        })
    }

    /// Adds the upstream operator's column `index` unless it is already present, and returns its position.
    pub fn push_column(&mut self, index: usize) -> usize {
        self.push(self.rel.base.column(index))
    }

    /// For each column that the query can select, whether it is event time, a window bound or a plain column.
    fn roles(&self) -> impl Iterator<Item = ColumnTimeRole> {
        let role = |column: &Expr| column_of(column).and_then(|base| self.rel.roles.get(base)).copied();
        self.rel.columns.iter().map(move |column| role(column).unwrap_or_default())
    }
}

/// The two inputs of a join, once operators compute all the columns that the join needs. The join's rows have the left
/// input's columns first.
pub struct MaterializedJoinInputs {
    pub left: MaterializedInput,
    pub right: MaterializedInput,
    /// The columns of both inputs.
    pub schema: Schema,
    /// Positions of the columns that the query can select, as opposed to helper columns added for the join. Those of
    /// the left input come first.
    pub visible: Vec<usize>,
    /// How many of the join's selectable columns (excluding helper columns) are from the left input.
    pub of_left: usize,
    /// Names of the join's selectable columns (excluding helper columns).
    pub names: Vec<Field>,
    /// For each column that the query can select, whether it is event time, a window bound or a plain column.
    pub roles: Vec<ColumnTimeRole>,
}

impl MaterializedJoinInputs {
    pub fn make(
        [left, right]: [JoinInputColumns; 2],
        lowering: &mut RelationLowering,
    ) -> Result<MaterializedJoinInputs, PlannerError> {
        let names = left.rel.names.iter().chain(&right.rel.names).cloned().collect();
        let roles = left.roles().chain(right.roles()).collect();
        let of_left = left.rel.columns.len();
        let of_right = right.rel.columns.len();
        let mut made = |side: JoinInputColumns| side.rel.make_columns(&side.wanted, &mut lowering.graph);
        let left = made(left)?;
        let right = made(right)?;
        let width = left.schema.len();
        let at_right = right.at[..of_right].iter().map(|at| width + at);
        let visible = left.at[..of_left].iter().copied().chain(at_right).collect();
        let schema = Schema::new(left.schema.fields.iter().chain(&right.schema.fields).cloned().collect());
        Ok(MaterializedJoinInputs { left, right, schema, visible, of_left, names, roles })
    }

    /// Maps a left and a right position from [`JoinInputColumns::push`] to column indices in the materialized inputs.
    pub fn pair(&self, (l, r): (usize, usize)) -> (usize, usize) {
        (self.left.at[l], self.right.at[r])
    }

    /// How many columns the left input has.
    pub fn width(&self) -> usize {
        self.left.schema.len()
    }

    pub fn column(&self, at: usize) -> Expr {
        self.schema.column(at)
    }

    /// Adds the join operator. A semi join or anti join outputs only the left input's columns.
    pub fn joined(
        &self,
        kind: JoinKind,
        node: OperatorKind,
        changelog: bool,
        graph: &mut OperatorGraph,
    ) -> PendingRelation {
        let width = self.width();
        let is_half = matches!(kind, JoinKind::Semi | JoinKind::Anti);
        let mut schema = if is_half { self.left.schema.clone() } else { self.schema.clone() };
        for (i, field) in schema.fields.iter_mut().enumerate() {
            field.nullable |= match kind {
                JoinKind::Left => i >= width,
                JoinKind::Right => i < width,
                JoinKind::Full => true,
                _ => false,
            };
        }

        let inputs = vec![self.left.ports.clone(), self.right.ports.clone()];
        let port = graph.add(node, inputs, schema.clone(), changelog);
        let mut out = PendingRelation::of(vec![port], schema, changelog);
        let visible = &self.visible[..if is_half { self.of_left } else { self.visible.len() }];
        out.columns = visible.iter().map(|at| out.base.column(*at)).collect();
        out.names = self.names[..visible.len()].to_vec();
        for (name, at) in out.names.iter_mut().zip(visible) {
            name.nullable |= out.base.fields[*at].nullable;
        }
        out
    }
}

/// The SQL position of the join's condition.
pub fn span(join: &Join) -> SqlSpan {
    let sides = join.on.iter().flat_map(|(l, r): &(DfExpr, DfExpr)| [l, r]).chain(&join.filter);
    sides.map(span_of).find(SqlSpan::is_known).unwrap_or(SqlSpan::UNKNOWN)
}

/// Adds a pair of keys to the two sides, casting the right key to the left key's type.
pub fn push_keys([left, right]: &mut [JoinInputColumns; 2], (l, r): (Expr, Expr)) -> (usize, usize) {
    let r = to_type(r, &l.ty);
    (left.push(l), right.push(r))
}
