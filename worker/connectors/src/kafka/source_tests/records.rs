//! Tests of how records become rows: keys, metadata, tombstones and undecodable values.

use super::*;
use crate::source_trait::counted;
use arrow_array::Array;
use arrow_array::types::{Int8Type, Int32Type, TimestampMillisecondType};
use ef_proto::counters::Counter;
use ef_proto::schema::TimestampUnit;

#[test]
fn with_row_kinds_a_tombstone_deletes_its_key() {
    for except in [false, true] {
        let world = World::new(&[("t", 1)]);
        for (id, n) in [(1, Some(10)), (2, Some(20)), (1, None), (3, None), (2, Some(21))] {
            let key = format!("{{\"id\":{id}}}");
            let value = n.map(|n| format!("{{\"id\":{id},\"n\":{n}}}"));
            world.write("t", &[Row { key: Some(&key), value: value.as_deref(), timestamp: 7, ..Row::default() }]);
        }
        // Tombstones without a key identify no row to delete.
        world.write("t", &[Row::default(), Row { key: Some("no key"), ..Row::default() }]);
        let mut table = world.table(&[
            ("topic", "t"),
            ("scan.bounded.mode", "latest-offset"),
            ("key.format", "json"),
            ("key.fields", "id"),
            ("value.fields-include", if except { "EXCEPT_KEY" } else { "ALL" }),
            ("error.table", "dead"),
        ]);
        table.fields = vec![Field::new("n", DataType::Int64, false), Field::new("id", DataType::Int32, false)];
        table.metadata = vec![
            ("timestamp", Field::new("ts", DataType::TimestampLtz(TimestampUnit::Milli), false)),
            ("row-kind", Field::new("row-kind", DataType::Int8, false)),
        ];
        let mut source = table.open(0, 1, &[]).expect("opens");
        let (batches, errors) = read(source.as_mut(), |_| false).expect("reads");
        let batch = arrow_select::concat::concat_batches(&batches[0].schema(), &batches).expect("one schema");
        let n: Vec<Option<i64>> = batch.column(0).as_primitive::<Int64Type>().iter().collect();
        assert_eq!(n, [Some(10), Some(20), None, None, Some(21)], "except key: {except}");
        assert_eq!(batch.column(1).as_primitive::<Int32Type>().values(), &[1, 2, 1, 3, 2]);
        assert_eq!(batch.column(2).as_primitive::<TimestampMillisecondType>().values(), &[7; 5]);
        assert_eq!(batch.column(3).as_primitive::<Int8Type>().values(), &[0, 0, 3, 3, 0]);
        assert_eq!(
            (counted(source.as_ref())[Counter::Tombstones], errors.iter().map(RecordBatch::num_rows).sum::<usize>()),
            (1, 1)
        );
    }
}

#[test]
fn key_value_and_metadata_come_together_and_a_tombstone_is_no_row() {
    let world = World::new(&[("t", 1)]);
    let headers = [("h", Some("1")), ("empty", None), ("h", Some("2"))];
    world.write(
        "t",
        &[
            Row {
                key: Some("{\"id\":\"a\"}"),
                value: Some("{\n  \"n\": 1\n}\n"),
                timestamp: 5,
                headers: &headers,
                ..Row::default()
            },
            Row { key: Some("{\"id\":\"a\"}"), timestamp: 6, ..Row::default() },
            Row { value: Some("{\"n\": 2}"), timestamp: 7, ..Row::default() },
            Row { key: Some("no key"), value: Some("{\"n\": 3}"), timestamp: 8, ..Row::default() },
            Row { key: Some("{\"id\":\"c\"}"), value: Some("{\"n\": 4} {}"), timestamp: 9, ..Row::default() },
            Row { key: Some("{\"id\":\"d\"}"), value: Some("{\"n\": 5}"), timestamp: 10, ..Row::default() },
        ],
    );
    let mut table = world.table(&[
        ("topic", "t"),
        ("scan.bounded.mode", "latest-offset"),
        ("key.format", "json"),
        ("key.fields", "k_id"),
        ("key.fields-prefix", "k_"),
        ("value.fields-include", "EXCEPT_KEY"),
        ("error.table", "dead"),
    ]);
    table.fields.push(Field::new("k_id", DataType::String, true));
    let bytes_map = DataType::Map(DataType::String.into(), DataType::Bytes.into());
    table.metadata = vec![
        ("topic", Field::new("topic", DataType::String, false)),
        ("partition", Field::new("partition", DataType::Int32, false)),
        ("offset", Field::new("offset", DataType::Int64, false)),
        ("timestamp", Field::new("ts", DataType::TimestampLtz(TimestampUnit::Milli), false)),
        ("headers", Field::new("headers", bytes_map, false)),
        ("key", Field::new("key", DataType::Bytes, true)),
    ];
    let mut source = table.open(0, 1, &[]).expect("opens");
    let (batches, errors) = read(source.as_mut(), |_| false).expect("reads");
    let batch = arrow_select::concat::concat_batches(&batches[0].schema(), &batches).expect("one schema");
    assert_eq!(numbers(std::slice::from_ref(&batch)), [1, 2, 5]);
    let keys: Vec<_> = batch.column(1).as_string::<i32>().iter().collect();
    assert_eq!(keys, [Some("a"), None, Some("d")]);
    assert_eq!(batch.column(2).as_string::<i32>().value(2), "t");
    assert_eq!(batch.column(3).as_primitive::<Int32Type>().values(), &[0, 0, 0]);
    assert_eq!(batch.column(4).as_primitive::<Int64Type>().values(), &[0, 2, 5]);
    assert_eq!(batch.column(5).as_primitive::<TimestampMillisecondType>().values(), &[5, 7, 10]);
    let map = batch.column(6).as_map();
    assert_eq!(map.value_length(0), 2, "the last of equal headers counts");
    assert_eq!(map.keys().as_string::<i32>().iter().flatten().collect::<Vec<_>>(), ["h", "empty"]);
    let values: Vec<_> = map.values().as_binary::<i32>().iter().collect();
    assert_eq!(values, [Some(&b"2"[..]), None]);
    assert!(batch.column(7).is_null(1) && batch.column(7).as_binary::<i32>().value(2) == b"{\"id\":\"d\"}");
    assert_eq!(counted(source.as_ref())[Counter::Tombstones], 1);
    let errors = arrow_select::concat::concat_batches(&errors[0].schema(), &errors).expect("one schema");
    let text = |column: usize| errors.column(column).as_string::<i32>().iter().flatten().collect::<Vec<_>>();
    assert_eq!(text(1), ["t/0", "t/0"]);
    assert_eq!(errors.column(2).as_primitive::<Int64Type>().values(), &[3, 4]);
    assert_eq!(text(3), ["no key", "{\"n\": 4} {}"]);
    assert!(text(4)[1].contains("expected nothing after the JSON object"), "{:?}", text(4));
}

#[test]
fn bad_record_fails_the_source_with_its_offset_after_earlier_rows() {
    let world = World::new(&[("t", 1)]);
    world.numbers("t", 0, 0..3);
    world.write("t", &[Row { value: Some("{\"n\": \"x\"}"), timestamp: 1, ..Row::default() }]);
    let table = world.table(&[("topic", "t"), ("scan.bounded.mode", "latest-offset")]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    let mut rows = 0;
    let error = loop {
        match read(source.as_mut(), |batches| !batches.is_empty()) {
            Ok((batches, _)) => rows += count(&batches),
            Err(error) => break error,
        }
    };
    assert_eq!(rows, 3);
    assert!(error.message.starts_with("table \"t\": topic t partition 0 offset 3: column \"n\": "), "{error}");
}

#[test]
fn in_format_raw_a_record_without_a_value_is_null() {
    let world = World::new(&[("t", 1)]);
    let row = |value, timestamp| Row { value, timestamp, ..Row::default() };
    world.write("t", &[row(Some("a"), 1), row(None, 2), row(Some(""), 3), row(Some("b"), 4)]);
    let mut table = world.table(&[("topic", "t"), ("scan.bounded.mode", "latest-offset"), ("format", "raw")]);
    for (nullable, expected) in
        [(true, vec![Some("a"), None, Some(""), Some("b")]), (false, vec![Some("a"), Some(""), Some("b")])]
    {
        table.fields = vec![Field::new("v", DataType::String, nullable)];
        table.metadata = vec![("offset", Field::new("at", DataType::Int64, false))];
        let mut source = table.open(0, 1, &[]).expect("opens");
        let (batches, _) = read(source.as_mut(), |_| false).expect("reads");
        let batch = arrow_select::concat::concat_batches(&batches[0].schema(), &batches).expect("one schema");
        assert_eq!(batch.column(0).as_string::<i32>().iter().collect::<Vec<_>>(), expected);
        assert_eq!(batch.column(1).len(), expected.len());
        assert_eq!(counted(source.as_ref())[Counter::Tombstones], if nullable { 0 } else { 1 });
    }
}
