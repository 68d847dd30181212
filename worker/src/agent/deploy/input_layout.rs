//! Describes a task's input channels: which are bounded, and which take their event time from the same sources.

use crate::agent::wiring::{operator, senders_of};
use crate::error::Result;
use crate::task::InputLayout;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{ExchangeStrategy, OperatorKind, Plan, PlanOperator};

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
        is_table_bounded: plan.inputs_of(op.id).all(|edge| timeless != Some(edge.input) || plan.is_bounded(edge.from)),
        leaders: leaders.collect(),
        siblings,
    })
}

fn list_time_sources(plan: &Plan, id: OperatorId) -> Vec<TimeSource> {
    let mut reached = vec![TimeSource { id, is_whole: false }];
    let mut sources = Vec::new();
    for op in plan.operators.iter().rev() {
        let Some(is_whole) = reached.iter().filter(|known| known.id == op.id).map(|known| known.is_whole).max() else {
            continue;
        };
        if matches!(&op.kind, OperatorKind::Source(source) if !source.connector.is_bounded()) {
            sources.push(TimeSource { id: op.id, is_whole: is_whole || op.parallelism == 1 });
        }

        for edge in plan.inputs_of(op.id).filter(|edge| op.kind.shared_input() != Some(edge.input)) {
            reached
                .push(TimeSource { id: edge.from, is_whole: is_whole || edge.exchange != ExchangeStrategy::Forward });
        }
    }
    sources
}
