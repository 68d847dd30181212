//! Diagnoses one job: why it is not running or is stalled, what limits its throughput, and which rows it loses.

use super::bottleneck::JobLoad;
use super::finding::{self, FindingSeverity, FindingSubject};
use super::formatting::format_count_with_noun;
use super::losses::JobLoss;
use crate::stall::StallKind;
use ef_proto::counters::Counter;
use ef_proto::error::ErrorKind;
use ef_proto::job_state::JobState;
use ef_proto::plan::Plan;
use ef_proto::rpc::InputWarning;
use ef_proto::wire::generated::control::Finding;

/// The facts about one job from which `efctl why` diagnoses it.
pub struct JobDiagnosisInput<'a> {
    pub job: FindingSubject<'a>,
    pub state: JobState,
    /// A human-readable reason why the job is in its current state or is stalled. The next field, `waits`, is the kind of stall.
    pub reason: &'a str,
    pub waits: Option<StallKind>,
    /// The kind of error that caused the job's current state or stall. It selects the advice shown to the user.
    pub cause: ErrorKind,
    pub is_input_missing: bool,
    /// Whether the job cannot start because one of its models has no usable version.
    pub is_model_missing: bool,
    /// The path of the newest checkpoint.
    pub checkpoint: Option<String>,
    /// Whether a change of the job's SQL or parallelism is waiting for a checkpoint.
    pub is_changing: bool,
    /// How busy the job's tasks are. None if the job has not run since this process became the leader.
    pub loads: Option<&'a JobLoad<'a>>,
    pub losses: Vec<JobLoss>,
    /// The problem of the savepoint that the job was stopped with.
    pub savepoint: Option<Finding>,
    /// The lasting problems of the job's inputs, each with its table.
    pub input_warnings: Vec<(&'a str, &'a InputWarning)>,
    /// The current problems of the job's learners, each with its remedy on a second line.
    pub model_warnings: Vec<String>,
    /// The sites whose clocks are far in the past, each with its event time when that was detected.
    pub slow_clocks: Vec<(&'a str, i64)>,
    /// The sites that have recently gone back to an older state.
    pub restored_sites: Vec<&'a str>,
    /// The problems diagnosed at the edge sites that run parts of this job.
    pub sites: Vec<Finding>,
    pub autoscale: Option<Finding>,
    /// The plan of a job that has not ended.
    pub plan: Option<&'a Plan>,
}

/// Diagnoses the job and returns the results, worst first. There is always at least one.
pub fn diagnose_job_problems(mut facts: JobDiagnosisInput<'_>) -> Vec<Finding> {
    // A problem diagnosed at a site is more specific than the job's stall reason, so report only the site's problem.
    let is_explained = facts.waits == Some(StallKind::Site) && !facts.sites.is_empty();
    let mut found = std::mem::take(&mut facts.sites);
    found.extend(failed(&facts));

    // A task that waits for a server counts as busy, so look for a bottleneck only if rows are flowing.
    let is_moving = facts.state == JobState::Running && facts.waits.is_none_or(|kind| kind >= StallKind::Checkpoint);
    found.extend(facts.loads.filter(|_| is_moving).and_then(|loads| loads.diagnose_bottleneck_or_skew(facts.job)));
    found.extend(facts.waits.filter(|_| !is_explained).map(|kind| waits(&facts, kind)));
    found.extend(facts.slow_clocks.iter().map(|(site, time_ms)| slow_clock(facts.job, site, *time_ms)));
    found.extend(facts.input_warnings.iter().map(|(table, warning)| describe_input(facts.job, table, warning)));
    found.extend(facts.model_warnings.iter().map(|warning| describe_learner(facts.job, warning)));
    let describe_loss = |loss: &JobLoss| super::losses::describe_loss(facts.job, loss, facts.state.has_ended());
    found.extend(facts.losses.iter().filter(|loss| loss.is_recent).map(describe_loss));
    let past_losses: Vec<Finding> = facts.losses.iter().filter(|loss| !loss.is_recent).map(describe_loss).collect();
    found.extend(facts.savepoint.take());
    found.extend(facts.restored_sites.iter().map(|site| describe_restored_site(facts.job, site)));
    found.extend(facts.autoscale.take());
    found.extend(facts.plan.into_iter().flat_map(|plan| super::outdated_plan::list_findings(facts.job, plan)));

    if facts.is_changing && found.iter().any(|found| matches!(found.kind.as_str(), "bottleneck" | "skew")) {
        let text = "A change of the job waits for a checkpoint, whose barrier is queued behind the rows at the \
             bottleneck operator."
            .into();
        let commands = [format!("efctl get checkpoints {}", facts.job.id)];
        found.push(facts.job.build_finding(
            FindingSeverity::Notice,
            "change",
            text,
            "Wait for the checkpoint, or relieve the bottleneck.",
            &commands,
        ));
    }

    if found.is_empty() {
        found.push(well(&facts));
    }
    found.extend(past_losses);

    finding::sort_findings_by_severity(&mut found);
    found
}

fn failed(facts: &JobDiagnosisInput<'_>) -> Option<Finding> {
    (facts.state == JobState::Failed).then(|| {
        let from = facts
            .checkpoint
            .as_ref()
            .map(|path| format!(" --from-savepoint {}", super::formatting::quote_for_shell(path)));
        let commands =
            [format!("efctl logs {}", facts.job.id), format!("efctl submit FILE{}", from.unwrap_or_default())];
        let mend = format!("{} Then submit the job again.", failure_remedy(facts));
        facts.job.build_finding(
            FindingSeverity::Critical,
            "failed",
            format!("The job has failed: {}", facts.reason),
            &mend,
            &commands,
        )
    })
}

const STORE_REMEDY: &str = "Make the state store reachable and writable again; the job then resumes automatically. If a checkpoint is \
     missing, cancel the job and submit it with --from-savepoint STATE/jobs/ID, which takes the newest one. If the bucket or \
 directory was deleted, restore it from a backup. Without a backup, create the bucket or directory again and \
 submit the job from scratch: its old state is gone.";

/// The advice for an unreachable checkpoint store. No data is lost, so it does not suggest starting from scratch.
const STORE_UNREACHABLE_REMEDY: &str =
    "Start the state store, or fix the connection to it. The job keeps its state and resumes automatically.";

fn store_remedy(cause: ErrorKind) -> &'static str {
    if cause == ErrorKind::StateStoreUnreachable { STORE_UNREACHABLE_REMEDY } else { STORE_REMEDY }
}

fn is_of_store(cause: ErrorKind) -> bool {
    matches!(cause, ErrorKind::StateStore | ErrorKind::StateStoreUnreachable)
}

fn failure_remedy(facts: &JobDiagnosisInput<'_>) -> &'static str {
    match facts.cause {
        ErrorKind::StateStore | ErrorKind::StateStoreUnreachable => STORE_REMEDY,
        ErrorKind::DiskFull => super::cluster::DISK_REMEDY,
        ErrorKind::WorkerLost | ErrorKind::BrokenChannel => {
            "Start the worker again, or another one, so that the job can restart."
        }
        ErrorKind::Input if facts.is_input_missing => {
            "The worker cannot find the table's input. Provide it there, or correct the table. Files are read on the \
             worker's machine, and a relative 'path' starts at the worker's working directory."
        }
        ErrorKind::Input => {
            "If a row cannot be read, fix it in the source, or give the table an 'error.table' for such \
             rows, or let its format skip them, for example with 'json.ignore-parse-errors' = 'true'."
        }
        _ => {
            "Fix the cause. If one row causes the failure each time, change the query: use TRY_CAST, or a \
             WHERE clause that filters the row out."
        }
    }
}

fn waits(facts: &JobDiagnosisInput<'_>, kind: StallKind) -> Finding {
    let JobDiagnosisInput { job, reason, cause, .. } = *facts;
    // If a checkpoint is slow because of backpressure, advise on the tasks' load rather than on the checkpoint store.
    let is_slow = kind == StallKind::Checkpoint && cause == ErrorKind::Backpressure;
    let with_job = |command: &str| command.replace("JOB", job.id);

    let (lead, mend, commands): (&str, &str, &[&str]) = match kind {
        StallKind::Disk => (
            "waits for free space on a disk",
            super::cluster::DISK_REMEDY,
            &["efctl get savepoints", "efctl delete savepoint ID"],
        ),
        StallKind::Server if is_of_store(cause) => ("waits for a server", store_remedy(cause), &["efctl logs JOB"]),
        StallKind::Server => (
            "waits for a server",
            "Start that server, or fix its address or password in the table; the job then resumes automatically.",
            &["efctl logs JOB", "efctl submit FILE --replace JOB"],
        ),
        StallKind::Room => (
            "waits for free space in a log",
            "Restore the connection to the system that receives the buffered rows, or raise the size limit \
             of the on-disk log in the table's options.",
            &["efctl submit FILE --replace JOB"],
        ),
        StallKind::Workers if facts.is_model_missing => (
            "waits to start",
            "Register a version of the model that fits the job's CREATE MODEL, and promote it; the job then starts \
             automatically.",
            &["efctl get models", "efctl describe model MODEL"],
        ),
        StallKind::Workers => (
            "waits to start",
            "Start another worker, with the --tier that the job needs. If there are such workers, you can also give \
             them more --slots, end a job that is not needed, or use fewer subtasks.",
            &["efctl get workers", "efctl rescale JOB -p 1"],
        ),
        StallKind::Failure if is_of_store(cause) => {
            ("has failed, and is restarting", store_remedy(cause), &["efctl events JOB"])
        }
        StallKind::Failure => (
            "has failed, and is restarting",
            failure_remedy(facts),
            &["efctl logs JOB", "efctl submit FILE --replace JOB"],
        ),
        StallKind::Checkpoint if is_slow => (
            "waits for a checkpoint",
            "A barrier waits behind the rows of a slow operator, or a snapshot is slow. Fix the bottleneck first.",
            &["efctl describe job JOB"],
        ),
        StallKind::Checkpoint => ("completes no checkpoint", store_remedy(cause), &["efctl get checkpoints JOB"]),
        StallKind::EventTime if cause == ErrorKind::SiteOffline => (
            "holds results back",
            "Bring the site back or fix what it reports, or delete it if it will not return. To limit the wait, give the table an \
             'offline.max-hold'; the site's rows are then late.",
            &["efctl get sites -o wide"],
        ),
        StallKind::EventTime if cause == ErrorKind::SiteBehind => (
            "holds results back",
            "If the site is sending history or a backlog, wait. Otherwise set the clock of the site or its devices; \
             'watermark.max-behind' limits how far behind a clock may be.",
            &["efctl describe job JOB"],
        ),
        StallKind::EventTime if facts.losses.iter().any(|loss| loss.is_recent && loss.counter == Counter::LateRows) => {
            (
                "holds results back",
                "Rows arrive, but their times are old. Set the clock of the devices that send them.",
                &["efctl events JOB"],
            )
        }
        StallKind::EventTime => (
            "holds results back",
            "Restore the source or site that sends no rows, or give the table a 'scan.watermark.idle-timeout'.",
            &["efctl describe job JOB"],
        ),
        StallKind::Site => (
            "waits for a site",
            "Check that site: open the site's own web UI, or run `efctl why` at the site, for details.",
            &["efctl get sites -o wide"],
        ),
        StallKind::Model => (
            "does not use the champion version of its model",
            "Promote a version that fits the job's CREATE MODEL, roll the model back, or change the declared columns.",
            &["efctl describe model MODEL", "efctl model rollback MODEL"],
        ),
        StallKind::Camera => (
            "misses frames",
            "Check the power, address and password of an offline camera; it is retried automatically. If frames are dropped, \
             lower 'fps', or use a smaller model or more cores. Restart a frozen camera, or raise 'frozen.timeout'.",
            &["efctl camera look URL", "efctl logs JOB"],
        ),
    };

    let severity =
        if is_slow || kind >= StallKind::EventTime { FindingSeverity::Warning } else { FindingSeverity::Critical };
    let commands: Vec<String> = commands.iter().map(|command| with_job(command)).collect();
    job.build_finding(severity, kind.name(), format!("The job {lead}: {reason}"), mend, &commands)
}

fn slow_clock(job: FindingSubject<'_>, site: &str, time_ms: i64) -> Finding {
    let text = format!("The job skips some input: {}.", super::sites::slow_clock_message(site, time_ms));
    let mend = "Set the clock of the site or its devices. If the old times are correct, give the table \
         'watermark.max-behind' = 'off'.";
    job.build_finding(FindingSeverity::Warning, "site_clock", text, mend, &[format!("efctl events {}", job.id)])
}

fn describe_restored_site(job: FindingSubject<'_>, site: &str) -> Finding {
    let text = format!(
        "Site `{site}` has gone back to an older state, or has a new disk. Some of its rows may be missing, \
         and its own sinks may repeat rows."
    );
    let remedy = "The job's events tell which rows are affected. Check the results of that period.";
    job.build_finding(FindingSeverity::Warning, "site_restored", text, remedy, &[format!("efctl events {}", job.id)])
}

fn describe_input(job: FindingSubject<'_>, table: &str, warning: &InputWarning) -> Finding {
    let severity = if warning.is_urgent { FindingSeverity::Warning } else { FindingSeverity::Notice };
    let text = format!("Table `{table}`: {}, {}.", warning.subject, warning.detail);
    job.build_finding(severity, "input", text, &warning.remedy, &[format!("efctl describe job {}", job.id)])
}

fn describe_learner(job: FindingSubject<'_>, warning: &str) -> Finding {
    let (text, remedy) = warning.rsplit_once('\n').unwrap_or((warning, ""));
    job.build_finding(FindingSeverity::Warning, "learner", text.into(), remedy, &["efctl get models".into()])
}

fn well(facts: &JobDiagnosisInput<'_>) -> Finding {
    let loads = facts.loads.filter(|_| facts.state == JobState::Running);
    let (kind, text) =
        match loads.map(|loads| (loads.highest_busy_ratio(), loads.source_and_sink_row_rates().0, loads.loads.len())) {
            Some((Some(_), rows, _)) if rows.is_none_or(|rows| rows < 0.005) => {
                ("idle", "The job is idle: no rows are arriving.".into())
            }
            Some((Some(busy), _, tasks)) => {
                let busy = super::formatting::percent(busy.max(0.01));
                let tasks = format_count_with_noun(tasks as u64, "task");
                ("keeps_up", format!("The job keeps up: it has {tasks}, busy for at most {busy} of the time."))
            }
            Some((None, ..)) => ("unmeasured", "The job is running; no load is measured in this cluster.".into()),
            None if facts.reason.is_empty() || facts.reason.eq_ignore_ascii_case(facts.state.name()) => {
                ("state", format!("The job is {}.", facts.state.name().to_lowercase()))
            }
            None => ("state", format!("The job is {}: {}.", facts.state.name().to_lowercase(), facts.reason)),
        };
    facts.job.build_finding(FindingSeverity::Ok, kind, text, "", &[])
}
