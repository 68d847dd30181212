//! `'sink.max-age'` deletes only the images that its table has written, unless `'sink.retention-scope'` is `'directory'`.

use super::{pattern, workspace};
use ef_tests::{EfctlRun, RunningEfctl};
use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Starts or resumes a job that copies the images of `in` to `out`.
fn start_copying(work: &Path, options: &str) -> RunningEfctl {
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '100 ms';
         CREATE TABLE pictures (image BYTES, name STRING METADATA FROM 'file.name')
         WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'image', 'source.monitor-interval' = '20 ms');
         CREATE TABLE snapshots
         WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'image', 'file.name' = '{{name}}.jpg', {options})
         AS SELECT LEFT(name, 1) AS name, image FROM pictures;"
    );
    EfctlRun::sql(work, &sql).args(&["--state-dir", "state"]).start().expect("efctl starts")
}

/// It is older than all of the sink's images, so it would be deleted before them.
fn write_foreign_file(path: &Path) {
    fs::write(path, "foreign").expect("writable");
    fs::File::open(path).and_then(|file| file.set_modified(UNIX_EPOCH)).expect("writable");
}

#[test]
fn max_age_deletes_foreign_images_only_with_the_directory_scope() {
    let work = workspace();
    let out = work.path().join("out");
    fs::create_dir_all(out.join("album")).expect("writable");
    fs::create_dir(work.path().join("in")).expect("writable");
    pattern(&work.path().join("in/%d.jpg"), 1, "-frames:v 3");
    for name in ["holiday.jpg", "album/1.jpg", "notes.txt"] {
        write_foreign_file(&out.join(name));
    }

    let names = ["1.jpg", "2.jpg", "3.jpg", "holiday.jpg", "album/1.jpg", "notes.txt"];
    let list_files = || names.into_iter().filter(|name| out.join(name).exists()).collect::<Vec<_>>();
    let count_files = |names: &[&str]| names.iter().filter(|name| out.join(name).exists()).count();

    let mut job = start_copying(work.path(), "'sink.max-age' = '1 h'");
    job.until(|| count_files(&names[..3]) == 3).expect("the images are published");
    assert_eq!(list_files(), names, "{}", job.logged());
    drop(job);

    // After the kill, the sink still knows its images, and that one of them was replaced.
    write_foreign_file(&out.join("3.jpg"));
    let mut job = start_copying(work.path(), "'sink.max-age' = '1 ms'");
    job.until(|| count_files(&names[..2]) == 0).expect("the sink's images are deleted");
    assert_eq!(list_files(), names[2..], "{}", job.logged());
    drop(job);

    let mut job = start_copying(work.path(), "'sink.max-age' = '1 h', 'sink.retention-scope' = 'directory'");
    job.until(|| count_files(&names) <= 1).expect("all old images are deleted");
    assert_eq!(list_files(), ["notes.txt"], "{}", job.logged());
}
