//! Draws the steps of queries.

use super::Generator;
use crate::query::{
    Aggregate, Calendar, CalendarUnit, Condition, Frame, JoinType, Learner, Pattern, Skip, Step, Table, Training,
    ValueType, Variable, Window,
};
use crate::scenario::Feature;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

impl Generator {
    pub(super) fn pick_scan(&mut self) -> Step {
        if self.reads_only_file {
            return Step::Scan(Table::File);
        }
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

    pub(super) fn pick_step(&mut self) -> Step {
        use crate::query::Window as Windows;
        use Step::*;

        if self.calls_process_functions && self.random.random_bool(0.35) {
            return self.pick(&[Process, Process, Process, ArrivalProcess]);
        }

        let aggregate = self.pick_aggregate();
        let join = self.pick(&[JoinType::Inner, JoinType::Left]);
        let pairing = self.pick(&[join, join, JoinType::Right, JoinType::Full]);
        let any_join = self.pick(&[pairing, pairing, pairing, JoinType::Semi, JoinType::Anti]);
        let number = self.pick(&[2, 3, 4]);
        let limit = self.pick(&[1, 2, 3]);
        let frame =
            self.pick(&[Frame::Rows, Frame::Rows, Frame::Range, Frame::Range, Frame::Unbounded, Frame::AllRows]);
        let learner = self.pick(&[
            Learner::Baseline,
            Learner::PageHinkley,
            Learner::Recommender,
            Learner::Policy,
            Learner::ProposalCount,
            Learner::FixedBaseline,
            Learner::Classifier,
            Learner::ControlChart,
            Learner::Novelty,
        ]);
        let grid = self.pick_grid();
        let window = self.pick(&[grid, grid, grid, Windows::Session]);
        let least_ms = self.pick(&[-3_000, -1_000, 0, 500]);
        let most_ms = least_ms + self.pick(&[0, 1_000, 2_500]);

        if self.uses(Feature::Variety, 0.9) {
            let with_models = [Drift, Drift, DetectChange, Recommend, Predict, Score, Learn, Crossings, Track];
            let joins = [WindowJoin, IntervalJoin, TemporalJoin, LookupJoin].map(|step| step(join));
            let series = [SetEventTime, Resample, Gauge(grid), Climb];
            let others = [SumItems, Unnest, RunningSum, WindowTopN];
            return self.pick(&[&with_models[..], &joins, &series, &others].concat());
        }

        if self.uses(Feature::Aggregations, 0.7) {
            let aggregate = self.pick(&[aggregate, aggregate, Aggregate::Count]);
            let ranking = TopN { limit, numbered: false };
            let window = self.pick(&[window, window, Windows::Session]);
            let row_wise = self.pick_row_wise_step();
            return self.pick(&[
                Group(aggregate),
                Group(aggregate),
                Window(window, aggregate),
                Join(join),
                Filter(number),
                ranking,
                row_wise,
            ]);
        }

        // These have other data structures for a key with many rows.
        if self.uses(Feature::Bursts, 0.35) {
            let patterns = [self.pick_pattern(), self.pick_waiting_pattern()].map(Match);
            let others = [EndTimes, TopSum { limit }, Group(Aggregate::Median), Outputs(Learner::PageHinkley)];
            return self.pick(&[&patterns[..], &others].concat());
        }
        if self.uses(Feature::TimedSteps, 0.7) {
            let windows = Window(window, aggregate);
            return self.pick(&[
                windows,
                windows,
                Over(frame, aggregate),
                Lag,
                FirstRow,
                Union,
                IntervalJoin(join),
                TemporalJoin(join),
            ]);
        }

        // Each family has a weight, which its steps share.
        let families: &[(u32, &[Step])] = &[
            (3, &[Filter(number), Filter(number), Rekey(number)]),
            (2, &[Unnest, Items, SumItems]),
            (2, &[Union]),
            (2, &[Function, Function, Predict]),
            (6, &[Group(aggregate), Group(aggregate), Group(aggregate), Total(aggregate)]),
            (3, &[Rollup, EndTimes, TopSum { limit }, TopSum { limit: 70 }]),
            (2, &[Distinct, SetOperation { intersects: self.random.random(), all: self.random.random() }]),
            (3, &[TopN { limit, numbered: self.random.random() }]),
            (5, &[Limit, TopCounts, TopTies { limit }, TopTies { limit }, RunningSum, RunningRank]),
            (3, &[FirstRow, FirstRow, LastRow, LastRow, FirstArrival, LastArrival]),
            (8, &[Window(window, aggregate)]),
            (3, &[WindowTotal(grid, aggregate), WindowRows(window), WindowRows(Windows::Session), ClockWindow]),
            (2, &[WindowTopN, WindowRank, WindowLastRow, WindowTies, WindowLeaders]),
            (4, &[Over(frame, aggregate)]),
            (2, &[Lag, Numbering, Ranking, MixedFrames, ArrivalOver(aggregate)]),
            (1, &[Pattern, Climb, Streak, Echo]),
            (5, &[Match(self.pick_pattern())]),
            (1, &[ArrivalMatch(crate::query::Pattern { has_time_limit: false, ..self.pick_pattern() })]),
            (5, &[Join(any_join), Join(any_join), FilteredJoin(any_join), Enrich(join), Enrich(join)]),
            (1, &[NotIn, AboveMean, NullSafeJoin(any_join)]),
            (3, &[IntervalJoin(any_join), BackwardJoin, RangeJoin { join: any_join, least_ms, most_ms }]),
            (2, &[WindowJoin(any_join), HopJoin(any_join)]),
            (3, &[TemporalJoin(join), VersionJoin(join)]),
            (3, &[LookupJoin(join), MultiLookup(join), VersionedLookup]),
            (3, &[BroadcastJoin(join), UnequalBroadcast(join), DerivedBroadcast(join), RuleJoin(join)]),
            (3, &[CounterIncrease { max_step: number }, Gauge(grid), Rate(grid), SeriesTotal]),
            (3, &[Resample, Interpolate, Integral(Windows::Tumble), Integral(Windows::Session)]),
            (2, &[SetEventTime, SetEventTime, Learn, DetectChange, Recommend]),
            (3, &[Regress, Outputs(learner), Outputs(learner), Outputs(learner)]),
            (3, &[Score, VersionedScore, Drift]),
            (5, &[Training::ByClock, Training::ByPeriod, Training::Windowed, Training::Federated].map(Train)),
            (3, &[Track, Crossings, FreshRows]),
            (6, &[CalendarWindow(self.pick_calendar())]),
        ];
        let favorites = self.favorites;
        let seed = if self.uses(Feature::FewSteps, 0.8) { self.pick(&favorites) } else { self.random.random() };
        let family = families.choose_weighted(&mut SmallRng::seed_from_u64(seed), |(weight, _)| *weight);
        self.pick(family.expect("positive weights").1)
    }

    pub(super) fn pick_row_wise_step(&mut self) -> Step {
        use Step::*;

        let join = self.pick(&[JoinType::Inner, JoinType::Left]);
        let joins = [LookupJoin, MultiLookup, BroadcastJoin, UnequalBroadcast].map(|step| step(join));
        self.pick(&[&joins[..], &[Rekey(2), Unnest, Items, SumItems, Predict, Score]].concat())
    }

    fn pick_aggregate(&mut self) -> Aggregate {
        let value_type = self.pick(&ValueType::ALL);
        match self.random.random_range(0..5) {
            0 | 1 => self.pick(&Aggregate::COMMON),
            2 | 3 => self.pick(&Aggregate::RARE),
            _ => Aggregate::Typed(value_type, [(); 2].map(|()| self.pick(value_type.list_functions()))),
        }
    }

    fn pick_calendar(&mut self) -> Calendar {
        Calendar {
            window: self.pick(&[Window::Tumble, Window::Hop, Window::Cumulate]),
            unit: self.pick(&[CalendarUnit::Hour, CalendarUnit::Day, CalendarUnit::Month]),
            is_autumn: self.random.random(),
            measures_time: self.random.random_bool(0.4),
        }
    }

    fn pick_grid(&mut self) -> Window {
        let rare = self.pick(&[Window::OffsetHop, Window::OffsetCumulate, Window::FineHop]);
        self.pick(&[Window::Tumble, Window::Offset, Window::Hop, Window::Cumulate, rare])
    }

    fn pick_pattern(&mut self) -> Pattern {
        let reads_other_rows = self.random.random();
        loop {
            let mut variables = [(); 3].map(|()| self.pick_variable(reads_other_rows));
            variables[2].is_greedy = false;

            let skip = self.pick(&[Skip::PastLastRow, Skip::ToNextRow, Skip::ToFirst, Skip::ToLast]);
            let pattern = Pattern { variables, skip, has_time_limit: self.random.random_bool(0.6) };
            if pattern.is_valid() {
                return pattern;
            }
        }
    }

    /// A pattern whose partial matches pile up until a rare value ends them.
    fn pick_waiting_pattern(&mut self) -> Pattern {
        let single = Variable { least: 1, most: Some(1), is_greedy: false, condition: Condition::Any };
        let (condition, end) = self.pick(&[
            (Condition::Rises, Condition::Above(3)),
            (Condition::HasParity, Condition::Above(3)),
            (Condition::IsSoon, Condition::Above(3)),
            (Condition::IsSoon, Condition::WithinRange),
        ]);
        let repeated = Variable { least: self.pick(&[1, 2]), most: None, condition, ..single };

        Pattern { variables: [single, repeated, Variable { condition: end, ..single }], ..self.pick_pattern() }
    }

    fn pick_variable(&mut self, reads_other_rows: bool) -> Variable {
        use Condition::*;

        let (least, most) = self.pick(&[
            (1, Some(1)),
            (1, Some(1)),
            (2, Some(2)),
            (0, Some(1)),
            (0, Some(2)),
            (1, Some(2)),
            (2, Some(3)),
            (0, None),
            (1, None),
            (2, None),
        ]);
        let condition = if reads_other_rows && self.random.random_bool(0.6) {
            self.pick(&[Rises, StaysNear, HasParity, Changes, SumBelow(9), IsSoon, WithinSum, WithinRange])
        } else {
            self.pick(&[Any, Above(1), Above(3), Below(4), Below(6)])
        };
        Variable { least, most, is_greedy: self.random.random(), condition }
    }
}
