//! A secure channel over one TCP connection to the configured address (OPC UA part 6, sections 6.7 and 7.1).
//!
//! The library encodes, signs and encrypts. Receiving is done here, because the library's client buffers chunks of any
//! announced size, panics on short ones, and does not check a handshake chunk against the server's certificate. After
//! an error, the channel must be dropped.

use super::binary::{BinaryReader, name_status};
use super::identity::{ClientIdentity, generate_random_number};
use super::response::{MESSAGE_BYTES_MAX, ServiceResponse, connection_error, create_encoding_context, is_too_large};
use crate::error::{Error, ErrorContext, Result};
use crate::net::guard::AddressGuard;
use crate::opcua::options::EndpointAddress;
use bytes::{Bytes, BytesMut};
use opcua_core::RequestMessage;
use opcua_core::comms::buffer::SendBuffer;
use opcua_core::comms::secure_channel::{Role, SecureChannel};
use opcua_core::comms::tcp_types::{HelloMessage, MIN_CHUNK_SIZE};
use opcua_core::sync::RwLock;
use opcua_crypto::{CertificateStore, KeySize, SecurityPolicy, X509};
use opcua_types::{
    BinaryDecodable, BinaryEncodable, ChannelSecurityToken, CloseSecureChannelRequest, DateTime, MessageSecurityMode,
    NodeId, OpenSecureChannelRequest, OpenSecureChannelResponse, RequestHeader, SecurityTokenRequestType,
    SimpleBinaryEncodable, StatusCode,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

const CHUNK_BYTES: usize = 65_536;
/// The kind and size of a chunk, and then the id of its channel.
const FRAME_HEADER_BYTES: usize = 8;
const CHUNK_HEADER_BYTES: usize = 12;
/// The chunk header and the id of the keys.
const SYMMETRIC_HEADER_BYTES: usize = 16;
const SEQUENCE_HEADER_BYTES: usize = 8;
/// The longest padding that a chunk can announce, with its length byte.
const PADDING_BYTES_MAX: usize = 256;
/// The headers, padding and signature of a chunk.
const CHUNK_OVERHEAD_BYTES_MAX: usize = 128;
/// The id of its type, which precedes a request.
const TYPE_ID_BYTES: usize = 4;
/// How much of a server's reason for closing the connection is shown.
const REASON_CHARS_MAX: usize = 200;
/// How many chunks may arrive without completing a response. This is enough to skip one that is too large.
const CHUNKS_WITHOUT_RESPONSE_MAX: usize = 4 * MESSAGE_BYTES_MAX / MIN_CHUNK_SIZE;
/// A handshake response needs about three RSA blocks. Each one is decrypted before the sender is verified.
const HANDSHAKE_BLOCKS_MAX: usize = 8;
/// Chunk numbers may wrap when they are this close to their maximum, to a number below this.
const WRAP_MARGIN: u32 = 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The largest response takes this long at about 220 kbit/s.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);
const KEY_LIFETIME_MS: u32 = 3_600_000;

/// How a channel is secured, and between whom.
#[derive(Clone)]
pub struct ChannelSecurity {
    pub policy: SecurityPolicy,
    pub mode: MessageSecurityMode,
    pub client: ClientIdentity,
    pub server: X509,
}

/// The received part of a response.
#[derive(Default)]
struct PendingResponse {
    is_handshake: bool,
    is_too_large: bool,
    bytes: Vec<u8>,
}

/// A connection on which several requests can be in flight.
pub struct OpcUaChannel {
    /// The token of the session on this channel.
    pub session_token: NodeId,
    /// By how much the server's clock was ahead at its last response.
    pub clock_lead_ms: i64,
    /// The server has closed the connection because a request or its response was too large.
    pub has_exceeded_limit: bool,
    /// The largest request that the server accepts.
    request_bytes_max: usize,
    stream: TcpStream,
    security: Option<ChannelSecurity>,
    cipher: SecureChannel,
    outgoing: SendBuffer,
    incoming: BytesMut,
    last_chunk: Option<u32>,
    chunks_without_response: usize,
    last_handle: u32,
    renew_at: Instant,
    pending: BTreeMap<u32, PendingResponse>,
    /// Responses that have arrived during a call. There is at most one for each request of [`OpcUaChannel::send`].
    queued: VecDeque<ServiceResponse>,
}

impl OpcUaChannel {
    pub async fn open(address: &EndpointAddress, security: Option<ChannelSecurity>) -> Result<OpcUaChannel> {
        OpcUaChannel::open_on_socket(connect_socket(address).await?, &address.url, security).await
    }

    pub async fn open_on_socket(
        stream: TcpStream,
        url: &str,
        security: Option<ChannelSecurity>,
    ) -> Result<OpcUaChannel> {
        let mut channel = OpcUaChannel {
            session_token: NodeId::null(),
            clock_lead_ms: 0,
            has_exceeded_limit: false,
            request_bytes_max: MESSAGE_BYTES_MAX,
            stream,
            cipher: create_cipher(security.as_ref()),
            security,
            outgoing: SendBuffer::new(CHUNK_BYTES, MESSAGE_BYTES_MAX, 0, true),
            incoming: BytesMut::new(),
            last_chunk: None,
            chunks_without_response: 0,
            // A late response to a request of the session's previous channel must not match one of this channel.
            last_handle: generate_random_number() / 4,
            renew_at: Instant::now(),
            pending: BTreeMap::new(),
            queued: VecDeque::new(),
        };

        limit_wait(channel.negotiate_limits(url)).await?;
        channel.exchange_keys(SecurityTokenRequestType::Issue).await?;
        Ok(channel)
    }

    /// The header has the server's time, because servers may refuse requests that seem old.
    pub fn create_header(&mut self) -> RequestHeader {
        self.last_handle = self.last_handle.checked_add(1).unwrap_or(1);
        RequestHeader {
            authentication_token: self.session_token.clone(),
            timestamp: DateTime::now_with_offset(chrono::Duration::milliseconds(self.clock_lead_ms)),
            request_handle: self.last_handle,
            ..RequestHeader::default()
        }
    }

    /// Sends a request, and returns its id. [`OpcUaChannel::receive`] returns the response.
    pub async fn send(&mut self, request: RequestMessage) -> Result<u32> {
        if Instant::now() >= self.renew_at {
            self.exchange_keys(SecurityTokenRequestType::Renew).await?;
        }
        limit_wait(self.write_request(request)).await
    }

    /// Waits for the next response to [`OpcUaChannel::send`]. Cancelling this loses nothing.
    pub async fn receive(&mut self) -> Result<ServiceResponse> {
        loop {
            if let Some(response) = self.queued.pop_front() {
                return Ok(response);
            }
            if let Some((_, response)) = self.read_chunk().await? {
                return Ok(response);
            }
        }
    }

    pub fn has_queued_response(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Sends a request and waits for its response, which may have a bad status.
    pub async fn exchange(&mut self, request: RequestMessage) -> Result<ServiceResponse> {
        // A server would close the connection instead.
        if request.byte_len(&self.cipher.context().context()) + TYPE_ID_BYTES > self.request_bytes_max {
            let server_ms = DateTime::now().as_chrono().timestamp_millis() + self.clock_lead_ms;
            return Ok(ServiceResponse::from_fault(StatusCode::BadRequestTooLarge, server_ms));
        }

        let id = self.send(request).await?;
        self.await_response(id).await
    }

    /// Like [`OpcUaChannel::exchange`], but a bad status is an error.
    pub async fn call<Response: BinaryDecodable>(&mut self, request: RequestMessage) -> Result<Response> {
        let service = request.type_name();
        self.exchange(request).await?.decode(service)
    }

    pub async fn close(mut self) {
        let request = CloseSecureChannelRequest { request_header: self.create_header() };
        // The server also frees the channel when it notices the closed connection.
        let _ = limit_wait(self.write_request(request.into())).await;
    }

    async fn negotiate_limits(&mut self, url: &str) -> Result<()> {
        let chunks_max = MESSAGE_BYTES_MAX / MIN_CHUNK_SIZE;
        let hello = HelloMessage::new(url, CHUNK_BYTES, CHUNK_BYTES, MESSAGE_BYTES_MAX, chunks_max);
        self.stream.write_all(&SimpleBinaryEncodable::encode_to_vec(&hello)).await.map_err(report_broken_connection)?;

        let frame = self.read_frame().await?;
        let mut reader = BinaryReader::new(&frame[FRAME_HEADER_BYTES..]);
        let _version = reader.read_u32();
        let chunk_bytes = reader.read_u32().unwrap_or(0) as usize;
        if !frame.starts_with(b"ACKF") || chunk_bytes < MIN_CHUNK_SIZE {
            return Err(report_malformed_chunk());
        }

        self.outgoing.revise(chunk_bytes, 0, 0);
        let _send_buffer = reader.read_u32();
        let message_bytes = reader.read_u32().unwrap_or(0) as usize;
        let chunks = reader.read_u32().unwrap_or(0) as usize;
        let limits = [message_bytes, chunks.saturating_mul(chunk_bytes.min(CHUNK_BYTES) - CHUNK_OVERHEAD_BYTES_MAX)];
        self.request_bytes_max = limits.into_iter().filter(|limit| *limit > 0).fold(MESSAGE_BYTES_MAX, usize::min);
        Ok(())
    }

    async fn exchange_keys(&mut self, request_type: SecurityTokenRequestType) -> Result<()> {
        let client_nonce = self.cipher.security_policy().random_nonce();
        self.cipher.set_local_nonce(client_nonce.as_ref());
        let request = OpenSecureChannelRequest {
            request_header: RequestHeader { authentication_token: NodeId::null(), ..self.create_header() },
            client_protocol_version: 0,
            request_type,
            security_mode: self.cipher.security_mode(),
            client_nonce,
            requested_lifetime: KEY_LIFETIME_MS,
        };
        let id = limit_wait(self.write_request(request.into())).await?;
        let response: OpenSecureChannelResponse = self.await_response(id).await?.decode("OpenSecureChannel")?;

        // The library expires keys by this machine's clock, which the server's may not match.
        let token = ChannelSecurityToken { created_at: DateTime::now(), ..response.security_token };
        let lifetime_ms = token.revised_lifetime.clamp(1_000, KEY_LIFETIME_MS);
        self.renew_at = Instant::now() + Duration::from_millis(lifetime_ms.into()) / 2;
        self.cipher.set_security_token(token);

        if self.security.is_some() {
            if response.server_nonce.as_ref().len() != self.cipher.local_nonce().len() {
                return Err(report_malformed_chunk());
            }
            self.cipher.set_remote_nonce(response.server_nonce.as_ref());
            suppress_logs(|| self.cipher.derive_keys());
        }
        Ok(())
    }

    async fn write_request(&mut self, request: RequestMessage) -> Result<u32> {
        let failed = || "cannot encode a request".to_owned();
        let id = request.request_header().request_handle;
        let is_handshake = matches!(request, RequestMessage::OpenSecureChannel(_));
        self.pending.insert(id, PendingResponse { is_handshake, ..PendingResponse::default() });
        suppress_logs(|| self.outgoing.write(id, request, &self.cipher)).unavailable(failed)?;

        loop {
            if self.outgoing.should_encode_chunks() {
                suppress_logs(|| self.outgoing.encode_next_chunk(&self.cipher)).unavailable(failed)?;
            }
            if !self.outgoing.can_read() {
                return Ok(id);
            }
            self.outgoing.read_into_async(&mut self.stream).await.map_err(report_broken_connection)?;
        }
    }

    /// Each chunk has a short timeout and the response a long one, so that a large response can cross a slow link.
    async fn await_response(&mut self, request: u32) -> Result<ServiceResponse> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        while Instant::now() < deadline {
            match limit_wait(self.read_chunk()).await? {
                Some((id, response)) if id == request => return Ok(response),
                Some((_, response)) => self.queued.push_back(response),
                None => {}
            }
        }
        Err(connection_error(format!("no complete response within {} s", CALL_TIMEOUT.as_secs())))
    }

    async fn read_frame(&mut self) -> Result<Bytes> {
        loop {
            if let Some(size) = self.incoming.get(4..).and_then(|rest| BinaryReader::new(rest).read_u32()) {
                if !(CHUNK_HEADER_BYTES..=2 * CHUNK_BYTES).contains(&(size as usize)) {
                    return Err(report_malformed_chunk());
                }
                if self.incoming.len() >= size as usize {
                    let frame = self.incoming.split_to(size as usize).freeze();
                    return if frame.starts_with(b"ERR") { Err(self.read_server_error(&frame)) } else { Ok(frame) };
                }
            }

            self.incoming.reserve(CHUNK_BYTES);
            if self.stream.read_buf(&mut self.incoming).await.map_err(report_broken_connection)? == 0 {
                return Err(connection_error("the server has closed the connection"));
            }
        }
    }

    fn read_server_error(&mut self, frame: &[u8]) -> Error {
        let mut reader = BinaryReader::new(&frame[FRAME_HEADER_BYTES..]);
        let status = reader.read_status().unwrap_or(StatusCode::Bad);
        self.has_exceeded_limit = is_too_large(status);

        let mut message = format!("the server has closed the connection with {}", name_status(status));
        let reason = String::from_utf8_lossy(reader.read_string().unwrap_or_default());
        if !reason.is_empty() {
            message += &format!(" ({:?})", reason.chars().take(REASON_CHARS_MAX).collect::<String>());
        }
        connection_error(message)
    }

    /// Returns the response that the next chunk completes, with the id of its request.
    async fn read_chunk(&mut self) -> Result<Option<(u32, ServiceResponse)>> {
        let frame = self.read_frame().await?;
        self.chunks_without_response += 1;
        if self.chunks_without_response > CHUNKS_WITHOUT_RESPONSE_MAX {
            return Err(connection_error(format!("no complete response in {CHUNKS_WITHOUT_RESPONSE_MAX} chunks")));
        }

        let is_handshake = frame.starts_with(b"OPN");
        let content = if is_handshake { self.unseal_handshake(&frame) } else { self.unseal_message(&frame) };
        let content = content.ok_or_else(report_malformed_chunk)?;

        let mut reader = BinaryReader::new(&content);
        let number = reader.read_u32().ok_or_else(report_malformed_chunk)?;
        let id = reader.read_u32().ok_or_else(report_malformed_chunk)?;
        let is_next =
            |last: u32| number == last.wrapping_add(1) || last >= u32::MAX - WRAP_MARGIN && number < WRAP_MARGIN;
        if !self.last_chunk.replace(number).is_none_or(is_next) {
            return Err(report_malformed_chunk());
        }

        let Some(pending) = self.pending.get_mut(&id).filter(|pending| pending.is_handshake == is_handshake) else {
            return Ok(None);
        };
        pending.is_too_large |= pending.bytes.len() + reader.rest.len() > MESSAGE_BYTES_MAX;
        if !pending.is_too_large {
            pending.bytes.extend_from_slice(reader.rest);
        }

        let fault = match frame[3] {
            b'C' => return Ok(None),
            b'F' => pending.is_too_large.then_some(StatusCode::BadResponseTooLarge),
            _ => Some(reader.read_status().unwrap_or(StatusCode::BadDecodingError)),
        };
        Ok(Some((id, self.finish_response(id, fault))))
    }

    fn finish_response(&mut self, id: u32, fault: Option<StatusCode>) -> ServiceResponse {
        self.chunks_without_response = 0;
        let message = self.pending.remove(&id).unwrap_or_default().bytes;
        let now_ms = DateTime::now().as_chrono().timestamp_millis();
        let response = match fault {
            Some(status) => ServiceResponse::from_fault(status, now_ms + self.clock_lead_ms),
            None => ServiceResponse::parse(&message.into(), now_ms + self.clock_lead_ms),
        };

        self.clock_lead_ms = response.server_ms - now_ms;
        response
    }

    /// Decrypts and verifies a chunk. Returns it from its sequence header on.
    fn unseal_message(&self, frame: &Bytes) -> Option<Bytes> {
        let signature_bytes = self.security.as_ref().map_or(0, |security| security.policy.symmetric_signature_size());
        if !frame.starts_with(b"MSG") || frame.len() < SYMMETRIC_HEADER_BYTES + SEQUENCE_HEADER_BYTES + signature_bytes
        {
            return None;
        }

        if self.cipher.security_mode() == MessageSecurityMode::SignAndEncrypt {
            return decrypt_message(&self.cipher, frame);
        }

        let chunk = suppress_logs(|| self.cipher.verify_and_remove_security(frame.clone())).ok()?.data;
        Some(chunk.slice_ref(chunk.get(SYMMETRIC_HEADER_BYTES..)?))
    }

    /// Like `unseal_message`, with the pinned certificate instead of the policy and sender that the chunk claims. The
    /// padding stays, because decoding ends before it.
    fn unseal_handshake(&self, frame: &Bytes) -> Option<Bytes> {
        let mut reader = BinaryReader::new(&frame[CHUNK_HEADER_BYTES..]);
        let _policy = reader.read_string()?;
        let _sender = reader.read_string()?;
        let _receiver = reader.read_string()?;
        let Some(ChannelSecurity { policy, client, server, .. }) = &self.security else {
            return Some(frame.slice_ref(reader.rest));
        };

        // Decrypting only a short response that is due limits the measurements for a timing attack.
        let is_expected = self.pending.values().any(|pending| pending.is_handshake);
        let is_short = reader.rest.len() <= HANDSHAKE_BLOCKS_MAX * client.key.size();
        if !is_expected || !is_short || !reader.rest.len().is_multiple_of(client.key.size()) {
            return None;
        }

        let header_bytes = frame.len() - reader.rest.len();
        let mut plain = frame.to_vec();
        let content_bytes = policy.asymmetric_decrypt(&client.key, reader.rest, &mut plain[header_bytes..]).ok()?;
        plain.truncate(header_bytes + content_bytes);

        let server_key = server.public_key().ok()?;
        let (signed, signature) = plain.split_at(header_bytes + content_bytes.checked_sub(server_key.size())?);
        policy.asymmetric_verify_signature(&server_key, signed, signature).ok()?;
        Some(Bytes::copy_from_slice(&signed[header_bytes..]))
    }
}

/// Decrypts and verifies a chunk that is long enough for its headers and signature. The library panics if the announced
/// padding starts before its buffer, so the chunk is placed behind a margin, which is not signed.
fn decrypt_message(cipher: &SecureChannel, frame: &[u8]) -> Option<Bytes> {
    let token = BinaryReader::new(&frame[CHUNK_HEADER_BYTES..]).read_u32()?;
    let sealed = [&[0; PADDING_BYTES_MAX][..], frame].concat();
    let content_start = PADDING_BYTES_MAX + SYMMETRIC_HEADER_BYTES;
    let signed = PADDING_BYTES_MAX..sealed.len() - cipher.security_policy().symmetric_signature_size();
    let encrypted = content_start..sealed.len();

    let mut plain = vec![0; sealed.len()];
    let content_end =
        suppress_logs(|| cipher.symmetric_decrypt_and_verify(&sealed, signed, encrypted, token, &mut plain)).ok()?;
    (content_start <= content_end).then(|| Bytes::from(plain).slice(content_start..content_end))
}

/// At the level `trace`, the library logs keys and unencrypted chunks, which may contain a password.
fn suppress_logs<T>(work: impl FnOnce() -> T) -> T {
    tracing::dispatcher::with_default(&tracing::Dispatch::none(), work)
}

fn create_cipher(security: Option<&ChannelSecurity>) -> SecureChannel {
    // The constructor looks for key files, and logs errors without them. Our keys may be secrets, which stay off the
    // disk.
    let no_files = Arc::new(RwLock::new(CertificateStore::new("/dev/null".as_ref())));
    let context = Arc::new(RwLock::new(create_encoding_context()));
    let mut cipher = suppress_logs(|| SecureChannel::new(no_files, Role::Client, context));

    if let Some(security) = security {
        cipher.set_security_policy(security.policy);
        cipher.set_security_mode(security.mode);
        cipher.set_cert(Some(security.client.certificate.clone()));
        cipher.set_private_key(Some(security.client.key.clone()));
        cipher.set_remote_cert(Some(security.server.clone()));
    }
    cipher
}

pub async fn connect_socket(EndpointAddress { host, port, .. }: &EndpointAddress) -> Result<TcpStream> {
    let addresses =
        tokio::net::lookup_host((host.as_str(), *port)).await.unavailable(|| "cannot resolve the host".into())?;
    let mut failure = "the host has no address".to_owned();

    for address in addresses {
        if let Err(refusal) = AddressGuard::of_process().admit(host, address.ip()) {
            failure = refusal;
            continue;
        }
        failure = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return stream.set_nodelay(true).map(|()| stream).map_err(report_broken_connection),
            Ok(Err(error)) => format!("cannot connect: {error}"),
            Err(_) => format!("cannot connect within {} s", CONNECT_TIMEOUT.as_secs()),
        };
    }
    Err(connection_error(failure))
}

async fn limit_wait<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let result = timeout(RESPONSE_TIMEOUT, work).await;
    result.map_err(|_| connection_error(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs())))?
}

fn report_broken_connection(error: std::io::Error) -> Error {
    connection_error(format!("the connection has failed: {error}"))
}

fn report_malformed_chunk() -> Error {
    connection_error("a response is not valid OPC UA, or its signature is wrong")
}

#[cfg(test)]
mod tests;
