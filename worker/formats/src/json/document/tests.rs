//! Compares JSON documents with the same rows as lines, with the input cut and the decoder restarted at any position.

use super::*;
use crate::RowDecoder;
use arrow_array::RecordBatch;
use arrow_select::concat::concat_batches;
use ef_proto::connector::{JsonOptions, OnError};
use ef_proto::schema::{DataType, Field, Schema};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

#[test]
fn file_head_shows_whether_rows_are_lines() {
    let long = format!("[{}", "{\"a\":1},".repeat(100));
    for (head, whole, last, expected) in [
        ("{\"a\":1}\n{\"a\":2}\n", true, true, Some(false)),
        ("{\"a\":1}", true, true, Some(false)),
        ("{\"a\":1}{\"a\":2}\n{\"a\":", false, true, Some(false)),
        ("[{\"a\":1},{\"a\":2}]\n[{\"a\":3}]\n", true, true, Some(false)),
        ("\n \n[\n{\"a\":1}\n]", true, true, Some(true)),
        ("[{\"a\":1},\n{\"a\":2}]", true, true, Some(true)),
        ("[{\"a\":1},\n{\"a\":2},\n{\"a", false, true, Some(true)),
        ("{\n  \"a\": 1\n}\n{\n  \"a\": 2\n}", true, true, Some(true)),
        ("{\n  \"a\": x\n}\n", true, true, Some(true)),
        // A truncated array.
        ("[{\"a\":1},\n{\"a\":2},", true, true, Some(true)),
        // A single line that is longer than the bytes examined to detect the file's layout.
        (&long, false, false, None),
        (&long, false, true, Some(true)),
        (&long[1..7], false, false, None),
        (&long[1..7], false, true, Some(false)),
        // The first line is invalid JSON and the others are one object each, so the file counts as line-delimited.
        ("{\"a\":1\n{\"a\":2}\n{\"a\":3}\n", true, true, Some(false)),
        ("{\"a\":\"x\n{\"a\":2}\n{\"a\":3}\n", true, true, Some(false)),
        ("{\"a\":\n{\"a\":2}\n{\"a\":3}\n", true, true, Some(false)),
        ("oops\n[\n", true, true, Some(false)),
        ("", true, true, Some(false)),
    ] {
        assert_eq!(is_document(head.as_bytes(), whole, last), expected, "{head:.40}");
    }
}

fn decoder(form: JsonFileLayout, on_error: OnError) -> JsonDecoder {
    let inner = DataType::Row(vec![Field::new("x", DataType::String, true)]);
    let fields = vec![
        Field::new("n", DataType::Int64, false),
        Field::new("s", DataType::String, true),
        Field::new("items", DataType::Array(Box::new(inner)), true),
    ];
    let mut decoder =
        JsonDecoder::new(&Schema::new(fields), &JsonOptions { on_error, ..JsonOptions::default() }).expect("columns");
    decoder.form = form;
    decoder
}

/// Decodes `text`, and returns the rows, the errors with their lines, and the number of line ends consumed.
fn read(
    text: &str,
    form: JsonFileLayout,
    on_error: OnError,
    rng: &mut SmallRng,
) -> (Vec<RecordBatch>, Vec<String>, u64) {
    let mut reader = decoder(form, on_error);
    let (mut batches, mut errors, mut at, mut end, mut lines) = (vec![], vec![], 0, 0, 0);
    loop {
        end = (end.max(at) + rng.random_range(1..300)).min(text.len());
        let decoded = reader.decode(&text.as_bytes()[at..end], end == text.len());
        if let DecodeStopReason::Bad(error) = &decoded.stop {
            errors.push(format!("{}: {error}", lines + error.line + 1));
        }
        at += decoded.consumed;
        lines += decoded.lines;
        if rng.random_bool(0.2) {
            // Continue with a new decoder, as after a restore.
            batches.push(reader.take().expect("columns"));
            reader = decoder(form, on_error);
        }
        if at == text.len() && matches!(decoded.stop, DecodeStopReason::Input) {
            batches.push(reader.take().expect("columns"));
            return (batches, errors, lines);
        }
    }
}

#[test]
fn a_document_has_the_rows_that_its_objects_have_as_lines() {
    for seed in 0..200 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let string = |rng: &mut SmallRng| -> String {
            (0..rng.random_range(0..9))
                .map(|_| ['{', '}', '[', ']', '"', '\\', ',', 'ä'][rng.random_range(0..8)])
                .collect()
        };
        let rows: Vec<Value> = (0..rng.random_range(0..40))
            .map(|n| json!({"n": n, "s": string(&mut rng), "items": [{"x": string(&mut rng)}], "other": {}}))
            .collect();
        let lines: String = rows.iter().map(|row| format!("{row}\n")).collect();
        let mut plain = decoder(JsonFileLayout::Lines, OnError::Fail);
        plain.decode(lines.as_bytes(), true);
        let expected = plain.take().expect("columns");
        let array = Value::from(rows.clone());
        let printed = |row: &Value| format!("{row:#}");
        for (text, form) in [
            (array.to_string(), JsonFileLayout::Items),
            (format!("{array:#}\n"), JsonFileLayout::Items),
            (
                format!(" [\n{}\n]\r\n\n", rows.iter().map(Value::to_string).collect::<Vec<_>>().join(",\n")),
                JsonFileLayout::Items,
            ),
            (rows.iter().map(printed).collect::<Vec<_>>().join("\n"), JsonFileLayout::Values),
            (rows.iter().map(printed).collect::<Vec<_>>().concat(), JsonFileLayout::Values),
        ] {
            let (batches, errors, lines) = read(&text, form, OnError::Fail, &mut rng);
            assert_eq!(errors, [""; 0], "seed {seed}: {text}");
            assert_eq!(lines, text.matches('\n').count() as u64, "seed {seed}");
            assert_eq!(
                concat_batches(&expected.schema(), &batches).expect("one schema"),
                expected,
                "seed {seed}: {text}"
            );
        }
    }
}

#[test]
fn bad_row_of_a_document_is_reported_and_others_are_read() {
    for seed in 0..50 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut told = |text: &str, form: JsonFileLayout| {
            let (batches, errors, _) = read(text, form, OnError::Skip, &mut rng);
            (batches.iter().map(RecordBatch::num_rows).sum::<usize>(), errors)
        };
        let typed = "[\n  {\n    \"n\": 1\n  },\n  {\n    \"n\": \"x\"\n  },\n  {\n    \"n\": 3\n  }\n]\n";
        let error = "5: column \"n\": expected an integer of at most 64 bits, found \"x\"".to_owned();
        assert_eq!(told(typed, JsonFileLayout::Items), (2, vec![error]));
        let broken = "[{\"n\": 1},\n{\"n\" 2},\n{\"n\": 3}]";
        assert_eq!(
            told(broken, JsonFileLayout::Items),
            (2, vec!["2: expected a colon after the key, found 2".to_owned()])
        );
        for cut in ["[{\"n\": 1},\n{\"n\": 2}", "[{\"n\": 1},\n{\"n\": 2}\n", "[{\"n\": 1},\n{\"n\": 2},"] {
            let (rows, errors) = told(cut, JsonFileLayout::Items);
            assert_eq!((rows, errors.len()), (2, 1), "{cut:?} {errors:?}");
            assert!(errors[0].contains("the file's top-level JSON array is not closed"), "{errors:?}");
        }
        let (rows, errors) = told("{\n\"n\": 1\n}\n{\n\"n\":", JsonFileLayout::Values);
        assert_eq!((rows, errors.len()), (1, 2), "{errors:?}");
        assert!(errors[0].contains("found the end of the file"), "{errors:?}");
    }
}
