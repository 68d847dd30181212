//! Tests of documents and their ids.

use super::*;
use crate::delivery::testing::{options, schema};
use crate::elasticsearch::options::parse;
use arrow_array::{ArrayRef, Int8Array, Int64Array, StringArray, TimestampMillisecondArray};
use ef_proto::schema::{DataType, TimestampUnit};
use std::sync::Arc;

#[test]
fn a_row_is_a_document_whose_id_is_its_key() {
    let columns = schema(&[
        ("site", DataType::String),
        ("id", DataType::Int64),
        ("ts", DataType::Timestamp(TimestampUnit::Milli)),
    ]);
    let primary_key = ["site".to_owned(), "id".to_owned()];
    let table = TableDeclaration { name: "t", columns: &columns, primary_key: &primary_key, changelog: true };
    let pairs = [("hosts", "http://h"), ("index", "r-{ts|yyyy-MM-dd}")];
    let parsed = parse(&table, &mut options(&pairs)).expect("well-formed");
    let mut actions = BulkActionEncoder::new(&parsed, &table, &columns).expect("it opens");
    let rows: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from(vec!["a\"b", "a_b\\", "x", "x"])),
        Arc::new(Int64Array::from(vec![1, i64::MIN, 3, 4])),
        Arc::new(TimestampMillisecondArray::from(vec![Some(1_773_471_540_273), Some(-1), Some(0), None])),
        Arc::new(Int8Array::from(vec![0, 2, 1, 3])),
    ];
    let batch = RecordBatch::try_new(columns.with_op().to_arrow(), rows).expect("columns match");
    let prepared = actions.prepare(&batch).expect("types match");
    let mut written = |row| {
        let mut out = Vec::new();
        actions.row(&prepared, row, &mut out).map(|()| String::from_utf8(out).expect("text"))
    };
    let expected = [
        r#"{"index":{"_index":"r-2026-03-14","_id":"a\"b_1"}}"#,
        r#"{"site":"a\"b","id":1,"ts":"2026-03-14T06:59:00.273"}"#,
        "",
    ];
    assert_eq!(written(0).expect("a document"), expected.join("\n"));
    let second = written(1).expect("a document");
    assert!(
        second.starts_with(r#"{"index":{"_index":"r-1969-12-31","_id":"a\\_b\\\\_-9223372036854775808"}}"#),
        "{second}"
    );
    assert_eq!(written(2).expect("a deletion"), "{\"delete\":{\"_index\":\"r-1970-01-01\",\"_id\":\"x_3\"}}\n");
    assert_eq!(written(3), Err("option 'index' names a column that is NULL".into()));
}

/// The action line of the row (`device`, 2026-03-14 07:00).
fn action(device: &str, primary_key: &[&str], more: &[(&str, &str)]) -> std::result::Result<String, String> {
    let columns = schema(&[("device", DataType::String), ("ts", DataType::Timestamp(TimestampUnit::Milli))]);
    let primary_key: Vec<String> = primary_key.iter().map(|name| name.to_string()).collect();
    let table = TableDeclaration { name: "t", columns: &columns, primary_key: &primary_key, changelog: false };
    let parsed = parse(&table, &mut options(&[&[("hosts", "http://h"), ("index", "i")], more].concat()));
    let mut actions = BulkActionEncoder::new(&parsed.expect("well-formed"), &table, &columns).expect("it opens");
    let row: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from(vec![device])),
        Arc::new(TimestampMillisecondArray::from(vec![1_773_471_600_000])),
    ];
    let batch = RecordBatch::try_new(columns.to_arrow(), row).expect("columns match");
    let (prepared, mut out) = (actions.prepare(&batch).expect("types match"), Vec::new());
    actions.row(&prepared, 0, &mut out)?;
    Ok(String::from_utf8(out).expect("text").lines().next().expect("an action").to_owned())
}

#[test]
fn rows_without_a_key_are_created_and_others_on_request() {
    for (key, more, expected) in [
        (&[][..], &[][..], r#"{"create":{"_index":"i"}}"#),
        (&[], &[("sink.op-type", "index")], r#"{"index":{"_index":"i"}}"#),
        (&["device"], &[], r#"{"index":{"_index":"i","_id":"a"}}"#),
        (&["device"], &[("sink.op-type", "create")], r#"{"create":{"_index":"i","_id":"a"}}"#),
    ] {
        assert_eq!(action("a", key, more).as_deref(), Ok(expected));
    }
}

#[test]
fn ids_are_those_of_flink_on_request() {
    let id = |more| action("pump_1", &["device", "ts"], more).expect("a document");
    assert!(id(&[]).contains(r#""_id":"pump\\_1_2026-03-14 07:00:00.000""#));
    assert!(id(&[("document-id.format", "flink")]).contains(r#""_id":"pump_1_2026-03-14T07:00""#));
}

#[test]
fn id_that_the_server_refuses_is_not_sent() {
    assert!(action(&"é".repeat(256), &["device"], &[]).is_ok());
    for (device, bytes) in [("é".repeat(256) + "x", 513), (String::new(), 0)] {
        let expected = format!("the PRIMARY KEY makes a document id of {bytes} bytes, expected 1 to 512");
        assert_eq!(action(&device, &["device"], &[]), Err(expected));
    }
}
