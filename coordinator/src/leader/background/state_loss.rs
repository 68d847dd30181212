//! Collects the state that a new revision of a job's SQL would lose, here and at sites, and refuses the revision.
//!
//! Sites are edge installations that run parts of the job. Besides operator state, they hold the rows that they have
//! not sent yet over their streams to this cluster ([`PlannedBridges`]).

use super::plan_input::PlanInput;
use super::tier_split::TierSplitContext;
use super::{Result, site_state, site_streams};
use crate::meta::TierSplit;
use crate::planner::PlannedBridges;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::features::CLUSTER;
use ef_proto::state_loss::{left as describe_unrestored_state, summary as summarize_losses};
use ef_proto::wire::generated::control::*;

/// The state that a job would lose by switching to a new revision of its SQL.
#[derive(Default)]
pub struct StateLossReport {
    /// What becomes of each operator's state in this cluster.
    pub mapping: Vec<StateMapping>,
    /// The same for the changed operators at each site.
    pub at_sites: Vec<StateMapping>,
    /// The operators behind `at_sites`. Both are empty until [`Self::record_losses_at_sites`] is called.
    changes_at_sites: site_state::ChangedSiteOperators,
}

impl StateLossReport {
    pub async fn record_losses_at_sites(
        &mut self,
        old: &PlanInput,
        new: &PlanInput,
        old_split: &TierSplit,
        new_split: Option<&TierSplit>,
        split_context: &TierSplitContext,
    ) -> Result<()> {
        let local_part = &split_context.cut;
        self.changes_at_sites = site_state::find_changed_site_operators(old, new, old_split, local_part).await?;
        self.at_sites = site_state::list_state_mappings_at_sites(&self.changes_at_sites, split_context);

        if CLUSTER
            && let Some(new_split) = new_split
            && new_split.places != old_split.places
        {
            let locations = old_split.places.iter().chain(&new_split.places).collect();
            let mappings = std::mem::take(&mut self.at_sites);
            self.at_sites =
                site_state::remove_mappings_of_unchanged_operators(mappings, old, new, &locations, split_context).await;
        }
        Ok(())
    }

    /// Rejects new SQL for a job if it would drop operator state, or rows still buffered at edge sites.
    pub fn check_nothing_lost_at_sites(&self, old: &PlannedBridges, new: &PlannedBridges) -> Result<()> {
        site_state::check_no_site_state_lost(&self.changes_at_sites)
            .and_then(|()| site_streams::check_buffered_rows_reach_tables(old, new))
            .map_err(|error| self.with_loss_details(error))
    }

    /// Extends an error about unrestorable state with a list of what `--allow-non-restored-state` would drop.
    pub fn with_loss_details(&self, error: Error) -> Error {
        if error.kind != Some(ErrorKind::StateLoss) {
            return error;
        }

        let mappings = [&self.mapping[..], &self.at_sites].concat();
        let lost_state = describe_unrestored_state(&mappings).lost;
        match summarize_losses(lost_state) {
            Some(lost) => error.with_message(format!("{}: then {lost}", error.message)),
            None => error,
        }
    }
}
