//! Learners that keep their models in the job's state give the same rows after kills, with either state backend.

use super::*;
use ef_tests::fleet::jobs::{assert_same, sorted};

const LEARNERS: &str = "SET 'execution.checkpointing.interval' = '50 ms';
    CREATE VIEW v AS SELECT n, MOD(n, 7) AS k, x, y, CAST(x * 4 AS INT) AS s, MOD(n * n, 101) AS customer, CAST(x * y * 90 AS INT) AS item FROM t;
    CREATE MODEL normal INPUT (x DOUBLE, y DOUBLE) OUTPUT (score DOUBLE, cause STRING)
    WITH ('provider' = 'learn', 'algorithm' = 'mahalanobis', 'warm-up.rows' = '50', 'adapt' = 'normal', 'threshold' = '1.3');
    CREATE MODEL policy INPUT (s INT) OUTPUT (action INT, worth DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'q-learning', 'actions' = '3');
    CREATE VIEW scored AS SELECT * FROM ML_LEARN(TABLE v PARTITION BY k, MODEL normal, DESCRIPTOR(x, y));
    CREATE VIEW acted AS SELECT * FROM ML_LEARN(TABLE scored PARTITION BY k, MODEL policy, DESCRIPTOR(y), DESCRIPTOR(s));
    CREATE TABLE o WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'json') AS
    SELECT n, score, cause, action, worth, items FROM ML_RECOMMEND(TABLE acted PARTITION BY customer, DESCRIPTOR(item),
      MAP['history', '5', 'remember', '8', 'max-neighbours', '12', 'max-items', '60', 'half-life', '1000']);";

#[test]
fn baselines_tables_and_proposals_survive_kills() {
    let written = |backend: &str, rows_per_second: u64, kills: usize| {
        let work = workspace();
        let sql = format!("SET 'state.backend' = '{backend}'; {} {LEARNERS}", counted(4000, 1, rows_per_second));
        let out = work.path().join("out");
        run_with_kills(work.path(), &sql, kills, || if out.exists() { sorted(&out).len() } else { 0 });
        sorted(&out)
    };
    let uncut = written("memory", FAST, 0);
    assert_eq!(uncut.len(), 4000);
    for backend in ["memory", "rocksdb"] {
        assert_same(backend, &written(backend, 2500, 4), &uncut);
    }
}
