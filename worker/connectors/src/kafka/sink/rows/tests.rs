//! Tests of how rows are encoded as records.

use super::*;
use crate::rejected::tests::{place_with_error_table, taken};
use arrow_array::{ArrayRef, Int8Array, Int64Array, StringArray};
use ef_proto::connector::{SinkConnector, TableOptions};
use ef_proto::schema::DataType;
use std::sync::Arc;

fn schema() -> Schema {
    let field = |name: &str, ty, nullable| Field::new(name, ty, nullable);
    Schema::new(vec![field("k_id", DataType::Int64, false), field("name", DataType::String, true)])
}

fn options(connector: &str, more: &[(&str, &str)], changelog: bool) -> KafkaSinkOptions {
    let pairs = [("connector", connector), ("topic", "out"), ("properties.bootstrap.servers", "b:1")];
    let map = pairs.iter().chain(more).map(|(key, value)| (key.to_string(), value.to_string())).collect();
    let mut options = TableOptions::new("t", map);
    let (connector, _) =
        crate::testing::parse_sink(&mut options, &schema(), &["k_id".to_string()], changelog).expect("valid");
    options.finish().expect("all known");
    match connector {
        SinkConnector::Kafka(sink) => *sink,
        other => panic!("{other:?}"),
    }
}

fn batch(ops: Option<[RowKind; 4]>) -> RecordBatch {
    let ids: ArrayRef = Arc::new(Int64Array::from(vec![1, 2, 2, 3]));
    let names: ArrayRef = Arc::new(StringArray::from(vec![Some("a"), None, Some("b"), Some("c")]));
    match ops {
        None => RecordBatch::try_new(schema().to_arrow(), vec![ids, names]).expect("fits"),
        Some(ops) => {
            let ops: ArrayRef = Arc::new(Int8Array::from(ops.map(|op| op as i8).to_vec()));
            RecordBatch::try_new(schema().with_op().to_arrow(), vec![ids, names, ops]).expect("fits")
        }
    }
}

fn records(options: &KafkaSinkOptions, batch: &RecordBatch, bytes_max: usize) -> Result<Vec<(String, String)>> {
    let changelog = batch.num_columns() == 3;
    let mut rows = KafkaRecordEncoder::new(options, &schema(), changelog, bytes_max, &crate::stdout::tests::place())?;
    let mut found = Vec::new();
    let text = |bytes: Option<&[u8]>| bytes.map_or("-".into(), |bytes| String::from_utf8_lossy(bytes).into_owned());
    rows.each(batch, |record| {
        found.push((text(record.key), text(record.value)));
        Ok(())
    })?;
    Ok(found)
}

fn expect(found: Result<Vec<(String, String)>>, expected: &[(&str, &str)]) {
    let expected: Vec<_> = expected.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    assert_eq!(found.expect("encodes"), expected);
}

#[test]
fn values_are_whole_rows_and_keys_are_their_columns() {
    let plain = options("kafka", &[("format", "json")], false);
    let whole = [
        ("-", "{\"k_id\":1,\"name\":\"a\"}"),
        ("-", "{\"k_id\":2,\"name\":null}"),
        ("-", "{\"k_id\":2,\"name\":\"b\"}"),
        ("-", "{\"k_id\":3,\"name\":\"c\"}"),
    ];
    expect(records(&plain, &batch(None), 1000), &whole);
    let keyed = [
        ("key.format", "csv"),
        ("key.fields", "k_id"),
        ("key.fields-prefix", "k_"),
        ("value.format", "json"),
        ("value.fields-include", "EXCEPT_KEY"),
    ];
    let parts =
        [("1", "{\"name\":\"a\"}"), ("2", "{\"name\":null}"), ("2", "{\"name\":\"b\"}"), ("3", "{\"name\":\"c\"}")];
    expect(records(&options("kafka", &keyed, false), &batch(None), 1000), &parts);
}

#[test]
fn upserts_write_what_a_key_has_become_and_tombstones_for_deleted_ones() {
    let upsert = options("upsert-kafka", &[("key.format", "json"), ("value.format", "json")], true);
    let ops = [RowKind::Insert, RowKind::UpdateBefore, RowKind::UpdateAfter, RowKind::Delete];
    let expected = [
        ("{\"k_id\":1}", "{\"k_id\":1,\"name\":\"a\"}"),
        ("{\"k_id\":2}", "{\"k_id\":2,\"name\":\"b\"}"),
        ("{\"k_id\":3}", "-"),
    ];
    expect(records(&upsert, &batch(Some(ops)), 1000), &expected);
    // If a filter lets only the retraction of an update through, it becomes a tombstone.
    let ops = [RowKind::UpdateBefore, RowKind::UpdateBefore, RowKind::UpdateAfter, RowKind::UpdateBefore];
    let gone = [("{\"k_id\":1}", "-"), ("{\"k_id\":2}", "{\"k_id\":2,\"name\":\"b\"}"), ("{\"k_id\":3}", "-")];
    expect(records(&upsert, &batch(Some(ops)), 1000), &gone);
}

#[test]
fn null_in_format_raw_is_no_value_and_no_key() {
    let raw = [
        ("key.format", "raw"),
        ("key.fields", "name"),
        ("value.format", "raw"),
        ("value.fields-include", "EXCEPT_KEY"),
    ];
    let found = records(&options("kafka", &raw, false), &batch(None), 1000).expect("encodes");
    assert_eq!(found.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["a", "-", "b", "c"]);
    let raw = [raw[0], ("key.fields", "k_id"), raw[2], raw[3]];
    let found = records(&options("kafka", &raw, false), &batch(None), 1000).expect("encodes");
    assert_eq!(found.iter().map(|(_, value)| value.as_str()).collect::<Vec<_>>(), ["a", "-", "b", "c"]);
}

#[test]
fn oversized_row_is_refused_before_it_enters_a_checkpoint() {
    let plain = options("kafka", &[("format", "json")], false);
    let error = records(&plain, &batch(None), 21).expect_err("too large");
    assert!(error.message.contains("a record of 22 bytes, more than 21"), "{error}");
    assert!(error.message.contains("{\"k_id\":2"), "{error}");
}

#[test]
fn oversized_rows_and_null_keys_for_a_compacted_topic_are_rejected_and_the_others_pass() {
    let keyed = options("kafka", &[("key.format", "raw"), ("key.fields", "name"), ("value.format", "csv")], false);
    let plain = options("kafka", &[("format", "json")], false);
    let encode = |options: &KafkaSinkOptions, bytes_max, is_compacted: bool| {
        let mut rows = KafkaRecordEncoder::new(options, &schema(), false, bytes_max, &place_with_error_table())?;
        rows.check_compaction_with(move || is_compacted);
        let mut passed = 0;
        rows.each(&batch(None), |_| {
            passed += 1;
            Ok(())
        })?;
        Ok::<_, Error>((passed, taken(rows.rejected()).into_iter().map(|(raw, _)| raw).collect::<Vec<_>>()))
    };
    assert_eq!(encode(&plain, 21, false), Ok((3, vec!["{\"k_id\":2,\"name\":null}".to_owned()])));
    assert_eq!(encode(&keyed, 1000, false), Ok((4, vec![])));
    assert_eq!(encode(&keyed, 1000, true), Ok((3, vec!["2,".to_owned()])));
    let error = encode(&plain, 1000, true).expect_err("no row can have a key");
    assert!(error.message.ends_with("set 'key.format' and 'key.fields'"), "{error}");
}

#[test]
fn changelog_value_without_key_columns_keeps_its_row_kind() {
    let pairs = [
        ("key.format", "csv"),
        ("key.fields", "k_id"),
        ("value.format", "debezium-json"),
        ("value.fields-include", "EXCEPT_KEY"),
    ];
    let deletes = batch(Some([RowKind::Delete; 4])).slice(0, 1);

    let found = records(&options("kafka", &pairs, true), &deletes, 1000);
    expect(found, &[("1", r#"{"before":{"name":"a"},"after":null,"op":"d"}"#)]);
}
