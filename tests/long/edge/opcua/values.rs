//! The selection of nodes, and the values, statuses and times of their rows.

use crate::full::opcua::job::{COLUMNS, CopyJob, format_job};
use ef_tests::servers::opcua::OpcUaServer;
use serde_json::json;

fn format_plain_options(server: &OpcUaServer, selection: &str) -> String {
    let address = server.address();
    format!(
        "'connector' = 'opcua', 'url' = 'opc.tcp://{address}', 'security' = 'none', 'sampling.interval' = '0 ms',
         {selection}"
    )
}

#[test]
fn nodes_are_found_and_their_values_converted() {
    let server = OpcUaServer::start();
    check_browsing(&server);
    check_statuses_and_deadband(&server);
    check_large_arrays(&server);

    CopyJob::start(&format_plain_options(&server, "'browse' = 'Typo/*'")).await_log("no node can be read: \"Typo/*\"");
}

/// Both folders need a continuation point, of which the server has one.
fn check_browsing(server: &OpcUaServer) {
    let writes =
        (0..1_020).map(|number| json!({"path": format!("Plant/L{}/T{number}", number % 2), "values": [number]}));
    server.control(json!({"write": Vec::from_iter(writes)}));
    server.control(json!({"link": ["Plant/L0", "Plant"]}));

    let selection = "'browse' = 'Plant/**/T*18, Plant/*/T101*', 'nodes' = 'nsu=urn:plant;s=Plant/L0/T18, ns=1;s=Typo'";
    let mut job = CopyJob::start(&format_plain_options(server, selection));
    job.await_log("\"ns=1;s=Typo\" (BadNodeIdUnknown)");
    let rows = job.await_rows(22);

    let mut values: Vec<i64> = rows.iter().filter_map(|row| Some(row["value"].as_f64()? as i64)).collect();
    values.sort();
    assert_eq!(
        values,
        Vec::from_iter((0..1_020).filter(|number| number % 100 == 18 || *number == 101 || *number >= 1_010))
    );
    assert!(rows.iter().any(|row| row["node_id"] == "ns=1;s=Typo" && row["status"] == "BadNodeIdUnknown"));
}

fn check_statuses_and_deadband(server: &OpcUaServer) {
    server.write_values("Tank/Level", [10]);
    server.control(json!({"write": [{"path": "Tank/Product", "type": "String", "values": ["12"]}]}));
    let mut job = CopyJob::start(&format_plain_options(server, "'browse' = 'Tank/*', 'deadband' = '5'"));
    job.await_last("Tank/Product", "Good");

    server.write_values("Tank/Level", [11, 20]);
    job.await_last("Tank/Level", "20");
    server.control(json!({"write": [{"path": "Tank/Level", "values": [20], "status": "BadSensorFailure"}]}));
    job.await_last("Tank/Level", "BadSensorFailure");
    server.control(json!({"write": [{"path": "Tank/Level", "values": [21], "status": "UncertainSubNormal"}]}));

    assert_eq!(job.await_last("Tank/Level", "21"), ["10", "20", "BadSensorFailure", "21"]);
    let log = job.stop();
    assert!(log.contains("cannot hold its String value"), "{log}");
}

/// Together they exceed the library's default of five chunks.
fn check_large_arrays(server: &OpcUaServer) {
    let samples = json!(Vec::from_iter((0..8_192).map(|number| f64::from(number) / 8.0)));
    let writes = (0..6).map(|number| json!({"path": format!("Waves/W{number}"), "values": [samples]}));
    server.control(json!({"write": Vec::from_iter(writes)}));

    let options = format!("{}, 'browse' = 'Waves/*'", server.format_options(server.address()));
    let mut job = CopyJob::start_sql(format_job(&COLUMNS.replace("DOUBLE", "ARRAY<DOUBLE>"), &options));
    assert!(job.await_rows(6).iter().all(|row| row["value"] == samples));
}
