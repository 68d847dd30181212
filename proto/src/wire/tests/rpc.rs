//! Tests that random control-stream messages and manifests round-trip.

use super::generate::Generator;
use crate::checkpoint::{Contents, Manifest, OperatorState, StateFile, SubtaskState};
use crate::counters::Counter;
use crate::error::{Code, Error};
use crate::ids::{DeploymentId, Epoch, Incarnation, JobId, OperatorId, SubtaskId, WorkerId};
use crate::rpc::*;
use crate::testing;
use crate::wire::Fault;
use crate::wire::generated::control::Losses;
use crate::wire::generated::{agent, checkpoint};
use proptest::prelude::*;
use prost::Message;

/// Round-trips a value through the bytes of the message `W`.
fn there_and_back<W, T>(value: &T) -> Result<T, Fault>
where
    W: Message + Default + for<'a> From<&'a T>,
    T: TryFrom<W, Error = Fault>,
{
    let bytes = W::from(value).encode_to_vec();
    W::decode(bytes.as_slice()).expect("prost reads what it wrote").try_into()
}

proptest! {
    #[test]
    fn every_report_order_and_manifest_reads_back_as_written(seed in any::<u64>()) {
        let mut generator = Generator::new(seed);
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
    let load = counts.into_iter().fold(testing::load(1), |load, (counter, value)| load.with(counter, value));
    let message = agent::SubtaskLoad::from(&load);
    assert_eq!((message.late_rows, message.losses.as_ref().map(|losses| losses.lost_rows)), (3, Some(4)));
    assert_eq!(message.counters, [("duplicates".to_string(), 5)].into());
    let older = agent::SubtaskLoad { counters: Default::default(), losses: None, ..message };
    assert_eq!(SubtaskLoad::try_from(older), Ok(testing::load(1).with(Counter::LateRows, 3)));

    let losses = Losses::new(&load.counts);
    assert_eq!((losses.late_rows, losses.lost_rows, losses.counts()), (3, 4, load.counts));
    let older: Losses = serde_json::from_str(r#"{"late_rows": 3, "said": []}"#).expect("as a log has it");
    assert_eq!(older.counts()[Counter::LateRows], 3);
}

fn manifest(g: &mut Generator) -> Manifest {
    let operator = |g: &mut Generator| OperatorState {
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
        models: g.option(Generator::assignment).unwrap_or_default(),
    }
}

fn subtask_state(g: &mut Generator) -> SubtaskState {
    let file =
        |g: &mut Generator| StateFile { path: g.text(), name: g.text(), bytes: g.number(), crc32: g.bits() as u32 };
    SubtaskState {
        index: g.bits() as u32,
        key_groups: g.bits() as u16..g.bits() as u16,
        layout: g.any(),
        keyed: g.list(3, file),
        blob: g.list(6, |g| g.bits() as u8),
        ended: g.flag(),
        contents: g.option(|g| Contents {
            windows: g.number(),
            keys: g.number(),
            rows: g.number(),
            at_least: g.flag(),
        }),
    }
}

fn deployment(g: &mut Generator) -> DeploymentId {
    DeploymentId { job: JobId(g.text()), region: g.bits() as u32, incarnation: Incarnation(g.number()) }
}

fn subtask(g: &mut Generator) -> SubtaskId {
    SubtaskId { operator: OperatorId(g.number()), index: g.bits() as u32 }
}

fn error(g: &mut Generator) -> Error {
    let code: Code = g.any();
    Error::new(code, g.text())
}

fn report(g: &mut Generator) -> Report {
    match g.below(4) {
        0 => Report::Hello(Hello {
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
            deployments: g.list(3, |g| Held { deployment: deployment(g), phase: g.any() }),
        }),
        1 => Report::Heartbeat(Load {
            cpu_millis: g.bits() as u32,
            resident_bytes: g.number(),
            subtasks: g.list(3, subtask_load),
        }),
        2 => Report::Event { deployment: deployment(g), event: event(g) },
        _ => {
            // On the wire, no job and an empty job name are the same.
            let job = |g: &mut Generator| g.text() + "j";
            let line = |g: &mut Generator| LogLine {
                at_ms: g.signed(),
                level: g.text(),
                job: g.option(job),
                message: g.text(),
            };
            Report::Log { lines: g.list(3, line), lost: g.number() }
        }
    }
}

fn subtask_load(g: &mut Generator) -> SubtaskLoad {
    SubtaskLoad {
        deployment: deployment(g),
        subtask: subtask(g),
        counts: Counter::ALL.into_iter().map(|counter| (counter, g.number())).collect(),
        watermark_ms: g.option(Generator::signed),
        work_us: g.number(),
        sample: g.option(|g| Sample { rows: g.list(3, Generator::text), skipped: g.number() }),
        first_bad: g.option(Generator::text),
        first_late: g.option(|g| LateRow { window_end_ms: g.signed(), event_time_ms: g.signed() }),
        backlog: g.option(|g| Backlog {
            rows: g.number(),
            bytes: g.number(),
            since_ms: g.number(),
            limit_bytes: g.number(),
            free_bytes: g.number(),
            dropped_rows: g.number(),
            rows_per_hour: g.number(),
            bytes_per_hour: g.number(),
        }),
        absent: g.list(3, |g| Absence {
            site: g.text(),
            since_ms: g.signed(),
            let_go: g.flag(),
            joined: g.flag(),
            late_rows: g.number(),
        }),
        obstacle: g.option(|g| Obstacle { kind: g.any(), what: g.text(), since_ms: g.number() }),
        idle: g.flag(),
        waits_for: g.option(|g| WaitsFor {
            site: g.text(),
            away_since_ms: g.option(Generator::number),
            behind_ms: g.number(),
        }),
    }
}

fn event(g: &mut Generator) -> Event {
    let epoch = Epoch(g.number());
    match g.below(8) {
        0 => Event::Running,
        1 => Event::Acked { epoch, subtask: subtask(g), state: subtask_state(g) },
        2 => Event::Declined {
            epoch,
            subtask: subtask(g),
            reason: g.text(),
            kind: Some(crate::error::ErrorKind::DiskFull),
        },
        3 => Event::Committed { epoch, subtask: subtask(g) },
        4 => Event::Ended { subtask: subtask(g) },
        5 if g.flag() => Event::Prepared {
            generation: g.bits() as u32,
            refusal: g.option(|g| crate::error::Error::invalid(g.text())),
        },
        5 => Event::CheckpointWanted,
        6 => Event::Failed { operator: OperatorId(g.number()), error: error(g) },
        _ => Event::Stopped,
    }
}

fn order(g: &mut Generator) -> Order {
    let body = match g.below(4) {
        0 => OrderBody::Welcome {
            heartbeat_interval_ms: g.number(),
            heartbeat_timeout_ms: g.number(),
            deleted_sites: g.list(3, Generator::text),
            ended_jobs: g.list(3, Generator::text),
            site_connected: g.flag(),
        },
        1 => OrderBody::Refused(error(g)),
        _ => OrderBody::Command { deployment: deployment(g), command: command(g) },
    };
    Order { term: g.number(), body }
}

fn command(g: &mut Generator) -> Command {
    let epoch = Epoch(g.number());
    match g.below(9) {
        7 => Command::Sample { operator: subtask(g).operator, rows: g.below(100) as u32 },
        0 => Command::Trigger { epoch, generation: g.below(3) as u32 },
        6 => Command::Prepare(g.assignment()),
        1 => Command::Complete { epoch },
        2 => Command::Abort { epoch },
        3 => Command::Stop { drain: g.flag() },
        4 => Command::Cancel,
        5 => Command::End,
        _ => Command::Deploy(Box::new(Deploy {
            plan: g.list(6, |g| g.bits() as u8),
            placement: Placement {
                here: WorkerId(g.text()),
                peers: g.list(3, |g| (WorkerId(g.text()), g.text())).into_iter().collect(),
                tasks: g.list(3, |g| (subtask(g), WorkerId(g.text()))).into_iter().collect(),
            },
            restore: g.option(manifest),
            state: g.text(),
            slots: g.bits() as u32,
            stop: g.option(Generator::flag),
            models: g.option(Generator::assignment).unwrap_or_default(),
            registry: g.text(),
        })),
    }
}
