//! What follows from the steps of a query: whether SQL allows it, and what its result is like.

use super::{Aggregate, JoinType, Query, Step, Table, Window};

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

impl Query {
    /// The step that drops late rows, if all rows pass from one table directly into it.
    pub fn find_late_row_filter(&self) -> Option<Step> {
        match (self.0, self.1.as_slice()) {
            (step, [Query(Step::Scan(Table::A | Table::B), _)]) => {
                let has_windows = step.ranks_windows() || matches!(step, Step::Window(..) | Step::WindowTotal(..));
                let reads_watermark = step.drops_rows_behind_watermark() || step == Step::FreshRows;
                (has_windows || reads_watermark).then_some(step)
            }
            (step @ (Step::WindowJoin(_) | Step::HopJoin(_)), [left, right]) => {
                (left == right && matches!(left.0, Step::Scan(Table::A | Table::B))).then_some(step)
            }
            // The planner leaves out an OVER whose results no later step reads.
            (_, [input]) => {
                let may_be_left_out =
                    |step: &Step| step.sorts_by_time() && !step.is_pattern() && *step != Step::FirstRow;
                input.find_late_row_filter().filter(|step| !may_be_left_out(step))
            }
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
        self.has_step(&matches)
    }

    fn has_step(&self, matches: &dyn Fn(Step) -> bool) -> bool {
        matches(self.0) || self.1.iter().any(|input| input.has_step(matches))
    }

    /// The tables that the query scans, or takes its rules from.
    pub fn list_tables(&self) -> Vec<Table> {
        let scanned = |query: &Query| match query.0 {
            Step::Scan(table) | Step::HintedScan(table) => Some(table),
            Step::RuleJoin(_) | Step::VersionJoin(_) => Some(Table::Upserts),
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
            && !matches!(aggregate, Aggregate::Lists | Aggregate::Nested)
            && !aggregate.depends_on_order()
            && self.1[0].0.reads_changelog()
        {
            return Some(Properties { is_rounded: true, ..Properties::default() });
        }

        let is_refused = match step {
            // The table of upserts keeps no order among the keys of a batch.
            Step::EndTimes => self.1[0].0 != Step::Scan(Table::Debezium),
            Step::CalendarWindow(_) | Step::FreshRows => self.1[0].0 != Step::Scan(Table::A),
            Step::VersionedLookup if self.1[0].0 == Step::Scan(Table::Debezium) => false,
            _ if step.reads_arrival_order() || step.reads_current_version() => !self.1[0].keeps_arrival_order(),
            Step::Train(_) => !self.1[0].keeps_arrival_order(),
            _ if input.is_rounded
                && matches!(step.find_aggregate(), Some(Aggregate::Distinct | Aggregate::Variance)) =>
            {
                true
            }
            // The planner takes the result of a deduplication for an updating one here.
            Step::FirstRow | Step::TemporalJoin(_) if self.1[inputs.len() - 1].any(|step| step == Step::FirstRow) => {
                true
            }
            _ if step.needs_distinct_times() => inputs[inputs.len() - 1].has_ties,
            Step::ClockWindow | Step::Predict | Step::Score => input.updates,
            _ => step.broadcasts_file() && input.updates,
        };
        if is_refused || step.needs_event_time() && !input.is_timed {
            return None;
        }

        Some(match step {
            Step::Scan(Table::File) | Step::Values(_) | Step::WindowTopN | Step::WindowJoin(_) => untimed,
            Step::WindowRank | Step::WindowLastRow | Step::WindowRows(_) | Step::WindowTies => untimed,
            Step::WindowLeaders | Step::HopJoin(_) | Step::VersionJoin(_) | Step::ArrivalMatch(_) => untimed,
            Step::ArrivalOver(_) | Step::Regress | Step::Outputs(_) => Properties { is_rounded: true, ..untimed },
            Step::Train(_) | Step::Drift | Step::CalendarWindow(_) => Properties { is_rounded: true, ..untimed },
            Step::ArrivalProcess => untimed,
            Step::Rollup | Step::EndTimes => updating,
            Step::MultiLookup(_) => Properties { has_ties: true, ..input },
            // sql.md: without WITHIN, "nothing waits, and a match may be late".
            Step::Match(pattern) => Properties { is_timed: pattern.has_time_limit, has_ties: true, ..input },
            Step::RunningRank | Step::TopTies { .. } | Step::SeriesTotal => updating,
            Step::Interpolate => Properties { is_rounded: true, ..input },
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
            _ if step.is_interval_join() && self.any(|step| step == Step::FirstRow) => updating,
            Step::IntervalJoin(join) | Step::RangeJoin { join, .. }
                if !matches!(join, JoinType::Inner | JoinType::Left) =>
            {
                untimed
            }
            Step::Group(_) | Step::Total(_) => Properties { is_rounded: true, ..updating },
            _ if step.aggregates_windows() || matches!(step, Step::Over(..)) => {
                Properties { is_rounded: true, has_ties: false, ..input }
            }
            // A union keeps `window_time` as a time attribute only for equal windows.
            Step::Union if self.any(Step::aggregates_windows) => untimed,
            // `rowtime` has milliseconds, so a union with a finer time casts it.
            Step::Union if self.1[0].any(Step::is_process) != self.1[1].any(Step::is_process) => untimed,
            Step::Rekey(_) | Step::Unnest | Step::Items | Step::Union | Step::UnequalBroadcast(_) => {
                Properties { has_ties: true, ..input }
            }
            _ if step.is_interval_join() => Properties { has_ties: true, ..input },
            _ => input,
        })
    }

    /// Whether the planner accepts `id` as the primary key of a sink.
    pub fn is_keyed_by_id(&self) -> bool {
        match self.0 {
            Step::SumItems
            | Step::LookupJoin(_)
            | Step::MultiLookup(_)
            | Step::Score
            | Step::Filter(_)
            | Step::Rekey(_)
            | Step::Union
            | Step::Function
            | Step::Predict => self.1.iter().all(Query::is_keyed_by_id),
            Step::TopN { limit, numbered } => limit > 1 && !numbered,
            Step::FirstRow | Step::LastRow | Step::WindowTopN | Step::WindowLastRow => false,
            Step::TopTies { limit } => limit > 1,
            Step::FirstArrival | Step::LastArrival | Step::Rollup => false,
            _ => true,
        }
    }
}
