//! The steps of `docs/operate/high-availability.md` for lost disks: one, the majority, and all.

use crate::full::cluster::coordinators::CheckedJob;
use ef_tests::EfctlRun;
use ef_tests::cluster::StateLocation;
use ef_tests::fleet::ServeProcess;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::process::TestHost;
use ef_tests::s3::TestS3Server;
use ef_tests::shared;
use ef_tests::wait::{self, PATIENCE};
use std::path::Path;
use std::time::Instant;

#[test]
fn one_disk_continues_the_cluster_after_the_majority_is_lost() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, true));
    group.add_workers(1, 0);
    let mut job = CheckedJob::submit(&group.ctl, &[]);
    let recover = |flags: &[&str]| {
        let args = ["recover", "--data-dir", "c1", "--state", "state"];
        EfctlRun::program("ef-coordinator", &TestHost::loopback(), work.path(), &args).args(flags).done()
    };
    assert_eq!(recover(&[]).code, Some(1), "the coordinator is running");
    // The survivor misses a change and some checkpoints.
    group.kill(0);
    group.token(group.await_leader(0), &["viewer", "--name", "late"]);
    (0..3).for_each(|_| job.progresses());
    group.kill(2);
    std::fs::rename(group.data_dir(2), work.path().join("old")).expect("it is ours");
    group.lose_disk(1);

    let refused = recover(&[]).stderr;
    assert!(refused.contains("has changes that this data directory lacks"), "{refused}");
    let report = recover(&["--force"]).success().stdout;
    assert!(report.contains("`c2`") && report.contains("are lost"), "{report}");
    group.restart(0);
    job.progresses();
    let error = start_old_disk(&mut group, 2, &work.path().join("old"));
    assert!(error.contains("restored or recovered without"), "{error}");
    let flags = group.join_flags(0);
    group.join_others(&flags);
    job.finish(&group.ctl);
}

#[test]
fn cluster_returns_from_its_store_and_key_after_all_disks_are_lost() {
    let (work, store) = (tempfile::tempdir().expect("a temporary directory"), TestS3Server::start());
    let options =
        TestGroupOptions { state: StateLocation::in_s3(&store, "cloud"), ..TestGroupOptions::loopback(3, true) };
    let mut group = TestGroup::start(work.path(), options);
    group.add_workers(2, 1);
    let site_flags = ["--site", "plant", "--parent", &group.url(2), "--join", &group.token(0, &["site"])];
    let _site = ServeProcess::start(&work.path().join("plant"), &site_flags);
    let is_connected = |group: &TestGroup| {
        group.ctl.try_json(&["get", "sites", "plant"]).is_some_and(|site| site["state"] == "CONNECTED")
    };
    assert!(wait::until(PATIENCE, || is_connected(&group)));
    let mut job = CheckedJob::submit(&group.ctl, &[]);
    (0..3).for_each(|_| job.progresses());
    let audit = group.ctl.efctl(&["audit", "-o", "json"]).success().stdout;
    std::fs::copy(group.data_dir(1).join("cluster.key"), work.path().join("saved.key")).expect("writable");
    group.kill(2);
    std::fs::rename(group.data_dir(2), work.path().join("old")).expect("it is ours");
    (0..2).for_each(|member| group.lose_disk(member));

    let error = group.refusal(0, &[]);
    assert!(error.contains("--restore"), "{error}");
    group.members[0].flags = vec!["--restore".into(), "saved.key".into()];
    group.restart(0);
    job.progresses();
    assert!(wait::until(PATIENCE, || is_connected(&group)));
    assert!(group.ctl.efctl(&["audit", "--verify", "-o", "json"]).success().stdout.starts_with(&audit));
    let error = start_old_disk(&mut group, 2, &work.path().join("old"));
    assert!(error.contains("restored or recovered without"), "{error}");

    let flags = group.join_flags(0);
    group.join_others(&flags);
    group.kill(0);
    job.finish(&group.ctl);
}

#[test]
fn lost_disks_are_replaced_with_one_command_each_and_old_ones_are_refused() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, true));
    group.add_workers(1, 0);
    let mut job = CheckedJob::submit(&group.ctl, &[]);
    for after_leader in [1, 0] {
        let lost = (group.await_voters(3) + after_leader) % 3;
        let old_disk = work.path().join(format!("old-{after_leader}"));
        group.kill(lost);
        std::fs::rename(group.data_dir(lost), &old_disk).expect("it is ours");
        let error = group.refusal(lost, &[]);
        assert!(error.contains("--peer"), "an empty disk founds no cluster: {error}");

        let leader = group.await_leader(lost);
        group.members[lost].flags = group.join_flags(leader);
        let since = Instant::now();
        group.restart(lost);
        group.await_voters(3);
        shared::say(&format!("a lost coordinator is replaced in {:?}", since.elapsed()));
        assert!(wait::until(PATIENCE, || audit_log(&group, lost) == audit_log(&group, leader)));
        let audit = group.members[lost].owner.efctl(&["audit", "--verify"]).success().stdout;
        assert!(audit.contains("submit"), "{audit}");

        group.kill(lost);
        let error = start_old_disk(&mut group, lost, &old_disk);
        assert!(error.contains("cannot be used again"), "{error}");
        group.restart(lost);
        job.progresses();
    }

    // A coordinator that has missed the whole replacement of the root has no certificate that the others trust.
    let offline = (group.await_voters(3) + 1) % 3;
    group.kill(offline);
    (0..2).for_each(|_| drop(group.ctl.efctl(&["ca", "replace", "--wait"]).success()));
    group.restart(offline);
    let leader = group.await_voters(3);
    group.kill(leader);
    let roots = |member| std::fs::read_to_string(group.data_dir(member).join("roots.pem")).expect("it has TLS");
    assert!(wait::until(PATIENCE, || roots(offline) == roots(leader)));
    job.progresses();
    let owner = &group.members[offline].owner;
    assert_eq!(job.restarts(owner), 0);
    job.finish(owner);
}

fn audit_log(group: &TestGroup, member: usize) -> String {
    std::fs::read_to_string(group.data_dir(member).join("audit.jsonl")).unwrap_or_default()
}

/// Starts the coordinator with a data directory that must be refused, and returns the error.
#[track_caller]
fn start_old_disk(group: &mut TestGroup, member: usize, disk: &Path) -> String {
    group.refusal(member, &["--data-dir".into(), disk.display().to_string()])
}
