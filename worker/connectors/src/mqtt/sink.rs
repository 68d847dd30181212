//! The sink's subtask: one message per row, at least once. `write` hands messages to the connection's thread, within a
//! limit for their bytes and number; `prepare` returns when the broker has accepted all of them.
//! A row without a valid topic is rejected here, and one that the broker refuses by the connection's thread.

use super::executor::ConnectionExecutor;
use super::identity::SinkClientId;
use super::link::MqttDialler;
use super::outbox::PublishPacket;
use super::packet::{self, MqttPublish, PROTOCOL_BYTES_MAX};
use super::publish_state::SharedPublishState;
use super::publisher::{self, quoted};
use crate::error::{Error, ErrorCode, Result};
use crate::format::encode::RowEncoder;
use crate::{RejectedRows, Sink, SubtaskContext};
use arrow_array::cast::AsArray;
use arrow_array::types::{Int8Type, Int16Type, Int32Type, Int64Type};
use arrow_array::{Array, RecordBatch};
use arrow_schema::DataType as Arrow;
use ef_proto::connector::{MqttSinkOptions as Options, OnClientError, TableFormat, TopicPiece};
use ef_proto::ids::Epoch;
use ef_proto::schema::Schema;
use std::sync::Arc;
use std::time::Duration;

/// One piece of an MQTT topic template: literal text, or a placeholder for a column.
enum Piece {
    Text(String),
    /// Index and name of a column.
    Column(usize, String),
}

/// One subtask of the MQTT sink: publishes one message per row, at least once.
pub struct MqttSinkWriter {
    name: String,
    options: Options,
    topic: Vec<Piece>,
    properties: Vec<u8>,
    encoder: Box<dyn RowEncoder>,
    is_csv: bool,
    outgoing: Arc<SharedPublishState>,
    rejected: RejectedRows,
    _executor: ConnectionExecutor,
    payload: Vec<u8>,
    text: Vec<u8>,
    bytes: u64,
}

impl MqttSinkWriter {
    pub fn open(
        options: &Options,
        format: &TableFormat,
        schema: &Schema,
        changelog: bool,
        place: &SubtaskContext,
    ) -> Result<MqttSinkWriter> {
        let in_table = |error: Error| error.with_message(format!("table \"{}\": {}", place.table, error.message));
        let pieces = MqttSinkWriter::pieces(options, schema).map_err(in_table)?;
        let client_id = match (&options.connection.client_id, place.index) {
            (Some(given), 0) => given.clone(),
            (Some(given), index) => format!("{given}-{index}"),
            (None, index) => format!("edgeflow-{}-{}-{index}", place.job, place.operator),
        };
        let identity = SinkClientId::new(client_id.clone(), options.connection.client_id.is_some());
        let dialler = MqttDialler { connection: options.connection.clone(), client_id, secrets: place.secrets.clone() };
        dialler.check().map_err(in_table)?;

        let expiry = options.message_expiry_ms.map(|ms| u32::try_from(ms / 1_000).unwrap_or(u32::MAX));
        let properties = packet::properties(expiry, options.content_type.as_deref(), &options.user_properties);
        let name = format!("table \"{}\": mqtt client `{}`", place.table, dialler.client_id);
        let rejected = RejectedRows::new(OnClientError::Fail, place);
        let server = place.stall_reasons.reporter();
        let encoder = crate::format_factory::encoder(format, schema, changelog, place)?;
        let (outgoing, executor) = publisher::start(&name, dialler, identity, options, server, rejected.clone())?;

        Ok(MqttSinkWriter {
            name,
            options: options.clone(),
            topic: pieces,
            properties,
            encoder,
            is_csv: format.name() == "csv",
            outgoing,
            rejected,
            _executor: executor,
            payload: Vec::new(),
            text: Vec::new(),
            bytes: 0,
        })
    }

    fn pieces(options: &Options, schema: &Schema) -> Result<Vec<Piece>> {
        let pieces = Options::pieces(&options.topic).unwrap_or_default();
        let piece = |piece: &TopicPiece| match piece {
            TopicPiece::Text(text) => Ok(Piece::Text((*text).to_owned())),
            TopicPiece::Column(name) => {
                let at =
                    schema.index_of(name).ok_or_else(|| Error::invalid(format!("no column `{name}` for the topic")))?;
                Ok(Piece::Column(at, (*name).to_owned()))
            }
        };
        pieces.iter().map(piece).collect()
    }

    /// Encodes a row. None: MQTT cannot represent it, and it is rejected.
    fn message(&mut self, batch: &RecordBatch, row: usize) -> Result<Option<PublishPacket>> {
        self.payload.clear();
        if self.is_csv {
            // As a line, a row without values differs from an empty message.
            self.encoder.encode(&batch.slice(row, 1), &mut self.payload)?;
            self.payload.pop();
        } else {
            self.encoder.write(&batch.slice(row, 1), &mut self.payload, &mut |_| {})?;
        }

        match self.packet(batch, row) {
            Ok(packet) => Ok(Some(packet)),
            Err(why) => self.rejected.reject(&self.payload, &format!("{}: {why}", self.name)).map(|()| None),
        }
    }

    /// Builds the packet for a row whose payload is encoded. Err: why there is none.
    fn packet(&mut self, batch: &RecordBatch, row: usize) -> std::result::Result<PublishPacket, String> {
        self.text.clear();
        for piece in &self.topic {
            match piece {
                Piece::Text(text) => self.text.extend_from_slice(text.as_bytes()),
                Piece::Column(at, name) => append_topic_value(batch.column(*at).as_ref(), row, &mut self.text)
                    .map_err(|what| format!("column `{name}`, part of the topic, {what}"))?,
            }
        }

        if self.text.is_empty() || self.text.len() > 65_535 {
            return Err(format!("a row's topic has {} bytes, 1 to 65535 are accepted", self.text.len()));
        }

        // The packet id is set when the message is sent.
        let pkid = u16::from(self.options.qos > 0);
        let publish = MqttPublish {
            dup: false,
            qos: self.options.qos,
            retain: self.options.retain,
            pkid,
            topic: &self.text,
            properties: &self.properties,
            payload: &self.payload,
        };

        let mut out = Vec::with_capacity(self.text.len() + self.properties.len() + self.payload.len() + 16);
        packet::write_publish(self.options.connection.version, &publish, &mut out);
        if out.len() > PROTOCOL_BYTES_MAX {
            return Err(format!("a message has {} bytes, MQTT allows {PROTOCOL_BYTES_MAX} bytes at most", out.len()));
        }
        Ok(Arc::new(out))
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.options.flush_timeout_ms)
    }

    fn stuck(&self, left: usize) -> Error {
        let seconds = self.options.flush_timeout_ms / 1_000;
        let why = self.outgoing.link_error().map(|why| format!(": {why}")).unwrap_or_default();
        Error::new(
            ErrorCode::Unavailable,
            format!(
                "{}: the broker has accepted nothing for {seconds} s ('sink.flush-timeout'), {left} messages \
                 wait{why}",
                self.name
            ),
        )
    }
}

/// Appends the value of a column, as a level of a topic or a part of one.
pub fn append_topic_value(column: &dyn Array, row: usize, out: &mut Vec<u8>) -> std::result::Result<(), String> {
    if column.is_null(row) {
        return Err("is NULL".into());
    }

    let text = match column.data_type() {
        Arrow::Utf8 => column.as_string::<i32>().value(row).to_owned(),
        Arrow::Boolean => column.as_boolean().value(row).to_string(),
        Arrow::Int8 => column.as_primitive::<Int8Type>().value(row).to_string(),
        Arrow::Int16 => column.as_primitive::<Int16Type>().value(row).to_string(),
        Arrow::Int32 => column.as_primitive::<Int32Type>().value(row).to_string(),
        Arrow::Int64 => column.as_primitive::<Int64Type>().value(row).to_string(),
        other => return Err(format!("is of type {other}")),
    };

    if text.contains(['+', '#', '\0']) {
        return Err(format!("is {}, and a topic cannot have '+', '#' or a zero byte", quoted(&text)));
    }

    out.extend_from_slice(text.as_bytes());
    Ok(())
}

impl Sink for MqttSinkWriter {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        for row in 0..batch.num_rows() {
            let Some(message) = self.message(batch, row)? else { continue };
            self.bytes += message.len() as u64;
            if let Err(left) = self.outgoing.push(message, self.timeout())? {
                return Err(self.stuck(left));
            }
        }
        Ok(())
    }

    fn reach(&mut self, within: Duration) -> Result<()> {
        self.outgoing.reach(within)
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        match self.outgoing.flush(self.timeout())? {
            Ok(()) => Ok(Vec::new()),
            Err(left) => Err(self.stuck(left)),
        }
    }

    fn set_waker(&mut self, waker: std::task::Waker) -> bool {
        self.outgoing.task.set(waker).is_ok()
    }

    fn on_clock(&mut self, _now_ms: i64) -> Result<()> {
        self.outgoing.check()
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let outgoing = self.outgoing.clone();
        Some(Box::new(move || outgoing.leave()))
    }

    fn bytes_written(&self) -> u64 {
        self.bytes
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(&self.rejected)
    }
}

impl Drop for MqttSinkWriter {
    fn drop(&mut self) {
        self.outgoing.stop();
    }
}
