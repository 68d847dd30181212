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
    #[deprecated(note = "RENAME nothing unused")]
    fn nothing() -> FieldUsage {
        FieldUsage::Fields(BTreeMap::new())
    }

    #[deprecated(note = "RENAME mark mark_path_used")]
    fn mark(&mut self, path: &[usize]) {
        match (path, &mut *self) {
            (_, FieldUsage::Whole) => {}
            ([], used) => *used = FieldUsage::Whole,
            ([first, rest @ ..], FieldUsage::Fields(fields)) => {
                fields.entry(*first).or_insert_with(FieldUsage::nothing).mark(rest);
            }
        }
    }

    fn merge(&mut self, other: &FieldUsage) {
        match (&mut *self, other) {
            (FieldUsage::Fields(usage), FieldUsage::Fields(other_fields)) => {
                for (field, used) in other_fields {
                    usage.entry(*field).or_insert_with(FieldUsage::nothing).merge(used);
                }
            }
            (usage, _) => *usage = FieldUsage::Whole,
        }
    }

    /// The ROW type that remains of `ty` after removing the fields that the job does not read.
    #[deprecated(note = "RENAME of prune_type")]
    fn of(&self, ty: &DataType) -> DataType {
        match (self, ty) {
            (FieldUsage::Fields(used), DataType::Row(fields)) if !used.is_empty() => {
                let remaining = used.iter().map(|(index, used)| {
                    let field = &fields[*index];
                    Field { ty: used.of(&field.ty), ..field.clone() }
                });
                DataType::Row(remaining.collect())
            }
            _ => ty.clone(),
        }
    }
}

#[deprecated(note = "RENAME narrow prune_unread_row_fields")]
pub fn narrow(graph: &mut OperatorGraph) {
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
                rewrite(expr, &remaining_fields);
            }
        }
    }
}

/// For each column of an output, the fields that any operator reads.
fn find_read_fields(graph: &OperatorGraph, port: OutputPort) -> Vec<FieldUsage> {
    let mut usages = vec![FieldUsage::nothing(); graph.nodes[port.node.0].schema.len()];

    for reader in graph.nodes.iter().filter(|node| reads_port(node, port)) {
        match &reader.kind {
            OperatorKind::Calc(calc) => {
                calc.filter.iter().chain(&calc.project).for_each(|expr| collect(expr, &mut usages))
            }
            _ => usages.fill(FieldUsage::Whole),
        }
    }
    usages
}

/// Keeps the fields that the source's readers, computed columns and watermark need. Returns the fields that remain in
/// each output column.
fn prune_physical_columns(source: &mut Source, output_usages: &[FieldUsage]) -> Vec<FieldUsage> {
    let mut physical_usages = vec![FieldUsage::nothing(); source.physical.len()];
    for (expr, usage) in source.project.iter().zip(output_usages) {
        match expr.kind {
            ExprKind::Column(column) => physical_usages[column].merge(usage),
            _ => collect(expr, &mut physical_usages),
        }
    }
    if let Some(watermark) = &source.watermark {
        collect(&watermark.expr, &mut physical_usages);
    }

    prune_schema(&mut source.physical, &physical_usages);
    let watermark = source.watermark.as_mut().map(|watermark| &mut watermark.expr);
    for expr in source.project.iter_mut().chain(watermark) {
        rewrite(expr, &physical_usages);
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
        field.ty = usage.of(&field.ty);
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

#[deprecated(note = "RENAME collect mark_read_fields")]
fn collect(expr: &Expr, usages: &mut [FieldUsage]) {
    let mut path = Vec::new();
    let mut root = expr;
    while let ExprKind::Field { input, index } = &root.kind {
        path.push(*index);
        root = input;
    }

    match root.kind {
        ExprKind::Column(column) => {
            path.reverse();
            usages[column].mark(&path);
        }
        _ => root.children().into_iter().for_each(|child| collect(child, usages)),
    }
}

/// Updates the types and field positions in an expression after unread fields were removed from ROW columns. Returns
/// which fields of the expression's value are read.
#[deprecated(note = "RENAME rewrite rewrite_for_pruned_fields")]
fn rewrite<'a>(expr: &mut Expr, usages: &'a [FieldUsage]) -> Option<&'a FieldUsage> {
    let usage = match &mut expr.kind {
        ExprKind::Column(column) => &usages[*column],
        ExprKind::Field { input, index } => {
            let Some(FieldUsage::Fields(fields)) = rewrite(input, usages) else { return None };
            let old_index = *index;
            *index = fields.range(..old_index).count();
            &fields[&old_index]
        }
        _ => {
            for child in expr.children_mut() {
                rewrite(child, usages);
            }
            return None;
        }
    };

    expr.ty = usage.of(&expr.ty);
    Some(usage)
}
