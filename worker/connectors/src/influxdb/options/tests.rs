//! Tests of the table options, and of how columns become tags, fields and time.

use super::*;
use crate::delivery::testing::{options, refusal, schema};
use crate::influxdb::InfluxDbConnector;
use ef_proto::schema::Schema;

fn columns() -> Schema {
    let ts = DataType::Timestamp(TimestampUnit::Milli);
    schema(&[("site", DataType::String), ("id", DataType::Int64), ("ts", ts), ("v", DataType::Float64)])
}

const KEY: [&str; 3] = ["ts", "site", "id"];

/// Parses the options, and returns the tags, the time column, and the path with its query.
fn parsed(key: &[&str], pairs: &[(&str, &str)]) -> (Vec<usize>, usize, String) {
    let (columns, primary_key) = (columns(), key.iter().map(|name| name.to_string()).collect::<Vec<_>>());
    let table = TableDeclaration { name: "t", columns: &columns, primary_key: &primary_key, changelog: false };
    let mut given = options(&[&[("url", "http://h/")][..], pairs].concat());
    let InfluxDbOptions { tags, time, path, query, .. } = parse(&table, &mut given).expect("well-formed");
    given.finish().expect("all were taken");
    (tags, time, format!("{path} {}", query.iter().map(|(name, value)| format!("{name}={value} ")).collect::<String>()))
}

#[test]
fn the_primary_key_makes_tags_and_time() {
    assert_eq!(parsed(&KEY, &[]), (vec![0, 1], 2, "/write precision=ms ".into()));
    assert_eq!(parsed(&[], &[("tags", "id"), ("time", "ts")]).0, [1]);
    assert!(parsed(&[], &[("tags", "")]).0.is_empty(), "when the table says so");
    assert_eq!(parsed(&KEY, &[("database", "d b")]).2, "/write db=d b precision=ms ");
    let bucket = [("bucket", "b"), ("org", "o"), ("token", "${secret:t}")];
    assert_eq!(parsed(&KEY, &bucket).2, "/api/v2/write bucket=b org=o precision=ms ");
}

#[test]
fn what_does_not_fit_is_refused_with_key_found_and_expected() {
    let (columns, primary_key) = (columns(), KEY.map(str::to_owned));
    let with = TableDeclaration { name: "t", columns: &columns, primary_key: &primary_key, changelog: false };
    let without = TableDeclaration { primary_key: &[], ..with };
    for (table, pairs, expected) in [
        (with, &[][..], "option 'url' is missing, expected an address"),
        (with, &[("url", "ftp://h")], "option 'url': found 'ftp://h', expected an address"),
        (with, &[("url", "http://u:hunter2@h")], "found a user before the host"),
        (with, &[("url", "http://h?a=b")], "expected an address"),
        (without, &[("url", "http://h")], "option 'tags' is missing, expected columns"),
        (with, &[("url", "http://h"), ("tags", "site, x")], "option 'tags': found 'site, x', expected columns"),
        (with, &[("url", "http://h"), ("tags", "site, id, v")], "neither a tag nor the time"),
        (with, &[("url", "http://h"), ("time", "v")], "option 'time': found 'v', expected a column of type TIMESTAMP"),
        (with, &[("url", "http://h"), ("database", "d"), ("bucket", "b")], "expected one of them"),
        (with, &[("url", "http://h"), ("org", "o")], "option 'bucket' is missing"),
        (with, &[("url", "http://h"), ("token", "hunter2")], "found a secret in plain text"),
        (with, &[("url", "http://h"), ("username", "u")], "option 'password' is missing"),
        (with, &[("url", "http://h"), ("measurement", "{x}")], "no column `x`"),
        (with, &[("url", "http://h"), ("measurement", "{v|yyyy}")], "expected a TIMESTAMP, DATE or TIME before '|'"),
        (with, &[("url", "http://h"), ("server", "x")], "expected 'influxdb', 'influxdb1', 'influxdb2', 'influxdb3'"),
        (
            with,
            &[("url", "http://h"), ("token", "${secret:t}"), ("username", "u"), ("password", "${secret:p}")],
            "found 'token' and 'username', expected one of them",
        ),
        (with, &[("url", "http://h"), ("sink.batch.max-rows", "0")], "an integer greater than 0"),
        (with, &[("url", "http://h"), ("tag", "id")], "unknown option 'tag', did you mean 'tags'"),
    ] {
        let message = refusal(&InfluxDbConnector, &table, pairs).expect(expected);
        assert!(message.contains(expected) && !message.contains("hunter2"), "{expected}: {message}");
    }
    let columns = schema(&[
        ("ts", DataType::Timestamp(TimestampUnit::Nano)),
        ("n", DataType::Decimal { precision: 16, scale: 2 }),
    ]);
    let table = TableDeclaration { columns: &columns, ..without };
    let message =
        refusal(&InfluxDbConnector, &table, &[("url", "http://h"), ("tags", "")]).expect("it would be rounded");
    assert!(message.contains("column `n`: an InfluxDB field holds at most 15 digits"), "{message}");
}
