//! `ML_LEARN` with boosted trees.

use crate::quick::models::learning::{COLUMNS, COUNTED, ai4i, last, model, rows};
use ef_tests::EfctlRun;
use ef_tests::table::objects;

#[test]
fn first_trees_predict_the_rest_of_a_file_and_skipped_rows_are_in_the_summary() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let args = ["-p", "1", "--registry", "registry", "--summary-json", "summary.json"];
    let done = EfctlRun::sql(work.path(), &trees_with_gaps("", "1")).args(&args).done().success();
    let row = objects(&done.stdout).pop().expect("a row");
    assert!(row["auc"].as_f64() > Some(0.99) && row["scored"].as_u64() > Some(1600), "{row:?}");
    assert_eq!(ef_tests::table::json(&work.path().join("summary.json"))["unlearned_rows"], 300);
}

#[test]
fn trees_learn_from_missing_inputs() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = trees_with_gaps(", 'null-inputs' = 'missing', 'publish.on' = 'drift'", "NULL");
    let [auc, scored] = last(work.path(), &sql, ["auc", "scored"]);
    assert!(auc > 0.99 && scored > 1900.0, "{auc}, {scored}");
}

#[test]
#[ignore = "needs ../shared"]
fn trees_that_were_fitted_to_four_fifths_find_the_failures_of_the_rest() {
    let ai4i = ai4i();
    let work = tempfile::tempdir().expect("a temporary directory");
    let text = format!("{ai4i} {}", model("'algorithm' = 'boosted-trees', 'publish.min-rows' = '8000'"));
    let part = |is: &str| format!("TABLE (SELECT * FROM machines WHERE MOD(id, 5) {is} 0), MODEL m");
    rows(work.path(), &format!("{text} SELECT COUNT(*) FROM ML_LEARN({}, DESCRIPTOR(failed), {COLUMNS});", part("<>")));
    let sql = format!(
        "{text} SELECT ML_ROC_AUC(failed, p) AS auc, ML_ACCURACY(failed, said) AS accuracy FROM ML_PREDICT({}, {COLUMNS});",
        part("=")
    );
    let [auc, accuracy] = last(work.path(), &sql, ["auc", "accuracy"]);
    assert!(auc >= 0.955, "{auc}");
    let sql = format!(
        "{text} SELECT `result`['Accuracy'] AS a FROM ML_EVALUATE({}, DESCRIPTOR(failed), {COLUMNS});",
        part("=")
    );
    assert_eq!(last(work.path(), &sql, ["a"]), [accuracy]);
}

/// SQL in which trees learn that a row fails if `x` is above 79 or missing. The input `never` is always missing.
fn trees_with_gaps(options: &str, never: &str) -> String {
    format!(
        "{COUNTED} CREATE MODEL m INPUT (x DOUBLE, never DOUBLE) OUTPUT (p DOUBLE)
           WITH ('provider' = 'learn', 'algorithm' = 'boosted-trees', 'budget' = '0.5' {options});
         CREATE VIEW v AS SELECT CASE WHEN x >= 10 THEN x END AS x, CAST({never} AS DOUBLE) AS never, x < 10 OR x > 79 AS y FROM t;
         SELECT ML_ROC_AUC(y, p) AS auc, COUNT(p) AS scored FROM ML_LEARN(TABLE v, MODEL m, DESCRIPTOR(y), DESCRIPTOR(x, never));"
    )
}
