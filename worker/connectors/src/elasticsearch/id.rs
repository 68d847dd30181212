//! The id of a document, from the values of the table's PRIMARY KEY.

use super::options::DocumentIdFormat;
use crate::delivery::composite_key::escape_key_part;
use crate::expr::write_float;
use crate::format::encode::text::PlainTextFormatter;
use crate::format::encode::view::{TypedColumnView, TypedValuesView};
use crate::time::civil::{split_ticks, write_date};
use ef_proto::schema::TimestampUnit;
use std::io::Write as _;

/// Maximum bytes of an id. A longer one makes the server refuse the whole request.
const ID_BYTES_MAX: usize = 512;

const SECONDS_PER_DAY: i64 = 86_400;

/// Builds document ids from the key columns of rows.
pub struct DocumentIdEncoder {
    /// Positions of the PRIMARY KEY's columns.
    pub keys: Vec<usize>,
    pub delimiter: String,
    pub format: DocumentIdFormat,
}

impl DocumentIdEncoder {
    /// The id of a row. Err: the server does not accept this id.
    pub fn id(&self, texts: &PlainTextFormatter, views: &[TypedColumnView<'_>], row: usize) -> Result<String, String> {
        let text = |key: &usize| texts.text(views, *key, row).unwrap_or_default();
        let id = match self.format {
            DocumentIdFormat::Escaped => escaped(self.keys.iter().map(text).collect(), &self.delimiter),
            DocumentIdFormat::Flink => {
                let values = self.keys.iter().map(|key| as_in_java(&views[*key], row).unwrap_or_else(|| text(key)));
                values.collect::<Vec<_>>().join(&self.delimiter)
            }
        };
        match id.len() {
            1..=ID_BYTES_MAX => Ok(id),
            bytes => Err(format!("the PRIMARY KEY makes a document id of {bytes} bytes, expected 1 to {ID_BYTES_MAX}")),
        }
    }
}

/// Joins the key values. A delimiter within a value is escaped with a backslash, so that two keys never have the same id.
fn escaped(values: Vec<String>, delimiter: &str) -> String {
    if values.len() == 1 {
        return values.concat();
    }
    let parts =
        values.iter().enumerate().map(|(index, value)| escape_key_part(value, delimiter, index + 1 == values.len()));
    parts.collect::<Vec<_>>().join(delimiter)
}

/// A value as Java's `toString` writes it. None: that is the value's plain text.
fn as_in_java(view: &TypedColumnView<'_>, row: usize) -> Option<String> {
    let mut out = Vec::new();
    match &view.values {
        _ if view.is_null(row) => return None,
        TypedValuesView::Float32(values) => write_float(&mut out, values[row].into(), true),
        TypedValuesView::Float64(values) => write_float(&mut out, values[row], false),
        TypedValuesView::Time(millis) => {
            write_local_time(&mut out, split_ticks(millis[row].into(), TimestampUnit::Milli))
        }
        // Flink writes an instant as its local time in UTC, whatever the session's time zone is.
        TypedValuesView::Timestamp(ticks, unit, _) => {
            let (seconds, nanos) = split_ticks(ticks[row], *unit);
            write_date(&mut out, seconds.div_euclid(SECONDS_PER_DAY));
            out.push(b'T');
            write_local_time(&mut out, (seconds.rem_euclid(SECONDS_PER_DAY), nanos));
        }
        _ => return None,
    }
    String::from_utf8(out).ok()
}

/// Writes a time of day as Java's `LocalTime` does: the shortest of `HH:mm`, `HH:mm:ss`, and that with 3, 6 or 9 digits.
fn write_local_time(out: &mut Vec<u8>, (seconds, nanos): (i64, u32)) {
    let start = out.len();
    let hour = seconds / 3_600;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    write!(out, "{hour:02}:{minute:02}:{second:02}.{nanos:09}").expect("writing to memory cannot fail");

    let length = match nanos {
        0 if second == 0 => 5,
        0 => 8,
        _ if nanos.is_multiple_of(1_000_000) => 12,
        _ if nanos.is_multiple_of(1_000) => 15,
        _ => 18,
    };
    out.truncate(start + length);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_keys_never_have_one_id() {
        let keys = ["", "_", "\\", "a", "a_", "_a", "\\_"];
        let ids = keys.iter().flat_map(|a| keys.iter().map(move |b| escaped(vec![a.to_string(), b.to_string()], "_")));
        assert_eq!(ids.collect::<std::collections::BTreeSet<_>>().len(), keys.len() * keys.len());
        assert_eq!(escaped(vec!["dev_1".into()], "_"), "dev_1", "one column is its text");
    }

    #[test]
    fn delimiter_that_overlaps_itself_keeps_keys_apart() {
        let mut keys = vec![String::new()];
        for index in 0..40 {
            let longer = ['_', 'a', '\\'].map(|character| format!("{}{character}", keys[index]));
            keys.extend(longer);
        }

        for delimiter in ["__", "___", "_a_"] {
            let ids =
                keys.iter().flat_map(|a| keys.iter().map(move |b| escaped(vec![a.clone(), b.clone()], delimiter)));
            assert_eq!(ids.collect::<std::collections::BTreeSet<_>>().len(), keys.len() * keys.len(), "{delimiter}");
        }
        assert_eq!(escaped(vec!["a_b".into(), "_c_".into()], "__"), "a_b___c_", "other ids are unchanged");
    }

    #[test]
    fn values_are_written_as_in_java() {
        let seven = 1_773_471_600_000_000_000;
        let nanos = [seven, seven + 5_000_000_000, seven + 120_000_000, seven + 120_000, seven + 1, -1_000_000];
        for (values, expected) in [
            (
                TypedValuesView::Timestamp(&nanos, TimestampUnit::Nano, true),
                &[
                    "2026-03-14T07:00",
                    "2026-03-14T07:00:05",
                    "2026-03-14T07:00:00.120",
                    "2026-03-14T07:00:00.000120",
                    "2026-03-14T07:00:00.000000001",
                    "1969-12-31T23:59:59.999",
                ][..],
            ),
            (TypedValuesView::Time(&[0, 25_201_500]), &["00:00", "07:00:01.500"]),
            (TypedValuesView::Float64(&[1.0, 1e7, 0.000_1]), &["1.0", "1.0E7", "1.0E-4"]),
            (TypedValuesView::Float32(&[0.1]), &["0.1"]),
        ] {
            let view = TypedColumnView { nulls: None, values };
            let found: Vec<String> = (0..expected.len()).filter_map(|row| as_in_java(&view, row)).collect();
            assert_eq!(found, expected);
        }
    }
}
