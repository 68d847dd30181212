//! A cluster on separate hosts (network namespaces): despite any network fault, every row counts once and the job
//! resumes when the network is healed.

use ef_tests::cluster::{ClusterProcessId, TestClusterOptions};
use ef_tests::netns::NamespaceNetwork;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload_fixture::WorkloadFixture;
use std::time::Duration;

/// Indexes of the simulated hosts, named after the process that runs on each.
const COORDINATOR: usize = 0;
const W1: usize = 1;
const W2: usize = 2;

fn options(net: &NamespaceNetwork) -> TestClusterOptions {
    let mut options = TestClusterOptions::workers(2);
    options.host = net.host(COORDINATOR);
    options.workers[0].host = net.host(W1);
    options.workers[1].host = net.host(W2);
    options
}

fn net() -> NamespaceNetwork {
    NamespaceNetwork::new(3).required()
}

#[test]
fn job_survives_every_kind_of_broken_network() {
    let net = net();
    let seed = seed();
    // Four subtasks span both workers, which have two slots each.
    let mut following = WorkloadFixture::start(seed, options(&net), 4);
    following.feed(4);
    type Break = fn(&NamespaceNetwork);
    let breaks: [(&str, Break); 6] = [
        ("workers cut from each other", |net| net.cut(W1, W2)),
        ("worker hears the other and is not heard", |net| net.cut_one_way(W1, W2)),
        ("worker cut from the coordinator", |net| net.cut(W1, COORDINATOR)),
        ("worker hears the coordinator and is not heard", |net| net.cut_one_way(W2, COORDINATOR)),
        ("a fifth of all packets between workers lost", |net| net.lose(W1, W2, 20)),
        ("connections between workers reset", |net| net.reset(W1, W2)),
    ];
    for (what, break_it) in breaks {
        println!("EDGEFLOW_SEED={seed}: {what}");
        break_it(&net);
        following.feeder.feed(4);
        // Keep the network broken for longer than the heartbeat timeout, so that the cluster has time to detect the fault.
        wait::lasting(Duration::from_secs(4));
        net.heal_all();
        following.feed(4);
        // Wait until the job is running: a connection that the fault broke may have timed out, and restarted the job,
        // after its rows arrived.
        following.cluster.wait_state(&following.id, "RUNNING", wait::PATIENCE);
        following.feed(4);
    }
    following.finish();
}

#[test]
fn job_fails_over_from_worker_that_coordinator_cannot_reach() {
    let net = net();
    let seed = seed();
    let mut following = WorkloadFixture::start(seed, options(&net), 2);
    following.feed(4);
    let placed = following.placement();
    let runs = |id: &str| placed.iter().any(|(_, workers)| workers.iter().any(|worker| worker == id));
    let (lost, lost_id, other_id) = if runs("w1") { (W1, "w1", "w2") } else { (W2, "w2", "w1") };
    // The worker still reaches the other worker and the files, but not the coordinator.
    net.cut(lost, COORDINATOR);
    following.feed(4);
    let placed = following.placement();
    assert!(placed.iter().all(|(_, workers)| workers.iter().all(|worker| worker == other_id)), "{placed:?}");
    let listed = following.cluster.workers_listed().expect("the coordinator answers");
    assert!(listed.iter().any(|row| row["id"] == lost_id && row["state"] == "LOST"), "{listed:?}");
    net.heal_all();
    // The worker reconnects, and its old tasks are cancelled, so its slots are free.
    assert!(wait::until(PATIENCE, || {
        let workers = following.cluster.workers_listed().unwrap_or_default();
        workers.iter().any(|row| row["id"] == lost_id && row["state"] == "READY" && row["tasks"] == 0)
    }));
    assert!(following.cluster.is_up(ClusterProcessId::Worker(lost - 1)), "it has survived");
    following.feed(2);
    following.finish();
}
