//! Carries `JOIN t FOR SYSTEM_TIME AS OF o.time AS d ON …` through DataFusion's planner, which ignores that clause.
//!
//! Before planning, [`add_as_of_marker`] turns the condition into `marker(o.time) AND (…)`. The marker is a dummy
//! function, so DataFusion resolves the time column like any other. After planning, [`resolve_system_time_joins`]
//! removes the marker and checks the column.
//!
//! If `t` is in an external server, the result is a lookup join: an ordinary join whose right side scans a
//! [`LookupSource`]. Otherwise it is a temporal join, which keeps the rows of `t` in state.

use super::as_of::{self, RequestedVersion};
use super::catalog::{CatalogTable, scanned_table};
use super::time::{TimeAttributeKind, column_time_attribute};
use crate::text::build;
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan};
use arrow_schema::{DataType as Arrow, SchemaRef};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, DataFusionError, Result};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{
    ColumnarValue, Expr, Join, LogicalPlan, Projection, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    TableSource, Volatility,
};
use datafusion_sql::sqlparser::ast::{self, BinaryOperator, Ident};
use ef_connectors::connector::TableUse;
use std::hash::Hash;
use std::sync::Arc;

/// The name prefix of the marker call that carries a FOR SYSTEM_TIME AS OF time in a join condition. The SQL positions
/// of the call and of the table follow the prefix.
const PREFIX: &str = "__as_of ";

/// The DataFusion table source for the right side of a lookup join.
#[derive(Debug)]
pub struct LookupSource {
    pub table: Arc<CatalogTable>,
    schema: SchemaRef,
}

impl LookupSource {
    pub fn new(table: Arc<CatalogTable>) -> LookupSource {
        let schema = table.schema().to_arrow();
        LookupSource { table, schema }
    }
}

impl TableSource for LookupSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

/// Adds the time of FOR SYSTEM_TIME AS OF to a join condition as a marker call.
pub fn add_as_of_marker(condition: ast::Expr, time: ast::Expr, time_span: SqlSpan, table_span: SqlSpan) -> ast::Expr {
    let name = format!("{PREFIX}{} {}", encode_span(time_span), encode_span(table_span));
    let call = build::build_call(Ident::with_quote('`', name), vec![time]);
    ast::Expr::BinaryOp {
        left: Box::new(call),
        op: BinaryOperator::And,
        right: Box::new(ast::Expr::Nested(Box::new(condition))),
    }
}

/// Looks up the FOR SYSTEM_TIME AS OF marker function by the name that [`add_as_of_marker`] generated.
pub fn find_as_of_marker_udf(name: &str) -> Option<Arc<ScalarUDF>> {
    let numbers: Vec<u64> = name.strip_prefix(PREFIX)?.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
    let (time_numbers, table_numbers) = numbers.split_at(numbers.len() / 2);
    let span = decode_span(time_numbers)?;
    let table_span = decode_span(table_numbers)?;
    let signature = Signature::any(1, Volatility::Volatile);
    Some(Arc::new(ScalarUDF::from(AsOfMarker { span, table_span, name: name.into(), signature })))
}

fn encode_span(span: SqlSpan) -> String {
    format!("{} {} {} {}", span.line, span.column, span.end_line, span.end_column)
}

fn decode_span(numbers: &[u64]) -> Option<SqlSpan> {
    let [line, column, end_line, end_column] = *numbers else { return None };
    Some(SqlSpan { line, column, end_line, end_column })
}

/// Validates the FOR SYSTEM_TIME AS OF time of each join in a freshly built plan, and removes the marker calls that
/// carried these times in the join conditions.
pub fn resolve_system_time_joins(plan: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let resolved = plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::Join(join) => resolve_as_of_markers(join),
        other => Ok(Transformed::no(other)),
    });
    resolved.map(|resolved| resolved.data).map_err(|error| convert_datafusion_error(error, SqlSpan::UNKNOWN))
}

fn resolve_as_of_markers(join: Join) -> Result<Transformed<LogicalPlan>> {
    let Some(filter) = &join.filter else { return Ok(Transformed::no(LogicalPlan::Join(join))) };
    let (markers, conditions): (Vec<Expr>, Vec<Expr>) =
        split_conjunction_owned(filter.clone()).into_iter().partition(|conjunct| as_marker_call(conjunct).is_some());
    if markers.is_empty() {
        return Ok(Transformed::no(LogicalPlan::Join(join)));
    }

    if !is_lookup_table_scan(&join.right) {
        let (version, span) = choose_row_version(&join, &markers[0])?;
        return as_of::build_temporal_join(join, version, conditions, span).map(Transformed::yes);
    }

    for marker in &markers {
        check_lookup_uses_processing_time(&join, marker)?;
    }
    Ok(Transformed::yes(LogicalPlan::Join(Join { filter: conjunction(conditions), ..join })))
}

/// If `expr` is a FOR SYSTEM_TIME AS OF marker call, returns its time argument and the marker with its SQL positions.
fn as_marker_call(expr: &Expr) -> Option<(&Expr, &AsOfMarker)> {
    let Expr::ScalarFunction(ScalarFunction { func, args }) = expr else { return None };
    Some((args.first()?, func.inner().downcast_ref()?))
}

/// Whether the right side of a join is a lookup in an external server.
fn is_lookup_table_scan(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(scan) => scan.source.downcast_ref::<LookupSource>().is_some(),
        LogicalPlan::SubqueryAlias(alias) => is_lookup_table_scan(&alias.input),
        _ => false,
    }
}

/// Decides whether a temporal join reads versions by event time, or the newest row of each key.
fn choose_row_version(join: &Join, marker: &Expr) -> Result<(RequestedVersion, SqlSpan), PlannerError> {
    let Some((Expr::Column(column), &AsOfMarker { span, table_span, .. })) = as_marker_call(marker) else {
        return Err(PlannerError::new("FOR SYSTEM_TIME AS OF an expression is not supported", SqlSpan::UNKNOWN));
    };

    let index = join.left.schema().maybe_index_of_column(column);
    let time_kind = index.map(|index| column_time_attribute(&join.left, index));
    if let Some(Ok(TimeAttributeKind::Event)) = time_kind {
        return Ok((RequestedVersion::AtEventTime { left_time: column.clone() }, span));
    }

    // Without event time, the newest row of each key is joined. That needs processing time and a unique key of the
    // right side, which is a table or else a view.
    let table = match join.right.as_ref() {
        LogicalPlan::SubqueryAlias(alias) => scanned_table(&alias.input),
        other => scanned_table(other),
    };
    let key = unique_key_columns(&join.right, table);
    if let (Some(Ok(TimeAttributeKind::Processing)), Some(key)) = (time_kind, key) {
        return Ok((RequestedVersion::Newest { primary_key: key }, span));
    }

    Err(cannot_be_looked_up_error(table, table_span))
}

/// The columns that identify a row of a join's right side, which is `table` or else a view. None if it lacks a key.
fn unique_key_columns(right: &LogicalPlan, table: Option<&CatalogTable>) -> Option<Vec<Column>> {
    let Some(table) = table else {
        let indices = unique_key_indices(right)?;
        return Some(indices.into_iter().map(|index| Column::from(right.schema().qualified_field(index))).collect());
    };

    let key = primary_key_columns(table, right.schema());
    let needs_key = !is_bounded_file_table(table);
    if needs_key && key.is_empty() { None } else { Some(key) }
}

/// `table` is None for a view.
fn cannot_be_looked_up_error(table: Option<&CatalogTable>, span: SqlSpan) -> PlannerError {
    let subject = match table {
        Some(table) => format!("table `{}` with 'connector' = '{}'", table.name, table.connector_name()),
        None => "a view".into(),
    };
    let connectors: Vec<String> = ef_connectors::names(TableUse::LookedUp).map(|name| format!("'{name}'")).collect();
    let hint = format!(
        "accepted: FOR SYSTEM_TIME AS OF o.proc_time, where the left table has `proc_time AS PROCTIME()`, with a \
         table on {}, or with one that has a PRIMARY KEY (the newest row of each key is joined), or with bounded \
         files, or a view that selects all keys of its GROUP BY; or as of the column of a WATERMARK of the left \
         table, to join the version valid at that time",
        connectors.join(" or ")
    );
    PlannerError::new(format!("{subject} cannot be looked up"), span).hint(hint)
}

/// Whether the table is a bounded set of files. FOR SYSTEM_TIME AS OF accepts such a table without a primary key, and
/// then joins all its rows.
fn is_bounded_file_table(table: &CatalogTable) -> bool {
    table.connector_name() == "filesystem" && !table.options.contains_key("source.monitor-interval")
}

/// The primary key columns of a table that is scanned directly.
fn primary_key_columns(table: &CatalogTable, schema: &DFSchema) -> Vec<Column> {
    let key = table.primary_key.iter().filter_map(|name| schema.index_of_column_by_name(None, name));
    key.map(|index| Column::from(schema.qualified_field(index))).collect()
}

/// The positions of the columns that identify a row of a view: the keys of its GROUP BY, or the PRIMARY KEY of the
/// table that it selects from. None: the view has no key, or does not select all of it.
fn unique_key_indices(plan: &LogicalPlan) -> Option<Vec<usize>> {
    match plan {
        LogicalPlan::Aggregate(group) if !group.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) => {
            Some((0..group.group_expr.len()).collect())
        }
        LogicalPlan::SubqueryAlias(alias) => unique_key_indices(&alias.input),
        // Only a changelog retracts the old row of a key whose new row fails the condition.
        LogicalPlan::Filter(filter) if emits_retractions(&filter.input) => unique_key_indices(&filter.input),
        LogicalPlan::Projection(projection) => unique_key_indices(&projection.input)?
            .into_iter()
            .map(|index| find_output_index(projection, index))
            .collect(),
        _ => {
            let key = &scanned_table(plan)?.primary_key;
            let columns = key.iter().map(|name| plan.schema().index_of_column_by_name(None, name));
            columns.collect::<Option<Vec<usize>>>().filter(|key| !key.is_empty())
        }
    }
}

/// The position at which a projection selects an input column unchanged.
fn find_output_index(projection: &Projection, input_index: usize) -> Option<usize> {
    projection.expr.iter().position(|expr| {
        let expr = if let Expr::Alias(alias) = expr { &alias.expr } else { expr };
        let Expr::Column(column) = expr else { return false };
        projection.input.schema().maybe_index_of_column(column) == Some(input_index)
    })
}

/// Whether an update of one of the plan's rows retracts the old row.
fn emits_retractions(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(_) => true,
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) | LogicalPlan::Projection(_) => {
            emits_retractions(plan.inputs()[0])
        }
        _ => scanned_table(plan).is_some_and(CatalogTable::has_snapshot_scan_mode),
    }
}

/// Checks Flink's rule that a lookup join uses the processing-time attribute of its left side.
fn check_lookup_uses_processing_time(join: &Join, marker: &Expr) -> Result<(), PlannerError> {
    const ACCEPTED: &str =
        "accepted: FOR SYSTEM_TIME AS OF o.proc_time, where the left table has `proc_time AS PROCTIME()`";
    let Some((Expr::Column(column), &AsOfMarker { span, .. })) = as_marker_call(marker) else {
        let message = "FOR SYSTEM_TIME AS OF an expression is not supported";
        return Err(PlannerError::new(message, SqlSpan::UNKNOWN).hint(ACCEPTED));
    };

    let reject =
        |problem: String| Err(PlannerError::new(format!("FOR SYSTEM_TIME AS OF {problem}"), span).hint(ACCEPTED));
    let Some(index) = join.left.schema().maybe_index_of_column(column) else {
        return reject(format!("`{}`, which is not a column of the left side of the join", column.flat_name()));
    };

    match column_time_attribute(&join.left, index) {
        Ok(TimeAttributeKind::Processing) => Ok(()),
        Ok(TimeAttributeKind::Event) => {
            reject(format!("`{}`, which is event time: a lookup join needs a processing-time attribute", column.name))
        }
        Err(reason) => reject(format!("`{}`, which is not a time attribute: {reason}", column.name)),
    }
}

/// A placeholder scalar function that carries the time of FOR SYSTEM_TIME AS OF in a join condition. It exists only
/// during planning.
#[derive(Debug, PartialEq, Eq, Hash)]
struct AsOfMarker {
    span: SqlSpan,
    /// The position of the table in the SQL.
    table_span: SqlSpan,
    name: String,
    signature: Signature,
}

impl ScalarUDFImpl for AsOfMarker {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _args: &[Arrow]) -> Result<Arrow> {
        Ok(Arrow::Boolean)
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(DataFusionError::Internal(
            "the planner's marker call for the FOR SYSTEM_TIME AS OF time cannot be evaluated".into(),
        ))
    }
}
