//! `efctl run --state-dir` with changed SQL keeps, migrates or refuses state as a replacement in a cluster does.

use ef_tests::{EfctlRun, FinishedRun, rows};
use std::fs;
use tempfile::TempDir;

const TABLES: &str = "
SET 'execution.checkpointing.interval' = '50 ms';
CREATE TABLE t (k STRING, v INT, w INT, room AS k || '$1')
  WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '20 ms');
CREATE TABLE dim (k STRING, unit STRING, name STRING) WITH ('connector' = 'filesystem', 'path' = 'dim.csv', 'format' = 'csv');
CREATE TABLE results (line STRING) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'changelog-json');
CREATE TABLE others LIKE results;
";

const CONSENT: &[&str] = &["--allow-non-restored-state"];

struct ResumedJob(TempDir);

impl ResumedJob {
    fn new() -> ResumedJob {
        let work = tempfile::tempdir().expect("a temporary directory");
        for folder in ["in", "out"] {
            fs::create_dir(work.path().join(folder)).expect("writable");
        }
        fs::write(work.path().join("dim.csv"), "a,bar,pump\n").expect("writable");
        ResumedJob(work)
    }

    fn read_output(&self) -> String {
        rows::directory(&self.0.path().join("out"))
    }

    /// Adds a row to `t`, and runs the job until it has committed the `expected` line.
    #[track_caller]
    fn run_until(&self, sql: &str, flags: &[&str], row: &str, expected: &str) -> FinishedRun {
        fs::write(self.0.path().join(format!("in/{row}.csv")), format!("{row}\n")).expect("writable");
        let run = EfctlRun::sql(self.0.path(), sql).args(&["--state-dir", "state", "-p", "2"]).args(flags);
        let mut running = run.start().expect("efctl starts");
        let has_line = || self.read_output().contains(&format!("\"{expected}\""));
        let _ = running.until(has_line);

        running.signal(libc::SIGINT);
        let done = running.wait().expect("it stops");
        assert!(has_line(), "{}{}", self.read_output(), done.stderr);
        done
    }

    #[track_caller]
    fn assert_refused(&self, sql: &str, reason: &str) {
        let done = EfctlRun::sql(self.0.path(), sql).args(&["--state-dir", "state"]).done();
        assert_ne!(done.code, Some(0));
        assert!(done.stderr.contains(reason) && done.stderr.contains("--allow-non-restored-state"), "{}", done.stderr);
    }
}

#[test]
fn sums_survive_a_filter_and_a_wider_type_but_not_another_key() {
    let job = ResumedJob::new();
    let sql = format!("{TABLES} INSERT INTO results SELECT CAST(SUM(v) + COUNT(*) AS STRING) FROM t GROUP BY room;");
    job.run_until(&sql, &[], "a,10,1", "11");

    let sql = sql.replace("v INT", "v BIGINT").replace("FROM t", "FROM t WHERE w > 0");
    let done = job.run_until(&sql, &[], "a,20,1", "32");
    assert!(done.stderr.contains("previous WHERE"), "{}", done.stderr);

    job.assert_refused(&sql.replace("v BIGINT", "v DOUBLE"), "`SUM(v)`");
    let sql = sql.replace("k || '$1'", "LOWER(k) || '$1'");
    job.assert_refused(&sql, "GroupAggregate");
    job.run_until(&sql, CONSENT, "a,40,1", "41");
}

#[test]
fn new_join_reads_a_finished_table_again_and_the_old_join_does_not() {
    let job = ResumedJob::new();
    let sql = format!("{TABLES} INSERT INTO results SELECT name || CAST(v AS STRING) FROM t JOIN dim ON t.k = dim.k;");
    job.run_until(&sql, &[], "a,1,1", "pump1");
    job.run_until(&sql, &[], "a,2,1", "pump2");
    job.assert_refused(&sql.replace("dim.csv", "new.csv"), "the files of `new.csv`");

    let sql = format!("{sql} INSERT INTO others SELECT unit || CAST(w AS STRING) FROM t JOIN dim ON t.k = dim.k;");
    job.run_until(&sql, &[], "a,3,7", "bar7");
    assert_eq!(job.read_output().lines().count(), 4, "{}", job.read_output());
}

#[test]
fn join_and_top_n_keep_their_rows_when_a_column_is_removed() {
    let job = ResumedJob::new();
    let sql = format!(
        "{TABLES} INSERT INTO results SELECT unit || name || CAST(10 * v + n AS STRING) FROM (
           SELECT unit, name, v, ROW_NUMBER() OVER (PARTITION BY name ORDER BY v DESC) AS n FROM t JOIN dim ON t.k = dim.k
         ) WHERE n <= 2;"
    );
    job.run_until(&sql, &[], "a,1,1", "barpump11");

    let sql = sql.replace("unit || ", "");
    job.assert_refused(&sql, "earlier results are neither rewritten nor removed");
    let done = job.run_until(&sql, CONSENT, "a,5,1", "pump12");
    assert!(done.stderr.contains("earlier results are neither rewritten nor removed"), "{}", done.stderr);
}

#[test]
fn groups_survive_another_order_of_their_keys() {
    let job = ResumedJob::new();
    let sql = format!("{TABLES} INSERT INTO results SELECT k || CAST(SUM(v) + w AS STRING) FROM t GROUP BY k, w;");
    job.run_until(&sql, &[], "a,10,1", "a11");
    job.run_until(&sql, &[], "b,10,2", "b12");

    let sql = sql.replace("BY k, w", "BY w, k");
    job.run_until(&sql, &[], "a,20,1", "a31");
    job.run_until(&sql, &[], "b,20,2", "b32");
}

#[test]
fn join_of_streams_keeps_its_rows_when_a_filter_changes() {
    let job = ResumedJob::new();
    let sql = format!(
        "{TABLES} INSERT INTO results SELECT CAST(10 * l.v + r.v AS STRING) FROM t AS l JOIN t AS r ON l.k = r.k
         WHERE r.w > 0 AND l.v + r.v < 9;"
    );
    job.run_until(&sql, &[], "a,1,1", "11");

    let done = job.run_until(&sql.replace("r.w > 0", "r.w > 5").replace("< 9", "< 20"), &[], "a,9,7", "19");
    assert!(done.stderr.contains("previous WHERE"), "{}", done.stderr);
}

#[test]
fn join_with_a_file_reads_it_again_for_another_filter_column_or_table() {
    let job = ResumedJob::new();
    let sql = format!(
        "{TABLES} INSERT INTO results SELECT COALESCE(name, '-') || CAST(v AS STRING)
         FROM t LEFT JOIN (SELECT * FROM dim WHERE unit = 'psi') AS d ON t.k = d.k;"
    );
    job.run_until(&sql, &[], "a,1,1", "-1");
    job.run_until(&sql, &[], "a,2,1", "-2");

    let sql = sql.replace("'psi'", "'bar'");
    // The join loses nothing, but its earlier results stay as they are.
    let only_loss = "consent:\n- `Sink(results)` gets only the rows that change from now on: earlier results are neither \
        rewritten nor removed, and a retraction may not match them\nTo accept";
    job.assert_refused(&sql, only_loss);
    let done = job.run_until(&sql, CONSENT, "a,3,1", "pump3");
    assert!(done.stderr.contains("reads its table again"), "{}", done.stderr);

    let sql = sql.replace("COALESCE(name", "COALESCE(name || unit");
    job.assert_refused(&sql, only_loss);
    job.run_until(&sql, CONSENT, "a,4,1", "pumpbar4");

    let sql = sql.replace("'bar')", "'bar' UNION ALL SELECT room, k, k FROM t)");
    job.run_until(&sql, CONSENT, "a,5,1", "pumpbar5");
}

#[test]
fn counters_and_ordinary_aggregates_are_added_beside_each_other() {
    let job = ResumedJob::new();
    // With one source subtask, each row's watermark reaches the counter before the next row.
    let tables = TABLES
        .replace("room AS k || '$1'", "ts AS TO_TIMESTAMP_LTZ(w, 0), WATERMARK FOR ts AS ts")
        .replace("'path' = 'in'", "'path' = 'in', 'scan.parallelism' = '1'");
    let select = |sum: &str| {
        format!("{tables} INSERT INTO results SELECT CAST(CAST({sum} AS INT) AS STRING) FROM t GROUP BY k;")
    };

    job.run_until(&select("100 * COUNT(*)"), &[], "a,10,1", "100");
    let with_counter = select("100 * COUNT(*) + COALESCE(COUNTER_INCREASE(v, ts), 0)");
    job.assert_refused(&with_counter, "lacks the earlier rows");
    job.run_until(&with_counter, CONSENT, "a,12,2", "200");
    job.run_until(&with_counter, &[], "a,15,3", "303");

    let with_maximum = select("1000 * MAX(w) + 100 * COUNT(*) + COALESCE(COUNTER_INCREASE(v, ts), 0)");
    job.run_until(&with_maximum, CONSENT, "a,19,4", "4407");
    job.run_until(&select("100 * COUNT(*)"), CONSENT, "a,20,5", "500");
}

#[test]
fn query_does_not_lose_shared_state_without_consent() {
    let job = ResumedJob::new();
    let insert = |sink: &str, line: &str| {
        format!(
            "INSERT INTO {sink} SELECT {line} FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM t)
             WHERE n = 1;"
        )
    };
    let others = insert("others", "k");
    job.run_until(&format!("{TABLES}{others}{}", insert("results", "k")), &[], "a,1,1", "a");

    let sql = format!("{TABLES}{others}{}", insert("results", "k || CAST(w AS STRING)"));
    job.assert_refused(&sql, "the query for table `results` loses the state of `TopN(1)`");
}

#[test]
fn learner_keeps_its_model_when_its_sort_is_reset() {
    let job = ResumedJob::new();
    let sql = format!(
        "{} CREATE MODEL line INPUT (v DOUBLE) OUTPUT (guess DOUBLE)
         WITH ('provider' = 'learn', 'algorithm' = 'linear-regression', 'scale' = 'none', 'publish.every' = '1 h');
         INSERT INTO results SELECT 'guess' || CAST(CAST(ROUND(guess) AS INT) AS STRING)
         FROM ML_LEARN(TABLE t, MODEL line, DESCRIPTOR(w), DESCRIPTOR(v));",
        TABLES.replace("room AS k || '$1'", "ts AS TO_TIMESTAMP_LTZ(v, 0), WATERMARK FOR ts AS ts")
    );
    job.run_until(&sql, &[], "a,1,100", "guess0");

    // One step of the gradient descent has set the weight and the intercept to 2.
    job.run_until(&sql.replace("'guess'", "k"), CONSENT, "a,2,100", "a6");
}
