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
    assert_eq!(written(3), Err("'index' names a column that is NULL".into()));
}

#[test]
fn two_keys_never_have_one_id() {
    let keys = ["", "_", "\\", "a", "a_", "_a", "\\_"];
    let ids = keys.iter().flat_map(|a| keys.iter().map(move |b| id(vec![a.to_string(), b.to_string()], "_")));
    assert_eq!(ids.collect::<std::collections::BTreeSet<_>>().len(), keys.len() * keys.len());
    assert_eq!(id(vec!["dev_1".into()], "_"), "dev_1", "one column is its text");
}
