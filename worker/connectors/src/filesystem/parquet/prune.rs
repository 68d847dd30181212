//! Skips the files whose partition folders fail the query's filters.

use super::partition::value_in;
use crate::expr::{CompiledExpr, EvalContext};
use crate::format::parse_column;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, new_null_array};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::schema::Schema;

/// The conditions on partition columns.
pub struct PartitionFilter {
    schema: Schema,
    default_partition: String,
    /// A file is needed if it meets all conditions of one list.
    alternatives: Vec<Vec<FolderCondition>>,
}

struct FolderCondition {
    columns: Vec<usize>,
    test: CompiledExpr,
}

/// Whether an expression may read a clock or a random number, or is a user's function.
fn is_volatile(expr: &Expr) -> bool {
    let is_own = matches!(&expr.kind, ExprKind::Call { function, args } if args.is_empty() || function.to_ascii_lowercase().starts_with("rand") || Builtin::by_name(function).is_none());
    is_own || expr.children().into_iter().any(is_volatile)
}

impl PartitionFilter {
    pub fn new(filters: &[Vec<Expr>], schema: &Schema, default_partition: &str) -> PartitionFilter {
        let compile = |condition: &Expr| {
            Some(FolderCondition { columns: condition.columns(), test: CompiledExpr::compile(condition, schema).ok()? })
        };
        let alternatives = filters
            .iter()
            .map(|conditions| conditions.iter().filter(|it| !is_volatile(it)).filter_map(compile).collect());
        PartitionFilter {
            schema: schema.clone(),
            default_partition: default_partition.into(),
            alternatives: alternatives.collect(),
        }
    }

    /// Drops the conditions on columns whose values come from elsewhere, whatever the folders are named.
    pub fn ignore_columns(&mut self, is_ignored: impl Fn(usize) -> bool) {
        for conditions in &mut self.alternatives {
            conditions.retain(|condition| !condition.columns.iter().copied().any(&is_ignored));
        }
    }

    pub fn excludes(&mut self, path: &str) -> bool {
        let PartitionFilter { schema, default_partition, alternatives } = self;
        !alternatives.is_empty()
            && alternatives.iter_mut().all(|conditions| {
                conditions
                    .iter_mut()
                    .any(|condition| condition.evaluate(path, schema, default_partition) == Some(false))
            })
    }
}

impl FolderCondition {
    /// None if the folders do not decide it. An error is left to the reading of the file.
    fn evaluate(&mut self, path: &str, schema: &Schema, default_partition: &str) -> Option<bool> {
        let mut row: Vec<ArrayRef> =
            schema.fields.iter().map(|field| new_null_array(&field.ty.to_arrow(), 1)).collect();
        for column in &self.columns {
            let field = &schema.fields[*column];
            row[*column] =
                parse_column(field, &[value_in(path, &field.name, default_partition)?.as_deref()]).ok()?.ok()?;
        }

        let result = self.test.evaluate_columns(&row, 1, &EvalContext::at(0)).ok()?;
        Some(result.as_boolean_opt()?.true_count() > 0)
    }
}
