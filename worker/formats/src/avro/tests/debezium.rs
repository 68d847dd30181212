//! Tests `debezium-avro-confluent` with datums that are spelled out byte by byte.

use super::*;
use crate::create_debezium_avro_decoder;
use crate::encode::RowEncoder;
use crate::encode::avro_layout::{AvroLayoutEncoder, AvroMessageKind};
use ef_proto::connector::DebeziumAvroOptions;

/// Builds a schema like Debezium's, for rows with the fields `id` and `v`.
fn build_writer_schema(value_type: Value) -> String {
    let row = json!({"type": "record", "name": "Value", "fields": [
        {"name": "id", "type": "int"}, {"name": "v", "type": ["null", value_type]}]});
    let envelope = json!({"type": "record", "name": "Envelope", "fields": [
        {"name": "before", "type": ["null", row]}, {"name": "after", "type": ["null", "Value"]},
        {"name": "op", "type": "string"}, {"name": "ts_ms", "type": ["null", "long"]}]});
    envelope.to_string()
}

fn build_table(value_type: DataType) -> Schema {
    Schema::new(vec![Field::new("id", DataType::Int32, false), field("v", value_type)])
}

fn open_decoder(writer: String, table: &Schema, is_keyed: bool) -> Box<dyn RowDecoder> {
    let confluent = AvroConfluentOptions {
        avro: OPTIONS,
        url: "mock".into(),
        subject: None,
        auth: SchemaRegistryAuth::None,
        schema: None,
    };
    let registry = Memory { schemas: HashMap::from([(1, writer)]), asked: Default::default() };
    create_debezium_avro_decoder(&DebeziumAvroOptions { confluent, is_keyed }, &table.with_op(), Box::new(registry))
        .unwrap()
}

const UPDATE: &[u8] = &[2, 2, 2, 10, 2, 2, 2, 12, 2, b'u', 2, 18];
const UPDATE_WITHOUT_BEFORE: &[u8] = &[0, 2, 2, 2, 14, 2, b'u', 0];

#[test]
fn keyed_events_need_no_old_row() {
    let table = build_table(DataType::Int32);
    let mut decoder = open_decoder(build_writer_schema(json!("int")), &table, true);

    assert_eq!(read(decoder.as_mut(), &framed(1, &[0, 2, 2, 2, 10, 2, b'r', 0])), Ok(1));
    assert_eq!(read(decoder.as_mut(), &framed(1, UPDATE)), Ok(2));
    assert_eq!(read(decoder.as_mut(), &framed(1, UPDATE_WITHOUT_BEFORE)), Ok(1));
    assert_eq!(read(decoder.as_mut(), &framed(1, &[2, 2, 0, 0, 2, b'd', 0])), Ok(1));
    assert_eq!(read(decoder.as_mut(), &[]), Ok(0));

    let expected = [(Some(5), 0), (Some(5), 1), (Some(6), 2), (Some(7), 2), (None, 3)];
    assert_eq!(
        shown(&decoder.take().unwrap(), &table.with_op()),
        expected.map(|(v, op)| json!({"id": 1, "v": v, "_op": op}))
    );
}

#[test]
fn invalid_events_add_no_rows() {
    let mut decoder = open_decoder(build_writer_schema(json!("int")), &build_table(DataType::Int32), false);

    let error = read(decoder.as_mut(), &framed(1, UPDATE_WITHOUT_BEFORE)).unwrap_err();
    assert!(error.reason.ends_with("or declare this table's PRIMARY KEY"), "{error}");
    let error = read(decoder.as_mut(), &framed(1, &[0, 0, 2, b't', 0])).unwrap_err();
    assert_eq!(error.reason, "found 't', expected 'c', 'r', 'u' or 'd'");
    let error = read(decoder.as_mut(), &framed(1, &[2, 2, 0, 0, 2, b'u', 0])).unwrap_err();
    assert_eq!(error.column.as_deref(), Some("after"));
    for length in 0..UPDATE.len() {
        assert!(read(decoder.as_mut(), &framed(1, &UPDATE[..length])).is_err(), "{length}");
    }

    assert_eq!(decoder.take().unwrap().num_rows(), 0);
}

fn read_time(kind: &str, name: &str, value: Value, column: DataType) -> Result<Value, String> {
    let mut datum = vec![0, 2, 2, 2];
    match value.as_str() {
        Some(text) => write_bytes(&mut datum, text.as_bytes()),
        None => write_long(&mut datum, value.as_i64().unwrap()),
    }
    datum.extend([2, b'c', 0]);

    let table = build_table(column);
    let writer = build_writer_schema(json!({"type": kind, "connect.name": format!("io.debezium.time.{name}")}));
    let mut decoder = open_decoder(writer, &table, false);
    read(decoder.as_mut(), &framed(1, &datum)).map_err(|error| error.reason)?;
    Ok(shown(&decoder.take().unwrap(), &table.with_op())[0]["v"].clone())
}

#[test]
fn connect_name_gives_the_time_unit() {
    const MILLIS: DataType = DataType::Timestamp(TimestampUnit::Milli);
    for (kind, name, value, column, expected) in [
        ("long", "Timestamp", json!(1_234), MILLIS, "1970-01-01 00:00:01.234"),
        ("long", "MicroTimestamp", json!(1_234_567), MILLIS, "1970-01-01 00:00:01.234"),
        ("long", "NanoTimestamp", json!(1_234_567_890), MILLIS, "1970-01-01 00:00:01.234"),
        ("string", "ZonedTimestamp", json!("2026-03-14T09:00:01.234+02:00"), MILLIS, "2026-03-14 07:00:01.234"),
        ("long", "MicroTime", json!(1_234_567), DataType::Time, "00:00:01.234"),
        ("long", "NanoTime", json!(1_234_567_890), DataType::Time, "00:00:01.234"),
        ("int", "Date", json!(31), DataType::Date, "1970-02-01"),
    ] {
        assert_eq!(read_time(kind, name, value, column), Ok(json!(expected)), "{name}");
    }

    for (kind, name, column) in
        [("long", "MicroTime", MILLIS), ("long", "MicroDuration", MILLIS), ("int", "Year", DataType::Date)]
    {
        let error = read_time(kind, name, json!(2026), column).unwrap_err();
        assert!(error.contains("cannot be read into a column of"), "{error}");
    }
}

#[test]
fn update_is_written_as_delete_and_create() {
    let table = build_table(DataType::Int32);
    let mut decoder = open_decoder(build_writer_schema(json!("int")), &table, false);
    read(decoder.as_mut(), &framed(1, UPDATE)).unwrap();

    let derived = schema::derive_envelope(&table, true);
    let mut writer =
        AvroLayoutEncoder::new(&derived, 1, &table, AvroMessageKind::ChangeEvent { has_row_kinds: true }).unwrap();
    let mut out = Vec::new();
    writer.encode_rows(&decoder.take().unwrap(), &mut out, &mut Vec::new()).unwrap();

    let delete = framed(1, &[2, 2, 2, 2, 10, 0, 2, 2, b'd']);
    let create = framed(1, &[2, 0, 2, 2, 2, 12, 2, 2, b'c']);
    assert_eq!(read(open_decoder(derived, &table, false).as_mut(), &create), Ok(1));
    assert_eq!(out, [delete, create].concat());
}
