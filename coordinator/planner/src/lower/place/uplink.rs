//! Derives the uplink options of each bridge between tiers from the source and sink tables of its rows.

use super::bridge::TierCrossing;
use crate::logical::catalog::SqlCatalog;
use crate::lower::graph::{OperatorGraph, OutputPort};
use ef_proto::connector::{TableOptions, UplinkOptions};
use ef_proto::plan::OperatorKind;
use std::collections::{BTreeMap, BTreeSet};

/// The options for sending rows over each bridge (stream between tiers). `crossings` lists the bridges with the sink
/// tables that their rows reach.
pub fn uplinks(
    graph: &OperatorGraph,
    catalog: &SqlCatalog,
    crossings: &BTreeMap<TierCrossing, BTreeSet<&str>>,
) -> BTreeMap<TierCrossing, UplinkOptions> {
    let declared = |table: &str| {
        let options = catalog.tables.get(table).map(|table| table.options.clone()).unwrap_or_default();
        // The options were already validated when the table's source or sink was lowered.
        UplinkOptions::parse(&mut TableOptions::new(table, options)).unwrap_or_default()
    };
    let uplink = |((port, tier), into): (&TierCrossing, &BTreeSet<&str>)| {
        let from = sources(graph, *port).into_iter().map(declared).reduce(UplinkOptions::with).unwrap_or_default();
        let urgent = from.urgent || into.iter().any(|table| declared(table).urgent);
        ((*port, *tier), UplinkOptions { urgent, ..from })
    };
    crossings.iter().map(uplink).collect()
}

/// The source tables upstream of a port.
fn sources(graph: &OperatorGraph, port: OutputPort) -> BTreeSet<&str> {
    let mut tables = BTreeSet::new();
    let mut from = vec![port];
    while let Some(port) = from.pop() {
        let node = &graph.nodes[port.node.0];
        if let OperatorKind::Source(source) = &node.kind {
            tables.insert(source.table.as_str());
        }
        from.extend(node.streams());
    }
    tables
}
