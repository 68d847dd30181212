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
    relation: PendingRelation,
    #[deprecated(note = "RENAME wanted columns")]
    wanted: Vec<(Expr, Field)>,
}

impl JoinInputColumns {
    #[deprecated(note = "RENAME of from_relation")]
    pub fn of(mut relation: PendingRelation) -> JoinInputColumns {
        relation.carry = None;
        JoinInputColumns { wanted: relation.named_columns(), relation }
    }

    /// Adds an expression unless it is already present, and returns its position.
    #[deprecated(note = "RENAME push get_or_add_expr")]
    pub fn push(&mut self, expr: Expr) -> usize {
        if let Some(position) = self.wanted.iter().position(|(existing, _)| *existing == expr) {
            return position;
        }

        let field = match expr.kind {
            ExprKind::Column(index) => self.relation.base.fields[index].clone(),
            _ => Field::new("join key", expr.ty.clone(), true),
        };
        self.wanted.push((expr, field));
        self.wanted.len() - 1
    }

    /// Adds the upstream operator's column `index` unless it is already present, and returns its position.
    #[deprecated(note = "RENAME push_column get_or_add_base_column")]
    pub fn push_column(&mut self, index: usize) -> usize {
        self.push(self.relation.base.column(index))
    }

    /// For each column that the query can select, whether it is event time, a window bound or a plain column.
    #[deprecated(note = "RENAME roles time_roles")]
    fn roles(&self) -> impl Iterator<Item = ColumnTimeRole> {
        self.relation.columns.iter().map(|column| {
            column_of(column).and_then(|index| self.relation.roles.get(index)).copied().unwrap_or_default()
        })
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
    #[deprecated(note = "RENAME of_left left_visible_count")]
    pub of_left: usize,
    /// Names of the join's selectable columns (excluding helper columns).
    pub names: Vec<Field>,
    /// For each column that the query can select, whether it is event time, a window bound or a plain column.
    pub roles: Vec<ColumnTimeRole>,
}

impl MaterializedJoinInputs {
    #[deprecated(note = "RENAME make materialize")]
    pub fn make(
        [left, right]: [JoinInputColumns; 2],
        lowering: &mut RelationLowering,
    ) -> Result<MaterializedJoinInputs, PlannerError> {
        let names = left.relation.names.iter().chain(&right.relation.names).cloned().collect();
        let roles = left.roles().chain(right.roles()).collect();
        let left_count = left.relation.columns.len();
        let right_count = right.relation.columns.len();

        let left = left.relation.make_columns(&left.wanted, &mut lowering.graph)?;
        let right = right.relation.make_columns(&right.wanted, &mut lowering.graph)?;

        let left_width = left.schema.len();
        let right_positions = right.at[..right_count].iter().map(|position| left_width + position);
        let visible = left.at[..left_count].iter().copied().chain(right_positions).collect();
        let schema = Schema::new(left.schema.fields.iter().chain(&right.schema.fields).cloned().collect());
        Ok(MaterializedJoinInputs { left, right, schema, visible, of_left: left_count, names, roles })
    }

    /// Maps a left and a right position from [`JoinInputColumns::get_or_add_expr`] to column indices in the
    /// materialized inputs.
    #[deprecated(note = "RENAME pair resolve_column_pair")]
    pub fn pair(&self, (left, right): (usize, usize)) -> (usize, usize) {
        (self.left.at[left], self.right.at[right])
    }

    /// How many columns the left input has.
    #[deprecated(note = "RENAME width left_width")]
    pub fn width(&self) -> usize {
        self.left.schema.len()
    }

    #[deprecated(note = "RENAME column column_expr")]
    pub fn column(&self, position: usize) -> Expr {
        self.schema.column(position)
    }

    /// Adds the join operator. A semi join or anti join outputs only the left input's columns.
    #[deprecated(note = "RENAME joined add_join_operator")]
    pub fn joined(
        &self,
        kind: JoinKind,
        operator: OperatorKind,
        is_changelog: bool,
        graph: &mut OperatorGraph,
    ) -> PendingRelation {
        let left_width = self.width();
        let emits_only_left = matches!(kind, JoinKind::Semi | JoinKind::Anti);
        let mut schema = if emits_only_left { self.left.schema.clone() } else { self.schema.clone() };
        for (index, field) in schema.fields.iter_mut().enumerate() {
            field.nullable |= match kind {
                JoinKind::Left => index >= left_width,
                JoinKind::Right => index < left_width,
                JoinKind::Full => true,
                _ => false,
            };
        }

        let inputs = vec![self.left.ports.clone(), self.right.ports.clone()];
        let port = graph.add(operator, inputs, schema.clone(), is_changelog);
        let mut output = PendingRelation::of(vec![port], schema, is_changelog);
        let visible = &self.visible[..if emits_only_left { self.of_left } else { self.visible.len() }];
        output.select_base_columns(visible.iter().copied());
        output.names = self.names[..visible.len()].to_vec();
        for (name, position) in output.names.iter_mut().zip(visible) {
            name.nullable |= output.base.fields[*position].nullable;
        }
        output
    }
}

/// The SQL position of the join's condition.
#[deprecated(note = "RENAME span condition_span")]
pub fn span(join: &Join) -> SqlSpan {
    let sides = join.on.iter().flat_map(|(left, right): &(DfExpr, DfExpr)| [left, right]).chain(&join.filter);
    sides.map(span_of).find(SqlSpan::is_known).unwrap_or(SqlSpan::UNKNOWN)
}

/// Adds a pair of keys to the two sides, casting the right key to the left key's type.
#[deprecated(note = "RENAME push_keys add_key_pair")]
pub fn push_keys([left, right]: &mut [JoinInputColumns; 2], (left_key, right_key): (Expr, Expr)) -> (usize, usize) {
    let right_key = to_type(right_key, &left_key.ty);
    (left.push(left_key), right.push(right_key))
}
