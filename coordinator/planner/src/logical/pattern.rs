//! The logical plan node of `MATCH_RECOGNIZE`.
//!
//! An item is a value that is read from the matched rows, such as `LAST(a.v)` or `SUM(b.v)`. The DEFINE conditions and
//! the MEASURES are expressions over a separate schema with one column per item. DataFusion's optimizer does not see
//! these expressions, only the input columns that the items read.

use super::nodes::{self, TimeAttribute};
use crate::text::error::SqlSpan;
use datafusion_common::{Column, DFSchemaRef, DataFusionError, Result};
use datafusion_expr::{AggregateUDF, Expr, LogicalPlan, UserDefinedLogicalNodeCore};
use ef_proto::plan::MatchSkipStrategy;
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

/// How MATCH_RECOGNIZE reads a value from the matched rows: FIRST or LAST with an offset, or an aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PatternNavigation {
    First(u64),
    Last(u64),
    Aggregate,
}

/// The pattern, conditions and measures of a MATCH_RECOGNIZE, without its input table.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct LogicalPattern {
    pub variables: Vec<LogicalPatternVariable>,
    /// One column per pattern item (a value read from the matched rows, such as `LAST(a.v)`).
    pub item_schema: DFSchemaRef,
    /// The MEASURES, as expressions over the values read from the matched rows.
    pub measures: Vec<Expr>,
    pub skip: MatchSkipStrategy,
    /// The index of the variable that AFTER MATCH SKIP TO FIRST or TO LAST names.
    pub skip_variable: Option<usize>,
    pub within_ms: Option<u64>,
}

/// A variable of a MATCH_RECOGNIZE pattern, with its quantifier and its planned DEFINE condition.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct LogicalPatternVariable {
    /// The minimum and maximum number of rows that the variable matches.
    pub min_rows: u32,
    pub max_rows: Option<u32>,
    pub greedy: bool,
    pub condition: Option<Expr>,
}

/// A value that MATCH_RECOGNIZE reads from the matched rows, such as `LAST(a.v)`, with its column resolved.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadItem {
    /// The index of the pattern variable whose rows are read. None: all rows of the match.
    pub variable: Option<usize>,
    pub navigation: PatternNavigation,
    /// The column that is read. None for COUNT(*).
    pub column: Option<Column>,
    /// The aggregate function applied to the matched rows, if any, and whether it is DISTINCT.
    pub function: Option<(Arc<AggregateUDF>, bool)>,
}

/// An ORDER BY column of MATCH_RECOGNIZE that orders rows with equal times.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TieBreakColumn {
    pub column: Column,
    pub descending: bool,
    pub nulls_first: bool,
}

/// The plan node of `MATCH_RECOGNIZE`. It outputs the partition keys, then the measures.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MatchNode {
    pub input: Arc<LogicalPlan>,
    pub partition_by: Vec<Column>,
    pub time: TimeAttribute,
    /// Further ORDER BY columns, which order rows with equal times.
    pub ties: Vec<TieBreakColumn>,
    pub items: Vec<ReadItem>,
    pub pattern: Arc<LogicalPattern>,
    pub schema: DFSchemaRef,
    pub span: SqlSpan,
}

impl MatchNode {
    /// Whether a measure is the match's time attribute, which is the time of its last row.
    pub fn is_time_attribute_measure(&self, measure: usize) -> bool {
        let Expr::Column(item) = &self.pattern.measures[measure] else { return false };
        let Ok(item) = self.pattern.item_schema.index_of_column(item) else { return false };
        let ReadItem { variable, navigation: read, column, .. } = &self.items[item];
        variable.is_none() && *read == PatternNavigation::Last(0) && column.as_ref() == Some(self.time.column())
    }
}

impl UserDefinedLogicalNodeCore for MatchNode {
    fn name(&self) -> &str {
        "Match"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        let item_columns = self.items.iter().filter_map(|item| item.column.as_ref());
        let ties = self.ties.iter().map(|tie| &tie.column);
        let columns = std::iter::once(self.time.column()).chain(&self.partition_by).chain(ties).chain(item_columns);
        columns.cloned().map(Expr::Column).collect()
    }

    /// No predicate may be pushed below MATCH_RECOGNIZE, because a match depends on every row of its key.
    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        self.schema.fields().iter().map(|field| field.name().clone()).collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Match: {} variables on {}", self.pattern.variables.len(), self.time.column())
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<MatchNode> {
        // The columns arrive in the order in which `expressions` lists them.
        let mut columns = nodes::expect_columns(exprs)?.into_iter();
        let (Some(time), Some(input)) = (columns.next(), inputs.into_iter().next()) else {
            return Err(DataFusionError::Internal(
                "the MATCH_RECOGNIZE plan node lacks its input or its time column".into(),
            ));
        };

        let mut node = self.clone();
        node.input = Arc::new(input);
        node.time = match self.time {
            TimeAttribute::Event(_) => TimeAttribute::Event(time),
            TimeAttribute::Processing(_) => TimeAttribute::Processing(time),
        };

        let item_columns = node.items.iter_mut().filter_map(|item| item.column.as_mut());
        let ties = node.ties.iter_mut().map(|tie| &mut tie.column);
        node.partition_by.iter_mut().chain(ties).chain(item_columns).zip(columns).for_each(|(old, new)| *old = new);
        Ok(node)
    }

    fn necessary_children_exprs(&self, _output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let mut needed = BTreeSet::new();
        for expr in self.expressions() {
            let Expr::Column(column) = expr else { return None };
            needed.insert(self.input.schema().index_of_column(&column).ok()?);
        }
        Some(vec![needed.into_iter().collect()])
    }
}

impl PartialOrd for MatchNode {
    fn partial_cmp(&self, other: &MatchNode) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}
