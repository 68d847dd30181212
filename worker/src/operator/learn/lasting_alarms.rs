//! Warns the user about keys (usually machines) for which an anomaly detector finds every row unusual. While such an
//! alarm lasts, a new fault of that key would not be noticed.

use crate::model::numbers;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef};
use ef_proto::rpc::InputWarning;
use std::collections::BTreeMap;

/// An alarm is lasting after this many unusual rows in a row.
const LASTING_ROWS: u32 = 256;

/// A lasting alarm is recorded again after this many rows. That keeps it from expiring, and brings it back after a
/// restart, because the list of keys is not checkpointed.
const REFRESH_ROWS: u32 = 64;

/// A key that has not been recorded for this long no longer sends rows.
const EXPIRY_MS: i64 = 7 * 24 * 3_600_000;

const KEYS_MAX: usize = 8;
const VALUE_CHARS_MAX: usize = 60;

/// The keys with a lasting alarm, each with the time at which it was last recorded.
#[derive(Default)]
pub struct LastingAlarms {
    keys: BTreeMap<String, i64>,
}

impl LastingAlarms {
    /// Records a scored row, whose key is at `row` of `keys`. `unusual_rows` is the key's count of consecutive unusual
    /// rows.
    #[inline]
    pub fn record_row(&mut self, unusual_rows: &mut u32, is_unusual: bool, keys: &[ArrayRef], row: usize, now_ms: i64) {
        if !is_unusual {
            if std::mem::take(unusual_rows) >= LASTING_ROWS {
                self.keys.remove(&format_key(keys, row));
            }
            return;
        }

        // On overflow, the count restarts at a value that still means a lasting alarm.
        *unusual_rows = unusual_rows.checked_add(1).unwrap_or(LASTING_ROWS);
        if *unusual_rows >= LASTING_ROWS && unusual_rows.is_multiple_of(REFRESH_ROWS) {
            self.record_key(format_key(keys, row), now_ms);
        }
    }

    fn record_key(&mut self, key: String, now_ms: i64) {
        if self.keys.len() < KEYS_MAX || self.keys.contains_key(&key) {
            self.keys.insert(key, now_ms);
        }
    }

    /// Forgets the keys that no longer send rows.
    pub fn expire_keys(&mut self, now_ms: i64) {
        self.keys.retain(|_, recorded_ms| now_ms - *recorded_ms < EXPIRY_MS);
    }

    pub fn build_warning(&self, remedy: &str) -> Option<InputWarning> {
        let keys: Vec<&str> = self.keys.keys().map(String::as_str).collect();
        let owners = match keys[..] {
            [] => return None,
            // Without PARTITION BY, the only key is empty.
            [""] => "its input".into(),
            _ if keys.len() == KEYS_MAX => format!("`{}` and maybe other keys", keys.join("`, `")),
            _ => format!("`{}`", keys.join("`, `")),
        };

        Some(InputWarning {
            subject: "an alarm does not end".into(),
            detail: format!("it has lasted for more than {LASTING_ROWS} rows of {owners}"),
            remedy: remedy.into(),
            is_urgent: true,
        })
    }
}

fn format_key(keys: &[ArrayRef], row: usize) -> String {
    Vec::from_iter(keys.iter().map(|column| format_value(column, row))).join(", ")
}

fn format_value(column: &ArrayRef, row: usize) -> String {
    if column.is_null(row) {
        "NULL".into()
    } else if let Some(strings) = column.as_string_opt::<i32>() {
        strings.value(row).escape_debug().take(VALUE_CHARS_MAX).collect()
    } else if let Some(integers) = column.as_primitive_opt::<Int64Type>() {
        integers.value(row).to_string()
    } else {
        numbers(&column.slice(row, 1)).map_or_else(|_| "?".into(), |values| values[0].to_string())
    }
}
