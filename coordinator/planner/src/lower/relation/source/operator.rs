//! Builds the source operator of a table: its connector, computed columns and watermark. The source decodes only the
//! columns that the job needs.
//!
//! A source decodes its `physical` columns, and computes its output from them with `project`. A changelog format adds
//! the row kind as the last column. Kafka tombstones and empty MQTT messages instead add a *deletion marker*: a last
//! column that is set for deleted keys.
//!
//! Options may refer to secrets and site labels, which only workers know. They are validated here with stand-ins
//! (`sample`), and kept as [`DeferredOptions`] for the workers to parse again.

use super::usage::SourceTableUsage;
use crate::logical::catalog::{CatalogColumn, CatalogTable, ColumnKind};
use crate::lower::config::RUNTIME_MODE;
use crate::lower::graph::columns::{select_all_columns, string_literal};
use crate::lower::graph::{OperatorGraph, OutputPort};
use crate::lower::relation::expr;
use crate::lower::relation::mqtt_deletion::{emits_mqtt_deletions, skip_for_deletions};
use crate::text::diagnose::to_planner_error;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::Expr as DfExpr;
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::connector::{
    ANY_MEMBER, CAMERA, CommonTableOptions, DeferredOptions, KafkaSourceOptions, KafkaTopics, MqttSourceOptions,
    OnError, OptionError, SourceConnector, TableFormat,
};
use ef_proto::expr::Expr;
use ef_proto::function::Builtin;
use ef_proto::plan::{OperatorKind, Source, WatermarkProgress, WatermarkSpec};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use std::collections::BTreeSet;

impl SourceTableUsage {
    pub fn add_source_operator(&mut self, graph: &mut OperatorGraph, site: &str) -> Result<OutputPort, PlannerError> {
        let table = &*self.table;
        let physical = table.physical_schema();
        let mut deferred = DeferredOptions::new(&table.name, &table.options, &physical, &table.primary_key);
        let (mut connector, format) =
            self.parse_connector_and_format(&mut deferred).map_err(|error| table.option_error(error))?;
        self.check_bounded_in_batch_mode(&connector)?;
        check_kafka_topic_pattern(table, &connector)?;

        let is_changelog = connector.reads_changelog(format.as_ref());
        let primary_key: Option<Vec<usize>> = table.primary_key.iter().map(|name| physical.index_of(name)).collect();
        let needs_deletions = !is_changelog && (self.is_versioned || self.is_upsert());
        // `deletes` returns whether tombstones become deletions. If not, it also configures the connector to skip their
        // keys.
        self.has_deletion_marker = connector.deletes(&primary_key.unwrap_or_default(), needs_deletions);
        deferred.changelog = needs_deletions;

        if let SourceConnector::Mqtt(mqtt) = &mut connector
            && mqtt.deletes_on_empty
        {
            mqtt.key_columns = self.plan_mqtt_deletion(mqtt, format.as_ref(), is_changelog)?;
            self.has_deletion_marker = !mqtt.key_columns.is_empty();
        }

        let mut source = self.build_unpruned_source(connector, format, site)?;

        prune_unread_columns(&mut source, &mut deferred, table);

        let output = self.finish_output_columns(&mut source, is_changelog);

        let port = graph.get_or_add_node(OperatorKind::Source(source), vec![], output, is_changelog);
        graph.record_deferred_options(port, deferred);
        Ok(port)
    }

    /// Checks that empty messages can delete rows. Returns the columns that identify a row, or none if no join needs deletions.
    fn plan_mqtt_deletion(
        &self,
        mqtt: &MqttSourceOptions,
        format: Option<&TableFormat>,
        is_changelog: bool,
    ) -> Result<Vec<String>, PlannerError> {
        let key_columns = self.list_primary_key_inputs();
        let reason = if self.table.primary_key.is_empty() {
            "needs a PRIMARY KEY"
        } else if mqtt.group.is_some() {
            "cannot be combined with 'shared.group', because another subscriber may get the empty message"
        } else if matches!(format, Some(TableFormat::Raw(_) | TableFormat::Protobuf(_))) {
            "cannot be combined with the formats 'raw' and 'protobuf', in which an empty message is a row"
        } else if is_changelog {
            "cannot be combined with a changelog format, which has its own deletions"
        } else if self.has_other_temporal_join {
            "does not work in an event-time join, or through a view that does more than select columns; join the table \
             itself FOR SYSTEM_TIME AS OF a processing time"
        } else if !self.is_versioned {
            return Ok(Vec::new());
        } else if key_columns.is_empty() {
            "needs a PRIMARY KEY that the join reads and that is not computed from the payload"
        } else {
            return Ok(key_columns);
        };

        let message = format!("table `{}`: 'on-empty-message' = 'delete' {reason}", self.table.name);
        Err(PlannerError::new(message, self.table.option_span("on-empty-message")))
    }

    fn build_unpruned_source(
        &self,
        connector: SourceConnector,
        format: Option<TableFormat>,
        site: &str,
    ) -> Result<Source, PlannerError> {
        let table = &*self.table;
        let readable = ReadableColumns::new(table, site)?;
        let project =
            self.columns.iter().map(|index| readable.lower_column(&table.columns[*index])).collect::<Result<_, _>>()?;
        let watermark = self.lower_watermark(&readable, &connector)?;
        Ok(Source {
            table: table.name.clone(),
            connector,
            format,
            physical: readable.schema,
            metadata: Vec::new(),
            project,
            watermark,
        })
    }

    /// Appends the deletion marker or the row kind to `source`. Returns the output's schema, without the row kind.
    fn finish_output_columns(&self, source: &mut Source, is_changelog: bool) -> Schema {
        let table = &self.table;
        let mut output = Schema::new(self.columns.iter().map(|index| table.columns[*index].field.clone()).collect());
        if self.has_deletion_marker {
            append_deletion_marker_column(source, &mut output, &table.primary_key);
        }
        if emits_mqtt_deletions(source) {
            let marker = source.physical.len() - 1;
            for (value, field) in source.project.iter_mut().zip(&output.fields) {
                let is_time = table.watermark.as_ref().is_some_and(|watermark| watermark.column == field.name);
                if !is_time && !table.primary_key.contains(&field.name) {
                    skip_for_deletions(value, marker);
                }
            }
        }
        if is_changelog {
            source.project.push(Expr::column(source.physical.len(), DataType::Int8));
            source.physical = source.physical.with_op();
        }
        output
    }

    fn parse_connector_and_format(
        &self,
        deferred: &mut DeferredOptions,
    ) -> Result<(SourceConnector, Option<TableFormat>), OptionError> {
        let ((connector, mut format), mut remaining) = deferred.sample(ef_connectors::parse_source)?;
        if let Some(format) = &mut format {
            format.set_keyed(self.is_keyed_cdc());
        }

        CommonTableOptions::parse(&mut remaining)?;
        remaining.finish()?;
        Ok((connector, format))
    }

    fn check_bounded_in_batch_mode(&self, connector: &SourceConnector) -> Result<(), PlannerError> {
        let is_batch_mode = self.progress == WatermarkProgress::AtEnd;
        if !is_batch_mode || connector.is_bounded() {
            return Ok(());
        }

        let message = format!(
            "table `{}` is unbounded, but SET '{RUNTIME_MODE}' = 'batch' waits for the end of the input: batch mode \
             needs bounded tables",
            self.table.name
        );
        let hint = "accepted: the runtime mode 'streaming' or 'automatic', or options that make the table bounded";
        Err(PlannerError::new(message, self.table.span).hint(hint))
    }

    fn lower_watermark(
        &self,
        readable: &ReadableColumns,
        connector: &SourceConnector,
    ) -> Result<Option<WatermarkSpec>, PlannerError> {
        let Some(watermark) = &self.table.watermark else { return Ok(None) };

        // Only a bounded input can be read ahead, or to its end, before the watermark advances.
        let progress = match self.progress {
            // Videos are read in the order of their times.
            WatermarkProgress::LookAhead if connector.name() == CAMERA => WatermarkProgress::ByRow,
            progress if connector.is_bounded() => progress,
            _ => WatermarkProgress::ByRow,
        };

        Ok(Some(WatermarkSpec {
            expr: readable.lower_table_expr(&watermark.expr)?.substitute(&readable.values),
            idle_timeout_ms: self.common.idle_timeout_ms,
            max_ahead_ms: self.common.max_ahead_ms,
            progress,
        }))
    }
}

fn prune_unread_columns(source: &mut Source, deferred: &mut DeferredOptions, table: &CatalogTable) {
    let physical = table.physical_schema();
    let read_columns = list_columns_to_read(source, &physical);
    deferred.keep = read_columns.iter().copied().filter(|column| *column < physical.len()).collect();
    source.connector.prune(&deferred.keep);
    source.metadata = locate_metadata_keys(table, &read_columns);
    retain_read_columns(source, &read_columns);
}

/// The columns that a table's computed columns and watermark may read: physical columns, then metadata columns.
struct ReadableColumns {
    schema: Schema,
    df_schema: DFSchema,
    /// The value of each column: the column itself, or the site's name for a `site` METADATA column.
    values: Vec<Expr>,
    table_span: SqlSpan,
}

impl ReadableColumns {
    fn new(table: &CatalogTable, site: &str) -> Result<ReadableColumns, PlannerError> {
        let mut schema = table.physical_schema();
        schema.fields.extend(table.metadata_columns().into_iter().map(|(field, _)| field));
        let df_schema = DFSchema::try_from(schema.to_arrow().as_ref().clone()).map_err(to_planner_error)?;

        let mut values = select_all_columns(&schema);
        for column in table.columns.iter().filter(|column| table.is_local_site_name_column(column)) {
            let index = schema.index_of(&column.field.name).expect("declared by the same table");
            values[index] = string_literal(site);
        }
        Ok(ReadableColumns { schema, df_schema, values, table_span: table.span })
    }

    fn lower_column(&self, column: &CatalogColumn) -> Result<Expr, PlannerError> {
        let ty = &column.field.ty;
        let lowered = match &column.kind {
            ColumnKind::Physical | ColumnKind::Metadata { .. } => {
                let index = self.schema.index_of(&column.field.name).expect("declared by the same table");
                Expr::column(index, ty.clone())
            }
            ColumnKind::Computed { expr, .. } => expr::cast_to(self.lower_table_expr(expr)?, ty),
            ColumnKind::Proctime => {
                let now =
                    Expr::call(Builtin::CurrentTimestamp.name(), vec![], DataType::TimestampLtz(TimestampUnit::Milli));
                expr::cast_to(now, ty)
            }
        };

        Ok(lowered.substitute(&self.values))
    }

    fn lower_table_expr(&self, expr: &DfExpr) -> Result<Expr, PlannerError> {
        expr::lower_expr(expr, &self.df_schema).map_err(|error| error.with_fallback_span(self.table_span))
    }
}

fn check_kafka_topic_pattern(table: &CatalogTable, connector: &SourceConnector) -> Result<(), PlannerError> {
    let SourceConnector::Kafka(KafkaSourceOptions { topics: KafkaTopics::Pattern(pattern), .. }) = connector else {
        return Ok(());
    };
    let Err(error) = regex::Regex::new(pattern) else { return Ok(()) };

    let key = "topic-pattern".to_owned();
    let message =
        format!("table `{}`: option '{key}': found '{pattern}', expected a regular expression: {error}", table.name);
    Err(table.option_error(OptionError::new(key, message)))
}

/// The readable columns that the source needs, in ascending order. They include at least one physical column, and all
/// of those if the format identifies columns by position.
fn list_columns_to_read(source: &Source, physical: &Schema) -> Vec<usize> {
    let watermark = source.watermark.as_ref().map(|watermark| &watermark.expr);
    let mut columns: BTreeSet<usize> = source.project.iter().chain(watermark).flat_map(Expr::columns).collect();
    // The connector may need a column itself, even if no query does.
    columns.extend(source.connector.own_column().and_then(|name| physical.index_of(name)));
    columns.extend(list_columns_hiding_json_members(source.format.as_ref(), physical));

    let is_positional =
        source.format.as_ref().is_some_and(TableFormat::is_positional) || !source.connector.prunes_keys();
    let reads_physical_column = columns.iter().any(|column| *column < physical.len());
    if is_positional {
        columns.extend(0..physical.len());
    } else if !reads_physical_column && !physical.is_empty() {
        // Keep one column, so that rows can be counted.
        columns.insert(0);
    }
    columns.into_iter().collect()
}

/// A wildcard in `'json.records'` takes every object that is not a column for a row. The decoder therefore needs the
/// columns that can hold an object, even if no query reads them.
fn list_columns_hiding_json_members(format: Option<&TableFormat>, physical: &Schema) -> Vec<usize> {
    let Some(TableFormat::Json(json)) = format else { return Vec::new() };
    if !json.records.iter().any(|key| key == ANY_MEMBER) {
        return Vec::new();
    }

    // If unreadable fields become NULL, a column of any type accepts an object.
    let ignores_errors = json.on_error == OnError::Null;
    let can_hold_object = |ty: &DataType| matches!(ty, DataType::Row(_) | DataType::Map(..) | DataType::String);
    (0..physical.len()).filter(|column| ignores_errors || can_hold_object(&physical.fields[*column].ty)).collect()
}

/// The position and the key of each METADATA column among `read_columns`.
fn locate_metadata_keys(table: &CatalogTable, read_columns: &[usize]) -> Vec<(usize, String)> {
    let physical_count = table.physical_schema().len();
    let metadata = table.metadata_columns();

    let mut keys = Vec::new();
    for (position, column) in read_columns.iter().enumerate() {
        if let Some(index) = column.checked_sub(physical_count) {
            let (_, key) = &metadata[index];
            keys.push((position, key.clone()));
        }
    }
    keys
}

/// Removes the other columns from the source's input, and renumbers those in its expressions.
fn retain_read_columns(source: &mut Source, read_columns: &[usize]) {
    source.physical.fields = read_columns.iter().map(|column| source.physical.fields[*column].clone()).collect();

    let watermark = source.watermark.as_mut().map(|watermark| &mut watermark.expr);
    for expr in source.project.iter_mut().chain(watermark) {
        *expr =
            expr.clone().map_columns(&|column| read_columns.binary_search(&column).expect("kept because it is read"));
    }
}

fn append_deletion_marker_column(source: &mut Source, output: &mut Schema, primary_key: &[String]) {
    // A deletion carries the key alone: all other columns may be NULL.
    for field in output.fields.iter_mut().filter(|field| !primary_key.contains(&field.name)) {
        field.nullable = true;
    }

    let position = source.physical.len();
    let marker = Field::new(ROW_KIND, DataType::Int8, false);
    source.metadata.push((position, ROW_KIND.to_owned()));
    source.project.push(Expr::column(position, DataType::Int8));
    source.physical.fields.push(marker.clone());
    output.fields.push(marker);
}
