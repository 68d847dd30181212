//! Test helpers for running jobs' tasks on a worker.

use ef_proto::connector::SourceConnector;
use ef_proto::connector::{DatagenField, DatagenOptions, JsonOptions, SinkConnector, TableFormat};
use ef_proto::expr::Expr;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{EdgeOutput, ExchangeStrategy, OperatorKind, Plan, PlanEdge, PlanOperator, Sink, Source};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;

/// A plan with two unbounded sources that feed one sink: two tasks with an input gate between them.
pub fn plan(sink: SinkConnector) -> Plan {
    let schema = Schema::new(vec![Field::new("n", DataType::Int64, false)]);
    let fields = vec![DatagenField::Sequence { start: 0, end: i64::MAX }];
    let source = Source {
        table: "numbers".into(),
        connector: SourceConnector::Datagen(DatagenOptions {
            // Rate-limit the sources if the sink writes to disk. Without a limit, the sink's input gate is always full.
            rows_per_second: matches!(sink, SinkConnector::Filesystem(_)).then_some(10_000),
            number_of_rows: None,
            seed: 1,
            fields,
        }),
        format: None,
        physical: schema.clone(),
        metadata: Vec::new(),
        project: vec![Expr::column(0, DataType::Int64)],
        watermark: None,
    };
    let json = JsonOptions::default();
    let format = matches!(sink, SinkConnector::Filesystem(_)).then_some(TableFormat::Json(json));
    let sink = Sink { table: "out".into(), connector: sink, format, changelog: false, keys: vec![] };
    let operator = |number, name: &str, kind, parallelism| PlanOperator {
        id: OperatorId(number),
        name: name.into(),
        kind,
        parallelism,
        schema: schema.clone(),
        constraint: Default::default(),
    };
    Plan {
        name: "job".into(),
        operators: vec![
            operator(1, "Source(numbers)", OperatorKind::Source(source), 2),
            operator(2, "Sink(out)", OperatorKind::Sink(sink), 1),
        ],
        edges: vec![PlanEdge {
            from: OperatorId(1),
            output: EdgeOutput::Main,
            to: OperatorId(2),
            input: 0,
            exchange: ExchangeStrategy::Gather,
            changelog: false,
        }],
        max_parallelism: 128,
        config: BTreeMap::new(),
        modules: BTreeMap::new(),
        given: Vec::new(),
        heirs: Vec::new(),
        earlier: Vec::new(),
        state_description: String::new(),
    }
}
