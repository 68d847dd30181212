//! Tests of Kafka client properties: which are accepted, and how their names are translated.

use super::*;

fn parse(pairs: &[(&str, &str)]) -> Result<KafkaClientOptions, String> {
    let map = pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    let mut options = TableOptions::new("t", map);
    let client = parse_client_options(&mut options).map_err(|error| error.message)?;
    options.finish().map_err(|error| error.message)?;
    Ok(client)
}

fn with(more: &[(&str, &str)]) -> Result<Vec<(String, String)>, String> {
    let pairs = [&[("properties.bootstrap.servers", "b:9092")], more].concat();
    let client = parse(&pairs)?;
    Ok(client.properties.into_iter().map(|(name, value)| (name, value.as_str().to_owned())).collect())
}

#[test]
fn javas_names_become_those_of_the_library() {
    let found = with(&[
        ("properties.security.protocol", "SASL_SSL"),
        ("properties.sasl.mechanism", "scram-sha-512"),
        (
            "properties.sasl.jaas.config",
            "org.apache.kafka.common.security.scram.ScramLoginModule required\n username=\"u\\\"v\" \
             password='${secret:p}';",
        ),
        ("properties.ssl.truststore.certificates", "PEM"),
        ("properties.ssl.keystore.key", "${secret:key}"),
        ("properties.fetch.max.wait.ms", "20 ms"),
        ("properties.group.id", "g"),
    ]);
    let expected = [
        ("fetch.wait.max.ms", "20"),
        ("sasl.mechanism", "SCRAM-SHA-512"),
        ("sasl.password", "${secret:p}"),
        ("sasl.username", "u\"v"),
        ("security.protocol", "sasl_ssl"),
        ("ssl.ca.pem", "PEM"),
        ("ssl.key.pem", "${secret:key}"),
    ];
    let expected: Vec<_> = expected.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    assert_eq!(found, Ok(expected));
}

#[test]
fn leaders_are_asked_for_as_often_as_by_javas_client() {
    let text = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let (age, refresh) = ("properties.metadata.max.age.ms", "properties.topic.metadata.refresh.interval.ms");
    assert_eq!(with(&[(age, "1 min")]), Ok(vec![text(METADATA_REFRESH, "60000")]));
    assert_eq!(with(&[(age, "1 d")]), Ok(vec![text(METADATA_REFRESH, "3600000")]));
    let both = vec![text(METADATA_AGE, "900000"), text(METADATA_REFRESH, "5000")];
    assert_eq!(with(&[(age, "900000"), (refresh, "5000")]), Ok(both));
}

#[test]
fn unsafe_and_reserved_properties_are_refused_with_an_alternative() {
    for (name, hint) in [
        ("ssl.ca.location", "properties.ssl.ca.pem"),
        ("plugin.library.paths", "runs no user code"),
        ("enable.auto.offset.store", "kept in checkpoints"),
        ("transactional.id", "sink.transactional-id-prefix"),
        ("ssl.engine.location", "not among the client properties"),
        ("sasl.kerberos.kinit.cmd", "not among the client properties"),
        ("debug", "not among the client properties"),
        ("fetch.min.byte", "did you mean 'properties.fetch.min.bytes'"),
    ] {
        let error = with(&[(&format!("properties.{name}"), "x")]).expect_err(name);
        assert!(error.contains(&format!("'properties.{name}'")) && error.contains(hint), "{error}");
    }
}

#[test]
fn secrets_in_plain_text_are_refused_and_not_repeated() {
    let sasl = [("properties.security.protocol", "SASL_SSL"), ("properties.sasl.mechanism", "PLAIN")];
    for (name, value) in [
        ("sasl.password", "hunter2"),
        ("ssl.key.pem", "hunter2"),
        ("sasl.jaas.config", "PlainLoginModule required username=\"u\" password=\"hunter2\";"),
        ("sasl.jaas.config", "PlainLoginModule required username=\"u\" hunter2"),
    ] {
        let key = format!("properties.{name}");
        let error = with(&[&sasl[..], &[(key.as_str(), value)]].concat()).expect_err(name);
        assert!(!error.contains("hunter2") && error.contains(&key), "{error}");
    }
}

#[test]
fn values_are_checked_where_they_are_written() {
    for (pairs, expected) in [
        (&[("properties.bootstrap.servers", "b")][..], "expected brokers like"),
        (&[("properties.bootstrap.servers", "PLAINTEXT://b:9092")], "expected brokers like"),
        (&[("properties.bootstrap.servers", "b:9092,c:0")], "expected brokers like"),
        (&[], "'properties.bootstrap.servers' is missing"),
    ] {
        let error = parse(pairs).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
    for (more, expected) in [
        (&[("properties.security.protocol", "tls")][..], "found 'tls', expected 'plaintext', 'ssl'"),
        (&[("properties.sasl.mechanism", "GSSAPI")], "expected 'PLAIN', 'SCRAM-SHA-256', 'SCRAM-SHA-512'"),
        (&[("properties.fetch.min.bytes", "many")], "expected an integer"),
        (&[("properties.security.protocol", "SASL_SSL")], "'properties.sasl.mechanism' is missing"),
        (&[("properties.sasl.username", "u")], "unless 'properties.security.protocol' is 'SASL_SSL'"),
        (&[("properties.ssl.ca.pem", "PEM")], "unless 'properties.security.protocol' is 'SSL'"),
        (
            &[("properties.request.timeout.ms", "1"), ("properties.socket.timeout.ms", "2")],
            "sets 'socket.timeout.ms', which is already set under another name",
        ),
    ] {
        let error = with(more).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
    let tidy = parse(&[("properties.bootstrap.servers", " a:1 , [::1]:2")]).map(|client| client.bootstrap);
    assert_eq!(tidy, Ok("a:1,[::1]:2".into()));
}

#[test]
fn consumer_and_producer_get_only_their_properties() {
    let pairs = [
        ("properties.bootstrap.servers", "b:1"),
        ("properties.client.id", "c"),
        ("properties.linger.ms", "5"),
        ("properties.fetch.min.bytes", "1"),
        ("properties.default.api.timeout.ms", "7 s"),
    ];
    let client = parse(&pairs).expect("valid");
    let names = |of| select_properties(&client, of).map(|(name, _)| name).collect::<Vec<_>>();
    assert_eq!(names(KafkaClientKind::Consumer), ["client.id", "fetch.min.bytes"]);
    assert_eq!(names(KafkaClientKind::Producer), ["client.id", "linger.ms"]);
    assert_eq!(find_api_timeout_ms(&client), Some(7000));
}
