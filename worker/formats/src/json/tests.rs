//! Tests each guarantee of the JSON decoder.

mod random;

use super::JsonDecoder;
use crate::decode::{DecodeStartPosition, DecodeStopReason, FileHead, NulledFieldErrors, RowDecoder};
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, RecordBatch};
use ef_proto::connector::{JsonOptions, NonFinitePolicy, OnError};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::sync::Arc;

fn decoder(fields: &[(&str, DataType, bool)]) -> JsonDecoder {
    let fields = fields.iter().map(|(name, ty, nullable)| Field::new(*name, ty.clone(), *nullable)).collect();
    JsonDecoder::new(&Schema::new(fields), &JsonOptions { on_error: OnError::Skip, ..JsonOptions::default() }).unwrap()
}

/// All rows, and the errors as text, with their lines.
fn decode_all(decoder: &mut JsonDecoder, input: &[u8]) -> (RecordBatch, Vec<String>) {
    let (mut at, mut line, mut errors) = (0, 0, Vec::new());
    loop {
        let decoded = decoder.decode(&input[at..], true);
        if let DecodeStopReason::Bad(error) = &decoded.stop {
            errors.push(format!("{}: {error}", line + error.line + 1));
        }
        at += decoded.consumed;
        line += decoded.lines;
        if let DecodeStopReason::Input = decoded.stop {
            assert_eq!(at, input.len());
            return (decoder.take().unwrap(), errors);
        }
    }
}

fn one(ty: DataType, text: &str) -> Result<ArrayRef, String> {
    let (batch, errors) = decode_all(&mut decoder(&[("c", ty, true)]), format!("{{\"c\":{text}}}").as_bytes());
    match errors.into_iter().next() {
        Some(error) => Err(error),
        None => Ok(batch.column(0).clone()),
    }
}

/// An array's value as JSON. Floats are shown as their bits, so that -0.0 and the last digit count.
fn shown(array: &dyn Array, row: usize) -> Value {
    if array.is_null(row) {
        return Value::Null;
    }
    match array.data_type() {
        arrow_schema::DataType::Boolean => json!(array.as_boolean().value(row)),
        arrow_schema::DataType::Int32 => json!(array.as_primitive::<Int32Type>().value(row)),
        arrow_schema::DataType::Int64 => json!(array.as_primitive::<Int64Type>().value(row)),
        arrow_schema::DataType::Float64 => json!(array.as_primitive::<Float64Type>().value(row).to_bits()),
        arrow_schema::DataType::Utf8 => json!(array.as_string::<i32>().value(row)),
        arrow_schema::DataType::Struct(_) => {
            let array = array.as_struct();
            let fields = array.column_names().into_iter().zip(array.columns());
            Value::Object(fields.map(|(name, column)| (name.to_string(), shown(column, row))).collect())
        }
        arrow_schema::DataType::List(_) => {
            let items = array.as_list::<i32>().value(row);
            Value::Array((0..items.len()).map(|item| shown(&items, item)).collect())
        }
        arrow_schema::DataType::Map(..) => {
            let entries = array.as_map().value(row);
            let (keys, values) = (entries.column(0).as_string::<i32>().clone(), entries.column(1).clone());
            Value::Object((0..keys.len()).map(|at| (keys.value(at).to_string(), shown(&values, at))).collect())
        }
        other => panic!("no view of {other}"),
    }
}

#[test]
fn numbers_of_any_length_are_the_nearest_double() {
    let mut rng = SmallRng::seed_from_u64(7);
    for _ in 0..20_000 {
        let digits =
            |rng: &mut SmallRng, n: usize| (0..n).map(|_| rng.random_range(b'0'..=b'9') as char).collect::<String>();
        let n = rng.random_range(0..20);
        let mut text = format!("{}{}", rng.random_range(1..10), digits(&mut rng, n));
        if rng.random_bool(0.7) {
            let n = rng.random_range(1..22);
            text += &format!(".{}", digits(&mut rng, n));
        }
        if rng.random_bool(0.2) {
            text += &format!("e{}", rng.random_range(-300..280));
        }
        if rng.random_bool(0.5) {
            text.insert(0, '-');
        }
        let got = one(DataType::Float64, &text).unwrap();
        let got = got.as_primitive::<Float64Type>().value(0);
        assert_eq!(got.to_bits(), text.parse::<f64>().unwrap().to_bits(), "{text}");
        if let Ok(single) = one(DataType::Float32, &text) {
            let single = single.as_primitive::<Float32Type>().value(0);
            assert_eq!(single.to_bits(), text.parse::<f32>().unwrap().to_bits(), "{text}");
        }
    }
}

#[test]
fn timestamps_are_sql_iso_or_epoch_millis() {
    let at = 1_773_471_540_273i64;
    for text in [
        "\"2026-03-14 06:59:00.273\"",
        "\"2026-03-14T06:59:00.273Z\"",
        "\"2026-03-14T07:59:00.273+01:00\"",
        "1773471540273",
        "\"1773471540273\"",
    ] {
        let millis = one(DataType::Timestamp(TimestampUnit::Milli), text).unwrap();
        assert_eq!(millis.as_primitive::<TimestampMillisecondType>().value(0), at, "{text}");
        let micros = one(DataType::TimestampLtz(TimestampUnit::Micro), text).unwrap();
        assert_eq!(micros.as_primitive::<TimestampMicrosecondType>().value(0), at * 1000, "{text}");
    }
    assert_eq!(
        one(DataType::Timestamp(TimestampUnit::Milli), "true").unwrap_err(),
        "1: column \"c\": expected a timestamp, found true"
    );
}

#[test]
fn values_of_other_types_are_taken_where_flink_takes_them() {
    let text = |json: &str| one(DataType::String, json).map(|a| a.as_string::<i32>().value(0).to_string());
    assert_eq!(text("12.50").unwrap(), "12.50");
    assert_eq!(text("true").unwrap(), "true");
    assert_eq!(text(r#"{"a": [1, "x"]}"#).unwrap(), r#"{"a": [1, "x"]}"#);
    assert_eq!(text(r#""\ud83d\ude00\u00e4""#).unwrap(), "😀ä");
    assert!(text(r#""\ud83d""#).is_err());
    assert_eq!(one(DataType::Int32, "\" 12 \"").unwrap().as_primitive::<Int32Type>().value(0), 12);
    assert_eq!(one(DataType::Int32, "1e3").unwrap().as_primitive::<Int32Type>().value(0), 1000);
    assert!(one(DataType::Boolean, "\"True\"").unwrap().as_boolean().value(0));
    for (ty, json) in [
        (DataType::Int32, "2147483648"),
        (DataType::Int8, "-129"),
        (DataType::Int64, "1.5"),
        (DataType::Int64, "01"),
        (DataType::Int64, "\"\""),
        (DataType::Float64, "1e400"),
        (DataType::Float64, "NaN"),
        (DataType::Boolean, "1"),
        (DataType::Bytes, "1234"),
        (DataType::Date, "\"2026-02-30\""),
        (DataType::Row(vec![]), "[]"),
        (DataType::Array(Box::new(DataType::Int32)), "[1,]"),
    ] {
        assert!(one(ty.clone(), json).is_err(), "{ty} {json}");
    }
}

#[test]
fn on_error_null_nulls_bad_values_and_rejects_only_invalid_records() {
    let bid = DataType::Row(vec![
        Field::new("price", DataType::Int32, true),
        Field::new("tags", DataType::Array(Box::new(DataType::Int32)), true),
        Field::new("map", DataType::Map(Box::new(DataType::String), Box::new(DataType::Int64)), true),
        Field::new("must", DataType::Int32, false),
    ]);
    let fields = vec![
        Field::new("i", DataType::Int32, true),
        Field::new("s", DataType::String, true),
        Field::new("bid", bid, true),
        Field::new("id", DataType::Int64, false),
    ];
    let options = JsonOptions { on_error: OnError::Null, ..JsonOptions::default() };
    let mut decoder = JsonDecoder::new(&Schema::new(fields), &options).unwrap();
    let bid = |value: Value| json!([null, "s", value]);
    let cases = [
        (r#""i":"x","s":"s""#, Some(json!([null, "s", null])), 1),
        (r#""i":99999999999,"s":"\u0073""#, Some(json!([null, "s", null])), 1),
        (r#""i":{"a":[1]},"s":"s","bid":7"#, Some(json!([null, "s", null])), 2),
        (
            r#""s":"s","bid":{"price":1.5,"tags":[1,"x",3],"map":{"a":1,"b":[],"a":{}},"must":2}"#,
            Some(bid(json!({"price": null, "tags": [1, null, 3], "map": {"a": null, "b": null}, "must": 2}))),
            4,
        ),
        // An invalid value in a NOT NULL field makes the nearest enclosing nullable field NULL.
        (r#""s":"s","bid":{"price":1,"must":"x"}"#, Some(bid(json!(null))), 1),
        (r#""i":1,"s":"s""#, Some(json!([1, "s", null])), 0),
        (
            r#""s":"s","bid":{"map":{"a":"x","a":1},"must":2}"#,
            Some(bid(json!({"price": null, "tags": null, "map": {"a": 1}, "must": 2}))),
            0,
        ),
        (r#""i":01"#, None, 0),
        (r#""i":"x","s":"not closed"#, None, 0),
        (r#""i":"x" "s":1"#, None, 0),
        (r#""i":"x","id":"y""#, None, 0),
    ];
    for (text, expected, nulled) in cases {
        let line = format!("{{\"id\":7,{text}}}\n");
        let decoded = decoder.decode(line.as_bytes(), true);
        let bad = matches!(decoded.stop, DecodeStopReason::Bad(_));
        assert_eq!((bad, decoded.nulled.fields), (expected.is_none(), nulled), "{text}: {decoded:?}");
        assert_eq!(decoded.nulled.first.is_some(), nulled > 0);
        decoder.decode(b"{\"i\":5,\"s\":\"next\",\"id\":8}\n", true);
        let batch = decoder.take().unwrap();
        batch.columns().iter().for_each(|column| column.to_data().validate_full().unwrap());
        let row = |row: usize| Value::Array((0..3).map(|column| shown(batch.column(column), row)).collect());
        if let Some(expected) = expected {
            assert_eq!(row(0), expected, "{text}");
        }
        assert_eq!(row(batch.num_rows() - 1), json!([5, "next", null]), "{text}");
    }
    let decoded = decoder.decode(b"{\"id\":1}\n{\"id\":2,\"i\":true}\n{\"id\":3,\"i\":\"\"}\n", true);
    let first = decoded.nulled.first.unwrap();
    assert_eq!((first.line, first.raw.as_str()), (1, "{\"id\":2,\"i\":true}"));
    assert!(first.to_string().starts_with("column \"i\": expected an integer"), "{first}");
}

#[test]
fn of_equal_keys_the_last_wins() {
    let map = DataType::Map(Box::new(DataType::String), Box::new(DataType::Int32));
    let line = br#"{"a":1,"m":{"x":1,"y":2,"x":3},"a":{"no":1},"a":"2"}"#;
    let mut decoder = decoder(&[("a", DataType::String, true), ("m", map, true)]);
    let (batch, errors) = decode_all(&mut decoder, line);
    assert_eq!(errors, [""; 0]);
    assert_eq!(shown(batch.column(0), 0), json!("2"));
    assert_eq!(shown(batch.column(1), 0), json!({"x": 3, "y": 2}));
    assert_eq!(batch.column(1).as_map().value(0).len(), 2);
}

#[test]
fn bad_row_is_reported_with_line_and_path() {
    let bid = DataType::Row(vec![Field::new("tags", DataType::Array(Box::new(DataType::Int32)), true)]);
    let mut decoder = decoder(&[("bid", bid, true), ("id", DataType::Int64, false)]);
    let input = b"{\"id\":1}\n\n{\"bid\":{\"tags\":[1,2,\"x\"]},\"id\":2}\n{\"bid\":null}\n{\"id\":null}\n{\"id\":1} x\n[1]\n{\"id\":5}";
    let (batch, errors) = decode_all(&mut decoder, input);
    assert_eq!(batch.num_rows(), 2);
    assert_eq!(
        errors,
        [
            "3: column \"bid.tags[2]\": expected an integer from -2147483648 to 2147483647, found \"x\"",
            "4: column \"id\": the field is missing, and the column is NOT NULL",
            "5: column \"id\": the value is null, and the column is NOT NULL",
            "6: expected a JSON object, found x",
            "7: column \"[0]\": expected a JSON object, found 1",
        ]
    );
}

#[test]
fn nesting_has_a_limit_and_no_line_can_exhaust_the_stack() {
    let mut decoder = decoder(&[("a", DataType::Int32, true)]);
    for (depth, ok) in [(60, true), (70, false), (100_000, false)] {
        let line = format!("{{\"x\":{}1{},\"a\":1}}", "[".repeat(depth), "]".repeat(depth));
        let (batch, errors) = decode_all(&mut decoder, line.as_bytes());
        assert_eq!((batch.num_rows() == 1, errors.is_empty()), (ok, ok), "{depth}");
    }
}

/// Decodes a broker's message, and returns its row's value or the error.
fn message(text: &str) -> Result<i64, String> {
    let mut decoder = decoder(&[("n", DataType::Int64, false), ("s", DataType::String, true)]);
    let mut nulled = NulledFieldErrors::default();
    match decoder.decode_record(text.as_bytes(), &mut nulled) {
        Ok(rows) => {
            assert_eq!(rows, 1);
            Ok(decoder.take().unwrap().column(0).as_primitive::<Int64Type>().value(0))
        }
        Err(error) => {
            assert_eq!(decoder.take().unwrap().num_rows(), 0, "a bad message leaves nothing");
            assert_eq!(error.raw, text.strip_suffix('\n').unwrap_or(text));
            Err(error.to_string())
        }
    }
}

#[test]
fn a_message_is_one_object_over_as_many_lines_as_it_likes() {
    for text in
        ["{\"n\":7}", " \n {\"n\": 7}\r\n\n", "{\n  \"s\" :\n\"x\",\n \"other\": [\n1,\n{}\n],\n  \"n\" :\n 7\n}"]
    {
        assert_eq!(message(text), Ok(7), "{text:?}");
    }
    for (text, expected) in [
        ("", "expected a JSON object, found the end of the message"),
        ("\n", "expected a JSON object, found the end of the message"),
        ("[[1]]", "column \"[0][0]\": expected a JSON object, found 1"),
        ("null", "expected a JSON object, found null"),
        ("{\"n\":7} {\"n\":8}", "expected nothing after the JSON object, found an object"),
        ("{\"n\":7} x", "expected nothing after the JSON object, found x"),
        ("{\"n\":\n7", "found the end of the message"),
        ("{\"n\":7,\n\"s\":\"a\nb\"}", "a string is not closed before the end of the line"),
        ("{\"s\":\n\"x\"}", "column \"n\": the field is missing, and the column is NOT NULL"),
    ] {
        let error = message(text).expect_err(text);
        assert!(error.contains(expected), "{text:?}: {error}");
    }
}

#[test]
fn messages_and_lines_make_the_same_rows() {
    let mut rng = SmallRng::seed_from_u64(7);
    let rows: Vec<String> = (0..500)
        .map(|_| {
            let s: String =
                (0..rng.random_range(0..20)).map(|_| ['a', '"', '\\', 'ö', ' '][rng.random_range(0..5)]).collect();
            json!({"n": rng.random::<i64>(), "s": if rng.random() { json!(s) } else { Value::Null }}).to_string()
        })
        .collect();
    let fields = [("n", DataType::Int64, false), ("s", DataType::String, true)];
    let (lines, errors) = decode_all(&mut decoder(&fields), rows.join("\n").as_bytes());
    assert_eq!(errors, Vec::<String>::new());
    let mut messages = decoder(&fields);
    for row in &rows {
        let value: Value = serde_json::from_str(row).unwrap();
        let text = if rng.random() { serde_json::to_string_pretty(&value).unwrap() } else { row.clone() };
        assert_eq!(messages.decode_record(text.as_bytes(), &mut NulledFieldErrors::default()), Ok(1));
    }
    assert_eq!(messages.take().unwrap(), lines);
}

/// The column `n` of every row, and the errors.
fn numbers(options: JsonOptions, input: &str) -> (Vec<i64>, Vec<String>) {
    let fields = [Field::new("n", DataType::Int64, false), Field::new("s", DataType::String, true)];
    let mut decoder = JsonDecoder::new(&Schema::new(fields.to_vec()), &options).unwrap();
    let (batch, errors) = decode_all(&mut decoder, input.as_bytes());
    (batch.column(0).as_primitive::<Int64Type>().values().to_vec(), errors)
}

#[test]
fn a_line_may_hold_several_objects_or_an_array_of_them() {
    let input = "{\"n\":1}{\"n\":2} {\"n\":3}\n[[{\"n\":4}],[],[{\"n\":5}]]\n[]\n{\"n\":6},\n[{\"n\":7}] {\"n\":8}";
    assert_eq!(numbers(JsonOptions::default(), input), ((1..=8).collect(), vec![]));
    // If one value on a line is invalid, all rows of that line are rejected.
    let skip = JsonOptions { on_error: OnError::Skip, ..JsonOptions::default() };
    let (found, errors) = numbers(skip, "{\"n\":1}\n[{\"n\":2},{\"n\":\"x\"}]\n{\"n\":3}{\"n\":4\n{\"n\":5}\n");
    assert_eq!(found, [1, 5]);
    assert!(errors[0].starts_with("2: column \"[1].n\": expected an integer"), "{errors:?}");
    assert!(errors[1].starts_with("3: expected a comma or }, found the end of the line"), "{errors:?}");
}

#[test]
fn the_rows_of_a_file_that_is_one_object_lie_in_its_array() {
    let text = json!({"channel": {"name": "roof"}, "feeds": [{"n": 1, "s": "a"}, {"n": 2}]});
    let fields = [Field::new("n", DataType::Int64, true), Field::new("name", DataType::String, true)];
    let mut decoder = JsonDecoder::new(&Schema::new(fields.to_vec()), &JsonOptions::default()).unwrap();
    for (text, rows, notes) in [
        (text.to_string(), 2, 1),
        (format!("{text:#}"), 2, 1),
        ("{\"n\":5}\n".into(), 1, 0),
        ("{\"feeds\":[{\"n\":5}]}\n{\"n\":6}\n".into(), 2, 0),
    ] {
        let form = decoder.examine(FileHead { bytes: text.as_bytes(), whole: true, last: true }).unwrap().unwrap();
        assert_eq!(form.notes.len(), notes, "{:?}", form.notes);
        decoder.begin(&Arc::new(form), DecodeStartPosition::default());
        let decoded = decoder.decode(text.as_bytes(), true);
        assert!(matches!(decoded.stop, DecodeStopReason::Input), "{:?}", decoded.stop);
        assert_eq!(decoder.take().unwrap().num_rows(), rows, "{text}");
    }
}

#[test]
fn a_message_may_be_an_array_or_lines_of_objects() {
    let mut decoder = decoder(&[("n", DataType::Int64, false)]);
    for (text, rows) in [("[{\"n\":1},\n{\"n\":2}]", 2), ("[]", 0), ("{\"n\":3}\n{\"n\":4}\n", 2)] {
        assert_eq!(decoder.decode_record(text.as_bytes(), &mut NulledFieldErrors::default()), Ok(rows), "{text:?}");
    }
    let error = decoder.decode_record(b"[{\"n\":5},{\"n\":null}]", &mut NulledFieldErrors::default()).unwrap_err();
    assert_eq!(error.to_string(), "column \"[1].n\": the value is null, and the column is NOT NULL");
    assert_eq!(decoder.take().unwrap().column(0).as_primitive::<Int64Type>().values(), &[1, 2, 3, 4]);
}

#[test]
fn records_lie_behind_a_path_and_have_the_fields_around_them() {
    let fields = ["site", "t", "id", "v"].map(|name| Field::new(name, DataType::String, true));
    let read = |path: &[&str], text: &str| {
        let options =
            JsonOptions { records: path.iter().map(|key| key.to_string()).collect(), ..JsonOptions::default() };
        let mut decoder = JsonDecoder::new(&Schema::new(fields.to_vec()), &options).unwrap();
        decoder.decode_record(text.as_bytes(), &mut NulledFieldErrors::default()).map_err(|error| error.to_string())?;
        let batch = decoder.take().unwrap();
        batch.columns().iter().for_each(|column| column.to_data().validate_full().unwrap());
        let row = |row| (0..4).map(|column| shown(batch.column(column), row)).collect::<Value>();
        Ok::<_, String>((0..batch.num_rows()).map(row).collect::<Vec<_>>())
    };
    let message = r#"{"t":"0","lines":[{"id":"a","readings":[{"v":1,"t":"1"},{"v":2}]},{"readings":{"v":3,"id":"c"}},
        {"id":"none","readings":null}],"site":"north"}"#;
    assert_eq!(
        read(&["lines", "readings"], message),
        Ok(vec![json!(["north", "1", "a", "1"]), json!(["north", "0", "a", "2"]), json!(["north", "0", "c", "3"])])
    );
    assert_eq!(read(&["lines"], "[{\"lines\":{\"v\":1}},{\"lines\":[]}]"), Ok(vec![json!([null, null, null, "1"])]));
    for (message, expected) in [
        ("{\"t\":1}", "column \"lines\": the field is missing, and 'json.records' expects the rows in this field"),
        ("{\"lines\":[{\"readings\":[7]}]}", "column \"lines[0].readings[0]\": expected a JSON object, found 7"),
        ("{\"lines\":7}", "column \"lines\": expected a JSON object, found 7"),
    ] {
        assert_eq!(read(&["lines", "readings"], message), Err(expected.to_owned()), "{message}");
    }
}

#[test]
fn senml_data_values_use_either_base64_alphabet() {
    let decode = |ty| {
        let options = JsonOptions { senml: true, ..JsonOptions::default() };
        let mut decoder = JsonDecoder::new(&Schema::new(vec![Field::new("vd", ty, true)]), &options).unwrap();
        let pack = br#"[{"vd": "-_8"}, {"vd": "+/8="}, {"v": 1}]"#;
        assert_eq!(decoder.decode_record(pack, &mut NulledFieldErrors::default()), Ok(3));
        decoder.take().unwrap().column(0).clone()
    };

    let bytes = decode(DataType::Bytes);
    let expected: &[u8] = &[0xfb, 0xff];
    assert_eq!(bytes.as_binary::<i32>().iter().collect::<Vec<_>>(), [Some(expected), Some(expected), None]);

    let text = decode(DataType::String);
    assert_eq!(text.as_string::<i32>().iter().collect::<Vec<_>>(), [Some("-_8"), Some("+/8="), None]);
}

#[test]
fn senml_packs_are_resolved_as_in_rfc_8428() {
    let types = [("n", DataType::String), ("t", DataType::Float64), ("u", DataType::String), ("v", DataType::Float64)];
    let fields = types.map(|(name, ty)| Field::new(name, ty, true)).to_vec();
    let fields =
        [fields, vec![Field::new("bn", DataType::String, true), Field::new("vs", DataType::String, true)]].concat();
    let options = JsonOptions { senml: true, ..JsonOptions::default() };
    let mut decoder = JsonDecoder::new(&Schema::new(fields), &options).unwrap();
    // This SenML input tests that base values are added, that times below 2^28 count as relative, and that a record
    // without a value gives no row.
    let pack = r#"[{"bn":"urn:dev:","bt":1276020076.001,"bu":"A","bv":0.1,"n":"voltage","u":"V","v":120.1},
        {"n":"current","t":-5,"v":1.2},{"bn":"x:"},{"n":"label","vs":"on"},{"bt":0,"n":"soon","t":10,"v":1}]"#;
    assert_eq!(decoder.decode_record(pack.as_bytes(), &mut NulledFieldErrors::default()), Ok(4));
    let batch = decoder.take().unwrap();
    let row = |row: usize| {
        let text = |column: usize| shown(batch.column(column), row);
        let number = |column: usize| match batch.column(column).is_null(row) {
            true => Value::Null,
            false => json!(batch.column(column).as_primitive::<Float64Type>().value(row)),
        };
        json!([text(0), number(1), text(2), number(3), text(4), text(5)])
    };
    assert_eq!(row(0), json!(["urn:dev:voltage", 1276020076.001, "V", 120.2, "urn:dev:", null]));
    assert_eq!(row(1), json!(["urn:dev:current", 1276020071.001, "A", 1.3, "urn:dev:", null]));
    assert_eq!(row(2), json!(["x:label", 1276020076.001, "A", null, "x:", "on"]));
    assert_eq!(row(3), json!(["x:soon", null, "A", 1.1, "x:", null]));
}

#[test]
fn nan_and_infinity_follow_the_option() {
    let line = r#"{"i":1,"f":nan,"other":[-Infinity],"s":"x"}"#;
    let read = |on_error: OnError, non_finite: Option<NonFinitePolicy>| {
        let types = [("i", DataType::Int32), ("f", DataType::Float64), ("s", DataType::String)];
        let fields = types.map(|(name, ty)| Field::new(name, ty, true)).to_vec();
        let options = JsonOptions { on_error, non_finite, ..JsonOptions::default() };
        let mut decoder = JsonDecoder::new(&Schema::new(fields), &options).unwrap();
        let decoded = decoder.decode(line.as_bytes(), true);
        let batch = decoder.take().unwrap();
        match decoded.stop {
            DecodeStopReason::Bad(error) => Err(error.to_string()),
            _ => {
                let float = batch.column(1).as_primitive::<Float64Type>();
                assert_eq!(shown(batch.column(2), 0), json!("x"));
                Ok((float.is_valid(0).then(|| float.value(0).is_nan()), decoded.nulled.fields))
            }
        }
    };
    assert_eq!(read(OnError::Fail, Some(NonFinitePolicy::Keep)), Ok((Some(true), 0)));
    assert_eq!(read(OnError::Fail, Some(NonFinitePolicy::Null)), Ok((None, 0)));
    assert_eq!(read(OnError::Null, None), Ok((None, 1)));
    let error = read(OnError::Fail, None).unwrap_err();
    assert_eq!(error, "column \"f\": expected a number, found nan, which 'json.nan' = 'null' or 'keep' accepts");
    for (text, bits) in [("-inf", f64::NEG_INFINITY), ("Infinity", f64::INFINITY), ("+INF", f64::INFINITY)] {
        let options = JsonOptions { non_finite: Some(NonFinitePolicy::Keep), ..JsonOptions::default() };
        let fields = vec![Field::new("f", DataType::Float64, true)];
        let mut decoder = JsonDecoder::new(&Schema::new(fields), &options).unwrap();
        let (batch, errors) = decode_all(&mut decoder, format!("{{\"f\":{text}}}").as_bytes());
        assert_eq!(errors, [""; 0]);
        assert_eq!(batch.column(0).as_primitive::<Float64Type>().value(0), bits, "{text}");
    }
}
