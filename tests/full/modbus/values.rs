//! Values equal those of independent readers, and requests have only the declared addresses.

use super::job::{check_concurrently, count_status, declare_table, read_table};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::servers::executables;
use ef_tests::servers::modbus::{
    MockModbusDevice, MockModbusReply, MockModbusRequest, ModbusTransport, PymodbusServer,
};
use serde_json::{Value, json};
use std::process::Command;

/// The values that mbpoll reads, in the form of `PymodbusServer::list_values`.
fn read_with_mbpoll(port: u16) -> Vec<Value> {
    let mut values = Vec::new();
    for (arguments, count, register, order) in [
        ("-t 0 -r 1", 19, "coil:N", "big"),
        ("-t 1 -r 1", 19, "discrete:N", "big"),
        ("-t 3 -r 0", 16, "input:N:uint16", "swapped"),
        ("-t 4:int -r 8 -B", 4, "holding:N:int32", "big"),
        ("-t 3:int -r 8", 4, "input:N:int32", "swapped"),
        ("-t 4:float -r 0 -B", 2, "holding:N:float32", "big"),
        ("-t 4:float -r 4", 2, "holding:N:float32", "swapped"),
    ] {
        let mut mbpoll = Command::new(executables::find("mbpoll", "mbpoll").required());
        mbpoll.args(format!("-1 -0 -o 10 -p {port} -c {count} {arguments} 127.0.0.1").split(' '));
        let printed = String::from_utf8(mbpoll.output().expect("mbpoll starts").stdout).expect("UTF-8");
        let lines: Vec<_> = printed.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]:")).collect();
        assert_eq!(lines.len(), count, "{printed}");

        for (address, text) in lines {
            let number: Value = text.split_whitespace().next().and_then(|word| word.parse().ok()).expect("a number");
            let (ty, value) = match register.rsplit(':').next() {
                Some("N") => ("BOOLEAN", json!(number == 1)),
                Some("float32") => ("FLOAT", number),
                _ => ("INT", number),
            };
            values
                .push(json!({"type": ty, "register": register.replace('N', address), "order": order, "value": value}));
        }
    }
    values
}

#[test]
fn values_equal_those_of_mbpoll_and_pymodbus_on_every_transport() {
    let server = PymodbusServer::start();
    let values = [server.list_values(), read_with_mbpoll(server.tcp_port())].concat();

    let order_keys: Vec<String> = (0..values.len()).map(|index| format!("fields.c{index}.byte-order")).collect();
    let mut columns = Vec::new();
    let mut options = vec![("request.timeout", "500 ms"), ("scan.interval", "1 s")];
    for (index, value) in values.iter().enumerate() {
        let [ty, register, order] = ["type", "register", "order"].map(|key| value[key].as_str().expect("a string"));
        columns.push(format!("c{index} {ty}={register}"));
        options.push((order_keys[index].as_str(), order));
    }

    check_concurrently(ModbusTransport::ALL, |transport| {
        let table = declare_table("t", &server.format_url(transport), &columns, &options);
        let rows = read_table(&table, |rows| count_status(rows, "ok") > 0);

        let row = rows.iter().find(|row| row["status"] == "ok").expect("it was awaited");
        for (index, value) in values.iter().enumerate() {
            assert_eq!(row[&format!("c{index}")], value["value"], "{transport:?}: {value}");
        }
    });
}

#[test]
fn scales_are_exact_and_a_broken_string_is_null() {
    let registers = vec![3, 0xffff, 0xffff, 0xfffe, 0x6261, 0x2063, 0xff00];
    let device = MockModbusDevice::start(ModbusTransport::Tcp, move |_| MockModbusReply::Registers(registers.clone()));
    let columns = [
        "tenths DOUBLE=holding:0:int16",
        "exact DECIMAL(9, 3)=holding:1:uint16",
        "negated INT=holding:1:uint16",
        "wide BIGINT=holding:1:int48",
        "low BOOLEAN=holding:3:bit:0",
        "high BOOLEAN=holding:3:bit:15",
        "name STRING=holding:4:string:3",
        "broken STRING=holding:1:string:1",
    ];
    let options = [
        ("byte-order", "big"),
        ("fields.tenths.scale", "0.1"),
        ("fields.exact.scale", "0.01"),
        ("fields.negated.scale", "-10"),
        ("fields.name.byte-order", "BADC"),
    ];

    let rows = read_table(&declare_table("t", &device.url, &columns, &options), |rows| !rows.is_empty());

    let expected = json!({"unit": 1, "tenths": 0.3, "exact": 655.35, "negated": -655_350, "wide": -2, "low": false,
        "high": true, "name": "abc", "broken": null, "status": "invalid-string"});
    assert_eq!(Some(&rows[0]), expected.as_object());
}

#[test]
fn only_adjacent_addresses_merge_and_no_value_is_split() {
    let device = MockModbusDevice::start(ModbusTransport::Tcp, MockModbusRequest::echo_addresses);
    let columns = [
        "a INT=holding:1:int16",
        "b INT=holding:2:int32",
        "c INT=holding:4:int32",
        "d INT=holding:7:int16",
        "e INT=input:8:int16",
        "f INT=input:0x10000:uint16",
    ];
    let options = [("address.base", "1"), ("byte-order", "big"), ("request.max-registers", "4")];

    let rows = read_table(&declare_table("t", &device.url, &columns, &options), |rows| !rows.is_empty());

    let expected =
        json!({"unit": 1, "a": 0, "b": 0x1_0002, "c": 0x3_0004, "d": 6, "e": 7, "f": 65_535, "status": "ok"});
    assert_eq!(Some(&rows[0]), expected.as_object());
    let requests: Vec<_> = device.list_requests().iter().map(|it| (it.function, it.address, it.count)).collect();
    assert_eq!(requests[..5], [(3, 0, 3), (3, 3, 2), (3, 6, 1), (4, 7, 1), (4, 65_535, 1)]);
}
