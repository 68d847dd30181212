//! A single coordinator is restored from its store. The long tier has the lost disks of several coordinators.

use super::CheckedJob;
use ef_tests::group::{TestGroup, TestGroupOptions};

#[test]
fn single_coordinator_is_restored_only_with_its_own_key() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(1, false));
    group.add_workers(1, 0);
    let mut job = CheckedJob::submit(&group.ctl, &[]);
    (0..3).for_each(|_| job.progresses());
    let key = std::fs::read_to_string(group.data_dir(0).join("cluster.key")).expect("it was created");
    group.lose_disk(0);
    let (start, last) = key.trim_end().split_at(key.trim_end().len() - 8);
    let other = format!("{start}{}", last.chars().rev().collect::<String>());
    group.members[0].flags = vec!["--restore".into(), "saved.key".into()];
    for (wrong, cause) in [("", "saved.key"), (&other, "key")] {
        std::fs::write(work.path().join("saved.key"), wrong).expect("writable");
        let error = group.refusal(0, &group.members[0].flags.clone());
        assert!(error.contains(cause) && !error.contains(start), "{error}");
    }
    // The key as an editor on Windows saves it.
    std::fs::write(work.path().join("saved.key"), format!("\u{feff}{}\r\n", key.trim_end())).expect("writable");
    group.restart(0);
    job.progresses();
    // The flag may stay in the service's configuration.
    group.restart(0);
    job.finish(&group.ctl);
}
