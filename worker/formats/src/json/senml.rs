//! Resolves the base fields of SenML packs (RFC 8428): name, time, unit, value and sum of a record are combined with
//! the last `bn`, `bt`, `bu`, `bv` and `bs`.
//!
//! Each record is rewritten as an object of its own, and then read like any other. The base fields stay in it, so that
//! columns can have them too. A time that is relative to the time of arrival is omitted, because the decoder has no
//! clock. Records without a value, which only have base fields, are skipped.

use super::cursor::JsonCursor;
use super::rows::JsonRowBuilder;
use crate::column::ValueBuffers;
use crate::field_error::FieldParseResult;
use crate::literal;

/// SenML times below this one (2^28 s) are relative to the present.
const RELATIVE: i128 = (1 << 28) * UNITS;

/// Number of decimal places up to which adding a SenML base value (such as the base time) to a record's value is exact.
const DECIMALS: i8 = 12;
const UNITS: i128 = 10i128.pow(DECIMALS as u32);

/// SenML's base fields, each with the record field that it is combined with.
const BASES: [(&[u8], &[u8]); 5] = [(b"bn", b"n"), (b"bt", b"t"), (b"bu", b"u"), (b"bv", b"v"), (b"bs", b"s")];
const VALUES: [&[u8]; 5] = [b"v", b"vs", b"vb", b"vd", b"s"];

/// The state of decoding a SenML pack (an array of sensor records, RFC 8428): its current base fields, as raw JSON.
#[derive(Default)]
pub(super) struct SenmlPack {
    bases: [Option<Vec<u8>>; 5],
}

impl SenmlPack {
    /// Reads the record at the cursor as a row.
    pub fn record(&mut self, table: &mut JsonRowBuilder, cursor: &mut JsonCursor, depth: u32) -> FieldParseResult<()> {
        let mut first = true;
        let mut name = Vec::new();
        let mut own: [Option<&[u8]>; 5] = [None; 5];
        let mut text = b"{".to_vec();
        let mut has_value = false;
        let record_start = cursor.at;
        cursor.open(depth)?;

        while cursor.more(b'}', &mut first)? {
            cursor.key(&mut name)?;
            let start = cursor.at;
            cursor.skip(depth + 1)?;
            let value = &cursor.input[start..cursor.at];
            has_value |= VALUES.contains(&name.as_slice());
            if let Some(base) = BASES.iter().position(|(base, _)| *base == name) {
                self.bases[base] = Some(value.to_vec());
            } else if let Some(field) = BASES.iter().position(|(_, field)| *field == name) {
                own[field] = Some(value);
            } else if name == b"vd" && is_bytes_column(table, &name) {
                member(&mut text, &name, &convert_to_standard_base64(value));
            } else {
                member(&mut text, &name, value);
            }
        }

        if !has_value {
            return Ok(());
        }

        for (at, (base_name, field)) in BASES.iter().enumerate() {
            let base = self.bases[at].as_deref();
            if let Some(base) = base {
                member(&mut text, base_name, base);
            }

            let whole = match (*field, base, own[at]) {
                (b"t", base, own) => time(base, own),
                (_, Some(base), Some(own)) if *field == b"n" => joined(base, own),
                (b"u", base, own) => own.or(base).map(<[u8]>::to_vec),
                // SenML's base value `bv` and base sum `bs` apply only to records that have their own value `v` or sum `s`.
                (b"v" | b"s", _, None) => None,
                (_, Some(base), Some(own)) => sum(base, own),
                (_, base, own) => own.or(base).map(<[u8]>::to_vec),
            };

            if let Some(whole) = whole {
                member(&mut text, field, &whole);
            }
        }

        text.push(b'}');
        cursor.expansion.add(table.row_width + text.len(), cursor.at - record_start)?;
        let mut resolved = JsonCursor {
            lenient: cursor.lenient,
            multiline: cursor.multiline,
            non_finite: cursor.non_finite,
            has_nan_option: cursor.has_nan_option,
            nulled: cursor.nulled,
            first_nulled: cursor.first_nulled.take(),
            ..JsonCursor::new(&text)
        };

        let row = table.object(&mut resolved, depth);
        (cursor.nulled, cursor.first_nulled) = (resolved.nulled, resolved.first_nulled);
        row
    }
}

fn is_bytes_column(table: &JsonRowBuilder, name: &[u8]) -> bool {
    table.keys.column(name).is_some_and(|column| matches!(table.columns[column].values, ValueBuffers::Bytes(_)))
}

/// SenML writes data values in the URL-safe alphabet of Base64, while BYTES columns read the standard one.
fn convert_to_standard_base64(value: &[u8]) -> Vec<u8> {
    let convert = |byte: &u8| match byte {
        b'-' => b'+',
        b'_' => b'/',
        other => *other,
    };
    if value.starts_with(b"\"") { value.iter().map(convert).collect() } else { value.to_vec() }
}

fn member(text: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    if text.len() > 1 {
        text.push(b',');
    }
    // Drop quotes and backslashes from the SenML field's name instead of escaping them: no column has them in its name.
    let plain = name.iter().filter(|byte| !matches!(byte, b'"' | b'\\' | 0..0x20));
    text.push(b'"');
    text.extend(plain);
    text.extend_from_slice(b"\":");
    text.extend_from_slice(value);
}

/// Concatenates two quoted JSON strings: a SenML base name and a record's own name. If one is not a string, the result
/// is rejected when it is read into its column.
fn joined(base: &[u8], own: &[u8]) -> Option<Vec<u8>> {
    match (base.strip_suffix(b"\""), own.strip_prefix(b"\"")) {
        (Some(base), Some(own)) => Some([base, own].concat()),
        _ => Some(own.to_vec()),
    }
}

/// The sum of two numbers, exact if they have few enough digits.
fn sum(base: &[u8], own: &[u8]) -> Option<Vec<u8>> {
    let exact = |text| literal::decimal(text, 38, DECIMALS);
    if let (Some(base), Some(own)) = (exact(base), exact(own)) {
        return base.checked_add(own).map(written);
    }
    match (literal::float::<f64>(base), literal::float::<f64>(own)) {
        (Some(base), Some(own)) => Some((base + own).to_string().into_bytes()),
        _ => Some(own.to_vec()),
    }
}

fn time(base: Option<&[u8]>, own: Option<&[u8]>) -> Option<Vec<u8>> {
    let whole = match (base, own) {
        (Some(base), Some(own)) => sum(base, own)?,
        (base, own) => base.or(own)?.to_vec(),
    };
    let relative = literal::decimal(&whole, 38, DECIMALS).is_some_and(|time| time < RELATIVE);
    (!relative).then_some(whole)
}

fn written(units: i128) -> Vec<u8> {
    let sign = if units < 0 { "-" } else { "" };
    let units = units.unsigned_abs();
    let whole = units / UNITS as u128;
    let rest = units % UNITS as u128;
    let text = format!("{sign}{whole}.{rest:0width$}", width = DECIMALS as usize);
    text.trim_end_matches('0').trim_end_matches('.').as_bytes().to_vec()
}
