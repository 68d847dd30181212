//! Lowers sinks. Each target has one sink operator for the whole job, which all INSERTs into that table feed. A sink's
//! rejected rows are one more input of its `'error.table'`.

use super::model_guard::build_model_guard;
use super::rel::PendingRelation;
use super::side_table;
use crate::bind::bound::{BoundInsert, InsertTarget};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::logical::catalog::{CatalogTable, ColumnKind, SqlCatalog};
use crate::lower::config::PlannerSettings;
use crate::lower::graph::columns::select_all_columns;
use crate::lower::graph::materialize::{UpsertMaterialize, has_volatile_columns};
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort, labels, upsert};
use crate::text::error::{PlannerError, SqlSpan, suggest_similar_name};
use ef_proto::connector::{CommonTableOptions, DeferredOptions, SinkChangelogMode, SinkConnector, TableFormat};
use ef_proto::plan::{Calc, Guard, OperatorKind, Sink};
use ef_proto::schema::{DataType, Schema};

const ERROR_TABLE: &str = "error.table";

/// Collects the tables that a job writes and the inputs of each, in file order, to create one sink operator per table.
#[derive(Default)]
pub struct SinkLowering {
    targets: Vec<PendingSink>,
}

struct PendingSink {
    target: InsertTarget,
    span: SqlSpan,
    inputs: Vec<PendingSinkInput>,
}

struct PendingSinkInput {
    ports: Vec<OutputPort>,
    /// The columns, without the row kind column `_op`.
    schema: Schema,
    changelog: bool,
    /// Whether the input is a changelog without retractions; see [`PendingRelation::is_insert_only_changelog`].
    is_insert_only_changelog: bool,
}

/// The sink operator for a target table, and how its inputs must be adapted.
struct ResolvedSink {
    sink: Sink,
    schema: Schema,
    /// Whether the sink receives the row kind (`_op`).
    takes_row_kind: bool,
    common: CommonTableOptions,
    /// For each input, whether it must be deduplicated to the last row per primary key before the sink.
    deduplicated_inputs: Vec<bool>,
    /// The table's options. None for the stdout sink, which has no table.
    deferred: Option<DeferredOptions>,
}

/// The rows that `table` rejects are written to `error_table`.
struct ErrorTableLink<'a> {
    table: &'a CatalogTable,
    error_table: &'a CatalogTable,
}

impl SinkLowering {
    pub fn add_insert(
        &mut self,
        insert: &BoundInsert,
        mut relation: PendingRelation,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        relation.stop_forwarding_late_row_columns();
        relation.materialize(graph)?;
        if let Some(field) = relation.base.fields.iter().find(|field| field.ty == DataType::Interval) {
            let message = format!("column `{}` is an INTERVAL, which cannot be written to a table", field.name);
            return Err(
                PlannerError::new(message, insert.span).hint("accepted: a number, such as TIMESTAMPDIFF(SECOND, a, b)")
            );
        }

        let input = PendingSinkInput {
            ports: relation.ports,
            schema: relation.base,
            changelog: relation.is_changelog,
            is_insert_only_changelog: relation.is_insert_only_changelog,
        };
        self.get_or_add_sink(insert.target.clone(), insert.span).inputs.push(input);
        Ok(())
    }

    /// Adds a side output whose rows already have the table's columns.
    pub fn add_side_output(&mut self, table: &CatalogTable, ports: Vec<OutputPort>, span: SqlSpan) {
        let input =
            PendingSinkInput { ports, schema: table.sink_schema(), changelog: false, is_insert_only_changelog: false };
        self.get_or_add_sink(InsertTarget::Table(table.name.clone()), span).inputs.push(input);
    }

    fn get_or_add_sink(&mut self, target: InsertTarget, span: SqlSpan) -> &mut PendingSink {
        let index = self.targets.iter().position(|sink| sink.target == target).unwrap_or_else(|| {
            self.targets.push(PendingSink { target, span, inputs: Vec::new() });
            self.targets.len() - 1
        });
        &mut self.targets[index]
    }

    /// Adds the sink operators and returns each with its table's common options.
    pub fn add_sink_operators(
        mut self,
        catalog: &SqlCatalog,
        settings: &PlannerSettings,
        graph: &mut OperatorGraph,
    ) -> Result<Vec<(NodeId, CommonTableOptions)>, PlannerError> {
        let mut unconnected_error_tables = self.register_error_tables(catalog)?;
        let mut sinks = Vec::with_capacity(self.targets.len());
        // Create each sink only once no other sink still has to connect its rejected rows to it.
        while let Some(index) = self.find_sink_with_all_inputs(&unconnected_error_tables) {
            let sink = self.targets.remove(index);
            let link = unconnected_error_tables
                .iter()
                .position(|link| sink.writes_table(link.table))
                .map(|index| unconnected_error_tables.remove(index));
            let (node, common) = sink.add_to_graph(catalog, settings, graph)?;
            if let Some(ErrorTableLink { table, error_table }) = link {
                self.add_side_output(
                    error_table,
                    side_table::project_errors_onto_table(node, table, error_table, "rejected rows", graph)?,
                    table.span,
                );
            }
            sinks.push((node, common));
        }

        // Any pairs that remain are waiting for each other.
        let Some(ErrorTableLink { table, error_table }) = unconnected_error_tables.first() else { return Ok(sinks) };
        let message =
            format!("table `{}`: 'error.table' = '{}' forms a cycle of error tables", table.name, error_table.name);
        Err(PlannerError::new(message, table.option_span(ERROR_TABLE))
            .hint("accepted: an error table whose own 'error.table' does not lead back to this table"))
    }

    fn find_sink_with_all_inputs(&self, unconnected: &[ErrorTableLink]) -> Option<usize> {
        self.targets.iter().position(|sink| !unconnected.iter().any(|link| sink.writes_table(link.error_table)))
    }

    /// Pairs each written table that has an error table with that table, which becomes a written table too.
    fn register_error_tables<'a>(&mut self, catalog: &'a SqlCatalog) -> Result<Vec<ErrorTableLink<'a>>, PlannerError> {
        let mut links = Vec::new();
        // The list grows during the loop, because an error table may have an error table of its own.
        let mut next = 0;
        while let Some(sink) = self.targets.get(next) {
            next += 1;
            let InsertTarget::Table(name) = &sink.target else { continue };
            // If the connector never rejects rows, 'error.table' applies only to reading the table.
            let Some(table) = catalog.tables.get(name).filter(|declared| can_reject_rows(declared)) else { continue };
            let Some(name) = table.options.get(ERROR_TABLE) else { continue };

            let Some(error_table) = catalog.tables.get(name) else {
                let message = format!("table `{}`: side table `{name}` does not exist", table.name);
                let hint = suggest_similar_name(name, catalog.tables.keys().map(String::as_str));
                return Err(PlannerError::new(message, table.option_span(ERROR_TABLE)).hint(hint));
            };

            self.get_or_add_sink(InsertTarget::Table(error_table.name.clone()), table.span);
            links.push(ErrorTableLink { table: table.as_ref(), error_table: error_table.as_ref() });
        }
        Ok(links)
    }
}

fn can_reject_rows(table: &CatalogTable) -> bool {
    let format = table.options.get("format").map(String::as_str);
    ef_connectors::find_connector(table.connector_name()).is_ok_and(|connector| connector.rejects_rows(format))
}

/// Drops `_op` from a changelog that has no retractions. `schema` excludes `_op`.
fn drop_row_kind(graph: &mut OperatorGraph, ports: Vec<OutputPort>, schema: &Schema) -> Vec<OutputPort> {
    let kind = OperatorKind::Calc(Calc { filter: None, project: select_all_columns(schema) });
    vec![graph.get_or_add_insert_only_node(kind, vec![ports], schema.clone())]
}

/// Reduces a changelog to the last row of each primary key.
fn deduplicate_by_primary_key(
    input: PendingSinkInput,
    primary_key: &[usize],
    settings: &PlannerSettings,
    graph: &mut OperatorGraph,
) -> Vec<OutputPort> {
    // A deduplication matches retractions by all columns, which fails with a volatile one such as CURRENT_TIMESTAMP.
    // Such rows get an upsert materializer later instead, unless the job keeps an older edition of the planner's rules.
    let may_materialize = settings.upsert_materialize != UpsertMaterialize::None;
    if may_materialize && has_volatile_columns(graph, &input.ports) && is_edition_at_least(PlannerEdition::Fourth) {
        return input.ports;
    }

    let ttl_ms = settings.state_ttl_ms.filter(|ms| *ms > 0);
    let deduplication = OperatorKind::TopN(upsert::keep_last_row_per_key(primary_key, ttl_ms));
    vec![graph.get_or_add_changelog_node(deduplication, vec![input.ports], input.schema)]
}

/// The table's options, and those that its `PARTITIONED BY` and the session's time zone imply.
fn collect_sink_options(name: &str, table: &CatalogTable, catalog: &SqlCatalog) -> DeferredOptions {
    let mut deferred = DeferredOptions::new(name, &table.options, &table.sink_schema(), &table.primary_key);

    if table.is_parquet() {
        for (index, column) in table.partitioned_by.iter().enumerate() {
            deferred.options.insert(format!("{}{index}", ef_proto::connector::PARTITION_KEYS), column.clone());
        }
    }
    if let Some(option) = ef_connectors::time_zone_option(table.connector_name())
        && let Some(zone) = &catalog.zone
    {
        deferred.options.entry(option.into()).or_insert_with(|| zone.clone());
    }
    deferred
}

impl PendingSink {
    fn writes_table(&self, table: &CatalogTable) -> bool {
        matches!(&self.target, InsertTarget::Table(name) if *name == table.name)
    }

    fn add_to_graph(
        self,
        catalog: &SqlCatalog,
        settings: &PlannerSettings,
        graph: &mut OperatorGraph,
    ) -> Result<(NodeId, CommonTableOptions), PlannerError> {
        let resolved = self.resolve_sink_for_inputs(catalog, graph)?;
        let ResolvedSink { sink, schema, takes_row_kind, common, deduplicated_inputs, deferred } = resolved;

        let mut ports = Vec::new();
        for (input, needs_deduplication) in self.inputs.into_iter().zip(deduplicated_inputs) {
            check_input_types(&input, &sink, &schema, self.span)?;

            ports.extend(if takes_row_kind && !input.changelog {
                graph.add_insert_row_kind(input.ports, &input.schema)
            } else if !takes_row_kind && input.changelog {
                drop_row_kind(graph, input.ports, &input.schema)
            } else if needs_deduplication {
                deduplicate_by_primary_key(input, &sink.keys, settings, graph)
            } else {
                input.ports
            });
        }
        // The rows for a 'model-guard' table are consumed by an operator that counts a model's mistakes.
        if let Some(table) = catalog.tables.get(&sink.table).filter(|table| table.connector_name() == Guard::CONNECTOR)
        {
            ports = vec![add_model_guard(table, ports, &schema, takes_row_kind, graph)?];
        }

        let schema = if takes_row_kind { schema.with_op() } else { schema };
        let port = graph.get_or_add_node(OperatorKind::Sink(sink), vec![ports], schema, takes_row_kind);
        if let Some(deferred) = deferred {
            graph.record_deferred_options(port, deferred);
        }
        Ok((port.node, common))
    }

    fn resolve_sink_for_inputs(
        &self,
        catalog: &SqlCatalog,
        graph: &OperatorGraph,
    ) -> Result<ResolvedSink, PlannerError> {
        let is_changelog = self.inputs.iter().any(|input| input.changelog);
        let has_updates = self.inputs.iter().any(|input| input.changelog && !input.is_insert_only_changelog);
        match self.resolve_connector(is_changelog, catalog, graph) {
            // A changelog without updates can also be written to an append-only table.
            Err(_) if is_changelog && !has_updates => self.resolve_connector(false, catalog, graph),
            resolved => resolved,
        }
    }

    /// Resolves the target's connector and format. `changelog` is whether the input may retract rows.
    fn resolve_connector(
        &self,
        changelog: bool,
        catalog: &SqlCatalog,
        graph: &OperatorGraph,
    ) -> Result<ResolvedSink, PlannerError> {
        match &self.target {
            InsertTarget::Stdout => Ok(self.resolve_stdout_sink(changelog)),
            InsertTarget::Table(name) => self.resolve_table_sink(name, changelog, catalog, graph),
        }
    }

    fn resolve_stdout_sink(&self, changelog: bool) -> ResolvedSink {
        let schema = self.inputs.first().map(|input| input.schema.clone()).unwrap_or_default();
        let connector = SinkConnector::Stdout;
        let sink = Sink { table: "stdout".into(), connector, format: None, changelog, keys: vec![] };
        let common = CommonTableOptions::default();
        let deduplicated_inputs = vec![false; self.inputs.len()];
        ResolvedSink { sink, schema, takes_row_kind: changelog, common, deduplicated_inputs, deferred: None }
    }

    fn resolve_table_sink(
        &self,
        name: &str,
        changelog: bool,
        catalog: &SqlCatalog,
        graph: &OperatorGraph,
    ) -> Result<ResolvedSink, PlannerError> {
        let Some(table) = catalog.tables.get(name) else {
            return Err(PlannerError::new(format!("table `{name}` is not declared"), self.span));
        };

        check_columns_are_writable(name, table)?;

        let schema = table.sink_schema();
        let mut deferred = collect_sink_options(name, table, catalog);
        deferred.changelog = changelog;

        // Only workers know site labels and secrets, so `sample` validates the options with stand-ins for them. A
        // format that cannot take a changelog is reported at the query, not at the table.
        let ((connector, format), mut options) = deferred.sample(ef_connectors::parse_sink).map_err(|error| {
            if changelog && error.key == "format" {
                PlannerError::new(error.message, self.span)
            } else {
                table.option_error(error)
            }
        })?;

        let common = CommonTableOptions::parse(&mut options).map_err(|error| table.option_error(error))?;
        options.finish().map_err(|error| table.option_error(error))?;
        // A sink with a changelog format needs the row kind column even if its input is insert-only.
        let takes_row_kind = changelog || format.as_ref().is_some_and(TableFormat::writes_changelog);
        let keys = match connector.takes_changelog() {
            SinkChangelogMode::Refused if changelog => return Err(self.append_only_table_error(name)),
            SinkChangelogMode::Refused | SinkChangelogMode::Raw => Vec::new(),
            SinkChangelogMode::Upsert => table.primary_key.iter().filter_map(|key| schema.index_of(key)).collect(),
        };
        let deduplicated_inputs = if changelog {
            self.mark_inputs_needing_deduplication(name, &keys, &schema, catalog, graph)?
        } else {
            vec![false; self.inputs.len()]
        };
        let sink = Sink { table: name.to_owned(), connector, format, changelog: takes_row_kind, keys };
        Ok(ResolvedSink { sink, schema, takes_row_kind, common, deduplicated_inputs, deferred: Some(deferred) })
    }

    fn append_only_table_error(&self, table: &str) -> PlannerError {
        let message = format!("table `{table}` takes only inserted rows, but this query updates rows");
        PlannerError::new(message, self.span).hint(
            "accepted: a GROUP BY on window_start and window_end, or no GROUP BY, whose rows are final; or a \
             table that is upserted by its PRIMARY KEY",
        )
    }

    /// Checks that the sink's primary key identifies one row of the query. Returns, for each input, whether it must be
    /// deduplicated first, which is the case for a Top-N whose row number is not part of the key.
    fn mark_inputs_needing_deduplication(
        &self,
        table: &str,
        keys: &[usize],
        schema: &Schema,
        catalog: &SqlCatalog,
        graph: &OperatorGraph,
    ) -> Result<Vec<bool>, PlannerError> {
        let mut deduplicated_inputs = vec![false; self.inputs.len()];
        if keys.is_empty() {
            return Ok(deduplicated_inputs);
        }

        let primary_key_of_table =
            |name: &str| catalog.tables.get(name).map(|table| table.primary_key.clone()).unwrap_or_default();
        for (index, input) in self.inputs.iter().enumerate().filter(|(_, input)| input.changelog) {
            for origin in
                input.ports.iter().flat_map(|port| upsert::find_update_keys(graph, *port, &primary_key_of_table))
            {
                if origin.is_only_row_number_uncovered(keys) {
                    deduplicated_inputs[index] = true;
                    continue;
                }

                // An insert-only branch of a union updates no rows.
                let updates_rows = graph.nodes[origin.path[0].0].changelog;
                let uncovered_keys = origin.list_uncovered_keys(keys);
                if updates_rows && !uncovered_keys.is_empty() {
                    let primary_key: Vec<&str> = keys.iter().map(|key| schema.fields[*key].name.as_str()).collect();
                    return Err(self.insufficient_primary_key_error(table, &primary_key, &uncovered_keys));
                }
            }
        }
        Ok(deduplicated_inputs)
    }

    fn insufficient_primary_key_error(
        &self,
        table: &str,
        primary_key: &[&str],
        uncovered_keys: &[&str],
    ) -> PlannerError {
        let message = format!(
            "the query updates rows by {}, which the PRIMARY KEY ({}) of table `{table}` does not tell apart: \
             different rows would overwrite each other",
            uncovered_keys.join(", "),
            primary_key.join(", ")
        );
        let hint =
            "accepted: a PRIMARY KEY with all columns of the GROUP BY, or of the key of the changelog that is read";
        PlannerError::new(message, self.span).hint(hint)
    }
}

fn check_columns_are_writable(name: &str, table: &CatalogTable) -> Result<(), PlannerError> {
    let unwritable =
        table.columns.iter().find(|column| matches!(column.kind, ColumnKind::Metadata { virtual_: false, .. }));
    if let Some(column) = unwritable {
        let message = format!("table `{name}`: METADATA column `{}` cannot be written", column.field.name);
        return Err(
            PlannerError::new(message, table.span).hint("accepted: METADATA … VIRTUAL, which an INSERT leaves out")
        );
    }
    Ok(())
}

fn check_input_types(
    input: &PendingSinkInput,
    sink: &Sink,
    schema: &Schema,
    span: SqlSpan,
) -> Result<(), PlannerError> {
    let input_types = input.schema.fields.iter().map(|field| &field.ty);
    if input_types.ne(schema.fields.iter().map(|field| &field.ty)) {
        let message = format!(
            "internal error of the planner: sink `{}` gets input with the wrong schema {:?}",
            sink.table, input.schema
        );
        return Err(PlannerError::new(message, span));
    }
    Ok(())
}

fn add_model_guard(
    table: &CatalogTable,
    ports: Vec<OutputPort>,
    schema: &Schema,
    takes_row_kind: bool,
    graph: &mut OperatorGraph,
) -> Result<OutputPort, PlannerError> {
    let awaits_labels = labels::mark_nodes_after_horizon_joins(graph);
    let guard = build_model_guard(table, takes_row_kind, ports.iter().any(|port| awaits_labels[port.node.0]))?;
    Ok(graph.get_or_add_node(OperatorKind::Guard(guard), vec![ports], schema.clone(), takes_row_kind))
}
