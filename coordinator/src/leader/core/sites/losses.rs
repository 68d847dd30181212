//! Counts the rows that the parts of a job at sites drop without a result.
//!
//! The parent accumulates each site's counts, and stores the totals with the site in the decision log. The totals
//! therefore survive the loss of a site's disk, restarts of this coordinator, and leader changes.
//!
//! In a [`SiteJob`], `counted` has the counts of the site's own tasks, `kept` those of its send buffers and child sites,
//! and `losses` the totals that this module computes.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs.

use super::SiteDirectory;
use crate::insight::losses::is_diagnosed;
use crate::leader::core::outbox::{Outbox, event_kind};
use crate::leader::core::workers::truncate_error_message;
use crate::meta::{ClusterMetadata, JobRecord, SiteRecord};
use ef_proto::checkpoint::LossCounts;
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::{Losses, SiteJob};

/// The message prefix of job events about rows lost at a site. These events are limited per job and hour, so that
/// many sites cannot crowd out all other events.
const SITE_PREFIX: &str = "site `";
const SITE_EVENTS_MAX: usize = 20;
const HOUR_MS: u64 = 3_600_000;
const MORE_SITES: &str =
    "more sites have rows that reach no result: `efctl describe site` shows the counts of each site";

/// A counter of a job's lost rows that has just grown at a site.
pub struct GrownLossCounter {
    pub job_id: JobId,
    pub counter: Counter,
}

/// Sets the totals in `current` to those in `previous`, plus what the site has counted in between.
pub(super) fn accumulate_loss_totals(previous: &[SiteJob], current: &mut [SiteJob]) {
    for job in current {
        let old = find_report_on_same_job(previous, job).cloned().unwrap_or_default();
        let Some(counted) = &mut job.counted else {
            // The report has no counts, because the site runs an older version or the job is restarting.
            job.losses = old.losses;
            job.counted = old.counted;
            job.kept = old.kept;
            continue;
        };

        let old_counts = loss_counts_or_zero(&old.counted);
        let own_growth = if counted.counted_since_ms != counted_since_ms(&old) {
            counted.counts()
        } else if counted.counted_since_ms == 0 {
            old_counts.with(&counted.counts(), growth_of_volatile_counter)
        } else {
            // A site that has restarted counts the rows after its checkpoint again.
            *counted = counted.with_counts(&old_counts.with(&counted.counts(), u64::max));
            counted.counts().with(&old_counts, u64::saturating_sub)
        };
        let durable_growth =
            loss_counts_or_zero(&old.kept).with(&loss_counts_or_zero(&job.kept), growth_of_durable_counter);

        let mut totals = loss_counts_or_zero(&old.losses);
        totals.add(&own_growth);
        totals.add(&durable_growth);
        job.losses = Some(Losses { counted_since_ms: 0, ..counted.with_counts(&totals) });
    }
}

fn counted_since_ms(report: &SiteJob) -> u64 {
    report.counted.as_ref().map_or(0, |counted| counted.counted_since_ms)
}

impl SiteDirectory<'_> {
    /// What a job has lost at its current and its deleted sites. A job that has ended has no current ones.
    pub fn sum_losses_at_sites(&self, job: &JobRecord) -> LossCounts {
        let mut sum = LossCounts { counts: loss_counts_or_zero(&job.deleted_losses), ..LossCounts::default() };
        for part in self.list_sites_of_job(job) {
            let Some(losses) = part.report.and_then(|report| report.losses.as_ref()) else { continue };
            sum.counts.add(&losses.counts());

            for (first, at_site) in
                [(&mut sum.first_bad_row, &losses.first_bad_row), (&mut sum.first_bad_field, &losses.first_bad_field)]
            {
                if first.is_empty() && !at_site.is_empty() {
                    *first = format!("{SITE_PREFIX}{}`: {}", part.site, truncate_error_message(at_site));
                }
            }
        }
        sum
    }
}

/// The counters of a site of an older version reset when it restarts. After a decrease, the whole value is new.
fn growth_of_volatile_counter(old: u64, new: u64) -> u64 {
    if has_decreased(old, new) { new } else { new - old }
}

/// A decrease means that a send buffer or a child site was removed, whose lost rows are already in the total.
fn growth_of_durable_counter(old: u64, new: u64) -> u64 {
    new.saturating_sub(old)
}

fn has_decreased(old: u64, new: u64) -> bool {
    new < old
}

fn has_passed_power_of_two(old: u64, new: u64) -> bool {
    old.leading_zeros() != new.leading_zeros()
}

/// Whether a site's totals must be written to the replicated log now: a total has doubled, there is a new loss message,
/// or a counter has reset (which could not be detected later). Skipping all other updates stops a site that constantly
/// loses rows from filling the log.
pub(super) fn must_persist_loss_totals(persisted: &[SiteJob], current: &[SiteJob]) -> bool {
    current.iter().any(|job| {
        let old = find_report_on_same_job(persisted, job).cloned().unwrap_or_default();
        has_any_counter_changed(&old.losses, &job.losses, has_passed_power_of_two)
            || loss_messages(&old) != loss_messages(job)
            || (counted_since_ms(&old) != counted_since_ms(job)
                && loss_counts_or_zero(&job.losses).iter().next().is_some())
            || has_any_counter_changed(&old.counted, &job.counted, has_decreased)
            || has_any_counter_changed(&old.kept, &job.kept, has_decreased)
    })
}

fn has_any_counter_changed(old: &Option<Losses>, new: &Option<Losses>, is_change: fn(u64, u64) -> bool) -> bool {
    let old_counts = loss_counts_or_zero(old);
    let new_counts = loss_counts_or_zero(new);
    Counter::ALL.into_iter().any(|counter| is_change(old_counts[counter], new_counts[counter]))
}

/// Lists only the counters that `efctl why` reports.
pub(super) fn list_grown_loss_counters(
    site: (&str, &SiteRecord),
    previous: &[SiteJob],
    current: &[SiteJob],
    meta: &ClusterMetadata,
) -> Vec<GrownLossCounter> {
    let mut grown = Vec::new();
    for report in current {
        let old =
            find_report_on_same_job(previous, report).map(|old| loss_counts_or_zero(&old.losses)).unwrap_or_default();
        let new = loss_counts_or_zero(&report.losses);

        for counter in Counter::ALL {
            if is_diagnosed(counter)
                && new[counter] > old[counter]
                && let Some(job) = find_active_job_of_report(site, report, meta)
            {
                grown.push(GrownLossCounter { job_id: job.id.clone(), counter });
            }
        }
    }
    grown
}

/// Records a site's new messages about lost rows as events of the affected jobs.
pub(super) fn report_new_loss_messages(
    site @ (name, _): (&str, &SiteRecord),
    previous: &[SiteJob],
    current: &[SiteJob],
    meta: &ClusterMetadata,
    outbox: &mut Outbox,
    now: u64,
) {
    for report in current {
        let old_messages = find_report_on_same_job(previous, report).map(loss_messages).unwrap_or_default();
        for message in loss_messages(report) {
            if !old_messages.contains(message)
                && let Some(job) = find_active_job_of_report(site, report, meta)
            {
                propose_site_loss_event(job, name, message, outbox, now);
            }
        }
    }
}

fn propose_site_loss_event(job: &JobRecord, site: &str, site_message: &str, outbox: &mut Outbox, now: u64) {
    let mut recent_events =
        job.events.iter().filter(|event| event.kind == event_kind::LOSS && event.at_ms + HOUR_MS > now);
    let site_event_count = recent_events.clone().filter(|event| event.message.starts_with(SITE_PREFIX)).count();
    let message = if site_event_count < SITE_EVENTS_MAX {
        format!("{SITE_PREFIX}{site}`: {site_message}")
    } else {
        MORE_SITES.to_string()
    };

    // An earlier leader may have recorded this message already.
    if !recent_events.any(|event| event.message == message) {
        outbox.propose_job_event(&job.id, event_kind::LOSS, message, now);
    }
}

/// Sites know a job by its original id, assigned where the job was first submitted. None if the site cannot have run the job.
fn find_active_job_of_report<'a>(
    (name, record): (&str, &SiteRecord),
    report: &SiteJob,
    meta: &'a ClusterMetadata,
) -> Option<&'a JobRecord> {
    meta.jobs.values().filter(|job| !job.state.has_ended()).find(|job| {
        let Some((_, split)) = job.revision_and_split_for_sites() else { return false };
        let had_other_sql = job.revision > 1; // which may have selected the site
        split.job.0 == report.job && (had_other_sql || split.may_have_involved_site(name, record))
    })
}

fn find_report_on_same_job<'a>(reports: &'a [SiteJob], other: &SiteJob) -> Option<&'a SiteJob> {
    reports.iter().find(|report| report.job == other.job)
}

fn loss_counts_or_zero(losses: &Option<Losses>) -> CounterValues {
    losses.as_ref().map(Losses::counts).unwrap_or_default()
}

fn loss_messages(report: &SiteJob) -> &[String] {
    report.losses.as_ref().map_or(&[], |losses| &losses.said)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report_with_losses(late_rows: u64, dropped_rows: u64) -> SiteJob {
        let counted = Some(Losses { late_rows, said: vec!["late".into()], ..Losses::default() });
        let kept = Some(Losses { dropped_rows, ..Losses::default() });
        SiteJob { job: "a".into(), counted, kept, ..SiteJob::default() }
    }

    #[test]
    fn totals_accumulate_across_counter_resets() {
        let mut known: Vec<SiteJob> = Vec::new();
        let mut sums = Vec::new();
        for (late, dropped) in [(5, 0), (81, 0), (81, 7), (3, 7), (4, 9), (0, 9)] {
            let mut now = vec![report_with_losses(late, dropped)];
            accumulate_loss_totals(&known, &mut now);
            let sum = now[0].losses.clone().expect("added up");
            assert_eq!(sum.said, ["late"]);
            sums.push((sum.late_rows, sum.dropped_rows));
            known = now;
        }
        assert_eq!(sums, [(5, 0), (81, 0), (81, 7), (84, 7), (85, 9), (85, 9)]);
        let mut older = vec![SiteJob { job: "a".into(), ..SiteJob::default() }];
        accumulate_loss_totals(&known, &mut older);
        assert_eq!(older, known, "a site with an older version is silent, and so is a job that starts again");
        // The site's count of dropped rows falls from 9 to 1, as happens when new SQL gives the job a new send buffer.
        // The total must not fall.
        for (dropped, sum) in [(9, 9), (1, 9), (4, 12)] {
            let mut now = vec![report_with_losses(2, dropped)];
            accumulate_loss_totals(&older, &mut now);
            assert_eq!(now[0].losses.as_ref().map(|losses| losses.dropped_rows), Some(sum));
            older = now;
        }
    }

    #[test]
    fn replay_at_a_site_is_not_counted_twice() {
        let mut known: Vec<SiteJob> = Vec::new();
        let mut sums = Vec::new();
        // The site is upgraded, restarts from a checkpoint with 70 late rows, and finally gets a new disk.
        for (counted_since_ms, late_rows) in [(0, 5), (1, 81), (1, 70), (1, 81), (1, 83), (2, 90)] {
            let counted = Some(Losses { late_rows, counted_since_ms, ..Losses::default() });
            let mut now = vec![SiteJob { job: "a".into(), counted, ..SiteJob::default() }];
            accumulate_loss_totals(&known, &mut now);
            sums.push(loss_counts_or_zero(&now[0].losses)[Counter::LateRows]);
            known = now;
        }
        assert_eq!(sums, [5, 86, 86, 86, 88, 178]);
    }

    #[test]
    fn totals_are_logged_when_doubled_or_after_a_reset() {
        let (mut known, mut remembered, mut written) = (Vec::<SiteJob>::new(), Vec::<SiteJob>::new(), 0);
        for late in (1..10_000).chain(1..100) {
            let mut now = vec![report_with_losses(late, 0)];
            accumulate_loss_totals(&known, &mut now);
            if must_persist_loss_totals(&remembered, &now) {
                (remembered, written) = (now.clone(), written + 1);
            }
            known = now;
        }
        assert_eq!(written, 15);
    }
}
