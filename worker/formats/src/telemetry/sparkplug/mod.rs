//! Sparkplug B, one row per metric. The topic `spBv1.0/group/type/node[/device]` identifies the sender, whose last birth
//! resolves aliases and data types. The members of a template instance are metrics named `instance/member`.

mod births;
mod payload;
mod sequence;

use super::cell::{Cell, CellWriter, positions};
use crate::column::DecoderColumn;
use crate::error::{ErrorContext, Result};
use crate::field_error::{FieldParseError, FieldParseResult, NulledFields, problem};
use crate::limits::check_expansion;
use crate::options::telemetry::SPARKPLUG_COLUMNS;
use crate::records::RecordParser;
use births::{Birth, Births};
use ef_proto::connector::telemetry::SparkplugOptions;
use ef_proto::schema::Schema;
use payload::{DATA_TYPES, Metric, MetricValue, Payload};
use sequence::RebirthRequests;

/// The deepest nesting of templates.
const DEPTH_MAX: usize = 16;
/// The position of `value` in [`SPARKPLUG_COLUMNS`].
const VALUE: usize = 9;
/// The quality of all metrics of a sender that has died.
const STALE_QUALITY: i64 = 500;

/// Parses the messages of an MQTT source.
pub struct SparkplugParser {
    /// For each column, its position in [`SPARKPLUG_COLUMNS`].
    positions: Vec<usize>,
    writer: CellWriter,
    births: Births,
    options: SparkplugOptions,
    requests: RebirthRequests,
    lost_messages: u64,
    topic: Vec<u8>,
    received_ms: i64,
    /// Buffers for the key of the sender in `births`, and for a value as JSON.
    key: String,
    json: Vec<u8>,
}

/// The parts of a Sparkplug topic. The device is empty for messages of the edge node itself.
#[derive(Clone, Copy)]
struct Topic<'a> {
    group: &'a str,
    message_type: &'a str,
    node: &'a str,
    device: &'a str,
}

impl<'a> Topic<'a> {
    /// Returns `None` for the STATE message of a host application, which has no metrics.
    fn parse(topic: &'a [u8]) -> FieldParseResult<Option<Topic<'a>>> {
        let mut levels = str::from_utf8(topic).unwrap_or_default().split('/');
        match std::array::from_fn(|_| levels.next().unwrap_or_default()) {
            ["spBv1.0", "STATE", _, "", "", ""] | ["STATE", ..] => Ok(None),
            ["spBv1.0", group, message_type @ ("NBIRTH" | "NDATA" | "NDEATH" | "NCMD"), node, device @ "", ""]
            | ["spBv1.0", group, message_type @ ("DBIRTH" | "DDATA" | "DDEATH" | "DCMD"), node, device, ""]
                if !node.is_empty() && device.is_empty() == message_type.starts_with('N') =>
            {
                Ok(Some(Topic { group, message_type, node, device }))
            }
            _ => Err(problem("expected a Sparkplug topic such as spBv1.0/group/DDATA/node/device")),
        }
    }
}

/// A callback for a metric with its full name.
type MetricVisitor<'a> = dyn FnMut(&[u8], &Metric<'_>) -> FieldParseResult<()> + 'a;

/// Calls `each` with every metric, and with the members of template instances after them. Aliases and omitted data types
/// are resolved by `birth`.
fn visit(
    metrics: &[Metric<'_>],
    parent: (&[u8], usize),
    birth: Option<&Birth>,
    each: &mut MetricVisitor<'_>,
) -> FieldParseResult<()> {
    let (prefix, depth) = parent;
    if depth > DEPTH_MAX {
        return Err(problem(format!("templates are nested deeper than {DEPTH_MAX} levels")));
    }

    for metric in metrics {
        let joined;
        let (name, mut datatype) = match metric.alias.filter(|_| metric.name.is_empty()) {
            Some(alias) => {
                let (name, datatype) =
                    birth.and_then(|birth| birth.aliases.get(&alias)).ok_or_else(|| describe_unknown_alias(alias))?;
                (name.as_bytes(), *datatype)
            }
            None if prefix.is_empty() => (metric.name, 0),
            None => {
                joined = [prefix, metric.name].join(&b'/');
                (&joined[..], 0)
            }
        };

        if metric.datatype != 0 {
            datatype = metric.datatype;
        } else if datatype == 0 {
            let declared = birth.zip(str::from_utf8(name).ok()).and_then(|(birth, name)| birth.datatypes.get(name));
            datatype = declared.copied().unwrap_or(0);
        }

        each(name, &Metric { datatype, ..*metric })?;
        if let MetricValue::Template(template) = metric.value {
            let mut members = Payload::members(template)?;
            for member in &mut members {
                member.timestamp = member.timestamp.or(metric.timestamp);
                member.is_historical |= metric.is_historical;
                if member.find_quality()? == payload::GOOD_QUALITY {
                    member.properties = metric.properties;
                }
            }
            visit(&members, (name, depth + 1), birth, each)?;
        }
    }
    Ok(())
}

#[cold]
fn describe_unknown_alias(alias: u64) -> Box<FieldParseError> {
    problem(format!(
        "alias {alias} is in no birth since the sender's last death or lost message; request one with the command Node \
         Control/Rebirth or 'sparkplug.request-rebirth' = 'true'. If aliases never change, 'sparkplug.on-gap' = 'keep-aliases' \
         keeps them after lost messages"
    ))
}

fn session(payload: &Payload<'_>) -> Option<u64> {
    let value = payload.metrics.iter().find(|metric| metric.name == b"bdSeq")?.value;
    if let MetricValue::Integer(session) = value { Some(session) } else { None }
}

fn declared(payload: &Payload<'_>) -> FieldParseResult<Birth> {
    let mut birth = Birth { session: session(payload), ..Birth::default() };
    let mut bytes = 0;
    visit(&payload.metrics, (b"", 0), None, &mut |name, metric| {
        bytes += name.len();
        let name = String::from_utf8_lossy(name).into_owned();
        birth.aliases.extend(metric.alias.map(|alias| (alias, (name.clone(), metric.datatype))));
        birth.datatypes.insert(name, metric.datatype);
        check_expansion(bytes)
    })?;
    Ok(birth)
}

fn text(text: &[u8]) -> Cell<'_> {
    if text.is_empty() { Cell::Null } else { Cell::Text(text) }
}

impl SparkplugParser {
    pub fn new(schema: &Schema, options: SparkplugOptions, writer: CellWriter) -> Result<SparkplugParser> {
        let positions = positions(schema, &SPARKPLUG_COLUMNS)?;
        let births = Births::default();
        Ok(SparkplugParser {
            positions,
            writer,
            births,
            options,
            requests: RebirthRequests::default(),
            lost_messages: 0,
            topic: Vec::new(),
            received_ms: 0,
            key: String::new(),
            json: Vec::new(),
        })
    }

    fn append_message(
        &mut self,
        topic: Topic<'_>,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let kind = &topic.message_type[1..];
        if kind == "CMD" && self.options.skips_commands {
            return Ok(0);
        }

        self.key.clear();
        self.key.extend([topic.group, "/", topic.node, "/", topic.device]);
        if kind == "BIRTH" {
            // Even if this birth cannot be read, the aliases of the previous one are no longer valid.
            self.births.remove(&self.key);
        }

        let payload = Payload::read(payload)?;
        match topic.message_type {
            "NBIRTH" => self.births.insert(&self.key, declared(&payload)?)?,
            "NDEATH" if self.is_outdated_will(&payload) => return Ok(0),
            _ => {}
        }
        if kind != "CMD" && topic.message_type != "NDEATH" {
            self.check_sequence(topic, &payload)?;
        }
        if topic.message_type == "DBIRTH" {
            self.births.insert(&self.key, declared(&payload)?)?;
        }

        let appended = self.append_rows(topic, &payload, columns, nulled);
        if kind == "DEATH" {
            self.births.remove(&self.key);
        } else if kind == "DATA" && appended.is_err() && self.lacks_birth(&payload) {
            self.request_rebirth(topic);
        }
        appended
    }

    /// Whether a death is the will of an earlier session, which the broker publishes after the edge node has reconnected.
    fn is_outdated_will(&self, death: &Payload<'_>) -> bool {
        let current = self.births.get(&self.key).and_then(|birth| birth.session);
        current.zip(session(death)).is_some_and(|(current, dead)| current != dead)
    }

    /// Any lost message may have been a birth that assigned other aliases.
    fn check_sequence(&mut self, topic: Topic<'_>, payload: &Payload<'_>) -> FieldParseResult<()> {
        let Some(seq) = payload.seq.filter(|_| !self.options.is_partial) else { return Ok(()) };
        let node = &self.key[..self.key.len() - topic.device.len()];

        let missing = self.births.advance_sequence(node, seq as u8, payload.timestamp)?;
        if missing == 0 {
            return Ok(());
        }

        self.lost_messages += u64::from(missing);
        if !self.options.keeps_aliases {
            self.births.forget_aliases(node);
        }
        self.request_rebirth(topic);
        Ok(())
    }

    fn lacks_birth(&self, payload: &Payload<'_>) -> bool {
        let Some(birth) = self.births.get(&self.key).filter(|birth| !birth.datatypes.is_empty()) else { return true };
        payload.metrics.iter().filter_map(|metric| metric.alias).any(|alias| !birth.aliases.contains_key(&alias))
    }

    fn request_rebirth(&mut self, topic: Topic<'_>) {
        if self.options.requests_rebirth {
            self.requests.add(topic.group, topic.node, self.received_ms);
        }
    }

    fn append_rows(
        &mut self,
        topic: Topic<'_>,
        payload: &Payload<'_>,
        columns: &mut [DecoderColumn],
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let birth = self.births.get(&self.key);
        let mut rows = 0;
        let mut bytes = 0;
        let mut put_row = |device: &str, name: &[u8], metric: &Metric<'_>| {
            (rows, bytes) = (rows + 1, bytes + self.key.len() + device.len() + name.len());
            check_expansion(bytes)?;
            let number = |number: Option<u64>| {
                number.map_or(Cell::Null, |it| i64::try_from(it).map_or(Cell::Unsigned(it), Cell::Integer))
            };

            for (column, at) in columns.iter_mut().zip(&self.positions) {
                let cell = match *at {
                    0 => Cell::Text(topic.group.as_bytes()),
                    1 => Cell::Text(topic.node.as_bytes()),
                    2 => text(device.as_bytes()),
                    3 => Cell::Text(topic.message_type.as_bytes()),
                    4 => number(payload.seq),
                    5 => text(name),
                    6 => number(metric.alias),
                    7 => Cell::Millis(
                        metric.timestamp.or(payload.timestamp).map_or(self.received_ms, |time| time as i64),
                    ),
                    8 => DATA_TYPES
                        .get(metric.datatype as usize)
                        .filter(|_| metric.datatype != 0)
                        .map_or(Cell::Null, |it| text(it.as_bytes())),
                    VALUE => Some(metric.value.cell(metric.datatype, &mut self.json)?)
                        .filter(|it| it.is_for(&column.ty))
                        .unwrap_or(Cell::Null),
                    10 => Cell::Boolean(metric.is_historical),
                    11 => Cell::Boolean(metric.is_transient),
                    _ if topic.message_type.ends_with("DEATH") => Cell::Integer(STALE_QUALITY),
                    _ => Cell::Integer(metric.find_quality()?.into()),
                };
                self.writer.put(column, cell, nulled)?;
            }
            Ok(())
        };

        match topic.message_type {
            "NDEATH" => {
                // The payload of a will dates from the start of its session.
                let death = Metric { timestamp: Some(self.received_ms as u64), ..Metric::default() };
                [""].into_iter()
                    .chain(self.births.devices(&self.key))
                    .try_for_each(|device| put_row(device, b"", &death))?;
            }
            "DDEATH" => put_row(topic.device, b"", &Metric::default())?,
            _ => visit(&payload.metrics, (b"", 0), birth, &mut |name, metric| {
                match metric.value {
                MetricValue::Template(_) => Ok(()),
                MetricValue::Integer(bits) if metric.datatype == 0 && bits > 127 => Err(problem(
                    "an integer has no data type, so its sign is unknown; request a birth with the command Node Control/Rebirth",
                )
                .within(&String::from_utf8_lossy(name))),
                _ => put_row(topic.device, name, metric),
            }
            })?,
        }
        Ok(rows)
    }
}

impl RecordParser for SparkplugParser {
    const LINES: std::result::Result<(), &'static str> = Err("format 'sparkplug' is for MQTT messages");

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        _: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let name = std::mem::take(&mut self.topic);
        let appended = Topic::parse(&name)
            .and_then(|topic| topic.map_or(Ok(0), |topic| self.append_message(topic, payload, columns, nulled)));
        self.topic = name;
        appended
    }

    fn count_lost_messages(&self) -> u64 {
        self.lost_messages
    }

    fn take_request(&mut self) -> Option<(String, Vec<u8>)> {
        self.requests.take(self.received_ms)
    }

    fn announce(&mut self, topic: &[u8], received_ms: i64) {
        topic.clone_into(&mut self.topic);
        self.received_ms = received_ms;
    }

    fn state(&self) -> Option<String> {
        serde_json::to_string(&self.births).ok().filter(|_| !self.births.is_empty())
    }

    fn restore(&mut self, state: &str) -> Result<()> {
        self.births = serde_json::from_str(state).corrupt(|| "cannot read the checkpointed Sparkplug births".into())?;
        Ok(())
    }
}
