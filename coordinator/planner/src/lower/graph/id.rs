//! Operator ids: a hash of what an operator does and of its inputs. A savepoint identifies operators by them, so they
//! must survive the most frequent changes: parallelism, SET options, other INSERTs in the file.
//!
//! Hence a source is identified by its table, because the columns that are read depend on other queries, and a sink by
//! its table. Columns of a source are identified by name, not by position.

use super::columns::{identity, insertion, is_there};
use super::{GraphNode, NodeId, OperatorGraph, OutputPort};
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{self, Calc, DescribeOperator, EdgeOutput, OperatorKind};
use ef_proto::schema::Schema;
use std::collections::HashMap;
use std::fmt::Write;

/// The operator id of each node of the graph, in node order.
pub fn ids(graph: &OperatorGraph) -> Vec<OperatorId> {
    let mut hashes: Vec<u64> = Vec::with_capacity(graph.nodes.len());
    let mut seen: HashMap<u64, u32> = HashMap::new();
    for node in &graph.nodes {
        let hash = hash_bytes(shape(node, graph, &hashes).as_bytes());
        // Number operators with the same hash, as in a UNION of a table with itself, so that their ids differ.
        let count = seen.entry(hash).or_insert(0);
        *count += 1;
        hashes.push(if *count == 1 { hash } else { derived(OperatorId(hash), &format!("occurrence {count}")).0 });
    }
    hashes.into_iter().map(OperatorId).collect()
}

/// The id of an operator that belongs to another one, such as the local phase of an aggregate.
pub fn derived(of: OperatorId, what: &str) -> OperatorId {
    OperatorId(hash_bytes(format!("{what} of {of}").as_bytes()))
}

fn shape(node: &GraphNode, graph: &OperatorGraph, hashes: &[u64]) -> String {
    if let OperatorKind::Calc(calc) = &node.kind
        && let [port] = node.inputs[0].as_slice()
    {
        if has_row_kind(*port, graph) {
            return kinds_shape(calc, *port, graph, hashes);
        }
        if let Some(schema) = source_of(*port, graph) {
            return calc_shape(calc, schema, &inputs_of(*port, hashes));
        }
    }

    let mut text = node.kind.about().identity();
    // A join that holds rows back has other state than one that emits them at once, and a job may have both.
    if matches!(&node.kind, OperatorKind::Join(join) if join.awaits_horizon()) {
        text.push_str(" after the horizon");
    }

    // The id of a sink does not depend on its inputs.
    let inputs = node.inputs.iter().filter(|_| !matches!(node.kind, OperatorKind::Sink(_)));
    for (i, ports) in inputs.enumerate() {
        let mut hashes: Vec<String> = ports.iter().map(|port| input(*port, graph, hashes)).collect();
        hashes.sort();
        let _ = write!(text, " input {i}: {}", hashes.join(" "));
    }
    text
}

fn source_of(port: OutputPort, graph: &OperatorGraph) -> Option<&Schema> {
    let node = &graph.nodes[port.node.0];
    (port.output == EdgeOutput::Main && matches!(node.kind, OperatorKind::Source(_))).then_some(&node.schema)
}

/// Whether the last column of a source marks deleted rows.
fn has_row_kind(port: OutputPort, graph: &OperatorGraph) -> bool {
    let node = &graph.nodes[port.node.0];
    let reads_kind = |source: &plan::Source| source.metadata.last().is_some_and(|(_, key)| key == ROW_KIND);
    port.output == EdgeOutput::Main && matches!(&node.kind, OperatorKind::Source(source) if reads_kind(source))
}

/// The text hashed into the operator id of a Calc over a source that has an extra row kind column for deletes. That
/// column is left out of the text, so that declaring a primary key on the table does not change operator ids and orphan
/// their state.
fn kinds_shape(calc: &Calc, port: OutputPort, graph: &OperatorGraph, hashes: &[u64]) -> String {
    let schema = &graph.nodes[port.node.0].schema;
    let inputs = inputs_of(port, hashes);
    let kind = schema.len() - 1;
    let mut plain = calc.clone();
    if calc.project.last().is_none_or(|last| last.kind != ExprKind::Column(kind)) {
        plain.filter = plain.filter.and_then(|filter| without(filter, &is_there(schema)));
        return calc_shape(&plain, schema, &inputs);
    }

    // This Calc outputs a changelog. To keep its operator id stable, hash it as if the source had no row kind column:
    // all rows would be insertions, and a second Calc would add the row kind unless all columns are read.
    plain.project.pop();
    let visible = Schema::new(schema.fields[..kind].to_vec());
    if plain.filter.is_none() && plain.project == identity(&visible) {
        plain.project.push(insertion());
        return calc_shape(&plain, schema, &inputs);
    }

    let below = hash_bytes(calc_shape(&plain, schema, &inputs).as_bytes());
    let columns = plain.project.iter().enumerate().map(|(at, expr)| Expr::column(at, expr.ty.clone()));
    let project = columns.chain([insertion()]).collect();
    format!("{} input 0: {below:016x}", Calc { filter: None, project }.identity())
}

/// Removes the leading condition of an AND chain, if it equals `first`.
fn without(filter: Expr, first: &Expr) -> Option<Expr> {
    if filter == *first {
        return None;
    }
    match filter.kind {
        ExprKind::Binary { op: BinaryOp::And, left, right } => Some(match without(*left, first) {
            Some(left) => Expr::binary(BinaryOp::And, left, *right, filter.ty),
            None => *right,
        }),
        kind => Some(Expr { kind, ty: filter.ty }),
    }
}

fn inputs_of(port: OutputPort, hashes: &[u64]) -> String {
    let NodeId(node) = port.node;
    format!(" input 0: {:016x}", hashes[node])
}

/// The text that represents an input in the hash for an operator's id. A source read directly is hashed as if a Calc
/// selected all its columns, so that the id does not change when another query makes that Calc necessary.
fn input(port: OutputPort, graph: &OperatorGraph, hashes: &[u64]) -> String {
    let mut hash = hashes[port.node.0];
    if let Some(schema) = source_of(port, graph) {
        let calc = Calc { filter: None, project: identity(schema) };
        hash = hash_bytes(calc_shape(&calc, schema, &inputs_of(port, hashes)).as_bytes());
    }
    match port.output {
        EdgeOutput::Main => format!("{hash:016x}"),
        output => format!("{hash:016x} {output:?}"),
    }
}

/// The text hashed into the id of a Calc over a source, with columns identified by name instead of position.
fn calc_shape(calc: &Calc, names: &Schema, inputs: &str) -> String {
    in_names(&calc.identity(), names) + inputs
}

/// Formats an expression with its type.
pub fn expression(expr: &Expr) -> String {
    format!("{expr}: {}", expr.ty)
}

/// Replaces the column positions (`$i`) in a formatted expression by the quoted column names.
pub fn in_names(text: &str, schema: &Schema) -> String {
    named(text, |column| Some(format!("`{}`", schema.fields.get(column)?.name)))
}

/// Replaces each `$i` by the name of column i.
pub fn named(text: &str, name: impl Fn(usize) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        let digits: String = rest[at + 1..].chars().take_while(char::is_ascii_digit).collect();
        match digits.parse().ok().and_then(&name) {
            Some(name) => out.push_str(&name),
            None => {
                let _ = write!(out, "${digits}");
            }
        }
        rest = &rest[at + 1 + digits.len()..];
    }
    out + rest
}
