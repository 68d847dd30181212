//! `ef-bench`: one subcommand per benchmark. Each module describes its method.

mod bridge;
mod coordinator;
mod exchange;
mod failover;
mod kafka;
mod mqtt;
mod operations;
mod operators;
mod program;
mod recovery;
mod sites;
mod uplink;
mod workload;

use clap::Parser;
use std::time::Instant;

/// Benchmarks use the same allocator as efctl, so that their results apply to it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
enum Benchmark {
    /// A query over a file of sensor readings
    Sensor(workload::Args),
    /// A Nexmark query over its generator
    Nexmark(workload::Args),
    /// COUNT and SUM for many keys
    Keys(workload::Args),
    /// A join of two inputs by key
    Join(workload::Args),
    /// Rows over a bridge, from a site to the cloud
    Bridge(bridge::Args),
    /// The coordinator with many workers and jobs
    Coordinator(coordinator::Args),
    /// A keyed exchange between two processes
    Exchange(exchange::Args),
    /// Three coordinators, and a change of leader
    Failover(failover::Args),
    /// A job from Kafka to Kafka
    Kafka(kafka::Args),
    /// The MQTT source and its log
    Mqtt(mqtt::Args),
    /// Routine operations on a job with large state
    Operations(operations::Args),
    /// Joins, Top-N, deduplication and OVER windows
    Operators(operators::Args),
    /// Size, memory and speed of a standalone binary
    Program(program::Args),
    /// Incremental checkpoints and recovery
    Recovery(recovery::Args),
    /// One parent with many simulated sites
    Sites(sites::Args),
    /// The bytes that a site sends to the cloud
    Uplink(uplink::Args),
}

fn main() -> anyhow::Result<()> {
    match Benchmark::parse() {
        Benchmark::Sensor(args) => workload::run("sensor", args),
        Benchmark::Nexmark(args) => workload::run("nexmark", args),
        Benchmark::Keys(args) => workload::run("keys", args),
        Benchmark::Join(args) => workload::run("join", args),
        Benchmark::Bridge(args) => bridge::run(args),
        Benchmark::Coordinator(args) => coordinator::run(args),
        Benchmark::Exchange(args) => exchange::run(args),
        Benchmark::Failover(args) => failover::run(args),
        Benchmark::Kafka(args) => kafka::run(args),
        Benchmark::Mqtt(args) => mqtt::run(args),
        Benchmark::Operations(args) => operations::run(args),
        Benchmark::Operators(args) => operators::run(args),
        Benchmark::Program(args) => program::run(args),
        Benchmark::Recovery(args) => recovery::run(args),
        Benchmark::Sites(args) => sites::run(args),
        Benchmark::Uplink(args) => uplink::run(args),
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn now() -> Instant {
    Instant::now()
}
