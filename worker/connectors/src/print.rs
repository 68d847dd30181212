//! `'connector' = 'print'`: prints rows in Flink's format, `+I[a, b]`, prefixed with the table's identifier, and with
//! the subtask's number (from 1) when there are several. At least once: a restored job prints the rows since the
//! checkpoint again.

use super::SubtaskContext;
use crate::Sink;
use crate::connector::{Connector, ConnectorInfo, PlannedSink, SinkArguments, TableDeclaration, TableUse};
use crate::error::Result;
use crate::format::encode::view::{self, TypedColumnView, TypedValuesView};
use crate::format::encode::{RowEncoder, row_kinds};
use crate::guarantee::Guarantee;
use crate::stdout::StdoutSink;
use crate::time::civil::{FractionDigits, write_date, write_time, write_timestamp};
use arrow_array::RecordBatch;
use ef_proto::connector::{OptionError, OptionSpec, SinkConnector, SinkGuarantee, TableOptions};
use ef_proto::schema::{DataType, RowKind, Schema};

const PREFIX: OptionSpec = OptionSpec::new("print-identifier", OptionSpec::TEXT, "Prefix printed before each row.");
const INFO: ConnectorInfo = ConnectorInfo {
    options: &[&PREFIX],
    guarantees: &[&Guarantee::sink(SinkGuarantee::AtLeastOnce, "")],
    ..ConnectorInfo::new("print", &[TableUse::Written], "Rows on standard output, with the table's name.")
};

/// The sink that prints rows.
pub struct PrintConnector;

impl Connector for PrintConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_sink(
        &self,
        _: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> std::result::Result<PlannedSink, OptionError> {
        Ok(PlannedSink::Typed(SinkConnector::Print { prefix: PREFIX.take(options) }, None))
    }

    fn open_sink(&self, arguments: SinkArguments<'_>) -> Result<Box<dyn Sink>> {
        let SinkArguments { opening, sink, schema, .. } = arguments;
        let SinkConnector::Print { prefix } = &sink.connector else { return Err(opening.report_bad_plan()) };

        let encoder = PrintEncoder::new(prefix.as_deref(), schema, sink.changelog, opening.place);
        Ok(Box::new(StdoutSink::new(Box::new(encoder))))
    }
}

/// Formats rows as Flink's `print` connector does: `+I[a, b]`.
pub struct PrintEncoder {
    prefix: Vec<u8>,
    types: Vec<DataType>,
    changelog: bool,
}

impl PrintEncoder {
    pub fn new(prefix: Option<&str>, schema: &Schema, changelog: bool, place: &SubtaskContext) -> PrintEncoder {
        let subtask = (place.parallelism > 1).then(|| (place.index + 1).to_string());
        let parts: Vec<&str> = prefix.filter(|p| !p.is_empty()).into_iter().chain(subtask.as_deref()).collect();
        let prefix = if parts.is_empty() { String::new() } else { format!("{}> ", parts.join(":")) };
        let types = schema.fields.iter().map(|field| field.ty.clone()).collect();
        PrintEncoder { prefix: prefix.into_bytes(), types, changelog }
    }
}

impl RowEncoder for PrintEncoder {
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        let columns = batch.columns().iter().zip(&self.types);
        let views: Vec<_> = columns.map(|(column, ty)| TypedColumnView::new(column, ty)).collect::<Result<_>>()?;
        let kinds = if self.changelog { Some(row_kinds(batch)?) } else { None };
        for row in 0..batch.num_rows() {
            let kind = kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row]);
            out.extend_from_slice(&self.prefix);
            out.extend_from_slice(kind.short().as_bytes());
            write_row(&views, row, out);
            end(out);
        }
        Ok(())
    }
}

fn write_row(views: &[TypedColumnView<'_>], row: usize, out: &mut Vec<u8>) {
    out.push(b'[');
    for (i, view) in views.iter().enumerate() {
        if i > 0 {
            out.extend_from_slice(b", ");
        }
        write_value(view, row, out);
    }
    out.push(b']');
}

/// Writes a value as Flink's `Row.toString` does: strings unquoted, and nested rows with their kind.
pub(super) fn write_value(view: &TypedColumnView<'_>, row: usize, out: &mut Vec<u8>) {
    if view.is_null(row) {
        return out.extend_from_slice(b"null");
    }

    match &view.values {
        TypedValuesView::Null => out.extend_from_slice(b"null"),
        TypedValuesView::Boolean(v) => out.extend_from_slice(if v.value(row) { b"true" } else { b"false" }),
        TypedValuesView::Int8(v) => view::write_integer(out, v[row]),
        TypedValuesView::Int16(v) => view::write_integer(out, v[row]),
        TypedValuesView::Int32(v) => view::write_integer(out, v[row]),
        TypedValuesView::Int64(v) => view::write_integer(out, v[row]),
        TypedValuesView::Float32(v) => view::write_float(out, v[row]),
        TypedValuesView::Float64(v) => view::write_double(out, v[row]),
        TypedValuesView::Decimal(v, scale) => view::write_decimal(out, v[row], *scale),
        TypedValuesView::String(v) => out.extend_from_slice(v.value(row).as_bytes()),
        TypedValuesView::Bytes(v) => {
            out.push(b'[');
            for (i, byte) in v.value(row).iter().enumerate() {
                if i > 0 {
                    out.extend_from_slice(b", ");
                }
                view::write_integer(out, *byte as i8);
            }
            out.push(b']');
        }
        TypedValuesView::Date(v) => write_date(out, v[row] as i64),
        TypedValuesView::Time(v) => write_time(out, v[row], FractionDigits::Short),
        TypedValuesView::Timestamp(v, unit, instant) => {
            write_timestamp(out, v[row], *unit, b'T', FractionDigits::Full);
            if *instant {
                out.push(b'Z');
            }
        }
        TypedValuesView::Row(columns) => {
            out.extend_from_slice(b"+I");
            write_row(columns, row, out);
        }
        TypedValuesView::Array(offsets, items) => {
            out.push(b'[');
            for item in offsets[row]..offsets[row + 1] {
                if item > offsets[row] {
                    out.extend_from_slice(b", ");
                }
                write_value(items, item as usize, out);
            }
            out.push(b']');
        }
        TypedValuesView::Map(offsets, keys, values) => {
            out.push(b'{');
            for entry in offsets[row]..offsets[row + 1] {
                if entry > offsets[row] {
                    out.extend_from_slice(b", ");
                }
                write_value(keys, entry as usize, out);
                out.push(b'=');
                write_value(values, entry as usize, out);
            }
            out.push(b'}');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Sink;
    use crate::stdout::StdoutSink;
    use crate::stdout::tests::{TestPipe, place};
    use arrow_array::{ArrayRef, Float64Array, Int8Array, StringArray, TimestampMillisecondArray};
    use ef_proto::schema::{Field, TimestampUnit};
    use std::sync::Arc;

    #[test]
    fn rows_are_printed_in_flinks_form() {
        let schema = Schema::new(vec![
            Field::new("name", DataType::String, true),
            Field::new("mean", DataType::Float64, true),
            Field::new("ts", DataType::Timestamp(TimestampUnit::Milli), true),
        ]);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from(vec![Some("p1"), None])),
            Arc::new(Float64Array::from(vec![1.0, 0.5])),
            Arc::new(TimestampMillisecondArray::from(vec![1_773_471_540_273, 0])),
            Arc::new(Int8Array::from(vec![0, 2])),
        ];
        let batch = RecordBatch::try_new(schema.with_op().to_arrow(), columns).expect("columns match");
        let pipe = TestPipe::default();
        let place = crate::SubtaskContext { index: 1, parallelism: 2, ..place() };
        let lines = PrintEncoder::new(Some("alerts"), &schema, true, &place);
        let mut print = StdoutSink::to(Box::new(pipe.clone()), Box::new(lines));
        print.write(&batch).expect("writes");
        assert_eq!(pipe.text(), "", "buffered until the clock");
        print.on_clock(0).expect("flushes");
        assert_eq!(
            pipe.text(),
            "alerts:2> +I[p1, 1.0, 2026-03-14T06:59:00.273]\nalerts:2> +U[null, 0.5, 1970-01-01T00:00:00.000]\n"
        );
    }
}
