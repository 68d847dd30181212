//! Tests of the sink against the mock broker: connecting, and messages that the broker refuses.

use super::*;
use crate::rejected::tests::taken;

fn sink(broker: &MockBroker, more: &[(&str, &str)]) -> MqttSinkWriter {
    sink_at(broker, more, &at("j", None))
}

pub(super) fn sink_at(broker: &MockBroker, more: &[(&str, &str)], place: &SubtaskContext) -> MqttSinkWriter {
    let mut options = options(broker, more);
    let (connector, format) = crate::testing::parse_sink(&mut options, &schema(), &[], false).expect("good options");
    let SinkConnector::Mqtt(mqtt) = &connector else { panic!("a table in MQTT") };
    MqttSinkWriter::open(mqtt, &format.expect("it has one"), &schema(), false, place).unwrap()
}

fn with_error_table(keeps_errors: bool) -> SubtaskContext {
    SubtaskContext { keeps_errors, ..at("j", None) }
}

fn write(sink: &mut MqttSinkWriter, ids: &[i64]) {
    let column = Arc::new(Int64Array::from(ids.to_vec()));
    sink.write(&RecordBatch::try_new(schema().to_arrow(), vec![column]).unwrap()).unwrap();
}

#[test]
fn broker_is_reached_when_it_accepts_the_client_and_named_when_it_does_not() {
    let broker = MockBroker::start();
    let mut sink = sink(&broker, &[]);
    assert_eq!(sink.reach(Duration::ZERO).expect_err("it is silent").message, "no answer");
    drop(broker.greet());
    let named = |error: Error| error.message.contains(broker.url().trim_start_matches("mqtt://"));
    let deadline = Instant::now() + PATIENCE;
    while !sink.reach(Duration::ZERO).is_err_and(named) {
        assert!(Instant::now() < deadline, "it has hung up");
    }
    let _client = broker.accept(false);
    sink.reach(PATIENCE).expect("it has accepted the client");
}

#[test]
fn message_that_a_broker_at_its_limit_refuses_is_published_again() {
    let broker = MockBroker::start();
    let mut sink = sink(&broker, &[]);
    write(&mut sink, &[1, 2]);
    let mut client = broker.accept(false);
    assert_eq!(client.next(), ClientPacket::Publish(1, "{\"id\":1}".into()));
    assert_eq!(client.next(), ClientPacket::Publish(2, "{\"id\":2}".into()));
    client.acknowledge(AckPacketType::Puback, 1, 0x97);
    client.acknowledge(AckPacketType::Puback, 2, 0);
    let flushed = std::thread::spawn(move || sink.prepare(Epoch(1)).map(|_| sink));
    assert_eq!(client.next(), ClientPacket::Publish(3, "{\"id\":1}".into()));
    client.acknowledge(AckPacketType::Puback, 3, 0);
    let sink = flushed.join().unwrap().expect("the broker has taken all");
    let leaving = std::thread::spawn(move || drop(sink));
    assert_eq!(client.next(), ClientPacket::Disconnect(true), "nobody needs the session of a sink");
    leaving.join().unwrap();
}

#[test]
fn missing_permission_or_invalid_fixed_topic_ends_the_job_despite_an_error_table() {
    for (reason, words) in [(0x87, "not authorized"), (0x90, "topic name invalid")] {
        let broker = MockBroker::start();
        let mut sink = sink_at(&broker, &[], &with_error_table(true));
        write(&mut sink, &[1]);
        let mut client = broker.accept(false);
        assert_eq!(client.next(), ClientPacket::Publish(1, "{\"id\":1}".into()));
        client.acknowledge(AckPacketType::Puback, 1, reason);
        let error = sink.prepare(Epoch(1)).expect_err("it is refused for good").message;
        assert!(error.contains(words), "{error}");
        assert_eq!(sink.rows_dropped(), 0);
    }
}

#[test]
fn sink_leaves_the_session_of_a_source_with_the_same_client_id() {
    let broker = MockBroker::start();
    let mut sink = sink(&broker, &[("client.id", "gateway")]);
    write(&mut sink, &[1]);
    let mut client = broker.accept(true);
    assert_eq!((client.id.as_str(), client.clean_start), ("gateway", false));
    assert_eq!(client.next(), ClientPacket::Disconnect(false));
    let mut client = broker.accept(false);
    assert_eq!((client.id.as_str(), client.clean_start), ("gateway-out", true));
    assert_eq!(client.next(), ClientPacket::Publish(1, "{\"id\":1}".into()));
}

#[test]
fn message_that_is_refused_for_its_content_is_rejected_or_fails_the_job_with_its_row() {
    for (qos, ack, reason) in [("1", AckPacketType::Puback, 0x95), ("2", AckPacketType::Pubrec, 0x90)] {
        for has_table in [true, false] {
            let broker = MockBroker::start();
            let mut sink = sink_at(&broker, &[("qos", qos), ("topic", "a/{id}")], &with_error_table(has_table));
            write(&mut sink, &[1]);
            let mut client = broker.accept(false);
            assert_eq!(client.next(), ClientPacket::Publish(1, "{\"id\":1}".into()));
            client.acknowledge(ack, 1, reason);
            match sink.prepare(Epoch(1)) {
                Ok(_) => assert_eq!((has_table, sink.rows_dropped()), (true, 1)),
                Err(error) => {
                    let names_row = error.message.contains("the row is {\"id\":1}; with an 'error.table'");
                    assert!(!has_table && names_row, "{error}");
                }
            }
        }
    }
}

#[test]
fn message_for_which_the_broker_disconnects_is_found_among_those_in_flight() {
    let broker = MockBroker::start();
    let mut sink = sink_at(&broker, &[], &with_error_table(true));
    write(&mut sink, &[1, 2, 3]);
    let publish = |id: u16| ClientPacket::Publish(id, format!("{{\"id\":{id}}}"));
    let too_large = [0xe0, 1, 0x95];
    let mut first = broker.accept(false);
    assert_eq!([first.next(), first.next(), first.next()], [1, 2, 3].map(publish));
    first.send(&too_large);
    let mut second = broker.accept(false);
    assert_eq!(second.next(), publish(1));
    second.acknowledge(AckPacketType::Puback, 1, 0);
    assert_eq!(second.next(), publish(2));
    second.send(&too_large);
    let mut third = broker.accept(false);
    assert_eq!(third.next(), publish(3));
    third.acknowledge(AckPacketType::Puback, 3, 0);
    sink.prepare(Epoch(1)).expect("the other rows are accepted");
    let rejected = taken(sink.rejected_rows().expect("it rejects rows"));
    assert!(matches!(&rejected[..], [(raw, why)] if raw == "{\"id\":2}" && why.contains("too large")), "{rejected:?}");
}
