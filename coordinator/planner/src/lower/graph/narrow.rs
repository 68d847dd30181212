//! Reduces the ROW columns of a source to the fields that are read: the other fields of a nested record are neither
//! decoded nor passed on. Runs on the finished graph, when all readers are known.

use super::{GraphNode, OperatorGraph, OutputPort};
use ef_proto::connector::{SourceConnector, TableFormat};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan::{OperatorKind, Source};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;

/// Which fields of a (possibly nested) ROW value a job reads.
#[derive(Clone, Debug, PartialEq)]
enum FieldUsage {
    Whole,
    /// Only these fields of a ROW, by position. If empty, nothing is read.
    Fields(BTreeMap<usize, FieldUsage>),
}

impl FieldUsage {
    fn unused() -> FieldUsage {
        FieldUsage::Fields(BTreeMap::new())
    }

    fn mark_path_used(&mut self, path: &[usize]) {
        match (path, &mut *self) {
            (_, FieldUsage::Whole) => {}
            ([], used) => *used = FieldUsage::Whole,
            ([first, rest @ ..], FieldUsage::Fields(fields)) => {
                fields.entry(*first).or_insert_with(FieldUsage::unused).mark_path_used(rest);
            }
        }
    }

    fn merge(&mut self, other: &FieldUsage) {
        match (&mut *self, other) {
            (FieldUsage::Fields(usage), FieldUsage::Fields(other_fields)) => {
                for (field, used) in other_fields {
                    usage.entry(*field).or_insert_with(FieldUsage::unused).merge(used);
                }
            }
            (usage, _) => *usage = FieldUsage::Whole,
        }
    }

    /// The ROW type that remains of `ty` after removing the fields that the job does not read.
    fn prune_type(&self, ty: &DataType) -> DataType {
        match (self, ty) {
            (FieldUsage::Fields(used), DataType::Row(fields)) if !used.is_empty() => {
                let remaining = used.iter().map(|(index, used)| {
                    let field = &fields[*index];
                    Field { ty: used.prune_type(&field.ty), ..field.clone() }
                });
                DataType::Row(remaining.collect())
            }
            _ => ty.clone(),
        }
    }
}

pub fn prune_unread_row_fields(graph: &mut OperatorGraph) {
    for index in 0..graph.nodes.len() {
        prune_row_fields_of_source(graph, index);
    }
}

/// Does nothing unless the node is a source that can skip fields.
fn prune_row_fields_of_source(graph: &mut OperatorGraph, index: usize) {
    if !matches!(&graph.nodes[index].kind, OperatorKind::Source(source) if can_skip_row_fields(source)) {
        return;
    }

    let port = OutputPort::main(index);
    let read_fields = find_read_fields(graph, port);

    let GraphNode { kind: OperatorKind::Source(source), schema, .. } = &mut graph.nodes[index] else { return };
    let remaining_fields = prune_physical_columns(source, &read_fields);
    prune_schema(schema, &remaining_fields);

    for reader in graph.nodes.iter_mut().filter(|node| reads_port(node, port)) {
        if let OperatorKind::Calc(calc) = &mut reader.kind {
            for expr in calc.filter.iter_mut().chain(&mut calc.project) {
                rewrite_for_pruned_fields(expr, &remaining_fields);
            }
        }
    }
}

/// For each column of an output, the fields that any operator reads.
fn find_read_fields(graph: &OperatorGraph, port: OutputPort) -> Vec<FieldUsage> {
    let mut usages = vec![FieldUsage::unused(); graph.producer(port).schema.len()];

    for reader in graph.nodes.iter().filter(|node| reads_port(node, port)) {
        match &reader.kind {
            OperatorKind::Calc(calc) => {
                calc.filter.iter().chain(&calc.project).for_each(|expr| mark_read_fields(expr, &mut usages))
            }
            // Only a Calc selects fields. Any other reader needs whole columns.
            _ => usages.fill(FieldUsage::Whole),
        }
    }
    usages
}

/// Keeps the fields that the source's readers, computed columns and watermark need. Returns the fields that remain in
/// each output column.
fn prune_physical_columns(source: &mut Source, output_usages: &[FieldUsage]) -> Vec<FieldUsage> {
    let mut physical_usages = vec![FieldUsage::unused(); source.physical.len()];
    for (expr, usage) in source.project.iter().zip(output_usages) {
        match expr.kind {
            ExprKind::Column(column) => physical_usages[column].merge(usage),
            _ => mark_read_fields(expr, &mut physical_usages),
        }
    }
    if let Some(watermark) = &source.watermark {
        mark_read_fields(&watermark.expr, &mut physical_usages);
    }

    prune_schema(&mut source.physical, &physical_usages);
    let watermark = source.watermark.as_mut().map(|watermark| &mut watermark.expr);
    for expr in source.project.iter_mut().chain(watermark) {
        rewrite_for_pruned_fields(expr, &physical_usages);
    }

    source
        .project
        .iter()
        .map(|expr| match expr.kind {
            ExprKind::Column(column) => physical_usages[column].clone(),
            _ => FieldUsage::Whole,
        })
        .collect()
}

fn prune_schema(schema: &mut Schema, usages: &[FieldUsage]) {
    for (field, usage) in schema.fields.iter_mut().zip(usages) {
        field.ty = usage.prune_type(&field.ty);
    }
}

/// Whether the source can decode a subset of a ROW's fields. This requires a format that finds fields by name, not by
/// position.
fn can_skip_row_fields(source: &Source) -> bool {
    let is_key_read_by_name = match &source.connector {
        SourceConnector::Nexmark(_) => return true,
        SourceConnector::Kafka(kafka) => kafka.key.as_ref().is_none_or(|key| key.is_by_name()),
        _ => true,
    };

    is_key_read_by_name && source.format.as_ref().is_some_and(finds_fields_by_name)
}

fn finds_fields_by_name(format: &TableFormat) -> bool {
    matches!(
        format,
        TableFormat::Json(_)
            | TableFormat::DebeziumJson(_)
            | TableFormat::CanalJson(_)
            | TableFormat::Protobuf(_)
            | TableFormat::AvroConfluent(_)
            | TableFormat::DebeziumAvro(_)
    )
}

fn reads_port(node: &GraphNode, port: OutputPort) -> bool {
    node.inputs.iter().any(|ports| ports.contains(&port))
}

fn mark_read_fields(expr: &Expr, usages: &mut [FieldUsage]) {
    let mut path = Vec::new();
    let mut root = expr;
    while let ExprKind::Field { input, index } = &root.kind {
        path.push(*index);
        root = input;
    }

    match root.kind {
        ExprKind::Column(column) => {
            path.reverse();
            usages[column].mark_path_used(&path);
        }
        _ => root.children().into_iter().for_each(|child| mark_read_fields(child, usages)),
    }
}

/// Updates the types and field positions in an expression after unread fields were removed from ROW columns. Returns
/// which fields of the expression's value are read.
fn rewrite_for_pruned_fields<'a>(expr: &mut Expr, usages: &'a [FieldUsage]) -> Option<&'a FieldUsage> {
    let usage = match &mut expr.kind {
        ExprKind::Column(column) => &usages[*column],
        ExprKind::Field { input, index } => {
            let Some(FieldUsage::Fields(fields)) = rewrite_for_pruned_fields(input, usages) else { return None };
            let old_index = *index;
            // The new position is the number of remaining fields before this one.
            *index = fields.range(..old_index).count();
            &fields[&old_index]
        }
        _ => {
            for child in expr.children_mut() {
                rewrite_for_pruned_fields(child, usages);
            }
            return None;
        }
    };

    expr.ty = usage.prune_type(&expr.ty);
    Some(usage)
}
