//! Evaluates a job's counters once a second: rows per second, and sites that have been offline for long.

use super::LeaderCore;
use super::run::{JobExecution, JobRowRates};
use crate::insight::sites::slow_clock_message;
use crate::losses;
use crate::meta::MetaCommand;
use crate::stall::waits_for_time;
use ef_proto::compact::CompactCollect;
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use std::collections::{BTreeMap, BTreeSet};

/// The kind of job events that concern sites.
const SITE: &str = "SITE";

impl JobExecution {
    /// The sites that the job's windows do not wait for because their clocks are far in the past, each with its event
    /// time when that was detected.
    pub(super) fn slow_clocks(&self) -> BTreeMap<&str, i64> {
        let waits = self.plan.operators.iter().any(waits_for_time);
        let reports = self.loads.values().flat_map(|load| &load.absent);
        reports.filter(|site| waits && site.slow_clock).map(|site| (site.site.as_str(), site.since_ms)).collect()
    }
}

impl LeaderCore {
    /// Computes a job's rows per second, and checks for losses, offline sites and stalls.
    pub(super) fn measure(&mut self, job: &JobId, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        let elapsed = now.saturating_sub(run.rates.at_ms);
        if elapsed < 1000 {
            return;
        }

        let (rows_in, rows_out) = run.rows();
        let rate = |now: u64, before: u64| now.saturating_sub(before) * 1000 / elapsed;
        let (in_per_second, out_per_second) = match run.rates.at_ms {
            0 => (0, 0),
            _ => (rate(rows_in, run.rates.rows_in), rate(rows_out, run.rates.rows_out)),
        };
        run.rates = JobRowRates { at_ms: now, rows_in, rows_out, in_per_second, out_per_second };
        self.note_losses(job, now);
        self.note_absences(job, now);
        self.note_stall(job, now);
        self.follow_corrected_clock(job, now);
        if CLUSTER {
            self.autoscale(job, now);
        }
    }

    /// Records job events about edge sites that stay offline while the job depends on their event time: one per outage,
    /// one when event time advances without the site, and one when the site's late rows have arrived.
    fn note_absences(&mut self, id: &JobId, now: u64) {
        let (Some(run), Some(job)) = (self.runs.get_mut(id), self.meta.jobs.get(id)) else { return };
        let waits = run.plan.operators.iter().any(waits_for_time);
        // Combine the reports about each offline site by taking the maximum, not the sum, because the same rows may
        // arrive in several streams.
        let mut absent: BTreeMap<(&str, bool, bool, bool), (i64, u64)> = BTreeMap::new();
        let reports = run.loads.values().flat_map(|load| &load.absent).filter(|_| waits);
        for absence in reports.filter(|absence| !absence.slow_clock && absence.rewind.is_none()) {
            let key = (&*absence.site, absence.let_go, absence.joined, absence.late_rows > 0);
            let (since_ms, late_rows) = absent.entry(key).or_insert((absence.since_ms, 0));
            (*since_ms, *late_rows) = (absence.since_ms.min(*since_ms), absence.late_rows.max(*late_rows));
        }

        let message = |((site, let_go, joined, _), (since_ms, late_rows)): ((&str, bool, bool, bool), (i64, u64))| {
            let since = ef_proto::clock::format_timestamp(since_ms - since_ms.rem_euclid(1000));
            match let_go {
                _ if late_rows > 0 => format!(
                    "site `{site}` is back. As of {since}, it has sent {late_rows} rows or partial results \
                     that are older than the job's event time, which had advanced without the site; LATE in \
                     `efctl describe job` counts the rows that were too late"
                ),
                _ if joined => format!(
                    "site `{site}` has joined with old rows; event time was at {since} and does not wait for \
                     them. Rows of closed windows are late"
                ),
                true => format!(
                    "site `{site}`, offline since {since}, no longer holds back event time, as set by \
                     'offline.max-hold'; its rows will be late"
                ),
                false => format!(
                    "site `{site}`, offline since {since}, holds back event time: windows wait for its rows. \
                     `efctl delete site {site}` stops waiting for it"
                ),
            }
        };

        let mut messages: BTreeSet<String> = absent.into_iter().map(message).compact_collect();
        messages.extend(run.slow_clocks().into_iter().map(|(site, time_ms)| slow_clock_message(site, time_ms)));
        let is_known = |message: &&String| job.events.iter().any(|event| event.message == **message);
        let new: Vec<String> =
            messages.difference(&run.absences_noted).filter(|message| !is_known(message)).cloned().collect();
        run.absences_noted = messages;
        for message in new {
            self.propose(MetaCommand::Note { job: id.clone(), at_ms: now, kind: SITE.into(), message });
        }
    }
}
