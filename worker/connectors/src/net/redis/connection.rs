//! A connection to a Redis server on a stream of our own, because those of the library cannot use the verifier of
//! [`trust`](crate::net::trust). The library still encodes the commands and parses the replies, in RESP 2.

use ef_proto::connector::RedisServerOptions;
use ef_proto::secret::SecretString;
use redis::{ConnectionLike, ErrorKind, Parser, RedisResult, Value};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

trait ByteStream: Read + Write + Send + Sync {}

impl<Stream: Read + Write + Send + Sync> ByteStream for Stream {}

/// A connection with or without TLS. After an I/O error it must not be reused.
pub struct RedisConnection {
    stream: Box<dyn ByteStream>,
    parser: Parser,
    database: u32,
}

impl RedisConnection {
    /// Connects to one address of the server. With `tls`, it returns only when the server is verified.
    pub fn open(
        server: &RedisServerOptions,
        address: SocketAddr,
        tls: Option<Arc<ClientConfig>>,
    ) -> io::Result<RedisConnection> {
        let connect_timeout = Duration::from_millis(server.connect_timeout_ms);
        let command_timeout = Duration::from_millis(server.command_timeout_ms);
        let mut socket = TcpStream::connect_timeout(&address, connect_timeout)?;
        socket.set_nodelay(true)?;

        set_timeouts(&socket, connect_timeout)?;
        let session = tls.map(|config| shake_hands(&mut socket, &server.host, config)).transpose()?;
        set_timeouts(&socket, command_timeout)?;

        let stream: Box<dyn ByteStream> = match session {
            Some(session) => Box::new(StreamOwned::new(session, socket)),
            None => Box::new(socket),
        };
        Ok(RedisConnection { stream, parser: Parser::new(), database: 0 })
    }

    pub fn log_in(
        &mut self,
        username: Option<&SecretString>,
        password: Option<&SecretString>,
        database: u32,
    ) -> RedisResult<()> {
        if let Some(password) = password {
            let mut command = redis::cmd("AUTH");
            command.arg(username.map(SecretString::expose)).arg(password.expose());
            if let Value::ServerError(refusal) = self.req_command(&command)? {
                let reply = format!("{} {}", refusal.code(), refusal.details().unwrap_or_default());
                return Err((ErrorKind::AuthenticationFailed, "the server has refused the login", reply).into());
            }
        }

        if database != 0 {
            redis::cmd("SELECT").arg(database).exec(self)?;
            self.database = database;
        }
        Ok(())
    }

    pub fn send_commands(&mut self, encoded: &[u8]) -> RedisResult<()> {
        self.stream.write_all(encoded).and_then(|()| self.stream.flush())?;
        Ok(())
    }

    /// An error reply is a value.
    pub fn receive_reply(&mut self) -> RedisResult<Value> {
        self.parser.parse_value(&mut self.stream)
    }
}

fn set_timeouts(socket: &TcpStream, timeout: Duration) -> io::Result<()> {
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))
}

fn shake_hands(socket: &mut TcpStream, host: &str, config: Arc<ClientConfig>) -> io::Result<ClientConnection> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
    while session.is_handshaking() {
        session.complete_io(socket)?;
    }
    Ok(session)
}

impl ConnectionLike for RedisConnection {
    fn req_packed_command(&mut self, encoded: &[u8]) -> RedisResult<Value> {
        self.send_commands(encoded)?;
        self.receive_reply()
    }

    /// The replies before `offset` are those to the queued commands of a transaction. An error among them has aborted it.
    fn req_packed_commands(&mut self, encoded: &[u8], offset: usize, count: usize) -> RedisResult<Vec<Value>> {
        self.send_commands(encoded)?;
        let mut replies = (0..offset + count).map(|_| self.receive_reply()).collect::<RedisResult<Vec<_>>>()?;
        for queued in replies.drain(..offset) {
            queued.extract_error()?;
        }
        Ok(replies)
    }

    fn get_db(&self) -> i64 {
        self.database.into()
    }

    fn check_connection(&mut self) -> bool {
        redis::cmd("PING").exec(self).is_ok()
    }

    fn is_open(&self) -> bool {
        true
    }
}
