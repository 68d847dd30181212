//! Estimates the backlog of rows at a site. An offline site is assumed to continue at the rate of its last hour of work.

use crate::wire::generated::control::{Backlog, Site, SiteJob};

/// Minimum age of a site's backlog of unsent rows for estimating how fast it grows. A shorter period does not predict
/// the next hours.
const RATE_FROM_MS: u64 = 10_000;

const HOUR_MS: f64 = 3_600_000.0;

/// How accurately a site's current backlog of unsent rows is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BacklogAccuracy {
    /// The backlog is exact, as reported by the site.
    Reported,
    /// The backlog is an estimate, which includes the rows that the site must have buffered since its last report.
    About,
    /// The backlog is unknown: the site may have buffered more rows since its last report.
    Nothing,
}

impl Site {
    pub fn is_connected(&self) -> bool {
        matches!(self.state.as_str(), "CONNECTED" | "CLONED")
    }
}

/// Estimates how many unsent rows a site holds by now. While it is offline, each job keeps buffering rows until its
/// buffer is full.
pub fn by_now(site: &Site, jobs: &[SiteJob], now_ms: u64) -> (Backlog, BacklogAccuracy) {
    let mut known = if site.state == "UNKNOWN" { BacklogAccuracy::Nothing } else { BacklogAccuracy::Reported };
    let mut has_idle_job = false;
    let hours = now_ms.saturating_sub(site.seen_at_ms) as f64 / HOUR_MS;
    let grown = jobs.iter().map(|job| {
        let Some(mut log) = job.backlog.filter(|_| site.state == "AWAY" && job.state == "RUNNING") else {
            return job.clone();
        };

        if log.since_ms == 0 {
            log.since_ms = site.seen_at_ms;
        }

        match (log.rows_per_hour, log.bytes_per_hour) {
            (0, _) | (_, 0) if log.rows == 0 => has_idle_job = true,
            (0, _) | (_, 0) => {}
            (rows, bytes) => {
                let more = bytes as f64 * hours;
                let free = if log.limit_bytes == 0 { more } else { log.limit_bytes.saturating_sub(log.bytes) as f64 };
                let part = if more > free { free / more } else { 1.0 };
                log.rows += (rows as f64 * hours * part).round() as u64;
                log.bytes += (more * part).round() as u64;
                if known == BacklogAccuracy::Reported {
                    known = BacklogAccuracy::About;
                }
            }
        }
        SiteJob { backlog: Some(log), ..job.clone() }
    });

    let grown: Vec<SiteJob> = grown.collect();
    let backlog = total(&grown);

    // A job without a rate may have buffered any number of rows. That does not void what is known about the others.
    if has_idle_job {
        let has_counts = known == BacklogAccuracy::About || backlog.rows > 0;
        known = if has_counts { BacklogAccuracy::About } else { BacklogAccuracy::Nothing };
    }
    (backlog, known)
}

fn total(jobs: &[SiteJob]) -> Backlog {
    jobs.iter().flat_map(|job| job.backlog).fold(Backlog::default(), |sum, one| Backlog {
        rows: sum.rows + one.rows,
        bytes: sum.bytes + one.bytes,
        since_ms: [sum.since_ms, one.since_ms].into_iter().filter(|since| *since > 0).min().unwrap_or(0),
        limit_bytes: sum.limit_bytes + one.limit_bytes,
        dropped_rows: sum.dropped_rows + one.dropped_rows,
        rows_per_hour: sum.rows_per_hour + one.rows_per_hour,
        bytes_per_hour: sum.bytes_per_hour + one.bytes_per_hour,
    })
}

/// Estimates the time until an offline site runs out of space, because the disk or one of these jobs' row buffers is
/// full. Older versions do not report their input rate, so it is estimated as backlog ÷ age of the oldest row. Returns
/// `None` if the rate is unknown, or if the site is connected and so is emptying its buffers.
pub fn full_in_ms(site: &Site, jobs: &[SiteJob], now_ms: u64) -> Option<u64> {
    if site.state != "AWAY" {
        return None;
    }

    let rate = |log: &Backlog| match log.bytes_per_hour {
        0 if log.since_ms > 0 && log.since_ms + RATE_FROM_MS <= site.seen_at_ms => {
            log.bytes as f64 / (site.seen_at_ms - log.since_ms) as f64
        }
        bytes => bytes as f64 / HOUR_MS,
    };

    let logs = jobs.iter().flat_map(|job| job.backlog).filter(|log| rate(log) > 0.0);
    let limited = logs.clone().filter(|log| log.limit_bytes > 0);
    let full = limited.map(|log| log.limit_bytes.saturating_sub(log.bytes) as f64 / rate(&log));
    let all: f64 = logs.map(|log| rate(&log)).sum();
    let disk = (all > 0.0 && site.free_bytes > 0).then(|| site.free_bytes as f64 / all);
    let after_ms = full.chain(disk).min_by(f64::total_cmp)?;
    Some((after_ms as u64).saturating_sub(now_ms.saturating_sub(site.seen_at_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_job_does_not_void_the_estimate_for_the_others() {
        let site = Site { state: "AWAY".into(), ..Site::default() };
        let job = |backlog| SiteJob { state: "RUNNING".into(), backlog: Some(backlog), ..SiteJob::default() };
        let idle = job(Backlog::default());
        let busy = job(Backlog { rows: 9, rows_per_hour: 490, bytes_per_hour: 4_900, ..Backlog::default() });

        for jobs in [[idle.clone(), busy.clone()], [busy, idle.clone()]] {
            let (backlog, known) = by_now(&site, &jobs, 3_600_000);
            assert_eq!((backlog.rows, known), (499, BacklogAccuracy::About));
        }
        assert_eq!(by_now(&site, &[idle], 3_600_000).1, BacklogAccuracy::Nothing);
    }
}
