//! Tests options that refer to site labels: the plan is the same for any value, except for the parts that workers fill in.

use super::cut::{PLACES, TIERS, halves, part_of};
use super::*;
use crate::tests::refused;
use ef_proto::plan::Plan;

/// A job in which each site reads from and writes to its own broker, and runs a lookup join against its own server.
fn fleet(broker: &str, area: &str) -> String {
    format!(
        "CREATE TABLE readings (k STRING, v DOUBLE, ts TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR ts AS ts)
           WITH ('connector' = 'mqtt', 'url' = 'mqtt://{broker}', 'topic' = '{area}/+/reading', 'format' = 'json', 'tier' = 'gateway');
         CREATE TABLE names (k STRING, name STRING) WITH ('connector' = 'redis', 'url' = 'redis://{broker}', 'tier' = 'gateway');
         CREATE TABLE alarms (k STRING, name STRING)
           WITH ('connector' = 'mqtt', 'url' = 'mqtt://{broker}', 'topic' = '{area}/alarm', 'format' = 'json', 'tier' = 'gateway');
         CREATE TABLE totals (k STRING, n BIGINT) WITH ('connector' = 'print');
         INSERT INTO alarms SELECT r.k, n.name FROM readings AS r JOIN names FOR SYSTEM_TIME AS OF r.p AS n ON r.k = n.k
           WHERE r.v > 9;
         INSERT INTO totals SELECT k, COUNT(*) FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
           GROUP BY k, window_start, window_end;"
    )
}

#[test]
fn operators_and_streams_do_not_depend_on_values() {
    let (named, known) = (fleet("${site:broker}", "${site:area}"), fleet("10.1.0.5:1883", "hall-2"));
    let shape = |plan: &Plan| {
        let operators = plan.operators.iter().map(|op| (op.id, op.name.clone(), op.schema.clone(), op.parallelism));
        (operators.collect::<Vec<_>>(), plan.edges.clone())
    };
    for (named, known) in halves(&named).iter().zip(&halves(&known)) {
        assert_eq!(shape(named), shape(known));
        assert!(known.given.is_empty());
    }
    let bridges = |sql: &str| PLACES.map(|place| part_of(sql, &TIERS, place).expect("it plans").bridges);
    assert!(bridges(&named) == bridges(&known));

    let [below, above] = halves(&named);
    assert!(above.given.is_empty(), "the tables are at the sites");
    let tables: Vec<_> = below.given.iter().map(|given| (given.table.as_str(), given.labels())).collect();
    let (broker, both) = (BTreeMap::from([("broker", "url")]), BTreeMap::from([("area", "topic"), ("broker", "url")]));
    assert_eq!(tables, [("readings", both.clone()), ("names", broker), ("alarms", both)]);
    let shown = text(&below);
    for part in [
        "Source(readings, mqtt topic='${site:area}/+/reading', url='mqtt://${site:broker}', json, ",
        "LookupJoin(Inner, names, redis url='redis://${site:broker}', ",
        "Sink(alarms, mqtt topic='${site:area}/alarm', url='mqtt://${site:broker}', json, ",
    ] {
        assert!(shown.contains(part), "{part}\n{shown}");
    }
}

#[test]
fn a_label_is_no_value_in_a_query() {
    let sql = fleet("${site:broker}", "hall-2");
    for wrong in [sql.replace("r.v > 9", "r.k = '${site:k}'"), sql.replace("n.name FROM", "UPPER('${site:k}') FROM")] {
        let error = refused(&wrong);
        assert!(error.message.contains("`${site:…}` has no value in an expression"), "{error}");
        assert!(error.line > 0 && error.to_string().contains("site STRING METADATA"), "{error}");
    }
    let error = refused(&sql.replace("'format' = 'json'", "'format' = '${site:format}'")).to_string();
    assert!(
        error.contains("option 'format': found '${site:format}', but a placeholder is not allowed here"),
        "{error}"
    );
}
