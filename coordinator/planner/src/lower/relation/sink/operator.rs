//! Builds the sink operator of one target: resolves its connector and format, and adapts each input to them by adding
//! or dropping the row kind, or by deduplicating it.

use super::updates::explain_updates;
use super::{PendingSink, PendingSinkInput};
use crate::bind::bound::InsertTarget;
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::contract::options::PlanOptions;
use crate::logical::catalog::{CatalogTable, ColumnKind, SqlCatalog};
use crate::lower::config::PlannerSettings;
use crate::lower::graph::columns::select_all_columns;
use crate::lower::graph::materialize::{UpsertMaterialize, has_volatile_columns};
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort, labels, upsert};
use crate::lower::relation::model_guard::build_model_guard;
use crate::lower::relation::roles::FinalAnswer;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::connector::{CommonTableOptions, DeferredOptions, SinkChangelogMode, SinkConnector, TableFormat};
use ef_proto::plan::{Calc, Guard, OperatorKind, Sink};
use ef_proto::schema::Schema;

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

/// Decides in which cases a bounded query writes only its final answer to `target`.
pub fn choose_final_answer(target: &InsertTarget, catalog: &SqlCatalog, options: &PlanOptions) -> FinalAnswer {
    let InsertTarget::Table(name) = target else {
        return if options.wants_final_answer { FinalAnswer::Requested } else { FinalAnswer::IfSorted };
    };

    match catalog.tables.get(name) {
        // A bridge forwards watermarks, behind which the answer would be late.
        Some(table) if table.connector_name() == "bridge" => FinalAnswer::Never,
        Some(table) if !takes_updates(table, catalog) => FinalAnswer::IfUpdating,
        _ => FinalAnswer::IfSorted,
    }
}

fn takes_insertions(table: &CatalogTable, catalog: &SqlCatalog) -> bool {
    collect_sink_options(&table.name, table, catalog).sample(ef_connectors::parse_sink).is_ok()
}

fn takes_updates(table: &CatalogTable, catalog: &SqlCatalog) -> bool {
    let mut options = collect_sink_options(&table.name, table, catalog);
    options.changelog = true;
    options
        .sample(ef_connectors::parse_sink)
        .is_ok_and(|((connector, _), _)| !matches!(connector.takes_changelog(), SinkChangelogMode::Refused))
}

impl PendingSink {
    pub fn add_to_graph(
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
            if changelog && error.key == "format" && takes_insertions(table, catalog) {
                self.refused_updates_error(&error.message, graph)
            } else {
                table.option_error(error)
            }
        })?;

        let common = CommonTableOptions::parse(&mut options).map_err(|error| table.option_error(error))?;
        options.finish().map_err(|error| table.option_error(error))?;
        // A sink with a changelog format needs the row kind column even if its input is insert-only.
        let takes_row_kind = changelog || format.as_ref().is_some_and(TableFormat::writes_changelog);
        let keys = match connector.takes_changelog() {
            SinkChangelogMode::Refused if changelog => return Err(self.append_only_table_error(name, graph)),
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

    fn append_only_table_error(&self, table: &str, graph: &OperatorGraph) -> PlannerError {
        let refusal = format!(
            "table `{table}` takes only inserted rows, but this query updates rows; use a table that is upserted by \
             its PRIMARY KEY"
        );
        self.refused_updates_error(&refusal, graph)
    }

    /// Names the cause of the updates first, because the mistake is more often in the query than in the table.
    fn refused_updates_error(&self, refusal: &str, graph: &OperatorGraph) -> PlannerError {
        let updating = self.inputs.iter().filter(|input| input.changelog && !input.is_insert_only_changelog);
        match explain_updates(graph, updating.flat_map(|input| &input.ports)) {
            Some(cause) => PlannerError::new(cause, self.span).hint(format!("if the updates are intended: {refusal}")),
            None => PlannerError::new(refusal, self.span),
        }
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
                let NodeId(partitioning_operator) = origin.path[0];
                let updates_rows = graph.nodes[partitioning_operator].changelog;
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
    // Whether an interval join upstream holds each row until its label (the true outcome) is known.
    let has_late_labels = ports.iter().any(|port| awaits_labels[port.node.0]);
    let guard = build_model_guard(table, takes_row_kind, has_late_labels)?;
    Ok(graph.get_or_add_node(OperatorKind::Guard(guard), vec![ports], schema.clone(), takes_row_kind))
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
