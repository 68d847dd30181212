//! Names of the bridges between tiers, and of the columns that cross them.
//!
//! A site may hold rows that it produced under an earlier revision of the job, and the new revision must find them
//! under the same names. So names derive from the origin and the target of rows, not from the filters and projections
//! in between. A computed column is identified by the table columns that it becomes
//! ([`sent_as`](ef_proto::connector::sent_as)).

use crate::lower::graph::columns::column_of;
use crate::lower::graph::sink_targets::{self, ColumnTargets};
use crate::lower::graph::{GraphNode, OperatorGraph, OutputPort, id};
use crate::replace::meaning::ColumnNames;
use crate::text::error::PlannerError;
use ef_proto::connector::crossing_name;
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::placement::Tier;
use ef_proto::plan::{EdgeOutput, OperatorKind, error_schema};
use ef_proto::schema::{Field, Schema};
use std::collections::{BTreeMap, BTreeSet};

/// An operator output that is sent to another tier, and the tier that reads it.
pub type TierCrossing = (OutputPort, Tier);

/// The id of each bridge (stream between tiers), and the tables or operators that its rows come from. `crossings` maps
/// each output that crosses tiers to the sink tables that its rows reach.
pub fn ids(
    columns: &BridgeColumnNamer,
    crossings: &BTreeMap<TierCrossing, BTreeSet<&str>>,
) -> BTreeMap<TierCrossing, (OperatorId, BTreeSet<String>)> {
    let output = |port: OutputPort| format!("{} {:?}", columns.ids[port.node.0], port.output);
    let origin = |port: OutputPort, origins: &[BTreeSet<String>]| match port.output {
        EdgeOutput::Main => origins[port.node.0].clone(),
        _ => BTreeSet::from([output(port)]),
    };
    let trace_origins = |follows_items: bool| {
        let mut origins = Vec::new();
        for (index, node) in columns.graph.nodes.iter().enumerate() {
            let inputs = node.inputs.iter().flatten().flat_map(|port| origin(*port, &origins));
            let from = match &node.kind {
                OperatorKind::Unnest(unnest) if follows_items => {
                    let array = &columns.input(node).fields[unnest.column].name;
                    inputs.map(|from| format!("items of {array} of {from}")).collect()
                }
                _ if passes_rows(node) => inputs.collect(),
                _ => BTreeSet::from([output(OutputPort::main(index))]),
            };
            origins.push(from);
        }
        origins
    };

    // Released ids derive from that of an UNNEST, which changes with every filter and column before it.
    let producers = trace_origins(false);
    let origins = trace_origins(true);
    let key = |((port, tier), tables): (&TierCrossing, &BTreeSet<&str>)| {
        let ends = format!("bridge of {:?} into {tables:?} to {tier}", origin(*port, &producers));
        (ends, origin(*port, &origins).into_iter().map(|from| format!("{from} to {tier}")).collect())
    };
    let keys: Vec<(String, BTreeSet<String>)> = crossings.iter().map(key).collect();
    let id = |(crossing, (key, from)): (&TierCrossing, &(String, BTreeSet<String>))| {
        // Several streams between tiers may have the same source and sink tables. Their ids are then distinguished by
        // the operator that produces the rows.
        let alone = keys.iter().filter(|(other, _)| other == key).count() == 1;
        let text = if alone { key.clone() } else { format!("{key} by {}", output(crossing.0)) };
        (*crossing, (OperatorId(hash_bytes(text.as_bytes())), from.clone()))
    };
    crossings.keys().zip(&keys).map(id).collect()
}

/// Whether an operator is stateless and forwards its input rows one by one, changing only their columns.
fn passes_rows(node: &GraphNode) -> bool {
    use OperatorKind::{Sink, Source, Unnest};
    !node.kind.has_state() && !matches!(node.kind, Source(_) | Sink(_) | Unnest(_))
}

/// Names the columns that are sent between tiers. A name derives from how its column is computed, so it stays stable
/// across revisions of the job.
pub struct BridgeColumnNamer<'a> {
    graph: &'a OperatorGraph,
    ids: &'a [OperatorId],
    /// Column names inherited from the job's previous revision; see [`JobPartSpec::columns`](crate::JobPartSpec::columns).
    given: &'a ColumnNames,
    /// The sink columns that each output column reaches.
    ends: BTreeMap<(OutputPort, usize), ColumnTargets>,
    /// The schema of each operator's main output.
    schemas: Vec<Schema>,
}

impl<'a> BridgeColumnNamer<'a> {
    pub fn new(
        graph: &'a OperatorGraph,
        ids: &'a [OperatorId],
        given: &'a ColumnNames,
        drops_nulls: bool,
    ) -> Result<BridgeColumnNamer<'a>, PlannerError> {
        let ends = sink_targets::columns(graph, drops_nulls)?;
        let mut columns = BridgeColumnNamer { graph, ids, given, ends, schemas: Vec::with_capacity(graph.nodes.len()) };
        for node in &graph.nodes {
            let schema = columns.name(node);
            columns.schemas.push(schema);
        }
        Ok(columns)
    }

    /// The schema in which this output is sent to another tier. Columns are nullable, because rows buffered by an
    /// earlier revision of the job may lack them, unless a NULL would fail the job.
    pub fn crossing(&self, port: OutputPort) -> Schema {
        let mut schema = self.of(port);
        for (at, field) in schema.fields.iter_mut().enumerate() {
            let ends = self.ends.get(&(port, at)).cloned().unwrap_or_default();
            field.name = crossing_name(&field.name, &ends.columns);
            field.nullable = !ends.fails;
        }
        schema
    }

    fn of(&self, port: OutputPort) -> Schema {
        match port.output {
            EdgeOutput::Main => self.schemas[port.node.0].clone(),
            EdgeOutput::Late => by_position(&self.of(self.graph.nodes[port.node.0].inputs[0][0])),
            EdgeOutput::Errors => error_schema(),
        }
    }

    fn name(&self, node: &GraphNode) -> Schema {
        let named = |name: &dyn Fn(usize, &Field) -> String| {
            let fields = node.schema.fields.iter().enumerate();
            Schema::new(fields.map(|(at, field)| Field { name: name(at, field), ..field.clone() }).collect())
        };

        match &node.kind {
            // A source's columns keep their table's names, which are stable because the operator id already identifies the table.
            OperatorKind::Source(_) => node.schema.clone(),
            OperatorKind::Calc(calc) => {
                let input = self.input(node);
                named(&|at, _| match column_of(&calc.project[at]) {
                    Some(column) => input.fields[column].name.clone(),
                    None => short(&id::in_names(&id::expression(&calc.project[at]), &input)),
                })
            }
            OperatorKind::Unnest(unnest) => {
                let input = self.input(node);
                let items =
                    |field: &Field| short(&format!("item {} of {}", field.name, input.fields[unnest.column].name));
                named(&|at, field| if at < unnest.column { input.fields[at].name.clone() } else { items(field) })
            }
            OperatorKind::ArrayAggregate(aggregate) => {
                let names: Vec<String> = self.input(node).fields.into_iter().map(|field| field.name).collect();
                let (passed, consumed) = names.split_at(aggregate.passed);
                let what = format!("{} of {consumed:?}", node.kind.about().identity());
                named(&|at, _| {
                    passed.get(at).cloned().unwrap_or_else(|| short(&format!("{} {what}", at - passed.len())))
                })
            }
            _ if passes_rows(node) => {
                let input = self.input(node);
                let added = node.kind.about().added(&input);
                named(&|at, field| match input.fields.get(at) {
                    Some(passed) => passed.name.clone(),
                    None => short(&format!("{added} {}: {}", field.name, field.ty)),
                })
            }
            // Name other operators' columns by position, which is stable as long as the operator id is. An operator
            // that inherits state from an earlier revision of the job keeps that revision's column names instead.
            _ => match self.given.get(&self.ids[self.schemas.len()]) {
                Some(names) if names.len() == node.schema.len() => named(&|at, _| names[at].clone()),
                _ => by_position(&node.schema),
            },
        }
    }

    /// The schema of an operator's first input, with the names under which its columns are sent between tiers. In a
    /// UNION, a column's name is derived from its names in all branches.
    fn input(&self, node: &GraphNode) -> Schema {
        let edges: Vec<Schema> = node.inputs[0].iter().map(|port| self.of(*port)).collect();
        let mut schema = edges[0].clone();
        for (at, field) in schema.fields.iter_mut().enumerate() {
            let names: BTreeSet<&str> = edges.iter().map(|edge| edge.fields[at].name.as_str()).collect();
            if names.len() > 1 {
                field.name = short(&format!("{names:?}"));
            }
        }
        schema
    }
}

fn by_position(schema: &Schema) -> Schema {
    let fields = schema.fields.iter().enumerate();
    Schema::new(fields.map(|(at, field)| Field { name: format!("c{at}"), ..field.clone() }).collect())
}

fn short(text: &str) -> String {
    format!("{:016x}", hash_bytes(text.as_bytes()))
}
