//! `JOIN t FOR SYSTEM_TIME AS OF o.proc_time AS d ON …` between the syntax tree and the logical plan.
//!
//! DataFusion's planner ignores FOR SYSTEM_TIME. So the rewrite of the syntax tree adds the time to the join's
//! condition, as a marked call ([`mark`]) whose column is resolved like any other. [`resolve`] removes the call from the
//! planned join and checks its column. The right side of the join then scans a [`LookupSource`]: the optimizer treats it
//! as any other join, and lowering recognises it by that source.

use super::as_of;
use super::catalog::{CatalogTable, scanned};
use super::time::{TimeAttributeKind, attribute};
use crate::text::build;
use crate::text::diagnose::from_datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use arrow_schema::{DataType as Arrow, SchemaRef};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, DataFusionError, Result};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{
    ColumnarValue, Expr, Join, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TableSource,
    Volatility,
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

/// Adds the time of FOR SYSTEM_TIME AS OF to a join condition as a marker call. `table` is the table's position in the SQL.
pub fn mark(condition: ast::Expr, time: ast::Expr, span: SqlSpan, table: SqlSpan) -> ast::Expr {
    let place = |span: SqlSpan| format!("{} {} {} {}", span.line, span.column, span.end_line, span.end_column);
    let name = format!("{PREFIX}{} {}", place(span), place(table));
    let call = build::call(Ident::with_quote('`', name), vec![time]);
    ast::Expr::BinaryOp {
        left: Box::new(call),
        op: BinaryOperator::And,
        right: Box::new(ast::Expr::Nested(Box::new(condition))),
    }
}

/// Looks up the FOR SYSTEM_TIME AS OF marker function by the name that [`mark`] generated.
pub fn by_name(name: &str) -> Option<Arc<ScalarUDF>> {
    let places: Vec<u64> = name.strip_prefix(PREFIX)?.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
    let span = |places: &[u64]| match *places {
        [line, column, end_line, end_column] => Some(SqlSpan { line, column, end_line, end_column }),
        _ => None,
    };
    let (span, table) = (span(places.get(..4)?)?, span(places.get(4..)?)?);
    let signature = Signature::any(1, Volatility::Volatile);
    Some(Arc::new(ScalarUDF::from(AsOfMarker { span, table, name: name.into(), signature })))
}

/// Validates the FOR SYSTEM_TIME AS OF time of each join in a freshly built plan, and removes the marker calls that
/// carried these times in the join conditions.
pub fn resolve(plan: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let resolved = plan.transform_up_with_subqueries(|plan| match plan {
        LogicalPlan::Join(join) => {
            let Some(filter) = &join.filter else { return Ok(Transformed::no(LogicalPlan::Join(join))) };
            let (times, conditions): (Vec<Expr>, Vec<Expr>) =
                split_conjunction_owned(filter.clone()).into_iter().partition(|conjunct| of(conjunct).is_some());
            if times.is_empty() {
                return Ok(Transformed::no(LogicalPlan::Join(join)));
            }
            if !is_looked_up(&join.right) {
                let (time, key, span) = versioned(&join, &times[0])?;
                return as_of::node(join, time, key, conditions, span).map(Transformed::yes);
            }
            times.iter().try_for_each(|time| check(&join, time))?;
            Ok(Transformed::yes(LogicalPlan::Join(Join { filter: conjunction(conditions), ..join })))
        }
        other => Ok(Transformed::no(other)),
    });
    resolved.map(|resolved| resolved.data).map_err(|error| from_datafusion(error, SqlSpan::UNKNOWN))
}

/// If `expr` is a FOR SYSTEM_TIME AS OF marker call, returns its time argument and the marker with its SQL positions.
fn of(expr: &Expr) -> Option<(&Expr, &AsOfMarker)> {
    let Expr::ScalarFunction(ScalarFunction { func, args }) = expr else { return None };
    Some((args.first()?, func.inner().downcast_ref()?))
}

/// Whether the right side of a join is a lookup in an external server.
fn is_looked_up(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(scan) => scan.source.downcast_ref::<LookupSource>().is_some(),
        LogicalPlan::SubqueryAlias(alias) => is_looked_up(&alias.input),
        _ => false,
    }
}

/// For a temporal join, returns the event time column that selects the row version to join. If there is none, the
/// newest version is joined, and the table's primary key is returned instead.
fn versioned(join: &Join, time: &Expr) -> std::result::Result<(Option<Column>, Vec<Column>, SqlSpan), PlannerError> {
    let Some((Expr::Column(column), &AsOfMarker { span, table: table_at, .. })) = of(time) else {
        return Err(PlannerError::new("FOR SYSTEM_TIME AS OF an expression is not supported", SqlSpan::UNKNOWN));
    };

    let index = join.left.schema().maybe_index_of_column(column);
    let found = index.map(|index| attribute(&join.left, index));
    if let Some(Ok(TimeAttributeKind::Event)) = found {
        return Ok((Some(column.clone()), vec![], span));
    }

    let table = match join.right.as_ref() {
        LogicalPlan::SubqueryAlias(alias) => scanned(&alias.input),
        other => scanned(other),
    };
    let key = match table {
        Some(table) => Some(primary_key(table, join.right.schema())).filter(|key| !key.is_empty() || is_file(table)),
        None => {
            let column = |index| Column::from(join.right.schema().qualified_field(index));
            view_key(&join.right).map(|key| key.into_iter().map(column).collect())
        }
    };

    if let (Some(Ok(TimeAttributeKind::Processing)), Some(key)) = (found, key) {
        return Ok((None, key, span));
    }

    let what = match table {
        Some(table) => format!("table `{}` with 'connector' = '{}'", table.name, table.connector()),
        None => "a view".into(),
    };
    let known: Vec<String> = ef_connectors::names(TableUse::LookedUp).map(|known| format!("'{known}'")).collect();
    let hint = format!(
        "accepted: FOR SYSTEM_TIME AS OF o.proc_time, where the left table has `proc_time AS PROCTIME()`, \
         with a table on {}, or with one that has a PRIMARY KEY (the newest row of each key is joined), or \
         with bounded files, or a view that selects all keys of its GROUP BY; or as of the column of a WATERMARK of the left table, to join the version valid \
         at that time",
        known.join(" or ")
    );
    Err(PlannerError::new(format!("{what} cannot be looked up"), table_at).hint(hint))
}

/// Whether the table is a bounded set of files. FOR SYSTEM_TIME AS OF accepts such a table without a primary key, and
/// then joins all its rows.
fn is_file(table: &CatalogTable) -> bool {
    table.connector() == "filesystem" && !table.options.contains_key("source.monitor-interval")
}

/// The primary key columns of a table that is scanned directly.
fn primary_key(table: &CatalogTable, schema: &DFSchema) -> Vec<Column> {
    let key = table.primary_key.iter().filter_map(|name| schema.index_of_column_by_name(None, name));
    key.map(|index| Column::from(schema.qualified_field(index))).collect()
}

/// The positions of the columns that identify a row of a view: the keys of its GROUP BY, or the PRIMARY KEY of the table that
/// it selects from. None: the view has no key, or does not select all of it.
fn view_key(plan: &LogicalPlan) -> Option<Vec<usize>> {
    match plan {
        LogicalPlan::Aggregate(group) if !group.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) => {
            Some((0..group.group_expr.len()).collect())
        }
        LogicalPlan::SubqueryAlias(alias) => view_key(&alias.input),
        // Only a changelog retracts the old row of a key whose new row fails the condition.
        LogicalPlan::Filter(filter) if retracts(&filter.input) => view_key(&filter.input),
        LogicalPlan::Projection(projection) => {
            let is_column = |expr: &Expr, index: usize| {
                let expr = if let Expr::Alias(alias) = expr { &alias.expr } else { expr };
                matches!(expr, Expr::Column(column) if projection.input.schema().maybe_index_of_column(column) == Some(index))
            };
            let selected = |index| projection.expr.iter().position(|expr| is_column(expr, index));
            view_key(&projection.input)?.into_iter().map(selected).collect()
        }
        _ => {
            let key = &scanned(plan)?.primary_key;
            let columns = key.iter().map(|name| plan.schema().index_of_column_by_name(None, name));
            columns.collect::<Option<Vec<usize>>>().filter(|key| !key.is_empty())
        }
    }
}

/// Whether an update of one of the plan's rows retracts the old row.
fn retracts(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(_) => true,
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) | LogicalPlan::Projection(_) => {
            retracts(plan.inputs()[0])
        }
        _ => scanned(plan).is_some_and(CatalogTable::is_snapshot),
    }
}

/// Checks Flink's rule that a lookup join uses the processing-time attribute of its left side.
fn check(join: &Join, time: &Expr) -> Result<(), PlannerError> {
    const ACCEPTED: &str =
        "accepted: FOR SYSTEM_TIME AS OF o.proc_time, where the left table has `proc_time AS PROCTIME()`";
    let Some((Expr::Column(column), &AsOfMarker { span, .. })) = of(time) else {
        return Err(
            PlannerError::new("FOR SYSTEM_TIME AS OF an expression is not supported", SqlSpan::UNKNOWN).hint(ACCEPTED)
        );
    };

    let wrong = |what: String| Err(PlannerError::new(format!("FOR SYSTEM_TIME AS OF {what}"), span).hint(ACCEPTED));
    let Some(index) = join.left.schema().maybe_index_of_column(column) else {
        return wrong(format!("`{}`, which is not a column of the left side of the join", column.flat_name()));
    };

    match attribute(&join.left, index) {
        Ok(TimeAttributeKind::Processing) => Ok(()),
        Ok(TimeAttributeKind::Event) => {
            wrong(format!("`{}`, which is event time: a lookup join needs a processing-time attribute", column.name))
        }
        Err(reason) => wrong(format!("`{}`, which is not a time attribute: {reason}", column.name)),
    }
}

/// A placeholder scalar function that carries the time of FOR SYSTEM_TIME AS OF in a join condition. It exists only
/// during planning.
#[derive(Debug, PartialEq, Eq, Hash)]
struct AsOfMarker {
    span: SqlSpan,
    /// The position of the table in the SQL.
    table: SqlSpan,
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
