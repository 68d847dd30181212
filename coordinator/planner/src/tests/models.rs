//! Tests registry models and learners: what is rejected, and what the plan refers to.

use super::{AnyModel, TABLES, planned, try_plan};
use crate::contract::edition::PlannerEdition;
use crate::contract::options::PlanOptions;
use crate::contract::planned::PlannedJob;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{OperatorKind, Plan};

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
        (
            model("y DOUBLE, version BIGINT METADATA", "'provider' = 'onnx', 'path' = 'm'"),
            "from a file has no METADATA",
        ),
        (
            model("y DOUBLE", "'provider' = 'onnx', 'path' = 'm', 'onnx.output' = 'y'"),
            "model `m`: unknown option 'onnx.output', did you mean 'onnx.outputs'",
        ),
        (model("y DOUBLE", "'provider' = 'onnx', 'path' = 'm', 'alias' = 'a'"), "unknown option 'alias'"),
        (model("y DOUBLE", "'provider' = 'onnx', 'path' = 'm', 'onnx.batch-rows' = '0'"), "from 1 to 65536"),
        (model("y DOUBLE", "'provider' = 'onnx', 'path' = 'm', 'null-inputs' = 'nan'"), "'skip' or 'missing'"),
        (model("y DOUBLE", "'provider' = 'registry', 'null-inputs' = 'nan'"), "'skip' or 'missing'"),
        (learner("y DOUBLE", "naive-bayes", ", 'learning-rate' = '1'"), "unknown option 'learning-rate'"),
        (learner("y DOUBLE", "linear-regression", ", 'learning-rate' = 'NaN'"), "a number greater than 0"),
        (learner("y DOUBLE", "logistic-regression", ", 'classes' = 'a, b, c'"), "only two classes"),
        (learner("y BOOLEAN", "naive-bayes", ", 'classes' = 'a, b'"), "expected STRING for the class"),
        (learner("y DOUBLE", "softmax-regression", ", 'classes' = '1, 2, 3'"), "gives 3 probabilities"),
        (learner("y DOUBLE", "naive-bayes", ", 'rollout.steps' = '5%'"), "'publish.action' = 'rollout'"),
        (learner("y DOUBLE", "naive-bayes", ", 'null-inputs' = 'missing'"), "needs 'algorithm' = 'boosted-trees'"),
        (learner("y DOUBLE", "boosted-trees", "") + learn, "boosted trees with PARTITION BY"),
        (learner("y INT", "k-means", ", 'clusters' = '2'") + learn, "k-means with a label"),
        (learner("y DOUBLE", "isolation-forest", ", 'threshold' = '3'"), "a number between 0 and 1"),
        (learner("y INT", "mahalanobis", ""), "OUTPUT `y` is INT, expected BOOLEAN for whether"),
        (learner("y DOUBLE", "mahalanobis", ", 'warm-up.rows' = '1'"), "must exceed the 1 numbers"),
        (learner("y DOUBLE", "auto", "").replace("x DOUBLE) OUTPUT", "x STRING) OUTPUT"), "'categories.x'"),
        (learner("y DOUBLE", "auto", "").replace("x DOUBLE) OUTPUT", "x ARRAY<FLOAT>) OUTPUT"), "'input.length'"),
        (learner("y INT", "q-learning", ", 'actions' = '2'"), "needs an integer type or BOOLEAN"),
        (
            learner("y INT", "q-learning", ", 'actions' = '2', 'range.x' = '0, 99999'")
                .replace("x DOUBLE) OUTPUT", "x INT) OUTPUT"),
            "200000 values",
        ),
        (learner("y DOUBLE", "auto", ", 'federated' = 'true'"), "'auto' cannot be federated"),
        (learner("y DOUBLE", "naive-bayes", ", 'federated' = 'true'") + learn, "a federated model with PARTITION BY"),
        (learner("y DOUBLE", "auto", ", 'publish.every' = '1 d', 'publish.interval' = '1 h'"), "both given"),
        (
            learner("y DOUBLE", "auto", ", 'window.time' = '1 d'")
                + "SELECT * FROM ML_LEARN(TABLE (SELECT n, v FROM s), MODEL m, DESCRIPTOR(n), DESCRIPTOR(v));",
            "need event time",
        ),
        (
            learner("y DOUBLE", "mahalanobis", "")
                + "SELECT * FROM ML_LEARN(TABLE s, MODEL m, DESCRIPTOR(v), MAP['reset', 'k']);",
            "the reset column `k` is STRING",
        ),
        (model("y DOUBLE", "'provider' = 'registry', 'onnx.shape' = '16,3'"), "one INPUT of type ARRAY"),
        (format!("{TABLES}SELECT ML_FEATURE_HASH(5000, k) FROM s;"), "from 1 to 4096"),
        (format!("{TABLES}SELECT ML_FEATURE_HASH(50, k, v + 1) FROM s;"), "argument 3 is not a column"),
        (format!("{TABLES}SELECT * FROM ML_RECOMMEND(TABLE s, DESCRIPTOR(k));"), "needs PARTITION BY"),
        (
            format!("{TABLES}SELECT * FROM ML_RECOMMEND(TABLE s PARTITION BY k, DESCRIPTOR(v));"),
            "the item `v` is DOUBLE",
        ),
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

/// Predictions, their labels, and tables for a guard and for other results.
const LABELLED: &str = "
CREATE TABLE readings (k STRING, site STRING, x DOUBLE, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
CREATE TABLE failures (k STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
CREATE TABLE guards (version BIGINT, judged BIGINT, wrong BIGINT) WITH ('connector' = 'model-guard', 'model' = 'm');
CREATE TABLE o (k STRING, flag BOOLEAN) WITH ('connector' = 'blackhole');
CREATE MODEL m INPUT (x DOUBLE) OUTPUT (alerted BOOLEAN, version BIGINT METADATA) WITH ('provider' = 'learn', 'algorithm' = 'naive-bayes');
CREATE VIEW scored AS SELECT * FROM ML_PREDICT(TABLE readings, MODEL m, DESCRIPTOR(x));
CREATE VIEW judged AS SELECT p.k, p.x, p.version, p.alerted, f.k IS NOT NULL AS failed
  FROM scored p LEFT JOIN failures f ON f.k = p.k AND f.ts BETWEEN p.ts AND p.ts + INTERVAL '7' DAY;
CREATE VIEW learned AS
  SELECT * FROM ML_LEARN(TABLE (SELECT k, x, failed FROM judged), MODEL m, DESCRIPTOR(failed), DESCRIPTOR(x));
";
const GUARD: &str = "INSERT INTO guards SELECT version, 1, IF(alerted <> failed, 1, 0) FROM judged;";

fn in_edition(inserts: &str, edition: PlannerEdition) -> PlannedJob {
    let options = PlanOptions { name: "test".into(), edition, ..PlanOptions::default() };
    crate::plan_part(&format!("{LABELLED}{inserts}"), &Default::default(), options, &AnyModel).expect(inserts)
}

/// The id of each join, and whether it waits for the horizon.
fn joins(plan: &Plan) -> Vec<(OperatorId, bool)> {
    let joins = plan.operators.iter().filter_map(|op| match &op.kind {
        OperatorKind::Join(join) => Some((op.id, join.awaits_horizon())),
        _ => None,
    });
    joins.collect()
}

#[test]
fn interval_joins_wait_for_the_horizon_only_before_guards_and_learners() {
    let within = "f.k = p.k AND f.ts BETWEEN p.ts AND p.ts + INTERVAL '7' DAY";
    let exists = |not: &str| {
        format!(
            "INSERT INTO guards SELECT version, 1, 0 FROM scored p WHERE {not} EXISTS (SELECT 1 FROM failures f WHERE {within});"
        )
    };
    for (inserts, held) in [
        (GUARD.to_string(), &[true][..]),
        ("INSERT INTO o SELECT k, alerted FROM learned;".into(), &[true]),
        ("INSERT INTO o SELECT k, failed FROM judged;".into(), &[false]),
        (exists("") + &exists("NOT"), &[true, true]),
        (format!("INSERT INTO guards SELECT version, 1, 0 FROM failures f JOIN scored p ON {within};"), &[true]),
    ] {
        let plan = in_edition(&inserts, PlannerEdition::default()).plan;
        assert_eq!(joins(&plan).iter().map(|join| join.1).collect::<Vec<_>>(), held, "{inserts}");
        assert!(!plan.operators.iter().any(|op| matches!(&op.kind, OperatorKind::Guard(guard) if !guard.late_labels)));
    }
}

const LEARN: &str = "INSERT INTO o SELECT k, alerted FROM learned;";
const LOG: &str = "INSERT INTO o SELECT k, failed AND x > 0 FROM judged;";

#[test]
fn other_reader_of_a_label_join_is_not_delayed_and_all_state_is_kept() {
    // The joins read two tables directly, so that the queries do not share a model call.
    let view = "DROP VIEW learned; DROP VIEW judged;
        CREATE VIEW judged AS SELECT p.k, p.x, f.k IS NOT NULL AS failed
          FROM readings p LEFT JOIN failures f ON f.k = p.k AND f.ts BETWEEN p.ts AND p.ts + INTERVAL '7' DAY;
        CREATE VIEW learned AS SELECT * FROM ML_LEARN(TABLE judged, MODEL m, DESCRIPTOR(failed), DESCRIPTOR(x));";
    let plan = |inserts: &str| in_edition(&format!("{view}{inserts}"), PlannerEdition::default()).plan;
    let stateful = |inserts: &str| -> Vec<OperatorId> {
        plan(inserts).operators.iter().filter(|op| op.kind.has_state()).map(|op| op.id).collect()
    };
    let ([held, learner], [prompt]) = (stateful(LEARN).try_into().unwrap(), stateful(LOG).try_into().unwrap());
    for inserts in [format!("{LEARN}{LOG}"), format!("{LOG}{LEARN}")] {
        let plan = plan(&inserts);
        let joins = joins(&plan);
        assert!(joins.len() == 2 && joins.contains(&(held, true)) && joins.contains(&(prompt, false)), "{joins:?}");
        assert!(plan.operator(learner).is_some());
    }
}

#[test]
fn earlier_editions_keep_one_label_join_that_does_not_wait() {
    for edition in [PlannerEdition::Second, PlannerEdition::First] {
        let prompt = joins(&in_edition(LOG, edition).plan);
        for inserts in [LEARN.to_string(), format!("{LEARN}{LOG}")] {
            assert_eq!(joins(&in_edition(&inserts, edition).plan), prompt, "{inserts}");
        }
    }
    let [earlier, newest] = [PlannerEdition::Second, PlannerEdition::Third].map(|edition| in_edition(GUARD, edition));
    assert!(newest.is_corrected);
    assert_ne!(joins(&earlier.plan)[0].0, joins(&newest.plan)[0].0, "the id shows which edition wrote the state");
}

#[test]
fn guard_after_a_join_without_time_bounds_gets_a_notice() {
    let notices = |inserts: &str| in_edition(inserts, PlannerEdition::default()).notices;
    let found = notices("INSERT INTO guards SELECT version, 1, 0 FROM scored p JOIN failures f ON f.k = p.k;");
    assert!(matches!(&found[..], [notice] if notice.contains("a join without time bounds")), "{found:?}");
    assert_eq!(notices(GUARD), [""; 0]);
}

#[test]
fn model_call_that_is_read_in_several_places_runs_once() {
    let calls = |plan: &Plan| {
        let count = |is_it: fn(&OperatorKind) -> bool| plan.operators.iter().filter(|op| is_it(&op.kind)).count();
        (count(|kind| matches!(kind, OperatorKind::Score(_))), count(|kind| matches!(kind, OperatorKind::Learn(_))))
    };
    let alerts = "INSERT INTO o SELECT site, alerted FROM scored WHERE k = 'a';";
    let windows = "CREATE VIEW means AS SELECT k, AVG(x) AS x, MAX(site) AS site
          FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY k, window_start, window_end;
        INSERT INTO o SELECT k, alerted FROM ML_PREDICT(TABLE means, MODEL m, DESCRIPTOR(x)) WHERE k = 'a';
        INSERT INTO o SELECT site, alerted FROM ML_PREDICT(TABLE means, MODEL m, DESCRIPTOR(x));";
    for (inserts, expected) in [
        (format!("{GUARD}{alerts}"), (1, 0)),
        (format!("{alerts} SELECT ts FROM scored WHERE alerted;"), (1, 0)),
        ("SELECT k FROM scored WHERE alerted UNION ALL SELECT site FROM scored WHERE x > 1;".into(), (1, 0)),
        ("SELECT k FROM scored WHERE site IN (SELECT k FROM scored WHERE alerted);".into(), (1, 0)),
        (windows.into(), (1, 0)),
        (format!("{GUARD}{alerts} INSERT INTO o SELECT k, alerted FROM learned; SELECT x FROM learned;"), (1, 1)),
    ] {
        assert_eq!(calls(&planned(&format!("{LABELLED}{inserts}"), 2)), expected, "{inserts}");
        assert!(in_edition(&inserts, PlannerEdition::default()).is_corrected);
        assert!(calls(&in_edition(&inserts, PlannerEdition::Second).plan).0 > 1, "{inserts}");
    }
    assert!(!in_edition(alerts, PlannerEdition::default()).is_corrected);
}

#[test]
fn output_named_like_an_input_column_keeps_its_suffix_when_that_column_is_not_read() {
    let learned = "ML_LEARN(TABLE judged, MODEL m, DESCRIPTOR(failed), DESCRIPTOR(x))";
    let twice =
        "ML_PREDICT(TABLE (SELECT * FROM ML_PREDICT(TABLE scored, MODEL m, DESCRIPTOR(x))), MODEL m, DESCRIPTOR(x))";
    for inserts in [
        format!("INSERT INTO o SELECT k, alerted0 FROM {learned};"),
        format!("INSERT INTO o SELECT k, failed FROM {learned} l WHERE l.alerted0;"),
        format!("CREATE VIEW v AS SELECT * FROM {learned}; INSERT INTO o SELECT k, alerted0 FROM v; SELECT x FROM v;"),
        format!("INSERT INTO o SELECT k, alerted00 FROM {twice};"),
        format!("INSERT INTO o SELECT k, alerted0 AND alerted00 FROM {twice};"),
    ] {
        try_plan(&format!("{LABELLED}{inserts}"), 2).expect(&inserts);
    }
}
