//! Simulates rollouts whose labels come seven days late, through the real join, guard and rollout rules: two sites with
//! different failure rates, weeks with more and fewer failures, restarts, and reports that do not arrive.

use super::*;
use crate::model::{ModelGeneration, OfferedGeneration};
use crate::operator::interval_join::IntervalJoinOperator;
use crate::operator::testing::{OperatorTestEnv, restart};
use crate::state::StateStoreKind;
use arrow_array::{ArrayRef, Int64Array, TimestampMillisecondArray};
use ef_proto::ids::OperatorId;
use ef_proto::model::{BUCKETS, CHAMPION, ModelAssignment, ModelReference, ServedModel, TALLIES};
use ef_proto::plan::{JoinInterval, JoinKind, OperatorKind, Score};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use ef_proto::wire::generated::control::{ModelChange, Tallies, Tally};
use ef_registry::changes::ModelChangeBuilder;
use ef_registry::rollout::{self, RolloutEvidence, RolloutStep};
use ef_registry::{ModelRegistry, guard, periods};
use futures::FutureExt;
use prost::Message;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

const DAY_MS: i64 = 86_400_000;
const HORIZON_MS: i64 = 7 * DAY_MS;

/// Each site scores this many rows, and takes a checkpoint, in each step of the simulation.
const STEP_ROWS: i64 = 100;
const STEP_MS: i64 = DAY_MS / 2;

/// The rollout's id, which is its number in the model's log.
const ROLLOUT: u32 = 2;

/// The columns of both join inputs. A failure uses only the first two.
fn schema() -> Schema {
    let (int, time) = (DataType::Int64, DataType::Timestamp(TimestampUnit::Milli));
    let columns = [("id", int.clone()), ("ts", time), ("version", int.clone()), ("alerted", int)];
    Schema::new(columns.map(|(name, ty)| Field::new(name, ty, true)).into())
}

fn batch(rows: &[[i64; 4]]) -> RecordBatch {
    let values = |column: usize| rows.iter().map(move |row| row[column]);
    let int = |column| Arc::new(Int64Array::from_iter_values(values(column))) as ArrayRef;
    let columns = vec![int(0), Arc::new(TimestampMillisecondArray::from_iter_values(values(1))), int(2), int(3)];
    RecordBatch::try_new(schema().to_arrow(), columns).unwrap()
}

fn tallies(blob: &[u8]) -> Vec<Tally> {
    Tallies::decode(&blob[TALLIES.len()..]).unwrap().tallies
}

/// Builds the operators of the manual's recipe. Unless `waits`, the join emits matches at once and the periods are ignored.
struct Recipe {
    waits: bool,
    guard: plan::Guard,
    /// The model versions before and during the rollout.
    generations: [OfferedGeneration; 2],
}

impl Recipe {
    fn new(waits: bool) -> Recipe {
        let reference = ModelReference::parse("m@champion").unwrap();
        let guard = plan::Guard { reference, guards: vec!["wrong".into()], changelog: false, late_labels: waits };
        let directory = tempfile::tempdir().unwrap();
        let registry = ModelRegistry::open(directory.path().to_str().unwrap(), &Default::default()).unwrap();
        let operators = [(OperatorId(1), OperatorKind::Guard(guard.clone()))];
        let generations = [0, ROLLOUT].map(|rollout| {
            let models = vec![ServedModel { reference: "m@champion".into(), rollout, ..ServedModel::default() }];
            let (assignment, offered) = (ModelAssignment { generation: 1, models }, OfferedGeneration::default());
            offered.offer(ModelGeneration::load(&registry, &operators, &assignment).now_or_never().unwrap().unwrap());
            offered
        });
        Recipe { waits, guard, generations }
    }

    fn guard(&self, is_rolled_out: bool) -> ModelGuardOperator {
        let versions = self.generations[usize::from(is_rolled_out)].versions(OperatorId(1)).unwrap();
        ModelGuardOperator::new(&self.guard, versions, 0)
    }

    fn join(&self) -> IntervalJoinOperator {
        let interval =
            JoinInterval { left_time: 1, right_time: 1, least_ms: -HORIZON_MS, most_ms: 0, awaits_horizon: self.waits };
        let plan = plan::Join {
            kind: JoinKind::Left,
            keys: vec![(0, 0)],
            matches_nulls: false,
            filter: None,
            left_retracting: false,
            right_retracting: false,
            ttl_ms: None,
            right_ttl_ms: None,
            interval: Some(interval),
        };
        let output = Schema::new([schema().fields, schema().fields].concat());
        IntervalJoinOperator::new(&plan, interval, (&schema(), &schema()), &output, 128).unwrap()
    }
}

struct Site {
    join: IntervalJoinOperator,
    world: OperatorTestEnv,
    /// The checkpoint blob of the guard, which is restored in every step.
    counted: Vec<Vec<u8>>,
    /// The counts of `ML_PREDICT`.
    built_in: ModelGuardCounts,
    /// Failures that have not happened yet.
    coming: Vec<[i64; 4]>,
}

impl Site {
    fn new(recipe: &Recipe) -> Site {
        let (world, built_in) = (OperatorTestEnv::new(StateStoreKind::Memory), ModelGuardCounts::new("m", 0));
        Site { join: recipe.join(), world, counted: Vec::new(), built_in, coming: Vec::new() }
    }

    /// Joins one step's predictions with the failures until `now_ms`, and returns the counts of the next checkpoint.
    fn step(&mut self, recipe: &Recipe, predictions: &[[i64; 4]], is_rolled_out: bool, now_ms: i64) -> Vec<Tally> {
        let Site { join, world, counted, built_in, coming } = self;
        let failures: Vec<_> = coming.extract_if(.., |failure| failure[1] <= now_ms).collect();
        join.on_batch(0, batch(predictions), &mut world.at(now_ms)).unwrap();
        join.on_batch(1, batch(&failures), &mut world.scope()).unwrap();
        join.on_watermark(now_ms, &mut world.scope()).unwrap();
        let mut guard = recipe.guard(is_rolled_out);
        guard.restore(&mut world.store, counted).unwrap();
        for joined in std::mem::take(&mut world.sink.main) {
            let alerts = joined.column(3).as_primitive::<Int64Type>().values().iter().enumerate();
            let wrong = alerts.map(|(row, alerted)| i64::from((*alerted == 1) != joined.column(4).is_valid(row)));
            let (ones, wrong) = (Int64Array::from_value(1, joined.num_rows()), Int64Array::from_iter_values(wrong));
            let columns =
                [("version", joined.column(2).clone()), ("judged", Arc::new(ones)), ("wrong", Arc::new(wrong))];
            guard.on_batch(0, RecordBatch::try_from_iter(columns).unwrap(), &mut world.scope()).unwrap();
        }
        guard.on_watermark(now_ms - join.time_status().watermark_delay_ms as i64, &mut world.scope()).unwrap();
        *counted = vec![guard.snapshot(&mut world.store).unwrap()];
        let of_candidate = predictions.iter().filter(|row| row[2] == 2).count() as i64;
        built_in.add_counts(2, Score::ERRORS, ROLLOUT, (of_candidate, 0));
        let mut all = [tallies(&counted[0]), tallies(&built_in.encode_snapshot())].concat();
        all.iter_mut().filter(|_| !recipe.waits).for_each(periods::clear);
        all
    }
}

/// Rolls out a candidate with `times` the champion's errors, and returns whether it is rolled back. The champion never
/// alerts, so it is wrong for each failure. The candidate also raises false alerts.
fn is_rolled_back(recipe: &Recipe, times: f64, seed: u64) -> bool {
    let mut rng = SmallRng::seed_from_u64(seed);
    let seasons: Vec<f64> = (0..20).map(|_| rng.random_range(0.5..1.5)).collect();
    let (mut sites, mut reports) = ([Site::new(recipe), Site::new(recipe)], [Vec::new(), Vec::new()]);
    let next = |entry: &ModelChange, now_ms: i64| {
        let state = entry.state.clone().unwrap_or_default();
        ModelChangeBuilder { model: "m".into(), number: entry.number + 1, at_ms: now_ms as u64, state }
    };
    let mut entry = next(&ModelChange::default(), 0).promote(CHAMPION, 1).unwrap();
    for step in 0..200 {
        let (from_ms, now_ms) = (step * STEP_MS, (step + 1) * STEP_MS);
        if from_ms == HORIZON_MS {
            let options =
                [("steps", "25%,50%,100%"), ("min-rows", "400")].map(|(name, text)| (name.into(), text.into()));
            entry = next(&entry, from_ms).roll_out(2, rollout::plan(&options.into()).unwrap()).unwrap();
        }
        let share = entry.state.as_ref().and_then(|state| Some(rollout::stage(state.rollout.as_ref()?)?.share));
        for ((site, report), usual_rate) in sites.iter_mut().zip(&mut reports).zip([0.02, 0.05]) {
            let rate = usual_rate * seasons[(from_ms / HORIZON_MS) as usize];
            let predict = |row: i64| {
                let (id, time_ms) = (step * STEP_ROWS + row, from_ms + 1 + row * STEP_MS / STEP_ROWS);
                let (is_candidate, luck) = (rng.random_range(0..BUCKETS) < share.unwrap_or(0), rng.random::<f64>());
                if luck < rate {
                    site.coming.push([id, time_ms + rng.random_range(0..=HORIZON_MS), 0, 0]);
                }
                let alerts = is_candidate && (rate..times * rate).contains(&luck);
                [id, time_ms, 1 + i64::from(is_candidate), i64::from(alerts)]
            };
            let predictions: Vec<_> = (0..STEP_ROWS).map(predict).collect();
            let counts = site.step(recipe, &predictions, share.is_some(), now_ms);
            if rng.random_bool(0.7) {
                *report = counts;
            }
            if rng.random_bool(0.02) {
                let mut fresh = recipe.join();
                restart(&mut site.join, &mut fresh, &mut site.world);
                site.join = fresh;
            }
        }
        let evidence = RolloutEvidence { tallies: &guard::sum(reports.iter().flatten()), by_site: &reports, uses: &[] };
        match rollout::step(next(&entry, now_ms), evidence) {
            Some(RolloutStep::Append(change)) if change.kind == "STEP" => entry = *change,
            Some(RolloutStep::Append(change)) => return change.kind == "ROLLBACK",
            Some(RolloutStep::Wait(_)) | None => {}
        }
    }
    panic!("the rollout of seed {seed} does not end");
}

fn rolled_back(recipe: &Recipe, times: f64, rollouts: u64) -> usize {
    (0..rollouts).filter(|seed| is_rolled_back(recipe, times, *seed)).count()
}

#[test]
fn late_labels_roll_back_at_most_5_percent_of_harmless_candidates() {
    let count = rolled_back(&Recipe::new(true), 1.0, 200);
    println!("{count} of 200 harmless candidates are rolled back");
    assert!(count <= 10, "{count}");
}

#[test]
fn late_labels_roll_back_99_percent_of_candidates_with_three_times_the_errors() {
    let count = rolled_back(&Recipe::new(true), 3.0, 200);
    println!("{count} of 200 candidates with three times the errors are rolled back");
    assert!(count >= 198, "{count}");
}

#[test]
fn late_labels_roll_back_harmless_candidates_if_failures_are_counted_at_once() {
    let count = rolled_back(&Recipe::new(false), 1.0, 50);
    println!("{count} of 50 harmless candidates are rolled back without waiting for the horizon");
    assert!(count >= 25, "{count}");
}
