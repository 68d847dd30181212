//! Tests how rows, watermarks and barriers pass between a task's nodes.

use super::super::outputs::{ExchangeOutput, OutputEdge, OutputTarget};
use super::*;
use crate::exchange::{GateInput, OutputChannel, create_input_gate};
use crate::frame::CheckpointBarrier;
use crate::frame::StreamElement;
use crate::operator::TimeStatus;
use crate::state::MemoryStore;
use crate::state::StateStoreKind;
use crate::state::{StagedSnapshot, StoreVisitor};
use arrow_array::RecordBatchOptions;
use arrow_schema::Schema;
use ef_proto::ids::OperatorId;
use std::sync::Mutex;
use std::time::Duration;

/// An operator that buffers its rows until a barrier, like a local aggregate.
struct BufferingOperator(Option<RecordBatch>);

impl StreamOperator for BufferingOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, _scope: &mut OperatorContext<'_>) -> Result<()> {
        self.0 = Some(batch);
        Ok(())
    }

    fn before_barrier(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.0.take().map_or(Ok(()), |batch| scope.out.emit(batch))
    }
}

#[test]
fn buffered_rows_are_emitted_before_idle_mark_and_end() {
    for ends in [false, true] {
        let gate = create_input_gate(1, 1 << 20);
        let target = OutputTarget::Exchange(ExchangeOutput::One(OutputChannel::Local(gate.sender(0))));
        let metrics = crate::metrics::OperatorMetrics::new();
        let outs = vec![OutputEdge { is_muted: false, drops_repeats: false, output: EdgeOutput::Main, target }];
        let outputs = OperatorOutputs { operator: OperatorId(1), edges: outs, metrics, now_ms: 0 };
        let subtask = SubtaskId { operator: OperatorId(1), index: 0 };
        let store = Box::new(MemoryStore::new(String::new(), 0..0));
        let body = OperatorOrSink::Operator(Box::new(BufferingOperator(None)));
        let mut node = TaskNode::new(subtask, "gathers".into(), body, store, outputs, 1 << 20);
        let one_row = RecordBatchOptions::new().with_row_count(Some(1));
        let batch = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), vec![], &one_row).expect("one row");
        assert!(node.on_batch(0, batch, 1).is_ok());
        assert!(if ends { node.on_all_inputs_ended(2) } else { node.on_idle(None, 2) }.is_ok());
        let next = || match gate.receive(&|_| false, Duration::ZERO) {
            GateInput::Frame(_, frame) => frame,
            other => panic!("{other:?}"),
        };
        assert!(matches!(next(), StreamElement::Data(batch) if batch.num_rows() == 1));
        match next() {
            StreamElement::End => assert!(ends),
            StreamElement::Idle(_) => assert!(!ends),
            other => panic!("{other:?}"),
        }
    }
}

/// An operator whose result for a batch arrives at a fixed time, like that of a slow lookup.
struct SlowOperator(Option<RecordBatch>);

const RESPONSE_MS: i64 = 9_000;

impl StreamOperator for SlowOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, _context: &mut OperatorContext<'_>) -> Result<()> {
        self.0 = Some(batch);
        Ok(())
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.0.take_if(|_| context.now_ms >= RESPONSE_MS).map_or(Ok(()), |batch| context.out.emit(batch))
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus { needs_clock_ticks: true, has_pending_results: self.0.is_some(), ..TimeStatus::default() }
    }
}

#[test]
fn output_is_active_while_rows_of_an_idle_input_are_pending() {
    for input_resumes in [false, true] {
        let gate = create_input_gate(1, 1 << 20);
        let target = OutputTarget::Exchange(ExchangeOutput::One(OutputChannel::Local(gate.sender(0))));
        let edges = vec![OutputEdge { is_muted: false, drops_repeats: false, output: EdgeOutput::Main, target }];
        let outputs = OperatorOutputs { operator: OperatorId(1), edges, metrics: OperatorMetrics::new(), now_ms: 0 };
        let subtask = SubtaskId { operator: OperatorId(1), index: 0 };
        let store = Box::new(MemoryStore::new(String::new(), 0..0));
        let body = OperatorOrSink::Operator(Box::new(SlowOperator(None)));
        let mut node = TaskNode::new(subtask, "lookup".into(), body, store, outputs, 1 << 20);
        let one_row = RecordBatchOptions::new().with_row_count(Some(1));
        let batch = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), vec![], &one_row).expect("one row");
        let receive_frames = || -> Vec<StreamElement> {
            let receive = || match gate.receive(&|_| false, Duration::ZERO) {
                GateInput::Frame(_, frame) => Some(frame),
                _ => None,
            };
            std::iter::from_fn(receive).collect()
        };

        assert!(node.on_watermark(50, 0).is_ok());
        assert!(node.on_idle(Some(1_000), 1_000).is_ok());
        assert!(matches!(receive_frames()[..], [.., StreamElement::Idle(Some(1_000))]));

        assert!(node.on_batch(0, batch, 3_000).is_ok());
        assert!(node.on_clock(RESPONSE_MS - 1).is_ok());
        assert!(matches!(receive_frames()[..], [StreamElement::Watermark(50)]));

        if input_resumes {
            assert!(node.announce_upcoming_rows().is_ok());
        }
        assert!(node.on_clock(RESPONSE_MS).is_ok());
        match &receive_frames()[..] {
            [StreamElement::Data(_), StreamElement::Idle(Some(9_000))] => assert!(!input_resumes),
            [.., StreamElement::Data(_)] => assert!(input_resumes),
            frames => panic!("{frames:?}"),
        }
    }
}

/// A store that records the calls that it receives.
struct RecordingStore(MemoryStore, Arc<Mutex<Vec<String>>>);

impl RecordingStore {
    fn record(&self, what: String) {
        self.1.lock().expect("no panic").push(what);
    }
}

impl KeyedStateStore for RecordingStore {
    fn kind(&self) -> StateStoreKind {
        self.0.kind()
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.0.put(key, value)
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.0.delete(key)
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        self.0.delete_range(from, to)
    }

    fn get_many(&mut self, keys: &[&[u8]], each: &mut dyn FnMut(usize, Option<&[u8]>) -> Result<()>) -> Result<()> {
        self.0.get_many(keys, each)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: StoreVisitor<'_>) -> Result<()> {
        self.0.scan(from, to, visit)
    }

    fn snapshot(&mut self) -> Result<StagedSnapshot> {
        let staged = self.0.snapshot()?;
        self.record(format!("snapshot {}", staged.sequence));
        Ok(staged)
    }

    fn confirm_snapshot(&mut self, sequence: u64) {
        self.record(format!("confirm {sequence}"));
    }
}

struct Keyed;

impl StreamOperator for Keyed {
    fn on_batch(&mut self, _input: usize, _batch: RecordBatch, _scope: &mut OperatorContext<'_>) -> Result<()> {
        Ok(())
    }
}

/// A barrier must first confirm the previous checkpoint to the store. Otherwise the snapshot would reuse files of an
/// older checkpoint that is no longer retained.
#[test]
fn barrier_confirms_previous_checkpoint_before_snapshot() {
    let metrics = crate::metrics::OperatorMetrics::new();
    let outputs = OperatorOutputs { operator: OperatorId(1), edges: vec![], metrics, now_ms: 0 };
    let subtask = SubtaskId { operator: OperatorId(1), index: 0 };
    let said = Arc::new(Mutex::new(Vec::new()));
    let store = Box::new(RecordingStore(MemoryStore::new(String::new(), 0..0), said.clone()));
    let mut node =
        TaskNode::new(subtask, "keyed".into(), OperatorOrSink::Operator(Box::new(Keyed)), store, outputs, 1 << 20);
    node = node.with_keyed_state(true);
    let mut into = Vec::new();
    for (epoch, completed) in [(1, 0), (2, 1), (3, 1)] {
        let barrier = CheckpointBarrier { epoch: Epoch(epoch), completed: Epoch(completed), generation: 0 };
        assert!(node.on_barrier(barrier, 0, &mut into).is_ok());
    }
    assert!(node.on_checkpoint_complete(Epoch(1)).is_ok(), "late");
    assert!(node.on_checkpoint_complete(Epoch(3)).is_ok());
    let said = said.lock().expect("no panic");
    assert_eq!(*said, ["snapshot 1", "confirm 1", "snapshot 2", "snapshot 3", "confirm 3"]);
}

fn node(number: u64, operator: impl StreamOperator + 'static, target: Option<OutputTarget>) -> TaskNode {
    let metrics = crate::metrics::OperatorMetrics::new();
    let outs = target
        .into_iter()
        .map(|target| OutputEdge { is_muted: false, drops_repeats: false, output: EdgeOutput::Main, target })
        .collect();
    let operator_id = OperatorId(number);
    let subtask = SubtaskId { operator: operator_id, index: 0 };
    let store = Box::new(MemoryStore::new(String::new(), 0..0));
    let outputs = OperatorOutputs { operator: operator_id, edges: outs, metrics, now_ms: 0 };
    TaskNode::new(
        subtask,
        format!("node {number}"),
        OperatorOrSink::Operator(Box::new(operator)),
        store,
        outputs,
        1 << 20,
    )
}

fn one_row() -> RecordBatch {
    let one_row = RecordBatchOptions::new().with_row_count(Some(1));
    RecordBatch::try_new_with_options(Arc::new(Schema::empty()), vec![], &one_row).expect("one row")
}

/// An operator that forwards rows and adds its own context to every error.
struct ErrorWrappingOperator;

impl StreamOperator for ErrorWrappingOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        scope.out.emit(batch).map_err(|error| error.with_message(format!("window 7: {error}")))
    }
}

struct FailingOperator;

impl StreamOperator for FailingOperator {
    fn on_batch(&mut self, _input: usize, _batch: RecordBatch, _scope: &mut OperatorContext<'_>) -> Result<()> {
        Err(Error::invalid("in use"))
    }
}

#[test]
fn downstream_exit_reason_survives_upstream_error_wrapping() {
    let gate = create_input_gate::<TaskControlMessage>(1, 1 << 20);
    let target = OutputTarget::Exchange(ExchangeOutput::One(OutputChannel::Local(gate.sender(0))));
    drop(gate);
    let mut above = node(1, ErrorWrappingOperator, Some(target));
    assert!(matches!(above.on_batch(0, one_row(), 1), Err(TaskExit::Cancelled)), "the next task has left: no failure");
    let below = node(2, FailingOperator, None);
    let mut above = node(1, ErrorWrappingOperator, Some(OutputTarget::Node(Box::new(below))));
    match above.on_batch(0, one_row(), 1) {
        Err(TaskExit::Failed(operator, error)) => {
            assert_eq!((operator, error), (OperatorId(2), Error::invalid("in node 2: in use")));
        }
        other => panic!("{other:?}"),
    }
}

/// An operator that emits forever, simulating a window with a million keys.
struct Endless;

impl StreamOperator for Endless {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        loop {
            scope.out.emit(batch.clone())?;
        }
    }
}

#[test]
fn endless_call_ends_when_the_task_is_cancelled() {
    let gate = create_input_gate::<TaskControlMessage>(0, 1);
    let mut below = node(2, BufferingOperator(None), None);
    below.set_up_cancellation_and_memory_limit(&gate);
    let mut above = node(1, Endless, Some(OutputTarget::Node(Box::new(below))));
    above.set_up_cancellation_and_memory_limit(&gate);
    let control = gate.sender(0);
    let working = std::thread::spawn(move || above.on_batch(0, one_row(), 1));
    control.cancel(TaskControlMessage::Cancel);
    assert!(matches!(working.join().expect("no panic"), Err(TaskExit::Cancelled)));
}
