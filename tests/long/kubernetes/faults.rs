//! Upgrades and lost pods, a killed operator, and autoscaling.

use super::{feed, finish, flows, install, jobs, settled, values};
use ef_tests::kubernetes::{KubernetesNode, NODE_ADDRESS};
use ef_tests::numbered;
use ef_tests::wait;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::time::{Duration, Instant};

const SETS: [&str; 2] = ["statefulset/ef-coordinator", "statefulset/ef-worker-default"];

#[track_caller]
pub fn all_ready(node: &KubernetesNode) {
    node.until("all pods", || {
        SETS.map(|set| node.get(set)).iter().all(|set| {
            let (status, replicas) = (&set["status"], &set["spec"]["replicas"]);
            let is_current = status["observedGeneration"] == set["metadata"]["generation"];
            is_current
                && ["replicas", "availableReplicas", "updatedReplicas"].iter().all(|count| status[count] == *replicas)
        })
    });
}

/// Deletes a pod, and lets its StatefulSet create it again with an empty volume.
pub fn lose_volume(node: &KubernetesNode, pod: &str) {
    let claim = format!("data-{pod}");
    let lost = node.volume(&claim);
    node.kubectl(&["delete", "pvc", &claim, "--wait=false"]);
    node.kubectl(&["delete", "pod", pod]);
    node.until("a new volume", || {
        node.get(&format!("pvc/{claim}"))["status"]["phase"] == "Bound" && node.volume(&claim) != lost
    });
}

#[test]
fn upgrade_deleted_pods_and_lost_volumes_restart_no_job() {
    let node = KubernetesNode::start();
    let feeder = feed(&node, 4, 200);
    let sql = format!("SET 'state.backend' = 'rocksdb';\n{}", numbered::sql("/state", ""));
    let mut values = values(3, json!({ "sql": sql, "parallelism": 2 }));
    install(&node, &values, &feeder);
    all_ready(&node);

    values["logFormat"] = "json".into();
    node.helm(&values).expect("an upgrade");
    all_ready(&node);
    flows(&node, &feeder);
    for pod in ["coordinator-0", "coordinator-1", "coordinator-2", "worker-default-0", "worker-default-1"] {
        node.kubectl(&["delete", "pod", &format!("ef-{pod}")]);
        all_ready(&node);
        flows(&node, &feeder);
    }
    for pod in ["ef-worker-default-0", "ef-coordinator-0"] {
        lose_volume(&node, pod);
        all_ready(&node);
        flows(&node, &feeder);
    }
    node.until("three voters", || {
        node.efctl(&["get", "coordinators"])
            .is_ok_and(|listed| listed.matches("READY").count() == 3 && !listed.contains("LEARNER"))
    });
    assert_eq!(jobs(&node).len(), 1);
    finish(&node, feeder);
}

fn is_active(job: &Value) -> bool {
    job["ended_at_ms"] == 0
}

#[test]
fn operator_killed_at_each_step_never_runs_a_job_twice() {
    let node = KubernetesNode::start();
    let (sql, feeder) = (numbered::sql("/state", ""), feed(&node, 4, 200));
    let mut values = values(1, Value::Null);
    node.helm(&values).expect("an installation");
    all_ready(&node);
    let kill_operator =
        || node.kubectl(&["delete", "pod", "--force", "--selector=app.kubernetes.io/component=operator"]);
    // Kills the operator once it has seen the change, which is in the middle of any change that takes several steps.
    let step = |spec: Value, reason: &str| {
        let resource = json!({ "apiVersion": "edgeflow.io/v1", "kind": "StreamJob", "metadata": { "name": "counts" }, "spec": spec });
        node.apply(&resource).unwrap_or_else(|error| panic!("{error}"));
        let is_seen = |resource: Value| resource["status"]["observedGeneration"] == resource["metadata"]["generation"];
        assert!(wait::until(wait::PATIENCE, || is_seen(node.get("streamjob/counts"))), "{}", node.report());
        kill_operator();
        let status = settled(&node, reason);
        assert!(jobs(&node).iter().filter(|job| is_active(job)).count() <= 1, "{}", node.report());
        status
    };
    let first = step(json!({ "sql": sql }), "Applied");
    let changed = sql.replace("'1 s'", "'900 ms'");
    let status = step(json!({ "sql": changed, "parallelism": 2 }), "Applied");
    assert_eq!(
        (&status["jobId"], &status["revision"], &status["parallelism"]),
        (&first["jobId"], &2.into(), &2.into())
    );
    assert_eq!(step(json!({ "sql": "SELEC 1" }), "Refused")["state"], "RUNNING");
    flows(&node, &feeder);
    assert_eq!(step(json!({ "sql": changed, "state": "suspended" }), "Applied")["state"], "SUSPENDED");
    let resumed = step(json!({ "sql": changed }), "Applied");
    assert!(resumed["state"] == "RUNNING" && jobs(&node).len() == 2, "{resumed}");
    finish(&node, feeder);

    // A resource that is created again while no operator runs is another job only with `ignoreStateOf`.
    values["operator"] = json!({ "enabled": false });
    node.helm(&values).expect("an upgrade");
    node.until("no operator", || !node.kubectl(&["get", "pods"]).contains("operator"));
    node.kubectl(&["delete", "streamjob/counts", "--timeout=30s"]);
    let other = json!({ "sql": sql.replace("/state/out", "/state/again"), "ignoreStateOf": resumed["jobId"] });
    (values["operator"], values["jobs"]) = (json!({}), json!({ "counts": other }));
    node.helm(&values).expect("an upgrade");
    let again = settled(&node, "Applied");
    let described =
        node.efctl(&["describe", "job", again["jobId"].as_str().expect("an id"), "-o", "json"]).expect("a job");
    assert!(again["jobId"] != resumed["jobId"] && described.contains(r#""restored_from": """#), "{described}");

    node.kubectl(&["delete", "streamjob/counts", "--timeout=30s"]);
    kill_operator();
    node.until("no active job", || !jobs(&node).iter().any(is_active));
    assert_eq!(jobs(&node).len(), 3);
}

/// Starts an HTTP server for the pods that takes 200 ms for each request, and returns its URL.
fn slow_server(node: &KubernetesNode) -> String {
    let listener = node.listen();
    let url = format!("http://{NODE_ADDRESS}:{}/", listener.local_addr().expect("bound").port());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut request = BufReader::new(&stream);
            let headers = request.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let length =
                headers.filter_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok()).last();
            let _ = request.read_exact(&mut vec![0; length.unwrap_or(0)]);
            wait::nap(Duration::from_millis(200));
            let _ = (&stream).write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n");
        }
    });
    url
}

#[test]
fn job_and_pods_follow_an_eightfold_load_but_not_a_slow_sink() {
    const BASE: u64 = 120;
    let node = KubernetesNode::start();
    let feeder = feed(&node, 256, BASE);
    let autoscale =
        "SET 'autoscale' = 'on'; SET 'autoscale.target-lag' = '15 s'; SET 'autoscale.scale-down-delay' = '20 s';";
    let mut values = values(1, json!({ "sql": format!("{autoscale}\n{}", numbered::sql("/state", "")) }));
    // A subtask reads at most 200 rows a second, however many cores this machine has. The real work adds little to that.
    values["env"] = json!([{ "name": "EDGEFLOW_TEST_ROW_MICROS", "value": "5000" }]);
    values["worker"]["slots"] = 4.into();
    values["worker"]["autoscaling"] = json!({ "enabled": true, "maxReplicas": 5, "scaleDownDelaySeconds": 15 });
    feeder.set_rate(10);
    install(&node, &values, &feeder);
    feeder.set_rate(BASE);
    wait::lasting(Duration::from_secs(25));
    let rescales = || node.efctl(&["events", "counts"]).expect("events").matches("AUTOSCALE").count();
    let pods = || node.get(SETS[1])["status"]["replicas"].as_u64().unwrap_or(0);
    assert_eq!((rescales(), pods()), (0, 1), "{:?}", node.efctl(&["events", "counts"]));

    let (started, lag) = (Instant::now(), || (feeder.written() - feeder.published()) / (8 * BASE));
    feeder.set_rate(8 * BASE);
    // The lag stays under its target if the second pod starts quickly.
    node.until("a second pod", || pods() >= 2);
    node.until("a lag under the target", || lag() < 15);
    eprintln!("the lag was back under its target after {:.0?}, with {} pods", started.elapsed(), pods());
    node.until("no lag", || lag() < 4);
    let up = rescales();
    assert!((1..=3).contains(&up) && pods() >= 2, "{:?}", node.efctl(&["events", "counts"]));

    feeder.set_rate(BASE);
    node.until("one pod", || {
        pods() == 1 && node.efctl(&["get", "workers"]).is_ok_and(|listed| listed.lines().count() == 2)
    });
    eprintln!("{}", node.efctl(&["events", "counts"]).expect("events"));
    assert!((1..=3).contains(&(rescales() - up)));
    finish(&node, feeder);

    let sql = format!(
        "{autoscale}
        CREATE TABLE numbers (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
        CREATE TABLE hook (id BIGINT) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json', 'sink.batch.max-rows' = '1');
        INSERT INTO hook SELECT id FROM numbers;",
        slow_server(&node)
    );
    values["jobs"] = json!({ "slow": { "sql": sql } });
    node.helm(&values).expect("an upgrade");
    node.until("the reason", || {
        node.efctl(&["why", "slow"]).unwrap_or_else(|output| output).contains("does not scale")
    });
    eprintln!("{}", node.efctl(&["why", "slow"]).unwrap_or_else(|output| output));
    assert!(!node.efctl(&["events", "slow"]).expect("events").contains("AUTOSCALE"));
}
