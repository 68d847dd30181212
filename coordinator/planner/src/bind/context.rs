//! The context for DataFusion's SQL planner while it plans one statement: the catalog's tables and views, functions,
//! types, and Flink's rules for operators and field access.

use super::relation::TableCalls;
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::{LIBRARY, core};
use crate::logical::catalog::{PlannerTable, SqlCatalog};
use crate::logical::precision;
use crate::logical::{lookup, opaque, udf, using, window_functions};
use crate::optimize::OPTIONS;
use crate::rewrite::call::{ADD_MILLIS, ADD_TIME};
use crate::rewrite::name_spans::NameSpans;
use crate::rewrite::table_call::TableCall;
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan, near};
use crate::text::types::{FlinkTypes, closed};
use arrow_schema::{DataType as Arrow, Field, Fields, SchemaRef, TimeUnit};
use datafusion_common::config::ConfigOptions;
use datafusion_common::{Column, DFSchema, Result, ScalarValue, TableReference, plan_err};
use datafusion_expr::expr::AggregateFunction;
use datafusion_expr::planner::{
    ContextProvider, ExprPlanner, PlannerResult, RawAggregateExpr, RawBinaryExpr, RawFieldAccessExpr, RelationPlanner,
    TypePlanner,
};
use datafusion_expr::{
    AggregateUDF, Cast, Expr, ExprSchemable, GetFieldAccess, HigherOrderUDF, LogicalPlan, ScalarUDF, TableSource,
    WindowUDF,
};
use datafusion_sql::sqlparser::ast::BinaryOperator;
use ef_proto::function::Builtin;
use std::borrow::Cow;
use std::sync::Arc;

/// The tables, views, functions and types that DataFusion's SQL planner can look up while it plans one statement.
pub struct StatementContext<'a> {
    catalog: &'a SqlCatalog,
    places: &'a NameSpans,
    relations: Vec<Arc<dyn RelationPlanner>>,
    expressions: Vec<Arc<dyn ExprPlanner>>,
}

impl<'a> StatementContext<'a> {
    pub fn new(catalog: &'a SqlCatalog, calls: Vec<TableCall>, places: &'a NameSpans) -> StatementContext<'a> {
        let relations: Vec<Arc<dyn RelationPlanner>> = vec![Arc::new(TableCalls {
            calls,
            models: catalog.models.clone(),
            tables: catalog.tables.clone(),
            zone: catalog.zone.clone(),
        })];
        StatementContext { catalog, places, relations, expressions: vec![Arc::new(FlinkExpressions)] }
    }
}

impl ContextProvider for StatementContext<'_> {
    fn get_table_source(&self, name: TableReference) -> Result<Arc<dyn TableSource>> {
        let TableReference::Bare { table } = &name else {
            return plan_err!("`{name}` is not a plain name: there are no catalogs and databases");
        };
        if let Some(table) = self.catalog.tables.get(table.as_ref()) {
            return Ok(Arc::new(PlannerTable::new(table.clone())));
        }
        if let Some(view) = self.catalog.views.get(table.as_ref()) {
            return Ok(Arc::new(ViewSource { plan: view.plan.clone() }));
        }
        let known = self.catalog.tables.keys().chain(self.catalog.views.keys()).map(String::as_str);
        let error = PlannerError::new(format!("table `{table}` does not exist"), self.places.table(table));
        Err(error.hint(near(table, known)).into())
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        &self.expressions
    }

    fn get_relation_planners(&self) -> &[Arc<dyn RelationPlanner>] {
        &self.relations
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        Some(Arc::new(FlinkTypes))
    }

    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        LIBRARY
            .scalars
            .get(name)
            .cloned()
            .or_else(|| opaque::by_name(name))
            .or_else(|| lookup::by_name(name))
            .or_else(|| using::by_name(name))
            .or_else(|| udf::scalar(name, &self.catalog.functions))
    }

    fn get_higher_order_meta(&self, _name: &str) -> Option<Arc<HigherOrderUDF>> {
        None
    }

    fn get_aggregate_meta(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        LIBRARY.aggregates.get(name).cloned().or_else(|| udf::aggregate(name, &self.catalog.functions))
    }

    fn get_window_meta(&self, name: &str) -> Option<Arc<WindowUDF>> {
        window_functions::by_name(name)
    }

    fn get_variable_type(&self, _names: &[String]) -> Option<Arrow> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        &OPTIONS
    }

    fn udf_names(&self) -> Vec<String> {
        LIBRARY.scalars.keys().cloned().collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        vec![]
    }

    fn udaf_names(&self) -> Vec<String> {
        LIBRARY.aggregates.keys().cloned().collect()
    }

    fn udwf_names(&self) -> Vec<String> {
        vec![]
    }
}

/// A SQL view as a DataFusion table source. A scan of the view is replaced by the view's plan.
struct ViewSource {
    plan: Arc<LogicalPlan>,
}

impl TableSource for ViewSource {
    fn schema(&self) -> SchemaRef {
        Arc::new(self.plan.schema().as_arrow().clone())
    }

    fn get_logical_plan(&self) -> Option<Cow<'_, LogicalPlan>> {
        Some(Cow::Borrowed(&self.plan))
    }
}

/// Plans operators and field access by Flink's rules where DataFusion's differ.
#[derive(Debug)]
struct FlinkExpressions;

impl ExprPlanner for FlinkExpressions {
    /// Decimals get Flink's precision and scale, and a string compared with a number is cast to a number. Incompatible
    /// operands are an error at the column's position.
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let RawBinaryExpr { op, left, mut right } = expr;
        let (op, adds_time) = match op {
            BinaryOperator::Custom(name) if name == ADD_MILLIS => {
                right = precision::mark_millis(right);
                (BinaryOperator::Plus, true)
            }
            BinaryOperator::Custom(name) if name == ADD_TIME => (BinaryOperator::Plus, true),
            op => (op, false),
        };

        let original = |left, right| Ok(PlannerResult::Original(RawBinaryExpr { op: op.clone(), left, right }));
        let (Ok(l), Ok(r)) = (left.get_type(schema), right.get_type(schema)) else { return original(left, right) };
        let arithmetic = core_operator(&op).is_some();
        let comparison = matches!(
            op,
            BinaryOperator::Eq
                | BinaryOperator::NotEq
                | BinaryOperator::Lt
                | BinaryOperator::LtEq
                | BinaryOperator::Gt
                | BinaryOperator::GtEq
        );

        let refuse = |hint: &str| {
            let text = |arrow: &Arrow| closed(arrow).map_or(arrow.to_string(), |ty| ty.to_string());
            let at =
                [&left, &right].map(span_of).into_iter().filter(SqlSpan::is_known).min().unwrap_or(SqlSpan::UNKNOWN);
            let error = PlannerError::new(format!("`{op}` between {} and {} is not supported", text(&l), text(&r)), at);
            Err(error.hint(hint).into())
        };

        if comparison {
            match (&l, &r) {
                (Arrow::Decimal128(..), number) if number.is_integer() => {
                    return original(left, exact(right, number));
                }
                (number, Arrow::Decimal128(..)) if number.is_integer() => {
                    return original(exact(left, number), right);
                }
                // The common type is DOUBLE, because no decimal covers the range of a double.
                (Arrow::Decimal128(..), float) | (float, Arrow::Decimal128(..)) if float.is_floating() => {
                    return original(cast(left, &Arrow::Float64), cast(right, &Arrow::Float64));
                }
                (Arrow::Date32, Arrow::Timestamp(_, None)) => return original(cast(left, &r), right),
                (Arrow::Timestamp(_, None), Arrow::Date32) => return original(left, cast(right, &l)),
                _ => {}
            }
        }

        if let Some(operator) = core_operator(&op) {
            let planned = |left, right| Ok(PlannerResult::Planned(core(operator, vec![left, right])));
            let number = |ty: &Arrow| matches!(ty, Arrow::Decimal128(..)) || ty.is_integer();
            let plus_or_minus = matches!(operator, Builtin::Plus | Builtin::Minus);
            match (&l, &r) {
                // Both operands are exact and at least one is a decimal: use Flink's precision and scale for the result.
                (Arrow::Decimal128(..), other) | (other, Arrow::Decimal128(..)) if number(other) => {
                    return planned(written(left), written(right));
                }
                (Arrow::Decimal128(..), Arrow::Float32) | (Arrow::Float32, Arrow::Decimal128(..)) => {
                    return original(cast(left, &Arrow::Float64), cast(right, &Arrow::Float64));
                }
                (Arrow::Interval(_), by) | (by, Arrow::Interval(_))
                    if operator == Builtin::Times && by.is_integer() =>
                {
                    return planned(left, right);
                }
                // In Flink a date plus an interval is a date, moved by whole days; but TIMESTAMPADD(HOUR, …) gives a
                // timestamp.
                (Arrow::Date32, Arrow::Interval(_)) if plus_or_minus => {
                    let gives_time = if since(PlannerEdition::Second) { adds_time } else { !whole_days(&right) };
                    if gives_time {
                        return original(cast(left, &Arrow::Timestamp(TimeUnit::Millisecond, None)), right);
                    }
                    return planned(left, right);
                }
                (Arrow::Interval(_), Arrow::Date32) if operator == Builtin::Plus => {
                    if since(PlannerEdition::Second) || whole_days(&left) {
                        return planned(left, right);
                    }
                    return original(left, cast(right, &Arrow::Timestamp(TimeUnit::Millisecond, None)));
                }
                (Arrow::Time32(_), Arrow::Interval(_)) if plus_or_minus => return planned(left, right),
                (Arrow::Interval(_), Arrow::Time32(_)) if operator == Builtin::Plus => return planned(left, right),
                _ => {}
            }
        }

        if op == BinaryOperator::StringConcat
            && [&l, &r]
                .into_iter()
                .all(|ty| ty.is_numeric() || matches!(kind(ty), TypeFamily::Boolean | TypeFamily::Time))
        {
            return refuse("accepted: strings, as in CAST(x AS STRING) || 'a'");
        }

        if comparison {
            match (&l, &r) {
                (Arrow::Utf8, number) if number.is_numeric() => return original(cast(left, number), right),
                (number, Arrow::Utf8) if number.is_numeric() => return original(left, cast(right, number)),
                (l, r) if kind(l) != kind(r) && kind(l) != TypeFamily::Any && kind(r) != TypeFamily::Any => {
                    return refuse("accepted: values of one kind, such as two numbers; CAST one of them");
                }
                _ => {}
            }
        }

        if arithmetic {
            match (&l, &r) {
                (Arrow::Timestamp(..), Arrow::Timestamp(..)) => {
                    return refuse("accepted: TIMESTAMPDIFF(SECOND, earlier, later)");
                }
                (Arrow::Utf8 | Arrow::Boolean, _) | (_, Arrow::Utf8 | Arrow::Boolean) => {
                    return refuse(
                        "accepted: numbers, or a time and an INTERVAL; CAST a string, join strings with `||`",
                    );
                }
                (Arrow::Timestamp(..) | Arrow::Date32, number) | (number, Arrow::Timestamp(..) | Arrow::Date32)
                    if number.is_numeric() =>
                {
                    return refuse("accepted: a time and an INTERVAL, as in ts + INTERVAL '5' SECOND");
                }
                _ => {}
            }
        }
        original(left, right)
    }

    /// Plans an access to a nested value: `row.field`, `array[position]` or `map[key]`.
    fn plan_field_access(
        &self,
        expr: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let RawFieldAccessExpr { field_access, expr } = expr;
        let element = |key: Expr, expr: Expr| core(Builtin::ElementAt, vec![expr, key]);
        let planned = match field_access {
            GetFieldAccess::NamedStructField { name } => match expr.get_type(schema)? {
                Arrow::Struct(fields) => {
                    if let ScalarValue::Utf8(Some(name)) = &name {
                        find_field(&expr.schema_name().to_string(), &fields, name)?;
                    }
                    field(expr, name)
                }
                _ => element(Expr::Literal(name, None), expr),
            },
            GetFieldAccess::ListIndex { key } => element(*key, expr),
            GetFieldAccess::ListRange { .. } => return plan_err!("a slice of an array is not supported"),
        };
        Ok(PlannerResult::Planned(planned))
    }

    fn plan_compound_identifier(
        &self,
        root: &Field,
        qualifier: Option<&TableReference>,
        nested: &[String],
    ) -> Result<PlannerResult<Vec<Expr>>> {
        let mut expr = Expr::Column(Column::from((qualifier, root)));
        let mut at = root;
        for name in nested {
            if let Arrow::Struct(fields) = at.data_type() {
                at = find_field(at.name(), fields, name)?;
            }
            expr = field(expr, ScalarValue::from(name.as_str()));
        }
        Ok(PlannerResult::Planned(expr))
    }

    fn plan_array_literal(&self, exprs: Vec<Expr>, _schema: &DFSchema) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(array(exprs)))
    }

    fn plan_make_map(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        let mut keys = Vec::new();
        let mut values = Vec::new();
        for (i, arg) in args.into_iter().enumerate() {
            if i % 2 == 0 { keys.push(arg) } else { values.push(arg) }
        }
        match LIBRARY.scalars.get("map") {
            Some(map) => Ok(PlannerResult::Planned(map.call(vec![array(keys), array(values)]))),
            None => plan_err!("MAP[…] is not supported"),
        }
    }

    fn plan_struct_literal(&self, args: Vec<Expr>, _named: bool) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(core(Builtin::MakeRow, args)))
    }

    /// COUNT(*) and COUNT() count the constant 1, as DataFusion's rules expect.
    #[expect(deprecated)]
    fn plan_aggregate(&self, mut expr: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        let star = expr.args.is_empty() || matches!(expr.args.as_slice(), [Expr::Wildcard { .. }]);
        if expr.func.name() != "count" || !star {
            return Ok(PlannerResult::Original(expr));
        }

        expr.args = vec![Expr::Literal(ScalarValue::Int64(Some(1)), None)];
        let RawAggregateExpr { func, args, distinct, filter, order_by, null_treatment } = expr;
        Ok(PlannerResult::Planned(Expr::AggregateFunction(AggregateFunction::new_udf(
            func,
            args,
            distinct,
            filter,
            order_by,
            null_treatment,
        ))))
    }
}

/// Finds a field of a ROW. The error message has a form from which [`NameSpans`] can derive the position.
fn find_field<'a>(row: &str, fields: &'a Fields, name: &str) -> Result<&'a Field> {
    fields.iter().find(|field| field.name() == name).map(AsRef::as_ref).ok_or_else(|| {
        let error = PlannerError::new(format!("`{row}` has no field `{name}`"), SqlSpan::UNKNOWN);
        error.hint(near(name, fields.iter().map(|field| field.name().as_str()))).into()
    })
}

fn field(expr: Expr, name: ScalarValue) -> Expr {
    datafusion_functions::core::get_field().call(vec![expr, Expr::Literal(name, None)])
}

fn array(items: Vec<Expr>) -> Expr {
    core(Builtin::MakeArray, items)
}

/// The built-in function that replaces a SQL operator, such as `/`, whose result type in DataFusion differs from Flink's.
fn core_operator(op: &BinaryOperator) -> Option<Builtin> {
    Some(match op {
        BinaryOperator::Plus => Builtin::Plus,
        BinaryOperator::Minus => Builtin::Minus,
        BinaryOperator::Multiply => Builtin::Times,
        BinaryOperator::Divide => Builtin::Divide,
        BinaryOperator::Modulo => Builtin::Modulo,
        _ => return None,
    })
}

/// Gives a decimal literal the precision it was written with: DataFusion does not count the zero before the point.
fn written(expr: Expr) -> Expr {
    match expr {
        Expr::Literal(ScalarValue::Decimal128(value, precision, scale), metadata)
            if scale > 0 && precision == scale as u8 && precision < 38 =>
        {
            Expr::Literal(ScalarValue::Decimal128(value, precision + 1, scale), metadata)
        }
        other => other,
    }
}

/// Whether an interval consists of whole days or months. The literal's unit is no longer known, so 24 hours count as a day.
fn whole_days(interval: &Expr) -> bool {
    const NANOS_PER_DAY: i64 = 86_400_000_000_000;
    match interval {
        Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(by)), _) => by.nanoseconds % NANOS_PER_DAY == 0,
        Expr::ScalarFunction(call) => call.args.iter().any(whole_days),
        Expr::Negative(inner) => whole_days(inner),
        Expr::Cast(cast) => whole_days(&cast.expr),
        Expr::BinaryExpr(both) => whole_days(&both.left) && whole_days(&both.right),
        _ => false,
    }
}

fn cast(expr: Expr, to: &Arrow) -> Expr {
    Expr::Cast(Cast::new(Box::new(expr), to.clone()))
}

/// Casts an integer to the DECIMAL with its type's precision (Flink's rule), so that results get no extra digits.
fn exact(expr: Expr, ty: &Arrow) -> Expr {
    let digits = match ty {
        Arrow::Int8 | Arrow::UInt8 => 3,
        Arrow::Int16 | Arrow::UInt16 => 5,
        Arrow::Int32 | Arrow::UInt32 => 10,
        Arrow::UInt64 => 20,
        _ => 19,
    };
    cast(expr, &Arrow::Decimal128(digits, 0))
}

/// A family of SQL types whose values can be compared with each other.
#[derive(PartialEq)]
enum TypeFamily {
    Number,
    Boolean,
    Bytes,
    Time,
    Nested,
    /// Comparable with any family: NULLs, strings (which are cast to the other operand's type), and types that
    /// DataFusion checks itself.
    Any,
}

fn kind(ty: &Arrow) -> TypeFamily {
    match ty {
        ty if ty.is_numeric() => TypeFamily::Number,
        Arrow::Boolean => TypeFamily::Boolean,
        Arrow::Binary => TypeFamily::Bytes,
        Arrow::Timestamp(..) | Arrow::Date32 => TypeFamily::Time,
        Arrow::Struct(_) | Arrow::List(_) | Arrow::Map(..) => TypeFamily::Nested,
        _ => TypeFamily::Any,
    }
}
