//! OPC UA sources across damaged responses, long outages and wrong clocks, at a gateway and in a standalone binary.

use super::recovery::{assert_every_value_once, await_changes, start_counting};
use crate::full::opcua::job::{COLUMNS, COUNTER, CopyJob, format_job};
use ef_tests::fleet::jobs::await_sites;
use ef_tests::fleet::{TestFleet, clock};
use ef_tests::program;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::opcua::OpcUaServer;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use serde_json::json;
use std::path::Path;

const TOTALS: &str = "
SET 'execution.checkpointing.interval' = '200 ms';
CREATE TABLE tags (path STRING, `value` DOUBLE, `timestamp` TIMESTAMP_LTZ(3),
  WATERMARK FOR `timestamp` AS `timestamp` - INTERVAL '0.5' SECOND)
WITH ('connector' = 'opcua', 'url' = '${site:plc}', 'nodes' = 'nsu=urn:plant;s=${site:node}', 'browse' = 'Counters/*',
  'sampling.interval' = '0 ms', 'server.cert.pem' = '${secret:plc}', 'tier' = 'gateway');
CREATE TABLE totals WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'json') AS
SELECT SUM(`value`) AS weight, MAX(`value`) AS heaviest
FROM TUMBLE(TABLE tags, DESCRIPTOR(`timestamp`), INTERVAL '1' SECOND)
WHERE path IS NULL GROUP BY window_start, window_end;";

#[test]
fn mutated_responses_change_no_value() {
    let server = OpcUaServer::start();
    let mut job = start_counting(&server, server.noisy_address());

    server.control(json!({"mutateEvery": 12}));
    server.await_statistics(|statistics| statistics["mutations"].as_u64() >= Some(12));
    server.control(json!({"mutateEvery": 0}));
    assert_every_value_once(&server, &mut job);
}

#[test]
fn silent_link_ends_the_values_and_loses_none() {
    let server = OpcUaServer::start();
    server.write_values("Speed", [0]);
    let link = server.start_link();
    let mut job = CopyJob::start(&format!("{}, 'browse' = '**'", server.format_options(link.address())));
    job.await_rows(2);

    // Ten keep-alives take longer than the server lets keys live.
    server.await_statistics(|statistics| statistics["requests"]["Publish"].as_u64() > Some(13));
    assert_eq!(link.accepted(), 2, "one connection for discovery, and one for the session: {}", job.read_log());

    link.stall();
    server.write_values("Speed", [1, 2]);
    job.await_last(COUNTER, "BadNoCommunication");
    link.heal();
    assert_eq!(job.await_last("Speed", "2"), ["0", "BadNoCommunication", "1", "2"]);
    assert_eq!(job.await_last(COUNTER, "0"), ["0", "BadNoCommunication", "0"]);
}

#[test]
fn backlog_of_many_nodes_is_not_late() {
    const NODES: i64 = 120;

    let server = OpcUaServer::start();
    server.control(json!({"count": {"nodes": NODES}}));
    let columns = format!("{COLUMNS}, WATERMARK FOR `timestamp` AS `timestamp` - INTERVAL '0.2' SECOND");
    let sql = format_job(&columns, &format!("{}, 'browse' = 'Counters/*'", server.format_options(server.address())));
    let mut job = CopyJob::start_sql(sql.replace(
        "SELECT * FROM tags",
        "SELECT window_end AS `timestamp`, COUNT(*) FILTER (WHERE `value` >= 0) AS `value`, MIN(`value`) AS least
         FROM TUMBLE(TABLE tags, DESCRIPTOR(`timestamp`), INTERVAL '0.2' SECOND) GROUP BY window_start, window_end",
    ));
    server.await_subscription(COUNTER);

    job.kill();
    server.control(json!({"count": {"nodes": NODES, "intervalMs": 50}}));
    await_changes(&server, 40);
    let statistics = server.control(json!({"count": {"nodes": NODES}}));
    job.restart();

    // Negative values close the windows.
    job.await_condition(|job| {
        server.write_values(COUNTER, [-1, -2]);
        job.read_rows().iter().any(|window| window["least"] == -2.0)
    });
    let total: i64 = job.read_rows().iter().filter_map(|window| window["value"].as_i64()).sum();
    assert_eq!(total, NODES * (statistics["counter"].as_i64().expect("a counter") + 1));
    assert_eq!(statistics["largestRequest"], 100);
}

#[test]
fn each_time_column_has_one_clock() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let library = clock::build(work.path()).expect("the library compiles");
    let server = OpcUaServer::start_asyncua(clock::behind(&library, 3 * 86_400 + 3_600));

    let columns = format!(
        "{COLUMNS}, source_timestamp TIMESTAMP_LTZ(3), received TIMESTAMP_LTZ(3) METADATA FROM 'received-time',
         days_behind AS TIMESTAMPDIFF(DAY, `timestamp`, received)"
    );
    let mut job = CopyJob::start_sql(format_job(
        &columns,
        &format!("{}, 'browse' = '**'", server.format_options(server.address())),
    ));
    job.await_log("the clock of the OPC UA server differs");
    job.await_last("Old", "1");

    for row in job.read_rows() {
        assert_eq!(row["days_behind"], 3, "{row:?}");
        assert_eq!(row["source_timestamp"].to_string().contains("2020-01-01"), row["path"] == "Old", "{row:?}");
    }
}

/// The counter advances event time.
fn start_scale() -> OpcUaServer {
    let server = OpcUaServer::start();
    server.write_values("Weight", [0]);
    server.control(json!({"count": {"intervalMs": 200}}));
    server
}

/// Writes the weights 1 to 50, and restarts the job between them.
fn weigh_across_restarts(server: &OpcUaServer, mut restart: impl FnMut()) {
    server.await_subscription("Weight");
    for round in 0..5 {
        server.write_values("Weight", 10 * round + 1..=10 * round + 5);
        restart();
        server.write_values("Weight", 10 * round + 6..=10 * round + 10);

        let requests = server.read_statistics()["requests"]["Publish"].as_u64().map(|count| count + 6);
        server.await_statistics(|statistics| statistics["requests"]["Publish"].as_u64() > requests);
    }
}

#[track_caller]
fn assert_total_weight(work: &Path) {
    let read_windows = || objects(&directory(&work.join("totals")));
    wait::until(PATIENCE, || read_windows().iter().any(|window| window["heaviest"] == 50.0));
    assert_eq!(read_windows().iter().filter_map(|window| window["weight"].as_f64()).sum::<f64>(), 1_275.0);
}

#[test]
fn offline_gateway_delivers_exact_totals() {
    let server = start_scale();
    let mut fleet = TestFleet::start(seed(), &["north"]);
    fleet.sites[0].place.environment = vec![
        ("EDGEFLOW_LABELS".into(), format!("plc=opc.tcp://{};node=Weight", server.address())),
        ("EDGEFLOW_SECRET_PLC".into(), server.read_certificate()),
    ];
    fleet.sites[0].place.restart();
    let job = fleet.cloud.ctl.submit("weights", TOTALS, &[]);
    await_sites(&fleet, &job, 1);

    fleet.sites[0].link.cut();
    weigh_across_restarts(&server, || fleet.sites[0].place.restart());
    fleet.sites[0].link.heal();
    assert_total_weight(fleet.cloud.ctl.directory());
}

#[test]
fn standalone_binary_delivers_exact_totals_across_kills() {
    let server = start_scale();
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = TOTALS.replace("${site:plc}", "${plc}").replace("${site:node}", "Weight");
    program::build(work.path(), &sql.replace(", 'tier' = 'gateway'", ""), &[]);

    let variable = format!("plc=opc.tcp://{}", server.address());
    let start = || {
        let run = program::run(work.path(), &["--state-dir", "state", "-D", &variable]);
        run.env("EDGEFLOW_SECRET_PLC", server.read_certificate()).start().expect("it starts")
    };
    let mut running = Some(start());
    weigh_across_restarts(&server, || {
        drop(running.take());
        running = Some(start());
    });
    assert_total_weight(work.path());
}
