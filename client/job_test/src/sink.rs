//! The sink of every table in a test. It encodes rows in the table's formats, and keeps them for the next expectation.
//!
//! A test restarts its job only after a checkpoint at rest, so no row is written twice.

use crate::values::{PrintedRow, RowPrinter, format_row};
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use ef_proto::connector::{MqttSinkOptions, OnClientError, SinkConnector, TableFormat, TopicPiece};
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::{Field, OP_COLUMN, RowKind, Schema};
use ef_worker::connector::mqtt::rules::append_topic_value;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{RejectedRows, Sink, SubtaskContext};
use ef_worker::error::{Error, ErrorContext, Result};
use ef_worker::format::encode::{RowEncoder, encoder};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const DISTINCT_ROWS_MAX: usize = 500_000;

/// What one site has written to a table.
#[derive(Default)]
pub struct TableOutput {
    pub fields: Vec<Field>,
    /// Whether expectations compare the table's contents, and not its new rows.
    is_updating: bool,
    /// The rows by their primary key, or else by all their columns.
    rows: BTreeMap<PrintedRow, Vec<PrintedRow>>,
    /// `rows` after the last expectation.
    checked: BTreeMap<PrintedRow, Vec<PrintedRow>>,
}

impl TableOutput {
    pub fn list_rows(&self) -> Vec<PrintedRow> {
        self.rows.values().flatten().cloned().collect()
    }

    pub fn list_checked_rows(&self) -> Vec<PrintedRow> {
        self.checked.values().flatten().cloned().collect()
    }

    pub fn has_changed(&self) -> bool {
        self.rows != self.checked
    }

    pub fn mark_checked(&mut self) {
        if !self.is_updating {
            self.rows.clear();
        }
        self.checked.clone_from(&self.rows);
    }

    fn apply_change(&mut self, row: PrintedRow, kind: RowKind, keys: &[usize]) {
        let mut key = row.clone();
        if !keys.is_empty() {
            key.retain(|name, _| keys.iter().any(|column| self.fields[*column].name == *name));
            self.rows.remove(&key);
        }

        if !kind.retracts() {
            self.rows.entry(key).or_default().push(row);
        } else if keys.is_empty() {
            self.retract_row(row, kind);
        }
    }

    /// A retraction that matches no row is kept with its `_op`, so that the test fails.
    fn retract_row(&mut self, mut row: PrintedRow, kind: RowKind) {
        // A row of an earlier revision may have other columns.
        let agrees = |known: &&PrintedRow| {
            !known.contains_key(OP_COLUMN)
                && row.iter().all(|(name, value)| known.get(name).is_none_or(|it| it == value))
        };
        let key = if self.rows.contains_key(&row) { Some(&row) } else { self.rows.keys().find(agrees) }.cloned();

        if let Some((key, mut copies)) = key.and_then(|key| self.rows.remove_entry(&key)) {
            copies.pop();
            self.rows.extend((!copies.is_empty()).then_some((key, copies)));
        } else {
            row.insert(OP_COLUMN.into(), format!("\"{}\"", kind.short()));
            self.rows.entry(row.clone()).or_default().push(row);
        }
    }
}

pub struct TestSink {
    plan: plan::Sink,
    schema: Schema,
    output: Arc<Mutex<TableOutput>>,
    printer: RowPrinter,
    /// The encoder of each part of a message, with its columns.
    encoders: Vec<(Box<dyn RowEncoder>, Vec<usize>)>,
    rejected: RejectedRows,
}

impl TestSink {
    /// `schema` excludes the row kind.
    pub fn open(
        output: Arc<Mutex<TableOutput>>,
        sink: &plan::Sink,
        schema: &Schema,
        context: &SubtaskContext,
    ) -> Result<TestSink> {
        lock(&output).fields.clone_from(&schema.fields);
        lock(&output).is_updating |= sink.changelog || !sink.keys.is_empty();

        let mut encoders = Vec::new();
        for (format, fields) in list_message_parts(sink, schema) {
            if !matches!(format, TableFormat::AvroConfluent(_) | TableFormat::DebeziumAvro(_)) {
                let (columns, fields): (Vec<usize>, Vec<Field>) = fields.into_iter().unzip();
                encoders.push((encoder(format, &Schema::new(fields), false)?, columns));
            }
        }

        Ok(TestSink {
            plan: sink.clone(),
            schema: schema.clone(),
            output,
            printer: RowPrinter::new(&schema.fields)?,
            encoders,
            rejected: RejectedRows::new(OnClientError::Fail, context),
        })
    }

    fn encode_row(&mut self, batch: &RecordBatch, row: usize) -> Result<()> {
        for (encoder, columns) in &mut self.encoders {
            let part = batch.slice(row, 1).project(columns).internal(|| "the columns of a message".into())?;
            encoder.encode_rows(&part, &mut Vec::new(), &mut Vec::new())?;
        }
        Ok(())
    }

    /// Why MQTT cannot publish the row.
    fn find_topic_error(&self, batch: &RecordBatch, row: usize) -> Option<String> {
        let SinkConnector::Mqtt(mqtt) = &self.plan.connector else { return None };

        MqttSinkOptions::pieces(&mqtt.topic)?.iter().find_map(|piece| {
            let TopicPiece::Column(name) = piece else { return None };
            let reason = append_topic_value(batch.column(self.schema.index_of(name)?), row, &mut Vec::new()).err()?;
            Some(format!("column `{name}`, part of the topic, {reason}"))
        })
    }
}

/// The format and the numbered columns of a message's value, and of its key if it has one.
fn list_message_parts<'a>(sink: &'a plan::Sink, schema: &Schema) -> Vec<(&'a TableFormat, Vec<(usize, Field)>)> {
    let mut value: Vec<(usize, Field)> = schema.fields.iter().cloned().enumerate().collect();
    let SinkConnector::Kafka(kafka) = &sink.connector else {
        return Vec::from_iter(sink.format.as_ref().map(|format| (format, value)));
    };

    let mut key = Vec::new();
    for (position, field) in value.iter().filter(|(_, field)| kafka.key_fields.contains(&field.name)) {
        let name = field.name.strip_prefix(&kafka.key_prefix).unwrap_or(&field.name);
        key.push((*position, Field { name: name.into(), ..field.clone() }));
    }
    value.retain(|(_, field)| kafka.value_has_key || !kafka.key_fields.contains(&field.name));

    let key_part = kafka.key_format.as_ref().map(|format| (format, key));
    key_part.into_iter().chain([(&kafka.value_format, value)]).collect()
}

impl Sink for TestSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let kinds = self.plan.changelog.then(|| batch.column(self.schema.len()).as_primitive::<Int8Type>());

        for index in 0..batch.num_rows() {
            let kind = kinds.and_then(|kinds| RowKind::from_i8(kinds.value(index))).unwrap_or(RowKind::Insert);
            let row = self.printer.print_row(batch, index)?;
            if !kind.retracts() {
                self.encode_row(batch, index)?;
            }

            match self.find_topic_error(batch, index) {
                Some(reason) => {
                    self.rejected.reject(format_row(&row, &self.schema.fields).get().as_bytes(), &reason)?
                }
                None => lock(&self.output).apply_change(row, kind, &self.plan.keys),
            }
        }

        if lock(&self.output).rows.len() > DISTINCT_ROWS_MAX {
            return Err(Error::invalid(format!("a test keeps at most {DISTINCT_ROWS_MAX} rows of a sink")));
        }
        Ok(())
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(&self.rejected)
    }
}
