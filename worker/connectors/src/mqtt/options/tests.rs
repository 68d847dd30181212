//! Tests of the MQTT connector's options: accepted values and error messages.

use super::*;
use ef_proto::connector::{OnError, OptionError, SinkConnector, SourceConnector, TableFormat, TableOptions};

fn schema() -> Schema {
    Schema::new(vec![
        Field::new("id", DataType::Int64, true),
        Field::new("name", DataType::String, true),
        Field::new("value", DataType::Float64, true),
    ])
}

fn options(pairs: &[(&str, &str)]) -> TableOptions {
    let base = [("connector", "mqtt"), ("url", "mqtt://broker"), ("topic", "a/b"), ("format", "json")];
    let pairs = base.iter().chain(pairs).filter(|(_, value)| !value.is_empty());
    let mut map: std::collections::BTreeMap<String, String> = Default::default();
    for (key, value) in pairs {
        map.insert((*key).into(), (*value).into());
    }
    TableOptions::new("t", map)
}

fn source(pairs: &[(&str, &str)]) -> Result<MqttSourceOptions, OptionError> {
    let mut options = options(pairs);
    let (connector, format) = crate::testing::parse_source(&mut options, &schema())?;
    options.finish()?;
    assert!(matches!(format, Some(TableFormat::Json(_))));
    let SourceConnector::Mqtt(source) = connector else { panic!("mqtt stays mqtt") };
    Ok(source)
}

fn sink(pairs: &[(&str, &str)]) -> Result<MqttSinkOptions, OptionError> {
    let mut options = options(pairs);
    let (connector, _) = crate::testing::parse_sink(&mut options, &schema(), &[], false)?;
    options.finish()?;
    let SinkConnector::Mqtt(sink) = connector else { panic!("mqtt stays mqtt") };
    Ok(sink)
}

#[test]
fn defaults_keep_a_session_and_lose_nothing() {
    let source = source(&[]).expect("it is enough");
    let broker = MqttBroker { host: "broker".into(), port: 1883, tls: false };
    assert_eq!(source.connection.brokers, [broker]);
    assert_eq!((source.qos, source.ack, source.on_gap), (1, MqttAckMode::Log, MqttGapPolicy::Fail));
    assert_eq!((source.connection.version, source.connection.inflight), (MqttVersion::V5, 4096));
    assert_eq!((source.connection.session_expiry_ms, source.log_bytes), (7 * 86_400_000, 1 << 30));
    assert_eq!((source.group, source.dedup), (None, None));
}

#[test]
fn every_option_is_taken() {
    let source = source(&[
        ("url", "mqtts://a.example:8884; mqtts://[::1]"),
        ("topic", "plants/+/temperature; alerts/#;alerts/#"),
        ("protocol.version", "3.1.1"),
        ("qos", "2"),
        ("client.id", "gateway-7"),
        ("username", "me"),
        ("password", "${secret:broker}"),
        ("tls.ca.pem", "-----BEGIN CERTIFICATE-----"),
        ("tls.cert.pem", "${secret:cert}"),
        ("tls.key.pem", "${secret:key}"),
        ("session.expiry", "1 h"),
        ("keep-alive", "5 s"),
        ("shared.group", "g"),
        ("max.inflight", "100"),
        ("mqtt.dedup.key", "id"),
        ("mqtt.dedup.window", "1 min"),
        ("mqtt.dedup.max-size", "2 mb"),
        ("ingest.log.max-size", "256 mb"),
        ("ingest.log.on-gap", "continue"),
        ("ingest.linger", "20 ms"),
        ("ack", "log"),
        ("sink.retain", "true"),
        ("sink.flush-timeout", "5 s"),
    ])
    .expect("all options are known");
    let hosts: Vec<_> = source.connection.brokers.iter().map(|b| (b.host.as_str(), b.port, b.tls)).collect();
    assert_eq!(hosts, [("a.example", 8884, true), ("::1", 8883, true)]);
    assert_eq!(source.filters, ["plants/+/temperature", "alerts/#"]);
    let dedup = MqttDedup { key: MqttDedupKey::Column("id".into()), window_ms: 60_000, bytes: 2 << 20 };
    assert_eq!((source.dedup, source.group.as_deref()), (Some(dedup), Some("g")));
    assert_eq!((source.log_bytes, source.on_gap, source.qos), (256 << 20, MqttGapPolicy::Continue, 2));
    assert_eq!(source.linger_ms, Some(20));
}

/// Returns how the table's format handles an undecodable message.
fn on_error(pairs: &[(&str, &str)]) -> Result<OnError, OptionError> {
    let mut options = options(pairs);
    let (_, format) = crate::testing::parse_source(&mut options, &schema())?;
    options.take("error.table");
    options.finish()?;
    Ok(*format.expect("it has one").on_error_mut())
}

#[test]
fn undecodable_message_fails_the_job_only_if_configured() {
    let (ignores, table) = ("json.ignore-parse-errors", ("error.table", "bad"));
    for (pairs, expected) in [
        (&[][..], OnError::Skip),
        (&[("on-error", "skip")], OnError::Skip),
        (&[("on-error", "fail")], OnError::Fail),
        (&[(ignores, "false")], OnError::Fail),
        (&[(ignores, "false"), ("on-error", "skip")], OnError::Skip),
        (&[(ignores, "true")], OnError::Null),
        (&[table], OnError::Skip),
        (&[table, (ignores, "false")], OnError::Skip),
        (&[("format", "avro")], OnError::Skip),
    ] {
        assert_eq!(on_error(pairs), Ok(expected), "{pairs:?}");
    }
    for (other, key) in [(table, "'error.table'"), ((ignores, "true"), "'json.ignore-parse-errors'")] {
        let error = on_error(&[("on-error", "fail"), other]).expect_err("both cannot be").to_string();
        assert!(error.contains(key) && error.contains("remove one of the two"), "{error}");
    }
    assert!(on_error(&[("on-error", "stop")]).expect_err("no such word").to_string().contains("'skip' or 'fail'"));
    assert!(sink(&[("on-error", "fail")]).is_ok(), "a table may be read and written");
}

#[test]
fn raw_numbers_are_text_unless_a_binary_encoding_is_set() {
    let one = Schema::new(vec![Field::new("value", DataType::Float64, true)]);
    let text = |pairs: &[(&str, &str)], written: bool| {
        let mut options = options(&[&[("format", "raw")], pairs].concat());
        let format = match written {
            true => crate::testing::parse_sink(&mut options, &one, &[], false).map(|(_, format)| format),
            false => crate::testing::parse_source(&mut options, &one).map(|(_, format)| format),
        };
        match format {
            Ok(Some(TableFormat::Raw(raw))) => raw.text,
            other => panic!("{other:?}"),
        }
    };
    for written in [false, true] {
        assert_eq!(text(&[], written), Some(true));
        assert_eq!(text(&[("raw.encoding", "binary")], written), Some(false));
        assert_eq!(text(&[("raw.endianness", "big-endian")], written), Some(false));
    }
}

#[test]
fn filters_covered_by_others_are_removed() {
    let filters = |topic: &str| source(&[("topic", topic)]).expect("well-formed");
    assert_eq!(filters("plants/#; plants/+/temperature").filters, ["plants/#"]);
    let table = filters("a/+/c; a/b/+; x");
    assert!(has_overlap(&table) && !has_overlap(&filters("a/+; b/+")));
    assert_eq!(
        [find_first_match(&table, "a/b/c"), find_first_match(&table, "a/b/d"), find_first_match(&table, "b")],
        [Some(0), Some(1), None]
    );
}

#[test]
fn topic_of_a_sink_may_name_columns() {
    let pieces = MqttSinkOptions::pieces("plants/{id}/{name}").expect("well-formed");
    let expected =
        [TopicPiece::Text("plants/"), TopicPiece::Column("id"), TopicPiece::Text("/"), TopicPiece::Column("name")];
    assert_eq!(pieces, expected);
    let sink =
        sink(&[("topic", "plants/{id}"), ("sink.user-properties", "a:1, b:x:y"), ("sink.message-expiry", "5 s")]);
    let sink = sink.expect("it is well-formed");
    assert_eq!(sink.user_properties, [("a".into(), "1".into()), ("b".into(), "x:y".into())]);
    assert_eq!((sink.message_expiry_ms, sink.flush_timeout_ms, sink.retain), (Some(5_000), 60_000, false));
}

#[test]
fn bad_options_say_what_was_found_and_what_would_be_accepted() {
    for (key, value, found, accepted) in [
        ("url", "http://x", "'http://x'", "'mqtt://host:1883'"),
        ("url", "mqtt://x:0", "'mqtt://x:0'", "'mqtts://host:8883'"),
        ("url", "mqtt://me:pw@x", "a user", "'username' and 'password'"),
        ("protocol.version", "4", "'4'", "'5' or '3.1.1'"),
        ("qos", "3", "'3'", "'0', '1' or '2'"),
        ("topic", "a/#/b", "'a/#/b'", "'plants/#'"),
        ("topic", "a+/b", "'a+/b'", "'plants/+/temperature'"),
        ("topic", "$share/g/a", "'$share/g/a'", "'shared.group'"),
        ("topic", ";", "';'", "filters"),
        ("password", "s3cret", "plain text", "${secret:name}"),
        ("tls.key.pem", "-----BEGIN PRIVATE KEY-----", "plain text", "${secret:name}"),
        ("tls.cert.pem", "x", "'tls.key.pem' is missing", "together"),
        ("tls.ca.pem", "x", "no broker address uses TLS", "'mqtts://…'"),
        ("session.expiry", "10 ms", "'10 ms'", "'7 d'"),
        ("max.inflight", "0", "'0'", "1 to 65535"),
        ("shared.group", "a/b", "'a/b'", "without '/'"),
        ("ack", "never", "'never'", "'log' or 'checkpoint'"),
        ("ingest.linger", "1 s", "'1 s'", "to '100 ms'"),
        ("ingest.log.max-size", "1 mb", "'1 mb'", "at least 4 mb"),
        ("ingest.log.on-gap", "skip", "'skip'", "'fail' or 'continue'"),
        ("mqtt.dedup.key", "value", "DOUBLE", "STRING, BYTES or an integer type"),
        ("mqtt.dedup.key", "idd", "'idd'", "'property:NAME'"),
        ("keepalive", "5 s", "unknown option 'keepalive'", "'keep-alive'"),
    ] {
        let error = source(&[(key, value)]).expect_err(value).to_string();
        assert!(error.contains(found) && error.contains(accepted) && error.contains("table `t`"), "{key}: {error}");
        assert!(!error.contains("s3cret") && !error.contains(":pw"), "{error}");
    }
    let small = [("mqtt.dedup.key", "id"), ("ingest.log.max-size", "4 mb")];
    let error = source(&small).expect_err("the keys alone would fill it").to_string();
    assert!(error.contains("at least 8 mb") && error.contains("twice the 4096"), "{error}");
    source(&[&small[..], &[("max.inflight", "2048")]].concat()).expect("with fewer under way it is enough");
    for (key, value, found) in [
        ("topic", "a/#", "'a/#'"),
        ("topic", "{value}", "of type DOUBLE"),
        ("topic", "{none}", "not a column of the table"),
        ("topic", "{id", "'{id'"),
        ("sink.user-properties", "a", "'a'"),
        ("sink.flush-timeout", "0 s", "'0 s'"),
    ] {
        let error = sink(&[(key, value)]).expect_err(value).to_string();
        assert!(error.contains(found) && error.contains("expected"), "{key}: {error}");
    }
    let old = [("protocol.version", "3.1.1"), ("sink.content-type", "text/plain")];
    assert!(sink(&old).expect_err("3.1.1 allows no password").to_string().contains("'protocol.version' = '5'"));
    let both = [("mqtt.dedup.key", "id"), ("ack", "checkpoint")];
    assert!(source(&both).expect_err("no log").to_string().contains("'ack' = 'log'"));
    let nobody = [("protocol.version", "3.1.1"), ("password", "${secret:x}")];
    assert!(source(&nobody).expect_err("no user").to_string().contains("'username'"));
}

#[test]
fn metadata_columns_have_their_types() {
    let field = |ty, nullable| Field::new("c", ty, nullable);
    let map = DataType::Map(Box::new(DataType::String), Box::new(DataType::String));
    for (key, ty) in [
        ("topic", DataType::String),
        ("qos", DataType::Int32),
        ("retain", DataType::Boolean),
        ("dup", DataType::Boolean),
        ("received-time", DataType::TimestampLtz(TimestampUnit::Milli)),
        ("content-type", DataType::String),
        ("response-topic", DataType::String),
        ("correlation-data", DataType::Bytes),
        ("user-properties", map),
        ("message-expiry", DataType::Int64),
    ] {
        assert!(METADATA.contains(&key));
        assert_eq!(metadata_refused(key, &field(ty, true)), None, "{key}");
        assert!(metadata_refused(key, &field(DataType::Float32, true)).is_some(), "{key}");
    }
    assert_eq!(
        metadata_refused("message-expiry", &field(DataType::Int64, false)),
        Some("BIGINT (seconds) that may be NULL")
    );
}

#[test]
fn sparkplug_gaps_are_detected_only_if_all_messages_of_a_node_arrive() {
    let covers = |filter: &str| covers_sparkplug_nodes(&[filter.into()]);

    assert!(["#", "spBv1.0/#", "spBv1.0/plant/#", "spBv1.0/plant/+/node/#"].into_iter().all(covers));
    assert!(!["spBv1.0/plant/DDATA/#", "spBv1.0/plant/+/node", "spBv1.0/+/+/+/press"].into_iter().any(covers));
}
