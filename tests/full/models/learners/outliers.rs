//! What the outlier guard skips and what it learns, and the inputs that are hard for learners.

use super::*;

/// Learns the columns `a` and `b` with this model, and returns the aggregate over its output `o` and the number of outliers.
fn learn(columns: &str, model: &str, label: &str, aggregate: &str) -> (f64, u64) {
    let work = workspace();
    let (output, algorithm) = model.split_once(' ').expect("a type and an algorithm");
    let sql = format!(
        "{} CREATE VIEW v AS SELECT n, ts, {columns} FROM t;
         CREATE MODEL m INPUT (a DOUBLE, b DOUBLE) OUTPUT (o {output}) WITH ('provider' = 'learn', 'algorithm' = {algorithm});
         SELECT {aggregate} AS found FROM ML_LEARN(TABLE v, MODEL m, {label} DESCRIPTOR(a, b));",
        counted(4000, 1, FAST)
    );

    let found = number(&rows(work.path(), &sql).pop().expect("a row"), "found");
    (found, json(&work.path().join("summary.json"))["outlier_rows"].as_u64().unwrap_or(0))
}

#[test]
fn error_codes_are_skipped_wherever_they_come_and_a_new_level_is_learned() {
    let regress = |a: &str, label: &str, options: &str| {
        let columns = format!("{a} AS a, y AS b, {label} AS label");
        learn(
            &columns,
            &format!("DOUBLE 'linear-regression' {options}"),
            "DESCRIPTOR(label),",
            "ML_MAE(label, o) FILTER (WHERE n > 3500)",
        )
    };

    for (a, label, outliers) in [
        ("x", "x", 0),
        ("IF(n = 0, 7777, x)", "x", 1),
        ("IF(n BETWEEN 1000 AND 1499, 65535, x)", "x", 500),
        ("x", "IF(n IN (15, 3490), -1e9, x)", 2),
        ("x", "IF(n >= 2000, 500 + x, x)", 15),
        ("IF(n < 6, 65535, x)", "x", 6),
        ("IF(n < 40 OR n = 900, 65535, x)", "x", 1),
        ("IF(n BETWEEN 3000 AND 3099, 6553.5, x)", "x", 100),
    ] {
        let found = regress(a, label, "");
        assert!(found.0 < 0.01 && found.1 == outliers, "{a}, {label}: {found:?}");
    }

    let unguarded = regress("IF(n = 0, 7777, x)", "x", ", 'outliers' = 'learn'");
    assert!(unguarded.0 > 0.1 && unguarded.1 == 0, "{unguarded:?}");
}

#[test]
fn rare_failures_far_from_the_healthy_rows_are_learned() {
    let columns = "IF(MOD(n, 100) = 99, 50 + x, x) AS a, y AS b, MOD(n, 100) = 99 AS label";
    assert_eq!(
        learn(columns, "BOOLEAN 'naive-bayes'", "DESCRIPTOR(label),", "ML_F1(label, o) FILTER (WHERE n > 1000)"),
        (1.0, 0)
    );
}

#[test]
fn recurring_kinds_of_failure_and_operating_modes_are_learned() {
    let columns =
        "IF(MOD(n, 200) = 199, 50 + x, x) AS a, IF(MOD(n, 200) = 99, 3 + y, y) AS b, MOD(n, 100) = 99 AS label";
    assert_eq!(
        learn(columns, "BOOLEAN 'naive-bayes'", "DESCRIPTOR(label),", "ML_F1(label, o) FILTER (WHERE n > 1000)"),
        (1.0, 2)
    );

    let columns = "IF(MOD(n, 50) >= 45, 50 + x, x) AS a, y AS b";
    let (alarms, outliers) = learn(columns, "BOOLEAN 'mahalanobis'", "", "COUNT(*) FILTER (WHERE o)");
    assert!(alarms == 0.0 && outliers < 30, "{alarms}, {outliers}");
}

#[test]
fn outliers_in_a_warm_up_do_not_hide_a_later_doubling() {
    // One bad reading, and the fault that a moving average carries past a repair.
    for (start, outliers) in [("IF(n = 200, 99.9, 0)", 1), ("IF(n = 0, 99.9, 0)", 1), ("GREATEST(9 - n, 0) * 3", 9)] {
        let columns = format!("IF(n >= 3700, 3.9, 1.9) + x / 5 + {start} AS a, y AS b");
        let found = learn(&columns, "BOOLEAN 'mahalanobis', 'warm-up.rows' = '400'", "", "COUNT(*) FILTER (WHERE o)");
        assert_eq!(found, (300.0, outliers), "{start}");
    }
}

#[test]
fn forest_keeps_flagging_a_lasting_fault() {
    // A gross fault of one input, and a slight one of both, whose first rows are learned.
    for (shift_a, shift_b) in [(1000, 0), (1, 1)] {
        let columns = format!("x + IF(n >= 1500, {shift_a}, 0) AS a, y + IF(n >= 1500, {shift_b}, 0) AS b");
        let model = "BOOLEAN 'isolation-forest', 'publish.every' = '10 min'";
        let (alarms, outliers) = learn(&columns, model, "", "COUNT(*) FILTER (WHERE o AND n >= 1500)");
        assert!(alarms == 2500.0 && (2480..=2500).contains(&outliers), "{shift_a}: {alarms}, {outliers}");
    }
}

#[test]
fn rare_flag_does_not_make_a_regression_diverge() {
    let columns = "x AS a, IF(MOD(n, 300) = 299, 1, 0) AS b, x + y / 10 AS label";
    let (error, outliers) = learn(
        columns,
        "DOUBLE 'linear-regression'",
        "DESCRIPTOR(label),",
        "MAX(ABS(label - o)) FILTER (WHERE n > 1000)",
    );
    assert!(error < 0.2 && outliers == 0, "{error}, {outliers}");
}

#[test]
fn policy_does_not_learn_error_codes_as_rewards() {
    let work = workspace();
    let sql = format!(
        "{} CREATE MODEL m INPUT (s INT) OUTPUT (worth DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'q-learning', 'actions' = '2');
         CREATE VIEW v AS SELECT 0 AS s, IF(MOD(n, 100) = 50, 65535, 1) AS reward FROM t;
         SELECT MAX(worth) AS worth FROM ML_LEARN(TABLE v, MODEL m, DESCRIPTOR(reward), DESCRIPTOR(s));",
        counted(2000, 1, FAST)
    );

    let worth = number(&rows(work.path(), &sql).pop().expect("a row"), "worth");
    assert!((worth - 10.0).abs() < 0.01, "{worth}");
    assert_eq!(json(&work.path().join("summary.json"))["outlier_rows"], 20);
}

#[test]
#[ignore = "needs ../shared"]
fn naive_bayes_keeps_a_class_whose_flag_is_constant() {
    let work = workspace();
    let table =
        ai4i().replace("`Machine failure` INT", "`Machine failure` INT, PWF INT").replace("failed)", "failed, pwf)");

    for call in ["ML_LEARN(TABLE machines, MODEL m, DESCRIPTOR(failed),", "ML_PREDICT(TABLE machines, MODEL m,"] {
        let sql = format!(
            "{table} CREATE MODEL m INPUT ({AI4I_INPUTS}, pwf INT) OUTPUT (o INT) WITH ('provider' = 'learn', 'algorithm' = 'naive-bayes');
             SELECT SUM(o) AS alarms, MIN(o - pwf) AS least FROM {call} DESCRIPTOR(air, process, rpm, torque, wear, pwf)) WHERE id > 5000;"
        );

        // 104 of these 5,000 rows fail, and so does each with the flag.
        let row = rows(work.path(), &sql).pop().expect("a row");
        assert!((50.0..200.0).contains(&number(&row, "alarms")) && row["least"] == 0, "{row:?}");
    }
}
