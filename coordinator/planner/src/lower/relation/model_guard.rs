//! Validates a table with the connector `'model-guard'`, through which a query reports how well each version of a model
//! performs. Its columns are the version, the number of judged rows, and then the *guards*: counts of mistakes, such as
//! false alerts, which decide whether the rollout of a new version continues.

use crate::logical::catalog::CatalogTable;
use crate::text::error::PlannerError;
use ef_proto::model::{CHAMPION, ModelReference, check_name};
use ef_proto::plan::{Guard, Score};
use ef_proto::schema::DataType;

/// The version and the number of judged rows.
const COLUMNS_BEFORE_GUARDS: usize = 2;

/// Builds the operator that counts the rows written to the table. The table's sink itself gets no rows. `late_labels`
/// is whether an interval join upstream holds each row until its true outcome is known.
pub fn build_model_guard(table: &CatalogTable, changelog: bool, late_labels: bool) -> Result<Guard, PlannerError> {
    let fields = table.sink_schema().fields;
    let guards: Vec<String> = fields.iter().skip(COLUMNS_BEFORE_GUARDS).map(|field| field.name.clone()).collect();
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
    // Refer to the current version by its alias (0 means no fixed version). The model need not have a version yet.
    let reference = ModelReference { model, alias: CHAMPION.into(), version: 0, optional: true };
    Ok(Guard { reference, guards, changelog, late_labels })
}

fn invalid_table_error(table: &CatalogTable, reason: &str) -> PlannerError {
    PlannerError::new(format!("table `{}`: {reason}", table.name), table.span)
}
