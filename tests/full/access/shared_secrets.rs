//! An installation without a manual step: flags from the environment, and shared secrets in place of tokens.

use ef_tests::fleet::ServeProcess;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, FinishedRun};
use std::fs;

fn secret(name: &str) -> String {
    format!("efs1.{name:x<40}")
}

fn call(serve: &ServeProcess, secret: &str, args: &[&str]) -> FinishedRun {
    let run = EfctlRun::new(serve.ctl.directory(), args).env("EFCTL_COORDINATOR", format!("https://{}", serve.address));
    run.env("EFCTL_TOKEN", secret).done()
}

#[track_caller]
fn fails(run: FinishedRun, expected: &str) {
    assert!(run.code != Some(0) && run.stderr.contains(expected) && !run.stderr.contains("xxxx"), "{}", run.stderr);
}

#[test]
fn each_secret_grants_its_role_until_it_is_replaced() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let access = work.path().join("access");
    fs::create_dir(&access).expect("the test's own directory");
    let write = |role: &str, text: &str| fs::write(access.join(role), text).expect("the test's own directory");
    write("site", &secret("site"));
    write("viewer", &format!("\u{feff}{}\r\n", secret("viewer")));
    write("admin", "efs1.short");
    let flags = ["serve", "--data-dir", "refused", "--listen", "127.0.0.1:0", "--tls", "--access-secrets", "access"];
    fails(EfctlRun::new(work.path(), &flags).done(), "admin`: this is not a shared secret");
    write("admin", &secret("admin"));

    let mut cloud = ServeProcess::start(&work.path().join("cloud"), &["--tls", "--access-secrets", "../access"]);
    let mut site = ServeProcess::start(&work.path().join("site"), &[]);
    site.kill();
    fs::remove_dir_all(work.path().join("site/data")).expect("the test's own directory");
    let parent = format!("https://{}", cloud.address);
    let variables = [("PARENT", parent.as_str()), ("JOIN", "../access/site"), ("SITE", "a"), ("LABEL", "x=1;y=2")];
    site.environment = variables.map(|(name, value)| (format!("EDGEFLOW_{name}"), value.into())).into();
    site.restart();
    let sites = |cloud: &ServeProcess| call(cloud, &secret("viewer"), &["get", "sites", "-o", "wide"]).success().stdout;
    assert!(wait::until(PATIENCE, || sites(&cloud).contains("x=1,y=2")), "{}", sites(&cloud));

    fails(call(&cloud, &secret("viewer"), &["get", "tokens"]), "admin");
    fails(call(&cloud, &secret("site"), &["get", "jobs"]), "token");
    fails(call(&cloud, &secret("guess"), &["get", "jobs"]), "does not have this shared secret");
    call(&cloud, &secret("admin"), &["get", "tokens"]).success();

    write("admin", &secret("rotated"));
    fs::remove_file(access.join("site")).expect("written above");
    cloud.restart();
    fails(call(&cloud, &secret("admin"), &["get", "jobs"]), "does not have this shared secret");
    call(&cloud, &secret("rotated"), &["get", "tokens"]).success();
    assert!(wait::until(PATIENCE, || sites(&cloud).contains("CONNECTED")), "{}", sites(&cloud));
}

#[test]
fn serve_founds_and_restores_its_cluster_with_the_given_key() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let access = work.path().join("access");
    let key = ef_tls::ClusterKey::new().expect("random bytes");
    fs::create_dir(&access).expect("the test's own directory");
    fs::write(access.join("admin"), secret("admin")).expect("the test's own directory");
    fs::write(access.join("cluster.key"), key.reveal()).expect("the test's own directory");

    let flags = ["--tls", "--access-secrets", "../access", "--state-dir", "../state"];
    let mut cloud = ServeProcess::start(&work.path().join("cloud"), &flags);
    let data_dir = work.path().join("cloud/data");
    let used_key = fs::read_to_string(data_dir.join("cluster.key")).expect("a cluster has a key");
    assert!(used_key.trim_end() == key.reveal(), "the cluster has created a key of its own");

    let copies = work.path().join(format!("state/cluster/{}/metadata", key.cluster_id()));
    let has_copy = || {
        let mut files = fs::read_dir(&copies).into_iter().flatten().flatten();
        files.any(|file| file.file_name().to_string_lossy().chars().all(|c| c.is_ascii_hexdigit() || c == '-'))
    };
    assert!(wait::until(PATIENCE, has_copy), "{}", cloud.tail());

    cloud.kill();
    fs::remove_dir_all(&data_dir).expect("the test's own directory");
    cloud.restart();
    assert!(cloud.read_output().contains("the cluster is restored"), "{}", cloud.tail());
    call(&cloud, &secret("admin"), &["get", "tokens"]).success();
}
