//! The job table of `efctl top`.

use super::counters::shown;
use super::human::{count, or_nothing, since, size};
use super::table::{Table, fixed};
use super::views::why;
use ef_proto::counters::{Counter, CounterKind, CounterValues};
use ef_proto::wire::generated::control::{Job, TaskTime};

/// Formats the jobs that have not ended as a table, busiest first. Why a job is stalled, and its rarer counters, are
/// printed below the table, because more columns would not fit the terminal.
pub fn jobs(jobs: &[Job], now_ms: u64) -> String {
    let mut jobs: Vec<&Job> = jobs.iter().filter(|job| !job.status().has_ended()).collect();
    jobs.sort_by_key(|job| (std::cmp::Reverse(job.rows_in_per_second), job.id.clone()));
    let table = Table::of(jobs.iter().copied(), |job| {
        let counts = CounterValues::from(&job.counters);
        let time = |part: fn(TaskTime) -> u32| job.time.map_or_else(|| or_nothing(""), |time| part(time).to_string());
        vec![
            fixed("ID", &job.id),
            fixed("NAME", &job.name),
            fixed("STATE", &job.state),
            fixed("IN/S", count(job.rows_in_per_second)),
            fixed("OUT/S", count(job.rows_out_per_second)),
            fixed("ROWS-IN", count(job.rows_in)),
            fixed("ROWS-OUT", count(job.rows_out)),
            fixed("RESTARTS", job.restarts),
            fixed("CHECKPOINTED", since(now_ms, job.last_checkpoint_at_ms)),
            fixed("AGE", since(now_ms, job.submitted_at_ms)),
            fixed("BUSY-MS/S", time(|time| time.busy_ms)),
            fixed("IDLE-MS/S", time(|time| time.idle_ms)),
            fixed("BLOCKED-MS/S", time(|time| time.blocked_ms)),
            fixed("BYTES", size(counts[Counter::Bytes])),
            fixed("MEMORY", size(counts[Counter::MemoryBytes])),
        ]
    });

    let stalled = jobs.iter().filter(|job| !job.waits.is_empty());
    let stalled = stalled.map(|job| format!("{} is stalled: {}\n", job.name, why(job)));
    let counted = jobs.iter().map(|job| (&job.name, others(job))).filter(|(_, counted)| !counted.is_empty());
    let counted = counted.map(|(name, counted)| format!("{name}: {counted}\n"));
    table.to_string() + &stalled.chain(counted).collect::<String>()
}

/// Formats the counts of lost, late, duplicate and rejected rows, including those at sites, and the unread input.
fn others(job: &Job) -> String {
    let mut counts = CounterValues::from(&job.counters).only(|counter| counter.kind() == CounterKind::Level);
    counts.add(&job.losses.as_ref().map(|losses| losses.counts()).unwrap_or_default());
    shown(&counts, |counter| counter != Counter::MemoryBytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::wire::generated::control::Losses;

    #[test]
    fn stalled_jobs_show_reason_and_all_jobs_show_losses() {
        let job = |waits: &str, late_rows| {
            let (name, reason) = ("hot".into(), "table `a`: no broker".into());
            let losses = Some(Losses { late_rows, ..Losses::default() });
            Job { name, reason, waits: waits.into(), state: "RUNNING".into(), losses, ..Job::default() }
        };
        let page = jobs(&[job("", 0), job("server", 12)], 0);
        assert!(page.ends_with("\nhot is stalled: table `a`: no broker\nhot: late rows 12\n"), "{page}");
    }
}
