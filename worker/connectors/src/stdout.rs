//! Standard output as a sink. The result of a final SELECT without INSERT is printed as NDJSON on a pipe, and as a
//! growing table on a terminal (header once,
//! columns padded by type); `print` has its own line format.

use super::Sink;
use super::print::write_value;
use crate::connector::{Connector, ConnectorInfo, SinkArguments};
use crate::error::{Error, ErrorCode, Result};
use crate::format::encode::view::TypedColumnView;
use crate::format::encode::{RowEncoder, lines, row_kinds};
use crate::guarantee::Guarantee;
use arrow_array::RecordBatch;
use ef_proto::connector::SinkGuarantee;
use ef_proto::ids::Epoch;
use ef_proto::schema::{DataType, OP_COLUMN, Schema};
use std::io::{self, IsTerminal, Write};

const BUFFER_BYTES: usize = 64 << 10;

/// A sink to standard output. It writes whole lines, so that the lines of concurrent subtasks do not mix.
pub struct StdoutSink {
    out: Box<dyn Write + Send>,
    encoder: Box<dyn RowEncoder>,
    buffer: Vec<u8>,
    flushed: u64,
}

const INFO: ConnectorInfo = ConnectorInfo {
    guarantees: &[&Guarantee::sink(SinkGuarantee::AtLeastOnce, "")],
    ..ConnectorInfo::new("stdout", &[], "")
};

/// The sink of a SELECT without INSERT.
pub struct StdoutConnector;

impl Connector for StdoutConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn open_sink(&self, arguments: SinkArguments<'_>) -> Result<Box<dyn Sink>> {
        let SinkArguments { sink, schema, .. } = arguments;
        Ok(Box::new(StdoutSink::of_select(schema, sink.changelog)))
    }
}

impl StdoutSink {
    pub fn new(encoder: Box<dyn RowEncoder>) -> StdoutSink {
        StdoutSink::to(Box::new(io::stdout()), encoder)
    }

    pub fn to(out: Box<dyn Write + Send>, encoder: Box<dyn RowEncoder>) -> StdoutSink {
        StdoutSink { out, encoder, buffer: Vec::new(), flushed: 0 }
    }

    pub fn of_select(schema: &Schema, changelog: bool) -> StdoutSink {
        let is_terminal = io::stdout().is_terminal();
        StdoutSink::new(if is_terminal { Box::new(Table::new(schema, changelog)) } else { lines(schema, changelog) })
    }

    fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        // One call writes the whole buffer under the lock of standard output, so the lines of concurrent subtasks do not mix.
        let written = self.out.write_all(&self.buffer).and_then(|()| self.out.flush());
        self.flushed += self.buffer.len() as u64;
        self.buffer.clear();
        written.map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe => Error::new(ErrorCode::Unavailable, "standard output is closed"),
            _ => Error::new(ErrorCode::Unavailable, format!("cannot write to standard output: {error}")),
        })
    }
}

/// Prints the buffered rows when the sink is dropped. An error can no longer be reported.
impl Drop for StdoutSink {
    fn drop(&mut self) {
        let _ = self.flush();
    }
}

impl Sink for StdoutSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.encoder.encode(batch, &mut self.buffer)?;
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        self.flush()?;
        Ok(Vec::new())
    }

    fn on_clock(&mut self, _now_ms: i64) -> Result<()> {
        self.flush()
    }

    fn bytes_written(&self) -> u64 {
        self.flushed + self.buffer.len() as u64
    }
}

/// Formats rows as a table with padded columns, for a terminal.
struct Table {
    schema: Schema,
    changelog: bool,
    widths: Vec<usize>,
    headed: bool,
    cell: Vec<u8>,
}

impl Table {
    fn new(schema: &Schema, changelog: bool) -> Table {
        let widths = schema.fields.iter().map(|f| width(&f.ty).max(f.name.chars().count())).collect();
        Table { schema: schema.clone(), changelog, widths, headed: false, cell: Vec::new() }
    }

    fn head(&mut self, out: &mut Vec<u8>) {
        self.headed = true;
        let mut rule = Vec::new();
        if self.changelog {
            out.extend_from_slice(format!(" {OP_COLUMN} |").as_bytes());
            rule.extend_from_slice("-----+".as_bytes());
        }

        for (i, (field, width)) in self.schema.fields.iter().zip(&self.widths).enumerate() {
            if i > 0 {
                out.push(b'|');
                rule.push(b'+');
            }
            pad(out, field.name.as_bytes(), *width, false);
            rule.extend(std::iter::repeat_n(b'-', width + 2));
        }

        out.push(b'\n');
        out.append(&mut rule);
        out.push(b'\n');
    }
}

impl RowEncoder for Table {
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        if !self.headed {
            self.head(out);
        }

        let views = TypedColumnView::all(batch.columns(), &self.schema.fields)?;
        let kinds = if self.changelog { Some(row_kinds(batch)?) } else { None };
        for row in 0..batch.num_rows() {
            if let Some(kinds) = &kinds {
                out.extend_from_slice(format!(" {}  |", kinds[row].short()).as_bytes());
            }
            for (i, view) in views.iter().enumerate() {
                if i > 0 {
                    out.push(b'|');
                }
                self.cell.clear();
                write_value(view, row, &mut self.cell);
                pad(out, &self.cell, self.widths[i], self.schema.fields[i].ty.is_numeric());
            }
            end(out);
        }
        Ok(())
    }
}

/// Column width that fits most values of a type. Longer values shift the rest of their line.
fn width(ty: &DataType) -> usize {
    match ty {
        DataType::Boolean => 5,
        DataType::Int8 => 4,
        DataType::Int16 => 6,
        DataType::Int32 | DataType::Date => 10,
        DataType::Int64 | DataType::Float32 | DataType::Time => 12,
        DataType::Float64 => 18,
        DataType::Decimal { precision, .. } => (*precision as usize + 2).min(20),
        DataType::Timestamp(_) | DataType::TimestampLtz(_) => 23,
        _ => 16,
    }
}

fn pad(out: &mut Vec<u8>, text: &[u8], width: usize, right: bool) {
    let characters = text.iter().filter(|b| (**b & 0xc0) != 0x80).count();
    let spaces = std::iter::repeat_n(b' ', width.saturating_sub(characters));
    out.push(b' ');
    if right {
        out.extend(spaces.clone());
    }
    out.extend_from_slice(text);
    if !right {
        out.extend(spaces);
    }
    out.push(b' ');
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::SubtaskContext;
    use arrow_array::{ArrayRef, Int8Array, Int32Array, StringArray};

    use ef_proto::schema::Field;
    use std::sync::{Arc, Mutex};

    /// An in-memory pipe that the test reads.
    #[derive(Clone, Default)]
    pub struct TestPipe {
        bytes: Arc<Mutex<Vec<u8>>>,
        closed: bool,
    }

    impl TestPipe {
        pub fn text(&self) -> String {
            String::from_utf8(self.bytes.lock().expect("no panic while held").clone()).expect("text")
        }
    }

    impl Write for TestPipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.closed {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            self.bytes.lock().expect("no panic while held").extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    pub fn place() -> SubtaskContext {
        SubtaskContext::for_table("j", "t")
    }

    fn rows() -> (Schema, RecordBatch) {
        let schema =
            Schema::new(vec![Field::new("n", DataType::Int32, true), Field::new("word", DataType::String, true)]);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int32Array::from(vec![1, -20])),
            Arc::new(StringArray::from(vec![Some("é\""), None])),
            Arc::new(Int8Array::from(vec![0, 3])),
        ];
        let batch = RecordBatch::try_new(schema.with_op().to_arrow(), columns).expect("columns match");
        (schema, batch)
    }

    #[test]
    fn a_pipe_gets_json_lines_with_the_row_kind_first() {
        let (schema, batch) = rows();
        let pipe = TestPipe::default();
        let mut sink = StdoutSink::to(Box::new(pipe.clone()), lines(&schema, true));
        sink.write(&batch).expect("writes");
        drop(sink);
        let expected = "{\"_op\":\"+I\",\"n\":1,\"word\":\"é\\\"\"}\n{\"_op\":\"-D\",\"n\":-20,\"word\":null}\n";
        assert_eq!(pipe.text(), expected);
    }

    #[test]
    fn a_terminal_gets_one_header_and_padded_columns() {
        let (schema, batch) = rows();
        let pipe = TestPipe::default();
        let mut sink = StdoutSink::to(Box::new(pipe.clone()), Box::new(Table::new(&schema, true)));
        sink.write(&batch).expect("writes");
        sink.write(&batch).expect("writes");
        sink.on_clock(0).expect("flushes");
        let text = pipe.text();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 6, "{text}");
        assert_eq!(lines[0], " _op | n          | word             ");
        assert_eq!(lines[1], "-----+------------+------------------");
        assert_eq!(lines[2], " +I  |          1 | é\"               ");
        assert_eq!(lines[3], " -D  |        -20 | null             ");
    }

    #[test]
    fn closed_pipe_is_reported() {
        let (schema, batch) = rows();
        let pipe = TestPipe { closed: true, ..TestPipe::default() };
        let mut sink = StdoutSink::to(Box::new(pipe), lines(&schema, true));
        sink.write(&batch).expect("buffered");
        let error = sink.on_clock(0).expect_err("closed");
        assert_eq!((error.code, error.message.as_str()), (ErrorCode::Unavailable, "standard output is closed"));
    }
}
