//! Simulated sinks, and the external system that they publish to. At a barrier the rows become a hidden batch, which is
//! published atomically and exactly once when its checkpoint is recorded or restored, as the file sink does by
//! renaming.

use super::jobs::SimRow;
use super::users::lineage_of;
use super::world::SimCluster;
use ef_proto::ids::{DeploymentId, Epoch, JobId, OperatorId, SubtaskId};
use std::collections::BTreeMap;

/// Identifies a batch of rows that a simulated sink has staged, by job, operator, execution attempt, subtask and sequence number.
pub type SimBatchId = (u64, OperatorId, u64, u32, u64);

#[derive(Clone, Copy, Debug, PartialEq)]
enum SimBatchStatus {
    Hidden,
    Published,
    /// The batch was deleted by the job's next execution attempt, because its checkpoint never completed.
    Deleted,
}

/// Identifies a simulated output table by job lineage and table name. A lineage is a job and the jobs that resume from
/// its savepoints.
pub type SimTableId = (usize, String);

/// The simulated world outside the cluster: the batches that sinks have staged, and the tables that they have
/// published.
#[derive(Default)]
pub struct SimExternalSystem {
    batches: BTreeMap<SimBatchId, (SimBatchStatus, Vec<SimRow>, SimTableId)>,
    pub tables: BTreeMap<SimTableId, Vec<SimRow>>,
    pub jobs: BTreeMap<JobId, u64>,
    /// For each sink subtask, the latest execution attempt of the job that took over its output.
    taken_over: BTreeMap<(u64, OperatorId, u32), u64>,
    /// The furthest position ever read in each source split. Used only by a deliberate bug in which sources resume
    /// there instead of at the checkpoint.
    pub furthest: BTreeMap<(usize, OperatorId, u32), u32>,
}

/// A simulated exactly-once sink subtask, which stages its rows at a barrier and publishes them on commit.
pub struct SimSink {
    job: u64,
    deployment: DeploymentId,
    subtask: SubtaskId,
    table: SimTableId,
    rows: Vec<SimRow>,
    written: u64,
    pending: Vec<(Epoch, SimBatchId)>,
}

impl SimCluster {
    pub fn job_number(&mut self, job: &JobId) -> u64 {
        let next = self.outside.jobs.len() as u64 + 1;
        *self.outside.jobs.entry(job.clone()).or_insert(next)
    }

    /// Opens a sink subtask after a restore: takes over its share of the unpublished row batches from before, and
    /// publishes those that the restored checkpoint covers.
    pub fn open_sink(
        &mut self,
        deployment: &DeploymentId,
        subtask: SubtaskId,
        parallelism: u32,
        table: &str,
        blobs: &[Vec<u8>],
        restored: Option<Epoch>,
    ) -> Result<SimSink, String> {
        let job = self.job_number(&deployment.job);
        let lineage = lineage_of(&deployment.job.0);
        let mine = |writer: u32| writer % parallelism == subtask.index;
        let restored_batches: Vec<(Epoch, SimBatchId)> = blobs.iter().flat_map(|blob| decode(blob)).collect();
        let incarnation = deployment.incarnation.0;
        // Delete the unpublished batches of the job's earlier execution attempts that are in no checkpoint.
        let of_sink = (job, subtask.operator, 0, 0, 0)..(job, subtask.operator, incarnation, 0, 0);
        for (batch, (standing, ..)) in self.outside.batches.range_mut(of_sink) {
            let kept = restored_batches.iter().any(|(_, kept)| kept == batch);
            if mine(batch.3) && *standing == SimBatchStatus::Hidden && !kept {
                *standing = SimBatchStatus::Deleted;
            }
        }
        for writer in (0..16).filter(|writer| mine(*writer)) {
            let by = self.outside.taken_over.entry((job, subtask.operator, writer)).or_default();
            *by = incarnation.max(*by);
        }
        let pending = restored_batches.into_iter().filter(|(_, batch)| mine(batch.3)).collect();
        let table = (lineage, table.to_string());
        let (rows, deployment) = (Vec::new(), deployment.clone());
        let mut sink = SimSink { job, deployment, subtask, table, rows, written: 0, pending };
        if let Some(epoch) = restored {
            self.commit(&mut sink, epoch)?;
        }
        Ok(sink)
    }

    /// Publishes the pending batches up to `epoch`.
    pub fn commit(&mut self, sink: &mut SimSink, epoch: Epoch) -> Result<(), String> {
        let (now, later): (Vec<_>, Vec<_>) = std::mem::take(&mut sink.pending).into_iter().partition(|p| p.0 <= epoch);
        sink.pending = later;
        for (barrier, batch) in now {
            let Some((standing, rows, table)) = self.outside.batches.get_mut(&batch) else {
                return Err(format!("the hidden batch {batch:?} is gone"));
            };
            match standing {
                SimBatchStatus::Published => continue,
                SimBatchStatus::Deleted => return Err(format!("the hidden batch {batch:?} was deleted")),
                SimBatchStatus::Hidden => *standing = SimBatchStatus::Published,
            }
            let (mut rows, table) = (rows.clone(), table.clone());
            self.check_versions(batch.0, barrier, &mut rows);
            self.outside.tables.entry(table).or_default().extend(rows);
            let by = self.outside.taken_over.get(&(batch.0, batch.1, batch.3)).copied().unwrap_or(0);
            if by > sink.deployment.incarnation.0 && batch.0 == sink.job && !self.options.outside_only {
                self.fail(format!("{} publishes after incarnation {by} has taken over", sink.deployment));
            }
        }
        Ok(())
    }

    /// Handles a barrier: stages the rows written so far as a hidden batch. Returns the state needed to publish it.
    pub fn prepare(&mut self, sink: &mut SimSink, epoch: Epoch) -> Result<Vec<u8>, String> {
        if !sink.rows.is_empty() {
            sink.written += 1;
            let by = sink.deployment.incarnation.0;
            let batch = (sink.job, sink.subtask.operator, by, sink.subtask.index, sink.written);
            let hidden = (SimBatchStatus::Hidden, std::mem::take(&mut sink.rows), sink.table.clone());
            self.outside.batches.insert(batch, hidden);
            sink.pending.push((epoch, batch));
        }
        let blob = encode(&sink.pending);
        if self.options.bugs.publish_at_barrier {
            self.commit(sink, epoch)?;
        }
        Ok(blob)
    }
}

impl SimSink {
    pub fn write(&mut self, rows: Vec<SimRow>) {
        self.rows.extend(rows);
    }
}

fn encode(pending: &[(Epoch, SimBatchId)]) -> Vec<u8> {
    let numbers = pending.iter().flat_map(|(epoch, (job, operator, incarnation, subtask, number))| {
        [epoch.0, *job, operator.0, *incarnation, u64::from(*subtask), *number]
    });
    numbers.flat_map(u64::to_le_bytes).collect()
}

fn decode(blob: &[u8]) -> Vec<(Epoch, SimBatchId)> {
    let numbers: Vec<u64> = blob.as_chunks::<8>().0.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect();
    let batch = |n: &[u64; 6]| (Epoch(n[0]), (n[1], OperatorId(n[2]), n[3], n[4] as u32, n[5]));
    numbers.as_chunks::<6>().0.iter().map(batch).collect()
}
