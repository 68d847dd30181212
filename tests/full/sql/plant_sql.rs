//! SQL for the plant floor: waveforms, and statistics in calendar windows. `references/functions.py`
//! compares the functions with numpy, SciPy and Shapely on random input.

use ef_tests::recorded::{difference, left};
use ef_tests::seed::seed;
use ef_tests::servers::duckdb::DuckDb;
use ef_tests::table::objects;
use ef_tests::{EfctlRun, FinishedRun, shared};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::f64::consts::TAU;

/// Runs `query` over the table `t`, whose JSON file has these lines.
fn run(columns: &str, lines: &str, query: &str) -> FinishedRun {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("t"), lines).expect("writable");
    let sql = format!(
        "CREATE TABLE t ({columns}) WITH ('connector' = 'filesystem', 'path' = 't', 'format' = 'json'); {query}"
    );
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
