//! Small plans for unit tests, and the metrics of a subtask that has done nothing yet.

use ef_proto::connector::{NexmarkOptions, SourceConnector};
use ef_proto::ids::{DeploymentId, Incarnation, JobId, OperatorId, SubtaskId};
use ef_proto::plan::{
    AggregationPhase, EdgeOutput, ExchangeStrategy, OperatorKind, Plan, PlanEdge, PlanOperator, Source, TimeDomain,
    WatermarkSpec, WindowAggregate, WindowKind,
};
use ef_proto::rpc::SubtaskLoad;
use std::collections::BTreeMap;

/// Options of an unbounded Nexmark source, for tests.
pub fn nexmark() -> NexmarkOptions {
    NexmarkOptions {
        table: None,
        events: None,
        event_rate: 1,
        rows_per_second: None,
        seed: 0,
        base_time_ms: 0,
        disorder_ms: 0,
    }
}

pub fn source(table: &str, connector: SourceConnector, watermark: Option<WatermarkSpec>) -> OperatorKind {
    let (format, physical, metadata, project) = (None, Default::default(), vec![], vec![]);
    OperatorKind::Source(Source { table: table.into(), connector, format, physical, metadata, project, watermark })
}

pub fn window(time: TimeDomain) -> OperatorKind {
    OperatorKind::WindowAggregate(WindowAggregate {
        window: WindowKind::Tumble { size_ms: 1, offset_ms: 0 },
        time,
        ltz: false,
        zone: None,
        keys: vec![],
        aggregates: vec![],
        phase: AggregationPhase::Single,
        late_output: false,
    })
}

/// Builds a test plan in which each operator is named after its id, such as `op 1`. `edges` holds (upstream, downstream) ids.
pub fn plan(operators: impl IntoIterator<Item = (u64, OperatorKind)>, edges: &[(u64, u64)]) -> Plan {
    let operator = |(id, kind)| PlanOperator {
        id: OperatorId(id),
        name: format!("op {id}"),
        kind,
        parallelism: 1,
        schema: Default::default(),
        constraint: Default::default(),
    };
    let edge = |(from, to): &(u64, u64)| PlanEdge {
        from: OperatorId(*from),
        output: EdgeOutput::Main,
        to: OperatorId(*to),
        input: 0,
        exchange: ExchangeStrategy::Forward,
        changelog: false,
    };
    Plan {
        name: "job".into(),
        operators: operators.into_iter().map(operator).collect(),
        edges: edges.iter().map(edge).collect(),
        max_parallelism: 1,
        config: BTreeMap::new(),
        modules: BTreeMap::new(),
        given: Vec::new(),
        heirs: Vec::new(),
        earlier: Vec::new(),
        state_description: String::new(),
    }
}

pub fn load(operator: u64) -> SubtaskLoad {
    let deployment = DeploymentId { job: JobId("j".into()), region: 0, incarnation: Incarnation(1) };
    SubtaskLoad::new(deployment, SubtaskId { operator: OperatorId(operator), index: 0 })
}
