//! Builds the operators and sinks of a task, with their restored state.

use super::Builder;
use super::plan_analysis::{announces_newest_result, describe_downstream, follows_clock, plan_idle_release};
use crate::agent::wiring::input_schemas;
use crate::connector::{self, CommitPermit, SinkRestore};
use crate::error::{Error, ErrorCode, Result};
use crate::operator::FailedRows;
use crate::operator::top_n::{TopNOperator, ranks_only_rise};
use crate::operator::{self, StateMigration, lookup_join::LookupJoinOperator};
use crate::state::{DownloadedState, KeyedStateStore, rewrite};
use crate::task::{OperatorOrSink, TaskNode};
use crate::time::IdleEventTime;
use ef_proto::clock::is_ahead;
use ef_proto::features::Feature;
use ef_proto::ids::SubtaskId;
use ef_proto::keys::range_of;
use ef_proto::plan::{EdgeOutput, OperatorKind, PlanOperator};
use std::ops::Range;

impl<'a> Builder<'a> {
    pub(super) fn node(&mut self, op: &'a PlanOperator, index: u32, subtasks: &mut Vec<SubtaskId>) -> Result<TaskNode> {
        let subtask = SubtaskId { operator: op.id, index };
        subtasks.push(subtask);
        let named = |e: Error| e.with_message(format!("in {}: {}", op.name, e.message));
        let blobs = self.blobs(op.id);
        let inputs = input_schemas(self.plan, op)?;
        let key_groups = range_of(index, op.parallelism, self.plan.max_parallelism);
        let mut store: Box<dyn KeyedStateStore> = self.stores.none();
        let mut idle_release = None;

        let body = if let OperatorKind::Sink(sink) = &op.kind {
            let permit = self.command.restore.as_ref().map(|manifest| CommitPermit::for_recorded(manifest.epoch));
            let filled = self.values.sink(op.id, sink).map_err(named)?;
            let place = self.place(&sink.table, op, index);

            // Use the sink table's schema, because the upstream operator may name the columns differently.
            let mut schema = op.schema.clone();
            if sink.changelog {
                // Drop the last column, the changelog marker `_op`: a sink receives it separately, as the row kind.
                schema.fields.pop();
            }

            let enforcer = connector::SinkRequirements::of(&self.plan.config);
            let files = self.restored.remove(&subtask).unwrap_or_default();
            let projection = self.transfer.find_origin(op.id).and_then(|origin| origin.projections.first());
            let restore = SinkRestore { blobs: &blobs, permit, files, projection };
            let sink = match &self.with.stand_ins {
                Some(stand_ins) => stand_ins.open_sink(&filled, &place, &blobs),
                None => connector::sink(&filled, &schema, &place, restore, enforcer, &self.with.config.bugs),
            };
            OperatorOrSink::Sink(sink.map_err(named)?)
        } else {
            let operator = match &op.kind {
                OperatorKind::LookupJoin(_) if !Feature::Joins.is_built() => Err(Feature::Joins.missing()),
                OperatorKind::LookupJoin(spec) => {
                    let filled = self.values.lookup(op.id, spec).map_err(named)?;
                    let spec = filled.as_ref();
                    let clock = self.with.clock.clone();
                    let lookup = match &self.with.stand_ins {
                        Some(stand_ins) => stand_ins.open_lookup(spec),
                        None => connector::lookup(spec, &self.place(&spec.table, op, index), Box::new(move || clock())),
                    };
                    let input =
                        inputs.first().ok_or_else(|| Error::new(ErrorCode::Internal, "a lookup join has no input"));
                    let join =
                        |lookup| LookupJoinOperator::new(spec, input?, &op.schema, lookup, self.plan.max_parallelism);
                    lookup.and_then(join).map(|join| -> Box<dyn operator::StreamOperator> { Box::new(join) })
                }
                kind if Feature::Learning.is_built()
                    && kind.uses_registry()
                    && let Some(models) = &self.held.models =>
                {
                    let stall_reasons = self.no_stall_reasons();
                    let job = (self.plan, &self.with.id.job);
                    let bug = self.with.config.bugs.switch_at_once;
                    let operator = models.operator(
                        job,
                        (op, index),
                        &inputs[0],
                        (stall_reasons.reporter(), &self.with.bridges),
                        bug,
                    );
                    self.stall_reasons.insert(subtask, stall_reasons);
                    operator
                }
                OperatorKind::TopN(spec) if Feature::Ranks.is_built() && ranks_only_rise(self.plan, op.id, spec) => {
                    let top = TopNOperator::new(spec, &inputs[0], &op.schema, self.plan.max_parallelism);
                    top.map(|top| -> Box<dyn operator::StreamOperator> { Box::new(top.with_rising_ranks()) })
                }
                kind => operator::build(kind, &inputs, &op.schema, self.plan.max_parallelism, key_groups.clone()),
            };
            let mut operator = operator.map_err(named)?;
            let idle_time = IdleEventTime::new(self.plan.states_before(op.id), self.plan.feeds_state(op.id));
            operator.set_position(idle_time);
            if op.kind.has_state() {
                for edge in
                    self.plan.inputs_of(op.id).filter(|edge| !blobs.is_empty() && self.plan.is_bounded(edge.from))
                {
                    operator.set_input_bounded(edge.input);
                }
                idle_release = plan_idle_release(self.plan, op, idle_time);
            }
            if op.kind.has_state() || matches!(op.kind, OperatorKind::WindowAssign(_)) {
                operator.set_downstream(describe_downstream(self.plan, op));
            }
            operator
                .set_percentile_fractions(&|column| operator::percentiles::fractions_read(self.plan, op.id, column));

            // Skip empty checkpoint blobs, which come from subtasks that had already finished.
            let blobs: Vec<Vec<u8>> = blobs.into_iter().filter(|blob| !blob.is_empty()).collect();
            if op.kind.has_state() {
                let restored = self.restored.remove(&subtask).unwrap_or_default();
                let restored =
                    self.migrate_state(op, subtask, &key_groups, restored, operator.as_mut()).map_err(named)?;
                store = self.stores.create(subtask, key_groups, restored).map_err(named)?;
                if let Some(stand_ins) = &self.with.stand_ins {
                    store = stand_ins.wrap_store(store)?;
                }
            }
            operator.restore(store.as_mut(), &blobs).map_err(named)?;

            let checkpointed = self.restored_state(op.id).into_iter().flat_map(|state| &state.subtasks);
            let times = checkpointed.map(|subtask| subtask.watermark);
            let restored = if matches!(op.kind, OperatorKind::SetEventTime(_)) { times.max() } else { times.min() };
            let clock_ms = (op.kind.has_state() && follows_clock(self.plan, op)).then(|| (self.with.clock)());
            if let Some(watermark) = restored.flatten().filter(|time| !clock_ms.is_some_and(|now| is_ahead(*time, now)))
            {
                operator.restore_watermark(watermark);
            }
            if let Some(now_ms) = clock_ms {
                operator.rewind_to_clock(now_ms);
            }

            if self.plan.outputs_of(op.id).any(|edge| edge.output == EdgeOutput::Errors) {
                let mut sources = self.plan.list_sources_of(op.id);
                let diverting =
                    sources.find(|(id, _)| self.plan.outputs_of(*id).any(|edge| edge.output == EdgeOutput::Errors));
                operator.divert_failed_rows(FailedRows::new(
                    diverting.map_or(&op.name, |(_, source)| &source.table),
                    &inputs,
                ));
            }
            OperatorOrSink::Operator(operator)
        };

        let outputs = self.outputs(op, subtask, subtasks)?;
        let restored = self.command.restore.as_ref().map(|manifest| manifest.epoch);
        let mut node = TaskNode::new(subtask, op.name.clone(), body, store, outputs, self.memory_share);
        (node.batch_budget, node.in_flight) = (self.batch_budget, self.in_flight.clone());
        node.idle_release = idle_release;
        node.announces_newest_result = announces_newest_result(self.plan, op);
        Ok(node.keyed(op.kind.has_state()).restored(restored))
    }

    /// Converts the state that an operator inherits when its job's SQL is changed to the new operator's format.
    fn migrate_state(
        &self,
        op: &PlanOperator,
        subtask: SubtaskId,
        key_groups: &Range<u16>,
        restored: Vec<DownloadedState>,
        operator: &mut dyn operator::StreamOperator,
    ) -> Result<Vec<DownloadedState>> {
        let Some(origin) = self.transfer.find_origin(op.id) else { return Ok(restored) };
        let Some(mut migration) = StateMigration::new(op, origin, self.plan.max_parallelism)? else {
            return Ok(restored);
        };
        operator.set_stored_key_order(&origin.key_order);

        let rewritten = |old: DownloadedState| {
            let name = format!("inherit-{}-{}-{}", subtask.operator, subtask.index, old.state.index);
            let directory = self.held.scratch.path().join(name);
            rewrite(old, key_groups, directory, &mut |key, value, new_key, new_value| {
                migration.migrate_entry(key, value, new_key, new_value)
            })
        };
        restored.into_iter().map(rewritten).collect()
    }
}
