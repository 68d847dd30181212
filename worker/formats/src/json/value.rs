//! Reads one JSON value into a column: the common forms here, all others in [`rare`].

use super::super::column::{DecoderColumn, ValueBuffers, pay_nulls};
use super::super::notation::ConnectLogicalType;
use super::super::scalar;
use super::connect;
use super::cursor::JsonCursor;
use crate::field_error::{FieldParseError, FieldParseResult, problem};
use crate::key_index::JsonKeyIndex;
use crate::literal;
use crate::time::civil;
use ef_proto::connector::NonFinitePolicy;
use std::collections::HashMap;

/// Duplicate keys of a MAP are found by comparing up to this many entries with each other; larger maps use hashing.
const SMALL_MAP: usize = 16;

/// Reads the object at the cursor into row `row` of the columns, which have `row` values each. After an error the
/// caller must truncate the columns.
#[inline]
pub(super) fn object(
    columns: &mut [DecoderColumn],
    keys: &mut JsonKeyIndex,
    row: usize,
    cursor: &mut JsonCursor,
    scratch: &mut Vec<u8>,
    depth: u32,
) -> FieldParseResult<()> {
    let filled = members(columns, keys, row, cursor, scratch, depth)?;
    if filled < columns.len() { absent(columns, row) } else { Ok(()) }
}

/// Reads the values of the object at the cursor for which there are columns, and returns their number.
#[inline(always)]
pub(super) fn members(
    columns: &mut [DecoderColumn],
    keys: &mut JsonKeyIndex,
    row: usize,
    cursor: &mut JsonCursor,
    scratch: &mut Vec<u8>,
    depth: u32,
) -> FieldParseResult<usize> {
    cursor.open(depth)?;
    let mut first = true;
    let mut position = 0;
    let mut filled = 0;

    while cursor.more(b'}', &mut first)? {
        match keys.next(cursor, position)? {
            Some(index) => {
                let column = &mut columns[index];
                if column.len > row {
                    // The last of several equal keys wins.
                    column.truncate(row);
                    filled -= 1;
                }
                value(column, cursor, scratch, depth).map_err(|problem| problem.within(&column.name))?;
                filled += 1;
            }
            None => cursor.skip(depth + 1)?,
        }
        position += 1;
    }
    Ok(filled)
}

/// Sets columns without a value in row `row` to NULL.
#[inline]
pub(super) fn absent(columns: &mut [DecoderColumn], row: usize) -> FieldParseResult<()> {
    for column in columns.iter_mut().filter(|column| column.len == row) {
        if column.needed {
            let why = if column.nullable { "'json.fail-on-missing-field' is set" } else { "the column is NOT NULL" };
            return Err(problem(format!("the field is missing, and {why}")).within(&column.name));
        }
        column.nulls(1);
    }
    Ok(())
}

#[inline(always)]
pub(super) fn value(
    column: &mut DecoderColumn,
    cursor: &mut JsonCursor,
    scratch: &mut Vec<u8>,
    depth: u32,
) -> FieldParseResult<()> {
    let start = cursor.at;
    match &mut column.values {
        ValueBuffers::Float64(values) => {
            if let Some(number) = cursor.short().and_then(|short| short.to_f64()) {
                values.push(number);
                column.valid();
                return Ok(());
            }
        }
        ValueBuffers::String(var) => {
            if cursor.peek() == b'"'
                && !matches!(column.spelling.logical, ConnectLogicalType::Decimal(_))
                && let Some(text) = cursor.plain_string()?
            {
                var.push(text);
                column.valid();
                return Ok(());
            }
        }
        ValueBuffers::Int64(values) => {
            if let Some(number) = whole(cursor) {
                values.push(number);
                column.valid();
                return Ok(());
            }
        }
        ValueBuffers::Int32(values) => {
            if let Some(number) = whole(cursor).and_then(|number| i32::try_from(number).ok()) {
                values.push(number);
                column.valid();
                return Ok(());
            }
        }
        ValueBuffers::Timestamp { values, unit } => {
            let ticks = match cursor.peek() {
                b'"' => cursor.plain_string()?.and_then(|text| civil::parse_timestamp(text, *unit)),
                _ => whole(cursor)
                    .and_then(|number| column.spelling.millis(number))
                    .and_then(|millis| millis.checked_mul(unit.per_milli())),
            };
            if let Some(ticks) = ticks {
                values.push(ticks);
                column.valid();
                return Ok(());
            }
        }
        ValueBuffers::Float32(values) => {
            if let Some(number) = cursor.short().and_then(|short| short.to_f32()) {
                values.push(number);
                column.valid();
                return Ok(());
            }
        }
        _ => {}
    }

    cursor.at = start;
    rare(column, cursor, scratch, depth)
}

/// Reads an item of an ARRAY or a value of a MAP.
#[inline(always)]
fn append_item(
    items: &mut DecoderColumn,
    cursor: &mut JsonCursor,
    scratch: &mut Vec<u8>,
    depth: u32,
) -> FieldParseResult<()> {
    let start = cursor.at;
    value(items, cursor, scratch, depth)?;
    if items.width <= size_of::<i128>() { Ok(()) } else { cursor.expansion.add(items.width, cursor.at - start) }
}

#[inline(always)]
fn whole(cursor: &mut JsonCursor) -> Option<i64> {
    cursor.short()?.to_i64()
}

#[inline(never)]
fn rare(
    column: &mut DecoderColumn,
    cursor: &mut JsonCursor,
    scratch: &mut Vec<u8>,
    depth: u32,
) -> FieldParseResult<()> {
    let start = cursor.at;
    let len = column.len;
    let nulled = cursor.nulled;
    match exact(column, cursor, scratch, depth) {
        Err(problem) if cursor.lenient && column.nullable => {
            column.truncate(len);
            cursor.at = start;
            // Invalid JSON cannot become NULL: the whole row is bad.
            cursor.skip(depth + 1)?;
            column.nulls(1);
            // The whole JSON value becomes NULL, so stop counting its nested fields that were already set to NULL.
            cursor.keep_nulled(nulled);
            cursor.nulled += 1;
            cursor.first_nulled.get_or_insert_with(|| problem.within(&column.name));
            Ok(())
        }
        done => done,
    }
}

#[inline]
fn exact(
    column: &mut DecoderColumn,
    cursor: &mut JsonCursor,
    scratch: &mut Vec<u8>,
    depth: u32,
) -> FieldParseResult<()> {
    let start = cursor.at;
    let is_string = matches!(column.values, ValueBuffers::String(_));
    let kept = match cursor.peek() {
        b'n' if cursor.literal(b"null") => {
            if !column.nullable {
                return Err(problem("the value is null, and the column is NOT NULL"));
            }
            column.nulls(1);
            true
        }
        b'"' => {
            let text = cursor.string(scratch)?;
            let appended = match connect::scale_of(column) {
                None => scalar::append(column, text),
                Some(scale) => match connect::decimal(text, scale) {
                    Some(digits) => scalar::append(column, digits.as_bytes()),
                    None => {
                        cursor.at = start;
                        return Err(cursor.unexpected("a decimal in base64, as the message's schema specifies"));
                    }
                },
            };

            if !appended {
                return Err(refused(column, text, cursor, start));
            }
            true
        }
        b'-' if cursor.input.get(start + 1).is_some_and(u8::is_ascii_alphabetic) => non_finite(column, cursor)?,
        b'-' | b'0'..=b'9' => {
            let text = cursor.number()?;
            if matches!(column.values, ValueBuffers::Bytes(_)) || !scalar::append(column, text) {
                return Err(refused(column, text, cursor, start));
            }
            true
        }
        b't' | b'f' if cursor.literal(b"true") || cursor.literal(b"false") => {
            matches!(column.values, ValueBuffers::Boolean(_) | ValueBuffers::String(_))
                && scalar::append(column, &cursor.input[start..cursor.at])
        }
        b'{' if column.spelling.logical == ConnectLogicalType::VariableDecimal
            && !matches!(column.values, ValueBuffers::Row { .. } | ValueBuffers::Map { .. }) =>
        {
            connect::variable_decimal(column, cursor, depth)?
        }
        b'{' | b'[' if is_string => {
            cursor.skip(depth + 1)?;
            scalar::append(column, &cursor.input[start..cursor.at])
        }
        b'{' => {
            let len = column.len;
            match &mut column.values {
                ValueBuffers::Row { fields, keys, owed } => {
                    pay_nulls(fields, owed);
                    object(fields, keys, len, cursor, scratch, depth + 1)?;
                    column.valid();
                    true
                }
                ValueBuffers::Map { offsets, keys, values } => {
                    map(keys, values, cursor, scratch, depth + 1)?;
                    offsets.push(keys.len as i32);
                    column.valid();
                    true
                }
                _ => false,
            }
        }
        b'[' => match &mut column.values {
            ValueBuffers::Array { offsets, items } => {
                let before = items.len;
                cursor.open(depth + 1)?;
                let mut first = true;
                while cursor.more(b']', &mut first)? {
                    let index = items.len - before;
                    append_item(items, cursor, scratch, depth + 1).map_err(|problem| problem.at_index(index))?;
                }
                offsets.push(items.len as i32);
                column.valid();
                true
            }
            _ => false,
        },
        _ => non_finite(column, cursor)?,
    };

    if kept {
        return Ok(());
    }

    cursor.at = start;
    Err(cursor.unexpected(literal::expected(&column.ty)))
}

/// Reads `NaN`, `-inf` and the like as the option `'json.nan'` specifies. False: they are not allowed, or the cursor is
/// at something else.
#[cold]
fn non_finite(column: &mut DecoderColumn, cursor: &mut JsonCursor) -> FieldParseResult<bool> {
    let wanted = cursor.non_finite;
    let Some((wanted, name)) = wanted.and_then(|wanted| Some((wanted, cursor.take_word_for_number()?))) else {
        return Ok(false);
    };
    match wanted {
        NonFinitePolicy::Null if column.nullable => column.nulls(1),
        NonFinitePolicy::Null => return Err(problem("the value is null, and the column is NOT NULL")),
        NonFinitePolicy::Keep => return Ok(scalar::append(column, name.as_bytes())),
    }
    Ok(true)
}

/// The error for a JSON scalar that its column cannot hold. `text` is its text, which begins at `start`.
#[cold]
fn refused(column: &DecoderColumn, text: &[u8], cursor: &mut JsonCursor, start: usize) -> Box<FieldParseError> {
    cursor.at = start;
    cursor.unexpected(&column.spelling.expected(&column.ty, text))
}

/// Reads the object at the cursor as the entries of a MAP. The last of several equal keys wins.
fn map(
    keys: &mut DecoderColumn,
    values: &mut DecoderColumn,
    cursor: &mut JsonCursor,
    scratch: &mut Vec<u8>,
    depth: u32,
) -> FieldParseResult<()> {
    let start = cursor.at;
    let before = keys.len;
    let nulled = cursor.nulled;
    cursor.open(depth)?;

    let mut first = true;
    while cursor.more(b'}', &mut first)? {
        key(keys, cursor, scratch)?;
        let ValueBuffers::String(texts) = &keys.values else {
            cursor.keep_nulled(nulled);
            return large_map(keys, values, before, start, cursor, scratch, depth);
        };

        let of = |index: usize| &texts.bytes[texts.offsets[index] as usize..texts.offsets[index + 1] as usize];
        let last = keys.len - 1;
        if last - before >= SMALL_MAP || (before..last).any(|index| of(index) == of(last)) {
            cursor.keep_nulled(nulled);
            return large_map(keys, values, before, start, cursor, scratch, depth);
        }

        let name = |keys: &DecoderColumn| match &keys.values {
            ValueBuffers::String(texts) => {
                String::from_utf8_lossy(&texts.bytes[texts.offsets[last] as usize..]).into_owned()
            }
            _ => String::new(),
        };
        append_item(values, cursor, scratch, depth).map_err(|problem| problem.within(&name(keys)))?;
    }
    Ok(())
}

/// Reads a key of a MAP and its colon.
fn key(keys: &mut DecoderColumn, cursor: &mut JsonCursor, scratch: &mut Vec<u8>) -> FieldParseResult<()> {
    let start = cursor.at;
    if cursor.peek() != b'"' {
        return Err(cursor.unexpected("a key in double quotes"));
    }
    let text = cursor.string(scratch)?;
    if !scalar::append(keys, text) {
        cursor.at = start;
        return Err(cursor.unexpected(&format!("a key that is {}", literal::expected(&keys.ty))));
    }
    cursor.colon()
}

/// Reads a large MAP again from its `start`: first the positions of the last value for each key, then those values.
fn large_map(
    keys: &mut DecoderColumn,
    values: &mut DecoderColumn,
    before: usize,
    start: usize,
    cursor: &mut JsonCursor,
    scratch: &mut Vec<u8>,
    depth: u32,
) -> FieldParseResult<()> {
    keys.truncate(before);
    values.truncate(before);
    cursor.at = start;
    cursor.open(depth)?;

    let mut entries: Vec<(usize, usize)> = Vec::new();
    let mut places: HashMap<Vec<u8>, usize, foldhash::fast::FixedState> = HashMap::default();
    let mut first = true;
    while cursor.more(b'}', &mut first)? {
        let key_at = cursor.at;
        let mut name = Vec::new();
        if cursor.peek() == b'"' {
            cursor.escaped_string(&mut name)?;
            cursor.at = key_at;
        }

        key(keys, cursor, scratch)?;
        keys.truncate(before);
        let entry = (key_at, cursor.at);
        match places.get(&name) {
            Some(&place) => entries[place] = entry,
            None => {
                places.insert(name, entries.len());
                entries.push(entry);
            }
        }
        cursor.skip(depth + 1)?;
    }

    let end = cursor.at;
    for (key_at, value_at) in entries {
        cursor.at = key_at;
        key(keys, cursor, scratch)?;
        cursor.at = value_at;
        append_item(values, cursor, scratch, depth)?;
    }

    cursor.at = end;
    Ok(())
}
