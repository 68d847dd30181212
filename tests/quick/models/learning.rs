//! `ML_LEARN` and the model metrics match the results of River and scikit-learn, and the published model is the trained
//! one. `benches/models/reference.py` compares with these libraries row by row.

use ef_tests::table::{JsonRow, objects};
use ef_tests::{EfctlRun, onnx, shared};
use std::path::Path;

const INPUTS: &str = "air DOUBLE, process DOUBLE, rpm DOUBLE, torque DOUBLE, wear DOUBLE, kind DOUBLE";
pub const COLUMNS: &str = "DESCRIPTOR(air, process, rpm, torque, wear, kind)";

pub fn ai4i() -> String {
    format!(
        "CREATE TABLE raw (UDI INT, `Type` STRING, `Air temperature [K]` DOUBLE, `Process temperature [K]` DOUBLE,
           `Rotational speed [rpm]` DOUBLE, `Torque [Nm]` DOUBLE, `Tool wear [min]` DOUBLE, `Machine failure` INT)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'csv.header' = 'true');
         CREATE VIEW machines (id, kind, air, process, rpm, torque, wear, failed) AS
         SELECT UDI, POSITION(`Type` IN 'LMH') - 1, `Air temperature [K]`, `Process temperature [K]`, `Rotational speed [rpm]`,
           `Torque [Nm]`, `Tool wear [min]`, `Machine failure` FROM raw;",
        shared::folder().join("data/ai4i2020.csv").display()
    )
}

pub fn rows(work: &Path, sql: &str) -> Vec<JsonRow> {
    objects(&EfctlRun::sql(work, sql).args(&["-p", "1", "--registry", "registry"]).done().success().stdout)
}

/// Runs the query and returns these columns of its last row, which is the aggregate over all rows.
pub fn last<const N: usize>(work: &Path, sql: &str, columns: [&str; N]) -> [f64; N] {
    let row = rows(work, sql).pop().expect("a row");
    columns.map(|column| row[column].as_f64().unwrap_or_else(|| panic!("{column} of {row:?}")))
}

pub fn model(options: &str) -> String {
    format!("CREATE MODEL m INPUT ({INPUTS}) OUTPUT (said INT, p DOUBLE) WITH ('provider' = 'learn', {options});")
}

#[test]
#[ignore = "needs ../shared"]
fn online_learners_have_the_scores_of_river() {
    let (ai4i, work) = (ai4i(), tempfile::tempdir().expect("a temporary directory"));
    for (algorithm, river) in
        [("logistic-regression", [0.9666, 0.7922, 0.0824]), ("naive-bayes", [0.9553, 0.8514, 0.2411])]
    {
        let sql = format!(
            "{ai4i} {} SELECT ML_ACCURACY(failed, said) AS accuracy, ML_ROC_AUC(failed, p) AS auc, ML_F1(failed, said) AS f1
             FROM ML_LEARN(TABLE machines, MODEL m, DESCRIPTOR(failed), {COLUMNS});",
            model(&format!("'algorithm' = '{algorithm}'"))
        );
        let found = last(work.path(), &sql, ["accuracy", "auc", "f1"]);
        let within = [5e-5, 2e-3, 5e-5];
        assert!(
            (0..3).all(|at| (found[at] - river[at]).abs() <= within[at]),
            "{algorithm}: {found:?}, River {river:?}"
        );
    }
}

/// A table with `n` from 0 to 2999 and `x` from 0 to 99, one row per second of event time.
pub const COUNTED: &str = "CREATE TABLE t (n BIGINT, x AS CAST(MOD(n * 37, 100) AS DOUBLE), ts AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'datagen', 'rows-per-second' = '1000000', 'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '2999');";

#[test]
fn each_key_has_its_own_model_and_its_own_detector() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "{COUNTED} CREATE MODEL m INPUT (x DOUBLE) OUTPUT (said DOUBLE)
           WITH ('provider' = 'learn', 'algorithm' = 'linear-regression', 'learning-rate' = '0.05', 'intercept-rate' = '0.05');
         CREATE VIEW v AS SELECT *, MOD(n, 3) AS k, MOD(n, 3) * x AS y FROM t;
         SELECT ML_MAE(y, said) AS mae FROM ML_LEARN(TABLE v PARTITION BY k, MODEL m, DESCRIPTOR(y), DESCRIPTOR(x)) WHERE n > 2700;"
    );
    let [mae] = last(work.path(), &sql, ["mae"]);
    assert!(mae < 0.5, "{mae}");
    for detector in ["adwin", "page-hinkley"] {
        let sql = format!(
            "{COUNTED} CREATE VIEW v AS SELECT n, MOD(n, 2) AS k, IF(MOD(n, 2) = 1 AND n > 2000, 5, 0) + x / 100 AS v FROM t;
             SELECT n, k FROM ML_CHANGE(TABLE v PARTITION BY k, DESCRIPTOR(v), '{detector}') WHERE changed;"
        );
        let found = rows(work.path(), &sql);
        assert!(
            matches!(&found[..], [row] if row["k"] == 1 && row["n"].as_u64() < Some(2100)),
            "{detector}: {found:?}"
        );
    }
}

#[test]
fn learner_sees_late_labels_in_order_of_time() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "{COUNTED} CREATE MODEL m INPUT (x DOUBLE) OUTPUT (said BOOLEAN) WITH ('provider' = 'learn', 'algorithm' = 'naive-bayes');
         CREATE VIEW judged AS SELECT p.n, p.x, f.n IS NOT NULL AS failed FROM t p
           LEFT JOIN (SELECT * FROM t WHERE x > 89) f ON f.n = p.n AND f.ts BETWEEN p.ts AND p.ts + INTERVAL '30' MINUTE;
         SELECT n FROM ML_LEARN(TABLE judged, MODEL m, DESCRIPTOR(failed), DESCRIPTOR(x));"
    );
    assert!(rows(work.path(), &sql).iter().map(|row| row["n"].as_u64()).eq((0..3000).map(Some)));
}

#[test]
fn classifier_that_has_seen_one_class_is_not_published() {
    let work = tempfile::tempdir().expect("a temporary directory");
    for (label, is_published) in [("n >= 0", false), ("n < 2999", true)] {
        let sql = format!(
            "{COUNTED} CREATE MODEL m INPUT (x DOUBLE) OUTPUT (said BOOLEAN) WITH ('provider' = 'learn', 'algorithm' = 'naive-bayes');
             SELECT COUNT(*) FROM ML_LEARN(TABLE (SELECT x, {label} AS y FROM t), MODEL m, DESCRIPTOR(y), DESCRIPTOR(x));"
        );
        rows(work.path(), &sql);
        assert_eq!(work.path().join("registry/models/m").exists(), is_published);
    }
}

#[test]
fn registered_file_is_compared_with_its_profile_and_its_parent() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let efctl = |args: &str| {
        EfctlRun::new(work.path(), &format!("model --registry registry {args}").split(' ').collect::<Vec<_>>()).done()
    };
    let lines: String = (0..100).map(|x| format!("{x},0;Öl\r\n")).collect();
    std::fs::write(work.path().join("it's.csv"), format!("\u{feff}X;Fluid\r\n{lines}")).expect("writable");
    for (name, bias) in [("one", 0.0), ("near", 0.01), ("far", 0.5)] {
        std::fs::write(work.path().join(name), onnx::linear(&[2.0], bias)).expect("writable");
    }
    efctl("register m one --profile it's.csv --columns x").success();
    assert_eq!(efctl("register m far --profile it's.csv --columns x --like 1").code, Some(1));
    efctl("register m near --profile it's.csv --columns x --like champion").success();
    assert_eq!(objects(&efctl("test m 1 it's.csv").success().stdout)[21]["y"], 42.0);
    efctl("pull m 2").success();
    assert_eq!(std::fs::read(work.path().join("m-2.onnx")).ok(), Some(onnx::linear(&[2.0], 0.01)));
    let unknown = EfctlRun::new(work.path(), &["describe", "model", "other", "--registry", "registry"]).done();
    assert_eq!([efctl("promote m 3").code, unknown.code, efctl("rollback m").code], [3, 3, 1].map(Some));

    let text = format!(
        "{COUNTED} CREATE MODEL m INPUT (x DOUBLE) OUTPUT (y DOUBLE, v BIGINT METADATA FROM 'version') WITH ('provider' = 'registry');"
    );
    let sql = format!("{text} SELECT MAX(v) AS v, MAX(y) AS y FROM ML_PREDICT(TABLE t, MODEL `m$2`, DESCRIPTOR(x));");
    assert_eq!(last(work.path(), &sql, ["v", "y"]), [2.0, f64::from(198.01f32)]);
    let sql = format!(
        "{text} CREATE VIEW moved AS SELECT ts, CASE WHEN n < 1000 THEN x WHEN n < 2000 THEN x / 2 WHEN x > 24 THEN x END AS x FROM t;
         SELECT feature, psi, missing FROM ML_DRIFT(TABLE moved, MODEL m, DESCRIPTOR(x), INTERVAL '1000' SECOND(4));"
    );
    let found: Vec<_> =
        rows(work.path(), &sql).iter().map(|row| (row["psi"].as_f64(), row["missing"].as_f64())).collect();
    assert!(
        found.len() == 3 && found[0] == (Some(0.0), Some(0.0)) && found[1].0 > Some(3.0) && found[2].1 == Some(0.25),
        "{found:?}"
    );
}

#[test]
fn killed_learner_publishes_each_version_once_and_matches_uninterrupted_run() {
    let sql = COUNTED.replace("'1000000'", "'1500'")
        + "SET 'execution.checkpointing.interval' = '50 ms';
           CREATE MODEL m INPUT (x DOUBLE) OUTPUT (said DOUBLE) WITH (
             'provider' = 'learn', 'algorithm' = 'linear-regression', 'publish.interval' = '1 ms', 'publish.min-rows' = '100');
           SELECT said FROM ML_LEARN(TABLE t, MODEL m, DESCRIPTOR(n), DESCRIPTOR(x));";
    let versions = |kills: usize| {
        let work = tempfile::tempdir().expect("a temporary directory");
        let run = || EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "state"]);
        let folder = work.path().join("state/models/m/v");
        let count = || std::fs::read_dir(&folder).map_or(0, Iterator::count);
        for _ in 0..kills {
            let (before, mut running) = (count(), run().start().expect("it starts"));
            // Ignore errors: the job may have finished already.
            let _ = running.until(|| count() > before);
            running.signal(libc::SIGKILL);
            running.wait().expect("it ends");
        }
        run().done().success();
        let paths = (1..).map(|number| folder.join(format!("{number:08}.json"))).take_while(|path| path.exists());
        let all: Vec<_> = paths.map(|path| ef_tests::table::json(&path)).collect();
        let rows: Vec<_> = all.iter().map(|version| version["metrics"]["rows"].as_f64()).collect();
        assert!(rows.is_sorted_by(|one, next| one < next) && rows.last() == Some(&Some(3000.0)), "{rows:?}");
        all.last().map(|version| version["sha256"].clone())
    };
    assert_eq!(versions(6), versions(0));
}
