//! An established connection to a broker, after TCP, TLS and CONNECT. It transfers bytes and sends pings; the caller
//! parses and writes all other packets.

use super::packet::{self, ConnAck, FixedHeader, MqttConnect, MqttPacket, PACKET_BYTES};
use super::reason;
use crate::error::{Error, Result};
use crate::net::trust::{self, ServerCheck};
use crate::secrets::SecretResolver;
use bytes::{Buf, BytesMut};
use ef_proto::connector::{MqttBroker, MqttConnectionOptions, MqttVersion};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::secret::{SecretString, SecretTemplate};
use futures::future::BoxFuture;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_rustls::TlsConnector;

/// Timeout for TCP, TLS and the broker's response together.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of the read buffer, unless a packet is longer. A few hundred messages share the cost of a read.
pub const READ_BYTES: usize = 32 << 10;

/// A byte stream to an MQTT broker: TCP, with or without TLS.
pub trait BrokerStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> BrokerStream for S {}

/// An established connection to an MQTT broker, with its input and output buffers.
pub struct BrokerLink {
    pub reading: ReadHalf<Box<dyn BrokerStream>>,
    pub writing: WriteHalf<Box<dyn BrokerStream>>,
    /// Bytes that arrived after the CONNACK.
    pub input: BytesMut,
    /// Outgoing packets, of which the first `sent` bytes are written.
    pub out: Vec<u8>,
    sent: usize,
    /// The TLS layer may still buffer written bytes, so a flush is needed.
    unflushed: bool,
    pub ack: ConnAck,
    /// An upper bound for the round-trip time to the broker.
    pub round_trip: Duration,
    keep_alive: Duration,
    heard: Instant,
    pings: Interval,
    /// Number of pings on this connection.
    pub ping_count: u64,
}

impl BrokerLink {
    pub fn unsent(&self) -> &[u8] {
        &self.out[self.sent..]
    }

    /// Whether all packets were sent.
    pub fn is_sent(&self) -> bool {
        self.unsent().is_empty() && !self.unflushed
    }

    pub fn send_ping(&mut self) {
        self.ping_count += 1;
        self.out.extend_from_slice(&packet::PINGREQ);
    }

    /// Reads without waiting. False: no bytes are available now; [`Self::exchange`] detects a closed connection.
    pub async fn read_ready(&mut self) -> std::result::Result<bool, String> {
        let bytes = tokio::select! {
            biased;
            read = tokio::task::unconstrained(read_some(&mut self.reading, &mut self.input)) => {
                read.map_err(|error| error.to_string())?
            }
            () = std::future::ready(()) => 0,
        };
        if bytes > 0 {
            self.heard = Instant::now();
        }
        Ok(bytes > 0)
    }

    /// Reads, writes or queues a ping, whichever is possible first. Cancel-safe. Err: why the connection was lost.
    pub async fn exchange(&mut self, reads: bool) -> std::result::Result<(), String> {
        if self.sent == self.out.len() {
            self.out.clear();
            self.sent = 0;
        }

        let unsent = &self.out[self.sent..];
        tokio::select! {
            read = read_some(&mut self.reading, &mut self.input), if reads => {
                if read.map_err(|error| error.to_string())? == 0 {
                    return Err("the broker has closed the connection".into());
                }
                self.heard = Instant::now();
            }
            written = write_some(&mut self.writing, unsent), if !unsent.is_empty() || self.unflushed => {
                let bytes = written.map_err(|error| error.to_string())?;
                self.unflushed = bytes > 0;
                self.sent += bytes;
            }
            _ = self.pings.tick() => {
                // Without reading, a closed connection is not noticed.
                if !reads {
                    self.heard = Instant::now();
                } else if self.heard.elapsed() > self.keep_alive.mul_f32(1.5) {
                    return Err(format!("the broker has sent nothing for {} s", self.heard.elapsed().as_secs()));
                }
                self.send_ping();
            }
        }
        Ok(())
    }
}

/// Why an MQTT connection failed, and whether a retry can succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MqttConnectionError {
    /// A temporary error.
    Passing(String),
    /// The user has to change something: credentials, certificates or permissions.
    Lasting(String),
}

impl MqttConnectionError {
    pub fn words(&self) -> &str {
        match self {
            MqttConnectionError::Passing(words) | MqttConnectionError::Lasting(words) => words,
        }
    }
}

impl From<packet::MalformedPacket> for MqttConnectionError {
    fn from(packet::MalformedPacket(what): packet::MalformedPacket) -> MqttConnectionError {
        MqttConnectionError::Passing(format!("the broker sent {what}"))
    }
}

/// Sleeps until this time; forever if there is none.
pub async fn at(instant: Option<Instant>) {
    match instant {
        Some(instant) => tokio::time::sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

/// Reads the available bytes.
pub async fn read_some(reading: &mut (impl AsyncReadExt + Unpin), input: &mut BytesMut) -> io::Result<usize> {
    if input.capacity() - input.len() < READ_BYTES / 4 {
        // Reserve only half of the buffer size, so that `BytesMut` can move a partial packet to the front instead of allocating.
        input.reserve(READ_BYTES / 2);
    }
    reading.read_buf(input).await
}

/// Writes, and returns the number of bytes written. If `bytes` is empty, flushes what TLS has buffered.
async fn write_some(writing: &mut (impl AsyncWriteExt + Unpin), bytes: &[u8]) -> io::Result<usize> {
    if bytes.is_empty() { writing.flush().await.map(|()| 0) } else { writing.write(bytes).await }
}

/// Opens connections to an MQTT broker. Secrets are resolved for each connection, so that it uses rotated ones.
#[derive(Clone, Debug)]
pub struct MqttDialler {
    pub connection: MqttConnectionOptions,
    pub client_id: String,
    pub secrets: SecretResolver,
}

impl MqttDialler {
    /// Describes a connection error for the user, who only knows the table.
    pub fn describe_error(&self, attempt: usize, link_error: &MqttConnectionError) -> String {
        let MqttBroker { host, port, .. } = self.broker(attempt);
        let words = link_error.words();
        if words.starts_with("broker") {
            format!("MQTT {words}")
        } else {
            format!("MQTT broker {host}:{port}: {words}")
        }
    }

    pub fn broker(&self, attempt: usize) -> &MqttBroker {
        &self.connection.brokers[attempt % self.connection.brokers.len()]
    }

    /// Fails if a secret is missing or a certificate cannot be parsed, before any connection is made.
    pub fn check(&self) -> Result<()> {
        self.reveal(&self.connection.username)?;
        self.reveal(&self.connection.password)?;
        if self.connection.brokers.iter().any(|broker| broker.tls) { self.tls().map(drop) } else { Ok(()) }
    }

    fn reveal(&self, template: &Option<SecretTemplate>) -> Result<Option<SecretString>> {
        let revealed = template.as_ref().map(|template| self.secrets.reveal(template)).transpose()?;
        match revealed {
            Some(text) if text.expose().len() > 65_535 => {
                Err(Error::invalid("a user name or password has more than 65535 bytes, which MQTT cannot carry"))
            }
            other => Ok(other),
        }
    }

    fn tls(&self) -> Result<ClientConfig> {
        if !Feature::Tls.is_built() {
            return Err(Feature::Tls.missing());
        }

        let reveal =
            |template: &Option<SecretTemplate>| template.as_ref().map(|it| self.secrets.reveal(it)).transpose();
        let ca = reveal(&self.connection.ca)?;
        let mut config = trust::build_client_config(ca.as_ref().map(SecretString::expose), ServerCheck::ListedNames)?;
        if let Some((chain, key)) = reveal(&self.connection.certificate)?.zip(reveal(&self.connection.key)?) {
            trust::add_client_certificate(&mut config, chain.expose(), key.expose())?;
        }
        Ok(config)
    }

    /// Connects to a broker; `attempt` chooses the URL.
    pub async fn dial(
        &self,
        attempt: usize,
        clean_start: bool,
    ) -> std::result::Result<BrokerLink, MqttConnectionError> {
        self.dial_and_track_connect(attempt, clean_start, &mut false).await
    }

    /// Like [`Self::dial`]. Sets `is_unanswered` if a CONNECT got no CONNACK, so that the broker may have started a session.
    pub async fn dial_and_track_connect(
        &self,
        attempt: usize,
        clean_start: bool,
        is_unanswered: &mut bool,
    ) -> std::result::Result<BrokerLink, MqttConnectionError> {
        let MqttBroker { host, port, tls } = self.broker(attempt);
        let place = |words: String| format!("broker {host}:{port}: {words}");
        let connecting = self.connect(host, *port, *tls, clean_start, is_unanswered);
        match tokio::time::timeout(DIAL_TIMEOUT, connecting).await {
            Ok(Ok(link)) => Ok(link),
            Ok(Err(MqttConnectionError::Passing(words))) => Err(MqttConnectionError::Passing(place(words))),
            Ok(Err(MqttConnectionError::Lasting(words))) => Err(MqttConnectionError::Lasting(place(words))),
            Err(_) => {
                Err(MqttConnectionError::Passing(place(format!("no answer within {} s", DIAL_TIMEOUT.as_secs()))))
            }
        }
    }

    async fn connect(
        &self,
        host: &str,
        port: u16,
        tls: bool,
        clean: bool,
        is_unanswered: &mut bool,
    ) -> std::result::Result<BrokerLink, MqttConnectionError> {
        let missing = |error: Error| MqttConnectionError::Lasting(error.message);
        let config = if tls { Some(self.tls().map_err(missing)?) } else { None };
        let username = self.reveal(&self.connection.username).map_err(missing)?;
        let password = self.reveal(&self.connection.password).map_err(missing)?;
        let dialled = Instant::now();
        let socket = TcpStream::connect((host, port)).await.map_err(classify_error)?;
        let handshake = dialled.elapsed();
        socket.set_nodelay(true).map_err(classify_error)?;

        let mut stream: Box<dyn BrokerStream> = match config {
            Some(config) => encrypt(config, host, socket).await?,
            None => Box::new(socket),
        };
        let connection = &self.connection;

        let hello = MqttConnect {
            version: connection.version,
            client_id: &self.client_id,
            clean_start: clean,
            keep_alive_s: u16::try_from(connection.keep_alive_ms / 1_000).unwrap_or(u16::MAX),
            session_expiry_s: u32::try_from(connection.session_expiry_ms / 1_000).unwrap_or(u32::MAX),
            receive_max: connection.inflight,
            username: username.as_ref().map(SecretString::expose),
            password: password.as_ref().map(SecretString::expose),
        };

        let greeted = Instant::now();
        *is_unanswered = true;
        stream.write_all(&hello.write()).await.map_err(classify_error)?;
        stream.flush().await.map_err(classify_error)?;
        let mut input = BytesMut::with_capacity(READ_BYTES);

        let ack = loop {
            if let Some(frame) = FixedHeader::of(&input)?.filter(|frame| input.len() >= frame.bytes()) {
                let packet = packet::read(connection.version, frame, &input[frame.head..frame.bytes()])?;
                let MqttPacket::ConnAck(ack) = packet else {
                    return Err(MqttConnectionError::Passing(
                        "the server does not answer a CONNECT with a CONNACK; is it an MQTT broker?".into(),
                    ));
                };
                input.advance(frame.bytes());
                break ack;
            }

            if input.len() > PACKET_BYTES {
                return Err(MqttConnectionError::Passing(
                    "the server's answer is not a CONNACK; is it an MQTT broker?".into(),
                ));
            }

            if stream.read_buf(&mut input).await.map_err(classify_error)? == 0 {
                // Some brokers close the connection when they do not support the version, others when they do not
                // accept the client id.
                let why = match connection.version {
                    MqttVersion::V5 => "; does the broker support MQTT 5, or only 3.1.1 ('protocol.version')?",
                    MqttVersion::V311 => "",
                };
                return Err(MqttConnectionError::Passing(format!(
                    "the broker closed the connection after the CONNECT{why}"
                )));
            }
        };

        *is_unanswered = false;
        if ack.reason != 0 {
            let mut words = format!("refused the connection: {}", reason::meaning(connection.version, ack.reason));
            if let Some(text) = &ack.text {
                words += &format!(", `{text}`");
            }
            let passes = reason::may_pass(connection.version, ack.reason);
            return Err(if passes { MqttConnectionError::Passing(words) } else { MqttConnectionError::Lasting(words) });
        }

        let seconds = ack.keep_alive.map(u64::from).unwrap_or(connection.keep_alive_ms / 1_000);
        let keep_alive = Duration::from_secs(if seconds == 0 { 65_535 } else { seconds });
        let (reading, writing) = tokio::io::split(stream);
        let heard = Instant::now();
        let mut pings = interval_at(choose_first_ping(heard, keep_alive / 2), keep_alive / 2);
        pings.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let round_trip = handshake.min(heard - greeted);
        Ok(BrokerLink {
            reading,
            writing,
            input,
            out: Vec::new(),
            sent: 0,
            unflushed: false,
            ack,
            round_trip,
            keep_alive,
            heard,
            pings,
            ping_count: 0,
        })
    }
}

/// Moves the first ping ahead to a full second, so that the pings of many connections share a wake-up.
fn choose_first_ping(now: Instant, interval: Duration) -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();

    let due = now + interval;
    if !CLUSTER || interval < Duration::from_secs(2) {
        return due;
    }
    due - Duration::new(0, (due - *ORIGIN.get_or_init(|| now)).subsec_nanos())
}

/// Performs the TLS handshake. An invalid certificate is a permanent error; a broken connection is not. The future is
/// boxed so that a build without TLS omits its code: inlined in the caller's future, it would be linked even if
/// unreachable.
fn encrypt(
    config: ClientConfig,
    host: &str,
    socket: TcpStream,
) -> BoxFuture<'_, std::result::Result<Box<dyn BrokerStream>, MqttConnectionError>> {
    assert!(Feature::Tls.is_built(), "a build without TLS has no TLS configuration");
    Box::pin(async move {
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|_| {
            MqttConnectionError::Lasting(format!("`{host}` is not a valid host name for TLS certificate verification"))
        })?;
        let connected = TlsConnector::from(Arc::new(config)).connect(name, socket).await;
        Ok(Box::new(connected.map_err(classify_error)?) as Box<dyn BrokerStream>)
    })
}

/// With TLS 1.3, a broker refuses the client's certificate only after the handshake.
fn classify_error(error: io::Error) -> MqttConnectionError {
    match if Feature::Tls.is_built() { trust::describe_refusal(&error) } else { None } {
        Some(refusal) => MqttConnectionError::Lasting(refusal),
        None => MqttConnectionError::Passing(error.to_string()),
    }
}
