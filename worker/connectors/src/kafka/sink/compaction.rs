//! Asks the brokers whether a topic is compacted. Such a topic refuses records without a key, and rejecting these before
//! they are sent saves a new producer for each.

use super::super::client::KafkaClientContext;
use super::deliveries::KafkaSinkIdentity;
use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use rdkafka::config::ClientConfig;
use std::time::Duration;

/// How long the task waits for the topic's configuration.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the topic is known to be compacted. False if the brokers do not answer or the user may not describe the topic's
/// configuration; the broker then refuses each keyless record itself.
pub fn is_compacted(config: &ClientConfig, whose: &KafkaSinkIdentity) -> bool {
    cleanup_policy(config, whose).is_some_and(|policy| policy.split(',').any(|word| word.trim() == "compact"))
}

fn cleanup_policy(config: &ClientConfig, whose: &KafkaSinkIdentity) -> Option<String> {
    let context = KafkaClientContext::new(whose.name.clone(), whose.now_ms);
    let admin: AdminClient<KafkaClientContext> = config.create_with_context(context).ok()?;
    let topic = ResourceSpecifier::Topic(&whose.topic);
    let options = AdminOptions::new().request_timeout(Some(TIMEOUT));
    let runtime = tokio::runtime::Builder::new_current_thread().build().ok()?;
    let described = runtime.block_on(admin.describe_configs([&topic], &options)).ok()?.pop()?.ok()?;
    described.get("cleanup.policy")?.value.clone()
}
