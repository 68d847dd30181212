//! What sites receive of a job's SQL. Each value with `MARK` belongs to another part than the gateway's in plant A.

use super::*;
use crate::contract::options::JobPartSpec;
use crate::tests::AnyModel;
use ef_proto::placement::Tier;

const READINGS: &str = "CREATE TABLE readings (pump STRING, v DOUBLE, ts TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR ts AS ts)
    WITH ('connector' = 'mqtt', 'url' = 'mqtt://${broker}', 'topic' = 'pumps', 'format' = 'json', 'tier' = 'gateway',
          'site.selector' = 'plant=a');
    CREATE TABLE alerts (pump STRING, v DOUBLE) WITH ('connector' = 'print', 'tier' = 'gateway', 'site.selector' = 'plant=a');";

fn select_part(here: Tier, plant: &str) -> PlanOptions {
    let cut = JobPartSpec {
        job: "j1".into(),
        tiers: vec![Tier::Gateway, Tier::Regional, Tier::Cloud],
        here,
        site: format!("{plant}/1"),
        labels: [("plant".to_string(), plant.to_string())].into(),
        slices: true,
        continued: BTreeMap::new(),
        columns: BTreeMap::new(),
    };
    PlanOptions { cut: Some(cut), ..PlanOptions::default() }
}

/// Reduces the SQL for these parts, and checks that they get the same operators from it.
#[track_caller]
fn reduce(sql: &str, vars: &[(&str, &str)], parts: &[PlanOptions]) -> ReducedSql {
    let vars =
        vars.iter().chain(&[("broker", "own-broker")]).map(|(name, value)| (name.to_string(), value.to_string()));
    let vars: BTreeMap<String, String> = vars.collect();
    let reduced = reduce_sql_to_parts(sql, &vars, parts, &AnyModel).unwrap_or_else(|error| panic!("{error}"));

    for part in parts {
        let plan = |sql, vars| plan_part(sql, vars, part.clone(), &AnyModel).expect("it can be planned").plan;
        assert_eq!(plan(&reduced.sql, &reduced.vars).operators, plan(sql, &vars).operators);
    }
    reduced
}

#[track_caller]
fn assert_gateway_gets_no_mark(statements: &str, vars: &[(&str, &str)]) -> ReducedSql {
    let reduced = reduce(&format!("{READINGS}\n{statements}"), vars, &[select_part(Tier::Gateway, "a")]);
    assert!(!format!("{reduced:?}").contains("MARK"), "{}\n{:?}", reduced.sql, reduced.vars);
    assert!(reduced.sql.contains("'mqtt://${broker}'") && reduced.vars["broker"] == "own-broker", "{reduced:?}");
    reduced
}

#[test]
fn options_of_cloud_sinks_are_withheld() {
    for options in [
        "'http', 'url' = 'https://MARK.example/hook?key=${key}', 'format' = 'json', 'headers.X-MARK' = 'Bearer MARK'",
        "'kafka', 'topic' = 'MARK', 'properties.bootstrap.servers' = 'MARK:9092', 'format' = 'json',
         'properties.security.protocol' = 'SASL_SSL', 'properties.sasl.mechanism' = 'PLAIN',
         'properties.sasl.username' = 'MARK', 'properties.sasl.password' = '${secret:MARK}'",
        "'postgres', 'url' = 'postgresql://MARK/MARK', 'username' = '${key}', 'password' = '${secret:MARK}', 'table-name' = 'MARK'",
        "'mqtt', 'url' = 'mqtts://MARK', 'topic' = 'MARK/{pump}', 'format' = 'json', 'username' = 'MARK'",
        "'redis', 'url' = 'redis://MARK', 'key.prefix' = 'MARK'",
        "'elasticsearch', 'hosts' = 'https://MARK:9200', 'index' = 'mark-${lower}'",
        "'filesystem', 'path' = '/MARK/it''s', 'format' = 'csv'",
        "'print', 'print-identifier' = 'MARK'",
    ] {
        let key = if options.contains("redis") { ", PRIMARY KEY (pump) NOT ENFORCED" } else { "" };
        let statements = format!(
            "CREATE TABLE sent (pump STRING, v DOUBLE{key}) WITH ('connector' = {options}); INSERT INTO sent SELECT pump, v FROM readings;"
        );
        let reduced = assert_gateway_gets_no_mark(&statements, &[("key", "MARK"), ("lower", "x"), ("unused", "MARK")]);
        assert_eq!(reduced.vars.len(), 1, "{reduced:?}");
    }
}

#[test]
fn options_of_broadcast_and_lookup_tables_are_withheld() {
    assert_gateway_gets_no_mark(
        "CREATE TABLE limits (pump STRING, v DOUBLE, PRIMARY KEY (pump) NOT ENFORCED) WITH ('connector' = 'postgres',
             'url' = 'postgresql://MARK/plant', 'username' = 'MARK', 'table-name' = 'MARK', 'scan.mode' = 'snapshot', 'tier' = 'cloud');
         CREATE TABLE owners (pump STRING, owner STRING)
             WITH ('connector' = 'redis', 'url' = 'redis://MARK', 'format' = 'json', 'tier' = 'cloud');
         CREATE TABLE makers (pump STRING, maker STRING) WITH ('connector' = 'http',
             'url' = 'https://MARK/pumps/{pump}?key=MARK&t=${secret:MARK}', 'format' = 'json', 'tier' = 'cloud');
         CREATE TABLE owned (owner STRING) WITH ('connector' = 'print');
         INSERT INTO alerts SELECT r.pump, r.v FROM readings r JOIN limits FOR SYSTEM_TIME AS OF r.p l ON r.pump = l.pump AND r.v > l.v;
         INSERT INTO owned SELECT owner FROM readings r JOIN owners FOR SYSTEM_TIME AS OF r.p o ON r.pump = o.pump;
         INSERT INTO owned SELECT maker FROM readings r JOIN makers FOR SYSTEM_TIME AS OF r.p m ON r.pump = m.pump;",
        &[],
    );
}

#[test]
fn statements_of_other_parts_and_comments_are_removed() {
    let reduced = assert_gateway_gets_no_mark(
        "-- MARK's comment; /* with a quote
         SET 'execution.checkpointing.dir' = 's3://MARK/state'; SET state.store.endpoint = 'https://MARK';
         SET 's3.secret-key' = 'MARK'; SET 'execution.checkpointing.interval' = '${interval}';
         CREATE TABLE other_MARK WITH ('topic' = 'MARK', 'site.selector' = 'plant=MARK') LIKE readings (OVERWRITING OPTIONS);
         CREATE VIEW view_MARK AS SELECT pump, v FROM other_MARK WHERE pump <> 'MARK;' /* MARK */;
         CREATE MODEL model_MARK INPUT (x DOUBLE) OUTPUT (score FLOAT) WITH ('provider' = 'onnx', 'path' = 'MARK.onnx');
         CREATE TABLE sent (pump STRING, v DOUBLE) WITH ('connector' = 'print');
         CREATE TABLE copy_MARK WITH ('connector' = 'blackhole') AS SELECT * FROM view_MARK;
         DESCRIBE view_MARK;
         EXECUTE STATEMENT SET BEGIN
             INSERT INTO sent SELECT * FROM view_MARK;
             INSERT INTO sent SELECT pump, v FROM readings WHERE v > ${threshold};
         END;",
        &[("interval", "3 s"), ("threshold", "90")],
    );

    assert_eq!(reduced.vars.keys().collect::<Vec<_>>(), ["broker", "interval", "threshold"]);
    let line_of_query = reduced.sql.lines().position(|line| line.contains("${threshold}"));
    assert_eq!(line_of_query, Some(READINGS.lines().count() + 11), "lines keep their numbers");
}

#[test]
fn table_of_another_site_in_the_same_query_can_never_run_here() {
    let reduced = assert_gateway_gets_no_mark(
        "CREATE TABLE other WITH ('url' = 'mqtt://MARK', 'site.selector' = 'plant=MARK') LIKE readings (OVERWRITING OPTIONS);
         CREATE TABLE sent (pump STRING, v DOUBLE) WITH ('connector' = 'print');
         INSERT INTO sent SELECT pump, v FROM readings UNION ALL SELECT pump, v FROM other;",
        &[],
    );

    let relabelled = plan_part(&reduced.sql, &reduced.vars, select_part(Tier::Gateway, "MARK"), &AnyModel);
    assert_eq!(relabelled.expect("it can be planned").plan.operators, []);
}

#[test]
fn values_are_withheld_from_hints_overwritten_options_and_variables_that_hold_sql() {
    assert_gateway_gets_no_mark(
        "CREATE TABLE sent (pump STRING, v DOUBLE) WITH (${options});
         CREATE TABLE local WITH ('path' = 'out', 'tier' = 'gateway', 'site.selector' = 'plant=a') LIKE sent (OVERWRITING OPTIONS);
         INSERT INTO local SELECT pump, v FROM readings;
         INSERT INTO sent /*+ OPTIONS('path' = 'hinted/MARK') */ SELECT pump, v FROM readings;",
        &[("options", "'connector' = 'filesystem', 'path' = 'MARK', 'format' = 'json'")],
    );
}

#[test]
fn variable_of_the_cloud_side_of_a_query_is_replaced() {
    let reduced = assert_gateway_gets_no_mark(
        "CREATE TABLE sent (digest STRING) WITH ('connector' = 'print');
         INSERT INTO sent SELECT SHA256(pump || '${salt}') FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '${n}' MINUTE)
         WHERE pump <> '${skipped}' GROUP BY pump, window_start, window_end HAVING COUNT(*) > ${least};",
        &[("salt", "MARK"), ("n", "120"), ("skipped", "p7"), ("least", "4711")],
    );

    assert_eq!(reduced.vars.keys().collect::<Vec<_>>(), ["broker", "n", "skipped"]);
}

#[test]
fn region_gets_the_parts_of_its_gateways_and_passes_on_less() {
    let sql = format!(
        "{READINGS} CREATE TABLE regional (pump STRING) WITH ('connector' = 'filesystem', 'path' = 'REGION', 'format' = 'json', 'tier' = 'regional');
         CREATE TABLE sent (pump STRING) WITH ('connector' = 'filesystem', 'path' = 'MARK', 'format' = 'json');
         INSERT INTO regional SELECT pump FROM readings; INSERT INTO sent SELECT pump FROM readings;"
    );

    let at_region = reduce(&sql, &[], &[select_part(Tier::Regional, "a"), select_part(Tier::Gateway, "a")]);
    assert!(at_region.sql.contains("REGION") && !at_region.sql.contains("MARK"), "{}", at_region.sql);

    let at_gateway = reduce(&at_region.sql, &[], &[select_part(Tier::Gateway, "a")]);
    assert!(!at_gateway.sql.contains("REGION"), "{}", at_gateway.sql);
    assert_eq!(identify_whole_sql(&at_gateway.sql), identify_whole_sql(&sql));
    assert_ne!(identify_whole_sql(&sql), identify_whole_sql(READINGS));
}
