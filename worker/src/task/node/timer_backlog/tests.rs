//! Tests what a task sends while a process table function has a backlog.

use crate::exchange::{GateInput, InputGate, OutputChannel, create_input_gate};
use crate::frame::{CheckpointBarrier, StreamElement};
use crate::metrics::OperatorMetrics;
use crate::operator::StreamOperator;
use crate::operator::process::ProcessOperator;
use crate::operator::process::tests::{create_operator, create_rows};
use crate::operator::testing::{OperatorTestEnv, restart};
use crate::state::{MemoryStore, StateStoreKind};
use crate::task::{
    ExchangeOutput, InputGateTask, InputLayout, OperatorOrSink, OperatorOutputs, OutputEdge, OutputTarget, SteppedTask,
    TaskControlMessage, TaskNode,
};
use ef_proto::ids::{Epoch, OperatorId, SubtaskId};
use ef_proto::plan::EdgeOutput;
use std::time::Duration;

/// Without memory, the operator runs one key per chunk.
const MEMORY_SHARE: usize = 0;
const THREE_KEYS: &[(i64, i64)] = &[(1, 2), (2, 4), (3, 6)];
const BARRIER: CheckpointBarrier = CheckpointBarrier { epoch: Epoch(1), completed: Epoch(0), generation: 0 };

fn create_node(operator: ProcessOperator, downstream: &InputGate<TaskControlMessage>) -> TaskNode {
    let target = OutputTarget::Exchange(ExchangeOutput::One(OutputChannel::Local(downstream.sender(0))));
    let edges = vec![OutputEdge { is_muted: false, drops_repeats: false, output: EdgeOutput::Main, target }];
    let outputs = OperatorOutputs { operator: OperatorId(1), edges, metrics: OperatorMetrics::new(), now_ms: 0 };
    let subtask = SubtaskId { operator: OperatorId(1), index: 0 };
    let store = Box::new(MemoryStore::new(String::new(), 0..128));

    let body = OperatorOrSink::Operator(Box::new(operator));
    let mut node = TaskNode::new(subtask, "count_rows".into(), body, store, outputs, MEMORY_SHARE);
    node.fire_timers_in_chunks(true);
    node
}

/// Runs a task until it has nothing to do, and describes the frames that it has sent.
fn run_task(operator: ProcessOperator, frames: Vec<StreamElement>) -> String {
    let downstream = create_input_gate::<TaskControlMessage>(1, 1 << 20);
    let gate = create_input_gate::<TaskControlMessage>(1, 1 << 20);
    let sender = gate.sender(0);
    for frame in frames {
        if let StreamElement::Barrier(barrier) = &frame {
            sender.send_control(TaskControlMessage::Trigger(barrier.epoch, 0));
        }
        assert!(sender.send(frame).is_ok());
    }

    let (events, _task_events) = tokio::sync::mpsc::channel(16);
    let layout = InputLayout { inputs: vec![0], ..Default::default() };
    let mut task = InputGateTask::new(create_node(operator, &downstream), gate, layout, events);
    assert!(task.start(0).is_ok());
    for _ in 0..20 {
        let input = task.receive(Duration::ZERO, &|_| false);
        assert!(task.step(input, 0).is_ok());
    }

    let mut sent: Vec<String> = Vec::new();
    while let GateInput::Frame(_, frame) = downstream.receive(&|_| false, Duration::ZERO) {
        sent.push(match frame {
            StreamElement::Data(_) => "row".into(),
            StreamElement::Watermark(watermark) => watermark.to_string(),
            StreamElement::Settled(_) => "settled".into(),
            StreamElement::Idle(_) => "idle".into(),
            StreamElement::Barrier(_) => "barrier".into(),
            StreamElement::End => "end".into(),
        });
    }
    sent.join(" ")
}

/// Makes three keys due with one watermark, and then sends `frames`.
fn run_after_watermark(frames: &[StreamElement]) -> String {
    let first = [StreamElement::Data(create_rows(THREE_KEYS)), StreamElement::Watermark(8)];
    run_task(create_operator(), [first.as_slice(), frames].concat())
}

#[test]
fn barrier_interrupts_the_keys_of_one_watermark() {
    let frames = [StreamElement::Settled(8), StreamElement::Barrier(BARRIER)];
    assert_eq!(run_after_watermark(&frames), "row 3 barrier row 5 row 8 settled");
}

#[test]
fn input_is_read_only_to_reach_a_barrier() {
    let late_and_timely = StreamElement::Data(create_rows(&[(4, 7), (5, 9)]));
    let frames = [late_and_timely, StreamElement::Watermark(10), StreamElement::Barrier(BARRIER)];
    assert_eq!(run_after_watermark(&frames), "row 3 barrier row 5 row 8 row 10");

    let frames = [StreamElement::Watermark(9), StreamElement::Watermark(10)];
    assert_eq!(run_after_watermark(&frames), "row 3 row 5 row 8 9 10");
}

#[test]
fn idle_status_waits_for_the_backlog() {
    let frames = [StreamElement::Idle(None), StreamElement::Barrier(BARRIER)];
    assert_eq!(run_after_watermark(&frames), "row 3 row 5 row 8 idle barrier");
}

fn create_operator_with_rows(keys_and_times: &[(i64, i64)]) -> ProcessOperator {
    let mut env = OperatorTestEnv::new(StateStoreKind::Memory);
    let mut operator = create_operator();
    operator.set_memory_share(MEMORY_SHARE);
    operator.on_batch(0, create_rows(keys_and_times), &mut env.scope()).unwrap();
    operator
}

#[test]
fn function_waits_for_the_backlog_of_a_fused_one() {
    let downstream = create_input_gate::<TaskControlMessage>(1, 1 << 20);
    let second = create_node(create_operator_with_rows(&[(1, 0), (2, 1), (3, 2)]), &downstream);
    let mut first = create_node(create_operator_with_rows(THREE_KEYS), &downstream);
    // The function cannot read its own results, so only watermarks pass.
    let target = OutputTarget::Node(Box::new(second));
    first.outputs.edges = vec![OutputEdge { is_muted: true, drops_repeats: false, output: EdgeOutput::Main, target }];

    assert!(first.on_watermark(8, 0).is_ok());
    for expected in [3, 3, 5, 8] {
        assert!(first.visit_subtree(&mut |node| node.resume_timer_backlog(0)).is_ok());
        assert_eq!(first.input_watermark(), expected);
    }
    assert!(!first.has_timer_backlog());
}

#[test]
fn restored_backlog_needs_no_input_and_its_watermark_never_falls() {
    for (frames, expected) in [(vec![], "row 5 row 8"), (vec![StreamElement::Watermark(1)], "row 5 row 8 8")] {
        let mut env = OperatorTestEnv::new(StateStoreKind::Memory);
        let mut killed = create_operator();
        killed.set_memory_share(MEMORY_SHARE);
        killed.on_batch(0, create_rows(THREE_KEYS), &mut env.scope()).unwrap();
        killed.on_watermark(7, &mut env.scope()).unwrap();

        let mut restored = create_operator();
        restart(&mut killed, &mut restored, &mut env);
        let watermark = killed.time_status().watermark_to_store;
        assert!(watermark.is_some());
        restored.restore_time(crate::operator::RestoredTime { watermark, clock_ms: None });
        assert_eq!(run_task(restored, frames), expected);
    }
}
