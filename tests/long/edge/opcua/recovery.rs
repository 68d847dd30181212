//! Every change is delivered once across crashes and outages, or the gap is reported.

use crate::full::opcua::job::{COUNTER, CopyJob, summarize_rows};
use ef_tests::proxy::ProxyDirection;
use ef_tests::servers::opcua::OpcUaServer;
use serde_json::json;
use std::net::SocketAddr;

pub fn start_counting(server: &OpcUaServer, address: SocketAddr) -> CopyJob {
    let mut job =
        CopyJob::start(&format!("{}, 'browse' = '{COUNTER}', 'queue.size' = '5000'", server.format_options(address)));
    job.await_last(COUNTER, "0");
    server.control(json!({"count": {"intervalMs": 50}}));
    job
}

#[track_caller]
pub fn assert_every_value_once(server: &OpcUaServer, job: &mut CopyJob) {
    let last = server.control(json!({"count": {}}))["counter"].as_i64().expect("a counter");
    let mut rows = job.await_last(COUNTER, &last.to_string());
    // On a busy machine, an interruption may last long enough to be marked.
    rows.retain(|row| row != "BadNoCommunication");
    assert_eq!(rows, Vec::from_iter((0..=last).map(|value| value.to_string())));
}

/// Returns the counter's value after further changes.
pub fn await_changes(server: &OpcUaServer, changes: i64) -> i64 {
    let target = server.read_statistics()["counter"].as_i64().expect("a counter") + changes;
    server.await_statistics(|statistics| statistics["counter"].as_i64() >= Some(target));
    target
}

#[track_caller]
fn await_catching_up(server: &OpcUaServer, job: &mut CopyJob) {
    let value = await_changes(server, 1).to_string();
    job.await_condition(|job| summarize_rows(&job.read_rows(), COUNTER).contains(&value));
}

/// Each round kills the job, and cuts its link while messages or acknowledgements are in flight.
#[test]
fn counter_has_every_value_once_across_twenty_kills_and_link_cuts() {
    let server = OpcUaServer::start();
    let link = server.start_link();
    let mut job = start_counting(&server, link.address());

    for round in 0..20 {
        link.silence([ProxyDirection::ToClient, ProxyDirection::ToServer][round % 2]);
        await_changes(&server, 6);
        link.cut();
        link.heal();
        await_catching_up(&server, &mut job);

        job.restart();
        await_catching_up(&server, &mut job);
    }
    assert_eq!(server.read_statistics()["sessions"], 1, "the session is reused");

    // Without its ticket, as after the session's timeout, the job needs a transfer from the old session.
    job.kill();
    let state = job.work.path().join("state");
    assert!(std::process::Command::new("find").arg(state).args(["-name", "session.json", "-delete"]).status().is_ok());
    job.restart();
    await_catching_up(&server, &mut job);

    job.stop();
    job.restart();
    assert_every_value_once(&server, &mut job);
    let requests = &server.read_statistics()["requests"];
    assert!(requests["CreateSubscription"] == 1 && requests["CreateSession"] == 2, "{requests}");
    assert!(requests["Write"].is_null() && requests["Call"].is_null(), "{requests}");
}

#[test]
fn overflow_and_restart_of_the_server_are_reported_as_gaps() {
    let mut server = OpcUaServer::start();
    server.write_values("Speed", [0]);
    let options =
        format!("{}, 'browse' = 'Speed,{COUNTER}', 'queue.size' = '5'", server.format_options(server.address()));
    let mut job = CopyJob::start(&options);
    job.await_last("Speed", "0");

    job.kill();
    server.write_values("Speed", 1..=20);
    job.restart();
    assert_eq!(job.await_last("Speed", "20"), ["0", "BadDataLost", "16", "17", "18", "19", "20"]);
    job.await_log("has overflowed, so changes may be missing");
    assert!(job.stop().contains("lost"));

    // The node returns later than its server, and with another namespace index.
    server.restart();
    job.restart();
    job.await_log("has not kept the subscription");
    job.await_log("\"Speed\" (no variable matches)");
    server.write_values("Speed", [21]);
    assert_eq!(job.await_last("Speed", "21")[7..], ["BadDataLost", "21"]);

    let mut speeds = job.read_rows().into_iter().filter(|row| row["path"] == "Speed");
    assert!(speeds.all(|row| row["node_id"] == "nsu=urn:plant;s=Speed"));
}

#[test]
fn rows_resume_when_asyncua_is_silent_after_a_transfer() {
    let server = OpcUaServer::start_asyncua(vec![("SILENT_AFTER_TRANSFER".into(), "1".into())]);
    let mut job = CopyJob::start(&format!("{}, 'browse' = 'Counters/*'", server.format_options(server.address())));
    job.await_rows(3);

    job.restart();
    job.await_log("has stopped publishing, so changes may be missing");
    job.await_condition(|job| {
        summarize_rows(&job.read_rows(), COUNTER).iter().skip_while(|row| *row != "BadDataLost").count() > 3
    });

    let values: Vec<_> = job.read_rows().iter().map(|row| row["value"].as_f64()).collect();
    for pair in values.windows(2) {
        assert!(pair[0].zip(pair[1]).is_none_or(|(earlier, later)| later == earlier + 1.0), "{values:?}");
    }
}
