//! Damaged responses, a serial port that is in use, and a full log.

use crate::full::modbus::job::{
    NO_CHECKPOINTS, await_printed, check_concurrently, count_status, declare_table, read_table, start_job,
};
use ef_tests::servers::modbus::{MockModbusDevice, MockModbusReply, MockModbusRequest, ModbusTransport};
use ef_tests::wait::{self, PATIENCE};

const COLUMN: &str = "a INT=holding:10:uint16";

/// Responses with the value 666, none of which a client may accept.
fn mutate_response(request: &MockModbusRequest) -> Vec<Vec<u8>> {
    let mut mutants = vec![
        request.encode_response(&[]),
        request.encode_response(&[666, 666]),
        MockModbusRequest { unit: 2, ..*request }.encode_response(&[666]),
        MockModbusRequest { function: 4, ..*request }.encode_response(&[666]),
        MockModbusRequest { function: 0x2b, ..*request }.encode_response(&[666]),
        vec![0xff; 600],
    ];

    // Modbus TCP has no checksum for the value itself.
    let frame = request.encode_response(&[666]);
    let checked_bytes = if request.transaction.is_some() { frame.len() - 2 } else { frame.len() };
    for index in 0..checked_bytes {
        mutants.push(frame[..frame.len() - 1 - index].to_vec());
        for mask in [0x01, 0x80] {
            let mut mutant = frame.clone();
            mutant[index] ^= mask;
            mutants.push(mutant);
        }
    }
    mutants
}

#[test]
fn mutated_responses_give_no_values() {
    check_concurrently(ModbusTransport::ALL, |transport| {
        let device =
            MockModbusDevice::start(transport, |request| match mutate_response(request).get(request.number / 2) {
                Some(mutant) if request.number % 2 == 1 => MockModbusReply::Bytes(mutant.clone()),
                Some(_) => MockModbusReply::Registers(vec![1]),
                None => MockModbusReply::Registers(vec![2]),
            });

        let options = [("request.timeout", "30 ms"), ("scan.interval", "10 ms")];
        let table = declare_table("t", &device.url, &[COLUMN], &options);
        let rows = read_table(&table, |rows| rows.iter().any(|row| row["a"] == 2));

        for row in &rows {
            let is_valid = if row["status"] == "ok" { row["a"] == 1 || row["a"] == 2 } else { row["a"].is_null() };
            assert!(is_valid, "{transport:?}: {row:?}");
        }
    });
}

#[test]
fn second_process_does_not_use_a_serial_port() {
    let device = MockModbusDevice::start(ModbusTransport::Serial, MockModbusRequest::echo_addresses);
    let sql = declare_table("t", &device.url, &[COLUMN], &[("request.timeout", "100 ms")]) + "SELECT * FROM t";
    let first_work = tempfile::tempdir().expect("a temporary directory");
    let second_work = tempfile::tempdir().expect("a temporary directory");

    let mut first = start_job(first_work.path(), &sql);
    await_printed(&mut first, |rows| count_status(rows, "ok") > 0);
    let mut second = start_job(second_work.path(), &sql);
    await_printed(&mut second, |rows| count_status(rows, "unreachable") > 1);
    assert!(second.logged().contains("another process uses the serial port"), "{}", second.logged());

    drop(first);
    await_printed(&mut second, |rows| count_status(rows, "ok") > 0);
}

#[test]
fn full_log_is_reported_and_freed_by_checkpoints() {
    let device = MockModbusDevice::start(ModbusTransport::Tcp, MockModbusRequest::echo_addresses);
    let columns: Vec<String> =
        (0..100).map(|index| format!("c{index} ARRAY<INT>=input:{}:array:125", index * 125)).collect();
    let table =
        declare_table("t", &device.url, &columns, &[("ingest.log.max-size", "1 mb"), ("scan.interval", "10 ms")]);
    let work = tempfile::tempdir().expect("a temporary directory");

    let mut running = start_job(work.path(), &format!("{NO_CHECKPOINTS} {table} SELECT status FROM t"));
    let is_reported = wait::until(PATIENCE, || running.logged().contains("readings were not stored"));
    assert!(is_reported, "{}", running.logged());

    // The log holds 40 readings.
    await_printed(&mut running, |rows| rows.len() > 45);
}
