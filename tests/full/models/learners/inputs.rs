//! Categories, arrays and hashed columns as inputs of learners.

use super::*;

#[test]
fn published_model_encodes_its_inputs_and_counts_those_that_do_not_fit() {
    let work = workspace();
    let algorithms =
        ["'logistic-regression', 'learning-rate' = '0.1'", "'naive-bayes'", "'boosted-trees', 'budget' = '0.3'"];
    for (at, algorithm) in algorithms.into_iter().enumerate() {
        // The inputs have the names of the graph's own tensors. Only `label` and the second item of `input` matter.
        let declared = format!(
            "{} CREATE VIEW v AS SELECT n, x, CASE WHEN n = 7 THEN 'XL' WHEN n > 0 THEN SUBSTRING('LMH', CAST(MOD(n, 3) AS INT) + 1, 1) END AS kind,
               IF(n = 9, ARRAY[x], ARRAY[x, y]) AS a, MOD(n, 3) + 3 * y > 3 AS failed FROM t;
             CREATE MODEL m{at} INPUT (label STRING, x DOUBLE, `input` ARRAY<DOUBLE>) OUTPUT (p DOUBLE)
             WITH ('provider' = 'learn', 'algorithm' = {algorithm}, 'categories.label' = 'L, M, H', 'input.length' = '2');",
            counted(2000, 1, FAST)
        );
        rows(
            work.path(),
            &format!(
                "{declared} SELECT COUNT(p) FROM ML_LEARN(TABLE v, MODEL m{at}, DESCRIPTOR(failed), DESCRIPTOR(kind, x, a));"
            ),
        );
        assert_eq!(json(&work.path().join("summary.json"))["unlearned_rows"], 3, "{algorithm}");
        let select = format!(
            "SELECT n, IF(failed, 1, 0) AS label, p AS score FROM ML_PREDICT(TABLE v, MODEL m{at}, DESCRIPTOR(kind, x, a));"
        );
        let (unscored, scored): (Vec<_>, Vec<_>) =
            rows(work.path(), &(declared + &select)).into_iter().partition(|row| row["score"].is_null());
        assert_eq!(unscored.iter().map(|row| number(row, "n")).collect::<Vec<_>>(), [0.0, 7.0, 9.0], "{algorithm}");
        assert_eq!(json(&work.path().join("summary.json"))["unscored_rows"], 3, "{algorithm}");
        assert!(auc(&scored) > 0.95, "{algorithm}: {}", auc(&scored));
    }
}

#[test]
fn feature_hashes_are_those_of_scikit_learn() {
    let sql = "SELECT ML_FEATURE_HASH(1000, kind, t.`text`, torque, nothing) AS x
               FROM (VALUES ('L', 'überlast', 42.8, CAST(NULL AS STRING))) AS t (kind, `text`, torque, nothing);";
    let row = rows(workspace().path(), sql).pop().expect("a row");
    let values = row["x"].as_array().expect("an array").iter().map(|value| value.as_f64().expect("a number"));
    assert_eq!(values.len(), 1000);
    assert_eq!(
        values.enumerate().filter(|(_, value)| *value != 0.0).collect::<Vec<_>>(),
        [(227, 1.0), (251, 42.8), (455, 1.0)]
    );
}

#[test]
fn hashed_words_train_a_classifier() {
    let sql = format!(
        "{} CREATE VIEW v AS SELECT n, failed, ML_FEATURE_HASH(4096, words) AS x
           FROM (SELECT n, x > 0.8 AS failed, ARRAY[IF(x > 0.8, 'smoke', 'fine'), CAST(MOD(n, 50) AS STRING)] AS words FROM t);
         CREATE MODEL m INPUT (x ARRAY<DOUBLE>) OUTPUT (alerted BOOLEAN)
         WITH ('provider' = 'learn', 'algorithm' = 'logistic-regression', 'input.length' = '4096', 'scale' = 'none', 'learning-rate' = '0.5');
         SELECT ML_ACCURACY(failed, alerted) AS accuracy FROM ML_LEARN(TABLE v, MODEL m, DESCRIPTOR(failed), DESCRIPTOR(x)) WHERE n > 300;",
        counted(1000, 1, FAST)
    );
    assert_eq!(rows(workspace().path(), &sql).pop().map(|row| number(&row, "accuracy")), Some(1.0));
}

#[test]
fn scaler_standardizes_by_the_earlier_rows_and_its_version_by_all() {
    let work = workspace();
    for (function, expected) in [
        ("ML_LEARN", "[null,[0.0,0.0],[1.0,0.0],[0.0,0.0]]"),
        ("ML_PREDICT", "[[-2.0,0.0],[1.0,0.0],[1.0,0.0],[0.0,0.0]]"),
    ] {
        let sql = format!(
            "CREATE VIEW v AS SELECT * FROM (VALUES (1e0, 5), (7e0, 5), (7e0, 5), (5e0, 5)) AS t (x, c);
             CREATE MODEL m INPUT (x DOUBLE, c INT) OUTPUT (z ARRAY<DOUBLE>) WITH ('provider' = 'learn', 'algorithm' = 'standard-scaler');
             SELECT IF(z IS NULL, z, ARRAY[ROUND(z[1] * {}, 4), z[2]]) AS z FROM {function}(TABLE v, MODEL m, DESCRIPTOR(x, c));",
            if function == "ML_LEARN" { 1.0 } else { 6f64.sqrt() / 2.0 }
        );
        assert_eq!(
            Value::from_iter(rows(work.path(), &sql).into_iter().map(|row| row["z"].clone())).to_string(),
            expected
        );
    }
}
