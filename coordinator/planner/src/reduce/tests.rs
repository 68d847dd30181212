//! What sites receive of a job's SQL. Each value with `CANARY` belongs to another part than the gateway's in plant A.

use super::*;
use crate::contract::options::JobPartSpec;
use crate::run::plan_part;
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
fn assert_gateway_gets_no_canary(statements: &str, vars: &[(&str, &str)]) -> ReducedSql {
    let reduced = reduce(&format!("{READINGS}\n{statements}"), vars, &[select_part(Tier::Gateway, "a")]);
    assert!(!format!("{reduced:?}").contains("CANARY"), "{}\n{:?}", reduced.sql, reduced.vars);
    assert!(reduced.sql.contains("'mqtt://${broker}'") && reduced.vars["broker"] == "own-broker", "{reduced:?}");
    reduced
}

#[test]
fn options_of_cloud_sinks_are_withheld() {
    for options in [
        "'http', 'url' = 'https://CANARY.example/hook?key=${key}', 'format' = 'json', 'headers.X-CANARY' = 'Bearer CANARY'",
        "'kafka', 'topic' = 'CANARY', 'properties.bootstrap.servers' = 'CANARY:9092', 'format' = 'json',
         'properties.security.protocol' = 'SASL_SSL', 'properties.sasl.mechanism' = 'PLAIN',
         'properties.sasl.username' = 'CANARY', 'properties.sasl.password' = '${secret:CANARY}'",
        "'postgres', 'url' = 'postgresql://CANARY/CANARY', 'username' = '${key}', 'password' = '${secret:CANARY}', 'table-name' = 'CANARY'",
        "'mqtt', 'url' = 'mqtts://CANARY', 'topic' = 'CANARY/{pump}', 'format' = 'json', 'username' = 'CANARY'",
        "'redis', 'url' = 'redis://CANARY', 'mode' = 'hash', 'key.prefix' = 'CANARY'",
        "'elasticsearch', 'hosts' = 'https://CANARY:9200', 'index' = 'mark-${lower}'",
        "'filesystem', 'path' = '/CANARY/it''s', 'format' = 'csv'",
        "'print', 'print-identifier' = 'CANARY'",
    ] {
        let key = if options.contains("redis") { ", PRIMARY KEY (pump) NOT ENFORCED" } else { "" };
        let statements = format!(
            "CREATE TABLE sent (pump STRING, v DOUBLE{key}) WITH ('connector' = {options}); INSERT INTO sent SELECT pump, v FROM readings;"
        );
        let reduced =
            assert_gateway_gets_no_canary(&statements, &[("key", "CANARY"), ("lower", "x"), ("unused", "CANARY")]);
        assert_eq!(reduced.vars.len(), 1, "{reduced:?}");
    }
}

#[test]
fn options_of_broadcast_and_lookup_tables_are_withheld() {
    assert_gateway_gets_no_canary(
        "CREATE TABLE limits (pump STRING, v DOUBLE, PRIMARY KEY (pump) NOT ENFORCED) WITH ('connector' = 'postgres',
             'url' = 'postgresql://CANARY/plant', 'username' = 'CANARY', 'table-name' = 'CANARY', 'scan.mode' = 'snapshot', 'tier' = 'cloud');
         CREATE TABLE owners (pump STRING, owner STRING)
             WITH ('connector' = 'redis', 'url' = 'redis://CANARY', 'format' = 'json', 'tier' = 'cloud');
         CREATE TABLE makers (pump STRING, maker STRING) WITH ('connector' = 'http',
             'url' = 'https://CANARY/pumps/{pump}?key=CANARY&t=${secret:CANARY}', 'format' = 'json', 'tier' = 'cloud');
         CREATE TABLE owned (owner STRING) WITH ('connector' = 'print');
         INSERT INTO alerts SELECT r.pump, r.v FROM readings r JOIN limits FOR SYSTEM_TIME AS OF r.p l ON r.pump = l.pump AND r.v > l.v;
         INSERT INTO owned SELECT owner FROM readings r JOIN owners FOR SYSTEM_TIME AS OF r.p o ON r.pump = o.pump;
         INSERT INTO owned SELECT maker FROM readings r JOIN makers FOR SYSTEM_TIME AS OF r.p m ON r.pump = m.pump;",
        &[],
    );
}

#[test]
fn location_of_a_cloud_source_is_withheld() {
    for options in [
        "'filesystem', 'path' = '/CANARY', 'format' = 'json', 'source.monitor-interval' = '1 s'",
        "'kafka', 'topic' = 'CANARY', 'properties.bootstrap.servers' = 'CANARY:9092', 'format' = 'json',
         'scan.startup.mode' = 'earliest-offset'",
    ] {
        let statements = format!(
            "CREATE TABLE central (pump STRING, v DOUBLE) WITH ('connector' = {options});
             CREATE TABLE sent (pump STRING, v DOUBLE) WITH ('connector' = 'print');
             INSERT INTO sent SELECT pump, v FROM readings UNION ALL SELECT pump, v FROM central;"
        );
        assert_gateway_gets_no_canary(&statements, &[]);
    }
}

#[test]
fn statements_of_other_parts_and_comments_are_removed() {
    let reduced = assert_gateway_gets_no_canary(
        "-- CANARY's comment; /* with a quote
         SET 'execution.checkpointing.dir' = 's3://CANARY/state'; SET state.store.endpoint = 'https://CANARY';
         SET 's3.secret-key' = 'CANARY'; SET 'execution.checkpointing.interval' = '${interval}';
         CREATE TABLE other_CANARY WITH ('topic' = 'CANARY', 'site.selector' = 'plant=CANARY') LIKE readings (OVERWRITING OPTIONS);
         CREATE VIEW view_CANARY AS SELECT pump, v FROM other_CANARY WHERE pump <> 'CANARY;' /* CANARY */;
         CREATE MODEL model_CANARY INPUT (x DOUBLE) OUTPUT (score FLOAT) WITH ('provider' = 'onnx', 'path' = 'CANARY.onnx');
         CREATE TABLE sent (pump STRING, v DOUBLE) WITH ('connector' = 'print');
         CREATE TABLE copy_CANARY WITH ('connector' = 'blackhole') AS SELECT * FROM view_CANARY;
         DESCRIBE view_CANARY;
         EXECUTE STATEMENT SET BEGIN
             INSERT INTO sent SELECT * FROM view_CANARY;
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
    let reduced = assert_gateway_gets_no_canary(
        "CREATE TABLE other WITH ('url' = 'mqtt://CANARY', 'site.selector' = 'plant=CANARY') LIKE readings (OVERWRITING OPTIONS);
         CREATE TABLE sent (pump STRING, v DOUBLE) WITH ('connector' = 'print');
         INSERT INTO sent SELECT pump, v FROM readings UNION ALL SELECT pump, v FROM other;",
        &[],
    );

    let relabelled = plan_part(&reduced.sql, &reduced.vars, select_part(Tier::Gateway, "CANARY"), &AnyModel);
    assert_eq!(relabelled.expect("it can be planned").plan.operators, []);
}

#[test]
fn values_are_withheld_from_hints_overwritten_options_and_variables_that_hold_sql() {
    assert_gateway_gets_no_canary(
        "CREATE TABLE sent (pump STRING, v DOUBLE) WITH (${options});
         CREATE TABLE local WITH ('path' = 'out', 'tier' = 'gateway', 'site.selector' = 'plant=a') LIKE sent (OVERWRITING OPTIONS);
         INSERT INTO local SELECT pump, v FROM readings;
         INSERT INTO sent /*+ OPTIONS('path' = 'hinted/CANARY') */ SELECT pump, v FROM readings;",
        &[("options", "'connector' = 'filesystem', 'path' = 'CANARY', 'format' = 'json'")],
    );
}

#[test]
fn variable_of_the_cloud_side_of_a_query_is_replaced() {
    let reduced = assert_gateway_gets_no_canary(
        "CREATE TABLE sent (digest STRING) WITH ('connector' = 'print');
         INSERT INTO sent SELECT SHA256(pump || '${salt}') FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '${n}' MINUTE)
         WHERE pump <> '${skipped}' GROUP BY pump, window_start, window_end HAVING COUNT(*) > ${least};",
        &[("salt", "CANARY"), ("n", "120"), ("skipped", "p7"), ("least", "4711")],
    );

    assert_eq!(reduced.vars.keys().collect::<Vec<_>>(), ["broker", "n", "skipped"]);
}

#[test]
fn values_of_any_form_on_the_cloud_side_of_a_query_are_replaced() {
    for (expression, value, hidden) in [
        ("SHA256(pump || ${salt})", "'CANARY'", "CANARY"),
        ("${salt}", "SHA256('CANARY' || pump || 'CANARY2')", "CANARY"),
        ("SHA256(pump || 'CANARY')", "", "CANARY"),
        ("SHA256(pump || 'CANARY-${salt}')", "CANARY", "CANARY"),
        ("SHA256(pump || '${salt}')", "pump", "'pump'"),
        ("CAST(COUNT(*) * 8675309 AS STRING)", "", "8675309"),
        ("CAST(COUNT(*) * ${salt} AS STRING)", "-867.5309", "5309"),
        ("CAST(COUNT(*) * CAST('${salt}' AS BIGINT) AS STRING)", "8675309", "8675309"),
        ("IF(window_end > TIMESTAMP '${salt}', pump, '')", "2031-03-14 07:00:00", "2031"),
        ("JSON_VALUE(pump, '${salt}')", "$.CANARY", "CANARY"),
    ] {
        let statements = format!(
            "CREATE TABLE sent (digest STRING) WITH ('connector' = 'print');
             INSERT INTO sent SELECT {expression} FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
             WHERE pump <> 'own literal' GROUP BY pump, window_start, window_end;"
        );
        let ReducedSql { sql, vars } = assert_gateway_gets_no_canary(&statements, &[("salt", value)]);
        assert!(!sql.contains(hidden) && sql.contains("'own literal'") && vars.len() == 1, "{sql}\n{vars:?}");
    }
}

#[test]
fn credential_is_refused_only_if_a_site_would_get_it_without_using_it() {
    let check = |statements: &str, name: &str| {
        let sql = format!(
            "{READINGS} CREATE TABLE sent (pump STRING) WITH ('connector' = 'print');
             CREATE TABLE limits (pump STRING, v DOUBLE) WITH ('connector' = 'filesystem', 'path' = 'limits',
                 'format' = 'json', 'source.monitor-interval' = '1 s', 'tier' = 'cloud');
             {}",
            statements.replace("NAME", name)
        );
        let vars =
            [(name, "Turkey"), ("broker", "b")].map(|(name, value)| (name.to_string(), value.to_string())).into();
        check_site_gets_no_foreign_credential(&sql, &vars, &[select_part(Tier::Gateway, "a")], &AnyModel)
    };
    let broadcast = "CREATE VIEW hashed AS SELECT SHA256(pump || '${NAME}') AS pump, MAX(v) AS v
        FROM limits GROUP BY SHA256(pump || '${NAME}');
        INSERT INTO alerts SELECT r.pump, h.v FROM readings r JOIN hashed FOR SYSTEM_TIME AS OF r.p h ON r.pump = h.pump;";

    let error = check(broadcast, "salt").expect_err("the id of the table depends on it").to_string();
    assert!(
        error.contains("variable `salt`") && error.contains("${secret:salt}") && !error.contains("Turkey"),
        "{error}"
    );
    assert_eq!(check(broadcast, "country"), Ok(()));

    let also_at_site = broadcast.replace("ON r.pump", "ON SHA256(r.pump || UPPER('${NAME}'))");
    assert_eq!(check(&also_at_site, "salt"), Ok(()));
    assert_eq!(check("INSERT INTO sent SELECT SHA256(MAX(pump) || '${NAME}') FROM readings;", "salt"), Ok(()));
}

#[test]
fn region_gets_the_parts_of_its_gateways_and_passes_on_less() {
    let sql = format!(
        "{READINGS} CREATE TABLE regional (pump STRING) WITH ('connector' = 'filesystem', 'path' = 'REGION', 'format' = 'json', 'tier' = 'regional');
         CREATE TABLE sent (pump STRING) WITH ('connector' = 'filesystem', 'path' = 'CANARY', 'format' = 'json');
         INSERT INTO regional SELECT pump FROM readings; INSERT INTO sent SELECT pump FROM readings;"
    );

    let at_region = reduce(&sql, &[], &[select_part(Tier::Regional, "a"), select_part(Tier::Gateway, "a")]);
    assert!(at_region.sql.contains("REGION") && !at_region.sql.contains("CANARY"), "{}", at_region.sql);

    let at_gateway = reduce(&at_region.sql, &[], &[select_part(Tier::Gateway, "a")]);
    assert!(!at_gateway.sql.contains("REGION"), "{}", at_gateway.sql);
    assert_eq!(identify_whole_sql(&at_gateway.sql), identify_whole_sql(&sql));
    assert_ne!(identify_whole_sql(&sql), identify_whole_sql(READINGS));
}
