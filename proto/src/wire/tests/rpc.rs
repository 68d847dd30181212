//! Tests that random control-stream messages and manifests round-trip.

use super::generate::RandomPlanGenerator;
use crate::checkpoint::{LossCounts, Manifest, OperatorState, StateFile, StateSummary, SubtaskState};
use crate::counters::Counter;
use crate::error::{Error, ErrorCode};
use crate::ids::{DeploymentId, Epoch, Incarnation, JobId, OperatorId, SubtaskId, WorkerId};
use crate::rpc::*;
use crate::wire::WireError;
use crate::wire::generated::control::Losses;
use crate::wire::generated::{agent, checkpoint};
use proptest::prelude::*;
use prost::Message;

/// Round-trips a value through the bytes of the message `W`.
fn there_and_back<W, T>(value: &T) -> Result<T, WireError>
where
    W: Message + Default + for<'a> From<&'a T>,
    T: TryFrom<W, Error = WireError>,
{
    let bytes = W::from(value).encode_to_vec();
    W::decode(bytes.as_slice()).expect("prost reads what it wrote").try_into()
}

proptest! {
    #[test]
    fn every_report_order_and_manifest_reads_back_as_written(seed in any::<u64>()) {
        let mut generator = RandomPlanGenerator::new(seed);
        let report = report(&mut generator);
        prop_assert_eq!(there_and_back::<agent::Report, _>(&report), Ok(report));
        let order = order(&mut generator);
        prop_assert_eq!(there_and_back::<agent::Order, _>(&order), Ok(order));
        let manifest = manifest(&mut generator);
        prop_assert_eq!(there_and_back::<checkpoint::Manifest, _>(&manifest), Ok(manifest));
    }
}

#[test]
fn versions_before_the_table_of_counters_write_and_read_their_own_fields() {
    let counts = [(Counter::LateRows, 3), (Counter::LostRows, 4), (Counter::Duplicates, 5)];
    let load = counts.into_iter().fold(create_idle_load(), |load, (counter, value)| load.with(counter, value));
    let message = agent::SubtaskLoad::from(&load);
    assert_eq!((message.late_rows, message.losses.as_ref().map(|losses| losses.lost_rows)), (3, Some(4)));
    assert_eq!(message.counters, [("duplicates".to_string(), 5)].into());
    let older = agent::SubtaskLoad { counters: Default::default(), losses: None, ..message };
    assert_eq!(SubtaskLoad::try_from(older), Ok(create_idle_load().with(Counter::LateRows, 3)));

    let losses = Losses::new(&load.counts);
    assert_eq!((losses.late_rows, losses.lost_rows, losses.counts()), (3, 4, load.counts));
    let older: Losses = serde_json::from_str(r#"{"late_rows": 3, "said": []}"#).expect("as a log has it");
    assert_eq!(older.counts()[Counter::LateRows], 3);
}

fn manifest(g: &mut RandomPlanGenerator) -> Manifest {
    let operator = |g: &mut RandomPlanGenerator| OperatorState {
        id: OperatorId(g.number()),
        name: g.text(),
        parallelism: g.bits() as u32,
        subtasks: g.list(3, subtask_state),
    };
    Manifest {
        job: JobId(g.text()),
        incarnation: Incarnation(g.number()),
        epoch: Epoch(g.number()),
        triggered_at_ms: g.signed(),
        terminal: g.flag(),
        max_parallelism: g.bits() as u16,
        operators: g.list(3, operator),
        models: g.option(RandomPlanGenerator::assignment).unwrap_or_default(),
        state_description: String::new(),
        losses: g.option(loss_counts),
    }
}

fn loss_counts(g: &mut RandomPlanGenerator) -> Box<LossCounts> {
    let counts = [(Counter::BadRows, g.number()), (Counter::LostBytes, g.number())].into_iter().collect();
    Box::new(LossCounts { counts, first_bad_row: g.text(), first_bad_field: g.text() })
}

fn subtask_state(g: &mut RandomPlanGenerator) -> SubtaskState {
    let file = |g: &mut RandomPlanGenerator| StateFile {
        path: g.text(),
        name: g.text(),
        bytes: g.number(),
        crc32: g.bits() as u32,
    };
    SubtaskState {
        index: g.bits() as u32,
        key_groups: g.bits() as u16..g.bits() as u16,
        layout: g.any(),
        keyed: g.list(3, file),
        blob: g.list(6, |g| g.bits() as u8),
        ended: g.flag(),
        watermark: g.flag().then_some(-1),
        losses: g.option(loss_counts),
        contents: g.option(|g| StateSummary {
            windows: g.number(),
            keys: g.number(),
            rows: g.number(),
            at_least: g.flag(),
        }),
    }
}

fn deployment(g: &mut RandomPlanGenerator) -> DeploymentId {
    DeploymentId { job: JobId(g.text()), region: g.bits() as u32, incarnation: Incarnation(g.number()) }
}

fn subtask(g: &mut RandomPlanGenerator) -> SubtaskId {
    SubtaskId { operator: OperatorId(g.number()), index: g.bits() as u32 }
}

fn error(g: &mut RandomPlanGenerator) -> Error {
    let code: ErrorCode = g.any();
    Error::new(code, g.text())
}

fn report(g: &mut RandomPlanGenerator) -> WorkerMessage {
    match g.below(6) {
        4 => WorkerMessage::ShuttingDown { within_ms: g.number() },
        5 => WorkerMessage::Prefetched { job: JobId(g.text()), epoch: Epoch(g.number()) },
        0 => WorkerMessage::Hello(WorkerHello {
            prefetches: g.flag(),
            worker: WorkerId(g.text()),
            boot: g.number(),
            version: g.text(),
            tier: g.any(),
            site: g.text(),
            labels: g.list(3, |g| (g.text(), g.text())).into_iter().collect(),
            slots: g.bits() as u32,
            memory_bytes: g.number(),
            data_address: g.text(),
            term: g.number(),
            deployments: g.list(3, |g| HeldDeployment { deployment: deployment(g), phase: g.any() }),
        }),
        1 => WorkerMessage::Heartbeat(WorkerLoad {
            cpu_millis: g.bits() as u32,
            resident_bytes: g.number(),
            subtasks: g.list(3, subtask_load),
        }),
        2 => WorkerMessage::Event { deployment: deployment(g), event: event(g) },
        _ => {
            // Generate a non-empty job name, because on the wire an empty name means that there is no job.
            let job = |g: &mut RandomPlanGenerator| g.text() + "j";
            let line = |g: &mut RandomPlanGenerator| LogLine {
                at_ms: g.signed(),
                level: g.text(),
                job: g.option(job),
                message: g.text(),
            };
            WorkerMessage::Log { lines: g.list(3, line), lost: g.number() }
        }
    }
}

fn subtask_load(g: &mut RandomPlanGenerator) -> SubtaskLoad {
    SubtaskLoad {
        deployment: deployment(g),
        subtask: subtask(g),
        counts: Counter::ALL.into_iter().map(|counter| (counter, g.number())).collect(),
        watermark_ms: g.option(RandomPlanGenerator::signed),
        work_us: g.number(),
        sample: g.option(|g| RowSample {
            rows: g.list(3, RandomPlanGenerator::text),
            skipped: g.number(),
            result: g.option(|g| {
                Box::new(crate::rpc::ResultPart {
                    rows: g.list(3, RandomPlanGenerator::text),
                    gap: g.option(|_| crate::rpc::ResultGap::TooFast),
                    is_final: g.flag(),
                })
            }),
        }),
        first_bad: g.option(RandomPlanGenerator::text),
        warnings: Vec::from_iter(g.option(|g| crate::rpc::InputWarning {
            subject: g.text(),
            detail: g.text(),
            remedy: g.text(),
            is_urgent: true,
        })),
        first_late: g.option(|g| LateRow { window_end_ms: g.signed(), event_time_ms: g.signed() }),
        backlog: g.option(|g| SinkBacklog {
            rows: g.number(),
            bytes: g.number(),
            since_ms: g.number(),
            limit_bytes: g.number(),
            free_bytes: g.number(),
            dropped_rows: g.number(),
            rows_per_hour: g.number(),
            bytes_per_hour: g.number(),
        }),
        absent: g.list(3, |g| SiteAbsence {
            site: g.text(),
            since_ms: g.signed(),
            let_go: g.flag(),
            joined: g.flag(),
            slow_clock: g.flag(),
            rewind: g.option(|g| crate::rpc::SiteRewind {
                is_new_disk: g.flag(),
                arrived_ms: g.option(RandomPlanGenerator::signed),
            }),
            late_rows: g.number(),
        }),
        obstacle: g.option(|g| SubtaskStall {
            kind: g.any(),
            what: g.text(),
            since_ms: g.number(),
            is_state_store: g.number() % 2 == 0,
        }),
        idle: g.flag(),
        waits_for: g.option(|g| LaggingSite {
            site: g.text(),
            away_since_ms: g.option(RandomPlanGenerator::number),
            behind_ms: g.number(),
            age_ms: g.number(),
        }),
        copy: None,
        runtime: g.text(),
        clock_lead_ms: g.option(|g| g.number()),
    }
}

fn event(g: &mut RandomPlanGenerator) -> DeploymentReport {
    let epoch = Epoch(g.number());
    match g.below(8) {
        0 => DeploymentReport::Running,
        1 => DeploymentReport::Acked { epoch, subtask: subtask(g), state: subtask_state(g) },
        2 => DeploymentReport::Declined {
            epoch,
            subtask: subtask(g),
            reason: g.text(),
            kind: Some(crate::error::ErrorKind::DiskFull),
        },
        3 => DeploymentReport::Committed { epoch, subtask: subtask(g) },
        4 => DeploymentReport::Ended { subtask: subtask(g) },
        5 if g.flag() => DeploymentReport::Prepared {
            generation: g.bits() as u32,
            refusal: g.option(|g| crate::error::Error::invalid(g.text())),
        },
        5 => DeploymentReport::CheckpointWanted,
        6 => DeploymentReport::Failed { operator: OperatorId(g.number()), error: error(g) },
        _ => DeploymentReport::Stopped,
    }
}

fn order(g: &mut RandomPlanGenerator) -> CoordinatorMessage {
    let body = match g.below(4) {
        0 => CoordinatorMessageBody::Welcome {
            heartbeat_interval_ms: g.number(),
            heartbeat_timeout_ms: g.number(),
            deleted_sites: g.list(3, RandomPlanGenerator::text),
            ended_jobs: g.list(3, RandomPlanGenerator::text),
            site_connected: g.flag(),
            held_rows_choices: g.list(3, RandomPlanGenerator::text),
            drains: g.flag(),
            omittable_heartbeats: g.flag().into(),
        },
        2 => CoordinatorMessageBody::Prefetch(Box::new(PrefetchRequest {
            job: JobId(g.text()),
            epoch: Epoch(g.number()),
            plan: g.text().into_bytes(),
            state: g.text(),
            files: g.list(3, |g| crate::checkpoint::StateFile {
                path: g.text(),
                name: g.text(),
                bytes: g.number(),
                crc32: g.bits() as u32,
            }),
        })),
        1 => CoordinatorMessageBody::Refused(error(g)),
        _ => CoordinatorMessageBody::Command { deployment: deployment(g), command: command(g) },
    };
    CoordinatorMessage { term: g.number(), body }
}

fn command(g: &mut RandomPlanGenerator) -> AgentCommand {
    let epoch = Epoch(g.number());
    match g.below(9) {
        7 => AgentCommand::Sample { operator: subtask(g).operator, rows: g.below(100) as u32 },
        0 => AgentCommand::Trigger { epoch, generation: g.below(3) as u32 },
        6 => AgentCommand::Prepare(g.assignment()),
        1 => AgentCommand::Complete { epoch },
        2 => AgentCommand::Abort { epoch },
        3 => AgentCommand::Stop { drain: g.flag() },
        4 => AgentCommand::Cancel,
        5 => AgentCommand::End,
        _ => AgentCommand::Deploy(Box::new(DeployRequest {
            plan: g.list(6, |g| g.bits() as u8),
            placement: RegionPlacement {
                here: WorkerId(g.text()),
                peers: g.list(3, |g| (WorkerId(g.text()), g.text())).into_iter().collect(),
                tasks: g.list(3, |g| (subtask(g), WorkerId(g.text()))).into_iter().collect(),
            },
            restore: g.option(manifest),
            state: g.text(),
            slots: g.bits() as u32,
            stop: g.option(RandomPlanGenerator::flag),
            models: g.option(RandomPlanGenerator::assignment).unwrap_or_default(),
            registry: g.text(),
        })),
    }
}

fn create_idle_load() -> SubtaskLoad {
    let deployment = DeploymentId { job: JobId("j".into()), region: 0, incarnation: Incarnation(1) };
    SubtaskLoad::new(deployment, SubtaskId { operator: OperatorId(1), index: 0 })
}
