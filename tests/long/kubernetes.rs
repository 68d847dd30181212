//! The Helm chart and the operator, with real pods. `faults` has the scenarios that take minutes.

mod faults;
mod recovery;

use ef_tests::kubernetes::KubernetesNode;
use ef_tests::numbered::{self, NumberFeeder};
use serde_json::{Value, json};
use std::time::Instant;

/// The chart's values for a small node, with the job `counts`.
fn values(coordinators: u32, job: Value) -> Value {
    let resources = json!({ "requests": { "cpu": "10m", "memory": "64Mi" } });
    json!({
        "coordinator": { "replicas": coordinators, "resources": resources },
        "worker": { "slots": 2, "memory": "256MiB", "resources": resources },
        "jobs": if job.is_null() { json!({}) } else { json!({ "counts": job }) },
    })
}

fn feed(node: &KubernetesNode, files: usize, rows_per_second: u64) -> NumberFeeder {
    NumberFeeder::start(&[node.shared_volume()], &node.shared_volume(), files, rows_per_second)
}

#[track_caller]
fn install(node: &KubernetesNode, values: &Value, feeder: &NumberFeeder) {
    let started = Instant::now();
    node.helm(values).unwrap_or_else(|error| panic!("{error}"));
    node.until("the first row", || feeder.published() > 0);
    eprintln!("from helm install to the first row: {:.0?}", started.elapsed());
}

fn jobs(node: &KubernetesNode) -> Vec<Value> {
    let mut listed = None;
    node.until("the list of jobs", || {
        listed =
            node.efctl(&["get", "jobs", "-o", "json"]).ok().and_then(|text| serde_json::from_str::<Value>(&text).ok());
        listed.is_some()
    });
    listed.and_then(|listed| listed.as_array().or(listed["jobs"].as_array()).cloned()).expect("a list")
}

/// Waits until the status of the StreamJob `counts` is up to date and has this reason for its condition `Applied`.
#[track_caller]
fn settled(node: &KubernetesNode, reason: &str) -> Value {
    let mut status = Value::Null;
    node.until(&format!("the condition {reason}"), || {
        let resource = node.get("streamjob/counts");
        status = resource["status"].clone();
        status["observedGeneration"] == resource["metadata"]["generation"]
            && status["conditions"][0]["reason"] == reason
    });
    status
}

/// Waits until rows that are written from now on have been published.
#[track_caller]
fn flows(node: &KubernetesNode, feeder: &NumberFeeder) {
    let written = feeder.written();
    node.until("more rows", || feeder.published() > written);
}

/// Checks that every row was counted once, and that no job has failed on the way.
#[track_caller]
fn finish(node: &KubernetesNode, mut feeder: NumberFeeder) {
    feeder.stop();
    node.until("all rows", || feeder.published() >= feeder.written());
    feeder.check();
    for job in jobs(node) {
        assert_eq!(job["restarts"], 0, "{:?}", node.efctl(&["events", job["id"].as_str().expect("an id")]));
    }
}

#[test]
fn chart_runs_a_job_without_a_manual_step_and_mistakes_leave_it_running() {
    let node = KubernetesNode::start();
    let (sql, feeder) = (numbered::sql("/state", ""), feed(&node, 4, 200));
    let good = values(1, json!({ "sql": sql, "parallelism": 2 }));
    install(&node, &good, &feeder);
    assert_eq!(settled(&node, "Applied")["state"], "RUNNING");

    let monitored = node.render_chart("monitoring.serviceMonitor=true,monitoring.caConfigMap=roots");
    for part in ["{name: \"roots\", key: ca.crt}", "serverName: ef.plant.svc", "--name=ef.plant.svc"] {
        assert!(monitored.contains(part), "{part} is not in\n{monitored}");
    }
    assert!(!monitored.contains("insecureSkipVerify"), "{monitored}");

    let mut typo = good.clone();
    typo["worker"]["slotz"] = 3.into();
    let error = node.helm(&typo).expect_err("a typo");
    assert!(error.contains("slotz") && error.contains("/worker"), "{error}");

    node.helm(&values(1, json!({ "sql": sql.replace("SELECT id, COUNT", "SELECT idd, COUNT") })))
        .expect("only Helm's checks");
    assert_eq!(settled(&node, "Refused")["state"], "RUNNING");
    let described = node.kubectl(&["describe", "streamjob/counts"]);
    assert!(described.contains("idd") && described.contains("line 6"), "{described}");

    node.kubectl(&["delete", "pod", "ef-worker-default-0"]);
    flows(&node, &feeder);
    finish(&node, feeder);
    node.kubectl(&["delete", "streamjob/counts", "--timeout=30s"]);
    node.until("the job's savepoint", || {
        node.efctl(&["get", "savepoints"]).is_ok_and(|list| list.contains("COMPLETED"))
    });
}
