//! SQL for the plant floor: waveforms, areas, statistics, calendar months and nested messages. `references/functions.py`
//! compares the functions with numpy, SciPy and Shapely on random input.

use ef_tests::recorded::{difference, left};
use ef_tests::seed::seed;
use ef_tests::servers::duckdb::DuckDb;
use ef_tests::table::objects;
use ef_tests::{EfctlRun, FinishedRun, shared};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::json;
use std::f64::consts::TAU;

/// Runs `query` over the table `t`, whose JSON file has these lines.
fn run(columns: &str, lines: &str, query: &str) -> FinishedRun {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("t"), lines).expect("writable");
    std::fs::write(work.path().join("areas"), AREAS).expect("writable");
    let table = |name, columns| {
        format!(
            "CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'json');"
        )
    };
    let sql = format!("{} {} {query}", table("t", columns), table("areas", "name STRING, geometry STRING"));
    EfctlRun::sql(work.path(), &sql).args(&["-p", "2"]).done()
}

#[track_caller]
fn gives(columns: &str, lines: &str, query: &str, expected: &str) {
    let found = left(&run(columns, lines, query).success().stdout).expect("a consistent changelog");
    assert_eq!(difference(found, objects(expected)), Ok(()), "{query}");
}

#[test]
fn a_modulated_tone_has_its_known_bands_and_envelope() {
    let sample =
        |t: f64| (TAU * 50.0 * t).sin() + 0.5 * (1.0 + 0.8 * (TAU * 107.0 * t).cos()) * (TAU * 3_000.0 * t).sin();
    let wave: Vec<f64> = (0..25_600).map(|at| sample(f64::from(at) / 25_600.0)).collect();
    let query = "SELECT ROUND(ARRAY_RMS(a), 4) AS rms, ROUND(ARRAY_KURTOSIS(a) + 3, 3) AS kurtosis, ROUND(BAND_RMS(a, 25600, 10, 1000), 4) AS low,
        ROUND(BAND_RMS(a, 25600, 2000, 4000), 4) AS high, PEAK_FREQUENCY(ENVELOPE(a, 25600, 2000, 4000), 25600) AS fault,
        ROUND(FFT_MAGNITUDE(ENVELOPE(a, 25600, 2000, 4000))[108], 3) AS depth, SAMPLES(FROM_HEX('FEFF0100'), 's16le') AS raw FROM t";
    let expected =
        r#"{"rms":0.8155,"kurtosis":2.13,"low":0.7071,"high":0.4062,"fault":107.0,"depth":0.4,"raw":[-2.0,1.0]}"#;
    gives("a ARRAY<FLOAT>", &json!({"a": wave}).to_string(), query, expected);
}

const AREAS: &str = r#"{"name":"yard","geometry":{"type":"Polygon","coordinates":[[[0,0],[6,0],[6,6],[4,6],[4,3],[2,3],[2,6],[0,6],[0,0]]]}}
{"name":"dock","geometry":{"type":"Polygon","coordinates":[[[0,4],[3.5,4],[3.5,6],[0,6],[0,4]]]}}"#;

#[test]
fn a_join_with_areas_keeps_event_time() {
    let positions = [(0, 1.0, 5.0), (1, 3.0, 5.0), (61, 5.0, 1.0), (62, 9.0, 9.0), (63, 999.0, 0.0)];
    let lines: String = positions
        .map(|(s, lon, lat)| format!("{}\n", json!({"ts": 1_773_471_600 + s, "lon": lon, "lat": lat})))
        .concat();
    let inside = "ST_CONTAINS(ST_GEOMFROMGEOJSON(geometry), ST_POINT(lon, lat))";
    for join in [format!("t JOIN areas ON {inside}"), format!("areas, t WHERE {inside}")] {
        let query = format!(
            "CREATE VIEW visits AS SELECT name, ts FROM {join}; SELECT name, MINUTE(window_start) AS m, COUNT(*) AS n
             FROM TUMBLE(TABLE visits, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY name, window_start, window_end"
        );
        let expected = "{\"name\":\"yard\",\"m\":0,\"n\":1}\n{\"name\":\"dock\",\"m\":0,\"n\":2}\n{\"name\":\"yard\",\"m\":1,\"n\":1}";
        gives("ts TIMESTAMP(3), lon DOUBLE, lat DOUBLE, WATERMARK FOR ts AS ts", &lines, &query, expected);
    }
}

const READINGS: &str = "id INT, x DOUBLE, y DOUBLE, ts TIMESTAMP(3), WATERMARK FOR ts AS ts";

#[test]
fn statistics_in_calendar_windows_and_over_updates_match_duckdb() {
    let duckdb = DuckDb::find();
    let mut random = SmallRng::seed_from_u64(seed());
    let work = tempfile::tempdir().expect("a temporary directory");
    let reading = |at: i64| {
        let ts = format!("{}-{:02}-{:02} {:02}:00:00", 2023 + at / 672, at / 56 % 12 + 1, at / 2 % 28 + 1, at % 2 * 23);
        let x = random.random::<f64>() + 1e3;
        format!(
            "{}\n",
            json!({"id": at % 97, "x": x, "y": random.random_bool(0.9).then(|| x * random.random::<f64>()), "ts": ts})
        )
    };
    let lines: String = (0..2_000).map(reading).collect();
    std::fs::write(work.path().join("t.json"), &lines).expect("writable");
    let t = format!("CREATE VIEW t AS FROM '{}';", work.path().join("t.json").display());
    let statistics = "MAX_BY(id, y) AS top, MIN_BY(x, y) AS low, ROUND(CORR(y, x), 6) AS r, ROUND(REGR_SLOPE(y, x), 3) AS slope, COUNT(*) AS n";
    let since = "YEAR(window_start) * 100 + MONTH(window_start) AS since";
    for (windows, starts) in [
        ("TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MONTH)", "[date_trunc('month', ts)]"),
        (
            "TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' YEAR, INTERVAL '3' MONTH)",
            "[date_trunc('year', ts - INTERVAL 3 MONTH) + INTERVAL 3 MONTH]",
        ),
        (
            "HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MONTH, INTERVAL '2' MONTH)",
            "[date_trunc('month', ts), date_trunc('month', ts) - INTERVAL 1 MONTH]",
        ),
    ] {
        let expected = duckdb.run(&format!(
            "{t} SELECT {since}, {statistics} FROM t, unnest({starts}) AS w (window_start) GROUP BY window_start;"
        ));
        for keys in ["window_start, window_end", "window_start"] {
            gives(
                READINGS,
                &lines,
                &format!("SELECT {since}, {statistics} FROM {windows} GROUP BY {keys}"),
                expected.as_ref().expect("it runs"),
            );
        }
    }
    let updates = format!("SELECT {statistics} FROM (SELECT id, MAX(x) AS x, MIN(y) AS y FROM t GROUP BY id)");
    gives(READINGS, &lines, &updates, &duckdb.run(&format!("{t} {updates};")).expect("it runs"));
}

#[test]
fn a_counter_is_divided_among_local_months_and_misleading_groupings_are_refused() {
    // One unit per hour from 2026-02-01 00:00 to 2026-04-01 00:00 in Berlin. March lacks the hour of the change to summer time.
    let lines: String = (0..=1_415)
        .map(|hour| format!("{}\n", json!({"id": 1, "x": hour, "ts": 1_769_900_400 + hour * 3_600})))
        .collect();
    let columns = READINGS.replace("TIMESTAMP", "TIMESTAMP_LTZ");
    let months = "SET 'table.local-time-zone' = 'Europe/Berlin'; SELECT MONTH(window_start) AS m, COUNTER_INCREASE(x, ts) AS used
        FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MONTH) GROUP BY id, window_start, window_end HAVING COUNTER_INCREASE(x, ts) > 0";
    gives(&columns, &lines, months, "{\"m\":2,\"used\":672.0}\n{\"m\":3,\"used\":743.0}");
    for (query, cause) in [
        (
            "SELECT COUNTER_INCREASE(x, ts) FROM t GROUP BY id, DATE_FORMAT(ts, 'yyyy-MM')",
            "grouped by a value of its time column",
        ),
        ("SELECT TIME_IN_STATE(y IS NOT NULL, ts) FROM t GROUP BY id, y", "every group would get the whole time"),
        (
            "SELECT * FROM HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '7' DAY, INTERVAL '1' MONTH)",
            "a multiple of a step in months",
        ),
    ] {
        let refused = run(&columns, &lines, query).stderr;
        assert!(refused.contains(cause), "{query}: {refused}");
    }
}

#[test]
fn nested_arrays_become_rows() {
    let columns = "r ROW<e ROW<items ARRAY<ROW<name STRING, inside ROW<ns ARRAY<INT>>>>>>, s STRING";
    let line =
        r#"{"r":{"e":{"items":[{"name":"a","inside":{"ns":[1,2]}}]}},"s":"{\"a\":[1,\"x\",{\"b\":null},null]}"}"#;
    for (outer, inner) in [("t.r.e.items", "i.inside.ns"), ("r.e.items", "inside.ns")] {
        let query = format!(
            "SELECT name, n FROM t CROSS JOIN UNNEST({outer}) AS i (name, inside) CROSS JOIN UNNEST({inner}) AS u (n)"
        );
        gives(columns, line, &query, "{\"name\":\"a\",\"n\":1}\n{\"name\":\"a\",\"n\":2}");
    }
    let query = "SELECT JSON_QUERY(s, '$.a' RETURNING ARRAY<STRING>) AS items FROM t";
    gives(columns, line, query, r#"{"items":["1","x","{\"b\":null}",null]}"#);
}

#[test]
fn spreadsheet_exports_are_read_and_formulas_stay_text() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let export = "ts;note;v\n-;-;°C\n46095;=1+1;1,5\n46095,29167;@x;-2\nTotal;;-0,5\n";
    std::fs::write(work.path().join("in.csv"), export).expect("writable");
    let table = |name, options| {
        format!(
            "CREATE TABLE {name} (ts TIMESTAMP(3), note STRING, v DOUBLE) WITH ('connector' = 'filesystem', 'format' = 'csv', {options});"
        )
    };
    let sql = [
        table("t", "'path' = 'in.csv'"),
        table("o", "'path' = 'out', 'csv.escape-formulas' = 'true'"),
        "INSERT INTO o SELECT * FROM t".into(),
    ]
    .concat();
    EfctlRun::sql(work.path(), &sql).args(&["-p", "1"]).done().success();
    let written = ef_tests::rows::directory(&work.path().join("out"));
    assert_eq!(written, "2026-03-14 00:00:00.000,'=1+1,1.5\n2026-03-14 07:00:00.000,'@x,-2.0\n");
    std::fs::write(work.path().join("in.csv"), b"PK\x03\x04\x14\0\x06\0").expect("writable");
    assert!(EfctlRun::sql(work.path(), &sql).done().stderr.contains("the file is a spreadsheet"));
}

#[test]
fn line_protocol_and_vibration_bursts_give_their_recorded_results() {
    for (case, input) in [("72-line-protocol-as-input", "metrics.lp"), ("74-vibration-bursts", "bursts.ndjson")] {
        let case = ef_tests::data("cases").join(case);
        let work = tempfile::tempdir().expect("a temporary directory");
        let run = EfctlRun::sql(work.path(), &shared::text(&case.join("job.sql")))
            .arg("-D")
            .arg(format!("input={}", case.join(input).display()));
        assert_eq!(
            difference(objects(&run.done().success().stdout), objects(&shared::text(&case.join("expected.txt")))),
            Ok(())
        );
    }
}

#[test]
fn each_object_among_the_members_of_a_message_is_a_row() {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("t"), r#"{"P-1":{"Id":"a"},"Unit":"C","P-2":{"Id":"b"},"List":[1]} {"Unit":"F"}"#)
        .expect("writable");
    let sql = "CREATE TABLE t (Id STRING, Unit STRING) WITH ('connector' = 'filesystem', 'path' = 't', 'format' = 'json', 'json.records' = '$.*');
        SELECT * FROM t";
    assert_eq!(
        EfctlRun::sql(work.path(), sql).done().success().stdout,
        "{\"Id\":\"a\",\"Unit\":\"C\"}\n{\"Id\":\"b\",\"Unit\":\"C\"}\n"
    );
}
