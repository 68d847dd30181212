//! Derives the *uplink options* of each stream from an edge site to a higher tier: its buffer size, rate limit and
//! urgency. The options of all its source tables are combined. A sink table can only make the stream urgent.

use super::bridge::TierCrossing;
use crate::logical::catalog::SqlCatalog;
use crate::lower::graph::{OperatorGraph, OutputPort};
use ef_proto::connector::{TableOptions, UplinkOptions};
use ef_proto::plan::OperatorKind;
use std::collections::{BTreeMap, BTreeSet};

/// The options for sending rows over each bridge (stream between tiers). `crossings` lists the bridges with the sink
/// tables that their rows reach.
pub fn derive_uplink_options(
    graph: &OperatorGraph,
    catalog: &SqlCatalog,
    crossings: &BTreeMap<TierCrossing, BTreeSet<&str>>,
) -> BTreeMap<TierCrossing, UplinkOptions> {
    let mut options_by_crossing = BTreeMap::new();

    for (&(port, tier), sink_tables) in crossings {
        let mut options = list_upstream_source_tables(graph, port)
            .into_iter()
            .map(|table| parse_uplink_options(catalog, table))
            .reduce(UplinkOptions::with)
            .unwrap_or_default();
        options.urgent |= sink_tables.iter().any(|table| parse_uplink_options(catalog, table).urgent);
        options_by_crossing.insert((port, tier), options);
    }
    options_by_crossing
}

fn parse_uplink_options(catalog: &SqlCatalog, table: &str) -> UplinkOptions {
    let options = catalog.tables.get(table).map(|table| table.options.clone()).unwrap_or_default();
    // The options were already validated when the table's source or sink was lowered.
    UplinkOptions::parse(&mut TableOptions::new(table, options)).unwrap_or_default()
}

/// The source tables upstream of a port.
fn list_upstream_source_tables(graph: &OperatorGraph, port: OutputPort) -> BTreeSet<&str> {
    let mut tables = BTreeSet::new();
    let mut unvisited = vec![port];
    while let Some(port) = unvisited.pop() {
        let node = &graph.nodes[port.node.0];
        if let OperatorKind::Source(source) = &node.kind {
            tables.insert(source.table.as_str());
        }
        unvisited.extend(node.stream_inputs());
    }
    tables
}
