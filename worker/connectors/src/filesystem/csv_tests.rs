//! Tests of CSV files: quotes, NULLs, comments, headers, and the effects of a bad row.

use super::super::{PollResult, Source};
use super::source_tests::{FileSourceFixture, setup, skipped};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use ef_proto::connector::{CsvOptions, OnError, TableFormat};
use ef_proto::schema::{DataType, Field};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use tempfile::TempDir;

fn csv(change: impl Fn(&mut CsvOptions)) -> Option<TableFormat> {
    let mut csv = CsvOptions::default();
    change(&mut csv);
    Some(TableFormat::Csv(csv))
}

#[test]
fn csv_reads_quotes_nulls_comments_and_headers() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("a.csv");
    let mut setup = setup(&file);
    setup.fields = ["n", "s", "f"]
        .map(String::from)
        .into_iter()
        .zip([DataType::Int64, DataType::String, DataType::Float64])
        .map(|(n, t)| Field::new(n, t, true))
        .collect();
    setup.format = csv(|csv| (csv.header, csv.comments, csv.null_literal) = (true, true, Some("NULL".into())));
    std::fs::write(&file, "\u{feff}n,s,f\r\n1,\"a \"\"b\"\",\nc\",1.5\r\n# no row\n2,NULL,\n\n3,\"NULL\",1e3\r\n4,,0")
        .unwrap();
    let mut source = setup.open(0, 1, &[]).unwrap();
    source.poll(&[]).unwrap();
    let PollResult::Batch(batch) = source.poll(&[]).unwrap() else { panic!("a batch") };
    let strings: Vec<_> = batch.batch.column(1).as_string::<i32>().iter().collect();
    assert_eq!(strings, [Some("a \"b\",\nc"), None, Some("NULL"), Some("")]);
    let numbers: Vec<_> = batch.batch.column(2).as_primitive::<arrow_array::types::Float64Type>().iter().collect();
    assert_eq!(numbers, [Some(1.5), None, Some(1000.0), Some(0.0)]);
    for (text, problem) in [
        ("n,s\n", "line 1: expected the header n,s,f, found n,s"),
        ("n,s,f\n1,\"a\nb\",2\n1,2\n", "line 4: expected 3 columns, found 2"),
        ("n,s,f\n1,x,2\nx,y,3\n", "line 3: column \"n\": expected an integer of at most 64 bits, found \"x\""),
        ("n,s,f\n1,\"x,2\n", "line 2: a quoted field is never closed"),
        ("n,s,f\n1,\"x\"y,2\n", "line 2: after a closing quote, expected a delimiter or the end of the line"),
    ] {
        std::fs::write(&file, text).unwrap();
        assert!(setup.error().ends_with(problem), "{}", setup.error());
    }
    // A wrong header affects the whole file, so it fails even when bad rows are skipped.
    setup.format = csv(|csv| (csv.header, csv.on_error) = (true, OnError::Skip));
    std::fs::write(&file, "n,s\n1,2,3\n").unwrap();
    assert!(setup.error().contains("expected the header"));
}

#[test]
fn random_csv_comes_back_at_any_parallelism() {
    for seed in 0..40 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dir = TempDir::new().unwrap();
        let file = dir.path().join("a.csv");
        let quoted = rng.random_bool(0.5);
        let alphabet = if quoted { "ab,\"\n\r ä" } else { "ab; ä" };
        let alphabet: Vec<char> = alphabet.chars().collect();
        let (mut text, mut want) = (String::new(), BTreeMap::new());
        for n in 0..rng.random_range(1..300) {
            let s: String =
                (0..rng.random_range(0..12)).map(|_| alphabet[rng.random_range(0..alphabet.len())]).collect();
            let field = if quoted { format!("\"{}\"", s.replace('"', "\"\"")) } else { s.clone() };
            text += &format!("{n},{field}{}", if rng.random_bool(0.5) { "\n" } else { "\r\n" });
            want.insert(n, s);
        }
        std::fs::write(&file, text).unwrap();
        let mut setup = setup(&file);
        setup.split_bytes = rng.random_range(1..500);
        setup.fields.push(Field::new("s", DataType::String, true));
        setup.format = csv(|csv| csv.quote = quoted.then_some(b'"'));
        let mut got = BTreeMap::new();
        for index in 0..3 {
            let mut source = setup.open(index, 3, &[]).unwrap();
            loop {
                match source.poll(&[]).unwrap() {
                    PollResult::End => break,
                    PollResult::Batch(batch) => {
                        let (n, s) = (
                            batch.batch.column(0).as_primitive::<Int64Type>(),
                            batch.batch.column(1).as_string::<i32>(),
                        );
                        for row in 0..n.len() {
                            assert_eq!(got.insert(n.value(row), s.value(row).to_string()), None);
                        }
                    }
                    _ => {}
                }
            }
        }
        assert_eq!(got, want, "seed {seed}");
    }
}

#[test]
fn a_null_literal_that_begins_with_the_escape_is_null_and_escaped_it_is_text() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("a.csv");
    std::fs::write(&file, "1,\\N\r\n2,\\\\N\n\\N,N\n4,\\N").unwrap();
    let mut setup = setup(&file);
    setup.fields.push(Field::new("s", DataType::String, true));
    setup.format = csv(|csv| (csv.escape, csv.null_literal) = (Some(b'\\'), Some("\\N".into())));
    let mut source = setup.open(0, 1, &[]).unwrap();
    source.poll(&[]).unwrap();
    let PollResult::Batch(batch) = source.poll(&[]).unwrap() else { panic!("a batch") };
    let numbers: Vec<_> = batch.batch.column(0).as_primitive::<Int64Type>().iter().collect();
    assert_eq!(numbers, [Some(1), Some(2), None, Some(4)]);
    let strings: Vec<_> = batch.batch.column(1).as_string::<i32>().iter().collect();
    assert_eq!(strings, [None, Some("\\N"), Some("N"), None]);
}

#[test]
fn ignored_csv_errors_null_fields_and_report_first_location() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("a.csv");
    std::fs::write(&file, "1,a\nx,b\n3\n4,d,e\n\"5\"5,f\n6,g\n").unwrap();
    let mut setup = setup(&file);
    setup.fields.push(Field::new("s", DataType::String, true));
    setup.format = csv(|csv| csv.on_error = OnError::Null);
    let mut source = setup.open(0, 1, &[]).unwrap();
    source.poll(&[]).unwrap();
    let PollResult::Batch(batch) = source.poll(&[]).unwrap() else { panic!("a batch") };
    let numbers: Vec<_> = batch.batch.column(0).as_primitive::<Int64Type>().iter().collect();
    assert_eq!(numbers, [Some(1), None, Some(3), Some(4), Some(6)]);
    let strings: Vec<_> = batch.batch.column(1).as_string::<i32>().iter().collect();
    assert_eq!(strings, [Some("a"), Some("b"), None, Some("d"), Some("g")]);
    assert_eq!(batch.errors.unwrap().num_rows(), 1, "what is no record is skipped");
    assert_eq!(batch.field_errors, 3);
    let first = "line 2: column \"n\": expected an integer of at most 64 bits, found \"x\"";
    assert_eq!(batch.field_error, Some(format!("{} {first}", setup.path)));
    // A NOT NULL column cannot be set to NULL, so its row is skipped.
    setup.fields[0] = Field::new("n", DataType::Int64, false);
    let (errors, rows) = skipped(&FileSourceFixture { on_error: OnError::Null, ..setup.clone() });
    assert_eq!((errors.len(), rows), (2, vec![1, 3, 4, 6]));
}

#[test]
fn a_quote_that_is_never_closed_costs_one_row() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("a.csv");
    for (more, reason) in [(10, "a quoted field is never closed"), (2_000_000, "the row is longer than 16 MiB")] {
        let text: String = (3..3 + more).map(|n| format!("{n},twelve bytes\n")).collect();
        std::fs::write(&file, format!("1,a\n2,\"b\n{text}")).unwrap();
        let mut setup = setup(&file);
        setup.fields.push(Field::new("s", DataType::String, true));
        setup.format = csv(|csv| csv.on_error = OnError::Skip);
        let (errors, rows) = skipped(&setup);
        assert_eq!(errors, [(2, 4, reason.to_string())]);
        assert_eq!(rows, std::iter::once(1).chain(3..3 + more).collect::<Vec<_>>());
    }
}
