//! TLS, joining and logins with real processes: two commands turn a bare machine into a worker; a worker that was off
//! for a long time rejoins by itself, but a revoked one does not; and no secret is stored where it does not belong.

use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions, WorkerOptions};
use ef_tests::ctl::EfctlClient;
use ef_tests::netns::NamespaceNetwork;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload_fixture::WorkloadFixture;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn secure(workers: usize) -> TestClusterOptions {
    TestClusterOptions { tls: true, ..TestClusterOptions::workers(workers) }
}

/// Options with certificates that expire during the test.
fn short_lived(workers: usize) -> TestClusterOptions {
    TestClusterOptions { certificate_life: Some("3s".into()), ..secure(workers) }
}

#[track_caller]
fn started(
    host: &TestHost,
    work: &Path,
    program: &str,
    args: &[&str],
) -> (TestProcess, std::collections::BTreeMap<String, String>) {
    let mut command = host.command(&binary(program));
    command.args(args).current_dir(work).env("HOME", work).env_remove("XDG_STATE_HOME").env_remove("XDG_CONFIG_HOME");
    let mut process = TestProcess::start(program, command, work).unwrap_or_else(|e| panic!("{e:#}"));
    let ready = process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
    (process, ready.into_iter().collect())
}

#[test]
fn two_commands_make_a_worker_of_a_bare_machine() {
    let net = NamespaceNetwork::new(3).required();
    let hosts: Vec<TestHost> = (0..3).map(|host| net.host(host)).collect();
    let homes: Vec<_> = hosts.iter().map(|_| tempfile::tempdir().expect("a temporary directory")).collect();
    let home = |host: usize| homes[host].path();
    let coordinator = format!("{}:7070", hosts[0].ip);
    let http = format!("{}:7071", hosts[0].ip);
    let args = ["--data-dir", "data", "--state", "state", "--listen", &coordinator, "--http", &http];
    let (_coordinator, _) = started(&hosts[0], home(0), "ef-coordinator", &args);
    let efctl =
        |host: usize, args: &[&str]| EfctlRun::on(&hosts[host], home(host), args).env("HOME", home(host)).done();
    let owner = home(0).join("data").display().to_string();
    // `token create` runs on the coordinator's machine; the command to join runs on each new machine.
    let created = efctl(0, &["--coordinator", &owner, "token", "create", "--role", "worker", "--uses", "2"]).success();
    let token = created.stdout.trim();
    let workers = [1, 2].map(|host| {
        let args = ["--join", token, &coordinator, "--data-dir", "data", "--id", &format!("w{host}"), "--slots", "2"];
        started(&hosts[host], home(host), "ef-worker", &args)
    });
    drop(workers);
    // Restart the workers without the join token, as after a reboot.
    let _again =
        [1, 2].map(|host| started(&hosts[host], home(host), "ef-worker", &["--data-dir", "data", "--slots", "2"]));
    let late =
        EfctlRun::program("ef-worker", &hosts[1], home(1), &["--join", token, &coordinator, "--data-dir", "other"])
            .done();
    assert!(late.code != Some(0) && late.stderr.contains("used up"), "{}", late.stderr);
    // This job exchanges rows between the workers, over TLS.
    let sql = "CREATE TABLE n (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1000',
                   'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000');
               CREATE TABLE counts (k BIGINT, c BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'blackhole');
               INSERT INTO counts SELECT n % 10, COUNT(*) FROM n GROUP BY n % 10;";
    std::fs::write(home(1).join("counts.sql"), sql).expect("writable");
    let person =
        efctl(0, &["--coordinator", &owner, "token", "create", "--role", "operator", "--name", "anna"]).success();
    let url = format!("https://{coordinator}");
    let anna = |args: &[&str]| {
        let run = EfctlRun::on(&hosts[1], home(1), args).env("HOME", home(1));
        run.env("EFCTL_COORDINATOR", &url).env("EFCTL_TOKEN", person.stdout.trim()).done()
    };
    anna(&["submit", "counts.sql", "-p", "4", "--wait"]).success();
    let denied = anna(&["get", "tokens"]);
    assert!(denied.code == Some(1) && denied.stderr.contains("admin"), "{}", denied.stderr);
    let audit = efctl(0, &["--coordinator", &owner, "audit", "--verify"]).success();
    assert!(audit.stdout.contains("anna") && audit.stdout.contains("submit"), "{}", audit.stdout);
}

#[test]
fn login_that_was_asked_for_is_there_at_later_starts_without_the_flag() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let host = TestHost::loopback();
    let args = ["--data-dir", "data", "--state", "state", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    let lets_in = |more: &[&str]| {
        let (_coordinator, ready) = started(&host, work.path(), "ef-coordinator", &[&args[..], more].concat());
        let url = format!("http://{}", ready["grpc"]);
        EfctlRun::on(&host, work.path(), &["--coordinator", &url, "get", "jobs"]).done().code == Some(0)
    };
    assert!(!lets_in(&["--tls"]));
    assert!(!lets_in(&[]), "the data directory remembers it");
    assert!(lets_in(&["--insecure"]));
    assert!(lets_in(&[]), "and that it was ended");
}

#[test]
fn worker_that_was_off_for_long_comes_back_and_a_revoked_one_does_not() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = TestCluster::start(work.path(), short_lived(2));
    let state = |cluster: &TestCluster, name: &str| {
        let members = cluster.try_json(&["get", "members"])?;
        let found = members.as_array()?.iter().find(|member| member["name"] == name)?;
        Some(found["state"].as_str()?.to_string())
    };
    cluster.kill(ClusterProcessId::Worker(0));
    let expired = wait::until(PATIENCE, || state(&cluster, "w1").as_deref() == Some("EXPIRED"));
    assert!(expired, "{:?}", state(&cluster, "w1"));
    cluster.restart(ClusterProcessId::Worker(0));
    cluster.await_ready(ClusterProcessId::Worker(0));
    cluster.kill(ClusterProcessId::Worker(1));
    cluster.efctl(&["delete", "member", "w2", "--role", "worker"]).success();
    cluster.restart(ClusterProcessId::Worker(1));
    wait::lasting(Duration::from_secs(3));
    assert!(!cluster.is_ready(ClusterProcessId::Worker(1)), "a revoked worker was taken: {}", cluster.tails());
    // A revoked worker is no longer listed once its certificate has expired.
    assert!(matches!(state(&cluster, "w2").as_deref(), Some("REVOKED") | None), "{:?}", state(&cluster, "w2"));
    // The revoked worker's name can be reused by a new machine.
    cluster.kill(ClusterProcessId::Worker(1));
    std::fs::remove_dir_all(cluster.worker_data_dir(1)).expect("it was there");
    let token = cluster.efctl(&["token", "create", "--role", "worker"]).success();
    std::fs::write(work.path().join("token-w2"), token.stdout).expect("writable");
    cluster.restart(ClusterProcessId::Worker(1));
    cluster.await_ready(ClusterProcessId::Worker(1));
}

#[test]
fn token_for_one_machine_lets_one_in_while_the_coordinator_is_killed() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = TestCluster::start(work.path(), secure(0));
    let token = cluster.efctl(&["token", "create", "--role", "worker"]).success();
    std::fs::write(work.path().join("token"), token.stdout).expect("writable");
    let address = cluster.url().trim_start_matches("http://").to_string();
    let racers: Vec<TestProcess> = (0..4)
        .map(|n| {
            let mut command = TestHost::loopback().command(&binary("ef-worker"));
            command.args(["--join", "token", &address, "--data-dir", &format!("racer-{n}"), "--id", &format!("r{n}")]);
            command.args(["--data-listen", "127.0.0.1:0"]).current_dir(work.path());
            TestProcess::start(&format!("racer-{n}"), command, work.path()).expect("it starts")
        })
        .collect();
    for _ in 0..3 {
        cluster.kill(ClusterProcessId::Coordinator);
        cluster.restart(ClusterProcessId::Coordinator);
        cluster.await_ready(ClusterProcessId::Coordinator);
    }
    let ready = || racers.iter().filter(|racer| racer.is_ready()).count();
    assert!(wait::until(PATIENCE, || ready() == 1), "{} of them are in", ready());
    let members = cluster.json(&["get", "members"]);
    assert_eq!(members.as_array().map(Vec::len), Some(1), "{members:#}");
}

/// The files under `directory` that contain one of the strings.
fn holding(directory: &Path, texts: &[String]) -> Vec<(PathBuf, usize)> {
    let mut found = Vec::new();
    let mut folders = vec![directory.to_path_buf()];
    while let Some(folder) = folders.pop() {
        let entries = match std::fs::read_dir(folder) {
            // The cluster is running, and deletes the directories of old checkpoints.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            entries => entries.expect("readable"),
        };
        for entry in entries.flatten() {
            let path = entry.path();
            let kind = entry.file_type().expect("known");
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() {
                let bytes = std::fs::read(&path).unwrap_or_default();
                let holds = |text: &String| bytes.windows(text.len()).any(|part| part == text.as_bytes());
                found.extend(texts.iter().position(holds).map(|text| (path, text)));
            }
        }
    }
    found
}

#[test]
fn secrets_are_only_where_they_belong() {
    let mut following = WorkloadFixture::start(seed(), secure(2), 2);
    following.feed(4);
    let cluster = &following.cluster;
    let created = cluster.efctl(&["token", "create", "--role", "viewer", "--name", "canary"]).success();
    let whole = created.stdout.trim().to_string();
    let secret = whole.rsplit('.').next().expect("its last part").to_string();
    let url = cluster.url().replace("http://", "https://");
    let answers = [
        cluster.efctl(&["get", "tokens", "-o", "json"]).success().stdout,
        cluster.efctl(&["audit", "-o", "json"]).success().stdout,
        EfctlRun::new(cluster.directory(), &["get", "jobs"])
            .env("EFCTL_COORDINATOR", &url)
            .env("EFCTL_TOKEN", &whole)
            .done()
            .success()
            .stderr,
    ];
    assert!(answers.iter().all(|answer| !answer.contains(&secret)), "{answers:?}");
    following.feed(2);
    let directory = following.cluster.directory().to_path_buf();
    // Delete the captured output of `efctl` calls, which prints the token on purpose.
    std::fs::remove_dir_all(directory.join("calls")).expect("it was there");
    std::fs::create_dir(directory.join("calls")).expect("the test's own directory is writable");
    let worker_secrets: Vec<String> = (1..=2)
        .map(|n| std::fs::read_to_string(directory.join(format!("token-w{n}"))).expect("written by the test"))
        .map(|token| token.trim().rsplit('.').next().expect("its last part").to_string())
        .collect();
    let texts = [vec![secret], worker_secrets, vec!["PRIVATE KEY".to_string()]].concat();
    for (path, text) in holding(&directory, &texts) {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let belongs = match text {
            3 => matches!(name, "authority.json" | "identity.json"),
            _ => name.starts_with("token-w"),
        };
        assert!(belongs, "secret {text} is in {}", path.display());
    }
    following.finish();
}

#[test]
fn root_is_replaced_while_rows_flow() {
    let mut following = WorkloadFixture::start(seed(), secure(2), 2);
    for _ in 0..3 {
        following.feed(2);
        following.cluster.efctl(&["ca", "replace", "--wait"]).success();
        following.feed(2);
        assert_eq!(following.row()["restarts"], 0, "{:#}", following.row());
    }
    following.finish();
}

#[test]
fn new_certificate_files_are_used_and_broken_ones_are_not() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let made = ef_tests::servers::TestCertificates::make().expect("made");
    let files = ["server.crt", "server.key", "ca.crt"].map(|name| work.path().join(name));
    for (from, to) in [made.server(), made.server_key(), made.authority()].iter().zip(&files) {
        std::fs::copy(from, to).expect("writable");
    }
    let args = ["--data-dir", "data", "--state", "state", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    let tls = ["--tls-cert", "server.crt", "--tls-key", "server.key", "--tls-ca", "ca.crt"];
    let (process, _) = started(&TestHost::loopback(), work.path(), "ef-coordinator", &[args.as_slice(), &tls].concat());
    let owner = EfctlClient::owner(work.path(), &work.path().join("data"));
    assert!(owner.workers_listed().is_some(), "the owner of the data directory is let in");
    std::fs::write(&files[0], "no certificate").expect("writable");
    let told = || process.tail(50).contains("the old certificates remain in use");
    assert!(wait::until(PATIENCE, told), "{}", process.tail(50));
    std::fs::copy(made.server(), &files[0]).expect("writable");
    assert!(owner.workers_listed().is_some());
}

/// A worker's options must have the same effect with TLS as without.
#[test]
fn worker_stays_in_the_tier_that_its_token_names() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = TestCluster::start(work.path(), secure(0));
    let create = ["token", "create", "--role", "worker", "--tier", "gateway", "--site", "plant-a/*"];
    let token = cluster.efctl(&create).success();
    let address = cluster.url().trim_start_matches("http://").to_string();
    let join = |args: &[&str]| {
        let base = ["--join", token.stdout.trim(), &address, "--data-dir", "g1", "--data-listen", "127.0.0.1:0"];
        EfctlRun::program("ef-worker", &TestHost::loopback(), work.path(), &[base.as_slice(), args].concat())
    };
    let wrong = join(&["--tier", "cloud"]).done();
    assert!(wrong.code != Some(0) && wrong.stderr.contains("gateway"), "{}", wrong.stderr);
    cluster.add_worker(WorkerOptions::new("w1"));
    cluster.await_ready(ClusterProcessId::Worker(0));
}
