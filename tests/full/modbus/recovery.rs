//! Logged readings survive a crash and a change of the table, and what was not logged is reported.

use super::job::{NO_CHECKPOINTS, await_printed, count_status, declare_table, start_job};
use crate::full::device_input::stop_job;
use ef_tests::servers::modbus::{MockModbusDevice, MockModbusReply, ModbusTransport};
use ef_tests::wait;
use serde_json::json;
use std::time::Duration;

#[test]
fn changed_columns_decode_the_readings_of_a_killed_job() {
    let device = MockModbusDevice::start(ModbusTransport::Tcp, |request| {
        MockModbusReply::Registers(
            (0..request.count).map(|offset| request.number as u16 + request.address + offset).collect(),
        )
    });
    let work = tempfile::tempdir().expect("a temporary directory");

    let table = declare_table("t", &device.url, &["a INT=holding:10:int16", "b INT=holding:11:int16"], &[]);
    let mut killed = start_job(work.path(), &format!("{NO_CHECKPOINTS} {table} SELECT * FROM t"));
    let logged = await_printed(&mut killed, |rows| rows.len() >= 5);
    drop(killed);
    wait::lasting(Duration::from_millis(100));

    let columns = ["a INT=holding:11:int16", "b INT=holding:12:int16"];
    let table = declare_table("t", &device.url, &columns, &[("fields.a.scale", "2")]);
    let mut resumed = start_job(work.path(), &format!("{NO_CHECKPOINTS} {table} SELECT * FROM t"));
    let rows = await_printed(&mut resumed, |rows| count_status(rows, "ok") > 0);

    for (number, row) in rows[..logged.len()].iter().enumerate() {
        assert_eq!(
            Some(row),
            json!({"unit": 1, "a": 2 * (number + 11), "b": null, "status": "not-polled"}).as_object()
        );
    }
    assert!(resumed.logged().contains("because the job did not run"), "{}", resumed.logged());
    let (_, summary) = stop_job(resumed, work.path());
    assert!(summary["lost_messages"].as_u64() >= Some(3), "{summary}");
}
