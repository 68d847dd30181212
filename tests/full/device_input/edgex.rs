//! EdgeX events as `dtos/event.go` and `dtos/reading.go` of go-mod-core-contracts write them, in versions 3.1 to 4.0.3.

use super::job::{WebhookJob, assert_rows, await_rows, stop_job};
use serde_json::{Value, json};

/// Posts one event of the source `Temperature` for each array of readings, and returns the printed rows.
fn read_events(value_type: &str, events: &[Value]) -> String {
    let job =
        WebhookJob::new(&format!("deviceName STRING, resourceName STRING, `value` {value_type}"), "'format' = 'edgex'");
    let mut running = job.start(&[]);

    for readings in events {
        let event =
            json!({"apiVersion": "v3", "deviceName": "pump-1", "sourceName": "Temperature", "readings": readings});
        job.deliver_text(&json!({"payload": {"event": event}}).to_string());
    }

    await_rows(&mut running, events.iter().filter_map(Value::as_array).map(Vec::len).sum());
    stop_job(running, job.work.path()).0
}

#[test]
fn single_reading_of_an_optimized_event_is_named_after_its_source() {
    let unnamed = json!({"valueType": "Float64", "value": "9.550000e+01"});
    let named = json!({"resourceName": "Pressure", "valueType": "Float64", "value": "1.5"});

    let printed = read_events("DOUBLE", &[json!([unnamed]), json!([named]), json!([named, unnamed])]);

    let expected = json!([
        ["pump-1", "Temperature", 95.5],
        ["pump-1", "Pressure", 1.5],
        ["pump-1", "Pressure", 1.5],
        ["pump-1", null, 95.5]
    ]);
    assert_rows(&printed, &["deviceName", "resourceName", "value"], &expected);
}

#[test]
fn string_arrays_are_read_with_and_without_quotes() {
    let texts = ["[idle, run]", r#"["idle", "run"]"#, r#"["a, b"]"#, r#"[2" pipe, C:\new]"#, "[]"];

    let printed = read_events("ARRAY<STRING>", &texts.map(|text| json!([{"valueType": "StringArray", "value": text}])));

    let expected = json!([[["idle", "run"]], [["idle", "run"]], [["a, b"]], [["2\" pipe", "C:\\new"]], [[]]]);
    assert_rows(&printed, &["value"], &expected);
}

#[test]
fn arrays_of_another_kind_are_null() {
    let readings = json!([
        {"resourceName": "Valves", "valueType": "BoolArray", "value": "[true, false]"},
        {"resourceName": "Modes", "valueType": "StringArray", "value": "[idle, run]"},
        {"resourceName": "Levels", "valueType": "Float32Array", "value": "[1.500000e+00, -2.500000e+00]"},
    ]);

    let printed = read_events("ARRAY<DOUBLE>", &[readings]);

    assert_rows(
        &printed,
        &["resourceName", "value"],
        &json!([["Valves", null], ["Modes", null], ["Levels", [1.5, -2.5]]]),
    );
}
