//! Follows rows from their tables through a job's operators, and names each column by how it was computed.
//!
//! For `SELECT price * 2 AS p FROM orders WHERE paid`, the *lineage* has the origin `orders`, the filter `paid`, and
//! one column that is named after `price * 2`, whatever its alias or position. A union has a lineage for each branch.
//!
//! [`super::meaning`] describes each operator's state with these names (a [`StateMeaning`], whose `what` describes the
//! operator itself), so that an edited job can find the state that still fits. The names are only compared, never
//! parsed. Checkpoints store them, so their wording must not change.

use super::wording::{self, UdfVersions, describe_expr, hash_if_too_long};
use super::{GraphNode, LEFT_INPUT, OperatorGraph, OutputPort, RIGHT_INPUT};
use ef_proto::expr::Expr;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{
    AggregateCall, AggregationPhase, ArrayAggregate, Calc, EdgeOutput, JoinKind, OperatorKind, TemporalJoin, Unnest,
    error_schema,
};
use ef_proto::schema::{Field, Schema};
use ef_proto::state_transfer::{InputLineage, StateMeaning};
use std::collections::BTreeSet;

/// Maximum number of distinct row lineages (paths from a table) that are tracked for one operator.
const LINEAGES_MAX: usize = 256;

/// The lineage of the rows that come from one table or operator: how their columns were computed, and which filters
/// they have passed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowLineage {
    /// The table that the rows come from, and the operators that have combined or repeated them.
    pub origin: String,
    pub columns: Vec<String>,
    pub filters: BTreeSet<String>,
    /// The filters applied since the last stateful operator.
    pub recent_filters: BTreeSet<String>,
    /// The nearest upstream stateful operator.
    pub last_stateful: Option<OperatorId>,
    /// The origin before stateless operators repeated the rows, if any did.
    pub repeated_from: Option<String>,
}

impl RowLineage {
    fn new(origin: String, columns: Vec<String>) -> RowLineage {
        RowLineage {
            origin,
            columns,
            filters: BTreeSet::new(),
            recent_filters: BTreeSet::new(),
            last_stateful: None,
            repeated_from: None,
        }
    }

    /// Describes an operator's output only by its origin, when it is unknown how the columns were computed.
    fn with_positional_columns(origin: String, node: &GraphNode, id: OperatorId) -> RowLineage {
        let columns = (0..node.schema.len()).map(|index| format!("c{index}")).collect();
        RowLineage { last_stateful: node.kind.has_state().then_some(id), ..RowLineage::new(origin, columns) }
    }

    pub fn column_name(&self, index: usize) -> String {
        self.columns.get(index).cloned().unwrap_or_default()
    }

    fn add_filter(&mut self, filter: String) {
        self.filters.insert(filter.clone());
        self.recent_filters.insert(filter);
    }

    /// Gives the rows a new origin, because a stateless operator repeats them as `description` states.
    fn record_repetition(&mut self, description: &str) {
        let origin = hash_if_too_long(format!("{description} of {}", self.origin));
        let previous = std::mem::replace(&mut self.origin, origin);
        self.repeated_from.get_or_insert(previous);
    }

    fn apply_calc(&mut self, calc: &Calc, is_changelog: bool) {
        let udf_versions = UdfVersions::for_stream(is_changelog);

        for condition in calc.filter.iter().flat_map(wording::split_conjunction) {
            self.add_filter(describe_expr(condition, &self.columns, udf_versions));
        }
        self.columns = calc.project.iter().map(|expr| describe_expr(expr, &self.columns, udf_versions)).collect();
    }

    fn apply_unnest(&mut self, unnest: &Unnest, output: &Schema) {
        let array = self.column_name(unnest.column);
        self.record_repetition(&format!("items of {array} outer {}", unnest.outer));

        self.columns.truncate(unnest.column);
        for (index, field) in output.fields.iter().skip(unnest.column).enumerate() {
            self.columns.push(hash_if_too_long(format!("item {index} {} of {array}", field.name)));
        }
    }

    fn apply_array_aggregate(&mut self, aggregate: &ArrayAggregate, node: &GraphNode) {
        let forwarded_count = aggregate.passed;
        let consumed = self.columns.split_off(forwarded_count);
        let description = format!("{} of {consumed:?}", node.kind.about().identity());

        for index in 0..node.schema.len() - forwarded_count {
            self.columns.push(hash_if_too_long(format!("{index} {description}")));
        }
    }

    /// A broadcast join stores none of the stream's rows. It adds columns to them, as a lookup does.
    fn apply_broadcast_join(&mut self, join: &TemporalJoin, table: &[RowLineage], output: &Schema) {
        let table_origins: BTreeSet<&String> = table.iter().map(|lineage| &lineage.origin).collect();
        let table_filters: BTreeSet<_> = table.iter().map(|lineage| &lineage.filters).collect();
        let table_columns = merge_column_names(table);

        let keys: BTreeSet<_> =
            join.keys.iter().map(|(left, right)| (&self.columns[*left], &table_columns[*right])).collect();
        let lookup = hash_if_too_long(format!("{table_origins:?} on {keys:?}"));
        self.columns.extend(table_columns.iter().map(|column| hash_if_too_long(format!("{column} of {lookup}"))));
        self.columns.truncate(output.len());

        let udf_versions = UdfVersions::Ignored;
        let condition = join.filter.as_ref().map(|filter| describe_expr(filter, &self.columns, udf_versions));
        self.add_filter(hash_if_too_long(format!("outer {} {lookup} {table_filters:?} {condition:?}", join.outer)));
    }

    /// For an operator that has state but stores no rows, and only appends columns, such as a model learner. The new
    /// columns are named after its `description` alone.
    fn apply_column_appender(&mut self, node: &GraphNode, description: &str) {
        match node.kind {
            OperatorKind::Track(_) => self.origin = hash_if_too_long(format!("{description} of {}", self.origin)),
            // The operator for time-series aggregates first appends a flag that marks its input rows.
            OperatorKind::Figures(_) => self.columns.push(wording::IS_INPUT_ROW.into()),
            _ => {}
        }

        for field in node.schema.fields.iter().skip(self.columns.len()) {
            self.columns.push(hash_if_too_long(format!("{} of {description}", field.name)));
        }
    }

    fn apply_stateless_operator(&mut self, node: &GraphNode) {
        let description = node.kind.about().added(&rename_leading_fields(&node.schema, &self.columns));

        match &node.kind {
            // The windows decide how often a row is repeated, also if no later operator reads their bounds.
            OperatorKind::WindowAssign(_) => self.record_repetition(&description),
            OperatorKind::LookupJoin(join) => {
                let inner = if join.kind == JoinKind::Inner { "inner" } else { "" };
                let filter = join.filter.as_ref().map(Expr::to_string).unwrap_or_default();
                self.add_filter(hash_if_too_long(format!("{inner} {description} {filter}")));
            }
            _ => {}
        }

        for field in node.schema.fields.iter().skip(self.columns.len()) {
            let subscript = wording::model_output_subscript(&node.kind, field);
            self.columns.push(hash_if_too_long(format!("{description} {}{subscript}", field.name)));
        }
    }

    /// For a stateful operator with a single input. Its results are new rows, so they get a new origin.
    fn apply_stateful_operator(&mut self, node: &GraphNode, id: OperatorId, meaning: &StateMeaning) {
        if meaning.is_updated {
            self.columns.pop(); // drop the row kind column
        }

        let forwards_input = matches!(node.kind, OperatorKind::TopN(_) | OperatorKind::Over(_));
        let (keys, calls) = node.kind.grouped().unwrap_or_default();
        let mut columns = if forwards_input { self.columns.clone() } else { Vec::new() };
        columns.extend(keys.iter().map(|key| self.column_name(*key)));
        columns.extend(calls.iter().map(|call| hash_if_too_long(format_aggregate_call(call, &self.columns))));
        if let OperatorKind::Process(process) = &node.kind {
            // A new module may add or reorder results, so they are not named by their positions.
            let results = process.results.fields.iter();
            columns.extend(process.keys.iter().map(|key| self.column_name(*key)));
            columns.extend(
                results.map(|field| hash_if_too_long(format!("{} {} of {}", field.name, field.ty, process.uid))),
            );
        }
        self.columns = columns;
        self.append_result_columns(node, &meaning.what);

        let input = meaning.inputs.get(&self.origin).cloned().unwrap_or_default();
        self.origin = hash_if_too_long(format!(
            "{} by {} of {}",
            meaning.what,
            format_fixed_columns(meaning, &input),
            self.origin
        ));
        self.recent_filters.clear();
        self.last_stateful = Some(id);
        self.repeated_from = None;
    }

    /// Names the operator's output columns that have no name yet.
    fn append_result_columns(&mut self, node: &GraphNode, description: &str) {
        let unnamed_count = node.schema.len().saturating_sub(self.columns.len());
        self.columns
            .extend((0..unnamed_count).map(|index| hash_if_too_long(format!("result {index} of {description}"))));
    }

    /// Replaces the positional names of a join's output columns, as far as `meaning` lists them as stored columns.
    fn rename_join_columns(&mut self, node: &GraphNode, meaning: &StateMeaning, side_origins: [&String; 2]) {
        for (column, name) in self.columns.iter_mut().zip(name_stored_join_columns(meaning, side_origins)) {
            *column = name;
        }

        // The row kind gets an empty name, because its position changes with the number of columns.
        if node.changelog
            && let Some(row_kind) = self.columns.last_mut()
        {
            row_kind.clear();
        }
    }
}

/// Follows the rows of a job's tables through its operators, in the graph's order.
pub struct LineageTracer<'a> {
    graph: &'a OperatorGraph,
    ids: &'a [OperatorId],
    /// The row lineages of the output of each operator visited so far.
    outputs: Vec<Vec<RowLineage>>,
}

impl<'a> LineageTracer<'a> {
    pub fn new(graph: &'a OperatorGraph, ids: &'a [OperatorId]) -> LineageTracer<'a> {
        LineageTracer { graph, ids, outputs: Vec::new() }
    }

    /// Records the lineages of the next node's output. `meaning` describes the node's state, if it has any.
    pub fn trace_next_node(&mut self, node: &GraphNode, meaning: Option<&StateMeaning>) {
        let id = self.ids[self.outputs.len()];
        let mut lineages = self.derive_output_lineages(node, id, meaning);
        lineages.sort();
        lineages.dedup();

        // Joins of unions multiply lineages. Beyond the limit, identify the rows by the operator's id alone.
        if lineages.len() > LINEAGES_MAX {
            lineages = vec![RowLineage::with_positional_columns(id.to_string(), node, id)];
        }
        self.outputs.push(lineages);
    }

    pub fn list_lineages(&self, ports: &[OutputPort]) -> Vec<RowLineage> {
        let mut lineages = Vec::new();
        for port in ports {
            match port.output {
                EdgeOutput::Main => lineages.extend_from_slice(&self.outputs[port.node.0]),
                EdgeOutput::Late => {
                    for input in self.list_lineages(&self.graph.producer(*port).inputs[0]) {
                        lineages.push(RowLineage { origin: format!("late rows of {}", input.origin), ..input });
                    }
                }
                EdgeOutput::Errors => {
                    let columns = error_schema().fields.into_iter().map(|field| field.name).collect();
                    lineages.push(RowLineage::new(format!("undecodable rows of {}", self.ids[port.node.0]), columns));
                }
            }
        }
        lineages
    }

    /// The names of the columns of each input.
    pub fn name_input_columns(&self, node: &GraphNode) -> Vec<Vec<String>> {
        node.inputs.iter().map(|ports| merge_column_names(&self.list_lineages(ports))).collect()
    }

    /// Whether `rows` still have the origin that `operator` gave them. An UNNEST in between, for example, changes it.
    pub fn is_output_of(&self, operator: OperatorId, rows: &RowLineage) -> bool {
        self.ids
            .iter()
            .zip(&self.outputs)
            .rev()
            .any(|(id, lineages)| *id == operator && lineages.iter().any(|lineage| lineage.origin == rows.origin))
    }

    fn derive_output_lineages(
        &self,
        node: &GraphNode,
        id: OperatorId,
        meaning: Option<&StateMeaning>,
    ) -> Vec<RowLineage> {
        match &node.kind {
            OperatorKind::Source(source) => {
                let columns = wording::name_source_columns(source, &node.schema);
                vec![RowLineage::new(wording::name_table(source), columns)]
            }
            OperatorKind::Sink(_) => Vec::new(),
            OperatorKind::Calc(calc) => self.map_input_lineages(node, &|rows| rows.apply_calc(calc, node.changelog)),
            OperatorKind::Unnest(unnest) => {
                self.map_input_lineages(node, &|rows| rows.apply_unnest(unnest, &node.schema))
            }
            OperatorKind::ArrayAggregate(aggregate) => {
                self.map_input_lineages(node, &|rows| rows.apply_array_aggregate(aggregate, node))
            }

            // Merging partial results into fewer ones does not change what they describe.
            OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Merge => {
                self.list_lineages(&node.inputs[0])
            }
            // A sort passes all rows on unchanged. So a learner after it keeps its model even if the sort is reset.
            OperatorKind::Over(over) if over.sorts => self.list_lineages(&node.inputs[0]),
            // The global phase of a two-phase window aggregate merges the sites' partial results, and ends up with the
            // same windows as a single-phase aggregate.
            OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Global => self
                .map_input_lineages(node, &|rows| {
                    rows.columns.truncate(window.keys.len() + window.aggregates.len());
                    rows.append_result_columns(node, &meaning.expect("it has state").what);
                }),
            // A broadcast join.
            OperatorKind::TemporalJoin(join) if join.shared.is_some() => {
                let table = self.list_lineages(&node.inputs[RIGHT_INPUT]);
                self.map_input_lineages(node, &|rows| rows.apply_broadcast_join(join, &table, &node.schema))
            }

            kind if wording::appends_columns(kind) => self.map_input_lineages(node, &|rows| {
                rows.apply_column_appender(node, &meaning.expect("it has state").what)
            }),
            kind if kind.has_state() => {
                let meaning = meaning.expect("it has state");
                if node.inputs.len() > 1 {
                    self.derive_join_lineages(node, id, meaning)
                } else {
                    self.map_input_lineages(node, &|rows| rows.apply_stateful_operator(node, id, meaning))
                }
            }
            _ => self.map_input_lineages(node, &|rows| rows.apply_stateless_operator(node)),
        }
    }

    /// The lineages of the node's first input, each changed by `change`.
    fn map_input_lineages(&self, node: &GraphNode, change: &dyn Fn(&mut RowLineage)) -> Vec<RowLineage> {
        let mut lineages = self.list_lineages(&node.inputs[0]);
        lineages.iter_mut().for_each(change);
        lineages
    }

    /// Describes a join's output separately for each pair of left and right origin, so that adding a table to one side
    /// does not change the descriptions of the other pairs.
    fn derive_join_lineages(&self, node: &GraphNode, id: OperatorId, meaning: &StateMeaning) -> Vec<RowLineage> {
        // If the join's condition is not part of its state's description, it counts as a filter on its output.
        let conditions = match &node.kind {
            OperatorKind::Join(join) if wording::is_state_independent_of_condition(join) => {
                wording::describe_condition(join, &self.name_input_columns(node))
            }
            _ => BTreeSet::new(),
        };

        let mut lineages = Vec::new();
        for (left_origin, left) in meaning.inputs.iter().filter(|(_, input)| input.number == LEFT_INPUT) {
            for (right_origin, right) in meaning.inputs.iter().filter(|(_, input)| input.number == RIGHT_INPUT) {
                let origin = format!(
                    "{} of {left_origin}: {} and {right_origin}: {}",
                    meaning.what,
                    format_fixed_columns(meaning, left),
                    format_fixed_columns(meaning, right)
                );
                let mut lineage = RowLineage::with_positional_columns(hash_if_too_long(origin), node, id);
                lineage.filters.insert(hash_if_too_long(format!("{:?} and {:?}", left.filters, right.filters)));
                lineage.filters.extend(conditions.iter().cloned());

                lineage.rename_join_columns(node, meaning, [left_origin, right_origin]);
                lineages.push(lineage);
            }
        }
        lineages
    }
}

/// Names each column that a join stores by its side (0 or 1), and by what it is computed from in that side's origin.
fn name_stored_join_columns(meaning: &StateMeaning, side_origins: [&String; 2]) -> impl Iterator<Item = String> {
    meaning.stored.iter().zip(side_origins).enumerate().flat_map(|(side, (columns, origin))| {
        columns.iter().map(move |column| hash_if_too_long(format!("{side} {:?}", column.of[origin])))
    })
}

/// The input columns that must not change while the state is kept. Empty if the stored rows can be migrated.
fn format_fixed_columns(meaning: &StateMeaning, input: &InputLineage) -> String {
    if meaning.stored.is_empty() { format!("{:?}", input.columns) } else { String::new() }
}

/// Formats an aggregate call like `SUM(price) where paid`.
pub fn format_aggregate_call(call: &AggregateCall, column_names: &[String]) -> String {
    let distinct = if call.distinct { "DISTINCT " } else { "" };
    let arg = match call.arg {
        Some(column) => column_names.get(column).map_or("", String::as_str),
        None => "*",
    };
    let filter = match call.filter.map(|column| column_names.get(column).map_or("", String::as_str)) {
        None | Some(wording::IS_INPUT_ROW) => String::new(),
        Some(condition) => format!(" where {condition}"),
    };

    format!("{}({distinct}{arg}){filter}", call.sql())
}

/// The first fields of `schema`, one for each name.
fn rename_leading_fields(schema: &Schema, names: &[String]) -> Schema {
    let fields = names.iter().zip(&schema.fields).map(|(name, field)| Field { name: name.clone(), ..field.clone() });
    Schema::new(fields.collect())
}

/// One name for each column of rows from several origins.
pub fn merge_column_names(lineages: &[RowLineage]) -> Vec<String> {
    let column_count = lineages.first().map_or(0, |lineage| lineage.columns.len());

    let mut merged = Vec::with_capacity(column_count);
    for column in 0..column_count {
        let names: BTreeSet<&str> =
            lineages.iter().filter_map(|lineage| Some(lineage.columns.get(column)?.as_str())).collect();
        merged.push(hash_if_too_long(Vec::from_iter(names).join(" or ")));
    }
    merged
}
