//! A restore makes no revoked token or machine valid again by itself.

use super::server::LocalServer;
use ef_tests::account::act_as_nobody;
use ef_tests::ctl::EfctlClient;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::ask;
use ef_tests::{EfctlRun, FinishedRun};
use std::path::Path;
use std::process::Command;

fn run_shell(work: &Path, script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).current_dir(work).status().expect("sh is there").success());
}

fn get_jobs(work: &Path, address: &str, token: &str) -> FinishedRun {
    let run = EfctlRun::new(work, &["get", "jobs"]).env("EFCTL_COORDINATOR", format!("https://{address}"));
    run.env("EFCTL_TOKEN", token).done()
}

fn is_connected(server: &LocalServer) -> bool {
    server.owner.json(&["get", "sites"])[0]["state"] == "CONNECTED"
}

/// Lets the site `plant` join with a token, and waits until it is connected.
fn start_site(work: &Path, parent: &LocalServer) -> TestProcess {
    let join = parent.create_token(&["--role", "site"]);
    let mut command = TestHost::loopback().command(&binary("efctl"));
    command.args(["serve", "--data-dir", "site", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    command.args(["--site", "plant", "--parent", &format!("https://{}", parent.ready["grpc"]), "--join", &join]);
    command.current_dir(work);

    let site = TestProcess::start("site", command, work).expect("it starts");
    assert!(wait::until(PATIENCE, || is_connected(parent)), "{}", site.tail(20));
    site
}

#[test]
fn backup_suspends_all_credentials_until_its_owner_confirms_them() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let start = || LocalServer::start(work, "true", &["--tls", "--listen", &address]);
    let server = start();
    let [anna, bert] = ["anna", "bert"].map(|name| server.create_token(&["--role", "viewer", "--name", name]));
    let site = start_site(work, &server);
    drop(server);
    run_shell(work, "tar -cf backup.tar data");

    let server = start();
    get_jobs(work, &address, &anna).success();
    server.revoke_token(&anna);
    drop(server);
    run_shell(work, "rm -r data; tar -xf backup.tar");

    drop(start());
    let server = start();
    server.owner.await_finding("suspended");
    for token in [&anna, &bert] {
        let refused = get_jobs(work, &address, token);
        assert!(refused.code == Some(1) && refused.stderr.contains("efctl token confirm"), "{}", refused.stderr);
    }
    assert!(!is_connected(&server));

    server.revoke_token(&anna);
    assert!(server.owner.efctl(&["token", "confirm"]).success().stdout.contains("valid again"));
    get_jobs(work, &address, &bert).success();
    assert!(get_jobs(work, &address, &anna).stderr.contains("has been revoked"));
    assert!(wait::until(PATIENCE, || is_connected(&server)), "{}", site.tail(20));
}

#[test]
fn backup_without_credentials_needs_no_confirmation() {
    let work = tempfile::tempdir().expect("a temporary directory");
    drop(LocalServer::start(work.path(), "true", &["--tls"]));
    run_shell(work.path(), "mv data old; cp -a old data");

    let server = LocalServer::start(work.path(), "true", &[]);
    assert!(wait::until(PATIENCE, || !work.path().join("data/restored").exists()));
    let token = server.create_token(&["--role", "viewer", "--name", "anna"]);
    get_jobs(work.path(), &server.ready["grpc"], &token).success();
}

#[test]
fn acknowledged_revocation_is_in_the_copy_of_the_metadata() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut server = LocalServer::start(work.path(), "true", &["--state-dir", "state"]);
    let token = server.create_token(&["--role", "viewer", "--name", "anna"]);
    server.revoke_token(&token);
    server.process.kill();
    run_shell(work.path(), "mv data/cluster.key key; rm -r data");

    let server =
        LocalServer::start(work.path(), "true", &["--state-dir", "state", "--restore", "key", "--force-restore"]);
    assert_eq!(server.owner.json(&["get", "tokens"])[0]["state"], "REVOKED");
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    let refused = act_as_nobody(|| ask(&server.ready["http"], "GET", "/metrics", &headers, ""));
    assert_eq!(refused.expect("it answers").status, 401);
}

#[test]
fn copied_coordinators_take_their_confirmation_from_the_leader() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(2, true));
    group.await_voters(2);
    let token = group.ctl.efctl(&["token", "create", "--role", "viewer", "--name", "anna"]).success().stdout;
    (0..2).for_each(|member| group.kill(member));
    for member in 0..2 {
        run_shell(work.path(), &format!("mv '{0}' old; cp -a old '{0}'; rm -r old", group.data_dir(member).display()));
        group.restart(member);
    }

    let ask_with_token = |member: usize| get_jobs(work.path(), &group.members[member].grpc.to_string(), token.trim());
    let is_suspended = |member: usize| ask_with_token(member).stderr.contains("suspended");
    let is_marked = |member: usize| group.data_dir(member).join("restored").exists();
    assert!(wait::until(PATIENCE, || (0..2).all(is_suspended)));
    assert!((0..2).all(is_marked));

    EfctlClient::owner(work.path(), &group.data_dir(1)).efctl(&["token", "confirm"]).success();
    assert!(wait::until(PATIENCE, || !(0..2).any(is_marked)));
    ask_with_token(0).success();
}

#[test]
fn certificate_of_a_deleted_site_stays_revoked_after_a_restore() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let flags = ["--tls", "--state-dir", "state"];
    let mut server = LocalServer::start(work.path(), "true", &flags);
    drop(start_site(work.path(), &server));
    assert!(wait::until(PATIENCE, || !is_connected(&server)));
    server.owner.efctl(&["delete", "site", "plant"]).success();
    server.process.kill();
    run_shell(work.path(), "mv data/cluster.key key; rm -r data");

    let server =
        LocalServer::start(work.path(), "true", &[&flags[..], &["--restore", "key", "--force-restore"]].concat());
    assert_eq!(server.owner.json(&["get", "members"])[0]["state"], "REVOKED");
}
