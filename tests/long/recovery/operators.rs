//! Each stateful operator resumes from savepoints at other parallelisms, and after kill -9.

use crate::full::sql::ordered_aggregates::table;
use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestClusterOptions};
use ef_tests::modules::of_c;
use ef_tests::seed::seed;
use ef_tests::workload::WorkloadJob;
use ef_tests::workload_fixture::WorkloadFixture;
use std::fmt::Write;
use std::path::Path;

/// For each query: output table, whether it updates rows, its columns, and the SQL. Rows with equal times and keys come
/// from one file, so that each query has exactly one correct result.
const QUERIES: [(&str, bool, &str, &str); 31] = [
    (
        "over_time",
        false,
        "p INT, seq INT, total BIGINT, n BIGINT",
        "SELECT `partition`, seq, SUM(amount) OVER w, COUNT(*) OVER w FROM input
         WINDOW w AS (PARTITION BY k ORDER BY ts RANGE BETWEEN INTERVAL '2' SECOND PRECEDING AND CURRENT ROW)",
    ),
    (
        "over_rows",
        false,
        "p INT, seq INT, lowest BIGINT, before BIGINT",
        "SELECT `partition`, seq, MIN(amount) OVER (PARTITION BY `partition`, k ORDER BY ts ROWS 2 PRECEDING),
         LAG(amount) OVER (PARTITION BY `partition`, k ORDER BY ts) FROM input",
    ),
    (
        "greatest",
        true,
        "k STRING, amount BIGINT, place BIGINT",
        "SELECT k, amount, place FROM (SELECT k, amount, ROW_NUMBER() OVER (PARTITION BY k ORDER BY amount DESC) AS place
         FROM input) WHERE place <= 3",
    ),
    (
        "greatest_of_windows",
        false,
        "window_start TIMESTAMP(3), k STRING, total BIGINT, place BIGINT",
        "SELECT window_start, k, total, place FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end
         ORDER BY total DESC, k) AS place FROM (SELECT k, window_start, window_end, SUM(amount) AS total
         FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '2' SECOND)) GROUP BY k, window_start, window_end))
         WHERE place <= 3",
    ),
    (
        "joined",
        false,
        "k STRING, a BIGINT, b BIGINT",
        "SELECT a.k, a.amount, b.amount FROM few AS a JOIN others AS b ON a.k = b.k",
    ),
    (
        "joined_outer",
        true,
        "k STRING, a BIGINT, b BIGINT",
        "SELECT a.k, a.amount, b.amount FROM few AS a FULL JOIN others AS b ON a.k = b.k AND a.amount < b.amount",
    ),
    (
        "over_value",
        true,
        "k STRING, amount BIGINT, total BIGINT",
        "SELECT k, amount, SUM(amount) OVER (PARTITION BY k ORDER BY amount) FROM few",
    ),
    (
        "joined_in_time",
        false,
        "k STRING, a BIGINT, b BIGINT",
        "SELECT a.k, a.amount, b.amount FROM few AS a LEFT JOIN input AS b
         ON a.k = b.k AND b.ts BETWEEN a.ts - INTERVAL '1' SECOND AND a.ts + INTERVAL '2' SECOND",
    ),
    (
        "alone",
        false,
        "k STRING, a BIGINT",
        "SELECT a.k, a.amount FROM few AS a WHERE NOT EXISTS (SELECT 1 FROM others AS b
         WHERE b.k = a.k AND b.ts >= a.ts AND b.ts < a.ts + INTERVAL '3' SECOND)",
    ),
    (
        "joined_windows",
        false,
        "k STRING, window_end TIMESTAMP(3), a BIGINT, b BIGINT",
        "SELECT a.k, a.window_end, a.amount, b.amount
         FROM TABLE(TUMBLE(TABLE few, DESCRIPTOR(ts), INTERVAL '3' SECOND)) AS a
         LEFT JOIN TABLE(TUMBLE(TABLE others, DESCRIPTOR(ts), INTERVAL '3' SECOND)) AS b
         ON a.k = b.k AND a.window_start = b.window_start AND a.window_end = b.window_end",
    ),
    (
        "versions",
        false,
        "p INT, seq INT, valid BIGINT",
        "SELECT a.`partition`, a.seq, b.amount FROM input AS a LEFT JOIN latest FOR SYSTEM_TIME AS OF a.ts AS b
         ON a.`partition` = b.`partition`",
    ),
    (
        "pattern",
        false,
        "p INT, k STRING, high BIGINT, low BIGINT, n BIGINT",
        "SELECT * FROM input MATCH_RECOGNIZE (PARTITION BY `partition`, k ORDER BY ts
         MEASURES MAX(high.amount) AS high, low.amount AS low, COUNT(high.amount) AS n
         AFTER MATCH SKIP PAST LAST ROW PATTERN (high+ low) WITHIN INTERVAL '5' SECOND
         DEFINE high AS high.amount > 4000, low AS low.amount <= 4000)",
    ),
    (
        "sessions",
        false,
        "k STRING, window_end TIMESTAMP(3), n BIGINT, total BIGINT",
        "SELECT k, window_end, COUNT(*), SUM(amount)
         FROM TABLE(SESSION(TABLE input PARTITION BY k, DESCRIPTOR(ts), INTERVAL '0.5' SECOND))
         GROUP BY k, window_start, window_end",
    ),
    (
        "different",
        true,
        "p INT, n BIGINT, most BIGINT",
        "SELECT `partition`, COUNT(DISTINCT k), MAX(amount) FROM input GROUP BY `partition`",
    ),
    (
        "top_of_sums",
        true,
        "k STRING, total BIGINT",
        "SELECT k, total FROM (SELECT k, `partition`, SUM(amount) AS total FROM input GROUP BY k, `partition`)
         ORDER BY total DESC, k LIMIT 5",
    ),
    (
        "top_of_counts",
        true,
        "k STRING, rest INT, n BIGINT",
        "SELECT k, MOD(seq, 7) AS rest, COUNT(*) AS n FROM input GROUP BY k, MOD(seq, 7) ORDER BY n DESC, k, rest LIMIT 5",
    ),
    (
        "distinct_doubles",
        true,
        "p INT, total DOUBLE",
        "SELECT `partition`, SUM(DISTINCT CAST(amount AS DOUBLE)) FROM input GROUP BY `partition`",
    ),
    (
        "frame_ends",
        false,
        "p INT, seq INT, oldest BIGINT, newest BIGINT",
        "SELECT `partition`, seq, FIRST_VALUE(amount) OVER w, LAST_VALUE(amount) OVER w FROM input
         WINDOW w AS (PARTITION BY `partition`, k ORDER BY ts ROWS 3 PRECEDING)",
    ),
    (
        "long_hops",
        false,
        "p INT, window_end TIMESTAMP(3), n BIGINT, total BIGINT, most BIGINT, median DOUBLE",
        "SELECT `partition`, window_end, COUNT(DISTINCT k), SUM(amount), MAX(amount), PERCENTILE(amount, 0.5)
         FROM HOP(TABLE input, DESCRIPTOR(ts), INTERVAL '0.5' SECOND, INTERVAL '6' SECOND)
         GROUP BY `partition`, window_start, window_end",
    ),
    (
        "cumulated",
        false,
        "k STRING, window_end TIMESTAMP(3), n BIGINT, total BIGINT",
        "SELECT k, window_end, COUNT(DISTINCT amount), SUM(amount)
         FROM CUMULATE(TABLE input, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '10' SECOND) GROUP BY k, window_start, window_end",
    ),
    ("medians", true, "k STRING, median DOUBLE", "SELECT k, PERCENTILE(amount, 0.5) FROM input GROUP BY k"),
    ("both_have", true, "k STRING", "SELECT k FROM few INTERSECT SELECT k FROM others"),
    (
        "ruled",
        false,
        "p INT, seq INT, rule INT",
        "SELECT a.`partition`, a.seq, r.id FROM timed AS a JOIN rules FOR SYSTEM_TIME AS OF a.now AS r
         ON a.amount > r.least AND MOD(a.seq, 3) = r.id",
    ),
    (
        "first_by_time",
        false,
        "p INT, k STRING, seq INT",
        "SELECT `partition`, k, seq FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY `partition`, k ORDER BY tick) AS place
         FROM tied) WHERE place = 1",
    ),
    (
        "first_to_come",
        false,
        "p INT, k STRING, seq INT",
        "SELECT `partition`, k, seq FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY `partition`, k ORDER BY now) AS place
         FROM tied) WHERE place = 1",
    ),
    (
        "newest",
        true,
        "p INT, k STRING, seq INT",
        "SELECT `partition`, k, seq FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY `partition`, k ORDER BY tick DESC) AS place
         FROM tied) WHERE place = 1",
    ),
    (
        "over_equal_times",
        false,
        "p INT, seq INT, total BIGINT, few BIGINT, before BIGINT",
        "SELECT `partition`, seq, SUM(amount) OVER w, SUM(amount) OVER (w ROWS 2 PRECEDING), LAG(amount) OVER w FROM tied
         WINDOW w AS (PARTITION BY `partition`, k ORDER BY tick)",
    ),
    (
        "over_equal_values",
        true,
        "k STRING, rest BIGINT, total BIGINT, n BIGINT",
        "SELECT k, rest, SUM(amount) OVER w, COUNT(*) OVER w FROM (SELECT k, amount, MOD(amount, 5) AS rest FROM few)
         WINDOW w AS (PARTITION BY k ORDER BY rest)",
    ),
    (
        "pattern_of_equal_times",
        false,
        "p INT, a INT, b INT",
        "SELECT * FROM tied MATCH_RECOGNIZE (PARTITION BY `partition` ORDER BY tick, seq DESC MEASURES a.seq AS a, b.seq AS b
         AFTER MATCH SKIP PAST LAST ROW PATTERN (a b) DEFINE b AS b.amount > a.amount)",
    ),
    (
        "above_mean",
        true,
        "k STRING, amount BIGINT",
        "SELECT k, amount FROM few WHERE amount > (SELECT AVG(amount) FROM tied)",
    ),
    (OWN, true, "p INT, spread DOUBLE", "SELECT `partition`, spread(amount) FROM input GROUP BY `partition`"),
];

/// The name of the query that needs a WebAssembly module with a user-defined function.
const OWN: &str = "own";

const VIEWS: &str = "
CREATE VIEW few AS SELECT k, amount, ts FROM input WHERE seq < 5;
CREATE VIEW others AS SELECT k, amount, ts FROM input WHERE seq BETWEEN 5 AND 12;
CREATE VIEW latest AS SELECT `partition`, amount, ts FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY `partition` ORDER BY ts DESC)
  AS n FROM input WHERE MOD(seq, 10) = 0) WHERE n = 1;
CREATE TABLE tied (tick AS FLOOR(ts TO SECOND), now AS PROCTIME(), WATERMARK FOR tick AS tick - INTERVAL '4' SECOND)
  LIKE input (EXCLUDING WATERMARKS);
CREATE VIEW timed AS SELECT `partition`, seq, amount, PROCTIME() AS now FROM input;
";

fn statements(directory: &Path, module: &Path) -> String {
    let rules = directory.join("rules.json");
    let lines: String = (0..3).map(|id| format!("{{\"id\":{id},\"least\":{}}}\n", id * 3000)).collect();
    std::fs::write(&rules, lines).expect("writable");
    let mut sql = VIEWS.to_string();
    writeln!(
        sql,
        "CREATE TABLE rules (id INT, least BIGINT, PRIMARY KEY (id) NOT ENFORCED)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');",
        rules.display()
    )
    .expect("it grows");
    writeln!(sql, "CREATE FUNCTION spread AS '{}';", module.display()).expect("it grows");
    for (name, updates, columns, query) in QUERIES {
        let format = if updates { "changelog-json" } else { "json" };
        let path = directory.join(name);
        let with = format!("'connector' = 'filesystem', 'path' = '{}', 'format' = '{format}'", path.display());
        writeln!(sql, "CREATE TABLE {name} ({columns}) WITH ({with});\nINSERT INTO {name} {query};").expect("it grows");
    }
    sql
}

#[test]
fn operators_resume_from_savepoints_at_other_parallelisms() {
    let seed = seed();
    let project = tempfile::tempdir().expect("a temporary directory");
    let module = &of_c(project.path());
    for backend in ["memory", "rocksdb"] {
        let mut options = TestClusterOptions::workers(2);
        options.workers.iter_mut().for_each(|worker| worker.slots = 3);
        let mut following = WorkloadFixture::start_with(seed, options, 2, |job| {
            job.backend = backend.into();
            job.more = statements(&job.directory, module);
        });
        for parallelism in ["5", "3"] {
            following.feed(4);
            let savepoint = following.cluster.stop_with_savepoint(&following.id);
            following.outputs.next_generation();
            let args = ["-p", parallelism, "--from-savepoint", &savepoint];
            following.id = following.cluster.submit(&format!("at-{parallelism}"), &following.job.sql(), &args);
            following.feed(2);
            following.feeder.feed(2);
            let killed = following.cluster.busy_worker(&following.id).expect("somebody runs it");
            following.cluster.kill(ClusterProcessId::Worker(killed));
            following.cluster.restart(ClusterProcessId::Worker(killed));
        }
        following.end();
        let work = tempfile::tempdir().expect("a temporary directory");
        let whole = WorkloadJob { directory: work.path().to_path_buf(), ..following.job.clone() };
        std::os::unix::fs::symlink(following.job.input(), whole.input()).expect("a link");
        let whole = WorkloadJob { more: statements(work.path(), module), ..whole };
        let sql = whole.sql().replace(", 'source.monitor-interval' = '100 ms'", "");
        EfctlRun::sql(work.path(), &sql).done().success();
        for (name, ..) in QUERIES {
            let (found, expected) = (table(&following.job.directory.join(name)), table(&work.path().join(name)));
            assert!(!expected.is_empty(), "{name} has no rows");
            let differ = |(row, count): &(&String, &i64)| found.get(*row) != Some(*count);
            let missing: Vec<_> = expected.iter().filter(differ).take(5).collect();
            let more: Vec<_> = found.iter().filter(|(row, count)| expected.get(*row) != Some(*count)).take(5).collect();
            assert!(
                missing.is_empty() && more.is_empty(),
                "EDGEFLOW_SEED={seed} on {backend}: {name}: expected {missing:?}, found {more:?}"
            );
        }
    }
}
