//! Which jobs from above this site runs: pure, `step(event, now) -> action`.
//!
//! What the parent wants is on the disk before it is acted on, and is acted on without the parent. The steward compares it with
//! the leader's own list of jobs and asks the leader for one change at a time, as a user would. A crash loses only that
//! question: it is asked again, and the leader knows a job from above by its id. A text that the leader has taken is not
//! submitted again, unless the job went back to the text before; so a job that ends here stays ended until the parent has
//! another text for it. Only a parent that knows a job ends it, and what it has ended stays so, also under a parent that has
//! lost its memory since.

use ef_proto::error::{Code, Error};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::{
    Backlog, Job, Losses, Replacement, SiteBelow, SiteJob, SiteRevision, SiteState, SiteText, SiteWanted, SitesBelow,
    SubmitRequest,
};
use ef_proto::{job_state, rpc};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The pause between two reports, whatever changes.
const REPORT_MS_MIN: u64 = 1_000;
/// A site where nothing changes says so now and then: the link may be paid for by the byte.
const REPORT_MS_MAX: u64 = 600_000;
/// Pauses before something that failed is tried again.
const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 60_000;

const OWN_TEXT: &str = "runs the text of its program, which is not the one submitted here";

/// What the parent wants, as it is on the disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wanted {
    /// The name under which the jobs were submitted. Empty: the parent has sent no list yet.
    pub site: String,
    /// The key is the job's id at the coordinator that it was submitted to.
    pub jobs: BTreeMap<String, Text>,
    /// Those that the parent has ended, and that may still run here.
    pub ended: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Text {
    pub revision: u32,
    pub request: SubmitRequest,
    /// The leader's id of the job that runs this text. Empty: the leader has not taken it yet.
    pub here: String,
    /// The leader's number of this text.
    pub number: u32,
    /// The revision that runs until the leader has taken this one.
    pub before: u32,
    /// The job is to send its last results, and to finish.
    pub drain: bool,
    /// The same without results of open windows.
    pub stop: bool,
    /// The job is to keep its state, and not to run.
    pub hold: bool,
    /// The hash of the parent's text, if the request has that of a device's program in its place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<u64>,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// The parent has welcomed the site, and wants to hear new numbers this often.
    Connected {
        report_interval_ms: u64,
    },
    Lost,
    Text(Box<SiteText>),
    Wanted(SiteWanted),
    /// Time has passed; comes every second.
    Tick,
    /// The answer to the last action; a report has none.
    Done(Result<Answer, Error>),
}

#[derive(Clone, Debug)]
pub enum Answer {
    Kept,
    Jobs(Vec<Job>, Standing),
    /// The leader's id of the job, and its number of the text.
    Submitted(String, u32),
    /// The job is about to change.
    Taken,
}

/// What the parent hears besides the states of jobs.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// Rows that wait for the parent.
    pub backlogs: BTreeMap<JobId, rpc::Backlog>,
    /// The tiers of the sites below this one.
    pub tiers: Vec<String>,
    /// Sites below this one that were deleted.
    pub deleted: Vec<String>,
    /// The others.
    pub below: Vec<SiteBelow>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Keep(Wanted),
    ListJobs,
    Submit(SubmitRequest),
    /// The leader's id of the job.
    Cancel(String),
    /// The job sends what it has read, and finishes. With `drain` also the results of open windows.
    Stop {
        job: String,
        drain: bool,
    },
    /// The job stops at a checkpoint and keeps its state, or goes on.
    Hold {
        job: String,
        hold: bool,
    },
    Report(SiteState),
}

/// The question that the leader or the disk has not answered yet.
enum Asked {
    Keep(Wanted),
    ListJobs,
    Submit { job: String, revision: u32 },
    Change,
}

/// Why a text does not run.
struct Trouble {
    revision: u32,
    reason: String,
    /// None: it is refused.
    again_at_ms: Option<u64>,
    pause_ms: u64,
}

struct Link {
    interval_ms: u64,
    /// The last report, and when it was sent.
    told: Option<(u64, SiteState)>,
}

pub struct Steward {
    site: String,
    /// The list on the disk.
    kept: Wanted,
    /// The list that is to be on the disk.
    next: Wanted,
    /// The time of the next attempt, after a failed write.
    keep_again_at_ms: u64,
    /// Texts that no list has named yet.
    texts: BTreeMap<String, Text>,
    /// The leader's jobs from above. None: it has not listed them yet.
    jobs: Option<Vec<Job>>,
    standing: Standing,
    /// The list of jobs may be out of date.
    look: bool,
    asked: Option<Asked>,
    troubles: BTreeMap<String, Trouble>,
    link: Option<Link>,
}

impl Text {
    /// The revision that runs.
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
    job_state::has_ended(&job.state)
}

fn leaves(job: &Job) -> bool {
    matches!(job.state.as_str(), "CANCELLING" | "STOPPING")
}

impl Steward {
    /// `kept` is what the disk has. A site that has got another name submits its jobs anew, for they have other ids then.
    pub fn new(site: &str, kept: Wanted) -> Steward {
        let mut next = kept.clone();
        if next.site != site {
            next.jobs.values_mut().for_each(|text| text.here.clear());
        }
        Steward {
            site: site.into(),
            kept,
            next,
            keep_again_at_ms: 0,
            texts: BTreeMap::new(),
            jobs: None,
            standing: Standing::default(),
            look: true,
            asked: None,
            troubles: BTreeMap::new(),
            link: None,
        }
    }

    /// Actions are carried out in their order. All but a report are answered by `Done`, and there is one of them at a time.
    pub fn step(&mut self, event: Event, now_ms: u64) -> Vec<Action> {
        match event {
            Event::Connected { report_interval_ms } => {
                let interval_ms = report_interval_ms.max(REPORT_MS_MIN);
                self.link = Some(Link { interval_ms, told: None });
                // The first report tells what waits now: the next may come when nothing does.
                self.look = true;
            }
            Event::Lost => {
                self.link = None;
                self.texts.clear();
            }
            Event::Text(text) => {
                let SiteText { job, revision, request } = *text;
                let text = Text { revision, request: request.unwrap_or_default(), ..Text::default() };
                self.texts.insert(job, text);
            }
            Event::Wanted(list) => self.want(list),
            Event::Tick => self.look = true,
            Event::Done(answer) => self.done(answer, now_ms),
        }
        let mut actions = Vec::new();
        if self.asked.is_none()
            && let Some((action, asked)) = self.decide(now_ms)
        {
            self.asked = Some(asked);
            actions.push(action);
        }
        actions.extend(self.report(now_ms).map(Action::Report));
        actions
    }

    fn want(&mut self, SiteWanted { jobs, ended }: SiteWanted) {
        self.next.site.clone_from(&self.site);
        for SiteRevision { job, revision, drain, stop, hold } in jobs {
            self.next.ended.remove(&job);
            let known = self.next.jobs.get_mut(&job);
            // Without the new text the old one runs on; the parent learns of it by the next report.
            let (has, before) = known.map_or((false, 0), |known| {
                (known.drain, known.stop, known.hold) = (drain, stop, hold);
                (known.revision == revision, known.runs())
            });
            if has {
                continue;
            }
            if let Some(text) = self.texts.remove(&job).filter(|text| text.revision == revision) {
                self.next.jobs.insert(job, Text { before, drain, stop, hold, ..text });
            }
        }
        self.next.ended.extend(ended);
        for job in &self.next.ended {
            // The parent may want it again before it hears that the site has dropped it.
            if let Some(Text { revision, request, .. }) = self.next.jobs.remove(job) {
                self.texts.entry(job.clone()).or_insert(Text { revision, request, ..Text::default() });
            }
        }
        let next = &self.next.jobs;
        self.troubles.retain(|job, trouble| next.get(job).is_some_and(|text| text.revision == trouble.revision));
    }

    fn done(&mut self, answer: Result<Answer, Error>, now_ms: u64) {
        match (self.asked.take().expect("an answer has a question"), answer) {
            (Asked::Keep(written), Ok(_)) => self.kept = written,
            (Asked::Keep(_), Err(_)) => self.keep_again_at_ms = now_ms + PAUSE_MS_MIN,
            (Asked::ListJobs, Ok(Answer::Jobs(mut jobs, standing))) => {
                jobs.retain(|job| !above(job).is_empty());
                jobs.iter().for_each(|job| self.look_for_return(job, now_ms));
                self.next.ended.retain(|ended| jobs.iter().any(|job| above(job) == ended && !has_ended(job)));
                (self.jobs, self.standing) = (Some(jobs), standing);
            }
            (Asked::Submit { job, revision }, Ok(Answer::Submitted(here, number))) => {
                // A newer text may have come meanwhile.
                if let Some(text) = self.next.jobs.get_mut(&job).filter(|text| text.revision == revision) {
                    (text.here, text.number) = (here, number);
                }
                self.look = true;
            }
            (Asked::Submit { job, revision }, Err(error)) => {
                // What is in the way here may go: another change of the job, a worker that is not back yet.
                let passes =
                    matches!(error.code, Code::Unavailable | Code::NotLeader | Code::Conflict | Code::Internal);
                self.trouble(&job, revision, error.message, passes, now_ms);
            }
            // The next list of jobs tells what has become of it.
            (Asked::ListJobs | Asked::Change | Asked::Submit { .. }, _) => {}
        }
    }

    /// A text that did not start here, so that the job went back to the one before, is tried again: what was in its way may be
    /// gone. One that was given up because the job has ended is not.
    fn look_for_return(&mut self, job: &Job, now_ms: u64) {
        let given_up = |new: &&Replacement| new.state == "GIVEN_UP" && !has_ended(job);
        let Some(new) = job.replacement.as_ref().filter(given_up) else { return };
        let text = self.next.jobs.get_mut(above(job));
        if let Some(text) = text.filter(|text| text.here == job.id && text.number == new.revision) {
            text.here.clear();
            let revision = text.revision;
            self.trouble(above(job), revision, new.reason.clone(), true, now_ms);
        }
    }

    fn trouble(&mut self, job: &str, revision: u32, reason: String, passes: bool, now_ms: u64) {
        if self.next.jobs.get(job).is_none_or(|text| text.revision != revision) {
            return;
        }
        let last = self.troubles.get(job).map_or(0, |trouble| trouble.pause_ms);
        let pause_ms = (2 * last).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        let again_at_ms = passes.then_some(now_ms + pause_ms);
        self.troubles.insert(job.into(), Trouble { revision, reason, again_at_ms, pause_ms });
    }

    /// The next question, if there is one.
    fn decide(&mut self, now_ms: u64) -> Option<(Action, Asked)> {
        let is_kept = self.next == self.kept;
        if !is_kept && now_ms >= self.keep_again_at_ms {
            return Some((Action::Keep(self.next.clone()), Asked::Keep(self.next.clone())));
        }
        if std::mem::take(&mut self.look) {
            return Some((Action::ListJobs, Asked::ListJobs));
        }
        if !is_kept || self.kept.site.is_empty() {
            return None;
        }
        let (jobs, wanted, ended) = (self.jobs.as_mut()?, &self.kept.jobs, &self.kept.ended);
        let unwanted = |job: &Job| match wanted.get(above(job)) {
            // One that ran under another name of the site.
            Some(text) => !text.here.is_empty() && text.here != job.id,
            None => ended.contains(above(job)),
        };
        // One that stops may wait for a parent that no longer takes its rows.
        let runs = |job: &Job| !has_ended(job) && job.state != "CANCELLING";
        if let Some(job) = jobs.iter_mut().find(|job| runs(job) && unwanted(job)) {
            job.state = "CANCELLING".into();
            return Some((Action::Cancel(job.id.clone()), Asked::Change));
        }
        let submitted = wanted.iter().find(|(job, text)| {
            let waits = self.troubles.get(*job).is_some_and(|trouble| trouble.again_at_ms.is_none_or(|at| now_ms < at));
            text.here.is_empty()
                && !text.ends()
                && !text.hold
                && !waits
                && !jobs.iter().any(|here| above(here) == *job && leaves(here))
        });
        if let Some((job, text)) = submitted {
            let asked = Asked::Submit { job: job.clone(), revision: text.revision };
            return Some((Action::Submit(text.request.clone()), asked));
        }
        for here in jobs.iter_mut().filter(|here| !has_ended(here) && !leaves(here)) {
            let Some(text) = wanted.get(above(here)) else { continue };
            let is_refused = self.troubles.get(above(here)).is_some_and(|trouble| trouble.again_at_ms.is_none());
            // A held job goes on with its new text, if there is one that can run here.
            let goes_on = !text.hold && (!text.here.is_empty() || text.ends() || is_refused);
            let (state, job) = (here.state.as_str(), here.id.clone());
            let (next, action) = match state {
                "STOPPED" if goes_on => ("PENDING", Action::Hold { job, hold: false }),
                "STOPPED" => continue,
                _ if text.hold => ("STOPPING", Action::Hold { job, hold: true }),
                "RUNNING" if text.ends() => ("STOPPING", Action::Stop { job, drain: text.drain }),
                _ => continue,
            };
            // Until the next list says more.
            here.state = next.into();
            return Some((action, Asked::Change));
        }
        None
    }

    /// A report, if one is due: something but a number has changed, it is known now what waits, no row waits any more, a number
    /// changed a while ago, or the parent has heard nothing for long.
    fn report(&mut self, now_ms: u64) -> Option<SiteState> {
        // The last list of jobs may lack one that was taken just now.
        if matches!(self.asked, Some(Asked::Keep(_) | Asked::ListJobs)) {
            return None;
        }
        let (link, jobs) = (self.link.as_ref()?, self.jobs.as_ref()?);
        let due = link.told.as_ref().map_or(0, |(at_ms, _)| at_ms + REPORT_MS_MIN);
        if now_ms < due {
            return None;
        }
        let state = self.state(jobs);
        let fresh = link.told.as_ref().is_none_or(|(at_ms, told)| {
            let is_same = without_drift(told) == without_drift(&state);
            now_ms >= at_ms + if is_same { REPORT_MS_MAX.max(link.interval_ms) } else { link.interval_ms }
                || waits(told) && !waits(&state)
                || known(told) < known(&state)
                || without_numbers(told) != without_numbers(&state)
        });
        if !fresh {
            return None;
        }
        self.link.as_mut()?.told = Some((now_ms, state.clone()));
        Some(state)
    }

    fn state(&self, jobs: &[Job]) -> SiteState {
        let wanted = self.kept.jobs.iter().map(|(job, text)| {
            let mut runs: Vec<&Job> = jobs.iter().filter(|here| above(here) == job).collect();
            runs.sort_by_key(|here| (here.id == text.here, !has_ended(here), here.submitted_at_ms));
            self.describe(job, text, runs.last().copied())
        });
        let leaving = jobs.iter().filter(|here| !has_ended(here) && !self.kept.jobs.contains_key(above(here)));
        let leaving = leaving.map(|here| self.describe(above(here), &Text::default(), Some(here)));
        let free_bytes = self.standing.backlogs.values().map(|backlog| backlog.free_bytes).min().unwrap_or_default();
        let Standing { tiers, deleted, below, .. } = self.standing.clone();
        let below = (!below.is_empty()).then_some(SitesBelow { sites: below });
        SiteState { jobs: wanted.chain(leaving).collect(), free_bytes, tiers, deleted, below }
    }

    fn describe(&self, job: &str, text: &Text, here: Option<&Job>) -> SiteJob {
        let trouble = self.troubles.get(job);
        let refused = trouble.is_some_and(|trouble| trouble.again_at_ms.is_none());
        let state = match here {
            // The old text runs on, or has ended.
            Some(here) if !(text.here.is_empty() && has_ended(here)) => here.state.as_str(),
            _ if refused => "FAILED",
            _ if text.hold => "STOPPED",
            _ if text.here.is_empty() && !text.ends() => "PENDING",
            // The leader forgets jobs that ended long ago.
            _ => "FINISHED",
        };
        let reason = match (trouble, here) {
            (Some(trouble), _) if text.here.is_empty() => trouble.reason.clone(),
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
        }
    }
}

/// Whether rows wait for the parent.
fn waits(state: &SiteState) -> bool {
    state.jobs.iter().any(|job| job.backlog.is_some_and(|backlog| backlog.rows > 0))
}

/// Jobs of which it is known what waits. Should the link break next, the parent would take the others for jobs without backlog.
fn known(state: &SiteState) -> usize {
    state.jobs.iter().filter(|job| job.backlog.is_some()).count()
}

/// The room on the disk and rates change all the time, also where nothing happens.
fn without_drift(state: &SiteState) -> SiteState {
    let job = |job: &SiteJob| {
        let backlog = job.backlog.map(|backlog| Backlog { rows_per_hour: 0, bytes_per_hour: 0, ..backlog });
        SiteJob { backlog, ..job.clone() }
    };
    SiteState { jobs: state.jobs.iter().map(job).collect(), free_bytes: 0, ..state.clone() }
}

/// What changes with each row does not make a report. That rows are lost does.
fn without_numbers(state: &SiteState) -> SiteState {
    let said = |losses: &Losses| Losses { said: losses.said.clone(), ..Losses::default() };
    let job = |job: &SiteJob| {
        let counted = Some(job.counted.as_ref().map(said).unwrap_or_default());
        SiteJob { backlog: None, counted, kept: None, holdings: None, ..job.clone() }
    };
    SiteState { jobs: state.jobs.iter().map(job).collect(), free_bytes: 0, ..state.clone() }
}

/// Losses that were counted here since this place has its leader. It adds up the others.
fn counted(job: &Job) -> Losses {
    let (all, kept) = (job.losses.clone().unwrap_or_default(), job.kept_losses.clone().unwrap_or_default());
    Losses { said: all.said.clone(), ..Losses::new(&all.counts().with(&kept.counts(), u64::saturating_sub)) }
}

#[cfg(test)]
mod tests;
