//! The job's operators before parallelism is decided. Each appears once, however often the SQL repeats it.
//!
//! Equal operators over equal inputs are one node, so a repeated subquery is computed once and has several readers.
//! Column positions count, column names do not. A node is always added after its inputs.
//!
//! A *port* is one output of a node: its results, its late rows or its errors. An input with several ports is a union.
//! A job can be divided among tiers, from edge sites to the cloud. A broadcast join at a site then reads a local *copy*
//! of its table, which does not count as a *stream* input, because it is delivered separately.

pub mod columns;
pub mod description;
pub mod id;
pub mod labels;
mod lineage;
pub mod materialize;
pub mod meaning;
pub mod narrow;
pub mod normalize;
pub mod phases;
pub mod sink_targets;
pub mod time_zone;
pub mod upsert;
mod wording;

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::text::error::{PlannerError, internal_error};
use columns::{insert_kind_literal, select_all_columns};
use ef_proto::connector::DeferredOptions;
use ef_proto::expr::Expr;
use ef_proto::plan::{Calc, EdgeOutput, OperatorKind, OutputColumn, error_schema};
use ef_proto::schema::{DataType, Schema};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// The table name of the source that generates the rows of a VALUES clause. No declared table can have this name.
pub const VALUES_TABLE: &str = "(VALUES)";

/// The positions of a join's inputs in [`GraphNode::inputs`].
const LEFT_INPUT: usize = 0;
const RIGHT_INPUT: usize = 1;

/// The index of an operator in a job's operator graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub usize);

/// One output of an operator in a job's operator graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OutputPort {
    pub node: NodeId,
    pub output: EdgeOutput,
}

impl OutputPort {
    pub const fn main(node: usize) -> OutputPort {
        OutputPort { node: NodeId(node), output: EdgeOutput::Main }
    }
}

/// An operator in a job's operator graph, with its inputs and output schema.
#[derive(Clone, Debug)]
pub struct GraphNode {
    /// The operator. Window aggregates are all `AggregationPhase::Single` until the job is divided among tiers.
    pub kind: OperatorKind,
    /// For each input, the upstream node outputs that feed it.
    pub inputs: Vec<Vec<OutputPort>>,
    /// The columns of the main output; `_op` is the last one of a changelog.
    pub schema: Schema,
    pub changelog: bool,
}

impl GraphNode {
    /// The outputs whose rows flow into the operator: all of its inputs but the copy of a broadcast table.
    pub fn stream_inputs(&self) -> impl Iterator<Item = &OutputPort> + Clone {
        let stream_count = if self.kind.joins_copy() { 1 } else { self.inputs.len() };
        self.inputs.iter().take(stream_count).flatten()
    }

    /// The position of the row number in the output of a numbered Top-N. Only the row kind follows it.
    fn row_number_column(&self) -> usize {
        self.schema.len() - 2
    }

    /// The operator's name in `efctl explain` and in error messages.
    pub fn label(&self) -> String {
        self.kind.about().label(&self.schema)
    }
}

/// The column that rows keep for an operator that reads none, such as COUNT(*), so that they can be counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FillerColumn {
    #[default]
    FirstOfInput,
    Constant,
}

/// A job's operators in topological order, before their parallelism is decided.
#[derive(Debug, Default)]
pub struct OperatorGraph {
    pub nodes: Vec<GraphNode>,
    /// Raw table options, by node, that workers must parse again after filling in site labels or secrets; see
    /// [`DeferredOptions`].
    pub deferred_options: BTreeMap<NodeId, DeferredOptions>,
    pub filler: FillerColumn,
    /// Each node by the text of its operator and inputs, for finding an equal one.
    by_content: HashMap<String, NodeId>,
}

impl OperatorGraph {
    /// The node that has this output.
    fn producer(&self, port: OutputPort) -> &GraphNode {
        &self.nodes[port.node.0]
    }

    /// Adds a node, or returns an existing equal one. `schema` excludes the row kind column `_op`.
    pub fn get_or_add_node(
        &mut self,
        kind: OperatorKind,
        inputs: Vec<Vec<OutputPort>>,
        schema: Schema,
        changelog: bool,
    ) -> OutputPort {
        let inputs: Vec<Vec<OutputPort>> = inputs.into_iter().map(|ports| self.make_ports_distinct(ports)).collect();
        let content = format!("{kind:?} {inputs:?}");
        if let Some(existing) = self.by_content.get(&content) {
            return OutputPort::main(existing.0);
        }

        let emits_row_kind = changelog && !matches!(kind, OperatorKind::Sink(_));
        let schema = if emits_row_kind { schema.with_op() } else { schema };
        let node = self.push_node(GraphNode { kind, inputs, schema, changelog });
        self.by_content.insert(content, node);
        OutputPort { node, output: EdgeOutput::Main }
    }

    /// [`Self::get_or_add_node`] for an operator whose output has no row kind column.
    pub fn get_or_add_insert_only_node(
        &mut self,
        kind: OperatorKind,
        inputs: Vec<Vec<OutputPort>>,
        schema: Schema,
    ) -> OutputPort {
        self.get_or_add_node(kind, inputs, schema, false)
    }

    /// [`Self::get_or_add_node`] for an operator whose output is a changelog.
    pub fn get_or_add_changelog_node(
        &mut self,
        kind: OperatorKind,
        inputs: Vec<Vec<OutputPort>>,
        schema: Schema,
    ) -> OutputPort {
        self.get_or_add_node(kind, inputs, schema, true)
    }

    /// These nodes, and all downstream of them along [`GraphNode::stream_inputs`].
    pub fn list_downstream(&self, first: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let mut reached: BTreeSet<NodeId> = first.into_iter().collect();
        for (index, node) in self.nodes.iter().enumerate() {
            if node.stream_inputs().any(|port| reached.contains(&port.node)) {
                reached.insert(NodeId(index));
            }
        }
        reached
    }

    /// The node, and all upstream of it along [`GraphNode::stream_inputs`].
    pub fn list_upstream(&self, last: NodeId) -> BTreeSet<NodeId> {
        let mut upstream = BTreeSet::from([last]);
        for (index, node) in self.nodes.iter().enumerate().rev() {
            if upstream.contains(&NodeId(index)) {
                upstream.extend(node.stream_inputs().map(|port| port.node));
            }
        }
        upstream
    }

    /// These nodes and all upstream of them, including those that only feed the copy of a broadcast table.
    pub fn list_ancestors(&self, nodes: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let mut ancestors = BTreeSet::new();
        let mut unvisited: Vec<NodeId> = nodes.into_iter().collect();

        while let Some(node) = unvisited.pop() {
            if ancestors.insert(node) {
                unvisited.extend(self.nodes[node.0].inputs.iter().flatten().map(|port| port.node));
            }
        }
        ancestors
    }

    /// Whether the node's rows come from a source of images or from object tracking (`TRACK`). Rows from an image model
    /// count too while they have a BYTES column, except in jobs that keep an older edition of the planner's rules.
    pub fn is_downstream_of_images_or_tracks(&self, node: NodeId) -> bool {
        let mut follows_image_model = false;
        for ancestor in self.list_ancestors([node]) {
            let kind = &self.nodes[ancestor.0].kind;
            if kind.reads_images() || matches!(kind, OperatorKind::Track(_)) {
                return true;
            }
            follows_image_model |= find_image_argument(kind).is_some();
        }

        let has_bytes = self.nodes[node.0].schema.fields.iter().any(|field| field.ty == DataType::Bytes);
        has_bytes && follows_image_model && is_edition_at_least(PlannerEdition::Fourth)
    }

    /// Records a connector's raw table options, if workers must parse them again after filling in site labels or
    /// secrets.
    pub fn record_deferred_options(&mut self, port: OutputPort, options: DeferredOptions) {
        if options.is_needed() {
            self.deferred_options.insert(port.node, options);
        }
    }

    fn push_node(&mut self, node: GraphNode) -> NodeId {
        self.nodes.push(node);
        NodeId(self.nodes.len() - 1)
    }

    /// Inserts a pass-through operator for each repeated output in `ports`, so that all edges are distinct. Needed for
    /// `SELECT … FROM t UNION ALL SELECT … FROM t`.
    fn make_ports_distinct(&mut self, ports: Vec<OutputPort>) -> Vec<OutputPort> {
        let mut seen = HashSet::new();
        let mut distinct_ports = Vec::with_capacity(ports.len());
        for port in ports {
            if seen.insert(port) {
                distinct_ports.push(port);
                continue;
            }
            let GraphNode { schema, changelog, .. } = self.producer(port).clone();
            let kind = OperatorKind::Calc(Calc { filter: None, project: select_all_columns(&schema) });
            let id = self.push_node(GraphNode { kind, inputs: vec![vec![port]], schema, changelog });
            distinct_ports.push(OutputPort { node: id, output: EdgeOutput::Main });
        }
        distinct_ports
    }

    /// The schema of an operator's output, with the column names used in the query.
    pub fn schema(&self, port: OutputPort) -> Schema {
        let node = self.producer(port);
        match port.output {
            EdgeOutput::Main => node.schema.clone(),
            EdgeOutput::Late => self.schema(node.inputs[0][0]),
            EdgeOutput::Errors => error_schema(),
        }
    }

    /// The origin of each output column of an operator.
    pub fn describe_output_columns(&self, node: &GraphNode) -> Result<Vec<OutputColumn>, PlannerError> {
        let inputs: Vec<Schema> = node.inputs.iter().map(|ports| self.schema(ports[0])).collect();
        node.kind.about().output(&inputs).map_err(internal_error)
    }

    /// Whether all sources upstream of these node outputs are bounded.
    pub fn has_only_bounded_sources(&self, ports: &[OutputPort]) -> bool {
        ports.iter().all(|port| {
            let node = self.producer(*port);
            match &node.kind {
                OperatorKind::Source(source) => source.connector.is_bounded(),
                _ => node.inputs.iter().all(|ports| self.has_only_bounded_sources(ports)),
            }
        })
    }

    /// The unbounded sources whose watermarks reach this output.
    pub fn list_watermark_sources(&self, port: OutputPort) -> BTreeSet<NodeId> {
        let mut reached = BTreeSet::from([port.node]);
        for (index, node) in self.nodes.iter().enumerate().rev() {
            if reached.contains(&NodeId(index)) {
                // A broadcast input, which comes last, does not contribute to the watermark.
                let broadcast_input = node.kind.shared_input();
                let timed_inputs = node.inputs.iter().take(broadcast_input.unwrap_or(node.inputs.len()));
                reached.extend(timed_inputs.flatten().map(|input| input.node));
            }
        }

        reached.retain(
            |node| matches!(&self.nodes[node.0].kind, OperatorKind::Source(source) if !source.connector.is_bounded()),
        );
        reached
    }

    /// Whether every source upstream of these ports has a watermark or is bounded.
    pub fn has_event_time(&self, ports: &[OutputPort]) -> bool {
        ports.iter().map(|port| self.producer(*port)).all(|node| match &node.kind {
            OperatorKind::Source(source) => source.watermark.is_some() || source.connector.is_bounded(),
            _ => node.inputs.iter().all(|ports| self.has_event_time(ports)),
        })
    }

    /// Turns insert-only rows into a changelog by adding the row kind column, for a downstream operator that also gets
    /// updates.
    pub fn add_insert_row_kind(&mut self, ports: Vec<OutputPort>, schema: &Schema) -> Vec<OutputPort> {
        self.append_row_kind_column(ports, schema, insert_kind_literal())
    }

    /// Converts these node outputs to a changelog unless they already are one. A source among them may have the row
    /// kind in its last column, after the columns of `schema`.
    pub fn ensure_changelog(&mut self, ports: Vec<OutputPort>, schema: &Schema) -> Vec<OutputPort> {
        if ports.iter().all(|port| self.producer(*port).changelog) {
            ports
        } else {
            let source_row_kind = Expr::column(schema.len(), DataType::Int8);
            self.append_row_kind_column(ports, schema, source_row_kind)
        }
    }

    fn append_row_kind_column(&mut self, ports: Vec<OutputPort>, schema: &Schema, row_kind: Expr) -> Vec<OutputPort> {
        let mut project = select_all_columns(schema);
        project.push(row_kind);
        let kind = OperatorKind::Calc(Calc { filter: None, project });
        vec![self.get_or_add_changelog_node(kind, vec![ports], schema.clone())]
    }
}

/// The input column that an operator passes to an image model.
pub fn find_image_argument(kind: &OperatorKind) -> Option<usize> {
    match kind {
        OperatorKind::Predict(predict) if predict.model.takes_image() => predict.args.first().copied(),
        OperatorKind::Score(score) if score.model.takes_image() => score.args.first().copied(),
        OperatorKind::Learn(learn) if learn.model.takes_image() => learn.args.first().copied(),
        _ => None,
    }
}
