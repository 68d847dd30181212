//! Temporal join, `JOIN t FOR SYSTEM_TIME AS OF o.ts AS v ON …` on a versioned table `t`. It is a separate plan node,
//! because no predicate may be pushed down past it.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use super::nodes;
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::text::error::SqlSpan;
use datafusion_common::{Column, DFSchema, DFSchemaRef, DataFusionError, FunctionalDependencies, JoinType, Result};
use datafusion_expr::{Expr, LogicalPlan, UserDefinedLogicalNodeCore, build_join_schema};
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

/// Which version of the right table's row a temporal join matches with a left row.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TemporalVersion {
    /// The version valid at the left row's event time. Holds the left side's event time column, and the right side's
    /// column with the start time of each version.
    ByTime(Column, Column),
    /// The newest row for each value of these primary key columns. If there are none, all rows of the right table are
    /// joined.
    Newest(Vec<Column>),
}

impl TemporalVersion {
    fn columns(&self) -> Vec<Column> {
        match self {
            TemporalVersion::ByTime(left, right) => vec![left.clone(), right.clone()],
            TemporalVersion::Newest(key) => key.clone(),
        }
    }
}

/// The plan node of a temporal join. It outputs the left side's columns, then those of the joined version.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TemporalNode {
    pub left: Arc<LogicalPlan>,
    pub right: Arc<LogicalPlan>,
    /// LEFT JOIN: rows without a matching version are kept.
    pub outer: bool,
    /// The equi-join keys, as pairs of left and right expressions.
    pub on: Vec<(Expr, Expr)>,
    pub versions: TemporalVersion,
    /// The rest of the join condition, besides the equi-join keys.
    pub filter: Option<Expr>,
    pub schema: DFSchemaRef,
    pub span: SqlSpan,
}

fn missing_part_error() -> DataFusionError {
    DataFusionError::Internal("a temporal join was rebuilt without one of its inputs or expressions".into())
}

impl PartialOrd for TemporalNode {
    fn partial_cmp(&self, other: &TemporalNode) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for TemporalNode {
    fn name(&self) -> &str {
        "TemporalJoin"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.left, &self.right]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        let pairs = self.on.iter().flat_map(|(left, right)| [left.clone(), right.clone()]);
        let versions = self.versions.columns().into_iter().map(Expr::Column);
        versions.chain(pairs).chain(self.filter.clone()).collect()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        self.schema.fields().iter().map(|field| field.name().clone()).collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match &self.versions {
            TemporalVersion::ByTime(left_time, _) => write!(f, "TemporalJoin: as of {left_time}"),
            TemporalVersion::Newest(_) => f.write_str("TemporalJoin: as of now"),
        }
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<TemporalNode> {
        // The order is that of `expressions`: the version columns, the pairs of join keys, then the filter.
        let mut exprs = exprs.into_iter();
        let columns = nodes::expect_columns(exprs.by_ref().take(self.versions.columns().len()).collect())?;
        let versions = match (&self.versions, columns.as_slice()) {
            (TemporalVersion::ByTime(..), [left, right]) => TemporalVersion::ByTime(left.clone(), right.clone()),
            (TemporalVersion::ByTime(..), _) => return Err(missing_part_error()),
            (TemporalVersion::Newest(_), _) => TemporalVersion::Newest(columns),
        };
        let mut on = Vec::with_capacity(self.on.len());
        for _ in &self.on {
            on.push(exprs.next().zip(exprs.next()).ok_or_else(missing_part_error)?);
        }

        let mut inputs = inputs.into_iter();
        let (left, right) = inputs.next().zip(inputs.next()).ok_or_else(missing_part_error)?;
        let join_type = if self.outer { JoinType::Left } else { JoinType::Inner };

        // A key of the table does not determine its other columns here: they differ between versions.
        let mut right_schema = DFSchema::clone(right.schema());
        if !right_schema.functional_dependencies().is_empty() && is_edition_at_least(PlannerEdition::Fourth) {
            right_schema = right_schema.with_functional_dependencies(FunctionalDependencies::empty())?;
        }

        let schema = Arc::new(build_join_schema(left.schema(), &right_schema, &join_type)?);
        let left = Arc::new(left);
        let right = Arc::new(right);
        let filter = exprs.next();
        Ok(TemporalNode { left, right, outer: self.outer, on, versions, filter, schema, span: self.span })
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let left_width = self.left.schema().fields().len();
        let mut left_columns = BTreeSet::new();
        let mut right_columns = BTreeSet::new();
        for column in output_columns {
            match column.checked_sub(left_width) {
                Some(column) => right_columns.insert(column),
                None => left_columns.insert(*column),
            };
        }

        for column in self.expressions().iter().flat_map(Expr::column_refs) {
            match self.left.schema().maybe_index_of_column(column) {
                Some(index) => left_columns.insert(index),
                None => right_columns.insert(self.right.schema().maybe_index_of_column(column)?),
            };
        }
        Some(vec![left_columns.into_iter().collect(), right_columns.into_iter().collect()])
    }
}
