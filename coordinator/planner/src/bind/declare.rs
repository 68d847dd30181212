//! Binds `CREATE TABLE`: column types, computed columns expanded to expressions over the connector's columns, and the watermark.

use super::context::StatementContext;
use crate::logical::catalog::{CatalogColumn, CatalogTable, ColumnKind, SqlCatalog, WatermarkClause};
use crate::logical::size;
use crate::optimize::typed;
use crate::rewrite;
use crate::rewrite::name_spans::NameSpans;
use crate::statement::tree::{ColumnDefKind, CreateTable};
use crate::text::diagnose::from_datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::SpannedName;
use crate::text::types::closed;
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
pub fn create_table(catalog: &SqlCatalog, def: CreateTable, span: SqlSpan) -> Result<CatalogTable, PlannerError> {
    let mut names = HashSet::new();
    for column in &def.columns {
        if !names.insert(column.name.text.as_str()) {
            return Err(PlannerError::new(
                format!("column `{}` is declared twice", column.name.text),
                column.name.span,
            ));
        }
    }

    if def.columns.is_empty() {
        return Err(PlannerError::new(format!("table `{}` has no columns", def.name.text), def.name.span));
    }

    let known = |name: &SpannedName| {
        if names.contains(name.text.as_str()) { Ok(()) } else { Err(name.unknown("column", names.iter().copied())) }
    };
    def.primary_key.iter().chain(&def.partitioned_by).try_for_each(known)?;
    if let Some((column, ..)) = &def.watermark {
        known(column)?;
    }

    let mut scope = TableScope::new(catalog, &def)?;
    let mut columns = Vec::with_capacity(def.columns.len());
    for column in def.columns {
        let name = column.name;
        let fit = column.fit;
        columns.push(match column.kind {
            ColumnDefKind::Physical(mut field) => {
                field.nullable &= !def.primary_key.iter().any(|key| key.text == field.name);
                CatalogColumn { field, fit, kind: ColumnKind::Physical }
            }
            ColumnDefKind::Metadata { field, key, virtual_ } => {
                check_metadata(&name, &key, &field, &def.options.values)?;
                CatalogColumn { field, fit, kind: ColumnKind::Metadata { key, virtual_ } }
            }
            ColumnDefKind::Computed { expr, .. } if is_proctime(&expr) => {
                let field = Field::new(&name.text, DataType::TimestampLtz(TimestampUnit::Milli), false);
                CatalogColumn { field, fit, kind: ColumnKind::Proctime }
            }
            ColumnDefKind::Computed { expr, span } => {
                let text = expr.to_string();
                let (expr, field) = scope.computed(&name, *expr, span)?;
                CatalogColumn { field, fit, kind: ColumnKind::Computed { expr, text } }
            }
        });
    }

    let watermark = match def.watermark {
        Some((column, expr, span)) => Some(scope.watermark(&columns, column, expr, span)?),
        None => None,
    };

    Ok(CatalogTable {
        name: def.name.text,
        columns,
        watermark,
        primary_key: def.primary_key.into_iter().map(|name| name.text).collect(),
        partitioned_by: def.partitioned_by.into_iter().map(|name| name.text).collect(),
        options: def.options.values,
        option_places: def.options.places,
        span,
    })
}

/// Checks that the connector provides this metadata key. Errors in the connector option itself are reported when the
/// table is used.
fn check_metadata(
    name: &SpannedName,
    key: &str,
    field: &Field,
    options: &BTreeMap<String, String>,
) -> Result<(), PlannerError> {
    let Some(connector) = options.get("connector") else { return Ok(()) };
    let Ok(implementation) = ef_connectors::find_connector(connector) else { return Ok(()) };

    let mut known = implementation.info().metadata.to_vec();
    let format = options.get("value.format").or(options.get("format"));
    if connector == "kafka" && format.is_some_and(|format| format == "debezium-json") {
        known.extend(DebeziumMetadata::ALL.iter().map(|metadata| metadata.key));
    } else if DebeziumMetadata::from_key(key).is_some() {
        return Err(PlannerError::new(format!("this table has no metadata '{key}'"), name.span)
            .hint("accepted: in a table with 'connector' = 'kafka' and the format 'debezium-json'"));
    }

    if known.contains(&key) || key == SITE {
        let mismatch = match key {
            SITE => (field.ty != ef_proto::schema::DataType::String).then_some("STRING"),
            _ => implementation.check_metadata(key, field),
        };
        let Some(accepted) = mismatch else { return Ok(()) };
        let found = if field.nullable { field.ty.to_string() } else { format!("{} NOT NULL", field.ty) };
        let what = format!("metadata '{key}' of connector '{connector}' cannot be of type {found}");
        return Err(PlannerError::new(what, name.span).hint(format!("accepted: {accepted}")));
    }
    let site = (!known.contains(&SITE)).then_some(&SITE);
    let listed: Vec<String> = known.iter().chain(site).map(|key| format!("'{key}'")).collect();
    Err(PlannerError::new(format!("connector '{connector}' has no metadata '{key}'"), name.span)
        .hint(format!("accepted: {}", listed.join(", "))))
}

fn is_proctime(expr: &ast::Expr) -> bool {
    matches!(expr, ast::Expr::Function(function) if function.name.to_string().eq_ignore_ascii_case("PROCTIME"))
}

/// The columns that expressions in a table declaration may refer to, and the definitions of the computed ones.
struct TableScope<'a> {
    catalog: &'a SqlCatalog,
    fields: Vec<Field>,
    computed: HashMap<String, Expr>,
}

impl<'a> TableScope<'a> {
    fn new(catalog: &'a SqlCatalog, def: &CreateTable) -> Result<TableScope<'a>, PlannerError> {
        let base = def.columns.iter().filter_map(|column| match &column.kind {
            ColumnDefKind::Physical(field) | ColumnDefKind::Metadata { field, .. } => Some(field.clone()),
            ColumnDefKind::Computed { .. } => None,
        });
        Ok(TableScope { catalog, fields: base.collect(), computed: HashMap::new() })
    }

    fn computed(&mut self, name: &SpannedName, expr: ast::Expr, span: SqlSpan) -> Result<(Expr, Field), PlannerError> {
        let (expr, schema) = self.resolve(expr, span)?;
        let fail = |error| from_datafusion(error, span);
        let found = expr.get_type(&schema).map_err(fail)?;
        let ty = closed(&found).map_err(fail)?;
        if ty == DataType::Null {
            return Err(PlannerError::new(format!("column `{}` has no type", name.text), span)
                .hint("accepted: CAST(NULL AS type)"));
        }

        let nullable = expr.nullable(&schema).map_err(fail)?;
        let written = cast_to(expr, &found, &ty);
        let expr = self.replace_computed(written.clone()).map_err(fail)?;
        size::expression(&expr, &written).map_err(|error| error.or_at(span))?;

        let field = Field::new(&name.text, ty, nullable);
        self.fields.push(field.clone());
        self.computed.insert(name.text.clone(), expr.clone());
        Ok((expr, field))
    }

    fn watermark(
        &self,
        columns: &[CatalogColumn],
        name: SpannedName,
        expr: ast::Expr,
        span: SqlSpan,
    ) -> Result<WatermarkClause, PlannerError> {
        let column = columns.iter().find(|column| column.field.name == name.text);
        let (Some(ty), Some(kind)) = (column.map(|c| &c.field.ty), column.map(|c| &c.kind)) else {
            return Err(name.unknown("column", columns.iter().map(|column| column.field.name.as_str())));
        };

        if matches!(kind, ColumnKind::Proctime) || !ty.is_timestamp() {
            let found = if ty.is_timestamp() { "PROCTIME()".to_string() } else { ty.to_string() };
            return Err(PlannerError::new(
                format!("cannot define a watermark on `{}`, which is {found}", name.text),
                name.span,
            )
            .hint("accepted: a column of type TIMESTAMP(3) or TIMESTAMP_LTZ(3)"));
        }

        let (expr, schema) = self.resolve(expr, span)?;
        let fail = |error| from_datafusion(error, span);
        let found = expr.get_type(&schema).map_err(fail)?;
        if !closed(&found).map_err(fail)?.is_timestamp() {
            return Err(PlannerError::new(format!("the watermark of `{}` is not a timestamp", name.text), span)
                .hint(format!("accepted: {0}, {0} - INTERVAL '5' SECOND", name.text)));
        }

        let delay_ms = delay(&expr, &name.text);
        let expr = self.replace_computed(cast_to(expr, &found, ty)).map_err(fail)?;
        Ok(WatermarkClause { column: name.text, expr, delay_ms })
    }

    /// Resolves the names, types and constants of an expression.
    fn resolve(&self, mut expr: ast::Expr, span: SqlSpan) -> Result<(Expr, Arc<DFSchema>), PlannerError> {
        rewrite::expression(&mut expr, self.catalog)?;
        let fail = |error: DataFusionError| from_datafusion(error, span);
        let arrow = Schema::new(self.fields.clone()).to_arrow();
        let schema = Arc::new(DFSchema::try_from(arrow).map_err(fail)?);
        let places = NameSpans::default();
        let context = StatementContext::new(self.catalog, vec![], &places);
        let expr = SqlToRel::new(&context).sql_to_expr(expr, &schema, &mut PlannerContext::new()).map_err(fail)?;
        Ok((typed(expr, &schema).map_err(fail)?, schema))
    }

    fn replace_computed(&self, expr: Expr) -> datafusion_common::Result<Expr> {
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

fn cast_to(expr: Expr, found: &arrow_schema::DataType, ty: &DataType) -> Expr {
    let to = ty.to_arrow();
    if *found == to { expr } else { Expr::Cast(Cast::new(Box::new(expr), to)) }
}

/// The watermark delay in ms, if the expression is `column` or `column - INTERVAL`.
fn delay(expr: &Expr, column: &str) -> Option<i64> {
    let is_column = |expr: &Expr| matches!(expr, Expr::Column(found) if found.name == column);
    match expr {
        expr if is_column(expr) => Some(0),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) if is_column(left) => match right.as_ref() {
            Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) if interval.months == 0 => {
                Some(i64::from(interval.days) * 86_400_000 + interval.nanoseconds / 1_000_000)
            }
            _ => None,
        },
        _ => None,
    }
}
