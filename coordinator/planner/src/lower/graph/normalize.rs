//! Normalizers: the operators that turn a table's changes by PRIMARY KEY into a changelog that retracts whole rows.

use super::upsert::keep_last_row_per_key;
use super::{NodeId, OperatorGraph, OutputPort};
use ef_proto::plan::{Calc, OperatorKind, TopN};
use ef_proto::schema::Schema;
use std::collections::BTreeSet;

/// Normalizes these columns of a changelog source. `has_duplicates`: events may be delivered twice. `version_time` is
/// the time column, if the reader is a temporal join.
pub fn add_changelog_normalizer(
    graph: &mut OperatorGraph,
    source: OutputPort,
    columns: &[usize],
    primary_key: &[String],
    ttl_ms: Option<u64>,
    has_duplicates: bool,
    version_time: Option<&str>,
) -> OutputPort {
    let source_schema = graph.schema(source);
    let row_kind = source_schema.len() - 1;
    let schema = Schema::new(columns.iter().map(|column| source_schema.fields[*column].clone()).collect());

    let mut input = source;
    if columns.len() < row_kind {
        let project = columns.iter().chain([&row_kind]).map(|column| source_schema.column(*column)).collect();
        input = graph.get_or_add_node(
            OperatorKind::Calc(Calc { filter: None, project }),
            vec![vec![source]],
            schema.clone(),
            true,
        );
    }

    let keys: Vec<usize> = primary_key.iter().filter_map(|name| schema.index_of(name)).collect();
    let volatile = version_time.and_then(|name| schema.index_of(name)).into_iter().collect();
    let normalizer =
        TopN { normalizes: true, replaces: has_duplicates, volatile, ..keep_last_row_per_key(&keys, ttl_ms) };
    graph.get_or_add_node(OperatorKind::TopN(normalizer), vec![vec![input]], schema, true)
}

/// Makes each normalizer keep its rows for as long as any operator downstream does, because only it can retract them.
pub fn extend_normalizer_ttls(graph: &mut OperatorGraph, normalizers: &BTreeSet<NodeId>) {
    const FOREVER: u64 = u64::MAX;

    let mut needed_ms = vec![0; graph.nodes.len()];
    for (index, node) in graph.nodes.iter_mut().enumerate().rev() {
        if let OperatorKind::TopN(top) = &mut node.kind
            && normalizers.contains(&NodeId(index))
        {
            top.ttl_ms = top.ttl_ms.map(|ttl_ms| ttl_ms.max(needed_ms[index])).filter(|ttl_ms| *ttl_ms != FOREVER);
        }

        for (input, ports) in node.inputs.iter().enumerate() {
            let retention_ms = if node.kind.has_state() { node.kind.ttl_ms(input).unwrap_or(FOREVER) } else { 0 };
            for port in ports {
                needed_ms[port.node.0] = needed_ms[port.node.0].max(needed_ms[index]).max(retention_ms);
            }
        }
    }
}
