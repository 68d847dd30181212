//! Decides which child sites hold back a source's watermark, and which watermark events the source's task receives. No
//! I/O and no clock. A site is awaited while the watermark waits for it, and behind while it is left out until it has
//! caught up.
//!
//! Each site is one partition. It holds back the watermark unless the site reports that its input is idle, was
//! disconnected for longer than `'offline.max-hold'`, or lags far behind after such a timeout or after joining a
//! running job, or has a clock that is far in the past. If the table declares a WATERMARK, the task computes the
//! watermarks itself and only learns which partitions are open.
//!
//! A job may read several such inputs, each with its own sites, and they wait for each other. An input without an open
//! partition is idle, and the other inputs do not wait for it. If the only sites of an input have returned with old
//! rows, the input is detached until these are read: its watermark follows its sites, and the job's other
//! inputs do not wait for it. Checkpoints and the task's events call this state `apart`.

mod links;
mod notices;
mod partition;

pub use partition::SiteTimeSnapshot;

use super::absence::OfflineSites;
use super::rows::SiteEventTime;
use super::slow_clock::{EventTimePace, PastTimeLimit};
use crate::PollResult;
use crate::frame::END_OF_TIME;
use crate::time::WatermarkMerger;
use partition::SitePartition;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A child site whose event time lags by at most this much counts as caught up. Also how long a newly joined site may
/// take to send its first watermark.
const TOLERATED_LAG_MS: i64 = 60_000;

/// The watermark of a partition that has none yet.
const NO_WATERMARK: i64 = i64::MIN;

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
    uses_site_watermarks: bool,
    /// Events that the task has not polled yet.
    events: VecDeque<PollResult>,
    /// The merged watermark, as the task computes it.
    merger: WatermarkMerger,
    offline_sites: OfflineSites,
    /// The end of the job's startup period. A site that first appears later is treated as joining a running job.
    startup_end_ms: i64,
    /// The source has no open partition, and has reported itself idle to its task.
    is_idle: bool,
    /// This source is catching up on old rows, so the event time of the job's other sources does not wait for it.
    is_detached: bool,
    past_limit: PastTimeLimit,
}

impl SiteWatermarks {
    /// `restored`: the event-time state of each site in the restored checkpoint. None: the job starts without a
    /// checkpoint, and waits for `expected_sites` to connect.
    pub fn new(
        uses_site_watermarks: bool,
        max_hold_ms: Option<u64>,
        restored: Option<BTreeMap<String, SiteTimeSnapshot>>,
        expected_sites: &[String],
        now_ms: i64,
    ) -> SiteWatermarks {
        let startup_end_ms = if restored.is_some() { now_ms } else { now_ms.saturating_add(TOLERATED_LAG_MS) };
        let states = restored
            .unwrap_or_else(|| expected_sites.iter().map(|site| (site.clone(), SiteTimeSnapshot::default())).collect());
        let offline_times = states.iter().filter_map(|(site, state)| Some((site.clone(), state.away?))).collect();

        let mut watermarks = SiteWatermarks {
            partitions: BTreeMap::new(),
            uses_site_watermarks,
            events: VecDeque::new(),
            merger: WatermarkMerger::default(),
            offline_sites: OfflineSites::new(max_hold_ms, offline_times, now_ms),
            startup_end_ms,
            is_idle: false,
            is_detached: states.values().any(|state| state.apart),
            past_limit: PastTimeLimit::new(None),
        };

        for (site, state) in states {
            watermarks.restore_site(&site, state, now_ms);
        }

        // Emit watermarks only after all partitions are open, so that event time does not pass the slowest partition.
        let sites: Vec<String> = watermarks.partitions.keys().cloned().collect();
        for site in &sites {
            watermarks.emit_watermark_if_changed(site);
        }
        watermarks
    }

    fn restore_site(&mut self, site: &str, mut state: SiteTimeSnapshot, now_ms: i64) {
        // A site that had sent no watermark yet joins again now. Checkpoints mark a joining site as behind only for
        // older releases, so that mark is removed.
        let joins_again = state.behind && state.watermark.is_none();
        let joined_ms = joins_again.then_some(now_ms);
        if state.joins {
            state.behind = false;
        }

        self.partitions.insert(site.to_owned(), SitePartition { state, joined_ms, ..SitePartition::default() });
        if !state.ended {
            self.open_partition(site);
        }
    }

    /// Applies the table option `'watermark.max-behind'`: None for the default, and 0 for no limit.
    pub fn set_max_behind(&mut self, max_behind_ms: Option<u64>) {
        self.past_limit = PastTimeLimit::new(max_behind_ms);
    }

    /// Restores the deadline until which a new job's event time waits for child sites that have not connected yet.
    pub fn restore_startup_deadline(&mut self, startup_end_ms: i64, now_ms: i64) {
        self.startup_end_ms = startup_end_ms.clamp(now_ms, now_ms.saturating_add(TOLERATED_LAG_MS));
    }

    /// The deadline until which event time waits for child sites that have not connected yet, to store in a checkpoint.
    /// None: it has passed.
    pub fn pending_startup_deadline_ms(&self, now_ms: i64) -> Option<i64> {
        (self.startup_end_ms > now_ms).then_some(self.startup_end_ms)
    }

    /// The next partition, watermark or idleness event for the source's task.
    pub fn next_event(&mut self) -> Option<PollResult> {
        self.events.pop_front()
    }

    /// Whether there are sites, and all report an idle input and have no rows waiting.
    pub fn are_all_idle(&self) -> bool {
        let mut open = self.partitions.values().filter(|partition| partition.is_open()).peekable();
        open.peek().is_some() && open.all(SitePartition::is_idle)
    }

    pub fn has_site(&self, site: &str) -> bool {
        self.partitions.contains_key(site)
    }

    /// The number of the source partition that represents this child site, if it is open.
    pub fn partition_number(&self, site: &str) -> Option<usize> {
        self.partitions.get(site)?.number
    }

    pub fn is_behind(&self, site: &str) -> bool {
        self.partitions.get(site).is_some_and(|partition| partition.state.behind)
    }

    /// Registers a site that has connected for the first time, or again after its input had ended.
    pub fn register_site(&mut self, site: &str, now_ms: i64) {
        let joins_running_job = self.uses_site_watermarks && now_ms >= self.startup_end_ms;
        let is_new = !self.has_site(site);
        let previous = self.partitions.get(site).copied().unwrap_or_default();

        let partition = SitePartition {
            joined_ms: joins_running_job.then_some(now_ms),
            is_catching_up: !is_new,
            is_new,
            unreported_late_rows: previous.unreported_late_rows,
            late_rows_report: previous.late_rows_report,
            ..SitePartition::default()
        };
        self.partitions.insert(site.to_owned(), partition);
        self.open_partition(site);
    }

    /// Opens a source partition for the site, with the lowest free partition number.
    fn open_partition(&mut self, site: &str) {
        let used_numbers: BTreeSet<usize> = self.partitions.values().filter_map(|partition| partition.number).collect();
        let number = (0..).find(|number| !used_numbers.contains(number)).unwrap_or_default();
        let Some(partition) = self.partitions.get_mut(site) else { return };
        partition.number = Some(number);
        self.events.push_back(PollResult::Opened(number));
        self.merger.open_channel_at(number, partition.state.watermark.unwrap_or(NO_WATERMARK));

        // End the source's idleness as soon as a partition opens, without waiting for its first rows.
        if std::mem::take(&mut self.is_idle) {
            self.events.push_back(PollResult::Watermark(number, NO_WATERMARK));
            self.merger.advance_channel(number, NO_WATERMARK);
        }
    }

    /// Closes the site's partition: its input has ended, or the site will not return.
    pub fn close_partition(&mut self, site: &str) {
        let Some(partition) = self.partitions.get_mut(site) else { return };
        let SitePartition { number, unreported_late_rows, late_rows_report, .. } = *partition;
        *partition = SitePartition {
            state: SiteTimeSnapshot { ended: true, ..SiteTimeSnapshot::default() },
            unreported_late_rows,
            late_rows_report,
            ..SitePartition::default()
        };
        if let Some(number) = number {
            self.events.push_back(PollResult::Closed(number));
            self.merger.close_channel(number);
        }
    }

    /// Counts rows that were read from a site. [`SiteWatermarks::record_event_time`] is called next.
    pub fn record_rows_read(&mut self, site: &str, rows: u64) {
        if let Some(partition) = self.partitions.get_mut(site) {
            partition.rows_since_watermark += rows;
        }
    }

    /// Records the site's event time after the last rows that were read. `other_inputs_ms`: the highest watermark of
    /// the job's other inputs.
    pub fn record_event_time(
        &mut self,
        site: &str,
        time: SiteEventTime,
        has_backlog: bool,
        now_ms: i64,
        other_inputs_ms: Option<i64>,
    ) {
        if !self.uses_site_watermarks || time == SiteEventTime::default() {
            return;
        }

        let merged_ms = self.merger.merged_watermark();
        if let Some(watermark) = time.watermark {
            let lead_ms = merged_ms.max(self.merger.leading_watermark()).max(other_inputs_ms);
            self.detect_slow_clock(site, watermark, has_backlog, now_ms, lead_ms);
        }

        let Some(partition) = self.partitions.get_mut(site) else { return };
        partition.is_fully_read = !has_backlog;
        self.advance_site_time(site, time, merged_ms, other_inputs_ms, now_ms);

        let Some(partition) = self.partitions.get(site) else { return };
        let is_near_other_inputs = partition.is_awaited()
            && partition.lag_ms(other_inputs_ms).is_some_and(|lag_ms| lag_ms <= TOLERATED_LAG_MS);
        self.reattach_if_caught_up(is_near_other_inputs, other_inputs_ms);
        self.emit_watermark_if_changed(site);
    }

    /// Stores the event time of a site, and derives from its lag whether it is awaited and its rows are late.
    fn advance_site_time(
        &mut self,
        site: &str,
        time: SiteEventTime,
        merged_ms: Option<i64>,
        other_inputs_ms: Option<i64>,
        now_ms: i64,
    ) {
        let is_only_active_site = !self.has_other_active_site(site);
        let Some(partition) = self.partitions.get_mut(site) else { return };
        let is_returning = partition.state.behind || partition.joined_ms.is_some();
        partition.is_catching_up |= is_returning;
        partition.state.watermark = partition.state.watermark.max(time.watermark);
        partition.state.idle = time.idle;

        let Some(watermark) = partition.state.watermark else { return };
        partition.update_lag_status(watermark, merged_ms, &self.offline_sites, now_ms);

        // The source's only active site has returned with old rows, which must not stall the job's other inputs.
        let stalls_other_inputs = !partition.state.behind && partition.has_old_backlog(other_inputs_ms);
        if is_returning && is_only_active_site && stalls_other_inputs {
            self.is_detached = true;
        }

        // If this source was idle or catching up, event time advanced without it, so its rows are late relative to
        // the job's other sources as well.
        let was_bypassed = self.is_detached || (is_only_active_site && partition.catch_up_target_ms.is_none());
        let event_time_ms = if was_bypassed { merged_ms.max(other_inputs_ms) } else { merged_ms };
        partition.count_late_rows(event_time_ms, now_ms);
    }

    /// Whether another site has an open partition that was not reported as idle.
    fn has_other_active_site(&self, site: &str) -> bool {
        self.partitions.iter().any(|(name, partition)| name != site && partition.is_open() && !partition.reported.idle)
    }

    fn are_awaited_sites_fully_read(&self) -> bool {
        self.partitions.values().filter(|partition| partition.is_awaited()).all(|partition| partition.is_fully_read)
    }

    /// Decides from a site's next watermark whether its clock is far in the past. `lead_ms`: the job's highest
    /// watermark.
    fn detect_slow_clock(&mut self, site: &str, watermark: i64, has_backlog: bool, now_ms: i64, lead_ms: Option<i64>) {
        let Some(partition) = self.partitions.get_mut(site) else { return };

        // After a restart, a site's watermark may be a little lower than before. If it is far lower, its clock may be
        // reset.
        if let Some(previous) = partition.state.watermark
            && watermark < previous
            && !self.past_limit.is_exceeded(watermark, previous)
        {
            return;
        }

        if Some(watermark) > partition.state.watermark {
            partition.age_ms = now_ms.saturating_sub(watermark).max(0).unsigned_abs();
        }

        let is_far_behind = lead_ms.is_some_and(|lead_ms| self.past_limit.is_left_behind(watermark, lead_ms, now_ms));

        // One checkpoint of the site may send several chunks. Only the last shows its present event time.
        if !is_far_behind {
            partition.pace = EventTimePace::default();
        } else if !has_backlog && partition.pace.record_watermark_and_check_pace(watermark, now_ms) {
            partition.state.slow_clock.get_or_insert(watermark);
        }

        let was_clock_corrected =
            partition.state.slow_clock.is_some() && !self.past_limit.is_exceeded(watermark, now_ms);
        if was_clock_corrected {
            partition.state.slow_clock = None;
            // Like a site that has timed out, this one counts again when it is near the others.
            partition.mark_behind();
        }
    }

    /// Ends this source's catch-up on old rows, so that the job's event time waits for it again. That happens when one
    /// of its sites is near the other sources' event time, or no old rows are left. Sites that still lag far behind are
    /// not waited for.
    fn reattach_if_caught_up(&mut self, is_near_other_inputs: bool, other_inputs_ms: Option<i64>) {
        if !self.is_detached {
            return;
        }
        let has_caught_up = is_near_other_inputs || self.are_awaited_sites_fully_read();
        if !has_caught_up {
            return;
        }
        self.is_detached = false;

        let awaited_sites: Vec<String> = self
            .partitions
            .iter()
            .filter(|(_, partition)| partition.is_awaited())
            .map(|(site, _)| site.clone())
            .collect();
        for site in awaited_sites {
            let Some(partition) = self.partitions.get_mut(&site) else { continue };
            if is_near_other_inputs && partition.has_old_backlog(other_inputs_ms) {
                partition.mark_behind();
            }

            // Force the watermark to be sent again, because only a watermark makes the task wait for this source again.
            partition.reported = SiteEventTime::default();
            self.emit_watermark_if_changed(&site);
        }
    }

    /// Reports the partition's watermark and idleness to the task, if either has changed.
    fn emit_watermark_if_changed(&mut self, site: &str) {
        if !self.uses_site_watermarks {
            return;
        }
        let Some(partition) = self.partitions.get_mut(site) else { return };
        let Some(number) = partition.number else { return };

        // The watermark of a site with a slow clock is still reported, so that windows over its rows alone fire.
        let time = SiteEventTime {
            watermark: if partition.state.behind { None } else { partition.state.watermark },
            idle: !partition.is_awaited() || partition.is_idle(),
        };
        if partition.reported == time {
            return;
        }
        partition.reported = time;

        self.emit_partition_time(number, time);
    }

    fn emit_partition_time(&mut self, number: usize, time: SiteEventTime) {
        // A watermark event also ends a partition's idleness, so an active one sends it even without a watermark.
        if time.watermark.is_some() || !time.idle {
            let watermark = time.watermark.unwrap_or(NO_WATERMARK);
            self.events.push_back(PollResult::Watermark(number, watermark));
            self.merger.advance_channel(number, watermark);
        }
        if time.idle {
            self.events.push_back(PollResult::Quiet(number));
            self.merger.mark_channel_idle(number);
        }
        if self.is_detached {
            // Each watermark makes the other inputs wait for this source again, so detach it once more.
            self.events.push_back(PollResult::Apart);
            self.merger.mark_task_idle();
        }
    }

    /// Stores the per-partition watermarks that the task has computed from the table's WATERMARK. The newest partitions
    /// may be missing from the list.
    pub fn save_watermarks(&mut self, watermarks: &[i64]) {
        if self.uses_site_watermarks {
            return;
        }

        for partition in self.partitions.values_mut() {
            if let Some(watermark) = partition.number.and_then(|number| watermarks.get(number))
                && (NO_WATERMARK + 1..END_OF_TIME).contains(watermark)
            {
                partition.state.watermark = partition.state.watermark.max(Some(*watermark));
            }
        }
    }

    /// The restored watermark with which a partition opens.
    pub fn restored_watermark(&self, partition_number: usize) -> Option<i64> {
        self.partitions.values().find(|partition| partition.number == Some(partition_number))?.state.watermark
    }

    /// The event-time state of each child site, to store in a checkpoint.
    pub fn snapshot_sites(&self) -> impl Iterator<Item = (&String, SiteTimeSnapshot)> {
        self.partitions.iter().map(|(site, partition)| (site, self.snapshot_site(site, partition)))
    }

    fn snapshot_site(&self, site: &str, partition: &SitePartition) -> SiteTimeSnapshot {
        let is_joining = partition.joined_ms.is_some() && !partition.state.behind;
        SiteTimeSnapshot {
            away: self.offline_sites.offline_time(site),
            // Older releases do not know `joins`, and treat a joining site as behind.
            behind: partition.state.behind || is_joining,
            joins: is_joining,
            apart: self.is_detached && partition.is_awaited(),
            ..partition.state
        }
    }
}

#[cfg(test)]
mod tests;
