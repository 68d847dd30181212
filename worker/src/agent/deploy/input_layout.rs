//! Describes a task's input channels: which are bounded, and which take their event time from the same sources.

use crate::agent::wiring::{operator, senders_of};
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
    /// Whether each subtask of the operator follows all subtasks of the source, and not only the one with its index.
    is_whole: bool,
}

/// `inputs` has the input that each channel of subtask `index` feeds.
pub(super) fn describe_inputs(plan: &Plan, op: &PlanOperator, index: u32, inputs: Vec<usize>) -> Result<InputLayout> {
    // The small table of a broadcast join does not contribute to the task's watermark.
    let timeless = op.kind.shared_input();

    let mut channels = Vec::new();
    let mut siblings = Vec::new();
    for edge in plan.inputs_of(op.id) {
        let sources = if timeless == Some(edge.input) { Vec::new() } else { list_time_sources(plan, edge.from) };
        channels.extend(senders_of(edge, operator(plan, edge.from)?, index).map(|sender| (sender, sources.clone())));
        siblings.resize(channels.len(), siblings.len()..channels.len());
    }

    let follows = |follower: usize, leader: usize| {
        let is_same_index = channels[follower].0 == channels[leader].0;
        let feeds_follower = |source: &TimeSource| {
            channels[follower]
                .1
                .iter()
                .any(|own| own.id == source.id && (own.is_whole || !source.is_whole && is_same_index))
        };
        follower != leader && !channels[leader].1.is_empty() && channels[leader].1.iter().all(feeds_follower)
    };
    let leaders =
        (0..channels.len()).map(|follower| (0..channels.len()).filter(|leader| follows(follower, *leader)).collect());

    Ok(InputLayout {
        inputs,
        timeless,
        waits: plan.is_bounded(op.id),
        table_end: find_table_end(plan, op),
        leaders: leaders.collect(),
        groups: list_groups(&channels, &siblings),
        siblings,
    })
}

/// `channels` has the index and the sources of each sender.
fn list_groups(channels: &[(u32, Vec<TimeSource>)], siblings: &[Range<usize>]) -> Vec<ChannelGroup> {
    let mut groups = Vec::new();
    for (first, members) in
        siblings.iter().enumerate().filter(|(first, members)| members.start == *first && members.len() > 1)
    {
        let sources = &channels[first].1;
        let feeds_group = |other: &TimeSource| sources.iter().any(|source| source.id == other.id);
        let is_leader = |channel: &usize| {
            let others = &channels[*channel].1;
            !members.contains(channel) && others.iter().any(|other| other.is_whole) && others.iter().all(feeds_group)
        };

        let leaders: Vec<usize> = (0..channels.len()).filter(is_leader).collect();
        if !leaders.is_empty() && sources.iter().any(|source| !source.is_whole) {
            groups.push(ChannelGroup { members: members.clone(), leaders });
        }
    }
    groups
}

fn find_table_end(plan: &Plan, join: &PlanOperator) -> TableEnd {
    let is_table =
        |edge: &PlanEdge| plan.operator(edge.to).is_some_and(|to| to.kind.shared_input() == Some(edge.input));
    let mut upstream: Vec<OperatorId> =
        plan.inputs_of(join.id).filter(|edge| is_table(edge)).map(|edge| edge.from).collect();
    if !upstream.iter().all(|id| plan.is_bounded(*id)) {
        return TableEnd::Silence;
    }

    for op in plan.operators.iter().rev() {
        if upstream.contains(&op.id) {
            upstream.extend(plan.inputs_of(op.id).map(|edge| edge.from));
        }
    }

    // An operator that reads only from the table's sources, such as a sink for its bad rows, never waits for the join.
    for op in &plan.operators {
        if !plan.inputs_of(op.id).any(|edge| upstream.contains(&edge.from) && !is_table(edge)) {
            continue;
        }
        if op.kind.shared_input().is_some() && !upstream.contains(&op.id)
            || plan.inputs_of(op.id).any(|edge| !upstream.contains(&edge.from))
        {
            return TableEnd::SharedEnd;
        }
        upstream.push(op.id);
    }
    TableEnd::End
}

fn list_time_sources(plan: &Plan, id: OperatorId) -> Vec<TimeSource> {
    let mut reached = vec![TimeSource { id, is_whole: false }];
    let mut sources = Vec::new();
    for op in plan.operators.iter().rev() {
        let Some(is_whole) = reached.iter().filter(|known| known.id == op.id).map(|known| known.is_whole).max() else {
            continue;
        };
        if let OperatorKind::Source(source) = &op.kind
            && !source.connector.is_bounded()
        {
            let ids = match &source.connector {
                SourceConnector::Bridge(bridge) if !bridge.time_sources.is_empty() => bridge.time_sources.as_slice(),
                _ => std::slice::from_ref(&op.id),
            };
            sources.extend(ids.iter().map(|id| TimeSource { id: *id, is_whole: is_whole || op.parallelism == 1 }));
        }

        for edge in plan.inputs_of(op.id).filter(|edge| op.kind.shared_input() != Some(edge.input)) {
            reached
                .push(TimeSource { id: edge.from, is_whole: is_whole || edge.exchange != ExchangeStrategy::Forward });
        }
    }
    sources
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
        find_table_end(&plan, &plan.operators[2])
    }

    #[test]
    fn stream_is_buffered_only_if_the_join_may_block_its_table() {
        assert_eq!(find_end(&[(STREAM, JOIN), (JOIN, SINK)]), TableEnd::End);
        assert_eq!(find_end(&[(STREAM, JOIN), (TABLE, SINK)]), TableEnd::End);

        assert_eq!(find_end(&[(TABLE, JOIN), (JOIN, SINK)]), TableEnd::SharedEnd);
        assert_eq!(find_end(&[(STREAM, JOIN), (JOIN, SINK), (TABLE, SINK)]), TableEnd::SharedEnd);
        assert_eq!(find_end(&[(STREAM, JOIN), (STREAM, SINK), (TABLE, SINK)]), TableEnd::SharedEnd);
    }
}
