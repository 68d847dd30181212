//! What the state of a job's operators means, in terms of its tables. The planner derives it, and each checkpoint stores it.

use crate::ids::OperatorId;
use crate::plan::AggregateCall;
use crate::schema::DataType;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The version of the planner's wording in a [`StateMeaning`]. It must be raised whenever the same SQL gets other words,
/// or jobs with unchanged SQL would not find their state. Across versions, an equal operator id is trusted.
pub const MEANING_VERSION: u32 = 4;

/// The meaning of each source, stateful operator and changelog sink, by operator id.
pub type StateMeanings = BTreeMap<OperatorId, StateMeaning>;

/// How a value is computed, for each table or operator that its rows come from.
pub type ValueLineage = BTreeMap<String, BTreeSet<String>>;

/// The contents of [`crate::plan::Plan::state_description`], which is JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StateDescription {
    /// The meanings in all tiers.
    pub meanings: StateMeanings,
    /// The operators whose state can be dropped without a loss, such as the copy of a table.
    pub disposable: BTreeSet<OperatorId>,
    /// The joins of a stream with bounded tables, each with the sources of those tables. Once these have finished, no
    /// stored row of the stream can match again, so the state can be dropped without a loss.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disposable_after: BTreeMap<OperatorId, Vec<OperatorId>>,
    /// The tables that are published to sites and cannot be read again, by the id of their sink.
    #[serde(default, skip_serializing_if = "is_default")]
    pub published: BTreeMap<OperatorId, PublishedMeaning>,
}

/// What a table that is published to sites contains.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct PublishedMeaning {
    /// Describes which rows it has: their source, conditions, key and site.
    pub rows: String,
    /// The name of each column's lineage, and its type.
    pub columns: Vec<(String, DataType)>,
}

/// Describes what an operator's state contains, independently of the operator's id. It is stored, so
/// a new field needs `#[serde(default)]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateMeaning {
    /// A description of the operator's kind, window and time domain (event or processing time), without its keys and aggregates.
    pub what: String,
    /// The lineage of the operator's inputs, keyed by the origin of their rows.
    pub inputs: BTreeMap<String, InputLineage>,
    /// The number of key columns. The operator's output has these first, then the aggregates, then any further columns.
    pub keys: usize,
    pub parts: Vec<AggregateMeaning>,
    pub columns: usize,
    /// Whether the aggregates are emitted as partial results.
    pub is_partial: bool,
    /// Whether the operator folds rows into its state, so that a changed filter can apply from the change on: an
    /// aggregation, even one without calls, the operator that prepares its values, or a process table function.
    pub counts: bool,
    /// The sink tables that the operator's results reach.
    pub ends: BTreeSet<String>,
    /// Whether the operator's input may contain retractions.
    pub is_updated: bool,
    /// The nearest upstream stateful operators.
    pub behind: BTreeSet<OperatorId>,
    /// For the origins of an updated operator with a union upstream: the operator that retracts their rows, or None if they
    /// are insert-only. An origin is missing if neither is known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retracted_by: BTreeMap<String, Option<OperatorId>>,
    /// See [`MEANING_VERSION`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: u32,
    /// A hash of the settings, here and upstream, that may change while the state is kept. It ranks similar operators.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: u64,
    /// For each input, the stored columns, if the operator can continue with only some of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stored: Vec<Vec<StoredColumn>>,
    /// The grouping keys in stored order, if there are several.
    #[serde(default, skip_serializing_if = "is_default")]
    pub key_columns: Vec<StoredColumn>,
    /// Whether the state only serves aggregates downstream, which report its loss as their own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_auxiliary: bool,
    /// A hash of each output column's lineage, if the columns may change while the state is kept.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outputs: Vec<u64>,
    /// For a temporal join: the sources of its table, in any tier.
    #[serde(default, skip_serializing_if = "is_default")]
    pub table_sources: BTreeSet<OperatorId>,
    /// What a source's read position refers to. Empty if that is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub location: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_sink: bool,
}

/// The lineage of the rows that reach a stateful operator from one table or upstream operator: the columns used, and
/// the filters passed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputLineage {
    /// Which input of the operator these rows reach: for a join, 0 is left and 1 is right.
    pub number: usize,
    /// The source columns from which the operator's keys and time are computed; all input columns if the operator
    /// stores whole rows.
    pub columns: BTreeSet<String>,
    /// The conditions that rows have passed, for each path from their origin.
    pub filters: BTreeSet<BTreeSet<String>>,
    /// The filters between this operator and the upstream operator that retracts rows. A new revision must keep these
    /// filters to inherit the state.
    pub since: BTreeSet<BTreeSet<String>>,
    /// Whether these rows reach an input of a regular join that has only bounded tables.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_bounded: bool,
    /// If stateless operators such as UNNEST have repeated these rows: the origin that they had before.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeated_from: Option<String>,
}

/// A description of one aggregate call that can be compared between revisions of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AggregateMeaning {
    pub call: AggregateCall,
    /// A display name, such as `AVG(temperature)`.
    pub name: String,
    /// The columns that the aggregate call reads, for each table or operator that its rows come from.
    pub of: ValueLineage,
}

/// A column of the rows that an operator stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredColumn {
    pub ty: DataType,
    pub of: ValueLineage,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
