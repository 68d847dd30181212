//! Modbus tables in a cluster: findings, shared connections, previews and changes of SQL.

use crate::full::modbus::job::declare_table;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::station::read_table;
use ef_tests::proxy::LinkProxy;
use ef_tests::servers::modbus::{MockModbusDevice, MockModbusReply, ModbusTransport};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::{TestHttpResponse, ask};
use serde_json::json;

/// A job that writes one register to the folder `sink`.
fn format_job(url: &str, address: u16, sink: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms'; {}
         CREATE TABLE {sink} WITH ('connector' = 'filesystem', 'path' = '{sink}', 'format' = 'json') AS SELECT * FROM meter;",
        declare_table("meter", url, &[format!("v INT=holding:{address}:int16")], &[("scan.interval", "100 ms")])
    )
}

fn start_device() -> MockModbusDevice {
    MockModbusDevice::start(ModbusTransport::Tcp, |request| {
        if request.address < 100 { request.echo_addresses() } else { MockModbusReply::Exception(2) }
    })
}

#[track_caller]
fn await_value(server: &ServeProcess, sink: &str, value: u16) {
    let has_value = wait::until(PATIENCE, || read_table(server, sink).iter().any(|row| row["v"] == value));
    assert!(has_value, "{}", server.tail());
}

fn start_preview(server: &ServeProcess, sql: &str) -> TestHttpResponse {
    let headers = [("x-edgeflow", "1"), ("content-type", "application/json")];
    let body = json!({"sql": sql, "name": "preview"}).to_string();
    ask(&server.http(), "POST", "/api/v1/previews", &headers, &body).expect("it responds")
}

#[test]
fn why_names_an_unreachable_device_and_a_wrong_register() {
    let device = start_device();
    let link = LinkProxy::start(device.address(), 0);
    link.cut();
    let url = format!("tcp://{}", link.address());
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = ServeProcess::start(work.path(), &[]);

    server.ctl.submit("meter", &format_job(&url, 100, "readings"), &[]);
    server.ctl.await_finding(&format!("cannot reach the Modbus device {url}"));

    link.heal();
    server.ctl.await_finding("reads have failed (illegal-address)");
    let has_event = wait::until(PATIENCE, || {
        let described = server.ctl.efctl(&["describe", "job", "meter"]).stdout;
        described.lines().any(|line| line.contains("LOSS") && line.contains("reads have failed"))
    });
    assert!(has_event, "{}", server.tail());
}

#[test]
fn jobs_revisions_and_previews_share_one_connection() {
    let device = start_device();
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = ServeProcess::start(work.path(), &[]);

    server.ctl.submit("power", &format_job(&device.url, 1, "watts"), &[]);
    server.ctl.submit("voltage", &format_job(&device.url, 2, "volts"), &[]);
    await_value(&server, "watts", 1);
    await_value(&server, "volts", 2);
    assert!(device.list_requests().iter().all(|request| request.connection == 0));

    let revision = server.ctl.write_sql("power", &format_job(&device.url, 3, "watts"));
    server.ctl.efctl(&["submit", &revision, "--replace", "power"]).success();
    await_value(&server, "watts", 3);

    let refused = start_preview(&server, &format_job(&format!("rtu+{}", device.url), 4, "unused"));
    assert!(refused.body.contains("cannot be previewed"), "{}", refused.body);
    let started = start_preview(&server, &format_job(&device.url, 5, "unused"));
    assert!(wait::until(PATIENCE, || device.list_requests().iter().any(|it| it.address == 5)), "{}", started.body);

    for job in ["power", "voltage", started.json()["job"].as_str().expect("an id")] {
        server.ctl.efctl(&["cancel", job]);
    }
    assert!(wait::until(PATIENCE, || device.count_open_connections() == 0), "the connection outlives its tables");
    assert!(read_table(&server, "volts").iter().all(|row| row["v"] == 2));
}
