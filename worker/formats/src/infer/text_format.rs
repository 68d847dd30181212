//! Recognizes the format of text, and infers the type of plain values.

use super::csv::parse_csv_options;
use super::csv_header::SplitHead;
use super::inferred::{FormatOptions, InferredColumn, InferredFormat};
use super::input::TextInput;
use super::scalars::{ScalarSummary, TableNotation};
use crate::error::{Error, Result};
use ef_proto::schema::DataType;

/// Returns the name of the format that the input seems to have, or None if it is empty. Binary input is an error.
pub fn detect_text_format(input: &mut TextInput<'_>, options: &FormatOptions) -> Result<Option<&'static str>> {
    let csv = parse_csv_options(options)?;
    let head = input.read_head(csv.reading.charset)?;
    let text = String::from_utf8_lossy(head.bytes);
    let Some(first_line) = text.trim_start().lines().next() else { return Ok(None) };

    if text.bytes().take(256).any(|byte| byte < b'\t' && byte != csv.delimiter) {
        return Err(Error::invalid(
            "the content is binary, but columns can be inferred only from CSV, JSON and Parquet",
        ));
    }

    let in_arrays = text.trim_start_matches(|character: char| character == '[' || character.is_whitespace());
    Ok(Some(if in_arrays.starts_with(['{', ']']) {
        "json"
    } else if is_line_protocol(first_line) {
        "influx"
    } else if first_line.contains("] \"") && first_line.contains(" HTTP/") {
        "access-log"
    } else if first_line.starts_with('[') && text.trim_end().ends_with(']') {
        "raw"
    } else if SplitHead::with_best_delimiter(head, &csv).width > 1 {
        "csv"
    } else {
        "raw"
    }))
}

/// Infers the only column of `'format' = 'raw'` from whole messages.
pub fn infer_raw_format(payloads: &[&[u8]], options: &FormatOptions) -> InferredFormat {
    let mut inferred = InferredFormat::new(options);
    let is_binary = |payload: &&[u8]| str::from_utf8(payload).is_err() || payload.iter().any(|byte| *byte < b'\t');
    if payloads.iter().any(is_binary) {
        let comment = Some("binary; `efctl get connectors` lists the formats that may decode it".into());
        inferred.columns.push(InferredColumn { name: "payload".into(), ty: DataType::Bytes, comment });
        return inferred;
    }

    let mut values = ScalarSummary::default();
    payloads.iter().for_each(|payload| values.observe_literal(payload.trim_ascii()));

    let column = values.infer_column("payload", &TableNotation::default());
    if column.ty != DataType::String {
        inferred.suggest_option("raw.encoding", "text");
    }
    inferred.columns.push(column);
    inferred
}

/// Whether the line is like `climate,site=a temperature=11.3,humidity=40 1770616807`.
fn is_line_protocol(line: &str) -> bool {
    let unescaped = line.replace("\\ ", "_");
    let mut parts = unescaped.split(' ');
    let is_pair = |pair: &str| pair.contains('=');

    let has_tags = parts.next().is_some_and(|series| series.split(',').skip(1).all(is_pair));
    let has_fields = parts.next().is_some_and(|fields| fields.split(',').all(is_pair));
    has_tags && has_fields && parts.all(|time| time.parse::<i64>().is_ok())
}
