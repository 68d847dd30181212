//! Options of `'format' = 'canal-json'`, with Flink's names.

use super::JsonOptions;
use serde::{Deserialize, Serialize};

/// Options of `canal-json`, whose change events look like `{"data":[…],"old":[…],"type":"UPDATE"}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CanalJsonOptions {
    pub json: JsonOptions,
    pub database_pattern: Option<String>,
    pub table_pattern: Option<String>,
}
