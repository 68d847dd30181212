//! A site whose clock is in 1970 is named, and holds back no other site.

use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::await_sites;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};

/// Each site reads five rows per second. The times of site `moss` start in 1970; those of the other site are current.
const SQL: &str = "SET 'execution.checkpointing.interval' = '200 ms';
    CREATE TABLE readings (n BIGINT, site STRING METADATA VIRTUAL,
      ts AS TO_TIMESTAMP_LTZ(CASE WHEN site = 'moss' THEN n * 200 ELSE UNIX_TIMESTAMP() * 1000 END, 3), WATERMARK FOR ts AS ts)
    WITH ('connector' = 'datagen', 'rows-per-second' = '5', 'tier' = 'gateway',
      'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '100000');
    CREATE TABLE totals (y BIGINT, n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'json');
    INSERT INTO totals SELECT YEAR(window_start), COUNT(*)
    FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end;";

#[test]
fn site_with_a_clock_in_1970_is_named_and_totals_continue() {
    let fleet = TestFleet::start(seed(), &["bergen", "moss"]);
    let job = fleet.cloud.ctl.submit("fleet", SQL, &[]);
    await_sites(&fleet, &job, 2);
    let shows = |command: &str, words: &str| {
        let mut shown = String::new();
        let came = wait::until(PATIENCE, || {
            shown = fleet.cloud.ctl.efctl(&[command, &job]).stdout;
            shown.split_whitespace().collect::<Vec<_>>().join(" ").contains(words)
        });
        assert!(came, "`{words}` is not in {shown}");
    };
    shows("events", "the clock of site `moss` is far in the past");
    shows("why", "Set the clock of the site");
    let totals = fleet.cloud.ctl.directory().join("totals");
    let is_current = || objects(&directory(&totals)).iter().any(|row| row["y"].as_u64() > Some(1970));
    assert!(wait::until(PATIENCE, is_current), "the totals wait for 1970");
}
