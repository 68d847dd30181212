//! `'residency.columns'`: which queries would let a value leave its tier, and which keep it.

use super::cut::{PLACES, TIERS, part_of};
use super::*;
use crate::contract::options::JobPartSpec;
use crate::plan_part;
use crate::tests::AnyModel;
use crate::text::error::PlannerError;
use ef_proto::placement::Tier;

const MODEL: &str =
    "CREATE MODEL m INPUT (x DOUBLE) OUTPUT (score FLOAT) WITH ('provider' = 'onnx', 'path' = 'm.onnx');\n";

/// SQL with a table of cars at the sites, and sink and lookup tables in the parent tier and at the site.
fn text(query: &str, options: &str) -> String {
    let written = |name: &str, options: &str| {
        format!("CREATE TABLE {name} (t STRING, d DOUBLE, n BIGINT) WITH ('connector' = 'print'{options});\n")
    };
    format!(
        "CREATE TABLE cars (plate STRING, speed INT, lane STRING, ts TIMESTAMP(3), p AS PROCTIME(), short AS LEFT(plate, 2), \
         WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'tier' = 'gateway', \
         'site.key' = 'lane', 'residency.columns' = 'plate, speed'{options});\n\
         {MODEL}{}{}CREATE TABLE owners (k STRING, owner STRING) \
         WITH ('connector' = 'redis', 'url' = 'redis://localhost', 'format' = 'json', 'tier' = 'gateway');\n\
         CREATE TABLE bad (raw STRING, line BIGINT) WITH ('connector' = 'print');\n\
         CREATE TABLE lines (line BIGINT, lane STRING) WITH ('connector' = 'print');\n{query};",
        written("above", ""),
        written("below", ", 'tier' = 'gateway'"),
    )
}

/// Builds a window query. Grouped by the `'site.key'` column `lane`, it runs at the site; grouped only by hour, it runs
/// in the parent tier.
fn windows(select: &str, keys: &str, having: &str) -> String {
    format!(
        "INSERT INTO above (t, d, n) SELECT {select} FROM TABLE(TUMBLE(TABLE cars, DESCRIPTOR(ts), INTERVAL '1' HOUR)) \
         GROUP BY {keys}window_start, window_end{having}"
    )
}

/// The planning error, which must be the same for every tier and site.
#[track_caller]
fn refusal(sql: &str) -> Option<PlannerError> {
    let refused = PLACES.map(|place| part_of(sql, &TIERS, place).err());
    assert!(refused.iter().all(|error| *error == refused[0]), "places disagree: {refused:?}\n{sql}");
    refused.into_iter().next().flatten()
}

#[test]
fn columns_of_a_lookup_table_stay_in_its_tier() {
    let job = |columns: &str, sink: &str, selected: &str| {
        let query = format!(
            "INSERT INTO {sink} (t) SELECT {selected} FROM cars JOIN owners FOR SYSTEM_TIME AS OF cars.p ON lane = k"
        );
        text(&query, "")
            .replace("'connector' = 'redis'", &format!("'connector' = 'redis', 'residency.columns' = '{columns}'"))
    };

    for (columns, selected) in [("owner", "UPPER(owner)"), ("k", "lane")] {
        let error = refusal(&job(columns, "above", selected)).expect("it would leave");
        assert!(error.message.contains(&format!("column `{columns}` of table `owners`")), "{error}");
        assert_eq!(refusal(&job(columns, "below", selected)), None);
    }
    assert_eq!(refusal(&job("owner", "above", "lane")), None);
    assert!(
        refusal(&job("onwer", "below", "lane")).is_some_and(|error| error.message.contains("not a physical column"))
    );
}

#[test]
fn plan_is_marked_if_workers_would_keep_restricted_values_in_their_state() {
    let find_tier = |query: &str| {
        let on_workers = PlanOptions { is_for_cluster: true, ..PlanOptions::default() };
        let planned = plan_part(&text(query, ""), &BTreeMap::new(), on_workers, &AnyModel).expect("accepted");
        planned.plan.tier_of_restricted_state()
    };
    let local_windows = |select: &str| windows(select, "lane, ", "").replace("above", "below");

    assert_eq!(find_tier(&local_windows("lane, SUM(speed), COUNT(*)")), Some(Tier::Gateway));
    assert_eq!(find_tier(&local_windows("lane, 1.0, COUNT(DISTINCT plate)")), Some(Tier::Gateway));
    assert_eq!(find_tier(&local_windows("lane, 1.0, COUNT(plate)")), None);
    assert_eq!(find_tier("INSERT INTO below (t) SELECT UPPER(plate) FROM cars"), None);
}

#[test]
fn errors_are_withheld_where_they_may_quote_a_restricted_value() {
    let list_private = |query: &str, options: PlanOptions| {
        let plan = plan_part(&text(query, ""), &BTreeMap::new(), options, &AnyModel).expect("accepted").plan;
        assert!(plan.covers_restricted_columns());
        let private = plan.operators.iter().filter(|operator| plan.has_withheld_errors(operator.id));
        private.map(|operator| operator.name.split('(').next().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    };
    let on_workers = || PlanOptions { is_for_cluster: true, parallelism: Some(2), ..PlanOptions::default() };

    let filtered = "INSERT INTO above (t) SELECT lane FROM cars WHERE CAST(plate AS INT) > 0";
    assert_eq!(list_private(filtered, on_workers()), ["Source", "Calc"]);
    assert_eq!(list_private("INSERT INTO above (t) SELECT UPPER(lane) FROM cars", on_workers()), ["Source"]);
    assert_eq!(list_private("INSERT INTO below (t) SELECT short FROM cars", on_workers()), ["Source", "Sink"]);
    assert!(list_private(filtered, PlanOptions::default()).is_empty(), "one process has no higher tier");

    let summed = windows("lane, SUM(speed), COUNT(*)", "lane, ", "").replace("above", "below");
    let private = list_private(&summed, on_workers());
    assert_eq!(private.iter().filter(|name| name.contains("Window")).count(), 2, "both phases: {private:?}");

    let at_site = part_of(&text(filtered, ""), &TIERS, PLACES[0]).expect("accepted").plan;
    for operator in &at_site.operators {
        assert_eq!(at_site.has_withheld_errors(operator.id), !operator.kind.is_bridge(), "{}", operator.name);
    }
}

const MIN_ROWS: &str = ", 'residency.min-rows' = '10'";

#[test]
fn leaking_queries_are_refused_with_expression_and_position() {
    let plain = |select: &str| format!("INSERT INTO above SELECT {select} FROM cars");
    let joined = "INSERT INTO above (t) SELECT owners.owner FROM cars JOIN owners FOR SYSTEM_TIME AS OF cars.p ON cars.plate = owners.k";
    let scored =
        "INSERT INTO above (d) SELECT CAST(score AS DOUBLE) FROM TABLE(ML_PREDICT(TABLE fast, MODEL m, DESCRIPTOR(s)))";
    let view = "CREATE VIEW fast AS SELECT CAST(speed AS DOUBLE) AS s FROM cars;\n";
    // Each case has a query and table options, then what the error must contain: the restricted column, the expression
    // that reveals it, the hint, and the SQL under the caret.
    for (query, options, column, expression, accepted, place) in [
        (plain("UPPER(plate), 1.0, 2"), "", "plate", "UPPER(plate)", "a table at tier gateway", "plate)"),
        (
            plain("lane, CASE WHEN plate = 'x' THEN 1.0 ELSE 0.0 END, 2"),
            "",
            "plate",
            "CASE WHEN (plate = 'x') THEN 1",
            "a table at tier gateway",
            "plate = 'x'",
        ),
        (plain("short, 1.0, 2"), "", "plate", "LEFT(plate, 2)", "a table", "short,"),
        ("SELECT * FROM cars".into(), "", "plate", "plate", "a table at tier gateway", "SELECT *"),
        (joined.into(), "", "plate", "owners.owner of plate", "a table at tier gateway", "cars.plate = owners"),
        (format!("{view}{scored}"), "", "speed", "m(speed)", "a table at tier gateway", "speed AS"),
        (
            windows("plate, 1.0, COUNT(*)", "lane, plate, ", ""),
            "",
            "plate",
            "plate",
            "a table at",
            "plate, window_start",
        ),
        (
            windows("lane, MAX(speed), 1", "lane, ", " HAVING COUNT(speed) >= 10"),
            MIN_ROWS,
            "speed",
            "MAX(speed)",
            "a table",
            "speed)",
        ),
        (
            windows("lane, AVG(speed), 1", "lane, ", ""),
            MIN_ROWS,
            "speed",
            "AVG(speed)",
            "HAVING COUNT(speed) >= 10",
            "speed)",
        ),
        (
            windows("lane, AVG(speed), 1", "lane, ", " HAVING COUNT(speed) >= 9"),
            MIN_ROWS,
            "speed",
            "AVG(speed)",
            "HAVING COUNT(speed) >= 10",
            "speed)",
        ),
        // COUNT must not include rows whose speed is NULL, or the average could cover fewer values than `'residency.min-rows'`.
        (
            windows("lane, AVG(speed), 1", "lane, ", " HAVING COUNT(*) >= 10"),
            MIN_ROWS,
            "speed",
            "AVG(speed)",
            "HAVING COUNT(speed) >= 10",
            "speed)",
        ),
        (
            windows("lane, SUM(speed), 1", "lane, ", " HAVING COUNT(speed) >= 10"),
            "",
            "speed",
            "SUM(speed)",
            "'residency.min-rows' = '10' in table `cars`",
            "speed)",
        ),
        (
            windows("'', AVG(speed), 1", "", " HAVING COUNT(speed) >= 10"),
            MIN_ROWS,
            "speed",
            "speed",
            "'site.key'",
            "speed)",
        ),
        (
            windows("'', 1.0, COUNT(*)", "", ""),
            ", 'late.table' = 'lines'",
            "plate",
            "plate",
            "no 'late.table'",
            "'late.table'",
        ),
        (
            plain("lane, 1.0, 2"),
            ", 'error.table' = 'bad'",
            "plate",
            "raw of an undecodable row",
            "a table",
            "'error.table'",
        ),
    ] {
        let sql = text(&query, options);
        let error = refusal(&sql).unwrap_or_else(|| panic!("accepted: {sql}"));
        let named = format!("column `{column}` of table `cars` must not leave its tier, as set by 'residency.columns'");
        let says = error.message.contains(&format!("`{expression}")) && error.message.contains(&named);
        let hint = error.hint.clone().unwrap_or_default();
        assert!(says && hint.contains(accepted), "{error}\nnot: {expression}; {accepted}");
        let from: String = error.fragment.chars().skip(error.column as usize - 1).collect();
        assert!(from.starts_with(place), "{error}\nnot at: {place}");
    }
}

#[test]
fn what_keeps_values_in_their_tier_is_accepted() {
    for (query, options) in [
        ("INSERT INTO above SELECT lane, 1.0, 2 FROM cars WHERE plate = 'x' AND speed > 90".into(), ""),
        ("INSERT INTO below SELECT plate, speed, 2 FROM cars".into(), ""),
        ("INSERT INTO below (t) SELECT plate FROM cars; SELECT COUNT(*) FROM cars".into(), ""),
        ("SELECT COUNT(*) FROM cars WHERE plate = 'x'".into(), ""),
        (windows("'', 1.0, COUNT(*)", "", ""), ""),
        (windows("lane, 1.0, COUNT(DISTINCT plate)", "lane, ", ""), ""),
        (windows("lane, AVG(speed) / 2, COUNT(*)", "lane, ", " HAVING COUNT(speed) >= 10"), MIN_ROWS),
        (windows("lane, SUM(speed), 1", "lane, ", " HAVING 11 < COUNT(DISTINCT speed) AND MAX(speed) > 3"), MIN_ROWS),
        ("INSERT INTO above SELECT lane, 1.0, 2 FROM cars".into(), ", 'error.table' = 'lines'"),
    ] {
        let sql = text(&query, options);
        assert_eq!(refusal(&sql).map(|error| error.to_string()), None, "{sql}");
    }
}

#[test]
fn in_a_job_that_is_not_divided_only_a_table_of_a_higher_tier_counts() {
    let sql = text("INSERT INTO above SELECT plate, speed, 2 FROM cars", "");
    planned(&sql, 1);
    let error = try_plan(
        &sql.replace(
            "above (t STRING, d DOUBLE, n BIGINT) WITH (",
            "above (t STRING, d DOUBLE, n BIGINT) WITH ('tier' = 'cloud', ",
        ),
        1,
    );
    let error = error.expect_err("it leaves").message;
    assert!(error.contains("`plate` would leave tier gateway for table `above` at tier cloud"), "{error}");
}

#[test]
fn residency_of_missing_column_is_refused() {
    for (columns, message) in [
        ("'plate, sped'", "column `sped` does not exist"),
        ("'ts'", "column `ts` is used by the WATERMARK"),
        ("'plate,,speed'", "names of columns like"),
        ("'plate', 'residency.min-rows' = '1'", "at least 2"),
    ] {
        let sql = text("SELECT lane FROM cars", "").replace("'plate, speed'", columns);
        let error = try_plan(&sql, 1).expect_err(&sql);
        assert!(error.message.contains(message) && error.line == 1, "{error}");
    }
}

#[test]
fn only_counts_leave_as_partial_results() {
    let refused = |select: &str, having: &str| {
        let (here, site, labels) = (Tier::Cloud, String::new(), BTreeMap::new());
        let cut = JobPartSpec {
            job: "j1".into(),
            tiers: TIERS.into(),
            here,
            site,
            labels,
            slices: true,
            continued: BTreeMap::new(),
            columns: BTreeMap::new(),
        };
        let options = PlanOptions { cut: Some(cut), ..PlanOptions::default() };
        let sql = text(&windows(select, "", having), MIN_ROWS);
        plan_part(&sql, &BTreeMap::new(), options, &AnyModel).err().map(|error| error.to_string())
    };
    assert_eq!(refused("'', 1.0, COUNT(speed)", ""), None);
    let error = refused("'', AVG(speed), 1", " HAVING COUNT(speed) >= 10").expect("a site may have one row");
    let says = "`AVG(speed)` would leave tier gateway for a GROUP BY at tier cloud";
    assert!(error.contains(says) && error.contains("METADATA `site`"), "{error}");
}

#[test]
fn federated_learner_sends_sums_of_enough_rows() {
    let sql = |options: &str| {
        let query = format!(
            "CREATE MODEL f INPUT (x DOUBLE) OUTPUT (s DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'mahalanobis'{options});
             INSERT INTO below (d) SELECT s FROM ML_LEARN(TABLE cars, MODEL f, DESCRIPTOR(speed))"
        );
        text(&query, MIN_ROWS)
    };
    assert_eq!(refusal(&sql(", 'federated' = 'true', 'federated.min-rows' = '10'")), None);
    for (sql, hint) in [
        (sql(", 'federated' = 'true', 'federated.min-rows' = '9'"), "a 'federated.min-rows' of 10 or more"),
        (sql("").replace("INTO below", "INTO above"), "'federated' = 'true'"),
    ] {
        let error = refusal(&sql).expect("refused").to_string();
        assert!(error.contains("column `speed`") && error.contains(hint), "{error}");
    }
}
