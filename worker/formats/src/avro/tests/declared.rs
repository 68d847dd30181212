//! Tests `'avro-confluent.schema'`: the bytes that a sink writes, and the defaults and aliases that a source applies.

use super::*;
use crate::encode::RowEncoder;
use crate::encode::avro_layout::{AvroLayoutEncoder, AvroMessageKind};

const DECLARED: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, "default": "PAID"},
    {"name": "note", "type": ["string", "null"], "aliases": ["comment"]},
    {"name": "items", "type": {"type": "array", "items": "int"}, "default": []},
    {"name": "price", "type": ["null",
        {"type": "fixed", "name": "Price", "size": 3, "logicalType": "decimal", "precision": 5, "scale": 2}]},
    {"name": "ts", "type": {"type": "long", "logicalType": "timestamp-micros"}, "default": 1234000}]}"#;

fn build_table() -> Schema {
    Schema::new(vec![
        field("note", DataType::String),
        Field::new("state", DataType::String, false),
        field("items", array(DataType::Int32)),
        field("price", DataType::Decimal { precision: 5, scale: 2 }),
        field("ts", DataType::Timestamp(TimestampUnit::Milli)),
    ])
}

fn encode_json_row(row: &str) -> Result<Vec<u8>, String> {
    let table = build_table();
    let mut rows = decoder(&TableFormat::Json(JsonOptions::default()), &table).unwrap();
    read(rows.as_mut(), row.as_bytes()).unwrap();

    let mut out = Vec::new();
    let mut writer = AvroLayoutEncoder::new(DECLARED, 7, &table, AvroMessageKind::Row)?;
    writer.encode_rows(&rows.take().unwrap(), &mut out, &mut Vec::new()).map_err(|error| error.message)?;
    Ok(out)
}

#[test]
fn sink_writes_the_declared_schema() {
    let row = r#"{"note":"a","state":"PAID","items":[1,2],"price":-0.02,"ts":"1970-01-01 00:00:00.001"}"#;
    assert_eq!(encode_json_row(row), Ok(framed(7, &[2, 0, 2, b'a', 4, 2, 4, 0, 2, 0xff, 0xff, 0xfe, 0xd0, 0x0f])));
    let row = r#"{"state":"NEW","items":[],"ts":"1970-01-01 00:00:00"}"#;
    assert_eq!(encode_json_row(row), Ok(framed(7, &[0, 2, 0, 0, 0])));

    let error = encode_json_row(r#"{"state":"LOST"}"#).unwrap_err();
    assert_eq!(error, "avro: column \"state\": found 'LOST', expected one of 'NEW', 'PAID'");
    let error = encode_json_row(r#"{"state":"NEW","items":[null]}"#).unwrap_err();
    assert_eq!(error, "avro: column \"items\": found NULL, which the Avro schema does not allow");
}

#[test]
fn source_applies_declared_defaults_and_aliases() {
    let writer = r#"["null", {"type": "record", "name": "Order", "fields": [{"name": "comment", "type": "string"}]}]"#;
    let registry = Memory { schemas: HashMap::from([(1, writer.to_owned())]), asked: Default::default() };
    let options = AvroConfluentOptions {
        avro: OPTIONS,
        url: "mock".into(),
        subject: None,
        auth: SchemaRegistryAuth::None,
        schema: Some(DECLARED.into()),
    };
    let mut decoder = registered(&options, &build_table(), Box::new(registry)).unwrap();

    assert_eq!(read(decoder.as_mut(), &framed(1, &[2, 2, b'a'])), Ok(1));
    let expected = json!({"note": "a", "state": "PAID", "items": [], "price": null, "ts": "1970-01-01 00:00:01.234"});
    assert_eq!(shown(&decoder.take().unwrap(), &build_table()), [expected]);
}
