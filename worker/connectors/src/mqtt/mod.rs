//! `'connector' = 'mqtt'`: a source and a sink for MQTT 5 and 3.1.1.
//!
//! MQTT cannot replay: once a message is acknowledged, only this client has it. So the source acknowledges only what is
//! durable, by default in the ingest log on the worker's disk (`'ack' = 'log'`), or in a completed checkpoint
//! (`'checkpoint'`). No acknowledged message is lost. A crash between storing and acknowledging makes the broker
//! resend: QoS 2 messages are recognised by their packet ids and content, and QoS 1 messages by `'mqtt.dedup.key'`,
//! without which they are read at least once. With a shared group keys are compared per subtask, so a message that the
//! broker gives to another subtask after a session has ended is not recognised. A job that cannot be resumed
//! acknowledges messages on arrival.
//!
//! The sink is at-least-once: a checkpoint completes when the broker has accepted everything that was written before it.

mod dedup;
mod gather;
mod identity;
mod inbox;
mod ingest;
mod link;
mod log;
mod metadata;
mod orphan;
mod outbox;
mod packet;
mod position;
mod pressure;
mod publish_state;
mod publisher;
mod reason;
mod shared;
mod sink;
mod slot;
mod source;
mod sync_group;
#[cfg(test)]
mod tests;
mod undecodable;
mod writer;

pub use sink::MqttSinkWriter;
pub use source::MqttSourceReader;
