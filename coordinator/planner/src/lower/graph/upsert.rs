//! Sinks that update rows by their primary key: whether the key can identify a query's updates, and whether the rows are
//! partitioned by it already.
//!
//! A query updates rows by the keys of its GROUP BY. The sink's primary key must distinguish these groups: each key of
//! the GROUP BY is one of its columns, or is used to compute one. Otherwise the rows of two groups would overwrite and
//! delete each other in an undefined order. The same holds for a changelog that is read, and the PRIMARY KEY of its
//! table.

use super::columns::column_of;
use super::{NodeId, OperatorGraph, OutputPort};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan::{Calc, EdgeOutput, OperatorKind, SortColumn, Source, TimeDomain, TopN};
use ef_proto::schema::Field;
use std::collections::BTreeSet;

/// The upstream operator that partitions a stream by key, and how the stream's columns depend on that key.
#[derive(Clone, Debug)]
pub struct KeyedOrigin {
    /// The partitioning operator and the operators downstream of it.
    pub path: Vec<NodeId>,
    /// Names of the partitioning keys.
    names: Vec<String>,
    /// Whether the last of the keys by which rows are updated is the row number of a Top-N.
    has_row_number: bool,
    columns: Vec<KeyDependency>,
}

/// How an output column depends on the partitioning keys of the upstream operator.
#[derive(Clone, Debug, Default)]
struct KeyDependency {
    /// The index of the partitioning key that this column equals, if any.
    is: Option<usize>,
    /// The indices of the partitioning keys that this column is computed from.
    of: BTreeSet<usize>,
}

impl KeyedOrigin {
    /// The names of the keys by which the query updates rows (such as GROUP BY keys) that the sink's `primary_key` does
    /// not cover.
    pub fn lost(&self, primary_key: &[usize]) -> Vec<&str> {
        let lost = (0..self.names.len()).filter(|key| !self.distinguishes(primary_key, *key));
        lost.map(|key| self.names[key].as_str()).collect()
    }

    /// Whether the sink's `primary_key` covers all keys by which the query updates rows, except the row number of a Top-N.
    pub fn loses_only_row_number(&self, primary_key: &[usize]) -> bool {
        self.has_row_number
            && self.lost(primary_key).len() == 1
            && !self.distinguishes(primary_key, self.names.len() - 1)
    }

    fn distinguishes(&self, primary_key: &[usize], key: usize) -> bool {
        primary_key.iter().any(|column| self.columns[*column].of.contains(&key))
    }

    /// Whether the sink's `primary_key` contains all upstream partitioning keys, so that rows with equal primary keys
    /// are already in the same subtask.
    pub fn is_partitioned_by(&self, primary_key: &[usize]) -> bool {
        let kept: BTreeSet<usize> = primary_key.iter().filter_map(|column| self.columns[*column].is).collect();
        kept.len() == self.names.len() && !self.names.is_empty()
    }
}

/// The operators that partition the rows of a node output by key; several after a UNION. None: an operator in between
/// may move rows to other subtasks.
pub fn origins(graph: &OperatorGraph, port: OutputPort) -> Option<Vec<KeyedOrigin>> {
    trace(graph, port, &|_, _| None)
}

/// The keys by which the rows of a node output are updated, such as those of a GROUP BY. `primary_key` returns a
/// table's primary key.
pub fn updated_by(
    graph: &OperatorGraph,
    port: OutputPort,
    primary_key: &dyn Fn(&str) -> Vec<String>,
) -> Vec<KeyedOrigin> {
    let read = |node, source: &Source| {
        let names = primary_key(&source.table);
        (source.is_changelog() && !names.is_empty()).then(|| of_table(node, source, names))
    };
    trace(graph, port, &read).unwrap_or_default()
}

fn trace(
    graph: &OperatorGraph,
    port: OutputPort,
    read: &dyn Fn(NodeId, &Source) -> Option<KeyedOrigin>,
) -> Option<Vec<KeyedOrigin>> {
    let node = &graph.nodes[port.node.0];
    if port.output != EdgeOutput::Main {
        return None;
    }

    match &node.kind {
        OperatorKind::GroupAggregate(group) => Some(vec![keyed_by_prefix(graph, port.node, group.keys.len())]),
        OperatorKind::WindowAggregate(window) if !window.phase.is_partial() => {
            Some(vec![keyed_by_prefix(graph, port.node, window.keys.len())])
        }
        OperatorKind::TopN(top) if top.numbered || top.limit == 1 => {
            let fields = &graph.nodes[port.node.0].schema.fields;
            let number = top.numbered.then(|| fields.len() - 2);
            let keys: Vec<usize> = top.keys.iter().copied().chain(number).collect();
            Some(vec![KeyedOrigin { has_row_number: top.numbered, ..keyed(port.node, fields, &keys) }])
        }
        OperatorKind::Calc(calc) => {
            let mut found = Vec::new();
            for input in &node.inputs[0] {
                found.extend(trace(graph, *input, read)?.into_iter().map(|keyed| through(keyed, port.node, calc)));
            }
            Some(found)
        }
        OperatorKind::Source(source) => read(port.node, source).map(|keyed| vec![keyed]),
        _ => None,
    }
}

/// A deduplication that keeps the latest non-retracted row of each primary key. Needed because a row whose rank changes
/// in a Top-N may be inserted at its new rank before or after it is deleted at the old one.
pub fn last_of_each(primary_key: &[usize], ttl_ms: Option<u64>) -> TopN {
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

/// Describes an output that is partitioned by its first `keys` columns, as that of an aggregate is.
fn keyed_by_prefix(graph: &OperatorGraph, node: NodeId, keys: usize) -> KeyedOrigin {
    keyed(node, &graph.nodes[node.0].schema.fields, &(0..keys).collect::<Vec<_>>())
}

/// Describes an output that is partitioned by the columns `keys`.
fn keyed(node: NodeId, fields: &[Field], keys: &[usize]) -> KeyedOrigin {
    let column = |at: usize| match keys.iter().position(|key| *key == at) {
        Some(key) => KeyDependency { is: Some(key), of: BTreeSet::from([key]) },
        None => KeyDependency::default(),
    };
    let names = keys.iter().map(|key| fields[*key].name.clone()).collect();
    KeyedOrigin { path: vec![node], names, has_row_number: false, columns: (0..fields.len()).map(column).collect() }
}

/// Describes how a source's rows are keyed by its table's primary key. Key columns that the query does not read have no
/// output column.
fn of_table(node: NodeId, source: &Source, names: Vec<String>) -> KeyedOrigin {
    let key = |at: usize| names.iter().position(|name| *name == source.physical.fields[at].name);
    let column = |expr: &Expr| KeyDependency {
        is: column_of(expr).and_then(key),
        of: expr.columns().into_iter().filter_map(key).collect(),
    };
    let columns = source.project.iter().map(column).collect();
    KeyedOrigin { path: vec![node], names, has_row_number: false, columns }
}

fn through(mut keyed: KeyedOrigin, node: NodeId, calc: &Calc) -> KeyedOrigin {
    let columns = calc.project.iter().map(|expr| match expr.kind {
        ExprKind::Column(column) => keyed.columns[column].clone(),
        _ => {
            let mut of = BTreeSet::new();
            expr.visit_columns(&mut |column| of.extend(&keyed.columns[column].of));
            KeyDependency { is: None, of }
        }
    });
    keyed.columns = columns.collect();
    keyed.path.push(node);
    keyed
}
