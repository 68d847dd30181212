//! Receives undecoded messages from MQTT or Kafka through the real source.

use super::declaration::{add_format, open_source};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::format::encode;
use crate::metrics::OperatorMetrics;
use arrow_array::cast::AsArray;
use arrow_array::{Array, RecordBatch};
use ef_connectors::mqtt::explain_star_in_topic;
use ef_connectors::recording::RecordedMessage;
use ef_connectors::sample::{SampleRequest, SampledColumn, SampledTable};
use ef_connectors::{FORMATS, PollResult, Source};
use ef_proto::counters::Counter;
use ef_proto::schema::{DataType, Field, Schema};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The sample is held in memory.
const SAMPLE_BYTES_MAX: usize = 256 << 20;
const WAIT_MS_MAX: u64 = 10;
const PAYLOAD: &str = "payload";
const KEY: &str = "key";

/// The beginnings of the options that refer to the payload's columns, or would keep the broker from sending.
const OMITTED_OPTIONS: [&str; 3] = ["mqtt.dedup.", "on-error", "ack"];

#[derive(Default)]
pub struct CapturedMessages {
    pub messages: Vec<RecordedMessage>,
    /// Describe the messages that are missing from the sample.
    pub notes: Vec<String>,
}

/// Reads up to the request's limit, or until `should_stop`. It is an error if no message arrives.
pub fn capture_messages(request: &SampleRequest, should_stop: &dyn Fn() -> bool) -> Result<CapturedMessages> {
    let table = declare_raw_table(request);
    let mut source = open_source(request, &table)?;
    let mut captured = CapturedMessages::default();
    let mut first_arrival_ms = None;
    let mut bytes = 0;
    let mut unreadable = 0;

    while (captured.messages.len() as u64) < request.limit && bytes < SAMPLE_BYTES_MAX && !should_stop() {
        match source.poll(&[])? {
            PollResult::Batch(received) => {
                let now_ms = (request.clock)();
                let offset_ms = now_ms.abs_diff(*first_arrival_ms.get_or_insert(now_ms));
                bytes += append_messages(&table, &received.batch, offset_ms, &mut captured.messages)?;
                unreadable += received.errors.map_or(0, |errors| errors.num_rows() as u64);
            }
            PollResult::Wait(wait_ms) => std::thread::sleep(Duration::from_millis(wait_ms.min(WAIT_MS_MAX))),
            PollResult::End => break,
            _ => {}
        }
    }

    if captured.messages.is_empty() {
        return Err(explain_silence(request, source.as_ref()));
    }

    let metrics = OperatorMetrics::new();
    source.update_metrics(&metrics);
    for (count, kind) in [(metrics.get(Counter::Tombstones), "tombstones"), (unreadable, "oversized messages")] {
        captured.notes.extend((count > 0).then(|| format!("{kind} are not in the sample; there were {count}")));
    }
    captured.messages.truncate(request.limit.try_into().unwrap_or(usize::MAX));
    Ok(captured)
}

fn declare_raw_table(request: &SampleRequest) -> SampledTable {
    let is_of_format =
        |key: &str| key.split_once('.').is_some_and(|(prefix, _)| FORMATS.iter().any(|it| it.name == prefix));
    let mut options = add_format(request, "raw");
    options.retain(|key, _| !is_of_format(key) && !OMITTED_OPTIONS.iter().any(|prefix| key.starts_with(prefix)));

    let mut columns = vec![SampledColumn::new(PAYLOAD, DataType::Bytes)];
    for (key, ty) in list_metadata(request) {
        columns.push(SampledColumn { metadata: Some(key.into()), ..SampledColumn::new(key, ty) });
    }
    SampledTable { name: request.context.table.clone(), columns, options, ..SampledTable::default() }
}

fn list_metadata(request: &SampleRequest) -> Vec<(&'static str, DataType)> {
    let map_to = |value| DataType::Map(Box::new(DataType::String), Box::new(value));

    if request.find_option("connector") == Some("mqtt") {
        return vec![
            ("topic", DataType::String),
            ("qos", DataType::Int32),
            ("retain", DataType::Boolean),
            ("content-type", DataType::String),
            ("response-topic", DataType::String),
            ("correlation-data", DataType::Bytes),
            ("message-expiry", DataType::Int64),
            ("user-properties", map_to(DataType::String)),
        ];
    }
    vec![
        (KEY, DataType::Bytes),
        ("topic", DataType::String),
        ("partition", DataType::Int32),
        ("offset", DataType::Int64),
        ("timestamp", DataType::Int64),
        ("timestamp-type", DataType::String),
        ("headers", map_to(DataType::Bytes)),
    ]
}

/// Returns the approximate size of the new messages.
fn append_messages(
    table: &SampledTable,
    batch: &RecordBatch,
    offset_ms: u64,
    messages: &mut Vec<RecordedMessage>,
) -> Result<usize> {
    let fields = table.columns.iter().map(|column| Field::new(&column.name, column.ty.clone(), true));
    let mut json = Vec::new();
    encode::lines(&Schema::new(fields.collect()), false).encode(batch, &mut json)?;

    for (row, line) in json.split_inclusive(|byte| *byte == b'\n').enumerate() {
        let mut metadata: BTreeMap<String, Value> = serde_json::from_slice(line).internal(|| "metadata".into())?;
        metadata.retain(|key, value| key != PAYLOAD && key != KEY && !value.is_null());

        let copy_bytes = |name: &str| {
            let column = batch.column_by_name(name).filter(|column| column.is_valid(row))?;
            Some(column.as_binary::<i32>().value(row).to_vec())
        };
        messages.push(RecordedMessage { offset_ms, key: copy_bytes(KEY), payload: copy_bytes(PAYLOAD), metadata });
    }
    Ok(json.len())
}

fn explain_silence(request: &SampleRequest, source: &dyn Source) -> Error {
    let topic = request.find_option("topic").or(request.find_option("topic-pattern")).unwrap_or_default();

    let cause = match request.context.stall_reasons.most_severe() {
        Some(stall) => stall.what,
        None if !source.is_connected() => "the broker has not responded; check its address and the login".into(),
        None => explain_star_in_topic(&request.options)
            .unwrap_or_else(|| "check the topic, or wait longer with --timeout".into()),
    };
    Error::new(ErrorCode::Unavailable, format!("no message has arrived on '{topic}': {cause}"))
}
