//! The number of subtasks of each operator, the exchanges between them, and two-phase window aggregates where these
//! reduce the exchanged rows.
//!
//! Operators run with the job's parallelism or their own override, except where all rows must meet (aggregates without
//! keys, standard output). An operator that only follows its input has as many subtasks as its input. A changelog is
//! never distributed round robin, so that the updates of a key keep their order.

use super::config::PlannerSettings;
use super::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, id, phases, upsert};
use crate::contract::edition::{PlannerEdition, since};
use crate::lower::graph::VALUES_TABLE;
use crate::lower::graph::materialize::ChangeAnalysis;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::connector::{SinkConnector, SourceConnector};
use ef_proto::ids::OperatorId;
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::{
    AggregationPhase, EdgeOutput, ExchangeStrategy, InputDistribution, OperatorKind, PlanEdge, PlanOperator,
    WindowAggregate,
};
use ef_proto::plan::{Source, TopN};
use std::collections::BTreeMap;

/// Returns the operators in topological order, and the edges between them. `ids` and `constraints` have one entry per
/// node. `overrides` sets the parallelism of individual operators; an impossible override is an error.
pub fn spread(
    graph: &OperatorGraph,
    ids: &[OperatorId],
    constraints: &[PlacementConstraint],
    settings: &PlannerSettings,
    overrides: &BTreeMap<OperatorId, u32>,
) -> Result<(Vec<PlanOperator>, Vec<PlanEdge>), PlannerError> {
    let operators = vec![];
    let edges = vec![];
    let subtasks = vec![];
    let shared = shared(graph);

    let mut spread = ParallelPlanBuilder {
        graph,
        ids,
        constraints,
        settings,
        overrides,
        operators,
        edges,
        subtasks,
        shared,
        changes: ChangeAnalysis::new(graph),
    };

    spread.check_known()?;
    for node in 0..graph.nodes.len() {
        spread.node(NodeId(node))?;
    }
    Ok((spread.operators, spread.edges))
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
    subtasks: Vec<u32>,
    /// For each node, whether it only feeds the broadcast side of a join, and so runs as a single subtask.
    shared: Vec<bool>,
    changes: ChangeAnalysis,
}

/// Finds the nodes that only feed the broadcast side of a join. They run as one subtask each, which keeps the rows in
/// order, so that the last row of a key wins.
fn shared(graph: &OperatorGraph) -> Vec<bool> {
    let mut found = vec![None; graph.nodes.len()];
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        let is_shared = found[index] == Some(true) || node.kind.published_stream().is_some();
        for (input, ports) in node.inputs.iter().enumerate() {
            for port in ports {
                let before = found[port.node.0].unwrap_or(true);
                found[port.node.0] = Some(before && (is_shared || node.kind.shared_input() == Some(input)));
            }
        }
    }
    found.into_iter().map(|shared| shared == Some(true)).collect()
}

impl ParallelPlanBuilder<'_> {
    fn node(&mut self, NodeId(index): NodeId) -> Result<(), PlannerError> {
        let graph = self.graph;
        let node = &graph.nodes[index];
        let fed = node.inputs.iter().flatten().map(|port| self.subtasks[port.node.0]).max().unwrap_or(1);
        let parallelism = self.parallelism(index, fed)?;
        self.subtasks.push(parallelism);

        let id = self.ids[index];
        if let OperatorKind::WindowAggregate(aggregate) = &node.kind
            && fed > 1
            && phases::splits(aggregate)
        {
            self.two_phases(index, aggregate, fed, parallelism);
            return Ok(());
        }

        let materialized = self.add_materializer(index, parallelism);
        let constraint = self.constraints[index].clone();
        self.operators.push(PlanOperator {
            id,
            name: node.label(),
            kind: node.kind.clone(),
            parallelism,
            schema: node.schema.clone(),
            constraint,
        });

        for (input, needs) in node.kind.about().facts().inputs.into_iter().enumerate() {
            let rows = match &node.kind {
                OperatorKind::Sink(sink) if !sink.keys.is_empty() && !self.stays(node, &sink.keys, parallelism) => {
                    InputDistribution::ByKey(sink.keys.clone())
                }
                _ => needs.rows,
            };
            for port in node.inputs[input].iter().filter(|port| !materialized.contains(port)) {
                self.connect(*port, id, input, parallelism, &rows);
            }
        }
        Ok(())
    }

    /// Puts a materializer before an upsert sink that needs one, and returns the inputs that pass through it. It is added only
    /// now, so that it changes neither operator ids nor the division among tiers.
    fn add_materializer(&mut self, index: usize, parallelism: u32) -> Vec<OutputPort> {
        let node = &self.graph.nodes[index];
        let OperatorKind::Sink(sink) = &node.kind else { return Vec::new() };
        let selected =
            self.changes.select_inputs(self.graph, &node.inputs[0], &sink.keys, self.settings.upsert_materialize);
        let Some((ports, volatile)) = selected.filter(|_| !node.kind.is_bridge() && since(PlannerEdition::Fourth))
        else {
            return Vec::new();
        };

        // Without the old row, a retraction that follows an equal new row would delete the key.
        let lifetime_ms = self.changes.find_lifetime_ms(&ports);
        let ttl_ms =
            self.settings.state_ttl_ms.map(|ttl_ms| ttl_ms.max(lifetime_ms)).filter(|ttl_ms| *ttl_ms != u64::MAX);

        let id = id::derived(self.ids[index], &format!("materializer by {:?}", sink.keys));
        let kind =
            OperatorKind::TopN(TopN { materializes: true, volatile, ..upsert::last_of_each(&sink.keys, ttl_ms) });
        // The sink enforces NOT NULL itself.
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

        ports
            .iter()
            .for_each(|port| self.connect(*port, id, 0, parallelism, &InputDistribution::ByKey(sink.keys.clone())));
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

    /// Whether the sink's only input is already partitioned by the sink's keys, so that no exchange is needed.
    fn stays(&self, sink: &GraphNode, keys: &[usize], parallelism: u32) -> bool {
        let [port] = sink.inputs[0].as_slice() else { return false };
        let unmoved = |node: &NodeId| self.subtasks[node.0] == parallelism;
        match upsert::origins(self.graph, *port).unwrap_or_default().as_slice() {
            [keyed] => keyed.is_partitioned_by(keys) && keyed.path.iter().all(unmoved),
            _ => false,
        }
    }

    fn parallelism(&self, index: usize, fed: u32) -> Result<u32, PlannerError> {
        let node = &self.graph.nodes[index];
        let id = self.ids[index];
        let lone = lone(&node.kind);
        let usual = match &node.kind {
            _ if lone.is_some() || self.shared[index] => 1,
            OperatorKind::Source(Source {
                connector: SourceConnector::Filesystem(_), format: Some(format), ..
            }) if format.is_ordered() => 1,
            kind if follows(kind) => fed,
            _ => self.settings.parallelism,
        };

        let Some(&wanted) = self.overrides.get(&id) else { return Ok(usual) };
        let max = u32::from(self.settings.max_parallelism);
        let splits_updates = wanted != 1
            && wanted != fed
            && follows(&node.kind)
            && !matches!(&node.kind, OperatorKind::Sink(sink) if !sink.keys.is_empty())
            && node.inputs.iter().flatten().any(|port| self.is_changelog(*port));

        let (why, accepted) = match lone {
            _ if !(1..=max).contains(&wanted) => {
                (format!("there are {max} key groups, which is the maximum parallelism"), format!("1 to {max}"))
            }
            Some(why) if wanted != 1 => (why.to_string(), "1".to_string()),
            None if splits_updates => {
                let why = format!(
                    "the operator reads updates, which keep their order only in the {fed} subtasks of its input"
                );
                (why, format!("1 or {fed}"))
            }
            _ => return Ok(wanted),
        };

        let name = node.label();
        let message = format!("operator {name} ({id}) cannot have a parallelism of {wanted}: {why}");
        Err(PlannerError::new(message, SqlSpan::UNKNOWN).hint(format!("accepted: {accepted}")))
    }

    /// Checks that each parallelism override refers to an operator whose parallelism can be set.
    fn check_known(&self) -> Result<(), PlannerError> {
        let Some(id) = self.overrides.keys().find(|id| !self.ids.contains(id)) else { return Ok(()) };
        let nodes = || self.graph.nodes.iter().zip(self.ids);
        let local = nodes().find(|(_, owner)| local_phase(**owner) == *id);
        if let Some((node, owner)) = local {
            let name = node.label();
            let message = format!("operator {id} is the local phase of {name}, and has as many subtasks as its input");
            return Err(PlannerError::new(message, SqlSpan::UNKNOWN)
                .hint(format!("accepted: set the parallelism of operator {owner} itself, or of its input")));
        }
        let known: Vec<String> = nodes().map(|(node, id)| format!("{id} {}", node.label())).collect();
        Err(PlannerError::new(format!("operator {id} does not exist"), SqlSpan::UNKNOWN)
            .hint(format!("there are: {}", known.join(", "))))
    }

    fn is_changelog(&self, port: OutputPort) -> bool {
        self.graph.nodes[port.node.0].changelog && port.output == EdgeOutput::Main
    }

    fn connect(&mut self, port: OutputPort, to: OperatorId, input: usize, parallelism: u32, rows: &InputDistribution) {
        let changelog = self.is_changelog(port);
        let exchange = exchange(self.subtasks[port.node.0], parallelism, rows, changelog);
        self.edges.push(PlanEdge { from: self.ids[port.node.0], output: port.output, to, input, exchange, changelog });
    }

    /// Splits a window aggregate into a local phase in the input's subtasks and a global phase partitioned by key.
    fn two_phases(&mut self, index: usize, aggregate: &WindowAggregate, fed: u32, parallelism: u32) {
        let id: OperatorId = self.ids[index];
        let node: &GraphNode = &self.graph.nodes[index];
        let (kind, schema, global) = phases::split(aggregate, &node.schema, AggregationPhase::Local);
        let local = local_phase(id);
        let constraint = self.constraints[index].clone();

        self.operators.push(PlanOperator {
            id: local,
            name: kind.about().label(&schema),
            kind,
            parallelism: fed,
            schema,
            constraint: constraint.clone(),
        });

        for port in &node.inputs[0] {
            self.connect(*port, local, 0, fed, &InputDistribution::Any);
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
        let exchange = exchange(fed, parallelism, &keys, false);
        self.edges.push(PlanEdge {
            from: local,
            output: EdgeOutput::Main,
            to: id,
            input: 0,
            exchange,
            changelog: false,
        });
    }
}

fn local_phase(of: OperatorId) -> OperatorId {
    id::derived(of, "local phase")
}

/// The reason why an operator must have exactly one subtask, if it must.
fn lone(kind: &OperatorKind) -> Option<&'static str> {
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

/// Whether the operator inherits the parallelism of its input.
fn follows(kind: &OperatorKind) -> bool {
    let inputs = kind.about().facts().inputs;
    !inputs.is_empty() && !inputs.iter().any(|input| matches!(input.rows, InputDistribution::ByKey(_)))
}

fn exchange(from: u32, to: u32, rows: &InputDistribution, changelog: bool) -> ExchangeStrategy {
    match rows {
        InputDistribution::All => ExchangeStrategy::Broadcast,
        InputDistribution::ByKey(keys) if to > 1 => ExchangeStrategy::Hash(keys.clone()),
        InputDistribution::Any if from == to => ExchangeStrategy::Forward,
        _ if from == 1 && to == 1 => ExchangeStrategy::Forward,
        _ if to == 1 || changelog => ExchangeStrategy::Gather,
        _ => ExchangeStrategy::Rebalance,
    }
}
