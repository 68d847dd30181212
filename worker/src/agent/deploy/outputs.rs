//! Builds the outputs of an operator's subtask: its metrics, its fused operators, and its exchanges to other tasks.

use super::Builder;
use crate::agent::wiring::operator;
use crate::error::Result;
use crate::exchange::{KeyGroupPartitioner, OutputChannel};
use crate::metrics::{LabelledMetrics, OperatorMetrics, OperatorRole, WithheldMessages};
use crate::task::{ExchangeOutput, OperatorOutputs, OutputEdge, OutputTarget, TaskControlMessage};
use ef_proto::connector::SinkConnector;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::SubtaskId;
use ef_proto::placement::Tier;
use ef_proto::plan::{self, OperatorKind, PlanOperator};
use ef_proto::schema::DataType;
use std::sync::Arc;

impl<'a> Builder<'a> {
    fn meter(&mut self, op: &PlanOperator, subtask: SubtaskId) -> Arc<OperatorMetrics> {
        // Every subtask can report why it is stalled, even one without a connector, because the upload of its state can stall.
        let stall_reasons = self.stall_reasons.remove(&subtask).unwrap_or_else(|| self.no_stall_reasons());
        let metrics = OperatorMetrics::with(stall_reasons);
        let role = match &op.kind {
            OperatorKind::Source(source) => OperatorRole::Source { table: source.table.clone() },
            OperatorKind::Sink(sink) => OperatorRole::Sink { table: sink.table.clone() },
            _ => OperatorRole::Operator,
        };
        if Feature::Site.is_built() && self.plan.has_withheld_errors(op.id) {
            metrics.withheld.get_or_init(|| WithheldMessages::new(&op.name));
        }

        if CLUSTER && let Some((_, changelog)) = op.kind.sampled() {
            let is_query = matches!(&op.kind, OperatorKind::Sink(sink) if sink.connector == SinkConnector::Stdout);
            let is_previewed = self.with.id.job.is_preview() && matches!(role, OperatorRole::Sink { .. });
            metrics.tap.attach(&op.schema, changelog, is_query || is_previewed);
            metrics.tap.withhold_columns(self.plan.list_withheld_columns(op.id));
            let mut image_sources = self.plan.operators.iter().filter(|op| op.kind.reads_images()).peekable();
            if image_sources.peek().is_some() && op.schema.fields.iter().any(|field| field.ty == DataType::Bytes) {
                // A table keeps its tier only if the coordinator is not at its site.
                metrics
                    .tap
                    .has_images(image_sources.all(|op| op.constraint.tier.is_none_or(|tier| tier == Tier::Cloud)));
            }
        }

        self.metered.push(LabelledMetrics { subtask, name: op.name.clone(), role, metrics: metrics.clone() });
        metrics
    }

    pub(super) fn outputs(
        &mut self,
        op: &'a PlanOperator,
        subtask: SubtaskId,
        subtasks: &mut Vec<SubtaskId>,
    ) -> Result<OperatorOutputs> {
        let metrics = self.meter(op, subtask);
        let mut outs = Vec::new();
        for (position, edge) in self.plan.edges.iter().enumerate().filter(|(_, edge)| edge.from == op.id) {
            let to = operator(self.plan, edge.to)?;
            let target = if self.plan.is_fused(edge) {
                OutputTarget::Node(Box::new(self.node(to, subtask.index, subtasks)?))
            } else {
                OutputTarget::Exchange(self.exchange(position, to, subtask)?)
            };
            outs.push(OutputEdge { output: edge.output, target, is_muted: self.transfer.rebuild.muted.contains(edge) });
        }
        Ok(OperatorOutputs { operator: op.id, outs, metrics, now_ms: (self.with.clock)() })
    }

    fn exchange(&mut self, position: usize, to: &PlanOperator, subtask: SubtaskId) -> Result<ExchangeOutput> {
        let mut channels = |targets| -> Result<Vec<OutputChannel<TaskControlMessage>>> {
            self.wiring.senders(self.with, self.plan, position, subtask.index, targets, &mut self.outlets)
        };
        let mut one = |target| Ok(ExchangeOutput::One(channels(target..target + 1)?.remove(0)));

        match &self.plan.edges[position].exchange {
            plan::ExchangeStrategy::Forward => one(subtask.index),
            plan::ExchangeStrategy::Gather => one(0),
            plan::ExchangeStrategy::Hash(_) if to.parallelism == 1 => one(0),
            plan::ExchangeStrategy::Hash(keys) => {
                let partitioner = KeyGroupPartitioner::new(keys.clone(), to.parallelism, self.plan.max_parallelism);
                Ok(ExchangeOutput::Hash(partitioner, channels(0..to.parallelism)?))
            }
            plan::ExchangeStrategy::Broadcast => Ok(ExchangeOutput::All(channels(0..to.parallelism)?)),
            plan::ExchangeStrategy::Rebalance => {
                let channels = channels(0..to.parallelism)?;
                Ok(ExchangeOutput::Rebalance { next: subtask.index as usize, channels })
            }
        }
    }
}
