//! Extracts the part of a job that one tier and site runs: its operators, and a bridge for each edge to or from another part.
//!
//! Coordinators do not negotiate: each plans the whole SQL, which determines the ids, names and columns of both ends of a bridge.

use super::LevelLimit;
use super::bridge::{self, BridgeColumnNamer, TierCrossing};
use super::broadcast::{self, BroadcastTable};
use super::intermediate::TieredCopies;
use super::placed::PlacedGraph;
use super::{
    OperatorPlacement, PlacementInput, feeds, images, is_changelog_adapter, places, residency, row_time, tiers,
    unchecked_places, uplink,
};
use crate::contract::options::JobPartSpec;
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, columns, meaning, sink_targets};
use crate::replace::bridges::{PlannedBridge, PlannedBridges};
use crate::replace::meaning::StateMeanings;
use crate::text::error::PlannerError;
use ef_proto::connector::{
    BridgeGapPolicy, BridgeReaders, BridgeSinkOptions, BridgeSourceOptions, SinkConnector, SourceConnector,
    UplinkOptions,
};
use ef_proto::ids::OperatorId;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::{AggregationPhase, EdgeOutput, OperatorKind, Sink, Source};
use std::collections::{BTreeMap, BTreeSet};

/// The subgraph of a job's operators that runs in one tier and site.
pub struct JobPartGraph {
    pub graph: OperatorGraph,
    /// The id of each operator in this subgraph, which is the same as its id in the whole job.
    pub ids: Vec<OperatorId>,
    /// For each operator, the local workers that may run it.
    pub constraints: Vec<PlacementConstraint>,
    /// The tiers that run parts of the job, from the lowest. Empty: the job is not divided.
    pub tiers: Vec<Tier>,
    /// All of the job's bridges (streams between tiers), including those that neither start nor end in this tier and site.
    pub bridges: PlannedBridges,
    /// A description of each operator's state, in all tiers. Used to carry state over to a new revision of the job.
    pub meanings: StateMeanings,
}

/// Extracts the operators that run in the tier and site that `cut` selects, or the whole job if `cut` is None.
pub fn part(
    mut graph: OperatorGraph,
    ids: Vec<OperatorId>,
    placement: &PlacementInput,
    cut: Option<&JobPartSpec>,
) -> Result<JobPartGraph, PlannerError> {
    let Some(cut) = cut.filter(|cut| !cut.tiers.is_empty()) else {
        residency::check(&graph, placement, None)?;
        images::check::check_job(&graph, placement, None)?;
        return Ok(whole(graph, ids, placement));
    };

    broadcast::choose_copies(&mut graph, placement, &cut.tiers)?;
    let usual = unchecked_places(&graph, placement, &cut.tiers)?;
    let Some(copies) = TieredCopies::new(&graph, &usual, placement) else {
        return divided(graph, ids, placement, cut, &[]);
    };

    let placement = PlacementInput {
        tables: &copies.map(placement.tables),
        site_keys: &copies.map(placement.site_keys),
        residency: &copies.map(placement.residency),
        max_holds_ms: &copies.map(placement.max_holds_ms),
        max_behinds_ms: &copies.map(placement.max_behinds_ms),
        statements: &copies.list(placement.statements),
        ..*placement
    };

    let ids = copies.list(&ids);
    divided(copies.graph, ids, &placement, cut, &copies.limits)
}

fn whole(graph: OperatorGraph, ids: Vec<OperatorId>, placement: &PlacementInput) -> JobPartGraph {
    let constraints = tiers::constraints(&graph, placement.tables, placement.job);
    let meanings = meaning::meanings(&graph, &ids);
    JobPartGraph { graph, ids, constraints, tiers: vec![], bridges: PlannedBridges::new(), meanings }
}

fn divided(
    mut graph: OperatorGraph,
    ids: Vec<OperatorId>,
    placement: &PlacementInput,
    cut: &JobPartSpec,
    limits: &[LevelLimit],
) -> Result<JobPartGraph, PlannerError> {
    let top = cut.tiers.len() - 1;
    let mut places = places(&graph, placement, &cut.tiers, limits)?;
    if broadcast::drop_needless_copies(&mut graph, &places) {
        places = super::places(&graph, placement, &cut.tiers, limits)?;
    }

    residency::check(&graph, placement, Some((&places, cut)))?;
    let counted = images::check::check_job(&graph, placement, Some((&places, cut)))?;
    let is_divided = places.iter().any(|place| place.level < top);
    if !is_divided && cut.is_top() {
        return Ok(whole(graph, ids, placement));
    }

    let merge_level = cut.tiers.iter().position(|tier| Some(*tier) == placement.merge_tier);
    let PlacedGraph { graph, ids, places, moved: placed } =
        PlacedGraph::new(graph, ids, places, cut.slices, merge_level, &counted);
    let levels: BTreeSet<usize> = places.iter().map(|place| place.level).chain([top]).collect();
    let meanings = meaning::meanings(&graph, &ids);
    let ends = sink_targets::tables(&graph);
    let mut crossings: BTreeMap<TierCrossing, BTreeSet<&str>> = BTreeMap::new();

    for (index, place) in
        places.iter().enumerate().filter(|(index, _)| !is_changelog_adapter(&graph, OutputPort::main(*index)))
    {
        let elsewhere = feeds(&graph, &graph.nodes[index]).into_iter().filter(|port| places[port.node.0] != *place);
        for port in elsewhere {
            crossings.entry((port, cut.tiers[place.level])).or_default().extend(&ends[index]);
        }
    }

    let columns = BridgeColumnNamer::new(&graph, &ids, &cut.columns, placement.drops_nulls)?;
    let named = bridge::ids(&columns, &crossings);
    let mut taken: BTreeSet<OperatorId> = named.values().map(|(id, _)| *id).collect();
    let mut continued = |id| cut.continued.get(id).copied().filter(|old| taken.insert(*old)).unwrap_or(*id);
    let bridges = named.iter().map(|(crossing, (id, _))| (*crossing, continued(id))).collect();

    let mut cutter = JobPartBuilder {
        whole: &graph,
        ids: &ids,
        places: &places,
        cut,
        bridges: &bridges,
        max_holds_ms: placement.max_holds_ms.iter().map(|(node, ms)| (placed[node.0], *ms)).collect(),
        max_behinds_ms: placement.max_behinds_ms.iter().map(|(node, ms)| (placed[node.0], *ms)).collect(),
        uplinks: uplink::uplinks(&graph, placement.catalog, &crossings),
        columns,
        tables: broadcast::tables(&graph, &ids, &places, placement.catalog)?,
        part: OperatorGraph::default(),
        part_ids: vec![],
        moved: BTreeMap::new(),
        arrived: BTreeMap::new(),
    };

    cutter.run();
    let JobPartBuilder { part: graph, part_ids: ids, moved, columns, .. } = cutter;
    let bridge = |(crossing, (_, from)): (&TierCrossing, &(_, BTreeSet<String>))| {
        let tables = crossings[crossing].iter().map(|table| table.to_string()).collect();
        let OperatorPlacement { level, sites } = &places[crossing.0.node.0];
        let place = PlacementConstraint { tier: Some(cut.tiers[*level]), selector: sites.clone() };
        let ends_at = Some(crossing.1).filter(|tier| *tier != cut.tiers[top]);
        let columns = columns.crossing(crossing.0);
        let from = from.clone();
        (bridges[crossing], PlannedBridge { columns, from, tables, place, ends_at })
    };

    let bridges = named.iter().map(bridge).collect();
    let constraints = if cut.is_top() {
        let here = |(node, table): (&NodeId, &PlacementConstraint)| Some((*moved.get(&placed[node.0])?, table.clone()));
        let tables = placement.tables.iter().filter_map(here).collect();
        let job = placement.job.filter(|tier| !cut.tiers[..top].contains(tier));
        tiers::constraints(&graph, &tables, job)
    } else {
        // Within a site, operators need no placement constraints, because any of the site's workers may run them.
        vec![PlacementConstraint::default(); graph.nodes.len()]
    };

    let tiers = levels.into_iter().filter(|_| is_divided).map(|level| cut.tiers[level]).collect();
    Ok(JobPartGraph { graph, ids, constraints, tiers, bridges, meanings })
}

struct JobPartBuilder<'a> {
    whole: &'a OperatorGraph,
    ids: &'a [OperatorId],
    places: &'a [OperatorPlacement],
    cut: &'a JobPartSpec,
    bridges: &'a BTreeMap<TierCrossing, OperatorId>,
    max_holds_ms: BTreeMap<NodeId, u64>,
    max_behinds_ms: BTreeMap<NodeId, u64>,
    uplinks: BTreeMap<TierCrossing, UplinkOptions>,
    columns: BridgeColumnNamer<'a>,
    /// The table of each join that uses a copy.
    tables: BTreeMap<NodeId, BroadcastTable>,
    part: OperatorGraph,
    part_ids: Vec<OperatorId>,
    /// Maps node ids in the whole job's graph to node ids in the subgraph for this tier and site.
    moved: BTreeMap<NodeId, NodeId>,
    /// Maps outputs of operators in other tiers to the source operators that receive their rows in this tier.
    arrived: BTreeMap<OutputPort, OutputPort>,
}

impl JobPartBuilder<'_> {
    fn run(&mut self) {
        for (index, place) in self.places.iter().enumerate() {
            if !self.cut.runs(place) || is_changelog_adapter(self.whole, OutputPort::main(index)) {
                continue;
            }
            let here = self.copy(NodeId(index), place);
            for ((port, to), id) in self.bridges.iter().filter(|((port, _), _)| port.node.0 == index) {
                self.sink(*port, *to, *id, here);
            }
        }

        for table in std::mem::take(&mut self.tables).into_values() {
            if self.cut.runs(&table.place) && !self.part_ids.contains(&table.id) {
                let inputs = table.ports.iter().map(|port| self.input(*port, &table.place)).collect();
                self.push(table.sink(self.stream(table.id), inputs), table.id);
            }
        }
    }

    /// The output in this part that has the rows of `port`, for an operator at `place`.
    fn input(&mut self, port: OutputPort, place: &OperatorPlacement) -> OutputPort {
        match self.moved.get(&port.node) {
            Some(node) => OutputPort { node: *node, ..port },
            None if is_changelog_adapter(self.whole, port) => OutputPort { node: self.copy(port.node, place), ..port },
            None => self.source(port, place),
        }
    }

    /// The source that keeps this site's copy of a broadcast table.
    fn table_copy(&mut self, table: &BroadcastTable) -> OutputPort {
        let known = self.part_ids.iter().position(|id| *id == table.id);
        let source = table.source(self.stream(table.id), self.cut.site.clone());
        OutputPort::main(known.unwrap_or_else(|| self.push(source, table.id).0))
    }

    /// Copies an operator of the whole job into the subgraph for this tier and site, and connects its inputs.
    fn copy(&mut self, whole: NodeId, place: &OperatorPlacement) -> NodeId {
        let mut node = self.whole.nodes[whole.0].clone();
        for (input, ports) in node.inputs.iter_mut().enumerate() {
            *ports = match self.tables.get(&whole).filter(|_| input == 1).cloned() {
                Some(table) => vec![self.table_copy(&table)],
                None => ports.iter().map(|port| self.input(*port, place)).collect(),
            };
        }
        let here = self.push(node, self.ids[whole.0]);
        self.moved.insert(whole, here);
        here
    }

    fn push(&mut self, mut node: GraphNode, id: OperatorId) -> NodeId {
        // Rows buffered by an earlier revision of the job may lack columns, so make all columns nullable. Sinks keep
        // their NOT NULL constraints and enforce them.
        if !matches!(&node.kind, OperatorKind::Sink(sink) if sink.connector != SinkConnector::Stdout) {
            node.schema.fields.iter_mut().for_each(|field| field.nullable = true);
        }
        self.part.nodes.push(node);
        self.part_ids.push(id);
        NodeId(self.part.nodes.len() - 1)
    }

    /// Adds the source operator that receives `port`'s rows from another tier.
    fn source(&mut self, port: OutputPort, place: &OperatorPlacement) -> OutputPort {
        if let Some(arrived) = self.arrived.get(&port) {
            return *arrived;
        }

        let id = self.bridges[&(port, self.cut.tiers[place.level])];
        let physical = self.columns.crossing(port);
        let source = Source {
            table: format!("{} from {}", self.rows(port), self.cut.tiers[self.places[port.node.0].level]),
            connector: SourceConnector::Bridge(BridgeSourceOptions {
                stream: self.stream(id),
                listen: String::new(),
                // If one site has lost rows, continue after the gap instead of failing, so that the rows of other sites
                // are not held up.
                on_gap: BridgeGapPolicy::Continue,
                row_time: row_time::columns(self.whole, port).into_iter().next(),
                max_hold_ms: self.max_hold_ms(port),
                max_behind_ms: self.max_behind_ms(port),
                follows_clock: self.follows_clock(port),
                time_sources: self.list_shared_time_sources(port, self.cut.tiers[place.level]),
                sites: Vec::new(),
                excluded: Vec::new(),
            }),
            format: None,
            project: columns::identity(&physical),
            physical,
            metadata: vec![],
            // A source that receives rows from another tier generates no watermark: the sender transmits its watermark
            // with the rows.
            watermark: None,
        };

        let schema = self.whole.schema(port);
        let node = GraphNode { kind: OperatorKind::Source(source), inputs: vec![], schema, changelog: false };
        let here = OutputPort { node: self.push(node, id), output: EdgeOutput::Main };
        self.arrived.insert(port, here);
        here
    }

    /// Adds the sink operator that sends rows to tier `to`. `here` is the local operator whose output is sent.
    fn sink(&mut self, port: OutputPort, to: Tier, id: OperatorId, here: NodeId) {
        let UplinkOptions { log_bytes, drops_oldest, rate_limit, urgent } = self.uplinks[&(port, to)];
        let bridge = BridgeSinkOptions {
            stream: self.stream(id),
            site: self.cut.site.clone(),
            address: String::new(),
            log_bytes: log_bytes.unwrap_or(BridgeSinkOptions::LOG_BYTES),
            drops_oldest,
            rate_limit,
            urgent,
            readers: self.describe_readers(port, to),
        };

        let sink = Sink {
            table: format!("{} to {to}", self.rows(port)),
            connector: SinkConnector::Bridge(bridge),
            format: None,
            changelog: false,
            keys: vec![],
        };

        let inputs = vec![vec![OutputPort { node: here, ..port }]];
        let mut schema = self.columns.crossing(port);
        schema.fields.iter_mut().for_each(|field| field.nullable = true);
        let node = GraphNode { kind: OperatorKind::Sink(sink), inputs, schema, changelog: false };
        self.push(node, id);
    }

    fn stream(&self, bridge: OperatorId) -> String {
        format!("{}/{bridge}", self.cut.job)
    }

    /// The smallest `'offline.max-hold'` of the upstream source tables.
    fn max_hold_ms(&self, port: OutputPort) -> Option<u64> {
        let inputs = self.whole.nodes[port.node.0].streams();
        inputs.filter_map(|port| self.max_hold_ms(*port)).chain(self.max_holds_ms.get(&port.node).copied()).min()
    }

    /// The most lenient `'watermark.max-behind'` that an upstream source table sets. 0 means no limit.
    fn max_behind_ms(&self, port: OutputPort) -> Option<u64> {
        let inputs = self.whole.nodes[port.node.0].streams();
        let limits = inputs.filter_map(|port| self.max_behind_ms(*port));
        limits.chain(self.max_behinds_ms.get(&port.node).copied()).max_by_key(|ms| (*ms == 0, *ms))
    }

    /// Computes [`BridgeSourceOptions::time_sources`] for the stream that carries `port`'s rows to tier `to`.
    fn list_shared_time_sources(&self, port: OutputPort, to: Tier) -> Vec<OperatorId> {
        let sources = self.whole.list_time_sources(port);
        let may_idle = |node: &NodeId| self.may_idle(*node);

        let mut others = self.bridges.keys().filter(|(other, tier)| *other != port && *tier == to);
        let is_shared =
            others.any(|(other, _)| self.whole.list_time_sources(*other).intersection(&sources).any(may_idle));
        sources.iter().filter(|_| is_shared).map(|node| self.ids[node.0]).collect()
    }

    /// Computes [`BridgeSourceOptions::follows_clock`].
    fn follows_clock(&self, port: OutputPort) -> bool {
        self.whole.list_upstream(port.node).iter().all(|node| match &self.whole.nodes[node.0].kind {
            OperatorKind::Source(source) => source.follows_clock(),
            kind => !matches!(kind, OperatorKind::SetEventTime(_)),
        })
    }

    fn may_idle(&self, node: NodeId) -> bool {
        let OperatorKind::Source(source) = &self.whole.nodes[node.0].kind else { return false };
        source.watermark.as_ref().is_some_and(|time| time.idle_timeout_ms.is_some())
    }

    /// Describes the operators that `port`'s rows reach through tier `to`.
    fn describe_readers(&self, port: OutputPort, to: Tier) -> BridgeReaders {
        let nodes = &self.whole.nodes;
        let has_any = |among: &BTreeSet<NodeId>, test: fn(&OperatorKind) -> bool| {
            among.iter().any(|node| test(&nodes[node.0].kind))
        };

        let senders = self.whole.list_upstream(port.node);
        let holds_rows = has_any(&senders, |kind| kind.has_state() && !kind.is_partial_window() && !kind.joins_copy());
        let sets_time = has_any(&senders, |kind| matches!(kind, OperatorKind::SetEventTime(_)));
        let may_idle = senders.iter().any(|node| self.may_idle(*node));

        let receives = |node: &NodeId| {
            self.cut.tiers[self.places[node.0].level] == to && feeds(self.whole, &nodes[node.0]).contains(&port)
        };
        let readers = self.whole.list_downstream((0..nodes.len()).map(NodeId).filter(receives));

        BridgeReaders {
            keep_state: holds_rows && may_idle && has_any(&readers, |kind| kind.has_state() && !kind.is_materializer()),
            fill_gaps: (holds_rows || sets_time) && has_any(&readers, OperatorKind::fills_gaps),
        }
    }

    /// A display label for the rows of an output, which names the source tables they come from.
    fn rows(&self, port: OutputPort) -> String {
        let mut what = "";
        let mut tables = BTreeSet::new();
        let mut from = vec![port];
        while let Some(port) = from.pop() {
            let node = &self.whole.nodes[port.node.0];
            what = match port.output {
                EdgeOutput::Main => what,
                EdgeOutput::Late => "late rows of ",
                EdgeOutput::Errors if !matches!(node.kind, OperatorKind::Source(_)) => "rejected rows of ",
                EdgeOutput::Errors => "undecodable rows of ",
            };

            match &node.kind {
                OperatorKind::Source(source) => drop(tables.insert(source.table.as_str())),
                OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Slices => {
                    what = "slices of "
                }
                OperatorKind::Learn(learn) if learn.at_sites().is_some() => {
                    what = if learn.model.takes_image() { "vectors of " } else { "sums of " }
                }
                _ => {}
            }
            from.extend(node.streams());
        }
        format!("{what}{}", tables.into_iter().collect::<Vec<_>>().join(", "))
    }
}

impl JobPartSpec {
    fn runs(&self, place: &OperatorPlacement) -> bool {
        if place.level + 1 == self.tiers.len() {
            self.is_top()
        } else {
            self.tiers[place.level] == self.here && place.sites.matches(&self.site, &self.labels)
        }
    }
}
