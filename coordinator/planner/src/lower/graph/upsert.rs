//! Traces the keys by which a query updates its rows, to decide two things about an upsert sink: whether its primary
//! key identifies the updated rows, and whether they are already partitioned by it.
//!
//! The primary key must *cover* each key of the query's GROUP BY: contain it, or a column computed from it. With
//! `GROUP BY a, b` and `PRIMARY KEY (a)`, `b` is uncovered, and two groups would overwrite and delete each other in an
//! undefined order. The same holds for the keys of a Top-N, and for the PRIMARY KEY of a changelog source.

use super::columns::as_column_index;
use super::{NodeId, OperatorGraph, OutputPort};
use ef_proto::expr::ExprKind;
use ef_proto::plan::{Calc, EdgeOutput, OperatorKind, SortColumn, Source, TimeDomain, TopN};
use ef_proto::schema::Field;
use std::collections::BTreeSet;

/// The upstream operator that partitions a stream by key, and how the stream's columns depend on that key.
#[derive(Clone, Debug)]
pub struct KeyedOrigin {
    /// The partitioning operator and the operators downstream of it.
    pub path: Vec<NodeId>,
    /// Names of the partitioning keys.
    key_names: Vec<String>,
    /// The index of the key that is the row number of a Top-N, if any.
    row_number_key: Option<usize>,
    /// One entry for each column of the stream.
    columns: Vec<KeyDependency>,
}

/// How an output column depends on the partitioning keys of the upstream operator.
#[derive(Clone, Debug, Default)]
struct KeyDependency {
    /// The index of the partitioning key that this column equals, if any.
    equal_key: Option<usize>,
    /// The indices of the partitioning keys that this column is computed from.
    used_keys: BTreeSet<usize>,
}

impl KeyedOrigin {
    /// The names of the keys by which the query updates rows (such as GROUP BY keys) that the sink's `primary_key` does
    /// not cover.
    pub fn list_uncovered_keys(&self, primary_key: &[usize]) -> Vec<&str> {
        (0..self.key_names.len())
            .filter(|key| !self.is_key_covered(primary_key, *key))
            .map(|key| self.key_names[key].as_str())
            .collect()
    }

    /// Whether the sink's `primary_key` covers all keys by which the query updates rows, except the row number of a
    /// Top-N.
    pub fn is_only_row_number_uncovered(&self, primary_key: &[usize]) -> bool {
        let Some(row_number_key) = self.row_number_key else { return false };
        self.list_uncovered_keys(primary_key).len() == 1 && !self.is_key_covered(primary_key, row_number_key)
    }

    fn is_key_covered(&self, primary_key: &[usize], key: usize) -> bool {
        primary_key.iter().any(|column| self.columns[*column].used_keys.contains(&key))
    }

    /// Whether the sink's `primary_key` contains all upstream partitioning keys, so that rows with equal primary keys
    /// are already in the same subtask.
    pub fn is_partitioned_by(&self, primary_key: &[usize]) -> bool {
        let contained_keys: BTreeSet<usize> =
            primary_key.iter().filter_map(|column| self.columns[*column].equal_key).collect();
        contained_keys.len() == self.key_names.len() && !self.key_names.is_empty()
    }
}

/// The operators that partition the rows of a node output by key; several after a UNION. None: an operator in between
/// may move rows to other subtasks.
pub fn find_partitioning_origins(graph: &OperatorGraph, port: OutputPort) -> Option<Vec<KeyedOrigin>> {
    // A source is not known to be partitioned by any key.
    trace_keyed_origins(graph, port, &|_, _| None)
}

/// The keys by which the rows of a node output are updated, such as those of a GROUP BY. `primary_key` returns a
/// table's primary key.
pub fn find_update_keys(
    graph: &OperatorGraph,
    port: OutputPort,
    primary_key: &dyn Fn(&str) -> Vec<String>,
) -> Vec<KeyedOrigin> {
    let origins = trace_keyed_origins(graph, port, &|node, source| {
        let names = primary_key(&source.table);
        (source.is_changelog() && !names.is_empty()).then(|| origin_keyed_by_primary_key(node, source, names))
    });
    origins.unwrap_or_default()
}

/// Walks upstream through Calcs to the nearest keyed operator of each branch. None if a branch has none.
/// `describe_source` decides whether a source counts as keyed.
fn trace_keyed_origins(
    graph: &OperatorGraph,
    port: OutputPort,
    describe_source: &dyn Fn(NodeId, &Source) -> Option<KeyedOrigin>,
) -> Option<Vec<KeyedOrigin>> {
    let node = graph.producer(port);
    if port.output != EdgeOutput::Main {
        return None;
    }

    match &node.kind {
        OperatorKind::GroupAggregate(group) => Some(vec![origin_keyed_by_prefix(graph, port.node, group.keys.len())]),
        OperatorKind::WindowAggregate(window) if !window.phase.is_partial() => {
            Some(vec![origin_keyed_by_prefix(graph, port.node, window.keys.len())])
        }
        OperatorKind::TopN(top) if top.numbered || top.limit == 1 => {
            let row_number = top.numbered.then(|| node.row_number_column());
            let keys: Vec<usize> = top.keys.iter().copied().chain(row_number).collect();
            Some(vec![KeyedOrigin {
                row_number_key: top.numbered.then_some(top.keys.len()),
                ..origin_keyed_by_columns(port.node, &node.schema.fields, &keys)
            }])
        }
        OperatorKind::Calc(calc) => {
            let mut origins = Vec::new();
            for input in &node.inputs[0] {
                origins.extend(
                    trace_keyed_origins(graph, *input, describe_source)?
                        .into_iter()
                        .map(|origin| propagate_through_calc(origin, port.node, calc)),
                );
            }
            Some(origins)
        }
        OperatorKind::Source(source) => describe_source(port.node, source).map(|origin| vec![origin]),
        _ => None,
    }
}

/// A deduplication that keeps the latest non-retracted row of each primary key. Needed because a row whose rank changes
/// in a Top-N may be inserted at its new rank before or after it is deleted at the old one.
pub fn keep_last_row_per_key(primary_key: &[usize], ttl_ms: Option<u64>) -> TopN {
    TopN {
        keys: primary_key.to_vec(),
        // The sort column is equal for all rows of a key, so arrival order decides.
        order: vec![SortColumn { column: primary_key[0], descending: false, nulls_first: true }],
        limit: 1,
        retracting: true,
        ttl_ms,
        time: Some(TimeDomain::Processing),
        ..TopN::default()
    }
}

/// Describes an output that is partitioned by its first `key_count` columns, as that of an aggregate is.
fn origin_keyed_by_prefix(graph: &OperatorGraph, node: NodeId, key_count: usize) -> KeyedOrigin {
    origin_keyed_by_columns(node, &graph.nodes[node.0].schema.fields, &(0..key_count).collect::<Vec<_>>())
}

/// Describes an output that is partitioned by the columns `keys`.
fn origin_keyed_by_columns(node: NodeId, fields: &[Field], keys: &[usize]) -> KeyedOrigin {
    let columns = (0..fields.len())
        .map(|column| match keys.iter().position(|key| *key == column) {
            Some(key) => KeyDependency { equal_key: Some(key), used_keys: BTreeSet::from([key]) },
            None => KeyDependency::default(),
        })
        .collect();

    let key_names = keys.iter().map(|key| fields[*key].name.clone()).collect();
    KeyedOrigin { path: vec![node], key_names, row_number_key: None, columns }
}

/// Describes how a source's rows are keyed by its table's primary key. Key columns that the query does not read have no
/// output column.
fn origin_keyed_by_primary_key(node: NodeId, source: &Source, primary_key: Vec<String>) -> KeyedOrigin {
    // For each physical column, its position in the primary key.
    let key_positions: Vec<Option<usize>> =
        source.physical.fields.iter().map(|field| primary_key.iter().position(|name| *name == field.name)).collect();

    let columns = source
        .project
        .iter()
        .map(|expr| KeyDependency {
            equal_key: as_column_index(expr).and_then(|column| key_positions[column]),
            used_keys: expr.columns().into_iter().filter_map(|column| key_positions[column]).collect(),
        })
        .collect();
    KeyedOrigin { path: vec![node], key_names: primary_key, row_number_key: None, columns }
}

fn propagate_through_calc(mut origin: KeyedOrigin, node: NodeId, calc: &Calc) -> KeyedOrigin {
    let columns = calc.project.iter().map(|expr| match expr.kind {
        ExprKind::Column(column) => origin.columns[column].clone(),
        _ => {
            let mut keys = BTreeSet::new();
            expr.visit_columns(&mut |column| keys.extend(&origin.columns[column].used_keys));
            KeyDependency { equal_key: None, used_keys: keys }
        }
    });
    origin.columns = columns.collect();
    origin.path.push(node);
    origin
}
