//! Sources, sinks, lookups and their formats.

mod kafka_outages;
mod postgres_stalls;
