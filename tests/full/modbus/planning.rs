//! Tables that could give wrong values, and endpoints that a worker must not use, are refused.

use super::job::declare_table;
use ef_tests::EfctlRun;
use ef_tests::servers::modbus::{MockModbusDevice, MockModbusRequest, ModbusTransport};

#[track_caller]
fn assert_refused(table: &str, expected: &str) {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("job.sql"), format!("{table} SELECT * FROM t")).expect("it is writable");

    let done = EfctlRun::new(work.path(), &["explain", "job.sql"]).done();
    assert!(done.code != Some(0) && done.stderr.contains(expected), "{table}{}", done.stderr);
}

#[test]
fn ambiguous_or_narrow_columns_are_refused() {
    const BIG: (&str, &str) = ("byte-order", "big");

    for (column, option, expected) in [
        ("v INT=holding:0:int32", ("units", "1"), "'byte-order' is missing"),
        ("v INT=holding:0:int16", ("address.base", "1"), "has the address 0, expected 1 to 65536"),
        ("v INT=holding:65535:int32", BIG, "has the address 65535, expected 0 to 65534"),
        ("v SMALLINT=holding:0:uint16", BIG, "expected INT or DOUBLE"),
        ("v BIGINT=holding:0:uint64", BIG, "expected DECIMAL(20, 0)"),
        ("v DOUBLE=holding:0:int64", BIG, "expected BIGINT"),
        ("v FLOAT=holding:0:float64", BIG, "expected DOUBLE"),
        ("v INT=holding:0:int16", ("fields.v.scale", "0.1"), "expected DECIMAL(5, 1) or DOUBLE"),
        ("v BOOLEAN=coil:0", ("fields.v.scale", "2"), "is not a number"),
        ("v INT NOT NULL=holding:0:int16", BIG, "a failed read gives NULL"),
        ("v STRING=holding:0:string:126", BIG, "a value is never split"),
        ("v INT=holding:0", BIG, "found 'holding:0'"),
        ("v BOOLEAN=holding:0:bit:16", BIG, "found 'holding:0:bit:16'"),
        ("v BOOLEAN=coil:0", ("units", "1-3,2"), "found '1-3,2'"),
        ("v BOOLEAN=coil:0", ("units", "0"), "broadcast address"),
        ("v BOOLEAN=coil:0", ("url", "rtu:///dev/ttyUSB0?speed=9600"), "baud=19200"),
    ] {
        assert_refused(&declare_table("t", "rtu+tcp://meter", &[column], &[option]), expected);
    }

    let table = declare_table("t", "tcp://meter", &["v BOOLEAN=coil:0"], &[]);
    assert_refused(&table.replace("'address.base' = '0',", ""), "'address.base' is missing");
}

#[test]
fn forbidden_endpoints_are_not_opened() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let file = work.path().join("notes");
    std::fs::write(&file, "unchanged").expect("it is writable");
    let socket = MockModbusDevice::start(ModbusTransport::Tcp, MockModbusRequest::echo_addresses);
    let port = MockModbusDevice::start(ModbusTransport::Serial, MockModbusRequest::echo_addresses);

    for (url, denies_private, expected) in [
        (&format!("rtu://{}", file.display()), "0", "the path is not a terminal"),
        (&socket.url, "1", "this worker is not allowed to connect to"),
        (&port.url, "1", "this worker is not allowed to use serial ports"),
    ] {
        let sql = declare_table("t", url, &["v INT=holding:0:int16"], &[]) + "SELECT * FROM t";
        let done = EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_DENY_PRIVATE_ADDRESSES", denies_private).done();
        assert!(done.code != Some(0) && done.stderr.contains(expected), "{done:?}");
    }

    assert!(socket.list_requests().is_empty() && port.list_requests().is_empty());
    assert_eq!(std::fs::read_to_string(file).expect("it exists"), "unchanged");
}
