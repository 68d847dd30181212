//! A server that has only secure channels, transfers no subscription of a closed session, or has small limits.

use crate::full::contract;
use crate::full::opcua::job::{CopyJob, summarize_rows};
use ef_tests::servers::opcua::Open62541Server;
use std::collections::BTreeMap;
use std::ops::Range;

fn start_job(server: &Open62541Server, tags: u32) -> CopyJob {
    server.control(&format!("tags {tags}"));
    server.write_values(0..1);
    CopyJob::start(&server.format_options(server.address()))
}

fn format_values(values: Range<i64>) -> Vec<String> {
    values.map(|value| value.to_string()).collect()
}

/// Waits until `tags` variables have the value `last`, and returns the rows of each variable.
#[track_caller]
fn await_tags(job: &mut CopyJob, tags: usize, last: i64) -> BTreeMap<String, Vec<String>> {
    job.await_condition(|job| job.read_rows().iter().filter(|row| row["value"] == last as f64).count() >= tags);

    let mut rows_by_path: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for row in job.read_rows() {
        let path = row["path"].as_str().expect("a path").to_string();
        let rows = summarize_rows(std::slice::from_ref(&row), &path);
        rows_by_path.entry(path).or_default().extend(rows);
    }
    // On a busy machine, a restart may last long enough to be marked.
    rows_by_path.values_mut().for_each(|rows| rows.retain(|row| row != "BadNoCommunication"));
    rows_by_path
}

#[test]
fn connector_keeps_the_contract_with_open62541() {
    contract::check_all_clauses(&contract::fixtures::open62541::list());
}

#[test]
fn stop_loses_no_change_with_and_without_security() {
    for is_secure in [0, 1] {
        let server = Open62541Server::start(&[("SECURE_ONLY", is_secure)]);
        let mut job = start_job(&server, 1);
        job.await_last("Tags/N0", "0");

        for round in 0..2 {
            job.stop();
            server.write_values(10 * round + 1..10 * round + 11);
            job.restart();
            assert_eq!(await_tags(&mut job, 1, 10 * round + 10)["Tags/N0"], format_values(0..10 * round + 11));
        }
        assert_eq!(server.control(""), serde_json::json!({"items": 1, "sessions": 1}));
    }
}

#[test]
fn refused_and_new_nodes_are_added_without_a_gap_for_the_others() {
    let server = Open62541Server::start(&[("ITEMS_MAX", 10), ("ITEMS_PER_SUBSCRIPTION_MAX", 15), ("QUEUE_MAX", 100)]);
    let mut job = start_job(&server, 20);
    job.await_log("The server has had capacity for 10 monitored items");
    job.await_log("has reduced 'queue.size', to 100");

    server.write_values(1..3);
    server.control("tags 21");
    server.write_values(3..4);
    server.control("allow 30");
    await_tags(&mut job, 21, 3);
    job.kill();
    server.write_values(4..6);
    job.restart();

    let tags = await_tags(&mut job, 21, 5);
    let count = |expected: &[&str]| tags.values().filter(|rows| *rows == expected).count();
    assert_eq!(count(&["0", "1", "2", "3", "4", "5"]), 10, "{tags:?}");
    assert_eq!(count(&["BadTooManyMonitoredItems", "3", "4", "5"]) + count(&["3", "4", "5"]), 11, "{tags:?}");
    assert_eq!(server.control("")["items"], 21);
}

#[test]
fn nodes_are_spread_over_subscriptions_and_requests_fit_into_small_messages() {
    const TAGS: usize = 700;
    let server = Open62541Server::start(&[("ITEMS_PER_SUBSCRIPTION_MAX", 150), ("SMALL_MESSAGES", 1)]);
    let mut job = start_job(&server, TAGS as u32);
    await_tags(&mut job, TAGS, 0);

    server.write_values(1..3);
    job.kill();
    server.write_values(3..5);
    job.restart();

    let tags = await_tags(&mut job, TAGS, 4);
    assert_eq!(tags.len(), TAGS);
    for (path, rows) in tags {
        assert_eq!(rows, format_values(0..5), "{path}");
    }
}
