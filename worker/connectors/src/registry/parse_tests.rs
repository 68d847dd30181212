//! Tests of WITH options: accepted values and error messages.

use ef_proto::connector::{
    CommonTableOptions, FileCompression, FilesystemSourceOptions, OptionError, SinkConnector, SourceConnector,
    TableFormat, TableOptions,
};
use ef_proto::connector::{DatagenField, DateOrder, EpochUnit, OnError, TimeParseOptions, TimestampFormat};
use ef_proto::placement::{PlacementConstraint, SiteSelector, Tier};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};

fn options(pairs: &[(&str, &str)]) -> TableOptions {
    TableOptions::new("t", pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect())
}

fn schema() -> Schema {
    Schema::new(vec![
        Field::new("id", DataType::Int64, true),
        Field::new("name", DataType::String, true),
        Field::new("ts", DataType::Timestamp(TimestampUnit::Milli), true),
    ])
}

/// Parses a source table: the connector and the common options, with no options left over.
fn source(pairs: &[(&str, &str)]) -> Result<(SourceConnector, Option<TableFormat>, CommonTableOptions), OptionError> {
    let mut options = options(pairs);
    let (connector, format) = crate::testing::parse_source(&mut options, &schema())?;
    let common = CommonTableOptions::parse(&mut options)?;
    options.finish()?;
    Ok((connector, format, common))
}

fn sink(pairs: &[(&str, &str)], changelog: bool) -> Result<(SinkConnector, Option<TableFormat>), OptionError> {
    let mut options = options(pairs);
    let parsed = crate::testing::parse_sink(&mut options, &schema(), &[], changelog)?;
    CommonTableOptions::parse(&mut options)?;
    options.finish()?;
    Ok(parsed)
}

#[test]
fn a_filesystem_source_takes_flinks_options() {
    let (connector, format, common) = source(&[
        ("connector", "filesystem"),
        ("path", "file:///data/in"),
        ("format", "json"),
        ("source.monitor-interval", "5 s"),
        ("source.split-size", "4mb"),
        ("compression", "gzip"),
        ("source.on-truncated-archive", "keep-rows"),
        ("json.timestamp-format.standard", "ISO-8601"),
        ("json.fail-on-missing-field", "false"),
        ("error.table", "dead"),
        ("late.table", "late"),
        ("scan.watermark.idle-timeout", "10 s"),
        ("scan.watermark.emit.strategy", "on-event"),
        ("scan.watermark.emit.on-event.gap", "5"),
        ("scan.parallelism", "3"),
        ("sink.rolling-policy.file-size", "1 mb"),
    ])
    .expect("all options are known");
    let expected = FilesystemSourceOptions {
        path: "/data/in".into(),
        monitor_interval_ms: Some(5_000),
        compression: FileCompression::Gzip,
        split_bytes: 4 << 20,
        keep_truncated: Some(true),
    };
    assert_eq!(connector, SourceConnector::Filesystem(expected));
    let Some(TableFormat::Json(json)) = format else { panic!("json expected") };
    assert_eq!(json.timestamps, TimestampFormat::Iso8601);
    assert_eq!(json.on_error, OnError::Skip, "an error table means skipping");
    assert_eq!(common.error_table.as_deref(), Some("dead"));
    assert_eq!(common.late_table.as_deref(), Some("late"));
    assert_eq!(common.idle_timeout_ms, Some(10_000));
    assert_eq!(common.max_ahead_ms, Some(86_400_000));
    assert_eq!(common.parallelism, Some(3));
}

#[test]
fn flinks_options_of_a_source_have_flinks_values() {
    for (key, value, expected) in [
        ("scan.watermark.emit.strategy", "always", "expected 'on-event' or 'on-periodic'"),
        ("scan.watermark.emit.on-event.gap", "0", "expected an integer greater than 0"),
        ("scan.parallelism", "0", "expected an integer greater than 0"),
        ("scan.parallelism", "many", "expected an integer greater than 0"),
    ] {
        let error = source(&[("connector", "filesystem"), ("path", "x"), ("format", "json"), (key, value)]);
        let error = error.expect_err(expected).message;
        assert!(error.contains(expected) && error.contains(key), "{error}");
    }
    for strategy in ["on-event", "ON_PERIODIC"] {
        let options = [("connector", "filesystem"), ("path", "x"), ("format", "json")];
        source(&[&options[..], &[("scan.watermark.emit.strategy", strategy)]].concat()).expect("a strategy of Flink");
    }
}

#[test]
fn ignored_parse_errors_null_fields_unless_an_error_table_wants_the_rows() {
    for (format, key) in [("json", "json.ignore-parse-errors"), ("csv", "csv.ignore-parse-errors")] {
        let mut options = vec![("connector", "filesystem"), ("path", "x"), ("format", format), (key, "true")];
        for expected in [OnError::Null, OnError::Skip] {
            let found = match source(&options).expect("known options").1 {
                Some(TableFormat::Json(json)) => json.on_error,
                Some(TableFormat::Csv(csv)) => csv.on_error,
                other => panic!("{other:?}"),
            };
            assert_eq!(found, expected, "{options:?}");
            options.push(("error.table", "dead"));
        }
    }
}

#[test]
fn an_error_names_the_key_what_was_found_and_what_would_be_accepted() {
    let fs = [("connector", "filesystem"), ("path", "x"), ("format", "csv")];
    let with = |key, value| [&fs[..], &[(key, value)]].concat();
    for (pairs, key, message) in [
        (vec![], "connector", "table `t`: option 'connector' is missing, expected SOURCES (for a table that is read)"),
        (
            vec![("connector", "pulsar")],
            "connector",
            "table `t`: option 'connector': found 'pulsar', expected SOURCES (for a table that is read)",
        ),
        (
            vec![("connector", "filesystem"), ("format", "csv")],
            "path",
            "table `t`: option 'path' is missing, expected a file, a directory or a glob",
        ),
        (
            with("csv.allow-comment", "true"),
            "csv.allow-comment",
            "table `t`: unknown option 'csv.allow-comment', did you mean 'csv.allow-comments'",
        ),
        (
            with("csv.header", "yes"),
            "csv.header",
            "table `t`: option 'csv.header': found 'yes', expected 'true' or 'false'",
        ),
        (
            with("csv.field-delimiter", "||"),
            "csv.field-delimiter",
            "table `t`: option 'csv.field-delimiter': found '||', expected one ASCII character, or '\\t'",
        ),
        (
            with("source.monitor-interval", "soon"),
            "source.monitor-interval",
            "table `t`: option 'source.monitor-interval': found 'soon', expected a duration of at least 1 ms like '500 ms', '5 s'",
        ),
        (
            vec![("connector", "datagen"), ("fields.idd.min", "1")],
            "fields.idd.min",
            "table `t`: unknown option 'fields.idd.min', did you mean 'fields.id.min' or 'fields.id.kind' or 'fields.id.max'",
        ),
        (
            vec![("connector", "datagen"), ("fields.id.min", "5"), ("fields.id.max", "4")],
            "fields.id.min",
            "table `t`: option 'fields.id.min' is greater than 'fields.id.max', but must be less than or equal to that option",
        ),
        (
            vec![("connector", "datagen"), ("tier", "moon")],
            "tier",
            "table `t`: option 'tier': found 'moon', expected 'device', 'gateway', 'regional' or 'cloud'",
        ),
        (
            vec![("connector", "datagen"), ("site.selector", "plant")],
            "site.selector",
            "table `t`: option 'site.selector': found 'plant', expected labels with their values like 'plant=a,line=*'",
        ),
        (
            vec![("connector", "nexmark")],
            "connector",
            "table `t`: connector 'nexmark' has no column `id`, expected `event_type`, `person`, `auction`, `bid`",
        ),
    ] {
        let mut names: Vec<_> = crate::names(crate::TableUse::Read).collect();
        let last = names.pop().expect("there are sources");
        let message = message.replace("SOURCES", &format!("'{}' or '{last}'", names.join("', '")));

        let error = source(&pairs).expect_err("not acceptable");
        assert_eq!((error.key.as_str(), error.message), (key, message));
    }
}

#[test]
fn a_changelog_reaches_files_only_as_changelog_json() {
    let json = [("connector", "filesystem"), ("path", "x"), ("format", "json")];
    assert!(sink(&json, false).is_ok());
    assert!(sink(&json, true).expect_err("json has no row kinds").message.contains("use 'changelog-json'"));
    let changelog = [("connector", "filesystem"), ("path", "x"), ("format", "changelog-json")];
    assert!(matches!(sink(&changelog, true), Ok((_, Some(TableFormat::ChangelogJson(_))))));
    assert!(source(&changelog).is_err());
    assert!(matches!(
        sink(&[("connector", "print"), ("print-identifier", "p")], true),
        Ok((SinkConnector::Print { .. }, None))
    ));
    assert!(matches!(sink(&[("connector", "blackhole")], true), Ok((SinkConnector::Blackhole, None))));
}

#[test]
fn datagen_fields_follow_their_columns() {
    let (connector, _, _) = source(&[
        ("connector", "datagen"),
        ("rows-per-second", "100"),
        ("number-of-rows", "1000"),
        ("seed", "7"),
        ("fields.id.kind", "sequence"),
        ("fields.id.start", "1"),
        ("fields.id.end", "500"),
        ("fields.ts.event-time.start", "2026-03-14 00:00:00"),
        ("fields.ts.event-time.step", "250 us"),
        ("fields.ts.event-time.max-disorder", "2 s"),
    ])
    .expect("all options are known");
    let SourceConnector::Datagen(datagen) = &connector else { panic!("datagen expected") };
    assert_eq!(datagen.number_of_rows, Some(500), "the sequence is shorter");
    assert_eq!(
        datagen.fields,
        [
            DatagenField::Sequence { start: 1, end: 500 },
            DatagenField::Text { length: 100, distinct: None, null_rate: 0.0 },
            DatagenField::EventTime { start_ms: Some(1_773_446_400_000), step_us: 250, disorder_ms: 2_000 },
        ]
    );
    let mut pruned = connector.clone();
    pruned.prune(&[2, 0]);
    let SourceConnector::Datagen(pruned) = pruned else { panic!("datagen expected") };
    assert_eq!(pruned.fields, [datagen.fields[2].clone(), datagen.fields[0].clone()]);
}

#[test]
fn csv_characters_and_quoting_are_checked() {
    let fs = [("connector", "filesystem"), ("path", "x"), ("format", "csv")];
    let parse = |more: &[(&str, &str)]| sink(&[&fs[..], more].concat(), false);
    let Ok((_, Some(TableFormat::Csv(csv)))) = parse(&[("csv.field-delimiter", "\\t"), ("csv.null-literal", "n/a")])
    else {
        panic!("csv expected")
    };
    assert_eq!((csv.delimiter, csv.quote, csv.null_literal.as_deref()), (b'\t', Some(b'"'), Some("n/a")));
    let Ok((_, Some(TableFormat::Csv(csv)))) = parse(&[("csv.disable-quote-character", "true")]) else {
        panic!("csv expected")
    };
    assert_eq!(csv.quote, None);
    assert!(parse(&[("csv.disable-quote-character", "true"), ("csv.quote-character", "'")]).is_err());
    assert!(parse(&[("csv.quote-character", ",")]).is_err());
}

#[test]
fn any_table_accepts_placement_options() {
    let place = [("tier", "Gateway"), ("site.selector", "plant=a, line=*")];
    let labels = [("line".to_string(), "*".to_string()), ("plant".to_string(), "a".to_string())];
    let expected = PlacementConstraint { tier: Some(Tier::Gateway), selector: SiteSelector(labels.into()) };
    let files = [("connector", "filesystem"), ("path", "x"), ("format", "json")];
    for connector in [&files[..], &[("connector", "datagen")]] {
        assert_eq!(source(&[connector, &place].concat()).expect("known options").2.constraint, expected);
        assert!(source(connector).expect("known options").2.constraint.is_any());
    }
    for connector in [&files[..], &[("connector", "print")], &[("connector", "blackhole")]] {
        assert!(sink(&[connector, &place].concat(), false).is_ok());
    }
}

#[test]
fn the_spelling_of_times_is_an_option_of_each_format_of_text() {
    for format in ["json", "csv", "debezium-json"] {
        let (order, unit) = (format!("{format}.date-order"), format!("{format}.epoch-unit"));
        let options = [("connector", "filesystem"), ("path", "x"), ("format", format)];
        let spelling = |order_value, unit_value| {
            let all = [&options[..], &[(order.as_str(), order_value), (unit.as_str(), unit_value)]].concat();
            source(&all).map(|(_, format, _)| match format {
                Some(TableFormat::Json(json)) => json.spelling,
                Some(TableFormat::Csv(csv)) => csv.spelling,
                Some(TableFormat::DebeziumJson(debezium)) => debezium.json.spelling,
                other => panic!("{other:?}"),
            })
        };
        let expected =
            TimeParseOptions { date_order: Some(DateOrder::MonthFirst), epoch_unit: Some(EpochUnit::Micros) };
        assert_eq!(spelling("month-first", "us"), Ok(expected));
        let error = spelling("dmy", "us").expect_err("no order");
        assert!(
            error.message.ends_with(&format!("option '{order}': found 'dmy', expected 'day-first' or 'month-first'")),
            "{error}"
        );
        let error = spelling("day-first", "sec").expect_err("no unit");
        assert!(error.message.ends_with("found 'sec', expected 's', 'ms', 'us', 'ns' or 'spreadsheet'"), "{error}");
    }
}

#[test]
fn records_path_is_parsed_into_keys() {
    let file = [("connector", "filesystem"), ("path", "x"), ("format", "json")];
    let records = |path| match source(&[&file[..], &[("json.records", path)]].concat())?.1 {
        Some(TableFormat::Json(json)) => Ok(json.records),
        other => panic!("{other:?}"),
    };
    for (path, keys) in [
        ("$", &[][..]),
        ("$[*]", &[]),
        ("$.*", &["*"]),
        ("$.readings[*]", &["readings"]),
        ("$.plant['line 1'][*].readings", &["plant", "line 1", "readings"]),
    ] {
        assert_eq!(records(path), Ok(keys.iter().map(|key| key.to_string()).collect()), "{path}");
    }
    for path in ["readings", "$.", "$..readings", "$.readings[0]", "$.a*", "$['a"] {
        let error: OptionError = records(path).expect_err(path);
        assert!(
            error.message.ends_with(&format!("found '{path}', expected a path like '$.readings[*]' or '$.*'")),
            "{error}"
        );
    }
    let error =
        sink(&[&file[..], &[("json.records", "$.readings")]].concat(), false).expect_err("rows are written flat");
    assert!(error.message.contains("option 'json.records' is for tables that are read"), "{error}");
}
