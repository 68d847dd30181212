//! How `efctl run` differs from a cluster in what a job's file leaves open, and what it refuses.

use ef_coordinator::models::Settings;
use ef_proto::connector::{DeliveryGuarantee, SinkConnector, SourceConnector};
use ef_proto::error::Error;
use ef_proto::ids::Epoch;
use ef_proto::model::REGISTRY;
use ef_proto::plan::{Guarantee, OperatorKind, Plan};
use ef_store::Options;
use ef_worker::clock::Clock;
use std::sync::Arc;

/// What `efctl run` does where the file sets nothing: a failure ends the job, and it takes periodic checkpoints only if
/// something comes of them.
pub fn defaults(plan: &mut Plan, durable: bool) {
    if !plan.config.keys().any(|key| key.starts_with("restart-strategy.")) {
        plan.config.insert("restart-strategy.type".into(), "none".into());
    }
    // Their rows appear when a checkpoint has completed.
    let publishes = plan.operators.iter().any(|op| match &op.kind {
        OperatorKind::Sink(sink) => sink.connector.guarantee() == Guarantee::ExactlyOnce,
        // Versions of models, and the counts of guards.
        other => other.uses_registry(),
    });
    // What a device or a site was not told of is acknowledged by checkpoints, or kept in a log that they trim.
    let acknowledges = plan.operators.iter().any(|op| match &op.kind {
        OperatorKind::Source(source) => {
            matches!(source.connector, SourceConnector::Mqtt(_) | SourceConnector::Bridge(_))
        }
        _ => false,
    });
    if !(durable || publishes || acknowledges) {
        plan.config.entry("execution.checkpointing.interval".into()).or_insert_with(|| "0 ms".into());
    }
    // All of it runs here.
    plan.operators.iter_mut().for_each(|op| op.constraint = Default::default());
}

/// The registry of the job's models: that of `--registry`, or the state directory with the job's options for it.
pub fn registry(plan: &Plan, state: &str, clock: Arc<Clock>) -> Result<Settings, Error> {
    let registry = plan.config.get(REGISTRY).map_or(state, String::as_str);
    let options = if registry.starts_with(state) { Options::parse(&plan.config)? } else { Options::default() };
    Ok(Settings { registry: registry.into(), options, clock: Arc::new(move || clock.now_ms() as u64), parent: None })
}

/// What a completed checkpoint let out to Kafka cannot be taken back: a start before it writes it again. Said before the new
/// checkpoints take the place of the newer ones, which need not be readable; a sink says the same where only Kafka knows.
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
            "the checkpoint of epoch {restored} is older than the job's newest, {newest}: what came between may be in topic \
             `{topic}` already and would be written again; start from the newest, or set 'sink.allow-output-rewind' to 'true'"
        ))
    })
}
