//! Pages of a job's events or log lines, for callers that poll the leader for new ones.

use ef_proto::wire::generated::control::JobEvent;

/// The events or log lines of a job that the leader has after a given sequence number.
pub struct JobFeedPage<T> {
    pub items: Vec<T>,
    /// The highest sequence number read, or 0. The next poll starts after it.
    pub last_sequence: u64,
    /// If true, no more items will follow.
    pub has_job_ended: bool,
}

impl JobFeedPage<JobEvent> {
    pub(super) fn from_events(events: Vec<JobEvent>, has_job_ended: bool) -> Self {
        let last_sequence = events.iter().map(|event| event.sequence).max().unwrap_or(0);
        JobFeedPage { items: events, last_sequence, has_job_ended }
    }
}
