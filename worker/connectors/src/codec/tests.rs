//! Batches of every SQL type round-trip unchanged; foreign or damaged input gives an error and never a panic.

mod random;

use super::*;
use arrow_array::*;
use arrow_schema::{Field as ArrowField, Schema as ArrowSchema};
use proptest::prelude::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use random::random_batch;
fn any_compression() -> impl Strategy<Value = BatchCompression> {
    prop_oneof![Just(BatchCompression::None), Just(BatchCompression::Lz4), Just(BatchCompression::Zstd)]
}

/// Copies the bytes to an arbitrary alignment, as when they arrive in one network buffer after other data.
fn displaced(bytes: &Bytes, by: usize) -> Bytes {
    let mut whole = vec![0xAA; by];
    whole.extend_from_slice(bytes);
    Bytes::from(whole).slice(by..)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn batch_of_every_type_reads_back_as_it_was(
        seed: u64, rows in 0usize..200, by in 0usize..17, compression in any_compression()
    ) {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let batch = random_batch(rows, rng);
        let mut encoder = IpcBatchEncoder::new(batch.schema(), compression).expect("SQL types");
        // Encode twice, to check that the first batch leaves nothing in the reused buffers.
        for batch in [&batch, &batch.slice(rows / 3, rows / 2)] {
            let EncodedBatch { metadata, body } = encoder.encode(batch).expect("encodes");
            let sent = EncodedBatch { metadata: displaced(&metadata, by), body: displaced(&body, by) };
            let read = decode(&batch.schema(), sent).expect("reads back");
            prop_assert_eq!(&read, batch);
        }
    }

    #[test]
    fn damaged_message_is_an_error_or_other_values_and_never_a_panic(
        seed: u64, rows in 0usize..50, compression in any_compression(), damage in 1usize..6
    ) {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let batch = random_batch(rows, rng);
        let EncodedBatch { metadata, body } = IpcBatchEncoder::new(batch.schema(), compression).expect("SQL types").encode(&batch).expect("encodes");
        let (mut metadata, mut body) = (metadata.to_vec(), body.to_vec());
        for _ in 0..damage {
            let part = if rng.random_bool(0.7) { &mut metadata } else { &mut body };
            match (part.len(), rng.random_range(0..4)) {
                (0, _) => part.push(rng.random()),
                (length, 0) => part.truncate(rng.random_range(0..length)),
                (length, 1) => part[rng.random_range(0..length)] = [0, 1, 0x7f, 0x80, 0xff][rng.random_range(0..5)],
                (length, _) => part[rng.random_range(0..length)] ^= 1 << rng.random_range(0..8),
            }
        }
        let _ = decode(&batch.schema(), EncodedBatch { metadata: metadata.into(), body: body.into() });
    }

    #[test]
    fn message_read_by_another_schema_is_an_error_or_other_values_and_never_a_panic(seed: u64, rows in 0usize..50) {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let (batch, other) = (random_batch(rows, rng), random_batch(rows, rng));
        let payload = IpcBatchEncoder::new(batch.schema(), BatchCompression::None).expect("SQL types").encode(&batch).expect("encodes");
        let _ = decode(&other.schema(), payload);
        let columns: Vec<usize> = (0..batch.num_columns()).rev().collect();
        let turned = batch.project(&columns).expect("columns of the batch");
        let payload = IpcBatchEncoder::new(batch.schema(), BatchCompression::Lz4).expect("SQL types").encode(&batch).expect("encodes");
        let _ = decode(&turned.schema(), payload);
    }

    #[test]
    fn noise_is_an_error(metadata: Vec<u8>, body: Vec<u8>) {
        let schema = Arc::new(ArrowSchema::new(vec![ArrowField::new("x", DataType::Utf8, true)]));
        let payload = EncodedBatch { metadata: metadata.into(), body: body.into() };
        prop_assert!(decode(&schema, payload).is_err());
    }
}

#[test]
fn batch_without_columns_keeps_its_rows() {
    let schema = Arc::new(ArrowSchema::empty());
    let options = RecordBatchOptions::new().with_row_count(Some(7));
    let batch = RecordBatch::try_new_with_options(schema.clone(), vec![], &options).expect("seven rows");
    let payload =
        IpcBatchEncoder::new(schema.clone(), BatchCompression::Lz4).expect("no types").encode(&batch).expect("encodes");
    assert_eq!(decode(&schema, payload).map(|read| read.num_rows()), Ok(7));
}

#[test]
fn offsets_buffer_of_odd_size_is_an_error() {
    let column: ArrayRef = Arc::new(BinaryArray::from_iter_values([[7u8; 13]]));
    let batch = RecordBatch::try_from_iter([("a", column.clone()), ("b", column)]).expect("two columns");
    let payload = IpcBatchEncoder::new(batch.schema(), BatchCompression::None)
        .expect("SQL types")
        .encode(&batch)
        .expect("encodes");
    // With this wrong schema, the decoder takes a 13-byte buffer for a string's offsets, although 13 is not a multiple of 4.
    let row = DataType::Struct(vec![ArrowField::new("t", DataType::Utf8, true)].into());
    let schema = Arc::new(ArrowSchema::new(vec![ArrowField::new("r", row, true)]));
    assert_eq!(decode(&schema, payload), Err("an offsets buffer has 13 bytes, expected a multiple of 4".to_string()));
}

#[test]
fn types_beyond_sql_are_refused_by_name() {
    let views = Arc::new(ArrowSchema::new(vec![ArrowField::new("v", DataType::Utf8View, true)]));
    assert!(IpcBatchEncoder::new(views, BatchCompression::None).is_err_and(|e| e.message.contains("`v`")));
    let coded = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
    let item = Arc::new(ArrowField::new_list_field(coded, true));
    let nested = Arc::new(ArrowSchema::new(vec![ArrowField::new("d", DataType::List(item), true)]));
    assert!(IpcBatchEncoder::new(nested, BatchCompression::None).is_err_and(|e| e.message.contains("`d`")));
}

#[test]
fn batch_of_other_types_than_the_plans_is_not_sent() {
    let longs = Arc::new(ArrowSchema::new(vec![ArrowField::new("x", DataType::Int64, true)]));
    let column: ArrayRef = Arc::new(Float64Array::from(vec![1.0]));
    let doubles = RecordBatch::try_from_iter([("x", column)]).expect("one column");
    let mut encoder = IpcBatchEncoder::new(longs, BatchCompression::None).expect("SQL types");
    let error = encoder.encode(&doubles).expect_err("it would be read as integers");
    assert!(error.message.contains("Float64") && error.message.contains("Int64"), "{}", error.message);
}

#[test]
fn aligned_body_is_read_without_a_copy() {
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..1000));
    let batch = RecordBatch::try_from_iter([("x", column)]).expect("one column");
    let payload = IpcBatchEncoder::new(batch.schema(), BatchCompression::None)
        .expect("SQL types")
        .encode(&batch)
        .expect("encodes");
    let body = payload.body.clone();
    let read = decode(&batch.schema(), payload).expect("reads back");
    let values = read.column(0).to_data().buffers()[0].as_ptr();
    assert!(body.as_ptr_range().contains(&values));
}
