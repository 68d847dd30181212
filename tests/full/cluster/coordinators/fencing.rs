//! One cluster owns a state store, whatever is started beside it.

use super::CheckedJob;
use ef_tests::EfctlRun;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::process::TestHost;
use ef_tests::wait::{self, PATIENCE};
use std::path::Path;

const CHECK: [&str; 4] = ["check-restore", "--state", "state", "c1/cluster.key"];

/// Returns the first report of a drill that lists the job. The metadata is copied in the background, at most twice a second.
fn await_copy_with(work: &Path, job: &str) -> String {
    let run_drill = || EfctlRun::program("ef-coordinator", &TestHost::loopback(), work, &CHECK).done().success().stdout;
    wait::found(PATIENCE, || Some(run_drill()).filter(|report| report.contains(job))).expect("a copy with the job")
}

#[test]
fn drill_changes_nothing_and_a_forced_restore_stops_the_old_cluster() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start_first(work.path(), TestGroupOptions::loopback(3, false));
    group.members[1].flags = group.join_flags(0);
    group.restart(1);
    group.await_voters(2);
    group.add_workers(1, 0);
    let mut job = CheckedJob::submit(&group.ctl, &[]);

    let report = await_copy_with(work.path(), &job.id);
    assert!(report.contains(&format!("job {}: would resume from checkpoint", job.id)), "{report}");

    let refusal = group.refusal(2, &["--restore=c1/cluster.key".into()]);
    assert!(refusal.contains("is running") && refusal.contains("--force-restore"), "{refusal}");
    job.progresses();

    group.members[2].flags = vec!["--restore=c1/cluster.key".into(), "--force-restore".into()];
    group.restart(2);
    for member in 0..2 {
        let (code, error) = group.await_exit(member);
        assert!(code == Some(1) && error.contains("restored or recovered without"), "{error}");
    }

    group.add_workers(1, 2);
    job.finish(&group.members[2].owner);
}

#[test]
fn drill_names_a_missing_state_file() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(1, false));
    group.add_workers(1, 0);
    let mut job = CheckedJob::submit(&group.ctl, &[]);
    (0..3).for_each(|_| job.progresses());
    await_copy_with(work.path(), &job.id);
    group.workers.clear();
    std::fs::rename(work.path().join("state/jobs").join(&job.id).join("shared"), work.path().join("lost"))
        .expect("it is ours");

    let run = EfctlRun::program("ef-coordinator", &TestHost::loopback(), work.path(), &CHECK).done();
    assert!(
        run.code == Some(1) && run.stderr.contains("would not resume") && run.stderr.contains("/shared/"),
        "{run:?}"
    );
}
