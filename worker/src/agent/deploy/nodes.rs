//! Builds the operators and sinks of a task, with their restored state.
//!
//! A *node* is one operator or sink, and "fused" is what Flink calls chained. Restored state consists of a small *blob*
//! from each old subtask, and of downloaded files with keyed state. `stand_ins` are the test doubles of a simulation. A
//! check of `Feature::is_built` lets the compiler omit an operator from binaries without that feature.

use super::TaskBuilder;
use super::plan_analysis::{
    derive_facts, must_announce_newest_result_time, plan_idle_release, takes_time_from_wall_clock,
};
use super::sources::feeds_broadcast_table;
use crate::agent::wiring::input_schemas;
use crate::connector::{self, CommitPermit, SinkRestore};
use crate::error::{Error, ErrorCode, Result};
use crate::operator::group_aggregate::{create_blob_after_finish, has_dropped_groups};
use crate::operator::percentiles::find_percentile_fractions_read;
use crate::operator::top_n::count_stored_rows;
use crate::operator::{self, PlanFacts, RestoredTime, StateMigration, StreamOperator, lookup_join::LookupJoinOperator};
use crate::state::{DownloadedState, KeyedStateStore, rewrite_entries};
use crate::task::{OperatorOrSink, TaskNode, create_result_reporter};
use ef_proto::clock::is_ahead;
use ef_proto::features::{CLUSTER, Feature, PROCESS_FUNCTIONS};
use ef_proto::ids::SubtaskId;
use ef_proto::keys::range_of;
use ef_proto::plan::{LookupJoin, OperatorKind, PlanOperator, Sink};
use ef_proto::schema::Schema;
use std::ops::Range;
use std::sync::atomic::Ordering;

impl<'a> TaskBuilder<'a> {
    /// Builds subtask `index` of an operator with the fused operators downstream, and appends their ids to `subtasks`.
    pub(super) fn build_node(
        &mut self,
        op: &'a PlanOperator,
        index: u32,
        subtasks: &mut Vec<SubtaskId>,
    ) -> Result<TaskNode> {
        let subtask = SubtaskId { operator: op.id, index };
        subtasks.push(subtask);
        let blobs = self.list_restored_blobs(op.id);
        let inputs = input_schemas(self.plan, op)?;

        let mut store = self.stores.create_empty_store();
        let mut idle_release = None;
        let mut restored_limit_rows = 0;
        let body = if let OperatorKind::Sink(sink) = &op.kind {
            OperatorOrSink::Sink(self.open_sink(op, sink, subtask, &blobs).map_err(|e| prefix_operator_name(op, e))?)
        } else {
            let is_restored = !blobs.is_empty();
            let migration = self.plan_state_migration(op).map_err(|e| prefix_operator_name(op, e))?;
            let plan = self.plan;
            let percentile_fractions = |column| find_percentile_fractions_read(plan, op.id, column);
            let facts = PlanFacts {
                percentile_fractions: &percentile_fractions,
                stored_key_order: migration.as_ref().map_or(&[], |(_, key_order)| key_order),
                ..derive_facts(plan, op, is_restored)
            };
            let mut operator =
                self.create_operator(op, subtask, &inputs, &facts).map_err(|e| prefix_operator_name(op, e))?;

            if op.kind.has_state() {
                idle_release = plan_idle_release(plan, op, facts.idle_time);
                store = self.restore_state_store(op, subtask, migration.map(|(migration, _)| migration))?;
            }
            if CLUSTER && is_restored && matches!(&op.kind, OperatorKind::TopN(top) if top.is_plain_limit()) {
                restored_limit_rows = count_stored_rows(store.as_mut()).map_err(|e| prefix_operator_name(op, e))?;
            }

            self.restore_operator(op, operator.as_mut(), store.as_mut(), blobs)?;
            OperatorOrSink::Operator(operator)
        };

        let outputs = self.build_outputs(op, subtask, subtasks)?;
        outputs.metrics.restored_limit_rows.store(restored_limit_rows, Ordering::Relaxed);

        let mut node = TaskNode::new(subtask, op.name.clone(), body, store, outputs, self.memory_share);
        if op.kind.has_state() {
            node.charge_state_to(&self.memory_pool, self.stateful_subtasks);
        }
        if PROCESS_FUNCTIONS && op.kind.as_event_time_process().is_some() {
            // A barrier ends a broadcast join's wait for its table, so it must not overtake the table's rows.
            node.fire_timers_in_chunks(!feeds_broadcast_table(self.plan, op.id));
        }
        node.batch_budget = self.batch_budget;
        node.in_flight = self.in_flight.clone();
        node.idle_release = idle_release;
        node.announces_newest_result = must_announce_newest_result_time(self.plan, op);
        if CLUSTER
            && self.context.stand_ins.is_none()
            && let Some(reporter) = create_result_reporter(self.plan, op, self.lacks_earlier_results(op))
        {
            node.attach_result_reporter(reporter);
        }

        let restored_epoch = self.request.restore.as_ref().map(|manifest| manifest.epoch);
        Ok(node.with_keyed_state(op.kind.has_state()).with_restored_epoch(restored_epoch))
    }

    /// A sink's checkpoint does not hold the rows that it has written, and a subtask that had finished has no state.
    fn lacks_earlier_results(&self, op: &PlanOperator) -> bool {
        if matches!(op.kind, OperatorKind::Sink(_)) {
            return self.request.restore.is_some();
        }
        let Some(state) = self.find_restored_state(op.id) else { return false };
        matches!(op.kind, OperatorKind::GroupAggregate(_))
            && state.subtasks.iter().any(|old| has_dropped_groups(&old.blob))
    }

    fn open_sink(
        &mut self,
        op: &PlanOperator,
        sink: &Sink,
        subtask: SubtaskId,
        restored_blobs: &[Vec<u8>],
    ) -> Result<Box<dyn connector::Sink>> {
        // The restored checkpoint has completed, so the sink may commit the rows that it had prepared for it.
        let permit = self.request.restore.as_ref().map(|manifest| CommitPermit::for_recorded(manifest.epoch));
        let resolved = self.option_resolver.resolve_sink_options(op.id, sink)?;
        let subtask_context = self.create_subtask_context(&sink.table, op, subtask.index);

        // Use the sink table's schema, because the upstream operator may name the columns differently.
        let mut schema = op.schema.clone();
        if sink.changelog {
            // Drop the last column, the changelog marker `_op`: a sink receives it separately, as the row kind.
            schema.fields.pop();
        }

        let requirements = connector::SinkRequirements::of(&self.plan.config);
        let files = self.downloaded_states.remove(&subtask).unwrap_or_default();
        // If the job's SQL has changed, the stored rows may have columns that the sink no longer needs.
        let projection = self.state_transfer.find_origin(op.id).and_then(|origin| origin.projections.first());
        let restore = SinkRestore { blobs: restored_blobs, permit, files, projection };

        match &self.context.stand_ins {
            Some(stand_ins) => stand_ins.open_sink(&resolved, &subtask_context, restored_blobs),
            None => {
                connector::sink(&resolved, &schema, &subtask_context, restore, requirements, &self.context.config.bugs)
            }
        }
    }

    fn create_operator(
        &mut self,
        op: &PlanOperator,
        subtask: SubtaskId,
        inputs: &[Schema],
        facts: &PlanFacts<'_>,
    ) -> Result<Box<dyn StreamOperator>> {
        let max_parallelism = self.plan.max_parallelism;

        match &op.kind {
            OperatorKind::LookupJoin(_) if !Feature::Joins.is_built() => Err(Feature::Joins.missing()),
            OperatorKind::LookupJoin(spec) => self.create_lookup_join(op, spec, subtask.index, inputs),
            kind if Feature::Learning.is_built()
                && kind.uses_registry()
                && let Some(models) = &self.resources.models =>
            {
                let stall_reasons = self.create_empty_stall_reasons();
                let operator = models.create_model_operator(
                    (self.plan, &self.context.id.job),
                    (op, subtask.index),
                    &inputs[0],
                    (stall_reasons.reporter(), &self.context.bridges),
                    self.context.config.bugs.switch_at_once,
                );
                self.stall_reasons.insert(subtask, stall_reasons);
                operator
            }
            kind => {
                let key_groups = range_of(subtask.index, op.parallelism, max_parallelism);
                operator::build(kind, inputs, &op.schema, max_parallelism, key_groups, facts)
            }
        }
    }

    fn create_lookup_join(
        &mut self,
        op: &PlanOperator,
        spec: &LookupJoin,
        subtask_index: u32,
        inputs: &[Schema],
    ) -> Result<Box<dyn StreamOperator>> {
        let resolved = self.option_resolver.resolve_lookup_options(op.id, spec)?;
        let table = match &self.context.stand_ins {
            Some(stand_ins) => stand_ins.open_lookup(&resolved)?,
            None => {
                let clock = self.context.clock.clone();
                let subtask_context = self.create_subtask_context(&resolved.table, op, subtask_index);
                connector::lookup(&resolved, &subtask_context, Box::new(move || clock()))?
            }
        };

        let input = inputs.first().ok_or_else(|| Error::new(ErrorCode::Internal, "a lookup join has no input"))?;
        Ok(Box::new(LookupJoinOperator::new(&resolved, input, &op.schema, table, self.plan.max_parallelism)?))
    }

    fn restore_state_store(
        &mut self,
        op: &PlanOperator,
        subtask: SubtaskId,
        migration: Option<StateMigration>,
    ) -> Result<Box<dyn KeyedStateStore>> {
        let key_groups = range_of(subtask.index, op.parallelism, self.plan.max_parallelism);
        let downloaded = self.downloaded_states.remove(&subtask).unwrap_or_default();
        let migrated =
            self.migrate_state(subtask, &key_groups, downloaded, migration).map_err(|e| prefix_operator_name(op, e))?;
        let store = self.stores.create_store(subtask, key_groups, migrated).map_err(|e| prefix_operator_name(op, e))?;

        match &self.context.stand_ins {
            Some(stand_ins) => stand_ins.wrap_store(store),
            None => Ok(store),
        }
    }

    fn restore_operator(
        &self,
        op: &PlanOperator,
        operator: &mut dyn StreamOperator,
        store: &mut dyn KeyedStateStore,
        mut blobs: Vec<Vec<u8>>,
    ) -> Result<()> {
        if CLUSTER && matches!(op.kind, OperatorKind::GroupAggregate(_)) && blobs.iter().any(Vec::is_empty) {
            blobs.push(create_blob_after_finish());
        }

        // Skip empty checkpoint blobs, which come from subtasks that had already finished.
        blobs.retain(|blob| !blob.is_empty());
        operator.restore(store, &blobs).map_err(|e| prefix_operator_name(op, e))?;
        operator.restore_time(self.find_restored_time(op));
        Ok(())
    }

    /// The checkpointed watermark does not count if it was read from a clock that has since been set back.
    fn find_restored_time(&self, op: &PlanOperator) -> RestoredTime {
        let follows_clock = op.kind.has_state() && takes_time_from_wall_clock(self.plan, op);
        let clock_ms = follows_clock.then(|| (self.context.clock)());
        let watermark = self.find_restored_operator_watermark(op);
        RestoredTime {
            watermark: watermark.filter(|watermark| !clock_ms.is_some_and(|now_ms| is_ahead(*watermark, now_ms))),
            clock_ms,
        }
    }

    fn find_restored_operator_watermark(&self, op: &PlanOperator) -> Option<i64> {
        let watermarks = self.find_restored_state(op.id)?.subtasks.iter().map(|subtask| subtask.watermark);
        match op.kind {
            // This operator stores the time of its newest row instead of a watermark.
            OperatorKind::SetEventTime(_) => watermarks.max()?,
            // If one old subtask had a backlog of timers, all new ones must send the watermark that it held back.
            OperatorKind::Process(_) if PROCESS_FUNCTIONS => watermarks.max()?,
            // The least watermark is None if one of the old subtasks had none.
            _ => watermarks.min()?,
        }
    }

    /// How to convert the state that an operator inherits when its job's SQL is changed, and the stored order of its keys.
    fn plan_state_migration(&self, op: &PlanOperator) -> Result<Option<(StateMigration, Vec<usize>)>> {
        let Some(origin) = self.state_transfer.find_origin(op.id).filter(|_| op.kind.has_state()) else {
            return Ok(None);
        };
        let migration = StateMigration::new(op, origin, self.plan.max_parallelism)?;
        Ok(migration.map(|migration| (migration, origin.key_order.clone())))
    }

    fn migrate_state(
        &self,
        subtask: SubtaskId,
        key_groups: &Range<u16>,
        restored: Vec<DownloadedState>,
        migration: Option<StateMigration>,
    ) -> Result<Vec<DownloadedState>> {
        let Some(mut migration) = migration else { return Ok(restored) };

        let mut migrated = Vec::new();
        for old in restored {
            let name = format!("inherit-{}-{}-{}", subtask.operator, subtask.index, old.state.index);
            let directory = self.resources.scratch.path().join(name);
            let split = migration.split_entry;
            migrated.push(rewrite_entries(
                old,
                key_groups,
                directory,
                split,
                &mut |key, value, new_key, new_value| migration.migrate_entry(key, value, new_key, new_value),
            )?);
        }
        Ok(migrated)
    }
}

fn prefix_operator_name(op: &PlanOperator, error: Error) -> Error {
    error.with_message(format!("in {}: {}", op.name, error.message))
}
