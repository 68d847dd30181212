//! Tests of the encodings and limits. The library's encoder writes the responses.

use super::binary::{BinaryReader, name_status};
use super::browse::{NODES_MAX, PatternSearch};
use super::decoder::ReadingPosition;
use super::record::{GapCause, LoggedReading, LoggedReadings, NodeReading, ReadingRecord, ResumePoint};
use super::response::{ServiceResponse, create_encoding_context};
use super::services::{ServerFacts, format_value};
use super::stored::{MonitoredNode, SessionTicket, StoredSubscription, decode_file};
use crate::opcua::selection::parse_patterns;
use opcua_types::{
    BinaryEncodable, ByteString, DataChangeNotification, DataValue, DateTime, ExtensionObject, GetEndpointsResponse,
    LocalizedText, MonitoredItemNotification, NodeId, NotificationMessage, PublishResponse, QualifiedName, Range,
    ReferenceDescription, ResponseHeader, StatusCode, UAString, Variant,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use zstd::bulk::{Compressor, Decompressor};

const RESPONSE_MS: i64 = 1_767_225_600_000;

fn list_samples() -> Vec<(Variant, &'static str)> {
    vec![
        (true.into(), "true"),
        (i8::MIN.into(), "-128"),
        (u8::MAX.into(), "255"),
        (i16::MIN.into(), "-32768"),
        (u16::MAX.into(), "65535"),
        (i32::MIN.into(), "-2147483648"),
        (u32::MAX.into(), "4294967295"),
        (i64::MIN.into(), "-9223372036854775808"),
        (u64::MAX.into(), "18446744073709551615"),
        (21.7_f32.into(), "21.7"),
        (0.1_f64.into(), "0.1"),
        ("Öl".into(), "Öl"),
        (UAString::null().into(), "null"),
        (DateTime::ymd(2026, 1, 1).into(), "2026-01-01T00:00:00Z"),
        (DateTime::null().into(), "null"),
        (ByteString::from(vec![1, 2, 3]).into(), "AQID"),
        (LocalizedText::new("en", "Idle").into(), "Idle"),
        (QualifiedName::new(2, "Name").into(), "Name"),
        (NodeId::new(2, "id").into(), "null"),
        (ExtensionObject::new(Range { low: 0.0, high: 1.0 }).into(), "null"),
        (vec![1.5, f64::NAN].into(), "[1.5,\"NaN\"]"),
        (vec!["a\"".to_owned()].into(), "[\"a\\\"\"]"),
        (Vec::<i32>::new().into(), "[]"),
    ]
}

/// The message's own time is 1601, and its values have none.
fn encode_publish_response() -> Vec<u8> {
    let changes = list_samples()
        .into_iter()
        .map(|(value, _)| MonitoredItemNotification { client_handle: 1, value: DataValue::value_only(value) });
    let notification = DataChangeNotification { monitored_items: Some(changes.collect()), diagnostic_infos: None };
    let response = PublishResponse {
        response_header: ResponseHeader { timestamp: DateTime::ymd(2026, 1, 1), ..ResponseHeader::null() },
        notification_message: NotificationMessage {
            notification_data: Some(vec![ExtensionObject::new(notification)]),
            ..Default::default()
        },
        ..Default::default()
    };
    [vec![0, 0], response.encode_to_vec(&create_encoding_context().context())].concat()
}

#[test]
fn values_of_all_types_are_decoded_and_get_the_time_of_the_response() {
    let response = ServiceResponse::parse(&encode_publish_response().into(), 0);
    let changes = response.decode_publish().unwrap().message.changes;

    let values: Vec<_> = changes.iter().map(|change| format_value(&change.value)).collect();
    assert_eq!(values, Vec::from_iter(list_samples().into_iter().map(|(_, expected)| expected)));
    assert!(changes.iter().all(|change| change.server_ms == RESPONSE_MS));
}

#[test]
fn string_in_another_charset_does_not_cost_its_message() {
    let mut bytes = encode_publish_response();
    let position = memchr::memmem::find(&bytes, "Öl".as_bytes()).unwrap();
    bytes[position] = 0xfc;

    let published = ServiceResponse::parse(&bytes.into(), 0).decode_publish().unwrap();
    assert_eq!(published.message.changes.len(), list_samples().len());
}

#[test]
fn mutated_responses_are_refused_or_decoded() {
    let mut rng = SmallRng::seed_from_u64(1);
    let original = encode_publish_response();
    for _ in 0..10_000 {
        let mut bytes = original.clone();
        for _ in 0..rng.random_range(1..4) {
            bytes[rng.random_range(0..original.len())] = rng.random();
        }

        let Ok(published) = ServiceResponse::parse(&bytes.into(), 0).decode_publish() else { continue };
        for change in published.message.changes {
            // The decoder of the log must accept whatever was logged.
            assert_eq!(BinaryReader::new(&change.value).read_data_value().unwrap().bytes, change.value);
            format_value(&change.value);
        }
    }
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let diagnostics = [vec![0; 18], vec![0x40; 500_000], vec![0; 12]].concat();
    let error = ServiceResponse::parse(&diagnostics.into(), 0).decode::<GetEndpointsResponse>("it").unwrap_err();
    assert!(error.message.contains("nested too deeply"), "{error}");

    let variants = [vec![0x01], vec![24; 500_000], vec![0]].concat();
    assert!(BinaryReader::new(&variants).read_data_value().is_none());
}

#[test]
fn status_names_start_with_their_severity() {
    assert_eq!(name_status(StatusCode::Good.set_overflow(true)), "Good");
    assert_eq!(name_status(StatusCode::BadSensorFailure), "BadSensorFailure");
    assert_eq!(name_status(0x8f12_0000.into()), "Bad(0x8f120000)");
}

#[test]
fn browsing_refuses_too_many_nodes() {
    let patterns = parse_patterns("**").unwrap();
    let facts = ServerFacts { run: 0, namespaces: Vec::new(), nodes_per_request: 1, references_per_node: 1 };
    let mut search = PatternSearch::new(&patterns[0], &facts);
    let root = search.queue.pop_front().unwrap();

    let refused = (0..2 * NODES_MAX as u32).position(|number| {
        let child = ReferenceDescription { node_id: NodeId::new(1, number).into(), ..Default::default() };
        search.visit_child(&root, child).is_err()
    });
    assert_eq!(refused, Some(NODES_MAX));
}

#[test]
fn wildcards_skip_only_objects_whose_id_and_name_are_both_standard() {
    let patterns = parse_patterns("*/*").unwrap();
    let facts = ServerFacts { run: 0, namespaces: Vec::new(), nodes_per_request: 1, references_per_node: 1 };
    let mut search = PatternSearch::new(&patterns[0], &facts);
    let root = search.queue.pop_front().unwrap();

    for (number, (id_namespace, name_namespace, name)) in
        (1u32..).zip([(0, 0, "Server"), (0, 1, "Press"), (1, 0, "Oven")])
    {
        let node_id = NodeId::new(id_namespace, number).into();
        let browse_name = QualifiedName::new(name_namespace, name);
        search.visit_child(&root, ReferenceDescription { node_id, browse_name, ..Default::default() }).unwrap();
    }
    assert_eq!(Vec::from_iter(search.queue.iter().map(|node| node.path.as_str())), ["Press", "Oven"]);
}

#[test]
fn records_of_versions_1_and_2_have_these_bytes() {
    let header = b"\x01\x09\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\
                   \x01\x04\x07\0\0\0\x1b\0\0\0";
    let frame = b"\x28\xb5\x2f\xfd\x20\x1b\xd9\0\0";
    let reading = b"\0\0\0\0\x03\0\0\0i=1\x01\0\0\0A\x08\0\0\0\0\0\0\0\x01\x03\x2a";
    let resume = ResumePoint {
        subscription_key: 2,
        next_sequences: vec![3],
        floor_ms: 4,
        complete_ms: 5,
        newest_ms: 6,
        needs_reread: true,
    };
    let mut record = ReadingRecord {
        resume: resume.clone(),
        gaps: Some((GapCause::Silence, 7)),
        readings: vec![NodeReading { node: 0, time_ms: 8, value: vec![0x01, 3, 42].into() }],
    };
    let nodes = [MonitoredNode { name: "i=1".into(), path: "A".into(), ..MonitoredNode::default() }];
    let written = record.encode(&nodes, 9, &mut Compressor::default()).unwrap();

    for bytes in [[&header[..], frame, reading].concat(), written] {
        let logged = LoggedReadings::parse(&bytes).unwrap();
        assert_eq!((logged.received_ms, &logged.resume, logged.gaps), (9, &resume, record.gaps));
        assert_eq!(logged.decompress(&mut Decompressor::default()).unwrap(), reading);
    }
    assert_eq!(format_value(LoggedReading::read(&mut BinaryReader::new(reading)).unwrap().value.bytes), "42");

    record.resume.next_sequences.extend([10, 11]);
    let with_parts = record.encode(&nodes, 9, &mut Compressor::default()).unwrap();
    assert_eq!(with_parts[0], 2);
    assert_eq!(with_parts[header.len() - 4..][..16], *b"\x02\0\0\0\x0a\0\0\0\x0b\0\0\0\x1b\0\0\0");
    assert_eq!(LoggedReadings::parse(&with_parts).unwrap().resume, record.resume);
}

#[test]
fn files_of_version_1_are_read() {
    let subscription = br#"{"version":1,"content":{"key":1,"id":2,"server":3,"options":4,"keep_alive_ms":5,
        "latency_ms":6,"queue_size":7,"nodes":[{"name":"i=1","path":"A","address":"i=1","refusal":8}],
        "unmatched":["B"],"found":0,"found_max":1}}"#;
    assert_eq!(decode_file::<StoredSubscription>(subscription, "it").unwrap().nodes[0].refusal, Some(8));

    let session = br#"{"version":1,"content":{"scope":1,"token":"i=9","nonce":[2]}}"#;
    assert_eq!(decode_file(session, "it"), Ok(SessionTicket { scope: 1, token: "i=9".into(), nonce: vec![2] }));
    assert!(
        decode_file::<SessionTicket>(br#"{"version":2,"content":0}"#, "it").unwrap_err().message.contains("version 2")
    );
}

#[test]
fn position_of_version_1_has_these_fields() {
    let fields = r#"{"newest_ms":2,"watermark_ms":1,"last_rows":{"subscription_key":3,"hashes":"AQAAAAAAAAA="}}"#;
    let position: ReadingPosition = serde_json::from_str(fields).unwrap();
    assert_eq!(serde_json::to_string(&position).unwrap(), fields);
}
