//! Infers the table of a topic from its messages, and validates it with the format's decoder.

use super::declaration::{add_format, declare_table, plan_source, try_inferences};
use super::disorder::DisorderMeter;
use crate::error::{Error, Result};
use crate::format::infer::{FormatInference, TextInput, detect_text_format, infer_raw_format};
use crate::format::{DecodeError, MessageDecoder, NulledFieldErrors, inflate, is_gzip};
use ef_connectors::format_factory;
use ef_connectors::recording::RecordedMessage;
use ef_connectors::sample::{SampleRequest, SampledColumn, SampledTable, SuggestedWatermark};
use ef_proto::connector::OnError;
use ef_proto::schema::{DataType, TimestampUnit};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

const SHOWN_TOPICS_MAX: usize = 8;

pub fn infer_message_table(request: &SampleRequest, messages: &[RecordedMessage]) -> Result<SampledTable> {
    let payloads: Vec<&[u8]> = messages.iter().filter_map(find_payload).collect();
    if payloads.is_empty() {
        return Err(Error::invalid("all messages are empty, so there are no columns to infer"));
    }

    let format = request.find_option("format").unwrap_or_else(|| detect_commonest_format(request, &payloads));
    let mut options = add_format(request, format);
    if format == "csv" && payloads.iter().all(|payload| !decompress(payload).trim_ascii().contains(&b'\n')) {
        options.entry("csv.header".into()).or_insert_with(|| "false".into());
    }

    let mut table = if format == "raw" {
        validate_table(request, declare_table(request, infer_raw_format(&payloads, &options))?, messages)?
    } else {
        try_inferences(&options, &|inference| {
            observe_payloads(request, format, &payloads, inference)?;
            validate_table(request, declare_table(request, inference.infer_format()?)?, messages)
        })?
    };

    add_topic_column(request, &mut table, messages);
    if table.watermark.is_none() {
        add_message_time(request, &mut table);
    }
    Ok(table)
}

/// None for a tombstone.
fn find_payload(message: &RecordedMessage) -> Option<&[u8]> {
    message.payload.as_deref().filter(|payload| !payload.is_empty())
}

fn decompress(payload: &[u8]) -> Cow<'_, [u8]> {
    let mut plain = Vec::new();
    let is_inflated = is_gzip(payload) && inflate(payload, &mut |piece| plain.extend_from_slice(piece)).is_ok();
    if is_inflated { Cow::Owned(plain) } else { Cow::Borrowed(payload) }
}

fn detect_format(request: &SampleRequest, mut payload: &[u8]) -> &'static str {
    detect_text_format(&mut TextInput::new(&mut payload), &request.options).ok().flatten().unwrap_or("raw")
}

/// A filter often matches a few other messages too, such as a device's status.
fn detect_commonest_format(request: &SampleRequest, payloads: &[&[u8]]) -> &'static str {
    let mut counts: BTreeMap<&'static str, usize> = BTreeMap::new();
    for payload in payloads {
        *counts.entry(detect_format(request, &decompress(payload))).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(format, count)| (*count, *format == "json")).map_or("raw", |(format, _)| format)
}

/// Fails only if no message can be examined; validation reports the others.
fn observe_payloads(
    request: &SampleRequest,
    format: &str,
    payloads: &[&[u8]],
    inference: &mut dyn FormatInference,
) -> Result<()> {
    // The first message determines the fields of CSV.
    let mut payloads = payloads.to_vec();
    payloads.sort_by_cached_key(|payload| detect_format(request, &decompress(payload)) != format);

    let mut outcome = Ok(());
    for (index, payload) in payloads.into_iter().enumerate() {
        let observed = inference.observe_input(&mut TextInput::new(&mut &*decompress(payload)), u64::MAX);
        if index == 0 || observed.is_ok() {
            outcome = observed.map(drop);
        }
    }
    outcome
}

fn validate_table(
    request: &SampleRequest,
    mut table: SampledTable,
    messages: &[RecordedMessage],
) -> Result<SampledTable> {
    let format = plan_source(request, &table)?.format.expect("a table of messages has a format");
    let mut decoder = format_factory::decoder(&format, &table.build_schema(), &request.context)?;
    let mut meter = DisorderMeter::new(&table);
    let mut failures = Vec::new();

    for partition in group_by_partition(messages) {
        meter.start_partition();
        for message in partition {
            let Some(payload) = find_payload(message) else { continue };
            let error = decode_message(&mut decoder, payload, &mut meter, &mut table.rows)?;
            failures.extend(error.map(|error| format!("on '{}': {error}", find_topic(message))));
        }
    }

    if let Some(first) = failures.first() {
        let report = format!("{} of {} messages cannot be decoded, the first {first}", failures.len(), messages.len());
        if table.rows == 0 || decoder.format.on_error() == OnError::Fail {
            let remedy = format!("set 'format', or '{}.ignore-parse-errors' = 'true'", format.name());
            return Err(Error::invalid(format!("{report}; {remedy}")));
        }
        table.notes.push(report);
    }

    table.watermark = meter.suggest_watermark();
    Ok(table)
}

/// Returns the first error in the message.
fn decode_message(
    decoder: &mut MessageDecoder,
    payload: &[u8],
    meter: &mut DisorderMeter,
    rows: &mut u64,
) -> Result<Option<DecodeError>> {
    let mut errors = NulledFieldErrors::default();

    loop {
        if let Err(error) = decoder.decode_part(payload, &mut errors) {
            errors.first.get_or_insert(*error);
        }

        let batch = decoder.take()?;
        meter.observe_batch(&batch);
        *rows += batch.num_rows() as u64;
        if !decoder.has_rest() {
            return Ok(errors.first);
        }
    }
}

/// All topics of an MQTT source are one partition, but retained messages are old and would look like disorder.
fn group_by_partition(messages: &[RecordedMessage]) -> Vec<Vec<&RecordedMessage>> {
    let mut partitions: BTreeMap<_, Vec<&RecordedMessage>> = BTreeMap::new();
    for message in messages {
        let number = message.metadata.get("partition").and_then(|number| number.as_i64());
        let is_retained = message.metadata.get("retain").and_then(|flag| flag.as_bool()) == Some(true);
        let topic = (number.is_some() || is_retained).then(|| find_topic(message));
        partitions.entry((topic, number)).or_default().push(message);
    }
    partitions.into_values().collect()
}

fn find_topic(message: &RecordedMessage) -> &str {
    message.metadata.get("topic").and_then(|topic| topic.as_str()).unwrap_or_default()
}

/// With wildcards, the topic is often all that identifies the device.
fn add_topic_column(request: &SampleRequest, table: &mut SampledTable, messages: &[RecordedMessage]) {
    let topics: BTreeSet<&str> = messages.iter().map(find_topic).collect();
    if topics.iter().all(|topic| request.find_option("topic") == Some(*topic)) {
        return;
    }

    let mut comment = topics.iter().take(SHOWN_TOPICS_MAX).copied().collect::<Vec<_>>().join(", ");
    if topics.len() > SHOWN_TOPICS_MAX {
        comment += &format!(" and {} more", topics.len() - SHOWN_TOPICS_MAX);
    }
    add_metadata_column(table, "topic", DataType::String, Some(comment));
}

fn add_message_time(request: &SampleRequest, table: &mut SampledTable) {
    let key = if request.find_option("connector") == Some("mqtt") { "received-time" } else { "timestamp" };
    let column = add_metadata_column(table, key, DataType::TimestampLtz(TimestampUnit::Milli), None);

    let comment = "the payload has no top-level time in every row".into();
    table.watermark = Some(SuggestedWatermark { column, delay_seconds: 1, comment });
}

/// Returns the name of the column, which differs from those of the payload.
fn add_metadata_column(table: &mut SampledTable, key: &str, ty: DataType, comment: Option<String>) -> String {
    let mut name = key.replace('-', "_");
    while table.columns.iter().any(|column| column.name.eq_ignore_ascii_case(&name)) {
        name.insert_str(0, "message_");
    }

    table.columns.push(SampledColumn { name: name.clone(), ty, metadata: Some(key.into()), comment });
    name
}
