//! Describes a task's input channels, so that the task knows which of them to wait for.
//!
//! Suppose that a source feeds a join both directly and through an aggregate, and resumes after being idle. The direct
//! channel may become active first, and its watermark would make the aggregate's rows late. So the task must know which
//! channels resume together.
//!
//! A channel's *time sources* are the unbounded sources whose watermarks reach it. A channel is a *leader* of another
//! if all its time sources feed that one too. *Siblings* are the channels from the subtasks of one operator.

use crate::agent::wiring::{find_operator, sending_subtask_range};
use crate::error::Result;
use crate::task::{InputLayout, TableEnd};
use crate::time::ChannelGroup;
use ef_proto::connector::SourceConnector;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{ExchangeStrategy, OperatorKind, Plan, PlanEdge, PlanOperator};
use std::ops::Range;

/// An unbounded source whose watermarks reach an operator.
#[derive(Clone, Copy, PartialEq)]
struct TimeSource {
    id: OperatorId,
    /// Whether each subtask of the operator gets the watermarks of all source subtasks, as after a shuffle. Otherwise
    /// it gets only those of the subtask with its own index.
    covers_all_subtasks: bool,
}

/// The upstream subtask that sends on an input channel.
struct ChannelSender {
    subtask_index: u32,
    time_sources: Vec<TimeSource>,
}

impl ChannelSender {
    /// Whether `leader` has time sources, and all of them feed this sender too.
    fn has_all_time_sources_of(&self, leader: &ChannelSender) -> bool {
        !leader.time_sources.is_empty()
            && leader.time_sources.iter().all(|required| self.is_fed_by(required, leader.subtask_index))
    }

    /// Whether this sender gets the watermarks of all those subtasks of `required` that feed subtask `leader_index`.
    fn is_fed_by(&self, required: &TimeSource, leader_index: u32) -> bool {
        let needs_only_own_index = !required.covers_all_subtasks && self.subtask_index == leader_index;
        self.time_sources
            .iter()
            .any(|source| source.id == required.id && (source.covers_all_subtasks || needs_only_own_index))
    }

    /// Whether all time sources of this sender feed the group, and it follows all subtasks of at least one.
    fn is_leader_of_group(&self, group_sources: &[TimeSource]) -> bool {
        self.time_sources.iter().any(|source| source.covers_all_subtasks)
            && self.time_sources.iter().all(|source| group_sources.iter().any(|other| other.id == source.id))
    }
}

/// Describes the channels of subtask `index` of `op`. `inputs` has the operator input that each channel feeds.
pub(super) fn describe_inputs(plan: &Plan, op: &PlanOperator, index: u32, inputs: Vec<usize>) -> Result<InputLayout> {
    // The small table of a broadcast join does not contribute to the task's watermark.
    let table_input = op.kind.shared_input();

    let mut senders = Vec::new();
    let mut siblings = Vec::new();
    for edge in plan.inputs_of(op.id) {
        let sources = if table_input == Some(edge.input) { Vec::new() } else { list_time_sources(plan, edge.from) };
        let first_channel = senders.len();
        for subtask_index in sending_subtask_range(edge, find_operator(plan, edge.from)?, index) {
            senders.push(ChannelSender { subtask_index, time_sources: sources.clone() });
        }
        // Each channel of this edge gets the range of all of them.
        let edge_channels = first_channel..senders.len();
        for _ in edge_channels.clone() {
            siblings.push(edge_channels.clone());
        }
    }

    Ok(InputLayout {
        inputs,
        broadcast_input: table_input,
        waits_for_first_frames: plan.is_bounded(op.id),
        table_end: choose_broadcast_table_end(plan, op),
        leaders: (0..senders.len()).map(|channel| list_leader_channels(&senders, channel)).collect(),
        groups: list_channel_groups(&senders, &siblings),
        siblings,
    })
}

/// The other channels whose time sources all feed the channel `follower` too. When one of these leaders resumes after
/// being idle, the follower is about to resume as well, so the watermark must wait for it.
fn list_leader_channels(senders: &[ChannelSender], follower: usize) -> Vec<usize> {
    (0..senders.len())
        .filter(|&leader| leader != follower && senders[follower].has_all_time_sources_of(&senders[leader]))
        .collect()
}

/// Finds the siblings that have a leader only as a group: each is fed by one subtask of a source, while the leader is
/// fed by all. When the leader resumes, some member will too, but it is unknown which.
fn list_channel_groups(senders: &[ChannelSender], siblings: &[Range<usize>]) -> Vec<ChannelGroup> {
    let mut groups = Vec::new();
    for (channel, members) in siblings.iter().enumerate() {
        let is_first_of_several = members.start == channel && members.len() > 1;
        if !is_first_of_several {
            continue;
        }

        let sources = &senders[channel].time_sources;
        let leaders: Vec<usize> = (0..senders.len())
            .filter(|other| !members.contains(other) && senders[*other].is_leader_of_group(sources))
            .collect();
        if !leaders.is_empty() && sources.iter().any(|source| !source.covers_all_subtasks) {
            groups.push(ChannelGroup { members: members.clone(), leaders });
        }
    }
    groups
}

/// Whether the edge carries the table of a broadcast join into that join.
pub(super) fn is_broadcast_table_edge(plan: &Plan, edge: &PlanEdge) -> bool {
    plan.operator(edge.to).is_some_and(|receiver| receiver.kind.shared_input() == Some(edge.input))
}

/// Decides how the join's task detects that it has read its whole broadcast table: by silence if the table is
/// unbounded, and otherwise by its end. Blocking the stream could also block a table with a shared source.
fn choose_broadcast_table_end(plan: &Plan, join: &PlanOperator) -> TableEnd {
    let table_side = list_table_senders(plan, join);
    if !table_side.iter().all(|id| plan.is_bounded(*id)) {
        return TableEnd::Silence;
    }

    if can_other_consumer_block_table(plan, table_side) { TableEnd::BoundedWithSharedSource } else { TableEnd::Bounded }
}

/// Decides the same for an unbounded table whose source sends a barrier once it has read the existing rows.
pub(super) fn choose_loading_table_end(plan: &Plan, join: &PlanOperator) -> TableEnd {
    let table_side = list_table_senders(plan, join);
    if can_other_consumer_block_table(plan, table_side) { TableEnd::BarrierWithSharedSource } else { TableEnd::Barrier }
}

fn list_table_senders(plan: &Plan, join: &PlanOperator) -> Vec<OperatorId> {
    plan.inputs_of(join.id).filter(|edge| is_broadcast_table_edge(plan, edge)).map(|edge| edge.from).collect()
}

fn add_upstream_operators(plan: &Plan, table_side: &mut Vec<OperatorId>) {
    // The operators are in topological order, so one backward pass suffices.
    for op in plan.operators.iter().rev() {
        if table_side.contains(&op.id) {
            table_side.extend(plan.inputs_of(op.id).map(|edge| edge.from));
        }
    }
}

fn can_other_consumer_block_table(plan: &Plan, mut table_side: Vec<OperatorId>) -> bool {
    add_upstream_operators(plan, &mut table_side);

    // Look for another consumer of these operators that could backpressure them while the join waits. One that reads
    // only from them, such as a sink for bad rows, cannot, but its own consumers must be checked in turn.
    for op in &plan.operators {
        let is_consumer =
            plan.inputs_of(op.id).any(|edge| table_side.contains(&edge.from) && !is_broadcast_table_edge(plan, edge));
        if !is_consumer {
            continue;
        }

        let waits_for_a_table = op.kind.shared_input().is_some() && !table_side.contains(&op.id);
        let has_other_input = plan.inputs_of(op.id).any(|edge| !table_side.contains(&edge.from));
        if waits_for_a_table || has_other_input {
            return true;
        }
        table_side.push(op.id);
    }
    false
}

/// Walks upstream from an operator, and collects the unbounded sources whose watermarks reach it.
fn list_time_sources(plan: &Plan, id: OperatorId) -> Vec<TimeSource> {
    // The operators that feed `id`, and those of them with a shuffle on at least one path to it.
    let mut upstream = vec![id];
    let mut upstream_of_shuffle: Vec<OperatorId> = Vec::new();
    let mut sources = Vec::new();

    for op in plan.operators.iter().rev() {
        if !upstream.contains(&op.id) {
            continue;
        }

        let is_shuffled = upstream_of_shuffle.contains(&op.id);
        for &id in list_watermark_origins(op) {
            sources.push(TimeSource { id, covers_all_subtasks: is_shuffled || op.parallelism == 1 });
        }

        let table_input = op.kind.shared_input();
        for edge in plan.inputs_of(op.id).filter(|edge| table_input != Some(edge.input)) {
            upstream.push(edge.from);
            if is_shuffled || edge.exchange != ExchangeStrategy::Forward {
                upstream_of_shuffle.push(edge.from);
            }
        }
    }
    sources
}

/// The unbounded sources whose watermarks enter the plan at this operator.
fn list_watermark_origins(op: &PlanOperator) -> &[OperatorId] {
    let OperatorKind::Source(source) = &op.kind else { return &[] };
    if source.connector.is_bounded() {
        return &[];
    }

    match &source.connector {
        // A bridge receives rows from edge sites, and carries the watermarks of the original sources there.
        SourceConnector::Bridge(bridge) if !bridge.time_sources.is_empty() => bridge.time_sources.as_slice(),
        _ => std::slice::from_ref(&op.id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::testing;
    use ef_proto::connector::SinkConnector;
    use ef_proto::plan::TemporalJoin;

    const TABLE: u64 = 1;
    const STREAM: u64 = 2;
    const JOIN: u64 = 3;
    const SINK: u64 = 4;

    /// Finds the end of a bounded table in a job that has these edges besides the one from the table to the join.
    fn find_end(edges: &[(u64, u64)]) -> TableEnd {
        let mut plan = testing::plan(SinkConnector::Blackhole);
        let stream = plan.operators[0].kind.clone();
        let sink = plan.operators[1].kind.clone();
        let mut table = stream.clone();
        let OperatorKind::Source(source) = &mut table else { panic!("a source") };
        let SourceConnector::Datagen(options) = &mut source.connector else { panic!("a generator") };
        options.number_of_rows = Some(1);
        let join = OperatorKind::TemporalJoin(TemporalJoin {
            outer: false,
            keys: vec![],
            left_time: 0,
            right_time: 0,
            filter: None,
            ttl_ms: None,
            shared: Some(vec![]),
            copied: false,
        });

        plan.operators = [(TABLE, table), (STREAM, stream), (JOIN, join), (SINK, sink)]
            .map(|(id, kind)| PlanOperator { id: OperatorId(id), kind, ..plan.operators[0].clone() })
            .to_vec();
        plan.edges = (edges.iter().map(|(from, to)| (*from, *to, 0)).chain([(TABLE, JOIN, 1)]))
            .map(|(from, to, input)| PlanEdge {
                from: OperatorId(from),
                to: OperatorId(to),
                input,
                ..plan.edges[0].clone()
            })
            .collect();
        choose_broadcast_table_end(&plan, &plan.operators[2])
    }

    #[test]
    fn stream_is_buffered_only_if_the_join_may_block_its_table() {
        assert_eq!(find_end(&[(STREAM, JOIN), (JOIN, SINK)]), TableEnd::Bounded);
        assert_eq!(find_end(&[(STREAM, JOIN), (TABLE, SINK)]), TableEnd::Bounded);

        assert_eq!(find_end(&[(TABLE, JOIN), (JOIN, SINK)]), TableEnd::BoundedWithSharedSource);
        assert_eq!(find_end(&[(STREAM, JOIN), (JOIN, SINK), (TABLE, SINK)]), TableEnd::BoundedWithSharedSource);
        assert_eq!(find_end(&[(STREAM, JOIN), (STREAM, SINK), (TABLE, SINK)]), TableEnd::BoundedWithSharedSource);
    }
}
