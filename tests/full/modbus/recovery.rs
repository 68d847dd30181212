//! Logged readings survive a crash and a change of the table, and what was not logged is reported.

use super::job::{NO_CHECKPOINTS, await_printed, count_status, declare_table, start_job};
use crate::full::device_input::stop_job;
use ef_tests::servers::modbus::{MockModbusDevice, MockModbusReply, ModbusTransport};
use ef_tests::wait;
use serde_json::json;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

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

#[test]
fn each_poll_is_a_row_or_counted_once_although_no_checkpoint_has_the_gaps() {
    const INTERVAL_MS: u128 = 20;
    // Each restart rounds its downtime, and begins a new schedule.
    const ROUNDED_POLLS: u128 = 10;

    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = requests.clone();
    let device = MockModbusDevice::start(ModbusTransport::Tcp, move |_| {
        let mut requests = recorded.lock().expect("no panic");
        requests.push(Instant::now());
        MockModbusReply::Registers(vec![requests.len() as u16])
    });
    let work = tempfile::tempdir().expect("a temporary directory");
    let table = declare_table("t", &device.url, &["number INT=holding:0:uint16"], &[]);
    let started_at = Instant::now();

    // Returns the job, and the time of a request after which it has stored a whole poll.
    let run_job = || {
        let number = requests.lock().expect("no panic").len() + 2;
        let mut running = start_job(work.path(), &format!("{NO_CHECKPOINTS} {table} SELECT * FROM t"));
        await_printed(&mut running, |rows| rows.iter().any(|row| row["number"].as_u64() > Some(number as u64)));
        (running, requests.lock().expect("no panic")[number - 1])
    };

    let (killed, first_at) = run_job();
    drop(killed);
    wait::lasting(Duration::from_secs(1));
    drop(run_job());
    let (running, last_at) = run_job();
    let (_, summary) = stop_job(running, work.path());

    let counts = [&summary["sources"][0]["rows"], &summary["lost_rows"]];
    let polls: u128 = counts.iter().map(|count| u128::from(count.as_u64().expect("a count"))).sum();
    assert!(polls + ROUNDED_POLLS >= (last_at - first_at).as_millis() / INTERVAL_MS, "{summary}");
    assert!(polls <= started_at.elapsed().as_millis() / INTERVAL_MS + ROUNDED_POLLS, "{summary}");
}
