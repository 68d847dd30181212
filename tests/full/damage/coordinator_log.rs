//! The Raft log of a coordinator that has no replica.

use super::{DiskImage, create_random, damage_random_file, list_files, parse_numbers, publish_lines};
use ef_tests::fleet::ServeProcess;
use ef_tests::rows::directory;
use ef_tests::wait::{self, PATIENCE};

const SQL: &str = "
SET 'execution.checkpointing.interval' = '100 ms';
CREATE TABLE input (n BIGINT)
WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms');
CREATE TABLE kept (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
INSERT INTO kept SELECT n FROM input;";

pub fn check_random_damage(rounds: usize) {
    let random = &mut create_random();
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let publish = |n: u64| publish_lines(&work.join("in"), &format!("{n}.csv"), [n.to_string()].into_iter());
    let read_kept = || parse_numbers(&directory(&work.join("kept")));

    // After a restart, the older entries are in SSTs, and the newer ones in the write-ahead log.
    let mut serve = ServeProcess::start(work, &[]);
    serve.ctl.submit("copy", SQL, &[]);
    for n in 0..4 {
        if n == 2 {
            serve.restart();
        }
        publish(n);
        assert!(wait::until(PATIENCE, || read_kept().contains(&n)), "{}", serve.tail());
    }
    serve.kill();
    let images = ["data", "kept"].map(|folder| DiskImage::take(&work.join(folder)));
    publish(4);

    for _ in 0..rounds {
        images.iter().for_each(DiskImage::restore);
        damage_random_file(&list_files(&work.join("data/log")), "log", random);

        serve.begin();
        wait::until(PATIENCE, || serve.has_failed() || read_kept().contains(&4));
        let mut kept = read_kept();
        kept.sort_unstable();
        if serve.has_failed() {
            assert!(serve.tail().contains("is damaged") && serve.tail().contains("from a backup"), "{}", serve.tail());
            assert_eq!(kept, [0, 1, 2, 3]);
        } else {
            assert_eq!(kept, [0, 1, 2, 3, 4], "{}", serve.tail());
        }
        serve.kill();
    }
}

#[test]
fn coordinator_with_a_damaged_log_continues_exactly_or_refuses_to_start() {
    check_random_damage(5);
}
