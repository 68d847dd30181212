//! The delivery guarantee of each path from a source to a sink, which is that of its weakest link.

use super::Guarantee;
use ef_proto::connector::{SinkConnector, SinkGuarantee};
use ef_proto::plan::{OperatorKind, Plan, PlanOperator};
use ef_proto::wire::generated::control::PathGuarantee;

/// Only the weakest paths of a larger job are listed.
const PATHS_MAX: usize = 100;

/// The paths of an undivided plan, weakest first. `drops_oldest`: whether a site may drop the buffered rows of a table.
pub fn list_paths(plan: &Plan, drops_oldest: &dyn Fn(&str) -> bool) -> Vec<PathGuarantee> {
    let mut paths = Vec::new();
    for source in plan.operators.iter().filter(|operator| matches!(operator.kind, OperatorKind::Source(_))) {
        let sinks = plan.downstream(source.id).into_iter();
        paths.extend(sinks.filter_map(|sink| describe_path(source, sink, drops_oldest)));
    }

    paths.sort_by_key(|(level, _)| rank_level(*level));
    paths.dedup();
    paths.into_iter().take(PATHS_MAX).map(|(_, path)| path).collect()
}

fn describe_path(
    first: &PlanOperator,
    last: &PlanOperator,
    drops_oldest: &dyn Fn(&str) -> bool,
) -> Option<(SinkGuarantee, PathGuarantee)> {
    let OperatorKind::Source(source) = &first.kind else { return None };
    let OperatorKind::Sink(sink) = &last.kind else { return None };

    let mut links = vec![("source", &source.table, find_guarantee(first)?)];
    if first.constraint.tier != last.constraint.tier && drops_oldest(&source.table) {
        links.push(("the uplink of", &source.table, &crate::bridge::DROPPING));
    }
    // Discarded rows cannot be repeated.
    if sink.connector != SinkConnector::Blackhole {
        links.push(("sink", &sink.table, find_guarantee(last)?));
    }

    let (role, table, weakest) = links.into_iter().min_by_key(|(.., guarantee)| rank_level(guarantee.level))?;
    let weakest_link = match weakest.condition {
        _ if weakest.level == SinkGuarantee::ExactlyOnce => String::new(),
        "" => format!("{role} `{table}`"),
        condition => format!("{role} `{table}` ({condition})"),
    };
    let path = PathGuarantee {
        source: source.table.clone(),
        sink: sink.table.clone(),
        guarantee: weakest.level.name().into(),
        weakest_link,
        remedy: weakest.remedy.into(),
    };
    Some((weakest.level, path))
}

fn find_guarantee(operator: &PlanOperator) -> Option<&'static Guarantee> {
    crate::describe_table(&operator.kind).map(|table| table.guarantee)
}

fn rank_level(level: SinkGuarantee) -> u8 {
    match level {
        SinkGuarantee::None => 0,
        SinkGuarantee::AtLeastOnce => 1,
        SinkGuarantee::Idempotent => 2,
        SinkGuarantee::ExactlyOnce => 3,
    }
}
