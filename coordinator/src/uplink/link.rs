//! The connection to the parent: tries its addresses in turn, forever, sends Hello, then receives SQL and sends
//! reports. When the site's certificate is replaced, it reconnects with the new one.
//!
//! The link may be metered. While it is idle, the only traffic is the parent's occasional keepalive; the site just
//! listens, and probes only if nothing arrives. Data in flight has a shorter timeout.

use super::parent::UplinkConfig;
use super::reconciler::SiteReconcilerEvent;
use super::relay::ParentConnection;
use crate::insight::cluster::ParentOutage;
use crate::system_clock::read_system_ms;
use ef_proto::error::{Error, ErrorCode, causes};
use ef_proto::placement::Tier;
use ef_proto::wire::generated::access::WhoAmIRequest;
use ef_proto::wire::generated::access::access_client::AccessClient;
use ef_proto::wire::generated::control::site_order::Body as Order;
use ef_proto::wire::generated::control::site_report::Body;
use ef_proto::wire::generated::control::sites_client::SitesClient;
use ef_proto::wire::generated::control::{SiteHello, SiteOrder, SiteReport, SiteState};
use ef_tls::member::{CoordinatorList, MemberHandle, RenewalClocks};
use ef_tls::{ClientTransport, ROOT_KEY, ReceivedBytes, speaks_tls};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::http::Uri;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

const CONNECT: Duration = Duration::from_secs(10);
/// How long an edge site waits for the parent's Welcome message after sending its Hello.
const WELCOME: Duration = Duration::from_secs(10);
/// Timeout for sent data to reach the parent's machine, at least in part. It is long enough for a mobile link that
/// stalls for several seconds or is slow.
const ARRIVAL: Duration = Duration::from_secs(30);
/// Idle time after which the site probes the parent. An idle parent sends a keepalive every 45 s, an older version every 2 s.
const SILENCE: Duration = Duration::from_secs(55);
/// Timeout for the parent's reply to a liveness probe, which may be queued behind a megabyte of rows.
const ANSWER: Duration = Duration::from_secs(60);
/// Backoff between two rounds of connection attempts to all addresses.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// Number of status reports to the parent that are buffered while HTTP/2 flow control blocks them.
const REPORTS: usize = 1;
/// Maximum size of a command: a job's SQL with the metadata of its model files. The parent accepts 16 MiB from users.
const ORDER_BYTES_MAX: usize = 32 << 20;

/// A site's control connection to its parent coordinator, which reconnects forever.
pub(super) struct ParentLink {
    pub parent: UplinkConfig,
    /// The parent's coordinators.
    pub coordinators: CoordinatorList,
    pub clocks: RenewalClocks,
    pub events: mpsc::Sender<SiteReconcilerEvent>,
    /// The site's state reports. Only the latest one is sent.
    pub reports: watch::Receiver<Option<SiteState>>,
    pub up: watch::Sender<Option<ParentConnection>>,
    pub outage: watch::Sender<Option<ParentOutage>>,
}

impl ParentLink {
    fn note_outage(&self, reason: &str) {
        self.outage.send_modify(|outage| {
            let since_ms = outage.as_ref().map_or_else(|| (self.clocks.wall)(), |outage| outage.since_ms);
            *outage = Some(ParentOutage { since_ms, reason: reason.into() });
        });
    }

    pub async fn run(mut self) {
        let mut renewal = JoinSet::new();
        let member = match self.parent.member(&self.clocks, &mut renewal).await {
            Ok(member) => member,
            Err(error) => {
                self.note_outage(&error.message);
                return tracing::error!(%error, "cannot join the parent coordinator; this site continues without its parent until the site is \
             restarted");
            }
        };

        let mut random = SmallRng::seed_from_u64(self.parent.boot);
        let mut pause = PAUSE_MIN;
        let mut logged_reasons = BTreeMap::new();
        loop {
            // Read the list again after each attempt, which may have learned more addresses.
            let mut attempts = 0..;
            while let Some(url) = attempts.next().and_then(|at| self.coordinators.urls().into_iter().nth(at)) {
                let mut welcomed = false;
                let mut ended = self.session(&url, member.as_ref(), &mut welcomed).await;
                if !welcomed && ended.code == ErrorCode::Unavailable && is_encrypted(&url).await {
                    ended.message =
                        "connections to this port are encrypted; use a URL that begins with https://".into();
                }

                if welcomed {
                    self.up.send_replace(None);
                    if self.events.send(SiteReconcilerEvent::Lost).await.is_err() {
                        return;
                    }
                    (pause, logged_reasons) = (PAUSE_MIN, BTreeMap::new());
                }

                // Log each reason for a failed connection only once, until the parent has been reached again.
                let reason = ended.message;
                self.note_outage(&reason);
                if logged_reasons.get(&url) != Some(&reason) {
                    tracing::warn!(
                        "not connected with the parent at {url}: {reason}; this site keeps running and tries \
                         again"
                    );
                    logged_reasons.insert(url, reason);
                }
            }

            // Add jitter, so that the many sites that lose their parent at once do not all reconnect at once.
            sleep(pause.mul_f64(random.random_range(0.5..=1.0))).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Runs one connection until it ends, and returns the reason.
    async fn session(&mut self, url: &str, member: Option<&MemberHandle>, welcomed: &mut bool) -> Error {
        // Subscribe to certificate changes before reading the current certificate, so that no renewal is missed.
        let mut changes = member.map(|member| member.current().changes());
        let replaced = async {
            if let Some(changes) = &mut changes
                && changes.changed().await.is_ok()
            {
                return;
            }
            std::future::pending().await
        };

        tokio::select! {
            ended = self.talk(url, member, welcomed) => ended.err().unwrap_or_else(|| unavailable("the parent has ended the connection")),
            () = replaced => unavailable("reconnecting because this site has a new certificate"),
        }
    }

    async fn talk(&mut self, url: &str, member: Option<&MemberHandle>, welcomed: &mut bool) -> Result<(), Error> {
        let broken = |e: tonic::transport::Error| unavailable(&causes(&e));
        let endpoint = ef_tls::create_endpoint(url, CONNECT).map_err(broken)?;
        let way = member.map_or(ClientTransport::Plain, MemberHandle::way);
        let connected = timeout(CONNECT, way.connect_heard(&endpoint, ARRIVAL)).await;
        let (channel, heard) = connected.map_err(|_| silent(CONNECT))?.map_err(broken)?;
        let (reports, sent) = mpsc::channel(REPORTS);
        let report = |body| SiteReport { body: Some(body) };
        let gone = |_| unavailable("cannot send a report: the connection to the parent coordinator is closed");
        reports.send(report(Body::Hello(self.parent.hello()))).await.map_err(gone)?;

        let mut client = SitesClient::new(channel.clone()).max_decoding_message_size(ORDER_BYTES_MAX);
        let opened = timeout(WELCOME, client.link(ReceiverStream::new(sent))).await.map_err(|_| silent(WELCOME))?;
        if let Some(member) = member {
            match &opened {
                Ok(answer) => member.was_answered(answer.metadata().get(ROOT_KEY).and_then(|root| root.to_str().ok())),
                // A gRPC status with an error source is a local transport error, not a reply: the connection broke
                // after the parent saw the certificate.
                Err(status) if std::error::Error::source(status).is_some() => member.was_refused(),
                Err(_) => {}
            }
        }

        let opened = opened.map_err(|status| Error::from_status(&status))?;
        self.coordinators.learn(opened.metadata());
        let mut orders = opened.into_inner();
        let first = timeout(WELCOME, next(&mut orders)).await.map_err(|_| silent(WELCOME))??;
        let Some(Order::Welcome(welcome)) = first.and_then(|order| order.body) else {
            return Err(unavailable("the parent's first message is not a Welcome"));
        };

        tracing::info!("connected with the parent at {url} as the site `{}`", self.parent.site);
        *welcomed = true;
        self.outage.send_replace(None);
        let stream_permits = Arc::new(Semaphore::new((welcome.streams as usize).min(Semaphore::MAX_PERMITS)));
        self.up.send_replace(Some(ParentConnection {
            way,
            url: url.to_string(),
            channel: channel.clone(),
            clock_ms: welcome.clock_ms,
            stream_permits,
        }));

        // Discard any report that was meant for an earlier connection.
        self.reports.mark_unchanged();
        let events = &self.events;
        let send_event =
            |event| async { events.send(event).await.map_err(|_| unavailable("this site is shutting down")) };
        send_event(SiteReconcilerEvent::Connected { report_interval_ms: welcome.report_interval_ms }).await?;

        let down = async {
            while let Some(order) = next(&mut orders).await? {
                match order.body {
                    Some(Order::Text(text)) => send_event(SiteReconcilerEvent::Text(Box::new(text))).await?,
                    Some(Order::Wanted(wanted)) => send_event(SiteReconcilerEvent::Wanted(wanted)).await?,
                    // Ignore messages that only a newer parent sends.
                    Some(Order::Welcome(_)) | None => {}
                }
            }
            Ok(())
        };

        let states = &mut self.reports;
        // Only a regional site sends heartbeats: the links of lower tiers may be metered.
        let beats = welcome.heartbeat_interval_ms > 0 && self.parent.tier == Tier::Regional;
        let interval = if beats { Duration::from_millis(welcome.heartbeat_interval_ms) } else { Duration::MAX };
        let heartbeat = || report(Body::State(SiteState { is_heartbeat: true, ..SiteState::default() }));

        let up = async {
            let mut below = None;
            let mut has_reported = false;
            loop {
                match timeout(interval, states.changed()).await {
                    Ok(Ok(())) => {}
                    Ok(Err(_)) => break,
                    Err(_) => {
                        // The parent expects a full report first.
                        if has_reported {
                            reports.send(heartbeat()).await.map_err(gone)?;
                        }
                        continue;
                    }
                }

                let state = states.borrow_and_update().clone();
                if let Some(mut state) = state {
                    // Omit the list of child sites from the status report if it is unchanged: it may be long, and rarely changes.
                    if state.below == below {
                        state.below = None;
                    } else {
                        below.clone_from(&state.below);
                    }
                    state.clock_ms = Some(read_system_ms());
                    reports.send(report(Body::State(state))).await.map_err(gone)?;
                    if beats && !std::mem::replace(&mut has_reported, true) {
                        // From the first heartbeat on, the parent expects more.
                        reports.send(heartbeat()).await.map_err(gone)?;
                    }
                }
            }
            Err(unavailable("this site is shutting down"))
        };

        tokio::select! {
            ended = down => ended,
            ended = up => ended,
            () = lost(&heard, channel) => Err(silent(SILENCE + ANSWER)),
        }
    }
}

/// Waits until the parent is silent and does not answer a probe either.
async fn lost(heard: &ReceivedBytes, channel: Channel) {
    loop {
        heard.silent_for(SILENCE).await;
        // Any response, even an error, shows that the parent is alive.
        let mut client = AccessClient::new(channel.clone());
        let answer = client.who_am_i(WhoAmIRequest {});
        if timeout(ANSWER, answer).await.is_err() {
            return;
        }
    }
}

/// Whether a plain `http` URL points to a port that uses TLS.
async fn is_encrypted(url: &str) -> bool {
    let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("http"));
    match uri.as_ref().and_then(|uri| Some((uri.host()?, uri.port_u16()?))) {
        Some((host, port)) => speaks_tls(host, port).await == Some(true),
        None => false,
    }
}

async fn next(orders: &mut Streaming<SiteOrder>) -> Result<Option<SiteOrder>, Error> {
    orders.message().await.map_err(|status: Status| Error::from_status(&status))
}

fn unavailable(what: &str) -> Error {
    Error::new(ErrorCode::Unavailable, what)
}

fn silent(after: Duration) -> Error {
    unavailable(&format!("the parent coordinator gave no answer within {} s", after.as_secs()))
}

impl UplinkConfig {
    fn hello(&self) -> SiteHello {
        SiteHello {
            site: self.site.clone(),
            tier: self.tier.name().into(),
            labels: self.labels.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            boot: self.boot,
            before: self.before,
        }
    }
}
