//! Tests of message formats: accepted options, and errors at planning time.

use crate::options::{sink, source};
use ef_proto::connector::{OptionError, SchemaRegistryAuth, TableFormat, TableOptions};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};

fn columns(types: &[DataType]) -> Schema {
    let field = |(i, ty): (usize, &DataType)| Field::new(format!("c{i}"), ty.clone(), true);
    Schema::new(types.iter().enumerate().map(field).collect())
}

fn parse(pairs: &[(&str, &str)], schema: &Schema, written: bool) -> Result<TableFormat, OptionError> {
    let mut options = TableOptions::new("t", pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect());
    let format = if written { sink(&mut options, schema, false)? } else { source(&mut options, schema)? };
    options.finish()?;
    Ok(format)
}

#[test]
fn raw_is_one_column() {
    let one = columns(&[DataType::Int32]);
    let Ok(TableFormat::Raw(raw)) =
        parse(&[("format", "raw"), ("raw.endianness", "little-endian"), ("raw.charset", "utf-8")], &one, false)
    else {
        panic!("raw expected")
    };
    assert!(!raw.big_endian && raw.text == Some(false));
    let text = |pairs: &[(&str, &str)]| match parse(&[&[("format", "raw")], pairs].concat(), &one, false) {
        Ok(TableFormat::Raw(raw)) => Ok(raw.text),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.message),
    };
    assert_eq!(text(&[]), Ok(None), "binary, as in Flink, and not asked for");
    assert_eq!(text(&[("raw.encoding", "text")]), Ok(Some(true)));
    let both = text(&[("raw.encoding", "text"), ("raw.endianness", "big-endian")]).unwrap_err();
    assert!(both.contains("remove one of the two"), "{both}");
    let error = parse(&[("format", "raw")], &columns(&[DataType::String, DataType::Int8]), true).unwrap_err();
    assert_eq!(
        error.message,
        "table `t`: option 'format': 'raw' needs a table of exactly one column, found `c0` STRING, `c1` TINYINT"
    );
    let error = parse(&[("format", "raw")], &columns(&[DataType::Date]), true).unwrap_err();
    assert!(error.message.contains("column `c0` of type DATE"), "{error}");
    let error = parse(&[("format", "raw"), ("raw.charset", "GBK")], &one, false).unwrap_err();
    assert_eq!(
        error.message,
        "table `t`: option 'raw.charset': found 'GBK', expected 'UTF-8', 'UTF-16', 'UTF-16LE', 'UTF-16BE', \
         'windows-1252' or 'ISO-8859-1'"
    );
    let error = parse(&[("format", "raw"), ("raw.charset", "ISO-8859-1")], &one, true).unwrap_err();
    assert!(error.message.ends_with("a sink writes only UTF-8"), "{error}");
}

#[test]
fn avro_accepts_only_representable_types() {
    let pairs = [("format", "avro"), ("avro.timestamp_mapping.legacy", "false")];
    let parse = |ty: DataType| parse(&pairs, &columns(&[ty]), true);
    assert!(
        matches!(parse(DataType::Timestamp(TimestampUnit::Micro)), Ok(TableFormat::Avro(avro)) if !avro.legacy_timestamps)
    );
    for (ty, says) in [
        (DataType::Timestamp(TimestampUnit::Nano), "at most 6 digits"),
        (DataType::Interval, "avro cannot hold INTERVAL"),
        (DataType::Map(Box::new(DataType::Int32), Box::new(DataType::Int32)), "expected STRING keys"),
        (
            DataType::Array(Box::new(DataType::Row(vec![Field::new("a b", DataType::Int8, true)]))),
            "'a b' is not a valid avro field name",
        ),
    ] {
        let error = parse(ty).unwrap_err();
        assert!(error.message.contains("column `c0`") && error.message.contains(says), "{error}");
    }
}

#[test]
fn avro_is_binary() {
    let schema = columns(&[DataType::Int64]);
    let error = parse(&[("format", "avro"), ("avro.encoding", "json")], &schema, false).unwrap_err();
    assert_eq!(error.message, "table `t`: option 'avro.encoding': found 'json', expected 'binary'");
    assert!(parse(&[("format", "avro"), ("avro.encoding", "binary")], &schema, false).is_ok());
}

#[test]
fn a_registry_is_addressed_and_its_credentials_are_secrets() {
    let schema = columns(&[DataType::Int64]);
    let with = |more: &[(&str, &str)], written| {
        let pairs =
            [&[("format", "avro-confluent"), ("avro-confluent.url", "http://registry:8081/")][..], more].concat();
        parse(&pairs, &schema, written)
    };
    let subject = ("avro-confluent.subject", "t-value");
    let user = ("avro-confluent.basic-auth.user-info", "${secret:registry}");
    let source = ("avro-confluent.basic-auth.credentials-source", "USER_INFO");
    let Ok(TableFormat::AvroConfluent(confluent)) = with(&[subject, user, source], true) else {
        panic!("avro-confluent expected")
    };
    assert_eq!((confluent.url.as_str(), confluent.subject.as_deref()), ("http://registry:8081", Some("t-value")));
    assert!(matches!(confluent.auth, SchemaRegistryAuth::Basic(user) if user.as_str() == "${secret:registry}"));
    assert!(with(&[], false).is_ok());
    for (more, written, says) in [
        (&[][..], true, "option 'avro-confluent.subject' is missing"),
        (&[("avro-confluent.basic-auth.user-info", "u:p")], false, "found a secret in plain text"),
        (&[user, ("avro-confluent.bearer-auth.token", "${secret:x}")], false, "only one kind"),
        (&[("avro-confluent.url", "http://u:p@registry")], false, "without user or password"),
        (&[("avro-confluent.url", "registry:8081")], false, "expected the registry's address"),
        (&[("avro-confluent.basic-auth.credentials-source", "URL")], false, "expected 'USER_INFO'"),
    ] {
        let error = with(more, written).unwrap_err();
        assert!(error.message.contains(says) && !error.message.contains("u:p"), "{error}");
    }
}

#[test]
fn a_change_of_rows_is_read_and_written_as_debezium_json() {
    let schema = columns(&[DataType::Int64]);
    let pairs = [
        ("format", "debezium-json"),
        ("debezium-json.schema-include", "true"),
        ("debezium-json.ignore-parse-errors", "true"),
    ];
    let Ok(format) = parse(&pairs, &schema, false) else { panic!("debezium-json expected") };
    assert!(format.reads_changelog() && format.writes_changelog() && !format.is_positional());
    assert!(matches!(&format, TableFormat::DebeziumJson(debezium) if debezium.schema_include));
    let mut options = TableOptions::new("t", [("format".to_owned(), "debezium-json".to_owned())].into());
    assert!(sink(&mut options, &schema, true).is_ok());
}

#[test]
fn protobuf_needs_a_descriptor_and_a_message() {
    let schema = columns(&[DataType::Int64]);
    let error = parse(&[("format", "protobuf")], &schema, false).unwrap_err();
    assert!(error.message.contains("option 'protobuf.message-class-name' is missing"), "{error}");
    let name = ("protobuf.message-class-name", "a.B");
    let error = parse(&[("format", "protobuf"), name], &schema, false).unwrap_err();
    assert!(error.key == "protobuf.descriptor-file" && error.message.contains("--descriptor_set_out=FILE"), "{error}");
    let error = parse(&[("format", "protobuf"), name, ("protobuf.descriptor", "!")], &schema, false).unwrap_err();
    assert!(error.message.contains("the descriptor is not valid base64"), "{error}");
}

fn parse_declared_schema(format: &str, fields: &str) -> Result<TableFormat, OptionError> {
    let pairs = [
        ("format".to_owned(), format.to_owned()),
        (format!("{format}.url"), "http://registry:8081".to_owned()),
        (format!("{format}.subject"), "s".to_owned()),
        (format!("{format}.schema"), format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#)),
    ];
    sink(&mut TableOptions::new("t", pairs.into()), &columns(&[DataType::Int64]), false)
}

#[test]
fn declared_avro_schema_must_fit_the_table() {
    let matching = r#"{"name":"c0","type":["long","null"]}"#;
    assert!(parse_declared_schema("avro-confluent", matching).is_ok());

    for (fields, expected) in [
        (r#"{"name":"c0","type":["null","int"]}"#, "field 'c0': found int, expected \"long\" for BIGINT"),
        (r#"{"name":"x","type":"long"}"#, "found the field 'x', expected only 'c0'"),
        ("", "found no field 'c0', expected one for BIGINT"),
        (
            r#"{"name":"c0","type":"long"}"#,
            "field 'c0': found a type without null, expected a union with null, or a NOT NULL column",
        ),
    ] {
        let error = parse_declared_schema("avro-confluent", fields).unwrap_err();
        assert_eq!(error.message, format!("table `t`: option 'avro-confluent.schema': {expected}"));
    }

    let error = parse_declared_schema("debezium-avro-confluent", matching).unwrap_err();
    assert!(error.message.ends_with("found the field 'c0', expected only 'before', 'after', 'op'"), "{error}");
}
