//! Binds `CREATE TABLE`: column types, computed columns expanded to expressions over the connector's columns, and the
//! watermark.

use super::context::StatementContext;
use crate::logical::catalog::{CatalogColumn, CatalogTable, ColumnKind, SqlCatalog, WatermarkClause};
use crate::logical::size;
use crate::optimize::coerce_and_simplify;
use crate::rewrite;
use crate::rewrite::name_spans::NameSpans;
use crate::statement::tree::{ColumnDefKind, CreateTable};
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::SpannedName;
use crate::text::types::from_arrow_type;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DFSchema, DataFusionError, ScalarValue};
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator};
use datafusion_sql::planner::{PlannerContext, SqlToRel};
use datafusion_sql::sqlparser::ast;
use ef_proto::connector::{DebeziumMetadata, SITE};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// The table that a statement declares.
pub fn bind_create_table(
    catalog: &SqlCatalog,
    statement: CreateTable,
    span: SqlSpan,
) -> Result<CatalogTable, PlannerError> {
    check_column_names(&statement)?;

    let mut scope = TableScope::new(catalog, &statement)?;
    let mut columns = Vec::with_capacity(statement.columns.len());
    for column in statement.columns {
        let name = column.name;
        let length_constraint = column.length_constraint;
        columns.push(match column.kind {
            ColumnDefKind::Physical(mut field) => {
                // The columns of a primary key are NOT NULL.
                field.nullable &= !statement.primary_key.iter().any(|key| key.text == field.name);
                CatalogColumn { field, length_constraint, kind: ColumnKind::Physical }
            }
            ColumnDefKind::Metadata { field, key, virtual_ } => {
                check_metadata_column(&name, &key, &field, &statement.options.values)?;
                CatalogColumn { field, length_constraint, kind: ColumnKind::Metadata { key, virtual_ } }
            }
            ColumnDefKind::Computed { expr, .. } if is_proctime_call(&expr) => {
                let field = Field::new(&name.text, DataType::TimestampLtz(TimestampUnit::Milli), false);
                CatalogColumn { field, length_constraint, kind: ColumnKind::Proctime }
            }
            ColumnDefKind::Computed { expr, span } => {
                let text = expr.to_string();
                let (expr, field) = scope.bind_computed_column(&name, *expr, span)?;
                CatalogColumn { field, length_constraint, kind: ColumnKind::Computed { expr, text } }
            }
        });
    }

    let watermark = match statement.watermark {
        Some((column, expr, span)) => Some(scope.bind_watermark(&columns, column, expr, span)?),
        None => None,
    };

    Ok(CatalogTable {
        name: statement.name.text,
        columns,
        watermark,
        primary_key: statement.primary_key.into_iter().map(|name| name.text).collect(),
        partitioned_by: statement.partitioned_by.into_iter().map(|name| name.text).collect(),
        options: statement.options.values,
        option_spans: statement.options.key_spans,
        span,
    })
}

/// Checks that the columns have distinct names, and that the other clauses name only these.
fn check_column_names(statement: &CreateTable) -> Result<(), PlannerError> {
    let mut names = HashSet::new();
    for column in &statement.columns {
        if !names.insert(column.name.text.as_str()) {
            let message = format!("column `{}` is declared twice", column.name.text);
            return Err(PlannerError::new(message, column.name.span));
        }
    }

    if statement.columns.is_empty() {
        return Err(PlannerError::new(format!("table `{}` has no columns", statement.name.text), statement.name.span));
    }

    let watermark_column = statement.watermark.as_ref().map(|(column, ..)| column);
    for name in statement.primary_key.iter().chain(&statement.partitioned_by).chain(watermark_column) {
        if !names.contains(name.text.as_str()) {
            return Err(name.not_found_error("column", names.iter().copied()));
        }
    }
    Ok(())
}

/// Checks that the connector provides this metadata key. Errors in the connector option itself are reported when the
/// table is used.
fn check_metadata_column(
    name: &SpannedName,
    key: &str,
    field: &Field,
    options: &BTreeMap<String, String>,
) -> Result<(), PlannerError> {
    let Some(connector) = options.get("connector") else { return Ok(()) };
    let Ok(implementation) = ef_connectors::find_connector(connector) else { return Ok(()) };

    let mut known_keys = implementation.info().metadata.to_vec();
    let format = options.get("value.format").or(options.get("format"));
    if connector == "kafka" && format.is_some_and(|format| format == "debezium-json") {
        known_keys.extend(DebeziumMetadata::ALL.iter().map(|metadata| metadata.key));
    } else if DebeziumMetadata::from_key(key).is_some() {
        return Err(PlannerError::new(format!("this table has no metadata '{key}'"), name.span)
            .hint("accepted: in a table with 'connector' = 'kafka' and the format 'debezium-json'"));
    }

    // Every connector has the key `SITE`, which gives the name of an edge site.
    if !known_keys.contains(&SITE) {
        known_keys.push(SITE);
    }
    if !known_keys.contains(&key) {
        let listed: Vec<String> = known_keys.iter().map(|key| format!("'{key}'")).collect();
        return Err(PlannerError::new(format!("connector '{connector}' has no metadata '{key}'"), name.span)
            .hint(format!("accepted: {}", listed.join(", "))));
    }

    let expected_type_if_wrong = match key {
        SITE => (field.ty != DataType::String).then_some("STRING"),
        _ => implementation.check_metadata(key, field),
    };
    let Some(accepted) = expected_type_if_wrong else { return Ok(()) };
    let actual_type = if field.nullable { field.ty.to_string() } else { format!("{} NOT NULL", field.ty) };
    let message = format!("metadata '{key}' of connector '{connector}' cannot be of type {actual_type}");
    Err(PlannerError::new(message, name.span).hint(format!("accepted: {accepted}")))
}

fn is_proctime_call(expr: &ast::Expr) -> bool {
    matches!(expr, ast::Expr::Function(function) if function.name.to_string().eq_ignore_ascii_case("PROCTIME"))
}

/// The columns that expressions in a table declaration may refer to, and the definitions of the computed ones.
struct TableScope<'a> {
    catalog: &'a SqlCatalog,
    fields: Vec<Field>,
    computed: HashMap<String, Expr>,
}

impl<'a> TableScope<'a> {
    fn new(catalog: &'a SqlCatalog, statement: &CreateTable) -> Result<TableScope<'a>, PlannerError> {
        let base = statement.columns.iter().filter_map(|column| match &column.kind {
            ColumnDefKind::Physical(field) | ColumnDefKind::Metadata { field, .. } => Some(field.clone()),
            ColumnDefKind::Computed { .. } => None,
        });
        Ok(TableScope { catalog, fields: base.collect(), computed: HashMap::new() })
    }

    fn bind_computed_column(
        &mut self,
        name: &SpannedName,
        expr: ast::Expr,
        span: SqlSpan,
    ) -> Result<(Expr, Field), PlannerError> {
        let (expr, schema) = self.bind_expression(expr, span)?;
        let convert_error = |error| convert_datafusion_error(error, span);
        let actual_type = expr.get_type(&schema).map_err(convert_error)?;
        let ty = from_arrow_type(&actual_type).map_err(convert_error)?;
        if ty == DataType::Null {
            return Err(PlannerError::new(format!("column `{}` has no type", name.text), span)
                .hint("accepted: CAST(NULL AS type)"));
        }

        let nullable = expr.nullable(&schema).map_err(convert_error)?;
        let written = cast_if_needed(expr, &actual_type, &ty);
        let expr = self.inline_computed_columns(written.clone()).map_err(convert_error)?;
        size::check_expression_size(&expr, &written).map_err(|error| error.with_fallback_span(span))?;

        let field = Field::new(&name.text, ty, nullable);
        self.fields.push(field.clone());
        self.computed.insert(name.text.clone(), expr.clone());
        Ok((expr, field))
    }

    fn bind_watermark(
        &self,
        columns: &[CatalogColumn],
        name: SpannedName,
        expr: ast::Expr,
        span: SqlSpan,
    ) -> Result<WatermarkClause, PlannerError> {
        let ty = watermark_column_type(columns, &name)?;
        let (expr, schema) = self.bind_expression(expr, span)?;
        let convert_error = |error| convert_datafusion_error(error, span);
        let actual_type = expr.get_type(&schema).map_err(convert_error)?;
        if !from_arrow_type(&actual_type).map_err(convert_error)?.is_timestamp() {
            return Err(PlannerError::new(format!("the watermark of `{}` is not a timestamp", name.text), span)
                .hint(format!("accepted: {0}, {0} - INTERVAL '5' SECOND", name.text)));
        }

        let delay_ms = watermark_delay_ms(&expr, &name.text);
        let expr = self.inline_computed_columns(cast_if_needed(expr, &actual_type, ty)).map_err(convert_error)?;
        Ok(WatermarkClause { column: name.text, expr, delay_ms })
    }

    /// Resolves the names, types and constants of an expression.
    fn bind_expression(&self, mut expr: ast::Expr, span: SqlSpan) -> Result<(Expr, Arc<DFSchema>), PlannerError> {
        rewrite::rewrite_ddl_expression(&mut expr, self.catalog)?;
        let convert_error = |error: DataFusionError| convert_datafusion_error(error, span);
        let arrow = Schema::new(self.fields.clone()).to_arrow();
        let schema = Arc::new(DFSchema::try_from(arrow).map_err(convert_error)?);
        let name_spans = NameSpans::default();
        let context = StatementContext::new(self.catalog, vec![], &name_spans);
        let expr =
            SqlToRel::new(&context).sql_to_expr(expr, &schema, &mut PlannerContext::new()).map_err(convert_error)?;
        Ok((coerce_and_simplify(expr, &schema).map_err(convert_error)?, schema))
    }

    fn inline_computed_columns(&self, expr: Expr) -> datafusion_common::Result<Expr> {
        let replaced = expr.transform(|expr| {
            Ok(match &expr {
                Expr::Column(column) if let Some(computed) = self.computed.get(&column.name) => {
                    Transformed::yes(computed.clone())
                }
                _ => Transformed::no(expr),
            })
        })?;
        Ok(replaced.data)
    }
}

/// The type of the column that WATERMARK FOR names. Fails unless the column can be an event time.
fn watermark_column_type<'a>(columns: &'a [CatalogColumn], name: &SpannedName) -> Result<&'a DataType, PlannerError> {
    let Some(column) = columns.iter().find(|column| column.field.name == name.text) else {
        return Err(name.not_found_error("column", columns.iter().map(|column| column.field.name.as_str())));
    };

    let ty = &column.field.ty;
    if matches!(column.kind, ColumnKind::Proctime) || !ty.is_timestamp() {
        let actual_type = if ty.is_timestamp() { "PROCTIME()".to_string() } else { ty.to_string() };
        let message = format!("cannot define a watermark on `{}`, which is {actual_type}", name.text);
        return Err(PlannerError::new(message, name.span).hint(suggest_time_column(&name.text, ty)));
    }

    Ok(ty)
}

fn suggest_time_column(name: &str, ty: &DataType) -> String {
    let accepted = "accepted: a column of type TIMESTAMP(3) or TIMESTAMP_LTZ(3)";
    let (conversion, note) = match ty {
        DataType::String => (format!("TO_TIMESTAMP(`{name}`)"), ""),
        _ if ty.is_numeric() => {
            (format!("TO_TIMESTAMP_LTZ(`{name}`, 3)"), " (3 for epoch milliseconds, 0 for seconds)")
        }
        _ => return accepted.into(),
    };
    format!(
        "{accepted}; compute one{note}: event_time AS {conversion}, WATERMARK FOR event_time AS event_time - \
         INTERVAL '5' SECOND"
    )
}

fn cast_if_needed(expr: Expr, actual_type: &arrow_schema::DataType, ty: &DataType) -> Expr {
    let to = ty.to_arrow();
    if *actual_type == to { expr } else { Expr::Cast(Cast::new(Box::new(expr), to)) }
}

/// The watermark delay in ms, if the expression is `column` or `column - INTERVAL`.
fn watermark_delay_ms(expr: &Expr, column: &str) -> Option<i64> {
    match expr {
        expr if is_column_named(expr, column) => Some(0),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) if is_column_named(left, column) => {
            match right.as_ref() {
                Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) if interval.months == 0 => {
                    Some(i64::from(interval.days) * 86_400_000 + interval.nanoseconds / 1_000_000)
                }
                _ => None,
            }
        }
        _ => None,
    }
}

fn is_column_named(expr: &Expr, name: &str) -> bool {
    matches!(expr, Expr::Column(column) if column.name == name)
}
