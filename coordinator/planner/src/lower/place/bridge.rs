//! Names the *bridges* of a job, and their columns. A bridge is a stream from the edge sites of one tier to a higher
//! tier, such as the cloud.
//!
//! A site may still buffer rows from before the job's SQL was edited, and the new revision must find them under the
//! same names. So a bridge is named after the origin of its rows and the sink tables that they reach, not after the
//! filters and projections in between. A computed column is also identified by the sink columns that it becomes
//! ([`sent_as`](ef_proto::connector::sent_as)).

use crate::lower::graph::columns::as_column_index;
use crate::lower::graph::sink_targets::{self, ColumnTargets};
use crate::lower::graph::{GraphNode, OperatorGraph, OutputPort, id};
use crate::replace::meaning::ColumnNames;
use crate::text::error::PlannerError;
use ef_proto::connector::crossing_name;
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::placement::Tier;
use ef_proto::plan::{ArrayAggregate, Calc, EdgeOutput, OperatorKind, Unnest, error_schema};
use ef_proto::schema::{Field, Schema};
use std::collections::{BTreeMap, BTreeSet};

/// An operator output that is sent to another tier, and the tier that reads it.
pub type TierCrossing = (OutputPort, Tier);

/// What identifies a bridge across revisions of its job.
pub struct BridgeIdentity {
    pub id: OperatorId,
    /// The tables or operators that the bridge's rows come from, each with the target tier.
    pub origins: BTreeSet<String>,
    /// See [`PlannedBridge::producers`](crate::bridges::PlannedBridge::producers).
    pub producers: BTreeSet<String>,
}

/// `crossings` maps each output that crosses tiers to the sink tables that its rows reach.
pub fn identify_bridges(
    namer: &BridgeColumnNamer,
    crossings: &BTreeMap<TierCrossing, BTreeSet<&str>>,
) -> BTreeMap<TierCrossing, BridgeIdentity> {
    // For compatibility with released versions, the id of a bridge after an UNNEST derives from the UNNEST's id, which
    // changes with every filter and column before it. `origins` looks through the UNNEST, and so stays stable.
    let producers_by_node = trace_row_origins(namer, UnnestTracing::Stop);
    let origins_by_node = trace_row_origins(namer, UnnestTracing::LookThrough);
    let kinds_by_node = describe_producer_kinds(namer);

    let mut routes = Vec::with_capacity(crossings.len());
    for ((port, tier), tables) in crossings {
        let producers = list_port_origins(*port, &producers_by_node, namer.ids);
        routes.push(format!("bridge of {producers:?} into {tables:?} to {tier}"));
    }

    let mut identities = BTreeMap::new();
    for (&(port, tier), route) in crossings.keys().zip(&routes) {
        // Several bridges may have the same source and sink tables. Their ids are then distinguished by the operator
        // that produces the rows.
        let is_unique = routes.iter().filter(|other| *other == route).count() == 1;
        let signature = if is_unique { route.clone() } else { format!("{route} by {}", format_port(port, namer.ids)) };

        let id = OperatorId(hash_bytes(signature.as_bytes()));
        let origins = list_port_origins(port, &origins_by_node, namer.ids)
            .iter()
            .map(|origin| format!("{origin} to {tier}"))
            .collect();
        let producers =
            list_port_kinds(port, &kinds_by_node).iter().map(|producer| format!("{producer} to {tier}")).collect();
        identities.insert((port, tier), BridgeIdentity { id, origins, producers });
    }
    identities
}

/// What counts as the origin of the rows that an UNNEST emits.
enum UnnestTracing {
    /// The UNNEST itself.
    Stop,
    /// The origin of its array.
    LookThrough,
}

/// For each operator, the nearest outputs at or before it that create rows instead of forwarding them.
fn trace_row_origins(namer: &BridgeColumnNamer, unnest_tracing: UnnestTracing) -> Vec<BTreeSet<String>> {
    let mut origins_by_node = Vec::new();

    for (index, node) in namer.graph.nodes.iter().enumerate() {
        let input_origins =
            node.inputs.iter().flatten().flat_map(|port| list_port_origins(*port, &origins_by_node, namer.ids));
        let origins = match &node.kind {
            OperatorKind::Unnest(unnest) if matches!(unnest_tracing, UnnestTracing::LookThrough) => {
                let array = &namer.first_input_schema(node).fields[unnest.column].name;
                input_origins.map(|origin| format!("items of {array} of {origin}")).collect()
            }
            _ if forwards_rows_without_state(node) => input_origins.collect(),
            _ => BTreeSet::from([format_port(OutputPort::main(index), namer.ids)]),
        };
        origins_by_node.push(origins);
    }
    origins_by_node
}

fn list_port_origins(port: OutputPort, origins_by_node: &[BTreeSet<String>], ids: &[OperatorId]) -> BTreeSet<String> {
    match port.output {
        EdgeOutput::Main => origins_by_node[port.node.0].clone(),
        EdgeOutput::Late | EdgeOutput::Errors => BTreeSet::from([format_port(port, ids)]),
    }
}

/// For each operator, the kinds of the operators that create its rows, each with the tables that it reads.
fn describe_producer_kinds(namer: &BridgeColumnNamer) -> Vec<BTreeSet<String>> {
    let mut kinds_by_node = Vec::new();

    for (node, id) in namer.graph.nodes.iter().zip(namer.ids) {
        let inputs = node.inputs.iter().flatten().flat_map(|port| list_port_kinds(*port, &kinds_by_node));
        let inputs: BTreeSet<String> = inputs.collect();

        // Partial results are not finished: they only fit the very operator that merges them.
        let is_partial = node.kind.is_partial_window() || matches!(node.kind, OperatorKind::Learn(_));
        kinds_by_node.push(if is_partial || node.inputs.is_empty() {
            BTreeSet::from([id.to_string()])
        } else if forwards_rows_without_state(node) {
            inputs
        } else {
            BTreeSet::from([hash_to_name(&format!("{:?} of {inputs:?}", std::mem::discriminant(&node.kind)))])
        });
    }
    kinds_by_node
}

fn list_port_kinds(port: OutputPort, kinds_by_node: &[BTreeSet<String>]) -> BTreeSet<String> {
    let kinds = &kinds_by_node[port.node.0];
    match port.output {
        EdgeOutput::Main => kinds.clone(),
        EdgeOutput::Late | EdgeOutput::Errors => {
            kinds.iter().map(|kind| format!("{:?} of {kind}", port.output)).collect()
        }
    }
}

fn format_port(port: OutputPort, ids: &[OperatorId]) -> String {
    format!("{} {:?}", ids[port.node.0], port.output)
}

/// Whether an operator is stateless and forwards its input rows one by one, changing only their columns.
fn forwards_rows_without_state(node: &GraphNode) -> bool {
    use OperatorKind::{Sink, Source, Unnest};
    !node.kind.has_state() && !matches!(node.kind, Source(_) | Sink(_) | Unnest(_))
}

/// Names the columns that are sent between tiers. A name derives from how its column is computed, so it stays stable
/// across revisions of the job.
pub struct BridgeColumnNamer<'a> {
    graph: &'a OperatorGraph,
    ids: &'a [OperatorId],
    /// Column names inherited from the job's previous revision; see
    /// [`JobPartSpec::columns`](crate::JobPartSpec::columns).
    inherited_names: &'a ColumnNames,
    /// The sink columns that each output column reaches.
    targets: BTreeMap<(OutputPort, usize), ColumnTargets>,
    /// The schema of each operator's main output.
    schemas: Vec<Schema>,
}

impl<'a> BridgeColumnNamer<'a> {
    pub fn new(
        graph: &'a OperatorGraph,
        ids: &'a [OperatorId],
        inherited_names: &'a ColumnNames,
        drops_nulls: bool,
    ) -> Result<BridgeColumnNamer<'a>, PlannerError> {
        let targets = sink_targets::trace_columns_to_sinks(graph, drops_nulls)?;
        let mut namer =
            BridgeColumnNamer { graph, ids, inherited_names, targets, schemas: Vec::with_capacity(graph.nodes.len()) };
        for (index, node) in graph.nodes.iter().enumerate() {
            let schema = namer.name_output_columns(index, node);
            namer.schemas.push(schema);
        }
        Ok(namer)
    }

    /// The schema in which this output is sent to another tier. Columns are nullable, because rows buffered by an
    /// earlier revision of the job may lack them, unless a NULL would fail the job.
    pub fn bridge_schema(&self, port: OutputPort) -> Schema {
        let mut schema = self.port_schema(port);
        for (index, field) in schema.fields.iter_mut().enumerate() {
            let targets = self.targets.get(&(port, index)).cloned().unwrap_or_default();
            field.name = crossing_name(&field.name, &targets.columns);
            field.nullable = !targets.fails_on_null;
        }
        schema
    }

    fn port_schema(&self, port: OutputPort) -> Schema {
        match port.output {
            EdgeOutput::Main => self.schemas[port.node.0].clone(),
            EdgeOutput::Late => {
                // Late rows have the columns of the window aggregate's input.
                let window_input = self.graph.nodes[port.node.0].inputs[0][0];
                name_fields_by_position(&self.port_schema(window_input))
            }
            EdgeOutput::Errors => error_schema(),
        }
    }

    fn name_output_columns(&self, node_index: usize, node: &GraphNode) -> Schema {
        match &node.kind {
            // A source's columns keep their table's names, which are stable because the operator id already identifies
            // the table.
            OperatorKind::Source(_) => node.schema.clone(),
            OperatorKind::Calc(calc) => self.name_calc_columns(node, calc),
            OperatorKind::Unnest(unnest) => self.name_unnest_columns(node, unnest),
            OperatorKind::ArrayAggregate(aggregate) => self.name_array_aggregate_columns(node, aggregate),
            _ if forwards_rows_without_state(node) => self.name_appended_columns(node),
            // Name other operators' columns by position, which is stable as long as the operator id is. An operator
            // that inherits state from an earlier revision of the job keeps that revision's column names instead.
            _ => match self.inherited_names.get(&self.ids[node_index]) {
                Some(names) if names.len() == node.schema.len() => {
                    rename_fields(&node.schema, &|index, _| names[index].clone())
                }
                _ => name_fields_by_position(&node.schema),
            },
        }
    }

    fn name_calc_columns(&self, node: &GraphNode, calc: &Calc) -> Schema {
        let input = self.first_input_schema(node);
        rename_fields(&node.schema, &|index, _| match as_column_index(&calc.project[index]) {
            Some(column) => input.fields[column].name.clone(),
            None => hash_to_name(&id::replace_positions_with_field_names(
                &id::format_expr_with_type(&calc.project[index]),
                &input,
            )),
        })
    }

    fn name_unnest_columns(&self, node: &GraphNode, unnest: &Unnest) -> Schema {
        let input = self.first_input_schema(node);
        let array = &input.fields[unnest.column].name;
        rename_fields(&node.schema, &|index, field| {
            if index < unnest.column {
                input.fields[index].name.clone()
            } else {
                hash_to_name(&format!("item {} of {array}", field.name))
            }
        })
    }

    fn name_array_aggregate_columns(&self, node: &GraphNode, aggregate: &ArrayAggregate) -> Schema {
        let names: Vec<String> = self.first_input_schema(node).fields.into_iter().map(|field| field.name).collect();
        // The output has the forwarded input columns, then one result for each aggregate call.
        let (forwarded, consumed) = names.split_at(aggregate.passed);
        let description = format!("{} of {consumed:?}", node.kind.about().identity());
        rename_fields(&node.schema, &|index, _| {
            if index < forwarded.len() {
                forwarded[index].clone()
            } else {
                hash_to_name(&format!("{} {description}", index - forwarded.len()))
            }
        })
    }

    fn name_appended_columns(&self, node: &GraphNode) -> Schema {
        let input = self.first_input_schema(node);
        // The operator appends columns. `added` describes how it computes them.
        let added = node.kind.about().added(&input);
        rename_fields(&node.schema, &|index, field| match input.fields.get(index) {
            Some(passed) => passed.name.clone(),
            None => hash_to_name(&format!("{added} {}: {}", field.name, field.ty)),
        })
    }

    /// The schema of an operator's first input, with the names under which its columns are sent between tiers. In a
    /// UNION, a column's name is derived from its names in all branches.
    fn first_input_schema(&self, node: &GraphNode) -> Schema {
        let branches: Vec<Schema> = node.inputs[0].iter().map(|port| self.port_schema(*port)).collect();
        let mut schema = branches[0].clone();
        for (index, field) in schema.fields.iter_mut().enumerate() {
            let names: BTreeSet<&str> = branches.iter().map(|branch| branch.fields[index].name.as_str()).collect();
            if names.len() > 1 {
                field.name = hash_to_name(&format!("{names:?}"));
            }
        }
        schema
    }
}

fn name_fields_by_position(schema: &Schema) -> Schema {
    rename_fields(schema, &|index, _| format!("c{index}"))
}

fn rename_fields(schema: &Schema, new_name: &dyn Fn(usize, &Field) -> String) -> Schema {
    let fields =
        schema.fields.iter().enumerate().map(|(index, field)| Field { name: new_name(index, field), ..field.clone() });
    Schema::new(fields.collect())
}

fn hash_to_name(description: &str) -> String {
    format!("{:016x}", hash_bytes(description.as_bytes()))
}
