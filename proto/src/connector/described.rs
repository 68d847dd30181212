//! How a plan represents self-describing connectors. Only the connector knows its options, so they stay strings, and
//! the worker that opens it parses them with the same code that validated them.

use super::{SinkChangelogMode, SinkGuarantee};
use crate::schema::Schema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConnectorSpec {
    /// The value of `'connector'`.
    pub name: String,
    /// The table's options that the connector has read.
    pub options: BTreeMap<String, String>,
    /// All columns of the table.
    pub columns: Schema,
    /// Names of the columns of its PRIMARY KEY.
    pub primary_key: Vec<String>,
    /// Identifies the external data that stored positions and rows belong to. A running job accepts a new revision only
    /// if this is unchanged. Empty: nothing is stored.
    pub identity: String,
    /// A description for users, as in `efctl explain`: `postgres 'host/database' readings`.
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SourceSpec {
    pub connector: ConnectorSpec,
    /// The source ends by itself.
    pub bounded: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SinkSpec {
    pub connector: ConnectorSpec,
    pub changelog: SinkChangelogMode,
    pub guarantee: SinkGuarantee,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LookupSpec {
    pub connector: ConnectorSpec,
    /// Key columns set in the options. Empty: the PRIMARY KEY, or the join keys.
    pub keys: Vec<String>,
}
