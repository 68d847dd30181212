//! Counts the rows that a job, and its parts at sites, drop without a result.
//!
//! A subtask's counters reset whenever it is deployed. The leader retains their earlier values for as long as it leads. A
//! site's counters reset with the site's leader, so the parent accumulates them and stores the totals with the site in
//! the decision log. The totals therefore survive restarts of the site and of this coordinator, and leader changes.
//!
//! State that a new revision drops is reported in the same way.

use super::LeaderCore;
use super::model_warnings::has_residency_rules;
use super::run::JobExecution;
use crate::insight::job::is_diagnosed;
use crate::losses::{self, LossNotice};
use crate::manifests::savepoint;
use crate::meta::{JobRecord, JobState, MetaCommand};
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::ids::{Epoch, JobId, SubtaskId};
use ef_proto::plan::OperatorKind;
use ef_proto::rpc::{InputWarning, SubtaskLoad};
use ef_proto::state_loss::{StateLoss, left, summary};
use ef_proto::wire::generated::control::{Losses, SiteJob, StateMapping};

/// The kind of job event that reports lost rows. Such an event is only recorded after a source has read `NOTICE_ROWS` rows.
const LOSS: &str = "LOSS";
const NOTICE_ROWS: u64 = 100;

/// Maximum number of job events about lost rows that are forwarded to the parent coordinator.
const FORWARDED_EVENTS_MAX: usize = 4;

/// The message prefix of job events about rows lost at an edge site. These events are limited per job and hour, so that
/// many sites cannot crowd out all other events.
const AT_SITE: &str = "site `";
const SITE_EVENTS_MAX: usize = 20;
const HOUR_MS: u64 = 3_600_000;
const MORE_SITES: &str =
    "more sites have rows that reach no result: `efctl describe site` shows the counts of each site";

impl JobExecution {
    /// Stores the latest metrics of a subtask.
    pub(super) fn hear(&mut self, load: &SubtaskLoad) {
        if self.loads.get(&load.subtask).is_some_and(|known| known.deployment != load.deployment) {
            self.let_go(&load.subtask);
        }
        self.idle.record_load(self.loads.get(&load.subtask), load);
        self.hear_task(load);
        self.loads.insert(load.subtask, load.clone());
    }

    /// Retains the loss counts of a subtask that is restarting, because its counters will reset.
    pub(super) fn let_go(&mut self, subtask: &SubtaskId) {
        if let Some(load) = self.loads.remove(subtask) {
            self.past.add(&load.counts.only(Counter::is_told));
            self.times.remove(subtask);
        }
    }

    /// The counts of rows that the job has lost in this cluster (excluding edge sites) since this process became the leader.
    pub(super) fn lost(&self) -> CounterValues {
        let mut sum = self.past;
        self.loads.values().for_each(|load| sum.add(&load.counts.only(Counter::is_told)));
        sum
    }

    /// The lasting problems of the job's inputs, each with its table.
    pub(super) fn list_input_warnings(&self) -> Vec<(&str, &InputWarning)> {
        let mut warnings = Vec::new();
        for operator in &self.plan.operators {
            let OperatorKind::Source(source) = &operator.kind else { continue };
            let subtasks: Vec<_> = self.loads.values().filter(|load| load.subtask.operator == operator.id).collect();
            warnings.extend(
                losses::select_warnings(&subtasks, NOTICE_ROWS).into_iter().map(|it| (source.table.as_str(), it)),
            );
        }
        warnings
    }

    /// Whether every subtask has reported its counters since it last started.
    fn all_have_reported(&self) -> bool {
        self.subtasks(None).iter().all(|subtask| self.loads.contains_key(subtask))
    }
}

fn counts(losses: Option<&Losses>) -> CounterValues {
    losses.map(Losses::counts).unwrap_or_default()
}

impl LeaderCore {
    /// Records a job event for each kind of lost rows, only once per kind, even across leader changes.
    pub(super) fn note_losses(&mut self, id: &JobId, now: u64) {
        let (Some(run), Some(job)) = (self.runs.get_mut(id), self.meta.jobs.get(id)) else { return };
        let loads: Vec<&SubtaskLoad> = run.loads.values().collect();
        let mut commands = Vec::new();
        for LossNotice { key, message } in losses::notices(&run.plan, &loads, NOTICE_ROWS) {
            let known = job.events.iter().any(|event| event.kind == LOSS && event.message.starts_with(&key));
            if run.noted.insert(key) && !known {
                commands.push(MetaCommand::Note { job: id.clone(), at_ms: now, kind: LOSS.into(), message });
            }
        }
        for command in commands {
            self.propose(command);
        }
    }

    /// Redeploys a job whose processing time is ahead of a clock that was set back, and reports the rows that have wrong times.
    pub(super) fn follow_corrected_clock(&mut self, id: &JobId, now: u64) {
        let Some(run) = self.runs.get(id).filter(|run| run.config.interval_ms.is_some() && run.all_running()) else {
            return;
        };
        let Some(lead_ms) = run.loads.values().filter(|load| run.counts(load)).find_map(|load| load.clock_lead_ms)
        else {
            return;
        };
        let is_steady =
            |job: &JobRecord| job.state == JobState::Running && job.pending.is_none() && job.before.is_none();
        if run.rescaling || !self.meta.jobs.get(id).is_some_and(is_steady) {
            return;
        }

        let regions = (0..run.tasks.regions).collect();
        let reason = format!("a worker's clock was set back by {} s", lead_ms / 1_000);
        let message = format!("{reason}; rows and windows that took their time from it before have wrong times");
        self.propose(MetaCommand::Note { job: id.clone(), at_ms: now, kind: LOSS.into(), message });
        self.propose(MetaCommand::Move { job: id.clone(), at_ms: now, regions, reason });
    }

    /// Records an edge site's new messages about lost rows as events of the affected jobs. `said` pairs each message
    /// with the job's original id, assigned where the job was submitted.
    pub(super) fn note_losses_at(&mut self, site: &str, said: Vec<(String, String)>, now: u64) {
        for (line, text) in said {
            let has_part =
                |job: &&JobRecord| !job.state.has_ended() && job.offered().is_some_and(|(_, part)| part.job.0 == line);
            let Some(job) = self.meta.jobs.values().find(has_part) else { continue };
            let recent = job.events.iter().filter(|event| event.kind == LOSS && event.at_ms + HOUR_MS > now);
            let mut told = recent.map(|event| &event.message);
            let sites = told.clone().filter(|message| message.starts_with(AT_SITE)).count();
            let message =
                if sites < SITE_EVENTS_MAX { format!("{AT_SITE}{site}`: {text}") } else { MORE_SITES.to_string() };

            // An earlier leader may have recorded this message already.
            if !told.any(|known| *known == message) {
                let job = job.id.clone();
                self.propose(MetaCommand::Note { job, at_ms: now, kind: LOSS.into(), message });
            }
        }
    }

    /// Records which counters of lost rows have just grown at an edge site, so that `efctl why` reports them here too.
    pub(super) fn note_growth_at_site(&mut self, grown: Vec<(String, Counter)>, now: u64) {
        for (line, counter) in grown {
            let has_part =
                |job: &&JobRecord| !job.state.has_ended() && job.offered().is_some_and(|(_, part)| part.job.0 == line);
            if let Some(run) = self.meta.jobs.values().find(has_part).and_then(|job| self.runs.get_mut(&job.id)) {
                run.observed.lost_at_ms.insert(counter, now);
            }
        }
    }

    /// Records a job event about the state that the job's new SQL drops. Called just before the new SQL's first
    /// checkpoint completes, which makes the loss final.
    pub(super) fn note_dropped_state(&mut self, id: &JobId, now: u64) {
        let (Some(run), Some(job)) = (self.runs.get(id), self.meta.jobs.get(id)) else { return };
        if let Some(manifest) = run.manifest.as_ref().filter(|_| job.before.is_some()) {
            let epoch = manifest.epoch;
            let mapping = savepoint::mapping(manifest, &run.plan);
            self.note_new_revision(id, epoch, &mapping, now);
        }
    }

    pub(super) fn note_new_revision(&mut self, id: &JobId, epoch: Epoch, mapping: &[StateMapping], now: u64) {
        let StateLoss { lost, changed } = left(mapping);
        for (kind, lines) in [(LOSS, lost), ("REPLACE", changed)] {
            let Some(said) = summary(lines) else { continue };
            let message = format!("new revision, from checkpoint {epoch}: {said}");
            // An earlier leader may have recorded this event and then failed.
            let mut events = self.meta.jobs.get(id).into_iter().flat_map(|job| &job.events);
            if !events.any(|event| event.kind == kind && event.message == message) {
                self.propose(MetaCommand::Note { job: id.clone(), at_ms: now, kind: kind.into(), message });
            }
        }
    }

    /// Returns two sets of a job's lost row counts: all losses, and only those that survive a leader change (rows lost
    /// at edge sites or dropped from send buffers). The second is None until every subtask and site has reported,
    /// because a lower total would look like a counter reset.
    pub(super) fn losses_of(&self, job: &JobRecord, run: Option<&JobExecution>) -> (Losses, Option<Losses>) {
        let mut kept = counts(job.deleted_losses.as_ref());
        let backlogs = run.into_iter().flat_map(|run| run.loads.values()).filter_map(|load| load.backlog);
        kept[Counter::DroppedRows] += backlogs.map(|backlog| backlog.dropped_rows).sum::<u64>();
        let parts = self.parts_at_sites(job);
        parts.iter().filter_map(|(_, said)| (*said)?.losses.as_ref()).for_each(|losses| kept.add(&losses.counts()));

        let mut all = run.map(JobExecution::lost).unwrap_or_default();
        all.add(&kept);
        let said = job.events.iter().filter(|event| event.kind == LOSS).map(|event| event.message.clone());
        let said: Vec<String> = said.collect();
        let said = said[said.len().saturating_sub(FORWARDED_EVENTS_MAX)..].to_vec();
        let is_silent = |(name, _): &(&str, Option<&SiteJob>)| self.sites.reported(name).is_empty();
        let is_known =
            run.is_some_and(JobExecution::all_have_reported) && !(self.sites_may_dial() && parts.iter().any(is_silent));
        let model_warnings = self.list_model_warnings(job, || !has_residency_rules(job));
        (Losses { said, model_warnings, ..Losses::new(&all) }, is_known.then(|| Losses::new(&kept)))
    }
}

/// Updates an edge site's totals of lost rows: adds what the site has counted since its last report to the totals in `before`.
pub(super) fn add_up(before: &[SiteJob], now: &mut [SiteJob]) {
    // If a counter has reset, its whole value is new.
    let counted_since = |before: u64, now: u64| if now < before { now } else { now - before };
    // These counts of lost rows survive restarts, so a decrease is not a counter reset. It means that a send buffer or
    // a child site was removed, whose lost rows are already in the total.
    let kept_since = |before: u64, now: u64| now.saturating_sub(before);

    for job in now {
        let old = before.iter().find(|old| old.job == job.job).cloned().unwrap_or_default();
        let Some(counted) = &job.counted else {
            // The site's report has no counts of lost rows, because the site runs an older version or the job is
            // restarting. Keep the previous totals.
            (job.losses, job.counted, job.kept) = (old.losses, old.counted, old.kept);
            continue;
        };
        let mut sum = counts(old.losses.as_ref());
        sum.add(&counts(old.counted.as_ref()).with(&counted.counts(), counted_since));
        sum.add(&counts(old.kept.as_ref()).with(&counts(job.kept.as_ref()), kept_since));
        job.losses = Some(counted.with_counts(&sum));
    }
}

/// Returns the counters of lost rows whose totals are higher in an edge site's report `now` than in its previous one.
/// Each is paired with the job's original id.
pub(super) fn grown_losses(before: &[SiteJob], now: &[SiteJob]) -> Vec<(String, Counter)> {
    let mut grown = Vec::new();
    for job in now {
        let old = counts(before.iter().find(|old| old.job == job.job).and_then(|old| old.losses.as_ref()));
        let new = counts(job.losses.as_ref());
        let counters =
            Counter::ALL.into_iter().filter(|counter| is_diagnosed(*counter) && new[*counter] > old[*counter]);
        grown.extend(counters.map(|counter| (job.job.clone(), counter)));
    }
    grown
}

fn said(job: &SiteJob) -> &[String] {
    job.losses.as_ref().map_or(&[], |losses| &losses.said)
}

/// Returns the messages about lost rows that are in an edge site's report `now` but not in its previous one. Each is
/// paired with the job's original id, assigned where the job was submitted.
pub(super) fn new_loss_messages(before: &[SiteJob], now: &[SiteJob]) -> Vec<(String, String)> {
    let mut fresh = Vec::new();
    for job in now {
        let known = before.iter().find(|old| old.job == job.job).map_or(&[][..], said);
        fresh.extend(said(job).iter().filter(|text| !known.contains(text)).map(|text| (job.job.clone(), text.clone())));
    }
    fresh
}

/// Whether an edge site's totals of lost rows must be written to the replicated log now: a total has doubled, there is
/// a new loss message, or a counter has reset (which could not be detected later). Skipping all other updates stops a
/// site that constantly loses rows from filling the log.
pub(super) fn must_be_logged(remembered: &[SiteJob], now: &[SiteJob]) -> bool {
    let size = |job: &SiteJob| {
        let sums = counts(job.losses.as_ref());
        Counter::ALL.map(|counter| sums[counter].leading_zeros())
    };
    let fell = |before: &Option<Losses>, now: &Option<Losses>| {
        let before = counts(before.as_ref());
        let now = counts(now.as_ref());
        Counter::ALL.into_iter().any(|counter| now[counter] < before[counter])
    };
    now.iter().any(|job| {
        let old = remembered.iter().find(|old| old.job == job.job).cloned().unwrap_or_default();
        size(&old) != size(job)
            || said(&old) != said(job)
            || fell(&old.counted, &job.counted)
            || fell(&old.kept, &job.kept)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(late_rows: u64, dropped_rows: u64) -> SiteJob {
        let counted = Some(Losses { late_rows, said: vec!["late".into()], ..Losses::default() });
        let kept = Some(Losses { dropped_rows, ..Losses::default() });
        SiteJob { job: "a".into(), counted, kept, ..SiteJob::default() }
    }

    #[test]
    fn totals_accumulate_across_counter_resets() {
        let mut known: Vec<SiteJob> = Vec::new();
        let mut sums = Vec::new();
        for (late, dropped) in [(5, 0), (81, 0), (81, 7), (3, 7), (4, 9), (0, 9)] {
            let mut now = vec![said(late, dropped)];
            add_up(&known, &mut now);
            let sum = now[0].losses.clone().expect("added up");
            assert_eq!(sum.said, ["late"]);
            sums.push((sum.late_rows, sum.dropped_rows));
            known = now;
        }
        assert_eq!(sums, [(5, 0), (81, 0), (81, 7), (84, 7), (85, 9), (85, 9)]);
        let mut older = vec![SiteJob { job: "a".into(), ..SiteJob::default() }];
        add_up(&known, &mut older);
        assert_eq!(older, known, "a site with an older version is silent, and so is a job that starts again");
        // The site's count of dropped rows falls from 9 to 1, as happens when new SQL gives the job a new send buffer.
        // The total must not fall.
        for (dropped, sum) in [(9, 9), (1, 9), (4, 12)] {
            let mut now = vec![said(2, dropped)];
            add_up(&older, &mut now);
            assert_eq!(now[0].losses.as_ref().map(|losses| losses.dropped_rows), Some(sum));
            older = now;
        }
    }

    #[test]
    fn totals_are_logged_when_doubled_or_after_a_reset() {
        let (mut known, mut remembered, mut written) = (Vec::<SiteJob>::new(), Vec::<SiteJob>::new(), 0);
        for late in (1..10_000).chain(1..100) {
            let mut now = vec![said(late, 0)];
            add_up(&known, &mut now);
            if must_be_logged(&remembered, &now) {
                (remembered, written) = (now.clone(), written + 1);
            }
            known = now;
        }
        assert_eq!(written, 15);
    }
}
