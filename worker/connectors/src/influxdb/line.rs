//! Encodes a row in the line protocol: `measurement,tag=value field=1.5,other="text" 1700000000000`.
//!
//! Servers agree on commas, spaces, equals signs and quotes. A backslash in a tag is literal for InfluxDB 1 and 2, and must be
//! doubled for the others; for some servers a line break ends the line wherever it occurs. A value that the table's
//! server would not read back unchanged is rejected.

use super::options::{InfluxDbOptions, LineProtocolDialect};
use crate::delivery::RequestRowEncoder;
use crate::delivery::names::NameTemplate;
use crate::error::Result;
use crate::format::encode::text::PlainTextFormatter;
use crate::format::encode::view::{self, TypedColumnView, TypedValuesView};
use arrow_array::RecordBatch;
use ef_proto::schema::Schema;

/// Encodes a row as one point in InfluxDB's line protocol.
pub struct LineProtocolEncoder {
    measurement: NameTemplate,
    /// Column indices, each with its encoded prefix: `,name=` for tags and `name=` for fields.
    tags: Vec<(usize, Vec<u8>)>,
    fields: Vec<(usize, Vec<u8>)>,
    time: usize,
    server: Option<LineProtocolDialect>,
    texts: PlainTextFormatter,
    names: Vec<String>,
    /// Buffer for a tag or string value before it is escaped.
    plain: Vec<u8>,
}

impl LineProtocolEncoder {
    pub fn new(parsed: &InfluxDbOptions, schema: &Schema) -> LineProtocolEncoder {
        let InfluxDbOptions { measurement, tags, time, server, .. } = parsed;
        let names: Vec<String> = schema.fields.iter().map(|field| field.name.clone()).collect();
        let key = |at: usize| {
            let mut key = Vec::new();
            // This cannot fail: column names with a backslash were rejected earlier.
            write_plain(names[at].as_bytes(), b",= ", None, &mut key).expect("`check` has seen it");
            key.push(b'=');
            key
        };

        let mut tags: Vec<(usize, Vec<u8>)> = tags.iter().map(|at| (*at, [b",".to_vec(), key(*at)].concat())).collect();
        // InfluxDB prefers tags sorted by name.
        tags.sort_by(|a, b| a.1.cmp(&b.1));
        let is_field = |at: &usize| at != time && !tags.iter().any(|(tag, _)| tag == at);
        let fields = (0..names.len()).filter(is_field).map(|at| (at, key(at))).collect();
        let measurement = measurement.clone();
        let texts = PlainTextFormatter::new(schema);
        let plain = Vec::new();
        LineProtocolEncoder { measurement, tags, fields, time: *time, server: *server, texts, names, plain }
    }
}

impl RequestRowEncoder for LineProtocolEncoder {
    type Batch<'a> = Vec<TypedColumnView<'a>>;

    fn prepare<'a>(&mut self, batch: &'a RecordBatch) -> Result<Vec<TypedColumnView<'a>>> {
        self.texts.views(batch)
    }

    fn on_clock(&mut self, now_ms: i64) {
        self.measurement.on_clock(now_ms);
    }

    fn row(
        &mut self,
        views: &Vec<TypedColumnView<'_>>,
        row: usize,
        out: &mut Vec<u8>,
    ) -> std::result::Result<(), String> {
        let LineProtocolEncoder { measurement, tags, fields, time, server, texts, names, plain } = self;
        let wrong = |column: usize, what: &str| {
            let value = texts.text(views, column, row).unwrap_or_else(|| "NULL".into());
            let value: String = value.chars().take(100).collect();
            format!("column `{}`: {value:?} {what}", names[column])
        };
        plain.clear();

        let null = |column| wrong(column, "cannot be part of a measurement name");
        measurement.write(texts, views, row, plain).map_err(null)?;
        if plain.is_empty() || plain[0] == b'#' {
            return Err(format!(
                "'measurement' is {:?}, which is not a valid measurement name",
                String::from_utf8_lossy(plain)
            ));
        }

        // InfluxDB unescapes this name more than once: the point would get another name, or no query would find it.
        if matches!(server, Some(LineProtocolDialect::InfluxDb | LineProtocolDialect::InfluxDb1))
            && plain.contains(&b'\\')
        {
            let name = String::from_utf8_lossy(plain);
            return Err(format!(
                "'measurement' is {name:?}, and InfluxDB cannot read a backslash at this position of a \
             measurement name"
            ));
        }

        write_plain(plain, b", ", *server, out).map_err(|what| format!("'measurement' {what}"))?;
        for (column, key) in tags {
            plain.clear();
            texts.write(views, *column, row, plain);
            // Servers treat an empty tag as absent.
            if !plain.is_empty() {
                out.extend_from_slice(key);
                write_plain(plain, b",= ", *server, out).map_err(|what| wrong(*column, what))?;
            }
        }

        let mut before = b' ';
        for (column, key) in fields.iter().filter(|(column, _)| !views[*column].is_null(row)) {
            out.push(std::mem::replace(&mut before, b','));
            out.extend_from_slice(key);
            match &views[*column].values {
                TypedValuesView::Boolean(v) => out.extend_from_slice(if v.value(row) { b"true" } else { b"false" }),
                TypedValuesView::Int8(v) => write_integer(v[row], out),
                TypedValuesView::Int16(v) => write_integer(v[row], out),
                TypedValuesView::Int32(v) => write_integer(v[row], out),
                TypedValuesView::Int64(v) => write_integer(v[row], out),
                TypedValuesView::Float32(v) if v[row].is_finite() => view::write_float(out, v[row]),
                TypedValuesView::Float64(v) if v[row].is_finite() => view::write_double(out, v[row]),
                TypedValuesView::Float32(_) | TypedValuesView::Float64(_) => {
                    return Err(wrong(*column, "is not a valid number in the line protocol"));
                }
                TypedValuesView::Decimal(v, scale) => view::write_decimal(out, v[row], *scale),
                _ => {
                    plain.clear();
                    texts.write(views, *column, row, plain);
                    write_quoted(plain, *server, out).map_err(|what| wrong(*column, what))?;
                }
            }
        }

        if before == b' ' {
            return Err("a row whose fields are all NULL is not a valid InfluxDB point".into());
        }

        let TypedValuesView::Timestamp(ticks, ..) = &views[*time].values else {
            unreachable!("the planner has checked the type of the time column")
        };

        if views[*time].is_null(row) {
            return Err(wrong(*time, "is not a valid timestamp for an InfluxDB point"));
        }

        out.push(b' ');
        view::write_integer(out, ticks[row]);
        out.push(b'\n');
        Ok(())
    }
}

fn write_integer(value: impl itoa::Integer, out: &mut Vec<u8>) {
    view::write_integer(out, value);
    out.push(b'i');
}

const BACKSLASH: &str = "has a backslash, which servers read in different ways, expected the table option 'server' to specify \
     the kind of server";
const VERSION: &str = "has a backslash that the versions of InfluxDB read in different ways, expected 'influxdb1', 'influxdb2' \
     or 'influxdb3' as the table option 'server'";
const LINE_END: &str =
    "has a line end, which not every server reads, expected the table option 'server' to specify the kind of server";
const NEVER: &str = "has a line end, which this server cannot read";

/// Writes an unquoted string. `special`: the characters to escape with a backslash.
fn write_plain(
    text: &[u8],
    special: &[u8],
    server: Option<LineProtocolDialect>,
    out: &mut Vec<u8>,
) -> std::result::Result<(), &'static str> {
    use LineProtocolDialect::{InfluxDb, InfluxDb1, InfluxDb3, QuestDb};

    for (at, byte) in text.iter().enumerate() {
        match (byte, server) {
            (b'\\', None) => return Err(BACKSLASH),
            (b'\\', Some(InfluxDb | InfluxDb1 | InfluxDb3)) if at + 1 == text.len() => {
                return Err("ends with a backslash, which InfluxDB cannot read");
            }
            // InfluxDB first splits a request into lines. In that step it mistakes this space for the end of the tags,
            // misreads the quotes after it, and ends the line inside a string.
            (b'\\', Some(InfluxDb | InfluxDb1)) if text[at + 1] == b' ' => {
                return Err("has a backslash before a space, which InfluxDB 1 and 2 cannot read");
            }
            (b'\\', Some(InfluxDb)) if text[at + 1] == b'\\' || special.contains(&text[at + 1]) => return Err(VERSION),
            (b'\\', Some(InfluxDb | InfluxDb1)) => {}
            (b'\t', Some(InfluxDb3)) => return Err("has a tab, which InfluxDB 3 cannot read"),
            // Outside quotes, a carriage return ends the line just as a line feed does.
            (b'\\', Some(_)) | (b'\n' | b'\r', Some(QuestDb)) => out.push(b'\\'),
            (b'\n' | b'\r', None) => return Err(LINE_END),
            (b'\n' | b'\r', Some(_)) => return Err(NEVER),
            _ if special.contains(byte) => out.push(b'\\'),
            _ => {}
        }
        out.push(*byte);
    }
    Ok(())
}

fn write_quoted(
    text: &[u8],
    server: Option<LineProtocolDialect>,
    out: &mut Vec<u8>,
) -> std::result::Result<(), &'static str> {
    out.push(b'"');
    for byte in text {
        match (byte, server) {
            (b'"' | b'\\', _) | (b'\n', Some(LineProtocolDialect::QuestDb)) => out.push(b'\\'),
            (b'\n', None) => return Err(LINE_END),
            (b'\n', Some(LineProtocolDialect::VictoriaMetrics)) => return Err(NEVER),
            _ => {}
        }
        out.push(*byte);
    }
    out.push(b'"');
    Ok(())
}

#[cfg(test)]
mod tests;
