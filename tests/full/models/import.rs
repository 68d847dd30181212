//! A model that another tool saved gives the same scores wherever a model's file is accepted: in `efctl run`, in the registry,
//! on the workers of a cluster, and in a standalone binary.

use ef_tests::EfctlRun;
use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::fleet::jobs::sorted;
use ef_tests::onnx::OnnxGraphBuilder;
use ef_tests::program::{build, run};
use ef_tests::wait::PATIENCE;
use std::fs;
use std::path::Path;

/// One tree: 10 for the kind `fan`; otherwise 20 up to a torque of 0.15, and 30 above.
const LIGHTGBM: &str = "tree
version=v4
num_tree_per_iteration=1
max_feature_idx=1
objective=regression
feature_names=kind torque
feature_infos=-1:0:1 [0.1:0.2]

Tree=0
num_leaves=3
num_cat=1
split_feature=0 1
threshold=0 0.15000000000000002
decision_type=1 2
left_child=-1 -2
right_child=1 -3
leaf_value=10 20 30
cat_boundaries=0 1
cat_threshold=1

end of trees

pandas_categorical:[[\"fan\", \"pump\"]]
";

const SCORES: &str = "{\"score\":10.0}\n{\"score\":20.0}\n{\"score\":30.0}\n";

/// Writes an MLflow folder, and returns the options of a model that reads it.
fn save(work: &Path) -> String {
    let folder = work.join("model");
    fs::create_dir(&folder).expect("writable");
    fs::write(folder.join("MLmodel"), "flavors:\n  lightgbm:\n    data: model.lgb\n").expect("writable");
    fs::write(folder.join("model.lgb"), LIGHTGBM).expect("writable");
    format!("'provider' = 'onnx', 'path' = '{}'", folder.display())
}

/// The columns are declared in another order than the model's features.
fn job(options: &str, insert: &str) -> String {
    format!(
        "CREATE MODEL m INPUT (torque DOUBLE, kind STRING) OUTPUT (score DOUBLE) WITH ({options});
         CREATE VIEW parts AS SELECT CAST(torque AS DOUBLE) AS torque, kind
           FROM (VALUES (0.2, 'fan'), (0.15, 'pump'), (0.16, 'mill')) AS t (torque, kind);
         {insert} SELECT score FROM ML_PREDICT(TABLE parts, MODEL m, DESCRIPTOR(torque, kind));"
    )
}

#[test]
fn folder_scores_by_path_from_the_registry_and_in_a_standalone_binary() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let efctl = |args: &[&str]| EfctlRun::new(work, args).done().success().stdout;
    let by_path = job(&save(work), "");
    fs::write(work.join("registry.sql"), job("'provider' = 'registry'", "")).expect("writable");
    assert_eq!(EfctlRun::sql(work, &by_path).done().success().stdout, SCORES);
    efctl(&["model", "--registry", "models", "register", "m", "model"]);
    build(work, &by_path, &[]);
    fs::remove_dir_all(work.join("model")).expect("it is there");
    assert_eq!(efctl(&["run", "registry.sql", "--registry", "models"]), SCORES);
    assert_eq!(run(work, &["-q"]).done().success().stdout, SCORES);
}

#[test]
fn workers_of_a_cluster_convert_the_model_at_its_path() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(1));
    let scores = work.path().join("scores");
    let insert = format!(
        "CREATE TABLE scores (score DOUBLE) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
         INSERT INTO scores",
        scores.display()
    );
    let id = cluster.submit("scores", &job(&save(work.path()), &insert), &[]);
    cluster.wait_state(&id, "FINISHED", PATIENCE);
    assert_eq!(sorted(&scores), Vec::from_iter(SCORES.lines()));
}

#[test]
fn graph_that_takes_terabytes_is_refused_without_a_crash() {
    let work = tempfile::tempdir().expect("a temporary directory");
    // Only the library tract runs `GlobalMaxPool`.
    let graph = OnnxGraphBuilder::default().integers("shape", &[100_000, 100_000, 100, 1]);
    let file = graph.node("Expand", &["x", "shape"], "large").node("GlobalMaxPool", &["large"], "y").file(1);
    fs::write(work.path().join("m.onnx"), file).expect("writable");
    let sql =
        "CREATE MODEL m INPUT (x DOUBLE) OUTPUT (y DOUBLE) WITH ('provider' = 'onnx', 'path' = 'm.onnx'); SELECT 1;";
    let done = EfctlRun::sql(work.path(), sql).done();
    assert!(done.code == Some(2) && done.stderr.contains("m.onnx") && !done.stderr.contains("panicked"), "{done:?}");
}
