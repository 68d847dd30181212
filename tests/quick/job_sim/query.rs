//! Generated queries. Every step reads and writes the columns of [`Row`], so that steps can be nested freely.

mod aggregate;
mod pattern;
mod properties;

use serde::{Deserialize, Serialize};

pub use aggregate::{Aggregate, Function, ValueType};
pub use pattern::{Condition, Pattern, Skip, Variable};

/// A row of any table or step. `id` is unique among the rows of a result.
#[derive(Clone, Debug, Default)]
pub struct Row {
    pub id: String,
    pub k: Option<i64>,
    pub v: Option<i64>,
    pub x: Option<f64>,
    pub ts: Option<i64>,
    /// The result of [`crate::scenario::Insert::has_extra_aggregate`].
    pub extra: Option<i64>,
    /// The watermark when the row arrives, if that is known.
    pub watermark: Option<i64>,
    /// The number of writes before this row's, or before a sink got it.
    pub arrival: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Table {
    A,
    B,
    Upserts,
    Debezium,
    File,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Window {
    Tumble,
    /// Tumbling windows with an offset.
    Offset,
    Hop,
    Cumulate,
    Session,
    OffsetHop,
    OffsetCumulate,
    /// Hopping windows of 36 slices.
    FineHop,
}

impl Window {
    /// Whether a row's window depends on other rows, or a row has several.
    pub fn overlaps(self) -> bool {
        !matches!(self, Window::Tumble | Window::Offset)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Learner {
    Baseline,
    Policy,
    ProposalCount,
    /// A baseline that is final after its warm-up.
    FixedBaseline,
    ControlChart,
    Novelty,
    /// A logistic regression over a category and an array.
    Classifier,
    PageHinkley,
    /// Its outputs are compared only with those of a run without faults.
    Recommender,
}

/// When a learner publishes versions, and what they are fitted to.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Training {
    ByClock,
    ByPeriod,
    /// Each period's version is fitted to the rows of a training window.
    Windowed,
    /// The newest rows of each site.
    Federated,
}

/// Windows in the local time of Oslo, over rows whose times are stretched to hours or weeks.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Calendar {
    /// `Tumble`, `Hop` or `Cumulate`. The last two span three units.
    pub window: Window,
    pub unit: CalendarUnit,
    /// Whether the rows begin before the clocks go back, or else before they go forward.
    pub is_autumn: bool,
    /// Whether a time-series aggregate measures the seconds of each window since the key's first row.
    pub measures_time: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum CalendarUnit {
    Hour,
    Day,
    Month,
}

impl Calendar {
    /// When summer time began and ended in 2024.
    pub const SUMMER_MS: std::ops::Range<i64> = 1_711_846_800_000..1_729_990_800_000;

    /// The instant for a row's time. The clocks change in the sixth second of a scenario.
    pub fn stretch_time(self, time_ms: i64) -> i64 {
        let factor = match self.unit {
            CalendarUnit::Hour => 1_800,
            CalendarUnit::Day => 14_400,
            CalendarUnit::Month => 345_600,
        };
        let change_ms = if self.is_autumn { Calendar::SUMMER_MS.end } else { Calendar::SUMMER_MS.start };
        change_ms + (time_ms - 66_000) * factor
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Frame {
    Rows,
    Range,
    Unbounded,
    /// `ROWS UNBOUNDED PRECEDING`.
    AllRows,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum JoinType {
    Inner,
    Left,
    Right,
    Full,
    Semi,
    Anti,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    Scan(Table),
    /// Reads an append-only table through another one's definition and an OPTIONS hint.
    HintedScan(Table),
    Values(i64),
    /// Keeps rows whose `v` is greater.
    Filter(i64),
    /// Takes `v` modulo this as the key.
    Rekey(i64),
    Unnest,
    /// A scalar subquery over an array.
    SumItems,
    Union,
    Group(Aggregate),
    Distinct,
    TopN {
        limit: usize,
        numbered: bool,
    },
    FirstRow,
    LastRow,
    Window(Window, Aggregate),
    WindowTopN,
    Over(Frame, Aggregate),
    Lag,
    Pattern,
    /// A pattern with a quantifier and a time limit.
    Climb,
    /// A join of equal keys in which the left `v` is not greater.
    FilteredJoin(JoinType),
    /// Looks up the bounded table's first file.
    LookupJoin(JoinType),
    /// A join of equal keys.
    Join(JoinType),
    /// A join of the left key with the right id, which keeps the left id.
    Enrich(JoinType),
    IntervalJoin(JoinType),
    /// An inner interval join that looks further back than ahead, and has the right row's time.
    BackwardJoin,
    WindowJoin(JoinType),
    TemporalJoin(JoinType),
    /// A processing-time join with the bounded table.
    BroadcastJoin(JoinType),
    SetEventTime,
    CounterIncrease {
        max_step: i64,
    },
    Resample,
    Learn,
    DetectChange,
    Recommend,
    /// A user-defined function of `v`.
    Function,
    /// A model file's prediction from `v`.
    Predict,
    /// An aggregation without keys.
    Total(Aggregate),
    /// `ORDER BY` with `LIMIT` and `OFFSET`.
    Limit,
    /// The two most frequent values of each key.
    TopCounts,
    /// The two best rows of each window and key, with their ranks.
    WindowRank,
    WindowLastRow,
    /// A window function without an aggregation.
    WindowRows(Window),
    /// Counts in processing-time windows, summed over all windows.
    ClockWindow,
    /// A running sum in the order of `v`.
    RunningSum,
    /// `ROW_NUMBER` by time, without a limit.
    Numbering,
    /// Deduplication by processing time.
    FirstArrival,
    LastArrival,
    /// A pattern with a greedy quantifier and an aggregate.
    Streak,
    /// A pattern whose matches wait for older partial matches.
    Echo,
    /// `COUNT_CHANGES` and `TIME_INTEGRAL`.
    Integral(Window),
    /// `INTERSECT` or `EXCEPT` of keys and values, and the count of each.
    SetOperation {
        intersects: bool,
        all: bool,
    },
    NotIn,
    /// A comparison with a scalar subquery.
    AboveMean,
    NullSafeJoin(JoinType),
    /// A processing-time join with the table of upserts, which changes. A left join reads it through a `HAVING`.
    RuleJoin(JoinType),
    /// An outer `UNNEST` with ordinality, of arrays that may be empty or NULL.
    Items,
    /// A processing-time join with the rows of the bounded table whose `v` is lower.
    UnequalBroadcast(JoinType),
    /// A window aggregation without keys.
    WindowTotal(Window, Aggregate),
    /// The two keys with the most rows in each window.
    WindowLeaders,
    /// A join of hopping windows in which the left `v` is not greater.
    HopJoin(JoinType),
    /// An interval join of unequal `v`, in which the right row is this much newer than the left.
    RangeJoin {
        join: JoinType,
        least_ms: i64,
        most_ms: i64,
    },
    /// An event-time temporal join with the table of upserts.
    VersionJoin(JoinType),
    /// Two frames, and two `LAG`s.
    MixedFrames,
    /// `RANK` and `DENSE_RANK` by time.
    Ranking,
    /// A frame of rows in processing time.
    ArrivalOver(Aggregate),
    /// `ROW_NUMBER` in the order of `id`, without a limit.
    RunningRank,
    /// Rankings in which the order of arrival breaks ties.
    TopTies {
        limit: usize,
    },
    WindowTies,
    Match(Pattern),
    /// A pattern in processing time.
    ArrivalMatch(Pattern),
    /// `TIME_WEIGHTED_AVG` and `TIME_IN_STATE`.
    Gauge(Window),
    /// The `COUNTER_RATE` of a counter that rolls over.
    Rate(Window),
    /// Time-series aggregates without a window.
    SeriesTotal,
    /// `RESAMPLE` with interpolation, which forgets silent keys.
    Interpolate,
    /// The predictions of a linear regression for each key.
    Regress,
    Outputs(Learner),
    /// A prediction of the registry's model, less the number of the version that made it.
    Score,
    /// A prediction of the registry's model, which depends on the versions at the row's arrival.
    VersionedScore,
    /// `ML_DRIFT` in tumbling windows.
    Drift,
    /// A linear regression over all keys, which publishes versions.
    Train(Training),
    Track,
    Crossings,
    CalendarWindow(Calendar),
    /// Keeps the rows that are well ahead of `CURRENT_WATERMARK`.
    FreshRows,
    /// The sum of each key's highest values, from a ranking of rows that may be identical.
    TopSum {
        limit: usize,
    },
    Rollup,
    /// `FIRST_VALUE` and `LAST_VALUE` of the times in a changelog.
    EndTimes,
    /// A lookup that finds as many rows as the key modulo 4.
    MultiLookup(JoinType),
    /// A processing-time join with an aggregation of the bounded table.
    DerivedBroadcast(JoinType),
    /// A lookup in a table that has the number of its version for all other keys.
    VersionedLookup,
    /// A process table function with ORDER BY: a running sum, which a timer reports and clears after a silence.
    Process,
    /// The same function without a time, and so without the timer.
    ArrivalProcess,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Query(pub Step, pub Vec<Query>);

impl Step {
    pub fn count_inputs(self) -> usize {
        match self {
            Step::Scan(_) | Step::HintedScan(_) | Step::Values(_) => 0,
            Step::Union
            | Step::Join(_)
            | Step::FilteredJoin(_)
            | Step::Enrich(_)
            | Step::IntervalJoin(_)
            | Step::WindowJoin(_)
            | Step::SetOperation { .. }
            | Step::NotIn
            | Step::AboveMean
            | Step::NullSafeJoin(_)
            | Step::BackwardJoin
            | Step::HopJoin(_)
            | Step::RangeJoin { .. }
            | Step::TemporalJoin(_) => 2,
            _ => 1,
        }
    }

    pub fn reads_changelog(self) -> bool {
        matches!(self, Step::Scan(Table::Upserts | Table::Debezium))
    }

    /// Whether each result row comes from one input row, whatever other rows there are.
    pub fn is_row_wise(self) -> bool {
        self.count_inputs() == 0 && !self.reads_changelog()
            || matches!(
                self,
                Step::Filter(_)
                    | Step::Rekey(_)
                    | Step::Unnest
                    | Step::Union
                    | Step::BroadcastJoin(_)
                    | Step::SumItems
                    | Step::LookupJoin(_)
                    | Step::Function
                    | Step::Predict
                    | Step::Items
                    | Step::Score
                    | Step::MultiLookup(_)
                    | Step::DerivedBroadcast(_)
                    | Step::UnequalBroadcast(_)
            )
    }

    /// Whether the step joins rows with the bounded table in processing time.
    pub fn broadcasts_file(self) -> bool {
        matches!(self, Step::BroadcastJoin(_) | Step::UnequalBroadcast(_) | Step::DerivedBroadcast(_))
    }

    pub fn is_lookup(self) -> bool {
        matches!(self, Step::LookupJoin(_) | Step::MultiLookup(_) | Step::VersionedLookup)
    }

    pub fn reads_registry(self) -> bool {
        matches!(self, Step::Score | Step::VersionedScore | Step::Drift)
    }

    /// Whether a row's result depends on the rules or the model versions at its arrival.
    pub fn reads_current_version(self) -> bool {
        matches!(self, Step::RuleJoin(_) | Step::VersionedLookup | Step::VersionedScore | Step::Drift)
    }

    /// Whether the step follows objects, and so drops a row that is older than its key's last.
    pub fn follows_objects(self) -> bool {
        matches!(self, Step::Track | Step::Crossings)
    }

    pub fn is_interval_join(self) -> bool {
        matches!(self, Step::IntervalJoin(_) | Step::BackwardJoin | Step::RangeJoin { .. })
    }

    /// Whether the step may emit a row for each pair of its inputs' rows.
    pub fn pairs_rows(self) -> bool {
        self.is_interval_join()
            || matches!(
                self,
                Step::Join(_) | Step::FilteredJoin(_) | Step::NullSafeJoin(_) | Step::WindowJoin(_) | Step::HopJoin(_)
            )
    }

    pub fn is_process(self) -> bool {
        matches!(self, Step::Process | Step::ArrivalProcess)
    }

    pub fn is_pattern(self) -> bool {
        matches!(self, Step::Climb | Step::Pattern | Step::Streak | Step::Echo | Step::Match(_))
    }

    pub fn sorts_by_time(self) -> bool {
        self.drops_rows_behind_watermark()
            || matches!(
                self,
                Step::Over(..) | Step::TemporalJoin(_) | Step::Train(Training::ByPeriod | Training::Windowed)
            )
    }

    /// Whether a row's result includes the rows with its time that arrive after it.
    pub fn reads_later_ties(self) -> bool {
        matches!(self, Step::Over(Frame::Range | Frame::Unbounded, _) | Step::MixedFrames)
    }

    /// Whether every row that is older than the watermark is late.
    pub fn drops_rows_behind_watermark(self) -> bool {
        self.is_pattern()
            || matches!(
                self,
                Step::FirstRow
                    | Step::Process
                    | Step::Lag
                    | Step::Numbering
                    | Step::Ranking
                    | Step::MixedFrames
                    | Step::Over(Frame::Unbounded | Frame::AllRows, _)
            )
    }

    /// Whether the step selects rows of each key and tumbling window.
    pub fn ranks_windows(self) -> bool {
        matches!(self, Step::WindowTopN | Step::WindowRank | Step::WindowLastRow | Step::WindowTies)
    }

    /// Whether the step has a time-series function, which carries values from one window or sample to the next.
    pub fn fills_gaps(self) -> bool {
        matches!(self, Step::CounterIncrease { .. } | Step::Integral(_) | Step::Gauge(_) | Step::Rate(_))
            || matches!(self, Step::Resample | Step::Interpolate | Step::SeriesTotal)
    }

    /// Whether the step emits one result for each key and window.
    pub fn aggregates_windows(self) -> bool {
        matches!(self, Step::Window(..) | Step::WindowTotal(..) | Step::Drift)
            || matches!(self, Step::CounterIncrease { .. } | Step::Integral(_) | Step::Gauge(_) | Step::Rate(_))
    }

    /// The aggregates of a step that may have any.
    pub fn find_aggregate(self) -> Option<Aggregate> {
        match self {
            Step::Group(aggregate)
            | Step::Total(aggregate)
            | Step::Window(_, aggregate)
            | Step::WindowTotal(_, aggregate)
            | Step::Over(_, aggregate)
            | Step::ArrivalOver(aggregate) => Some(aggregate),
            _ => None,
        }
    }

    /// Whether one stateful operator of the step reads the results of another.
    pub fn is_composite(self) -> bool {
        matches!(self, Step::TopCounts | Step::ClockWindow | Step::SetOperation { .. } | Step::NotIn | Step::AboveMean)
            || matches!(self, Step::TopSum { .. })
    }

    /// Whether the result depends on the order of arrival even if all times differ.
    pub fn reads_arrival_order(self) -> bool {
        match self {
            Step::FirstArrival | Step::LastArrival | Step::ArrivalOver(_) | Step::TopTies { .. } | Step::WindowTies => {
                true
            }
            Step::Regress | Step::Outputs(_) | Step::ArrivalMatch(_) | Step::ArrivalProcess => true,
            Step::Train(Training::ByClock) | Step::Track | Step::Crossings | Step::EndTimes => true,
            Step::Over(..) => false,
            _ => self.find_aggregate().is_some_and(Aggregate::depends_on_order),
        }
    }

    /// Whether rows with equal times would make the result depend on the order of arrival.
    pub fn needs_distinct_times(self) -> bool {
        self.sorts_by_time() || self.fills_gaps() || matches!(self, Step::LastRow | Step::WindowLastRow)
    }

    pub fn needs_event_time(self) -> bool {
        let is_timeless = matches!(
            self,
            Step::Scan(_)
                | Step::Group(_)
                | Step::Distinct
                | Step::TopN { .. }
                | Step::Join(_)
                | Step::FilteredJoin(_)
                | Step::Enrich(_)
                | Step::Total(_)
                | Step::Limit
                | Step::RunningSum
                | Step::FirstArrival
                | Step::LastArrival
                | Step::NullSafeJoin(_)
                | Step::RuleJoin(_)
                | Step::ArrivalOver(_)
                | Step::RunningRank
                | Step::ArrivalProcess
                | Step::TopTies { .. }
                | Step::Regress
                | Step::Outputs(_)
                | Step::VersionedScore
                | Step::VersionedLookup
                | Step::Train(Training::ByClock | Training::Federated)
                | Step::Rollup
                | Step::EndTimes
        );
        !is_timeless && !self.is_composite() && !self.is_row_wise()
    }
}
