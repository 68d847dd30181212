//! The output of DESCRIBE and SHOW.

use crate::logical::catalog::SqlCatalog;
use crate::optimize::analyze;
use crate::statement::tree::ShowTarget;
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::PlannerError;
use crate::text::name::SpannedName;
use crate::text::types::from_arrow_type;
use ef_proto::schema::Field;
use std::collections::BTreeMap;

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

    if let Some(view) = catalog.views.get(&name.text) {
        let plan = analyze(view.plan.as_ref().clone()).map_err(|error| convert_datafusion_error(error, name.span))?;
        let mut columns = Vec::new();
        for field in plan.schema().fields() {
            let ty = from_arrow_type(field.data_type()).map_err(|error| convert_datafusion_error(error, name.span))?;
            columns.push(describe_column(&Field::new(field.name(), ty, field.is_nullable())));
        }
        return Ok(format!("view `{}`: {}", name.text, columns.join(", ")));
    }

    Err(name.not_found_error("table", catalog.tables.keys().chain(catalog.views.keys()).map(String::as_str)))
}

fn describe_column(field: &Field) -> String {
    let constraint = if field.nullable { "" } else { " NOT NULL" };
    format!("{} {}{constraint}", field.name, field.ty)
}

/// The output of SHOW.
pub(super) fn list_catalog_objects(catalog: &SqlCatalog, target: ShowTarget) -> String {
    match target {
        ShowTarget::Tables => format!("tables: {}", join_names(&catalog.tables)),
        ShowTarget::Views => format!("views: {}", join_names(&catalog.views)),
        ShowTarget::Models => format!("models: {}", join_names(&catalog.models)),
        ShowTarget::Functions => format!("functions: {}", join_names(&catalog.functions)),
    }
}

fn join_names<T>(objects: &BTreeMap<String, T>) -> String {
    if objects.is_empty() {
        return "none".to_string();
    }
    objects.keys().cloned().collect::<Vec<_>>().join(", ")
}
