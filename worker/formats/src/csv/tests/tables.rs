//! Tests files with several tables, and the lines around their headers.

use super::*;

fn lenient(options: CsvOptions) -> CsvOptions {
    CsvOptions { on_error: OnError::Null, ..options }
}

#[test]
fn columns_follow_the_newest_header() {
    let (one, two) = (ROWS[0], ROWS[1]);
    let first = "ts,name,value\n2026-03-14 06:59:00,Inlet,21.5\n";
    for (what, rest) in [
        ("another order", "value,ts,name\n1234.25,2026-03-14 07:00:00,Outlet\n"),
        ("a column more", "\n,ts,hall,name,value\n,2026-03-14 07:00:00,Hall 2,Outlet,1234.25\n"),
        ("annotations above", "\n#group,,\n#default,mean,\nvalue,ts,name\n1234.25,2026-03-14 07:00:00,Outlet\n"),
        (
            "comments and a title above",
            "\n#datatype,double,string\nSensor 2\nvalue,name,ts\n1234.25,Outlet,2026-03-14 07:00:00\n",
        ),
        (
            "a title without a blank line",
            "\"TOA5\",\"CR1000\",\"12\"\nts,value,name\n2026-03-14 07:00:00,1234.25,Outlet\n",
        ),
        ("units and kinds below", "value,name,ts\nmm,,TS\nAvg,,\n1234.25,Outlet,2026-03-14 07:00:00\n"),
        ("a file with other marks", "\u{feff}Name;TS;Value [°C]\r\nOutlet;2026-03-14 07:00:00;1.234,25\r\n"),
        ("a table without rows before it", "name,value,ts\nvalue,ts,name\n1234.25,2026-03-14 07:00:00,Outlet\n"),
        ("the same header with its units", "ts,name,value\n,,°C\n2026-03-14 07:00:00,Outlet,1234.25\n"),
    ] {
        for options in [open(), with_header(), lenient(open()), lenient(with_header())] {
            assert_eq!(rows(&options, &readings(), format!("{first}{rest}")), [one, two], "{what}");
        }
    }
    // A file may begin with rows and have a header later.
    let headless = "2026-03-14 06:59:00,Inlet,21.5\nvalue,ts,name\n1234.25,2026-03-14 07:00:00,Outlet\n";
    assert_eq!(rows(&open(), &readings(), headless), ROWS);
}

#[test]
fn a_header_has_the_names_that_the_one_before_it_had() {
    let text = "Zeit;Ort;Wert\n2026-03-14 06:59:00;Inlet;21,5\n\nOrt;Zeit;Wert\nOutlet;2026-03-14 07:00:00;1234,25\n";
    assert_eq!(rows(&with_header(), &readings(), text), ROWS);
}

#[test]
fn a_header_without_a_column_gives_it_no_other_values() {
    let text = "ts,name,value\n2026-03-14 06:59:00,Inlet,21.5\nts,name,pressure\n2026-03-14 07:00:00,Outlet,7\n";
    let error = refusal(&with_header(), &readings(), text);
    for part in ["line 4", "column \"value\"", "missing in the header above", "ts,name,pressure"] {
        assert!(error.contains(part), "{part} is not in {error}");
    }
    let found =
        rows(&lenient(with_header()), &readings(), format!("{text}ts,name,value\n2026-03-14 08:00:00,Outlet,8\n"));
    assert_eq!(found.len(), 4, "{found:?}");
    assert!(found[0].starts_with("! line 4: column \"value\": the field is missing"), "{found:?}");
    assert_eq!(found[1..], [ROWS[0], "2026-03-14T07:00:00|Outlet|NULL", "2026-03-14T08:00:00|Outlet|8.0"]);
    // This header has none of the table's columns.
    let text = "ts,name,value\n2026-03-14 06:59:00,Inlet,21.5\n\nerror,reference\nnot all was found,897\n";
    let error = refusal(&lenient(with_header()), &readings(), text);
    assert!(error.contains("missing in the header above this row, which is error,reference"), "{error}");
    let schema = table(&[("value", DataType::Float64), ("ts", DataType::Timestamp(TimestampUnit::Milli))]);
    let text = ",x,ts,value\n,,2026-03-14 06:59:00,21.5\n\nerror,reference\nout of memory,897\n";
    assert!(refusal(&open(), &schema, text).contains("which is error,reference"));
    let text = ",x,ts,value\n,,2026-03-14 06:59:00,21.5\n\n#default,mean,,\n,ts,value,x\n,2026-03-14 07:00:00,7,\n";
    assert_eq!(rows(&open(), &schema, text), ["21.5|2026-03-14T06:59:00", "7.0|2026-03-14T07:00:00"]);
    let text = "ts,value\n2026-03-14 06:59:00,21.5 °C\n";
    assert!(refusal(&open(), &schema, text).contains("a unit may change from row to row"));
}

#[test]
fn what_only_resembles_a_header_is_a_bad_row() {
    for bad in ["Inlet,Outlet,off", "2026-03-14 07:00:00,value,off", "name,off,off", "n/a,name,n/a"] {
        let text =
            format!("ts,name,value\n2026-03-14 06:59:00,Inlet,21.5\n{bad}\n2026-03-14 07:00:00,Outlet,1234.25\n");
        assert!(refusal(&with_header(), &readings(), &text).starts_with("line 3: "), "{bad}");
        let found = rows(&lenient(with_header()), &readings(), &text);
        assert_eq!(found.last().map(String::as_str), Some(ROWS[1]), "{bad}: {found:?}");
        // A bad row before a second CSV header must be reported, not skipped as that table's title.
        let text = format!("ts,name,value\n2026-03-14 06:59:00,Inlet,21.5\n{bad}\nvalue,ts,name\n");
        assert!(refusal(&with_header(), &readings(), &text).starts_with("line 3: "), "{bad}");
    }
}

#[test]
fn all_string_table_needs_all_names_for_a_header() {
    let schema = table(&[("name", DataType::String), ("city", DataType::String)]);
    let text = "name,city\nnora,celle\ncity,since,name\nulm,2026,ada\nname,since,city\ncity,2027,bonn\n";
    for options in [open(), with_header()] {
        assert_eq!(rows(&options, &schema, text), ["nora|celle", "ada|ulm", "city|bonn"]);
    }
}

#[test]
fn a_title_that_could_be_a_row_hides_no_header() {
    let schema = table(&[("No", DataType::String), ("Day", DataType::Float64), ("Temp", DataType::Float64)]);
    let text = "Alarm limits;2,0;8,0\nNo;Day;Temp\n1;1;21,5\n2;1;22,5\n";
    for options in [open(), with_header()] {
        assert_eq!(rows(&options, &schema, text), ["1|1.0|21.5", "2|1.0|22.5"], "header {}", options.header);
    }
    // The line above this CSV header resembles the rows below it, so it must be read as a row, not skipped as a title.
    let text = "7;1;20,5\nNo;Temp;Day\n1;21,5;1\n";
    assert_eq!(rows(&open(), &schema, text), ["7|1.0|20.5", "1|1.0|21.5"]);
}

#[test]
fn four_header_lines_of_a_logger_are_not_rows() {
    let schema = table(&[
        ("TIMESTAMP", DataType::Timestamp(TimestampUnit::Milli)),
        ("RECORD", DataType::Int64),
        ("AirTC_Avg", DataType::Float64),
        ("Site", DataType::String),
    ]);
    let heading = "\"TOA5\",\"CR1000\",\"CR1000\",\"1234\",\"Std.27\",\"CPU:p.CR1\",\"567\",\"Hourly\"\n\
                   \"TIMESTAMP\",\"RECORD\",\"Batt_V_Min\",\"AirTC_Avg\",\"Site\"\n\
                   \"TS\",\"RN\",\"Volts\",\"Deg C\",\"\"\n\"\",\"\",\"Min\",\"Avg\",\"Smp\"\n";
    let row = |n: i32, value: &str| format!("\"2026-03-14 07:0{n}:00\",{n},12.6,{value},\"A\"\n");
    let text = format!("{heading}{}{}{heading}{}", row(1, "21.5"), row(2, "\"NaN\""), row(3, "NaN"));
    let options = |null: Option<&str>| CsvOptions { null_literal: null.map(String::from), ..with_header() };
    let expected = |none: &str| {
        ["1|21.5", &format!("2|{none}"), &format!("3|{none}")]
            .map(|row| format!("2026-03-14T07:0{}:00|{row}|A", &row[..1]))
    };
    assert_eq!(rows(&options(None), &schema, &text), expected("NaN"));
    assert_eq!(rows(&options(Some("NaN")), &schema, &text), expected("NULL"));
    // In a growing file, each line must be classified as row, title or header without seeing the lines after it.
    let mut decoder = decoder(&TableFormat::Csv(options(Some("NaN"))), &schema).expect("columns of text");
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let head: String = lines[..2].concat();
    let form = decoder.examine(FileHead { bytes: head.as_bytes(), whole: false, last: false });
    let form = Arc::new(form.expect("a header").expect("whole"));
    let (mut offset, mut layout, mut found) = (head.len() as u64, None, Vec::new());
    for line in &lines[2..] {
        decoder.begin(&form, DecodeStartPosition { offset, layout: layout.as_ref(), grows: true });
        let decoded = decoder.decode(line.as_bytes(), false);
        if !line.contains("TOA5") {
            assert!(matches!(decoded.stop, DecodeStopReason::Input), "{line}: {:?}", decoded.stop);
        }
        layout = decoder.changed_layout().or(layout);
        offset += decoded.consumed as u64;
        found.extend(texts(&decoder.take().expect("rows")));
    }
    assert_eq!(found, expected("NULL"));
}

#[test]
fn a_message_may_be_a_small_file_with_a_header() {
    for on_error in [OnError::Fail, OnError::Null] {
        let mut decoder =
            decoder(&TableFormat::Csv(CsvOptions { on_error, ..open() }), &readings()).expect("columns of text");
        let mut nulled = NulledFieldErrors::default();
        for (payload, made) in [
            ("2026-03-14 06:59:00,Inlet,21.5", 1),
            ("ts,name,value\n", 0),
            ("Value [°C];TS;Name\r\n21,5;2026-03-14 06:59:00;Inlet\r\n1.234,25;2026-03-14 07:00:00;Outlet\r\n", 2),
            ("2026-03-14 07:00:00,Outlet,1234.25", 1),
        ] {
            assert_eq!(decoder.decode_record(payload.as_bytes(), &mut nulled), Ok(made), "{payload}");
        }
        assert_eq!(nulled.fields, 0);
        for (payload, expected) in [
            ("value,ts,name", "in another order"),
            ("ts,name,value\n2026-03-14 06:59:00,Inlet,21.5\nTotal,x", "expected 3 columns, found 2"),
        ] {
            if on_error == OnError::Fail {
                let error = decoder.decode_record(payload.as_bytes(), &mut nulled).expect_err(payload);
                assert!(error.to_string().contains(expected), "{error}");
            }
        }
        assert_eq!(texts(&decoder.take().expect("rows")), [ROWS[0], ROWS[0], ROWS[1], ROWS[1]]);
    }
}

/// The CSV dialect and column order of one of several tables in a test file.
struct Layout {
    names: Vec<&'static str>,
    above: &'static str,
    below: bool,
}

impl Layout {
    fn any(rng: &mut SmallRng) -> Layout {
        let mut names = vec!["ts", "name", "value", "twin", "remark"];
        names.truncate(rng.random_range(4..=5));
        names.shuffle(rng);
        let above =
            ["", "", "\n", "\n\n", "Sensor 2\n", "\nSensor 2;;\n", "\n# a comment\n", "\n;;\n"][rng.random_range(0..8)];
        Layout { names, above, below: rng.random_bool(0.2) }
    }

    fn line(&self, cell: impl Fn(&str) -> String) -> String {
        self.names.iter().map(|name| cell(name)).collect::<Vec<_>>().join(";") + "\n"
    }
}

#[test]
fn tables_in_random_layouts_are_read_back_from_every_position() {
    let columns =
        [("value", DataType::Float64), ("name", DataType::String), ("ts", DataType::Timestamp(TimestampUnit::Milli))];
    let schema = table(&columns);
    for seed in 0..400 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let options = CsvOptions { comments: true, header: rng.random_bool(0.5), ..open() };
        let options = if rng.random_bool(0.5) { lenient(options) } else { options };
        let (mut text, mut expected, mut id) = (String::new(), Vec::new(), 0);
        for number in 0..rng.random_range(1..6) {
            let layout = Layout::any(&mut rng);
            text += if number == 0 { "" } else { layout.above };
            text += &layout.line(|name| if name == "value" { "Value [°C]".into() } else { name.to_uppercase() });
            if layout.below {
                text += &layout.line(|name| if name == "value" { "°C".into() } else { String::new() });
            }
            for _ in 0..rng.random_range(0..9) {
                id += 1;
                text += &layout.line(|name| match name {
                    "ts" => format!("2026-03-14 06:{}:00", 10 + id % 50),
                    "name" => format!("n{id}"),
                    "value" => format!("{id},5"),
                    "twin" => format!("-{id},25"),
                    _ => "x".into(),
                });
                expected.push(format!("{id}.5|n{id}|2026-03-14T06:{}:00", 10 + id % 50));
            }
        }
        let file = text.as_bytes();
        let new = || decoder(&TableFormat::Csv(options.clone()), &schema).expect("columns of text");
        let mut reader = new();
        let form = reader.examine(FileHead { bytes: file, whole: true, last: true });
        let form = Arc::new(form.unwrap_or_else(|e| panic!("seed {seed}: {e}: {text}")).expect("the whole file"));
        reader.begin(&form, DecodeStartPosition::default());
        let (mut at, mut end, mut found, mut layout) = (0, 0, Vec::new(), None);
        while at < file.len() {
            end = (end + rng.random_range(1..90)).min(file.len());
            let decoded = reader.decode(&file[at..end], end == file.len());
            assert!(matches!(decoded.stop, DecodeStopReason::Input), "seed {seed}: {:?}: {text}", decoded.stop);
            assert_eq!(decoded.nulled.fields, 0, "seed {seed}: {:?}: {text}", decoded.nulled.first);
            at += decoded.consumed;
            layout = reader.changed_layout().or(layout);
            found.extend(texts(&reader.take().expect("rows")));
            if rng.random_bool(0.2) {
                reader = new();
                let stored = serde_json::to_string(&layout).expect("a layout");
                layout = serde_json::from_str(&stored).expect("the same");
                reader.begin(&form, DecodeStartPosition { offset: at as u64, layout: layout.as_ref(), grows: false });
            }
        }
        assert_eq!(found, expected, "seed {seed}: {text}");
    }
}
