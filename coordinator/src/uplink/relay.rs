//! Passes the rows of sites on, message by message: to the worker that reads them, or up to the parent. Looks only at each Hello.
//! A message waits here until the other side takes it, and one stream that stands still holds up no other. The end of either side
//! ends the other; the site's sender then dials again.
//!
//! To the parent streams share the connection of the [`link`](super::link), which costs something also while nothing is sent, and
//! end with it. Only those for which the parent has no room there have connections of their own.

use crate::access::{Caller, Right};
use crate::leader::{Handle, Request as Ask, Response as Answer, SourceAt};
use crate::meta::access::member_id;
use crate::security::Security;
use ef_proto::connector::BRIDGE_MESSAGE_BYTES_MAX;
use ef_proto::error::{Code, Error, causes};
use ef_proto::place::is_within;
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Down, Hello, Up, bridge_server};
use ef_tls::{Role, Way};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

/// Messages of one direction that the other side has not taken yet; HTTP/2 has buffers of its own.
const AHEAD: usize = 1;
/// The time for the first Hello, and for a connection to the next place.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often it is looked whether a site may still send.
const LOOK: Duration = Duration::from_secs(5);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);

/// The connection to the parent, while it is there.
#[derive(Clone)]
pub struct Above {
    pub way: Way,
    pub url: String,
    pub channel: Channel,
    /// Has a permit for each stream that the channel may carry besides the link.
    pub room: Arc<Semaphore>,
}

/// The way to where a stream is read, or a step nearer.
struct Next {
    channel: Channel,
    /// Held as long as the stream is part of a shared connection.
    _room: Option<OwnedSemaphorePermit>,
    /// Changes when the connection to the parent has ended. None: the way does not lead there.
    up: Option<watch::Receiver<Option<Above>>>,
}

impl Next {
    async fn lost(&mut self) -> Status {
        if let Some(up) = &mut self.up
            && up.changed().await.is_ok()
        {
            return Status::unavailable("the connection to the coordinator above has ended");
        }
        // It leads elsewhere, or nothing will follow that connection.
        std::future::pending().await
    }
}

type Answers = mpsc::Sender<Result<Down, Status>>;

/// One for the coordinator.
#[derive(Clone)]
pub struct Relay {
    handle: Handle,
    /// The way to the sources of the worker in this process.
    local: Option<Way>,
    /// Has the certificate with which workers are dialled; None: there is no TLS.
    security: Option<Arc<Security>>,
    /// None while the parent does not answer.
    up: watch::Receiver<Option<Above>>,
}

impl Relay {
    pub fn new(
        handle: Handle,
        local: Option<Way>,
        security: Option<Arc<Security>>,
        up: watch::Receiver<Option<Above>>,
    ) -> Relay {
        Relay { handle, local, security, up }
    }

    async fn pass(&self, caller: Option<Arc<Caller>>, mut ups: Streaming<Up>, out: &Answers) -> Result<(), Status> {
        let silent = |_| Status::deadline_exceeded(format!("no Hello within {} s", PATIENCE.as_secs()));
        let Some(first) = timeout(PATIENCE, ups.message()).await.map_err(silent)?? else { return Ok(()) };
        let Some(Body::Hello(Hello { stream, .. })) = &first.body else {
            return Err(Status::invalid_argument("the first message must be a Hello"));
        };
        let stream = stream.clone();
        check(&first, &stream, caller.as_deref())?;
        let mut next = self.source(&stream).await?;
        let mut client = BridgeClient::new(next.channel.clone()).max_decoding_message_size(BRIDGE_MESSAGE_BYTES_MAX);
        let (forward, forwarded) = mpsc::channel(AHEAD);
        forward.send(first).await.expect("it has room for one");
        let up = async {
            while let Some(message) = ups.message().await? {
                check(&message, &stream, caller.as_deref())?;
                if forward.send(message).await.is_err() {
                    // The answers tell why.
                    std::future::pending::<()>().await;
                }
            }
            Ok(())
        };
        let down = async {
            let mut answers = client.link(ReceiverStream::new(forwarded)).await?.into_inner();
            while let Some(answer) = answers.message().await? {
                if out.send(Ok(answer)).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        tokio::select! {
            ended = up => ended,
            ended = down => ended,
            ended = self.revoked(caller.as_deref()) => Err(ended),
            ended = next.lost() => Err(ended),
            () = out.closed() => Ok(()),
        }
    }

    /// Waits until a site that has a certificate is shut out.
    async fn revoked(&self, caller: Option<&Caller>) -> Status {
        let Some(Caller { right: Right::Member(Role::Site), name, .. }) = caller else {
            return std::future::pending().await;
        };
        loop {
            sleep(LOOK).await;
            let request = Ask::Recognise { id: member_id(Role::Site, name), key: None };
            if let Err(error) = self.handle.call(request).await
                && error.code == Code::Denied
            {
                return error.into();
            }
        }
    }

    async fn source(&self, stream: &str) -> Result<Next, Status> {
        let (way, url) = match self.handle.call(Ask::SourceOf { stream: stream.into() }).await? {
            Answer::Source(SourceAt::Here) => {
                let none = || Status::unavailable("the worker in this process has no sources");
                (self.local.clone().ok_or_else(none)?, "http://worker".into())
            }
            Answer::Source(SourceAt::Worker(address)) => {
                let way = self.security.as_ref().map_or(Way::Plain, |security| security.current.way(Role::Worker));
                (way, format!("http://{address}"))
            }
            Answer::Source(SourceAt::Above) => return self.above().await,
            _ => return Err(Error::new(Code::Internal, "the leader has answered another question").into()),
        };
        Ok(Next { channel: dial(&way, &url, Some(KEEPALIVE_EVERY)).await?, _room: None, up: None })
    }

    async fn above(&self) -> Result<Next, Status> {
        let mut up = self.up.clone();
        let none = "nothing here reads this stream, and no coordinator above is connected";
        let above = up.borrow_and_update().clone().ok_or_else(|| Status::unavailable(none))?;
        let (channel, room) = match above.room.clone().try_acquire_owned() {
            Ok(room) => (above.channel, Some(room)),
            // The parent asks for signs of life, and the stream ends with the link.
            Err(_) => (dial(&above.way, &above.url, None).await?, None),
        };
        Ok(Next { channel, _room: room, up: Some(up) })
    }
}

async fn dial(way: &Way, url: &str, keepalive: Option<Duration>) -> Result<Channel, Status> {
    let failed = |why: String| Status::unavailable(format!("no way to {url}: {why}"));
    let endpoint = Endpoint::from_shared(url.to_string()).map_err(|e| failed(causes(&e)))?;
    let mut endpoint = endpoint.connect_timeout(PATIENCE).tcp_nodelay(true);
    if let Some(interval) = keepalive {
        endpoint = endpoint.http2_keep_alive_interval(interval).keep_alive_while_idle(true);
    }
    let connected = timeout(PATIENCE, way.connect(&endpoint)).await;
    connected.map_err(|_| failed("no answer".into()))?.map_err(|e| failed(causes(&e)))
}

/// A site speaks for itself and for those below it, and stays with one stream.
fn check(message: &Up, stream: &str, caller: Option<&Caller>) -> Result<(), Status> {
    let Some(Body::Hello(hello)) = &message.body else { return Ok(()) };
    if hello.stream != stream {
        return Err(Status::invalid_argument("another stream needs another call"));
    }
    let Some(Caller { right: Right::Member(Role::Site), name, .. }) = caller else { return Ok(()) };
    match is_within(&hello.site, name) {
        true => Ok(()),
        false => {
            Err(Status::permission_denied(format!("the site `{name}` does not speak for the site `{}`", hello.site)))
        }
    }
}

#[tonic::async_trait]
impl bridge_server::Bridge for Relay {
    type LinkStream = ReceiverStream<Result<Down, Status>>;

    /// The stream opens at once; what comes of the Hello is told on it.
    async fn link(&self, request: Request<Streaming<Up>>) -> Result<Response<Self::LinkStream>, Status> {
        let caller = request.extensions().get::<Arc<Caller>>().cloned();
        let (out, answers) = mpsc::channel(AHEAD);
        let relay = self.clone();
        tokio::spawn(async move {
            if let Err(status) = relay.pass(caller, request.into_inner(), &out).await {
                // The site may have gone.
                let _ = out.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(answers)))
    }
}
