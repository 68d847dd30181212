//! Tests that read the encoder's output back with a simple parser, which follows the protocol specification.

use super::*;
use crate::connector::TableDeclaration;
use crate::delivery::testing::{options, schema};
use crate::influxdb::options::parse;
use arrow_array::{ArrayRef, BooleanArray, Float64Array, Int64Array, StringArray, TimestampMicrosecondArray};
use ef_proto::schema::{DataType, TimestampUnit};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq)]
enum Value {
    Float(f64),
    Integer(i64),
    Text(String),
    Boolean(bool),
}

#[derive(Debug, PartialEq)]
struct Point {
    measurement: String,
    tags: BTreeMap<String, String>,
    fields: BTreeMap<String, Value>,
    time: i64,
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    /// The characters that a backslash escapes. None: any character, including a backslash.
    escaped: Option<&'static [u8]>,
}

impl Parser<'_> {
    fn next(&mut self) -> u8 {
        self.at += 1;
        self.text[self.at - 1]
    }

    fn takes(&mut self, byte: u8) -> bool {
        let found = self.text[self.at] == byte;
        self.at += found as usize;
        found
    }

    /// Reads up to one of `ends`, without consuming it.
    fn word(&mut self, ends: &[u8]) -> String {
        let mut word = Vec::new();
        while !ends.contains(&self.text[self.at]) {
            let byte = self.next();
            assert!(!b"\n\r".contains(&byte), "the line ends in a word: {:?}", String::from_utf8_lossy(self.text));
            let next = self.text[self.at];
            let escapes = byte == b'\\' && self.escaped.is_none_or(|escaped| escaped.contains(&next));
            word.push(if escapes { self.next() } else { byte });
        }
        String::from_utf8(word).expect("text")
    }

    fn quoted(&mut self) -> String {
        let mut text = Vec::new();
        loop {
            match self.next() {
                b'"' => return String::from_utf8(text).expect("text"),
                b'\\' if self.escaped.is_none() || b"\"\\".contains(&self.text[self.at]) => text.push(self.next()),
                byte => {
                    assert!(byte != b'\n' || self.escaped.is_some(), "this server ends the line here");
                    text.push(byte);
                }
            }
        }
    }

    fn value(&mut self) -> Value {
        if self.takes(b'"') {
            return Value::Text(self.quoted());
        }
        let word = self.word(b", ");
        match (word.strip_suffix('i'), word.as_str()) {
            (Some(digits), _) => Value::Integer(digits.parse().expect("an integer")),
            (None, "true" | "false") => Value::Boolean(word == "true"),
            (None, _) => Value::Float(word.parse().expect("a number")),
        }
    }

    fn point(&mut self) -> Point {
        let (mut tags, mut fields) = (BTreeMap::new(), BTreeMap::new());
        let measurement = self.word(b", ");
        while self.takes(b',') {
            let name = self.word(b"=");
            assert!(self.takes(b'='));
            let value = self.word(b",= ");
            assert!(!value.is_empty(), "a tag has a value");
            tags.insert(name, value);
        }
        assert!(self.takes(b' '));
        loop {
            let name = self.word(b"=");
            assert!(self.takes(b'='));
            let value = self.value();
            fields.insert(name, value);
            if !self.takes(b',') {
                break;
            }
        }
        assert!(self.takes(b' '));
        let start = self.at;
        while !self.takes(b'\n') {
            self.at += 1;
        }
        let time = std::str::from_utf8(&self.text[start..self.at - 1]).expect("digits").parse().expect("a time");
        Point { measurement, tags, fields, time }
    }
}

#[derive(Clone, Debug)]
struct Row {
    tag: Option<String>,
    odd: String,
    n: Option<i64>,
    d: Option<f64>,
    s: Option<String>,
    b: Option<bool>,
    time: i64,
}

/// An encoder with the tags `tag` and `a ,=b`; the other columns are fields.
fn lines(server: Option<&str>) -> (LineProtocolEncoder, Schema) {
    let (text, ts) = (DataType::String, DataType::Timestamp(TimestampUnit::Micro));
    let columns = [
        ("tag", text.clone()),
        ("a ,=b", text.clone()),
        ("n", DataType::Int64),
        ("x y", DataType::Float64),
        ("s", text),
        ("b", DataType::Boolean),
        ("ts", ts),
    ];
    let schema = schema(&columns);
    let key = ["tag", "a ,=b", "ts"].map(str::to_owned);
    let table = TableDeclaration { name: "my, table=", columns: &schema, primary_key: &key, changelog: false };
    let mut pairs = vec![("url", "http://h")];
    pairs.extend(server.map(|server| ("server", server)));
    let parsed = parse(&table, &mut options(&pairs)).expect("well-formed");
    (LineProtocolEncoder::new(&parsed, &schema), schema)
}

fn batch(schema: &Schema, rows: &[Row]) -> RecordBatch {
    let texts = |of: fn(&Row) -> Option<&str>| -> ArrayRef { Arc::new(rows.iter().map(of).collect::<StringArray>()) };
    let columns: Vec<ArrayRef> = vec![
        texts(|row| row.tag.as_deref()),
        texts(|row| Some(&row.odd)),
        Arc::new(rows.iter().map(|row| row.n).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|row| row.d).collect::<Float64Array>()),
        texts(|row| row.s.as_deref()),
        Arc::new(rows.iter().map(|row| row.b).collect::<BooleanArray>()),
        Arc::new(TimestampMicrosecondArray::from_iter_values(rows.iter().map(|row| row.time))),
    ];
    RecordBatch::try_new(schema.to_arrow(), columns).expect("columns match")
}

fn expected(row: &Row) -> Point {
    let text = |text: &String| Value::Text(text.clone());
    let fields = [
        ("n", row.n.map(Value::Integer)),
        ("x y", row.d.map(Value::Float)),
        ("s", row.s.as_ref().map(text)),
        ("b", row.b.map(Value::Boolean)),
    ];
    let tags = [("tag", row.tag.clone().unwrap_or_default()), ("a ,=b", row.odd.clone())];
    Point {
        measurement: "my, table=".into(),
        tags: tags
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.into(), value))
            .collect(),
        fields: fields.into_iter().filter_map(|(name, value)| Some((name.into(), value?))).collect(),
        time: row.time,
    }
}

/// Mostly characters that are special in the protocol.
const NASTY: &str = "([ ,=\"'\\\\\n\r\t#aiu1é😀]|true|NaN){0,6}";

fn row() -> impl Strategy<Value = Row> {
    let tag = (prop::option::of(NASTY), NASTY);
    let numbers = (prop::option::of(any::<i64>()), prop::option::of(any::<f64>()));
    (tag, numbers, prop::option::of(NASTY), prop::option::of(any::<bool>()), any::<i64>())
        .prop_map(|((tag, odd), (n, d), s, b, time)| Row { tag, odd, n, d, s, b, time })
}

proptest! {
    #[test]
    fn each_row_is_read_back_or_refused(
        rows in prop::collection::vec(row(), 1..20),
        server in prop::sample::select(vec![
            None, Some("influxdb"), Some("influxdb1"), Some("influxdb3"), Some("questdb"), Some("victoriametrics"),
        ]),
    ) {
        let (mut lines, schema) = lines(server);
        let (batch, mut out, mut sent) = (batch(&schema, &rows), Vec::new(), Vec::new());
        let views = lines.prepare(&batch).expect("types match");
        for (at, row) in rows.iter().enumerate() {
            let before = out.len();
            match lines.row(&views, at, &mut out) {
                Ok(()) => sent.push(expected(row)),
                Err(what) => {
                    let texts = [row.tag.as_deref(), Some(row.odd.as_str()), row.s.as_deref()];
                    let is_odd = texts.into_iter().flatten().any(|text| text.contains(['\\', '\n', '\r']))
                        || server == Some("influxdb3") && texts[..2].iter().flatten().any(|tag| tag.contains('\t'));
                    let is_finite = row.d.is_none_or(f64::is_finite);
                    let is_empty = expected(row).fields.is_empty();
                    prop_assert!(is_odd || !is_finite || is_empty, "{what}: {row:?}");
                    out.truncate(before);
                }
            }
        }
        // Output written without a `'server'` option must be readable by all servers.
        let readers: &[&str] = match server {
            Some("influxdb") => &["influxdb1", "influxdb3"],
            Some("influxdb1") => &["influxdb1"],
            Some("influxdb3") => &["influxdb3"],
            Some(_) => &["questdb"],
            None => &["influxdb1", "influxdb3", "questdb"],
        };
        for reader in readers {
            let escaped = match *reader {
                "influxdb1" => Some(&b",= "[..]),
                "influxdb3" => Some(&b",= \\"[..]),
                _ => None,
            };
            let mut parser = Parser { text: &out, at: 0, escaped };
            for point in &sent {
                prop_assert_eq!(&parser.point(), point);
            }
            prop_assert_eq!(parser.at, out.len());
        }
    }
}

#[test]
fn unencodable_value_is_reported_with_column_and_value() {
    let plain = Row { tag: Some("a".into()), odd: "b".into(), n: Some(1), d: None, s: None, b: None, time: 5 };
    let text = |text: &str| Some(text.to_owned());
    for (server, row, expected) in [
        (None, Row { d: Some(f64::NAN), ..plain.clone() }, "column `x y`: \"NaN\" is not a valid number"),
        (None, Row { tag: text("a\\b"), ..plain.clone() }, "column `tag`: \"a\\\\b\" has a backslash"),
        (None, Row { s: text("a\nb"), ..plain.clone() }, "column `s`: \"a\\nb\" has a line end"),
        (
            Some("influxdb"),
            Row { odd: "a\\".into(), ..plain.clone() },
            "column `a ,=b`: \"a\\\\\" ends with a backslash",
        ),
        (Some("influxdb"), Row { tag: text("a\\ b"), ..plain.clone() }, "has a backslash before a space"),
        (Some("influxdb"), Row { tag: text(r"\\host\share"), ..plain.clone() }, "'influxdb2' or 'influxdb3'"),
        (Some("influxdb3"), Row { tag: text("a\tb"), ..plain.clone() }, "has a tab"),
        (Some("influxdb"), Row { tag: text("\n"), ..plain.clone() }, "column `tag`: \"\\n\" has a line end"),
        (None, Row { tag: text("\r"), ..plain.clone() }, "column `tag`: \"\\r\" has a line end"),
        (None, Row { n: None, ..plain.clone() }, "fields are all NULL is not"),
    ] {
        let (mut lines, schema) = lines(server);
        let batch = batch(&schema, &[row]);
        let views = lines.prepare(&batch).expect("types match");
        let what = lines.row(&views, 0, &mut Vec::new()).expect_err(expected);
        assert!(what.contains(expected), "{expected}: {what}");
    }
    let (mut lines, schema) = lines(None);
    let (batch, mut out) = (batch(&schema, &[plain]), Vec::new());
    let views = lines.prepare(&batch).expect("types match");
    lines.row(&views, 0, &mut out).expect("it fits");
    assert_eq!(String::from_utf8_lossy(&out), "my\\,\\ table=,a\\ \\,\\=b=b,tag=a n=1i 5\n");
}
