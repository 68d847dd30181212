//! The site's reconciler, which decides which of the parent's jobs run here. A pure state machine: `step(event, now) -> action`.
//!
//! The desired state is written to disk before it is acted on, and is applied even without the parent. The reconciler
//! compares it with the leader's own job list and requests one change at a time, as a user would. A crash loses only
//! that request: it is repeated, and the leader recognizes a parent's job by its id. A revision that the leader has
//! accepted is not submitted again unless the job was rolled back, so a job that ends here stays ended until the parent
//! has a new revision. Only a parent that knows a job can end it, and the job stays ended even if the parent later
//! loses its state.

use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::rpc;
use ef_proto::status::{JobStatus, RevisionStatus};
use ef_proto::wire::generated::control::{
    Backlog, Job, Losses, Replacement, Site, SiteBelow, SiteJob, SiteRevision, SiteState, SiteText, SiteWanted,
    SitesBelow, SubmitRequest,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Minimum interval between an edge site's status reports to its parent, however much changes.
const REPORT_MS_MIN: u64 = 1_000;
/// Interval between an edge site's status reports while nothing changes. It is long because the link may be metered.
const REPORT_MS_MAX: u64 = 600_000;
/// Backoff bounds for retrying a failed action.
const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 60_000;

const OWN_TEXT: &str = "runs the SQL of its binary, which differs from the SQL submitted here";

/// The jobs that the parent coordinator wants this site to run, as stored on disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DesiredJobs {
    /// The site name under which the jobs were submitted. Empty if the parent has not sent a list yet.
    pub site: String,
    /// The jobs that this site should run, keyed by their original id, assigned where they were submitted.
    pub jobs: BTreeMap<String, DesiredRevision>,
    /// Jobs that the parent has ended and that may still be running here.
    pub ended: BTreeSet<String>,
}

/// The revision of a job that the parent wants this site to run, and how far the site has applied it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DesiredRevision {
    pub revision: u32,
    pub request: SubmitRequest,
    /// The id under which this site runs the parent's job. Empty until the site's own leader has accepted this SQL revision.
    pub here: String,
    /// The revision number that the site's own leader gave this SQL, which may differ from the parent's.
    pub number: u32,
    /// The number of the job's previous SQL revision, which keeps running until the site's own leader has accepted this one.
    pub before: u32,
    /// The job should emit its last results and finish.
    pub drain: bool,
    /// The job should send the rows that it has read and finish, without emitting the results of open windows.
    pub stop: bool,
    /// The job should pause and keep its state.
    pub hold: bool,
    /// The hash of the parent's SQL, if the SQL built into this device's binary has replaced it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<u64>,
}

/// An input to the state machine that makes a site run its parent's jobs: a message from the parent, a timer tick, or
/// the result of the last action.
#[derive(Clone, Debug)]
pub enum SiteReconcilerEvent {
    /// The site has connected to its parent coordinator, which wants updated job counters at this interval.
    Connected {
        report_interval_ms: u64,
    },
    Lost,
    Text(Box<SiteText>),
    Wanted(SiteWanted),
    /// A timer tick, once per second.
    Tick,
    /// The result of the last action that this state machine requested. Sending a status report produces no result.
    Done(Result<SiteActionResult, Error>),
}

/// The result of a successful step that a site took to run its parent's jobs, such as the id of a submitted job.
#[derive(Clone, Debug)]
pub enum SiteActionResult {
    Kept,
    Jobs(Vec<Job>, SiteReportDetails),
    /// A job was submitted: its id and SQL revision number at this site.
    Submitted(String, u32),
    /// The site's own leader has accepted the requested change to a job.
    Taken,
}

/// The contents of a site's status report to its parent, other than the states of its jobs.
#[derive(Clone, Debug, Default)]
pub struct SiteReportDetails {
    /// For each job, the backlog of rows not yet sent to the parent coordinator.
    pub backlogs: BTreeMap<JobId, rpc::SinkBacklog>,
    /// The tiers of this site's descendants.
    pub tiers: Vec<String>,
    /// The descendant sites that were deleted.
    pub deleted: Vec<String>,
    /// The existing descendant sites.
    pub below: Vec<SiteBelow>,
    pub statuses: Vec<Site>,
}

/// An I/O action that a site must perform to run its parent's jobs: store the desired jobs, call the local leader, or
/// report to the parent.
#[derive(Clone, Debug, PartialEq)]
pub enum SiteReconcilerAction {
    Keep(DesiredJobs),
    ListJobs,
    Submit(SubmitRequest),
    /// Cancels the job with this local id.
    Cancel(String),
    /// Makes the job send the rows that it has read and finish. With `drain` it also emits open windows.
    Stop {
        job: String,
        drain: bool,
    },
    /// Pauses the job at a checkpoint, keeping its state, or resumes it.
    Hold {
        job: String,
        hold: bool,
    },
    Report(SiteState),
}

/// The request to the local leader, or the disk write, whose result the site's job reconciler is waiting for.
enum PendingAction {
    Keep(DesiredJobs),
    ListJobs,
    Submit { job: String, revision: u32 },
    Change,
}

/// Why a site could not start a revision of its parent's job, and when to retry.
struct SubmitFailure {
    revision: u32,
    reason: String,
    /// When to retry. None if the revision was rejected permanently.
    again_at_ms: Option<u64>,
    pause_ms: u64,
}

struct ReportSchedule {
    interval_ms: u64,
    /// The last report, and when it was sent.
    last_sent: Option<(u64, SiteState)>,
}

/// The state machine that makes a site run the jobs that its parent coordinator requests.
pub struct SiteReconciler {
    site: String,
    /// The desired jobs as currently stored on disk.
    kept: DesiredJobs,
    /// The updated list of jobs that this site should run, still to be written to disk.
    next: DesiredJobs,
    /// When to retry after a failed write.
    keep_again_at_ms: u64,
    /// Job SQL received from the parent, kept until a job list from the parent refers to it.
    unlisted_revisions: BTreeMap<String, DesiredRevision>,
    /// The jobs that this site's own leader runs for the parent coordinator. None until the leader has listed them.
    jobs: Option<Vec<Job>>,
    standing: SiteReportDetails,
    /// Whether the list of local jobs may be out of date and must be fetched from the leader again.
    look: bool,
    asked: Option<PendingAction>,
    submit_failures: BTreeMap<String, SubmitFailure>,
    link: Option<ReportSchedule>,
}

impl DesiredRevision {
    /// The revision that is currently running.
    pub(super) fn runs(&self) -> u32 {
        if self.here.is_empty() { self.before } else { self.revision }
    }

    fn ends(&self) -> bool {
        self.drain || self.stop
    }
}

fn above(job: &Job) -> &str {
    job.part.as_ref().map_or("", |part| &part.job)
}

fn has_ended(job: &Job) -> bool {
    job.status().has_ended()
}

fn leaves(job: &Job) -> bool {
    matches!(job.status(), JobStatus::Cancelling | JobStatus::Stopping)
}

impl SiteReconciler {
    /// Creates the state machine from `kept`, the job list stored on disk. If the site was renamed, its jobs are
    /// submitted again, because their ids include the site name.
    pub fn new(site: &str, kept: DesiredJobs) -> SiteReconciler {
        let mut next = kept.clone();
        if next.site != site {
            next.jobs.values_mut().for_each(|text| text.here.clear());
        }

        SiteReconciler {
            site: site.into(),
            kept,
            next,
            keep_again_at_ms: 0,
            unlisted_revisions: BTreeMap::new(),
            jobs: None,
            standing: SiteReportDetails::default(),
            look: true,
            asked: None,
            submit_failures: BTreeMap::new(),
            link: None,
        }
    }

    /// Handles one event. The actions must be executed in order. Every action but a report is answered by `Done`, and
    /// only one such action is pending at a time.
    pub fn step(&mut self, event: SiteReconcilerEvent, now_ms: u64) -> Vec<SiteReconcilerAction> {
        match event {
            SiteReconcilerEvent::Connected { report_interval_ms } => {
                let interval_ms = report_interval_ms.max(REPORT_MS_MIN);
                self.link = Some(ReportSchedule { interval_ms, last_sent: None });
                // Fetch the local jobs again, so that the first status report after connecting shows their current
                // backlog of unsent rows, which may be gone by the next report.
                self.look = true;
            }
            SiteReconcilerEvent::Lost => {
                self.link = None;
                self.unlisted_revisions.clear();
            }
            SiteReconcilerEvent::Text(text) => {
                let SiteText { job, revision, request } = *text;
                let text =
                    DesiredRevision { revision, request: request.unwrap_or_default(), ..DesiredRevision::default() };
                self.unlisted_revisions.insert(job, text);
            }
            SiteReconcilerEvent::Wanted(list) => self.want(list),
            SiteReconcilerEvent::Tick => self.look = true,
            SiteReconcilerEvent::Done(answer) => self.done(answer, now_ms),
        }

        let mut actions = Vec::new();
        if self.asked.is_none()
            && let Some((action, asked)) = self.decide(now_ms)
        {
            self.asked = Some(asked);
            actions.push(action);
        }

        actions.extend(self.report(now_ms).map(SiteReconcilerAction::Report));
        actions
    }

    fn want(&mut self, SiteWanted { jobs, ended }: SiteWanted) {
        self.next.site.clone_from(&self.site);
        for SiteRevision { job, revision, drain, stop, hold } in jobs {
            self.next.ended.remove(&job);
            let known = self.next.jobs.get_mut(&job);
            // If the SQL of the requested revision has not arrived, the old revision keeps running, which the site's
            // next status report shows to the parent.
            let (has, before) = known.map_or((false, 0), |known| {
                (known.drain, known.stop, known.hold) = (drain, stop, hold);
                (known.revision == revision, known.runs())
            });
            if has {
                continue;
            }
            if let Some(text) = self.unlisted_revisions.remove(&job).filter(|text| text.revision == revision) {
                self.next.jobs.insert(job, DesiredRevision { before, drain, stop, hold, ..text });
            }
        }

        self.next.ended.extend(ended);
        for job in &self.next.ended {
            // Keep the SQL of a job that is removed from the list, because the parent may request the job again before
            // it learns that the site has dropped it.
            if let Some(DesiredRevision { revision, request, .. }) = self.next.jobs.remove(job) {
                self.unlisted_revisions.entry(job.clone()).or_insert(DesiredRevision {
                    revision,
                    request,
                    ..DesiredRevision::default()
                });
            }
        }

        let next = &self.next.jobs;
        self.submit_failures.retain(|job, failure| next.get(job).is_some_and(|text| text.revision == failure.revision));
    }

    fn done(&mut self, answer: Result<SiteActionResult, Error>, now_ms: u64) {
        match (self.asked.take().expect("a result belongs to a pending action"), answer) {
            (PendingAction::Keep(written), Ok(_)) => self.kept = written,
            (PendingAction::Keep(_), Err(_)) => self.keep_again_at_ms = now_ms + PAUSE_MS_MIN,
            (PendingAction::ListJobs, Ok(SiteActionResult::Jobs(mut jobs, standing))) => {
                jobs.retain(|job| !above(job).is_empty());
                jobs.iter().for_each(|job| self.look_for_return(job, now_ms));
                self.next.ended.retain(|ended| jobs.iter().any(|job| above(job) == ended && !has_ended(job)));
                (self.jobs, self.standing) = (Some(jobs), standing);
            }
            (PendingAction::Submit { job, revision }, Ok(SiteActionResult::Submitted(here, number))) => {
                // Only update the job's entry if no newer SQL revision has arrived from the parent in the meantime.
                if let Some(text) = self.next.jobs.get_mut(&job).filter(|text| text.revision == revision) {
                    (text.here, text.number) = (here, number);
                }
                self.look = true;
            }
            (PendingAction::Submit { job, revision }, Err(error)) => {
                // These errors are transient, such as another change of the job or a worker that has not reconnected yet.
                let passes = matches!(
                    error.code,
                    ErrorCode::Unavailable | ErrorCode::NotLeader | ErrorCode::Conflict | ErrorCode::Internal
                );
                self.failure(&job, revision, error.message, passes, now_ms);
            }
            // Nothing to do: the leader's next job list shows the outcome of the action.
            (PendingAction::ListJobs | PendingAction::Change | PendingAction::Submit { .. }, _) => {}
        }
    }

    /// Schedules a retry of new SQL from the parent that failed at this site and was rolled back, since the cause may
    /// be gone. SQL that was aborted because the job ended is not retried.
    fn look_for_return(&mut self, job: &Job, now_ms: u64) {
        let is_rolled_back = |new: &&Replacement| new.status() == RevisionStatus::Aborted && !has_ended(job);
        let Some(new) = job.replacement.as_ref().filter(is_rolled_back) else { return };
        let text = self.next.jobs.get_mut(above(job));
        if let Some(text) = text.filter(|text| text.here == job.id && text.number == new.revision) {
            text.here.clear();
            let revision = text.revision;
            self.failure(above(job), revision, new.reason.clone(), true, now_ms);
        }
    }

    fn failure(&mut self, job: &str, revision: u32, reason: String, passes: bool, now_ms: u64) {
        if self.next.jobs.get(job).is_none_or(|text| text.revision != revision) {
            return;
        }
        let last = self.submit_failures.get(job).map_or(0, |failure| failure.pause_ms);
        let pause_ms = (2 * last).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        let again_at_ms = passes.then_some(now_ms + pause_ms);
        self.submit_failures.insert(job.into(), SubmitFailure { revision, reason, again_at_ms, pause_ms });
    }

    /// Returns the next action needed to make the site's jobs match the parent's job list, if any.
    fn decide(&mut self, now_ms: u64) -> Option<(SiteReconcilerAction, PendingAction)> {
        let is_kept = self.next == self.kept;
        if !is_kept && now_ms >= self.keep_again_at_ms {
            return Some((SiteReconcilerAction::Keep(self.next.clone()), PendingAction::Keep(self.next.clone())));
        }
        if std::mem::take(&mut self.look) {
            return Some((SiteReconcilerAction::ListJobs, PendingAction::ListJobs));
        }
        if !is_kept || self.kept.site.is_empty() {
            return None;
        }

        let jobs = self.jobs.as_mut()?;
        let wanted = &self.kept.jobs;
        let ended = &self.kept.ended;
        let unwanted = |job: &Job| match wanted.get(above(job)) {
            // A different local id means that the job was started before the site was renamed.
            Some(text) => !text.here.is_empty() && text.here != job.id,
            None => ended.contains(above(job)),
        };

        // Cancel a job even if it is already stopping: it may be waiting for a parent that no longer accepts its rows.
        let runs = |job: &Job| !has_ended(job) && job.status() != JobStatus::Cancelling;
        if let Some(job) = jobs.iter_mut().find(|job| runs(job) && unwanted(job)) {
            job.state = JobStatus::Cancelling.name().into();
            return Some((SiteReconcilerAction::Cancel(job.id.clone()), PendingAction::Change));
        }

        let submitted = wanted.iter().find(|(job, text)| {
            let waits =
                self.submit_failures.get(*job).is_some_and(|failure| failure.again_at_ms.is_none_or(|at| now_ms < at));
            text.here.is_empty()
                && !text.ends()
                && !text.hold
                && !waits
                && !jobs.iter().any(|here| above(here) == *job && leaves(here))
        });

        if let Some((job, text)) = submitted {
            let asked = PendingAction::Submit { job: job.clone(), revision: text.revision };
            return Some((SiteReconcilerAction::Submit(text.request.clone()), asked));
        }

        for here in jobs.iter_mut().filter(|here| !has_ended(here) && !leaves(here)) {
            let Some(text) = wanted.get(above(here)) else { continue };
            let is_refused = self.submit_failures.get(above(here)).is_some_and(|failure| failure.again_at_ms.is_none());
            // A paused job resumes when the parent no longer wants it paused. If there is new SQL that can run here, it
            // resumes with that.
            let resumes = !text.hold && (!text.here.is_empty() || text.ends() || is_refused);
            let job = here.id.clone();
            let (next, action) = match here.status() {
                JobStatus::Stopped if resumes => (JobStatus::Pending, SiteReconcilerAction::Hold { job, hold: false }),
                JobStatus::Stopped => continue,
                _ if text.hold => (JobStatus::Stopping, SiteReconcilerAction::Hold { job, hold: true }),
                JobStatus::Running if text.ends() => {
                    (JobStatus::Stopping, SiteReconcilerAction::Stop { job, drain: text.drain })
                }
                _ => continue,
            };

            // Assume that the job is in the requested state until the leader's next job list arrives.
            here.state = next.name().into();
            return Some((action, PendingAction::Change));
        }
        None
    }

    /// Returns the site's status report to its parent if one is due: something other than a counter has changed, a
    /// backlog of unsent rows has become known or empty, a counter changed a while ago, or nothing has been sent for a
    /// long time.
    fn report(&mut self, now_ms: u64) -> Option<SiteState> {
        // Delay the status report to the parent, because the cached list of local jobs may lack one that was just accepted.
        if matches!(self.asked, Some(PendingAction::Keep(_) | PendingAction::ListJobs)) {
            return None;
        }

        let link = self.link.as_ref()?;
        let jobs = self.jobs.as_ref()?;
        let due = link.last_sent.as_ref().map_or(0, |(at_ms, _)| at_ms + REPORT_MS_MIN);
        if now_ms < due {
            return None;
        }

        let state = self.state(jobs);
        let fresh = link.last_sent.as_ref().is_none_or(|(at_ms, last_sent)| {
            let is_same = without_drift(last_sent) == without_drift(&state);
            now_ms >= at_ms + if is_same { REPORT_MS_MAX.max(link.interval_ms) } else { link.interval_ms }
                || waits(last_sent) && !waits(&state)
                || known(last_sent) < known(&state)
                || without_numbers(last_sent) != without_numbers(&state)
        });

        if !fresh {
            return None;
        }

        self.link.as_mut()?.last_sent = Some((now_ms, state.clone()));
        Some(state)
    }

    fn state(&self, jobs: &[Job]) -> SiteState {
        let wanted = self.kept.jobs.iter().map(|(job, text)| {
            let mut runs: Vec<&Job> = jobs.iter().filter(|here| above(here) == job).collect();
            runs.sort_by_key(|here| (here.id == text.here, !has_ended(here), here.submitted_at_ms));
            self.describe(job, text, runs.last().copied())
        });
        let leaving = jobs.iter().filter(|here| !has_ended(here) && !self.kept.jobs.contains_key(above(here)));
        let leaving = leaving.map(|here| self.describe(above(here), &DesiredRevision::default(), Some(here)));
        let free_bytes = self.standing.backlogs.values().map(|backlog| backlog.free_bytes).min().unwrap_or_default();
        let SiteReportDetails { tiers, deleted, below, statuses, .. } = self.standing.clone();
        let below = (!below.is_empty()).then_some(SitesBelow { sites: below });

        SiteState {
            jobs: wanted.chain(leaving).collect(),
            free_bytes,
            tiers,
            deleted,
            below,
            statuses,
            ..SiteState::default()
        }
    }

    fn describe(&self, job: &str, text: &DesiredRevision, here: Option<&Job>) -> SiteJob {
        let failure = self.submit_failures.get(job);
        let refused = failure.is_some_and(|failure| failure.again_at_ms.is_none());
        let state = match here {
            // Report the local job's state, which may still be that of its previous SQL revision.
            Some(here) if !(text.here.is_empty() && has_ended(here)) => here.state.as_str(),
            _ if refused => JobStatus::Failed.name(),
            _ if text.hold => JobStatus::Stopped.name(),
            _ if text.here.is_empty() && !text.ends() => JobStatus::Pending.name(),
            // A job that the site's leader no longer lists ended long ago, so report it as finished.
            _ => JobStatus::Finished.name(),
        };

        let reason = match (failure, here) {
            (Some(failure), _) if text.here.is_empty() => failure.reason.clone(),
            (_, Some(here)) if text.replaced.is_some() && !text.here.is_empty() && here.reason.is_empty() => {
                OWN_TEXT.into()
            }
            (_, Some(here)) if !text.here.is_empty() || !has_ended(here) => here.reason.clone(),
            _ => String::new(),
        };

        let runs_before = text.here.is_empty() && here.is_some_and(|here| !has_ended(here));
        let backlog = here.and_then(|here| self.standing.backlogs.get(&JobId(here.id.clone())));
        let heard = here.filter(|here| here.kept_losses.is_some());
        SiteJob {
            job: job.into(),
            name: here.map_or(&text.request.name, |here| &here.name).clone(),
            wanted: 0,
            revision: if runs_before { text.before } else { text.revision },
            state: state.into(),
            reason,
            backlog: backlog.map(Into::into),
            losses: None,
            counted: heard.map(counted),
            kept: heard.and_then(|here| here.kept_losses.clone()),
            waits: here.map_or("", |here| &here.waits).into(),
            holdings: here.and_then(|here| here.holdings.clone()),
            copies: here.map(|here| here.copies.clone()).unwrap_or_default(),
        }
    }
}

/// Whether any job has a backlog of rows for the parent.
fn waits(state: &SiteState) -> bool {
    state.jobs.iter().any(|job| job.backlog.is_some_and(|backlog| backlog.rows > 0))
}

/// Counts the jobs in a status report whose backlog of unsent rows is known. If the site went offline now, the parent
/// would assume that the other jobs have no backlog.
fn known(state: &SiteState) -> usize {
    state.jobs.iter().filter(|job| job.backlog.is_some()).count()
}

/// Returns a site's status without free disk space and rates, which change constantly even on an idle site, for
/// comparing reports.
fn without_drift(state: &SiteState) -> SiteState {
    let job = |job: &SiteJob| {
        let backlog = job.backlog.map(|backlog| Backlog { rows_per_hour: 0, bytes_per_hour: 0, ..backlog });
        SiteJob { backlog, ..job.clone() }
    };
    with_jobs(state, job)
}

/// Returns a site's status without the counters that change with every row, so that they do not trigger a report to the
/// parent. Messages about lost rows are kept, because a new one should trigger a report.
fn without_numbers(state: &SiteState) -> SiteState {
    let said = |losses: &Losses| Losses { counted_since_ms: 0, ..losses.with_counts(&Default::default()) };
    let job = |job: &SiteJob| {
        let counted = Some(job.counted.as_ref().map(said).unwrap_or_default());
        SiteJob { backlog: None, losses: None, counted, kept: None, holdings: None, ..job.clone() }
    };
    with_jobs(state, job)
}

/// Returns a site's status with each of its own and its descendants' jobs changed, and without free disk space.
fn with_jobs(state: &SiteState, job: impl Fn(&SiteJob) -> SiteJob) -> SiteState {
    let jobs = |jobs: &[SiteJob]| jobs.iter().map(&job).collect();
    let status = |site: &Site| Site { jobs: jobs(&site.jobs), free_bytes: 0, ..site.clone() };
    let statuses = state.statuses.iter().map(status).collect();
    SiteState { jobs: jobs(&state.jobs), statuses, free_bytes: 0, ..state.clone() }
}

/// The rows that this site's own tasks have lost since the job was submitted here. The parent accumulates them.
fn counted(job: &Job) -> Losses {
    let all = job.losses.clone().unwrap_or_default();
    let kept = job.kept_losses.clone().unwrap_or_default();
    let own = all.with_counts(&all.counts().with(&kept.counts(), u64::saturating_sub));
    Losses { counted_since_ms: job.submitted_at_ms, ..own }
}

#[cfg(test)]
mod tests;
