//! JSON_VALUE, JSON_QUERY, JSON_EXISTS, IS JSON, JSON_QUOTE and JSON_UNQUOTE. The functions that build JSON are in
//! `construct.rs`.
//!
//! A path without a mode is strict, as in Flink: a missing value or invalid JSON is an error, which `ON ERROR` handles.
//! With a lax path, the result is empty instead.

mod construct;
mod document;
mod index;
mod path;
pub(super) mod variant;

use super::{LiteralArguments, ParsedArgumentCache};
use crate::expr::value::{ColumnOrConstant, Kernel, build_texts, map_texts, write_joined, write_some};
use arrow_array::builder::{ListBuilder, StringBuilder};
use arrow_array::{ArrayRef, BooleanArray};
use document::JsonValueKind;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use index::DocumentIndex;
use path::{JsonPath, PathMatch};
use serde_json::value::RawValue;
use std::sync::Arc;

pub(super) fn kernel(function: Builtin, types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    match function {
        Builtin::JsonValue => value(literals),
        Builtin::JsonQuery => query(literals),
        Builtin::JsonItems => Ok(Box::new(items)),
        Builtin::JsonExists => exists(literals),
        Builtin::IsJson => Ok(Box::new(is_json)),
        Builtin::JsonQuote => Ok(map_texts(|text, out| Ok(write_some(Some(quoted(text)), out)))),
        Builtin::JsonUnquote => Ok(map_texts(|text, out| Ok(write_some(Some(unquoted(text)), out)))),
        Builtin::ParseJson => Ok(variant::parse(false)),
        Builtin::TryParseJson => Ok(variant::parse(true)),
        other => construct::kernel(other, types, literals),
    }
}

/// Why a JSON path found no usable value, which determines whether the ON EMPTY or the ON ERROR clause applies.
enum Miss {
    Empty,
    Wrong,
}

/// Finds a path in the document of one row.
fn find<'a>(index: &DocumentIndex, row: usize, text: &'a str, path: &JsonPath) -> PathMatch<'a> {
    match index.find(row, text, &path.steps) {
        Some(found) => found.and_then(document::read).map_or(PathMatch::Nothing, PathMatch::One),
        None => path.find_in(text),
    }
}

/// Finds the text of the scalar value at a path.
fn find_scalar<'a>(index: &DocumentIndex, row: usize, text: &'a str, path: &JsonPath) -> Result<&'a str, Miss> {
    let general = || if let PathMatch::One(value) = path.find_in(text) { Some(value.get()) } else { None };
    let found = index.find(row, text, &path.steps).unwrap_or_else(general);
    found.filter(|value| is_single(document::kind_of(value))).ok_or(if path.is_lax { Miss::Empty } else { Miss::Wrong })
}

fn is_single(kind: JsonValueKind) -> bool {
    matches!(kind, JsonValueKind::Text | JsonValueKind::Number | JsonValueKind::Flag)
}

/// The keyword of a clause such as ON ERROR, which the planner passes as the argument at position `at`.
fn word<'a>(args: &'a [ColumnOrConstant], at: usize, row: usize, default: &'static str) -> &'a str {
    args.get(at).and_then(|words| words.texts().get(row)).unwrap_or(default)
}

fn value(literals: &LiteralArguments) -> Result<Kernel, String> {
    let fixed = literals.text(1).map(JsonPath::parse).transpose()?;
    Ok(Box::new(move |args, rows| {
        let texts = args[0].texts();
        let paths = args[1].texts();
        let index = DocumentIndex::of(args[0].array());
        let mut prepared = ParsedArgumentCache::new(fixed.as_ref(), JsonPath::parse);

        build_texts(rows, |row, out| {
            let Some((text, path)) = texts.get(row).zip(paths.get(row)) else { return Ok(false) };
            let (clause, what) = match find_scalar(&index, row, text, prepared.of(path)?) {
                Ok(value) => {
                    document::write_single(value, out);
                    return Ok(true);
                }
                Err(Miss::Empty) => (2, "there is nothing"),
                Err(Miss::Wrong) => (4, "there is no scalar value"),
            };

            match word(args, clause, row, "NULL") {
                "ERROR" => Err(format!("{what} at '{path}' of {}", excerpt(text))),
                "DEFAULT" => Ok(write_some(args[clause + 1].texts().get(row), out)),
                _ => Ok(false),
            }
        })
    }))
}

fn query(literals: &LiteralArguments) -> Result<Kernel, String> {
    let fixed = literals.text(1).map(JsonPath::parse).transpose()?;
    Ok(Box::new(move |args, rows| {
        let texts = args[0].texts();
        let paths = args[1].texts();
        let index = DocumentIndex::of(args[0].array());
        let mut prepared = ParsedArgumentCache::new(fixed.as_ref(), JsonPath::parse);

        build_texts(rows, |row, out| {
            let Some((text, path)) = texts.get(row).zip(paths.get(row)) else { return Ok(false) };
            let path_of_row = prepared.of(path)?;
            let found = find(&index, row, text, path_of_row);
            let (is_list, is_nested) = match &found {
                PathMatch::One(value) => {
                    let kind = document::kind(value);
                    (kind == JsonValueKind::List, matches!(kind, JsonValueKind::List | JsonValueKind::Object))
                }
                PathMatch::Many(_) => (true, true),
                PathMatch::Nothing => (false, false),
            };

            let is_null = matches!(&found, PathMatch::One(value) if document::kind(value) == JsonValueKind::Null);
            let wraps = match word(args, 2, row, "WITHOUT") {
                "UNCONDITIONAL" => true,
                "CONDITIONAL" => !is_list,
                _ => false,
            };

            if !matches!(found, PathMatch::Nothing) && !is_null && (wraps || is_nested) {
                if wraps {
                    out.push(b'[');
                }
                match found {
                    PathMatch::One(value) => document::write(value, out),
                    PathMatch::Many(values) => write_list(&values, out),
                    PathMatch::Nothing => {}
                }
                if wraps {
                    out.push(b']');
                }
                return Ok(true);
            }

            let clause = if path_of_row.is_lax || is_null { 3 } else { 4 };
            match word(args, clause, row, "NULL") {
                "ERROR" => Err(format!("there is no object or array at '{path}' of {}", excerpt(text))),
                "EMPTY ARRAY" => {
                    out.extend_from_slice(b"[]");
                    Ok(true)
                }
                "EMPTY OBJECT" => {
                    out.extend_from_slice(b"{}");
                    Ok(true)
                }
                _ => Ok(false),
            }
        })
    }))
}

/// Splits a JSON array into its items: strings without their quotes, and other values as JSON. NULL for anything else.
fn items(args: &[ColumnOrConstant], rows: usize) -> Result<ArrayRef, String> {
    let mut out = ListBuilder::new(StringBuilder::new());
    let mut item = Vec::new();
    for row in 0..rows {
        let list = args[0].texts().get(row).and_then(document::read);
        let list = list.filter(|list| document::kind(list) == JsonValueKind::List);
        for value in list.map(document::items).unwrap_or_default() {
            item.clear();
            match document::kind(value) {
                JsonValueKind::Text => document::write_single(value.get(), &mut item),
                _ => document::write(value, &mut item),
            }
            let is_null = document::kind(value) == JsonValueKind::Null;
            out.values().append_option(str::from_utf8(&item).ok().filter(|_| !is_null));
        }
        out.append(list.is_some());
    }
    Ok(Arc::new(out.finish()))
}

fn write_list(values: &[&RawValue], out: &mut Vec<u8>) {
    out.push(b'[');
    write_joined(out, ",", values, |value, out| document::write(value, out));
    out.push(b']');
}

fn exists(literals: &LiteralArguments) -> Result<Kernel, String> {
    let fixed = literals.text(1).map(JsonPath::parse).transpose()?;
    Ok(Box::new(move |args, rows| {
        let texts = args[0].texts();
        let paths = args[1].texts();
        let index = DocumentIndex::of(args[0].array());
        let mut prepared = ParsedArgumentCache::new(fixed.as_ref(), JsonPath::parse);
        let mut out = BooleanArray::builder(rows);

        for row in 0..rows {
            let Some((text, path)) = texts.get(row).zip(paths.get(row)) else {
                out.append_null();
                continue;
            };

            let path_of_row = prepared.of(path)?;
            let found = find(&index, row, text, path_of_row);
            match found {
                // Flink treats a JSON null as not existing.
                PathMatch::One(value) => out.append_value(document::kind(value) != JsonValueKind::Null),
                PathMatch::Many(_) => out.append_value(true),
                PathMatch::Nothing if path_of_row.is_lax => out.append_value(false),
                PathMatch::Nothing => match word(args, 2, row, "FALSE") {
                    "ERROR" => return Err(format!("there is nothing at '{path}' of {}", excerpt(text))),
                    "UNKNOWN" => out.append_null(),
                    word => out.append_value(word == "TRUE"),
                },
            }
        }
        Ok(Arc::new(out.finish()))
    }))
}

fn is_json(args: &[ColumnOrConstant], rows: usize) -> Result<ArrayRef, String> {
    let texts = args[0].texts();
    let is_json = |row| {
        let Some(value) = texts.get(row).and_then(document::read) else { return false };
        match (word(args, 1, row, "VALUE"), document::kind(value)) {
            ("SCALAR", kind) => !matches!(kind, JsonValueKind::Object | JsonValueKind::List),
            ("OBJECT", kind) => kind == JsonValueKind::Object,
            ("ARRAY", kind) => kind == JsonValueKind::List,
            _ => true,
        }
    };
    Ok(Arc::new((0..rows).map(|row| Some(is_json(row))).collect::<BooleanArray>()))
}

/// Quotes a string as JSON, using only ASCII characters.
fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for unit in text.encode_utf16() {
        match u8::try_from(unit) {
            Ok(b'"') => out.push_str("\\\""),
            Ok(b'\\') => out.push_str("\\\\"),
            Ok(b'/') => out.push_str("\\/"),
            Ok(8) => out.push_str("\\b"),
            Ok(12) => out.push_str("\\f"),
            Ok(b'\n') => out.push_str("\\n"),
            Ok(b'\r') => out.push_str("\\r"),
            Ok(b'\t') => out.push_str("\\t"),
            Ok(byte @ 32..127) => out.push(char::from(byte)),
            _ => out.push_str(&format!("\\u{unit:04x}")),
        }
    }

    out.push('"');
    out
}

/// Unquotes a JSON string. Any other input is returned unchanged.
fn unquoted(text: &str) -> String {
    if text.starts_with('"') { serde_json::from_str(text).unwrap_or_else(|_| text.into()) } else { text.into() }
}

/// Shortens a string for an error message.
fn excerpt(text: &str) -> String {
    const CHARS_MAX: usize = 80;
    let cut: String = text.chars().take(CHARS_MAX).collect();
    if cut.len() < text.len() { format!("{cut}…") } else { cut }
}
