//! Encodes a row as a line of COPY's text format: tab-separated values, `\N` for NULL, and delimiters escaped with a
//! backslash. Arrays use PostgreSQL's syntax (`{1,2}`); ROWs and MAPs are JSON.

use super::batch::CopyBuffer;
use super::types::item;
use crate::error::Result;
use crate::format::encode::row_kinds;
use crate::format::encode::text::PlainTextFormatter;
use crate::format::encode::view::{TypedColumnView, TypedValuesView};
use arrow_array::RecordBatch;
use ef_proto::schema::{DataType, Field, RowKind, Schema};

/// Encodes rows as lines in the text format of PostgreSQL's COPY.
pub struct CopyRowEncoder {
    /// The columns in COPY order, key columns first.
    columns: Vec<Column>,
    keys: usize,
    changelog: bool,
    value: Vec<u8>,
    /// The index of a column whose value in the last row has a NUL character.
    has_nul: Option<usize>,
}

/// One column that is written with PostgreSQL's COPY, and how its values are formatted.
struct Column {
    /// The column's index in the batch.
    at: usize,
    field: Field,
    cell: Cell,
}

/// How a column's values are written in the text format of PostgreSQL's COPY.
enum Cell {
    Plain(PlainTextFormatter),
    Bytes,
    Array(Box<Cell>),
}

impl Cell {
    fn of(ty: &DataType) -> Cell {
        match ty {
            DataType::Bytes => Cell::Bytes,
            DataType::Array(inner) if item(ty).is_some() => Cell::Array(Box::new(Cell::of(inner))),
            _ => Cell::Plain(PlainTextFormatter::new(&Schema::new(vec![Field::new("", ty.clone(), true)]))),
        }
    }

    /// Writes a value that is not NULL.
    fn write(&self, view: &TypedColumnView<'_>, row: usize, out: &mut Vec<u8>) {
        match (self, &view.values) {
            (Cell::Bytes, TypedValuesView::Bytes(bytes)) => {
                const HEX: &[u8; 16] = b"0123456789abcdef";
                out.extend_from_slice(b"\\x");
                out.extend(bytes.value(row).iter().flat_map(|b| [HEX[usize::from(b >> 4)], HEX[usize::from(b & 15)]]));
            }
            (Cell::Array(cell), TypedValuesView::Array(offsets, items)) => {
                out.push(b'{');
                for at in offsets[row]..offsets[row + 1] {
                    if at > offsets[row] {
                        out.push(b',');
                    }
                    cell.write_item(items, at as usize, out);
                }
                out.push(b'}');
            }
            (Cell::Plain(texts), _) => texts.write(std::slice::from_ref(view), 0, row, out),
            _ => unreachable!("a cell's encoder and its column view are built from the same type"),
        }
    }

    fn write_item(&self, items: &TypedColumnView<'_>, at: usize, out: &mut Vec<u8>) {
        if items.is_null(at) {
            return out.extend_from_slice(b"NULL");
        }
        if matches!(self, Cell::Array(_)) {
            return self.write(items, at, out);
        }

        let mut text = Vec::new();
        self.write(items, at, &mut text);
        out.push(b'"');
        for byte in text {
            if matches!(byte, b'"' | b'\\') {
                out.push(b'\\');
            }
            out.push(byte);
        }
        out.push(b'"');
    }
}

impl CopyRowEncoder {
    /// `schema` excludes the row-kind column `_op`; `keys`: indices of the PRIMARY KEY's columns, if rows are upserted by it.
    pub fn new(schema: &Schema, keys: &[usize], changelog: bool) -> CopyRowEncoder {
        let others = (0..schema.len()).filter(|at| !keys.contains(at));
        let column = |at: usize| {
            let field = schema.fields[at].clone();
            Column { at, cell: Cell::of(&field.ty), field }
        };
        let columns = keys.iter().copied().chain(others).map(column).collect();
        CopyRowEncoder { columns, keys: keys.len(), changelog, value: Vec::new(), has_nul: None }
    }

    /// The fields in COPY order, key columns first.
    pub fn fields(&self) -> Vec<Field> {
        self.columns.iter().map(|column| column.field.clone()).collect()
    }

    /// Adds all rows to `pending`. After each row `full` may flush them, except between -U and +U, where the row would
    /// briefly be missing. A row that PostgreSQL can never store is passed to `refuse` instead, with the reason, so that
    /// it does not enter a checkpoint.
    pub fn each(
        &mut self,
        batch: &RecordBatch,
        pending: &mut CopyBuffer,
        mut refuse: impl FnMut(&[u8], &str) -> Result<()>,
        mut full: impl FnMut(&mut CopyBuffer) -> Result<()>,
    ) -> Result<()> {
        let kinds = if self.changelog { Some(row_kinds(batch)?) } else { None };
        let view = |column: &Column| TypedColumnView::new(batch.column(column.at), &column.field.ty);
        let views = self.columns.iter().map(view).collect::<Result<Vec<_>>>()?;
        for row in 0..batch.num_rows() {
            let kind = kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row]);
            pending.add(kind.retracts(), |out| self.write(&views, row, kind.retracts(), out));
            if let Some(column) = self.has_nul.take() {
                let name = &self.columns[column].field.name;
                let line = pending.pop(kind == RowKind::UpdateAfter);
                // The row that is being deleted was never stored.
                if !kind.retracts() {
                    refuse(&line, &format!("column `{name}` has the character U+0000, which PostgreSQL cannot store"))?;
                }
            }

            if kind != RowKind::UpdateBefore {
                full(pending)?;
            }
        }
        Ok(())
    }

    /// Appends the line without its line break, and returns where the key's values end. For a deleted row only the key
    /// is written.
    fn write(&mut self, views: &[TypedColumnView<'_>], row: usize, deleted: bool, out: &mut Vec<u8>) -> usize {
        let mut key_end = out.len();
        for (at, (column, view)) in self.columns.iter().zip(views).enumerate() {
            if at > 0 {
                out.push(b'\t');
            }

            if view.is_null(row) || deleted && at >= self.keys {
                out.extend_from_slice(b"\\N");
            } else {
                self.value.clear();
                column.cell.write(view, row, &mut self.value);
                if !escape(&self.value, out) {
                    self.has_nul = Some(at);
                }
            }

            if at < self.keys {
                key_end = out.len();
            }
        }
        key_end
    }
}

/// Appends the escaped value. False: it has a NUL character.
fn escape(value: &[u8], out: &mut Vec<u8>) -> bool {
    let mut copied = 0;
    let mut is_storable = true;
    for (at, byte) in value.iter().enumerate() {
        let letter = match byte {
            b'\\' => b'\\',
            b'\t' => b't',
            b'\n' => b'n',
            b'\r' => b'r',
            0 => {
                is_storable = false;
                continue;
            }
            _ => continue,
        };

        out.extend_from_slice(&value[copied..at]);
        out.extend_from_slice(&[b'\\', letter]);
        copied = at + 1;
    }

    out.extend_from_slice(&value[copied..]);
    is_storable
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::types::Int32Type;
    use arrow_array::{ArrayRef, BinaryArray, Int8Array, Int64Array, ListArray, StringArray};
    use std::sync::Arc;

    #[test]
    fn no_value_ends_its_line() {
        let list = ListArray::from_iter_primitive::<Int32Type, _, _>([Some([Some(1), None]), None]);
        let words = DataType::Array(Box::new(DataType::String));
        let mut texts = arrow_array::builder::ListBuilder::new(arrow_array::builder::StringBuilder::new());
        texts.values().append_value("a\"b\\,}");
        texts.values().append_value("");
        texts.append(true);
        texts.append(false);
        let cases: Vec<(&str, DataType, ArrayRef)> = vec![
            ("text", DataType::String, Arc::new(StringArray::from(vec![Some("\\.\n\t\\N'; DROP"), None]))),
            ("id", DataType::Int64, Arc::new(Int64Array::from(vec![-7, 8]))),
            ("bytes", DataType::Bytes, Arc::new(BinaryArray::from_opt_vec(vec![Some(&b"\x00\xff"[..]), None]))),
            ("list", DataType::Array(Box::new(DataType::Int32)), Arc::new(list)),
            ("words", words, Arc::new(texts.finish())),
        ];
        let schema = Schema::new(cases.iter().map(|(name, ty, _)| Field::new(*name, ty.clone(), true)).collect());
        let columns = cases.into_iter().map(|(.., column)| column).collect();
        let batch = RecordBatch::try_new(schema.to_arrow(), columns).expect("columns match");
        let (mut rows, mut pending) = (CopyRowEncoder::new(&schema, &[1], false), CopyBuffer::new(false));
        assert_eq!(rows.fields()[0].name, "id");
        rows.each(&batch, &mut pending, |_, why| panic!("{why}"), |_| Ok(())).expect("types match");
        let text = String::from_utf8(pending.take().text.to_vec()).expect("text");
        let expected = r#"-7	\\.\n\t\\N'; DROP	\\x00ff	{"1",NULL}	{"a\\"b\\\\,}",""}
8	\N	\N	\N	\N
"#;
        assert_eq!(text, expected);
    }

    #[test]
    fn refused_update_does_not_delete_its_key() {
        let schema = Schema::new(vec![Field::new("k", DataType::Int64, true), Field::new("v", DataType::String, true)]);
        let kinds = [RowKind::UpdateBefore, RowKind::UpdateAfter].repeat(2).into_iter().map(|kind| kind as i8);
        // The second update changes the key, so its old key is deleted.
        let batch = RecordBatch::try_from_iter([
            ("k", Arc::new(Int64Array::from(vec![1, 1, 2, 3])) as ArrayRef),
            ("v", Arc::new(StringArray::from(vec!["a", "\0", "a", "\0"]))),
            (ef_proto::schema::OP_COLUMN, Arc::new(Int8Array::from_iter_values(kinds))),
        ]);
        let (mut rows, mut pending) = (CopyRowEncoder::new(&schema, &[0], true), CopyBuffer::new(true));
        let mut refused = Vec::new();
        let refuse = |line: &[u8], _: &str| {
            refused.push(line.to_vec());
            Ok(())
        };
        rows.each(&batch.expect("columns match"), &mut pending, refuse, |_| Ok(())).expect("types match");
        assert_eq!(refused, [b"1\t\0", b"3\t\0"]);
        assert_eq!(pending.take().text, "2\t\\N\tt\n");
    }
}
