//! Generated queries. Every step reads and writes the columns of [`Row`], so that steps can be nested freely.

use serde::{Deserialize, Serialize};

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
    /// The number of writes before this row's.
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
pub enum Aggregate {
    Sum,
    Max,
    Count,
    /// `COUNT(DISTINCT v)` and `SUM(DISTINCT x)`.
    Distinct,
    /// `MIN(v)` and `VAR_POP(x)`.
    Variance,
    /// `AVG(v)` and `MIN(x)`.
    Average,
    /// `SUM(DISTINCT v)` and `PERCENTILE(v, 0.5)`.
    Median,
    /// The lengths of `LISTAGG(id)` and `ARRAY_AGG(id)`.
    Lists,
    /// A `SUM` of decimals, and `STDDEV_SAMP(v)`.
    Decimal,
    /// `FIRST_VALUE(v)` and `LAST_VALUE(v)`.
    Ends,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Window {
    Tumble,
    /// Tumbling windows with an offset.
    Offset,
    Hop,
    Cumulate,
    Session,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Frame {
    Rows,
    Range,
    Unbounded,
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
    /// A processing-time join with the table of upserts, which changes.
    RuleJoin(JoinType),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Query(pub Step, pub Vec<Query>);

/// What later steps may assume about a result.
#[derive(Clone, Copy, Default)]
pub struct Properties {
    pub updates: bool,
    /// `ts` is an event-time attribute.
    pub is_timed: bool,
    /// Rows of a key may have the same time.
    pub has_ties: bool,
    /// The last digits of `x` may depend on the order of rows.
    pub is_rounded: bool,
}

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
            )
    }

    pub fn sorts_by_time(self) -> bool {
        matches!(self, Step::FirstRow | Step::Over(..) | Step::Lag | Step::Numbering | Step::TemporalJoin(_))
            || matches!(self, Step::Climb | Step::Pattern | Step::Streak | Step::Echo)
    }

    /// Whether the step has a time-series function, which carries values from one window or sample to the next.
    pub fn fills_gaps(self) -> bool {
        matches!(self, Step::CounterIncrease { .. } | Step::Integral(_) | Step::Resample)
    }

    /// Whether the step emits one result for each key and window.
    pub fn aggregates_windows(self) -> bool {
        matches!(self, Step::Window(..) | Step::CounterIncrease { .. } | Step::Integral(_))
    }

    /// Whether one stateful operator of the step reads the results of another.
    pub fn is_composite(self) -> bool {
        matches!(self, Step::TopCounts | Step::ClockWindow | Step::SetOperation { .. } | Step::NotIn | Step::AboveMean)
    }

    /// Whether the result depends on the order of arrival even if all times differ.
    pub fn reads_arrival_order(self) -> bool {
        use Aggregate::Ends;
        matches!(
            self,
            Step::FirstArrival | Step::LastArrival | Step::Group(Ends) | Step::Total(Ends) | Step::Window(_, Ends)
        )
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
        );
        !is_timeless && !self.is_composite() && !self.is_row_wise()
    }
}

impl Query {
    /// The step that drops late rows, if all rows pass from one table directly into it.
    pub fn find_late_row_filter(&self) -> Option<Step> {
        match (self.0, self.1.as_slice()) {
            (Step::Window(..), [Query(Step::Scan(Table::A | Table::B), _)]) => Some(self.0),
            (_, [input]) => input.find_late_row_filter(),
            _ => None,
        }
    }

    /// Whether this is one aggregation of rows that no other stateful step has seen.
    pub fn aggregates_rows(&self) -> bool {
        matches!(self.0, Step::Group(_) | Step::Window(..)) && !self.1[0].any(|step| !step.is_row_wise())
    }

    /// Whether the rows of one append-only table pass through this query in the order of their partition.
    pub fn keeps_arrival_order(&self) -> bool {
        let keeps_order = |step| match step {
            Step::Scan(table) | Step::HintedScan(table) => matches!(table, Table::A | Table::B),
            _ => matches!(step, Step::Filter(_) | Step::Function | Step::Predict | Step::SumItems),
        };
        !self.any(|step| !keeps_order(step))
    }

    /// Whether a gateway can compute the query from its own rows.
    pub fn is_local(&self) -> bool {
        !self.any(|step| !step.is_row_wise() || matches!(step, Step::Scan(Table::File) | Step::Values(_)))
    }

    /// This query and all that it reads, outermost first.
    pub fn list_subqueries(&self) -> Vec<&Query> {
        std::iter::once(self).chain(self.1.iter().flat_map(Query::list_subqueries)).collect()
    }

    pub fn any(&self, matches: impl Fn(Step) -> bool) -> bool {
        self.list_subqueries().iter().any(|query| matches(query.0))
    }

    /// The tables that the query scans, or takes its rules from.
    pub fn list_tables(&self) -> Vec<Table> {
        let scanned = |query: &Query| match query.0 {
            Step::Scan(table) | Step::HintedScan(table) => Some(table),
            Step::RuleJoin(_) => Some(Table::Upserts),
            _ => None,
        };
        self.list_subqueries().into_iter().filter_map(scanned).collect()
    }

    /// None if SQL does not allow the query, or if its result depends on the order of arrival.
    pub fn derive_properties(&self) -> Option<Properties> {
        let Query(step, inputs) = self;
        let inputs: Vec<Properties> = inputs.iter().map(Query::derive_properties).collect::<Option<_>>()?;
        let input = Properties {
            updates: inputs.iter().any(|input| input.updates),
            is_timed: inputs.iter().all(|input| input.is_timed),
            has_ties: inputs.iter().any(|input| input.has_ties),
            is_rounded: inputs.iter().any(|input| input.is_rounded),
        };
        let updating = Properties { updates: true, is_timed: false, ..input };
        let untimed = Properties { is_timed: false, ..input };

        if let Step::Window(window, aggregate) = step
            && *window != Window::Session
            && !matches!(aggregate, Aggregate::Lists | Aggregate::Ends)
            && self.1[0].0.reads_changelog()
        {
            return Some(Properties { is_rounded: true, ..Properties::default() });
        }

        let is_refused = match step {
            _ if step.reads_arrival_order() => !self.1[0].keeps_arrival_order(),
            Step::RuleJoin(_) => !self.1[0].keeps_arrival_order(),
            Step::Group(aggregate) | Step::Total(aggregate) | Step::Window(_, aggregate) | Step::Over(_, aggregate)
                if input.is_rounded && matches!(aggregate, Aggregate::Distinct | Aggregate::Variance) =>
            {
                true
            }
            // The planner takes the result of a deduplication for an updating one here.
            Step::FirstRow | Step::TemporalJoin(_) if self.1[inputs.len() - 1].any(|step| step == Step::FirstRow) => {
                true
            }
            _ if step.needs_distinct_times() => inputs[inputs.len() - 1].has_ties,
            Step::BroadcastJoin(_) | Step::ClockWindow | Step::Predict => input.updates,
            _ => false,
        };
        if is_refused || step.needs_event_time() && !input.is_timed {
            return None;
        }

        Some(match step {
            Step::Scan(Table::File) | Step::Values(_) | Step::WindowTopN | Step::WindowJoin(_) => untimed,
            Step::WindowRank | Step::WindowLastRow | Step::WindowRows(_) => untimed,
            Step::Join(JoinType::Inner | JoinType::Semi)
            | Step::NullSafeJoin(JoinType::Inner | JoinType::Semi)
            | Step::FilteredJoin(JoinType::Inner | JoinType::Semi)
            | Step::Enrich(JoinType::Inner) => untimed,
            Step::Scan(Table::Upserts | Table::Debezium) | Step::Distinct | Step::TopN { .. } | Step::LastRow => {
                updating
            }
            Step::FilteredJoin(_) | Step::Join(_) | Step::Enrich(_) | Step::NullSafeJoin(_) => updating,
            Step::Limit | Step::RunningSum | Step::FirstArrival | Step::LastArrival => updating,
            _ if step.is_composite() => updating,
            // After a deduplication, this is planned as a regular join.
            Step::IntervalJoin(_) | Step::BackwardJoin if self.any(|step| step == Step::FirstRow) => updating,
            Step::IntervalJoin(join) if !matches!(join, JoinType::Inner | JoinType::Left) => untimed,
            Step::Group(_) | Step::Total(_) => Properties { is_rounded: true, ..updating },
            Step::Window(..) | Step::Over(..) | Step::CounterIncrease { .. } | Step::Integral(_) => {
                Properties { is_rounded: true, has_ties: false, ..input }
            }
            // A union keeps `window_time` as a time attribute only for equal windows.
            Step::Union if self.any(Step::aggregates_windows) => untimed,
            Step::Rekey(_) | Step::Unnest | Step::Union | Step::IntervalJoin(_) | Step::BackwardJoin => {
                Properties { has_ties: true, ..input }
            }
            _ => input,
        })
    }

    /// Whether the planner accepts `id` as the primary key of a sink.
    pub fn is_keyed_by_id(&self) -> bool {
        match self.0 {
            Step::SumItems
            | Step::LookupJoin(_)
            | Step::Filter(_)
            | Step::Rekey(_)
            | Step::Union
            | Step::Function
            | Step::Predict => self.1.iter().all(Query::is_keyed_by_id),
            Step::TopN { limit, numbered } => limit > 1 && !numbered,
            Step::FirstRow | Step::LastRow | Step::WindowTopN | Step::WindowLastRow => false,
            Step::FirstArrival | Step::LastArrival => false,
            _ => true,
        }
    }
}
