//! Adds *normalizers*, like Flink's ChangelogNormalize. A CDC event may carry only the key of the row that it updates
//! or deletes. A normalizer stores the last row of each PRIMARY KEY, so that it can retract that whole row. It runs as
//! a Top-N operator with a limit of 1.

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
    // The source emits its data columns, then the row kind.
    let data_column_count = source_schema.len() - 1;
    let row_kind = data_column_count;
    let schema = Schema::new(columns.iter().map(|column| source_schema.fields[*column].clone()).collect());

    let mut input = source;
    if columns.len() < data_column_count {
        let project = columns.iter().chain([&row_kind]).map(|column| source_schema.column(*column)).collect();
        input = graph.get_or_add_changelog_node(
            OperatorKind::Calc(Calc { filter: None, project }),
            vec![vec![source]],
            schema.clone(),
        );
    }

    let keys: Vec<usize> = primary_key.iter().filter_map(|name| schema.index_of(name)).collect();
    // Marking the time column as volatile lets a deletion keep its own time, instead of that of the stored row.
    let volatile = version_time.and_then(|name| schema.index_of(name)).into_iter().collect();
    let normalizer =
        TopN { normalizes: true, replaces: has_duplicates, volatile, ..keep_last_row_per_key(&keys, ttl_ms) };
    graph.get_or_add_changelog_node(OperatorKind::TopN(normalizer), vec![vec![input]], schema)
}

/// Makes each normalizer keep its rows for as long as any operator downstream does, because only it can retract them.
pub fn extend_normalizer_ttls(graph: &mut OperatorGraph, normalizers: &BTreeSet<NodeId>) {
    const FOREVER: u64 = u64::MAX;

    // For each node, the longest time for which an operator downstream keeps its rows. It is filled from the sinks
    // backwards.
    let mut needed_ms = vec![0; graph.nodes.len()];
    for (index, node) in graph.nodes.iter_mut().enumerate().rev() {
        if let OperatorKind::TopN(top) = &mut node.kind
            && normalizers.contains(&NodeId(index))
        {
            let extended_ms = top.ttl_ms.unwrap_or(FOREVER).max(needed_ms[index]);
            top.ttl_ms = if extended_ms == FOREVER { None } else { Some(extended_ms) };
        }

        for (input, ports) in node.inputs.iter().enumerate() {
            let retention_ms = if node.kind.has_state() { node.kind.ttl_ms(input).unwrap_or(FOREVER) } else { 0 };
            for port in ports {
                let NodeId(upstream) = port.node;
                needed_ms[upstream] = needed_ms[upstream].max(needed_ms[index]).max(retention_ms);
            }
        }
    }
}
