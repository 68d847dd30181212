//! The control streams of sites. Each site connects, identifies itself, reports which job revisions it has, and
//! receives the list of jobs to run.
//!
//! The leader never waits for a site. It stores the latest list in the site's [`SiteChannel`], and this module fetches the SQL
//! of each job from the leader, one at a time, as fast as the site reads. The site gets only its part of that SQL.

use super::guard;
use crate::access::CallerRole;
use crate::leader::{
    LeaderHandle, SITE_HEARTBEAT_MS, SiteChannel, SiteJobListUpdate, limits, plan_in_process, reduce_sql_for_site,
    warn_of_oversized_list,
};
use crate::system_clock::{measure_offset_ms, read_system_ms};
use crate::workers::closed;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::SiteState;
use ef_proto::wire::generated::control::site_order::Body as Order;
use ef_proto::wire::generated::control::site_report::Body as Report;
use ef_proto::wire::generated::control::sites_server::SitesServer;
use ef_proto::wire::generated::control::*;
use ef_tls::{Fingerprint, MemberRole, PeerInfo, ROOT_KEY};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Timeout for a site's first message, the Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a site has to read the error that ends its stream.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Maximum interval between a site's reports while its state changes. The link may be slow and metered.
const REPORT_INTERVAL_MS: u64 = 10_000;

/// Maximum size of a report, which lists the site's jobs and possibly thousands of child sites with their labels.
const REPORT_BYTES_MAX: usize = 16 << 20;

/// Allows only one request at a time to plan SQL for a device (a site without its own planner), because a new revision
/// of a job reaches thousands of devices at once.
static PLANNING: Semaphore = Semaphore::const_new(1);

/// The gRPC service that child sites connect to, to receive their jobs and report their state.
pub struct SitesService {
    pub handle: LeaderHandle,
    pub closing: watch::Receiver<bool>,
    /// The root certificate that currently signs new certificates. When it changes, edge sites are disconnected so that
    /// they fetch the new one on reconnecting.
    pub signs: watch::Receiver<Option<Fingerprint>>,
}

impl SitesService {
    pub fn service(self) -> SitesServer<SitesService> {
        SitesServer::new(self).max_decoding_message_size(REPORT_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl sites_server::Sites for SitesService {
    type LinkStream = ReceiverStream<Result<SiteOrder, Status>>;

    async fn link(&self, request: Request<Streaming<SiteReport>>) -> Result<Response<Self::LinkStream>, Status> {
        let (out, orders) = mpsc::channel(1);
        let mut signs = self.signs.clone();
        let root = *signs.borrow_and_update();
        let session = Session { handle: guard::by(&self.handle, request.extensions()), out };
        let address = request.extensions().get::<PeerInfo>().and_then(|peer| peer.address);
        let from = address.map_or_else(|| "an unknown address".into(), |address| address.to_string());
        let closing = closed(self.closing.clone());

        // Serve the site's stream in a separate task, so that the leader is notified of its end even if the gRPC call's
        // future is dropped.
        tokio::spawn(async move {
            let unavailable = |why: &str| Error::new(ErrorCode::Unavailable, why);
            let mut site = String::new();
            let stop = async {
                tokio::select! {
                    () = closing => unavailable("the coordinator is shutting down"),
                    Ok(()) = signs.changed() => unavailable("the coordinator has a new root certificate; reconnect"),
                }
            };
            let end = session.run(request.into_inner(), &mut site, stop).await;
            tracing::info!(site, from, %end, "a site's stream has ended");
            // Best effort: a site that does not read the error in time just sees the stream end.
            let _ = timeout(CLOSE_GRACE_PERIOD, session.out.send(Err(end.into()))).await;
        });

        let mut response = Response::new(ReceiverStream::new(orders));
        if let Some(root) = root.and_then(|root| root.to_string().parse().ok()) {
            response.metadata_mut().insert(ROOT_KEY, root);
        }
        Ok(response)
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Result<Response<Planned>, Status> {
        let request = request.into_inner();
        limits::check_sql(&request.sql)?;
        let turn = PLANNING.acquire().await.expect("the semaphore is never closed");
        // Plan in a separate task that holds the semaphore permit until planning is done, because the planner thread
        // keeps running even if the requesting device disconnects.
        let planning = tokio::spawn(async move {
            let _turn = turn;
            plan_in_process(request).await
        });
        let planned =
            planning.await.map_err(|error| Error::new(ErrorCode::Internal, format!("planning: {error}")))??;
        Ok(Response::new(planned.to_wire()))
    }
}

struct Session {
    handle: LeaderHandle,
    out: mpsc::Sender<Result<SiteOrder, Status>>,
}

impl Session {
    /// Serves an edge site's control stream until the site, the leader or `stop` ends it. Returns why it ended.
    async fn run(
        &self,
        mut reports: Streaming<SiteReport>,
        site: &mut String,
        stop: impl Future<Output = Error>,
    ) -> Error {
        let mut stop = std::pin::pin!(stop);
        let late = |_| Error::invalid(format!("the site sent no Hello within {} s", HELLO_TIMEOUT.as_secs()));
        let hello = tokio::select! {
            hello = timeout(HELLO_TIMEOUT, self.read_hello(&mut reports)) => hello.map_err(late).flatten(),
            end = &mut stop => return end,
        };
        let hello = match hello {
            Ok(hello) => hello,
            Err(end) => return end,
        };
        site.clone_from(&hello.site);

        let (link, wanted_updates) = SiteChannel::new();
        if let Err(refused) = self.handle.connect_site(hello, link.clone()).await {
            return refused;
        }

        tracing::info!(site, "a site has connected");
        let end = tokio::select! {
            end = self.serve(reports, site, &link, wanted_updates) => end.err(),
            end = &mut stop => Some(end),
        };

        // Ignore the error: notifying the leader fails only if the leader has stopped.
        let _ = self.handle.disconnect_site(site.clone(), link).await;
        end.unwrap_or_else(|| Error::new(ErrorCode::Unavailable, "the site ended the stream"))
    }

    /// Reads the site's Hello. If the site has a certificate, that determines its name.
    async fn read_hello(&self, reports: &mut Streaming<SiteReport>) -> Result<SiteHello, Error> {
        let Some(Report::Hello(mut hello)) = read_report(reports).await? else {
            return Err(Error::invalid("the first report must be a Hello message when a site connects"));
        };

        let caller = self.handle.caller();
        if caller.right == CallerRole::Member(MemberRole::Site) {
            if !hello.site.is_empty() && hello.site != caller.name {
                let message = format!(
                    "the connecting site is refused: its certificate is for site `{}`, not for `{}`",
                    caller.name, hello.site
                );
                return Err(Error::new(ErrorCode::Denied, message));
            }
            hello.site.clone_from(&caller.name);
        }
        Ok(hello)
    }

    async fn serve(
        &self,
        mut reports: Streaming<SiteReport>,
        site: &str,
        link: &SiteChannel,
        wanted_updates: watch::Receiver<SiteJobListUpdate>,
    ) -> Result<(), Error> {
        let welcome = SiteWelcome {
            report_interval_ms: REPORT_INTERVAL_MS,
            streams: super::SITE_STREAMS,
            heartbeat_interval_ms: SITE_HEARTBEAT_MS,
            clock_ms: read_system_ms(),
        };

        self.send(Order::Welcome(welcome)).await?;
        let publish_state = |mut state: SiteState| {
            if let Some(descendants) = &state.below {
                warn_of_oversized_list(site, descendants);
            }

            state.clock_offset_ms = state.clock_ms.map_or(0, |site_ms| measure_offset_ms(site_ms, read_system_ms()));
            self.handle.report_site_state(site.into(), link.clone(), state)
        };
        let Some(Report::State(first)) = read_report(&mut reports).await? else {
            return Err(Error::invalid("a site must answer the Welcome message with a report of its state"));
        };

        let revisions_at_site = first.jobs.iter().map(|job| (job.job.clone(), job.revision)).collect();
        publish_state(first).await?;
        let inbound = async {
            while let Some(report) = read_report(&mut reports).await? {
                let Report::State(state) = report else {
                    return Err(Error::invalid("the site sent a second Hello on one stream"));
                };
                publish_state(state).await?;
            }
            Ok(())
        };

        tokio::select! {
            end = inbound => end,
            end = self.send_job_lists(site, wanted_updates, revisions_at_site) => end,
        }
    }

    /// Sends the site its job list whenever that changes.
    async fn send_job_lists(
        &self,
        site: &str,
        mut wanted_updates: watch::Receiver<SiteJobListUpdate>,
        mut revisions_at_site: BTreeMap<String, u32>,
    ) -> Result<(), Error> {
        loop {
            let wanted = wanted_updates.borrow_and_update().clone()?;
            if self.send_missing_revisions(site, &wanted, &mut revisions_at_site).await? {
                revisions_at_site.retain(|job, _| wanted.jobs.iter().any(|wanted| wanted.job == *job));
                self.send(Order::Wanted(wanted)).await?;
            }
            wanted_updates
                .changed()
                .await
                .map_err(|_| Error::new(ErrorCode::Unavailable, "the coordinator is shutting down"))?;
        }
    }

    /// Sends an edge site the SQL of the job revisions that it lacks. Returns false if a revision no longer exists,
    /// which means that the leader already has a newer job list for the site.
    async fn send_missing_revisions(
        &self,
        site: &str,
        wanted: &SiteWanted,
        revisions_at_site: &mut BTreeMap<String, u32>,
    ) -> Result<bool, Error> {
        for revision in &wanted.jobs {
            if revisions_at_site.get(&revision.job) == Some(&revision.revision) {
                continue;
            }
            match self.handle.get_revision_sql(site.into(), revision.clone()).await {
                // The site is only leaving the job, with the SQL that it has.
                Ok(whole) if whole.locations.is_empty() => {}
                Ok(whole) => match reduce_sql_for_site(whole).await {
                    Ok(text) => self.send(Order::Text(text)).await?,
                    Err(error) => {
                        tracing::error!(site, job = revision.job, %error, "cannot plan a site's part of a job")
                    }
                },
                Err(error) if error.code == ErrorCode::NotFound => return Ok(false),
                Err(error) => return Err(error),
            }
            revisions_at_site.insert(revision.job.clone(), revision.revision);
        }
        Ok(true)
    }

    async fn send(&self, order: Order) -> Result<(), Error> {
        let gone = |_| Error::new(ErrorCode::Unavailable, "the site accepts no more commands");
        self.out.send(Ok(SiteOrder { body: Some(order) })).await.map_err(gone)
    }
}

/// Reads the next report. None if the site has closed the stream.
async fn read_report(reports: &mut Streaming<SiteReport>) -> Result<Option<Report>, Error> {
    let report = reports.message().await.map_err(|status| Error::from_status(&status))?;
    let empty = || Error::invalid("the site has sent a report without content");
    report.map(|report| report.body.ok_or_else(empty)).transpose()
}

#[cfg(test)]
mod tests;
