//! Tests of connections that break silently, and of the traffic on idle connections.

use super::*;
use ef_proto::rpc::WorkerMessage;
use ef_proto::wire::generated::agent::agents_client::AgentsClient;
use ef_proto::wire::generated::control::sites_client::SitesClient;
use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tonic::transport::Endpoint;

/// The traffic through a test proxy, in both directions.
#[derive(Default)]
struct ProxyTraffic {
    bytes: AtomicUsize,
    pieces: AtomicUsize,
}

/// A TCP proxy between a worker or site and the coordinator. When frozen, it keeps both connections open and forwards
/// nothing, like a cut cable.
fn cable(to: SocketAddr, frozen: Arc<AtomicBool>, passed: Arc<ProxyTraffic>) -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        let (near, _) = listener.accept().expect("the worker dials");
        let far = std::net::TcpStream::connect(to).expect("the coordinator listens");
        for (mut from, mut to) in [(&near, &far), (&far, &near)].map(|(a, b)| (a.try_clone(), b.try_clone())).map(both)
        {
            let (frozen, passed) = (frozen.clone(), passed.clone());
            std::thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(bytes @ 1..) = from.read(&mut buffer) {
                    passed.bytes.fetch_add(bytes, Ordering::SeqCst);
                    passed.pieces.fetch_add(1, Ordering::SeqCst);
                    if !frozen.load(Ordering::SeqCst) && to.write_all(&buffer[..bytes]).is_err() {
                        break;
                    }
                }
            });
        }
    });
    address
}

fn both<T>((a, b): (std::io::Result<T>, std::io::Result<T>)) -> (T, T) {
    (a.expect("a socket"), b.expect("a socket"))
}

/// The keepalive ping interval in these tests.
const INTERVAL: Duration = Duration::from_millis(200);

/// A test fixture: the coordinator's API servers behind a TCP proxy.
struct ProxiedApi {
    endpoint: Endpoint,
    frozen: Arc<AtomicBool>,
    passed: Arc<ProxyTraffic>,
    _close: watch::Sender<bool>,
}

async fn behind_a_cable(handle: &LeaderHandle, worker: Duration) -> ProxiedApi {
    let (close, closing) = watch::channel(false);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let keepalive = Keepalive { interval: INTERVAL, timeout: Duration::from_secs(1), worker };
    let forwarder = super::super::LeaderForwarder::new(&ApiConfig::default(), axum::Router::new());
    let server = grpc(forwarder, open(handle), &ApiConfig::default(), closing, keepalive);
    tokio::spawn(server.serve_with_incoming(accept(TcpIncoming::from(listener), None)));
    let (frozen, passed) = (Arc::new(AtomicBool::new(false)), Arc::new(ProxyTraffic::default()));
    let url = format!("http://{}", cable(address, frozen.clone(), passed.clone()));
    ProxiedApi { endpoint: Endpoint::from_shared(url).expect("a URL"), frozen, passed, _close: close }
}

#[tokio::test]
async fn session_over_a_dead_link_ends_by_itself() {
    let (sender, mut mailbox) = mpsc::channel(4);
    let behind = behind_a_cable(&LeaderHandle::new(sender), Duration::from_secs(1)).await;
    // Send keepalive pings as real workers do, since this test has no heartbeats.
    let endpoint =
        behind.endpoint.clone().http2_keep_alive_interval(Duration::from_millis(50)).keep_alive_while_idle(true);
    let mut client = AgentsClient::new(endpoint.connect().await.expect("connects"));
    let (reports, stream) = mpsc::channel(4);
    let _orders = client.session(ReceiverStream::new(stream)).await.expect("the stream opens at once");
    let hello = WorkerMessage::Hello(crate::workers::tests::hello("w"));
    reports.send((&hello).into()).await.expect("the stream is open");
    assert!(matches!(mailbox.recv().await, Some(LeaderMessage::Connected { .. })));
    behind.frozen.store(true, Ordering::SeqCst);
    assert!(matches!(mailbox.recv().await, Some(LeaderMessage::Disconnected { .. })));
}

/// Connects an edge site without jobs through a TCP proxy. The result includes the requests that the fake leader receives.
async fn idle_site() -> (ProxiedApi, RecordedRequests, mpsc::Sender<SiteReport>, tonic::Streaming<SiteOrder>) {
    let (handle, asked) = leader(|request| match request {
        LeaderRequest::SiteHello { .. } | LeaderRequest::SiteState { .. } | LeaderRequest::SiteLost { .. } => {
            Ok(LeaderResponse::Done)
        }
        request => echo(request),
    });
    let behind = behind_a_cable(&handle, Duration::MAX).await;
    let mut client = SitesClient::new(behind.endpoint.connect().await.expect("connects"));
    let (reports, stream) = mpsc::channel(4);
    let mut orders = client.link(ReceiverStream::new(stream)).await.expect("the stream opens at once").into_inner();
    let report = |body| SiteReport { body: Some(body) };
    let hello = site_report::Body::Hello(SiteHello { site: "plant-a".into(), ..SiteHello::default() });
    reports.send(report(hello)).await.expect("the stream is open");
    assert!(orders.message().await.expect("no status").is_some(), "a Welcome");
    reports.send(report(site_report::Body::State(SiteState::default()))).await.expect("the stream is open");
    while !matches!(last(&asked), Some(LeaderRequest::SiteState { .. })) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (behind, asked, reports, orders)
}

#[tokio::test]
async fn site_with_a_dead_link_goes_offline() {
    let (behind, asked, _reports, _orders) = idle_site().await;
    behind.frozen.store(true, Ordering::SeqCst);
    while !matches!(last(&asked), Some(LeaderRequest::SiteLost { .. })) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn idle_site_costs_at_most_20_mb_a_month() {
    /// Header bytes per packet: TLS, TCP with timestamps, and IP. A packet without a reply also causes an empty ACK.
    const HEADS: f64 = 22.0 + 32.0 + 20.0;
    const EMPTY: f64 = 32.0 + 20.0;
    const MONTH: Duration = Duration::from_secs(30 * 86_400);
    let (behind, _asked, _reports, _orders) = idle_site().await;
    let passed = || (behind.passed.bytes.load(Ordering::SeqCst), behind.passed.pieces.load(Ordering::SeqCst));
    let (before, began) = (passed(), tokio::time::Instant::now());
    // Wait until ten pings and their replies have passed the proxy.
    while passed().1 < before.1 + 20 {
        tokio::time::sleep(INTERVAL / 10).await;
    }
    let intervals = began.elapsed().as_secs_f64() / INTERVAL.as_secs_f64();
    let (bytes, pieces) = ((passed().0 - before.0) as f64, (passed().1 - before.1) as f64);
    let each = (bytes + pieces * (HEADS + EMPTY / 2.0)) / intervals;
    let month = each * MONTH.as_secs_f64() / KEEPALIVE.interval.as_secs_f64() / 1e6;
    assert!(
        (1.0..20.0).contains(&month),
        "{month:.1} MB: {pieces} pieces with {bytes} bytes in {intervals:.1} intervals"
    );
}
