//! A broadcast join sees all of a bounded table, also if its stream comes from the same source.

use ef_tests::EfctlRun;
use ef_tests::table::objects;

/// More rows than the channels between two tasks hold.
const ROWS: u64 = 2_000_000;

#[test]
fn rows_are_joined_with_the_totals_of_their_own_table() {
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '10 ms';
         CREATE TABLE t (id BIGINT, arrived AS PROCTIME()) WITH ('connector' = 'filesystem', 'path' = 'ids.csv', 'format' = 'csv');
         CREATE VIEW totals AS SELECT MOD(id, 2) AS k, COUNT(*) AS n FROM t GROUP BY MOD(id, 2);
         SELECT COUNT(*) AS complete FROM t JOIN totals FOR SYSTEM_TIME AS OF t.arrived AS r ON MOD(t.id, 2) = r.k
         WHERE r.n = {ROWS} / 2;"
    );
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("ids.csv"), "1\n2\n".repeat(ROWS as usize / 2)).expect("writable");

    for parallelism in ["1", "3"] {
        let run = EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism, "--state-dir", parallelism]);
        let results = objects(&run.done().success().stdout);

        assert_eq!(results.last().expect("a result")["complete"], ROWS);
    }
}
