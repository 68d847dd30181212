//! Reduces the ROW columns of a source to the fields that are read: the other fields of a nested record are neither
//! decoded nor passed on. Runs on the finished graph, when all readers are known.

use super::{OperatorGraph, OutputPort};
use ef_proto::connector::{SourceConnector, TableFormat};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan::{EdgeOutput, OperatorKind, Source};
use ef_proto::schema::{DataType, Field};
use std::collections::BTreeMap;

/// Which fields of a (possibly nested) ROW value a job reads.
#[derive(Clone, Debug, PartialEq)]
enum FieldUsage {
    Whole,
    /// Only these fields of a ROW, by position. If empty, nothing is read.
    Fields(BTreeMap<usize, FieldUsage>),
}

impl FieldUsage {
    fn nothing() -> FieldUsage {
        FieldUsage::Fields(BTreeMap::new())
    }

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
            (FieldUsage::Fields(mine), FieldUsage::Fields(others)) => {
                for (field, used) in others {
                    mine.entry(*field).or_insert_with(FieldUsage::nothing).merge(used);
                }
            }
            (mine, _) => *mine = FieldUsage::Whole,
        }
    }

    /// The ROW type that remains of `ty` after removing the fields that the job does not read.
    fn of(&self, ty: &DataType) -> DataType {
        match (self, ty) {
            (FieldUsage::Fields(used), DataType::Row(fields)) if !used.is_empty() => {
                let kept = used.iter().map(|(at, used)| {
                    let field = &fields[*at];
                    Field { ty: used.of(&field.ty), ..field.clone() }
                });
                DataType::Row(kept.collect())
            }
            _ => ty.clone(),
        }
    }
}

pub fn narrow(graph: &mut OperatorGraph) {
    for node in 0..graph.nodes.len() {
        let OperatorKind::Source(source) = &graph.nodes[node].kind else { continue };
        if !takes_part_of_rows(source) {
            continue;
        }
        let readers: Vec<usize> =
            (0..graph.nodes.len()).filter(|reader| reads(graph, *reader).any(|port| port.node.0 == node)).collect();
        let outputs = graph.nodes[node].schema.len();
        let mut used = vec![FieldUsage::nothing(); outputs];
        for reader in &readers {
            match &graph.nodes[*reader].kind {
                OperatorKind::Calc(calc) => {
                    calc.filter.iter().chain(&calc.project).for_each(|expr| collect(expr, &mut used));
                }
                _ => used = vec![FieldUsage::Whole; outputs],
            }
        }
        let mut physical = vec![FieldUsage::nothing(); source.physical.len()];
        for (expr, used) in source.project.iter().zip(&used) {
            match expr.kind {
                ExprKind::Column(column) => physical[column].merge(used),
                _ => collect(expr, &mut physical),
            }
        }
        if let Some(watermark) = &source.watermark {
            collect(&watermark.expr, &mut physical);
        }
        let used: Vec<FieldUsage> = source
            .project
            .iter()
            .map(|expr| match expr.kind {
                ExprKind::Column(column) => physical[column].clone(),
                _ => FieldUsage::Whole,
            })
            .collect();

        let OperatorKind::Source(source) = &mut graph.nodes[node].kind else { continue };
        for (field, used) in source.physical.fields.iter_mut().zip(&physical) {
            field.ty = used.of(&field.ty);
        }
        let watermark = source.watermark.iter_mut().map(|watermark| &mut watermark.expr);
        source.project.iter_mut().chain(watermark).for_each(|expr| {
            rewrite(expr, &physical);
        });
        for (field, used) in graph.nodes[node].schema.fields.iter_mut().zip(&used) {
            field.ty = used.of(&field.ty);
        }
        for reader in readers {
            if let OperatorKind::Calc(calc) = &mut graph.nodes[reader].kind {
                calc.filter.iter_mut().chain(&mut calc.project).for_each(|expr| {
                    rewrite(expr, &used);
                });
            }
        }
    }
}

/// Whether the source can decode a subset of a ROW's fields. This requires a format that finds fields by name, not by position.
fn takes_part_of_rows(source: &Source) -> bool {
    let by_name = match &source.connector {
        SourceConnector::Nexmark(_) => return true,
        SourceConnector::Kafka(kafka) => kafka.key.as_ref().is_none_or(|key| key.is_by_name()),
        _ => true,
    };

    let named = |format: &TableFormat| {
        matches!(
            format,
            TableFormat::Json(_)
                | TableFormat::DebeziumJson(_)
                | TableFormat::CanalJson(_)
                | TableFormat::Protobuf(_)
                | TableFormat::AvroConfluent(_)
                | TableFormat::DebeziumAvro(_)
        )
    };
    by_name && source.format.as_ref().is_some_and(named)
}

fn reads(graph: &OperatorGraph, reader: usize) -> impl Iterator<Item = &OutputPort> {
    graph.nodes[reader].inputs.iter().flatten().filter(|port| port.output == EdgeOutput::Main)
}

fn collect(expr: &Expr, used: &mut [FieldUsage]) {
    let mut path = Vec::new();
    let mut at = expr;
    while let ExprKind::Field { input, index } = &at.kind {
        path.push(*index);
        at = input;
    }

    match at.kind {
        ExprKind::Column(column) => {
            path.reverse();
            used[column].mark(&path);
        }
        _ => at.children().into_iter().for_each(|child| collect(child, used)),
    }
}

/// Updates the types and field positions in an expression after unread fields were removed from ROW columns. Returns
/// which fields of the expression's value are read.
fn rewrite<'a>(expr: &mut Expr, used: &'a [FieldUsage]) -> Option<&'a FieldUsage> {
    let left = match &mut expr.kind {
        ExprKind::Column(column) => &used[*column],
        ExprKind::Field { input, index } => {
            let Some(FieldUsage::Fields(fields)) = rewrite(input, used) else { return None };
            let was = *index;
            *index = fields.range(..was).count();
            &fields[&was]
        }
        _ => {
            for child in expr.children_mut() {
                rewrite(child, used);
            }
            return None;
        }
    };

    expr.ty = left.of(&expr.ty);
    Some(left)
}
