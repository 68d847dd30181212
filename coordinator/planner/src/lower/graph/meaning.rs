//! The meaning of each operator's state ([`StateMeaning`]), derived from the graph of the whole job before it is
//! divided.
//!
//! Rows are followed from the tables. A column is named by the table columns that it is computed from, not by its
//! position, and conditions are recorded separately. So a change that does not affect what an operator counts does not
//! change its meaning.

use super::columns::insertion;
use super::wording::{self, brief, expression};
use super::{GraphNode, OperatorGraph, OutputPort, sink_targets};
use ef_proto::expr::Expr;
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{
    AggregateCall, AggregationPhase, ArrayAggregate, Calc, EdgeOutput, JoinKind, OperatorKind, TemporalJoin,
    TimeDomain, Unnest, WindowKind, error_schema, zone_identity,
};
use ef_proto::schema::{Field, Schema};
use ef_proto::state_transfer::{
    AggregateMeaning, InputLineage, MEANING_VERSION, StateMeaning, StateMeanings, StoredColumn,
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of distinct row lineages (paths from a table) that are tracked for one operator.
const LINEAGES_MAX: usize = 256;

/// The lineage of the rows that come from one table or operator: how their columns were computed, and which filters
/// they have passed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RowLineage {
    /// The table that the rows come from, and the operators that have combined or repeated them.
    origin: String,
    columns: Vec<String>,
    filters: BTreeSet<String>,
    /// The filters applied since the last stateful operator.
    recent_filters: BTreeSet<String>,
    /// The nearest upstream stateful operator.
    last_stateful: Option<OperatorId>,
}

impl RowLineage {
    fn new(origin: String, columns: Vec<String>) -> RowLineage {
        RowLineage { origin, columns, filters: BTreeSet::new(), recent_filters: BTreeSet::new(), last_stateful: None }
    }

    /// Describes an operator's output only by its origin, when it is unknown how the columns were computed.
    fn with_positional_columns(origin: String, node: &GraphNode, id: OperatorId) -> RowLineage {
        let columns = (0..node.schema.len()).map(|index| format!("c{index}")).collect();
        RowLineage { last_stateful: node.kind.has_state().then_some(id), ..RowLineage::new(origin, columns) }
    }

    fn column_name(&self, index: usize) -> String {
        self.columns.get(index).cloned().unwrap_or_default()
    }

    fn add_filter(&mut self, filter: String) {
        self.filters.insert(filter.clone());
        self.recent_filters.insert(filter);
    }

    fn apply_calc(&mut self, calc: &Calc, is_changelog: bool) {
        // A new module applies to later rows, but its retractions would not match the rows of the old one.
        let with_modules = is_changelog;

        for condition in calc.filter.iter().flat_map(wording::split_conjunction) {
            self.add_filter(expression(condition, &self.columns, with_modules));
        }
        self.columns = calc.project.iter().map(|expr| expression(expr, &self.columns, with_modules)).collect();
    }

    fn apply_unnest(&mut self, unnest: &Unnest, output: &Schema) {
        let array = self.column_name(unnest.column);
        self.origin = brief(format!("items of {array} outer {} of {}", unnest.outer, self.origin));

        self.columns.truncate(unnest.column);
        for (index, field) in output.fields.iter().skip(unnest.column).enumerate() {
            self.columns.push(brief(format!("item {index} {} of {array}", field.name)));
        }
    }

    fn apply_array_aggregate(&mut self, aggregate: &ArrayAggregate, node: &GraphNode) {
        let consumed = self.columns.split_off(aggregate.passed);
        let description = format!("{} of {consumed:?}", node.kind.about().identity());

        for index in 0..node.schema.len() - aggregate.passed {
            self.columns.push(brief(format!("{index} {description}")));
        }
    }

    /// A broadcast join stores none of the stream's rows. It adds columns to them, as a lookup does.
    fn apply_broadcast_join(&mut self, join: &TemporalJoin, table: &[RowLineage], output: &Schema) {
        let table_origins: BTreeSet<&String> = table.iter().map(|lineage| &lineage.origin).collect();
        let table_filters: BTreeSet<_> = table.iter().map(|lineage| &lineage.filters).collect();
        let table_columns = merge_column_names(table);

        let keys: BTreeSet<_> =
            join.keys.iter().map(|(left, right)| (&self.columns[*left], &table_columns[*right])).collect();
        let lookup = brief(format!("{table_origins:?} on {keys:?}"));
        self.columns.extend(table_columns.iter().map(|column| brief(format!("{column} of {lookup}"))));
        self.columns.truncate(output.len());

        let condition = join.filter.as_ref().map(|filter| expression(filter, &self.columns, false));
        self.add_filter(brief(format!("outer {} {lookup} {table_filters:?} {condition:?}", join.outer)));
    }

    /// Such an operator, for example a learner, stores no rows. Its results depend on what it has learned, and not on
    /// the other columns.
    fn apply_column_appender(&mut self, node: &GraphNode, description: &str) {
        match node.kind {
            OperatorKind::Track(_) => self.origin = brief(format!("{description} of {}", self.origin)),
            OperatorKind::Figures(_) => self.columns.push(wording::IS_INPUT_ROW.into()),
            _ => {}
        }

        for field in node.schema.fields.iter().skip(self.columns.len()) {
            self.columns.push(brief(format!("{} of {description}", field.name)));
        }
    }

    fn apply_stateless_operator(&mut self, node: &GraphNode) {
        let description = node.kind.about().added(&rename_leading_fields(&node.schema, &self.columns));

        match &node.kind {
            // The windows decide how often a row is repeated, also if no later operator reads their bounds.
            OperatorKind::WindowAssign(_) => self.origin = brief(format!("{description} of {}", self.origin)),
            OperatorKind::LookupJoin(join) => {
                let inner = if join.kind == JoinKind::Inner { "inner" } else { "" };
                let filter = join.filter.as_ref().map(Expr::to_string).unwrap_or_default();
                self.add_filter(brief(format!("{inner} {description} {filter}")));
            }
            _ => {}
        }

        for field in node.schema.fields.iter().skip(self.columns.len()) {
            let subscript = wording::select_output(&node.kind, field);
            self.columns.push(brief(format!("{description} {}{subscript}", field.name)));
        }
    }

    /// For an operator with a single input.
    fn apply_stateful_operator(&mut self, node: &GraphNode, id: OperatorId, meaning: &StateMeaning) {
        if meaning.is_updated {
            self.columns.pop(); // drop the row kind column
        }

        let forwards_input = matches!(node.kind, OperatorKind::TopN(_) | OperatorKind::Over(_));
        let (keys, calls) = node.kind.grouped().unwrap_or_default();
        let mut columns = if forwards_input { self.columns.clone() } else { Vec::new() };
        columns.extend(keys.iter().map(|key| self.column_name(*key)));
        columns.extend(calls.iter().map(|call| brief(format_aggregate_call(call, &self.columns))));
        self.columns = columns;
        self.append_result_columns(node, &meaning.what);

        let input = meaning.inputs.get(&self.origin).cloned().unwrap_or_default();
        self.origin =
            brief(format!("{} by {} of {}", meaning.what, format_fixed_columns(meaning, &input), self.origin));
        self.recent_filters.clear();
        self.last_stateful = Some(id);
    }

    /// Names the operator's output columns that have no name yet.
    fn append_result_columns(&mut self, node: &GraphNode, description: &str) {
        let unnamed_count = node.schema.len().saturating_sub(self.columns.len());
        self.columns.extend((0..unnamed_count).map(|index| brief(format!("result {index} of {description}"))));
    }
}

/// Follows the rows of a job's tables through its operators, in the graph's order.
struct LineageTracer<'a> {
    graph: &'a OperatorGraph,
    ids: &'a [OperatorId],
    /// The row lineages of the output of each operator visited so far.
    outputs: Vec<Vec<RowLineage>>,
}

impl<'a> LineageTracer<'a> {
    fn new(graph: &'a OperatorGraph, ids: &'a [OperatorId]) -> LineageTracer<'a> {
        LineageTracer { graph, ids, outputs: Vec::new() }
    }

    /// Records the lineages of the next node's output. `meaning` describes the node's state, if it has any.
    fn trace_next_node(&mut self, node: &GraphNode, meaning: Option<&StateMeaning>) {
        let id = self.ids[self.outputs.len()];
        let mut lineages = self.derive_output_lineages(node, id, meaning);
        lineages.sort();
        lineages.dedup();

        if lineages.len() > LINEAGES_MAX {
            lineages = vec![RowLineage::with_positional_columns(id.to_string(), node, id)];
        }
        self.outputs.push(lineages);
    }

    fn list_lineages(&self, ports: &[OutputPort]) -> Vec<RowLineage> {
        let mut lineages = Vec::new();
        for port in ports {
            match port.output {
                EdgeOutput::Main => lineages.extend_from_slice(&self.outputs[port.node.0]),
                EdgeOutput::Late => {
                    for input in self.list_lineages(&self.graph.nodes[port.node.0].inputs[0]) {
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
    fn name_input_columns(&self, node: &GraphNode) -> Vec<Vec<String>> {
        node.inputs.iter().map(|ports| merge_column_names(&self.list_lineages(ports))).collect()
    }

    /// Whether these are the rows that an operator emits, and not for example their items.
    fn is_output_of(&self, operator: OperatorId, rows: &RowLineage) -> bool {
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
            OperatorKind::TemporalJoin(join) if join.shared.is_some() => {
                let table = self.list_lineages(&node.inputs[1]);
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
        let conditions = match &node.kind {
            OperatorKind::Join(join) if wording::only_filters_output(join) => {
                wording::describe_condition(join, &self.name_input_columns(node))
            }
            _ => BTreeSet::new(),
        };

        let mut lineages = Vec::new();
        for (left_origin, left) in meaning.inputs.iter().filter(|(_, input)| input.number == 0) {
            for (right_origin, right) in meaning.inputs.iter().filter(|(_, input)| input.number == 1) {
                let origin = format!(
                    "{} of {left_origin}: {} and {right_origin}: {}",
                    meaning.what,
                    format_fixed_columns(meaning, left),
                    format_fixed_columns(meaning, right)
                );
                let mut lineage = RowLineage::with_positional_columns(brief(origin), node, id);
                lineage.filters.insert(brief(format!("{:?} and {:?}", left.filters, right.filters)));
                lineage.filters.extend(conditions.iter().cloned());

                let stored_names = name_stored_join_columns(meaning, [left_origin, right_origin]);
                for (column, name) in lineage.columns.iter_mut().zip(stored_names) {
                    *column = name;
                }
                if node.changelog
                    && let Some(row_kind) = lineage.columns.last_mut()
                {
                    row_kind.clear();
                }
                lineages.push(lineage);
            }
        }
        lineages
    }
}

fn name_stored_join_columns(meaning: &StateMeaning, side_origins: [&String; 2]) -> impl Iterator<Item = String> {
    meaning.stored.iter().zip(side_origins).enumerate().flat_map(|(side, (columns, origin))| {
        columns.iter().map(move |column| brief(format!("{side} {:?}", column.of[origin])))
    })
}

/// The input columns that must not change while the state is kept. Empty if the stored rows can be migrated.
fn format_fixed_columns(meaning: &StateMeaning, input: &InputLineage) -> String {
    if meaning.stored.is_empty() { format!("{:?}", input.columns) } else { String::new() }
}

/// Describes what the state of each stateful operator contains. `ids` holds the ids of all operators, in the graph's
/// order.
#[deprecated(note = "RENAME meanings describe_operator_states")]
pub fn meanings(graph: &OperatorGraph, ids: &[OperatorId]) -> StateMeanings {
    let tracer = LineageTracer::new(graph, ids);
    let mut builder = MeaningBuilder { graph, ids, tracer, meanings: Vec::new(), bounded: Vec::new() };
    let sink_tables = sink_targets::tables(graph);
    let settings_hashes = wording::hash_settings(graph);

    for index in 0..graph.nodes.len() {
        builder.record_node_meaning(index, &sink_tables[index], settings_hashes[index]);
    }

    ids.iter().zip(builder.meanings).filter_map(|(id, meaning)| Some((*id, meaning?))).collect()
}

struct MeaningBuilder<'a> {
    graph: &'a OperatorGraph,
    ids: &'a [OperatorId],
    tracer: LineageTracer<'a>,
    /// The meaning of the state of each operator visited so far.
    meanings: Vec<Option<StateMeaning>>,
    /// Whether each operator visited so far gets rows only from bounded tables.
    bounded: Vec<bool>,
}

impl MeaningBuilder<'_> {
    fn record_node_meaning(&mut self, index: usize, sink_tables: &BTreeSet<&str>, settings_hash: u64) {
        let node = &self.graph.nodes[index];
        let mut meaning = match &node.kind {
            OperatorKind::Source(source) => Some(wording::describe_source(source, self.ids[index])),
            OperatorKind::Sink(_) => {
                node.changelog.then(|| StateMeaning { is_sink: true, ..self.describe_state(node) })
            }
            kind => kind.has_state().then(|| self.describe_state(node)),
        };
        self.tracer.trace_next_node(node, meaning.as_ref());

        if let Some(meaning) = &mut meaning {
            meaning.ends = sink_tables.iter().map(|table| table.to_string()).collect();
            meaning.version = MEANING_VERSION;
            meaning.settings = settings_hash;
            if matches!(node.kind, OperatorKind::TemporalJoin(_)) {
                meaning.table_sources = self.list_sources(&node.inputs[1]);
            }

            let may_change_columns = !meaning.stored.is_empty()
                || node.kind.shared_input().is_some()
                || wording::appends_columns(&node.kind);
            if may_change_columns {
                let names = merge_column_names(&self.tracer.list_lineages(&[OutputPort::main(index)]));
                meaning.outputs = names.iter().map(|name| hash_bytes(name.as_bytes())).collect();
            }
        }

        let is_bounded = match &node.kind {
            OperatorKind::Source(source) => source.connector.is_bounded(),
            _ => node.inputs.iter().all(|ports| self.is_bounded(ports)),
        };
        self.bounded.push(is_bounded);
        self.meanings.push(meaning);
    }

    fn describe_state(&self, node: &GraphNode) -> StateMeaning {
        let is_partial = matches!(&node.kind, OperatorKind::WindowAggregate(window) if window.phase.is_partial());
        if matches!(&node.kind, OperatorKind::WindowAggregate(window) if window.phase.merges()) {
            let mut merged = self.merge_partial_aggregate_meanings(node);
            if is_partial {
                merged.what = format!("slices slices {}", merged.what);
                merged.is_partial = true;
            }
            return merged;
        }

        let first_input = node.inputs.first().map(|ports| self.main_output_schema(ports)).unwrap_or_default();
        let input_names = self.tracer.name_input_columns(node);
        let row_store = wording::describe_row_store(&node.kind, &input_names);
        let stores_rows = row_store.is_some();

        let (keys, calls) = node.kind.grouped().unwrap_or_default();
        let key_fields = if keys.len() > 1 { &node.schema.fields[..keys.len()] } else { &[] };
        let is_auxiliary = matches!(node.kind, OperatorKind::Figures(_));
        let mut meaning = StateMeaning {
            what: row_store.unwrap_or_else(|| describe_operator(&node.kind, &input_names, &first_input)),
            key_columns: key_fields.iter().map(describe_stored_column).collect(),
            is_auxiliary,
            keys: keys.len(),
            parts: calls.iter().map(|call| describe_aggregate_call(call, &first_input)).collect(),
            columns: node.schema.len(),
            is_partial,
            counts: node.kind.grouped().is_some() || is_auxiliary,
            ..StateMeaning::default()
        };

        // A broadcast join stores only its table.
        let first_stored_input = node.kind.shared_input().unwrap_or(0);
        for input_index in first_stored_input..node.inputs.len() {
            self.add_input_to_meaning(&mut meaning, node, input_index, stores_rows);
        }

        if !meaning.is_updated || meaning.inputs.len() == node.inputs.len() {
            meaning.retracted_by.clear();
        }
        meaning
    }

    fn add_input_to_meaning(
        &self,
        meaning: &mut StateMeaning,
        node: &GraphNode,
        input_index: usize,
        stores_rows: bool,
    ) {
        let ports = &node.inputs[input_index];
        let schema = self.main_output_schema(ports);
        let is_changelog = ports.iter().any(|port| self.graph.nodes[port.node.0].changelog);
        let is_regular_join = stores_rows && node.inputs.len() == 2;

        meaning.is_updated |= is_changelog;
        if stores_rows {
            let fields = &schema.fields[..schema.len() - usize::from(is_changelog)];
            meaning.stored.push(fields.iter().map(describe_stored_column).collect());
        }

        for lineage in self.tracer.list_lineages(ports) {
            let origin = if input_index == 0 {
                lineage.origin.clone()
            } else {
                format!("{} as input {input_index}", lineage.origin)
            };
            record_column_origins(meaning, &node.kind, &origin, &lineage);

            let is_insert_only = !is_changelog || lineage.columns.last() == Some(&expression(&insertion(), &[], true));
            if is_insert_only {
                meaning.retracted_by.entry(origin.clone()).or_default();
            } else if let Some(upstream) = lineage.last_stateful
                && self.tracer.is_output_of(upstream, &lineage)
            {
                meaning.retracted_by.insert(origin.clone(), Some(upstream));
            }

            let input = meaning.inputs.entry(origin).or_default();
            input.number = input_index;
            input.is_bounded = is_regular_join && self.is_bounded(ports);
            input.columns.insert(describe_read_columns(&node.kind, &lineage, &schema));
            input.filters.insert(lineage.filters);
            input.since.insert(lineage.recent_filters);
            meaning.behind.extend(lineage.last_stateful);
        }
    }

    /// Describes the state of a window aggregate that merges partial results from sites, by combining the descriptions
    /// of the partial aggregates that send them.
    fn merge_partial_aggregate_meanings(&self, node: &GraphNode) -> StateMeaning {
        let mut partials = node.inputs.iter().flatten().filter_map(|port| self.meanings[port.node.0].clone());
        let mut merged = partials.next().unwrap_or_default();
        merged.what = merged.what.trim_start_matches("slices ").to_owned();
        merged.columns = node.schema.len();
        merged.is_partial = false;

        for partial in partials {
            for (origin, input) in partial.inputs {
                let merged_input = merged.inputs.entry(origin).or_default();
                merged_input.columns.extend(input.columns);
                merged_input.filters.extend(input.filters);
                merged_input.since.extend(input.since);
            }

            for (merged_aggregate, aggregate) in merged.parts.iter_mut().zip(partial.parts) {
                for (origin, names) in aggregate.of {
                    merged_aggregate.of.entry(origin).or_default().extend(names);
                }
            }

            for (merged_key, key) in merged.key_columns.iter_mut().zip(partial.key_columns) {
                for (origin, names) in key.of {
                    merged_key.of.entry(origin).or_default().extend(names);
                }
            }
            merged.behind.extend(partial.behind);
        }
        merged
    }

    /// The sources whose rows reach these outputs.
    #[deprecated(note = "RENAME list_sources list_upstream_sources")]
    fn list_sources(&self, ports: &[OutputPort]) -> BTreeSet<OperatorId> {
        let mut sources = BTreeSet::new();
        let mut unvisited: BTreeSet<usize> = ports.iter().map(|port| port.node.0).collect();
        while let Some(index) = unvisited.pop_last() {
            let inputs = &self.graph.nodes[index].inputs;
            if inputs.is_empty() {
                sources.insert(self.ids[index]);
            }
            unvisited.extend(inputs.iter().flatten().map(|port| port.node.0));
        }
        sources
    }

    fn is_bounded(&self, ports: &[OutputPort]) -> bool {
        ports.iter().all(|port| self.bounded[port.node.0])
    }

    /// The schema of the first port. Empty if that is a side output.
    fn main_output_schema(&self, ports: &[OutputPort]) -> Schema {
        match ports.first() {
            Some(port) if port.output == EdgeOutput::Main => self.graph.nodes[port.node.0].schema.clone(),
            _ => Schema::default(),
        }
    }
}

/// Describes what an operator does, without its aggregate calls and the origin of its rows.
fn describe_operator(kind: &OperatorKind, input_names: &[Vec<String>], first_input: &Schema) -> String {
    match kind {
        OperatorKind::WindowAggregate(aggregate) => {
            let slices = if aggregate.phase == AggregationPhase::Slices { "slices " } else { "" };
            let windows = match &aggregate.window {
                WindowKind::Attached { .. } => "their windows".into(),
                window => window.to_string(),
            };
            let zone = zone_identity(aggregate.zone.as_deref());
            let clock = if aggregate.time == TimeDomain::Processing { " by the clock" } else { "" };
            let key_types = list_sorted_key_types(&aggregate.keys, first_input);

            format!("{slices}{windows}{zone}{clock} ltz {} by {key_types:?}", aggregate.ltz)
        }
        OperatorKind::GroupAggregate(group) => {
            format!("groups by {:?}", list_sorted_key_types(&group.keys, first_input))
        }
        OperatorKind::TemporalJoin(join) if let Some(key) = &join.shared => {
            format!("table by {key:?} copied {}", join.copied)
        }
        _ if wording::appends_columns(kind) => wording::describe_appender(kind, &input_names[0], first_input),
        _ => kind.about().identity(),
    }
}

/// Describes the input columns that an operator's state depends on, apart from the arguments of aggregate calls.
fn describe_read_columns(kind: &OperatorKind, lineage: &RowLineage, input: &Schema) -> String {
    if let Some((keys, _)) = kind.grouped() {
        // The order of grouping keys has no meaning.
        let mut names: Vec<String> = keys.iter().map(|key| lineage.column_name(*key)).collect();
        names.sort();

        if let OperatorKind::WindowAggregate(aggregate) = kind
            && let WindowKind::Attached { start, end } = aggregate.window
        {
            names.extend([lineage.column_name(start), lineage.column_name(end)]);
        }
        match kind.about().facts().time {
            Some(TimeDomain::Event { column }) => names.push(lineage.column_name(column)),
            Some(TimeDomain::Processing) => names.push(String::new()),
            None => {}
        }
        return format!("{names:?}");
    }

    if wording::appends_columns(kind) {
        return String::new();
    }

    let typed_names: Vec<String> =
        lineage.columns.iter().zip(&input.fields).map(|(name, field)| format!("{name}: {}", field.ty)).collect();
    brief(format!("{typed_names:?}"))
}

/// Records what each aggregate, stored column and key is computed from, in the rows of this origin.
fn record_column_origins(meaning: &mut StateMeaning, kind: &OperatorKind, origin: &str, lineage: &RowLineage) {
    let (keys, calls) = kind.grouped().unwrap_or_default();

    for (aggregate, call) in meaning.parts.iter_mut().zip(calls) {
        aggregate.of.entry(origin.to_owned()).or_default().insert(format_aggregate_call(call, &lineage.columns));
    }
    for (column, name) in meaning.stored.last_mut().into_iter().flatten().zip(&lineage.columns) {
        column.of.entry(origin.to_owned()).or_default().insert(name.clone());
    }
    for (column, key) in meaning.key_columns.iter_mut().zip(keys) {
        column.of.entry(origin.to_owned()).or_default().insert(lineage.column_name(*key));
    }
}

fn describe_stored_column(field: &Field) -> StoredColumn {
    StoredColumn { ty: field.ty.clone(), of: BTreeMap::new() }
}

/// The types are sorted, because the order of grouping keys has no meaning.
fn list_sorted_key_types(keys: &[usize], input: &Schema) -> Vec<String> {
    let mut types: Vec<String> = keys.iter().filter_map(|key| Some(input.fields.get(*key)?.ty.to_string())).collect();
    types.sort();
    types
}

/// Formats an aggregate call like `SUM(price) where paid`.
fn format_aggregate_call(call: &AggregateCall, column_names: &[String]) -> String {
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

/// The call's name has the column names of the query.
fn describe_aggregate_call(call: &AggregateCall, input: &Schema) -> AggregateMeaning {
    let column_names: Vec<String> = input.fields.iter().map(|field| field.name.clone()).collect();
    AggregateMeaning { call: call.clone(), name: format_aggregate_call(call, &column_names), of: BTreeMap::new() }
}

/// The first fields of `schema`, one for each name.
fn rename_leading_fields(schema: &Schema, names: &[String]) -> Schema {
    let fields = names.iter().zip(&schema.fields).map(|(name, field)| Field { name: name.clone(), ..field.clone() });
    Schema::new(fields.collect())
}

/// One name for each column of rows from several origins.
fn merge_column_names(lineages: &[RowLineage]) -> Vec<String> {
    let column_count = lineages.first().map_or(0, |lineage| lineage.columns.len());

    let mut merged = Vec::with_capacity(column_count);
    for column in 0..column_count {
        let names: BTreeSet<&str> =
            lineages.iter().filter_map(|lineage| Some(lineage.columns.get(column)?.as_str())).collect();
        merged.push(brief(Vec::from_iter(names).join(" or ")));
    }
    merged
}
