//! `'connector' = 'mqtt'`: a source and a sink for MQTT 5 and 3.1.1.
//!
//! MQTT cannot replay: once a message is acknowledged, only this client has it. So the source acknowledges only what is
//! durable, by default in the ingest log on the worker's disk (`'ack' = 'log'`), or in a completed checkpoint
//! (`'checkpoint'`). No acknowledged message is lost. A crash between storing and acknowledging makes the broker
//! resend. QoS 2 messages are recognised by their packet ids and content. So are QoS 1 messages, unless the broker may have
//! reused the id (`redelivery`); `'mqtt.dedup.key'` recognises the rest. With a shared group keys are compared per subtask, so a
//! message that the broker gives to another subtask after a session has ended is not recognised. A job that cannot be resumed
//! acknowledges messages on arrival.
//!
//! The sink is at-least-once: a checkpoint completes when the broker has accepted everything that was written before it.

#[cfg(feature = "mqtt")]
mod backlog;
#[cfg(feature = "mqtt")]
mod bad_message_file;
mod connector;
#[cfg(feature = "mqtt")]
mod dedup;
#[cfg(feature = "mqtt")]
mod dedup_key;
#[cfg(feature = "mqtt")]
mod delivery_pace;
#[cfg(feature = "mqtt")]
mod executor;
#[cfg(feature = "mqtt")]
mod gather;
#[cfg(feature = "mqtt")]
mod identity;
#[cfg(feature = "mqtt")]
mod inbox;
#[cfg(feature = "mqtt")]
mod ingest;
#[cfg(feature = "mqtt")]
mod link;
#[cfg(feature = "mqtt")]
mod log;
#[cfg(feature = "mqtt")]
mod metadata;
#[cfg_attr(not(feature = "mqtt"), allow(dead_code, reason = "without the feature, options are only checked"))]
mod options;
#[cfg(feature = "mqtt")]
mod orphan;
#[cfg(feature = "mqtt")]
mod outbox;
#[cfg(feature = "mqtt")]
mod packet;
#[cfg(feature = "mqtt")]
mod position;
#[cfg(feature = "mqtt")]
mod pressure;
#[cfg(feature = "mqtt")]
mod publish_state;
#[cfg(feature = "mqtt")]
mod publisher;
#[cfg(feature = "mqtt")]
mod reason;
#[cfg(feature = "mqtt")]
mod redelivery;
#[cfg(feature = "mqtt")]
mod retained;
#[cfg(feature = "mqtt")]
pub mod rules;
#[cfg(feature = "mqtt")]
mod shared;
#[cfg(feature = "mqtt")]
mod sharing;
#[cfg(feature = "mqtt")]
mod sink;
#[cfg(feature = "mqtt")]
mod slot;
#[cfg(feature = "mqtt")]
mod source;
mod star;
#[cfg(feature = "mqtt")]
mod sync_group;
#[cfg(all(test, feature = "mqtt"))]
mod tests;
#[cfg(feature = "mqtt")]
mod topic_keys;
#[cfg(feature = "mqtt")]
mod undecodable;
#[cfg(feature = "mqtt")]
mod warnings;
#[cfg(feature = "mqtt")]
mod writer;
#[cfg(feature = "mqtt")]
mod writer_queue;

pub(crate) use connector::MqttConnector;
#[cfg(feature = "mqtt")]
pub use sharing::delete_unused_shared_logs;
#[cfg(feature = "mqtt")]
pub use sink::MqttSinkWriter;
#[cfg(feature = "mqtt")]
pub use source::MqttSourceReader;
pub use star::explain_star_in_topic;
