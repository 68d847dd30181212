//! Tests decoding Debezium's change events: what is accepted, what is rejected, and that no partial row remains.

use crate::decode::{DecodeStopReason, NulledFieldErrors, RowDecoder};
use crate::encode::encoder;
use crate::{DecodeError, decoder};
use arrow_array::cast::AsArray;
use arrow_array::types::{Int8Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, RecordBatch};
use ef_proto::connector::{self, DebeziumJsonOptions, EpochUnit, JsonOptions, OnError, TableFormat};
use ef_proto::schema::{DataType, Field, RowKind, Schema, TimestampUnit};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn format(on_error: OnError, schema_include: bool) -> TableFormat {
    TableFormat::DebeziumJson(DebeziumJsonOptions {
        is_keyed: false,
        json: JsonOptions { on_error, ..JsonOptions::default() },
        schema_include,
    })
}

fn columns() -> Schema {
    Schema::new(vec![
        Field::new("id", DataType::Int64, false),
        Field::new("name", DataType::String, true),
        Field::new("tags", DataType::Array(Box::new(DataType::Int64)), true),
    ])
}

fn reader(on_error: OnError, schema_include: bool) -> Box<dyn RowDecoder> {
    decoder(&format(on_error, schema_include), &columns().with_op()).unwrap()
}

fn rows(batch: &RecordBatch) -> Vec<String> {
    let (ids, names) = (batch.column(0).as_primitive::<Int64Type>(), batch.column(1).as_string::<i32>());
    let ops = batch.column(3).as_primitive::<Int8Type>();
    let name = |row| if names.is_null(row) { "NULL" } else { names.value(row) };
    let kind = |row| RowKind::from_i8(ops.value(row)).unwrap().short();
    (0..batch.num_rows()).map(|row| format!("{} {} {}", kind(row), ids.value(row), name(row))).collect()
}

fn read(decoder: &mut dyn RowDecoder, payload: &str) -> Result<usize, Box<DecodeError>> {
    decoder.decode_record(payload.as_bytes(), &mut NulledFieldErrors::default())
}

const UPDATE: &str = r#"{"before":{"id":1,"name":"a","tags":[1]},"after":{"id":1,"name":"b","tags":null},
  "source":{"version":"2.5","ts_ms":17,"nested":[{"x":[]}]},"op":"u","ts_ms":1589362330904,"transaction":null}"#;

#[test]
fn operations_become_rows_of_a_changelog() {
    let mut decoder = reader(OnError::Fail, false);
    let messages = [
        r#"{"before":null,"after":{"id":1,"name":"a","other":{"x":1}},"op":"c"}"#,
        r#"{"op":"r","after":{"id":2}}"#,
        UPDATE,
        "",
        "  ",
        r#"{"before":{"id":2,"name":null},"after":null,"op":"d"}"#,
    ];
    let counts: Vec<usize> = messages.iter().map(|message| read(decoder.as_mut(), message).unwrap()).collect();
    assert_eq!(counts, [1, 1, 2, 0, 0, 1]);
    assert_eq!(rows(&decoder.take().unwrap()), ["+I 1 a", "+I 2 NULL", "-U 1 a", "+U 1 b", "-D 2 NULL"]);
}

#[test]
fn schema_beside_the_payload_is_skipped() {
    let mut decoder = reader(OnError::Fail, true);
    let message = format!(r#"{{"schema":{{"type":"struct","fields":[{{"op":"x"}}]}},"payload":{UPDATE}}}"#);
    assert_eq!(read(decoder.as_mut(), &message), Ok(2));
    assert_eq!(read(decoder.as_mut(), r#"{"schema":{},"payload":null}"#), Ok(0));
    assert_eq!(rows(&decoder.take().unwrap()), ["-U 1 a", "+U 1 b"]);
    let error = read(decoder.as_mut(), UPDATE).unwrap_err();
    assert!(error.reason.contains("no `payload`"), "{error}");
    let error = read(reader(OnError::Fail, false).as_mut(), &message).unwrap_err();
    assert!(error.reason.contains("'debezium-json.schema-include' = 'true'"), "{error}");
}

#[test]
fn what_is_no_change_is_refused_with_its_field_and_leaves_nothing() {
    let mut decoder = reader(OnError::Skip, false);
    for (message, column, says) in [
        (r#"{"before":{"id":1},"after":{"id":"x"},"op":"u"}"#, Some("after.id"), "expected an integer"),
        (r#"{"before":{"id":1},"after":{"id":2,"tags":[1,"a"]},"op":"u"}"#, Some("after.tags[1]"), "found \"a\""),
        (r#"{"before":null,"after":{"id":1},"op":"u"}"#, Some("before"), "REPLICA IDENTITY FULL"),
        (r#"{"before":{"id":1},"op":"u"}"#, Some("after"), "adds a row"),
        (r#"{"after":{"id":1},"op":"d"}"#, Some("before"), "retracts a row"),
        (r#"{"after":{"name":"a"},"op":"c"}"#, Some("after.id"), "NOT NULL"),
        (r#"{"after":{"id":1},"op":"t"}"#, Some("op"), "found 't', expected 'c', 'r', 'u' or 'd'"),
        (r#"{"after":{"id":1},"op":7}"#, Some("op"), "expected a string"),
        (r#"{"after":[1],"op":"c"}"#, Some("after"), "expected an object or null"),
        (r#"{"after":{"id":1}}"#, None, "no `op`"),
        (r#"{"after":{"id":1},"op":"c"} x"#, None, "expected one JSON object"),
        (r#"{"after":{"id":1},"op":"c""#, None, "comma or }"),
        ("[1]", None, "expected a JSON object"),
        (r#"{"source":{"a":01},"after":{"id":1},"op":"c"}"#, None, "may not begin with 0"),
    ] {
        let error = read(decoder.as_mut(), message).expect_err(message);
        assert_eq!(error.column.as_deref(), column, "{message}: {error}");
        assert!(error.reason.contains(says), "{message}: {error}");
        assert_eq!(decoder.rows(), 0, "{message}");
    }
    assert_eq!(read(decoder.as_mut(), r#"{"after":{"id":5,"tags":[3]},"op":"c"}"#), Ok(1));
    assert_eq!(rows(&decoder.take().unwrap()), ["+I 5 NULL"]);
}

#[test]
fn file_lines_are_messages_and_errors_have_line_numbers() {
    let mut decoder = reader(OnError::Skip, false);
    let file = "{\"op\":\"c\",\"after\":{\"id\":1}}\n\n{\"op\":\"c\"}\r\n{\"op\":\"d\",\"before\":{\"id\":1}}";
    let first = decoder.decode(file.as_bytes(), true);
    let DecodeStopReason::Bad(error) = &first.stop else { panic!("{first:?}") };
    assert_eq!((error.line, error.raw.as_str(), first.lines), (2, r#"{"op":"c"}"#, 3));
    let rest = decoder.decode(&file.as_bytes()[first.consumed..], true);
    assert!(matches!(rest.stop, DecodeStopReason::Input));
    assert_eq!(rows(&decoder.take().unwrap()), ["+I 1 NULL", "-D 1 NULL"]);
}

#[test]
fn with_ignored_errors_a_bad_field_is_null_and_counted() {
    let mut decoder = reader(OnError::Null, false);
    let mut nulled = NulledFieldErrors::default();
    let message = r#"{"before":{"id":1,"name":"a","tags":7},"after":{"id":1,"tags":"x"},"op":"u"}"#;
    assert_eq!(decoder.decode_record(message.as_bytes(), &mut nulled), Ok(2));
    assert_eq!((nulled.fields, nulled.first.unwrap().column.as_deref()), (2, Some("before.tags")));
}

/// Applies a changelog batch to a materialized table of rows and their counts.
fn fold(table: &mut BTreeMap<(i64, String), i64>, batch: &RecordBatch) {
    let (ids, names) = (batch.column(0).as_primitive::<Int64Type>(), batch.column(1).as_string::<i32>());
    for (row, op) in batch.column(3).as_primitive::<Int8Type>().values().iter().enumerate() {
        let step = if RowKind::from_i8(*op).unwrap().retracts() { -1 } else { 1 };
        let key = (ids.value(row), names.value(row).to_string());
        *table.entry(key.clone()).or_default() += step;
        if table[&key] == 0 {
            table.remove(&key);
        }
    }
}

proptest! {
    /// A written changelog materializes to the same table when it is read back.
    #[test]
    fn a_changelog_that_is_written_reads_back_to_the_same_table(
        changes in proptest::collection::vec((0i64..8, "[a-z\"\\\\é]{0,6}", 0u8..4), 0..60)
    ) {
        let mut decoder = reader(OnError::Fail, false);
        for (id, name, op) in &changes {
            let row = serde_json::json!({"id": id, "name": name, "tags": [1, null]});
            let message = match op {
                0 => serde_json::json!({"op": "c", "after": row}),
                1 => serde_json::json!({"op": "d", "before": row}),
                2 => serde_json::json!({"op": "u", "before": row, "after": {"id": id, "name": "z"}}),
                _ => serde_json::json!({"op": "r", "after": row}),
            };
            prop_assert!(read(decoder.as_mut(), &message.to_string()).is_ok());
        }
        let batch = decoder.take().unwrap();
        let mut encoder = encoder(&format(OnError::Fail, false), &columns(), true).unwrap();
        let (mut out, mut ends) = (Vec::new(), Vec::new());
        encoder.encode_rows(&batch, &mut out, &mut ends).unwrap();
        let mut start = 0;
        for end in ends {
            let text = std::str::from_utf8(&out[start..end]).unwrap();
            let value: serde_json::Value = serde_json::from_str(text).unwrap();
            prop_assert!(value["op"] == "c" && value["before"].is_null() || value["op"] == "d" && value["after"].is_null());
            prop_assert_eq!(read(decoder.as_mut(), text), Ok(1));
            start = end;
        }
        let (mut first, mut again) = (BTreeMap::new(), BTreeMap::new());
        fold(&mut first, &batch);
        fold(&mut again, &decoder.take().unwrap());
        prop_assert_eq!(first, again);
    }

    /// Truncated and corrupted messages leave only complete rows.
    #[test]
    fn a_poisoned_message_never_panics_and_leaves_whole_rows(at in 0usize..300, with in any::<u8>(), cut in 0usize..300) {
        let mut bytes = UPDATE.as_bytes().to_vec();
        let at = at % bytes.len();
        bytes[at] = with;
        bytes.truncate(cut.max(1));
        for on_error in [OnError::Skip, OnError::Null] {
            let mut decoder = reader(on_error, false);
            let found = decoder.decode_record(&bytes, &mut NulledFieldErrors::default());
            prop_assert_eq!(decoder.rows(), found.unwrap_or(0));
            prop_assert_eq!(read(decoder.as_mut(), r#"{"op":"c","after":{"id":9,"name":"end"}}"#), Ok(1));
            let batch = decoder.take().unwrap();
            let rows = rows(&batch);
            prop_assert_eq!(rows.last().unwrap().as_str(), "+I 9 end");
        }
    }
}

/// Decodes the `after` object of a Debezium event into time columns and a decimal column, and returns the values as text.
fn times(options: connector::TimeParseOptions, schema: Option<&str>, after: &str) -> Result<String, String> {
    let types = [
        ("ts", DataType::Timestamp(TimestampUnit::Micro)),
        ("day", DataType::Date),
        ("clock", DataType::Time),
        ("price", DataType::Decimal { precision: 10, scale: 2 }),
    ];
    let columns = Schema::new(types.map(|(name, ty)| Field::new(name, ty, true)).to_vec());
    let json = JsonOptions { spelling: options, ..JsonOptions::default() };
    let format =
        TableFormat::DebeziumJson(DebeziumJsonOptions { is_keyed: false, json, schema_include: schema.is_some() });
    let mut decoder = decoder(&format, &columns.with_op()).unwrap();
    let payload = format!(r#"{{"before":null,"after":{after},"op":"c"}}"#);
    let message = match schema {
        Some(fields) => format!(
            r#"{{"schema":{{"type":"struct","fields":[{{"field":"before"}},{{"field":"after","fields":[{fields}]}}]}},"payload":{payload}}}"#
        ),
        None => payload,
    };
    read(decoder.as_mut(), &message).map_err(|error| error.to_string())?;
    let batch = decoder.take().unwrap();
    let batch = batch.project(&[0, 1, 2, 3]).unwrap();
    let mut out = Vec::new();
    encoder(&TableFormat::Json(JsonOptions::default()), &columns, false).unwrap().encode(&batch, &mut out).unwrap();
    Ok(String::from_utf8(out).unwrap().trim_end().to_owned())
}

#[test]
fn schema_defines_time_units_and_decimal_encoding() {
    const PRECISE: &str = r#"{"field":"ts","type":"int64","name":"io.debezium.time.MicroTimestamp"},
        {"field":"day","type":"int32","name":"io.debezium.time.Date"},
        {"field":"clock","type":"int64","name":"io.debezium.time.MicroTime"},
        {"field":"price","type":"bytes","name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"3"}}"#;
    const CONNECT: &str = r#"{"field":"ts","type":"int64","name":"org.apache.kafka.connect.data.Timestamp"},
        {"field":"day","type":"int32","name":"org.apache.kafka.connect.data.Date"},
        {"field":"clock","type":"int32","name":"org.apache.kafka.connect.data.Time"},
        {"field":"price","type":"string"}"#;
    let expected = r#"{"ts":"2018-06-20 15:13:16.945000","day":"2018-06-20","clock":"00:00:16.945","price":-12.35}"#;
    let unknown = connector::TimeParseOptions::default();
    for (schema, after) in [
        // The unscaled decimal -12345 is 0xcfc7 in two's complement, which the message holds as base64.
        (PRECISE, r#"{"ts":1529507596945000,"day":17702,"clock":16945104,"price":"z8c="}"#),
        (CONNECT, r#"{"ts":1529507596945,"day":17702,"clock":16945,"price":"-12.345"}"#),
    ] {
        assert_eq!(times(unknown, Some(schema), after).as_deref(), Ok(expected), "{after}");
    }
    // The schema also gives the unit of times far in the past or future (birthdays, "never"), which cannot be inferred
    // from their magnitude.
    let old = times(unknown, Some(PRECISE), r#"{"ts":-1000000}"#).unwrap();
    assert!(old.starts_with(r#"{"ts":"1969-12-31 23:59:59.000000""#), "{old}");
}

/// Decodes `value` into one column of type `ty` with the Connect schema `schema`, and returns it as JSON.
fn one(ty: DataType, schema: &str, value: &str) -> Result<String, String> {
    let columns = Schema::new(vec![Field::new("c", ty, true)]);
    let format = format(OnError::Fail, true);
    let mut decoder = decoder(&format, &columns.with_op()).unwrap();
    let message = format!(
        r#"{{"schema":{{"fields":[{{"field":"after","fields":[{{"field":"c",{schema}}}]}}]}},
            "payload":{{"after":{{"c":{value}}},"op":"c"}}}}"#
    );
    read(decoder.as_mut(), &message).map_err(|error| error.to_string())?;
    let batch = decoder.take().unwrap().project(&[0]).unwrap();
    let mut out = Vec::new();
    encoder(&TableFormat::Json(JsonOptions::default()), &columns, false).unwrap().encode(&batch, &mut out).unwrap();
    let row: serde_json::Value = serde_json::from_slice(&out).unwrap();
    Ok(row["c"].to_string())
}

#[test]
fn each_logical_type_is_read_into_each_column_that_can_hold_it() {
    use DataType::{Array, Bytes, Date, Decimal, Float64, Int64, Row, String as Text, Time, Timestamp};
    const DECIMAL: &str = r#""name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}"#;
    const VARIABLE: &str = r#""name":"io.debezium.data.VariableScaleDecimal""#;
    const DAY: &str = r#""name":"io.debezium.time.Date""#;
    const CONNECT_DAY: &str = r#""name":"org.apache.kafka.connect.data.Date""#;
    const MICROS: &str = r#""name":"io.debezium.time.MicroTimestamp""#;
    const ZONED: &str = r#""name":"io.debezium.time.ZonedTimestamp""#;
    let variable = r#"{"scale":3,"value":"z8c="}"#;
    let list = format!(r#""items":{{{DECIMAL}}}"#);
    let row = format!(r#""fields":[{{"field":"d",{DAY}}},{{"field":"p",{DECIMAL}}}]"#);
    let of_row = vec![Field::new("d", Timestamp(TimestampUnit::Milli), true), Field::new("p", Text, true)];
    for (ty, schema, value, expected) in [
        (Text, DECIMAL, r#""AgA=""#, r#""5.12""#),
        (Float64, DECIMAL, r#""AgA=""#, "5.12"),
        (Decimal { precision: 10, scale: 1 }, DECIMAL, r#""AgA=""#, "5.1"),
        (Int64, DECIMAL, r#""ZA==""#, "1"),
        (Bytes, DECIMAL, r#""AgA=""#, r#""AgA=""#),
        // With 'decimal.format' = 'NUMERIC' a decimal is a JSON number, although its digits would also be valid base64.
        (Text, DECIMAL, "1234", r#""1234""#),
        (Decimal { precision: 10, scale: 2 }, DECIMAL, "1234", "1234.00"),
        (Text, DECIMAL, "null", "null"),
        (Text, VARIABLE, variable, r#""-12.345""#),
        (Float64, VARIABLE, variable, "-12.345"),
        (Decimal { precision: 10, scale: 3 }, VARIABLE, variable, "-12.345"),
        (Array(Box::new(Text)), &list, r#"["AgA=",null]"#, r#"["5.12",null]"#),
        (Row(of_row), &row, r#"{"d":17702,"p":"AgA="}"#, r#"{"d":"2018-06-20 00:00:00.000","p":"5.12"}"#),
        (Date, DAY, "17702", r#""2018-06-20""#),
        (Date, CONNECT_DAY, "17702", r#""2018-06-20""#),
        (Timestamp(TimestampUnit::Milli), CONNECT_DAY, "17702", r#""2018-06-20 00:00:00.000""#),
        (Int64, DAY, "17702", "17702"),
        (Date, MICROS, "1529452800000000", r#""2018-06-20""#),
        (Date, MICROS, "0", r#""1970-01-01""#),
        (Timestamp(TimestampUnit::Milli), ZONED, r#""2018-06-20T13:37:03.5Z""#, r#""2018-06-20 13:37:03.500""#),
        (Time, r#""name":"io.debezium.time.NanoTime""#, "25200000000000", r#""07:00:00""#),
    ] {
        let found = one(ty.clone(), schema, value);
        let same = |found: &str| serde_json::from_str::<serde_json::Value>(found).unwrap();
        assert_eq!(found.as_deref().map(same), Ok(same(expected)), "{ty} of {schema}, {value}");
    }
    for (ty, schema, value, expected) in [
        (Text, DECIMAL, r#""5.12""#, "expected a decimal in base64"),
        (Int64, DECIMAL, r#""AgA=""#, "expected an integer"),
        (Date, MICROS, "1529507596945000", "expected a date"),
        (Float64, VARIABLE, r#"{"scale":3}"#, "expected a number"),
    ] {
        let error = one(ty, schema, value).unwrap_err();
        assert!(error.contains(expected), "{schema}, {value}: {error}");
    }
}

#[test]
fn without_a_schema_a_number_of_several_units_needs_the_option() {
    let unknown = connector::TimeParseOptions::default();
    let after = r#"{"ts":1529507596945104,"day":17702,"clock":54796945104}"#;
    let shown = times(unknown, None, after).unwrap();
    assert_eq!(shown, r#"{"ts":"2018-06-20 15:13:16.945104","day":"2018-06-20","clock":"15:13:16.945","price":null}"#);
    for (column, after) in
        [("ts", r#"{"ts":253402300799999}"#), ("ts", r#"{"ts":-86400000}"#), ("clock", r#"{"clock":25200000}"#)]
    {
        let error = times(unknown, None, after).unwrap_err();
        assert!(error.starts_with(&format!("column \"after.{column}\"")), "{error}");
        assert!(error.contains("'time.precision.mode'") && error.contains("'debezium-json.epoch-unit'"), "{error}");
        let millis = connector::TimeParseOptions { epoch_unit: Some(EpochUnit::Millis), ..unknown };
        assert!(times(millis, None, after).is_ok(), "{after}");
    }
    let error = times(unknown, None, r#"{"price":"z8c="}"#).unwrap_err();
    assert!(error.contains("'decimal.handling.mode'"), "{error}");
}

#[test]
fn nan_error_suggests_no_option_of_another_format() {
    let error = read(reader(OnError::Fail, false).as_mut(), r#"{"after":{"id":NaN},"op":"c"}"#).unwrap_err();
    assert!(error.reason.ends_with("found NaN, which is not valid JSON"), "{error}");
}

#[test]
fn metadata_is_added_to_each_row_of_an_event() {
    let mut schema = columns();
    schema.fields.extend([
        Field::new("ingested", DataType::Int64, true),
        Field::new("changed", DataType::TimestampLtz(TimestampUnit::Micro), false),
        Field::new("db", DataType::String, true),
        Field::new("schema", DataType::String, true),
        Field::new("table", DataType::String, true),
    ]);
    let options = DebeziumJsonOptions { json: JsonOptions::default(), schema_include: false, is_keyed: false };
    let mut decoder = super::decoder(&schema.with_op(), &options, connector::DebeziumMetadata::ALL).unwrap();

    assert_eq!(read(&mut decoder, UPDATE), Ok(2));
    let error = read(&mut decoder, r#"{"after":{"id":3},"op":"c","ts_ms":5}"#).unwrap_err();
    assert_eq!(error.reason, "the event has no 'value.source.timestamp', and the column is NOT NULL");
    let insert = r#"{"after":{"id":2,"db":"x"},"op":"r","source":{"db":"d","schema":"s","table":"t","ts_ms":0}}"#;
    assert_eq!(read(&mut decoder, insert), Ok(1));

    let batch = decoder.take().unwrap();
    let ingested: Vec<_> = batch.column(3).as_primitive::<Int64Type>().iter().collect();
    assert_eq!(ingested, [Some(1589362330904), Some(1589362330904), None]);
    assert_eq!(batch.column(4).as_primitive::<TimestampMicrosecondType>().values().to_vec(), [17_000, 17_000, 0]);
    for (column, name) in [(5, "d"), (6, "s"), (7, "t")] {
        assert_eq!(batch.column(column).as_string::<i32>().iter().collect::<Vec<_>>(), [None, None, Some(name)]);
    }
}
