//! `source.monitor-interval`: the source reads new files and appended lines of a monitored directory while the job
//! runs. Ctrl-C takes a final checkpoint, and the next run neither loses nor duplicates rows.

use ef_tests::events::timestamp;
use ef_tests::rows::directory;
use ef_tests::table::objects;
use ef_tests::{EfctlRun, RunningEfctl};
use flate2::write::GzEncoder;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

const JOB: &str = "
SET 'execution.checkpointing.interval' = '40 ms';
CREATE TABLE lines (id BIGINT) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'source.monitor-interval' = '15 ms');
CREATE TABLE result (id BIGINT) WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'json');
INSERT INTO result SELECT id FROM lines;";

fn ids(work: &Path) -> Vec<u64> {
    let rows = objects(&directory(&work.join("result")));
    let mut ids: Vec<u64> = rows.iter().map(|row| row["id"].as_u64().expect("an id")).collect();
    ids.sort();
    ids
}

fn lines(ids: std::ops::Range<u64>) -> String {
    ids.map(|id| format!("{{\"id\":{id}}}\n")).collect()
}

fn append(work: &Path, name: &str, text: &str) {
    let mut file = OpenOptions::new().append(true).create(true).open(work.join("in").join(name)).expect("writable");
    file.write_all(text.as_bytes()).expect("writable");
}

#[track_caller]
fn await_rows(running: &mut RunningEfctl, work: &Path, count: usize) {
    running.until(|| ids(work).len() >= count).expect("rows come");
    assert!(!running.ended(), "the job ended: {}", std::fs::read_to_string(work.join(".stderr")).unwrap_or_default());
}

#[test]
fn new_files_and_appended_lines_come_once_across_ctrl_c() {
    for parallelism in ["1", "3"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();
        std::fs::create_dir_all(work.join("in/below")).expect("writable");
        let args = ["--state-dir", "state", "-p", parallelism];
        let start = || EfctlRun::sql(work, JOB).args(&args).start().expect("efctl starts");
        let mut running = start();
        append(work, "a", &lines(0..1000));
        await_rows(&mut running, work, 1000);
        append(work, "a", &lines(1000..1500));
        append(work, "below/b", &lines(1500..2000));
        await_rows(&mut running, work, 2000);
        // Append an incomplete line, which the source must not read as a row yet.
        append(work, "a", "{\"id\":");
        append(work, "c", &lines(2001..2500));
        await_rows(&mut running, work, 2499);
        running.signal(libc::SIGINT);
        assert_eq!(running.wait().expect("it stops").code, Some(130));
        let before = ids(work).len();
        assert_eq!(before, 2499);
        // While the job is stopped, write the rest of the line, more lines and a new file.
        append(work, "a", "2000}\n");
        append(work, "below/b", &lines(2500..3000));
        append(work, "d", &lines(3000..3500));
        let mut running = start();
        await_rows(&mut running, work, 3500);
        append(work, "d", &lines(3500..4000));
        await_rows(&mut running, work, 4000);
        running.signal(libc::SIGINT);
        let done = running.wait().expect("it stops");
        assert_eq!(done.code, Some(130), "{}", done.stderr);
        assert_eq!(ids(work), (0..4000).collect::<Vec<_>>(), "parallelism {parallelism}");
    }
}

/// Covers logrotate with `copytruncate`, rsync and compression, both while the job runs and while it is stopped.
#[test]
fn rotated_copied_and_compressed_logs_come_once_across_kill_9() {
    for parallelism in ["1", "3"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();
        let log = |name: &str| work.join("in").join(name);
        std::fs::create_dir(work.join("in")).expect("writable");
        let args = ["--state-dir", "state", "-p", parallelism];
        let start = || EfctlRun::sql(work, JOB).args(&args).start().expect("efctl starts");
        let copy_and_empty = |to: &str| {
            std::fs::copy(log("a.log"), log(to)).expect("writable");
            std::fs::File::create(log("a.log")).expect("writable");
        };
        let pack = |from: &str, to: &str| {
            let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::fast());
            gzip.write_all(&std::fs::read(log(from)).expect("readable")).expect("memory");
            std::fs::write(log(to), gzip.finish().expect("memory")).expect("writable");
            std::fs::remove_file(log(from)).expect("writable");
        };
        let mut running = start();
        append(work, "a.log", &lines(0..300));
        append(work, "b.log", &lines(300..600));
        await_rows(&mut running, work, 600);
        copy_and_empty("a.log.1");
        append(work, "a.log", &lines(600..1000));
        // As rsync does: replace the file with a longer copy.
        std::fs::write(log(".b.log.x7"), lines(300..600) + &lines(1000..1100)).expect("writable");
        std::fs::rename(log(".b.log.x7"), log("b.log")).expect("writable");
        await_rows(&mut running, work, 1100);
        running.signal(libc::SIGKILL);
        running.wait().expect("it is gone");
        // While the job is stopped, the unread rest of a log is archived and its file name is reused.
        append(work, "a.log", &lines(1100..1200));
        std::fs::rename(log("a.log.1"), log("a.log.2")).expect("writable");
        pack("a.log.2", "a.log.2.gz");
        copy_and_empty("a.log.1");
        append(work, "a.log", &lines(1200..1500));
        std::fs::rename(log("b.log"), log("b.log-20261220")).expect("writable");
        pack("b.log-20261220", "b.log-20261220.gz");
        append(work, "b.log", &lines(1500..1600));
        let mut running = start();
        await_rows(&mut running, work, 1600);
        pack("a.log.1", "a.log.1.gz");
        append(work, "a.log", &lines(1600..1700));
        await_rows(&mut running, work, 1700);
        running.signal(libc::SIGINT);
        let done = running.wait().expect("it stops");
        assert_eq!(done.code, Some(130), "{}", done.stderr);
        assert_eq!(ids(work), (0..1700).collect::<Vec<_>>(), "parallelism {parallelism}");
    }
}

/// After the idle timeout, a subtask without files no longer holds back the watermark.
#[test]
fn subtasks_without_files_hold_back_no_window() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    std::fs::create_dir(work.join("in")).expect("writable");
    let base = ef_tests::events::BASE_MS;
    let row = |id: i64| format!("{{\"id\":{id},\"ts\":\"{}\"}}\n", timestamp(base + id * 100));
    append(work, "a", &(0..100).map(row).collect::<String>());
    let sql = "
        SET 'execution.checkpointing.interval' = '40 ms';
        SET 'table.exec.source.parallel-monitoring' = 'true';
        CREATE TABLE lines (id BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'source.monitor-interval' = '15 ms',
              'scan.watermark.idle-timeout' = '50 ms');
        CREATE TABLE result (id BIGINT) WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'json');
        INSERT INTO result SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE lines, DESCRIPTOR(ts), INTERVAL '1' SECOND))
        GROUP BY window_start, window_end;";
    let mut running = EfctlRun::sql(work, sql).args(&["-p", "3"]).start().expect("efctl starts");
    // The watermark is at 9.9 s: nine windows are closed.
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    running.until(|| ids(work).len() >= 9 || std::time::Instant::now() > deadline).expect("it runs");
    running.signal(libc::SIGINT);
    assert_eq!(running.wait().expect("it stops").code, Some(130));
    assert_eq!(ids(work), [10; 9]);
}
