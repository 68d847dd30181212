//! Answers a site's subscription to a broadcast table. An update is computed when the link can take it, so a slow site
//! skips versions, and nothing is queued for it.

use super::PublishedTable;
use crate::metrics::OperatorMetrics;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Down, Subscribe, TableUpdate, Up};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tonic::codegen::BoxStream;
use tonic::{Status, Streaming};

/// The version of a broadcast table that sites get.
#[derive(Clone, Debug)]
pub struct TableOffer {
    /// `None`: the table has not been read yet.
    pub table: Option<Arc<PublishedTable>>,
    /// The table may have changes that the publisher has not read.
    pub is_stale: bool,
}

/// What the sink that publishes a table knows about the rest of its job.
#[derive(Debug)]
pub struct TableInputs {
    /// The sources in this process that feed the table.
    pub sources: Vec<Arc<OperatorMetrics>>,
    pub checkpoint_interval_ms: Option<u64>,
}

/// The entry of a published table in the process's registry.
#[derive(Clone, Debug)]
pub struct TablePublication {
    pub offer: watch::Receiver<TableOffer>,
    pub inputs: Arc<OnceLock<TableInputs>>,
}

/// One site's subscription to a broadcast table.
struct Subscription {
    offer: watch::Receiver<TableOffer>,
    /// The copy that the site has once it has received all updates so far.
    copy: Subscribe,
    /// Whether the last update was stale. None before the first.
    was_stale: Option<bool>,
    /// Dropping the site's half of the call would end it.
    _requests: Streaming<Up>,
}

impl Subscription {
    async fn wait_for_next_update(&mut self) -> Result<TableUpdate, Status> {
        loop {
            let TableOffer { table, is_stale } = self.offer.borrow_and_update().clone();
            if let Some(table) = table {
                let update = self.build_update(&table, is_stale).map_err(Status::failed_precondition)?;
                let has_staleness_changed = self.was_stale != Some(is_stale);
                let have_rows_changed = update.checksum != self.copy.checksum;

                self.was_stale = Some(is_stale);
                self.copy.version = update.version;
                self.copy.checksum = update.checksum;

                // A version that changes only the rows of other sites is not sent.
                if has_staleness_changed || have_rows_changed {
                    return Ok(TableUpdate { is_stale, ..update });
                }
            }

            if self.offer.changed().await.is_err() {
                return Err(Status::unavailable("the job that publishes the table has stopped"));
            }
        }
    }

    fn build_update(&self, table: &PublishedTable, is_stale: bool) -> Result<TableUpdate, String> {
        // A publisher that has restarted from a checkpoint may be behind the site, which then keeps its newer copy.
        let is_site_ahead = is_stale && table.version() < self.copy.version;
        if is_site_ahead {
            return Ok(TableUpdate {
                version: self.copy.version,
                checksum: self.copy.checksum,
                ..TableUpdate::default()
            });
        }
        table.build_update_for(&self.copy)
    }
}

/// Streams the updates for a site that has the version in `copy`. The stream never ends except with an error.
pub fn stream_table_updates(
    offer: watch::Receiver<TableOffer>,
    copy: Subscribe,
    requests: Streaming<Up>,
) -> BoxStream<Down> {
    let subscription = Subscription { offer, copy, was_stale: None, _requests: requests };
    Box::pin(futures::stream::try_unfold(subscription, |mut subscription| async move {
        let update = subscription.wait_for_next_update().await?;
        Ok(Some((Down { answer: Some(Answer::Table(update)) }, subscription)))
    }))
}
