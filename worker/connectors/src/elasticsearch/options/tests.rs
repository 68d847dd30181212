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
        ("json.timestamp-format.standard", "SQL"),
    ];
    assert_eq!(refusal(&ElasticsearchConnector, &table, &[&basic[..], &flink].concat()), None);
    for (pairs, expected) in [
        (&[("index", "i")][..], "option 'hosts' is missing"),
        (&[("hosts", "http://a:9200;http://b:9200"), ("index", "i")], "expected one address like"),
        (&[("hosts", "http://h")], "option 'index' is missing"),
        (&[("hosts", "http://h"), ("index", "a-{x}")], "no column `x`"),
        (&[("hosts", "http://h"), ("index", "a-{ts")], "has no '}'"),
        (&[("hosts", "http://h"), ("index", "a-{ts|nonsense}")], "option 'index'"),
        (&[("hosts", "http://h"), ("index", "i"), ("format", "csv")], "found 'csv', expected 'json'"),
        (&[("hosts", "http://h"), ("index", "i"), ("failure-handler", "x")], "'fail', 'ignore' or 'retry-rejected'"),
        (&[("hosts", "http://h"), ("index", "i"), ("password", "x")], "found a secret in plain text"),
    ] {
        let message = refusal(&ElasticsearchConnector, &table, pairs).expect(expected);
        assert!(message.contains(expected), "{expected}: {message}");
    }
}
