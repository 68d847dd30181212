//! An OPC UA table in a cluster: findings, previews, changes of SQL and savepoints.

use crate::full::opcua::job::{COLUMNS, format_job, summarize_rows};
use ef_tests::fleet::ServeProcess;
use ef_tests::rows::directory;
use ef_tests::servers::opcua::OpcUaServer;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::ask;
use serde_json::json;

#[track_caller]
fn await_rows(cluster: &ServeProcess, expected: &[&str]) {
    let mut rows = Vec::new();
    wait::until(PATIENCE, || {
        rows = summarize_rows(&objects(&directory(&cluster.ctl.directory().join("copied"))), "Speed");
        rows.len() >= expected.len()
    });
    rows.sort();
    assert_eq!(rows, expected, "{}", cluster.tail());
}

fn replace_job(cluster: &ServeProcess, job: &str, sql: &str) -> String {
    let done = cluster.ctl.efctl(&["submit", &cluster.ctl.write_sql(job, sql), "--replace", job]).success();
    done.stdout + &done.stderr
}

fn check_preview(cluster: &ServeProcess, server: &OpcUaServer, sql: &str) {
    let headers = [("x-edgeflow", "1"), ("content-type", "application/json")];
    let body = json!({"sql": sql, "name": "preview"}).to_string();
    let preview = ask(&cluster.http(), "POST", "/api/v1/previews", &headers, &body).expect("it responds").json();
    server.await_statistics(|statistics| statistics["monitored"] == json!(["Speed", "Speed"]));

    server.write_values("Speed", [1]);
    await_rows(cluster, &["0", "1"]);
    cluster.ctl.efctl(&["cancel", preview["job"].as_str().expect("an id")]);
    server.await_statistics(|statistics| statistics["sessions"] == 1 && statistics["subscriptions"] == 1);
}

#[test]
fn subscription_survives_previews_revisions_and_savepoints() {
    let server = OpcUaServer::start();
    server.write_values("Speed", [0]);
    let link = server.start_link();
    link.cut();
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = ServeProcess::start(work.path(), &[]);

    let sql = format_job(COLUMNS, &format!("{}, 'browse' = 'Speed'", server.format_options(link.address())));
    let job = cluster.ctl.submit("first", &sql, &[]);
    cluster.ctl.await_finding(&format!("server opc.tcp://{}", link.address()));
    link.heal();
    await_rows(&cluster, &["0"]);
    server.control(json!({"acceptClients": false}));
    check_preview(&cluster, &server, &sql);

    let sql = sql.replace("status STRING", "status STRING, datatype STRING");
    replace_job(&cluster, "first", &sql);
    server.write_values("Speed", [2]);
    await_rows(&cluster, &["0", "1", "2"]);

    let savepoint = cluster.ctl.stop_with_savepoint(&job);
    server.write_values("Speed", [3, 4]);
    cluster.ctl.submit("second", &sql, &["--from-savepoint", &savepoint]);
    await_rows(&cluster, &["0", "1", "2", "3", "4"]);

    let notices = replace_job(&cluster, "second", &sql.replace("'Speed'", "'**'"));
    assert!(notices.contains("'browse' has changed"), "{notices}");
    await_rows(&cluster, &["0", "1", "2", "3", "4", "4", "BadDataLost"]);
    let has_event = wait::until(PATIENCE, || {
        let described = cluster.ctl.efctl(&["describe", "job", "second"]).stdout;
        described.lines().any(|line| line.contains("LOSS") && line.contains("changes may be missing"))
    });
    assert!(has_event, "{}", cluster.tail());

    let statistics = server.read_statistics();
    assert!(statistics["subscriptions"] == 1 && statistics["sessions"] == 1, "{statistics}");
    cluster.ctl.efctl(&["cancel", "second"]).success();
    server.await_statistics(|statistics| statistics["sessions"] == 0 && statistics["subscriptions"] == 0);
}
