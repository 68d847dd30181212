//! Operator ids: a hash of what an operator does and of its inputs. A savepoint identifies operators by them, so they
//! must survive the most frequent changes: parallelism, SET options, other INSERTs in the file.
//!
//! The string that is hashed is called the operator's *signature*.
//!
//! A source is identified by its table, because the columns that are read depend on other queries, and a sink by
//! its table. Columns of a source are identified by name, not by position.

use super::columns::{identity, insertion, is_there};
use super::{GraphNode, NodeId, OperatorGraph, OutputPort};
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{Calc, DescribeOperator, EdgeOutput, OperatorKind};
use ef_proto::schema::Schema;
use std::collections::HashMap;
use std::fmt::Write;

/// The operator id of each node of the graph, in node order.
#[deprecated(note = "RENAME ids compute_operator_ids")]
pub fn ids(graph: &OperatorGraph) -> Vec<OperatorId> {
    let mut node_hashes: Vec<u64> = Vec::with_capacity(graph.nodes.len());
    let mut occurrences: HashMap<u64, u32> = HashMap::new();
    for node in &graph.nodes {
        let hash = hash_bytes(shape(node, graph, &node_hashes).as_bytes());
        // Number operators with the same hash, as in a UNION of a table with itself, so that their ids differ.
        let count = occurrences.entry(hash).or_insert(0);
        *count += 1;
        node_hashes.push(if *count == 1 { hash } else { derived(OperatorId(hash), &format!("occurrence {count}")).0 });
    }
    node_hashes.into_iter().map(OperatorId).collect()
}

/// The id of an operator that belongs to another one, such as the local phase of an aggregate.
#[deprecated(note = "RENAME derived derive_id")]
pub fn derived(owner: OperatorId, role: &str) -> OperatorId {
    OperatorId(hash_bytes(format!("{role} of {owner}").as_bytes()))
}

#[deprecated(note = "RENAME shape format_node_signature")]
fn shape(node: &GraphNode, graph: &OperatorGraph, node_hashes: &[u64]) -> String {
    if let OperatorKind::Calc(calc) = &node.kind
        && let [port] = node.inputs[0].as_slice()
    {
        if has_row_kind(*port, graph) {
            return kinds_shape(calc, *port, graph, node_hashes);
        }
        if let Some(schema) = source_of(*port, graph) {
            return calc_shape(calc, schema, &inputs_of(*port, node_hashes));
        }
    }

    let mut signature = node.kind.about().identity();
    // A join that holds rows back has other state than one that emits them at once, and a job may have both.
    if matches!(&node.kind, OperatorKind::Join(join) if join.awaits_horizon()) {
        signature.push_str(" after the horizon");
    }

    // The id of a sink does not depend on its inputs.
    if matches!(node.kind, OperatorKind::Sink(_)) {
        return signature;
    }

    for (index, ports) in node.inputs.iter().enumerate() {
        let mut port_signatures: Vec<String> = ports.iter().map(|port| input(*port, graph, node_hashes)).collect();
        port_signatures.sort();
        let _ = write!(signature, " input {index}: {}", port_signatures.join(" "));
    }
    signature
}

#[deprecated(note = "RENAME source_of find_source_schema")]
fn source_of(port: OutputPort, graph: &OperatorGraph) -> Option<&Schema> {
    let node = &graph.nodes[port.node.0];
    (port.output == EdgeOutput::Main && matches!(node.kind, OperatorKind::Source(_))).then_some(&node.schema)
}

/// Whether the last column of a source marks deleted rows.
#[deprecated(note = "RENAME has_row_kind is_source_with_row_kind")]
fn has_row_kind(port: OutputPort, graph: &OperatorGraph) -> bool {
    let OperatorKind::Source(source) = &graph.nodes[port.node.0].kind else { return false };
    port.output == EdgeOutput::Main && source.metadata.last().is_some_and(|(_, key)| key == ROW_KIND)
}

/// The text hashed into the operator id of a Calc over a source that has an extra row kind column for deletes. That
/// column is left out of the text, so that declaring a primary key on the table does not change operator ids and orphan
/// their state.
#[deprecated(note = "RENAME kinds_shape format_calc_signature_without_row_kind")]
fn kinds_shape(calc: &Calc, port: OutputPort, graph: &OperatorGraph, node_hashes: &[u64]) -> String {
    let schema = &graph.nodes[port.node.0].schema;
    let inputs = inputs_of(port, node_hashes);
    let row_kind_column = schema.len() - 1;
    let mut stripped = calc.clone();
    if calc.project.last().is_none_or(|last| last.kind != ExprKind::Column(row_kind_column)) {
        stripped.filter = stripped.filter.and_then(|filter| without(filter, &is_there(schema)));
        return calc_shape(&stripped, schema, &inputs);
    }

    // This Calc outputs a changelog. To keep its operator id stable, hash it as if the source had no row kind column:
    // all rows would be insertions, and a second Calc would add the row kind unless all columns are read.
    stripped.project.pop();
    let data_columns = Schema::new(schema.fields[..row_kind_column].to_vec());
    if stripped.filter.is_none() && stripped.project == identity(&data_columns) {
        stripped.project.push(insertion());
        return calc_shape(&stripped, schema, &inputs);
    }

    let input_hash = hash_bytes(calc_shape(&stripped, schema, &inputs).as_bytes());
    let columns = stripped.project.iter().enumerate().map(|(index, expr)| Expr::column(index, expr.ty.clone()));
    let project = columns.chain([insertion()]).collect();
    format!("{} input 0: {input_hash:016x}", Calc { filter: None, project }.identity())
}

/// Removes the leading condition of an AND chain, if it equals `first`.
#[deprecated(note = "RENAME without remove_first_condition")]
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

#[deprecated(note = "RENAME inputs_of format_input_hash")]
fn inputs_of(port: OutputPort, node_hashes: &[u64]) -> String {
    let NodeId(node) = port.node;
    format!(" input 0: {:016x}", node_hashes[node])
}

/// The text that represents an input in the hash for an operator's id. A source read directly is hashed as if a Calc
/// selected all its columns, so that the id does not change when another query makes that Calc necessary.
#[deprecated(note = "RENAME input format_port_signature")]
fn input(port: OutputPort, graph: &OperatorGraph, node_hashes: &[u64]) -> String {
    let mut hash = node_hashes[port.node.0];
    if let Some(schema) = source_of(port, graph) {
        let calc = Calc { filter: None, project: identity(schema) };
        hash = hash_bytes(calc_shape(&calc, schema, &inputs_of(port, node_hashes)).as_bytes());
    }
    match port.output {
        EdgeOutput::Main => format!("{hash:016x}"),
        output => format!("{hash:016x} {output:?}"),
    }
}

/// The text hashed into the id of a Calc over a source, with columns identified by name instead of position.
#[deprecated(note = "RENAME calc_shape format_calc_signature")]
fn calc_shape(calc: &Calc, source_schema: &Schema, inputs: &str) -> String {
    in_names(&calc.identity(), source_schema) + inputs
}

/// Formats an expression with its type.
#[deprecated(note = "RENAME expression format_expr_with_type")]
pub fn expression(expr: &Expr) -> String {
    format!("{expr}: {}", expr.ty)
}

/// Replaces the column positions (`$i`) in a formatted expression by the quoted column names.
#[deprecated(note = "RENAME in_names replace_positions_with_field_names")]
pub fn in_names(formatted: &str, schema: &Schema) -> String {
    named(formatted, |column| Some(format!("`{}`", schema.fields.get(column)?.name)))
}

/// Replaces each `$i` by the name of column i.
#[deprecated(note = "RENAME named replace_positions_with_names")]
pub fn named(formatted: &str, column_name: impl Fn(usize) -> Option<String>) -> String {
    let mut replaced = String::with_capacity(formatted.len());
    let mut rest = formatted;

    while let Some((before, after)) = rest.split_once('$') {
        replaced.push_str(before);
        let digits: String = after.chars().take_while(char::is_ascii_digit).collect();
        match digits.parse().ok().and_then(&column_name) {
            Some(name) => replaced.push_str(&name),
            None => {
                let _ = write!(replaced, "${digits}");
            }
        }
        rest = &after[digits.len()..];
    }
    replaced + rest
}
