//! The recovery procedures of `docs/operate/kubernetes.md`.

use super::faults::{all_ready, lose_volume};
use super::{feed, flows, install, jobs, settled, values};
use ef_tests::kubernetes::KubernetesNode;
use ef_tests::numbered;
use serde_json::{Value, json};

/// Deletes the namespace with all its volumes but the store, and creates it again with only the saved Secret.
fn lose_namespace(node: &KubernetesNode) {
    let secret = node.get("secret/ef-access");
    node.kubectl(&["delete", "namespace", "plant", "--timeout=200s"]);
    node.kubectl(&["patch", "pv", "shared", "--patch", r#"{"spec": {"claimRef": null}}"#]);

    node.kubectl(&["create", "namespace", "plant"]);
    let metadata = json!({ "name": "ef-access" });
    node.apply(&json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": secret["data"] }))
        .expect("a Secret");
}

#[test]
fn job_continues_exactly_after_a_lost_namespace_and_a_reinstallation() {
    let node = KubernetesNode::start();
    node.kubectl(&["create", "namespace", "plant"]);
    node.kubectl(&["config", "set-context", "--current", "--namespace=plant"]);
    let feeder = feed(&node, 4, 20);
    let job = json!({ "sql": format!("SET 'state.backend' = 'rocksdb';\n{}", numbered::sql("/state", "")) });
    let mut values = values(3, job.clone());
    values["worker"]["replicas"] = 1.into();
    values["worker"]["shutdownTimeoutSeconds"] = 2.into();
    install(&node, &values, &feeder);
    all_ready(&node);

    // The StreamJob exists before the restore, which the user learns of from the pods' logs.
    lose_namespace(&node);
    values["existingSecret"] = "ef-access".into();
    node.helm(&values).expect("an installation");
    node.until("the hint", || {
        node.try_kubectl(&["logs", "ef-coordinator-0"]).is_ok_and(|log| log.contains("coordinator.restore"))
    });
    values["coordinator"]["restore"] = true.into();
    node.helm(&values).expect("an upgrade");
    all_ready(&node);
    flows(&node, &feeder);

    // The StreamJob arrives after the restore, when the operator has pruned its job.
    lose_namespace(&node);
    values["jobs"] = json!({});
    values["coordinator"]["replicas"] = 1.into();
    node.helm(&values).expect("an installation");
    node.until("the pruned job", || jobs(&node).iter().all(|job| job["ended_at_ms"] != 0));
    values["jobs"] = json!({ "counts": job });
    values["coordinator"]["restore"] = false.into();
    node.helm(&values).expect("an upgrade");
    flows(&node, &feeder);

    // The cluster no longer has several coordinators, so it restores itself.
    lose_volume(&node, "ef-coordinator-0");
    flows(&node, &feeder);

    node.uninstall();
    node.helm(&values).expect("an installation");
    flows(&node, &feeder);
    assert_eq!(settled(&node, "Applied")["state"], "RUNNING");
    feeder.finish();
}

#[test]
fn upgrades_keep_the_size_of_a_scaled_pool_and_volumes_can_grow() {
    const POOL: &str = "statefulset/ef-worker-default";
    let node = KubernetesNode::start();
    let mut values = values(1, Value::Null);
    node.helm(&values).expect("an installation");

    values["worker"]["autoscaling"] = json!({ "enabled": true });
    node.helm(&values).expect("an upgrade");
    assert_eq!(node.get(POOL)["spec"]["replicas"], 2);

    node.kubectl(&["scale", POOL, "--replicas=3"]);
    values["worker"]["autoscaling"] = json!({ "external": true });
    node.helm(&values).expect("an upgrade");
    assert_eq!(node.get(POOL)["spec"]["replicas"], 3);

    node.kubectl(&["delete", POOL, "--cascade=orphan"]);
    values["worker"]["autoscaling"] = json!({});
    values["worker"]["replicas"] = 3.into();
    values["worker"]["storage"] = json!({ "size": "30Gi" });
    node.helm(&values).expect("an upgrade");
    all_ready(&node);
}
