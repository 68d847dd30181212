//! Turns a `send` step into the entries of a table's input, and refuses what the real table could not receive.

use crate::files::{decode_text, read_file};
use crate::input::{InputContent, InputEntry, PARTITION, TOPIC};
use crate::report::{TestError, TestResult};
use crate::script::SendStep;
use crate::values::{RowCodec, expect_object, spell_value};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ef_coordinator::planner::{CatalogColumn, CatalogTable, ColumnKind};
use ef_proto::connector::{KafkaTopics, SITE, SourceConnector, TableFormat, TelemetryFormat};
use ef_proto::plan;
use ef_proto::schema::{Field, OP_COLUMN, RowKind};
use ef_worker::connector::mqtt::rules::covers;
use ef_worker::connector::{find_connector, recording};
use regex::Regex;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::path::Path;

const PARTITIONS_MAX: u64 = 1_024;

/// The table that a step sends to.
pub struct SendTarget<'a> {
    pub table: &'a CatalogTable,
    pub source: &'a plan::Source,
    pub site: &'a str,
    pub labels: &'a BTreeMap<String, String>,
}

impl SendTarget<'_> {
    pub fn read_entries(&self, step: &SendStep, directory: &Path) -> TestResult<Vec<InputEntry>> {
        self.check_metadata_keys(&step.metadata)?;
        let columns = self.table.columns.iter().filter(|column| self.is_sent(column));
        let mut codec = RowCodec::new(&columns.map(|column| column.field.clone()).collect::<Vec<Field>>())?;

        let mut entries = match (&step.rows, &step.messages, &step.file) {
            (Some(rows), None, None) => parse_each("row", rows, |row| self.parse_row(row, &mut codec))?,
            (None, Some(messages), None) => parse_each("message", messages, |message| self.parse_message(message))?,
            (None, None, Some(file)) => self.read_messages(&directory.join(file))?,
            _ => return Err(TestError::invalid("`send` needs exactly one of `rows`, `messages` and `file`")),
        };

        for entry in &mut entries {
            entry.metadata = step.metadata.clone().into_iter().chain(std::mem::take(&mut entry.metadata)).collect();
            self.complete_entry(entry, &mut codec).map_err(|error| error.within(&entry.origin))?;
        }
        Ok(entries)
    }

    /// Whether the column's values come from the connector.
    fn is_sent(&self, column: &CatalogColumn) -> bool {
        matches!(column.kind, ColumnKind::Physical | ColumnKind::Metadata { .. })
            && !self.table.is_local_site_name_column(column)
    }

    fn list_metadata_columns(&self) -> impl Iterator<Item = (&String, &String)> {
        self.table.columns.iter().filter(|column| self.is_sent(column)).filter_map(|column| match &column.kind {
            ColumnKind::Metadata { key, .. } => Some((&column.field.name, key)),
            _ => None,
        })
    }

    fn check_metadata_keys(&self, metadata: &Map<String, Value>) -> TestResult {
        let mut known: Vec<&str> = self.list_metadata_columns().map(|(_, key)| key.as_str()).collect();
        known.extend(find_connector(self.table.connector_name())?.info().metadata);

        match metadata.keys().find(|key| !known.contains(&key.as_str())) {
            Some(key) => Err(TestError::unknown("metadata", key, known)),
            None => Ok(()),
        }
    }

    fn parse_row(&self, row: &Value, codec: &mut RowCodec) -> TestResult<InputEntry> {
        let mut row = expect_object(row)?.clone();
        let kind = row.remove(OP_COLUMN).map_or(Ok(RowKind::Insert), |kind| self.parse_row_kind(&kind))?;
        codec.check_row(&row)?;

        for CatalogColumn { field, kind: column_kind, .. } in &self.table.columns {
            let is_needed = !field.nullable && (!kind.retracts() || self.table.primary_key.contains(&field.name));
            if is_needed
                && matches!(column_kind, ColumnKind::Physical)
                && row.get(&field.name).is_none_or(Value::is_null)
            {
                return Err(TestError::invalid(format!("column `{}` is NOT NULL, and needs a value", field.name)));
            }
        }

        let metadata = self.list_metadata_columns().filter_map(|(name, key)| Some((key.clone(), row.remove(name)?)));
        Ok(create_entry(metadata.collect(), InputContent::Row(row, kind)))
    }

    fn parse_row_kind(&self, name: &Value) -> TestResult<RowKind> {
        let has_tombstones =
            matches!(self.source.connector, SourceConnector::Kafka(_)) && !self.table.primary_key.is_empty();
        let accepted: &[RowKind] = if self.source.is_changelog() {
            &RowKind::ALL
        } else if has_tombstones {
            &[RowKind::Insert, RowKind::UpdateAfter, RowKind::Delete]
        } else {
            &[RowKind::Insert]
        };

        accepted.iter().copied().find(|kind| name == kind.short()).ok_or_else(|| {
            TestError::unknown("`_op` of this table", &spell_value(name), accepted.iter().map(|kind| kind.short()))
        })
    }

    fn parse_message(&self, message: &Value) -> TestResult<InputEntry> {
        if let Value::String(text) = message {
            return Ok(create_text_message(text));
        }

        let mut metadata = message.as_object().cloned().unwrap_or_default();
        let payload = match [metadata.remove("payload"), metadata.remove("base64")] {
            [Some(Value::Null), None] => None,
            [Some(payload), None] => Some(spell_value(&payload).into_bytes()),
            [None, Some(Value::String(text))] => {
                Some(BASE64_STANDARD.decode(text).map_err(|error| TestError::invalid(error).within("`base64`"))?)
            }
            _ => {
                let accepted = "a string, or an object with either `payload` or `base64`";
                return Err(TestError::invalid(format!("found {message}, expected {accepted}")));
            }
        };

        self.check_metadata_keys(&metadata)?;
        Ok(create_entry(metadata, InputContent::Message { key: None, payload }))
    }

    fn read_messages(&self, path: &Path) -> TestResult<Vec<InputEntry>> {
        let bytes = read_file(path)?;
        let name = path.display();
        let mut entries = Vec::new();

        if recording::is_recording(&bytes) {
            let messages =
                recording::read_recording(&bytes).map_err(|error| TestError::invalid(error).within(&name))?;
            for (number, message) in (1..).zip(messages) {
                let content = InputContent::Message { key: message.key, payload: message.payload };
                entries.push(InputEntry {
                    origin: format!("{name}, message {number}"),
                    arrival_ms: message.offset_ms.try_into().unwrap_or(i64::MAX),
                    ..create_entry(message.metadata.into_iter().collect(), content)
                });
            }
        } else if matches!(self.source.connector, SourceConnector::Filesystem(_)) && !bytes.is_empty() {
            let entry = create_entry(Map::new(), InputContent::File(path.into()));
            entries.push(InputEntry { origin: name.to_string(), ..entry });
        } else {
            self.check_format()?;
            let text = decode_text(&bytes).map_err(|error| error.within(&name))?;
            for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
                entries.push(InputEntry { origin: format!("{name}, line {number}"), ..create_text_message(line) });
            }
        }

        if entries.is_empty() {
            return Err(TestError::invalid(format!("{name} is empty; to send nothing, use `rows: []`")));
        }
        Ok(entries)
    }

    fn check_format(&self) -> TestResult {
        let reason = match &self.source.format {
            None => "has no format of messages",
            Some(TableFormat::AvroConfluent(_) | TableFormat::DebeziumAvro(_)) => "needs its schema registry",
            Some(_) => return Ok(()),
        };
        Err(TestError::invalid(format!("table `{}` {reason}; send `rows`", self.table.name)))
    }

    fn complete_entry(&self, entry: &mut InputEntry, codec: &mut RowCodec) -> TestResult {
        match &mut entry.content {
            InputContent::Message { key, .. } => {
                self.check_format()?;
                if let Some(value) = entry.metadata.remove("key").filter(|value| !value.is_null()) {
                    key.get_or_insert(spell_value(&value).into_bytes());
                }
            }
            InputContent::File(_) if !entry.metadata.is_empty() => {
                return Err(TestError::invalid("a file has its own metadata; to set `metadata`, send `messages`"));
            }
            InputContent::File(_) | InputContent::Row(..) => {}
        }

        if let Some(value) = entry.metadata.get(PARTITION) {
            let partition = value.as_u64().filter(|partition| *partition < PARTITIONS_MAX).ok_or_else(|| {
                TestError::invalid(format!("`partition` is {value}, expected an integer below {PARTITIONS_MAX}"))
            })?;
            entry.partition = partition as usize;
        }
        self.complete_topic(entry)?;

        let values = self.list_metadata_columns().filter_map(|(name, key)| Some((name, entry.metadata.get(key)?)));
        codec.check_row(&values.map(|(name, value)| (name.clone(), value.clone())).collect()).map(drop)
    }

    fn complete_topic(&self, entry: &mut InputEntry) -> TestResult {
        let Some(filters) = self.list_topic_filters() else { return Ok(()) };

        if let Some(topic) = entry.metadata.get(TOPIC).map(spell_value) {
            self.check_topic_pattern(&topic)?;
            if !filters.is_empty() && !filters.iter().any(|filter| covers(filter, &topic)) {
                let filters = filters.join(";");
                return Err(TestError::invalid(format!("the table reads '{filters}', and not the topic `{topic}`")));
            }
        } else if let [filter] = filters.as_slice()
            && !filter.contains(['+', '#'])
        {
            entry.metadata.insert(TOPIC.into(), filter.as_str().into());
        } else if self.reads_topic(entry) {
            return Err(TestError::invalid("the job reads the topic; add `metadata: {topic: NAME}` to the step"));
        }
        Ok(())
    }

    fn check_topic_pattern(&self, topic: &str) -> TestResult {
        let declared = self.table.options.get("topic-pattern");
        let Some(pattern) = declared.and_then(|pattern| self.resolve_labels(pattern)) else { return Ok(()) };

        let whole_name = Regex::new(&format!("^(?:{pattern})$")).map_err(TestError::invalid)?;
        if !whole_name.is_match(topic) {
            return Err(TestError::invalid(format!("the table reads '{pattern}', and not the topic `{topic}`")));
        }
        Ok(())
    }

    fn reads_topic(&self, entry: &InputEntry) -> bool {
        let is_sparkplug = matches!(entry.content, InputContent::Message { .. })
            && matches!(&self.source.format, Some(TableFormat::Telemetry(it))
                if it.format == TelemetryFormat::Sparkplug);
        is_sparkplug || self.source.metadata.iter().any(|(_, key)| key == TOPIC)
    }

    /// None if the table has no topics. Empty if they are not known.
    fn list_topic_filters(&self) -> Option<Vec<String>> {
        let planned = match &self.source.connector {
            SourceConnector::Mqtt(mqtt) => &mqtt.filters,
            SourceConnector::Kafka(kafka) if let KafkaTopics::Names(names) = &kafka.topics => names,
            SourceConnector::Kafka(_) => return Some(Vec::new()),
            _ => return None,
        };
        let Some(declared) = self.table.options.get(TOPIC).filter(|topic| topic.contains("${")) else {
            return Some(planned.clone());
        };

        // The plan has sample values in place of labels and secrets.
        let resolved = self.resolve_labels(declared);
        Some(resolved.iter().flat_map(|topics| topics.split(';')).map(|filter| filter.trim().into()).collect())
    }

    /// None if the option also has a secret.
    fn resolve_labels(&self, option: &str) -> Option<String> {
        let mut resolved = option.to_owned();
        let labels = self.labels.iter().map(|(label, value)| (label.as_str(), value.as_str()));
        for (label, value) in labels.chain([(SITE, self.site)]) {
            resolved = resolved.replace(&format!("${{site:{label}}}"), value);
        }
        (!resolved.contains("${")).then_some(resolved)
    }
}

fn parse_each(
    noun: &str,
    values: &[Value],
    mut parse: impl FnMut(&Value) -> TestResult<InputEntry>,
) -> TestResult<Vec<InputEntry>> {
    let mut entries = Vec::new();
    for (number, value) in (1..).zip(values) {
        let origin = format!("{noun} {number}");
        let entry = parse(value).map_err(|error| error.within(&origin))?;
        entries.push(InputEntry { origin, ..entry });
    }
    Ok(entries)
}

fn create_entry(metadata: Map<String, Value>, content: InputContent) -> InputEntry {
    InputEntry { origin: String::new(), partition: 0, arrival_ms: 0, metadata, content }
}

fn create_text_message(text: &str) -> InputEntry {
    create_entry(Map::new(), InputContent::Message { key: None, payload: Some(text.into()) })
}
