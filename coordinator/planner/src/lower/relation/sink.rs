//! Lowers sinks. Each target has one sink operator for the whole job, which all INSERTs into that table feed. A sink's
//! rejected rows are one more input of its `'error.table'`.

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
use ef_proto::model::{CHAMPION, ModelReference, check_name};
use ef_proto::plan::{Calc, Guard, OperatorKind, Score, Sink};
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
    /// Whether the input is a changelog without retractions; see [`PendingRelation::inserts`].
    inserts: bool,
}

/// The sink operator for a target table, and how its inputs must be adapted.
struct ResolvedSink {
    sink: Sink,
    schema: Schema,
    /// Whether the sink receives the row kind (`_op`).
    with_op: bool,
    common: CommonTableOptions,
    /// For each input, whether it must be deduplicated to the last row per primary key before the sink.
    kept: Vec<bool>,
    /// The table's options. None for the stdout sink, which has no table.
    given: Option<DeferredOptions>,
}

impl SinkLowering {
    pub fn add(
        &mut self,
        insert: &BoundInsert,
        mut rel: PendingRelation,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        rel.carry = None;
        rel.make(graph)?;
        if let Some(field) = rel.base.fields.iter().find(|field| field.ty == DataType::Interval) {
            let message = format!("column `{}` is an INTERVAL, which cannot be written to a table", field.name);
            return Err(
                PlannerError::new(message, insert.span).hint("accepted: a number, such as TIMESTAMPDIFF(SECOND, a, b)")
            );
        }
        let input =
            PendingSinkInput { ports: rel.ports, schema: rel.base, changelog: rel.changelog, inserts: rel.inserts };
        self.target(insert.target.clone(), insert.span).inputs.push(input);
        Ok(())
    }

    /// Adds a side output whose rows already have the table's columns.
    pub fn add_side(&mut self, table: &CatalogTable, ports: Vec<OutputPort>, span: SqlSpan) {
        let input = PendingSinkInput { ports, schema: table.sink_schema(), changelog: false, inserts: false };
        self.target(InsertTarget::Table(table.name.clone()), span).inputs.push(input);
    }

    fn target(&mut self, target: InsertTarget, span: SqlSpan) -> &mut PendingSink {
        let at = self.targets.iter().position(|written| written.target == target).unwrap_or_else(|| {
            self.targets.push(PendingSink { target, span, inputs: Vec::new() });
            self.targets.len() - 1
        });
        &mut self.targets[at]
    }

    /// Adds the sink operators and returns each with its table's common options.
    pub fn finish(
        mut self,
        catalog: &SqlCatalog,
        settings: &PlannerSettings,
        graph: &mut OperatorGraph,
    ) -> Result<Vec<(NodeId, CommonTableOptions)>, PlannerError> {
        let mut links = self.error_table_links(catalog)?;
        let mut made = Vec::with_capacity(self.targets.len());
        // The sink of an error table is made after the sinks that feed it.
        while let Some(at) = self.targets.iter().position(|sink| !links.iter().any(|(_, to)| sink.writes(to))) {
            let sink = self.targets.remove(at);
            let link = links.iter().position(|(from, _)| sink.writes(from)).map(|at| links.remove(at));
            let (node, common) = sink.make(catalog, settings, graph)?;
            if let Some((from, to)) = link {
                self.add_side(to, side_table::errors(node, from, to, "rejected rows", graph)?, from.span);
            }
            made.push((node, common));
        }

        let Some((from, to)) = links.first() else { return Ok(made) };
        let message = format!("table `{}`: 'error.table' = '{}' forms a cycle of error tables", from.name, to.name);
        Err(PlannerError::new(message, from.place_of(ERROR_TABLE))
            .hint("accepted: an error table whose own 'error.table' does not lead back to this table"))
    }

    /// Pairs each written table that has an error table with that table, which becomes a written table too.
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
            let from = catalog.tables.get(name).filter(|table| rejects_rows(table));
            let Some((from, name)) = from.and_then(|from| Some((from, from.options.get(ERROR_TABLE)?))) else {
                continue;
            };

            let Some(to) = catalog.tables.get(name) else {
                let message = format!("table `{}`: side table `{name}` does not exist", from.name);
                let hint = near(name, catalog.tables.keys().map(String::as_str));
                return Err(PlannerError::new(message, from.place_of(ERROR_TABLE)).hint(hint));
            };

            self.target(InsertTarget::Table(to.name.clone()), from.span);
            links.push((from.as_ref(), to.as_ref()));
        }
        Ok(links)
    }
}

fn rejects_rows(table: &CatalogTable) -> bool {
    let format = table.options.get("format").map(String::as_str);
    ef_connectors::find_connector(table.connector()).is_ok_and(|connector| connector.rejects_rows(format))
}

/// Drops `_op` from a changelog that has no retractions. `schema` excludes `_op`.
fn plain(graph: &mut OperatorGraph, ports: Vec<OutputPort>, schema: &Schema) -> Vec<OutputPort> {
    let kind = OperatorKind::Calc(Calc { filter: None, project: identity(schema) });
    vec![graph.add(kind, vec![ports], schema.clone(), false)]
}

/// The operator that counts the rows written to a 'model-guard' table, whose counts decide on a model rollout. The
/// table's sink itself gets no rows.
fn guard(table: &CatalogTable, changelog: bool, late_labels: bool) -> Result<Guard, PlannerError> {
    let fields = table.sink_schema().fields;
    let guards: Vec<String> = fields.iter().skip(2).map(|field| field.name.clone()).collect();
    let wrong = |what: String| PlannerError::new(format!("table `{}`: {what}", table.name), table.span);
    if guards.is_empty() || fields.iter().any(|field| field.ty != DataType::Int64) {
        let hint = "accepted: version BIGINT, judged BIGINT, then a BIGINT for each guard, as in false_alerts BIGINT";
        return Err(
            wrong("the declared columns do not match those required for a 'model-guard' table".into()).hint(hint)
        );
    }

    guards.iter().try_for_each(|guard| check_name("guard", guard)).map_err(wrong)?;
    if let Some(taken) = guards.iter().find(|guard| Score::GUARDS.contains(&guard.as_str())) {
        return Err(wrong(format!(
            "ML_PREDICT counts the guard `{taken}` itself, so a 'model-guard' table cannot use this column name"
        ))
        .hint("accepted: another name"));
    }

    let model = table.options.get("model").cloned().unwrap_or_default();
    check_name("model", &model).map_err(wrong)?;
    Ok(Guard {
        reference: ModelReference { model, alias: CHAMPION.into(), version: 0, optional: true },
        guards,
        changelog,
        late_labels,
    })
}

impl PendingSink {
    fn writes(&self, table: &CatalogTable) -> bool {
        matches!(&self.target, InsertTarget::Table(name) if *name == table.name)
    }

    fn make(
        self,
        catalog: &SqlCatalog,
        settings: &PlannerSettings,
        graph: &mut OperatorGraph,
    ) -> Result<(NodeId, CommonTableOptions), PlannerError> {
        let changelog = self.inputs.iter().any(|input| input.changelog);
        let updates = self.inputs.iter().any(|input| input.changelog && !input.inserts);
        let resolved = match self.resolve(changelog, catalog, graph) {
            // A changelog without updates can also be written to an append-only table.
            Err(_) if changelog && !updates => self.resolve(false, catalog, graph)?,
            resolved => resolved?,
        };
        let ResolvedSink { sink, schema, with_op, common, kept, given } = resolved;
        let ttl_ms = settings.state_ttl_ms.filter(|ms| *ms > 0);
        let may_materialize = settings.upsert_materialize != UpsertMaterialize::None;

        let mut ports = Vec::new();
        for (input, is_kept) in self.inputs.into_iter().zip(kept) {
            let found: Vec<_> = input.schema.fields.iter().map(|field| &field.ty).collect();
            if found != schema.fields.iter().map(|field| &field.ty).collect::<Vec<_>>() {
                let message = format!(
                    "internal error of the planner: sink `{}` gets input with the wrong schema {:?}",
                    sink.table, input.schema
                );
                return Err(PlannerError::new(message, self.span));
            }

            ports.extend(match (input.changelog, with_op) {
                (false, true) => graph.with_op(input.ports, &input.schema),
                (true, false) => plain(graph, input.ports, &input.schema),
                // A deduplication retracts rows by all their columns. These rows get a materializer instead.
                _ if is_kept
                    && may_materialize
                    && has_volatile_columns(graph, &input.ports)
                    && since(PlannerEdition::Fourth) =>
                {
                    input.ports
                }
                _ if is_kept => {
                    let last = OperatorKind::TopN(upsert::last_of_each(&sink.keys, ttl_ms));
                    vec![graph.add(last, vec![input.ports], input.schema, true)]
                }
                _ => input.ports,
            });
        }
        if let Some(table) = catalog.tables.get(&sink.table).filter(|table| table.connector() == Guard::CONNECTOR) {
            let is_held = labels::awaits_horizon(graph);
            let guard = guard(table, with_op, ports.iter().any(|port| is_held[port.node.0]))?;
            ports = vec![graph.add(OperatorKind::Guard(guard), vec![ports], schema.clone(), with_op)];
        }
        let schema = if with_op { schema.with_op() } else { schema };
        let port = graph.add(OperatorKind::Sink(sink), vec![ports], schema, with_op);
        if let Some(given) = given {
            graph.give(port, given);
        }
        Ok((port.node, common))
    }

    /// Resolves the target's connector and format. `changelog` is whether the input may retract rows.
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
                let kept = vec![false; self.inputs.len()];
                return Ok(ResolvedSink { sink, schema, with_op: changelog, common, kept, given: None });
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
        let mut given = DeferredOptions::new(name, &table.options, &schema, &table.primary_key);
        given.changelog = changelog;
        let partition_keys = table.partitioned_by.iter().enumerate().filter(|_| table.is_parquet());
        given.options.extend(
            partition_keys.map(|(at, column)| (format!("{}{at}", ef_proto::connector::PARTITION_KEYS), column.clone())),
        );

        if let Some((option, zone)) = ef_connectors::time_zone_option(table.connector()).zip(catalog.zone.as_ref()) {
            given.options.entry(option.into()).or_insert_with(|| zone.clone());
        }

        // A format that cannot take a changelog is reported at the query, not at the table.
        let ((connector, format), mut options) = given.sample(ef_connectors::parse_sink).map_err(|error| {
            if changelog && error.key == "format" {
                PlannerError::new(error.message, self.span)
            } else {
                table.option_error(error)
            }
        })?;

        let common = CommonTableOptions::parse(&mut options).map_err(|error| table.option_error(error))?;
        options.finish().map_err(|error| table.option_error(error))?;
        // A sink with a changelog format needs the row kind column even if its input is insert-only.
        let with_op = changelog || format.as_ref().is_some_and(TableFormat::writes_changelog);
        let keys = match connector.takes_changelog() {
            SinkChangelogMode::Refused if changelog => return Err(self.refused(name)),
            SinkChangelogMode::Refused | SinkChangelogMode::Raw => Vec::new(),
            SinkChangelogMode::Upsert => table.primary_key.iter().filter_map(|key| schema.index_of(key)).collect(),
        };
        let kept = if changelog {
            self.check_updates(name, &keys, &schema, catalog, graph)?
        } else {
            vec![false; self.inputs.len()]
        };
        let sink = Sink { table: name.clone(), connector, format, changelog: with_op, keys };
        Ok(ResolvedSink { sink, schema, with_op, common, kept, given: Some(given) })
    }

    fn refused(&self, table: &str) -> PlannerError {
        let message = format!("table `{table}` takes only inserted rows, but this query updates rows");
        PlannerError::new(message, self.span).hint(
            "accepted: a GROUP BY on window_start and window_end, or no GROUP BY, whose rows are final; or a \
             table that is upserted by its PRIMARY KEY",
        )
    }

    /// Checks that the sink's primary key identifies one row of the query. Returns, for each input, whether it must be
    /// deduplicated first, which is the case for a Top-N whose row number is not part of the key.
    fn check_updates(
        &self,
        table: &str,
        keys: &[usize],
        schema: &Schema,
        catalog: &SqlCatalog,
        graph: &OperatorGraph,
    ) -> Result<Vec<bool>, PlannerError> {
        let primary_key = |table: &str| catalog.tables.get(table).map_or(Vec::new(), |table| table.primary_key.clone());
        let mut kept = vec![false; self.inputs.len()];
        for (input, kept) in self.inputs.iter().zip(&mut kept).filter(|(input, _)| input.changelog && !keys.is_empty())
        {
            for keyed in input.ports.iter().flat_map(|port| upsert::updated_by(graph, *port, &primary_key)) {
                let lost = keyed.lost(keys);
                if lost.is_empty() {
                    continue;
                }
                if keyed.loses_only_row_number(keys) {
                    *kept = true;
                    continue;
                }

                // An insert-only branch of a union updates no rows.
                if !graph.nodes[keyed.path[0].0].changelog {
                    continue;
                }

                let primary: Vec<&str> = keys.iter().map(|key| schema.fields[*key].name.as_str()).collect();
                let message = format!(
                    "the query updates rows by {}, which the PRIMARY KEY ({}) of table `{table}` does not \
                     tell apart: different rows would overwrite each other",
                    lost.join(", "),
                    primary.join(", ")
                );

                return Err(PlannerError::new(message, self.span)
                    .hint("accepted: a PRIMARY KEY with all columns of the GROUP BY, or of the key of the changelog that is read"));
            }
        }
        Ok(kept)
    }
}
