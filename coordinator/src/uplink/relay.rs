//! Relays the rows of sites, message by message, to the worker that reads them or to the parent. Subscriptions to
//! broadcast tables take the same way. Only the messages that name a stream are inspected.
//! A message waits here until the other side accepts it, and a stalled stream does not block the others.
//! When either side ends, so does the other, and the site's sender reconnects.
//!
//! Streams to the parent share the connection of the [`link`](super::link), because even an idle connection has a cost,
//! and they end with it. Only streams beyond the parent's limit for that connection get their own.

use crate::access::{ApiCaller, CallerRole};
use crate::leader::{LeaderHandle, StreamSourceLocation, list_site_grants};
use crate::meta::access::member_id;
use crate::security::CoordinatorCertificates;
use ef_proto::connector::BRIDGE_MESSAGE_BYTES_MAX;
use ef_proto::error::{ErrorCode, causes};
use ef_proto::features::CLUSTER;
use ef_proto::placement::is_within;
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Down, Hello, Subscribe, Up, bridge_server};
use ef_tls::{ClientTransport, MemberRole};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

/// Number of messages buffered per direction of a relayed row stream. HTTP/2 has its own buffers.
const AHEAD: usize = 1;
/// Timeout for the first message (Hello) of a relayed row stream, and for connecting to the stream's next hop.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often the relay checks whether the edge site that is sending rows has had its certificate revoked.
const LOOK: Duration = Duration::from_secs(5);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);

/// A site's current gRPC connection to its parent coordinator.
#[derive(Clone)]
pub struct ParentConnection {
    pub way: ClientTransport,
    pub url: String,
    pub channel: Channel,
    /// The parent's system clock when the connection was made. 0: it is not known.
    pub clock_ms: u64,
    /// One permit for each row stream that the shared connection to the parent may carry in addition to the control stream.
    pub stream_permits: Arc<Semaphore>,
}

/// The connection over which a site's row stream is forwarded: to the worker that reads it, or to the parent coordinator.
struct NextHop {
    channel: Channel,
    /// A permit that is held while this row stream uses the shared connection to the parent coordinator.
    _permit: Option<OwnedSemaphorePermit>,
    /// Changes when the connection to the parent ends. None if the next hop is not the parent.
    up: Option<watch::Receiver<Option<ParentConnection>>>,
}

impl NextHop {
    async fn lost(&mut self) -> Status {
        if let Some(up) = &mut self.up
            && up.changed().await.is_ok()
        {
            return Status::unavailable("the connection to the parent coordinator has ended");
        }
        // Never resolve: the row stream does not go to the parent, or the parent connection has shut down for good.
        std::future::pending().await
    }
}

type Answers = mpsc::Sender<Result<Down, Status>>;

/// Relays the row streams from sites to a worker or to the parent coordinator. There is one per coordinator.
#[derive(Clone)]
pub struct BridgeRelay {
    handle: LeaderHandle,
    /// The connection to the sources of the worker in this process.
    local: Option<ClientTransport>,
    /// Provides the certificate for connecting to workers. None without TLS.
    security: Option<Arc<CoordinatorCertificates>>,
    /// The connection to the parent. None while the parent is unreachable.
    up: watch::Receiver<Option<ParentConnection>>,
}

impl BridgeRelay {
    pub fn new(
        handle: LeaderHandle,
        local: Option<ClientTransport>,
        security: Option<Arc<CoordinatorCertificates>>,
        up: watch::Receiver<Option<ParentConnection>>,
    ) -> BridgeRelay {
        BridgeRelay { handle, local, security, up }
    }

    async fn pass(&self, caller: Option<Arc<ApiCaller>>, mut ups: Streaming<Up>, out: &Answers) -> Result<(), Status> {
        let silent = |_| Status::deadline_exceeded(format!("the sender sent no Hello within {} s", PATIENCE.as_secs()));
        let Some(first) = timeout(PATIENCE, ups.message()).await.map_err(silent)?? else { return Ok(()) };
        let Some((stream, _)) = stream_and_site(&first) else {
            return Err(Status::invalid_argument("the first message must be a Hello"));
        };

        let stream = stream.to_owned();
        check(&first, &stream, caller.as_deref())?;
        let site = caller.as_deref().filter(|caller| caller.right == CallerRole::Member(MemberRole::Site));
        let is_subscription = matches!(first.body, Some(Body::Subscribe(_)));
        if CLUSTER
            && is_subscription
            && let Some(site) = site
        {
            self.check_subscriber(&site.name, &stream).await?;
        }
        let sender = site.filter(|_| !is_subscription).map(|site| site.name.clone());
        let mut next = self.source(&stream, sender).await?;
        let mut client = BridgeClient::new(next.channel.clone()).max_decoding_message_size(BRIDGE_MESSAGE_BYTES_MAX);
        let (forward, forwarded) = mpsc::channel(AHEAD);
        forward.send(first).await.expect("the channel has capacity for one message");

        let up = async {
            while let Some(message) = ups.message().await? {
                check(&message, &stream, caller.as_deref())?;
                if matches!(message.body, Some(Body::Subscribe(_))) != is_subscription {
                    return Err(Status::invalid_argument("a call either sends rows or follows a broadcast table"));
                }
                if forward.send(message).await.is_err() {
                    // Forwarding to the next hop has failed. Do not end the call here, because the next hop's response
                    // stream will deliver the reason.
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

    /// A child site may receive only the broadcast tables that its own parts join.
    async fn check_subscriber(&self, site: &str, stream: &str) -> Result<(), Status> {
        if list_site_grants(&self.handle, site).await?.has_broadcast_table(stream) {
            return Ok(());
        }
        // The site tries again, because the job may be about to resume.
        Err(Status::unavailable(format!("no part of site `{site}` joins the broadcast table `{stream}` at present")))
    }

    /// Waits until the calling site's certificate is revoked.
    async fn revoked(&self, caller: Option<&ApiCaller>) -> Status {
        let Some(ApiCaller { right: CallerRole::Member(MemberRole::Site), name, .. }) = caller else {
            return std::future::pending().await;
        };
        loop {
            sleep(LOOK).await;
            if let Err(error) = self.handle.check_member_certificate(member_id(MemberRole::Site, name), None).await
                && error.code == ErrorCode::Denied
            {
                return error.into();
            }
        }
    }

    async fn source(&self, stream: &str, sender: Option<String>) -> Result<NextHop, Status> {
        let (way, url) = match self.handle.locate_stream_source(stream.into(), sender).await? {
            StreamSourceLocation::Here => {
                let none = || {
                    Status::unavailable(
                        "cannot deliver the site's rows: the worker in this process runs no source that could \
                     receive them",
                    )
                };
                (self.local.clone().ok_or_else(none)?, "http://worker".into())
            }
            StreamSourceLocation::Worker(address) => {
                let way = self
                    .security
                    .as_ref()
                    .map_or(ClientTransport::Plain, |security| security.current.way(MemberRole::Worker));
                (way, format!("http://{address}"))
            }
            StreamSourceLocation::Above => return self.above().await,
        };
        Ok(NextHop { channel: dial(&way, &url, Some(KEEPALIVE_EVERY)).await?, _permit: None, up: None })
    }

    async fn above(&self) -> Result<NextHop, Status> {
        let mut up = self.up.clone();
        let none = "no job on this coordinator has this stream, and no parent coordinator is connected";
        let above = up.borrow_and_update().clone().ok_or_else(|| Status::unavailable(none))?;
        let (channel, stream_permits) = match above.stream_permits.clone().try_acquire_owned() {
            Ok(stream_permits) => (above.channel, Some(stream_permits)),
            // This connection needs no keepalive: the parent sends its own, and the row stream ends when the control
            // connection does.
            Err(_) => (dial(&above.way, &above.url, None).await?, None),
        };
        Ok(NextHop { channel, _permit: stream_permits, up: Some(up) })
    }
}

async fn dial(way: &ClientTransport, url: &str, keepalive: Option<Duration>) -> Result<Channel, Status> {
    let failed = |why: String| Status::unavailable(format!("cannot reach {url}: {why}"));
    let mut endpoint = ef_tls::create_endpoint(url, PATIENCE).map_err(|e| failed(causes(&e)))?;
    if let Some(interval) = keepalive {
        endpoint = endpoint.http2_keep_alive_interval(interval).keep_alive_while_idle(true);
    }
    let connected = timeout(PATIENCE, way.connect(&endpoint)).await;
    connected.map_err(|_| failed("no answer".into()))?.map_err(|e| failed(causes(&e)))
}

/// The stream and the site that a message names.
fn stream_and_site(message: &Up) -> Option<(&str, &str)> {
    match message.body.as_ref()? {
        Body::Hello(Hello { stream, site, .. }) | Body::Subscribe(Subscribe { stream, site, .. }) => {
            Some((stream, site))
        }
        Body::Chunk(_) => None,
    }
}

/// Checks that an edge site sends and receives rows only for itself and its descendants, and only one stream per gRPC call.
fn check(message: &Up, stream: &str, caller: Option<&ApiCaller>) -> Result<(), Status> {
    let Some((named, site)) = stream_and_site(message) else { return Ok(()) };
    if named != stream {
        return Err(Status::invalid_argument(
            "a call may carry only one row stream; open another call for this stream",
        ));
    }

    let Some(ApiCaller { right: CallerRole::Member(MemberRole::Site), name, .. }) = caller else { return Ok(()) };
    let action = if matches!(message.body, Some(Body::Subscribe(_))) { "receive" } else { "send" };
    if is_within(site, name) {
        Ok(())
    } else {
        Err(Status::permission_denied(format!(
            "the site `{name}` may not {action} rows on behalf of the site `{site}`"
        )))
    }
}

#[tonic::async_trait]
impl bridge_server::Bridge for BridgeRelay {
    type LinkStream = ReceiverStream<Result<Down, Status>>;

    /// Accepts a row stream from an edge site. The response stream opens immediately; any rejection of the site's first
    /// message (Hello) is sent on it.
    async fn link(&self, request: Request<Streaming<Up>>) -> Result<Response<Self::LinkStream>, Status> {
        let caller = request.extensions().get::<Arc<ApiCaller>>().cloned();
        let (out, answers) = mpsc::channel(AHEAD);
        let relay = self.clone();
        tokio::spawn(async move {
            if let Err(status) = relay.pass(caller, request.into_inner(), &out).await {
                // The site may have disconnected.
                let _ = out.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(answers)))
    }
}
