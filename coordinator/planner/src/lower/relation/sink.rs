//! Lowers sinks. Each target has one sink operator for the whole job, which all INSERTs into that table feed. A sink's
//! rejected rows are one more input of its `'error.table'`.

pub mod operator;
mod updates;

use super::rel::PendingRelation;
use super::side_table;
use crate::bind::bound::{BoundInsert, InsertTarget};
use crate::logical::catalog::{CatalogTable, SqlCatalog};
use crate::lower::config::PlannerSettings;
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort};
use crate::text::error::{PlannerError, SqlSpan, suggest_similar_name};
use ef_proto::connector::CommonTableOptions;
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

impl PendingSink {
    fn writes_table(&self, table: &CatalogTable) -> bool {
        matches!(&self.target, InsertTarget::Table(name) if *name == table.name)
    }
}
