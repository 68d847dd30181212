//! Tests registry models and learners: what is rejected, and what the plan refers to.

use super::{TABLES, try_plan};

fn model(outputs: &str, options: &str) -> String {
    format!("{TABLES}CREATE MODEL m INPUT (x DOUBLE) OUTPUT ({outputs}) WITH ({options});")
}

fn learner(outputs: &str, algorithm: &str, more: &str) -> String {
    model(outputs, &format!("'provider' = 'learn', 'algorithm' = '{algorithm}'{more}"))
}

#[test]
fn mistakes_are_named() {
    let registered = model("y DOUBLE", "'provider' = 'registry'");
    let learn = "SELECT * FROM ML_LEARN(TABLE s PARTITION BY k, MODEL m, DESCRIPTOR(n), DESCRIPTOR(v));";
    for (sql, says) in [
        (
            model("y DOUBLE", "'provider' = 'registry', 'alais' = 'a'"),
            "model `m`: unknown option 'alais', did you mean 'alias'",
        ),
        (model("y DOUBLE", "'provider' = 'registry', 'name' = '../m'"), "the model is named `../m`"),
        (model("y DOUBLE", "'provider' = 'registry', 'alias' = 'a', 'version' = '1'"), "both given"),
        (model("y DOUBLE, version INT METADATA", "'provider' = 'registry'"), "no METADATA `version` INT"),
        (model("y DOUBLE, version BIGINT METADATA", "'provider' = 'onnx', 'path' = 'm'"), "in a file has no METADATA"),
        (learner("y DOUBLE", "naive-bayes", ", 'learning-rate' = '1'"), "unknown option 'learning-rate'"),
        (learner("y DOUBLE", "linear-regression", ", 'learning-rate' = 'NaN'"), "a number greater than 0"),
        (learner("y DOUBLE", "logistic-regression", ", 'classes' = 'a, b, c'"), "has two classes"),
        (learner("y BOOLEAN", "naive-bayes", ", 'classes' = 'a, b'"), "expected STRING for the class"),
        (learner("y DOUBLE", "softmax-regression", ", 'classes' = '1, 2, 3'"), "gives 3 probabilities"),
        (learner("y DOUBLE", "naive-bayes", ", 'rollout.steps' = '5%'"), "'publish.action' = 'rollout'"),
        (learner("y DOUBLE", "boosted-trees", "") + learn, "boosted trees with PARTITION BY"),
        (learner("y INT", "k-means", ", 'clusters' = '2'") + learn, "k-means with a label"),
        (registered.clone() + learn, "cannot learn"),
        (registered.clone() + "SELECT * FROM ML_PREDICT(TABLE s, MODEL `m$0`, DESCRIPTOR(v));", "no version `0`"),
        (
            registered.clone() + "SELECT * FROM ML_PREDICT(TABLE s, MODEL m, DESCRIPTOR(v), MAP['key', 'k']);",
            "'split-key'",
        ),
        (
            registered + "SELECT * FROM ML_DRIFT(TABLE (SELECT v FROM s), MODEL m, DESCRIPTOR(v), INTERVAL '1' DAY);",
            "time attribute",
        ),
        (format!("{TABLES}SELECT ML_ROC_AUC(k, v) FROM s;"), "a metric of a model takes (label, prediction)"),
    ] {
        let error = try_plan(&sql, 1).expect_err(says).to_string();
        assert!(error.contains(says), "{error}");
    }
}

#[test]
fn job_that_learns_its_model_may_start_without_a_version_unless_it_pins_one() {
    let sql = learner("y DOUBLE", "naive-bayes", "")
        + "SELECT y FROM ML_PREDICT(TABLE s, MODEL m, DESCRIPTOR(v)) UNION ALL
           SELECT y FROM ML_PREDICT(TABLE s, MODEL `m$2`, DESCRIPTOR(v));";
    let references = try_plan(&sql, 2).expect("a plan").references();
    let found: Vec<(String, bool)> = references.iter().map(|it| (it.to_string(), it.optional)).collect();
    assert_eq!(found, [("m$2".into(), false), ("m@champion".into(), true)]);
}
