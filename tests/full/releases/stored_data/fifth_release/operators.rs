//! State directories of `efctl run`: process table functions, learners, sorts, packs, keys in parts, and a folder of videos.

use super::ResumedSample;
use crate::full::releases::stored_data::fourth_release::read_published;
use crate::full::releases::stored_data::{assert_whole, files};
use ef_tests::table::json;

fn read_changelogs(sample: &ResumedSample) -> Vec<String> {
    read_published(&sample.home.join("out"))
}

/// Runs a bounded job from its stored state to its end.
fn finish_job(sample: &mut ResumedSample, arguments: &str) {
    sample.start(&format!("efctl run {arguments} --state-dir state --summary-json summary.json"));
    sample.await_exit();

    assert!(json(&sample.home.join("summary.json"))["restored_epoch"].is_u64(), "the job has started from scratch");
    assert_whole(sample.name, &read_changelogs(sample), &sample.expected);
}

#[test]
fn packed_state_of_functions_learners_and_sorts_resumes() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut sample = ResumedSample::unpack("run-memory", work.path());
    finish_job(&mut sample, "run.sql -p 3 -D backend=memory -D rate=100000");
}

#[test]
fn rocksdb_state_of_functions_learners_and_sorts_resumes() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut sample = ResumedSample::unpack("run-rocksdb", work.path());
    finish_job(&mut sample, "run.sql -p 2 -D backend=rocksdb -D rate=100000");
}

#[test]
fn keys_that_are_stored_in_parts_resume_with_both_backends() {
    for backend in ["rocksdb", "memory"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let mut sample = ResumedSample::unpack("parts", work.path());

        sample.start_with_manual_checkpoints(&format!("efctl run parts.sql -D backend={backend} --state-dir state"));
        sample.await_rows(read_changelogs);
    }
}

#[test]
fn folder_of_videos_and_image_sink_resume() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut sample = ResumedSample::unpack("videos", work.path());
    finish_job(&mut sample, "videos.sql -D speed=1000");

    let snapshots = files(&work.path().join("snapshots")).count();
    assert_eq!(snapshots, sample.expected.len(), "each frame has one image");
}
