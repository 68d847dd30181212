//! Descriptions in the style of `kubectl describe`: a list of fields, followed by sections and tables.

use super::counters::shown;
use super::human::{age, duration, or_nothing, size, timestamp};
use super::table::{Table, fixed};
use super::{sites, views};
use ef_proto::counters::{Counter, CounterKind, CounterValues};
use ef_proto::status::RevisionStatus;
use ef_proto::wire::generated::control::{
    Job, JobDescription, JobEvent, Losses, Savepoint, SlowestTask, StateDescription, WorkerDescription,
};
use std::fmt::{Display, Write};

/// The counters that have their own column in the operator table of `efctl describe job`.
const COLUMNS: [Counter; 6] = [
    Counter::RowsIn,
    Counter::RowsOut,
    Counter::LateRows,
    Counter::DroppedRows,
    Counter::BadRows,
    Counter::MemoryBytes,
];

/// How many of a job's events are shown; `efctl events` has all.
const EVENTS_SHOWN: usize = 20;

/// A builder for the output of `efctl describe`, section by section.
#[derive(Default)]
pub(super) struct DescriptionBuilder(String);

impl From<DescriptionBuilder> for String {
    fn from(page: DescriptionBuilder) -> String {
        page.0
    }
}

impl DescriptionBuilder {
    /// Appends `Name:   value` lines with aligned values.
    pub(super) fn fields<const N: usize>(&mut self, fields: [(&str, String); N]) {
        let width = fields.iter().map(|(name, _)| name.len() + 1).max().unwrap_or(0) + 2;
        for (name, value) in fields {
            // Indent the continuation lines of a multi-line value.
            let value = value.trim_end().replace('\n', &format!("\n{:width$}", ""));
            let _ = writeln!(self.0, "{:<width$}{value}", format!("{name}:"));
        }
    }

    pub(super) fn section(&mut self, title: &str, body: impl Display) {
        let _ = writeln!(self.0, "\n{title}:");
        for line in body.to_string().lines() {
            let _ = writeln!(self.0, "{}", format!("  {line}").trim_end());
        }
    }

    pub(super) fn table(&mut self, title: &str, table: &Table) {
        if table.rows.is_empty() { self.section(title, "none") } else { self.section(title, table) }
    }
}

/// Formats a timestamp together with its age.
pub(super) fn moment(now_ms: u64, at_ms: u64) -> String {
    if at_ms == 0 {
        return or_nothing("");
    }
    format!("{} ({} ago)", timestamp(at_ms), age(now_ms.saturating_sub(at_ms)))
}

pub fn event(event: &JobEvent) -> String {
    // Keep each event on one line, even if its message contains line breaks.
    let message = event.message.replace(char::is_control, " ");
    format!("{}  {:<10}  {message}", timestamp(event.at_ms), event.kind)
}

pub fn job(description: &JobDescription, now_ms: u64) -> String {
    let JobDescription {
        job,
        plan,
        operators,
        checkpoints,
        events,
        sql: _,
        vars: _,
        config,
        restored_from,
        backlog,
        slowest,
        guarantees,
    } = description;

    let job = &job.clone().unwrap_or_default();
    let Job { id, name, state, reason, cause, .. } = job;
    let mut page = DescriptionBuilder::default();
    let counts = checkpoints.unwrap_or_default();
    let last = match job.last_checkpoint {
        0 => "no last checkpoint".into(),
        epoch => format!("last {epoch} at {}", moment(now_ms, job.last_checkpoint_at_ms)),
    };

    page.fields([
        ("Id", id.clone()),
        ("Name", name.clone()),
        ("State", state.clone()),
        ("Reason", or_nothing(reason)),
        ("Cause", or_nothing(cause)),
        ("Parallelism", job.parallelism.to_string()),
        ("Workers", job.workers.to_string()),
        ("Sites", views::sites_running(job)),
        ("Submitted", moment(now_ms, job.submitted_at_ms)),
        ("In this state", moment(now_ms, job.since_ms)),
        ("Ended", moment(now_ms, job.ended_at_ms)),
        ("Restarts", job.restarts.to_string()),
        ("Restored from", or_nothing(restored_from)),
        ("Revision", revision(job)),
        ("Rows in", format!("{} ({}/s)", job.rows_in, job.rows_in_per_second)),
        ("Rows out", format!("{} ({}/s)", job.rows_out, job.rows_out_per_second)),
        ("Losses", format_counters(job, CounterKind::Loss)),
        ("Notices", format_counters(job, CounterKind::Notice)),
        (
            "Checkpoints",
            format!(
                "{} completed, {} failed, {} in progress; {last}",
                counts.completed, counts.failed, counts.in_flight
            ),
        ),
        ("Slowest task", slowest.as_ref().map_or_else(|| or_nothing(""), slowest_task)),
    ]);

    if !guarantees.is_empty() {
        page.section("Guarantees", ef_proto::guarantees::format_paths(guarantees));
    }
    if !config.is_empty() {
        let config: Vec<String> = config.iter().map(|(key, value)| format!("{key} = {value}")).collect();
        page.section("Configuration", config.join("\n"));
    }
    if let Some(backlog) = backlog {
        page.section("Backlog for the parent", sites::waiting(backlog, now_ms));
    }

    page.table("Operators", &views::operators(operators, now_ms));
    // List the counters that have no column of their own in the operator table.
    let others = |counter: Counter| !matches!(counter.kind(), CounterKind::Time) && !COLUMNS.contains(&counter);
    let counted =
        operators.iter().map(|operator| (&operator.name, shown(&CounterValues::from(&operator.counters), others)));
    let counted = counted.filter(|(_, counted)| !counted.is_empty());
    let counted: Vec<String> = counted.map(|(name, counted)| format!("{name}: {counted}")).collect();
    if !counted.is_empty() {
        page.section("Also counted", counted.join("\n"));
    }

    let with_model = operators.iter().filter(|operator| !operator.runtimes.is_empty());
    let runtimes: Vec<String> = with_model.map(|it| format!("{}: {}", it.name, it.runtimes.join(", "))).collect();
    if !runtimes.is_empty() {
        page.section("Model runtimes", runtimes.join("\n"));
    }

    page.section("Plan", plan);
    let from = events.len().saturating_sub(EVENTS_SHOWN);
    let lines: Vec<String> = events[from..].iter().map(event).collect();
    page.section(
        &if from > 0 { format!("Events (the last {EVENTS_SHOWN} of {})", events.len()) } else { "Events".into() },
        if lines.is_empty() { "none".into() } else { lines.join("\n") },
    );
    page.0
}

/// Formats the job's counters of this kind, including those of its sites.
fn format_counters(job: &Job, kind: CounterKind) -> String {
    let counts = job.losses.as_ref().map(Losses::counts).unwrap_or_default();
    let counters = shown(&counts, |counter| counter.kind() == kind);
    let has_events = kind == CounterKind::Loss && job.losses.as_ref().is_some_and(|losses| !losses.said.is_empty());
    if counters.is_empty() && has_events { "see the LOSS events".into() } else { or_nothing(&counters) }
}

fn slowest_task(task: &SlowestTask) -> String {
    let parts = shown(&CounterValues::from(&task.parts), |_| true);
    format!("{} ({}) in checkpoint {}: {parts}", task.name, task.index, task.epoch)
}

/// Formats the job's current revision, plus the state of the newest submitted revision if that one is not running.
fn revision(job: &Job) -> String {
    match &job.replacement {
        Some(last) if last.status() != RevisionStatus::Running => {
            let why = if last.reason.is_empty() { String::new() } else { format!(": {}", last.reason) };
            format!("{}; revision {} is {}{why}", job.revision, last.revision, last.state)
        }
        _ => job.revision.to_string(),
    }
}

pub fn worker(description: &WorkerDescription, now_ms: u64) -> String {
    let worker = &description.worker.clone().unwrap_or_default();
    let mut page = DescriptionBuilder::default();
    page.fields([
        ("Id", worker.id.clone()),
        ("State", views::worker_state(worker)),
        ("Tier", worker.tier.clone()),
        ("Site", or_nothing(&worker.site)),
        ("Labels", views::labels(&worker.labels)),
        ("Slots", format!("{} of {} free", worker.slots_free, worker.slots)),
        ("Memory", format!("{} resident, budget {}", size(worker.resident_bytes), size(worker.memory_bytes))),
        ("CPU", format!("{:.2} cores", f64::from(worker.cpu_millis) / 1e3)),
        ("Rows in", format!("{}/s", worker.rows_in_per_second)),
        ("Seen", moment(now_ms, worker.seen_at_ms)),
        ("Address", or_nothing(&worker.data_address)),
        ("Version", or_nothing(&worker.version)),
    ]);

    page.table("Tasks", &views::tasks(&description.tasks));
    page.0
}

/// Describes the state stored in a checkpoint or savepoint.
pub fn state(state: &StateDescription, now_ms: u64) -> String {
    let mut page = DescriptionBuilder::default();
    page.fields([
        ("Path", or_nothing(&state.path)),
        ("Job", format!("{} ({})", state.job, state.job_name)),
        ("Epoch", state.epoch.to_string()),
        ("Triggered", moment(now_ms, state.triggered_at_ms)),
        ("Max parallelism", state.max_parallelism.to_string()),
        ("Size", format!("{} in {} files", size(state.bytes), state.files)),
    ]);

    let table = Table::of(&state.operators, |operator| {
        vec![
            fixed("OPERATOR", &operator.id),
            fixed("NAME", &operator.name),
            fixed("PARALLELISM", operator.parallelism),
            fixed("SIZE", size(operator.bytes)),
            fixed("FILES", operator.files),
            fixed("ROWS", operator.rows.map_or_else(|| or_nothing(""), |rows| rows.to_string())),
            fixed("KEY-GROUPS", or_nothing(&operator.key_groups.join(" "))),
        ]
    });

    page.table("Operators", &table);
    page.0
}

/// Describes a savepoint's metadata. [`state`] describes its contents.
pub fn savepoint(savepoint: &Savepoint, now_ms: u64) -> String {
    let mut page = DescriptionBuilder::default();
    let took = match savepoint.completed_at_ms {
        0 => or_nothing(""),
        at => duration(at.saturating_sub(savepoint.created_at_ms)),
    };
    page.fields([
        ("Id", savepoint.id.clone()),
        ("State", savepoint.state.clone()),
        ("Reason", or_nothing(&savepoint.reason)),
        ("Created", moment(now_ms, savepoint.created_at_ms)),
        ("Took", took),
    ]);
    page.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::wire::generated::control::{
        Backlog, CheckpointCounts, OperatorStateDescription, OperatorStatus, Worker,
    };

    #[test]
    fn values_are_aligned_even_if_multi_line() {
        let mut page = DescriptionBuilder::default();
        page.fields([("Id", "a".into()), ("Reason", "first\nsecond\n".into())]);
        page.section("Plan", "tree\n\n  leaf\n");
        page.table("Tasks", &Table::plain(&["JOB"]));
        let expected = "\
Id:      a
Reason:  first
         second

Plan:
  tree

    leaf

Tasks:
  none
";
        assert_eq!(page.0, expected);
    }

    #[test]
    fn job_description_shows_all_fields() {
        let description = JobDescription {
            guarantees: Vec::new(),
            vars: Default::default(),
            job: Some(Job {
                id: "pumps-1".into(),
                name: "pumps".into(),
                state: "FAILED".into(),
                cause: "disk full".into(),
                last_checkpoint: 7,
                last_checkpoint_at_ms: 60_000,
                ..Job::default()
            }),
            plan: "Job pumps\nSink(out)".into(),
            operators: vec![OperatorStatus {
                id: "00ff".into(),
                name: "Sink(out)".into(),
                ..OperatorStatus::default()
            }],
            checkpoints: Some(CheckpointCounts { completed: 6, failed: 1, in_flight: 0 }),
            events: (0..30)
                .map(|n| JobEvent {
                    at_ms: 1 + n,
                    sequence: n,
                    kind: "STATE".into(),
                    message: format!("event {n}.\nx"),
                })
                .collect(),
            sql: "SELECT".into(),
            config: [("parallelism.default".to_string(), "2".to_string())].into(),
            restored_from: "/save/1".into(),
            backlog: Some(Backlog { rows: 3120, bytes: 140_400, since_ms: 30_000, ..Backlog::default() }),
            slowest: None,
        };
        let text = job(&description, 90_000);
        for part in [
            "State:          FAILED",
            "Cause:          disk full",
            "Restored from:  /save/1",
            "6 completed, 1 failed, 0 in progress; last 7 at 1970-01-01T00:01:00.000Z (30s ago)",
            "  parallelism.default = 2",
            "Backlog for the parent:\n  3120 rows (140.4kB), the oldest waiting for 60s\n",
            "  00ff       Sink(out)",
            "Plan:\n  Job pumps\n  Sink(out)\n",
            "Events (the last 20 of 30):\n  1970-01-01T00:00:00.011Z  STATE       event 10. x\n",
            "event 29. x\n",
        ] {
            assert!(text.contains(part), "`{part}` is not in\n{text}");
        }
        assert!(!text.contains("event 9."), "{text}");
    }

    #[test]
    fn worker_and_state_descriptions_list_their_contents() {
        let description = WorkerDescription {
            worker: Some(Worker {
                id: "w1".into(),
                state: "READY".into(),
                cordoned: true,
                slots: 4,
                ..Worker::default()
            }),
            tasks: vec![],
        };
        let text = worker(&description, 0);
        assert!(text.contains("READY,CORDONED") && text.contains("0 of 4 free") && text.contains("none"), "{text}");
        let description = StateDescription {
            job: "j".into(),
            job_name: "n".into(),
            epoch: 3,
            operators: vec![OperatorStateDescription {
                id: "ab".into(),
                name: "Agg".into(),
                parallelism: 2,
                key_groups: vec!["0..64".into(), "64..128".into()],
                rows: Some(12),
                ..OperatorStateDescription::default()
            }],
            ..StateDescription::default()
        };
        let text = state(&description, 0);
        assert!(text.contains("j (n)") && text.contains("12     0..64 64..128"), "{text}");
    }
}
