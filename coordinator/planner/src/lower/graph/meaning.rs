//! Describes what each operator's state contains: its *meaning* ([`StateMeaning`]). When a job's SQL is edited,
//! operator ids may change, and the old state is matched with the new operators by comparing meanings.
//!
//! A meaning has the operation (`what`), its aggregate calls (`parts`), and its inputs by *origin*: the table or
//! operator that the rows come from. For each origin, the `of` of a call or column records what it is computed from.
//! A meaning also has the sink tables that its rows reach (`ends`), the nearest stateful operators upstream (`behind`),
//! and the filters applied after those (`since`).
//!
//! [`super::lineage`] names columns by the table columns behind them, not by position, and records filters separately.
//! So an edit that does not affect what an operator stores does not change its meaning.

use super::columns::insert_kind_literal;
use super::lineage::{LineageTracer, RowLineage, format_aggregate_call, merge_column_names};
use super::wording::{self, UdfVersions, describe_expr, hash_if_too_long};
use super::{GraphNode, OperatorGraph, OutputPort, RIGHT_INPUT, sink_targets};
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{
    AggregateCall, AggregationPhase, EdgeOutput, OperatorKind, TimeDomain, WindowKind, zone_identity,
};
use ef_proto::schema::{Field, Schema};
use ef_proto::state_transfer::{AggregateMeaning, MEANING_VERSION, StateMeaning, StateMeanings, StoredColumn};
use std::collections::{BTreeMap, BTreeSet};

/// Starts the description of a window aggregate that emits partial results: once for the first phase, and twice for an
/// intermediate merge.
const PARTIAL_PREFIX: &str = "slices ";

/// Describes what the state of each stateful operator contains. `ids` holds the ids of all operators, in the graph's
/// order.
pub fn describe_operator_states(graph: &OperatorGraph, ids: &[OperatorId]) -> StateMeanings {
    let tracer = LineageTracer::new(graph, ids);
    let mut builder = MeaningBuilder { graph, ids, tracer, meanings: Vec::new(), bounded: Vec::new() };
    let sink_tables = sink_targets::list_sink_tables_per_node(graph);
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
            // A final answer must not mix the rows of two revisions, and the id covers everything upstream.
            if matches!(node.kind, OperatorKind::Sort(_)) {
                meaning.what = format!("{} {}", meaning.what, self.ids[index]);
            }
            if matches!(node.kind, OperatorKind::TemporalJoin(_)) {
                meaning.table_sources = self.list_upstream_sources(&node.inputs[RIGHT_INPUT]);
            }

            if can_keep_state_with_other_columns(&node.kind, meaning) {
                meaning.outputs = self.hash_output_column_names(index);
            }
        }

        let is_bounded = match &node.kind {
            OperatorKind::Source(source) => source.connector.is_bounded(),
            _ => node.inputs.iter().all(|ports| self.is_bounded(ports)),
        };
        self.bounded.push(is_bounded);
        self.meanings.push(meaning);
    }

    fn hash_output_column_names(&self, index: usize) -> Vec<u64> {
        let names = merge_column_names(&self.tracer.list_lineages(&[OutputPort::main(index)]));
        names.iter().map(|name| hash_bytes(name.as_bytes())).collect()
    }

    fn describe_state(&self, node: &GraphNode) -> StateMeaning {
        match &node.kind {
            OperatorKind::WindowAggregate(window) if window.phase.merges() => {
                self.describe_merging_aggregate(node, window.phase.is_partial())
            }
            _ => self.describe_state_from_inputs(node),
        }
    }

    fn describe_merging_aggregate(&self, node: &GraphNode, emits_partial_results: bool) -> StateMeaning {
        let mut merged = self.merge_partial_aggregate_meanings(node);
        if emits_partial_results {
            merged.what = format!("{PARTIAL_PREFIX}{PARTIAL_PREFIX}{}", merged.what);
            merged.is_partial = true;
        }
        merged
    }

    fn describe_state_from_inputs(&self, node: &GraphNode) -> StateMeaning {
        let is_partial = matches!(&node.kind, OperatorKind::WindowAggregate(window) if window.phase.is_partial());
        let first_input = node.inputs.first().map(|ports| self.main_output_schema(ports)).unwrap_or_default();
        let input_names = self.tracer.name_input_columns(node);
        let row_store_description = wording::describe_row_storing_operator(&node.kind, &input_names);
        let stores_rows = row_store_description.is_some();

        let (keys, calls) = node.kind.grouped().unwrap_or_default();
        // The order of the keys is only recorded if there are several.
        let key_fields = if keys.len() > 1 { &node.schema.fields[..keys.len()] } else { &[] };
        // The operator that prepares time-series aggregates has state only on behalf of the aggregate after it.
        let is_auxiliary = matches!(node.kind, OperatorKind::Figures(_));
        let is_aggregation = node.kind.grouped().is_some() || is_auxiliary;

        let mut meaning = StateMeaning {
            what: row_store_description.unwrap_or_else(|| describe_operator(&node.kind, &input_names, &first_input)),
            key_columns: key_fields.iter().map(describe_stored_column).collect(),
            is_auxiliary,
            keys: keys.len(),
            parts: calls.iter().map(|call| describe_aggregate_call(call, &first_input)).collect(),
            columns: node.schema.len(),
            is_partial,
            counts: is_aggregation || matches!(node.kind, OperatorKind::Process(_)),
            ..StateMeaning::default()
        };

        // A broadcast join stores only its table.
        let broadcast_input = node.kind.shared_input();
        let first_stored_input = broadcast_input.unwrap_or(0);
        for input_index in first_stored_input..node.inputs.len() {
            self.add_input_to_meaning(&mut meaning, node, input_index, stores_rows);
        }

        // `retracted_by` is only needed if a union mixes several origins into one updating input.
        let has_one_origin_per_input = meaning.inputs.len() == node.inputs.len();
        if !meaning.is_updated || has_one_origin_per_input {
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
        let is_changelog = ports.iter().any(|port| self.graph.producer(*port).changelog);
        let is_regular_join = stores_rows && node.inputs.len() == 2;

        meaning.is_updated |= is_changelog;
        if stores_rows {
            // The row kind, which is the last column of a changelog, is not stored.
            let fields = &schema.fields[..schema.len() - usize::from(is_changelog)];
            meaning.stored.push(fields.iter().map(describe_stored_column).collect());
        }

        // Distinguish the two sides of a self-join.
        let qualify_origin = |origin: &str| {
            if input_index == 0 { origin.to_owned() } else { format!("{origin} as input {input_index}") }
        };

        for lineage in self.tracer.list_lineages(ports) {
            let origin = qualify_origin(&lineage.origin);
            record_column_origins(meaning, &node.kind, &origin, &lineage);

            self.record_retracting_operator(meaning, &origin, &lineage, is_changelog);

            let input = meaning.inputs.entry(origin).or_default();
            input.number = input_index;
            input.repeated_from = lineage.repeated_from.as_deref().map(qualify_origin);
            input.is_bounded = is_regular_join && self.is_bounded(ports);
            input.columns.insert(describe_read_columns(&node.kind, &lineage, &schema));
            input.filters.insert(lineage.filters);
            input.since.insert(lineage.recent_filters);
            meaning.behind.extend(lineage.last_stateful);
        }
    }

    /// Records who retracts these rows: no operator (None), or the nearest stateful one.
    fn record_retracting_operator(
        &self,
        meaning: &mut StateMeaning,
        origin: &str,
        lineage: &RowLineage,
        is_changelog: bool,
    ) {
        let is_insert_only = !is_changelog || has_constant_insert_kind(lineage);
        if is_insert_only {
            meaning.retracted_by.entry(origin.to_owned()).or_default();
        } else if let Some(upstream) = lineage.last_stateful
            && self.tracer.is_output_of(upstream, lineage)
        {
            meaning.retracted_by.insert(origin.to_owned(), Some(upstream));
        }
    }

    /// Describes the state of a window aggregate that merges partial results from sites, by combining the descriptions
    /// of the partial aggregates that send them.
    fn merge_partial_aggregate_meanings(&self, node: &GraphNode) -> StateMeaning {
        let mut partials = node.inputs.iter().flatten().filter_map(|port| self.meanings[port.node.0].clone());
        let mut merged = partials.next().unwrap_or_default();
        merged.what = merged.what.trim_start_matches(PARTIAL_PREFIX).to_owned();
        merged.columns = node.schema.len();
        merged.is_partial = false;

        for partial in partials {
            add_origins_of_partial_aggregate(&mut merged, partial);
        }
        merged
    }

    /// The sources whose rows reach these outputs.
    fn list_upstream_sources(&self, ports: &[OutputPort]) -> BTreeSet<OperatorId> {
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
            Some(port) if port.output == EdgeOutput::Main => self.graph.producer(*port).schema.clone(),
            _ => Schema::default(),
        }
    }
}

/// Describes what an operator does, without its aggregate calls and the origin of its rows.
fn describe_operator(kind: &OperatorKind, input_names: &[Vec<String>], first_input: &Schema) -> String {
    match kind {
        OperatorKind::WindowAggregate(aggregate) => {
            let slices = if aggregate.phase == AggregationPhase::Slices { PARTIAL_PREFIX } else { "" };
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
        OperatorKind::Process(process) => wording::describe_process(process, first_input),
        // A broadcast join.
        OperatorKind::TemporalJoin(join) if let Some(key) = &join.shared => {
            format!("table by {key:?} copied {}", join.copied)
        }
        _ if wording::appends_columns(kind) => wording::describe_column_appender(kind, &input_names[0], first_input),
        _ => kind.about().identity(),
    }
}

/// Whether the state survives a change of the operator's output columns, so that its meaning must record them.
fn can_keep_state_with_other_columns(kind: &OperatorKind, meaning: &StateMeaning) -> bool {
    let stores_migratable_rows = !meaning.stored.is_empty();
    let is_broadcast_join = kind.shared_input().is_some();
    stores_migratable_rows
        || is_broadcast_join
        || wording::appends_columns(kind)
        || matches!(kind, OperatorKind::Process(_))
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

    if let OperatorKind::Process(process) = kind {
        let columns = process.keys.iter().copied().chain(process.list_read_columns());
        return format!("{:?}", columns.map(|column| lineage.column_name(column)).collect::<Vec<_>>());
    }

    // The description of such an operator already names the columns that it reads.
    if wording::appends_columns(kind) {
        return String::new();
    }

    let typed_names: Vec<String> =
        lineage.columns.iter().zip(&input.fields).map(|(name, field)| format!("{name}: {}", field.ty)).collect();
    hash_if_too_long(format!("{typed_names:?}"))
}

/// Records what each aggregate, stored column and key is computed from, in the rows of this origin.
fn record_column_origins(meaning: &mut StateMeaning, kind: &OperatorKind, origin: &str, lineage: &RowLineage) {
    let (keys, calls) = kind.grouped().unwrap_or_default();

    for (aggregate, call) in meaning.parts.iter_mut().zip(calls) {
        aggregate.of.entry(origin.to_owned()).or_default().insert(format_aggregate_call(call, &lineage.columns));
    }
    // The last entry of `stored` belongs to the input that is being added.
    for (column, name) in meaning.stored.last_mut().into_iter().flatten().zip(&lineage.columns) {
        column.of.entry(origin.to_owned()).or_default().insert(name.clone());
    }
    for (column, key) in meaning.key_columns.iter_mut().zip(keys) {
        column.of.entry(origin.to_owned()).or_default().insert(lineage.column_name(*key));
    }
}

fn add_origins_of_partial_aggregate(merged: &mut StateMeaning, partial: StateMeaning) {
    for (origin, input) in partial.inputs {
        let merged_input = merged.inputs.entry(origin).or_default();
        merged_input.columns.extend(input.columns);
        merged_input.filters.extend(input.filters);
        merged_input.since.extend(input.since);
        merged_input.repeated_from = input.repeated_from;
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

fn describe_stored_column(field: &Field) -> StoredColumn {
    StoredColumn { ty: field.ty.clone(), of: BTreeMap::new() }
}

/// Whether the row kind, which is the last column of a changelog, is the constant INSERT.
fn has_constant_insert_kind(lineage: &RowLineage) -> bool {
    lineage.columns.last() == Some(&describe_expr(&insert_kind_literal(), &[], UdfVersions::Distinguished))
}

/// The types are sorted, because the order of grouping keys has no meaning.
fn list_sorted_key_types(keys: &[usize], input: &Schema) -> Vec<String> {
    let mut types: Vec<String> = keys.iter().filter_map(|key| Some(input.fields.get(*key)?.ty.to_string())).collect();
    types.sort();
    types
}

/// The result's `name` uses the query's own column names. [`record_column_origins`] fills in its origins later.
fn describe_aggregate_call(call: &AggregateCall, input: &Schema) -> AggregateMeaning {
    let column_names: Vec<String> = input.fields.iter().map(|field| field.name.clone()).collect();
    AggregateMeaning { call: call.clone(), name: format_aggregate_call(call, &column_names), of: BTreeMap::new() }
}
