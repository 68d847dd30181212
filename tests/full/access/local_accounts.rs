//! On loopback, a server's own account and root need no login. Every port refuses other accounts that bring no token.

use super::server::LocalServer;
use ef_tests::account::{OtherAccount, act_as_nobody};
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::process::{TestHost, TestProcess, binary, ready_line};
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::{TestHttpResponse, ask};
use ef_tests::{EfctlRun, FinishedRun};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const TICKS: &str =
    "CREATE TABLE ticks (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '5'); SELECT n FROM ticks;";

fn ask_as_nobody(address: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> TestHttpResponse {
    let headers = [headers, &[("x-edgeflow", "1"), ("content-type", "application/json")]].concat();
    act_as_nobody(|| ask(address, method, path, &headers, body)).expect("it answers")
}

fn get_with_token(address: &str, path: &str, token: &str) -> TestHttpResponse {
    ask_as_nobody(address, "GET", path, &[("authorization", &format!("Bearer {token}"))], "")
}

fn prepare_efctl(account: &OtherAccount, coordinator: &str, args: &[&str]) -> EfctlRun {
    let run = EfctlRun::file(&account.install_binary("efctl"), &account.host, account.home.path(), args);
    run.env("EFCTL_COORDINATOR", coordinator)
}

#[track_caller]
fn assert_refused(run: &FinishedRun) {
    assert!(run.code == Some(1) && run.stderr.contains("own account and root"), "{:?}: {}", run.code, run.stderr);
}

/// Calls a gRPC method without a message.
fn is_grpc_call_denied(host: &TestHost, url: &str, header: &str) -> bool {
    let mut curl = host.command(Path::new("curl"));
    curl.args(["--silent", "--include", "--noproxy", "*", "--http2-prior-knowledge", "--data", "", url]);
    let output =
        curl.args(["--header", "content-type: application/grpc", "--header", header]).output().expect("it starts");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.starts_with("HTTP/2 200"), "{output:?}");
    said.contains("grpc-status: 7")
}

fn create_private_file(path: &Path) {
    std::fs::File::options().create_new(true).write(true).mode(0o600).open(path).expect("writable");
}

#[test]
fn other_account_needs_a_token_and_gets_only_its_role() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = LocalServer::start(work.path(), "true", &[]);
    let url = format!("http://{}", server.ready["grpc"]);
    let http = &server.ready["http"];
    let other = OtherAccount::create();
    std::fs::write(other.home.path().join("ticks.sql"), TICKS).expect("writable");
    let efctl = |args: &[&str]| prepare_efctl(&other, &url, args).done();

    assert_refused(&efctl(&["submit", "ticks.sql"]));
    let submit = serde_json::json!({ "name": "ticks", "sql": TICKS }).to_string();
    assert_eq!(ask_as_nobody(http, "POST", "/api/v1/jobs", &[], &submit).status, 401);
    let paths = ["/api/v1/jobs", "/api/v1/stream?topic=jobs", "/metrics", "/jobs/overview", "/health", "/"];
    assert_eq!(paths.map(|path| ask_as_nobody(http, "GET", path, &[], "").status), [401, 401, 401, 401, 200, 200]);
    assert_eq!(ask(http, "GET", "/metrics", &[], "").expect("it answers").status, 200);

    let token = server.create_token(&["--role", "viewer", "--name", "anna"]);
    assert_eq!(get_with_token(http, "/metrics", &token).status, 200);
    std::fs::write(other.home.path().join("token"), &token).expect("writable");
    efctl(&["login", &url, "--token-file", "token"]).success();
    efctl(&["get", "jobs"]).success();
    assert!(efctl(&["submit", "ticks.sql"]).stderr.contains("`anna` is viewer"));

    server.revoke_token(&token);
    assert_eq!(get_with_token(http, "/metrics", &token).status, 401);
    assert_eq!(server.owner.jobs(), Some(Vec::new()));
}

#[test]
fn server_of_an_ordinary_account_admits_that_account_and_root() {
    let other = OtherAccount::create();
    let mut command = other.host.command(&other.install_binary("efctl"));
    command.args(["serve", "--data-dir", "data", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    command.current_dir(other.home.path());
    let mut server = TestProcess::start("serve", command, other.home.path()).expect("it starts");
    let ready = server.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));

    prepare_efctl(&other, &ready["grpc"], &["get", "jobs"]).done().success();
    assert_eq!(ask_as_nobody(&ready["http"], "GET", "/api/v1/jobs", &[], "").status, 200);
    assert_eq!(ask(&ready["http"], "GET", "/api/v1/jobs", &[], "").expect("it answers").status, 200);
}

#[test]
fn printed_link_logs_in_until_the_process_ends() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let said = work.path().join("said");
    create_private_file(&said);
    let run = EfctlRun::sql(work.path(), TICKS).args(&["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let _running = run.output(work.path().join("rows"), said.clone()).start().expect("efctl starts");
    let ready = wait::found(PATIENCE, || ready_line(&std::fs::read_to_string(&said).ok()?)).expect("it listens");
    let token = ready["ui"].strip_prefix(&format!("http://{}/#token=", ready["http"])).expect("the link has a token");

    assert_eq!(ask_as_nobody(&ready["http"], "GET", "/api/v1/whoami", &[], "").status, 401);
    assert_refused(&prepare_efctl(&OtherAccount::create(), &ready["grpc"], &["get", "jobs"]).done());
    assert_eq!(get_with_token(&ready["http"], "/api/v1/whoami", token).json()["role"], "admin");

    let next = LocalServer::start(work.path(), "true", &[]);
    let refused = get_with_token(&next.ready["http"], "/api/v1/whoami", token);
    assert!(refused.status == 401 && refused.body.contains("no longer valid"), "{refused:?}");
}

#[test]
fn follower_does_not_lend_its_account_to_a_caller() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let group = TestGroup::start(work.path(), TestGroupOptions::loopback(2, false));
    group.await_voters(2);
    let token = group.ctl.efctl(&["token", "create", "--role", "viewer", "--name", "anna"]).success().stdout;
    let other = OtherAccount::create();

    for member in 0..2 {
        let get_jobs = || prepare_efctl(&other, &group.url(member), &["get", "jobs"]);
        assert_refused(&get_jobs().done());
        get_jobs().env("EFCTL_TOKEN", token.trim()).done().success();

        let http = group.members[member].http.clone();
        assert_eq!(ask_as_nobody(&http, "GET", "/api/v1/jobs", &[], "").status, 401);
        assert_eq!(get_with_token(&http, "/api/v1/whoami", token.trim()).json()["role"], "viewer");
        let owner = r#"{"address":null,"transport":"Socket","host":null}"#;
        assert_eq!(ask_as_nobody(&http, "GET", "/api/v1/jobs", &[("ef-forwarded", owner)], "").status, 401);
        let list_jobs = format!("{}/edgeflow.control.v1.Control/ListJobs", group.url(member));
        assert!(is_grpc_call_denied(&other.host, &list_jobs, &format!("ef-forwarded: {owner}")));
    }
}

#[test]
fn worker_takes_rows_only_from_its_own_account() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let group = TestGroup::start(work.path(), TestGroupOptions::loopback(1, false));
    let mut command = TestHost::loopback().command(&binary("ef-worker"));
    command.args(["--coordinator", &group.url(0), "--data-dir", "worker"]).current_dir(work.path());
    let mut worker = TestProcess::start("worker", command, work.path()).expect("it starts");
    let address = &worker.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"))["data"];

    let other = OtherAccount::create();
    for method in ["edgeflow.exchange.v1.Exchange/Channels", "edgeflow.bridge.v1.Bridge/Link"] {
        let is_denied = |host| is_grpc_call_denied(host, &format!("http://{address}/{method}"), "te: trailers");
        assert_eq!([&other.host, &TestHost::loopback()].map(is_denied), [true, false], "{method}");
    }
}

#[test]
fn webhook_without_a_token_refuses_other_accounts() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = LocalServer::start(work.path(), "export EDGEFLOW_SECRET_HOOK=sesame", &[]);
    let addresses: Vec<String> = ports::free(2).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let [open, guarded] = &addresses[..] else { panic!("two ports") };
    for (name, address, token) in [("open", open, ""), ("guarded", guarded, ", 'listen.token' = '${secret:hook}'")] {
        let options = format!("'connector' = 'http', 'listen' = '{address}', 'format' = 'json'{token}");
        server.owner.submit(name, &format!("CREATE TABLE t (n INT) WITH ({options}); SELECT * FROM t;"), &[]);
        assert!(wait::until(PATIENCE, || std::net::TcpStream::connect(address).is_ok()));
    }

    assert_eq!(ask(open, "POST", "/", &[], r#"{"n":1}"#).expect("it answers").status, 204);
    assert_eq!(ask_as_nobody(open, "POST", "/", &[], r#"{"n":2}"#).status, 401);
    assert_eq!(ask_as_nobody(guarded, "POST", "/?token=sesame", &[], r#"{"n":3}"#).status, 204);
    server.owner.await_finding("another account");
}

#[test]
fn bridge_takes_rows_from_its_own_account_or_with_its_token() {
    let other = OtherAccount::create();
    let token = ", 'token' = '${secret:bridge}'";
    // The receiver's option, and for each sender: whether it is `nobody`, its secret, and why it is refused.
    for (option, senders) in [
        ("", [(true, "", Some("own account and root")), (false, "", None)]),
        (token, [(false, "wrong", Some("differs from the receiving")), (true, "sesame", None)]),
    ] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let address = format!("127.0.0.1:{}", ports::free(1)[0]);
        let table = format!(
            "SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE t (site_name STRING) WITH ('connector' = 'bridge', 'stream' = 's'{option}"
        );
        let run = EfctlRun::sql(work.path(), &format!("{table}, 'listen' = '{address}'); SELECT * FROM t;"));
        let mut receiver =
            run.args(&["--state-dir", "state"]).env("EDGEFLOW_SECRET_BRIDGE", "sesame").start().expect("it starts");

        for (is_nobody, secret, refusal) in senders {
            let site = if refusal.is_some() { "refused" } else { "admitted" };
            let sql = format!("{table}, 'site' = '{site}', 'address' = '{address}'); INSERT INTO t VALUES ('{site}');");
            let args = ["run", "-e", &sql, "--state-dir", site];
            let run =
                if is_nobody { prepare_efctl(&other, &address, &args) } else { EfctlRun::new(work.path(), &args) };
            let logged = work.path().join(format!("{site}.err"));
            let run = run.env("EDGEFLOW_SECRET_BRIDGE", secret).output(work.path().join("sender.out"), logged.clone());

            match refusal {
                None => drop(run.done().success()),
                Some(reason) => {
                    let is_told = || std::fs::read_to_string(&logged).is_ok_and(|text| text.contains(reason));
                    let _sender = run.start().expect("it starts");
                    assert!(wait::until(PATIENCE, is_told), "{:?}", std::fs::read_to_string(&logged));
                }
            }
        }

        assert!(wait::until(PATIENCE, || receiver.printed().contains("admitted")) && !receiver.ended());
        assert!(!receiver.printed().contains("refused"), "{}", receiver.printed());
    }
}
