//! The state that ended jobs have saved, and which new job would leave it behind.

use super::{ClusterMetadata, JobRecord, JobState, SavepointRecord, SavepointState, SitePartsMode};
use ef_proto::compact::CompactSort;
use ef_proto::connector::{SinkConnector, SourceConnector};
use ef_proto::plan::{OperatorKind, Plan, SinkGuarantee};
use std::collections::BTreeSet;

/// The external data that a job reads and writes. Two jobs that share both may write the same rows.
#[derive(Debug, Default)]
pub struct JobEndpoints {
    inputs: BTreeSet<String>,
    outputs: BTreeSet<String>,
    /// The outputs that neither overwrite nor refuse a repeated row, each with its table's name.
    appended: Vec<(String, String)>,
}

impl JobEndpoints {
    pub fn from_plan(plan: &[u8]) -> JobEndpoints {
        let mut endpoints = JobEndpoints::default();
        for operator in Plan::decode(plan).iter().flat_map(|plan| &plan.operators) {
            match &operator.kind {
                OperatorKind::Source(source) => endpoints.inputs.extend([describe_input(&source.connector)]),
                OperatorKind::Sink(sink) => {
                    let Some(output) = describe_output(&sink.connector) else { continue };
                    if matches!(sink.connector.guarantee(), SinkGuarantee::AtLeastOnce | SinkGuarantee::None) {
                        endpoints.appended.push((output.clone(), sink.table.clone()));
                    }
                    endpoints.outputs.insert(output);
                }
                _ => {}
            }
        }
        endpoints
    }

    pub fn overlaps(&self, job: &JobRecord) -> bool {
        let other = JobEndpoints::from_plan(&job.plan);
        !self.inputs.is_disjoint(&other.inputs) && !self.outputs.is_disjoint(&other.outputs)
    }

    /// The name of a table that `job` writes too, and that would get a repeated row twice.
    pub fn find_shared_appended_output(&self, job: &JobRecord) -> Option<&str> {
        let other = JobEndpoints::from_plan(&job.plan);
        self.appended.iter().find(|(output, _)| other.outputs.contains(output)).map(|(_, table)| table.as_str())
    }
}

fn describe_input(connector: &SourceConnector) -> String {
    let target = match connector {
        SourceConnector::Filesystem(files) => normalize_path(&files.path),
        SourceConnector::Kafka(kafka) => format!("{:?}", kafka.topics),
        SourceConnector::Mqtt(mqtt) => mqtt.filters.join(";"),
        // The stream from a job's own sites is named after the job, and has no address.
        SourceConnector::Bridge(bridge) => bridge.listen.clone(),
        SourceConnector::Described(source) => source.connector.text.clone(),
        SourceConnector::Datagen(_) | SourceConnector::Nexmark(_) => String::new(),
    };
    format!("{} {target}", connector.name())
}

fn describe_output(connector: &SinkConnector) -> Option<String> {
    let target = match connector {
        SinkConnector::Print { .. } | SinkConnector::Stdout | SinkConnector::Blackhole => return None,
        SinkConnector::Filesystem(files) => normalize_path(&files.path),
        SinkConnector::Kafka(kafka) => kafka.topic.to_string(),
        SinkConnector::Redis(redis) => redis.server.describe(),
        SinkConnector::Http(http) => http.url.to_string(),
        SinkConnector::Mqtt(mqtt) => mqtt.topic.to_string(),
        SinkConnector::Bridge(bridge) => bridge.stream.clone(),
        SinkConnector::Described(sink) => sink.connector.text.clone(),
    };
    Some(format!("{} {target}", connector.name()))
}

fn normalize_path(path: &str) -> String {
    path.trim_start_matches("file://").trim_start_matches("./").trim_end_matches('/').into()
}

impl JobRecord {
    /// Whether the job has ended by itself, after reading all its input.
    pub fn has_read_all_input(&self) -> bool {
        self.state == JobState::Finished && self.stopping.is_none()
    }

    pub fn was_drained(&self) -> bool {
        self.state == JobState::Finished && self.stopping.as_ref().is_some_and(|stop| stop.drain)
    }

    /// Whether the job has a checkpoint, or state that its sites retain.
    pub fn has_state(&self) -> bool {
        self.latest_checkpoint().is_some() || self.parts == SitePartsMode::Held
    }

    /// Whether the job may write rows that outlast it. What its sites write is not known here.
    pub fn has_output(&self) -> bool {
        self.part.is_some() || !JobEndpoints::from_plan(&self.plan).outputs.is_empty()
    }
}

impl ClusterMetadata {
    /// The jobs that users have submitted to this cluster, newest first.
    pub fn list_user_jobs(&self) -> Vec<&JobRecord> {
        let mut jobs: Vec<&JobRecord> =
            self.jobs.values().filter(|job| !job.id.is_preview() && job.job_id_at_parent().is_none()).collect();
        jobs.compact_sort_by_key(|job| std::cmp::Reverse(job.submitted_at_ms));
        jobs
    }

    /// The savepoint that a job was stopped with, unless it has failed or is disposed of.
    pub fn find_stop_savepoint(&self, job: &JobRecord) -> Option<&SavepointRecord> {
        let savepoint = self.savepoints.get(job.stopping.as_ref()?.savepoint.as_ref()?)?;
        (savepoint.state != SavepointState::Failed && !savepoint.is_being_disposed).then_some(savepoint)
    }

    /// The id of the savepoint, or else the path of the checkpoint, at which a job ends.
    pub fn locate_saved_state(&self, job: &JobRecord) -> Option<String> {
        let savepoint = self.find_stop_savepoint(job).filter(|it| it.state == SavepointState::Completed);
        savepoint.map(|it| it.id.clone()).or_else(|| Some(job.checkpoint_path(job.latest_checkpoint()?.epoch)))
    }

    /// Names a job's saved state in a message.
    pub fn describe_saved_state(&self, job: &JobRecord) -> String {
        match (self.find_stop_savepoint(job), job.latest_checkpoint()) {
            (Some(savepoint), _) => format!("savepoint {} of job `{}`", savepoint.id, job.id),
            (None, Some(checkpoint)) => format!("checkpoint {} of job `{}`", checkpoint.epoch, job.id),
            (None, None) => format!("the state of job `{}`", job.id),
        }
    }

    /// Whether `path` is a checkpoint or savepoint of this job.
    pub fn is_state_of(&self, job: &JobRecord, path: &str) -> bool {
        let directory = format!("{}/jobs/{}", job.state_root.trim_end_matches('/'), job.id);
        let name = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        path.starts_with(&directory) || name.starts_with(&format!("savepoint-{}-", job.id))
    }

    /// The job that has continued this one. A copy with another name and other output is no successor.
    pub fn find_successor(&self, job: &JobRecord) -> Option<&JobRecord> {
        let mut restored =
            self.jobs.values().filter(|other| !other.id.is_preview() && self.is_state_of(job, &other.restored_from));
        restored.find(|other| other.name == job.name || JobEndpoints::from_plan(&job.plan).overlaps(other))
    }
}
