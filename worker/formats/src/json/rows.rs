//! Finds the rows in a JSON value: the value itself, the items of an array, the objects at `'json.records'`, or the
//! records of a SenML pack. Plain objects use [`JsonRowBuilder::object`] directly.

use super::super::column::DecoderColumn;
use super::cursor::JsonCursor;
use super::senml::SenmlPack;
use super::value;
use crate::field_error::{FieldParseResult, problem};
use crate::key_index::JsonKeyIndex;
use ef_proto::connector::{ANY_MEMBER, JsonOptions};

/// The column builders of a JSON decoder, with the state needed to fill them.
pub(super) struct JsonRowBuilder {
    pub columns: Vec<DecoderColumn>,
    pub keys: JsonKeyIndex,
    /// For rows that are JSON arrays (`'json.items'`): the column for each array position, or None if that item is not read.
    pub items: Vec<Option<usize>>,
    pub rows: usize,
    /// The bytes that a row of NULLs takes.
    pub row_width: usize,
    /// Buffer for unescaped strings.
    pub scratch: Vec<u8>,
}

impl JsonRowBuilder {
    /// Reads the JSON object at the cursor as a row. After an error the caller must remove the partial row by calling `cut`.
    #[inline(always)]
    pub fn object(&mut self, cursor: &mut JsonCursor, depth: u32) -> FieldParseResult<()> {
        value::object(&mut self.columns, &mut self.keys, self.rows, cursor, &mut self.scratch, depth)?;
        self.rows += 1;
        Ok(())
    }

    /// Removes all but the first `rows` rows, including an unfinished one.
    pub fn cut(&mut self, rows: usize) {
        self.rows = rows;
        self.columns.iter_mut().for_each(|column| column.truncate(rows));
    }
}

/// Where the rows are within a JSON value: at its root, under nested keys, or in a SenML pack.
pub(super) enum JsonRowsLocation {
    Root,
    /// The rows are at this path of nested keys.
    Behind(Vec<String>),
    Senml,
}

/// Fields of the outer JSON objects around nested rows, used for columns that the rows lack. Each entry is a column's
/// index and the value's offset in the input.
type EnclosingMembers = Vec<(usize, usize)>;

impl JsonRowsLocation {
    pub fn new(options: &JsonOptions) -> JsonRowsLocation {
        match (options.senml, options.records.is_empty()) {
            (true, _) => JsonRowsLocation::Senml,
            (false, true) => JsonRowsLocation::Root,
            (false, false) => JsonRowsLocation::Behind(options.records.clone()),
        }
    }

    /// Appends the rows of the value at the cursor. After an error the caller must remove the partial rows from `table`.
    pub fn append(&self, table: &mut JsonRowBuilder, cursor: &mut JsonCursor) -> FieldParseResult<()> {
        match self {
            JsonRowsLocation::Root if !table.items.is_empty() => arrays(table, &EnclosingMembers::new(), cursor, 1),
            JsonRowsLocation::Root => objects(cursor, 1, &mut |cursor, depth| {
                let start = cursor.at;
                table.object(cursor, depth)?;
                cursor.expansion.add(table.row_width, cursor.at - start)
            }),
            JsonRowsLocation::Senml => {
                let mut pack = SenmlPack::default();
                objects(cursor, 1, &mut |cursor, depth| pack.record(table, cursor, depth))
            }
            JsonRowsLocation::Behind(keys) => {
                let mut outer = Vec::new();
                objects(cursor, 1, &mut |cursor, depth| behind(keys, table, &mut outer, cursor, depth))
            }
        }
    }
}

/// Calls `each` with the object at the cursor, or with every object of the array and its nested arrays.
fn objects(
    cursor: &mut JsonCursor,
    depth: u32,
    each: &mut dyn FnMut(&mut JsonCursor, u32) -> FieldParseResult<()>,
) -> FieldParseResult<()> {
    match cursor.peek() {
        b'{' => each(cursor, depth),
        b'[' => {
            cursor.open(depth)?;
            let mut first = true;
            let mut index = 0;
            while cursor.more(b']', &mut first)? {
                match cursor.peek() {
                    b'{' => each(cursor, depth + 1),
                    b'[' => objects(cursor, depth + 1, each),
                    _ => Err(cursor.unexpected("a JSON object")),
                }
                .map_err(|problem| problem.at_index(index))?;
                index += 1;
            }
            Ok(())
        }
        _ => Err(cursor.unexpected("a JSON object")),
    }
}

/// Reads the rows at the key path `keys` within the JSON object at the cursor. Columns that a row lacks are filled from
/// the enclosing objects, the innermost first.
fn behind(
    keys: &[String],
    table: &mut JsonRowBuilder,
    outer: &mut EnclosingMembers,
    cursor: &mut JsonCursor,
    depth: u32,
) -> FieldParseResult<()> {
    let Some((key, inner)) = keys.split_first() else { return row(table, outer, cursor, depth) };
    let around = outer.len();
    let mut first = true;
    let mut name = Vec::new();
    let mut next = None;
    let mut members = Vec::new();
    cursor.open(depth)?;

    while cursor.more(b'}', &mut first)? {
        cursor.key(&mut name)?;
        let at = cursor.at;
        if key == ANY_MEMBER && cursor.peek() == b'{' && table.keys.column(&name).is_none() {
            members.push((String::from_utf8_lossy(&name).into_owned(), at));
        }
        cursor.skip(depth + 1)?;
        if name == key.as_bytes() {
            next = Some(at);
        }
        outer.extend(table.keys.record_key(&name).map(|column| (column, at)));
    }

    let end = cursor.at;
    if key == ANY_MEMBER {
        for (name, at) in members {
            cursor.at = at;
            behind(inner, table, outer, cursor, depth + 1).map_err(|problem| problem.within(&name))?;
        }
        outer.truncate(around);
        cursor.at = end;
        return Ok(());
    }

    let Some(next) = next else {
        return Err(problem("the field is missing, and 'json.records' expects the rows in this field").within(key));
    };

    cursor.at = next;
    // A JSON `null` at the rows' location means that there are no rows.
    match cursor.peek() {
        b'n' => Ok(()),
        _ if inner.is_empty() && !table.items.is_empty() => arrays(table, outer, cursor, depth + 1),
        _ => objects(cursor, depth + 1, &mut |cursor, depth| behind(inner, table, outer, cursor, depth)),
    }
    .map_err(|problem| problem.within(key))?;

    outer.truncate(around);
    cursor.at = end;
    Ok(())
}

/// Reads the JSON array at the cursor as one row or, if it contains arrays, each of those as a row.
fn arrays(
    table: &mut JsonRowBuilder,
    outer: &EnclosingMembers,
    cursor: &mut JsonCursor,
    depth: u32,
) -> FieldParseResult<()> {
    if cursor.peek() != b'[' {
        return Err(cursor.unexpected("a JSON array, as 'json.items' is set"));
    }

    cursor.open(depth)?;
    let has_rows = matches!(cursor.peek(), b'[' | b']');
    let mut first = true;
    let mut index = 0;

    while cursor.more(b']', &mut first)? {
        match table.items.get(index) {
            _ if has_rows => arrays(table, outer, cursor, depth + 1),
            Some(Some(column)) => value::value(&mut table.columns[*column], cursor, &mut table.scratch, depth),
            _ => cursor.skip(depth + 1),
        }
        .map_err(|problem| problem.at_index(index))?;
        index += 1;
    }
    if has_rows { Ok(()) } else { complete(table, outer, cursor, depth) }
}

fn row(
    table: &mut JsonRowBuilder,
    outer: &EnclosingMembers,
    cursor: &mut JsonCursor,
    depth: u32,
) -> FieldParseResult<()> {
    let JsonRowBuilder { columns, keys, rows, scratch, .. } = table;
    if value::members(columns, keys, *rows, cursor, scratch, depth)? < columns.len() {
        return complete(table, outer, cursor, depth);
    }
    *rows += 1;
    Ok(())
}

/// Ends a row: the columns that it lacks come from the enclosing objects, or are NULL.
fn complete(
    table: &mut JsonRowBuilder,
    outer: &EnclosingMembers,
    cursor: &mut JsonCursor,
    depth: u32,
) -> FieldParseResult<()> {
    let JsonRowBuilder { columns, rows, scratch, .. } = table;
    let end = cursor.at;
    for (index, column) in columns.iter_mut().enumerate().filter(|(_, column)| column.len == *rows) {
        cursor.expansion.add(column.width, 0)?;
        if let Some((_, at)) = outer.iter().rev().find(|(of, _)| *of == index) {
            cursor.at = *at;
            value::value(column, cursor, scratch, depth).map_err(|problem| problem.within(&column.name))?;
            cursor.expansion.add(cursor.at - at, 0)?;
        }
    }

    cursor.at = end;
    value::absent(columns, *rows)?;
    *rows += 1;
    Ok(())
}
