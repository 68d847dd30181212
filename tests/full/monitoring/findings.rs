//! `efctl why` chooses its remedy by the kind of an error, never by words that happen to be in its message.

use ef_tests::fleet::TestFleet;
use ef_tests::seed::seed;
use ef_tests::wait::PATIENCE;
use ef_tests::web::page;

#[test]
fn remedy_for_a_bad_row_does_not_depend_on_its_path_or_content() {
    let fleet = TestFleet::start(seed(), &[]);
    let ctl = &fleet.cloud.ctl;
    let cases = [("north-gate", "x"), ("checkpoint-gate", "x"), ("state file", "No space left on device")];
    for (index, (folder, value)) in cases.into_iter().enumerate() {
        let folder = ctl.directory().join(folder);
        std::fs::create_dir(&folder).expect("writable");
        std::fs::write(folder.join("in.json"), format!("{{\"n\": \"{value}\"}}\n")).expect("writable");
        let strategy = if index == 1 { "none" } else { "fixed-delay" };
        let sql = format!(
            "SET 'restart-strategy.type' = '{strategy}';
             CREATE TABLE t (n INT) WITH ('connector' = 'filesystem', 'path' = '{}/in.json', 'format' = 'json');
             CREATE TABLE o (n INT) WITH ('connector' = 'blackhole');
             INSERT INTO o SELECT n FROM t;",
            folder.display()
        );
        let file = ctl.write_sql(&format!("job-{index}"), &sql);
        let job = format!("job-{index}");
        ctl.efctl(&["submit", &file, "--name", &job]);
        ctl.wait_state(&job, "FAILED", PATIENCE);
        let why = ctl.efctl(&["why", &job]).stdout;
        assert!(why.contains("'error.table'") && !why.contains("backup"), "{why}");

        let failures = page(&fleet.cloud.http(), &format!("/api/v1/jobs/{job}/failures")).expect("it answers").json();
        let newest = &failures["failures"][0];
        assert!(newest["operator"] == "Source(t)" && newest["is_final"] == true, "{failures}");
    }
}
