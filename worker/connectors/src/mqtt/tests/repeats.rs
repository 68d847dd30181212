//! Tests of the messages that a broker sends again after a restart of the source: unacknowledged and retained ones.

use super::broker::MockBrokerConnection;
use super::*;

const V311: (&str, &str) = ("protocol.version", "3.1.1");

fn publish_id(client: &mut MockBrokerConnection, pkid: u16, dup: bool, id: u16) {
    client.publish((1, pkid, dup), "a", &[], &format!("{{\"id\":{id}}}"));
}

/// Delivers the ids 1 and 2, the second under this packet id. Returns the checkpoint that covers both.
fn deliver_two_messages(broker: &MockBroker, mut source: MqttSourceReader, second_pkid: u16) -> Vec<u8> {
    let mut client = broker.accept(false);
    assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
    publish_id(&mut client, 1, false, 1);
    read(&mut source, |_, came| came.ids == [1]);
    checkpoint(&mut source, 1);
    assert_eq!(client.next(), ClientPacket::Ack(PUBACK, 1));
    client.answer_ping();

    publish_id(&mut client, second_pkid, false, 2);
    read(&mut source, |_, came| came.ids == [2]);
    let position = checkpoint(&mut source, 2);
    assert_eq!(client.next(), ClientPacket::Ack(PUBACK, second_pkid));
    position
}

#[test]
fn qos_1_repeat_is_dropped_after_a_restart_unless_its_id_may_be_reused() {
    // A broker that has reused an id may have sent an equal new message, and one that has lost the session certainly has.
    for (ack, second_pkid, has_session, expected) in [
        ("log", 2, true, &[3][..]),
        ("checkpoint", 2, true, &[3]),
        ("log", 1, true, &[2, 3]),
        ("checkpoint", 1, true, &[2, 3]),
        ("log", 2, false, &[2, 3]),
    ] {
        let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
        let context = at("j", Some(directory.path()));
        let open = |restored: &[Vec<u8>]| source(&broker, &[("ack", ack)], &context, restored).unwrap();
        let position = deliver_two_messages(&broker, open(&[]), second_pkid);

        let mut source = open(&[position]);
        let mut client = broker.accept(has_session);
        publish_id(&mut client, second_pkid, true, 2);
        publish_id(&mut client, 3, true, 3);

        assert_eq!(read(&mut source, |_, came| came.ids.contains(&3)).ids, expected, "{ack}, id {second_pkid}");
        assert_eq!(counted(&source)[Counter::Duplicates], 2 - expected.len() as u64);
    }
}

/// Returns the checkpoint that the source requests once it has subscribed to `a`.
fn subscribe_with_v311(broker: &MockBroker, context: &SubtaskContext) -> Vec<u8> {
    let mut source = source(broker, &[V311], context, &[]).unwrap();
    let mut client = broker.accept(false);
    assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
    read(&mut source, |source, _| source.wants_checkpoint());
    checkpoint(&mut source, 1)
}

#[test]
fn restarted_v311_source_reads_queued_retained_messages_and_skips_repeated_ones() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let context = at("j", Some(directory.path()));
    let position = subscribe_with_v311(&broker, &context);

    let mut source = source(&broker, &[V311], &context, &[position]).unwrap();
    let mut client = broker.accept(true);
    client.publish_retained(1, "a", "{\"id\":1}");
    assert_eq!(client.next(), ClientPacket::Ack(PUBACK, 1), "no SUBSCRIBE precedes the backlog");

    // Whether the first ping has preceded the message decides how many it takes to find the backlog's end.
    client.answer_pings_from_now();
    assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
    client.publish_retained(2, "a", "{\"id\":1}");
    publish_id(&mut client, 3, false, 2);
    assert_eq!(read(&mut source, |_, came| came.ids.contains(&2)).ids, [1, 2]);
}

#[test]
fn restarted_v311_source_subscribes_to_new_filters_or_in_a_new_session() {
    for (topic, has_session, expected) in [("a;b", true, "b"), ("a", false, "a")] {
        let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
        let context = at("j", Some(directory.path()));
        let position = subscribe_with_v311(&broker, &context);

        let mut source = source(&broker, &[V311, ("topic", topic)], &context, &[position]).unwrap();
        let mut client = broker.accept(has_session);
        client.answer_pings_from_now();
        assert_eq!(client.next(), ClientPacket::Subscribe(vec![expected.into()], vec![]));
        client.publish_retained(1, expected, "{\"id\":1}");
        assert_eq!(read(&mut source, |_, came| !came.ids.is_empty()).ids, [1]);
    }
}
