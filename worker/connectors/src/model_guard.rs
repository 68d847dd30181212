//! `'connector' = 'model-guard'`: collects the counts of a model's bad predictions. An operator that the planner inserts before
//! the sink sums them, so the sink itself discards its rows.

use crate::connector::{Connector, ConnectorInfo, PlannedSink, TableDeclaration, TableUse};
use crate::guarantee::Guarantee;
use ef_proto::connector::{OptionError, OptionSpec, SinkConnector, SinkGuarantee, TableOptions};

const MODEL: OptionSpec = OptionSpec::new(
    "model",
    OptionSpec::TEXT,
    "Name, in the model registry, of the model whose rollouts this guard table checks.",
)
.required();
const INFO: ConnectorInfo = ConnectorInfo {
    options: &[&MODEL],
    guarantees: &[&Guarantee::sink(SinkGuarantee::ExactlyOnce, "")],
    ..ConnectorInfo::new(
        "model-guard",
        &[TableUse::Written],
        "Receives the counts that a model rollout uses to evaluate each model version.",
    )
};

/// The table that guards a model's rollouts.
pub struct ModelGuardConnector;

impl Connector for ModelGuardConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_sink(&self, _: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        MODEL.text(options)?;
        Ok(PlannedSink::Typed(SinkConnector::Blackhole, None))
    }
}
