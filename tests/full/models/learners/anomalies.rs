//! Anomaly detection without labels. The references were computed with numpy and scikit-learn.

use super::*;

#[test]
#[ignore = "needs ../shared"]
fn baselines_of_four_pumps_find_their_closed_valves() {
    let (work, sensors) = (
        workspace(),
        "Accelerometer1RMS,Accelerometer2RMS,Current,Pressure,Temperature,Thermocouple,Voltage,Volume Flow RateRMS",
    );
    let list = |each: &dyn Fn(&str) -> String| {
        sensors.split(',').map(|name| each(&format!("`{name}`"))).collect::<Vec<_>>().join(", ")
    };
    let inputs = list(&|name| format!("{name} DOUBLE"));
    let sql = format!(
        "CREATE TABLE raw (`datetime` TIMESTAMP(3), {inputs}, anomaly DOUBLE, pump STRING METADATA FROM 'file.name',
           WATERMARK FOR `datetime` AS `datetime` - INTERVAL '1' DAY)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
         CREATE VIEW smoothed AS SELECT pump, anomaly AS label, {} FROM raw
         WINDOW w AS (PARTITION BY pump ORDER BY `datetime` ROWS BETWEEN 9 PRECEDING AND CURRENT ROW);
         CREATE MODEL normal INPUT ({inputs}) OUTPUT (unusual BOOLEAN, score DOUBLE)
         WITH ('provider' = 'learn', 'algorithm' = 'mahalanobis', 'warm-up.rows' = '400');
         SELECT pump, label, unusual, score FROM ML_LEARN(TABLE smoothed PARTITION BY pump, MODEL normal, DESCRIPTOR({})) WHERE score >= 0;",
        shared::folder().join("data/skab_valve1").display(),
        list(&|name| format!("AVG({name}) OVER w AS {name}")),
        list(&|name| name.into())
    );
    let found = rows(work.path(), &sql);
    assert_eq!((found.iter().filter(|row| row["unusual"] == true).count(), found.len()), (1614, 2915));
    for (file, expected) in [0.827, 0.918, 0.636, 0.955].into_iter().enumerate() {
        let auc = auc(&Vec::from_iter(found.iter().filter(|row| row["pump"] == format!("{file}.csv")).cloned()));
        assert!((auc - expected).abs() <= 0.002, "{file}: {auc}");
    }
}

#[test]
#[ignore = "needs ../shared"]
fn detectors_have_the_reference_scores_on_milling_machines() {
    let (ai4i, work) = (ai4i(), workspace());
    let scores = |name: &str, options: &str| {
        let sql = format!(
            "{ai4i} CREATE MODEL {name} INPUT ({AI4I_INPUTS}) OUTPUT (score DOUBLE) WITH ('provider' = 'learn', {options});
             SELECT failed AS label, score FROM ML_LEARN(TABLE machines, MODEL {name}, {AI4I_COLUMNS}) WHERE score >= 0;"
        );
        rows(work.path(), &sql)
    };
    let found = scores("baseline", "'algorithm' = 'mahalanobis', 'adapt' = 'always'");
    for (row, expected) in found.iter().zip([0.992_129_57, 0.887_041_56, 0.854_153_39]) {
        assert!((number(row, "score") - expected).abs() < 1e-8, "{row:?}");
    }
    assert!(found.len() == 9000 && (auc(&found) - 0.8182).abs() < 1e-4, "{}", auc(&found));
    let found = scores("forest", "'algorithm' = 'isolation-forest'");
    assert!(found.len() == 9000 && auc(&found) >= 0.8, "{}", auc(&found));
}

/// A baseline of the rows of `t` with a constant `c`. Row 200 has a changed `c`, row 210 a NaN, and row 220 an outlying `y`.
fn planted(function: &str) -> String {
    format!(
        "{} CREATE VIEW v AS SELECT n, 0 AS k, IF(n = 210, CAST('NaN' AS DOUBLE), x) AS x, IF(n = 220, 9, y) + IF(n >= 300, 50, 0) AS y,
           IF(n = 200, 0.1001e0, 0.1e0) AS c, n = 300 AS serviced FROM t;
         CREATE MODEL m INPUT (x DOUBLE, y DOUBLE, c DOUBLE) OUTPUT (why STRING, odd BOOLEAN, s DOUBLE)
         WITH ('provider' = 'learn', 'algorithm' = 'mahalanobis', 'warm-up.rows' = '100');
         SELECT n, why, odd, s FROM {function};",
        counted(500, 1, FAST)
    )
}

#[test]
fn baseline_names_the_cause_and_warms_up_again_after_a_reset() {
    let work = workspace();
    let found = rows(
        work.path(),
        &planted("ML_LEARN(TABLE v PARTITION BY k, MODEL m, DESCRIPTOR(x, y, c), MAP['reset', 'serviced'])"),
    );
    let unscored = found.iter().filter(|row| row["s"].is_null()).map(|row| number(row, "n") as u64);
    assert!(unscored.eq((0..100).chain([210]).chain(300..400)));
    let alarms: Vec<_> =
        found.iter().filter(|row| row["odd"] == true).map(|row| (number(row, "n"), row["why"].as_str())).collect();
    assert_eq!(alarms, [(200.0, Some("c")), (220.0, Some("y"))]);
    assert_eq!(json(&work.path().join("summary.json"))["unlearned_rows"], 1);
}

#[test]
fn published_baseline_scores_like_its_learner() {
    let work = workspace();
    let [learned, predicted] = ["ML_LEARN", "ML_PREDICT"].map(|function| {
        rows(
            work.path(),
            &planted(&format!("{function}(TABLE v, MODEL m, DESCRIPTOR(x, y, c)) WHERE n >= 100 AND n <> 210")),
        )
    });
    assert_eq!((learned.len(), predicted.len()), (399, 399));
    for (one, other) in learned.iter().zip(&predicted) {
        let is_close = (number(one, "s") / number(other, "s") - 1.0).abs() < 1e-3;
        assert!(is_close && (&one["why"], &one["odd"]) == (&other["why"], &other["odd"]), "{one:?}, {other:?}");
    }
}

#[test]
fn forest_and_k_means_find_a_row_between_two_modes() {
    let work = workspace();
    for (name, options) in [("forest", "'isolation-forest'"), ("means", "'k-means', 'clusters' = '2'")] {
        for function in ["ML_LEARN", "ML_PREDICT"] {
            let sql = format!(
                "{} CREATE VIEW v AS SELECT n, x + 20 * MOD(n, 2) + IF(n = 1500, 10, 0) AS x, y + 20 * MOD(n, 2) + IF(n = 1500, 10, 0) AS y FROM t;
                 CREATE MODEL {name} INPUT (x DOUBLE, y DOUBLE) OUTPUT (s DOUBLE) WITH ('provider' = 'learn', 'algorithm' = {options});
                 SELECT n, s FROM {function}(TABLE v, MODEL {name}, DESCRIPTOR(x, y)) WHERE n >= 1000;",
                counted(2000, 1, FAST)
            );
            let highest = rows(work.path(), &sql)
                .into_iter()
                .max_by(|one, other| number(one, "s").total_cmp(&number(other, "s")));
            assert_eq!(highest.map(|row| number(&row, "n")), Some(1500.0), "{name}, {function}");
        }
    }
}
