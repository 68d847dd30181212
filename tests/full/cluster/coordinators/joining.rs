//! How a cluster grows to three coordinators, and the mistakes that it refuses.

use super::CheckedJob;
use ef_tests::EfctlRun;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use serde_json::Value;

#[test]
fn running_cluster_grows_to_three_and_wrong_joins_change_nothing() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start_first(work.path(), TestGroupOptions::loopback(3, true));
    group.add_workers(1, 0);
    let mut job = CheckedJob::submit(&group.ctl, &[]);
    let flags = group.join_flags(0);
    let with_token = |token: String| [&flags[..3], &[token]].concat();
    let revoked = group.token(0, &["coordinator"]);
    let tokens = group.ctl.json(&["get", "tokens"]);
    let ids = tokens.as_array().into_iter().flatten().filter_map(|token| token["id"].as_str());
    group
        .ctl
        .efctl(&["delete", "token", ids.into_iter().find(|id| revoked.contains(id)).expect("it is listed")])
        .success();
    let mistakes = [
        (with_token(group.token(0, &["worker"])), "coordinator"),
        (flags[..2].into(), "uses TLS; give --join"),
        (with_token(revoked), "revoked"),
        (with_token("ef1.nonsense".into()), "token"),
        ([&flags[..], &["--state".into(), "elsewhere".into()]].concat(), "/elsewhere` here, but"),
        ([&flags[..], &["--heartbeat-timeout".into(), "7s".into()]].concat(), "--heartbeat-timeout is `7000ms` here"),
    ];
    let audit = group.ctl.efctl(&["audit", "-o", "json"]).success().stdout;
    for (flags, cause) in mistakes {
        let error = group.refusal(1, &flags);
        assert!(error.contains(cause), "{flags:?}: {error}");
        assert_eq!(std::fs::read_dir(group.data_dir(1)).expect("it was created").count(), 0, "{flags:?}");
    }
    assert_eq!(group.listed(0).len(), 1);
    assert_eq!(group.ctl.efctl(&["audit", "-o", "json"]).success().stdout, audit);

    group.join_others(&flags);
    job.progresses();
    // The worker and `efctl` were given only this coordinator's address.
    group.kill(0);
    job.progresses();
    assert_eq!(job.restarts(&group.ctl), 0);
    group.ctl.efctl(&["delete", "coordinator", "c1"]).success();
    group.await_voters(2);
    assert!(group.ctl.efctl(&["why"]).stdout.contains("two coordinators"));
    job.finish(&group.ctl);
}

#[test]
fn local_cluster_has_three_coordinators() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let port = ports::free(1)[0].to_string();
    let efctl =
        |args: &[&str]| EfctlRun::new(work.path(), args).env("EFCTL_COORDINATOR", format!("http://127.0.0.1:{port}"));
    let start = ["cluster", "start", "--coordinators", "3", "--workers", "1", "--data-dir", "cluster", "--port", &port];
    let cluster = efctl(&start).output(work.path().join("out"), work.path().join("err")).start().expect("efctl starts");
    let voters = || {
        let listed: Vec<Value> =
            serde_json::from_str(&efctl(&["get", "coordinators", "-o", "json"]).done().stdout).ok()?;
        Some(listed.iter().filter(|it| it["role"] != "LEARNER" && it["state"] == "READY").count())
    };
    assert!(wait::until(PATIENCE, || !cluster.printed().is_empty() && voters() == Some(3)), "{}", cluster.logged());
    cluster.signal(libc::SIGTERM);
    cluster.wait().expect("efctl ends").success();
}
