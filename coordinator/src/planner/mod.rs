//! SQL text → the operator graph: Flink's dialect at the front, DataFusion's planner and optimizer behind it, and
//! [`lower`] at the end. No worker ever sees SQL.
//!
//! [`bind`] ends with optimised logical plans; [`plan`] continues to [`ef_proto::plan::Plan`]. Both are pure except for
//! the [`ModelInspector`], which reads files of models and functions.

mod bind;
mod functions;
mod logical;
mod lower;
mod optimize;
mod replace;
mod rewrite;
mod statement;
mod text;

use bind::bind;
use ef_proto::place::Tier;
use ef_proto::plan::{Heir, Plan};
pub use logical::catalog::{Catalog, Column, ColumnKind, PlannerTable, Table, View, Watermark};
pub use logical::inspector::{ModelInspector, descriptor_key, module_key};
pub use logical::nodes::{TimeAttribute, WindowTvf};
use logical::opaque;
pub use lower::options::{Cut, PlanOptions};
use lower::{Lowered, config};
pub use replace::bridges::{self, Bridges};
use replace::meaning;
pub use replace::meaning::{ColumnNames, Meaning, Meanings, go_on};
use std::collections::BTreeMap;
pub use text::edition::Edition;
pub use text::error::{PlannerError, Span};
use text::{edition, limits};

/// Another version may divide the same text in another way.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Parses and binds a file and lowers it to the operator graph.
pub fn plan(
    sql: &str,
    vars: &BTreeMap<String, String>,
    options: PlanOptions,
    models: &dyn ModelInspector,
) -> Result<Plan, PlannerError> {
    plan_with_notices(sql, vars, options, models).map(|(plan, _)| plan)
}

/// As [`plan`], with a notice for each part of the file that is ignored.
pub fn plan_with_notices(
    sql: &str,
    vars: &BTreeMap<String, String>,
    options: PlanOptions,
    models: &dyn ModelInspector,
) -> Result<(Plan, Vec<String>), PlannerError> {
    plan_part(sql, vars, options, models).map(|planned| (planned.plan, planned.notices))
}

/// The part of a job that one place runs.
#[derive(Debug)]
pub struct Planned {
    /// Has no operators if other places run the whole job.
    pub plan: Plan,
    /// A notice for each part of the file that is ignored.
    pub notices: Vec<String>,
    /// The tiers that run parts of the job, from below. Empty: it is not divided.
    pub tiers: Vec<Tier>,
    /// Between the parts.
    pub bridges: Bridges,
    /// An earlier edition may give other operators.
    pub is_corrected: bool,
    /// The meaning of each operator's state, at all places.
    pub meanings: Meanings,
}

/// As [`plan`], for a job that may be divided among tiers ([`PlanOptions::cut`]).
pub fn plan_part(
    sql: &str,
    vars: &BTreeMap<String, String>,
    options: PlanOptions,
    models: &dyn ModelInspector,
) -> Result<Planned, PlannerError> {
    // Some editors write a byte order mark; it is no part of the text.
    let sql = sql.strip_prefix('\u{feff}').unwrap_or(sql);
    limits::on_deep_stack(|| {
        edition::begin(options.edition);
        let bound = bind(sql, vars, models)?;
        let mut notices = config::notices(&bound.config);
        notices.extend(bound.notices.iter().cloned());
        notices.extend(bound.catalog.tables.values().filter_map(|table| table.notice()));
        let Lowered { plan, tiers, bridges, meanings } =
            lower::lower(bound, &options).map_err(|error| opaque::located(error, sql))?;
        notices.extend(config::without_checkpoints(&plan));
        Ok(Planned { plan, notices, tiers, bridges, is_corrected: edition::is_corrected(), meanings })
    })
}

/// The operators of this place that continue with state of the old text. Operators that both texts have are not listed:
/// they keep all their state.
pub fn heirs(old: &Planned, new: &Planned) -> Vec<Heir> {
    meaning::heirs((&old.plan, &old.meanings), (&new.plan, &new.meanings))
}

#[cfg(test)]
mod tests;
