//! Logical plan node for `TO_CHANGELOG` and `FROM_CHANGELOG`, which convert the row kind to a column and back.

use crate::text::error::SqlSpan;
use datafusion_common::{DFSchema, DFSchemaRef, DataFusionError, Result};
use datafusion_expr::{Expr, LogicalPlan, UserDefinedLogicalNodeCore};
use ef_proto::schema::{DataType, Field, RowKind};
use std::cmp::Ordering;
use std::collections::HashMap;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

/// The direction of a changelog conversion: `TO_CHANGELOG` or `FROM_CHANGELOG`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChangelogDirection {
    /// Changelog rows become insert-only rows, with the row kind as the first column. Row kinds without a mapping are
    /// dropped.
    To,
    /// Insert-only rows become changelog rows, and the row kind column is removed.
    From,
}

/// The logical plan node of a `TO_CHANGELOG` or `FROM_CHANGELOG` call.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChangelogNode {
    pub input: Arc<LogicalPlan>,
    pub direction: ChangelogDirection,
    /// The name of the `op` column, which holds the row kind.
    pub column: String,
    /// Pairs of a row kind and the string that represents it in the `op` column. In FROM_CHANGELOG several strings may
    /// mean the same kind.
    pub op_mapping: Vec<(RowKind, String)>,
    pub schema: DFSchemaRef,
    /// The position of the function call in the SQL file.
    pub span: SqlSpan,
}

impl ChangelogNode {
    pub fn try_new(
        input: LogicalPlan,
        direction: ChangelogDirection,
        column: String,
        op_mapping: Vec<(RowKind, String)>,
        span: SqlSpan,
    ) -> Result<ChangelogNode> {
        let input_fields = input.schema().iter().map(|(table, field)| (table.cloned(), field.clone()));
        let fields: Vec<_> = match direction {
            ChangelogDirection::To => {
                let op_field = Field::new(&column, DataType::String, false).to_arrow();
                std::iter::once((None, Arc::new(op_field))).chain(input_fields).collect()
            }
            ChangelogDirection::From => input_fields.filter(|(_, field)| *field.name() != column).collect(),
        };
        let schema = Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?);
        Ok(ChangelogNode { input: Arc::new(input), direction, column, op_mapping, schema, span })
    }
}

impl UserDefinedLogicalNodeCore for ChangelogNode {
    fn name(&self) -> &str {
        "Changelog"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        vec![]
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Changelog: {:?} `{}`", self.direction, self.column)
    }

    fn with_exprs_and_inputs(&self, _exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<ChangelogNode> {
        let input = inputs.into_iter().next().ok_or_else(|| {
            DataFusionError::Internal("the TO_CHANGELOG or FROM_CHANGELOG plan node has no input".into())
        })?;
        ChangelogNode::try_new(input, self.direction, self.column.clone(), self.op_mapping.clone(), self.span)
    }
}

impl PartialOrd for ChangelogNode {
    fn partial_cmp(&self, other: &ChangelogNode) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}
