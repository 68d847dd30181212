//! Lowers `TO_CHANGELOG` and `FROM_CHANGELOG` to one Calc each, which converts `_op` to a column or a column to `_op`.

use super::rel::PendingRelation;
use super::{RelationLowering, fields, takes_no_changelog};
use crate::logical::changelog::{ChangelogDirection, ChangelogNode};
use crate::lower::graph::columns::{identity, insertion, text};
use crate::text::error::PlannerError;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::plan::{Calc, OperatorKind};
use ef_proto::schema::{DataType, Field, RowKind, Schema};

fn code(kind: RowKind) -> Expr {
    Expr::literal(LiteralValue::Int(kind as i64), DataType::Int8)
}

fn equal(left: &Expr, right: Expr) -> Expr {
    Expr::binary(BinaryOp::Eq, left.clone(), right, DataType::Boolean)
}

impl RelationLowering<'_> {
    pub fn changelog(&mut self, node: &ChangelogNode) -> Result<PendingRelation, PlannerError> {
        let mut rel = match node.direction {
            ChangelogDirection::To => self.plan(&node.input)?,
            ChangelogDirection::From => self.rows(&node.input)?,
        };
        rel.carry = None;
        rel.make(&mut self.graph)?;

        let typed = |exprs: &[Expr]| {
            let field = |(name, expr): (Field, &Expr)| Field::new(&name.name, expr.ty.clone(), name.nullable);
            Schema::new(fields(&node.schema).into_iter().zip(exprs).map(field).collect())
        };

        match node.direction {
            ChangelogDirection::To => {
                let (word, filter) = if rel.changelog {
                    let kind = Expr::column(rel.base.len(), DataType::Int8);
                    let branches = node.words.iter().map(|(of, word)| (equal(&kind, code(*of)), text(word))).collect();
                    let known = node.words.iter().map(|(of, _)| equal(&kind, code(*of)));
                    let any = known.reduce(|a, b| Expr::binary(BinaryOp::Or, a, b, DataType::Boolean));
                    let word = Expr::case(branches, None, DataType::String);
                    (word, any.filter(|_| node.words.len() < RowKind::ALL.len()))
                } else {
                    let word = node.words.iter().find(|(of, _)| *of == RowKind::Insert).map(|(_, word)| text(word));
                    let none = Expr::literal(LiteralValue::Boolean(false), DataType::Boolean);
                    (word.clone().unwrap_or_else(|| text("")), Some(none).filter(|_| word.is_none()))
                };

                let project: Vec<Expr> = std::iter::once(word).chain(identity(&rel.base)).collect();
                let schema = typed(&project);
                let kind = OperatorKind::Calc(Calc { filter, project });
                let port = self.graph.add(kind, vec![rel.ports], schema.clone(), false);
                Ok(PendingRelation::of(vec![port], schema, false))
            }
            ChangelogDirection::From => {
                if rel.changelog {
                    return Err(takes_no_changelog("FROM_CHANGELOG", node.span));
                }

                let at = node.input.schema().fields().iter().position(|field| *field.name() == node.column);
                let at = at.ok_or_else(|| {
                    PlannerError::new("the input of FROM_CHANGELOG lacks the column with the row kind", node.span)
                })?;
                let mut project = identity(&rel.base);
                let word = project.remove(at);
                project.push(kind_of(&word, &node.words));

                let schema = typed(&project);
                let kind = OperatorKind::Calc(Calc { filter: None, project });
                let port = self.graph.add(kind, vec![rel.ports], schema.clone(), true);
                Ok(PendingRelation::of(vec![port], schema, true))
            }
        }
    }
}

/// Builds the expression that converts the `op` column of FROM_CHANGELOG to the row kind. For an unknown value it
/// evaluates a failing cast, so that the job fails with that value in the error.
fn kind_of(word: &Expr, words: &[(RowKind, String)]) -> Expr {
    let branches = words.iter().map(|(kind, known)| (equal(word, text(known)), code(*kind))).collect();
    let is_null = Expr::unary(UnaryOp::IsNull, word.clone(), DataType::Boolean);
    let shown = Expr::case(vec![(is_null, text("NULL"))], Some(word.clone()), DataType::String);
    let unknown = Expr::binary(BinaryOp::Concat, text("unknown operation "), shown, DataType::String);
    let fails = Expr { kind: ExprKind::Cast { input: Box::new(unknown), safe: false }, ty: insertion().ty };
    Expr::case(branches, Some(fails), insertion().ty)
}
