//! The output of DESCRIBE and SHOW: one line beside a query, or a table in a script without one.

use crate::logical::catalog::{CatalogColumn, CatalogTable, ColumnKind, SqlCatalog};
use crate::optimize::analyze;
use crate::statement::dialect::FlinkDialect;
use crate::statement::tree::ShowTarget;
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, internal_error, missing_table_error};
use crate::text::name::SpannedName;
use crate::text::types::from_arrow_type;
use datafusion_sql::sqlparser::ast::Query;
use datafusion_sql::sqlparser::parser::Parser;
use ef_proto::schema::Field;

/// The output of DESCRIBE for a table or view.
pub(super) fn describe_table_or_view(catalog: &SqlCatalog, name: &SpannedName) -> Result<String, PlannerError> {
    if let Some(table) = catalog.tables.get(&name.text) {
        let mut parts: Vec<String> = table.schema().fields.iter().map(describe_column).collect();
        if !table.primary_key.is_empty() {
            parts.push(format!("PRIMARY KEY ({})", table.primary_key.join(", ")));
        }
        if let Some(watermark) = &table.watermark {
            parts.push(format!("WATERMARK FOR {}", watermark.column));
        }
        return Ok(format!("table `{}`: {}", name.text, parts.join(", ")));
    }

    let columns: Vec<String> = list_view_columns(catalog, name)?.iter().map(describe_column).collect();
    Ok(format!("view `{}`: {}", name.text, columns.join(", ")))
}

fn list_view_columns(catalog: &SqlCatalog, name: &SpannedName) -> Result<Vec<Field>, PlannerError> {
    let Some(view) = catalog.views.get(&name.text) else {
        let known = catalog.tables.keys().chain(catalog.views.keys()).map(String::as_str);
        return Err(missing_table_error(&name.text, name.span, known));
    };

    let plan = analyze(view.plan.as_ref().clone()).map_err(|error| convert_datafusion_error(error, name.span))?;
    let mut columns = Vec::new();
    for field in plan.schema().fields() {
        let ty = from_arrow_type(field.data_type()).map_err(|error| convert_datafusion_error(error, name.span))?;
        columns.push(Field::new(field.name(), ty, field.is_nullable()));
    }
    Ok(columns)
}

fn describe_column(field: &Field) -> String {
    let constraint = if field.nullable { "" } else { " NOT NULL" };
    format!("{} {}{constraint}", field.name, field.ty)
}

/// The output of SHOW.
pub(super) fn list_catalog_objects(catalog: &SqlCatalog, target: ShowTarget) -> String {
    let (kind, names) = list_object_names(catalog, target);
    format!("{kind}s: {}", if names.is_empty() { "none".into() } else { names.join(", ") })
}

fn list_object_names(catalog: &SqlCatalog, target: ShowTarget) -> (&'static str, Vec<String>) {
    match target {
        ShowTarget::Tables => ("table", catalog.tables.keys().cloned().collect()),
        ShowTarget::Views => ("view", catalog.views.keys().cloned().collect()),
        ShowTarget::Models => ("model", catalog.models.keys().cloned().collect()),
        ShowTarget::Functions => ("function", catalog.functions.keys().cloned().collect()),
    }
}

/// A query with one row for each column of a table or view.
pub(super) fn build_describe_query(catalog: &SqlCatalog, name: &SpannedName) -> Result<Query, PlannerError> {
    let rows: Vec<String> = match catalog.tables.get(&name.text) {
        Some(table) => {
            table.columns.iter().map(|column| write_column_row(&column.field, &list_extras(table, column))).collect()
        }
        None => list_view_columns(catalog, name)?.iter().map(|field| write_column_row(field, &[])).collect(),
    };
    parse_query(&format!("SELECT * FROM (VALUES {}) AS t (`name`, `type`, `null`, `extras`)", rows.join(", ")))
}

/// A query with one row for each name that SHOW lists.
pub(super) fn build_show_query(catalog: &SqlCatalog, target: ShowTarget) -> Result<Query, PlannerError> {
    let (kind, names) = list_object_names(catalog, target);
    if names.is_empty() {
        return parse_query(&format!("SELECT * FROM (VALUES ('')) AS t (`{kind} name`) WHERE FALSE"));
    }

    let rows: Vec<String> = names.iter().map(|name| format!("({})", quote_string(name))).collect();
    parse_query(&format!("SELECT * FROM (VALUES {}) AS t (`{kind} name`)", rows.join(", ")))
}

fn list_extras(table: &CatalogTable, column: &CatalogColumn) -> Vec<String> {
    let mut extras = match &column.kind {
        ColumnKind::Physical => Vec::new(),
        ColumnKind::Metadata { key, .. } => vec![format!("METADATA FROM '{key}'")],
        ColumnKind::Computed { text, .. } => vec![format!("AS {text}")],
        ColumnKind::Proctime => vec!["AS PROCTIME()".into()],
    };

    if table.primary_key.contains(&column.field.name) {
        extras.push("PRIMARY KEY".into());
    }
    if table.watermark.as_ref().is_some_and(|watermark| watermark.column == column.field.name) {
        extras.push("WATERMARK".into());
    }
    extras
}

fn write_column_row(field: &Field, extras: &[String]) -> String {
    let name = quote_string(&field.name);
    let ty = quote_string(&field.ty.to_string());
    format!("({name}, {ty}, {}, {})", field.nullable, quote_string(&extras.join(", ")))
}

fn quote_string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn parse_query(sql: &str) -> Result<Query, PlannerError> {
    let dialect = FlinkDialect::with_budget_for_tokens(sql.len());
    let mut parser = Parser::new(&dialect).try_with_sql(sql).map_err(internal_error)?;
    Ok(*parser.parse_query().map_err(internal_error)?)
}
