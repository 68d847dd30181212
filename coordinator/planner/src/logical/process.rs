//! The logical plan node of a process table function.

use super::nodes::expect_columns;
use super::pattern::TieBreakColumn;
use super::udf_signature::ProcessSignature;
use crate::text::error::SqlSpan;
use datafusion_common::{Column, DFSchemaRef, DataFusionError, Result};
use datafusion_expr::{Expr, LogicalPlan, UserDefinedLogicalNodeCore};
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::sync::Arc;

/// What the optimizer cannot change about a call.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct LogicalProcessCall {
    /// The function's name in SQL.
    pub name: String,
    /// The name by which workers find the function.
    pub reference: String,
    pub signature: ProcessSignature,
    pub uid: String,
    pub arguments: Vec<Expr>,
    /// Whether the call has `on_time`, which is processing time unless the node has an event time.
    pub has_timers: bool,
    pub is_ordered: bool,
    pub span: SqlSpan,
}

/// The plan node of a process table function. It outputs the keys, the results, and `rowtime` if the call has timers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ProcessNode {
    pub input: Arc<LogicalPlan>,
    pub call: Arc<LogicalProcessCall>,
    pub keys: Vec<Column>,
    pub event_time: Option<Column>,
    pub ties: Vec<TieBreakColumn>,
    /// The columns that the function declares.
    pub columns: Vec<Column>,
    pub schema: DFSchemaRef,
}

impl ProcessNode {
    pub fn rowtime_index(&self) -> Option<usize> {
        self.call.has_timers.then(|| self.schema.fields().len() - 1)
    }

    fn list_read_columns(&self) -> impl Iterator<Item = &Column> {
        let ties = self.ties.iter().map(|tie| &tie.column);
        self.keys.iter().chain(&self.event_time).chain(ties).chain(&self.columns)
    }
}

impl UserDefinedLogicalNodeCore for ProcessNode {
    fn name(&self) -> &str {
        "Process"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        self.list_read_columns().cloned().map(Expr::Column).collect()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        self.schema.fields().iter().map(|field| field.name().clone()).collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Process: {}", self.call.name)
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<ProcessNode> {
        let Some(input) = inputs.into_iter().next() else {
            return Err(DataFusionError::Internal("the plan node of a process table function has no input".into()));
        };
        let mut node = ProcessNode { input: Arc::new(input), ..self.clone() };

        let ties = node.ties.iter_mut().map(|tie| &mut tie.column);
        let columns = node.keys.iter_mut().chain(&mut node.event_time).chain(ties).chain(&mut node.columns);
        columns.zip(expect_columns(exprs)?).for_each(|(old, new)| *old = new);
        Ok(node)
    }

    fn necessary_children_exprs(&self, _output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let indexes = self.list_read_columns().map(|column| self.input.schema().maybe_index_of_column(column));
        Some(vec![indexes.collect::<Option<BTreeSet<usize>>>()?.into_iter().collect()])
    }
}

impl PartialOrd for ProcessNode {
    fn partial_cmp(&self, other: &ProcessNode) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}
