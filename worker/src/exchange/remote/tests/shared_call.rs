//! Tests the call that a deployment's channels share: the number of calls, and granted credit.

use super::*;
use std::sync::atomic::{AtomicUsize, Ordering};

const CHANNELS: usize = 100;

#[test]
fn channels_of_a_deployment_share_one_call() {
    let two = two();
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = calls.clone();
    let service = ExchangeService { registry: two.receiver.registry.clone(), timing: timing(), own: None };
    let service = ExchangeServer::with_interceptor(service, move |request: Request<()>| {
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(request)
    });
    let incoming = two.runtime.block_on(async { TcpIncoming::bind(loopback()) }).expect("a free port");
    let address = incoming.local_addr().expect("bound");
    two.runtime.spawn(Server::builder().add_service(service).serve_with_incoming(incoming));

    let (gates, _registration) = two.gates(&deployment(1), &[1], CHANNELS, numbers(1).schema());
    let senders: Vec<_> =
        (0..CHANNELS).map(|channel| two.dial(&deployment(1), task(1), channel, address, encoder())).collect();
    for (rows, sender) in (1..).zip(senders) {
        sender.send(StreamElement::Data(numbers(rows))).expect("open");
        sender.send(StreamElement::End).expect("open");
    }
    for channel in (0..CHANNELS).rev() {
        let receive = || gates[0].receive(&|other| other != channel, LONG);
        assert!(
            matches!(receive(), GateInput::Frame(_, StreamElement::Data(batch)) if batch.num_rows() == channel + 1)
        );
        assert!(matches!(receive(), GateInput::Frame(_, StreamElement::End)));
    }
    assert_eq!(calls.load(Ordering::Relaxed), 1);
}

#[test]
fn sender_uses_the_credit_that_the_gate_grants() {
    let two = two();
    let (gate, _registration) = two.gate();
    gate.limit_credit(30_000);
    let remote = two.remote();
    let outlet = remote.send_queue();
    let send_batches = move |count| (0..count).try_for_each(|_| remote.send(StreamElement::Data(numbers(1_000))));
    send_batches(3).expect("within the credit");

    let sending = std::thread::spawn(move || send_batches(100));
    for _ in 0..50 {
        assert_eq!(rows(&gate), 1_000);
        assert!(outlet.bytes_in_flight() <= 30_000);
    }
    drop(gate);
    assert_eq!(sending.join().expect("no panic"), Err(SendError::Closed));
}
