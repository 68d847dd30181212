//! Broadcast tables across tiers: decides which broadcast joins run at sites on a copy of their table, and builds the
//! sink that publishes such a table and the source that receives it.
//!
//! A table is copied only if the join's rows must reach a table in a lower tier than its own. Otherwise the rows travel
//! to the table.
//!
//! A job can be divided among *tiers*, from devices up to the cloud; a *site* is one location in a tier. A *level* is
//! the index of a tier, with 0 for the lowest.

use super::solver::place_operators_unchecked;
use super::{
    OperatorPlacement, PlacementRules, STREAM_INPUT, TABLE_INPUT, find_common_placement, list_feeding_ports,
    skip_changelog_adapters,
};
use crate::logical::catalog::SqlCatalog;
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, columns, id};
use crate::text::error::PlannerError;
use ef_proto::connector::{
    BroadcastOptions, SinkChangelogMode, SinkConnector, SinkGuarantee, SinkSpec, SourceConnector, SourceSpec,
    TableCompletion,
};
use ef_proto::ids::OperatorId;
use ef_proto::placement::Tier;
use ef_proto::plan::{ColumnOrigin, EdgeOutput, OperatorKind, Sink, Source, TemporalJoin};
use ef_proto::schema::Schema;
use std::collections::{BTreeMap, BTreeSet};

/// The sink level of an operator that reaches no sink: higher than every tier.
const NO_SINK_LEVEL: usize = usize::MAX;

/// Marks the broadcast joins whose rows go to a table in a lower tier than the joined one.
pub fn mark_joins_that_copy_their_table(
    graph: &mut OperatorGraph,
    rules: &PlacementRules,
    tiers: &[Tier],
) -> Result<(), PlannerError> {
    let placements = place_operators_unchecked(graph, rules, tiers)?;
    // For each operator, the lowest level of the tables that its rows reach.
    let mut lowest_sink_levels = vec![NO_SINK_LEVEL; graph.nodes.len()];
    // Walk backwards from the sinks.
    for index in (0..graph.nodes.len()).rev() {
        if matches!(graph.nodes[index].kind, OperatorKind::Sink(_)) {
            lowest_sink_levels[index] = placements[index].level;
        }
        let is_below_table = find_broadcast_table_placement(graph, &placements, index)
            .is_some_and(|table| lowest_sink_levels[index] < table.level);
        let node = &mut graph.nodes[index];
        if let OperatorKind::TemporalJoin(join) = &mut node.kind {
            join.copied = is_below_table;
        }
        for port in node.stream_inputs().filter(|port| port.output == EdgeOutput::Main) {
            lowest_sink_levels[port.node.0] = lowest_sink_levels[port.node.0].min(lowest_sink_levels[index]);
        }
    }
    Ok(())
}

/// Unmarks the joins that do not run below their table after all. Returns whether there were any.
pub fn unmark_needless_table_copies(graph: &mut OperatorGraph, placements: &[OperatorPlacement]) -> bool {
    let mut has_unmarked = false;
    for index in 0..graph.nodes.len() {
        let is_below_table = find_broadcast_table_placement(graph, placements, index)
            .is_some_and(|table| placements[index].level < table.level);
        if let OperatorKind::TemporalJoin(join) = &mut graph.nodes[index].kind
            && join.copied
            && !is_below_table
        {
            join.copied = false;
            has_unmarked = true;
        }
    }
    has_unmarked
}

/// Where the table of a broadcast join is. None: the operator is no broadcast join, or its table is in several places.
fn find_broadcast_table_placement<'a>(
    graph: &OperatorGraph,
    placements: &'a [OperatorPlacement],
    join: usize,
) -> Option<&'a OperatorPlacement> {
    let node = &graph.nodes[join];
    let ports = node.inputs[node.kind.shared_input()?].iter().flat_map(|port| skip_changelog_adapters(graph, *port));
    find_common_placement(ports.map(|port| &placements[port.node.0]))
}

/// A table that is copied to the sites of a lower tier.
#[derive(Clone)]
pub struct BroadcastTable {
    /// The id of the sink and of the sources. It does not depend on the join's condition, so that changing it keeps the
    /// copies.
    pub id: OperatorId,
    pub placement: OperatorPlacement,
    /// The outputs that deliver the table's rows.
    pub ports: Vec<OutputPort>,
    name: String,
    /// The columns, with the row kind last.
    schema: Schema,
    key: Vec<usize>,
    options: BroadcastOptions,
}

/// The table of each join that uses a copy.
pub fn list_copied_tables(
    graph: &OperatorGraph,
    ids: &[OperatorId],
    placements: &[OperatorPlacement],
    catalog: &SqlCatalog,
) -> Result<BTreeMap<NodeId, BroadcastTable>, PlannerError> {
    let mut tables = BTreeMap::new();
    for (index, node) in graph.nodes.iter().enumerate() {
        let OperatorKind::TemporalJoin(join @ TemporalJoin { copied: true, .. }) = &node.kind else { continue };
        let Some(placement) = find_broadcast_table_placement(graph, placements, index).cloned() else { continue };

        let site_column = find_column_joined_with_site_name(graph, catalog, node, join)?;
        let ports = node.inputs[TABLE_INPUT].clone();
        // The table's primary key. It is empty if the table has none.
        let key = join.shared.clone().unwrap_or_default();
        let mut schema = graph.schema(ports[0]);
        let row_kind = schema.len() - 1;
        schema.fields[..row_kind].iter_mut().for_each(|field| field.nullable = true);

        let columns: Vec<String> = schema.fields.iter().map(|field| format!("{}: {}", field.name, field.ty)).collect();
        let id = id::derive_id(ids[ports[0].node.0], &format!("broadcast {columns:?} by {key:?} for {site_column:?}"));

        let producers = list_upstream_nodes(graph, &ports);
        let source_tables: Vec<&str> =
            producers.iter().filter_map(|producer| source_table_name(&graph.nodes[*producer])).collect();
        // A join holds its rows until the table is complete. If the table is computed from the rows of sites, the two
        // could wait for each other, so it counts as complete at once.
        let depends_on_sites = producers.iter().any(|producer| placements[*producer] != placement);
        let completion = if depends_on_sites {
            TableCompletion::AtOnce
        } else {
            choose_completion_signal(graph, catalog, &ports, &source_tables)
        };
        let name = format_table_name(graph, &producers, &source_tables);

        // `build_source_node` fills in the site.
        let options = BroadcastOptions { site: String::new(), site_column, completion };
        tables.insert(NodeId(index), BroadcastTable { id, placement, ports, name, schema, key, options });
    }
    Ok(tables)
}

/// If the join compares a column of the table with the site's name, each site needs only its own rows.
fn find_column_joined_with_site_name(
    graph: &OperatorGraph,
    catalog: &SqlCatalog,
    node: &GraphNode,
    join: &TemporalJoin,
) -> Result<Option<usize>, PlannerError> {
    let mut site_column = None;
    for (stream_column, table_column) in &join.keys {
        if is_site_name_column(graph, catalog, &node.inputs[STREAM_INPUT], *stream_column)? {
            site_column = Some(*table_column);
        }
    }
    Ok(site_column)
}

/// What shows that a table's first version is complete: the end of the input, a snapshot's first watermark, or a pause.
fn choose_completion_signal(
    graph: &OperatorGraph,
    catalog: &SqlCatalog,
    ports: &[OutputPort],
    source_tables: &[&str],
) -> TableCompletion {
    if graph.has_only_bounded_sources(ports) {
        return TableCompletion::End;
    }

    let reads_only_snapshots =
        source_tables.iter().all(|name| catalog.tables.get(*name).is_some_and(|table| table.has_snapshot_scan_mode()));
    if reads_only_snapshots { TableCompletion::Watermark } else { TableCompletion::Silence }
}

fn format_table_name(graph: &OperatorGraph, producers: &BTreeSet<usize>, source_tables: &[&str]) -> String {
    let name = source_tables.join(", ");
    let is_aggregated =
        producers.iter().any(|producer| matches!(graph.nodes[*producer].kind, OperatorKind::GroupAggregate(_)));
    if is_aggregated { format!("aggregates of {name}") } else { name }
}

fn source_table_name(node: &GraphNode) -> Option<&str> {
    if let OperatorKind::Source(source) = &node.kind { Some(&source.table) } else { None }
}

/// The operators whose rows flow into these ports.
fn list_upstream_nodes(graph: &OperatorGraph, ports: &[OutputPort]) -> BTreeSet<usize> {
    let mut nodes = BTreeSet::new();
    let mut unvisited: Vec<OutputPort> = ports.iter().flat_map(|port| skip_changelog_adapters(graph, *port)).collect();
    while let Some(port) = unvisited.pop() {
        if nodes.insert(port.node.0) {
            unvisited.extend(list_feeding_ports(graph, &graph.nodes[port.node.0]));
        }
    }
    nodes
}

/// Whether a column is the unchanged METADATA column `site` in all of these ports.
fn is_site_name_column(
    graph: &OperatorGraph,
    catalog: &SqlCatalog,
    ports: &[OutputPort],
    column: usize,
) -> Result<bool, PlannerError> {
    for port in ports {
        if port.output != EdgeOutput::Main {
            return Ok(false);
        }

        let node = &graph.nodes[port.node.0];
        let is_name = match source_table_name(node) {
            Some(name) => catalog.tables.get(name).is_some_and(|table| {
                table
                    .find_column(&node.schema.fields[column].name)
                    .is_some_and(|column| table.is_local_site_name_column(column))
            }),
            None => match graph.describe_output_columns(node)?[column].origin {
                ColumnOrigin::Input(input, from) => is_site_name_column(graph, catalog, &node.inputs[input], from)?,
                _ => false,
            },
        };

        if !is_name {
            return Ok(false);
        }
    }
    Ok(true)
}

impl BroadcastTable {
    /// The sink that publishes the table. `inputs` are its `ports` in the part of the job that has the table.
    pub fn build_sink_node(&self, stream: String, inputs: Vec<OutputPort>) -> GraphNode {
        let changelog = SinkChangelogMode::Upsert;
        let guarantee = SinkGuarantee::ExactlyOnce;
        let connector =
            SinkConnector::Described(SinkSpec { connector: self.options.to_spec(stream), changelog, guarantee });
        let table = format!("{} to sites", self.name);
        let sink = Sink { table, connector, format: None, changelog: true, keys: self.key.clone() };
        GraphNode { kind: OperatorKind::Sink(sink), inputs: vec![inputs], schema: self.schema.clone(), changelog: true }
    }

    /// The source that keeps the copy of a site.
    pub fn build_source_node(&self, stream: String, site: String) -> GraphNode {
        let connector = BroadcastOptions { site, ..self.options.clone() }.to_spec(stream);
        let source = Source {
            table: self.name.clone(),
            connector: SourceConnector::Described(SourceSpec { connector, bounded: false, changelog: true }),
            format: None,
            physical: self.schema.clone(),
            metadata: vec![],
            project: columns::select_all_columns(&self.schema),
            watermark: None,
        };
        GraphNode { kind: OperatorKind::Source(source), inputs: vec![], schema: self.schema.clone(), changelog: true }
    }
}
