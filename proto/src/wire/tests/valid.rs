//! A small valid plan with all kinds of operators: a window per device, a self-join of it, a model and a changelog.

use crate::connector::lookup::*;
use crate::connector::*;
use crate::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use crate::function::Builtin;
use crate::ids::OperatorId;
use crate::placement::PlacementConstraint;
use crate::plan::*;
use crate::schema::{DataType, Field, OP_COLUMN, Schema, TimestampUnit};
use crate::secret::SecretTemplate;
use std::collections::BTreeMap;

const TIME: DataType = DataType::Timestamp(TimestampUnit::Milli);

fn schema(types: &[DataType]) -> Schema {
    Schema::new(types.iter().enumerate().map(|(i, ty)| Field::new(format!("c{i}"), ty.clone(), true)).collect())
}

fn operator(id: u64, kind: OperatorKind, schema: Schema) -> PlanOperator {
    let name = format!("{}({id})", kind.name());
    PlanOperator { id: OperatorId(id), name, kind, parallelism: 1, schema, constraint: PlacementConstraint::default() }
}

fn edge(from: u64, to: u64, input: usize) -> PlanEdge {
    PlanEdge {
        from: OperatorId(from),
        output: EdgeOutput::Main,
        to: OperatorId(to),
        input,
        exchange: ExchangeStrategy::Forward,
        changelog: false,
    }
}

fn aggregate(function: AggregateFunction, arg: Option<usize>, arg_ty: DataType, ty: DataType) -> AggregateCall {
    AggregateCall { function, own: None, arg, arg_ty, filter: None, distinct: false, ty }
}

fn sink(connector: SinkConnector, format: Option<TableFormat>, changelog: bool) -> OperatorKind {
    OperatorKind::Sink(Sink { table: "out".into(), connector, format, changelog, keys: vec![] })
}

/// The test plan's source, which reads `device STRING, value DOUBLE, ts TIMESTAMP(3)` from JSON files.
fn source(physical: &Schema) -> OperatorKind {
    let second = LiteralValue::Interval { months: 0, days: 0, nanos: 1_000_000_000 };
    let second = Expr::literal(second, DataType::Interval);
    OperatorKind::Source(Source {
        table: "sensor".into(),
        connector: SourceConnector::Filesystem(FilesystemSourceOptions {
            path: "in/*.ndjson".into(),
            monitor_interval_ms: Some(500),
            compression: FileCompression::Gzip,
            split_bytes: 1 << 20,
            keep_truncated: None,
        }),
        format: Some(TableFormat::Json(JsonOptions {
            on_error: OnError::Skip,
            timestamps: TimestampFormat::Iso8601,
            ..JsonOptions::default()
        })),
        physical: physical.clone(),
        metadata: vec![],
        project: columns(physical),
        watermark: Some(WatermarkSpec {
            expr: Expr::binary(BinaryOp::Sub, Expr::column(2, TIME), second, TIME),
            idle_timeout_ms: Some(60_000),
            max_ahead_ms: None,
            progress: WatermarkProgress::ByRow,
        }),
    })
}

fn columns(schema: &Schema) -> Vec<Expr> {
    schema.fields.iter().enumerate().map(|(i, field)| Expr::column(i, field.ty.clone())).collect()
}

/// Keeps rows whose value is not NULL, and converts the device's name to upper case.
fn calc(input: &Schema) -> OperatorKind {
    let known = ExprKind::Unary { op: UnaryOp::IsNotNull, input: Expr::column(1, DataType::Float64).into() };
    let mut project = columns(input);
    let args = vec![project[0].clone(), Expr::literal(LiteralValue::String("-".into()), DataType::String)];
    let call = ExprKind::Call { function: Builtin::Concat.name().into(), args };
    project[0] = Expr { kind: call, ty: DataType::String };
    OperatorKind::Calc(Calc { filter: Some(Expr { kind: known, ty: DataType::Boolean }), project })
}

/// The test plan's lookup join, which fetches each device's column `room` from Redis.
fn lookup() -> OperatorKind {
    OperatorKind::LookupJoin(LookupJoin {
        row_key: vec![],
        ttl_ms: None,
        table: "devices".into(),
        connector: LookupConnector::Redis(RedisLookupOptions {
            server: RedisServerOptions {
                host: "localhost".into(),
                port: 6379,
                database: 0,
                tls: false,
                ca: None,
                username: None,
                password: Some(SecretTemplate::parse("${secret:redis}").expect("well-formed")),
                connect_timeout_ms: 1_000,
                command_timeout_ms: 2_000,
            },
            mode: RedisLookupMode::Hash,
            key_prefix: "device:".into(),
            key_separator: ":".into(),
        }),
        format: None,
        options: LookupOptions {
            cache: Some(LookupCacheOptions {
                rows_max: Some(1_000),
                bytes_max: 1 << 20,
                expire_after_write_ms: Some(60_000),
                expire_after_access_ms: None,
                missing_keys: true,
            }),
            max_retries: 3,
            capacity: 100,
            timeout_ms: 180_000,
            missing_retries: 0,
            missing_delay_ms: 0,
        },
        kind: JoinKind::Left,
        keys: vec![
            LookupKey { field: Field::new("id", DataType::String, false), value: LookupKeyValue::Column(0) },
            LookupKey {
                field: Field::new("site", DataType::Int64, true),
                value: LookupKeyValue::Constant(LiteralValue::Int(7)),
            },
        ],
        right: Schema::new(vec![Field::new("id", DataType::String, true), Field::new("room", DataType::String, true)]),
        filter: None,
    })
}

/// The test plan's MATCH_RECOGNIZE operator, which matches rising values followed by one that does not rise.
fn pattern(time: TimeDomain) -> OperatorKind {
    let value = |offset| PatternItemKind::Last(NavigationColumn { column: 1, offset });
    let count = aggregate(AggregateFunction::Count, None, DataType::Null, DataType::Int64);
    let item = |at| Expr::column(at, DataType::Float64);
    let rises = Expr::binary(BinaryOp::Gt, item(0), item(1), DataType::Boolean);
    OperatorKind::Match(Match {
        keys: vec![0],
        time,
        variables: vec![
            PatternVariable { least: 1, most: None, greedy: true, condition: Some(rises) },
            PatternVariable { least: 1, most: Some(1), greedy: false, condition: None },
        ],
        items: vec![
            PatternItem { variable: Some(0), kind: value(0) },
            PatternItem { variable: Some(0), kind: value(1) },
            PatternItem { variable: None, kind: PatternItemKind::Aggregate(count) },
        ],
        measures: vec![item(0), Expr::column(2, DataType::Int64)],
        skip: MatchSkipStrategy::ToLast,
        skip_variable: Some(1),
        within_ms: Some(60_000),
        ttl_ms: None,
        ties: vec![SortColumn { column: 1, descending: true, nulls_first: false }],
    })
}

pub fn plan() -> Plan {
    use DataType::{Float64, Int8, Int64, String};
    let readings = schema(&[String, Float64, TIME]);
    let windows = schema(&[String, Int64, Float64, TIME, TIME, TIME]);
    let assigned = schema(&[String, Float64, TIME, TIME, TIME, TIME]);
    let joined = Schema::new(windows.fields.iter().chain(&assigned.fields).cloned().collect());
    let mut scored = joined.clone();
    scored.fields.push(Field::new("score", Float64, true));
    let counts = Schema::new(vec![Field::new("device", String, true), Field::new("n", Int64, false)]).with_op();
    assert_eq!(counts.fields[2], Field::new(OP_COLUMN, Int8, false));
    let mut placed = windows.clone();
    placed.fields.extend([Field::new("id", String, true), Field::new("room", String, true)]);
    let time = TimeDomain::Event { column: 2 };
    let compared = schema(&[String, Float64, TIME, Float64, Float64]);
    let list = DataType::Array(Float64.into());
    let (lists, items) = (schema(std::slice::from_ref(&list)), schema(&[Float64, DataType::Int32]));
    let call = ExprKind::Call { function: Builtin::MakeArray.name().into(), args: vec![Expr::column(1, Float64)] };
    let listed = Expr { kind: call, ty: list };
    let first = schema(&[String, Int64, Int64]).with_op();
    let met = schema(&[String, Int64, String, Int64]).with_op();
    let versions = readings.clone().with_op();
    let changed = columns(&readings).into_iter().chain([Expr::literal(LiteralValue::Int(0), Int8)]).collect();
    let priced = schema(&[String, Float64, TIME, String, Float64, TIME]);
    let operators = vec![
        operator(1, source(&readings), readings.clone()),
        operator(2, calc(&readings), readings.clone()),
        operator(
            3,
            OperatorKind::WindowAggregate(WindowAggregate {
                window: WindowKind::Hop { size_ms: 10_000, slide_ms: 5_000, offset_ms: -1 },
                time,
                ltz: false,
                zone: None,
                keys: vec![0],
                aggregates: vec![
                    aggregate(AggregateFunction::Count, None, DataType::Null, Int64),
                    aggregate(AggregateFunction::Avg, Some(1), Float64, Float64),
                ],
                phase: AggregationPhase::Single,
                late_output: true,
            }),
            windows.clone(),
        ),
        operator(
            4,
            OperatorKind::WindowAssign(WindowAssign {
                window: WindowKind::Tumble { size_ms: 5_000, offset_ms: 0 },
                time,
                zone: None,
            }),
            assigned.clone(),
        ),
        operator(
            5,
            OperatorKind::WindowJoin(WindowJoin {
                kind: JoinKind::Left,
                keys: vec![(0, 0)],
                left_window: (3, 4),
                right_window: (3, 4),
                filter: Some(Expr::binary(
                    BinaryOp::Gt,
                    Expr::column(7, Float64),
                    Expr::column(2, Float64),
                    DataType::Boolean,
                )),
                zone: None,
            }),
            joined.clone(),
        ),
        operator(
            6,
            OperatorKind::Predict(Predict {
                model: ModelSpec {
                    name: "anomaly".into(),
                    provider: "onnx".into(),
                    path: "anomaly.onnx".into(),
                    digest: "0badcafe-1024".into(),
                    inputs: schema(&[Float64]),
                    outputs: schema(&[Float64]),
                    bindings: vec!["score".into()],
                    batch_rows: 64,
                    null_is_missing: false,
                    steps: Default::default(),
                },
                args: vec![7],
            }),
            scored.clone(),
        ),
        operator(
            7,
            OperatorKind::GroupAggregate(GroupAggregate {
                keys: vec![0],
                aggregates: vec![aggregate(AggregateFunction::Count, None, DataType::Null, Int64)],
                retracting: false,
                ttl_ms: Some(3_600_000),
            }),
            counts.clone(),
        ),
        operator(8, sink(SinkConnector::Print { prefix: Some("late".into()) }, None, false), readings),
        operator(9, sink(SinkConnector::Blackhole, None, false), scored),
        operator(10, sink(SinkConnector::Stdout, None, true), counts),
        operator(11, lookup(), placed.clone()),
        operator(12, sink(SinkConnector::Blackhole, None, false), placed),
        operator(
            13,
            OperatorKind::Join(Join {
                kind: JoinKind::Full,
                keys: vec![(0, 0)],
                filter: Some(Expr::binary(
                    BinaryOp::Gt,
                    Expr::column(1, Int64),
                    Expr::column(3, Int64),
                    DataType::Boolean,
                )),
                matches_nulls: false,
                left_retracting: true,
                right_retracting: true,
                ttl_ms: Some(3_600_000),
                right_ttl_ms: None,
                interval: None,
            }),
            met.clone(),
        ),
        operator(14, sink(SinkConnector::Blackhole, None, true), met),
        operator(
            15,
            OperatorKind::TopN(TopN {
                normalizes: false,
                materializes: false,
                volatile: vec![],
                keys: vec![0],
                order: vec![SortColumn { column: 1, descending: true, nulls_first: false }],
                limit: 3,
                numbered: true,
                retracting: true,
                ttl_ms: None,
                window_end: None,
                zone: None,
                time: None,
                inserts: false,
                strict: false,
                replaces: false,
                calls: vec![],
            }),
            first.clone(),
        ),
        operator(16, sink(SinkConnector::Blackhole, None, true), first),
        operator(
            17,
            OperatorKind::Over(Over {
                keys: vec![0],
                time,
                calls: vec![
                    OverCall::Framed(FramedAggregate {
                        aggregate: aggregate(AggregateFunction::Avg, Some(1), Float64, Float64),
                        frame: OverFrame { unit: FrameUnit::Range, preceding: Some(3_600_000) },
                    }),
                    OverCall::Lag(LagCall { column: 1, offset: 1, default: None }),
                ],
                ttl_ms: None,
                ties: vec![],
                sorts: false,
            }),
            compared.clone(),
        ),
        operator(18, sink(SinkConnector::Blackhole, None, false), compared),
        operator(19, OperatorKind::Calc(Calc { filter: None, project: vec![listed] }), lists),
        operator(
            20,
            OperatorKind::Unnest(Unnest { column: 0, outer: true, numbered: true, changelog: false }),
            items.clone(),
        ),
        operator(21, sink(SinkConnector::Blackhole, None, false), items),
        operator(22, pattern(time), schema(&[String, Float64, Int64])),
        operator(23, sink(SinkConnector::Blackhole, None, false), schema(&[String, Float64, Int64])),
        operator(24, OperatorKind::Calc(Calc { filter: None, project: changed }), versions),
        operator(
            25,
            OperatorKind::TemporalJoin(TemporalJoin {
                outer: true,
                keys: vec![(0, 0)],
                left_time: 2,
                right_time: 2,
                filter: None,
                ttl_ms: Some(3_600_000),
                shared: None,
                copied: false,
            }),
            priced.clone(),
        ),
        operator(26, sink(SinkConnector::Blackhole, None, false), priced),
    ];
    let edges = vec![
        edge(1, 2, 0),
        edge(2, 3, 0),
        edge(2, 4, 0),
        edge(3, 5, 0),
        edge(4, 5, 1),
        edge(5, 6, 0),
        PlanEdge { exchange: ExchangeStrategy::Hash(vec![0]), ..edge(3, 7, 0) },
        PlanEdge { output: EdgeOutput::Late, ..edge(3, 8, 0) },
        PlanEdge { exchange: ExchangeStrategy::Rebalance, ..edge(6, 9, 0) },
        PlanEdge { changelog: true, exchange: ExchangeStrategy::Gather, ..edge(7, 10, 0) },
        edge(3, 11, 0),
        edge(11, 12, 0),
        PlanEdge { changelog: true, exchange: ExchangeStrategy::Hash(vec![0]), ..edge(7, 13, 0) },
        PlanEdge { changelog: true, exchange: ExchangeStrategy::Hash(vec![0]), ..edge(7, 13, 1) },
        PlanEdge { changelog: true, ..edge(13, 14, 0) },
        PlanEdge { changelog: true, exchange: ExchangeStrategy::Hash(vec![0]), ..edge(7, 15, 0) },
        PlanEdge { changelog: true, ..edge(15, 16, 0) },
        PlanEdge { exchange: ExchangeStrategy::Hash(vec![0]), ..edge(2, 17, 0) },
        edge(17, 18, 0),
        edge(2, 19, 0),
        edge(19, 20, 0),
        edge(20, 21, 0),
        PlanEdge { exchange: ExchangeStrategy::Hash(vec![0]), ..edge(2, 22, 0) },
        edge(22, 23, 0),
        edge(2, 24, 0),
        PlanEdge { exchange: ExchangeStrategy::Hash(vec![0]), ..edge(2, 25, 0) },
        PlanEdge { changelog: true, exchange: ExchangeStrategy::Hash(vec![0]), ..edge(24, 25, 1) },
        edge(25, 26, 0),
    ];
    let config = BTreeMap::from([("state.backend".into(), "rocksdb".into())]);
    Plan {
        name: "golden".into(),
        operators,
        edges,
        max_parallelism: 128,
        config,
        modules: BTreeMap::new(),
        given: Vec::new(),
        heirs: Vec::new(),
        earlier: Vec::new(),
        state_description: Default::default(),
    }
}

/// The valid test plan ([`plan`]), with a chain of model and time-series operators after its second operator.
pub fn with_models() -> Plan {
    use DataType::{Float64, Int64};
    let reference = crate::model::ModelReference::parse("m@champion").expect("a reference");
    let (name, provider, path, digest, bindings) = Default::default();
    let (inputs, outputs) = (schema(&[Float64]), schema(&[Float64]));
    let model = ModelSpec {
        name,
        provider,
        path,
        digest,
        inputs,
        outputs,
        bindings,
        batch_rows: 1,
        null_is_missing: false,
        steps: Default::default(),
    };
    let learner = LearnerConfig {
        algorithm: LearningAlgorithm::Linear,
        scales: true,
        classes: vec![],
        rate: 0.01,
        intercept_rate: 0.01,
        l2: 0.0,
        clip: 1e12,
        positive_weight: 1.0,
        ..LearnerConfig::default()
    };
    let mut plan = plan();
    let mut input = plan.operator(OperatorId(2)).expect("it has one").schema.clone();
    let (args, keys, metadata) = (|| vec![1], || vec![0], vec![String::new(), Score::VERSION.into()]);
    let score = Score {
        reference: reference.clone(),
        model: model.clone(),
        metadata,
        args: args(),
        split_keys: keys(),
        slow_ms: 9,
    };
    let (ttl_ms, publish, time, reset, federation) = Default::default();
    let learn = Learn {
        site: None,
        model,
        learner,
        args: args(),
        label: Some(1),
        keys: keys(),
        ttl_ms,
        publish,
        time,
        reset,
        federation,
    };
    let limits =
        RecommenderSettings { history: 1, count: 2, remember: 3, max_neighbours: 4, max_items: 5, half_life: 6 };
    let change = Change {
        detector: ChangeDetectorKind::Adwin,
        value: 1,
        keys: keys(),
        ttl_ms: None,
        delta: 0.1,
        threshold: 1.0,
    };
    let figure = TimeSeriesCall {
        measure: TimeSeriesFunction::Mean,
        value: 1,
        rollover: None,
        max_step: None,
        max_age_ms: Some(9),
    };
    let figures = Figures {
        keys: keys(),
        time: 2,
        window: None,
        zone: None,
        figures: vec![figure],
        passes: true,
        ttl_ms: None,
        late_output: false,
    };
    let resample =
        Resample { keys: keys(), time: 2, step_ms: 5, zone: None, max_age_ms: Some(9), forget_ms: 9, linear: args() };
    let seen = [DataType::String, DataType::Float64, TIME, DataType::detections(), Int64];
    let settings = TrackerSettings { min_score: 0.25, min_frames: 3, keep_ms: 7 };
    let chain = [
        OperatorKind::Score(score),
        OperatorKind::Learn(learn),
        OperatorKind::Change(change),
        OperatorKind::SetEventTime(SetEventTime { column: 2, delay_ms: 1 }),
        OperatorKind::Resample(resample),
        OperatorKind::Figures(figures),
        OperatorKind::Bins(Bins { reference: reference.clone(), features: vec!["x".into()], args: args() }),
        OperatorKind::Calc(Calc { filter: None, project: seen.map(|ty| Expr::literal(LiteralValue::Null, ty)).into() }),
        OperatorKind::Track(Track { time: 2, objects: 3, keys: keys(), settings }),
        OperatorKind::Crossings(Crossings { time: 2, x: 1, y: 1, keys: keys(), margin: 0.5, keep_ms: 9 }),
        OperatorKind::Recommend(Recommend { keys: keys(), item: 4, ttl_ms: None, settings: limits }),
        OperatorKind::Process(Process {
            function: "episodes@0".into(),
            uid: "episodes".into(),
            state_version: 1,
            keys: keys(),
            time: Some(TimeDomain::Event { column: 2 }),
            has_timers: true,
            is_ordered: true,
            ties: vec![],
            inputs: args(),
            input_names: vec!["x".into()],
            arguments: vec![Expr::literal(LiteralValue::Int(5), Int64)],
            results: schema(&[Int64]),
            ttl_ms: None,
        }),
        OperatorKind::Calc(Calc {
            filter: None,
            project: vec![Expr::literal(LiteralValue::Null, DataType::Array(Box::new(Int64)))],
        }),
        OperatorKind::ArrayAggregate(ArrayAggregate {
            passed: 0,
            numbered: false,
            items: Calc { filter: None, project: vec![] },
            aggregates: vec![aggregate(AggregateFunction::Count, None, DataType::Null, Int64)],
            changelog: false,
        }),
        OperatorKind::Calc(Calc { filter: None, project: vec![Expr::column(0, Int64); 3] }),
        OperatorKind::Sort(crate::plan::Sort::default()),
        OperatorKind::Guard(Guard { reference, guards: vec!["wrong".into()], changelog: false, late_labels: false }),
        sink(SinkConnector::Blackhole, None, false),
    ];
    for (id, kind) in (100..).zip(chain) {
        let is_keyed = kind.has_state() && !matches!(kind, OperatorKind::Sort(_));
        let exchange = if is_keyed { ExchangeStrategy::Hash(keys()) } else { ExchangeStrategy::Forward };
        plan.edges.push(PlanEdge { exchange, ..edge(if id == 100 { 2 } else { id - 1 }, id, 0) });
        let columns = kind.about().output(&[input]).expect("it fits its input");
        input = schema(&columns.into_iter().map(|column| column.ty).collect::<Vec<_>>());
        plan.operators.push(operator(id, kind, input.clone()));
    }
    plan
}
