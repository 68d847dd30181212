//! Tests what the operator of a process table function keeps in a checkpoint.

use super::ProcessOperator;
use crate::frame::END_OF_TIME;
use crate::module::LoadedModules;
use crate::module::native::{self, Context, Interval, state};
use crate::operator::StreamOperator;
use crate::operator::testing::{OperatorTestEnv, TestValue, batch_of, input, restart, rows_of};
use crate::state::StateStoreKind;
use arrow_array::RecordBatch;
use ef_proto::function::module;
use ef_proto::plan::{Process, TimeDomain};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;

const TIME_COLUMN: usize = 2;

/// Numbers the rows, and has a periodic timer.
#[derive(Default)]
struct RowCounter {
    count: i64,
}
state!(RowCounter { count });

impl native::Process for RowCounter {
    type Input = ();
    type Arguments = ();
    type Output = (i64,);

    fn on_row(&mut self, _row: (), context: &mut Context<'_, Self>) {
        self.count += 1;
        context.emit((self.count,));
        context.set_timer("tick", context.time() + Interval(10));
    }

    fn on_timer(&mut self, name: &str, context: &mut Context<'_, Self>) {
        context.set_timer(name, context.time() + Interval(10));
    }
}

pub fn create_operator() -> ProcessOperator {
    native::add_process::<RowCounter>("count_rows", &[], &[], &["n"]).unwrap();
    let code = native::declarations().unwrap();
    let digest = module::digest(&code);
    let _modules = LoadedModules::load(&BTreeMap::from([(digest.clone(), code)])).unwrap();

    let count = Field::new("n", DataType::Int64, true);
    let plan = Process {
        function: module::reference("count_rows", &digest),
        uid: "count_rows".into(),
        state_version: 1,
        keys: vec![0],
        time: Some(TimeDomain::Event { column: TIME_COLUMN }),
        has_timers: true,
        is_ordered: true,
        ties: Vec::new(),
        inputs: Vec::new(),
        input_names: Vec::new(),
        arguments: Vec::new(),
        results: Schema::new(vec![count.clone()]),
        ttl_ms: None,
    };

    let input = input();
    let output = Schema::new(vec![input.fields[0].clone(), count, input.fields[TIME_COLUMN].clone()]);
    ProcessOperator::new(&plan, &input, &output, 128).unwrap()
}

pub fn create_rows(keys_and_times: &[(i64, i64)]) -> RecordBatch {
    let mut rows = Vec::new();
    for (key, time_ms) in keys_and_times {
        let mut row = vec![TestValue::Int(*key); input().len()];
        row[TIME_COLUMN] = TestValue::Int(*time_ms);
        rows.push(row);
    }
    batch_of(&rows)
}

fn send_row(operator: &mut ProcessOperator, time_ms: i64, env: &mut OperatorTestEnv) {
    operator.on_batch(0, create_rows(&[(1, time_ms)]), &mut env.scope()).unwrap();
}

#[test]
fn state_survives_a_drain() {
    for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let mut env = OperatorTestEnv::new(kind);
        let mut operator = create_operator();
        operator.restore(&mut env.store, &[]).unwrap();

        for time_ms in [5, 100] {
            send_row(&mut operator, time_ms, &mut env);
            operator.on_watermark(END_OF_TIME, &mut env.scope()).unwrap();
            assert_eq!(operator.time_status().oldest_buffered_ms, None);

            let mut drained = std::mem::replace(&mut operator, create_operator());
            restart(&mut drained, &mut operator, &mut env);
        }

        let counts: Vec<TestValue> = rows_of(&env.sink.main).iter().map(|row| row[1].clone()).collect();
        assert_eq!(counts, [TestValue::Int(1), TestValue::Int(2)]);
    }
}

#[test]
fn unordered_row_follows_the_due_timers_of_its_key() {
    let mut env = OperatorTestEnv::new(StateStoreKind::Memory);
    let mut operator = create_operator();
    operator.plan.is_ordered = false;
    operator.set_memory_share(0);
    operator.on_batch(0, create_rows(&[(3, 0), (2, 1), (1, 2)]), &mut env.scope()).unwrap();

    operator.on_watermark(15, &mut env.scope()).unwrap();
    assert_eq!(operator.runner.clock.last_repeat_ms, Some(10));

    // The row would replace the timer at 12.
    send_row(&mut operator, 16, &mut env);
    assert_eq!(operator.runner.clock.last_repeat_ms, Some(12));
    assert_eq!(operator.runner.clock.repeat_count, 2, "the timer at 11 still waits");
}

#[test]
fn blob_bytes_never_change() {
    const BLOB: &[u8] = b"\x01\x01\0\0\0\x05\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0";

    let mut env = OperatorTestEnv::new(StateStoreKind::Memory);
    let mut operator = create_operator();
    operator.restore(&mut env.store, &[BLOB.to_vec()]).unwrap();

    assert_eq!(operator.frontier_ms, 5);
    assert_eq!(operator.newest_ms, 9);
    assert_eq!(operator.snapshot(&mut env.store).unwrap(), BLOB);
}
