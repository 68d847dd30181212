//! Tests upsert sinks: how rows are partitioned among subtasks, and which queries are rejected.

use super::*;

fn table(name: &str, columns: &str, mode: &str) -> String {
    format!("CREATE TABLE {name} ({columns}) WITH ('connector' = 'redis', 'url' = 'redis://cache', 'mode' = '{mode}');")
}

fn totals() -> String {
    table("totals", "device STRING, n BIGINT, PRIMARY KEY (device) NOT ENFORCED", "hash")
}

/// The exchange in front of the sink, at parallelism 4.
fn exchanges(sql: &str) -> Vec<ExchangeStrategy> {
    let plan = planned(sql, 4);
    let sink = plan.operators.iter().find(|op| matches!(op.kind, OperatorKind::Sink(_))).expect("a sink");
    plan.inputs_of(sink.id).map(|edge| edge.exchange.clone()).collect()
}

#[test]
fn upsert_sinks_match_golden_file() {
    golden(
        "upsert",
        &format!(
            "{SENSOR} {} {} INSERT INTO totals SELECT device_id, COUNT(*) FROM nab GROUP BY device_id;
             INSERT INTO latest SELECT ts, device_id, `value` FROM nab;",
            totals(),
            table("latest", "ts TIMESTAMP(3), device STRING, v DOUBLE, PRIMARY KEY (device) NOT ENFORCED", "hash"),
        ),
    );
}

#[test]
fn rows_of_a_key_meet_in_one_subtask_of_the_sink() {
    let hourly =
        table("hourly", "device STRING, at TIMESTAMP(3), n BIGINT, PRIMARY KEY (device, at) NOT ENFORCED", "hash");
    let tumbled = "SELECT device_id, window_start, COUNT(*) FROM TABLE(TUMBLE(TABLE nab, DESCRIPTOR(ts), INTERVAL '1' HOUR)) \
                   GROUP BY device_id, window_start, window_end;";
    for (declared, insert, expected) in [
        // Queries whose rows are already partitioned by the sink's primary key, or by some of its columns.
        (totals(), "totals SELECT device_id, COUNT(*) FROM nab GROUP BY device_id;", vec![ExchangeStrategy::Forward]),
        (hourly, &format!("hourly {tumbled}"), vec![ExchangeStrategy::Forward]),
        // Queries without a GROUP BY, or grouped by a key other than the sink's primary key.
        (totals(), "totals SELECT device_id, CAST(`value` AS BIGINT) FROM nab;", vec![ExchangeStrategy::Hash(vec![0])]),
        (
            totals(),
            "totals SELECT UPPER(device_id), COUNT(*) FROM nab GROUP BY device_id;",
            vec![ExchangeStrategy::Hash(vec![0])],
        ),
        // A UNION of two queries needs an exchange before the upsert sink, although either query alone would need none.
        (
            totals(),
            "totals SELECT device_id, COUNT(*) FROM nab GROUP BY device_id; INSERT INTO totals SELECT device_id, 1 FROM nab;",
            vec![ExchangeStrategy::Hash(vec![0]), ExchangeStrategy::Hash(vec![0])],
        ),
    ] {
        let sql = format!("{SENSOR} {declared} INSERT INTO {insert}");
        assert_eq!(exchanges(&sql), expected, "{sql}");
    }
}

#[test]
fn sinks_without_a_key_are_fed_as_before() {
    let stream = "CREATE TABLE s (d STRING, v DOUBLE) WITH ('connector' = 'redis', 'url' = 'redis://cache', 'mode' = 'stream', 'key' = 's');";
    let sql = format!("{SENSOR} {stream} INSERT INTO s SELECT device_id, `value` FROM nab;");
    assert_eq!(exchanges(&sql), [ExchangeStrategy::Forward]);
}

#[test]
fn an_upserting_sink_may_have_a_parallelism_of_its_own() {
    let sql =
        format!("{SENSOR} {} INSERT INTO totals SELECT device_id, COUNT(*) FROM nab GROUP BY device_id;", totals());
    let plain = planned(&sql, 2);
    let sink = plain.operators.iter().find(|op| op.name.starts_with("Sink")).expect("a sink").id;
    let overrides = BTreeMap::from([(sink, 3)]);
    let options = PlanOptions { name: "test".into(), parallelism: Some(2), overrides, ..PlanOptions::default() };
    let plan = plan(&sql, &BTreeMap::new(), options, &NoModels).expect("any parallelism is possible");
    assert_eq!(plan.inputs_of(sink).next().expect("it is fed").exchange, ExchangeStrategy::Hash(vec![0]));
}

const CDC: &str = "CREATE TABLE cdc (id BIGINT, region STRING, PRIMARY KEY (id) NOT ENFORCED)
    WITH ('connector' = 'filesystem', 'path' = 'cdc', 'format' = 'debezium-json');";

#[test]
fn changes_that_are_read_by_a_key_can_be_kept_by_it() {
    let sql = format!("{SENSOR} {} {CDC} INSERT INTO totals SELECT CAST(id AS STRING), id + 1 FROM cdc;", totals());
    assert_eq!(exchanges(&sql), [ExchangeStrategy::Hash(vec![0])]);
}

#[test]
fn updates_that_a_sink_cannot_keep_are_refused_where_they_are_inserted() {
    let stream = table("totals", "device STRING, n BIGINT, PRIMARY KEY (device) NOT ENFORCED", "stream");
    let hook = "CREATE TABLE totals (device STRING, n BIGINT) WITH ('connector' = 'http', 'url' = 'http://hook', 'format' = 'json');";
    let grouped =
        "SELECT device_id, COUNT(*) FROM nab /*+ OPTIONS('source.monitor-interval' = '1 s') */ GROUP BY device_id;";
    for (declared, query, expected) in [
        (stream.as_str(), grouped, "table `totals` takes only inserted rows, but this query updates rows"),
        (hook, grouped, "table `totals` takes only inserted rows, but this query updates rows"),
        (
            &totals(),
            "SELECT device_id, COUNT(*) FROM nab GROUP BY device_id, `value`;",
            "the query updates rows by value, which the PRIMARY KEY (device) of table `totals` does not tell apart",
        ),
        (
            &totals(),
            "SELECT MAX(device_id), COUNT(*) FROM nab GROUP BY `value`;",
            "the query updates rows by value, which the PRIMARY KEY (device)",
        ),
        // This query is rejected: two orders of the same region would have the same primary key in the sink and delete
        // each other.
        (
            &format!("{} {CDC}", totals()),
            "SELECT region, id FROM cdc;",
            "the query updates rows by id, which the PRIMARY KEY (device) of table `totals` does not tell apart",
        ),
        (&format!("{} {CDC}", totals()), "SELECT region, 1 FROM cdc;", "the query updates rows by id"),
    ] {
        let error =
            try_plan(&format!("{SENSOR} {declared} INSERT INTO totals {query}"), 2).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn materializer_ignores_columns_that_differ_in_a_retraction() {
    let ranking = "(SELECT *, ROW_NUMBER() OVER (ORDER BY k) AS n FROM t) AS l WHERE n <= 3";
    let join = "t AS l LEFT JOIN (SELECT k, COUNT(*) AS n FROM t GROUP BY k) AS r ON l.k = r.k";

    for from in [ranking, join] {
        for call in ["CURRENT_TIMESTAMP", "UUID()", "RAND()"] {
            let sql = format!(
                "CREATE TABLE t (id INT, k INT) WITH ('connector' = 'datagen');
                 CREATE TABLE ranks (id INT, n BIGINT, stamp STRING, PRIMARY KEY (id) NOT ENFORCED)
                 WITH ('connector' = 'upsert-kafka', 'topic' = 'ranks', 'properties.bootstrap.servers' = 'broker:9092',
                       'key.format' = 'json', 'value.format' = 'json');
                 INSERT INTO ranks SELECT l.id, n, CAST({call} AS STRING) FROM {from};"
            );
            let plan = planned(&sql, 2);

            let last = kinds(&plan, "TopN").pop();
            assert!(matches!(last, Some(OperatorKind::TopN(top)) if top.materializes && top.volatile == [2]), "{sql}");

            let plan = planned(&format!("SET 'table.exec.sink.upsert-materialize' = 'NONE'; {sql}"), 2);
            assert_eq!(kinds(&plan, "TopN").len(), if from == ranking { 2 } else { 0 }, "{sql}");
        }
    }
}

#[test]
fn group_by_over_another_has_the_written_keys() {
    let versions = "t JOIN sums FOR SYSTEM_TIME AS OF t.now ON t.id = k";
    let unnamed = format!("(SELECT k AS k, total AS total FROM {versions})");

    for from in [versions, &unnamed, "joined", "sums CROSS JOIN UNNEST(ARRAY[1, 2]) AS items (item)"] {
        for (keys, count) in
            [("k", 1), ("k, total", 2), ("k HAVING MAX(total) > 1", 1), ("k HAVING total > COUNT(*)", 2)]
        {
            let sql = format!(
                "CREATE TABLE t (id INT, now AS PROCTIME()) WITH ('connector' = 'datagen');
                 CREATE TABLE u (k INT, v INT) WITH ('connector' = 'datagen');
                 CREATE VIEW sums AS SELECT k, SUM(v) AS total FROM u GROUP BY k;
                 CREATE VIEW joined AS SELECT k, total FROM {versions};
                 WITH other AS (SELECT total FROM sums GROUP BY k, total) SELECT k, COUNT(*) FROM {from} GROUP BY {keys};"
            );
            let plan = planned(&sql, 1);

            let last = kinds(&plan, "GroupAggregate").pop();
            assert!(matches!(last, Some(OperatorKind::GroupAggregate(group)) if group.keys.len() == count), "{sql}");
        }
    }
}

#[test]
fn keys_of_an_unnamed_subquery_are_kept_in_views_and_table_arguments() {
    let unnamed = "(SELECT k AS k, total AS total FROM t JOIN sums FOR SYSTEM_TIME AS OF t.now ON t.id = k)";

    for (keys, count) in [("k", 1), ("k, total", 2)] {
        let grouped = format!("SELECT k, COUNT(*) AS n FROM {unnamed} GROUP BY {keys}");
        for query in [
            format!("CREATE VIEW grouped AS {grouped}; SELECT * FROM grouped"),
            format!("SELECT /*+ STATE_TTL('g' = '1 d') */ g.k, n FROM ({grouped}) AS g JOIN u ON g.k = u.k"),
        ] {
            let sql = format!(
                "CREATE TABLE t (id INT, now AS PROCTIME()) WITH ('connector' = 'datagen');
                 CREATE TABLE u (k INT, v INT) WITH ('connector' = 'datagen');
                 CREATE VIEW sums AS SELECT k, SUM(v) AS total FROM u GROUP BY k;
                 {query};"
            );
            let plan = planned(&sql, 1);

            let last = kinds(&plan, "GroupAggregate").pop();
            assert!(matches!(last, Some(OperatorKind::GroupAggregate(group)) if group.keys.len() == count), "{sql}");
        }
    }
}
