//! Validates a table with the connector `'model-guard'`. Each column after the first two is a *guard*: a count of the
//! mistakes of a model version, which decides whether its rollout continues.

use crate::logical::catalog::CatalogTable;
use crate::text::error::PlannerError;
use ef_proto::model::{CHAMPION, ModelReference, check_name};
use ef_proto::plan::{Guard, Score};
use ef_proto::schema::DataType;

/// The operator that counts the rows written to a 'model-guard' table, whose counts decide on a model rollout. The
/// table's sink itself gets no rows.
pub fn build_model_guard(table: &CatalogTable, changelog: bool, late_labels: bool) -> Result<Guard, PlannerError> {
    let fields = table.sink_schema().fields;
    let guards: Vec<String> = fields.iter().skip(2).map(|field| field.name.clone()).collect();
    if guards.is_empty() || fields.iter().any(|field| field.ty != DataType::Int64) {
        let reason = "the declared columns do not match those required for a 'model-guard' table";
        let hint = "accepted: version BIGINT, judged BIGINT, then a BIGINT for each guard, as in false_alerts BIGINT";
        return Err(invalid_table_error(table, reason).hint(hint));
    }

    for name in &guards {
        check_name("guard", name).map_err(|reason| invalid_table_error(table, &reason))?;
    }
    if let Some(reserved) = guards.iter().find(|name| Score::GUARDS.contains(&name.as_str())) {
        let reason = format!(
            "ML_PREDICT counts the guard `{reserved}` itself, so a 'model-guard' table cannot use this column name"
        );
        return Err(invalid_table_error(table, &reason).hint("accepted: another name"));
    }

    let model = table.options.get("model").cloned().unwrap_or_default();
    check_name("model", &model).map_err(|reason| invalid_table_error(table, &reason))?;
    let reference = ModelReference { model, alias: CHAMPION.into(), version: 0, optional: true };
    Ok(Guard { reference, guards, changelog, late_labels })
}

fn invalid_table_error(table: &CatalogTable, reason: &str) -> PlannerError {
    PlannerError::new(format!("table `{}`: {reason}", table.name), table.span)
}
