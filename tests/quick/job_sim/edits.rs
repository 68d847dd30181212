//! What the manual promises when a job's SQL changes.

mod refusals;

use crate::query::{Aggregate, JoinType, Query, Step, Table};
use crate::scenario::{Edit, Insert, Job};
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::state_transfer::StateTransfer;

pub use refusals::{changes_aggregates, discards_groups, keeps_results, must_refuse};

/// What a sink must hold at the end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Expectation {
    /// The result of its query over all rows.
    AllRows,
    /// At least the results of the rows after this many writes.
    RowsSince(usize),
    /// A mixture of revisions, which the user was warned about or has asked for.
    Unknown,
}

/// What the revisions of a query mean for its sink.
#[derive(Clone)]
pub struct SinkHistory {
    pub expectation: Expectation,
    /// The inputs that the aggregation had before, each until this many writes.
    pub earlier_inputs: Vec<(Query, usize)>,
    /// The extra aggregate covers the rows after this many writes. None if there is none, or if that is unknown.
    pub extra_since: Option<usize>,
    /// The tables that were new when the state was reset. [`Expectation::RowsSince`] skips none of their rows.
    pub new_tables: Vec<Table>,
    /// Whether all state has expired, so that later results owe nothing to earlier rows.
    pub has_expired: bool,
    /// The results after this many writes are those of the query over all rows, although earlier ones are not.
    pub exact_since: Option<usize>,
}

impl SinkHistory {
    pub fn new(insert: &Insert) -> SinkHistory {
        SinkHistory {
            expectation: Expectation::AllRows,
            earlier_inputs: Vec::new(),
            extra_since: insert.has_extra_aggregate.then_some(0),
            new_tables: Vec::new(),
            has_expired: false,
            exact_since: None,
        }
    }

    pub fn expire_rows(&mut self, writes: usize) {
        self.forget_rows(writes);
        self.has_expired = true;
    }

    /// Records that the query has lost the state of the rows of this many writes.
    pub fn forget_rows(&mut self, writes: usize) {
        if self.expectation != Expectation::Unknown {
            self.expectation = Expectation::RowsSince(writes);
        }
        self.extra_since = self.extra_since.map(|_| writes);
        self.new_tables.clear();
        self.exact_since = None;
    }
}

/// Whether docs/operate/state.md promises that a job's one stateful operator starts from scratch after this change.
pub fn resets_state(old_job: &Job, new_job: &Job) -> bool {
    let [old] = &old_job.inserts[..] else { return false };
    let [new] = &new_job.inserts[..] else { return false };
    let Query(old_step, old_inputs) = &old.query;
    let Query(new_step, new_inputs) = &new.query;
    if old_job.key_offset != new_job.key_offset && is_nested_aggregation(&new.query) {
        return true;
    }

    let is_plain = |input: &Query| matches!(list_other_steps(input)[..], [Step::Scan(Table::A | Table::B)]);
    if !old_inputs.iter().chain(new_inputs).all(is_plain) {
        return false;
    }

    let stores_rows = new_step.sorts_by_time() && new_inputs.len() == 1
        || new_step.ranks_windows()
        || matches!(new_step, Step::TopN { .. } | Step::TopTies { .. } | Step::LastRow | Step::RunningSum);
    let has_keys = stores_rows || new_step.pairs_rows() || matches!(new_step, Step::Group(_) | Step::Window(..));
    match (*old_step, *new_step) {
        _ if old_job.key_offset != new_job.key_offset => has_keys,
        (Step::Group(was), Step::Group(is)) => {
            was != is && [was, is].iter().all(|it| Aggregate::COMMON.contains(it)) && !old.has_extra_aggregate
        }
        (Step::Window(old, _), Step::Window(new, _)) => old != new,
        (Step::Over(old, _), Step::Over(new, _)) if old != new => true,
        (Step::TopN { limit: old, .. }, Step::TopN { limit: new, .. }) if old != new => true,
        (old, new) if old != new => new.pairs_rows(),
        // functions.md: a changed `WHERE` applies from the change on.
        (Step::Process, _) => false,
        _ => stores_rows && find_filter_limit(&old_inputs[0]) != find_filter_limit(&new_inputs[0]),
    }
}

/// Whether only their filters, aggregates or tables tell apart two aggregations for one sink.
fn unites_aggregations(Query(step, inputs): &Query) -> bool {
    let is_plain = |input: &Query| match list_other_steps(input)[..] {
        [Step::Group(aggregate) | Step::Window(_, aggregate), Step::Scan(Table::A | Table::B)] => {
            input.aggregates_rows() && Aggregate::COMMON.contains(&aggregate)
        }
        _ => false,
    };
    *step == Step::Union && inputs.iter().all(is_plain)
}

fn is_nested_aggregation(query: &Query) -> bool {
    matches!(list_other_steps(query)[..], [Step::Group(_), Step::Group(_), Step::Scan(Table::A | Table::B)])
}

/// Whether state.md promises that the query keeps its state if a table is added to a `UNION ALL` that it reads, or removed.
fn survives_union(query: &Query) -> bool {
    let keeps_state = |step: Step| {
        step.pairs_rows() && !step.is_interval_join()
            || matches!(step, Step::Scan(_) | Step::Filter(_) | Step::Group(_) | Step::Window(..) | Step::Over(..))
            || matches!(step, Step::TopN { .. } | Step::FirstRow | Step::LastRow | Step::Process)
    };
    let aggregates_union = matches!(
        list_other_steps(query)[..],
        [Step::Group(_) | Step::Total(_), Step::Union, Step::Scan(_), Step::Scan(_)]
    );

    aggregates_union || !query.any(|step| !keeps_state(step))
}

/// Whether state.md promises that the query keeps its state if a `WHERE` on its tables changes.
fn survives_filter(query: &Query) -> bool {
    let is_stream = |input: &Query| matches!(input.0, Step::Scan(Table::A | Table::B));
    match query.0 {
        Step::Group(_) | Step::Window(..) | Step::Process | Step::Filter(_) => survives_filter(&query.1[0]),
        Step::Join(JoinType::Inner) => query.1.iter().all(is_stream),
        _ => is_stream(query),
    }
}

/// Whether the aggregates of a step keep their arguments if `v` gets a wider type. Otherwise the job reports them as new.
fn survives_widening(step: Step) -> bool {
    step.find_aggregate().is_none_or(|it| Aggregate::COMMON.contains(&it) && it != Aggregate::Median)
}

/// The limit of the strictest filter of a query.
fn find_filter_limit(query: &Query) -> Option<i64> {
    let limits = query.list_subqueries().into_iter().map(|query| query.0);
    limits.filter_map(|step| if let Step::Filter(limit) = step { Some(limit) } else { None }).max()
}

/// Whether docs/operate/state.md promises that all state continues after this edit.
pub fn must_accept(old: &Job, edit: &Edit) -> bool {
    let stores_no_rows = Query::aggregates_rows;
    let is_unshared = old.inserts.iter().all(|insert| !has_updating_input(&insert.query));

    match edit {
        Edit::Reverse | Edit::ToggleOptions => true,
        Edit::ChangeExcludedValue => old.inserts.iter().all(|insert| survives_filter(&insert.query)),
        Edit::ToggleUnion => old.inserts.iter().all(|insert| survives_union(&insert.query)),
        Edit::Both(edits) => must_accept(old, &edits[0]) && must_accept(&old.apply_edit(&edits[0]), &edits[1]),
        Edit::ChangeModule => !old.inserts.iter().any(|insert| calls_function(&insert.query, true)),
        Edit::ReorderKeys | Edit::OmitX if matches!(&old.inserts[..], [only] if unites_aggregations(&only.query)) => {
            true
        }
        Edit::ReorderKeys => old.inserts.iter().all(|insert| stores_no_rows(&insert.query)),
        Edit::Put(insert) if changes_only_join_filters(old, insert) => true,
        Edit::Put(insert) if changes_only_filters(old, insert) => true,
        Edit::Put(insert) if adds_reader_of_rules(old, insert) => true,
        Edit::Put(insert) => {
            old.find_insert(insert.sink).is_none()
                && !has_updating_input(&insert.query)
                && !has_derived_table(&insert.query)
        }
        Edit::ToggleExtraAggregate => {
            // "If a change makes two operators equal, they become one".
            let first = &old.inserts[0].query;
            let is_counter = matches!(first.0, Step::CounterIncrease { .. }) && first.1[0].is_local();
            let equals_first = |query: &Query| {
                list_other_steps(query) == list_other_steps(first)
                    && find_filter_limit(query) == find_filter_limit(first)
            };
            let has_extra = old.inserts[0].has_extra_aggregate;
            let is_twin = |other: &&Insert| other.query == *first && other.has_extra_aggregate == has_extra;
            let others = old.inserts[1..].iter().filter(|other| !is_twin(other));
            let is_removal = has_extra && matches!(first.0, Step::Group(_)) && first.1[0].0.reads_changelog();

            (stores_no_rows(first) || (is_counter || is_removal) && old.inserts.len() == 1)
                && !others.flat_map(|other| other.query.list_subqueries()).any(equals_first)
        }
        Edit::ReorderAggregates => {
            old.inserts.iter().all(|insert| !insert.has_extra_aggregate || stores_no_rows(&insert.query))
        }
        Edit::WidenValues => {
            is_unshared
                && !old.any(|step| !survives_widening(step))
                && old.inserts.iter().all(|insert| stores_no_rows(&insert.query) && insert.query.1[0].1.is_empty())
        }
        Edit::OmitX | Edit::ReorderColumns => {
            let migrates = |step: Step| {
                step.count_inputs() == 0
                    || matches!(step, Step::Learn | Step::DetectChange)
                    || matches!(step, Step::Join(_) | Step::FilteredJoin(_) | Step::Enrich(_) | Step::TopN { .. })
            };
            matches!(&old.inserts[..], [Insert { query, .. }] if stores_no_rows(query) || query.list_subqueries().len() <= 3 && !query.any(|step| !migrates(step)))
        }
        Edit::RemoveFirst
        | Edit::ChangeComputedKey
        | Edit::ChangeFile
        | Edit::ChangeZone
        | Edit::ChangeAggregateFilter => false,
    }
}

/// Whether the first releases could make this edit too.
pub fn needs_no_description(old: &Job, edit: &Edit) -> bool {
    let is_plain = |query: &Query| query.aggregates_rows() && query.1[0].0 == Step::Scan(Table::A);
    matches!(&old.inserts[..], [only] if is_plain(&only.query))
        && matches!(edit, Edit::ToggleExtraAggregate | Edit::ReorderAggregates | Edit::ChangeComputedKey)
}

/// Names an operator that keeps the rows of an earlier `WHERE`, although state.md promises a reset.
pub fn find_refiltered_rows<'a>(plan: &'a Plan, transfer: &StateTransfer) -> Option<&'a str> {
    let refiltered = transfer.origins.iter().filter(|origin| origin.inheritance.refiltered);
    let mut operators = refiltered.filter_map(|origin| plan.operator(origin.inheritance.new));

    let found = operators.find(|operator| {
        matches!(operator.kind, OperatorKind::TopN(_) | OperatorKind::Over(_) | OperatorKind::Match(_))
            && plan.inputs_of(operator.id).all(|edge| !edge.changelog)
    });
    found.map(|operator| operator.name.as_str())
}

/// Whether only the `WHERE` before a job's one aggregation changes, which then applies to later rows.
fn changes_only_filters(old: &Job, new: &Insert) -> bool {
    let is_plain = |query: &Query| {
        query.aggregates_rows()
            && is_enrichment(&query.1[0])
            && !has_derived_table(query)
            && !query.any(|step| step.broadcasts_file() || step.is_lookup())
    };

    is_plain(&new.query) && differs_in_filters(old, new)
}

/// Whether only a `WHERE` before or after a job's one inner join of two append-only tables changes.
fn changes_only_join_filters(old: &Job, new: &Insert) -> bool {
    use JoinType::Inner;

    let steps = list_other_steps(&new.query);
    let is_join = matches!(
        steps[..],
        [
            Step::Join(Inner) | Step::Enrich(Inner),
            Step::Scan(Table::A | Table::B),
            Step::Scan(Table::A | Table::B | Table::File)
        ]
    );
    is_join && differs_in_filters(old, new)
}

/// Whether a new INSERT joins a table that all others also read only as rules, so that reading it again does no harm.
fn adds_reader_of_rules(old: &Job, new: &Insert) -> bool {
    old.find_insert(new.sink).is_none()
        && matches!(
            list_other_steps(&new.query)[..],
            [Step::RuleJoin(JoinType::Inner), Step::Scan(Table::A | Table::B)]
        )
        && !old.any(|step| {
            matches!(step, Step::Scan(Table::Upserts) | Step::VersionJoin(_) | Step::RuleJoin(JoinType::Left))
        })
}

fn differs_in_filters(old: &Job, new: &Insert) -> bool {
    let [old] = &old.inserts[..] else { return false };
    let is_filtered = |query: &Query| matches!(query.0, Step::Filter(_));

    old.sink == new.sink
        && list_other_steps(&old.query) == list_other_steps(&new.query)
        && (!new.query.aggregates_rows() || !is_filtered(&old.query))
}

/// state.md: a new table is read from the beginning.
fn shares_table(old: &Query, new: &Query) -> bool {
    new.list_tables().iter().any(|table| old.list_tables().contains(table))
}

fn list_new_tables(old: &Job, new: &Query) -> Vec<Table> {
    let is_new = |table: &Table| old.inserts.iter().all(|insert| !insert.query.list_tables().contains(table));
    new.list_tables().into_iter().filter(is_new).collect()
}

fn list_other_steps(query: &Query) -> Vec<Step> {
    query.list_subqueries().iter().map(|query| query.0).filter(|step| !matches!(step, Step::Filter(_))).collect()
}

/// Whether the query applies the user-defined function to an updating input, or else to an insert-only one.
fn calls_function(query: &Query, to_updates: bool) -> bool {
    query.list_subqueries().iter().any(|it| it.0 == Step::Function && updates(&it.1[0]) == to_updates)
}

fn has_updating_input(query: &Query) -> bool {
    query.any(|step| step.reads_changelog() || step.is_composite()) || query.1.iter().any(updates)
}

/// Whether a join needs all rows of something other than a plain table, which a running job cannot provide again.
fn has_derived_table(query: &Query) -> bool {
    let is_derived = |input: &Query| !input.1.is_empty() && is_bounded(input);
    matches!(query.0, Step::TemporalJoin(_) | Step::RuleJoin(_) | Step::VersionJoin(_) | Step::DerivedBroadcast(_))
        || query.1.iter().any(|input| is_derived(input) || has_derived_table(input))
}

fn updates(query: &Query) -> bool {
    query.derive_properties().is_some_and(|properties| properties.updates)
}

fn is_bounded(query: &Query) -> bool {
    query.list_tables().iter().all(|table| *table == Table::File)
}

/// Whether each result comes from one live row and from bounded tables.
fn is_enrichment(Query(step, inputs): &Query) -> bool {
    match step {
        Step::Scan(Table::File) | Step::Values(_) => false,
        Step::Join(JoinType::Inner) | Step::Enrich(JoinType::Inner) => {
            is_enrichment(&inputs[0]) && is_bounded(&inputs[1])
        }
        _ => step.is_row_wise() && inputs.iter().all(is_enrichment),
    }
}

/// An edit that the job has accepted.
pub struct AcceptedEdit<'a> {
    pub old: &'a Job,
    pub new: &'a Job,
    /// Whether the user was warned that results will differ from those over all rows.
    pub has_warning: bool,
    pub writes: usize,
}

impl AcceptedEdit<'_> {
    pub fn update_history(&self, insert: &Insert, previous: Option<&SinkHistory>) -> SinkHistory {
        let mut history = previous.cloned().unwrap_or_else(|| SinkHistory::new(insert));
        let old = self.old.find_insert(insert.sink);

        match old.filter(|old| old.query != insert.query) {
            Some(old) if resets_state(self.old, self.new) && !shares_table(&old.query, &insert.query) => {
                history.forget_rows(0)
            }
            _ if resets_state(self.old, self.new) => {
                history.forget_rows(self.writes);
                history.new_tables = list_new_tables(self.old, &insert.query);
            }
            Some(old) if changes_only_filters(self.old, insert) => {
                history.earlier_inputs.push((old.query.1[0].clone(), self.writes))
            }
            Some(_) if !history.earlier_inputs.is_empty() => history.expectation = Expectation::Unknown,
            _ => history.expectation = self.update_expectation(insert, previous.map(|previous| previous.expectation)),
        }

        if history.expectation == Expectation::RowsSince(self.writes) && is_enrichment(&insert.query) {
            history.new_tables.clear();
        }

        // state.md: without a warning, all state is kept as it is. Only modules and some arguments apply from the change on.
        let keeps_all_state = !self.has_warning
            && previous.is_some_and(|it| it.expectation == Expectation::AllRows && it.earlier_inputs.is_empty())
            && self.old.module == self.new.module
            && !insert.query.any(Step::fills_gaps);
        history.exact_since = (keeps_all_state && !updates(&insert.query)).then_some(self.writes);

        let has_filter = matches!(insert.query.0, Step::Group(Aggregate::Count) | Step::Window(_, Aggregate::Count));
        let changes_filter = has_filter && self.old.filter_offset != self.new.filter_offset;
        if changes_filter || old.is_none_or(|old| old.has_extra_aggregate != insert.has_extra_aggregate) {
            // Beside a similar query, the aggregate may get that one's state.
            let is_known = insert.has_extra_aggregate && self.new.inserts.len() == 1;
            history.extra_since = match () {
                () if is_known && insert.query.aggregates_rows() => Some(self.writes),
                // An aggregate of updated rows cannot be added later.
                () if is_known && insert.query.1.iter().any(updates) => Some(0),
                () => None,
            };
        }
        history
    }

    fn update_expectation(&self, insert: &Insert, previous: Option<Expectation>) -> Expectation {
        let query = &insert.query;
        let old_query = self.old.find_insert(insert.sink).map(|old| &old.query);
        let reads_key = query.list_tables().iter().any(|table| matches!(table, Table::A | Table::B));
        let reads_file = query.any(|step| step == Step::Scan(Table::File) || step.broadcasts_file());
        let changes_module = self.old.module != self.new.module;
        let removes_table = self.old.has_union && !self.new.has_union;
        let widens = self.old.has_wide_values != self.new.has_wide_values;
        let is_untouched = old_query == Some(query)
            && !(widens && self.has_warning && query.any(|step| !survives_widening(step)))
            && !(removes_table && self.has_warning && !survives_union(query))
            && !(reads_key && self.old.sum_key_offsets() != self.new.sum_key_offsets())
            && !(changes_module && query.any(|step| step == Step::Function))
            && !(insert.upserts && self.has_warning && self.old.omits_x != self.new.omits_x)
            && !(reads_file && self.old.file != self.new.file);

        // An updating result claims to be that of all rows, unless the user was warned. DISTINCT updates nothing, and
        // a new module and the arguments of a time-series function apply from the change on.
        let claims_all_rows = old_query.is_some_and(updates)
            && updates(query)
            && !query.any(|step| matches!(step, Step::Distinct | Step::FirstArrival | Step::CounterIncrease { .. }))
            && !(changes_module && calls_function(query, false))
            && !self.has_warning;
        let has_applied_module = |query: &&Query| query.0 == Step::Function && is_bounded(query);
        match previous {
            _ if changes_module && query.list_subqueries().iter().any(has_applied_module) => Expectation::Unknown,
            Some(previous) if is_untouched => previous,
            Some(Expectation::AllRows) if claims_all_rows => Expectation::AllRows,
            _ if is_enrichment(query) && previous != Some(Expectation::Unknown) => Expectation::RowsSince(self.writes),
            _ => Expectation::Unknown,
        }
    }
}
