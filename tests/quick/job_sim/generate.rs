//! Generates a scenario from a seed.
//!
//! The generator avoids these cases, each for the reason after the colon:
//!
//! - the leader, the bridge protocol, blocked senders, real connectors: `tests/quick/sim` and the end-to-end tests run
//!   them.
//! - channel credit, pauses of input gates: both block a thread; `worker/src/exchange/local/seeded_tests.rs` generates
//!   them.
//! - boosted trees, patch memories, joins with areas, user-defined aggregates: they need libraries of the full build.
//! - a learner that publishes versions, or windows in a zone with daylight saving, beside other steps or edits: a job
//!   has one learner for each model, and one time zone.
//! - more than a few hundred rows: limits such as the 32,768 rows of a file's look-ahead have tests of their own.
//! - a slow clock beside several inputs or time-series functions: the first five rows do not advance the watermark.
//! - rows without a time in joins and time-series functions: the manual does not determine their results.
//! - changes of a table's filter or `UNION ALL` beside late rows, an idle timeout or a TTL: the recomputation knows one
//!   watermark for each table, and no idle keys.
//! - a drain, a slow file or an error table beside tiers: the leader coordinates these between sites.
//! - several sites that each run a time-series function: each carries its values to another latest timestamp.
//! - skewed partitions beside an idle timeout: the rows of the slower ones are then late.
//! - clock steps beside an idle timeout or a TTL that expires: both follow the clock.
//! - an idle timeout beside a cut link: the rows behind the link are then late.
//! - a TTL that expires beside operators that leave keys idle: the result is undefined; those queries get a long TTL.
//! - equal times, `FIRST_VALUE` and processing-time deduplication over several partitions: the order of arrival is
//!   undefined.
//! - event time that does not advance in a pause, beside a TTL, edits or sinks at sites: rows after the pause may then
//!   be late.
//! - bounded streams beside changelogs, tiers, edits, timeouts or clock steps: their watermark follows the clock, and
//!   an edit would read them again.
//! - edits beside sinks that get only a part of each row: the planner prunes the aggregates whose state the edit should
//!   keep.
//! - edits or bounded streams beside a `late.table`: an edit may remove the window that it needs, and it changes when a
//!   bounded table's rows are late.
//! - bursts in a join of anything but two tables: the recomputation would have too many pairs.
//! - edits while a site has a backlog: the rows that a new filter or aggregate covers then depend on its tier.
//! - undecodable messages beside edits: an edit may add or remove their table.
//! - a changing lookup table beside bounded streams, clock steps or a TTL that expires: its cache and its stored rows
//!   follow the clock.
//! - `FIRST_VALUE` over `upsert-kafka`: the keys of a batch have no order.
//! - the delete of an unknown key beside a TTL: it is retracted and counted.
//!
//! Some cases run without all checks. Rows are not compared where late rows reach a learner's sort, or after a new
//! module is applied to a bounded table that a join has stored. No result is due while a bounded source holds a late
//! row back. Beside a model guard, any edit may be refused.

mod edits;
mod events;
mod features;
mod steps;

use crate::allowances;
use crate::query::{JoinType, Query, Step, Table, Training};
use crate::scenario::{Edit, Event, Feature, Insert, Job, Scenario, TimeType};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};

/// The most steps of a query, with its scans.
const STEPS_MAX: usize = 7;

/// Planning takes most of a scenario's time, so this many consecutive seeds share their SQL, with other rows and faults.
pub const SEEDS_PER_JOB: u64 = 8;

/// What the seeds of one job share.
#[derive(Clone)]
struct JobDraft {
    number: u64,
    generator: Generator,
    job: Job,
    parallelisms: [u32; 3],
    edits: VecDeque<Edit>,
}

thread_local! {
    static LAST_DRAFT: Cell<Option<JobDraft>> = const { Cell::new(None) };
}

/// One job in eight may. A further family of steps would change what all seeds mean.
pub fn may_call_process_functions(seed: u64) -> bool {
    seed / SEEDS_PER_JOB % 8 == 2
}

fn draft_job(number: u64) -> JobDraft {
    let mut random = SmallRng::seed_from_u64(number);
    let features = features::draw_features(&mut random);
    let favorites = random.random();
    let mut generator = Generator {
        random,
        features,
        favorites,
        calls_process_functions: may_call_process_functions(number * SEEDS_PER_JOB),
        reads_only_file: false,
        inserts: Vec::new(),
    };

    let has_one_insert = generator.uses(Feature::OneStep, 1.0)
        || generator.uses(Feature::Aggregations, 0.5)
        || generator.uses(Feature::TextEdit, 0.7);
    let has_variety = generator.has_any(&[Feature::Variety]);
    let insert_count = match () {
        () if has_one_insert => 1,
        () if has_variety => 4,
        () => generator.pick(&[1, 1, 2, 2, 2, 3]),
    };
    let inserts = (0..insert_count).map(|_| generator.add_insert()).collect();
    let time_type = if generator.has_step(|step| matches!(step, Step::CalendarWindow(_))) {
        TimeType::Millis
    } else {
        generator.pick(&[TimeType::Millis, TimeType::Millis, TimeType::Micros, TimeType::Nanos, TimeType::Instant])
    };
    let has_zone = generator.uses(Feature::Edits, if has_variety { 1.0 } else { 0.2 })
        || time_type == TimeType::Instant && generator.random.random();
    let job = Job {
        inserts,
        has_extra_first: generator.random.random(),
        time_type,
        key_groups: generator.pick(&[None, None, Some(4), Some(11)]),
        zone_hours: has_zone.then_some((time_type == TimeType::Instant).into()),
        has_second_key_first: (has_variety
            || generator.uses(Feature::Aggregations, 0.6)
            || generator.random.random_bool(0.2))
        .then_some(false),
        has_union: generator.uses(Feature::InputEdits, 0.3) && !generator.has_any(&[Feature::Tiers]),
        ..Job::default()
    };
    let parallelisms = [(); 3].map(|()| generator.pick_parallelism());
    let edits = generator.generate_edits(&job);
    JobDraft { number, generator, job, parallelisms, edits }
}

pub fn generate_scenario(seed: u64) -> Scenario {
    let number = seed / SEEDS_PER_JOB;
    let draft = LAST_DRAFT.take().filter(|draft| draft.number == number).unwrap_or_else(|| draft_job(number));
    LAST_DRAFT.set(Some(draft.clone()));

    let JobDraft { mut generator, job, parallelisms, edits, .. } = draft;
    generator.random = SmallRng::seed_from_u64(!seed);
    let events = generator.generate_events(&parallelisms, edits);
    Scenario {
        schedule: seed,
        parallelism: parallelisms[0],
        partitions: if generator.needs_one_partition() || generator.uses(Feature::LateRows, 0.4) {
            1
        } else {
            generator.pick(&[1, 1, 2, 3])
        },
        features: generator.features,
        job,
        events,
    }
}

/// Repeats one seed of each job with packs, if it restores state. Drawing that feature would change what all seeds mean.
pub fn repeat_with_packs(scenario: &Scenario) -> Option<Scenario> {
    let restores =
        scenario.has(Feature::Restarts) || scenario.has(Feature::Kills) && scenario.has(Feature::Checkpoints);

    (restores && scenario.schedule.is_multiple_of(SEEDS_PER_JOB)).then(|| {
        let mut repeated = scenario.clone();
        repeated.features.insert(Feature::Packs);
        repeated
    })
}

/// Repeats a scenario over bounded tables with final answers, unless the planner or the coordinator would refuse those.
pub fn repeat_with_final_answers(scenario: &Scenario) -> Option<Scenario> {
    use Feature::{Bounded, Drain, FinalAnswers, LongTtl, MonitoredFile, Tiers, Ttl};

    let tables: Vec<Table> = scenario.job.inserts.iter().flat_map(|insert| insert.query.list_tables()).collect();
    let is_bounded = scenario.has(Bounded) && !tables.contains(&Table::Upserts) && !tables.contains(&Table::Debezium);
    // The recomputation follows streams, where a total of no rows has no row.
    let has_total = scenario.job.any(|step| matches!(step, Step::Total(_) | Step::Rollup));
    if !is_bounded || has_total || [Tiers, Ttl, MonitoredFile].into_iter().any(|feature| scenario.has(feature)) {
        return None;
    }

    let mut repeated = scenario.clone();
    repeated.features.retain(|feature| ![Drain, LongTtl].contains(feature));
    repeated.features.insert(FinalAnswers);
    // No result is due before the end, and an edit discards the answer's state.
    repeated.events.retain(|event| !matches!(event, Event::Commit | Event::Edit(_)));
    Some(repeated)
}

#[derive(Clone)]
struct Generator {
    random: SmallRng,
    features: BTreeSet<Feature>,
    /// The seeds that select the families of [`Feature::FewSteps`].
    favorites: [u64; 3],
    calls_process_functions: bool,
    reads_only_file: bool,
    /// The INSERTs of all revisions so far.
    inserts: Vec<Insert>,
}

impl Generator {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())].clone()
    }

    fn uses(&mut self, feature: Feature, share: f64) -> bool {
        self.features.contains(&feature) && self.random.random_bool(share)
    }

    /// Whether any revision has such a step.
    fn has_step(&self, matches: impl Fn(Step) -> bool) -> bool {
        self.inserts.iter().any(|insert| insert.query.any(&matches))
    }

    fn sorts_ties(&self) -> bool {
        self.features.contains(&Feature::Ties) && self.has_step(Step::needs_distinct_times)
    }

    /// Whether a result depends on the order of arrival, which only one partition determines.
    fn needs_one_partition(&self) -> bool {
        let has_one_window =
            self.has_step(|step| step == Step::Train(Training::Federated)) && !self.has_any(&[Feature::Tiers]);
        // time-series.md: a site carries values "until its own latest timestamp".
        let has_one_end = self.has_any(&[Feature::SiteKey]) && self.has_step(Step::fills_gaps);

        has_one_window
            || has_one_end
            || self.sorts_ties()
            || self.has_step(Step::reads_arrival_order)
            || self.features.contains(&Feature::SlowClock)
    }

    fn pick_parallelism(&mut self) -> u32 {
        if self.uses(Feature::Parallelism, 0.9) && !self.uses(Feature::LateRows, 0.6) {
            self.pick(&[2, 3, 4])
        } else {
            1
        }
    }

    fn accepts(&self, query: &Query) -> bool {
        if query.derive_properties().is_none() {
            return false;
        }

        let multiplies_rows = self.features.contains(&Feature::Bursts)
            && query.any(|step| step.count_inputs() == 2)
            && query.1.iter().any(|input| !input.1.is_empty());
        let pairings = query.list_subqueries().iter().filter(|query| query.0.pairs_rows()).count();
        let sorts_unordered_rows =
            |query: &&Query| query.0.needs_distinct_times() && !query.1[query.1.len() - 1].keeps_arrival_order();

        query.list_subqueries().len() <= STEPS_MAX
            && pairings <= if self.features.contains(&Feature::Ttl) { 1 } else { 2 }
            && !multiplies_rows
            && !(self.features.contains(&Feature::Bounded) && query.list_tables().contains(&Table::Upserts))
            && !(self.features.contains(&Feature::Ties) && query.list_subqueries().iter().any(sorts_unordered_rows))
            && !(self.has_any(&[Feature::Ttl]) && !self.has_any(&[Feature::Expiry]) && allowances::may_expire(query))
            && (!self.has_any(&[Feature::NullTimes]) || allowances::drops_null_times(query))
            && !query.any(|step| !self.accepts_step(step))
    }

    fn has_any(&self, features: &[Feature]) -> bool {
        features.iter().any(|feature| self.features.contains(feature))
    }

    fn accepts_step(&self, step: Step) -> bool {
        use Feature::*;

        match step {
            // A job has one learner for each published model, and one time zone.
            Step::Train(_) => self.has_any(&[OneStep]) && !self.has_any(&[Edits, Ttl, FutureRows]),
            Step::CalendarWindow(_) => {
                self.has_any(&[OneStep]) && !self.has_any(&[Edits, Ttl, FutureRows, SlowClock, Bounded, IdleTimeout])
            }
            // The planner refuses processing time over the rows of sites.
            Step::ClockWindow | Step::ArrivalOver(_) | Step::ArrivalMatch(_) => !self.has_any(&[Tiers]),
            Step::EndTimes => !self.has_any(&[Parallelism, Ties]),
            Step::HintedScan(_) => !self.has_any(&[InputEdits]),
            Step::RuleJoin(_) => !self.has_any(&[Ttl, SlowClock]),
            Step::VersionedLookup => !self.has_any(&[Ttl, ClockSteps, Bounded]),
            Step::VersionJoin(_) | Step::FreshRows => !self.has_any(&[SlowClock]),
            Step::Track | Step::Crossings => cfg!(feature = "vision"),
            _ => step.count_inputs() < 2 && !step.fills_gaps() || !self.has_any(&[SlowClock]),
        }
    }

    fn generate_query(&mut self, depth: usize) -> Query {
        loop {
            let step = if depth == 0 { self.pick_scan() } else { self.pick_step() };
            if !self.accepts_step(step) {
                continue;
            }

            // Several attempts with ever simpler inputs, so that steps with demands on them are not much rarer than others.
            for depth in [depth, depth.min(2), depth.min(2), depth.min(1)] {
                let mut depths = [depth.saturating_sub(1), self.random.random_range(0..depth.max(1))];
                if step.count_inputs() == 2 && self.random.random() {
                    depths.reverse();
                }

                let query = Query(
                    step,
                    depths[..step.count_inputs()].iter().map(|depth| self.generate_query(*depth)).collect(),
                );
                if self.accepts(&query) {
                    return query;
                }
            }
        }
    }

    /// Joins a stream with the table of upserts, or with rows that are computed from the bounded table.
    fn generate_enrichment(&mut self) -> Query {
        loop {
            let stream = Query(Step::Scan(self.pick(&[Table::A, Table::B])), Vec::new());
            let join = self.pick(&[JoinType::Inner, JoinType::Inner, JoinType::Left]);
            let step =
                self.pick(&[Step::Join(join), Step::Enrich(join), Step::BroadcastJoin(join), Step::RuleJoin(join)]);

            let mut inputs = vec![stream];
            if step.count_inputs() == 2 {
                // With a TTL, no step over the bounded table is accepted.
                let depth = self.pick(&[0, usize::from(!self.features.contains(&Feature::Ttl))]);
                self.reads_only_file = true;
                inputs.push(self.generate_query(depth));
                self.reads_only_file = false;
                if self.random.random_bool(0.4) {
                    self.toggle_filter(&mut inputs[1]);
                }
            }

            let query = Query(step, inputs);
            if self.accepts(&query) {
                return query;
            }
        }
    }

    fn add_insert(&mut self) -> Insert {
        // With late rows, few queries have one right result.
        let needs_exact_lateness = self.uses(Feature::LateRows, 0.6);
        let needs_site = !needs_exact_lateness && self.inserts.is_empty() && self.uses(Feature::SiteSinks, 1.0);
        let needs_exact_backlog = self.uses(Feature::Backlog, 0.5);
        let query = loop {
            let depth = if self.has_any(&[Feature::OneStep]) || self.uses(Feature::Variety, 0.6) {
                1
            } else {
                self.pick(&[1, 2, 2, 2, 3, 4])
            };
            let is_similar =
                !self.inserts.is_empty() && !self.has_any(&[Feature::Variety]) && self.random.random_bool(0.7);
            let mut query = match () {
                () if self.inserts.len() == 3 && self.uses(Feature::Variety, 0.9) => self.generate_edit_target(),
                () if self.uses(Feature::Dimensions, 0.8) => self.generate_enrichment(),
                () if is_similar && self.uses(Feature::Edits, 0.2) => self.inserts[0].query.clone(),
                () if is_similar && self.uses(Feature::Edits, 0.15) => self.extend_first_query(),
                () if is_similar => self.vary_insert().query,
                () if depth > 1 && self.uses(Feature::TextEdit, 0.8) => self.generate_summary(),
                () => self.generate_query(depth),
            };
            if self.uses(Feature::Aggregations, 0.15) && !self.has_any(&[Feature::Tiers]) {
                query = self.unite_with_variant(query);
            }
            if query.is_local() && self.uses(Feature::SiteSinks, 0.8) && !self.features.contains(&Feature::Ttl) {
                let joined =
                    Query(Step::BroadcastJoin(self.pick(&[JoinType::Inner, JoinType::Left])), vec![query.clone()]);
                if self.accepts(&joined) {
                    query = joined;
                }
            }
            if query.list_tables().iter().any(|table| *table != Table::File)
                && (!needs_exact_backlog || allowances::accepts_backlog(&query))
                && (!needs_site || query.is_local())
                && (!needs_exact_lateness || query.find_late_row_filter().is_some())
            {
                break query;
            }
        };

        let upserts = query.is_keyed_by_id() && self.uses(Feature::UpsertSinks, 0.8);
        let insert =
            Insert { sink: self.inserts.len(), upserts, has_extra_aggregate: self.uses(Feature::Edits, 0.5), query };
        self.inserts.push(insert.clone());
        insert
    }
}
