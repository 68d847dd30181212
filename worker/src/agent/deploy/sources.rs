//! Builds source tasks: opens their connectors at the restored positions.
//!
//! Most special cases concern *broadcast tables*, the small sides of broadcast joins, which must be read before the
//! stream. If the join runs at edge sites, the parent site *publishes* the table, and a source at each site keeps a
//! *copy*. A *bridge* is a sink or source that carries rows between sites. A *revision* is a version of the job's SQL.

use super::TaskBuilder;
use super::input_layout::is_broadcast_table_edge;
use crate::agent::wiring::find_operator;
use crate::connector::sync::lock;
use crate::connector::{self, SubtaskContext};
use crate::debloat::BufferDebloater;
use crate::error::{Error, Result};
use crate::expr::CompiledCalc;
use crate::metrics::OperatorRole;
use crate::task::position_file::read_position;
use crate::task::{ParkedLateRows, SourceEventTime, SourceTask, TableLoad};
use ef_proto::clock::is_ahead;
use ef_proto::connector::SourceConnector;
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::features::Feature;
use ef_proto::ids::{OperatorId, SubtaskId};
use ef_proto::job_config::JobConfig;
use ef_proto::plan::{Calc, PlanOperator, Source, TimeDomain};
use ef_proto::plan::{EdgeOutput, ON_TRIAL, OperatorKind, Plan};

impl<'a> TaskBuilder<'a> {
    /// Lets a source watch the job's other sources in this process through their metrics. Its task also gets those of
    /// the table copies that must be ready before it reads.
    pub(super) fn link_source_to_other_sources(&self, root: SubtaskId, task: &mut SourceTask) -> Result<()> {
        let mut other_sources = Vec::new();
        for labelled in &self.subtask_metrics {
            let id = labelled.subtask.operator;
            if id != root.operator && matches!(labelled.role, OperatorRole::Source { .. }) && !self.reads_table_copy(id)
            {
                other_sources.push(labelled.metrics.clone());
            }
        }
        task.source.set_other_sources(other_sources);

        self.link_source_to_table_copies(root, task)
    }

    fn link_source_to_table_copies(&self, root: SubtaskId, task: &mut SourceTask) -> Result<()> {
        for copy_source in self.plan.copies_joined_by(find_operator(self.plan, root.operator)?) {
            let Some(labelled) = self.subtask_metrics.iter().find(|labelled| labelled.subtask.operator == copy_source)
            else {
                return Err(Error::invalid(
                    "a job that joins a copy of a table must run on one worker of its site; lower its parallelism",
                ));
            };
            task.awaited_table_copies.push(labelled.metrics.clone());
        }
        Ok(())
    }

    /// Whether the operator is the source of a site's copy of a broadcast table.
    fn reads_table_copy(&self, id: OperatorId) -> bool {
        self.plan.operator(id).is_some_and(|op| op.kind.copied_table().is_some())
    }

    /// Gives each sink that publishes a table the sources in this process that feed it.
    pub(super) fn link_published_tables_to_sources(&self) {
        for op in &self.plan.operators {
            let Some(stream) = op.kind.published_stream() else { continue };
            let sources = self
                .subtask_metrics
                .iter()
                .filter(|labelled| self.plan.list_sources_of(op.id).any(|(id, _)| id == labelled.subtask.operator))
                .map(|labelled| labelled.metrics.clone())
                .collect();
            let interval_ms =
                JobConfig::parse(&self.plan.config).ok().and_then(|config| config.checkpoints.interval_ms);
            self.context.bridges.set_table_inputs(stream, sources, interval_ms);
        }
    }

    /// The positions from which the subtasks of a source resume.
    fn list_restored_positions(&self, id: OperatorId) -> Vec<Vec<u8>> {
        // A new broadcast table needs all rows of its source, including those that an earlier revision has read.
        if self.plan.feeds_only_broadcasts(id)
            && self.plan.downstream(id).iter().all(|op| self.starts_without_state(op))
        {
            return Vec::new();
        }

        let mut blobs = self.list_restored_blobs(id);
        self.inject_skip_replay_bug(id, &mut blobs);
        blobs
    }

    /// A bug that tests inject: the source does not rewind to the checkpoint.
    fn inject_skip_replay_bug(&self, id: OperatorId, blobs: &mut [Vec<u8>]) {
        if let Some(positions) = &self.context.config.bugs.skip_replay {
            let positions = lock(positions);
            for (index, blob) in (0..).zip(blobs) {
                let key = (self.context.id.job.clone(), SubtaskId { operator: id, index });
                if let Some(position) = positions.get(&key) {
                    *blob = position.clone();
                }
            }
        }
    }

    fn starts_without_state(&self, op: &PlanOperator) -> bool {
        let is_stateless = !op.kind.has_state() && op.kind.published_stream().is_none();
        is_stateless || self.find_restored_state(op.id).is_none()
    }

    /// The greatest watermark that a source subtask had reached. After a rescale it may read the partitions of any old
    /// subtask, so the greatest of them all counts.
    fn find_restored_watermark(&self, source: &PlanOperator, index: u32) -> Option<i64> {
        let state = self.find_restored_state(source.id)?;
        let is_rescaled = state.parallelism != source.parallelism;
        state.subtasks.iter().filter(|old| is_rescaled || old.index == index).filter_map(|old| old.watermark).max()
    }

    /// Whether an operator downstream of a source has restored state that depends on event time. If none has, the time
    /// column may have changed, and the old column's watermark would make rows late.
    fn has_restored_event_time_state_downstream(&self, source: OperatorId) -> bool {
        self.plan.downstream(source).iter().any(|operator| {
            operator.kind.has_state()
                && matches!(operator.kind.about().facts().time, Some(TimeDomain::Event { .. }))
                && self.find_restored_state(operator.id).is_some()
        })
    }

    /// Whether a bounded source must read its whole table before it takes a checkpoint. For a broadcast table, a
    /// barrier would end the join's wait too early. For a table that is read again for the new operators of a revision,
    /// a checkpoint could not record which operators already have its rows.
    fn must_finish_before_checkpoint(&self, id: OperatorId, source: &Source) -> bool {
        if !source.connector.is_bounded() {
            return false;
        }
        let is_read_again = self.state_transfer.rebuild.sources.contains(&id);
        if is_read_again {
            return true;
        }

        match &source.connector {
            // The later rows of a generator with a rate limit count as changes of the table.
            SourceConnector::Datagen(rows) if rows.rows_per_second.is_some() => false,
            _ => feeds_broadcast_table(self.plan, id),
        }
    }

    /// Creates the tracker that decides when the existing rows of an unbounded broadcast table are read. None unless
    /// the source reads such a table from its beginning.
    fn create_table_load_tracker(&self, op: &PlanOperator, source: &Source) -> Option<TableLoad> {
        let is_new = self.find_restored_state(op.id).is_none();
        let is_external_stream = !source.connector.is_bounded() && !op.kind.is_bridge();
        let loads_table = is_new && is_external_stream && feeds_broadcast_table(self.plan, op.id);
        if !loads_table {
            return None;
        }

        let checkpoint_timeout_ms = JobConfig::parse(&self.plan.config).ok()?.checkpoints.config(None).timeout_ms;
        Some(TableLoad::new(checkpoint_timeout_ms))
    }

    /// Whether the operator is a broadcast join whose table has a source with a [`TableLoad`].
    pub(super) fn awaits_table_load(&self, join: &PlanOperator) -> bool {
        if join.kind.joins_copy() {
            return false;
        }

        for table_edge in self.plan.inputs_of(join.id).filter(|edge| join.kind.shared_input() == Some(edge.input)) {
            for id in self.plan.list_sources_of(table_edge.from).map(|(id, _)| id).chain([table_edge.from]) {
                if let Some(op) = self.plan.operator(id)
                    && let OperatorKind::Source(source) = &op.kind
                    && self.create_table_load_tracker(op, source).is_some()
                {
                    return true;
                }
            }
        }
        false
    }

    /// Builds a source subtask with the fused operators downstream, and appends their ids to `subtasks`.
    pub(super) fn build_source_task(
        &mut self,
        op: &'a PlanOperator,
        source: &Source,
        subtask: SubtaskId,
        subtasks: &mut Vec<SubtaskId>,
    ) -> Result<SourceTask> {
        subtasks.push(subtask);
        let mut positions = self.load_restored_positions(op, subtask)?;
        let parked = extract_parked_rows(op, subtask.index, &mut positions)?;

        let resolved = self.option_resolver.resolve_source_options(op.id, source)?;
        let source = resolved.as_ref();
        let subtask_context = self.create_subtask_context(&source.table, op, subtask.index);
        let mut reader = self.open_source_reader(op.id, source, &subtask_context, &positions)?;
        let sinks_needing_positions = list_sinks_needing_source_positions(self.plan, op, source);
        if !sinks_needing_positions.is_empty() {
            reader.track_spans();
        }

        // Ignore a watermark that was read from a clock that has since been set back.
        let watermark = self
            .find_restored_watermark(op, subtask.index)
            .filter(|time| !(source.follows_clock() && is_ahead(*time, subtask_context.now_ms)));
        let mut event_time = SourceEventTime::new(self.plan, op.id, source, reader.as_mut(), parked)?;
        self.restore_event_time(op.id, &mut event_time, watermark);

        let calc = Calc { filter: None, project: source.project.clone() };
        let injected_bugs = &self.context.config.bugs;
        let (gate, _) = self.wiring.take_gate(subtask);
        Ok(SourceTask {
            subtask,
            name: op.name.clone(),
            source: reader,
            skip_replay_bug: injected_bugs
                .skip_replay
                .clone()
                .map(|positions| (positions, self.context.id.job.clone())),
            projection: CompiledCalc::compile(&calc, &source.physical, &op.schema)?,
            event_time,
            outputs: self.build_outputs(op, subtask, subtasks)?,
            gate,
            clock: self.context.clock.clone(),
            events: self.context.events.clone(),
            stop_at_start: self.request.stop,
            debloater: BufferDebloater::new(self.wiring.debloat_target_ms),
            awaited_table_copies: Vec::new(),
            outlasts_input: self.plan.feeds_broadcast(op.id),
            defers_checkpoints: self.must_finish_before_checkpoint(op.id, source),
            table_load: self.create_table_load_tracker(op, source),
            sinks_needing_positions,
            state: Default::default(),
        })
    }

    fn load_restored_positions(&mut self, op: &PlanOperator, subtask: SubtaskId) -> Result<Vec<Vec<u8>>> {
        let mut positions = self.list_restored_positions(op.id);
        // At an edge site, a large position is checkpointed as a file.
        if let Some(files) = self.downloaded_states.remove(&subtask)
            && Feature::Site.is_built()
        {
            positions = files.iter().map(read_position).collect::<Result<_>>()?;
        }
        Ok(positions)
    }

    fn open_source_reader(
        &self,
        id: OperatorId,
        source: &Source,
        subtask_context: &SubtaskContext,
        positions: &[Vec<u8>],
    ) -> Result<Box<dyn connector::Source>> {
        let clock = self.context.clock.clone();
        let mut reader = match &self.context.stand_ins {
            Some(stand_ins) => stand_ins.open_source(source, subtask_context, positions)?,
            None => connector::source(source, subtask_context, positions, Box::new(move || clock()))?,
        };

        // A new revision is on trial until its first checkpoint. Failing now keeps the previous one running.
        if self.plan.config.contains_key(ON_TRIAL) {
            reader.check_ready()?;
        }
        if cfg!(feature = "parquet") {
            reader.set_filters(list_pushdown_filters(self.plan, id, source));
        }
        Ok(reader)
    }

    fn restore_event_time(&self, source: OperatorId, event_time: &mut SourceEventTime, watermark: Option<i64>) {
        if watermark.is_some() {
            event_time.record_restart();
        }

        if self.has_restored_event_time_state_downstream(source) {
            event_time.restore_watermark(watermark);
        } else if self.plan.downstream(source).iter().any(|operator| operator.kind.is_bridge()) {
            // The operators at the parent site may still need the time of the newest row.
            event_time.restore_newest_time(watermark);
        }
    }
}

/// Removes from the restored positions the late rows that the source had read but not emitted yet ("parked" rows).
/// Subtask 0 takes over all of them.
fn extract_parked_rows(op: &PlanOperator, subtask_index: u32, positions: &mut [Vec<u8>]) -> Result<ParkedLateRows> {
    let mut parked = ParkedLateRows::default();
    for position in positions {
        parked.restore_and_strip_from_blob(position, &op.schema.to_arrow())?;
    }

    Ok(if subtask_index == 0 { parked } else { ParkedLateRows::default() })
}

/// The sinks that send a source's rows to the parent site in the order of reading, and without delay. They
/// label the rows with source offsets, by which the parent recognises those that a restored site sends again.
fn list_sinks_needing_source_positions(plan: &Plan, op: &PlanOperator, source: &Source) -> Vec<OperatorId> {
    let mut sinks = Vec::new();
    // A bounded source with event time reorders its rows.
    let reorders_rows = source.watermark.is_some() && source.connector.is_bounded();
    if !Feature::Site.is_built() || reorders_rows {
        return sinks;
    }

    let mut senders = vec![op.id];
    while let Some(sender) = senders.pop() {
        let edges = plan.outputs_of(sender).filter(|edge| edge.output == EdgeOutput::Main && plan.is_fused(edge));
        for next in edges.filter_map(|edge| plan.operator(edge.to)) {
            match &next.kind {
                OperatorKind::Calc(_) | OperatorKind::Unnest(_) | OperatorKind::Predict(_) | OperatorKind::Score(_) => {
                    senders.push(next.id);
                }
                OperatorKind::Over(over) if over.time == TimeDomain::Processing && over.ties.is_empty() => {
                    senders.push(next.id);
                }
                kind if kind.is_bridge() => sinks.push(next.id),
                _ => {}
            }
        }
    }
    sinks
}

/// For each operator that reads a source, the conditions on the physical columns that a row must meet to be used.
fn list_pushdown_filters(plan: &Plan, id: OperatorId, source: &Source) -> Vec<Vec<Expr>> {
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

/// Whether a source or another operator contributes to the table of a broadcast join.
pub(super) fn feeds_broadcast_table(plan: &Plan, source: OperatorId) -> bool {
    plan.downstream(source)
        .into_iter()
        .map(|operator| operator.id)
        .chain([source])
        .any(|id| plan.outputs_of(id).any(|edge| is_broadcast_table_edge(plan, edge)))
}
