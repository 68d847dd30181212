//! A changelog in numbered files is applied in the order in which it was written.

use ef_tests::table::objects;
use ef_tests::{EfctlRun, wait};
use serde_json::json;

#[test]
fn changes_in_the_files_of_a_sink_are_read_by_their_numbers() {
    const RUNS: [u32; 3] = [1, 9, 10];
    const FILES: u32 = 12;

    for (format, options) in
        [("debezium-json", ""), ("canal-json", ""), ("debezium-json", ", 'source.monitor-interval' = '1 h'")]
    {
        let work = tempfile::tempdir().expect("a temporary directory");
        std::fs::create_dir(work.path().join("in")).expect("writable");
        let names = RUNS
            .iter()
            .flat_map(|run| (0..FILES).map(move |number| format!("part-0123456789ab-{run}-0-{number}.json")));
        for (n, name) in names.enumerate() {
            let row = json!({"k": n, "n": n});
            let change = if format == "canal-json" {
                json!({"type": "INSERT", "data": [row]})
            } else {
                json!({"op": "c", "after": row})
            };
            std::fs::write(work.path().join("in").join(name), format!("{change}\n")).expect("writable");
        }

        let sql = format!(
            "SET 'execution.checkpointing.interval' = '100 ms';
             CREATE TABLE t (k INT, n INT, PRIMARY KEY (k) NOT ENFORCED)
             WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = '{format}'{options});
             CREATE TABLE o (k INT, n INT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'debezium-json');
             INSERT INTO o SELECT * FROM t;"
        );
        let running = EfctlRun::sql(work.path(), &sql).args(&["-p", "1"]).start().expect("efctl starts");
        let count = RUNS.len() * FILES as usize;
        let read = || objects(&ef_tests::rows::directory(&work.path().join("out")));
        wait::until(wait::PATIENCE, || read().len() >= count);

        let found: Vec<_> = read().iter().map(|change| change["after"]["n"].clone()).collect();
        assert_eq!(found, (0..count).collect::<Vec<_>>(), "{format}{options}: {}", running.logged());
    }
}
