//! Generates a scenario from a seed.

use crate::allowances;
use crate::query::{Aggregate, Frame, JoinType, Query, Step, Table, Window};
use crate::scenario::{Edit, Event, Feature, Insert, Job, Scenario, WATERMARK_DELAY_MS, Write};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeSet, VecDeque};

/// Each feature, and the share of seeds that have it. Features that restrict queries or checks are rarer.
pub const FEATURES: [(Feature, f64); 23] = [
    (Feature::Changelogs, 0.5),
    (Feature::KeyOnlyChanges, 0.4),
    (Feature::Metadata, 0.3),
    (Feature::Nulls, 0.5),
    (Feature::BadReadings, 0.3),
    (Feature::Bursts, 0.06),
    (Feature::Disorder, 0.5),
    (Feature::LateRows, 0.1),
    (Feature::Pauses, 0.6),
    (Feature::IdleTimeout, 0.35),
    (Feature::Ttl, 0.15),
    (Feature::Parallelism, 0.7),
    (Feature::StarvedChannels, 0.5),
    (Feature::Spilling, 0.3),
    (Feature::Checkpoints, 0.5),
    (Feature::Kills, 0.4),
    (Feature::Restarts, 0.3),
    (Feature::Edits, 0.4),
    (Feature::UpsertSinks, 0.5),
    (Feature::Ties, 0.1),
    (Feature::ClockSteps, 0.2),
    (Feature::StoredWatermarks, 0.3),
    (Feature::Tiers, 0.1),
];

/// Where the first feature is on, the second is off.
const EXCLUSIONS: [(Feature, Feature); 4] = [
    // Timeouts follow the clock.
    (Feature::Ttl, Feature::ClockSteps),
    (Feature::IdleTimeout, Feature::ClockSteps),
    // The simulated link neither carries a stream over to new SQL, nor reports idle sites.
    (Feature::Tiers, Feature::Edits),
    (Feature::Tiers, Feature::IdleTimeout),
];

/// The most steps of a query, with its scans.
const STEPS_MAX: usize = 7;

/// Planning takes most of a scenario's time, so this many consecutive seeds share their SQL, with other rows and faults.
const SEEDS_PER_JOB: u64 = 4;

pub fn generate_scenario(seed: u64) -> Scenario {
    let mut random = SmallRng::seed_from_u64(seed / SEEDS_PER_JOB);
    let mut features: BTreeSet<Feature> =
        FEATURES.iter().filter(|(_, share)| random.random_bool(*share)).map(|(feature, _)| *feature).collect();
    for (feature, excluded) in EXCLUSIONS {
        if features.contains(&feature) {
            features.remove(&excluded);
        }
    }
    let mut generator = Generator { random, features, inserts: Vec::new() };

    let inserts = (0..generator.pick(&[1, 1, 1, 2, 2, 3])).map(|_| generator.add_insert()).collect();
    let job = Job { inserts, has_extra_first: generator.random.random(), ..Job::default() };
    let parallelisms = [(); 3].map(|()| generator.pick_parallelism());
    let edits = (0..if generator.uses(Feature::Edits, 1.0) { generator.pick(&[1, 2, 3]) } else { 0 })
        .map(|_| generator.generate_edit())
        .collect();

    generator.random = SmallRng::seed_from_u64(!seed);
    let events = generator.generate_events(&parallelisms, edits);
    Scenario {
        schedule: seed,
        parallelism: parallelisms[0],
        partitions: generator.pick(&[1, 1, 2, 3]),
        features: generator.features,
        job,
        events,
    }
}

struct Generator {
    random: SmallRng,
    features: BTreeSet<Feature>,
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

    fn pick_parallelism(&mut self) -> u32 {
        if self.uses(Feature::Parallelism, 0.9) && !self.uses(Feature::LateRows, 0.6) {
            self.pick(&[2, 3, 4])
        } else {
            1
        }
    }

    fn pick_scan(&mut self) -> Step {
        if self.uses(Feature::Changelogs, 0.5) {
            return Step::Scan(self.pick(&[Table::Upserts, Table::Debezium]));
        }

        let table = self.pick(&[Table::A, Table::A, Table::B]);
        match self.random.random_range(0..10) {
            0 => Step::Scan(Table::File),
            1 => Step::Values(self.pick(&[2, 3])),
            2 => Step::HintedScan(table),
            _ => Step::Scan(table),
        }
    }

    fn pick_step(&mut self) -> Step {
        let aggregate = self.pick(&[
            Aggregate::Sum,
            Aggregate::Max,
            Aggregate::Count,
            Aggregate::Distinct,
            Aggregate::Variance,
            Aggregate::Average,
        ]);
        let join = self.pick(&[JoinType::Inner, JoinType::Left]);
        let pairing = self.pick(&[join, join, JoinType::Right, JoinType::Full]);
        let any_join = self.pick(&[pairing, pairing, pairing, JoinType::Semi, JoinType::Anti]);
        let number = self.pick(&[2, 3, 4]);

        match self.random.random_range(0..39) {
            0 | 1 => Step::Filter(number),
            2 => Step::Rekey(number),
            3 => self.pick(&[Step::Unnest, Step::SumItems]),
            4 | 5 => Step::Union,
            6..=9 => Step::Group(aggregate),
            10 => Step::Distinct,
            11 | 12 => Step::TopN { limit: self.pick(&[1, 2, 3]), numbered: self.random.random() },
            13 => Step::FirstRow,
            14 => Step::LastRow,
            15..=18 => {
                Step::Window(self.pick(&[Window::Tumble, Window::Hop, Window::Cumulate, Window::Session]), aggregate)
            }
            19 => Step::WindowTopN,
            20 | 21 => Step::Over(self.pick(&[Frame::Rows, Frame::Range, Frame::Unbounded]), aggregate),
            22 | 33 => self.pick(&[Step::Pattern, Step::Climb, Step::Lag]),
            34 => Step::FilteredJoin(any_join),
            35 => Step::LookupJoin(join),
            23 | 24 => Step::Join(any_join),
            25 | 26 => Step::Enrich(join),
            27 | 36 => Step::IntervalJoin(pairing),
            28 => Step::WindowJoin(pairing),
            29 | 37 => Step::TemporalJoin(join),
            30 | 31 => Step::BroadcastJoin(join),
            32 => self.pick(&[Step::CounterIncrease { max_step: number }, Step::Resample]),
            _ => self.pick(&[Step::SetEventTime, Step::Learn, Step::DetectChange]),
        }
    }

    fn accepts(&self, query: &Query) -> bool {
        let multiplies_rows = self.features.contains(&Feature::Bursts) && query.any(|step| step.count_inputs() == 2);
        let pairings = query
            .list_subqueries()
            .iter()
            .filter(|query| {
                matches!(query.0, Step::Join(_) | Step::FilteredJoin(_) | Step::IntervalJoin(_) | Step::WindowJoin(_))
            })
            .count();

        query.derive_properties().is_some()
            && query.list_subqueries().len() <= STEPS_MAX
            && pairings <= if self.features.contains(&Feature::Ttl) { 1 } else { 2 }
            && !multiplies_rows && !(self.features.contains(&Feature::Ties) && query.any(Step::needs_distinct_times))
// The simulated link carries no tables to sites.
&& !(self.features.contains(&Feature::Tiers) && query.any(|step| matches!(step, Step::BroadcastJoin(_))))
            && !(self.features.contains(&Feature::Ttl) && allowances::may_expire(query))
    }

    fn generate_query(&mut self, depth: usize) -> Query {
        loop {
            let step = if depth == 0 { self.pick_scan() } else { self.pick_step() };

            // Several attempts, so that steps with demands on their inputs are not much rarer than others.
            for _ in 0..4 {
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

    /// Redraws the arguments of one step, or puts a filter after it.
    fn mutate(&mut self, query: &mut Query) {
        if !query.1.is_empty() && self.random.random() {
            let input = self.random.random_range(0..query.1.len());
            return self.mutate(&mut query.1[input]);
        }
        if self.random.random_bool(0.25) {
            *query = Query(Step::Filter(self.pick(&[2, 4])), vec![query.clone()]);
            return;
        }

        loop {
            let step = if query.1.is_empty() { self.pick_scan() } else { self.pick_step() };
            if std::mem::discriminant(&step) == std::mem::discriminant(&query.0) {
                query.0 = step;
                return;
            }
        }
    }

    /// One of the INSERTs so far, with a similar query.
    fn vary_insert(&mut self) -> Insert {
        loop {
            let mut insert = self.pick(&self.inserts.clone());
            self.mutate(&mut insert.query);
            if self.accepts(&insert.query) && (!insert.upserts || insert.query.is_keyed_by_id()) {
                return insert;
            }
        }
    }

    fn add_insert(&mut self) -> Insert {
        // With late rows, few queries have one right result.
        let needs_exact_lateness = self.uses(Feature::LateRows, 0.6);
        let query = loop {
            let depth = self.pick(&[1, 1, 2, 2, 2, 3, 4]);
            let is_similar = !self.inserts.is_empty() && self.random.random_bool(0.7);
            let query = if is_similar { self.vary_insert().query } else { self.generate_query(depth) };
            if query.list_tables().iter().any(|table| *table != Table::File)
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

    fn generate_edit(&mut self) -> Edit {
        match self.random.random_range(0..13) {
            0..=2 => Edit::Put(self.add_insert()),
            3 | 4 => Edit::Put(self.vary_insert()),
            5 => self.pick(&[Edit::Reverse, Edit::RemoveFirst]),
            6 | 7 => Edit::ToggleExtraAggregate,
            8 => Edit::ReorderAggregates,
            9 | 10 => Edit::OmitX,
            _ => self.pick(&[Edit::WidenValues, Edit::ChangeComputedKey, Edit::ChangeFile]),
        }
    }

    fn generate_write(&mut self) -> Write {
        let mut tables: Vec<Table> = self.inserts.iter().flat_map(|insert| insert.query.list_tables()).collect();
        tables.retain(|table| *table != Table::File);

        let x = match () {
            () if self.uses(Feature::BadReadings, 0.1) => self.pick(&["NaN".into(), format!("{:e}", 2f64.powi(126))]),
            () if self.uses(Feature::Nulls, 0.1) => "null".into(),
            () => self.pick(&["0.1", "0.7", "20", "33.3"]).into(),
        };
        let delay_ms = match () {
            () if self.uses(Feature::LateRows, 0.2) => WATERMARK_DELAY_MS + self.pick(&[1, 1_000, 4_000]),
            () if self.uses(Feature::Disorder, 0.4) => self.pick(&[250, 1_000, 2_000, WATERMARK_DELAY_MS]),
            // The last millisecond of a window.
            () if self.uses(Feature::Disorder, 0.2) => 1,
            () => 0,
        };

        Write {
            table: self.pick(&tables),
            id: self.random.random_range(0..5),
            k: (!self.uses(Feature::Nulls, 0.1)).then(|| self.random.random_range(0..4)),
            v: (!self.uses(Feature::Nulls, 0.1)).then(|| self.random.random_range(0..8)),
            x,
            deletes: self.random.random_bool(0.2),
            changes_id: !self.features.contains(&Feature::Ttl) && self.random.random_bool(0.2),
            gap_ms: if self.uses(Feature::Ties, 0.4) { 0 } else { self.pick(&[250, 250, 500, 1_000, 2_000]) },
            delay_ms,
            burst: if self.uses(Feature::Bursts, 0.07) { 300 } else { 0 },
        }
    }

    fn generate_events(&mut self, parallelisms: &[u32], mut edits: VecDeque<Edit>) -> Vec<Event> {
        // With a TTL, pauses repeat rows.
        let writes = if self.features.contains(&Feature::Ttl) { 8 } else { self.random.random_range(10..40) };
        let once = 1.0 / f64::from(writes);

        let mut events = Vec::new();
        for _ in 0..writes {
            events.push(Event::Write(self.generate_write()));
            if self.random.random() {
                events.push(Event::Run(self.pick(&[3, 20, 200])));
            }
            if self.uses(Feature::Pauses, 2.0 * once) {
                events.push(Event::Pause(self.pick(&[2, 4, 7])));
            }
            if self.uses(Feature::Checkpoints, 4.0 * once) {
                events.push(self.pick(&[
                    Event::Checkpoint,
                    Event::Checkpoint,
                    Event::Checkpoint,
                    Event::AbortCheckpoint,
                ]));
            }
            if self.uses(Feature::Kills, 2.0 * once) {
                events.push(Event::Kill);
            }
            if self.uses(Feature::Restarts, 1.5 * once) {
                events.push(Event::Restart { stops: self.random.random(), parallelism: self.pick(parallelisms) });
            }
            if self.uses(Feature::ClockSteps, once) {
                events.push(Event::StepClock(self.pick(&[-3_600, -2, 3_600])));
            }
            if self.uses(Feature::Tiers, 3.0 * once) {
                events.push(Event::ToggleLink(self.pick(&[0, 1])));
            }
            if self.uses(Feature::Edits, 2.5 * once) {
                events.extend(edits.pop_front().map(Event::Edit));
            }
        }
        events
    }
}
