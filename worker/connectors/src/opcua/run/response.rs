//! Decodes the responses of a server. Those that carry values keep them encoded; the library decodes the others.

use super::binary::{BinaryReader, Ticks, is_bad, name_status};
use crate::error::{Error, ErrorCode, Result};
use bytes::Bytes;
use opcua_types::{BinaryDecodable, ContextOwned, DecodingOptions, NamespaceMap, ObjectId, StatusCode};
use std::io::Read;

pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The most changes in a message, and elements in any other list of a response. Arrays in values may be longer.
const LIST_LENGTH_MAX: usize = 200_000;
const STACK_BYTES_MAX: usize = 256 << 10;

/// An error after which the source connects again.
pub fn connection_error(message: impl Into<String>) -> Error {
    Error::new(ErrorCode::Unavailable, message.into())
}

/// The library's limits. Its defaults refuse the responses of large servers.
pub fn create_encoding_context() -> ContextOwned {
    let options = DecodingOptions {
        max_message_size: MESSAGE_BYTES_MAX,
        max_string_length: MESSAGE_BYTES_MAX,
        max_byte_string_length: MESSAGE_BYTES_MAX,
        max_array_length: LIST_LENGTH_MAX,
        ..DecodingOptions::default()
    };
    ContextOwned::new_default(NamespaceMap::new(), options)
}

/// One change of a monitored item.
#[derive(Clone, Debug)]
pub struct ValueChange {
    pub handle: u32,
    pub server_ms: i64,
    /// The item's queue has dropped the changes before this one.
    pub follows_overflow: bool,
    /// An encoded DataValue.
    pub value: Bytes,
}

/// A NotificationMessage.
#[derive(Clone, Debug, Default)]
pub struct ChangeMessage {
    /// A keep-alive has the number of the next message.
    pub sequence: u32,
    pub is_keep_alive: bool,
    /// The server has deleted the subscription.
    pub is_final: bool,
    /// The server's time when it responded.
    pub response_ms: i64,
    pub changes: Vec<ValueChange>,
}

/// A response to Publish.
#[derive(Clone, Debug)]
pub struct PublishedMessage {
    pub subscription: u32,
    /// The unacknowledged messages that the server can send again.
    pub available: Vec<u32>,
    /// More changes wait at the server, which may be older than these.
    pub has_more: bool,
    pub message: ChangeMessage,
}

/// A response whose header is decoded.
pub struct ServiceResponse {
    pub status: StatusCode,
    pub server_ms: i64,
    /// The response with its header, and without.
    whole: Bytes,
    body: Bytes,
}

impl ServiceResponse {
    /// `estimated_ms` replaces a missing time of the server.
    pub fn parse(message: &Bytes, estimated_ms: i64) -> ServiceResponse {
        ServiceResponse::parse_header(message, estimated_ms)
            .unwrap_or_else(|| ServiceResponse::from_fault(StatusCode::BadDecodingError, estimated_ms))
    }

    pub fn from_fault(status: StatusCode, server_ms: i64) -> ServiceResponse {
        ServiceResponse { status, server_ms, whole: Bytes::new(), body: Bytes::new() }
    }

    fn parse_header(message: &Bytes, estimated_ms: i64) -> Option<ServiceResponse> {
        let mut reader = BinaryReader::new(message);
        reader.read_node_id()?;
        let whole = message.slice_ref(reader.rest);

        let server_ms = reader.read_time()?.map_or(estimated_ms, Ticks::to_unix_ms);
        let _request_handle = reader.read_u32()?;
        let status = reader.read_status()?;
        reader.skip_diagnostics()?;
        reader.read_array(|reader| reader.read_string().map(drop))?;
        reader.read_extension_object()?;
        Some(ServiceResponse { status, server_ms, whole, body: message.slice_ref(reader.rest) })
    }

    /// Decodes the response of `service` with the library.
    pub fn decode<T: BinaryDecodable>(&self, service: &str) -> Result<T> {
        if is_bad(self.status) {
            return Err(report_refusal(service, self.status));
        }

        let context = create_encoding_context();
        let mut reader = StackLimitedReader { rest: &self.whole, stack_start: (&raw const context).addr() };
        T::decode(&mut reader, &context.context())
            .map_err(|error| connection_error(format!("the response to {service} is malformed: {error}")))
    }

    pub fn decode_publish(&self) -> std::result::Result<PublishedMessage, StatusCode> {
        self.decode_body(|reader| {
            Some(PublishedMessage {
                subscription: reader.read_u32()?,
                available: reader.read_array(BinaryReader::read_u32)?,
                has_more: reader.read_u8()? != 0,
                message: self.read_message(reader)?,
            })
        })
    }

    pub fn decode_republish(&self) -> std::result::Result<ChangeMessage, StatusCode> {
        self.decode_body(|reader| self.read_message(reader))
    }

    /// The `count` encoded DataValues of a response to Read.
    pub fn decode_values(&self, count: usize) -> std::result::Result<Vec<Bytes>, StatusCode> {
        self.decode_body(|reader| {
            reader.read_length().filter(|length| *length == count)?;
            (0..count).map(|_| Some(self.body.slice_ref(reader.read_data_value()?.bytes))).collect()
        })
    }

    fn decode_body<T>(&self, read: impl FnOnce(&mut BinaryReader) -> Option<T>) -> std::result::Result<T, StatusCode> {
        if is_bad(self.status) {
            return Err(self.status);
        }
        read(&mut BinaryReader::new(&self.body)).ok_or(StatusCode::BadDecodingError)
    }

    fn read_message(&self, reader: &mut BinaryReader) -> Option<ChangeMessage> {
        const DATA_CHANGE: u32 = ObjectId::DataChangeNotification_Encoding_DefaultBinary as u32;
        const STATUS_CHANGE: u32 = ObjectId::StatusChangeNotification_Encoding_DefaultBinary as u32;

        let sequence = reader.read_u32()?;
        let published_ms = reader.read_time()?.map_or(self.server_ms, Ticks::to_unix_ms);
        let count = reader.read_length()?;
        let mut message =
            ChangeMessage { sequence, is_keep_alive: count == 0, response_ms: self.server_ms, ..Default::default() };

        for _ in 0..count {
            match reader.read_extension_object()? {
                (DATA_CHANGE, body) => self.read_changes(body, published_ms, &mut message.changes)?,
                (STATUS_CHANGE, body) => message.is_final |= is_bad(BinaryReader::new(body).read_status()?),
                _ => return None,
            }
        }
        Some(message)
    }

    fn read_changes(&self, body: &[u8], published_ms: i64, changes: &mut Vec<ValueChange>) -> Option<()> {
        let mut reader = BinaryReader::new(body);
        let count = reader.read_length().filter(|count| changes.len() + count <= LIST_LENGTH_MAX)?;
        changes.reserve(count);

        for _ in 0..count {
            let handle = reader.read_u32()?;
            let value = reader.read_data_value()?;
            changes.push(ValueChange {
                handle,
                server_ms: value.server_time.map_or(published_ms, Ticks::to_unix_ms),
                follows_overflow: value.status.overflow(),
                value: self.body.slice_ref(value.bytes),
            });
        }

        // Bytes that are left over would be changes that a wrong count has hidden.
        reader.read_array(BinaryReader::skip_diagnostics)?;
        reader.rest.is_empty().then_some(())
    }
}

/// Whether a request that was refused with this status may succeed with fewer nodes.
pub fn is_too_large(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BadRequestTooLarge
            | StatusCode::BadResponseTooLarge
            | StatusCode::BadTcpMessageTooLarge
            | StatusCode::BadTcpNotEnoughResources
            | StatusCode::BadEncodingLimitsExceeded
            | StatusCode::BadTooManyOperations
            | StatusCode::BadOutOfMemory
    )
}

pub fn report_refusal(request: &str, status: StatusCode) -> Error {
    connection_error(format!("{request} has failed with {}", name_status(status)))
}

/// Fails when it is called too deep in the stack. The library decodes nested diagnostics by unlimited recursion, so a
/// small response could otherwise abort the process.
struct StackLimitedReader<'a> {
    rest: &'a [u8],
    stack_start: usize,
}

impl Read for StackLimitedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if (&raw const buffer).addr().abs_diff(self.stack_start) > STACK_BYTES_MAX {
            return Err(std::io::Error::other("it is nested too deeply"));
        }
        self.rest.read(buffer)
    }
}
