//! Date patterns write and read time zones. These are the cases in which Flink fails or ignores the zone; the others
//! are compared with Flink in `flink.rs`.

use ef_tests::EfctlRun;
use ef_tests::table::objects;

#[test]
fn patterns_write_the_local_zone_and_read_the_zone_of_a_string() {
    let cases = [
        ("DATE_FORMAT(at, 'HH:mm:ssXXX')", "23:58:01+02:00"),
        ("DATE_FORMAT(at, pattern)", "06/Oct/2026:23:58:01 +0200"),
        ("DATE_FORMAT(at + INTERVAL '30' DAY, 'HH z VV O')", "22 CET Europe/Berlin GMT+1"),
        ("DATE_FORMAT(CAST(at AS TIMESTAMP(3)), 'HH:mmX')", "23:58+02"),
        ("TO_TIMESTAMP_LTZ(line, 'dd/MMM/yyyy:HH:mm:ss Z')", "2026-10-06 21:58:01.000Z"),
        ("TO_TIMESTAMP_LTZ(line, pattern, 'Asia/Tokyo')", "2026-10-06 21:58:01.000Z"),
        ("TO_TIMESTAMP_LTZ(line, 'dd/MMM/yyyy:HH:mm:ss X')", "2026-10-06 21:58:01.000Z"),
        ("TO_TIMESTAMP(line, 'dd/MMM/yyyy:HH:mm:ss X')", "2026-10-07 03:28:01.000"),
        ("TO_TIMESTAMP_LTZ('2026-10-06T23:58:01+02:00')", "2026-10-06 21:58:01.000Z"),
        ("TO_TIMESTAMP_LTZ('2026-10-06T21:58Z', 'yyyy-MM-dd''T''HH:mmX', 'Asia/Tokyo')", "2026-10-06 21:58:00.000Z"),
    ];
    let work = tempfile::tempdir().expect("a temporary directory");
    let row =
        r#"{"at": "2026-10-06 21:58:01Z", "line": "07/Oct/2026:03:28:01 +0530", "pattern": "dd/MMM/yyyy:HH:mm:ss Z"}"#;
    std::fs::write(work.path().join("t.ndjson"), row).expect("writable");
    let columns: Vec<String> = cases.iter().enumerate().map(|(i, (call, _))| format!("{call} AS c{i}")).collect();
    let sql = format!(
        "SET 'table.local-time-zone' = 'Europe/Berlin';
         CREATE TABLE t (`at` TIMESTAMP_LTZ(3), line STRING, `pattern` STRING)
         WITH ('connector' = 'filesystem', 'path' = 't.ndjson', 'format' = 'json');
         SELECT {} FROM t;",
        columns.join(", ")
    );
    let rows = objects(&EfctlRun::sql(work.path(), &sql).done().success().stdout);
    for (i, (call, expected)) in cases.into_iter().enumerate() {
        assert_eq!(rows[0][&format!("c{i}")], expected, "{call}");
    }
}
