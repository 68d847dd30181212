//! Tests two exchanges over loopback: order and content, credit, all kinds of shutdown, and broken connections.

mod proxy;
#[path = "../../../connectors/src/codec/tests/random.rs"]
mod random;
mod shared_call;
mod tls;

use super::super::{GateInput, InputGate, RemoteInputChannel, SendError, create_input_gate};
use super::*;
use crate::codec::{BatchCompression, EncodedBatch, IpcBatchEncoder};
use crate::config::CHANNEL_CREDIT_BYTES;
use crate::error::{Error, ErrorCode, ErrorKind};
use crate::frame::{CheckpointBarrier, StreamElement};
use crate::testing::ReservedPort;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::ids::{Epoch, Incarnation, JobId, OperatorId, WorkerId};
use ef_proto::wire::generated::exchange as wire;
use ef_proto::wire::generated::exchange::exchange_client::ExchangeClient;
use ef_proto::wire::generated::exchange::frame::Body;
use proxy::BreakableProxy;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use random::random_batch;
use std::time::Duration;
use tokio::runtime::Runtime;

/// A timeout longer than any expected event takes.
const LONG: Duration = Duration::from_secs(20);

/// A timeout short enough for a test to wait for it.
const SHORT: Duration = Duration::from_millis(300);

/// Timeouts that do not expire in a passing test.
fn timing() -> ExchangeTimeouts {
    ExchangeTimeouts { keepalive_interval: LONG, keepalive_timeout: LONG, connect: LONG, deploy: LONG }
}

/// Short keepalive timeouts, for tests of unresponsive connections.
fn watchful() -> ExchangeTimeouts {
    ExchangeTimeouts { keepalive_interval: Duration::from_millis(200), keepalive_timeout: SHORT, ..timing() }
}

/// A test fixture with two workers' network endpoints, one that sends and one that receives.
struct WorkerPair {
    receiver: Arc<NetworkExchange>,
    sender: Arc<NetworkExchange>,
    // The tokio runtime is declared last, so that it is dropped after the network exchanges that run on it.
    runtime: Runtime,
}

fn exchange(runtime: &Runtime, listen: SocketAddr, timing: ExchangeTimeouts) -> Arc<NetworkExchange> {
    let _inside = runtime.enter();
    NetworkExchange::start_with(listen, timing, None).expect("a free port")
}

fn loopback() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn two() -> WorkerPair {
    two_with(timing())
}

fn two_with(timing: ExchangeTimeouts) -> WorkerPair {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let [receiver, sender] = [(); 2].map(|()| exchange(&runtime, loopback(), timing));
    WorkerPair { receiver, sender, runtime }
}

fn deployment(incarnation: u64) -> DeploymentId {
    DeploymentId { job: JobId("job".into()), region: 0, incarnation: Incarnation(incarnation) }
}

fn task(operator: u64) -> SubtaskId {
    SubtaskId { operator: OperatorId(operator), index: 0 }
}

fn numbers(rows: i64) -> RecordBatch {
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..rows));
    RecordBatch::try_from_iter([("x", column)]).expect("one column")
}

impl WorkerPair {
    /// Creates and registers an input gate with `channels` remote channels for each task.
    fn gates(
        &self,
        id: &DeploymentId,
        tasks: &[u64],
        channels: usize,
        schema: SchemaRef,
    ) -> (Vec<InputGate<()>>, GateRegistration) {
        let gates: Vec<InputGate<()>> =
            tasks.iter().map(|_| create_input_gate(channels, CHANNEL_CREDIT_BYTES)).collect();
        let incoming =
            Some(RemoteInputChannel { schema, worker: WorkerId("w1".into()), from: "Source(t)/0 on worker w1".into() });
        let inbound = tasks.iter().zip(&gates).map(|(operator, gate)| {
            (task(*operator), InboundGate { inlet: gate.inlet(), channels: vec![incoming.clone(); channels] })
        });
        let registration = self.receiver.register_gates(id, inbound.collect()).expect("a new incarnation");
        (gates, registration)
    }

    fn gate(&self) -> (InputGate<()>, GateRegistration) {
        let (mut gates, registration) = self.gates(&deployment(1), &[1], 1, numbers(1).schema());
        (gates.remove(0), registration)
    }

    fn dial(
        &self,
        id: &DeploymentId,
        to: SubtaskId,
        channel: usize,
        address: SocketAddr,
        encoder: IpcBatchEncoder,
    ) -> RemoteSender {
        let name = format!("Sink(t)/{} on worker w2", to.index);
        let dial = RemoteChannelTarget { deployment: id.clone(), to, channel, address: address.to_string(), name };
        self.sender.open_channel(dial, Arc::new(Mutex::new(encoder)))
    }

    fn remote(&self) -> RemoteSender {
        self.remote_by(self.receiver.local_addr())
    }

    fn remote_by(&self, address: SocketAddr) -> RemoteSender {
        self.dial(&deployment(1), task(1), 0, address, encoder())
    }
}

fn encoder() -> IpcBatchEncoder {
    IpcBatchEncoder::new(numbers(1).schema(), BatchCompression::None).expect("an integer")
}

fn next(gate: &InputGate<()>) -> GateInput<()> {
    gate.receive(&|_| false, LONG)
}

/// Returns the row count of the next batch. Panics on any other input.
fn rows(gate: &InputGate<()>) -> usize {
    match next(gate) {
        GateInput::Frame(_, StreamElement::Data(batch)) => batch.num_rows(),
        other => panic!("{other:?}"),
    }
}

/// Sends until sending fails, and returns the error.
fn send_on(remote: &RemoteSender) -> SendError {
    loop {
        if let Err(error) = remote.send(StreamElement::Data(numbers(100_000))) {
            return error;
        }
    }
}

fn reason(error: SendError) -> String {
    match error {
        SendError::Failed(Error {
            code: ErrorCode::Unavailable,
            message,
            kind: Some(ErrorKind::BrokenChannel),
            ..
        }) => message,
        other => panic!("{other:?}"),
    }
}

fn failure(gate: &InputGate<()>) -> String {
    match next(gate) {
        GateInput::Failed(Error {
            code: ErrorCode::Unavailable,
            message,
            kind: Some(ErrorKind::BrokenChannel),
            ..
        }) => message,
        other => panic!("{other:?}"),
    }
}

fn barrier(i: usize) -> CheckpointBarrier {
    CheckpointBarrier { epoch: Epoch(i as u64 + 1), completed: Epoch(i as u64), generation: i as u32 }
}

#[test]
fn frames_arrive_in_order_with_equal_content() {
    for (seed, compression) in [(1, BatchCompression::None), (2, BatchCompression::Lz4), (3, BatchCompression::Zstd)] {
        let two = two();
        let rng = &mut SmallRng::seed_from_u64(seed);
        let first = random_batch(100, rng);
        let batches: Vec<RecordBatch> = (0..30).map(|i| first.slice(i, 2 * i)).chain([first.clone()]).collect();
        let (gates, _registration) = two.gates(&deployment(1), &[1], 1, first.schema());
        let encoder = IpcBatchEncoder::new(first.schema(), compression).expect("SQL types");
        let remote = two.dial(&deployment(1), task(1), 0, two.receiver.local_addr(), encoder);
        let sent = batches.clone();
        let sending = std::thread::spawn(move || {
            for (i, batch) in sent.into_iter().enumerate() {
                remote.send(StreamElement::Data(batch))?;
                remote.send(StreamElement::Barrier(barrier(i)))?;
            }
            remote.send(StreamElement::Watermark(-5))?;
            remote.send(StreamElement::Barrier(barrier(99)))?;
            remote.send(StreamElement::Settled(-5))?;
            remote.send(StreamElement::Idle(Some(7)))?;
            remote.send(StreamElement::End)?;
            Ok::<_, SendError>(remote)
        });
        for (i, batch) in batches.iter().enumerate() {
            assert!(matches!(next(&gates[0]), GateInput::Frame(0, StreamElement::Data(read)) if read == *batch));
            assert!(
                matches!(next(&gates[0]), GateInput::Frame(0, StreamElement::Barrier(found)) if found == barrier(i))
            );
        }
        assert!(matches!(next(&gates[0]), GateInput::Frame(0, StreamElement::Watermark(-5))));
        assert!(matches!(next(&gates[0]), GateInput::Frame(0, StreamElement::Barrier(_))));
        assert!(matches!(next(&gates[0]), GateInput::Frame(0, StreamElement::Settled(-5))));
        assert!(matches!(next(&gates[0]), GateInput::Frame(0, StreamElement::Idle(Some(7)))));
        assert!(matches!(next(&gates[0]), GateInput::Frame(0, StreamElement::End)));
        sending.join().expect("no panic").expect("all sent");
    }
}

#[test]
fn channel_that_is_not_read_stalls_no_other_on_the_same_connection() {
    let two = two();
    let (gates, _registration) = two.gates(&deployment(1), &[1, 2], 1, numbers(1).schema());
    let dial = |operator| two.dial(&deployment(1), task(operator), 0, two.receiver.local_addr(), encoder());
    let (slow, quick) = (dial(1), dial(2));
    let stuck = slow.send_queue();
    let flooding = std::thread::spawn(move || send_on(&slow));
    // Send more data than the connection's HTTP/2 flow-control window holds.
    let batches = (2 * CONNECTION_WINDOW_BYTES as usize / 800_000) + 10;
    let sending = std::thread::spawn(move || {
        (0..batches).try_for_each(|_| quick.send(StreamElement::Data(numbers(100_000))))?;
        quick.send(StreamElement::End)
    });
    for _ in 0..batches {
        assert_eq!(rows(&gates[1]), 100_000);
    }
    sending.join().expect("no panic").expect("all sent");
    assert!(stuck.bytes_in_flight() <= CHANNEL_CREDIT_BYTES as u64);
    drop(gates);
    assert_eq!(flooding.join().expect("no panic"), SendError::Closed);
}

#[test]
fn what_is_in_flight_never_exceeds_the_credit() {
    let two = two();
    let (gate, _registration) = two.gate();
    let remote = two.remote();
    let outlet = remote.send_queue();
    let sizes = [50_000, 400_000, 100, 200_000, 1_000_000, 7];
    let sending = std::thread::spawn(move || {
        for rows in sizes.iter().cycle().take(60) {
            remote.send(StreamElement::Data(numbers(*rows)))?;
        }
        remote.send(StreamElement::End)
    });
    let mut read = 0;
    loop {
        // The bytes in flight must stay within the flow-control credit, unless a single larger frame (8 MB) is in flight alone.
        let in_flight = outlet.bytes_in_flight();
        assert!(in_flight <= CHANNEL_CREDIT_BYTES as u64 || in_flight >= 8_000_000);
        assert!(in_flight < 8_000_000 + 1_000);
        match next(&gate) {
            GateInput::Frame(_, StreamElement::Data(batch)) => read += batch.num_rows(),
            GateInput::Frame(_, StreamElement::End) => break,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(read as i64, sizes.iter().sum::<i64>() * 10);
    sending.join().expect("no panic").expect("all sent");
}

#[test]
fn receiver_exit_closes_the_channel_of_a_blocked_sender() {
    let two = two();
    let (gate, _registration) = two.gate();
    let remote = two.remote();
    let sending = std::thread::spawn(move || send_on(&remote));
    assert_eq!(rows(&gate), 100_000);
    drop(gate);
    assert_eq!(sending.join().expect("no panic"), SendError::Closed);
}

#[test]
fn sender_exit_before_end_does_not_fail_the_receiver() {
    let two = two();
    let (gate, _registration) = two.gate();
    let proxy = BreakableProxy::to(two.receiver.local_addr());
    let remote = two.remote_by(proxy.address());
    remote.send(StreamElement::Data(numbers(3))).expect("open");
    assert_eq!(rows(&gate), 3);
    let outlet = remote.send_queue();
    drop(remote);
    // Wait until the channel's gRPC call has ended, which shows when it drops its reference to the send queue.
    let is_over = |_| {
        assert!(matches!(gate.receive(&|_| false, SHORT), GateInput::Timeout));
        Arc::strong_count(&outlet) == 1
    };
    assert!((0..60).any(is_over), "the call goes on");
    // The channel is already fully closed, so cutting the connection must not cause an error.
    proxy.cut();
    assert!(matches!(gate.receive(&|_| false, SHORT), GateInput::Timeout));
}

/// Opens a channel through a proxy, breaks the proxy and returns the errors of both sides.
fn broken(how: impl FnOnce(&BreakableProxy)) -> (String, String) {
    let two = two_with(watchful());
    let (gate, _registration) = two.gate();
    let proxy = BreakableProxy::to(two.receiver.local_addr());
    let remote = two.remote_by(proxy.address());
    let sending = std::thread::spawn(move || send_on(&remote));
    assert_eq!(rows(&gate), 100_000);
    how(&proxy);
    let received = loop {
        match next(&gate) {
            GateInput::Frame(..) => {}
            GateInput::Failed(error) => break error.message,
            other => panic!("{other:?}"),
        }
    };
    (reason(sending.join().expect("no panic")), received)
}

#[test]
fn cut_connection_fails_both_sides_and_names_the_other() {
    let (sender, receiver) = broken(BreakableProxy::cut);
    assert!(sender.contains("Sink(t)/0 on worker w2 at 127.0.0.1:"), "{sender}");
    assert!(receiver.contains("Source(t)/0 on worker w1"), "{receiver}");
}

#[test]
fn connection_that_is_dead_but_not_closed_fails_both_sides() {
    let (sender, receiver) = broken(BreakableProxy::freeze);
    assert!(sender.contains("worker w2"), "{sender}");
    assert!(receiver.contains("worker w1"), "{receiver}");
}

#[test]
fn idle_connection_that_is_dead_but_not_closed_fails_the_receiver() {
    let two = two_with(watchful());
    let (gate, _registration) = two.gate();
    let proxy = BreakableProxy::to(two.receiver.local_addr());
    let remote = two.remote_by(proxy.address());
    remote.send(StreamElement::Data(numbers(3))).expect("open");
    assert_eq!(rows(&gate), 3);
    proxy.freeze();
    assert!(failure(&gate).contains("worker w1"));
    assert!(reason(send_on(&remote)).contains("worker w2"));
}

#[test]
fn channels_after_a_break_have_a_connection_of_their_own() {
    let two = two();
    let (gates, _registration) = two.gates(&deployment(1), &[1, 2], 1, numbers(1).schema());
    let proxy = BreakableProxy::to(two.receiver.local_addr());
    let broken = two.remote_by(proxy.address());
    broken.send(StreamElement::Data(numbers(3))).expect("open");
    assert_eq!(rows(&gates[0]), 3);
    proxy.cut();
    reason(send_on(&broken));
    // Open a second channel while the broken one still holds the dead connection; it must get a new connection.
    let again = two.dial(&deployment(1), task(2), 0, proxy.address(), encoder());
    again.send(StreamElement::Data(numbers(5))).expect("open");
    assert_eq!(rows(&gates[1]), 5);
}

#[test]
fn call_of_an_older_incarnation_is_refused_at_once() {
    let two = two();
    let (_gates, _registration) = two.gates(&deployment(5), &[1], 1, numbers(1).schema());
    let old = two.dial(&deployment(4), task(1), 0, two.receiver.local_addr(), encoder());
    let reason = reason(send_on(&old));
    assert!(reason.contains("job/0#4 is over") && reason.contains("incarnation 5"), "{reason}");
}

#[test]
fn older_incarnation_cannot_be_registered_after_a_newer_one() {
    let two = two();
    let newer = two.receiver.register_gates(&deployment(5), HashMap::new()).expect("the first");
    let older = two.receiver.register_gates(&deployment(4), HashMap::new());
    assert!(older.is_err_and(|e| e.code == ErrorCode::Conflict));
    assert!(two.receiver.register_gates(&deployment(5), HashMap::new()).is_err());
    drop(newer);
    two.receiver.register_gates(&deployment(5), HashMap::new()).expect("it is over");
}

#[test]
fn second_call_for_a_channel_is_refused_and_the_first_continues() {
    let two = two();
    let (gate, _registration) = two.gate();
    let first = two.remote();
    first.send(StreamElement::Data(numbers(3))).expect("open");
    assert_eq!(rows(&gate), 3);
    assert!(reason(send_on(&two.remote())).contains("is open already"));
    first.send(StreamElement::Data(numbers(4))).expect("open");
    assert_eq!(rows(&gate), 4);
}

#[test]
fn call_waits_for_its_gate_until_timeout() {
    let hasty = two_with(ExchangeTimeouts { deploy: SHORT, ..timing() });
    assert!(reason(send_on(&hasty.remote())).contains("has not started on this worker within 0.3 s"));

    let two = two();
    let early = two.remote();
    early.send(StreamElement::Data(numbers(3))).expect("within the credit");
    // Register unrelated input gates first. A sender that waits for its own gate must wake up, not find it and keep waiting.
    let other = DeploymentId { region: 1, ..deployment(1) };
    let _other = two.receiver.register_gates(&other, HashMap::new()).expect("the first");
    let (gate, _registration) = two.gate();
    assert_eq!(rows(&gate), 3);
}

#[test]
fn call_for_a_channel_that_is_not_there_is_refused() {
    let two = two();
    let (_gate, _registration) = two.gate();
    for (to, channel) in [(task(1), 1), (task(2), 0), (SubtaskId { operator: OperatorId(1), index: 9 }, 0)] {
        let remote = two.dial(&deployment(1), to, channel, two.receiver.local_addr(), encoder());
        assert!(reason(send_on(&remote)).contains("has no input channel"));
    }
}

#[test]
fn peer_that_starts_late_is_reached_and_one_that_never_does_is_named() {
    let mut two = two();
    let late = ReservedPort::here();
    let remote = two.remote_by(late.address);
    remote.send(StreamElement::Data(numbers(3))).expect("within the credit");
    two.receiver = exchange(&two.runtime, late.address, timing());
    let (gate, _registration) = two.gate();
    assert_eq!(rows(&gate), 3);

    two.sender = exchange(&two.runtime, loopback(), ExchangeTimeouts { connect: Duration::from_secs(2), ..timing() });
    let never = ReservedPort::here();
    let reason = reason(send_on(&two.remote_by(never.address)));
    assert!(reason.contains("cannot connect to 127.0.0.1:") && reason.contains("refused"), "{reason}");
}

/// A task must be notified if its channel breaks after it has sent its last frame. Nothing else would reveal the loss:
/// the task sends nothing more, and the receiver cannot detect a channel that was never opened.
#[test]
fn task_is_notified_of_a_channel_that_breaks_after_its_end() {
    let two = two_with(ExchangeTimeouts { connect: Duration::from_secs(2), ..timing() });
    let nobody = ReservedPort::here();
    let remote = two.remote_by(nobody.address);
    let gate = create_input_gate::<()>(0, 1);
    let sender = gate.sender(0);
    remote.send_queue().on_break(Box::new(move |error| sender.fail(error)));
    remote.send(StreamElement::End).expect("open");
    assert!(failure(&gate).contains("cannot connect to 127.0.0.1:"));
}

#[test]
fn ended_deployment_closes_its_calls_and_unregisters_its_gates() {
    let two = two_with(ExchangeTimeouts { deploy: Duration::from_secs(2), ..timing() });
    let (gate, registration) = two.gate();
    let remote = two.remote();
    remote.send(StreamElement::Data(numbers(3))).expect("open");
    assert_eq!(rows(&gate), 3);
    drop((gate, registration));
    assert_eq!(send_on(&remote), SendError::Closed);
    assert!(reason(send_on(&two.remote())).contains("has not started"));
}

/// Calls the receiving worker directly over gRPC, sending an `Open` frame and then these frames. Returns the channel's status.
fn call(two: &WorkerPair, bodies: Vec<Body>) -> tonic::Status {
    let open = wire::Open { job: "job".into(), region: 0, incarnation: 1, operator: 1, index: 0, channel: 0 };
    let frames: Vec<_> = [Body::Open(open)]
        .into_iter()
        .chain(bodies)
        .map(|body| wire::ChannelFrame { channel: 0, frame: Some(wire::Frame { body: Some(body), settled: false }) })
        .collect();
    let address = format!("http://{}", two.receiver.local_addr());
    two.runtime.block_on(async {
        let mut client = ExchangeClient::connect(address).await.expect("it listens");
        // Keep the request stream open after the frames, so that only the server can end the call.
        let stream = futures::StreamExt::chain(futures::stream::iter(frames), futures::stream::pending());
        let mut answer = client.channels(stream).await.expect("the call is accepted").into_inner();
        loop {
            let feedback = answer.message().await.expect("the call goes on").expect("the channel ends first");
            if let Some(wire::channel_feedback::Body::Ended(status)) = feedback.body {
                return tonic::Status::new(status.code.into(), status.message);
            }
        }
    })
}

fn data(credit_bytes: u64) -> Body {
    let EncodedBatch { metadata, body } = encoder().encode(&numbers(10)).expect("encodes");
    Body::Data(wire::Data { metadata, body, credit_bytes })
}

#[test]
fn protocol_violation_fails_the_task_and_is_reported_to_the_sender() {
    let garbage = wire::Data { metadata: vec![1; 100].into(), body: vec![2; 100].into(), credit_bytes: 100 };
    let open = wire::Open { job: "job".into(), ..wire::Open::default() };
    let credit = CHANNEL_CREDIT_BYTES as u64;
    let wrongs = [
        (vec![Body::Data(garbage)], "not an Arrow message"),
        (vec![data(1)], "declares only 1"),
        (vec![data(credit), data(credit), data(credit)], "more than twice its credit"),
        (vec![Body::Idle(wire::Idle { silent_ms: None }), Body::Open(open)], "a second Open"),
    ];
    for (bodies, expected) in wrongs {
        let two = two();
        let (gate, _registration) = two.gate();
        let status = call(&two, bodies);
        assert!(status.message().contains(expected), "{status:?}");
        let failed = loop {
            match next(&gate) {
                GateInput::Frame(..) => {}
                GateInput::Failed(error) => break error.message,
                other => panic!("{other:?}"),
            }
        };
        assert!(failed.contains(expected) && failed.contains("worker w1"), "{failed}");
    }
}
