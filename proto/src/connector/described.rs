//! How a plan represents connectors that parse their own options. The options stay strings, and the worker that opens
//! the connector parses them with the same code that validated them.

use super::{SinkChangelogMode, SinkGuarantee};
use crate::schema::Schema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The table definition for a connector that parses its own options, which therefore stay strings in the plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConnectorSpec {
    /// The connector's name, as in the table option `'connector'`.
    pub name: String,
    /// The table's options that the connector has read.
    pub options: BTreeMap<String, String>,
    /// All columns of the table.
    pub columns: Schema,
    /// Names of the columns of the table's PRIMARY KEY.
    pub primary_key: Vec<String>,
    /// Identifies the external data (such as a database table) that the connector's checkpointed state refers to. A
    /// running job's SQL can be replaced only if this stays the same. Empty: the connector checkpoints nothing.
    pub identity: String,
    /// A description for users, as in `efctl explain`: `postgres 'host/database' readings`.
    pub text: String,
}

impl ConnectorSpec {
    /// The value of `'format'`.
    pub fn format(&self) -> Option<&str> {
        self.options.get("format").map(String::as_str)
    }
}

/// The definition of a source table whose connector parses its own options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SourceSpec {
    pub connector: ConnectorSpec,
    /// The source is bounded: it ends without being stopped.
    pub bounded: bool,
    /// The source emits a changelog, whose last physical column is `_op`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changelog: bool,
}

/// The definition of a sink table whose connector parses its own options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SinkSpec {
    pub connector: ConnectorSpec,
    pub changelog: SinkChangelogMode,
    pub guarantee: SinkGuarantee,
}

/// The definition of a lookup table whose connector parses its own options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LookupSpec {
    pub connector: ConnectorSpec,
    /// The lookup key columns that the table's options name. Empty: the PRIMARY KEY is used, or else the join keys.
    pub keys: Vec<String>,
}
