//! Sample messages of each format, and the rows or errors that they give.

use crate::{MessageDecoder, NulledFieldErrors, decoder, encode};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ef_proto::connector::{OnError, TableFormat, TelemetryFormat, TelemetryOptions};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use serde_json::{Value, json};
use std::io::Write;

const TIME: DataType = DataType::Timestamp(TimestampUnit::Milli);
/// 2026-03-14 07:00:00
const RECEIVED_MS: i64 = 1_773_471_600_000;

pub(super) struct Table {
    schema: Schema,
    pub decoder: MessageDecoder,
}

impl Table {
    pub fn new(format: TelemetryFormat, on_error: OnError) -> Table {
        use DataType::*;
        let map = |value| Map(Box::new(String), Box::new(value));
        let columns = match format {
            TelemetryFormat::Image => vec![("image", Bytes)],
            TelemetryFormat::Influx => vec![
                ("measurement", String),
                ("room", String),
                ("v", Float64),
                ("n", Int32),
                ("note", String),
                ("time", TIME),
                ("fields", map(Float64)),
            ],
            TelemetryFormat::Cbor => {
                vec![("id", String), ("v", Float64), ("ts", TIME), ("raw", Bytes), ("all", Array(Box::new(Int64)))]
            }
            TelemetryFormat::Edgex => vec![
                ("device_name", String),
                ("resourceName", String),
                ("origin", TIME),
                ("value", Float64),
                ("binaryValue", Bytes),
                ("tags", map(String)),
            ],
            TelemetryFormat::Sparkplug => vec![
                ("device_id", String),
                ("message_type", String),
                ("name", String),
                ("timestamp", TIME),
                ("value", String),
            ],
            TelemetryFormat::AccessLog => vec![
                ("remote_addr", String),
                ("time_local", TIME),
                ("request_uri", String),
                ("status", Int32),
                ("agent", String),
            ],
        };
        let schema = Schema::new(columns.into_iter().map(|(name, ty)| Field::new(name, ty, true)).collect());
        let pattern = "$remote_addr [$time_local] \"$request\" $status \"$agent\"".into();
        let format = TableFormat::Telemetry(TelemetryOptions {
            format,
            on_error,
            epoch_unit: None,
            pattern,
            sparkplug: Default::default(),
        });
        Table { decoder: MessageDecoder::new(decoder(&format, &schema).unwrap(), &format, &schema), schema }
    }

    /// The rows of a message, each as the array of its values.
    pub fn read(&mut self, topic: &str, message: &[u8]) -> Result<Value, String> {
        self.decoder.format.announce(topic.as_bytes(), RECEIVED_MS);
        let decoded = self.decoder.decode_whole(message, &mut NulledFieldErrors::default());
        let (batch, mut lines) = (self.decoder.take().unwrap(), Vec::new());
        batch.columns().iter().for_each(|column| column.to_data().validate_full().unwrap());
        assert_eq!(batch.num_rows(), *decoded.as_ref().unwrap_or(&0));
        decoded.map_err(|error| error.to_string())?;
        encode::lines(&self.schema, false).encode(&batch, &mut lines).unwrap();
        let rows = serde_json::Deserializer::from_slice(&lines).into_iter::<Value>().map(Result::unwrap);
        Ok(rows.map(|row| self.schema.fields.iter().map(|field| row[&field.name].clone()).collect::<Value>()).collect())
    }

    #[track_caller]
    fn refuses(&mut self, topic: &str, message: &[u8], cause: &str) {
        let error = self.read(topic, message).expect_err(cause);
        assert!(error.contains(cause), "{error}");
    }
}

fn table(format: TelemetryFormat) -> Table {
    Table::new(format, OnError::Skip)
}

fn hex(text: &str) -> Vec<u8> {
    let digits: String = text.split_whitespace().collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

pub(super) fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

pub(super) const POINTS: &[u8] = b"# comment\ncold\\ room,room=a\\,b\\=c v=-1.5e1,n=3i,note=\"x,\\\"y\\\" z\",ok=t 1773471601500000000\r\n\nm v=2u 1773471602\nm n=1i";

#[test]
fn line_protocol_gives_tags_and_fields_by_name() {
    let expected = json!([
        ["cold room", "a,b=c", -15.0, 3, "x,\"y\" z", "2026-03-14 07:00:01.500", {"v": -15.0, "n": 3.0, "note": null, "ok": 1.0}],
        ["m", null, 2.0, null, null, "2026-03-14 07:00:02.000", {"v": 2.0}],
        ["m", null, null, 1, null, "2026-03-14 07:00:00.000", {"n": 1.0}],
    ]);
    let mut points = table(TelemetryFormat::Influx);
    assert_eq!(points.read("", POINTS), Ok(expected.clone()));
    assert_eq!(points.read("", &gzip(POINTS)), Ok(expected));
    points.refuses("", b"m v=1\nm", "expected a space and fields");
    points.refuses("", b"m n=3000000000i", "column \"n\": expected an integer");
    for byte in (0..=255).filter(|byte: &u8| !byte.is_ascii_digit()) {
        assert!(points.read("", &[&b"m v=1234"[..], &[byte], b"678u"].concat()).is_err(), "{byte}");
    }
    points.refuses("", b"m v=18446744073709551616u", "expected a value such as");
    points.refuses("", b"m v=NaN", "column \"v\": expected a value such as");
    points.refuses("", b"m note=\"open", "no closing quote");
    points.refuses("", &gzip(&vec![b' '; 17 << 20]), "longer than 16 MiB when decompressed");
    points.refuses("", &gzip(POINTS)[..30], "the gzip message is damaged");
    let lenient = Table::new(TelemetryFormat::Influx, OnError::Null).read("", b"m v=\"high\",n=1i");
    assert_eq!(lenient.unwrap()[0].as_array().unwrap()[2..4], [Value::Null, json!(1)]);
}

/// `{"id": (_ "a", "b"), "v": 273.15 as a decimal fraction, "ts": 1(1773471600.5),
/// "raw": h'0102', "all": [_ -1, 2(h'0100')], 7: 1.5}`
pub(super) fn cbor_row() -> Vec<u8> {
    hex(
        "a6 626964 7f61616162ff 6176 c48221196ab3 627473 c1fb41da6d41dc200000 63726177 420102 63616c6c 9f20c2420100ff 07f93e00",
    )
}

#[test]
fn cbor_maps_are_rows() {
    let row = json!(["ab", 273.15, "2026-03-14 07:00:00.500", "AQI=", [-1, 256]]);
    let mut rows = table(TelemetryFormat::Cbor);
    assert_eq!(rows.read("", &cbor_row()), Ok(json!([row])));
    assert_eq!(rows.read("", &[vec![0x82], cbor_row(), cbor_row()].concat()), Ok(json!([row, row])));
    rows.refuses("", &cbor_row()[..20], "truncated");
    rows.refuses("", &[0x81; 100_000], "nested deeper than 64 levels");
    rows.refuses("", &hex("a1 6176 5b7fffffffffffffff"), "truncated");
    rows.refuses("", &hex("9b7fffffffffffffff"), "truncated");
}

pub(super) const EDGEX_REQUEST: &str = r#"{"apiVersion":"v3","event":{"deviceName":"pump","origin":1773471600000000000,"tags":{"site":"a"},"readings":[
{"resourceName":"flow","valueType":"Float32","value":"7.15e+01","origin":1773471601000000000,"tags":{"line":2}},
{"resourceName":"on","valueType":"Bool","value":"true"},{"resourceName":"serial","valueType":"String","value":"0042"}]}}"#;

/// `{"event": {"deviceName": "cam", "readings": [{"valueType": "Binary", "binaryValue": h'ffd8'}]}}`
pub(super) fn edgex_binary() -> Vec<u8> {
    let text = |text: &str| [&[0x60 + text.len() as u8], text.as_bytes()].concat();
    let parts = [hex("a1"), text("event"), hex("a2"), text("deviceName"), text("cam"), text("readings"), hex("81a2")];
    [&parts[..], &[text("valueType"), text("Binary"), text("binaryValue"), hex("42ffd8")]].concat().concat()
}

pub(super) fn enveloped(payload: &[u8]) -> Vec<u8> {
    json!({"payload": BASE64_STANDARD.encode(payload)}).to_string().into_bytes()
}

#[test]
fn edgex_events_give_the_same_rows_in_every_envelope() {
    let expected = json!([
        ["pump", "flow", "2026-03-14 07:00:01.000", 71.5, null, {"site": "a", "line": "2"}],
        ["pump", "on", "2026-03-14 07:00:00.000", 1.0, null, {"site": "a"}],
        ["pump", "serial", "2026-03-14 07:00:00.000", null, null, {"site": "a"}],
    ]);
    let mut readings = table(TelemetryFormat::Edgex);
    for message in
        [EDGEX_REQUEST.into(), format!(r#"{{"payload":{EDGEX_REQUEST}}}"#).into(), enveloped(EDGEX_REQUEST.as_bytes())]
    {
        assert_eq!(readings.read("", &message), Ok(expected.clone()));
    }
    for message in [enveloped(&edgex_binary()), [hex("a1 677061796c6f6164"), edgex_binary()].concat()] {
        assert_eq!(readings.read("", &message), Ok(json!([["cam", null, null, null, "/9g=", {}]])));
    }
    readings.refuses("", br#"{"payload":{"name":"a metric of a service"}}"#, "expected an EdgeX event");
    readings.refuses("", EDGEX_REQUEST.replace("7.15e+01", "high").as_bytes(), "column \"value\": expected a number");
}

fn number(field: u32, value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::uint64::encode(field, &value, &mut bytes);
    bytes
}

fn nested(field: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(field, &content.to_vec(), &mut bytes);
    bytes
}

fn metric(name: &str, alias: u64, datatype: u64, value: Vec<u8>) -> Vec<u8> {
    let given = |field, value| if value == 0 { Vec::new() } else { number(field, value) };
    nested(2, &[nested(1, name.as_bytes()), given(2, alias), given(4, datatype), value].concat())
}

pub(super) const DBIRTH: &str = "spBv1.0/plant/DBIRTH/node/press";
pub(super) const DDATA: &str = "spBv1.0/plant/DDATA/node/press";

pub(super) fn sparkplug_birth() -> Vec<u8> {
    let data_set = [nested(2, b"a"), number(3, 1), nested(4, &nested(1, &number(1, 0xff)))].concat();
    [
        number(1, RECEIVED_MS as u64 + 1_000),
        metric("celsius", 1, 2, number(10, 0xffe9)),
        metric("offset", 2, 4, number(11, -5_i64 as u64)),
        metric("motor", 3, 19, nested(18, &metric("rpm", 0, 3, number(10, 900)))),
        metric("wave", 4, 23, nested(16, &hex("feff 0100"))),
        metric("table", 5, 16, nested(17, &data_set)),
    ]
    .concat()
}

pub(super) fn sparkplug_data() -> Vec<u8> {
    let minus_one = || number(10, 0xffff_ffff);
    [
        metric("", 1, 0, minus_one()),
        metric("offset", 0, 0, number(7, 1)),
        metric("", 3, 0, nested(18, &metric("rpm", 0, 0, minus_one()))),
    ]
    .concat()
}

fn column(rows: Result<Value, String>, at: usize) -> Value {
    rows.unwrap().as_array().unwrap().iter().map(|row| row[at].clone()).collect()
}

#[test]
fn sparkplug_births_resolve_aliases_and_signs_also_after_a_restore() {
    let mut metrics = table(TelemetryFormat::Sparkplug);
    metrics.refuses(DDATA, &sparkplug_data(), "alias 1 is in no birth");
    metrics.refuses(DDATA, &metric("celsius", 0, 0, number(10, 0xffe9)), "its sign is unknown");
    let born = metrics.read(DBIRTH, &sparkplug_birth());
    assert_eq!(column(born, 4), json!(["-23", "-5", "900", "[-2,1]", r#"{"columns":["a"],"rows":[[-1]]}"#]));
    let mut restored = table(TelemetryFormat::Sparkplug);
    restored.decoder.format.restore(&metrics.decoder.format.state().unwrap()).unwrap();
    let row = |name: &str, value: Value| json!(["press", "DDATA", name, "2026-03-14 07:00:00.000", value]);
    let expected = json!([row("celsius", json!("-1")), row("offset", Value::Null), row("motor/rpm", json!("-1"))]);
    assert_eq!(restored.read(DDATA, &sparkplug_data()), Ok(expected));
    restored.refuses("spBv1.0/plant/DDATA/node/lathe", &sparkplug_data(), "alias 1 is in no birth");
    restored.refuses("plant/press", &sparkplug_data(), "expected a Sparkplug topic");
    assert_eq!(restored.read("spBv1.0/STATE/scada", br#"{"online":true}"#), Ok(json!([])));
    let deep = (0..100).fold(Vec::new(), |inner, _| metric("t", 0, 19, nested(18, &inner)));
    restored.refuses(DDATA, &deep, "nested deeper than 16 levels");
}

#[test]
fn the_death_of_an_edge_node_covers_its_devices_unless_it_is_of_an_earlier_session() {
    let (mut metrics, session) = (table(TelemetryFormat::Sparkplug), |id| metric("bdSeq", 0, 8, number(11, id)));
    metrics.read("spBv1.0/plant/NBIRTH/node", &session(7)).unwrap();
    metrics.read(DBIRTH, &sparkplug_birth()).unwrap();
    assert_eq!(metrics.read("spBv1.0/plant/NDEATH/node", &session(6)), Ok(json!([])));
    assert_eq!(column(metrics.read("spBv1.0/plant/NDEATH/node", &session(7)), 0), json!([null, "press"]));
    assert_eq!(column(metrics.read("spBv1.0/plant/DDEATH/node/press", b""), 1), json!(["DDEATH"]));
    metrics.read("spBv1.0/plant/NBIRTH/node", &session(8)).unwrap();
    metrics.refuses(DDATA, &sparkplug_data(), "alias 1 is in no birth");
}

pub(super) const REQUESTS: &[u8] =
    br#"::1 [14/Mar/2026:08:00:00 +0100] "GET /a b?q=\"\xC3\xA4\x22 HTTP/1.1" 200 "-" "appended"
10.0.0.1 [14/Mar/2026:07:00:01 +0000] "\x16\x03\x01" 400 "curl \"8\\""#;

#[test]
fn access_log_lines_are_split_by_their_pattern() {
    let expected = json!([
        ["::1", "2026-03-14 07:00:00.000", "/a b?q=\"ä\"", 200, null],
        ["10.0.0.1", "2026-03-14 07:00:01.000", null, 400, "curl \"8\\"],
    ]);
    let mut requests = table(TelemetryFormat::AccessLog);
    assert_eq!(requests.read("", REQUESTS), Ok(expected));
    requests.refuses("", b"::1 [14/Mar/2026:08:00:00 +0100] \"GET", "expected \"\\\" \" after $request");
}
