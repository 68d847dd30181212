//! Compares decoding by columns with the general parsers, on regular input with a few odd values and damaged bytes.

use crate::csv::CsvDecoder;
use crate::json::JsonDecoder;
use crate::{DecodeStartPosition, DecodeStopReason, FileHead, RowDecoder};
use arrow_array::RecordBatch;
use ef_proto::connector::{CsvOptions, JsonOptions, OnError};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

const ODD: [&str; 34] = [
    "",
    "\"\"",
    "null",
    "-",
    "-0",
    "0",
    "007",
    "1.",
    ".5",
    "-.5",
    "1..2",
    "1.2.3",
    "1e3",
    "+1",
    " 1",
    "1 ",
    "0.0000001",
    "99999999",
    "2147483648",
    "9007199254740993.5",
    "1234567890123456789",
    "NaN",
    "true",
    "\"7\"",
    "\"a,b\"",
    "\"a\"\"b\"",
    "\"a\\\"b\"",
    "a\"b",
    "\"",
    "\"\t\"",
    "[1]",
    "[1,2]",
    "\"größer als sechzehn Bytes\"",
    "#",
];

fn schema(rng: &mut SmallRng) -> Vec<Field> {
    let types = [
        DataType::String,
        DataType::Float64,
        DataType::Float32,
        DataType::Int64,
        DataType::Int32,
        DataType::Boolean,
        DataType::Decimal { precision: 9, scale: 3 },
        DataType::Timestamp(TimestampUnit::Milli),
    ];
    let field = |number: usize| {
        let name = format!("c{number}{}", "_long".repeat(rng.random_range(0..5)));
        Field::new(name, types.choose(rng).unwrap().clone(), rng.random_bool(0.8))
    };
    (0..6).map(field).collect()
}

fn value(ty: &DataType, quote: &str, rng: &mut SmallRng) -> String {
    let number = rng.random::<i32>() >> rng.random_range(0..32);
    match ty {
        _ if rng.random_bool(0.004) => ODD.choose(rng).unwrap().to_string(),
        DataType::String => {
            format!("{quote}{}{quote}", ["ü", "x", "x"].choose(rng).unwrap().repeat(rng.random_range(0..20)))
        }
        DataType::Boolean => (number > 0).to_string(),
        DataType::Int32 => number.to_string(),
        DataType::Int64 => (i64::from(number) << rng.random_range(0..24)).to_string(),
        DataType::Timestamp(_) => format!("{quote}2026-03-01 10:{:02}:00.5{quote}", number.rem_euclid(60)),
        _ => format!("{:.*}", rng.random_range(0..6), f64::from(number) / 10_000.0),
    }
}

/// A JSON string with escapes, of up to a few hundred bytes.
fn escaped(rng: &mut SmallRng) -> String {
    let pieces =
        [r#"\"\""#, r#"\"x\""#, r"\\", r"\n", r"\/", "ä", "abc", "x", "a text that is longer than a short copy"];
    let count = rng.random_range(0..40);
    format!("\"{}\"", (0..count).map(|_| *pieces.choose(rng).unwrap()).collect::<String>())
}

fn damaged(text: String, rng: &mut SmallRng) -> Vec<u8> {
    let mut bytes = text.into_bytes();
    for _ in 0..6 {
        let (at, byte) =
            (rng.random_range(bytes.len() / 4..bytes.len()), *b",\"\n\r\t\\:{} .0\xc3\xff".choose(rng).unwrap());
        match rng.random_range(0..3) {
            0 => bytes[at] = byte,
            1 => bytes.insert(at, byte),
            _ => drop(bytes.remove(at)),
        }
    }
    bytes
}

/// The batches, and a description of each call's progress and errors.
fn decode(decoder: &mut dyn RowDecoder, input: &[u8], step: usize) -> (Vec<RecordBatch>, Vec<String>) {
    let form =
        decoder.examine(FileHead { bytes: &input[..input.len() / 4], whole: false, last: true }).unwrap().unwrap();
    let (mut at, mut end) = (form.preamble as usize, 0);
    decoder.begin(&Arc::new(form), DecodeStartPosition::default());
    let (mut batches, mut calls) = (Vec::new(), Vec::new());
    while at < input.len() {
        end = (end.max(at) + step).min(input.len());
        let progress = decoder.decode(&input[at..end], end == input.len());
        at += progress.consumed;
        if matches!(progress.stop, DecodeStopReason::Full) {
            batches.push(decoder.take().unwrap());
        }
        calls.push(format!("{progress:?}"));
    }
    batches.push(decoder.take().unwrap());
    batches.iter().flat_map(RecordBatch::columns).for_each(|column| column.to_data().validate_full().unwrap());
    (batches, calls)
}

/// Every twentieth input fills several batches.
fn lines(seed: u64) -> usize {
    if seed.is_multiple_of(20) { 9_000 } else { 300 }
}

#[test]
fn json_runs_equal_the_general_parser() {
    let (mut in_runs, mut all) = (0, 0);
    for seed in 0..200 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut fields = schema(rng);
        let (space, end) = (*["", " "].choose(rng).unwrap(), *["\n", "\r\n"].choose(rng).unwrap());
        let mut line = |_| {
            let mut member = |field: &Field| {
                let is_escaped = field.ty == DataType::String && rng.random_bool(0.02);
                format!(
                    "\"{}\":{space}{}",
                    field.name,
                    if is_escaped { escaped(rng) } else { value(&field.ty, "\"", rng) }
                )
            };
            format!("{{{}}}{end}", fields.iter().map(&mut member).collect::<Vec<_>>().join(&format!(",{space}")))
        };
        let input = damaged((0..lines(seed)).map(&mut line).collect(), rng);
        fields[seed as usize % 6] = Field::new("missing", DataType::Int64, true);
        let options =
            JsonOptions { on_error: *[OnError::Skip, OnError::Null].choose(rng).unwrap(), ..JsonOptions::default() };
        let [mut fast, mut general] =
            [(); 2].map(|()| JsonDecoder::new(&Schema::new(fields.clone()), &options).unwrap());
        general.splitter().disable();
        let step = rng.random_range(2_000..40_000);
        assert_eq!(decode(&mut fast, &input, step), decode(&mut general, &input, step), "seed {seed}");
        (in_runs, all) = (in_runs + fast.splitter().decoded_lines, all + lines(seed));
    }
    assert!(in_runs > all * 3 / 4, "{in_runs} of {all} lines were in runs");
}

#[test]
fn csv_runs_equal_the_general_parser() {
    let (mut in_runs, mut all) = (0, 0);
    for seed in 0..200 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut fields = schema(rng);
        let (quote, end) = (*["", "\""].choose(rng).unwrap(), *["\n", "\r\n"].choose(rng).unwrap());
        let header = fields.iter().map(|field| field.name.as_str()).collect::<Vec<_>>().join(",") + end;
        let mut line = |_| fields.iter().map(|field| value(&field.ty, quote, rng)).collect::<Vec<_>>().join(",") + end;
        let input = damaged(header + &(0..lines(seed)).map(&mut line).collect::<String>(), rng);
        fields.swap_remove(seed as usize % 6);
        let on_error = *[OnError::Skip, OnError::Null].choose(rng).unwrap();
        let options = CsvOptions { header: true, on_error, ..CsvOptions::default() };
        let [mut fast, mut general] =
            [(); 2].map(|()| CsvDecoder::new(&Schema::new(fields.clone()), &options).unwrap());
        general.splitter().disable();
        let step = rng.random_range(2_000..40_000);
        assert_eq!(decode(&mut fast, &input, step), decode(&mut general, &input, step), "seed {seed}");
        (in_runs, all) = (in_runs + fast.splitter().decoded_lines, all + lines(seed));
    }
    assert!(in_runs > all * 2 / 3, "{in_runs} of {all} lines were in runs");
}
