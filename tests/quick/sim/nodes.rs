//! The simulated operators: sources of numbered rows, filters, counters by key and by window, sinks. Each snapshots what
//! its real counterpart would.

use super::jobs::{END_OF_TIME, SPLITS, SimRow, WINDOW_MS, group_of, keeps, row};
use super::net::address;
use super::sink::SimSink;
use super::state::SimKeyedState;
use super::store::SimStateFileEntries;
use super::task::{SimFrame, SimOperatorSnapshot, SimTask, SimTaskCommand, channels};
use super::users::lineage_of;
use super::world::SimCluster;
use ef_proto::checkpoint::StateFile;
use ef_proto::ids::{Epoch, OperatorId, SubtaskId};
use ef_proto::keys::{owner_of, range_of};
use ef_proto::plan::{AggregationPhase, ExchangeStrategy, OperatorKind};
use std::collections::BTreeMap;
use std::sync::Arc;

/// One subtask of a simulated operator, with its outputs.
pub struct SimOperator {
    pub subtask: SubtaskId,
    pub body: SimOperatorKind,
    pub outs: Vec<SimOperatorOutput>,
    max_parallelism: u16,
    watermark: i64,
    /// Whether the final watermark has passed and all inputs have ended, so that the operator's state is no longer needed.
    over: bool,
}

/// The kind of computation of a simulated operator, with its state.
pub enum SimOperatorKind {
    Source(SimSource),
    Filter(bool),
    Score(super::models::SimScoreOperator),
    Count(SimKeyedState),
    Window(AggregationPhase, SimKeyedState),
    /// Partial aggregates by (key, window), buffered until the next watermark or barrier.
    Local(BTreeMap<(u32, i64), (u32, u64)>),
    Sink(SimSink),
}

/// Where a simulated operator's output goes: to a chained operator of the same task, or through an exchange.
pub enum SimOperatorOutput {
    Node(usize),
    Exchange(SimExchangeRouter),
}

/// Distributes a simulated operator's output among the downstream subtasks of an exchange.
pub struct SimExchangeRouter {
    exchange: ExchangeStrategy,
    max_parallelism: u16,
    targets: Vec<SimExchangeTarget>,
    next: usize,
}

/// A downstream subtask to which a simulated operator sends rows: behind a network channel, or on the same worker.
#[derive(Clone, Copy)]
pub enum SimExchangeTarget {
    Wire(u64),
    Local { task: usize, channel: usize },
}

/// A simulated source subtask, which reads numbered rows from its splits.
pub struct SimSource {
    lineage: usize,
    operator: OperatorId,
    splits: Vec<Split>,
    marked: Option<i64>,
}

struct Split {
    number: u32,
    next: u32,
    /// Event time of the last row read from this split since the task started.
    at: Option<i64>,
}

impl SimExchangeRouter {
    /// Routes a stream element to downstream subtasks. Watermarks, barriers and other control elements are broadcast.
    pub fn route(&mut self, frame: &SimFrame) -> Vec<(SimExchangeTarget, SimFrame)> {
        let SimFrame::Rows(rows) = frame else {
            return self.targets.iter().map(|target| (*target, frame.clone())).collect();
        };
        match self.exchange {
            ExchangeStrategy::Hash(_) if self.targets.len() > 1 => {
                let mut parts: Vec<Vec<SimRow>> = vec![Vec::new(); self.targets.len()];
                for row in rows {
                    let group = group_of(row.key, self.max_parallelism);
                    parts[owner_of(group, self.targets.len() as u32, self.max_parallelism) as usize].push(*row);
                }
                let parts = self.targets.iter().copied().zip(parts).filter(|(_, rows)| !rows.is_empty());
                parts.map(|(target, rows)| (target, SimFrame::Rows(rows))).collect()
            }
            _ => {
                self.next = (self.next + 1) % self.targets.len();
                vec![(self.targets[self.next], frame.clone())]
            }
        }
    }
}

impl SimSource {
    /// Returns some rows, and the watermark if it has advanced. `END_OF_TIME` means that all rows have been read.
    pub fn poll(&mut self, world: &mut SimCluster) -> (Vec<SimRow>, Option<i64>) {
        let upto = world.users.rows;
        let count = world.between(1, 4) as u32;
        let mut rows = Vec::new();
        // Read the split that is furthest behind, so that no split makes another's rows late.
        let behind = self.splits.iter_mut().filter(|split| split.next < upto).min_by_key(|split| split.next);
        if let Some(split) = behind {
            let end = (split.next + count).min(upto);
            rows.extend((split.next..end).map(|seq| row(split.number, seq)));
            split.next = end;
            split.at = rows.last().map(|row| row.time);
            let furthest = world.outside.furthest.entry((self.lineage, self.operator, split.number)).or_default();
            *furthest = end.max(*furthest);
        }
        // The watermark is the minimum over the unfinished splits; a split that has not started holds it back.
        let least = self.splits.iter().filter(|split| split.next < upto).map(|split| split.at).min();
        let mark = least.unwrap_or(Some(END_OF_TIME));
        let moved = mark.filter(|mark| self.marked.is_none_or(|marked| marked < *mark));
        self.marked = self.marked.max(mark);
        (rows, moved)
    }

    fn position(&self) -> Vec<u8> {
        self.splits.iter().flat_map(|split| [split.number, split.next]).flat_map(u32::to_le_bytes).collect()
    }
}

/// Decodes a source's state blob into (split, number of rows read) pairs.
pub fn positions(blob: &[u8]) -> Vec<(u32, u32)> {
    let numbers: Vec<u32> = blob.as_chunks::<4>().0.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect();
    numbers.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])).collect()
}

impl SimOperator {
    /// Processes one stream element (rows, a watermark or a barrier) and returns the output; for a barrier, also the
    /// operator's snapshot.
    pub fn process(
        &mut self,
        frame: SimFrame,
        world: &mut SimCluster,
    ) -> Result<(Vec<SimFrame>, Option<SimOperatorSnapshot>), String> {
        let mut out = Vec::new();
        match &frame {
            SimFrame::Rows(rows) => return Ok((self.rows(rows, world.options.bugs.switch_at_once), None)),
            SimFrame::Mark(mark) => {
                self.fire(*mark, &mut out);
                self.watermark = *mark;
            }
            SimFrame::Barrier(epoch, completed, generation) => {
                if let SimOperatorKind::Score(score) = &mut self.body {
                    score.barrier(*generation, world);
                }
                self.confirm(*completed);
                self.flush(&mut out);
                let snapshot = self.snapshot(*epoch, world)?;
                out.push(frame);
                return Ok((out, Some(snapshot)));
            }
            SimFrame::End => {
                self.flush(&mut out);
                self.over = self.watermark == END_OF_TIME;
            }
        }
        out.push(frame);
        Ok((out, None))
    }

    fn rows(&mut self, rows: &[SimRow], switches_at_once: bool) -> Vec<SimFrame> {
        let max = self.max_parallelism;
        let out: Vec<SimRow> = match &mut self.body {
            SimOperatorKind::Source(_) => rows.to_vec(),
            SimOperatorKind::Score(score) => score.rows(rows, switches_at_once),
            SimOperatorKind::Filter(filters) => rows.iter().filter(|row| !*filters || keeps(row)).copied().collect(),
            SimOperatorKind::Count(keyed) => {
                let mut out = Vec::new();
                for row in rows {
                    let key = (group_of(row.key, max), row.key, 0);
                    let old = keyed.get(&key).unwrap_or_default();
                    let (count, sum) = (old.count + row.count, old.sum + row.sum);
                    keyed.put(key, SimRow { key: row.key, count, sum, ..SimRow::default() });
                    out.push(SimRow { key: row.key, count, ..SimRow::default() });
                }
                out
            }
            SimOperatorKind::Window(phase, keyed) => {
                for row in rows {
                    let window = if *phase == AggregationPhase::Global { row.time } else { row.time / WINDOW_MS };
                    let key = (group_of(row.key, max), row.key, window);
                    let old = keyed.get(&key).unwrap_or_default();
                    let (count, sum) = (old.count + row.count, old.sum + row.sum);
                    keyed.put(key, SimRow { key: row.key, count, sum, time: window, ..SimRow::default() });
                }
                Vec::new()
            }
            SimOperatorKind::Local(partial) => {
                for row in rows {
                    let (count, sum) = partial.entry((row.key, row.time / WINDOW_MS)).or_default();
                    (*count, *sum) = (*count + row.count, *sum + row.sum);
                }
                Vec::new()
            }
            SimOperatorKind::Sink(sink) => {
                sink.write(rows.to_vec());
                Vec::new()
            }
        };
        if out.is_empty() { Vec::new() } else { vec![SimFrame::Rows(out)] }
    }

    /// Emits the partial aggregates of a local pre-aggregation, which must precede any watermark, barrier or end of input.
    fn flush(&mut self, out: &mut Vec<SimFrame>) {
        let SimOperatorKind::Local(partial) = &mut self.body else { return };
        let partial = std::mem::take(partial).into_iter();
        let rows: Vec<SimRow> =
            partial.map(|((key, time), (count, sum))| SimRow { key, count, sum, time, ..SimRow::default() }).collect();
        if !rows.is_empty() {
            out.push(SimFrame::Rows(rows));
        }
    }

    fn fire(&mut self, mark: i64, out: &mut Vec<SimFrame>) {
        self.flush(out);
        let fired: Vec<_> = match &self.body {
            SimOperatorKind::Window(_, keyed) => {
                let over = |window: i64| mark == END_OF_TIME || mark >= (window + 1) * WINDOW_MS - 1;
                keyed.iter().filter(|((.., window), _)| over(*window)).map(|(key, row)| (*key, *row)).collect()
            }
            SimOperatorKind::Count(keyed) if mark == END_OF_TIME => {
                keyed.iter().map(|(key, row)| (*key, *row)).collect()
            }
            _ => return,
        };
        let mut rows = Vec::new();
        for (key, row) in fired {
            match &mut self.body {
                SimOperatorKind::Count(keyed) => {
                    keyed.delete(key);
                    rows.push(SimRow { time: END_OF_TIME, ..row });
                }
                SimOperatorKind::Window(_, keyed) => {
                    keyed.delete(key);
                    rows.push(row);
                }
                _ => {}
            }
        }
        if !rows.is_empty() {
            out.push(SimFrame::Rows(rows));
        }
    }

    pub fn snapshot(&mut self, epoch: Epoch, world: &mut SimCluster) -> Result<SimOperatorSnapshot, String> {
        let (mut blob, mut staged) = (Vec::new(), None);
        match &mut self.body {
            SimOperatorKind::Source(source) => blob = source.position(),
            SimOperatorKind::Sink(sink) => blob = world.prepare(sink, epoch)?,
            SimOperatorKind::Count(keyed) | SimOperatorKind::Window(_, keyed) if !self.over => {
                staged = Some(keyed.snapshot(epoch))
            }
            SimOperatorKind::Count(_)
            | SimOperatorKind::Window(..)
            | SimOperatorKind::Filter(_)
            | SimOperatorKind::Score(_)
            | SimOperatorKind::Local(_) => {}
        }
        Ok(SimOperatorSnapshot { subtask: self.subtask, blob, staged })
    }

    /// Notifies the operator's keyed state, if any, that the checkpoint `epoch` has completed.
    fn confirm(&mut self, epoch: Epoch) {
        if let SimOperatorKind::Count(keyed) | SimOperatorKind::Window(_, keyed) = &mut self.body {
            keyed.complete(epoch);
        }
    }

    pub fn complete(&mut self, epoch: Epoch, world: &mut SimCluster) -> Result<bool, String> {
        self.confirm(epoch);
        match &mut self.body {
            SimOperatorKind::Sink(sink) => {
                world.commit(sink, epoch)?;
                return Ok(true);
            }
            SimOperatorKind::Source(_)
            | SimOperatorKind::Filter(_)
            | SimOperatorKind::Score(_)
            | SimOperatorKind::Local(_)
            | SimOperatorKind::Count(_)
            | SimOperatorKind::Window(..) => {}
        }
        Ok(false)
    }

    pub fn abort(&mut self, epoch: Epoch) {
        if let SimOperatorKind::Count(keyed) | SimOperatorKind::Window(_, keyed) = &mut self.body {
            keyed.abort(epoch);
        }
    }

    pub fn uploaded(&mut self, sequence: u64, files: Vec<StateFile>, hasty: bool) {
        if let SimOperatorKind::Count(keyed) | SimOperatorKind::Window(_, keyed) = &mut self.body {
            keyed.uploaded(sequence, files, hasty);
        }
    }
}

impl SimCluster {
    /// Builds a task's tree of operators and its outgoing routes.
    pub fn build_nodes(
        &mut self,
        worker: usize,
        number: u64,
        task: &mut SimTask,
        read: &BTreeMap<String, Arc<SimStateFileEntries>>,
    ) -> Result<(), String> {
        let agent = self.workers[worker].agents.get(&number).ok_or("the agent has gone")?;
        let planned = agent.planned.clone();
        let plan = &planned.plan;
        // If the job has already been stopped, its sources must read nothing more.
        task.controls.extend(agent.deploy.stop.map(|drain| SimTaskCommand::Stop { drain }));
        let operators = planned.tasks.of(task.root.operator).ok_or("not of this plan")?.operators.clone();
        let placed: BTreeMap<OperatorId, usize> = operators.iter().copied().zip(0..).collect();
        for operator in &operators {
            let subtask = SubtaskId { operator: *operator, index: task.root.index };
            let body = self.build_body(worker, number, subtask, read)?;
            let mut outs = Vec::new();
            for (position, edge) in plan.edges.iter().enumerate().filter(|(_, edge)| edge.from == *operator) {
                outs.push(match placed.get(&edge.to) {
                    Some(below) if plan.is_fused(edge) => SimOperatorOutput::Node(*below),
                    _ => SimOperatorOutput::Exchange(self.build_route(worker, number, position, task.root.index)?),
                });
            }
            let max_parallelism = plan.max_parallelism;
            task.nodes.push(SimOperator { subtask, body, outs, max_parallelism, watermark: i64::MIN, over: false });
        }
        Ok(())
    }

    fn build_body(
        &mut self,
        worker: usize,
        number: u64,
        subtask: SubtaskId,
        read: &BTreeMap<String, Arc<SimStateFileEntries>>,
    ) -> Result<SimOperatorKind, String> {
        let db_uid = format!("db{}", self.number());
        let agent = self.workers[worker].agents.get(&number).ok_or("the agent has gone")?;
        let (plan, id) = (&agent.planned.plan, agent.id.clone());
        let op = plan.operator(subtask.operator).ok_or("not of this plan")?.clone();
        let blobs = agent.blobs(subtask.operator);
        let keyed = || {
            let range = range_of(subtask.index, op.parallelism, plan.max_parallelism);
            SimKeyedState::restore(range, db_uid.clone(), &agent.parents(subtask), read)
        };
        Ok(match &op.kind {
            OperatorKind::Source(_) => {
                let lineage = lineage_of(&id.job.0);
                let read: BTreeMap<u32, u32> = blobs.iter().flat_map(|blob| positions(blob)).collect();
                let mine = (0..SPLITS).filter(|split| split % op.parallelism == subtask.index);
                let split = |number: u32| {
                    let mut next = read.get(&number).copied().unwrap_or(0);
                    if self.options.bugs.no_rewind {
                        let furthest = self.outside.furthest.get(&(lineage, op.id, number));
                        next = furthest.copied().unwrap_or(0).max(next);
                    }
                    Split { number, next, at: None }
                };
                SimOperatorKind::Source(SimSource {
                    lineage,
                    operator: op.id,
                    splits: mine.map(split).collect(),
                    marked: None,
                })
            }
            OperatorKind::Calc(calc) => SimOperatorKind::Filter(calc.filter.is_some()),
            OperatorKind::GroupAggregate(_) => SimOperatorKind::Count(keyed()),
            OperatorKind::WindowAggregate(window) => match window.phase {
                AggregationPhase::Local => SimOperatorKind::Local(BTreeMap::new()),
                phase => SimOperatorKind::Window(phase, keyed()),
            },
            OperatorKind::Sink(sink) => {
                let restored = agent.deploy.restore.as_ref().map(|manifest| manifest.epoch);
                let parallelism = op.parallelism;
                SimOperatorKind::Sink(self.open_sink(&id, subtask, parallelism, &sink.table, &blobs, restored)?)
            }
            OperatorKind::Score(_) => SimOperatorKind::Score(super::models::SimScoreOperator::new(&agent.offered)),
            other => return Err(format!("no simulated operator for {other:?}")),
        })
    }

    fn build_route(
        &mut self,
        worker: usize,
        number: u64,
        position: usize,
        index: u32,
    ) -> Result<SimExchangeRouter, String> {
        let agent = self.workers[worker].agents.get(&number).ok_or("the agent has gone")?;
        let (planned, id) = (agent.planned.clone(), agent.id.clone());
        let edge = &planned.plan.edges[position];
        let parallelism = planned.plan.operator(edge.to).ok_or("not of this plan")?.parallelism;
        let to = match edge.exchange {
            ExchangeStrategy::Forward => index..index + 1,
            ExchangeStrategy::Gather => 0..1,
            ExchangeStrategy::Hash(_) | ExchangeStrategy::Rebalance | ExchangeStrategy::Broadcast => 0..parallelism,
        };
        let mut targets = Vec::new();
        for index_to in to {
            let task = SubtaskId { operator: edge.to, index: index_to };
            let channel = channels(&planned.plan, task).iter().position(|from| *from == (position, index));
            let channel = channel.ok_or("the receiver knows no such channel")?;
            let agent = self.workers[worker].agents.get(&number).ok_or("the agent has gone")?;
            targets.push(match agent.index.get(&task) {
                Some(task) => SimExchangeTarget::Local { task: *task, channel },
                None => {
                    let placement = &agent.deploy.placement;
                    let there = placement.tasks.get(&task).ok_or("a task without a place")?;
                    let given = placement.peers.get(there).cloned().unwrap_or_default();
                    if given.is_empty() || given == address(worker, self.workers[worker].boot) {
                        return Err(format!("no address of {there}"));
                    }
                    SimExchangeTarget::Wire(self.open_wire((worker, number), &given, &id, task, channel))
                }
            });
        }
        let (exchange, max_parallelism) = (edge.exchange.clone(), planned.plan.max_parallelism);
        Ok(SimExchangeRouter { exchange, max_parallelism, targets, next: index as usize })
    }
}
