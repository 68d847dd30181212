//! Standard output as a sink. The result of a final SELECT is printed as NDJSON on a pipe and as a growing table on a
//! terminal, unless the job sets a [`ResultFormat`]. `print` has its own line format.

mod table;

use super::Sink;
use crate::connector::{Connector, ConnectorInfo, SinkArguments};
use crate::error::{Error, ErrorCode, Result};
use crate::format::encode::{RowEncoder, encoder, lines};
use crate::guarantee::Guarantee;
use arrow_array::RecordBatch;
use ef_proto::connector::{CsvOptions, SinkGuarantee, TableFormat};
use ef_proto::features::CLUSTER;
use ef_proto::ids::Epoch;
use ef_proto::schema::Schema;
use std::io::{self, IsTerminal, Write};
use table::Table;

const BUFFER_BYTES: usize = 64 << 10;

/// Erases the status line of `efctl run`, which ends without a line break.
const ERASE_LINE: &[u8] = b"\r\x1b[K";

/// How the result of a SELECT is printed, whether or not standard output is a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultFormat {
    /// A table whose column widths follow from the types, for rows that arrive one by one.
    Table,
    /// A table whose column widths follow from the values.
    FittedTable,
    /// CSV with a header. It cannot show updates.
    Csv,
    Json,
}

impl ResultFormat {
    /// The plan option with the format's name.
    pub const KEY: &str = "job.result-format";

    pub const fn name(self) -> &'static str {
        match self {
            ResultFormat::Table => "table",
            ResultFormat::FittedTable => "fitted-table",
            ResultFormat::Csv => "csv",
            ResultFormat::Json => "json",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<ResultFormat> {
        [Self::Table, Self::FittedTable, Self::Csv, Self::Json].into_iter().find(|format| format.name() == name)
    }
}

/// A sink to standard output. It writes whole lines, so that the lines of concurrent subtasks do not mix.
pub struct StdoutSink {
    out: Box<dyn Write + Send>,
    encoder: Box<dyn RowEncoder>,
    buffer: Vec<u8>,
    flushed: u64,
    /// Until the header is written: a batch without rows, with which an empty result gets its header too.
    empty_result: Option<RecordBatch>,
    shares_terminal_with_status: bool,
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
        let mut sink = StdoutSink::to(Box::new(io::stdout()), encoder);
        sink.shares_terminal_with_status = io::stdout().is_terminal() && io::stderr().is_terminal();
        sink
    }

    pub fn to(out: Box<dyn Write + Send>, encoder: Box<dyn RowEncoder>) -> StdoutSink {
        StdoutSink {
            out,
            encoder,
            buffer: Vec::new(),
            flushed: 0,
            empty_result: None,
            shares_terminal_with_status: false,
        }
    }

    pub fn of_select(schema: &Schema, changelog: bool) -> StdoutSink {
        let is_terminal = io::stdout().is_terminal();
        StdoutSink::new(if is_terminal { Box::new(Table::new(schema, changelog)) } else { lines(schema, changelog) })
    }

    pub fn with_format(format: ResultFormat, schema: &Schema, changelog: bool) -> Result<StdoutSink> {
        let csv = TableFormat::Csv(CsvOptions { header: true, ..CsvOptions::default() });
        let row_encoder: Box<dyn RowEncoder> = match format {
            ResultFormat::Table => Box::new(Table::new(schema, changelog)),
            ResultFormat::FittedTable => Box::new(Table::fitted(schema, changelog)),
            ResultFormat::Csv => encoder(&csv, schema, changelog)?,
            ResultFormat::Json => lines(schema, changelog),
        };

        let columns = if changelog { schema.with_op().to_arrow() } else { schema.to_arrow() };
        let mut sink = StdoutSink::new(row_encoder);
        sink.empty_result = Some(RecordBatch::new_empty(columns));
        Ok(sink)
    }

    fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }

        self.flushed += self.buffer.len() as u64;
        if self.shares_terminal_with_status {
            self.buffer = [ERASE_LINE, self.buffer.as_slice()].concat();
        }

        // One call writes the whole buffer under the lock of standard output, so the lines of concurrent subtasks do not mix.
        let written = self.out.write_all(&self.buffer).and_then(|()| self.out.flush());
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
        if CLUSTER && self.empty_result.take().is_some() {
            self.encoder.header(&mut self.buffer);
        }
        self.encoder.encode(batch, &mut self.buffer)?;
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn on_input_end(&mut self) -> Result<()> {
        if CLUSTER && let Some(batch) = self.empty_result.clone() {
            self.write(&batch)?;
        }
        Ok(())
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

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::SubtaskContext;
    use arrow_array::{ArrayRef, Int8Array, Int32Array, StringArray};
    use ef_proto::schema::DataType;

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
