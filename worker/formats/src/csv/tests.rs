//! Decodes CSV files in the dialects that users save, and compares them with the table they were generated from.

mod tables;

use super::super::decode::HEAD_BYTES;
use super::super::factory::decoder;
use super::*;
use arrow_array::Array;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type};
use ef_proto::connector::{CsvReadOptions, TableFormat, TextCharset};
use ef_proto::schema::TimestampUnit;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

const STRICT: CsvReadOptions = CsvReadOptions {
    charset: TextCharset::Auto,
    find_delimiter: false,
    find_header: false,
    skip_lines: 0,
    decimal: None,
};

/// The options of a table that sets none, so that everything is detected.
fn open() -> CsvOptions {
    CsvOptions {
        reading: CsvReadOptions { find_delimiter: true, find_header: true, ..STRICT },
        ..CsvOptions::default()
    }
}

fn with_header() -> CsvOptions {
    let reading = CsvReadOptions { find_header: false, ..open().reading };
    CsvOptions { header: true, reading, ..open() }
}

fn table(columns: &[(&str, DataType)]) -> Schema {
    Schema::new(columns.iter().map(|(name, ty)| Field::new(*name, ty.clone(), true)).collect())
}

/// The schema (ts, name, value).
fn readings() -> Schema {
    table(&[
        ("ts", DataType::Timestamp(TimestampUnit::Milli)),
        ("name", DataType::String),
        ("value", DataType::Float64),
    ])
}

/// Decodes a file into rows as strings, and the decoder's notes; or returns the first error with its line.
fn read(options: &CsvOptions, schema: &Schema, file: &[u8]) -> std::result::Result<(Vec<String>, Vec<String>), String> {
    let mut decoder = decoder(&TableFormat::Csv(options.clone()), schema).expect("columns of text");
    let whole = file.len() <= HEAD_BYTES;
    let head = FileHead { bytes: &file[..file.len().min(HEAD_BYTES)], whole, last: true };
    let form = decoder.examine(head).map_err(|error| format!("line {}: {error}", error.line + 1))?;
    let form = Arc::new(form.expect("the last head"));
    decoder.begin(&form, DecodeStartPosition::default());
    let (mut at, mut line, mut rows) = (0, 1, Vec::new());
    while at < file.len() {
        let decoded = decoder.decode(&file[at..], true);
        at += decoded.consumed;
        if let Some(error) = decoded.nulled.first {
            rows.push(format!("! line {}: {error}", line + error.line));
        }
        if let DecodeStopReason::Bad(error) = decoded.stop {
            return Err(format!("line {}: {error}", line + error.line));
        }
        line += decoded.lines;
        rows.extend(texts(&decoder.take().expect("columns")));
    }
    let mut notes = form.notes.clone();
    notes.extend(decoder.notes());
    Ok((rows, notes))
}

fn texts(batch: &RecordBatch) -> Vec<String> {
    let columns: Vec<_> =
        batch.columns().iter().map(|column| arrow_cast::cast(column, &arrow_schema::DataType::Utf8)).collect();
    let cell = |column: &arrow_array::ArrayRef, row| {
        let column = column.as_string::<i32>();
        if column.is_valid(row) { column.value(row).to_string() } else { "NULL".into() }
    };
    let row =
        |row| columns.iter().map(|column| cell(column.as_ref().expect("text"), row)).collect::<Vec<_>>().join("|");
    (0..batch.num_rows()).map(row).collect()
}

fn rows(options: &CsvOptions, schema: &Schema, file: impl AsRef<[u8]>) -> Vec<String> {
    let file = file.as_ref();
    read(options, schema, file).unwrap_or_else(|error| panic!("{error}: {:?}", String::from_utf8_lossy(file))).0
}

fn refusal(options: &CsvOptions, schema: &Schema, file: &str) -> String {
    read(options, schema, file.as_bytes()).expect_err(file)
}

const ROWS: [&str; 2] = ["2026-03-14T06:59:00|Inlet|21.5", "2026-03-14T07:00:00|Outlet|1234.25"];

#[test]
fn common_dialects_are_detected() {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let (one, two) = ("2026-03-14 06:59:00,Inlet,21.5\n", "2026-03-14 07:00:00,Outlet,1234.25\n");
    let plain = format!("ts,name,value\n{one}{two}");
    let german = "2026-03-14 06:59:00;Inlet;21,5\n2026-03-14 07:00:00;Outlet;1.234,25\n";
    let files: Vec<(&str, Vec<u8>)> = vec![
        ("plain", plain.clone().into()),
        ("mark", format!("\u{feff}{plain}").into()),
        ("UTF-16 with a mark", utf16(&format!("\u{feff}{}", plain.replace(',', "\t")))),
        ("UTF-16 without", utf16(&plain)),
        ("carriage returns alone", plain.replace('\n', "\r").into()),
        ("Windows line ends", plain.replace('\n', "\r\n").into()),
        (
            "another order and case",
            "Value,TS,Name\n21.5,2026-03-14 06:59:00,Inlet\n1234.25,2026-03-14 07:00:00,Outlet".into(),
        ),
        (
            "units and a column more",
            format!("ts,name,\"Value, °C (S/N: 17)\",remark\n{}", format!("{one}{two}").replace('\n', ",ok\n")).into(),
        ),
        ("semicolons", plain.replace(',', ";").into()),
        ("bars", plain.replace(',', "|").into()),
        ("sep line", format!("sep=;\r\n{}", plain.replace(',', ";")).into()),
        ("sep line with another delimiter", format!("sep=~\n{}", plain.replace(',', "~")).into()),
        ("decimal comma", format!("ts;name;value\n{german}").into()),
        ("blanks behind delimiters", plain.replace(',', ", ").into()),
        (
            "quotes behind blanks",
            format!(
                "ts, name, value\n{}",
                format!("{one}{two}").replace(",", "\", \"").replace('\n', "\"\n").replace("2026", "\"2026")
            )
            .into(),
        ),
        ("trailing delimiters", plain.replace('\n', ",\n").into()),
        ("rows of delimiters", format!("{plain},,\n,,\n").into()),
        ("blank lines", format!("\n{}   \n\n{two}\n\n", plain.replace(two, "")).into()),
        ("titles above", format!("Report of March,,\n,,\n\"Plant: \"\"A\"\"\"\n{plain}").into()),
        ("comments above", format!("# exported: today\n# by: logger\n{plain}").into()),
        ("groups above", format!("Details,,Values\n{plain}").into()),
        ("units below", plain.replace("value\n", "value\n,-,°C\n").into()),
        ("a last line without values", format!("{plain}End of data\n\n").into()),
        ("joined files", format!("ts,name,value\n{one}ts,name,value\n{two}").into()),
    ];
    for (what, file) in &files {
        for options in [open(), with_header()] {
            assert_eq!(rows(&options, &readings(), file), ROWS, "{what}, header {}", options.header);
        }
    }
    // Without a header, the dialect is detected from the values.
    for file in [
        format!("{one}{two}"),
        german.into(),
        format!("{one}{two}").replace(',', "\t"),
        format!("{one}{two}").replace('\n', ",\n"),
    ] {
        assert_eq!(rows(&open(), &readings(), &file), ROWS, "{file}");
    }
}

#[test]
fn detected_dialect_is_noted_but_plain_file_is_not() {
    let notes = |options: &CsvOptions, text: &str| read(options, &readings(), text.as_bytes()).expect(text).1;
    assert_eq!(notes(&open(), "2026-03-14 06:59:00,Inlet,21.5\n"), Vec::<String>::new());
    assert_eq!(notes(&with_header(), "name,ts,value\nInlet,2026-03-14 06:59:00,21.5\n"), Vec::<String>::new());
    let found = notes(&with_header(), "Zeit;Ort;Wert\n2026-03-14 06:59:00;Inlet;21,5\n\nEnde;;\n").join("\n");
    for part in ["(Zeit, Ort, Wert)", "by position, as ts, name, value", "';'", "decimal comma", "\"Ende;;\""] {
        assert!(found.contains(part), "{part} is not in {found}");
    }
    let found = notes(&open(), "Report\nts,name,value\n2026-03-14 06:59:00,Inlet,21.5\n").join("\n");
    assert!(found.contains("'csv.header' = 'false'") && found.contains("a line above the header"), "{found}");
}

#[test]
fn what_is_ambiguous_or_missing_is_refused_with_its_cause() {
    let row = "2026-03-14 06:59:00";
    for (options, text, expected) in [
        (
            with_header(),
            format!("ts,name,temp\n{row},Inlet,21.5\n"),
            "line 1: expected the header ts,name,value, found ts,name,temp",
        ),
        (with_header(), format!("{row},Inlet,21.5\n"), "line 1: expected the header ts,name,value, found 2026"),
        (
            with_header(),
            format!("ts,name,Value (C),Value (F)\n{row},Inlet,21.5,70\n"),
            "column \"value\" could be \"Value (C)\" or \"Value (F)\"",
        ),
        (
            CsvOptions { delimiter: b';', reading: STRICT, ..with_header() },
            format!("ts,name,value\n{row},Inlet,21.5\n"),
            "its fields are separated by ',', and 'csv.field-delimiter' is ';'",
        ),
        (
            open(),
            format!("{row};Inlet;1,234\n"),
            "found \"1,234\"; the number's separator may be a decimal or a thousands separator: set 'csv.decimal-separator'",
        ),
        (open(), format!("{row};a;2.5\n{row};b;1,5\n{row};c;1,234\n"), "'csv.decimal-separator'"),
        (
            open(),
            format!("Zeit,Ort,Wert\n{row},Inlet,21.5\n"),
            "found \"Zeit\"; if this line is a header, set 'csv.header' to 'true'",
        ),
        (
            open(),
            format!("{row},Inlet,n/a\n"),
            "found \"n/a\"; if this text means NULL, set 'csv.null-literal' to 'n/a'",
        ),
        (open(), format!("{row},Inlet,about 21\n"), "line 1: column \"value\": expected a number, found \"about 21\""),
        (
            open(),
            format!("{row},Inlet,21.5\nPaused,,21.5\n"),
            "line 2: column \"ts\": expected a timestamp, found \"Paused\"",
        ),
        (open(), format!("{row},Inlet,21.5\n2026-03-14 07:0"), "line 2: expected 3 columns, found 1"),
    ] {
        let found = refusal(&options, &readings(), &text);
        assert!(found.contains(expected), "{text}: {found}");
    }
}

#[test]
fn one_unambiguous_date_sets_the_order_of_all() {
    let read_dates = |dates: [&str; 2]| {
        let text: String = dates.iter().map(|date| format!("{date} 06:59:00;1,5\n")).collect();
        let schema = table(&[("ts", DataType::Timestamp(TimestampUnit::Milli)), ("value", DataType::Float64)]);
        read(&open(), &schema, text.as_bytes())
    };
    let (rows, notes) = read_dates(["02/01/2026", "31/01/2026"]).expect("the day is first");
    assert_eq!(rows, ["2026-01-02T06:59:00|1.5", "2026-01-31T06:59:00|1.5"]);
    assert!(notes.contains(&"dates have the day first".to_string()), "{notes:?}");
    assert_eq!(read_dates(["02/01/2026", "01/31/2026"]).expect("the month is first").0[0], "2026-02-01T06:59:00|1.5");
    let error = read_dates(["02/01/2026", "03/01/2026"]).expect_err("either");
    assert!(error.contains("'csv.date-order'"), "{error}");
}

#[test]
fn letters_of_an_unknown_code_page_are_refused_and_its_signs_are_read() {
    let file = |text: &str| text.chars().map(|c| c as u8).collect::<Vec<_>>();
    let signs = file("ts,name,\"value [°C]\"\n2026-03-14 06:59:00,5 m³/h,21.5\n");
    assert_eq!(rows(&with_header(), &readings(), signs), ["2026-03-14T06:59:00|5 m³/h|21.5"]);
    let letters = file("ts,name,value\n2026-03-14 06:59:00,Müller,21.5\n");
    let error = read(&with_header(), &readings(), &letters).expect_err("letters");
    assert!(error.contains("expected UTF-8") && error.contains("'csv.charset'"), "{error}");
    let mut known = with_header();
    known.reading.charset = TextCharset::Windows1252;
    assert_eq!(rows(&known, &readings(), letters), ["2026-03-14T06:59:00|Müller|21.5"]);
}

#[test]
fn lines_may_be_skipped_and_the_decimal_separator_be_set() {
    let mut options = open();
    options.reading.skip_lines = 2;
    options.reading.decimal = Some(DecimalMark::Comma);
    let text =
        "2026-01-01 00:00:00;no;row\nneither\n2026-03-14 06:59:00;Inlet;1,234\n2026-03-14 07:00:00;Outlet;1.234\n";
    assert_eq!(
        rows(&options, &readings(), text),
        ["2026-03-14T06:59:00|Inlet|1.234", "2026-03-14T07:00:00|Outlet|1234.0"]
    );
}

#[test]
fn nulls_are_read_in_quotes_where_no_text_can_be() {
    let schema = table(&[("s", DataType::String), ("n", DataType::Int64)]);
    let options = CsvOptions { null_literal: Some("NULL".into()), ..open() };
    assert_eq!(
        rows(&options, &schema, "\"NULL\",\"NULL\"\nNULL,NULL\na, \n\"\",\"\"\n"),
        ["NULL|NULL", "NULL|NULL", "a|NULL", "|NULL"]
    );
    let single = table(&[("n", DataType::Int64)]);
    assert_eq!(rows(&open(), &single, "n\n1\n\"\"\n\n3\n"), ["1", "NULL", "3"]);
}

#[test]
fn all_string_table_has_a_header_only_in_its_first_line() {
    let schema = table(&[("name", DataType::String), ("city", DataType::String)]);
    assert_eq!(rows(&open(), &schema, "Name,City\na,b\n"), ["a|b"]);
    assert_eq!(rows(&open(), &schema, "a,b\nname,city\n"), ["a|b", "name|city"]);
    let never = CsvOptions { reading: CsvReadOptions { find_header: false, ..open().reading }, ..open() };
    assert_eq!(rows(&never, &schema, "name,city\na,b\n"), ["name|city", "a|b"]);
}

#[test]
fn growing_file_is_detected_by_its_first_complete_lines() {
    let decoder = |options: CsvOptions| decoder(&TableFormat::Csv(options), &readings()).expect("columns of text");
    let examine = |options: &CsvOptions, text: &str| {
        decoder(options.clone()).examine(FileHead { bytes: text.as_bytes(), whole: false, last: false })
    };
    for text in ["", "\u{feff}", "ts,na", "Report of March\n", "Zeit;Ort;Wert\n"] {
        assert!(matches!(examine(&with_header(), text), Ok(None)), "{text:?}");
    }
    let form = examine(&with_header(), "ts,name,value\n").expect("a header").expect("whole");
    assert_eq!(form.preamble, 14);
    assert!(examine(&with_header(), "2026-03-14 06:59:00,Inlet,21.5\n").is_err(), "a row is no header");
    assert_eq!(examine(&open(), "2026-03-14 06:59:00,Inlet,21.5\n").expect("a row").expect("whole").preamble, 0);
}

#[test]
fn number_after_the_head_sets_the_separator_of_later_ones() {
    let schema = table(&[("n", DataType::Int64), ("v", DataType::Float64)]);
    let mut decoder = decoder(&TableFormat::Csv(with_header()), &schema).expect("numbers");
    let form = decoder.examine(FileHead { bytes: b"n;v\n1;20\n", whole: false, last: false });
    let form = Arc::new(form.expect("a header").expect("whole"));
    let mut values = Vec::new();
    for (offset, text) in [(4, "1;20\n2;20,5\n3;1.250\n"), (26, "4;2.500\n")] {
        decoder.begin(&form, DecodeStartPosition { offset, ..DecodeStartPosition::default() });
        assert!(matches!(decoder.decode(text.as_bytes(), false).stop, DecodeStopReason::Input));
        values.extend(texts(&decoder.take().expect("rows")));
    }
    assert_eq!(values, ["1|20.0", "2|20.5", "3|1250.0", "4|2500.0"]);
}

#[test]
fn a_message_is_exactly_one_record_without_a_header() {
    let schema = table(&[("n", DataType::Int64), ("s", DataType::String)]);
    let mut decoder = CsvDecoder::new(&schema, &CsvOptions { reading: STRICT, header: true, ..open() }).expect("valid");
    decoder.options.on_error = OnError::Skip;
    let mut decode = |text: &str| {
        let rows = decoder.rows();
        let decoded = decoder.decode_record(text.as_bytes(), &mut NulledFieldErrors::default());
        assert_eq!(decoder.rows() - rows, decoded.is_ok() as usize, "a bad message leaves nothing");
        decoded.map_err(|error| error.to_string())
    };
    for text in ["1,a", "2,b\n", "3,\"two\nlines\"\r\n", ","] {
        assert_eq!(decode(text), Ok(1), "{text:?}");
    }
    for (text, expected) in [
        ("4,a\n5,b", "expected one record, found more after its line end"),
        ("x,a", "column \"n\": expected"),
        ("6", "expected 2 columns, found 1"),
        ("7,\"a", "a quoted field is never closed"),
    ] {
        let error = decode(text).expect_err(text);
        assert!(error.contains(expected), "{text:?}: {error}");
    }
    assert_eq!(decoder.take().expect("columns").num_rows(), 4);
}

#[test]
fn delimiter_and_encoding_of_messages_are_detected() {
    let schema = table(&[("n", DataType::Int64), ("v", DataType::Float64)]);
    for on_error in [OnError::Fail, OnError::Null] {
        let mut decoder = decoder(&TableFormat::Csv(CsvOptions { on_error, ..open() }), &schema).expect("numbers");
        let utf16: Vec<u8> = "\u{feff}5;5,5".encode_utf16().flat_map(u16::to_be_bytes).collect();
        for payload in [&b"1,1.5"[..], b"2;2,5", b"3\t3.5", b"\xef\xbb\xbf4,4.5", &utf16] {
            let mut nulled = NulledFieldErrors::default();
            assert_eq!(decoder.decode_record(payload, &mut nulled), Ok(1), "{payload:?}");
            assert_eq!(nulled.fields, 0, "{payload:?}");
        }
        let batch = decoder.take().expect("rows");
        let numbers: Vec<_> = batch.column(0).as_primitive::<Int64Type>().values().to_vec();
        let values: Vec<_> = batch.column(1).as_primitive::<Float64Type>().values().to_vec();
        assert_eq!((numbers, values), (vec![1, 2, 3, 4, 5], vec![1.5, 2.5, 3.5, 4.5, 5.5]));
    }
}

/// One CSV dialect in which the test table can be saved.
struct Dialect {
    delimiter: char,
    quote_all: bool,
    line_end: &'static str,
    comma: bool,
    grouped: bool,
    utf16: Option<bool>,
    mark: bool,
    titles: usize,
    order: Vec<usize>,
    footer: bool,
}

impl Dialect {
    fn any(rng: &mut SmallRng) -> Dialect {
        let delimiter = [',', ';', '\t', '|'][rng.random_range(0..4)];
        // Choose which columns the generated CSV file has, and in which order; the last column, a remark, may be omitted.
        let mut order = vec![0, 1, 2, 3, 4];
        order.truncate(rng.random_range(4..=5));
        order.shuffle(rng);
        let quote_all = rng.random_bool(0.3);
        let utf16 = rng.random_bool(0.3).then(|| rng.random_bool(0.5));
        Dialect {
            delimiter,
            quote_all,
            line_end: ["\n", "\r\n"][rng.random_range(0..2)],
            comma: (delimiter != ',' || quote_all) && rng.random_bool(0.5),
            grouped: rng.random_bool(0.3),
            utf16,
            mark: rng.random_bool(0.5),
            titles: rng.random_range(0..3),
            order,
            footer: rng.random_bool(0.3),
        }
    }

    fn number(&self, value: f64) -> String {
        let text = format!("{:.2}", value.abs());
        let (whole, fraction) = text.split_once('.').expect("two places");
        let (group, mark) = if self.comma { ('.', ',') } else { (',', '.') };
        let mut grouped = String::new();
        for (at, digit) in whole.chars().enumerate() {
            if self.grouped && at > 0 && (whole.len() - at) % 3 == 0 {
                grouped.push(group);
            }
            grouped.push(digit);
        }
        format!("{}{grouped}{mark}{fraction}", if value < 0.0 { "-" } else { "" })
    }

    fn line(&self, cells: [String; 5]) -> String {
        let quoted = |text: &String| {
            let needs = self.quote_all || text.contains([self.delimiter, '"', '\n']);
            if needs { format!("\"{}\"", text.replace('"', "\"\"")) } else { text.clone() }
        };
        let cells: Vec<_> = self.order.iter().map(|at| quoted(&cells[*at])).collect();
        cells.join(&self.delimiter.to_string()) + self.line_end
    }

    fn bytes(&self, text: &str) -> Vec<u8> {
        let text = format!("{}{text}", if self.mark { "\u{feff}" } else { "" });
        match self.utf16 {
            None => text.into_bytes(),
            Some(false) => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            Some(true) => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        }
    }
}

#[test]
fn a_table_reads_the_same_in_every_dialect_and_from_every_position() {
    let schema = table(&[
        ("id", DataType::Int64),
        ("ts", DataType::Timestamp(TimestampUnit::Milli)),
        ("name", DataType::String),
        ("value", DataType::Float64),
    ]);
    for seed in 0..400 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dialect = Dialect::any(&mut rng);
        let names = ["ID", "ts", " Name ", "Value [°C]", "remark"].map(String::from);
        let mut text: String = (0..dialect.titles).map(|n| format!("Title {n}{}", dialect.line_end)).collect();
        text += &dialect.line(names);
        let mut expected = Vec::new();
        for id in 0..rng.random_range(1..40) {
            let name: String =
                (0..rng.random_range(1..6)).map(|_| ['a', 'Ä', ',', ';', '"', '😀'][rng.random_range(0..6)]).collect();
            let value = f64::from(rng.random_range(-3_000_000..3_000_000)) / 100.0;
            let minute = rng.random_range(10..60);
            text += &dialect.line([
                id.to_string(),
                format!("2026-03-14 06:{minute}:00"),
                name.clone(),
                dialect.number(value),
                "x".into(),
            ]);
            expected.push(format!("{id}|2026-03-14T06:{minute}:00|{name}|{value:?}"));
        }
        let typed_first = dialect.order[0] < 2 || dialect.order[0] == 3;
        if dialect.footer && typed_first {
            text += "End of data";
        }
        let file = dialect.bytes(&text);
        let shown = || format!("seed {seed}: {text}");

        // Feed the file in pieces of random length, and sometimes continue with a new decoder, as after a restore.
        let options = CsvOptions { header: rng.random_bool(0.5), ..open() };
        let new = || decoder(&TableFormat::Csv(options.clone()), &schema).expect("columns of text");
        let mut reader = new();
        let form = reader
            .examine(FileHead { bytes: &file, whole: true, last: true })
            .unwrap_or_else(|e| panic!("{e}: {}", shown()));
        let form = Arc::new(form.expect("the whole file"));
        reader.begin(&form, DecodeStartPosition::default());
        let (mut at, mut end, mut found) = (0, 0, Vec::new());
        while at < file.len() {
            end = (end + rng.random_range(1..60)).min(file.len());
            let decoded = reader.decode(&file[at..end], end == file.len());
            if let DecodeStopReason::Bad(error) = decoded.stop {
                panic!("{error}: {}", shown());
            }
            at += decoded.consumed;
            found.extend(texts(&reader.take().expect("rows")));
            if rng.random_bool(0.2) {
                reader = new();
                reader.begin(&form, DecodeStartPosition { offset: at as u64, ..DecodeStartPosition::default() });
            }
        }
        assert_eq!(found, expected, "{}", shown());
    }
}

#[test]
fn day_numbers_that_are_read_as_milliseconds_are_reported() {
    for (unit, text, is_reported) in [
        (None, "46095,a,1\n46096,b,2\n,c,3\n", true),
        (None, "46095,a,1\n46096.5,b,2\n", false),
        (None, "46095,a,1\n1000,b,2\n", false),
        (Some(ef_proto::connector::EpochUnit::Millis), "46095,a,1\n", false),
    ] {
        let mut options = open();
        options.spelling.epoch_unit = unit;

        let (_, notes) = read(&options, &readings(), text.as_bytes()).expect(text);
        assert_eq!(notes.concat().contains("`ts` looks like a spreadsheet's day numbers"), is_reported, "{text}");
    }
}
