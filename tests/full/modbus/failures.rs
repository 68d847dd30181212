//! Devices that respond late, with an exception, with too many bytes or not at all.

use super::job::{
    NO_CHECKPOINTS, await_printed, check_concurrently, count_status, declare_table, read_table, start_job,
};
use crate::full::device_input::stop_job;
use ef_tests::proxy::LinkProxy;
use ef_tests::servers::modbus::{MockModbusDevice, MockModbusReply, ModbusTransport};
use ef_tests::wait::{self, PATIENCE};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Two requests whose responses have the same form.
const COLUMNS: [&str; 2] = ["a INT=holding:10:uint16", "b INT=holding:100:uint16"];

/// Responds to the first request for `b` after 1.4 seconds.
fn start_device_with_late_response(transport: ModbusTransport) -> MockModbusDevice {
    let mut was_late = false;
    MockModbusDevice::start(transport, move |request| {
        if request.address == 100 && !std::mem::replace(&mut was_late, true) {
            wait::lasting(Duration::from_millis(1_400));
        }
        request.echo_addresses()
    })
}

#[test]
fn response_that_is_late_by_1_4_timeouts_fills_no_other_column() {
    check_concurrently(ModbusTransport::ALL, |transport| {
        let device = start_device_with_late_response(transport);
        let table = declare_table("t", &device.url, &COLUMNS, &[("request.timeout", "1 s")]);
        let rows = read_table(&table, |rows| count_status(rows, "ok") >= 3);

        for row in &rows {
            assert!(row["a"] == 10 || row["a"].is_null(), "{transport:?}: {row:?}");
            assert!(row["b"] == 100 || row["b"].is_null() && row["status"] != "ok", "{transport:?}: {row:?}");
        }
        if transport == ModbusTransport::Tcp && rows[0]["status"] == "timeout" {
            assert!(device.list_requests()[2].connection > 0, "a timeout must end the connection");
        }
    });
}

/// The first request for `b` gets no response in time. From then on, each response comes after the next request, until
/// the device catches up.
fn start_lagging_device(transport: ModbusTransport) -> MockModbusDevice {
    let mut delayed = Vec::new();
    let mut lagging_requests = 0;

    MockModbusDevice::start(transport, move |request| {
        let response = request.encode_response(&[request.address]);
        if (lagging_requests == 0 && request.address != 100) || lagging_requests >= 4 {
            return MockModbusReply::Bytes([std::mem::take(&mut delayed), response].concat());
        }
        lagging_requests += 1;
        MockModbusReply::Bytes(std::mem::replace(&mut delayed, response))
    })
}

#[test]
fn rtu_response_that_comes_after_the_next_request_fills_no_other_column() {
    check_concurrently([ModbusTransport::RtuOverTcp, ModbusTransport::Serial], |transport| {
        let device = start_lagging_device(transport);
        let table = declare_table("t", &device.url, &COLUMNS, &[("request.timeout", "300 ms")]);
        let rows = read_table(&table, |rows| count_status(rows, "ok") >= 3);

        for row in &rows {
            assert!(row["a"] == 10 || row["a"].is_null() && row["status"] != "ok", "{transport:?}: {row:?}");
            assert!(row["b"] == 100 || row["b"].is_null() && row["status"] != "ok", "{transport:?}: {row:?}");
        }
        assert!(device.list_requests().iter().any(|request| request.function == 4), "no barrier was sent");
    });
}

#[test]
fn failed_read_is_null_and_a_closed_connection_costs_no_reading() {
    let device = MockModbusDevice::start(ModbusTransport::Tcp, |request| match request.number {
        2 => MockModbusReply::Exception(2),
        5 => MockModbusReply::Exception(99),
        6 => MockModbusReply::Close,
        _ => request.echo_addresses(),
    });

    let rows = read_table(&declare_table("t", &device.url, &COLUMNS, &[]), |rows| rows.len() >= 4);

    let found: Value = rows[..4].iter().map(|row| json!([row["a"], row["b"], row["status"]])).collect();
    assert_eq!(
        found,
        json!([[10, 100, "ok"], [null, 100, "illegal-address"], [10, null, "exception-99"], [10, 100, "ok"]])
    );
}

#[test]
fn response_over_the_size_limit_costs_one_reading() {
    let device = MockModbusDevice::start(ModbusTransport::Tcp, |request| {
        if request.number != 1 {
            return request.echo_addresses();
        }

        // The header announces the largest possible length. The protocol allows 254 bytes after it.
        let mut frame = request.encode_response(&[666]);
        frame[4..6].fill(0xff);
        frame.resize(6 + 0xffff, 0);
        MockModbusReply::Bytes(frame)
    });

    let rows = read_table(&declare_table("t", &device.url, &COLUMNS[..1], &[]), |rows| rows.len() >= 3);

    let found: Value = rows[..3].iter().map(|row| json!([row["a"], row["status"]])).collect();
    assert_eq!(found, json!([[10, "ok"], [null, "invalid-response"], [10, "ok"]]));
}

#[test]
fn dead_unit_is_left_out_while_the_others_are_polled() {
    let is_repaired = Arc::new(AtomicBool::new(false));
    let responds = is_repaired.clone();
    let device = MockModbusDevice::start(ModbusTransport::Tcp, move |request| {
        if request.unit == 2 || responds.load(Ordering::SeqCst) {
            request.echo_addresses()
        } else {
            MockModbusReply::Silence
        }
    });
    let table = declare_table("t", &device.url, &COLUMNS, &[("units", "1-2"), ("request.timeout", "100 ms")]);
    let work = tempfile::tempdir().expect("a temporary directory");

    let mut running = start_job(work.path(), &format!("{table} SELECT * FROM t"));
    await_printed(&mut running, |rows| count_status(rows, "offline") >= 5 && count_status(rows, "ok") >= 7);
    assert!(device.list_requests().iter().all(|request| request.unit == 2 || request.address == 10));

    is_repaired.store(true, Ordering::SeqCst);
    await_printed(&mut running, |rows| rows.iter().any(|row| row["unit"] == 1 && row["status"] == "ok"));
    assert!(running.logged().contains("polls were skipped"), "{}", running.logged());

    let (_, summary) = stop_job(running, work.path());
    assert!(summary["lost_messages"].as_u64() >= Some(8) && summary["failed_fields"].as_u64() >= Some(10), "{summary}");
}

#[test]
fn broadcast_join_waits_through_the_pauses_between_failed_polls() {
    let tables = ["t", "(SELECT unit, MAX(a) AS a FROM t GROUP BY unit)"];

    check_concurrently(tables, |joined_table| {
        let device = MockModbusDevice::start(ModbusTransport::Tcp, |request| request.echo_addresses());
        let link = LinkProxy::start(device.address(), 1);
        link.cut();

        let table = declare_table("t", &format!("tcp://{}", link.address()), &COLUMNS, &[("scan.interval", "1 s")])
            .replace("status STRING METADATA", "PRIMARY KEY (unit) NOT ENFORCED");
        let sql = format!(
            "{NO_CHECKPOINTS} {table} CREATE VIEW limits AS SELECT * FROM {joined_table};
             CREATE TABLE probes (n INT, proc AS PROCTIME())
             WITH ('connector' = 'datagen', 'rows-per-second' = '5', 'fields.n.min' = '1', 'fields.n.max' = '1');
             SELECT n, a FROM probes LEFT JOIN limits FOR SYSTEM_TIME AS OF probes.proc ON n = unit"
        );
        let work = tempfile::tempdir().expect("a temporary directory");
        let mut running = start_job(work.path(), &sql);

        assert!(wait::until(PATIENCE, || link.accepted() >= 3 || running.ended()), "{}", running.logged());
        wait::lasting(Duration::from_secs(3));
        link.heal();

        let rows = await_printed(&mut running, |rows| rows.len() >= 20);
        assert!(rows.iter().all(|row| row["a"] == 10), "{joined_table}: {rows:?}");
    });
}
