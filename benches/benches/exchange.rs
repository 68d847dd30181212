//! Benchmarks of the exchange between two tasks of one process: partitioning by key, sending over a channel, and both.

use arrow_array::RecordBatch;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ef_benches::stage::{OperatorHarness, count, deliver};
use ef_benches::{sensor, sql};
use ef_worker::config::CHANNEL_CREDIT_BYTES;
use ef_worker::exchange::{GateInput, InputGate, KeyGroupPartitioner, create_input_gate};
use ef_worker::frame::StreamElement;
use std::time::Duration;

const ROWS: u64 = 300_000;
const TARGETS: usize = 4;

/// Receives until every channel has ended. Returns the number of rows.
fn drain(gate: &InputGate<()>, channels: usize) -> usize {
    let mut open = channels;
    let mut rows = 0;
    while open > 0 {
        match gate.receive(&|_| false, Duration::from_secs(1)) {
            GateInput::Frame(_, StreamElement::Data(batch)) => rows += batch.num_rows(),
            GateInput::Frame(_, StreamElement::End) => open -= 1,
            _ => {}
        }
    }
    rows
}

/// Calls `send` for every batch on one thread and receives the output on another.
fn travel(
    batches: &[RecordBatch],
    channels: usize,
    mut send: impl FnMut(&RecordBatch, &InputGate<()>) + Send,
) -> usize {
    let gate = create_input_gate::<()>(channels, CHANNEL_CREDIT_BYTES);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            batches.iter().for_each(|batch| send(batch, &gate));
            (0..channels)
                .for_each(|channel| gate.sender(channel).send(StreamElement::End).expect("the receiver is there"));
        });
        drain(&gate, channels)
    })
}

fn benches(c: &mut Criterion) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = sensor::file(folder.path(), ROWS).expect("a sensor file");
    let text = sql::sensor(&path.to_string_lossy(), "filter").expect("a query of the workload");
    let batches = deliver(&OperatorHarness::source(&text).0);
    let mut partitioner = KeyGroupPartitioner::new(vec![0], TARGETS as u32, 128);

    let mut group = c.benchmark_group("exchange");
    group.throughput(Throughput::Elements(count(&batches)));
    group.bench_function("split by key into 4", |b| {
        b.iter(|| {
            let mut rows = 0;
            for batch in &batches {
                let mut each = |_, part: RecordBatch| {
                    rows += part.num_rows();
                    Ok(())
                };
                partitioner.partition_batch(batch, &mut each).expect("a key column");
            }
            rows
        })
    });
    group.bench_function("forward", |b| {
        b.iter(|| {
            travel(&batches, 1, |batch, gate| gate.sender(0).send(StreamElement::Data(batch.clone())).expect("open"))
        })
    });
    group.bench_function("hash to 4 channels", |b| {
        b.iter(|| {
            travel(&batches, TARGETS, |batch, gate| {
                let mut each = |target, part| {
                    gate.sender(target).send(StreamElement::Data(part)).expect("open");
                    Ok(())
                };
                partitioner.partition_batch(batch, &mut each).expect("a key column");
            })
        })
    });
    group.finish();
}

criterion_group! {
    name = exchange;
    config = Criterion::default().sample_size(10).warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2));
    targets = benches
}
criterion_main!(exchange);
