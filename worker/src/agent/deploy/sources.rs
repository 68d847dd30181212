//! Builds source tasks: opens their connectors at the restored positions.

use super::Builder;
use crate::agent::wiring::operator;
use crate::connector::sync::lock;
use crate::connector::{self};
use crate::debloat::BufferDebloater;
use crate::error::{Error, Result};
use crate::expr::CompiledCalc;
use crate::metrics::{LabelledMetrics, OperatorRole};
use crate::task::position_file::read_position;
use crate::task::{ParkedLateRows, SourceEventTime, SourceTask, TableLoad};
use ef_proto::clock::is_ahead;
use ef_proto::connector::SourceConnector;
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::features::Feature;
use ef_proto::ids::{OperatorId, SubtaskId};
use ef_proto::job_config::JobConfig;
use ef_proto::plan::{Calc, PlanEdge, PlanOperator, Source, TimeDomain};
use ef_proto::plan::{EdgeOutput, ON_TRIAL, OperatorKind, Plan};

impl<'a> Builder<'a> {
    /// Gives a source the metrics of the job's other sources in this process.
    pub(super) fn introduce(&self, root: SubtaskId, task: &mut SourceTask) -> Result<()> {
        let is_copy = |id: OperatorId| self.plan.operator(id).is_some_and(|op| op.kind.copied_table().is_some());
        let is_other = |of: &&LabelledMetrics| {
            let id = of.subtask.operator;
            id != root.operator && matches!(of.role, OperatorRole::Source { .. }) && !is_copy(id)
        };
        task.source.set_other_sources(self.metered.iter().filter(is_other).map(|of| of.metrics.clone()).collect());
        for copy in self.plan.copies_joined_by(operator(self.plan, root.operator)?) {
            let here = self.metered.iter().find(|of| of.subtask.operator == copy);
            let apart = "a job that joins a copy of a table must run on one worker of its site; lower its parallelism";
            task.awaited_copies.push(here.ok_or_else(|| Error::invalid(apart))?.metrics.clone());
        }
        Ok(())
    }

    /// Gives each sink that publishes a table the sources in this process that feed it.
    pub(super) fn link_published_tables(&self) {
        for op in &self.plan.operators {
            let Some(stream) = op.kind.published_stream() else { continue };
            let feeds =
                |of: &&LabelledMetrics| self.plan.list_sources_of(op.id).any(|(id, _)| id == of.subtask.operator);
            let sources = self.metered.iter().filter(feeds).map(|of| of.metrics.clone()).collect();
            let interval_ms =
                JobConfig::parse(&self.plan.config).ok().and_then(|config| config.checkpoints.interval_ms);
            self.with.bridges.set_table_inputs(stream, sources, interval_ms);
        }
    }

    /// The positions from which the subtasks of a source resume.
    fn positions(&self, id: OperatorId) -> Vec<Vec<u8>> {
        // A new broadcast table needs all rows of its source, including those that an earlier revision has read.
        let is_new = |op: &&PlanOperator| {
            let is_stateless = !op.kind.has_state() && op.kind.published_stream().is_none();
            is_stateless || self.restored_state(op.id).is_none()
        };
        if self.plan.feeds_only_broadcasts(id) && self.plan.downstream(id).iter().all(is_new) {
            return Vec::new();
        }

        let mut blobs = self.blobs(id);
        if let Some(positions) = &self.with.config.bugs.skip_replay {
            let positions = lock(positions);
            for (index, blob) in (0..).zip(&mut blobs) {
                let known = positions.get(&(self.with.id.job.clone(), SubtaskId { operator: id, index }));
                *blob = known.unwrap_or(blob).clone();
            }
        }
        blobs
    }

    /// The greatest watermark that a source subtask had reached. After a rescale, it may have any partition.
    fn find_restored_watermark(&self, source: &PlanOperator, index: u32) -> Option<i64> {
        let state = self.restored_state(source.id)?;
        let is_rescaled = state.parallelism != source.parallelism;
        state.subtasks.iter().filter(|old| is_rescaled || old.index == index).filter_map(|old| old.watermark).max()
    }

    /// Whether an operator downstream of a source continues with state by event time. A new time column resets these, and the
    /// old column's watermark would make its rows late.
    fn keeps_event_time(&self, source: OperatorId) -> bool {
        self.plan.downstream(source).iter().any(|operator| {
            operator.kind.has_state()
                && matches!(operator.kind.about().facts().time, Some(TimeDomain::Event { .. }))
                && self.restored_state(operator.id).is_some()
        })
    }

    /// Whether a source must read its whole table before it takes a checkpoint. A barrier would end a broadcast join's wait for
    /// the table. And a checkpoint does not record which operators have the rows of a table that is read again.
    fn must_finish_first(&self, id: OperatorId, source: &Source) -> bool {
        let is_instant = match &source.connector {
            SourceConnector::Datagen(rows) => rows.rows_per_second.is_none(),
            _ => true,
        };
        source.connector.is_bounded()
            && (self.transfer.rebuild.sources.contains(&id) || is_instant && is_broadcast_table(self.plan, id))
    }

    /// None unless the source reads an unbounded broadcast table from its beginning.
    fn begin_table_load(&self, op: &PlanOperator, source: &Source) -> Option<TableLoad> {
        let is_new = self.restored_state(op.id).is_none();
        if source.connector.is_bounded() || op.kind.is_bridge() || !is_new || !is_broadcast_table(self.plan, op.id) {
            return None;
        }

        Some(TableLoad::new(JobConfig::parse(&self.plan.config).ok()?.checkpoints.config(None).timeout_ms))
    }

    /// Whether the operator is a broadcast join whose table has a source with a [`TableLoad`].
    pub(super) fn awaits_table_load(&self, join: &PlanOperator) -> bool {
        let mut table_edges = self.plan.inputs_of(join.id).filter(|edge| join.kind.shared_input() == Some(edge.input));

        !join.kind.joins_copy()
            && table_edges.any(|edge| {
                let upstream = self.plan.list_sources_of(edge.from).map(|(id, _)| id).chain([edge.from]);
                upstream.filter_map(|id| self.plan.operator(id)).any(
                |op| matches!(&op.kind, OperatorKind::Source(source) if self.begin_table_load(op, source).is_some()),
            )
            })
    }

    pub(super) fn source(
        &mut self,
        op: &'a PlanOperator,
        source: &Source,
        subtask: SubtaskId,
        subtasks: &mut Vec<SubtaskId>,
    ) -> Result<SourceTask> {
        subtasks.push(subtask);
        let clock = self.with.clock.clone();
        let clock: connector::ProcessingClock = Box::new(move || clock());
        let mut positions = self.positions(op.id);
        if let Some(files) = self.restored.remove(&subtask).filter(|_| Feature::Site.is_built()) {
            positions = files.iter().map(read_position).collect::<Result<_>>()?;
        }
        let mut parked = ParkedLateRows::default();
        let mut others = ParkedLateRows::default();
        for blob in &mut positions {
            // A source's checkpoint can contain late rows that it has read but not emitted yet ("parked" rows). Subtask
            // 0 takes over all of them.
            let into = if subtask.index == 0 { &mut parked } else { &mut others };
            into.take(blob, &op.schema.to_arrow())?;
        }
        let filled = self.values.source(op.id, source)?;
        let source = filled.as_ref();
        let place = self.place(&source.table, op, subtask.index);
        let mut reader = match &self.with.stand_ins {
            Some(stand_ins) => stand_ins.open_source(source, &place, &positions)?,
            None => connector::source(source, &place, &positions, clock)?,
        };
        if self.plan.config.contains_key(ON_TRIAL) {
            reader.check_ready()?;
        }
        if cfg!(feature = "parquet") {
            reader.set_filters(list_filters(self.plan, op.id, source));
        }
        let position_readers = list_position_readers(self.plan, op, source);
        if !position_readers.is_empty() {
            reader.track_spans();
        }

        let calc = Calc { filter: None, project: source.project.clone() };
        let mut event_time = SourceEventTime::new((self.plan, op.id), source, reader.as_mut(), parked)?;

        let is_from_wrong_clock = |time: &i64| source.follows_clock() && is_ahead(*time, place.now_ms);
        let watermark = self.find_restored_watermark(op, subtask.index).filter(|time| !is_from_wrong_clock(time));
        if watermark.is_some() {
            event_time.record_restart();
        }
        if self.keeps_event_time(op.id) {
            event_time.restore_watermark(watermark);
        } else if self.plan.downstream(op.id).iter().any(|operator| operator.kind.is_bridge()) {
            event_time.restore_newest_time(watermark);
        }

        let (gate, _) = self.wiring.take_gate(subtask);
        Ok(SourceTask {
            subtask,
            name: op.name.clone(),
            source: reader,
            bug: self.with.config.bugs.skip_replay.clone().map(|positions| (positions, self.with.id.job.clone())),
            project: CompiledCalc::compile(&calc, &source.physical, &op.schema)?,
            event_time,
            outputs: self.outputs(op, subtask, subtasks)?,
            gate,
            clock: self.with.clock.clone(),
            events: self.with.events.clone(),
            stop: self.command.stop,
            debloater: BufferDebloater::new(self.wiring.debloat_target_ms),
            awaited_copies: Vec::new(),
            outlasts_input: self.plan.feeds_broadcast(op.id),
            defers_checkpoints: self.must_finish_first(op.id, source),
            table_load: self.begin_table_load(op, source),
            position_readers,
            state: Default::default(),
        })
    }
}

/// The sinks that send a source's rows to the parent site in the order of reading, and without their event time.
fn list_position_readers(plan: &Plan, op: &PlanOperator, source: &Source) -> Vec<OperatorId> {
    let mut readers = Vec::new();
    // A bounded source with event time reorders its rows.
    if !Feature::Site.is_built() || source.watermark.is_some() && source.connector.is_bounded() {
        return readers;
    }

    let mut senders = vec![op.id];
    while let Some(sender) = senders.pop() {
        let edges = plan.outputs_of(sender).filter(|edge| edge.output == EdgeOutput::Main && plan.is_fused(edge));
        for next in edges.filter_map(|edge| plan.operator(edge.to)) {
            let has_time = source.watermark.is_some() && next.schema.fields.iter().any(|field| field.ty.is_timestamp());
            match &next.kind {
                OperatorKind::Calc(_) | OperatorKind::Unnest(_) => senders.push(next.id),
                kind if kind.is_bridge() && !has_time => readers.push(next.id),
                _ => {}
            }
        }
    }
    readers
}

/// For each reader of a source, conditions on the physical columns that all rows meet which it uses.
fn list_filters(plan: &Plan, id: OperatorId, source: &Source) -> Vec<Vec<Expr>> {
    let mut filters = Vec::new();
    for reader in
        plan.outputs_of(id).filter(|edge| edge.output == EdgeOutput::Main).filter_map(|edge| plan.operator(edge.to))
    {
        let mut conditions = Vec::new();
        if let OperatorKind::Calc(Calc { filter: Some(filter), .. }) = &reader.kind {
            split_conjunction(filter.clone().substitute(&source.project), &mut conditions);
        }
        filters.push(conditions);
    }
    filters
}

fn split_conjunction(condition: Expr, parts: &mut Vec<Expr>) {
    match condition.kind {
        ExprKind::Binary { op: BinaryOp::And, left, right } => {
            split_conjunction(*left, parts);
            split_conjunction(*right, parts);
        }
        _ => parts.push(condition),
    }
}

/// Whether a source contributes to the table of a broadcast join.
fn is_broadcast_table(plan: &Plan, source: OperatorId) -> bool {
    let mut reached = plan.downstream(source).into_iter().map(|operator| operator.id).chain([source]);
    let enters_as_table =
        |edge: &PlanEdge| plan.operator(edge.to).is_some_and(|to| to.kind.shared_input() == Some(edge.input));

    reached.any(|id| plan.outputs_of(id).any(enters_as_table))
}
