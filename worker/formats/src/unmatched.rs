//! Finds the columns for which no record had a key. They are NULL in every row, which a misspelled name would hide.

use super::column::{DecoderColumn, ValueBuffers};
use crate::key_index::JsonKeyIndex;
use ef_proto::rpc::InputWarning;

const COLUMNS_MAX: usize = 8;
const SHOWN_KEYS_MAX: usize = 12;
const SHOWN_KEY_BYTES_MAX: usize = 60;

pub(crate) fn report_unmatched(columns: &[DecoderColumn], keys: &JsonKeyIndex) -> Vec<InputWarning> {
    let mut warnings = Vec::new();
    add_warnings("", columns, keys, &mut warnings);
    warnings
}

fn add_warnings(parent: &str, columns: &[DecoderColumn], keys: &JsonKeyIndex, warnings: &mut Vec<InputWarning>) {
    for (index, column) in columns.iter().enumerate() {
        let mut inner = column;
        while let ValueBuffers::Array { items, .. } | ValueBuffers::Map { values: items, .. } = &inner.values {
            inner = items;
        }
        if let ValueBuffers::Row { fields, keys, .. } = &inner.values {
            add_warnings(&format!("{parent}{}.", column.name), fields, keys, warnings);
        }

        if !column.had_values && keys.is_unmatched(index) && warnings.len() < COLUMNS_MAX {
            warnings.extend(describe_column(parent, &column.name, keys));
        }
    }
}

/// None before the first key.
fn describe_column(parent: &str, name: &str, keys: &JsonKeyIndex) -> Option<InputWarning> {
    let mut detail = String::from("so it is NULL; the keys seen are ");
    let mut seen = keys.list_seen();
    detail += &quote_key(seen.next()?);
    for key in seen.by_ref().take(SHOWN_KEYS_MAX - 1) {
        detail += ", ";
        detail += &quote_key(key);
    }
    if seen.next().is_some() {
        detail += " and more";
    }

    let similar = keys.list_seen().find(|key| normalize(key) == normalize(name.as_bytes()));
    let remedy = match similar {
        Some(key) => format!("Names must match exactly: rename the column to {}.", quote_key(key)),
        None => "Check the column's name, unless the key is optional. A nested key needs a ROW column.".into(),
    };
    Some(InputWarning {
        subject: format!("column `{parent}{name}` has matched no key"),
        detail,
        remedy,
        is_urgent: similar.is_some(),
    })
}

fn normalize(name: &[u8]) -> Vec<u8> {
    name.iter().filter(|byte| !b"_- ".contains(byte)).map(u8::to_ascii_lowercase).collect()
}

fn quote_key(key: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&key[..key.len().min(SHOWN_KEY_BYTES_MAX)]))
}
