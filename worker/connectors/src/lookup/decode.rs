//! Decodes a server's response for each key into columns: JSON documents with the table's format, and hash fields and
//! plain values from their strings.
//!
//! A JSON document is an object, which is one row, or, if the connector allows it, an array of objects, one row each.
//! It may contain line breaks, which are removed first because the decoder reads lines.

use super::RawLookupValue;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::format::decode::{DecodeProgress, DecodeStopReason};
use crate::format::{RowDecoder, decoder, expected, parse_column};
use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow_schema::SchemaRef;
use arrow_select::concat::concat_batches;
use ef_proto::connector::lookup::LookupConnector;
use ef_proto::plan::LookupJoin;
use ef_proto::schema::Schema;
use std::sync::Arc;

/// Decodes a server's raw responses for looked-up keys into rows.
pub(super) struct LookupDecoder {
    values: Schema,
    schema: SchemaRef,
    how: LookupDecoding,
}

/// How the server's response for a looked-up key is decoded into columns.
enum LookupDecoding {
    /// No column is requested: only whether a row exists matters.
    There,
    Documents {
        decoder: Box<dyn RowDecoder>,
        /// An array of objects yields one row each, and an empty document or `null` yields none.
        several: bool,
    },
    Texts,
}

/// A decoding error, with the index of the looked-up key that caused it.
type Failed = (usize, Error);

impl LookupDecoder {
    pub fn new(spec: &LookupJoin) -> Result<LookupDecoder> {
        let values = spec.values();
        let several = !matches!(spec.connector, LookupConnector::Redis(_));
        let how = match &spec.format {
            // Decode the document even if no column is requested when a key can have several rows (every connector but
            // Redis), because it determines the number of rows.
            Some(format) if several || !values.is_empty() => {
                LookupDecoding::Documents { decoder: decoder(format, &values)?, several }
            }
            None if !values.is_empty() => LookupDecoding::Texts,
            _ => LookupDecoding::There,
        };
        Ok(LookupDecoder { schema: values.to_arrow(), values, how })
    }

    /// The concatenated rows of all keys, and the number of rows for each key.
    pub fn rows(&mut self, raw: &[RawLookupValue]) -> std::result::Result<(RecordBatch, Vec<u32>), Failed> {
        match &mut self.how {
            LookupDecoding::There => {
                let counts: Vec<u32> = raw.iter().map(|raw| u32::from(*raw != RawLookupValue::Missing)).collect();
                let rows = counts.iter().sum::<u32>() as usize;
                Ok((self.batch(vec![], rows).map_err(|error| (0, error))?, counts))
            }
            LookupDecoding::Documents { decoder, several } => {
                let mut documents = Documents { decoder: decoder.as_mut(), batches: vec![], rows: 0 };
                let mut counts = Vec::with_capacity(raw.len());
                for (at, raw) in raw.iter().enumerate() {
                    let before = documents.rows;
                    if let RawLookupValue::Document(document) = raw
                        && let Err(error) = documents.document(document, *several)
                    {
                        // Discard the rows decoded so far, which are no longer needed.
                        documents.decoder.take().map_err(|error| (at, error))?;
                        return Err((at, error));
                    }
                    counts.push((documents.rows - before) as u32);
                }

                let rows = documents.finish(&self.schema).map_err(|error| (0, error))?;
                Ok((rows, counts))
            }
            LookupDecoding::Texts => self.texts(raw),
        }
    }

    fn texts(&self, raw: &[RawLookupValue]) -> std::result::Result<(RecordBatch, Vec<u32>), Failed> {
        let counts: Vec<u32> = raw.iter().map(|raw| u32::from(*raw != RawLookupValue::Missing)).collect();
        let found: Vec<usize> = (0..raw.len()).filter(|at| counts[*at] > 0).collect();
        let mut columns = Vec::with_capacity(self.values.len());
        for (i, field) in self.values.fields.iter().enumerate() {
            let text = |at: &usize| match &raw[*at] {
                RawLookupValue::Missing => None,
                RawLookupValue::Document(document) => Some(document.as_slice()),
                RawLookupValue::Fields(fields) => fields.get(i).and_then(Option::as_deref),
            };
            let texts: Vec<Option<&[u8]>> = found.iter().map(text).collect();
            let column = parse_column(field, &texts).map_err(|error| (0, error))?;

            columns.push(column.map_err(|at| {
                let what = match texts[at] {
                    None => format!("column `{}` is NOT NULL and has no value", field.name),
                    Some(text) => {
                        let text: String = String::from_utf8_lossy(text).chars().take(100).collect();
                        format!("column `{}`: expected {}, found '{text}'", field.name, expected(&field.ty))
                    }
                };
                (found[at], Error::invalid(what))
            })?);
        }
        Ok((self.batch(columns, found.len()).map_err(|error| (0, error))?, counts))
    }

    fn batch(&self, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)
            .internal(|| "cannot build the result rows of a lookup".into())
    }
}

/// Collects the rows decoded from the JSON documents of one lookup response.
struct Documents<'a> {
    decoder: &'a mut dyn RowDecoder,
    /// The batches that are already full.
    batches: Vec<RecordBatch>,
    rows: usize,
}

impl Documents<'_> {
    fn document(&mut self, document: &[u8], several: bool) -> Result<()> {
        let document = crate::format::document(document)?;
        let mut line: Vec<u8> = document.iter().map(|b| if matches!(b, b'\n' | b'\r') { b' ' } else { *b }).collect();
        let text = line.trim_ascii();
        match text.first() {
            None | Some(b'n') if several && (text.is_empty() || text == b"null") => Ok(()),
            None => Err(Error::invalid("expected a JSON object, found nothing")),
            Some(b'[') if several => {
                let items = items(text).ok_or_else(|| Error::invalid("expected a JSON array of objects"))?;
                items.into_iter().try_for_each(|item| self.object(&mut text[item].to_vec()))
            }
            Some(_) => self.object(&mut line),
        }
    }

    fn object(&mut self, line: &mut Vec<u8>) -> Result<()> {
        line.push(b'\n');
        loop {
            let before = self.decoder.rows();
            let DecodeProgress { stop, .. } = self.decoder.decode(line, true);
            match stop {
                DecodeStopReason::Input if self.decoder.rows() == before + 1 => {
                    self.rows += 1;
                    return Ok(());
                }
                DecodeStopReason::Input => return Err(Error::invalid("expected a JSON object")),
                DecodeStopReason::Full => self.batches.push(self.decoder.take()?),
                DecodeStopReason::Bad(error) => return Err(Error::invalid(error.to_string())),
            }
        }
    }

    fn finish(mut self, schema: &SchemaRef) -> Result<RecordBatch> {
        let last = self.decoder.take()?;
        if self.batches.is_empty() {
            return Ok(last);
        }

        self.batches.push(last);
        if schema.fields().is_empty() {
            let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
            return RecordBatch::try_new_with_options(schema.clone(), vec![], &options)
                .internal(|| "cannot build the result rows of a lookup".into());
        }

        let rows =
            concat_batches(schema, &self.batches).internal(|| "cannot build the result rows of a lookup".into())?;
        if rows.num_rows() != self.rows {
            return Err(Error::new(
                ErrorCode::Internal,
                "a lookup's result has a different number of rows than were decoded",
            ));
        }
        Ok(rows)
    }
}

/// The byte ranges of the items of a JSON array. None: it is not an array. The decoder checks whether each item is well-formed.
fn items(array: &[u8]) -> Option<Vec<std::ops::Range<usize>>> {
    let inside = array.strip_prefix(b"[")?.strip_suffix(b"]")?;
    let mut items = Vec::new();
    let mut depth = 0i32;
    let mut start = 1;
    let mut in_string = false;
    let mut escaped = false;

    for (at, b) in inside.iter().enumerate().map(|(at, b)| (at + 1, *b)) {
        if in_string {
            (in_string, escaped) = (escaped || b != b'"', !escaped && b == b'\\');
            continue;
        }

        match b {
            b'"' => in_string = true,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b',' if depth == 0 => {
                items.push(start..at);
                start = at + 1;
            }
            _ => {}
        }

        if depth < 0 {
            return None;
        }
    }

    let last = start..array.len() - 1;
    if !items.is_empty() || !array[last.clone()].trim_ascii().is_empty() {
        items.push(last);
    }
    (depth == 0 && !in_string).then_some(items)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::BATCH_ROWS;
    use arrow_array::cast::AsArray;
    use arrow_array::types::Int64Type;
    use ef_proto::connector::{JsonOptions, TableFormat};
    use ef_proto::schema::{DataType, Field};

    fn decode(how: &str) -> LookupDecoder {
        let values = Schema::new(vec![
            Field::new("n", DataType::Int64, true),
            Field::new("name", DataType::String, how == "strict"),
        ]);
        let format = TableFormat::Json(JsonOptions::default());
        let how = match how {
            "texts" => LookupDecoding::Texts,
            several => LookupDecoding::Documents {
                decoder: decoder(&format, &values).expect("json"),
                several: several == "several",
            },
        };
        LookupDecoder { schema: values.to_arrow(), values, how }
    }

    fn document(text: &str) -> RawLookupValue {
        RawLookupValue::Document(text.into())
    }

    #[test]
    fn objects_arrays_and_nothing_are_one_many_and_no_rows() {
        let mut decode = decode("several");
        let raw = [
            document("{\n  \"n\": 1,\r\n \"name\": \"a, [b] \\\" {\"\n}\n"),
            RawLookupValue::Missing,
            document(" [ {\"n\":2,\"name\":\"x\"} ,{\"name\":\"],\",\"n\":3}]\n"),
            document("[]"),
            document("null"),
            document(""),
            document("\u{feff}[{\"n\":4,\"name\":\"y\"}]"),
        ];
        let (rows, counts) = decode.rows(&raw).expect("well-formed");
        assert_eq!(counts, [1, 0, 2, 0, 0, 0, 1]);
        assert_eq!(rows.column(0).as_primitive::<Int64Type>().values(), &[1, 2, 3, 4]);
        let names: Vec<&str> = rows.column(1).as_string::<i32>().iter().flatten().collect();
        assert_eq!(names, ["a, [b] \" {", "x", "],", "y"]);
        let (rows, counts) = decode.rows(&[document("{\"n\":9,\"name\":\"z\"}")]).expect("the next answer is its own");
        assert_eq!((rows.num_rows(), counts), (1, vec![1]));
    }

    #[test]
    fn invalid_document_is_reported_with_its_key() {
        for (how, bad, expected) in [
            ("several", "[1, 2]", "JSON object"),
            ("several", "[{\"n\":1]", "array"),
            ("several", "[{\"n\":1,\"name\":\"a\"}", "array"),
            ("several", "{\"n\":\"x\"}", "column \"n\""),
            ("one", "", "found nothing"),
            ("one", "[]", "JSON object"),
            ("one", "null", "JSON object"),
            ("one", "{\"n\":1,\"name\":\"a\"} {\"n\":2,\"name\":\"b\"}", "JSON object"),
        ] {
            let mut decode = decode(how);
            let good = "{\"n\":1,\"name\":\"a\"}";
            let (at, error) = decode.rows(&[document(good), document(bad), document(good)]).expect_err(bad);
            assert_eq!(at, 1, "{bad}");
            assert!(error.message.contains(expected), "{bad}: {error}");
            let (rows, _) = decode.rows(&[document(good)]).expect("nothing of the bad answer is left");
            assert_eq!(rows.num_rows(), 1);
        }
    }

    #[test]
    fn more_rows_than_a_batch_come_as_one_answer() {
        let mut decode = decode("one");
        let count = BATCH_ROWS + 10;
        let raw: Vec<RawLookupValue> = (0..count).map(|n| document(&format!("{{\"n\":{n},\"name\":\"a\"}}"))).collect();
        let (rows, counts) = decode.rows(&raw).expect("well-formed");
        assert_eq!((rows.num_rows(), counts.len()), (count, count));
        assert_eq!(rows.column(0).as_primitive::<Int64Type>().value(count - 1), (count - 1) as i64);
    }

    #[test]
    fn fields_are_parsed_by_column_type() {
        let mut decode = decode("texts");
        let fields = |n: Option<&str>, name: Option<&str>| {
            RawLookupValue::Fields([n, name].map(|text| text.map(|text| text.as_bytes().to_vec())).to_vec())
        };
        let raw = [fields(Some("7"), Some("a")), RawLookupValue::Missing, fields(None, Some("b"))];
        let (rows, counts) = decode.rows(&raw).expect("they fit");
        assert_eq!(counts, [1, 0, 1]);
        assert_eq!(rows.column(0).as_primitive::<Int64Type>().iter().collect::<Vec<_>>(), [Some(7), None]);
        let (at, error) = decode.rows(&[RawLookupValue::Missing, fields(Some("x"), Some("a"))]).expect_err("no number");
        assert_eq!((at, error.message.contains("column `n`: expected an integer")), (1, true), "{error}");
        let (at, error) = decode.rows(&[fields(Some("1"), None)]).expect_err("NOT NULL");
        assert_eq!((at, error.message.contains("column `name` is NOT NULL")), (0, true), "{error}");
    }
}
