//! `JOIN t FOR SYSTEM_TIME AS OF o.proc_time AS d ON …` between the syntax tree and the logical plan.
//!
//! DataFusion's planner ignores FOR SYSTEM_TIME. So the rewrite of the syntax tree adds the time to the join's
//! condition, as a marked call ([`mark`]) whose column is resolved like any other. [`resolve`] removes the call from the
//! planned join and checks its column. The right side of the join then scans a [`LookupSource`]: the optimizer treats it
//! as any other join, and lowering recognises it by that source.

use super::as_of;
use super::catalog::{Table, scanned};
use super::time::{Attribute, attribute};
use crate::planner::text::build;
use crate::planner::text::diagnose::from_datafusion;
use crate::planner::text::error::{PlannerError, Span};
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
use ef_connectors::connector::Use;
use std::hash::Hash;
use std::sync::Arc;

/// The prefix of the marked call's name; the places of the call and of the table follow.
const PREFIX: &str = "__as_of ";

/// A table as the right side of a lookup join.
#[derive(Debug)]
pub struct LookupSource {
    pub table: Arc<Table>,
    schema: SchemaRef,
}

impl LookupSource {
    pub fn new(table: Arc<Table>) -> LookupSource {
        let schema = table.schema().to_arrow();
        LookupSource { table, schema }
    }
}

impl TableSource for LookupSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

/// The condition of a join, extended by the time of FOR SYSTEM_TIME AS OF. `table`: the place of the table.
pub fn mark(condition: ast::Expr, time: ast::Expr, span: Span, table: Span) -> ast::Expr {
    let place = |span: Span| format!("{} {} {} {}", span.line, span.column, span.end_line, span.end_column);
    let name = format!("{PREFIX}{} {}", place(span), place(table));
    let call = build::call(Ident::with_quote('`', name), vec![time]);
    ast::Expr::BinaryOp {
        left: Box::new(call),
        op: BinaryOperator::And,
        right: Box::new(ast::Expr::Nested(Box::new(condition))),
    }
}

/// The function of a name that [`mark`] made.
pub fn by_name(name: &str) -> Option<Arc<ScalarUDF>> {
    let places: Vec<u64> = name.strip_prefix(PREFIX)?.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
    let span = |places: &[u64]| match *places {
        [line, column, end_line, end_column] => Some(Span { line, column, end_line, end_column }),
        _ => None,
    };
    let (span, table) = (span(places.get(..4)?)?, span(places.get(4..)?)?);
    let signature = Signature::any(1, Volatility::Volatile);
    Some(Arc::new(ScalarUDF::from(AsOf { span, table, name: name.into(), signature })))
}

/// Checks the times of all lookup joins of a plan that SQL has just become, and takes them out of the conditions.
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
    resolved.map(|resolved| resolved.data).map_err(|error| from_datafusion(error, Span::UNKNOWN))
}

/// The call's argument and place.
fn of(expr: &Expr) -> Option<(&Expr, &AsOf)> {
    let Expr::ScalarFunction(ScalarFunction { func, args }) = expr else { return None };
    Some((args.first()?, func.inner().downcast_ref()?))
}

/// Whether the right side of a join is a server outside.
fn is_looked_up(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(scan) => scan.source.downcast_ref::<LookupSource>().is_some(),
        LogicalPlan::SubqueryAlias(alias) => is_looked_up(&alias.input),
        _ => false,
    }
}

/// The event time whose version is joined. None: the newest version, and then the primary key of the table.
fn versioned(join: &Join, time: &Expr) -> std::result::Result<(Option<Column>, Vec<Column>, Span), PlannerError> {
    let Some((Expr::Column(column), &AsOf { span, table: table_at, .. })) = of(time) else {
        return Err(PlannerError::new("FOR SYSTEM_TIME AS OF an expression", Span::UNKNOWN));
    };
    let index = join.left.schema().maybe_index_of_column(column);
    let found = index.map(|index| attribute(&join.left, index));
    if let Some(Ok(Attribute::Event)) = found {
        return Ok((Some(column.clone()), vec![], span));
    }
    let table = match join.right.as_ref() {
        LogicalPlan::SubqueryAlias(alias) => scanned(&alias.input),
        other => scanned(other),
    };
    let key = table.map(|table| primary_key(table, join.right.schema())).unwrap_or_default();
    if found == Some(Ok(Attribute::Processing)) && (!key.is_empty() || table.is_some_and(is_file)) {
        return Ok((None, key, span));
    }
    let what = match table {
        Some(table) => format!("table `{}` with 'connector' = '{}'", table.name, table.connector()),
        None => "a view".into(),
    };
    let known: Vec<String> = ef_connectors::names(Use::LookedUp).map(|known| format!("'{known}'")).collect();
    let hint = format!(
        "accepted: FOR SYSTEM_TIME AS OF o.proc_time, where the left table has `proc_time AS PROCTIME()`, with a table on {}, or \
         with one that has a PRIMARY KEY, of which the newest rows count, or with files that end; or as of the column of a \
         WATERMARK of the left table, for the version that was there",
        known.join(" or ")
    );
    Err(PlannerError::new(format!("{what} cannot be looked up"), table_at).hint(hint))
}

/// Files that are read once: without a primary key all their rows count.
fn is_file(table: &Table) -> bool {
    table.connector() == "filesystem" && !table.options.contains_key("source.monitor-interval")
}

/// Columns of a table that is read as it is.
fn primary_key(table: &Table, schema: &DFSchema) -> Vec<Column> {
    let key = table.primary_key.iter().filter_map(|name| schema.index_of_column_by_name(None, name));
    key.map(|index| Column::from(schema.qualified_field(index))).collect()
}

/// Flink's rule: the processing-time attribute of the left side.
fn check(join: &Join, time: &Expr) -> Result<(), PlannerError> {
    const ACCEPTED: &str =
        "accepted: FOR SYSTEM_TIME AS OF o.proc_time, where the left table has `proc_time AS PROCTIME()`";
    let Some((Expr::Column(column), &AsOf { span, .. })) = of(time) else {
        return Err(PlannerError::new("FOR SYSTEM_TIME AS OF an expression", Span::UNKNOWN).hint(ACCEPTED));
    };
    let wrong = |what: String| Err(PlannerError::new(format!("FOR SYSTEM_TIME AS OF {what}"), span).hint(ACCEPTED));
    let Some(index) = join.left.schema().maybe_index_of_column(column) else {
        return wrong(format!("`{}`, which is no column of the left side of the join", column.flat_name()));
    };
    match attribute(&join.left, index) {
        Ok(Attribute::Processing) => Ok(()),
        Ok(Attribute::Event) => {
            wrong(format!("`{}`, which is event time: a lookup join needs a processing-time attribute", column.name))
        }
        Err(reason) => wrong(format!("`{}`, which is not a time attribute: {reason}", column.name)),
    }
}

/// The call, while the plan is made.
#[derive(Debug, PartialEq, Eq, Hash)]
struct AsOf {
    span: Span,
    /// The place of the table.
    table: Span,
    name: String,
    signature: Signature,
}

impl ScalarUDFImpl for AsOf {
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
        Err(DataFusionError::Internal("the time of a lookup join is no value".into()))
    }
}
