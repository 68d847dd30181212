//! Benchmarks of decoding and encoding: JSON (sensor readings, auction events), CSV, and the message formats.

use arrow_array::RecordBatch;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ef_benches::stage::{OperatorHarness, count, deliver};
use ef_benches::{sensor, sql};
use ef_proto::connector::{AvroOptions, CsvOptions, DebeziumJsonOptions, OnError, ProtobufOptions, TableFormat};
use ef_proto::plan::Source;
use ef_proto::schema::Schema;
use ef_worker::format::decode::HEAD_BYTES;
use ef_worker::format::encode::encoder;
use ef_worker::format::protobuf_schema;
use ef_worker::format::{DecodeStartPosition, DecodeStopReason, FileHead, NulledFieldErrors, RowDecoder, decoder};
use ef_worker::frame::BATCH_ROWS;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

const ROWS: u64 = 100_000;

/// Decodes all of `input`; panics at a bad row.
fn decode(decoder: &mut dyn RowDecoder, input: &[u8]) -> usize {
    let head = FileHead { bytes: &input[..input.len().min(HEAD_BYTES)], whole: input.len() <= HEAD_BYTES, last: true };
    let form =
        decoder.examine(head).expect("rows of the schema").expect("the format is detected at the end of the input");
    decoder.begin(&Arc::new(form), DecodeStartPosition::default());

    let mut at = 0;
    let mut rows = 0;
    loop {
        let decoded = decoder.decode(&input[at..], true);
        at += decoded.consumed;
        rows += black_box(decoder.take().expect("whole rows")).num_rows();
        match decoded.stop {
            DecodeStopReason::Full => {}
            DecodeStopReason::Input => return rows,
            DecodeStopReason::Bad(error) => panic!("{error}"),
        }
    }
}

fn encode(format: &TableFormat, schema: &Schema, batches: &[RecordBatch], out: &mut Vec<u8>) {
    let mut encoder = encoder(format, schema, false).expect("a format with an encoder");
    out.clear();
    encoder.header(out);
    batches.iter().try_for_each(|batch| encoder.encode(batch, out)).expect("rows of the schema");
}

/// Encodes each row as a message. Returns the bytes and the end offset of each message.
fn messages(format: &TableFormat, schema: &Schema, batches: &[RecordBatch]) -> (Vec<u8>, Vec<usize>) {
    let mut encoder = encoder(format, schema, false).expect("a format with an encoder");
    let mut out = Vec::new();
    let mut ends = Vec::new();
    batches.iter().try_for_each(|batch| encoder.encode_rows(batch, &mut out, &mut ends)).expect("rows of the schema");
    (out, ends)
}

/// Decodes messages one by one; panics at a bad one.
fn decode_messages(decoder: &mut dyn RowDecoder, (bytes, ends): &(Vec<u8>, Vec<usize>)) -> usize {
    let mut start = 0;
    let mut rows = 0;
    for end in ends {
        rows += decoder.decode_record(&bytes[start..*end], &mut NulledFieldErrors::default()).expect("a whole message");
        start = *end;
        if decoder.rows() >= BATCH_ROWS {
            black_box(decoder.take().expect("whole rows"));
        }
    }
    black_box(decoder.take().expect("whole rows"));
    rows
}

/// Returns the Protobuf table format that the benchmark uses for sensor readings.
fn reading(folder: &std::path::Path) -> TableFormat {
    let source = "syntax = \"proto3\"; import \"google/protobuf/timestamp.proto\"; message Reading { string device_id = 1; \
                  google.protobuf.Timestamp ts = 2; double temperature = 3; double vibration = 4; double pressure = 5; }";
    std::fs::write(folder.join("reading.proto"), source).expect("writable");
    let mut compiler = protox::Compiler::new([folder]).expect("a folder");
    compiler.include_imports(true).open_file("reading.proto").expect("a message");
    let message = "Reading".to_string();
    let descriptor = protobuf_schema::prune(&compiler.encode_file_descriptor_set(), &message)
        .expect("the message is in the descriptor set");
    let on_error = OnError::Fail;
    let null_string = String::new();
    TableFormat::Protobuf(ProtobufOptions { on_error, message, descriptor, read_defaults: false, null_string })
}

fn benches(c: &mut Criterion) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = sensor::file(folder.path(), ROWS).expect("a sensor file");
    let lines = std::fs::read(&path).expect("just written");
    let source = |query: &str| -> Source {
        OperatorHarness::source(&sql::sensor(&path.to_string_lossy(), query).expect("a query of the workload")).0
    };
    // Plan the sensor table's source twice: with all columns, and with only the three that a tumbling window query reads.
    let all = source("filter");
    let pruned = source("tumble");
    let readings = deliver(&all);
    let (auctions, _) = OperatorHarness::source(&sql::nexmark(ROWS, "q0").expect("a query of the workload"));
    let events = deliver(&auctions);
    let json = all.format.clone().expect("the sensor file is JSON");
    let csv = TableFormat::Csv(CsvOptions::default());
    let mut event_lines = Vec::new();
    let mut csv_lines = Vec::new();
    encode(&json, &auctions.physical, &events, &mut event_lines);
    encode(&csv, &all.physical, &readings, &mut csv_lines);

    let mut group = c.benchmark_group("decode");
    group.throughput(Throughput::Elements(ROWS));
    for (name, format, schema, input) in [
        ("json/sensor", &json, &all.physical, &lines),
        ("json/sensor, 3 of 5 columns", &json, &pruned.physical, &lines),
        ("json/nexmark", &json, &auctions.physical, &event_lines),
        ("csv/sensor", &csv, &all.physical, &csv_lines),
    ] {
        let mut decoder = decoder(format, schema).expect("a format with a decoder");
        group.bench_function(name, |b| b.iter(|| assert_eq!(decode(decoder.as_mut(), input), ROWS as usize)));
    }
    let TableFormat::Json(options) = &json else { unreachable!("the sensor file is JSON") };
    let debezium = TableFormat::DebeziumJson(DebeziumJsonOptions {
        is_keyed: false,
        json: options.clone(),
        schema_include: false,
    });
    let avro = TableFormat::Avro(AvroOptions { on_error: OnError::Fail, legacy_timestamps: true });
    for (name, format, schema) in [
        ("messages/json/sensor", &json, all.physical.clone()),
        ("messages/avro/sensor", &avro, all.physical.clone()),
        ("messages/protobuf/sensor", &reading(folder.path()), all.physical.clone()),
        ("messages/debezium-json/sensor", &debezium, all.physical.with_op()),
    ] {
        let input = messages(format, &all.physical, &readings);
        let mut decoder = decoder(format, &schema).expect("a format with a decoder");
        group.bench_function(name, |b| b.iter(|| assert_eq!(decode_messages(decoder.as_mut(), &input), ROWS as usize)));
    }
    group.finish();

    let mut group = c.benchmark_group("encode");
    group.throughput(Throughput::Elements(count(&readings)));
    let mut out = Vec::with_capacity(lines.len() * 2);
    group.bench_function("json/sensor", |b| b.iter(|| encode(&json, &all.physical, &readings, black_box(&mut out))));
    group.bench_function("csv/sensor", |b| b.iter(|| encode(&csv, &all.physical, &readings, black_box(&mut out))));
    group.finish();
}

criterion_group! {
    name = decode_and_encode;
    config = Criterion::default().sample_size(10).warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2));
    targets = benches
}
criterion_main!(decode_and_encode);
