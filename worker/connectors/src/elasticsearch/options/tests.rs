//! Tests of the table options.

use super::*;
use crate::delivery::testing::{refusal, schema};
use crate::elasticsearch::ElasticsearchConnector;
use ef_proto::schema::{DataType, TimestampUnit};

#[test]
fn flink_options_are_accepted_and_invalid_ones_refused() {
    let columns = schema(&[("id", DataType::Int64), ("ts", DataType::Timestamp(TimestampUnit::Milli))]);
    let table = TableDeclaration { name: "t", columns: &columns, primary_key: &[], changelog: false };
    let basic = [("hosts", "http://h:9200"), ("index", "t-{ts|yyyy-MM-dd}")];
    let flink = [
        ("document-id.key-delimiter", "$"),
        ("username", "u"),
        ("password", "${secret:p}"),
        ("failure-handler", "retry-rejected"),
        ("sink.bulk-flush.max-actions", "5"),
        ("sink.bulk-flush.max-size", "1 mb"),
        ("sink.bulk-flush.interval", "2 s"),
        ("sink.bulk-flush.backoff.max-retries", "3"),
        ("connection.timeout", "5 s"),
        ("socket.timeout", "5 s"),
        ("format", "json"),
        ("sink.bulk-flush.backoff.strategy", "EXPONENTIAL"),
        ("sink.bulk-flush.backoff.delay", "50 ms"),
        ("sink.delivery-guarantee", "AT_LEAST_ONCE"),
        ("sink.flush-on-checkpoint", "true"),
        ("sink.retry-on-conflicts", "-1"),
        ("connection.path-prefix", "/search"),
        ("connection.request-timeout", "1 s"),
        ("json.timestamp-format.standard", "SQL"),
    ];
    assert_eq!(refusal(&ElasticsearchConnector, &table, &[&basic[..], &flink].concat()), None);
    let unlimited = [("sink.bulk-flush.max-actions", "-1"), ("sink.bulk-flush.max-size", "0")];
    assert_eq!(refusal(&ElasticsearchConnector, &table, &[basic, unlimited].concat()), None);
    for (pairs, expected) in [
        (&[("index", "i")][..], "option 'hosts' is missing"),
        (&[("hosts", "http://a:9200;http://b:9200"), ("index", "i")], "expected one address like"),
        (&[("hosts", "http://h"), ("index", "i"), ("sink.delivery-guarantee", "exactly-once")], "with a PRIMARY KEY"),
        (&[("hosts", "http://h"), ("index", "i"), ("connection.path-prefix", "/a?b")], "expected a path like"),
        (&[("hosts", "http://h"), ("index", "i"), ("tls.ca.pem", "x")], "'hosts' has no TLS"),
        (&[("hosts", "http://h")], "option 'index' is missing"),
        (&[("hosts", "http://h"), ("index", "a-{x}")], "no column `x`"),
        (&[("hosts", "http://h"), ("index", "a-{ts")], "has no closing '}'"),
        (&[("hosts", "http://h"), ("index", "a-{ts|nonsense}")], "option 'index'"),
        (&[("hosts", "http://h"), ("index", "i"), ("format", "csv")], "found 'csv', expected 'json'"),
        (&[("hosts", "http://h"), ("index", "i"), ("failure-handler", "x")], "'fail', 'ignore' or 'retry-rejected'"),
        (&[("hosts", "http://h"), ("index", "i"), ("password", "x")], "found a secret in plain text"),
    ] {
        let message = refusal(&ElasticsearchConnector, &table, pairs).expect(expected);
        assert!(message.contains(expected), "{expected}: {message}");
    }
}
