//! Tests the whole range of protobuf's unsigned integers, in every place where a message can have one.

use super::*;

const UNSIGNED: &str = r#"
syntax = "proto3";
import "google/protobuf/wrappers.proto";
message Counters {
  uint64 u64 = 1;
  fixed64 f64 = 2;
  uint32 u32 = 3;
  fixed32 f32 = 4;
  repeated uint64 packed = 5;
  repeated fixed64 plain = 6 [packed = false];
  map<uint64, fixed64> pairs = 7;
  google.protobuf.UInt64Value w64 = 8;
  google.protobuf.UInt32Value w32 = 9;
  repeated google.protobuf.UInt64Value wrapped = 10;
  google.protobuf.UInt64Value row = 11;
  google.protobuf.StringValue text = 12;
  int64 signed = 13;
}
"#;

const WIDE: DataType = DataType::Decimal { precision: 20, scale: 0 };

fn counters() -> Schema {
    Schema::new(vec![
        field("u64", WIDE),
        field("f64", WIDE),
        field("u32", DataType::Int64),
        field("f32", DataType::Decimal { precision: 10, scale: 0 }),
        field("packed", array(WIDE)),
        field("plain", array(WIDE)),
        field("pairs", map(WIDE, WIDE)),
        field("w64", WIDE),
        field("w32", DataType::Int64),
        field("wrapped", array(WIDE)),
        field("row", DataType::Row(vec![field("value", WIDE)])),
        field("text", DataType::String),
    ])
}

/// A message with `large` in all 64-bit places and `small` in all 32-bit ones.
fn message(large: u64, small: u32) -> DynamicMessage {
    let descriptor = descriptor(UNSIGNED, "Counters");
    let wrapper = |name: &str, value: Dynamic| {
        let Kind::Message(of) = descriptor.get_field_by_name(name).unwrap().kind() else { panic!("a wrapper") };
        let mut wrapper = DynamicMessage::new(of);
        wrapper.set_field_by_name("value", value);
        Dynamic::Message(wrapper)
    };
    let mut message = DynamicMessage::new(descriptor.clone());
    for (name, value) in [
        ("u64", Dynamic::U64(large)),
        ("f64", Dynamic::U64(large)),
        ("u32", Dynamic::U32(small)),
        ("f32", Dynamic::U32(small)),
        ("packed", Dynamic::List(vec![Dynamic::U64(large), Dynamic::U64(1)])),
        ("plain", Dynamic::List(vec![Dynamic::U64(large)])),
        ("pairs", Dynamic::Map([(MapKey::U64(large), Dynamic::U64(large))].into())),
        ("w64", wrapper("w64", Dynamic::U64(large))),
        ("w32", wrapper("w32", Dynamic::U32(small))),
        ("wrapped", Dynamic::List(vec![wrapper("wrapped", Dynamic::U64(large))])),
        ("row", wrapper("row", Dynamic::U64(large))),
        ("text", wrapper("text", Dynamic::String("a".into()))),
    ] {
        message.set_field_by_name(name, value);
    }
    message
}

fn written(batch: &RecordBatch, schema: &Schema) -> crate::error::Result<Vec<u8>> {
    let mut out = Vec::new();
    let format = TableFormat::Protobuf(options(UNSIGNED, "Counters"));
    encoder(&format, schema, false)?.encode_rows(batch, &mut out, &mut vec![])?;
    Ok(out)
}

#[test]
fn unsigned_numbers_keep_their_values_when_read_and_written() {
    use arrow_array::cast::AsArray;
    use arrow_array::types::{Decimal128Type, Int64Type};
    let schema = counters();
    let mut decoder = reader(&options(UNSIGNED, "Counters"), &schema);
    for (large, small) in [(0, 0), ((1 << 63) - 1, (1 << 31) - 1), (1 << 63, 1 << 31), (u64::MAX, u32::MAX)] {
        let bytes = message(large, small).encode_to_vec();
        assert_eq!(read(decoder.as_mut(), &bytes), Ok(1));
        let batch = decoder.take().unwrap();
        let pairs = batch.column(6).as_map();
        let lists = [4, 5, 9].map(|at| batch.column(at).as_list::<i32>().values());
        let others = [pairs.keys(), pairs.values(), batch.column(10).as_struct().column(0)];
        for column in [0, 1, 7].map(|at| batch.column(at)).into_iter().chain(lists).chain(others) {
            assert_eq!(column.as_primitive::<Decimal128Type>().iter().next(), Some(Some(large.into())));
        }
        for at in [2, 8] {
            assert_eq!(batch.column(at).as_primitive::<Int64Type>().iter().next(), Some(Some(small.into())));
        }
        let back = DynamicMessage::decode(descriptor(UNSIGNED, "Counters"), &written(&batch, &schema).unwrap()[..]);
        assert_eq!(back.unwrap().encode_to_vec(), bytes);
    }
}

#[test]
fn a_missing_wrapper_is_null() {
    let schema = Schema::new(vec![field("w32", DataType::Int64), field("text", DataType::String)]);
    let mut decoder = reader(&options(UNSIGNED, "Counters"), &schema);
    assert_eq!(read(decoder.as_mut(), &[0x62, 0]), Ok(1));
    assert_eq!(shown(&decoder.take().unwrap(), &schema), [json!({"w32": null, "text": ""})]);
}

#[test]
fn a_number_that_does_not_fit_names_the_type_that_does() {
    let bytes = message(u64::MAX, u32::MAX).encode_to_vec();
    for (name, ty, expected) in [
        ("u32", DataType::Int32, "4294967295 does not fit INT; BIGINT holds"),
        ("w32", DataType::Int32, "4294967295 does not fit INT; BIGINT holds"),
        ("f64", DataType::Int64, "does not fit BIGINT; DECIMAL(20, 0) holds"),
        ("u64", DataType::Decimal { precision: 19, scale: 0 }, "does not fit DECIMAL(19, 0); DECIMAL(20, 0) holds"),
    ] {
        let mut decoder = reader(&options(UNSIGNED, "Counters"), &Schema::new(vec![field(name, ty)]));
        let error = read(decoder.as_mut(), &bytes).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_decimal_outside_the_range_of_its_field_is_not_written() {
    for (name, value, expected) in [
        ("u64", "-1", "-1 does not fit uint64"),
        ("w64", "18446744073709551616", "does not fit uint64"),
        ("f32", "4294967296", "does not fit fixed32"),
        ("signed", "9223372036854775808", "does not fit int64"),
    ] {
        let schema = Schema::new(vec![field(name, WIDE)]);
        let mut lines = decoder(&TableFormat::Json(JsonOptions::default()), &schema).unwrap();
        lines.decode(format!(r#"{{"{name}":{value}}}"#).as_bytes(), true);
        let error = written(&lines.take().unwrap(), &schema).unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}
