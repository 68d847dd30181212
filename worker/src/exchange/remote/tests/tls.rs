//! Tests data exchange between workers over TLS: a channel accepts only the worker on which its sending task is placed.

use super::*;
use crate::testing::{authority, credentials};
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::{Hello, Up, up};
use ef_tls::{CertificateAuthority, ClientTransport, MemberRole, PinnedTransport, TlsCredentials};
use tonic::transport::Endpoint;

fn current(authority: &CertificateAuthority, role: MemberRole, name: &str) -> ReloadableCredentials {
    ReloadableCredentials::new(credentials(authority, role, name)).expect("usable")
}

/// Sets up two workers with TLS. Worker w2 expects a channel from worker w1, but the sender connects with the
/// credentials `sender`.
fn two_known(authority: &CertificateAuthority, sender: ReloadableCredentials) -> WorkerPair {
    let mut two = two();
    let _inside = two.runtime.enter();
    let start = |own| NetworkExchange::start_with(loopback(), timing(), Some(own)).expect("a free port");
    let (receiver, sender) = (start(current(authority, MemberRole::Worker, "w2")), start(sender));
    drop(_inside);
    (two.receiver, two.sender) = (receiver, sender);
    two
}

#[test]
fn rows_go_over_tls_also_while_certificates_are_replaced() {
    let authority = authority();
    let own = current(&authority, MemberRole::Worker, "w1");
    let two = two_known(&authority, own.clone());
    let (gates, _registration) = two.gates(&deployment(1), &[1, 2], 1, numbers(1).schema());
    let dial = |operator| two.dial(&deployment(1), task(operator), 0, two.receiver.local_addr(), encoder());
    let first = dial(1);
    first.send(StreamElement::Data(numbers(100_000))).expect("open");
    assert_eq!(rows(&gates[0]), 100_000);
    own.replace(credentials(&authority, MemberRole::Worker, "w1")).expect("usable");
    let second = dial(2);
    for (remote, gate) in [(first, &gates[0]), (second, &gates[1])] {
        remote.send(StreamElement::Data(numbers(7))).expect("open");
        remote.send(StreamElement::End).expect("open");
        assert_eq!(rows(gate), 7);
        assert!(matches!(next(gate), GateInput::Frame(0, StreamElement::End)));
    }
}

#[test]
fn worker_that_the_placement_does_not_name_is_refused_and_the_channel_stays_free() {
    let authority = authority();
    let mut two = two_known(&authority, current(&authority, MemberRole::Worker, "w3"));
    let (gate, _registration) = two.gate();
    let error = reason(send_on(&two.remote()));
    assert!(error.contains("expects rows from worker w1, not from w3"), "{error}");
    let inside = two.runtime.enter();
    let own = current(&authority, MemberRole::Worker, "w1");
    two.sender = NetworkExchange::start_with(loopback(), timing(), Some(own)).expect("a free port");
    drop(inside);
    let remote = two.remote();
    remote.send(StreamElement::Data(numbers(3))).expect("open");
    assert_eq!(rows(&gate), 3);
}

#[test]
fn only_workers_of_the_cluster_are_accepted() {
    let own = authority();
    let root = own.root().expect("readable");
    let two = two_known(&own, current(&own, MemberRole::Worker, "w1"));
    let without = TlsCredentials::default();
    assert!(ReloadableCredentials::new(without).is_err(), "a certificate is needed");
    for way in [
        current(&own, MemberRole::Coordinator, "1").way(MemberRole::Worker),
        current(&own, MemberRole::Site, "s").way(MemberRole::Worker),
    ] {
        let status = two.runtime.block_on(call_by(&two, &way)).expect("they have met");
        assert_eq!(status.code(), tonic::Code::PermissionDenied, "{status:?}");
    }
    let foreign = current(&authority(), MemberRole::Worker, "w1").way(MemberRole::Worker);
    let pinned = PinnedTransport::new(root).expect("made").way;
    for way in [foreign, pinned, ClientTransport::Plain] {
        let status = two.runtime.block_on(call_by(&two, &way));
        assert!(status.is_none_or(|status| std::error::Error::source(&status).is_some()), "no answer at all");
    }
}

#[test]
fn site_rows_are_accepted_only_from_the_clusters_coordinator() {
    let own = authority();
    let two = two_known(&own, current(&own, MemberRole::Worker, "w1"));
    let hello = || Hello { stream: "s".into(), site: "a".into(), ..Hello::default() };
    let call = async |role| {
        let endpoint = Endpoint::from_shared(format!("http://{}", two.receiver.local_addr())).expect("an URL");
        let connection =
            current(&own, role, "1").way(MemberRole::Worker).connect(&endpoint).await.expect("they have met");
        let hello = futures::stream::iter([Up { body: Some(up::Body::Hello(hello())) }]);
        BridgeClient::new(connection).link(hello).await.expect_err("there is no source")
    };
    for (role, expected) in [
        (MemberRole::Coordinator, tonic::Code::Unavailable),
        (MemberRole::Worker, tonic::Code::PermissionDenied),
        (MemberRole::Site, tonic::Code::PermissionDenied),
    ] {
        let status = two.runtime.block_on(call(role));
        assert_eq!(status.code(), expected, "{role:?}: {status:?}");
    }
}

/// Returns the final status of a call, or None if connecting failed.
async fn call_by(two: &WorkerPair, way: &ClientTransport) -> Option<tonic::Status> {
    let endpoint = Endpoint::from_shared(format!("http://{}", two.receiver.local_addr())).expect("an URL");
    let connection = way.connect(&endpoint).await.ok()?;
    let frames = futures::stream::iter([wire::ChannelFrame::default()]);
    Some(match ExchangeClient::new(connection).channels(frames).await {
        Ok(answer) => answer.into_inner().message().await.expect_err("the channel was not opened"),
        Err(status) => status,
    })
}
