//! The number of subtasks of each operator, the exchanges between them, and two-phase window aggregates where these
//! reduce the exchanged rows.
//!
//! Operators run with the job's parallelism or their own override, except where all rows must meet (aggregates without
//! keys, standard output). An operator that only follows its input has as many subtasks as its input. A changelog is
//! never distributed round robin, so that the updates of a key keep their order.
//!
//! A port is one output of a node. A job may be divided among tiers, from edge sites up to the cloud; a bridge is a
//! source or sink that connects two of them.

mod monitoring;

use super::config::PlannerSettings;
use super::graph::materialize::{ChangeAnalysis, FOREVER_MS};
use super::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, VALUES_TABLE, id, phases, upsert};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::connector::{SinkConnector, SourceConnector};
use ef_proto::ids::OperatorId;
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::{
    AggregationPhase, EdgeOutput, ExchangeStrategy, InputDistribution, OperatorKind, PlanEdge, PlanOperator, TopN,
    WindowAggregate,
};
use std::collections::BTreeMap;

/// Returns the operators in topological order, and the edges between them. `ids` and `constraints` have one entry per
/// node. `overrides` sets the parallelism of individual operators; an impossible override is an error.
pub fn parallelize_graph(
    graph: &OperatorGraph,
    ids: &[OperatorId],
    constraints: &[PlacementConstraint],
    settings: &PlannerSettings,
    overrides: &BTreeMap<OperatorId, u32>,
) -> Result<(Vec<PlanOperator>, Vec<PlanEdge>), PlannerError> {
    let mut builder = ParallelPlanBuilder {
        graph,
        ids,
        constraints,
        settings,
        overrides,
        operators: Vec::new(),
        edges: Vec::new(),
        parallelisms: Vec::new(),
        is_broadcast_only: mark_broadcast_only_nodes(graph),
        is_single_monitor: monitoring::mark_single_monitors(graph, settings),
        changes: ChangeAnalysis::new(graph),
    };

    builder.check_overridden_operators_exist()?;
    for index in 0..graph.nodes.len() {
        builder.add_node(NodeId(index))?;
    }
    Ok((builder.operators, builder.edges))
}

struct ParallelPlanBuilder<'a> {
    graph: &'a OperatorGraph,
    ids: &'a [OperatorId],
    constraints: &'a [PlacementConstraint],
    settings: &'a PlannerSettings,
    overrides: &'a BTreeMap<OperatorId, u32>,
    operators: Vec<PlanOperator>,
    edges: Vec<PlanEdge>,
    /// The parallelism of each operator visited so far.
    parallelisms: Vec<u32>,
    /// For each node, whether it only feeds the broadcast side of a join, and so runs as a single subtask.
    is_broadcast_only: Vec<bool>,
    /// For each node, whether it is a source of monitored files that one subtask reads by default.
    is_single_monitor: Vec<bool>,
    changes: ChangeAnalysis,
}

/// Finds the nodes that only feed the broadcast side of a join. They run as one subtask each, which keeps the rows in
/// order, so that the last row of a key wins.
fn mark_broadcast_only_nodes(graph: &OperatorGraph) -> Vec<bool> {
    let mut feeds_broadcast = vec![false; graph.nodes.len()];
    let mut feeds_other_input = vec![false; graph.nodes.len()];
    let mut is_broadcast_only = vec![false; graph.nodes.len()];

    // In reverse topological order, all readers of a node are visited before it.
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        is_broadcast_only[index] = feeds_broadcast[index] && !feeds_other_input[index];
        let publishes_broadcast_table = node.kind.published_stream().is_some();
        let broadcast_input = node.kind.shared_input();

        for (input, ports) in node.inputs.iter().enumerate() {
            let is_broadcast = is_broadcast_only[index] || publishes_broadcast_table || broadcast_input == Some(input);
            for port in ports {
                let NodeId(upstream) = port.node;
                feeds_broadcast[upstream] |= is_broadcast;
                feeds_other_input[upstream] |= !is_broadcast;
            }
        }
    }
    is_broadcast_only
}

impl ParallelPlanBuilder<'_> {
    fn add_node(&mut self, NodeId(index): NodeId) -> Result<(), PlannerError> {
        let graph = self.graph;
        let node = &graph.nodes[index];
        let input_parallelism =
            node.inputs.iter().flatten().map(|port| self.parallelisms[port.node.0]).max().unwrap_or(1);
        let parallelism = self.choose_parallelism(index, input_parallelism)?;
        self.parallelisms.push(parallelism);

        let id = self.ids[index];
        if let OperatorKind::WindowAggregate(aggregate) = &node.kind
            && input_parallelism > 1
            && phases::can_run_in_two_phases(aggregate)
        {
            self.add_two_phase_aggregate(index, aggregate, input_parallelism, parallelism);
            return Ok(());
        }

        let materialized_ports = self.add_upsert_materializer(index, parallelism);
        let constraint = self.constraints[index].clone();
        self.operators.push(PlanOperator {
            id,
            name: node.label(),
            kind: node.kind.clone(),
            parallelism,
            schema: node.schema.clone(),
            constraint,
        });

        self.add_input_edges(node, id, parallelism, &materialized_ports);
        Ok(())
    }

    /// Connects an operator to its inputs, except those that already reach it through a materializer.
    fn add_input_edges(
        &mut self,
        node: &GraphNode,
        id: OperatorId,
        parallelism: u32,
        materialized_ports: &[OutputPort],
    ) {
        for (input, requirement) in node.kind.about().facts().inputs.into_iter().enumerate() {
            let distribution = match &node.kind {
                OperatorKind::Sink(sink)
                    if !sink.keys.is_empty() && !self.is_input_partitioned_by(node, &sink.keys, parallelism) =>
                {
                    InputDistribution::ByKey(sink.keys.clone())
                }
                _ => requirement.rows,
            };
            for port in node.inputs[input].iter().filter(|port| !materialized_ports.contains(port)) {
                self.add_edge(*port, id, input, parallelism, &distribution);
            }
        }
    }

    /// Puts a materializer (like Flink's SinkUpsertMaterializer) before an upsert sink that needs one, and returns the
    /// inputs that pass through it. It is added only now, so that it changes neither operator ids nor the division
    /// among tiers.
    fn add_upsert_materializer(&mut self, index: usize, parallelism: u32) -> Vec<OutputPort> {
        let node = &self.graph.nodes[index];
        let OperatorKind::Sink(sink) = &node.kind else { return Vec::new() };
        let mode = self.settings.upsert_materialize;
        // Volatile columns, such as CURRENT_TIMESTAMP, may differ between a row and its retraction.
        let Some((ports, volatile)) =
            self.changes.select_inputs_to_materialize(self.graph, &node.inputs[0], &sink.keys, mode)
        else {
            return Vec::new();
        };
        // Sinks that send to another tier get none, and neither do jobs that keep an older edition of the planner's
        // rules.
        if node.kind.is_bridge() || !is_edition_at_least(PlannerEdition::Fourth) {
            return Vec::new();
        }

        let ttl_ms = self.choose_materializer_ttl_ms(&ports);
        let id = id::derive_id(self.ids[index], &format!("materializer by {:?}", sink.keys));
        let kind = OperatorKind::TopN(TopN {
            materializes: true,
            volatile,
            ..upsert::keep_last_row_per_key(&sink.keys, ttl_ms)
        });
        // The sink enforces NOT NULL itself, so all columns but the last, the row kind, are nullable here.
        let mut schema = node.schema.clone();
        schema.fields.iter_mut().rev().skip(1).for_each(|field| field.nullable = true);
        let constraint = self.constraints[index].clone();
        self.operators.push(PlanOperator {
            id,
            name: kind.about().label(&schema),
            kind,
            parallelism,
            schema,
            constraint,
        });

        for port in &ports {
            self.add_edge(*port, id, 0, parallelism, &InputDistribution::ByKey(sink.keys.clone()));
        }
        self.edges.push(PlanEdge {
            from: id,
            output: EdgeOutput::Main,
            to: self.ids[index],
            input: 0,
            exchange: ExchangeStrategy::Forward,
            changelog: true,
        });
        ports
    }

    /// Rows are kept for as long as they can be retracted. If the old row had expired, a retraction that follows an
    /// equal new row would delete the key. None: they never expire.
    fn choose_materializer_ttl_ms(&self, ports: &[OutputPort]) -> Option<u64> {
        let ttl_ms = self.settings.state_ttl_ms?.max(self.changes.row_lifetime_ms(ports));
        (ttl_ms != FOREVER_MS).then_some(ttl_ms)
    }

    /// Whether the sink's only input is already partitioned by the sink's keys, so that no exchange is needed.
    fn is_input_partitioned_by(&self, sink: &GraphNode, keys: &[usize], parallelism: u32) -> bool {
        let [port] = sink.inputs[0].as_slice() else { return false };
        let origins = upsert::find_partitioning_origins(self.graph, *port).unwrap_or_default();
        let [origin] = origins.as_slice() else { return false };

        origin.is_partitioned_by(keys) && origin.path.iter().all(|node| self.parallelisms[node.0] == parallelism)
    }

    fn choose_parallelism(&self, index: usize, input_parallelism: u32) -> Result<u32, PlannerError> {
        if let Some(&requested) = self.overrides.get(&self.ids[index]) {
            self.check_parallelism_override(index, requested, input_parallelism)?;
            return Ok(requested);
        }

        let kind = &self.graph.nodes[index].kind;
        let defaults_to_one =
            self.is_broadcast_only[index] || self.is_single_monitor[index] || reads_files_in_order(kind);
        if reason_for_single_subtask(kind).is_some() || defaults_to_one {
            Ok(1)
        } else if inherits_input_parallelism(kind) {
            Ok(input_parallelism)
        } else {
            Ok(self.settings.parallelism)
        }
    }

    fn check_parallelism_override(
        &self,
        index: usize,
        requested: u32,
        input_parallelism: u32,
    ) -> Result<(), PlannerError> {
        let node = &self.graph.nodes[index];
        let max = u32::from(self.settings.max_parallelism);

        if !(1..=max).contains(&requested) {
            let reason = format!("there are {max} key groups, which is the maximum parallelism");
            return Err(self.invalid_override_error(index, requested, &reason, &format!("1 to {max}")));
        }
        // Every operator can run as one subtask.
        if requested == 1 {
            return Ok(());
        }
        if let Some(reason) = reason_for_single_subtask(&node.kind) {
            return Err(self.invalid_override_error(index, requested, reason, "1"));
        }
        if requested != input_parallelism && self.reads_unpartitioned_updates(node) {
            if input_parallelism == 1 {
                let reason = "the operator reads updates, which keep their order only in the one subtask of its input";
                return Err(self.invalid_override_error(index, requested, reason, "1"));
            }

            let reason = format!(
                "the operator reads updates, which keep their order only in the {input_parallelism} subtasks of its \
                 input"
            );
            return Err(self.invalid_override_error(index, requested, &reason, &format!("1 or {input_parallelism}")));
        }
        Ok(())
    }

    fn reads_unpartitioned_updates(&self, node: &GraphNode) -> bool {
        // The input of a sink with a primary key is partitioned by that key.
        if matches!(&node.kind, OperatorKind::Sink(sink) if !sink.keys.is_empty()) {
            return false;
        }
        inherits_input_parallelism(&node.kind) && node.inputs.iter().flatten().any(|port| self.is_changelog(*port))
    }

    fn invalid_override_error(&self, index: usize, requested: u32, reason: &str, accepted: &str) -> PlannerError {
        let name = self.graph.nodes[index].label();
        let id = self.ids[index];
        let message = format!("operator {name} ({id}) cannot have a parallelism of {requested}: {reason}");
        PlannerError::new(message, SqlSpan::UNKNOWN).hint(format!("accepted: {accepted}"))
    }

    /// Checks that each parallelism override refers to an operator whose parallelism can be set.
    fn check_overridden_operators_exist(&self) -> Result<(), PlannerError> {
        let Some(id) = self.overrides.keys().find(|id| !self.ids.contains(id)) else { return Ok(()) };

        let nodes = self.graph.nodes.iter().zip(self.ids);
        if let Some((node, owner)) = nodes.clone().find(|(_, owner)| derive_local_phase_id(**owner) == *id) {
            let name = node.label();
            let message = format!("operator {id} is the local phase of {name}, and has as many subtasks as its input");
            return Err(PlannerError::new(message, SqlSpan::UNKNOWN)
                .hint(format!("accepted: set the parallelism of operator {owner} itself, or of its input")));
        }

        let existing: Vec<String> = nodes.map(|(node, id)| format!("{id} {}", node.label())).collect();
        Err(PlannerError::new(format!("operator {id} does not exist"), SqlSpan::UNKNOWN)
            .hint(format!("there are: {}", existing.join(", "))))
    }

    fn is_changelog(&self, port: OutputPort) -> bool {
        self.graph.nodes[port.node.0].changelog && port.output == EdgeOutput::Main
    }

    fn add_edge(
        &mut self,
        port: OutputPort,
        to: OperatorId,
        input: usize,
        parallelism: u32,
        distribution: &InputDistribution,
    ) {
        let changelog = self.is_changelog(port);
        let exchange = choose_exchange_strategy(self.parallelisms[port.node.0], parallelism, distribution, changelog);
        self.edges.push(PlanEdge { from: self.ids[port.node.0], output: port.output, to, input, exchange, changelog });
    }

    /// Splits a window aggregate into a local phase in the input's subtasks and a global phase partitioned by key.
    fn add_two_phase_aggregate(
        &mut self,
        index: usize,
        aggregate: &WindowAggregate,
        input_parallelism: u32,
        parallelism: u32,
    ) {
        let id: OperatorId = self.ids[index];
        let node: &GraphNode = &self.graph.nodes[index];
        let phases::SplitAggregate { partial: kind, partial_schema: schema, global } =
            phases::split_into_phases(aggregate, &node.schema, AggregationPhase::Local);
        let local_id = derive_local_phase_id(id);
        let constraint = self.constraints[index].clone();

        self.operators.push(PlanOperator {
            id: local_id,
            name: kind.about().label(&schema),
            kind,
            parallelism: input_parallelism,
            schema,
            constraint: constraint.clone(),
        });

        for port in &node.inputs[0] {
            self.add_edge(*port, local_id, 0, input_parallelism, &InputDistribution::Any);
        }

        let name = global.about().label(&node.schema);
        self.operators.push(PlanOperator {
            id,
            name,
            kind: global,
            parallelism,
            schema: node.schema.clone(),
            constraint,
        });

        let keys = InputDistribution::ByKey((0..aggregate.keys.len()).collect());
        let is_changelog = false;
        let exchange = choose_exchange_strategy(input_parallelism, parallelism, &keys, is_changelog);
        self.edges.push(PlanEdge {
            from: local_id,
            output: EdgeOutput::Main,
            to: id,
            input: 0,
            exchange,
            changelog: false,
        });
    }
}

fn derive_local_phase_id(aggregate_id: OperatorId) -> OperatorId {
    id::derive_id(aggregate_id, "local phase")
}

/// The reason why an operator must have exactly one subtask, if it must.
fn reason_for_single_subtask(kind: &OperatorKind) -> Option<&'static str> {
    match kind {
        OperatorKind::Sink(sink) if sink.connector == SinkConnector::Stdout => {
            Some("standard output is written by one subtask")
        }
        OperatorKind::Sink(sink) if matches!(sink.connector, SinkConnector::Bridge(_)) => {
            Some("a site sends one stream, in order, so one subtask writes it")
        }
        OperatorKind::Source(source) if matches!(source.connector, SourceConnector::Bridge(_)) => {
            Some("one subtask listens for all sites, so this source cannot run in parallel")
        }
        kind if kind.is_bridge() => Some("one subtask keeps the whole broadcast table"),
        OperatorKind::Source(source) if source.table == VALUES_TABLE => {
            Some("the operator's rows are literals in the SQL, which one subtask emits")
        }
        kind if kind.about().facts().inputs.iter().any(|input| input.rows == InputDistribution::ByKey(vec![])) => {
            Some("without keys, all rows must be processed by one subtask")
        }
        _ => None,
    }
}

fn reads_files_in_order(kind: &OperatorKind) -> bool {
    let OperatorKind::Source(source) = kind else { return false };
    matches!(source.connector, SourceConnector::Filesystem(_))
        && source.format.as_ref().is_some_and(|format| format.is_ordered())
}

/// Whether the operator inherits the parallelism of its input.
fn inherits_input_parallelism(kind: &OperatorKind) -> bool {
    let inputs = kind.about().facts().inputs;
    !inputs.is_empty() && !inputs.iter().any(|input| matches!(input.rows, InputDistribution::ByKey(_)))
}

fn choose_exchange_strategy(
    sender_count: u32,
    receiver_count: u32,
    distribution: &InputDistribution,
    is_changelog: bool,
) -> ExchangeStrategy {
    match distribution {
        InputDistribution::All => ExchangeStrategy::Broadcast,
        InputDistribution::ByKey(keys) if receiver_count > 1 => ExchangeStrategy::Hash(keys.clone()),
        InputDistribution::Any if sender_count == receiver_count => ExchangeStrategy::Forward,
        _ if sender_count == 1 && receiver_count == 1 => ExchangeStrategy::Forward,
        _ if receiver_count == 1 || is_changelog => ExchangeStrategy::Gather,
        _ => ExchangeStrategy::Rebalance,
    }
}
