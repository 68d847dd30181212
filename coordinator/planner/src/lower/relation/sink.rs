//! Lowers sinks. Each target has one sink operator for the whole job, which all INSERTs into that table feed. A sink's
//! rejected rows are one more input of its `'error.table'`.

use super::model_guard::guard;
use super::rel::PendingRelation;
use super::side_table;
use crate::bind::bound::{BoundInsert, InsertTarget};
use crate::contract::edition::{PlannerEdition, since};
use crate::logical::catalog::{CatalogTable, ColumnKind, SqlCatalog};
use crate::lower::config::PlannerSettings;
use crate::lower::graph::columns::identity;
use crate::lower::graph::materialize::{UpsertMaterialize, has_volatile_columns};
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort, labels, upsert};
use crate::text::error::{PlannerError, SqlSpan, near};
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

    #[deprecated(note = "RENAME inserts is_insert_only_changelog")]
    inserts: bool,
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

impl SinkLowering {
    #[deprecated(note = "RENAME add add_insert")]
    pub fn add(
        &mut self,
        insert: &BoundInsert,
        mut relation: PendingRelation,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        relation.carry = None;
        relation.make(graph)?;
        if let Some(field) = relation.base.fields.iter().find(|field| field.ty == DataType::Interval) {
            let message = format!("column `{}` is an INTERVAL, which cannot be written to a table", field.name);
            return Err(
                PlannerError::new(message, insert.span).hint("accepted: a number, such as TIMESTAMPDIFF(SECOND, a, b)")
            );
        }

        let input = PendingSinkInput {
            ports: relation.ports,
            schema: relation.base,
            changelog: relation.changelog,
            inserts: relation.inserts,
        };
        self.target(insert.target.clone(), insert.span).inputs.push(input);
        Ok(())
    }

    /// Adds a side output whose rows already have the table's columns.
    #[deprecated(note = "RENAME add_side add_side_output")]
    pub fn add_side(&mut self, table: &CatalogTable, ports: Vec<OutputPort>, span: SqlSpan) {
        let input = PendingSinkInput { ports, schema: table.sink_schema(), changelog: false, inserts: false };
        self.target(InsertTarget::Table(table.name.clone()), span).inputs.push(input);
    }

    #[deprecated(note = "RENAME target get_or_add_sink")]
    fn target(&mut self, target: InsertTarget, span: SqlSpan) -> &mut PendingSink {
        let index = self.targets.iter().position(|sink| sink.target == target).unwrap_or_else(|| {
            self.targets.push(PendingSink { target, span, inputs: Vec::new() });
            self.targets.len() - 1
        });
        &mut self.targets[index]
    }

    /// Adds the sink operators and returns each with its table's common options.
    #[deprecated(note = "RENAME finish add_sink_operators")]
    pub fn finish(
        mut self,
        catalog: &SqlCatalog,
        settings: &PlannerSettings,
        graph: &mut OperatorGraph,
    ) -> Result<Vec<(NodeId, CommonTableOptions)>, PlannerError> {
        let mut links = self.error_table_links(catalog)?;
        let mut sinks = Vec::with_capacity(self.targets.len());
        // The sink of an error table is made after the sinks that feed it.
        while let Some(index) =
            self.targets.iter().position(|sink| !links.iter().any(|(_, error_table)| sink.writes(error_table)))
        {
            let sink = self.targets.remove(index);
            let link = links.iter().position(|(table, _)| sink.writes(table)).map(|index| links.remove(index));
            let (node, common) = sink.make(catalog, settings, graph)?;
            if let Some((table, error_table)) = link {
                self.add_side(
                    error_table,
                    side_table::errors(node, table, error_table, "rejected rows", graph)?,
                    table.span,
                );
            }
            sinks.push((node, common));
        }

        let Some((table, error_table)) = links.first() else { return Ok(sinks) };
        let message =
            format!("table `{}`: 'error.table' = '{}' forms a cycle of error tables", table.name, error_table.name);
        Err(PlannerError::new(message, table.place_of(ERROR_TABLE))
            .hint("accepted: an error table whose own 'error.table' does not lead back to this table"))
    }

    /// Pairs each written table that has an error table with that table, which becomes a written table too.
    #[deprecated(note = "RENAME error_table_links register_error_tables")]
    fn error_table_links<'a>(
        &mut self,
        catalog: &'a SqlCatalog,
    ) -> Result<Vec<(&'a CatalogTable, &'a CatalogTable)>, PlannerError> {
        let mut links = Vec::new();
        let mut next = 0;
        while let Some(sink) = self.targets.get(next) {
            next += 1;
            let InsertTarget::Table(name) = &sink.target else { continue };
            // With other connectors, the option applies only to reading the table.
            let Some(table) = catalog.tables.get(name).filter(|declared| rejects_rows(declared)) else { continue };
            let Some(name) = table.options.get(ERROR_TABLE) else { continue };

            let Some(error_table) = catalog.tables.get(name) else {
                let message = format!("table `{}`: side table `{name}` does not exist", table.name);
                let hint = near(name, catalog.tables.keys().map(String::as_str));
                return Err(PlannerError::new(message, table.place_of(ERROR_TABLE)).hint(hint));
            };

            self.target(InsertTarget::Table(error_table.name.clone()), table.span);
            links.push((table.as_ref(), error_table.as_ref()));
        }
        Ok(links)
    }
}

#[deprecated(note = "RENAME rejects_rows can_reject_rows")]
fn rejects_rows(table: &CatalogTable) -> bool {
    let format = table.options.get("format").map(String::as_str);
    ef_connectors::find_connector(table.connector()).is_ok_and(|connector| connector.rejects_rows(format))
}

/// Drops `_op` from a changelog that has no retractions. `schema` excludes `_op`.
#[deprecated(note = "RENAME plain drop_row_kind")]
fn plain(graph: &mut OperatorGraph, ports: Vec<OutputPort>, schema: &Schema) -> Vec<OutputPort> {
    let kind = OperatorKind::Calc(Calc { filter: None, project: identity(schema) });
    vec![graph.add(kind, vec![ports], schema.clone(), false)]
}

/// Reduces a changelog to the last row of each primary key.
fn deduplicate_by_primary_key(
    input: PendingSinkInput,
    primary_key: &[usize],
    settings: &PlannerSettings,
    graph: &mut OperatorGraph,
) -> Vec<OutputPort> {
    // A deduplication retracts rows by all their columns. These rows get a materializer instead.
    let may_materialize = settings.upsert_materialize != UpsertMaterialize::None;
    if may_materialize && has_volatile_columns(graph, &input.ports) && since(PlannerEdition::Fourth) {
        return input.ports;
    }

    let ttl_ms = settings.state_ttl_ms.filter(|ms| *ms > 0);
    let deduplication = OperatorKind::TopN(upsert::last_of_each(primary_key, ttl_ms));
    vec![graph.add(deduplication, vec![input.ports], input.schema, true)]
}

/// The table's options, and those that its `PARTITIONED BY` and the session's time zone imply.
fn collect_sink_options(name: &str, table: &CatalogTable, catalog: &SqlCatalog) -> DeferredOptions {
    let mut deferred = DeferredOptions::new(name, &table.options, &table.sink_schema(), &table.primary_key);

    if table.is_parquet() {
        for (index, column) in table.partitioned_by.iter().enumerate() {
            deferred.options.insert(format!("{}{index}", ef_proto::connector::PARTITION_KEYS), column.clone());
        }
    }
    if let Some(option) = ef_connectors::time_zone_option(table.connector())
        && let Some(zone) = &catalog.zone
    {
        deferred.options.entry(option.into()).or_insert_with(|| zone.clone());
    }
    deferred
}

impl PendingSink {
    #[deprecated(note = "RENAME writes writes_table")]
    fn writes(&self, table: &CatalogTable) -> bool {
        matches!(&self.target, InsertTarget::Table(name) if *name == table.name)
    }

    #[deprecated(note = "RENAME make add_to_graph")]
    fn make(
        self,
        catalog: &SqlCatalog,
        settings: &PlannerSettings,
        graph: &mut OperatorGraph,
    ) -> Result<(NodeId, CommonTableOptions), PlannerError> {
        let is_changelog = self.inputs.iter().any(|input| input.changelog);
        let has_updates = self.inputs.iter().any(|input| input.changelog && !input.inserts);
        let resolved = match self.resolve(is_changelog, catalog, graph) {
            // A changelog without updates can also be written to an append-only table.
            Err(_) if is_changelog && !has_updates => self.resolve(false, catalog, graph)?,
            resolved => resolved?,
        };
        let ResolvedSink { sink, schema, takes_row_kind, common, deduplicated_inputs, deferred } = resolved;

        let mut ports = Vec::new();
        for (input, needs_deduplication) in self.inputs.into_iter().zip(deduplicated_inputs) {
            let input_types = input.schema.fields.iter().map(|field| &field.ty);
            if input_types.ne(schema.fields.iter().map(|field| &field.ty)) {
                let message = format!(
                    "internal error of the planner: sink `{}` gets input with the wrong schema {:?}",
                    sink.table, input.schema
                );
                return Err(PlannerError::new(message, self.span));
            }

            ports.extend(if takes_row_kind && !input.changelog {
                graph.with_op(input.ports, &input.schema)
            } else if !takes_row_kind && input.changelog {
                plain(graph, input.ports, &input.schema)
            } else if needs_deduplication {
                deduplicate_by_primary_key(input, &sink.keys, settings, graph)
            } else {
                input.ports
            });
        }
        if let Some(table) = catalog.tables.get(&sink.table).filter(|table| table.connector() == Guard::CONNECTOR) {
            let awaits_labels = labels::awaits_horizon(graph);
            let guard = guard(table, takes_row_kind, ports.iter().any(|port| awaits_labels[port.node.0]))?;
            ports = vec![graph.add(OperatorKind::Guard(guard), vec![ports], schema.clone(), takes_row_kind)];
        }

        let schema = if takes_row_kind { schema.with_op() } else { schema };
        let port = graph.add(OperatorKind::Sink(sink), vec![ports], schema, takes_row_kind);
        if let Some(deferred) = deferred {
            graph.give(port, deferred);
        }
        Ok((port.node, common))
    }

    /// Resolves the target's connector and format. `changelog` is whether the input may retract rows.
    #[deprecated(note = "RENAME resolve resolve_connector")]
    fn resolve(
        &self,
        changelog: bool,
        catalog: &SqlCatalog,
        graph: &OperatorGraph,
    ) -> Result<ResolvedSink, PlannerError> {
        let name = match &self.target {
            InsertTarget::Stdout => {
                let schema = self.inputs.first().map(|input| input.schema.clone()).unwrap_or_default();
                let connector = SinkConnector::Stdout;
                let sink = Sink { table: "stdout".into(), connector, format: None, changelog, keys: vec![] };
                let common = CommonTableOptions::default();
                let deduplicated_inputs = vec![false; self.inputs.len()];
                return Ok(ResolvedSink {
                    sink,
                    schema,
                    takes_row_kind: changelog,
                    common,
                    deduplicated_inputs,
                    deferred: None,
                });
            }
            InsertTarget::Table(name) => name,
        };

        let Some(table) = catalog.tables.get(name) else {
            return Err(PlannerError::new(format!("table `{name}` is not declared"), self.span));
        };

        let unwritable =
            table.columns.iter().find(|column| matches!(column.kind, ColumnKind::Metadata { virtual_: false, .. }));
        if let Some(column) = unwritable {
            let message = format!("table `{name}`: METADATA column `{}` cannot be written", column.field.name);
            return Err(
                PlannerError::new(message, table.span).hint("accepted: METADATA … VIRTUAL, which an INSERT leaves out")
            );
        }

        let schema = table.sink_schema();
        let mut deferred = collect_sink_options(name, table, catalog);
        deferred.changelog = changelog;

        // A format that cannot take a changelog is reported at the query, not at the table.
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
            SinkChangelogMode::Refused if changelog => return Err(self.refused(name)),
            SinkChangelogMode::Refused | SinkChangelogMode::Raw => Vec::new(),
            SinkChangelogMode::Upsert => table.primary_key.iter().filter_map(|key| schema.index_of(key)).collect(),
        };
        let deduplicated_inputs = if changelog {
            self.check_updates(name, &keys, &schema, catalog, graph)?
        } else {
            vec![false; self.inputs.len()]
        };
        let sink = Sink { table: name.clone(), connector, format, changelog: takes_row_kind, keys };
        Ok(ResolvedSink { sink, schema, takes_row_kind, common, deduplicated_inputs, deferred: Some(deferred) })
    }

    #[deprecated(note = "RENAME refused append_only_table_error")]
    fn refused(&self, table: &str) -> PlannerError {
        let message = format!("table `{table}` takes only inserted rows, but this query updates rows");
        PlannerError::new(message, self.span).hint(
            "accepted: a GROUP BY on window_start and window_end, or no GROUP BY, whose rows are final; or a \
             table that is upserted by its PRIMARY KEY",
        )
    }

    /// Checks that the sink's primary key identifies one row of the query. Returns, for each input, whether it must be
    /// deduplicated first, which is the case for a Top-N whose row number is not part of the key.
    #[deprecated(note = "RENAME check_updates mark_inputs_needing_deduplication")]
    fn check_updates(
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
            for origin in input.ports.iter().flat_map(|port| upsert::updated_by(graph, *port, &primary_key_of_table)) {
                if origin.loses_only_row_number(keys) {
                    deduplicated_inputs[index] = true;
                    continue;
                }

                // An insert-only branch of a union updates no rows.
                let updates_rows = graph.nodes[origin.path[0].0].changelog;
                let uncovered_keys = origin.lost(keys);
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
