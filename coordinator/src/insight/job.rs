//! The findings of one job: why it does not run or waits, what limits it, and which rows it loses.

use super::bottleneck::Loads;
use super::finding::{self, Severity, Subject};
use super::words::counted;
use ef_proto::counters::Counter;
use ef_proto::job_state::JobState;
use ef_proto::standstill::Kind;
use ef_proto::wire::generated::control::Finding;

pub struct Facts<'a> {
    pub job: Subject<'a>,
    pub state: JobState,
    /// As `Job.reason` and `Job.waits`.
    pub reason: &'a str,
    pub waits: Option<Kind>,
    /// The path of the newest checkpoint.
    pub checkpoint: Option<String>,
    /// A new text or parallelism waits for a checkpoint.
    pub is_changing: bool,
    /// None: the job has not run under this leader.
    pub loads: Option<&'a Loads<'a>>,
    /// Losses that have grown lately: the counter, its sum, and the first bad row.
    pub losses: Vec<(Counter, u64, Option<&'a str>)>,
    /// What is the matter at the job's sites.
    pub sites: Vec<Finding>,
}

/// At least one, the worst first.
pub fn findings(mut facts: Facts<'_>) -> Vec<Finding> {
    // A site's own finding says more than the reason that it gives its job.
    let is_told = facts.waits == Some(Kind::Site) && !facts.sites.is_empty();
    let mut found = std::mem::take(&mut facts.sites);
    found.extend(failed(&facts));
    // A task that waits for a server counts as busy.
    let is_moving = facts.state == JobState::Running && facts.waits.is_none_or(|kind| kind >= Kind::Checkpoint);
    found.extend(facts.loads.filter(|_| is_moving).and_then(|loads| loads.finding(facts.job)));
    found.extend(facts.waits.filter(|_| !is_told).map(|kind| waits(&facts, kind)));
    found.extend(facts.losses.iter().map(|(counter, sum, first)| loss(facts.job, *counter, *sum, *first)));
    if facts.is_changing && found.iter().any(|found| matches!(found.kind.as_str(), "bottleneck" | "skew")) {
        let text =
            "A change of the job waits for a checkpoint, whose barrier waits behind the rows of the bottleneck.".into();
        let commands = [format!("efctl get checkpoints {}", facts.job.id)];
        found.push(facts.job.finds(
            Severity::Notice,
            "change",
            text,
            "Wait for it, or relieve the bottleneck.",
            &commands,
        ));
    }
    if found.is_empty() {
        found.push(well(&facts));
    }
    finding::sort(&mut found);
    found
}

fn failed(facts: &Facts<'_>) -> Option<Finding> {
    (facts.state == JobState::Failed).then(|| {
        let from = facts.checkpoint.as_ref().map(|path| format!(" --from-savepoint {}", super::words::quoted(path)));
        let commands =
            [format!("efctl logs {}", facts.job.id), format!("efctl submit FILE{}", from.unwrap_or_default())];
        let mend = format!("{} Then submit the job again.", failure_mend(facts.reason));
        facts.job.finds(Severity::Critical, "failed", format!("The job has failed: {}", facts.reason), &mend, &commands)
    })
}

const STORE_MEND: &str = "Make the state store reachable and writable again; the job then goes on by itself. If its bucket or \
    directory was deleted, restore it from a backup. Without one, create it again and submit the job anew: its old state is gone.";

/// A store that does not answer has lost nothing, so this text says nothing of a new start.
const STORE_AWAY_MEND: &str =
    "Start the state store, or mend the way to it. The job keeps its state and goes on by itself.";

fn store_mend(cause: &str) -> &'static str {
    if cause.contains("Connection refused") { STORE_AWAY_MEND } else { STORE_MEND }
}

fn is_of_store(cause: &str) -> bool {
    cause.contains("checkpoint") || cause.contains("state file")
}

fn failure_mend(cause: &str) -> &'static str {
    match cause {
        _ if is_of_store(cause) => STORE_MEND,
        _ if cause.contains("worker `") && (cause.contains("is lost") || cause.contains("restarted")) => {
            "Start the worker again, or another one."
        }
        _ if cause.contains("in Source(") => {
            "If a row cannot be read, mend it where it lies, or give the table an 'error.table' for such rows, or let its format skip them, as 'json.ignore-parse-errors' = 'true' does."
        }
        _ => {
            "Mend the cause. If one row causes it each time, change the query: TRY_CAST, or a WHERE that leaves the row out."
        }
    }
}

fn waits(facts: &Facts<'_>, kind: Kind) -> Finding {
    let Facts { job, reason, .. } = *facts;
    // A checkpoint that waits for tasks is a symptom of their load.
    let is_slow = kind == Kind::Checkpoint && reason.contains("waits for `");
    let with_job = |command: &str| command.replace("JOB", job.id);
    let (lead, mend, commands): (&str, &str, &[&str]) = match kind {
        Kind::Disk => (
            "waits for room on a disk",
            super::cluster::DISK_MEND,
            &["efctl savepoint list", "efctl savepoint dispose ID"],
        ),
        Kind::Server if reason.contains("state store") => {
            ("waits for a server", store_mend(reason), &["efctl logs JOB"])
        }
        Kind::Server => (
            "waits for a server",
            "Start that server, or mend its address or password in the table; the job then goes on by itself.",
            &["efctl logs JOB", "efctl submit FILE --replace JOB"],
        ),
        Kind::Room => (
            "waits for room in a log",
            "Bring back the receiver of these rows, or give the log a greater size in its table.",
            &["efctl submit FILE --replace JOB"],
        ),
        Kind::Workers => (
            "waits to start",
            "Start another worker or one with more --slots, end a job that is not needed, or use fewer subtasks.",
            &["efctl get workers", "efctl rescale JOB -p 1"],
        ),
        Kind::Failure if is_of_store(reason) => {
            ("has failed, and starts again", store_mend(reason), &["efctl events JOB"])
        }
        Kind::Failure => (
            "has failed, and starts again",
            failure_mend(reason),
            &["efctl logs JOB", "efctl submit FILE --replace JOB"],
        ),
        Kind::Checkpoint if is_slow => (
            "waits for a checkpoint",
            "A barrier waits behind the rows of a slow operator, or a snapshot is slow. Mend the bottleneck first.",
            &["efctl describe job JOB"],
        ),
        Kind::Checkpoint => ("completes no checkpoint", store_mend(reason), &["efctl get checkpoints JOB"]),
        Kind::EventTime => (
            "holds results back",
            "Bring back the silent source or site, or give the table a 'scan.watermark.idle-timeout'.",
            &["efctl describe job JOB"],
        ),
        Kind::Site => (
            "waits for a site",
            "Look at that site: its own page and `efctl why` there say more.",
            &["efctl get sites -o wide"],
        ),
    };
    let severity =
        if is_slow || matches!(kind, Kind::EventTime | Kind::Site) { Severity::Warning } else { Severity::Critical };
    let commands: Vec<String> = commands.iter().map(|command| with_job(command)).collect();
    job.finds(severity, kind.name(), format!("The job {lead}: {reason}"), mend, &commands)
}

fn loss(job: Subject<'_>, counter: Counter, sum: u64, first: Option<&str>) -> Finding {
    let first = first.map(|first| format!(" The first: {first}")).unwrap_or_default();
    let mend = match counter {
        Counter::BadRows | Counter::FailedFields => {
            "Mend the sender, or the table's columns and format. An 'error.table' keeps such rows; if there is one, they are in it."
        }
        Counter::LateRows => "Allow more disorder in WATERMARK FOR, or keep such rows in a 'late.table'.",
        _ => "The job's events and log say which rows they are.",
    };
    let text = format!("The job leaves input out: {sum} {counter}. {}{first}", counter.help());
    job.finds(Severity::Warning, "losses", text, mend, &[format!("efctl describe job {}", job.id)])
}

fn well(facts: &Facts<'_>) -> Finding {
    let loads = facts.loads.filter(|_| facts.state == JobState::Running);
    let (kind, text) = match loads.map(|loads| (loads.busiest(), loads.rows().0, loads.loads.len())) {
        Some((Some(_), rows, _)) if rows.is_none_or(|rows| rows < 0.005) => {
            ("idle", "The job is idle: no rows come.".into())
        }
        Some((Some(busy), _, tasks)) => {
            let (busy, tasks) = (super::words::percent(busy), counted(tasks as u64, "task"));
            ("keeps_up", format!("The job keeps up: it has {tasks}, busy for at most {busy} of the time."))
        }
        Some((None, ..)) => ("unmeasured", "The job runs; no load is measured here.".into()),
        None if facts.reason.is_empty() => ("state", format!("The job is {}.", facts.state.name().to_lowercase())),
        None => ("state", format!("The job is {}: {}.", facts.state.name().to_lowercase(), facts.reason)),
    };
    facts.job.finds(Severity::Ok, kind, text, "", &[])
}
