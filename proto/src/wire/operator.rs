//! Conversions of operators, except for windows (`window.rs`) and connectors (`connector.rs`).

use super::enumeration::{WireEnum, enumeration, known};
use super::fault::{WireError, chosen, columns, list, narrow, nested, required};
use super::generated::plan as wire;
use super::message::{message, oneof};
use crate::error::Error;
use crate::ids::OperatorId;
use crate::placement::{PlacementConstraint, SiteSelector, Tier};
use crate::plan::{
    ArrayAggregate, Calc, FrameUnit, FramedAggregate, Join, JoinInterval, JoinKind, LagCall, Match, MatchSkipStrategy,
    ModelSpec, NavigationColumn, OperatorKind, Over, OverCall, OverFrame, PatternItem, PatternItemKind,
    PatternVariable, PlanOperator, Predict, Sink, Sort, SortColumn, Source, TemporalJoin, TopN, Unnest,
    WatermarkProgress, WatermarkSpec, WindowJoin,
};

enumeration!(FrameUnit: Rows, Range);
enumeration!(JoinKind: Inner, Left, Right, Full, Semi, Anti);
enumeration!(WatermarkProgress as Progress: ByRow, LookAhead, AtEnd);
enumeration!(MatchSkipStrategy as Skip: PastLast, ToNext, ToFirst, ToLast);
enumeration!(Tier: Device, Gateway, Regional, Cloud);

message!(PlanOperator as Operator {
    id: id(OperatorId),
    name,
    kind: oneof,
    parallelism,
    schema: required,
    constraint: or_default(nested),
});
oneof!(OperatorKind in operator {
    source: Source, calc: Calc, window_assign: WindowAssign, window_aggregate: WindowAggregate,
    group_aggregate: GroupAggregate, window_join: WindowJoin, predict: Predict, sink: Sink, lookup_join: LookupJoin,
    join: Join, top_n: TopN, sort: Sort, over: Over, unnest: Unnest, array_aggregate: ArrayAggregate, r#match: Match,
    temporal_join: TemporalJoin, score: Score, bins: Bins, guard: Guard, learn: Learn, change: Change,
    figures: Figures, resample: Resample, set_event_time: SetEventTime, track: Track, crossings: Crossings,
    recommend: Recommend, process: Process,
});

impl From<&PlacementConstraint> for wire::Constraint {
    fn from(PlacementConstraint { tier, selector }: &PlacementConstraint) -> wire::Constraint {
        wire::Constraint { tier: tier.map_or(0, Tier::number), selector: selector.0.iter().map(Into::into).collect() }
    }
}

impl TryFrom<wire::Constraint> for PlacementConstraint {
    type Error = WireError;

    fn try_from(constraint: wire::Constraint) -> Result<PlacementConstraint, WireError> {
        let tier = if constraint.tier == 0 { None } else { Some(known(constraint.tier, "tier")?) };
        Ok(PlacementConstraint { tier, selector: SiteSelector(list(constraint.selector, "selector")?) })
    }
}

message!((key, pattern): (String, String) => Label { key, pattern });

message!(Source {
    table,
    connector: required,
    format: optional(nested),
    physical: required,
    metadata: list,
    project: list,
    watermark: optional(nested),
});
message!((column, key): (usize, String) => Metadata { column: narrow, key });

impl From<&WatermarkSpec> for wire::Watermark {
    fn from(watermark: &WatermarkSpec) -> wire::Watermark {
        let WatermarkSpec { expr, idle_timeout_ms, max_ahead_ms, progress } = watermark;
        wire::Watermark {
            expr: Some(expr.into()),
            idle_timeout_ms: *idle_timeout_ms,
            max_ahead_ms: *max_ahead_ms,
            progress: if *progress == WatermarkProgress::ByRow { 0 } else { progress.number() },
        }
    }
}

impl TryFrom<wire::Watermark> for WatermarkSpec {
    type Error = WireError;

    fn try_from(watermark: wire::Watermark) -> Result<WatermarkSpec, WireError> {
        Ok(WatermarkSpec {
            expr: required(watermark.expr, "expr")?,
            idle_timeout_ms: watermark.idle_timeout_ms,
            max_ahead_ms: watermark.max_ahead_ms,
            progress: if watermark.progress == 0 {
                WatermarkProgress::ByRow
            } else {
                known(watermark.progress, "progress")?
            },
        })
    }
}

message!(Calc { filter: optional(nested), project: list });
message!(WindowJoin {
    kind: known,
    keys: list,
    left_window: required,
    right_window: required,
    filter: optional(nested),
    zone,
});
message!(Join {
    kind: known,
    keys: list,
    matches_nulls,
    filter: optional(nested),
    left_retracting,
    right_retracting,
    ttl_ms,
    right_ttl_ms,
    interval: optional(nested),
});
message!(JoinInterval { left_time: narrow, right_time: narrow, least_ms, most_ms, awaits_horizon });
message!(TopN {
    keys: columns,
    order: list,
    limit,
    numbered,
    retracting,
    ttl_ms,
    window_end: optional(narrow),
    zone,
    time: optional(nested),
    inserts,
    strict,
    calls: list,
    replaces,
    normalizes,
    materializes,
    volatile: columns,
});
message!(Sort { order: list, retracting, offset, limit });
message!(SortColumn as Order { column: narrow, descending, nulls_first });
message!(Over { keys: columns, time: required, calls: list, ttl_ms, ties: list, sorts });
message!(Match {
    keys: columns,
    time: required,
    variables: list,
    items: list,
    measures: list,
    skip: known,
    skip_variable: optional(narrow),
    within_ms,
    ttl_ms,
    ties: list,
});
message!(PatternVariable as Variable { least, most, greedy, condition: optional(nested) });
message!(PatternItem as Item { variable: optional(narrow), kind: oneof });
oneof!(PatternItemKind in item { first: First, last: Last, aggregate: Aggregate });
message!(NavigationColumn as Picked { column: narrow, offset });
message!(TemporalJoin {
    outer,
    keys: list,
    left_time: narrow,
    right_time: narrow,
    filter: optional(nested),
    ttl_ms,
    shared: optional(nested),
    copied,
});
message!(FramedAggregate as Framed { aggregate: required, frame: required });
message!(OverFrame as Frame { unit: known, preceding });
message!(LagCall as Lag { column: narrow, offset, default: optional(narrow) });

message!(kind: OverCall => OverCall { kind: oneof });
oneof!(OverCall in over_call { framed: Framed, lag: Lag });
message!((left, right): (usize, usize) => JoinKey { left: narrow, right: narrow });
message!(Sink { table, connector: required, format: optional(nested), changelog, keys: columns });
message!(Unnest { column: narrow, outer, numbered, changelog });
message!(Predict { model: required, args: columns });
message!(ModelSpec as Model {
    name,
    provider,
    path,
    digest,
    inputs: required,
    outputs: required,
    bindings,
    batch_rows,
    null_is_missing,
    steps,
});

impl ModelSpec {
    /// Encodes the ML model's metadata for the request that submits a job.
    pub fn encode(&self) -> Vec<u8> {
        prost::Message::encode_to_vec(&wire::Model::from(self))
    }

    pub fn decode(bytes: &[u8]) -> Result<ModelSpec, Error> {
        let model: wire::Model =
            prost::Message::decode(bytes).map_err(|e| Error::invalid(format!("not a model's description: {e}")))?;
        model.try_into().map_err(|fault: WireError| Error::invalid(format!("model.{fault}")))
    }
}

message!(ArrayAggregate { passed: narrow, numbered, items: required, aggregates: list, changelog });
