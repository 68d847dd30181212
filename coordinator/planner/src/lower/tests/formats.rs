//! Tests formats in plans: changelog sources, columns that cannot be pruned, and descriptors embedded in the plan.

use crate::contract::inspector::ModelInspector;
use crate::contract::options::PlanOptions;
use crate::plan;
use crate::tests::{kinds, planned, refused, try_plan};
use ef_proto::connector::TableFormat;
use ef_proto::plan::{ExchangeStrategy, ModelSpec, OperatorKind, Plan, Source};
use ef_proto::schema::Schema;
use std::collections::BTreeMap;

const CDC: &str = "
CREATE TABLE cdc (
  id BIGINT, region STRING, amount DOUBLE, place ROW<x DOUBLE, y DOUBLE>, ts TIMESTAMP(3), path STRING METADATA FROM 'file.path' VIRTUAL,
  cents AS CAST(amount * 100 AS BIGINT), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND
) WITH ('connector' = 'filesystem', 'path' = 'cdc', 'format' = 'debezium-json');
";

fn source(plan: &Plan) -> &Source {
    let OperatorKind::Source(source) = kinds(plan, "Source")[0] else { unreachable!() };
    source
}

fn names(schema: &Schema) -> Vec<&str> {
    schema.fields.iter().map(|field| field.name.as_str()).collect()
}

#[test]
fn a_source_of_changes_carries_their_kinds_through_projections_to_a_retracting_aggregate() {
    let sql = format!(
        "{CDC} SELECT region, COUNT(*) AS n, SUM(cents) AS cents, MAX(path) AS p FROM cdc WHERE place.x > 1 GROUP BY region;"
    );
    for parallelism in [1, 4] {
        let plan = planned(&sql, parallelism);
        let source = source(&plan);
        assert!(source.is_changelog());
        assert_eq!(names(&source.physical), ["region", "amount", "place", "ts", "path", "_op"]);
        assert_eq!(source.metadata, [(4, "file.path".to_string())]);
        assert_eq!(names(&plan.operators[0].schema).last(), Some(&"_op"));
        let OperatorKind::GroupAggregate(group) = kinds(&plan, "GroupAggregate")[0] else { unreachable!() };
        assert!(group.retracting);
        assert!(plan.edges.iter().all(|edge| edge.changelog), "{:?}", plan.edges);
        // Changes of a row keep their order: they are partitioned by key, or all sent to one subtask.
        assert!(plan.edges.iter().all(|edge| edge.exchange != ExchangeStrategy::Rebalance), "{:?}", plan.edges);
    }
}

#[test]
fn row_kind_becomes_a_column_and_back() {
    let to = format!(
        "{CDC} CREATE TABLE o (op STRING, id BIGINT) WITH ('connector' = 'filesystem', 'path' = 'o', 'format' = 'json');
         INSERT INTO o SELECT op, id FROM TO_CHANGELOG(input => TABLE cdc, op_mapping => MAP['INSERT, UPDATE_AFTER', 'there', 'DELETE', 'gone']);"
    );
    let plan = planned(&to, 2);
    assert!(plan.edges.iter().any(|edge| edge.changelog) && !plan.edges.last().expect("into the sink").changelog);
    let log = "CREATE TABLE log (id BIGINT, kind STRING, v INT) WITH ('connector' = 'filesystem', 'path' = 'log', 'format' = 'json');";
    let from = "FROM FROM_CHANGELOG(input => TABLE log, op => DESCRIPTOR(kind), op_mapping => MAP['c, r', 'INSERT', 'd', 'DELETE'])";
    let plan = planned(&format!("{log} SELECT id, SUM(v) AS v {from} GROUP BY id;"), 2);
    let OperatorKind::GroupAggregate(group) = kinds(&plan, "GroupAggregate")[0] else { unreachable!() };
    assert!(group.retracting);
    for (sql, expected) in [
        (format!("{log} SELECT * FROM FROM_CHANGELOG(input => TABLE log);"), "column `op` does not exist"),
        (
            format!("{log} SELECT * FROM FROM_CHANGELOG(input => TABLE log, op => DESCRIPTOR(v));"),
            "`v` is not a STRING",
        ),
        (format!("{log} SELECT * {};", from.replace("'DELETE'", "'GONE'")), "'GONE' is not a changelog operation"),
        (format!("{CDC} SELECT * FROM TO_CHANGELOG(input => TABLE cdc, op => DESCRIPTOR(id));"), "column `id` already"),
        (format!("{CDC} SELECT * FROM TO_CHANGELOG(input => TABLE cdc PARTITION BY id);"), "PARTITION BY in TO_"),
    ] {
        let error = refused(&sql).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn events_that_may_come_twice_are_counted_once_by_the_primary_key() {
    let keyed = CDC.replace("WATERMARK", "PRIMARY KEY (id) NOT ENFORCED, WATERMARK");
    let set = "SET 'table.exec.source.cdc-events-duplicate' = 'TRUE';";
    let query = "SELECT region, COUNT(*) AS n FROM cdc GROUP BY region;";
    for (sql, once) in [(format!("{set}{keyed}"), true), (keyed.clone(), false), (format!("{set}{CDC}"), false)] {
        let plan = planned(&format!("{sql}{query}"), 2);
        let replaces = |kind: &&OperatorKind| matches!(kind, OperatorKind::TopN(top) if top.replaces);
        assert_eq!(kinds(&plan, "TopN").iter().filter(|kind| replaces(kind)).count(), usize::from(once), "{sql}");
    }
    let error = refused(&format!("{}{keyed}{query}", set.replace("TRUE", "maybe"))).to_string();
    assert!(error.contains("'maybe'") && error.contains("true or false"), "{error}");
}

#[test]
fn changes_without_an_aggregate_reach_only_sinks_that_take_them() {
    let into = |format: &str| {
        format!(
            "{CDC} CREATE TABLE o (id BIGINT, cents BIGINT) WITH ('connector' = 'filesystem', 'path' = 'o', 'format' = '{format}'); \
             INSERT INTO o SELECT id, cents FROM cdc WHERE amount > 1;"
        )
    };
    for format in ["debezium-json", "changelog-json"] {
        let plan = planned(&into(format), 1);
        assert!(plan.edges.iter().all(|edge| edge.changelog));
    }
    for format in ["json", "csv"] {
        assert!(planned(&into(format), 1).has_final_answer());
        let unbounded = into(format).replace("'path' = 'cdc'", "'path' = 'cdc', 'source.monitor-interval' = '1 s'");
        let error = refused(&unbounded).to_string();
        assert!(error.contains("`o`") && error.contains("'debezium-json'"), "{error}");
    }
    let plain = "CREATE TABLE s (id BIGINT) WITH ('connector' = 'datagen'); \
                 CREATE TABLE o (id BIGINT) WITH ('connector' = 'filesystem', 'path' = 'o', 'format' = 'debezium-json'); \
                 INSERT INTO o SELECT id FROM s;";
    let OperatorKind::Sink(sink) = kinds(&planned(plain, 1), "Sink")[0].clone() else { unreachable!() };
    assert!(sink.changelog, "rows that are only inserted are creations");
}

#[test]
fn operators_that_take_only_inserted_rows_refuse_a_source_of_changes() {
    let windows = "FROM TABLE(TUMBLE(TABLE cdc, DESCRIPTOR(ts), INTERVAL '10' SECOND))";
    let sessions = windows.replace("TUMBLE", "SESSION");
    for (query, what) in [
        (format!("SELECT * {windows}"), "TUMBLE"),
        (format!("SELECT COUNT(*) {sessions} GROUP BY window_start, window_end"), "SESSION"),
        (format!("SELECT COUNT(*) {windows} GROUP BY window_start"), "window_end"),
        (format!("SELECT LAST_VALUE(ts) {windows} GROUP BY window_start, window_end"), "order of arrival"),
    ] {
        let error = refused(&format!("{CDC} {query};")).to_string();
        assert!(error.contains(&format!("{what} over rows that are updated later is not supported")), "{error}");
        assert!(error.contains("line 6"), "{error}");
    }
}

#[test]
fn positional_columns_are_not_pruned() {
    let table = |format: &str| {
        format!(
            "CREATE TABLE s (a BIGINT, b STRING, c DOUBLE) WITH ('connector' = 'filesystem', 'path' = 's', 'format' = '{format}'); SELECT c FROM s;"
        )
    };
    assert_eq!(names(&source(&planned(&table("csv"), 1)).physical), ["a", "b", "c"]);
    assert_eq!(names(&source(&planned(&table("json"), 1)).physical), ["c"]);
    for format in ["avro", "protobuf"] {
        let error = try_plan(&table(format), 1).unwrap_err().to_string();
        assert!(error.contains(format), "{error}");
    }
    let error = try_plan(&table("avro"), 1).unwrap_err().to_string();
    assert!(error.contains("'avro' is for messages, not for lines of files"), "{error}");
    let raw = "CREATE TABLE s (line STRING, n AS CHAR_LENGTH(line)) WITH ('connector' = 'filesystem', 'path' = 's', 'format' = 'raw'); SELECT n FROM s;";
    assert!(matches!(source(&planned(raw, 1)).format, Some(TableFormat::Raw(_))));
    let error = refused(&raw.replace("line STRING, n AS CHAR_LENGTH(line)", "n INT")).to_string();
    assert!(error.contains("'raw' in files has one value per line"), "{error}");
}

/// A test stub for the planner's file access, which knows one protobuf descriptor file.
struct Files;

impl ModelInspector for Files {
    fn inspect_model(
        &self,
        _: &str,
        _: &Schema,
        _: &Schema,
        _: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        Err("no models in these tests".into())
    }

    fn read_protobuf_descriptor(&self, path: &str, message: &str) -> Result<String, String> {
        match (path, message) {
            ("orders.desc", "shop.Order") => Ok("Cg==".into()),
            _ => Err(format!("no message '{message}'")),
        }
    }
}

#[test]
fn a_descriptor_file_is_read_when_its_table_is_declared_and_its_errors_point_there() {
    let plan = |path: &str| {
        let sql = format!(
            "CREATE TABLE s (id BIGINT) WITH (\n'connector' = 'filesystem', 'path' = 's', 'format' = 'protobuf',\n\
             'protobuf.message-class-name' = 'shop.Order',\n'protobuf.descriptor-file' = '{path}'); SELECT * FROM s;"
        );
        plan(&sql, &BTreeMap::new(), PlanOptions::default(), &Files).unwrap_err().to_string()
    };
    let error = plan("other.desc");
    assert!(error.contains("option 'protobuf.descriptor-file': file 'other.desc': no message 'shop.Order'"), "{error}");
    assert!(error.contains("line 4"), "{error}");
    // Planning must fail if the protobuf descriptor file can be read but is not a valid descriptor.
    let error = plan("orders.desc");
    assert!(error.contains("option 'protobuf.message-class-name'") && !error.contains("is missing"), "{error}");
}

#[test]
fn constant_arguments_of_bit_fields_are_checked() {
    for (call, expected) in [
        ("READ_INT(b, 0, 8, 'large')", "the bit order is 'large'"),
        ("READ_FLOAT(b, 0, 24)", "24 bits, expected 16, 32 or 64"),
    ] {
        let table = "CREATE TABLE t (b BYTES) WITH ('connector' = 'filesystem', 'path' = 'p', 'format' = 'raw');";
        let error = refused(&format!("{table} SELECT {call} FROM t;")).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn json_wildcard_keeps_the_columns_that_can_hold_an_object() {
    for (options, expected) in [
        ("'json.records' = '$.*'", vec!["total", "tags", "text", "v"]),
        ("'json.records' = '$.lines.*'", vec!["total", "tags", "text", "v"]),
        ("'json.records' = '$.*', 'json.ignore-parse-errors' = 'true'", vec!["total", "tags", "text", "n", "v"]),
        ("'json.records' = '$.readings[*]'", vec!["v"]),
    ] {
        let sql = format!(
            "CREATE TABLE s (total ROW<v INT>, tags MAP<STRING, INT>, text STRING, n INT, v INT)
             WITH ('connector' = 'filesystem', 'path' = 's', 'format' = 'json', {options}); SELECT v FROM s;"
        );
        assert_eq!(names(&source(&planned(&sql, 1)).physical), expected, "{options}");
    }
}
