//! Answers a site's subscription to a broadcast table. An update is computed when the link can take it, so a slow site skips
//! versions, and nothing is queued for it.

use super::PublishedTable;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Down, Subscribe, TableUpdate, Up};
use std::sync::Arc;
use tokio::sync::watch;
use tonic::codegen::BoxStream;
use tonic::{Status, Streaming};

/// The newest version of a broadcast table that a checkpoint covers. `None`: the table has not been read yet.
pub type CommittedTable = watch::Receiver<Option<Arc<PublishedTable>>>;

struct Subscription {
    table: CommittedTable,
    /// The copy that the site has once it has received all updates so far.
    copy: Subscribe,
    is_answered: bool,
    /// Dropping the site's half of the call would end it.
    _requests: Streaming<Up>,
}

impl Subscription {
    async fn next(&mut self) -> Result<TableUpdate, Status> {
        loop {
            let table = self.table.borrow_and_update().clone();
            if let Some(table) = table {
                let update = table.update_for(&self.copy).map_err(Status::failed_precondition)?;
                let is_due = update.checksum != self.copy.checksum || !self.is_answered;
                (self.copy.version, self.copy.checksum, self.is_answered) = (update.version, update.checksum, true);
                if is_due {
                    return Ok(update);
                }
            }
            let stopped = |_| Status::unavailable("the job that publishes the table has stopped");
            self.table.changed().await.map_err(stopped)?;
        }
    }
}

/// The updates for a site whose copy `copy` describes. They end with an error.
pub fn updates(table: CommittedTable, copy: Subscribe, requests: Streaming<Up>) -> BoxStream<Down> {
    let subscription = Subscription { table, copy, is_answered: false, _requests: requests };
    Box::pin(futures::stream::try_unfold(subscription, |mut subscription| async move {
        let update = subscription.next().await?;
        Ok(Some((Down { answer: Some(Answer::Table(update)) }, subscription)))
    }))
}
