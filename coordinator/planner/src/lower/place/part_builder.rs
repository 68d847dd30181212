//! Copies the operators of one tier and site out of a placed job. Each edge to or from another tier becomes the sink or
//! the source of a bridge (a stream between tiers).
//!
//! A job can be divided among *tiers*, from devices up to the cloud; a *site* is one location in a tier. The *part* is
//! what one site runs, and *local* means within that part. A broadcast table travels the other way: a sink publishes
//! it, and a source at each site receives a copy.

use super::bridge::{BridgeColumnNamer, TierCrossing};
use super::broadcast::{self, BroadcastTable};
use super::placed::PlacedGraph;
use super::{
    OperatorPlacement, PlacementRules, TABLE_INPUT, is_changelog_adapter, list_feeding_ports, row_time, uplink,
};
use crate::contract::options::JobPartSpec;
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, columns};
use crate::text::error::PlannerError;
use ef_proto::connector::{
    BridgeGapPolicy, BridgeReaders, BridgeSinkOptions, BridgeSourceOptions, SinkConnector, SourceConnector,
    UplinkOptions,
};
use ef_proto::ids::OperatorId;
use ef_proto::placement::Tier;
use ef_proto::plan::{AggregationPhase, EdgeOutput, OperatorKind, Sink, Source};
use std::collections::{BTreeMap, BTreeSet};

/// The `'watermark.max-behind'` that turns the limit off.
const UNLIMITED_MAX_BEHIND: u64 = 0;

/// The operators of one tier and site, including the ends of its bridges.
#[derive(Default)]
pub struct LocalOperators {
    pub graph: OperatorGraph,
    pub ids: Vec<OperatorId>,
    /// Maps node ids in the whole job's graph to those in `graph`.
    pub node_ids: BTreeMap<NodeId, NodeId>,
}

pub struct JobPartBuilder<'a> {
    job_graph: &'a OperatorGraph,
    ids: &'a [OperatorId],
    placements: &'a [OperatorPlacement],
    spec: &'a JobPartSpec,
    bridge_ids: &'a BTreeMap<TierCrossing, OperatorId>,
    max_holds_ms: BTreeMap<NodeId, u64>,
    max_behinds_ms: BTreeMap<NodeId, u64>,
    uplinks: BTreeMap<TierCrossing, UplinkOptions>,
    namer: BridgeColumnNamer<'a>,
    /// The table of each join that uses a copy.
    broadcast_tables: BTreeMap<NodeId, BroadcastTable>,
    local: LocalOperators,
    /// Maps outputs of operators in other tiers to the source operators that receive their rows in this tier.
    bridge_sources: BTreeMap<OutputPort, OutputPort>,
}

impl<'a> JobPartBuilder<'a> {
    pub fn new(
        placed: &'a PlacedGraph,
        rules: &PlacementRules,
        spec: &'a JobPartSpec,
        crossings: &BTreeMap<TierCrossing, BTreeSet<&str>>,
        bridge_ids: &'a BTreeMap<TierCrossing, OperatorId>,
        namer: BridgeColumnNamer<'a>,
    ) -> Result<JobPartBuilder<'a>, PlannerError> {
        let PlacedGraph { graph, ids, placements, .. } = placed;

        Ok(JobPartBuilder {
            job_graph: graph,
            ids,
            placements,
            spec,
            bridge_ids,
            max_holds_ms: rules.max_holds_ms.iter().map(|(node, ms)| (placed.new_node_ids[node.0], *ms)).collect(),
            max_behinds_ms: rules.max_behinds_ms.iter().map(|(node, ms)| (placed.new_node_ids[node.0], *ms)).collect(),
            uplinks: uplink::derive_uplink_options(graph, rules.catalog, crossings),
            namer,
            broadcast_tables: broadcast::list_copied_tables(graph, ids, placements, rules.catalog)?,
            local: LocalOperators::default(),
            bridge_sources: BTreeMap::new(),
        })
    }

    pub fn build(mut self) -> LocalOperators {
        self.copy_local_operators();
        self.add_broadcast_sinks();
        self.local
    }

    /// Copies each operator of this part, followed by the sinks of the bridges that it feeds.
    fn copy_local_operators(&mut self) {
        for (index, placement) in self.placements.iter().enumerate() {
            // A changelog adapter is a Calc that only adds the row kind. It runs with its reader, so
            // `resolve_local_port` copies it on demand.
            if !self.spec.includes_placement(placement) || is_changelog_adapter(self.job_graph, OutputPort::main(index))
            {
                continue;
            }
            let local_node = self.copy_node_into_part(NodeId(index), placement);
            for ((port, to), id) in self.bridge_ids.iter().filter(|((port, _), _)| port.node.0 == index) {
                self.add_bridge_sink(*port, *to, *id, local_node);
            }
        }
    }

    /// Publishes each broadcast table of this part once, even if several joins read it.
    fn add_broadcast_sinks(&mut self) {
        for table in std::mem::take(&mut self.broadcast_tables).into_values() {
            if self.spec.includes_placement(&table.placement) && !self.local.ids.contains(&table.id) {
                let inputs = table.ports.iter().map(|port| self.resolve_local_port(*port, &table.placement)).collect();
                self.push_node(table.build_sink_node(self.stream_name(table.id), inputs), table.id);
            }
        }
    }

    /// The local output that delivers the rows of `port` to an operator at `placement`. It is added if it is missing.
    fn resolve_local_port(&mut self, port: OutputPort, placement: &OperatorPlacement) -> OutputPort {
        match self.local.node_ids.get(&port.node) {
            Some(node) => OutputPort { node: *node, ..port },
            None if is_changelog_adapter(self.job_graph, port) => {
                OutputPort { node: self.copy_node_into_part(port.node, placement), ..port }
            }
            None => self.get_or_add_bridge_source(port, placement),
        }
    }

    /// The source that keeps this site's copy of a broadcast table.
    fn get_or_add_broadcast_source(&mut self, table: &BroadcastTable) -> OutputPort {
        if let Some(existing) = self.local.ids.iter().position(|id| *id == table.id) {
            return OutputPort::main(existing);
        }

        let source = table.build_source_node(self.stream_name(table.id), self.spec.site.clone());
        OutputPort::main(self.push_node(source, table.id).0)
    }

    /// Copies an operator of the whole job into the subgraph for this tier and site, and connects its inputs.
    fn copy_node_into_part(&mut self, original: NodeId, placement: &OperatorPlacement) -> NodeId {
        let mut node = self.job_graph.nodes[original.0].clone();
        for (input, ports) in node.inputs.iter_mut().enumerate() {
            *ports = match self.broadcast_tables.get(&original) {
                Some(table) if input == TABLE_INPUT => vec![self.get_or_add_broadcast_source(&table.clone())],
                _ => ports.iter().map(|port| self.resolve_local_port(*port, placement)).collect(),
            };
        }
        let local_node = self.push_node(node, self.ids[original.0]);
        self.local.node_ids.insert(original, local_node);
        local_node
    }

    fn push_node(&mut self, mut node: GraphNode, id: OperatorId) -> NodeId {
        // Rows buffered by an earlier revision of the job may lack columns, so make all columns nullable. Sinks keep
        // their NOT NULL constraints and enforce them.
        let writes_table = matches!(&node.kind, OperatorKind::Sink(sink) if sink.connector != SinkConnector::Stdout);
        if !writes_table {
            node.schema.fields.iter_mut().for_each(|field| field.nullable = true);
        }
        self.local.graph.nodes.push(node);
        self.local.ids.push(id);
        NodeId(self.local.graph.nodes.len() - 1)
    }

    /// Adds the source operator that receives `port`'s rows from another tier.
    fn get_or_add_bridge_source(&mut self, port: OutputPort, placement: &OperatorPlacement) -> OutputPort {
        if let Some(existing) = self.bridge_sources.get(&port) {
            return *existing;
        }

        let from = self.spec.tiers[self.placements[port.node.0].level];
        let to = self.spec.tiers[placement.level];
        let id = self.bridge_ids[&(port, to)];
        let physical = self.namer.bridge_schema(port);
        let source = Source {
            table: format!("{} from {}", self.format_rows_label(port), from),
            connector: SourceConnector::Bridge(self.build_bridge_source_options(port, to, id)),
            format: None,
            project: columns::select_all_columns(&physical),
            physical,
            metadata: vec![],
            // A source that receives rows from another tier generates no watermark: the sender transmits its watermark
            // with the rows.
            watermark: None,
        };

        let schema = self.job_graph.schema(port);
        let node = GraphNode { kind: OperatorKind::Source(source), inputs: vec![], schema, changelog: false };
        let local_port = OutputPort { node: self.push_node(node, id), output: EdgeOutput::Main };
        self.bridge_sources.insert(port, local_port);
        local_port
    }

    fn build_bridge_source_options(&self, port: OutputPort, to: Tier, id: OperatorId) -> BridgeSourceOptions {
        BridgeSourceOptions {
            stream: self.stream_name(id),
            token: None,
            // Without an address, sites connect through the worker's own gRPC service.
            listen: String::new(),
            // If one site has lost rows, continue after the gap instead of failing, so that the rows of other sites
            // are not held up.
            on_gap: BridgeGapPolicy::Continue,
            row_time: row_time::list_row_time_columns(self.job_graph, port).into_iter().next(),
            max_hold_ms: self.upstream_max_hold_ms(port),
            max_behind_ms: self.upstream_max_behind_ms(port),
            follows_clock: self.event_time_follows_clock(port),
            time_sources: self.list_shared_time_sources(port, to),
            sites: Vec::new(),
            excluded: Vec::new(),
        }
    }

    /// Adds the sink operator that sends rows to tier `to`. `local_node` is the operator whose output is sent.
    fn add_bridge_sink(&mut self, port: OutputPort, to: Tier, id: OperatorId, local_node: NodeId) {
        let UplinkOptions { log_bytes, drops_oldest, rate_limit, urgent } = self.uplinks[&(port, to)];
        let bridge = BridgeSinkOptions {
            stream: self.stream_name(id),
            token: None,
            site: self.spec.site.clone(),
            // Without an address, the site's coordinator relays the rows to its parent.
            address: String::new(),
            log_bytes: log_bytes.unwrap_or(BridgeSinkOptions::LOG_BYTES),
            drops_oldest,
            rate_limit,
            urgent,
            allows_rewind: false,
            readers: self.describe_bridge_readers(port, to),
        };

        let sink = Sink {
            table: format!("{} to {to}", self.format_rows_label(port)),
            connector: SinkConnector::Bridge(bridge),
            format: None,
            changelog: false,
            keys: vec![],
        };

        let inputs = vec![vec![OutputPort { node: local_node, ..port }]];
        let mut schema = self.namer.bridge_schema(port);
        schema.fields.iter_mut().for_each(|field| field.nullable = true);
        let node = GraphNode { kind: OperatorKind::Sink(sink), inputs, schema, changelog: false };
        self.push_node(node, id);
    }

    fn stream_name(&self, bridge: OperatorId) -> String {
        format!("{}/{bridge}", self.spec.job)
    }

    /// The smallest `'offline.max-hold'` of the upstream source tables.
    fn upstream_max_hold_ms(&self, port: OutputPort) -> Option<u64> {
        let inputs = self.job_graph.nodes[port.node.0].stream_inputs();
        inputs
            .filter_map(|port| self.upstream_max_hold_ms(*port))
            .chain(self.max_holds_ms.get(&port.node).copied())
            .min()
    }

    /// The most lenient `'watermark.max-behind'` that an upstream source table sets.
    fn upstream_max_behind_ms(&self, port: OutputPort) -> Option<u64> {
        let inputs = self.job_graph.nodes[port.node.0].stream_inputs();
        let mut limits: Vec<u64> = inputs.filter_map(|port| self.upstream_max_behind_ms(*port)).collect();
        limits.extend(self.max_behinds_ms.get(&port.node).copied());
        if limits.contains(&UNLIMITED_MAX_BEHIND) { Some(UNLIMITED_MAX_BEHIND) } else { limits.into_iter().max() }
    }

    /// The sources whose watermarks this bridge carries, if one of them can become idle and also feeds another bridge
    /// to tier `to`. Such bridges must resume together. Empty otherwise.
    fn list_shared_time_sources(&self, port: OutputPort, to: Tier) -> Vec<OperatorId> {
        let sources = self.job_graph.list_watermark_sources(port);

        let shares_idling_source =
            self.bridge_ids.keys().filter(|(other, tier)| *other != port && *tier == to).any(|(other, _)| {
                self.job_graph
                    .list_watermark_sources(*other)
                    .intersection(&sources)
                    .any(|node| self.is_source_with_idle_timeout(*node))
            });
        if !shares_idling_source {
            return Vec::new();
        }

        sources.iter().map(|node| self.ids[node.0]).collect()
    }

    /// Whether the watermarks are readings of the site's clock: all sources take their time from it, and no operator
    /// assigns a new event time.
    fn event_time_follows_clock(&self, port: OutputPort) -> bool {
        self.job_graph.list_upstream(port.node).iter().all(|node| match &self.job_graph.nodes[node.0].kind {
            OperatorKind::Source(source) => source.follows_clock(),
            kind => !matches!(kind, OperatorKind::SetEventTime(_)),
        })
    }

    fn is_source_with_idle_timeout(&self, node: NodeId) -> bool {
        let OperatorKind::Source(source) = &self.job_graph.nodes[node.0].kind else { return false };
        source.watermark.as_ref().is_some_and(|time| time.idle_timeout_ms.is_some())
    }

    /// What the sending site must know about the operators downstream of the bridge: whether they keep state, which
    /// matters if the site can become idle while it holds rows, and whether they fill gaps in time series.
    fn describe_bridge_readers(&self, port: OutputPort, to: Tier) -> BridgeReaders {
        let senders = self.job_graph.list_upstream(port.node);
        // Whether an operator before the bridge may delay rows in its state.
        let holds_rows = self
            .any_operator_matches(&senders, |kind| kind.has_state() && !kind.is_partial_window() && !kind.joins_copy());
        let sets_time = self.any_operator_matches(&senders, |kind| matches!(kind, OperatorKind::SetEventTime(_)));
        let may_idle = senders.iter().any(|node| self.is_source_with_idle_timeout(*node));

        let nodes = &self.job_graph.nodes;
        let receivers = (0..nodes.len()).filter(|index| {
            self.spec.tiers[self.placements[*index].level] == to
                && list_feeding_ports(self.job_graph, &nodes[*index]).contains(&port)
        });
        let readers = self.job_graph.list_downstream(receivers.map(NodeId));
        let has_stateful_reader =
            self.any_operator_matches(&readers, |kind| kind.has_state() && !kind.is_materializer());

        BridgeReaders {
            keep_state: holds_rows && may_idle && has_stateful_reader,
            fill_gaps: (holds_rows || sets_time)
                && self.any_operator_matches(&readers, OperatorKind::emits_as_time_passes),
        }
    }

    fn any_operator_matches(&self, nodes: &BTreeSet<NodeId>, predicate: fn(&OperatorKind) -> bool) -> bool {
        nodes.iter().any(|node| predicate(&self.job_graph.nodes[node.0].kind))
    }

    /// A display label for the rows of an output, such as `late rows of readings`. If several outputs upstream have a
    /// prefix, the one that is visited last applies.
    fn format_rows_label(&self, port: OutputPort) -> String {
        let mut prefix = "";
        let mut tables = BTreeSet::new();
        let mut unvisited = vec![port];
        while let Some(port) = unvisited.pop() {
            let node = &self.job_graph.nodes[port.node.0];
            prefix = find_label_prefix(&node.kind, port.output).unwrap_or(prefix);
            if let OperatorKind::Source(source) = &node.kind {
                tables.insert(source.table.as_str());
            }
            unvisited.extend(node.stream_inputs());
        }
        format!("{prefix}{}", tables.into_iter().collect::<Vec<_>>().join(", "))
    }
}

/// What an output carries, unless it is ordinary rows.
fn find_label_prefix(kind: &OperatorKind, output: EdgeOutput) -> Option<&'static str> {
    match (kind, output) {
        (OperatorKind::WindowAggregate(window), _) if window.phase == AggregationPhase::Slices => Some("slices of "),
        (OperatorKind::Learn(learn), _) if learn.at_sites().is_some() => {
            Some(if learn.model.takes_image() { "vectors of " } else { "sums of " })
        }
        (OperatorKind::Source(_), EdgeOutput::Errors) => Some("undecodable rows of "),
        (_, EdgeOutput::Errors) => Some("rejected rows of "),
        (_, EdgeOutput::Late) => Some("late rows of "),
        (_, EdgeOutput::Main) => None,
    }
}

impl JobPartSpec {
    fn includes_placement(&self, placement: &OperatorPlacement) -> bool {
        let is_in_top_tier = placement.level + 1 == self.tiers.len();
        if is_in_top_tier {
            self.is_top_tier()
        } else {
            self.tiers[placement.level] == self.here && placement.sites.matches(&self.site, &self.labels)
        }
    }
}
