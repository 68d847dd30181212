//! Plans SQL into the operator graph: parses Flink's dialect, runs DataFusion's planner and optimizer, then `lower`. No
//! worker ever sees SQL.
//!
//! `bind` ends with optimised logical plans; `plan` continues to [`ef_proto::plan::Plan`]. Both are pure except for the
//! [`ModelInspector`], which reads the files of models and functions. A build without the feature `sql` has only the
//! code that describes and compares finished plans.

#[cfg(feature = "sql")]
mod bind;
mod contract;
#[cfg(feature = "sql")]
mod functions;
#[cfg(feature = "sql")]
mod logical;
#[cfg(feature = "sql")]
mod lower;
#[cfg(feature = "sql")]
mod optimize;
#[cfg(feature = "sql")]
mod reduce;
mod replace;
#[cfg(feature = "sql")]
mod rewrite;
#[cfg(feature = "sql")]
mod run;
#[cfg(feature = "sql")]
mod statement;
#[cfg(feature = "sql")]
mod text;

pub use contract::edition::PlannerEdition;
pub use contract::inspector::{ModelInspector, descriptor_file_key, module_file_key};
pub use contract::options::{JobPartSpec, PlanOptions};
pub use contract::planned::{
    PlannedJob, list_state_inheritances, mentions_restricted_columns, predict_state_inheritances,
};
pub use contract::whole_sql::identify_whole_sql;
#[cfg(feature = "sql")]
pub use logical::catalog::{
    CatalogColumn, CatalogTable, CatalogView, ColumnKind, PlannerTable, SqlCatalog, WatermarkClause,
};
#[cfg(feature = "sql")]
pub use logical::nodes::{TimeAttribute, WindowTvf};
#[cfg(feature = "sql")]
pub use reduce::{ReducedSql, check_site_gets_no_foreign_credential, reduce_sql_to_parts};
pub use replace::bridges::{self, PlannedBridges};
pub use replace::meaning::{ColumnNames, StateMeaning, StateMeanings, inherit_state};
pub use replace::origins::translate_bridge_origins;
#[cfg(feature = "sql")]
pub use run::{list_tables, plan, plan_part, plan_with_notices};
#[cfg(feature = "sql")]
pub use text::credentials::{list_credentials, mask_credentials};
#[cfg(feature = "sql")]
pub use text::error::{PlannerError, SqlSpan};
#[cfg(feature = "sql")]
pub use text::vars::{VariableUse, find_variable_uses, substitute_variables};

/// The planner's version. Different versions may distribute the same job's operators among tiers differently.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

#[cfg(test)]
mod tests;
