//! Executes the actions of the [`SiteReconciler`]: writes the desired jobs to disk, calls the leader, and passes
//! reports to the connection to the parent.

use super::descendants;
use super::link::ParentLink;
use super::parent::{ReplicationRequests, UplinkConfig};
use super::reconciler::{
    DesiredJobs, SiteActionResult, SiteReconciler, SiteReconcilerAction, SiteReconcilerEvent, SiteReportDetails,
};
use super::relay::ParentConnection;
use crate::access::{ApiCaller, PARENT};
use crate::insight::cluster::ParentOutage;
use crate::leader::{LeaderHandle, not_leader};
use crate::system_clock::read_system_ms;
use ef_proto::clock::SMALL_STEP_MS;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::{CancelJobRequest, ListJobsRequest, ListSitesRequest, StopJobRequest};
use ef_tls::member::{CoordinatorList, RenewalClocks};
use ef_tls::write_private;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

const WANTED: &str = "wanted.json";
const TICK: Duration = Duration::from_secs(1);
/// Capacity of the queue from the parent connection to the state machine that runs the parent's jobs at this site.
const EVENTS: usize = 16;

/// Runs the jobs that the parent requests until the returned tasks are dropped. `up` holds the connection to the parent
/// while that is reachable, and `outage` the reason while it is not.
pub fn start(
    parent: UplinkConfig,
    handle: &LeaderHandle,
    clocks: RenewalClocks,
    up: watch::Sender<Option<ParentConnection>>,
    outage: watch::Sender<Option<ParentOutage>>,
) -> JoinSet<()> {
    let path = parent.directory.join(WANTED);
    let reconciler = SiteReconciler::new(&parent.site, load(&path));
    let program = parent.program.clone();
    let replicate = parent.replicate.clone();
    let coordinators = CoordinatorList::open(&parent.directory, parent.urls.clone());
    let (events, heard) = mpsc::channel(EVENTS);
    let (reports, reported) = watch::channel(None);
    let handle = handle.by(Arc::new(ApiCaller::local(PARENT)));
    let steady = clocks.steady.clone();
    let mut tasks = JoinSet::new();
    tasks.spawn(ParentLink { parent, coordinators, clocks, events, reports: reported, up, outage }.run());

    tasks.spawn(async move {
        let mut reconciler = reconciler;
        let mut heard = heard;
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut asked = None;
        let mut clock_offset_ms = read_system_ms() as i64 - steady() as i64;
        loop {
            let event = tokio::select! {
                Some(event) = heard.recv() => event,
                answer = async { asked.as_mut().expect("checked").await }, if asked.is_some() => {
                    asked = None;
                    SiteReconcilerEvent::Done(answer)
                }
                _ = tick.tick() => SiteReconcilerEvent::Tick,
            };

            // The parent learns of a step of the clock from a repeated report.
            let previous_ms = std::mem::replace(&mut clock_offset_ms, read_system_ms() as i64 - steady() as i64);
            if (clock_offset_ms - previous_ms).abs() > SMALL_STEP_MS {
                reports.send_modify(|_| {});
            }

            for action in reconciler.step(event, steady()) {
                match action {
                    SiteReconcilerAction::Report(state) => drop(reports.send_replace(Some(state))),
                    mut question => {
                        if let (SiteReconcilerAction::Submit(request), Some(program)) = (&mut question, &program) {
                            program.give_values(request);
                        }
                        asked = Some(Box::pin(ask(question, handle.clone(), path.clone(), replicate.clone())));
                    }
                }
            }
        }
    });
    tasks
}

/// Whether the site has jobs from its parent.
pub(super) fn has_jobs(directory: &Path) -> bool {
    !load(&directory.join(WANTED)).jobs.is_empty()
}

/// Modifies the stored list of jobs that this edge site should run. Must be called before the site starts running them.
pub(super) fn change_wanted(directory: &Path, change: impl FnOnce(&mut DesiredJobs)) -> Result<(), Error> {
    let path = directory.join(WANTED);
    let mut wanted = load(&path);
    change(&mut wanted);
    write_private(&path, &serde_json::to_string(&wanted).expect("plain data always serializes"))
}

/// Loads the stored list of jobs that this edge site should run. An unreadable list is treated as empty: jobs keep
/// running, and the parent resends it.
fn load(path: &Path) -> DesiredJobs {
    let read = match std::fs::read(path) {
        Ok(text) => serde_json::from_slice(&text).map_err(|e| e.to_string()),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(DesiredJobs::default()),
        Err(e) => Err(e.to_string()),
    };

    read.unwrap_or_else(|error| {
        tracing::error!(
            error,
            "{} cannot be read; the jobs from the parent coordinator keep running until the parent has sent \
             its job list again",
            path.display()
        );
        DesiredJobs::default()
    })
}

async fn ask(
    action: SiteReconcilerAction,
    handle: LeaderHandle,
    path: PathBuf,
    replicate: Option<ReplicationRequests>,
) -> Result<SiteActionResult, Error> {
    match action {
        SiteReconcilerAction::Keep(wanted) => {
            let text = serde_json::to_string(&wanted).expect("plain data always serializes");
            let written = tokio::task::spawn_blocking(move || write_private(&path, &text)).await;
            let kept = written.map_err(|e| Error::new(ErrorCode::Internal, e.to_string())).flatten();
            kept.inspect_err(
                |error| tracing::error!(%error, "cannot store the parent's job list; the list takes effect only after it has been written to disk"),
            )?;
            if let Some(requests) = replicate {
                let (done, outcome) = oneshot::channel();
                requests.send(done).await.map_err(|_| not_leader())?;
                outcome.await.map_err(|_| not_leader())??;
            }
            Ok(SiteActionResult::Kept)
        }
        SiteReconcilerAction::ListJobs => {
            let jobs = handle.list_jobs(ListJobsRequest {}).await?;
            let backlogs = handle.list_backlogs().await?;
            let sites = handle.list_sites(ListSitesRequest {}).await?;
            Ok(SiteActionResult::Jobs(jobs.jobs, SiteReportDetails { backlogs, ..descendants::report(sites) }))
        }
        SiteReconcilerAction::Submit(request) => {
            let name = request.name.clone();
            let submitted = handle
                .submit_for_parent(request)
                .await
                .inspect_err(|error| tracing::warn!(%error, "job `{name}` from the parent cannot be started"))?;
            Ok(SiteActionResult::Submitted(submitted.job, submitted.revision))
        }
        SiteReconcilerAction::Cancel(job) => {
            tracing::info!(job, "cancelling the job: the parent coordinator no longer assigns it to this site");
            let request = CancelJobRequest { job, ..CancelJobRequest::default() };
            handle.cancel_job(request).await.map(|_| SiteActionResult::Taken)
        }
        SiteReconcilerAction::Stop { job, drain } => {
            tracing::info!(job, drain, "stopping the job at the request of the parent coordinator");
            let request = StopJobRequest { job, drain, ..StopJobRequest::default() };
            handle.stop_job(request).await.map(|_| SiteActionResult::Taken)
        }
        SiteReconcilerAction::Hold { job, hold } => {
            tracing::info!(
                job,
                hold,
                "the parent has stopped this job with a savepoint, or is resuming it from that savepoint"
            );
            handle.set_job_paused(JobId(job), hold).await.map(|_| SiteActionResult::Taken)
        }
        SiteReconcilerAction::Report(_) => {
            unreachable!("sending a status report to the parent produces no response to handle")
        }
    }
}
