//! Tests of the site's side against real local servers: a scripted parent, a leader that accepts every job, and a
//! source that answers each message.

#[cfg(feature = "cluster")]
mod join;

use super::*;
use crate::access::{ApiCaller, CallerRole};
use crate::leader::{
    LeaderHandle, LeaderMessage, LeaderRequest as Ask, LeaderResponse as Answer, StreamSourceLocation,
};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::bridge_server::{self, BridgeServer};
use ef_proto::wire::generated::bridge::{self, Down, Up};
use ef_proto::wire::generated::control::site_order::Body as Order;
use ef_proto::wire::generated::control::site_report::Body as Report;
use ef_proto::wire::generated::control::sites_server::{Sites, SitesServer};
use ef_proto::wire::generated::control::*;
use ef_tls::member::RenewalClocks;
use ef_tls::{ClientTransport, MemberRole, inside};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

/// Timeout that is only reached if something is broken.
const PATIENCE: Duration = Duration::from_secs(30);

#[expect(clippy::disallowed_methods, reason = "certificates are checked against the real clock")]
fn now_ms() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

fn clocks() -> RenewalClocks {
    RenewalClocks { wall: Arc::new(now_ms), steady: Arc::new(now_ms) }
}

/// Starts a fake leader that accepts every job, and returns its handle and the submitted SQL. It decides where a row
/// stream is read from the stream's name; with `top`, it acts as the topmost coordinator and reads streams itself
/// rather than forwarding them.
fn leader(top: bool) -> (LeaderHandle, watch::Receiver<Vec<String>>) {
    let (sender, mut mailbox) = mpsc::channel(4);
    let (texts, given) = watch::channel(Vec::new());
    tokio::spawn(async move {
        let mut jobs = BTreeMap::new();
        while let Some(message) = mailbox.recv().await {
            let LeaderMessage::Request { request, reply, .. } = message else { continue };
            let answer = match request {
                Ask::ListJobs => Ok(Answer::Jobs(ListJobsResponse { jobs: jobs.values().cloned().collect() })),
                Ask::ListSites => {
                    let site = Site { tier: "device".into(), ..Site::default() };
                    Ok(Answer::Sites(ListSitesResponse { sites: vec![site], deleted: vec!["b".into()] }))
                }
                Ask::Backlogs => Ok(Answer::Backlogs(BTreeMap::new())),
                Ask::Submit(SubmitRequest { sql, name, part, .. }) => {
                    let (id, state) = (format!("{name}.here"), "RUNNING".to_string());
                    jobs.insert(id.clone(), Job { id: id.clone(), name, state, part, ..Job::default() });
                    texts.send_modify(|texts| texts.push(sql));
                    Ok(Answer::Submit(SubmitResponse { job: id, ..SubmitResponse::default() }))
                }
                Ask::SourceOf { stream, .. } => match stream.split_once('/') {
                    Some(("here", _)) => Ok(Answer::Source(StreamSourceLocation::Here)),
                    Some(("above", _)) if top => Ok(Answer::Source(StreamSourceLocation::Here)),
                    Some(("above", _)) => Ok(Answer::Source(StreamSourceLocation::Above)),
                    Some((address, _)) if address.contains(':') => {
                        Ok(Answer::Source(StreamSourceLocation::Worker(address.into())))
                    }
                    _ => Err(Error::new(ErrorCode::NotFound, "nothing reads this stream")),
                },
                other => Err(Error::invalid(format!("{other:?}"))),
            };
            // The caller may have disconnected.
            let _ = reply.send(answer);
        }
    });
    (LeaderHandle::new(sender), given)
}

/// A fake parent that forwards reports to the test and commands to the site.
struct Parent {
    orders: Mutex<Option<mpsc::Receiver<Result<SiteOrder, Status>>>>,
    reports: mpsc::Sender<Report>,
}

#[tonic::async_trait]
impl Sites for Parent {
    type LinkStream = ReceiverStream<Result<SiteOrder, Status>>;

    async fn link(&self, request: Request<Streaming<SiteReport>>) -> Result<Response<Self::LinkStream>, Status> {
        let orders =
            self.orders.lock().expect("no panics").take().ok_or_else(|| Status::unavailable("one at a time"))?;
        let reports = self.reports.clone();
        tokio::spawn(async move {
            let mut site = request.into_inner();
            while let Ok(Some(SiteReport { body: Some(body) })) = site.message().await {
                if reports.send(body).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(orders)))
    }

    async fn plan(&self, _: Request<PlanRequest>) -> Result<Response<Planned>, Status> {
        Err(Status::unimplemented("the sites of these tests have planners"))
    }
}

fn listen() -> (TcpIncoming, SocketAddr) {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = incoming.local_addr().expect("bound");
    (incoming, address)
}

async fn settled(given: ParentFlags, directory: &Path) -> super::UplinkConfig {
    given.settle(directory, 7).await.expect("accepted").expect("it has a parent")
}

async fn until<T>(receiver: &mut watch::Receiver<T>, holds: impl FnMut(&T) -> bool) {
    drop(timeout(PATIENCE, receiver.wait_for(holds)).await.expect("in time").expect("it is there"));
}

#[tokio::test]
async fn site_runs_the_jobs_of_its_parent_and_continues_without_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let (incoming, address) = listen();
    let (orders, sent) = mpsc::channel(8);
    let (reports, mut heard) = mpsc::channel(8);
    let parent = Parent { orders: Mutex::new(Some(sent)), reports };
    let serving = tokio::spawn(Server::builder().add_service(SitesServer::new(parent)).serve_with_incoming(incoming));
    let (handle, mut given) = leader(true);
    let flags = ParentFlags {
        parent: vec![format!("http://{address}")],
        site: Some("plant-a/line-3".into()),
        labels: BTreeMap::from([("plant".into(), "a".into())]),
        ..ParentFlags::default()
    };
    let (up, mut connected) = watch::channel(None);
    let _running = start(settled(flags, directory.path()).await, &handle, clocks(), up, watch::Sender::new(None));
    let order = |body| Ok(SiteOrder { body: Some(body) });
    let hello = timeout(PATIENCE, heard.recv()).await.expect("in time");
    let Some(Report::Hello(hello)) = hello else { panic!("{hello:?}") };
    assert_eq!((hello.site.as_str(), hello.tier.as_str(), hello.boot), ("plant-a/line-3", "gateway", 7));
    orders
        .send(order(Order::Welcome(SiteWelcome {
            heartbeat_interval_ms: 0,
            report_interval_ms: 1_000,
            streams: 2,
            clock_ms: 0,
        })))
        .await
        .expect("it listens");
    until(&mut connected, Option::is_some).await;
    let part = Some(Part { job: "j1".into(), tiers: Vec::new(), slices: true, ..Part::default() });
    let request = SubmitRequest { sql: "INSERT".into(), name: "pumps".into(), part, ..SubmitRequest::default() };
    let text = SiteText { job: "j1".into(), revision: 4, request: Some(request) };
    orders.send(order(Order::Text(text))).await.expect("it listens");
    let jobs = vec![SiteRevision { job: "j1".into(), revision: 4, ..SiteRevision::default() }];
    orders.send(order(Order::Wanted(SiteWanted { jobs, ended: Vec::new() }))).await.expect("it listens");
    until(&mut given, |texts| *texts == ["INSERT"]).await;
    loop {
        let report = timeout(PATIENCE, heard.recv()).await.expect("in time");
        let Some(Report::State(state)) = report else { panic!("{report:?}") };
        if state.jobs.iter().any(|job| job.job == "j1" && job.revision == 4 && job.state == "RUNNING") {
            assert_eq!(state.tiers, ["device"]);
            assert_eq!(state.deleted, ["b"]);
            break;
        }
    }
    // Stop the parent. The restarted site must recover its jobs from its own disk, although its new leader knows none of them.
    serving.abort();
    drop(orders);
    until(&mut connected, Option::is_none).await;
    let path = directory.path().join("parent/wanted.json");
    let kept = std::fs::read_to_string(&path).expect("it is there").replace("pumps.here", "");
    std::fs::write(&path, kept).expect("writable");
    let again = settled(ParentFlags::default(), directory.path()).await;
    assert_eq!((again.site.as_str(), again.labels["plant"].as_str()), ("plant-a/line-3", "a"));
    let (handle, mut given) = leader(true);
    let _running = start(again, &handle, clocks(), watch::channel(None).0, watch::Sender::new(None));
    until(&mut given, |texts| *texts == ["INSERT"]).await;
}

#[tokio::test]
async fn invalid_flags_are_refused_with_the_accepted_values() {
    let directory = tempfile::tempdir().expect("a directory");
    let parent = |url: &str| ParentFlags { parent: vec![url.into()], site: Some("a".into()), ..ParentFlags::default() };
    for (given, expected) in [
        (ParentFlags { join: Some("ef1".into()), ..ParentFlags::default() }, "--parent URL"),
        (ParentFlags { site: None, ..parent("http://127.0.0.1:1") }, "--site NAME"),
        (ParentFlags { site: Some("a//b".into()), ..parent("http://127.0.0.1:1") }, "plant-a/line-3"),
        (parent("http://10.0.0.7:7070"), "efctl token create --role site"),
        (parent("https://10.0.0.7:7070"), "efctl token create --role site"),
    ] {
        let error = given.settle(directory.path(), 1).await.err().unwrap_or_else(|| panic!("without {expected}"));
        assert!(error.message.contains(expected), "{error}");
    }
    assert!(!directory.path().join("parent").exists());
    assert!(ParentFlags::default().settle(directory.path(), 1).await.expect("fine").is_none());
    let insecure = ParentFlags { insecure: true, ..parent("http://10.0.0.7:7070") };
    settled(insecure, directory.path()).await;
    settled(ParentFlags::default(), directory.path()).await;
}

/// A fake receiver of a site's row stream that answers each message with its size. The chunk `end` ends the stream.
struct Source;

#[tonic::async_trait]
impl bridge_server::Bridge for Source {
    type LinkStream = ReceiverStream<Result<Down, Status>>;

    async fn link(&self, request: Request<Streaming<Up>>) -> Result<Response<Self::LinkStream>, Status> {
        let (answers, sent) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut ups = request.into_inner();
            while let Ok(Some(up)) = ups.message().await {
                let bytes = match up.body {
                    Some(bridge::up::Body::Chunk(chunk)) if chunk == "end" => return,
                    Some(bridge::up::Body::Chunk(chunk)) => chunk.len() as u64,
                    _ => 0,
                };
                let answer = Some(bridge::down::Answer::TakenBytes(bytes));
                if answers.send(Ok(Down { answer })).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(sent)))
    }
}

/// Starts the service that relays row streams from edge sites, with an in-process connection to it.
async fn relay(
    local: Option<ClientTransport>,
    up: Option<relay::ParentConnection>,
    caller: Option<ApiCaller>,
) -> BridgeClient<Channel> {
    let (way, within) = inside();
    let (_, up) = watch::channel(up);
    let relay = BridgeRelay::new(leader(false).0, local, None, up);
    let relay = BridgeServer::with_interceptor(relay, move |mut request: Request<()>| {
        if let Some(caller) = &caller {
            request.extensions_mut().insert(Arc::new(caller.clone()));
        }
        Ok(request)
    });
    tokio::spawn(Server::builder().add_service(relay).serve_with_incoming(within));
    let endpoint = Endpoint::from_static("http://relay");
    BridgeClient::new(ClientTransport::Inside(way).connect(&endpoint).await.expect("it is there"))
}

fn hello(stream: &str, site: &str) -> Up {
    let hello = bridge::Hello { stream: stream.into(), site: site.into(), ..bridge::Hello::default() };
    Up { body: Some(bridge::up::Body::Hello(hello)) }
}

fn chunk(text: &'static str) -> Up {
    Up { body: Some(bridge::up::Body::Chunk(text.into())) }
}

async fn source() -> ClientTransport {
    let (way, within) = inside();
    tokio::spawn(Server::builder().add_service(BridgeServer::new(Source)).serve_with_incoming(within));
    ClientTransport::Inside(way)
}

async fn open(client: &mut BridgeClient<Channel>) -> (mpsc::Sender<Up>, Streaming<Down>) {
    let (ups, sent) = mpsc::channel(1);
    let answers = timeout(PATIENCE, client.link(ReceiverStream::new(sent))).await.expect("in time").expect("opened");
    (ups, answers.into_inner())
}

async fn next(answers: &mut Streaming<Down>) -> Result<Option<u64>, Status> {
    let answer = timeout(PATIENCE, answers.message()).await.expect("in time")?;
    Ok(answer.map(|down| match down.answer {
        Some(bridge::down::Answer::TakenBytes(bytes)) => bytes,
        other => panic!("{other:?}"),
    }))
}

#[tokio::test]
async fn rows_pass_from_site_to_site_up_to_the_worker_that_reads_them() {
    // Call as a regional edge site that has a certificate. The cloud coordinator has an in-process worker.
    let region = ApiCaller { right: CallerRole::Member(MemberRole::Site), ..ApiCaller::local("plant-a") };
    let mut cloud = relay(Some(source().await), None, Some(region)).await;
    let (ups, mut answers) = open(&mut cloud).await;
    ups.send(hello("here/1", "plant-a/line-3")).await.expect("it listens");
    for (text, bytes) in [("", 0), ("abc", 3), ("abcde", 5)] {
        if !text.is_empty() {
            ups.send(chunk(text)).await.expect("it listens");
        }
        assert_eq!(next(&mut answers).await.expect("no status"), Some(bytes));
    }
    // The chunk `end` makes the fake receiver close its stream, which must also end the sending site's gRPC call.
    ups.send(chunk("end")).await.expect("it listens");
    assert_eq!(next(&mut answers).await.expect("no status"), None);
    timeout(PATIENCE, ups.closed()).await.expect("the call has ended");
    for (name, allowed) in [("plant-a", true), ("plant-ab", false), ("plant-b/line-3", false)] {
        let (ups, mut answers) = open(&mut cloud).await;
        ups.send(hello("here/1", name)).await.expect("it listens");
        let refused = next(&mut answers).await.err().map(|status| status.code());
        assert_eq!(refused, (!allowed).then_some(tonic::Code::PermissionDenied), "{name}");
    }
}

/// A connection to a parent at this address that can carry `streams` streams.
async fn connected(address: SocketAddr, streams: usize) -> relay::ParentConnection {
    let url = format!("http://{address}");
    let channel = Endpoint::from_shared(url.clone()).expect("a URL").connect().await.expect("it is there");
    relay::ParentConnection {
        way: ClientTransport::Plain,
        url,
        channel,
        clock_ms: 0,
        stream_permits: Arc::new(Semaphore::new(streams)),
    }
}

#[tokio::test]
async fn rows_go_up_to_the_parent_and_wait_while_there_is_none() {
    let (incoming, address) = listen();
    let above = BridgeRelay::new(leader(true).0, Some(source().await), None, watch::channel(None).1);
    tokio::spawn(Server::builder().add_service(BridgeServer::new(above)).serve_with_incoming(incoming));
    let up = connected(address, 1).await;
    let (incoming, worker) = listen();
    tokio::spawn(Server::builder().add_service(BridgeServer::new(Source)).serve_with_incoming(incoming));
    let mut site = relay(None, Some(up), None).await;
    let streams = [format!("{worker}/1"), "above/1".into(), "here/1".into(), "unheard/1".into()];
    for (stream, expected) in streams.iter().zip([None, None, Some("no source"), Some("nothing reads")]) {
        let (ups, mut answers) = open(&mut site).await;
        ups.send(hello(stream, "s")).await.expect("it listens");
        match (next(&mut answers).await, expected) {
            (Ok(Some(0)), None) => {}
            (Err(status), Some(expected)) if status.message().contains(expected) => {}
            (found, _) => panic!("{stream}: {found:?}"),
        }
    }
    let mut alone = relay(None, None, None).await;
    for (client, first, code) in [
        (&mut alone, hello("above/1", "s"), tonic::Code::Unavailable),
        (&mut site, chunk("abc"), tonic::Code::InvalidArgument),
    ] {
        let (ups, mut answers) = open(client).await;
        ups.send(first).await.expect("it listens");
        assert_eq!(next(&mut answers).await.expect_err("refused").code(), code);
    }
}

/// A server that keeps its connections open and counts them.
async fn counting(accepted: TcpIncoming, count: Arc<AtomicUsize>) {
    let above = BridgeRelay::new(leader(true).0, Some(source().await), None, watch::channel(None).1);
    let counted = tokio_stream::StreamExt::map(accepted, move |stream| {
        count.fetch_add(1, Ordering::Relaxed);
        stream
    });
    Server::builder().add_service(BridgeServer::new(above)).serve_with_incoming(counted).await.expect("it serves");
}

#[tokio::test]
async fn streams_share_the_connection_to_the_parent_and_end_with_it() {
    let (incoming, address) = listen();
    let connections = Arc::new(AtomicUsize::new(0));
    tokio::spawn(counting(incoming, connections.clone()));
    let (up, connected_up) = watch::channel(Some(connected(address, 2).await));
    let (way, within) = inside();
    let relay = BridgeServer::new(BridgeRelay::new(leader(false).0, None, None, connected_up));
    tokio::spawn(Server::builder().add_service(relay).serve_with_incoming(within));
    let channel =
        ClientTransport::Inside(way).connect(&Endpoint::from_static("http://relay")).await.expect("it is there");
    let mut site = BridgeClient::new(channel);
    let mut streams = Vec::new();
    // The first two row streams share one connection to the parent; the third exceeds its limit and opens another.
    for expected in [1, 1, 2] {
        let (ups, mut answers) = open(&mut site).await;
        ups.send(hello("above/1", "s")).await.expect("it listens");
        assert_eq!(next(&mut answers).await.expect("no status"), Some(0));
        streams.push((ups, answers));
        assert_eq!(connections.load(Ordering::Relaxed), expected);
    }
    up.send_replace(None);
    for (_ups, mut answers) in streams {
        assert_eq!(next(&mut answers).await.expect_err("the link has ended").code(), tonic::Code::Unavailable);
    }
}

#[tokio::test]
async fn message_waits_until_the_source_accepts_it() {
    /// A fake receiver of a site's row stream that never reads.
    struct Still;
    #[tonic::async_trait]
    impl bridge_server::Bridge for Still {
        type LinkStream = ReceiverStream<Result<Down, Status>>;

        async fn link(&self, request: Request<Streaming<Up>>) -> Result<Response<Self::LinkStream>, Status> {
            let (answers, sent) = mpsc::channel(1);
            tokio::spawn(async move {
                let _unread = request.into_inner();
                answers.closed().await;
            });
            Ok(Response::new(ReceiverStream::new(sent)))
        }
    }
    let (way, within) = inside();
    tokio::spawn(Server::builder().add_service(BridgeServer::new(Still)).serve_with_incoming(within));
    let mut client = relay(Some(ClientTransport::Inside(way)), None, None).await;
    let (ups, _answers) = open(&mut client).await;
    ups.send(hello("here/1", "s")).await.expect("it listens");
    let taken = Arc::new(AtomicUsize::new(0));
    let counted = taken.clone();
    tokio::spawn(async move {
        let megabyte = bytes::Bytes::from(vec![0; 1 << 20]);
        let chunk = || Up { body: Some(bridge::up::Body::Chunk(megabyte.clone())) };
        while ups.send(chunk()).await.is_ok() {
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    // Everything runs on this thread, so if nothing has been sent after this many yields to Tokio, the sender is
    // blocked for good.
    let (mut last, mut turns) = (0, 0);
    while turns < 1_000 {
        tokio::task::yield_now().await;
        let now = taken.load(Ordering::Relaxed);
        turns = if now == last { turns + 1 } else { 0 };
        last = now;
        assert!(now < 32, "{now} MiB were taken for a source that reads nothing");
    }
}
