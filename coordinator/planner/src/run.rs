//! Runs the planner's phases in order: `bind` turns SQL into optimized logical plans, and `lower` turns those into the
//! graph of operators that workers run.
//!
//! A job may be divided among tiers, from edge sites up to the cloud. Each of them plans its own part of the same SQL.

use crate::bind::bind;
use crate::contract::edition::{self, PlannerEdition};
use crate::contract::inspector::ModelInspector;
use crate::contract::options::PlanOptions;
use crate::contract::planned::{PlannedJob, mentions_restricted_columns};
use crate::logical::catalog::{CatalogTable, SqlCatalog};
use crate::logical::opaque;
use crate::lower::{self, LoweredPlan, config};
use crate::text::error::PlannerError;
use crate::text::limits;
use ef_proto::plan::{OperatorKind, Plan};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Parses and binds a file and lowers it to the operator graph.
pub fn plan(
    sql: &str,
    vars: &BTreeMap<String, String>,
    options: PlanOptions,
    inspector: &dyn ModelInspector,
) -> Result<Plan, PlannerError> {
    plan_with_notices(sql, vars, options, inspector).map(|(plan, _)| plan)
}

/// Plans a SQL file, and returns the plan with a warning for each piece of the SQL that is ignored.
pub fn plan_with_notices(
    sql: &str,
    vars: &BTreeMap<String, String>,
    options: PlanOptions,
    inspector: &dyn ModelInspector,
) -> Result<(Plan, Vec<String>), PlannerError> {
    plan_part(sql, vars, options, inspector).map(|planned| (planned.plan, planned.notices))
}

/// Plans a SQL file for the tier and site in [`PlanOptions::cut`], or as a whole if the job is not divided among tiers.
pub fn plan_part(
    sql: &str,
    vars: &BTreeMap<String, String>,
    options: PlanOptions,
    inspector: &dyn ModelInspector,
) -> Result<PlannedJob, PlannerError> {
    let sql = &normalize_sql(sql);

    limits::run_on_large_stack(|| {
        // The edition (version of the planning rules) is thread-local, so it must be set on the planner's thread.
        edition::set_current_edition(options.edition);
        let bound = bind(sql, vars, &options.file_tables, inspector)?;

        let mut notices = config::list_unknown_key_notices(&bound.config);
        notices.extend(config::warn_of_unknown_backend_type(&bound.config));
        notices.extend(bound.notices.iter().cloned());
        notices.extend(bound.catalog.tables.values().filter_map(|table| table.ignored_clause_warning()));
        // A table whose full buffer drops rows weakens the delivery guarantees computed below.
        let lossy_tables: Vec<String> = bound
            .catalog
            .tables
            .values()
            .filter(|table| table.drops_oldest_rows_when_full())
            .map(|table| table.name.clone())
            .collect();

        let LoweredPlan { mut plan, tiers, bridges, meanings, notices: plan_notices } =
            lower::lower_script(&bound, &options).map_err(|error| opaque::prepare_error_for_display(error, sql))?;
        if options.refuses_unplaced_lookups {
            check_lookups_are_placed(&plan, &bound.catalog)?;
        }
        if mentions_restricted_columns(sql, vars) {
            plan.mark_restricted_columns_covered();
        }
        notices.extend(plan_notices);
        notices.extend(config::list_disabled_checkpoint_notices(&plan));

        // The delivery guarantee, such as exactly-once, of each path from a source to a sink.
        let guarantees =
            ef_connectors::guarantee::list_paths(&plan, &|table| lossy_tables.iter().any(|name| name == table));
        Ok(PlannedJob {
            guarantees,
            plan,
            notices,
            tiers,
            bridges,
            is_corrected: edition::plan_depends_on_edition(),
            meanings,
        })
    })
}

/// A table without a tier is in the cloud, but a lookup runs where its input is. For a site's plan, these two differ.
fn check_lookups_are_placed(plan: &Plan, catalog: &SqlCatalog) -> Result<(), PlannerError> {
    for operator in plan.operators.iter().filter(|_| !plan.config.contains_key("tier")) {
        if let OperatorKind::LookupJoin(join) = &operator.kind
            && let Some(table) = catalog.tables.get(&join.table)
            && !table.options.contains_key("tier")
        {
            let message = format!(
                "lookup table `{}` has no 'tier', and its rows come from sites: each site would query it, and stop \
                 the job's local output whenever it is unreachable",
                join.table
            );
            let hint = "accepted: 'tier' = 'cloud' to look rows up once they have arrived; the sites' tier, such as \
                        'gateway', for a server that sites can always reach; or a broadcast join, which works offline";
            return Err(PlannerError::new(message, table.option_span("tier")).hint(hint));
        }
    }
    Ok(())
}

/// Returns the tables of a SQL file with all their columns. A plan has only those that the job uses.
pub fn list_tables(
    sql: &str,
    vars: &BTreeMap<String, String>,
    inspector: &dyn ModelInspector,
) -> Result<BTreeMap<String, Arc<CatalogTable>>, PlannerError> {
    list_tables_in_edition(sql, vars, PlannerEdition::default(), inspector)
}

pub fn list_tables_in_edition(
    sql: &str,
    vars: &BTreeMap<String, String>,
    edition: PlannerEdition,
    inspector: &dyn ModelInspector,
) -> Result<BTreeMap<String, Arc<CatalogTable>>, PlannerError> {
    let sql = &normalize_sql(sql);
    let file_tables = BTreeMap::new();

    limits::run_on_large_stack(|| {
        edition::set_current_edition(edition);
        Ok(bind(sql, vars, &file_tables, inspector)?.catalog.tables.clone())
    })
}

pub fn normalize_sql(sql: &str) -> String {
    // Strip the byte order mark that some editors write.
    let sql = sql.strip_prefix('\u{feff}').unwrap_or(sql);
    // In a file whose lines end with CR alone, a comment would reach to the end.
    let has_lf_line_ends = sql.trim_end().contains('\n');
    if has_lf_line_ends { sql.to_owned() } else { end_lines_with_lf(sql) }
}

/// Replaces each CR outside string literals by LF.
fn end_lines_with_lf(sql: &str) -> String {
    let mut converted = String::with_capacity(sql.len());
    let mut is_in_string = false;
    let mut is_in_comment = false;

    for character in sql.chars() {
        match character {
            '\r' => is_in_comment = false,
            '-' if !is_in_string && converted.ends_with('-') => is_in_comment = true,
            '\'' if !is_in_comment => is_in_string = !is_in_string,
            _ => {}
        }
        converted.push(if character == '\r' && !is_in_string { '\n' } else { character });
    }
    converted
}
