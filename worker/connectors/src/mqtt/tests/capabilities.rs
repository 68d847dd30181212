//! Tests of what a source asks of a broker, and what it does if the broker offers less.

use super::*;
use crate::mqtt::packet::property;

fn await_failure(source: &mut MqttSourceReader) -> String {
    read(source, |_, _| false).failed.expect("the source fails").message
}

#[test]
fn default_is_the_highest_qos_that_the_broker_offers() {
    let only_qos_1 = &[property::MAX_QOS, 1][..];
    for (more, properties, expected) in [(&[][..], &[][..], 2), (&[], only_qos_1, 1), (&[("qos", "1")], &[], 1)] {
        let broker = MockBroker::start();
        let mut source = source(&broker, more, &at("j", None), &[]).unwrap();
        let mut client = broker.greet();
        client.answer_with(properties);
        client.granted_qos = Some(1);

        assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
        assert_eq!(client.requested_qos, expected, "{more:?}");
        assert_eq!(read(&mut source, |source, _| source.is_connected()).failed, None);
    }
}

#[test]
fn broker_that_ignores_qos_2_is_asked_for_qos_1() {
    let broker = MockBroker::start();
    let _source = source(&broker, &[("protocol.version", "3.1.1")], &at("j", None), &[]).unwrap();

    for expected in [2, 2, 1] {
        let mut client = broker.accept(false);
        client.granted_qos = None;
        assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
        assert_eq!(client.requested_qos, expected);
    }
}

#[test]
fn qos_below_the_declared_guarantee_fails_the_job() {
    for (more, granted) in [(&[("qos", "2")][..], 1), (&[], 0)] {
        let broker = MockBroker::start();
        let mut source = source(&broker, more, &at("j", None), &[]).unwrap();
        let mut client = broker.accept(false);
        client.granted_qos = Some(granted);
        client.next();

        let error = await_failure(&mut source);
        assert!(error.contains(&format!("grants only QoS {granted} for `a`")), "{error}");
        assert!(error.contains(&format!("set 'qos' = '{granted}'")), "{error}");
    }
}

#[test]
fn denied_capability_fails_the_job_by_name() {
    for (option, properties, expected) in [
        (("shared.group", "g"), [property::SHARED_SUBSCRIPTIONS, 0], "does not support shared subscriptions"),
        (("topic", "a;b/+"), [property::WILDCARDS, 0], "does not support wildcards"),
        (("qos", "2"), [property::MAX_QOS, 1], "grants only QoS 1"),
    ] {
        let broker = MockBroker::start();
        let mut source = source(&broker, &[option], &at("j", None), &[]).unwrap();
        let mut client = broker.greet();
        client.answer_with(&properties);

        let error = await_failure(&mut source);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn shortened_session_and_weaker_publishers_are_warnings() {
    let broker = MockBroker::start();
    let mut source = source(&broker, &[("qos", "2")], &at("j", None), &[]).unwrap();
    let mut client = broker.greet();
    client.answer_with(&[property::SESSION_EXPIRY, 0, 1, 0x51, 0x80]);
    client.publish((1, 1, false), "a", &[], "{\"id\":1}");
    read(&mut source, |_, came| came.ids.len() == 1);

    let warnings = source.list_warnings();
    let [session, qos] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(session.is_urgent && session.detail.contains("more than 86400 s"), "{session:?}");
    assert!(qos.is_urgent && qos.detail.contains("QoS 1 they can be read twice"), "{qos:?}");
}

#[test]
fn no_packet_has_more_than_eight_filters() {
    let broker = MockBroker::start();
    let context = at("j", None);
    context.is_last_run.store(true, Ordering::Release);
    let filters: Vec<String> = (0..17).map(|number| format!("t{number}")).collect();
    let mut source =
        source(&broker, &[("topic", &filters.join(";")), ("protocol.version", "3.1.1")], &context, &[]).unwrap();
    let mut client = broker.accept(false);

    for part in filters.chunks(8) {
        assert!(!source.is_connected(), "some filters are not granted yet");
        assert_eq!(client.next(), ClientPacket::Subscribe(part.to_vec(), vec![]));
    }
    read(&mut source, |source, _| source.is_connected());

    let leaving = std::thread::spawn(move || drop(source));
    for part in filters.chunks(8) {
        assert_eq!(client.next(), ClientPacket::Unsubscribe(part.to_vec()));
    }
    drop((client, broker));
    leaving.join().unwrap();
}
