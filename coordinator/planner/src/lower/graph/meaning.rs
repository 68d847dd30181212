//! The meaning of each operator's state ([`StateMeaning`]), derived from the graph of the whole job before it is divided.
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
    AggregateCall, AggregationPhase, EdgeOutput, JoinKind, OperatorKind, TimeDomain, WindowAggregate, WindowKind,
    error_schema, zone_identity,
};
use ef_proto::schema::{Field, Schema};
use ef_proto::state_transfer::{
    AggregateMeaning, InputLineage, MEANING_VERSION, StateMeaning, StateMeanings, StoredColumn,
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of distinct row lineages (paths from a table) that are tracked for one operator.
const FLOWS_MAX: usize = 256;

/// The lineage of the rows that come from one table or operator: how their columns were computed, and which filters
/// they have passed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RowLineage {
    from: String,
    columns: Vec<String>,
    filters: BTreeSet<String>,
    /// The filters applied since the last stateful operator.
    since: BTreeSet<String>,
    /// The nearest upstream stateful operator.
    behind: Option<OperatorId>,
}

/// Describes what the state of each stateful operator contains. `ids` holds the ids of all operators, in the graph's order.
pub fn meanings(graph: &OperatorGraph, ids: &[OperatorId]) -> StateMeanings {
    let mut all = MeaningBuilder { graph, ids, flows: Vec::new(), meanings: Vec::new(), bounded: Vec::new() };
    let ends = sink_targets::tables(graph);
    let settings = wording::hash_settings(graph);
    for (index, (node, tables)) in graph.nodes.iter().zip(ends).enumerate() {
        let mut meaning = match &node.kind {
            OperatorKind::Source(source) => Some(wording::describe_source(source, ids[index])),
            OperatorKind::Sink(_) => node.changelog.then(|| StateMeaning { is_sink: true, ..all.meaning(node) }),
            kind => kind.has_state().then(|| all.meaning(node)),
        };
        let mut flows = all.leaving(node, meaning.as_ref());
        flows.sort();
        flows.dedup();
        if flows.len() > FLOWS_MAX {
            let from = all.ids[all.flows.len()].to_string();
            flows = vec![all.opaque(from, node)];
        }
        if let Some(meaning) = &mut meaning {
            meaning.ends = tables.into_iter().map(str::to_owned).collect();
            meaning.version = MEANING_VERSION;
            meaning.settings = settings[index];
            if matches!(node.kind, OperatorKind::TemporalJoin(_)) {
                meaning.table_sources = all.list_sources(&node.inputs[1]);
            }
            if !meaning.stored.is_empty() || node.kind.shared_input().is_some() || wording::appends_columns(&node.kind)
            {
                meaning.outputs = merge_columns(&flows).iter().map(|name| hash_bytes(name.as_bytes())).collect();
            }
        }

        let is_bounded = match &node.kind {
            OperatorKind::Source(source) => source.connector.is_bounded(),
            _ => node.inputs.iter().all(|ports| all.is_bounded(ports)),
        };
        all.bounded.push(is_bounded);
        all.flows.push(flows);
        all.meanings.push(meaning);
    }

    let MeaningBuilder { meanings, .. } = all;
    ids.iter().zip(meanings).filter_map(|(id, meaning)| Some((*id, meaning?))).collect()
}

struct MeaningBuilder<'a> {
    graph: &'a OperatorGraph,
    ids: &'a [OperatorId],
    /// The row lineages of the output of each operator visited so far.
    flows: Vec<Vec<RowLineage>>,
    meanings: Vec<Option<StateMeaning>>,
    /// Whether each operator visited so far gets rows only from bounded tables.
    bounded: Vec<bool>,
}

impl MeaningBuilder<'_> {
    fn arriving(&self, ports: &[OutputPort]) -> Vec<RowLineage> {
        let of = |port: &OutputPort| match port.output {
            EdgeOutput::Main => self.flows[port.node.0].clone(),
            EdgeOutput::Late => {
                let late = |flow: RowLineage| RowLineage { from: format!("late rows of {}", flow.from), ..flow };
                self.arriving(&self.graph.nodes[port.node.0].inputs[0]).into_iter().map(late).collect()
            }
            EdgeOutput::Errors => {
                let columns = error_schema().fields.into_iter().map(|field| field.name).collect();
                let from = format!("undecodable rows of {}", self.ids[port.node.0]);
                vec![RowLineage { from, columns, filters: BTreeSet::new(), since: BTreeSet::new(), behind: None }]
            }
        };
        ports.iter().flat_map(of).collect()
    }

    /// Describes an operator's output rows only by their origin `from`, when it is unknown how their columns were computed.
    fn opaque(&self, from: String, node: &GraphNode) -> RowLineage {
        let columns = (0..node.schema.len()).map(|at| format!("c{at}")).collect();
        let behind = node.kind.has_state().then(|| self.ids[self.flows.len()]);
        RowLineage { from, columns, filters: BTreeSet::new(), since: BTreeSet::new(), behind }
    }

    fn leaving(&self, node: &GraphNode, meaning: Option<&StateMeaning>) -> Vec<RowLineage> {
        let first = || node.inputs.first().map(|ports| self.arriving(ports)).unwrap_or_default();
        let each = |change: &dyn Fn(&mut RowLineage)| -> Vec<RowLineage> {
            let mut flows = first();
            flows.iter_mut().for_each(change);
            flows
        };

        match &node.kind {
            OperatorKind::Source(source) => {
                let columns = wording::name_source_columns(source, &node.schema);
                let (filters, since) = Default::default();
                vec![RowLineage { from: wording::name_table(source), columns, filters, since, behind: None }]
            }
            OperatorKind::Calc(calc) => each(&|flow| {
                // A new module applies to later rows, but its retractions would not match the rows of the old one.
                let with_modules = node.changelog;
                let describe = |expr| expression(expr, &flow.columns, with_modules);
                let passed: Vec<String> =
                    calc.filter.iter().flat_map(wording::split_conjunction).map(describe).collect();
                flow.filters.extend(passed.clone());
                flow.since.extend(passed);
                flow.columns = calc.project.iter().map(describe).collect();
            }),
            OperatorKind::Unnest(unnest) => each(&|flow| {
                let items = flow.columns.get(unnest.column).cloned().unwrap_or_default();
                flow.from = brief(format!("items of {items} outer {} of {}", unnest.outer, flow.from));
                flow.columns.truncate(unnest.column);
                let new = node.schema.fields.iter().skip(unnest.column).enumerate();
                flow.columns.extend(new.map(|(at, field)| brief(format!("item {at} {} of {items}", field.name))));
            }),
            OperatorKind::ArrayAggregate(aggregate) => each(&|flow| {
                let consumed = flow.columns.split_off(aggregate.passed);
                let what = format!("{} of {consumed:?}", node.kind.about().identity());
                flow.columns
                    .extend((0..node.schema.len() - aggregate.passed).map(|index| brief(format!("{index} {what}"))));
            }),
            OperatorKind::Sink(_) => Vec::new(),
            OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Merge => first(),
            // A sort passes all rows on unchanged. So a learner after it keeps its model even if the sort is reset.
            OperatorKind::Over(over) if over.sorts => first(),
            // The global phase of a two-phase window aggregate merges the sites' partial results, and ends up with the
            // same windows as a single-phase aggregate.
            OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Global => each(&|flow| {
                flow.columns.truncate(window.keys.len() + window.aggregates.len());
                add_results(flow, node, &meaning.expect("it has state").what);
            }),
            // A broadcast join stores none of the stream's rows. It adds columns to them, as a lookup does.
            OperatorKind::TemporalJoin(join) if join.shared.is_some() => {
                let table = self.arriving(&node.inputs[1]);
                let origins: BTreeSet<&String> = table.iter().map(|flow| &flow.from).collect();
                let filters: BTreeSet<_> = table.iter().map(|flow| &flow.filters).collect();
                let columns = merge_columns(&table);

                each(&|flow| {
                    let keys: BTreeSet<_> =
                        join.keys.iter().map(|(left, right)| (&flow.columns[*left], &columns[*right])).collect();
                    let lookup = brief(format!("{origins:?} on {keys:?}"));
                    flow.columns.extend(columns.iter().map(|column| brief(format!("{column} of {lookup}"))));
                    flow.columns.truncate(node.schema.len());

                    let condition = join.filter.as_ref().map(|filter| expression(filter, &flow.columns, false));
                    let passed = brief(format!("outer {} {lookup} {filters:?} {condition:?}", join.outer));
                    flow.filters.insert(passed.clone());
                    flow.since.insert(passed);
                })
            }
            // A learner stores no rows either. Its results depend on what it has learned, and not on the other columns.
            kind if wording::appends_columns(kind) => each(&|flow| {
                let what = &meaning.expect("it has state").what;
                if matches!(kind, OperatorKind::Track(_)) {
                    flow.from = brief(format!("{what} of {}", flow.from));
                }
                flow.columns.extend(matches!(kind, OperatorKind::Figures(_)).then(|| wording::IS_INPUT_ROW.into()));

                let added = node.schema.fields.iter().skip(flow.columns.len());
                flow.columns.extend(added.map(|field| brief(format!("{} of {what}", field.name))));
            }),
            kind if kind.has_state() => self.results(node, meaning.expect("it has state")),
            kind => each(&|flow| {
                let added = kind.about().added(&named(&flow.columns, node));
                // The windows decide how often a row is repeated, also if no later operator reads their bounds.
                if matches!(kind, OperatorKind::WindowAssign(_)) {
                    flow.from = brief(format!("{added} of {}", flow.from));
                }

                if let OperatorKind::LookupJoin(join) = kind {
                    let inner = if join.kind == JoinKind::Inner { "inner" } else { "" };
                    let filter = join.filter.as_ref().map(Expr::to_string).unwrap_or_default();
                    let passed = brief(format!("{inner} {added} {filter}"));
                    flow.filters.insert(passed.clone());
                    flow.since.insert(passed);
                }

                let new = node.schema.fields.iter().skip(flow.columns.len());
                flow.columns.extend(
                    new.map(|field| brief(format!("{added} {}{}", field.name, wording::select_output(kind, field)))),
                );
            }),
        }
    }

    /// Describes how a stateful operator's output rows are computed, with one description for each table or operator
    /// that its input comes from.
    fn results(&self, node: &GraphNode, meaning: &StateMeaning) -> Vec<RowLineage> {
        let id = self.ids[self.flows.len()];
        let fixed_columns = |input: &InputLineage| {
            if meaning.stored.is_empty() { format!("{:?}", input.columns) } else { String::new() }
        };

        if node.inputs.len() > 1 {
            let conditions = match &node.kind {
                OperatorKind::Join(join) if wording::only_filters_output(join) => {
                    wording::describe_condition(join, &self.name_inputs(node))
                }
                _ => BTreeSet::new(),
            };

            // Describe a join's output separately for each pair of left and right source, so that adding a table to one
            // side does not change the descriptions of the other pairs.
            let side = |number| meaning.inputs.iter().filter(move |(_, input)| input.number == number);
            let pair = |(left, l): (&String, &InputLineage), (right, r): (&String, &InputLineage)| {
                let from =
                    format!("{} of {left}: {} and {right}: {}", meaning.what, fixed_columns(l), fixed_columns(r));
                let mut flow = self.opaque(brief(from), node);
                flow.filters.insert(brief(format!("{:?} and {:?}", l.filters, r.filters)));
                flow.filters.extend(conditions.iter().cloned());

                let sides = meaning.stored.iter().zip([left, right]).enumerate();
                let stored = sides.flat_map(|(side, (columns, from))| {
                    columns.iter().map(move |column| brief(format!("{side} {:?}", column.of[from])))
                });
                flow.columns.iter_mut().zip(stored).for_each(|(column, name)| *column = name);
                if let Some(row_kind) = flow.columns.last_mut().filter(|_| node.changelog) {
                    row_kind.clear();
                }
                flow
            };
            return side(0).flat_map(|left| side(1).map(move |right| pair(left, right))).collect();
        }

        let result = |mut flow: RowLineage| {
            let mut before = std::mem::take(&mut flow.columns);
            if meaning.is_updated {
                before.pop(); // drop the row kind column
            }

            let name = |at: &usize| before.get(*at).cloned().unwrap_or_default();
            let (keys, calls) = node.kind.grouped().unwrap_or_default();
            let input = meaning.inputs.get(&flow.from).cloned().unwrap_or_default();
            if matches!(node.kind, OperatorKind::TopN(_) | OperatorKind::Over(_)) {
                flow.columns.clone_from(&before);
            }

            flow.columns.extend(keys.iter().map(name));
            flow.columns.extend(calls.iter().map(|call| brief(called(call, &name))));
            add_results(&mut flow, node, &meaning.what);
            flow.from = brief(format!("{} by {} of {}", meaning.what, fixed_columns(&input), flow.from));
            RowLineage { behind: Some(id), since: BTreeSet::new(), ..flow }
        };
        self.arriving(&node.inputs[0]).into_iter().map(result).collect()
    }

    fn meaning(&self, node: &GraphNode) -> StateMeaning {
        if let OperatorKind::WindowAggregate(window) = &node.kind
            && window.phase.merges()
        {
            let all = self.of_slices(node);
            return if window.phase.is_partial() {
                StateMeaning { what: format!("slices slices {}", all.what), is_partial: true, ..all }
            } else {
                all
            };
        }
        let grouped = node.kind.grouped();
        let time = node.kind.about().facts().time;
        let (keys, calls) = grouped.unwrap_or_default();
        let carried = match &node.kind {
            OperatorKind::WindowAggregate(WindowAggregate { window: WindowKind::Attached { start, end }, .. }) => {
                vec![*start, *end]
            }
            _ => vec![],
        };
        let input = |ports: &[OutputPort]| ports.first().map(|port| self.schema(*port)).unwrap_or_default();
        let first = node.inputs.first().map(|ports| input(ports)).unwrap_or_default();
        let types = |columns: &[usize]| -> Vec<String> {
            sorted(columns.iter().filter_map(|at| Some(first.fields.get(*at)?.ty.to_string())))
        };
        let names = self.name_inputs(node);
        let row_store = wording::describe_row_store(&node.kind, &names);
        let what = match &node.kind {
            OperatorKind::WindowAggregate(window) => {
                let slices = if window.phase == AggregationPhase::Slices { "slices " } else { "" };
                let clock = if window.time == TimeDomain::Processing { " by the clock" } else { "" };
                let zone = zone_identity(window.zone.as_deref());
                let types = types(&window.keys);
                let windows = if carried.is_empty() { window.window.to_string() } else { "their windows".into() };
                format!("{slices}{windows}{zone}{clock} ltz {} by {types:?}", window.ltz)
            }
            OperatorKind::GroupAggregate(group) => format!("groups by {:?}", types(&group.keys)),
            OperatorKind::TemporalJoin(join) if let Some(key) = &join.shared => {
                format!("table by {key:?} copied {}", join.copied)
            }
            kind if wording::appends_columns(kind) => wording::describe_appender(kind, &names[0], &first),
            kind => row_store.clone().unwrap_or_else(|| kind.about().identity()),
        };
        let part = |call: &AggregateCall| AggregateMeaning {
            call: call.clone(),
            name: shown(call, &first),
            of: BTreeMap::new(),
        };
        let describe_column = |field: &Field| StoredColumn { ty: field.ty.clone(), of: BTreeMap::new() };
        let key_fields = if keys.len() > 1 { &node.schema.fields[..keys.len()] } else { &[] };
        let is_auxiliary = matches!(node.kind, OperatorKind::Figures(_));
        let is_regular_join = row_store.is_some() && node.inputs.len() == 2;

        let mut meaning = StateMeaning {
            what,
            key_columns: key_fields.iter().map(describe_column).collect(),
            is_auxiliary,
            keys: keys.len(),
            parts: calls.iter().map(part).collect(),
            columns: node.schema.len(),
            is_partial: matches!(&node.kind, OperatorKind::WindowAggregate(window) if window.phase.is_partial()),
            counts: grouped.is_some() || is_auxiliary,
            ..StateMeaning::default()
        };
        for (number, ports) in node.inputs.iter().enumerate().skip(node.kind.shared_input().unwrap_or(0)) {
            let is_changelog = ports.iter().any(|port| self.graph.nodes[port.node.0].changelog);
            meaning.is_updated |= is_changelog;
            let schema = input(ports);
            if row_store.is_some() {
                let fields = &schema.fields[..schema.len() - usize::from(is_changelog)];
                meaning.stored.push(fields.iter().map(describe_column).collect());
            }
            let is_bounded = is_regular_join && self.is_bounded(ports);

            for flow in self.arriving(ports) {
                let name = |at: &usize| flow.columns.get(*at).cloned().unwrap_or_default();
                let columns = if grouped.is_some() {
                    let time = time.iter().map(|time| match time {
                        TimeDomain::Event { column } => name(column),
                        TimeDomain::Processing => String::new(),
                    });
                    let mut read = sorted(keys.iter().map(name));
                    read.extend(carried.iter().map(name).chain(time));
                    format!("{read:?}")
                } else if wording::appends_columns(&node.kind) {
                    String::new()
                } else {
                    let typed = flow.columns.iter().zip(&schema.fields);
                    brief(format!(
                        "{:?}",
                        typed.map(|(name, field)| format!("{name}: {}", field.ty)).collect::<Vec<_>>()
                    ))
                };
                let from = if number == 0 { flow.from.clone() } else { format!("{} as input {number}", flow.from) };
                for (part, call) in meaning.parts.iter_mut().zip(calls) {
                    part.of.entry(from.clone()).or_default().insert(called(call, &name));
                }
                for (column, name) in meaning.stored.last_mut().into_iter().flatten().zip(&flow.columns) {
                    column.of.entry(from.clone()).or_default().insert(name.clone());
                }
                for (column, key) in meaning.key_columns.iter_mut().zip(keys) {
                    column.of.entry(from.clone()).or_default().insert(name(key));
                }

                if !is_changelog || flow.columns.last() == Some(&expression(&insertion(), &[], true)) {
                    meaning.retracted_by.entry(from.clone()).or_default();
                } else if let Some(upstream) = flow.behind.filter(|upstream| self.is_output_of(*upstream, &flow)) {
                    meaning.retracted_by.insert(from.clone(), Some(upstream));
                }

                let input: &mut InputLineage = meaning.inputs.entry(from).or_default();
                input.number = number;
                input.is_bounded = is_bounded;
                input.columns.insert(columns);
                input.filters.insert(flow.filters);
                input.since.insert(flow.since);
                meaning.behind.extend(flow.behind);
            }
        }

        if !meaning.is_updated || meaning.inputs.len() == node.inputs.len() {
            meaning.retracted_by.clear();
        }
        meaning
    }

    /// Whether these are the rows that an operator emits, and not for example their items.
    fn is_output_of(&self, operator: OperatorId, rows: &RowLineage) -> bool {
        let mut outputs = self.ids.iter().zip(&self.flows).rev();
        outputs.any(|(id, flows)| *id == operator && flows.iter().any(|flow| flow.from == rows.from))
    }

    /// Describes the state of a window aggregate that merges partial results from sites, by combining the descriptions
    /// of the partial aggregates that send them.
    fn of_slices(&self, node: &GraphNode) -> StateMeaning {
        let ports = node.inputs.iter().flatten();
        let mut slices = ports.filter_map(|port| self.meanings[port.node.0].clone());
        let mut all = slices.next().unwrap_or_default();
        all.what = all.what.trim_start_matches("slices ").to_owned();
        (all.columns, all.is_partial) = (node.schema.len(), false);

        for other in slices {
            for (from, input) in other.inputs {
                let known = all.inputs.entry(from).or_default();
                known.columns.extend(input.columns);
                known.filters.extend(input.filters);
                known.since.extend(input.since);
            }

            for (part, more) in all.parts.iter_mut().zip(other.parts) {
                more.of.into_iter().for_each(|(from, of)| part.of.entry(from).or_default().extend(of));
            }

            for (key, more) in all.key_columns.iter_mut().zip(other.key_columns) {
                more.of.into_iter().for_each(|(from, of)| key.of.entry(from).or_default().extend(of));
            }
            all.behind.extend(other.behind);
        }
        all
    }

    /// The names of the columns of each input.
    fn name_inputs(&self, node: &GraphNode) -> Vec<Vec<String>> {
        node.inputs.iter().map(|ports| merge_columns(&self.arriving(ports))).collect()
    }

    /// The sources whose rows reach these outputs.
    fn list_sources(&self, ports: &[OutputPort]) -> BTreeSet<OperatorId> {
        let mut sources = BTreeSet::new();
        let mut unvisited: BTreeSet<usize> = ports.iter().map(|port| port.node.0).collect();
        while let Some(index) = unvisited.pop_last() {
            let inputs = &self.graph.nodes[index].inputs;
            sources.extend(inputs.is_empty().then_some(self.ids[index]));
            unvisited.extend(inputs.iter().flatten().map(|port| port.node.0));
        }
        sources
    }

    fn is_bounded(&self, ports: &[OutputPort]) -> bool {
        ports.iter().all(|port| self.bounded[port.node.0])
    }

    fn schema(&self, port: OutputPort) -> Schema {
        match port.output {
            EdgeOutput::Main => self.graph.nodes[port.node.0].schema.clone(),
            _ => Schema::default(),
        }
    }
}

/// Appends to `flow` a name for each of the operator's result columns, describing how the column is computed.
fn add_results(flow: &mut RowLineage, node: &GraphNode, what: &str) {
    let new = flow.columns.len()..node.schema.len();
    flow.columns.extend(new.enumerate().map(|(at, _)| brief(format!("result {at} of {what}"))));
}

/// Sorts the descriptions of grouping keys, whose order has no meaning.
fn sorted(descriptions: impl Iterator<Item = String>) -> Vec<String> {
    let mut descriptions: Vec<String> = descriptions.collect();
    descriptions.sort();
    descriptions
}

/// Formats an aggregate call, using `name` for its columns.
fn called(call: &AggregateCall, name: &dyn Fn(&usize) -> String) -> String {
    let arg = call.arg.as_ref().map_or_else(|| "*".to_owned(), name);
    let distinct = if call.distinct { "DISTINCT " } else { "" };
    let filter = call.filter.as_ref().map(name).filter(|filter| filter != wording::IS_INPUT_ROW);
    let filter = filter.map(|filter| format!(" where {filter}")).unwrap_or_default();
    format!("{}({distinct}{arg}){filter}", call.sql())
}

/// Formats an aggregate call with the input's column names.
fn shown(call: &AggregateCall, input: &Schema) -> String {
    called(call, &|at| input.fields.get(*at).map(|field| field.name.clone()).unwrap_or_default())
}

/// The schema of an operator's input, with the given column names.
fn named(columns: &[String], node: &GraphNode) -> Schema {
    let of = |(name, field): (&String, &Field)| Field { name: name.clone(), ..field.clone() };
    Schema::new(columns.iter().zip(&node.schema.fields).map(of).collect())
}

/// One name for each column of rows from several origins.
fn merge_columns(flows: &[RowLineage]) -> Vec<String> {
    let merge = |column: usize| {
        let names: BTreeSet<&str> = flows.iter().filter_map(|flow| Some(flow.columns.get(column)?.as_str())).collect();
        brief(Vec::from_iter(names).join(" or "))
    };
    (0..flows.first().map_or(0, |flow| flow.columns.len())).map(merge).collect()
}
