//! Tests of the replicated cluster state: log replay, JSON round trips, and commands that arrive too late.

use super::*;
use ef_proto::ids::Incarnation;
use std::collections::BTreeMap;

fn submitted(job: &str) -> MetaCommand {
    MetaCommand::Submit(Box::new(SubmittedJob {
        job: JobId(job.into()),
        at_ms: 5,
        name: "orders".into(),
        sql: "SELECT 1".into(),
        vars: BTreeMap::new(),
        models: BTreeMap::new(),
        parallelism: Some(2),
        plan: vec![0, 127, 255],
        state: "state".into(),
        restore: None,
        part: None,
        owned: None,
    }))
}

fn deploy(job: &str, incarnation: u64) -> MetaCommand {
    let task = ef_proto::ids::SubtaskId { operator: ef_proto::ids::OperatorId(0xab), index: 3 };
    let worker = WorkerId("w1".into());
    let deployed = DeployedRegion {
        incarnation: Incarnation(incarnation),
        tasks: BTreeMap::from([(task, worker.clone())]),
        slots: BTreeMap::from([(worker, 1)]),
        restore: None,
    };
    MetaCommand::Deploy { job: JobId(job.into()), at_ms: 6, regions: BTreeMap::from([(0, deployed)]), restore: None }
}

fn complete(job: &str, epoch: u64) -> MetaCommand {
    let checkpoint = CheckpointRecord {
        epoch: Epoch(epoch),
        cause: "periodic".into(),
        triggered_at_ms: 7,
        completed_at_ms: 8,
        bytes: 10,
        new_bytes: 3,
        generation: 0,
        losses: None,
    };
    MetaCommand::Complete { job: JobId(job.into()), at_ms: 8, checkpoint }
}

fn applied(commands: &[MetaCommand]) -> ClusterMetadata {
    let mut meta = ClusterMetadata::default();
    commands.iter().cloned().for_each(|command| meta.apply(command));
    meta
}

#[test]
fn checkpoint_completed_after_the_end_of_its_job_is_ignored() {
    let cancel = MetaCommand::Cancel { job: JobId("a".into()), at_ms: 5 };
    let meta = applied(&[submitted("a"), complete("a", 1), cancel, complete("a", 2)]);
    assert_eq!(meta.kept(&JobId("a".into())), [Epoch(1)].into(), "its objects may be swept already");
    assert_eq!(meta.jobs[&JobId("a".into())].completed, 1);
}

#[test]
fn state_and_commands_read_back_from_json() {
    let commands = [
        submitted("a"),
        deploy("a", 1),
        complete("a", 4),
        MetaCommand::Reserve { job: JobId("a".into()), upto: Epoch(32) },
    ];
    for command in &commands {
        let json = serde_json::to_string(command).expect("plain data");
        assert_eq!(serde_json::from_str::<MetaCommand>(&json).expect("reads back"), *command, "{json}");
    }
    let meta = applied(&commands);
    assert_eq!(ClusterMetadata::decode(&meta.encode()).expect("reads back"), meta);
    assert!(ClusterMetadata::decode(b"{").is_err());
}

#[test]
fn state_written_before_revisions_existed_is_readable() {
    let meta = applied(&[submitted("a"), deploy("a", 1)]);
    let mut json: serde_json::Value = serde_json::from_slice(&meta.encode()).expect("JSON");
    let job = json["jobs"]["a"].as_object_mut().expect("a job");
    assert!(["revision", "replacement", "before"].iter().all(|new| job.remove(*new).is_some()));
    assert_eq!(ClusterMetadata::decode(json.to_string().as_bytes()), Ok(meta));
    for old in [
        r#"{"restart":{"job":"a","at_ms":1,"regions":[0],"cause":"x","delay_ms":1}}"#,
        r#"{"rescale":{"job":"a","at_ms":1,"plan":"00ff","parallelism":2,"overrides":{},"regions":[0],"message":"m"}}"#,
    ] {
        serde_json::from_str::<MetaCommand>(old).expect(old);
    }
}

#[test]
fn snapshot_plus_tail_equals_full_replay() {
    let commands = [submitted("a"), deploy("a", 1), submitted("b"), complete("a", 1), deploy("b", 1), complete("a", 2)];
    let whole = applied(&commands);
    for cut in 0..=commands.len() {
        let mut meta = ClusterMetadata::decode(&applied(&commands[..cut]).encode()).expect("a snapshot");
        commands[cut..].iter().cloned().for_each(|command| meta.apply(command));
        assert_eq!(meta, whole, "cut at {cut}");
    }
}

#[test]
fn a_job_that_has_ended_stays_as_it_ended() {
    let ended = [submitted("a"), deploy("a", 1), MetaCommand::Cancel { job: JobId("a".into()), at_ms: 9 }];
    let meta = applied(&ended);
    let mut late = meta.clone();
    late.apply(deploy("a", 2));
    late.apply(MetaCommand::State {
        detail: None,
        job: JobId("a".into()),
        at_ms: 10,
        state: JobState::Running,
        reason: String::new(),
    });
    assert_eq!(late, meta);
    assert_eq!(meta.jobs[&JobId("a".into())].state, JobState::Cancelled);
    assert!(meta.jobs[&JobId("a".into())].regions.is_empty(), "it takes no slots any more");
}

#[test]
fn ended_jobs_beyond_the_limit_are_forgotten_oldest_first() {
    let mut meta = ClusterMetadata::default();
    for n in 0..ENDED_MAX + 5 {
        let id = format!("{n:04}");
        meta.apply(submitted(&id));
        meta.apply(MetaCommand::State {
            detail: None,
            job: JobId(id),
            at_ms: n as u64,
            state: JobState::Finished,
            reason: String::new(),
        });
    }
    meta.apply(submitted("new"));
    assert_eq!(meta.jobs.len(), ENDED_MAX + 1);
    assert!(!meta.jobs.contains_key(&JobId("0004".into())) && meta.jobs.contains_key(&JobId("0005".into())));
}

#[test]
fn a_checkpoint_that_a_savepoint_is_copied_from_is_kept_until_the_copy_is_there() {
    let job = JobId("a".into());
    let savepoint = MetaCommand::CreateSavepoint { id: "s".into(), job: job.clone(), path: "p".into(), at_ms: 1 };
    let epoch = MetaCommand::SavepointEpoch { id: "s".into(), epoch: Epoch(1) };
    let retire = MetaCommand::Retire { job: job.clone(), epochs: vec![Epoch(1)] };
    let mut meta = applied(&[submitted("a"), savepoint, complete("a", 1), epoch, complete("a", 2), retire]);
    assert_eq!(meta.kept(&job), BTreeSet::from([Epoch(1), Epoch(2)]));
    meta.apply(MetaCommand::SavepointDone { id: "s".into(), at_ms: 3, bytes: 1 });
    assert_eq!(meta.kept(&job), BTreeSet::from([Epoch(2)]));
}

#[test]
fn failure_cause_is_cleared_when_a_job_runs_again_or_finishes() {
    let job = || JobId("a".into());
    let restart = MetaCommand::Restart {
        detail: None,
        job: job(),
        at_ms: 2,
        regions: vec![0],
        cause: "the disk is full".into(),
        delay_ms: 1,
        back: false,
    };
    for state in [JobState::Running, JobState::Finished, JobState::Cancelled, JobState::Failed] {
        let mut meta = applied(&[submitted("a"), deploy("a", 1), restart.clone()]);
        assert_eq!((&*meta.jobs[&job()].cause, &*meta.jobs[&job()].reason), ("the disk is full", "the disk is full"));
        meta.apply(MetaCommand::State { detail: None, job: job(), at_ms: 3, state, reason: "now".into() });
        let kept = if state == JobState::Failed { "the disk is full" } else { "" };
        assert_eq!((&*meta.jobs[&job()].cause, &*meta.jobs[&job()].reason), (kept, "now"), "{state:?}");
    }
}

#[test]
fn moved_checkpoints_update_the_paths_of_nested_savepoints() {
    let job = JobId("a".into());
    let mut meta = applied(&[submitted("a")]);
    let old = meta.jobs[&job].state_root.clone();
    for (id, path) in [("in", format!("{old}/savepoints/in")), ("out", "/elsewhere/out".to_string())] {
        meta.apply(MetaCommand::CreateSavepoint { id: id.into(), job: job.clone(), path, at_ms: 1 });
    }
    meta.apply(MetaCommand::Relocate { job: job.clone(), at_ms: 2, state: "/new".into() });
    assert_eq!(meta.jobs[&job].state_root, "/new");
    assert_eq!((&*meta.savepoints["in"].path, &*meta.savepoints["out"].path), ("/new/savepoints/in", "/elsewhere/out"));
    let event = &meta.jobs[&job].events.back().expect("an event").message;
    assert!(event.contains("/new") && event.contains(&old), "{event}");
}

#[test]
fn restart_blocker_replaces_the_earlier_failure_cause() {
    let job = JobId("a".into());
    let restart = MetaCommand::Restart {
        detail: None,
        job: job.clone(),
        at_ms: 2,
        regions: vec![0],
        cause: "a worker is lost".into(),
        delay_ms: 1,
        back: false,
    };
    let reason = "checkpoint 4 cannot be read".to_string();
    let state = MetaCommand::State {
        detail: None,
        job: job.clone(),
        at_ms: 3,
        state: JobState::Restarting,
        reason: reason.clone(),
    };
    assert_eq!(applied(&[submitted("a"), deploy("a", 1), restart, state]).jobs[&job].cause, reason);
}
