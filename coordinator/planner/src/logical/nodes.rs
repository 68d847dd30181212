//! Two nodes that DataFusion lacks: a window table-valued function, and a table function that is one operator.
//!
//! Both only append columns to their input, so DataFusion's rules may prune columns below them. Columns are stored as
//! expressions, not as positions, because the optimizer reorders inputs; [`WindowTvf::time_index`] and
//! [`OperatorNode::arg_indices`] return the current positions.

use crate::text::error::SqlSpan;
use arrow_schema::Field as ArrowField;
use datafusion_common::{Column, DFSchema, DFSchemaRef, DataFusionError, Result};
use datafusion_expr::{Expr, InvariantLevel, LogicalPlan, UserDefinedLogicalNodeCore};
use ef_proto::plan::{OperatorKind, WindowKind, bound_types};
use ef_proto::schema::{DataType, Field};
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The time attribute of a window TVF: event time or processing time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TimeAttribute {
    /// A column of the input that carries a watermark.
    Event(Column),
    /// A `PROCTIME()` column of the input: the window uses processing time.
    Processing(Column),
}

impl TimeAttribute {
    pub fn column(&self) -> &Column {
        match self {
            TimeAttribute::Event(column) | TimeAttribute::Processing(column) => column,
        }
    }
}

/// The logical plan node of a window table function: TUMBLE, HOP, CUMULATE or SESSION. It outputs the input's columns,
/// then `window_start`, `window_end` and `window_time`. A name that the input already has gets the suffix 0.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WindowTvf {
    pub input: Arc<LogicalPlan>,
    pub window: WindowKind,
    pub time: TimeAttribute,
    /// The `PARTITION BY` columns of a SESSION window; empty for other kinds of window.
    pub partition_by: Vec<Column>,
    pub schema: DFSchemaRef,
    /// The position of the function call in the SQL file.
    pub span: SqlSpan,
    /// The time zone to which windows over TIMESTAMP_LTZ are aligned. None: UTC.
    pub zone: Option<String>,
}

/// Names of the window columns, which follow the columns of the input.
pub const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

impl WindowTvf {
    pub fn try_new(
        input: LogicalPlan,
        window: WindowKind,
        time: TimeAttribute,
        partition_by: Vec<Column>,
        span: SqlSpan,
        zone: Option<String>,
    ) -> Result<WindowTvf> {
        let time_index = input.schema().index_of_column(time.column())?;
        let is_ltz = match DataType::from_arrow(input.schema().field(time_index).data_type()) {
            Some(DataType::Timestamp(_)) => false,
            Some(DataType::TimestampLtz(_)) => true,
            _ => return Err(DataFusionError::Plan(format!("`{}` is not a timestamp", time.column().name))),
        };
        let zone = if is_ltz { zone } else { None };

        // Window bounds always have millisecond precision, regardless of the time column's. With a session time zone
        // they are local times, as in Flink.
        let types = bound_types(is_ltz, zone.is_some());
        let added = WINDOW_COLUMNS.iter().zip(types).map(|(name, ty)| ArrowField::new(*name, ty.to_arrow(), false));
        let schema = append_columns(input.schema(), added.collect())?;
        Ok(WindowTvf { input: Arc::new(input), window, time, partition_by, schema, span, zone })
    }

    /// Position of the time column in the input.
    pub fn time_index(&self) -> Result<usize> {
        self.input.schema().index_of_column(self.time.column())
    }

    /// Positions of the `PARTITION BY` columns in the input.
    pub fn partition_indices(&self) -> Result<Vec<usize>> {
        self.partition_by.iter().map(|column| self.input.schema().index_of_column(column)).collect()
    }

    /// Position of `window_start` in the output; `window_end` and `window_time` follow.
    pub fn window_start_index(&self) -> usize {
        self.input.schema().fields().len()
    }
}

impl UserDefinedLogicalNodeCore for WindowTvf {
    fn name(&self) -> &str {
        "WindowTvf"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn check_invariants(&self, _check: InvariantLevel) -> Result<()> {
        self.time_index().map(|_| ())
    }

    fn expressions(&self) -> Vec<Expr> {
        std::iter::once(self.time.column()).chain(&self.partition_by).cloned().map(Expr::Column).collect()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        // Session windows depend on every row of their key, so only predicates on the partition keys may be pushed
        // down.
        let partition: HashSet<&str> = self.partition_by.iter().map(|column| column.name.as_str()).collect();
        let is_session = matches!(self.window, WindowKind::Session { .. });
        let first_added = self.window_start_index();
        self.schema
            .fields()
            .iter()
            .enumerate()
            .filter(|(index, field)| *index >= first_added || is_session && !partition.contains(field.name().as_str()))
            .map(|(_, field)| field.name().clone())
            .collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "WindowTvf: {:?} on {}", self.window, self.time.column())?;
        if let TimeAttribute::Processing(_) = self.time {
            f.write_str(" (processing time)")?;
        }
        self.partition_by.iter().try_for_each(|column| write!(f, " by {column}"))
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<WindowTvf> {
        let mut columns = expect_columns(exprs)?.into_iter();
        let (Some(time), Some(input)) = (columns.next(), inputs.into_iter().next()) else {
            return Err(DataFusionError::Internal(
                "the window function's plan node lacks its input or its time column".into(),
            ));
        };
        let time = match self.time {
            TimeAttribute::Event(_) => TimeAttribute::Event(time),
            TimeAttribute::Processing(_) => TimeAttribute::Processing(time),
        };
        WindowTvf::try_new(input, self.window.clone(), time, columns.collect(), self.span, self.zone.clone())
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let mut needed = self.partition_indices().ok()?;
        needed.push(self.time_index().ok()?);
        Some(vec![required_input_columns(output_columns, needed, self.window_start_index())])
    }
}

impl PartialOrd for WindowTvf {
    fn partial_cmp(&self, other: &WindowTvf) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

/// A table function, such as `ML_PREDICT`, that runs as a single operator. Its input must be insert-only. It forwards
/// all input columns, so rows keep their event time and windows unless [`TableOperator::event_time_argument`] names a
/// new event time.
pub trait TableOperator: fmt::Debug + Send + Sync {
    /// The function's name in SQL.
    fn function_name(&self) -> &'static str;

    /// The type to which an argument is cast. None: no cast.
    fn arg_type(&self, _arg: usize) -> Option<&DataType> {
        None
    }

    /// The argument that becomes the event time of the output. None: the input's time attributes are preserved.
    fn event_time_argument(&self) -> Option<usize> {
        None
    }

    /// Whether the operator may set a forwarded input column to NULL. `arg` is that column's index among the function's
    /// arguments, or None if it is not an argument.
    fn may_set_column_to_null(&self, _arg: Option<usize>) -> bool {
        false
    }

    /// The columns that the operator appends.
    fn added_columns(&self) -> &[Field] {
        &[]
    }

    /// Builds the operator. `args` are the input positions of [`OperatorNode::args`], and `ttl_ms` is the state TTL.
    fn build_operator(&self, args: Vec<usize>, ttl_ms: Option<u64>) -> OperatorKind;

    /// Builds the operator that appends a federated learner's predictions, using its published model versions. Such a
    /// learner cannot append them itself, because it emits only training statistics. None for other functions.
    fn build_federated_scoring_operator(&self, _args: &[usize]) -> Option<ef_proto::plan::Score> {
        None
    }
}

/// The logical plan node of a table function that runs as one operator, such as `ML_PREDICT`. It outputs the input's
/// columns, then those that the function adds. A name that the input already has gets the suffix 0.
#[derive(Clone, Debug)]
pub struct OperatorNode {
    pub input: Arc<LogicalPlan>,
    pub operator: Arc<dyn TableOperator>,
    /// The input columns that are passed to the table function as arguments.
    pub args: Vec<Column>,
    pub schema: DFSchemaRef,
    /// The position of the function call in the SQL file.
    pub span: SqlSpan,
    /// Set if the job reads the call's rows in several places, which must all get the same operator.
    pub shared: Option<SharedCall>,
}

/// Marks the copies of one table function call. The optimizer pushes no filter below them, and keeps the same input
/// columns for each, so that they are lowered to one operator.
#[derive(Clone, Debug)]
pub struct SharedCall {
    /// The same number in all copies of the call.
    pub number: usize,
    /// The input columns that any copy needs.
    pub columns: Vec<Column>,
}

impl OperatorNode {
    pub fn try_new(
        input: LogicalPlan,
        operator: Arc<dyn TableOperator>,
        args: Vec<Column>,
        span: SqlSpan,
    ) -> Result<OperatorNode> {
        let added = operator.added_columns().iter().map(|field| field.to_arrow()).collect();
        OperatorNode::with_added_columns(input, operator, args, span, added)
    }

    /// Creates a node whose operator appends the columns `added`.
    fn with_added_columns(
        input: LogicalPlan,
        operator: Arc<dyn TableOperator>,
        args: Vec<Column>,
        span: SqlSpan,
        added: Vec<ArrowField>,
    ) -> Result<OperatorNode> {
        let input_fields = input.schema().iter().map(|(qualifier, field)| {
            let arg = args.iter().position(|arg| arg.name == *field.name());
            let is_nullable = field.is_nullable() || operator.may_set_column_to_null(arg);
            (qualifier.cloned(), Arc::new(field.as_ref().clone().with_nullable(is_nullable)))
        });
        let forwarded = DFSchema::new_with_metadata(input_fields.collect(), HashMap::new())?;
        let schema = append_columns(&forwarded, added)?;
        Ok(OperatorNode { input: Arc::new(input), operator, args, schema, span, shared: None })
    }

    /// Positions of the arguments in the input.
    pub fn arg_indices(&self) -> Result<Vec<usize>> {
        self.args.iter().map(|column| self.input.schema().index_of_column(column)).collect()
    }

    /// The operator with dummy argument positions, used to compare two calls.
    pub fn operator_for_comparison(&self) -> OperatorKind {
        self.operator.build_operator((0..self.args.len()).collect(), None)
    }
}

impl UserDefinedLogicalNodeCore for OperatorNode {
    fn name(&self) -> &str {
        self.operator.function_name()
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn check_invariants(&self, _check: InvariantLevel) -> Result<()> {
        self.arg_indices().map(|_| ())
    }

    fn expressions(&self) -> Vec<Expr> {
        self.args.iter().cloned().map(Expr::Column).collect()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        // A stateful operator depends on all earlier rows, and a shared one also serves queries with other filters. So
        // no predicate may be pushed down past either.
        let needs_all_rows = self.operator_for_comparison().has_state() || self.shared.is_some();
        let pushable_count = if needs_all_rows { 0 } else { self.input.schema().fields().len() };
        self.schema.fields().iter().skip(pushable_count).map(|f| f.name().clone()).collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let args: Vec<String> = self.args.iter().map(Column::to_string).collect();
        write!(f, "{}: {}", self.operator.function_name(), args.join(", "))
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<OperatorNode> {
        let Some(input) = inputs.into_iter().next() else {
            return Err(DataFusionError::Internal(format!(
                "the plan node of {} has no input",
                self.operator.function_name()
            )));
        };
        // An added column keeps its suffix even if the optimizer has pruned the input column whose name it avoids.
        let added = self
            .schema
            .fields()
            .iter()
            .skip(self.input.schema().fields().len())
            .map(|field| field.as_ref().clone())
            .collect();
        let node =
            OperatorNode::with_added_columns(input, self.operator.clone(), expect_columns(exprs)?, self.span, added)?;
        Ok(OperatorNode { shared: self.shared.clone(), ..node })
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let input = self.input.schema();
        let mut needed = self.arg_indices().ok()?;
        let shared = self.shared.iter().flat_map(|shared| &shared.columns);
        needed.extend(shared.filter_map(|column| input.maybe_index_of_column(column)));
        Some(vec![required_input_columns(output_columns, needed, input.fields().len())])
    }
}

impl PartialEq for OperatorNode {
    fn eq(&self, other: &OperatorNode) -> bool {
        (self.span, &self.args, &self.input) == (other.span, &other.args, &other.input)
            && self.operator_for_comparison() == other.operator_for_comparison()
    }
}

impl Eq for OperatorNode {}

impl Hash for OperatorNode {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.input.hash(state);
        self.operator.function_name().hash(state);
        self.args.hash(state);
    }
}

impl PartialOrd for OperatorNode {
    fn partial_cmp(&self, other: &OperatorNode) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

/// Appends unqualified columns to a schema. A name that is already taken gets the suffix 0 (Flink's rule).
pub fn append_columns(input: &DFSchema, added: Vec<ArrowField>) -> Result<DFSchemaRef> {
    let mut taken: HashSet<String> = input.fields().iter().map(|field| field.name().clone()).collect();
    let mut fields: Vec<_> = input.iter().map(|(qualifier, field)| (qualifier.cloned(), field.clone())).collect();
    for field in added {
        let mut name = field.name().clone();
        while !taken.insert(name.clone()) {
            name.push('0');
        }
        fields.push((None, Arc::new(field.with_name(name))));
    }
    Ok(Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?))
}

/// The input columns that a node needs: those it reads itself and those it forwards.
pub fn required_input_columns(output_columns: &[usize], mut needed: Vec<usize>, input_width: usize) -> Vec<usize> {
    needed.extend(output_columns.iter().filter(|index| **index < input_width));
    needed.sort_unstable();
    needed.dedup();
    needed
}

pub fn expect_columns(exprs: Vec<Expr>) -> Result<Vec<Column>> {
    // Optimizer rules may wrap a column in an alias with its own name.
    exprs
        .into_iter()
        .map(|expr| match expr.unalias() {
            Expr::Column(column) => Ok(column),
            other => Err(DataFusionError::Internal(format!("expected a column in the plan node, found `{other}`"))),
        })
        .collect()
}
