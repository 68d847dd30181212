//! Words the findings about a job's lost rows. Each kind of loss is a warning while it grows, and a notice ever after.

use super::finding::{FindingSeverity, FindingSubject};
use ef_proto::clock::format_timestamp;
use ef_proto::counters::{Counter, CounterKind};
use ef_proto::rpc::LateRow;
use ef_proto::wire::generated::control::Finding;

/// One kind of loss of a job, over all of its restarts and sites.
pub struct JobLoss {
    pub counter: Counter,
    pub count: u64,
    /// Whether the count has grown in the last minutes.
    pub is_recent: bool,
    /// The first row that was lost in this way, if it is known.
    pub first: Option<String>,
    /// The first since the job's tasks were deployed, which is more useful if the input or the SQL has changed.
    pub first_since_restart: Option<String>,
}

/// Whether a counter that is not zero is a finding.
pub fn is_diagnosed(counter: Counter) -> bool {
    counter.kind() == CounterKind::Loss || counter == Counter::FlatImages
}

pub fn describe_late_row(late: LateRow) -> String {
    format!(
        "one for {} arrived when event time was at {}",
        format_timestamp(late.window_end_ms),
        format_timestamp(late.event_time_ms)
    )
}

pub fn describe_loss(job: FindingSubject<'_>, loss: &JobLoss, has_job_ended: bool) -> Finding {
    let JobLoss { counter, count, .. } = *loss;
    if counter == Counter::FlatImages {
        let text = format!("Models may find nothing in {count} {counter}.");
        return job.build_finding(FindingSeverity::Notice, "input", text, counter.help(), &[]);
    }

    let verb = if loss.is_recent && !has_job_ended { "skips" } else { "has skipped" };
    let mut text = format!("The job {verb} some input: {count} {counter}. {}", counter.help());
    if let Some(first) = &loss.first {
        text += &format!(" The first: {first}");
    }
    match &loss.first_since_restart {
        Some(example) if loss.first.is_none() => text += &format!(" For example: {example}"),
        Some(example) if loss.first.as_ref() != Some(example) => {
            text += &format!("; since the last restart: {example}")
        }
        _ => {}
    }

    // Alerts fire on the kind `losses`, and must end when the losses do.
    let (severity, kind) =
        if loss.is_recent { (FindingSeverity::Warning, "losses") } else { (FindingSeverity::Notice, "past_losses") };
    job.build_finding(severity, kind, text, choose_remedy(counter), &[format!("efctl describe job {}", job.id)])
}

fn choose_remedy(counter: Counter) -> &'static str {
    match counter {
        Counter::BadRows | Counter::FailedFields => {
            "Fix the sender, or the table's columns and format. An 'error.table' keeps such rows; if the \
             table has an error table, look for the rows there."
        }
        Counter::DroppedRows => {
            "The job's events and log show which rows are skipped. A sink's 'error.table' keeps the rows \
             that its server rejects; if the sink has an error table, look for the rows there."
        }
        Counter::UnmatchedRetractions => {
            "Results may be wrong. Declare the PRIMARY KEY of changelog tables, read them from their beginning, and \
             check that the state TTL is long enough. A job that release 0.2 started applies changes by key only \
             after a start without state."
        }
        Counter::LateRows => {
            "If the rows are late by years, set the sender's clock. If their site was offline, raise \
             'offline.max-hold'. Otherwise allow more out-of-orderness in WATERMARK FOR. A 'late.table' keeps late rows."
        }
        _ => "The job's events and log show which rows are skipped.",
    }
}
