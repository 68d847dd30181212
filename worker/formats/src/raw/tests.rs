//! Round-trips values through the `raw` format in both byte orders, as messages and as lines.

use super::{DecoderColumn, RawParser, misread};
use crate::decode::{DecodeStopReason, NulledFieldErrors};
use crate::decoder;
use crate::encode::encoder;
use arrow_array::*;
use ef_proto::connector::{self, OnError, TableFormat};
use ef_proto::schema::{DataType, Field, Schema};
use std::sync::Arc;

fn raw(big_endian: bool) -> TableFormat {
    TableFormat::Raw(connector::RawOptions {
        on_error: OnError::Skip,
        big_endian,
        text: Some(false),
        charset: Default::default(),
    })
}

fn written_out() -> TableFormat {
    TableFormat::Raw(connector::RawOptions {
        on_error: OnError::Skip,
        big_endian: true,
        text: Some(true),
        charset: Default::default(),
    })
}

fn table(ty: DataType, nullable: bool) -> Schema {
    Schema::new(vec![Field::new("x", ty, nullable)])
}

/// Round-trips every row of the column, and returns the payloads.
fn round(ty: DataType, column: ArrayRef, big_endian: bool) -> Vec<Vec<u8>> {
    let schema = table(ty, true);
    let batch = RecordBatch::try_new(schema.to_arrow(), vec![column]).unwrap();
    let (mut out, mut ends) = (Vec::new(), Vec::new());
    encoder(&raw(big_endian), &schema, false).unwrap().encode_rows(&batch, &mut out, &mut ends).unwrap();
    let starts = std::iter::once(0).chain(ends.iter().copied());
    let payloads: Vec<Vec<u8>> = starts.zip(&ends).map(|(from, to)| out[from..*to].to_vec()).collect();
    let mut decoder = decoder(&raw(big_endian), &schema).unwrap();
    for payload in &payloads {
        assert_eq!(decoder.decode_record(payload, &mut NulledFieldErrors::default()), Ok(1));
    }
    assert_eq!(decoder.take().unwrap(), batch);
    payloads
}

#[test]
fn every_type_is_its_bytes_in_either_order() {
    let int: ArrayRef = Arc::new(Int32Array::from(vec![Some(1), None, Some(-2)]));
    assert_eq!(round(DataType::Int32, int.clone(), true), [&[0, 0, 0, 1][..], &[], &[255, 255, 255, 254]]);
    assert_eq!(round(DataType::Int32, int, false)[0], [1, 0, 0, 0]);
    assert_eq!(round(DataType::Float64, Arc::new(Float64Array::from(vec![1.5])), true), [1.5f64.to_be_bytes()]);
    assert_eq!(round(DataType::Float32, Arc::new(Float32Array::from(vec![1.5])), false), [1.5f32.to_le_bytes()]);
    assert_eq!(round(DataType::Int64, Arc::new(Int64Array::from(vec![i64::MIN])), false), [i64::MIN.to_le_bytes()]);
    assert_eq!(round(DataType::Int16, Arc::new(Int16Array::from(vec![258])), true), [[1, 2]]);
    assert_eq!(round(DataType::Int8, Arc::new(Int8Array::from(vec![-1])), true), [[255]]);
    assert_eq!(round(DataType::Boolean, Arc::new(BooleanArray::from(vec![true, false])), true), [[1], [0]]);
    assert_eq!(round(DataType::String, Arc::new(StringArray::from(vec!["a\nb", ""])), true), [&b"a\nb"[..], b""]);
    assert_eq!(round(DataType::Bytes, Arc::new(BinaryArray::from(vec![&[0, 255][..]])), true), [[0, 255]]);
}

#[test]
fn payloads_of_another_width_are_refused_by_the_column() {
    for (ty, payload, says) in [
        (DataType::Int32, &[1, 2, 3][..], "column \"x\": expected 4 bytes, found 3"),
        (DataType::Int8, &[1, 2], "column \"x\": expected 1 byte, found 2"),
        (DataType::Boolean, &[1, 2], "column \"x\": expected 1 byte, found 2"),
        (DataType::Float64, &[], "column \"x\": expected 8 bytes, found 0"),
    ] {
        let mut decoder = decoder(&raw(true), &table(ty, false)).unwrap();
        let error = decoder.decode_record(payload, &mut NulledFieldErrors::default()).unwrap_err();
        assert_eq!((error.to_string().as_str(), decoder.rows()), (says, 0));
    }
}

#[test]
fn lines_are_values_and_a_value_with_a_line_end_is_no_line() {
    let schema = table(DataType::String, true);
    let mut decoder = decoder(&raw(true), &schema).unwrap();
    let decoded = decoder.decode(b"a\r\n\nb c\nrest", false);
    assert!(matches!(decoded.stop, DecodeStopReason::Input));
    assert_eq!((decoded.consumed, decoded.lines, decoder.rows()), (8, 3, 3));
    assert_eq!(decoder.decode(b"rest", true).consumed, 4);
    let batch = decoder.take().unwrap();
    let mut out = Vec::new();
    let mut encoder = encoder(&raw(true), &schema, false).unwrap();
    encoder.encode(&batch, &mut out).unwrap();
    assert_eq!(out, b"a\n\nb c\nrest\n");
    let broken = RecordBatch::try_new(schema.to_arrow(), vec![Arc::new(StringArray::from(vec!["a\nb"]))]).unwrap();
    assert!(encoder.encode(&broken, &mut Vec::new()).unwrap_err().message.contains("column `x` has a line end"));
}

/// The column that a text format reads from these payloads.
fn read_text(ty: DataType, payloads: &[&[u8]]) -> ArrayRef {
    let mut decoder = decoder(&written_out(), &table(ty, true)).unwrap();
    for payload in payloads {
        assert_eq!(decoder.decode_record(payload, &mut NulledFieldErrors::default()), Ok(1), "{payload:?}");
    }
    decoder.take().unwrap().column(0).clone()
}

#[test]
fn numbers_and_switches_are_read_as_devices_write_them() {
    let ints = read_text(DataType::Int32, &[b"1234", b" -7\r\n", b"12\0", b"", b"1e3"]);
    assert_eq!(*ints, Int32Array::from(vec![Some(1234), Some(-7), Some(12), None, Some(1000)]));
    let floats = read_text(DataType::Float64, &[b"21.5", b"-0.25", b"7", b"1234"]);
    assert_eq!(*floats, Float64Array::from(vec![21.5, -0.25, 7.0, 1234.0]));
    let switches = read_text(DataType::Boolean, &[b"ON", b"off", b"true", b"FALSE", b"1", b"0", b"On\n"]);
    assert_eq!(*switches, BooleanArray::from(vec![true, false, true, false, true, false, true]));
    // A STRING column keeps leading zeros and white space.
    assert_eq!(*read_text(DataType::String, &[b" 007\n"]), StringArray::from(vec![" 007\n"]));
}

#[test]
fn invalid_text_reports_what_was_expected() {
    for (ty, payload, says) in [
        (DataType::Int32, &b"21.5"[..], "expected an integer from -2147483648 to 2147483647 as text, found `21.5`"),
        (DataType::Float64, b"21,5", "expected a number as text, found `21,5`"),
        (DataType::Boolean, b"open", "expected ON, OFF, true, false, 1 or 0, found `open`"),
        (
            DataType::Int32,
            &[0, 0, 4, 210],
            "expected an integer from -2147483648 to 2147483647 as text, found 4 bytes 0x000004d2; \
             'raw.encoding' = 'binary' reads binary numbers",
        ),
    ] {
        let mut decoder = decoder(&written_out(), &table(ty, true)).unwrap();
        let error = decoder.decode_record(payload, &mut NulledFieldErrors::default()).unwrap_err();
        assert_eq!((error.to_string(), decoder.rows()), (format!("column \"x\": {says}"), 0));
    }
    let mut binary = decoder(&raw(true), &table(DataType::Int32, true)).unwrap();
    let error = binary.decode_record(b"21.50", &mut NulledFieldErrors::default()).unwrap_err().to_string();
    assert!(error.contains("expected 4 bytes, found 5; 'raw.encoding' = 'text'"), "{error}");
}

#[test]
fn digits_read_as_a_binary_number_log_a_warning() {
    let warning = |ty: DataType, payload: &[u8]| {
        let mut column = DecoderColumn::new(&Field::new("x", ty, true)).unwrap();
        RawParser { big_endian: true, text: false, suspects_text: true }.binary(&mut column, payload).unwrap();
        misread(&column, payload)
    };
    let text = warning(DataType::Int32, b"1234").expect("they are digits");
    assert!(
        text.contains("`1234`") && text.contains("825373492") && text.contains("'raw.encoding' = 'text'"),
        "{text}"
    );
    assert!(warning(DataType::Float32, b"21.5").is_some() && warning(DataType::Boolean, b"0").is_some());
    assert_eq!(warning(DataType::Int32, &1234i32.to_be_bytes()), None);
    assert_eq!(warning(DataType::Float32, &21.5f32.to_be_bytes()), None);
    assert_eq!(warning(DataType::Boolean, &[1]), None);
}

#[test]
fn numbers_are_written_out_and_read_back() {
    let schema = table(DataType::Float64, true);
    let column: ArrayRef = Arc::new(Float64Array::from(vec![Some(21.5), None, Some(-3.0)]));
    let batch = RecordBatch::try_new(schema.to_arrow(), vec![column]).unwrap();
    let (mut out, mut ends) = (Vec::new(), Vec::new());
    encoder(&written_out(), &schema, false).unwrap().encode_rows(&batch, &mut out, &mut ends).unwrap();
    assert_eq!((&out[..ends[0]], ends[1]), (&b"21.5"[..], 4));
    let payloads = [&out[..ends[0]], b"", &out[ends[1]..]];
    assert_eq!(read_text(DataType::Float64, &payloads).as_ref(), batch.column(0).as_ref());
    let on = RecordBatch::try_new(
        table(DataType::Boolean, true).to_arrow(),
        vec![Arc::new(BooleanArray::from(vec![true, false]))],
    );
    let (mut out, mut ends) = (Vec::new(), Vec::new());
    let mut encoder = encoder(&written_out(), &table(DataType::Boolean, true), false).unwrap();
    encoder.encode_rows(&on.unwrap(), &mut out, &mut ends).unwrap();
    assert_eq!((out, ends), (b"truefalse".to_vec(), vec![4, 9]));
}

#[test]
fn invalid_utf8_is_replaced_and_counted() {
    let mut decoder = decoder(&raw(true), &table(DataType::String, false)).unwrap();
    let mut damaged = NulledFieldErrors::default();
    assert_eq!(decoder.decode_record(b"21 \xb0C", &mut damaged).unwrap(), 1);

    assert_eq!(arrow_array::cast::as_string_array(decoder.take().unwrap().column(0)).value(0), "21 \u{fffd}C");
    assert_eq!(damaged.fields, 1);
}
