//! Computes what each operator's output reveals of the job's tables, so that images can be kept from leaving their
//! tier. Data can leak through a column's value, or through the *conditions* that decide whether a row exists.
//!
//! Each dependency on a table has a derivation, in the order `Exact`, `Whole`, `Cropped`, `Piece`, `Influence`.
//! `derive_dependencies(d)` raises a value's dependencies to at least `d`. `influences_beyond(d)` drops those up to
//! `d` as harmless: counting whole or cropped images reveals nothing about them.

use super::expressions::ExpressionTracer;
use super::value::Derivation::{Cropped, Exact, Influence, Piece, Whole};
use super::value::{Dependency, ValueId, ValueLineage};
use crate::lower::graph::{GraphNode, OperatorGraph, OutputPort, find_image_argument};
use crate::text::error::PlannerError;
use ef_proto::plan::{
    AggregateCall, AggregateFunction, ArrayAggregate, Calc, ColumnOrigin, EdgeOutput, InputDistribution, LookupJoin,
    LookupKeyValue, OperatorKind, PatternItemKind, Source, error_schema,
};
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeSet;

/// The origin of the rows of one output.
#[derive(Clone, Debug, Default)]
pub struct RowLineage {
    pub columns: Vec<ValueLineage>,
    /// What decides whether a row exists. `WHERE byte = n` would turn `n` into a copy of the byte.
    pub conditions: BTreeSet<Dependency>,
}

impl RowLineage {
    pub fn list_column_dependencies(&self) -> impl Iterator<Item = &Dependency> {
        self.columns.iter().flat_map(|column| &column.dependencies)
    }
}

/// The origin of the rows of each operator.
pub struct JobLineage<'a> {
    pub graph: &'a OperatorGraph,
    pub tracer: ExpressionTracer,
    pub outputs: Vec<RowLineage>,
}

impl<'a> JobLineage<'a> {
    pub fn trace_graph(graph: &'a OperatorGraph) -> Result<JobLineage<'a>, PlannerError> {
        let mut lineage = JobLineage { graph, tracer: ExpressionTracer::default(), outputs: Vec::new() };
        for node in &graph.nodes {
            let output = lineage.trace_node(node)?;
            lineage.outputs.push(output);
        }
        Ok(lineage)
    }

    pub fn port_lineage(&self, port: OutputPort) -> RowLineage {
        let node = &self.graph.nodes[port.node.0];
        match port.output {
            EdgeOutput::Main => self.outputs[port.node.0].clone(),
            EdgeOutput::Late => self.input_lineage(node, 0),
            EdgeOutput::Errors => self.trace_error_output(node),
        }
    }

    pub fn input_lineage(&self, node: &GraphNode, input: usize) -> RowLineage {
        let mut branches: Vec<RowLineage> = node.inputs[input].iter().map(|port| self.port_lineage(*port)).collect();
        if branches.len() == 1 {
            return branches.remove(0);
        }

        let mut merged = RowLineage::default();
        for column in 0..branches.iter().map(|branch| branch.columns.len()).max().unwrap_or(0) {
            let values: Vec<_> = branches.iter().filter_map(|branch| branch.columns.get(column)).collect();
            merged.columns.push(ValueLineage::merge_branches(&values));
        }
        merged.conditions.extend(branches.into_iter().flat_map(|branch| branch.conditions));
        merged
    }

    pub fn input_lineages(&self, node: &GraphNode) -> Vec<RowLineage> {
        (0..node.inputs.len()).map(|input| self.input_lineage(node, input)).collect()
    }

    /// A bad row and its error may quote all of the record, including columns that the job does not read.
    fn trace_error_output(&self, node: &GraphNode) -> RowLineage {
        let inputs = self.input_lineages(node);
        let quoted = match &node.kind {
            // The format `image` leaves a bad image out of its bad row.
            OperatorKind::Source(_) if node.kind.reads_images() => Vec::new(),
            OperatorKind::Source(source) => ValueLineage::from_whole_record(&source.table).derive_dependencies(Piece),
            _ => inputs
                .iter()
                .flat_map(|input| &input.columns)
                .flat_map(|column| column.derive_dependencies(Piece))
                .collect(),
        };

        let mut columns = Vec::new();
        for field in error_schema().fields {
            let dependencies = if field.name == "raw" || field.name == "error" { quoted.clone() } else { Vec::new() };
            columns.push(ValueLineage::new(ValueId::new(field.name), dependencies));
        }
        RowLineage { columns, conditions: inputs.into_iter().flat_map(|input| input.conditions).collect() }
    }

    fn trace_node(&mut self, node: &GraphNode) -> Result<RowLineage, PlannerError> {
        let mut inputs = self.input_lineages(node);
        // Equal ids mean equal values. In a self-join, the same column differs between the sides, so the right gets new
        // ids.
        if let Some(right) = inputs.get_mut(1) {
            let row = self.tracer.create_id();
            right.columns.iter_mut().for_each(|column| column.rederive_ids_for_row(row));
        }

        let mut output = match &node.kind {
            OperatorKind::Source(source) => self.trace_source(source),
            OperatorKind::Calc(calc) => self.trace_calc(calc, &inputs[0].columns),
            OperatorKind::LookupJoin(join) => self.trace_lookup(join, &inputs[0].columns),
            OperatorKind::Unnest(unnest) => {
                let array = &inputs[0].columns[unnest.column];
                let items = self.trace_array_items(node, array, unnest.column);
                let columns = [&inputs[0].columns[..unnest.column], &items].concat();
                RowLineage { columns, conditions: array.influences_beyond(Cropped).into_iter().collect() }
            }
            OperatorKind::ArrayAggregate(aggregate) => self.trace_array_aggregate(node, aggregate, &inputs[0].columns),
            _ => RowLineage {
                columns: self.trace_columns(node, &inputs)?,
                conditions: self.trace_conditions(node, &inputs),
            },
        };

        // The remaining columns, UNNEST's ordinality and the row kind, depend on no table.
        while output.columns.len() < node.schema.len() {
            output.columns.push(ValueLineage::new(self.tracer.create_id(), []));
        }
        output.conditions.extend(inputs.into_iter().flat_map(|input| input.conditions));
        Ok(output)
    }

    fn trace_source(&mut self, source: &Source) -> RowLineage {
        let physical = trace_table_columns(&source.table, &source.physical);
        let watermark = source.watermark.as_ref().map(|watermark| self.tracer.trace_expr(&watermark.expr, &physical));

        let columns = self.tracer.trace_exprs(&source.project, &physical);
        RowLineage { columns, conditions: watermark.unwrap_or_default().dependencies }
    }

    fn trace_calc(&mut self, calc: &Calc, input: &[ValueLineage]) -> RowLineage {
        let filter = calc.filter.as_ref().map(|filter| self.tracer.trace_expr(filter, input));
        let columns = self.tracer.trace_exprs(&calc.project, input);
        RowLineage { columns, conditions: filter.unwrap_or_default().dependencies }
    }

    fn trace_lookup(&mut self, join: &LookupJoin, input: &[ValueLineage]) -> RowLineage {
        let mut columns = if join.takes_changelog() { without_row_kind(input) } else { input }.to_vec();
        let row = self.tracer.create_id();
        for mut table_column in trace_table_columns(&join.table, &join.right) {
            table_column.rederive_ids_for_row(row);
            columns.push(table_column);
        }

        let filter = join.filter.as_ref().map(|filter| self.tracer.trace_expr(filter, &columns));
        let mut conditions = filter.unwrap_or_default().dependencies;
        conditions.extend(list_key_columns(join).flat_map(|key| input[key].derive_dependencies(Influence)));
        RowLineage { columns, conditions }
    }

    /// The columns of the items of `array`, which is the input column `column`.
    fn trace_array_items(&mut self, node: &GraphNode, array: &ValueLineage, column: usize) -> Vec<ValueLineage> {
        let items = match &self.graph.schema(node.inputs[0][0]).fields[column].ty {
            DataType::Array(item) if let DataType::Row(fields) = item.as_ref() => fields
                .iter()
                .enumerate()
                .map(|(index, field)| (array.dependencies_at_path(&[index.to_string()], Whole), field.ty.clone()))
                .collect(),
            DataType::Array(item) => vec![(array.derive_dependencies(Exact), (**item).clone())],
            DataType::Map(key, value) => {
                [key, value].map(|ty| (array.derive_dependencies(Whole), (**ty).clone())).into()
            }
            _ => Vec::new(),
        };

        items
            .into_iter()
            .map(|(item, ty)| ValueLineage::new(self.tracer.create_id(), item).limit_to_what_type_can_hold(&ty))
            .collect()
    }

    fn trace_array_aggregate(
        &mut self,
        node: &GraphNode,
        aggregate: &ArrayAggregate,
        input: &[ValueLineage],
    ) -> RowLineage {
        // The input has `passed` forwarded columns, then the other columns that the calls read, then the array.
        let array = aggregate.array_column(input.len());
        let items = self.trace_array_items(node, &input[array], array);
        let arguments = self.trace_calc(&aggregate.items, &[&input[aggregate.passed..array], &items].concat());

        let mut columns = input[..aggregate.passed].to_vec();
        for call in &aggregate.aggregates {
            let mut result = self.trace_aggregate(call, &arguments.columns);
            result.dependencies.extend(arguments.conditions.clone());
            result.dependencies.extend(input[array].influences_beyond(Cropped));
            columns.push(result);
        }
        RowLineage { columns, conditions: BTreeSet::new() }
    }

    fn trace_aggregate(&mut self, call: &AggregateCall, input: &[ValueLineage]) -> ValueLineage {
        let is_user_defined = call.own.is_some();
        let mut dependencies = match call.arg {
            Some(arg) if call.function == AggregateFunction::Count => input[arg].influences_beyond(Cropped),
            Some(arg) => input[arg].derive_dependencies(if is_user_defined { Piece } else { Whole }),
            None => Vec::new(),
        };
        dependencies.extend(call.filter.iter().flat_map(|filter| input[*filter].derive_dependencies(Influence)));

        ValueLineage::new(self.tracer.create_id(), dependencies).limit_to_what_type_can_hold(&call.ty)
    }

    /// The output of an operator that describes the origins of its columns itself.
    fn trace_columns(&mut self, node: &GraphNode, inputs: &[RowLineage]) -> Result<Vec<ValueLineage>, PlannerError> {
        let first_input = &inputs[0].columns;
        let image = find_image_argument(&node.kind).map(|column| &first_input[column]);
        self.tracer.images.extend(image.into_iter().flat_map(ValueLineage::list_contained_parts));

        let mut columns = Vec::new();
        for column in self.graph.describe_output_columns(node)? {
            let id = self.tracer.create_id();
            columns.push(match (column.origin, image) {
                (ColumnOrigin::Input(input, index) | ColumnOrigin::Outer(input, index), _) => {
                    inputs[input].columns[index].clone()
                }
                // The outputs of an image model may leave the tier, so they get no dependencies.
                (ColumnOrigin::Made(..), Some(image)) => {
                    ValueLineage { detected_in: Some(image.id), ..ValueLineage::new(id, []) }
                }
                (ColumnOrigin::Made(operands, _), None) => {
                    let derivation = match node.kind {
                        OperatorKind::Predict(_) | OperatorKind::Score(_) | OperatorKind::Learn(_) => Influence,
                        _ => Piece,
                    };
                    ValueLineage::new(
                        id,
                        operands.iter().flat_map(|index| first_input[*index].derive_dependencies(derivation)),
                    )
                    .limit_to_what_type_can_hold(&column.ty)
                }
            });
        }

        if let Some((keys, calls)) = node.kind.grouped() {
            for (column, call) in columns[keys.len()..].iter_mut().zip(calls) {
                *column = self.trace_aggregate(call, first_input);
            }
        }

        // A generated row may combine the values of several input rows.
        if node.kind.fills_gaps() {
            columns.iter_mut().for_each(|column| column.rederive_ids_for_row(self.tracer.create_id()));
        }
        Ok(columns)
    }

    /// What decides which rows the operator emits: its keys, the columns that it compares, and its expressions.
    fn trace_conditions(&mut self, node: &GraphNode, inputs: &[RowLineage]) -> BTreeSet<Dependency> {
        let mut conditions = BTreeSet::new();
        if find_image_argument(&node.kind).is_some() {
            return conditions;
        }

        // Assume that the operator uses every number that depends on a table, as a time, a rank or a filter.
        for (input, requirement) in inputs.iter().zip(node.kind.about().facts().inputs) {
            conditions.extend(input.columns.iter().flat_map(|column| column.influences_beyond(Piece)));
            if let InputDistribution::ByKey(keys) = requirement.rows {
                conditions.extend(keys.iter().flat_map(|key| input.columns[*key].influences_beyond(Whole)));
            }
        }

        for value in list_compared_values(&node.kind, inputs) {
            conditions.extend(value.derive_dependencies(Influence));
        }

        let operands = self.trace_expression_operands(node, inputs);
        // An operator lists its expressions only for mutation, hence the clone.
        for expr in node.kind.clone().about_mut().expressions() {
            conditions.extend(self.tracer.trace_expr(expr, &operands).derive_dependencies(Influence));
        }
        conditions
    }

    /// What the operator's expressions read: the joined row, the items of a MATCH_RECOGNIZE, or else the input row.
    fn trace_expression_operands(&mut self, node: &GraphNode, inputs: &[RowLineage]) -> Vec<ValueLineage> {
        let first_input = inputs[0].columns.as_slice();
        if let [_, right, ..] = inputs {
            let left_port = node.inputs[0][0];
            let is_left_changelog = self.graph.nodes[left_port.node.0].changelog;
            let left = if is_left_changelog { without_row_kind(first_input) } else { first_input };
            return [left, right.columns.as_slice()].concat();
        }

        let OperatorKind::Match(pattern) = &node.kind else { return first_input.to_vec() };
        pattern
            .items
            .iter()
            .map(|item| match &item.kind {
                PatternItemKind::First(picked) | PatternItemKind::Last(picked) => first_input[picked.column].clone(),
                PatternItemKind::Aggregate(call) => self.trace_aggregate(call, first_input),
            })
            .collect()
    }
}

/// The operator's sort columns, pattern columns or equi-join keys.
fn list_compared_values<'a>(kind: &OperatorKind, inputs: &'a [RowLineage]) -> Vec<&'a ValueLineage> {
    let first_input = &inputs[0].columns;
    match kind {
        OperatorKind::TopN(top) if top.time.is_none() => {
            top.order.iter().map(|order| &first_input[order.column]).collect()
        }
        OperatorKind::Sort(sort) => sort.order.iter().map(|order| &first_input[order.column]).collect(),
        OperatorKind::Process(process) => process.inputs.iter().map(|column| &first_input[*column]).collect(),
        OperatorKind::Match(pattern) => pattern.columns().map(|column| &first_input[column]).collect(),
        _ => {
            let join_keys = kind.pairs();
            join_keys.iter().flat_map(|(left, right)| [&first_input[*left], &inputs[1].columns[*right]]).collect()
        }
    }
}

/// The row kind is the last column of a changelog.
fn without_row_kind(changelog_columns: &[ValueLineage]) -> &[ValueLineage] {
    &changelog_columns[..changelog_columns.len() - 1]
}

pub fn trace_table_columns(table: &str, schema: &Schema) -> Vec<ValueLineage> {
    schema.fields.iter().map(|field| ValueLineage::from_table_path(table, vec![field.name.clone()])).collect()
}

pub fn list_key_columns(join: &LookupJoin) -> impl Iterator<Item = usize> {
    join.keys.iter().filter_map(|key| match key.value {
        LookupKeyValue::Column(column) => Some(column),
        LookupKeyValue::Constant(_) => None,
    })
}

/// The input columns whose values an aggregate stores: its keys, and all arguments except those of a plain COUNT.
pub fn list_stored_columns(keys: &[usize], calls: &[AggregateCall]) -> Vec<usize> {
    let stored = calls.iter().filter(|call| call.function != AggregateFunction::Count || call.distinct);
    keys.iter().copied().chain(stored.filter_map(|call| call.arg)).collect()
}
