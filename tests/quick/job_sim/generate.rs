//! Generates a scenario from a seed.

use crate::allowances;
use crate::query::{Aggregate, Frame, JoinType, Query, Step, Table, Window};
use crate::scenario::{Edit, Event, Feature, Insert, Job, Scenario, WATERMARK_DELAY_MS, Write};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeSet, VecDeque};

/// Each feature, and the share of seeds that have it. Features that restrict queries or checks are rarer.
const FEATURES: [(Feature, f64); 30] = [
    (Feature::Changelogs, 0.5),
    (Feature::KeyOnlyChanges, 0.4),
    (Feature::Metadata, 0.3),
    (Feature::Nulls, 0.5),
    (Feature::BadReadings, 0.3),
    (Feature::Bursts, 0.06),
    (Feature::Disorder, 0.5),
    (Feature::LateRows, 0.12),
    (Feature::Pauses, 0.6),
    (Feature::IdleTimeout, 0.35),
    (Feature::Ttl, 0.12),
    (Feature::Parallelism, 0.7),
    (Feature::StarvedChannels, 0.5),
    (Feature::Spilling, 0.3),
    (Feature::Checkpoints, 0.5),
    (Feature::Kills, 0.4),
    (Feature::Restarts, 0.3),
    (Feature::Edits, 0.4),
    (Feature::UpsertSinks, 0.5),
    (Feature::Ties, 0.15),
    (Feature::ClockSteps, 0.2),
    (Feature::StoredWatermarks, 0.3),
    (Feature::Tiers, 0.12),
    (Feature::Region, 0.4),
    (Feature::SiteSinks, 0.3),
    (Feature::LongTtl, 0.15),
    (Feature::ShortPauses, 0.3),
    (Feature::FutureRows, 0.1),
    (Feature::FewKeys, 0.4),
    (Feature::Backlog, 0.15),
];

/// Where the first feature is on, the second is off.
const EXCLUSIONS: [(Feature, Feature); 6] = [
    (Feature::Backlog, Feature::Ttl),
    (Feature::Backlog, Feature::SiteSinks),
    (Feature::Backlog, Feature::Edits),
    // Timeouts follow the clock.
    (Feature::Ttl, Feature::ClockSteps),
    (Feature::IdleTimeout, Feature::ClockSteps),
    (Feature::Ttl, Feature::LongTtl),
];

/// The first feature needs the second.
const REQUIREMENTS: [(Feature, Feature); 4] = [
    (Feature::Backlog, Feature::IdleTimeout),
    (Feature::Region, Feature::Tiers),
    (Feature::SiteSinks, Feature::Tiers),
    (Feature::ShortPauses, Feature::IdleTimeout),
];

/// With more such rows, a source would take its own clock for the wrong one.
const FUTURE_ROWS_MAX: usize = 2;

/// The most steps of a query, with its scans.
const STEPS_MAX: usize = 7;

/// Planning takes most of a scenario's time, so this many consecutive seeds share their SQL, with other rows and faults.
const SEEDS_PER_JOB: u64 = 4;

pub fn generate_scenario(seed: u64) -> Scenario {
    let mut random = SmallRng::seed_from_u64(seed / SEEDS_PER_JOB);
    let mut features: BTreeSet<Feature> =
        FEATURES.iter().filter(|(_, share)| random.random_bool(*share)).map(|(feature, _)| *feature).collect();
    for (feature, required) in REQUIREMENTS {
        if !features.contains(&required) {
            features.remove(&feature);
        }
    }
    for (feature, excluded) in EXCLUSIONS {
        if features.contains(&feature) {
            features.remove(&excluded);
        }
    }
    let mut generator = Generator { random, features, inserts: Vec::new() };

    let inserts = (0..generator.pick(&[1, 1, 1, 2, 2, 3])).map(|_| generator.add_insert()).collect();
    let job = Job {
        inserts,
        has_extra_first: generator.random.random(),
        zone_hours: generator.uses(Feature::Edits, 0.2).then_some(0),
        has_second_key_first: generator.random.random_bool(0.3).then_some(false),
        ..Job::default()
    };
    let parallelisms = [(); 3].map(|()| generator.pick_parallelism());
    let edits = (0..if generator.uses(Feature::Edits, 1.0) { generator.pick(&[1, 2, 3]) } else { 0 })
        .map(|_| generator.generate_edit(&job))
        .collect();

    generator.random = SmallRng::seed_from_u64(!seed);
    let events = generator.generate_events(&parallelisms, edits);
    Scenario {
        schedule: seed,
        parallelism: parallelisms[0],
        partitions: if generator.needs_one_partition() { 1 } else { generator.pick(&[1, 1, 2, 3]) },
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

    /// Whether any revision has such a step.
    fn has_step(&self, matches: impl Fn(Step) -> bool) -> bool {
        self.inserts.iter().any(|insert| insert.query.any(&matches))
    }

    fn sorts_ties(&self) -> bool {
        self.features.contains(&Feature::Ties) && self.has_step(Step::needs_distinct_times)
    }

    /// Whether a result depends on the order of arrival, which only one partition determines.
    fn needs_one_partition(&self) -> bool {
        self.sorts_ties() || self.has_step(Step::reads_arrival_order)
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
            Aggregate::Median,
            Aggregate::Lists,
            Aggregate::Decimal,
            Aggregate::Ends,
        ]);
        let join = self.pick(&[JoinType::Inner, JoinType::Left]);
        let pairing = self.pick(&[join, join, JoinType::Right, JoinType::Full]);
        let any_join = self.pick(&[pairing, pairing, pairing, JoinType::Semi, JoinType::Anti]);
        let number = self.pick(&[2, 3, 4]);

        let window = self.pick(&[
            Window::Tumble,
            Window::Offset,
            Window::Hop,
            Window::Cumulate,
            Window::Session,
            Window::Session,
        ]);

        match self.random.random_range(0..54) {
            0 | 1 => Step::Filter(number),
            2 => Step::Rekey(number),
            3 => self.pick(&[Step::Unnest, Step::SumItems]),
            4 | 5 => Step::Union,
            6..=9 => Step::Group(aggregate),
            10 => Step::Distinct,
            11 | 12 => Step::TopN { limit: self.pick(&[1, 2, 3]), numbered: self.random.random() },
            13 => Step::FirstRow,
            14 => Step::LastRow,
            15..=18 | 39 | 40 => Step::Window(window, aggregate),
            19 => self.pick(&[Step::WindowTopN, Step::WindowRank, Step::WindowLastRow]),
            20 | 21 | 41 => Step::Over(self.pick(&[Frame::Rows, Frame::Range, Frame::Unbounded]), aggregate),
            22 | 33 | 42 => self.pick(&[Step::Pattern, Step::Climb, Step::Streak, Step::Echo]),
            43 => self.pick(&[Step::Lag, Step::Numbering]),
            34 => Step::FilteredJoin(any_join),
            35 => Step::LookupJoin(join),
            23 | 24 => Step::Join(any_join),
            25 | 26 => Step::Enrich(join),
            27 | 36 => self.pick(&[Step::IntervalJoin(any_join), Step::IntervalJoin(pairing), Step::BackwardJoin]),
            28 => Step::WindowJoin(any_join),
            29 | 37 => Step::TemporalJoin(join),
            30 => Step::BroadcastJoin(join),
            31 => Step::RuleJoin(join),
            32 | 44 => self.pick(&[
                Step::CounterIncrease { max_step: number },
                Step::Resample,
                Step::Integral(Window::Tumble),
                Step::Integral(Window::Session),
            ]),
            45 | 46 => self.pick(&[Step::Function, Step::Function, Step::Predict]),
            47 => self.pick(&[Step::Total(aggregate), Step::ClockWindow]),
            48 | 49 => self.pick(&[Step::Limit, Step::TopCounts, Step::RunningSum]),
            50 => self.pick(&[Step::WindowRows(window), Step::WindowRows(Window::Session)]),
            51 => self.pick(&[Step::FirstArrival, Step::LastArrival]),
            52 => Step::SetOperation { intersects: self.random.random(), all: self.random.random() },
            53 => self.pick(&[Step::NotIn, Step::AboveMean, Step::NullSafeJoin(any_join)]),
            _ => self.pick(&[Step::SetEventTime, Step::Learn, Step::DetectChange, Step::Recommend]),
        }
    }

    fn accepts(&self, query: &Query) -> bool {
        let multiplies_rows = self.features.contains(&Feature::Bursts) && query.any(|step| step.count_inputs() == 2);
        let pairings = query
            .list_subqueries()
            .iter()
            .filter(|query| {
                matches!(
                    query.0,
                    Step::Join(_)
                        | Step::FilteredJoin(_)
                        | Step::NullSafeJoin(_)
                        | Step::IntervalJoin(_)
                        | Step::BackwardJoin
                        | Step::WindowJoin(_)
                )
            })
            .count();

        let sorts_unordered_rows =
            |query: &&Query| query.0.needs_distinct_times() && !query.1[query.1.len() - 1].keeps_arrival_order();

        query.derive_properties().is_some()
            && query.list_subqueries().len() <= STEPS_MAX
            && pairings <= if self.features.contains(&Feature::Ttl) { 1 } else { 2 }
            && !multiplies_rows
            // The planner refuses processing-time windows over the rows of sites.
            && !(self.features.contains(&Feature::Tiers) && query.any(|step| step == Step::ClockWindow))
            && !(self.features.contains(&Feature::Ties) && query.list_subqueries().iter().any(sorts_unordered_rows))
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
        let needs_site = !needs_exact_lateness && self.inserts.is_empty() && self.uses(Feature::SiteSinks, 1.0);
        let query = loop {
            let depth = self.pick(&[1, 1, 2, 2, 2, 3, 4]);
            let is_similar = !self.inserts.is_empty() && self.random.random_bool(0.7);
            let mut query = if is_similar { self.vary_insert().query } else { self.generate_query(depth) };
            if query.is_local() && self.uses(Feature::SiteSinks, 0.8) && !self.features.contains(&Feature::Ttl) {
                query = Query(Step::BroadcastJoin(self.pick(&[JoinType::Inner, JoinType::Left])), vec![query]);
            }
            if query.list_tables().iter().any(|table| *table != Table::File)
                && (!self.features.contains(&Feature::Backlog) || allowances::accepts_backlog(&query))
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

    fn generate_edit(&mut self, job: &Job) -> Edit {
        // Edits that change nothing in most jobs.
        let special_edits = [
            (Edit::ChangeZone, job.zone_hours.is_some()),
            (Edit::ChangeModule, self.has_step(|step| step == Step::Function)),
            (
                Edit::ChangeAggregateFilter,
                self.has_step(|step| matches!(step, Step::Group(Aggregate::Count) | Step::Window(_, Aggregate::Count))),
            ),
            (
                Edit::OmitX,
                self.inserts.len() == 1
                    && self.has_step(|step| matches!(step, Step::Join(_) | Step::FilteredJoin(_) | Step::TopN { .. })),
            ),
            (Edit::ReorderKeys, job.has_second_key_first.is_some()),
        ];
        for (edit, applies) in special_edits {
            if applies && self.random.random_bool(0.3) {
                return edit;
            }
        }

        match self.random.random_range(0..15) {
            0..=2 => Edit::Put(self.add_insert()),
            3 | 4 | 13 => {
                let insert = self.vary_insert();
                self.inserts.push(insert.clone());
                Edit::Put(insert)
            }
            14 => self.pick(&[Edit::ToggleOptions, Edit::ReorderColumns]),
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
        // event-time.md: rows with the time of the watermark may be emitted before the other rows with that time arrive.
        let avoids_watermark = self.sorts_ties() || self.has_step(|step| matches!(step, Step::TemporalJoin(_)));
        let longest_delay_ms = WATERMARK_DELAY_MS - i64::from(avoids_watermark);
        let delay_ms = match () {
            () if self.uses(Feature::LateRows, 0.2) => WATERMARK_DELAY_MS + self.pick(&[1, 1_000, 4_000]),
            () if self.uses(Feature::Disorder, 0.4) => self.pick(&[250, 1_000, 2_000, longest_delay_ms]),
            // The last millisecond of a window.
            () if self.uses(Feature::Disorder, 0.2) => 1,
            () => 0,
        };

        let keys = if self.features.contains(&Feature::FewKeys) { 1..3 } else { 0..4 };
        // Without a gap, a row with the longest delay may have exactly the time of the watermark.
        let has_no_gap = self.uses(Feature::Ties, 0.4) || delay_ms == WATERMARK_DELAY_MS && self.random.random();

        Write {
            table: self.pick(&tables),
            id: self.random.random_range(0..5),
            k: (!self.uses(Feature::Nulls, 0.1)).then(|| self.random.random_range(keys)),
            v: (!self.uses(Feature::Nulls, 0.1)).then(|| self.random.random_range(0..8)),
            x,
            deletes: self.random.random_bool(0.2),
            changes_id: !self.features.contains(&Feature::Ttl) && self.random.random_bool(0.2),
            gap_ms: if has_no_gap { 0 } else { self.pick(&[250, 250, 500, 1_000, 2_000]) },
            delay_ms,
            burst: if self.uses(Feature::Bursts, 0.07) { 300 } else { 0 },
            is_future: false,
        }
    }

    fn generate_events(&mut self, parallelisms: &[u32], mut edits: VecDeque<Edit>) -> Vec<Event> {
        // With a TTL, pauses repeat rows.
        let writes = if self.features.contains(&Feature::Ttl) { 8 } else { self.random.random_range(10..40) };
        let once = 1.0 / f64::from(writes);

        // These steps would carry their values through the years, or take the row's time for their watermark.
        let accepts_future_rows = !self.has_step(|step| step.fills_gaps() || step == Step::SetEventTime);
        let mut future_rows = 0;

        let mut events = Vec::new();
        for _ in 0..writes {
            let mut write = self.generate_write();
            write.is_future = accepts_future_rows
                && future_rows < FUTURE_ROWS_MAX
                && matches!(write.table, Table::A | Table::B)
                && write.burst == 0
                && self.uses(Feature::FutureRows, 2.0 * once);
            future_rows += usize::from(write.is_future);
            events.push(Event::Write(write));

            if self.random.random() {
                events.push(Event::Run(self.pick(&[3, 20, 200])));
            }
            if self.uses(Feature::ShortPauses, 4.0 * once) {
                events.push(Event::Pause(self.pick(&[1, 2, 2, 4])));
            } else if !self.features.contains(&Feature::ShortPauses) && self.uses(Feature::Pauses, 2.0 * once) {
                events.push(Event::Pause(self.pick(&[2, 4, 7])));
            }
            if self.uses(Feature::Backlog, 2.0 * once) {
                events.push(Event::Outage(self.pick(&[6, 12])));
            }
            if self.uses(Feature::Checkpoints, 2.0 * once) {
                events.push(Event::Commit);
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
            // Behind an idle gateway's cut link, rows are late.
            if self.uses(Feature::Tiers, 3.0 * once) && !self.features.contains(&Feature::IdleTimeout) {
                events.push(Event::ToggleLink(self.pick(&[0, 1])));
            }
            if self.uses(Feature::Edits, 2.5 * once) {
                events.extend(edits.pop_front().map(Event::Edit));
            }
        }
        events
    }
}
