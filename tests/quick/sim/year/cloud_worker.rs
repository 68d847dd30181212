//! The cloud's worker: a source for the rows of each geographic region's sites, and a window over all of them. The
//! worker's real state machines decide which sites the watermark waits for, whose rows are read next, and what sites
//! may delete.

use super::totals::SimWindowTotals;
use super::world::{SimSiteRecord, YearInjectedBug};
use ef_proto::connector::SourceConnector;
use ef_proto::counters::Counter;
use ef_proto::ids::{DeploymentId, Epoch, OperatorId, SubtaskId};
use ef_proto::plan::{AggregationPhase, OperatorKind, Plan};
use ef_proto::rpc::{self, DeployRequest, SiteAbsence, SiteRewind, SubtaskLoad, WorkerLoad};
use ef_worker::connector::PollResult;
use ef_worker::connector::bridge_rules::above::{
    BridgeReceiver, Event, LogRewrite, ReplayFilter, RowVerdict, SiteCursor, SiteLinkStatus, SiteTimeSnapshot,
    SiteWatermarks, choose_next_site,
};
use ef_worker::connector::bridge_rules::below::SiteEventTime;
use ef_worker::time::{WatermarkChange, WatermarkMerger};
use std::collections::{BTreeMap, BTreeSet};

/// The watermark of a source that has nothing more to read.
const END_OF_TIME: i64 = i64::MAX;

/// The checkpointed state of a simulated cloud source that receives rows from edge sites.
#[derive(Clone)]
struct CloudSourceState {
    cursors: BTreeMap<String, SiteCursor>,
    lanes: BTreeMap<String, SiteTimeSnapshot>,
    settles_ms: Option<i64>,
    replays: BTreeMap<String, ReplayFilter>,
}

/// The state of the simulated cloud's job at one checkpoint. Each operator's state blob only points into this snapshot,
/// so the state is still found if the operator's id changes.
#[derive(Clone)]
pub struct CloudSnapshot {
    sources: BTreeMap<OperatorId, CloudSourceState>,
    pub totals: usize,
    pub rules: super::rules::SimRulesSnapshot,
}

/// The state of the simulated cloud's job at each checkpoint, by checkpoint number.
pub type CloudSnapshotsByEpoch = BTreeMap<Epoch, CloudSnapshot>;

/// A source operator in the simulated cloud that receives the rows of several edge sites.
pub struct SimBridgeSource {
    pub operator: OperatorId,
    pub receiver: BridgeReceiver,
    pub lanes: SiteWatermarks,
    /// Edge sites that do not, or no longer, send rows to this source operator in the cloud.
    excluded: BTreeSet<String>,
    /// The watermark of each source partition (one per site).
    marks: Vec<i64>,
    merge: WatermarkMerger,
    pub watermark: i64,
    pub is_idle: bool,
    last: String,
    replays: BTreeMap<String, ReplayFilter>,
    /// The latest notice about a site that has lost state.
    rewind: Option<SiteAbsence>,
    rows: u64,
}

/// The operators of the simulated job that run in the cloud: the sources that receive rows from edge sites, and a
/// window over them.
pub struct SimCloudDeployment {
    pub deployment: DeploymentId,
    pub plan: Plan,
    subtasks: Vec<SubtaskId>,
    sinks: Vec<SubtaskId>,
    windows: Option<OperatorId>,
    pub sources: Vec<SimBridgeSource>,
    /// Combines the sources' watermarks upstream of the window.
    merge: WatermarkMerger,
    pub late: u64,
    bug: YearInjectedBug,
}

/// Describes what the simulated cloud's job restored when it started: from which checkpoint, and whether with its open windows.
pub struct CloudRestoreInfo {
    /// Whether the windows' state was restored.
    pub has_windows: bool,
    pub from: Option<Epoch>,
}

/// Decodes a simulated operator's saved state into the checkpoint's epoch and the id that the operator had then.
fn read(blob: &[u8]) -> Option<(Epoch, OperatorId)> {
    let (epoch, operator) = std::str::from_utf8(blob).ok()?.split_once(' ')?;
    Some((Epoch(epoch.parse().ok()?), OperatorId(operator.parse().ok()?)))
}

impl SimCloudDeployment {
    pub fn deploy(
        (deployment, deploy): (DeploymentId, &DeployRequest),
        snapshots: &CloudSnapshotsByEpoch,
        now: i64,
        bug: YearInjectedBug,
    ) -> (SimCloudDeployment, CloudRestoreInfo) {
        let plan = Plan::decode(&deploy.plan).expect("the leader's");
        let mut restore = deploy.restore.clone();
        // Map the checkpoint's operators to those of the new plan, unless the deliberate bug of matching state by
        // operator id alone is enabled.
        if let Some(manifest) = restore.as_mut().filter(|_| bug != YearInjectedBug::StateByIdAlone) {
            ef_proto::state_transfer::plan_state_transfer(manifest, &plan).assign_states(manifest);
        }
        let tasks = plan.tasks();
        let all = tasks.in_region(deployment.region).flat_map(|task| {
            let of = |index| task.operators.iter().map(move |operator| SubtaskId { operator: *operator, index });
            (0..task.parallelism).flat_map(of).collect::<Vec<_>>()
        });
        let subtasks: Vec<SubtaskId> = all.collect();
        let kind = |id: OperatorId| plan.operator(id).map(|op| &op.kind);
        let sinks = subtasks.iter().filter(|subtask| matches!(kind(subtask.operator), Some(OperatorKind::Sink(_))));
        let sinks = sinks.copied().collect();
        let blob = |id: OperatorId| {
            let state = restore.as_ref()?.operators.iter().find(|state| state.id == id)?;
            read(&state.subtasks.first()?.blob)
        };
        let merges = |kind: &OperatorKind| matches!(kind, OperatorKind::WindowAggregate(of) if of.phase != AggregationPhase::Local);
        let windows = plan.operators.iter().find(|op| merges(&op.kind));
        let windows = windows.map(|op| op.id);
        let mut sources = Vec::new();
        for op in &plan.operators {
            let OperatorKind::Source(source) = &op.kind else { continue };
            let SourceConnector::Bridge(options) = &source.connector else { continue };
            let position = blob(op.id).and_then(|(epoch, id)| snapshots.get(&epoch)?.sources.get(&id)).cloned();
            let (cursors, kept, settles_ms, replays) = match position {
                Some(CloudSourceState { cursors, lanes, settles_ms, replays }) => {
                    (cursors, Some(lanes), settles_ms, replays)
                }
                None => Default::default(),
            };
            let receiver = BridgeReceiver::new(cursors, options.on_gap, deployment.incarnation.0);
            let mut lanes =
                SiteWatermarks::new(source.watermark.is_none(), options.max_hold_ms, kept, &options.sites, now);
            if let Some(settles_ms) = settles_ms {
                lanes.restore_startup_deadline(settles_ms, now);
            }
            lanes.set_max_behind(if bug == YearInjectedBug::WaitsForThePast { Some(0) } else { options.max_behind_ms });
            sources.push(SimBridgeSource {
                replays,
                rewind: None,
                operator: op.id,
                receiver,
                lanes,
                excluded: options.excluded.iter().cloned().collect(),
                marks: Vec::new(),
                merge: WatermarkMerger::default(),
                watermark: i64::MIN,
                is_idle: false,
                last: String::new(),
                rows: 0,
            });
        }
        let has_windows = windows.is_some_and(|id| blob(id).is_some());
        let from = restore.as_ref().map(|manifest| manifest.epoch);
        let merge = WatermarkMerger::new(sources.len());
        let above = SimCloudDeployment { deployment, plan, subtasks, sinks, windows, sources, merge, late: 0, bug };
        (above, CloudRestoreInfo { has_windows, from })
    }

    pub fn committed(&self, epoch: Epoch) -> impl Iterator<Item = rpc::DeploymentReport> + '_ {
        self.sinks.iter().map(move |subtask| rpc::DeploymentReport::Committed { epoch, subtask: *subtask })
    }

    /// Takes a snapshot of all tasks, and returns it with their acks.
    pub fn snapshot(&mut self, epoch: Epoch, totals: usize, now: i64) -> (CloudSnapshot, Vec<rpc::DeploymentReport>) {
        let bug = self.bug;
        let position = |source: &mut SimBridgeSource| {
            source.meet(now);
            let mut cursors: BTreeMap<String, SiteCursor> =
                source.receiver.cursors().map(|(site, cursor)| (site.clone(), cursor.clone())).collect();
            if bug == YearInjectedBug::ForgetsCopies {
                cursors.values_mut().for_each(|cursor| cursor.given_up.retain(|read| read.next > cursor.read.next));
            }
            let lanes = source.lanes.snapshot_sites().map(|(site, lane)| (site.clone(), lane)).collect();
            let position = CloudSourceState {
                cursors,
                lanes,
                settles_ms: source.lanes.pending_startup_deadline_ms(now),
                replays: source.replays.clone(),
            };
            (source.operator, position)
        };
        let sources = self.sources.iter_mut().map(position).collect();
        self.sources.iter_mut().for_each(|source| drop(source.receiver.step(Event::Snapshot(epoch))));
        let keeps =
            |id: OperatorId| Some(id) == self.windows || self.sources.iter().any(|source| source.operator == id);
        let ack = |subtask: &SubtaskId| {
            let blob = match keeps(subtask.operator) {
                true => format!("{} {}", epoch.0, subtask.operator.0).into_bytes(),
                false => Vec::new(),
            };
            let state = ef_proto::checkpoint::SubtaskState { index: subtask.index, blob, ..Default::default() };
            rpc::DeploymentReport::Acked { epoch, subtask: *subtask, state }
        };
        (CloudSnapshot { sources, totals, rules: Default::default() }, self.subtasks.iter().map(ack).collect())
    }

    /// The highest watermark of all sources other than the one at index `at`.
    fn others_ms(&self, at: usize) -> Option<i64> {
        let others = self.sources.iter().enumerate().filter(|(other, _)| *other != at);
        others.map(|(_, source)| source.watermark).filter(|at| !matches!(*at, i64::MIN | END_OF_TIME)).max()
    }

    /// Re-evaluates, after time has passed, which sites the watermark no longer waits for.
    pub fn look(&mut self, now: i64, site_connected: bool, deleted: &BTreeSet<String>, totals: &mut SimWindowTotals) {
        for at in 0..self.sources.len() {
            let SimBridgeSource { receiver, lanes, excluded, .. } = &mut self.sources[at];
            lanes.check_site_links(now, site_connected, |site| SiteLinkStatus {
                is_connected: receiver.is_connected(site),
                has_backlog: receiver.has_backlog(site),
                is_gone: !receiver.is_connected(site) && (deleted.contains(site) || excluded.contains(site)),
            });
            self.listen(at, totals);
        }
    }

    /// Selects the site whose rows a source reads next, and opens its partition if needed.
    pub fn turn(&mut self, at: usize, now: i64, totals: &mut SimWindowTotals) -> Option<String> {
        let source = &mut self.sources[at];
        for (site, rewrite) in source.receiver.take_rewrites() {
            let arrived_ms = source.replays.get_mut(site).and_then(ReplayFilter::expect_replay);
            let rewind = Some(SiteRewind { is_new_disk: rewrite == LogRewrite::New, arrived_ms });
            source.rewind = Some(SiteAbsence { site: site.clone(), since_ms: now, rewind, ..SiteAbsence::default() });
        }
        let site = choose_next_site(&source.receiver, &source.lanes, &source.marks, &source.last)?.clone();
        source.last.clone_from(&site);
        if source.lanes.partition_number(&site).is_none() {
            // The source has no open partition for this edge site, because the site was deleted or its input had ended.
            source.lanes.register_site(&site, now);
            self.listen(at, totals);
        }
        Some(site)
    }

    /// Passes a record through its site's filter of repeated rows. The record's number stands for the hash of its row.
    /// For a row that the filter cannot decide, the user chooses at once, and knows whether it `has_arrived`.
    pub fn is_repeat(
        &mut self,
        at: usize,
        site: &str,
        number: usize,
        record: &SimSiteRecord,
        has_arrived: bool,
    ) -> bool {
        let filter = self.sources[at].replays.entry(site.into()).or_default();
        let is_repeat = record.is_row
            && match filter.judge_row(Some(record.time_ms), number as u32, false) {
                RowVerdict::New => false,
                RowVerdict::Repeat => true,
                RowVerdict::Undecided => has_arrived,
            };
        let until_ms = filter.advance_watermark(record.says.watermark.map(|watermark| watermark - 1));
        if record.is_row && !is_repeat && Some(record.time_ms) > until_ms {
            filter.remember_rows([(record.time_ms, number as u32)].into_iter(), 8);
        }
        is_repeat && self.bug != YearInjectedBug::CountsRepeats
    }

    /// Records that rows of a site were read, and the event time that the site reported after them.
    pub fn hear(
        &mut self,
        at: usize,
        site: &str,
        (rows, time): (u64, SiteEventTime),
        now: i64,
        totals: &mut SimWindowTotals,
    ) {
        let others_ms = self.others_ms(at);
        let source = &mut self.sources[at];
        let has_backlog = source.receiver.has_backlog(site);
        source.lanes.record_rows_read(site, rows);
        source.lanes.record_event_time(site, time, has_backlog, now, others_ms);
        source.rows += rows;
        self.listen(at, totals);
    }

    /// Forwards the watermark changes of the source at index `at` to the window operator, as the real task does.
    pub fn listen(&mut self, at: usize, totals: &mut SimWindowTotals) {
        while let Some(said) = self.sources[at].lanes.next_event() {
            let source = &mut self.sources[at];
            let change = match said {
                PollResult::Opened(lane) => {
                    let stood = source.lanes.restored_watermark(lane).unwrap_or(i64::MIN);
                    source.mark(lane, stood);
                    source.merge.open_channel_at(lane, stood);
                    WatermarkChange::None
                }
                PollResult::Watermark(lane, watermark) => {
                    let mark = source.marks[lane].max(watermark);
                    source.mark(lane, mark);
                    source.merge.advance_channel(lane, watermark)
                }
                PollResult::Quiet(lane) => source.merge.mark_channel_idle(lane),
                PollResult::Closed(lane) => {
                    source.mark(lane, i64::MIN);
                    source.merge.close_channel(lane)
                }
                PollResult::Idle if self.bug == YearInjectedBug::EmptyTableHolds => WatermarkChange::None,
                PollResult::Idle | PollResult::Apart => source.merge.mark_task_idle(),
                other => panic!("lanes do not say {other:?}"),
            };
            let change = match change {
                WatermarkChange::None => continue,
                WatermarkChange::Advanced(watermark) => {
                    (source.watermark, source.is_idle) = (source.watermark.max(watermark), false);
                    [self.merge.advance_channel(at, watermark), WatermarkChange::None]
                }
                WatermarkChange::Idle(reached) => {
                    source.watermark = source.watermark.max(reached.unwrap_or(i64::MIN));
                    source.is_idle = true;
                    let advanced =
                        reached.map_or(WatermarkChange::None, |reached| self.merge.advance_channel(at, reached));
                    [advanced, self.merge.mark_channel_idle(at)]
                }
            };
            for change in change {
                if let WatermarkChange::Advanced(watermark) | WatermarkChange::Idle(Some(watermark)) = change {
                    totals.reach(watermark);
                }
            }
        }
    }

    /// The worker's load report, which the coordinator receives with each heartbeat.
    pub fn load(&self, now: i64) -> WorkerLoad {
        let load = |operator| SubtaskLoad::new(self.deployment.clone(), SubtaskId { operator, index: 0 });
        let mut subtasks: Vec<SubtaskLoad> = Vec::new();
        for source in &self.sources {
            let mut said = load(source.operator);
            said.counts[Counter::RowsIn] = source.rows;
            said.watermark_ms = Some(source.watermark).filter(|watermark| *watermark != i64::MIN);
            said.idle = source.is_idle;
            said.waits_for = source.lanes.find_slowest_site();
            said.absent = source.lanes.list_absent_sites(now);
            said.absent.extend(source.rewind.clone());
            said.counts[Counter::LostRows] = source.receiver.count_lost_rows();
            subtasks.push(said);
        }
        subtasks.extend(self.windows.map(|id| load(id).with(Counter::LateRows, self.late)));
        WorkerLoad { subtasks, ..WorkerLoad::default() }
    }
}

impl SimBridgeSource {
    /// Opens source partitions for sites that have connected for the first time.
    pub fn meet(&mut self, now: i64) {
        for (site, _) in self.receiver.cursors() {
            if !self.lanes.has_site(site) {
                self.lanes.register_site(site, now);
            }
        }
    }

    /// The highest watermark of any site.
    pub fn furthest(&self) -> i64 {
        self.marks.iter().copied().max().unwrap_or(i64::MIN)
    }

    fn mark(&mut self, lane: usize, watermark: i64) {
        if self.marks.len() <= lane {
            self.marks.resize(lane + 1, i64::MIN);
        }
        self.marks[lane] = watermark;
    }
}
