//! Sources, sinks, lookups and their formats.

mod kafka_outages;
mod mqtt_restarts;
mod postgres_stalls;
mod rabbitmq;
