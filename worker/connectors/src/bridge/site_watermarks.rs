//! Decides which child sites hold back a source's watermark, and which watermark events the source's task receives. No
//! I/O and no clock.
//!
//! Each site is one partition. It holds back the watermark unless the site reports that its input is idle, was
//! disconnected for longer than `'offline.max-hold'`, or lags far behind after such a timeout or after joining a
//! running job, or has a clock that is far in the past. If the table declares a WATERMARK, the task computes the
//! watermarks itself and only learns which partitions are open.
//!
//! A job may read several such inputs, each with its own sites, and they wait for each other. An input without an open
//! partition is idle, and the other inputs do not wait for it. If the only sites of an input have returned with old
//! rows, the input is detached (`apart`) until these are read: its watermark follows its sites, and the job's other
//! inputs do not wait for it.

mod notices;
mod partition;

pub use partition::SiteTimeSnapshot;

use super::absence::OfflineSites;
use super::rows::SiteEventTime;
use super::slow_clock::{EventTimePace, PastTimeLimit};
use crate::PollResult;
use crate::frame::END_OF_TIME;
use crate::time::WatermarkMerger;
use partition::{SitePartition, is_recent};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A child site whose event time lags by at most this much counts as caught up. Also how long a newly joined site may
/// take to send its first watermark.
const NEAR_MS: i64 = 60_000;

/// A site that has held back event time for this long is reported to the user.
const LONG_MS: i64 = 600_000;

/// The state of a child site's connection to the parent site.
#[derive(Clone, Copy, Debug)]
pub struct SiteLinkStatus {
    pub is_connected: bool,
    /// Some rows that the site has sent, or had when it connected, were not read yet.
    pub has_backlog: bool,
    /// The site was deleted or has left the job, so it will not reconnect.
    pub is_gone: bool,
}

/// Tracks the watermark of each child site that a source reads, and produces the partition and watermark events for the
/// source's task.
pub struct SiteWatermarks {
    partitions: BTreeMap<String, SitePartition>,
    /// The watermarks that the sites send are used, because the table declares no WATERMARK.
    hears: bool,
    /// Events that the task has not polled yet.
    said: VecDeque<PollResult>,
    /// The merged watermark, as the task computes it.
    reached: WatermarkMerger,
    absences: OfflineSites,
    /// The end of the job's startup period. A site that first appears later is treated as joining a running job.
    settled_ms: i64,
    /// The source has no open partition, and has reported itself idle to its task.
    rests: bool,
    /// This source is catching up on old rows, so the event time of the job's other sources does not wait for it.
    apart: bool,
    past_limit: PastTimeLimit,
}

impl SiteWatermarks {
    /// `kept`: the event-time state of each site in the restored checkpoint. None: the job starts without a checkpoint,
    /// and waits for the sites that are expected to connect.
    pub fn new(
        hears: bool,
        max_hold_ms: Option<u64>,
        kept: Option<BTreeMap<String, SiteTimeSnapshot>>,
        awaited: &[String],
        now_ms: i64,
    ) -> SiteWatermarks {
        let settled_ms = if kept.is_some() { now_ms } else { now_ms.saturating_add(NEAR_MS) };
        let kept =
            kept.unwrap_or_else(|| awaited.iter().map(|site| (site.clone(), SiteTimeSnapshot::default())).collect());
        let away = kept.iter().filter_map(|(site, kept)| Some((site.clone(), kept.away?))).collect();

        let mut partitions = SiteWatermarks {
            partitions: BTreeMap::new(),
            hears,
            said: VecDeque::new(),
            reached: WatermarkMerger::default(),
            absences: OfflineSites::new(max_hold_ms, away, now_ms),
            settled_ms,
            rests: false,
            apart: kept.values().any(|kept| kept.apart),
            past_limit: PastTimeLimit::new(None),
        };

        for (site, mut kept) in kept {
            let joined_ms = (kept.behind && kept.watermark.is_none()).then_some(now_ms);
            kept.behind &= !kept.joins;
            partitions.partitions.insert(site.clone(), SitePartition { kept, joined_ms, ..SitePartition::default() });
            if !kept.ended {
                partitions.open(&site);
            }
        }

        // Emit watermarks only after all partitions are open, so that event time does not pass the slowest partition.
        let sites: Vec<String> = partitions.partitions.keys().cloned().collect();
        sites.iter().for_each(|site| partitions.report(site));
        partitions
    }

    /// Applies the table option `'watermark.max-behind'`: None for the default, and 0 for no limit.
    pub fn limit_past(&mut self, max_behind_ms: Option<u64>) {
        self.past_limit = PastTimeLimit::new(max_behind_ms);
    }

    /// Restores the deadline until which a new job's event time waits for child sites that have not connected yet.
    pub fn settle_at(&mut self, settled_ms: i64, now_ms: i64) {
        self.settled_ms = settled_ms.clamp(now_ms, now_ms.saturating_add(NEAR_MS));
    }

    /// The deadline until which event time waits for child sites that have not connected yet, to store in a checkpoint.
    /// None: it has passed.
    pub fn settles_ms(&self, now_ms: i64) -> Option<i64> {
        Some(self.settled_ms).filter(|settled_ms| *settled_ms > now_ms)
    }

    /// The next partition, watermark or idleness event for the source's task.
    pub fn next_event(&mut self) -> Option<PollResult> {
        self.said.pop_front()
    }

    /// Whether there are sites, and all report an idle input and have no rows waiting.
    pub fn are_all_idle(&self) -> bool {
        let mut open = self.partitions.values().filter(|partition| partition.number.is_some()).peekable();
        open.peek().is_some() && open.all(|partition| partition.kept.idle && partition.is_read)
    }

    pub fn knows(&self, site: &str) -> bool {
        self.partitions.contains_key(site)
    }

    /// The number of the source partition that represents this child site, if it is open.
    pub fn number(&self, site: &str) -> Option<usize> {
        self.partitions.get(site)?.number
    }

    pub fn is_behind(&self, site: &str) -> bool {
        self.partitions.get(site).is_some_and(|partition| partition.kept.behind)
    }

    /// Registers a site that has connected for the first time, or again after its input had ended.
    pub fn meet(&mut self, site: &str, now_ms: i64) {
        let joins = self.hears && now_ms >= self.settled_ms;
        let is_new = !self.knows(site);
        let before = self.partitions.get(site).copied().unwrap_or_default();
        let SitePartition { overdue, came_late, .. } = before;
        let joined_ms = joins.then_some(now_ms);
        let partition =
            SitePartition { joined_ms, returns: !is_new, is_new, overdue, came_late, ..SitePartition::default() };
        self.partitions.insert(site.to_owned(), partition);
        self.open(site);
    }

    /// Opens a source partition for the site, with the lowest free partition number.
    fn open(&mut self, site: &str) {
        let taken: BTreeSet<usize> = self.partitions.values().filter_map(|partition| partition.number).collect();
        let number = (0..).find(|number| !taken.contains(number)).unwrap_or_default();
        let Some(partition) = self.partitions.get_mut(site) else { return };
        partition.number = Some(number);
        self.said.push_back(PollResult::Opened(number));
        self.reached.open_at(number, partition.kept.watermark.unwrap_or(i64::MIN));
        // End the source's idleness as soon as a partition opens, without waiting for its first rows.
        if std::mem::take(&mut self.rests) {
            self.said.push_back(PollResult::Watermark(number, i64::MIN));
            self.reached.advance(number, i64::MIN);
        }
    }

    /// Closes the site's partition: its input has ended, or the site will not return.
    pub fn end(&mut self, site: &str) {
        let Some(partition) = self.partitions.get_mut(site) else { return };
        let SitePartition { number, overdue, came_late, .. } = *partition;
        *partition = SitePartition {
            kept: SiteTimeSnapshot { ended: true, ..SiteTimeSnapshot::default() },
            overdue,
            came_late,
            ..SitePartition::default()
        };
        if let Some(number) = number {
            self.said.push_back(PollResult::Closed(number));
            self.reached.close(number);
        }
    }

    /// Counts rows that were read from a site. [`SiteWatermarks::hear`] is called next.
    pub fn read(&mut self, site: &str, rows: u64) {
        if let Some(partition) = self.partitions.get_mut(site) {
            partition.fresh += rows;
        }
    }

    /// Records the site's event time after the last rows that were read. `others_ms`: the highest watermark of the
    /// job's other inputs.
    pub fn hear(&mut self, site: &str, time: SiteEventTime, has_backlog: bool, now_ms: i64, others_ms: Option<i64>) {
        let reached = self.reached.current();
        if let Some(watermark) = time.watermark.filter(|_| self.hears) {
            self.check_clock(site, watermark, has_backlog, now_ms, reached.max(self.reached.lead()).max(others_ms));
        }

        let returns =
            self.partitions.get(site).is_some_and(|partition| partition.kept.behind || partition.joined_ms.is_some());
        let holds = |(name, partition): (&String, &SitePartition)| {
            name != site && partition.number.is_some() && !partition.reported.1
        };
        let is_alone = !self.partitions.iter().any(holds);
        let Some(partition) = self.partitions.get_mut(site).filter(|_| self.hears && time != SiteEventTime::default())
        else {
            return;
        };

        partition.returns |= returns;
        (partition.kept.watermark, partition.kept.idle) = (partition.kept.watermark.max(time.watermark), time.idle);
        partition.is_read = !has_backlog;
        if let Some(watermark) = partition.kept.watermark {
            let lag_ms = reached.map_or(0, |reached| reached.saturating_sub(watermark));
            let is_near = lag_ms <= NEAR_MS;
            if partition.joined_ms.take().is_some() && !is_near {
                (partition.kept.behind, partition.late) = (true, reached.map(|reached| (now_ms, reached)));
            }

            let (since_ms, before_ms) = *partition.lag.get_or_insert((now_ms, lag_ms));
            let is_time = now_ms.saturating_sub(since_ms) >= LONG_MS;
            // Detects a site whose event time will never catch up with the other sites, because its clock is wrong or
            // its rows always arrive late.
            let stays = is_time && lag_ms >= before_ms && self.absences.may_wait(lag_ms);
            if is_time {
                partition.lag = Some((now_ms, lag_ms));
            }

            partition.kept.behind &= !is_near && !stays;
            self.apart |= returns && is_alone && !partition.kept.behind && partition.is_old(others_ms);
            // If this source was idle or catching up, event time advanced without it, so its rows are late relative to
            // the job's other sources as well.
            let rested = self.apart || is_alone && partition.passed_ms.is_none();
            partition.count(if rested { reached.max(others_ms) } else { reached }, now_ms);
        }

        let is_near = partition.counts() && partition.lag_ms(others_ms).is_some_and(|lag_ms| lag_ms <= NEAR_MS);
        self.catch_up(is_near, others_ms);
        self.report(site);
    }

    /// Decides from a site's next watermark whether its clock is far in the past. `lead_ms`: the job's highest watermark.
    fn check_clock(&mut self, site: &str, watermark: i64, has_backlog: bool, now_ms: i64, lead_ms: Option<i64>) {
        let Some(partition) = self.partitions.get_mut(site) else { return };
        // After a restart, a site's watermark may be a little lower than before. If it is far lower, its clock may be reset.
        if partition
            .kept
            .watermark
            .is_some_and(|kept| watermark < kept && !self.past_limit.is_exceeded(watermark, kept))
        {
            return;
        }

        if Some(watermark) > partition.kept.watermark {
            partition.age_ms = now_ms.saturating_sub(watermark).max(0).unsigned_abs();
        }

        let is_left = lead_ms.is_some_and(|lead_ms| self.past_limit.is_left_behind(watermark, lead_ms, now_ms));
        // One checkpoint of the site may send several chunks. Only the last shows its present event time.
        if !is_left {
            partition.pace = EventTimePace::default();
        } else if !has_backlog && partition.pace.advance(watermark, now_ms) {
            partition.kept.slow_clock.get_or_insert(watermark);
        }

        if !self.past_limit.is_exceeded(watermark, now_ms) && partition.kept.slow_clock.take().is_some() {
            // The clock was set. Like a site that has timed out, this one counts again when it is near the others.
            (partition.kept.behind, partition.lag) = (true, None);
        }
    }

    /// Ends this source's catch-up on old rows, so that the job's event time waits for it again. That happens when one
    /// of its sites is near the other sources' event time, or no old rows are left. Sites that still lag far behind are
    /// not waited for.
    fn catch_up(&mut self, is_near: bool, others_ms: Option<i64>) {
        let is_read =
            || self.partitions.values().filter(|partition| partition.counts()).all(|partition| partition.is_read);
        if !self.apart || !is_near && !is_read() {
            return;
        }

        self.apart = false;
        let counted = self.partitions.iter().filter(|(_, partition)| partition.counts());
        for site in counted.map(|(site, _)| site.clone()).collect::<Vec<_>>() {
            let Some(partition) = self.partitions.get_mut(&site) else { continue };
            if is_near && partition.is_old(others_ms) {
                (partition.kept.behind, partition.lag) = (true, None);
            }
            // Force the watermark to be sent again, because only a watermark makes the task wait for this source again.
            partition.reported = (None, false);
            self.report(&site);
        }
    }

    /// Called periodically: stops waiting for sites that were offline for too long. `others_connected`: a site of any
    /// input is connected.
    pub fn look(&mut self, now_ms: i64, others_connected: bool, link: impl Fn(&str) -> SiteLinkStatus) {
        if !self.absences.is_due(now_ms) {
            return;
        }

        let open: Vec<(String, SiteLinkStatus)> = self
            .partitions
            .iter()
            .filter(|(_, partition)| partition.number.is_some())
            .map(|(site, _)| (site.clone(), link(site)))
            .collect();

        self.absences.step(now_ms, open.iter().map(|(site, link)| (site, link.is_connected)), others_connected);
        for (site, link) in &open {
            let Some(partition) = self.partitions.get_mut(site) else { continue };
            let is_silent = partition.joined_ms.is_some_and(|joined_ms| now_ms.saturating_sub(joined_ms) >= NEAR_MS);
            if is_silent || self.absences.is_over(site) {
                (partition.kept.behind, partition.lag) = (true, None);
            }
            partition.is_read = link.is_connected && !link.has_backlog;
            if link.is_gone { self.end(site) } else { self.report(site) }
        }

        for partition in
            self.partitions.values_mut().filter(|partition| partition.is_read || partition.number.is_none())
        {
            // Report the site's late rows now: its backlog is read, but it may never catch up with the other sites.
            if !partition.came_late.is_some_and(|(at_ms, _)| is_recent(at_ms, now_ms)) {
                partition.report_late(now_ms);
            }
        }

        self.catch_up(false, None);
        if self.hears && !self.rests && self.partitions.values().all(|partition| partition.number.is_none()) {
            // If all known child sites were deleted, end the startup period in which event time waits for more sites to connect.
            let are_gone = !self.partitions.is_empty() && self.partitions.keys().all(|site| link(site).is_gone);
            if are_gone || now_ms >= self.settled_ms {
                self.rests = true;
                self.said.push_back(PollResult::Idle);
                self.reached.rest();
            }
        }
    }

    /// Reports the partition's watermark and idleness to the task, if either has changed.
    fn report(&mut self, site: &str) {
        let Some(partition) = self.partitions.get_mut(site).filter(|_| self.hears) else { return };
        let Some(number) = partition.number else { return };
        let SiteTimeSnapshot { watermark, idle, behind, slow_clock, .. } = partition.kept;

        // The watermark of a site with a slow clock is still reported, so that windows over its rows alone fire.
        let rests = behind || slow_clock.is_some() || idle && partition.is_read;
        let is = (watermark.filter(|_| !behind), rests);
        if std::mem::replace(&mut partition.reported, is) == is {
            return;
        }

        if is.0.is_some() || !rests {
            let watermark = is.0.unwrap_or(i64::MIN);
            self.said.push_back(PollResult::Watermark(number, watermark));
            self.reached.advance(number, watermark);
        }

        if rests {
            self.said.push_back(PollResult::Quiet(number));
            self.reached.idle(number);
        }
        if self.apart {
            self.said.push_back(PollResult::Apart);
            self.reached.rest();
        }
    }

    /// Stores the per-partition watermarks that the task has computed from the table's WATERMARK. The newest partitions
    /// may be missing from the list.
    pub fn save_watermarks(&mut self, watermarks: &[i64]) {
        let is_time = |watermark: &i64| (i64::MIN + 1..END_OF_TIME).contains(watermark);
        for partition in self.partitions.values_mut().filter(|_| !self.hears) {
            let reached = partition.number.and_then(|number| watermarks.get(number).copied());
            partition.kept.watermark = reached.filter(is_time).max(partition.kept.watermark);
        }
    }

    /// The restored watermark with which a partition opens.
    pub fn restored_watermark(&self, number: usize) -> Option<i64> {
        self.partitions.values().find(|partition| partition.number == Some(number))?.kept.watermark
    }

    /// The event-time state of each child site, to store in a checkpoint.
    pub fn kept(&self) -> impl Iterator<Item = (&String, SiteTimeSnapshot)> {
        self.partitions.iter().map(|(site, partition)| {
            let joins = partition.joined_ms.is_some() && !partition.kept.behind;
            let behind = partition.kept.behind || joins;
            let apart = self.apart && partition.counts();
            (site, SiteTimeSnapshot { away: self.absences.of(site), behind, joins, apart, ..partition.kept })
        })
    }
}

#[cfg(test)]
mod tests;
