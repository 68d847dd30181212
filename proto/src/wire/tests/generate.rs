//! Generates random values of all types in a plan. They do not form valid plans; every value of every type can occur.

mod connectors;
mod models;
mod readings;

use crate::connector::lookup::*;
use crate::connector::*;
use crate::expr::{Expr, ExprKind, LiteralValue};
use crate::function::Builtin;
use crate::ids::OperatorId;
use crate::keys::hash_u64;
use crate::placement::{PlacementConstraint, SiteSelector};
use crate::plan::*;
use crate::schema::{DataType, Field, Schema};
use crate::wire::enumeration::WireEnum;
use std::collections::BTreeSet;

/// A seeded generator of random plan values for tests, which records the enum variants that it has produced.
pub struct RandomPlanGenerator {
    seed: u64,
    count: u64,
    pub seen: BTreeSet<&'static str>,
}

/// Defines `NAMES`, the list of the enum variants that the random plan generator must cover. A variant that is not
/// listed does not compile;
/// one that is listed and never generated fails the test `the_generator_makes_every_variant`.
macro_rules! variants {
    ($($name:ident: $type:ident { $($variant:ident),+ $(,)? })+) => {
        pub const NAMES: &[&str] = &[$($(concat!(stringify!($type), "::", stringify!($variant))),+),+];

        impl RandomPlanGenerator {
            $(fn $name(&mut self, value: $type) -> $type {
                self.seen.insert(match &value {
                    $($type::$variant { .. } => concat!(stringify!($type), "::", stringify!($variant))),+
                });
                value
            })+
        }
    };
}

variants! {
    saw_type: DataType {
        Null, Boolean, Int8, Int16, Int32, Int64, Float32, Float64, Decimal, String, Bytes, Date, Time, Timestamp,
        TimestampLtz, Interval, Row, Array, Map,
    }
    saw_expr: ExprKind { Column, Literal, Cast, Unary, Binary, Case, InList, Like, Field, Call }
    saw_scalar: LiteralValue { Null, Boolean, Int, Float, Decimal, String, Bytes, Interval, List }
    saw_operator: OperatorKind {
        Source, Calc, WindowAssign, WindowAggregate, GroupAggregate, WindowJoin, Join, TopN, Over, Match, TemporalJoin, Unnest,
        ArrayAggregate, Sort,
        Predict, Score, Bins, Guard, Learn, Change, LookupJoin, Sink, Figures, Resample, SetEventTime, Track, Crossings,
        Recommend, Process,
    }
    saw_over: OverCall { Framed, Lag }
    saw_pick: PatternItemKind { First, Last, Aggregate }
    saw_lookup: LookupConnector { Redis, Http, Described }
    saw_lookup_value: LookupKeyValue { Column, Constant }
    saw_exchange: ExchangeStrategy { Forward, Hash, Rebalance, Gather, Broadcast }
    saw_window: WindowKind { Tumble, Hop, Cumulate, Session, Attached, Calendar }
    saw_time: TimeDomain { Event, Processing }
    saw_source: SourceConnector { Filesystem, Datagen, Nexmark, Kafka, Mqtt, Bridge, Described }
    saw_topics: KafkaTopics { Names, Pattern }
    saw_startup: KafkaStartupMode { Earliest, Latest, Group, Timestamp, Offsets }
    saw_bounded: KafkaBoundedMode { Unbounded, Latest, Group, Timestamp, Offsets }
    saw_sink: SinkConnector { Filesystem, Print, Stdout, Blackhole, Kafka, Redis, Http, Mqtt, Bridge, Described }
    saw_column: DatagenField { Integer, Float, Text, Past, Any, Sequence, EventTime }
    saw_format: TableFormat {
        Json, Csv, ChangelogJson, Raw, DebeziumJson, CanalJson, Protobuf, Avro, AvroConfluent, Telemetry, DebeziumAvro
    }
    saw_key: MqttDedupKey { Column, UserProperty }
}

impl RandomPlanGenerator {
    pub fn new(seed: u64) -> RandomPlanGenerator {
        RandomPlanGenerator { seed, count: 0, seen: BTreeSet::new() }
    }

    pub fn bits(&mut self) -> u64 {
        self.count += 1;
        hash_u64(hash_u64(self.seed) ^ self.count)
    }

    pub fn below(&mut self, limit: usize) -> usize {
        (self.bits() % limit as u64) as usize
    }

    pub fn flag(&mut self) -> bool {
        self.below(2) == 0
    }

    /// A random number: small, large, or at the ends of the range.
    pub fn number(&mut self) -> u64 {
        match self.below(4) {
            0 => [0, 1, u64::MAX, i64::MAX as u64, 1 << 63][self.below(5)],
            1 => self.bits(),
            _ => self.bits() % 300,
        }
    }

    pub fn signed(&mut self) -> i64 {
        self.number() as i64
    }

    fn index(&mut self) -> usize {
        self.number() as usize
    }

    fn float(&mut self) -> f64 {
        match self.below(3) {
            0 => [0.0, -0.0, f64::INFINITY, f64::MIN, f64::MIN_POSITIVE][self.below(5)],
            1 => self.signed() as f64,
            _ => self.below(1000) as f64 / 1000.0,
        }
    }

    pub fn text(&mut self) -> String {
        let length = self.below(6);
        (0..length).map(|_| ['a', 'Z', '0', '_', '\0', 'ä', '→', '😀'][self.below(8)]).collect()
    }

    pub fn option<T>(&mut self, make: impl FnOnce(&mut RandomPlanGenerator) -> T) -> Option<T> {
        self.flag().then(|| make(self))
    }

    pub fn list<T>(&mut self, limit: usize, mut make: impl FnMut(&mut RandomPlanGenerator) -> T) -> Vec<T> {
        let length = self.below(limit);
        (0..length).map(|_| make(self)).collect()
    }

    pub fn any<E: WireEnum>(&mut self) -> E {
        E::ALL[self.below(E::ALL.len())]
    }

    pub fn data_type(&mut self, depth: usize) -> DataType {
        let ty = match self.below(if depth == 0 { 16 } else { 19 }) {
            0 => DataType::Null,
            1 => DataType::Boolean,
            2 => DataType::Int8,
            3 => DataType::Int16,
            4 => DataType::Int32,
            5 => DataType::Int64,
            6 => DataType::Float32,
            7 => DataType::Float64,
            8 => DataType::Decimal { precision: 1 + self.below(38) as u8, scale: self.below(77) as i8 - 38 },
            9 => DataType::String,
            10 => DataType::Bytes,
            11 => DataType::Date,
            12 => DataType::Time,
            13 => DataType::Timestamp(self.any()),
            14 => DataType::TimestampLtz(self.any()),
            15 => DataType::Interval,
            16 => DataType::Row(self.list(4, |g| g.field(depth - 1))),
            17 => DataType::Array(self.data_type(depth - 1).into()),
            _ => DataType::Map(self.data_type(depth - 1).into(), self.data_type(depth - 1).into()),
        };
        self.saw_type(ty)
    }

    fn field(&mut self, depth: usize) -> Field {
        Field::new(self.text(), self.data_type(depth), self.flag())
    }

    pub fn schema(&mut self) -> Schema {
        Schema::new(self.list(5, |g| g.field(3)))
    }

    pub fn scalar(&mut self, depth: usize) -> LiteralValue {
        let scalar = match self.below(if depth == 0 { 8 } else { 9 }) {
            0 => LiteralValue::Null,
            1 => LiteralValue::Boolean(self.flag()),
            2 => LiteralValue::Int(self.signed()),
            3 => LiteralValue::Float(self.float()),
            4 => LiteralValue::Decimal((self.signed() as i128) << self.below(64)),
            5 => LiteralValue::String(self.text()),
            6 => LiteralValue::Bytes(self.list(6, |g| g.bits() as u8)),
            7 => LiteralValue::Interval {
                months: self.signed() as i32,
                days: self.signed() as i32,
                nanos: self.signed(),
            },
            _ => LiteralValue::List(self.list(4, |g| g.scalar(depth - 1))),
        };
        self.saw_scalar(scalar)
    }

    pub fn expr(&mut self, depth: usize) -> Expr {
        let kind = match self.below(if depth == 0 { 2 } else { 10 }) {
            0 => ExprKind::Column(self.index()),
            1 => ExprKind::Literal(self.scalar(2)),
            2 => ExprKind::Cast { input: self.operand(depth), safe: self.flag() },
            3 => ExprKind::Unary { op: self.any(), input: self.operand(depth) },
            4 => ExprKind::Binary { op: self.any(), left: self.operand(depth), right: self.operand(depth) },
            5 => ExprKind::Case {
                branches: self.list(3, |g| (g.expr(depth - 1), g.expr(depth - 1))),
                otherwise: self.option(|g| g.operand(depth)),
            },
            6 => ExprKind::InList {
                input: self.operand(depth),
                list: self.list(3, |g| g.expr(depth - 1)),
                negated: self.flag(),
            },
            7 => ExprKind::Like {
                input: self.operand(depth),
                pattern: self.operand(depth),
                escape: self.option(|g| ['\\', '😀', '\0'][g.below(3)]),
                negated: self.flag(),
                case_insensitive: self.flag(),
            },
            8 => ExprKind::Field { input: self.operand(depth), index: self.index() },
            _ => ExprKind::Call { function: self.function(), args: self.list(4, |g| g.expr(depth - 1)) },
        };
        Expr { kind: self.saw_expr(kind), ty: self.data_type(2) }
    }

    fn operand(&mut self, depth: usize) -> Box<Expr> {
        self.expr(depth - 1).into()
    }

    fn function(&mut self) -> String {
        match self.flag() {
            true => Builtin::ALL[self.below(Builtin::ALL.len())].name().into(),
            false => self.text(),
        }
    }

    pub fn window(&mut self) -> WindowKind {
        let offset_ms = self.signed();
        let window = match self.below(6) {
            4 => WindowKind::Calendar(CalendarWindows {
                size_months: self.signed(),
                step_months: self.signed(),
                step_ms: self.signed(),
                offset_months: self.signed(),
                offset_ms,
                cumulates: self.flag(),
            }),
            0 => WindowKind::Tumble { size_ms: self.signed(), offset_ms },
            1 => WindowKind::Hop { size_ms: self.signed(), slide_ms: self.signed(), offset_ms },
            2 => WindowKind::Cumulate { max_ms: self.signed(), step_ms: self.signed(), offset_ms },
            3 => WindowKind::Session { gap_ms: self.signed() },
            _ => WindowKind::Attached { start: self.index(), end: self.index() },
        };
        self.saw_window(window)
    }

    fn time(&mut self) -> TimeDomain {
        let time = if self.flag() { TimeDomain::Event { column: self.index() } } else { TimeDomain::Processing };
        self.saw_time(time)
    }

    fn aggregate(&mut self) -> AggregateCall {
        AggregateCall {
            function: self.any(),
            own: self.option(RandomPlanGenerator::text),
            arg: self.option(RandomPlanGenerator::index),
            arg_ty: self.data_type(2),
            filter: self.option(RandomPlanGenerator::index),
            distinct: self.flag(),
            ty: self.data_type(2),
        }
    }

    fn over_call(&mut self) -> OverCall {
        let call = match self.flag() {
            true => {
                let frame = OverFrame { unit: self.any(), preceding: self.option(RandomPlanGenerator::number) };
                OverCall::Framed(FramedAggregate { aggregate: self.aggregate(), frame })
            }
            false => {
                let (column, offset) = (self.index(), self.number());
                OverCall::Lag(LagCall { column, offset, default: self.option(RandomPlanGenerator::index) })
            }
        };
        self.saw_over(call)
    }

    fn item(&mut self) -> PatternItem {
        let picked = NavigationColumn { column: self.index(), offset: self.number() };
        let kind = match self.below(3) {
            0 => PatternItemKind::First(picked),
            1 => PatternItemKind::Last(picked),
            _ => PatternItemKind::Aggregate(self.aggregate()),
        };
        PatternItem { variable: self.option(RandomPlanGenerator::index), kind: self.saw_pick(kind) }
    }

    pub fn operator_kind(&mut self) -> OperatorKind {
        let kind = match self.below(18) {
            15 | 16 => self.model_operator(),
            17 => self.readings_operator(),
            0 => OperatorKind::Source(Source {
                table: self.text(),
                connector: self.source_connector(),
                format: self.option(RandomPlanGenerator::format),
                physical: self.schema(),
                metadata: self.list(3, |g| (g.index(), g.text())),
                project: self.list(3, |g| g.expr(3)),
                watermark: self.option(|g| WatermarkSpec {
                    expr: g.expr(2),
                    idle_timeout_ms: g.option(RandomPlanGenerator::number),
                    max_ahead_ms: g.option(RandomPlanGenerator::number),
                    progress: g.any(),
                }),
            }),
            1 => OperatorKind::Calc(Calc { filter: self.option(|g| g.expr(4)), project: self.list(4, |g| g.expr(3)) }),
            2 => OperatorKind::WindowAssign(WindowAssign {
                window: self.window(),
                time: self.time(),
                zone: self.option(RandomPlanGenerator::text),
            }),
            3 => OperatorKind::WindowAggregate(WindowAggregate {
                window: self.window(),
                time: self.time(),
                ltz: self.flag(),
                zone: self.option(RandomPlanGenerator::text),
                keys: self.list(3, RandomPlanGenerator::index),
                aggregates: self.list(4, RandomPlanGenerator::aggregate),
                phase: self.any(),
                late_output: self.flag(),
            }),
            4 => OperatorKind::GroupAggregate(GroupAggregate {
                keys: self.list(3, RandomPlanGenerator::index),
                aggregates: self.list(4, RandomPlanGenerator::aggregate),
                retracting: self.flag(),
                ttl_ms: self.option(RandomPlanGenerator::number),
            }),
            5 => OperatorKind::WindowJoin(WindowJoin {
                kind: self.any(),
                keys: self.list(3, |g| (g.index(), g.index())),
                left_window: (self.index(), self.index()),
                right_window: (self.index(), self.index()),
                filter: self.option(|g| g.expr(3)),
                zone: self.option(RandomPlanGenerator::text),
            }),
            6 => OperatorKind::Predict(Predict { model: self.model(), args: self.list(3, RandomPlanGenerator::index) }),
            7 => OperatorKind::LookupJoin(LookupJoin {
                row_key: self.list(3, RandomPlanGenerator::index),
                ttl_ms: self.option(RandomPlanGenerator::number),
                table: self.text(),
                connector: self.lookup_connector(),
                format: self.option(RandomPlanGenerator::format),
                options: self.lookup_options(),
                kind: self.any(),
                keys: self.list(3, RandomPlanGenerator::lookup_key),
                right: self.schema(),
                filter: self.option(|g| g.expr(3)),
            }),
            10 => OperatorKind::Over(Over {
                keys: self.list(3, RandomPlanGenerator::index),
                time: self.time(),
                calls: self.list(3, RandomPlanGenerator::over_call),
                ttl_ms: self.option(RandomPlanGenerator::number),
                sorts: self.flag(),
                ties: self.list(2, |g| SortColumn { column: g.index(), descending: g.flag(), nulls_first: g.flag() }),
            }),
            11 if self.flag() => OperatorKind::ArrayAggregate(ArrayAggregate {
                passed: self.index(),
                numbered: self.flag(),
                items: Calc { filter: self.option(|g| g.expr(2)), project: self.list(2, |g| g.expr(2)) },
                aggregates: self.list(2, RandomPlanGenerator::aggregate),
                changelog: self.flag(),
            }),
            11 => OperatorKind::Unnest(Unnest {
                column: self.index(),
                outer: self.flag(),
                numbered: self.flag(),
                changelog: self.flag(),
            }),
            12 => OperatorKind::Match(Match {
                keys: self.list(3, RandomPlanGenerator::index),
                time: self.time(),
                variables: self.list(3, |g| PatternVariable {
                    least: g.bits() as u32,
                    most: g.option(|g| g.bits() as u32),
                    greedy: g.flag(),
                    condition: g.option(|g| g.expr(2)),
                }),
                items: self.list(3, RandomPlanGenerator::item),
                measures: self.list(3, |g| g.expr(2)),
                skip: self.any(),
                skip_variable: self.option(RandomPlanGenerator::index),
                within_ms: self.option(RandomPlanGenerator::number),
                ttl_ms: self.option(RandomPlanGenerator::number),
                ties: self.list(2, |g| SortColumn { column: g.index(), descending: g.flag(), nulls_first: g.flag() }),
            }),
            13 => OperatorKind::TemporalJoin(TemporalJoin {
                outer: self.flag(),
                keys: self.list(3, |g| (g.index(), g.index())),
                left_time: self.index(),
                right_time: self.index(),
                filter: self.option(|g| g.expr(3)),
                ttl_ms: self.option(RandomPlanGenerator::number),
                shared: self.option(|g| g.list(3, RandomPlanGenerator::index)),
                copied: false,
            }),
            9 if self.flag() => OperatorKind::Sort(crate::plan::Sort {
                order: self.list(2, |g| SortColumn { column: g.index(), descending: g.flag(), nulls_first: g.flag() }),
                retracting: self.flag(),
                offset: self.number(),
                limit: self.option(RandomPlanGenerator::number),
            }),
            9 => OperatorKind::TopN(TopN {
                normalizes: self.flag(),
                materializes: self.flag(),
                volatile: self.list(3, RandomPlanGenerator::index),
                keys: self.list(3, RandomPlanGenerator::index),
                order: self.list(3, |g| SortColumn { column: g.index(), descending: g.flag(), nulls_first: g.flag() }),
                limit: self.number(),
                numbered: self.flag(),
                retracting: self.flag(),
                ttl_ms: self.option(RandomPlanGenerator::number),
                window_end: self.option(RandomPlanGenerator::index),
                zone: self.option(RandomPlanGenerator::text),
                time: self.option(RandomPlanGenerator::time),
                inserts: self.flag(),
                strict: self.flag(),
                calls: self.list(2, RandomPlanGenerator::over_call),
                replaces: self.flag(),
            }),
            8 => OperatorKind::Join(Join {
                kind: self.any(),
                keys: self.list(3, |g| (g.index(), g.index())),
                filter: self.option(|g| g.expr(3)),
                matches_nulls: self.flag(),
                left_retracting: self.flag(),
                right_retracting: self.flag(),
                ttl_ms: self.option(RandomPlanGenerator::number),
                right_ttl_ms: self.option(RandomPlanGenerator::number),
                interval: self.option(|g| JoinInterval {
                    left_time: g.index(),
                    right_time: g.index(),
                    least_ms: g.signed(),
                    most_ms: g.signed(),
                    awaits_horizon: g.flag(),
                }),
            }),
            _ => OperatorKind::Sink(Sink {
                table: self.text(),
                connector: self.sink_connector(),
                format: self.option(RandomPlanGenerator::format),
                changelog: self.flag(),
                keys: self.list(3, RandomPlanGenerator::index),
            }),
        };
        self.saw_operator(kind)
    }

    fn exchange(&mut self) -> ExchangeStrategy {
        let exchange = match self.below(5) {
            0 => ExchangeStrategy::Forward,
            1 => ExchangeStrategy::Hash(self.list(3, RandomPlanGenerator::index)),
            2 => ExchangeStrategy::Rebalance,
            3 => ExchangeStrategy::Gather,
            _ => ExchangeStrategy::Broadcast,
        };
        self.saw_exchange(exchange)
    }

    pub fn plan(&mut self) -> Plan {
        Plan {
            name: self.text(),
            operators: self.list(5, |g| PlanOperator {
                id: OperatorId(g.number()),
                name: g.text(),
                kind: g.operator_kind(),
                parallelism: g.bits() as u32,
                schema: g.schema(),
                constraint: PlacementConstraint {
                    tier: g.option(RandomPlanGenerator::any),
                    selector: SiteSelector(g.list(3, |g| (g.text(), g.text()))),
                },
            }),
            edges: self.list(5, |g| PlanEdge {
                from: OperatorId(g.number()),
                output: g.any(),
                to: OperatorId(g.number()),
                input: g.index(),
                exchange: g.exchange(),
                changelog: g.flag(),
            }),
            max_parallelism: self.bits() as u16,
            config: self.list(4, |g| (g.text(), g.text())).into_iter().collect(),
            modules: self.list(3, |g| (g.text(), g.list(6, |g| g.bits() as u8))).into_iter().collect(),
            given: self.list(2, |g| DeferredOptions {
                operator: OperatorId(g.number()),
                table: g.text(),
                options: g.list(3, |g| (g.text(), g.text())).into_iter().collect(),
                revealed: g.list(2, RandomPlanGenerator::text),
                physical: g.schema(),
                primary_key: g.list(2, RandomPlanGenerator::text),
                changelog: g.flag(),
                keep: g.list(3, RandomPlanGenerator::index),
            }),
            heirs: self.list(2, |g| StateInheritance {
                old: OperatorId(g.number()),
                new: OperatorId(g.number()),
                written: g.list(2, RandomPlanGenerator::aggregate),
                from: g.list(3, RandomPlanGenerator::index),
                kept: g.list(2, RandomPlanGenerator::text),
                fresh: g.list(2, RandomPlanGenerator::text),
                gone: g.list(2, RandomPlanGenerator::text),
                refiltered: g.flag(),
            }),
            earlier: Vec::new(),
            state_description: String::new(),
        }
    }
}
