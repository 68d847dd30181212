//! Derives from the plan what an operator must know about the operators upstream and downstream of it.
//!
//! A *bridge* is the sink that sends an edge site's rows to its parent site, where further operators (its *readers*)
//! merge them with the rows of other sites. A *shared* input is the broadcast side of a join. An operator *fills gaps*
//! if it generates rows for the intervals of a time series that have none.

use crate::operator::top_n::ranks_only_rise;
use crate::operator::{DownstreamState, PlanFacts};
use crate::task::IdleRelease;
use crate::time::IdleEventTime;
use ef_proto::features::Feature;
use ef_proto::ids::OperatorId;
use ef_proto::job_config::JobConfig;
use ef_proto::plan::{
    AggregateFunction, AggregationPhase, EdgeOutput, OperatorKind, Plan, PlanEdge, PlanOperator, TimeDomain,
};

pub(super) fn derive_facts<'a>(plan: &'a Plan, op: &'a PlanOperator, is_restored: bool) -> PlanFacts<'a> {
    let mut facts = PlanFacts {
        idle_time: IdleEventTime::new(plan.states_before(op.id), plan.feeds_state(op.id)),
        updates_are_repeats: receives_only_repeats_as_updates(plan, op),
        error_table: find_error_table(plan, op),
        ..PlanFacts::default()
    };

    if op.kind.has_state() && is_restored {
        let bounded = plan.inputs_of(op.id).filter(|edge| plan.is_bounded(edge.from));
        facts.restored_bounded_inputs = bounded.map(|edge| edge.input).collect();
    }
    if op.kind.has_state() || matches!(op.kind, OperatorKind::WindowAssign(_)) {
        facts.downstream = describe_downstream(plan, op);
    }
    if Feature::Ranks.is_built()
        && let OperatorKind::TopN(top_n) = &op.kind
    {
        facts.ranks_only_rise = ranks_only_rise(plan, op.id, top_n);
    }
    if Feature::Joins.is_built() && op.kind.shared_input().is_some() {
        facts.has_periodic_barriers = !disables_periodic_checkpoints(plan);
    }
    if Feature::Readings.is_built() {
        facts.forwards_readings_to_window = forwards_readings_to_window(plan, op);
        facts.partial_result_column = find_partial_result_column(plan, op);
    }
    facts
}

/// The error table belongs to a source table upstream, so failed rows are listed under that table's name.
fn find_error_table<'a>(plan: &'a Plan, op: &'a PlanOperator) -> Option<&'a str> {
    let has_error_output = |id: OperatorId| plan.outputs_of(id).any(|edge| edge.output == EdgeOutput::Errors);
    if !has_error_output(op.id) {
        return None;
    }

    let source = plan.list_sources_of(op.id).find(|(id, _)| has_error_output(*id));
    Some(source.map_or(&op.name, |(_, source)| &source.table))
}

/// Whether the job has set its checkpoint interval to 0. That has no effect in a job with a bridge.
fn disables_periodic_checkpoints(plan: &Plan) -> bool {
    JobConfig::parse(&plan.config).is_ok_and(|config| config.checkpoints.interval_ms == Some(0))
        && !plan.operators.iter().any(|op| op.kind.is_bridge())
}

/// Whether an operator's time is read from the worker's clock.
pub(super) fn takes_time_from_wall_clock(plan: &Plan, op: &PlanOperator) -> bool {
    if op.kind.about().facts().time == Some(TimeDomain::Processing) {
        return true;
    }
    // The job assigns a new time column somewhere, so the sources do not show where the time comes from.
    if plan.operators.iter().any(|other| matches!(other.kind, OperatorKind::SetEventTime(_))) {
        return false;
    }

    let mut timed_sources = plan.list_sources_of(op.id).filter(|(_, source)| source.watermark.is_some()).peekable();
    timed_sources.peek().is_some() && timed_sources.all(|(_, source)| source.follows_clock())
}

/// Summarizes the operators downstream: whether some have state, whether it expires unless this operator refreshes it,
/// whether they depend on the order of rows, and whether they can wait for results that this operator holds back.
fn describe_downstream(plan: &Plan, op: &PlanOperator) -> DownstreamState {
    let downstream = plan.downstream(op.id);

    // MATCH_RECOGNIZE may hold back the watermark for a pending match only if WITHIN or the end of input limits the
    // wait. Otherwise one silent key would stall event time forever.
    let has_time_limit =
        matches!(&op.kind, OperatorKind::Match(pattern) if pattern.within_ms.is_some() || plan.is_bounded(op.id));

    DownstreamState {
        exists: plan.feeds_state(op.id) || downstream.iter().any(|next| matches!(next.kind, OperatorKind::Guard(_))),
        expires: downstream.iter().any(|next| has_expiring_state(&next.kind)) && may_repeat_results(plan, op),
        reads_order: downstream.iter().any(|next| depends_on_arrival_order(&next.kind)),
        awaits_results: has_time_limit && downstream.iter().any(|next| next.kind.has_state() || next.kind.is_bridge()),
    }
}

/// Whether the state of either input has a TTL. A sink's upsert materializer does not count.
fn has_expiring_state(kind: &OperatorKind) -> bool {
    const LEFT_INPUT: usize = 0;
    const RIGHT_INPUT: usize = 1;

    !kind.is_materializer() && (kind.ttl_ms(LEFT_INPUT).is_some() || kind.ttl_ms(RIGHT_INPUT).is_some())
}

/// Whether the operator may emit an unchanged result again, as an update that refreshes TTLs downstream. An insert-only
/// one, such as `DISTINCT`, may do so only for consumers that handle retractions anyway; see [`must_drop_repeats`].
fn may_repeat_results(plan: &Plan, op: &PlanOperator) -> bool {
    let is_insert_only = plan.inserting().contains(&op.id);
    if !is_insert_only {
        return true;
    }
    matches!(op.kind, OperatorKind::GroupAggregate(_)) && plan.outputs_of(op.id).any(|edge| accepts_repeats(plan, edge))
}

/// Whether the edge leads to a `GROUP BY` that handles retractions, and a repeated row arrives there unchanged.
fn accepts_repeats(plan: &Plan, edge: &PlanEdge) -> bool {
    edge.changelog
        && plan.operator(edge.to).is_some_and(|reader| match &reader.kind {
            OperatorKind::GroupAggregate(group) => group.retracting && !group.aggregates.is_empty(),
            OperatorKind::Calc(calc) if !calc.is_volatile() => {
                let accepting = plan.outputs_of(reader.id).filter(|next| accepts_repeats(plan, next)).count();
                // Repeats that are mixed with real updates cannot be dropped for the other readers.
                accepting > 0
                    && (accepting == plan.outputs_of(reader.id).count() || plan.inserting().contains(&reader.id))
            }
            _ => false,
        })
}

/// Whether the edge's reader expects only inserts, but a `DISTINCT` upstream repeats its results for another reader.
pub(super) fn must_drop_repeats(plan: &Plan, edge: &PlanEdge) -> bool {
    edge.changelog
        && !accepts_repeats(plan, edge)
        && starts_with_distinct_repeats(plan, edge)
        && plan.inserting().contains(&edge.from)
}

/// Whether the operator's input has only inserts, apart from the repeated results of a `DISTINCT`.
fn receives_only_repeats_as_updates(plan: &Plan, op: &PlanOperator) -> bool {
    matches!(op.kind, OperatorKind::GroupAggregate(_))
        && plan.inputs_of(op.id).any(|edge| accepts_repeats(plan, edge) && starts_with_distinct_repeats(plan, edge))
        && plan.inputs_of(op.id).all(|edge| plan.inserting().contains(&edge.from))
}

/// Whether the edge's sender emits or forwards the repeated results of a `DISTINCT`.
fn starts_with_distinct_repeats(plan: &Plan, edge: &PlanEdge) -> bool {
    plan.operator(edge.from).is_some_and(|sender| match &sender.kind {
        OperatorKind::GroupAggregate(group) => group.aggregates.is_empty() && describe_downstream(plan, sender).expires,
        OperatorKind::Calc(_) => plan
            .inputs_of(sender.id)
            .any(|input| accepts_repeats(plan, input) && starts_with_distinct_repeats(plan, input)),
        _ => false,
    })
}

/// Whether an operator's results depend on the order of a key's rows. Rows that leave the site may meet such an
/// operator.
fn depends_on_arrival_order(kind: &OperatorKind) -> bool {
    use AggregateFunction::{ArrayAgg, FirstValue, LastValue, Own as UserDefined};
    let mut calls = kind.aggregates().unwrap_or_default().iter();
    matches!(kind, OperatorKind::TopN(_))
        || kind.is_bridge()
        || calls.any(|call| matches!(call.function, FirstValue | LastValue | ArrayAgg | UserDefined))
}

/// Whether the operator must send the time of its newest result at the end of input, so that an operator downstream can
/// fill gaps up to that time.
pub(super) fn must_announce_newest_result_time(plan: &Plan, op: &PlanOperator) -> bool {
    let sets_time = matches!(op.kind, OperatorKind::SetEventTime(_));

    (sets_time || op.kind.has_state())
        && plan
            .downstream(op.id)
            .iter()
            .any(|next| next.kind.emits_as_time_passes() || next.kind.bridge_readers().fill_gaps)
}

/// Decides whether an operator that buffers rows by event time must release them while its input is idle. It must if
/// event time downstream advances meanwhile, by the clock or through another input, which would make the rows late.
pub(super) fn plan_idle_release(plan: &Plan, op: &PlanOperator, time: IdleEventTime) -> Option<IdleRelease> {
    let downstream = plan.downstream(op.id);
    let meets_other_sites = downstream.iter().any(|next| next.kind.bridge_readers().keep_state);
    let is_final_window = is_window_operator(op) && !op.kind.is_partial_window();
    if meets_other_sites && (buffers_rows_by_time(op) || is_final_window) {
        return Some(IdleRelease::new(time, meets_other_sites));
    }
    if !buffers_rows_by_time(op) {
        return None;
    }

    // Only the operators from the first merge with another input onwards can meet that input.
    let meets_other_input = downstream
        .iter()
        .skip_while(|next| !merges_watermarks(plan, next))
        .any(|next| buffers_rows_by_time(next) || fires_by_clock_when_idle(next));

    // The timers of a process table function must fire even if only a sink follows.
    if meets_other_input || fires_by_clock_when_idle(op) || downstream.iter().any(|next| fires_by_clock_when_idle(next))
    {
        Some(IdleRelease::new(time, meets_other_input))
    } else {
        None
    }
}

/// Whether the operator's event time comes from several inputs. The table of a broadcast join does not count.
fn merges_watermarks(plan: &Plan, op: &PlanOperator) -> bool {
    plan.inputs_of(op.id).count() != 1 && op.kind.shared_input().is_none()
}

/// Whether `op` is a time-series operator whose readings reach a window aggregate of this plan that rejects late ones.
fn forwards_readings_to_window(plan: &Plan, op: &PlanOperator) -> bool {
    matches!(op.kind, OperatorKind::Figures(_))
        && plan.operators.iter().any(|window| {
            find_partial_result_column(plan, window).is_some()
                && find_time_series_input(plan, window).is_some_and(|series| series.id == op.id)
        })
}

/// For a window aggregate that gets both readings and partial results from a time-series operator, returns an input
/// column that is NULL for readings. The last aggregate always reads a partial result.
fn find_partial_result_column(plan: &Plan, op: &PlanOperator) -> Option<usize> {
    let OperatorKind::WindowAggregate(window) = &op.kind else { return None };
    find_time_series_input(plan, op)?;

    let (last, others) = window.aggregates.split_last()?;
    match window.phase {
        // This phase rejects no rows.
        AggregationPhase::Local => None,
        AggregationPhase::Global | AggregationPhase::Merge => {
            Some(window.keys.len() + others.iter().map(|call| call.state_types().len()).sum::<usize>())
        }
        AggregationPhase::Single | AggregationPhase::Slices => last.arg,
    }
}

/// Finds the time-series operator that forwards its readings to `op`.
fn find_time_series_input<'a>(plan: &'a Plan, op: &PlanOperator) -> Option<&'a PlanOperator> {
    let input = plan.operator(plan.inputs_of(op.id).next()?.from)?;
    match &input.kind {
        OperatorKind::Figures(series) if series.passes => Some(input),
        OperatorKind::Calc(_) => find_time_series_input(plan, input),
        OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Local => {
            find_time_series_input(plan, input)
        }
        _ => None,
    }
}

fn is_window_operator(op: &PlanOperator) -> bool {
    matches!(op.kind, OperatorKind::WindowAggregate(_) | OperatorKind::WindowJoin(_))
}

fn fires_by_clock_when_idle(op: &PlanOperator) -> bool {
    is_window_operator(op) || op.kind.emits_as_time_passes()
}

fn buffers_rows_by_time(op: &PlanOperator) -> bool {
    match &op.kind {
        OperatorKind::Over(_) => true,
        // An insert-only Top-N (a deduplication) and a window Top-N wait until their result is final.
        OperatorKind::TopN(top) => top.inserts || top.window_end.is_some(),
        OperatorKind::TemporalJoin(join) => join.shared.is_none(),
        OperatorKind::Join(join) => join.interval.is_some(),
        kind => kind.as_event_time_process().is_some(),
    }
}
