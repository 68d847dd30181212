//! Appends a table's readings to its ingest log. A device keeps no history, so readings that do not fit are lost.

use super::record::EncodedRecord;
use crate::SubtaskContext;
use crate::intake::{AppendError, IntakeLog, WrittenRecord};
use crate::metrics::StallReporter;
use ef_proto::rpc::InputWarning;
use std::sync::Arc;
use tokio::sync::mpsc::Receiver;

/// The writer of a Modbus table's log.
pub struct RecordStore {
    table: String,
    log: Arc<IntakeLog>,
    stalls: StallReporter,
    /// The missed readings of the records that were not stored, and their own. The next record has them.
    unstored: u64,
}

impl RecordStore {
    pub fn new(context: &SubtaskContext, log: Arc<IntakeLog>) -> RecordStore {
        RecordStore { table: context.table.clone(), log, stalls: context.stall_reasons.reporter(), unstored: 0 }
    }

    /// Stores records until the queue or the log is closed. The records that have queued up share one sync.
    pub async fn run(mut self, mut queue: Receiver<EncodedRecord>) {
        let capacity = queue.max_capacity();
        let mut records = Vec::new();

        while queue.recv_many(&mut records, capacity).await > 0 {
            let writes: Vec<_> = records.iter_mut().map(|record| self.write_record(record)).collect();
            for (record, write) in records.drain(..).zip(writes) {
                let stored = write.and_then(|written| {
                    self.log.sync(written).inspect_err(|_| self.unstored += record.missed + record.readings)
                });
                match stored {
                    Ok(()) => self.stalls.clear(),
                    // The next run counts these readings as missing.
                    Err(AppendError::Closed) => return,
                    Err(error) => self.report_loss(&error, record.readings),
                }

                // A broadcast join takes the silence of a connected source as the end of its table, so this follows the sync.
                if let Some(has_response) = record.has_response {
                    self.log.status.set_connected(has_response);
                }
            }

            // With a slow disk the queue is never empty, and the thread would not see its stop signal.
            tokio::task::yield_now().await;
        }
    }

    fn write_record(&mut self, record: &mut EncodedRecord) -> Result<WrittenRecord, AppendError> {
        record.missed += std::mem::take(&mut self.unstored);
        self.log.write(&record.seal()).inspect_err(|_| self.unstored = record.missed + record.readings)
    }

    fn report_loss(&self, error: &AppendError, readings: u64) {
        if let Some(kind) = error.stall_kind() {
            self.stalls.report_stall(kind, error.to_string());
        }

        let cause = InputWarning {
            subject: "readings were not stored".into(),
            detail: format!("because {error}"),
            remedy: "Completed checkpoints free the log. Check them, the disk and 'ingest.log.max-size'.".into(),
            is_urgent: true,
        };
        self.log.report_missed_input(&self.table, readings, cause);
    }
}
