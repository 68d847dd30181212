//! Read-only queries to the leader from the web UI and `efctl why`, and their results. `efctl why` is the command that
//! diagnoses slow or stalled jobs.

use ef_proto::wire::generated::control::*;
use ef_proto::wire::generated::results::JobResults;

/// A read-only query from the web UI or `efctl why`. Jobs are identified by id or name, operators by id.
#[derive(Clone, Debug, PartialEq)]
pub enum InsightQuery {
    Overview,
    Graph {
        job: String,
    },
    Subtasks {
        job: String,
        operator: String,
    },
    /// The sampled rows of a source or sink. The query makes the workers keep sampling that operator for a while.
    Rows {
        job: String,
        operator: String,
    },
    /// Like `Rows`, with the current table of an updating result. An empty `table` selects all sinks.
    Results {
        job: String,
        table: String,
    },
    Failures {
        job: String,
    },
    Logs {
        job: String,
    },
    Traces {
        job: String,
    },
    /// Asks for the timing traces of all jobs' checkpoints and changes that ended within this time range.
    EndedTraces(std::ops::Range<u64>),
    /// Asks for the overview of all edge sites.
    Fleet,
    /// Asks for the latest metric values for each of the web UI's charts.
    Pulse,
}

/// The result of a read-only query from the web UI or `efctl why`. Each variant answers the [`InsightQuery`] variant of
/// the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum InsightResponse {
    /// The cluster overview, with all diagnosed problems, unsorted.
    Overview(Overview),
    Graph(JobGraph),
    Subtasks(Subtasks),
    Rows(TableRows),
    Results(JobResults),
    Failures(Failures),
    Logs(LogLines),
    Traces(Traces),
    Fleet(Fleet),
    Pulse(Vec<(String, crate::insight::history::ChartValues)>),
}
