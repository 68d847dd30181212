//! Defaults and checks of `efctl run` that differ from those of a cluster.

use ef_coordinator::models::ModelServiceSettings;
use ef_proto::connector::{DeliveryGuarantee, SinkConnector};
use ef_proto::error::Error;
use ef_proto::ids::Epoch;
use ef_proto::model::REGISTRY;
use ef_proto::plan::{OperatorKind, Plan, SinkGuarantee};
use ef_store::StoreOptions;
use ef_worker::clock::ForwardOnlyClock;
use std::sync::Arc;

/// Applies the defaults of `efctl run`: a failure ends the job, and periodic checkpoints are taken only if something needs them.
pub fn defaults(plan: &mut Plan, durable: bool) {
    if !plan.config.keys().any(|key| key.starts_with("restart-strategy.")) {
        plan.config.insert("restart-strategy.type".into(), "none".into());
    }

    // Exactly-once sinks publish their rows only when a checkpoint completes.
    let publishes = plan.operators.iter().any(|op| match &op.kind {
        OperatorKind::Sink(sink) => sink.connector.guarantee() == SinkGuarantee::ExactlyOnce,
        // Operators that use the model registry need checkpoints: only at a checkpoint do they switch model versions
        // and report the quality counts that decide on a rollout.
        other => other.uses_registry(),
    });

    // MQTT and HTTP sources, and sources that receive rows from other sites need checkpoints: only then do they acknowledge
    // received rows, or trim the log that buffers them.
    let acknowledges = plan.operators.iter().any(|op| match &op.kind {
        OperatorKind::Source(source) => {
            matches!(source.connector.name(), "mqtt" | "bridge" | "http")
        }
        _ => false,
    });

    if !(durable || publishes || acknowledges) {
        plan.config.entry("execution.checkpointing.interval".into()).or_insert_with(|| "0 ms".into());
    }

    // All operators run in this process, so drop their placement constraints.
    plan.operators.iter_mut().for_each(|op| op.constraint = Default::default());
}

/// Settings of the job's model registry: the location from `--registry`, or the state directory with the job's storage options.
pub fn registry(plan: &Plan, state: &str, clock: Arc<ForwardOnlyClock>) -> Result<ModelServiceSettings, Error> {
    let registry = plan.config.get(REGISTRY).map_or(state, String::as_str);
    let options =
        if registry.starts_with(state) { StoreOptions::parse(&plan.config)? } else { StoreOptions::default() };
    Ok(ModelServiceSettings {
        registry: registry.into(),
        options,
        clock: Arc::new(move || clock.now_ms() as u64),
        parent: None,
    })
}

/// Rejects a restore from an older checkpoint if rows committed to Kafka since then would be written again. Call it
/// before this run takes checkpoints, which overwrite those newer than `restored`. The Kafka sink reports the same
/// error in cases that only the broker can detect.
pub fn check_rewind(plan: &Plan, restored: Epoch, newest: Epoch) -> Result<(), String> {
    if restored >= newest {
        return Ok(());
    }

    let topic = plan.operators.iter().find_map(|op| match &op.kind {
        OperatorKind::Sink(sink) => match &sink.connector {
            SinkConnector::Kafka(kafka) if kafka.guarantee == DeliveryGuarantee::ExactlyOnce && !kafka.allow_rewind => {
                Some(&kafka.topic)
            }
            _ => None,
        },
        _ => None,
    });

    topic.map_or(Ok(()), |topic| {
        Err(format!(
            "the checkpoint of epoch {restored} is older than the job's newest checkpoint, {newest}: the \
             rows written between the two may be in topic `{topic}` already and would be written again; \
             start from the newest checkpoint, or set 'sink.allow-output-rewind' to 'true'"
        ))
    })
}
