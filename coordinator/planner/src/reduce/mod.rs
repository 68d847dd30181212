//! Reduces a job's SQL and variables to what one site needs to plan its *part* of the job, and the parts of its
//! descendants. The result is ordinary SQL, which a site of any release can plan.
//!
//! [`statements`], [`options`] and [`values`] propose edits: they remove what the parts do not use, and put stand-ins where
//! the syntax needs a value. An edit is applied only if each part still gets exactly the same plan. So the site agrees with
//! its parent on operator ids and streams, whatever the proposals overlook. [`credentials`] refuses SQL in which a credential
//! must therefore stay.

mod credentials;
mod options;
mod script;
mod search;
mod statements;
mod values;

use crate::contract::inspector::ModelInspector;
use crate::contract::options::PlanOptions;
use crate::contract::whole_sql::identify_whole_sql;
use crate::run::normalize_sql;
use crate::text::error::PlannerError;
use script::Script;
use search::EditSearch;
use std::collections::BTreeMap;

pub use credentials::check_site_gets_no_foreign_credential;
pub use script::ReducedSql;

/// Returns the least SQL from which each of `parts` is planned as from the whole. They must have the same edition.
pub fn reduce_sql_to_parts(
    sql: &str,
    vars: &BTreeMap<String, String>,
    parts: &[PlanOptions],
    inspector: &dyn ModelInspector,
) -> Result<ReducedSql, PlannerError> {
    let normalized = normalize_sql(sql);
    let script = Script::parse(&normalized, vars)?;
    let mut search = EditSearch::run(&script, &normalized, vars, parts, inspector)?;
    search.replace_literals();

    let ReducedSql { sql: reduced, vars } = search.reduced;
    Ok(ReducedSql { sql: format!("{}\n{}", reduced.trim_end(), identify_whole_sql(sql)), vars })
}

#[cfg(test)]
mod tests;
