//! A coordinator that still answers, but cannot do its work, is reported and does not stay the leader.

use ef_tests::cluster::StateLocation;
use ef_tests::disk::TmpfsDisk;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::proxy::LinkProxy;
use ef_tests::s3::TestS3Server;
use ef_tests::servers::{TestCertificates, ports};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web;

#[test]
fn leader_with_a_full_disk_becomes_an_unhealthy_follower() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let disk = TmpfsDisk::new(&work.path().join("c1"), 128).required();
    let group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, false));

    disk.fill();
    let leader = group.await_leader(0);
    group.members[0].owner.await_finding("The disk of coordinator `c1`");
    for member in [0, leader] {
        let listed = &group.listed(member)[0];
        assert_eq!(
            [&listed["role"], &listed["state"], &listed["reason"]],
            ["FOLLOWER", "UNHEALTHY", "its disk is full"]
        );
    }

    let http = &group.members[0].http;
    assert_eq!(web::page(http, "/ready").expect("an answer").status, 503);
    let metrics = web::page(http, "/metrics").expect("an answer").body;
    assert!(metrics.contains("\nedgeflow_coordinator_disk_free_bytes ") && metrics.contains("tolerated_failures 0\n"));

    disk.free();
    group.await_voters(3);
}

#[test]
fn leader_that_is_cut_off_from_the_store_hands_over() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let store = TestS3Server::start();
    let link = LinkProxy::start(store.address(), 1);
    let options =
        TestGroupOptions { state: StateLocation::in_s3(&store, "cloud"), ..TestGroupOptions::loopback(3, false) };
    let mut group = TestGroup::start_first(work.path(), options);
    group.members[0].environment.push(("AWS_ENDPOINT".into(), format!("http://{}", link.address())));
    group.restart(0);
    group.join_others(&group.join_flags(0));

    link.cut();
    group.await_leader(0);
    group.ctl.await_finding("Coordinator `c1` cannot reach the state store");
}

#[test]
fn coordinators_that_all_move_find_each_other_by_their_peer_flags() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, false));
    for (member, port) in ports::free(3).into_iter().enumerate() {
        group.kill(member);
        group.members[member].grpc.set_port(port);
    }

    let peers: Vec<String> = group.members.iter().map(|member| format!("--peer={}", member.grpc)).collect();
    for member in 0..3 {
        group.members[member].flags = peers.clone();
        group.restart(member);
    }
    group.await_voters(3);
}

#[test]
fn own_certificates_need_client_usage_and_their_expiry_is_reported() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let authority = TestCertificates::make().expect("certificates");
    let first_flags = authority.issue_for_coordinator("c1", "serverAuth,clientAuth").expect("a certificate");
    let mut group =
        TestGroup::start_first(work.path(), TestGroupOptions { first_flags, ..TestGroupOptions::loopback(2, false) });

    let mut flags = authority.issue_for_coordinator("c2", "serverAuth").expect("a certificate");
    flags.extend(group.join_flags(0));
    let refusal = group.refusal(1, &flags);
    assert!(refusal.contains("lacks the extended key usage clientAuth"), "{refusal}");

    authority.issue_for_coordinator("c2", "serverAuth,clientAuth").expect("a certificate");
    group.members[1].flags = flags;
    group.restart(1);
    group.await_voters(2);
    let health = &group.listed(0)[1]["health"];
    let [issued_ms, expires_ms] =
        ["issued", "expires"].map(|end| health[format!("certificate_{end}_at_ms")].as_u64().expect("a time"));
    assert_eq!((expires_ms - issued_ms + 1_000) / 86_400_000, 2);
}

#[test]
fn follower_names_an_expired_token() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let group = TestGroup::start(work.path(), TestGroupOptions::loopback(2, true));
    let token = group.token(0, &["viewer", "--name", "brief", "--expires", "1s"]);
    let ctl = group.connect_with_token(1, &token);
    assert!(wait::until(PATIENCE, || ctl.efctl(&["get", "coordinators"]).stderr.contains("has expired")));
}
